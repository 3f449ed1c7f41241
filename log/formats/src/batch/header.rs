//! The 128-byte batch header: in-place parsing, validation and sealing.

use super::{
    ALIGNMENT, BATCH_MAGIC, BATCH_VERSION, BatchError, BodyKind, Codec, Flags, HEADER_BYTES,
};
use crate::ids::{Epoch, Offset, SessionId, Timestamp};
use crate::layout::{i64_at, put, u32_at, u64_at};
use crate::limits::RECORDS_PER_BATCH_MAX;

// Byte positions of the fields. The `batch` module has a diagram of the layout.
pub(crate) const HEADER_CRC: usize = 4;
pub(crate) const BASE_OFFSET: usize = 8;
const EPOCH: usize = 16;
pub(crate) const APPEND_TIME: usize = 24;
pub(crate) const SCARAB_BASE: usize = 32;
const GAP_BEFORE: usize = 40;
const OWNER_RESERVED: usize = 48;
pub(crate) const BODY_CRC: usize = 64;
pub(crate) const VERSION: usize = 68;
const CODEC: usize = 69;
pub(crate) const BODY_KIND: usize = 70;
const FLAGS: usize = 71;
pub(crate) const BODY_LEN: usize = 72;
pub(crate) const UNCOMPRESSED_LEN: usize = 76;
pub(crate) const RECORD_COUNT: usize = 80;
const SCHEMA_ID: usize = 84;
pub(crate) const BASE_CREATE_TIME: usize = 88;
pub(crate) const MAX_CREATE_TIME: usize = 96;
pub(crate) const SESSION_ID: usize = 104;
pub(crate) const FIRST_SEQUENCE: usize = 112;
const SESSION_EPOCH: usize = 120;
const REMOVED: usize = 124;

/// The producer session and sequence number that make appends exactly-once. The record at `base_offset + i` has the
/// sequence number `first_sequence + i`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    /// The producer session id. Never zero.
    pub id: SessionId,
    /// The session epoch. It increases whenever the session is taken over, and older epochs are fenced.
    pub epoch: u32,
    /// Sequence number of the first record.
    pub first_sequence: u64,
}

impl Session {
    /// The first sequence number of a probe. No session reaches it, so a probe is always rejected, and the error reports
    /// the sequence number that the partition expects. A probe with the number `PROBE + n` also makes a partition that
    /// does not know the session expect `n`.
    pub const PROBE: u64 = 1 << 62;
}

/// The header fields that the owner of a partition fills in when it seals a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// The ownership epoch in which the batch was appended.
    pub epoch: Epoch,
    /// The time at which the batch was appended.
    pub append_time: Timestamp,
    /// The Scarab id of the first record, or zero.
    pub scarab_base: u64,
}

/// A parsed batch header. Invariant: the fields passed the structural checks of [`BatchHeader::parse`], which do not
/// include the checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The CRC32C of bytes 8..128, or zero while the batch is unsealed.
    pub header_crc: u32,
    /// The fields that the partition's owner sets. They are all zero while the batch is unsealed.
    pub owner: Owner,
    /// The CRC32C of bytes 68..128 and the stored body.
    pub body_crc: u32,
    /// The compression codec of the body.
    pub codec: Codec,
    /// The format of the body.
    pub body_kind: BodyKind,
    /// The batch flags.
    pub flags: Flags,
    /// The stored length of the body in bytes, without padding.
    pub body_len: u32,
    /// The length of the body in bytes after decompression.
    pub uncompressed_len: u32,
    /// The number of records in the batch, at least one.
    pub record_count: u32,
    /// The schema id of the values, or zero if they have no schema.
    pub schema_id: u32,
    /// Smallest create time of the records.
    pub base_create_time: Timestamp,
    /// Largest create time of the records.
    pub max_create_time: Timestamp,
    /// The producer session and first sequence number, if the producer uses a session.
    pub session: Option<Session>,
    /// The size of the gap directly before the base offset: the number of offsets whose records compaction removed.
    pub gap_before: u64,
    /// The number of offsets within the batch whose records were removed.
    pub removed: u32,
}

