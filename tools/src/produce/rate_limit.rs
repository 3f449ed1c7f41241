//! Rate limiting for `produce --rate`: computes the delay before the next record is sent.
//!
//! Record *n* is due at `n / rate` after the start, so the sender catches up after a stall instead of delaying every
//! later record. Delays below a millisecond are accumulated before sleeping, because a sleep takes longer than a
//! millisecond.

use std::time::Duration;

/// The shortest delay that is worth sleeping for.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// A constant send rate. Invariant: the rate is at least one record per second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendRate {
    records_per_second: u64,
}

impl SendRate {
    /// Creates a rate of `records_per_second`, raised to 1 if it is 0.
    pub(crate) fn new(records_per_second: u64) -> Self {
        Self { records_per_second: records_per_second.max(1) }
    }

    /// Returns the delay before record number `sent` (counted from 0), given the time `elapsed` since the start.
    /// Returns `None` if the record is already due, or due so soon that a sleep would overshoot.
    pub(crate) fn wait(self, sent: u64, elapsed: Duration) -> Option<Duration> {
        let due_ns = u128::from(sent) * 1_000_000_000 / u128::from(self.records_per_second);
        let due = Duration::from_nanos(u64::try_from(due_ns).unwrap_or(u64::MAX));
        due.checked_sub(elapsed).filter(|wait| *wait >= WAIT_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_ahead_of_its_time_waits_and_a_late_one_does_not() {
        let pace = SendRate::new(100);
        assert_eq!(pace.wait(0, Duration::ZERO), None);
        assert_eq!(pace.wait(10, Duration::from_millis(60)), Some(Duration::from_millis(40)));
        assert_eq!(pace.wait(10, Duration::from_millis(160)), None);
    }

    #[test]
    fn waits_below_a_millisecond_are_saved_up() {
        let pace = SendRate::new(10_000);
        assert_eq!(pace.wait(5, Duration::ZERO), None);
        assert_eq!(pace.wait(10, Duration::ZERO), Some(Duration::from_millis(1)));
    }

    #[test]
    fn a_huge_count_does_not_overflow() {
        assert!(SendRate::new(1).wait(u64::MAX, Duration::ZERO).is_some());
    }
}
