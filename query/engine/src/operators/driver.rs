//! A plan node that runs an operator on streams and with a batch size that are chosen during execution.
//!
//! An operator starts its own inputs, and passes its batch size on to them. A driver therefore runs a *detached* copy of the operator,
//! whose inputs are placeholders. These find their streams in the task context, and the real inputs keep the statement's context.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties,
    replace_children_if_necessary,
};
use futures_util::StreamExt as _;
use futures_util::lock::Mutex;
use futures_util::stream::BoxStream;

use super::{BatchSize, Plan, driver_for};

pub(super) type Batches = BoxStream<'static, Result<RecordBatch>>;

/// Puts a node of a plan that is about to run under its driver, if it needs one. `EXPLAIN ANALYZE` still shows the operator.
pub(crate) fn drive(operator: Plan) -> Result<Transformed<Plan>> {
    let Some(driver) = driver_for(&operator)? else { return Ok(Transformed::no(operator)) };
    let metrics = ExecutionPlanMetricsSet::new();
    Ok(Transformed::yes(Arc::new(DrivenExec { operator, driver, metrics })))
}

/// Returns a copy of an operator whose inputs are placeholders.
pub(super) fn detach(operator: &Plan) -> Result<Plan> {
    let inputs = operator.children().into_iter().enumerate();
    let inputs = inputs.map(|(index, input)| placeholder(index, Arc::clone(input.properties())));
    replace_children_if_necessary(Arc::clone(operator), inputs.collect())
}

/// Returns the input with this index of a detached operator.
pub(super) fn placeholder(index: usize, properties: Arc<PlanProperties>) -> Plan {
    Arc::new(PlaceholderExec { index, properties })
}

/// A function that starts a partition of an operator, with the copies of that operator which all partitions share.
pub(super) struct Driver {
    copies: Vec<Plan>,
    start: Box<dyn Fn(Execution) -> Result<Batches> + Send + Sync>,
}

impl Driver {
    pub(super) fn new<const N: usize>(
        copies: [Plan; N],
        start: impl Fn([Plan; N], Execution) -> Result<Batches> + Send + Sync + 'static,
    ) -> Self {
        Self { copies: copies.to_vec(), start: Box::new(move |it| start(copies.clone(), it)) }
    }
}

/// A request for one partition of a driven operator.
#[derive(Clone)]
pub(super) struct Execution {
    pub(super) partition: usize,
    pub(super) size: BatchSize,
    pub(super) inputs: Vec<Plan>,
    pub(super) context: Arc<TaskContext>,
    /// The runtime of the detached operators.
    pub(super) runtime: Arc<RuntimeEnv>,
    /// The metrics that are shown in addition to those of the shared copies.
    pub(super) metrics: ExecutionPlanMetricsSet,
}

impl Execution {
    /// Starts a partition of the real input with this index.
    pub(super) fn input(&self, index: usize, partition: usize) -> Result<Batches> {
        Ok(self.inputs[index].execute(partition, Arc::clone(&self.context))?.boxed())
    }

    /// Starts a partition of a detached operator with batches of `rows`. `inputs` receives the index and the partition of an input.
    pub(super) fn run(
        &self,
        operator: &Plan,
        partition: usize,
        rows: usize,
        inputs: impl Fn(usize, usize) -> Result<Batches> + Send + Sync + 'static,
    ) -> Result<Batches> {
        let mut config = self.context.session_config().clone();
        config.set_extension(Arc::new(Inputs(Box::new(inputs))));
        if rows != config.batch_size() {
            config = config.with_batch_size(rows);
        }
        // A plan contains its functions, so the context needs none.
        let context = TaskContext::new(
            None,
            self.context.session_id(),
            config,
            HashMap::new(),
            HashMap::new(),
            HashMap::new(),
            HashMap::new(),
            Arc::clone(&self.runtime),
        );
        Ok(operator.execute(partition, Arc::new(context))?.boxed())
    }

    /// Starts the requested partition of a detached operator with one input.
    pub(super) fn run_on(&self, operator: &Plan, input: Batches) -> Result<Batches> {
        let input = Slot::new(input);
        self.run(operator, self.partition, self.size.rows, move |_, _| input.take())
    }
}

/// A value that is taken once, through a shared reference.
pub(super) struct Slot<T>(Mutex<Option<T>>);

impl<T> Slot<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Mutex::new(Some(value)))
    }

    pub(super) fn take(&self) -> Result<T> {
        let value = self.0.try_lock().and_then(|mut it| it.take());
        value.ok_or_else(|| internal_datafusion_err!("an operator has started its input twice"))
    }
}

struct DrivenExec {
    operator: Plan,
    driver: Driver,
    metrics: ExecutionPlanMetricsSet,
}

impl fmt::Debug for DrivenExec {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operator.fmt(formatter)
    }
}

impl DisplayAs for DrivenExec {
    fn fmt_as(&self, format: DisplayFormatType, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operator.fmt_as(format, formatter)
    }
}

impl ExecutionPlan for DrivenExec {
    fn name(&self) -> &str {
        self.operator.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.operator.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.operator.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.operator.apply_expressions(visit)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let operator = replace_children_if_necessary(Arc::clone(&self.operator), children)?;
        Ok(drive(operator)?.data)
    }

    fn reset_state(self: Arc<Self>) -> Result<Plan> {
        Ok(drive(Arc::clone(&self.operator).reset_state()?)?.data)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut all = self.metrics.clone_inner();
        for metrics in self.driver.copies.iter().filter_map(|it| it.metrics()) {
            metrics.iter().cloned().for_each(|it| all.push(it));
        }
        Some(all)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let batches = (self.driver.start)(Execution {
            partition,
            size: BatchSize::of(&context),
            inputs: self.children().into_iter().cloned().collect(),
            runtime: context.runtime_env(),
            context,
            metrics: self.metrics.clone(),
        })?;
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.fuse())))
    }
}

struct Inputs(Box<dyn Fn(usize, usize) -> Result<Batches> + Send + Sync>);

#[derive(Debug)]
struct PlaceholderExec {
    index: usize,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for PlaceholderExec {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl ExecutionPlan for PlaceholderExec {
    fn name(&self) -> &'static str {
        "PlaceholderExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Plan>) -> Result<Plan> {
        Ok(self)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let inputs = context.session_config().get_extension::<Inputs>();
        let batches = inputs.expect("a driver runs the operator").0(self.index, partition)?;
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.fuse())))
    }
}
