//! Each core's view of the cluster: the members, the placement of partitions, and their leaders.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::future::join_all;
use hashbrown::HashMap;
use pyralog_links::LinkError;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::epochs::Leadership;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::{Member, Members};
use pyralog_wire::message::{LogRoute, ShardAddress};
use pyralog_wire::{ErrorReply, Request, Response};

use super::endpoints::Endpoints;
use super::{HealthView, LeaderEpoch};
use crate::catalog::LogEntry;
use crate::limits::SHARDS_MAX;
use crate::ownership;
use crate::partitions::OwnedPartition;
use crate::service::busy;
use crate::shard::{Shard, shard_number};

/// Partitions with their current leadership, which is `None` if the log was deleted.
pub(crate) type LeadershipUpdates = Vec<(PartitionKey, Option<Leadership>)>;

/// A core's view of the cluster.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) local_node: NodeId,
    pub(crate) incarnation: u64,
    /// The Kafka and Redis addresses and the health of the members.
    pub(crate) endpoints: RefCell<Endpoints>,
    members: RefCell<Members>,
    leaders: RefCell<HashMap<PartitionKey, Leadership>>,
    /// The objects that this core's partitions have in the object store.
    objects: RefCell<HashMap<PartitionKey, Rc<AgreedObjects>>>,
    view: RefCell<HealthView>,
    /// The round-robin index that selects which replica to contact when this node does not know a partition's leader.
    turn: Cell<usize>,
}

/// The node that executes the requests for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServingNode {
    /// This node.
    Local,
    /// Another node.
    Remote(NodeId),
    /// No node at the moment, because a partition leader is being chosen.
    NoLeader,
    /// Unknown, because this node is cut off from the quorum or is on standby.
    Unknown,
}

impl Directory {
    pub(crate) fn new(local_node: NodeId, incarnation: u64) -> Self {
        Self {
            local_node,
            incarnation,
            endpoints: RefCell::default(),
            members: RefCell::default(),
            leaders: RefCell::default(),
            objects: RefCell::default(),
            view: RefCell::default(),
            turn: Cell::default(),
        }
    }

