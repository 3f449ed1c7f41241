//! The voters of a partition's Raft group, and the subsets of them that form a quorum.
//!
//! A quorum is a majority of each set of voters. The exception is a *lost* set, of which an operator has removed a
//! majority. Its quorum is all nodes of the copyset, because the removed voters may have chosen any of them as voters.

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
                self.copyset.iter().all(|node| has(*node))
            } else {
                is_majority(set, &has)
            }
        })
    }

    /// Returns the voters for these replicas, in sorted order. An even number of replicas gets another node of the
    /// copyset as a witness, so that the group survives the failure of half of the replicas. A running node is preferred. If there is no such node,
    /// the newest member does not vote, as in the global Raft group.
    pub(super) fn for_replicas(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        let mut voters = replicas.to_vec();
        if replicas.len().is_multiple_of(2) {
            let is_voter = |node| self.sets.iter().any(|set| set.contains(node));
            let others = self.copyset.iter().filter(|node| !replicas.contains(node));
            if let Some(witness) =
                others.min_by_key(|it| (!self.view.is_alive(**it), !is_voter(*it)))
            {
                voters.push(*witness);
            } else {
                voters.sort_by_key(|node| {
                    self.view.members.get(*node).map_or(u16::MAX, |it| it.slot)
                });
                voters.pop();
            }
        }
        debug_assert!(voters.len() % 2 == 1, "the number of voters must be odd: {voters:?}");
        voters.sort_unstable();
        voters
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

    /// Returns whether a node must not lead the group, because it cannot reach a quorum, or because it has a problem and
    /// another voter has none.
    pub(super) fn excludes(&self, node: NodeId) -> bool {
        let ClusterView { broken_links, healthy, .. } = self.view;
        let is_connected = |from| self.is_quorum(|to| !broken_links.contains(&(from, to)));
        let is_fit = |node: &NodeId| healthy.contains(node) && is_connected(*node);
        !is_fit(&node) && (!is_connected(node) || self.sets.iter().flatten().any(is_fit))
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
