//! The encoding of values. A *cell* is one encoded value, and rows and keys are sequences of cells.
//!
//! Cells delimit themselves, and their byte order is the order of their values. An index key is therefore a concatenation of
//! a row's cells, and equal values have equal bytes. Intervals and plain numerics are exceptions: see [`key`]. The cells of vectors and
//! tensors have no useful order.
//!
//! | first byte | rest | value |
//! |---|---|---|
//! | `01` | | null |
//! | `20` + n, or `20` - n if negative | the n low bytes, big-endian | an integer, which also represents all other fixed-size types |
//! | `38` | 16 bytes of length, 4 of months, 4 of days | an interval |
//! | `39` | the cell of the high 16 bytes, the low 16 bytes, 1 byte of scale | a `numeric` without a declared scale |
//! | `40` | the bytes, with `00` as `01 01` and `01` as `01 02`; then `00` | text or binary data |
//! | `41` | 4 bytes of length, the encoded value | a vector or a tensor |
//! | `F8` | 4 bytes | the id of a table or index; every key begins with one |
//! | `F9` | 8 bytes | a position, such as an offset |

use std::borrow::Cow;
use std::ops::Range;

use datafusion::arrow::datatypes::{IntervalMonthDayNano, i256};
use pyralog_values::time::{canonical_interval, interval_length, interval_of_length};

/// Reference-counted bytes.
pub(crate) type Bytes = fjall::Slice;

/// A half-open range of keys.
pub(crate) type KeyRange = Range<Vec<u8>>;

pub(crate) const NULL: &[u8] = &[0x01];
const ZERO: u8 = 0x20;
const INTERVAL: u8 = 0x38;
const NUMERIC: u8 = 0x39;
const TEXT: u8 = 0x40;
const TENSOR: u8 = 0x41;
const ID: u8 = 0xF8;
const POSITION: u8 = 0xF9;

/// A byte above the first byte of every cell, and above every byte of UTF-8.
pub(crate) const AFTER: u8 = 0xFF;

/// The id of a table or index, which is the prefix of its keys.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
pub(crate) struct StorageId(pub(crate) u32);

impl StorageId {
    /// The definitions of tables and schema categories.
    pub(crate) const CATALOG: Self = Self(0);
    /// The last reserved value of each sequence.
    pub(crate) const SEQUENCES: Self = Self(1);
    /// The ids of dropped tables and indexes whose keys still exist.
    pub(crate) const GARBAGE: Self = Self(2);
    /// Change events that have not reached their feed, by position.
    pub(crate) const OUTBOX: Self = Self(3);
    /// Change events of an open transaction. Its commit moves them to [`Self::OUTBOX`].
    pub(crate) const NEW_EVENTS: Self = Self(4);
    /// For each scheduled job, the time up to which it has run.
    pub(crate) const JOBS: Self = Self(5);
    /// The keys of rows that a transaction has read with `FOR SHARE`. It deletes them here, so only the history has them.
    pub(crate) const SHARED_LOCKS: Self = Self(6);
    /// The lowest id of a table or index.
    pub(crate) const FIRST_TABLE: Self = Self(16);
    /// Local only: the previous values of changed keys, by storage id and offset. Local ids are the highest, so that a sorted
    /// ingestion writes them last.
    pub(crate) const UNDO: Self = Self(u32::MAX - 2);
    /// Local only: the time of each commit, by offset.
    pub(crate) const COMMITS: Self = Self(u32::MAX - 1);
    /// Local only: the progress of the store.
    pub(crate) const PROGRESS: Self = Self(u32::MAX);

    /// The length of an id in a key.
    pub(crate) const BYTES: usize = 5;

    /// Returns the id with which a key begins.
    pub(crate) fn of(key: &[u8]) -> Option<Self> {
        let (&[ID, id @ ..], _) = key.split_first_chunk::<5>()? else { return None };
        Some(Self(u32::from_be_bytes(id)))
    }

    pub(crate) fn key(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(32);
        self.push(&mut key);
        key
    }

    pub(crate) fn push(self, out: &mut Vec<u8>) {
        out.push(ID);
        out.extend_from_slice(&self.0.to_be_bytes());
    }

    pub(crate) fn range(self) -> KeyRange {
        with_prefix(self.key())
    }
}

