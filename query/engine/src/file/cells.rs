//! Splits delimited text into cells, and recognizes the cells that are numbers.
//!
//! The `csv` crate is not used, because it accepts a quote that is never closed and returns all later rows as one cell.

use std::borrow::Cow;

use super::text::{SyntaxError, Window};
use crate::limits::ROW_CELLS_MAX;

/// The delimiter of a file with a single column.
pub(super) const NO_DELIMITER: u8 = b'\n';

/// The rules for splitting rows into cells.
#[derive(Clone, Copy)]
pub(super) struct RowSyntax {
    pub(super) delimiter: u8,
    pub(super) quote: u8,
    /// The character that can precede a quote, an apostrophe, the delimiter, a line break or itself in a quoted cell. A doubled quote is always an escape.
    pub(super) escape: Option<u8>,
    /// The character that ends a row instead of a line break.
    pub(super) terminator: Option<u8>,
    /// The character that begins a line which is not a row.
    pub(super) comment: Option<u8>,
    /// Whether spaces follow the delimiters, and are therefore not part of unquoted cells.
    pub(super) is_padded: bool,
}

/// A parsed row.
pub(super) struct Row<'a> {
    /// The cells, of which there is at least one.
    pub(super) cells: Vec<Cow<'a, str>>,
    /// The offset of the next row.
    pub(super) end: usize,
    /// Whether a cell begins with a quote but continues after the closing quote. Such a cell is taken literally.
    pub(super) has_stray_quote: bool,
    /// Whether a cell is valid only with `\` as the escape character, although the syntax has none. It is read that way.
    pub(super) needs_escape: bool,
}

impl Row<'_> {
    /// Returns the number of cells that contain more than whitespace.
    pub(super) fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim().is_empty()).count()
    }
}

impl RowSyntax {
    pub(super) fn new(delimiter: u8, escape: Option<u8>) -> Self {
        Self { delimiter, quote: b'"', escape, terminator: None, comment: None, is_padded: false }
    }

    /// Parses the row at `start`. Returns `None` if no complete row is loaded.
    pub(super) fn row(
        self,
        window: Window<'_>,
        start: usize,
    ) -> Result<Option<Row<'_>>, SyntaxError> {
        self.row_with(window, start, |_| {})
    }

    /// Works like [`Self::row`], and passes the position of each quoted cell to `on_quoted`.
    pub(super) fn row_with(
        self,
        window: Window<'_>,
        mut start: usize,
        mut on_quoted: impl FnMut(usize),
    ) -> Result<Option<Row<'_>>, SyntaxError> {
        let (text, bytes) = (window.text, window.text.as_bytes());
        while self.comment.is_some() && bytes.get(start) == self.comment.as_ref() {
            let Some(line) = window.line(start) else { return Ok(None) };
            start += line.len();
        }
        if start == text.len() {
            return Ok(None);
        }
        let [stop, other_stop] = self.terminator.map_or(*b"\n\r", |it| [it; 2]);
        let after_spaces =
            |at: usize| at + bytes[at..].iter().take_while(|it| **it == b' ').count();
        let cell_end = |at: usize| {
            memchr::memchr3(self.delimiter, stop, other_stop, &bytes[at..])
                .map_or(text.len(), |n| at + n)
        };
        // The capacity saves most rows from reallocating.
        let (mut row, mut at) = (
            Row {
                cells: Vec::with_capacity(32),
                end: 0,
                has_stray_quote: false,
                needs_escape: false,
            },
            start,
        );
        while row.cells.len() < ROW_CELLS_MAX {
            let (open, mut end) = (after_spaces(at), cell_end(at));
            let mut cell =
                Cow::Borrowed(if self.is_padded { text[at..end].trim() } else { &text[at..end] });
            if open < end && bytes[open] == self.quote {
                let quoted =
                    |it: Self| it.quoted(&text[open + 1..]).map(|(it, len)| (it, open + 1 + len));
                let ends_cell = |close: usize| text[close..cell_end(close)].trim().is_empty();
                on_quoted(row.cells.len());
                match quoted(self) {
                    None if !window.is_last => return Ok(None),
                    Some((content, close)) if ends_cell(close) => {
                        (cell, end) = (content, cell_end(close));
                    }
                    _ if self.escape.is_none()
                        && let Some((content, close)) =
                            quoted(Self { escape: Some(b'\\'), ..self })
                        && ends_cell(close) =>
                    {
                        (cell, end, row.needs_escape) = (content, cell_end(close), true);
                    }
                    Some((content, _)) if !content.contains(['\n', '\r']) => {
                        row.has_stray_quote = true;
                    }
                    _ => return Err(quote_error(open)),
                }
            }
            row.cells.push(cell);
            if self.delimiter == NO_DELIMITER || bytes.get(end) != Some(&self.delimiter) {
                return Ok(window.skip_line_ending(end).map(|end| Row { end, ..row }));
            }
            at = end + 1;
        }
        let message = format!("the row has more than {ROW_CELLS_MAX} cells");
        Err(SyntaxError { at: start, message })
    }

    /// Parses the text after an opening quote. Returns the content and its length including the closing quote.
    fn quoted(self, text: &str) -> Option<(Cow<'_, str>, usize)> {
        let (bytes, mut content) = (text.as_bytes(), Cow::Borrowed(""));
        let (quote, escape) = (self.quote, self.escape.unwrap_or(self.quote));
        let (mut copied, mut at) = (0, 0);
        loop {
            at += memchr::memchr2(quote, escape, &bytes[at..])?;
            match (bytes[at] == quote, bytes.get(at + 1)) {
                (is_quote, Some(&next))
                    if next == quote
                        || !is_quote
                            && [escape, self.delimiter, b'\'', b'\n', b'\r'].contains(&next) =>
                {
                    content += &text[copied..at];
                    (copied, at) = (at + 1, at + 2);
                }
                (true, _) => return Some((content + &text[copied..at], at + 1)),
                (false, _) => at += 1,
            }
        }
    }
}

