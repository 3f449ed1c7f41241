//! The state that one core owns, and the methods through which its tasks access it.
//!
//! There is one [`Shard`] per core, and only that core's tasks share it. Its fields use interior mutability. They are
//! borrowed briefly, and never across an `await`.

pub(crate) mod in_flight;
pub(crate) mod inbox;
pub(crate) mod message;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use hashbrown::HashMap;
use pyralog_auth::tls::Certificates;
use pyralog_links::{Links, LocalNode, MemberProcess};
use pyralog_log::ids::Timestamp;
use pyralog_log::partition_file::ReadAhead;
use pyralog_log::proof::NodeKey;
use pyralog_log::rate_limit::BackgroundRateLimiter;
use pyralog_log::tier::Tier;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::buffer;
use pyralog_runtime::channel::{Event, Listener, OnceReceiver, OnceSender, Sender, oneshot};
use pyralog_runtime::mesh::{Lanes, SendError};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::slab::GenerationalSlab;
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response};

use crate::access::Access;
use crate::admission::{Budget, BudgetReservation};
use crate::catalog::Catalog;
use crate::catalog::changes::QueuedChange;
use crate::cluster::{Cluster, Directory, PartitionGroups};
use crate::config::ServerConfig;
use crate::connection::{Connections, ListenerKind};
use crate::data_dir::NodeIdentityFile;
use crate::encryption::MasterKeyCache;
use crate::groups::placement::Coordinators;
use crate::limits::{CALL_WAIT, CALLS_IN_FLIGHT_MAX, LEADER_LOOK};
use crate::metrics::{Counter, Metrics, PartitionSnapshot, ShardSnapshot};
use crate::partitions::{OwnedPartition, Partitions};
use crate::sequencers::counters::Counters;
use crate::sequencers::ids::Ids;
use crate::service::threads::ThreadCaller;
use crate::service::{Caller, OtherCore, PendingRequest, busy};
use crate::shard::in_flight::PendingOperation;
use crate::shard::message::{AdvertisedAddresses, Forward, Message, ShardRequest, ShardResponse};
use crate::spaces::Spaces;

/// The lifecycle phase of a core. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The core is opening partitions, and accepts no connections yet.
    Booting,
    /// The core is serving requests.
    Serving,
    /// The core is quiesced: it accepts no connections and reads no new requests.
    Quiesced,
    /// Partitions are being synced and closed, and connections are finishing.
    Draining,
    /// The core has shut down.
    Closed,
}

/// The settings that every core of a node receives at startup.
#[derive(Debug, Clone)]
pub(crate) struct NodeSettings {
    pub(crate) config: ServerConfig,
    pub(crate) identity: NodeIdentityFile,
    /// The key for signing checkpoints. A node that has just joined a cluster fetches it from the cluster instead.
    pub(crate) key: Option<NodeKey>,
    /// The member state, if the node belongs to a cluster.
    pub(crate) member: Option<MemberProcess>,
    pub(crate) certificates: Certificates,
}