impl BatchHeader {
    /// Parses the sealed or unsealed header at the start of `bytes` and validates its structure: every field must be in
    /// range, and reserved bytes must be zero. Reads only 128 bytes and computes no checksum.
    ///
    /// # Errors
    /// Returns the error for the first invalid field, or [`BatchError::Truncated`] if `bytes` is shorter than 128
    /// bytes.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let line = header_of(bytes)?;
        let header = Self::read(line)?;
        header.check()?;
        Ok(header)
    }

    /// Returns the length of the whole batch in bytes, including padding. It is a multiple of 64.
    #[must_use]
    pub const fn total_len(&self) -> usize {
        total_len(self.body_len)
    }

    /// Returns whether the batch is sealed, that is, whether its records have been assigned offsets.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.header_crc != 0 || self.owner != Owner::default()
    }

    /// Returns the offset after the last record. The result is meaningful only for a sealed batch.
    ///
    /// # Panics
    /// Never panics for a parsed header, because parsing checks the range.
    #[must_use]
    #[inline]
    pub fn next_offset(&self) -> Offset {
        let count = u64::from(self.offset_count());
        self.owner.base_offset.checked_add(count).expect("the range was checked when parsing")
    }

    /// Returns the number of offsets from the base offset to [`Self::next_offset`], counting both present and removed
    /// records. This equals the number of records that the producer sent.
    #[must_use]
    pub const fn offset_count(&self) -> u32 {
        self.record_count + self.removed
    }

    /// Returns the first offset that the batch covers: the base offset, or the start of the gap before it. The covered
    /// ranges of a log's batches are contiguous, even after records are removed.
    ///
    /// # Panics
    /// Never panics for a parsed header, because parsing checks the range.
    #[must_use]
    pub fn covered_from(&self) -> Offset {
        let from = self.owner.base_offset.get().checked_sub(self.gap_before);
        Offset::new(from.expect("the range was checked when parsing"))
    }

    /// Reads the fields, and validates the ones that have a dedicated type.
    fn read(line: &[u8; HEADER_BYTES]) -> Result<Self, BatchError> {
        let magic = u32_at(line, 0);
        if magic != BATCH_MAGIC {
            return Err(BatchError::Magic { found: magic });
        }
        if line[VERSION] != BATCH_VERSION {
            return Err(BatchError::Version { expected: BATCH_VERSION, found: line[VERSION] });
        }
        check_all_zero(line, OWNER_RESERVED, BODY_CRC)?;
        let (codec, kind, flags) = (line[CODEC], line[BODY_KIND], line[FLAGS]);
        Ok(Self {
            header_crc: u32_at(line, HEADER_CRC),
            owner: Owner {
                base_offset: Offset::new(u64_at(line, BASE_OFFSET)),
                epoch: Epoch::new(u64_at(line, EPOCH)),
                append_time: time_at(line, APPEND_TIME),
                scarab_base: u64_at(line, SCARAB_BASE),
            },
            body_crc: u32_at(line, BODY_CRC),
            codec: Codec::from_code(codec).ok_or(BatchError::Codec { found: codec })?,
            body_kind: BodyKind::from_code(kind).ok_or(BatchError::BodyKind { found: kind })?,
            flags: Flags::from_bits(flags).ok_or(BatchError::Flags { found: flags })?,
            body_len: u32_at(line, BODY_LEN),
            uncompressed_len: u32_at(line, UNCOMPRESSED_LEN),
            record_count: u32_at(line, RECORD_COUNT),
            schema_id: u32_at(line, SCHEMA_ID),
            base_create_time: time_at(line, BASE_CREATE_TIME),
            max_create_time: time_at(line, MAX_CREATE_TIME),
            session: session_at(line)?,
            gap_before: u64_at(line, GAP_BEFORE),
            removed: u32_at(line, REMOVED),
        })
    }

    /// Checks that the fields are consistent with each other.
    fn check(&self) -> Result<(), BatchError> {
        let body_bytes_max = self.flags.limits().body_bytes;
        at_most("body length", self.body_len, body_bytes_max)?;
        at_most("uncompressed body length", self.uncompressed_len, body_bytes_max)?;
        at_most("record count", self.record_count, RECORDS_PER_BATCH_MAX)?;
        if self.record_count == 0 {
            return Err(BatchError::Empty);
        }
        let room = RECORDS_PER_BATCH_MAX - self.record_count as usize;
        at_most("number of removed records", self.removed, room)?;
        if self.removed > 0 && !matches!(self.body_kind, BodyKind::Rows | BodyKind::Encrypted) {
            return Err(BatchError::BodyKind { found: self.body_kind.code() });
        }
        let (base, gap) = (self.owner.base_offset.get(), self.gap_before);
        if gap > base {
            return Err(BatchError::Gap { base, gap });
        }
        if self.codec == Codec::None && self.body_len != self.uncompressed_len {
            let (expected, found) = (self.body_len as usize, self.uncompressed_len as usize);
            return Err(BatchError::Length { expected, found });
        }
        let (base, max) = (self.base_create_time.get(), self.max_create_time.get());
        if base > max {
            return Err(BatchError::CreateTimes { base, max });
        }
        self.range("offsets", self.owner.base_offset.get())?;
        self.range("sequence numbers", self.session.map_or(0, |session| session.first_sequence))
    }

    /// Checks that `offset_count` consecutive numbers starting at `first` do not overflow.
    fn range(&self, what: &'static str, first: u64) -> Result<(), BatchError> {
        let count = self.offset_count();
        match first.checked_add(u64::from(count)) {
            Some(_) => Ok(()),
            None => Err(BatchError::Overflow { what, first, count }),
        }
    }

    /// Validates the producer's fields before the body is built, so that [`BatchHeader::write`] cannot fail.
    ///
    /// # Errors
    /// Fails if [`BatchHeader::parse`] would reject the header, or if the session id is zero.
    pub(super) fn check_producer(&self) -> Result<(), BatchError> {
        if self.session.is_some_and(|session| session.id == SessionId::ZERO) {
            return Err(BatchError::Sessionless);
        }
        self.check()
    }

    /// Writes the header of an unsealed batch: the producer's fields, with the owner's fields left zero. The checksum
    /// is written later.
    pub(super) fn write(&self, line: &mut [u8; HEADER_BYTES]) {
        assert_eq!(self.check_producer(), Ok(()), "a header must be valid before it is written");
        *line = [0; HEADER_BYTES];
        put(line, 0, BATCH_MAGIC.to_le_bytes());
        put(line, VERSION, [BATCH_VERSION]);
        put(line, CODEC, [self.codec.code()]);
        put(line, BODY_KIND, [self.body_kind.code()]);
        put(line, FLAGS, [self.flags.bits()]);
        put(line, BODY_LEN, self.body_len.to_le_bytes());
        put(line, UNCOMPRESSED_LEN, self.uncompressed_len.to_le_bytes());
        put(line, RECORD_COUNT, self.record_count.to_le_bytes());
        put(line, SCHEMA_ID, self.schema_id.to_le_bytes());
        put(line, BASE_CREATE_TIME, self.base_create_time.get().to_le_bytes());
        put(line, MAX_CREATE_TIME, self.max_create_time.get().to_le_bytes());
        if let Some(session) = self.session {
            put(line, SESSION_ID, session.id.get().to_le_bytes());
            put(line, FIRST_SEQUENCE, session.first_sequence.to_le_bytes());
            put(line, SESSION_EPOCH, session.epoch.to_le_bytes());
        }
        put(line, REMOVED, self.removed.to_le_bytes());
    }
}

