//! One connection as one task: it owns the socket, obeys the machine of the connection (`exchange`),
//! and never blocks on either direction.
//!
//! The task reads, writes and takes requests until none of them goes on, and is woken when one does.
//! Rejected: a task per direction. It costs a hop per batch (up to 30 us on a virtual machine), and a
//! writer that waits for the peer while its peer waits for us is a deadlock that one task cannot have.
//!
//! Cost of a batch of 1 MiB: one hop from the producer's task, its bytes from the buffer they were
//! built in to the socket by vectored writes, no copy. Cost of a fetch: the payload is read from
//! the socket into the aligned buffer that records are views of; at most `RECEIVE_BYTES` of it,
//! what arrived together with the head, is copied once.
//!
//! Where the records of a fetch end is told as soon as the head of the answer is here, so that the
//! next fetch can go out while they are received: the server reads the one while it sends the other.
//!
//! What becomes of a request is told exactly once, through its [`ReplyTo`]: the answer, or
//! [`Undone::Unsent`] if it did not leave this process whole, or [`Undone::Lost`].

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use pyralog_wire::ErrorCode;
use pyralog_wire::message::{Fetched, Reply, Response, Welcome};
use tokio::sync::{mpsc, oneshot};

use crate::directory::{ClusterId, node_of};
use crate::error::ClientError;
use crate::exchange::{self, Answered, Exchange, Fate, Got, Refused};
use crate::host::{Host, Job, Listener, Question, Stream};
use crate::limits::LINK_QUEUE_REQUESTS_MAX;
use crate::security;

/// Slices of one vectored write.
const SLICES: usize = 16;

/// Rounds of reading and writing before other tasks get a turn: some MiB, some milliseconds.
const ROUNDS: usize = 8;

/// How often a connection to a cluster of several nodes looks whether its server still says something.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Looks without a word from a server that owes answers, the first of which asks for a sign of life, before it is given up: another
/// node has taken over by then, or does so soon. A server that is alone is waited for as long as requests may take.
const SILENT_LOOKS_MAX: u32 = 4;

/// Names an attempt of an append: partition, ordinal, attempt. Or one of a lease: zero, attempt, zero.
pub(crate) type Token = (u32, u64, u64);

/// Who learns what became of a request.
pub(crate) enum ReplyTo {
    /// One who waits for this.
    One(oneshot::Sender<Ending>),
    /// One who waits for records: told first where they end, as soon as the answer says so.
    Fetch(Option<oneshot::Sender<Fetched>>, oneshot::Sender<Ending>),
    /// A task that waits for many. Unbounded, because requests are: by the queue and the credit of
    /// their connection.
    Queue(Token, mpsc::UnboundedSender<(Token, Ending)>),
    /// The host's listener first, then who asked.
    Heard(Listener, Box<Self>),
}

impl ReplyTo {
    /// An answer has begun to arrive.
    fn begun(&mut self, reply: &Reply) {
        if let Self::Heard(_, inner) = self {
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

    pub(crate) fn tell(mut self, ending: Ending) {
        if let Ok(answered) = &ending {
            self.begun(&answered.reply);
        }
        match self {
            // The caller may have stopped waiting.
            Self::One(to) | Self::Fetch(_, to) => drop(to.send(ending)),
            Self::Queue(token, to) => drop(to.send((token, ending))),
            Self::Heard(listener, inner) => {
                listener(ending.as_ref().map_err(Undone::fate));
                inner.tell(ending);
            }
        }
    }
}

/// What became of a request.
pub(crate) type Ending = Result<Answered, Undone>;

/// Why there is no answer.
#[derive(Clone, Debug)]
pub(crate) enum Undone {
    /// It was not handed to the socket as a whole, so the server cannot have carried it out.
    Unsent(ClientError),
    /// The server may have it.
    Lost(ClientError),
}

impl Undone {
    pub(crate) const fn fate(&self) -> Fate {
        match self {
            Self::Unsent(_) => Fate::Unsent,
            Self::Lost(_) => Fate::Lost,
        }
    }
}

impl From<Undone> for ClientError {
    fn from(undone: Undone) -> Self {
        match undone {
            Undone::Unsent(error) | Undone::Lost(error) => error,
        }
    }
}

/// A request on its way to a connection of this shell.
pub(crate) type Outgoing = exchange::Outgoing<ReplyTo>;

/// A handle to a connection. When the last one is dropped, the connection finishes what is in
/// flight and closes.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    host: Arc<dyn Host>,
    cluster: ClusterId,
    queue: mpsc::Sender<Outgoing>,
    reset: mpsc::Sender<()>,
    /// The shard at the other end.
    shard: u16,
    /// The connection ended because nothing came over it.
    fell_silent: Arc<AtomicBool>,
    /// The node has refused a request that another node may serve.
    has_refused: Arc<AtomicBool>,
    /// The server belongs to a cluster of several nodes.
    pub(crate) has_others: bool,
    /// It leads to another shard than the one that was wanted, which forwards while it can.
    pub(crate) is_detour: bool,
}

impl Link {
    /// Whose connection it is, as its Welcome said.
    pub(crate) const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Whether the connection has ended, or is about to.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed() || self.reset.capacity() == 0
    }

