//! Crash tests with real server processes. After SIGKILL or SIGTERM, every acknowledged record is present exactly once
//! and in order, and no id or counter value is issued twice.
//!
//! Writers number their records per partition and keep sending through every crash. The client retries within one
//! producer session, so in the end each partition must hold exactly 0, 1, 2, … without gaps or duplicates. Each kill
//! happens after a random number of acknowledgements, and a failing test prints the random seed. The tests never sleep.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "crash/burst.rs"]
mod burst;
#[path = "crash/cluster.rs"]
mod cluster;
#[path = "crash/disk.rs"]
mod disk;
#[path = "crash/full.rs"]
mod full;
#[path = "crash/lifecycle.rs"]
mod lifecycle;
#[path = "crash/namespace.rs"]
mod namespace;
#[path = "crash/network.rs"]
mod network;
#[path = "crash/nodes.rs"]
mod nodes;
#[path = "crash/oracle.rs"]
mod oracle;
#[path = "crash/power.rs"]
mod power;
#[expect(dead_code, reason = "the tests of the command line need more of it")]
#[path = "cli/process.rs"]
mod process;
#[path = "crash/sequences.rs"]
mod sequences;
#[path = "crash/server.rs"]
mod server;
#[path = "crash/workload.rs"]
mod workload;

use pyralog_client::{Durability, LogConfig};
use pyralog_shard::data_dir::offline::has_journal;
use server::{Ports, ServerProcess};
use workload::{Verdict, Workload, verify};

/// Returns the number of kills for a test: `PYRALOG_CRASH_ROUNDS` if it is set, otherwise `usually`.
fn rounds(usually: u32) -> u32 {
    let asked = std::env::var("PYRALOG_CRASH_ROUNDS").ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(usually)
}

fn seed() -> u64 {
    let given = std::env::var("PYRALOG_CRASH_SEED").ok().and_then(|text| text.parse().ok());
    let seed = given.unwrap_or(1);
    println!("PYRALOG_CRASH_SEED={seed}");
    seed
}

fn killed_again_and_again(durability: Durability) {
    let mut rng = fastrand::Rng::with_seed(seed());
    let directory = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut server = ServerProcess::start(directory.path(), ports, 2);
    let config =
        LogConfig { partitions: 4, durability, segment_bytes: 1 << 20, ..LogConfig::default() };
    let workload = Workload::start(&server.address(), "crashes", config);
    for round in 0..rounds(6) {
        workload.wait_for_acknowledgements(rng.u64(1..3_000));
        server.kill();
        let shards = 1 + (round + rng.u32(0..2)) % 3;
        server = ServerProcess::start(directory.path(), ports, shards);
    }
    workload.wait_for_acknowledgements(100);
    let sent = workload.stop();
    assert!(sent.iter().all(|&count| count > 0), "every writer got somewhere: {sent:?}");
    assert_eq!(verify(&server.address(), "crashes", &sent), Verdict::Exact);
    server.terminate();
}

#[test]
fn synced_records_survive_sigkill_exactly_once() {
    killed_again_and_again(Durability::Synced);
}

#[test]
fn written_records_survive_sigkill_exactly_once() {
    killed_again_and_again(Durability::Written);
}

#[test]
fn sigterm_under_load_loses_nothing_at_any_level() {
    for durability in [Durability::Memory, Durability::Written, Durability::Synced] {
        let mut rng = fastrand::Rng::with_seed(seed());
        let directory = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let mut server = ServerProcess::start(directory.path(), ports, 2);
        let config =
            LogConfig { partitions: 4, durability, segment_bytes: 1 << 20, ..LogConfig::default() };
        let workload = Workload::start(&server.address(), "drains", config);
        for shards in [1, 3] {
            workload.wait_for_acknowledgements(rng.u64(1..3_000));
            server.terminate();
            server = ServerProcess::start(directory.path(), ports, shards);
        }
        workload.wait_for_acknowledgements(100);
        let sent = workload.stop();
        assert_eq!(verify(&server.address(), "drains", &sent), Verdict::Exact, "{durability}");
        server.terminate();
    }
}

#[test]
fn journaled_records_survive_sigkill_exactly_once() {
    let mut rng = fastrand::Rng::with_seed(seed());
    let directory = tempfile::tempdir().unwrap();
    let has_journal = || has_journal(&directory.path().join("data"));
    let ports = Ports::reserve();
    let mut server = ServerProcess::start(directory.path(), ports, 1);
    let config = LogConfig { partitions: 16, segment_bytes: 1 << 20, ..LogConfig::default() };
    let workload = Workload::start(&server.address(), "journaled", config);
    for round in 0..rounds(4) {
        let is_used = (0..1000).any(|_| {
            workload.wait_for_acknowledgements(rng.u64(1..3_000));
            has_journal()
        });
        assert!(is_used, "the appends of sixteen partitions never overlap");
        workload.wait_for_acknowledgements(rng.u64(1..10_000));
        server.kill();
        server = ServerProcess::start(directory.path(), ports, 1 + round % 2);
    }
    let sent = workload.stop();
    assert_eq!(verify(&server.address(), "journaled", &sent), Verdict::Exact);
    server.terminate();
    assert!(!has_journal(), "a clean stop leaves complete segments");
}
