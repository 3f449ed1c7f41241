//! Tests the guarantee of each read level and write quorum, and shows the anomaly that each weaker one permits.

use std::time::Duration;

use pyralog_client::{
    Client, ClientError, MemberChange, ProducerConfig, Quorums, ReadLevel, Record, StartFrom,
};
use pyralog_runtime::sim::Crash;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;

use crate::cluster::Cluster;

const LEADER: usize = 1;
const FOLLOWER: usize = 2;

const MAJORITY: Quorums = Quorums { replicas: 3, writes: 2, reads: 2 };
const WRITE_HEAVY: Quorums = Quorums { replicas: 3, writes: 1, reads: 3 };
const READ_HEAVY: Quorums = Quorums { replicas: 3, writes: 3, reads: 1 };
const ALL: Quorums = Quorums { replicas: 3, writes: 3, reads: 3 };

/// A function that selects a read level.
type Level = fn(&Client) -> Client;

const COMMITTED: Level = |client| client.with_read_level(ReadLevel::Committed);
const LINEARIZABLE: Level = |client| client.with_read_level(ReadLevel::Linearizable);
const EVENTUAL: Level = |client| client.with_read_level(ReadLevel::Eventual);
const QUORUM: Level = Client::with_quorum_reads;
const BOUNDED: Level = |client| client.with_max_lag(Duration::from_secs(10));

/// Starts three nodes with the log `a`, whose only partition has one record on every replica.
fn start(quorums: Quorums) -> Cluster {
    let cluster = Cluster::start(1, 3);
    let order = [LEADER, FOLLOWER, 0].map(|at| cluster.ids[at]);
    let created = cluster.run_client(0, async move |client| {
        client.create_log("a", crate::log(1)).await?;
        client.move_partition("a", 0, &order).await?;
        client.set_quorums("a", quorums).await?;
        client.move_leader("a", 0, Some(order[0])).await
    });
    created.unwrap();
    cluster.wait(2);
    append(&cluster, LEADER).unwrap();
    cluster.wait(1);
    assert_eq!(cluster.partitions(0, "a")[0].leader, Some(order[0]));
    cluster
}

/// Appends a record through node `at`.
fn append(cluster: &Cluster, at: usize) -> Result<(), ClientError> {
    cluster.run_client(at, async |client| {
        let config = ProducerConfig { delivery_timeout: crate::TIMEOUT, ..Default::default() };
        let mut producer = client.producer("a", config).await?;
        let value = record::encode_to(RecordId { client: 0, sequence: 0 }, 0);
        producer.send(Record::new(&value)).await?.await.map(drop)
    })
}

/// Returns the number of records that a client sees if it can reach only node `at`, or `None` if the read fails.
fn count(cluster: &Cluster, at: usize, level: Level) -> Option<u64> {
    let found = cluster.run_isolated_client(at, async move |client| {
        level(&client).find_offset("a", 0, StartFrom::Latest).await
    });
    found.ok().map(|it| it.high.get())
}

fn isolate(cluster: &Cluster, at: usize) {
    (0..3).filter(|other| *other != at).for_each(|other| cluster.sever(at, other));
}

/// Appends a record that does not reach the follower until the nodes have found a relay.
fn append_without_follower(cluster: &Cluster) {
    cluster.sim.cut(cluster.machines[LEADER], cluster.machines[FOLLOWER]);
    append(cluster, LEADER).unwrap();
}

#[test]
fn eventual_reads_of_an_idle_partition_catch_up_on_a_restarted_follower() {
    let mut cluster = start(MAJORITY);
    append(&cluster, LEADER).unwrap();
    cluster.wait(1);
    cluster.crash(FOLLOWER, Crash::Process);
    cluster.boot(FOLLOWER);
    cluster.wait(2);
    assert_eq!(count(&cluster, FOLLOWER, EVENTUAL), Some(2));
}

#[test]
fn a_quorum_read_sees_an_acknowledged_record_that_no_follower_knows_to_be_committed() {
    for quorums in [MAJORITY, WRITE_HEAVY, READ_HEAVY, ALL] {
        let cluster = start(quorums);
        append(&cluster, LEADER).unwrap();
        let eventual = [0, FOLLOWER].map(|at| count(&cluster, at, EVENTUAL));
        assert_eq!(eventual, [Some(1); 2], "eventual reads are stale with {quorums:?}");
        assert_eq!(count(&cluster, FOLLOWER, QUORUM), Some(2), "{quorums:?}");
    }
}

#[test]
fn a_quorum_read_on_a_lagging_follower_is_stale_only_if_the_quorums_do_not_intersect() {
    let disjoint = [Quorums { reads: 1, ..MAJORITY }, Quorums { reads: 1, ..WRITE_HEAVY }];
    for (settings, records) in [([MAJORITY, WRITE_HEAVY], 2), (disjoint, 1)] {
        for quorums in settings {
            let cluster = start(quorums);
            append_without_follower(&cluster);
            assert_eq!(count(&cluster, FOLLOWER, QUORUM), Some(records), "{quorums:?}");
        }
    }
}

