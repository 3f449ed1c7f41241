//! The functions and operators of text. Positions count characters from 1.

mod bytes;
mod like;
mod quoting;
mod regex_syntax;
mod regexps;

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray, StringViewArray, StringViewBuilder};
use datafusion::functions::{string, unicode};
use datafusion::logical_expr::ColumnarValue;
use pyralog_values::column::Reader;
use pyralog_values::limits::{ARRAY_ELEMENTS_MAX, VALUE_BYTES_MAX};
use pyralog_values::{Datum, Error, Result, Type, check_interrupt, text};

use super::{Arguments, Functions, from_datafusion};
use crate::Typed;

pub use quoting::quote_identifier;

pub(super) fn declare(all: &mut Functions) {
    declare_measures(all);
    declare_parts(all);
    declare_joins(all);
    declare_edits(all);
    bytes::declare(all);
    like::declare(all);
    quoting::declare(all);
    regexps::declare(all);
}

fn declare_measures(all: &mut Functions) {
    all.built_in("length(text) int4", unicode::character_length());
    all.alias("char_length", "length");
    all.alias("character_length", "length");
    all.built_in("octet_length(text) int4", string::octet_length());
    all.row("$padded(bpchar) text", |row| Ok(shown(row, 0).into()));
    all.row("octet_length(bpchar) int4", |row| Ok(count(shown(row, 0).len()).into()));
    all.row("bit_length(text) int4", |row| Ok((count(row.text(0).len()) * 8).into()));
    all.built_in("strpos(text, text) int4", unicode::strpos());
    all.alias("position", "strpos");
    all.alias("instr", "strpos");
    all.row("starts_with(text, text) bool", |row| Ok(row.text(0).starts_with(row.text(1)).into()));
    all.alias("^@", "starts_with");
    all.built_in("ends_with(text, text) bool", string::ends_with());
    all.built_in("contains(text, text) bool", string::contains());
    all.built_in("find_in_set(text, text) int4", unicode::find_in_set());
    all.row("levenshtein(text, text) int4", |row| {
        // The time is the product of the lengths.
        bounded(row.text(0).len().checked_mul(row.text(1).len()))?;
        check_interrupt()?;
        Ok(count(strsim::levenshtein(row.text(0), row.text(1))).into())
    });
    all.row("ascii(text) int4", |row| Ok(row.text(0).chars().next().map_or(0, u32::from).into()));
    all.row("chr(int4) text", |row| match row[0].int() {
        ..0 => Err(Error::new("22023", "character number must be positive")),
        0 => Err(Error::new("54000", "null character not permitted")),
        code => {
            let letter = u32::try_from(code).ok().and_then(char::from_u32);
            Ok(letter
                .ok_or_else(|| {
                    Error::new(
                        "54000",
                        format!("requested character not valid for encoding: {code}"),
                    )
                })?
                .to_string()
                .into())
        }
    });
}

fn declare_parts(all: &mut Functions) {
    part(all, "substr(text, int4) text", |text, rest| {
        Ok(characters(text, span(rest[0].int(), None)?))
    });
    part(all, "substr(text, int4, int4) text", |text, rest| {
        Ok(characters(text, span(rest[0].int(), Some(rest[1].int()))?))
    });
    all.alias("substring", "substr");
    part(all, "left(text, int4) text", |text, rest| Ok(&text[..boundary(text, rest[0].int())]));
    part(all, "right(text, int4) text", |text, rest| {
        Ok(if rest[0].int() == 0 {
            ""
        } else {
            &text[boundary(text, rest[0].int().saturating_neg())..]
        })
    });
    part(all, "btrim(text, text = ' ') text", |text, rest| {
        Ok(text.trim_matches(|it| rest[0].text().contains(it)))
    });
    part(all, "ltrim(text, text = ' ') text", |text, rest| {
        Ok(text.trim_start_matches(|it| rest[0].text().contains(it)))
    });
    part(all, "rtrim(text, text = ' ') text", |text, rest| {
        Ok(text.trim_end_matches(|it| rest[0].text().contains(it)))
    });
    all.alias("trim", "btrim");
    part(all, "split_part(text, text, int4) text", |text, rest| {
        split_part(text, rest[0].text(), rest[1].int())
    });
    all.built_in("substr_index(text, text, int8) text", unicode::substr_index());
    all.alias("substring_index", "substr_index");
    for (name, result) in [("string_to_array", "text[]"), ("string_to_table", "setof text")] {
        all.row_with_nulls(&format!("{name}(text, text) {result}"), split);
        all.row_with_nulls(&format!("{name}(text, text, text) {result}"), split);
    }
}

