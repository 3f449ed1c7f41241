//! The task for one connection. It owns the socket, drives the connection's state machine (`exchange`), and never
//! blocks on reading or writing.
//!
//! The task reads, writes and accepts requests until none of these operations makes progress. It is woken when one of
//! them can continue. Rejected alternative: one task per direction. That design costs a task switch per batch (up to 30
//! us on a virtual machine). It can also deadlock when the writer and the peer wait for each other, which cannot happen
//! with a single task.
//!
//! Sending a 1 MiB batch costs one handoff from the producer's task and no copy: vectored writes send the bytes from
//! the buffer in which they were built. A fetch payload is read from the socket directly into the aligned buffer that
//! its records refer to. The only bytes that are copied are those that arrived together with the header, at most
//! `RECEIVE_BYTES`.
//!
//! The end offset of a fetch is reported as soon as the response header arrives, so the next fetch can be sent while
//! the records are still being received. The server then reads the next records while it sends the current ones.
//!
//! The result of each request is reported exactly once through its [`ReplyTo`]. The result is the response, if one
//! arrived. Otherwise it is [`RequestFailure::Unsent`] if the request was not completely written, and
//! [`RequestFailure::Lost`] if it was.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use pyralog_formats::ids::Timestamp;
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{Fetched, Reply, Response, Welcome};
use tokio::sync::{mpsc, oneshot};

use crate::client::clock_start;
use crate::directory::{ClusterId, node_of};
use crate::error::ClientError;
use crate::exchange::{self, Exchange, Fate, Got, ReceivedReply, Refused};
use crate::host::{Host, Job, Listener, Stream, SubmittedRequest};
use crate::limits::LINK_QUEUE_REQUESTS_MAX;
use crate::security;

/// The maximum number of slices in one vectored write.
const SLICES: usize = 16;

/// The number of read and write rounds before the task yields. That many rounds transfer a few MiB and take a few
/// milliseconds.
const ROUNDS: usize = 8;

/// The interval at which a connection to a multi-node cluster checks that its server is still responsive.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The number of consecutive failed liveness checks after which the connection is closed. A check fails if requests are
/// pending and the server has sent no data. The first failed check sends a ping. By the last check, another node has
/// taken over, or soon will. If the server is not part of a multi-node cluster, only the request timeout applies.
const MISSED_LIVENESS_CHECKS_MAX: u32 = 4;

/// The id of an attempt: (partition, ordinal, attempt) for an append, and (0, attempt, 0) for a lease.
pub(crate) type AttemptToken = (u32, u64, u64);

/// The recipient of a request's result.
pub(crate) enum ReplyTo {
    /// A caller that waits for this one request.
    One(oneshot::Sender<RequestResult>),
    /// A caller that waits for a fetch. It first receives the response header with the end offset, and then the whole
    /// response.
    Fetch(Option<oneshot::Sender<Fetched>>, oneshot::Sender<RequestResult>),
    /// A task that waits for many requests. The channel is unbounded, because the queue and the credit of the
    /// connection already limit the requests.
    Queue(AttemptToken, mpsc::UnboundedSender<(AttemptToken, RequestResult)>),
    /// Notifies the host's listener first, and then the original recipient.
    Observed(Listener, Box<Self>),
}

impl ReplyTo {
    /// Reports that a response has started to arrive.
    fn begun(&mut self, reply: &Reply) {
        if let Self::Observed(_, inner) = self {
            inner.begun(reply);
        }
        if let Self::Fetch(head, _) = self
            && let Reply::Done(Response::Fetch(fetched)) = reply
            && let Some(to) = head.take()
        {
            // The caller may have stopped waiting.
            to.send(*fetched).ok();
        }
    }

    pub(crate) fn send_result(mut self, ending: RequestResult) {
        if let Ok(answered) = &ending {
            self.begun(&answered.reply);
        }
        match self {
            // The caller may have stopped waiting.
            Self::One(to) | Self::Fetch(_, to) => drop(to.send(ending)),
            Self::Queue(token, to) => drop(to.send((token, ending))),
            Self::Observed(listener, inner) => {
                listener(ending.as_ref().map_err(RequestFailure::fate));
                inner.send_result(ending);
            }
        }
    }
}

