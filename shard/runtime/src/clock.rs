//! The only module that reads clocks, whether real or simulated.

mod steady;

use std::cell::Cell;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub(crate) use steady::SteadyClock;

use rustix::time::{ClockId, clock_gettime};

use crate::sim;

/// The origin of this process's monotonic clock.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

thread_local! {
    static STEADY: Cell<SteadyClock> = Cell::default();
}

/// Returns the time since the first call in this process.
#[expect(clippy::disallowed_methods, reason = "this is the only module that may read the clock")]
pub(crate) fn monotonic() -> Duration {
    if let Some(now) = sim::monotonic() {
        return now;
    }
    let now = Instant::now();
    now.saturating_duration_since(*ORIGIN.get_or_init(|| now))
}

/// Returns the CPU time of this thread. A simulated core is never descheduled.
pub(crate) fn thread_cpu() -> Duration {
    let read = || clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default();
    sim::monotonic().unwrap_or_else(read)
}

/// Returns the time since the Unix epoch, or zero if the system clock is set to an earlier time.
#[expect(clippy::disallowed_methods, reason = "this is the only module that may read the clock")]
pub(crate) fn wall() -> Duration {
    if let Some(now) = sim::wall() {
        return now;
    }
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns [`wall`] without its brief steps.
pub(crate) fn steady_wall() -> Duration {
    let read = |state: &Cell<SteadyClock>| {
        let mut clock = state.get();
        let time = clock.read(wall(), monotonic());
        state.set(clock);
        time
    };
    sim::with_steady_clock(read).unwrap_or_else(|| STEADY.with(read))
}
