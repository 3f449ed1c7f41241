//! The batches that a consumer returns. Their records are views into the receive buffer.

use std::ops::Range;

use pyralog_formats::batch::{
    ArrowRows, BatchError, BatchHeader, Buffer, Decoder, Flags, Headers, Item, Items, RecordView,
    Rows,
};
use pyralog_formats::ids::{Offset, PartitionId, Timestamp};
use pyralog_formats::merkle::batch_hash;
use pyralog_formats::scarab::ScarabId;
use pyralog_wire::message::{FetchFrom, Fetched};

use crate::cursor::Cursor;
use crate::verifying::Received;

/// A batch of records from one partition. It shares the buffer into which it was received, so cloning it and reading
/// its records copy no data.
#[derive(Clone, Debug)]
pub struct FetchedBatch {
    partition: PartitionId,
    rows: ArrowRows,
    /// The offset of the first record to return.
    from: Offset,
    high: Offset,
}

/// A record that borrows its data from a fetched batch.
#[derive(Clone, Copy, Debug)]
pub struct FetchedRecord<'a> {
    /// The offset of the record.
    pub offset: Offset,
    /// The key, or `None` if the record has no key. An empty key is not the same as `None`.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone. An empty value is not a tombstone.
    pub value: Option<&'a [u8]>,
    /// The time at which the producer created the record.
    pub create_time: Timestamp,
    /// The headers in the producer's order, including duplicates.
    pub headers: Headers<'a>,
    /// The Scarab id of the first record of the batch, or zero if the batch has no ids.
    scarab_base: u64,
    /// The index of the record in the batch as it was originally appended.
    index: u64,
}

impl<'a> FetchedRecord<'a> {
    fn new(view: RecordView<'a>, header: &BatchHeader) -> Self {
        let RecordView { offset, key, value, create_time, headers } = view;
        let (scarab_base, index) =
            (header.owner.scarab_base, offset.since(header.owner.base_offset));
        Self { offset, key, value, create_time, headers, scarab_base, index }
    }

    /// Returns the record's Scarab id, which is permanently unique within the cluster. Returns `None` if the record was
    /// appended by a server that issues no ids. A batch stores only the id of its first record. The records of a batch
    /// have consecutive ticks, so the client computes the other ids.
    #[must_use]
    pub const fn scarab(&self) -> Option<ScarabId> {
        if self.scarab_base == 0 {
            return None;
        }
        ScarabId::from_raw(self.scarab_base).nth(self.index)
    }
}

impl FetchedBatch {
    /// Creates a batch that starts at offset `from`, which must be within `rows`.
    pub(crate) fn new(partition: PartitionId, from: Offset, rows: ArrowRows, high: Offset) -> Self {
        Self { partition, rows, from, high }
    }

    /// Returns the partition that the data was read from.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Returns the header of the batch.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        self.rows.header()
    }

    /// Returns the offset range of the records, excluding any before the position at which reading started. Compaction
    /// may have removed records from the range, so count them with [`Self::len`].
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.from..self.header().next_offset()
    }

    /// Returns the number of records that `records` yields.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.rows().len() - self.skipped()
    }

    /// Returns whether the batch yields no records. A batch returned by a consumer is never empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the records from the read position on, in offset order.
    pub fn records(&self) -> impl Iterator<Item = FetchedRecord<'_>> {
        let header = self.header();
        let views = self.rows.rows().iter().skip(self.skipped());
        views.map(|view| FetchedRecord::new(view, header))
    }

    /// Returns the number of records at the start of the batch that precede the read position.
    fn skipped(&self) -> usize {
        self.rows.rows().rows_before(self.from)
    }

    /// Returns all rows of the batch, including those before the read position.
    #[must_use]
    pub fn rows(&self) -> Rows<'_> {
        self.rows.rows()
    }

    /// Returns all rows of the batch as Arrow columns that share the receive buffer.
    #[must_use]
    pub const fn arrow(&self) -> &ArrowRows {
        &self.rows
    }

    /// Returns the time at which the owner of the partition appended the batch.
    #[must_use]
    pub const fn append_time(&self) -> Timestamp {
        self.header().owner.append_time
    }

    /// Returns the size of the batch as it is stored and transferred, in bytes.
    #[must_use]
    pub const fn stored_bytes(&self) -> usize {
        self.header().total_len()
    }

    /// Returns the offset after the partition's last committed record at the time of the fetch.
    #[must_use]
    pub const fn high_watermark(&self) -> Offset {
        self.high
    }
}

