//! Batch construction, which is the producer's side of the format.
//!
//! Each column grows in its own buffer, which the next batch reuses, so adding a record allocates nothing in steady
//! state. Value bytes are written to their final position, directly after the space reserved for the header and
//! directory, so [`RowsBuilder::push`] copies each value byte once. Finishing a batch appends the other columns (a
//! second copy for keys and headers), hashes the batch once and swaps buffers with the caller. Assembling the whole
//! batch at the end was rejected because it copies every value a second time.

use super::codec::Compressor;
use super::columns::{BinaryColumn, CreateTimes, HeaderColumns, pad};
use super::directory::{COLUMNS, ColumnKind, Extents, LENGTH_BYTES};
use super::layout::{HEADER_VALUES, KEYS};
use super::size_limits::{HEADER_OVERHEAD_BYTES, SizeLimits, check_large};
use super::{
    ALIGNMENT, BatchError, BatchHeader, BodyKind, Codec, Flags, HEADER_BYTES, Owner, Session,
    header,
};
use crate::ids::Timestamp;
use crate::limits::{
    BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, DIRECTORY_BYTES_MAX, LARGE_BATCH_BYTES_MAX,
    RECORD_BYTES_MAX, RECORDS_PER_BATCH_MAX,
};

/// Bytes reserved for the header and the directory before the value bytes.
const PREFIX_BYTES: usize = HEADER_BYTES + 128;

/// Upper bound on the size of an empty batch, in bytes. It counts the reserved prefix, the padding of every column that
/// a producer fills, and the first entry of each of the five offsets columns.
pub(super) const EMPTY_BYTES: usize = PREFIX_BYTES + (COLUMNS - 1) * ALIGNMENT + 5 * 4;

const _: () = assert!(HEADER_BYTES + LENGTH_BYTES + DIRECTORY_BYTES_MAX == PREFIX_BYTES);
const _: () = assert!(
    PREFIX_BYTES.is_multiple_of(ALIGNMENT),
    "the value bytes must start at an aligned position"
);
const _: () = assert!(
    PREFIX_BYTES + RECORD_BYTES_MAX <= BATCH_BYTES_MAX,
    "a record of the maximum size must fit in a batch"
);

/// A borrowed record to be appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Record<'a> {
    /// The key, or `None` if the record has no key. An empty key is not the same as `None`.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone. An empty value is not a tombstone.
    pub value: Option<&'a [u8]>,
    /// The time at which the producer created the record.
    pub create_time: Timestamp,
    /// The headers, in order. Keys may repeat, and values may be null.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// Settings for the batches that a `RowsBuilder` creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuilderConfig {
    /// The compression codec. A body that does not shrink is stored uncompressed.
    pub codec: Codec,
    /// The size in bytes, including the header, at which a batch is full. At most [`BATCH_BYTES_MAX`]. A batch with a
    /// single record may exceed this size.
    pub batch_bytes_max: usize,
    /// The number of records at which a batch is full. At most [`RECORDS_PER_BATCH_MAX`].
    pub records_max: usize,
    /// The schema id of the values, or zero if they have no schema.
    pub schema_id: u32,
    /// The batch flags. [`Flags::LARGE`] allows large records, and is set only on the batches that have one.
    pub flags: Flags,
}

impl Default for BuilderConfig {
    fn default() -> Self {
        Self {
            codec: Codec::None,
            batch_bytes_max: BATCH_BYTES_DEFAULT,
            records_max: RECORDS_PER_BATCH_MAX,
            schema_id: 0,
            flags: Flags::NONE,
        }
    }
}

/// The reason a record was not added to a batch. The builder is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PushError {
    /// The record does not fit in the current batch, or its create time differs from that of another record in the
    /// batch by 2^32 us (71 minutes) or more. Finish the batch and push the record again. An empty builder is never
    /// full.
    #[error("the batch is full")]
    Full,
    /// The record exceeds a per-record limit, so it cannot fit in any batch.
    #[error("{what} of the record is {found}, at most {max} is allowed")]
    TooLarge {
        /// The part of the record that exceeds its limit.
        what: &'static str,
        /// The maximum allowed value.
        max: usize,
        /// The actual value.
        found: usize,
    },
}

