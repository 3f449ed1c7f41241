//! The one task that serves a connection of any protocol, from its TLS handshake to its close.
//!
//! The driver owns the socket and the receive buffer. A protocol has two halves, which never touch the socket: a
//! [`Protocol`] decodes and starts requests, and a [`Responder`] supplies the responses.
//!
//! ```text
//! socket -> ReceiveBuffer -> Protocol::process -> Service -> Responder::poll_responses -> socket
//! ```
//!
//! Receiving and sending run concurrently, and the task always polls the sender first. The receiving half therefore
//! needs no waker to wait for the sender, and a response that it produces costs no task switch. All calls per request
//! are dispatched statically.

use std::cell::Cell;
use std::fmt::Debug;
use std::future::poll_fn;
use std::io::IoSlice;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Either, FusedFuture, select};
use pyralog_runtime::net::outbox::{OutboxChunk, SEND_BYTES, SEND_CHUNKS};
use pyralog_runtime::net::receive::ReceiveBuffer;
use pyralog_runtime::net::{ReadHalf, Shutdown, Stream, WriteHalf};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoError, spawn, yield_if_needed};

use super::registry::Registration;
use super::{Connection, run_until_interrupted, tls};
use crate::admission::BudgetReservation;
use crate::limits::STOP_WAIT;
use crate::shard::{Phase, Shard};

/// A piece of a response.
pub(crate) type Piece = OutboxChunk<BudgetReservation>;

/// The action that the driver takes before it calls [`Protocol::process`] again. The driver also calls it again when
/// the connection is [nudged](Connection::nudged).
pub(crate) enum Step {
    /// Receive more bytes, or wait for [`Protocol::wait`]. The buffer must fit `at_least` bytes, and hold fewer.
    Receive { at_least: usize },
    /// Wait for [`Protocol::wait`] without reading, which applies backpressure to the client.
    Pause,
    /// Send as much as the socket accepts without waiting.
    Send,
    /// Stop receiving, and close the connection once the outstanding responses are sent.
    Close,
}

/// The receiving half of a protocol.
pub(crate) trait Protocol {
    /// The default size of the receive buffer in bytes.
    const RECEIVE_BYTES: usize;

    /// Starts the requests in `input` and removes them. The driver never drops this future midway.
    async fn process(&mut self, input: &mut ReceiveBuffer) -> Step;

    /// Resolves when [`Self::process`] can continue without more input. The future must be cancel-safe.
    async fn wait(&mut self) {
        std::future::pending::<()>().await;
    }

    /// Handles the end of the client's stream, or its failure. The protocol must not ask for more input.
    fn end_input(&mut self, input: &ReceiveBuffer, error: Option<IoError>);

    /// Cleans up after the socket was closed.
    async fn close(&mut self) {}
}

/// The sending half of a protocol, which the driver shares with the watchdog and the shutdown sequence.
pub(crate) trait Responder: Debug {
    fn connection(&self) -> &Connection;

