//! Parses a line of newline-delimited JSON into a record. The key is a field of the document, and is extracted without
//! deserializing the document.
//!
//! A JSON parser validates the document, but the key is then sliced from the raw text. The parser would round a long
//! number to the nearest floating-point value, which could give two customers the same key.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use pyralog_formats::ids::Timestamp;
use pyralog_formats::text::without_bom;
use pyralog_formats::time_spec::event_time;
use serde::de::{Deserializer, IgnoredAny};

use crate::limits::KEY_PATH_DEPTH_MAX;

/// A path of field names such as `user.id`. Invariant: 1 to [`KEY_PATH_DEPTH_MAX`] names, none empty.
///
/// The path `user.id` selects the field `id` of the object `user`. If there is no such field, it selects a field that
/// is literally named `user.id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPath(String);

impl FromStr for KeyPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.split('.').any(str::is_empty) {
            return Err("expected field names joined by dots, such as user.id".to_owned());
        }
        if text.split('.').count() > KEY_PATH_DEPTH_MAX {
            return Err(format!("expected at most {KEY_PATH_DEPTH_MAX} names"));
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The reason why no key can be extracted from a line.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The line is not exactly one JSON document.
    NotJson(#[source] serde_json::Error),
    /// The key field is an object or an array.
    NotScalar(KeyPath),
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotJson(error) => {
                // Remove the line number from the error. The parser sees only one line, so it always reports line 1,
                // and the caller adds the real line number.
                let problem = error.to_string().replace(" at line 1 column ", " at column ");
                write!(f, "not a JSON document: {problem}")?;
                if error.is_eof() {
                    f.write_str(
                        "; each line must be a complete document: convert with `jq -c . FILE`, or \
                         with `jq -c '.[]' FILE` for the items of an array",
                    )?;
                }
                Ok(())
            }
            Self::NotScalar(path) => {
                write!(
                    f,
                    "the key field {path} is an object or a list; a key must be a single value"
                )
            }
        }
    }
}

/// The key and value parsed from one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonRecord<'l> {
    /// The value of the key field. See [`KeyPath::extract`].
    pub key: Option<Cow<'l, [u8]>>,
    /// The original text of the document.
    pub value: &'l [u8],
}

/// Parses the record on `line`. Returns `None` if the line is blank. Strips the byte order mark and the carriage return
/// of a Windows file.
///
/// # Errors
/// Fails in the same cases as [`KeyPath::extract`].
pub fn record<'l>(
    line: &'l [u8],
    key_field: Option<&KeyPath>,
) -> Result<Option<JsonRecord<'l>>, KeyError> {
    // Any line can start with a byte order mark, because the input may be several concatenated files that each have
    // one.
    let line = without_bom(line);
    let value = line.strip_suffix(b"\r").unwrap_or(line);
    if value.trim_ascii().is_empty() {
        return Ok(None);
    }
    let key = match key_field {
        Some(path) => path.extract(value)?,
        None => validate_json(value).map(|()| None)?,
    };
    Ok(Some(JsonRecord { key, value }))
}

impl KeyPath {
    /// Returns the key in `document`: the bytes of a string, or the original text of a number or boolean. Returns
    /// `None` if the field is missing or null. If the field occurs twice, the last occurrence wins.
    ///
    /// # Errors
    /// Fails if the line is not exactly one JSON document, or if the field is an object or an array.
    pub fn extract<'d>(&self, document: &'d [u8]) -> Result<Option<Cow<'d, [u8]>>, KeyError> {
        validate_json(document)?;
        match find_field_value(document, self.0.as_bytes()) {
            None | Some(b"null") => Ok(None),
            Some(text @ [b'"', ..]) => unquoted(text).map(Some),
            Some([b'{' | b'[', ..]) => Err(KeyError::NotScalar(self.clone())),
            Some(written) => Ok(Some(Cow::Borrowed(written))),
        }
    }

    /// Returns the time in the field of a valid document, or `None` if the field is missing or null.
    ///
    /// # Errors
    /// Fails with a message if the field has another value.
    pub fn time(&self, document: &[u8]) -> Result<Option<Timestamp>, String> {
        let Some(value) = find_field_value(document, self.0.as_bytes()).filter(|it| *it != b"null")
        else {
            return Ok(None);
        };
        let text = if value.starts_with(b"\"") {
            unquoted(value).unwrap_or_default()
        } else {
            value.into()
        };
        let time = str::from_utf8(&text).ok().and_then(event_time).ok_or_else(|| {
            format!("the field {self} is neither in the form of ISO 8601 nor a Unix time from 1973 to 2286, in seconds to nanoseconds")
        });
        time.map(|it| Some(Timestamp::new(it)))
    }
}

