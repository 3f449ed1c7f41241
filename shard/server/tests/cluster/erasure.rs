//! Tests that an erasure reaches every replica and the shared objects, also if a node is down or the leader changes.

#[path = "../server/erasure/fixture.rs"]
mod fixture;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_client::{LogChanges, LogConfig, LogOptions, Offset, PartitionId, Retention};
use pyralog_log::ids::LogId;
use pyralog_shard::{Server, ServerConfig};
use pyralog_wire::ReplicationMode;
use pyralog_wire::message::{EraseRecords, Fetch, FetchFrom, ReadLevel};

use self::fixture::{erase, fill, has_secret, records, secret_ranges, traces};
use crate::forwarding::{call_node_once, call_until_ok};
use crate::{client, start_with, three, three_with, until};

const NONE: [PathBuf; 0] = [];

fn tidy_often(config: &mut ServerConfig) {
    config.housekeeping.interval = Duration::from_millis(10);
}

fn create(server: &Server, is_tiered: bool) -> LogId {
    let local_bytes = if is_tiered { 2 << 20 } else { 0 };
    let retention = Retention { local_bytes, ..Retention::default() };
    let config = LogConfig { segment_bytes: 1 << 20, is_tiered, retention, ..LogConfig::default() };
    client(server).create_log("a", config).unwrap().id
}

/// Waits until all three replicas have all records, and the store has the closed segments of a tiered log.
fn settle(server: &Server, is_tiered: bool) {
    let client = client(server);
    until(|| {
        let replicas = client.list_replicas("a").ok()?.partitions.remove(0).replicas;
        let stored = client.describe_log("a").ok()?.partitions[0].store.segments;
        let is_equal =
            replicas.len() == 3 && replicas.iter().all(|it| it.reached == replicas[0].end);
        (is_equal && (!is_tiered || stored >= 3)).then_some(())
    });
}

/// Returns whether a node's own replica returns the secret, or `None` if it serves no read.
fn serves_secret(server: &Server, log: LogId) -> Option<bool> {
    let (partition, from) = (PartitionId::ZERO, FetchFrom::Offset(Offset::new(3499)));
    let level = ReadLevel::Eventual;
    let fetch = Fetch { log, partition, from, bytes_min: 0, bytes_max: 1 << 20, wait_ms: 0, level };
    Some(has_secret(&call_node_once(server, fetch, &[]).ok()?.payload.concat()))
}

fn node_of(server: &Server) -> u64 {
    until(|| client(server).describe_cluster().ok()).node
}

fn leader(server: &Server) -> u64 {
    until(|| client(server).list_replicas("a").ok()?.partitions[0].leader)
}

fn lead_on(server: &Server) {
    let node = node_of(server);
    until(|| {
        client(server).move_leader("a", PartitionId::ZERO, Some(node)).ok(); // It is repeated.
        (leader(server) == node).then_some(())
    });
}

fn folder_with_store() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("store")).unwrap();
    folder
}

#[test]
fn an_erasure_returns_when_no_replica_and_no_object_has_the_records() {
    let folder = folder_with_store();
    let servers = three(folder.path());
    let log = create(&servers[0], true);
    let kept = fill(&client(&servers[0]));
    settle(&servers[0], true);
    assert!(traces(&folder.path().join("store")).len() >= 3);
    erase(&client(&servers[1])).unwrap();
    assert_eq!(traces(folder.path()), NONE);
    for server in &servers {
        assert!(!until(|| serves_secret(server, log)));
        lead_on(server);
        assert!(records(&client(server)) == kept);
    }
}

#[test]
fn a_replica_that_misses_an_erasure_applies_it_when_it_has_caught_up() {
    let folder = tempfile::tempdir().unwrap();
    misses_an_erasure(folder.path(), false);
}

#[test]
fn a_replica_that_misses_the_erasure_of_objects_uses_their_replacements() {
    misses_an_erasure(folder_with_store().path(), true);
}

