//! Converts the rows of delimited text to JSON objects.

use std::collections::HashSet;

use super::cells::{NO_DELIMITER, Row, is_plain_number, lenient_number, quote_error};
use super::dialect::Dialect;
use super::text::{SyntaxError, Window, write_string};
use crate::json::free_name;
use crate::limits::READ_BYTES;
use crate::records::Lines;

/// The state of converting one file.
pub(super) struct RowParser {
    dialect: Dialect,
    /// The unique name of each column.
    names: Vec<String>,
    taken_names: HashSet<String>,
    /// Each name as a JSON string, followed by a colon.
    keys: Vec<Vec<u8>>,
    /// The number of empty rows since the last row with a value. They are emitted only if such a row follows, because
    /// spreadsheets pad the end of a file with empty rows.
    empty_rows: usize,
    has_records: bool,
}

impl RowParser {
    pub(super) fn new(dialect: Dialect) -> Self {
        let mut header = dialect.header.clone();
        header.pop_if(|_| dialect.has_trailing_delimiter);
        let (names, taken_names, keys) = Default::default();
        let mut parser =
            Self { dialect, names, taken_names, keys, empty_rows: 0, has_records: false };
        for name in &header {
            parser.add_column(name);
        }
        parser
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// Appends complete rows in the window to `records`. Returns the number of bytes consumed.
    pub(super) fn parse(
        &mut self,
        window: Window<'_>,
        records: &mut Lines,
    ) -> Result<usize, SyntaxError> {
        let mut at = std::mem::take(&mut self.dialect.data_start);
        // Each record repeats the column names, so the records can be much larger than the window.
        while records.text.len() < READ_BYTES
            && let Some(row) = self.dialect.syntax.row(window, at)?
        {
            if row.has_stray_quote && row.cells.len() != self.dialect.header.len() {
                return Err(quote_error(at));
            }
            if row.filled() > 0 || window.text[at..row.end].contains('"') {
                while self.empty_rows > 0 && records.text.len() < READ_BYTES {
                    self.empty_rows -= 1;
                    self.write(&Row { cells: Vec::new(), ..row }, records);
                }
                if self.empty_rows > 0 {
                    break;
                }
                self.write(&row, records);
            } else if row.cells.len() > 1 || self.dialect.syntax.delimiter == NO_DELIMITER {
                self.empty_rows += 1;
            }
            at = row.end;
        }
        Ok(at)
    }

    fn add_column(&mut self, name: &str) {
        let numbered = format!("column{}", self.names.len() + 1);
        let name = if name.is_empty() { &numbered } else { name };
        let name = free_name(name, |name| self.taken_names.contains(name));
        let mut key = Vec::new();
        write_string(&name, &mut key);
        key.push(b':');
        self.keys.push(key);
        self.taken_names.insert(name.clone());
        self.names.push(name);
    }

    fn write(&mut self, row: &Row<'_>, records: &mut Lines) {
        let filled = row.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        while self.names.len() < filled {
            self.add_column("");
        }
        // The first record lists all columns, which fixes their order.
        let is_first = !std::mem::replace(&mut self.has_records, true);
        let json = &mut records.text;
        json.push(b'{');
        for (column, key) in
            self.keys.iter().enumerate().take(if is_first { usize::MAX } else { filled })
        {
            let is_numeric = self.dialect.is_numeric.get(column) == Some(&true);
            let cell = row.cells.get(column).map_or("", |cell| cell);
            let is_null = cell.is_empty() || is_numeric && cell.trim().is_empty();
            if is_null && !is_first {
                continue;
            }
            json.extend_from_slice(key);
            if is_null {
                json.extend_from_slice(b"null");
            } else if is_plain_number(cell) || matches!(cell, "true" | "false") {
                json.extend_from_slice(cell.as_bytes());
            } else if is_numeric && let Some(number) = lenient_number(cell) {
                json.extend_from_slice(number.as_bytes());
            } else {
                write_string(cell, json);
            }
            json.push(b',');
        }
        json.pop_if(|last| *last == b',');
        records.push(b"}");
    }
}
