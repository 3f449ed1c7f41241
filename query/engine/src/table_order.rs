//! Finds the plans whose results depend on the order of the records in a log or a file.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{DdlStatement, Distinct, LogicalPlan, SkipType};

use crate::rules::{has_no_keys, is_sorted, needs_order, only_unnests};

/// Returns whether the result of a plan, a limit in it, or a window such as `row_number() OVER ()` shows the order of a table.
/// Such a plan runs in a single stream, so that its rows are in log order and `LIMIT` is deterministic.
pub(crate) fn is_in_order(plan: &LogicalPlan) -> bool {
    let find = |node: &LogicalPlan| {
        let counts_rows = match node {
            LogicalPlan::Window(it) => needs_order(&it.window_expr),
            LogicalPlan::Limit(_) => true,
            _ => false,
        };
        let is_found = unnests_sorted_rows(node) || counts_rows && has_table_order(node);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    has_table_order(plan) || matches!(plan.apply_with_subqueries(find), Ok(TreeNodeRecursion::Stop))
}

/// The elements of a list can span two batches, which parallel streams would swap.
fn unnests_sorted_rows(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::Unnest(it) => is_sorted(&it.input),
        LogicalPlan::Join(it) => only_unnests(it) && is_sorted(&it.left),
        _ => false,
    }
}

/// Returns whether a plan returns the rows of one table in their order.
fn has_table_order(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(_) => true,
        LogicalPlan::Join(it) => only_unnests(it) && has_table_order(&it.left),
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
        | LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(_))
        | LogicalPlan::Dml(_)
        | LogicalPlan::Copy(_) => plan.inputs().into_iter().all(has_table_order),
        _ => false,
    }
}

/// Returns whether a node is an `OFFSET` of rows whose order can differ in each run.
pub(crate) fn skips_unordered_rows(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Limit(it) if !matches!(it.get_skip_type(), Ok(SkipType::Literal(0))) && is_unordered(&it.input))
}

fn is_unordered(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(_) | LogicalPlan::RecursiveQuery(_) => false,
        LogicalPlan::Distinct(Distinct::On(it)) => it.sort_expr.is_none(),
        LogicalPlan::Join(it) if only_unnests(it) => is_unordered(&it.left),
        LogicalPlan::Aggregate(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Union(_) => true,
        other => other.inputs().into_iter().any(is_unordered),
    }
}
