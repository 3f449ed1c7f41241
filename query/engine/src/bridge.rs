//! The interface between queries and Tokio: threads, timers and signals. Only this module and the query server use
//! Tokio directly.

use std::any::Any;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use datafusion::common::exec_err;
use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use pyralog_client::{Client, ClientConfig, ClientError, Security};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
pub(crate) use tokio::sync::OnceCell;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
pub(crate) use tokio::time::Instant;
use tokio::time::{sleep, timeout_at};

use crate::error::external;
use crate::failure::{Failure, Status};
use crate::limits::STACK_BYTES;
use crate::settings::Settings;

/// The channels between the tasks of a query.
pub(crate) mod channels {
    pub(crate) use tokio::sync::{Semaphore, mpsc, oneshot, watch};
}

/// The byte streams between query servers.
pub(crate) mod streams {
    pub(crate) use tokio::io::{
        AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter,
        split,
    };
}

/// The backoff between attempts to connect to a server that is still starting. It is too short for a user to notice.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Yields to other tasks. File reads never yield, so without this call, requests to the server could time out.
pub(crate) async fn give_way() {
    tokio::task::yield_now().await;
}

/// Runs blocking work, such as file I/O, on a thread that runs no queries.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.unwrap_or_else(|_| Err(io::Error::other(PANIC_MESSAGE)))
}

/// Waits for a future from within the work of [`blocking`].
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

/// A value that is shared by all queries of a process.
#[derive(Debug, Default)]
pub struct SharedCell<T>(watch::Sender<T>);

impl<T> Clone for SharedCell<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> SharedCell<T> {
    /// Calls `reader` with the value. Writers are blocked during the call.
    pub fn read<R>(&self, reader: impl FnOnce(&T) -> R) -> R {
        reader(&self.0.borrow())
    }

    /// Modifies the value under an exclusive lock.
    pub fn change(&self, change: impl FnOnce(&mut T)) {
        // There are no receivers to notify.
        self.0.send_if_modified(|value| {
            change(value);
            false
        });
    }
}

/// Background work that outlives the statement that has requested it. Queries do not depend on it, so it may be dropped.
pub struct Build {
    /// The kind of file that it builds, such as `log_index`.
    pub name: &'static str,
    /// The work itself.
    pub work: BoxFuture<'static, ()>,
}

static BUILD_SUPERVISOR: OnceLock<Box<dyn Fn(Build) + Send + Sync>> = OnceLock::new();

/// Passes all later builds of this process to `supervisor`. Only the first call has an effect.
pub fn supervise_builds(supervisor: impl Fn(Build) + Send + Sync + 'static) {
    BUILD_SUPERVISOR.get_or_init(|| Box::new(supervisor));
}

/// Starts a [`Build`]. Without a supervisor, it runs until it finishes or the process ends.
pub fn detach(name: &'static str, work: impl Future + Send + 'static) {
    let work = Box::pin(work.map(drop));
    match BUILD_SUPERVISOR.get() {
        Some(supervisor) => supervisor(Build { name, work }),
        None => drop(tokio::spawn(work)),
    }
}

/// Like [`detach`], for work that blocks. It does not delay the end of the process.
pub fn detach_blocking(name: &'static str, work: impl FnOnce() + Send + 'static) {
    if BUILD_SUPERVISOR.get().is_some() {
        detach(name, async { run_blocking(work) });
    } else {
        drop(std::thread::Builder::new().spawn(work));
    }
}

/// Runs `work` on this thread, after another thread has taken over this thread's other tasks.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(work)
}

/// Waits for a future from synchronous code on any thread of the runtime. It blocks only if the future is not ready.
pub fn wait_for<T>(future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    (&mut future).now_or_never().unwrap_or_else(|| run_blocking(|| block_on(future)))
}

/// Runs `work` for at most `limit`. Returns `None` if it has not finished by then.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit, Box::pin(work)).await.ok()
}

/// The error message for a panic. The standard library has already printed the details.
const PANIC_MESSAGE: &str = "the query failed with an internal error";

tokio::task_local! {
    /// The start and the time limit of the query for which a task works. [`bounded`] owns them until the query has ended.
    static TIME_LIMIT: Weak<Option<(Instant, Duration)>>;
}

/// Passes [`TIME_LIMIT`] on to the tasks that a plan starts.
struct InheritTimeLimit;

type TaskOutput = Box<dyn Any + Send>;

impl JoinSetTracer for InheritTimeLimit {
    fn trace_future(&self, task: BoxFuture<'static, TaskOutput>) -> BoxFuture<'static, TaskOutput> {
        match TIME_LIMIT.try_get() {
            Ok(limit) => Box::pin(TIME_LIMIT.scope(limit, task)),
            Err(_) => task,
        }
    }

    fn trace_block(
        &self,
        work: Box<dyn FnOnce() -> TaskOutput + Send>,
    ) -> Box<dyn FnOnce() -> TaskOutput + Send> {
        work
    }
}

/// The thread pool that runs queries.
#[derive(Debug)]
pub struct Bridge {
    runtime: Runtime,
}

impl Bridge {
    /// Returns a handle with which other threads can start tasks in the pool.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// Starts a pool of `threads` worker threads. They inherit the priority of the calling thread.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide the resources for the runtime.
    pub fn start(threads: usize) -> io::Result<Self> {
        set_join_set_tracer(&InheritTimeLimit).ok(); // An earlier pool has set it.
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).thread_stack_size(STACK_BYTES).thread_name("query");
        // One poll of a query takes milliseconds. With Tokio's default of 61 polls between checks for I/O, requests to
        // the server would time out.
        builder.event_interval(1);
        Ok(Self { runtime: builder.enable_all().build()? })
    }

