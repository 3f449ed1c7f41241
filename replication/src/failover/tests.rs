//! Tests the coordinator's commands, directly and with a [model].

use pyralog_log::ids::{LogId, PartitionId};

use super::*;
use crate::epochs::Epochs;

mod model;

const ALIVE: Health = Health::Alive { life: 1 };

/// A coordinator for partitions on three nodes. Its commands take effect immediately.
struct Group {
    failover: Failover,
    epochs: Epochs,
    wanted: BTreeMap<PartitionKey, DesiredReplication>,
    health: BTreeMap<NodeId, Health>,
    draining: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
    balances_leaders: bool,
    now: Monotonic,
    /// The log end offset of each node. The default is zero.
    ends: BTreeMap<NodeId, u64>,
    /// The condition of each node's replicas. The default is complete.
    conditions: BTreeMap<NodeId, ReplicaCondition>,
}

fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

fn key(partition: u32) -> PartitionKey {
    PartitionKey { log: LogId::new(7), partition: PartitionId::new(partition) }
}

fn quorum(replicas: &[u64], writes: usize) -> Quorum {
    Quorum { replicas: replicas.iter().copied().map(NodeId::new).collect(), writes }
}

impl Group {
    /// Creates a group with this many partitions and elects their leaders.
    fn new(partitions: u32) -> Self {
        let wanted = (0..partitions).map(|partition| {
            let mut order = vec![node(1), node(2), node(3)];
            order.rotate_left(partition as usize % 3);
            (
                key(partition),
                DesiredReplication { quorum: quorum(&[1, 2, 3], 2), order, origin: None },
            )
        });
        let mut group = Self {
            failover: Failover::default(),
            epochs: Epochs::default(),
            wanted: wanted.collect(),
            health: [1, 2, 3].map(|id| (node(id), ALIVE)).into(),
            draining: BTreeSet::new(),
            removed: BTreeSet::new(),
            balances_leaders: true,
            now: Monotonic::from_nanos(1),
            ends: BTreeMap::new(),
            conditions: BTreeMap::new(),
        };
        assert_eq!(group.settle(), 1, "new partitions have nothing to seal");
        group.wait(2 * STABLE_AFTER);
        group
    }

    fn plan(&mut self) -> Vec<Command> {
        let count_leaders = || {
            let mut counts = BTreeMap::new();
            self.epochs.iter().for_each(|(_, it)| *counts.entry(it.leader).or_default() += 1);
            counts
        };
        let view = CoordinatorView {
            count_leaders: &count_leaders,
            health: &self.health,
            is_last_resort: &|_, node| self.draining.contains(&node),
            has_handed_over: &|_, _| false,
            removed: &self.removed,
            balances_leaders: self.balances_leaders,
        };
        let mut commands = Vec::new();
        self.failover.plan(self.now, &view, self.epochs.with_desired(&self.wanted), &mut commands);
        commands
    }

    /// Executes the coordinator's commands until it issues no more. Returns the number of commands.
    fn settle(&mut self) -> usize {
        let mut count = 0;
        loop {
            let commands = self.plan();
            if commands.is_empty() {
                return count;
            }
            count += commands.len();
            for command in commands {
                match command {
                    Command::Propose(command) => {
                        self.epochs.apply(&command.encode()).unwrap();
                    }
                    Command::Seal { node, partitions } => {
                        let end = Offset::new(self.ends.get(&node).copied().unwrap_or_default());
                        for (key, epoch) in partitions {
                            let (rank, low) = ((epoch, end), Offset::ZERO);
                            let condition = self.conditions.get(&node).copied().unwrap_or_default();
                            let sealed = SealResponse { rank, condition, low };
                            self.failover.record_seal(self.now, node, (key, epoch), Some(sealed));
                        }
                    }
                }
            }
        }
    }

    /// Returns the number of partitions that each node leads.
    fn leads(&self) -> [usize; 3] {
        [1, 2, 3].map(|id| self.epochs.iter().filter(|(_, it)| it.leader == node(id)).count())
    }

    fn leader(&self, partition: u32) -> NodeId {
        self.epochs.get(key(partition)).unwrap().leader
    }

    fn wait(&mut self, duration: Duration) {
        self.now = self.now + duration;
    }
}

#[test]
fn all_partitions_of_a_dead_node_go_to_others_together() {
    let mut group = Group::new(300);
    assert_eq!((group.leads(), group.plan()), ([100; 3], vec![]));
    group.health.insert(node(1), Health::Gone);
    assert_eq!(group.settle(), 3, "two nodes seal, and one command begins all epochs");
    assert_eq!(group.leads(), [0, 200, 100]);
    let moved = group.epochs.iter().filter(|(_, it)| it.epoch == Epoch::new(2)).count();
    assert_eq!(moved, 100, "leaders that live are left alone");
}

