//! Runs changes of rows, and the queries that write: those with changes in or after `WITH`, or with functions of sequences.
//!
//! All parts of such a query read the state before the statement. They communicate only through `RETURNING`.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::TableReference;
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::sql::sqlparser::ast::{Cte, Query, SetExpr, Statement as Sql, With};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::session::{Description, Session, Sink};
use pyralog_sql::Relation;

use super::attach::{Attached, query_statement};
use super::{Connection, View};
use crate::change::{Action, Change, Clauses};
use crate::ddl::Ddl;
use crate::dialect::{is_volatile, name, table_name};
use crate::error::{Result, too_large, unsupported};
use crate::execution::{Execution, Outcome};
use crate::expression::Planner;
use crate::graph::call::statement_arguments;
use crate::limits::RETURNED_BYTES_MAX;
use crate::sequence::{Restart, Sequences};
use crate::statement::change_in;
use crate::writer::{Writer, check_immediate};

/// A change or a query of a statement.
struct Part<'a> {
    /// The `WITH` query that the part is. It changes rows, or is volatile.
    name: Option<&'a Cte>,
    /// The `WITH` queries before it that only read.
    with: Option<With>,
    body: Body<'a>,
}

enum Body<'a> {
    Change(&'a Sql),
    Query(Box<Query>),
}

/// The rows of a final query, which are sent only after the commit.
#[derive(Default)]
pub(super) struct Collected {
    schema: Option<SchemaRef>,
    pub(super) batches: Vec<RecordBatch>,
    bytes: usize,
}

