//! Tests of common operational failures that a cluster must survive, each injected at a chosen moment of a simulation.
#![expect(clippy::unwrap_used, reason = "a test binary")]

mod cluster;
mod conditional;
mod coordinators;
mod fencing;
mod groups;
mod leases;
mod lost_state;
mod memory;
mod moves;
mod outages;
mod read_levels;
mod ring;
mod transactions;

use std::time::Duration;

use pyralog_client::{
    Account, AccountKind, Acks, ChangeAccount, ClientError, ConsumerConfig, CounterConfig,
    CounterMode, CreateSpace, Durability, ErrorCode, LogChanges, LogConfig, MemberChange,
    ProducerConfig, Record, SpaceConfig, Stop,
};
use pyralog_runtime::sim::{Crash, DiskFaults};
use pyralog_runtime::time;
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record::{self, GeneratedRecord, Lengths, RecordSpec};

use cluster::{Cluster, TIMEOUT};

fn log(partitions: u32) -> LogConfig {
    LogConfig { partitions, ..LogConfig::default() }
}

fn space(name: &str) -> CreateSpace {
    let (name, config) = (name.to_owned(), SpaceConfig::default());
    CreateSpace { name, partitions: 3, durability: Durability::Synced, master: None, config }
}

fn counter() -> CounterConfig {
    CounterConfig { mode: CounterMode::Always, ..CounterConfig::default() }
}

/// Starts three nodes with the log `a`, the key-value space `s` and the counter `c`. Node 0 leads the global Raft
/// group and some partitions.
fn serving(seed: u64) -> Cluster {
    let cluster = Cluster::start(seed, 3);
    let created = cluster.run_client(0, async |client| {
        client.create_log("a", log(3)).await?;
        client.create_space(space("s")).await?;
        client.create_counter("c", counter()).await?;
        write(client).await
    });
    created.unwrap();
    assert_eq!(cluster.group_leaders(1), [Some(cluster.ids[0]); 2]);
    cluster
}

/// Writes to every partition of the resources that [`serving`] has created.
async fn write(client: SimClient) -> Result<(), ClientError> {
    let config = ProducerConfig { delivery_timeout: 2 * TIMEOUT, ..ProducerConfig::default() };
    let mut producer = client.with_acks(Acks::All).producer("a", config).await?;
    for partition in 0..3_u32 {
        let value = record::encode_to(RecordId { client: 0, sequence: partition.into() }, 0);
        producer.send_detached(Record::new(&value).to_partition(partition.into())).await?;
    }
    producer.flush().await?;
    let space = client.space("s").await?;
    for key in 0..12 {
        space.add(&[key], 1).await?;
    }
    client.counter_take("c", 1).await.map(drop)
}

/// Makes one administrative change of each kind.
async fn administer(client: SimClient) -> Result<(), ClientError> {
    client.create_log("b", log(1)).await?;
    assert_eq!(client.add_partitions("b", 3).await?.partitions.len(), 3);
    client
        .alter_log("b", LogChanges { retention_ms: Some(1 << 30), ..LogChanges::default() })
        .await?;
    let partitions = client.list_replicas("b").await?.partitions;
    assert!(partitions.iter().all(|it| it.replicas.len() == 3 && it.leader.is_some()));
    client.create_space(space("t")).await?;
    client.create_counter("d", counter()).await?;
    client.delete_log("b").await.map(drop)
}

async fn add_role(client: SimClient) -> Result<(), ClientError> {
    client.change_account(ChangeAccount::Add(Account::new("r", AccountKind::Role), None)).await
}

/// Returns the leader and the epoch of each partition.
fn leaders(cluster: &Cluster, at: usize) -> Vec<(Option<u64>, u64)> {
    let partitions = ["a", "s"].into_iter().flat_map(|log| cluster.partitions(at, log));
    partitions.map(|it| (it.leader, it.epoch.get())).collect()
}

