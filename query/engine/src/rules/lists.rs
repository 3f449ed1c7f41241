//! Makes `ANY` and `ALL` of a list follow SQL's rules for null, and work for mixed values.

use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::Case;
use datafusion::logical_expr::{Expr, Operator, lit};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, UnaryOperator, VisitorMut};

use crate::statement::{arguments, call};

/// Rewrites `ANY`, `ALL` and removals of a list's nulls to forms that the planner handles correctly.
pub(crate) struct RewriteListComparisons;

impl VisitorMut for RewriteListComparisons {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        rewrite_null_removal(expr);
        rewrite_as_in_list(expr);
        rewrite_any_as_all(expr);
        ControlFlow::Continue(())
    }
}

/// Replaces `ARRAY[…]` with `make_array(…)`. The planner resolves only the arguments of the latter in the enclosing queries.
pub(crate) struct ArraysAsCalls;

impl VisitorMut for ArraysAsCalls {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Array(array) = expr
            && array.elem.iter().any(|it| !matches!(it, ast::Expr::Value(_)))
        {
            *expr = call("make_array", std::mem::take(&mut array.elem));
        }
        ControlFlow::Continue(())
    }
}

/// Rewrites `array_remove(list, NULL)`, which the planner would make null, as `array_compact(list)`.
fn rewrite_null_removal(expr: &mut ast::Expr) {
    if let ast::Expr::Function(function) = expr
        && let "array_remove" | "array_remove_all" = &*function.name.to_string().to_lowercase()
        && let Some([list, ast::Expr::Value(removed)]) = arguments(function).as_deref()
        && removed.value == ast::Value::Null
    {
        *expr = call("array_compact", vec![(*list).clone()]);
    }
}

/// Rewrites `= ANY([…])` and `<> ALL([…])` as `IN` and `NOT IN`, in which each element keeps its own type.
fn rewrite_as_in_list(expr: &mut ast::Expr) {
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

/// Rewrites `x > ANY(list)` as `NOT (x <= ALL(list))`, because the planner's `ANY` ignores null elements.
fn rewrite_any_as_all(expr: &mut ast::Expr) {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let ast::Expr::AnyOp { left, compare_op, right, .. } = expr else { return };
    let compare_op = match compare_op {
        _ if matches!(**right, ast::Expr::Subquery(_)) => return,
        Eq => NotEq,
        NotEq => Eq,
        Lt => GtEq,
        LtEq => Gt,
        Gt => LtEq,
        GtEq => Lt,
        _ => return,
    };
    let all = ast::Expr::AllOp { left: left.clone(), compare_op, right: right.clone() };
    *expr = ast::Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(all) };
}

/// The operands of `value ALL(list)`.
pub(super) struct ListComparison {
    pub(super) value: Expr,
    pub(super) list: Expr,
    pub(super) is_equality: bool,
}

impl ListComparison {
    /// Recognizes the `CASE` that the planner makes of `ALL`. Its branches test for a null list, an empty list, a null
    /// value, a comparison that fails, and a null element.
    pub(super) fn of(case: &Case) -> Option<Self> {
        let conditions: Vec<&Expr> = case.when_then_expr.iter().map(|it| &*it.0).collect();
        let [Expr::IsNull(list), _, Expr::IsNull(value), fails, Expr::IsNotNull(search)] =
            conditions[..]
        else {
            return None;
        };
        let Expr::ScalarFunction(search) = &**search else { return None };
        let is_equality = match fails {
            Expr::Not(it) => matches!(&**it, Expr::BinaryExpr(it) if it.op == Operator::And),
            _ => true,
        };
        let arguments = [(**list).clone(), lit(ScalarValue::Null), lit(1_i64)];
        (search.name() == "array_position" && search.args == arguments).then(|| Self {
            value: (**value).clone(),
            list: (**list).clone(),
            is_equality,
        })
    }

    /// Converts both operands in the last three branches of `case`, before the list is reduced to its extremes.
    pub(super) fn convert(&self, case: &mut Case, convert: &dyn Fn(Expr) -> Expr) -> Result<()> {
        for (index, (condition, _)) in case.when_then_expr.iter_mut().enumerate().skip(2) {
            // The last branch has literals that may equal the value.
            let converted = std::mem::take(&mut **condition).transform_down(|it| {
                Ok(if it == self.list || index < 4 && it == self.value {
                    Transformed::new(convert(it), true, TreeNodeRecursion::Jump)
                } else {
                    Transformed::no(it)
                })
            });
            **condition = converted?.data;
        }
        Ok(())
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
