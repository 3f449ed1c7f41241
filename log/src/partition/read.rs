//! Locates the records for a read, either in the tail or in a segment file.

use std::ops::Range;

use pyralog_runtime::buffer::{BufferMut, Slice};

use super::{
    ClosedSegment, PartitionPhase, PartitionReadResult, PartitionSettings, PartitionStateMachine,
    ReadError, Watermarks,
};
use crate::batch::nothing_in;
use crate::ids::{Offset, Timestamp};
use crate::limits::{DAMAGES_MAX, TAIL_IDLE_BYTES};
use crate::recovery::CorruptRange;

/// The part of the log that a reader may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadView {
    /// Records below the commit point, excluding aborted transactions. Clients use this view.
    Committed,
    /// All records up to the end of the log, including uncommitted ones. Replication uses this view, because records
    /// are committed only after other replicas have them.
    Appended,
}

/// The location of the records that a reader requested.
#[derive(Debug)]
pub(crate) enum ReadLocation {
    /// The records were read from memory. The read is empty if the requested offset is the next one to become visible.
    InMemory(PartitionReadResult),
    /// The records are in a segment file.
    InFile(FilePlan),
}

/// The segment and the offset range that a file read covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilePlan {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    /// The closed segment, or `None` for the active segment.
    pub(crate) closed: Option<ClosedSegment>,
    /// The requested offset.
    pub(crate) from: Offset,
    /// The exclusive upper bound of the offsets to read.
    pub(crate) limit: Offset,
}

impl PartitionStateMachine {
    /// Locates the batch that contains `from`. If the records are in memory, they are read immediately. The read
    /// returns at most `bytes_max` bytes, but at least one batch.
    ///
    /// # Errors
    /// Fails if the offset is out of range, the records are corrupt, or the partition is closed.
    pub(crate) fn locate(
        &mut self,
        from: Offset,
        view: ReadView,
        bytes_max: usize,
    ) -> Result<ReadLocation, ReadError> {
        let watermarks @ Watermarks { low, high, .. } = self.watermarks();
        if self.phase == PartitionPhase::Closed {
            return Err(ReadError::Closed);
        }
        let mut until = match view {
            ReadView::Committed => high,
            ReadView::Appended => self.end,
        };
        if from < low || from > until {
            return Err(ReadError::OutOfRange { low, high });
        }
        let mut slices = Vec::new();
        let aborted =
            self.transactions.first_aborted_after(from).filter(|_| view == ReadView::Committed);
        let aborted = aborted.map(|piece| piece.start..piece.end.min(until));
        let found = match aborted {
            _ if from == until => Some((from, from)),
            Some(piece) if piece.start <= from => {
                slices.push(filler(from..piece.end));
                Some((from, piece.end))
            }
            aborted => {
                until = aborted.map_or(until, |piece| until.min(piece.start));
                self.read_memory(from..until, view, bytes_max, &mut slices)
            }
        };
        if let Some((first_offset, next_offset)) = found {
            assert!(next_offset <= until, "a read ends at {next_offset}, past its limit {until}");
            let is_from_file = false;
            let is_ahead = false;
            return Ok(ReadLocation::InMemory(PartitionReadResult {
                slices,
                first_offset,
                next_offset,
                watermarks,
                is_from_file,
                is_ahead,
            }));
        }
        match self.corruption_at(from) {
            Some(offsets) => Err(ReadError::Corrupt { offsets }),
            None => Ok(ReadLocation::InFile(self.plan(from, until.min(self.written)))),
        }
    }

    /// Appends the in-memory batches at the start of `wanted` to `slices`, and returns their offset range.
    fn read_memory(
        &mut self,
        wanted: Range<Offset>,
        view: ReadView,
        bytes_max: usize,
        slices: &mut Vec<Slice>,
    ) -> Option<(Offset, Offset)> {
        let Range { start: from, end: limit } = wanted;
        let mut found = None;
        if from >= self.tail.end() {
            if self.is_memory() {
                self.seal_memory_group();
            } else {
                found = self.queue.read(from, limit, bytes_max, slices);
            }
        }
        if found.is_none() && from >= self.tail.start() {
            found = self.tail.read(from, limit.min(self.tail.end()), bytes_max, slices);
        }
        if let (Some((_, next)), ReadView::Appended) = (found, view)
            && next > self.written
        {
            // A follower is about to receive these records, so treat them as acknowledged. Otherwise the leader could
            // roll them back on a full disk, and would then issue their offsets twice.
            self.mark_pending_as_acknowledged(next);
        }
        self.stats.tail_reads += u64::from(found.is_some());
        found
    }

