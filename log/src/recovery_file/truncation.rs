//! Truncates synced records from the end of a log, after its replicas have agreed on a lower end offset.
//!
//! The truncation stays in the manifest until it is complete, and each step is idempotent. The segment that contains
//! the truncation point is scanned as if another segment started at that point, so the scan ignores the later data. If
//! a write group spans the point, a one-sector write replaces the group's commit mark with a mark for the remaining
//! batches. The next incarnation then starts at the truncation point, as it does after a torn write. The higher
//! incarnation number distinguishes new write groups from the old ones that they overwrite.
//!
//! If a replica shares no record with its leader's current log, its own log restarts at the leader's low watermark, or
//! after the records in the object store. The replica then has no local record before the truncation point, and all its
//! segments are deleted. Its producer sessions come from the leader, in a file that is written before the manifest.

use pyralog_runtime::IoError;
use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{self, DirectFile, Sync};

use super::advisory::read_sessions;
use super::{Recovery, Window, read_index};
use crate::batch::{BatchHeader, HEADER_BYTES, MARK_BYTES, verify_header};
use crate::checkpoint::{CORRUPT_RANGES_NAME, encode_damages};
use crate::ids::Offset;
use crate::index::IndexScanStart;
use crate::limits::READ_BYTES_MAX;
use crate::mark::Mark;
use crate::partition::OpenError;
use crate::recovery::scan::{GROUP_BYTES_MAX, ScanInput};
use crate::segment::{BLOCK_BYTES, FilePosition, SegmentHeader};
use crate::segment_file::SegmentFile;
use crate::transactions::Transactions;

impl Recovery<'_> {
    /// Applies the manifest's pending truncation: deletes the segments that start after the truncation point, and the
    /// state derived from their records.
    pub(super) async fn remove_truncated(&mut self) -> Result<(), OpenError> {
        let Some(cut) = self.manifest.cut() else { return Ok(()) };
        tracing::info!(dir = %self.dir.display(), at = %cut.at, "truncating the end of the log, as agreed by its replicas");
        let is_empty = self.manifest.is_empty_before(cut.at);
        while let Some(found) = self.segments.pop_back_if(|found| is_empty || found.base > cut.at) {
            self.remove_segment(found.base).await?;
        }
        self.incarnation = self.incarnation.max(cut.incarnation);
        if is_empty {
            (self.checkpoint, self.sessions) = (None, read_sessions(self.dir, cut.at).await?);
            self.transactions = Transactions::default();
        }
        let before = self.corrupt_ranges.clone();
        // If a corrupt range reaches the truncation point, the scan of its file detects the part before that point again.
        // A range without a file is shortened instead, because nothing else shows that its records have existed.
        self.corrupt_ranges.retain_mut(|damage| {
            let has_file = self.segments.iter().any(|found| found.base == damage.segment);
            let stays = damage.offsets.end < cut.at || !has_file && damage.offsets.start < cut.at;
            damage.offsets.end = damage.offsets.end.min(cut.at);
            stays && !is_empty
        });
        if self.corrupt_ranges != before {
            let damages = encode_damages(&self.corrupt_ranges);
            file::write_small_atomic(self.dir.join(CORRUPT_RANGES_NAME), damages).await?;
        }
        Ok(())
    }

    /// Moves the start of the scan to a write group near the truncation point. Earlier data needs no scan. Skipping it
    /// matters because many partitions are truncated at once after a failover.
    pub(super) async fn start_near_truncation(
        &self,
        file: &DirectFile,
        header: &SegmentHeader,
        subject: ScanInput,
    ) -> Result<ScanInput, IoError> {
        let index = read_index(self.dir, header.generation, subject.segment).await;
        let Some(index) = index else { return Ok(subject) };
        let end = index.start_of(subject.durable_offset).position.get();
        // Look for a commit mark a short distance before `end` first, because most write groups are short. If that
        // fails, go back by the maximum group length, which guarantees that a group starts before `end`.
        for back in [READ_BYTES_MAX, GROUP_BYTES_MAX] {
            let before = FilePosition::new(end.saturating_sub(back as u64));
            let entry = index.entry_before(before).filter(|entry| entry.position > subject.start);
            let Some(entry) = entry else { break };
            if let Some(mark) =
                next_mark(file, header, entry.start(), subject.durable_offset).await?
            {
                let Mark { position: start, base_offset: start_offset, incarnation, .. } = mark;
                return Ok(ScanInput { start, start_offset, incarnation, ..subject });
            }
        }
        Ok(subject)
    }
}

/// Returns the first commit mark after the batch at `at` and before `end`, if the data in between is intact.
async fn next_mark(
    file: &DirectFile,
    header: &SegmentHeader,
    mut at: IndexScanStart,
    end: Offset,
) -> Result<Option<Mark>, IoError> {
    let mut window = Window::default();
    while at.offset < end {
        let IndexScanStart { position, offset } = at;
        let bytes = window.fetch(file, position, HEADER_BYTES).await?;
        if let Ok(mark) = Mark::decode(&bytes, position, header.key()) {
            return Ok(Some(mark).filter(|mark| mark.base_offset == offset));
        }
        let is_next =
            |batch: &BatchHeader| batch.covered_from() == offset && verify_header(&bytes).is_ok();
        let Some(batch) = BatchHeader::parse(&bytes).ok().filter(is_next) else { break };
        let position = position.plus(batch.total_len() as u64);
        at = IndexScanStart { position, offset: batch.next_offset() };
    }
    Ok(None)
}

/// Overwrites the commit mark at `mark.position` with `mark`.
pub(super) async fn replace_mark(head: &SegmentFile, mark: &Mark) -> Result<(), OpenError> {
    let (block, at) = (mark.position.block_start(), mark.position.in_block());
    let bytes = head.file().read(block.get(), BLOCK_BYTES).await?;
    let mut buffer = BufferMut::with_capacity(BLOCK_BYTES);
    buffer.extend_from_slice(&bytes);
    buffer.as_mut_slice()[at..at + MARK_BYTES].copy_from_slice(&mark.encode(head.header().key()));
    Ok(head.write(block, &buffer.freeze(), Sync::Data).await?)
}
