//! Rewrites the patterns that `DataFusion` would misread: those of `SIMILAR TO` and `LIKE … ESCAPE`, and some regular expressions
//! and replacements.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, ListBuilder, StringArray, StringBuilder};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::functions::regex::compile_and_cache_regex;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable as _, Like, LogicalPlan, Operator, Signature, Volatility,
    binary_expr, cast, lit,
};

use super::rewrite_expressions;
use crate::function::{conversion, scalar_function};

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    rewrite_expressions(node, |mut expr| {
        protect_regex(&mut expr);
        correct_replacement(&mut expr);
        if matches!(&expr, Expr::ScalarFunction(it) if it.name() == "regexp_match")
            && let Ok(result) = expr.get_type(&schema)
            && let Expr::ScalarFunction(call) = expr
        {
            return Ok(matched_groups(call.args, result));
        }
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

/// Corrects the replacement of a call of `regexp_replace`.
fn correct_replacement(expr: &mut Expr) {
    let text = |it: &Expr| Some(it.as_literal()?.try_as_str()??.to_owned());
    let Expr::ScalarFunction(call) = expr else { return };
    let ("regexp_replace", [_, pattern, replacement, ..]) = (call.func.name(), &mut call.args[..])
    else {
        return;
    };
    let has_many_groups = text(pattern).is_none_or(|it| it.matches('(').count() > 9);
    *replacement = match text(replacement) {
        Some(written) if !written.contains('\\') => return,
        Some(written) => lit(corrected_escapes(&written, has_many_groups)),
        None => {
            let name = if has_many_groups { "long_replacement" } else { "short_replacement" };
            let correct = conversion(name, [DataType::Utf8, DataType::Utf8], move |all| {
                let texts = all.as_string::<i32>().iter();
                let texts = texts.map(|it| Some(corrected_escapes(it?, has_many_groups)));
                Ok(Arc::new(texts.collect::<StringArray>()))
            });
            correct.call(vec![cast(std::mem::take(replacement), DataType::Utf8)])
        }
    };
}

/// Rewrites the escapes that `regexp_replace` misreads: `\&`, `\\` and a group before a digit. The result needs no correction.
fn corrected_escapes(written: &str, has_many_groups: bool) -> String {
    let (mut corrected, mut rest) = (String::new(), written);
    while let Some((before, escaped)) = rest.split_once('\\') {
        // No group is named `none`. It keeps the backslash from starting another escape.
        let (meaning, len) = match escaped.as_bytes() {
            [b'&', ..] => ("${0}".to_owned(), 1),
            [b'\\', next @ ..] if !next.first().is_some_and(u8::is_ascii_digit) => {
                ("\\${none}".to_owned(), 1)
            }
            [b'\\', ..] => (String::new(), 0),
            [b'0'..=b'9', b'0'..=b'9', ..] if !has_many_groups => {
                (format!("${{{}}}", &escaped[..1]), 1)
            }
            _ => ("\\".to_owned(), 0),
        };
        corrected.extend([before, &meaning]);
        rest = &escaped[len..];
    }
    corrected + rest
}

/// Returns a call of `regexp_match` with a null for each group that takes no part in the match. `DataFusion` omits those, and shifts the others.
fn matched_groups(arguments: Vec<Expr>, result: DataType) -> Expr {
    let (signature, to) = (Signature::variadic_any(Volatility::Immutable), result.clone());
    scalar_function("matched_groups", signature, Some(result), move |arguments| {
        let (mut lists, mut compiled) = (ListBuilder::new(StringBuilder::new()), HashMap::new());
        for row in 0..arguments[0].len() {
            let [text, pattern, flags] = [0, 1, 2].map(|index| {
                let texts = arguments.get(index).filter(|it| it.is_valid(row))?;
                Some(texts.as_string_view().value(row))
            });
            if flags.is_some_and(|it| it.contains('g')) {
                return exec_err!("regexp_match does not support the flag g");
            }
            let groups = match text.zip(pattern) {
                Some((text, it)) => {
                    compile_and_cache_regex(it, flags, &mut compiled)?.captures(text)
                }
                None => None,
            };
            // Without groups, the result is the whole match.
            let listed = groups.as_ref().map(|all| all.iter().skip(usize::from(all.len() > 1)));
            lists.append_option(listed.map(|all| all.map(|it| Some(it?.as_str()))));
        }
        Ok(compute::cast(&lists.finish(), &to)?)
    })
    .call(arguments.into_iter().map(|it| cast(it, DataType::Utf8View)).collect())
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
