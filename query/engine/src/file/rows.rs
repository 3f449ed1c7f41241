//! Converts the rows of delimited text to JSON objects.

use std::borrow::Cow;
use std::collections::HashSet;

use pyralog_formats::text::str_without_bom;
use pyralog_values::time::is_timestamp;

use super::cells::{NO_DELIMITER, Row, is_code, is_plain_number, lenient_number, quote_error};
use super::dialect::Dialect;
use super::notation::{ColumnFormat, Notation, is_number};
use super::options::{Needs, ReadOptions};
use super::spelling::Spelling;
use super::text::{SyntaxError, Window, write_string};
use super::totals::Totals;
use crate::json::{Digits, Kind, free_name};
use crate::limits::READ_BYTES;
use crate::records::Lines;

const TWO_BACKSLASHES: &str = "\\\\";

/// The state of converting one file.
pub(super) struct RowParser {
    dialect: Dialect,
    options: ReadOptions,
    columns: Vec<Column>,
    taken_names: HashSet<String>,
    totals: Totals,
    /// The number of empty rows since the last row with a value. They are emitted only if such a row follows, because
    /// spreadsheets pad the end of a file with empty rows.
    empty_rows: usize,
    has_records: bool,
    has_repeated_header: bool,
    /// Whether a row has had `\\`, which would be one backslash in a file with escapes.
    has_two_backslashes: bool,
}

struct Column {
    /// The name, which is unique.
    name: String,
    key: Vec<u8>,
    format: ColumnFormat,
    is_needed: bool,
    is_in_table: bool,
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
        let (columns, taken_names, totals) = Default::default();
        let mut parser = Self {
            dialect,
            options,
            columns,
            taken_names,
            totals,
            empty_rows: 0,
            has_records: false,
            has_repeated_header: false,
            has_two_backslashes: false,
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
        let columns = self.columns.iter().filter(|it| is_scan && it.is_needed);
        let columns = columns.filter_map(|Column { name, format, .. }| {
            Some(format!("column `{name}` {}", format.warning.as_ref()?))
        });
        let repeated = self.has_repeated_header.then_some(if self.dialect.has_numbers {
            "a later row that repeats the header is skipped"
        } else {
            "a later row repeats the header and is read as data; exclude it with WHERE"
        });
        let layout = self.dialect.doubts.iter().copied().chain(repeated);
        let empty = (self.empty_rows > 0).then(|| {
            format!(
                "rows with only empty cells are skipped at the end of the file: {}",
                self.empty_rows
            )
        });
        columns
            .chain(self.totals.warnings())
            .chain(empty)
            .chain(layout.map(str::to_owned))
            .collect()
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
            && let Some(mut row) = self.dialect.syntax.row(window, at)?
        {
            if row.has_stray_quote && row.cells.len() != self.dialect.header.len() {
                return Err(quote_error(at));
            }
            if row.needs_escape {
                self.start_escapes(&window.text[..at])?;
            }
            if !self.is_empty(&row, &window.text[at..row.end]) {
                while self.empty_rows > 0 && records.text.len() < READ_BYTES {
                    self.empty_rows -= 1;
                    self.write(&Row { cells: Vec::new(), ..row }, records);
                }
                if self.empty_rows > 0 {
                    break;
                }
                if !self.is_header(&row, at)? {
                    if let Some(rules) = &self.dialect.rules {
                        rules.apply(&mut row).map_err(|message| SyntaxError { at, message })?;
                    }
                    let numbers = self
                        .columns
                        .iter()
                        .zip(&row.cells)
                        .map(|(column, cell)| column.number(cell));
                    if !self.totals.is_total(&row, numbers) {
                        self.write(&row, records);
                    }
                }
            } else if row.cells.len() > 1 || self.has_one_column() {
                self.empty_rows += 1;
            }
            at = row.end;
        }
        self.has_two_backslashes |= window.text[..at].contains(TWO_BACKSLASHES);
        Ok(at)
    }

    /// Makes `\` the escape character after this text of the window. Fails if earlier cells may have been misread without it.
    fn start_escapes(&mut self, before: &str) -> Result<(), SyntaxError> {
        if self.has_two_backslashes || before.contains(TWO_BACKSLASHES) {
            let message = "the row has `\\\"` for a quote, but the rows before it were read without escapes\n\
                           use an external table with OPTIONS ('format.escape' '\\')";
            return Err(SyntaxError { at: before.len(), message: message.to_owned() });
        }
        self.dialect.syntax.escape = Some(b'\\');
        Ok(())
    }

