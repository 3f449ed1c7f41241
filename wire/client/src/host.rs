//! The client's interface to its environment: tasks, time, connections and random numbers.
//!
//! Applications use `Tokio`. The simulation (`tools/sim`) supplies its own host, so it tests the same client code
//! that ships. No other code in this crate spawns a task, reads a clock, opens a socket or draws entropy. Only trust
//! files and the blocking client depend on Tokio directly.
//!
//! This module is for the project's own tools and may change at any time.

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
use crate::directory::ClusterId;
use crate::error::ClientError;
use crate::security::Security;

mod staggered;
mod tokio_host;

pub(crate) use staggered::staggered;
pub(crate) use tokio_host::Tokio;

// The argument and the result of `ask`.
pub use crate::directory::Target;
pub use crate::exchange::{Fate, ReceivedReply};

/// The client's interpretation of responses, which the simulation applies to the requests that it sends or observes.
pub mod responses {
    pub use crate::backoff::Backoff;
    pub use crate::cursor::{Cursor, Next};
    pub use crate::dispatch::{Answer, Appended};
    pub use crate::reading::Reading;
}

/// A boxed future that represents a task or a timer.
pub type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A future that resolves to a new connection.
pub type ConnectFuture = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// A callback that receives the result of a request: either the response, or the request's `Fate` if no response
/// arrived.
pub type Listener = Box<dyn FnOnce(Result<&ReceivedReply, Fate>) + Send>;

/// The environment in which a client runs.
pub trait Host: fmt::Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Spawns a task and runs it to completion.
    fn spawn(&self, task: Job);

    /// Returns the monotonic time since an arbitrary point before the client was created.
    fn now(&self) -> Duration;

    /// Returns the local wall-clock time.
    fn wall_clock(&self) -> Timestamp;

    /// Returns a future that resolves when [`Host::now`] reaches `at`.
    fn sleep_until(&self, at: Duration) -> Job;

    /// Returns an unpredictable random number.
    fn entropy(&self) -> u64;

    /// Connects to `host:port`.
    fn dial(&self, address: &str) -> ConnectFuture;

    /// Returns the credentials and TLS settings for new connections.
    fn security(&self) -> Option<&Security> {
        None
    }

    /// Observes a request that is submitted to a connection. The returned listener, if any, receives its result.
    fn asked(&self, _question: SubmittedRequest<'_>) -> Option<Listener> {
        None
    }
}

/// A request that is being submitted to a connection.
#[derive(Clone, Copy, Debug)]
pub struct SubmittedRequest<'a> {
    /// The cluster that the connection leads to.
    pub cluster: ClusterId,
    /// The request message.
    pub request: &'a Request,
    /// The payload of the request, or an empty slice if it has none.
    pub payload: &'a [u8],
}

/// A bidirectional byte stream to a server.
pub trait Stream: Send {
    /// Reads the available bytes into `space` and returns their number. Returns 0 only at the end of the stream.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Writes as many bytes as the connection accepts, at least one, and returns their number.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>>;
}

/// Connects like [`Client::connect`], but through the given `host`.
///
/// # Errors
/// Fails like `Client::connect`.
pub async fn connect(
    host: Arc<dyn Host>,
    addresses: Vec<String>,
    config: ClientConfig,
) -> Result<Client, ClientError> {
    Client::connect_on(host, addresses, config).await
}

/// Sends one request without retries, and waits up to the client's `request_timeout` for the response.
///
/// # Errors
/// Fails if no response arrives. The error reports the cause, and whether the server may have received the request.
pub async fn ask(
    client: &Client,
    target: Target,
    request: Request,
    payload: Option<Arc<Vec<u8>>>,
) -> Result<ReceivedReply, (Fate, ClientError)> {
    let by = client.deadline(request.kind().name(), client.config().request_timeout);
    let link = client.link(target, None, by).await.map_err(|error| (Fate::Unsent, error))?;
    let ending = client.request_on_link(&link, request, payload, by).await;
    ending.map_err(|undone| (undone.fate(), undone.into()))
}

impl dyn Host + '_ {
    /// Returns a future that resolves once `after` has elapsed.
    pub(crate) fn sleep(&self, after: Duration) -> Job {
        self.sleep_until(self.now() + after)
    }

    /// Returns the result of `work`, or `None` if it does not complete by time `at`.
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

    /// Returns the result of `work`, or `None` if it does not complete within `after`.
    pub(crate) async fn within<T>(
        &self,
        after: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        self.by(self.now() + after, work).await
    }
}