/// The state of a core.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) index: usize,
    pub(crate) shards: usize,
    pub(crate) config: Rc<ServerConfig>,
    pub(crate) identity: NodeIdentityFile,
    key: OnceCell<NodeKey>,
    pub(crate) started: Monotonic,
    pub(crate) metrics: Metrics,
    /// The budget for the bytes of requests in flight.
    pub(crate) in_flight: Budget,
    /// The budget for bytes that were acknowledged with `memory` durability but are not written yet. All partitions of
    /// this core share it.
    pub(crate) unwritten: Budget,
    /// The budget for fetched record bytes that are waiting to be sent.
    pub(crate) fetched: Budget,
    /// The part of the `fetched` budget that is used to read ahead for sequential readers.
    pub(crate) ahead: Rc<ReadAhead>,
    pub(crate) catalog: RefCell<Catalog>,
    pub(crate) access: Access,
    pub(crate) masters: MasterKeyCache,
    pub(crate) partitions: Partitions,
    pub(crate) ids: Ids,
    pub(crate) counters: Counters,
    pub(crate) coordinators: Coordinators,
    pub(crate) spaces: Spaces,
    /// Fires when a log is altered, so that housekeeping runs immediately.
    pub(crate) housekeeping_due: Event,
    pub(crate) connections: Connections,
    pub(crate) operations: RefCell<GenerationalSlab<PendingOperation>>,
    /// The addresses on which the node's cores listen.
    pub(crate) listening: RefCell<AdvertisedAddresses>,
    /// This core's connections to other nodes, if the node belongs to a cluster.
    pub(crate) links: Option<Links>,
    /// This core's view of the cluster, if the node belongs to one.
    pub(crate) directory: Option<Directory>,
    /// The Raft groups of this core's partitions. A standalone node has none.
    pub(crate) partition_groups: PartitionGroups,
    /// Shard 0 only: the global Raft group, and the node's health.
    cluster: RefCell<Option<Rc<Cluster>>>,
    /// The rate limiter for all background reads and writes.
    pub(crate) limiter: Rc<BackgroundRateLimiter>,
    /// The object store, if the server has one.
    pub(crate) tier: Option<Tier>,
    /// Shard 0 only: fires when a deleted log has objects to remove.
    pub(crate) cleanup_due: Event,
    /// Shard 0 only: the queue of catalog changes.
    pub(crate) changes: RefCell<Option<Sender<QueuedChange>>>,
    /// One `Caller` for each core of the node, indexed by core. The callers for requests from other threads are in
    /// `threads`.
    pub(crate) cores: Vec<Rc<dyn Caller>>,
    pub(crate) threads: RefCell<HashMap<u64, Rc<ThreadCaller>>>,
    lanes: Lanes<Message>,
    calls: RefCell<GenerationalSlab<OnceSender<ShardResponse>>>,
    /// Messages that are queued because their lane was full. Bounded by the number of requests that other cores may
    /// forward.
    overflow: RefCell<VecDeque<Option<(usize, Message)>>>,
    overflow_added: Event,
    /// Fires when an operation completes that may have freed budget or buffer space.
    pub(crate) capacity_freed: Event,
    phase: Cell<Phase>,
    phase_changed: Event,
}

impl Shard {
    pub(crate) fn new(lanes: Lanes<Message>, node: NodeSettings, tier: Option<Tier>) -> Self {
        let NodeSettings { config, identity, key, member, certificates } = node;
        let life = member.as_ref().map(|member| member.incarnation);
        let links = member.map(|member| {
            let (node, cluster) = (NodeId::new(identity.node_id), identity.cluster_id);
            let owner_of = |request: &pyralog_wire::Request, shards| {
                crate::service::RequestTarget::of(request).owner(shards)
            };
            let me = LocalNode { owner_of, node, cluster, member, shard: lanes.shard() };
            Links::new(me, config.cluster.beat, config.cluster.silence)
        });
        let directory = life.map(|life| Directory::new(NodeId::new(identity.node_id), life));
        let connections = Connections::new(config.limits, certificates);
        let memory = config.memory;
        let fetched = Budget::new(memory.fetched_bytes_max);
        let limiter = Rc::new(BackgroundRateLimiter::new(config.housekeeping.io_bytes_per_second));
        Self {
            index: lanes.shard(),
            shards: lanes.shards(),
            config: Rc::new(config),
            identity,
            key: key.map_or_default(OnceCell::from),
            started: time::now(),
            metrics: Metrics::default(),
            in_flight: Budget::new(memory.in_flight_bytes_max),
            unwritten: Budget::new(memory.unwritten_bytes_max),
            fetched: fetched.clone(),
            ahead: Rc::new(ReadAhead::new(fetched)),
            catalog: RefCell::default(),
            access: Access::default(),
            masters: MasterKeyCache::default(),
            partitions: Partitions::default(),
            ids: Ids::default(),
            counters: Counters::default(),
            coordinators: Coordinators::default(),
            spaces: Spaces::default(),
            housekeeping_due: Event::new(),
            connections,
            operations: RefCell::default(),
            listening: RefCell::default(),
            links,
            directory,
            partition_groups: PartitionGroups::default(),
            cluster: RefCell::default(),
            limiter,
            tier,
            cleanup_due: Event::new(),
            changes: RefCell::default(),
            cores: (0..lanes.shards()).map(|core| Rc::new(OtherCore(core)) as Rc<_>).collect(),
            threads: RefCell::default(),
            lanes,
            calls: RefCell::default(),
            overflow: RefCell::default(),
            overflow_added: Event::new(),
            capacity_freed: Event::new(),
            phase: Cell::new(Phase::Booting),
            phase_changed: Event::new(),
        }
    }

