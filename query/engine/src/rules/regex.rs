//! Keeps the optimizer from turning a regular expression that matches a backslash into a `LIKE` pattern, in which it
//! forgets to escape the backslash. Also translates the patterns of `SIMILAR TO`, which `DataFusion` reads as regular expressions.

use datafusion::common::{Result, not_impl_err};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, lit};

use super::rewrite_expressions;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    rewrite_expressions(node, |mut expr| {
        if let Expr::SimilarTo(like) = expr {
            let Some(text) = like.pattern.as_literal().and_then(|it| it.try_as_str()?) else {
                return not_impl_err!("SIMILAR TO with a pattern that is not a string constant");
            };
            let regex = lit(similar_regex(text, like.escape_char.unwrap_or('\\')));
            let op = if like.negated { RegexNotMatch } else { RegexMatch };
            return Ok(Expr::BinaryExpr(BinaryExpr::new(like.expr, op, Box::new(regex))));
        }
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

fn similar_regex(pattern: &str, escape: char) -> String {
    let (mut regex, mut letters, mut is_class) = (String::new(), pattern.chars(), false);
    while let Some(letter) = letters.next() {
        match letter {
            _ if letter == escape => {
                regex.extend(letters.next().into_iter().flat_map(|it| ['\\', it]));
            }
            '%' if !is_class => regex.push_str(".*"),
            '_' if !is_class => regex.push('.'),
            '.' | '^' | '$' | '\\' if !is_class => regex.extend(['\\', letter]),
            _ => {
                is_class = letter == '[' || is_class && letter != ']';
                regex.push(letter);
            }
        }
    }
    format!("(?s)^(?:{regex})$")
}