    /// The shard that owed an answer for too long, if the connection ended for that.
    pub(crate) fn silent_shard(&self) -> Option<u16> {
        self.fell_silent.load(Ordering::Relaxed).then_some(self.shard)
    }

    /// Notes that the node has refused a request that another node may serve.
    pub(crate) fn note_refusal(&self) {
        self.has_refused.store(true, Ordering::Relaxed);
    }

    /// Returns the shard at the other end if its node has refused such a request since the last call.
    pub(crate) fn take_refusal(&self) -> Option<u16> {
        (self.has_refused.swap(false, Ordering::Relaxed) && self.has_others).then_some(self.shard)
    }

    /// Returns the shard at the other end.
    pub(crate) const fn shard(&self) -> u16 {
        self.shard
    }

    /// Whether it leads to this node.
    pub(crate) const fn leads_to(&self, node: u16) -> bool {
        node_of(self.shard) == node
    }

    /// Resolves when the connection has ended.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }

    /// Hands a request to the connection; it goes out in the order of the calls. If the connection
    /// has ended, or too many requests wait already, it is answered as unsent.
    pub(crate) fn send(&self, mut outgoing: Outgoing) {
        let payload = outgoing.payload.as_ref().map_or(&[][..], |payload| payload.as_slice());
        let question = Question { cluster: self.cluster, request: &outgoing.request, payload };
        if let Some(listener) = self.host.asked(question) {
            outgoing.reply_to = ReplyTo::Heard(listener, Box::new(outgoing.reply_to));
        }
        match self.queue.try_send(outgoing) {
            Ok(()) => {}
            Err(
                mpsc::error::TrySendError::Full(outgoing)
                | mpsc::error::TrySendError::Closed(outgoing),
            ) => outgoing.reply_to.tell(Err(Undone::Unsent(ClientError::Closed))),
        }
    }

    /// Ends the connection now; its requests end as lost.
    pub(crate) fn reset(&self) {
        // Full: it is being reset already. Closed: it has ended.
        self.reset.try_send(()).ok();
    }
}

/// Connects to `address`, greets, and starts the task of the connection.
///
/// # Errors
/// If no connection or no agreement was reached. No time limit: the caller's.
pub(crate) async fn connect(
    host: &Arc<dyn Host>,
    address: &str,
    name: &str,
) -> Result<(Link, Welcome), ClientError> {
    greet(host, address, dial(&**host, address).await?, name).await
}

/// Opens a connection to `address` without greeting.
///
/// # Errors
/// If there is no such host, or none of its addresses takes the connection. No time limit: the caller's.
pub(crate) async fn dial(host: &dyn Host, address: &str) -> Result<Box<dyn Stream>, ClientError> {
    let refused =
        |source| ClientError::Connect { address: address.to_owned(), source: Arc::new(source) };
    host.dial(address).await.map_err(refused)
}

/// Greets over a connection to `address`, starts its task and logs in.
///
/// # Errors
/// If no agreement was reached. No time limit: the caller's.
pub(crate) async fn greet(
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
        is_wanted: true,
        was_heard: true,
        silent_looks: 0,
        fell_silent: Arc::default(),
        has_refused: Arc::default(),
    };
    let welcome = poll_fn(|cx| task.greet(cx)).await?;
    let has_others = welcome.shards.iter().any(|other| node_of(other.shard) > 0);
    let third = Duration::from_millis((welcome.limits.idle_ms_max / 3).max(1).into());
    let link = Link {
        host: Arc::clone(host),
        cluster: ClusterId(welcome.cluster),
        queue,
        reset,
        shard: welcome.shard,
        fell_silent: Arc::clone(&task.fell_silent),
        has_refused: Arc::clone(&task.has_refused),
        has_others,
        is_detour: false,
    };
    host.spawn(Box::pin(task.run(third, has_others)));
    Box::pin(security::log_in(&**host, &link)).await?;
    Ok((link, welcome))
}

/// The task.
struct LinkTask {
    host: Arc<dyn Host>,
    address: String,
    stream: Box<dyn Stream>,
    exchange: Exchange<ReplyTo>,
    requests: mpsc::Receiver<Outgoing>,
    resets: mpsc::Receiver<()>,
    /// There are handles.
    is_wanted: bool,
    /// Something came since the last look.
    was_heard: bool,
    silent_looks: u32,
    fell_silent: Arc<AtomicBool>,
    has_refused: Arc<AtomicBool>,
}

