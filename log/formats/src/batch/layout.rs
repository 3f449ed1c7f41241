//! Validation of an untrusted body before its rows are accessed.
//!
//! Validation makes one pass each over the offsets, the validity bits and the header text. It establishes the invariant
//! of [`Layout`], which guarantees that no row access goes outside its column.

use std::ops::Range;

use super::directory::{ColumnKind, Extents};
use super::size_limits::SizeLimits;
use super::{BatchError, BatchHeader, BodyKind, ColumnFault};
use crate::ids::{Offset, Timestamp};
use crate::layout::u32_at;
use crate::limits::KEY_BYTES_MAX;

/// The kinds of the three columns that store binary entries: bytes, offsets and validity.
#[derive(Clone, Copy)]
pub(super) struct BinaryKinds {
    pub(super) bytes: ColumnKind,
    pub(super) offsets: ColumnKind,
    pub(super) validity: ColumnKind,
}

/// The columns for record values.
pub(super) const VALUES: BinaryKinds = BinaryKinds {
    bytes: ColumnKind::ValueBytes,
    offsets: ColumnKind::ValueOffsets,
    validity: ColumnKind::ValueValidity,
};

/// The columns for record keys.
pub(super) const KEYS: BinaryKinds = BinaryKinds {
    bytes: ColumnKind::KeyBytes,
    offsets: ColumnKind::KeyOffsets,
    validity: ColumnKind::KeyValidity,
};

/// The columns for header values.
pub(super) const HEADER_VALUES: BinaryKinds = BinaryKinds {
    bytes: ColumnKind::HeaderValueBytes,
    offsets: ColumnKind::HeaderValueOffsets,
    validity: ColumnKind::HeaderValueValidity,
};

/// The columns for record headers. They are either all present or all absent, except that the validity column is
/// optional.
pub(super) const HEADERS: [ColumnKind; 6] = [
    ColumnKind::HeaderOffsets,
    ColumnKind::HeaderKeyBytes,
    ColumnKind::HeaderKeyOffsets,
    ColumnKind::HeaderValueBytes,
    ColumnKind::HeaderValueOffsets,
    ColumnKind::HeaderValueValidity,
];

/// The layout of a validated body. It does not hold the body itself.
///
/// Invariants for the validated body: the length of every column matches its number of entries. The entries of an
/// offsets column start at 0, never decrease and end at the length of the matching bytes column. Null entries are
/// empty. The header keys are valid UTF-8, both concatenated and individually. No create time overflows. Offset deltas
/// increase and stay within the batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) extents: Extents,
    pub(super) len: usize,
    pub(super) base_offset: Offset,
    pub(super) base_create_time: Timestamp,
}

impl Layout {
    /// Validates the uncompressed `body` against its header.
    pub(super) fn check(header: &BatchHeader, body: &[u8]) -> Result<Self, BatchError> {
        if header.body_kind != BodyKind::Rows {
            return Err(BatchError::BodyKind { found: header.body_kind.code() });
        }
        let (expected, found) = (header.uncompressed_len as usize, body.len());
        if found != expected {
            return Err(BatchError::Length { expected, found });
        }
        let extents = Extents::read(body)?;
        let len = header.record_count as usize;
        let limits = header.flags.limits();
        let columns = Columns { body, extents, limits };
        columns.check_binary(VALUES, len, limits.value_bytes)?;
        if columns.any(&[KEYS.bytes, KEYS.offsets, KEYS.validity]) {
            columns.check_binary(KEYS, len, KEY_BYTES_MAX)?;
        }
        if columns.any(&HEADERS) {
            columns.check_headers(len)?;
        }
        columns
            .check_create_times(len, header.max_create_time.since_us(header.base_create_time))?;
        columns.check_deltas(header)?;
        let base_offset = header.owner.base_offset;
        Ok(Self { extents, len, base_offset, base_create_time: header.base_create_time })
    }
}