/// Returns the length of a batch in bytes, including padding, given the stored length of its body.
#[must_use]
pub const fn total_len(body_len: u32) -> usize {
    (HEADER_BYTES + body_len as usize).next_multiple_of(ALIGNMENT)
}

/// Returns the record count of the batch at the start of `batch`, which must already be verified.
///
/// # Panics
/// Panics if `batch` is shorter than a header.
#[must_use]
pub fn record_count(batch: &[u8]) -> u32 {
    let line = batch.first_chunk::<HEADER_BYTES>().expect("a batch begins with its header");
    u32_at(line, RECORD_COUNT)
}

/// Seals the batch at the start of `batch` by filling in the owner's header fields in place. Writes only to the first
/// 64 bytes, reads the next 64 bytes, and checksums 120 bytes. The body does not need to be in `batch`.
///
/// Sealing a batch again replaces the owner's fields. A replica that has become the leader may reseal a batch that has
/// not been read yet.
///
/// # Panics
/// Panics if `batch` is shorter than a header, does not start with the magic, or has offsets that would overflow. The
/// caller must have verified the batch.
pub fn seal(batch: &mut [u8], owner: Owner) {
    seal_after_gap(batch, owner, 0);
}

/// Seals a batch like [`seal`], and notes in its header that the `gap_before` offsets directly before the batch have no
/// records.
///
/// # Panics
/// Panics in the same cases as [`seal`], and if `gap_before` exceeds the base offset.
pub fn seal_after_gap(batch: &mut [u8], owner: Owner, gap_before: u64) {
    assert!(
        gap_before <= owner.base_offset.get(),
        "a gap of {gap_before} offsets does not fit before offset {}",
        owner.base_offset
    );
    let found = batch.len();
    let line = batch.first_chunk_mut::<HEADER_BYTES>();
    let line = line.unwrap_or_else(|| panic!("cannot seal {found} bytes: a header has 128"));
    assert_eq!(u32_at(line, 0), BATCH_MAGIC, "cannot seal bytes that are not a batch");
    let count = u64::from(u32_at(line, RECORD_COUNT)) + u64::from(u32_at(line, REMOVED));
    let end = owner.base_offset.checked_add(count);
    assert!(
        end.is_some(),
        "{count} records from offset {} do not fit in the offset range",
        owner.base_offset
    );
    put(line, BASE_OFFSET, owner.base_offset.get().to_le_bytes());
    put(line, EPOCH, owner.epoch.get().to_le_bytes());
    put(line, APPEND_TIME, owner.append_time.get().to_le_bytes());
    put(line, SCARAB_BASE, owner.scarab_base.to_le_bytes());
    put(line, GAP_BEFORE, gap_before.to_le_bytes());
    let crc = crc32c::crc32c(&line[BASE_OFFSET..]);
    put(line, HEADER_CRC, crc.to_le_bytes());
}

