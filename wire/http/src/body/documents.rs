//! Splits an `application/json` body into records.
//!
//! A body that is exactly one array yields one record per item. In any other body, each document is one record, even
//! if it is an array. Records keep their original text, except that line breaks and indentation are removed.

use pyralog_formats::text::{BYTE_ORDER_MARK, without_bom};
use serde::de::IgnoredAny;

use crate::api_error::ApiError;
use crate::json_line::{next_value, validate_json};

/// Finds the first line of a body that is still arriving, without scanning any byte repeatedly.
#[derive(Default)]
pub(super) struct LineModeDetector {
    scanned: usize,
    line_start: Option<usize>,
    line_end: Option<usize>,
}

impl LineModeDetector {
    /// Returns whether a body that starts with `prefix` has one record per line, or `None` if that depends on the rest.
    /// Each `prefix` must extend the previous one.
    pub(super) fn is_line_delimited(&mut self, prefix: &[u8]) -> Option<bool> {
        if BYTE_ORDER_MARK.starts_with(prefix) {
            return None;
        }
        let text = without_bom(prefix);
        let scanned = std::mem::replace(&mut self.scanned, text.len());
        let find = |from: usize, is_wanted: fn(u8) -> bool| {
            (from.max(scanned)..text.len()).find(|at| is_wanted(text[*at]))
        };
        self.line_start = self.line_start.or_else(|| find(0, |byte| !byte.is_ascii_whitespace()));
        let start = self.line_start?;
        self.line_end = self.line_end.or_else(|| find(start, |byte| byte == b'\n'));
        let end = self.line_end?;
        if text[start] == b'[' {
            // An array is a record only if another document follows.
            find(end, |byte| !byte.is_ascii_whitespace())?;
        }
        Some(validate_json(&text[start..end]).is_ok())
    }
}

/// Converts a complete body to one record per line.
pub(super) fn json_to_lines(mut body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
    if !body.is_empty() && !body.ends_with(b"\n") {
        body.push(b'\n');
    }
    if content(&body).is_empty()
        || LineModeDetector::default().is_line_delimited(&body) == Some(true)
    {
        return Ok(body);
    }
    split(body.trim_ascii_end()).map_err(|error| {
        let line = error.line();
        let problem = error.to_string().replace(&format!(" at line {line} "), " at ");
        ApiError::invalid(format!("line {line}: not a JSON document: {problem}")).with("line", line)
    })
}

/// Converts a body to one record per line if it consists of JSON objects, or of one array of objects.
pub(super) fn objects_to_lines(body: &[u8]) -> Option<Vec<u8>> {
    let text = content(body);
    let first = text.strip_prefix(b"[").unwrap_or(text).trim_ascii_start();
    // An error means that the body is text, so the caller keeps it unchanged.
    let lines = first.starts_with(b"{").then(|| split(body).ok())??;
    lines.split_inclusive(|byte| *byte == b'\n').all(|line| line.starts_with(b"{")).then_some(lines)
}

/// Returns `body` without a leading byte order mark and whitespace.
fn content(body: &[u8]) -> &[u8] {
    without_bom(body).trim_ascii_start()
}

fn split(body: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    let body = without_bom(body);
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
