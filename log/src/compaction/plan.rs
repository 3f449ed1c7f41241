//! Compaction planning: the segments that a run processes, the offset at which the dirty part starts, and whether the
//! run is worthwhile.

use std::ops::Range;
use std::time::Duration;

use super::CompactionPolicy;
use crate::batch::BatchHeader;
use crate::ids::{Offset, Timestamp};
use crate::partition::ClosedSegment;

/// The compaction state of a partition, which persists between runs. In the part of the log below `clean`, only the
/// newest record of each key remains, except for records that had to be kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionProgress {
    /// The offset below which records have been compacted.
    pub(crate) clean: Offset,
    /// The append time of the oldest remaining tombstone below `clean`, if there is one.
    pub(crate) oldest_tombstone: Option<Timestamp>,
    /// The time at which the last run ended.
    pub(crate) ran: Timestamp,
    /// The number of records that the last run kept.
    pub(crate) kept_records: RetainedRecords,
}

/// The number of records that a compaction run kept in the offset range that it processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedRecords {
    /// The start of the range, which was the low watermark at the time of the run.
    pub(crate) from: Offset,
    /// The end of the range.
    pub(crate) until: Offset,
    /// The number of records kept.
    pub(crate) records: u64,
}

/// The inputs to a compaction plan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionInputs<'a> {
    /// The closed segments, in order.
    pub(crate) closed: &'a [ClosedSegment],
    /// First offset that can be read.
    pub(crate) low: Offset,
    /// Segments that start before this offset are skipped, because they are in the object store.
    pub(crate) from: Offset,
    /// Segments that end after this offset are skipped, because the data from this offset on is unsynced or corrupt.
    pub(crate) until: Offset,
    /// The progress of earlier runs.
    pub(crate) progress: CompactionProgress,
    /// The current time.
    pub(crate) now: Timestamp,
}

/// The plan for one compaction run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CompactionPlan {
    /// The segments to process, in order.
    pub(crate) segments: Vec<ClosedSegment>,
    /// The offsets whose keys must be loaded into the map. The rest of the segments is already compacted.
    pub(crate) dirty: Range<Offset>,
    /// Whether tombstones before the dirty part may also be removed.
    pub(crate) clears_tombstones: bool,
    pub(crate) expiry: TombstoneExpiry,
}

/// Selects the tombstones and transaction markers that may be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TombstoneExpiry {
    /// Those that were appended at or after this time are kept.
    pub(crate) time: Timestamp,
    /// Those at or after this offset are kept.
    pub(crate) end: Offset,
}

impl TombstoneExpiry {
    /// Returns whether the tombstones or the marker in a batch may be removed.
    pub(crate) fn covers(self, header: &BatchHeader) -> bool {
        header.owner.append_time < self.time && header.next_offset() <= self.end
    }
}

impl CompactionPlan {
    /// Returns the segments and the number of their batches that producer sessions retain, if the result of a pass
    /// depends on nothing else: no record is dirty, and no further tombstone can expire.
    pub(crate) fn fixed_inputs<'a>(
        &self,
        session_batches: impl IntoIterator<Item = &'a Offset>,
    ) -> Option<(Vec<ClosedSegment>, usize)> {
        let is_timeless = self.expiry.time == Timestamp::MIN
            || self.segments.iter().all(|closed| closed.append_max < self.expiry.time);
        let retained = session_batches.into_iter().filter(|base| **base < self.dirty.end);
        (self.dirty.is_empty() && is_timeless).then(|| (self.segments.clone(), retained.count()))
    }
}

/// The amount of pending compaction work, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionBacklog {
    /// The size of the segments that are eligible for compaction.
    pub(crate) bytes: u64,
    /// The size of the eligible segments that contain uncompacted records.
    pub(crate) dirty_bytes: u64,
}

