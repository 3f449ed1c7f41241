//! Corrections to an optimized plan. The optimizer would undo them, or creates the expressions that need them.

use super::{Helper, sort_keys};
use crate::rewrites::rewrite_expressions;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::{NamePreserver, normalize_col};
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, WindowFrameBound, WindowFrameUnits,
};
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::{OptimizerContext, OptimizerRule as _};

/// Prepares an optimized plan for physical planning.
pub(crate) fn correct_optimized(plan: LogicalPlan) -> Result<LogicalPlan> {
    let corrected = plan.transform_up_with_subqueries(|mut node| {
        if matches!(&node, LogicalPlan::Join(it) if it.on.is_empty()) {
            // `IS NOT DISTINCT FROM` has been kept in the filter until now.
            node = ExtractEquijoinPredicate.rewrite(node, &OptimizerContext::new())?.data;
        }
        if let LogicalPlan::Join(join) = &mut node {
            // A computed key is found by its name, in which every column has its table. An extracted field has none yet.
            for (left, right) in &mut join.on {
                *left = normalize_col(std::mem::take(left), &join.left)?;
                *right = normalize_col(std::mem::take(right), &join.right)?;
            }
        }
        if matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Sort(_)) {
            let names = NamePreserver::new(&node);
            let hidden = node.map_expressions(|mut value| {
                let name = names.save(&value);
                hide_connective(&mut value);
                Ok(Transformed::yes(name.restore(value)))
            });
            node = hidden?.data;
        }
        if !node.inputs().is_empty() && has_list_or_window(&node)? {
            node = rewrite_expressions(node, |it| Ok(correct_window(correct_list(it))))?;
        }
        sort_keys::project(node).map(Transformed::yes)
    });
    Ok(corrected?.data)
}

fn has_list_or_window(node: &LogicalPlan) -> Result<bool> {
    let search = node.apply_expressions(|expr| {
        let is_found =
            expr.exists(|it| Ok(matches!(it, Expr::InList(_) | Expr::WindowFunction(_))))?;
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    Ok(search? == TreeNodeRecursion::Stop)
}

/// Hides the result of `AND` or `OR`. It would count as sorted if its operands are, but nulls can be anywhere in it.
fn hide_connective(value: &mut Expr) {
    match value {
        Expr::Alias(it) => hide_connective(&mut it.expr),
        Expr::Cast(it) => hide_connective(&mut it.expr),
        Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }) => {
            Helper::Opaque.wrap(value);
        }
        _ => {}
    }
}

/// Keeps an `IN` list from counting as constant. That is tested on an empty batch, for which a `CASE` can return one of its literals.
pub(crate) fn correct_list(mut expr: Expr) -> Expr {
    if let Expr::InList(list) = &mut expr
        && let Some(item) = list.list.iter_mut().find(|it| it.any_column_refs() || it.is_volatile())
    {
        Helper::Materialize.wrap(item);
    }
    expr
}

/// Makes the keys of all calls in a window equal again. A common subexpression gets an alias only in the calls that have none.
/// Also limits the end of a frame, which would overflow.
fn correct_window(mut expr: Expr) -> Expr {
    if let Expr::WindowFunction(call) = &mut expr {
        if let WindowFrameBound::Following(ScalarValue::UInt64(Some(rows))) =
            &mut call.params.window_frame.end_bound
            && call.params.window_frame.units != WindowFrameUnits::Range
        {
            *rows = (u64::MAX / 2).min(*rows);
        }
        let order = call.params.order_by.iter_mut().map(|it| &mut it.expr);
        for key in call.params.partition_by.iter_mut().chain(order) {
            *key = std::mem::take(key).unalias_nested().data;
            hide_connective(key);
        }
    }
    expr
}