    /// Moves the next bytes to send into the empty `pieces`. A producer outside the connection's task must notify
    /// [`Connection::outgoing`].
    fn poll_responses(&self, context: &mut Context<'_>, pieces: &mut Vec<Piece>) -> Poll<()>;

    /// Records that the socket has accepted `bytes` bytes.
    fn sent(&self, _bytes: usize) {}

    /// Empties `pieces`, which were sent, or never will be because the connection is aborted.
    fn recycle(&self, _shard: &Shard, pieces: &mut Vec<Piece>) {
        pieces.clear();
    }

    /// Returns whether no response is outstanding.
    fn is_drained(&self) -> bool;

    /// Returns the longest time for which a response is sent directly from the log's buffers, which other readers need.
    /// The unsent remainder is then copied.
    fn lending_time(&self) -> Option<Duration> {
        None
    }

    /// Returns the time for which input is discarded after the last response. Closing a socket with unread input resets
    /// the connection, which destroys the responses in transit. With `None`, the socket is closed at once.
    fn linger_time(&self, _shard: &Shard) -> Option<Duration> {
        None
    }

    /// Closes the connection if it has missed a deadline.
    fn check_deadlines(&self, shard: &Shard, now: Monotonic);

    /// Stops accepting requests, because the core is stopping.
    fn quiesce(&self) {
        self.connection().finish();
    }
}

/// Starts serving a connection, which counts as open from this call on. `open` is called after the TLS handshake, and
/// returns `None` if the client has disconnected.
pub(crate) fn start<P: Protocol + 'static>(
    shard: &Rc<Shard>,
    stream: Stream,
    responder: Rc<impl Responder + 'static>,
    open: impl FnOnce(&Stream) -> Option<P> + 'static,
) {
    let registration = Registration::new(shard, Rc::clone(&responder) as _);
    let task = async move {
        let shard = registration.shard();
        let connection = responder.connection();
        let securing = Box::pin(tls::secure(shard, connection, stream));
        let Some(Some(stream)) = run_until_interrupted(connection.nudged(), securing).await else {
            return;
        };
        let Some(mut protocol) = open(&stream) else { return };
        connection.received.set(time::now());
        connection.login_checked.set(Some(time::now()));
        if shard.core.phase() >= Phase::Quiesced {
            // The connection was accepted during shutdown, after the other connections were quiesced.
            responder.quiesce();
            connection.finish();
        }
        Box::pin(serve(shard, &mut protocol, &*responder, stream)).await;
        Box::pin(protocol.close()).await;
    };
    spawn(task).detach(); // The shutdown sequence waits for the registration.
}

/// Receives requests and sends responses until the connection ends.
async fn serve<P: Protocol>(
    shard: &Shard,
    protocol: &mut P,
    responder: &impl Responder,
    stream: Stream,
) {
    let connection = responder.connection();
    let (mut socket, write) = stream.split();
    let mut input = ReceiveBuffer::new(P::RECEIVE_BYTES);
    let is_receiving = Cell::new(true);
    let is_over = || !is_receiving.get() && responder.is_drained();
    let mut sender = pin!(send_responses(shard, responder, write, is_over).fuse());
    loop {
        let nudged = connection.nudged();
        let step = alongside(sender.as_mut(), pin!(protocol.process(&mut input))).await;
        let at_least = match step {
            Step::Receive { at_least } => Some(at_least),
            Step::Pause => None,
            Step::Send => continue,
            Step::Close => break,
        };
        let receiving = receive(protocol, connection, &mut socket, &mut input, at_least);
        alongside(sender.as_mut(), pin!(select(nudged, pin!(receiving)))).await;
    }
    is_receiving.set(false);
    connection.finish();
    alongside(sender.as_mut(), pin!(linger(shard, responder, &mut socket, &mut input))).await;
    if !sender.is_terminated() {
        sender.await;
    }
}

/// Runs `future` to completion, and polls `sender` before each poll of it.
fn alongside<F: Future>(
    mut sender: Pin<&mut impl FusedFuture>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        if !sender.is_terminated() {
            drop(sender.as_mut().poll(context));
        }
        future.as_mut().poll(context)
    })
}

/// Waits until the protocol can continue. Reads from the socket only if `at_least` is set. The future is cancel-safe.
async fn receive(
    protocol: &mut impl Protocol,
    connection: &Connection,
    socket: &mut ReadHalf,
    input: &mut ReceiveBuffer,
    at_least: Option<usize>,
) {
    let Some(at_least) = at_least else { return protocol.wait().await };
    let read = match select(pin!(protocol.wait()), pin!(socket.read(input.room(at_least)))).await {
        Either::Left(_) => return,
        Either::Right((read, _)) => read,
    };
    match read {
        Ok(count @ 1..) => {
            input.received(count);
            connection.received.set(time::now());
        }
        ended => protocol.end_input(input, ended.err()),
    }
}

