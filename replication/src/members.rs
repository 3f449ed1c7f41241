//! The nodes of a cluster, and which of them keep which partitions: what group 0 agrees on besides the logs.
//!
//! Nodes are divided into copysets, each with a Raft group of its own that decides who leads the partitions in it. A partition
//! belongs to one copyset for good; its replicas are on some of that copyset's nodes. A log without a place was there before the
//! cluster: it is on the first node only, and in no copyset.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pyralog_log::ids::{LogId, PartitionId};

use crate::failover::Wanted;
use crate::ids::{GroupId, NodeId, PartitionKey};
use crate::limits::MEMBERS_MAX;
use crate::placement;
use crate::quorum::Quorum;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, decode, encode, encode_fields, encode_variants, read_tag};

/// The newest level of what nodes agree on that this release knows. A release that adds a command or a field to the state of a group
/// raises it, and uses neither before [`Members::level`] has come that far: older members would have to stop.
pub const FEATURE_LEVEL: u32 = 6;

/// A node, as it described itself when it was started last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// For people.
    pub name: String,
    /// What it shares a power supply or a switch with; empty if that is not known.
    pub rack: String,
    /// Where it listens for nodes.
    pub address: String,
    /// Where each of its cores listens for clients: host and port.
    pub shards: Vec<(String, u16)>,
    /// The public key that it proves its identity with.
    pub key: [u8; 32],
    /// The [`FEATURE_LEVEL`] of its release.
    pub level: u32,
    /// What it takes of others.
    pub limits: NodeLimits,
    /// Whether it has an object store.
    pub has_store: bool,
}

/// What a node takes at most. It belongs to its release, and neighbouring releases may differ: all heed the smallest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLimits {
    /// Bytes of a batch. A message has room for two.
    pub batch_bytes: u32,
    /// Partitions of a log.
    pub partitions: u32,
}

impl NodeLimits {
    /// The smaller ones of both.
    #[must_use]
    pub fn smallest(self, other: Self) -> Self {
        Self {
            batch_bytes: self.batch_bytes.min(other.batch_bytes),
            partitions: self.partitions.min(other.partitions),
        }
    }
}

/// What a node is in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It takes its part.
    Active,
    /// It should lead nothing.
    Draining,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its small number. That of a removed node is dealt again as late as possible, because ids carry it.
    pub slot: u16,
    /// What it said of itself.
    pub info: NodeInfo,
    /// What it is.
    pub state: MemberState,
}

/// Where the partitions of a log are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// How many replicas must have a record before it is final.
    pub writes: u32,
    /// The node that wrote the log alone before it had replicas.
    pub origin: Option<NodeId>,
    /// The partitions, by number.
    pub partitions: Vec<PartitionPlace>,
}

/// Where a partition is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionPlace {
    /// The copyset that it belongs to.
    pub group: GroupId,
    /// The nodes that have a replica; the first one should lead.
    pub order: Vec<NodeId>,
}

/// A change of [`Members`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A node joins, or was started again. It stays out if there are [`MEMBERS_MAX`], if it was removed: others count on it that
    /// its records are gone, or if its release is too old to know what the others agree on or to take what they have.
    Join {
        /// The node.
        node: NodeId,
        /// What it says of itself.
        info: NodeInfo,
    },
    /// A node should lead nothing, or may lead again.
    Drain {
        /// The node.
        node: NodeId,
        /// Whether it is to be drained.
        is_drained: bool,
    },
    /// A node that keeps no partition is forgotten.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// The partitions of a log are here from now on.
    Place {
        /// The log.
        log: LogId,
        /// Where they are.
        place: Place,
    },
    /// A log was deleted.
    Forget {
        /// The log.
        log: LogId,
    },
    /// Nodes need this to join.
    Token {
        /// The token.
        token: String,
    },
    /// No node has issued an id with its time or a later one.
    Ids {
        /// Times of nodes, in milliseconds since 1970.
        until: BTreeMap<NodeId, u64>,
    },
}

