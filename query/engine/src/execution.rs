//! Runs a physical plan so that dropping its stream stops it promptly.
//!
//! A task is cancelled only when it yields. A join can compare billions of pairs of rows without yielding, so its
//! filter also checks whether the query has ended.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Result, exec_err};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder,
};
use datafusion::physical_plan::stream::RecordBatchReceiverStreamBuilder;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;

use crate::bridge::run_blocking;
use crate::conjunction::select_rows;
use crate::copied::CopyCache;
use crate::joins::add_key_filters;
use crate::operators::{drive, evaluate_per_value, preselect_top_rows};
use crate::reuse::reuse_aggregates;
use crate::scan::read_only_extremes;

/// The number of batches after which a join lets another thread take over the other tasks of its thread.
const HANDOVER_BATCHES: u64 = 256;

/// Starts a plan on the worker threads, so that the caller stays responsive to timeouts and cancellation.
pub(crate) fn execute(
    plan: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    let plan = plan.transform_up(read_only_extremes)?.data;
    let (plan, running) = prepare(reuse_aggregates(add_key_filters(plan)?, &context)?, &context)?;
    let mut builder = RecordBatchReceiverStreamBuilder::new(plan.schema(), 1);
    let (sender, mut batches) = (builder.tx(), execute_stream(plan, context)?);
    builder.spawn(async move {
        while let Some(batch) = batches.next().await
            && sender.send(batch).await.is_ok()
        {}
        Ok(())
    });
    Ok(builder.build().inspect(move |_| drop(Arc::clone(&running))).boxed())
}

/// Adds the nodes that a plan needs to run once, after its key filters. Its joins fail after the returned counter has been dropped.
pub(crate) fn prepare(
    plan: Arc<dyn ExecutionPlan>,
    context: &TaskContext,
) -> Result<(Arc<dyn ExecutionPlan>, Arc<AtomicU64>)> {
    let cache = context.session_config().get_extension::<CopyCache>().unwrap_or_default();
    let running = Arc::new(AtomicU64::new(0));
    let plan = plan.transform_up(preselect_top_rows)?.data;
    let plan = plan.transform_up(select_rows)?.data;
    let plan = plan.transform_up(|node| evaluate_per_value(node, &cache.columns))?.data;
    let plan = plan.transform_up(|node| interruptible(node, &running))?.data;
    Ok((plan.transform_up(drive)?.data, running))
}

fn interruptible(
    node: Arc<dyn ExecutionPlan>,
    running: &Arc<AtomicU64>,
) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let wrap = |filter: &JoinFilter| {
        let (inner, batches) = (Arc::clone(filter.expression()), Arc::downgrade(running));
        let (columns, schema) = (filter.column_indices().to_vec(), Arc::clone(filter.schema()));
        JoinFilter::new(Arc::new(InterruptibleFilter { inner, batches }), columns, schema)
    };
    let join = if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() {
        let builder = NestedLoopJoinExecBuilder::from(join);
        Arc::new(builder.with_filter(join.filter().map(wrap)).build()?) as _
    } else if let Some(join) = node.downcast_ref::<HashJoinExec>() {
        join.builder().with_filter(join.filter().map(wrap)).build_exec()?
    } else if node.is::<CrossJoinExec>() {
        node
    } else {
        return Ok(Transformed::no(node));
    };
    Ok(Transformed::yes(Arc::new(CooperativeExec::new(join))))
}

/// A join filter that fails once the query has ended.
#[derive(Debug)]
struct InterruptibleFilter {
    inner: Arc<dyn PhysicalExpr>,
    /// The number of batches that the query's filters have evaluated. The query's stream holds the strong reference.
    batches: Weak<AtomicU64>,
}

impl PhysicalExpr for InterruptibleFilter {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        match self.batches.upgrade().map(|count| count.fetch_add(1, Ordering::Relaxed) + 1) {
            None => exec_err!("the query was cancelled"),
            // If all workers were in joins, no timer would fire and no other query would run.
            Some(count) if count.is_multiple_of(HANDOVER_BATCHES) => {
                run_blocking(|| self.inner.evaluate(batch))
            }
            Some(_) => self.inner.evaluate(batch),
        }
    }

    fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.inner.data_type(schema)
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.inner.nullable(schema)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Self { inner: children.swap_remove(0), batches: self.batches.clone() }))
    }

    fn fmt_sql(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_sql(formatter)
    }
}

impl fmt::Display for InterruptibleFilter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(formatter)
    }
}

impl PartialEq for InterruptibleFilter {
    fn eq(&self, other: &Self) -> bool {
        self.inner.eq(&other.inner)
    }
}

impl Eq for InterruptibleFilter {}

impl Hash for InterruptibleFilter {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}
