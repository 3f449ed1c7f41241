//! Rows with separators, as spreadsheets and databases save them.
//!
//! A row becomes a JSON object. A cell is a number only if it is written as one and keeps its digits, so `007`, `1,5` and `12E4` stay
//! text.

use std::io;

use csv::{ByteRecord, ReaderBuilder};

use super::text::Chunks;
use crate::json::free_name;
use crate::records::Lines;

/// Rows that decide about separator and names.
const LOOKED_ROWS: usize = 50;

/// An open file of rows.
pub(super) struct Rows {
    chunks: Chunks,
    separator: u8,
    names: Vec<String>,
    /// Rows that are left out at the start: a title, empty ones, and the names.
    skipped: usize,
}

/// The rows of a text.
fn rows(text: &[u8], separator: u8) -> impl Iterator<Item = csv::Result<ByteRecord>> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(separator).has_headers(false).flexible(true);
    builder.from_reader(text).into_byte_records()
}

impl Rows {
    /// Looks at the beginning of a file.
    pub(super) fn new(head: &[u8], chunks: Chunks) -> Self {
        let look = |separator| -> (usize, usize, Vec<ByteRecord>) {
            let rows: Vec<_> =
                rows(head, separator).take(LOOKED_ROWS).map_while(Result::ok).collect();
            let widest = rows.iter().map(ByteRecord::len).filter(|cells| *cells > 1);
            let widths: Vec<usize> = widest.collect();
            let same = |width: usize| widths.iter().filter(|other| **other == width).count();
            let usual = widths.iter().copied().max_by_key(|width| (same(*width), *width));
            (usual.map_or(0, same), usual.unwrap_or(1), rows)
        };
        let looks = [b',', b';', b'\t', b'|'].map(|separator| (look(separator), separator));
        let best = looks
            .into_iter()
            .max_by_key(|((rows, width, _), separator)| (*rows, *width, u8::MAX - separator));
        let ((_, width, rows), separator) = best.expect("there are separators");
        let filled = |row: &ByteRecord| row.iter().filter(|cell| !cell.is_empty()).count();
        // Above the names there may be a title.
        let is_title =
            |row: &ByteRecord| width > 1 && (row.len() == 1 || filled(row) * 2 < row.len());
        let first = rows.iter().position(|row| !is_title(row)).unwrap_or(0);
        let row = rows.get(first).cloned().unwrap_or_default();
        let has_names = row.iter().all(|cell| number(cell).is_none());
        let mut names: Vec<String> = Vec::new();
        for (index, cell) in row.iter().enumerate() {
            let name = match String::from_utf8_lossy(cell).trim() {
                name if has_names && !name.is_empty() => name.to_owned(),
                _ => format!("column{}", index + 1),
            };
            names.push(free_name(&name, |name| names.iter().any(|known| known == name)));
        }
        let skipped = if has_names { first + 1 } else { 0 };
        Self { chunks, separator, names, skipped }
    }

    /// The next rows, as objects.
    pub(super) fn next(&mut self) -> io::Result<Option<Lines>> {
        let mut text = Vec::new();
        loop {
            let chunk = self.chunks.next()?;
            let is_last = chunk.is_none();
            text.extend_from_slice(&chunk.unwrap_or_default());
            // Within quotes a line end does not end the row.
            if !is_last && memchr::memchr_iter(b'"', &text).count() % 2 == 1 {
                continue;
            }
            let mut lines = Lines::default();
            for row in rows(&text, self.separator) {
                let row = row.map_err(io::Error::other)?;
                if self.skipped > 0 {
                    self.skipped -= 1;
                } else if row.iter().any(|cell| !cell.is_empty()) {
                    self.write(&row, &mut lines);
                }
            }
            if is_last || !lines.ends.is_empty() {
                return Ok((!lines.ends.is_empty()).then_some(lines));
            }
            text.clear();
        }
    }

    fn write(&mut self, row: &ByteRecord, lines: &mut Lines) {
        while self.names.len() < row.len() {
            let name = format!("column{}", self.names.len() + 1);
            self.names.push(free_name(&name, |name| self.names.iter().any(|known| known == name)));
        }
        let mut gap = b'{';
        for (name, cell) in self.names.iter().zip(row) {
            if cell.is_empty() {
                continue; // Null.
            }
            lines.text.push(gap);
            gap = b',';
            string(name, &mut lines.text);
            lines.text.push(b':');
            match number(cell) {
                Some(number) => lines.text.extend_from_slice(number),
                None => string(&String::from_utf8_lossy(cell), &mut lines.text),
            }
        }
        lines.text.push(b'}');
        lines.ends.push(lines.text.len());
    }
}

