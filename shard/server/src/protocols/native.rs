//! Connections of the native protocol, from clients and from other nodes.
//!
//! An append is copied directly from the receive buffer into the partition's write group buffer. If the write group
//! buffer is full, the connection briefly stops reading its socket, which applies backpressure to the client.
//!
//! The task that completes a request immediately encodes the response into the outbox and wakes the connection's task.
//! All responses of one group commit therefore share one wake-up and one system call.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::limits::RECEIVE_BYTES;
use pyralog_runtime::net::Stream;
use pyralog_runtime::net::outbox::{Outbox, OutboxChunk};
use pyralog_runtime::net::receive::{GROWTH_BYTES, ReceiveBuffer};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoError, yield_if_needed};
use pyralog_wire::limits::{HEADER_BYTES, HELLO_BODY_BYTES_MAX};
use pyralog_wire::message::Relay;
use pyralog_wire::server::{
    Admitted, RequestToken, ServerConfig as ProtocolConfig, ServerConnection, ServerStep,
};
use pyralog_wire::{ErrorCode, ErrorReply, Kind};

use crate::access::Principal;
use crate::admission::BudgetReservation;
use crate::config::ServerLimits;
use crate::connection::driver::{self, Piece, Protocol, Responder, Step};
use crate::connection::{Connection, ListenerKind, run_until_interrupted};
use crate::limits::{APPEND_WAIT, LINGER, SEND_STALL_MAX};
use crate::metrics::Counter;
use crate::service::{
    self, Caller, CallerCapacity, CoreReply, Outcome, Payload, PendingRequest, busy, relay,
};
use crate::shard::{CoreContext, Shard};

const _: () = assert!(RECEIVE_BYTES > HELLO_BODY_BYTES_MAX as usize + HEADER_BYTES);

/// Starts serving a connection.
pub(crate) fn start(shard: &Rc<Shard>, connection: Connection, stream: Stream) {
    let config = shard.connections.protocol_config(connection.port);
    let native = Rc::new(NativeConnection::new(connection, config));
    let protocol = NativeProtocol {
        shard: Rc::clone(shard),
        native: Rc::clone(&native),
        growth: None,
        skip: 0,
    };
    driver::start(shard, stream, native, |_| Some(protocol));
}

/// The receiving half of a native connection.
struct NativeProtocol {
    shard: Rc<Shard>,
    native: Rc<NativeConnection>,
    /// The memory budget for the part of the receive buffer that exceeds its default size.
    growth: Option<BudgetReservation>,
    /// The payload bytes of a rejected request that are still to be received and discarded.
    skip: usize,
}

impl Protocol for NativeProtocol {
    const RECEIVE_BYTES: usize = RECEIVE_BYTES;

    async fn process(&mut self, input: &mut ReceiveBuffer) -> Step {
        let native = Rc::clone(&self.native);
        while native.connection.is_open() {
            if self.skip > 0 {
                let skipped = self.skip.min(input.filled().len());
                input.consume(skipped);
                self.skip -= skipped;
            }
            match native.step(|machine, out| machine.receive(input.filled(), out)) {
                ServerStep::NeedMore { at_least } => {
                    native.note_partial(!input.filled().is_empty());
                    if input.fits(at_least) {
                        if native.connection.shrink_if_due(input) {
                            self.growth = None;
                        }
                        return Step::Receive { at_least };
                    }
                    self.grow(input, at_least).await;
                }
                ServerStep::Pause => self.pause().await,
                ServerStep::Consumed(count) => input.consume(count),
                ServerStep::Hello { hello, consumed } => {
                    input.consume(consumed);
                    native.protocol_max.set(hello.protocol_max);
                    let welcome =
                        self.shard.connections.welcome(&self.shard, native.connection.port);
                    native.step(|machine, out| machine.welcome(welcome, out));
                }
                ServerStep::Request { admitted, payload, consumed } => {
                    native.note_partial(false);
                    let pending = self.pending(&admitted);
                    if !native.allows_request(admitted.request.kind()) {
                        pending.refuse(ErrorCode::NodesOnly);
                    } else if relay::is_relay_request(&native, &admitted.request) {
                        relay::handle_relay_request(&native, pending, admitted.request, payload);
                    } else {
                        service::handle_request(pending, admitted.request, payload).await;
                    }
                    input.consume(consumed);
                }
                ServerStep::Close => {
                    self.shard.core.metrics.add(Counter::ConnectionsFailed, 1);
                    break;
                }
            }
            yield_if_needed().await;
        }
        Step::Close
    }

