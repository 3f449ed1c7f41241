//! Rewrites the patterns that `DataFusion` would misread: those of `SIMILAR TO` and `LIKE … ESCAPE`, and some regular expressions.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{
    BinaryExpr, Expr, Like, LogicalPlan, Operator, binary_expr, cast, lit,
};

use super::rewrite_expressions;
use crate::function::conversion;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_expressions(node, |mut expr| {
        protect_regex(&mut expr);
        Ok(match expr {
            Expr::Like(like @ Like { escape_char: Some(escape), .. }) if escape != '\\' => {
                let pattern = translated(*like.pattern, "like", escape, like_pattern);
                Expr::Like(Like { pattern: Box::new(pattern), escape_char: None, ..like })
            }
            Expr::SimilarTo(Like { negated, expr, pattern, escape_char, .. }) => {
                let operator = if negated { Operator::RegexNotMatch } else { Operator::RegexMatch };
                let escape = escape_char.unwrap_or('\\');
                binary_expr(*expr, operator, translated(*pattern, "similar", escape, regex))
            }
            expr => expr,
        })
    })
}

/// Puts a regular expression in parentheses if the optimizer would replace it incorrectly. It forgets to escape a backslash
/// for `LIKE`, and makes `.*` false for null.
fn protect_regex(expr: &mut Expr) {
    use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    let pattern = match expr {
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
        && (text.contains(r"\\") || text == ".*")
    {
        *pattern = lit(format!("({text})"));
    }
}

/// A character of a pattern, and whether it is escaped.
type Symbol = (char, bool);

fn translated(pattern: Expr, kind: &str, escape: char, translate: fn(&[Symbol]) -> String) -> Expr {
    let name = format!("{kind}_pattern_{}", u32::from(escape));
    conversion(&name, [DataType::Utf8, DataType::Utf8], move |patterns| {
        let one = |pattern| Ok(translate(&symbols(pattern, escape)?));
        let all = patterns.as_string::<i32>().iter().map(|it| it.map(one).transpose());
        Ok(Arc::new(all.collect::<Result<StringArray>>()?))
    })
    .call(vec![cast(pattern, DataType::Utf8)])
}

fn symbols(pattern: &str, escape: char) -> Result<Vec<Symbol>> {
    let (mut letters, mut symbols) = (pattern.chars(), Vec::new());
    while let Some(letter) = letters.next() {
        match if letter == escape { letters.next() } else { Some(letter) } {
            Some(symbol) => symbols.push((symbol, letter == escape)),
            None => return exec_err!("the pattern '{pattern}' ends with its escape character"),
        }
    }
    Ok(symbols)
}

/// Returns the `LIKE` pattern whose escape character is a backslash.
fn like_pattern(symbols: &[Symbol]) -> String {
    let mut pattern = String::new();
    for &(letter, is_escaped) in symbols {
        if letter == '\\' || is_escaped && matches!(letter, '%' | '_') {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

/// Returns the regular expression for a pattern of `SIMILAR TO`.
fn regex(symbols: &[Symbol]) -> String {
    let (mut regex, mut brackets) = (String::from("(?s)^(?:"), 0_usize);
    for &symbol in symbols {
        match symbol {
            ('%', false) if brackets == 0 => regex.push_str(".*"),
            ('_', false) if brackets == 0 => regex.push('.'),
            ('^', false) if brackets > 0 => regex.push('^'),
            ('<' | '>', true) => regex.push(symbol.0), // With a backslash, these match word boundaries.
            (letter, true) | (letter @ ('\\' | '.' | '^' | '$'), false) => {
                regex.extend(letter.is_ascii().then_some('\\').into_iter().chain([letter]));
            }
            (letter, false) => {
                brackets += usize::from(letter == '[');
                brackets = brackets.saturating_sub(usize::from(letter == ']'));
                regex.push(letter);
            }
        }
    }
    regex + ")$"
}
