//! Tests the Raft groups of partitions under load: their independence, the upgrade to them, and the loss of their voters.
//!
//! Set `PYRALOG_SEEDS=100` to try more seeds.

use std::path::Path;
use std::time::Duration;

use pyralog_client::MemberChange;
use pyralog_runtime::file::blocking;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::Crash;
use pyralog_shard::data_dir::membership::FEATURE_LEVEL;

use crate::cluster::Cluster;
use crate::moves::Loaded;

/// The feature level of release 0a4393d, which has one Raft group per copyset.
const RELEASED_LEVEL: u32 = 5;

pub(crate) fn seeds() -> impl Iterator<Item = u64> {
    1..=std::env::var("PYRALOG_SEEDS").map_or(2, |text| text.parse().unwrap())
}

impl Loaded {
    /// Returns the node that leads the partition, and the epoch.
    fn leadership(&self) -> (usize, u64) {
        let partition = &self.cluster.partitions(self.running(), "a")[0];
        let leader = self.cluster.ids.iter().position(|id| Some(*id) == partition.leader);
        (leader.unwrap(), partition.epoch.get())
    }

    fn kill(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for at in nodes {
            self.cluster.crash(at, Crash::Process);
        }
    }

    /// Cuts the power of a node after a random number of its disk operations, or after a while if it has fewer.
    fn lose_power_soon(&mut self, at: usize, calls_max: u64, rng: &mut Rng) {
        let (sim, machine) = (&self.cluster.sim, self.cluster.machines[at]);
        sim.crash_after_calls(machine, rng.below(calls_max), Crash::Power);
        sim.run_until(Duration::from_secs(2), || !sim.is_running(machine));
        self.cluster.crash(at, Crash::Power);
    }

    /// Checks that a failover needs only the partition's replicas, which are the first three of five nodes.
    fn assert_independent(&mut self) {
        self.assert_progress();
        let (leader, epoch) = self.leadership();
        self.kill([3, 4, leader]);
        self.assert_progress();
        assert!(self.leadership().1 > epoch);
    }
}

#[test]
fn a_partition_fails_over_while_the_cluster_has_no_majority() {
    let mut loaded = Loaded::start(1, 3, 5);
    loaded.assert_independent();
    loaded.check();
}

#[test]
fn an_upgrade_from_copyset_groups_survives_a_power_failure_at_any_step_of_the_import() {
    for seed in seeds() {
        let mut rng = Rng::with_seed(seed);
        let cluster = Cluster::start_at_level(seed, 3, RELEASED_LEVEL);
        // The response waits for a partition leader, which is not elected before the upgrade.
        cluster.spawn_client(0, async |client| drop(client.create_log("a", crate::log(1)).await));
        cluster.wait(2);
        let mut loaded = Loaded::on(cluster, seed, 5);
        loaded.kill(0..5);
        loaded.cluster.level = FEATURE_LEVEL;
        (0..4).for_each(|at| loaded.cluster.boot(at));
        loaded.cluster.wait(5);
        assert_eq!(loaded.cluster.partitions(0, "a")[0].leader, None);
        loaded.cluster.boot(4);
        let victim = usize::try_from(rng.below(5)).unwrap();
        loaded.lose_power_soon(victim, 60, &mut rng);
        loaded.cluster.boot(victim);
        loaded.cluster.wait(5);
        loaded.assert_independent();
        loaded.check();
    }
}

