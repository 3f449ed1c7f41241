//! The last step of recovery, which starts the new incarnation and records it in a checkpoint.

use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{self, Sync};
use pyralog_runtime::rng;

use super::{RecoveredPartition, Recovery, ScannedSegment};
use crate::batch::{BatchHeader, MARK_BYTES};
use crate::checkpoint::{
    CHECKPOINT_NAME, CORRUPT_RANGES_NAME, Checkpoint, RecoveryScanStart, encode_damages,
};
use crate::ids::{Offset, Timestamp};
use crate::index::Index;
use crate::mark::{Mark, MarkFlags};
use crate::partition::{AppendTimes, OpenError, RecoveredPartitionState, SegmentWriteHead};
use crate::recovery::RecoveryReport;
use crate::recovery::scan::IncarnationStart;
use crate::segment::{FilePosition, SEGMENT_HEADER_BYTES, SegmentHeader, index_name};
use crate::segment_file::{self, SegmentFile, lacks_space, remove_if_exists};

/// The initial state of the new incarnation.
pub(super) struct NewIncarnationState {
    pub(super) head: SegmentFile,
    pub(super) write_head: SegmentWriteHead,
    /// The bytes of the current block that precede the write position.
    pub(super) partial_block: Vec<u8>,
    pub(super) opening: IncarnationStart,
    /// Whether the previous incarnation was closed cleanly.
    pub(super) clean: bool,
}

