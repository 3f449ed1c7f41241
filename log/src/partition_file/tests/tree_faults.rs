//! Tests a partition's Merkle tree on a simulated node, with failing calls, crashes, power failures and hashing
//! threads.

use pyralog_runtime::offload;
use pyralog_runtime::sim::{Crash, DiskFaults};

use super::simulated::{Host, append_until, record};
use super::tree::{append_large, computed, provable, published};
use super::*;
use crate::limits::{MERKLE_KEPT_BYTES, UNSYNCED_AGE_MAX};
use crate::partition::{PublishedCheckpoint, TreeError, TreeFault, TreeStatus};

/// Waits until the tree's status satisfies `is_so`. The harness fails a run that lasts a minute.
async fn wait_for_tree_status(
    partition: &Partition,
    is_so: impl Fn(&TreeStatus) -> bool,
) -> TreeStatus {
    loop {
        let changed = partition.shell.changed.listen();
        let status = partition.tree_status().unwrap();
        if is_so(&status) {
            return status;
        }
        changed.await;
    }
}

#[test]
fn after_calls_that_fail_the_tree_goes_on_and_until_then_nothing_false_is_said() {
    let host = Host::new(2);
    assert!(host.run_process(|bench, _| async move {
        let bench = provable(&bench, "here");
        let (partition, _) = bench.open().await;
        append_until(&bench, &partition, Durability::Synced, 4).await;
        published(&partition, 4).await.unwrap();
        partition.close().await;
    }));
    let rates =
        DiskFaults { read_error: 1_000_000, sync_error: 1_000_000, ..DiskFaults::default() };
    host.sim.set_disk_faults(host.node, rates);
    assert!(host.run_process(|bench, broken| async move {
        let bench = provable(&bench, "here");
        let is_failed = |status: &TreeStatus| matches!(status.fault, Some(TreeFault::Io(_)));
        broken.at("/tree");
        let (partition, _) = bench.open().await;
        let unread = wait_for_tree_status(&partition, is_failed).await;
        assert!(!unread.is_open, "the published checkpoint is not known yet");
        let early = partition.prove(Offset::ZERO, 4).await;
        assert!(matches!(early, Err(TreeError::Opening)), "{early:?}");
        broken.heal();
        let read =
            wait_for_tree_status(&partition, |status| status.is_open).await.published.unwrap();
        assert_eq!(read.checkpoint.end_offset, Offset::new(4));
        partition.prove(Offset::ZERO, 4).await.unwrap();

        broken.at("/tree");
        append_until(&bench, &partition, Durability::Synced, 6).await;
        let unwritten = wait_for_tree_status(&partition, is_failed).await;
        assert_eq!((unwritten.is_open, unwritten.published), (true, Some(read)));
        broken.heal();
        let is_grown = |status: &TreeStatus| status.published.is_some_and(|it| it != read);
        let grown = wait_for_tree_status(&partition, is_grown).await.published.unwrap().checkpoint;
        assert_eq!((grown.end_offset, grown.previous), (Offset::new(6), read.checkpoint.hash()));
        partition.close().await;
    }));
}

#[test]
fn a_checkpoint_whose_name_could_not_be_synced_is_not_told_before_it_is() {
    for seed in 0..16 {
        let host = Host::new(seed);
        let told: Rc<Cell<Option<PublishedCheckpoint>>> = Rc::default();
        assert!(host.run_process(|bench, broken| {
            let (bench, told) = (provable(&bench, "here"), Rc::clone(&told));
            async move {
                let (partition, _) = bench.open().await;
                append_until(&bench, &partition, Durability::Synced, 4).await;
                let before = published(&partition, 4).await.unwrap();
                broken.at("/partition-0");
                append_until(&bench, &partition, Durability::Synced, 5).await;
                wait_for_tree_status(&partition, |status| status.fault.is_some()).await;
                broken.heal();
                let is_newer =
                    |status: &TreeStatus| status.published.is_some_and(|it| it != before);
                told.set(wait_for_tree_status(&partition, is_newer).await.published);
                // The process ends without closing the partition.
            }
        }));
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let (bench, told) = (provable(&bench, "here"), Rc::clone(&told));
            async move {
                let (partition, _) = bench.open().await;
                let now = wait_for_tree_status(&partition, |status| status.is_open).await.published;
                assert_eq!(now, told.get(), "seed {seed}");
                partition.close().await;
            }
        }));
    }
}

#[test]
fn nothing_is_hashed_that_readers_see_and_a_power_cut_may_take() {
    let host = Host::new(2);
    let at_written = |bench: &PartitionFixture| {
        provable(bench, "here").with(|config| config.durability = Durability::Written)
    };
    let batch = || unsealed(0, 90_000, 1, None);
    assert!(host.run_process(|bench, _| {
        let bench = at_written(&bench);
        async move {
            let (partition, _) = bench.open().await;
            for end in [4, 8] {
                let hashed = partition.tree_status().unwrap().hashed;
                for _ in 0..4 {
                    bench.append(&partition, &batch(), Durability::Written).await.unwrap();
                }
                time::sleep(UNSYNCED_AGE_MAX / 2).await;
                let status = partition.tree_status().unwrap();
                assert_eq!(partition.watermarks().high, Offset::new(end), "readers see them");
                assert_eq!((status.hashed, status.lag_records), (hashed, 0));
                if end == 4 {
                    partition.flush(Durability::Synced).await.unwrap();
                    published(&partition, end).await.unwrap();
                }
            }
            // The process ends without closing the partition.
        }
    }));
    host.lose_power();
    assert!(host.run_process(|bench, _| {
        let bench = at_written(&bench);
        async move {
            let (partition, report) = bench.open().await;
            assert!(report.end.get() >= 4, "{report:?}");
            bench.append(&partition, &batch(), Durability::Synced).await.unwrap();
            let end = partition.watermarks().end;
            let now = published(&partition, end.get()).await.unwrap().checkpoint;
            let root = computed(&partition, end).await;
            assert_eq!(now.root, *root.node.hash.as_bytes());
            partition.close().await;
        }
    }));
}

