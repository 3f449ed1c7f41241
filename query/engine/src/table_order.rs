//! Finds the plans whose results depend on the order of the records in a log or a file.

use crate::rewrites::{has_no_keys, is_sorted, needs_order};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;

/// Returns whether the result of a plan, a limit in it, or a window such as `row_number() OVER ()` shows the order of a table.
/// Such a plan runs in a single stream, so that its rows are in log order and `LIMIT` is deterministic.
pub(crate) fn is_in_order(plan: &LogicalPlan) -> bool {
    let find = |node: &LogicalPlan| {
        let counts_rows = match node {
            LogicalPlan::Window(it) => needs_order(&it.window_expr),
            LogicalPlan::Limit(_) => true,
            _ => false,
        };
        // The elements of a list can span two batches, which parallel streams would swap.
        let is_found = matches!(node, LogicalPlan::Unnest(it) if is_sorted(&it.input))
            || counts_rows && has_table_order(node);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    has_table_order(plan) || matches!(plan.apply_with_subqueries(find), Ok(TreeNodeRecursion::Stop))
}

/// Returns whether a plan returns the rows of one table in their order.
fn has_table_order(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(_) => true,

        LogicalPlan::Window(it) => {
            it.window_expr.iter().all(has_no_keys) && has_table_order(&it.input)
        }
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Explain(_)
        | LogicalPlan::Analyze(_)
        | LogicalPlan::Dml(_)
        | LogicalPlan::Copy(_) => plan.inputs().into_iter().all(has_table_order),
        _ => false,
    }
}
