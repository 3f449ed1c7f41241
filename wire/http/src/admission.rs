//! A listener that limits the number of concurrent connections and closes idle ones.
//!
//! At the connection limit, a new connection replaces the connection that has been without a request for the longest
//! time. HTTP clients reconnect when they find an idle connection closed. If no connection has been idle for
//! [`EVICTION_IDLE_MIN`], new connections queue in the kernel's backlog. A connection is also closed if its peer neither
//! sends nor receives data for [`IDLE_MAX`]. That timer is suspended while a request is handled, because closing the
//! connection would cancel an append halfway. Handlers that read a body therefore need their own timeout.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::{IncomingStream, Listener};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, Sleep, sleep};

use crate::limits::{
    APPEND_LINGER, CONNECTIONS_MAX, EVICTION_IDLE_MIN, IDLE_MAX, RECORD_CALLS_MAX,
};
use crate::tls::{self, Peer};

/// The time at which a connection was accepted or produced its last response, or `None` while it handles a request.
type IdleSince = watch::Sender<Option<Instant>>;

/// A listener that keeps at most [`connection_limit`] connections open.
pub(crate) struct Admission {
    listener: tls::Listener,
    limit: usize,
    connections: Vec<OpenConnection>,
}

/// The listener's handle to a connection.
struct OpenConnection {
    idle_since: IdleSince,
    eviction: oneshot::Sender<()>,
}

/// A connection whose reads and writes fail after it is evicted or times out.
pub(crate) struct Admitted {
    stream: Box<dyn tls::Stream>,
    idle_timer: Pin<Box<Sleep>>,
    idle_since: IdleSince,
    /// Receives a message on eviction. At shutdown the sender is dropped instead, and responses can still be sent.
    eviction: oneshot::Receiver<()>,
    is_evicted: bool,
}

/// The connection on which a request arrived.
#[derive(Clone)]
pub(crate) struct RequestConnection {
    peer: Peer,
    idle_since: IdleSince,
}

/// Returns the maximum number of open connections. Most of the process's file descriptors remain for the partitions.
pub(crate) fn connection_limit() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    (files.unwrap_or(usize::MAX) / 8).clamp(2 * RECORD_CALLS_MAX, CONNECTIONS_MAX)
}

/// The outermost middleware, which protects a connection from eviction while it handles a request. It also provides
/// `ConnectInfo<Peer>` to the other layers.
pub(crate) async fn track_request(
    ConnectInfo(connection): ConnectInfo<RequestConnection>,
    mut request: Request,
    next: Next,
) -> Response {
    request.extensions_mut().insert(ConnectInfo(connection.peer));
    connection.idle_since.send_replace(None);
    // This future is cancelled only when its connection closes.
    let response = next.run(request).await;
    connection.idle_since.send_replace(Some(Instant::now()));
    response
}

impl Admission {
    pub(crate) fn new(listener: tls::Listener) -> Self {
        Self { listener, limit: connection_limit(), connections: Vec::new() }
    }

    /// Returns whether another connection may be opened, after evicting an idle connection if necessary.
    fn make_room(&mut self) -> bool {
        if self.connections.len() >= self.limit {
            self.connections.retain(|connection| !connection.eviction.is_closed());
        }
        if self.connections.len() >= self.limit {
            let idle = self.connections.iter().enumerate();
            let idle = idle.filter_map(|(index, it)| Some(((*it.idle_since.borrow())?, index)));
            match idle.min() {
                Some((since, index)) if since.elapsed() >= EVICTION_IDLE_MIN => {
                    // The send fails only if the connection has already closed.
                    self.connections.swap_remove(index).eviction.send(()).ok();
                }
                _ => return false,
            }
        }
        true
    }
}

impl Listener for Admission {
    type Io = Admitted;
    type Addr = Peer;

    async fn accept(&mut self) -> (Admitted, Peer) {
        let (stream, peer) = Listener::accept(&mut self.listener).await;
        while !self.make_room() {
            sleep(APPEND_LINGER).await;
        }
        let idle_since = IdleSince::new(Some(Instant::now()));
        let (sender, eviction) = oneshot::channel();
        self.connections.push(OpenConnection { idle_since: idle_since.clone(), eviction: sender });
        let idle_timer = Box::pin(sleep(IDLE_MAX));
        (Admitted { stream, idle_timer, idle_since, eviction, is_evicted: false }, peer)
    }

    fn local_addr(&self) -> io::Result<Peer> {
        self.listener.local_addr()
    }
}

impl Connected<IncomingStream<'_, Admission>> for RequestConnection {
    fn connect_info(stream: IncomingStream<'_, Admission>) -> Self {
        Self { peer: stream.remote_addr().clone(), idle_since: stream.io().idle_since.clone() }
    }
}

impl Admitted {
    /// Restarts the idle timer if an operation has completed or a request is being handled. Otherwise fails the
    /// operation if the timer has expired.
    fn apply_idle_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        operation: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if operation.is_ready() || self.idle_since.borrow().is_none() {
            self.idle_timer.as_mut().reset(Instant::now() + IDLE_MAX);
            return operation;
        }
        self.idle_timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Fails if the connection was evicted.
    fn check_eviction(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.is_evicted
            || !self.eviction.is_terminated()
                && Pin::new(&mut self.eviction).poll(context) == Poll::Ready(Ok(()))
        {
            self.is_evicted = true;
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }
}

impl AsyncRead for Admitted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_eviction(context)?;
        let received = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.apply_idle_timeout(context, received)
    }
}

impl AsyncWrite for Admitted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_eviction(context)?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.apply_idle_timeout(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_eviction(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_eviction(context)?;
        // A TLS shutdown sends a closing alert. If the peer does not read, that send would block forever, so apply the
        // idle timeout.
        if self.idle_timer.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, duplex};
    use tokio::time::{Duration, timeout};

    use super::*;

    #[test]
    fn the_idle_timer_expires_only_between_requests() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            for since in [None, Some(Instant::now())] {
                let ((stream, _peer), (_sender, eviction)) = (duplex(1), oneshot::channel());
                let mut idle_timer = Box::pin(sleep(Duration::ZERO));
                idle_timer.as_mut().await;
                let (stream, idle_since) = (Box::new(stream), IdleSince::new(since));
                let mut connection =
                    Admitted { stream, idle_timer, idle_since, eviction, is_evicted: false };
                let read = timeout(Duration::ZERO, connection.read_u8()).await;
                assert_eq!(matches!(read, Ok(Err(_))), since.is_some());
            }
        });
    }
}