/// Appends a JSON string.
fn string(text: &str, to: &mut Vec<u8>) {
    serde_json::to_writer(to, text).expect("a string and a buffer take everything");
}

/// The number or truth value that a cell is, if it is written as JSON writes it.
fn number(cell: &[u8]) -> Option<&[u8]> {
    if matches!(cell, b"true" | b"false") {
        return Some(cell);
    }
    let digits = cell.strip_prefix(b"-").unwrap_or(cell);
    let (whole, fraction) = match memchr::memchr(b'.', digits) {
        Some(at) => (&digits[..at], Some(&digits[at + 1..])),
        None => (digits, None),
    };
    let is_digits = |digits: &[u8]| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let is_number = is_digits(whole)
        && (whole.len() == 1 || whole[0] != b'0')
        && fraction.is_none_or(is_digits);
    is_number.then_some(cell)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::text::TextFile;

    /// The records of a file with this content.
    fn records(text: &[u8]) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        all(file.path())
    }

    fn all(path: &Path) -> Vec<String> {
        let mut file = TextFile::open(path).unwrap();
        let mut records = Vec::new();
        while let Some(lines) = file.next().unwrap() {
            let mut start = 0;
            for end in lines.ends {
                let line = String::from_utf8(lines.text[start..end].to_vec()).unwrap();
                records.push(line.trim().to_owned());
                start = end;
            }
        }
        records
    }

    #[test]
    fn a_table_is_the_same_however_it_was_saved() {
        let expected = [r#"{"id":1,"name":"Zoë, A.","code":"007"}"#, r#"{"id":2,"code":"1,5"}"#];
        let plain = "id,name,code\n1,\"Zoë, A.\",007\n2,,\"1,5\"\n";
        let semicolons = "id;name;code\r\n1;Zoë, A.;007\r\n2;;1,5\r\n";
        let titled = format!("Report\n\n{plain}\n,,\n");
        let utf16: Vec<u8> =
            format!("\u{feff}{semicolons}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let tabs = "id\tname\tcode\n1\tZoë, A.\t007\n2\t\t1,5";
        let marked = format!("\u{feff}{plain}");
        for text in [plain, semicolons, &titled, tabs, &marked].map(str::as_bytes) {
            assert_eq!(records(text), expected, "{}", String::from_utf8_lossy(text));
        }
        assert_eq!(records(&utf16), expected);
    }

    #[test]
    fn nothing_of_a_row_is_lost() {
        assert_eq!(
            records(b"1,2\n3,4,5\n"),
            [r#"{"column1":1,"column2":2}"#, r#"{"column1":3,"column2":4,"column3":5}"#]
        );
        assert_eq!(records(b"a,a\nx,\"y\nz\"\n"), [r#"{"a":"x","a_":"y\nz"}"#]);
        assert_eq!(records(b",a\n0,x\n"), [r#"{"column1":0,"a":"x"}"#]);
        assert_eq!(records(b"name\nx\n"), [r#"{"name":"x"}"#]);
    }

    #[test]
    fn json_comes_in_lines_lists_and_documents() {
        let expected = [r#"{"a":1}"#, r#"{"a":[2]}"#];
        for text in [
            "{\"a\":1}\n\n{\"a\":[2]}",
            "\u{feff}{\"a\":1}\r\n{\"a\":[2]}\r\n",
            "[{\"a\":1},\n{\"a\":[2]}]\n",
            " [ {\"a\":1} , {\"a\":[2]} ] ",
        ] {
            assert_eq!(records(text.as_bytes()), expected, "{text}");
        }
        assert_eq!(records(b"{\n\"a\":1\n}\n{\n\"a\":2}"), ["{\n\"a\":1\n}", "{\n\"a\":2}"]);
    }

    #[test]
    fn old_encodings_are_named_and_not_guessed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"a,b\n1,2\nZo\xeb,3\n").unwrap();
        let mut opened = TextFile::open(file.path()).unwrap();
        let error = opened.next().unwrap_err().to_string();
        assert!(error.starts_with("line 3: it is not UTF-8; `iconv"), "{error}");
    }
}
