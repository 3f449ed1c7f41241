//! Rewrites the patterns that `DataFusion` would misread: those of `SIMILAR TO` and `LIKE … ESCAPE`, and some regular expressions
//! and replacements.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, Int64Array, ListBuilder, StringArray, StringBuilder,
};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, exec_err};
use datafusion::functions::regex::compile_and_cache_regex;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable as _, Like, LogicalPlan, Operator, Signature, Volatility,
    binary_expr, cast, lit,
};

use super::{input_schema, rewrite_expressions};
use crate::function::{conversion, scalar_function};

/// A reference to a group that does not exist, and is therefore replaced by nothing. It starts a translated replacement, because a
/// plan can be analyzed twice.
const NO_GROUP: &str = "${__no_group}";

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        protect_regex(&mut expr);
        correct_replacement(&mut expr);
        if matches!(&expr, Expr::ScalarFunction(it) if matches!(it.name(), "regexp_match" | "regexp_count" | "regexp_instr"))
            && let Ok(result) = expr.get_type(&schema)
            && let Expr::ScalarFunction(call) = expr
        {
            return Ok(match call.name() {
                "regexp_match" => matched_groups(call.args, result),
                "regexp_count" => searched(call.args, Search::Count),
                _ => searched(call.args, Search::Position),
            });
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
    let Expr::ScalarFunction(call) = expr else { return };
    let ("regexp_replace", [_, _, replacement, ..]) = (call.func.name(), &mut call.args[..]) else {
        return;
    };
    let translate = conversion("regex_replacement", [DataType::Utf8, DataType::Utf8], |all| {
        let texts = all.as_string::<i32>().iter().map(|it| Some(regex_replacement(it?, '0')));
        Ok(Arc::new(texts.collect::<StringArray>()))
    });
    *replacement = translate.call(vec![cast(std::mem::take(replacement), DataType::Utf8)]);
}

/// Translates the replacement of `regexp_replace` into the syntax of the `regex` crate. A backslash makes a group of each digit
/// from `first_group` on.
#[must_use]
pub fn regex_replacement(text: &str, first_group: char) -> String {
    // `DataFusion` has a faster algorithm for `\1`.
    if text.starts_with(NO_GROUP) || !text.contains(['\\', '$']) || text == r"\1" {
        return text.to_owned();
    }
    let (mut replacement, mut letters) = (NO_GROUP.to_owned(), text.chars().peekable());
    let is_escape = |it: &char| (first_group..='9').contains(it) || matches!(it, '&' | '\\');
    while let Some(letter) = letters.next() {
        match (letter, letters.next_if(|it| letter == '\\' && is_escape(it))) {
            (_, Some('&')) => replacement.push_str("${0}"),
            (_, Some(group @ '0'..='9')) => replacement.extend(['$', '{', group, '}']),
            // `DataFusion` would read a digit after the backslash as a group.
            ('\\', _) => replacement.extend(["\\", NO_GROUP]),
            ('$', _) => replacement.push_str("$$"),
            _ => replacement.push(letter),
        }
    }
    replacement
}

/// The result of a search, whose first arguments are a text, a pattern and a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Search {
    /// The number of matches. The flags follow the start.
    Count,
    /// The position of a match. The number of the match, the flags and a group follow the start.
    Position,
}

/// Returns a call of `regexp_count` or `regexp_instr`. `DataFusion` removes the text before the start, so `^` matches there.
fn searched(arguments: Vec<Expr>, search: Search) -> Expr {
    let flags_at = if search == Search::Count { 3 } else { 4 };
    let body = move |arguments: &[ArrayRef]| -> Result<ArrayRef> {
        let mut compiled = HashMap::new();
        let results = (0..arguments[0].len()).map(|row| {
            if arguments.iter().any(|it| it.is_null(row)) {
                return Ok(None);
            }
            let text_at = |at: usize| arguments.get(at).map(|it| it.as_string_view().value(row));
            // Counts from 0.
            let number_at = |at: usize, first: i64| {
                let number = arguments.get(at).and_then(|it| it.as_primitive_opt::<Int64Type>());
                let number = number.map_or(first, |it| it.value(row));
                usize::try_from(number.saturating_sub(first)).or_else(|_| {
                    exec_err!("argument {} of the search must be at least {first}", at + 1)
                })
            };
            let [text, pattern] = [0, 1].map(|at| text_at(at).unwrap_or_default());
            let regex = compile_and_cache_regex(pattern, text_at(flags_at), &mut compiled)?;
            let mut next =
                text.char_indices().map(|it| it.0).chain([text.len()]).nth(number_at(2, 1)?);
            let mut starts = std::iter::from_fn(|| {
                let found = regex.find_at(text, next?)?;
                let after = text[found.end()..].chars().next().map(char::len_utf8);
                next = if found.is_empty() { after } else { Some(0) }.map(|it| found.end() + it);
                Some(found.start())
            });
            let result = if search == Search::Count {
                starts.count()
            } else {
                let (start, group) = (starts.nth(number_at(3, 1)?), number_at(5, 0)?);
                let found = start.and_then(|it| regex.captures_at(text, it)?.get(group));
                found.map_or(0, |it| text[..it.start()].chars().count() + 1)
            };
            Ok(i64::try_from(result).ok())
        });
        Ok(Arc::new(results.collect::<Result<Int64Array>>()?))
    };
    let arguments = arguments.into_iter().enumerate().map(|(at, it)| {
        cast(it, if at < 2 || at == flags_at { DataType::Utf8View } else { DataType::Int64 })
    });
    let signature = Signature::variadic_any(Volatility::Immutable);
    scalar_function(&format!("search_{search:?}"), signature, Some(DataType::Int64), body)
        .call(arguments.collect())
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
            let groups = match text.zip(pattern).filter(|_| flags.is_some() || arguments.len() < 3)
            {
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