    /// Returns the corrupt offset range that contains `offset`, if any.
    fn corruption_at(&self, offset: Offset) -> Option<Range<Offset>> {
        let damage = self.corrupt_ranges.iter().find(|damage| damage.offsets.contains(&offset));
        damage.map(|damage| damage.offsets.clone())
    }

    /// Returns `limit`, or the start of the first corrupt range after `from` if that is lower.
    fn limit_before_corruption(&self, from: Offset, limit: Offset) -> Offset {
        let starts = self.corrupt_ranges.iter().map(|damage| damage.offsets.start);
        starts.filter(|start| *start > from).fold(limit, Offset::min)
    }

    /// Returns a copy of `plan` that ends before any corruption found since the plan was created.
    ///
    /// # Errors
    /// Returns the corrupt offset range if the plan starts inside it.
    pub(crate) fn limit_plan_to_intact(&self, plan: &FilePlan) -> Result<FilePlan, Range<Offset>> {
        match self.corruption_at(plan.from) {
            Some(offsets) => Err(offsets),
            None => Ok(FilePlan {
                limit: self.limit_before_corruption(plan.from, plan.limit),
                ..plan.clone()
            }),
        }
    }

    fn plan(&self, from: Offset, limit: Offset) -> FilePlan {
        let limit = self.limit_before_corruption(from, limit);
        if from >= self.head.segment {
            return FilePlan { segment: self.head.segment, closed: None, from, limit };
        }
        let after = self.closed.partition_point(|closed| closed.base <= from);
        let closed = self.closed[after.saturating_sub(1)];
        let limit = limit.min(closed.end);
        FilePlan { segment: closed.base, closed: Some(closed), from, limit }
    }

    /// Returns the plan for reading the record at `from`, if the record is visible to readers and stored in a file.
    pub(crate) fn plan_of_file(&self, from: Offset) -> Option<FilePlan> {
        let aborted =
            self.transactions.first_aborted_after(from).map_or(Offset::MAX, |it| it.start);
        let limit = self.visible().min(self.written).min(aborted);
        let is_there =
            self.watermarks().low <= from && from < limit && self.phase != PartitionPhase::Closed;
        let is_erasing = !self.pending_erasures().is_empty();
        (is_there && !is_erasing && self.corruption_at(from).is_none())
            .then(|| self.plan(from, limit))
    }

    /// Returns whether the plan's segment still exists unchanged. It may have been deleted or replaced since the plan
    /// was created, and a closed partition has dropped the deferred bytes of its active segment.
    pub(crate) fn has_planned_segment(&self, plan: &FilePlan) -> bool {
        let Some(wanted) = &plan.closed else {
            return plan.segment == self.head.segment && self.phase != PartitionPhase::Closed;
        };
        let at = self.closed.partition_point(|closed| closed.base < wanted.base);
        self.closed.get(at) == Some(wanted)
    }

    /// Returns the base offset of the segment that contains, or will contain, the record at `offset`.
    pub(crate) fn segment_of(&self, offset: Offset) -> Offset {
        let upcoming = self.queued_segments.iter().rev().map(|head| head.segment);
        let open = upcoming.chain([self.head.segment]);
        let after = self.closed.partition_point(|closed| closed.base <= offset);
        let closed = after.checked_sub(1).map(|at| self.closed[at].base);
        let mut found = open.filter(|segment| *segment <= offset).chain(closed);
        found.next().unwrap_or(self.head.segment)
    }

    /// Returns the newest closed segment that starts below `offset`.
    pub(crate) fn closed_before(&self, offset: Offset) -> Option<ClosedSegment> {
        let after = self.closed.partition_point(|closed| closed.base < offset);
        after.checked_sub(1).map(|at| self.closed[at])
    }