#[test]
fn a_quorum_read_of_an_idle_partition_does_not_need_the_leader() {
    for quorums in [MAJORITY, READ_HEAVY] {
        let cluster = start(quorums);
        isolate(&cluster, LEADER);
        let started = cluster.sim.now();
        assert_eq!(count(&cluster, FOLLOWER, QUORUM), Some(1));
        assert!(cluster.sim.now() < started + Duration::from_millis(200), "no election is needed");
    }
}

#[test]
fn a_read_quorum_below_the_write_quorum_is_stale_on_a_node_that_missed_a_change() {
    for (quorums, records) in [(READ_HEAVY, Some(1)), (ALL, None)] {
        let cluster = start(quorums);
        // The other nodes finish the change before the follower notices its isolation.
        isolate(&cluster, FOLLOWER);
        cluster.run_client(0, async |client| client.set_quorums("a", MAJORITY).await).unwrap();
        append(&cluster, LEADER).unwrap();
        assert_eq!(count(&cluster, FOLLOWER, QUORUM), records, "{quorums:?}");
        cluster.wait(3);
        assert_eq!(count(&cluster, FOLLOWER, QUORUM), None, "the node has noticed its isolation");
    }
}

#[test]
fn a_deposed_leader_is_stale_only_at_the_level_committed() {
    for (level, records) in [(COMMITTED, Some(1)), (LINEARIZABLE, None), (QUORUM, None)] {
        let cluster = start(MAJORITY);
        let next = Some(cluster.ids[0]);
        // The other nodes finish the transfer before the leader notices its isolation.
        isolate(&cluster, LEADER);
        cluster.run_client(0, async move |client| client.move_leader("a", 0, next).await).unwrap();
        append(&cluster, 0).unwrap();
        assert_eq!(count(&cluster, LEADER, level), records);
    }
}

#[test]
fn a_bounded_read_is_stale_within_its_bound_and_current_after_it() {
    let cluster = start(MAJORITY);
    cluster.wait(15);
    assert_eq!(count(&cluster, FOLLOWER, BOUNDED), Some(1), "an idle partition is not stale");
    append_without_follower(&cluster);
    assert_eq!(count(&cluster, FOLLOWER, BOUNDED), Some(1));
    let tight: Level = |client| client.with_max_lag(Duration::ZERO);
    assert_eq!(count(&cluster, FOLLOWER, tight), Some(2));
}

#[test]
fn an_isolated_node_serves_bounded_reads_only_until_the_bound_and_eventual_reads_forever() {
    for at in [LEADER, FOLLOWER] {
        let cluster = start(MAJORITY);
        assert_eq!(count(&cluster, at, BOUNDED), Some(1));
        isolate(&cluster, at);
        cluster.wait(3);
        append(&cluster, 0).unwrap();
        assert_eq!(count(&cluster, at, BOUNDED), Some(1));
        cluster.wait(10);
        assert_eq!([BOUNDED, EVENTUAL].map(|level| count(&cluster, at, level)), [None, Some(1)]);
    }
}

#[test]
fn with_a_write_quorum_of_one_a_failover_needs_every_replica() {
    let mut cluster = start(WRITE_HEAVY);
    cluster.grow_to(4);
    cluster.crash(LEADER, Crash::Process);
    assert!(append(&cluster, 0).is_err());
    // A node may still hold the failed append for the next leader.
    cluster.wait(3);
    cluster.boot(LEADER);
    append(&cluster, 0).unwrap();

    // Removing the leader also ends the wait, but loses the records that only the leader had.
    let leader = cluster.ids[LEADER];
    cluster.run_client(0, async move |it| it.move_leader("a", 0, Some(leader)).await).unwrap();
    cluster.wait(1);
    (0..4).filter(|at| *at != LEADER).for_each(|other| cluster.sever(LEADER, other));
    append(&cluster, LEADER).unwrap();
    assert_eq!(count(&cluster, LEADER, COMMITTED), Some(3));
    cluster.crash(LEADER, Crash::Process);
    cluster.wait(5);
    let remove = MemberChange::Remove;
    cluster.run_client(0, async move |it| it.change_member(leader, remove).await).unwrap();
    cluster.wait(5);
    let found = cluster.run_client(0, async |it| it.find_offset("a", 0, StartFrom::Latest).await);
    assert_eq!(found.unwrap().high.get(), 2);
}

#[test]
fn with_a_write_quorum_of_all_replicas_one_failure_stops_appends() {
    let mut cluster = start(READ_HEAVY);
    cluster.crash(FOLLOWER, Crash::Process);
    assert!(append(&cluster, LEADER).is_err());
    cluster.boot(FOLLOWER);
    append(&cluster, LEADER).unwrap();
}