    /// Returns the key with which the node signs checkpoints.
    ///
    /// # Panics
    /// Panics if the core has not booted yet.
    pub(crate) fn key(&self) -> &NodeKey {
        self.key.get().expect("a core has the key before it opens partitions")
    }

    /// Sets the node's signing key, unless it already has one.
    pub(crate) fn set_signing_key(&self, key: NodeKey) {
        self.key.get_or_init(|| key);
    }

    /// Returns the node's signing key, if it had one at startup.
    pub(crate) fn own_key(&self) -> Option<&NodeKey> {
        self.key.get()
    }

    /// Returns this core's view of the cluster.
    ///
    /// # Panics
    /// Panics if the node does not belong to a cluster.
    pub(crate) fn directory(&self) -> &Directory {
        self.directory.as_ref().expect("the node belongs to a cluster")
    }

    /// Returns whether this node is a new member that has not yet applied the command that admitted it. Its catalog may
    /// still lack the accounts, so it must not assume that the cluster needs no authentication.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.directory.as_ref().is_some_and(|directory| {
            let members = directory.members();
            members.get(directory.local_node).is_none()
                && !members.removed().contains(&directory.local_node)
        })
    }

    /// Resolves when the node is no longer [catching up](Self::is_catching_up), or stops.
    pub(crate) async fn until_caught_up(&self) {
        while self.is_catching_up() && self.phase() < Phase::Quiesced {
            time::sleep(LEADER_LOOK).await;
        }
    }

    /// Returns the node's cluster state. Only shard 0 of a cluster member has it, once it is open.
    pub(crate) fn cluster(&self) -> Option<Rc<Cluster>> {
        self.cluster.borrow().clone()
    }

    pub(crate) fn set_cluster(&self, cluster: Option<Rc<Cluster>>) {
        self.cluster.replace(cluster);
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Advances to `phase`. Does nothing if the core has already reached it.
    pub(crate) fn advance(&self, phase: Phase) {
        if phase > self.phase.get() {
            self.phase.set(phase);
            self.phase_changed.notify_all();
        }
    }

    pub(crate) fn phase_changed(&self) -> Listener {
        self.phase_changed.listen()
    }

    /// Resolves once the core has reached `phase`.
    pub(crate) async fn reached(&self, phase: Phase) {
        loop {
            let changed = self.phase_changed();
            if self.phase() >= phase {
                return;
            }
            changed.await;
        }
    }

    /// Resolves after an operation completes that may have freed budget or buffer space.
    pub(crate) fn capacity_released(&self) -> Listener {
        self.capacity_freed.listen()
    }

    /// Wakes the tasks that wait for budget or buffer space.
    pub(crate) fn notify_capacity_released(&self) {
        self.capacity_freed.notify_all();
    }

    /// Calls `take` until it succeeds or the duration `most` has elapsed. The first call is immediate, and later calls
    /// happen whenever memory budget may have been freed.
    pub(crate) async fn wait_for(
        &self,
        most: Duration,
        take: impl Fn() -> Option<BudgetReservation>,
    ) -> Option<BudgetReservation> {
        let deadline = time::now() + most;
        loop {
            let relief = self.capacity_released();
            if let Some(hold) = take() {
                return Some(hold);
            }
            if time::timeout_at(deadline, relief).await.is_err() {
                return None;
            }
        }
    }

    /// Sends a message to another core. If the lane is full, the message waits in an unbounded queue on this core. Use
    /// this only where something else limits the number of messages, as for responses and catalog changes.
    pub(crate) fn post(&self, to: usize, message: Message) {
        if !self.overflow.borrow().is_empty() {
            self.overflow.borrow_mut().push_back(Some((to, message)));
            return;
        }
        match self.lanes.try_send(to, message) {
            Ok(()) => {}
            Err(SendError::Full(message)) => {
                self.overflow.borrow_mut().push_back(Some((to, message)));
                self.overflow_added.notify_all();
            }
            Err(SendError::Closed(_)) => {
                tracing::debug!(to, "dropped a message for a core that has ended");
            }
        }
    }

    /// Returns whether messages are waiting for room in a lane.
    pub(crate) fn has_full_lane(&self) -> bool {
        !self.overflow.borrow().is_empty()
    }

    /// Sends the messages that [`Shard::post`] has queued. Runs until the core ends.
    pub(crate) async fn flush_queued_messages(&self) {
        loop {
            let added = self.overflow_added.listen();
            // The empty entry stays in the queue until its message is sent, so that no later message overtakes it.
            let next = self.overflow.borrow_mut().front_mut().and_then(Option::take);
            let Some((to, message)) = next else {
                added.await;
                continue;
            };
            if self.lanes.send(to, message).await.is_err() {
                tracing::debug!(to, "dropped a message for a core that has ended");
            }
            self.overflow.borrow_mut().pop_front();
        }
    }

    /// Forwards a request to the core that executes it. The response arrives asynchronously. If the lane is full, an
    /// append waits, because the in-flight budget limits appends. Any other request fails with `Busy`.
    pub(crate) fn forward(
        &self,
        to: usize,
        pending: PendingRequest,
        request: Request,
        payload: Vec<u8>,
    ) {
        let (is_from_node, may_wait) =
            (pending.is_from_node(), matches!(request, Request::Append(_)));
        let number = self.operations.borrow_mut().insert(PendingOperation::Forwarded(pending));
        let message = Message::Forward(Forward { number, request, payload, is_from_node });
        if may_wait {
            self.post(to, message);
            return self.metrics.add(Counter::Forwarded, 1);
        }
        let Err(refused) = self.lanes.try_send(to, message) else {
            return self.metrics.add(Counter::Forwarded, 1);
        };
        let operation = self.operations.borrow_mut().remove(number);
        if let Some(PendingOperation::Forwarded(pending)) = operation {
            pending.refuse(if refused.is_full() {
                busy("the core that owns the partition is overloaded")
            } else {
                ErrorCode::ShuttingDown.into()
            });
        }
    }

    /// Sends the same query to every core, including this one, and applies `wanted` to each response. Returns the
    /// results in core order.
    ///
    /// # Errors
    /// Fails if a core has ended or does not respond within [`CALL_WAIT`].
    pub(crate) async fn call_all_shards<T>(
        self: &Rc<Self>,
        question: ShardRequest,
        wanted: fn(ShardResponse) -> Option<T>,
    ) -> Result<Vec<T>, ErrorReply> {
        let question = &question;
        let answers = (0..self.shards).map(|to| async move {
            let question = question.clone();
            let answer = if to == self.index {
                Some(Box::pin(inbox::handle_shard_request(self, question)).await)
            } else {
                self.call_shard(to, question).await
            };
            answer.and_then(wanted).ok_or_else(|| {
                let text = format!("shard {to} did not respond: try again");
                ErrorReply::new(ErrorCode::DeadlineExceeded, text)
            })
        });
        join_all(answers).await.into_iter().collect()
    }

    /// Sends a query to another core. Returns `None` if that core has ended or does not respond within [`CALL_WAIT`].
    pub(crate) async fn call_shard(
        &self,
        to: usize,
        question: ShardRequest,
    ) -> Option<ShardResponse> {
        self.call_shard_within(to, question, CALL_WAIT).await
    }

    /// Sends a query like [`Shard::call_shard`], with the timeout `most`.
    pub(crate) async fn call_shard_within(
        &self,
        to: usize,
        request: ShardRequest,
        most: Duration,
    ) -> Option<ShardResponse> {
        let (sender, receiver) = oneshot();
        if self.calls.borrow().len() >= CALLS_IN_FLIGHT_MAX {
            return None;
        }
        let call = self.calls.borrow_mut().insert(sender);
        let request = Box::new(request);
        let exchange = async {
            self.lanes.send(to, Message::Request { call, request }).await.ok()?; // Fails if the core has ended.
            receiver.await.ok()
        };
        let answer = time::timeout(most, exchange).await;
        drop(self.calls.borrow_mut().remove(call));
        answer.ok().flatten()
    }

    /// Sends another core a message that must not be lost. The message arrives after all earlier messages. The wait for
    /// the response has no timeout, and fails if the core has ended. As with [`Shard::post`], use this only where
    /// something else limits the number of messages.
    pub(crate) fn call_shard_reliably(
        &self,
        to: usize,
        question: ShardRequest,
    ) -> OnceReceiver<ShardResponse> {
        let (sender, receiver) = oneshot();
        let call = self.calls.borrow_mut().insert(sender);
        self.post(to, Message::Request { call, request: Box::new(question) });
        receiver
    }

    /// Delivers another core's response to the task that waits for it.
    pub(crate) fn complete_shard_call(&self, call: u64, answer: ShardResponse) {
        let waiting = self.calls.borrow_mut().remove(call);
        if let Some(sender) = waiting {
            // An error means that the caller has stopped waiting.
            sender.send(answer).ok();
        }
    }

    fn partition_snapshot(&self, owned: &OwnedPartition) -> PartitionSnapshot {
        let is_led = !self.is_replicated(owned.log()) || owned.led_epoch().is_some();
        let is_refilling = self.is_refilling(owned);
        let has_lost_state = self.has_lost_state(owned);
        PartitionSnapshot { is_led, is_refilling, has_lost_state, ..owned.snapshot(self.index) }
    }

    /// Returns the metrics of this core.
    pub(crate) fn snapshot(&self) -> ShardSnapshot {
        let catalog = self.catalog.borrow();
        let partitions = self.partitions.all();
        ShardSnapshot {
            shard: self.index,
            connections: self.connections.count(ListenerKind::Clients) as u64,
            in_flight_bytes: self.in_flight.held(),
            unwritten_bytes: self.unwritten.held(),
            unwritten_bytes_max: self.unwritten.capacity_bytes(),
            fetched_bytes: self.fetched.held(),
            memory_used_bytes: buffer::in_use_bytes() as u64,
            memory_limit_bytes: self.config.memory.io_bytes as u64,
            logs: catalog.len() as u64,
            catalog_version: catalog.version(),
            partitions: partitions.iter().map(|owned| self.partition_snapshot(owned)).collect(),
            spaces: self.spaces.stats(),
            ids: self.ids.snapshot(),
            sequencers: self.counters_snapshot(),
            tier: self.tier.as_ref().map_or_default(Tier::stats),
            cluster: self.cluster_snapshot(),
            cluster_problems: self.cluster().map_or_default(|it| it.problems()),
            cluster_warnings: self.cluster().map_or_default(|it| it.warnings()),
            draining: self.phase() >= Phase::Quiesced,
            ..self.metrics.snapshot()
        }
    }

    /// Returns the wall clock time.
    #[expect(clippy::unused_self, reason = "the clock belongs to the core, also in a simulation")]
    pub(crate) fn wall(&self) -> Timestamp {
        Timestamp::new(time::unix_us())
    }

    /// Builds the response to a ping, with the current time. This spares callers from constructing the [`Response`].
    pub(crate) fn pong(&self, token: u64) -> Response {
        Response::Ping(pyralog_wire::message::Pong { token, server_time: self.wall() })
    }
}

#[cfg(test)]
impl Shard {
    /// Creates a core for a test that runs in a simulation.
    pub(crate) fn simulated(lanes: Lanes<Message>, data: crate::config::DataConfig) -> Rc<Self> {
        let config = ServerConfig { shards: lanes.shards(), data, ..ServerConfig::default() };
        let identity = NodeIdentityFile { node_id: 1, cluster_id: 1, created_us: 0 };
        let node = NodeSettings {
            config,
            identity,
            key: Some(crate::data_dir::node_key::generate_node_key()),
            member: None,
            certificates: Certificates::default(),
        };
        Rc::new(Self::new(lanes, node, None))
    }
}

/// Converts a shard index to its number in the wire protocol.
pub(crate) fn shard_number(index: usize) -> u16 {
    u16::try_from(index).expect("SHARDS_MAX is far below 65536")
}
