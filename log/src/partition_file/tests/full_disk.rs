//! Tests on a full disk: operations that free space still work, and appends resume in the freed space.

use pyralog_runtime::IoErrorKind;
use pyralog_runtime::file::{DirectFile, REOPEN};
use pyralog_runtime::sim::DiskFaults;

use super::super::background::encode_index_and_checkpoint;
use super::harness::PartitionFixture;
use super::simulated::{Host, append_until, record};
use super::tiering::{settle, tier_of};
use super::*;
use crate::partition::StorageFault;
use crate::rate_limit::BackgroundRateLimiter;
use crate::remote::memory::MemoryStore;

/// More records than any of these tests can append.
const MANY: u64 = 1000;

/// Returns a simulated host on which any call may find the disk full, and no other fault occurs.
fn host() -> Host {
    let host = Host::new(4);
    host.sim.set_disk_faults(host.node, DiskFaults::default());
    host.sim.set_fault_filter(host.node, Rc::new(|_, _| true));
    host
}

fn place(bench: &PartitionFixture) -> PartitionFixture {
    bench.in_subdirectory("here", |config| config.tail_bytes = 0)
}

/// Checks that the partition accepts appends again after its retry backoff.
async fn check_appends_resume(bench: &PartitionFixture, partition: &Partition) {
    time::sleep(2 * crate::limits::NO_SPACE_RETRY_AFTER).await;
    let end = partition.watermarks().end;
    let appended = bench.append(partition, &record(end.get()), Durability::Synced).await;
    assert_eq!(appended.unwrap().base_offset, end);
    let read = partition.read(end, 1).await.unwrap();
    assert_eq!((read.first_offset, read.next_offset.since(end)), (end, 1));
}

#[test]
fn truncation_frees_a_full_disk_and_appends_go_on_in_what_it_frees() {
    let host = host();
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let (bench, sim) = (place(&bench), Rc::clone(&sim));
        async move {
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 120).await;
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            append_until(&bench, &partition, Durability::Synced, MANY).await;
            assert!(partition.stats().no_space && partition.watermarks().end.get() < MANY);
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            let closed = partition.shell.machine.borrow().closed().to_vec();
            let low = partition.truncate_before(closed[1].end).await.unwrap();
            assert_eq!(low, closed[1].end);
            check_appends_resume(&bench, &partition).await;
            sim.set_disk_capacity(node, None);
            partition.close().await;
            let (partition, report) = bench.open().await;
            assert_eq!((report.low, report.corrupt_ranges), (low, vec![]));
            partition.close().await;
        }
    }));
}

#[test]
fn a_full_disk_lets_go_of_what_is_in_the_store() {
    let (host, store) = (host(), MemoryStore::new());
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let (bench, sim, store) = (place(&bench), Rc::clone(&sim), store.clone());
        async move {
            let bench = bench.in_subdirectory("tiered", |config| config.tiering.is_enabled = true);
            let (partition, _) = bench.open_in(&tier_of(&store)).await;
            append_until(&bench, &partition, Durability::Synced, 120).await;
            settle(&partition).await.unwrap();
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            append_until(&bench, &partition, Durability::Synced, MANY).await;
            assert!(partition.stats().no_space);
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            let tiering = crate::partition::Tiering { local_bytes: 1, ..bench.config().tiering };
            partition
                .shell
                .machine
                .borrow_mut()
                .change(PartitionConfigChanges { tiering, ..bench.changes() });
            // Run several tiering rounds, because the first may not have enough disk space to record an upload.
            for _ in 0..3 {
                partition.tier(&BackgroundRateLimiter::new(1 << 40)).await.ok();
            }
            assert!(partition.tier_use().remote_only > 0);
            check_appends_resume(&bench, &partition).await;
            partition.close().await;
        }
    }));
}

