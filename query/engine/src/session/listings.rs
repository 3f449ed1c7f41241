//! The statements other than queries that return rows: `EXPLAIN`, `DESCRIBE` and `SHOW`. Also `information_schema`.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::Schema;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::common::format::ExplainFormat;
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::logical_expr::{ExplainOption, LogicalPlanBuilder};
use datafusion::sql::parser::{ExplainStatement, Statement};
use pyralog_sql::ast::{self, DescribeAlias, Query};
use pyralog_sql::functions::{Implementation, Pattern, built_in};
use pyralog_sql::syntax::dotted;
use pyralog_sql::{Bound, Options, Relation, Table};
use pyralog_values::{Datum, Error, Type, column};

use super::binding::{Planned, Request};
use super::{CATALOG, Session, functions, parse_query, reference, sql_of, statement_of, variables};
use crate::export::copied_query;
use crate::failure::Failure;
use crate::found::Tables;

/// The schema that lists the tables.
pub(super) const INFORMATION: &str = "information_schema";

/// The schema in which it lists them.
const SCHEMA: &str = "logs";

type Row = Vec<Datum<'static>>;

/// Returns a relation with these rows. Its columns are text, unless they are among `integers`.
pub(crate) fn listing(names: &str, integers: &[&str], rows: &[Row]) -> Result<Bound, Failure> {
    let column = |name: &str| {
        (name.to_owned(), if integers.contains(&name) { Type::BigInt } else { Type::Text })
    };
    let columns: Vec<_> = names.split(' ').map(column).collect();
    let schema =
        Arc::new(Schema::new(columns.iter().map(|it| it.1.field(&it.0)).collect::<Vec<_>>()));
    let arrays = columns
        .iter()
        .enumerate()
        .map(|(at, it)| column::collect(&it.1, rows.iter().map(|row| row[at].borrowed())));
    let rows = RecordBatch::try_new(Arc::clone(&schema), arrays.collect::<Result<_, _>>()?)?;
    let source = provider_as_source(Arc::new(MemTable::try_new(schema, vec![vec![rows]])?));
    Ok(Bound { plan: LogicalPlanBuilder::scan("listing", source, None)?.build()?, columns })
}

fn texts<const N: usize>(values: [&str; N]) -> Row {
    values.map(|it| it.to_owned().into()).into()
}

/// Returns the query that a statement stands for, if it only abbreviates one.
pub(super) fn expanded(statement: &Statement) -> Option<Query> {
    let sql = match sql_of(statement)? {
        ast::Statement::ShowTables { show_options: it, .. } if it.to_string().is_empty() => {
            "SELECT table_catalog, table_schema, table_name, table_type FROM information_schema.tables".to_owned()
        }
        ast::Statement::ExplainTable { table_name, .. } => format!("SELECT t.* FROM {table_name} t"),
        ast::Statement::ShowColumns { show_options: it, .. } if it.filter_position.is_none() => {
            format!("SELECT t.* FROM {} t", it.show_in.as_ref()?.parent_name.as_ref()?)
        }
        ast::Statement::Explain { describe_alias: DescribeAlias::Describe | DescribeAlias::Desc, statement, .. }
            if let ast::Statement::Query(query) = &**statement =>
        {
            return Some(Query::clone(query));
        }
        _ => return None,
    };
    parse_query(&sql).ok()
}

fn unsupported(statement: &Statement) -> Failure {
    let text = statement.to_string();
    let words: Vec<_> =
        text.split(' ').take(2).filter(|it| it.bytes().all(|it| it.is_ascii_uppercase())).collect();
    Error::unsupported(format!("this statement ({})", words.join(" "))).into()
}

