//! Splits a CSV file for `COPY … FROM`, by the rules with which a query reads it.

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::config::CsvOptions;
use datafusion::common::parsers::CompressionTypeVariant;
use pyralog_formats::text::str_without_bom;

use super::cells::RowSyntax;
use super::dialect::Sample;
use super::layout::Layout;
use super::text::Window;
use crate::failure::{Failure, Status};
use crate::limits::READ_BYTES;

/// The options that a statement specifies for a CSV file.
#[derive(Clone, Debug)]
pub struct CsvRules {
    /// The delimiter. Without it, it is detected if the first row has no comma.
    pub delimiter: Option<u8>,
    /// The quote, and the character that escapes it.
    pub quoting: (u8, u8),
    /// The cell that is null, unless it is quoted.
    pub null: String,
    /// The names of the columns.
    pub columns: Vec<String>,
    /// Whether the first row is a header. A title above it is skipped if it names one of the columns.
    pub has_header: bool,
}

/// Splits a file that arrives in pieces.
pub struct CellSplitter {
    rules: CsvRules,
    syntax: Option<RowSyntax>,
    rows: u64,
}

impl CellSplitter {
    /// Creates a splitter for the start of a file.
    #[must_use]
    pub fn new(rules: CsvRules) -> Self {
        Self { rules, syntax: None, rows: 0 }
    }

    /// Passes the cells of each complete row to `take`, and returns the number of bytes consumed. The next call must start with the
    /// other bytes. `is_last` specifies whether the file ends with `text`.
    ///
    /// # Errors
    /// Fails if a quote is not closed, or if `take` fails.
    pub fn split(
        &mut self,
        mut text: &str,
        is_last: bool,
        mut take: impl FnMut(&[Option<&str>]) -> Result<(), Failure>,
    ) -> Result<usize, Failure> {
        if is_last {
            text = text.strip_suffix('\x1a').unwrap_or(text); // The end-of-file mark of DOS.
        }
        let (syntax, mut at) = match self.syntax {
            Some(syntax) => (syntax, 0),
            None if !is_last && text.len() < READ_BYTES => return Ok(0),
            None => {
                let rest = str_without_bom(text);
                let (syntax, start) = self.detect(Window { text: rest, is_last });
                (*self.syntax.insert(syntax), text.len() - rest.len() + start)
            }
        };
        let (window, mut quoted) = (Window { text, is_last }, Vec::new());
        loop {
            quoted.clear();
            let row = syntax.row_with(window, at, |it| quoted.push(it)).map_err(|error| {
                Failure::new(
                    Status::Failure,
                    format!("record {}: {}", self.rows + 1, error.message),
                )
                .with_sqlstate("22P04")
            })?;
            let Some(row) = row else { return Ok(at) };
            let cells = row.cells.iter().enumerate();
            let cells = cells
                .map(|(at, it)| (*it != self.rules.null || quoted.contains(&at)).then_some(&**it));
            take(&cells.collect::<Vec<_>>())?;
            (at, self.rows) = (row.end, self.rows + 1);
        }
    }

    fn detect(&self, window: Window<'_>) -> (RowSyntax, usize) {
        let CsvRules { delimiter, quoting: (quote, escape), ref columns, has_header, .. } =
            self.rules;
        let escape = (escape != quote).then_some(escape);
        let csv = CsvOptions {
            delimiter: delimiter.unwrap_or(b','),
            quote,
            escape,
            has_header: Some(has_header),
            ..CsvOptions::default()
        };
        let layout = Layout {
            compression: CompressionTypeVariant::UNCOMPRESSED,
            csv: None,
            states_delimiter: delimiter.is_some(),
            columns: columns.iter().map(|it| Field::new(it, DataType::Null, true)).collect(),
            is_declared: true,
            partitions: Vec::new(),
        };
        let (syntax, top) = layout.syntax(&csv, window);
        (syntax, layout.after_title(&csv, &Sample::new(syntax, window, top)).unwrap_or(top))
    }
}
