//! Tests the planner with examples and with random clusters.

use quickcheck::quickcheck;

use super::*;
use crate::members::{Command, NodeInfo};

fn apply(members: &mut Members, command: &Command) {
    members.apply(&command.encode()).unwrap();
}

/// Adds one node for each entry of `racks`. The nodes are numbered from 1.
fn join(members: &mut Members, racks: &[&str]) {
    for rack in racks {
        let node = NodeId::new(members.by_slot().len() as u64 + 1);
        let info = NodeInfo { rack: (*rack).to_owned(), ..NodeInfo::default() };
        apply(members, &Command::Join { node, info });
    }
}

/// Creates a cluster whose logs were placed on the `old` nodes before the `new` nodes joined. Each log is given as its
/// numbers of partitions and replicas.
fn grown(old: &[&str], logs: &[(u32, u32)], new: &[&str]) -> Members {
    let mut members = Members::default();
    join(&mut members, old);
    for (log, (partitions, replicas)) in (1..).zip(logs) {
        let place = members.compute_placement(None, *partitions, (*replicas, 1), &BTreeSet::new());
        apply(&mut members, &Command::SetPlacement { log: LogId::new(log), place: place.unwrap() });
    }
    join(&mut members, new);
    members
}

/// Applies the moves, and returns the number of replicas that are copied.
fn execute(members: &mut Members, moves: &[PlannedMove]) -> usize {
    for PlannedMove { key, from, to } in moves {
        assert_eq!(to.iter().collect::<BTreeSet<_>>().len(), from.len(), "{from:?} to {to:?}");
        let mut place = members.placement_of(key.log).unwrap().clone();
        place.partitions[key.partition.get() as usize].order.clone_from(to);
        apply(members, &Command::SetPlacement { log: key.log, place });
    }
    moves.iter().map(|it| it.to.iter().filter(|node| !it.from.contains(node)).count()).sum()
}

/// Counts the partitions that have each node among their first `first` replicas.
fn loads(members: &Members, first: usize) -> Vec<usize> {
    let load = |node| {
        members
            .partitions()
            .filter(|it| it.1.order.iter().take(first).any(|it| *it == node))
            .count()
    };
    members.by_slot().into_iter().map(|(node, _)| load(node)).collect()
}

fn random_logs(logs: &[(u8, u8)], nodes: usize) -> Vec<(u32, u32)> {
    let most = u32::try_from(nodes.min(5)).unwrap();
    let log = |it: &(u8, u8)| (u32::from(it.0 % 16) + 1, u32::from(it.1) % most + 1);
    logs.iter().take(5).map(log).collect()
}

quickcheck! {
    fn shares_become_equal_with_the_fewest_copies(old: u8, new: u8, logs: Vec<(u8, u8)>) -> bool {
        let (old, new) = (usize::from(old % 4) + 1, usize::from(new % 4));
        let mut members = grown(&vec![""; old], &random_logs(&logs, old), &vec![""; new]);
        let before = loads(&members, usize::MAX);
        let total: usize = before.iter().sum();
        let (floor, ceiling) = (total / before.len(), total.div_ceil(before.len()));
        let surplus: usize = before.iter().map(|load| load.saturating_sub(ceiling)).sum();
        let deficit: usize = before.iter().map(|load| floor.saturating_sub(*load)).sum();
        let moves = rebalance(&members);
        execute(&mut members, &moves) == surplus.max(deficit)
            && loads(&members, usize::MAX).iter().all(|load| (floor..=ceiling).contains(load))
    }

    fn racks_and_copysets_are_respected_and_a_second_run_moves_nothing(racks: Vec<u8>, old: u8, logs: Vec<(u8, u8)>) -> bool {
        let racks = racks.iter().take(11).map(|it| ["a", "b", "c", "d"][usize::from(it % 4)]);
        let racks: Vec<_> = racks.chain(["a"]).collect();
        let (old, new) = racks.split_at(usize::from(old) % racks.len() + 1);
        let mut members = grown(old, &random_logs(&logs, old.len()), new);
        let copysets = |members: &Members| -> BTreeMap<_, _> {
            members.copysets().map(|(group, nodes)| (group, nodes.clone())).collect()
        };
        let (before, moves) = (copysets(&members), rebalance(&members));
        execute(&mut members, &moves);
        let count = |nodes: Vec<NodeId>| {
            nodes.into_iter().map(|it| &members.get(it).unwrap().info.rack).collect::<BTreeSet<_>>().len()
        };
        let is_spread = members.partitions().all(|(_, place)| {
            let available = count(before[&place.group].iter().copied().collect());
            count(place.order.clone()) == available.min(place.order.len())
        });
        is_spread && before == copysets(&members) && rebalance(&members).is_empty()
    }
}

#[test]
fn a_new_node_gets_its_share_of_replicas_and_leaders() {
    let mut members = grown(&[""; 3], &[(12, 3)], &[""]);
    let moves = rebalance(&members);
    assert_eq!(execute(&mut members, &moves), 9);
    assert_eq!((loads(&members, 3), loads(&members, 1)), (vec![9; 4], vec![3; 4]));
}

#[test]
fn a_new_node_takes_replicas_only_from_its_own_rack() {
    let mut members = grown(&["a", "b", "c"], &[(12, 3)], &["c"]);
    let moves = rebalance(&members);
    execute(&mut members, &moves);
    assert_eq!(loads(&members, 3), [12, 12, 6, 6]);
}

#[test]
fn a_drained_node_neither_gives_nor_receives_replicas() {
    let mut members = grown(&[""; 3], &[(12, 3)], &[""; 2]);
    for node in [1, 5].map(NodeId::new) {
        apply(&mut members, &Command::Drain { node, is_drained: true });
    }
    let moves = rebalance(&members);
    execute(&mut members, &moves);
    assert_eq!(loads(&members, 3), [12, 8, 8, 8, 0]);
}

#[test]
fn retiring_moves_only_the_replicas_of_the_node_and_respects_racks() {
    let mut members = grown(&["a", "b", "c"], &[(12, 3), (1, 3)], &[]);
    let (node, log) = (NodeId::new(3), LogId::new(1));
    assert_eq!(retire(&members, node, &[]), Err(RemoveNodeError::TooFewNodes { log }));
    join(&mut members, &["a", "c", "d"]);
    let moves = retire(&members, node, &[LogId::new(2)]).unwrap();
    assert_eq!(execute(&mut members, &moves), 12);
    assert_eq!(loads(&members, 3), [13, 13, 1, 0, 6, 6]);
}
