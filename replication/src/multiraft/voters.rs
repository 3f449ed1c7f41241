//! The voters of a partition's Raft group, and the subsets of them that form a quorum.
//!
//! A quorum is normally a majority of each set of voters. Two more cases let a group continue after an operator has
//! removed lost nodes:
//!
//! | removed voters of a set | quorum | reason |
//! |---|---|---|
//! | half | all other voters | Every majority includes one of them. |
//! | more than half: the set is *lost* | all nodes of the copyset | The removed voters may have chosen other voters, which are all in the copyset. |

use std::collections::BTreeSet;

use super::ClusterView;
use super::entry::Entry;
use crate::failover::Health;
use crate::ids::{NodeId, PartitionKey};

/// The voters that an entry names, together with the state of their nodes.
pub(super) struct Voters<'a> {
    view: &'a ClusterView<'a>,
    /// One set, or two during joint consensus.
    pub(super) sets: Vec<Vec<NodeId>>,
    /// The nodes that should have a replica, with the preferred leader first.
    pub(super) order: &'a [NodeId],
    copyset: &'a BTreeSet<NodeId>,
}

pub(super) fn is_majority(set: &[NodeId], has: impl Fn(NodeId) -> bool) -> bool {
    2 * set.iter().filter(|node| has(**node)).count() > set.len()
}

impl ClusterView<'_> {
    pub(super) fn health(&self, node: NodeId) -> Health {
        self.coordinator.health_of(node)
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        matches!(self.health(node), Health::Alive { .. })
    }

    pub(super) fn is_removed(&self, node: NodeId) -> bool {
        self.members.removed().contains(&node)
    }

    /// Returns whether the removed voters of a set could have committed an entry by themselves.
    pub(super) fn is_lost(&self, set: &[NodeId]) -> bool {
        is_majority(set, |node| self.is_removed(node))
    }
}

impl<'a> Voters<'a> {
    /// Returns `None` if this node does not know the partition yet.
    pub(super) fn new(view: &'a ClusterView<'a>, key: PartitionKey, entry: &Entry) -> Option<Self> {
        let place = view.members.partition(key)?;
        let sets = match &entry.voters[..] {
            [] => vec![view.members.first_voters(key)?],
            sets => sets.to_vec(),
        };
        Some(Self { view, sets, order: &place.order, copyset: view.members.copyset(place.group)? })
    }

    pub(super) fn is_lost(&self) -> bool {
        self.sets.iter().any(|set| self.view.is_lost(set))
    }

    pub(super) fn is_quorum(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.sets.iter().all(|set| {
            if self.view.is_lost(set) {
                return self.copyset.iter().all(|node| has(*node));
            }
            is_majority(set, &has) || set.iter().all(|it| has(*it) || self.view.is_removed(*it))
        })
    }

    /// Returns whether a quorum may need a node.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.sets.iter().any(|set| set.contains(&node))
            || self.is_lost() && self.copyset.contains(&node)
    }

    /// Returns the voters and the learners.
    pub(super) fn members(&self) -> BTreeSet<NodeId> {
        let nodes = self.sets.iter().flatten().chain(self.copyset).copied();
        nodes.filter(|node| !self.view.is_removed(*node)).collect()
    }

    /// Returns whether a node must not lead the group, because it is on standby and the healthy nodes form a quorum.
    pub(super) fn excludes(&self, node: NodeId) -> bool {
        self.view.standby.contains(&node) && self.is_quorum(|it| self.view.healthy.contains(&it))
    }

    /// Returns the number of nodes that should start an election before this one.
    pub(super) fn rank(&self) -> usize {
        let position = |node| (self.order.iter().position(|it| *it == node).ok_or(()), node);
        let is_before = |node: &NodeId| {
            position(*node) < position(self.view.node)
                && self.contains(*node)
                && self.view.is_alive(*node)
                && !self.excludes(*node)
        };
        self.members().into_iter().filter(is_before).count()
    }
}