impl LinkTask {
    fn greet(&mut self, cx: &mut Context<'_>) -> Poll<Result<Welcome, ClientError>> {
        loop {
            let wrote = self.write(cx)?;
            match self.read(cx)? {
                Some(Got::Welcome(welcome)) => return Poll::Ready(Ok(welcome)),
                None if !wrote => return Poll::Pending,
                _ => {}
            }
        }
    }

    /// `third` is a third of the time after which the server takes a silent connection for dead.
    async fn run(mut self, third: Duration, has_others: bool) {
        let mut tick = self.host.sleep(third);
        let mut look = has_others.then(|| self.host.sleep(LOOK_EVERY));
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
                            self.fell_silent.store(true, Ordering::Relaxed);
                            return Poll::Ready(self.lost(io::ErrorKind::TimedOut.into()));
                        }
                        look = Some(self.host.sleep(LOOK_EVERY));
                    }
                    Err(cause) => return Poll::Ready(cause),
                }
            }
            // Other tasks get a turn.
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let cause = cause.await;
        self.end(&cause);
    }

    /// Whether the server has said nothing for so long that another one is better asked.
    fn is_silent(&mut self) -> bool {
        let owes_nothing = std::mem::take(&mut self.was_heard) || self.exchange.is_idle();
        self.silent_looks = if owes_nothing { 0 } else { self.silent_looks + 1 };
        if self.silent_looks == 1 {
            self.exchange.ask_for_life();
        }
        self.silent_looks >= SILENT_LOOKS_MAX && !self.exchange.waits()
    }

    /// Does what can be done without waiting, once. Returns whether anything was.
    fn round(&mut self, cx: &mut Context<'_>) -> Result<bool, ClientError> {
        if let Poll::Ready(Some(())) = self.resets.poll_recv(cx) {
            return Err(self.lost(io::ErrorKind::TimedOut.into()));
        }
        let handed = self.take_requests(cx);
        let wrote = self.write(cx);
        // What came before the connection broke still counts.
        let read = self.read(cx)?.is_some();
        if !self.is_wanted && self.exchange.is_idle() {
            return Err(ClientError::Closed);
        }
        Ok(read || wrote? || handed)
    }

    /// Encodes requests while there is credit and room. Returns whether there were any.
    fn take_requests(&mut self, cx: &mut Context<'_>) -> bool {
        if let Err(refused) = self.exchange.resume() {
            tell_refused(refused);
        }
        let mut handed = false;
        while self.is_wanted
            && self.exchange.takes()
            && let Poll::Ready(request) = self.requests.poll_recv(cx)
        {
            match request.map(|outgoing| self.exchange.hand(outgoing)) {
                Some(Ok(())) => {}
                Some(Err(refused)) => tell_refused(refused),
                None => self.is_wanted = false,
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

    /// Reads once and handles what is complete. Returns the last thing that was.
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
        self.was_heard = true;
        loop {
            match self.exchange.step() {
                Ok(Got::Reply(Some(reply_to), answered)) => {
                    // The node may be cut off, so the next route should come from another one.
                    if matches!(&answered.reply, Reply::Refused(it) if it.is(ErrorCode::NotOwner)) {
                        self.has_refused.store(true, Ordering::Relaxed);
                    }
                    reply_to.tell(Ok(answered));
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

    /// Tells every caller whose request has no answer.
    fn end(mut self, cause: &ClientError) {
        self.requests.close();
        tracing::debug!(address = %self.address, %cause, "connection ended");
        for (reply_to, fate) in self.exchange.end() {
            reply_to.tell(Err(match fate {
                Fate::Unsent => Undone::Unsent(cause.clone()),
                Fate::Lost => Undone::Lost(cause.clone()),
            }));
        }
        while let Ok(outgoing) = self.requests.try_recv() {
            outgoing.reply_to.tell(Err(Undone::Unsent(cause.clone())));
        }
    }
}

fn tell_refused(refused: Refused<ReplyTo>) {
    let reply = Reply::Refused(refused.reply);
    refused.reply_to.tell(Ok(Answered { reply, payload: None }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_is_being_reset_is_closed_to_everybody_else() {
        let (queue, _requests) = mpsc::channel(1);
        let (reset, _resets) = mpsc::channel(1);
        let host = crate::host::Tokio::host(crate::Security::default());
        let (cluster, fell_silent) = (ClusterId(1), Arc::default());
        let link = Link {
            host,
            cluster,
            queue,
            reset,
            shard: 0,
            fell_silent,
            has_refused: Arc::default(),
            has_others: false,
            is_detour: false,
        };
        let other = link.clone();
        assert!(!other.is_closed());
        link.reset();
        assert!(other.is_closed());
    }
}
