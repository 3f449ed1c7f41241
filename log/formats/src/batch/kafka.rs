//! Parsing of Kafka record batches, which can be stored as the body of a Pyralog batch.
//!
//! ```text
//! batch   0 offset i64 | 8 length i32 | 12 leader epoch i32 | 16 format = 2 | 17 CRC32C of all that follows u32
//!         21 attributes i16 | 23 last offset delta i32 | 27 first time i64 | 35 greatest time i64
//!         43 producer i64 | 51 its epoch i16 | 53 first sequence i32 | 57 records i32 | 61 records
//! record  length | attributes i8 | time delta | offset delta | key | value | number of headers | name and value of each
//! ```
//!
//! The numbers in a record are zigzag-encoded varints, and a length of -1 means null. Kafka timestamps are in
//! milliseconds, whereas Pyralog's are in microseconds.

mod compression;
mod stored;

use std::io;

use super::{Codec, Record};
use crate::ids::Timestamp;
use crate::limits::LARGE_HEADERS_MAX;
use compression::Compression;
pub use stored::{ConversionCompression, to_columns};

/// Length of a Kafka batch header in bytes.
pub const HEADER_BYTES: usize = 61;
/// The number of leading bytes that a batch's length field does not count.
pub const PREFIX_BYTES: usize = 12;
/// Byte position of the format version. It follows all fields that a server fills in.
pub const FORMAT_AT: usize = 16;
/// The format version used since Kafka 0.11.
pub const FORMAT: u8 = 2;
/// Byte position of the batch's checksum.
pub const CRC_AT: usize = 17;
/// Byte position of the attributes, which is also the first byte that the checksum covers.
pub const ATTRIBUTES_AT: usize = 21;

// Bit masks for the attributes field.
const CODEC: i16 = 7;
const APPEND_TIME: i16 = 8;
const TRANSACTIONAL: i16 = 16;
const CONTROL: i16 = 32;

/// The reason that Kafka records cannot be read or stored.
#[derive(Debug, thiserror::Error)]
pub enum BadRecords {
    /// The bytes were corrupted in transit, or are not a batch.
    #[error("the batch is corrupt: {0}")]
    Corrupt(String),
    /// The batch is intact but violates a rule.
    #[error("{0}")]
    Invalid(String),
    /// A record or a batch exceeds a size limit of the log.
    #[error("{0}")]
    TooLarge(String),
    /// The codec is unknown.
    #[error("the batch uses an unknown compression codec")]
    Compression,
    /// The batch uses a format from before Kafka 0.11.
    #[error("the batch has a format from before Kafka 0.11: use a newer client")]
    OldFormat,
}

/// The producer id, epoch and sequence number of a batch. The server uses them to detect a retry of that batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id. Never negative.
    pub id: i64,
    /// The producer epoch. It increases when another program takes over the id.
    pub epoch: i16,
    /// The sequence number of the first record. It wraps to 0 after `i32::MAX`.
    pub first_sequence: i32,
}

/// A Kafka record batch. Invariant: it has a format 2 header, and its length matches that header.
#[derive(Clone, Copy, Debug)]
pub struct KafkaBatch<'a>(&'a [u8]);