#[test]
fn groups_survive_an_interrupted_change_of_the_number_of_cores() {
    for seed in seeds() {
        let (mut loaded, mut rng) = (Loaded::start(seed, 3, 3), Rng::with_seed(seed));
        for shards in [5, 1, 3] {
            let (_, epoch) = loaded.leadership();
            for at in 0..3 {
                loaded.cluster.crash(at, Crash::Power);
                loaded.cluster.shards = 1 + usize::try_from(rng.below(5)).unwrap();
                loaded.cluster.begin_boot(at);
                loaded.lose_power_soon(at, 250, &mut rng);
            }
            loaded.cluster.shards = shards;
            (0..3).for_each(|at| loaded.cluster.boot(at));
            loaded.assert_progress();
            assert!(loaded.leadership().1 > epoch);
            let has_log = |core: usize| {
                blocking::exists(Path::new(&format!("/data/cluster/raft/core-{core}")))
            };
            let logs = || 1 + (1..6).filter(|core| has_log(*core).unwrap()).count();
            assert_eq!(loaded.cluster.sim.on_node(loaded.cluster.machines[0], logs), shards);
        }
        loaded.check();
    }
}

#[test]
fn a_partition_that_has_lost_its_majority_resumes_when_the_nodes_are_removed() {
    let mut loaded = Loaded::start(3, 3, 5);
    let (leader, _) = loaded.leadership();
    let lost = (0..3).filter(|at| *at != leader).collect::<Vec<_>>();
    loaded.kill(lost.clone());
    loaded.cluster.wait(3);
    for at in lost {
        loaded.change(at, MemberChange::Remove).unwrap();
    }
    loaded.assert_progress();
    loaded.cluster.wait(2);
    // The new replicas have become the voters, so the last of the original ones is no longer needed.
    loaded.cluster.crash(leader, Crash::Power);
    loaded.check();
}

#[test]
fn the_voters_move_with_the_replicas() {
    let mut loaded = Loaded::start(4, 3, 5);
    loaded.start_move(&[2, 3, 4]).unwrap();
    loaded.finish_move(&[2, 3, 4]);
    let (leader, _) = loaded.leadership();
    loaded.kill([0, 1, leader]);
    loaded.check();
}

#[test]
fn a_log_with_two_replicas_resumes_without_its_dead_replica_when_it_is_reduced_to_one() {
    for nodes in [2, 3] {
        let mut loaded = Loaded::start(6, 2, nodes);
        loaded.cluster.crash(1, Crash::Process);
        let reduced = loaded.cluster.run_client(0, async |it| it.set_replicas("a", 1, 0).await);
        assert_eq!(reduced.unwrap().partitions[0].replicas[0].node, loaded.cluster.ids[0]);
        loaded.check();
    }
}

#[test]
fn logs_are_created_and_replicated_while_the_second_of_two_nodes_is_down() {
    let mut loaded = Loaded::start(5, 1, 2);
    loaded.cluster.crash(1, Crash::Process);
    loaded.cluster.wait(1);
    let changed = loaded.cluster.run_client(0, async |client| {
        client.create_log("b", crate::log(1)).await?;
        client.set_replicas("a", 2, 0).await
    });
    changed.unwrap();
    loaded.check();
}

#[test]
fn the_last_replica_with_the_records_cannot_be_removed() {
    let mut loaded = Loaded::start(7, 3, 7);
    (0..3).for_each(|at| loaded.cluster.crash(at, Crash::Power));
    loaded.cluster.wait(3);
    (0..2).for_each(|at| loaded.change(at, MemberChange::Remove).unwrap());
    let refused = loaded.change(2, MemberChange::Remove).unwrap_err().to_string();
    assert!(refused.contains("has the records of log a"), "{refused}");
    loaded.cluster.boot(2);
    loaded.assert_progress();
}

#[test]
fn a_removed_replica_is_replaced_on_a_running_node() {
    let mut loaded = Loaded::start(8, 3, 5);
    loaded.kill([2, 3]);
    loaded.cluster.wait(3);
    loaded.change(2, MemberChange::Remove).unwrap();
    loaded.cluster.wait(1); // A follower applies the removal after the leader has responded.
    let replicas = loaded.cluster.partitions(4, "a").remove(0).replicas;
    assert!(replicas.iter().any(|it| it.node == loaded.cluster.ids[4]), "{replicas:?}");
}
