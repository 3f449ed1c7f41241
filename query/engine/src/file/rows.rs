//! Converts the rows of delimited text to JSON objects.

use std::borrow::Cow;
use std::collections::HashSet;

use super::cells::{NO_DELIMITER, Row, is_code, is_plain_number, lenient_number, quote_error};
use super::dialect::{Dialect, has_number};
use super::notation::{ColumnFormat, Notation};
use super::options::{Needs, ReadOptions};
use super::spelling::Spelling;
use super::text::{SyntaxError, Window, write_string};
use crate::json::{Digits, Kind, as_json, free_name};
use crate::limits::READ_BYTES;
use crate::mixed::is_timestamp;
use crate::records::Lines;

/// The labels with which spreadsheets begin a row of totals.
const TOTALS: [&str; 10] = [
    "total",
    "totals",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "totale",
    "totaal",
    "итого",
    "合計",
];

/// The state of converting one file.
pub(super) struct RowParser {
    dialect: Dialect,
    options: ReadOptions,
    columns: Vec<Column>,
    taken_names: HashSet<String>,
    /// The label of the last row with numbers, if that row looks like a total.
    total: Option<String>,
    /// The number of empty rows since the last row with a value. They are emitted only if such a row follows, because
    /// spreadsheets pad the end of a file with empty rows.
    empty_rows: usize,
    has_records: bool,
    has_repeated_header: bool,
}

struct Column {
    /// The name, which is unique.
    name: String,
    /// The name as a JSON string, followed by a colon.
    key: Vec<u8>,
    format: ColumnFormat,
    /// Whether the statement parses the column itself, and its points may not be decimal points.
    is_text: bool,
    is_needed: bool,
    /// The types of the cells so far, during inference.
    kinds: Vec<Kind>,
    /// The digits of the cells so far, during inference.
    digits: Digits,
    /// The spelling of the cells so far, during inference.
    spelling: Spelling,
}

impl RowParser {
    pub(super) fn new(dialect: Dialect, options: ReadOptions) -> Self {
        let mut header = dialect.header.clone();
        header.pop_if(|_| dialect.has_trailing_delimiter);
        let (columns, taken_names, total) = Default::default();
        let mut parser = Self {
            dialect,
            options,
            columns,
            taken_names,
            total,
            empty_rows: 0,
            has_records: false,
            has_repeated_header: false,
        };
        for name in &header {
            parser.add_column(name);
        }
        parser
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.columns.iter().map(|column| column.name.clone()).collect()
    }

