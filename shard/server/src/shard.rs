//! The parts that one core owns.
//!
//! There is one [`Shard`] per core, and only that core's tasks share it. Code that submits requests to the Service needs
//! all of it. Other code receives one of its parts, or only the [`CoreContext`]. The parts use interior mutability, and
//! are borrowed briefly, never across an `await`.

mod context;
pub(crate) mod in_flight;
pub(crate) mod inbox;
mod lanes;
pub(crate) mod message;

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use futures_util::future::join_all;
use hashbrown::HashMap;
use pyralog_auth::tls::Certificates;
use pyralog_cluster::Directory;
use pyralog_links::MemberProcess;
use pyralog_log::memory_budget::MemoryBudget;
use pyralog_log::proof::NodeKey;
use pyralog_log::tier::Tier;
use pyralog_runtime::channel::{Event, Sender};
use pyralog_runtime::mesh::Lanes;
use pyralog_runtime::{buffer, time};
use pyralog_wire::message::ShardAddress;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::access::Access;
use crate::admission::Budgets;
use crate::catalog::changes::QueuedChange;
use crate::cluster;
use crate::config::ServerConfig;
use crate::connection::{Connections, ListenerKind};
use crate::data_dir::NodeIdentityFile;
use crate::groups::placement::Coordinators;
use crate::metrics::{Metrics, ShardSnapshot};
use crate::partitions::Partitions;
use crate::sequencers::counters::Counters;
use crate::sequencers::ids::Ids;
use crate::service::threads::ThreadCaller;
use crate::service::{Caller, OtherCore};
use crate::shard::in_flight::{Operations, ShardEvents};
use crate::shard::lanes::CoreLanes;
use crate::shard::message::{AdvertisedAddresses, Message, ShardRequest, ShardResponse};
use crate::spaces::Spaces;

pub(crate) use context::CoreContext;
pub(crate) use pyralog_runtime::lifecycle::Phase;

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
    pub(crate) memory_budget: Option<MemoryBudget>,
}

/// The state of a core.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) core: Rc<CoreContext>,
    pub(crate) budgets: Budgets,
    pub(crate) access: Access,
    pub(crate) partitions: Rc<Partitions>,
    pub(crate) ids: Rc<Ids>,
    pub(crate) counters: Rc<Counters>,
    pub(crate) coordinators: Coordinators,
    pub(crate) spaces: Spaces,
    pub(crate) connections: Connections,
    pub(crate) operations: Operations,
    /// The addresses on which the node's cores listen.
    pub(crate) listening: RefCell<AdvertisedAddresses>,
    /// Shard 0 only: the queue of catalog changes.
    pub(crate) changes: RefCell<Option<Sender<QueuedChange>>>,
    /// One `Caller` for each core of the node, indexed by core. The callers for requests from other threads are in
    /// `threads`.
    pub(crate) cores: Vec<Rc<dyn Caller>>,
    pub(crate) threads: RefCell<HashMap<u64, Rc<ThreadCaller>>>,
}

impl Shard {
    pub(crate) fn new(lanes: Lanes<Message>, node: NodeSettings, tier: Option<Tier>) -> Rc<Self> {
        let NodeSettings { config, identity, key, member, certificates, memory_budget } = node;
        Rc::new_cyclic(|shard: &Weak<Self>| {
            let mut core = CoreContext {
                index: lanes.shard(),
                shards: lanes.shards(),
                config,
                identity,
                started: time::now(),
                lifecycle: Rc::default(),
                catalog: Rc::default(),
                metrics: Metrics::default(),
                lanes: CoreLanes::new(lanes),
                cluster: None,
                capacity_freed: Event::new(),
                memory_budget,
            };
            core.cluster = member.map(|it| cluster::join(&core, shard, it, tier.is_some()));
            let core = Rc::new(core);
            let events = Rc::new(ShardEvents(shard.clone()));
            Self {
                budgets: Budgets::new(&core.config.memory),
                access: Access::default(),
                partitions: Partitions::new(&core, events, key, tier),
                ids: Ids::new(&core),
                counters: Counters::new(&core),
                coordinators: Coordinators::default(),
                spaces: Spaces::default(),
                connections: Connections::new(core.config.limits, certificates),
                operations: Operations::default(),
                listening: RefCell::default(),
                changes: RefCell::default(),
                cores: (0..core.shards).map(|core| Rc::new(OtherCore(core)) as Rc<_>).collect(),
                threads: RefCell::default(),
                core,
            }
        })
    }

    /// Returns the advertised client addresses of all cores, including those of other nodes.
    pub(crate) fn advertised_shard_addresses(&self) -> Vec<ShardAddress> {
        let members = self.core.directory().map(Directory::shards);
        let members = members.filter(|shards| !shards.is_empty());
        members.unwrap_or_else(|| self.listening.borrow().for_clients.clone())
    }

    /// Sends the same query to every core, including this one, and applies `wanted` to each response. Returns the
    /// results in core order.
    ///
    /// # Errors
    /// Fails if a core has ended or does not respond within `CALL_WAIT`.
    pub(crate) async fn call_all_shards<T>(
        self: &Rc<Self>,
        question: ShardRequest,
        wanted: fn(ShardResponse) -> Option<T>,
    ) -> Result<Vec<T>, ErrorReply> {
        let question = &question;
        let answers = (0..self.core.shards).map(|to| async move {
            let question = question.clone();
            let answer = if to == self.core.index {
                Some(Box::pin(inbox::handle_shard_request(self, question)).await)
            } else {
                self.core.lanes.call(to, question).await
            };
            answer.and_then(wanted).ok_or_else(|| {
                let text = format!("shard {to} did not respond: try again");
                ErrorReply::new(ErrorCode::DeadlineExceeded, text)
            })
        });
        join_all(answers).await.into_iter().collect()
    }

    /// Returns the metrics of this core.
    pub(crate) fn snapshot(&self) -> ShardSnapshot {
        let catalog = self.core.catalog.borrow();
        let controller = self.core.controller();
        ShardSnapshot {
            shard: self.core.index,
            connections: self.connections.count(ListenerKind::Clients) as u64,
            in_flight_bytes: self.budgets.in_flight.held(),
            unwritten_bytes: self.budgets.unwritten.held(),
            unwritten_bytes_max: self.budgets.unwritten.capacity_bytes(),
            fetched_bytes: self.budgets.fetched.held(),
            memory_used_bytes: buffer::in_use_bytes() as u64,
            memory_limit_bytes: self.core.config.memory.io_bytes as u64,
            logs: catalog.len() as u64,
            catalog_version: catalog.version(),
            partitions: self.partitions.snapshots(),
            spaces: self.spaces.stats(),
            ids: self.ids.snapshot(),
            sequencers: self.counters.snapshot(),
            tier: self.partitions.tier.as_ref().map_or_default(Tier::stats),
            cluster: self.partitions.cluster_snapshot(),
            cluster_problems: controller.as_ref().map_or_default(|it| it.problems()),
            cluster_warnings: controller.as_ref().map_or_default(|it| it.warnings()),
            draining: self.core.phase() >= Phase::Quiesced,
            ..self.core.metrics.snapshot()
        }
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
            memory_budget: None,
        };
        Self::new(lanes, node, None)
    }
}
