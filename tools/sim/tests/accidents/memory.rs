//! Tests replicated in-memory logs and key-value spaces, whose replicas lose all records in every restart.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_client::{
    ClientError, ConsumerConfig, CreateSpace, Eviction, LogConfig, MemberChange, Offset,
    ProducerConfig, Record, SpaceConfig, StartFrom, Stop,
};
use pyralog_runtime::sim::Crash;
use pyralog_runtime::time;
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;

use crate::cluster::Cluster;

const LEADER: usize = 1;
const FOLLOWER: usize = 2;
const BUDGET: u64 = 1 << 20;

fn memory_log(ttl_ms: u64) -> LogConfig {
    LogConfig { partitions: 1, memory_bytes_max: BUDGET, ttl_ms, ..LogConfig::memory() }
}

fn cache() -> CreateSpace {
    let config = SpaceConfig { memory_bytes: BUDGET, evict: Eviction::Lru, ..Default::default() };
    CreateSpace { partitions: 1, ..CreateSpace::new("s", config) }
}

/// Starts three nodes with the log `a` and the space `s`. Both have one partition, which `LEADER` leads.
fn start(seed: u64, ttl_ms: u64) -> Cluster {
    let cluster = Cluster::start(seed, 3);
    let created = cluster.run_client(0, async move |client| {
        client.create_log("a", memory_log(ttl_ms)).await?;
        client.set_replicas("a", 3, 0).await?;
        client.create_replicated_space(cache(), 3).await
    });
    created.unwrap();
    cluster.wait(2);
    move_leaders(&cluster, LEADER);
    cluster
}

fn move_leaders(cluster: &Cluster, to: usize) {
    let node = Some(cluster.ids[to]);
    for log in ["a", "s"] {
        cluster.run_client(to, async move |it| it.move_leader(log, 0, node).await).unwrap();
        cluster.wait(1);
        assert_eq!(cluster.partitions(to, log)[0].leader, node);
    }
}

fn isolate(cluster: &Cluster, at: usize) {
    (0..3).filter(|other| *other != at).for_each(|other| cluster.sever(at, other));
}

fn heal(cluster: &Cluster) {
    for from in &cluster.machines {
        cluster.machines.iter().for_each(|to| cluster.sim.heal(*from, *to));
    }
}

fn restart(cluster: &mut Cluster, at: usize) {
    cluster.crash(at, Crash::Process);
    cluster.boot(at);
}