/// A body whose column positions are valid and whose contents are being validated.
struct Columns<'a> {
    body: &'a [u8],
    extents: Extents,
    limits: &'static SizeLimits,
}

impl<'a> Columns<'a> {
    /// Returns whether any of the columns is present.
    fn any(&self, kinds: &[ColumnKind]) -> bool {
        kinds.iter().any(|kind| self.extents.get(*kind).is_some())
    }

    /// Returns the bytes of a required column.
    fn required_column(&self, kind: ColumnKind) -> Result<&'a [u8], BatchError> {
        Ok(&self.body[self.extents.required_range(kind)?])
    }

    /// Checks `entries` binary entries of at most `max` bytes each.
    fn check_binary(
        &self,
        kinds: BinaryKinds,
        entries: usize,
        max: usize,
    ) -> Result<(), BatchError> {
        let bytes = self.required_column(kinds.bytes)?;
        let offsets = self.check_offsets(kinds.offsets, entries, bytes.len(), max)?;
        let Some(validity) = self.extents.get(kinds.validity) else {
            return Ok(());
        };
        let validity = &self.body[validity];
        expect_len(kinds.validity, entries.div_ceil(8), validity.len())?;
        let null_with_bytes =
            |index: &usize| !bit(validity, *index) && !range_at(offsets, *index).is_empty();
        match (0..entries).find(null_with_bytes) {
            None => Ok(()),
            Some(index) => Err(kinds.validity.fault(ColumnFault::NullWithBytes { index })),
        }
    }

    /// Validates an offsets column with `entries` entries that point into data of length `end`. No entry may be longer
    /// than `max`.
    fn check_offsets(
        &self,
        kind: ColumnKind,
        entries: usize,
        end: usize,
        max: usize,
    ) -> Result<&'a [u8], BatchError> {
        let offsets = self.required_column(kind)?;
        expect_len(kind, (entries + 1) * 4, offsets.len())?;
        let mut previous = 0;
        for index in 0..=entries {
            let found = offset_at(offsets, index);
            // A negative offset becomes `usize::MAX`, which fails the range check. The first offset must be 0, and the
            // last must be `end`.
            let current = usize::try_from(found).unwrap_or(usize::MAX);
            let bounds = if index == entries { end..=end } else { previous..=end };
            if !bounds.contains(&current) || current < previous || (index == 0 && current != 0) {
                return Err(kind.fault(ColumnFault::Offset { index, found }));
            }
            if current - previous > max {
                let (index, found) = (index - 1, current - previous);
                return Err(kind.fault(ColumnFault::TooLarge { index, max, found }));
            }
            previous = current;
        }
        Ok(offsets)
    }

    /// Checks the headers of `records` records.
    fn check_headers(&self, records: usize) -> Result<(), BatchError> {
        let kind = ColumnKind::HeaderKeyOffsets;
        let key_offsets = self.required_column(kind)?;
        let entries = key_offsets.len() / 4;
        let entries = entries
            .checked_sub(1)
            .ok_or(kind.fault(ColumnFault::Length { expected: 4, found: key_offsets.len() }))?;
        let kind = ColumnKind::HeaderOffsets;
        let offsets = self.check_offsets(kind, records, entries, self.limits.headers)?;
        self.check_header_keys(entries)?;
        self.check_binary(HEADER_VALUES, entries, self.limits.header_bytes)?;
        let value_offsets = self.required_column(HEADER_VALUES.offsets)?;
        for index in 0..records {
            let Range { start, end } = range_at(offsets, index);
            let bytes = |offsets| span_at(offsets, start, end).len();
            let (max, found) =
                (self.limits.header_bytes, bytes(key_offsets) + bytes(value_offsets));
            if found > max {
                return Err(kind.fault(ColumnFault::TooLarge { index, max, found }));
            }
        }
        Ok(())
    }

    /// Checks that the header keys are valid UTF-8 as a whole, and that every key starts on a character boundary.
    fn check_header_keys(&self, entries: usize) -> Result<(), BatchError> {
        let (bytes, kind) =
            (self.required_column(ColumnKind::HeaderKeyBytes)?, ColumnKind::HeaderKeyOffsets);
        let max = self.limits.header_bytes;
        let offsets = self.check_offsets(kind, entries, bytes.len(), max)?;
        let text = std::str::from_utf8(bytes).map_err(|error| {
            ColumnKind::HeaderKeyBytes.fault(ColumnFault::Utf8 { position: error.valid_up_to() })
        })?;
        let cut = |index: &usize| !text.is_char_boundary(range_at(offsets, *index).start);
        match (0..entries).find(cut) {
            None => Ok(()),
            Some(index) => {
                let found = offset_at(offsets, index);
                Err(kind.fault(ColumnFault::Offset { index, found }))
            }
        }
    }

    /// Checks that no create time exceeds the maximum in the header.
    fn check_create_times(&self, records: usize, span_us: u64) -> Result<(), BatchError> {
        let kind = ColumnKind::CreateTimes;
        let Some(place) = self.extents.get(kind) else {
            return Ok(());
        };
        let deltas = &self.body[place];
        expect_len(kind, records * 4, deltas.len())?;
        let late = |index: &usize| u64::from(delta_at(deltas, *index)) > span_us;
        match (0..records).find(late) {
            None => Ok(()),
            Some(index) => {
                let max = usize::try_from(span_us).unwrap_or(usize::MAX);
                let found = delta_at(deltas, index) as usize;
                Err(kind.fault(ColumnFault::TooLarge { index, max, found }))
            }
        }
    }
}

