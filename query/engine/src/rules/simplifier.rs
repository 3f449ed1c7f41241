//! Hides from `DataFusion`'s optimizer the expressions whose results it would change.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{
    BinaryExpr, Case, Expr, ExprSchemable as _, LogicalPlan, Operator, binary_expr, lit,
};

use super::Helper;
use crate::rewrites::{input_schema, rewrite_expressions};

pub(crate) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |expr| Ok(protect(expr, &schema)))
}

/// Protects one node of an expression.
pub(crate) fn protect(mut expr: Expr, schema: &DFSchema) -> Expr {
    match &mut expr {
        // It has the nullability of its column, although it is null if there is no row.
        Expr::ScalarSubquery(it) if !it.subquery.schema().field(0).is_nullable() => {
            Helper::Opaque.wrap(&mut expr);
        }
        // Lists that exclude each other would become false for null, and the negation of that true.
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            if membership(left).zip(membership(right)).is_some_and(|(a, b)| {
                a.0 == b.0 && (a.1, b.1) != (*op == Operator::And, *op == Operator::And)
            }) {
                Helper::Opaque.wrap(right);
            }
        }
        Expr::Case(case) => protect_guards(case, schema),
        Expr::InList(list) => return protect_list(list).unwrap_or(expr),
        _ => {}
    }
    expr
}

/// If a condition is or becomes an `IN` list, returns its operand and whether it is negated.
fn membership(condition: &Expr) -> Option<(&Expr, bool)> {
    match condition {
        Expr::InList(list) => Some((&list.expr, list.negated)),
        Expr::Not(inner) => membership(inner).map(|(operand, negated)| (operand, !negated)),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) => {
            [left, right].into_iter().find_map(|side| match &**side {
                Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, .. }) if is_or(condition) => {
                    Some((&**left, false))
                }
                side => membership(side),
            })
        }
        _ => None,
    }
}

fn is_or(condition: &Expr) -> bool {
    matches!(condition, Expr::BinaryExpr(it) if it.op == Operator::Or)
}

/// Returns the replacement of a list with a null or a column, if it needs one. The simplifier intersects lists as if different
/// items always had different values.
fn protect_list(list: &InList) -> Option<Expr> {
    let is_unknown = |it: &Expr| {
        Ok(match it {
            Expr::Literal(value, _) => value.is_null(),
            _ => matches!(
                it,
                Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_)
            ),
        })
    };
    list.list.iter().find(|it| it.exists(is_unknown).unwrap_or(true))?;
    let operator = if list.negated { Operator::NotEq } else { Operator::Eq };
    Some(match &list.list[..] {
        [item] => binary_expr((*list.expr).clone(), operator, item.clone()),
        _ => Helper::Opaque.call(vec![Expr::InList(list.clone())]),
    })
}

/// Keeps a boolean `CASE` whose results can fail from becoming `AND` and `OR`, which evaluate them for all rows.
fn protect_guards(case: &mut Case, schema: &DFSchema) {
    let mut results = case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr);
    let is_guarded = |it: &Expr| {
        it.get_type(schema).is_ok_and(|it| it == DataType::Boolean)
            && it.exists(|it| Ok(matches!(it, Expr::ScalarFunction(_)))).unwrap_or(true)
    };
    if case.expr.is_none() && results.any(|it| is_guarded(it)) {
        case.expr = Some(Box::new(lit(true)));
    }
}