/// Checks that `document` is exactly one JSON document.
///
/// # Errors
/// Returns `KeyError::NotJson` if `document` is invalid or has trailing data.
pub(crate) fn validate_json(document: &[u8]) -> Result<(), KeyError> {
    let mut reader = serde_json::Deserializer::from_slice(document);
    reader.deserialize_ignored_any(IgnoredAny).map_err(KeyError::NotJson)?;
    reader.end().map_err(KeyError::NotJson)
}

/// Returns the raw text of the value at `path` in a valid document. If the path matches in several ways, the match with
/// the shortest field name wins. Nested objects therefore take precedence over field names that contain dots.
fn find_field_value<'d>(document: &'d [u8], path: &[u8]) -> Option<&'d [u8]> {
    let mut found: Option<(usize, &[u8])> = None;
    let mut rest = document.trim_ascii_start().strip_prefix(b"{")?;
    while let Some(name) = next_value(&mut rest) {
        let value = next_value(&mut rest)?;
        let name = unquoted(name).unwrap_or_default();
        let value = match path.strip_prefix(&*name) {
            Some([]) => Some(value),
            Some([b'.', deeper @ ..]) => find_field_value(value, deeper),
            _ => None,
        };
        if let Some(value) = value
            && found.is_none_or(|(length, _)| name.len() <= length)
        {
            found = Some((name.len(), value));
        }
    }
    found.map(|(_, value)| value)
}

/// Consumes the next value or field name from `rest`, along with the separators before it. Returns `None` at the end of
/// the object or array.
///
/// Uses plain byte loops, because it runs once per field of every document.
pub(crate) fn next_value<'d>(rest: &mut &'d [u8]) -> Option<&'d [u8]> {
    let text = *rest;
    let mut start = 0;
    while start < text.len() && matches!(text[start], b',' | b':' | b' ' | b'\t' | b'\r' | b'\n') {
        start += 1;
    }
    let (mut depth, mut end) = (0_u32, start);
    while end < text.len() {
        match text[end] {
            b'"' => end += string_length(&text[end..]),
            b'{' | b'[' => (depth, end) = (depth + 1, end + 1),
            b'}' | b']' | b',' | b':' | b' ' | b'\t' | b'\r' | b'\n' if depth == 0 => break,
            b'}' | b']' => (depth, end) = (depth - 1, end + 1),
            // The byte is part of a number or literal, or separates nested values.
            _ => {
                end += 1;
                continue;
            }
        }
        if depth == 0 {
            break;
        }
    }
    *rest = &text[end..];
    (start < end).then(|| &text[start..end])
}

/// Returns the length of the JSON string at the start of `text`, including the quotes.
fn string_length(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(skipped) = memchr::memchr2(b'"', b'\\', text.get(at..).unwrap_or_default()) {
        at += skipped + 1;
        if text[at - 1] == b'"' {
            return at;
        }
        at += 1;
    }
    text.len()
}