fn misses_an_erasure(folder: &Path, is_tiered: bool) {
    let data = |node: usize| folder.join(node.to_string());
    let mut servers = three_with(folder, |_, config| tidy_often(config));
    let log = create(&servers[0], is_tiered);
    let kept = fill(&client(&servers[0]));
    settle(&servers[0], is_tiered);
    until(|| serves_secret(&servers[2], log).filter(|it| *it));
    servers.pop().unwrap().shutdown().unwrap();

    until(|| erase(&client(&servers[0])).inspect_err(|error| println!("{error}")).ok());
    assert!(traces(folder).iter().all(|it| it.starts_with(data(2))) && !traces(folder).is_empty());
    let ends = client(&servers[0]).erasure_ends("a").unwrap();
    for server in servers {
        server.shutdown().unwrap();
    }

    let returned = start_with(&data(2), tidy_often);
    let _other = start_with(&data(0), tidy_often);
    until(|| serves_secret(&returned, log).filter(|it| !it));
    until(|| traces(folder).is_empty().then_some(()));
    let _third = start_with(&data(1), tidy_often);
    lead_on(&returned);
    assert!(records(&client(&returned)) == kept);
    assert_eq!(client(&returned).erasure_ends("a").unwrap(), ends);
}

#[test]
fn the_next_leader_hides_the_records_and_completes_the_erasure() {
    let folder = folder_with_store();
    // The first leader needs seconds to rewrite its segments.
    let mut servers = three_with(folder.path(), |node, config| {
        config.housekeeping.io_bytes_per_second = if node == 0 { 1 << 20 } else { 1 << 30 };
    });
    let log = create(&servers[0], true);
    let kept = fill(&client(&servers[0]));
    settle(&servers[0], true);
    lead_on(&servers[0]);
    let erase = EraseRecords { log, partition: PartitionId::ZERO, ranges: secret_ranges() };
    call_until_ok(&servers[0], erase, &[]);
    assert!(!traces(&folder.path().join("store")).is_empty());
    servers.remove(0).shutdown().unwrap();

    let client = client(&servers[0]);
    assert!(records(&client) == kept);
    until(|| client.erase("a", log, &[].into()).inspect_err(|error| println!("{error}")).ok());
    let left = traces(folder.path());
    assert!(!left.is_empty(), "the first leader has completed the erasure itself");
    assert!(left.iter().all(|it| it.starts_with(folder.path().join("0"))), "{left:?}");
    assert!(records(&client) == kept);
}

#[test]
fn a_new_replica_that_starts_after_the_objects_knows_of_the_erasure() {
    let folder = folder_with_store();
    let servers = three(folder.path());
    let client = client(&servers[0]);
    create(&servers[0], true);
    client.set_replicas("a", 1, 0).unwrap();
    let kept = fill(&client);
    until(|| erase(&client).inspect_err(|error| println!("{error}")).ok());
    let ends = client.erasure_ends("a").unwrap();
    // The fourth segment has the marker.
    until(|| (client.describe_log("a").ok()?.partitions[0].store.segments >= 4).then_some(()));
    client.set_replicas("a", 3, 0).unwrap();
    settle(&servers[0], true);
    for server in &servers {
        lead_on(server);
        assert_eq!(until(|| client.erasure_ends("a").ok()), ends);
    }
    assert!(records(&client) == kept);
}

#[test]
fn erasure_is_refused_with_stripes_and_with_compacted_replicas() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let client = client(&servers[0]);
    create(&servers[0], false);
    client.alter_log("a", LogChanges { compaction: Some(true), ..LogChanges::default() }).unwrap();
    client.create_log_in_mode("b", LogOptions::default(), ReplicationMode::Coordinator).unwrap();
    for (name, reason) in [("a", "compacted and replicated"), ("b", "it has stripes")] {
        let refused =
            client.erase(name, client.metadata(name).unwrap().id, &[].into()).unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    }
}