    pub(crate) fn members(&self) -> Ref<'_, Members> {
        self.members.borrow()
    }

    /// Fails with `Busy` until this node has received the state of its cluster.
    pub(crate) fn require_members(&self) -> Result<(), ErrorReply> {
        if self.members().is_empty() {
            return Err(busy("the node has not received the state of its cluster yet"));
        }
        Ok(())
    }

    pub(crate) fn replace_members(&self, members: Members) {
        self.members.replace(members);
    }

    /// Applies a membership change that the global Raft group has committed.
    ///
    /// # Panics
    /// Panics if this release does not support the change. The node must not continue, because the other nodes have
    /// applied it.
    pub(crate) fn change_members(&self, command: &[u8]) {
        let applied = self.members.borrow_mut().apply(command);
        applied.expect("cannot apply a membership change: run the same release as the other nodes");
    }

    /// Records the placement of a new log's partitions.
    ///
    /// # Panics
    /// Panics if this release cannot decode the placement, for the same reason as [`Directory::change_members`].
    pub(crate) fn place(&self, log: LogId, place: &[u8]) {
        self.members.borrow_mut().put(log, place).expect(
            "cannot decode the placement of a log: run the same release as the other nodes",
        );
    }

    /// Returns whether this node stores the partition, as a replica or as the only copy.
    pub(crate) fn keeps(&self, log: LogId, partition: PartitionId) -> bool {
        self.members.borrow().has_replica(self.local_node, PartitionKey { log, partition })
    }

    /// Returns whether the current epoch of a partition needs a replica on this node.
    pub(crate) fn is_in_epoch(&self, key: PartitionKey) -> bool {
        self.leaders.borrow().get(&key).is_some_and(|it| it.involves(self.local_node))
    }

    /// Returns whether the log is replicated.
    pub(crate) fn is_replicated(&self, log: LogId) -> bool {
        self.members.borrow().placement_of(log).is_some()
    }

    /// Returns the current leadership of a partition, if it has a leader.
    pub(crate) fn leadership(&self, key: PartitionKey) -> Option<Leadership> {
        self.leaders.borrow().get(&key).cloned()
    }

    /// Returns the number of partitions that each node leads, in this node's copysets.
    pub(super) fn count_leaders(&self) -> BTreeMap<NodeId, usize> {
        let mut counts = BTreeMap::new();
        self.leaders.borrow().values().for_each(|it| *counts.entry(it.leader).or_default() += 1);
        counts
    }

    pub(crate) fn set_leader(&self, key: PartitionKey, leadership: Option<Leadership>) {
        if let Some(leadership) = leadership {
            self.leaders.borrow_mut().insert(key, leadership);
        } else {
            self.leaders.borrow_mut().remove(&key);
            self.objects.borrow_mut().remove(&key);
        }
    }

    /// Returns the committed list of a partition's objects in the object store, if its replicas have ever committed
    /// one.
    pub(crate) fn objects(&self, key: PartitionKey) -> Option<Rc<AgreedObjects>> {
        self.objects.borrow().get(&key).cloned()
    }

    /// Replaces the committed list of a partition's objects, and returns the previous list.
    pub(crate) fn set_objects(
        &self,
        key: PartitionKey,
        agreed: Rc<AgreedObjects>,
    ) -> Option<Rc<AgreedObjects>> {
        self.objects.borrow_mut().insert(key, agreed)
    }

    /// Returns the health of the cluster.
    pub(crate) fn view(&self) -> Ref<'_, HealthView> {
        self.view.borrow()
    }

    /// Replaces the health view, and returns the previous one.
    pub(super) fn replace_view(&self, view: HealthView) -> HealthView {
        self.view.replace(view)
    }

    /// Returns whether the heartbeats to another node are failing.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.view().unreachable.contains(&node)
    }

    /// Returns whether this node is on standby: it is unfit to lead, and leaves leadership to other nodes.
    pub(crate) fn is_standby(&self) -> bool {
        self.view().standby.contains(&self.local_node)
    }

    /// Returns whether `node` is on standby and has handed over the leadership of this partition.
    pub(super) fn has_handed_over(&self, key: PartitionKey, node: NodeId) -> bool {
        self.view().has_handed_over(&self.members(), key, node)
    }

    /// Returns whether other nodes may have elected a leader for a partition without this node. If this node reaches the
    /// global quorum, it would have learned of such a leader.
    fn is_cut_off(&self, key: PartitionKey) -> bool {
        !self.view().has_quorum() && self.lacks_majority(key)
    }

    /// Returns whether this node cannot reach a majority of a partition's replicas.
    pub(super) fn lacks_majority(&self, key: PartitionKey) -> bool {
        self.members().partition(key).is_some_and(|place| {
            let unreachable = place.order.iter().filter(|node| self.is_unreachable(**node));
            2 * unreachable.count() >= place.order.len()
        })
    }

    /// Returns the node that executes the requests for a partition.
    pub(crate) fn serving_node(&self, log: LogId, partition: PartitionId) -> ServingNode {
        let key = PartitionKey { log, partition };
        if self.is_cut_off(key) || self.has_handed_over(key, self.local_node) {
            return ServingNode::Unknown;
        }
        if let Some(leadership) = self.leaders.borrow().get(&key) {
            return match leadership.leader {
                leader if self.has_handed_over(key, leader) => ServingNode::NoLeader,
                leader if leader != self.local_node => ServingNode::Remote(leader),
                _ if leadership.incarnation == self.incarnation => ServingNode::Local,
                _ => ServingNode::NoLeader,
            };
        }
        let members = self.members.borrow();
        let node = match members.partition(key) {
            // The partition belongs to another copyset, whose replicas know the leader. Try the replicas that respond
            // round-robin.
            Some(place) if !place.order.contains(&self.local_node) => {
                let turn = self.turn.replace(self.turn.get().wrapping_add(1));
                let live = || place.order.iter().filter(|node| !self.is_unreachable(**node));
                live().nth(turn % live().count().max(1)).or(place.order.first()).copied()
            }
            Some(_) => return ServingNode::NoLeader,
            None => members.first(),
        };
        node.filter(|node| *node != self.local_node).map_or(ServingNode::Local, ServingNode::Remote)
    }

    /// Returns the client addresses of all cores of the storage nodes and of this node.
    pub(crate) fn shards(&self) -> Vec<ShardAddress> {
        let members = self.members.borrow();
        let is_listed = |node: NodeId| node == self.local_node || !members.is_obelisk(node);
        let listed = members.all_by_slot().into_iter().filter(|(node, _)| is_listed(*node));
        listed.flat_map(|(_, member)| shards_of(member)).collect()
    }

    /// Returns the core, on whichever node, to which clients should send requests for each partition of a log.
    pub(crate) fn route(&self, entry: &LogEntry) -> LogRoute {
        let shard = |partition: PartitionId| {
            let key = PartitionKey { log: entry.id, partition };
            let node = match self.serving_node(entry.id, partition) {
                ServingNode::Remote(node) => node,
                ServingNode::Local | ServingNode::NoLeader => self.local_node,
                ServingNode::Unknown => self.next_replica(key),
            };
            self.core_of(node, key)
        };
        LogRoute {
            id: entry.id,
            name: entry.name.clone(),
            config: entry.config,
            shards: (0..entry.config.partitions).map(PartitionId::new).map(shard).collect(),
        }
    }

    /// Returns the owning core on each node that has a replica of the partition.
    pub(crate) fn replicas(&self, log: LogId, partition: PartitionId) -> Vec<u16> {
        let (key, members) = (PartitionKey { log, partition }, self.members());
        let nodes = match members.partition(key) {
            Some(place) => place.order.clone(),
            None => members.first().into_iter().collect(),
        };
        nodes.into_iter().map(|node| self.core_of(node, key)).collect()
    }

    /// Returns the cluster-wide number of the core that owns the partition on `node`.
    fn core_of(&self, node: NodeId, key: PartitionKey) -> u16 {
        let members = self.members();
        let member = members.get(node);
        let cores = member.map_or(1, |member| member.info.shards.len().max(1));
        let core = ownership::owner(key.log, key.partition, cores);
        number(member.map_or(0, |member| member.slot), core)
    }

    /// Returns the next replica that a client should try, because the client may be able to reach it. By following
    /// these redirects from replica to replica, the client finds one that knows the leader.
    fn next_replica(&self, key: PartitionKey) -> NodeId {
        let members = self.members();
        let replicas = members.partition(key).map_or(&[][..], |place| &place.order);
        let after_me = replicas.iter().skip_while(|node| **node != self.local_node).skip(1);
        let (view, mut others) = (self.view(), after_me.chain(replicas).copied());
        let healthy =
            others.clone().find(|node| *node != self.local_node && view.healthy.contains(node));
        healthy.filter(|_| self.is_standby()).or_else(|| others.next()).unwrap_or(self.local_node)
    }

    /// Returns the cluster-wide number of a core of this node.
    pub(crate) fn shard_number(&self, core: usize) -> u16 {
        let members = self.members.borrow();
        number(members.get(self.local_node).map_or(0, |member| member.slot), core)
    }
}