impl Sink for Collected {
    fn begin(&mut self, schema: &SchemaRef) -> Result<()> {
        self.schema = Some(Arc::clone(schema));
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.bytes += rows.get_array_memory_size();
        self.batches.push(rows.clone());
        if self.bytes > RETURNED_BYTES_MAX {
            return Err(too_large(format!(
                "a query that writes can return {} MiB",
                RETURNED_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }
}

fn parts(sql: &Sql) -> Result<Vec<Part<'_>>> {
    let Sql::Query(query) = sql else {
        return Ok(vec![Part { name: None, with: None, body: Body::Change(sql) }]);
    };
    let (mut parts, mut reads) = (Vec::new(), Vec::new());
    let with = |reads: &[Cte]| {
        let with = query.with.as_ref().filter(|_| !reads.is_empty())?;
        Some(With {
            with_token: with.with_token.clone(),
            recursive: with.recursive,
            cte_tables: reads.to_vec(),
        })
    };
    let tables = || query.with.iter().flat_map(|it| &it.cte_tables);
    let has_several_parts = tables().any(|it| change_in(&it.query.body).is_some());
    for cte in tables() {
        match change_in(&cte.query.body) {
            Some(_) if cte.query.with.is_some() => {
                return Err(unsupported("a nested WITH for a change in WITH"));
            }
            Some(change) => {
                parts.push(Part {
                    name: Some(cte),
                    with: with(&reads),
                    body: Body::Change(change),
                });
            }
            // Each part would evaluate it again, and could get other rows.
            None if has_several_parts && is_volatile(&cte.query) => {
                reads.push(cte.clone());
                let rows =
                    crate::dialect::parse_query(&format!("SELECT * FROM {}", cte.alias.name))?;
                parts.push(Part { name: Some(cte), with: with(&reads), body: Body::Query(rows) });
                reads.pop();
            }
            None => reads.push(cte.clone()),
        }
    }
    let body = change_in(&query.body).map_or_else(|| Body::Query(query.clone()), Body::Change);
    parts.push(Part { name: None, with: with(&reads), body });
    Ok(parts)
}

impl Part<'_> {
    /// Puts the preceding `WITH` queries before a query of this part.
    fn enclose(&self, query: &Query) -> Result<Query> {
        if query.with.is_none() || matches!(self.body, Body::Query(_)) {
            return Ok(Query { with: self.with.clone(), ..query.clone() });
        }
        let mut outer = *crate::dialect::parse_query("SELECT 1")?;
        (outer.with, *outer.body) = (self.with.clone(), SetExpr::Query(Box::new(query.clone())));
        Ok(outer)
    }

    /// Makes the result available to the later parts.
    fn publish(
        &self,
        results: &mut Attached,
        rows: Option<(SchemaRef, Vec<RecordBatch>)>,
    ) -> Result<()> {
        let (Some(cte), Some((schema, batches))) = (self.name, rows) else { return Ok(()) };
        let name = name(&cte.alias.name);
        let names = cte
            .alias
            .columns
            .iter()
            .map(|it| Some(self::name(&it.name)))
            .chain(std::iter::repeat(None));
        let fields = schema.fields().iter().zip(names).map(|(field, name)| {
            name.map_or_else(|| Field::clone(field), |it| Field::clone(field).with_name(it))
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let batches = batches
            .iter()
            .map(|it| RecordBatch::try_new(Arc::clone(&schema), it.columns().to_vec()))
            .collect::<std::result::Result<_, _>>()?;
        let source = provider_as_source(Arc::new(MemTable::try_new(schema, vec![batches])?));
        results.add(
            TableReference::bare(&*name),
            Relation::Table(pyralog_sql::Table::new(&name, source)),
        );
        Ok(())
    }
}

impl Connection {
    async fn plan_change(
        &self,
        session: &mut Session,
        sql: &Sql,
        view: &View,
        planner: &Planner,
    ) -> Result<Change> {
        let name = table_name(
            Clauses::of(sql).ok_or_else(|| unsupported("this form of the statement"))?.table,
        )?;
        if !view.transaction.catalog.tables.contains_key(&name) {
            return Err(self.no_table(session, &name).await);
        }
        let change =
            Change::plan(sql, &view.transaction.table(&name)?, planner, session.parameters())?;
        view.database.authorize(&session.rights().await?, &change.table, change.privileges())?;
        Ok(change)
    }

    /// Attaches the functions of sequences, if a statement calls one. Later, the results of its parts are added.
    async fn begin_parts(
        session: &mut Session,
        sql: &Sql,
        view: &View,
    ) -> Result<(Attached, SharedCell<Vec<Restart>>)> {
        let (mut attached, restarts) =
            (Attached::empty(session), SharedCell::<Vec<Restart>>::default());
        if crate::statement::uses_sequences(sql) {
            let sequences = Sequences {
                view: view.clone(),
                rights: session.rights().await?,
                restarts: restarts.clone(),
            };
            attached.add_functions(sequences.functions());
        }
        Ok((attached, restarts))
    }

    /// Runs a change, or a query that writes.
    pub(super) async fn run_parts(
        &self,
        session: &mut Session,
        sql: &Sql,
        view: &mut View,
        planner: &Planner,
    ) -> Result<Outcome> {
        let (mut results, restarts) = Self::begin_parts(session, sql, view).await?;
        let (parts, mut modified, mut outcome) = (parts(sql)?, BTreeSet::new(), Outcome::default());
        let before = (parts.len() > 1).then(|| view.clone());
        view.transaction.constraints.is_statement_open = before.is_some();
        for part in &parts {
            outcome = match &part.body {
                &Body::Change(sql) => {
                    let mut change = self.plan_change(session, sql, view, planner).await?;
                    let reaches_rows = !matches!(&change.action, Action::Insert(_, upsert) if upsert.as_ref().is_none_or(|it| it.assignments.is_empty()));
                    if reaches_rows && !modified.insert(change.table.name.clone()) {
                        return Err(unsupported(format!(
                            "updating or deleting from `{}` twice in one statement",
                            change.table.name
                        )));
                    }
                    change.query =
                        change.query.map(|it| part.enclose(&it).map(Box::new)).transpose()?;
                    self.change(session, (sql, &change), (view, before.as_ref()), planner).await?
                }
                Body::Query(query) => {
                    let (statement, mut rows) =
                        (query_statement(&part.enclose(query)?), Collected::default());
                    let attached = self
                        .attach(session, &statement, before.as_ref().unwrap_or(view), None)
                        .await?;
                    session.run(&attached.statement, &mut rows).await?;
                    let count = Some(rows.batches.iter().map(|it| it.num_rows() as u64).sum());
                    Outcome {
                        command: "SELECT",
                        count,
                        rows: rows.schema.map(|it| (it, rows.batches)),
                    }
                }
            };
            part.publish(&mut results, outcome.rows.clone())?;
        }
        if std::mem::take(&mut view.transaction.constraints.is_statement_open) {
            check_immediate(&mut view.transaction)?;
        }
        for restart in restarts.read(Clone::clone) {
            Ddl::new(&mut view.transaction, &view.database.storage, planner)?
                .set_sequence(&restart)?;
        }
        Ok(outcome)
    }

    /// Executes a planned change. Its query reads `before`, if that is given.
    pub(super) async fn change(
        &self,
        session: &mut Session,
        (sql, change): (&Sql, &Change),
        (view, before): (&mut View, Option<&View>),
        planner: &Planner,
    ) -> Result<Outcome> {
        let attached = match &change.query {
            Some(query) => Some(
                self.attach(
                    session,
                    &query_statement(query),
                    before.unwrap_or(view),
                    Some(&change.table),
                )
                .await?,
            ),
            None => None,
        };
        let parameters = session.parameters().to_vec();
        let writer = Writer::new(&mut view.transaction, &view.database.storage, planner);
        let mut execution = Execution::new(change, writer, &parameters);
        match sql {
            Sql::Insert(insert) => {
                execution.has_column_list = crate::change::columns(insert).next().is_some();
            }
            _ if Clauses::of(sql).is_some_and(|it| it.has_other_tables()) => {
                execution.seen = Some(std::collections::HashSet::new());
            }
            _ => {}
        }
        match &attached {
            Some(attached) => {
                session.run_assigned(attached.query()?, &change.targets(), &mut execution).await?;
            }
            None => execution.insert_values()?,
        }
        execution.finish()
    }

    /// Describes a statement that [`Self::run_parts`] runs.
    pub(super) async fn describe_parts(
        &self,
        session: &mut Session,
        sql: &Sql,
    ) -> Result<Description> {
        let Some(view) = self.view(&mut *self.state.lock().await).await? else {
            let Some(clauses) = Clauses::of(sql) else { return Err(self.missing_database()) };
            return Err(self.no_table(session, &table_name(clauses.table)?).await);
        };
        if let Some(arguments) = statement_arguments(sql) {
            return self.describe_cypher(session, arguments, &view).await;
        }
        let planner = self.databases.planner(session.environment())?;
        let (mut results, _) = Self::begin_parts(session, sql, &view).await?;
        let mut all = Description::new(Arc::new(Schema::empty()));
        for part in parts(sql)? {
            let described = match &part.body {
                Body::Query(query) => {
                    let attached = self
                        .attach(session, &query_statement(&part.enclose(query)?), &view, None)
                        .await?;
                    session.describe(&attached.statement).await?
                }
                Body::Change(sql) => {
                    let change = self.plan_change(session, sql, &view, &planner).await?;
                    let mut described = change.describe(session.parameters().len());
                    if let Some(query) = &change.query {
                        let attached = self
                            .attach(
                                session,
                                &query_statement(&part.enclose(query)?),
                                &view,
                                Some(&change.table),
                            )
                            .await?;
                        described.add_parameters(
                            session.describe_assigned(attached.query()?, &change.targets()).await?,
                        );
                    }
                    described
                }
            };
            all.schema = Arc::clone(&described.schema);
            all.add_parameters(described);
            part.publish(
                &mut results,
                Some((Arc::clone(&all.schema), Vec::new())).filter(|it| !it.0.fields().is_empty()),
            )?;
        }
        Ok(all)
    }
}