    /// Returns the warnings about the rows that have been parsed, and about the columns that a scan needs.
    pub(super) fn warnings(&self) -> Vec<String> {
        let is_scan = matches!(self.options.needs, Needs::Columns(_));
        let columns = self.columns.iter().filter(|column| is_scan && column.is_needed);
        let columns = columns.filter_map(|Column { name, format, .. }| {
            let ReadOptions { parses_text, text_columns, .. } = &self.options;
            let may_be_parsed = *parses_text && !text_columns.contains(&name.to_lowercase());
            let converted = || self.options.spelling(name).warning(may_be_parsed);
            Some(format!("column `{name}` {}", format.warning.clone().or_else(converted)?))
        });
        let total = self.total.as_ref().map(|label| format!("the last row begins with {label:?} and is read as data; if it has totals, exclude it with WHERE"));
        let repeated = self
            .has_repeated_header
            .then_some("a later row repeats the header and is read as data; exclude it with WHERE");
        let layout = self.dialect.doubts.iter().copied().chain(repeated);
        let empty = (self.empty_rows > 0).then(|| {
            format!(
                "rows with only empty cells are skipped at the end of the file: {}",
                self.empty_rows
            )
        });
        columns.chain(total).chain(empty).chain(layout.map(str::to_owned)).collect()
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
            if row.cells.iter().any(|cell| !cell.trim().is_empty())
                || window.text[at..row.end].contains('"')
            {
                while self.empty_rows > 0 && records.text.len() < READ_BYTES {
                    self.empty_rows -= 1;
                    self.write(&Row { cells: Vec::new(), ..row }, records);
                }
                if self.empty_rows > 0 {
                    break;
                }
                self.check_header(&row, at)?;
                self.write(&row, records);
                if window.is_last && has_number(&row) {
                    let label =
                        row.cells.iter().map(|cell| cell.trim()).find(|cell| !cell.is_empty());
                    let is_total =
                        |label: &&str| TOTALS.contains(&label.to_lowercase().trim_end_matches(':'));
                    self.total = label.filter(is_total).map(str::to_owned);
                }
            } else if row.cells.len() > 1 || self.dialect.syntax.delimiter == NO_DELIMITER {
                self.empty_rows += 1;
            }
            at = row.end;
        }
        Ok(at)
    }

    /// Notes a row that has the names of the header, as that of an appended file has. Fails if their order differs.
    fn check_header(&mut self, row: &Row<'_>, at: usize) -> Result<(), SyntaxError> {
        let cells = || row.cells.iter().map(|it| it.trim_start_matches('\u{feff}').trim());
        let names = || self.dialect.header.iter().filter(|it| !it.is_empty());
        let starts_with_name = cells()
            .next()
            .is_some_and(|cell| self.dialect.header.iter().any(|it| it.eq_ignore_ascii_case(cell)));
        if !starts_with_name
            || names().nth(1).is_none()
            || !names().all(|name| cells().any(|it| it.eq_ignore_ascii_case(name)))
        {
            return Ok(());
        }
        // Without numbers, the first row may not be a header at all.
        if self.dialect.has_numbers
            && !self
                .dialect
                .header
                .iter()
                .zip(cells())
                .all(|(name, cell)| name.eq_ignore_ascii_case(cell))
        {
            let message =
                "a second header has the columns in another order; split the file at this line"
                    .to_owned();
            return Err(SyntaxError { at, message });
        }
        self.has_repeated_header = true;
        Ok(())
    }

    fn add_column(&mut self, name: &str) {
        let numbered = format!("column{}", self.columns.len() + 1);
        let name = if name.is_empty() { &numbered } else { name };
        let name = free_name(name, |name| self.taken_names.contains(name));
        let mut key = Vec::new();
        write_string(&name, &mut key);
        key.push(b':');
        let mut format = self.dialect.columns.get(self.columns.len()).cloned().unwrap_or_default();
        let is_text = self.options.text_columns.contains(&name.to_lowercase());
        // As numbers, the cells of such a column would lose their trailing zeros, as in `1.200` and `1.10`.
        let is_text = is_text
            && (format.notation.take() == Some(Notation::DecimalComma))
                | format.warning.take().is_some();
        format.notation.take_if(|it| {
            *it == Notation::Boolean && self.options.spelling(&name).keeps_booleans()
        });
        let is_needed =
            !matches!(&self.options.needs, Needs::Columns(names) if !names.contains(&name));
        self.taken_names.insert(name.clone());
        let mut column = Column {
            name,
            key,
            format,
            is_text,
            is_needed,
            kinds: Vec::new(),
            digits: Digits::default(),
            spelling: Spelling::default(),
        };
        column.spelling.unconverted =
            column.format.formatted.clone().filter(|it| column.token(it).is_none());
        self.columns.push(column);
    }

    fn write(&mut self, row: &Row<'_>, records: &mut Lines) {
        let filled = row.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        while self.columns.len() < filled {
            self.add_column("");
        }
        // The first record lists all columns, which fixes their order.
        let is_first = !std::mem::replace(&mut self.has_records, true);
        let is_for_types = matches!(self.options.needs, Needs::Types | Needs::TypesOfRows);
        if is_for_types {
            let cells = self.columns.iter_mut().zip(&row.cells);
            if cells.fold(is_first, |is_new, (column, cell)| column.observe(cell) | is_new) {
                self.options.spellings.change(|all| {
                    for Column { name, spelling, .. } in &self.columns {
                        all.entry(name.clone()).or_default().add(spelling);
                    }
                });
            } else if matches!(self.options.needs, Needs::Types) {
                return;
            }
        }
        let json = &mut records.text;
        json.push(b'{');
        let columns =
            self.columns.iter().enumerate().take(if is_first { usize::MAX } else { filled });
        for (index, column) in columns.filter(|(_, column)| column.is_needed) {
            let cell = row.cells.get(index).map_or("", |cell| cell);
            let token = column.token(cell);
            if is_first || token.as_deref() != Some("null") {
                json.extend_from_slice(&column.key);
                match token {
                    Some(token) => json.extend_from_slice(token.as_bytes()),
                    // The numbers beside a code are codes too, so inference must see a number in a string.
                    None if is_for_types && is_code(cell) => write_string("0", json),
                    None => write_string(cell, json),
                }
                json.push(b',');
            }
        }
        json.pop_if(|last| *last == b',');
        records.push(b"}");
    }
}

