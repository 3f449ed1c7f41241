//! Each core's view of the cluster: the members, the placement of partitions, and their leaders.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use hashbrown::HashMap;
use pyralog_catalog::LogEntry;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::epochs::Leadership;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::{Member, Members};
use pyralog_wire::ErrorReply;
use pyralog_wire::error::busy;
use pyralog_wire::message::{LogRoute, ShardAddress};

use crate::endpoints::Endpoints;
use crate::limits::SHARDS_MAX;
use crate::ownership;
use crate::view::HealthView;

pub(crate) const UNCONFIRMED: &str =
    "the node is starting and has not reached the other members yet";

/// Partitions with their current leadership, which is `None` if the log was deleted.
pub(crate) type LeadershipUpdates = Vec<(PartitionKey, Option<Leadership>)>;

/// A core's view of the cluster.
#[derive(Debug)]
pub struct Directory {
    /// The id of this node.
    pub local_node: NodeId,
    /// A random number that identifies this process.
    pub incarnation: u64,
    /// The Kafka and Redis addresses and the health of the members.
    pub endpoints: RefCell<Endpoints>,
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
pub enum ServingNode {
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

    /// Returns the members, and the placement of partitions.
    pub fn members(&self) -> Ref<'_, Members> {
        self.members.borrow()
    }

    /// Checks that this node has received the state of its cluster.
    ///
    /// # Errors
    /// Returns `Busy` until it has.
    pub fn require_members(&self) -> Result<(), ErrorReply> {
        if self.members().is_empty() {
            return Err(busy("the node has not received the state of its cluster yet"));
        }
        Ok(())
    }

    /// Replaces the members and the placement of partitions.
    pub fn replace_members(&self, members: Members) {
        self.members.replace(members);
    }

    /// Applies a membership change that the global Raft group has committed.
    ///
    /// # Panics
    /// Panics if this release does not support the change. The node must not continue, because the other nodes have
    /// applied it.
    pub fn change_members(&self, command: &[u8]) {
        let applied = self.members.borrow_mut().apply(command);
        applied.expect("cannot apply a membership change: run the same release as the other nodes");
    }

    /// Records the placement of a new log's partitions.
    ///
    /// # Panics
    /// Panics if this release cannot decode the placement, for the same reason as [`Directory::change_members`].
    pub fn place(&self, log: LogId, place: &[u8]) {
        self.members.borrow_mut().put(log, place).expect(
            "cannot decode the placement of a log: run the same release as the other nodes",
        );
    }

    /// Returns whether this node stores the partition, as a replica or as the only copy.
    pub fn keeps(&self, log: LogId, partition: PartitionId) -> bool {
        self.members.borrow().has_replica(self.local_node, PartitionKey { log, partition })
    }

    /// Returns whether the current epoch of a partition needs a replica on this node.
    pub fn is_in_epoch(&self, key: PartitionKey) -> bool {
        self.leaders.borrow().get(&key).is_some_and(|it| it.involves(self.local_node))
    }

    /// Returns whether the log is replicated.
    pub fn is_replicated(&self, log: LogId) -> bool {
        self.members.borrow().placement_of(log).is_some()
    }

    /// Returns the current leadership of a partition, if it has a leader.
    pub fn leadership(&self, key: PartitionKey) -> Option<Leadership> {
        self.leaders.borrow().get(&key).cloned()
    }

