//! Tests of backups taken during compaction: a restore returns the newest value of each key and no duplicate offset.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_client::blocking::{Client, Producer};
use pyralog_client::{ClientConfig, ProducerConfig, Record};
use serde_json::Value;

use crate::process::{RunningTestServer, run};

const KEYS: u64 = 200;

fn path(directory: &Path) -> &str {
    directory.to_str().unwrap()
}

fn start(data: &Path) -> RunningTestServer {
    RunningTestServer::start(
        data,
        &["--set", "housekeeping.interval=20ms", "--set", "housekeeping.io_bytes_per_second=1GiB"],
    )
}

/// Returns updates of about 0.5 KiB each that cycle through the keys.
fn updates(from: u64, to: u64) -> Vec<u8> {
    let line = |number: u64| format!("key-{}:{number:08}{}\n", number % KEYS, "v".repeat(500));
    (from..to).flat_map(|number| line(number).into_bytes()).collect()
}

fn write(served: &RunningTestServer, from: u64, to: u64) {
    served.run_with(&["produce", "prices", "--key-separator", ":"], &updates(from, to)).text();
}

/// Reads the log and returns the key and the start of the value of each record, by partition and offset.
fn records(served: &RunningTestServer) -> BTreeMap<(u64, u64), (String, String)> {
    let text = served
        .run(&["consume", "prices", "--from", "earliest", "--format", "ndjson-with-metadata"])
        .text();
    let mut found = BTreeMap::new();
    for line in text.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let place = (line["partition"].as_u64().unwrap(), line["offset"].as_u64().unwrap());
        // The value of a tombstone is null.
        let text = |field: &str| line[field].as_str().unwrap_or("-").chars().take(8).collect();
        let twice = found.insert(place, (text("key"), text("value")));
        assert_eq!(twice, None, "{place:?} came twice");
    }
    found
}

/// Returns the newest value of each key.
fn newest(records: &BTreeMap<(u64, u64), (String, String)>) -> BTreeMap<String, String> {
    records.values().cloned().collect()
}

/// Waits until compaction has removed at least one of the `written` records.
fn until_compacted(served: &RunningTestServer, written: u64) {
    while records(served).len() as u64 == written {
        std::thread::yield_now();
    }
}

#[test]
fn what_was_compacted_between_and_during_backups_comes_back_with_the_newest_of_each_key() {
    let place = tempfile::tempdir().unwrap();
    let (data, copy) = (place.path().join("data"), place.path().join("backup"));
    let served = start(&data);
    let create = ["log", "create", "prices", "-p", "2", "--segment-size", "1MiB"];
    served.run(&create).text();
    write(&served, 0, 8000);
    served.run(&["backup", path(&copy), "-q"]).text();
    // Compaction processes new records as well as records that are already in the backup.
    served.run(&["log", "alter", "prices", "--compact", "on"]).text();
    until_compacted(&served, 8000);
    write(&served, 8000, 12_000);
    served.run(&["backup", path(&copy), "-q"]).text();
    // Take two more backups while updates arrive and are compacted.
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            for at in (12_000..20_000).step_by(1000) {
                write(&served, at, at + 1000);
            }
        });
        while !load.is_finished() {
            served.run(&["backup", path(&copy), "-q"]).text();
        }
        load.join().unwrap();
    });
    served.run(&["backup", path(&copy), "-q"]).text();
    let on_server = newest(&records(&served));
    assert_eq!(on_server.len() as u64, KEYS);
    let expected = (20_000 - KEYS..20_000)
        .map(|number| (format!("key-{}", number % KEYS), format!("{number:08}")));
    assert_eq!(on_server, expected.collect());
    assert_eq!(served.stop().0, 0);

    run(&["backup", "verify", path(&copy)]).text();
    let restored = place.path().join("restored");
    let done = run(&["restore", path(&copy), "--data-dir", path(&restored), "--json"]).json();
    assert_eq!(done["damaged_ranges"], 0, "{done}");
    // The restored server may compact further right away, but never removes the newest record of a key.
    let served = start(&restored);
    assert_eq!(newest(&records(&served)), on_server);
    // The restored log remains usable: offsets continue and compaction works.
    write(&served, 20_000, 20_000 + KEYS);
    assert_eq!(newest(&records(&served))["key-0"], "00020000");
    assert_eq!(served.stop().0, 0);
    let served = start(&restored);
    until_compacted(&served, done["records"].as_u64().unwrap() + KEYS);
    assert_eq!(newest(&records(&served)).len() as u64, KEYS);
}

/// Creates a compacted log with one partition and the tombstone retention `tombstones`.
fn create(served: &RunningTestServer, name: &str, tombstones: &str) {
    let flags = ["-p", "1", "--segment-size", "1MiB", "--compact", "on"];
    let create = ["log", "create", name, "--tombstone-retention", tombstones];
    served.run(&[create.as_slice(), &flags].concat()).text();
}

/// A producer that sends each record as a separate batch. Compaction keeps a producer's last sixteen batches, even if
/// their records have been superseded.
struct SingleRecordProducer(Producer);

