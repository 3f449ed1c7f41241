//! Connections of a core to the other nodes of its cluster, over the client's protocol.
//!
//! A core has its own links, made when they are needed: one for each core of another node that it talks to and for each
//! [`Purpose`], so that replicated bytes never change cores, and a hundred readers that wait for new records, or a disk that holds
//! up replicas, never delay a vote.
//!
//! ```text
//! call -> Link::waiting -> (credit) -> outbox -> socket -> reply -> caller
//! ```
//!
//! The credit that the other node grants bounds what is on its way. The rest waits with its callers and is forgotten with them. A link
//! that breaks fails its calls, and the next call dials again. If only the path between two nodes is broken, their links lead through
//! a third one: see [`route`].

mod dial;
mod health;
mod link;
mod route;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
pub(crate) use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::{Event, Listener, Turns};
use pyralog_runtime::file::blocking;
use pyralog_runtime::net::{NodeIdentity, PeerKey};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoErrorKind, rng, spawn};
use pyralog_wire::message::{Beat, ClusterHealth, Ping};
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Request, Response};

use self::dial::DialError;
pub(crate) use self::dial::identify;
use self::link::Link;
use crate::data_dir::membership;
use crate::data_dir::{DataDirError, failed};
use crate::limits::REDIAL_PAUSE;
use crate::ownership::CATALOG_SHARD;
use crate::service::{Subject, busy};

/// What only a process of a node that belongs to a cluster has.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    /// A random number of the process.
    pub(crate) life: u64,
    /// What it proves to other nodes that it is itself.
    pub(crate) identity: NodeIdentity,
    /// The port on which it listens for other nodes if any will do: that of before, if it is free.
    pub(crate) port: u16,
}

impl Member {
    /// Draws the life, and opens the key in the data directory of a node, or makes it. Blocks.
    pub(crate) fn open(data: &Path) -> Result<Self, DataDirError> {
        let folder = membership::folder(data);
        let path = folder.join("key");
        let opened = match NodeIdentity::open(&path) {
            Err(error) if error.kind() == IoErrorKind::NotFound => {
                blocking::create_dir_all(&folder).map_err(|source| failed(&folder, source))?;
                NodeIdentity::create(&path)
            }
            opened => opened,
        };
        match opened {
            Ok(identity) => Ok(Self { life: rng::entropy_u64(), identity, port: 0 }),
            Err(error) => Err(DataDirError::Key { path, problem: error.to_string() }),
        }
    }
}

/// This node, as its links introduce it.
#[derive(Debug, Clone)]
pub(crate) struct LocalNode {
    pub(crate) node: NodeId,
    pub(crate) cluster: u64,
    pub(crate) member: Member,
    /// The core that the links belong to.
    pub(crate) shard: usize,
}

/// Where another node listens for nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeAddress {
    pub(crate) node: NodeId,
    /// Host and port.
    pub(crate) address: String,
    /// What it proves.
    pub(crate) key: PeerKey,
}

/// The answer of another node.
#[derive(Debug)]
pub(crate) struct LinkReply {
    pub(crate) response: Response,
    pub(crate) payload: Bytes,
}

/// Why another node did not answer as asked.
#[derive(Debug, Clone)]
pub(crate) enum LinkError {
    /// The node cannot be reached. Nothing was sent.
    Unreachable(String),
    /// The connection broke. The request may have been carried out.
    Lost(String),
    /// The node refused the request.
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

impl From<LinkError> for ErrorReply {
    /// What a client is told whose request was forwarded.
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Unreachable(problem) => busy(&problem),
            LinkError::Lost(problem) => Self::new(ErrorCode::DeadlineExceeded, problem),
            LinkError::Refused(error) => error,
        }
    }
}

/// What a link is for. Requests of one never wait for those of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// Signs of life and agreement.
    Control,
    /// Records for replicas.
    Replicas,
    /// Requests of clients, and what replicas read of each other beside.
    Clients,
    /// Requests of clients that the other node routes for this one.
    Proxy,
}

impl Purpose {
    fn of(kind: Kind) -> Self {
        match kind {
            Kind::FollowLeader
            | Kind::Replicate
            | Kind::CommitRecords
            | Kind::KeepCheckpoint
            | Kind::CopyTree => Self::Replicas,
            Kind::ReadReplica => Self::Clients,
            kind if kind.is_for_nodes() || matches!(kind, Kind::Ping | Kind::DescribeHealth) => {
                Self::Control
            }
            _ => Self::Clients,
        }
    }
}

/// The links of a core. Clones are the same.
#[derive(Debug, Clone)]
pub(crate) struct Links(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    me: LocalNode,
    beat: Duration,
    silence: Duration,
    peers: RefCell<BTreeMap<NodeId, Rc<Peer>>>,
    health_changed: Event,
    /// Another node has taken this one for a stranger.
    doubted: Event,
    /// A node has called that is none of the members.
    strange: Event,
}