#[test]
fn a_write_quorum_that_has_lost_state_stops_the_election_unless_the_leader_still_runs() {
    use ReplicaCondition::{Incomplete, Lost};
    let restarted = Health::Alive { life: 2 };
    for (leader, others, is_elected) in [
        (ALIVE, [Lost, Lost], true),
        (restarted, [Lost, Lost], false),
        (restarted, [Lost, Incomplete], false),
        (restarted, [Incomplete, Incomplete], true),
    ] {
        let mut group = Group::new(1);
        group.health.insert(node(1), leader);
        group.conditions.extend([node(2), node(3)].into_iter().zip(others));
        group.failover.move_leader(key(0), Some(node(2)));
        group.settle();
        let epoch = group.epochs.get(key(0)).unwrap().epoch;
        assert_eq!(epoch > Epoch::new(1), is_elected, "{leader:?} {others:?}");
        assert!(others[0] != Lost || group.leader(0) == node(1), "a lost replica leads");
        // The loss is accepted on one node after the other, while the election continues.
        for id in [2, 3] {
            group.conditions.insert(node(id), Incomplete);
            group.health.insert(node(id), restarted);
            group.settle();
        }
        assert!(group.epochs.get(key(0)).unwrap().epoch > Epoch::new(1), "{leader:?} {others:?}");
    }
}

#[test]
fn a_node_that_was_restarted_does_not_lead_its_old_epochs() {
    let mut group = Group::new(3);
    group.health.insert(node(1), Health::Alive { life: 2 });
    group.settle();
    let now = group.epochs.get(key(0)).unwrap();
    assert_eq!((now.epoch, now.leader, now.incarnation), (Epoch::new(2), node(1), 2));
}

#[test]
fn a_node_that_restarts_after_its_seal_does_not_lead_on_the_log_that_it_reported() {
    let mut group = Group::new(1);
    group.health.insert(node(1), Health::Gone);
    assert_eq!(group.plan().len(), 2, "two seal requests are sent");
    let (epoch, low) = (Epoch::new(1), Offset::ZERO);
    let sealed =
        SealResponse { rank: (epoch, Offset::new(9)), condition: ReplicaCondition::Complete, low };
    for id in [2, 3] {
        group.failover.record_seal(group.now, node(id), (key(0), epoch), Some(sealed));
    }
    group.health.insert(node(2), Health::Alive { life: 2 });
    group.ends.insert(node(3), 9);
    group.settle();
    group.wait(URGENT_BACKOFF[1]);
    group.settle();
    assert_eq!(group.leader(0), node(3));
}

#[test]
fn partitions_return_to_a_node_slowly_once_it_is_well() {
    let mut group = Group::new(60);
    group.health.insert(node(1), Health::Gone);
    group.settle();
    group.health.insert(node(1), Health::Alive { life: 2 });
    group.ends = [(node(2), 9), (node(3), 9)].into();
    assert_eq!(group.settle(), 0, "it may leave again");
    group.wait(STABLE_AFTER);
    group.settle();
    assert_eq!(group.leads()[0], 0, "it lacks records");
    group.wait(BALANCE_INTERVAL);
    assert_eq!(group.settle(), 0, "it is given some time for them");
    group.ends.clear();
    group.wait(STABLE_AFTER);
    group.settle();
    assert_eq!(group.leads()[0], MOVES_PER_ROUND);
    group.wait(BALANCE_INTERVAL);
    group.settle();
    assert_eq!(group.leads(), [20; 3]);
}

#[test]
fn operators_move_leaders_and_drain_nodes() {
    let mut group = Group::new(9);
    group.failover.move_leader(key(0), Some(node(3)));
    group.failover.move_leader(key(1), None);
    group.settle();
    assert_eq!((group.leader(0), group.leader(1)), (node(3), node(3)));
    group.wait(PLANNED_BACKOFF[0]);
    group.draining.insert(node(3));
    group.health.insert(node(2), Health::Unknown);
    assert_eq!(group.settle(), 0, "a seal might need node 2");
    group.health.insert(node(2), ALIVE);
    group.settle();
    assert_eq!(group.leads()[2], 0);
    group.health.insert(node(1), Health::Gone);
    group.health.insert(node(2), Health::Silent);
    assert_eq!(group.settle(), 1, "one node alone may lack what the others have");
    group.health.insert(node(2), ALIVE);
    group.settle();
    assert_eq!(group.leads(), [0, 9, 0]);
}

#[test]
fn a_partition_without_a_usable_leader_changes_epochs_ever_more_slowly() {
    let mut group = Group::new(1);
    group.failover.given_up(key(0), Epoch::new(1));
    group.settle();
    assert_eq!(group.leader(0), node(2));
    group.failover.given_up(key(0), Epoch::new(2));
    assert_eq!(group.settle(), 0);
    group.wait(URGENT_BACKOFF[0]);
    group.settle();
    assert_eq!(group.leader(0), node(1));
}

