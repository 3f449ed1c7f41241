//! Reads a single record from a body that may be only partly available. It reads only the bytes that the record needs.
//!
//! The prover runs this code over the whole body, and the verifier runs it over the disclosed parts. Because both run
//! the same code, the prover reads exactly the byte ranges that the verifier will need.

use std::fmt;
use std::ops::Range;

use super::directory::{ColumnKind, Extents, LENGTH_BYTES};
use super::layout::{BinaryKinds, HEADER_VALUES, HEADERS, KEYS, VALUES, bit};
use super::{BatchError, BatchHeader, BodyKind, Codec, ColumnFault};
use crate::ids::Timestamp;
use crate::layout::u32_at;
use crate::limits::{
    DIRECTORY_BYTES_MAX, HEADER_BYTES_PER_RECORD_MAX, HEADERS_PER_RECORD_MAX, KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
};

/// A function that returns a range of the body, or `None` if that range is not available.
pub(crate) type Reader<'r, 'a> = &'r mut dyn FnMut(Range<usize>) -> Option<&'a [u8]>;

/// The keys and values of a record's headers.
type SingleRecordHeaders<'a> = Vec<(&'a str, Option<&'a [u8]>)>;

/// A single record, read without the rest of its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SingleRecord<'a> {
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) create_time: Timestamp,
    pub(crate) headers: SingleRecordHeaders<'a>,
}

/// The reason that a single record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SingleRecordError {
    /// The available parts of the body are invalid.
    Batch(BatchError),
    /// A required part of the body is not available.
    PartUnavailable,
}

impl From<BatchError> for SingleRecordError {
    fn from(error: BatchError) -> Self {
        Self::Batch(error)
    }
}

impl fmt::Display for SingleRecordError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batch(error) => error.fmt(formatter),
            Self::PartUnavailable => formatter.write_str("a part of the record is not disclosed"),
        }
    }
}

/// Reads record `index` from the uncompressed rows body of the batch that has this header.
///
/// # Errors
/// Fails if a required part is missing or the available parts are invalid.
///
/// # Panics
/// Panics if `index` is out of range or the batch is compressed. A compressed body cannot be read in parts.
pub(crate) fn read<'a>(
    header: &BatchHeader,
    index: usize,
    body: Reader<'_, 'a>,
) -> Result<SingleRecord<'a>, SingleRecordError> {
    assert!(
        index < header.record_count as usize && header.codec == Codec::None,
        "cannot read record {index} of {header:?}"
    );
    if header.body_kind != BodyKind::Rows {
        return Err(BatchError::BodyKind { found: header.body_kind.code() }.into());
    }
    let extents = directory(header, body)?;
    let mut parts = PartialBody { extents, records: header.record_count as usize, body };
    let entry = Entry { index, count: parts.records };
    let value = parts.binary(VALUES, entry, VALUE_BYTES_MAX)?;
    let mut key = None;
    if parts.any(&[KEYS.bytes, KEYS.offsets, KEYS.validity]) {
        key = parts.binary(KEYS, entry, KEY_BYTES_MAX)?;
    }
    let headers = if parts.any(&HEADERS) { parts.headers(entry)? } else { Vec::new() };
    let delta = parts.create_time(index)?;
    let max = header.max_create_time.since_us(header.base_create_time);
    if u64::from(delta) > max {
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        let fault = ColumnFault::TooLarge { index, max, found: delta as usize };
        return Err(ColumnKind::CreateTimes.fault(fault).into());
    }
    let create_time = header.base_create_time.checked_add_us(delta.into());
    Ok(SingleRecord {
        key,
        value,
        create_time: create_time.expect("the create time is at most the header's maximum"),
        headers,
    })
}

/// Reads the directory of the body.
fn directory(header: &BatchHeader, body: Reader<'_, '_>) -> Result<Extents, SingleRecordError> {
    let end = header.uncompressed_len as usize;
    let truncated = |expected| BatchError::Truncated { expected, found: end };
    if end < LENGTH_BYTES {
        return Err(truncated(LENGTH_BYTES).into());
    }
    let len = u32_at(body(0..LENGTH_BYTES).ok_or(SingleRecordError::PartUnavailable)?, 0) as usize;
    if len > DIRECTORY_BYTES_MAX || LENGTH_BYTES + len > end {
        return Err(truncated(LENGTH_BYTES + len).into());
    }
    let archive =
        body(LENGTH_BYTES..LENGTH_BYTES + len).ok_or(SingleRecordError::PartUnavailable)?;
    Ok(Extents::read_archive(archive, end)?)
}

/// The index of an entry in a column that has `count` entries.
#[derive(Clone, Copy)]
struct Entry {
    index: usize,
    count: usize,
}

/// A body whose byte ranges are read on demand.
struct PartialBody<'r, 'a> {
    extents: Extents,
    records: usize,
    body: Reader<'r, 'a>,
}

