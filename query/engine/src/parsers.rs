//! The SQL functions `parse_logfmt`, `parse_syslog` and `parse_access_log`, which return null for any other line.
//!
//! A parser returns its fields as text, and this module converts them to the types of the result.

mod access;
mod logfmt;
mod syslog;

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use pyralog_sql::functions::{Arguments, Functions, Implementation, Pattern, Signature};
use pyralog_values::{Datum, Type};

/// The fields of a parsed line as text, in the order of the format's field list. Times are microseconds since 1970.
type ParsedFields<'a> = Vec<Option<Cow<'a, str>>>;

/// The entries of a map.
type Pairs<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

/// Parses a line, given a time near it.
type Parse = fn(&str, Option<i64>) -> Option<ParsedFields<'_>>;

#[derive(Clone, Copy)]
enum FieldType {
    Text,
    Integer,
    Time,
    /// A map, which the function extracts from the field's text.
    Map(fn(&str) -> Option<Pairs<'_>>),
}

/// Declares the functions.
pub(crate) fn declare(all: &mut Functions) {
    for line in [Type::Text, Type::Bytea] {
        let signature = |name, more: &[Type], result| {
            let parameters = [&line].into_iter().chain(more).cloned().map(Pattern::Exact);
            Signature::new(name, parameters.collect(), Pattern::Exact(result))
        };
        let logfmt = Implementation::Row(Box::new(|it| Ok(map(logfmt::parse(&line_of(it))))));
        all.insert(signature("parse_logfmt", &[], Type::Map(Arc::new(Type::Text))), logfmt);
        let formats: [(_, &[Type], &'static [_], Parse); 3] = [
            ("parse_syslog", &[], &syslog::FIELDS, syslog::parse),
            ("parse_syslog", &[Type::TimestampTz], &syslog::FIELDS, syslog::parse),
            ("parse_access_log", &[], &access::FIELDS, |line, _| access::parse(line)),
        ];
        for (name, more, fields, parse) in formats {
            let result = Type::Record(
                fields.iter().map(|(name, it)| ((*name).to_owned(), it.sql_type())).collect(),
            );
            let body = Implementation::RowWithNulls(Box::new(move |it| {
                let (line, received) =
                    (line_of(it), it.get(1).and_then(Datum::non_null).map(Datum::int));
                let values = |texts: ParsedFields<'_>| -> Datum<'static> {
                    texts
                        .iter()
                        .zip(fields)
                        .map(|(text, it)| text.as_ref().map(|text| it.1.value(text)))
                        .collect()
                };
                Ok(parse(&line, received).map(values).into())
            }));
            all.insert(signature(name, more, result), body);
        }
    }
}

impl FieldType {
    fn sql_type(self) -> Type {
        match self {
            Self::Text => Type::Text,
            Self::Integer => Type::BigInt,
            Self::Time => Type::TimestampTz,
            Self::Map(_) => Type::Map(Arc::new(Type::Text)),
        }
    }

    fn value(self, text: &str) -> Datum<'static> {
        match self {
            Self::Text => text.to_owned().into(),
            Self::Integer | Self::Time => text.parse::<i64>().ok().into(),
            Self::Map(parse) => map(parse(text)),
        }
    }
}

/// Returns the first argument. Null is an empty line, which has no format.
fn line_of<'a>(arguments: &Arguments<'a>) -> Cow<'a, str> {
    match arguments.at(0) {
        Datum::Text(text) => text.trim_ascii().into(),
        Datum::Bytes(bytes) => String::from_utf8_lossy(bytes.trim_ascii()),
        _ => "".into(),
    }
}

/// Returns a map. If a key occurs twice, the first value is used, as in JSON records.
fn map(pairs: Option<Pairs<'_>>) -> Datum<'static> {
    let (Some(pairs), mut seen) = (pairs, HashSet::new()) else { return Datum::Null };
    let first = pairs.iter().filter(|(key, _)| seen.insert(key));
    first.map(|(key, value)| Datum::from_iter([key.to_string(), value.to_string()])).collect()
}

/// Removes the next word and the spaces after it from `rest`. Returns `None` at the end of the line.
fn take_word<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
    *rest = after.trim_start_matches(' ');
    Some(word).filter(|word| !word.is_empty())
}

/// Removes a string in double quotes from `rest`, and returns its content with the backslash escapes still in it.
fn take_quoted<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (inside, mut is_escaped) = (rest.strip_prefix('"')?, false);
    let end = inside.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })?;
    *rest = &inside[end + 1..];
    Some(&inside[..end])
}

/// Replaces the escapes that Go, Apache and nginx write. Any other backslash is kept.
fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let (mut bytes, mut rest) = (Vec::new(), text);
    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        let hex = |end| after.get(1..end).and_then(|it| u32::from_str_radix(it, 16).ok());
        let (byte, len) = match after.bytes().next() {
            Some(byte @ (b'"' | b'\\')) => (byte, 1),
            Some(b'n') => (b'\n', 1),
            Some(b'r') => (b'\r', 1),
            Some(b't') => (b'\t', 1),
            Some(b'x') if let Some(code) = hex(3) => (code.to_le_bytes()[0], 3),
            Some(b'u') if let Some(character) = hex(5).and_then(char::from_u32) => {
                bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                rest = &after[5..];
                continue;
            }
            _ => (b'\\', 0),
        };
        bytes.push(byte);
        rest = &after[len..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// Returns a field of a format in which `-` means that the value is missing.
fn unless_dash(text: &str) -> Option<Cow<'_, str>> {
    (text != "-").then_some(text.into())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