pub(super) fn quote_error(at: usize) -> SyntaxError {
    let message = "a quoted cell is not closed properly; write a quote inside a cell as \"\", and put that cell in quotes";
    SyntaxError { at, message: message.to_owned() }
}

/// Returns whether a cell is a JSON number that is unlikely to be a code, unlike `007`, `+49` and `12E4`.
pub(super) fn is_plain_number(cell: &str) -> bool {
    is_json_number(cell)
        && (!cell.bytes().any(|it| it.eq_ignore_ascii_case(&b'e'))
            || cell[1..].contains(['.', '+', '-']))
}

/// Returns whether a cell that is not read as a number has the form of one, like `02134` and `+49`.
pub(super) fn is_code(cell: &str) -> bool {
    cell.ends_with(|last: char| last.is_ascii_digit()) && cell.parse::<f64>().is_ok()
}

/// Returns a cell of a numeric column as a JSON number. It accepts padding, `.5`, `5.`, `1e5`, `NaN` and `inf`.
pub(super) fn lenient_number(cell: &str) -> Option<Cow<'_, str>> {
    let cell = cell.trim();
    if is_json_number(cell) {
        return Some(cell.into());
    }
    let (sign, digits) = cell.split_at(usize::from(cell.starts_with('-')));
    let completed = match &*digits.to_ascii_lowercase() {
        "nan" => return Some("NaN".into()),
        "inf" | "infinity" => return Some(format!("{sign}Infinity").into()),
        _ if digits.starts_with('.') => format!("{sign}0{digits}"),
        _ if digits.ends_with('.') => format!("{cell}0"),
        _ => return None,
    };
    is_json_number(&completed).then(|| completed.into())
}

/// Returns whether a text starts like `007`, `-01` or `+49`, and would therefore lose a character as a number.
#[must_use]
pub fn starts_like_code(text: &str) -> bool {
    matches!(text.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..] | [b'-', b'0', b'0'..=b'9', ..])
}

/// Returns whether a string begins with `YYYY-MM-DD`.
pub(super) fn starts_with_date(text: &[u8]) -> bool {
    matches!(text, [_, _, _, _, b'-', _, _, b'-', _, _, ..])
}

/// Returns whether a text is a number in the syntax of JSON.
#[must_use]
pub fn is_json_number(cell: &str) -> bool {
    fn after_digits(text: &[u8]) -> Option<&[u8]> {
        let count = text.iter().take_while(|it| it.is_ascii_digit()).count();
        (count > 0).then(|| &text[count..])
    }
    let unsigned = cell.strip_prefix('-').unwrap_or(cell).as_bytes();
    let mut rest = after_digits(unsigned).filter(|_| !matches!(unsigned, [b'0', b'0'..=b'9', ..]));
    if let Some([b'.', fraction @ ..]) = rest {
        rest = after_digits(fraction);
    }
    if let Some([b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..]) = rest {
        rest = after_digits(exponent);
    }
    rest.is_some_and(<[u8]>::is_empty)
}