    fn end_input(&mut self, input: &ReceiveBuffer, error: Option<IoError>) {
        let connection = &self.native.connection;
        if let Some(error) = error {
            tracing::debug!(peer = connection.peer(), %error, "the connection broke");
            return connection.close_immediately();
        }
        if !input.filled().is_empty() || self.skip > 0 {
            self.shard.core.metrics.add(Counter::ConnectionsFailed, 1);
            tracing::debug!(
                peer = connection.peer(),
                "the client disconnected in the middle of a frame"
            );
        }
        connection.finish();
    }
}

impl NativeProtocol {
    fn pending(&self, admitted: &Admitted) -> PendingRequest {
        let caller = Rc::<NativeConnection>::clone(&self.native);
        PendingRequest::new(&self.shard, caller, admitted.token.get(), admitted.request.kind())
    }

    /// Waits until the protocol state machine accepts requests again, or the connection ends.
    async fn pause(&self) {
        let NativeConnection { connection, machine, capacity_freed, .. } = &*self.native;
        while connection.is_open() && !machine.borrow().may_read() {
            run_until_interrupted(connection.nudged(), capacity_freed.listen()).await;
        }
    }

    /// Grows the buffer for a frame of `len` bytes. If the core has no memory budget left, rejects the request and
    /// arranges to skip its payload.
    async fn grow(&mut self, input: &mut ReceiveBuffer, len: usize) {
        // An unauthenticated client must not use memory that other clients need.
        if let Some(error) = self.native.needs_login(&self.shard) {
            return self.native.fail(&error);
        }
        let size = len.next_multiple_of(GROWTH_BYTES);
        let growth = (size - RECEIVE_BYTES) as u64;
        let taken = self
            .shard
            .core
            .wait_for(APPEND_WAIT, || self.shard.budgets.in_flight.try_take(growth))
            .await;
        if let Some(hold) = taken {
            input.grow(size);
            self.growth = Some(hold);
            return self.native.connection.grown.set(true);
        }
        match self.native.step(|machine, out| machine.receive_head(input.filled(), out)) {
            ServerStep::Request { admitted, consumed, .. } => {
                self.skip = admitted.payload_len as usize;
                let text = "the core has no memory left for a request of this size";
                self.pending(&admitted).refuse(busy(text));
                input.consume(consumed);
            }
            ServerStep::Consumed(count) => input.consume(count),
            ServerStep::Pause => self.pause().await,
            // Even the frame's header and body, without the payload, do not fit in the buffer, so the request cannot be
            // identified and skipped.
            ServerStep::NeedMore { .. } | ServerStep::Hello { .. } | ServerStep::Close => {
                self.native.fail(&ErrorCode::Busy.into());
            }
        }
    }
}

/// The state of a native connection that its task shares with the tasks that complete its requests.
#[derive(Debug)]
pub(crate) struct NativeConnection {
    pub(crate) connection: Connection,
    /// Set once the peer node has requested that this node relay the peer's requests to a third node.
    pub(crate) relay: Cell<Option<Relay>>,
    machine: RefCell<ServerConnection>,
    outbox: RefCell<Outbox<BudgetReservation>>,
    /// Notified when a request is completed or data is sent, which may free credit or outbox room.
    capacity_freed: Event,
    /// The newest protocol version that the peer supports.
    protocol_max: Cell<u16>,
    accepted: Monotonic,
    frame_since: Cell<Option<Monotonic>>,
}

impl NativeConnection {
    fn new(connection: Connection, config: ProtocolConfig) -> Self {
        Self {
            connection,
            relay: Cell::new(None),
            machine: RefCell::new(ServerConnection::new(config)),
            outbox: RefCell::default(),
            capacity_freed: Event::new(),
            protocol_max: Cell::new(0),
            accepted: time::now(),
            frame_since: Cell::new(None),
        }
    }