#[test]
fn internal_logs_follow_the_size_of_the_cluster() {
    let mut cluster = Cluster::start(1, 1);
    for name in ["a", "_positions", "_schemas"] {
        cluster.run_client(0, async move |client| client.create_log(name, log(1)).await).unwrap();
    }
    let replicas = |cluster: &Cluster| {
        ["_positions", "_schemas"].map(|log| cluster.partitions(1, log)[0].replicas.len())
    };
    cluster.grow_to(2);
    assert_eq!(replicas(&cluster), [1, 1], "the loss of the second node must not stop them");
    cluster.grow_to(3);
    assert_eq!(replicas(&cluster), [3, 3]);
    cluster.grow_to(5);
    cluster.wait(5);
    assert_eq!(replicas(&cluster), [5, 5]);

    cluster.crash(0, Crash::Process);
    cluster.wait(3);
    let first = cluster.ids[0];
    for _ in 0..2 {
        cluster
            .run_client(1, async move |it| it.change_member(first, MemberChange::Remove).await)
            .unwrap();
    }
    cluster.wait(3);
    assert_eq!(replicas(&cluster), [3, 3]);
    assert_eq!(
        cluster.run_client(1, async |client| client.groups().await).unwrap().len(),
        0,
        "it is read"
    );
}

#[test]
fn a_log_follows_the_size_of_the_cluster_unless_a_user_has_chosen_its_replicas() {
    let mut cluster = Cluster::start(1, 1);
    let created = cluster.run_client(0, async |client| {
        client.create_log("default", log(2)).await?;
        client.set_log_property("default", "min.insync.replicas", Some("3")).await?;
        client.create_space(space("space")).await?;
        client.create_log("chosen", log(1)).await?;
        client.set_replicas("chosen", 1, 0).await
    });
    created.unwrap();
    cluster.grow_to(2);
    cluster.run_client(0, async |client| client.create_log("later", log(1)).await).unwrap();
    cluster.grow_to(4);
    let replicas = |log| cluster.partitions(1, log)[0].replicas.len();
    assert_eq!(["default", "space", "later", "chosen"].map(replicas), [3, 3, 3, 1]);
    assert_eq!(["default", "later"].map(|log| cluster.partitions(1, log)[0].quorum), [3, 2]);
}

#[test]
fn a_consumer_joins_its_group_on_a_full_disk() {
    let cluster = Cluster::start(20, 1);
    let join = |group: String| {
        async move |client: SimClient| {
            let mut consumer =
                client.group_consumer(&group, "a", ConsumerConfig::default()).await?;
            consumer.next().await.map(drop)
        }
    };
    let prepared = cluster.run_client(0, async |client| {
        client.create_log("a", log(1)).await?;
        let mut producer = client.producer("a", ProducerConfig::default()).await?;
        let value = record::encode_to(RecordId { client: 0, sequence: 0 }, 0);
        producer.send_detached(Record::new(&value)).await?;
        producer.flush().await
    });
    prepared.unwrap();
    cluster.run_client(0, join("first".into())).unwrap();
    let disk = cluster.machines[0];
    cluster.sim.set_disk_capacity(disk, Some(cluster.sim.used_space(disk)));
    // Use up the disk space that the log of committed offsets has preallocated.
    let filling = cluster.run_client(0, async |client| {
        let config = ProducerConfig { delivery_timeout: TIMEOUT / 8, ..ProducerConfig::default() };
        let mut producer = client.producer("_positions", config).await?;
        let (mut rng, mut sequences) = (fastrand::Rng::with_seed(0), 1..);
        for lengths in [Lengths::Large, Lengths::Mixed] {
            let mut failures = 0;
            while failures < 5 {
                let id = RecordId { client: 0, sequence: sequences.next().unwrap() };
                let filler = GeneratedRecord::draw(id, RecordSpec { lengths, keys: 1 }, &mut rng);
                if let (Some(key), Some(value)) = (filler.name(), filler.value()) {
                    let record = Record { key: Some(key), ..Record::new(value) };
                    failures += u32::from(producer.send(record).await?.await.is_err());
                }
            }
        }
        Ok(())
    });
    filling.unwrap();
    cluster.run_client(0, join("second".into())).unwrap();
}

