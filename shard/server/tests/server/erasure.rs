//! Tests that a single server removes erased records from its files and its store, and refuses the logs where it cannot.

mod fixture;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, LogChanges, LogOptions, Record, Retention, TransactionConfig};
use pyralog_log::batch::{Decoder, Items, Owner, erasure_marker, seal};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_runtime::time;
use pyralog_shard::{Server, TierConfig};
use pyralog_wire::limits::ERASED_RANGES_MAX;
use pyralog_wire::message::{ConfigureLog, EraseRecords, FindErasure, LogProperty};
use pyralog_wire::{ErrorCode, Integrity, LogConfig, Response};

use self::fixture::{erase, fill, records, traces};
use crate::support::*;

const NONE: [PathBuf; 0] = [];

/// Starts a server whose data, object store and master key are in `folder`.
fn serve(folder: &Path) -> (Server, Client) {
    std::fs::create_dir_all(folder.join("store")).unwrap();
    std::fs::write(folder.join("master"), "secret".repeat(8)).unwrap();
    let mut config = durable_config(1, &folder.join("data"));
    config.housekeeping.interval = Duration::from_millis(10);
    config.tier = Some(TierConfig::new(format!("file://{}/store", folder.display())));
    config.encryption.keys = Some(folder.to_owned());
    let server = start(config);
    let address = server.addresses().listen.to_string();
    (server, Client::connect([address], ClientConfig::default()).unwrap())
}

fn small_segments() -> LogConfig {
    LogConfig { segment_bytes: 1 << 20, ..log_config(1) }
}

#[test]
fn erased_records_leave_the_files_and_the_store_and_the_others_keep_their_offsets_and_ids() {
    let retention = Retention { local_bytes: 2 << 20, ..Retention::default() };
    let tiered = LogConfig { is_tiered: true, retention, ..small_segments() };
    for config in [LogConfig { key_index: true, ..small_segments() }, tiered] {
        let folder = tempfile::tempdir().unwrap();
        let (server, client) = serve(folder.path());
        client.create_log("a", config).unwrap();
        let (kept, deadline) = (fill(&client), time::unix_us() + 60_000_000);
        while config.is_tiered && client.describe_log("a").unwrap().partitions[0].store.segments < 3
        {
            assert!(time::unix_us() < deadline);
        }
        assert!(traces(folder.path()).len() >= 4);
        erase(&client).unwrap();
        assert_eq!(traces(folder.path()), NONE);
        assert!(records(&client) == kept);
        assert!(!config.key_index || client.latest("a", b"a-secret-value").unwrap().is_none());
        server.shutdown().unwrap();

        let (_server, client) = serve(folder.path());
        assert!(records(&client) == kept);
        assert_eq!(client.erasure_ends("a").unwrap(), [Offset::new(3501)]);
    }
}

#[test]
fn an_encrypted_log_stays_encrypted_when_records_are_erased() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve(folder.path());
    let options = LogOptions { partitions: Some(1), ..LogOptions::default() };
    let log = client.create_encrypted_log("a", options, "master").unwrap().id;
    let kept = fill(&client);
    erase(&client).unwrap();
    server.shutdown().unwrap();

    let path = folder.path().join(format!("data/logs/{log}/0/{:020}.seg", 0));
    let file = std::fs::read(path).unwrap();
    let (mut stored, mut decoder) = (0, Decoder::new());
    for batch in Items::new(&file[4096..]).batches().flatten() {
        assert!(decoder.rows(&batch).is_err(), "a batch is readable without the key");
        stored += batch.header().record_count as usize;
    }
    assert_eq!(stored, kept.len() + 1, "the segment has only the other records and the marker");
    assert!(records(&serve(folder.path()).1) == kept);
}