/// Why a node cannot be forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Irreplaceable {
    /// No other node has the records of a log.
    OnlyReplica {
        /// The log.
        log: LogId,
    },
    /// No other node is free to take over its replicas of a log.
    TooFewNodes {
        /// The log.
        log: LogId,
    },
}

impl fmt::Display for Irreplaceable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OnlyReplica { log } => write!(
                formatter,
                "only this node has the records of log {log}: start it again, or delete the log"
            ),
            Self::TooFewNodes { log } => write!(
                formatter,
                "no other node can take over its replicas of log {log}: add a node first"
            ),
        }
    }
}

impl std::error::Error for Irreplaceable {}

/// The state. The same on all nodes after the same commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    nodes: BTreeMap<NodeId, Member>,
    /// The slot after the one that was dealt last.
    next_slot: u16,
    copysets: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// Who begins the group of a copyset. Always the same node, or there would be two such groups.
    founders: BTreeMap<GroupId, NodeId>,
    places: BTreeMap<LogId, Place>,
    token: String,
    removed: BTreeSet<NodeId>,
    /// By small number: no node that had it has issued an id with this time or a later one.
    ids_until: BTreeMap<u16, u64>,
    /// Has the logs without a place.
    first: Option<NodeId>,
    /// The lowest level of all members, once they had it.
    level: u32,
    /// The smallest of all members. A node with smaller ones may not be able to copy what there is.
    limits: NodeLimits,
}

encode_fields!(NodeInfo { name, rack, address, shards, key, level, limits, has_store });
encode_fields!(NodeLimits { batch_bytes, partitions });
encode_fields!(Member { slot, info, state });
encode_fields!(Place { writes, origin, partitions });
encode_fields!(PartitionPlace { group, order });
encode_fields!(Members {
    nodes,
    next_slot,
    copysets,
    founders,
    places,
    token,
    removed,
    ids_until,
    first,
    level,
    limits
});
encode_variants!(Command {
    1 => Join { node, info },
    2 => Drain { node, is_drained },
    3 => Remove { node },
    4 => Place { log, place },
    5 => Forget { log },
    6 => Token { token },
    7 => Ids { until }
});

impl Encoded for (String, u16) {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.0.put(bytes);
        self.1.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok((String::read(bytes)?, u16::read(bytes)?))
    }
}

impl Encoded for MemberState {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(match self {
            Self::Active => 1,
            Self::Draining => 2,
        });
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        match read_tag(bytes)? {
            1 => Ok(Self::Active),
            2 => Ok(Self::Draining),
            _ => Err(Malformed::Field("the state of a member")),
        }
    }
}

