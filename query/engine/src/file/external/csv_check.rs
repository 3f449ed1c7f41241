//! Finds the content of a CSV file that the reader of `DataFusion` would misread without an error.

use std::collections::BTreeSet;
use std::io::{self, BufRead};

use datafusion::arrow::datatypes::{DataType, Fields};
use datafusion::common::config::CsvOptions;

use crate::file::is_json_number;
use crate::time_text::starts_with_date;

/// The rows in which the content of cells is examined.
const SAMPLE_ROWS: u64 = 100;

const BOM: &[u8] = "\u{feff}".as_bytes();

const HEADER: &str = "the first row is skipped as a header, but has a number or a date: add OPTIONS ('format.has_header' 'false') if it is data";
const STRAY_QUOTE: &str = "text follows a closing quote: if quotes are written as \\\", add OPTIONS ('format.escape' '\\')";
const BLANK: &str = "blank lines are skipped: query the path to read them as nulls";

#[derive(Clone, Copy, PartialEq)]
enum State {
    /// At the start of a cell.
    Start,
    Plain,
    Quoted,
    /// After the escape character in quotes.
    Escaped,
    /// After a quote that closes a cell, unless another follows.
    Closed,
    Comment,
}

/// Follows the reader through a file.
pub(super) struct CsvCheck {
    options: CsvOptions,
    columns: Fields,
    state: State,
    row: u64,
    column: usize,
    /// The start of the current cell, within the sampled rows.
    cell: Vec<u8>,
    warnings: BTreeSet<String>,
}

impl CsvCheck {
    pub(super) fn new(options: CsvOptions, columns: Fields) -> Self {
        let (cell, warnings) = (Vec::new(), BTreeSet::new());
        Self { options, columns, state: State::Start, row: 0, column: 0, cell, warnings }
    }

    /// Reads a file, and returns the warnings about it.
    ///
    /// # Errors
    /// Fails if it cannot be read, or if a quote is never closed.
    pub(super) fn run(mut self, mut input: impl BufRead) -> io::Result<BTreeSet<String>> {
        if input.fill_buf()?.starts_with(BOM) {
            input.consume(BOM.len());
        }
        let mut previous = 0;
        while let bytes @ [_, ..] = input.fill_buf()? {
            for &byte in bytes {
                self.step(byte, std::mem::replace(&mut previous, byte));
            }
            let count = bytes.len();
            input.consume(count);
        }
        if matches!(self.state, State::Quoted | State::Escaped) {
            return Err(io::Error::other(format!(
                "a quote in row {} is never closed",
                self.row + 1
            )));
        }
        self.end_cell();
        Ok(self.warnings)
    }

    fn step(&mut self, byte: u8, previous: u8) {
        use State::{Closed, Comment, Escaped, Plain, Quoted, Start};
        let CsvOptions { quote, escape, delimiter, comment, terminator, .. } = self.options;
        let ends_row = terminator.map_or(matches!(byte, b'\n' | b'\r'), |it| it == byte);
        let starts_row = self.state == Start && self.column == 0;
        self.state = match self.state {
            Quoted if byte == quote => Closed,
            Quoted if Some(byte) == escape => Escaped,
            Quoted | Escaped => self.keep(byte, Quoted),
            Comment if byte == b'\n' => Start,
            Comment => Comment,
            Start | Closed if byte == quote => Quoted,
            Start if starts_row && Some(byte) == comment => Comment,
            Start if starts_row && ends_row => {
                if self.columns.len() == 1 && (previous, byte) != (b'\r', b'\n') {
                    self.warnings.insert(BLANK.to_owned());
                }
                Start
            }
            _ if byte == delimiter || ends_row => {
                self.end_cell();
                self.row += u64::from(ends_row);
                self.column = if ends_row { 0 } else { self.column + 1 };
                Start
            }
            Closed if byte != b' ' => {
                self.warnings.insert(STRAY_QUOTE.to_owned());
                Plain
            }
            Start | Plain | Closed => self.keep(byte, Plain),
        };
    }

    /// Adds a byte to the cell, and returns `state`.
    fn keep(&mut self, byte: u8, state: State) -> State {
        if self.row < SAMPLE_ROWS && self.cell.len() < 64 {
            self.cell.push(byte);
        }
        state
    }

    fn end_cell(&mut self) {
        let Some(column) = self.columns.get(self.column).filter(|_| !self.cell.is_empty()) else {
            return self.cell.clear();
        };
        let cell = String::from_utf8_lossy(&self.cell);
        let has_offset = || cell.split_once(':').is_some_and(|it| it.1.contains(['+', '-', 'Z']));
        if self.row == 0 && self.options.has_header != Some(false) {
            // The name of a column can be a year.
            if (is_json_number(&cell) || starts_with_date(&self.cell))
                && (self.column == 0 || *column.name() != cell)
            {
                self.warnings.insert(HEADER.to_owned());
            }
        } else if matches!(column.data_type(), DataType::Timestamp(_, None)) && has_offset() {
            self.warnings.insert(format!(
                "`{}` has offsets, but is read as local times of UTC: declare it as TIMESTAMPTZ",
                column.name()
            ));
        }
        self.cell.clear();
    }
}
