//! Cluster membership and partition placement. The global Raft group replicates this state together with the catalog.
//!
//! Nodes are divided into copysets. A partition belongs to one copyset permanently, and its replicas are on some of
//! that copyset's nodes. All nodes of the copyset learn the partition's leader. A
//! log has no placement if it was created before the cluster was formed. Such a log exists only on the first node and
//! belongs to no copyset.
//!
//! A member is either a storage node or an obelisk node, which only issues ids and belongs to no copyset.

mod encoding;
mod obelisks;
mod partition_groups;
mod recovery;
mod removal;

use std::collections::{BTreeMap, BTreeSet};

use pyralog_log::ids::{LogId, PartitionId};

use crate::failover::DesiredReplication;
use crate::ids::{GroupId, NodeId, PartitionKey};
use crate::limits::MEMBERS_MAX;
use crate::placement;
use crate::quorum::Quorum;
use crate::raft::Malformed;
use crate::raft::encoding::{decode, encode};

use obelisks::Obelisk;
use partition_groups::PartitionGroups;
pub use removal::RemoveNodeError;

/// The newest feature level of the replicated state that this release supports. A release raises this level when it
/// adds a command or a field to a Raft group's state. The new command or field must not be used until
/// [`Members::level`] has reached the new level. Members on an older release could not apply it and would have to stop.
pub const FEATURE_LEVEL: u32 = 10;

/// The first feature level with [`Command::FixReplicas`].
const FIXED_REPLICAS_LEVEL: u32 = 10;

/// The description that a node gave of itself at its most recent start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// A human-readable name.
    pub name: String,
    /// The node's failure domain, such as the nodes that share a power supply or a switch. Empty if unknown.
    pub rack: String,
    /// The address on which the node listens for other nodes.
    pub address: String,
    /// The host and port on which each of the node's cores listens for clients.
    pub shards: Vec<(String, u16)>,
    /// The public key that authenticates the node.
    pub key: [u8; 32],
    /// The [`FEATURE_LEVEL`] of the node's release.
    pub level: u32,
    /// The limits on what the node accepts from other nodes.
    pub limits: NodeLimits,
    /// Whether the node has an object store.
    pub has_store: bool,
}

/// The limits of a node's release. Consecutive releases may have different limits, so all nodes enforce the smallest
/// limits in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLimits {
    /// Maximum size of a batch, in bytes. A message has room for two batches.
    pub batch_bytes: u32,
    /// Maximum number of partitions in a log.
    pub partitions: u32,
}

impl NodeLimits {
    /// Returns the minimum of each limit in `self` and `other`.
    #[must_use]
    pub fn smallest(self, other: Self) -> Self {
        Self {
            batch_bytes: self.batch_bytes.min(other.batch_bytes),
            partitions: self.partitions.min(other.partitions),
        }
    }
}

/// The state of a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The node participates normally.
    Active,
    /// The node should not lead any partition.
    Draining,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's member slot, a small number. Generated ids contain this number, so the slot of a removed node is
    /// reused as late as possible.
    pub slot: u16,
    /// The description that the node gave of itself.
    pub info: NodeInfo,
    /// Whether the node is active or draining.
    pub state: MemberState,
}

/// The placement of a log's partitions on nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPlacement {
    /// The number of replicas that must have a record before it is committed.
    pub writes: u32,
    /// The node that stored the log alone before it was replicated.
    pub origin: Option<NodeId>,
    /// The placement of each partition, indexed by partition number.
    pub partitions: Vec<PartitionPlacement>,
}

/// The placement of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionPlacement {
    /// The copyset that the partition belongs to.
    pub group: GroupId,
    /// The nodes that have a replica, with the preferred leader first.
    pub order: Vec<NodeId>,
}