impl Command {
    /// What goes through group 0.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Members {
    /// Applies a command. One that does not fit changes nothing.
    ///
    /// # Errors
    /// If the bytes are no command that this release knows. Nothing has changed, and this node must not go on: the others have
    /// applied it.
    pub fn apply(&mut self, command: &[u8]) -> Result<(), Malformed> {
        match decode(command)? {
            Command::Join { node, info } => self.join(node, info),
            Command::Drain { node, is_drained } => {
                if let Some(member) = self.nodes.get_mut(&node) {
                    member.state =
                        if is_drained { MemberState::Draining } else { MemberState::Active };
                }
            }
            Command::Remove { node } if !self.keeps_any(node) => {
                self.removed.extend(self.nodes.remove(&node).map(|_| node));
                for (group, nodes) in &mut self.copysets {
                    nodes.remove(&node);
                    if nodes.is_empty() {
                        self.founders.remove(group); // the next node begins it anew
                    }
                }
                if self.first == Some(node) {
                    self.first = self.by_slot().first().map(|(next, _)| *next);
                }
                self.follow_releases();
            }
            Command::Place { log, place } => {
                let fits = |partition: &PartitionPlace| {
                    self.copysets.contains_key(&partition.group)
                        && !partition.order.is_empty()
                        && partition.order.iter().all(|node| self.nodes.contains_key(node))
                };
                // One that was found before the log got more partitions would lose these.
                let present = self.places.get(&log).map_or(0, |place| place.partitions.len());
                if place.partitions.len() >= present && place.partitions.iter().all(fits) {
                    for partition in &place.partitions {
                        self.copysets.entry(partition.group).or_default().extend(&partition.order);
                    }
                    self.places.insert(log, place);
                }
            }
            Command::Forget { log } => drop(self.places.remove(&log)),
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
        if !self.fits(&info) {
            return;
        }
        if let Some(member) = self.nodes.get_mut(&node) {
            member.info = info;
            return self.follow_releases();
        }
        let is_free = |slot: &u16| self.nodes.values().all(|member| member.slot != *slot);
        let slots = (self.next_slot..MEMBERS_MAX).chain(0..self.next_slot);
        if let Some(slot) =
            slots.into_iter().find(is_free).filter(|_| !self.removed.contains(&node))
        {
            self.next_slot = (slot + 1) % MEMBERS_MAX;
            self.nodes.insert(node, Member { slot, info, state: MemberState::Active });
            self.first.get_or_insert(node);
            placement::admit(node, &self.nodes, &mut self.copysets);
            for (group, nodes) in &self.copysets {
                let first = nodes.iter().min_by_key(|node| self.nodes[*node].slot);
                self.founders.entry(*group).or_insert(*first.unwrap_or(&node));
            }
            self.follow_releases();
        }
    }

    /// Whether a node with this release can be a member.
    #[must_use]
    pub fn fits(&self, info: &NodeInfo) -> bool {
        info.level >= self.level && info.limits.smallest(self.limits) == self.limits
    }

    /// All members may have a newer release now.
    fn follow_releases(&mut self) {
        let infos = || self.nodes.values().map(|member| &member.info);
        let lowest = infos().map(|info| info.level).min();
        self.level = self.level.max(lowest.unwrap_or_default());
        self.limits =
            infos().map(|info| info.limits).reduce(NodeLimits::smallest).unwrap_or_default();
    }

    /// Puts a log that was just created where [`Place::encode`] says.
    ///
    /// # Errors
    /// As [`Members::apply`].
    pub fn put(&mut self, log: LogId, place: &[u8]) -> Result<(), Malformed> {
        self.apply(&Command::Place { log, place: decode(place)? }.encode())
    }

    /// The member with this id.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.nodes.get(&node)
    }

    /// The members, in order of slot.
    #[must_use]
    pub fn by_slot(&self) -> Vec<(NodeId, &Member)> {
        let mut members: Vec<_> = self.nodes.iter().map(|(node, it)| (*node, it)).collect();
        members.sort_by_key(|(_, member)| member.slot);
        members
    }

    /// The node that has the logs without a place: the first one, or the next after it was removed.
    #[must_use]
    pub const fn first(&self) -> Option<NodeId> {
        self.first
    }

    /// Up to which [`FEATURE_LEVEL`] the members agree on things: all of them know it. It never falls.
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// What all members take.
    #[must_use]
    pub const fn limits(&self) -> NodeLimits {
        self.limits
    }

    /// Whether no node has joined yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Nodes that were members and will never come back.
    #[must_use]
    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    /// No node that had this small number has issued an id with this time, in milliseconds since 1970, or a later one. The next node
    /// with that number, and so with the same slots of ids, begins there.
    #[must_use]
    pub fn ids_until(&self, slot: u16) -> u64 {
        self.ids_until.get(&slot).copied().unwrap_or_default()
    }

    /// What a node needs to join.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// The copysets and their nodes.
    pub fn copysets(&self) -> impl Iterator<Item = (GroupId, &BTreeSet<NodeId>)> {
        self.copysets.iter().map(|(group, nodes)| (*group, nodes))
    }

    /// Whether this node begins the group of a copyset.
    #[must_use]
    pub fn founds(&self, node: NodeId, group: GroupId) -> bool {
        self.founders.get(&group) == Some(&node)
    }

    /// Where a log is; `None` if it is on the first node only.
    #[must_use]
    pub fn place(&self, log: LogId) -> Option<&Place> {
        self.places.get(&log)
    }

