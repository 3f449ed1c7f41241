//! Tests of partitions that share a journal, on a simulated node.

use futures_util::future::join_all;
use pyralog_runtime::sim::{Crash, TraceKind};

use super::replica::{Leader, held};
use super::simulated::{Host, SyncFaultSwitch};
use super::*;
use crate::journal::replay;
use crate::limits::{JOURNAL_HALF_TIME_MAX, JOURNAL_RETRY_AFTER};
use crate::manifest::EpochStart;

const JOURNALS: &str = "/data/journal";
const PARTITIONS: u32 = 4;

/// The number of records after which the journal is open and the segments have preallocated blocks.
const WARM: u64 = 40;

/// The open partitions of a process, with the number of records that each has acknowledged in any process.
struct Core {
    journal: Rc<Journal>,
    partitions: Vec<(PartitionFixture, Partition)>,
    acknowledged: Acknowledged,
}

type Acknowledged = Rc<[Cell<u64>; PARTITIONS as usize]>;

fn fixture(bench: &PartitionFixture, partition: PartitionId) -> PartitionFixture {
    bench.in_subdirectory(&partition.to_string(), |config| config.partition = partition)
}

fn record(partition: usize, offset: u64) -> Vec<u8> {
    let len = 100 + offset * 977 % 5000;
    unsealed(offset << 8 | partition as u64, usize::try_from(len).unwrap(), 1, None)
}

async fn replay_all(bench: &PartitionFixture) {
    let directory_of = |_, partition| fixture(bench, partition).dir().to_owned();
    assert!(replay(JOURNALS.as_ref(), &directory_of).await.unwrap().is_empty());
    assert_eq!(journals().await, [""; 0]);
}

async fn journals() -> Vec<String> {
    let files = file::list_dir(JOURNALS).await.unwrap_or_default();
    files.into_iter().map(|it| format!("{JOURNALS}/{}", it.name)).collect()
}

impl Core {
    /// Starts as a server does, and checks that every acknowledged record is there.
    async fn start(bench: &PartitionFixture, acknowledged: &Acknowledged) -> Self {
        replay_all(bench).await;
        let journal = bench.use_journal(JOURNALS, 1 << 20);
        // Without the tail, every read goes to the segment file.
        bench.set_memory_pressure(true);
        let mut partitions = Vec::new();
        for number in 0..PARTITIONS {
            let bench = fixture(bench, PartitionId::new(number));
            let (partition, report) = bench.open().await;
            assert_eq!(report.corrupt_ranges, []);
            partitions.push((bench, partition));
        }
        let core = Self { journal, partitions, acknowledged: Rc::clone(acknowledged) };
        core.check().await;
        core
    }

    async fn check(&self) {
        for (number, (bench, partition)) in self.partitions.iter().enumerate() {
            let end = partition.watermarks().high.get();
            assert!(end >= self.acknowledged[number].get(), "partition {number} ends at {end}");
            let expected: Vec<_> = (0..end).map(|offset| record(number, offset)).collect();
            assert!(bench.read_all(partition).await == expected, "partition {number}");
        }
    }

    /// Appends single records to all partitions at once, until each has `until` or fails.
    async fn fill(&self, until: u64) {
        let fill = async |(number, (bench, partition)): (usize, &(PartitionFixture, Partition))| {
            for offset in partition.watermarks().end.get()..until {
                if bench
                    .append(partition, &record(number, offset), Durability::Synced)
                    .await
                    .is_err()
                {
                    return;
                }
                self.acknowledged[number].set(offset + 1);
            }
        };
        join_all(self.partitions.iter().enumerate().map(fill)).await;
    }

    fn is_deferring(&self, number: usize) -> bool {
        self.partitions[number].1.shell.files.as_ref().unwrap().head.borrow().has_deferred()
    }

    /// Appends until the first partition has deferred bytes.
    async fn warm_up(&self) {
        for until in WARM..10 * WARM {
            self.fill(until).await;
            if self.is_deferring(0) {
                return;
            }
        }
        panic!("the journal is not used");
    }

    async fn stop(&self) {
        join_all(self.partitions.iter().map(|(_, partition)| partition.close())).await;
        self.journal.close().await;
    }
}

/// Runs a process that starts a core and passes it to `life`. Returns whether the process completed.
fn run(
    host: &Host,
    acknowledged: &Acknowledged,
    life: impl AsyncFn(Core, SyncFaultSwitch) + Clone + 'static,
) -> bool {
    host.run_process(|bench, broken| {
        let (acknowledged, life) = (Rc::clone(acknowledged), life.clone());
        async move { life(Core::start(&bench, &acknowledged).await, broken).await }
    })
}

#[test]
fn acknowledged_records_survive_crashes_during_appends_rolls_and_replays() {
    for seed in (0..60).step_by(2) {
        let (host, acknowledged) = (Host::new(seed), Acknowledged::default());
        for (round, calls) in [(0, 150 + 13 * seed), (1, 1 + seed % 20), (2, 100 + 17 * seed)] {
            let crash = if (seed + round) % 3 == 0 { Crash::Process } else { Crash::Power };
            host.sim.crash_after_calls(host.node, calls, crash);
            assert!(!run(&host, &acknowledged, async |core, _| core.fill(u64::MAX).await));
        }
        assert!(run(&host, &acknowledged, async |core, _| core.stop().await), "seed {seed}");
    }
}

