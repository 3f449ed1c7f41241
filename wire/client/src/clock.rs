//! The estimate of the server's wall clock.
//!
//! The estimate is one reading of that clock, advanced by the local monotonic clock. A client can also follow the server's clock.
//! Any reading may be wrong for a moment, including the first. So a new reading replaces the estimate at once only while the
//! estimate is young, and otherwise after it has itself lasted for [`STEADY_TIME`].

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use pyralog_formats::ids::Timestamp;

use crate::host::Host;

/// The time for which readings must agree to be trusted. It is longer than a step of a clock takes to be undone.
const STEADY_TIME: Duration = Duration::from_secs(5);

/// The difference up to which two readings agree, in microseconds. It allows for slow round trips.
const AGREEMENT_US: u64 = 500_000;

/// The pauses between readings while they are in doubt, and otherwise.
const PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(5)];

/// An estimate of the server's wall clock. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    host: Arc<dyn Host>,
    /// The server's wall-clock time at the zero point of the host's monotonic clock.
    began: Arc<AtomicI64>,
    is_steady: Arc<AtomicBool>,
}

/// The latest run of readings that agree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readings {
    began: Timestamp,
    since: Duration,
}

impl Clock {
    pub(crate) fn new(host: Arc<dyn Host>, began: Timestamp) -> Self {
        Self { host, began: Arc::new(began.get().into()), is_steady: Arc::default() }
    }

    /// Returns the estimated current time of the server.
    pub(crate) fn now(&self) -> Timestamp {
        let began = Timestamp::new(self.began.load(Ordering::Relaxed));
        began.checked_add_us(micros(self.host.now())).unwrap_or(Timestamp::MAX)
    }

    pub(crate) fn is_steady(&self) -> bool {
        self.is_steady.load(Ordering::Acquire)
    }

    /// Handles a result of [`clock_start`] at the monotonic time `now`. Returns the pause before the next reading.
    pub(crate) fn observe(
        &self,
        run: &mut Option<Readings>,
        began: Timestamp,
        now: Duration,
    ) -> Duration {
        let agrees = |other: i64| other.abs_diff(began.get()) <= AGREEMENT_US;
        run.take_if(|it| !agrees(it.began.get()));
        let since = run.get_or_insert(Readings { began, since: now }).since;
        let has_lasted = now.saturating_sub(since) >= STEADY_TIME;
        if (has_lasted || !self.is_steady()) && !agrees(self.began.load(Ordering::Relaxed)) {
            self.began.store(began.get(), Ordering::Relaxed);
        }
        self.is_steady.fetch_or(has_lasted, Ordering::Release);
        PAUSES[usize::from(has_lasted)]
    }
}

/// Returns the server's time at the zero point of the host's monotonic clock. The server has read `server_time` at some point of
/// `exchange`. The host's own wall clock, which shows `local` at the end, is the best estimate if it agrees with that.
pub(crate) fn clock_start(
    server_time: Timestamp,
    exchange: Range<Duration>,
    local: Timestamp,
) -> Timestamp {
    let before = |time: Timestamp, by: Duration| time.get().saturating_sub(micros(by));
    let (earliest, latest) =
        (before(server_time, exchange.end), before(server_time, exchange.start));
    Timestamp::new(before(local, exchange.end).min(latest).max(earliest))
}

fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_clock_that_is_wrong_for_two_seconds_does_no_lasting_harm() {
        let (right, wrong) = (1 << 40, 1 << 50);
        let host = crate::host::Tokio::host(crate::Security::default());
        let (clock, mut run) = (Clock::new(host, Timestamp::new(wrong)), None);
        for (second, reading, expected) in [
            (1, wrong, (wrong, false)),
            (2, right, (right, false)),
            (7, right, (right, true)),
            (8, wrong, (right, true)),
            (10, wrong, (right, true)),
            (11, right, (right, true)),
            (20, wrong, (right, true)),
            (25, wrong, (wrong, true)),
        ] {
            clock.observe(&mut run, Timestamp::new(reading), Duration::from_secs(second));
            let found = (clock.began.load(Ordering::Relaxed), clock.is_steady());
            assert_eq!(found, expected, "{second}");
        }
    }
}
