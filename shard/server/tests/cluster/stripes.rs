//! Tests logs that spread their records over copysets.

use std::time::Duration;

use pyralog_client::{
    ConsumerConfig, Durability, ErrorCode, LogChanges, LogOptions, ProducerConfig, Record,
    ReplicationMode, Stop,
};
use pyralog_log::batch::{ArrowBody, Codec, Flags};
use pyralog_log::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_shard::{Server, ServerConfig};
use pyralog_wire::message::{Acks, Append, Fetch, FetchFrom, ReadLevel};
use pyralog_wire::name::of_stripes;

use crate::forwarding::{call_node_once, call_until_ok};
use crate::repair::{append, data_of};
use crate::{accept_loss, client, start_with, three, three_with, until};

const PARTITION: PartitionId = PartitionId::ZERO;

fn create(server: &Server) -> LogId {
    let options = LogOptions { partitions: Some(1), ..LogOptions::default() };
    client(server).create_log_in_mode("a", options, ReplicationMode::Coordinator).unwrap().id
}

fn reclaim_often(config: &mut ServerConfig) {
    config.housekeeping.interval = Duration::from_millis(10);
}

/// Returns the number of batches in each stripe.
fn stripes(server: &Server, log: LogId) -> Vec<u64> {
    let partitions = until(|| client(server).describe_log(&of_stripes(log)).ok()).partitions;
    partitions.iter().map(|it| it.high.since(it.low)).collect()
}

/// Returns the offsets of the records that a consumer gets, and checks their values.
fn consume(server: &Server) -> Vec<u64> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut offsets) = (client(server).consumer("a", config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        for record in batch.records() {
            assert!(record.value == Some(&vec![7; 100_000][..]));
            offsets.push(record.offset.get());
        }
    }
    offsets
}

#[test]
fn records_spread_over_stripes_survive_a_node_and_leave_with_their_references() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three_with(folder.path(), |_, config| reclaim_often(config));
    let log = create(&servers[0]);
    // A node that does not know the stripes yet stores the batches in the partition.
    let mut sequences = 0..;
    until(|| {
        append(&servers[0], log, sequences.next().unwrap());
        stripes(&servers[0], log).iter().all(|batches| *batches > 1).then_some(())
    });
    let end = sequences.start;
    assert!(append(&servers[1], log, end - 1).duplicate);

    servers.remove(0).shutdown().unwrap();
    assert_eq!(append(&servers[0], log, end).base_offset.get(), end);
    assert_eq!(consume(&servers[1]), (0..=end).collect::<Vec<_>>());

    let admin = client(&servers[0]);
    let refused = admin.truncate_before(&of_stripes(log), PARTITION, Offset::new(1)).unwrap_err();
    assert!(refused.to_string().contains("internal log"), "{refused}");
    admin.truncate_before("a", PARTITION, Offset::new(end - 1)).unwrap();
    // The two records remain, and the duplicate between them if it is in the same stripe.
    until(|| (stripes(&servers[0], log).iter().sum::<u64>() <= 4).then_some(()));
    assert_eq!(consume(&servers[1]), [end - 1, end]);

    admin.delete_log("a").unwrap();
    until(|| admin.list_logs("").ok()?.is_empty().then_some(()));
}

