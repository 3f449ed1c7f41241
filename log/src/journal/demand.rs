//! Decides when a core needs a journal: when the small synced writes of its partitions often overlap.

use std::time::Duration;

use pyralog_runtime::time::Monotonic;

use crate::limits::{JOURNAL_BYTES_PER_OVERLAP, JOURNAL_RETRY_AFTER};

const WINDOW: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Demand {
    /// The number of overlaps within a window that pays for creating the file.
    overlaps_min: usize,
    in_flight: usize,
    /// The start of the current window. Nothing is counted while it is in the future.
    since: Monotonic,
    overlaps: usize,
}

impl Demand {
    pub(super) const fn new(journal_bytes: usize) -> Self {
        let overlaps_min = journal_bytes.div_ceil(JOURNAL_BYTES_PER_OVERLAP);
        Self { overlaps_min, in_flight: 0, since: Monotonic::ZERO, overlaps: 0 }
    }

    /// Records the start of a write, and returns whether a journal is needed.
    pub(super) fn begin_write(&mut self, now: Monotonic) -> bool {
        if now.since(self.since) >= WINDOW {
            (self.since, self.overlaps) = (now, 0);
        }
        self.overlaps += usize::from(self.in_flight > 0 && now >= self.since);
        self.in_flight += 1;
        self.overlaps >= self.overlaps_min
    }

    pub(super) const fn end_write(&mut self) {
        self.in_flight -= 1;
    }

    /// Ignores the writes of the next moments, so that a journal that keeps failing is not created continuously.
    pub(super) fn pause(&mut self, now: Monotonic) {
        (self.since, self.overlaps) = (now + JOURNAL_RETRY_AFTER, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overlaps_within_one_window_count() {
        let mut demand = Demand::new(3 * JOURNAL_BYTES_PER_OVERLAP);
        let at = |ms| Monotonic::ZERO + Duration::from_millis(ms);
        for ms in 0..100 {
            assert!(!demand.begin_write(at(ms)));
            demand.end_write();
        }
        let wanted = [100, 200, 300, 1100, 1200, 1300].map(|ms| demand.begin_write(at(ms)));
        assert_eq!(wanted, [false, false, false, false, false, true]);
        demand.pause(at(1300));
        assert!((1300..1400).all(|ms| !demand.begin_write(at(ms))));
    }
}
