//! Tests of a partition on a simulated node, with failing syncs, crashes and power failures across several runs on one
//! disk.

use std::path::{Path, PathBuf};

use pyralog_runtime::MachineConfig;
use pyralog_runtime::sim::{Crash, DiskFaults, NodeId, Simulation};

use super::harness::PartitionFixture;
use super::*;
use crate::checkpoint::Checkpoint;
use crate::limits::{MEMORY_BYTES_MIN, SMALL_FILE_BYTES_MAX, UNSYNCED_AGE_MAX};
use crate::segment::segment_name;

const ROOT: &str = "/data";

/// A fault switch: syncs fail for the files and directories whose path contains the stored string.
#[derive(Clone, Default)]
pub(super) struct SyncFaultSwitch(Rc<Cell<Option<&'static str>>>);

impl SyncFaultSwitch {
    pub(super) fn at(&self, place: &'static str) {
        self.0.set(Some(place));
    }

    pub(super) fn heal(&self) {
        self.0.set(None);
    }

    fn strikes(&self, path: &Path) -> bool {
        // The name of a staged file starts with that of its target.
        let is_staged = |place| path.file_prefix().is_some_and(|it| it == place);
        self.0
            .get()
            .is_some_and(|place| path.to_string_lossy().ends_with(place) || is_staged(place))
    }
}

/// A simulated node with one core and a disk.
pub(super) struct Host {
    pub(super) sim: Rc<Simulation>,
    pub(super) node: NodeId,
    broken: SyncFaultSwitch,
}

impl Host {
    pub(super) fn new(seed: u64) -> Self {
        let sim = Rc::new(Simulation::new(seed));
        let (node, broken) = (sim.add_node("host"), SyncFaultSwitch::default());
        sim.set_disk_faults(node, DiskFaults { sync_error: 1_000_000, ..DiskFaults::default() });
        let strikes = broken.clone();
        sim.set_fault_filter(node, Rc::new(move |path, _| strikes.strikes(path)));
        Self { sim, node, broken }
    }

    /// Runs the process until `life` completes or the node crashes. Returns whether `life` completed.
    pub(super) fn run_process<F>(
        &self,
        life: impl Fn(PartitionFixture, SyncFaultSwitch) -> F,
    ) -> bool
    where
        F: Future<Output = ()> + 'static,
    {
        self.broken.0.set(None);
        let ended = Rc::new(Cell::new(false));
        let bench = PartitionFixture::new(PathBuf::from(ROOT));
        self.sim.boot(self.node, &MachineConfig::default(), |_core| {
            let (life, ended) = (life(bench.clone(), self.broken.clone()), Rc::clone(&ended));
            async move {
                life.await;
                ended.set(true);
            }
        });
        let over = || !self.sim.is_running(self.node);
        assert!(self.sim.run_until(Duration::from_hours(1), over), "it does not end");
        ended.get()
    }

    pub(super) fn lose_power(&self) {
        self.sim.crash(self.node, Crash::Power);
    }
}

/// Returns the test record for an offset.
pub(super) fn record(offset: u64) -> Vec<u8> {
    unsealed(offset, 300 + usize::try_from(offset).unwrap() * 700, 1, None)
}

/// Appends records with durability `level` until one is rejected or the log has `until` records.
pub(super) async fn append_until(
    bench: &PartitionFixture,
    partition: &Partition,
    level: Durability,
    until: u64,
) {
    for offset in partition.watermarks().end.get()..until {
        if bench.append(partition, &record(offset), level).await.is_err() {
            return;
        }
    }
}

/// Checks that a recovered log of test records has no corruption and is fully readable.
async fn check(bench: &PartitionFixture, partition: &Partition, report: &RecoveryReport) {
    assert_eq!(report.corrupt_ranges, vec![], "nothing was damaged");
    let expected: Vec<_> = (0..report.end.get()).map(record).collect();
    assert!(bench.read_all(partition).await == expected);
}

/// Appends three synced records and two whose sync fails or never happens, then closes the partition.
async fn live_until_a_sync_fails(bench: PartitionFixture, broken: SyncFaultSwitch) {
    let (partition, _) = bench.open().await;
    append_until(&bench, &partition, Durability::Synced, 3).await;
    broken.at(".seg");
    let level = bench.config().durability;
    append_until(&bench, &partition, level, 5).await;
    let flushed = partition.flush(Durability::Synced).await;
    assert!(matches!(flushed, Err(AppendError::Poisoned(_))), "{flushed:?}");
    partition.close().await;
    let path = bench.dir().join(CHECKPOINT_NAME);
    let content = file::read_small(path, SMALL_FILE_BYTES_MAX).await.unwrap();
    let checkpoint = Checkpoint::decode(&content).unwrap();
    assert!(!checkpoint.clean, "a poisoned partition is not closed cleanly");
    assert!(
        checkpoint.start.offset.get() <= 3,
        "the checkpoint must not cover unsynced records: {checkpoint:?}"
    );
}

pub(super) fn at_level(level: Durability) -> impl Fn(PartitionFixture) -> PartitionFixture + Copy {
    move |bench| bench.in_subdirectory("here", |config| config.durability = level)
}

#[test]
fn what_a_failed_sync_left_is_written_again_before_it_is_promised() {
    for (seed, level) in (0..16).flat_map(|seed| Durability::ALL.map(|level| (seed, level))) {
        let (host, place) = (Host::new(seed), at_level(level));
        assert!(host.run_process(|bench, broken| live_until_a_sync_fails(place(bench), broken)));
        let found = Rc::new(Cell::new(0));
        assert!(host.run_process(|bench, _| {
            let (bench, found) = (place(bench), Rc::clone(&found));
            async move {
                let (partition, report) = bench.open().await;
                check(&bench, &partition, &report).await;
                assert!(report.end.get() > 3, "recovery adopts the readable records: {report:?}");
                assert!(report.rewritten_bytes > 0, "{report:?}");
                found.set(report.end.get());
            }
        }));
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let (bench, found) = (place(bench), found.get());
            async move {
                let (partition, report) = bench.open().await;
                check(&bench, &partition, &report).await;
                assert_eq!(report.end.get(), found, "it was promised");
                partition.close().await;
            }
        }));
    }
}

