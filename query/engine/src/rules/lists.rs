//! Makes `ANY` and `ALL` of a list work for mixed values.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::Expr;
use datafusion::sql::sqlparser::ast::{self, BinaryOperator};

/// Rewrites `= ANY([…])` and `<> ALL([…])` as `IN` and `NOT IN`. The planner would call `array_has`, and reject its
/// arguments before the analyzer can convert them.
pub(super) fn rewrite_as_in_list(expr: &mut ast::Expr) {
    let (left, right, negated) = match expr {
        ast::Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => {
            (left, right, false)
        }
        ast::Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => (left, right, true),
        _ => return,
    };
    if let ast::Expr::Array(list) = &mut **right
        && !list.elem.is_empty()
    {
        let list = std::mem::take(&mut list.elem);
        *expr = ast::Expr::InList { expr: left.clone(), list, negated };
    }
}

/// Replaces a literal of a union type with its value. A list parameter with both numbers and text has such elements,
/// so that each of them keeps its own type in an `IN` list.
pub(super) fn unwrap_union(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::Literal(ScalarValue::Union(value, ..), _) => {
            *expr = Expr::Literal(value.take().map_or(ScalarValue::Null, |it| *it.1), None);
        }
        Expr::Literal(ScalarValue::List(list), _)
            if matches!(list.value_type(), DataType::Union(..)) =>
        {
            return plan_err!(
                "a list parameter with both numbers and text works only with = ANY and <> ALL\n\
                 pass the numbers and the text as separate parameters"
            );
        }
        _ => {}
    }
    Ok(())
}
