//! Pushes projections down a physical plan, but keeps computations above the operators that discard rows.
//!
//! `DataFusion` swaps a projection with a filter or a limit if it has fewer columns than their input. `SELECT b, a / b … WHERE b <> 0`
//! would then fail on the rows that the statement excludes.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::logical_expr::ExpressionPlacement;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::projection_pushdown::ProjectionPushdown;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::NestedLoopJoinExec;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::{
    ProjectionExec, remove_unnecessary_projections, try_embed_projection,
};

type Plan = Arc<dyn ExecutionPlan>;

/// The replacement of [`ProjectionPushdown`].
#[derive(Debug)]
pub(super) struct PushDownProjections;

impl PhysicalOptimizerRule for PushDownProjections {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let plan = plan.transform_up(|node| project_join_inputs(node, config))?.data;
        Ok(plan.transform_down(push_down)?.data)
    }

    fn name(&self) -> &'static str {
        "push_down_projections"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Computes the parts of a nested loop's condition that depend on one input only once per row. That step of the original rule is
/// private, so the whole rule runs on the join without its inputs.
fn project_join_inputs(node: Plan, config: &ConfigOptions) -> Result<Transformed<Plan>> {
    if !node.is::<NestedLoopJoinExec>() {
        return Ok(Transformed::no(node));
    }
    let mut inputs = Vec::new();
    let join = node.map_children(|input| {
        let placeholder: Plan = Arc::new(EmptyExec::new(input.schema()));
        inputs.push(input);
        Ok(Transformed::yes(placeholder))
    })?;
    let mut inputs = inputs.into_iter();
    ProjectionPushdown::new().optimize(join.data, config)?.transform_up(|node| {
        let input = if node.is::<EmptyExec>() { inputs.next() } else { None };
        Ok(input.map_or(Transformed::no(node), Transformed::yes))
    })
}

fn push_down(node: Plan) -> Result<Transformed<Plan>> {
    if is_above_narrowed_filter(&node) {
        return Ok(Transformed::no(node));
    }
    let pushed = remove_unnecessary_projections(Arc::clone(&node))?;
    if !discards_rows(&pushed.data) || !computes(&node) {
        return Ok(pushed);
    }
    // A filter can still drop the columns that the projection does not read.
    if let Some(projection) = node.downcast_ref::<ProjectionExec>()
        && let Some(filter) = projection.input().downcast_ref::<FilterExec>()
        && let Some(embedded) = try_embed_projection(projection, filter)?
    {
        return Ok(Transformed::yes(embedded));
    }
    Ok(Transformed::no(node))
}

/// Returns whether a projection reads a filter that drops columns. Below it, the projection would keep the positions of its columns.
fn is_above_narrowed_filter(node: &Plan) -> bool {
    node.downcast_ref::<ProjectionExec>().map(ProjectionExec::input).is_some_and(|input| {
        input.downcast_ref::<FilterExec>().is_some_and(|it| it.projection().is_some())
            || is_above_narrowed_filter(input)
    })
}

fn discards_rows(node: &Plan) -> bool {
    node.is::<FilterExec>() || node.is::<GlobalLimitExec>() || node.fetch().is_some()
}

/// Returns whether a projection, or one that it would be merged with, has more than columns, their fields and literals.
fn computes(node: &Plan) -> bool {
    node.downcast_ref::<ProjectionExec>().is_some_and(|projection| {
        projection.expr().iter().any(|it| it.expr.placement() == ExpressionPlacement::KeepInPlace)
            || computes(projection.input())
    })
}