#[test]
fn administration_works_while_a_node_is_drained_or_dead() {
    let drained = serving(2);
    let node = drained.ids[2];
    drained
        .run_client(0, async move |it| it.change_member(node, MemberChange::Drain).await)
        .unwrap();
    drained.run_client(0, administer).unwrap();
    drop(drained);

    let mut dead = serving(3);
    dead.crash(0, Crash::Process);
    dead.run_client(1, administer).unwrap();
    dead.run_local_client(1, add_role).unwrap();
}

#[test]
fn a_change_without_a_quorum_fails_and_is_not_made_later() {
    let mut cluster = serving(4);
    for at in [1, 2] {
        cluster.crash(at, Crash::Power);
    }
    let error =
        cluster.run_client(0, async |client| client.create_log("b", log(1)).await).unwrap_err();
    assert!(!error.is_outcome_unknown() && error.to_string().contains("quorum"), "{error}");
    cluster.boot(1);
    cluster.wait(5);
    assert_eq!(cluster.run_client(0, async |client| client.list_logs("b").await).unwrap(), []);
}

#[test]
fn a_node_with_a_bad_disk_hands_over_everything_and_still_serves_its_clients() {
    for (seed, problem) in (10..).zip(["stalled", "slow", "full", "failing"]) {
        let cluster = serving(seed);
        let (sim, disk, first) = (&cluster.sim, cluster.machines[0], Some(cluster.ids[0]));
        match problem {
            "stalled" => sim.set_disk_delay(disk, Duration::from_mins(10)),
            "slow" => sim.set_disk_delay(disk, Duration::from_millis(700)),
            "full" => sim.set_disk_capacity(disk, Some(sim.used_space(disk))),
            _ => {
                let faults = DiskFaults { sync_error: 1_000_000, ..DiskFaults::default() };
                sim.set_disk_faults(disk, faults);
            }
        }
        cluster.wait(8);
        assert!(
            cluster.group_leaders(1).iter().all(|it| it.is_some() && *it != first),
            "{problem}"
        );
        assert!(leaders(&cluster, 1).iter().all(|it| it.0.is_some() && it.0 != first), "{problem}");
        assert!(cluster.problems(0).contains(&format!("the disk is {problem}")), "{problem}");
        assert_eq!(cluster.problems(1), format!("node n0 reports: disk {problem}"));
        cluster.run_client(1, write).unwrap();
        cluster.run_isolated_client(0, write).unwrap();
        cluster.run_client(0, administer).unwrap();
    }
}

#[test]
fn a_write_that_waits_for_a_stalled_disk_is_repeated_elsewhere_and_the_node_returns() {
    let cluster = serving(20);
    cluster.sim.set_disk_delay(cluster.machines[0], Duration::from_secs(20));
    let began = cluster.sim.now();
    cluster.run_client(1, write).unwrap();
    assert!(cluster.sim.now() < began + TIMEOUT, "no request waits for the client's timeout");
    cluster.sim.set_disk_delay(cluster.machines[0], Duration::ZERO);
    cluster.wait(45);
    assert_eq!(cluster.problems(0), "");
    assert!(leaders(&cluster, 1).iter().any(|it| it.0 == Some(cluster.ids[0])));
    cluster.run_isolated_client(0, write).unwrap();
}

#[test]
fn a_node_on_standby_stops_serving_by_outdated_accounts() {
    let cluster = serving(21);
    cluster.sim.set_disk_delay(cluster.machines[0], Duration::from_mins(10));
    cluster.wait(8);
    cluster.run_local_client(1, add_role).unwrap();
    cluster.wait(1);
    let error = cluster
        .run_isolated_client(0, async |client| client.counter_take("c", 1).await)
        .unwrap_err();
    assert!(error.to_string().contains("on standby"), "{error}");
}

#[test]
fn no_leader_moves_when_all_disks_are_slow() {
    for (seed, millis) in [(22, 700), (23, 4000)] {
        let cluster = serving(seed);
        let before = leaders(&cluster, 1);
        for machine in &cluster.machines {
            cluster.sim.set_disk_delay(*machine, Duration::from_millis(millis));
        }
        cluster.wait(20);
        assert!(cluster.problems(0).contains("the disk is"));
        assert_eq!(cluster.group_leaders(1), [Some(cluster.ids[0]); 2]);
        assert_eq!(leaders(&cluster, 1), before);
    }
}