/// The batches decoded from a payload, and the first decoding error, if any.
pub(crate) struct DecodedPayload {
    pub(crate) batches: Vec<FetchedBatch>,
    /// The offset at which reading starts within this payload, or `None` if the start position has not been reached
    /// yet.
    pub(crate) begins: Option<Offset>,
    /// The first unreadable offset and the cause.
    pub(crate) fault: Option<(Offset, BatchError)>,
}

/// A response to a fetch of one partition.
pub(crate) struct ReceivedFetch<'a> {
    pub(crate) partition: PartitionId,
    pub(crate) fetched: &'a Fetched,
    pub(crate) payload: &'a Buffer,
    /// The cursor that selects the wanted batches.
    pub(crate) cursor: &'a Cursor,
}

impl ReceivedFetch<'_> {
    /// Verifies every checksum and decodes the batches that the cursor wants, up to the first corrupt batch. Appends
    /// the hash of each valid batch to `hashes`, including batches that are not wanted.
    pub(crate) fn open(
        &self,
        decoder: &mut Decoder,
        mut hashes: Option<&mut Vec<Received>>,
    ) -> DecodedPayload {
        let (mut batches, mut begins) = (Vec::new(), None);
        let mut expected = self.fetched.first_offset;
        let mut items = Items::new(self.payload);
        loop {
            let position = items.position();
            let batch = match items.next() {
                None => return DecodedPayload { batches, begins, fault: None },
                Some(Ok(Item::Mark(_))) => continue,
                Some(Ok(Item::Batch(batch))) => batch,
                Some(Err(error)) => {
                    return DecodedPayload { batches, begins, fault: Some((expected, error)) };
                }
            };
            let bytes = self.payload.slice_with_length(position, batch.bytes().len());
            let opened = batch.verify().and_then(|batch| {
                let header = *batch.header();
                let offsets = (header.owner.base_offset, header.next_offset());
                if let Some(hashes) = &mut hashes {
                    let hash = batch_hash(batch.bytes())
                        .expect("the batch is complete and its header was parsed");
                    hashes.push(Received { offsets: offsets.0..offsets.1, hash });
                }
                let theirs = header.flags.contains(Flags::CONTROL);
                let is_early = begins.is_none() && !self.cursor.begins_with(header.max_create_time);
                if theirs || is_early || !self.cursor.wants(offsets) {
                    return Ok((offsets.1, None));
                }
                let rows = ArrowRows::open(&bytes, decoder)?;
                begins = begins.or_else(|| first_record(self.cursor, &rows, self.fetched.low));
                let Some(begins) = begins else { return Ok((offsets.1, None)) };
                // Records below the low watermark are deleted, even if their batch is still stored.
                let from =
                    self.cursor.offset().unwrap_or(self.fetched.low).max(offsets.0).max(begins);
                let batch = FetchedBatch::new(self.partition, from, rows, self.fetched.high);
                // Compaction may have removed all records of the batch at or after the read position.
                Ok((offsets.1, (!batch.is_empty()).then_some(batch)))
            });
            match opened {
                Ok((next, batch)) => {
                    expected = next;
                    batches.extend(batch);
                }
                Err(error) => {
                    return DecodedPayload { batches, begins, fault: Some((expected, error)) };
                }
            }
        }
    }
}

/// Returns the offset in `rows` at which reading starts. If the start position is a timestamp, this is the offset of
/// the first record created at or after that timestamp.
fn first_record(cursor: &Cursor, rows: &ArrowRows, low: Offset) -> Option<Offset> {
    if !matches!(cursor.from(), FetchFrom::Time(_)) {
        return Some(rows.header().owner.base_offset);
    }
    let mut records = rows.rows().iter().filter(|record| record.offset >= low);
    records.find(|record| cursor.begins_with(record.create_time)).map(|record| record.offset)
}