fn declare_joins(all: &mut Functions) {
    all.batch("||(text, text) text", |_, arguments, rows| {
        let (left, right) = (texts(&arguments[0])?, texts(&arguments[1])?);
        let (mut results, mut joined) = (StringViewBuilder::with_capacity(rows), String::new());
        for row in 0..rows {
            let pair = text_at(&left, row).zip(text_at(&right, row));
            if let Some((left, right)) = pair {
                bounded(Some(left.len() + right.len()))?;
                joined.clear();
                joined.extend([left, right]);
            }
            results.append_option(pair.and(Some(&joined)));
        }
        Ok(Arc::new(results.finish()))
    });
    for (signature, for_array) in
        [("||(text, any) text", "array_prepend"), ("||(any, text) text", "array_append")]
    {
        all.rewrite(signature, move |binder, arguments| {
            if arguments.iter().any(|it| it.sql_type.element().is_some()) {
                return binder.call(for_array, arguments);
            }
            let texts = arguments
                .into_iter()
                .map(|it| binder.cast(it, &Type::Text))
                .collect::<Result<_>>()?;
            binder.call("||", texts)
        });
    }
    all.row_with_nulls("concat(any...) text", |row| join(row, 0, "")).stable();
    all.row_with_nulls("concat_ws(text, any...) text", |row| {
        if row[0].is_null() { Ok(Datum::Null) } else { join(row, 1, row.text(0)) }
    })
    .stable();
    all.row("repeat(text, int4) text", |row| {
        let times = size(row[1].int());
        bounded(row.text(0).len().checked_mul(times))?;
        Ok(row.text(0).repeat(times).into())
    });
    all.row("lpad(text, int4, text = ' ') text", |row| {
        padding(row).map(|(text, fill)| (fill + text).into())
    });
    all.row("rpad(text, int4, text = ' ') text", |row| {
        padding(row).map(|(text, fill)| [text, &fill].concat().into())
    });
}

fn declare_edits(all: &mut Functions) {
    all.built_in("lower(text) text", string::lower());
    all.built_in("upper(text) text", string::upper());
    all.built_in("initcap(text) text", unicode::initcap());
    all.row("reverse(text) text", |row| Ok(row.text(0).chars().rev().collect::<String>().into()));
    all.row("replace(text, text, text) text", |row| {
        let (text, from, to) = (row.text(0), row.text(1), row.text(2));
        if from.is_empty() {
            return Ok(text.into());
        } else if to.len() > from.len() {
            bounded(Some(text.len() + text.matches(from).count() * (to.len() - from.len())))?;
        }
        Ok(text.replace(from, to).into())
    });
    all.row("translate(text, text, text) text", |row| {
        let mapped = |letter| {
            row.text(1)
                .chars()
                .position(|it| it == letter)
                .map_or(Some(letter), |at| row.text(2).chars().nth(at))
        };
        Ok(row.text(0).chars().filter_map(mapped).collect::<String>().into())
    });
    for signature in ["overlay(text, text, int4) text", "overlay(text, text, int4, int4) text"] {
        all.row(signature, |row| {
            let [before, after] = kept_by_overlay(row, row.text(1).chars().count())?
                .map(|it| characters(row.text(0), it));
            Ok([before, row.text(1), after].concat().into())
        });
    }
    all.built_in("uuid() text", string::uuid()).volatile();
    all.rewrite("gen_random_uuid() uuid", |binder, _| {
        Ok(Typed::new(binder.call("uuid", Vec::new())?.expr, Type::Uuid))
    })
    .volatile();
}

/// Declares a function that returns a part of its first argument. It is fast if the other arguments are constants.
fn part(
    all: &mut Functions,
    signature: &str,
    body: impl for<'a> Fn(&'a str, &[Datum<'_>]) -> Result<&'a str> + Send + Sync + 'static,
) {
    all.batch(signature, move |call, arguments, rows| {
        let constants = arguments[1..].iter().map(|it| match it {
            ColumnarValue::Scalar(value) if !value.is_null() => value.to_array().ok(),
            _ => None,
        });
        let (ColumnarValue::Array(texts), Some(constants)) =
            (&arguments[0], constants.collect::<Option<Vec<_>>>())
        else {
            return call.map_rows(arguments, rows, &|row| {
                if row.iter().any(Datum::is_null) {
                    Ok(Datum::Null)
                } else {
                    body(row.text(0), &row[1..]).map(Datum::from)
                }
            });
        };
        let rest: Vec<_> = call.types[1..]
            .iter()
            .zip(&constants)
            .map(|(own, it)| Reader::new(own, it).get(0))
            .collect();
        let mut results = StringViewBuilder::with_capacity(rows);
        for text in texts.as_string_view() {
            results.append_option(text.map(|it| body(it, &rest)).transpose()?);
        }
        Ok(Arc::new(results.finish()))
    });
}

/// Returns the values of an argument. A constant has one row.
fn texts(argument: &ColumnarValue) -> Result<StringViewArray> {
    Ok(argument.to_array(1).map_err(from_datafusion)?.as_string_view().clone())
}

fn text_at(texts: &StringViewArray, row: usize) -> Option<&str> {
    let row = row.min(texts.len() - 1);
    texts.is_valid(row).then(|| texts.value(row))
}

/// Returns an argument that is not null as a result would show it.
fn shown(row: &Arguments<'_>, position: usize) -> String {
    text::to_string(&row.call.types[position], &row[position], row.environment())
}

/// Checks the bytes of a result before it is allocated.
fn bounded(bytes: Option<usize>) -> Result<()> {
    if bytes.is_some_and(|it| it <= VALUE_BYTES_MAX) {
        Ok(())
    } else {
        Err(Error::new("54000", "requested length too large"))
    }
}

/// Collects the elements of an array, unless they are too many.
fn bounded_list<'a>(elements: impl Iterator<Item = Datum<'a>>) -> Result<Datum<'a>> {
    let elements: Vec<_> = elements.take(ARRAY_ELEMENTS_MAX + 1).collect();
    if elements.len() > ARRAY_ELEMENTS_MAX {
        Err(Error::new("54000", format!("an array has at most {ARRAY_ELEMENTS_MAX} elements")))
    } else {
        Ok(elements.into())
    }
}

