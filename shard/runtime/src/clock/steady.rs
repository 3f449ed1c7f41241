//! A wall clock that follows a step of the system clock only after the step has lasted.
//!
//! A reading of the system clock proves nothing. A record keeps its append time for good, and a record or key that has
//! expired cannot return, so a clock that is wrong for a moment would do lasting harm. Until a step has lasted for
//! [`CLOCK_STEP_HOLD`], this clock continues from its last trusted reading at the rate of the monotonic clock.

use std::time::Duration;

use crate::limits::{CLOCK_STEP_HOLD, CLOCK_STEP_MIN};

/// The state between two readings. The first reading is trusted, because there is nothing to compare it with.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SteadyClock {
    trusted: Option<Reading>,
    /// The first reading after a step that has not lasted long enough yet.
    step: Option<Reading>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    wall: Duration,
    monotonic: Duration,
}

impl SteadyClock {
    /// Returns the time since the Unix epoch, given simultaneous readings of the system clock and the monotonic clock.
    pub(crate) fn read(&mut self, wall: Duration, monotonic: Duration) -> Duration {
        let now = Reading { wall, monotonic };
        if let Some(trusted) = self.trusted.filter(|trusted| !trusted.agrees_with(now)) {
            let step = self.step.filter(|step| step.agrees_with(now)).unwrap_or(now);
            if monotonic.saturating_sub(step.monotonic) < CLOCK_STEP_HOLD {
                self.step = Some(step);
                return trusted.wall_at(monotonic);
            }
        }
        *self = Self { trusted: Some(now), step: None };
        wall
    }
}

impl Reading {
    fn wall_at(self, monotonic: Duration) -> Duration {
        self.wall + monotonic.saturating_sub(self.monotonic)
    }

    /// Returns whether the system clock has made no step between this reading and a later one.
    fn agrees_with(self, later: Self) -> bool {
        self.wall_at(later.monotonic).abs_diff(later.wall) < CLOCK_STEP_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    /// Reads the clock at each `(monotonic time, error of the system clock)`, and returns the errors of the results.
    fn errors<const N: usize>(readings: [(i64, i64); N]) -> [i64; N] {
        let mut clock = SteadyClock::default();
        let seconds = |seconds: i64| Duration::from_secs(seconds.try_into().unwrap());
        readings.map(|(at, error)| {
            let right = 1000 * DAY + at;
            let read = clock.read(seconds(right + error), seconds(at));
            i64::try_from(read.as_secs()).unwrap() - right
        })
    }

    #[test]
    fn a_brief_step_in_either_direction_is_ignored() {
        for error in [400 * DAY, 600, 2, -2, -400 * DAY] {
            assert_eq!(errors([(0, 0), (1, error), (3, error), (4, 0), (60, error)]), [0; 5]);
        }
    }

    #[test]
    fn a_step_that_lasts_is_followed() {
        for error in [DAY, -DAY] {
            let readings = [(0, 0), (1, error), (30, error), (31, error), (32, 0)];
            assert_eq!(errors(readings), [0, 0, 0, error, error]);
        }
    }

    #[test]
    fn a_further_step_must_last_by_itself() {
        assert_eq!(errors([(0, 0), (1, DAY), (30, 600), (59, 600), (60, 600)]), [0, 0, 0, 0, 600]);
    }
}
