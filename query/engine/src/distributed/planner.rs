//! Plans a query for several servers, and splits the plan into stages.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties as _, Partitioning, replace_children_if_necessary,
};
use datafusion::prelude::SessionConfig;
use datafusion_distributed::{
    BroadcastExec, DesiredTaskCountEvent, DesiredTaskCountEventResponse as TaskCount,
    DistributedExec, DistributedExt as _, DistributedLeafExec, ScaleUpLeafNodeEvent,
    ScaleUpLeafNodeEventResponse, SessionStateBuilderExt as _, WorkerResolver,
};
use futures_util::StreamExt as _;
use url::Url;

use super::codec::PlanCodec;
use super::exchange::Batches;
use super::placement::{CopiedChunks, place};
use super::protocol::CopiedLogs;
use crate::bridge::internal_error;
use crate::error::external;
use crate::log::{Log, PartitionRange};
use crate::operators::HookExec;
use crate::scan::Scan;
use crate::table::AllStreams;

type Plan = Arc<dyn ExecutionPlan>;

/// The input for splitting a plan.
pub(super) struct StagePlanner {
    pub(super) codec: Arc<PlanCodec>,
    /// The copies of each server, in the order of the tasks.
    pub(super) servers: Vec<CopiedLogs>,
    /// The number of records from which a scan is divided.
    pub(super) records_min: u64,
    /// The threads of a server. More streams with records would only multiply the partial aggregates that are shuffled.
    pub(super) threads: usize,
}

/// Changes a state so that its plans have a shuffle or a merge wherever the rows of different streams must meet.
///
/// The optimizer omits these above a scan with one stream. If that scan were then divided among servers, each would aggregate,
/// sort or limit only its own part. Every scan of a log therefore gets at least two streams.
pub(super) fn prepare_state(state: &mut SessionState) {
    let config = state.config_mut();
    config.set_extension(Arc::new(AllStreams));
    let options = config.options_mut();
    options.execution.target_partitions = options.execution.target_partitions.max(2);
    // A dynamic filter is shared memory between two nodes, which may run on different servers.
    options.optimizer.enable_dynamic_filter_pushdown = false;
    options.optimizer.enable_join_dynamic_filter_pushdown = false;
    options.optimizer.enable_topk_dynamic_filter_pushdown = false;
    options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    state.mark_start_execution();
}

/// Returns the log and the number of records of each scan that any server can run.
pub(super) fn portable_scans(plan: &Plan) -> Vec<(Arc<Log>, u64)> {
    let own = plan.downcast_ref().and_then(Scan::portable);
    let own = own.map(|(log, all)| (Arc::clone(log), all.iter().map(PartitionRange::len).sum()));
    own.into_iter().chain(plan.children().into_iter().flat_map(portable_scans)).collect()
}

/// Returns whether a plan cannot have stages: an exchange delivers its rows only once, and does not keep their order.
pub(super) fn is_indivisible(plan: &Plan) -> bool {
    let is_ordered_shuffle = plan.is::<RepartitionExec>()
        && matches!(plan.output_partitioning(), Partitioning::Hash(..))
        && plan.output_ordering().is_some();
    is_ordered_shuffle
        || plan.is::<RecursiveQueryExec>()
        || plan.children().into_iter().any(is_indivisible)
}

impl StagePlanner {
    /// Returns the stage that produces the result, whose descendants are the other stages. Returns `None` if no stage has several
    /// tasks.
    pub(super) async fn split(self, plan: Plan, logical: &LogicalPlan) -> Result<Option<Plan>> {
        let (planner, mut config) = (Arc::new(self), SessionConfig::new());
        *config.options_mut() = (**planner.codec.context.session_config().options()).clone();
        config.set_distributed_worker_resolver(RoutedElsewhere);
        config.set_distributed_max_tasks_per_stage(planner.servers.len())?;
        // The tasks of such a union would each read other logs, regardless of their copies.
        config.set_distributed_children_isolator_unions(false)?;
        let counter = Arc::clone(&planner);
        config.set_distributed_desired_task_count_handler(
            move |event: DesiredTaskCountEvent<'_>| Some(Ok(counter.task_count(event.plan))),
        );
        config.set_distributed_scale_up_leaf_node_handler(
            move |event: ScaleUpLeafNodeEvent<'_>| {
                // A stage with any other number of tasks would omit the parts of some servers.
                assert!(
                    [1, planner.servers.len()].contains(&event.task_count),
                    "{} tasks",
                    event.task_count
                );
                let divided = (event.task_count > 1).then(|| planner.divide(event.plan))??;
                Some(divided.map(ScaleUpLeafNodeEventResponse::new))
            },
        );
        let state = SessionStateBuilder::new()
            .with_config(config)
            .with_query_planner(Arc::new(Planned(plan)))
            .with_distributed_planner()
            .build();
        let plan = state.query_planner().create_physical_plan(logical, &state).await?;
        Ok(plan.is::<DistributedExec>().then(|| Arc::clone(plan.children()[0])))
    }

    /// A stage has a task on every server, or a single one on the coordinator, to which nothing needs to be sent.
    fn task_count(&self, node: &Plan) -> TaskCount {
        if !node.children().is_empty() && self.codec.is_portable(node) {
            return TaskCount::desired(1);
        }
        match portable_scans(node)[..] {
            [(_, records)] if node.is::<Scan>() => {
                TaskCount::desired(if records < self.records_min { 1 } else { self.servers.len() })
            }
            _ => TaskCount::maximum(1),
        }
    }

    fn divide(&self, node: &Plan) -> Option<Result<Plan>> {
        let scan = node.downcast_ref::<Scan>()?;
        let ((log, ranges), empty) = (scan.portable()?, CopiedChunks::new());
        let copied = self.servers.iter().map(|it| it.get(&log.identity).unwrap_or(&empty));
        let parts = place(&ranges, &copied.collect::<Vec<_>>()).into_iter();
        let parts = parts.map(|ranges| Arc::new(scan.of_ranges(log, ranges, self.threads)) as Plan);
        Some(DistributedLeafExec::try_new(Arc::clone(node), parts).map(|it| Arc::new(it) as _))
    }
}

/// Passes a finished plan to the distributed planner, which has no other entry point.
#[derive(Debug)]
struct Planned(Plan);

#[async_trait]
impl QueryPlanner for Planned {
    async fn create_physical_plan(&self, _: &LogicalPlan, _: &dyn Session) -> Result<Plan> {
        Ok(Arc::clone(&self.0))
    }
}

/// The planner requires a list of workers, but needs only their number. The coordinator routes the tasks.
struct RoutedElsewhere;

impl WorkerResolver for RoutedElsewhere {
    fn get_urls(&self) -> Result<Vec<Url>> {
        Ok(Vec::new())
    }
}

/// Turns a panic into an error.
pub(super) fn catch_panics(batches: Batches) -> Batches {
    let caught = AssertUnwindSafe(batches).catch_unwind();
    caught.map(|it| it.unwrap_or_else(|_| Err(external(internal_error())))).boxed()
}

/// Protects the input of a broadcast, which would take a panic for the end of its rows.
pub(super) fn guard_broadcast(node: Plan) -> Result<Plan> {
    let guarded = node.transform_up(|node| {
        if !node.is::<BroadcastExec>() {
            return Ok(Transformed::no(node));
        }
        let input = HookExec::above(
            Arc::clone(node.children()[0]),
            "HookExec",
            |input, partition, context| {
                Ok(catch_panics(input.execute(partition, context)?.boxed()))
            },
        );
        replace_children_if_necessary(node, vec![input]).map(Transformed::yes)
    });
    Ok(guarded?.data)
}
