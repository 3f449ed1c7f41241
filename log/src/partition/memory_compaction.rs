//! Presents the records of an in-memory log to compaction as segments, and replaces them with the result.

use std::time::Duration;

use pyralog_runtime::buffer::Slice;

use super::{ClockReadings, ClosedSegment, MemoryOverflow, PartitionStateMachine};
use crate::ids::{Offset, Timestamp};
use crate::limits::MEMORY_SEGMENT_BYTES;
use crate::segment::FilePosition;

impl PartitionStateMachine {
    /// Divides the visible records into segments. The newest one is omitted like an active segment, unless it is full or has
    /// reached the segment age, or the caller `wants_all`.
    pub(crate) fn memory_segments(
        &mut self,
        now: ClockReadings,
        wants_all: bool,
    ) -> Vec<ClosedSegment> {
        self.seal_memory_group();
        // A compacted segment expires with its newest record, which must not delay the others for long.
        let ttl = self.settings.memory.and_then(|(_, ttl)| ttl);
        let period = ttl.map_or(Duration::MAX, |ttl| ttl / 8);
        let mut runs = self.tail.runs(self.visible(), MEMORY_SEGMENT_BYTES, period);
        let age_max = self.settings.lifecycle.segment_age.unwrap_or(Duration::MAX);
        runs.pop_if(|run| {
            let is_closed =
                run.bytes >= MEMORY_SEGMENT_BYTES || now.arrival().since(run.began) >= age_max;
            !is_closed && !wants_all
        });
        let segments = runs.into_iter().map(|run| {
            let age = now.arrival().since(run.span.arrived).as_micros();
            let age = i64::try_from(age).unwrap_or(i64::MAX);
            let append_max = Timestamp::new(now.wall.get().saturating_sub(age));
            ClosedSegment {
                base: run.span.base,
                generation: 0,
                end: run.span.end,
                end_position: FilePosition::new(run.bytes),
                time_max: append_max,
                append_max,
            }
        });
        segments.collect()
    }

    /// Returns the batches of a segment from the one that contains `from`, or `None` if that one was removed.
    pub(crate) fn read_memory_segment(
        &self,
        segment: &ClosedSegment,
        from: Offset,
    ) -> Option<Vec<Slice>> {
        let mut slices = Vec::new();
        self.tail.read(from, segment.end, usize::MAX, &mut slices).map(|_| slices)
    }

    /// Replaces a segment with its compacted batches. Returns `false` if a part of it was removed meanwhile.
    pub(crate) fn replace_memory_segment(
        &mut self,
        segment: &ClosedSegment,
        batches: &[u8],
    ) -> bool {
        let offsets = segment.base..segment.end;
        let is_replaced = self.tail.replace(&offsets, batches);
        if is_replaced {
            self.transactions.forget(&offsets);
            self.evict_over_budget();
        }
        is_replaced
    }

    /// Returns the bytes appended so far, for [`Self::note_memory_compaction`].
    pub(crate) const fn appended_bytes(&self) -> u64 {
        self.stats.bytes
    }

    /// Notes the end of a compaction run that began when `appended_bytes` had been appended.
    pub(crate) fn note_memory_compaction(&mut self, appended_bytes: u64) {
        if let Some(shared) = &mut self.shared_memory {
            shared.examined_bytes = appended_bytes;
        }
    }

    /// Returns whether compaction should remove all that it can, however little is dirty.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.shared_memory.is_some() && self.memory_bytes() > self.memory_bytes_max() / 2
    }

    /// Returns whether a compaction run should start now, because it may free enough to be worth its cost.
    pub(crate) fn needs_compaction(&self) -> bool {
        let compacted =
            self.shared_memory.as_ref().filter(|it| it.overflow == MemoryOverflow::Compact);
        compacted.is_some_and(|shared| {
            let (held, limit) = (self.memory_bytes(), self.memory_bytes_max());
            // A run reads the whole log. It waits until a third of that is new, unless the log is almost full.
            let enough = if held > limit - limit / 8 { held / 16 } else { held / 3 };
            self.is_short_of_memory() && self.stats.bytes - shared.examined_bytes > enough
        })
    }
}