#[test]
fn what_lags_further_than_the_tail_keeps_is_read_back() {
    // With an even seed, the simulation allows hashing on a thread.
    let host = Host::new(2);
    assert!(host.run_process(|bench, _| {
        let bench = provable(&bench, "here").with(|config| config.tail_bytes = 1 << 20);
        async move {
            let (partition, _) = bench.open().await;
            assert!(offload::has_spare_cpu());
            let turn = offload::turn().await;
            let (appended, share) = (110, (1 << 20) + MERKLE_KEPT_BYTES);
            append_large(&bench, &partition, 4 * appended).await;
            let bytes = appended * 240_000;
            let held = partition.stats().memory_bytes;
            assert!(bytes > share + (1 << 20), "it lags further");
            assert!(held <= share + (1 << 20), "{held} bytes are held");
            let waiting = partition.tree_status().unwrap();
            assert!(waiting.lag_records > 200, "all but the first waits: {waiting:?}");
            drop(turn);
            let checkpoint = published(&partition, 4 * appended).await.unwrap().checkpoint;
            let root = computed(&partition, checkpoint.end_offset).await;
            assert_eq!(checkpoint.root, *root.node.hash.as_bytes());
            let status = partition.tree_status().unwrap();
            let kept = status.memory_bytes;
            assert!(kept > MERKLE_KEPT_BYTES / 2, "{kept} bytes were still in memory");
            assert!(status.file_bytes > bytes - share - (1 << 20), "{status:?}");
            let held = partition.stats().memory_bytes;
            assert!(held <= 2 << 20, "{held} bytes are still held after hashing");
            partition.close().await;
        }
    }));
}

#[test]
fn a_power_cut_while_threads_hash_what_is_kept_or_read_back_changes_no_leaf() {
    for (call, is_short) in (0..60).flat_map(|call| [(call, false), (call, true)]) {
        let host = Host::new(2 * call);
        host.sim.crash_after_calls(host.node, 3 * call + 1, Crash::Power);
        let seen: Rc<RefCell<Vec<PublishedCheckpoint>>> = Rc::default();
        host.run_process(|bench, _| {
            let (bench, seen) = (provable(&bench, "here"), Rc::clone(&seen));
            async move {
                bench.set_memory_pressure(is_short);
                let (partition, _) = bench.open().await;
                for until in (8..=48).step_by(8) {
                    append_large(&bench, &partition, until).await;
                    let published = partition.tree_status().and_then(|status| status.published);
                    seen.borrow_mut().extend(published);
                }
                partition.close().await;
            }
        });
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let (bench, seen) = (provable(&bench, "here"), Rc::clone(&seen));
            async move {
                let (partition, report) = bench.open().await;
                assert_eq!(report.corrupt_ranges, vec![]);
                append_large(&bench, &partition, 52).await;
                let end = partition.watermarks().end;
                let now = published(&partition, end.get()).await.unwrap().checkpoint;
                let root = computed(&partition, end).await;
                assert_eq!(now.root, *root.node.hash.as_bytes(), "call {call}");
                for PublishedCheckpoint { checkpoint: before, .. } in seen.take() {
                    let old = partition.root_at(before.tree_size).await.unwrap();
                    assert_eq!(*old.node.hash.as_bytes(), before.root, "call {call}");
                }
                partition.close().await;
            }
        }));
    }
}

#[test]
fn a_checkpoint_that_was_seen_survives_a_power_cut_at_any_call() {
    let mut call = 0;
    loop {
        let host = Host::new(call);
        let seen: Rc<RefCell<Vec<PublishedCheckpoint>>> = Rc::default();
        host.sim.crash_after_calls(host.node, call + 1, Crash::Power);
        let survived = host.run_process(|bench, _| {
            let (bench, seen) = (provable(&bench, "here"), Rc::clone(&seen));
            async move {
                let (partition, _) = bench.open().await;
                for until in [2, 4, 6] {
                    append_until(&bench, &partition, Durability::Synced, until).await;
                    if let Ok(published) = published(&partition, until).await {
                        seen.borrow_mut().push(published);
                    }
                }
                partition.close().await;
            }
        });
        host.lose_power();
        assert!(host.run_process(|bench, _| {
            let (bench, seen) = (provable(&bench, "here"), Rc::clone(&seen));
            async move {
                let (partition, _) = bench.open().await;
                append_until(&bench, &partition, Durability::Synced, 8).await;
                let now = published(&partition, 8).await.unwrap().checkpoint;
                let root = computed(&partition, now.end_offset).await;
                assert_eq!(now.root, *root.node.hash.as_bytes());
                let status = partition.tree_status().unwrap();
                assert!(!status.was_rebuilt, "the nodes were there before the checkpoint");
                for PublishedCheckpoint { checkpoint: before, .. } in seen.take() {
                    assert!(before.time < now.time);
                    let old = partition.root_at(before.tree_size).await.unwrap();
                    assert_eq!(*old.node.hash.as_bytes(), before.root, "call {call}");
                    let proof = partition.prove_consistency(before.tree_size, now.tree_size).await;
                    assert_eq!(proof.unwrap().verify(&old, &root), Ok(()));
                }
                assert_eq!(
                    bench.read_all(&partition).await,
                    (0..8).map(record).collect::<Vec<_>>()
                );
                partition.close().await;
            }
        }));
        if survived {
            assert!(call > 30, "that many calls were cut: {call}");
            return;
        }
        call += 1;
    }
}