/// Scenario: a checkpoint is written while a batch is in flight, so the checkpoint lists the batch in its producer
/// session. The batch is then rejected for lack of disk space, and another batch takes its offset. After a restart, a
/// retry of the rejected batch must not count as a duplicate.
#[test]
fn a_batch_that_was_refused_is_no_repeat_after_a_loss_of_power() {
    let host = host();
    let refused = || unsealed(1, 500, 1, session(9, 0));
    assert!(host.run_process(|bench, _| {
        let bench = place(&bench);
        async move {
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 3).await;
            let (_, answer) = bench.submit(&partition, &refused(), Durability::Synced);
            let shell = &partition.shell;
            let checkpoint = encode_index_and_checkpoint(shell, shell.files.as_ref().unwrap()).1;
            let full = StorageFault { kind: IoErrorKind::NoSpace, operation: "write" };
            shell.machine.borrow_mut().handle_no_space(full, now());
            shell.deliver();
            assert_eq!(answer.await.unwrap(), Err(AppendError::NoSpace(full)));
            time::sleep(2 * crate::limits::NO_SPACE_RETRY_AFTER).await;
            append_until(&bench, &partition, Durability::Synced, 4).await;
            assert_eq!(partition.watermarks().end.get(), 4);
            file::write_small_atomic(bench.dir().join(CHECKPOINT_NAME), checkpoint).await.unwrap();
        }
    }));
    host.lose_power();
    assert!(host.run_process(|bench, _| {
        let bench = place(&bench);
        async move {
            let (partition, _) = bench.open().await;
            let appended = bench.append(&partition, &refused(), Durability::Synced).await.unwrap();
            assert_eq!((appended.base_offset.get(), appended.duplicate), (4, false));
            partition.close().await;
        }
    }));
}

/// After a clean close or a crash on a full disk, a partition can be opened, read and truncated. It gets the space from
/// the reserve or by deleting rebuildable indexes.
#[test]
fn a_partition_on_a_full_disk_opens_again_and_can_be_freed() {
    for (has_reserve, dies) in [(true, false), (true, true), (false, false), (false, true)] {
        let host = host();
        let (sim, node) = (Rc::clone(&host.sim), host.node);
        assert!(host.run_process(|bench, _| {
            let (bench, sim) = (place(&bench), Rc::clone(&sim));
            async move {
                let (partition, _) = bench.open().await;
                append_until(&bench, &partition, Durability::Synced, 120).await;
                if has_reserve {
                    let Storage::Durable { recycle, .. } = &bench.config().storage else { return };
                    crate::reserve::ensure_reserve(recycle).await;
                }
                sim.set_disk_capacity(node, Some(sim.used_space(node)));
                append_until(&bench, &partition, Durability::Synced, MANY).await;
                assert!(partition.stats().no_space);
                sim.set_disk_capacity(node, Some(sim.used_space(node)));
                if !dies {
                    partition.close().await;
                }
            }
        }));
        if dies {
            host.lose_power();
        }
        let used = sim.used_space(node);
        sim.set_disk_capacity(node, Some(used));
        assert!(host.run_process(|bench, _| {
            let (bench, sim) = (place(&bench), Rc::clone(&sim));
            async move {
                let (partition, report) = bench.open().await;
                assert_eq!(report.corrupt_ranges, vec![]);
                assert!(report.end.get() >= 120);
                let expected: Vec<_> = (0..report.end.get()).map(record).collect();
                assert!(bench.read_all(&partition).await == expected);
                let closed = partition.shell.machine.borrow().closed().to_vec();
                let low = partition.truncate_before(closed[1].end).await.unwrap();
                assert_eq!(low, closed[1].end);
                check_appends_resume(&bench, &partition).await;
                sim.set_disk_capacity(node, None);
                partition.close().await;
            }
        }));
    }
}

/// An idle partition closes its file descriptors. If no descriptor is available when the partition needs to reopen its
/// file, nothing is written, and appends are rejected until a descriptor is free.
#[test]
fn a_partition_without_a_descriptor_refuses_appends_and_goes_on() {
    let host = host();
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let (bench, sim) = (place(&bench), Rc::clone(&sim));
        async move {
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 3).await;
            time::sleep(Duration::from_secs(5)).await;
            sim.set_open_files_limit(node, Some(2));
            let mut others = Vec::new();
            for number in 0..3 {
                let path = bench.dir().join(format!("other-{number}"));
                others.extend(DirectFile::create_new(path, 0).await.ok());
            }
            assert_eq!(others.len(), 2, "they got the partition's");
            let end = partition.watermarks().end;
            let refused = bench.append(&partition, &record(3), Durability::Synced).await;
            let fault = StorageFault { kind: IoErrorKind::TooManyFiles, operation: REOPEN };
            assert_eq!(refused, Err(AppendError::NoSpace(fault)));
            assert!(refused.unwrap_err().to_string().contains("ulimit -n"));
            assert_eq!(partition.watermarks().end, end);
            others.clear();
            check_appends_resume(&bench, &partition).await;
            sim.set_open_files_limit(node, None);
            partition.close().await;
            let (partition, report) = bench.open().await;
            assert!(report.clean);
            assert_eq!(partition.watermarks().end.get(), 4);
            partition.close().await;
        }
    }));
}

