//! A client connection: the state that all protocols have in common.
//!
//! The [`driver`] runs each connection, and [`Connections`] lists those of a core. Deadlines need no timer per request,
//! because the core's [`watchdog`] checks all connections periodically.

pub(crate) mod accept;
pub(crate) mod driver;
mod error_log_limiter;
mod registry;
mod tls;
pub(crate) mod watchdog;

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use pyralog_links::Links;
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::net::PeerKey;
use pyralog_runtime::net::receive::ReceiveBuffer;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::ErrorReply;

pub(crate) use self::registry::Connections;
use crate::access::Principal;
use crate::shard::Shard;

/// The closing state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseState {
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
    /// Kafka clients.
    Kafka,
    /// Redis clients.
    Redis,
}

/// A connection on the core that accepted it.
#[derive(Debug)]
pub(crate) struct Connection {
    peer: Option<SocketAddr>,
    pub(crate) port: ListenerKind,
    pub(crate) principal: Rc<Principal>,
    /// The key with which the peer node authenticated, and the `Links` that can check whether this key belongs to a
    /// member.
    node: OnceCell<(Links, PeerKey)>,
    /// Notified when there is data to send.
    pub(crate) outgoing: Event,
    /// Notified when `end` or `shrink` has changed.
    wake: Event,
    end: Cell<CloseState>,
    /// The time of the last login check. It is `None` until the TLS handshake is complete or declined.
    login_checked: Cell<Option<Monotonic>>,
    /// The time at which bytes last arrived.
    pub(crate) received: Cell<Monotonic>,
    /// The time at which the current write began.
    pub(crate) sending_since: Cell<Option<Monotonic>>,
    /// Whether the receive buffer holds memory that it should free when the connection is idle.
    pub(crate) grown: Cell<bool>,
    shrink: Cell<bool>,
}

impl Connection {
    pub(crate) fn new(peer: Option<SocketAddr>, port: ListenerKind) -> Self {
        let protocol = match port {
            ListenerKind::Clients | ListenerKind::Nodes => "native",
            ListenerKind::Kafka => "kafka",
            ListenerKind::Redis => "redis",
        };
        Self {
            peer,
            port,
            principal: Principal::new(protocol, peer),
            node: OnceCell::new(),
            outgoing: Event::new(),
            wake: Event::new(),
            end: Cell::new(CloseState::Open),
            login_checked: Cell::new(None),
            received: Cell::new(time::now()),
            sending_since: Cell::new(None),
            grown: Cell::new(false),
            shrink: Cell::new(false),
        }
    }

    /// Records the key with which the peer node authenticated.
    pub(crate) fn set_peer_key(&self, links: &Links, key: PeerKey) {
        let proven = self.node.set((links.clone(), key));
        assert!(proven.is_ok(), "a connection is authenticated only once");
    }

    /// Returns whether the peer is a member of the cluster. The result may change, because members are added and
    /// removed.
    pub(crate) fn is_member(&self) -> bool {
        self.node.get().is_some_and(|(links, key)| links.is_member_key(*key))
    }

    /// Returns the client's address for log messages.
    pub(crate) fn peer(&self) -> String {
        self.peer.map_or_else(|| "a client".to_string(), |peer| peer.to_string())
    }

    /// Returns whether the protocol has started and the connection is not closing.
    pub(crate) fn is_serving(&self) -> bool {
        self.login_checked.get().is_some() && self.is_open()
    }

    /// Checks once per handshake timeout that the client has logged in, and that its login session has not ended.
    pub(crate) fn check_login(&self, shard: &Shard, now: Monotonic) -> Result<(), ErrorReply> {
        let is_due = |checked| now.since(checked) >= shard.core.config.limits.handshake_timeout;
        if !self.login_checked.get().is_some_and(is_due) {
            return Ok(());
        }
        self.login_checked.set(Some(now));
        self.principal.rights(shard).map(drop)
    }

    /// Closes the connection once all outstanding responses are sent.
    pub(crate) fn finish(&self) {
        if self.is_open() {
            self.end.set(CloseState::Draining);
        }
        self.wake.notify_all();
    }

    /// Closes the connection immediately.
    pub(crate) fn close_immediately(&self) {
        self.end.set(CloseState::Aborted);
        self.wake.notify_all();
    }

    pub(crate) fn is_open(&self) -> bool {
        self.end.get() == CloseState::Open
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.end.get() == CloseState::Aborted
    }

    /// Resolves when the connection starts to close, is aborted, or should shrink its receive buffer.
    pub(crate) fn nudged(&self) -> Listener {
        self.wake.listen()
    }

    /// Runs `future` to completion, or returns `None` without polling it again once the connection is aborted.
    pub(crate) fn until_aborted<F: Future>(
        &self,
        mut future: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        let mut nudged = self.nudged();
        poll_fn(move |context| {
            if !self.is_aborted()
                && let Poll::Ready(output) = future.as_mut().poll(context)
            {
                return Poll::Ready(Some(output));
            }
            while Pin::new(&mut nudged).poll(context).is_ready() {
                nudged = self.nudged();
            }
            if self.is_aborted() { Poll::Ready(None) } else { Poll::Pending }
        })
    }

    /// Frees the memory of earlier large frames if they have stopped arriving. Returns whether `input` has shrunk.
    pub(crate) fn shrink_if_due(&self, input: &mut ReceiveBuffer) -> bool {
        let is_due = self.shrink.replace(false) || input.has_small_frames_only();
        let has_shrunk = is_due && input.try_shrink();
        self.grown.update(|grown| grown && !has_shrunk);
        has_shrunk
    }

    /// If the connection has been idle for `silence`, requests that its enlarged receive buffer be shrunk.
    fn shrink_if_idle(&self, now: Monotonic, silence: Duration) {
        if self.grown.get() && now.since(self.received.get()) > silence {
            self.shrink.set(true);
            self.wake.notify_all();
        }
    }
}

/// Runs `future` to completion, or drops it and returns `None` if `interrupt` fires first.
pub(crate) async fn run_until_interrupted<F: Future>(
    interrupt: Listener,
    future: F,
) -> Option<F::Output> {
    let mut interrupt = pin!(interrupt);
    let mut future = pin!(future);
    poll_fn(|context| {
        if let Poll::Ready(output) = future.as_mut().poll(context) {
            return Poll::Ready(Some(output));
        }
        interrupt.as_mut().poll(context).map(|()| None)
    })
    .await
}