/// Returns the segments that are eligible for compaction: those from `facts.from` up to the first segment that is too
/// recent or ends after `facts.until`.
fn eligible<'a>(policy: &CompactionPolicy, facts: &CompactionInputs<'a>) -> &'a [ClosedSegment] {
    let young = before(facts.now, policy.lag);
    let first = facts.closed.partition_point(|closed| closed.base < facts.from);
    let rest = &facts.closed[first..];
    let is_eligible =
        |closed: &&ClosedSegment| closed.end <= facts.until && closed.append_max <= young;
    &rest[..rest.iter().take_while(is_eligible).count()]
}

/// Returns the amount of pending work.
pub(crate) fn work(policy: &CompactionPolicy, facts: &CompactionInputs<'_>) -> CompactionBacklog {
    let eligible = eligible(policy, facts);
    let dirty = eligible.iter().filter(|closed| closed.end > facts.progress.clean);
    let bytes = |closed: &ClosedSegment| closed.end_position.get();
    CompactionBacklog {
        bytes: eligible.iter().map(bytes).sum(),
        dirty_bytes: dirty.map(bytes).sum(),
    }
}

/// Returns the plan, or `None` if a run is not yet worthwhile. A run is worthwhile if the share of dirty bytes has
/// reached the policy's `dirty_percent`. It is also worthwhile if a tombstone has expired and the last run ended at
/// least one tombstone retention period ago.
pub(crate) fn plan(
    policy: &CompactionPolicy,
    facts: &CompactionInputs<'_>,
) -> Option<CompactionPlan> {
    let segments = eligible(policy, facts);
    let (first, last) = (segments.first()?, segments.last()?);
    let CompactionBacklog { bytes, dirty_bytes } = work(policy, facts);
    let percent = u128::from(policy.dirty_percent);
    let is_dirty = dirty_bytes > 0 && u128::from(dirty_bytes) * 100 >= u128::from(bytes) * percent;
    let expires = before(facts.now, policy.tombstones);
    let clears = |oldest: Timestamp| oldest < expires;
    let clears_tombstones = facts.progress.oldest_tombstone.is_some_and(clears);
    let is_rested = facts.progress.ran <= expires;
    let is_worth_it = is_dirty || clears_tombstones && is_rested;
    if !is_worth_it {
        return None;
    }
    let start = facts.progress.clean.max(facts.low).max(first.base).min(last.end);
    // If earlier segments are in the object store, keep all tombstones. Removing one could expose an older value
    // in those segments.
    let expires = if facts.from > Offset::ZERO { Timestamp::MIN } else { expires };
    let (segments, dirty) = (segments.to_vec(), start..last.end);
    let expiry = TombstoneExpiry { time: expires, end: policy.erasable_end.min(last.end) };
    Some(CompactionPlan { segments, dirty, clears_tombstones, expiry })
}

/// Groups adjacent segments whose combined size is at most `segment_bytes`. Returns each group as a range of indexes.
pub(crate) fn groups(segments: &[ClosedSegment], segment_bytes: u64) -> Vec<Range<usize>> {
    let (mut groups, mut bytes): (Vec<Range<usize>>, u64) = (Vec::new(), 0);
    for (at, closed) in segments.iter().enumerate() {
        let len = closed.end_position.get();
        match groups.last_mut() {
            Some(group) if bytes + len <= segment_bytes => {
                group.end = at + 1;
                bytes += len;
            }
            _ => {
                groups.push(at..at + 1);
                bytes = len;
            }
        }
    }
    groups
}

