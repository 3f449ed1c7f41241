//! Detects the delimiter, the header and the column formats of delimited text from its first rows.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pyralog_values::time::is_timestamp;

use super::cells::{NO_DELIMITER, Row, RowSyntax, is_code};
use super::layout::RowRules;
use super::notation::{self, ColumnFormat, Notation, is_number};
use super::text::Window;
use crate::limits::{SNIFFED_ROWS, TITLE_ROWS_MAX};

/// The length of the longest code that may be a name above numbers, such as the month `01` or the day `001`.
const NUMBERED_NAME_BYTES_MAX: usize = 3;

const SECOND_HEADER: &str = "the row after the header has no numbers and is read as data; if it is a second header or has units, keep only one header";
pub(super) const TITLE: &str = "the lines above the header are skipped as a title; if they are data, move them to another file";
const CODE_IN_HEADER: &str =
    "the first row has a code such as 007, and is read as the header; if it is data, add a header";
const UNNAMED_NUMBERS: &str = "the first row is read as the header, but does not name a column of numbers; if it is data, add a header";

/// The layout of a file of delimited text.
pub(super) struct Dialect {
    pub(super) syntax: RowSyntax,
    /// The cells of the header, which are empty if the file has no header.
    pub(super) header: Vec<String>,
    /// Whether every line ends with a delimiter, which does not begin a column.
    pub(super) has_trailing_delimiter: bool,
    /// The offset of the first data row.
    pub(super) data_start: usize,
    pub(super) columns: Vec<ColumnFormat>,
    /// Whether one of the first data rows has a number.
    pub(super) has_numbers: bool,
    /// The warnings about the guesses that may be wrong.
    pub(super) doubts: Vec<&'static str>,
    /// The stricter rules for a file of a table.
    pub(super) rules: Option<RowRules>,
}

/// The first rows of a file, as one syntax splits them.
pub(super) struct Sample<'a> {
    syntax: RowSyntax,
    pub(super) rows: Vec<Row<'a>>,
    /// The most common number of cells among the rows that have several, or 1.
    width: usize,
    /// The number of well-formed rows that have this many cells.
    pub(super) matches: usize,
}

