//! `INSERT`, `UPDATE`, `DELETE` and `TRUNCATE` of temporary tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, BooleanArray, Int64Array};
use datafusion::arrow::compute::{concat_batches, filter_record_batch, interleave};
use datafusion::arrow::datatypes::{Int64Type, Schema};
use datafusion::arrow::record_batch::{RecordBatch, RecordBatchOptions};
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder};
use pyralog_sql::ast::{
    self, AssignmentTarget, FromTable, Ident, ObjectName, SelectItem, SetExpr, Statement as Sql,
    TableFactor, TableObject, TableWithJoins, UpdateTableFromKind,
};
use pyralog_sql::syntax;
use pyralog_sql::{Binder, Bound, Relation, Table, Typed};
use pyralog_values::cast::Context;
use pyralog_values::{Error, Type};

use super::{Rows, Temporary};
use crate::failure::Failure;
use crate::follow::CollectedRows;
use crate::found::Tables;
use crate::insert::{self, write_count};
use crate::rewrites::columns;
use crate::session::{Names, Request, Session, Sink, parse_query, reference};

/// The hidden column that numbers the rows of a table while it is changed.
const POSITION: &str = "$position";

/// The clauses of an `UPDATE` or a `DELETE`.
struct Change<'a> {
    /// The changed table, and then the joined ones.
    from: Vec<TableWithJoins>,
    condition: Option<&'a ast::Expr>,
    /// `None` for a `DELETE`.
    assignments: Option<&'a [ast::Assignment]>,
}

impl Rows {
    fn position(&self, name: &ObjectName) -> Result<usize, Failure> {
        let find = |name: &Ident| {
            let is_alike = |it: &str| {
                self.has_foreign_names
                    && name.quote_style.is_none()
                    && it.eq_ignore_ascii_case(&name.value)
            };
            let exact = self.columns.iter().position(|it| it.name == syntax::name(name));
            exact.or_else(|| self.columns.iter().position(|it| is_alike(&it.name)))
        };
        let found = if let [only] = &name.0[..] { only.as_ident().and_then(find) } else { None };
        found.ok_or_else(|| {
            Failure::usage(format!("the table has no column `{name}`")).with_sqlstate("42703")
        })
    }

    fn positions<'a>(
        &self,
        names: impl Iterator<Item = &'a ObjectName>,
    ) -> Result<Vec<usize>, Failure> {
        let mut positions = Vec::new();
        for name in names {
            let at = self.position(name)?;
            if positions.contains(&at) {
                return Err(Failure::usage(format!(
                    "the column `{name}` is specified more than once"
                ))
                .with_sqlstate("42701"));
            }
            positions.push(at);
        }
        Ok(positions)
    }

    /// Replaces the keyword `DEFAULT` with the default of a column.
    fn or_default(&self, value: &ast::Expr, column: usize) -> ast::Expr {
        if !matches!(value, ast::Expr::Identifier(it) if it.quote_style.is_none() && it.value.eq_ignore_ascii_case("default"))
        {
            return value.clone();
        }
        self.columns[column].default.clone().unwrap_or_else(|| ast::Expr::value(ast::Value::Null))
    }

    /// Gives new rows the schema of the table, and checks them for nulls.
    pub(super) fn checked(&self, batches: Vec<RecordBatch>) -> Result<Vec<RecordBatch>, Failure> {
        let check = |rows: RecordBatch| {
            let (_, arrays, count) = rows.into_parts();
            if let Some((column, _)) = self
                .columns
                .iter()
                .zip(&arrays)
                .find(|it| it.0.is_required && it.1.null_count() > 0)
            {
                return Err(Error::new(
                    "23502",
                    format!(
                        "null value in column \"{}\" violates not-null constraint",
                        column.name
                    ),
                )
                .into());
            }
            Ok(RecordBatch::try_new_with_options(
                self.schema(),
                arrays,
                &RecordBatchOptions::new().with_row_count(Some(count)),
            )?)
        };
        batches.into_iter().map(check).collect()
    }
}