/// The result of a request.
pub(crate) type RequestResult = Result<ReceivedReply, RequestFailure>;

/// The reason why a request got no response.
#[derive(Clone, Debug)]
pub(crate) enum RequestFailure {
    /// The request was not completely written to the socket, so the server cannot have executed it.
    Unsent(ClientError),
    /// The server may have received the request.
    Lost(ClientError),
}

impl RequestFailure {
    pub(crate) const fn fate(&self) -> Fate {
        match self {
            Self::Unsent(_) => Fate::Unsent,
            Self::Lost(_) => Fate::Lost,
        }
    }
}

impl From<RequestFailure> for ClientError {
    fn from(undone: RequestFailure) -> Self {
        match undone {
            RequestFailure::Unsent(error) | RequestFailure::Lost(error) => error,
        }
    }
}

/// A request to send over a `Link`.
pub(crate) type Outgoing = exchange::Outgoing<ReplyTo>;

/// A handle to a connection. When the last handle is dropped, the connection completes its in-flight requests and
/// closes.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    host: Arc<dyn Host>,
    address: Arc<str>,
    cluster: ClusterId,
    queue: mpsc::Sender<Outgoing>,
    reset: mpsc::Sender<()>,
    /// The shard that the connection leads to.
    shard: u16,
    /// Whether the connection was closed because the server was unresponsive.
    timed_out: Arc<AtomicBool>,
    /// Whether the node has rejected a request that another node may serve.
    has_rejected: Arc<AtomicBool>,
    /// An estimate of the server's wall-clock time at the zero point of the host's monotonic clock.
    pub(crate) clock_start: Timestamp,
    /// Whether the server belongs to a multi-node cluster.
    pub(crate) is_clustered: bool,
    /// Whether the connection leads to a shard other than the target. That shard forwards the requests to the target
    /// while it is able to.
    pub(crate) is_forwarding: bool,
}

impl Link {
    /// Returns the cluster that the server reported in its `Welcome`.
    pub(crate) const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns whether the connection is closed or about to close.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed() || self.reset.capacity() == 0
    }

    /// Returns the connection's shard if the connection was closed because that shard was unresponsive.
    pub(crate) fn silent_shard(&self) -> Option<u16> {
        self.timed_out.load(Ordering::Relaxed).then_some(self.shard)
    }

    /// Records that the node has rejected a request that another node may serve.
    pub(crate) fn note_refusal(&self) {
        self.has_rejected.store(true, Ordering::Relaxed);
    }

    /// Returns the connection's shard if its node has rejected a request since the last call and another node may be
    /// able to serve that request.
    pub(crate) fn take_refusal(&self) -> Option<u16> {
        (self.has_rejected.swap(false, Ordering::Relaxed) && self.is_clustered)
            .then_some(self.shard)
    }

    /// Returns the shard that the connection leads to.
    pub(crate) const fn shard(&self) -> u16 {
        self.shard
    }

    /// Returns whether the connection leads to `node`.
    pub(crate) const fn leads_to(&self, node: u16) -> bool {
        node_of(self.shard) == node
    }

    /// Waits until the connection has closed.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }

    /// Submits a request. Requests are sent in the order of the calls. The request fails as unsent if the connection is
    /// closed or its queue is full.
    pub(crate) fn send(&self, mut outgoing: Outgoing) {
        let payload = outgoing.payload.as_ref().map_or(&[][..], |payload| payload.as_slice());
        let question =
            SubmittedRequest { cluster: self.cluster, request: &outgoing.request, payload };
        if let Some(listener) = self.host.asked(question) {
            outgoing.reply_to = ReplyTo::Observed(listener, Box::new(outgoing.reply_to));
        }
        let (outgoing, error) = match self.queue.try_send(outgoing) {
            Ok(()) => return,
            Err(mpsc::error::TrySendError::Full(outgoing)) => (outgoing, ClientError::Closed),
            // The connection can end at any time after the caller has chosen it, so this error must be retryable.
            Err(mpsc::error::TrySendError::Closed(outgoing)) => {
                let source = Arc::new(io::ErrorKind::NotConnected.into());
                (outgoing, ClientError::Disconnected { address: self.address.to_string(), source })
            }
        };
        outgoing.reply_to.send_result(Err(RequestFailure::Unsent(error)));
    }

    /// Closes the connection immediately. Its in-flight requests fail as lost.
    pub(crate) fn reset(&self) {
        // If the channel is full, a reset is already pending. If it is closed, the connection has already ended.
        self.reset.try_send(()).ok();
    }
}