/// Returns the range of the keys that begin with these cells.
pub(crate) fn with_prefix(prefix: Vec<u8>) -> KeyRange {
    let end = [&prefix[..], &[AFTER]].concat();
    prefix..end
}

pub(crate) fn contains(range: &KeyRange, key: &[u8]) -> bool {
    range.start[..] <= *key && *key < range.end[..]
}

/// Appends a position to a key.
pub(crate) fn at(mut key: Vec<u8>, position: u64) -> Vec<u8> {
    key.push(POSITION);
    key.extend_from_slice(&position.to_be_bytes());
    key
}

/// Returns the position with which a key ends.
pub(crate) fn position(key: &[u8]) -> u64 {
    key.last_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Returns whether a cell holds a user's value, instead of an id or a position.
pub(crate) fn is_value(cell: &[u8]) -> bool {
    cell[0] < ID
}

#[inline]
pub(crate) fn push_integer(out: &mut Vec<u8>, value: i128) {
    let magnitude = if value < 0 { !value | 1 } else { value };
    let len = u8::try_from(16 - magnitude.leading_zeros() / 8).expect("it is at most 16");
    out.push(if value < 0 { ZERO - len } else { ZERO + len });
    // Copying a fixed length is several times as fast.
    let end = out.len() + usize::from(len);
    out.extend_from_slice(&value.wrapping_shl(8 * u32::from(16 - len)).to_be_bytes());
    out.truncate(end);
}

/// Decodes an integer. Returns `None` for null.
pub(crate) fn integer(cell: &[u8]) -> Option<i128> {
    let (&tag, bytes) = cell.split_first().filter(|_| cell != NULL)?;
    Some(bytes.iter().fold(-i128::from(tag < ZERO), |value, byte| value << 8 | i128::from(*byte)))
}

pub(crate) fn push_interval(out: &mut Vec<u8>, interval: IntervalMonthDayNano) {
    out.push(INTERVAL);
    out.extend((interval_length(interval) ^ i128::MIN).to_be_bytes());
    out.extend([interval.months, interval.days].into_iter().flat_map(i32::to_be_bytes));
}

/// Decodes an interval. Returns `None` for null.
pub(crate) fn interval(cell: &[u8]) -> Option<IntervalMonthDayNano> {
    let (length, parts) = cell.strip_prefix(&[INTERVAL])?.split_first_chunk()?;
    let [months, days] =
        [parts.first_chunk()?, parts.last_chunk()?].map(|it| i32::from_be_bytes(*it));
    Some(interval_of_length(i128::from_be_bytes(*length) ^ i128::MIN, months, days))
}

pub(crate) fn push_numeric(out: &mut Vec<u8>, (value, scale): (i256, u8)) {
    let (low, high) = value.to_parts();
    out.push(NUMERIC);
    push_integer(out, high);
    out.extend(low.to_be_bytes());
    out.push(scale);
}

/// Decodes the value and the scale of a plain numeric. Returns `None` for null.
pub(crate) fn numeric(cell: &[u8]) -> Option<(i256, u8)> {
    let [NUMERIC, value @ .., scale] = cell else { return None };
    let (high, low) = value.split_last_chunk()?;
    Some((i256::from_parts(u128::from_be_bytes(*low), integer(high)?), *scale))
}

/// Returns a cell as a key has it. Equal values, such as `1 day` and `24 hours` or `1.5` and `1.50`, differ only in a row.
#[inline]
pub(crate) fn key(cell: &[u8]) -> Cow<'_, [u8]> {
    let mut key = Vec::new();
    match cell {
        [value @ .., 1..=u8::MAX] if cell[0] == NUMERIC => key.extend(value.iter().chain(&[0])),
        _ if let Some(it) = interval(cell) => {
            push_interval(&mut key, canonical_interval(interval_length(it)));
        }
        _ => return cell.into(),
    }
    key.into()
}

/// Returns the cell of a text without its trailing blanks.
pub(crate) fn trimmed(cell: &[u8]) -> Cow<'_, [u8]> {
    let [text @ .., b' ', 0] = cell else { return cell.into() };
    let len = text.iter().rposition(|it| *it != b' ').map_or(0, |last| last + 1);
    [&text[..len], &[0]].concat().into()
}