    /// Returns whether a row with this text has no value. In a table, only a blank line has none.
    fn is_empty(&self, row: &Row<'_>, text: &str) -> bool {
        let has_no_cells = match &self.dialect.rules {
            Some(rules) => rules.is_blank(row),
            None => row.cells.iter().all(|cell| cell.trim().is_empty()),
        };
        has_no_cells && !text.contains(char::from(self.dialect.syntax.quote))
    }

    fn has_one_column(&self) -> bool {
        let Dialect { syntax, rules, header, .. } = &self.dialect;
        syntax.delimiter == NO_DELIMITER || rules.is_some() && header.len() == 1
    }

    /// Returns whether a row repeats the header, as that of an appended file does. Fails if the order of the names differs.
    fn is_header(&mut self, row: &Row<'_>, at: usize) -> Result<bool, SyntaxError> {
        let cells = || row.cells.iter().map(|it| str_without_bom(it).trim());
        let names = || self.dialect.header.iter().filter(|it| !it.is_empty());
        let starts_with_name = cells()
            .next()
            .is_some_and(|cell| self.dialect.header.iter().any(|it| it.eq_ignore_ascii_case(cell)));
        if !starts_with_name
            || names().nth(1).is_none()
            || !names().all(|name| cells().any(|it| it.eq_ignore_ascii_case(name)))
        {
            return Ok(false);
        }
        let is_same = self
            .dialect
            .header
            .iter()
            .zip(cells())
            .all(|(name, cell)| name.eq_ignore_ascii_case(cell));
        // Without numbers, the first row may not be a header at all.
        if !is_same && self.dialect.has_numbers {
            let message =
                "a second header has the columns in another order; split the file at this line"
                    .to_owned();
            return Err(SyntaxError { at, message });
        }
        self.has_repeated_header = true;
        Ok(is_same && self.dialect.has_numbers)
    }

    fn add_column(&mut self, name: &str) {
        let numbered = format!("column{}", self.columns.len() + 1);
        let name = if name.is_empty() { &numbered } else { name };
        let name = free_name(name, |name| self.taken_names.contains(name));
        let mut format = self.dialect.columns.get(self.columns.len()).cloned().unwrap_or_default();
        let delimiter = self.dialect.syntax.delimiter;
        self.options
            .revisions
            .read(|all| all.get(&name).map(|it| it.apply(&mut format, delimiter)));
        let (is_needed, is_scan) = match &self.options.needs {
            Needs::Columns(names) => (names.contains(&name), true),
            needs => (true, matches!(needs, Needs::Everything)),
        };
        // A table converts the cells itself. Beside a code, a number is a string in its mixed column.
        format.is_text |= is_scan
            && (self.dialect.rules.is_some()
                || self.options.spelling(&name).is_some_and(|it| it.has_codes));
        if is_scan && !format.is_text && format.warning.is_none() {
            format.warning = self.options.version_warning(&name);
        }
        let spelling = Spelling {
            warning: format.warning.clone(),
            lacks_notation: format.notation.is_none(),
            ..Spelling::default()
        };
        self.taken_names.insert(name.clone());
        self.columns.push(Column {
            key: key(&name),
            name,
            format,
            is_needed,
            is_in_table: self.dialect.rules.is_some(),
            kinds: Vec::new(),
            digits: Digits::default(),
            spelling,
        });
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
            let (cells, delimiter) =
                (self.columns.iter_mut().zip(&row.cells), self.dialect.syntax.delimiter);
            if cells
                .fold(is_first, |is_new, (column, cell)| column.observe(cell, delimiter) | is_new)
            {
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
        for (index, column) in columns.filter(|(_, it)| it.is_needed) {
            let cell = row.cells.get(index).map_or("", |cell| cell);
            if is_first || !column.is_null(cell) {
                json.extend_from_slice(&column.key);
                match column.token(cell) {
                    Some(token) => json.extend_from_slice(token.as_bytes()),
                    None => write_string(cell, json),
                }
                json.push(b',');
            }
        }
        json.pop_if(|last| *last == b',');
        records.push(b"}");
    }
}

/// Returns a name as a JSON string, followed by a colon.
fn key(name: &str) -> Vec<u8> {
    let mut key = Vec::new();
    write_string(name, &mut key);
    key.push(b':');
    key
}

impl Column {
    fn is_null(&self, cell: &str) -> bool {
        let ColumnFormat { is_numeric, notation, .. } = self.format;
        cell.is_empty() || (is_numeric || notation.is_some()) && cell.trim().is_empty()
    }

