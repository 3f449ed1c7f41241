//! Keeps the fraction when a statement in text divides a value of the program, or divides by one.
//!
//! A sum such as 9.50 + 0.50 is an integer in Batuta. `$1 / 4` would therefore drop the remainder for some amounts, but not for others.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, SelectItem, VisitorMut};
use pyralog_engine::TRUE_DIVIDE;
use pyralog_engine::arguments::placeholder_index;
use pyralog_engine::statement::{arguments, call};
use serde_json::value::RawValue;

/// Replaces `/` with [`TRUE_DIVIDE`] if the type of an operand depends on a number among these parameters.
pub(crate) struct DivideParameters<'a>(pub(crate) &'a [Box<RawValue>]);

impl VisitorMut for DivideParameters<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::BinaryOp { left, op: BinaryOperator::Divide, right } = expr
            && (has_type_of_parameter(left, self.0) || has_type_of_parameter(right, self.0))
        {
            *expr = call(TRUE_DIVIDE, vec![(**left).clone(), (**right).clone()]);
        }
        ControlFlow::Continue(())
    }
}

fn has_type_of_parameter(value: &Expr, parameters: &[Box<RawValue>]) -> bool {
    let mut pending = vec![value];
    while let Some(value) = pending.pop() {
        let parameter = placeholder_index(value).and_then(|it| parameters.get(it));
        match value {
            _ if parameter.is_some_and(|it| it.get().parse::<f64>().is_ok()) => return true,
            Expr::Subquery(query) => {
                if let Some(
                    [SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }],
                ) = query.body.as_select().map(|it| &it.projection[..])
                {
                    pending.push(expr);
                }
            }
            Expr::Nested(expr) | Expr::UnaryOp { expr, .. } => pending.push(expr),
            Expr::BinaryOp { left, right, .. } => pending.extend([&**left, right]),
            Expr::Function(call) if call.name.to_string() != TRUE_DIVIDE => {
                pending.extend(arguments(call).into_iter().flatten());
            }
            Expr::Case { conditions, else_result, .. } => {
                pending
                    .extend(conditions.iter().map(|it| &it.result).chain(else_result.as_deref()));
            }
            _ => {}
        }
    }
    false
}
