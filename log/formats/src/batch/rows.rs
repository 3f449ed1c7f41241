//! Zero-copy access to the rows of a batch.

use super::directory::ColumnKind;
use super::layout::{BinaryKinds, HEADER_VALUES, KEYS, Layout, VALUES, bit, delta_at, range_at};
use super::{BatchError, BatchHeader};
use crate::ids::{Offset, Timestamp};

/// A view of the rows of one batch, over its uncompressed body. Access to row *i* is O(1).
///
/// Invariant: the body passed all checks of [`Rows::open`], so no access can fail.
#[derive(Clone, Copy, Debug)]
pub struct Rows<'a> {
    layout: Layout,
    values: Binary<'a>,
    keys: Option<Binary<'a>>,
    create_times: Option<&'a [u8]>,
    /// Each row's offset relative to the base offset. Present only if the batch's offset range has gaps.
    offset_deltas: Option<&'a [u8]>,
    headers: Option<HeaderColumns<'a>>,
}

/// A borrowed view of one record.
#[derive(Clone, Copy, Debug)]
pub struct RecordView<'a> {
    /// The offset of the record, or its index in the batch if the batch is unsealed.
    pub offset: Offset,
    /// The key, or `None` if the record has no key. An empty key is not the same as `None`.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone. An empty value is not a tombstone.
    pub value: Option<&'a [u8]>,
    /// The time at which the producer created the record.
    pub create_time: Timestamp,
    /// The headers in the producer's order, including duplicates.
    pub headers: Headers<'a>,
}

impl<'a> Rows<'a> {
    /// Validates and opens `body`, the uncompressed body of the batch that has this header. The cost is proportional to
    /// the number of records and headers, not to their size. Does not verify checksums.
    ///
    /// # Errors
    /// Fails if the directory or a column is invalid. Returns [`BatchError::BodyKind`] if the body is not a rows body.
    pub fn open(header: &BatchHeader, body: &'a [u8]) -> Result<Self, BatchError> {
        Ok(Self::of(Layout::check(header, body)?, body))
    }

    /// Creates the view of `body`, which must be the body that `layout` was validated against.
    pub(super) fn of(layout: Layout, body: &'a [u8]) -> Self {
        let column = |kind| layout.extents.get(kind).map(|place| &body[place]);
        let values = Binary::of(VALUES, column).expect("the value column is always present");
        let headers = column(ColumnKind::HeaderOffsets).map(|offsets| HeaderColumns {
            offsets,
            keys: column(ColumnKind::HeaderKeyBytes)
                .expect("all header columns are present together"),
            key_offsets: column(ColumnKind::HeaderKeyOffsets)
                .expect("all header columns are present together"),
            values: Binary::of(HEADER_VALUES, column)
                .expect("all header columns are present together"),
        });
        let (keys, create_times) = (Binary::of(KEYS, column), column(ColumnKind::CreateTimes));
        let offset_deltas = column(ColumnKind::OffsetDeltas);
        Self { layout, values, keys, create_times, offset_deltas, headers }
    }

    /// Returns the number of rows, which is at least one.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a batch has at least one record")]
    pub const fn len(&self) -> usize {
        self.layout.len
    }