#[test]
fn the_power_may_fail_at_any_call_of_a_recovery() {
    for calls in 0.. {
        let (host, place) = (Host::new(calls), at_level(Durability::Written));
        assert!(host.run_process(|bench, broken| live_until_a_sync_fails(place(bench), broken)));
        host.sim.crash_after_calls(host.node, calls + 1, Crash::Power);
        let survived = host.run_process(|bench, _| {
            let bench = place(bench);
            async move { drop(bench.open().await) }
        });
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let bench = place(bench);
            async move {
                let (partition, report) = bench.open().await;
                check(&bench, &partition, &report).await;
                assert!(report.end.get() >= if survived { 5 } else { 3 }, "{report:?}");
                let left = file::list_dir(bench.dir()).await.unwrap();
                let left = left.iter().find(|entry| file::is_temporary(&entry.name));
                assert_eq!(left, None, "of the recovery that ended");
                partition.close().await;
            }
        }));
        if survived {
            assert!(calls > 8, "a recovery changes more than that");
            return;
        }
    }
}

#[test]
fn a_recovery_whose_own_sync_fails_promises_nothing_and_the_next_begins_anew() {
    for seed in 0..16 {
        let (host, place) = (Host::new(seed), at_level(Durability::Synced));
        assert!(host.run_process(|bench, broken| live_until_a_sync_fails(place(bench), broken)));
        for _ in 0..2 {
            assert!(host.run_process(|bench, broken| {
                let bench = place(bench);
                async move {
                    broken.at(".seg");
                    assert!(matches!(bench.try_open().await, Err(OpenError::Io(_))));
                }
            }));
        }
        if seed % 2 == 0 {
            host.lose_power();
        }
        for power in [true, false] {
            assert!(host.run_process(|bench, _| {
                let bench = place(bench);
                async move {
                    let (partition, report) = bench.open().await;
                    check(&bench, &partition, &report).await;
                    let end = report.end.get();
                    assert!(end >= 3, "{report:?}");
                    append_until(&bench, &partition, Durability::Synced, end + 1).await;
                    assert_eq!(partition.watermarks().high.get(), end + 1);
                }
            }));
            if power {
                host.lose_power();
            }
        }
    }
}

#[test]
fn a_killed_synced_log_writes_one_group_again_and_a_closed_one_nothing() {
    let host = Host::new(1);
    for (begin, close, rewritten) in [(0, false, 0), (20, true, 2 * 4096), (20, false, 0)] {
        assert!(host.run_process(|bench, _| async move {
            let (partition, report) = bench.open().await;
            assert_eq!((report.end.get(), report.rewritten_bytes), (begin, rewritten));
            for _ in begin..20 {
                let batch = unsealed(1, 3000, 1, None);
                bench.append(&partition, &batch, Durability::Synced).await.unwrap();
            }
            if close {
                partition.close().await;
            }
        }));
    }
}

