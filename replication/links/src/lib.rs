//! A core's connections to the other nodes of its cluster. They use the native client protocol.
//!
//! Each core opens its own links on demand: one link for each combination of remote core and kind of traffic. As a
//! result, replicated bytes never cross cores. Also, a Raft vote is never delayed by a hundred readers that wait for
//! new records, or by replication to a stalled disk.
//!
//! ```text
//! call -> Link::waiting -> (credit) -> outbox -> socket -> reply -> caller
//! ```
//!
//! The credit that the other node grants limits the number of calls in flight. Further calls wait in a queue, and a
//! queued call is discarded if its caller is dropped. A broken link fails its calls, and the next call reconnects. If
//! only the network path between two nodes is broken, their links go through a third node.

#![forbid(unsafe_code)]

mod dial;
mod health;
pub mod limits;
mod link;
mod route;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use pyralog_log::backoff::Backoff;
pub use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::{Event, FairLock, Listener};
use pyralog_runtime::net::{NodeIdentity, PeerKey};
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::ErrorCode;
use pyralog_wire::error::busy;
use pyralog_wire::message::{ClusterHealth, Ping};
use pyralog_wire::{ErrorReply, Kind, Request, Response};

use self::dial::DialError;
pub use self::dial::identify;
use self::link::Link;
use crate::limits::REDIAL_PAUSE;

/// The core of each node that exchanges heartbeats, and executes the requests that no particular core owns.
pub const CONTROL_SHARD: usize = 0;

/// The per-process state that only a cluster member has.
#[derive(Debug, Clone)]
pub struct MemberProcess {
    /// The incarnation: a random number that identifies this run of the process.
    pub incarnation: u64,
    /// The key pair with which the node authenticates to other nodes.
    pub identity: NodeIdentity,
    /// The inter-node port to use if the configured port is 0. This is the port that the node used before, if that port
    /// is still free.
    pub port: u16,
}

/// The identity with which this node's links introduce themselves.
#[derive(Debug, Clone)]
pub struct LocalNode {
    /// The id of this node.
    pub node: NodeId,
    /// The id of the cluster.
    pub cluster: u64,
    /// The incarnation and the key of this process.
    pub member: MemberProcess,
    /// Given a request and a node's number of cores, returns the core that executes the request, or `None` if any core
    /// can.
    pub owner_of: fn(&Request, usize) -> Option<usize>,
    /// The core that the links belong to.
    pub shard: usize,
}

/// The inter-node address and the key of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddress {
    /// The id of the node.
    pub node: NodeId,
    /// The host and port.
    pub address: String,
    /// The public key with which the node authenticates.
    pub key: PeerKey,
}

/// A response from another node.
#[derive(Debug)]
pub struct LinkReply {
    /// The decoded response.
    pub response: Response,
    /// The bytes that follow the response, such as records.
    pub payload: Bytes,
}

/// The reason why a call to another node failed.
#[derive(Debug, Clone)]
pub enum LinkError {
    /// The node cannot be reached. Nothing was sent.
    Unreachable(String),
    /// The connection broke. The request may have been executed.
    Lost(String),
    /// The node rejected the request.
    Refused(ErrorReply),
}

impl fmt::Display for LinkError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(problem) | Self::Lost(problem) => formatter.write_str(problem),
            Self::Refused(error) => error.fmt(formatter),
        }
    }
}

/// Converts the failure of a forwarded request into the error for its client.
impl From<LinkError> for ErrorReply {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Unreachable(problem) => busy(&problem),
            LinkError::Lost(problem) => Self::new(ErrorCode::DeadlineExceeded, problem),
            // This node was removed, or the other node does not know it yet. The client can use another node.
            LinkError::Refused(error) if error.is(ErrorCode::NodesOnly) => {
                ErrorCode::NotOwner.into()
            }
            LinkError::Refused(error) => error,
        }
    }
}

/// The kind of traffic on a link. Requests of one kind never wait for those of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LinkPurpose {
    /// Heartbeats and consensus.
    Control,
    /// Records that are sent to replicas.
    Replicas,
    /// Requests to forward records along a chain. They wait for records, so they must not use up the credit of the link
    /// that carries those records.
    Chain,
    /// Forwarded client requests, and reads between replicas.
    Clients,
    /// Client requests that this node passes on unrouted. The other node routes them on this node's behalf.
    Proxy,
}

