//! Runs the async client for Python threads.
//!
//! A call polls its future once on the calling thread, which completes most calls without a thread switch. If the
//! future must wait, it moves to the client's background thread, and the caller waits without the GIL. The future does
//! not stay with the caller, because it may hold a lock that a Python signal handler on the same thread needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pyo3::exceptions::PyTimeoutError;
use pyo3::prelude::*;
use pyralog_client::ClientError;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::time::timeout;

use crate::error::{exception, usage};

/// The time between checks for signals. A user does not notice this delay after Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// The id of this process, or 0 during a fork. Every call checks for a fork, and the system call would cost more than
/// sending a record.
static PROCESS: AtomicU32 = AtomicU32::new(0);

/// The background thread of one client and of all objects created from it.
pub(crate) struct Background {
    handle: Handle,
    /// `None` only during `drop`.
    runtime: Option<Runtime>,
    process: u32,
}

/// The state of one Python object. It is empty once the object is closed.
pub(crate) struct State<T>(Mutex<Option<T>>);

/// The state of one Python object, with the thread that runs its calls.
pub(crate) struct Shared<T> {
    state: Arc<State<T>>,
    background: Arc<Background>,
}

impl Background {
    pub(crate) fn start() -> PyResult<Arc<Self>> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("pyralog").enable_all().build()?;
        let (handle, process) = (runtime.handle().clone(), std::process::id());
        Ok(Arc::new(Self { handle, runtime: Some(runtime), process }))
    }

    /// Runs `work` to completion. If a signal handler raises an exception, `work` is cancelled or its result is
    /// discarded. A result that must not be lost therefore belongs in a [`State`].
    pub(crate) fn run<R: Send + 'static>(
        &self,
        py: Python<'_>,
        work: impl Future<Output = Result<R, ClientError>> + Send + 'static,
    ) -> PyResult<R> {
        let mut work = Box::pin(work);
        let first = {
            let _runtime = self.handle.enter();
            work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        };
        if let Poll::Ready(result) = first {
            return result.map_err(|error| exception(py, &error));
        }
        let mut task = self.handle.spawn(work);
        loop {
            let wait = async { timeout(SIGNAL_INTERVAL, &mut task).await };
            if let Ok(joined) = py.detach(|| self.handle.block_on(wait)) {
                let result =
                    joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                return result.map_err(|error| exception(py, &error));
            }
            py.check_signals().inspect_err(|_| task.abort())?;
        }
    }

    fn is_inherited(&self) -> bool {
        match PROCESS.load(Ordering::Relaxed) {
            0 => self.process != std::process::id(),
            cached => self.process != cached,
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        match self.runtime.take() {
            Some(runtime) if !self.is_inherited() => runtime.shutdown_background(),
            // A forked process lacks the thread, and shares the sockets and the epoll instance with its parent.
            inherited => std::mem::forget(inherited),
        }
    }
}

impl<T> State<T> {
    /// Waits for exclusive access. Fails with [`ClientError::Closed`] if the object is closed.
    pub(crate) async fn lock(&self) -> Result<MappedMutexGuard<'_, T>, ClientError> {
        MutexGuard::try_map(self.0.lock().await, Option::as_mut).map_err(|_| ClientError::Closed)
    }

    /// Waits for exclusive access to the value, which the caller may remove to close the object.
    pub(crate) async fn slot(&self) -> MutexGuard<'_, Option<T>> {
        self.0.lock().await
    }

    /// Returns the value, unless it is in use or the object is closed.
    pub(crate) fn try_lock(&self) -> Option<MappedMutexGuard<'_, T>> {
        MutexGuard::try_map(self.0.try_lock().ok()?, Option::as_mut).ok()
    }
}

impl<T> Shared<T> {
    pub(crate) fn new(background: Arc<Background>, value: T) -> Self {
        Self { state: Arc::new(State(Mutex::new(Some(value)))), background }
    }

    /// Creates an object that uses the same background thread.
    pub(crate) fn sibling<U>(&self, value: U) -> Shared<U> {
        Shared::new(Arc::clone(&self.background), value)
    }

    /// Returns the state. Fails in a forked process, where no call would ever complete.
    pub(crate) fn state(&self, py: Python<'_>) -> PyResult<Arc<State<T>>> {
        if self.background.is_inherited() {
            let text = "this object was created before fork(): connect again in the child process";
            return Err(usage(py, text));
        }
        Ok(Arc::clone(&self.state))
    }

    /// Runs a call on the state; see [`Background::run`].
    pub(crate) fn run<R: Send + 'static, F>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Arc<State<T>>) -> F,
    ) -> PyResult<R>
    where
        F: Future<Output = Result<R, ClientError>> + Send + 'static,
    {
        self.background.run(py, call(self.state(py)?))
    }

    /// Runs a cancel-safe call, and raises `TimeoutError` if it takes more than `seconds`.
    pub(crate) fn run_within<R: Send + 'static, F>(
        &self,
        py: Python<'_>,
        seconds: Option<f64>,
        call: impl FnOnce(Arc<State<T>>) -> F,
    ) -> PyResult<R>
    where
        F: Future<Output = Result<R, ClientError>> + Send + 'static,
    {
        let limit = seconds.map_or(Ok(Duration::MAX), |seconds| duration(py, seconds))?;
        let work = call(self.state(py)?);
        let result = self.background.run(py, async move { Ok(timeout(limit, work).await) })?;
        let text = "no acknowledgement within the timeout; delivery continues";
        result.map_err(|_| PyTimeoutError::new_err(text))?.map_err(|error| exception(py, &error))
    }
}

impl<T> Drop for Shared<T> {
    fn drop(&mut self) {
        // Dropping the value wakes tasks, which takes locks that the parent's thread may have held during the fork.
        if self.background.is_inherited() {
            std::mem::forget(Arc::clone(&self.state));
        }
    }
}

/// Clears the cached process id before a fork, because a child destroys objects before it runs its own fork hooks.
#[pyfunction]
pub(crate) fn forget_process_id() {
    PROCESS.store(0, Ordering::Relaxed);
}

/// Caches the process id, at import and after a fork.
#[pyfunction]
pub(crate) fn cache_process_id() {
    PROCESS.store(std::process::id(), Ordering::Relaxed);
}

/// Converts seconds to a duration.
pub(crate) fn duration(py: Python<'_>, seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(seconds)
        .map_err(|_| usage(py, &format!("{seconds} is not a valid number of seconds")))
}
