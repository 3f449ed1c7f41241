//! Guards the functions of `DataFusion` that mishandle some of their arguments.

use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan, lit, when};

use super::{constant, rewrite_expressions};

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_expressions(node, |mut expr| {
        let Expr::ScalarFunction(call) = &mut expr else { return Ok(expr) };
        match (call.func.name(), &mut call.args[..]) {
            // A negative length in a column would panic.
            ("lpad" | "rpad", [_, length, ..]) if length.as_literal().is_none() => {
                *length = when(length.clone().lt(lit(0)), lit(0)).otherwise(length.clone())?;
            }
            // A constant null would count as an empty list.
            ("array_has_all", [_, wanted]) if constant(wanted).is_some_and(|it| it.is_null()) => {
                return Ok(lit(ScalarValue::Boolean(None)));
            }
            _ => {}
        }
        Ok(expr)
    })
}