/// Returns the time that is `span` before `now`.
fn before(now: Timestamp, span: Duration) -> Timestamp {
    let us = i64::try_from(span.as_micros()).unwrap_or(i64::MAX);
    Timestamp::new(now.get().saturating_sub(us))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::FilePosition;

    /// Returns segments with ten records each and these sizes in bytes. Each segment's append time is its index.
    fn segments(bytes: &[u64]) -> Vec<ClosedSegment> {
        let segment = |(at, bytes): (usize, &u64)| ClosedSegment {
            base: Offset::new(at as u64 * 10),
            generation: at as u64,
            end: Offset::new(at as u64 * 10 + 10),
            end_position: FilePosition::new(*bytes),
            time_max: Timestamp::ZERO,
            append_max: Timestamp::new(i64::try_from(at).unwrap()),
        };
        bytes.iter().enumerate().map(segment).collect()
    }

    fn policy() -> CompactionPolicy {
        CompactionPolicy {
            lag: Duration::ZERO,
            tombstones: Duration::from_secs(1),
            dirty_percent: 50,
            ..CompactionPolicy::default()
        }
    }

    fn facts(closed: &[ClosedSegment]) -> CompactionInputs<'_> {
        let progress = CompactionProgress::default();
        let now = Timestamp::new(1000);
        CompactionInputs {
            closed,
            low: Offset::ZERO,
            from: Offset::ZERO,
            until: Offset::MAX,
            progress,
            now,
        }
    }

    fn dirty(policy: &CompactionPolicy, facts: &CompactionInputs<'_>) -> Option<(u64, u64)> {
        plan(policy, facts).map(|plan| (plan.dirty.start.get(), plan.dirty.end.get()))
    }

    #[test]
    fn it_begins_where_the_last_run_ended_and_once_enough_is_new() {
        let closed = segments(&[100, 100, 100, 100]);
        let with = |clean| {
            let progress =
                CompactionProgress { clean: Offset::new(clean), ..CompactionProgress::default() };
            dirty(&policy(), &CompactionInputs { progress, ..facts(&closed) })
        };
        assert_eq!(with(0), Some((0, 40)));
        assert_eq!(with(20), Some((20, 40)));
        assert_eq!(with(25), Some((25, 40)), "a segment that is clean in part counts whole");
        assert_eq!(with(30), None);
        assert_eq!(with(40), None);
        assert_eq!(dirty(&policy(), &facts(&[])), None);
    }

    #[test]
    fn what_is_young_unsynced_damaged_or_stored_is_not_touched() {
        let closed = segments(&[100, 100, 100, 100]);
        let until = CompactionInputs { until: Offset::new(25), ..facts(&closed) };
        assert_eq!(dirty(&policy(), &until), Some((0, 20)));
        let lag = CompactionPolicy { lag: Duration::from_micros(999), ..policy() };
        assert_eq!(dirty(&lag, &facts(&closed)), Some((0, 20)));
        let low = CompactionInputs { low: Offset::new(5), ..facts(&closed) };
        assert_eq!(dirty(&policy(), &low), Some((5, 40)));
        let stored =
            plan(&policy(), &CompactionInputs { from: Offset::new(20), ..facts(&closed) }).unwrap();
        assert_eq!(
            (stored.dirty, stored.expiry.time),
            (Offset::new(20)..Offset::new(40), Timestamp::MIN)
        );
    }

    #[test]
    fn tombstones_whose_time_is_over_are_worth_a_run_of_their_own_now_and_then() {
        let closed = segments(&[100]);
        let with = |oldest, ran| {
            let oldest_tombstone = Some(Timestamp::new(oldest));
            let progress = CompactionProgress {
                clean: Offset::new(10),
                oldest_tombstone,
                ran: Timestamp::new(ran),
                ..CompactionProgress::default()
            };
            let now = Timestamp::new(5_000_000);
            plan(&policy(), &CompactionInputs { progress, now, ..facts(&closed) })
                .map(|plan| plan.clears_tombstones)
        };
        assert_eq!(with(0, 4_000_000), Some(true));
        assert_eq!(with(0, 4_000_001), None, "it ran a moment ago");
        assert_eq!(with(4_000_000, 0), None, "none is due");
    }

    #[test]
    fn small_neighbours_are_merged_up_to_the_length_of_a_segment() {
        assert_eq!(groups(&segments(&[40, 60, 10, 95, 5, 100]), 100), [0..2, 2..3, 3..5, 5..6]);
        assert_eq!(groups(&segments(&[150, 10]), 100), [0..1, 1..2]);
        assert_eq!(groups(&[], 100), Vec::<Range<usize>>::new());
    }
}
