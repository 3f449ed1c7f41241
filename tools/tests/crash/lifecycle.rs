//! Tests that kill the server during compaction, and while the Merkle tree is catching up with the writers.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use fastrand::Rng;
use pyralog_client::blocking::Client;
use pyralog_client::{ConsumerConfig, LogConfig, PartitionId, Stop};
use pyralog_log::proof::checkpoint::{Checkpoint, SignedCheckpoint};
use pyralog_wire::{Compaction, Integrity};

use super::server::{ExtraServerOptions, Ports, ServerProcess};
use super::workload::{Verdict, Workload, Writer, connect, key, value, verify};
use super::{rounds, seed};

const PARTITIONS: u32 = 2;

/// The number of keys per partition. It is small, so that most records are soon superseded.
const KEYS: u64 = 300;

/// The maximum number of polls while waiting for a condition. Each poll is a round trip, so this is not a busy loop.
const POLL_ATTEMPTS_MAX: u32 = 100_000;

/// Starts a server whose background tasks run continuously.
fn start(directory: &Path, ports: Ports, shards: u32) -> ServerProcess {
    let settings = [
        "housekeeping.interval=10ms",
        "housekeeping.io_bytes_per_second=1GiB",
        "compaction.dirty_percent=0",
        "integrity.checkpoint_interval=10ms",
    ];
    let flags: Vec<&str> = settings.iter().flat_map(|&set| ["--set", set]).collect();
    ServerProcess::start_with(
        directory,
        ports,
        shards,
        ExtraServerOptions { flags: &flags, ..ExtraServerOptions::default() },
    )
}

/// Returns the numbers of the records that compaction has left in each partition. Asserts that each record is intact,
/// has the right key, and is at its acknowledged offset. That offset equals the record's number, because each partition
/// has one writer and each record is appended exactly once.
fn survivors(client: &Client, log: &str) -> Vec<Vec<u64>> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let mut consumer = client.consumer(log, config).unwrap();
    let mut found = vec![Vec::new(); PARTITIONS as usize];
    while let Some(batch) = consumer.next().unwrap() {
        let partition = batch.partition();
        let numbers: &mut Vec<u64> = &mut found[partition.get() as usize];
        for record in batch.records() {
            let (offset, bytes) = (record.offset.get(), record.value.unwrap());
            let number = u64::from_le_bytes(bytes[..8].try_into().unwrap());
            assert_eq!(offset, number, "partition {partition}");
            assert!(numbers.last().is_none_or(|last| *last < number), "{number} is out of order");
            assert!(bytes == value(number), "partition {partition} offset {offset} is torn");
            let expected = key(number, KEYS).unwrap().to_le_bytes();
            assert_eq!(record.key, Some(&expected[..]), "partition {partition} offset {offset}");
            numbers.push(number);
        }
    }
    found
}

/// Returns the number of the newest record of each key among `numbers`.
fn newest(numbers: impl Iterator<Item = u64>) -> BTreeMap<u64, u64> {
    numbers.map(|number| (key(number, KEYS).unwrap(), number)).collect()
}

/// Asserts that no key has a value older than its newest acknowledged value.
fn check_keys(found: &[Vec<u64>], acknowledged: &[u64]) {
    for (numbers, count) in found.iter().zip(acknowledged) {
        let found = newest(numbers.iter().copied());
        for (key, number) in newest(0..*count) {
            let is_there = found.get(&key).is_some_and(|found| *found >= number);
            assert!(is_there, "key {key}: {number} is gone, the newest is {:?}", found.get(&key));
        }
    }
}

#[test]
fn compaction_that_is_killed_keeps_the_newest_value_of_every_key() {
    let mut rng = Rng::with_seed(seed());
    let directory = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut server = start(directory.path(), ports, 2);
    let compaction = Compaction { is_on: true, ..Compaction::default() };
    let config = LogConfig {
        partitions: PARTITIONS,
        segment_bytes: 1 << 20,
        compaction,
        ..LogConfig::default()
    };
    connect(&server.address()).create_log("updates", config).unwrap();
    let writers = [0, 1].map(|partition| Writer::keyed(partition, KEYS));
    let workload = Workload::with_writers(&server.address(), "updates", &writers);
    for _ in 0..rounds(6) {
        workload.wait_for_acknowledgements(rng.u64(1_000..6_000));
        let acknowledged = workload.acknowledged();
        server.kill();
        server = start(directory.path(), ports, rng.u32(1..=3));
        check_keys(&survivors(&connect(&server.address()), "updates"), &acknowledged);
    }
    workload.wait_for_acknowledgements(100);
    let sent = workload.stop();
    let client = connect(&server.address());
    let found = survivors(&client, "updates");
    check_keys(&found, &sent);
    for (numbers, count) in found.iter().zip(&sent) {
        assert_eq!(
            numbers.last().map(|last| last + 1),
            Some(*count),
            "compaction keeps the last record"
        );
        println!("{} records of {count} are left", numbers.len());
    }
    let is_smaller = |client: &Client| {
        let found = survivors(client, "updates");
        found.iter().zip(&sent).all(|(numbers, count)| numbers.len() as u64 * 2 < *count)
    };
    assert!((0..1_000).any(|_| is_smaller(&client)), "compaction does nothing");
    server.terminate();
    let server = start(directory.path(), ports, 1);
    check_keys(&survivors(&connect(&server.address()), "updates"), &sent);
    server.terminate();
}