/// A command that changes [`Members`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a node, or updates it after a restart. A new node is rejected if the cluster already has [`MEMBERS_MAX`]
    /// members. A node that was removed earlier cannot rejoin, because the other nodes assume that its records are
    /// gone. A node is also rejected if its release is too old for the cluster's feature level or limits.
    Join {
        /// The node to send the request to.
        node: NodeId,
        /// The description that the node gives of itself.
        info: NodeInfo,
    },
    /// Starts or stops draining a node. A draining node should not lead any partition.
    Drain {
        /// The node to send the request to.
        node: NodeId,
        /// `true` to drain the node, `false` to let it lead again.
        is_drained: bool,
    },
    /// Removes a node from the cluster, provided that it has no replicas.
    Remove {
        /// The node to send the request to.
        node: NodeId,
    },
    /// Sets the placement of a log's partitions.
    SetPlacement {
        /// The id of the log.
        log: LogId,
        /// The new placement.
        place: LogPlacement,
    },
    /// Removes the placement of a deleted log.
    RemovePlacement {
        /// The id of the log.
        log: LogId,
    },
    /// Sets the token that nodes need in order to join.
    Token {
        /// The token.
        token: String,
    },
    /// Raises the nodes' high-water marks for id timestamps. No node has issued an id with a timestamp at or after its
    /// mark.
    Ids {
        /// The mark of each node, in milliseconds since 1970.
        until: BTreeMap<NodeId, u64>,
    },
    /// Records that a node has imported the final state of its copysets into the Raft groups of the partitions.
    Imported {
        /// The node.
        node: NodeId,
    },
    /// Adds an obelisk node, under the same conditions as [`Command::Join`]. Changes nothing if the node is a member.
    JoinObelisk {
        /// The new node.
        node: NodeId,
        /// The description that the node gives of itself.
        info: NodeInfo,
    },
    /// Extends an obelisk node's lease on its id slots. A lease is never shortened.
    LeaseIds {
        /// The obelisk node.
        node: NodeId,
        /// The end of the lease, in milliseconds since 1970.
        until: u64,
    },
    /// Records that a user has chosen the replica count of a log, which then does not follow the size of the cluster.
    FixReplicas {
        /// The id of the log.
        log: LogId,
    },
}

/// The membership and placement state. It is identical on all nodes that have applied the same commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The storage nodes.
    nodes: BTreeMap<NodeId, Member>,
    /// The slot after the most recently allocated one.
    next_slot: u16,
    copysets: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The node that initializes each copyset's Raft group. This node must never change for a copyset, or two separate
    /// Raft groups could form for it.
    bootstrap_nodes: BTreeMap<GroupId, NodeId>,
    placements: BTreeMap<LogId, LogPlacement>,
    token: String,
    removed: BTreeSet<NodeId>,
    /// The high-water mark of id timestamps for each member slot. No node that held the slot has issued an id with a
    /// timestamp at or after the mark.
    ids_until: BTreeMap<u16, u64>,
    /// The first node, which stores the logs that have no placement.
    first: Option<NodeId>,
    /// The highest feature level that all members have supported at the same time.
    level: u32,
    /// The smallest limits among all members. A node whose limits are even smaller cannot join, because it might be
    /// unable to replicate the existing data.
    limits: NodeLimits,
    groups: PartitionGroups,
    obelisks: BTreeMap<NodeId, Obelisk>,
    /// The logs whose replica count a user has chosen.
    fixed_replicas: BTreeSet<LogId>,
}

