//! Tests placement and cluster membership.

use quickcheck::quickcheck;

use super::*;
use crate::limits::MEMBERS_MAX;
use crate::members::{Command, NodeInfo, NodeLimits, RemoveNodeError};

/// Creates a cluster with one node for each entry of `racks`. Node 1 is the first node.
fn cluster(racks: &[&str]) -> Members {
    let mut members = Members::default();
    for (id, rack) in (1..).zip(racks) {
        let address = format!("10.0.0.{id}:7410");
        let info = NodeInfo { rack: (*rack).to_owned(), address, ..NodeInfo::default() };
        apply(&mut members, &Command::Join { node: NodeId::new(id), info });
    }
    members
}

fn apply(members: &mut Members, command: &Command) {
    members.apply(&command.encode()).unwrap();
}

/// Creates a log.
fn create(members: &mut Members, log: u64, partitions: u32, replicas: u32) {
    let place = members
        .compute_placement(None, partitions, (replicas, replicas / 2 + 1), &BTreeSet::new())
        .unwrap();
    apply(members, &Command::SetPlacement { log: LogId::new(log), place });
}

fn orders(members: &Members) -> Vec<Vec<NodeId>> {
    let partitions = members.placements().flat_map(|place| &place.partitions);
    partitions.map(|partition| partition.order.clone()).collect()
}

/// Returns the minimum and maximum number of times that a member occurs in `nodes`.
fn spread(members: &Members, nodes: impl Iterator<Item = NodeId>) -> (usize, usize) {
    let mut counts: BTreeMap<_, _> = members.by_slot().iter().map(|(node, _)| (*node, 0)).collect();
    nodes.for_each(|node| *counts.get_mut(&node).unwrap() += 1);
    (*counts.values().min().unwrap(), *counts.values().max().unwrap())
}

fn ids(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.get()).collect()
}

quickcheck! {
    fn partitions_have_different_nodes_and_leaders_are_balanced(nodes: u8, partitions: u8, replicas: u8) -> bool {
        let (nodes, replicas) = (usize::from(nodes % 20) + 1, u32::from(replicas % 3) + 1);
        let mut members = cluster(&vec![""; nodes]);
        if nodes < replicas as usize {
            return members.compute_placement(None, 1, (replicas, 1), &BTreeSet::new()) == Err(nodes);
        }
        create(&mut members, 1, u32::from(partitions) + 1, replicas);
        let orders = orders(&members);
        let (least, most) = spread(&members, orders.iter().map(|order| order[0]));
        let are_different = |order: &Vec<NodeId>| {
            order.iter().collect::<BTreeSet<_>>().len() == replicas as usize
        };
        orders.iter().all(are_different) && most <= least + 1
    }
}

#[test]
fn a_dead_node_leaves_its_partitions_to_the_others_in_equal_shares() {
    let mut members = cluster(&["", "", ""]);
    create(&mut members, 1, 12, 3);
    let of_first: Vec<_> =
        orders(&members).into_iter().filter(|order| order[0] == NodeId::new(1)).collect();
    let second = |id| of_first.iter().filter(|order| order[1] == NodeId::new(id)).count();
    assert_eq!((of_first.len(), second(2), second(3)), (4, 2, 2));
}

#[test]
fn logs_with_one_partition_are_spread_and_new_nodes_get_their_share() {
    let mut members = cluster(&["", "", ""]);
    (1..=30).for_each(|log| create(&mut members, log, 1, 3));
    assert_eq!(spread(&members, orders(&members).iter().map(|order| order[0])), (10, 10));
    apply(&mut members, &Command::Join { node: NodeId::new(4), info: NodeInfo::default() });
    (31..=70).for_each(|log| create(&mut members, log, 1, 3));
    let of_new = orders(&members).iter().filter(|order| order[0] == NodeId::new(4)).count();
    assert_eq!(of_new, 10, "not all that are new");
}

#[test]
fn replicas_are_in_as_many_racks_as_there_are() {
    let mut members = cluster(&["a", "a", "a", "b", "b", "c"]);
    create(&mut members, 1, 60, 3);
    let sets: BTreeSet<BTreeSet<NodeId>> =
        orders(&members).into_iter().map(BTreeSet::from_iter).collect();
    for set in &sets {
        let rack = |node: &NodeId| members.get(*node).unwrap().info.rack.clone();
        assert_eq!(set.iter().map(rack).collect::<BTreeSet<_>>().len(), 3, "{set:?}");
    }
    assert!(sets.len() <= 6, "few sets of nodes can lose a partition: {sets:?}");
}