fn count(number: usize) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Converts a count, of which a negative one is as good as 0.
fn size(number: i64) -> usize {
    number.try_into().unwrap_or(0)
}

/// Returns the positions, from 0, that a start and a length select.
fn span(start: i64, length: Option<i64>) -> Result<Range<usize>> {
    let start = start.saturating_sub(1);
    match length {
        Some(..0) => Err(Error::new("22011", "negative substring length not allowed")),
        _ => Ok(size(start)..length.map_or(usize::MAX, |it| size(start.saturating_add(it)))),
    }
}

/// Returns the parts before and after the one that `overlay` replaces.
fn kept_by_overlay(row: &Arguments<'_>, new_length: usize) -> Result<[Range<usize>; 2]> {
    let (start, length) = (row[2].int(), row.get(3).map_or(count(new_length), Datum::int));
    Ok([span(1, Some(start.saturating_sub(1)))?, span(start.saturating_add(length), None)?])
}

/// Returns the bytes of the first characters.
#[inline]
fn prefix_bytes(text: &str, characters: usize) -> usize {
    match text.as_bytes().get(..characters) {
        Some(prefix) if !prefix.is_ascii() => {
            text.char_indices().nth(characters).map_or(text.len(), |it| it.0)
        }
        _ => characters.min(text.len()),
    }
}

fn characters(text: &str, positions: Range<usize>) -> &str {
    let rest = &text[prefix_bytes(text, positions.start)..];
    &rest[..prefix_bytes(rest, positions.len())]
}

/// Returns the byte after a number of characters. A negative number counts from the end.
fn boundary(text: &str, characters: i64) -> usize {
    if characters >= 0 {
        prefix_bytes(text, size(characters))
    } else {
        text.char_indices().nth_back(size(-1 - characters)).map_or(0, |it| it.0)
    }
}

fn split_part<'a>(text: &'a str, separator: &str, field: i64) -> Result<&'a str> {
    let field = match (field, separator.as_bytes()) {
        (0, _) => return Err(Error::new("22023", "field position must not be zero")),
        (_, []) => matches!(field, 1 | -1).then_some(text),
        // The search for a character needs no preparation.
        (1.., [letter]) => text.split(char::from(*letter)).nth(size(field - 1)),
        (_, [letter]) => text.rsplit(char::from(*letter)).nth(size(-1 - field)),
        (1.., _) => text.split(separator).nth(size(field - 1)),
        _ => text
            .split(separator)
            .count()
            .checked_sub(size(-1 - field) + 1)
            .and_then(|it| text.split(separator).nth(it)),
    };
    Ok(field.unwrap_or_default())
}

fn split<'a>(row: &Arguments<'a>) -> Result<Datum<'a>> {
    let Some(text) = row.at(0).non_null().map(Datum::text) else { return Ok(Datum::Null) };
    let null = row.get(2).and_then(Datum::non_null).map(Datum::text);
    let element = |it: &'a str| Datum::from((Some(it) != null).then_some(it));
    match row[1].non_null().map(Datum::text) {
        _ if text.is_empty() => Ok(Datum::List(Vec::new())),
        None => bounded_list(text.split_inclusive(|_| true).map(element)),
        Some("") => Ok(vec![element(text)].into()),
        Some(separator) => bounded_list(text.split(separator).map(element)),
    }
}

/// Joins the arguments from `first` on that are not null.
fn join<'a>(row: &Arguments<'a>, first: usize, separator: &str) -> Result<Datum<'a>> {
    let (mut joined, mut gap) = (String::new(), "");
    for (value, own) in row.iter().zip(&row.call.types).skip(first).filter(|it| !it.0.is_null()) {
        joined.push_str(std::mem::replace(&mut gap, separator));
        text::write(own, value, row.environment(), &mut joined);
        bounded(Some(joined.len()))?;
    }
    Ok(joined.into())
}

/// Returns the text, cut to the length, and the characters that it lacks.
fn padding<'a>(row: &Arguments<'a>) -> Result<(&'a str, String)> {
    let length = size(row[1].int());
    bounded(length.checked_mul(char::MAX.len_utf8()))?;
    let text = characters(row.text(0), 0..length);
    Ok((text, row.text(2).chars().cycle().take(length - text.chars().count()).collect()))
}