/// Returns the unescaped content of a quoted JSON string.
pub(crate) fn unquoted(text: &[u8]) -> Result<Cow<'_, [u8]>, KeyError> {
    if text.contains(&b'\\') {
        let text: String = serde_json::from_slice(text).map_err(KeyError::NotJson)?;
        return Ok(Cow::Owned(text.into_bytes()));
    }
    Ok(Cow::Borrowed(&text[1..text.len() - 1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(path: &str, document: &str) -> Option<String> {
        let path: KeyPath = path.parse().unwrap();
        let key = path.extract(document.as_bytes()).unwrap();
        key.map(|bytes| String::from_utf8(bytes.into_owned()).unwrap())
    }

    #[test]
    fn a_line_is_its_document_as_it_is_written() {
        for (line, value) in [
            ("{\"a\": 1.50}", Some("{\"a\": 1.50}")),
            ("\u{feff}[1]\r", Some("[1]")),
            (" \t\r", None),
            ("", None),
        ] {
            let found = record(line.as_bytes(), None).unwrap();
            assert_eq!(found.map(|record| record.value), value.map(str::as_bytes), "{line:?}");
        }
        assert!(record(b"{\"a\"", None).is_err());
    }

    #[test]
    fn scalars_at_any_depth_are_found() {
        let document = r#"{"a":{"skip":[1,{"b":2}],"b":"täg\n"},"n":-7,"f":1.5,"t":true,"z":null}"#;
        assert_eq!(key("a.b", document).as_deref(), Some("täg\n"));
        assert_eq!(key("n", document).as_deref(), Some("-7"));
        assert_eq!(key("f", document).as_deref(), Some("1.5"));
        assert_eq!(key("t", document).as_deref(), Some("true"));
        assert_eq!(key("z", document), None);
        assert_eq!(key("a.c", document), None);
        assert_eq!(key("n.deeper", document), None);
        assert_eq!(key("a", r#"[{"a":1}]"#), None);
        assert_eq!(key("a", r#"{"a":1,"a":2}"#).as_deref(), Some("2"));
    }

    #[test]
    fn numbers_keep_the_digits_that_were_written() {
        for number in [
            "23958446825181076828",
            "-7210194211959421178",
            "0.10000000000000000555",
            "1e3",
            "1.50",
            "-0",
        ] {
            let document = format!("{{\"n\" : {number} ,\"m\":[{{\"n\":1}}],\"l\":{number}}}");
            assert_eq!(key("n", &document).as_deref(), Some(number));
            assert_eq!(key("l", &document).as_deref(), Some(number));
        }
    }

    #[test]
    fn names_may_have_dots_escapes_and_brackets() {
        let document = r#"{"a.b":1,"x":{"c.d":"}","e":{"f.g.h":2}},"gr\u00f6\"{":3,"both.ways":4,"both":{"ways":5}}"#;
        assert_eq!(key("a.b", document).as_deref(), Some("1"));
        assert_eq!(key("x.c.d", document).as_deref(), Some("}"));
        assert_eq!(key("x.e.f.g.h", document).as_deref(), Some("2"));
        assert_eq!(key("grö\"{", document).as_deref(), Some("3"));
        assert_eq!(key("both.ways", document).as_deref(), Some("5"), "as it always was");
        assert_eq!(key("a", document), None);
        assert_eq!(key("x.c", document), None);
    }

    #[test]
    fn an_object_or_list_is_no_key() {
        let path: KeyPath = "a".parse().unwrap();
        for document in [r#"{"a":{}}"#, r#"{"a":[1]}"#] {
            let error = path.extract(document.as_bytes()).unwrap_err();
            assert!(matches!(error, KeyError::NotScalar(_)), "{document}");
        }
    }

    #[test]
    fn broken_documents_are_refused_even_after_the_key() {
        let path: KeyPath = "a".parse().unwrap();
        for document in ["", "{", r#"{"a":1"#, r#"{"a":1}}"#, r#"{"a":1} {}"#, r#"{"a":1,}"#] {
            assert!(path.extract(document.as_bytes()).is_err(), "{document}");
            assert!(validate_json(document.as_bytes()).is_err(), "{document}");
        }
        assert!(validate_json(br#" {"a": [1, 2.5e3, "x"]} "#).is_ok());
    }

    #[test]
    fn a_path_has_no_empty_names_and_a_bounded_depth() {
        assert!("a..b".parse::<KeyPath>().is_err());
        assert!("".parse::<KeyPath>().is_err());
        assert!(vec!["a"; 17].join(".").parse::<KeyPath>().is_err());
        assert_eq!("a.b".parse::<KeyPath>().unwrap().to_string(), "a.b");
    }
}
