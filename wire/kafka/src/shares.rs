//! The share group requests (KIP-932) that a connection serves. The connection reads the records itself, and the
//! coordinator decides which member gets which offsets.

pub(crate) mod admin;
pub(crate) mod session;
#[cfg(test)]
pub(crate) mod tests;

use std::ops::Range;

use crate::messages::shares::AcquiredRecords;

/// Returns the offsets from `first` to `last`, inclusive. The range is empty if either is negative.
pub(crate) fn offsets(first: i64, last: i64) -> Range<u64> {
    match (u64::try_from(first), u64::try_from(last)) {
        (Ok(first), Ok(last)) => first..last + 1,
        _ => 0..0,
    }
}

/// Appends an offset to `ranges`, and extends the last range if possible.
pub(crate) fn extend(ranges: &mut Vec<AcquiredRecords>, offset: u64, delivery_count: i16) {
    let offset = offset.cast_signed();
    match ranges.last_mut() {
        Some(last) if last.last_offset + 1 == offset && last.delivery_count == delivery_count => {
            last.last_offset = offset;
        }
        _ => ranges.push(AcquiredRecords {
            first_offset: offset,
            last_offset: offset,
            delivery_count,
        }),
    }
}
