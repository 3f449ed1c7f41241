//! Decompresses and decodes a text file, detects its format, and converts it to records with JSON values.

use std::io::{self, Cursor, Read};

use pyralog_formats::text::str_without_bom;
use pyralog_text::{Stream, charset, decompress};

use super::dialect::Dialect;
use super::format_extension;
use super::layout::Layout;
use super::location::FileLocation;
use super::options::ReadOptions;
use super::rows::RowParser;
use super::values::JsonSplitter;
use crate::limits::{DOCUMENT_BYTES_MAX, HEAD_BYTES, READ_BYTES};
use crate::records::Lines;

/// An open text file. All its methods block.
pub(super) struct TextFile {
    name: String,
    buffer: TextBuffer,
    format: TextFormat,
    options: ReadOptions,
}

/// The unread text of a file, as far as it has been loaded.
#[derive(Clone, Copy)]
pub(super) struct Window<'a> {
    pub(super) text: &'a str,
    /// Whether the file ends after `text`.
    pub(super) is_last: bool,
}

/// A syntax error at a byte offset in a [`Window`].
pub(super) struct SyntaxError {
    pub(super) at: usize,
    pub(super) message: String,
}

enum TextFormat {
    Json(JsonSplitter),
    Delimited(Box<RowParser>),
    Plain,
}

struct TextBuffer {
    input: Stream,
    text: String,
    /// The first bytes of a character that the last read has split.
    partial: Vec<u8>,
    is_last: bool,
    lines_before: usize,
}

impl TextFile {
    /// Opens a file and detects its format.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if its compression or encoding is not supported.
    pub(super) fn open(location: &FileLocation, options: &ReadOptions) -> io::Result<Self> {
        let name = location.to_string();
        let open = || {
            let Some(layout) = &options.layout else {
                let buffer = TextBuffer::new(location.open()?)?;
                return Ok((TextFormat::detect(&buffer, &name, options), buffer));
            };
            let mut buffer = TextBuffer::new(layout.decompress(location.open()?)?)?;
            Ok((TextFormat::of_table(layout, &mut buffer, &name, options)?, buffer))
        };
        let (format, buffer) = open().map_err(|it| in_file(&name, &it))?;
        if buffer.text.starts_with("```") && !matches!(format, TextFormat::Plain) {
            let message = "the data is in a Markdown code block; remove the lines with ```";
            return Err(in_file(&name, &buffer.error(0, message)));
        }

        let file = Self { name, buffer, format, options: options.clone() };
        file.report_warnings();
        Ok(file)
    }

    /// Returns the column names of delimited text, and nothing for other formats.
    pub(super) fn header_names(&self) -> Vec<String> {
        match &self.format {
            TextFormat::Delimited(parser) => parser.names(),
            TextFormat::Json(_) | TextFormat::Plain => Vec::new(),
        }
    }

    /// Returns the next records, which may be none if the options skip rows, or `None` at the end of the file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is malformed. The message names the file and the line.
    pub(super) fn next(&mut self) -> io::Result<Option<Lines>> {
        self.read().map_err(|error| in_file(&self.name, &error))
    }

    fn report_warnings(&self) {
        if let TextFormat::Delimited(parser) = &self.format {
            let found = parser.warnings().into_iter().map(|text| format!("{}: {text}", self.name));
            self.options.warn(found);
        }
    }

    fn read(&mut self) -> io::Result<Option<Lines>> {
        let mut records = Lines::default();
        loop {
            let window = self.buffer.window();
            let parsed = match &mut self.format {
                TextFormat::Json(splitter) => splitter.parse(window, &mut records),
                TextFormat::Delimited(parser) => parser.parse(window, &mut records),
                TextFormat::Plain => Ok(parse_lines(window, &mut records)),
            };
            let len = parsed.map_err(|error| self.buffer.error(error.at, &error.message))?;
            self.buffer.consume(len);
            if self.buffer.is_last {
                self.report_warnings();
            }
            if len > 0 || !records.ends.is_empty() {
                return Ok(Some(records));
            }
            if self.buffer.is_last {
                return Ok(None);
            }
            self.buffer.fill()?;
        }
    }
}

impl TextFormat {
    fn detect(buffer: &TextBuffer, name: &str, options: &ReadOptions) -> Self {
        let extension = format_extension(name);
        if let Some(splitter) = JsonSplitter::detect(&buffer.text, &extension) {
            Self::Json(splitter)
        } else if let Some(dialect) = Dialect::detect(buffer.window(), &extension) {
            let parser = RowParser::new(dialect, options.clone());
            options.compare_header(name, &parser.names());
            Self::Delimited(Box::new(parser))
        } else {
            Self::Plain
        }
    }

    fn of_table(
        layout: &Layout,
        buffer: &mut TextBuffer,
        name: &str,
        options: &ReadOptions,
    ) -> io::Result<Self> {
        let Some(csv) = &layout.csv else { return Ok(Self::Json(JsonSplitter::of_objects())) };
        loop {
            let found = layout.dialect(csv, buffer.window(), (name, options));
            match found.map_err(|error| buffer.error(error.at, &error.message))? {
                Some(it) => {
                    return Ok(Self::Delimited(Box::new(RowParser::new(it, options.clone()))));
                }
                None => buffer.fill()?,
            }
        }
    }
}