/// Writes the producer's checksum (`body_crc`) into a batch that is otherwise complete. `batch` must end at the end of
/// the stored body.
pub(super) fn write_body_crc(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[VERSION..]);
    batch[BODY_CRC..VERSION].copy_from_slice(&crc.to_le_bytes());
}

/// Writes the producer's checksum into a header whose body is stored separately. The callback `sum` receives the CRC32C
/// of the header fields. It must continue that CRC over the body and return the result.
#[cfg(feature = "kafka")]
pub(super) fn write_body_crc_with(line: &mut [u8; HEADER_BYTES], sum: impl FnOnce(u32) -> u32) {
    let crc = sum(crc32c::crc32c(&line[VERSION..]));
    put(line, BODY_CRC, crc.to_le_bytes());
}

/// Returns the mutable header bytes of a batch that has already been parsed.
pub(super) fn header_bytes_mut(batch: &mut [u8]) -> &mut [u8; HEADER_BYTES] {
    batch.first_chunk_mut().expect("a parsed batch has a header")
}

/// A borrowed view of exactly one batch, with a structurally valid header.
///
/// The accessors read fields in place and copy only the values that they return.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    header_bytes: &'a [u8; HEADER_BYTES],
    bytes: &'a [u8],
    header: BatchHeader,
}

impl<'a> Batch<'a> {
    /// Parses `bytes` as exactly one batch, from the magic to the last byte of padding.
    ///
    /// # Errors
    /// Returns the errors of [`BatchHeader::parse`], or [`BatchError::Truncated`] or [`BatchError::Trailing`] if
    /// `bytes` is shorter or longer than the batch.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        let (batch, rest) = Self::split_first(bytes)?;
        if rest.is_empty() {
            Ok(batch)
        } else {
            let (expected, found) = (batch.bytes.len(), bytes.len());
            Err(BatchError::Trailing { expected, found })
        }
    }

    /// Parses the batch at the start of `stream`, and returns it with the remaining bytes.
    ///
    /// # Errors
    /// Returns the errors of [`BatchHeader::parse`], or [`BatchError::Truncated`] if the stream ends within the batch.
    #[inline]
    pub fn split_first(stream: &'a [u8]) -> Result<(Self, &'a [u8]), BatchError> {
        let header_bytes = header_of(stream)?;
        let header = BatchHeader::parse(header_bytes)?;
        let expected = header.total_len();
        match stream.split_at_checked(expected) {
            Some((bytes, rest)) => Ok((Self { header_bytes, bytes, header }, rest)),
            None => Err(BatchError::Truncated { expected, found: stream.len() }),
        }
    }

    /// Verifies a batch received from a producer. The owner's header fields, the `removed` count and the padding must
    /// be zero, and the producer's checksum must match. Makes one pass over the body and does not decode the rows.
    ///
    /// # Errors
    /// Returns [`BatchError::NotZero`] or [`BatchError::BodyChecksum`] if a check fails.
    pub fn verify_unsealed(self) -> Result<Self, BatchError> {
        self.check_unsealed()?;
        Ok(self)
    }

    /// Verifies the batch like [`Self::verify_unsealed`], but by reference.
    ///
    /// # Errors
    /// Returns the errors of [`Self::verify_unsealed`].
    pub fn check_unsealed(&self) -> Result<(), BatchError> {
        check_all_zero(self.header_bytes, HEADER_CRC, BODY_CRC)?;
        check_all_zero(self.header_bytes, REMOVED, HEADER_BYTES)?;
        self.verify_body()
    }

    /// Verifies a sealed batch: both checksums must match and the padding must be zero.
    ///
    /// # Errors
    /// Returns [`BatchError::HeaderChecksum`], [`BatchError::BodyChecksum`] or [`BatchError::NotZero`] if a check
    /// fails.
    pub fn verify(self) -> Result<Self, BatchError> {
        verify_header(self.header_bytes)?;
        self.verify_body()?;
        Ok(self)
    }

    /// Checks the producer's checksum and the padding.
    #[inline]
    fn verify_body(&self) -> Result<(), BatchError> {
        let end = HEADER_BYTES + self.header.body_len as usize;
        let expected = self.header.body_crc;
        let found = crc32c::crc32c(&self.bytes[VERSION..end]);
        if found != expected {
            return Err(BatchError::BodyChecksum { expected, found });
        }
        check_all_zero(self.bytes, end, self.bytes.len())
    }

    /// Returns the parsed header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns the raw bytes of the header.
    #[must_use]
    pub const fn header_bytes(&self) -> &'a [u8; HEADER_BYTES] {
        self.header_bytes
    }

    /// Returns the bytes of the whole batch, including padding.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the stored body without padding. It is compressed if the batch has a codec.
    #[must_use]
    pub fn stored_body(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..HEADER_BYTES + self.header.body_len as usize]
    }
}