impl Recovery<'_> {
    /// Writes and syncs the commit mark that opens the new incarnation, then writes the checkpoint.
    pub(super) async fn open_incarnation(
        mut self,
        head: SegmentFile,
        scanned: ScannedSegment,
        clean: bool,
    ) -> Result<RecoveredPartition, OpenError> {
        let ScannedSegment { end, index, append_max } = scanned;
        let header = *head.header();
        self.incarnation = self.incarnation.next();
        let mark = Mark {
            position: end.position,
            group_len: 0,
            batches_crc: 0,
            base_offset: end.offset,
            synced_offset: end.offset,
            incarnation: self.incarnation,
            flags: MarkFlags::OPENING,
            time: self.append_time.max(Timestamp::ZERO),
        };
        let block = end.position.block_start();
        let before = head.file().read(block.get(), end.position.in_block()).await?;
        let mut buffer = BufferMut::with_capacity(SEGMENT_HEADER_BYTES);
        buffer.extend_from_slice(&before);
        buffer.extend_from_slice(&mark.encode(header.key()));
        buffer.pad_to(SEGMENT_HEADER_BYTES);
        let position = end.position.plus(MARK_BYTES as u64);
        let partial_block = buffer.as_slice()[..before.len() + MARK_BYTES].to_vec();
        let partial_block = if position.in_block() == 0 { Vec::new() } else { partial_block };
        head.write(block, &buffer.freeze(), Sync::Data).await?;
        let opening = IncarnationStart {
            segment: header.base_offset.unwrap_or_default(),
            position: end.position,
            incarnation: self.incarnation,
        };
        let first =
            head.file().read(FilePosition::STREAM_START.get(), SEGMENT_HEADER_BYTES).await?;
        let times = append_times(&header, &first, &index, append_max);
        let write_head =
            SegmentWriteHead { segment: opening.segment, position, index, opens: false, times };
        self.finish(NewIncarnationState { head, write_head, partial_block, opening, clean }).await
    }

    /// Creates a new segment at the end of the log, either as its first segment or because the newest one is unusable.
    pub(super) async fn continue_in_new_segment(
        mut self,
        first: bool,
    ) -> Result<RecoveredPartition, OpenError> {
        let promised = self.promised(self.end);
        self.missing_until(promised);
        self.sessions.roll_back(self.end);
        self.transactions.roll_back(self.end);
        self.incarnation = self.incarnation.next();
        self.save_damages().await?;
        let header = self.new_header(rng::entropy_u64(), Some(self.end));
        let head = segment_file::begin(self.dir, self.recycle, &header).await?;
        if !first {
            // Skip this directory sync for the first segment of a log. Writing the next checkpoint makes the names of
            // both the segment and the checkpoint durable. If a crash preserves only the checkpoint, nothing is lost,
            // because the log is empty.
            file::sync_dir(self.dir).await?;
        }
        let opening = IncarnationStart {
            segment: self.end,
            position: FilePosition::STREAM_START,
            incarnation: self.incarnation,
        };
        let clean = first && self.checkpoint.is_none();
        let write_head = SegmentWriteHead::new(self.end);
        self.finish(NewIncarnationState {
            head,
            write_head,
            partial_block: Vec::new(),
            opening,
            clean,
        })
        .await
    }

    /// Writes an index file, unless the disk is full. A missing index is rebuilt when it is needed.
    pub(super) async fn write_index(&self, base: Offset, index: Vec<u8>) -> Result<(), OpenError> {
        let path = self.dir.join(index_name(base));
        match file::write_small_atomic(&path, index).await {
            Err(error) if lacks_space(&error) => {
                // Any existing index file is outdated, and its space is needed.
                remove_if_exists(&path).await?;
                Ok(())
            }
            written => Ok(written?),
        }
    }

    /// Saves the list of corrupt ranges before anything overwrites them.
    pub(super) async fn save_damages(&mut self) -> Result<(), OpenError> {
        self.corrupt_ranges.sort_by_key(|damage| (damage.offsets.start, damage.positions.start));
        if self.corrupt_ranges.len() > self.known_corrupt_ranges {
            let path = self.dir.join(CORRUPT_RANGES_NAME);
            file::write_small_atomic(path, encode_damages(&self.corrupt_ranges)).await?;
        }
        Ok(())
    }

    /// Writes the checkpoint of the new incarnation and returns the recovered partition.
    async fn finish(mut self, state: NewIncarnationState) -> Result<RecoveredPartition, OpenError> {
        let promised = self.promised(Offset::ZERO);
        assert!(promised <= self.end, "the log ends at {}, but was synced to {promised}", self.end);
        let generation = state.head.header().generation;
        let write_head = &state.write_head;
        let start = RecoveryScanStart {
            segment: write_head.segment,
            position: write_head.position,
            offset: self.end,
        };
        if write_head.position > FilePosition::STREAM_START {
            self.write_index(write_head.segment, write_head.index.encode(generation)).await?;
        }
        let checkpoint = Checkpoint {
            log: self.config.log,
            partition: self.config.partition,
            incarnation: self.incarnation,
            opening: state.opening,
            clean: false,
            append_time: self.append_time,
            generation,
            start,
            closed: Checkpoint::closed_of(&self.manifest, &self.closed),
            sessions: self.sessions.clone(),
            transactions: self.transactions.clone(),
        };
        file::write_small_atomic(self.dir.join(CHECKPOINT_NAME), checkpoint.encode()).await?;
        self.clear_completed_operations().await?;
        Ok(self.into_partition(state))
    }

    pub(super) fn into_partition(mut self, state: NewIncarnationState) -> RecoveredPartition {
        let NewIncarnationState { head, write_head, partial_block, opening, clean } = state;
        assert_eq!(self.manifest.swap, None, "a swap must end before the partition opens");
        assert_eq!(self.manifest.cut(), None, "a truncation must end before the partition opens");
        let previous = self.checkpoint.as_ref().map(|it| it.incarnation);
        assert!(previous < Some(self.incarnation), "incarnation {} is reused", self.incarnation);
        let low = self.low(write_head.segment);
        let report = RecoveryReport {
            clean,
            segments: self.closed.len() as u64 + 1,
            scanned_bytes: self.scanned_bytes,
            rewritten_bytes: self.rewritten_bytes,
            truncation: self.truncation.take(),
            new_corrupt_ranges: (self.corrupt_ranges.len() - self.known_corrupt_ranges) as u64,
            corrupt_ranges: self.corrupt_ranges.clone(),
            low,
            end: self.end,
            incarnation: self.incarnation,
        };
        let recovered = RecoveredPartitionState {
            head: write_head,
            generation: head.header().generation,
            key: head.header().key(),
            end: self.end,
            partial_block,
            closed: self.closed,
            file_bytes: self.file_bytes,
            corrupt_ranges: self.corrupt_ranges,
            sessions: self.sessions,
            transactions: self.transactions,
            incarnation: self.incarnation,
            append_time: self.append_time,
            clean: false,
            low,
        };
        let Self { manifest, has_compaction_progress, .. } = self;
        RecoveredPartition {
            recovered,
            head,
            opening,
            report,
            manifest,
            dormant: None,
            has_compaction_progress,
        }
    }

    /// Returns the low watermark. Records that are corrupt or in the object store count as present.
    fn low(&self, head: Offset) -> Offset {
        let first = self.closed.first().map_or(head, |closed| closed.base);
        let damaged = self.corrupt_ranges.first().map_or(first, |damage| damage.offsets.start);
        let remote = self.manifest.remote.first().map_or(first, |remote| remote.base);
        first.min(damaged).min(remote).max(self.manifest.low)
    }
}

/// Returns the first and the last append time of a segment, unless it is empty. `block` follows the segment's header.
pub(super) fn append_times(
    header: &SegmentHeader,
    block: &[u8],
    index: &Index,
    last: Timestamp,
) -> Option<AppendTimes> {
    let segment = header.base_offset.unwrap_or_default();
    // The first batch follows one commit mark, or several marks if earlier incarnations ended without writing a batch.
    // Marks and batches both start at multiples of the mark length, so try each such position.
    let places = (0..block.len()).step_by(MARK_BYTES);
    let mut batches = places.filter_map(|at| BatchHeader::parse(&block[at..]).ok());
    let first = batches.find(|batch| batch.covered_from() == segment);
    // If the first append time is unknown, estimate it, so that the segment still ages and gets rolled. The creation
    // time is only an estimate: the file may have been prepared much earlier, and the clock may have been changed since.
    let first = first.map_or(header.created.min(last), |batch| batch.owner.append_time);
    (index.end_offset() > segment).then_some(AppendTimes { first, last })
}