impl LinkPurpose {
    fn of(kind: Kind) -> Self {
        match kind {
            Kind::FollowLeader
            | Kind::Replicate
            | Kind::CommitRecords
            | Kind::KeepCheckpoint
            | Kind::CopyTree => Self::Replicas,
            Kind::ForwardRecords => Self::Chain,
            Kind::ReadReplica | Kind::ProbeReplica => Self::Clients,
            kind if kind.is_for_nodes() || matches!(kind, Kind::Ping | Kind::DescribeHealth) => {
                Self::Control
            }
            _ => Self::Clients,
        }
    }
}

/// The links of a core. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Links(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    local: LocalNode,
    heartbeat_interval: Duration,
    failure_timeout: Duration,
    peers: RefCell<BTreeMap<NodeId, Rc<Peer>>>,
    health_changed: Event,
    /// Notified when another node does not recognize this node as a member.
    not_recognized: Event,
    /// Notified when a node that is not a known member has connected.
    unknown_peer: Event,
}

/// The connection state of another node.
#[derive(Debug)]
struct Peer {
    node: NodeId,
    address: RefCell<String>,
    key: Cell<PeerKey>,
    /// The node's number of cores, or 0 until it has reported it.
    shards: Cell<usize>,
    /// Keeps calls in order while they wait for the node to report its number of cores.
    routing: FairLock,
    /// The links, by purpose and remote core.
    links: RefCell<BTreeMap<(LinkPurpose, usize), Rc<Link>>>,
    /// Notified when a link that was open has ended.
    link_ended: Event,
    health: Cell<Health>,
    /// The time of the node's last heartbeat response. Set only on shard 0. `report` holds the health report from that
    /// response.
    last_heartbeat: Cell<Monotonic>,
    report: RefCell<Option<Rc<ClusterHealth>>>,
    /// The member that relays the links to this node, if the direct path is broken.
    relay: Cell<Option<NodeId>>,
    rerouted: Event,
    redial: Cell<Redial>,
    /// The error of the link that ended last. Calls fail with it until the reconnect backoff expires.
    last_error: RefCell<String>,
    /// False once the node is no longer a member of the cluster.
    is_member: Cell<bool>,
}

/// The reconnect backoff for a node.
#[derive(Debug, Clone, Copy, Default)]
struct Redial {
    failures: u32,
    after: Monotonic,
}

impl Links {
    /// Creates the links of a core, initially without any peer.
    #[must_use]
    pub fn new(local: LocalNode, heartbeat_interval: Duration, failure_timeout: Duration) -> Self {
        let [health_changed, not_recognized, unknown_peer] = [(); 3].map(|()| Event::new());
        let peers = RefCell::default();
        Self(Rc::new(Shared {
            local,
            heartbeat_interval,
            failure_timeout,
            peers,
            health_changed,
            not_recognized,
            unknown_peer,
        }))
    }

