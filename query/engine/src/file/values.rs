//! Splits JSON text into records: JSON Lines, concatenated documents, and the elements of top-level arrays.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

use super::text::{SyntaxError, Window};
use crate::json::{Cursor, is_readable};
use crate::limits::SNIFFED_ROWS;
use crate::records::Lines;

/// The characters between values: whitespace, commas, the record separator of RFC 7464, and the byte order marks of
/// concatenated files.
const SEPARATORS: [char; 7] = [' ', '\t', '\r', '\n', ',', '\x1e', '\u{feff}'];

/// The state of splitting one file.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct JsonSplitter {
    /// Whether the file is JSON Lines. Applications mix other output into such files, so a line that is not JSON is a
    /// record without fields, as in a log. In any other file, invalid JSON is an error.
    is_lines: bool,
    /// Whether a value that is not an object is an error.
    needs_objects: bool,
    is_in_array: bool,
    has_records: bool,
}

impl JsonSplitter {
    /// Returns a splitter if the extension or the beginning of the file indicates JSON.
    pub(super) fn detect(head: &str, extension: &str) -> Option<Self> {
        let lines = head.split(['\n', '\r']).map(|line| line.trim_matches(SEPARATORS));
        let lines = lines.filter(|line| !line.is_empty()).skip_while(|line| is_comment(line));
        let lines: Vec<&str> = lines.take(SNIFFED_ROWS).collect();
        let first = lines.first().copied().unwrap_or_default();
        let is_object = |line: &str| starts_object(line) && objects(line).is_some();
        let has_mostly_objects =
            2 * lines.iter().filter(|line| is_object(line)).count() >= lines.len().max(1);
        let start = head[head.find(first).unwrap_or(0)..].trim_start();
        let is_array = start.starts_with('[')
            && (starts_object(start[1..].trim_start())
                || serde_json::from_str::<IgnoredAny>(start)
                    .map_or_else(|it| it.is_eof(), |_| true));
        // The lines of a document can be objects too, if they are the elements of an array.
        let is_document = is_array || starts_object(start) && first.ends_with(['{', '[']);
        // Arrays of objects are batches of records, but any other array on a line of its own is one record.
        let has_tuples = lines.len() > 1
            && first.strip_prefix('[').is_some_and(|it| !it.trim_start().starts_with(['{', ']']))
            && serde_json::from_str::<IgnoredAny>(first).is_ok();
        let is_lines = is_object(first) || has_tuples || has_mostly_objects && !is_document;
        let is_json = match extension {
            "json" | "jsonl" | "ndjson" => true,
            "csv" | "tsv" | "tab" => is_array || starts_object(start),
            _ => is_array || starts_object(start) || is_lines && !has_tuples,
        };
        is_json.then_some(Self { is_lines, ..Self::default() })
    }

    /// Returns a splitter for the file of a table, which has no column for other content.
    pub(super) fn of_objects() -> Self {
        Self { needs_objects: true, ..Self::default() }
    }

    /// Appends the complete values in the window to `records`. Returns the number of bytes consumed.
    pub(super) fn parse(
        &mut self,
        window: Window<'_>,
        records: &mut Lines,
    ) -> Result<usize, SyntaxError> {
        let mut at = 0;
        loop {
            let rest = window.text[at..].trim_start_matches(SEPARATORS);
            at = window.text.len() - rest.len();
            let len = if rest.is_empty() {
                if window.is_last && self.is_in_array {
                    let message = "the file ends inside a JSON array".to_owned();
                    return Err(SyntaxError { at, message });
                }
                None
            } else if is_comment(rest) && !(self.is_lines && self.has_records) {
                window.line(at).map(str::len)
            } else if self.is_lines {
                self.has_records = true;
                parse_line(window, at, records)
            } else if rest.starts_with(if self.is_in_array { ']' } else { '[' }) {
                self.is_in_array = !self.is_in_array;
                Some(1)
            } else if self.needs_objects && !rest.starts_with('{') {
                let message =
                    "the value is not a JSON object; a query on the path can read it".to_owned();
                return Err(SyntaxError { at, message });
            } else {
                parse_value(window, at, records)?
            };
            let Some(len) = len else { return Ok(at) };
            at += len;
        }
    }
}

/// Parses a line of JSON Lines. Returns the number of bytes consumed, or `None` if more text is needed.
fn parse_line(window: Window<'_>, at: usize, records: &mut Lines) -> Option<usize> {
    let line = window.line(at)?;
    if let Some(objects) = objects(line) {
        for object in objects {
            records.push(object);
        }
        return Some(line.len());
    }
    let mut len = line.len();
    if line.starts_with('{') {
        // The object may continue on the following lines.
        let mut values = Deserializer::from_str(&window.text[at..]).into_iter::<IgnoredAny>();
        match values.next() {
            Some(Ok(_)) => len = values.byte_offset(),
            Some(Err(error)) if error.is_eof() && !window.is_last => return None,
            _ => {}
        }
    }
    records.push(window.text[at..at + len].trim_end().as_bytes());
    Some(len)
}

/// Parses a value that must be valid. Returns the number of bytes consumed, or `None` if more text is needed.
fn parse_value(
    window: Window<'_>,
    at: usize,
    records: &mut Lines,
) -> Result<Option<usize>, SyntaxError> {
    let rest = &window.text.as_bytes()[at..];
    let value = Cursor::new(rest).raw().unwrap_or(rest);
    if value.len() == rest.len() && !window.is_last {
        return Ok(None);
    }
    // The engine's own parser is slower, but it also accepts the extensions that logs may use.
    if let Err(error) = serde_json::from_slice::<IgnoredAny>(value)
        && !is_readable(value)
    {
        let lines = value.split_inclusive(|byte| *byte == b'\n').take(error.line().max(1) - 1);
        let reason = error.to_string();
        let message = format!("invalid JSON: {}", reason.split(" at line").next().unwrap_or(""));
        return Err(SyntaxError { at: at + lines.map(<[u8]>::len).sum::<usize>(), message });
    }
    records.push(value);
    Ok(Some(value.len()))
}

/// Returns the objects on a line, or `None` if the line contains anything else.
fn objects(line: &str) -> Option<Vec<&[u8]>> {
    let (mut cursor, mut objects) = (Cursor::new(line.as_bytes()), Vec::new());
    while cursor.peek() == b'{' {
        objects.push(cursor.raw().ok()?);
        cursor.take(b',');
    }
    cursor.is_at_end().then_some(objects)
}

fn starts_object(text: &str) -> bool {
    text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with(['"', '}']))
}

fn is_comment(line: &str) -> bool {
    line.starts_with('#') || line.starts_with("//")
}
