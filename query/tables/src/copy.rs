//! Parses the input of `COPY … FROM`, in `PostgreSQL`'s text and CSV formats. A CSV file is split like one that a query reads.

pub(crate) mod syntax;

use std::path::PathBuf;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayBuilder as _, ArrayRef, BinaryViewBuilder};
use datafusion::sql::sqlparser::ast::{Ident, ObjectName};
use pyralog_engine::{CellSplitter, CsvRules};
use pyralog_formats::text::without_bom;

use crate::error::{Result, fail, too_large};
use crate::limits::{BATCH_BYTES, BATCH_ROWS, COPY_LINE_BYTES_MAX};

/// A `COPY … FROM` statement.
#[derive(Clone, Debug)]
pub struct CopyFrom {
    pub(crate) table: ObjectName,
    pub(crate) columns: Vec<Ident>,
    /// The file to read, or `None` for the client's data.
    pub file: Option<PathBuf>,
    pub(crate) format: CopyFormat,
    /// The options for an RDF store.
    pub(crate) rdf: RdfOptions,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RdfOptions {
    /// The name of the format, or the extension of the file.
    pub(crate) format: String,
    pub(crate) graph: Option<String>,
    pub(crate) base: Option<String>,
}

impl RdfOptions {
    /// Returns whether the statement describes RDF data.
    pub(crate) fn is_given(&self) -> bool {
        pyralog_rdf::Format::named(&self.format).is_some()
            || self.graph.is_some()
            || self.base.is_some()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct CopyFormat {
    /// The quote and the escape character of CSV, or `None` for the text format.
    pub(crate) quoting: Option<(u8, u8)>,
    pub(crate) delimiter: u8,
    pub(crate) null: String,
    pub(crate) has_header: bool,
    /// Whether the input is a file, as people save them, instead of the data of a client.
    pub(crate) is_file: bool,
    pub(crate) states_delimiter: bool,
}

/// A parser that receives its input in arbitrary pieces.
pub(crate) struct CopyParser {
    format: CopyFormat,
    splitter: Option<CellSplitter>,
    /// The input after the last complete line.
    rest: Vec<u8>,
    columns: Vec<BinaryViewBuilder>,
    bytes: usize,
    field: Vec<u8>,
    /// The number of records so far, including the header.
    pub(crate) records: u64,
    /// The number of the record in each row of the latest batch.
    pub(crate) numbers: Vec<u64>,
    has_ended: bool,
}

impl CopyParser {
    pub(crate) fn new(format: CopyFormat, names: &[String]) -> Self {
        let columns = names.iter().map(|_| BinaryViewBuilder::new()).collect();
        let delimiter = format.states_delimiter.then_some(format.delimiter);
        let rules = |quoting| CsvRules {
            delimiter,
            quoting,
            null: format.null.clone(),
            columns: names.to_vec(),
            has_header: format.has_header,
        };
        let splitter =
            format.quoting.filter(|_| format.is_file).map(|it| CellSplitter::new(rules(it)));
        Self {
            format,
            splitter,
            rest: Vec::new(),
            columns,
            bytes: 0,
            field: Vec::new(),
            records: 0,
            numbers: Vec::new(),
            has_ended: false,
        }
    }

    /// Parses a piece of input, or the end of the input for `None`. Returns a batch of text columns when one is full.
    pub(crate) fn push(&mut self, piece: Option<&[u8]>) -> Result<Option<Vec<ArrayRef>>> {
        self.numbers.truncate(self.columns.first().map_or(0, BinaryViewBuilder::len));
        let mut input = std::mem::take(&mut self.rest);
        input.extend_from_slice(piece.unwrap_or_default());
        let mut rest = &input[..];
        if let Some(mut splitter) = self.splitter.take() {
            let text = match str::from_utf8(rest) {
                Ok(text) => text,
                Err(error) if piece.is_some() && error.error_len().is_none() => {
                    rest.utf8_chunks().next().map_or("", |it| it.valid())
                }
                Err(_) => {
                    return Err(
                        fail("22021", "the file is not valid UTF-8").hint("convert it with iconv")
                    );
                }
            };
            let len = splitter.split(text, piece.is_none(), |cells| self.row(cells))?;
            rest = if piece.is_some() { &rest[len..] } else { &[] };
            self.splitter = Some(splitter);
        }
        while self.splitter.is_none()
            && let Some(len) = self.line_length(rest)
        {
            self.line(&rest[..len])?;
            rest = &rest[len + 1..];
        }
        if rest.len() > COPY_LINE_BYTES_MAX {
            return Err(too_large(format!(
                "record {} exceeds {COPY_LINE_BYTES_MAX} bytes, or has an unclosed quote",
                self.records + 1
            )));
        }
        if piece.is_none() && !rest.is_empty() {
            self.line(rest)?;
        }
        input.drain(..input.len() - rest.len());
        self.rest = input;
        let rows = self.columns.first().map_or(0, BinaryViewBuilder::len);
        if rows == 0 || piece.is_some() && rows < BATCH_ROWS && self.bytes < BATCH_BYTES {
            return Ok(None);
        }
        self.bytes = 0;
        let invalid = |_| {
            fail("22021", format!("the input up to record {} is not valid UTF-8", self.records))
                .hint("convert the file with iconv")
        };
        let text = |column: &mut BinaryViewBuilder| {
            column.finish().to_string_view().map(|it| Arc::new(it) as ArrayRef)
        };
        self.columns
            .iter_mut()
            .map(text)
            .collect::<std::result::Result<_, _>>()
            .map(Some)
            .map_err(invalid)
    }

    /// Adds a row of a CSV file. Spreadsheets pad rows with empty cells.
    fn row(&mut self, cells: &[Option<&str>]) -> Result<()> {
        let (width, is_blank) =
            (self.columns.len(), |it: Option<&str>| it.is_none_or(|it| it.trim().is_empty()));
        self.records += 1;
        if cells.iter().flatten().any(|it| self.records == 1 && it.contains('\0')) {
            return Err(fail("22021", "the input is not text in UTF-8")
                .hint("decompress it, or convert it with iconv"));
        }
        self.has_ended |= width > 1 && cells == [Some("\\.")];
        if self.has_ended
            || width > 1 && matches!(cells, [only] if is_blank(*only))
            || self.format.has_header && self.records == 1
        {
            return Ok(());
        } else if cells.len() < width {
            return Err(malformed(self.records, &format!("fewer than {width} fields")));
        } else if !cells[width..].iter().all(|it| is_blank(*it)) {
            return Err(malformed(self.records, &format!("more than {width} fields")));
        }
        self.numbers.push(self.records);
        for (column, cell) in self.columns.iter_mut().zip(cells) {
            self.bytes += cell.map_or(0, str::len);
            column.append_option(*cell);
        }
        Ok(())
    }

    /// Returns the position of the first line break that is not within quotes.
    fn line_length(&self, input: &[u8]) -> Option<usize> {
        let Some((quote, escape)) = self.format.quoting else {
            return memchr::memchr(b'\n', input);
        };
        let (mut is_quoted, mut escaped) = (false, usize::MAX);
        memchr::memchr3_iter(b'\n', quote, escape, input).find(|&at| {
            match input[at] {
                b'\n' => return !is_quoted,
                _ if at == escaped => {}
                byte if byte == quote => is_quoted = !is_quoted,
                _ if is_quoted => escaped = at + 1,
                _ => {}
            }
            false
        })
    }

    /// Rejects a first line that is probably the whole input. As a header, it would be skipped.
    fn check_first(&mut self, line: &[u8]) -> Result<()> {
        let quote = self.format.quoting.map(|it| it.0);
        let mut rest = Some(line);
        while let Some(text) = rest {
            let Some((len, _)) = self.format.field(text, &mut self.field) else {
                return Err(fail("22P04", "record 1 has an unclosed quote"));
            };
            let is_outside = |it: &&u8| Some(**it) != quote;
            let (start, end) = (text[..len].iter(), text[..len].iter().rev());
            if start.take_while(is_outside).chain(end.take_while(is_outside)).any(|it| *it == b'\r')
            {
                return Err(fail(
                    "22P04",
                    "the lines of the input end with a carriage return alone",
                )
                .hint("convert the file with mac2unix"));
            }
            rest = text.get(len + 1..);
        }
        if line.contains(&0) {
            return Err(fail("22021", "the input is not text in UTF-8")
                .hint("decompress it, or convert it with iconv"));
        }
        Ok(())
    }

    fn line(&mut self, line: &[u8]) -> Result<()> {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let line = if self.records == 0 { without_bom(line) } else { line };
        if self.records == 0 {
            self.check_first(line)?;
        }
        self.records += 1;
        self.has_ended |=
            line == b"\\." && (self.format.quoting.is_none() || self.columns.len() > 1);
        let is_blank = line.is_empty() && self.columns.len() > 1;
        if self.has_ended || is_blank || self.format.has_header && self.records == 1 {
            return Ok(());
        }
        self.bytes += line.len();
        self.numbers.push(self.records);
        let mut rest = Some(line);
        let width = self.columns.len();
        let record = self.records;
        let malformed = |problem: &str| malformed(record, problem);
        for column in &mut self.columns {
            let text = rest.ok_or_else(|| malformed(&format!("fewer than {width} fields")))?;
            let (len, value) = self
                .format
                .field(text, &mut self.field)
                .ok_or_else(|| malformed("an unclosed quote"))?;
            column.append_option((text[..len] != *self.format.null.as_bytes()).then_some(value));
            rest = text.get(len + 1..);
        }
        rest.map_or(Ok(()), |_| Err(malformed(&format!("more than {width} fields"))))
    }
}

impl CopyFormat {
    /// Returns the length of the first field of `text` and its value, which is in `buffer` if it had to be decoded.
    fn field<'a>(&self, text: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<(usize, &'a [u8])> {
        let special = self.quoting.map_or(b'\\', |(quote, _)| quote);
        // Most fields are so short that a call of `memchr2` costs more than a loop.
        let short = text.iter().take(16).position(|it| *it == self.delimiter || *it == special);
        let long = || Some(16 + memchr::memchr2(self.delimiter, special, text.get(16..)?)?);
        let mut at = short.or_else(long).unwrap_or(text.len());
        if text.get(at) != Some(&special) {
            return Some((at, &text[..at]));
        }
        buffer.clear();
        buffer.extend_from_slice(&text[..at]);
        let mut is_quoted = false;
        while let Some(&byte) = text.get(at).filter(|byte| is_quoted || **byte != self.delimiter) {
            at += 1;
            match (self.quoting, text.get(at)) {
                (None, Some(_)) if byte == b'\\' => at += unescape(&text[at..], buffer),
                (Some((quote, escape)), Some(&next))
                    if is_quoted && byte == escape && (next == quote || next == escape) =>
                {
                    buffer.push(next);
                    at += 1;
                }
                (Some((quote, _)), _) if byte == quote => is_quoted = !is_quoted,
                _ => buffer.push(byte),
            }
        }
        (!is_quoted).then_some((at, buffer))
    }
}

fn malformed(record: u64, problem: &str) -> pyralog_engine::failure::Failure {
    fail("22P04", format!("record {record} has {problem}"))
        .hint("check FORMAT, DELIMITER, HEADER and the column list; a title needs a header that names the columns")
}

/// Decodes what follows a backslash, and returns its length.
fn unescape(text: &[u8], out: &mut Vec<u8>) -> usize {
    let number = |digits: &[u8], radix: u32| {
        let digits = digits
            .iter()
            .map_while(|it| char::from(*it).to_digit(radix))
            .take(if radix == 8 { 3 } else { 2 });
        digits.fold((0, 0), |(value, len), digit| (value * radix + digit, len + 1))
    };
    let (value, len) = match text[0] {
        b'0'..=b'7' => number(text, 8),
        b'x' if let (value, len @ 1..) = number(&text[1..], 16) => (value, len + 1),
        letter => (
            b"btnvfr".iter().zip(8..).find(|it| *it.0 == letter).map_or(letter.into(), |it| it.1),
            1,
        ),
    };
    out.push(value.to_le_bytes()[0]);
    len
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::AsArray as _;
    use quickcheck::quickcheck;

    use super::*;

    fn parse(is_csv: bool, input: &[u8], piece: usize) -> Result<Vec<Option<String>>> {
        let (quoting, null) = if is_csv { (Some((b'"', b'"')), "") } else { (None, "\\N") };
        let mut parser = CopyParser::new(
            CopyFormat {
                quoting,
                delimiter: b',',
                null: null.into(),
                has_header: false,
                is_file: false,
                states_delimiter: true,
            },
            &["a".into(), "b".into()],
        );
        input.chunks(piece).try_for_each(|piece| parser.push(Some(piece)).map(drop))?;
        let columns = parser.push(None)?.unwrap_or_default();
        Ok(columns
            .iter()
            .flat_map(|it| it.as_string_view().iter().map(|it| it.map(str::to_owned)))
            .collect())
    }

    #[test]
    fn fields_are_decoded_as_in_postgresql() {
        let expected =
            |values: [Option<&str>; 4]| Ok(values.map(|it| it.map(str::to_owned)).to_vec());
        assert_eq!(
            parse(true, b"\xef\xbb\xbf\"a,\n\"\"\",\r\n\"\",x", 1),
            expected([Some("a,\n\""), Some(""), None, Some("x")])
        );
        assert_eq!(
            parse(false, b"\\N,\\\\N\n\\,\\t\\101\\x41,\n\\.\nz", 3),
            expected([None, Some(",\tAA"), Some("\\N"), Some("")])
        );
    }

    #[test]
    fn a_file_is_read_as_a_spreadsheet_saves_it() {
        let (quoting, null) = (Some((b'"', b'"')), String::new());
        let format = CopyFormat {
            quoting,
            delimiter: b',',
            null,
            has_header: true,
            is_file: true,
            states_delimiter: false,
        };
        let mut parser = CopyParser::new(format, &["a".into(), "b".into()]);
        parser.push(Some("\u{feff}sep=;\ra;b\r1,5;\"\";\r2;\r\r\r".as_bytes())).unwrap();
        let columns = parser.push(None).unwrap().unwrap();
        let cells: Vec<_> = columns.iter().flat_map(|it| it.as_string_view().iter()).collect();
        assert_eq!(cells, [Some("1,5"), Some("2"), Some(""), None]);
    }

    quickcheck! {
        fn the_result_does_not_depend_on_the_pieces(is_csv: bool, picks: Vec<u8>) -> bool {
            let input: Vec<u8> = picks.iter().map(|it| b"a,,\n\"\\Nx1"[usize::from(it % 9)]).collect();
            parse(is_csv, &input, 1) == parse(is_csv, &input, usize::MAX)
        }
    }
}
