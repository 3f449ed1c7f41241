//! Retention, which decides how many of the oldest segments to delete.
//!
//! Whole segments are deleted, oldest first, while any limit is exceeded. Ages are based on append times, which the
//! server assigns and which never decrease. A client therefore cannot delay deletion by sending a create time in the
//! future. The active segment is never deleted, but an idle partition rolls it once it is old enough.

use std::time::Duration;

use crate::ids::{Offset, Timestamp};

/// The retention limits of a partition. `None` means no limit. If both the age and the size limit are set, the one that
/// is exceeded first applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionLimits {
    /// The maximum time since the newest record of a segment was appended.
    pub age: Option<Duration>,
    /// The maximum total size of all segments, in bytes.
    pub bytes: Option<u64>,
}

/// The settings for rolling and deleting a partition's segments by age and size. They can be changed while the
/// partition is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentLifecycle {
    /// The age at which a segment is closed, regardless of its size.
    pub segment_age: Option<Duration>,
    /// The limits beyond which the oldest segments are deleted.
    pub retention: RetentionLimits,
}

/// A closed segment, stored locally or in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedSegment {
    /// The offset after the last record.
    pub end: Offset,
    /// The segment's length, in bytes.
    pub bytes: u64,
    /// The append time of the segment's newest record.
    pub append_max: Timestamp,
}

impl SegmentLifecycle {
    /// Returns the age at which the active segment is rolled. It is at most the retention age, because expired records
    /// cannot be deleted until their segment is closed.
    #[must_use]
    pub fn roll_age(&self) -> Option<Duration> {
        [self.segment_age, self.retention.age].into_iter().flatten().min()
    }
}

impl RetentionLimits {
    /// Returns the low watermark that these limits require, or `None` if nothing must be deleted. `pieces` lists all
    /// closed segments, oldest first, and `head_bytes` is the length of the active segment. No record at or above
    /// `until` is deleted.
    #[must_use]
    pub fn required_low_watermark(
        &self,
        pieces: impl Iterator<Item = RetainedSegment> + Clone,
        head_bytes: u64,
        until: Offset,
        now: Timestamp,
    ) -> Option<Offset> {
        let mut bytes = head_bytes + pieces.clone().map(|piece| piece.bytes).sum::<u64>();
        let mut low = None;
        for piece in pieces {
            let too_old = self.age.is_some_and(|age| age_of(piece.append_max, now) > age);
            let too_many = self.bytes.is_some_and(|most| bytes > most);
            if !(too_old || too_many) || piece.end > until {
                break;
            }
            bytes -= piece.bytes;
            low = Some(piece.end);
        }
        low
    }
}

/// Returns the time elapsed since `time`, or zero if `time` is in the future.
#[must_use]
pub(crate) fn age_of(time: Timestamp, now: Timestamp) -> Duration {
    let micros = now.get().saturating_sub(time.get());
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use quickcheck::QuickCheck;

    use super::*;

    fn piece(end: u64, bytes: u64, append_max: i64) -> RetainedSegment {
        RetainedSegment { end: Offset::new(end), bytes, append_max: Timestamp::new(append_max) }
    }

    fn required_low_watermark(
        bounds: RetentionLimits,
        pieces: &[RetainedSegment],
        until: u64,
    ) -> Option<u64> {
        let now = Timestamp::new(100);
        let low =
            bounds.required_low_watermark(pieces.iter().copied(), 10, Offset::new(until), now);
        low.map(Offset::get)
    }

    #[test]
    fn whole_segments_go_while_a_bound_is_passed_and_none_beyond_what_may_go() {
        let pieces = [piece(5, 10, 20), piece(9, 10, 50), piece(12, 10, 90)];
        let age =
            |micros| RetentionLimits { age: Some(Duration::from_micros(micros)), bytes: None };
        let bytes = |bytes| RetentionLimits { age: None, bytes: Some(bytes) };
        assert_eq!(required_low_watermark(RetentionLimits::default(), &pieces, 12), None);
        assert_eq!(
            [80, 79, 50, 49, 0].map(|age_max| required_low_watermark(age(age_max), &pieces, 12)),
            [None, Some(5), Some(5), Some(9), Some(12)]
        );
        assert_eq!(
            [40, 39, 30, 29, 0].map(|most| required_low_watermark(bytes(most), &pieces, 12)),
            [None, Some(5), Some(5), Some(9), Some(12)]
        );
        let both = RetentionLimits { bytes: Some(39), ..age(49) };
        assert_eq!(
            required_low_watermark(both, &pieces, 12),
            Some(9),
            "the one that is passed first counts"
        );
        assert_eq!(
            [11, 9, 8, 4].map(|until| required_low_watermark(bytes(0), &pieces, until)),
            [Some(9), Some(9), Some(5), None]
        );
    }

    #[test]
    fn a_clock_that_went_back_removes_nothing() {
        let age = RetentionLimits { age: Some(Duration::from_micros(1)), bytes: None };
        assert_eq!(
            required_low_watermark(age, &[piece(5, 10, 101), piece(9, 10, i64::MAX)], 9),
            None
        );
    }

    #[test]
    fn what_is_left_is_within_the_bounds_or_is_the_segment_that_is_written() {
        #[expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]
        fn property(segments: Vec<(u8, u8)>, age: Option<u8>, bytes: Option<u16>) {
            let mut end = 0;
            let pieces: Vec<RetainedSegment> = segments
                .iter()
                .scan(0, |time, (bytes, passed)| {
                    end += 1;
                    *time = (*time + i64::from(passed / 16)).min(100);
                    Some(piece(end, u64::from(*bytes), *time))
                })
                .collect();
            let bounds = RetentionLimits {
                age: age.map(|age| Duration::from_micros(age.into())),
                bytes: bytes.map(u64::from),
            };
            let low = required_low_watermark(bounds, &pieces, u64::MAX).unwrap_or(0);
            let kept = pieces.iter().filter(|piece| piece.end.get() > low);
            let held = 10 + kept.clone().map(|piece| piece.bytes).sum::<u64>();
            assert!(bounds.bytes.is_none_or(|most| held <= most || kept.clone().count() == 0));
            let now = Timestamp::new(100);
            let oldest = kept.clone().next().map(|piece| age_of(piece.append_max, now));
            assert!(oldest.is_none_or(|oldest| bounds.age.is_none_or(|age| oldest <= age)));
            let last = pieces.iter().rfind(|piece| piece.end.get() <= low);
            if let Some(last) = last {
                let old = bounds.age.is_some_and(|age| age_of(last.append_max, now) > age);
                let many = bounds.bytes.is_some_and(|most| held + last.bytes > most);
                assert!(old || many, "the last one that went did not have to");
            }
        }
        QuickCheck::new().quickcheck(property as fn(_, _, _));
    }
}
