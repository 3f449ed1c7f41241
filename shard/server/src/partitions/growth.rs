//! The growth rate of a partition, measured since the second-to-last housekeeping round.

use std::time::Duration;

use pyralog_runtime::time::Monotonic;

/// A sample of the totals that were appended to a partition since it was opened, with the time of the sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GrowthSample {
    pub(crate) at: Monotonic,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// The last two size samples of a partition. Rates are computed since the older sample, so that they never cover a very
/// short interval.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrowthRate {
    older: GrowthSample,
    newer: GrowthSample,
}

impl GrowthRate {
    /// Creates the state for a partition that was opened at `at`.
    pub(crate) const fn new(at: Monotonic) -> Self {
        let nothing = GrowthSample { at, records: 0, bytes: 0 };
        Self { older: nothing, newer: nothing }
    }

    /// Returns the state after adding a sample.
    pub(crate) const fn after(self, newer: GrowthSample) -> Self {
        Self { older: self.newer, newer }
    }

    /// Returns records per second and bytes per second up to `now`. Both are rounded up, so that slow growth is not
    /// shown as zero.
    pub(crate) fn per_second(&self, now: GrowthSample) -> (u64, u64) {
        let elapsed = now.at.since(self.older.at).max(Duration::from_millis(1)).as_millis();
        let rate = |now: u64, before: u64| {
            let rate = (u128::from(now.saturating_sub(before)) * 1000).div_ceil(elapsed);
            u64::try_from(rate).unwrap_or(u64::MAX)
        };
        (rate(now.records, self.older.records), rate(now.bytes, self.older.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_since_the_look_before_the_last() {
        let at = |seconds, records| GrowthSample {
            at: Monotonic::ZERO + Duration::from_secs(seconds),
            records,
            bytes: 10 * records,
        };
        let growth = GrowthRate::new(Monotonic::ZERO);
        assert_eq!(growth.per_second(at(0, 0)), (0, 0));
        assert_eq!(growth.per_second(at(10, 1000)), (100, 1000));
        let growth = growth.after(at(60, 6000));
        assert_eq!(growth.per_second(at(61, 6000)), (99, 984), "still since the opening");
        let growth = growth.after(at(120, 6000));
        assert_eq!(growth.per_second(at(121, 6000)), (0, 0));
        assert_eq!(growth.per_second(at(180, 6001)), (1, 1), "rounded up");
    }
}
