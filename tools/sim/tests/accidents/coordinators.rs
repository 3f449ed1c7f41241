//! Tests that a cluster spreads its coordinators, and that groups and transactions survive the handover to them.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{
    ClientError, ConsumerConfig, ErrorCode, Offset, PartitionId, Record, StartFrom,
    TransactionConfig,
};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::Crash;
use pyralog_runtime::time;
use pyralog_shard::data_dir::membership::FEATURE_LEVEL;
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;
use pyralog_wire::name::COORDINATORS_LOG;

use crate::cluster::Cluster;
use crate::groups::seeds;
use crate::transactions::read;

/// The last feature level at which the leader of the offsets log is the only coordinator.
const SINGLE_LEVEL: u32 = 8;

const WORKERS: u32 = 3;

/// Writes the group's committed offset as a record, and advances the offset in the same transaction.
async fn count(client: &SimClient, worker: u32) -> Result<(), ClientError> {
    let mut member = client.join_group(&format!("group-{worker}"), "a").await?;
    let id = format!("producer-{worker}");
    let mut producer = client.transactional_producer(&id, TransactionConfig::default()).await?;
    // Beginning a transaction ends the previous one, whose outcome may be unknown.
    producer.begin().await?;
    member.consumer(ConsumerConfig::default()).await.ok(); // Reads the offsets again.
    let next = member.positions().first().map_or(0, |it| it.1.get());
    let value = record::encode_to(RecordId { client: worker, sequence: next }, 0);
    producer.send("a", Record::new(&value)).await?;
    producer.send_offsets(&mut member, [(PartitionId::ZERO, Offset::new(next + 1))]).await?;
    producer.commit().await
}

fn upgrade(cluster: &mut Cluster, mut between: impl FnMut(&Cluster)) {
    cluster.level = FEATURE_LEVEL;
    for at in 0..3 {
        between(cluster);
        cluster.crash(at, Crash::Process);
        cluster.boot(at);
    }
}

fn before_upgrade(seed: u64) -> Cluster {
    let cluster = Cluster::start_at_level(seed, 3, SINGLE_LEVEL);
    cluster.run_client(0, async |client| client.create_log("a", crate::log(1)).await).unwrap();
    cluster
}

#[test]
fn offsets_and_records_stay_in_step_when_power_fails_during_the_handover() {
    for seed in seeds() {
        let (mut cluster, mut rng) = (before_upgrade(seed), Rng::with_seed(seed));
        let (commits, stops) = (Rc::new([const { Cell::new(0) }; 3]), Rc::new(Cell::new(false)));
        for worker in 0..WORKERS {
            let (commits, stops) = (Rc::clone(&commits), Rc::clone(&stops));
            cluster.spawn_client(worker.into(), async move |client| {
                while !stops.get() {
                    let is_committed = count(&client, worker).await.is_ok();
                    commits[worker as usize].update(|count| count + u64::from(is_committed));
                    time::sleep(Duration::from_millis(150)).await;
                }
            });
        }
        let advance = |cluster: &Cluster| {
            let before = commits.each_ref().map(Cell::get);
            let has_advanced =
                || commits.iter().zip(before).all(|(now, then)| now.get() > then + 1);
            assert!(cluster.sim.run_until(Duration::from_mins(1), has_advanced), "seed {seed}");
        };
        upgrade(&mut cluster, advance);
        let victim = usize::try_from(rng.below(3)).unwrap();
        let (sim, machine) = (&cluster.sim, cluster.machines[victim]);
        sim.crash_after_calls(machine, rng.below(600), Crash::Power);
        sim.run_until(Duration::from_secs(5), || !sim.is_running(machine));
        cluster.crash(victim, Crash::Power);
        advance(&cluster);
        cluster.boot(victim);
        // A node that has failed to create the log tries again ten seconds later.
        let exists = async |client: SimClient| client.metadata(COORDINATORS_LOG).await;
        assert!((0..50).any(|_| {
            advance(&cluster);
            cluster.run_client(0, exists).is_ok()
        }));
        advance(&cluster);
        stops.set(true);
        cluster.wait(3);

        let records = read(&cluster, "a");
        for worker in 0..WORKERS {
            let own = records.iter().filter(|it| it.1.client == worker);
            let sequences: Vec<_> = own.map(|it| it.1.sequence).collect();
            let count = sequences.len() as u64;
            assert!(count >= commits[worker as usize].get(), "seed {seed}");
            assert_eq!(sequences, (0..count).collect::<Vec<_>>(), "seed {seed}");
        }
    }
}

