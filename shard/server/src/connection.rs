//! A client connection: its protocol state machine, its send queue and its deadlines.
//!
//! Three tasks serve a connection, all on its core: a reader ([`crate::connection::reader`]), a writer
//! ([`crate::connection::writer`]), and the task that completes a request. They communicate through [`Connection`]. The
//! completing task immediately encodes each response into the outbox and wakes the writer. All responses of one group
//! commit therefore share one wake-up and one system call.
//!
//! Deadlines need no timer per request, because the core's watchdog checks all connections periodically
//! ([`Connection::overdue`]).

pub(crate) mod accept;
pub(crate) mod reader;
pub(crate) mod tls;
pub(crate) mod watchdog;
pub(crate) mod writer;

use std::cell::{Cell, OnceCell, RefCell};
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use pyralog_links::Links;
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::net::PeerKey;
use pyralog_runtime::net::outbox::{Outbox, OutboxChunk};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::Relay;
use pyralog_wire::message::{Hello, Welcome};
use pyralog_wire::server::{
    RequestToken, ServerConfig as ProtocolConfig, ServerConnection, ServerStep,
};
use pyralog_wire::{ErrorCode, ErrorReply, Kind};

use crate::access::Principal;
use crate::admission::BudgetReservation;
use crate::config::ServerLimits;
use crate::limits::SEND_STALL_MAX;
use crate::service::{Caller, CallerCapacity, CoreReply, Outcome, Payload};
use crate::shard::Shard;

/// The closing state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseState {
    /// The connection is open.
    Open,
    /// The connection closes once all outstanding responses are sent.
    Draining,
    /// The connection closes immediately.
    Aborted,
}

/// The kind of peer that a listener and its connections serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// Clients of the native protocol.
    Clients,
    /// Other nodes of the cluster.
    Nodes,
    /// Kafka clients, whose connections are handled in [`crate::protocols::kafka`].
    Kafka,
    /// Redis clients, whose connections are handled in [`crate::protocols::redis`].
    Redis,
}

/// A connection on the core that accepted it.
#[derive(Debug)]
pub(crate) struct Connection {
    peer: Option<SocketAddr>,
    port: ListenerKind,
    pub(crate) principal: Rc<Principal>,
    /// The key with which the peer node authenticated, and the `Links` that can check whether this key belongs to a
    /// member.
    node: OnceCell<(Links, PeerKey)>,
    /// Set once the peer node has requested that this node relay the peer's requests to a third node.
    pub(crate) relay: Cell<Option<Relay>>,
    protocol: RefCell<Protocol>,
    /// Notified when there is data to send, or when the connection ends.
    outgoing: Event,
    /// Notified when a request is completed or data is sent, which may free credit or outbox room.
    capacity_freed: Event,
    /// Notified when `end` or `shrink` has changed.
    wake: Event,
    end: Cell<CloseState>,
    /// The newest protocol version that the peer supports.
    protocol_max: Cell<u16>,
    accepted: Monotonic,
    received: Cell<Monotonic>,
    frame_since: Cell<Option<Monotonic>>,
    sending_since: Cell<Option<Monotonic>>,
    grown: Cell<bool>,
    shrink: Cell<bool>,
}

#[derive(Debug)]
struct Protocol {
    machine: ServerConnection,
    outbox: Outbox<BudgetReservation>,
}

/// The deadline that a connection has missed, which determines the error sent to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissedDeadline {
    /// No complete `Hello` arrived in time.
    Handshake,
    /// A frame was started but not completed in time.
    Frame,
    /// The client sent nothing for too long, and no request is in flight.
    Idle,
    /// The client has stopped reading its responses.
    Stalled,
}