    /// Returns the number in a cell.
    fn number(&self, cell: &str) -> Option<f64> {
        let formatted = self.format.notation.and_then(|it| it.token(cell));
        formatted.as_deref().unwrap_or(cell).trim().parse().ok()
    }

    /// Returns the JSON token for a cell, or `None` if the cell is a string.
    fn token<'a>(&self, cell: &'a str) -> Option<Cow<'a, str>> {
        let ColumnFormat { is_numeric, notation, .. } = self.format;
        if self.is_null(cell) {
            return Some("null".into());
        } else if self.format.is_text {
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

    /// Records how a cell differs from the text of its value. Returns whether that is a new finding.
    fn observe_spelling(
        &mut self,
        cell: &str,
        (token, kind): (&str, &Kind),
        delimiter: u8,
    ) -> bool {
        let (spelling, notation) = (&mut self.spelling, self.format.notation);
        if token != cell
            && *kind != Kind::Null
            && (token != cell.trim() || spelling.conversions.is_empty())
        {
            return spelling.conversions.insert((delimiter, notation));
        }
        if *kind != Kind::Float {
            return false;
        }
        let example = match token.as_bytes() {
            _ if notation == Some(Notation::DecimalComma) && token.contains('.') => {
                &mut spelling.stray_point
            }
            [b'0'..=b'9', .., b'.', b'1'..=b'9'] => &mut spelling.versions[0],
            [b'0'..=b'9', .., b'.', b'1'..=b'9', b'0'] => &mut spelling.versions[1],
            _ => return false,
        };
        example.is_none() && example.replace(token.to_owned()).is_none()
    }

    /// Records the notation of a formatted number that follows plain ones, or only its presence in a table. Returns whether that is a new finding.
    fn observe_notation(&mut self, cell: &str, delimiter: u8) -> bool {
        if self.is_in_table {
            let is_new = !self.spelling.has_unconverted
                && !self.kinds.contains(&Kind::Time)
                && !cell.contains(char::is_alphabetic)
                && lenient_number(cell).is_none()
                && is_number(cell);
            self.spelling.has_unconverted |= is_new;
            return is_new;
        } else if !self.format.is_numeric || self.format.notation.is_some() || !cell.contains(',') {
            return false;
        }
        let notation =
            match [Notation::DecimalPoint, Notation::DecimalComma].map(|it| it.token(cell)) {
                [Some(_), None] => Notation::DecimalPoint,
                [None, Some(_)] if delimiter == b';' => Notation::DecimalComma,
                _ => return false,
            };
        self.spelling.conversions.insert((delimiter, Some(notation)))
    }

    /// Records the type and the spelling of a cell. Returns whether it adds to those of the earlier cells.
    fn observe(&mut self, cell: &str, delimiter: u8) -> bool {
        let (digits, token) = (self.digits, self.token(cell));
        let mut has_new_spelling = token.is_none() && self.observe_notation(cell, delimiter);
        let kind = match token {
            Some(token) => {
                let kind = Kind::of_token(token.as_bytes());
                has_new_spelling = self.observe_spelling(cell, (&token, &kind), delimiter);
                if kind == Kind::Float {
                    self.digits = self.digits.widened(Digits::of(token.as_bytes()));
                }
                kind
            }
            None if !self.spelling.has_codes && is_code(cell) => {
                (self.spelling.has_codes, has_new_spelling) = (true, true);
                Kind::Text
            }
            // The strings of a column need to include only one timestamp.
            None if self.kinds.contains(&Kind::Time) => return has_new_spelling,
            None if is_timestamp(cell.as_bytes()) => Kind::Time,
            None => Kind::Text,
        };
        let is_new = !self.kinds.contains(&kind);
        self.kinds.extend(is_new.then_some(kind));
        is_new || has_new_spelling || self.digits != digits
    }
}
