//! Plans the moves that spread replicas evenly over the nodes, or that empty a node before it is removed.
//!
//! The planner uses consistent hashing with bounded loads. The Ankh ring gives each partition an order of preference
//! for the nodes. A node below its share takes replicas from the nodes above their share, and starts with the
//! partitions that prefer it most. A partition keeps its other replicas even if the ring would place them elsewhere,
//! because copying them would not improve the balance.
//!
//! Every step either reduces the number of replicas that share a rack, or keeps that number and makes the loads more
//! even. Planning ends when no such step is left, so a second run plans nothing. Replicas stay within their copyset.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_log::ids::LogId;
use pyralog_seq::ankh::{self, AnkhRing};

use crate::ids::{NodeId, PartitionKey};
use crate::members::{MemberState, Members, RemoveNodeError};

/// A planned change of a partition's replicas. Both lists start with the preferred leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    /// The partition.
    pub key: PartitionKey,
    /// The current replicas.
    pub from: Vec<NodeId>,
    /// The new replicas. If only their order differs from `from`, no records are copied.
    pub to: Vec<NodeId>,
}

/// Returns the moves that spread replicas over racks, and then replicas and preferred leaders evenly over the active
/// nodes. Drained nodes keep their replicas and receive none. The moves are ordered by log and partition.
#[must_use]
pub fn rebalance(members: &Members) -> Vec<PlannedMove> {
    let mut planner = Planner::new(members);
    while planner.pass(|step| step.shared_after < step.shared_before) {}
    let (total, nodes) = (planner.loads.values().sum::<usize>(), planner.loads.len().max(1));
    let (floor, ceiling) = (total / nodes, total.div_ceil(nodes));
    // The first bounds avoid steps that a later step would have to compensate for. The last pair applies if racks or
    // copysets make equal shares impossible.
    for (above, below) in [(ceiling, floor), (ceiling, ceiling), (floor, floor), (0, usize::MAX)] {
        while planner.pass(|step| {
            step.shared_after <= step.shared_before
                && step.source_load > above.max(step.target_load + 1)
                && step.target_load < below
        }) {}
    }
    planner.spread_leaders();
    planner.finish()
}

/// Returns the moves that take all replicas off `node`, except those of the logs in `kept`. Other replicas stay where
/// they are. A replica leaves its copyset only if the copyset has no other active node for it.
///
/// # Errors
/// Fails if no active node can take one of the replicas.
pub fn retire(
    members: &Members,
    node: NodeId,
    kept: &[LogId],
) -> Result<Vec<PlannedMove>, RemoveNodeError> {
    let mut planner = Planner::new(members);
    for at in 0..planner.partitions.len() {
        let Partition { planned, copyset, preferences } = &planner.partitions[at];
        let log = planned.key.log;
        if !planned.to.contains(&node) || kept.contains(&log) {
            continue;
        }
        let cost = |target: &NodeId| {
            let step = planner.step(&planned.to, node, *target);
            (!copyset.contains(target), step.shared_after, step.target_load)
        };
        let free = preferences.iter().copied().filter(|it| !planned.to.contains(it));
        let target = free.min_by_key(cost).ok_or(RemoveNodeError::TooFewNodes { log })?;
        planner.replace(at, node, target);
    }
    Ok(planner.finish())
}

/// The placement while it is being planned.
struct Planner<'a> {
    members: &'a Members,
    partitions: Vec<Partition<'a>>,
    /// The number of replicas on each active node.
    loads: BTreeMap<NodeId, usize>,
}

struct Partition<'a> {
    planned: PlannedMove,
    copyset: &'a BTreeSet<NodeId>,
    /// The active nodes, in ring order from the partition's position.
    preferences: Vec<NodeId>,
}

/// The facts that decide whether one replica should move from a source node to a target node.
struct Step {
    source_load: usize,
    target_load: usize,
    /// The number of the partition's other replicas in the source's rack.
    shared_before: usize,
    /// The number of the partition's other replicas in the target's rack.
    shared_after: usize,
}

