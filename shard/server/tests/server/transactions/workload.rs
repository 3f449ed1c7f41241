//! Concurrent transactions and snapshots, for the single-server and cluster tests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use pyralog_client::blocking::{Client, TransactionalProducer};
use pyralog_client::{
    ClientError, ConsumerConfig, ErrorCode, LogConfig, Offset, PartitionId, Record, Stop,
    TransactionConfig,
};

const LOGS: [&str; 2] = ["a", "b"];
const WRITERS: usize = 3;
const TRANSACTIONS: usize = 16;

/// Returns the partition, offset and value of every readable record.
pub(crate) fn read(client: &Client, log: &str) -> Vec<(PartitionId, Offset, String)> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut found) = (client.consumer(log, config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        let text = |value: Option<&[u8]>| String::from_utf8(value.unwrap().to_vec()).unwrap();
        found.extend(batch.records().map(|it| (batch.partition(), it.offset, text(it.value))));
    }
    found
}

/// Writes four records in three flushes, so that concurrent transactions interleave.
fn write(producer: &mut TransactionalProducer, value: &str) -> Result<(), ClientError> {
    producer.begin()?;
    for partitions in [&[("a", 0)][..], &[("b", 0), ("a", 1)], &[("a", 0)]] {
        for (log, partition) in partitions {
            producer.send(
                log,
                Record::new(value.as_bytes()).to_partition(PartitionId::new(*partition)),
            )?;
        }
        producer.flush()?;
    }
    Ok(())
}

/// Runs one writer's transactions. Aborts every fourth transaction, and retries any transaction that a failover aborts.
#[expect(clippy::disallowed_methods, reason = "a test waits for a real server")]
fn run_writer(client: &Client, writer: usize, committed: &AtomicUsize, deadline: Instant) {
    let mut producer =
        client.transactional_producer(&format!("w{writer}"), TransactionConfig::default()).unwrap();
    let mut number = 0;
    while number < TRANSACTIONS {
        assert!(Instant::now() < deadline, "writer {writer} is stuck");
        let is_kept = number % 4 != 3;
        let written = write(&mut producer, &format!("{writer} {number} {is_kept}"));
        match written.and_then(|()| if is_kept { producer.commit() } else { producer.abort() }) {
            Ok(()) => {
                committed.fetch_add(is_kept.into(), SeqCst);
                number += 1;
            }
            Err(error) => {
                assert_eq!(error.code(), Some(ErrorCode::TransactionAborted), "{error}");
                producer.abort().unwrap();
            }
        }
    }
}

/// Takes snapshots during overlapping transactions, and calls `fault` once in the middle. Checks that each committed
/// transaction is stored once, that no snapshot contains only part of a transaction, and that no snapshot misses an
/// earlier commit.
#[expect(clippy::disallowed_methods, reason = "a test waits for a real server")]
pub(crate) fn check_concurrent_transactions(client: &Client, fault: impl FnOnce()) {
    for log in LOGS {
        client.create_log(log, LogConfig { partitions: 2, ..LogConfig::default() }).unwrap();
    }
    let (committed, deadline) = (&AtomicUsize::new(0), Instant::now() + Duration::from_mins(2));
    let (mut snapshots, mut fault) = (Vec::new(), Some(fault));
    std::thread::scope(|scope| {
        let start = |writer| scope.spawn(move || run_writer(client, writer, committed, deadline));
        let writers: Vec<_> = (0..WRITERS).map(start).collect();
        while writers.iter().any(|it| !it.is_finished()) {
            let before = committed.load(SeqCst);
            snapshots.push((before, client.snapshot_offsets(&LOGS).unwrap()));
            if let Some(fault) = fault.take_if(|_| before >= 6) {
                fault();
            }
        }
    });
    assert!(fault.is_none(), "no snapshot was taken during the transactions");
    snapshots.push((committed.load(SeqCst), client.snapshot_offsets(&LOGS).unwrap()));
    let records = LOGS.map(|log| read(client, log));
    let mut sizes = BTreeSet::new();
    for (before, snapshot) in snapshots {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (records, log) in records.iter().zip(&snapshot) {
            let below = records.iter().filter(|it| it.1 < log.ends[it.0.get() as usize].1);
            below.for_each(|it| *counts.entry(&it.2).or_default() += 1);
        }
        assert!(
            counts.iter().all(|(value, count)| *count == 4 && value.ends_with("true")),
            "{counts:?}"
        );
        assert!(counts.len() >= before, "{} of {before} transactions", counts.len());
        sizes.insert(counts.len());
    }
    assert_eq!(sizes.last(), Some(&(WRITERS * TRANSACTIONS * 3 / 4)));
}