/// Collects records into successive batches that have a rows body.
///
/// Invariant: `bytes` is an upper bound on the length of the finished batch. It exceeds [`BATCH_BYTES_MAX`] only for a
/// single large record.
///
/// ```
/// use pyralog_formats::batch::{Batch, BuilderConfig, Decoder, Record, RowsBuilder};
///
/// let mut builder = RowsBuilder::new(BuilderConfig::default());
/// builder.push(&Record { value: Some(b"hello"), ..Record::default() })?;
/// let bytes = builder.finish(None)?;
///
/// let batch = Batch::parse(&bytes)?.verify_unsealed()?;
/// let mut decoder = Decoder::new();
/// let rows = decoder.rows(&batch)?;
/// assert_eq!(rows.get(0).and_then(|record| record.value), Some(&b"hello"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct RowsBuilder {
    config: BuilderConfig,
    compressor: Compressor,
    /// The number of records in the current batch.
    len: usize,
    /// An upper bound on the length of the batch in bytes.
    bytes: usize,
    /// The value column. Its buffer starts with space for the header and directory, and becomes the batch.
    values: BinaryColumn,
    keys: BinaryColumn,
    /// Whether any record has a key. If none does, the key columns stay empty.
    keyed: bool,
    create_times: CreateTimes,
    headers: HeaderColumns,
    /// Whether any record has headers. If none does, the header columns stay empty.
    headed: bool,
    /// Whether any record exceeds the ordinary limits.
    is_large: bool,
    /// The offset deltas of the kept records, and the number of offsets that the batch spans. Set only while a batch is
    /// being rewritten without some of its records.
    thinned: Option<(Vec<u8>, u32)>,
}

impl RowsBuilder {
    /// Creates an empty builder.
    ///
    /// # Panics
    /// Panics if the configuration exceeds the limits of the format or allows zero records.
    #[must_use]
    pub fn new(config: BuilderConfig) -> Self {
        let (bytes, records) = (config.batch_bytes_max, config.records_max);
        assert!(
            bytes <= BATCH_BYTES_MAX,
            "batch_bytes_max is {bytes}, but the limit is {BATCH_BYTES_MAX}"
        );
        assert!(
            records <= RECORDS_PER_BATCH_MAX,
            "records_max is {records}, which exceeds the limit"
        );
        assert!(records > 0, "records_max must be at least 1");
        let mut builder = Self {
            config,
            compressor: Compressor::default(),
            len: 0,
            bytes: 0,
            values: BinaryColumn::default(),
            keys: BinaryColumn::default(),
            keyed: false,
            create_times: CreateTimes::default(),
            headers: HeaderColumns::default(),
            headed: false,
            is_large: false,
            thinned: None,
        };
        builder.clear();
        builder
    }

    /// Returns the number of records pushed since the last batch was finished.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no record has been pushed since the last batch was finished.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns an upper bound on the length of the batch if it were finished now. Without compression, the bound
    /// exceeds the actual length by at most 852 bytes, plus 5 bytes per record and 1 byte per record header.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reserves capacity for `bytes` more bytes of records. Use it when the size is known in advance.
    pub fn reserve(&mut self, bytes: usize) {
        self.values.bytes.reserve(bytes);
    }