impl<'a> Window<'a> {
    /// Returns the line at `at` with its line ending, or `None` if no complete line is loaded.
    pub(super) fn line(self, at: usize) -> Option<&'a str> {
        let rest = &self.text[at..];
        let Some(end) = memchr::memchr2(b'\n', b'\r', rest.as_bytes()) else {
            return (self.is_last && !rest.is_empty()).then_some(rest);
        };
        Some(&rest[..self.skip_line_ending(at + end)? - at])
    }

    /// Returns the offset after the line ending at `at`, or `None` if the ending may be incomplete. Text that was
    /// converted to Windows line endings twice has `\r\r\n`.
    pub(super) fn skip_line_ending(self, at: usize) -> Option<usize> {
        match &self.text.as_bytes()[at..] {
            [] | [b'\r'] | [b'\r', b'\r'] if !self.is_last => None,
            [] => Some(at),
            [b'\r', b'\r', b'\n', ..] => Some(at + 3),
            [b'\r', b'\n', ..] => Some(at + 2),
            _ => Some(at + 1),
        }
    }
}

/// Decompresses a stream, if its first bytes show that it is compressed.
///
/// # Errors
/// Fails if the stream cannot be read, or if its compression is not supported.
pub fn decompressed(mut input: Stream) -> io::Result<Stream> {
    decompress::unpack(&peek(&mut input)?, input)
}

/// Decompresses a text file, and converts it to UTF-8 if its first bytes show another encoding.
///
/// # Errors
/// Fails like [`decompressed`], or if the encoding is not supported.
pub fn decoded(input: Stream) -> io::Result<Stream> {
    let mut input = decompressed(input)?;
    Ok(charset::to_utf8(&peek(&mut input)?, input, None)?.0)
}

impl TextBuffer {
    fn new(input: Stream) -> io::Result<Self> {
        let input = decoded(input)?;
        let mut buffer = Self {
            input,
            text: String::new(),
            partial: Vec::new(),
            is_last: false,
            lines_before: 0,
        };
        let filled = buffer.fill();
        // This cause takes precedence, because UTF-16 may also be invalid UTF-8.
        if charset::has_wide_line_ending(buffer.text.as_bytes()) {
            let remedy = "convert it, for example with `iconv -f UTF-16LE -t UTF-8 FILE`";
            return Err(buffer.error(0, &format!("the text {}; {remedy}", charset::UTF16_PROBLEM)));
        }
        filled?;
        buffer.consume(buffer.text.len() - str_without_bom(&buffer.text).len());
        Ok(buffer)
    }

    fn window(&self) -> Window<'_> {
        Window { text: &self.text, is_last: self.is_last }
    }

    fn consume(&mut self, len: usize) {
        self.lines_before += count_lines(&self.text[..len]);
        self.text.drain(..len);
    }

    /// Loads more text. The buffer at least doubles, so that parsing a long value repeatedly takes linear time.
    fn fill(&mut self) -> io::Result<()> {
        if self.text.len() as u64 >= DOCUMENT_BYTES_MAX {
            let limit = DOCUMENT_BYTES_MAX >> 20;
            return Err(self.error(0, &format!("the row or value is larger than {limit} MiB")));
        }
        let mut bytes = std::mem::take(&mut self.partial);
        let wanted = READ_BYTES.max(self.text.len());
        self.is_last = self.input.by_ref().take(wanted as u64).read_to_end(&mut bytes)? < wanted;
        if self.is_last {
            bytes.pop_if(|last| *last == 0x1a); // The end-of-file mark of DOS.
        }
        match str::from_utf8(&bytes) {
            Ok(text) => self.text.push_str(text),
            Err(error) => {
                self.partial = bytes.split_off(error.valid_up_to());
                self.text.push_str(&String::from_utf8_lossy(&bytes));
                if self.is_last || error.error_len().is_some() {
                    // Guessing a legacy encoding would silently change letters.
                    let message = "the text is not UTF-8; convert it, for example with `iconv -f WINDOWS-1252 -t UTF-8 FILE`";
                    return Err(self.error(self.text.len(), message));
                }
            }
        }
        Ok(())
    }

    fn error(&self, at: usize, message: &str) -> io::Error {
        let line = self.lines_before + count_lines(&self.text[..at]) + 1;
        io::Error::other(format!("line {line}: {message}"))
    }
}

/// Converts each complete line to a record with the field `value`. Returns the number of bytes consumed.
fn parse_lines(window: Window<'_>, records: &mut Lines) -> usize {
    let mut at = 0;
    while let Some(line) = window.line(at) {
        at += line.len();
        records.text.extend_from_slice(br#"{"value":"#);
        write_string(line.trim_end_matches(['\r', '\n']), &mut records.text);
        records.push(b"}");
    }
    at
}

/// Appends `text` as a JSON string.
pub(super) fn write_string(text: &str, json: &mut Vec<u8>) {
    serde_json::to_writer(json, text).expect("writing to a vector cannot fail");
}

fn count_lines(text: &str) -> usize {
    memchr::memchr_iter(b'\n', text.as_bytes()).count()
}

fn in_file(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{name}: {error}"))
}

/// Returns the first bytes of `input` without consuming them. Fails if they show an unsupported archive format.
fn peek(input: &mut Stream) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    if let Some((format, command)) = decompress::foreign(&head) {
        let message = format!("the file is {format}; unpack it with `{command} FILE > UNPACKED`");
        return Err(io::Error::other(message));
    }
    let rest = std::mem::replace(input, Box::new(io::empty()));
    *input = Box::new(Cursor::new(head.clone()).chain(rest));
    Ok(head)
}