#[test]
fn every_node_of_a_large_cluster_is_in_a_copyset() {
    for nodes in 1..30 {
        let members = cluster(&vec![""; nodes]);
        let in_some: BTreeSet<_> = members.copysets().flat_map(|(_, nodes)| nodes).collect();
        assert_eq!(in_some.len(), nodes);
        assert!(members.copysets().all(|(_, it)| it.len() <= 7 && it.len() >= nodes.min(3)));
        assert!(members.copysets().count() <= nodes / 5 + 1);
    }
}

#[test]
fn a_log_that_gets_replicas_keeps_the_node_that_has_its_records() {
    let members = cluster(&["", "", "", ""]);
    let place =
        members.compute_placement(Some(LogId::new(1)), 8, (3, 2), &BTreeSet::new()).unwrap();
    assert_eq!(place.origin, Some(NodeId::new(1)));
    let orders: Vec<_> = place.partitions.iter().map(|it| it.order.clone()).collect();
    assert!(orders.iter().all(|order| order.contains(&NodeId::new(1))));
    assert_eq!(spread(&members, orders.iter().map(|order| order[0])), (2, 2));
}

#[test]
fn more_replicas_and_partitions_leave_those_that_are_there() {
    let mut members = cluster(&["", "", "", "", ""]);
    create(&mut members, 1, 5, 2);
    let before = orders(&members);
    let place =
        members.compute_placement(Some(LogId::new(1)), 10, (3, 2), &BTreeSet::new()).unwrap();
    apply(&mut members, &Command::SetPlacement { log: LogId::new(1), place });
    let after = orders(&members);
    assert!(before.iter().zip(&after).all(|(before, after)| after.starts_with(before)));
    assert_eq!(spread(&members, after.iter().map(|order| order[0])), (2, 2));
}

#[test]
fn other_nodes_take_over_from_one_that_is_removed() {
    let mut members = cluster(&["", "", ""]);
    create(&mut members, 1, 6, 3);
    let (two, too_few) = (NodeId::new(2), RemoveNodeError::TooFewNodes { log: LogId::new(1) });
    assert_eq!(members.replace(two, &BTreeSet::new()), Err(too_few));
    apply(&mut members, &Command::Remove { node: two });
    assert!(members.get(two).is_some(), "it has replicas");
    apply(&mut members, &Command::Join { node: NodeId::new(4), info: NodeInfo::default() });
    members
        .replace(two, &BTreeSet::new())
        .unwrap()
        .iter()
        .for_each(|command| apply(&mut members, command));
    assert!(orders(&members).iter().all(|order| order.len() == 3 && !order.contains(&two)));
    assert_eq!((members.get(two), ids(members.removed())), (None, vec![2]));
    let mut members = cluster(&["", ""]);
    create(&mut members, 1, 2, 1);
    assert_eq!(
        members.replace(two, &BTreeSet::new()),
        Err(RemoveNodeError::OnlyReplica { log: LogId::new(1) })
    );
}

#[test]
fn only_partitions_that_a_node_had_alone_wait_for_it() {
    let (mut members, log) = (cluster(&["", "", "", ""]), LogId::new(1));
    for partitions in [1, 8] {
        let place =
            members.compute_placement(Some(log), partitions, (3, 2), &BTreeSet::new()).unwrap();
        apply(&mut members, &Command::SetPlacement { log, place });
    }
    let groups: Vec<_> = members.copysets().map(|(group, _)| group).collect();
    let wanted =
        groups.into_iter().flat_map(|group| members.desired_replication(group).into_values());
    let mut origins = wanted.map(|it| (it.origin, it.order));
    assert!(origins.all(|(origin, order)| origin.is_none_or(|origin| order.contains(&origin))));
}