/// Returns the client addresses of a member's cores.
pub(super) fn shards_of(member: &Member) -> impl Iterator<Item = ShardAddress> {
    (0..).zip(&member.info.shards).map(|(core, (host, port))| ShardAddress {
        shard: number(member.slot, core),
        port: *port,
        host: host.clone(),
    })
}

/// Returns the cluster-wide number of a core. The cores of the first node keep their standalone numbers.
fn number(slot: u16, core: usize) -> u16 {
    let first = usize::from(slot) * SHARDS_MAX;
    u16::try_from(first + core).unwrap_or(u16::MAX)
}

impl Shard {
    /// Returns whether this node executes the requests for one of this core's partitions.
    pub(crate) fn is_serving_node(&self, owned: &OwnedPartition) -> bool {
        let home = |directory: &Directory| directory.serving_node(owned.log(), owned.number());
        self.directory.as_ref().is_none_or(|directory| home(directory) == ServingNode::Local)
    }

    /// Returns whether this node currently serves clients for a partition of this core. A new leader starts serving
    /// only after it has committed all records that earlier leaders committed. If it started before that, the high
    /// watermark could move backwards.
    pub(crate) fn serves(&self, owned: &OwnedPartition) -> bool {
        let is_ready = |directory: &Directory| {
            !directory.is_replicated(owned.log())
                || owned.led_epoch().as_ref().is_some_and(LeaderEpoch::is_serving)
        };
        self.is_serving_node(owned) && self.directory.as_ref().is_none_or(is_ready)
    }

    /// Returns the number by which clients identify this core.
    pub(crate) fn number(&self) -> u16 {
        let directory = self.directory.as_ref();
        directory.map_or_else(|| shard_number(self.index), |it| it.shard_number(self.index))
    }

    /// Returns the advertised client addresses of all cores, including those of other nodes.
    pub(crate) fn advertised_shard_addresses(&self) -> Vec<ShardAddress> {
        let told = self.directory.as_ref().map(Directory::shards);
        let told = told.filter(|shards| !shards.is_empty());
        told.unwrap_or_else(|| self.listening.borrow().for_clients.clone())
    }

    /// Queries the other nodes that lead partitions of these logs, and returns one result per node.
    pub(crate) async fn query_leaders(
        &self,
        logs: &[LogEntry],
        request: Request,
    ) -> Vec<Result<Response, LinkError>> {
        let (Some(directory), Some(links)) = (&self.directory, &self.links) else {
            return Vec::new();
        };
        let leader = |entry: &LogEntry, partition| match directory.serving_node(entry.id, partition)
        {
            ServingNode::Remote(node) => Some(node),
            ServingNode::Local | ServingNode::NoLeader | ServingNode::Unknown => None,
        };
        let nodes: BTreeSet<NodeId> = logs
            .iter()
            .flat_map(|entry| {
                let partitions = (0..entry.config.partitions).map(PartitionId::new);
                partitions.filter_map(|partition| leader(entry, partition)).collect::<Vec<_>>()
            })
            .collect();
        let ask = async |node| {
            if directory.is_unreachable(node) {
                return Err(LinkError::Unreachable(format!("node {node} does not respond")));
            }
            Ok(links.call(node, request.clone(), Vec::new()).await?.response)
        };
        join_all(nodes.into_iter().map(&ask)).await
    }
}