    /// Returns whether the peer may send this kind of request. On the inter-node port, non-members may only ping and
    /// request to join.
    fn allows_request(&self, kind: Kind) -> bool {
        self.connection.port == ListenerKind::Clients
            || matches!(kind, Kind::Ping | Kind::JoinCluster)
            || self.connection.is_member()
    }

    /// Returns whether another node uses this connection to forward the requests of its clients. That node has already
    /// authorized them.
    fn is_proxy(&self) -> bool {
        self.relay.get() == Some(Relay { to: None })
    }

    /// Returns the error for a client that is not logged in to a server with accounts.
    fn needs_login(&self, shard: &Shard) -> Option<ErrorReply> {
        if self.connection.is_member() {
            None
        } else {
            self.connection.principal.rights(shard).err()
        }
    }

    /// Calls the protocol state machine with the end of the outbox, and wakes the driver if it has encoded a frame.
    fn step<T>(&self, step: impl FnOnce(&mut ServerConnection, &mut Vec<u8>) -> T) -> T {
        let mut machine = self.machine.borrow_mut();
        let before = machine.outbox_bytes();
        let result = step(&mut machine, self.outbox.borrow_mut().tail());
        if machine.outbox_bytes() > before {
            self.connection.outgoing.notify_all();
        }
        result
    }

    /// Sends an error to the client and then closes the connection.
    fn fail(&self, error: &ErrorReply) {
        self.step(|machine, out| machine.fail(error, out));
        self.capacity_freed.notify_all();
        self.connection.finish();
    }

    /// Records whether the receive buffer holds an incomplete frame.
    fn note_partial(&self, is_partial: bool) {
        let since = self.frame_since.get().unwrap_or(self.connection.received.get());
        self.frame_since.set(is_partial.then_some(since));
    }
}

impl Responder for NativeConnection {
    fn connection(&self) -> &Connection {
        &self.connection
    }