impl Command {
    /// Encodes the command as a proposal for the global Raft group.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Members {
    /// Applies an encoded command. A command that is invalid in the current state changes nothing.
    ///
    /// # Errors
    /// Fails if the bytes are not a command that this release supports. The state is then unchanged, and this node must
    /// stop, because the other nodes have applied the command.
    pub fn apply(&mut self, command: &[u8]) -> Result<(), Malformed> {
        match decode(command)? {
            Command::Join { node, info } => self.join(node, info),
            Command::Drain { node, is_drained } => {
                if let Some(member) = self.nodes.get_mut(&node) {
                    member.state =
                        if is_drained { MemberState::Draining } else { MemberState::Active };
                }
            }
            Command::Remove { node } if !self.has_any_replica(node) => {
                self.remove_obelisk(node);
                self.removed.extend(self.nodes.remove(&node).map(|_| node));
                for (group, nodes) in &mut self.copysets {
                    nodes.remove(&node);
                    if nodes.is_empty() {
                        self.bootstrap_nodes.remove(group); // The next node to join initializes a new group.
                    }
                }
                if self.first == Some(node) {
                    self.first = self.by_slot().first().map(|(next, _)| *next);
                }
                self.update_level_and_limits();
            }
            Command::SetPlacement { log, place } => {
                let fits = |partition: &PartitionPlacement| {
                    self.copysets.contains_key(&partition.group)
                        && !partition.order.is_empty()
                        && partition.order.iter().all(|node| self.nodes.contains_key(node))
                };
                // Ignore a placement that was computed before partitions were added to the log, because it would drop
                // the new partitions.
                let present = self.placements.get(&log).map_or(0, |place| place.partitions.len());
                if place.partitions.len() >= present && place.partitions.iter().all(fits) {
                    for partition in &place.partitions {
                        self.copysets.entry(partition.group).or_default().extend(&partition.order);
                    }
                    self.set_placement(log, place);
                }
            }
            Command::RemovePlacement { log } => {
                self.placements.remove(&log);
                self.groups.forget(log);
                self.fixed_replicas.remove(&log);
            }
            Command::FixReplicas { log } => drop(self.fixed_replicas.insert(log)),
            Command::JoinObelisk { node, info } => self.join_obelisk(node, info),
            Command::LeaseIds { node, until } => self.extend_id_lease(node, until),
            Command::Imported { node } => self.groups.imported(node),
            Command::Token { token } => self.token = token,
            Command::Ids { until } => {
                for (node, until) in until {
                    if let Some(member) = self.nodes.get(&node) {
                        let known = self.ids_until.entry(member.slot).or_default();
                        *known = until.max(*known);
                    }
                }
            }
            Command::Remove { .. } => {}
        }
        Ok(())
    }

    fn join(&mut self, node: NodeId, info: NodeInfo) {
        if !self.is_compatible(&info) {
            return;
        }
        let obelisk = self.obelisks.get_mut(&node).map(|it| &mut it.member);
        if let Some(member) = self.nodes.get_mut(&node).or(obelisk) {
            member.info = info;
            return self.update_level_and_limits();
        }
        if let Some(slot) = self.allocate_slot(node) {
            self.nodes.insert(node, Member { slot, info, state: MemberState::Active });
            self.first.get_or_insert(node);
            placement::admit(node, &self.nodes, &mut self.copysets);
            for (group, nodes) in &self.copysets {
                let first = nodes.iter().min_by_key(|node| self.nodes[*node].slot);
                self.bootstrap_nodes.entry(*group).or_insert(*first.unwrap_or(&node));
            }
            self.update_level_and_limits();
        }
    }

    /// Allocates the member slot of a new node. Returns `None` if the cluster is full, or the node was removed.
    fn allocate_slot(&mut self, node: NodeId) -> Option<u16> {
        let is_free = |slot: &u16| self.all().all(|(_, member)| member.slot != *slot);
        let mut slots = (self.next_slot..MEMBERS_MAX).chain(0..self.next_slot);
        let slot = slots.find(is_free).filter(|_| !self.removed.contains(&node))?;
        self.next_slot = (slot + 1) % MEMBERS_MAX;
        Some(slot)
    }

    /// Returns whether a node's feature level and limits allow it to be a member.
    #[must_use]
    pub fn is_compatible(&self, info: &NodeInfo) -> bool {
        info.level >= self.level && info.limits.smallest(self.limits) == self.limits
    }

