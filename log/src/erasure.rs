//! Erasure, which removes chosen records from a partition without changing any other offset or id.
//!
//! An erasure is a [marker](crate::batch::erasure_marker) in the log, so it is replicated and recovered like any record. From its
//! commit until the stored copies have been rewritten, the marker is *pending*, and every read passes through a [`BatchEraser`].
//! This module does no I/O; `partition_file::erasure` does. See `docs/internals/decisions/0066-erasure.md`.
//!
//! Unlike compaction, erasure never drops a batch: one that loses all its records becomes a placeholder. All copies of a
//! partition therefore keep the same batch boundaries, whether or not they have been rewritten.

use std::ops::Range;

use crate::batch::{Batch, BatchCompactor, BatchHeader, Decoder, Flags, SecretKey, seal_after_gap};
use crate::ids::{LogId, Offset, PartitionId};
use crate::layout::{Builder, Fields, FormatError};

/// The name of the file in a partition's directory that stores the offset below which all markers have been applied.
pub(crate) const ERASED_NAME: &str = "erased";

const MAGIC: [u8; 8] = *b"PYERA001";
const VERSION: u32 = 1;

/// The erasure markers of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ErasureMarkers {
    /// The offsets of the newest marker that has been applied and of all later ones, in ascending order.
    offsets: Vec<Offset>,
    /// The markers below this offset have been applied. It is not part of a recovery checkpoint.
    applied: Offset,
}

impl ErasureMarkers {
    /// Adds a batch if it is a marker that has not been added yet.
    #[inline]
    pub(crate) fn note(&mut self, header: &BatchHeader) {
        let offset = header.owner.base_offset;
        if header.is_erasure_marker() && self.offsets.last() < Some(&offset) {
            self.offsets.push(offset);
        }
    }

    /// Removes the markers at or above `end`.
    pub(crate) fn roll_back(&mut self, end: Offset) {
        self.offsets.retain(|offset| *offset < end);
    }

    /// Returns the markers in `offsets` that have not been applied.
    pub(crate) fn pending(&self, offsets: Range<Offset>) -> &[Offset] {
        let before = |end: Offset| self.offsets.partition_point(|offset| *offset < end);
        let end = before(offsets.end);
        &self.offsets[before(offsets.start.max(self.applied)).min(end)..end]
    }

    /// Returns the offset after the newest marker below `committed`, or zero if there has never been one.
    pub(crate) fn end(&self, committed: Offset) -> Offset {
        let newest = self.offsets.iter().rfind(|offset| **offset < committed);
        newest.and_then(|offset| offset.next()).unwrap_or_default().max(self.applied)
    }

    /// Notes that the markers below `end` have been applied.
    pub(crate) fn note_applied(&mut self, end: Offset) {
        self.applied = self.applied.max(end);
        let applied = self.offsets.partition_point(|offset| *offset < self.applied);
        self.offsets.drain(..applied.saturating_sub(1));
    }

    pub(crate) const fn applied(&self) -> Offset {
        self.applied
    }

    /// Appends the markers to a recovery checkpoint, of which they are the optional last field.
    pub(crate) fn encode(&self, builder: &mut Builder) {
        if !self.offsets.is_empty() {
            builder.u64(self.offsets.len() as u64);
        }
        for offset in &self.offsets {
            builder.u64(offset.get());
        }
    }

    /// Decodes what [`Self::encode`] wrote.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Self, FormatError> {
        let count = if fields.is_empty() { 0 } else { fields.count(size_of::<u64>())? };
        let offsets = (0..count).map(|_| fields.u64().map(Offset::new));
        let offsets = offsets.collect::<Result<Vec<_>, _>>()?;
        if !offsets.is_sorted() {
            return Err(FormatError::Field { field: "erasures" });
        }
        Ok(Self { offsets, applied: Offset::ZERO })
    }
}

/// The offsets that some markers erase. Invariant: the ranges are sorted, and neither empty nor adjacent.
#[derive(Debug)]
pub(crate) struct ErasedOffsets(Vec<Range<Offset>>);