#[test]
fn what_is_written_again_is_written_in_bounded_pieces() {
    const RECORDS: u64 = 5;
    let host = Host::new(1);
    let place = |bench: PartitionFixture| {
        bench.in_subdirectory("here", |config| {
            (config.durability, config.segment_bytes) = (Durability::Written, 64 << 20);
        })
    };
    assert!(host.run_process(|bench, _| {
        let bench = place(bench);
        async move {
            let (partition, _) = bench.open().await;
            for seed in 0..RECORDS {
                let batch = unsealed(seed, 3 << 20, 1, None);
                bench.append(&partition, &batch, Durability::Written).await.unwrap();
            }
        }
    }));
    host.sim.keep_trace();
    assert!(host.run_process(|bench, _| {
        let bench = place(bench);
        async move {
            let (partition, report) = bench.open().await;
            assert!(report.rewritten_bytes > RECORDS * (3 << 20), "{report:?}");
            assert!(report.rewritten_bytes < RECORDS * (3 << 20) + (1 << 20), "{report:?}");
            assert_eq!(partition.watermarks().high.get(), RECORDS);
        }
    }));
    let lens = host.sim.take_trace().into_iter().filter_map(|event| match event.kind {
        pyralog_runtime::sim::TraceKind::Write { len, .. } => Some(len),
        _ => None,
    });
    assert!(lens.max().unwrap() <= 1 << 20);
    host.lose_power();
    assert!(host.run_process(|bench, _| {
        let bench = place(bench);
        async move {
            let (partition, report) = bench.open().await;
            assert_eq!((report.end.get(), report.corrupt_ranges), (RECORDS, vec![]));
            partition.close().await;
        }
    }));
}

#[test]
fn a_directory_whose_name_was_not_durable_is_made_so_before_anything_is_in_it() {
    for seed in 0..16 {
        let (host, place) = (Host::new(seed), at_level(Durability::Synced));
        assert!(host.run_process(|bench, broken| {
            let bench = place(bench);
            async move {
                broken.at("here"); // Fail the sync of the parent directory.
                assert!(matches!(bench.try_open().await, Err(OpenError::Io(_))));
                assert!(
                    file::exists(bench.dir()).await.unwrap(),
                    "the directory exists but is not durable yet"
                );
            }
        }));
        assert!(host.run_process(|bench, _| {
            let bench = place(bench);
            async move {
                let (partition, _) = bench.open().await;
                append_until(&bench, &partition, Durability::Synced, 3).await;
            }
        }));
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let bench = place(bench);
            async move {
                let (partition, report) = bench.open().await;
                check(&bench, &partition, &report).await;
                assert_eq!(report.end.get(), 3);
                partition.close().await;
            }
        }));
    }
}

#[test]
fn closing_ends_when_the_last_sync_fails_and_says_nothing_on_disk() {
    for (seed, level) in (0..8).flat_map(|seed| Durability::ALL.map(|level| (seed, level))) {
        let (host, place) = (Host::new(seed), at_level(level));
        assert!(host.run_process(|bench, broken| {
            let bench = place(bench);
            async move {
                let (partition, _) = bench.open().await;
                append_until(&bench, &partition, Durability::Synced, 2).await;
                append_until(&bench, &partition, level, 3).await;
                broken.at(".seg");
                partition.close().await;
            }
        }));
        for _ in 0..2 {
            assert!(host.run_process(|bench, _| {
                let bench = place(bench);
                async move {
                    let (partition, report) = bench.open().await;
                    check(&bench, &partition, &report).await;
                    assert!(!report.clean && report.end.get() == 3, "{report:?}");
                }
            }));
            host.lose_power();
        }
    }
}

#[test]
fn a_cleanly_closed_partition_writes_nothing_until_its_first_append() {
    for (seed, level) in (0..4).flat_map(|seed| Durability::ALL.map(|level| (seed, level))) {
        let (host, place) = (Host::new(seed), at_level(level));
        // Each step is the end of the log before and after it, and whether the partition is then closed.
        let steps = [(0, 2, true), (2, 2, true), (2, 2, false), (2, 4, false), (4, 5, true)];
        for (before, after, closes) in steps {
            assert!(host.run_process(|bench, _| async move {
                let bench = place(bench);
                let path = bench.dir().join(CHECKPOINT_NAME);
                let checkpoint = async || file::read_small(&path, 1 << 20).await.ok();
                let saved = checkpoint().await;
                let (partition, report) = bench.open().await;
                check(&bench, &partition, &report).await;
                assert_eq!((report.end.get(), report.clean), (before, before != 4));
                append_until(&bench, &partition, Durability::Synced, after).await;
                if closes {
                    partition.close().await;
                }
                assert_eq!(checkpoint().await == saved, before == after);
            }));
            host.lose_power();
        }
    }
}

