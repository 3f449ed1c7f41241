//! Changes temporary tables.
//!
//! `DataFusion` takes the condition of `UPDATE` and `DELETE` from the optimized plan, and applies it while planning. A condition
//! that is always false has vanished by then, so it would delete every row, also under `EXPLAIN`. Here, a query computes the
//! whole new content, which replaces the old one only if the query succeeds.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::compute::{cast_with_options, filter_record_batch, not};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::{Result, internal_err, not_impl_err};
use datafusion::datasource::sink::{DataSink, DataSinkExec};
use datafusion::datasource::{MemTable, TableType, provider_as_source, source_as_provider};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::dml::InsertOp;
use datafusion::logical_expr::{
    DdlStatement, DmlStatement, Expr, ExprSchemable as _, LogicalPlan, LogicalPlanBuilder, WriteOp,
    ident, lit, when,
};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan};
use datafusion::prelude::{DataFrame, SessionContext};
use futures_util::TryStreamExt as _;

use crate::rules::has_subquery;

/// The column that numbers the old rows.
const POSITION: &str = "__position";

/// The last column of the query. It is true for the rows that the statement changes.
const MATCHED: &str = "__matched";

/// Plans an `UPDATE`, a `DELETE` or a `TRUNCATE` as a replacement of the table's rows. Other nodes are returned as they are.
pub(crate) fn plan_change(node: LogicalPlan) -> Result<LogicalPlan> {
    let change = match node {
        LogicalPlan::Dml(it) if matches!(it.op, WriteOp::Update | WriteOp::Delete) => it,
        LogicalPlan::Dml(it) if it.op == WriteOp::Truncate => {
            let rows =
                LogicalPlanBuilder::scan(it.table_name.clone(), Arc::clone(&it.target), None);
            DmlStatement { input: Arc::new(rows?.build()?), ..it }
        }
        other => return Ok(other),
    };
    let (table, deletes) = (source_as_provider(&change.target)?, change.op != WriteOp::Update);
    let (values, rows) = match &*change.input {
        LogicalPlan::Projection(it) if !deletes => (Some(&it.expr), &*it.input),
        rows => (None, rows),
    };
    let (condition, rows) = match rows {
        LogicalPlan::Filter(it) => (it.predicate.clone(), &*it.input),
        rows => (lit(true), rows),
    };
    if !table.is::<MemTable>() {
        return not_impl_err!(
            "{} of `{}`, which is not a temporary table",
            change.op.name().to_uppercase(),
            change.table_name
        );
    } else if matches!(rows, LogicalPlan::Limit(_) | LogicalPlan::Join(_)) {
        return not_impl_err!(
            "LIMIT or a join in UPDATE or DELETE\nselect the rows with a subquery in WHERE"
        );
    }
    let query = new_rows(rows, condition, values.map(Vec::as_slice), &table.schema())?;
    let target = provider_as_source(Arc::new(Replacement::new(table, deletes)));
    LogicalPlanBuilder::insert_into(query, change.table_name, target, InsertOp::Overwrite)?.build()
}

/// Returns all rows in their order, with the new values in those that match, and with the column [`MATCHED`].
fn new_rows(
    rows: &LogicalPlan,
    condition: Expr,
    values: Option<&[Expr]>,
    table: &Schema,
) -> Result<LogicalPlan> {
    let mut old: Vec<_> = rows.schema().columns().into_iter().map(Expr::Column).collect();
    let mut outputs = Vec::new();
    for (at, own) in old.iter().enumerate() {
        let value = match values.map(|it| it[at].clone().unalias()).filter(|it| it != own) {
            Some(new) => {
                let own = own.clone().cast_to(table.field(at).data_type(), rows.schema())?;
                when(ident(MATCHED), new).otherwise(own)?
            }
            None => own.clone(),
        };
        outputs.push(value.alias(format!("__column_{at}")));
    }
    outputs.push(ident(MATCHED));
    // A subquery becomes a join, which can reorder the rows.
    let is_joined = outputs.iter().chain([&condition]).any(has_subquery);
    old.push(condition.is_true().alias(MATCHED));
    let query = LogicalPlanBuilder::from(rows.clone());
    if !is_joined {
        return query.project(old)?.project(outputs)?.build();
    }
    old.push(ident(POSITION));
    let numbered = query.window([row_number().alias(POSITION)])?;
    numbered.project(old)?.project(outputs)?.sort_by([ident(POSITION)])?.build()
}