impl SingleRecordProducer {
    fn open(served: &RunningTestServer) -> Self {
        let address = served.ready["listen"].as_str().unwrap().to_owned();
        let client = Client::connect([address], ClientConfig::default()).unwrap();
        Self(client.producer("prices", ProducerConfig::default()).unwrap())
    }

    fn send(&mut self, record: Record<'_>) {
        let delivery = self.0.send(record).unwrap();
        self.0.flush().unwrap();
        delivery.wait().unwrap();
    }

    /// Sends sixteen more batches, so that this producer's earlier batches are no longer among the sixteen that the
    /// server tracks.
    fn evict_earlier_batches(&mut self) {
        (0..16).for_each(|_| self.send(Record::keyed(b"y", b"other")));
    }
}

/// Writes records until compaction has removed the record at `offset`.
fn write_until_gone(served: &RunningTestServer, mut from: u64, offset: u64) -> u64 {
    while records(served).contains_key(&(0, offset)) {
        write(served, from, from + 3000);
        from += 3000;
    }
    from
}

/// Restores the backup and returns the newest value of each key.
fn restored(place: &Path, copy: &Path) -> BTreeMap<String, String> {
    run(&["backup", "verify", path(copy)]).text();
    let data = place.join("restored");
    run(&["restore", path(copy), "--data-dir", path(&data)]).text();
    let served = RunningTestServer::start(&data, &["--set", "housekeeping.interval=1h"]);
    newest(&records(&served))
}

#[test]
fn a_backup_goes_on_after_compaction_has_removed_the_batch_that_it_ended_with() {
    let place = tempfile::tempdir().unwrap();
    let (data, copy) = (place.path().join("data"), place.path().join("backup"));
    let served = start(&data);
    create(&served, "prices", "1d");
    write(&served, 0, 100);
    let mut single = SingleRecordProducer::open(&served);
    single.send(Record::keyed(b"x", b"old"));
    let first = served.run(&["backup", path(&copy), "--json"]).json();
    assert_eq!(first["records"], 101);
    single.send(Record::keyed(b"x", b"new"));
    single.evict_earlier_batches();
    write_until_gone(&served, 100, 100);
    let again = served.run(&["backup", path(&copy), "--json"]).json();
    let (copied, all) = (again["copied_records"].as_u64(), again["records"].as_u64());
    assert_eq!(copied.unwrap() + 101, all.unwrap(), "only what is new");
    let on_server = newest(&records(&served));
    assert_eq!(on_server["x"], "new");
    assert_eq!(served.stop().0, 0);
    assert_eq!(restored(place.path(), &copy), on_server);
}

#[test]
fn a_key_that_was_deleted_between_two_backups_does_not_come_back_with_the_second() {
    let place = tempfile::tempdir().unwrap();
    let (data, copy) = (place.path().join("data"), place.path().join("backup"));
    let served = start(&data);
    create(&served, "prices", "1ms");
    let mut single = SingleRecordProducer::open(&served);
    single.send(Record::keyed(b"x", b"secret"));
    single.evict_earlier_batches();
    served.run(&["backup", path(&copy), "-q"]).text();
    single.send(Record::tombstone(b"x"));
    single.evict_earlier_batches();
    write_until_gone(&served, 0, 17);
    served.run(&["backup", path(&copy), "-q"]).text();
    assert_eq!(served.stop().0, 0);
    assert_eq!(restored(place.path(), &copy).get("x"), None);
}

#[test]
fn a_server_that_was_put_back_to_an_older_state_is_refused_though_its_log_is_compacted() {
    let place = tempfile::tempdir().unwrap();
    let (data, copy) = (place.path().join("data"), place.path().join("backup"));
    let served = start(&data);
    create(&served, "prices", "1d");
    write(&served, 0, 100);
    assert_eq!(served.stop().0, 0);
    let older = place.path().join("older");
    let mut copying = Command::new("cp");
    copying.args(["-a", "--sparse=always"]).args([&data, &older]);
    assert!(copying.status().unwrap().success());
    let served = start(&data);
    write(&served, 100, 200);
    served.run(&["backup", path(&copy), "-q"]).text();
    assert_eq!(served.stop().0, 0);
    // Write different records at the same offsets, plus one more so that the backup has something new to copy.
    let served = start(&older);
    write(&served, 100, 201);
    let refused = served.run(&["backup", path(&copy), "-q"]).failed(1);
    assert!(refused.contains("differs from the backup"), "{refused}");
}

#[test]
fn a_log_that_is_created_and_deleted_all_the_time_does_not_fail_the_backup_of_the_others() {
    let place = tempfile::tempdir().unwrap();
    let copy = place.path().join("backup");
    let served = start(&place.path().join("data"));
    create(&served, "prices", "1d");
    write(&served, 0, 100);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                served.run(&["log", "create", "passing", "-p", "16"]);
                served.run(&["log", "delete", "passing", "--yes"]);
            }
        });
        let backup = || served.run(&["backup", path(&copy), "--json"]);
        let taken: Vec<_> = (0..20).map(|_| backup()).collect();
        is_over.store(true, Ordering::Relaxed);
        for done in taken {
            assert_eq!(done.json()["records"], 100);
        }
    });
}
