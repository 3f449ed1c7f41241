//! The part of the global state that the Raft groups of partitions depend on: their first voters, and the progress of
//! an upgrade from the Raft groups of copysets.
//!
//! | phase | condition | Raft groups |
//! |---|---|---|
//! | before | A member has a feature level below [`LEVEL`]. | The groups of copysets hold the stored leaders. No partition has a leader. |
//! | switching | A member has not imported the final state of its copysets. | The groups of copysets are fenced. A member takes part in the groups of partitions once it has imported. |
//! | after | All members have imported or were removed. | The groups of copysets are deleted. |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use pyralog_log::ids::{LogId, PartitionId};

use super::{LogPlacement, Member, Members};
use crate::ids::{NodeId, PartitionKey};
use crate::raft::Malformed;
use crate::raft::encoding::Encoded;

/// The first feature level with one Raft group per partition.
const LEVEL: u32 = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionGroups {
    /// The members that must still import the state of their copysets.
    importing: BTreeSet<NodeId>,
    /// The first voters of the partitions that no longer have the same replicas.
    first_voters: BTreeMap<PartitionKey, Vec<NodeId>>,
}

/// A first voter is an index into a list of nodes, which keeps the largest possible state within the size of a snapshot.
impl Encoded for PartitionGroups {
    fn put(&self, bytes: &mut Vec<u8>) {
        let nodes: BTreeSet<NodeId> = self.first_voters.values().flatten().copied().collect();
        let indexes: BTreeMap<NodeId, u32> = nodes.iter().copied().zip(0..).collect();
        let shorten = |voters: &[NodeId]| voters.iter().map(|it| indexes[it]).collect::<Vec<_>>();
        let voters = self.first_voters.iter().map(|(key, voters)| (*key, shorten(voters)));
        self.importing.put(bytes);
        nodes.put(bytes);
        voters.collect::<BTreeMap<_, _>>().put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let (importing, nodes) = (Encoded::read(bytes)?, Vec::<NodeId>::read(bytes)?);
        let expand = |(key, indexes): (PartitionKey, Vec<u32>)| {
            let voters = indexes.into_iter().map(|at| nodes.get(at as usize).copied());
            Ok((key, voters.collect::<Option<_>>().ok_or(Malformed::Field("a first voter"))?))
        };
        let first_voters = BTreeMap::read(bytes)?.into_iter().map(expand);
        Ok(Self { importing, first_voters: first_voters.collect::<Result<_, _>>()? })
    }
}

impl PartitionGroups {
    /// Accounts for a change of the members, with which the feature level went through `levels`.
    pub(super) fn update(&mut self, levels: RangeInclusive<u32>, nodes: &BTreeMap<NodeId, Member>) {
        // A cluster that starts at the new level has nothing to import.
        if (1..LEVEL).contains(levels.start()) && levels.contains(&LEVEL) {
            self.importing.extend(nodes.keys());
        }
        self.importing.retain(|node| nodes.contains_key(node));
    }

    pub(super) fn imported(&mut self, node: NodeId) {
        self.importing.remove(&node);
    }

    pub(super) fn forget(&mut self, log: LogId) {
        self.first_voters.retain(|key, _| key.log != log);
    }
}

impl Members {
    /// Replaces the placement of a log, and remembers the first voters of the partitions whose replicas change.
    pub(super) fn set_placement(&mut self, log: LogId, place: LogPlacement) {
        let before = self.placements.get(&log);
        for (number, new) in (0..).zip(&place.partitions).filter(|_| self.level >= LEVEL) {
            let first = match before {
                // The node that has the records keeps the log available until the new replicas have caught up.
                None => place.origin.map(|origin| vec![origin]),
                Some(before) => before.partitions.get(number as usize).map(|old| old.order.clone()),
            };
            if let Some(first) = first.filter(|first| *first != new.order) {
                let key = PartitionKey { log, partition: PartitionId::new(number) };
                self.groups.first_voters.entry(key).or_insert(first);
            }
        }
        self.placements.insert(log, place);
    }