impl ErasedOffsets {
    pub(crate) fn new(mut ranges: Vec<Range<Offset>>) -> Self {
        ranges.retain(|range| !range.is_empty());
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, kept| {
            let is_joined = next.start <= kept.end;
            if is_joined {
                kept.end = kept.end.max(next.end);
            }
            is_joined
        });
        Self(ranges)
    }

    /// Returns the first run of erased offsets within `offsets`.
    pub(crate) fn first_in(&self, offsets: Range<Offset>) -> Option<Range<Offset>> {
        let range = self.0.get(self.0.partition_point(|range| range.end <= offsets.start))?;
        Some(range.start.max(offsets.start)..range.end.min(offsets.end)).filter(|it| !it.is_empty())
    }

    fn contains(&self, offset: Offset) -> bool {
        self.first_in(offset..Offset::MAX).is_some_and(|range| range.start == offset)
    }
}

/// Removes erased records from batches.
pub(crate) struct BatchEraser<'a> {
    erased: &'a ErasedOffsets,
    key: Option<&'a SecretKey>,
    decoder: Decoder,
    compactor: BatchCompactor,
    rewritten: Vec<u8>,
}

impl<'a> BatchEraser<'a> {
    pub(crate) fn new(erased: &'a ErasedOffsets, key: Option<&'a SecretKey>) -> Self {
        let decoder = Decoder::with_key(key.cloned());
        Self { erased, key, decoder, compactor: BatchCompactor::default(), rewritten: Vec::new() }
    }

    /// Returns the sealed batch without its erased records, or `None` if it has none. `encrypt` encrypts a batch in place,
    /// and returns whether the result fits.
    ///
    /// # Errors
    /// Returns the offsets of the batch if its other records cannot be decoded, or would not fit in a batch.
    pub(crate) fn erase(
        &mut self,
        batch: &Batch<'_>,
        encrypt: impl Fn(&SecretKey, &mut Vec<u8>) -> bool,
    ) -> Result<Option<&[u8]>, Range<Offset>> {
        let (header, out) = (batch.header(), &mut self.rewritten);
        let offsets = header.owner.base_offset..header.next_offset();
        let first = self.erased.first_in(offsets.clone());
        if first.is_none() || header.flags.contains(Flags::CONTROL) {
            return Ok(None);
        }
        if first.as_ref() == Some(&offsets) {
            self.compactor.erase(header, out);
        } else {
            let Ok(rows) = self.decoder.rows(batch) else { return Err(offsets) };
            let keep: Vec<bool> =
                rows.iter().map(|row| !self.erased.contains(row.offset)).collect();
            if !keep.contains(&false) {
                return Ok(None);
            } else if !keep.contains(&true) {
                self.compactor.erase(header, out);
            } else if !self.compactor.thin(header, &rows, |row| keep[row], out) {
                return Err(offsets);
            }
        }
        if self.key.is_some_and(|key| !encrypt(key, out)) {
            return Err(offsets);
        }
        seal_after_gap(out, header.owner, header.gap_before);
        Ok(Some(out))
    }
}

/// Encodes the file [`ERASED_NAME`].
pub(crate) fn encode(log: LogId, partition: PartitionId, applied: Offset) -> Vec<u8> {
    let mut builder = Builder::new(MAGIC, VERSION);
    builder.u64(log.get()).u32(partition.get()).u64(applied.get());
    builder.finish()
}

/// Decodes the file [`ERASED_NAME`].
///
/// # Errors
/// Fails if the file is invalid. The markers that the partition still knows are then applied again.
pub(crate) fn decode(
    bytes: &[u8],
    log: LogId,
    partition: PartitionId,
) -> Result<Offset, FormatError> {
    let mut fields = Fields::open(bytes, MAGIC, VERSION)?;
    if (fields.u64()?, fields.u32()?) != (log.get(), partition.get()) {
        return Err(FormatError::Foreign);
    }
    let applied = Offset::new(fields.u64()?);
    fields.end().map(|()| applied)
}
