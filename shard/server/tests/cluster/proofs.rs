//! Tests replicated signed logs. Whichever node leads, a client that has pinned the cluster's key sees a single
//! history.

use std::ops::Range;
use std::path::Path;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ConsumerConfig, Integrity, LogConfig, ProducerConfig, Record, StartFrom, Stop,
    Verify,
};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_log::proof::Checkpoint;
use pyralog_shard::Server;
use pyralog_shard::data_dir::node_key;

use crate::{accept_loss, client, start, three, until};

const LOG: &str = "ledger";
const PARTITION: PartitionId = PartitionId::ZERO;

fn signed() -> LogConfig {
    LogConfig { integrity: Integrity::Signed, ..LogConfig::default() }
}

/// Appends records, each in its own batch.
fn produce(client: &Client, numbers: Range<u32>) {
    let mut producer = client.producer(LOG, ProducerConfig::default()).unwrap();
    for number in numbers {
        producer.send_detached(Record::new(format!("{number}").as_bytes())).unwrap();
        producer.flush().unwrap();
    }
    producer.close().unwrap();
}

/// Reads all remaining records and verifies every batch. Acts as a consumer that has pinned the first node's key and
/// keeps a trust file.
fn verify(client: &Client, folder: &Path) -> Result<u64, ClientError> {
    let config = ConsumerConfig {
        from: StartFrom::Earliest,
        stop: Stop::AtEnd,
        verify: Verify::Every,
        keys: vec![node_key::read(&folder.join("0")).unwrap().unwrap().public()],
        trust_file: Some(folder.join("trust")),
        ..ConsumerConfig::default()
    };
    let (mut consumer, mut records) = (client.consumer(LOG, config)?, 0);
    while let Some(batch) = consumer.next()? {
        records += batch.len() as u64;
    }
    Ok(records)
}

/// Waits until the latest checkpoint ends at offset `end`, and returns it.
fn covered(client: &Client, end: u64) -> Checkpoint {
    until(|| {
        let told = client.checkpoint(LOG, PARTITION).ok()?.checkpoint;
        told.filter(|told| told.end_offset == Offset::new(end))
    })
}

/// Asserts that the checkpoint `after` extends `before`.
fn continues(client: &Client, before: &Checkpoint, after: &Checkpoint) {
    let sizes = (before.tree_size, after.tree_size);
    let proof = client.prove_consistency(LOG, PARTITION, sizes).unwrap();
    assert_eq!(proof.verify(&before.tree(), &after.tree()), Ok(()));
    assert!(before.time < after.time && before.epoch < after.epoch);
}

/// Returns the index of the server that leads the log.
fn leader(client: &Client, servers: &[Server]) -> usize {
    until(|| {
        let leader = client.list_replicas(LOG).ok()?.partitions[0].leader?;
        servers.iter().position(|server| server.node_id() == leader)
    })
}

#[test]
fn a_failover_is_no_forgery() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    client(&servers[0]).create_log(LOG, signed()).unwrap();
    let mut before: Option<Checkpoint> = None;
    for (round, end) in [10, 20, 30].into_iter().enumerate() {
        let client = client(&servers[round % servers.len()]);
        produce(&client, end - 10..end);
        assert_eq!(verify(&client, folder.path()).unwrap(), u64::from(end));
        let after = covered(&client, end.into());
        if let Some(before) = &before {
            continues(&client, before, &after);
        }
        before = Some(after);
        let at = leader(&client, &servers);
        if round == 0 {
            let to = servers[(at + 1) % 3].node_id();
            client.move_leader(LOG, PARTITION, Some(to)).unwrap();
        } else if round == 1 {
            servers.remove(at).shutdown().unwrap();
        }
    }
}

#[test]
fn a_log_from_before_the_cluster_keeps_its_tree_and_key() {
    let folder = tempfile::tempdir().unwrap();
    let alone = start(&folder.path().join("0"));
    let first = client(&alone);
    first.create_log(LOG, signed()).unwrap();
    produce(&first, 0..30);
    let before = covered(&first, 30);
    assert_eq!(verify(&first, folder.path()).unwrap(), 30);
    first.truncate_before(LOG, PARTITION, Offset::new(25)).unwrap();
    alone.shutdown().unwrap();

    let mut servers = three(folder.path());
    let last = client(&servers[2]);
    last.set_replicas(LOG, 3, 0).unwrap();
    // Wait until a majority of replicas stores the signed checkpoint. They must also have the Merkle tree nodes for the
    // truncated records, which the new replicas never had.
    until(|| (covered(&last, 30).epoch > before.epoch).then_some(()));
    servers.remove(0).shutdown().unwrap();
    produce(&last, 30..33);
    continues(&last, &before, &covered(&last, 33));
    assert_eq!(verify(&last, folder.path()).unwrap(), 8);
}

#[test]
fn a_log_that_all_nodes_have_lost_is_not_taken_for_the_one_that_was_signed() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    client(&servers[0]).create_log(LOG, signed()).unwrap();
    produce(&client(&servers[0]), 0..10);
    assert_eq!(verify(&client(&servers[1]), folder.path()).unwrap(), 10);
    for server in servers {
        server.shutdown().unwrap();
    }
    let data = |node: usize| folder.path().join(node.to_string());
    for node in 0..3 {
        std::fs::remove_dir_all(data(node).join("logs")).unwrap();
        accept_loss(&data(node));
    }
    let servers: Vec<Server> = (0..3).map(|node| start(&data(node))).collect();
    produce(&client(&servers[0]), 0..10);
    let refused = verify(&client(&servers[1]), folder.path()).unwrap_err();
    assert!(matches!(refused, ClientError::Unverified { .. }), "{refused}");
}