/// Returns the newest signed checkpoint of each partition.
fn checkpoints(client: &Client, log: &str) -> Vec<Option<SignedCheckpoint>> {
    let partitions = (0..PARTITIONS).map(PartitionId::new);
    partitions.map(|partition| client.checkpoint(log, partition).unwrap().signed).collect()
}

/// Polls until the signed checkpoint of each partition covers at least as many records as the partition's entry in
/// `records`.
fn caught_up(client: &Client, log: &str, records: &[u64]) -> Vec<SignedCheckpoint> {
    let all = (0..POLL_ATTEMPTS_MAX).find_map(|_| {
        let newest: Option<Vec<_>> = checkpoints(client, log).into_iter().collect();
        newest.filter(|newest| {
            let ends = newest.iter().map(|signed| signed.checkpoint().end_offset.get());
            ends.zip(records).all(|(end, records)| end >= *records)
        })
    });
    all.expect("the tree catches up")
}

/// Asserts that the tree of `before` is a prefix of the tree of `now`, and that the same key signed both.
fn check_history(client: &Client, log: &str, before: &SignedCheckpoint, now: &SignedCheckpoint) {
    assert_eq!(before.key(), now.key());
    let of = |signed: &SignedCheckpoint| -> Checkpoint { *signed.checkpoint() };
    let (before, now) = (of(before), of(now));
    assert!(before.tree_size <= now.tree_size, "{before:?} was signed, and now {now:?}");
    let sizes = (before.tree_size, now.tree_size);
    let proof = client.prove_consistency(log, now.partition, sizes).unwrap();
    proof.verify(&before.tree(), &now.tree()).expect("history as it was signed");
}

#[test]
fn a_tree_that_is_killed_catches_up_and_goes_on_from_every_checkpoint_that_anybody_has() {
    let mut rng = Rng::with_seed(seed());
    let directory = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut server = start(directory.path(), ports, 2);
    let config = LogConfig {
        partitions: PARTITIONS,
        segment_bytes: 1 << 20,
        integrity: Integrity::Signed,
        ..LogConfig::default()
    };
    let workload = Workload::start(&server.address(), "ledger", config);
    let mut seen: Vec<SignedCheckpoint> = Vec::new();
    for _ in 0..rounds(6) {
        // The server's history must stay consistent with every signed checkpoint that it has returned, even if the
        // server was killed right after returning it.
        for _ in 0..4 {
            workload.wait_for_acknowledgements(rng.u64(1..1_000));
            seen.extend(checkpoints(&connect(&server.address()), "ledger").into_iter().flatten());
        }
        let acknowledged = workload.acknowledged();
        server.kill();
        server = start(directory.path(), ports, rng.u32(1..=3));
        let client = connect(&server.address());
        let now = caught_up(&client, "ledger", &acknowledged);
        for before in &seen {
            let now = &now[before.checkpoint().partition.get() as usize];
            check_history(&client, "ledger", before, now);
        }
    }
    let sent = workload.stop();
    assert_eq!(verify(&server.address(), "ledger", &sent), Verdict::Exact);
    let now = caught_up(&connect(&server.address()), "ledger", &sent);
    println!("{} checkpoints were seen, the last ones are {now:?}", seen.len());
    assert!(seen.len() > 6, "{seen:?}");
    let audit = Command::new(env!("CARGO_BIN_EXE_pyralog"))
        .args(["audit", "ledger", "--once", "--full", "--server", &server.address()])
        .arg("--state")
        .arg(directory.path().join("audit"))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&audit.stderr);
    assert!(audit.status.success(), "the records do not match the Merkle tree: {said}");
    server.terminate();
}
