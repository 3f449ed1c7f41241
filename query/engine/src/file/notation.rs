//! Detects how the columns of delimited text write numbers and booleans, as in `1.234,5`, `(12)` and `TRUE`.
//!
//! A column is converted only if its first rows allow a single reading. Otherwise it gets a warning.

use datafusion::arrow::compute::kernels::cast_utils::string_to_time_nanoseconds;

use super::cells::{NO_DELIMITER, Row, lenient_number};

/// The usual placeholders for a missing number. They stay text, but do not make their column a text column.
const PLACEHOLDERS: [&str; 6] = ["", "-", "n/a", "na", "null", "none"];

/// The characters that group digits, apart from the point and the comma.
const GROUP_SEPARATORS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The characters around an amount or a percentage.
const UNITS: [char; 7] = ['$', '€', '£', '¥', '%', ' ', '\u{a0}'];

/// The way in which a column writes its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Notation {
    DecimalPoint,
    DecimalComma,
    /// `true` and `false` in any letter case.
    Boolean,
}

/// The result of examining the first cells of a column.
#[derive(Clone, Default)]
pub(super) struct ColumnFormat {
    /// Whether the cells are numbers without formatting, and placeholders.
    pub(super) is_numeric: bool,
    /// Whether all cells are read as they are written.
    pub(super) is_text: bool,
    pub(super) notation: Option<Notation>,
    /// Whether a number has a point or a comma.
    pub(super) has_marks: bool,
    /// The reason why the column may not have the type or the values that the user expects.
    pub(super) warning: Option<String>,
}

