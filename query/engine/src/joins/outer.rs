//! Corrects what the optimizer assumes about the output of an outer join.
//!
//! `DataFusion` 55 treats a column that is constant in the optional input as constant after the join, although unmatched
//! rows have null there. It then drops that column from sort keys. This rule hides such facts from the join.

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{JoinType, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, replace_children_if_necessary,
};

type Plan = Arc<dyn ExecutionPlan>;

/// Rewrites a node if it is an outer join.
pub(crate) fn hide_optional_constants(node: Plan) -> Result<Transformed<Plan>> {
    let is_optional = match join_type(&node) {
        Some(JoinType::Left) => [false, true],
        Some(JoinType::Right) => [true, false],
        Some(JoinType::Full) => [true, true],
        _ => return Ok(Transformed::no(node)),
    };
    let inputs = node.children().into_iter().cloned().zip(is_optional);
    let inputs = inputs.map(|(input, is_optional)| {
        if is_optional && has_constants(&input) { OpaqueExec::above(input) } else { input }
    });
    let inputs = inputs.collect();
    replace_children_if_necessary(node, inputs).map(Transformed::yes)
}

fn join_type(node: &Plan) -> Option<JoinType> {
    let hash = node.downcast_ref().map(|join: &HashJoinExec| *join.join_type());
    hash.or_else(|| node.downcast_ref().map(|join: &NestedLoopJoinExec| *join.join_type()))
        .or_else(|| node.downcast_ref().map(SortMergeJoinExec::join_type))
}

/// Returns whether more is known about the rows than that some columns are equal, which also holds for a row of nulls.
fn has_constants(input: &Plan) -> bool {
    let known = input.properties().equivalence_properties();
    let mut members = known.eq_group().iter().flat_map(|class| class.iter());
    !known.constants().is_empty() || members.any(|it| it.downcast_ref::<Column>().is_none())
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
