//! Splits an `application/json` body into records.
//!
//! A body that is exactly one array yields one record per item. In any other body, each document is one record, even
//! if it is an array. Records keep their original text, except that line breaks and indentation are removed.

use serde::de::IgnoredAny;

use crate::api_error::ApiError;
use crate::json_line::{BYTE_ORDER_MARK, next_value, validate_json};

/// Returns whether a body that starts with `prefix` has one record per line, or `None` if that depends on the rest.
pub(super) fn is_line_delimited(prefix: &[u8]) -> Option<bool> {
    let text = content(prefix);
    let (first, rest) = text.split_at(memchr::memchr(b'\n', text)?);
    if first.starts_with(b"[") && rest.trim_ascii_start().is_empty() {
        return None;
    }
    Some(validate_json(first).is_ok())
}

/// Converts a complete body to one record per line.
pub(super) fn json_to_lines(mut body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
    if !body.is_empty() && !body.ends_with(b"\n") {
        body.push(b'\n');
    }
    if content(&body).is_empty() || is_line_delimited(&body) == Some(true) {
        return Ok(body);
    }
    split(body.trim_ascii_end()).map_err(|error| {
        let line = error.line();
        let problem = error.to_string().replace(&format!(" at line {line} "), " at ");
        ApiError::invalid(format!("line {line}: not a JSON document: {problem}")).with("line", line)
    })
}

/// Converts a body to one record per line if it consists of JSON objects, or of an array that starts with an object.
pub(super) fn objects_to_lines(body: &[u8]) -> Option<Vec<u8>> {
    let text = content(body);
    let first = text.strip_prefix(b"[").unwrap_or(text).trim_ascii_start();
    // An error means that the body is text, so the caller keeps it unchanged.
    first.starts_with(b"{").then(|| split(body).ok())?
}

/// Returns `body` without a leading byte order mark and whitespace.
fn content(body: &[u8]) -> &[u8] {
    body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body).trim_ascii_start()
}

fn split(body: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    let body = body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body);
    let mut documents = 0_usize;
    for document in serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>() {
        document?;
        documents += 1;
    }
    let items = body.trim_ascii_start().strip_prefix(b"[").filter(|_| documents == 1);
    let mut lines = Vec::with_capacity(body.len());
    let mut push = |record: &[u8]| {
        // In valid JSON, a line break occurs only between tokens, where whitespace has no meaning.
        for part in record.split(|byte| *byte == b'\n') {
            lines.extend_from_slice(part.trim_ascii());
        }
        lines.push(b'\n');
    };
    if let Some(mut items) = items {
        std::iter::from_fn(|| next_value(&mut items)).for_each(push);
    } else {
        let mut documents = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
        let mut start = 0;
        while documents.next().is_some() {
            push(&body[start..documents.byte_offset()]);
            start = documents.byte_offset();
        }
    }
    Ok(lines)
}
