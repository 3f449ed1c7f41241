//! Adapts a core's runtime to openraft's `AsyncRuntime`. No other module bridges the two.

mod channels;
mod instant;

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::AsyncRuntime;
use pyralog_runtime::time::{self, Elapsed, Sleep};
use pyralog_runtime::{Panicked, Task, rng, spawn};

pub use instant::CoreInstant;

/// The executor of the calling core. The type has no state, because openraft never needs an instance.
#[derive(Debug)]
pub struct CoreRuntime;

impl AsyncRuntime for CoreRuntime {
    type JoinError = Panicked;
    type JoinHandle<T: 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = CoreInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R>> = Timeout<T>;
    type ThreadLocalRng = CoreRng;
    type Mpsc = channels::Queue;
    type Watch = channels::Watched;
    type Oneshot = channels::Once;
    type Mutex<T: 'static> = channels::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + 'static,
        T::Output: 'static,
    {
        JoinHandle(Some(spawn(future)))
    }

    fn sleep(duration: Duration) -> Sleep {
        time::sleep(duration)
    }

    fn sleep_until(deadline: CoreInstant) -> Sleep {
        time::sleep_until(deadline.round_up_to_tick())
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), timer: time::sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: CoreInstant, future: F) -> Timeout<F> {
        Self::timeout(deadline.remaining(), future)
    }

    fn is_panic(error: &Panicked) -> bool {
        !error.is_cancelled()
    }

    fn thread_rng() -> CoreRng {
        // Each call gets a new stream, and the streams are reproducible for a given simulation run.
        let seed = rng::stream("raft").next_u64() ^ time::now().as_nanos();
        CoreRng(rng::Rng::with_seed(seed))
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    /// # Panics
    /// Always panics, because openraft is only used on a core whose executor is already running.
    fn block_on<F, T>(&mut self, _future: F) -> T
    where
        F: Future<Output = T>,
    {
        panic!("`block_on` must not be called on a core");
    }
}

/// A handle to an openraft task. The task keeps running if the handle is dropped.
#[derive(Debug)]
pub struct JoinHandle<T>(Option<Task<T>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, Panicked>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let task = self.0.as_mut().expect("the task is present until the handle is dropped");
        Pin::new(task).poll(context)
    }
}

impl<T> Drop for JoinHandle<T> {
    fn drop(&mut self) {
        if let Some(task) = self.0.take() {
            task.detach(); // openraft stops its own tasks.
        }
    }
}

/// A future with a deadline.
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    timer: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut self.timer).poll(context).map(|()| Err(Elapsed))
    }
}

impl<F> fmt::Debug for Timeout<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Timeout").finish_non_exhaustive()
    }
}

/// The random number generator for openraft's timeouts and for gossip.
#[derive(Debug)]
pub struct CoreRng(pub(crate) rng::Rng);

impl rand_core::TryRng for CoreRng {
    type Error = Infallible;

    #[expect(clippy::cast_possible_truncation, reason = "only 32 of the 64 bits are needed")]
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.next_u64() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(bytes);
        Ok(())
    }
}
