//! Hides equalities such as `abs(id) = id` from the optimizer.
//!
//! `DataFusion` replaces a sort key with an expression that is known to equal it. If that expression contains the key, each
//! pass nests it deeper, and the plan then fails the check of its own sort order.

use datafusion::common::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

#[expect(clippy::unnecessary_wraps, reason = "all rules have this signature")]
pub(crate) fn rewrite(mut node: LogicalPlan) -> Result<LogicalPlan> {
    let condition = match &mut node {
        LogicalPlan::Filter(filter) => Some(&mut filter.predicate),
        LogicalPlan::Join(join) => join.filter.as_mut(),
        _ => None,
    };
    if let Some(condition) = condition
        && split_conjunction(condition).into_iter().any(is_circular)
    {
        let hide = |it: &Expr| if is_circular(it) { it.clone().is_true() } else { it.clone() };
        *condition =
            conjunction(split_conjunction(condition).into_iter().map(hide)).unwrap_or_default();
    }
    Ok(node)
}

fn is_circular(condition: &Expr) -> bool {
    matches!(condition, Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
        if !left.column_refs().is_disjoint(&right.column_refs()))
}
