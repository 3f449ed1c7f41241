//! Reading the record batches of Kafka, which a batch of ours may have as its body.
//!
//! ```text
//! batch   0 offset i64 | 8 length i32 | 12 leader epoch i32 | 16 format = 2 | 17 CRC32C of all that follows u32
//!         21 attributes i16 | 23 last offset delta i32 | 27 first time i64 | 35 greatest time i64
//!         43 producer i64 | 51 its epoch i16 | 53 first sequence i32 | 57 records i32 | 61 records
//! record  length | attributes i8 | time delta | offset delta | key | value | number of headers | name and value of each
//! ```
//!
//! The numbers of a record are varints in zigzag order; -1 is the length of what is null. Times are milliseconds, ours are
//! microseconds.

mod compression;
mod stored;

use std::{fmt, io};

use super::{Codec, Record};
use crate::ids::Timestamp;
use crate::limits::HEADERS_PER_RECORD_MAX;
use compression::Compression;
pub use stored::{Packing, to_columns};

/// Length of the header of a batch.
pub const HEADER_BYTES: usize = 61;
/// What the length of a batch does not count.
pub const PREFIX_BYTES: usize = 12;
/// Where a batch says its format: behind all that a server fills in.
pub const FORMAT_AT: usize = 16;
/// The format since Kafka 0.11.
pub const FORMAT: u8 = 2;
/// Where a batch has its checksum.
pub const CRC_AT: usize = 17;
/// Where the bytes begin that the checksum covers.
pub const ATTRIBUTES_AT: usize = 21;

// Attributes.
const CODEC: i16 = 7;
const APPEND_TIME: i16 = 8;
const TRANSACTIONAL: i16 = 16;
const CONTROL: i16 = 32;

/// Why records of Kafka cannot be read or kept.
#[derive(Debug)]
pub enum BadRecords {
    /// The bytes changed on the way, or are no batch.
    Corrupt(String),
    /// The batch is sound, and breaks a rule.
    Invalid(String),
    /// A record or a batch is larger than logs take.
    TooLarge(String),
    /// The codec is unknown.
    Compression,
    /// Before Kafka 0.11.
    OldFormat,
}

impl fmt::Display for BadRecords {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Corrupt(problem) => write!(formatter, "the batch is corrupt: {problem}"),
            Self::Invalid(problem) | Self::TooLarge(problem) => formatter.write_str(problem),
            Self::Compression => formatter.write_str("the batch names an unknown codec"),
            Self::OldFormat => formatter
                .write_str("the batch has a format from before Kafka 0.11: use a newer client"),
        }
    }
}

impl std::error::Error for BadRecords {}

/// What a producer says of a batch that it may send again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// Not negative.
    pub id: i64,
    /// Raised when another program takes the id over.
    pub epoch: i16,
    /// Sequence number of the first record. It begins again at 0 behind the largest `i32`.
    pub first_sequence: i32,
}

/// One batch of Kafka. Invariant: it has a header of format 2, and is as long as that says.
#[derive(Clone, Copy, Debug)]
pub struct KafkaBatch<'a>(&'a [u8]);

impl<'a> KafkaBatch<'a> {
    /// The batch that `bytes` is. Looks at the header only.
    ///
    /// # Errors
    /// If it is none, or one of an older format.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BadRecords> {
        if bytes.get(FORMAT_AT).is_some_and(|format| *format < FORMAT) {
            return Err(BadRecords::OldFormat);
        }
        if bytes.len() < HEADER_BYTES || bytes[FORMAT_AT] != FORMAT {
            return Err(corrupt("it has no header of format 2"));
        }
        let batch = Self(bytes);
        let len = usize::try_from(i32::from_be_bytes(batch.field(8)));
        if len != Ok(bytes.len() - PREFIX_BYTES) {
            return Err(corrupt("it is not as long as it says"));
        }
        Ok(batch)
    }

    /// Returns the checksum, after one pass over the bytes.
    ///
    /// # Errors
    /// If it does not match.
    pub fn verify(&self) -> Result<u32, BadRecords> {
        let crc = u32::from_be_bytes(self.field(CRC_AT));
        let is_sound = crc32c::crc32c(&self.0[ATTRIBUTES_AT..]) == crc;
        if is_sound { Ok(crc) } else { Err(corrupt("its checksum does not match")) }
    }

    /// The offset from which those of its records count.
    #[must_use]
    pub fn base_offset(&self) -> i64 {
        i64::from_be_bytes(self.field(0))
    }

    /// By how much its last offset is above the base.
    #[must_use]
    pub fn last_delta(&self) -> i32 {
        i32::from_be_bytes(self.field(23))
    }

    /// Who sent it, if that producer numbers its records.
    #[must_use]
    pub fn producer(&self) -> Option<Producer> {
        let id = i64::from_be_bytes(self.field(43));
        let (epoch, first) = (self.field(51), self.field(53));
        let (epoch, first_sequence) = (i16::from_be_bytes(epoch), i32::from_be_bytes(first));
        (id >= 0).then_some(Producer { id, epoch, first_sequence })
    }

    /// Whether it belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes() & TRANSACTIONAL != 0
    }

    /// Whether it is the server's own, as the end of a transaction is.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes() & CONTROL != 0
    }

    /// The codec of ours that is as fast as its own, and makes as few bytes.
    #[must_use]
    pub fn codec(&self) -> Codec {
        Compression::of(self.attributes() & CODEC).map_or(Codec::None, Compression::ours)
    }

    /// Hands out each record with its distance from the base offset, or why no log of ours can have it. Compressed records may
    /// become `bytes_max` bytes.
    ///
    /// # Errors
    /// If the records cannot be read, or what `take` says.
    pub fn each<E: From<BadRecords>>(
        &self,
        bytes_max: usize,
        mut take: impl FnMut(i64, Result<&Record<'_>, BadRecords>) -> Result<(), E>,
    ) -> Result<(), E> {
        let compression = Compression::of(self.attributes() & CODEC);
        let records = compression.ok_or(BadRecords::Compression)?;
        let records = records.open(&self.0[HEADER_BYTES..], bytes_max).map_err(not_opened)?;
        let (first_time, greatest) = (self.field(27), self.field(35));
        let first_time = i64::from_be_bytes(first_time);
        let is_stamped = self.attributes() & APPEND_TIME != 0;
        let stamp = is_stamped.then_some(i64::from_be_bytes(greatest));
        let (mut rest, mut headers) = (Fields(&records), Vec::new());
        for _ in 0..i32::from_be_bytes(self.field(57)) {
            let found = rest.record(&mut headers);
            let found = found.ok_or_else(|| corrupt("a record is not as long as it says"))?;
            let time = stamp.unwrap_or(first_time.saturating_add(found.time));
            let create_time = Timestamp::new(time.saturating_mul(1000));
            let record =
                Record { key: found.key, value: found.value, create_time, headers: &headers };
            take(found.delta, found.unfit.map_or(Ok(&record), |unfit| Err(unfit.into())))?;
        }
        if rest.0.is_empty() { Ok(()) } else { Err(corrupt("bytes follow its last record").into()) }
    }

    fn attributes(&self) -> i16 {
        i16::from_be_bytes(self.field(ATTRIBUTES_AT))
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("a batch is as long as its header")
    }
}

