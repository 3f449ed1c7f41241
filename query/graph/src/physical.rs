//! Runs a logical plan of Cypher. Each pipeline becomes one physical operator.

pub(crate) mod aggregate;
pub(crate) mod output;

use std::fmt;
use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::common::Result as PlanResult;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{
    SendableRecordBatchStream, SessionState, SessionStateBuilder, TaskContext,
};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{LogicalPlan, UserDefinedLogicalNode};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_optimizer::combine_partial_final_agg::CombinePartialFinalAggregate;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::{RecordBatchReceiverStream, RecordBatchStreamAdapter};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PhysicalExpr, PlanProperties,
};
use datafusion::physical_planner::{DefaultPhysicalPlanner, ExtensionPlanner, PhysicalPlanner};
use datafusion::prelude::SessionConfig;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::RwLock;
use tokio::sync::mpsc::Sender;
use tokio::task::block_in_place;

use crate::budget::Budget;
use crate::error::Result;
use crate::logical::{PipelineNode, lower};
use crate::plan::{Pipeline, Plan};
use crate::run::update::Updater;
use crate::run::{Context, Flow, GraphState, Scratch, Stop, is_done};
use crate::store::Store;
use crate::value::Value;
use output::{BatchWriter, read_row};

/// The settings of the physical planner. It neither splits nor reorders the rows, because Cypher keeps their order between clauses.
static PLANNING: LazyLock<SessionState> = LazyLock::new(|| {
    SessionStateBuilder::new()
        .with_config(SessionConfig::new().with_target_partitions(1))
        .with_physical_optimizer_rules(vec![Arc::new(CombinePartialFinalAggregate::new())])
        .build()
});

/// A plan on a graph.
#[derive(Clone)]
pub struct Execution {
    plan: Arc<Plan>,
    /// An update needs all rows of the pipelines before it, so it never waits for a reader that waits for it.
    graph: Arc<RwLock<GraphState>>,
}

/// The operator of a pipeline.
#[derive(Clone)]
struct PipelineExec {
    execution: Execution,
    pipeline: Arc<Pipeline>,
    inputs: Vec<Arc<dyn ExecutionPlan>>,
    seed: u64,
    properties: Arc<PlanProperties>,
}

/// One run of a pipeline.
struct PipelineRun {
    exec: PipelineExec,
    scratch: Scratch,
    writer: BatchWriter,
    sender: Sender<PlanResult<RecordBatch>>,
}

impl Execution {
    /// Prepares a plan to run on a graph.
    #[must_use]
    pub fn new(plan: Plan, store: Box<dyn Store>) -> Self {
        Self { plan: Arc::new(plan), graph: Arc::new(RwLock::new(GraphState::new(store))) }
    }

    /// Returns the plan.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Starts the query on a runtime with several threads. Dropping the stream cancels it. A query that only reads can run more
    /// than once.
    ///
    /// # Errors
    /// Fails if `DataFusion` rejects an operator. [`Error::within`](crate::Error::within) finds the errors of the stream.
    pub async fn start(&self, context: Arc<TaskContext>) -> PlanResult<SendableRecordBatchStream> {
        let planner = DefaultPhysicalPlanner::with_extension_planners(vec![Arc::new(self.clone())]);
        planner.create_physical_plan(&lower(&self.plan)?, &*PLANNING).await?.execute(0, context)
    }

    /// Passes the store and the number of changes to `inspect`. After the end of the stream, the store has all changes.
    pub async fn finish<T>(self, inspect: impl FnOnce(&mut dyn Store, u64) -> T) -> T {
        let graph = &mut *self.graph.write().await;
        inspect(&mut *graph.store, graph.changes)
    }
}

#[async_trait]
impl ExtensionPlanner for Execution {
    async fn plan_extension(
        &self,
        _: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        _: &dyn Session,
        _: &PhysicalPlanningContext,
    ) -> PlanResult<Option<Arc<dyn ExecutionPlan>>> {
        let Some(node) = node.as_any().downcast_ref::<PipelineNode>() else { return Ok(None) };
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(node.schema.inner())),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        ));
        Ok(Some(Arc::new(PipelineExec {
            execution: self.clone(),
            pipeline: Arc::clone(&node.pipeline),
            inputs: inputs.to_vec(),
            seed: node.seed,
            properties,
        })))
    }
}

impl fmt::Debug for Execution {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Execution")
    }
}