    /// Recomputes the cluster's feature level and limits, because all members may now run a newer release.
    fn update_level_and_limits(&mut self) {
        let infos = || self.all().map(|(_, member)| &member.info);
        let lowest = infos().map(|info| info.level).min();
        let limits = infos().map(|info| info.limits).reduce(NodeLimits::smallest);
        let before = self.level;
        self.level = before.max(lowest.unwrap_or_default());
        self.groups.update(before..=self.level, &self.nodes);
        if before < FIXED_REPLICAS_LEVEL && self.records_fixed_replicas() {
            // Stored placements do not show whether a user has chosen their size. Below three nodes, it is the default.
            let placed = self.placements.keys().filter(|_| self.nodes.len() >= 3);
            self.fixed_replicas.extend(placed);
        }
        self.limits = limits.unwrap_or_default();
    }

    /// Sets the placement of a newly created log from the output of [`LogPlacement::encode`].
    ///
    /// # Errors
    /// Fails in the same cases as [`Members::apply`].
    pub fn put(&mut self, log: LogId, place: &[u8]) -> Result<(), Malformed> {
        self.apply(&Command::SetPlacement { log, place: decode(place)? }.encode())
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.nodes.get(&node).or_else(|| self.obelisks.get(&node).map(|it| &it.member))
    }

