//! Parses commands, which are encoded as RESP arrays, into their words (the name and the arguments).

use std::ops::Range;

use pyralog_wire::resp::integer;

use crate::limits::{STRANGER_WORD_BYTES_MAX, TRANSFER_BYTES_MAX, WORDS_MAX};

/// The maximum number of words in a command from an unauthenticated client, as in Redis.
const UNAUTHENTICATED_WORDS_MAX: usize = 10;
/// The size of the shortest encoded word: `$0` and two line endings.
const WORD_BYTES_MIN: usize = 6;

/// The reason why no command could be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandParseError {
    /// The command is incomplete. It needs at least this many bytes in total.
    Incomplete(usize),
    /// The input violates the protocol for the given reason, so the connection is unusable.
    Protocol(String),
    /// The command exceeds [`TRANSFER_BYTES_MAX`].
    TooLarge,
}

/// The context of a Redis connection, which precedes the commands in a request payload. A header
/// also shows that the sender can [download](crate::transfers) a reply.
///
/// ```text
/// 0 '#' | 1 flags u8: 1 = tracks_reads, 2 = is_noloop | 2 tracker u64
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// The id of the connection's mailbox for client tracking, or 0.
    pub tracker: u64,
    /// Whether the tracker is notified when a key that the commands read is changed.
    pub tracks_reads: bool,
    /// Whether the tracker is not notified of the changes that the commands make.
    pub is_noloop: bool,
}

impl RequestHeader {
    /// The size of an encoded header.
    pub const BYTES: usize = 10;

    /// Appends the encoded header to `payload`.
    pub fn write(self, payload: &mut Vec<u8>) {
        payload.extend([b'#', u8::from(self.tracks_reads) | u8::from(self.is_noloop) << 1]);
        payload.extend(self.tracker.to_le_bytes());
    }

    /// Removes the header from a payload, if the payload has one.
    pub(crate) fn split_off(payload: &mut &[u8]) -> Option<Self> {
        let [b'#', flags, rest @ ..] = *payload else { return None };
        let (tracker, rest) = rest.split_first_chunk()?;
        *payload = rest;
        let tracker = u64::from_le_bytes(*tracker);
        Some(Self { tracker, tracks_reads: flags & 1 > 0, is_noloop: flags & 2 > 0 })
    }
}

/// Parses the command at the start of `input`, which is encoded as a RESP array. Returns its length in bytes. The
/// command may be empty.
///
/// # Errors
/// Fails if the command is incomplete, malformed or too large.
pub fn read<'i>(
    input: &'i [u8],
    words: &mut Vec<&'i [u8]>,
    is_stranger: bool,
) -> Result<usize, CommandParseError> {
    words.clear();
    read_appending(input, words, is_stranger)
}

/// Parses up to `most` commands, and stops at the first incomplete or empty command. Returns each command's range in
/// `words` and its end offset in `input`.
pub(crate) fn read_all<'i>(
    input: &'i [u8],
    words: &mut Vec<&'i [u8]>,
    most: usize,
) -> Vec<(Range<usize>, usize)> {
    let (mut all, mut at) = (Vec::with_capacity((input.len() / 32).clamp(1, most)), 0);
    while at < input.len() && all.len() < most {
        let first = words.len();
        match read_appending(&input[at..], words, false) {
            Ok(len) if words.len() > first => at += len,
            _ => break,
        }
        all.push((first..words.len(), at));
    }
    all
}

/// Parses a command and appends its words to `words`.
fn read_appending<'i>(
    input: &'i [u8],
    words: &mut Vec<&'i [u8]>,
    is_stranger: bool,
) -> Result<usize, CommandParseError> {
    let broken = |problem: &str| Err(CommandParseError::Protocol(problem.to_owned()));
    let (count, mut at) = length(input, 0, b'*')?;
    let count = match count.map(|count| usize::try_from(count).unwrap_or(0)) {
        Some(count) if is_stranger && count > UNAUTHENTICATED_WORDS_MAX => {
            return broken("unauthenticated multibulk length");
        }
        Some(count @ ..=WORDS_MAX) => count,
        _ => return broken("invalid multibulk length"),
    };
    for left in (0..count).rev() {
        let short = |len: usize| CommandParseError::Incomplete(len + left * WORD_BYTES_MIN);
        let (len, start) = length(input, at, b'$').map_err(|unread| match unread {
            CommandParseError::Incomplete(len) => short(len),
            broken => broken,
        })?;
        let Some(len) = len.and_then(|len| usize::try_from(len).ok()) else {
            return broken("invalid bulk length");
        };
        if is_stranger && len > STRANGER_WORD_BYTES_MAX {
            return broken("unauthenticated bulk length");
        }
        at = start.saturating_add(len).saturating_add(2);
        if at.saturating_add(left * WORD_BYTES_MIN) > TRANSFER_BYTES_MAX {
            return Err(CommandParseError::TooLarge);
        }
        if at > input.len() {
            return Err(short(at));
        }
        words.push(&input[start..at - 2]);
    }
    Ok(at)
}

/// Parses the number in the line at offset `at`. Returns it with the offset of the next line.
#[inline]
fn length(input: &[u8], at: usize, kind: u8) -> Result<(Option<i64>, usize), CommandParseError> {
    let digit = |byte: u8| i64::from(byte - b'0');
    let (number, len) = match input[at..] {
        [first, ..] if first != kind => return any_length(input, at, kind),
        [_, a @ b'0'..=b'9', b'\r', _, ..] => (digit(a), 4),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, ..] => (10 * digit(a) + digit(b), 5),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _, ..] => {
            (100 * digit(a) + 10 * digit(b) + digit(c), 6)
        }
        _ => return any_length(input, at, kind),
    };
    Ok((Some(number), at + len))
}

#[cold]
fn any_length(
    input: &[u8],
    at: usize,
    kind: u8,
) -> Result<(Option<i64>, usize), CommandParseError> {
    let line = &input[at..];
    if let Some(found) = line.first().filter(|found| **found != kind) {
        let (kind, found) = (char::from(kind), found.escape_ascii());
        return Err(CommandParseError::Protocol(format!("expected '{kind}', got '{found}'")));
    }
    // The line of a valid number is never longer than 24 bytes.
    match line.iter().take(24).position(|byte| *byte == b'\r') {
        Some(end) if end + 2 <= line.len() => Ok((integer(&line[1..end]), at + end + 2)),
        None if line.len() >= 24 => Ok((None, at)),
        _ => Err(CommandParseError::Incomplete(input.len() + 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_beginning_of_a_command_asks_for_more_than_it_has() {
        let command = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\na\r\nb\r\n";
        let mut words = Vec::new();
        for len in 0..command.len() {
            let Err(CommandParseError::Incomplete(least)) =
                read(&command[..len], &mut words, false)
            else {
                panic!("{len}")
            };
            assert!(len < least && least <= command.len(), "{len}: {least}");
        }
        assert_eq!(read(command, &mut words, false), Ok(command.len()));
        assert_eq!(words, [&b"SET"[..], b"", b"a\r\nb"]);
    }
}
