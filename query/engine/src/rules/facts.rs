//! Hides the facts about rows from which `DataFusion` 55 would draw a false conclusion, and then omit a sort or filter the wrong column.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{JoinType, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties as _, PlanProperties,
};

type Plan = Arc<dyn ExecutionPlan>;
type Member = Arc<dyn PhysicalExpr>;

/// Puts an [`OpaqueExec`] above a node or its inputs where that is needed.
pub(super) fn hide_false_facts(node: Plan) -> Result<Transformed<Plan>> {
    // Grouping sets replace keys with null, so these are no longer constant or equal.
    if node.downcast_ref::<AggregateExec>().is_some_and(|it| !it.group_expr().is_single()) {
        // Sorted group keys would also precede the sort keys of a call, even for a set that lacks them.
        let is_ordered = needs_order(&node);
        let hide = |it| if is_ordered { OpaqueExec::above(it) } else { it };
        let node = node.map_children(|it| Ok(Transformed::yes(hide(it))))?.data;
        return Ok(Transformed::yes(OpaqueExec::above(node)));
    }
    // Each branch would be sorted without the keys that are equal in it, and the union would then not count as sorted.
    if node.is::<UnionExec>() && node.children().into_iter().any(has_facts) {
        return Ok(Transformed::yes(OpaqueExec::above(node)));
    }
    let mut side = 0..;
    let parent = Arc::clone(&node);
    node.map_children(|input| {
        Ok(if misleads(&parent, &input, side.next() == Some(0))? {
            Transformed::yes(OpaqueExec::above(input))
        } else {
            Transformed::no(input)
        })
    })
}

fn misleads(node: &Plan, input: &Plan, is_left: bool) -> Result<bool> {
    // The key of a grouping counts as unique at its position, even after a projection has put another column there. Rows that are
    // sorted by that column would count as sorted by all further keys.
    if needs_order(node)
        && input.exists(|it| Ok(it.is::<AggregateExec>()))?
        && may_be_sorted(input)?
    {
        return Ok(true);
    }
    if keeps_other_order(node, input)? {
        return Ok(true);
    }
    // Keys that are constant or equal would be left out of a sort, but a later rule can lose these facts.
    if node.is::<SortExec>() && node.fetch().is_some() {
        // Plain facts stay, so that the sort's dynamic filter can skip row groups. That filter finds its column by name.
        let is_computed = |it: &Member| !it.is::<Column>() && !it.is::<Literal>();
        return Ok(members(input).any(is_computed) || input.exists(|it| Ok(has_equal_names(it)))?);
    }
    if node.is::<SortExec>() || node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>() {
        return Ok(has_facts(input));
    }
    let Some(join) = join_type(node) else { return Ok(false) };
    // The unmatched rows of an outer join have null instead of a constant.
    let preserving = if is_left { JoinType::Right } else { JoinType::Left };
    if (join == preserving || join == JoinType::Full) && has_constants(input) {
        return Ok(true);
    }
    // The order of the build side would count as a further sort key, but it starts again for each probe row.
    Ok(is_left && node.is::<HashJoinExec>() && may_be_sorted(input)?)
}

/// Returns whether a limited sort, or a window without partitions, could get rows that have an order beyond its keys. Its result would
/// count as having that order too, although a heap or a merge changes the order of ties. A later sort would be omitted, with its limit.
fn keeps_other_order(node: &Plan, input: &Plan) -> Result<bool> {
    let keys = if let Some(sort) = node.downcast_ref::<SortExec>() {
        sort.fetch().map(|_| sort.expr().len())
    } else {
        let bounded = node.downcast_ref().map(BoundedWindowAggExec::window_expr);
        let calls = bounded.or(node.downcast_ref().map(WindowAggExec::window_expr));
        calls
            .map(|it| &it[0])
            .filter(|it| it.partition_by().is_empty())
            .map(|it| it.order_by().len())
    };
    let Some(keys @ 1..) = keys else { return Ok(false) };
    input.exists(|it| {
        Ok(it.is::<SortExec>()
            || it.required_input_ordering().iter().any(Option::is_some)
            || it.output_ordering().is_some_and(|it| it.len() > keys))
    })
}

fn may_be_sorted(plan: &Plan) -> Result<bool> {
    plan.exists(|it| {
        Ok(it.output_ordering().is_some()
            || it.required_input_ordering().iter().any(Option::is_some))
    })
}

/// Returns whether the result of a node depends on a sort of its input.
fn needs_order(node: &Plan) -> bool {
    match node.downcast_ref::<AggregateExec>() {
        Some(it) => {
            *it.mode() == AggregateMode::Partial
                && it.aggr_expr().iter().any(|it| !it.order_bys().is_empty())
        }
        None => {
            node.is::<SortExec>() || node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>()
        }
    }
}

fn has_equal_names(node: &Plan) -> bool {
    let (schema, mut names) = (node.schema(), HashSet::new());
    !schema.fields().iter().all(|it| names.insert(it.name()))
}

pub(crate) fn join_type(node: &Plan) -> Option<JoinType> {
    let hash = node.downcast_ref().map(|join: &HashJoinExec| *join.join_type());
    hash.or_else(|| node.downcast_ref().map(|join: &NestedLoopJoinExec| *join.join_type()))
        .or_else(|| node.downcast_ref().map(SortMergeJoinExec::join_type))
}

/// Returns whether more is known about the rows than that some columns are equal, which also holds for a row of nulls.
fn has_constants(input: &Plan) -> bool {
    !input.equivalence_properties().constants().is_empty()
        || members(input).any(|it| !it.is::<Column>())
}

fn has_facts(input: &Plan) -> bool {
    members(input).next().is_some()
}

/// Returns the expressions that are known to be constant, or to equal another.
fn members(input: &Plan) -> impl Iterator<Item = &Member> {
    input.equivalence_properties().eq_group().iter().flat_map(|class| class.iter())
}

/// A plan node that passes on the rows of its input, but none of the facts about their values.
#[derive(Debug)]
pub(crate) struct OpaqueExec {
    input: Plan,
    properties: Arc<PlanProperties>,
}

impl OpaqueExec {
    pub(crate) fn above(input: Plan) -> Plan {
        let nothing = EquivalenceProperties::new(input.schema());
        let properties = PlanProperties::clone(input.properties()).with_eq_properties(nothing);
        Arc::new(Self { input, properties: Arc::new(properties) })
    }
}

impl DisplayAs for OpaqueExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for OpaqueExec {
    fn name(&self) -> &'static str {
        "OpaqueExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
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

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Self::above(children.swap_remove(0)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