/// Another node.
#[derive(Debug)]
struct Peer {
    node: NodeId,
    address: RefCell<String>,
    key: Cell<PeerKey>,
    /// How many cores it has; 0 until it has said so.
    shards: Cell<usize>,
    /// Keeps calls in order while they wait for the number of cores.
    routing: Turns,
    /// By purpose and core there.
    links: RefCell<BTreeMap<(Purpose, usize), Rc<Link>>>,
    /// A link that had been open has ended.
    link_ended: Event,
    health: Cell<Health>,
    /// Shard 0 only: when it last responded to a heartbeat, and what it reported. An older release reports nothing.
    heard: Cell<Monotonic>,
    report: RefCell<Option<Rc<ClusterHealth>>>,
    /// The member that relays its links, if the direct path is broken.
    relay: Cell<Option<NodeId>>,
    rerouted: Event,
    redial: Cell<Redial>,
    /// The error of the link that ended last. Calls get it until the node may be dialled again.
    last_error: RefCell<String>,
    /// False once it is no member of the cluster any more.
    is_member: Cell<bool>,
}

/// When a node may be dialled again.
#[derive(Debug, Clone, Copy, Default)]
struct Redial {
    pause: Duration,
    after: Monotonic,
}

impl Links {
    /// The links of a core without any node to talk to.
    pub(crate) fn new(me: LocalNode, beat: Duration, silence: Duration) -> Self {
        let [health_changed, doubted, strange] = [(); 3].map(|()| Event::new());
        let peers = RefCell::default();
        Self(Rc::new(Shared { me, beat, silence, peers, health_changed, doubted, strange }))
    }

    /// The sign of life of this node.
    pub(crate) fn beat(&self) -> Beat {
        Beat { node: self.0.me.node.get(), life: self.0.me.member.life }
    }

    /// The port on which this node listens for others if any will do; 0 for any.
    pub(crate) fn port(&self) -> u16 {
        self.0.me.member.port
    }

    /// What this node proves to others.
    pub(crate) fn identity(&self) -> &NodeIdentity {
        &self.0.me.member.identity
    }

    /// Whether the key is that of another member.
    pub(crate) fn knows(&self, key: PeerKey) -> bool {
        let is_known = self.0.peers.borrow().values().any(|peer| peer.key.get() == key);
        if !is_known {
            self.0.strange.notify_all();
        }
        is_known
    }

    /// Resolves when a node has called that is none of the members, as far as this one knows.
    pub(crate) fn strange(&self) -> Listener {
        self.0.strange.listen()
    }

    /// These are the members of the cluster now, and any of them may be back. Calls to others fail. On shard 0 this begins to watch
    /// over new ones.
    pub(crate) fn learn(&self, nodes: Vec<NodeAddress>) {
        let mut before = self.0.peers.take();
        let mut peers = BTreeMap::new();
        for NodeAddress { node, address, key } in nodes {
            if node == self.0.me.node {
                continue;
            }
            let peer = before.remove(&node).unwrap_or_else(|| self.meet(node, key));
            peer.address.replace(address);
            peer.key.set(key);
            peer.redial.take();
            peers.insert(node, peer);
        }
        self.0.peers.replace(peers);
        for former in before.into_values() {
            former.is_member.set(false);
            former.links.borrow().values().for_each(|link| link.cut());
        }
    }

    fn meet(&self, node: NodeId, key: PeerKey) -> Rc<Peer> {
        let peer = Rc::new(Peer {
            node,
            address: RefCell::default(),
            key: Cell::new(key),
            shards: Cell::new(0),
            routing: Turns::default(),
            links: RefCell::default(),
            link_ended: Event::new(),
            health: Cell::default(),
            heard: Cell::default(),
            report: RefCell::default(),
            relay: Cell::default(),
            rerouted: Event::new(),
            redial: Cell::default(),
            last_error: RefCell::default(),
            is_member: Cell::new(true),
        });
        if self.0.me.shard == CATALOG_SHARD {
            // Ends when the node is no member any more, or with the core.
            spawn(health::watch(self.clone(), Rc::clone(&peer))).detach();
            spawn(route::maintain(self.clone(), Rc::clone(&peer))).detach();
        }
        peer
    }