#[test]
fn one_sync_serves_all_partitions_and_readers_see_deferred_records() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    host.sim.keep_trace();
    assert!(run(&host, &acknowledged, async |core, _| {
        for until in (100..=1000).step_by(100) {
            core.fill(until).await;
            core.check().await;
        }
        core.warm_up().await;
        let partition = &core.partitions[0].1;
        let last = Offset::new(partition.watermarks().end.get() - 1);
        assert!(partition.file_of(last).await.unwrap().is_none(), "the file lacks the record");
        core.stop().await;
        assert_eq!(journals().await, [""; 0]);
    }));
    let trace = host.sim.take_trace();
    let writes = trace.iter().filter(|it| matches!(it.kind, TraceKind::Write { .. })).count();
    assert!(writes < 1000 * PARTITIONS as usize * 2 / 3, "{writes} writes");
    host.lose_power();
    assert!(run(&host, &acknowledged, async |core, _| core.stop().await));
}

#[test]
fn an_idle_core_completes_its_segments_and_removes_the_journal() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(run(&host, &acknowledged, async |core, _| {
        core.warm_up().await;
        time::sleep(Duration::from_secs(2)).await;
        assert!(!core.is_deferring(0) && journals().await.len() == 1);
        time::sleep(JOURNAL_HALF_TIME_MAX).await;
        assert_eq!(journals().await, [""; 0]);
    }));
    host.lose_power();
    assert!(run(&host, &acknowledged, async |core, _| core.stop().await));
}

#[test]
fn appends_continue_when_the_journal_fails() {
    for seed in 0..8 {
        let (host, acknowledged) = (Host::new(seed), Acknowledged::default());
        assert!(run(&host, &acknowledged, async |core, broken| {
            core.warm_up().await;
            broken.at(".journal");
            core.fill(500).await;
            assert!(core.acknowledged.iter().all(|it| it.get() == 500) && !core.journal.is_open());
        }));
        host.lose_power();
        assert!(run(&host, &acknowledged, async |core, _| core.stop().await));
    }
}

#[test]
fn the_journal_outlives_segments_that_cannot_be_written() {
    for (seed, reopens) in (0..8).map(|seed| (seed, seed % 2 == 0)) {
        let (host, acknowledged) = (Host::new(seed), Acknowledged::default());
        assert!(run(&host, &acknowledged, async move |mut core, broken| {
            core.warm_up().await;
            broken.at(".seg");
            core.fill(u64::MAX).await;
            core.check().await;
            core.stop().await;
            assert_eq!(journals().await.len(), 1);
            for (bench, partition) in core.partitions.iter_mut().filter(|_| reopens) {
                broken.at(".seg");
                assert!(bench.try_open().await.is_err());
                broken.heal();
                *partition = bench.open().await.0;
            }
            if reopens {
                core.check().await;
            }
        }));
        host.lose_power();
        assert!(run(&host, &acknowledged, async |core, _| core.stop().await));
    }
}

#[test]
fn a_failed_partition_that_was_not_closed_is_complete_when_it_is_reopened() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(run(&host, &acknowledged, async |mut core, broken| {
        core.warm_up().await;
        broken.at(".seg");
        core.fill(u64::MAX).await;
        broken.heal();
        for (bench, partition) in &mut core.partitions {
            *partition = bench.open().await.0;
        }
        core.fill(core.acknowledged[0].get() + 10).await;
        time::sleep(2 * JOURNAL_RETRY_AFTER).await;
        core.check().await;
        assert_eq!(journals().await, [""; 0]);
    }));
}

#[test]
fn the_journal_is_removed_after_the_files_that_depended_on_it() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(run(&host, &acknowledged, async |core, broken| {
        core.warm_up().await;
        broken.at(".seg");
        core.fill(u64::MAX).await;
        for (bench, partition) in &core.partitions {
            partition.close().await;
            file::remove_dir_all(bench.dir()).await.unwrap();
        }
        time::sleep(JOURNAL_HALF_TIME_MAX + 2 * JOURNAL_RETRY_AFTER).await;
        assert_eq!(journals().await, [""; 0]);
    }));
}

#[test]
fn a_segment_that_fails_during_the_replay_closes_only_its_partition() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(run(&host, &acknowledged, async |core, _| core.warm_up().await));
    assert!(host.run_process(|bench, broken| async move {
        let directory_of = |_, partition| fixture(&bench, partition).dir().to_owned();
        broken.at(".seg");
        let incomplete = replay(JOURNALS.as_ref(), &directory_of).await.unwrap();
        broken.heal();
        bench.use_journal(JOURNALS, 1 << 20).keep_closed(incomplete);
        let opened = fixture(&bench, PartitionId::ZERO).try_open().await;
        assert!(matches!(opened, Err(OpenError::Journal(_))));
        fixture(&bench, PartitionId::new(PARTITIONS)).open().await.0.close().await;
    }));
    assert!(run(&host, &acknowledged, async |core, _| core.stop().await));
}