impl Dialect {
    /// Returns the dialect of a file, or `None` for plain text.
    pub(super) fn detect(window: Window<'_>, extension: &str) -> Option<Self> {
        let (declared, start) = preamble(window);
        let preferred = if matches!(extension, "tsv" | "tab") { b'\t' } else { b',' };
        let delimiters = declared.map_or(b"|\t;,".to_vec(), |delimiter| vec![delimiter]);
        let escapes: &[_] =
            if window.text.contains("\\\"") { &[Some(b'\\'), None] } else { &[None] };
        let sample =
            |delimiter, escape| Sample::new(RowSyntax::new(delimiter, escape), window, start);
        let samples =
            delimiters.iter().flat_map(|it| escapes.iter().map(|escape| sample(*it, *escape)));
        let mut best = samples.max_by_key(|it| {
            let is_preferred = it.syntax.delimiter == preferred;
            (
                it.matches,
                is_preferred && preferred == b'\t',
                it.has_decimal_comma(),
                it.width,
                is_preferred,
            )
        })?;
        let mut first = best.title_rows();
        if best.rows.get(first).is_some_and(|row| row.cells.len() == 1 && !has_number(row)) {
            // The header has one name, so any delimiter in the rows is part of a value.
            (best, first) = (sample(NO_DELIMITER, best.syntax.escape), 0);
        }
        if best.width == 1 && best.needs_escape() {
            best = sample(best.syntax.delimiter, Some(b'\\'));
        }
        let has_header = best.rows.get(first).is_some_and(|row| !has_number(row))
            && !starts_with_values(&best.rows[first..]);
        let (skipped, data) = best.rows.split_at(first + usize::from(has_header));
        let cells = best.rows.get(first).map_or(&[][..], |row| &row.cells);
        let is_padded = cells.len() > 1 && cells[1..].iter().all(|cell| cell.starts_with(' '));
        let mut dialect = Self {
            syntax: RowSyntax { is_padded, ..best.syntax },
            header: cells.iter().map(|it| if has_header { it.trim() } else { "" }.into()).collect(),
            has_trailing_delimiter: cells.len() > 1
                && best.rows[first..]
                    .iter()
                    .all(|row| row.cells.get(cells.len() - 1).is_none_or(|it| it.is_empty())),
            data_start: skipped.last().map_or(start, |row| row.end),
            columns: notation::detect(data, cells.len(), best.syntax.delimiter),
            has_numbers: data.iter().any(has_number),
            doubts: Vec::new(),
            rules: None,
        };
        let mut later = dialect.header.iter().zip(&dialect.columns).skip(1);
        // The index of pandas is a first column without a name.
        let lacks_name = has_header
            && !dialect.header[0].is_empty()
            && later.any(|(name, it)| name.is_empty() && it.is_numeric);
        let may_be_table = |it: &Row<'_>| {
            it.filled() > 0 && (!is_comment(it) || it.filled() > 1 && it.cells.len() == cells.len())
        };
        let doubts = [
            (has_header && is_second_header(data), SECOND_HEADER),
            (best.rows[..first].iter().any(may_be_table), TITLE),
            (lacks_name, UNNAMED_NUMBERS),
            (dialect.header.iter().any(|it| is_code(it)), CODE_IN_HEADER),
        ];
        dialect.doubts.extend(doubts.into_iter().filter(|it| it.0).map(|it| it.1));
        let is_delimited = matches!(extension, "csv" | "tsv" | "tab") || declared.is_some();
        (is_delimited || dialect.is_evident(data, extension)).then_some(dialect)
    }

    /// Returns whether a file is a table although its extension does not say so. Log lines often contain delimiters.
    fn is_evident(&self, data: &[Row<'_>], extension: &str) -> bool {
        let data = || data.iter().filter(|row| row.filled() > 0);
        let regular = data().filter(|row| row.cells.len() == self.header.len()).count();
        let is_name = |name: &String| {
            !name.starts_with(|first: char| first.is_ascii_digit())
                && !name.contains([':', '=', '"'])
                && name.split(' ').count() <= 5
        };
        let has_names = self.header.iter().any(|name| !name.is_empty());
        let has_numbers = self.columns.iter().any(|column| column.is_numeric);
        // A line such as `INFO, started` is a sentence.
        let is_prose = extension == "log" && self.syntax.is_padded && !self.has_numbers;
        regular > 0
            && !is_prose
            && 10 * regular >= 9 * data().count()
            && if has_names {
                self.header.iter().all(is_name) && (self.header.len() > 1 || has_numbers)
            } else {
                has_numbers && extension != "log"
            }
    }
}