impl Session {
    /// Executes a statement that changes the rows of a table of the session. Returns `false` for any other statement.
    pub(super) async fn change_rows(
        &mut self,
        statement: &Sql,
        sink: &mut dyn Sink,
    ) -> Result<bool, Failure> {
        let (change, has_other_clause) = match statement {
            Sql::Insert(insert @ ast::Insert { table: TableObject::TableName(name), .. }) => {
                match self.temporary.get(&reference(name)).cloned() {
                    _ if self.views.relation(name).is_some() => {
                        return Err(Failure::usage(format!(
                            "`{name}` is a view, which is read-only"
                        )));
                    }
                    None => return Ok(false),
                    Some(Temporary::External(table)) => {
                        Box::pin(self.insert_external(&*table, insert, sink)).await?;
                    }
                    Some(Temporary::Memory(rows)) => {
                        write_count(sink, self.insert_rows(rows, insert).await?)?;
                    }
                }
                return Ok(true);
            }
            Sql::Truncate(truncate) => {
                let tables = truncate
                    .table_names
                    .iter()
                    .map(|it| Ok((reference(&it.name), self.rows(&it.name)?)));
                let mut count = 0;
                for (name, mut rows) in tables.collect::<Result<Vec<_>, Failure>>()? {
                    count += rows.batches.drain(..).map(|it| it.num_rows() as u64).sum::<u64>();
                    self.temporary.insert(name, Temporary::Memory(rows));
                }
                return write_count(sink, count).map(|()| true);
            }
            Sql::Update(it) => {
                let joined = it.from.iter().flat_map(
                    |(UpdateTableFromKind::BeforeSet(all) | UpdateTableFromKind::AfterSet(all))| {
                        all
                    },
                );
                let from = [&it.table].into_iter().chain(joined).cloned().collect();
                let has_other_clause = it.returning.is_some()
                    || it.limit.is_some()
                    || it.or.is_some()
                    || !it.order_by.is_empty();
                (
                    Change {
                        from,
                        condition: it.selection.as_ref(),
                        assignments: Some(&it.assignments),
                    },
                    has_other_clause,
                )
            }
            Sql::Delete(it) => {
                let (FromTable::WithFromKeyword(own) | FromTable::WithoutKeyword(own)) = &it.from;
                let from = own.iter().chain(it.using.iter().flatten()).cloned().collect();
                let has_other_clause = it.returning.is_some()
                    || it.limit.is_some()
                    || !it.order_by.is_empty()
                    || !it.tables.is_empty();
                (
                    Change { from, condition: it.selection.as_ref(), assignments: None },
                    has_other_clause || own.len() != 1,
                )
            }
            _ => return Ok(false),
        };
        if has_other_clause {
            return Err(Error::unsupported(
                "RETURNING, ORDER BY or LIMIT in a change of a temporary table",
            )
            .into());
        }
        write_count(sink, self.replace_rows(change).await?).map(|()| true)
    }

    fn rows(&self, name: &ObjectName) -> Result<Rows, Failure> {
        let Some(Temporary::Memory(rows)) = self.temporary.get(&reference(name)) else {
            let failure = Failure::usage(format!(
                "`{name}` is not a temporary table, so its rows cannot be changed"
            ));
            return Err(failure.with_sqlstate("0A000"));
        };
        Ok(rows.clone())
    }

    pub(super) async fn collect(
        &self,
        bound: &Bound,
        tables: &Tables,
    ) -> Result<Vec<RecordBatch>, Failure> {
        let mut collected = CollectedRows::default();
        self.execute(bound, tables, &mut collected).await?;
        Ok(collected.rows)
    }

    /// Binds the default of each column.
    pub(super) fn defaults(&self, rows: &Rows) -> Result<Vec<Expr>, Failure> {
        let names = Names::new(self);
        let mut binder = Binder::new(&names, self.options());
        let values = rows.columns.iter().map(|column| {
            let Some(default) = &column.default else {
                return Ok(Typed::null(column.declared.sql_type.clone()).expr);
            };
            let value = binder.expression(default)?;
            Ok(binder.convert(value, &column.declared, Context::Assignment)?.expr)
        });
        values.collect()
    }

    async fn insert_rows(&mut self, mut rows: Rows, insert: &ast::Insert) -> Result<u64, Failure> {
        let (name, query) = insert::source(insert)?;
        let (mut query, is_listed) = (query.clone(), !insert.columns.is_empty());
        let positions = if is_listed {
            rows.positions(insert.columns.iter())?
        } else {
            (0..rows.columns.len()).collect()
        };
        if let SetExpr::Values(values) = &mut *query.body {
            for (value, column) in
                values.rows.iter_mut().flat_map(|row| row.iter_mut().zip(&positions))
            {
                *value = rows.or_default(value, *column);
            }
        }
        let targets: Vec<_> =
            positions.iter().map(|at| Some(rows.columns[*at].declared.clone())).collect();
        let (bound, tables) = self.bind_query(&query, &targets).await?;
        let (given, mut values) = (columns(&bound.plan), self.defaults(&rows)?);
        if given.len() > positions.len() || is_listed && given.len() < positions.len() {
            let text = format!(
                "INSERT has {} target column(s), but each row has {} value(s)",
                positions.len(),
                given.len()
            );
            return Err(Failure::usage(text).with_sqlstate("42601"));
        }
        for (at, value) in positions.into_iter().zip(given) {
            values[at] = value;
        }
        let values =
            values.into_iter().enumerate().map(|(at, it)| it.alias(format!("$column{at}")));
        let plan = LogicalPlanBuilder::from(bound.plan).project(values)?.build()?;
        let columns =
            rows.columns.iter().map(|it| (it.name.clone(), it.declared.sql_type.clone())).collect();
        let added = rows.checked(self.collect(&Bound { plan, columns }, &tables).await?)?;
        let count = added.iter().map(|it| it.num_rows() as u64).sum();
        rows.batches.extend(added);
        self.temporary.insert(reference(name), Temporary::Memory(rows));
        Ok(count)
    }