#[test]
fn after_a_resignation_the_shortest_log_with_all_possibly_committed_records_leads() {
    let mut group = Group::new(1);
    let mut leaders = |ends: [u64; 3]| {
        group.ends = [1, 2, 3].map(node).into_iter().zip(ends).collect();
        let epoch = group.epochs.get(key(0)).unwrap().epoch;
        group.failover.given_up(key(0), epoch);
        group.wait(URGENT_BACKOFF[1]);
        group.settle();
        group.leader(0).get()
    };
    assert_eq!(
        leaders([9, 8, 5]),
        2,
        "nodes 1 and 2 may have made records final that node 3 lacks"
    );
    assert_eq!(leaders([8, 8, 9]), 1);
    assert_eq!(leaders([9, 9, 8]), 2, "node 3 lacks what two others have");
    assert_eq!(leaders([8, 8, 8]), 1);
}

#[test]
fn leaders_with_damaged_records_are_followed_by_one_that_never_had_them() {
    let mut group = Group::new(1);
    let wanted = group.wanted.get_mut(&key(0)).unwrap();
    (wanted.quorum, wanted.order) = (quorum(&[1, 2, 3, 4, 5], 3), (1..=5).map(node).collect());
    group.health.extend([4, 5].map(|id| (node(id), ALIVE)));
    group.settle();
    group.failover.established(key(0), Epoch::new(2));
    group.settle();
    group.ends = [(node(1), 9), (node(2), 9)].into();
    group.failover.given_up(key(0), Epoch::new(2));
    group.settle();
    assert_eq!(group.leader(0), node(3), "two of five replicas are not a write quorum");
}

#[test]
fn a_new_write_quorum_does_not_wait_for_the_backoff_of_the_previous_one() {
    let mut group = Group::new(1);
    for writes in [1, 3, 2] {
        group.wanted.get_mut(&key(0)).unwrap().quorum.writes = writes;
        group.settle();
        group.failover.established(key(0), group.epochs.get(key(0)).unwrap().epoch);
        group.settle();
        assert_eq!(group.epochs.get(key(0)).unwrap().quorums, [quorum(&[1, 2, 3], writes)]);
    }
}

#[test]
fn what_is_left_leads_when_an_operator_removes_the_others() {
    let mut group = Group::new(1);
    group.health.extend([(node(1), Health::Gone), (node(2), Health::Gone)]);
    group.removed.insert(node(1));
    group.settle();
    assert_eq!(group.leader(0), node(1), "node 2 may come back with final records");
    group.removed.insert(node(2));
    group.settle();
    assert_eq!(group.leader(0), node(3));
}

#[test]
fn a_leader_that_was_sealed_for_other_replicas_goes_on() {
    let mut group = Group::new(1);
    group.wanted.get_mut(&key(0)).unwrap().quorum.writes = 3;
    let seals = group.plan();
    assert_eq!(seals.len(), 3);
    group.failover.given_up(key(0), Epoch::new(1));
    let (rank, low) = ((Epoch::new(1), Offset::ZERO), Offset::ZERO);
    let sealed = SealResponse { rank, condition: ReplicaCondition::Complete, low };
    for id in [1, 2, 3] {
        group.failover.record_seal(group.now, node(id), (key(0), Epoch::new(1)), Some(sealed));
    }
    group.settle();
    let now = group.epochs.get(key(0)).unwrap();
    assert_eq!((now.epoch, now.leader), (Epoch::new(2), node(1)));
}

#[test]
fn a_new_replica_that_never_catches_up_can_be_replaced() {
    let mut group = Group::new(1);
    let mut newest_with = |replicas: [u64; 2], removed: &[u64]| {
        let (quorum, order) = (quorum(&replicas, 2), replicas.map(node).to_vec());
        group.wanted.insert(key(0), DesiredReplication { quorum, order, origin: None });
        group.removed = removed.iter().copied().map(node).collect();
        group.wait(STABLE_AFTER);
        group.settle();
        group.epochs.get(key(0)).unwrap().quorums.last().cloned()
    };
    assert_eq!(newest_with([1, 2], &[]), Some(quorum(&[1, 2], 2)));
    assert_eq!(newest_with([1, 3], &[]), Some(quorum(&[1, 2], 2)), "it may still catch up");
    assert_eq!(newest_with([1, 3], &[2]), Some(quorum(&[1, 3], 2)));
}

#[test]
fn an_undrained_node_leads_its_share_again_unless_balancing_is_off() {
    let mut group = Group::new(6);
    group.draining.insert(node(2));
    group.settle();
    group.draining.clear();
    group.balances_leaders = false;
    group.wait(TRANSFER_HOLD);
    assert_eq!((group.settle(), group.leads()[1]), (0, 0));
    group.balances_leaders = true;
    group.settle();
    assert_eq!(group.leads(), [2; 3]);
    group.wait(TRANSFER_HOLD);
    assert_eq!(group.settle(), 0, "balanced leaders stay");
}

#[test]
fn balancing_does_not_undo_a_transfer_for_five_minutes() {
    let mut group = Group::new(6);
    group.failover.move_leader(key(0), Some(node(3)));
    group.settle();
    for _ in 1..TRANSFER_HOLD.as_secs() {
        group.wait(Duration::from_secs(1));
        assert_eq!((group.settle(), group.leads()), (0, [1, 2, 3]));
    }
    group.wait(Duration::from_secs(1));
    group.settle();
    assert_eq!(group.leads(), [2; 3]);
}
