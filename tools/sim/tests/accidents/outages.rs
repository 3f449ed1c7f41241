//! Tests of compaction and retention while a node is off for a long time, or its clock is briefly wrong.

use std::collections::BTreeSet;

use pyralog_client::{ConsumerConfig, LogConfig, ProducerConfig, Record, Stop};
use pyralog_runtime::sim::Crash;
use pyralog_sim::history::RecordId;
use pyralog_sim::record::{self, GeneratedRecord};
use pyralog_wire::{Compaction, Retention};

use crate::cluster::Cluster;

const DAY_MS: u64 = 86_400_000;

fn create(cluster: &Cluster, log: &'static str, compaction: Compaction, retention: Retention) {
    let config = LogConfig { compaction, retention, segment_age_ms: 500, ..crate::log(1) };
    cluster.run_client(0, async move |client| client.create_log(log, config).await).unwrap();
}

/// Appends a value or a tombstone, and waits until housekeeping has closed and compacted its segment.
fn put(cluster: &Cluster, log: &'static str, key: u16, sequence: Option<u64>) {
    let put = cluster.run_client(0, async move |client| {
        let mut producer = client.producer(log, ProducerConfig::default()).await?;
        let id = |client| RecordId { client, sequence: sequence.unwrap_or(0) };
        // The second record makes the log dirty enough for compaction.
        let records = [(key, sequence.map(|_| 0)), (0, Some(50_000))];
        for (number, len) in records {
            let made = GeneratedRecord::keyed(id(number.into()), number, len);
            let (key, value, headers) = (made.name(), made.value(), &made.headers());
            producer.send_detached(Record { key, value, headers, ..Record::new(&[]) }).await?;
            producer.flush().await?;
        }
        Ok(())
    });
    put.unwrap();
    cluster.wait(3);
}

/// Returns the records of a key, with the sequence numbers of their values.
fn records_of(cluster: &Cluster, log: &'static str, key: u16) -> Vec<Option<u64>> {
    let read = cluster.run_client(0, async move |client| {
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let (mut consumer, mut found) = (client.consumer(log, config).await?, Vec::new());
        while let Some(batch) = consumer.next().await? {
            for it in batch.records() {
                let header = it.headers.first(record::TOMBSTONE_HEADER).flatten();
                let id = record::read(it.key, it.value, header).unwrap();
                found.extend((id.client == u32::from(key)).then(|| it.value.map(|_| id.sequence)));
            }
        }
        Ok(found)
    });
    read.unwrap()
}

#[test]
fn a_tombstone_stays_until_every_replica_has_applied_it() {
    let mut cluster = Cluster::start(1, 3);
    let compaction = Compaction { is_on: true, lag_ms: 0, tombstone_ms: 100 };
    create(&cluster, "a", compaction, Retention::default());
    put(&cluster, "a", 1, Some(7));
    cluster.crash(2, Crash::Process);
    put(&cluster, "a", 1, None);
    (0..8).for_each(|sequence| put(&cluster, "a", 2, Some(sequence)));
    assert_eq!(records_of(&cluster, "a", 1), [None]);

    cluster.boot(2);
    (8..20).for_each(|sequence| put(&cluster, "a", 2, Some(sequence)));
    let on_each_node = cluster.ids.iter().map(|&node| {
        cluster.run_client(0, async move |it| it.move_leader("a", 0, Some(node)).await).unwrap();
        records_of(&cluster, "a", 1)
    });
    assert_eq!(on_each_node.collect::<BTreeSet<_>>(), [Vec::new()].into());
}

#[test]
fn a_clock_that_is_wrong_for_seconds_changes_neither_retention_nor_compaction() {
    for error_us in [400_000, -400_000].map(|it| it * DAY_MS.cast_signed()) {
        let cluster = Cluster::start(2, 1);
        let lag = Compaction { is_on: true, lag_ms: 7 * DAY_MS, tombstone_ms: DAY_MS };
        create(&cluster, "history", lag, Retention::default());
        let retention = |age_ms| Retention { age_ms, ..Retention::default() };
        create(&cluster, "short", Compaction::default(), retention(2_000));
        create(&cluster, "long", Compaction::default(), retention(DAY_MS));
        (0..3).for_each(|sequence| put(&cluster, "history", 1, Some(sequence)));

        cluster.sim.jump_clock(cluster.machines[0], error_us);
        put(&cluster, "short", 1, Some(0));
        put(&cluster, "long", 1, Some(0));
        cluster.sim.jump_clock(cluster.machines[0], -error_us);
        put(&cluster, "short", 1, Some(1));
        cluster.wait(5);
        let kept = ["history", "short", "long"].map(|log| records_of(&cluster, log, 1).len());
        assert_eq!(kept, [3, 0, 1]);
    }
}