/// Verifies the checksum of a sealed header. The body is not needed.
///
/// # Errors
/// Returns [`BatchError::HeaderChecksum`] on a mismatch, and [`BatchError::Truncated`] if `bytes` is shorter than 128
/// bytes.
pub fn verify_header(bytes: &[u8]) -> Result<(), BatchError> {
    let line = header_of(bytes)?;
    let (expected, found) = (u32_at(line, HEADER_CRC), crc32c::crc32c(&line[BASE_OFFSET..]));
    if expected == found { Ok(()) } else { Err(BatchError::HeaderChecksum { expected, found }) }
}

/// Returns the first 128 bytes.
fn header_of(bytes: &[u8]) -> Result<&[u8; HEADER_BYTES], BatchError> {
    let truncated = BatchError::Truncated { expected: HEADER_BYTES, found: bytes.len() };
    bytes.first_chunk().ok_or(truncated)
}

/// Reads the session fields, which must either be all zero or have a nonzero session id.
fn session_at(line: &[u8; HEADER_BYTES]) -> Result<Option<Session>, BatchError> {
    let session = Session {
        id: SessionId::new(u64_at(line, SESSION_ID)),
        epoch: u32_at(line, SESSION_EPOCH),
        first_sequence: u64_at(line, FIRST_SEQUENCE),
    };
    if session.id != SessionId::ZERO {
        Ok(Some(session))
    } else if session.epoch == 0 && session.first_sequence == 0 {
        Ok(None)
    } else {
        Err(BatchError::Sessionless)
    }
}

/// Fails if a length or count exceeds its limit.
fn at_most(what: &'static str, found: u32, max: usize) -> Result<(), BatchError> {
    let found = found as usize;
    if found <= max { Ok(()) } else { Err(BatchError::TooLarge { what, max, found }) }
}

/// Returns whether a batch in the payload of an append has [large records](Flags::LARGE). Returns `false` if that
/// batch is malformed, because the append then rejects it with the right error.
#[must_use]
pub fn has_large_records(mut batches: &[u8]) -> bool {
    while let Some(line) = batches.first_chunk::<HEADER_BYTES>() {
        if line[FLAGS] & Flags::LARGE.bits() != 0 {
            return BatchHeader::parse(batches).is_ok();
        }
        batches = batches.get(total_len(u32_at(line, BODY_LEN))..).unwrap_or_default();
    }
    false
}

/// Fails if any byte in `start..end` is not zero. The range has at most [`ALIGNMENT`] bytes.
#[inline]
fn check_all_zero(bytes: &[u8], start: usize, end: usize) -> Result<(), BatchError> {
    let bytes = &bytes[start..end];
    // Comparing slices takes a tenth of the instructions of a search, which matters for small batches.
    if bytes == &[0; ALIGNMENT][..bytes.len()] {
        return Ok(());
    }
    let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
    Err(BatchError::NotZero { position: start + zeros })
}

/// Reads the timestamp at byte position `at`.
fn time_at(bytes: &[u8], at: usize) -> Timestamp {
    Timestamp::new(i64_at(bytes, at))
}
