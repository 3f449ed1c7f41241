//! The output formats of `consume`.

pub(crate) use pyralog_http::json_record::OutRecord;
use pyralog_http::json_record::{JsonValue, write_record};

use super::template::Template;
use crate::args::OutputFormat;

/// Formats records for output.
#[derive(Clone, Debug)]
pub(crate) enum Formatter {
    /// The value, followed by a newline.
    Raw,
    /// A JSON object with the value as text.
    Json,
    /// A JSON object with the value embedded as JSON if it is valid JSON.
    JsonEmbedded,
    /// A user-defined template.
    Template(Template),
}

impl Formatter {
    /// Returns the formatter for `format`. clap ensures that `template` is set if the format requires it.
    pub(crate) fn new(format: OutputFormat, template: Option<Template>) -> Self {
        match (format, template) {
            (OutputFormat::Template, Some(template)) => Self::Template(template),
            (OutputFormat::Raw | OutputFormat::Template, _) => Self::Raw,
            (OutputFormat::Json, _) => Self::Json,
            (OutputFormat::NdjsonWithMetadata, _) => Self::JsonEmbedded,
        }
    }

    /// Appends `record` to `out`. In the raw format, a null value is an empty line.
    pub(crate) fn write(&self, record: &OutRecord<'_>, out: &mut Vec<u8>) {
        match self {
            Self::Raw => {
                out.extend_from_slice(record.value.unwrap_or_default());
                out.push(b'\n');
            }
            Self::Json => write_record(record, JsonValue::Text, out),
            Self::JsonEmbedded => write_record(record, JsonValue::Embedded, out),
            Self::Template(template) => template.write(record, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_is_the_value_and_a_newline_byte_for_byte() {
        let record = OutRecord {
            partition: 1,
            offset: 5,
            id: None,
            time_us: 0,
            key: None,
            value: Some(b"\xff\r"),
            headers: &[],
        };
        let mut out = Vec::new();
        Formatter::Raw.write(&record, &mut out);
        assert_eq!(out, b"\xff\r\n");
    }
}
