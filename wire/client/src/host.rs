//! What a client needs of its surroundings: tasks, time, connections and random numbers.
//!
//! Programs get [`Tokio`]. The simulation (`tools/sim`) brings a host of its own, so the client that ships is the one that is
//! simulated: nothing else here starts a task, reads a clock, opens a socket or draws entropy. Only trust files and the
//! blocking client need Tokio itself.
//!
//! For the project's own tools. It may change at any time.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use pyralog_formats::ids::Timestamp;
use pyralog_wire::Request;

use crate::client::Client;
use crate::config::ClientConfig;
use crate::directory::{ClusterId, Target};
use crate::error::ClientError;
use crate::exchange::{Answered, Fate};
use crate::security::Security;

mod staggered;
mod tokio_host;

pub(crate) use staggered::staggered;
pub(crate) use tokio_host::Tokio;

/// A task, or a time that is waited for.
pub type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A connection that is being made.
pub type Dialling = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// Told what becomes of a request: the answer, or what is known without one.
pub type Listener = Box<dyn FnOnce(Result<&Answered, Fate>) + Send>;

/// The surroundings of a client.
pub trait Host: fmt::Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Runs a task until it ends.
    fn spawn(&self, task: Job);

    /// The time since some moment before the client began. It never goes back.
    fn now(&self) -> Duration;

    /// The time by this machine's wall clock.
    fn wall_clock(&self) -> Timestamp;

    /// Resolves when [`Host::now`] has reached `at`.
    fn sleep_until(&self, at: Duration) -> Job;

    /// A number that nobody can guess or repeat.
    fn entropy(&self) -> u64;

    /// Connects to `host:port`.
    fn dial(&self, address: &str) -> Dialling;

    /// How connections say who they are.
    fn security(&self) -> Option<&Security> {
        None
    }

    /// A request is handed to a connection. The listener, if there is one, learns what becomes of it.
    fn asked(&self, _question: Question<'_>) -> Option<Listener> {
        None
    }
}

/// A request on its way.
#[derive(Clone, Copy, Debug)]
pub struct Question<'a> {
    /// The cluster at the other end.
    pub cluster: ClusterId,
    /// The request.
    pub request: &'a Request,
    /// Its payload: empty if it has none.
    pub payload: &'a [u8],
}

/// A connection: bytes in both directions.
pub trait Stream: Send {
    /// Reads what there is into `space`, at least one byte; 0 is the end of the stream.
    ///
    /// # Errors
    /// If the connection broke.
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Writes what there is room for, at least one byte; returns how many were taken.
    ///
    /// # Errors
    /// If the connection broke.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>>;
}

/// [`Client::connect`] in other surroundings.
///
/// # Errors
/// As there.
pub async fn connect(
    host: Arc<dyn Host>,
    addresses: Vec<String>,
    config: ClientConfig,
) -> Result<Client, ClientError> {
    Client::connect_on(host, addresses, config).await
}

/// Sends one request, once, and waits for its answer as long as the client's settings say.
///
/// # Errors
/// Why there is no answer, and whether the server may have the request.
pub async fn ask(
    client: &Client,
    target: Target,
    request: Request,
    payload: Option<Arc<Vec<u8>>>,
) -> Result<Answered, (Fate, ClientError)> {
    let by = client.deadline(request.kind().name(), client.config().request_timeout);
    let link = client.link(target, None, by).await.map_err(|error| (Fate::Unsent, error))?;
    let ending = client.ask(&link, request, payload, by).await;
    ending.map_err(|undone| (undone.fate(), undone.into()))
}

impl dyn Host + '_ {
    /// Resolves after this time.
    pub(crate) fn sleep(&self, after: Duration) -> Job {
        self.sleep_until(self.now() + after)
    }

    /// What comes of `work`, if it is done by then.
    pub(crate) async fn by<T>(&self, at: Duration, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, mut alarm) = (pin!(work), None);
        poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(done));
            }
            let alarm = alarm.get_or_insert_with(|| self.sleep_until(at));
            alarm.as_mut().poll(cx).map(|()| None)
        })
        .await
    }

    /// What comes of `work`, if it is done within this time.
    pub(crate) async fn within<T>(
        &self,
        after: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        self.by(self.now() + after, work).await
    }
}
