//! Repair: fetches corrupt records from another replica and rewrites their segment.
//!
//! The files of replicas differ, but their committed records have the same offsets and bytes. Batches from another
//! replica can therefore replace the corrupt ones. The repaired segment is swapped in the same way as a compacted
//! segment.
//!
//! Compacted ranges are not repaired. The other replica may have been compacted at a different time. A repair could
//! then bring back a record after this replica has already removed both the record and its tombstone.

use std::ops::Range;
use std::pin::Pin;

use pyralog_runtime::file;

use super::super::{Partition, PartitionFiles, PartitionShell};
use crate::batch::{Batch, BatchHeader, Flags, Items, seal_after_gap};
use crate::ids::{Offset, Timestamp};
use crate::limits::{PREALLOCATE_STEP_MAX, READ_BYTES_MAX};
use crate::manifest::SWAP_NAME;
use crate::partition::walk::ReadTarget;
use crate::partition::{ClosedSegment, FilePlan, PartitionReadResult};
use crate::rate_limit::BackgroundRateLimiter;
use crate::recovery::CorruptRange;
use crate::segment_writer::{SegmentWriteError, SegmentWriter, WrittenSegment};
use crate::transactions::{Transactions, release};

/// A callback that reads committed batches from another replica, starting with the batch that contains the given
/// offset. It returns `None` if no other replica can provide them now.
pub type ReplicaReadFn = dyn Fn(Offset) -> Pin<Box<dyn Future<Output = Option<Vec<u8>>>>>;

/// A segment to rewrite.
struct RepairTarget {
    /// The segment, or `None` if its file and its metadata are lost.
    closed: Option<ClosedSegment>,
    offsets: Range<Offset>,
    /// The offset of the first record that is known to be corrupt.
    first: Offset,
}

impl Partition {
    /// Rewrites the closed segments that have corrupt records, using the records of another replica. `also` lists
    /// additional corrupt ranges that the partition has not recorded. Returns the number of records fetched from other
    /// replicas. Records that cannot be repaired now stay corrupt. If the future is dropped before it completes, the
    /// partition must be reopened.
    ///
    /// # Errors
    /// Fails if a segment cannot be written. Readers see correct data even then.
    pub fn repair_from_replicas<'a>(
        &'a self,
        others: &'a ReplicaReadFn,
        also: &'a [CorruptRange],
        pace: &'a BackgroundRateLimiter,
    ) -> crate::Boxed<'a, Result<u64, SegmentWriteError>> {
        Box::pin(async move {
            let shell = &*self.shell;
            let Some(files) = &shell.files else { return Ok(0) };
            let Some(_pass) = shell.background.enter() else { return Ok(0) };
            if shell.machine.borrow_mut().roll_if_corrupt() {
                shell.work.notify_all(); // Wake the writer to roll the corrupt active segment. A later call repairs the segment once it is closed.
            }
            let _turn = shell.compacting.take().await;
            shell.recover_interrupted_swap(files).await?;
            let clean = shell.read_progress().await.clean;
            let mut healed = 0;
            for hurt in shell.repair_targets(clean, also) {
                healed += shell.repair_segment(files, &hurt, others, pace).await?;
            }
            Ok(healed)
        })
    }
}

impl PartitionShell {
    /// Returns the segments that can be repaired. A segment qualifies if its corrupt records are committed, are at or
    /// after the offset `clean`, and are not served from the object store.
    fn repair_targets(&self, clean: Offset, also: &[CorruptRange]) -> Vec<RepairTarget> {
        let (machine, files) = (self.machine.borrow(), self.files.as_ref());
        let is_local = |closed: &ClosedSegment| {
            files.is_some_and(|files| !self.is_in_store_only(files, closed))
        };
        let until = machine.settled().min(machine.head().segment);
        let mut found = Vec::<RepairTarget>::new();
        for damage in machine.damages().iter().chain(also) {
            let closed = machine.closed().iter().find(|closed| closed.base == damage.segment);
            let offsets = closed.map_or(damage.offsets.clone(), |closed| closed.base..closed.end);
            let is_known = found.iter().any(|hurt| hurt.offsets.start == offsets.start);
            let is_final = clean <= damage.offsets.start && offsets.end <= until;
            if !is_known && is_final && !offsets.is_empty() && closed.is_none_or(is_local) {
                let first = damage.offsets.start.max(offsets.start);
                found.push(RepairTarget { closed: closed.copied(), offsets, first });
            }
        }
        found
    }

    /// Rewrites one segment. Returns the number of records fetched from another replica.
    async fn repair_segment(
        &self,
        files: &PartitionFiles,
        hurt: &RepairTarget,
        others: &ReplicaReadFn,
        pace: &BackgroundRateLimiter,
    ) -> Result<u64, SegmentWriteError> {
        let (log, partition, segment) = (self.log, self.partition, hurt.offsets.start);
        let first = hurt.first.max(self.machine.borrow().watermarks().low);
        let batches = others(first).await.unwrap_or_default();
        if BatchHeader::parse(&batches).is_ok_and(|header| is_compacted(&header))
            || batches.is_empty()
        {
            return Ok(0); // The other replicas returned no copy, or only a compacted one, so stop before reading or writing the segment.
        }
        let needed = hurt.closed.map_or(0, |closed| closed.end_position.get());
        if file::free_space(&files.dir).await? < needed + PREALLOCATE_STEP_MAX {
            tracing::warn!(%log, %partition, %segment, "not enough disk space to repair a segment: free some space");
            return Ok(0);
        }
        let Some((written, records)) =
            self.write_repaired_segment(files, hurt, others, pace).await?
        else {
            return Ok(0);
        };
        let sound = written.closed.base..written.closed.end;
        let group: Vec<ClosedSegment> = hurt.closed.into_iter().collect();
        if !self.swap(files, &group, written).await? {
            return Ok(0);
        }
        self.machine.borrow_mut().forget_damages(&sound);
        self.persist_corrupt_ranges(files).await;
        tracing::warn!(%log, %partition, %segment, records, "replaced corrupt records with copies from another replica");
        Ok(records)
    }

