//! Power failure tests with a real server on a real file system. Every record acknowledged as `synced` must survive,
//! exactly once and in order.
//!
//! The server runs on a [`Disk`] that loses unsynced data. In each round, power fails at a moment drawn from the seed.
//! The server is either frozen or running at that moment. A frozen server sees no errors, as in a real power failure. A
//! running server sees all its I/O fail, and must acknowledge nothing more. Some rounds also interrupt the recovery.
//! The test then reads all records.
//!
//! One fsync can hide a missing fsync elsewhere, so the test uses several workloads; see [`Load`].
//!
//! The test runs in its own mount namespace (see `namespace`). It requires root, loop devices, ext4 and a C compiler.
//! If any of them is missing, the test passes and reports the skip on standard error.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::Path;

use fastrand::Rng;
use pyralog_client::{Durability, LogConfig};

use super::disk::{Disk, PowerFailureKind};
use super::server::{Ports, ServerProcess};
use super::workload::{Failures, Verdict, Workload, Writer, append, connect, numbers, verify};
use super::{namespace, rounds, seed};

/// The name of the test. The test uses this name to rerun itself in its own namespace.
const TEST: &str = "power::synced_records_survive_a_loss_of_power";

/// The ranges of record numbers: `KEPT` for records that are acknowledged as `synced`, and `LOOSE` for the others. The
/// ranges are disjoint because both kinds of records may share a partition.
const KEPT: Range<u64> = 1 << 32..u64::MAX;
const LOOSE: Range<u64> = 0..1 << 32;

/// The minimum segment size, so that many segments are created.
const SEGMENT_BYTES: u64 = 1 << 20;

/// The number of power failures per workload. A run uses every workload equally often.
const ROUNDS_PER_LOAD: u32 = 3;

#[test]
fn synced_records_survive_a_loss_of_power() {
    namespace::enter(TEST, || {
        let place = tempfile::tempdir().unwrap();
        Disk::try_new(place.path()).map(lose_power_again_and_again)
    });
}

/// The workload that is running when power fails.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Load {
    /// Four partitions of a `synced` log and two partitions of a `written` log.
    Crowd,
    /// One partition of a `synced` log. There is no other writer whose fsyncs could hide a missing fsync.
    Lone,
    /// One partition of a `written` log with two writers. One writer requests `synced`, so the other writer's earlier
    /// records must be synced too.
    Mixed,
    /// No writers, only a catalog change just before the power failure.
    Idle,
}

const LOADS: [Load; 4] = [Load::Crowd, Load::Lone, Load::Mixed, Load::Idle];

/// The running writers of one log.
struct RunningLogWriters {
    log: String,
    partitions: usize,
    range: Range<u64>,
    workload: Workload,
}

/// The writers of one workload.
#[derive(Default)]
struct WorkloadWriters {
    /// The writers whose acknowledged records must survive.
    kept: Option<RunningLogWriters>,
    /// The writers whose acknowledged records may be lost.
    loose: Option<RunningLogWriters>,
}

/// The state of a node that the test keeps across power failures.
struct Node {
    disk: Disk,
    ports: Ports,
    rng: Rng,
}

fn lose_power_again_and_again(disk: Disk) {
    let mut node = Node { disk, ports: Ports::reserve(), rng: Rng::with_seed(seed()) };
    let mut server = node.start();
    let address = server.address();
    let (mut sides, mut at_rest) = (SideLogs::default(), VecDeque::new());
    let loads = (rounds(6).div_ceil(ROUNDS_PER_LOAD) as usize).next_multiple_of(LOADS.len());
    let first = node.rng.usize(..LOADS.len());
    for (number, &load) in LOADS.iter().cycle().skip(first).take(loads).enumerate() {
        let act = WorkloadWriters::begin(load, number, &address);
        for _ in 0..ROUNDS_PER_LOAD {
            println!("{load:?}");
            node.lose_power(server, |node| node.run_workload_briefly(&act, &mut sides, &address));
            let acknowledged = act.acknowledged();
            if node.rng.u8(..3) == 0 {
                let booting = ServerProcess::launch(&node.disk.directory(), node.ports, 2);
                node.lose_power(booting, |node| {
                    node.ports.delay_by_connecting(node.rng.u32(..2_000));
                });
            }
            server = node.start();
            act.check(&address, &acknowledged);
            sides.check(&address);
            let aside = count(&node.disk.directory(), "quarantine");
            assert_eq!(aside, 0, "a loss of power damages nothing that was promised");
        }
        act.wait(100);
        at_rest.extend(act.end(&address));
        if at_rest.len() > LOADS.len() {
            at_rest.pop_front().expect("there are some").check_and_delete(&address);
        }
    }
    for log in at_rest {
        log.check_and_delete(&address);
    }
    server.terminate();
}