impl Connection {
    pub(crate) fn new(
        peer: Option<SocketAddr>,
        port: ListenerKind,
        config: ProtocolConfig,
    ) -> Self {
        let now = time::now();
        let machine = ServerConnection::new(config);
        Self {
            peer,
            port,
            principal: Principal::new("native", peer),
            node: OnceCell::new(),
            relay: Cell::new(None),
            protocol: RefCell::new(Protocol { machine, outbox: Outbox::default() }),
            outgoing: Event::new(),
            capacity_freed: Event::new(),
            wake: Event::new(),
            end: Cell::new(CloseState::Open),
            protocol_max: Cell::new(0),
            accepted: now,
            received: Cell::new(now),
            frame_since: Cell::new(None),
            sending_since: Cell::new(None),
            grown: Cell::new(false),
            shrink: Cell::new(false),
        }
    }

    pub(crate) fn port(&self) -> ListenerKind {
        self.port
    }

    /// Records the key with which the peer node authenticated.
    pub(crate) fn set_peer_key(&self, links: &Links, key: PeerKey) {
        let proven = self.node.set((links.clone(), key));
        assert!(proven.is_ok(), "a connection is authenticated only once");
    }

    /// Returns whether the peer may send this kind of request. On the inter-node port, non-members may only ping and
    /// request to join.
    pub(crate) fn allows_request(&self, kind: Kind) -> bool {
        self.port == ListenerKind::Clients
            || matches!(kind, Kind::Ping | Kind::JoinCluster)
            || self.is_member()
    }

    /// Returns whether the peer is a member of the cluster. The result may change, because members are added and
    /// removed.
    fn is_member(&self) -> bool {
        self.node.get().is_some_and(|(links, key)| links.is_member_key(*key))
    }

    /// Returns whether another node uses this connection to forward the requests of its clients. That node has already
    /// authorized them.
    fn is_proxy(&self) -> bool {
        self.relay.get() == Some(Relay { to: None })
    }

    /// Returns the error for a client that is not logged in to a server with accounts.
    pub(crate) fn needs_login(&self, shard: &Shard) -> Option<ErrorReply> {
        (!self.is_member()).then(|| self.principal.rights(shard).err()).flatten()
    }

    /// Returns an error if the client is still not logged in after the handshake timeout.
    pub(crate) fn is_late_for_login(&self, shard: &Shard, now: Monotonic) -> Option<ErrorReply> {
        let since = self.accepted.max(shard.access.open_until.get());
        let is_late = now.since(since) > shard.config.limits.handshake_timeout;
        (is_late && self.port == ListenerKind::Clients).then(|| self.needs_login(shard)).flatten()
    }

    /// Returns the client's address for log messages.
    pub(crate) fn peer(&self) -> String {
        self.peer.map_or_else(|| "a client".to_string(), |peer| peer.to_string())
    }