/// Connects to `address`, performs the handshake, and starts the connection's task.
///
/// # Errors
/// Fails if the connection or the handshake fails. The caller must apply its own timeout.
pub(crate) async fn connect(
    host: &Arc<dyn Host>,
    address: &str,
    name: &str,
) -> Result<(Link, Welcome), ClientError> {
    perform_handshake(host, address, dial(&**host, address).await?, name).await
}

/// Opens a connection to `address` without performing the handshake.
///
/// # Errors
/// Fails if the host does not exist or none of its addresses accepts the connection. The caller must apply its own
/// timeout.
pub(crate) async fn dial(host: &dyn Host, address: &str) -> Result<Box<dyn Stream>, ClientError> {
    let refused =
        |source| ClientError::Connect { address: address.to_owned(), source: Arc::new(source) };
    host.dial(address).await.map_err(refused)
}

/// Performs the handshake on a connection to `address`, starts the connection's task, and logs in.
///
/// # Errors
/// Fails if the handshake or the login fails. The caller must apply its own timeout.
pub(crate) async fn perform_handshake(
    host: &Arc<dyn Host>,
    address: &str,
    stream: Box<dyn Stream>,
    name: &str,
) -> Result<(Link, Welcome), ClientError> {
    let (queue, requests) = mpsc::channel(LINK_QUEUE_REQUESTS_MAX);
    let (reset, resets) = mpsc::channel(1);
    let mut task = LinkTask {
        host: Arc::clone(host),
        address: address.to_owned(),
        stream,
        exchange: Exchange::new(name),
        requests,
        resets,
        has_handles: true,
        has_received: true,
        missed_checks: 0,
        timed_out: Arc::default(),
        has_rejected: Arc::default(),
    };
    let sent = host.now();
    let welcome = poll_fn(|cx| task.perform_handshake(cx)).await?;
    let clock_start = clock_start(welcome.server_time, sent..host.now(), host.wall_clock());
    let is_clustered = welcome.shards.iter().any(|other| node_of(other.shard) > 0);
    let third = Duration::from_millis((welcome.limits.idle_ms_max / 3).max(1).into());
    let link = Link {
        host: Arc::clone(host),
        address: address.into(),
        cluster: ClusterId(welcome.cluster),
        queue,
        reset,
        shard: welcome.shard,
        timed_out: Arc::clone(&task.timed_out),
        has_rejected: Arc::clone(&task.has_rejected),
        clock_start,
        is_clustered,
        is_forwarding: false,
    };
    host.spawn(Box::pin(task.run(third, is_clustered)));
    Box::pin(security::log_in(&**host, &link)).await?;
    Ok((link, welcome))
}

/// The state of the connection's task.
struct LinkTask {
    host: Arc<dyn Host>,
    address: String,
    stream: Box<dyn Stream>,
    exchange: Exchange<ReplyTo>,
    requests: mpsc::Receiver<Outgoing>,
    resets: mpsc::Receiver<()>,
    /// Whether any `Link` handle still exists.
    has_handles: bool,
    /// Whether data has arrived since the last liveness check.
    has_received: bool,
    missed_checks: u32,
    timed_out: Arc<AtomicBool>,
    has_rejected: Arc<AtomicBool>,
}