impl Column {
    /// Returns the JSON token for a cell, or `None` if the cell is a string.
    fn token<'a>(&self, cell: &'a str) -> Option<Cow<'a, str>> {
        let ColumnFormat { is_numeric, notation, .. } = self.format;
        if cell.is_empty() || (is_numeric || notation.is_some()) && cell.trim().is_empty() {
            return Some("null".into());
        }
        if self.is_text && cell.contains('.') {
            return None;
        }
        let is_plain = is_plain_number(cell) || matches!(cell, "true" | "false");
        let is_final =
            is_plain && (notation != Some(Notation::DecimalComma) || !cell.contains('.'));
        let converted =
            notation.filter(|_| !is_final).and_then(|it| it.token(cell)).map(Cow::Owned);
        converted.or_else(|| {
            if is_plain { Some(cell.into()) } else { is_numeric.then(|| lenient_number(cell))? }
        })
    }

    /// Records how a cell differs from its token. Returns whether that is a new finding.
    fn observe_spelling(&mut self, cell: &str, token: &str) -> bool {
        let (spelling, notation) = (&mut self.spelling, self.format.notation);
        if token == cell.trim() || token == "null" {
            let is_new = notation == Some(Notation::DecimalComma)
                && spelling.stray_point.is_none()
                && token.contains('.');
            if is_new {
                spelling.stray_point = Some(token.to_owned());
            }
            return is_new;
        }
        if notation == Some(Notation::Boolean) {
            return !std::mem::replace(&mut spelling.has_capitals, true);
        }
        let is_new = spelling.converted.is_none();
        spelling.converted.get_or_insert_with(|| (cell.to_owned(), token.to_owned()));
        is_new
    }

    /// Records the type and the spelling of a cell. Returns whether it adds to those of the earlier cells.
    fn observe(&mut self, cell: &str) -> bool {
        let (digits, mut has_new_spelling) = (self.digits, false);
        let kind = match self.token(cell) {
            Some(token) => {
                // Any other cell is its own token.
                if self.format.notation.is_some() || matches!(token, Cow::Owned(_)) {
                    has_new_spelling = self.observe_spelling(cell, &token);
                }
                let kind = Kind::of_token(token.as_bytes());
                if kind == Kind::Float {
                    self.digits = self.digits.widened(Digits::of(token.as_bytes()));
                }
                kind
            }
            None if !self.kinds.contains(&Kind::Ambiguous)
                && (is_code(cell) || as_json(cell).is_some()) =>
            {
                Kind::Ambiguous
            }
            // The strings of a column need to include only one timestamp.
            None if self.kinds.contains(&Kind::Time) => return false,
            None if is_timestamp(cell.as_bytes()) => Kind::Time,
            None => Kind::Text,
        };
        let is_new = !self.kinds.contains(&kind);
        self.kinds.extend(is_new.then_some(kind));
        is_new || has_new_spelling || self.digits != digits
    }
}