    /// Adds a record by copying its bytes. Does not allocate in steady state.
    ///
    /// # Errors
    /// Returns [`PushError::Full`] if the batch must be finished first, and [`PushError::TooLarge`] if the record
    /// cannot fit in any batch. The builder is unchanged in both cases.
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), PushError> {
        let (payload, is_large) = check_record(record, self.config.flags)?;
        let grown = self.bytes + self.growth(record, payload);
        let full = grown > self.config.batch_bytes_max || self.len == self.config.records_max;
        if !self.is_empty() && (full || !self.create_times.fits_in_span(record.create_time)) {
            return Err(PushError::Full);
        }
        debug_assert!(grown <= LARGE_BATCH_BYTES_MAX, "a batch of {grown} bytes exceeds the limit");
        self.is_large |= is_large;
        self.values.push(record.value);
        if record.key.is_some() && !self.keyed {
            self.keyed = true;
            self.keys.backfill(self.len);
        }
        if self.keyed {
            self.keys.push(record.key);
        }
        if !record.headers.is_empty() && !self.headed {
            self.headed = true;
            self.headers.backfill(self.len);
        }
        if self.headed {
            self.headers.push(record.headers);
        }
        self.create_times.push(record.create_time);
        self.bytes = grown;
        self.len += 1;
        Ok(())
    }

    /// Returns the pushed records as an unsealed batch, and starts the next batch.
    ///
    /// # Errors
    /// Returns the errors of [`RowsBuilder::finish_into`].
    pub fn finish(&mut self, session: Option<Session>) -> Result<Vec<u8>, BatchError> {
        let mut batch = Vec::new();
        self.finish_into(&mut batch, session)?;
        Ok(batch)
    }

    /// Writes the pushed records to `out` as an unsealed batch, and starts the next batch. The previous contents of
    /// `out` are discarded, but its allocation is reused. Without a codec, the builder swaps buffers with `out`, and
    /// builds its next batch in the old allocation of `out`.
    ///
    /// # Errors
    /// Returns [`BatchError::Empty`] if there are no records, [`BatchError::Sessionless`] if the session id is zero,
    /// and [`BatchError::Overflow`] if the sequence numbers would overflow. The builder and `out` are then unchanged.
    pub fn finish_into(
        &mut self,
        out: &mut Vec<u8>,
        session: Option<Session>,
    ) -> Result<(), BatchError> {
        let header = self.build_header(session);
        header.check_producer()?;
        let extents = self.assemble();
        let plain = &mut self.values.bytes;
        extents.write(&mut plain[HEADER_BYTES..PREFIX_BYTES]);
        complete(header, &mut self.compressor, plain, out);
        debug_assert!(
            out.len() <= self.bytes,
            "the batch has {} bytes, more than its upper bound of {}",
            out.len(),
            self.bytes
        );
        self.clear();
        Ok(())
    }

    /// Starts a batch that spans at least `offset_count` offsets, some of which have no record. The caller must call
    /// [`Self::push_offset_delta`] after pushing each record. This mode ends when the batch is finished.
    pub(super) fn thin(&mut self, config: BuilderConfig, offset_count: u32) {
        self.clear();
        self.config = config;
        self.bytes += ALIGNMENT;
        self.thinned = Some((Vec::new(), offset_count));
    }

    /// Records the offset of the most recently pushed record, relative to the base offset of the batch.
    pub(super) fn push_offset_delta(&mut self, delta: u32) {
        let (deltas, offset_count) =
            self.thinned.as_mut().expect("`thin` was called for this batch");
        deltas.extend_from_slice(&delta.to_le_bytes());
        *offset_count = delta.saturating_add(1).max(*offset_count);
    }

    /// Discards all pushed records and starts the next batch.
    pub fn clear(&mut self) {
        self.len = 0;
        self.bytes = EMPTY_BYTES;
        self.values.bytes.clear();
        self.values.bytes.resize(PREFIX_BYTES, 0);
        self.values.restart(PREFIX_BYTES);
        self.keys.clear();
        self.keyed = false;
        self.create_times.clear();
        self.headers.clear();
        self.headed = false;
        self.is_large = false;
        self.thinned = None;
    }

    /// Returns the maximum number of bytes that `record` adds to the batch: its payload, value offset, create time and
    /// validity bits, plus the growth of the key and header columns.
    fn growth(&self, record: &Record<'_>, payload: usize) -> usize {
        let mut growth = payload + 4 + 4 + 1;
        if self.keyed {
            growth += 4;
        } else if record.key.is_some() {
            growth += 4 * (self.len + 1);
        }
        if self.headed {
            growth += 4;
        } else if !record.headers.is_empty() {
            growth += 4 * (self.len + 1);
        }
        if self.thinned.is_some() {
            growth += 4;
        }
        growth + record.headers.len() * HEADER_OVERHEAD_BYTES
    }

    /// Returns the batch header, without the lengths and checksum.
    fn build_header(&self, session: Option<Session>) -> BatchHeader {
        let (span, flags) = (self.create_times.span.unwrap_or_default(), self.config.flags);
        let record_count =
            u32::try_from(self.len).expect("the record count is at most RECORDS_PER_BATCH_MAX");
        let offset_count = self.thinned.as_ref().map_or(record_count, |(_, count)| *count);
        BatchHeader {
            header_crc: 0,
            owner: Owner::default(),
            body_crc: 0,
            codec: self.config.codec,
            body_kind: BodyKind::Rows,
            flags: if self.is_large { flags } else { flags.without(Flags::LARGE) },
            body_len: 0,
            uncompressed_len: 0,
            record_count,
            schema_id: self.config.schema_id,
            base_create_time: span.min,
            max_create_time: span.max,
            session,
            gap_before: 0,
            removed: offset_count - record_count,
        }
    }

    /// Appends all other columns after the value bytes, and returns the position of each column in the body.
    fn assemble(&mut self) -> Extents {
        let mut extents = Extents::default();
        let mut body = std::mem::take(&mut self.values.bytes);
        extents.set(ColumnKind::ValueBytes, PREFIX_BYTES - HEADER_BYTES..body.len() - HEADER_BYTES);
        let mut append = |kind, column: &[u8]| append(&mut extents, &mut body, kind, column);
        append(ColumnKind::ValueOffsets, &self.values.offsets);
        if let Some(bits) = self.values.validity.bits() {
            append(ColumnKind::ValueValidity, bits);
        }
        if self.keyed {
            self.keys.for_each_buffer(KEYS, &mut append);
        }
        if let Some(deltas) = self.create_times.deltas() {
            append(ColumnKind::CreateTimes, deltas);
        }
        if self.headed {
            append(ColumnKind::HeaderOffsets, &self.headers.offsets);
            append(ColumnKind::HeaderKeyBytes, &self.headers.keys.bytes);
            append(ColumnKind::HeaderKeyOffsets, &self.headers.keys.offsets);
            self.headers.values.for_each_buffer(HEADER_VALUES, &mut append);
        }
        if let Some((deltas, offset_count)) = &self.thinned
            && self.len < *offset_count as usize
        {
            append(ColumnKind::OffsetDeltas, deltas);
        }
        self.values.bytes = body;
        extents
    }
}