#[test]
fn a_log_keeps_partitions_that_came_while_a_place_was_looked_for() {
    let (mut members, log) = (cluster(&["", "", ""]), LogId::new(1));
    create(&mut members, 1, 2, 1);
    let [early, late] = [2, 4].map(|partitions| {
        members.compute_placement(Some(log), partitions, (3, 2), &BTreeSet::new()).unwrap()
    });
    apply(&mut members, &Command::SetPlacement { log, place: late.clone() });
    apply(&mut members, &Command::SetPlacement { log, place: early });
    assert_eq!(members.placement_of(log), Some(&late));
}

#[test]
fn a_copyset_keeps_its_founder_when_an_older_node_helps_out() {
    let (mut members, first) = (cluster(&[""; 13]), NodeId::new(1));
    let found = members.copysets().find(|(_, nodes)| !nodes.contains(&first));
    let (group, nodes) = found.map(|(group, nodes)| (group, nodes.clone())).unwrap();
    let founders = |members: &Members| {
        let nodes = members.by_slot().into_iter().map(|(node, _)| node);
        nodes.filter(|node| members.is_founder(*node, group)).collect::<Vec<_>>()
    };
    let before = founders(&members);
    assert!(before.len() == 1 && nodes.contains(&before[0]));
    let partitions = vec![PartitionPlacement { group, order: vec![first] }];
    let place = LogPlacement { writes: 1, origin: None, partitions };
    apply(&mut members, &Command::SetPlacement { log: LogId::new(1), place });
    assert!(members.copysets().any(|(it, nodes)| it == group && nodes.contains(&first)));
    assert_eq!(founders(&members), before);
}

#[test]
fn drained_nodes_get_no_partitions() {
    let mut members = cluster(&["", "", "", ""]);
    let node = NodeId::new(3);
    apply(&mut members, &Command::Drain { node, is_drained: true });
    create(&mut members, 1, 12, 3);
    assert!(orders(&members).iter().all(|order| !order.contains(&node)));
}