#[test]
fn a_broken_link_blocks_no_write_and_moves_no_leader() {
    for (seed, (from, to), is_one_way) in
        [(30, (0, 1), false), (31, (1, 2), false), (32, (1, 0), true)]
    {
        let cluster = serving(seed);
        let before = leaders(&cluster, 2);
        cluster.sim.cut(cluster.machines[from], cluster.machines[to]);
        if !is_one_way {
            cluster.sever(from, to);
        }
        cluster.wait(3);
        (0..3).for_each(|at| cluster.run_isolated_client(at, write).unwrap());
        cluster.run_isolated_client(1, administer).unwrap();
        assert!(cluster.problems(from).contains(&format!("the link to node n{to} is broken")));
        cluster.sim.heal(cluster.machines[from], cluster.machines[to]);
        cluster.sim.heal(cluster.machines[to], cluster.machines[from]);
        cluster.wait(8);
        assert_eq!(cluster.problems(from), "");
        assert_eq!(leaders(&cluster, 2), before);
        assert_eq!(cluster.group_leaders(2), [Some(cluster.ids[0]); 2]);
    }
}

#[test]
fn a_client_leaves_a_node_that_is_cut_off() {
    let cluster = serving(40);
    for other in [1, 2] {
        cluster.sever(0, other);
    }
    cluster.wait(3);
    assert!(cluster.problems(0).contains("cut off from the quorum"));
    cluster.run_client(0, write).unwrap();
    cluster.run_client(0, administer).unwrap();
}

#[test]
fn the_last_node_names_no_leader_and_a_bounded_read_ends_in_time() {
    let mut cluster = serving(41);
    for at in [0, 1] {
        cluster.crash(at, Crash::Process);
    }
    cluster.wait(2);
    assert!(leaders(&cluster, 2).iter().all(|it| it.0.is_none()));
    assert_eq!(cluster.group_leaders(2)[0], None);
    let read = cluster.run_client(2, async |client| {
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let mut consumer = client.with_bounded_reads().consumer("a", config).await?;
        Ok(time::timeout(TIMEOUT + Duration::from_secs(1), consumer.next()).await)
    });
    assert_eq!(read.unwrap().unwrap().unwrap_err().code(), Some(ErrorCode::NotOwner));
}

#[test]
fn a_log_with_an_unavailable_partition_is_listed_altered_and_deleted() {
    let mut cluster = serving(42);
    cluster.run_client(0, async |client| client.set_replicas("a", 1, 0).await).unwrap();
    cluster.wait(5);
    cluster.crash(2, Crash::Power);
    cluster.wait(2);
    assert_eq!(cluster.partitions(0, "a").iter().filter(|it| it.leader.is_none()).count(), 1);
    assert!(cluster.problems(0).contains("log a has no leader for 1 of 3 partitions"));
    let changed = cluster.run_client(0, async |client| {
        assert_eq!(client.measure_logs(&["a", "s"]).await?.len(), 5);
        let changes = LogChanges { retention_ms: Some(1 << 30), ..LogChanges::default() };
        client.alter_log("a", changes).await?;
        client.delete_log("a").await
    });
    changed.unwrap();
}

#[test]
fn a_restarted_node_has_the_accounts_that_it_had_applied() {
    let mut cluster = serving(50);
    cluster.run_local_client(0, add_role).unwrap();
    let remove = ChangeAccount::Remove("r".into());
    cluster.run_local_client(0, async |client| client.change_account(remove).await).unwrap();
    cluster.wait(1);
    (0..3).for_each(|at| cluster.crash(at, Crash::Power));
    for at in 0..3 {
        cluster.boot(at);
        assert_eq!(cluster.run_client(at, async |client| client.accounts().await).unwrap(), []);
        cluster.crash(at, Crash::Power);
    }
}
