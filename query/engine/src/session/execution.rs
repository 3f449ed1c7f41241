//! Runs bound plans, and writes their rows to a sink.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::record_batch::{RecordBatch, RecordBatchOptions};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use futures_util::TryStreamExt as _;
use pyralog_sql::Bound;
use pyralog_values::{Type, foreign};

use super::{Session, Sink};
use crate::computed::physical_plan;
use crate::distributed::Coordinator;
use crate::error::{StateUnavailable, cause};
use crate::execution::execute;
use crate::failure::{Failure, Status};
use crate::found::{ResolvedTable, Tables};
use crate::scan::records_read;
use crate::table_order::is_in_order;

/// A sink that gives rows the names and types of a result.
struct Relabeled<'a> {
    sink: &'a mut dyn Sink,
    schema: SchemaRef,
}

impl Sink for Relabeled<'_> {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        self.sink.begin(&self.schema)
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let columns = rows.columns().iter().zip(self.schema.fields()).map(|(values, field)| {
            if values.data_type() == field.data_type() {
                Ok(Arc::clone(values))
            } else {
                foreign::import(values, &Type::of_field(field))
            }
        });
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        let columns = columns.collect::<Result<_, _>>()?;
        self.sink.write(&RecordBatch::try_new_with_options(
            Arc::clone(&self.schema),
            columns,
            &options,
        )?)
    }
}

/// Returns the failure of a statement that has written nothing, and may succeed if it runs again.
pub(super) fn state_unavailable() -> Failure {
    Failure::new(Status::Failure, StateUnavailable.to_string()).hint("run the query again")
}

impl Session {
    /// Writes the whole result of a query, and starts the files that will make the next query faster.
    pub(crate) async fn write_result(
        &mut self,
        bound: &Bound,
        tables: &Tables,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let read = self.execute(bound, tables, sink).await?;
        sink.end()?;
        self.make_copies(tables, read);
        self.extend_indexes(tables);
        Ok(())
    }

    /// Executes a query and writes its rows to `sink`, without ending it. Returns the number of records that were read from logs.
    pub(crate) async fn execute(
        &self,
        bound: &Bound,
        tables: &Tables,
        sink: &mut dyn Sink,
    ) -> Result<usize, Failure> {
        self.execute_plan(bound.plan.clone(), bound.schema(&self.environment), tables, sink).await
    }

    /// Works like [`Self::execute`] for any plan. Its columns are converted to `schema`.
    #[boxed(?Send)]
    pub(crate) async fn execute_plan(
        &self,
        plan: LogicalPlan,
        schema: SchemaRef,
        tables: &Tables,
        sink: &mut dyn Sink,
    ) -> Result<usize, Failure> {
        let sink = &mut Relabeled { sink, schema };
        let is_in_order = is_in_order(&plan);
        let has_views = tables.values().any(|it| matches!(it, ResolvedTable::View(_)));
        let coordinator =
            Coordinator::new(self, tables, &plan).filter(|_| !is_in_order && !has_views);
        let (plan, context) = self.physical(plan, is_in_order).await?;
        // A statement on a materialized view may have to run again, so its result begins only with the first rows.
        if !has_views {
            sink.begin(&plan.schema())?;
        }
        if let Some(coordinator) = coordinator
            && let Some(read) = Box::pin(coordinator.run(&plan, sink)).await?
        {
            return Ok(read);
        }
        let mut batches = execute(Arc::clone(&plan), context)?;
        let mut next = batches.try_next().await;
        if next.as_ref().is_err_and(|it| cause::<StateUnavailable>(it).is_some()) {
            return Err(state_unavailable());
        } else if has_views && next.is_ok() {
            sink.begin(&plan.schema())?;
        }
        loop {
            match next {
                Ok(Some(rows)) => sink.write(&rows)?,
                Ok(None) => return Ok(records_read(&*plan)),
                Err(error) => return Err(self.failed(tables, error).await),
            }
            next = batches.try_next().await;
        }
    }

    async fn failed(&self, tables: &Tables, error: DataFusionError) -> Failure {
        Box::pin(self.forget_coverage(tables, &error)).await;
        error.into()
    }

    /// Returns the physical plan and its task context. With `is_single`, each log is read in order by a single stream.
    pub(crate) async fn physical(
        &self,
        plan: LogicalPlan,
        is_single: bool,
    ) -> Result<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let state = if is_single { self.single_stream_state() } else { self.context.state() };
        Ok((Box::pin(physical_plan(&state, &plan)).await?, Arc::new(TaskContext::from(&state))))
    }

    /// Returns a state whose plans read each table in one stream, and therefore in order.
    pub(crate) fn single_stream_state(&self) -> SessionState {
        let mut state = self.context.state();
        let config = state.config().clone().with_target_partitions(1);
        // The aggregates that a view stores must not depend on the query that reads the view.
        *state.config_mut() =
            config.set_bool("datafusion.optimizer.enable_dynamic_filter_pushdown", false);
        state
    }
}
