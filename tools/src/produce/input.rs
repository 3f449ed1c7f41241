//! Reads an input of `produce`, and decompresses and decodes it so that it can be split into lines.
//!
//! The format is detected from the first bytes. Compressed data is decompressed. Text with a UTF-16 byte order mark,
//! or in the encoding given by `--encoding`, is converted to UTF-8. Unsupported input is rejected before any line is
//! sent. The values of plain lines are never modified. If they contain bytes that `--text` would remove, the command
//! only prints a note.
//!
//! A dedicated thread reads the input, because a read from an idle pipe cannot be interrupted and the command must keep
//! checking for failures and signals. The thread reads a few chunks ahead, so that reading and sending overlap.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender, sync_channel};
use std::time::Duration;

use encoding_rs::UTF_8;
use pyralog_formats::text::BYTE_ORDER_MARK;
use pyralog_text::{Stream, charset, decompress};

use super::record::{LineFormat, UTF16_HINT};
use super::source::InputSource;
use crate::limits::{HEAD_BYTES, READ_AHEAD_CHUNKS_MAX, READ_BYTES};
use crate::stopwatch::pause;

pub(crate) use pyralog_text::charset::Charset;

/// Interval between reads from an empty non-blocking pipe.
const EMPTY_PIPE_BACKOFF: Duration = Duration::from_millis(10);

/// The properties of an input that were detected from its first bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct InputProperties {
    /// Whether the input was converted to UTF-8, in which case its values are text regardless of the flags.
    pub(super) is_text: bool,
    /// Whether lines end with only `\r`.
    has_cr_line_ends: bool,
    /// A note about bytes that remain in the values but that `--text` would clean up.
    pub(super) warning: Option<&'static str>,
}

/// A message from the reader thread.
pub(super) enum InputMessage {
    /// The detected properties of the input. This is always the first message.
    Opened(InputProperties),
    /// The next chunk of input: a buffer and the number of valid bytes in it.
    Bytes(Vec<u8>, usize),
}

/// An input that a background thread reads.
pub(super) struct Input {
    /// Receives the chunks of the input. The channel closes at the end of the input.
    #[expect(clippy::disallowed_types, reason = "ordinary threads, not shards")]
    pub(super) chunks: mpsc::Receiver<io::Result<InputMessage>>,
    /// Returns used buffers to the reader thread for reuse.
    pub(super) recycled: SyncSender<Vec<u8>>,
}

/// The state that the reader thread shares with the command.
#[derive(Clone, Debug, Default)]
pub(super) struct InputSharedState {
    /// Set when a signal is received. Once it is set, the reader thread reports an error instead of a normal end of
    /// input, because the last line may be incomplete.
    pub(super) interrupted: Arc<AtomicBool>,
    /// Total bytes read from all inputs, before decompression and decoding.
    pub(super) bytes_read: Arc<AtomicU64>,
}

impl Input {
    /// Starts a thread that reads `source`.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(
        source: InputSource,
        layout: LineFormat,
        shared: InputSharedState,
    ) -> io::Result<Self> {
        let (piece, chunks) = sync_channel(READ_AHEAD_CHUNKS_MAX);
        let (recycled, buffers) = sync_channel(READ_AHEAD_CHUNKS_MAX);
        let read = move || {
            if let Err(error) = read(&source, &layout, &shared, &piece, &buffers) {
                // The send fails only if the command has already ended.
                piece.send(Err(error)).ok();
            }
        };
        std::thread::Builder::new().name("input".to_owned()).spawn(read)?;
        Ok(Self { chunks, recycled })
    }
}

#[expect(clippy::disallowed_types, reason = "an ordinary thread, not a shard")]
fn read(
    source: &InputSource,
    layout: &LineFormat,
    shared: &InputSharedState,
    pieces: &SyncSender<io::Result<InputMessage>>,
    buffers: &mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let file = source.open()?;
    let is_file = file.metadata()?.is_file();
    let counted = CountingReader { file, bytes_read: Arc::clone(&shared.bytes_read) };
    let (nature, mut input) = open(Box::new(counted), is_file, layout)?;
    let mut is_wanted = pieces.send(Ok(InputMessage::Opened(nature))).is_ok();
    while is_wanted {
        if shared.interrupted.load(Ordering::Relaxed) {
            return Err(io::Error::other("interrupted"));
        }
        let mut buffer = buffers.try_recv().unwrap_or_else(|_| vec![0; READ_BYTES]);
        let count = input.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        if nature.has_cr_line_ends {
            buffer[..count]
                .iter_mut()
                .filter(|byte| **byte == b'\r')
                .for_each(|byte| *byte = b'\n');
        }
        is_wanted = pieces.send(Ok(InputMessage::Bytes(buffer, count))).is_ok();
    }
    Ok(())
}

/// Checks that the start of a regular file can be read according to `layout`.
///
/// # Errors
/// Returns an error with the cause and a remedy if the file cannot be read according to `layout`.
pub(super) fn check(source: &InputSource, layout: &LineFormat) -> io::Result<()> {
    open(Box::new(source.open()?), true, layout).map(|_| ())
}

