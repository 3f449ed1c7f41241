//! Computes the rows of a subquery once, although a plan contains it for each reference to a view or a `WITH` query.
//!
//! A `WITH` query that calls a function such as `random()` needs this, and is marked before the plan is optimized. For an
//! aggregation it saves time, and gives all references the same floating-point sums, which depend on the order of the rows.
//! Aggregations are compared after optimization, so no reference loses a filter that was pushed into it.

use crate::rewrites::is_work_table;
use crate::rules::Keyless;
use pyralog_sql::VOLATILE_QUERY;
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use datafusion::arrow::array::RecordBatch;
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchemaRef, DataFusionError, Result, Statistics, not_impl_err};
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::{SendableRecordBatchStream, SpillFile, TaskContext};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PhysicalExpr, PlanProperties,
    SpillManager, execute_stream,
};
use datafusion::physical_planner::{DefaultPhysicalPlanner, ExtensionPlanner, PhysicalPlanner};
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use crate::limits::REPEATED_BYTES_MAX;

/// The rows of a subquery, which the first of its references to run starts to compute.
type SharedRows = OnceLock<Shared<BoxFuture<'static, Result<Arc<Rows>, Arc<DataFusionError>>>>>;

/// Wraps a node if it is a derived table with the alias [`VOLATILE_QUERY`].
pub(crate) fn wrap_marked(input: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::SubqueryAlias(table) = &input else { return Ok(input) };

    let depends = |it: &LogicalPlan| {
        Ok(match it {
            LogicalPlan::RecursiveQuery(_) => TreeNodeRecursion::Jump,
            LogicalPlan::TableScan(it) if is_work_table(it) => TreeNodeRecursion::Stop,
            _ if it.contains_outer_reference() => TreeNodeRecursion::Stop,
            _ => TreeNodeRecursion::Continue,
        })
    };
    if !table.alias.table().starts_with(VOLATILE_QUERY) {
        return Ok(input);
    }
    if input.apply(depends)? == TreeNodeRecursion::Stop {
        return not_impl_err!(
            "a WITH query that calls a function such as random() and refers to an enclosing query"
        );
    }
    // The references have the same plan, and its columns have names that no other query has.
    let id = format!("{:x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(&input));
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(Repeated { id, input }) }))
}

/// Skips a recursive query, because each of its iterations has other rows.
fn next(node: &LogicalPlan) -> TreeNodeRecursion {
    match node {
        LogicalPlan::RecursiveQuery(_) => TreeNodeRecursion::Jump,
        _ => TreeNodeRecursion::Continue,
    }
}

/// Returns the aggregations that occur more than once, and an id for each.
pub(crate) fn repeated_aggregations(plan: &LogicalPlan) -> Result<HashMap<LogicalPlan, usize>> {
    let mut found = HashMap::<_, (usize, usize)>::new();
    plan.apply_with_subqueries(|node| {
        if is_candidate(node)? {
            let id = found.len();
            found.entry(node.clone()).or_insert((id, 0)).1 += 1;
        }
        Ok(next(node))
    })?;
    Ok(found.into_iter().filter(|(_, it)| it.1 > 1).map(|(node, it)| (node, it.0)).collect())
}

/// Wraps the aggregations that occur more than once.
fn wrap_aggregations(plan: LogicalPlan) -> Result<LogicalPlan> {
    let found = repeated_aggregations(&plan)?;
    if found.is_empty() {
        return Ok(plan);
    }
    let marked = plan.transform_down_with_subqueries(|input| {
        let Some(id) = found.get(&input) else {
            let next = next(&input);
            return Ok(Transformed::new(input, false, next));
        };
        let node = LogicalPlan::Extension(Extension {
            node: Arc::new(Repeated { id: id.to_string(), input }),
        });
        Ok(Transformed::new(node, true, TreeNodeRecursion::Jump))
    });
    Ok(marked?.data)
}

/// Returns whether a node is an aggregation whose rows are the same wherever it occurs.
fn is_candidate(node: &LogicalPlan) -> Result<bool> {
    let varies = |it: &LogicalPlan| {
        let varies =
            it.contains_outer_reference() || it.expressions().iter().any(Expr::is_volatile);
        Ok(if varies { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    Ok(matches!(node, LogicalPlan::Aggregate(_))
        && node.apply_with_subqueries(varies)? != TreeNodeRecursion::Stop)
}

/// One occurrence of the subquery with this id.
#[derive(Debug, PartialEq, Eq, PartialOrd, Hash)]
struct Repeated {
    id: String,
    input: LogicalPlan,
}

impl UserDefinedLogicalNodeCore for Repeated {
    fn name(&self) -> &'static str {
        "Repeated"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Repeated: id={}", self.id)
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        Ok(Self { id: self.id.clone(), input: inputs.swap_remove(0) })
    }
}

/// The planner of a session. A copy that plans one statement has the rows of each subquery, by id.
#[derive(Default)]
pub(crate) struct RepeatedPlanner(HashMap<String, Arc<SharedRows>>);

impl fmt::Debug for RepeatedPlanner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("RepeatedPlanner")
    }
}