    /// Feeds received bytes to the protocol state machine.
    pub(crate) fn receive<'b>(&self, bytes: &'b [u8]) -> ServerStep<'b> {
        self.step(|protocol| protocol.machine.receive(bytes, protocol.outbox.tail()))
    }

    /// Feeds only the header and the body of a frame to the protocol state machine. The payload will be discarded.
    pub(crate) fn receive_head<'b>(&self, bytes: &'b [u8]) -> ServerStep<'b> {
        self.step(|protocol| protocol.machine.receive_head(bytes, protocol.outbox.tail()))
    }

    fn step<'b>(&self, step: impl FnOnce(&mut Protocol) -> ServerStep<'b>) -> ServerStep<'b> {
        let mut protocol = self.protocol.borrow_mut();
        let before = protocol.machine.outbox_bytes();
        let step = step(&mut protocol);
        let answered = protocol.machine.outbox_bytes() > before;
        drop(protocol);
        if answered {
            self.outgoing.notify_all();
        }
        step
    }

    /// Responds to the `Hello`.
    pub(crate) fn welcome(&self, hello: &Hello, welcome: Welcome) {
        self.protocol_max.set(hello.protocol_max);
        let mut protocol = self.protocol.borrow_mut();
        let Protocol { machine, outbox } = &mut *protocol;
        machine.welcome(welcome, outbox.tail());
        drop(protocol);
        self.outgoing.notify_all();
    }

    /// Sends an error to the client and then closes the connection.
    pub(crate) fn fail(&self, error: &ErrorReply) {
        let mut protocol = self.protocol.borrow_mut();
        let Protocol { machine, outbox } = &mut *protocol;
        machine.fail(error, outbox.tail());
        drop(protocol);
        self.finish();
    }

    /// Rejects new requests from now on. Requests in flight still get their responses.
    pub(crate) fn drain(&self) {
        self.protocol.borrow_mut().machine.drain();
    }

    /// Closes the connection once all outstanding responses are sent.
    pub(crate) fn finish(&self) {
        if self.end.get() == CloseState::Open {
            self.end.set(CloseState::Draining);
        }
        self.wake_all();
    }

    /// Closes the connection immediately.
    pub(crate) fn close_immediately(&self) {
        self.end.set(CloseState::Aborted);
        self.protocol.borrow_mut().outbox.clear();
        self.wake_all();
    }

    fn wake_all(&self) {
        self.outgoing.notify_all();
        self.capacity_freed.notify_all();
        self.wake.notify_all();
    }

    pub(crate) fn end(&self) -> CloseState {
        self.end.get()
    }

    /// Returns whether the writer has nothing left to do.
    pub(crate) fn is_over(&self) -> bool {
        match self.end.get() {
            CloseState::Open => false,
            CloseState::Draining => self.protocol.borrow().machine.is_drained(),
            CloseState::Aborted => true,
        }
    }

    pub(crate) fn may_read(&self) -> bool {
        self.protocol.borrow().machine.may_read()
    }

    pub(crate) fn relief(&self) -> Listener {
        self.capacity_freed.listen()
    }

    pub(crate) fn nudged(&self) -> Listener {
        self.wake.listen()
    }

    pub(crate) fn outgoing(&self) -> Listener {
        self.outgoing.listen()
    }

    /// Moves the next pieces to send into `pieces`.
    pub(crate) fn take_pieces(&self, pieces: &mut Vec<OutboxChunk<BudgetReservation>>) {
        self.protocol.borrow_mut().outbox.take(pieces);
    }

    /// Recycles the outbox pieces that were sent: keeps their buffers for later responses, and returns their memory
    /// budget to the core. Returns whether any budget was released.
    pub(crate) fn recycle(&self, pieces: &mut Vec<OutboxChunk<BudgetReservation>>) -> bool {
        let mut protocol = self.protocol.borrow_mut();
        let mut released = false;
        for piece in pieces.drain(..) {
            match piece {
                OutboxChunk::Bytes(bytes) => protocol.outbox.recycle(bytes),
                OutboxChunk::Records(_) | OutboxChunk::Lent(_) => {}
                OutboxChunk::Release(_) => released = true,
            }
        }
        released
    }

    /// Records when the writer's current write began, or `None` if it has nothing to write.
    pub(crate) fn set_sending(&self, since: Option<Monotonic>) {
        self.sending_since.set(since);
    }

    /// Records that the socket has accepted `bytes` bytes.
    pub(crate) fn sent(&self, bytes: usize) {
        self.protocol.borrow_mut().machine.flushed(bytes as u64);
        self.capacity_freed.notify_all();
    }

    /// Records that bytes arrived from the client.
    pub(crate) fn note_received(&self, now: Monotonic) {
        self.received.set(now);
    }

    /// Records whether the receive buffer holds an incomplete frame.
    pub(crate) fn note_partial(&self, partial: bool) {
        match (partial, self.frame_since.get()) {
            (true, None) => self.frame_since.set(Some(self.received.get())),
            (false, Some(_)) => self.frame_since.set(None),
            _ => {}
        }
    }

    pub(crate) fn note_grown(&self, grown: bool) {
        self.grown.set(grown);
    }

    /// Returns whether the watchdog has flagged this idle connection's receive buffer for shrinking, and clears the
    /// flag.
    pub(crate) fn take_shrink(&self) -> bool {
        self.shrink.replace(false)
    }

    /// Returns the deadline that the connection has missed, if any.
    pub(crate) fn overdue(&self, now: Monotonic, limits: &ServerLimits) -> Option<MissedDeadline> {
        let protocol = self.protocol.borrow();
        let past = |since: Monotonic, most: Duration| now.since(since) > most;
        if self.sending_since.get().is_some_and(|since| past(since, SEND_STALL_MAX)) {
            return Some(MissedDeadline::Stalled);
        }
        if !protocol.machine.is_open() {
            return past(self.accepted, limits.handshake_timeout)
                .then_some(MissedDeadline::Handshake);
        }
        // A frame that waits for credit does not time out, because the server is delaying it, not the client.
        let reading = protocol.machine.may_read();
        if reading && self.frame_since.get().is_some_and(|since| past(since, limits.frame_timeout))
        {
            return Some(MissedDeadline::Frame);
        }
        let idle = protocol.machine.is_drained() && past(self.received.get(), limits.idle_timeout);
        idle.then_some(MissedDeadline::Idle)
    }

    /// If the connection has been idle for `silence`, requests that its enlarged receive buffer be shrunk.
    pub(crate) fn shrink_if_idle(&self, now: Monotonic, silence: Duration) {
        if self.grown.get() && now.since(self.received.get()) > silence {
            self.shrink.set(true);
            self.wake.notify_all();
        }
    }
}