    /// Selects the position and the new values of each matching row, and then applies them.
    async fn replace_rows(&mut self, change: Change<'_>) -> Result<u64, Failure> {
        let TableFactor::Table { name, alias, args: None, .. } = &change.from[0].relation else {
            return Err(Error::unsupported("a change of this relation").into());
        };
        let (key, mut rows, assignments) =
            (reference(name), self.rows(name)?, change.assignments.unwrap_or_default());
        let assigned = assignments.iter().map(|it| match &it.target {
            AssignmentTarget::ColumnName(name) => Ok(name),
            AssignmentTarget::Tuple(_) => {
                Err(Error::unsupported("SET of several columns at once in a temporary table"))
            }
        });
        let assigned = rows.positions(assigned.collect::<Result<Vec<_>, _>>()?.into_iter())?;
        let table = alias
            .as_ref()
            .map_or_else(|| Ident::with_quote('"', key.table()), |it| it.name.clone());
        let mut query = parse_query(&format!("SELECT {table}.\"{POSITION}\""))?;
        if let SetExpr::Select(select) = &mut *query.body {
            let values = assignments
                .iter()
                .zip(&assigned)
                .map(|(it, column)| rows.or_default(&it.value, *column));
            select.projection.extend(values.map(SelectItem::UnnamedExpr));
            (select.from, select.selection) = (change.from, change.condition.cloned());
        }
        let targets: Vec<_> = [None]
            .into_iter()
            .chain(assigned.iter().map(|at| Some(rows.columns[*at].declared.clone())))
            .collect();
        let old = concat_batches(&rows.schema(), &rows.batches)?;
        let replaced =
            Table { has_foreign_names: rows.has_foreign_names, ..numbered(key.table(), &old)? };
        let replaced = Some((key.clone(), Relation::Table(replaced)));
        let planned = self
            .bind_request(&Request {
                targets: &targets,
                replaced,
                ..Request::new(&query, self.options())
            })
            .await?;
        let found = self.collect(&planned.bound, &planned.tables).await?;
        // For each changed position, the place of its new values among the old rows and the found batches.
        let mut places = BTreeMap::new();
        for (source, batch) in (1..).zip(&found) {
            let positions = batch.column(0).as_primitive::<Int64Type>().iter().enumerate();
            places.extend(
                positions.filter_map(|(row, at)| Some((usize::try_from(at?).ok()?, (source, row)))),
            );
        }
        let new = if change.assignments.is_some() {
            let sources: Vec<_> =
                (0..old.num_rows()).map(|at| places.get(&at).copied().unwrap_or((0, at))).collect();
            let mut arrays = old.columns().to_vec();
            for (index, column) in (1..).zip(assigned) {
                let values =
                    [old.column(column)].into_iter().chain(found.iter().map(|it| it.column(index)));
                arrays[column] =
                    interleave(&values.map(AsRef::as_ref).collect::<Vec<_>>(), &sources)?;
            }
            RecordBatch::try_new(old.schema(), arrays)?
        } else {
            filter_record_batch(
                &old,
                &(0..old.num_rows())
                    .map(|at| Some(!places.contains_key(&at)))
                    .collect::<BooleanArray>(),
            )?
        };
        rows.batches = rows.checked(vec![new])?;
        self.temporary.insert(key, Temporary::Memory(rows));
        Ok(places.len() as u64)
    }
}

/// Returns a table with these rows and the column [`POSITION`].
fn numbered(name: &str, rows: &RecordBatch) -> Result<Table, Failure> {
    let positions: ArrayRef = Arc::new(Int64Array::from_iter_values((0..).take(rows.num_rows())));
    let schema = Arc::new(Schema::new(
        [&rows.schema().fields()[..], &[Type::BigInt.field(POSITION).into()]].concat(),
    ));
    let rows = RecordBatch::try_new(Arc::clone(&schema), [rows.columns(), &[positions]].concat())?;
    let source = provider_as_source(Arc::new(MemTable::try_new(schema, vec![vec![rows]])?));
    Ok(Table { hidden: vec![POSITION.to_owned()], ..Table::new(name, source) })
}
