//! The commands and replies of key-value spaces, encoded in the Redis protocol (RESP). They are also the payloads of
//! [`AskSpace`](crate::message::AskSpace).

use std::borrow::Cow;

/// The key of the record that marks the deletion of all keys in a partition.
pub const FLUSH_KEY: &[u8] = b"\xFFf";

/// The header of a record that repeats the current value of its key, and is therefore not a change.
pub const COPY_HEADER: &str = "copy";

/// The key prefix of records that hold collection elements.
pub const ELEMENT: &[u8] = b"\xFFe";

/// The escape prefix for a user key that starts with the byte `FF`. The escape is needed because the reserved record
/// keys also start with that byte.
const ESCAPE: &[u8] = b"\xFFk";

/// The number of hash slots over which keys are distributed. Each partition of a space owns a contiguous range of
/// slots.
pub const SLOTS: u32 = 16_384;

/// The number of low bits in a scan cursor that hold the position within a partition. The bits above them hold the
/// partition number.
pub const CURSOR_BITS: u32 = 41;

/// The maximum nesting depth of lists in a reply.
pub const DEPTH_MAX: usize = 64;

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A null value.
    Null,
    /// A simple string, such as `OK`.
    Status(String),
    /// An error, which consists of an uppercase code and a message.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string, which may contain any bytes.
    Bytes(Vec<u8>),
    /// An array of replies.
    List(Vec<Reply>),
}

impl Reply {
    /// Removes the first reply from `bytes` and parses it. Returns `None` if `bytes` does not start with a complete
    /// reply.
    pub fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::read_within(bytes, DEPTH_MAX)
    }

    fn read_within(bytes: &mut &[u8], depth: usize) -> Option<Self> {
        let (kind, line) = read_line(bytes)?;
        let text = || String::from_utf8_lossy(line).into_owned();
        Some(match (kind, integer(line)) {
            (b'+', _) => Self::Status(text()),
            (b'-', _) => Self::Error(text()),
            (b':', Some(number)) => Self::Integer(number),
            (b'$' | b'*', Some(-1)) => Self::Null,
            (b'$', Some(len)) => {
                let value = bytes.split_off(..usize::try_from(len).ok()?)?;
                bytes.split_off(..2)?;
                Self::Bytes(value.to_vec())
            }
            (b'*', Some(len @ 0..)) => {
                let depth = depth.checked_sub(1)?;
                Self::List(
                    (0..len).map(|_| Self::read_within(bytes, depth)).collect::<Option<_>>()?,
                )
            }
            _ => return None,
        })
    }
}

/// Removes one line from `bytes`. Returns its type byte and the rest of the line without the line ending.
pub fn read_line<'b>(bytes: &mut &'b [u8]) -> Option<(u8, &'b [u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\r')?;
    let (kind, line) = bytes.split_off(..end + 2)?[..end].split_first()?;
    Some((*kind, line))
}

/// Parses an integer in canonical form, which has no `+`, no leading zero and no whitespace.
#[must_use]
#[inline]
pub fn integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    if !matches!(digits, [b'1'..=b'9', ..]) {
        return (text == b"0").then_some(0);
    }
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// Appends a line with a type byte and a length, such as `*3`.
#[inline]
pub fn write_length(out: &mut Vec<u8>, kind: u8, len: usize) {
    let (mut line, mut at, mut rest) = (*b"                     \r\n", 21, len);
    loop {
        at -= 1;
        line[at] = b"0123456789"[rest % 10];
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    line[at - 1] = kind;
    out.extend_from_slice(&line[at - 1..]);
}

/// Appends `bytes` as a bulk string.
#[inline]
pub fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 16);
    write_length(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a command: its name and its arguments.
pub fn write_command(out: &mut Vec<u8>, words: &[impl AsRef<[u8]>]) {
    write_length(out, b'*', words.len());
    for word in words {
        write_bytes(out, word.as_ref());
    }
}

/// Returns the hash slot of a key, which is derived from the key's CRC-16/XMODEM. If the key has a non-empty hash tag
/// between its first `{` and the next `}`, only that tag is hashed.
#[must_use]
pub fn slot(key: &[u8]) -> u32 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == b'}').filter(|len| *len > 0)?])
    });
    let crc = tag.unwrap_or(key).iter().fold(0_u16, |crc, byte| {
        let mixed = crc >> 8 ^ u16::from(*byte);
        let mixed = mixed ^ mixed >> 4;
        crc << 8 ^ mixed << 12 ^ mixed << 5 ^ mixed
    });
    u32::from(crc) % SLOTS
}

/// Returns the partition that owns `key` in a space with `partitions` partitions.
#[must_use]
#[inline]
pub fn partition_of(key: &[u8], partitions: u32) -> u32 {
    if partitions == 1 { 0 } else { slot(key) * partitions / SLOTS }
}

/// Returns the partition in which a scan continues at `cursor`.
#[must_use]
pub fn partition_of_cursor(cursor: u64) -> u32 {
    u32::try_from(cursor >> CURSOR_BITS).unwrap_or(u32::MAX)
}

/// Returns the record key under which `key` is stored in the log of its space. A UTF-8 key is unchanged.
#[must_use]
#[inline]
pub fn record_key(key: &[u8]) -> Cow<'_, [u8]> {
    if key.starts_with(&ESCAPE[..1]) { [ESCAPE, key].concat().into() } else { key.into() }
}

/// Returns the key that a record key refers to, or `None` for a collection element and for [`FLUSH_KEY`].
#[must_use]
pub fn key_of_record(key: &[u8]) -> Option<&[u8]> {
    if key.starts_with(&ESCAPE[..1]) { key.strip_prefix(ESCAPE) } else { Some(key) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_that_clients_of_a_cluster_compute() {
        assert_eq!(slot(b"123456789"), 0x31C3);
        assert_eq!(slot(b"a{123456789}b}"), 0x31C3);
        assert_ne!(slot(b"{}{123456789}"), 0x31C3);
    }

    #[test]
    fn a_number_has_one_form() {
        assert_eq!(integer(b"-9223372036854775808"), Some(i64::MIN));
        for text in ["", "-", "-0", "01", "+1", " 1", "1 ", "9223372036854775808"] {
            assert_eq!(integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn a_reply_is_read_only_when_it_is_whole() {
        let bytes = b"*4\r\n+OK\r\n:-7\r\n$-1\r\n$3\r\na\r\n\r\n";
        let parts = [Reply::Status("OK".into()), Reply::Integer(-7), Reply::Null];
        let parts = [&parts[..], &[Reply::Bytes(b"a\r\n".to_vec())]].concat();
        assert_eq!(Reply::read(&mut &bytes[..]), Some(Reply::List(parts)));
        assert!((0..bytes.len()).all(|len| Reply::read(&mut &bytes[..len]).is_none()));
        assert_eq!(Reply::read(&mut "*1\r\n".repeat(100_000).as_bytes()), None);
    }
}
