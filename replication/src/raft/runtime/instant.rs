//! A core's monotonic clock, with the arithmetic that openraft needs.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use pyralog_runtime::time::{self, Monotonic};

/// The granularity of openraft's timers: a third of the heartbeat interval.
const TIMER_TICK: Duration = Duration::from_millis(50);
const AT_ONCE: Duration = Duration::from_micros(100);

/// An instant in nanoseconds since the process started. It may be negative, because openraft subtracts timeouts from
/// the current time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CoreInstant(i128);

impl CoreInstant {
    /// Rounds this deadline up to the next timer tick. openraft wakes 33 times per second for each Raft group, and the
    /// rounding makes all groups wake at the same time.
    pub(super) fn round_up_to_tick(self) -> Monotonic {
        let exact = Monotonic::from_nanos(u64::try_from(self.0.max(0)).unwrap_or(u64::MAX));
        // A deadline that is due immediately is not a periodic tick, so it is not rounded.
        if self.remaining() < AT_ONCE { exact } else { exact.next(TIMER_TICK) }
    }

    /// Returns the time remaining until this instant.
    pub(super) fn remaining(self) -> Duration {
        let now: Self = openraft::Instant::now();
        self - now
    }
}

fn nanos(duration: Duration) -> i128 {
    i128::try_from(duration.as_nanos()).unwrap_or(i128::MAX / 2)
}

impl openraft::Instant for CoreInstant {
    fn now() -> Self {
        Self(time::now().as_nanos().into())
    }
}

impl Add<Duration> for CoreInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + nanos(duration))
    }
}

impl AddAssign<Duration> for CoreInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for CoreInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - nanos(duration))
    }
}

impl SubAssign<Duration> for CoreInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for CoreInstant {
    type Output = Duration;

    /// Returns zero if `earlier` is later than `self`.
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_nanos(u64::try_from((self.0 - earlier.0).max(0)).unwrap_or(u64::MAX))
    }
}