/// With more partitions than file descriptors, all partitions can be written and read, and survive a power failure.
#[test]
fn more_partitions_than_descriptors_lose_nothing() {
    const PARTITIONS: u64 = 20;
    const ROUNDS: u64 = 4;
    for (seed, durability) in [(1, Durability::Synced), (2, Durability::Written)] {
        let host = Host::new(seed);
        host.sim.set_disk_faults(host.node, DiskFaults::default());
        host.sim.set_open_files_limit(host.node, Some(8));
        let benches = move |bench: &PartitionFixture| -> Vec<PartitionFixture> {
            let place = |number| {
                bench.in_subdirectory(&format!("{number}"), |config| {
                    (config.tail_bytes, config.durability) = (0, durability);
                })
            };
            (0..PARTITIONS).map(place).collect()
        };
        assert!(host.run_process(|bench, _| {
            let benches = benches(&bench);
            async move {
                let mut partitions = Vec::new();
                for bench in &benches {
                    partitions.push(bench.open().await.0);
                }
                for round in 1..=ROUNDS {
                    for (bench, partition) in benches.iter().zip(&partitions) {
                        append_until(bench, partition, durability, round).await;
                        // Sync, because a file with unsynced data keeps its descriptors open.
                        partition.flush(Durability::Synced).await.unwrap();
                    }
                }
                for (bench, partition) in benches.iter().zip(&partitions) {
                    assert_eq!(bench.read_all(partition).await.len(), 4);
                }
            }
        }));
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let benches = benches(&bench);
            async move {
                for bench in benches {
                    let (partition, report) = bench.open().await;
                    assert_eq!(report.corrupt_ranges, vec![]);
                    let expected: Vec<_> = (0..ROUNDS).map(record).collect();
                    assert!(bench.read_all(&partition).await == expected);
                }
            }
        }));
    }
}

#[test]
fn a_partition_is_made_where_no_space_can_be_reserved() {
    let host = host();
    host.sim.set_fallocate(host.node, false);
    assert!(host.run_process(|bench, _| {
        let bench = place(&bench);
        async move {
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 120).await;
            assert_eq!(partition.watermarks().end.get(), 120);
            partition.close().await;
        }
    }));
}

/// On a full disk, new partitions are rejected and existing partitions can still be opened.
#[test]
fn new_partitions_do_not_take_the_reserve() {
    let host = host();
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let (bench, sim) = (place(&bench), Rc::clone(&sim));
        async move {
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 120).await;
            crate::reserve::ensure_reserve(&bench.config_recycle()).await;
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            append_until(&bench, &partition, Durability::Synced, MANY).await;
            assert!(partition.stats().no_space);
            // Take away the space that the appends left unused.
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            let reserve = file::list_dir(bench.config_recycle()).await.unwrap();
            assert_eq!(reserve[0].len, crate::limits::RESERVE_BYTES);
            for name in ["second", "third"] {
                let new = bench.in_subdirectory(name, |_| ());
                let Err(OpenError::Io(error)) = new.try_open().await else {
                    panic!("it has space")
                };
                assert_eq!(error.kind(), IoErrorKind::NoSpace);
                assert!(!file::exists(new.dir()).await.unwrap(), "nothing is left of it");
            }
            assert_eq!(file::list_dir(bench.config_recycle()).await.unwrap(), reserve);
        }
    }));
    host.lose_power();
    assert!(host.run_process(|bench, _| {
        let bench = place(&bench);
        async move {
            let (_partition, report) = bench.open().await;
            assert_eq!(report.corrupt_ranges, vec![]);
            assert!(report.end.get() >= 120);
        }
    }));
}

/// Recycled files use at most an eighth of the free space, so other programs get the space that a deletion frees.
#[test]
fn deleting_gives_space_back_to_the_disk() {
    let host = host();
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let (bench, sim) = (place(&bench), Rc::clone(&sim));
        async move {
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 120).await;
            let full = sim.used_space(node);
            sim.set_disk_capacity(node, Some(full));
            partition.delete().await.unwrap();
            let kept: u64 = file::list_dir(bench.config_recycle())
                .await
                .unwrap()
                .iter()
                .map(|entry| entry.len)
                .sum();
            let free = full - sim.used_space(node);
            assert!(kept <= free / 8, "{kept} bytes are kept, {free} of {full} are free");
        }
    }));
}