impl WorkloadWriters {
    /// Creates the logs of the workload and starts its writers.
    fn begin(load: Load, number: usize, address: &str) -> Self {
        let make = |level: Durability, partitions| {
            let log = format!("{load:?}-{number}-{level}").to_lowercase();
            let segment_bytes = SEGMENT_BYTES;
            let config =
                LogConfig { partitions, durability: level, segment_bytes, ..LogConfig::default() };
            connect(address).create_log(&log, config).unwrap();
            (log, partitions)
        };
        let synced = Some(Durability::Synced);
        let start = |(log, partitions): (String, u32), range: Range<u64>, durability| {
            let failures = if range == KEPT { Failures::Fatal } else { Failures::Expected };
            let writer = |partition| Writer {
                first: range.start,
                durability,
                failures,
                ..Writer::of(partition)
            };
            let writers: Vec<_> = (0..partitions).map(writer).collect();
            let workload = Workload::with_writers(address, &log, &writers);
            Some(RunningLogWriters { log, partitions: partitions as usize, range, workload })
        };
        match load {
            Load::Crowd => Self {
                kept: start(make(Durability::Synced, 4), KEPT, None),
                loose: start(make(Durability::Written, 2), LOOSE, None),
            },
            Load::Lone => {
                Self { kept: start(make(Durability::Synced, 1), KEPT, None), loose: None }
            }
            Load::Mixed => {
                let log = make(Durability::Written, 1);
                Self { kept: start(log.clone(), KEPT, synced), loose: start(log, LOOSE, None) }
            }
            Load::Idle => Self::default(),
        }
    }

    /// Waits until `count` more records that must survive have been acknowledged.
    fn wait(&self, count: u64) {
        if let Some(kept) = &self.kept {
            kept.workload.wait_for_acknowledgements(count);
        }
    }

    /// For each writer whose acknowledged records must survive, returns a lower bound on the number of those records.
    fn acknowledged(&self) -> Vec<u64> {
        self.kept.as_ref().map_or_default(|kept| kept.workload.acknowledged())
    }

    /// Reads all records. Asserts that every record that must survive is present, and that the other surviving records
    /// are intact, in order and not duplicated.
    fn check(&self, address: &str, acknowledged: &[u64]) {
        if let Some(kept) = &self.kept {
            check_kept(address, &kept.log, acknowledged);
        }
        if let Some(RunningLogWriters { log, partitions, range, .. }) = &self.loose {
            for (partition, found) in numbers(address, log, *partitions).into_iter().enumerate() {
                let found: Vec<_> = found.into_iter().filter(|at| range.contains(at)).collect();
                assert!(found.is_sorted_by(|a, b| a < b), "{log} partition {partition}: {found:?}");
            }
        }
        let client = connect(address);
        for RunningLogWriters { log, .. } in self.kept.iter().chain(&self.loose) {
            let described = client.describe_log(log).unwrap();
            assert!(
                described.partitions.iter().all(|partition| !partition.failed),
                "{described:?}"
            );
        }
    }

    /// Stops the writers. Returns the log whose records must survive, if there is one.
    fn end(self, address: &str) -> Option<FinishedLog> {
        let Self { kept, loose } = self;
        if let Some(RunningLogWriters { log, workload, .. }) = loose {
            workload.stop();
            if kept.as_ref().is_some_and(|kept| kept.log != log) {
                connect(address).delete_log(&log).unwrap();
            }
        }
        let RunningLogWriters { log, workload, .. } = kept?;
        let sent = workload.stop();
        check_kept(address, &log, &sent);
        Some(FinishedLog { log, sent })
    }
}

/// A log that is no longer written, and the number of records sent to each partition.
struct FinishedLog {
    log: String,
    sent: Vec<u64>,
}