    /// Where a partition is; `None` if it is on the first node only.
    #[must_use]
    pub fn partition(&self, key: PartitionKey) -> Option<&PartitionPlace> {
        self.place(key.log)?.partitions.get(key.partition.get() as usize)
    }

    /// Whether a node has a replica of a partition, or all of it.
    #[must_use]
    pub fn keeps(&self, node: NodeId, key: PartitionKey) -> bool {
        match self.partition(key) {
            Some(partition) => partition.order.contains(&node),
            None => self.first() == Some(node),
        }
    }

    fn keeps_any(&self, node: NodeId) -> bool {
        let mut partitions = self.places.values().flat_map(|place| &place.partitions);
        partitions.any(|partition| partition.order.contains(&node))
    }

    /// How the partitions of a copyset should be replicated.
    #[must_use]
    pub fn wanted(&self, group: GroupId) -> BTreeMap<PartitionKey, Wanted> {
        let mut wanted = BTreeMap::new();
        for (log, place) in &self.places {
            for (number, partition) in (0..).zip(&place.partitions) {
                if partition.group == group {
                    let key = PartitionKey { log: *log, partition: PartitionId::new(number) };
                    wanted.insert(key, place.wanted(partition));
                }
            }
        }
        wanted
    }

    /// A place for a log: `replicas` nodes for each of its partitions, of which `writes` must have a record. What the log has now
    /// stays where it is, and gets more replicas or more partitions. Drained and `unavailable` nodes get a replica only if the others
    /// are too few.
    ///
    /// # Errors
    /// How many nodes there are, if they are too few.
    pub fn find_place(
        &self,
        log: Option<LogId>,
        partitions: u32,
        (replicas, writes): (u32, u32),
        unavailable: &BTreeSet<NodeId>,
    ) -> Result<Place, usize> {
        placement::find(self, log, partitions, (replicas, writes), unavailable)
    }

    /// What to agree on, all at once, to forget a node that will not come back: others take its replicas over. The caller makes sure
    /// that no log without a place is lost with it.
    ///
    /// # Errors
    /// Why it has to stay.
    pub fn replace(&self, node: NodeId) -> Result<Vec<Command>, Irreplaceable> {
        let mut commands = Vec::new();
        for (log, place) in &self.places {
            let on_it: Vec<_> =
                place.partitions.iter().filter(|it| it.order.contains(&node)).collect();
            if on_it.iter().any(|partition| partition.order.len() == 1) {
                return Err(Irreplaceable::OnlyReplica { log: *log });
            }
            if !on_it.is_empty() {
                let place = placement::replace(self, place, node);
                let place = place.ok_or(Irreplaceable::TooFewNodes { log: *log })?;
                commands.push(Command::Place { log: *log, place });
            }
        }
        commands.push(Command::Remove { node });
        Ok(commands)
    }

    /// All places.
    pub(crate) fn places(&self) -> impl Iterator<Item = &Place> {
        self.places.values()
    }

    /// The whole state, for a snapshot.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        encode(self)
    }

    /// The state of a snapshot.
    ///
    /// # Errors
    /// If the bytes are none that this release knows.
    pub fn restore(state: &[u8]) -> Result<Self, Malformed> {
        decode(state)
    }
}

impl Place {
    /// What goes through group 0 with the creation of the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Returns how many replicas each partition has.
    #[must_use]
    pub fn replicas(&self) -> u32 {
        let replicas = self.partitions.first().map_or(1, |partition| partition.order.len());
        u32::try_from(replicas).unwrap_or(u32::MAX)
    }

    fn wanted(&self, partition: &PartitionPlace) -> Wanted {
        let mut replicas = partition.order.clone();
        replicas.sort_unstable();
        Wanted {
            quorum: Quorum { replicas, writes: self.writes as usize },
            order: partition.order.clone(),
            // Partitions that the log got later may be elsewhere, and were never alone.
            origin: self.origin.filter(|origin| partition.order.contains(origin)),
        }
    }
}