#[test]
fn a_corrupt_frame_is_reported_as_corrupt_records() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(run(&host, &acknowledged, async |core, _| {
        core.warm_up().await;
        let lost = record(0, core.acknowledged[0].get());
        core.fill(core.acknowledged[0].get() + 2).await;
        let path = journals().await.remove(0);
        let bytes = file::read_small(&path, 1 << 20).await.unwrap();
        let at = bytes.windows(100).position(|it| it == &lost[64..164]).unwrap();
        file::write_over(&path, at as u64, vec![0; 100]).await.unwrap();
    }));
    assert!(host.run_process(|bench, _| {
        let end = acknowledged[0].get();
        async move {
            replay_all(&bench).await;
            let (_, report) = fixture(&bench, PartitionId::ZERO).open().await;
            let ranges: Vec<_> = report.corrupt_ranges.into_iter().map(|it| it.offsets).collect();
            assert_eq!(ranges, [Offset::new(end - 2)..Offset::new(end - 1)]);
            assert_eq!(report.end.get(), end);
        }
    }));
}

#[test]
fn a_replay_does_not_restore_truncated_records() {
    let small = |leader: &mut Leader, count| (0..count).for_each(|_| leader.push(1000));
    let first = EpochStart { epoch: Epoch::new(1), start: Offset::ZERO };
    let mut old = Leader { epochs: vec![first], ..Leader::default() };
    small(&mut old, 90);
    let mut new = old.next(80, 0);
    // One large group, which is written directly, replaces several journaled ones.
    new.append(1);
    for has_checkpoint in [true, false] {
        let host = Host::new(1);
        let replica = |bench: &PartitionFixture| fixture(bench, PartitionId::new(PARTITIONS));
        assert!(host.run_process(|bench, _| {
            let (old, new) = (old.clone(), new.clone());
            async move {
                let core = Core::start(&bench, &Acknowledged::default()).await;
                core.warm_up().await;
                let (partition, _) = replica(&bench).open().await;
                let partition = partition.follow(old.epoch(), &old.history()).await.unwrap();
                for batch in &old.batches {
                    partition.append_replicated(old.epoch(), batch, Durability::Synced).unwrap();
                    partition.flush(Durability::Synced).await.unwrap();
                }
                assert!(partition.shell.files.as_ref().unwrap().head.borrow().has_deferred());
                let partition = partition.follow(new.epoch(), &new.history()).await.unwrap();
                new.send(&partition, new.end()).await;
                if !has_checkpoint {
                    file::remove_file(replica(&bench).dir().join(CHECKPOINT_NAME)).await.unwrap();
                }
            }
        }));
        assert!(host.run_process(|bench, _| {
            let new = new.clone();
            async move {
                assert_eq!(journals().await.len(), 1);
                replay_all(&bench).await;
                let (partition, report) = replica(&bench).open().await;
                assert_eq!(report.corrupt_ranges, []);
                assert!(held(&partition).await == new.bytes(0..new.end()));
            }
        }));
    }
}

#[test]
fn a_deleted_partition_leaves_nothing_in_its_successor() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(run(&host, &acknowledged, async |mut core, _| {
        core.warm_up().await;
        let (bench, partition) = &mut core.partitions[0];
        partition.delete().await.unwrap();
        // The new segment has the same name, and reuses the deleted file.
        *partition = bench.open().await.0;
        let large = unsealed(0, 500_000, 1, None);
        bench.append(partition, &large, Durability::Synced).await.unwrap();
        core.journal.close().await;
        assert!(bench.read_all(partition).await == [large]);
    }));
}

#[test]
fn an_erasure_removes_the_journal_and_loses_no_record_of_another_partition() {
    let (host, acknowledged) = (Host::new(1), Acknowledged::default());
    assert!(host.run_process(|bench, _| {
        let acknowledged = Rc::clone(&acknowledged);
        async move {
            let core = Core::start(&bench, &acknowledged).await;
            core.warm_up().await;
            assert_eq!(journals().await.len(), 1);
            let (bench, partition) = &core.partitions[0];
            let marker = crate::batch::erasure_marker(&[Offset::new(5)..Offset::new(WARM)]);
            bench.append(partition, &marker, Durability::Synced).await.unwrap();
            let pace = crate::rate_limit::BackgroundRateLimiter::new(1 << 40);
            partition.erase(Offset::MAX, &pace, async || {}).await.unwrap();
            assert_eq!(partition.erased_until(), partition.watermarks().end);
        }
    }));
    host.lose_power();
    assert!(host.run_process(|bench, _| {
        let acknowledged = Rc::clone(&acknowledged);
        async move {
            assert_eq!(journals().await, [""; 0]);
            for number in 1..PARTITIONS {
                let (_, report) = fixture(&bench, PartitionId::new(number)).open().await;
                assert_eq!(report.end.get(), acknowledged[number as usize].get());
            }
        }
    }));
}
