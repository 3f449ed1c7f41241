//! The operators and functions of regular expressions.

use std::ops::Range;
use std::rc::Rc;

use datafusion::logical_expr::{Operator, binary_expr};
use pyralog_values::{Datum, Error, Result, Type, check_interrupt};
use regex::Regex;

use super::regex_syntax::compile;
use super::{bounded, bounded_list, count, prefix_bytes, size};
use crate::functions::{Arguments, Functions};
use crate::limits::INTERRUPT_ROWS;
use crate::{Binder, Typed};

pub(super) fn declare(all: &mut Functions) {
    all.row("$regexp_like(text, text, text) bool", |row| {
        Ok(regex(row, single(row, 2)?)?.is_match(row.text(0)).into())
    });
    all.rewrite("regexp_like(text, text, text = '') bool", bind_test);
    for (name, flags) in [("~", ""), ("~*", "i")] {
        all.rewrite(&format!("{name}(text, text) bool"), move |binder, mut arguments| {
            arguments.push(Typed::constant(&flags.into(), Type::Text)?);
            bind_test(binder, arguments)
        });
    }
    all.row("substring(text, text) text", |row| {
        let (regex, text) = (regex(row, "")?, row.text(0));
        Ok(regex
            .find(text)
            .and_then(|it| group(&regex, text, it.range(), usize::from(regex.captures_len() > 1)))
            .map(|it| &text[it])
            .into())
    });
    all.row("regexp_match(text, text, text = '') text[]", |row| {
        let regex = regex(row, single(row, 2)?)?;
        Ok(groups(&regex, row.text(0), 0))
    });
    all.row("regexp_matches(text, text, text = '') setof text[]", |row| {
        let (regex, text) = (regex(row, row.text(2))?, row.text(0));
        let found =
            matches(&regex, text, Some(0), if row.text(2).contains('g') { usize::MAX } else { 1 })?;
        bounded_list(found.into_iter().map(|it| groups(&regex, text, it.start)))
    });
    all.row("regexp_count(text, text, int4 = '1', text = '') int4", |row| {
        Ok(count(
            matches(&*regex(row, single(row, 3)?)?, row.text(0), start(row, 2)?, usize::MAX)?.len(),
        )
        .into())
    });
    all.row(
        "regexp_substr(text, text, int4 = '1', int4 = '1', text = '', int4 = '0') text",
        |row| Ok(search(row, 4)?.map(|it| &row.text(0)[it]).into()),
    );
    all.row(
        "regexp_instr(text, text, int4 = '1', int4 = '1', int4 = '0', text = '', int4 = '0') int4",
        |row| {
            let wants_end = parameter(row, 4, "endoption", 0..2)? == 1;
            Ok(search(row, 5)?
                .map_or(0, |it| {
                    count(
                        row.text(0)[..if wants_end { it.end } else { it.start }].chars().count()
                            + 1,
                    )
                })
                .into())
        },
    );
    all.row("regexp_replace(text, text, text, text = '') text", |row| {
        replace(row, row.text(3), Some(0), usize::from(!row.text(3).contains('g')))
    });
    all.row("regexp_replace(text, text, text, int4, int4 = '1', text = '') text", |row| {
        replace(row, row.text(5), start(row, 3)?, parameter(row, 4, "n", 0..i64::MAX)?)
    });
    all.row("regexp_split_to_array(text, text, text = '') text[]", split);
    all.row("regexp_split_to_table(text, text, text = '') setof text", split);
}

/// Binds a test of a text, a pattern and flags. If those two are constants, it becomes an operator that scans understand.
fn bind_test(binder: &mut Binder<'_>, mut arguments: Vec<Typed>) -> Result<Typed> {
    let regex = match (arguments[1].literal(), arguments[2].literal()) {
        (Some(Datum::Text(pattern)), Some(Datum::Text(flags))) if !flags.contains('g') => {
            compile(&pattern, &flags)?
        }
        _ => return binder.call("$regexp_like", arguments),
    };
    // DataFusion turns a simple pattern into `LIKE` without escaping its backslashes, and mistakes `.*` for a test of null.
    let needs_group = regex.as_str().contains(r"\\") || matches!(regex.as_str(), "" | ".*");
    let pattern = if needs_group { format!("({regex})") } else { regex.to_string() };
    let pattern = Typed::constant(&pattern.into(), Type::Text)?.expr;
    Ok(Typed::new(
        binary_expr(arguments.swap_remove(0).expr, Operator::RegexMatch, pattern),
        Type::Boolean,
    ))
}

/// Returns the pattern, which is the second argument.
fn regex(row: &Arguments<'_>, flags: &str) -> Result<Rc<Regex>> {
    row.compiled(&[&flags.len().to_string(), " ", flags, row.text(1)].concat(), || {
        compile(row.text(1), flags)
    })
}

/// Returns the flags of a function that has no use for `g`.
fn single<'a>(row: &Arguments<'a>, position: usize) -> Result<&'a str> {
    let name = || row.call.declaration.signature.name.trim_start_matches('$');
    let flags = Some(row.text(position)).filter(|it| !it.contains('g'));
    flags.ok_or_else(|| {
        Error::new("22023", format!("{}() does not support the \"global\" option", name()))
    })
}