impl fmt::Debug for PipelineExec {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl DisplayAs for PipelineExec {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl ExecutionPlan for PipelineExec {
    fn name(&self) -> &'static str {
        "PipelineExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.inputs.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> PlanResult<TreeNodeRecursion>,
    ) -> PlanResult<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        inputs: Vec<Arc<dyn ExecutionPlan>>,
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { inputs, ..Self::clone(&self) }))
    }

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> PlanResult<SendableRecordBatchStream> {
        let schema: SchemaRef = self.schema();
        let budget = Budget::new(context.memory_pool()).with_steps(self.execution.plan.steps_max);
        let (mut builder, cancel) =
            (RecordBatchReceiverStream::builder(Arc::clone(&schema), 1), budget.cancel_on_drop());
        let run = PipelineRun {
            exec: self.clone(),
            scratch: Scratch::new(budget, self.execution.plan.time_ns, self.seed),
            writer: BatchWriter::new(Arc::clone(&schema)),
            sender: builder.tx(),
        };
        builder.spawn(async move { Ok(run.run(context).await?) });
        let batches = builder.build().inspect(move |_| {
            let _owned = &cancel;
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}

impl PipelineRun {
    async fn run(mut self, context: Arc<TaskContext>) -> Result<()> {
        let (pipeline, graph) =
            (Arc::clone(&self.exec.pipeline), Arc::clone(&self.exec.execution.graph));
        let width = self.exec.execution.plan.width;
        // Each input starts when the one before it has ended, so that it sees the changes of that one.
        let inputs = stream::iter(self.exec.inputs.clone());
        let mut batches =
            inputs.map(move |it| it.execute(0, Arc::clone(&context))).try_flatten().boxed();
        // The rows that are in memory: the first row of a query, or all rows of the updates.
        let mut rows = vec![vec![Value::Null; width]; usize::from(pipeline.inputs.is_empty())];
        let mut next = batches.try_next().await?;
        if !pipeline.updates.is_empty() {
            while let Some(batch) = next {
                for index in 0..batch.num_rows() {
                    let mut row = vec![Value::Null; width];
                    read_row(&batch, index, &pipeline.input_slots, &mut row)?;
                    self.scratch.budget.reserve(
                        size_of::<Vec<Value>>() + row.iter().map(Value::bytes).sum::<usize>(),
                    )?;
                    rows.push(row);
                }
                next = batches.try_next().await?;
            }
            let state = &mut *graph.write().await;
            block_in_place(|| {
                Updater::new(state, &self.scratch)?.apply(&pipeline.updates, &mut rows)
            })?;
        }
        let mut row = vec![Value::Null; width];
        let mut has_ended = self.with_steps(&*graph.read().await, |context, process| {
            context.start(&pipeline.steps, &mut row)?;
            rows.into_iter().try_for_each(|mut row| process(&mut row))
        })?;
        while let Some(batch) = next.take().filter(|_| !has_ended) {
            has_ended = self.with_steps(&*graph.read().await, |_, process| {
                (0..batch.num_rows()).try_for_each(|index| {
                    read_row(&batch, index, &pipeline.input_slots, &mut row)?;
                    process(&mut row)
                })
            })?;
            if !has_ended {
                next = batches.try_next().await?;
            }
        }
        // After a limit, the remaining input has no effects, because the updates before it have been applied to all rows.
        if let Some(batch) = self.writer.flush()? {
            self.sender.send(Ok(batch)).await.ok(); // The receiver may have all the rows that it needs.
        }
        Ok(())
    }

    /// Lets `feed` pass rows through the steps. Returns whether no further rows are needed.
    fn with_steps(
        &mut self,
        state: &GraphState,
        feed: impl FnOnce(&Context<'_>, crate::run::Emit<'_>) -> Flow,
    ) -> Result<bool> {
        let Self { exec: PipelineExec { pipeline, .. }, scratch, writer, sender } = self;
        block_in_place(|| {
            let context = Context::new(state, scratch);
            let mut emit = |row: &mut [Value]| match writer.push(&pipeline.output, &context, row)? {
                Some(batch) => sender.blocking_send(Ok(batch)).map_err(|_| Stop::Done),
                None => Ok(()),
            };
            is_done(feed(&context, &mut |row| context.run(&pipeline.steps, row, &mut emit)))
        })
    }
}
