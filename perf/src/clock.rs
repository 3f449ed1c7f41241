//! The load generator's clock, in nanoseconds since the start of a run, and a timer that waits for a deadline on it.
//!
//! Tokio's timers have millisecond resolution, so arrivals wait on a `timerfd` instead. The clock is Tokio's: the
//! monotonic clock in production, and a manually advanced clock in tests.

use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::Context as _;
use pyralog_formats::quantity::nanoseconds;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

use crate::limits::SPIN_BELOW;

/// A clock that counts from the start of a run. All copies show the same time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    /// Creates a clock that starts now.
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns a clock that starts `by` later than this one.
    pub(crate) fn later(self, by: Duration) -> Self {
        Self(self.0 + by)
    }

    /// Returns the nanoseconds since the start, or 0 before the start.
    pub(crate) fn now_ns(self) -> u64 {
        nanoseconds(self.0.elapsed())
    }

    /// Returns the time since the start.
    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }

    /// Converts a time of this clock to an `Instant` for Tokio's timers.
    pub(crate) fn at(self, ns: u64) -> Instant {
        self.0 + Duration::from_nanos(ns)
    }
}

/// Blocks the calling thread, which must not be a core.
#[expect(clippy::disallowed_methods, reason = "runs on a load generator thread, not on a shard")]
pub(crate) fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// Returns the microseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "a result records when it was measured")]
pub(crate) fn unix_us() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// A timer that waits for a deadline on a `Clock`.
pub(crate) trait Pacer {
    /// Resolves at `due_ns` on `clock`, or slightly later.
    async fn until(&mut self, clock: Clock, due_ns: u64);
}

/// A pacer based on a `timerfd`. It has microsecond resolution and lets the thread sleep.
pub(crate) struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    /// Creates a timer. Must be called inside a Tokio runtime.
    #[expect(
        deprecated,
        reason = "the replacement is unsafe, and an OwnedFd meets its requirements"
    )]
    pub(crate) fn new() -> anyhow::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, flags).context("cannot create a timer")?;
        Ok(Self(AsyncFd::with_interest(timer, Interest::READABLE)?))
    }

    /// Arms the timer and returns whether that succeeded. On failure, the caller polls the clock instead.
    fn set(&self, after_ns: u64) -> bool {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Timespec {
            tv_sec: i64::try_from(after_ns / 1_000_000_000).unwrap_or(i64::MAX),
            tv_nsec: i64::try_from(after_ns % 1_000_000_000).unwrap_or(0),
        };
        let spec = Itimerspec { it_interval: zero, it_value: value };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &spec).is_ok()
    }
}

impl Pacer for Timer {
    async fn until(&mut self, clock: Clock, due_ns: u64) {
        loop {
            let left = due_ns.saturating_sub(clock.now_ns());
            if left == 0 {
                return;
            }
            if left < nanoseconds(SPIN_BELOW) || !self.set(left) {
                tokio::task::yield_now().await;
                continue;
            }
            if let Ok(mut guard) = self.0.readable().await {
                // After a stale event the read finds nothing, which is harmless.
                rustix::io::read(self.0.get_ref(), &mut [0_u8; 8]).ok();
                guard.clear_ready();
            }
        }
    }
}