/// Appends a column at the next multiple of 64 bytes and records its position in the body.
fn append(extents: &mut Extents, body: &mut Vec<u8>, kind: ColumnKind, column: &[u8]) {
    pad(body);
    let start = body.len() - HEADER_BYTES;
    body.extend_from_slice(column);
    extents.set(kind, start..start + column.len());
}

/// Checks a record against the limits for large records. Returns the number of bytes that the record adds to
/// [`RowsBuilder::bytes`], assuming that the batch already has key and header columns, and whether the record is large.
#[cfg(feature = "kafka")]
#[inline]
pub(super) fn max_size_increase(record: &Record<'_>) -> Result<(usize, bool), PushError> {
    let (payload, is_large) = check_record(record, Flags::LARGE)?;
    Ok((payload + 4 + 4 + 1 + 4 + 4 + record.headers.len() * HEADER_OVERHEAD_BYTES, is_large))
}

/// Checks a record against the limits that `flags` allow. Returns its payload size in bytes, and whether it is large.
#[inline]
fn check_record(record: &Record<'_>, flags: Flags) -> Result<(usize, bool), PushError> {
    match SizeLimits::ORDINARY.check(record) {
        Err(_) if flags.contains(Flags::LARGE) => Ok((check_large(record)?, true)),
        checked => Ok((checked?, false)),
    }
}

/// Writes the header and checksum of a batch and leaves the batch in `out`. `plain` holds space for the header,
/// followed by the uncompressed body. The body is compressed into `out`. If the body stays uncompressed, `plain` and
/// `out` are swapped instead.
fn complete(
    mut header: BatchHeader,
    compressor: &mut Compressor,
    plain: &mut Vec<u8>,
    out: &mut Vec<u8>,
) {
    let body_len = |batch: &[u8]| {
        u32::try_from(batch.len() - HEADER_BYTES).expect("the body is smaller than BATCH_BYTES_MAX")
    };
    header.uncompressed_len = body_len(plain);
    if header.codec != Codec::None {
        out.clear();
        out.resize(HEADER_BYTES, 0);
    }
    if !compressor.compress(header.codec, &plain[HEADER_BYTES..], out) {
        header.codec = Codec::None;
        std::mem::swap(plain, out);
    }
    header.body_len = body_len(out);
    header.write(out.first_chunk_mut().expect("space for the header was reserved"));
    header::write_body_crc(out);
    pad(out);
}

/// A batch body that is an Arrow IPC stream, with the header fields that describe it.
#[derive(Clone, Copy, Debug)]
pub struct ArrowBody<'a> {
    /// The IPC stream. It is not parsed or validated.
    pub ipc: &'a [u8],
    /// The codec to compress the stream with.
    pub codec: Codec,
    /// The batch flags (transactional, control).
    pub flags: Flags,
    /// The number of rows in the stream.
    pub record_count: u32,
    /// The schema id of the stream.
    pub schema_id: u32,
    /// The smallest and largest create time of the rows.
    pub create_times: (Timestamp, Timestamp),
}

impl ArrowBody<'_> {
    /// Creates an unsealed batch. The Arrow stream is copied once. If there is a codec, it compresses from that copy.
    ///
    /// # Errors
    /// Returns [`BatchError::TooLarge`], [`BatchError::Empty`] or [`BatchError::CreateTimes`] if the body is invalid,
    /// or one of the session errors of [`RowsBuilder::finish_into`].
    pub fn finish(&self, session: Option<Session>) -> Result<Vec<u8>, BatchError> {
        let (max, found) = (SizeLimits::ORDINARY.body_bytes, self.ipc.len());
        let Some(len) = u32::try_from(found).ok().filter(|_| found <= max) else {
            return Err(BatchError::TooLarge { what: "body length", max, found });
        };
        let header = BatchHeader {
            header_crc: 0,
            owner: Owner::default(),
            body_crc: 0,
            codec: self.codec,
            body_kind: BodyKind::Arrow,
            flags: self.flags,
            body_len: len,
            uncompressed_len: len,
            record_count: self.record_count,
            schema_id: self.schema_id,
            base_create_time: self.create_times.0,
            max_create_time: self.create_times.1,
            session,
            gap_before: 0,
            removed: 0,
        };
        header.check_producer()?;
        let mut plain = vec![0; HEADER_BYTES];
        plain.extend_from_slice(self.ipc);
        let mut batch = Vec::new();
        complete(header, &mut Compressor::default(), &mut plain, &mut batch);
        Ok(batch)
    }
}