/// Detects the format of `input`, and wraps it in a stream that decompresses and decodes it. For a file, examines the
/// first [`HEAD_BYTES`]. For a pipe, examines only the bytes that are available, so that a slow pipe is not delayed.
fn open(
    mut input: Stream,
    is_file: bool,
    layout: &LineFormat,
) -> io::Result<(InputProperties, Stream)> {
    let mut nature = InputProperties::default();
    if layout.charset == Some(Charset::Bytes) {
        return Ok((nature, input));
    }
    let head = peek(&mut input, is_file)?;
    reject_unsupported_format(&head)?;
    input = decompress::unpack(&head, input)?;
    let head = peek(&mut input, is_file)?;
    reject_unsupported_format(&head)?;
    let named = match layout.charset {
        Some(Charset::Named(encoding)) => Some(encoding),
        _ => None,
    };
    let (mut input, encoding) = charset::to_utf8(&head, input, named)?;
    nature.is_text = encoding != UTF_8;
    let head = peek(&mut input, is_file)?;
    let is_wide = named.is_none() && !nature.is_text && charset::has_wide_line_ending(&head);
    if is_wide && layout.is_text() {
        return Err(io::Error::other(format!("it {}; {UTF16_HINT}", charset::UTF16_PROBLEM)));
    }
    let mut returns = memchr::memchr_iter(b'\r', &head);
    let has_lone_returns =
        !head.contains(&b'\n') && returns.next().is_some_and(|at| at + 1 < head.len());
    if layout.interprets() || nature.is_text {
        nature.has_cr_line_ends = has_lone_returns;
        check_lines(&head, if has_lone_returns { b'\r' } else { b'\n' }, layout)?;
    }
    if !layout.is_text() && !nature.is_text {
        nature.warning = if head.starts_with(BYTE_ORDER_MARK) && !layout.interprets() {
            Some(
                "starts with a byte order mark, which is kept in the first value; --text removes \
                 it",
            )
        } else if is_wide && !layout.interprets() {
            Some(
                "may be UTF-16, and its values are stored unchanged; --encoding utf-16le or \
                 utf-16be converts it",
            )
        } else if has_lone_returns && !layout.interprets() {
            Some("uses only carriage returns as line endings; --text splits lines at them")
        } else if memchr::memmem::find(&head, b"\r\n").is_some() {
            Some(
                "has Windows line endings, so the values keep the carriage return; --text removes it",
            )
        } else if is_legacy_text(&head) {
            Some(
                "is not UTF-8, and its values are stored unchanged; --text --encoding windows-1252 converts Latin-1",
            )
        } else {
            None
        };
    }
    Ok((nature, input))
}

/// Rejects unsupported archive and compression formats, which would be split into meaningless lines.
fn reject_unsupported_format(head: &[u8]) -> io::Result<()> {
    let Some((what, command)) = decompress::foreign(head) else { return Ok(()) };
    Err(io::Error::other(format!(
        "it is {what}; unpack it first: `{command} FILE | pyralog produce LOG` (--encoding none stores its bytes)"
    )))
}

/// Returns the first bytes of `input` without consuming them.
fn peek(input: &mut Stream, is_file: bool) -> io::Result<Vec<u8>> {
    let mut head = vec![0; HEAD_BYTES];
    let mut len = 0;
    while len < head.len() {
        let count = input.read(&mut head[len..])?;
        len += count;
        if count == 0 || !(is_file || may_become_mark(&head[..len])) {
            break;
        }
    }
    head.truncate(len);
    let rest = std::mem::replace(input, Box::new(io::empty()));
    *input = Box::new(Cursor::new(head.clone()).chain(rest));
    Ok(head)
}

/// Returns whether `head` is an incomplete prefix of a magic number or a byte order mark.
fn may_become_mark(head: &[u8]) -> bool {
    let marks = [decompress::GZIP, decompress::ZSTD, BYTE_ORDER_MARK, b"\xff\xfe", b"\xfe\xff"];
    marks.iter().any(|mark| head.len() < mark.len() && mark.starts_with(head))
}

/// Fails if a complete line in `head` has the wrong encoding. The last line may be incomplete, so it is checked later,
/// when it is sent.
fn check_lines(head: &[u8], end: u8, layout: &LineFormat) -> io::Result<()> {
    let mut start = 0;
    for (number, at) in (1..).zip(memchr::memchr_iter(end, head)) {
        layout
            .check_encoding(&head[start..at])
            .map_err(|problem| io::Error::other(format!("line {number}: {problem}")))?;
        start = at + 1;
    }
    Ok(())
}

/// Returns whether `head` is text in an encoding other than UTF-8. A truncated character at the end is ignored.
fn is_legacy_text(head: &[u8]) -> bool {
    let is_text = |byte: &u8| *byte >= b' ' || matches!(byte, b'\t'..=b'\r' | 0x1b);
    std::str::from_utf8(head).is_err_and(|error| error.error_len().is_some())
        && head.iter().all(is_text)
}

/// A file reader that counts bytes for the progress bar. Reads block even if another program that shares the pipe or
/// terminal, such as `ssh`, has made it non-blocking.
struct CountingReader {
    file: File,
    bytes_read: Arc<AtomicU64>,
}

impl Read for CountingReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.file.read(into) {
                Ok(count) => {
                    self.bytes_read.fetch_add(count as u64, Ordering::Relaxed);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    pause(EMPTY_PIPE_BACKOFF);
                }
                Err(error) => return Err(error),
            }
        }
    }
}