    /// Returns the number of batch bytes that a reader at `offset` can read, or `u64::MAX` if `offset` is older than
    /// the tail.
    pub(crate) fn readable_bytes(&self, offset: Offset) -> u64 {
        let high = self.watermarks().high;
        if offset >= high {
            return 0;
        }
        let Some(from_offset) = self.tail.bytes_from(offset.min(self.tail.end())) else {
            return u64::MAX;
        };
        let from_high = self.tail.bytes_from(high.min(self.tail.end())).unwrap_or(0);
        let bytes = from_offset - from_high + self.queue.bytes_from(offset);
        // The count includes only whole write groups. It may therefore be zero if the only readable records are in a
        // partially committed group, so return at least 1.
        (bytes - self.queue.bytes_from(high)).max(1)
    }

    /// Returns the plan for finding the first record at or after `from` whose create time is at least `time`, if a file
    /// may contain such a record.
    pub(crate) fn plan_of_time(&self, time: Timestamp, from: Offset) -> Option<FilePlan> {
        let in_head = self.head.index.time_max() >= time;
        let mut closed = self.closed.iter().filter(|closed| closed.end > from);
        let closed = closed.find(|closed| closed.time_max >= time).copied();
        let (segment, limit) = match &closed {
            Some(closed) => (closed.base, closed.end),
            None if in_head => (self.head.segment, self.watermarks().high.min(self.written)),
            None => return None,
        };
        let from = segment.max(from);
        Some(FilePlan { segment, closed, from, limit })
    }

    /// Returns the offset of the first in-memory batch with a record created at or after `time`.
    pub(crate) fn first_in_tail(&self, time: Timestamp) -> Option<Offset> {
        self.tail.first_created(time).or_else(|| self.queue.first_created(time))
    }

    /// Adds a corrupt range that a reader found. The entry is not persisted, because recovery will find the corruption
    /// again. The new entry replaces the earlier entries whose offsets it covers. An earlier entry that has a byte
    /// range is kept, because readers use that range to skip the corruption.
    pub(crate) fn record_corruption(&mut self, damage: CorruptRange) {
        let covers = |known: &CorruptRange| {
            known.segment == damage.segment
                && known.positions.is_empty()
                && damage.offsets.start <= known.offsets.start
                && known.offsets.end <= damage.offsets.end
        };
        self.corrupt_ranges.retain(|known| *known == damage || !covers(known));
        if !self.corrupt_ranges.contains(&damage) && self.corrupt_ranges.len() < DAMAGES_MAX {
            self.corrupt_ranges.push(damage);
        }
    }

    /// Notes that every record below `end` has been hashed or never will be. The tail then no longer keeps those
    /// records for the Merkle tree.
    pub(crate) fn note_hashed(&mut self, end: Offset) {
        self.hashed = end;
        self.trim_tail();
    }

    /// Shrinks the tail to its memory limit. Unhashed records may use additional memory, so that they need not be read
    /// back from disk for hashing. Unhashed records beyond that allowance are evicted too.
    pub(crate) fn trim_tail(&mut self) {
        let PartitionSettings { tail_bytes, unhashed_bytes, .. } = self.settings;
        self.tail.shrink(tail_bytes + unhashed_bytes, self.written);
        if unhashed_bytes > 0 {
            self.tail.shrink(tail_bytes, self.hashed.min(self.written));
        }
    }

    /// Removes and returns the corruption entries of a segment. It is called when the segment's file has been deleted
    /// and its records are read from elsewhere. Records that were lost after the segment's end stay corrupt.
    pub(crate) fn take_damages(&mut self, segment: &Range<Offset>) -> Vec<CorruptRange> {
        let found = self.corrupt_ranges.iter().filter(|damage| damage.segment == segment.start);
        let found = found.cloned().collect();
        self.forget_damages(segment);
        found
    }

    /// Shrinks the tail to its minimum size, to relieve memory pressure.
    pub(crate) fn shed_tail(&mut self) {
        assert!(!self.is_memory(), "the tail of an in-memory log is the only copy of its records");
        self.tail.shrink(TAIL_IDLE_BYTES as u64, self.written);
    }

    /// Adds a completed read to the statistics.
    pub(crate) const fn note_read(&mut self, bytes: usize, from_file: bool) {
        self.stats.read_bytes += bytes as u64;
        self.stats.file_reads += from_file as u64;
    }
}

/// Returns a placeholder batch for offsets whose records are hidden from readers.
fn filler(offsets: Range<Offset>) -> Slice {
    let batch = nothing_in(offsets);
    let mut buffer = BufferMut::with_capacity(batch.len());
    buffer.extend_from_slice(&batch);
    buffer.freeze().slice(0..batch.len())
}
