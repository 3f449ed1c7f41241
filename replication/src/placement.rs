//! Assigns nodes to copysets and replicas to nodes, and chooses the Raft voters.
//!
//! Data is lost when all nodes that store it fail together. If each partition had an arbitrary replica set, almost any
//! small set of nodes would hold all replicas of some partition
//! ([Copysets](https://www.usenix.org/conference/atc13/technical-sessions/presentation/cidon), 2013). The nodes of a
//! copyset are therefore arranged in a ring, and each partition is placed on adjacent nodes. Then `n` nodes form only
//! `n` replica sets, regardless of the number of partitions. Each node shares partitions with a few other nodes, which
//! can restore its data.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_log::ids::LogId;

use crate::ids::{GroupId, NodeId};
use crate::limits::COPYSET_NODES_MAX;
use crate::members::{LogPlacement, Member, Members, PartitionPlacement};

/// Initial number of nodes in an additional copyset. It equals the usual number of replicas.
const COPYSET_NODES_MIN: usize = 3;

/// Adds a new node to the smallest copyset. If all copysets are full, creates a new one from the new node and the nodes
/// that are in the fewest copysets.
///
/// Every node runs this function and must get the same result, even on a different release. Changing the algorithm
/// requires a new command.
pub(crate) fn admit(
    node: NodeId,
    members: &BTreeMap<NodeId, Member>,
    copysets: &mut BTreeMap<GroupId, BTreeSet<NodeId>>,
) {
    let smallest = copysets.values_mut().min_by_key(|nodes| nodes.len());
    if let Some(nodes) = smallest.filter(|nodes| nodes.len() < COPYSET_NODES_MAX) {
        nodes.insert(node);
        return;
    }
    let memberships = |other: &NodeId| {
        let count = copysets.values().filter(|nodes| nodes.contains(other)).count();
        (count, members[other].slot)
    };
    let mut others: Vec<NodeId> = members.keys().copied().filter(|other| *other != node).collect();
    others.sort_by_key(memberships);
    let next = copysets.keys().last().map_or(1, |group| group.get() + 1);
    let nodes = others.into_iter().take(COPYSET_NODES_MIN - 1).chain([node]).collect();
    copysets.insert(GroupId::new(next), nodes);
}

/// See `Members::choose_placement`.
pub(crate) fn find(
    members: &Members,
    log: Option<LogId>,
    partitions: u32,
    (replicas, writes): (u32, u32),
    unavailable: &BTreeSet<NodeId>,
) -> Result<LogPlacement, usize> {
    let (present, replicas) = (log.and_then(|log| members.placement_of(log)), replicas as usize);
    let origin = match (log, present) {
        (Some(_), None) => members.first(),
        (_, present) => present.and_then(|place| place.origin),
    };
    let ring = Ring::new(members, unavailable);
    let mut places = present.map_or(Vec::new(), |place| place.partitions.clone());
    for place in &mut places {
        if place.order.len() > replicas {
            // The last replicas are dropped. The origin stays, because it may have the only copy of the records.
            place.order.sort_by_key(|node| unavailable.contains(node) && origin != Some(*node));
        }
        resize_replica_set(members, &ring, place, replicas)?;
    }
    let mut leads = LeaderCounts::new(members, &ring.preferred, &places);
    for number in places.len()..partitions as usize {
        let mut place = leads.next(members, origin.filter(|_| present.is_none()))?;
        resize_replica_set(members, &ring, &mut place, replicas)?;
        if let [_, others @ ..] = &mut place.order[..]
            && !others.is_empty()
        {
            // Rotate the followers, so that a failed leader's partitions are spread evenly over the other nodes.
            others.rotate_left(number / ring.preferred.len() % others.len());
        }
        places.push(place);
    }
    Ok(LogPlacement { writes, origin, partitions: places })
}

/// Returns a log's placement without `node`, or `None` if other nodes cannot take over all of its replicas.
pub(crate) fn replace(
    members: &Members,
    place: &LogPlacement,
    node: NodeId,
    unavailable: &BTreeSet<NodeId>,
) -> Option<LogPlacement> {
    let mut ring = Ring::new(members, &(unavailable | &[node].into()));
    ring.preferred.retain(|other| *other != node);
    ring.spare.retain(|other| *other != node);
    let mut place = place.clone();
    for partition in place.partitions.iter_mut().filter(|it| it.order.contains(&node)) {
        let replicas = partition.order.len();
        partition.order.retain(|other| *other != node);
        resize_replica_set(members, &ring, partition, replicas).ok()?;
    }
    Some(place)
}

/// The nodes that may receive replicas, in slot order.
struct Ring {
    /// The nodes that are neither drained nor unavailable; all nodes if there is no such node.
    preferred: Vec<NodeId>,
    /// The remaining nodes, with drained nodes first. They get a replica only if a partition would otherwise have too
    /// few replicas. A log that is created during maintenance therefore gets as many replicas as any other log.
    spare: Vec<NodeId>,
}

impl Ring {
    fn new(members: &Members, unavailable: &BTreeSet<NodeId>) -> Self {
        let is_preferred = |node: &NodeId| members.is_active(*node) && !unavailable.contains(node);
        let nodes = members.by_slot().into_iter().map(|(node, _)| node);
        let (preferred, mut spare): (Vec<_>, Vec<_>) = nodes.partition(is_preferred);
        spare.sort_by_key(|node| unavailable.contains(node));
        if preferred.is_empty() {
            return Self { preferred: spare, spare: Vec::new() };
        }
        Self { preferred, spare }
    }
}