    /// Returns whether a node is a storage node and is not drained.
    #[must_use]
    pub fn is_active(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|member| member.state == MemberState::Active)
    }

    /// Returns the storage nodes, sorted by slot. [`Members::all_by_slot`] includes the obelisk nodes.
    #[must_use]
    pub fn by_slot(&self) -> Vec<(NodeId, &Member)> {
        let mut members: Vec<_> = self.nodes.iter().map(|(node, it)| (*node, it)).collect();
        members.sort_by_key(|(_, member)| member.slot);
        members
    }

    /// Returns the node that stores the logs without a placement: the first node to join, or its successor if it was
    /// removed.
    #[must_use]
    pub const fn first(&self) -> Option<NodeId> {
        self.first
    }

    /// Returns the cluster's [`FEATURE_LEVEL`], which all members support. It never decreases.
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Returns whether all members support [`Command::FixReplicas`].
    #[must_use]
    pub const fn records_fixed_replicas(&self) -> bool {
        self.level >= FIXED_REPLICAS_LEVEL
    }

    /// Returns whether a user has, or may have, chosen the replica count of a log.
    #[must_use]
    pub fn has_fixed_replicas(&self, log: LogId) -> bool {
        !self.records_fixed_replicas() || self.fixed_replicas.contains(&log)
    }

    /// Returns the limits that all members support.
    #[must_use]
    pub const fn limits(&self) -> NodeLimits {
        self.limits
    }

    /// Returns `true` if no node has joined yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the former members, which can never rejoin.
    #[must_use]
    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    /// Returns the high-water mark of id timestamps for a member slot, in milliseconds since 1970. No node that held
    /// the slot has issued an id with a timestamp at or after the mark. The next node to hold the member slot inherits
    /// its id slots and starts at this mark.
    #[must_use]
    pub fn ids_until(&self, slot: u16) -> u64 {
        self.ids_until.get(&slot).copied().unwrap_or_default()
    }

    /// Returns the token that a node needs in order to join.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the copysets and their nodes.
    pub fn copysets(&self) -> impl Iterator<Item = (GroupId, &BTreeSet<NodeId>)> {
        self.copysets.iter().map(|(group, nodes)| (*group, nodes))
    }

    /// Returns the nodes of a copyset.
    #[must_use]
    pub fn copyset(&self, group: GroupId) -> Option<&BTreeSet<NodeId>> {
        self.copysets.get(&group)
    }

    /// Returns whether `node` is the one that initializes a copyset's Raft group.
    #[must_use]
    pub fn is_founder(&self, node: NodeId, group: GroupId) -> bool {
        self.bootstrap_nodes.get(&group) == Some(&node)
    }

    /// Returns the placement of a log, or `None` if the log exists only on the first node.
    #[must_use]
    pub fn placement_of(&self, log: LogId) -> Option<&LogPlacement> {
        self.placements.get(&log)
    }

    /// Returns the placement of a partition, or `None` if the partition exists only on the first node.
    #[must_use]
    pub fn partition(&self, key: PartitionKey) -> Option<&PartitionPlacement> {
        self.placement_of(key.log)?.partitions.get(key.partition.get() as usize)
    }

    /// Returns whether a node stores a replica or the only copy of a partition.
    #[must_use]
    pub fn has_replica(&self, node: NodeId, key: PartitionKey) -> bool {
        match self.partition(key) {
            Some(partition) => partition.order.contains(&node),
            None => self.first() == Some(node),
        }
    }

    fn has_any_replica(&self, node: NodeId) -> bool {
        let mut partitions = self.placements.values().flat_map(|place| &place.partitions);
        partitions.any(|partition| partition.order.contains(&node))
    }

    /// Returns the desired replication of each partition in a copyset.
    #[must_use]
    pub fn desired_replication(
        &self,
        group: GroupId,
    ) -> BTreeMap<PartitionKey, DesiredReplication> {
        let mut wanted = BTreeMap::new();
        for (log, place) in &self.placements {
            for (number, partition) in (0..).zip(&place.partitions) {
                if partition.group == group {
                    let key = PartitionKey { log: *log, partition: PartitionId::new(number) };
                    wanted.insert(key, place.desired_replication(partition));
                }
            }
        }
        wanted
    }

    pub(crate) fn desired_replication_of(&self, key: PartitionKey) -> Option<DesiredReplication> {
        Some(self.placement_of(key.log)?.desired_replication(self.partition(key)?))
    }

    /// Computes a placement for a log, with `replicas` nodes per partition and a write quorum of `writes`. Existing
    /// replicas stay where they are, and replicas or partitions are added as needed. Drained and `unavailable` nodes
    /// get a replica only if there are too few other nodes.
    ///
    /// # Errors
    /// Fails if there are too few nodes. The error is the number of nodes.
    pub fn compute_placement(
        &self,
        log: Option<LogId>,
        partitions: u32,
        (replicas, writes): (u32, u32),
        unavailable: &BTreeSet<NodeId>,
    ) -> Result<LogPlacement, usize> {
        placement::find(self, log, partitions, (replicas, writes), unavailable)
    }

    /// Returns the placements of all logs.
    pub(crate) fn placements(&self) -> impl Iterator<Item = &LogPlacement> {
        self.placements.values()
    }

    /// Returns the placement of every partition that has one, ordered by log and partition.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionKey, &PartitionPlacement)> {
        self.placements.iter().flat_map(|(log, place)| {
            let key = |number| PartitionKey { log: *log, partition: PartitionId::new(number) };
            (0..).map(key).zip(&place.partitions)
        })
    }

    /// Encodes the whole state for a snapshot.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the state from a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are not a snapshot that this release supports.
    pub fn restore(state: &[u8]) -> Result<Self, Malformed> {
        decode(state)
    }
}

impl LogPlacement {
    /// Encodes the placement for the global Raft group's command that creates the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Returns the number of replicas of each partition.
    #[must_use]
    pub fn replicas(&self) -> u32 {
        let replicas = self.partitions.first().map_or(1, |partition| partition.order.len());
        u32::try_from(replicas).unwrap_or(u32::MAX)
    }

    fn desired_replication(&self, partition: &PartitionPlacement) -> DesiredReplication {
        let mut replicas = partition.order.clone();
        replicas.sort_unstable();
        DesiredReplication {
            quorum: Quorum { replicas, writes: self.writes as usize },
            order: partition.order.clone(),
            // Partitions that were added later may be on other nodes. They have no origin, because they were replicated
            // from the start.
            origin: self.origin.filter(|origin| partition.order.contains(origin)),
        }
    }
}