impl Notation {
    /// Returns the JSON token for a cell, or `None` if the cell is not written in this notation.
    pub(super) fn token(self, cell: &str) -> Option<String> {
        let (mark, separator) = match self {
            Self::DecimalPoint => ('.', ','),
            Self::DecimalComma => (',', '.'),
            Self::Boolean => {
                let word = cell.trim().to_ascii_lowercase();
                return matches!(&*word, "true" | "false").then_some(word);
            }
        };
        let cell: String = cell.trim().chars().map(narrow).collect();
        let negated = (cell.strip_prefix('-').or(cell.strip_suffix('-')))
            .or(cell.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')));
        let (sign, unsigned) = negated.map_or(("", &*cell), |unsigned| ("-", unsigned));
        let (whole, fraction) = unsigned.split_at(unsigned.find(mark).unwrap_or(unsigned.len()));
        let groups: Vec<&str> =
            whole.split(|it| it == separator || GROUP_SEPARATORS.contains(&it)).collect();
        // India groups all but the last three digits in pairs.
        if let [first, middle @ .., last] = &groups[..]
            && (!(1..=3).contains(&first.len())
                || first.starts_with('0')
                || last.len() != 3
                || ![2, 3]
                    .iter()
                    .any(|len| middle.iter().all(|it| it.len() == *len && first.len() <= *len)))
        {
            return None;
        }
        let number = format!("{sign}{}{}", groups.concat(), fraction.replacen(mark, ".", 1));
        let has_digits = number.ends_with(|last: char| last.is_ascii_digit());
        // Without a fraction, `12E4` is more likely a code.
        let is_code = fraction.is_empty() && whole.contains(['e', 'E']);
        lenient_number(&number).filter(|_| has_digits && !is_code).map(Into::into)
    }
}

/// Returns whether a cell is a number in any notation.
pub(super) fn is_number(cell: &str) -> bool {
    cell.contains(char::is_numeric)
        && (lenient_number(cell).is_some()
            || [Notation::DecimalPoint, Notation::DecimalComma]
                .iter()
                .any(|it| it.token(cell).is_some()))
}

/// Returns whether a cell stands for a missing number.
pub(super) fn is_placeholder(cell: &str) -> bool {
    PLACEHOLDERS.iter().any(|it| it.eq_ignore_ascii_case(cell))
}

/// Returns the formats of the first `width` columns of `rows`.
pub(super) fn detect(rows: &[Row<'_>], width: usize, delimiter: u8) -> Vec<ColumnFormat> {
    let cells =
        |column: usize| rows.iter().filter_map(move |row| Some(row.cells.get(column)?.trim()));
    let columns: Vec<Vec<&str>> =
        (0..width).map(|it| cells(it).filter(|cell| !is_placeholder(cell)).collect()).collect();
    let marks: Vec<_> = columns.iter().map(|cells| possible_marks(cells)).collect();
    let (has_point, has_comma) = (marks.contains(&[true, false]), marks.contains(&[false, true]));
    // Spreadsheets separate cells with semicolons where the comma is the decimal mark. Elsewhere `1,2` may be a list.
    let allows_comma = delimiter == b';' || delimiter != b',' && !has_point;
    let file_notation = match (has_point, has_comma) {
        (true, false) => Some(Notation::DecimalPoint),
        (false, true) if matches!(delimiter, b';' | NO_DELIMITER) => Some(Notation::DecimalComma),
        _ => None,
    };
    let format = |(cells, marks): (&Vec<&str>, [bool; 2])| {
        let is_numeric = cells.iter().any(|it| is_number(it))
            && cells.iter().all(|it| lenient_number(it).is_some());
        let ambiguous = cells.iter().find(|cell| cell.contains(['.', ',']) && is_number(cell));
        let notation = match marks {
            [true, false] => Some(Notation::DecimalPoint),
            [false, true] => allows_comma.then_some(Notation::DecimalComma),
            [true, true] => file_notation
                .or((ambiguous.is_none() && !is_numeric).then_some(Notation::DecimalPoint)),
            _ => (!cells.is_empty()
                && cells.iter().all(|it| Notation::Boolean.token(it).is_some()))
            .then_some(Notation::Boolean),
        };
        let warning = match ambiguous {
            _ if notation.is_some() => None,
            Some(cell)
                if is_numeric && marks == [true, true] && (delimiter == b';' || has_comma) =>
            {
                Some(format!(
                    "has {cell:?}, whose point is read as a decimal point; if it groups thousands, declare the column as TEXT in an external table"
                ))
            }
            _ => text_warning(cells).filter(|_| !is_numeric),
        };

        ColumnFormat {
            is_numeric,
            is_text: false,
            notation,
            has_marks: ambiguous.is_some(),
            warning,
        }
    };
    columns.iter().zip(marks).map(format).collect()
}

/// Returns whether cells can be numbers with a decimal point, and with a decimal comma. A minority may be words.
fn possible_marks(cells: &[&str]) -> [bool; 2] {
    // Telephone numbers, IPv4 addresses, lists of ids and footnotes can look like numbers.
    let triples = |cell: &str| {
        cell.split([' ', '.', ',']).try_fold(0, |count, it| (it.len() == 3).then_some(count + 1))
    };
    let are_groups = cells.iter().all(|it| it.starts_with('(') || triples(it).is_some())
        && cells.iter().any(|it| it.starts_with('(') || triples(it) > Some(2));
    let numbers = || cells.iter().filter(|cell| !cell.contains(char::is_alphabetic));
    let is_possible = 2 * numbers().count() > cells.len() && !are_groups;
    [Notation::DecimalPoint, Notation::DecimalComma]
        .map(|it| is_possible && numbers().all(|cell| it.token(cell).is_some()))
}

/// Returns a warning if cells that are read as text look like numbers, dates or times of day, which do not sort correctly as text.
fn text_warning(cells: &[&str]) -> Option<String> {
    let is_date = |cell: &&str| {
        let parts: Vec<&str> = cell.split(['/', '.', '-', ' ']).take(3).collect();
        let is_digits = |part: &str| part.parse::<u16>().is_ok();
        matches!(parts[..], [day, month, year] if day.len() <= 2 && is_digits(day) && month.len() <= 3 && year.len() == 4 && is_digits(year))
    };
    let is_clock = |cell: &&str| cell.contains(':') && string_to_time_nanoseconds(cell).is_ok();
    let cell = cells.iter().find(|cell| lenient_number(cell).is_none())?;
    let advice = if cells.iter().all(is_date) {
        "parse it with to_date(COLUMN, 'DD/MM/YYYY') or another format"
    } else if cells.iter().all(is_clock) {
        "compare and sort it with CAST(COLUMN AS TIME)"
    } else if cells.iter().all(|cell| is_number(cell.trim_matches(UNITS))) {
        "for numbers, remove units and separators with replace(), and cast the result"
    } else {
        return None;
    };
    Some(format!("is text, because it has values such as {cell:?}; {advice}"))
}

/// Replaces a fullwidth character or the minus sign with its ASCII counterpart.
fn narrow(character: char) -> char {
    match character {
        '\u{2212}' => '-',
        '\u{ff01}'..='\u{ff5e}' => {
            char::from_u32(u32::from(character) - 0xfee0).unwrap_or(character)
        }
        _ => character,
    }
}
