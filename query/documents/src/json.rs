//! A JSON tree that keeps the order of keys and the text of scalars, which `serde_json::Value` does not.

use std::borrow::Cow;
use std::collections::BTreeSet;

use indexmap::IndexMap;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::error::{DocumentError, Result, check_limit, invalid};
use crate::limits::{DOCUMENT_BYTES_MAX, DOCUMENT_DEPTH_MAX};

const VALIDATED: &str = "check_json accepted the text";

#[derive(Clone, Debug)]
pub(crate) enum Json<'a> {
    /// The source text of a string, number, boolean or null.
    Scalar(&'a str),
    Array(Vec<Self>),
    Object(Box<IndexMap<String, Self>>),
}

impl<'a> Json<'a> {
    pub(crate) fn parse(mut text: &'a str) -> Result<Self> {
        check_json(text)?;
        Ok(Self::read(&mut text))
    }

    fn read(rest: &mut &'a str) -> Self {
        match next_token(rest) {
            "[" => {
                let mut items = Vec::new();
                while !consume_end(rest) {
                    items.push(Self::read(rest));
                }
                Self::Array(items)
            }
            "{" => {
                let mut members = IndexMap::new();
                while !consume_end(rest) {
                    let key = serde_json::from_str(next_token(rest)).expect(VALIDATED);
                    members.insert(key, Self::read(rest));
                }
                Self::Object(Box::new(members))
            }
            scalar => Self::Scalar(scalar),
        }
    }

    /// Converts the tree for a library. Numbers beyond the range of `f64` saturate.
    pub(crate) fn to_value(&self) -> Value {
        match self {
            Self::Scalar(text) => serde_json::from_str(text)
                .unwrap_or_else(|_| if text.starts_with('-') { f64::MIN } else { f64::MAX }.into()),
            Self::Array(items) => items.iter().map(Self::to_value).collect(),
            Self::Object(members) => {
                members.iter().map(|(k, v)| (k.clone(), v.to_value())).collect()
            }
        }
    }

    /// Returns the number of nodes and the nesting depth.
    pub(crate) fn measure(&self) -> (usize, usize) {
        let add = |(nodes, depth): (usize, usize), child: &Self| {
            let (child_nodes, child_depth) = child.measure();
            (nodes + child_nodes, depth.max(child_depth + 1))
        };
        match self {
            Self::Scalar(_) => (1, 0),
            Self::Array(items) => items.iter().fold((1, 1), add),
            Self::Object(members) => members.values().fold((1, 1), add),
        }
    }

    pub(crate) fn to_text(&self) -> Result<String> {
        let mut out = String::new();
        self.write(&mut out)?;
        Ok(out)
    }

    pub(crate) fn write(&self, out: &mut String) -> Result<()> {
        match self {
            Self::Scalar(text) => out.push_str(text),
            Self::Array(items) => return write_array(items, out, Self::write),
            Self::Object(members) => {
                out.push('{');
                for (index, (key, value)) in members.iter().enumerate() {
                    out.push_str(if index > 0 { "," } else { "" });
                    out.push_str(&Value::from(key.as_str()).to_string());
                    out.push(':');
                    value.write(out)?;
                }
                out.push('}');
            }
        }
        check_result(out.len())
    }
}

/// Checks that `text` is one JSON value within the limits, without building a tree.
///
/// # Errors
/// Fails if the text is malformed, too large or too deeply nested.
pub fn check_json(text: &str) -> std::result::Result<(), DocumentError> {
    check_limit("the document's size in bytes", text.len(), DOCUMENT_BYTES_MAX)?;
    serde_json::from_str::<&RawValue>(text).map_err(|error| invalid("JSON", error))?;
    let (mut rest, mut depth) = (text, 0);
    loop {
        match next_token(&mut rest) {
            "" => return Ok(()),
            "[" | "{" => {
                depth += 1;
                check_depth(depth)?;
            }
            "]" | "}" => depth -= 1,
            // `RawValue` accepts unpaired surrogates, which cannot be decoded later.
            token if token.contains('\\') && (token.contains("\\ud") || token.contains("\\uD")) => {
                serde_json::from_str::<String>(token)
                    .map_err(|_| invalid("JSON", "a string has an unpaired surrogate"))?;
            }
            _ => {}
        }
    }
}