impl<'a> Planner<'a> {
    fn new(members: &'a Members) -> Self {
        let active = members.by_slot().into_iter().filter(|it| it.1.state == MemberState::Active);
        let mut loads: BTreeMap<_, _> = active.map(|(node, _)| (node, 0)).collect();
        let points: Vec<_> = loads.keys().map(|node| ankh::Member::new(node.get())).collect();
        let ring = AnkhRing::new(&points).ok(); // There is no ring if all nodes are drained.
        let copysets: BTreeMap<_, _> = members.copysets().collect();
        let mut partitions = Vec::new();
        for (key, place) in members.partitions() {
            for node in &place.order {
                loads.entry(*node).and_modify(|load| *load += 1);
            }
            let position = key.to_string();
            let nodes = ring.iter().flat_map(|it| it.locate(position.as_bytes(), points.len()));
            partitions.push(Partition {
                planned: PlannedMove { key, from: place.order.clone(), to: place.order.clone() },
                copyset: copysets[&place.group],
                preferences: nodes.map(NodeId::new).collect(),
            });
        }
        Self { members, partitions, loads }
    }

    /// Offers every partition to its first preference, then to its second, and so on. Takes the steps that `is_wanted`
    /// accepts, and returns whether there were any.
    fn pass(&mut self, is_wanted: impl Fn(&Step) -> bool) -> bool {
        let mut has_moved = false;
        for rank in 0..self.loads.len() {
            for at in 0..self.partitions.len() {
                let Partition { planned, copyset, preferences } = &self.partitions[at];
                let target = preferences[rank];
                if planned.to.contains(&target) || !copyset.contains(&target) {
                    continue;
                }
                // Among equally loaded sources, the one that the partition prefers least gives up its replica.
                let sources = preferences.iter().copied().filter(|it| planned.to.contains(it));
                let wanted = sources.filter(|it| is_wanted(&self.step(&planned.to, *it, target)));
                if let Some(source) = wanted.max_by_key(|it| self.loads[it]) {
                    self.replace(at, source, target);
                    has_moved = true;
                }
            }
        }
        has_moved
    }

    fn step(&self, replicas: &[NodeId], source: NodeId, target: NodeId) -> Step {
        let rack = |node| self.members.get(node).map_or("", |it| it.info.rack.as_str());
        let shared = |name: &str| {
            let others = replicas.iter().filter(|it| **it != source && !name.is_empty());
            others.filter(|it| rack(**it) == name).count()
        };
        let load = |node| self.loads.get(&node).copied().unwrap_or_default();
        Step {
            source_load: load(source),
            target_load: load(target),
            shared_before: shared(rack(source)),
            shared_after: shared(rack(target)),
        }
    }

    fn replace(&mut self, at: usize, source: NodeId, target: NodeId) {
        let replicas = &mut self.partitions[at].planned.to;
        replicas.iter_mut().filter(|it| **it == source).for_each(|it| *it = target);
        self.loads.entry(source).and_modify(|load| *load -= 1);
        self.loads.entry(target).and_modify(|load| *load += 1);
    }

    /// Reorders replicas until no preferred leader has two partitions more than one of its followers.
    fn spread_leaders(&mut self) {
        let mut leads: BTreeMap<_, usize> = self.loads.keys().map(|node| (*node, 0)).collect();
        for partition in &self.partitions {
            leads.entry(partition.planned.to[0]).and_modify(|count| *count += 1);
        }
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for Partition { planned: PlannedMove { to, .. }, .. } in &mut self.partitions {
                let counts = (0..to.len()).filter_map(|at| Some((*leads.get(&to[at])?, at)));
                if let Some((least, at)) = counts.min()
                    && leads.get(&to[0]).is_some_and(|count| *count > least + 1)
                {
                    leads.entry(to[0]).and_modify(|count| *count -= 1);
                    leads.insert(to[at], least + 1);
                    to.swap(0, at);
                    has_changed = true;
                }
            }
        }
    }

    fn finish(self) -> Vec<PlannedMove> {
        self.partitions.into_iter().map(|it| it.planned).filter(|it| it.from != it.to).collect()
    }
}

#[cfg(test)]
mod tests;