#[test]
fn a_sync_that_fails_under_blocks_initialised_ahead_poisons() {
    let host = Host::new(1);
    assert!(host.run_process(|bench, broken| {
        let bench = at_level(Durability::Written)(bench);
        async move {
            let (partition, _) = bench.open().await;
            let (batch, began) = (unsealed(1, 3000, 1, None), time::now());
            broken.at(".seg");
            let fault = loop {
                match bench.append(&partition, &batch, Durability::Written).await {
                    Ok(_) => {}
                    Err(AppendError::Poisoned(fault)) => break fault,
                    Err(error) => panic!("{error}"),
                }
            };
            assert!(time::now().since(began) < UNSYNCED_AGE_MAX, "no group was to be synced yet");
            assert_eq!((fault.operation, partition.stats().syncs), ("write", 0));
            partition.close().await;
        }
    }));
}

#[test]
fn records_in_memory_live_as_long_as_they_should_whatever_the_wall_clock_does() {
    let host = Host::new(1);
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let ttl = Duration::from_secs(10);
        let (bench, sim) = (bench.in_memory(MEMORY_BYTES_MIN, Some(ttl)), Rc::clone(&sim));
        async move {
            let (partition, _) = bench.open().await;
            let hour_us = 3_600_000_000;
            for (offset, jump_us) in [hour_us, -2 * hour_us].into_iter().enumerate() {
                bench.append(&partition, &record(0), Durability::Memory).await.unwrap();
                let came = time::now();
                sim.jump_clock(node, jump_us);
                partition.alter(bench.changes()).await.unwrap(); // This wakes the writer task.
                time::sleep(ttl / 2).await;
                let low = partition.watermarks().low.get();
                assert_eq!(low, offset as u64, "after half its time, and a jump of {jump_us} us");
                time::sleep(ttl).await;
                let low = partition.watermarks().low.get();
                assert_eq!(low, offset as u64 + 1, "{:?} old", time::now().since(came));
            }
            partition.close().await;
        }
    }));
}

#[test]
fn a_new_partition_may_be_broken_off_at_any_call_and_keeps_its_first_record() {
    for calls in 0.. {
        let (host, acked) = (Host::new(calls), Rc::new(Cell::new(0)));
        host.sim.crash_after_calls(host.node, calls + 1, Crash::Power);
        let survived = host.run_process(|bench, _| {
            let acked = Rc::clone(&acked);
            async move {
                let (partition, _) = bench.open().await;
                bench.append(&partition, &record(0), Durability::Synced).await.unwrap();
                acked.set(1);
            }
        });
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let acked = acked.get();
            async move {
                let (partition, report) = bench.open().await;
                assert_eq!(report.corrupt_ranges, vec![], "call {calls}");
                assert!(report.end.get() >= acked, "call {calls}: {report:?}");
                bench.append(&partition, &record(1), Durability::Synced).await.unwrap();
                partition.close().await;
            }
        }));
        if survived {
            assert!(calls > 15, "it takes more calls than {calls}");
            break;
        }
    }
}

#[test]
fn a_partition_takes_no_space_and_has_no_file_open_before_its_first_record() {
    for records in [0, 1] {
        let host = Host::new(records);
        assert!(host.run_process(|bench, _| async move {
            let (partition, _) = bench.open().await;
            let segment = bench.dir().join(segment_name(Offset::ZERO));
            let len = async || {
                let found = file::list_dir(bench.dir()).await.unwrap();
                found.iter().find(|found| segment.ends_with(&found.name)).unwrap().len
            };
            for offset in 0..records {
                assert_eq!(len().await, 4096);
                bench.append(&partition, &record(offset), Durability::Synced).await.unwrap();
            }
            time::sleep(Duration::from_secs(5)).await;
            assert_eq!(len().await > 4096, records > 0);
            // After a rename, an open file can still be written, but a closed file cannot be reopened by its old name.
            file::rename(&segment, bench.dir().join("elsewhere")).await.unwrap();
            let appended = bench.append(&partition, &record(records), Durability::Synced).await;
            assert_eq!(appended.is_ok(), records > 0, "{appended:?}");
        }));
    }
}
