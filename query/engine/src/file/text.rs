//! A file of text, as records with JSON values.

use std::fs::OpenOptions;
use std::io::{self, Cursor, Read};
use std::path::Path;

use pyralog_text::charset::{Converted, detect};
use pyralog_text::{Stream, decompress};

use super::rows::Rows;
use crate::json;
use crate::limits::{DOCUMENT_BYTES_MAX, HEAD_BYTES, READ_BYTES};
use crate::records::Lines;

/// An open file.
pub(super) enum TextFile {
    /// A JSON value a line.
    Lines(Chunks),
    /// JSON values over several lines, or in a list.
    Document { text: Vec<u8>, at: usize },
    /// Rows with separators.
    Rows(Box<Rows>),
}

/// Text in pieces that end with a line.
pub(super) struct Chunks {
    input: Stream,
    rest: Vec<u8>,
    lines: u64,
}

impl TextFile {
    /// Opens a file, and finds out how it is written.
    ///
    /// # Errors
    /// If it cannot be read, or is no text that is understood.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut input: Stream = Box::new(OpenOptions::new().read(true).open(path)?);
        let head = peek(&mut input)?;
        refuse_foreign(&head)?;
        input = decompress::unpack(&head, input)?;
        let mut head = peek(&mut input)?;
        refuse_foreign(&head)?;
        if let Some((encoding, _)) = detect(&head)? {
            input = Box::new(Converted::new(input, encoding));
            head = peek(&mut input)?;
        }
        let start = head.trim_ascii_start();
        if !start.starts_with(b"{") && !start.starts_with(b"[") {
            return Ok(Self::Rows(Box::new(Rows::new(&head, Chunks::new(input)))));
        }
        let first = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let is_lines = start.starts_with(b"{") && json::Cursor::new(first).raw().is_ok();
        if is_lines {
            return Ok(Self::Lines(Chunks::new(input)));
        }
        let mut text = Vec::new();
        input.take(DOCUMENT_BYTES_MAX + 1).read_to_end(&mut text)?;
        if text.len() as u64 > DOCUMENT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "it is one JSON document of more than {} MiB; `jq -c '.[]' FILE` makes lines of it",
                DOCUMENT_BYTES_MAX >> 20
            )));
        }
        check(&text, 0)?;
        Ok(Self::Document { text, at: 0 })
    }

    /// The next records.
    ///
    /// # Errors
    /// If the file cannot be read on.
    pub(super) fn next(&mut self) -> io::Result<Option<Lines>> {
        match self {
            Self::Lines(chunks) => Ok(chunks.next()?.map(|text| {
                let mut lines = Lines { text, ends: Vec::new() };
                let mut start = 0;
                for end in memchr::memchr_iter(b'\n', &lines.text)
                    .map(|at| at + 1)
                    .chain([lines.text.len()])
                {
                    // White space goes to the next line.
                    if !lines.text[start..end].trim_ascii().is_empty() {
                        lines.ends.push(end);
                        start = end;
                    }
                }
                lines
            })),
            Self::Document { text, at } => next_values(text, at),
            Self::Rows(rows) => rows.next(),
        }
    }
}

/// The next values of a document.
fn next_values(text: &[u8], at: &mut usize) -> io::Result<Option<Lines>> {
    let mut lines = Lines::default();
    let mut cursor = json::Cursor::new(&text[*at..]);
    if *at == 0 {
        cursor.take(b'[');
    }
    while lines.text.len() < READ_BYTES {
        if cursor.is_at_end() || cursor.peek() == b']' {
            *at = text.len();
            break;
        }
        let value = cursor.raw().map_err(|_| {
            let line = memchr::memchr_iter(b'\n', &text[..text.len() - cursor.left()]).count() + 1;
            io::Error::other(format!("line {line}: it is no JSON from here on"))
        })?;
        cursor.take(b',');
        lines.text.extend_from_slice(value);
        lines.ends.push(lines.text.len());
        *at = text.len() - cursor.left();
    }
    Ok((!lines.ends.is_empty()).then_some(lines))
}

impl Chunks {
    fn new(input: Stream) -> Self {
        Self { input, rest: Vec::new(), lines: 0 }
    }

    /// The next whole lines.
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut text = std::mem::take(&mut self.rest);
        loop {
            let count = (&mut self.input).take(READ_BYTES as u64).read_to_end(&mut text)?;
            let end = match memchr::memrchr(b'\n', &text) {
                Some(at) if count > 0 => at + 1,
                None if count > 0 && (text.len() as u64) < DOCUMENT_BYTES_MAX => continue,
                _ => text.len(),
            };
            self.rest = text.split_off(end);
            check(&text, self.lines)?;
            self.lines += memchr::memchr_iter(b'\n', &text).count() as u64;
            return Ok((!text.is_empty()).then_some(text));
        }
    }
}

/// Refuses text in an encoding that was not recognised: to guess would change letters.
fn check(text: &[u8], lines_before: u64) -> io::Result<()> {
    let Err(error) = std::str::from_utf8(text) else { return Ok(()) };
    let line =
        lines_before + memchr::memchr_iter(b'\n', &text[..error.valid_up_to()]).count() as u64 + 1;
    Err(io::Error::other(format!(
        "line {line}: it is not UTF-8; `iconv -f WINDOWS-1252 -t UTF-8 FILE` converts what Windows saves"
    )))
}

fn refuse_foreign(head: &[u8]) -> io::Result<()> {
    let Some((what, command)) = decompress::foreign(head) else { return Ok(()) };
    Err(io::Error::other(format!("it is {what}; unpack it first: `{command} FILE > UNPACKED`")))
}

/// The beginning of `input`, which stays in it.
fn peek(input: &mut Stream) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    let rest = std::mem::replace(input, Box::new(io::empty()));
    *input = Box::new(Cursor::new(head.clone()).chain(rest));
    Ok(head)
}