    fn poll_responses(&self, _context: &mut Context<'_>, pieces: &mut Vec<Piece>) -> Poll<()> {
        self.outbox.borrow_mut().take(pieces);
        if pieces.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    fn sent(&self, bytes: usize) {
        self.machine.borrow_mut().flushed(bytes as u64);
        self.capacity_freed.notify_all();
    }

    /// Keeps the buffers of the pieces for later responses, and returns their memory budget to the core.
    fn recycle(&self, shard: &Shard, pieces: &mut Vec<Piece>) {
        let mut outbox = self.outbox.borrow_mut();
        for piece in pieces.drain(..) {
            match piece {
                OutboxChunk::Bytes(bytes) => outbox.recycle(bytes),
                OutboxChunk::Records(_) | OutboxChunk::Lent(_) => {}
                OutboxChunk::Release(_) => shard.core.notify_capacity_released(),
            }
        }
        if self.connection.is_aborted() {
            outbox.clear();
            self.capacity_freed.notify_all();
        }
    }

    fn is_drained(&self) -> bool {
        self.machine.borrow().is_drained()
    }

    fn linger_time(&self, _shard: &Shard) -> Option<Duration> {
        Some(LINGER)
    }

    fn check_deadlines(&self, shard: &Shard, now: Monotonic) {
        let connection = &self.connection;
        let ServerLimits { handshake_timeout, frame_timeout, idle_timeout, .. } =
            shard.core.config.limits;
        let past = |since: Monotonic, most: Duration| now.since(since) > most;
        if connection.is_open()
            && connection.port == ListenerKind::Clients
            && past(self.accepted.max(shard.access.open_until.get()), handshake_timeout)
            && let Some(error) = self.needs_login(shard)
        {
            shard.core.metrics.failed(None, error.number);
            self.fail(&error);
        }
        if connection.sending_since.get().is_some_and(|since| past(since, SEND_STALL_MAX)) {
            let text = format!("the client read no response for {SEND_STALL_MAX:?}");
            let error = ErrorReply::new(ErrorCode::TimedOut, text);
            shard.core.metrics.add(Counter::ConnectionsFailed, 1);
            tracing::info!(peer = connection.peer(), "closed: {error}");
            return connection.close_immediately();
        }
        let machine = self.machine.borrow();
        let is_frame_late = self.frame_since.get().is_some_and(|since| past(since, frame_timeout));
        let text = match (connection.is_open(), machine.is_open()) {
            (true, false) if past(self.accepted, handshake_timeout) => {
                shard.core.metrics.add(Counter::ConnectionsFailed, 1);
                format!("no complete Hello was received within {handshake_timeout:?}")
            }
            // A frame that waits for credit does not time out, because the server is delaying it, not the client.
            (true, true) if machine.may_read() && is_frame_late => {
                shard.core.metrics.add(Counter::ConnectionsFailed, 1);
                format!("a frame was not complete within {frame_timeout:?}")
            }
            (true, true)
                if machine.is_drained() && past(connection.received.get(), idle_timeout) =>
            {
                format!("the client sent nothing for {idle_timeout:?}: ping when idle")
            }
            _ => return,
        };
        drop(machine);
        let error = ErrorReply::new(ErrorCode::TimedOut, text);
        shard.core.metrics.failed(None, error.number);
        tracing::info!(peer = connection.peer(), "closing: {error}");
        self.fail(&error);
    }

    /// Rejects new requests with an error. The connection stays open until the core has drained.
    fn quiesce(&self) {
        self.machine.borrow_mut().drain();
    }
}

impl Caller for NativeConnection {
    /// Encodes the response into the outbox. The response's memory budget is released once the socket has accepted the
    /// response. Does nothing if the connection has failed in the meantime.
    fn answer(&self, _shard: &Shard, number: u64, outcome: Outcome) {
        let token = RequestToken::new(number);
        let mut machine = self.machine.borrow_mut();
        let mut outbox = self.outbox.borrow_mut();
        match outcome {
            Ok(CoreReply { response, payload, reservation }) => {
                // The encoder rejects a payload length that overflows 32 bits, like any other length above the limit.
                let payload_len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
                if machine.reply(token, &response, payload_len, outbox.tail()) == Ok(true) {
                    match payload {
                        Payload::Slices(slices) => outbox.push_slices(slices),
                        Payload::Bytes(pieces) => {
                            for piece in pieces {
                                outbox.push(OutboxChunk::Lent(piece));
                            }
                        }
                    }
                }
                if let Some(reservation) = reservation {
                    outbox.push(OutboxChunk::Release(reservation));
                }
            }
            Err(error) => {
                // An error means that the connection has failed, so no client is waiting for the response.
                machine.refuse(token, &error, outbox.tail()).ok();
            }
        }
        self.connection.outgoing.notify_all();
        self.capacity_freed.notify_all();
    }

    fn keep_room(&self, number: u64, bytes: u32) -> CallerCapacity {
        let token = RequestToken::new(number);
        match self.machine.borrow_mut().reserve_reply(token, bytes) {
            Ok(true) => CallerCapacity::Reserved,
            Ok(false) if !self.connection.is_aborted() => {
                CallerCapacity::Full(self.capacity_freed.listen())
            }
            Ok(false) | Err(_) => CallerCapacity::Closed,
        }
    }

    fn visitor(&self) -> Option<&Rc<Principal>> {
        (!self.is_proxy() || !self.connection.is_member()).then_some(&self.connection.principal)
    }

    fn is_node(&self) -> bool {
        self.connection.is_member() && !self.is_proxy()
    }

    fn protocol_max(&self) -> Option<u16> {
        Some(self.protocol_max.get())
    }

    fn reads_any_body(&self) -> bool {
        self.connection.is_member()
    }

    /// Returns whether the connection is closing. A client that has closed only its sending direction also counts as
    /// leaving, because it may be gone.
    fn is_leaving(&self) -> bool {
        !self.connection.is_open()
    }

    fn changed(&self, _core: &CoreContext) -> Listener {
        self.connection.nudged()
    }
}

#[cfg(test)]
mod tests;
