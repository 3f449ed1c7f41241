//! Comma-separated values (RFC 4180), protected against formula injection in spreadsheets.

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;

use super::text::{Texts, is_text};
use pyralog_engine::{JsonEncoders, Quoting};

/// An encoder for a result in CSV format.
#[derive(Debug)]
pub(super) struct Csv {
    pub(super) text: Vec<u8>,
}

/// Appends a cell, and quotes it if necessary.
fn cell(value: &str, line: &mut String) {
    line.push_str(&Quoting::default().cell(value));
}

/// Appends untrusted text. A spreadsheet would execute text that starts like a formula, so such text is prefixed with
/// an apostrophe.
fn user_cell(value: &str, line: &mut String) {
    let is_formula =
        value.starts_with(['=', '+', '-', '@', '\t', '\r']) && value.parse::<f64>().is_err();
    if is_formula {
        cell(&format!("'{value}"), line);
    } else {
        cell(value, line);
    }
}

impl Csv {
    /// Creates an encoder and writes the header line.
    pub(super) fn new(schema: &SchemaRef) -> Self {
        let mut line = String::new();
        for (index, field) in schema.fields().iter().enumerate() {
            line.push_str(if index == 0 { "" } else { "," });
            user_cell(field.name(), &mut line);
        }
        line.push('\n');
        Self { text: line.into_bytes() }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        let (schema, options) = (rows.schema(), JsonEncoders::options());
        let fields = schema.fields().iter();
        let mut columns = Vec::with_capacity(fields.len());
        for (field, column) in fields.zip(rows.columns()) {
            columns.push((column, is_text(field), Texts::new(field, column, &options)?));
        }
        let (mut line, mut value) = (String::new(), String::new());
        for row in 0..rows.num_rows() {
            line.clear();
            for (index, (column, is_text, texts)) in columns.iter_mut().enumerate() {
                line.push_str(if index == 0 { "" } else { "," });
                if column.is_null(row) || column.data_type().is_null() {
                    continue;
                }
                value.clear();
                texts.write(row, &mut value)?;
                if *is_text { user_cell(&value, &mut line) } else { cell(&value, &mut line) }
            }
            line.push('\n');
            self.text.extend_from_slice(line.as_bytes());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_in_a_spreadsheet() {
        for (value, expected) in [
            ("a", "a"),
            ("", "\"\""),
            ("a,\"b\"", "\"a,\"\"b\"\"\""),
            ("=1+1", "'=1+1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            ("-2+3,4", "\"'-2+3,4\""),
            ("-17.5", "-17.5"),
        ] {
            let mut line = String::new();
            user_cell(value, &mut line);
            assert_eq!(line, expected, "{value}");
        }
    }
}
