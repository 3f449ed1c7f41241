//! Parses an input line into a record's key and value, or identifies it as blank.

use std::borrow::Cow;

use memchr::memmem;
use pyralog_formats::text::without_bom;
use pyralog_http::json_line::{self, JsonRecord, KeyPath};
use pyralog_http::json_record::{InRecord, read_record};
use pyralog_log::limits::RECORD_BYTES_MAX;
use pyralog_text::charset::UTF16_PROBLEM;
use pyralog_text::exit::Failure;

use super::input::Charset;
use crate::args::{InputFormat, ProduceArgs};

/// The hint for text that is not UTF-8.
const ENCODING_HINT: &str =
    "specify the input's encoding, for example --encoding windows-1252 for Latin-1";

/// The hint for text that may be UTF-16 without a byte order mark.
pub(super) const UTF16_HINT: &str =
    "specify --encoding utf-16le or utf-16be, or --encoding none to keep the bytes";

/// The flags that determine how lines are parsed.
#[derive(Clone, Debug)]
pub(super) struct LineFormat {
    format: InputFormat,
    key_field: Option<KeyPath>,
    time_field: Option<KeyPath>,
    key_separator: Option<String>,
    tombstones: bool,
    text: bool,
    pub(super) charset: Option<Charset>,
    pub(super) record_bytes_max: usize,
    /// Whether the log is compacted or has a key index, so that every record must have the key field.
    pub(super) is_log_keyed: bool,
}

/// A parsed input line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedLine<'a> {
    Record {
        key: Option<Cow<'a, [u8]>>,
        /// The value, or `None` for a tombstone.
        value: Option<&'a [u8]>,
    },
    /// A record with its own headers and create time.
    Whole(InRecord),
    /// A line that is skipped because it contains only white space. If lines are stored as opaque bytes, such a line
    /// becomes a value instead.
    Blank,
}

impl LineFormat {
    pub(super) fn of(args: &ProduceArgs) -> Self {
        Self {
            format: args.format,
            key_field: args.key_field.clone(),
            time_field: args.time_field.clone(),
            key_separator: args.key_separator.clone(),
            tombstones: args.tombstones,
            text: args.text || matches!(args.encoding, Some(Charset::Named(_))),
            charset: args.encoding,
            record_bytes_max: RECORD_BYTES_MAX,
            is_log_keyed: false,
        }
    }

    /// Takes the times from the field that the log declares, unless the input or the flags have their own.
    ///
    /// # Errors
    /// Fails if the lines cannot be JSON documents.
    pub(super) fn default_time_field(&mut self, field: &str) -> Result<(), Failure> {
        if self.key_separator.is_some() || self.tombstones {
            let text = format!(
                "the log takes its times from the field {field}, so each line must be a JSON document"
            );
            return Err(Failure::usage(text).hint("use --key-field, or --format json"));
        }
        if self.format != InputFormat::Json && self.time_field.is_none() {
            (self.format, self.time_field) =
                (InputFormat::Ndjson, Some(field.parse().map_err(Failure::usage)?));
        }
        Ok(())
    }

    /// Returns this layout with text mode enabled, for an input that was converted to UTF-8.
    pub(super) fn of_text(self) -> Self {
        Self { text: true, ..self }
    }

    /// Returns whether entire lines, including their values, are text.
    pub(super) fn is_text(&self) -> bool {
        self.text || self.format != InputFormat::Lines
    }

    /// Returns whether the content of a line is interpreted, and not stored as opaque bytes.
    pub(super) fn interprets(&self) -> bool {
        self.is_text() || self.key_separator.is_some()
    }

    /// Returns the maximum length in bytes of a line that can become a record.
    pub(super) fn line_bytes_max(&self) -> usize {
        // In JSON, the escape sequence for a control character takes six bytes.
        self.record_bytes_max * if self.format == InputFormat::Json { 7 } else { 1 }
    }

    /// Parses a line.
    ///
    /// # Errors
    /// Returns a one-sentence message if the line does not have the format that the flags specify.
    pub(super) fn parse<'a>(&self, line: &'a [u8]) -> Result<ParsedLine<'a>, String> {
        self.check_encoding(line)?;
        if self.format == InputFormat::Ndjson {
            let record = json_line::record(line, self.key_field.as_ref())
                .map_err(|error| error.to_string())?;
            if self.is_log_keyed
                && let Some(path) = &self.key_field
                && record.as_ref().is_some_and(|it| it.key.is_none())
            {
                return Err(format!(
                    "the record has no key in the field {path}, and the log is compacted or has a key index"
                ));
            }
            let Some(JsonRecord { key, value }) = record else { return Ok(ParsedLine::Blank) };
            return Ok(
                match self.time_field.as_ref().map_or(Ok(None), |field| field.time(value))? {
                    None => ParsedLine::Record { key, value: Some(value) },
                    Some(time) => ParsedLine::Whole(InRecord {
                        time_us: Some(time.get()),
                        key: key.map(Cow::into_owned),
                        value: Some(value.to_vec()),
                        headers: Vec::new(),
                    }),
                },
            );
        }
        // Any line may start with a byte order mark, because the input may be a concatenation of files that each start
        // with one.
        let line = if self.interprets() { without_bom(line) } else { line };
        let clean = line.strip_suffix(b"\r").unwrap_or(line);
        let value = if self.is_text() { clean } else { line };
        if self.interprets() && line.trim_ascii().is_empty() {
            return Ok(ParsedLine::Blank);
        }
        if self.format == InputFormat::Json {
            return read_record(line).map(ParsedLine::Whole).map_err(|problem| {
                format!("not a record of `consume --format json`: {problem}; --format ndjson stores any JSON document")
            });
        }
        let Some(separator) = &self.key_separator else {
            return Ok(ParsedLine::Record { key: None, value: Some(value) });
        };
        match memmem::find(value, separator.as_bytes()) {
            Some(at) => {
                let key = Some(Cow::Borrowed(&value[..at]));
                let value = &value[at + separator.len()..];
                let deletes = self.tombstones && matches!(value, b"" | b"\r");
                Ok(ParsedLine::Record { key, value: (!deletes).then_some(value) })
            }
            None => Err(format!("the line has no {separator:?} between key and value")),
        }
    }

    /// Checks that the text part of a line is UTF-8: the whole line, or only the key if the value is opaque bytes.
    ///
    /// # Errors
    /// Returns a one-sentence message with a remedy if the text is not UTF-8.
    pub(super) fn check_encoding(&self, line: &[u8]) -> Result<(), String> {
        if self.charset == Some(Charset::Bytes) {
            return Ok(());
        }
        if self.is_text() {
            if std::str::from_utf8(line).is_err() {
                return Err(format!("not UTF-8; {ENCODING_HINT}"));
            }
        } else if let Some(separator) = &self.key_separator {
            let key = memmem::find(line, separator.as_bytes()).map_or(line, |at| &line[..at]);
            if key.contains(&0) && self.charset.is_none() {
                return Err(format!("the key {UTF16_PROBLEM}; {UTF16_HINT}"));
            }
            if std::str::from_utf8(key).is_err() {
                return Err(format!(
                    "the key is not UTF-8; {ENCODING_HINT}, or --encoding none to keep its bytes"
                ));
            }
        }
        Ok(())
    }
}
