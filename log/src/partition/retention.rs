//! Removes records from the start of the log by raising the low watermark.

use std::time::Duration;

use super::{ClosedSegment, PartitionPhase, PartitionStateMachine, SegmentWriteHead};
use crate::ids::{Offset, Timestamp};
use crate::retention::{RetainedSegment, age_of};

impl PartitionStateMachine {
    /// Requests a roll of the active segment if its first record is older than `age`. Returns the segment's base offset if a roll
    /// is due.
    pub(crate) fn roll_if_older(&mut self, age: Duration, now: Timestamp) -> Option<Offset> {
        let due = self.head.times.is_some_and(|times| age_of(times.first, now) > age);
        let due = due && !self.is_memory() && self.phase == PartitionPhase::Open;
        self.roll_requested |= due && self.queued_segments.is_empty();
        due.then_some(self.head.segment)
    }

    /// Returns whether the next write group starts a new segment because a roll was requested.
    pub(super) fn rolls_now(&self) -> bool {
        self.roll_requested && self.queued_segments.is_empty() && self.head.segment < self.end
    }

    /// Returns the base offset of the next segment, if a roll was requested. Called when no write group is pending.
    pub(super) fn idle_roll(&mut self) -> Option<Offset> {
        let is_closing = self.phase == PartitionPhase::Closing;
        if self.rolls_now() && !is_closing {
            self.queued_segments.push_back(SegmentWriteHead::new(self.end));
        }
        self.roll_requested = false;
        if is_closing {
            self.queued_segments.clear(); // Cancel the roll, so that the final commit mark is written to the active segment.
        }
        self.queued_segments.front().map(|head| head.segment)
    }

    /// Returns whether `segment` is still the active segment and is due to be closed. The caller names a specific
    /// segment because, under load, there may always be a roll pending for some segment.
    pub(crate) fn is_rolling(&self, segment: Offset) -> bool {
        self.head.segment == segment && (self.roll_requested || !self.queued_segments.is_empty())
    }

    /// Returns the offset below which records may be deleted. The active segment must be kept, and so must records that
    /// are not yet both visible and synced.
    pub(crate) fn removable_until(&self) -> Offset {
        self.head.segment.min(self.settled())
    }

    /// Returns the low watermark that retention requires, if any, capped at `until`. A closed segment counts once
    /// towards the size limit, whether it is stored locally, in the object store, or in both.
    pub(crate) fn retention_low_watermark(&self, until: Offset, now: Timestamp) -> Option<Offset> {
        let closed = self.closed.iter().map(|closed| RetainedSegment {
            end: closed.end,
            bytes: self.file_bytes(closed),
            append_max: closed.append_max,
        });
        let head = self.head.position.get();
        self.settings.lifecycle.retention.required_low_watermark(closed, head, until, now)
    }

    /// Returns the size of a closed segment after compression, without the space that is reserved after its end.
    pub(crate) fn file_bytes(&self, closed: &ClosedSegment) -> u64 {
        self.file_bytes.get(&closed.generation).copied().unwrap_or(closed.end_position.get())
    }

    /// Records the final size of a closed segment.
    pub(crate) fn note_file_bytes(&mut self, closed: &ClosedSegment, bytes: u64) {
        self.file_bytes.insert(closed.generation, bytes);
        if self.file_bytes.len() > 2 * self.closed.len() {
            let known =
                self.closed.iter().filter_map(|it| self.file_bytes.get_key_value(&it.generation));
            self.file_bytes = known.map(|(generation, bytes)| (*generation, *bytes)).collect();
        }
    }

    /// Returns the intact, committed segments whose last append precedes `time` and whose size is not final.
    pub(crate) fn uncompressed(&self, time: Timestamp) -> Vec<ClosedSegment> {
        let is_due = |closed: &&ClosedSegment| {
            !self.file_bytes.contains_key(&closed.generation)
                && closed.end <= self.settled()
                && closed.append_max < time
                && self.corrupt_ranges.iter().all(|it| it.segment != closed.base)
        };
        self.closed.iter().filter(is_due).copied().collect()
    }

    /// Returns whether a closed segment is entirely below the low watermark. This happens if the low watermark was
    /// raised past the segment's last record while the segment was still active.
    pub(crate) fn has_segment_below_low(&self) -> bool {
        self.closed.first().is_some_and(|oldest| oldest.end <= self.low)
    }

    /// Returns the base offsets of the closed segments that have no record at or above `offset`.
    pub(crate) fn segments_ending_by(&self, offset: Offset) -> Vec<Offset> {
        let gone = self.closed.partition_point(|closed| closed.end <= offset);
        self.closed[..gone].iter().map(|closed| closed.base).collect()
    }

    /// Raises the low watermark to `low`, unless it is already that high. Removes and returns the segments that are now
    /// entirely below it. The caller must delete their files.
    ///
    /// # Panics
    /// Panics if the log is not committed and synced up to `low`. The log could then become shorter, and offsets below
    /// the low watermark would be issued again.
    pub(crate) fn raise_low(&mut self, low: Offset) -> Vec<ClosedSegment> {
        self.assert_durably_committed(low);
        let before = self.low;
        self.low = self.low.max(low);
        let gone = self.closed.partition_point(|closed| closed.end <= self.low);
        let gone: Vec<ClosedSegment> = self.closed.drain(..gone).collect();
        let first = self.closed.first().map_or(self.head.segment, |closed| closed.base);
        // Lost records may precede the first segment.
        let start = first.min(self.low);
        self.corrupt_ranges.retain(|damage| first <= damage.segment || start < damage.offsets.end);
        self.stats.removed_records += self.low.since(before);
        self.stats.removed_segments += gone.len() as u64;
        self.stats.removed_bytes += gone.iter().map(|closed| self.file_bytes(closed)).sum::<u64>();
        gone
    }

    /// Raises the low watermark of an in-memory log to `low`, and releases the write groups below it.
    pub(crate) fn truncate_memory(&mut self, low: Offset) {
        assert!(low <= self.committed(), "uncommitted records are evicted: {}", self.offsets());
        let before = self.low;
        if self.tail.end() < low {
            self.seal_memory_group();
        }
        self.tail.evict_before(low);
        self.report_memory();
        self.low = self.low.max(low);
        // A replica cannot distinguish a truncation from an eviction, which is far more common.
        if self.is_memory_replica() {
            self.stats.evicted_records += self.low.since(before);
        } else {
            self.stats.removed_records += self.low.since(before);
        }
    }
}