impl<'a> PartialBody<'_, 'a> {
    /// Returns whether any of the columns is present.
    fn any(&self, kinds: &[ColumnKind]) -> bool {
        kinds.iter().any(|kind| self.extents.get(*kind).is_some())
    }

    /// Reads `range` from a column that must be `len` bytes long.
    fn part(
        &mut self,
        kind: ColumnKind,
        len: usize,
        range: Range<usize>,
    ) -> Result<&'a [u8], SingleRecordError> {
        let place = self.extents.required_range(kind)?;
        if place.len() != len {
            let (expected, found) = (len, place.len());
            return Err(kind.fault(ColumnFault::Length { expected, found }).into());
        }
        self.within(&place, range)
    }

    /// Reads `range` from the column at `place`. The range must be within the column.
    fn within(
        &mut self,
        place: &Range<usize>,
        range: Range<usize>,
    ) -> Result<&'a [u8], SingleRecordError> {
        if range.is_empty() {
            return Ok(&[]);
        }
        (self.body)(place.start + range.start..place.start + range.end)
            .ok_or(SingleRecordError::PartUnavailable)
    }

    /// Reads the byte range of one entry from an offsets column. The range is at most `max` bytes long and ends at or
    /// before `end`.
    fn span(
        &mut self,
        kind: ColumnKind,
        Entry { index, count }: Entry,
        end: usize,
        max: usize,
    ) -> Result<Range<usize>, SingleRecordError> {
        let pair = self.part(kind, (count + 1) * 4, index * 4..index * 4 + 8)?;
        let at = |at| usize::try_from(u32_at(pair, at)).unwrap_or(usize::MAX);
        let (start, stop) = (at(0), at(4));
        let sound = start <= stop
            && stop <= end
            && (index != 0 || start == 0)
            && (index + 1 != count || stop == end);
        if !sound {
            let found = u32_at(pair, 4).cast_signed();
            return Err(kind.fault(ColumnFault::Offset { index, found }).into());
        }
        if stop - start > max {
            let found = stop - start;
            return Err(kind.fault(ColumnFault::TooLarge { index, max, found }).into());
        }
        Ok(start..stop)
    }

    /// Reads an entry of a binary column. Returns `None` if the entry is null.
    fn binary(
        &mut self,
        kinds: BinaryKinds,
        entry: Entry,
        max: usize,
    ) -> Result<Option<&'a [u8]>, SingleRecordError> {
        let bytes = self.extents.required_range(kinds.bytes)?;
        let Entry { index, count } = entry;
        let span = self.span(kinds.offsets, entry, bytes.len(), max)?;
        if self.extents.get(kinds.validity).is_some() {
            let byte = self.part(kinds.validity, count.div_ceil(8), index / 8..index / 8 + 1)?;
            if !bit(byte, index % 8) {
                let fault = kinds.validity.fault(ColumnFault::NullWithBytes { index });
                return if span.is_empty() { Ok(None) } else { Err(fault.into()) };
            }
        }
        self.within(&bytes, span).map(Some)
    }

    /// Reads the headers of a record.
    fn headers(&mut self, record: Entry) -> Result<SingleRecordHeaders<'a>, SingleRecordError> {
        let kind = ColumnKind::HeaderKeyOffsets;
        let found = self.extents.required_range(kind)?.len();
        let count = (found / 4).checked_sub(1);
        let count = count.ok_or(kind.fault(ColumnFault::Length { expected: 4, found }))?;
        let range = self.span(ColumnKind::HeaderOffsets, record, count, HEADERS_PER_RECORD_MAX)?;
        let mut headers = Vec::with_capacity(range.len());
        for index in range {
            let entry = Entry { index, count };
            let key = self.header_key(entry)?;
            headers.push((key, self.binary(HEADER_VALUES, entry, HEADER_BYTES_PER_RECORD_MAX)?));
        }
        Ok(headers)
    }

    /// Reads one header key.
    fn header_key(&mut self, entry: Entry) -> Result<&'a str, SingleRecordError> {
        let kind = ColumnKind::HeaderKeyBytes;
        let bytes = self.extents.required_range(kind)?;
        let (offsets, end) = (ColumnKind::HeaderKeyOffsets, bytes.len());
        let span = self.span(offsets, entry, end, HEADER_BYTES_PER_RECORD_MAX)?;
        let position = span.start;
        std::str::from_utf8(self.within(&bytes, span)?)
            .map_err(|_| kind.fault(ColumnFault::Utf8 { position }).into())
    }

    /// Returns the create time of record `index`, in microseconds after the batch's smallest create time.
    fn create_time(&mut self, index: usize) -> Result<u32, SingleRecordError> {
        let kind = ColumnKind::CreateTimes;
        if self.extents.get(kind).is_none() {
            return Ok(0);
        }
        let delta = self.part(kind, self.records * 4, index * 4..index * 4 + 4)?;
        Ok(u32_at(delta, 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BuilderConfig, Decoder, HEADER_BYTES, Record, RowsBuilder};

    #[test]
    fn a_record_by_itself_is_the_record_among_others() {
        let mut dice = fastrand::Rng::with_seed(5);
        for round in 0..300_u32 {
            let mut builder = RowsBuilder::new(BuilderConfig::default());
            let count = dice.usize(1..40);
            for _ in 0..count {
                let text = vec![b'x'; dice.usize(..300)];
                let value = (dice.u8(..5) > 0).then_some(&text[..]);
                let key = (round % 3 > 0 && dice.bool()).then_some(&text[..text.len() / 2]);
                let headers = [("a", Some(&b"1"[..])), ("höhe", None), ("", Some(&text[..]))];
                let headers = &headers[..if round % 2 == 0 { dice.usize(..=3) } else { 0 }];
                let create_time = Timestamp::new(1000 + dice.i64(0..=i64::from(round)));
                builder.push(&Record { key, value, create_time, headers }).unwrap();
            }
            let bytes = builder.finish(None).unwrap();
            let batch = crate::batch::Batch::parse(&bytes).unwrap();
            let mut decoder = Decoder::new();
            let rows = decoder.rows(&batch).unwrap();
            for (index, row) in rows.iter().enumerate() {
                let mut whole = |range: Range<usize>| bytes[HEADER_BYTES..].get(range);
                let lone = read(batch.header(), index, &mut whole).unwrap();
                assert_eq!(
                    (lone.key, lone.value, lone.create_time),
                    (row.key, row.value, row.create_time)
                );
                assert_eq!(lone.headers, row.headers.iter().collect::<Vec<_>>());
            }
        }
    }
}
