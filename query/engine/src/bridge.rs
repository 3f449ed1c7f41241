//! Between queries and Tokio: threads, time, signals. Only this module, the server and its logins name it.

use std::io;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use pyralog_client::{Client, ClientConfig, ClientError, Security};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use crate::failure::{Failure, Status};
use crate::settings::Settings;

/// Time between two attempts to connect to a server that does not listen yet: too short for a user to notice.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

/// Stack of a thread: plans are trees, and are walked by recursion.
const STACK_BYTES: usize = 8 << 20;

/// Lets others have the thread. Reading files never waits, and answers of the server would count as late meanwhile.
pub(crate) async fn give_way() {
    tokio::task::yield_now().await;
}

/// Something that the queries of a program share.
#[derive(Clone, Debug, Default)]
pub struct SharedCell<T>(watch::Sender<T>);

impl<T> SharedCell<T> {
    /// Looks at it. It does not change meanwhile.
    pub fn read<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&self.0.borrow())
    }

    /// Changes it.
    pub fn change(&self, change: impl FnOnce(&mut T)) {
        self.0.send_modify(change);
    }
}

/// Does work on so many threads, each with its number. It ends when the caller stops waiting for it.
///
/// # Errors
/// The first of the threads.
pub(crate) async fn on_threads<T, F>(
    count: usize,
    work: impl Fn(usize) -> F + Clone + Send + 'static,
) -> Result<Vec<T>, Failure>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Failure>>,
{
    let (waits, awaited) = watch::channel(());
    let threads = (0..count).map(|number| {
        let (work, mut awaited, runtime) = (work.clone(), awaited.clone(), Handle::current());
        let done = spawn_blocking(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = awaited.changed() => Err(Failure::new(Status::Interrupted, "interrupted")),
                    done = work(number) => done,
                }
            })
        });
        async { done.await.unwrap_or_else(|_| Err(Failure::new(Status::Failure, FAULT))) }
    });
    let done = try_join_all(threads).await;
    drop(waits);
    done
}

/// What is said of a panic, which the standard library has printed.
const FAULT: &str = "the query met a fault of this program";

/// The threads that queries run on.
#[derive(Debug)]
pub struct Bridge {
    runtime: Runtime,
}

impl Bridge {
    /// Starts this many threads.
    ///
    /// # Errors
    /// If the system has none left.
    pub fn start(threads: usize) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).thread_stack_size(STACK_BYTES).thread_name("query");
        // A step of a query takes milliseconds. After the usual 61 of them, answers of the server would count as late.
        builder.event_interval(1);
        Ok(Self { runtime: builder.enable_all().build()? })
    }

    /// Runs a query to its end, until Ctrl-C, or for as long as it may take. A panic ends the query only.
    ///
    /// # Errors
    /// What the query fails with, or why it was ended.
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
        self.runtime.block_on(bounded(longest, interrupted, query))
    }

    /// Runs the last one, for any time, and waits for nothing that it has begun.
    ///
    /// # Errors
    /// As [`Bridge::run`].
    pub fn run_last(self, query: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let done = self.run(None, query);
        self.runtime.shutdown_background();
        done
    }
}

/// Runs a query to its end, for as long as it may take, or until `stopped` says why it ends. A panic ends the query only.
///
/// # Errors
/// What the query fails with, or why it was ended.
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
    tokio::select! {
        biased;
        failure = stopped => Err(failure),
        () = limit => {
            let time = humantime::format_duration(longest.unwrap_or_default());
            Err(Failure::new(Status::Failure, format!("the query was ended after {time}"))
                .with_sqlstate("57014")
                .hint("--max-time 10m, or the setting query.max_time, gives it more"))
        }
        done = AssertUnwindSafe(query).catch_unwind() => done.unwrap_or_else(|_| {
            Err(Failure::new(Status::Failure, FAULT)
                .hint("what is printed above helps to find it"))
        }),
    }
}

/// Lets another process go on.
pub(crate) async fn pause() {
    sleep(ATTEMPT_PAUSE).await;
}

/// Connects to a server. One that does not listen yet is waited for, so that a script can start it in the line before.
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
            Ok(client) => return Ok(client.with_bounded_reads()),
            Err(error) => error,
        };
        let may_come = match &error {
            ClientError::Connect { source, .. } => {
                source.kind() == io::ErrorKind::ConnectionRefused
            }
            _ => false,
        };
        if !may_come || timeout_at(end, sleep(ATTEMPT_PAUSE)).await.is_err() {
            return Err(error);
        }
    }
}
