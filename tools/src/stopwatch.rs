//! Time measurement and sleeping for the command line's progress displays, rates and delays.
//!
//! The command line runs on ordinary threads outside the shards, so it may read the monotonic clock and sleep. It does
//! both only in this module.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// The largest latency that [`new_latency_histogram`] can distinguish, in nanoseconds. Every measured operation must
/// finish within this time.
const LATENCY_NANOS_MAX: u64 = 100_000_000_000;

/// Returns an empty histogram of nanoseconds with three significant digits. Add values with `saturating_record`.
pub(crate) fn new_latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("the bounds and precision are valid")
}

/// A running stopwatch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts a new stopwatch.
    #[expect(clippy::disallowed_methods, reason = "the only clock of this crate")]
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the stopwatch was started.
    pub(crate) fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Blocks the calling thread, which must not be a shard, for `duration`.
#[expect(clippy::disallowed_methods, reason = "an ordinary thread, not a shard")]
pub(crate) fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