fn list_functions() -> Result<Bound, Failure> {
    let text = |pattern: &Pattern| match pattern {
        Pattern::Exact(it) => it.to_string(),
        Pattern::Element => "anycompatible".to_owned(),
        Pattern::Array => "anycompatiblearray".to_owned(),
        other => format!("{other:?}").to_lowercase(),
    };
    let mut rows = Vec::new();
    for set in [built_in(), functions()] {
        for name in set.names().filter(|it| it.starts_with(char::is_alphabetic)) {
            rows.extend(set.named(name).iter().map(|it| {
                let parameters =
                    it.signature.parameters.iter().map(text).collect::<Vec<_>>().join(", ");
                let kind = match it.implementation {
                    Implementation::Aggregate(_) => "AGGREGATE",
                    Implementation::Window(_) => "WINDOW",
                    _ if it.signature.returns_set => "TABLE",
                    _ => "SCALAR",
                };
                let more = if it.signature.is_variadic { "..." } else { "" };
                texts([name, &text(&it.signature.result), &(parameters + more), kind])
            }));
        }
    }
    rows.sort_by(|a, b| a[0].text().cmp(b[0].text()));
    listing("function_name return_type parameter_types function_type", &[], &rows)
}

impl Session {
    /// Binds a statement that returns rows.
    #[boxed(?Send)]
    pub(crate) async fn bind_statement(
        &mut self,
        statement: &Statement,
        options: Options,
    ) -> Result<Planned, Failure> {
        let bound = match (statement, sql_of(statement)) {
            (Statement::Explain(explain), _) => return self.bind_explain(explain, options).await,
            (_, Some(ast::Statement::Query(query))) => {
                return self.bind_request(&Request::new(query, options)).await;
            }
            (_, Some(ast::Statement::Execute { .. })) => {
                let (query, options) = self.prepared_query(statement, options)?;
                let count = options.parameters.len();
                let planned = self.bind_request(&Request::new(&query, options)).await?;
                if planned.parameters.len() > count {
                    return Err(Error::new(
                        "42601",
                        format!("EXECUTE has no value for ${}", count + 1),
                    )
                    .into());
                }
                return Ok(planned);
            }
            (_, Some(sql)) if let Some(query) = expanded(statement) => {
                let is_list = matches!(sql, ast::Statement::ShowTables { .. });
                let planned = self
                    .bind_request(&Request { may_write: is_list, ..Request::new(&query, options) })
                    .await?;
                if is_list {
                    return Ok(planned);
                }
                let rows = planned
                    .bound
                    .columns
                    .iter()
                    .map(|(name, it)| texts([name, &format!("{it:#}"), "YES"]));
                listing("column_name data_type is_nullable", &[], &rows.collect::<Vec<_>>())?
            }
            (_, Some(ast::Statement::ShowFunctions { filter: None })) => list_functions()?,
            (_, Some(ast::Statement::ShowVariable { variable })) => {
                match Box::pin(self.index_listing(variable)).await? {
                    Some(indexes) => indexes,
                    None => self.list_variables(
                        &dotted(&variable.clone().into())
                            .to_lowercase()
                            .replace("time.zone", "timezone"),
                    )?,
                }
            }
            _ => return Err(unsupported(statement)),
        };
        Ok(Planned { bound, tables: Tables::new(), parameters: Vec::new() })
    }

    fn list_variables(&self, name: &str) -> Result<Bound, Failure> {
        let wanted = self.variables().into_iter().filter(|it| name == "all" || it.0 == name);
        let rows: Vec<_> = wanted.map(|(name, value)| vec![name.into(), value.into()]).collect();
        if rows.is_empty() {
            Err(variables::unknown(name))
        } else {
            listing("name value", &[], &rows)
        }
    }