/// Returns as soon as a node reports no problem, except that it lacks TLS and accounts.
fn wait_until_ready(cluster: &Cluster, at: usize) {
    let is_exposure = |problem: &String| problem.contains("TLS") || problem.contains("account");
    let ready = cluster.run_client(at, async move |client| {
        while !client.health().await?.problems.iter().all(is_exposure) {
            time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    });
    ready.unwrap();
}

/// Appends `count` records of `len` bytes, each in its own batch.
async fn append(client: &SimClient, count: u64, len: usize) -> Result<(), ClientError> {
    let config = ProducerConfig { delivery_timeout: crate::TIMEOUT, ..Default::default() };
    let mut producer = client.producer("a", config).await?;
    for sequence in 0..count {
        let value = record::encode_to(RecordId { client: 0, sequence }, len);
        producer.send(Record::new(&value)).await?.await?;
    }
    Ok(())
}

/// Appends a record to the log, and increments a key of the space.
fn write(cluster: &Cluster, at: usize) -> Result<(), ClientError> {
    cluster.run_client(at, async |client| {
        append(&client, 1, 0).await?;
        client.space("s").await?.add(b"count", 1).await.map(drop)
    })
}

/// Returns the offsets of the log's records, starting at `from`.
async fn read(client: &SimClient, from: StartFrom) -> Result<Vec<u64>, ClientError> {
    let config = ConsumerConfig { from, stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut offsets) = (client.consumer("a", config).await?, Vec::new());
    while let Some(batch) = consumer.next().await? {
        offsets.extend(batch.records().map(|record| record.offset.get()));
    }
    Ok(offsets)
}

/// Returns the number of records in the log, and the value of the key that [`write`] increments.
fn counts(cluster: &Cluster, at: usize) -> (usize, i64) {
    let counts = cluster.run_client(at, async |client| {
        let records = read(&client, StartFrom::Earliest).await?.len();
        Ok((records, client.space("s").await?.add(b"count", 0).await?))
    });
    counts.unwrap()
}

/// Returns the low watermark and the end offset of a log, after checking that all three replicas have the same.
fn common_range(cluster: &Cluster, log: &'static str) -> (u64, u64) {
    let found = cluster.run_client(0, async move |it| it.describe_partition(log, 0).await).unwrap();
    let ranges: Vec<_> = found.replicas.iter().map(|it| (it.low.get(), it.end.get())).collect();
    assert_eq!(ranges, [ranges[0]; 3], "{log}");
    ranges[0]
}

#[test]
fn a_killed_leader_loses_nothing_and_leads_again_after_it_has_caught_up() {
    let mut cluster = start(1, 0);
    write(&cluster, 0).unwrap();
    cluster.crash(LEADER, Crash::Process);
    write(&cluster, 0).unwrap();
    assert_eq!(counts(&cluster, 0), (2, 2));
    cluster.boot(LEADER);
    cluster.wait(2);
    move_leaders(&cluster, LEADER);
    assert_eq!(counts(&cluster, 0), (2, 2));
}

#[test]
fn a_rolling_restart_of_idle_partitions_that_waits_for_readiness_loses_nothing() {
    let mut cluster = start(1, 0);
    write(&cluster, 0).unwrap();
    cluster.wait(1);
    for at in [FOLLOWER, 0, LEADER] {
        restart(&mut cluster, at);
        wait_until_ready(&cluster, at);
    }
    assert_eq!(counts(&cluster, 0), (1, 1));
}

#[test]
fn a_restarted_replica_is_no_evidence_that_a_record_was_not_committed() {
    let mut cluster = start(1, 0);
    write(&cluster, 0).unwrap();
    isolate(&cluster, 0);
    write(&cluster, LEADER).unwrap();
    // Only the isolated leader has the second write now. The other two nodes are a majority, but must wait for it.
    cluster.crash(FOLLOWER, Crash::Process);
    heal(&cluster);
    isolate(&cluster, LEADER);
    cluster.boot(FOLLOWER);
    cluster.wait(10);
    assert_eq!(["a", "s"].map(|log| cluster.partitions(0, log)[0].leader), [None; 2]);
    assert_ne!(cluster.problems(FOLLOWER), "", "a rolling restart must not continue");
    heal(&cluster);
    cluster.wait(10);
    assert_eq!(counts(&cluster, 0), (2, 2));
}

#[test]
fn after_a_restart_of_all_replicas_a_partition_is_empty_and_rejects_old_offsets() {
    let mut cluster = start(1, 0);
    (0..3).for_each(|_| write(&cluster, 0).unwrap());
    (0..3).for_each(|at| cluster.crash(at, Crash::Process));
    (0..3).for_each(|at| cluster.begin_boot(at));
    cluster.wait(5);
    assert_eq!(counts(&cluster, 0), (0, 0));
    let old = cluster.run_client(0, async |it| read(&it, StartFrom::Offset(Offset::new(3))).await);
    assert!(matches!(old, Err(ClientError::OutOfRange { .. })), "{old:?}");
    write(&cluster, 0).unwrap();
    assert_eq!(counts(&cluster, 0), (1, 1));
    assert_eq!([0, 1, 2].map(|at| cluster.problems(at)), ["", "", ""]);
}

#[test]
fn removing_a_lost_leader_ends_the_wait_for_it() {
    let mut cluster = start(1, 0);
    cluster.grow_to(4);
    write(&cluster, 0).unwrap();
    cluster.wait(1);
    cluster.crash(LEADER, Crash::Process);
    restart(&mut cluster, FOLLOWER);
    cluster.wait(5);
    assert_eq!(cluster.partitions(0, "a")[0].leader, None);
    let (lost, remove) = (cluster.ids[LEADER], MemberChange::Remove);
    cluster.run_client(0, async move |it| it.change_member(lost, remove).await).unwrap();
    cluster.wait(5);
    assert_eq!(counts(&cluster, 0), (1, 1));
    assert_eq!([common_range(&cluster, "a"), common_range(&cluster, "s")].map(|it| it.0), [0; 2]);
}

#[test]
fn replicas_in_memory_move_to_another_node() {
    let mut cluster = start(1, 0);
    cluster.grow_to(4);
    write(&cluster, 0).unwrap();
    let to = [3, 0, FOLLOWER].map(|at| cluster.ids[at]);
    for log in ["a", "s"] {
        cluster.run_client(0, async move |it| it.move_partition(log, 0, &to).await).unwrap();
    }
    cluster.wait(5);
    cluster.crash(LEADER, Crash::Process);
    cluster.crash(FOLLOWER, Crash::Process);
    cluster.wait(3);
    assert_eq!(counts(&cluster, 3), (1, 1));
}

#[test]
fn a_replaced_leader_truncates_the_records_that_only_it_has() {
    let cluster = start(1, 0);
    write(&cluster, 0).unwrap();
    isolate(&cluster, LEADER);
    let lost = cluster.run_isolated_client(LEADER, async |client| {
        client.space("s").await?.put(b"lost", b"1", None).await
    });
    assert!(lost.is_err());
    write(&cluster, 0).unwrap();
    heal(&cluster);
    cluster.wait(10);
    move_leaders(&cluster, LEADER);
    let found = cluster.run_client(0, async |it| it.space("s").await?.get(b"lost").await);
    assert_eq!((found.unwrap(), counts(&cluster, 0)), (None, (2, 2)));
}

#[test]
fn all_replicas_evict_the_same_records_and_an_empty_one_starts_at_the_oldest() {
    let mut cluster = start(1, 0);
    cluster.run_client(0, async |client| append(&client, 200, 20_000).await).unwrap();
    restart(&mut cluster, FOLLOWER);
    cluster.wait(2);
    let (low, end) = common_range(&cluster, "a");
    assert!((BUDGET * 3 / 4..=BUDGET).contains(&((end - low) * 20_000)), "{low}..{end}");
    move_leaders(&cluster, FOLLOWER);
    let offsets = cluster.run_client(0, async |it| read(&it, StartFrom::Earliest).await).unwrap();
    assert_eq!(offsets, (low..200).collect::<Vec<_>>());
}

#[test]
fn a_record_expires_on_time_under_a_leader_that_copied_it_later() {
    let mut cluster = start(1, 30_000);
    write(&cluster, 0).unwrap();
    cluster.wait(15);
    write(&cluster, 0).unwrap();
    restart(&mut cluster, FOLLOWER);
    cluster.wait(2);
    move_leaders(&cluster, FOLLOWER);
    assert_eq!(common_range(&cluster, "a"), (0, 2));
    cluster.wait(12);
    assert_eq!(common_range(&cluster, "a"), (1, 2));
    cluster.wait(15);
    assert_eq!(common_range(&cluster, "a"), (2, 2));
}

#[test]
fn replicas_in_memory_are_optional() {
    let cluster = Cluster::start(1, 3);
    let records = cluster.run_client(0, async |client| {
        client.create_log("a", memory_log(0)).await?;
        client.create_space(CreateSpace { name: "plain".into(), ..cache() }).await?;
        append(&client, 2, 0).await?;
        assert_eq!(client.list_replicas("a").await?.partitions[0].replicas.len(), 1);
        assert!(client.set_replicas("plain", 3, 0).await.is_err());
        client.set_replicas("a", 3, 0).await?;
        client.create_replicated_space(cache(), 3).await?;
        read(&client, StartFrom::Earliest).await
    });
    assert_eq!(records.unwrap(), [0, 1]);
}

/// The progress of [`write_until_stopped`].
#[derive(Default)]
struct Progress {
    is_stopped: bool,
    /// The offset and the sequence number of each acknowledged record.
    records: Vec<(u64, u64)>,
    /// The value that the last acknowledged increment returned.
    count: i64,
}

/// Writes enough to cause evictions and rewrites, and checks that no acknowledged increment is lost.
async fn write_until_stopped(client: SimClient, progress: Rc<RefCell<Progress>>) {
    let space = client.space("s").await.unwrap();
    let mut producer = client.producer("a", ProducerConfig::default()).await.unwrap();
    for sequence in (0..).take_while(|_| !progress.borrow().is_stopped) {
        let value = record::encode_to(RecordId { client: 0, sequence }, 10_000);
        let delivered = producer.send(Record::new(&value)).await.unwrap().await.unwrap();
        progress.borrow_mut().records.push((delivered.offset.get(), sequence));
        // The space's commands are not retried after a failover.
        space.put(&(sequence % 20).to_be_bytes(), &value, None).await.ok();
        if let Ok(count) = space.add(b"count", 1).await {
            let before = std::mem::replace(&mut progress.borrow_mut().count, count);
            assert!(before < count, "the count fell from {before} to {count}");
        }
        time::sleep(Duration::from_millis(40)).await;
    }
}

#[test]
fn no_acknowledged_write_is_lost_while_one_node_at_a_time_fails() {
    for seed in 0..std::env::var("PYRALOG_SEEDS").map_or(1, |seeds| seeds.parse().unwrap()) {
        let (mut cluster, mut rng) = (start(seed, 0), Rng::with_seed(seed));
        let progress = Rc::new(RefCell::new(Progress::default()));
        let shared = Rc::clone(&progress);
        cluster.spawn_client(seed, async move |client| write_until_stopped(client, shared).await);
        for _ in 0..5 {
            cluster.sim.run_for(Duration::from_millis(rng.u64(200..1500)));
            let (at, outage) = (rng.usize(..3), Duration::from_millis(rng.u64(..2500)));
            if rng.u8(..3) == 0 {
                isolate(&cluster, at);
                cluster.sim.run_for(outage);
                heal(&cluster);
            } else {
                cluster.crash(at, Crash::Process);
                cluster.sim.run_for(outage);
                cluster.boot(at);
            }
            (0..3).for_each(|at| wait_until_ready(&cluster, at));
        }
        // A fault can interrupt an eviction after one follower has executed it. The next eviction aligns the replicas.
        cluster.wait(2);
        progress.borrow_mut().is_stopped = true;
        cluster.wait(10);
        let ((low, end), progress) = (common_range(&cluster, "a"), progress.borrow());
        let expected: Vec<_> = (0..end).map(|offset| (offset, offset)).collect();
        assert_eq!(progress.records, expected, "seed {seed}: each record is stored once");
        assert!(counts(&cluster, 0).1 >= progress.count, "seed {seed}");
        assert!(low > 0 && common_range(&cluster, "s").0 > 0, "seed {seed} is too short");
    }
}
