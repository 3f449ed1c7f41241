//! Tests moves of replicas between nodes under load, while nodes crash or are slow.
//!
//! Set `PYRALOG_SEEDS=100` to try more seeds.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{
    ClientError, ConsumerConfig, MemberChange, MoveSelection, PartitionMove, ProducerConfig,
    Record, Stop,
};
use pyralog_runtime::file::blocking;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::Crash;
use pyralog_runtime::time;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;

use crate::cluster::Cluster;

/// A cluster whose first log, `a`, has one partition and a producer.
pub(crate) struct Loaded {
    pub(crate) cluster: Cluster,
    /// The sequence numbers of the acknowledged records.
    acknowledged: Rc<RefCell<Vec<u64>>>,
    stops: Rc<Cell<bool>>,
}

impl Loaded {
    /// Places the log on the first `replicas` nodes, and then adds nodes until there are `nodes`.
    pub(crate) fn start(seed: u64, replicas: usize, nodes: usize) -> Self {
        let cluster = Cluster::start(seed, replicas);
        create_on_all_nodes(&cluster);
        Self::on(cluster, seed, nodes)
    }

    /// Adds nodes to a cluster that has the log until there are `nodes`, and starts the producer.
    pub(crate) fn on(mut cluster: Cluster, seed: u64, nodes: usize) -> Self {
        cluster.grow_to(nodes);
        let loaded = Self { cluster, acknowledged: Rc::default(), stops: Rc::default() };
        let (acknowledged, stops) = (Rc::clone(&loaded.acknowledged), Rc::clone(&loaded.stops));
        loaded.cluster.spawn_client(seed, async move |client| {
            let mut producer = client.producer("a", ProducerConfig::default()).await.unwrap();
            for sequence in (0..).take_while(|_| !stops.get()) {
                let value = record::encode_to(RecordId { client: 0, sequence }, 0);
                producer.send(Record::new(&value)).await.unwrap().await.unwrap();
                acknowledged.borrow_mut().push(sequence);
                time::sleep(Duration::from_millis(100)).await;
            }
        });
        loaded.cluster.wait(1);
        loaded
    }

    pub(crate) fn start_move(&self, to: &[usize]) -> Result<(), ClientError> {
        let ids: Vec<_> = to.iter().map(|at| self.cluster.ids[*at]).collect();
        self.cluster
            .run_client(self.running(), async move |it| it.move_partition("a", 0, &ids).await)
    }

    fn list(&self, selection: MoveSelection) -> Result<Vec<PartitionMove>, ClientError> {
        self.cluster.run_client(self.running(), async move |it| it.list_moves(selection).await)
    }

    pub(crate) fn change(&self, at: usize, change: MemberChange) -> Result<(), ClientError> {
        let node = self.cluster.ids[at];
        self.cluster.run_client(self.running(), async move |it| {
            it.change_member(node, change).await.map(drop)
        })
    }

    pub(crate) fn running(&self) -> usize {
        self.cluster.machines.iter().rposition(|it| self.cluster.sim.is_running(*it)).unwrap()
    }

    /// Returns the nodes that have files of the partition.
    fn holders(&self) -> Vec<usize> {
        let has_files = || {
            let logs = blocking::list_dir(Path::new("/data/logs")).unwrap_or_default();
            let first = logs.iter().filter_map(|it| it.name.parse::<u64>().ok()).min();
            first == Some(1) && blocking::exists(Path::new("/data/logs/1/0")).unwrap()
        };
        let Cluster { sim, machines, .. } = &self.cluster;
        (0..machines.len()).filter(|at| sim.on_node(machines[*at], has_files)).collect()
    }

    /// Waits until no partition is moving, and only the nodes `to` have files.
    pub(crate) fn finish_move(&self, to: &[usize]) {
        let is_done = |_| {
            self.cluster.wait(1);
            self.list(MoveSelection::InProgress).is_ok_and(|it| it.is_empty())
                && self.holders() == to
        };
        assert!(
            (0..60).any(is_done),
            "{to:?}: {:?}, {:?}",
            self.holders(),
            self.list(MoveSelection::InProgress)
        );
    }

    pub(crate) fn assert_progress(&self) {
        let count = self.acknowledged.borrow().len();
        let has_grown = || self.acknowledged.borrow().len() > count + 2;
        assert!(self.cluster.sim.run_until(Duration::from_secs(10), has_grown));
    }

    /// Checks that the log has exactly the acknowledged records.
    pub(crate) fn check(self) {
        self.assert_progress();
        self.stops.set(true);
        self.cluster.wait(1);
        let read = self.cluster.run_client(self.running(), async |client| {
            let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
            let (mut consumer, mut log) = (client.consumer("a", config).await?, Vec::new());
            while let Some(batch) = consumer.next().await? {
                log.extend(
                    batch.records().map(|it| record::decode(it.value.unwrap()).unwrap().sequence),
                );
            }
            Ok(log)
        });
        assert_eq!(read.unwrap(), self.acknowledged.take());
    }
}