impl Caller for Connection {
    /// Encodes the response into the outbox. The response's memory budget is released once the socket has accepted the
    /// response. Does nothing if the connection has failed in the meantime.
    fn answer(&self, _shard: &Shard, number: u64, outcome: Outcome) {
        let token = RequestToken::new(number);
        let mut protocol = self.protocol.borrow_mut();
        let Protocol { machine, outbox } = &mut *protocol;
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
        drop(protocol);
        self.outgoing.notify_all();
        self.capacity_freed.notify_all();
    }

    fn keep_room(&self, number: u64, bytes: u32) -> CallerCapacity {
        let token = RequestToken::new(number);
        match self.protocol.borrow_mut().machine.reserve_reply(token, bytes) {
            Ok(true) => CallerCapacity::Reserved,
            Ok(false) if self.end.get() != CloseState::Aborted => {
                CallerCapacity::Full(self.relief())
            }
            Ok(false) | Err(_) => CallerCapacity::Closed,
        }
    }

    fn visitor(&self) -> Option<&Rc<Principal>> {
        (!self.is_proxy() || !self.is_member()).then_some(&self.principal)
    }

    fn is_node(&self) -> bool {
        self.is_member() && !self.is_proxy()
    }

    fn protocol_max(&self) -> Option<u16> {
        Some(self.protocol_max.get())
    }

    fn reads_any_body(&self) -> bool {
        self.is_member()
    }

    /// Returns whether the connection is closing. A client that has closed only its sending direction also counts as
    /// leaving, because it may be gone.
    fn is_leaving(&self) -> bool {
        self.end.get() != CloseState::Open
    }

    fn changed(&self, _shard: &Shard) -> Listener {
        self.nudged()
    }
}

impl MissedDeadline {
    /// Returns the error that is sent to the client.
    pub(crate) fn error(self, limits: &ServerLimits) -> ErrorReply {
        let text = match self {
            Self::Handshake => {
                format!("no complete Hello was received within {:?}", limits.handshake_timeout)
            }
            Self::Frame => format!("a frame was not complete within {:?}", limits.frame_timeout),
            Self::Idle => {
                format!("the client sent nothing for {:?}: ping when idle", limits.idle_timeout)
            }
            Self::Stalled => format!("the client read no response for {SEND_STALL_MAX:?}"),
        };
        ErrorReply::new(ErrorCode::TimedOut, text)
    }
}

/// Runs `future` to completion, or drops it and returns `None` if `interrupt` fires first.
pub(crate) async fn run_until_interrupted<F: Future>(
    interrupt: Listener,
    future: F,
) -> Option<F::Output> {
    let (mut interrupt, mut future) = (pin!(interrupt), pin!(future));
    poll_fn(|context| {
        if let Poll::Ready(output) = future.as_mut().poll(context) {
            return Poll::Ready(Some(output));
        }
        interrupt.as_mut().poll(context).map(|()| None)
    })
    .await
}

#[cfg(test)]
mod tests;