impl<'a> KafkaBatch<'a> {
    /// Parses `bytes` as exactly one batch. Reads only the header.
    ///
    /// # Errors
    /// Fails if `bytes` is not a batch or uses an older format.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BadRecords> {
        if bytes.get(FORMAT_AT).is_some_and(|format| *format < FORMAT) {
            return Err(BadRecords::OldFormat);
        }
        if bytes.len() < HEADER_BYTES || bytes[FORMAT_AT] != FORMAT {
            return Err(corrupt("it has no format 2 header"));
        }
        let batch = Self(bytes);
        let len = usize::try_from(i32::from_be_bytes(batch.field(8)));
        if len != Ok(bytes.len() - PREFIX_BYTES) {
            return Err(corrupt("its length does not match its header"));
        }
        Ok(batch)
    }

    /// Verifies the checksum in one pass over the bytes, and returns it.
    ///
    /// # Errors
    /// Fails if the checksum does not match.
    pub fn verify(&self) -> Result<u32, BadRecords> {
        let crc = u32::from_be_bytes(self.field(CRC_AT));
        let is_sound = crc32c::crc32c(&self.0[ATTRIBUTES_AT..]) == crc;
        if is_sound { Ok(crc) } else { Err(corrupt("its checksum does not match")) }
    }

    /// Returns the base offset, to which the offsets of the records are relative.
    #[must_use]
    pub fn base_offset(&self) -> i64 {
        i64::from_be_bytes(self.field(0))
    }

    /// Returns the last offset of the batch, relative to the base offset.
    #[must_use]
    pub fn last_delta(&self) -> i32 {
        i32::from_be_bytes(self.field(23))
    }

    /// Returns the producer that sent the batch, or `None` if the producer does not use sequence numbers.
    #[must_use]
    pub fn producer(&self) -> Option<Producer> {
        let id = i64::from_be_bytes(self.field(43));
        let (epoch, first) = (self.field(51), self.field(53));
        let (epoch, first_sequence) = (i16::from_be_bytes(epoch), i32::from_be_bytes(first));
        (id >= 0).then_some(Producer { id, epoch, first_sequence })
    }

    /// Returns whether the batch belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes() & TRANSACTIONAL != 0
    }

    /// Returns whether this is a control batch, such as a transaction marker. Only a server writes control batches.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes() & CONTROL != 0
    }

    /// Returns the Pyralog codec that is closest to this batch's codec in speed and compression ratio.
    #[must_use]
    pub fn codec(&self) -> Codec {
        Compression::of(self.attributes() & CODEC)
            .map_or(Codec::None, Compression::closest_native_codec)
    }

    /// Calls `take` for each record. The first argument is the record's offset delta. The second is the record, or the
    /// reason why Pyralog cannot store it. Compressed records may expand to at most `bytes_max` bytes.
    ///
    /// # Errors
    /// Fails if the records cannot be decoded or if `take` returns an error.
    pub fn each<E: From<BadRecords>>(
        &self,
        bytes_max: usize,
        mut take: impl FnMut(i64, Result<&Record<'_>, BadRecords>) -> Result<(), E>,
    ) -> Result<(), E> {
        let compression = Compression::of(self.attributes() & CODEC);
        let records = compression.ok_or(BadRecords::Compression)?;
        let records =
            records.open(&self.0[HEADER_BYTES..], bytes_max).map_err(decompression_error)?;
        let (first_time, greatest) = (self.field(27), self.field(35));
        let first_time = i64::from_be_bytes(first_time);
        let is_stamped = self.attributes() & APPEND_TIME != 0;
        let stamp = is_stamped.then_some(i64::from_be_bytes(greatest));
        let (mut rest, mut headers) = (KafkaRecordReader(&records), Vec::new());
        for _ in 0..i32::from_be_bytes(self.field(57)) {
            let found = rest.record(&mut headers);
            let found = found.ok_or_else(|| corrupt("a record does not match its length field"))?;
            let time = stamp.unwrap_or(first_time.saturating_add(found.time));
            let create_time = Timestamp::new(time.saturating_mul(1000));
            let record =
                Record { key: found.key, value: found.value, create_time, headers: &headers };
            take(
                found.delta,
                found.unsupported_headers.map_or(Ok(&record), |unfit| Err(unfit.into())),
            )?;
        }
        if rest.0.is_empty() {
            Ok(())
        } else {
            Err(corrupt("there are extra bytes after its last record").into())
        }
    }

    fn attributes(&self) -> i16 {
        i16::from_be_bytes(self.field(ATTRIBUTES_AT))
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("a batch is at least as long as its header")
    }
}

fn corrupt(problem: &str) -> BadRecords {
    BadRecords::Corrupt(problem.to_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn decompression_error(error: io::Error) -> BadRecords {
    match error.kind() {
        io::ErrorKind::FileTooLarge => BadRecords::TooLarge(error.to_string()),
        _ => BadRecords::Corrupt(error.to_string()),
    }
}

/// A decoded record without its headers. The time and offset are relative to the base values of the batch.
struct DecodedKafkaRecord<'a> {
    time: i64,
    delta: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    unsupported_headers: Option<UnsupportedHeaders>,
}

/// A property of record headers that Kafka allows but Pyralog does not.
#[derive(Clone, Copy)]
enum UnsupportedHeaders {
    Count(usize),
    Name,
}

impl From<UnsupportedHeaders> for BadRecords {
    fn from(unfit: UnsupportedHeaders) -> Self {
        match unfit {
            UnsupportedHeaders::Count(count) => Self::TooLarge(format!(
                "a record has {count} headers, at most {LARGE_HEADERS_MAX} are allowed"
            )),
            UnsupportedHeaders::Name => {
                Self::Invalid("the name of a header is not UTF-8".to_owned())
            }
        }
    }
}

/// A cursor over the remaining bytes of encoded records. Methods return `None` for malformed input. The parser is as
/// strict as the strictest Kafka client, because consumers later receive these bytes unchanged.
struct KafkaRecordReader<'a>(&'a [u8]);

#[expect(
    clippy::inline_always,
    reason = "without inlining, each record takes three times as long to parse"
)]
impl<'a> KafkaRecordReader<'a> {
    /// Reads the next record and stores its headers in `headers`.
    #[inline(always)]
    fn record(
        &mut self,
        headers: &mut Vec<(&'a str, Option<&'a [u8]>)>,
    ) -> Option<DecodedKafkaRecord<'a>> {
        let mut fields = Self(self.bytes()??.get(1..)?); // Skips the attributes, which are unused.
        let (time, delta) = (fields.number::<64>()?, fields.number::<32>()?);
        let (key, value) = (fields.bytes()?, fields.bytes()?);
        let count = usize::try_from(fields.number::<32>()?).ok()?;
        let found = DecodedKafkaRecord { time, delta, key, value, unsupported_headers: None };
        headers.clear();
        if count > LARGE_HEADERS_MAX {
            return Some(DecodedKafkaRecord {
                unsupported_headers: Some(UnsupportedHeaders::Count(count)),
                ..found
            });
        }
        for _ in 0..count {
            let Ok(name) = str::from_utf8(fields.bytes()??) else {
                return Some(DecodedKafkaRecord {
                    unsupported_headers: Some(UnsupportedHeaders::Name),
                    ..found
                });
            };
            headers.push((name, fields.bytes()?));
        }
        fields.0.is_empty().then_some(found)
    }

    /// Reads a zigzag varint of at most `BITS` bits.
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
    #[expect(clippy::option_option, reason = "the result is malformed input, null, or bytes")]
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