    /// Returns the number of partitions that each node leads, in this node's copysets.
    pub(crate) fn count_leaders(&self) -> BTreeMap<NodeId, usize> {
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
    pub fn objects(&self, key: PartitionKey) -> Option<Rc<AgreedObjects>> {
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

    /// Returns the nodes that a partition is moving from, with the leader first, or `None` if the partition is not
    /// moving. Only the members of the partition's copyset know this.
    pub fn moving_from(&self, key: PartitionKey) -> Option<Vec<NodeId>> {
        let members = self.members();
        let leadership = self.leadership(key)?;
        let order = &members.partition(key)?.order;
        let oldest = leadership.quorums.first()?;
        let is_settled = leadership.quorums.len() == 1
            && oldest.replicas.len() == order.len()
            && oldest.replicas.iter().chain([&leadership.leader]).all(|it| order.contains(it));
        let mut from = oldest.replicas.clone();
        from.sort_by_key(|node| *node != leadership.leader);
        (!is_settled).then_some(from)
    }

    /// Returns whether this node is a new member that has not yet applied the command that admitted it. Its catalog may
    /// still lack the accounts, so it must not assume that the cluster needs no authentication.
    pub fn is_catching_up(&self) -> bool {
        let members = self.members();
        members.get(self.local_node).is_none() && !members.removed().contains(&self.local_node)
    }

    /// Checks that the node may vote and seal epochs.
    ///
    /// # Errors
    /// Returns `Busy` until other members have confirmed that the data directory is not an old copy.
    pub fn require_confirmed(&self) -> Result<(), ErrorReply> {
        if self.view().is_confirmed { Ok(()) } else { Err(busy(UNCONFIRMED)) }
    }

    /// Returns the client addresses of the cores of the obelisk nodes.
    pub fn obelisk_shards(&self) -> Vec<ShardAddress> {
        self.members().obelisks().flat_map(|(_, member)| shards_of(member)).collect()
    }

    /// Returns the number of replicas of a log and its write quorum.
    pub fn replication(&self, log: LogId) -> (u32, u32) {
        self.members().placement_of(log).map_or((1, 1), |place| (place.replicas(), place.writes))
    }

    /// Returns the other nodes that have a replica of a partition, starting with the next node after this one. Each node
    /// thus queries a different peer first.
    pub fn other_replicas(&self, key: PartitionKey) -> Vec<NodeId> {
        let mut nodes = self.members().partition(key).map_or_default(|place| place.order.clone());
        nodes.sort_unstable();
        let after = nodes.partition_point(|node| *node <= self.local_node);
        nodes.rotate_left(after);
        nodes.retain(|node| *node != self.local_node);
        nodes
    }

    /// Returns the health of the cluster.
    pub fn view(&self) -> Ref<'_, HealthView> {
        self.view.borrow()
    }

    /// Replaces the health view, and returns the previous one.
    pub(crate) fn replace_view(&self, view: HealthView) -> HealthView {
        self.view.replace(view)
    }

    /// Returns whether the heartbeats to another node are failing.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.view().unreachable.contains(&node)
    }

    /// Returns whether this node is on standby: it is unfit to lead, and leaves leadership to other nodes.
    pub fn is_standby(&self) -> bool {
        self.view().standby.contains(&self.local_node)
    }

    /// Returns whether `node` is on standby and has handed over the leadership of this partition.
    pub fn has_handed_over(&self, key: PartitionKey, node: NodeId) -> bool {
        self.view().has_handed_over(&self.members(), key, node)
    }

    /// Returns whether other nodes may have elected a leader for a partition without this node. If this node reaches the
    /// global quorum, it would have learned of such a leader.
    fn is_cut_off(&self, key: PartitionKey) -> bool {
        !self.view().has_quorum() && self.lacks_majority(key)
    }

    /// Returns whether this node cannot reach a majority of a partition's replicas.
    pub(crate) fn lacks_majority(&self, key: PartitionKey) -> bool {
        self.members().partition(key).is_some_and(|place| {
            let unreachable = place.order.iter().filter(|node| self.is_unreachable(**node));
            2 * unreachable.count() >= place.order.len()
        })
    }

    /// Returns the node that executes the requests for a partition.
    pub fn serving_node(&self, log: LogId, partition: PartitionId) -> ServingNode {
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

    /// Returns whether this node cannot reach the quorum that elects the leader of a partition, or is on standby.
    pub fn is_cut_off_from(&self, log: LogId, partition: PartitionId) -> bool {
        self.serving_node(log, partition) == ServingNode::Unknown
    }

    /// Returns the client addresses of all cores of the storage nodes and of this node.
    pub fn shards(&self) -> Vec<ShardAddress> {
        let members = self.members.borrow();
        let is_listed = |node: NodeId| node == self.local_node || !members.is_obelisk(node);
        let listed = members.all_by_slot().into_iter().filter(|(node, _)| is_listed(*node));
        listed.flat_map(|(_, member)| shards_of(member)).collect()
    }

    /// Returns the core, on whichever node, to which clients should send requests for each partition of a log.
    pub fn route(&self, entry: &LogEntry) -> LogRoute {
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
    pub fn replicas(&self, log: LogId, partition: PartitionId) -> Vec<u16> {
        let key = PartitionKey { log, partition };
        let members = self.members();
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
        let view = self.view();
        let mut others = after_me.chain(replicas).copied();
        let healthy =
            others.clone().find(|node| *node != self.local_node && view.healthy.contains(node));
        healthy.filter(|_| self.is_standby()).or_else(|| others.next()).unwrap_or(self.local_node)
    }

    /// Returns the cluster-wide number of a core of this node.
    pub fn shard_number(&self, core: usize) -> u16 {
        let members = self.members.borrow();
        number(members.get(self.local_node).map_or(0, |member| member.slot), core)
    }
}

/// Returns the client addresses of a member's cores.
pub(crate) fn shards_of(member: &Member) -> impl Iterator<Item = ShardAddress> {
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