    /// Runs a query until it finishes, the user presses Ctrl-C, or `longest` has elapsed. A panic fails only the query.
    ///
    /// # Errors
    /// Fails if the query fails, panics, is interrupted or times out.
    pub fn run(
        &self,
        longest: Option<Duration>,
        query: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let interrupted = async {
            match tokio::signal::ctrl_c().await {
                Ok(()) => Failure::new(Status::Interrupted, "interrupted"),
                Err(error) => {
                    Failure::new(Status::Failure, format!("cannot wait for signals: {error}"))
                }
            }
        };
        let query = AssertUnwindSafe(query).catch_unwind();
        let query = query.map(|done| done.unwrap_or_else(|_| Err(internal_error())));
        self.runtime.block_on(bounded(longest, interrupted, query))
    }

    /// Runs a final query without a time limit, then shuts down without waiting for the tasks that it has spawned.
    ///
    /// # Errors
    /// Fails like [`Bridge::run`].
    pub fn run_last(self, query: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let done = self.run(None, query);
        self.runtime.shutdown_background();
        done
    }
}

/// Runs a query until it finishes, `longest` has elapsed, or `stopped` resolves.
///
/// # Errors
/// Fails if the query fails or times out, or with the failure that `stopped` returns.
pub async fn bounded(
    longest: Option<Duration>,
    stopped: impl Future<Output = Failure>,
    query: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let limit = async {
        match longest {
            Some(time) => sleep(time).await,
            None => std::future::pending().await,
        }
    };
    let running = Arc::new(longest.map(|it| (Instant::now(), it)));
    tokio::select! {
        biased;
        failure = stopped => Err(failure),
        () = limit => Err(timed_out(longest.unwrap_or_default())),
        done = TIME_LIMIT.scope(Arc::downgrade(&running), query) => done,
    }
}

/// Returns the time limit of the current query.
pub(crate) fn time_limit() -> Option<Duration> {
    TIME_LIMIT.try_with(Weak::upgrade).ok()??.map(|(_, limit)| limit)
}

/// Checks that the current query may continue. Work that never yields must call this, because no timer can stop it.
///
/// # Errors
/// Fails if the query has exceeded its time limit, or has ended.
pub fn check_time_limit() -> datafusion::common::Result<()> {
    match TIME_LIMIT.try_with(|it| it.upgrade().map(|limit| *limit)) {
        Ok(None) => exec_err!("the query was cancelled"),
        Ok(Some(Some((start, limit)))) if start.elapsed() >= limit => {
            Err(external(timed_out(limit)))
        }
        _ => Ok(()),
    }
}

/// Returns the failure of a query that has panicked.
#[must_use]
pub fn internal_error() -> Failure {
    Failure::new(Status::Failure, PANIC_MESSAGE)
        .hint("this is a bug; include the panic message above when you report it")
}

/// Returns the failure of a query that has exceeded its time limit.
pub(crate) fn timed_out(limit: Duration) -> Failure {
    let time = humantime::format_duration(limit);
    Failure::new(Status::Failure, format!("the query was ended after {time}"))
        .with_sqlstate("57014")
        .hint("raise the limit with --max-time 10m or the setting query.max_time")
}

/// Calls `action` when the process receives SIGTERM, on a thread that no query can block.
///
/// # Errors
/// Fails if the operating system cannot provide the thread or the signal handler.
pub fn on_terminate(action: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { signal(SignalKind::terminate()) })?;
    let wait = move || runtime.block_on(signals.recv()).map(|()| action());
    std::thread::Builder::new().spawn(wait).map(drop)
}

/// Sleeps briefly, so that another process can make progress.
pub(crate) async fn pause() {
    sleep(RETRY_BACKOFF).await;
}

/// Connects to a server. Refused connections are retried until the timeout, so that a script can run a query
/// immediately after starting the server.
///
/// # Errors
/// Fails if no server accepts the connection or the login.
pub async fn connect(settings: &Settings, security: &Security) -> Result<Client, ClientError> {
    let config = ClientConfig {
        name: concat!("pyralog-query/", env!("CARGO_PKG_VERSION")).to_owned(),
        connect_timeout: settings.timeout,
        request_timeout: settings.timeout,
        ..ClientConfig::default()
    };
    let end = Instant::now() + settings.timeout;
    loop {
        let servers = settings.servers.clone();
        let error = match Client::connect_with(servers, config.clone(), security.clone()).await {
            Ok(client) => {
                client.follow_clock();
                return Ok(client.with_bounded_reads());
            }
            Err(error) => error,
        };
        let may_be_starting = match &error {
            ClientError::Connect { source, .. } => {
                source.kind() == io::ErrorKind::ConnectionRefused
            }
            _ => false,
        };
        if !may_be_starting || timeout_at(end, sleep(RETRY_BACKOFF)).await.is_err() {
            return Err(error);
        }
    }
}
