//! Checksums of committed records, which replicas exchange to compare their logs without sending the records.
//!
//! One checksum covers all batches of a range in their stored form. Different range checksums do not prove corruption,
//! because compaction may have removed different records on each replica. The replicas then compare the records
//! individually. The records that both replicas have must be identical.

use std::ops::Range;

use pyralog_runtime::yield_if_needed;

use super::super::Partition;
use crate::batch::{Batch, Decoder, Flags, Items, RecordView};
use crate::ids::Offset;
use crate::layout::{u32_at, u64_at};
use crate::limits::{COMPARED_BYTES, COMPARED_RECORDS_MAX, READ_BYTES_MAX};
use crate::partition::ReadError;
use crate::rate_limit::BackgroundRateLimiter;
use crate::recovery::CorruptRange;
use crate::segment::FilePosition;

/// The encoded size of a record's offset and checksum, in bytes.
const RECORD_BYTES: usize = 12;

/// The checksums of the committed records in an offset range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checksums {
    /// The offset after the last record that the checksums cover.
    pub next: Offset,
    /// The checksum of all batches.
    pub digest: u32,
    /// The offset and checksum of each record, in offset order. It is empty unless per-record checksums were requested.
    pub records: Vec<(Offset, u32)>,
}

impl Checksums {
    /// Returns the offsets of the records that both replicas have, but with different checksums.
    #[must_use]
    pub fn differing(&self, other: &Self) -> Vec<Offset> {
        let differs = |(offset, crc): &&(Offset, u32)| {
            let found = other.records.binary_search_by_key(offset, |(offset, _)| *offset);
            found.is_ok_and(|at| other.records[at].1 != *crc)
        };
        self.records.iter().filter(differs).map(|(offset, _)| *offset).collect()
    }

    /// Encodes the checksums for another replica. `next` is sent separately.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.digest.to_le_bytes().to_vec();
        for (offset, crc) in &self.records {
            bytes.extend_from_slice(&offset.get().to_le_bytes());
            bytes.extend_from_slice(&crc.to_le_bytes());
        }
        bytes
    }

    /// Decodes the output of [`Self::encode`]. Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(next: Offset, bytes: &[u8]) -> Option<Self> {
        let (digest, records) = bytes.split_first_chunk::<4>()?;
        let (records, []) = records.as_chunks::<RECORD_BYTES>() else { return None };
        let records = records.iter().map(|it| (Offset::new(u64_at(it, 0)), u32_at(it, 8)));
        Some(Self { next, digest: u32::from_le_bytes(*digest), records: records.collect() })
    }
}

impl Partition {
    /// Reads committed records, throttled by `pace`, and returns their checksums. One call covers a limited amount, so
    /// that it completes within about a minute. Returns no checksums for records that exist only in the object store.
    ///
    /// # Errors
    /// Fails if records cannot be read.
    pub fn checksums<'a>(
        &'a self,
        offsets: Range<Offset>,
        of_records: bool,
        pace: &'a BackgroundRateLimiter,
    ) -> crate::Boxed<'a, Result<Checksums, ReadError>> {
        Box::pin(async move {
            let mut found = Checksums { next: offsets.start, ..Checksums::default() };
            if offsets.start < self.comparable_from() {
                return Ok(found);
            }
            let (mut decoder, mut bytes) = (self.shell.decoder(), 0);
            while found.next < offsets.end && bytes < COMPARED_BYTES {
                pace.take(READ_BYTES_MAX as u64).await;
                let read = self.read(found.next, READ_BYTES_MAX).await?;
                if read.slices.is_empty() {
                    break;
                }
                for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
                    let Ok(batch) = batch else { return Ok(found) }; // This cannot fail, because the read verified the batch.
                    let (base, next) =
                        (batch.header().owner.base_offset, batch.header().next_offset());
                    if base >= offsets.end {
                        found.next = offsets.end; // Compaction has removed the rest of the range.
                    }
                    if next > offsets.end || found.records.len() >= COMPARED_RECORDS_MAX {
                        return Ok(found);
                    }
                    found.digest = crc32c::crc32c_append(found.digest, batch.header_bytes());
                    if of_records {
                        add_records(&mut found.records, &mut decoder, &batch);
                    }
                    (found.next, bytes) = (next, bytes + batch.bytes().len() as u64);
                    yield_if_needed().await;
                }
            }
            Ok(found)
        })
    }

    /// Marks the batch that contains `offset` as corrupt, because it differs from the copies on other replicas.
    ///
    /// # Errors
    /// Fails if the batch cannot be read.
    pub async fn mark_batch_corrupt(&self, offset: Offset) -> Result<(), ReadError> {
        let read = self.read(offset, 1).await?;
        let segment = self.shell.machine.borrow().segment_of(read.first_offset);
        let positions = FilePosition::STREAM_START..FilePosition::STREAM_START;
        let damage =
            CorruptRange { segment, positions, offsets: read.first_offset..read.next_offset };
        self.shell.record_found_corruption(&damage);
        if let Some(files) = &self.shell.files {
            self.shell.persist_corrupt_ranges(files).await;
        }
        Ok(())
    }

    /// Returns the first offset that replicas compare. Earlier records are in the object store, where all replicas
    /// share one copy.
    #[must_use]
    pub fn comparable_from(&self) -> Offset {
        let files = self.shell.files.as_ref();
        let local = files.map_or(Offset::ZERO, |files| files.manifest.get().local());
        self.watermarks().low.max(local)
    }

    /// Returns the offset after the last committed record in a closed segment. Records below it can be compared and
    /// repaired.
    #[must_use]
    pub fn comparable_until(&self) -> Offset {
        let machine = self.shell.machine.borrow();
        machine.settled().min(machine.head().segment)
    }
}

/// Adds the checksum of each record in a batch, or one checksum for the whole batch if its body cannot be decoded.
fn add_records(records: &mut Vec<(Offset, u32)>, decoder: &mut Decoder, batch: &Batch<'_>) {
    if batch.header().flags.contains(Flags::CONTROL) {
        return; // Skip control batches, because replicas store different placeholder batches for aborted records.
    }
    let owner = batch.header().owner;
    let mut seed = crc32c::crc32c(&owner.epoch.get().to_le_bytes());
    seed = crc32c::crc32c_append(seed, &owner.append_time.get().to_le_bytes());
    seed = crc32c::crc32c_append(seed, &owner.scarab_base.to_le_bytes());
    match decoder.rows(batch) {
        Ok(rows) => records.extend(rows.iter().map(|row| (row.offset, checksum(seed, &row)))),
        Err(_) => records.push((owner.base_offset, batch.header().header_crc)),
    }
}

fn checksum(seed: u32, row: &RecordView<'_>) -> u32 {
    let mut crc = crc32c::crc32c_append(seed, &row.create_time.get().to_le_bytes());
    let mut add = |field: Option<&[u8]>| {
        let len = field.map_or(u64::MAX, |field| field.len() as u64);
        crc = crc32c::crc32c_append(crc, &len.to_le_bytes());
        crc = crc32c::crc32c_append(crc, field.unwrap_or_default());
    };
    add(row.key);
    add(row.value);
    for (key, value) in row.headers.iter() {
        add(Some(key.as_bytes()));
        add(value);
    }
    crc
}
