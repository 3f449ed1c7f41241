//! Comparing: checksums of final records, which replicas exchange in place of the records.
//!
//! One checksum stands for all batches of a range, as they are stored. If it differs, the records of the range are compared one by
//! one: compaction may have removed other ones there, and what both replicas have must be the same.

use std::ops::Range;

use pyralog_runtime::yield_if_needed;

use super::super::Partition;
use crate::batch::{Batch, Decoder, Flags, Items, RecordView};
use crate::ids::Offset;
use crate::layout::{u32_at, u64_at};
use crate::limits::{COMPARED_BYTES, COMPARED_RECORDS_MAX, READ_BYTES_MAX};
use crate::pace::Pace;
use crate::partition::ReadError;
use crate::recovery::Damage;
use crate::segment::FilePosition;

/// Bytes of a record's checksum, with its offset.
const RECORD_BYTES: usize = 12;

/// What is compared of the final records of some offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checksums {
    /// Offset after the last record.
    pub next: Offset,
    /// Of all batches.
    pub digest: u32,
    /// Of each record, in order of offset; empty unless asked for.
    pub records: Vec<(Offset, u32)>,
}

impl Checksums {
    /// The offsets of records that both have and that are not the same.
    #[must_use]
    pub fn differing(&self, other: &Self) -> Vec<Offset> {
        let differs = |(offset, crc): &&(Offset, u32)| {
            let found = other.records.binary_search_by_key(offset, |(offset, _)| *offset);
            found.is_ok_and(|at| other.records[at].1 != *crc)
        };
        self.records.iter().filter(differs).map(|(offset, _)| *offset).collect()
    }

    /// What travels between replicas, beside `next`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.digest.to_le_bytes().to_vec();
        for (offset, crc) in &self.records {
            bytes.extend_from_slice(&offset.get().to_le_bytes());
            bytes.extend_from_slice(&crc.to_le_bytes());
        }
        bytes
    }

    /// Reads what [`Self::encode`] has written; `None` if it is something else.
    #[must_use]
    pub fn decode(next: Offset, bytes: &[u8]) -> Option<Self> {
        let (digest, records) = bytes.split_first_chunk::<4>()?;
        let record = |bytes: &[u8]| (Offset::new(u64_at(bytes, 0)), u32_at(bytes, 8));
        let is_whole = records.len().is_multiple_of(RECORD_BYTES);
        let records = records.chunks_exact(RECORD_BYTES).map(record).collect();
        is_whole.then(|| Self { next, digest: u32::from_le_bytes(*digest), records })
    }
}

impl Partition {
    /// Reads final records and returns their checksums, at `pace` and so many at a time that the answer comes within a minute or so. Of
    /// records that are in the object store only it returns none.
    ///
    /// # Errors
    /// If records cannot be read.
    pub fn checksums<'a>(
        &'a self,
        offsets: Range<Offset>,
        of_records: bool,
        pace: &'a Pace,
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
                    let Ok(batch) = batch else { return Ok(found) }; // it was verified
                    let (base, next) =
                        (batch.header().owner.base_offset, batch.header().next_offset());
                    if base >= offsets.end {
                        found.next = offsets.end; // compaction has removed what came before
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

    /// Takes the batch with this record for damaged: it is not the one that other replicas have.
    ///
    /// # Errors
    /// If it cannot be read.
    pub async fn distrust(&self, offset: Offset) -> Result<(), ReadError> {
        let read = self.read(offset, 1).await?;
        let segment = self.shell.machine.borrow().segment_of(read.first_offset);
        let positions = FilePosition::STREAM_START..FilePosition::STREAM_START;
        let damage = Damage { segment, positions, offsets: read.first_offset..read.next_offset };
        self.shell.note_found(&damage);
        if let Some(files) = &self.shell.files {
            self.shell.remember_damages(files).await;
        }
        Ok(())
    }

    /// The offset of the first record that is compared: those before are in the object store, once for all replicas.
    #[must_use]
    pub fn comparable_from(&self) -> Offset {
        let files = self.shell.files.as_ref();
        let local = files.map_or(Offset::ZERO, |files| files.manifest.get().local());
        self.watermarks().low.max(local)
    }

    /// The offset after the last record of a closed segment that is final: what is compared, and can be healed.
    #[must_use]
    pub fn comparable_until(&self) -> Offset {
        let machine = self.shell.machine.borrow();
        machine.settled().min(machine.head().segment)
    }
}

/// Adds the checksums of the records of a batch, or of all of it if its body is none that can be opened.
fn add_records(records: &mut Vec<(Offset, u32)>, decoder: &mut Decoder, batch: &Batch<'_>) {
    if batch.header().flags.contains(Flags::CONTROL) {
        return; // Of aborted records each replica keeps something else.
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