/// Creates the log `a` with a replica on each node. It keeps that number of replicas when the cluster grows.
fn create_on_all_nodes(cluster: &Cluster) {
    let replicas = u32::try_from(cluster.ids.len()).unwrap();
    let created = cluster.run_client(0, async move |client| {
        client.create_log("a", crate::log(1)).await?;
        client.set_replicas("a", replicas, 0).await
    });
    created.unwrap();
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, ClientError>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn moves_survive_a_crash_of_any_node_at_any_step() {
    let seeds = std::env::var("PYRALOG_SEEDS").map_or(2, |text| text.parse().unwrap());
    for seed in 1..=seeds {
        let (replicas, mut rng) = (if seed % 2 == 0 { 1 } else { 3 }, Rng::with_seed(seed));
        let mut loaded = Loaded::start(seed, replicas, 4);
        let mut below = |bound| usize::try_from(rng.below(bound)).unwrap();
        for round in 1..=4 {
            let mut to: Vec<_> = (round..round + replicas).map(|at| at % 4).collect();
            let (victim, steps) = (below(4), below(40) as u64);
            let (sim, machine) = (&loaded.cluster.sim, loaded.cluster.machines[victim]);
            loaded.start_move(&to).unwrap();
            match below(3) {
                0 => sim.crash_after_calls(machine, steps, Crash::Process),
                1 => sim.crash_after_calls(machine, steps, Crash::Power),
                _ => sim.crash_after_messages(machine, steps, Crash::Process),
            }
            assert!(sim.run_until(Duration::from_mins(1), || !sim.is_running(machine)));
            loaded.cluster.crash(victim, Crash::Process);
            loaded.cluster.wait(below(3) as u64);
            loaded.cluster.boot(victim);
            to.sort_unstable();
            loaded.finish_move(&to);
        }
        loaded.check();
    }
}

#[test]
fn the_old_replica_stays_until_the_new_one_has_caught_up_and_a_move_can_be_cancelled() {
    let loaded = Loaded::start(1, 3, 5);
    assert_refused(loaded.start_move(&[0, 1]), "must be 3");
    assert_refused(loaded.start_move(&[0, 1, 1]), "must be 3");
    let Cluster { sim, machines, ids, .. } = &loaded.cluster;
    sim.set_disk_delay(machines[3], Duration::from_millis(400));
    loaded.start_move(&[0, 1, 3]).unwrap();
    loaded.assert_progress();
    let moves = loaded.list(MoveSelection::InProgress).unwrap();
    assert!(moves[0].from.contains(&ids[2]) && moves[0].records_left > Some(0), "{moves:?}");
    assert!(loaded.holders().contains(&2));

    loaded.start_move(&[0, 1, 2]).unwrap();
    let is_cancelled = |_| {
        loaded.assert_progress();
        loaded.list(MoveSelection::InProgress).unwrap().is_empty()
    };
    assert!((0..10).any(is_cancelled), "the cancellation does not wait for the slow node");
    sim.set_disk_delay(machines[3], Duration::ZERO);
    loaded.finish_move(&[0, 1, 2]);
    loaded.check();
}

#[test]
fn a_replica_whose_deletion_was_interrupted_is_not_reused() {
    let mut loaded = Loaded::start(1, 3, 4);
    loaded.start_move(&[0, 1, 3]).unwrap();
    let exists = |Cluster { sim, machines, .. }: &Cluster, name: &str| {
        sim.on_node(machines[2], || {
            blocking::exists(&Path::new("/data/logs/1").join(name)).unwrap()
        })
    };
    let is_deleting = || !exists(&loaded.cluster, "0/manifest");
    assert!(loaded.cluster.sim.run_until(Duration::from_mins(1), is_deleting));
    loaded.cluster.crash(2, Crash::Process);
    assert!(!exists(&loaded.cluster, "0") && exists(&loaded.cluster, "0.deleted"));

    loaded.cluster.boot(2);
    loaded.cluster.wait(1);
    assert!(!exists(&loaded.cluster, "0.deleted"));
    loaded.start_move(&[0, 1, 2]).unwrap();
    loaded.finish_move(&[0, 1, 2]);
    loaded.check();
}

#[test]
fn a_move_to_a_dead_node_is_cancelled_and_the_partition_then_survives_its_leader() {
    let mut loaded = Loaded::start(1, 3, 5);
    let target = loaded.cluster.machines[3];
    loaded.cluster.sim.set_disk_delay(target, Duration::from_millis(400));
    loaded.start_move(&[3, 0, 1]).unwrap();
    loaded.assert_progress();
    loaded.cluster.crash(3, Crash::Process);
    loaded.cluster.wait(2);
    assert_eq!(loaded.list(MoveSelection::InProgress).unwrap().len(), 1);
    loaded.start_move(&[0, 1, 2]).unwrap();
    loaded.cluster.wait(3);
    assert_eq!(loaded.list(MoveSelection::InProgress).unwrap(), []);
    loaded.cluster.crash(0, Crash::Process);
    loaded.check();
}

#[test]
fn a_move_does_not_wait_for_the_backoff_of_earlier_ones() {
    let loaded = Loaded::start(1, 1, 3);
    for round in 1..=6 {
        loaded.start_move(&[round % 3]).unwrap();
        loaded.cluster.wait(3);
        assert_eq!(loaded.list(MoveSelection::InProgress).unwrap(), [], "round {round}");
    }
    loaded.check();
}

#[test]
fn the_source_of_a_single_replica_cannot_be_removed_before_it_is_copied() {
    let mut loaded = Loaded::start(1, 1, 3);
    let target = loaded.cluster.machines[1];
    loaded.cluster.sim.set_disk_delay(target, Duration::from_millis(400));
    loaded.start_move(&[1]).unwrap();
    loaded.assert_progress();
    loaded.cluster.crash(0, Crash::Process);
    loaded.cluster.sim.set_disk_delay(target, Duration::ZERO);
    loaded.cluster.wait(4);
    assert_refused(loaded.change(0, MemberChange::Remove), "has the records of log a");
    assert_refused(loaded.list(MoveSelection::Rebalance), "node n0 is unavailable");
    loaded.cluster.boot(0);
    loaded.finish_move(&[1]);
    loaded.check();
}

#[test]
fn the_running_leader_of_the_cluster_is_retired() {
    let mut loaded = Loaded::start(1, 3, 3);
    let internal =
        async |it: pyralog_sim::client::SimClient| it.create_log("_positions", crate::log(1)).await;
    loaded.cluster.run_client(0, internal).unwrap();
    let selection = MoveSelection::Retire { node: loaded.cluster.ids[0] };
    assert_refused(loaded.change(0, MemberChange::Remove), "drain it first");
    loaded.change(0, MemberChange::Drain).unwrap();
    assert_refused(loaded.list(selection), "no other node can take over the replicas of log a");
    loaded.cluster.grow_to(5);
    assert_refused(loaded.change(0, MemberChange::Remove), "has replicas");

    let plan = loaded.list(selection).unwrap();
    assert_eq!(plan.len(), 1, "the internal log shrinks instead: {plan:?}");
    let start = async move |it: pyralog_sim::client::SimClient| {
        it.move_partition("a", 0, &plan[0].to).await
    };
    loaded.cluster.run_client(1, start).unwrap();
    loaded.change(0, MemberChange::Remove).unwrap();
    assert!(!loaded.holders().contains(&0));
    let Cluster { sim, machines, .. } = &loaded.cluster;
    assert!(sim.run_until(Duration::from_secs(10), || !sim.is_running(machines[0])));
    loaded.cluster.wait(3);
    assert_eq!(loaded.list(MoveSelection::InProgress).unwrap(), []);
    loaded.check();
}

#[test]
fn an_empty_partition_moves_to_entirely_different_nodes() {
    let mut cluster = Cluster::start(1, 2);
    create_on_all_nodes(&cluster);
    cluster.grow_to(4);
    let idle = Loaded { cluster, acknowledged: Rc::default(), stops: Rc::default() };
    idle.start_move(&[2, 3]).unwrap();
    idle.finish_move(&[2, 3]);
}

#[test]
fn the_only_voter_cannot_be_retired() {
    let loaded = Loaded::start(1, 1, 2);
    loaded.change(0, MemberChange::Drain).unwrap();
    assert_refused(loaded.change(0, MemberChange::Remove), "no quorum without node n0");
}

#[test]
fn moves_stay_within_a_copyset_and_need_no_member_of_it_as_the_cluster_leader() {
    let mut loaded = Loaded::start(1, 1, 8);
    assert_refused(loaded.start_move(&[7]), "outside the partition's copyset");
    let listed = loaded.cluster.run_client(7, async |client| {
        client.create_log("b", crate::log(8)).await?;
        client.list_replicas("b").await
    });
    // Nodes 0, 1 and 7 form the second copyset. Restart the first two until another node leads the cluster.
    while loaded.cluster.ids[..2].contains(&loaded.cluster.group_leaders(2)[0].unwrap()) {
        let at = usize::from(loaded.cluster.group_leaders(2)[0] == Some(loaded.cluster.ids[1]));
        loaded.cluster.crash(at, Crash::Process);
        loaded.cluster.wait(2);
        loaded.cluster.boot(at);
        loaded.cluster.wait(1);
    }
    let partition =
        listed.unwrap().partitions.into_iter().find(|it| it.group == 2).unwrap().partition;
    let selection = MoveSelection::Retire { node: loaded.cluster.ids[7] };
    loaded.change(7, MemberChange::Drain).unwrap();
    let plan = loaded.list(selection).unwrap();
    assert!(plan.iter().any(|it| it.partition == partition));
    // The moves do not start while a replica is down.
    loaded.cluster.crash(1, Crash::Process);
    loaded.cluster.wait(2);
    let started = loaded.cluster.run_client(2, async move |client| {
        for planned in plan {
            client.move_partition("b", planned.partition, &planned.to).await?;
        }
        client.list_moves(MoveSelection::InProgress).await
    });
    assert!(started.unwrap().iter().any(|it| it.partition == partition));
    loaded.cluster.boot(1);
    loaded.finish_move(&[0]);
    loaded.change(7, MemberChange::Remove).unwrap();
    loaded.cluster.wait(2);
    loaded.check();
}