    /// Writes a new segment from the intact local records and another replica's copies of the rest. Returns the segment
    /// and the number of copied records, or `None` if some records are unavailable.
    async fn write_repaired_segment(
        &self,
        files: &PartitionFiles,
        hurt: &RepairTarget,
        others: &ReplicaReadFn,
        pace: &BackgroundRateLimiter,
    ) -> Result<Option<(WrittenSegment, u64)>, SegmentWriteError> {
        let transactions = self.machine.borrow().transactions().clone();
        let new = self.replacement(files, &hurt.offsets);
        let mut writer = SegmentWriter::create(&files.dir.join(SWAP_NAME), &new).await?;
        let mut records = 0;
        // An existing segment is rewritten as one segment of any length. Only a range of lost segments is split at the
        // configured segment size.
        let bytes_max = if hurt.closed.is_some() { u64::MAX } else { new.segment_bytes };
        while writer.end() < hurt.offsets.end && writer.bytes() < bytes_max {
            pace.take(READ_BYTES_MAX as u64).await;
            if self.check_serving().is_err() {
                return Ok(None);
            }
            let before = writer.end();
            let from = before.max(self.machine.borrow().watermarks().low);
            if let Some(read) = self.read_intact(files, hurt, from).await {
                for slice in &read.slices {
                    push_all(&mut writer, slice, hurt.offsets.end, false, &transactions).await?;
                }
            } else if let Some(batches) = others(from).await {
                push_all(&mut writer, &batches, hurt.offsets.end, true, &transactions).await?;
                records += writer.end().since(from.min(writer.end()));
            }
            if writer.end() == before {
                return Ok(None);
            }
        }
        Ok(Some((writer.finish(&files.dir).await?, records)))
    }

    /// Rewrites a closed segment without the records of aborted transactions.
    ///
    /// # Errors
    /// Fails if the segment cannot be written.
    pub(in super::super) async fn rewrite_without_aborted(
        &self,
        files: &PartitionFiles,
        closed: ClosedSegment,
        pace: &BackgroundRateLimiter,
    ) -> Result<(), SegmentWriteError> {
        let _turn = self.compacting.take().await;
        if !self.has_closed_segment(&closed) {
            return Ok(());
        }
        let offsets = closed.base..closed.end;
        let hurt = RepairTarget { closed: Some(closed), first: offsets.end, offsets };
        let nowhere: &ReplicaReadFn = &|_| Box::pin(async { None });
        if let Some((written, _)) = self.write_repaired_segment(files, &hurt, nowhere, pace).await?
        {
            self.swap(files, &[closed], written).await?;
        }
        Ok(())
    }

    /// Reads the records at `from`, if this replica has an intact copy.
    async fn read_intact(
        &self,
        files: &PartitionFiles,
        hurt: &RepairTarget,
        from: Offset,
    ) -> Option<PartitionReadResult> {
        let closed = hurt.closed?;
        let (segment, limit) = (closed.base, closed.end);
        let plan = FilePlan { segment, closed: Some(closed), from, limit };
        // A read error is ignored, because another replica may have the records.
        self.read_file(files, &plan, ReadTarget::Offset(READ_BYTES_MAX), None).await.ok()
    }
}

/// Returns whether compaction has removed records from the batch, or directly before the batch. Returns false for a
/// placeholder batch that stands in for aborted records, because such a batch was never appended.
fn is_compacted(header: &BatchHeader) -> bool {
    let is_filler = header.flags == Flags::CONTROL && header.owner.append_time == Timestamp::ZERO;
    !is_filler && (header.gap_before > 0 || header.removed > 0)
}

/// Writes the batches that continue the new segment, up to `end`. Batches from another replica are accepted only if
/// they have not been compacted.
pub(in super::super) async fn push_all(
    writer: &mut SegmentWriter,
    batches: &[u8],
    end: Offset,
    is_foreign: bool,
    transactions: &Transactions,
) -> Result<(), SegmentWriteError> {
    let mut sealed = Vec::new();
    for batch in Items::new(batches).batches() {
        let batch = if is_foreign { batch.and_then(Batch::verify)? } else { batch? };
        let header = batch.header();
        let (base, next) = (header.owner.base_offset, header.next_offset());
        if next <= writer.end() {
            continue;
        }
        if base < writer.end() || next > end || is_foreign && is_compacted(header) {
            return Ok(());
        }
        sealed.clear();
        sealed.extend_from_slice(batch.bytes());
        release(&mut sealed, header, transactions.readers(header))?;
        seal_after_gap(&mut sealed, header.owner, base.since(writer.end()));
        writer.push(&sealed).await?;
    }
    Ok(())
}
