//! The clock that determines the age of records, for retention and compaction.
//!
//! Both delete records for good, so they need more evidence than [`unix_us`](pyralog_runtime::time::unix_us), which follows every step
//! of the system clock that lasts and trusts the clock at startup. This clock may be late, which only delays a deletion.

use std::time::Duration;

use pyralog_log::ids::Timestamp;
use pyralog_runtime::limits::CLOCK_STEP_HOLD;
use pyralog_runtime::time::Monotonic;

use crate::limits::CLOCK_LEAP_MAX;

/// The time after a start in which a clock that was briefly wrong at the start has been corrected, and the correction
/// has been followed.
const PROBATION: Duration = CLOCK_STEP_HOLD.saturating_mul(2);

/// Follows the wall clock, except for jumps forward by more than [`CLOCK_LEAP_MAX`].
///
/// After such a jump while the server runs, it advances with the monotonic clock until the wall clock is corrected or
/// the server restarts. A jump between the newest record and the start of the server is ignored during [`PROBATION`].
#[derive(Debug)]
pub(super) struct AgingClock {
    /// The last trusted wall clock reading, taken at the monotonic time `at`.
    last_trusted: Timestamp,
    at: Monotonic,
    has_jumped: bool,
    /// The latest time that is believed before `probation_end`, unless the core started without records.
    latest_at_start: Option<Timestamp>,
    probation_end: Monotonic,
}

impl AgingClock {
    /// Creates the clock of a core whose newest record was appended at `newest`.
    pub(super) fn new(wall: Timestamp, at: Monotonic, newest: Option<Timestamp>) -> Self {
        let latest_at_start = newest.map(|newest| later(newest, CLOCK_LEAP_MAX));
        let probation_end = at + PROBATION;
        Self { last_trusted: wall, at, has_jumped: false, latest_at_start, probation_end }
    }

    pub(super) fn now(&mut self, wall: Timestamp, now: Monotonic) -> Timestamp {
        let expected = later(self.last_trusted, now.since(self.at));
        let leaps = wall > later(expected, CLOCK_LEAP_MAX);
        if leaps && !self.has_jumped {
            tracing::error!(
                ahead_seconds = wall.since_us(expected) / 1_000_000,
                "the system clock jumped forward, and retention and compaction ignore the jump: \
                 correct the clock, or restart the server if the new time is right"
            );
        }
        self.has_jumped = leaps;
        if !leaps {
            (self.last_trusted, self.at) = (wall, now);
        }
        let time = if leaps { expected } else { wall };
        let latest = self.latest_at_start.filter(|_| now < self.probation_end);
        latest.map_or(time, |latest| latest.min(time))
    }
}

fn later(time: Timestamp, by: Duration) -> Timestamp {
    Timestamp::new(time.get().saturating_add(i64::try_from(by.as_micros()).unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000;
    const YEAR: i64 = 8766 * HOUR;

    /// Returns a function of the wall clock and the monotonic clock, in microseconds.
    fn started(wall: i64, newest: i64) -> impl FnMut(i64, i64) -> i64 {
        let newest = Some(Timestamp::new(newest));
        let mut clock = AgingClock::new(Timestamp::new(wall), Monotonic::ZERO, newest);
        move |wall, us| {
            let now = Monotonic::ZERO + Duration::from_micros(us.unsigned_abs());
            clock.now(Timestamp::new(wall), now).get()
        }
    }

    #[test]
    fn a_clock_that_leaps_ages_nothing_until_it_comes_back_and_small_steps_are_followed() {
        let mut at = started(5 * HOUR, 5 * HOUR);
        assert_eq!(at(6 * HOUR, HOUR), 6 * HOUR);
        assert_eq!(at(7 * HOUR + HOUR / 2, 2 * HOUR), 7 * HOUR + HOUR / 2, "half an hour ahead");
        assert_eq!(at(YEAR, 3 * HOUR), 8 * HOUR + HOUR / 2, "a year ahead");
        assert_eq!(at(YEAR + HOUR, 4 * HOUR), 9 * HOUR + HOUR / 2, "time goes on");
        assert_eq!(at(9 * HOUR, 5 * HOUR), 9 * HOUR, "it came back");
        assert_eq!(at(HOUR, 6 * HOUR), HOUR, "going back ages nothing");
    }

    #[test]
    fn a_start_long_after_the_newest_record_is_believed_only_after_a_minute() {
        let mut at = started(YEAR, 5 * HOUR);
        assert_eq!(at(YEAR, 0), 6 * HOUR);
        assert_eq!(at(YEAR + HOUR / 60, HOUR / 60), YEAR + HOUR / 60);
    }
}