/// Discards input until the client closes the connection, or the [linger time](Responder::linger_time) has passed.
async fn linger(
    shard: &Shard,
    responder: &impl Responder,
    socket: &mut ReadHalf,
    input: &mut ReceiveBuffer,
) {
    let connection = responder.connection();
    let mut deadline = None;
    while let Some(linger_time) = responder.linger_time(shard) {
        let now = time::now();
        if connection.is_aborted() && *deadline.get_or_insert(now + linger_time) <= now {
            return;
        }
        input.consume(input.filled().len());
        let until = deadline.unwrap_or(now + STOP_WAIT);
        let receiving = time::timeout_at(until, socket.read(input.room(1)));
        match run_until_interrupted(connection.nudged(), receiving).await {
            None => {}
            Some(Ok(Ok(1..))) => yield_if_needed().await,
            Some(Ok(Ok(0) | Err(_)) | Err(_)) => return,
        }
    }
}

/// Sends responses until `is_over` returns true or the connection is aborted, and leaves the connection aborted.
async fn send_responses(
    shard: &Shard,
    responder: &impl Responder,
    mut socket: WriteHalf,
    is_over: impl Fn() -> bool,
) {
    let connection = responder.connection();
    let mut pieces = Vec::with_capacity(SEND_CHUNKS);
    let sending = async {
        let mut outgoing = connection.outgoing.listen();
        loop {
            poll_fn(|context| {
                if responder.poll_responses(context, &mut pieces).is_ready() {
                    return Poll::Ready(Some(()));
                }
                while outgoing.poll_unpin(context).is_ready() {
                    outgoing = connection.outgoing.listen();
                }
                if is_over() { Poll::Ready(None) } else { Poll::Pending }
            })
            .await?;
            write(responder, &mut socket, &mut pieces).await?;
            responder.recycle(shard, &mut pieces);
        }
    };
    let _: Option<Option<()>> = connection.until_aborted(pin!(sending)).await;
    connection.sending_since.set(None);
    connection.close_immediately();
    responder.recycle(shard, &mut pieces);
    if responder.linger_time(shard).is_some() {
        socket.shutdown(Shutdown::Write).ok(); // An error means that the peer has already closed the connection.
    }
    shard.core.notify_capacity_released();
}

/// Writes all of `pieces`. Returns `None` if the peer is gone, which is not worth logging.
async fn write(
    responder: &impl Responder,
    socket: &mut WriteHalf,
    pieces: &mut Vec<Piece>,
) -> Option<()> {
    let sending_since = &responder.connection().sending_since;
    let began = time::now();
    sending_since.set(Some(began));
    let mut lending_end = responder.lending_time().map(|time| began + time);
    // The next byte to send is at `offset` in `pieces[first]`.
    let mut first = 0;
    let mut offset = 0;
    let mut progress = 0;
    loop {
        while let Some(piece) = pieces.get_mut(first).filter(|it| it.bytes().len() <= offset) {
            offset -= piece.bytes().len();
            first += 1;
            if let Piece::Lent(bytes) = piece {
                *bytes = Bytes::new();
            }
        }
        let rest = &pieces[first..];
        if rest.is_empty() {
            sending_since.set(None);
            return Some(());
        }
        let mut parts = [IoSlice::new(&[]); SEND_CHUNKS];
        for (part, piece) in parts.iter_mut().zip(rest) {
            *part = IoSlice::new(piece.bytes());
        }
        parts[0].advance(offset);
        let writing = socket.write_some(&parts[..rest.len().min(SEND_CHUNKS)]);
        let written = match lending_end {
            Some(deadline) => time::timeout_at(deadline, writing).await,
            None => Ok(writing.await),
        };
        let Ok(written) = written else {
            let copy = rest.iter().map(Piece::bytes).collect::<Vec<_>>().concat();
            pieces.splice(first.., [Piece::Bytes(copy)]);
            lending_end = None;
            continue;
        };
        let count = written.ok().filter(|count| *count > 0)?;
        responder.sent(count);
        offset += count;
        progress += count;
        // A client that reads only a trickle still counts as stalled.
        if progress >= SEND_BYTES {
            progress = 0;
            sending_since.set(Some(time::now()));
        }
    }
}
