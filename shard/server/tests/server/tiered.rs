//! Tests that a deleted log's objects are removed from the object store, no matter when they were uploaded.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pyralog_runtime::time;
use pyralog_shard::{DataDirError, Server, ServerConfig, StartError, TierConfig};
use pyralog_wire::LogConfig;
use pyralog_wire::message::DeleteLog;

use crate::support::*;

/// The timeout for the object store to reach the expected state, in microseconds.
const WAIT_US: i64 = 20_000_000;

fn config(data: &Path, store: Option<&Path>) -> ServerConfig {
    let mut config = durable_config(1, data);
    config.housekeeping.interval = Duration::from_millis(10);
    config.tier = store.map(|store| TierConfig::new(format!("file://{}", store.display())));
    config
}

fn server(data: &Path, store: Option<&Path>) -> Server {
    start(config(data, store))
}

/// Lists the files under a directory, recursively. A directory that the server removes concurrently counts as empty.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let Ok(entries) = std::fs::read_dir(folder) else { return found };
    for entry in entries.map_while(Result::ok) {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(files_below(&entry.path())),
            _ => found.push(entry.path()),
        }
    }
    found
}

/// Polls until the files in the object store satisfy `is_right`. Each iteration sends a request to the server instead
/// of sleeping.
fn wait_for(peer: &mut Peer, store: &Path, is_right: impl Fn(&[PathBuf]) -> bool) {
    let most = time::unix_us() + WAIT_US;
    while !is_right(&files_below(store)) {
        assert!(time::unix_us() < most, "{:?}", files_below(store));
        peer.describe("kept").unwrap();
    }
}

/// Creates two logs. The log `gone` is tiered, and has at least three segments in the object store.
fn fill(peer: &mut Peer, store: &Path) {
    let log = LogConfig { segment_bytes: 1 << 20, ..log_config(1) };
    peer.create("kept", log);
    let id = peer.create("gone", LogConfig { is_tiered: true, ..log }).id;
    let value = vec![7; 100_000];
    for _ in 0..45 {
        peer.append(id, 0, &batch(&[&value])).unwrap();
    }
    wait_for(peer, store, |files| files.len() >= 6);
}

#[test]
fn an_object_that_comes_after_its_log_was_deleted_goes_as_well() {
    let (data, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = server(data.path(), Some(store.path()));
    let mut peer = Peer::connect(&server);
    fill(&mut peer, store.path());
    let late = files_below(store.path())[0].clone();
    peer.ask(DeleteLog { name: "gone".into() }, &[]).unwrap();
    wait_for(&mut peer, store.path(), <[PathBuf]>::is_empty);
    // Wait for some cleanup rounds that find nothing. Then simulate the completion of an upload that was in flight the
    // whole time.
    for _ in 0..2000 {
        peer.describe("kept").unwrap();
    }
    std::fs::create_dir_all(late.parent().unwrap()).unwrap();
    std::fs::write(&late, b"late").unwrap();
    wait_for(&mut peer, store.path(), <[PathBuf]>::is_empty);
    server.shutdown().unwrap();
}

#[test]
fn what_is_deleted_while_there_is_no_store_leaves_it_once_there_is_one() {
    let (data, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let with = server(data.path(), Some(store.path()));
    fill(&mut Peer::connect(&with), store.path());
    with.shutdown().unwrap();
    let without = server(data.path(), None);
    let mut peer = Peer::connect(&without);
    peer.ask(DeleteLog { name: "gone".into() }, &[]).unwrap();
    without.shutdown().unwrap();
    assert!(files_below(store.path()).len() >= 6);
    let with = server(data.path(), Some(store.path()));
    wait_for(&mut Peer::connect(&with), store.path(), <[PathBuf]>::is_empty);
    with.shutdown().unwrap();
}

#[test]
fn a_copy_of_a_data_directory_does_not_get_the_objects_of_the_original() {
    let (data, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let original = server(data.path(), Some(store.path()));
    fill(&mut Peer::connect(&original), store.path());
    original.shutdown().unwrap();

    let copies = tempfile::tempdir().unwrap();
    let copy = copies.path().join("copy");
    let mut copying = Command::new("cp");
    copying.args(["-a", "--sparse=always"]).arg(data.path()).arg(&copy);
    assert!(copying.status().unwrap().success());
    match Server::start(config(&copy, Some(store.path()))) {
        Err(StartError::DataDir(error @ DataDirError::Copied { .. })) => {
            assert!(error.to_string().contains("tier.accept_copy=true"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    server(&copy, None).shutdown().unwrap();
    server(data.path(), Some(store.path())).shutdown().unwrap();
    // The operator confirms that no server will run on the original data directory again.
    let mut heir = config(&copy, Some(store.path()));
    heir.tier.as_mut().unwrap().accept_copy = true;
    start(heir).shutdown().unwrap();
    server(&copy, Some(store.path())).shutdown().unwrap();
}