    /// Returns row `index`, or `None` if the index is out of range.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<RecordView<'a>> {
        (index < self.layout.len).then(|| self.row(index))
    }

    /// Returns the number of rows whose offset is below `offset`. If a row has exactly that offset, the result is the
    /// row's index.
    #[must_use]
    pub fn rows_before(&self, offset: Offset) -> usize {
        let delta = offset.since(self.layout.base_offset);
        let Some(deltas) = self.offset_deltas else {
            return usize::try_from(delta).unwrap_or(usize::MAX).min(self.layout.len);
        };
        let deltas = deltas.as_chunks::<4>().0;
        deltas.partition_point(|found| u64::from(u32::from_le_bytes(*found)) < delta)
    }

    /// Returns the row at `offset`, or `None` if the offset is outside the batch or its record was removed.
    #[must_use]
    pub fn at(&self, offset: Offset) -> Option<RecordView<'a>> {
        self.get(self.rows_before(offset)).filter(|row| row.offset == offset)
    }

    /// Iterates over all rows in offset order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = RecordView<'a>> + use<'a> {
        let rows = *self;
        (0..rows.layout.len).map(move |index| rows.row(index))
    }

    /// Returns the offset of row `index` relative to the base offset. `index` must be in range.
    #[inline]
    pub(super) fn offset_delta(&self, index: usize) -> u64 {
        self.offset_deltas.map_or(index as u64, |deltas| delta_at(deltas, index).into())
    }

    /// Returns row `index`, which must be in range.
    #[inline]
    fn row(&self, index: usize) -> RecordView<'a> {
        let delta = self.create_times.map_or(0, |deltas| delta_at(deltas, index));
        let range = "the range was checked when the rows were opened";
        RecordView {
            offset: self.layout.base_offset.checked_add(self.offset_delta(index)).expect(range),
            key: self.keys.and_then(|keys| keys.get(index)),
            value: self.values.get(index),
            create_time: self.layout.base_create_time.checked_add_us(delta.into()).expect(range),
            headers: self.headers.map_or(Headers::default(), |headers| headers.of(index)),
        }
    }
}

/// A binary column.
#[derive(Clone, Copy, Debug)]
struct Binary<'a> {
    bytes: &'a [u8],
    offsets: &'a [u8],
    validity: Option<&'a [u8]>,
}

impl<'a> Binary<'a> {
    /// Builds the binary column from the parts that `column` returns. Returns `None` if the column is absent.
    fn of(kinds: BinaryKinds, column: impl Fn(ColumnKind) -> Option<&'a [u8]>) -> Option<Self> {
        let (bytes, offsets) = (column(kinds.bytes)?, column(kinds.offsets)?);
        Some(Self { bytes, offsets, validity: column(kinds.validity) })
    }

    /// Returns entry `index`, or `None` if it is null.
    #[inline]
    fn get(self, index: usize) -> Option<&'a [u8]> {
        let valid = self.validity.is_none_or(|validity| bit(validity, index));
        valid.then(|| &self.bytes[range_at(self.offsets, index)])
    }
}

/// The columns for record headers.
#[derive(Clone, Copy, Debug)]
struct HeaderColumns<'a> {
    offsets: &'a [u8],
    keys: &'a [u8],
    key_offsets: &'a [u8],
    values: Binary<'a>,
}

impl<'a> HeaderColumns<'a> {
    /// Returns the headers of row `index`.
    #[inline]
    fn of(self, index: usize) -> Headers<'a> {
        Headers { columns: Some(self), range: range_at(self.offsets, index).into() }
    }

    /// Returns header `index`, counted across the whole batch.
    fn get(self, index: usize) -> (&'a str, Option<&'a [u8]>) {
        let key = &self.keys[range_at(self.key_offsets, index)];
        let key =
            std::str::from_utf8(key).expect("the key was validated when the rows were opened");
        (key, self.values.get(index))
    }
}

/// A half-open index range that implements `Copy`.
#[derive(Clone, Copy, Debug, Default)]
struct Indexes {
    start: usize,
    end: usize,
}

impl From<std::ops::Range<usize>> for Indexes {
    fn from(range: std::ops::Range<usize>) -> Self {
        Self { start: range.start, end: range.end }
    }
}

/// The headers of one record.
#[derive(Clone, Copy, Debug, Default)]
pub struct Headers<'a> {
    columns: Option<HeaderColumns<'a>>,
    range: Indexes,
}

impl<'a> Headers<'a> {
    /// Returns the number of headers.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.range.end - self.range.start
    }

    /// Returns whether there are no headers.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the keys and values in the producer's order. Values may be null, and keys may repeat.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + use<'a> {
        let Self { columns, range } = *self;
        (range.start..range.end).map_while(move |index| Some(columns?.get(index)))
    }

    /// Returns the value of the first header with this key, or `Some(None)` if that value is null.
    #[must_use]
    pub fn first(&self, key: &str) -> Option<Option<&'a [u8]>> {
        self.iter().find_map(|(found, value)| (found == key).then_some(value))
    }
}