/// For each node, the number of a log's partitions that prefer this node as their leader. Each log starts at a
/// different node, so that single-partition logs are also spread over the nodes.
struct LeaderCounts(Vec<(NodeId, usize)>);

impl LeaderCounts {
    fn new(members: &Members, ring: &[NodeId], places: &[PartitionPlacement]) -> Self {
        let count = |node| places.iter().filter(|place| place.order[0] == node).count();
        let mut leads: Vec<_> = ring.iter().map(|node| (*node, count(*node))).collect();
        let turn = members.placements().count() % leads.len().max(1);
        leads.rotate_left(turn);
        Self(leads)
    }

    /// Returns the initial placement of the next partition: its preferred leader, plus `origin`, the node that already
    /// has the partition's records.
    fn next(
        &mut self,
        members: &Members,
        origin: Option<NodeId>,
    ) -> Result<PartitionPlacement, usize> {
        let copyset_of = |node| {
            let has_both = |(_, nodes): &(GroupId, &BTreeSet<NodeId>)| {
                nodes.contains(&node) && origin.is_none_or(|origin| nodes.contains(&origin))
            };
            let smallest = members.copysets().filter(has_both).min_by_key(|(_, it)| it.len());
            smallest.map(|(group, _)| group)
        };
        let nodes = self.0.len();
        let candidates = self.0.iter_mut().filter_map(|lead| Some((copyset_of(lead.0)?, lead)));
        let (group, (leader, count)) = candidates.min_by_key(|(_, lead)| lead.1).ok_or(nodes)?;
        *count += 1;
        let origin = origin.filter(|origin| origin != leader);
        Ok(PartitionPlacement { group, order: [*leader].into_iter().chain(origin).collect() })
    }
}

/// Adds or removes replicas until a partition has `replicas` of them. The first replicas in the list are kept, so that
/// records are copied only to new replicas. New replicas go to the copyset's next nodes in the ring, in different
/// racks where possible. If the copyset is too small, nodes outside it are used.
///
/// # Errors
/// Fails if there are too few nodes. The error is the number of nodes.
fn resize_replica_set(
    members: &Members,
    Ring { preferred: ring, spare }: &Ring,
    place: &mut PartitionPlacement,
    replicas: usize,
) -> Result<(), usize> {
    let copyset = members.copysets().find(|(group, _)| *group == place.group);
    let rack_of = |node: &NodeId| members.get(*node).map_or("", |it| it.info.rack.as_str());
    let first = place.order.first().and_then(|first| ring.iter().position(|node| node == first));
    let (before, after) = ring.split_at(first.unwrap_or_default());
    while place.order.len() < replicas {
        let rank = |node: &&NodeId| {
            let is_outside = copyset.is_none_or(|(_, nodes)| !nodes.contains(*node));
            let rack = rack_of(node);
            let is_shared = place.order.iter().any(|other| rack_of(other) == rack);
            (spare.contains(node), is_outside, is_shared && !rack.is_empty())
        };
        let free =
            after.iter().chain(before).chain(spare).filter(|node| !place.order.contains(node));
        place.order.push(*free.min_by_key(rank).ok_or(ring.len() + spare.len())?);
    }
    place.order.truncate(replicas);
    Ok(())
}

/// Returns the replica count of internal logs in a cluster of this size. Every client depends on these logs. So if the
/// global Raft group can survive the loss of two nodes, these logs get enough replicas to survive it too.
#[must_use]
pub const fn internal_replicas(nodes: usize) -> u32 {
    match nodes {
        0 | 1 => 1,
        2 => 2,
        3 | 4 => 3,
        _ => 5,
    }
}

/// Returns the reduced placement of an internal log for the cluster without `node`. Returns `None` unless the log has
/// more replicas than the smaller cluster needs.
#[must_use]
pub fn shrink_internal(members: &Members, log: LogId, node: NodeId) -> Option<LogPlacement> {
    if members.is_obelisk(node) {
        return None;
    }
    let replicas = internal_replicas(members.by_slot().len().saturating_sub(1));
    let mut place = members.placement_of(log).filter(|place| place.replicas() > replicas)?.clone();
    for partition in &mut place.partitions {
        partition.order.retain(|other| *other != node);
        partition.order.truncate(replicas as usize);
    }
    Some(LogPlacement { writes: replicas / 2 + 1, ..place })
}

/// Returns the nodes that should vote in the global Raft group.
#[must_use]
pub fn voters(members: &Members) -> BTreeSet<NodeId> {
    voters_of(members, &members.by_slot().iter().map(|(node, _)| *node).collect())
}

/// Chooses 1, 3, 5 or 7 voters for a Raft group of `nodes`. The voters cover as many racks as possible. Beyond that,
/// low member slots are preferred, so that a new member rarely changes the choice. A node is not chosen until it has
/// published its address. Such a node would become unreachable if the nodes that know its address were lost.
#[must_use]
pub fn voters_of(members: &Members, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut racks = BTreeMap::<&str, usize>::new();
    let mut candidates: Vec<(usize, u16, NodeId)> = Vec::new();
    let can_vote = |(node, member): &(NodeId, &Member)| {
        nodes.contains(node) && !member.info.address.is_empty()
    };
    for (node, member) in members.by_slot().into_iter().filter(can_vote) {
        let rack = racks.entry(&member.info.rack).or_default();
        candidates.push((*rack, member.slot, node));
        *rack += usize::from(!member.info.rack.is_empty());
    }
    candidates.sort_unstable();
    let count = candidates.len().min(COPYSET_NODES_MAX);
    let odd = count - usize::from(count > 0 && count.is_multiple_of(2));
    candidates.into_iter().take(odd).map(|(_, _, node)| node).collect()
}

#[cfg(test)]
mod tests;