/// Returns the range of the keys that continue the last cell of `prefix`, which is text, with a blank.
pub(crate) fn with_blank(prefix: &[u8]) -> KeyRange {
    let continued = |byte| [&prefix[..prefix.len() - 1], &[byte]].concat();
    continued(b' ')..continued(b' ' + 1)
}

pub(crate) fn push_bytes(out: &mut Vec<u8>, mut bytes: &[u8]) {
    out.push(TEXT);
    while let Some(at) = memchr::memchr2(0, 1, bytes) {
        out.extend_from_slice(&bytes[..at]);
        out.extend_from_slice(&[1, bytes[at] + 1]);
        bytes = &bytes[at + 1..];
    }
    out.extend_from_slice(bytes);
    out.push(0);
}

/// Decodes text or binary data. Returns `None` for null.
pub(crate) fn bytes(cell: &[u8]) -> Option<Cow<'_, [u8]>> {
    let [TEXT, escaped @ .., 0] = cell else { return None };
    if memchr::memchr(1, escaped).is_none() {
        return Some(escaped.into());
    }
    let mut rest = escaped.iter().copied();
    let unescape = || match rest.next()? {
        1 => rest.next().map(|byte| byte.wrapping_sub(1)),
        byte => Some(byte),
    };
    Some(std::iter::from_fn(unescape).collect())
}

/// Decodes text. Returns `None` for null, and for invalid UTF-8.
#[inline]
pub(crate) fn text(cell: &[u8]) -> Option<Cow<'_, str>> {
    match bytes(cell)? {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
    }
}

/// Appends an encoded vector or tensor. Escaping its bytes would make a scan several times slower.
pub(crate) fn push_tensor(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(TENSOR);
    out.extend(u32::try_from(bytes.len()).expect("a tensor has at most 512 MiB").to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Returns an encoded vector or tensor, or `None` for null.
pub(crate) fn tensor(cell: &[u8]) -> Option<&[u8]> {
    cell.strip_prefix(&[TENSOR])?.get(4..)
}

/// Splits a row or key into its cells. It ends before an incomplete cell.
pub(crate) fn cells(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = match *rest.first()? {
            0x01 => 1,
            tag @ 0x10..=0x30 => 1 + usize::from(tag.abs_diff(ZERO)),
            INTERVAL => 25,
            NUMERIC => 19 + usize::from(rest.get(1)?.abs_diff(ZERO)),
            TEXT => memchr::memchr(0, rest)? + 1,
            TENSOR => 5 + u32::from_be_bytes(*rest[1..].first_chunk()?) as usize,
            ID => 5,
            POSITION => 9,
            _ => return None,
        };
        rest.split_off(..len)
    })
}

/// Returns a cell of a row. A row lacks the cells of the columns that were added after it was written, and these are null.
pub(crate) fn cell(row: &[u8], slot: usize) -> &[u8] {
    cells(row).nth(slot).unwrap_or(NULL)
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    fn encode(number: i128, text: &[u8]) -> Vec<u8> {
        let mut key = Vec::new();
        push_bytes(&mut key, text);
        push_integer(&mut key, number);
        key
    }

    quickcheck! {
        fn keys_decode_and_sort_like_their_values(values: Vec<(i64, u8, Vec<u8>)>) -> bool {
            let values = values.into_iter().map(|(number, shift, text)| {
                let text: Vec<u8> = text.into_iter().take(2).map(|byte| byte % 3).collect();
                (text, (i128::from(number) << 64) >> (shift % 128))
            });
            let mut values: Vec<_> = values.collect();
            let mut keys: Vec<_> = values.iter().map(|(text, number)| encode(*number, text)).collect();
            values.sort();
            keys.sort();
            let decoded = keys.iter().map(|key| (bytes(cell(key, 0)).unwrap().to_vec(), integer(cell(key, 1)).unwrap()));
            decoded.eq(values)
        }
    }

    #[test]
    fn the_format_is_stable() {
        assert_eq!(encode(-257, b"a\0"), [0x40, b'a', 1, 1, 0, 0x1e, 0xfe, 0xff]);
        assert_eq!(at(StorageId(16).key(), 2), [0xf8, 0, 0, 0, 16, 0xf9, 0, 0, 0, 0, 0, 0, 0, 2]);
    }
}