#[test]
fn a_stripe_that_has_lost_its_records_reports_them_and_keeps_new_ones() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let (log, mut sequences) = (create(&servers[0]), 0..);
    let mut append_until = |server: &Server, batches: u64| {
        until(|| {
            let offset = append(server, log, sequences.next().unwrap()).base_offset;
            (stripes(server, log).iter().sum::<u64>() >= batches).then_some(offset)
        })
    };
    let lost = append_until(&servers[0], 8);
    let id = client(&servers[0]).describe_log(&of_stripes(log)).unwrap().id;
    for server in servers {
        server.shutdown().unwrap();
    }
    let directories = [0, 1, 2].map(|node| data_of(folder.path(), node));
    for data in &directories {
        std::fs::remove_dir_all(data.join(format!("logs/{id}"))).unwrap();
        accept_loss(data);
    }
    let servers = directories.map(|data| start_with(&data, reclaim_often));
    let (first, newest) = (append_until(&servers[0], 1), append_until(&servers[0], 3));
    let fetch = |offset| {
        let (from, level) = (FetchFrom::Offset(offset), ReadLevel::Committed);
        Fetch { log, partition: PARTITION, from, bytes_min: 0, bytes_max: 1, wait_ms: 0, level }
    };
    client(&servers[0]).truncate_before("a", PARTITION, lost).unwrap();
    until(|| {
        let fetched = call_node_once(&servers[0], fetch(lost), &[]);
        fetched.unwrap_err().is(ErrorCode::DataDamaged).then_some(())
    });
    assert!(call_until_ok(&servers[0], fetch(first), &[]).payload.concat().len() > 100_000);
    client(&servers[0]).truncate_before("a", PARTITION, newest).unwrap();
    until(|| (stripes(&servers[0], log).iter().sum::<u64>() == 1).then_some(()));
    assert_eq!(consume(&servers[1]), [newest.get()]);
}

#[test]
fn features_that_cannot_work_with_stripes_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let (log, admin, none) = (create(&servers[0]), client(&servers[0]), LogChanges::default());
    for (changeable, feature) in [
        (LogChanges { compaction: Some(true), ..none }, "compaction"),
        (LogChanges { key_index: Some(true), ..none }, "a key index"),
        (LogChanges { retention_bytes: Some(1 << 30), ..none }, "retention by size"),
        (LogChanges { durability: Some(Durability::Written), ..none }, "other than synced"),
    ] {
        let options = LogOptions { changeable, ..LogOptions::default() };
        let created = admin.create_log_in_mode("b", options, ReplicationMode::Copysets);
        for refused in [created.unwrap_err(), admin.alter_log("a", changeable).unwrap_err()] {
            assert!(refused.to_string().contains(feature), "{refused}");
        }
    }
    assert!(admin.add_partitions("a", 2).unwrap_err().to_string().contains("more partitions"));
    admin.set_replicas("a", 3, 3).unwrap();
    assert!(
        admin.set_replicas(&of_stripes(log), 3, 2).unwrap_err().to_string().contains("internal")
    );
    until(|| (admin.quorums(&of_stripes(log)).ok()?.writes == 3).then_some(()));
    admin.alter_log("a", LogChanges { retention_ms: Some(5_000), ..none }).unwrap();
    let stripes = until(|| {
        admin.describe_log(&of_stripes(log)).ok().filter(|it| it.config.segment_age_ms == 5_000)
    });
    assert_eq!(stripes.config.retention.age_ms, 0);
    let mut producer = admin.producer(&stripes.name, ProducerConfig::default()).unwrap();
    producer.send_detached(Record::new(b"not an envelope")).unwrap();
    assert!(producer.flush().unwrap_err().to_string().contains("internal log"));
    let refused = admin.set_replication_mode("a", ReplicationMode::Direct).unwrap_err();
    assert!(refused.to_string().contains("cannot switch"), "{refused}");
    admin.set_replication_mode("a", ReplicationMode::Copysets).unwrap();

    let forged = ArrowBody {
        ipc: &[&b"PYREF001"[..], &[0; 24]].concat(),
        codec: Codec::None,
        flags: Flags::NONE,
        record_count: 1,
        schema_id: 0,
        create_times: (Timestamp::ZERO, Timestamp::ZERO),
    };
    let request = Append { log, partition: PARTITION, durability: None, acks: Acks::Quorum };
    until(|| {
        let appended = call_node_once(&servers[0], request, &forged.finish(None).unwrap());
        appended.unwrap_err().is(ErrorCode::InvalidBatch).then_some(())
    });
}
