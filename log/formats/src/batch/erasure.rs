//! Erasure markers: control batches that list earlier records of their partition which must be erased.
//!
//! A marker has one record. Its value is a list of half-open offset ranges, each as two little-endian `u64`. The schema id
//! identifies the marker, so that recovery finds it from the header alone.

use std::ops::Range;

use super::{BatchHeader, BuilderConfig, Flags, Record, Rows, RowsBuilder};
use crate::ids::Offset;
use crate::layout::u64_at;

/// The schema id of an erasure marker.
const ERASURE_SCHEMA_ID: u32 = u32::from_le_bytes(*b"PYE1");

/// The encoded size of a range.
const RANGE_BYTES: usize = 16;

impl BatchHeader {
    /// Returns whether the batch is an erasure marker.
    #[must_use]
    #[inline]
    pub fn is_erasure_marker(&self) -> bool {
        self.flags == Flags::CONTROL && self.schema_id == ERASURE_SCHEMA_ID
    }
}

/// Builds the unsealed marker that erases the records in `ranges`.
///
/// # Panics
/// Panics if the ranges do not fit in a batch of the default size.
#[must_use]
pub fn erasure_marker(ranges: &[Range<Offset>]) -> Vec<u8> {
    let bounds = ranges.iter().flat_map(|range| [range.start, range.end]);
    let value: Vec<u8> = bounds.flat_map(|offset| offset.get().to_le_bytes()).collect();
    let mut builder = RowsBuilder::new(BuilderConfig {
        flags: Flags::CONTROL,
        schema_id: ERASURE_SCHEMA_ID,
        ..BuilderConfig::default()
    });
    builder.push(&Record { value: Some(&value), ..Record::default() }).expect("the ranges fit");
    builder.finish(None).expect("a batch of one record is valid")
}

/// Returns the ranges that the rows of an erasure marker list, or `None` if they are malformed.
#[must_use]
pub fn erased_ranges(rows: &Rows<'_>) -> Option<Vec<Range<Offset>>> {
    let (ranges, []) = rows.get(0)?.value?.as_chunks::<RANGE_BYTES>() else { return None };
    let decode = |it: &[u8; RANGE_BYTES]| Offset::new(u64_at(it, 0))..Offset::new(u64_at(it, 8));
    Some(ranges.iter().map(decode).collect())
}
