//! The size limits of ordinary batches, and of batches with [large records](super::Flags::LARGE).

use super::{HEADER_BYTES, PushError, Record};
use crate::limits::{
    BATCH_BYTES_MAX, HEADER_BYTES_PER_RECORD_MAX, HEADERS_PER_RECORD_MAX, KEY_BYTES_MAX,
    LARGE_BATCH_BYTES_MAX, LARGE_HEADERS_MAX, LARGE_RECORD_BYTES_MAX, VALUE_BYTES_MAX,
};

/// The bytes that a header takes besides its key and value: two offsets and a validity bit.
pub(super) const HEADER_OVERHEAD_BYTES: usize = 9;

/// The largest body of a batch, and the largest parts of each of its records.
#[derive(Debug)]
pub(super) struct SizeLimits {
    /// Applies both to the stored and to the uncompressed body.
    pub(super) body_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) headers: usize,
    pub(super) header_bytes: usize,
}

impl SizeLimits {
    pub(super) const ORDINARY: Self = Self {
        body_bytes: BATCH_BYTES_MAX - HEADER_BYTES,
        value_bytes: VALUE_BYTES_MAX,
        headers: HEADERS_PER_RECORD_MAX,
        header_bytes: HEADER_BYTES_PER_RECORD_MAX,
    };

    pub(super) const LARGE: Self = Self {
        body_bytes: LARGE_BATCH_BYTES_MAX - HEADER_BYTES,
        value_bytes: LARGE_RECORD_BYTES_MAX,
        headers: LARGE_HEADERS_MAX,
        header_bytes: LARGE_RECORD_BYTES_MAX,
    };

    /// Checks each part of a record, and returns the record's payload size in bytes.
    #[inline]
    pub(super) fn check(&self, record: &Record<'_>) -> Result<usize, PushError> {
        let key = at_most("the key", KEY_BYTES_MAX, record.key.map_or(0, <[u8]>::len))?;
        let value = at_most("the value", self.value_bytes, record.value.map_or(0, <[u8]>::len))?;
        at_most("the number of headers", self.headers, record.headers.len())?;
        let length =
            |(key, value): &(&str, Option<&[u8]>)| key.len() + value.map_or(0, <[u8]>::len);
        let headers = record.headers.iter().map(length).sum();
        at_most("the length of the headers", self.header_bytes, headers)?;
        Ok(key + value + headers)
    }
}

/// Checks a record that exceeds the ordinary limits, and returns its payload size in bytes.
#[cold]
pub(super) fn check_large(record: &Record<'_>) -> Result<usize, PushError> {
    let payload = SizeLimits::LARGE.check(record)?;
    let size = payload + record.headers.len() * HEADER_OVERHEAD_BYTES;
    at_most("the size", LARGE_RECORD_BYTES_MAX, size).map(|_| payload)
}

#[inline]
const fn at_most(what: &'static str, max: usize, found: usize) -> Result<usize, PushError> {
    if found <= max { Ok(found) } else { Err(PushError::TooLarge { what, max, found }) }
}