impl Columns<'_> {
    /// Checks that the offset deltas are strictly increasing and within the batch. If no record was removed, the delta
    /// column must be absent.
    fn check_deltas(&self, header: &BatchHeader) -> Result<(), BatchError> {
        let (kind, len) = (ColumnKind::OffsetDeltas, header.record_count as usize);
        if header.removed == 0 {
            let place = self.extents.get(kind);
            return if place.is_none() { Ok(()) } else { Err(kind.fault(ColumnFault::Presence)) };
        }
        let deltas = self.required_column(kind)?;
        expect_len(kind, len * 4, deltas.len())?;
        let mut least = 0;
        for index in 0..len {
            let found = delta_at(deltas, index);
            if found < least || found >= header.offset_count() {
                return Err(kind.fault(ColumnFault::Offset { index, found: found.cast_signed() }));
            }
            least = found + 1;
        }
        Ok(())
    }
}

/// Fails if the length of a column is not the length that its entries require.
fn expect_len(kind: ColumnKind, expected: usize, found: usize) -> Result<(), BatchError> {
    if expected == found {
        Ok(())
    } else {
        Err(kind.fault(ColumnFault::Length { expected, found }))
    }
}

/// Returns the offset at `index` in an offsets column.
#[inline]
fn offset_at(offsets: &[u8], index: usize) -> i32 {
    u32_at(offsets, index * 4).cast_signed()
}

/// Returns entry `index` of a delta column, which holds offset deltas or create time deltas in microseconds.
#[inline]
pub(super) fn delta_at(deltas: &[u8], index: usize) -> u32 {
    u32_at(deltas, index * 4)
}

/// Returns the range of entry `index` in a validated offsets column.
#[inline]
pub(super) fn range_at(offsets: &[u8], index: usize) -> Range<usize> {
    span_at(offsets, index, index + 1)
}

/// Returns the range that entries `start..end` occupy in a validated offsets column.
#[inline]
fn span_at(offsets: &[u8], start: usize, end: usize) -> Range<usize> {
    let at = |index| usize::try_from(offset_at(offsets, index)).expect("offsets were checked");
    at(start)..at(end)
}

/// Returns bit `index` of a bitmap, least significant bit first.
#[inline]
pub(super) fn bit(bits: &[u8], index: usize) -> bool {
    bits[index / 8] >> (index % 8) & 1 == 1
}

#[cfg(test)]
mod tests;