    /// Has another node carry out a request, on the core that owns what it is about. Calls for one core are sent in the order in
    /// which they were first polled. A dropped call may be carried out or not.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub(crate) async fn call(
        &self,
        to: NodeId,
        request: Request,
        payload: Vec<Slice>,
    ) -> Result<LinkReply, LinkError> {
        self.call_for(Purpose::of(request.kind()), to, request, payload).await
    }

    /// As [`Links::call`], for an authorized request of a client that the other node routes like one of its own clients.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub(crate) async fn call_proxy(
        &self,
        proxy: NodeId,
        request: Request,
        payload: Vec<Slice>,
    ) -> Result<LinkReply, LinkError> {
        self.call_for(Purpose::Proxy, proxy, request, payload).await
    }

    async fn call_for(
        &self,
        purpose: Purpose,
        to: NodeId,
        request: Request,
        payload: Vec<Slice>,
    ) -> Result<LinkReply, LinkError> {
        let Some(peer) = self.peer(to) else {
            return Err(LinkError::Unreachable(format!("node {to} is no member of the cluster")));
        };
        let turn = peer.routing.take().await;
        if peer.shards.get() == 0 {
            let link = self.link(&peer, (Purpose::Control, CATALOG_SHARD))?;
            link.call(Ping { token: 0 }.into(), Vec::new()).await?;
        }
        let owner = Subject::of(&request).owner(peer.shards.get()).unwrap_or(CATALOG_SHARD);
        let link = self.link(&peer, (purpose, owner))?;
        drop(turn); // The call is queued before another task runs.
        let reply = link.call(request, payload).await;
        if reply.is_ok() {
            peer.redial.take();
        }
        reply
    }

    fn peer(&self, node: NodeId) -> Option<Rc<Peer>> {
        self.0.peers.borrow().get(&node).cloned()
    }

    /// Returns how many cores another node has; 0 before it has responded.
    pub(crate) fn shards_of(&self, node: NodeId) -> usize {
        self.peer(node).map_or(0, |peer| peer.shards.get())
    }

    /// Returns what a node reported in its last heartbeat, while it responds. For shard 0.
    pub(crate) fn report(&self, node: NodeId) -> Option<Rc<ClusterHealth>> {
        let peer = self.peer(node).filter(|peer| matches!(peer.health.get(), Health::Alive { .. }));
        peer?.report.borrow().clone()
    }

    /// Returns the member through which this core reaches a node, unless it does so directly.
    pub(crate) fn relay_of(&self, node: NodeId) -> Option<NodeId> {
        self.peer(node)?.relay.get()
    }

    /// Reaches a node through `relay` from now on, or directly. Shard 0 decides that for all cores.
    pub(crate) fn set_relay(&self, node: NodeId, relay: Option<NodeId>) {
        if let Some(peer) = self.peer(node)
            && peer.relay.replace(relay) != relay
        {
            peer.redial.take();
            peer.rerouted.notify_all();
            self.0.health_changed.notify_all();
        }
    }

    /// Ends the idle links to a node. If its machine has restarted, the next call over one would fail with an unknown outcome.
    pub(crate) fn close_idle(&self, node: NodeId) {
        if let Some(peer) = self.peer(node) {
            peer.links.borrow().values().filter(|link| link.is_idle()).for_each(|link| link.cut());
        }
    }

    /// What shard 0 knows about the process of another node.
    pub(crate) fn health(&self, node: NodeId) -> Health {
        self.0.peers.borrow().get(&node).map_or(Health::Unknown, |peer| peer.health.get())
    }

    /// Resolves when the health of a node has changed.
    pub(crate) fn health_changed(&self) -> Listener {
        self.0.health_changed.listen()
    }

    /// Resolves when another member has taken this node for a stranger: that one is behind, or this node was removed.
    pub(crate) fn doubted(&self) -> Listener {
        self.0.doubted.listen()
    }

    fn set_health(&self, peer: &Peer, health: Health) {
        if peer.health.replace(health) != health {
            tracing::info!(node = %peer.node, ?health, "health of another node");
            self.0.health_changed.notify_all();
        }
    }

    /// The link to a core of another node, which is dialled if there is none.
    fn link(&self, peer: &Rc<Peer>, key: (Purpose, usize)) -> Result<Rc<Link>, LinkError> {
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

    /// The life of a link: dials, carries calls until the connection ends, and fails those that are left.
    async fn run(self, peer: Rc<Peer>, key: (Purpose, usize), link: Rc<Link>) {
        let (relay, mut was_open) = (peer.relay.get(), false);
        let carrying = async {
            let dialling = route::connect(&self, &peer, relay, key);
            let dialled = time::timeout(self.0.silence, Box::pin(dialling)).await;
            match dialled.unwrap_or_else(|_elapsed| Err(DialError::new("it does not answer"))) {
                Ok((machine, stream)) => {
                    was_open = true;
                    link.serve(machine, stream, self.0.silence).await
                }
                Err(error) => {
                    if error.is_refused && self.0.me.shard == CATALOG_SHARD {
                        self.set_health(&peer, Health::Gone);
                    }
                    error.problem
                }
            }
        };
        let outdated = route::until_outdated(&self, &peer, relay, &link);
        let (problem, is_rerouted) = match select(pin!(carrying), pin!(outdated)).await {
            Either::Left((problem, _)) => (problem, false),
            Either::Right(_) => ("the route to it has changed".to_owned(), true),
        };
        tracing::debug!(node = %peer.node, purpose = ?key.0, shard = key.1, problem, "a link ended");
        peer.links.borrow_mut().remove(&key);
        let is_well = link.has_answered() || is_rerouted;
        peer.pause(if is_well { Duration::ZERO } else { self.0.beat / 2 });
        let error = format!("node {} cannot be reached: {problem}", peer.node);
        link.end(&error);
        peer.last_error.replace(error);
        if was_open || is_rerouted {
            peer.link_ended.notify_all();
        }
    }
}

impl Peer {
    /// Does not dial again for a while: longer each time, up to `most`.
    fn pause(&self, most: Duration) {
        let pause = (self.redial.get().pause * 2).max(REDIAL_PAUSE).min(most);
        self.redial.set(Redial { pause, after: time::now() + pause });
    }
}

#[cfg(test)]
mod tests;