    /// Binds `EXPLAIN`. The plan of a statement that writes rows is that of its query.
    async fn bind_explain(
        &mut self,
        explain: &ExplainStatement,
        mut options: Options,
    ) -> Result<Planned, Failure> {
        let (statement, wanted) = (&*explain.statement, &explain.options);
        let query = match (statement, sql_of(statement)) {
            (_, Some(ast::Statement::Query(query))) => Query::clone(query),
            (_, Some(ast::Statement::Execute { .. })) => {
                let query;
                (query, options) = self.prepared_query(statement, options)?;
                query
            }
            _ if wanted.analyze => {
                return Err(Error::unsupported(
                    "EXPLAIN ANALYZE of a statement that is not a query",
                )
                .into());
            }
            (Statement::CopyTo(copy), _) => copied_query(copy)?,
            (
                _,
                Some(
                    ast::Statement::Insert(ast::Insert { source: Some(query), .. })
                    | ast::Statement::CreateTable(ast::CreateTable { query: Some(query), .. }),
                ),
            ) => Query::clone(query),
            _ => return Err(Error::unsupported("EXPLAIN of a statement without a query").into()),
        };
        let planned = self
            .bind_request(&Request { may_write: false, ..Request::new(&query, options) })
            .await?;
        let option = ExplainOption {
            verbose: wanted.verbose,
            analyze: wanted.analyze,
            format: wanted.format.clone().unwrap_or(ExplainFormat::Indent),
            show_statistics: wanted.show_statistics,
            analyze_level: wanted.analyze_level,
            analyze_categories: wanted.analyze_categories.clone(),
        };
        let plan =
            LogicalPlanBuilder::from(planned.bound.plan).explain_option_format(option)?.build()?;
        let columns = ["plan_type", "plan"].map(|it| (it.to_owned(), Type::Text)).into();
        Ok(Planned { bound: Bound { plan, columns }, ..planned })
    }

    /// Returns the relations of [`INFORMATION`] that a query reads and the host lacks. `found` has its logs and files.
    pub(super) async fn information(
        &mut self,
        query: &Query,
        found: &BTreeMap<String, Relation>,
    ) -> Result<Vec<(String, Relation)>, Failure> {
        let mut relations = Vec::new();
        for name in self.reach(&statement_of(query)).tables {
            let key = reference(&name);
            if key.schema() != Some(INFORMATION)
                || self.has_table(&key)
                || !["tables", "columns"].contains(&key.table())
            {
                continue;
            }
            let mut all: BTreeMap<_, _> =
                self.tables().await?.into_iter().map(|name| (name, None)).collect();
            all.extend(
                self.host
                    .bare_names()
                    .iter()
                    .map(|name| (name.to_string(), self.host.relation(name))),
            );
            all.extend(
                self.temporary
                    .iter()
                    .map(|(name, it)| (name.to_string(), Some(Relation::Table(it.table(name))))),
            );
            all.extend(found.iter().map(|(name, it)| (name.clone(), Some(it.clone()))));
            let bound = if key.table() == "tables" {
                let kind = |name: &str| {
                    if self.views.names().any(|it| it == name)
                        || matches!(all[name], Some(Relation::View { .. }))
                    {
                        "VIEW"
                    } else {
                        "BASE TABLE"
                    }
                };
                let rows: Vec<_> =
                    all.keys().map(|name| texts([CATALOG, SCHEMA, name, kind(name)])).collect();
                listing("table_catalog table_schema table_name table_type", &[], &rows)?
            } else {
                self.list_columns(&all)?
            };
            relations.push((dotted(&name), Relation::Plan(bound)));
        }
        Ok(relations)
    }

    fn list_columns(&self, tables: &BTreeMap<String, Option<Relation>>) -> Result<Bound, Failure> {
        let mut rows = Vec::new();
        for (table, relation) in tables {
            let columns = match relation {
                Some(Relation::Table(Table { source, .. })) => source
                    .schema()
                    .fields()
                    .iter()
                    .map(|it| (it.name().clone(), Type::of_field(it)))
                    .collect(),
                Some(Relation::Plan(bound)) => bound.columns.clone(),
                _ => {
                    self.warn("information_schema.columns omits the logs that the statement does not read; use DESCRIBE".to_owned());
                    continue;
                }
            };
            for (position, (name, sql_type)) in (1_i64..).zip(columns) {
                rows.push(
                    [
                        texts([CATALOG, SCHEMA, table, &name]),
                        vec![position.into()],
                        texts(["YES", &sql_type.to_string()]),
                    ]
                    .concat(),
                );
            }
        }
        let names = "table_catalog table_schema table_name column_name ordinal_position is_nullable data_type";
        listing(names, &["ordinal_position"], &rows)
    }
}