#[test]
fn open_transactions_and_members_move_to_coordinators_on_all_nodes() {
    let mut cluster = before_upgrade(1);
    let step = Rc::new(Cell::new(0));
    let reached = Rc::clone(&step);
    cluster.spawn_client(0, async move |client| {
        let config = TransactionConfig::default;
        let _reader =
            client.group_consumer("readers", "a", ConsumerConfig::default()).await.unwrap();
        let mut member = client.join_group("movers", "a").await.unwrap();
        let mut open = client.transactional_producer("open", config()).await.unwrap();
        open.begin().await.unwrap();
        let value = record::encode_to(RecordId { client: 0, sequence: 0 }, 0);
        open.send("a", Record::new(&value)).await.unwrap();
        open.flush().await.unwrap();
        open.send_offsets(&mut member, [(PartitionId::ZERO, Offset::new(1))]).await.unwrap();
        reached.set(1);
        while reached.get() == 1 {
            time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(client.count_group_members("readers").await.unwrap(), 1);

        // These transactions have other coordinators than the groups and the open transaction.
        for (group, code) in
            [("movers", ErrorCode::DeadlineExceeded), ("readers", ErrorCode::GroupRefused)]
        {
            let mut rival = client.transactional_producer("rival", config()).await.unwrap();
            let mut other = client.join_group(group, "a").await.unwrap();
            rival.begin().await.unwrap();
            let sent = rival.send_offsets(&mut other, [(PartitionId::ZERO, Offset::new(9))]).await;
            assert_eq!(sent.unwrap_err().code(), Some(code), "{group}");
        }
        open.commit().await.unwrap();
        let positions = client.join_group("movers", "a").await.unwrap().positions();
        assert_eq!(positions, [(PartitionId::ZERO, Offset::new(1))]);
        reached.set(3);
    });
    let run_to = |cluster: &Cluster, wanted| {
        let has_arrived = cluster.sim.run_until(Duration::from_secs(30), || step.get() == wanted);
        assert!(has_arrived, "{:?}", cluster.sim.panics());
    };
    run_to(&cluster, 1);
    upgrade(&mut cluster, |cluster| cluster.wait(2));
    cluster.wait(3);
    step.set(2);
    run_to(&cluster, 3);
    assert_eq!(read(&cluster, "a").len(), 1);
    let leaders = cluster.partitions(0, COORDINATORS_LOG).into_iter().filter_map(|it| it.leader);
    assert_eq!(leaders.collect::<BTreeSet<_>>(), cluster.ids.iter().copied().collect());
}

#[test]
fn an_abandoned_transaction_expires_on_time_after_its_coordinator_has_failed() {
    let mut cluster = Cluster::start(1, 3);
    let opened = cluster.run_client(0, async |client| {
        client.create_log("a", crate::log(1)).await?;
        let config = TransactionConfig { timeout: Duration::from_secs(4), ..Default::default() };
        let mut producer = client.transactional_producer("open", config).await?;
        producer.begin().await?;
        producer.send("a", Record::new(b"never committed")).await?;
        producer.flush().await.map(|()| std::mem::forget(producer))
    });
    opened.unwrap();
    let leader = cluster.partitions(0, COORDINATORS_LOG)[9].leader; // The home of `open`.
    let at = cluster.ids.iter().position(|id| Some(*id) == leader).unwrap();
    cluster.crash(at, Crash::Process);
    cluster.wait(6);
    let end = async |client: SimClient| client.find_offset("a", 0, StartFrom::Latest).await;
    assert_eq!(cluster.run_client((at + 1) % 3, end).unwrap().high, Offset::new(2));
}