impl FinishedLog {
    fn check_and_delete(self, address: &str) {
        check_kept(address, &self.log, &self.sent);
        connect(address).delete_log(&self.log).unwrap();
    }
}

/// Asserts that each partition has at least the number of records given in `at_least`, in order and without duplicates.
/// Only the records that must survive are counted.
fn check_kept(address: &str, log: &str, at_least: &[u64]) {
    let found = numbers(address, log, at_least.len());
    for (partition, (found, &at_least)) in found.into_iter().zip(at_least).enumerate() {
        let found: Vec<_> = found.into_iter().filter(|number| KEPT.contains(number)).collect();
        let count = found.len() as u64;
        assert!(
            count >= at_least,
            "{log} partition {partition}: {at_least} records were acknowledged, but only {count} \
             were found"
        );
        let due = KEPT.start..KEPT.start + count;
        assert!(found.iter().copied().eq(due), "{log} partition {partition}: {found:?}");
    }
}

impl Node {
    /// Starts the server with a random number of shards.
    fn start(&mut self) -> ServerProcess {
        ServerProcess::start(&self.disk.directory(), self.ports, self.rng.u32(1..=3))
    }

    /// Triggers a power failure when `moment` returns, kills the server, and restores power.
    fn lose_power(&mut self, server: ServerProcess, moment: impl FnOnce(&mut Self)) {
        let cut = if self.rng.bool() { PowerFailureKind::Kernel } else { PowerFailureKind::Drive };
        let frozen = self.rng.bool();
        println!("{cut:?} {}", if frozen { "with the server frozen" } else { "under the server" });
        let cutter = self.disk.arm(cut);
        moment(self);
        if frozen {
            server.freeze();
        }
        cutter.cut();
        if !frozen {
            // The power is off, so the server must acknowledge nothing more. Wait briefly, so that a server with such a
            // bug has time to send an acknowledgement.
            self.ports.delay_by_connecting(self.rng.u32(..100));
        }
        server.kill();
        self.disk.restore();
    }

    /// Waits for some acknowledgements, and creates or deletes a log before or after the wait. The fsync of that
    /// catalog change may thus come just before the power failure or long before it.
    fn run_workload_briefly(&mut self, act: &WorkloadWriters, sides: &mut SideLogs, address: &str) {
        let (count, change_first) = (self.rng.u64(1..2_000), self.rng.bool());
        if change_first {
            sides.change(address, &mut self.rng);
        }
        act.wait(count);
        if !change_first {
            sides.change(address, &mut self.rng);
        }
    }
}

/// Extra logs that are created and deleted during the workload, so that power also fails right after a catalog change.
#[derive(Default)]
struct SideLogs {
    /// The logs that must exist, with the number of records that each must have.
    there: BTreeMap<String, u64>,
    made: u32,
}

impl SideLogs {
    /// Creates a log with some records, or deletes a log. The segments of a deleted log are later overwritten by other
    /// logs.
    fn change(&mut self, address: &str, rng: &mut Rng) {
        if self.there.len() == 3 || rng.u8(..3) == 0 {
            if let Some((name, _)) = self.there.pop_first() {
                connect(address).delete_log(&name).unwrap();
            }
            return;
        }
        let name = format!("side-{:05}", self.made);
        self.made += 1;
        let config = LogConfig { segment_bytes: SEGMENT_BYTES, ..LogConfig::default() };
        connect(address).create_log(&name, config).unwrap();
        let records = rng.u64(..2) * rng.u64(1..5_000);
        append(address, &name, records);
        self.there.insert(name, records);
    }

    fn check(&self, address: &str) {
        let listed = connect(address).list_logs("side-").unwrap();
        let listed: Vec<_> = listed.into_iter().map(|log| log.name).collect();
        assert!(listed.iter().eq(self.there.keys()), "{listed:?}, not {:?}", self.there);
        for (name, &records) in &self.there {
            assert_eq!(verify(address, name, &[records]), Verdict::Exact, "{name}");
        }
    }
}

/// Counts the files and directories under `directory` that have this name.
fn count(directory: &Path, name: &str) -> usize {
    let entries = std::fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries
        .map(|entry| {
            let is_dir = entry.file_type().unwrap().is_dir();
            let below = if is_dir { count(&entry.path(), name) } else { 0 };
            below + usize::from(entry.file_name() == name)
        })
        .sum()
}