fn corrupt(problem: &str) -> BadRecords {
    BadRecords::Corrupt(problem.to_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn not_opened(error: io::Error) -> BadRecords {
    match error.kind() {
        io::ErrorKind::FileTooLarge => BadRecords::TooLarge(error.to_string()),
        _ => BadRecords::Corrupt(error.to_string()),
    }
}

/// A record without its headers; time and offset count from those of its batch.
struct Found<'a> {
    time: i64,
    delta: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    unfit: Option<Unfit>,
}

/// What Kafka allows in headers and our batches do not.
#[derive(Clone, Copy)]
enum Unfit {
    Count(usize),
    Name,
}

impl From<Unfit> for BadRecords {
    fn from(unfit: Unfit) -> Self {
        match unfit {
            Unfit::Count(count) => Self::TooLarge(format!(
                "a record has {count} headers, at most {HEADERS_PER_RECORD_MAX} are taken"
            )),
            Unfit::Name => Self::Invalid("the name of a header is not UTF-8".to_owned()),
        }
    }
}

/// What is left of some records. It is as strict as the strictest client, which will get these very bytes: `None` is a fault.
struct Fields<'a>(&'a [u8]);

#[expect(clippy::inline_always, reason = "as calls they take three times as long for each record")]
impl<'a> Fields<'a> {
    /// The next record; its headers go to `headers`.
    #[inline(always)]
    fn record(&mut self, headers: &mut Vec<(&'a str, Option<&'a [u8]>)>) -> Option<Found<'a>> {
        let mut fields = Self(self.bytes()??.get(1..)?); // no attributes are defined
        let (time, delta) = (fields.number::<64>()?, fields.number::<32>()?);
        let (key, value) = (fields.bytes()?, fields.bytes()?);
        let count = usize::try_from(fields.number::<32>()?).ok()?;
        let found = Found { time, delta, key, value, unfit: None };
        headers.clear();
        if count > HEADERS_PER_RECORD_MAX {
            return Some(Found { unfit: Some(Unfit::Count(count)), ..found });
        }
        for _ in 0..count {
            let Ok(name) = str::from_utf8(fields.bytes()??) else {
                return Some(Found { unfit: Some(Unfit::Name), ..found });
            };
            headers.push((name, fields.bytes()?));
        }
        fields.0.is_empty().then_some(found)
    }

    /// A varint of at most so many bits.
    #[inline(always)]
    fn number<const BITS: u32>(&mut self) -> Option<i64> {
        let mut byte = *self.0.split_off_first()?;
        let (mut value, mut shift) = (u64::from(byte & 0x7f), 7);
        while byte >= 0x80 {
            byte = *self.0.split_off_first()?;
            if shift + 7 > BITS && byte >> (BITS - shift) != 0 {
                return None;
            }
            value |= u64::from(byte & 0x7f) << shift;
            shift += 7;
        }
        Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    #[inline(always)]
    #[expect(clippy::option_option, reason = "a fault, null, or bytes")]
    fn bytes(&mut self) -> Option<Option<&'a [u8]>> {
        let len = self.number::<32>()?;
        if len == -1 {
            return Some(None);
        }
        let (bytes, rest) = self.0.split_at_checked(usize::try_from(len).ok()?)?;
        self.0 = rest;
        Some(Some(bytes))
    }
}