    /// Returns the voters with which a partition's Raft group starts: an odd number, in sorted order. The result never changes. If it
    /// did, nodes that have missed a move could form a second group.
    #[must_use]
    pub fn first_voters(&self, key: PartitionKey) -> Option<Vec<NodeId>> {
        let placed = &self.partition(key)?.order;
        let mut voters = self.groups.first_voters.get(&key).unwrap_or(placed).clone();
        // The last replica is the one that may have been unavailable when the partition was placed.
        voters.truncate((voters.len() - 1) | 1);
        voters.sort_unstable();
        Some(voters)
    }

    /// Returns whether all members support one Raft group per partition, so that the import can begin.
    #[must_use]
    pub const fn has_partition_groups(&self) -> bool {
        self.level >= LEVEL
    }

    /// Returns whether a node takes part in the Raft groups of partitions.
    #[must_use]
    pub fn is_in_partition_groups(&self, node: NodeId) -> bool {
        self.has_partition_groups() && !self.groups.importing.contains(&node)
    }

    /// Returns whether any member may still need the Raft groups of copysets.
    #[must_use]
    pub fn has_copyset_groups(&self) -> bool {
        !self.has_partition_groups() || !self.groups.importing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::{Command, NodeInfo};

    const KEY: PartitionKey = PartitionKey { log: LogId::new(1), partition: PartitionId::ZERO };

    /// Applies a command to a state that has been through a snapshot.
    fn apply(members: &mut Members, command: &Command) {
        *members = Members::restore(&members.save()).unwrap();
        members.apply(&command.encode()).unwrap();
    }

    fn join(members: &mut Members, node: u64, level: u32) {
        let info = NodeInfo { level, ..NodeInfo::default() };
        apply(members, &Command::Join { node: node.into(), info });
    }

    fn place(members: &mut Members, replicas: u32) {
        let place = members.compute_placement(Some(KEY.log), 1, (replicas, 1), &BTreeSet::new());
        apply(members, &Command::SetPlacement { log: KEY.log, place: place.unwrap() });
    }

    #[test]
    fn the_groups_of_copysets_stay_until_every_member_has_imported_or_left() {
        let mut members = Members::default();
        (1..=3).for_each(|node| join(&mut members, node, LEVEL - 1));
        (1..=2).for_each(|node| join(&mut members, node, LEVEL));
        assert!(!members.has_partition_groups());
        (3..=4).for_each(|node| join(&mut members, node, LEVEL));
        apply(&mut members, &Command::Imported { node: 1.into() });
        let takes_part = [1, 2, 3, 4].map(|node| members.is_in_partition_groups(node.into()));
        assert_eq!(takes_part, [true, false, false, true]);
        apply(&mut members, &Command::Imported { node: 2.into() });
        assert!(members.has_copyset_groups());
        apply(&mut members, &Command::Remove { node: 3.into() });
        assert!(!members.has_copyset_groups());
    }

    #[test]
    fn the_first_voter_of_a_log_that_predates_the_cluster_is_the_node_that_stores_it() {
        let mut members = Members::default();
        (1..=3).for_each(|node| join(&mut members, node, LEVEL));
        place(&mut members, 3);
        assert_eq!(members.first_voters(KEY), Some(vec![1.into()]));
    }

    #[test]
    fn the_first_voters_are_the_replicas_at_the_switch() {
        let mut members = Members::default();
        (1..=3).for_each(|node| join(&mut members, node, LEVEL - 1));
        place(&mut members, 1);
        place(&mut members, 3);
        (1..=3).for_each(|node| join(&mut members, node, LEVEL));
        for replicas in [2, 1, 1] {
            place(&mut members, replicas);
            assert_eq!(members.first_voters(KEY), Some(vec![1.into(), 2.into(), 3.into()]));
        }
    }
}