#[async_trait]
impl QueryPlanner for RepeatedPlanner {
    async fn create_physical_plan(
        &self,
        plan: &LogicalPlan,
        session: &dyn Session,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let plan = crate::search::text::count_collections(plan.clone(), session).await?;
        let plan = crate::search::nearest::rewrite(plan, session)?;
        let plan = crate::rules::correct_optimized(plan)?;
        let plan =
            wrap_aggregations(crate::rewrites::count_values(crate::guards::rewrite(plan)?)?)?;
        let mut rows = HashMap::new();
        plan.apply_with_subqueries(|node| {
            if let LogicalPlan::Extension(it) = node
                && let Some(Repeated { id, .. }) = it.node.as_any().downcast_ref()
            {
                rows.insert(id.clone(), Arc::default());
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let planner = DefaultPhysicalPlanner::with_extension_planners(vec![Arc::new(Self(rows))]);
        planner.create_physical_plan(&plan, session).await
    }
}

#[async_trait]
impl ExtensionPlanner for RepeatedPlanner {
    async fn plan_extension(
        &self,
        _: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        _: &dyn Session,
        _: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        if node.as_any().is::<Keyless>() {
            return Ok(Some(Arc::clone(&inputs[0])));
        }
        let Some(Repeated { id, .. }) = node.as_any().downcast_ref() else { return Ok(None) };
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(inputs[0].schema()),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Final,
            Boundedness::Bounded,
        ));
        let (input, rows) = (Arc::clone(&inputs[0]), Arc::clone(&self.0[id]));
        Ok(Some(Arc::new(RepeatedExec { id: id.clone(), input, rows, properties })))
    }
}

#[derive(Clone)]
struct RepeatedExec {
    id: String,
    input: Arc<dyn ExecutionPlan>,
    rows: Arc<SharedRows>,
    properties: Arc<PlanProperties>,
}

impl fmt::Debug for RepeatedExec {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as(DisplayFormatType::Default, formatter)
    }
}

impl DisplayAs for RepeatedExec {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RepeatedExec: id={}", self.id)
    }
}

impl ExecutionPlan for RepeatedExec {
    fn name(&self) -> &'static str {
        "RepeatedExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: children.swap_remove(0), ..Self::clone(&self) }))
    }

    fn child_stats_requests(&self, _: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(None)]
    }

    fn statistics_from_inputs(
        &self,
        inputs: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        Ok(Arc::clone(&inputs[0]))
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let collect = || {
            let rows = Rows::collect(Arc::clone(&self.input), context);
            rows.map(|it| it.map(Arc::new).map_err(Arc::new)).boxed().shared()
        };
        let rows = self.rows.get_or_init(collect).clone();
        let batches = rows.map(|it| it.map_err(DataFusionError::Shared)?.read());
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            stream::once(batches).try_flatten(),
        )))
    }
}

/// The first batches of a result, and the temporary file that has the others.
struct Rows {
    first: Vec<RecordBatch>,
    rest: Option<Arc<dyn SpillFile>>,
    files: SpillManager,
}

impl Rows {
    async fn collect(plan: Arc<dyn ExecutionPlan>, context: Arc<TaskContext>) -> Result<Self> {
        let metrics = SpillMetrics::new(&ExecutionPlanMetricsSet::new(), 0);
        let files = SpillManager::new(context.runtime_env(), metrics, plan.schema());
        let (mut batches, mut first, mut bytes) = (execute_stream(plan, context)?, Vec::new(), 0);
        while bytes < REPEATED_BYTES_MAX {
            let Some(batch) = batches.try_next().await? else {
                return Ok(Self { first, rest: None, files });
            };
            for column in batch.columns() {
                bytes += column.to_data().get_slice_memory_size()?;
            }
            first.push(batch);
        }
        let mut file = files.create_in_progress_file("a repeated subquery")?;
        while let Some(batch) = batches.try_next().await? {
            file.append_batch(&batch)?;
        }
        Ok(Self { first, rest: file.finish()?, files })
    }

    fn read(&self) -> Result<impl stream::Stream<Item = Result<RecordBatch>> + use<>> {
        let rest = self.rest.clone().map(|file| self.files.read_spill_as_stream(file, None));
        Ok(stream::iter(self.first.clone())
            .map(Ok)
            .chain(stream::iter(rest.transpose()?).flatten()))
    }
}
