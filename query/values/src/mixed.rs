//! The encoding of a field whose values have several JSON types.
//!
//! A value is the JSON text of a number, a boolean, an object or a list, or else the content of a string. A string that looks like
//! such JSON text, or that starts with the mark, has the mark in front. So nearly all values are their own text.

use std::borrow::Cow;
use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::{ArrayRef, StringViewArray};

use crate::numeric::Digits;
use crate::{Numeric, Type};

/// The character that precedes a string which would otherwise be misread.
pub const MARK: char = '\0';

/// Returns the value that is a string.
#[must_use]
pub fn of_string(string: &str) -> Cow<'_, str> {
    if needs_mark(string.as_bytes()) { format!("{MARK}{string}").into() } else { string.into() }
}

/// Returns the value of valid JSON text, or `None` for null.
#[must_use]
pub fn of_json(json: &str) -> Option<Cow<'_, str>> {
    let json = json.trim_ascii();
    match json.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
        None => (json != "null").then_some(json.into()),
        Some(content)
            if content.contains('\\')
                && let Ok(string) = serde_json::from_str::<String>(json) =>
        {
            Some(of_string(&string).into_owned().into())
        }
        Some(content) => Some(of_string(content)),
    }
}

/// Reverses [`text`]. A string that is valid JSON text, such as `12`, becomes that value.
#[must_use]
pub fn of_text(text: &str) -> Cow<'_, str> {
    if needs_mark(text.as_bytes()) && serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() {
        of_string(text)
    } else {
        text.into()
    }
}

/// Returns whether a string needs the mark. Objects and lists are recognized by their first and last characters alone.
#[must_use]
#[inline]
pub fn needs_mark(string: &[u8]) -> bool {
    match string {
        [0, ..] | [b'{', .., b'}'] | [b'[', .., b']'] | b"true" | b"false" => true,
        [b'-', rest @ ..] | rest @ [b'0'..=b'9', ..] => is_json_number(rest),
        _ => false,
    }
}

/// Returns whether a value is a string.
#[must_use]
pub fn is_string(value: &str) -> bool {
    value.starts_with(MARK) || !needs_mark(value.as_bytes())
}

/// Returns the content of a string, or the JSON text of another value.
#[must_use]
#[inline]
pub fn text(value: &str) -> &str {
    value.strip_prefix(MARK).unwrap_or(value)
}

/// Returns the JSON text of a value.
#[must_use]
pub fn json(value: &str) -> Cow<'_, str> {
    if !is_string(value) {
        return value.into();
    }
    let mut json = String::new();
    crate::json::quote(text(value), &mut json);
    json.into()
}

/// Returns the number that a value is, or that a string holds.
#[must_use]
pub fn number(value: &str) -> Option<Numeric> {
    match text(value) {
        special @ ("NaN" | "Infinity" | "-Infinity") => special.parse().ok(),
        other => Numeric::of_digits(&Digits::scan(other)?).ok(),
    }
}

/// Appends the [key](crate::key::write) of the [`number`]. Appends nothing and returns `false` if there is none.
pub fn number_key(value: &str, out: &mut Vec<u8>) -> bool {
    Digits::write_key(text(value), out)
}

/// Returns a type with `text` in place of `mixed`, also in its elements and fields.
#[must_use]
pub fn as_text(sql_type: &Type) -> Type {
    match sql_type {
        Type::Mixed => Type::Text,
        Type::Array(element) => as_text(element).array(),
        Type::Map(value) => Type::Map(Arc::new(as_text(value))),
        Type::Record(fields) => {
            Type::Record(fields.iter().map(|(name, it)| (name.clone(), as_text(it))).collect())
        }
        other => other.clone(),
    }
}

/// Applies [`text`] to a column. Without marks, that is the same array.
pub(crate) fn texts(values: &ArrayRef) -> ArrayRef {
    let strings = values.as_string_view();
    // A view starts with the length in four bytes, followed by the first bytes of the text.
    let has_mark = |view: &u128| view & 0xffff_ffff != 0 && view.to_le_bytes()[4] == 0;
    if !strings.views().iter().any(has_mark) {
        return Arc::clone(values);
    }
    Arc::new(strings.iter().map(|it| it.map(text)).collect::<StringViewArray>())
}

fn is_json_number(unsigned: &[u8]) -> bool {
    fn after_digits(text: &[u8]) -> Option<&[u8]> {
        let count = text.iter().take_while(|it| it.is_ascii_digit()).count();
        (count > 0).then(|| &text[count..])
    }
    let rest = unsigned.strip_prefix(b"0").or_else(|| after_digits(unsigned));
    match rest.and_then(|rest| rest.strip_prefix(b".").map_or(Some(rest), after_digits)) {
        Some([b'e' | b'E', b'+' | b'-', rest @ ..] | [b'e' | b'E', rest @ ..]) => {
            after_digits(rest).is_some_and(<[u8]>::is_empty)
        }
        rest => rest.is_some_and(<[u8]>::is_empty),
    }
}
