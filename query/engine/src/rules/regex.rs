//! Keeps the optimizer from turning a regular expression that matches a backslash into a `LIKE` pattern, in which it
//! forgets to escape the backslash.

use datafusion::common::Result;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, lit};

use super::rewrite_expressions;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    rewrite_expressions(node, |mut expr| {
        let pattern = match &mut expr {
            Expr::BinaryExpr(BinaryExpr {
                op: RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch,
                right,
                ..
            }) => Some(&mut **right),
            Expr::ScalarFunction(call) if call.name() == "regexp_like" => call.args.get_mut(1),
            _ => None,
        };
        if let Some(pattern) = pattern
            && let Some(text) = pattern.as_literal().and_then(|it| it.try_as_str().flatten())
            && text.contains(r"\\")
        {
            *pattern = lit(format!("({text})"));
        }
        Ok(expr)
    })
}