/// Returns the first key that an object of valid JSON has twice.
pub(crate) fn duplicate_key(mut rest: &str) -> Option<String> {
    let mut open = Vec::new();
    loop {
        match next_token(&mut rest) {
            "" => return None,
            "{" => open.push(BTreeSet::new()),
            "}" => drop(open.pop()),
            key if rest.trim_ascii_start().starts_with(':') => {
                let key: String = serde_json::from_str(key).expect(VALIDATED);
                if let Some(key) = open.last_mut()?.replace(key) {
                    return Some(key);
                }
            }
            _ => {}
        }
    }
}

/// Returns the texts of the elements of a valid JSON array, or `None` for another value.
#[must_use]
pub fn elements(json: &str) -> Option<Vec<&str>> {
    let mut rest = json.trim_ascii_start().strip_prefix('[')?;
    Some(std::iter::from_fn(|| next_value(&mut rest)).collect())
}

/// Returns the text of the last member of a valid JSON object with a key, or of the element of an array with an index. A
/// negative index counts from the end.
#[must_use]
pub fn member<'a>(json: &'a str, step: &str) -> Option<&'a str> {
    if let Some(items) = elements(json) {
        return Some(items[crate::jsonb::position(step.parse().ok()?, items.len())?]);
    }
    Some(members(json)?.filter(|it| unquote(it.0).is_some_and(|key| key == step)).last()?.1)
}

/// Returns the texts of the keys, with their quotes, and of the values of a valid JSON object, or `None` for another value.
#[must_use]
pub fn members(json: &str) -> Option<impl Iterator<Item = (&str, &str)>> {
    let mut rest = json.trim_ascii_start().strip_prefix('{')?;
    Some(std::iter::from_fn(move || Some((next_value(&mut rest)?, next_value(&mut rest)?))))
}

/// Returns the content of a JSON string, or `None` for another text.
#[must_use]
pub fn unquote(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(content.into())
    }
}

/// Returns the text of the next key or value, or `None` at the end of its parent.
fn next_value<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (start, mut depth) =
        (rest.trim_start_matches(|it| it <= ' ' || it == ',' || it == ':'), 0_usize);
    loop {
        match next_token(rest) {
            "" => return None,
            "[" | "{" => depth += 1,
            "]" | "}" => depth = depth.checked_sub(1)?,
            _ => {}
        }
        if depth == 0 {
            return Some(&start[..start.len() - rest.len()]);
        }
    }
}

pub(crate) fn check_depth(depth: usize) -> Result<()> {
    check_limit("the document's nesting depth", depth, DOCUMENT_DEPTH_MAX)
}

pub(crate) fn check_result(bytes: usize) -> Result<()> {
    check_limit("the result's size in bytes", bytes, DOCUMENT_BYTES_MAX)
}

pub(crate) fn write_array<T>(
    items: impl IntoIterator<Item = T>,
    out: &mut String,
    write: impl Fn(T, &mut String) -> Result<()>,
) -> Result<()> {
    out.push('[');
    for (index, item) in items.into_iter().enumerate() {
        out.push_str(if index > 0 { "," } else { "" });
        write(item, out)?;
    }
    out.push(']');
    check_result(out.len())
}

fn consume_end(rest: &mut &str) -> bool {
    let after = rest.trim_ascii_start().strip_prefix([']', '}']);
    after.inspect(|after| *rest = after).is_some()
}

/// Returns the next bracket or scalar of valid JSON, or an empty string at the end.
pub fn next_token<'a>(rest: &mut &'a str) -> &'a str {
    let is_separator = |byte: u8| byte <= b' ' || byte == b',' || byte == b':';
    let text = &rest[rest.bytes().take_while(|byte| is_separator(*byte)).count()..];
    let bytes = text.as_bytes();
    let len = match bytes.first() {
        Some(b'[' | b']' | b'{' | b'}') => 1,
        Some(b'"') => {
            let mut at = 1;
            while bytes.get(at).is_some_and(|byte| *byte != b'"') {
                at += if bytes[at] == b'\\' { 2 } else { 1 };
            }
            text.len().min(at + 1)
        }
        _ => text.bytes().take_while(|b| !is_separator(*b) && !matches!(b, b']' | b'}')).count(),
    };
    *rest = &text[len..];
    &text[..len]
}
