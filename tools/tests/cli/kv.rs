//! Tests of `pyralog kv`, and of a key-value space's contents after a kill and in a backup.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use pyralog_client::ClientConfig;
use pyralog_client::blocking::Client;
use serde_json::json;

use crate::process::{RunningTestServer, run};

fn kv(served: &RunningTestServer, line: &str) -> crate::process::FinishedCommand {
    served.run(&[&["kv"], &line.split(' ').collect::<Vec<_>>()[..]].concat())
}

#[test]
fn keys_are_written_read_watched_and_counted() {
    let served = RunningTestServer::fresh();
    assert!(kv(&served, "get cache k").failed(1).contains("pyralog kv create cache"));
    assert_eq!(
        kv(&served, "create cache --memory 64MiB --evict lru --ttl 30m").text(),
        "created cache (1 partition, in memory only, at most 64MiB, eviction lru, time to live 30min)\n"
    );
    assert!(kv(&served, "create small --memory 1KiB").failed(2).contains("memory_bytes"));
    let mut watch = served.command(&["kv", "watch", "cache", "--prefix", "k"]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(watch.stderr.take().unwrap()).lines().next().unwrap().unwrap();

    served.run_with(&["kv", "put", "cache", "bytes\x1b"], b"\xFF\0").text();
    assert_eq!(kv(&served, "get cache bytes\x1b").stdout, b"\xFF\0\n");
    assert!(!kv(&served, "scan cache").text().contains('\x1b'));
    kv(&served, "put cache k one --if-version 0").text();
    assert!(kv(&served, "put cache k two --if-version 0").failed(1).contains("the version of"));
    let version = kv(&served, "get cache k --json").json()["version"].clone();
    kv(&served, &format!("put cache k two --if-version {version}")).text();
    assert_eq!(kv(&served, "scan cache --prefix k --json").json(), json!({ "key": "k" }));
    kv(&served, "del cache k").text();
    kv(&served, "get cache k").failed(5);
    let told = BufReader::new(watch.stdout.take().unwrap()).lines().take(3).map(Result::unwrap);
    assert_eq!(told.collect::<Vec<_>>(), ["set k", "set k", "removed k"]);
    watch.kill().unwrap();
    watch.wait().unwrap();

    kv(&served, "alter cache --ttl none --database 3").text();
    let stats = kv(&served, "stats cache --json").json();
    assert_eq!(
        [
            &stats["database"],
            &stats["ttl_ms"],
            &stats["stats"]["keys"],
            &stats["stats"]["expiring_keys"]
        ],
        [3, 0, 1, 1]
    );
    assert!(
        kv(&served, "create other --database 3")
            .failed(2)
            .contains("cache already has this database")
    );
}

#[test]
fn what_was_acknowledged_is_there_after_a_kill_and_in_a_backup() {
    let place = tempfile::tempdir().unwrap();
    let [data, backup, restored] =
        ["data", "backup", "restored"].map(|name| place.path().join(name));
    let (mut served, mut acknowledged) = (RunningTestServer::start(&data, &[]), 0);
    kv(&served, "create counts --durability written --evict lfu --database 2").text();
    let count = |served: &RunningTestServer| {
        kv(served, "get counts n").text().trim().parse::<i64>().unwrap()
    };
    for _ in 0..3 {
        let client = Client::connect([served.address()], ClientConfig::default()).unwrap();
        let (space, (sums, received)) =
            (client.space("counts").unwrap(), std::sync::mpsc::channel());
        // The thread stops at the first error, or when the test has seen the server exit.
        std::thread::spawn(
            move || while space.add(b"n", 1).is_ok_and(|sum| sums.send(sum).is_ok()) {},
        );
        acknowledged = received.iter().nth(300).unwrap();
        served.kill();
        acknowledged = received.try_iter().last().unwrap_or(acknowledged);
        served = RunningTestServer::start(&data, &[]);
        assert!((acknowledged..=acknowledged + 2).contains(&count(&served)));
    }
    served.run(&["backup", backup.to_str().unwrap()]).text();
    run(&["restore", backup.to_str().unwrap(), "--data-dir", restored.to_str().unwrap()]).text();
    let again = RunningTestServer::start(&restored, &[]);
    assert!(count(&again) >= acknowledged);
    assert_eq!(kv(&again, "list --json").json(), kv(&served, "list --json").json());
}

#[test]
fn a_space_is_synced_unless_it_is_a_cache() {
    let served = RunningTestServer::fresh();
    for (arguments, durability) in
        [("a", "synced"), ("b --evict lru", "memory"), ("c --evict lru -d written", "written")]
    {
        assert_eq!(
            kv(&served, &format!("create {arguments} --json")).json()["durability"],
            durability
        );
    }
}
