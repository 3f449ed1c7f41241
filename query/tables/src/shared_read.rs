//! Lets concurrent callers share one request without giving any of them a stale result.
//!
//! A caller needs a read that started after its statement arrived, so one read serves all callers that arrived during the
//! previous one. They are woken together. With a mutex, each would have to wait for the task before it to run.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::Failure;
use tokio::sync::Notify;

use crate::limits::GATHER_YIELDS;

/// The number of shared reads that have started in this process.
static STARTED: AtomicU64 = AtomicU64::new(0);

/// A point in the order in which shared reads start.
#[derive(Clone, Copy, Debug)]
pub struct Arrival(u64);

/// The turns of the reads that update one local copy of remote state.
#[derive(Debug, Default)]
pub struct SharedRead {
    /// The number of the last read that has succeeded.
    succeeded: AtomicU64,
    /// The number and the error of the last read that has failed.
    failed: SharedCell<Option<(u64, Failure)>>,
    is_running: AtomicBool,
    ended: Notify,
    /// The number of times that a read yields before it starts, if another caller has had to wait for the previous one.
    yields: u32,
    is_contended: AtomicBool,
}

/// Ends a read, even if it is cancelled.
struct RunningRead<'a>(&'a SharedRead);

impl Arrival {
    /// Returns the point after all reads that have started so far.
    #[must_use]
    pub fn now() -> Self {
        Self(STARTED.load(SeqCst))
    }
}

impl SharedRead {
    /// Creates reads that let other ready tasks run first under load, so that more callers share each request.
    pub(crate) fn gathering() -> Self {
        Self { yields: GATHER_YIELDS, ..Self::default() }
    }

    /// Returns once a read that started after `arrival` has succeeded. Calls `read` unless another caller provides one.
    /// Other callers may wait for this future, so its task must keep polling it, or drop it.
    ///
    /// # Errors
    /// Fails if such a read does. Otherwise, during an outage, each caller would wait for the timeouts of all callers before it.
    pub async fn update<F: Future<Output = Result<(), Failure>>>(
        &self,
        arrival: Arrival,
        read: impl FnOnce() -> F,
    ) -> Result<(), Failure> {
        while self.succeeded.load(SeqCst) <= arrival.0 {
            let ended = self.ended.notified();
            if let Some((_, failure)) =
                self.failed.read(|it| it.clone().filter(|it| it.0 > arrival.0))
            {
                return Err(failure);
            }
            if self.is_running.swap(true, SeqCst) {
                self.is_contended.store(true, SeqCst);
                ended.await;
                continue;
            }
            let _running = RunningRead(self);
            if self.succeeded.load(SeqCst) <= arrival.0 {
                for _ in 0..self.yields * u32::from(self.is_contended.swap(false, SeqCst)) {
                    tokio::task::yield_now().await;
                }
                let number = STARTED.fetch_add(1, SeqCst) + 1;
                // The future of a request has several KiB, which every caller's future would otherwise include.
                let result = Box::pin(read()).await;
                self.failed
                    .change(|it| *it = result.clone().err().map(|failure| (number, failure)));
                result?;
                self.succeeded.store(number, SeqCst);
            }
            break;
        }
        Ok(())
    }
}

impl Drop for RunningRead<'_> {
    fn drop(&mut self) {
        self.0.is_running.store(false, SeqCst);
        self.0.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_running_read_serves_only_earlier_arrivals_and_later_ones_share_the_next() {
        let (shared, reads) = (SharedRead::default(), Cell::new(0));
        let count = || {
            reads.set(reads.get() + 1);
            ready(Ok(()))
        };
        let (early, (respond, response)) = (Arrival::now(), oneshot::channel::<()>());
        let mut first = Box::pin(shared.update(early, || response.map(|_| Ok(()))));
        assert!((&mut first).now_or_never().is_none());
        let mut waiting = [early, Arrival::now(), Arrival::now()]
            .map(|arrival| Box::pin(shared.update(arrival, count)));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        respond.send(()).unwrap();
        assert_eq!(first.now_or_never(), Some(Ok(())));
        let counts = waiting.map(|it| it.now_or_never().map(|_| reads.get()));
        assert_eq!(counts, [Some(0), Some(1), Some(1)]);
    }

    #[test]
    fn a_cancelled_read_serves_nobody_and_a_failed_one_only_earlier_arrivals() {
        let (shared, arrival) = (SharedRead::default(), Arrival::now());
        let failure = |text| Err(Failure::usage(text));
        let mut cancelled = Box::pin(shared.update(arrival, pending));
        assert!((&mut cancelled).now_or_never().is_none());
        let mut next = Box::pin(shared.update(arrival, || ready(failure("first"))));
        assert!((&mut next).now_or_never().is_none());
        drop(cancelled);
        assert_eq!(next.now_or_never(), Some(failure("first")));
        assert_eq!(shared.update(arrival, pending).now_or_never(), Some(failure("first")));
        assert_eq!(shared.update(Arrival::now(), || ready(Ok(()))).now_or_never(), Some(Ok(())));
    }
}