impl<'a> Sample<'a> {
    pub(super) fn new(syntax: RowSyntax, window: Window<'a>, start: usize) -> Self {
        let (mut rows, mut widths) = (Vec::<Row<'_>>::new(), BTreeMap::new());
        while rows.len() < SNIFFED_ROWS
            && let Ok(Some(row)) = syntax.row(window, rows.last().map_or(start, |row| row.end))
        {
            if row.cells.len() > 1 && !row.has_stray_quote && !row.needs_escape {
                *widths.entry(row.cells.len()).or_insert(0) += 1;
            }
            rows.push(row);
        }
        let (width, matches) = widths.into_iter().max_by_key(|(_, rows)| *rows).unwrap_or((1, 0));
        Self { syntax, rows, width, matches }
    }

    pub(super) fn needs_escape(&self) -> bool {
        self.rows.iter().any(|it| it.needs_escape)
    }

    /// Returns whether the first row has a cell such as `1,5`. Splitting such rows at commas can give a regular table too.
    fn has_decimal_comma(&self) -> bool {
        let mut cells = self.rows.iter().take(1).flat_map(|row| &row.cells);
        self.syntax.delimiter != b',' && cells.any(|cell| cell.contains(',') && is_number(cell))
    }

    /// Returns the number of rows above the header. Skipping data would be worse than keeping a title, so this
    /// requires evidence.
    pub(super) fn title_rows(&self) -> usize {
        let is_full = |row: &Row<'_>| {
            row.cells.len() >= self.width
                && (row.filled() > 1 || row.filled() == 1 && row.cells[0].is_empty())
        };
        let mut candidates = self.rows.iter().take(TITLE_ROWS_MAX);
        let Some(index) = candidates.position(|row| is_full(row) && !is_comment(row)) else {
            return 0;
        };
        let (titles, [header, data @ ..]) = self.rows.split_at(index) else { return 0 };
        let Some(last) = titles.last() else { return 0 };
        if has_number(header) {
            // A comment with as many cells as the data is the header, as NumPy writes it.
            let is_remark = |row: &Row<'_>| is_comment(row) && row.cells.len() != self.width;
            return if titles.iter().all(is_remark) { index } else { 0 };
        }
        // A name such as `# of items` begins a header, unless the numbers of later rows show that the next row is one.
        if let [only] = titles
            && is_comment(only)
            && only.cells.len() == self.width
            && only.cells.iter().all(|it| !it.is_empty() && !it.starts_with(' '))
            && !data.iter().any(has_number)
        {
            return 0;
        }
        // A later export, which has more columns, was appended to the file.
        if titles[0].filled() > 1 && header.cells.starts_with(&titles[0].cells) {
            return 0;
        }
        // The values of a single column such as `sizes` can be lists such as `S|M`, which no writer quotes.
        let name = &titles[0].cells[0];
        let is_column_name = match self.syntax.delimiter {
            b'|' => !name.contains(' '),
            b';' => name.chars().all(|it| it.is_lowercase() || it == '_'),
            _ => false,
        };
        if is_column_name && titles.iter().all(|row| row.cells.len() == 1) {
            return 0;
        }
        let is_set_apart = last.filled() == 0 || is_comment(last);
        let are_short = titles.iter().all(|row| 2 * row.filled() <= self.width || is_comment(row));
        let data_rows = || data.iter().filter(|row| row.filled() > 0);
        let is_table =
            2 * data_rows().filter(|row| row.cells.len() > 1).count() > data_rows().count();
        // In a single column such as `name`, `Doe, John`, `Roe, Jane`, the first line is the header.
        let may_be_one_column = titles[0].cells.len() == 1
            && (!titles[0].cells[0].contains(' ') || header.cells[1].starts_with(' '))
            && !data.iter().any(has_number);
        let is_title = if is_set_apart {
            is_table || data_rows().count() == 0
        } else {
            is_table && are_short && !may_be_one_column
        };
        if is_title { index } else { 0 }
    }
}

fn is_comment(row: &Row<'_>) -> bool {
    row.cells[0].starts_with("# ")
}

/// Returns whether the first two rows have times, booleans or long codes in the same column. Above other values, these are names.
fn starts_with_values(rows: &[Row<'_>]) -> bool {
    let [first, second, ..] = rows else { return false };
    let is_time = |it: &str| {
        is_timestamp(it.as_bytes())
            || it.contains(':') && is_timestamp(format!("2000-01-01T{it}").as_bytes())
    };
    let is_boolean = |it: &str| Notation::Boolean.token(it).is_some();
    first.cells.iter().zip(&second.cells).any(|(a, b)| {
        is_time(a) && is_time(b)
            || is_boolean(a) && is_boolean(b)
            || is_code(a) && a.len() > NUMBERED_NAME_BYTES_MAX && (is_code(b) || is_number(b))
    })
}

/// Skips leading blank lines and Excel's `sep=;` line. Returns the declared delimiter and the offset of the rest.
pub(super) fn preamble(window: Window<'_>) -> (Option<u8>, usize) {
    let (mut declared, mut at) = (None, 0);
    while let Some(line) = window.line(at) {
        match line.trim_end_matches(['\r', '\n']).trim_matches('"').as_bytes() {
            [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter] => declared = Some(*delimiter),
            _ if line.trim_matches([' ', '\r', '\n']).is_empty() => {}
            _ => break,
        }
        at += line.len();
    }
    (declared, at)
}

/// Returns whether a row contains a number or a boolean, which a header does not.
pub(super) fn has_number(row: &Row<'_>) -> bool {
    row.cells.iter().any(|cell| is_number(cell) || matches!(&**cell, "true" | "false"))
}

fn is_second_header(data: &[Row<'_>]) -> bool {
    let [first, rest @ ..] = data else { return false };
    let is_heading = |(column, cell): (usize, &Cow<'_, str>)| {
        let is_numeric = |row: &Row<'_>| row.cells.get(column).is_some_and(|cell| is_number(cell));
        !notation::is_placeholder(cell.trim()) && rest.len() > 1 && rest.iter().all(is_numeric)
    };
    !has_number(first) && first.cells.iter().enumerate().any(is_heading)
}
