//! Monotonic time, wall time, timers and deadlines.

use crate::{backend, clock};
use std::future::Future;
use std::ops::{Add, Sub};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

/// A point in monotonic time, in nanoseconds since the process first read the clock.
///
/// Values are comparable across all cores and threads of a process, but meaningless in another process.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Monotonic(u64);

impl Monotonic {
    /// The start of the clock.
    pub const ZERO: Self = Self(0);
    /// A point in time that is never reached.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the point `nanos` nanoseconds after the start of the clock.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the start of the clock.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns this point plus `duration`, saturating at [`Monotonic::MAX`].
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanos(duration)))
    }

    /// Returns the next instant after `self` that is a whole multiple of `step`, counted from the start of the clock.
    /// Tasks that do not need exact timing use this to wake up together, because each wake-up costs a core 0.1 ms.
    #[must_use]
    pub fn next(self, step: Duration) -> Self {
        let step = nanos(step).max(1);
        Self((self.0 / step + 1).saturating_mul(step))
    }
}

impl Add<Duration> for Monotonic {
    type Output = Self;

    /// Same as [`Monotonic::after`].
    fn add(self, duration: Duration) -> Self {
        self.after(duration)
    }
}

impl Sub for Monotonic {
    type Output = Duration;

    /// Same as [`Monotonic::since`].
    fn sub(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

/// The error returned when a deadline passes before a future completes.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the deadline passed")]
pub struct Elapsed;

/// Returns the current monotonic time. Works on any thread.
#[must_use]
pub fn now() -> Monotonic {
    Monotonic(nanos(clock::monotonic()))
}

/// Returns the CPU time that the calling thread has used. The call costs a system call.
#[must_use]
pub fn thread_cpu_time() -> Duration {
    clock::thread_cpu()
}

/// Returns the wall clock time in microseconds since the Unix epoch. It may jump forwards or backwards, but follows a
/// step of the system clock only after [`CLOCK_STEP_HOLD`](crate::limits::CLOCK_STEP_HOLD). Works on any thread.
#[must_use]
pub fn unix_us() -> i64 {
    i64::try_from(clock::steady_wall().as_micros()).unwrap_or(i64::MAX)
}

/// Returns the system clock in microseconds since the Unix epoch, with all its steps. Works on any thread.
#[must_use]
pub fn system_unix_us() -> i64 {
    i64::try_from(clock::wall().as_micros()).unwrap_or(i64::MAX)
}

/// A future that completes at its deadline. Dropping it cancels the timer.
#[derive(Debug)]
#[must_use = "a timer does nothing until it is awaited"]
pub struct Sleep {
    body: backend::Timer,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.body).poll(context)
    }
}

/// Waits for at least `duration`.
///
/// # Panics
/// Panics if called outside a core.
pub fn sleep(duration: Duration) -> Sleep {
    Sleep { body: backend::Timer::after(duration) }
}

/// Waits until `deadline`. Completes immediately if the deadline has passed.
///
/// # Panics
/// Panics if called outside a core.
pub fn sleep_until(deadline: Monotonic) -> Sleep {
    sleep(deadline.since(now()))
}

/// Runs `future` for at most `duration`.
///
/// # Errors
/// Returns [`Elapsed`] if the time runs out first. `future` is then dropped at its current `await`.
///
/// # Panics
/// Panics if called outside a core.
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    let mut timer = sleep(duration);
    std::future::poll_fn(move |context| {
        if let Poll::Ready(output) = future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut timer).poll(context).map(|()| Err(Elapsed))
    })
    .await
}

/// Runs `future` until `deadline` at the latest; see [`timeout`].
///
/// # Errors
/// Returns [`Elapsed`] if the deadline passes first.
///
/// # Panics
/// Panics if called outside a core.
pub async fn timeout_at<F: Future>(deadline: Monotonic, future: F) -> Result<F::Output, Elapsed> {
    timeout(deadline.since(now()), future).await
}

/// Converts `duration` to nanoseconds, saturating at `u64::MAX` (584 years).
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