#[test]
fn the_removal_waits_for_an_open_transaction_while_the_records_are_hidden() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve(folder.path());
    let (log, partition) = (client.create_log("a", log_config(1)).unwrap().id, PartitionId::ZERO);
    let mut producer = client.transactional_producer("t", TransactionConfig::default()).unwrap();
    producer.begin().unwrap();
    producer.send("a", Record::new(b"a-secret-value")).unwrap();
    producer.send("a", Record::new(b"committed")).unwrap();
    producer.commit().unwrap();
    producer.begin().unwrap();
    producer.send("a", Record::new(b"aborted")).unwrap();
    producer.flush().unwrap();

    let mut peer = Peer::connect(&server);
    let ranges = vec![Offset::ZERO..Offset::new(1)];
    let erased = peer.ask(EraseRecords { log, partition, ranges }, &[]).unwrap();
    let Response::EraseRecords(erased) = erased else { panic!("{erased:?}") };
    let found = peer.ask(FindErasure { log, partition, until: erased.end }, &[]).unwrap();
    assert!(matches!(found, Response::FindErasure(it) if !it.is_complete), "{found:?}");
    let values = || records(&client).into_iter().map(|it| it.2).collect::<Vec<_>>();
    assert_eq!(values(), [b"committed"]);

    producer.abort().unwrap();
    client.erase("a", log, &[].into()).unwrap();
    assert_eq!(traces(folder.path()), NONE);
    assert_eq!(values(), [b"committed"]);
}

#[test]
fn erasure_is_refused_where_it_cannot_be_complete() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve(folder.path());
    let mut peer = Peer::connect(&server);
    let properties = vec![LogProperty { name: LogProperty::MIRROR.into(), value: "there".into() }];
    let (name, options) = ("mirror".to_owned(), LogOptions::default());
    peer.ask(ConfigureLog { name, options, properties, previous: None, master: None }, &[])
        .unwrap();
    for (name, config, reason) in [
        ("proofs", LogConfig { integrity: Integrity::Hash, ..log_config(1) }, "it has proofs"),
        ("memory", LogConfig::memory(), "in-memory"),
        ("_views", log_config(1), "Pyralog itself"),
        ("_db.shop", log_config(1), "Pyralog itself"),
        ("mirror", log_config(1), "it is a mirror"),
    ] {
        client.create_log(name, config).ok(); // The mirror exists.
        let refused =
            client.erase(name, client.metadata(name).unwrap().id, &[].into()).unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    }
    let (log, partition) = (peer.create("a", log_config(1)).id, PartitionId::ZERO);
    assert!(client.erase("a", client.metadata("memory").unwrap().id, &[].into()).is_err());
    peer.append(log, 0, &batch(&[b"one", b"two"])).unwrap();
    let mut erase = |ranges| peer.ask(EraseRecords { log, partition, ranges }, &[]);
    assert_refused(erase(vec![Offset::ZERO..Offset::new(3)]), ErrorCode::OffsetOutOfRange);
    let first = Offset::ZERO..Offset::new(1);
    assert_refused(erase(vec![first.clone(); ERASED_RANGES_MAX + 1]), ErrorCode::InvalidRequest);
    assert_eq!(records(&client).len(), 2);

    // A compacted log without replicas is allowed, and so is the largest request.
    client.alter_log("a", LogChanges { compaction: Some(true), ..LogChanges::default() }).unwrap();
    erase(vec![first; ERASED_RANGES_MAX]).unwrap();
    assert_eq!(records(&client).len(), 1);
}

#[test]
fn an_appended_erasure_marker_erases_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve(folder.path());
    let mut peer = Peer::connect(&server);
    let log = peer.create("a", log_config(1)).id;
    peer.append(log, 0, &batch(&[b"one"])).unwrap();
    let mut marker = erasure_marker(&[Offset::ZERO..Offset::new(1)]);
    assert_refused(peer.append(log, 0, &marker), ErrorCode::Denied);
    seal(&mut marker, Owner { base_offset: Offset::new(1), ..Owner::default() });
    assert_eq!(peer.append(log, 0, &marker).unwrap().next_offset, Offset::new(2));
    assert_eq!(
        (records(&client).len(), client.erasure_ends("a").unwrap()),
        (1, vec![Offset::ZERO])
    );
}