#[test]
fn an_odd_number_votes_from_as_many_racks_as_possible() {
    let votes = |racks: &[&str]| ids(&voters(&cluster(racks)));
    assert_eq!(votes(&[""; 2]), [1]);
    assert_eq!(votes(&[""; 4]), [1, 2, 3]);
    assert_eq!(votes(&[""; 50]), [1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(votes(&["a", "a", "b", "c"]), [1, 3, 4]);
}

#[test]
fn a_node_votes_once_it_has_said_where_it_is() {
    let mut members = cluster(&[""; 2]);
    let node = NodeId::new(3);
    apply(&mut members, &Command::Join { node, info: NodeInfo::default() });
    assert_eq!(ids(&voters(&members)), [1]);
    let info = NodeInfo { address: "10.0.0.3:7410".to_owned(), ..NodeInfo::default() };
    apply(&mut members, &Command::Join { node, info });
    assert_eq!(ids(&voters(&members)), [1, 2, 3]);
}

#[test]
fn the_number_of_a_removed_node_is_reused_as_late_as_possible() {
    let mut members = cluster(&[""; MEMBERS_MAX as usize]);
    let join = |id| Command::Join { node: NodeId::new(id), info: NodeInfo::default() };
    apply(&mut members, &join(100));
    assert_eq!(members.get(NodeId::new(100)), None, "there is no room");
    for gone in [5, 3] {
        apply(&mut members, &Command::Remove { node: NodeId::new(gone) });
    }
    apply(&mut members, &join(5));
    assert_eq!(members.get(NodeId::new(5)), None, "it was removed");
    apply(&mut members, &join(100));
    apply(&mut members, &Command::Remove { node: NodeId::new(100) });
    apply(&mut members, &join(101));
    assert_eq!(members.get(NodeId::new(101)).unwrap().slot, 4);
}

#[test]
fn the_next_node_with_a_small_number_begins_after_the_ids_of_the_last() {
    let mut members = cluster(&vec![""; usize::from(MEMBERS_MAX)]);
    let lost = NodeId::new(2);
    for until in [500, 400] {
        apply(&mut members, &Command::Ids { until: [(lost, until)].into() });
    }
    apply(&mut members, &Command::Remove { node: lost });
    let next = NodeId::new(99);
    apply(&mut members, &Command::Join { node: next, info: NodeInfo::default() });
    let slot = members.get(next).unwrap().slot;
    assert_eq!((slot, members.ids_until(slot)), (1, 500));
}

#[test]
fn a_node_that_joins_later_does_not_become_the_first_one() {
    let mut members = cluster(&["", ""]);
    assert_eq!(members.first(), Some(NodeId::new(1)));
    for command in members.replace(NodeId::new(1), &BTreeSet::new()).unwrap() {
        apply(&mut members, &command);
    }
    for id in 3..=u64::from(MEMBERS_MAX) + 1 {
        apply(&mut members, &Command::Join { node: NodeId::new(id), info: NodeInfo::default() });
    }
    assert!(members.by_slot().iter().any(|(node, it)| it.slot == 0 && node.get() > 2));
    assert_eq!(members.first(), Some(NodeId::new(2)));
}

#[test]
fn nodes_agree_on_what_all_of_them_know_and_take_no_older_one_later() {
    let mut members = Members::default();
    let mut join = |node, level| {
        let info = NodeInfo { level, ..NodeInfo::default() };
        apply(&mut members, &Command::Join { node: NodeId::new(node), info });
        (members.level(), members.by_slot().len())
    };
    assert_eq!([join(1, 1), join(2, 2), join(1, 2)], [(1, 1), (1, 2), (2, 2)]);
    assert_eq!([join(3, 1), join(1, 1), join(3, 3)], [(2, 2), (2, 2), (2, 3)]);
}

#[test]
fn nodes_heed_the_smallest_limits_and_take_no_node_with_smaller_ones_later() {
    let mut members = Members::default();
    let mut join = |node, batch_bytes, partitions| {
        let limits = NodeLimits { batch_bytes, partitions };
        let info = NodeInfo { limits, ..NodeInfo::default() };
        apply(&mut members, &Command::Join { node: NodeId::new(node), info });
        let NodeLimits { batch_bytes, partitions } = members.limits();
        (batch_bytes, partitions, members.by_slot().len())
    };
    assert_eq!([join(1, 8, 10), join(2, 16, 10)], [(8, 10, 1), (8, 10, 2)]);
    // All nodes are upgraded.
    assert_eq!([join(1, 16, 20), join(2, 16, 30)], [(16, 10, 2), (16, 20, 2)]);
    // A downgraded node and a new node with an old release are both rejected.
    assert_eq!([join(2, 8, 30), join(3, 16, 10)], [(16, 20, 2), (16, 20, 2)]);
}

#[test]
fn drained_and_unavailable_nodes_get_replicas_only_if_the_others_are_too_few() {
    let mut members = cluster(&["", "", "", ""]);
    apply(&mut members, &Command::Drain { node: NodeId::new(2), is_drained: true });
    let place =
        |replicas| members.compute_placement(None, 6, (replicas, 1), &[NodeId::new(1)].into());
    for (replicas, nodes) in [(2, vec![3, 4]), (3, vec![2, 3, 4]), (4, vec![1, 2, 3, 4])] {
        for partition in place(replicas).unwrap().partitions {
            assert!(partition.order[0].get() > 2, "{partition:?}");
            assert_eq!(ids(&partition.order.into_iter().collect()), nodes);
        }
    }
    assert_eq!(place(5), Err(4));
}

#[test]
fn a_log_that_shrinks_keeps_its_available_replicas() {
    let (mut members, dead) = (cluster(&["", "", ""]), NodeId::new(2));
    create(&mut members, 1, 6, 3);
    for replicas in [1, 2] {
        let place =
            members.compute_placement(Some(LogId::new(1)), 6, (replicas, 1), &[dead].into());
        assert!(place.unwrap().partitions.iter().all(|it| !it.order.contains(&dead)));
    }
}

#[test]
fn an_internal_log_shrinks_with_its_cluster() {
    let (log, gone) = (LogId::new(1), NodeId::new(1));
    for (nodes, after) in [(2, Some((1, 1))), (3, Some((2, 2))), (4, None), (5, Some((3, 2)))] {
        let mut members = cluster(&vec![""; nodes]);
        create(&mut members, 1, 1, internal_replicas(nodes));
        let place = shrink_internal(&members, log, gone);
        assert_eq!(place.as_ref().map(|place| (place.replicas(), place.writes)), after);
        assert!(place.is_none_or(|place| !place.partitions[0].order.contains(&gone)));
    }
}
