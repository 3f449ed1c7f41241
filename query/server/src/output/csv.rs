//! Comma-separated values (RFC 4180), protected against formula injection in spreadsheets.

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use pyralog_engine::Quoting;
use pyralog_engine::failure::Failure;
use pyralog_values::Datum;

use super::columns::Columns;

/// An encoder for a result in CSV format.
#[derive(Debug)]
pub(super) struct Csv {
    pub(super) text: Vec<u8>,
    columns: Columns,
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
        Self { text: line.into_bytes(), columns: Columns::of(schema) }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let (mut line, mut text) = (String::new(), String::new());
        self.columns.for_each_row(rows, |values| {
            line.clear();
            for (index, value) in values.iter().enumerate() {
                line.push_str(if index == 0 { "" } else { "," });
                text.clear();
                self.columns.write_text(index, value, &mut text);
                match value {
                    Datum::Text(_) => user_cell(&text, &mut line),
                    Datum::Bytes(_) | Datum::List(_) => cell(&text, &mut line),
                    _ => line.push_str(&text),
                }
            }
            line.push('\n');
            self.text.extend_from_slice(line.as_bytes());
            Ok(())
        })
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