    /// Returns the inter-node port to use if the configured port is 0. A result of 0 means any free port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.0.local.member.port
    }

    /// Returns the key pair with which this node authenticates.
    #[must_use]
    pub fn identity(&self) -> &NodeIdentity {
        &self.0.local.member.identity
    }

    /// Returns whether the key belongs to another member.
    #[must_use]
    pub fn is_member_key(&self, key: PeerKey) -> bool {
        let is_known = self.0.peers.borrow().values().any(|peer| peer.key.get() == key);
        if !is_known {
            self.0.unknown_peer.notify_all();
        }
        is_known
    }

    /// Resolves when a node has connected that this node does not know as a member.
    pub fn unknown_peer_connected(&self) -> Listener {
        self.0.unknown_peer.listen()
    }

    /// Replaces the set of members and resets their reconnect backoff. Calls to nodes outside the set fail. On shard 0
    /// this also starts monitoring new members.
    pub fn set_members(&self, nodes: Vec<NodeAddress>) {
        let mut before = self.0.peers.take();
        let mut peers = BTreeMap::new();
        for NodeAddress { node, address, key } in nodes {
            if node == self.0.local.node {
                continue;
            }
            let peer = before.remove(&node).unwrap_or_else(|| self.add_peer(node, key));
            peer.address.replace(address);
            peer.key.set(key);
            peer.redial.take();
            peers.insert(node, peer);
        }
        self.0.peers.replace(peers);
        for former in before.into_values() {
            former.is_member.set(false);
            former.links.borrow().values().for_each(|link| link.close_connection());
        }
    }

    fn add_peer(&self, node: NodeId, key: PeerKey) -> Rc<Peer> {
        let peer = Rc::new(Peer {
            node,
            address: RefCell::default(),
            key: Cell::new(key),
            shards: Cell::new(0),
            routing: FairLock::default(),
            links: RefCell::default(),
            link_ended: Event::new(),
            health: Cell::default(),
            last_heartbeat: Cell::default(),
            report: RefCell::default(),
            relay: Cell::default(),
            rerouted: Event::new(),
            redial: Cell::default(),
            last_error: RefCell::default(),
            is_member: Cell::new(true),
        });
        if self.0.local.shard == CONTROL_SHARD {
            // These tasks end when the node is no longer a member, or with the core.
            spawn(health::watch(self.clone(), Rc::clone(&peer))).detach();
            spawn(route::maintain(self.clone(), Rc::clone(&peer))).detach();
        }
        peer
    }

    /// Sends a request to another node, to the core that owns the request's subject. Calls to one core are sent in the
    /// order in which they were first polled. A dropped call may or may not be executed.
    ///
    /// # Errors
    /// Returns a [`LinkError`] if the node is unreachable, the connection breaks, or the node rejects the request.
    pub async fn call(
        &self,
        to: NodeId,
        request: Request,
        payload: Vec<Slice>,
    ) -> Result<LinkReply, LinkError> {
        self.call_for(LinkPurpose::of(request.kind()), to, request, payload).await
    }

    /// Sends an authorized client request like [`Links::call`]. The other node routes it like a request of its own
    /// clients.
    ///
    /// # Errors
    /// Returns a [`LinkError`] if the node is unreachable, the connection breaks, or the node rejects the request.
    pub async fn call_proxy(
        &self,
        proxy: NodeId,
        request: Request,
        payload: Vec<Slice>,
    ) -> Result<LinkReply, LinkError> {
        self.call_for(LinkPurpose::Proxy, proxy, request, payload).await
    }

    async fn call_for(
        &self,
        purpose: LinkPurpose,
        to: NodeId,
        request: Request,
        payload: Vec<Slice>,
    ) -> Result<LinkReply, LinkError> {
        let Some(peer) = self.peer(to) else {
            return Err(LinkError::Unreachable(format!(
                "node {to} is not a member of the cluster"
            )));
        };
        let turn = peer.routing.take().await;
        if peer.shards.get() == 0 {
            let link = self.link(&peer, (LinkPurpose::Control, CONTROL_SHARD))?;
            link.call(Ping { token: 0 }.into(), Vec::new()).await?;
        }
        let owner = (self.0.local.owner_of)(&request, peer.shards.get()).unwrap_or(CONTROL_SHARD);
        let link = self.link(&peer, (purpose, owner))?;
        drop(turn); // The call is queued before any other task can run.
        let reply = link.call(request, payload).await;
        if reply.is_ok() {
            peer.redial.take();
        }
        reply
    }

    fn peer(&self, node: NodeId) -> Option<Rc<Peer>> {
        self.0.peers.borrow().get(&node).cloned()
    }

    /// Returns the number of cores of another node, or 0 before it has responded.
    #[must_use]
    pub fn shards_of(&self, node: NodeId) -> usize {
        self.peer(node).map_or(0, |peer| peer.shards.get())
    }

    /// Returns the health report from a node's last heartbeat response, if the node is responsive. Only shard 0 has
    /// these reports.
    #[must_use]
    pub fn report(&self, node: NodeId) -> Option<Rc<ClusterHealth>> {
        let peer = self.peer(node).filter(|peer| matches!(peer.health.get(), Health::Alive { .. }));
        peer?.report.borrow().clone()
    }

    /// Returns the member through which this core reaches a node, or `None` for a direct route.
    #[must_use]
    pub fn relay_of(&self, node: NodeId) -> Option<NodeId> {
        self.peer(node)?.relay.get()
    }

    /// Routes the links to a node through `relay` from now on, or directly with `None`. Shard 0 decides this for all
    /// cores.
    pub fn set_relay(&self, node: NodeId, relay: Option<NodeId>) {
        if let Some(peer) = self.peer(node)
            && peer.relay.replace(relay) != relay
        {
            peer.redial.take();
            peer.rerouted.notify_all();
            self.0.health_changed.notify_all();
        }
    }

    /// Closes the links to a node whose heartbeats have stopped, so that forwarded requests fail now and can go to the
    /// next leader. Replication and consensus continue on links that are in use, because the network may only be
    /// congested. Their idle links are closed, because after a restart of the node's host, the next call over such a
    /// link would fail with an unknown outcome.
    pub fn abandon(&self, node: NodeId) {
        let Some(peer) = self.peer(node) else { return };
        for ((purpose, _), link) in peer.links.borrow().iter() {
            if link.is_idle() || !matches!(purpose, LinkPurpose::Control | LinkPurpose::Replicas) {
                link.close_connection();
            }
        }
    }

    /// Returns the health of another node's process. Only shard 0 tracks it.
    #[must_use]
    pub fn health(&self, node: NodeId) -> Health {
        self.0.peers.borrow().get(&node).map_or(Health::Unknown, |peer| peer.health.get())
    }

    /// Resolves when the health of a node has changed.
    pub fn health_changed(&self) -> Listener {
        self.0.health_changed.listen()
    }

    /// Resolves when another member does not recognize this node. Either that member's state is outdated, or this node
    /// was removed.
    pub fn membership_rejected(&self) -> Listener {
        self.0.not_recognized.listen()
    }

    fn set_health(&self, peer: &Peer, health: Health) {
        if peer.health.replace(health) != health {
            tracing::info!(node = %peer.node, ?health, "the health of another node has changed");
            self.0.health_changed.notify_all();
        }
    }

    /// Returns the link to a core of another node, and starts connecting if there is none.
    fn link(&self, peer: &Rc<Peer>, key: (LinkPurpose, usize)) -> Result<Rc<Link>, LinkError> {
        if let Some(link) = peer.links.borrow().get(&key) {
            return Ok(Rc::clone(link));
        }
        if time::now() < peer.redial.get().after {
            return Err(LinkError::Unreachable(peer.last_error.borrow().clone()));
        }
        let link = Rc::new(Link::default());
        peer.links.borrow_mut().insert(key, Rc::clone(&link));
        // Ends with the link, or with the core.
        spawn(self.clone().run(Rc::clone(peer), key, Rc::clone(&link))).detach();
        Ok(link)
    }

    /// Runs a link: connects, carries calls until the connection ends, and then fails the remaining calls.
    async fn run(self, peer: Rc<Peer>, key: (LinkPurpose, usize), link: Rc<Link>) {
        let (relay, was_open) = (peer.relay.get(), Cell::new(false));
        let carrying = async {
            let dialling = route::connect(&self, &peer, relay, key);
            let dialled = time::timeout(self.0.failure_timeout, Box::pin(dialling)).await;
            match dialled
                .unwrap_or_else(|_elapsed| Err(DialError::new("the node does not respond")))
            {
                Ok((machine, stream)) => {
                    was_open.set(true);
                    link.serve(machine, stream, self.0.failure_timeout).await
                }
                Err(error) => {
                    if error.is_refused && self.0.local.shard == CONTROL_SHARD {
                        self.set_health(&peer, Health::Gone);
                    }
                    error.problem
                }
            }
        };
        let outdated = route::until_outdated(&self, &peer, relay, &link);
        let (carrying, closed) = (pin!(carrying), link.closed());
        let (problem, is_rerouted) = match select(select(carrying, closed), pin!(outdated)).await {
            Either::Left((Either::Left((problem, _)), _)) => (problem, false),
            Either::Left((Either::Right(_), _)) => ("the node does not respond".to_owned(), false),
            Either::Right(_) => ("the route to it has changed".to_owned(), true),
        };
        tracing::debug!(node = %peer.node, purpose = ?key.0, shard = key.1, problem, "a link ended");
        peer.links.borrow_mut().remove(&key);
        let is_well = link.has_answered() || is_rerouted;
        peer.pause(if is_well { Duration::ZERO } else { self.0.heartbeat_interval / 2 });
        let error = format!("node {} cannot be reached: {problem}", peer.node);
        link.end(&error);
        peer.last_error.replace(error);
        if was_open.get() || is_rerouted {
            peer.link_ended.notify_all();
        }
    }
}

impl Peer {
    /// Delays the next connection attempt with exponential backoff, up to `max`. A `max` of zero resets the backoff.
    fn pause(&self, max: Duration) {
        let failures = if max.is_zero() { 0 } else { self.redial.get().failures.saturating_add(1) };
        let pause = Backoff { min: REDIAL_PAUSE, max }.delay_without_jitter(failures);
        self.redial.set(Redial { failures, after: time::now() + pause });
    }
}

#[cfg(test)]
mod tests;
