//! Tests adding replicas to a tiered log. Whichever replica leads must serve the oldest records, even hours later.

use std::collections::BTreeSet;
use std::fs::{File, read_dir};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, SystemTime};

use pyralog_client::blocking::Client;
use pyralog_client::{
    ConsumerConfig, LogConfig, Offset, ProducerConfig, Record, Retention, StartFrom, Stop,
};

use super::{client, start, start_with, three, until};

/// Writes one record of 1,000 bytes for each number.
fn write(client: &Client, numbers: Range<u32>) {
    let mut producer = client.producer("a", ProducerConfig::default()).unwrap();
    for number in numbers {
        let mut value = vec![0; 1000];
        value.chunks_mut(4).for_each(|word| word.copy_from_slice(&number.to_le_bytes()));
        // Pseudo-random content keeps the value from being compressed.
        let mut state = u64::from(number) + 1;
        for word in value[4..].as_chunks_mut::<4>().0 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            word.copy_from_slice(&state.to_be_bytes()[..4]);
        }
        producer.send_detached(Record::new(&value)).unwrap();
    }
    producer.flush().unwrap();
}

/// Waits until the object store has at least two segments more than `before`. Returns the new count.
fn uploaded(client: &Client, before: u32) -> u32 {
    until(|| {
        let segments = client.describe_log("a").ok()?.partitions[0].store.segments;
        (segments >= before + 2).then_some(segments)
    })
}

/// Sets the modification time of all files under a directory to three hours ago.
#[expect(clippy::disallowed_methods, reason = "the times of files are the system's")]
fn age(folder: &Path) {
    for entry in read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            age(&path);
        } else {
            let then = SystemTime::now() - Duration::from_hours(3);
            File::options().write(true).open(path).unwrap().set_modified(then).unwrap();
        }
    }
}

#[test]
fn replicas_share_the_objects_of_a_log_from_before_there_was_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    std::fs::create_dir(&store).unwrap();
    let alone = start(&folder.path().join("0"));
    let retention = Retention { local_bytes: 1, ..Retention::default() };
    let config =
        LogConfig { segment_bytes: 1 << 20, is_tiered: true, retention, ..LogConfig::default() };
    client(&alone).create_log("a", config).unwrap();
    write(&client(&alone), 0..5000);
    let mut segments = uploaded(&client(&alone), 0);
    alone.shutdown().unwrap();

    let mut servers = three(folder.path());
    let client = client(&servers[1]);
    client.set_replicas("a", 3, 0).unwrap();
    for numbers in [5000..10_000, 10_000..15_000] {
        write(&client, numbers);
        segments = uploaded(&client, segments);
        until(|| {
            let replicas = client.list_replicas("a").ok()?.partitions.remove(0).replicas;
            let ends: BTreeSet<Offset> = replicas.iter().map(|replica| replica.end).collect();
            let is_equal = ends.len() == 1 && !ends.contains(&Offset::ZERO);
            (replicas.len() == 3 && is_equal).then_some(())
        });
        age(&store);
        let leader = client.list_replicas("a").unwrap().partitions[0].leader;
        // The new leader runs the orphan sweep.
        client.move_leader("a", pyralog_client::PartitionId::ZERO, None).unwrap();
        until(|| (client.list_replicas("a").ok()?.partitions[0].leader != leader).then_some(()));
    }
    servers.remove(0).shutdown().unwrap();
    write(&client, 15_000..20_000);
    uploaded(&client, segments);
    assert_has_records(&client, 20_000);
}

fn assert_has_records(client: &Client, count: u32) {
    let (from, stop) = (StartFrom::Earliest, Stop::AtEnd);
    let mut consumer =
        client.consumer("a", ConsumerConfig { from, stop, ..ConsumerConfig::default() }).unwrap();
    let mut found = Vec::new();
    while let Some(batch) = consumer.next().unwrap() {
        let numbers = batch.records().map(|it| it.value.unwrap()[..4].try_into().unwrap());
        found.extend(numbers.map(u32::from_le_bytes));
    }
    assert!(found.into_iter().eq(0..count));
}

#[test]
fn a_node_without_the_object_store_leads_no_tiered_log_while_another_can() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("store")).unwrap();
    let mut servers = three(folder.path());
    let config = LogConfig { partitions: 6, is_tiered: true, ..LogConfig::default() };
    client(&servers[2]).create_log("a", config).unwrap();
    servers.remove(0).shutdown().unwrap();
    let blind = start_with(&folder.path().join("0"), |config| {
        (config.tier, config.node_name) = (None, "blind".into());
    });
    // The cluster learns the node's new name and its lack of a store from the same announcement.
    for server in [&blind, &servers[1]] {
        let members = || Some(client(server).describe_cluster().ok()?.members);
        until(|| members()?.iter().any(|it| it.node.name == "blind").then_some(()));
    }
    let leaders = || {
        let partitions = client(&blind).list_replicas("a").ok()?.partitions;
        partitions.iter().map(|it| it.leader).collect::<Option<BTreeSet<u64>>>()
    };
    let node = |server| client(server).describe_cluster().unwrap().node;
    let (blind_node, last) = (node(&blind), node(&servers[1]));
    until(|| (!leaders()?.contains(&blind_node)).then_some(()));
    // Stop the first node. The node without an object store would normally be next in line to lead half of the
    // partitions.
    servers.remove(0).shutdown().unwrap();
    // Poll, because on a busy host the last node may briefly be considered dead.
    until(|| leaders().filter(|leaders| *leaders == [last].into()));
}