fn parameter(row: &Arguments<'_>, position: usize, name: &str, valid: Range<i64>) -> Result<usize> {
    let value = row[position].int();
    if valid.contains(&value) {
        Ok(size(value))
    } else {
        Err(Error::new("22023", format!("invalid value for parameter \"{name}\": {value}")))
    }
}

/// Returns the byte at which a search starts, unless it is beyond the text.
fn start(row: &Arguments<'_>, position: usize) -> Result<Option<usize>> {
    let (text, skipped) = (row.text(0), parameter(row, position, "start", 1..i64::MAX)? - 1);
    Ok((skipped == 0 || skipped <= text.chars().count()).then(|| prefix_bytes(text, skipped)))
}

/// Returns the first matches. Unlike in the crate's iterator, an empty match can directly follow another match.
fn matches(
    regex: &Regex,
    text: &str,
    mut next: Option<usize>,
    most: usize,
) -> Result<Vec<Range<usize>>> {
    let mut all = Vec::new();
    while all.len() < most
        && let Some(found) = next.and_then(|at| regex.find_at(text, at))
    {
        next = if found.is_empty() {
            text[found.end()..].chars().next().map(|it| found.end() + it.len_utf8())
        } else {
            Some(found.end())
        };
        all.push(found.range());
        if all.len().is_multiple_of(INTERRUPT_ROWS) {
            check_interrupt().and(bounded(Some(size_of_val(&*all))))?;
        }
    }
    Ok(all)
}

/// Returns a group of a match. The group 0 is the match itself.
fn group(regex: &Regex, text: &str, found: Range<usize>, number: usize) -> Option<Range<usize>> {
    if number == 0 {
        Some(found)
    } else {
        Some(regex.captures_at(text, found.start)?.get(number)?.range())
    }
}

/// Returns the groups of the next match, or the match itself if there are none.
fn groups<'a>(regex: &Regex, text: &'a str, start: usize) -> Datum<'a> {
    regex.captures_at(text, start).map_or(Datum::Null, |all| {
        all.iter().skip(usize::from(all.len() > 1)).map(|it| it.map(|it| it.as_str())).collect()
    })
}

/// Finds a group of a match. The start and the number of the match follow the pattern, and the number of the group the flags.
fn search(row: &Arguments<'_>, flags_at: usize) -> Result<Option<Range<usize>>> {
    let (start, wanted) = (start(row, 2)?, parameter(row, 3, "n", 1..i64::MAX)?);
    let number = parameter(row, flags_at + 1, "subexpr", 0..i64::MAX)?;
    let regex = regex(row, single(row, flags_at)?)?;
    // A pattern without groups is its own first group.
    let number = if number == 1 && regex.captures_len() == 1 { 0 } else { number };
    Ok(matches(&regex, row.text(0), start, wanted)?
        .into_iter()
        .nth(wanted - 1)
        .and_then(|it| group(&regex, row.text(0), it, number)))
}

/// Replaces the match with the number `wanted`, or all of them for 0.
fn replace<'a>(
    row: &Arguments<'a>,
    flags: &str,
    start: Option<usize>,
    wanted: usize,
) -> Result<Datum<'a>> {
    let (regex, text) = (regex(row, flags)?, row.text(0));
    let (mut result, mut copied) = (String::new(), 0);
    for found in matches(&regex, text, start, if wanted == 0 { usize::MAX } else { wanted })?
        .into_iter()
        .skip(wanted.saturating_sub(1))
    {
        result.push_str(&text[copied..found.start]);
        let (mut rest, mut captures) = (row.text(2), None);
        while let Some((before, after)) = rest.split_once('\\') {
            let (inserted, length) = match after.as_bytes().first() {
                Some(digit @ b'1'..=b'9') => {
                    let captures =
                        captures.get_or_insert_with(|| regex.captures_at(text, found.start));
                    (
                        captures
                            .as_ref()
                            .and_then(|it| it.get(usize::from(digit - b'0')))
                            .map_or("", |it| it.as_str()),
                        1,
                    )
                }
                Some(b'&') => (&text[found.clone()], 1),
                other => ("\\", usize::from(other == Some(&b'\\'))),
            };
            bounded(Some(result.len() + inserted.len()))?;
            result.extend([before, inserted]);
            rest = &after[length..];
        }
        bounded(Some(result.len() + rest.len()))?;
        result.push_str(rest);
        copied = found.end;
    }
    Ok(if result.is_empty() { text[copied..].into() } else { (result + &text[copied..]).into() })
}

/// Splits at the matches, except at an empty one at either end or directly after another.
fn split<'a>(row: &Arguments<'a>) -> Result<Datum<'a>> {
    let (text, mut parts, mut end) = (row.text(0), Vec::new(), 0);
    for found in matches(&*regex(row, single(row, 2)?)?, text, Some(0), usize::MAX)? {
        if found.start < text.len() && found.end > end {
            parts.push(&text[end..found.start]);
            end = found.end;
        }
    }
    bounded_list(parts.into_iter().chain([&text[end..]]).map(Datum::from))
}