impl LinkTask {
    fn perform_handshake(&mut self, cx: &mut Context<'_>) -> Poll<Result<Welcome, ClientError>> {
        loop {
            let wrote = self.write(cx)?;
            match self.read(cx)? {
                Some(Got::Welcome(welcome)) => return Poll::Ready(Ok(welcome)),
                None if !wrote => return Poll::Pending,
                _ => {}
            }
        }
    }

    /// Runs the connection until it closes. `third` is the keepalive interval, a third of the server's idle timeout.
    async fn run(mut self, third: Duration, has_others: bool) {
        let mut tick = self.host.sleep(third);
        let mut look = has_others.then(|| self.host.sleep(LIVENESS_CHECK_INTERVAL));
        let cause = poll_fn(|cx| {
            for _ in 0..ROUNDS {
                match self.round(cx) {
                    Ok(true) => {}
                    Ok(false) if tick.as_mut().poll(cx).is_ready() => {
                        self.exchange.tick();
                        tick = self.host.sleep(third);
                    }
                    Ok(false) => {
                        let is_due = |look: &mut Job| look.as_mut().poll(cx).is_ready();
                        if !look.as_mut().is_some_and(is_due) {
                            return Poll::Pending;
                        }
                        if self.is_silent() {
                            self.timed_out.store(true, Ordering::Relaxed);
                            return Poll::Ready(self.lost(io::ErrorKind::TimedOut.into()));
                        }
                        look = Some(self.host.sleep(LIVENESS_CHECK_INTERVAL));
                    }
                    Err(cause) => return Poll::Ready(cause),
                }
            }
            // Yield to other tasks.
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let cause = cause.await;
        self.end(&cause);
    }

    /// Runs one liveness check. Returns whether the client should switch to another node because the server has been
    /// unresponsive for too long.
    fn is_silent(&mut self) -> bool {
        let owes_nothing = std::mem::take(&mut self.has_received) || self.exchange.is_idle();
        self.missed_checks = if owes_nothing { 0 } else { self.missed_checks + 1 };
        if self.missed_checks == 1 {
            self.exchange.ask_for_life();
        }
        self.missed_checks >= MISSED_LIVENESS_CHECKS_MAX && !self.exchange.waits()
    }

    /// Runs one round of non-blocking work. Returns whether it made progress.
    fn round(&mut self, cx: &mut Context<'_>) -> Result<bool, ClientError> {
        if let Poll::Ready(Some(())) = self.resets.poll_recv(cx) {
            return Err(self.lost(io::ErrorKind::TimedOut.into()));
        }
        let handed = self.take_requests(cx);
        let wrote = self.write(cx);
        // Process the data that arrived before the connection broke, even if the write failed.
        let read = self.read(cx)?.is_some();
        if !self.has_handles && self.exchange.is_idle() {
            return Err(ClientError::Closed);
        }
        Ok(read || wrote? || handed)
    }

    /// Encodes queued requests while there is credit and room in the outbox. Returns whether it took any from the
    /// queue.
    fn take_requests(&mut self, cx: &mut Context<'_>) -> bool {
        if let Err(refused) = self.exchange.resume() {
            report_rejected_request(refused);
        }
        let mut handed = false;
        while self.has_handles
            && self.exchange.takes()
            && let Poll::Ready(request) = self.requests.poll_recv(cx)
        {
            match request.map(|outgoing| self.exchange.hand(outgoing)) {
                Some(Ok(())) => {}
                Some(Err(refused)) => report_rejected_request(refused),
                None => self.has_handles = false,
            }
            handed = true;
        }
        handed
    }

    /// Writes until the socket is full. Returns whether anything was written.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<bool, ClientError> {
        let mut wrote = false;
        while !self.exchange.outbox().is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let used = self.exchange.outbox().slices(&mut slices);
            match self.stream.poll_write(cx, &slices[..used]) {
                Poll::Pending => break,
                Poll::Ready(Ok(0)) => return Err(self.lost(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => self.exchange.wrote(written),
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Poll::Ready(Err(error)) => return Err(self.lost(error)),
            }
            wrote = true;
        }
        Ok(wrote)
    }

    /// Reads from the socket once and handles all complete messages. Returns the last decoding result, or `None` if no
    /// data was available.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<Option<Got<ReplyTo>>, ClientError> {
        let received = loop {
            match self.stream.poll_read(cx, self.exchange.space()) {
                Poll::Pending => return Ok(None),
                Poll::Ready(Ok(0)) => return Err(self.lost(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(Ok(received)) => break received,
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Poll::Ready(Err(error)) => return Err(self.lost(error)),
            }
        };
        self.exchange.received(received);
        self.has_received = true;
        loop {
            match self.exchange.step() {
                Ok(Got::Reply(Some(reply_to), answered)) => {
                    // A node that responds with `NotOwner` may be partitioned from the cluster, so the next route
                    // lookup should go to another node.
                    if matches!(&answered.reply, Reply::Refused(it) if it.is(ErrorCode::NotOwner)) {
                        self.has_rejected.store(true, Ordering::Relaxed);
                    }
                    reply_to.send_result(Ok(answered));
                }
                Ok(Got::Reply(None, _)) => {}
                Ok(got) => {
                    if let Some((reply_to, reply)) = self.exchange.incoming() {
                        reply_to.begun(reply);
                    }
                    return Ok(Some(got));
                }
                Err(error) => {
                    let (address, source) = (self.address.clone(), Arc::new(error));
                    return Err(ClientError::Connection { address, source });
                }
            }
        }
    }

    fn lost(&self, source: io::Error) -> ClientError {
        let (address, source) = (self.address.clone(), Arc::new(source));
        ClientError::Disconnected { address, source }
    }

    /// Fails every request that has not received a response.
    fn end(mut self, cause: &ClientError) {
        self.requests.close();
        tracing::debug!(address = %self.address, %cause, "connection closed");
        for (reply_to, fate) in self.exchange.end() {
            reply_to.send_result(Err(match fate {
                Fate::Unsent => RequestFailure::Unsent(cause.clone()),
                Fate::Lost => RequestFailure::Lost(cause.clone()),
            }));
        }
        while let Ok(outgoing) = self.requests.try_recv() {
            outgoing.reply_to.send_result(Err(RequestFailure::Unsent(cause.clone())));
        }
    }
}

fn report_rejected_request(refused: Refused<ReplyTo>) {
    let reply = Reply::Refused(refused.reply);
    refused.reply_to.send_result(Ok(ReceivedReply { reply, payload: None }));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a link and the ends of its channels that a connection's task would have.
    fn link() -> (Link, mpsc::Receiver<Outgoing>, mpsc::Receiver<()>) {
        let ((queue, requests), (reset, resets)) = (mpsc::channel(1), mpsc::channel(1));
        let link = Link {
            host: crate::host::Tokio::host(crate::Security::default()),
            address: "server".into(),
            cluster: ClusterId(1),
            queue,
            reset,
            shard: 0,
            timed_out: Arc::default(),
            has_rejected: Arc::default(),
            clock_start: Timestamp::default(),
            is_clustered: false,
            is_forwarding: false,
        };
        (link, requests, resets)
    }

    #[test]
    fn a_link_that_is_being_reset_is_closed_to_everybody_else() {
        let (link, _requests, _resets) = link();
        let other = link.clone();
        assert!(!other.is_closed());
        link.reset();
        assert!(other.is_closed());
    }

    #[test]
    fn a_request_on_a_connection_that_has_just_ended_can_be_retried() {
        let ((link, requests, _resets), (reply, mut answer)) = (link(), oneshot::channel());
        drop(requests);
        let request = pyralog_wire::message::SnapshotOffsets { names: Vec::new() }.into();
        link.send(Outgoing { request, payload: None, reply_to: ReplyTo::One(reply) });
        assert!(
            matches!(answer.try_recv(), Ok(Err(RequestFailure::Unsent(it))) if it.is_retryable())
        );
    }
}