/// Receives the new rows of a temporary table, and counts those that have [`MATCHED`].
#[derive(Clone, Debug)]
struct Replacement {
    table: Arc<dyn TableProvider>,
    deletes: bool,
    schema: SchemaRef,
}

impl Replacement {
    fn new(table: Arc<dyn TableProvider>, deletes: bool) -> Self {
        let mut fields = table.schema().fields().to_vec();
        fields.push(Arc::new(Field::new(MATCHED, DataType::Boolean, true)));
        Self { table, deletes, schema: Arc::new(Schema::new(fields)) }
    }
}

#[async_trait]
impl TableProvider for Replacement {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    async fn scan(
        &self,
        _: &dyn Session,
        _: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        internal_err!("a replacement is only written")
    }

    async fn insert_into(
        &self,
        _: &dyn Session,
        rows: Arc<dyn ExecutionPlan>,
        _: InsertOp,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(DataSinkExec::new(rows, Arc::new(self.clone()), None)))
    }
}

#[async_trait]
impl DataSink for Replacement {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    async fn write_all(
        &self,
        mut rows: SendableRecordBatchStream,
        _: &Arc<TaskContext>,
    ) -> Result<u64> {
        let (mut content, mut count) = (Vec::new(), 0);
        while let Some(mut batch) = rows.try_next().await? {
            let matched = batch.remove_column(batch.num_columns() - 1);
            count += matched.as_boolean().true_count() as u64;
            if self.deletes {
                batch = filter_record_batch(&batch, &not(matched.as_boolean())?)?;
            }
            content.push(conform(&batch, self.table.schema())?);
        }
        let table = self.table.downcast_ref::<MemTable>().expect("the plan has checked the table");
        for partition in &table.batches {
            *partition.write().await = std::mem::take(&mut content);
        }
        Ok(count)
    }
}

impl DisplayAs for Replacement {
    fn fmt_as(&self, _: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if self.deletes { "Delete" } else { "Update" })
    }
}

/// Gives rows the schema of their table. A query reads instants in the session's zone, which may differ from the table's.
fn conform(rows: &RecordBatch, schema: SchemaRef) -> Result<RecordBatch> {
    let columns = rows.columns().iter().zip(schema.fields());
    let columns = columns
        .map(|(values, field)| cast_with_options(values, field.data_type(), &DEFAULT_CAST_OPTIONS));
    let columns = columns.collect::<Result<_, _>>()?;
    Ok(RecordBatch::try_new(schema, columns)?)
}

/// Runs a statement that defines a table, and returns the frame of any other. A table that a query has filled accepts nulls in all
/// columns, although the query may have had none.
pub(crate) async fn execute(context: &SessionContext, plan: LogicalPlan) -> Result<DataFrame> {
    let filled = match &plan {
        LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(it))
            if !matches!(*it.input, LogicalPlan::EmptyRelation(_))
                && (it.or_replace || !context.table_exist(it.name.clone())?) =>
        {
            Some((it.name.clone(), it.column_defaults.iter().cloned().collect()))
        }
        _ => None,
    };
    let frame = context.execute_logical_plan(plan).await?;
    let Some((name, defaults)) = filled else { return Ok(frame) };
    let created = context.table_provider(name.clone()).await?;
    let (Some(table), own) = (created.downcast_ref::<MemTable>(), created.schema()) else {
        return Ok(frame);
    };
    let fields = own.fields().iter().map(|it| Field::clone(it).with_nullable(true));
    let schema =
        Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), own.metadata().clone()));
    let mut partitions = Vec::new();
    for partition in &table.batches {
        let rows = partition.read().await;
        partitions
            .push(rows.iter().map(|it| conform(it, Arc::clone(&schema))).collect::<Result<_>>()?);
    }
    context.deregister_table(name.clone())?;
    let table = MemTable::try_new(schema, partitions)?.with_column_defaults(defaults);
    context.register_table(name, Arc::new(table))?;
    Ok(frame)
}
