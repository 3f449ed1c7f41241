//! Tests which operations a replica allows as a leader, as a follower, and while it is idle.

use std::task::{Context, Waker};

use super::harness::{PartitionFixture, on_core};
use super::replica::{Leader, forget_checkpoint, held};
use super::simulated::{Host, at_level};
use super::tiering::{settle, tier_of};
use super::tree::provable;
use super::tree_replicas::stated;
use super::*;
use crate::batch::{BatchHeader, seal_after_gap};
use crate::manifest::EpochStart;
use crate::partition::{History, ReplicaError, TruncateError};
use crate::remote::memory::MemoryStore;
use crate::retention::{RetentionLimits, SegmentLifecycle};

#[test]
fn an_append_may_be_found_at_the_next_leader_if_this_one_closes_before_it_is_final() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        partition.lead(Epoch::new(2)).await.unwrap();
        let batch = unsealed(1, 100, 1, None);
        let (_, unanswered) = bench.submit(&partition, &batch, Durability::Synced);
        partition.close().await;
        assert_eq!(unanswered.await.unwrap(), Err(AppendError::NotLeader));
    });
}

#[test]
fn a_leader_acknowledges_committed_records_and_leads_an_epoch_once() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        partition.lead(Epoch::new(2)).await.unwrap();
        let batch = unsealed(1, 100, 1, None);
        let epoch = Epoch::new(2);
        for level in Durability::ALL {
            let (answer, answered) = bench.submit(&partition, &batch, level);
            assert_eq!(answer, ImmediateAppendResult::Pending);
            partition.flush(Durability::Synced).await.unwrap();
            let end = partition.watermarks().end;
            assert!(partition.committed() < end, "no other replica has the record");
            partition.commit(epoch, end).unwrap();
            assert_eq!(answered.await.unwrap().unwrap().next_offset, end);
            assert_eq!(partition.watermarks().high, end);
        }
        let (_, unanswered) = bench.submit(&partition, &batch, Durability::Synced);
        partition.seal(Epoch::new(4)).await.unwrap();
        assert_eq!(unanswered.await.unwrap(), Err(AppendError::NotLeader));
        let refused = bench.append(&partition, &batch, Durability::Memory).await;
        assert_eq!(refused, Err(AppendError::NotLeader));
        partition.close().await;
        let (partition, _) = bench.open().await;
        assert_eq!((partition.committed().get(), partition.watermarks().end.get()), (3, 4));
        assert_eq!(partition.history().rank(), (epoch, Offset::new(4)));
        for sealed in [2, 4] {
            let refused = partition.lead(Epoch::new(sealed)).await;
            assert!(
                matches!(refused, Err(ReplicaError::Epoch { current, .. }) if current.get() == 4)
            );
        }
        partition.lead(Epoch::new(5)).await.unwrap();
        partition.close().await;
    });
}

#[test]
fn a_leader_does_not_commit_records_that_it_never_received() {
    on_core(async |bench: PartitionFixture| {
        let leader = Leader::default().next(0, 5);
        let (partition, _) = bench.open().await;
        let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
        leader.send(&partition, 2).await;
        partition.commit(leader.epoch(), Offset::new(5)).unwrap();
        partition.lead(Epoch::new(2)).await.unwrap();
        let batch = unsealed(1, 100, 1, None);
        let (answer, _) = bench.submit(&partition, &batch, Durability::Synced);
        assert_eq!(answer, ImmediateAppendResult::Pending);
        partition.flush(Durability::Synced).await.unwrap();
        assert_eq!((partition.committed().get(), partition.watermarks().end.get()), (2, 3));
        partition.close().await;
    });
}

#[test]
fn a_retry_of_what_was_cut_is_new_and_of_what_stayed_is_none() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        partition.lead(Epoch::new(1)).await.unwrap();
        let batch = |at| unsealed(at, 100, 1, session(9, at));
        for at in 0..3 {
            let (answer, _) = bench.submit(&partition, &batch(at), Durability::Synced);
            assert_eq!(answer, ImmediateAppendResult::Pending);
        }
        let mut other = partition.history();
        other.end = Offset::new(1);
        other.epochs.push(EpochStart { epoch: Epoch::new(2), start: other.end });
        let partition = partition.follow(Epoch::new(2), &other).await.unwrap();
        partition.lead(Epoch::new(3)).await.unwrap();
        let (_, again) = bench.submit(&partition, &batch(1), Durability::Synced);
        partition.flush(Durability::Synced).await.unwrap();
        partition.commit(Epoch::new(3), Offset::new(2)).unwrap();
        let again = again.await.unwrap().unwrap();
        let before = batch(0);
        assert_eq!((again.base_offset.get(), again.duplicate), (1, false));
        let before = bench.append(&partition, &before, Durability::Synced).await.unwrap();
        assert_eq!((before.base_offset.get(), before.duplicate), (0, true));
        partition.close().await;
    });
}

#[test]
fn a_follower_takes_what_comes_next_from_its_leader_alone() {
    on_core(async |bench: PartitionFixture| {
        let leader = Leader::default().next(0, 5).next(5, 4);
        let (partition, _) = bench.open().await;
        let take = |partition: &Partition, offsets| {
            partition.append_replicated(leader.epoch(), &leader.bytes(offsets), Durability::Memory)
        };
        let early = take(&partition, 0..1);
        assert!(matches!(early, Err(ReplicaError::Epoch { .. })), "it follows nobody");
        let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
        let take = |offsets| take(&partition, offsets);
        assert_eq!(take(0..3).unwrap().get(), 3);
        assert_eq!(take(0..3).unwrap().get(), 3, "resending the same batches is not an error");
        for offsets in [2..5, 4..6] {
            let refused = take(offsets);
            assert!(
                matches!(refused, Err(ReplicaError::OffsetMismatch { expected }) if expected.get() == 3)
            );
        }
        let mut rotten = leader.bytes(3..4);
        rotten[5000] ^= 1;
        let refused = partition.append_replicated(leader.epoch(), &rotten, Durability::Memory);
        assert!(matches!(refused, Err(ReplicaError::Append(AppendError::Invalid(_)))));
        let refused = bench.append(&partition, &unsealed(1, 9, 1, None), Durability::Memory).await;
        assert_eq!(refused, Err(AppendError::NotLeader));

        let commit = |offset| partition.commit(leader.epoch(), Offset::new(offset)).unwrap();
        partition.flush(Durability::Synced).await.unwrap();
        commit(3);
        assert_eq!(partition.committed().get(), 0, "it has not all that the epoch began with");
        take(3..9).unwrap();
        commit(6);
        let other = leader.next(5, 1);
        let refused = partition.follow(other.epoch(), &other.history()).await;
        assert!(matches!(refused, Err(ReplicaError::LeaderMissingCommitted { .. })), "{refused:?}");
        let earlier = History { end: Offset::new(7), ..leader.history() };
        let partition = partition.follow(leader.epoch(), &earlier).await.unwrap();
        assert_eq!(partition.watermarks().end.get(), 9, "the leader has more than it had");
        partition.flush(Durability::Synced).await.unwrap();
        partition.wait_beyond(Offset::new(5), 1).await;
        assert_eq!(partition.read(Offset::new(5), 1 << 20).await.unwrap().next_offset.get(), 6);
        partition.close().await;

        let (partition, _) = bench.open().await;
        assert_eq!(partition.committed().get(), 6);
        let refused =
            partition.follow(Epoch::new(1), &Leader::default().next(0, 0).history()).await;
        assert!(matches!(refused, Err(ReplicaError::Epoch { .. })), "a lower epoch: {refused:?}");
        partition.close().await;
    });
}

#[test]
fn what_a_sealed_replica_says_that_it_has_survives_a_loss_of_power() {
    let host = Host::new(1);
    assert!(host.run_process(|bench, _| {
        let bench = at_level(Durability::Memory)(bench);
        async move {
            let leader = Leader::default().next(0, 3);
            let (partition, _) = bench.open().await;
            let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
            partition
                .append_replicated(leader.epoch(), &leader.bytes(0..3), Durability::Memory)
                .unwrap();
            partition.seal(leader.epoch()).await.unwrap();
            assert_eq!(partition.history().end.get(), 3);
        }
    }));
    host.lose_power();
    assert!(host.run_process(|bench, _| {
        let bench = at_level(Durability::Memory)(bench);
        async move { assert_eq!(bench.open().await.1.end.get(), 3) }
    }));
}

#[test]
fn a_follower_that_lags_may_lead_without_the_epoch_that_it_has_not_reached() {
    on_core(async |bench: PartitionFixture| {
        let leader = Leader::default().next(0, 5).next(5, 4);
        let (partition, _) = bench.open().await;
        let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
        leader.send(&partition, 3).await;
        partition.lead(Epoch::new(3)).await.unwrap();
        let epochs = partition.history().epochs;
        let epochs: Vec<_> = epochs.iter().map(|it| (it.epoch.get(), it.start.get())).collect();
        assert_eq!(epochs, [(1, 0), (3, 3)]);
        partition.close().await;
    });
}

#[test]
fn nothing_is_signed_uploaded_or_removed_before_it_is_committed() {
    on_core(async |bench: PartitionFixture| {
        let store = MemoryStore::new();
        let leader = Leader::default().next(0, 35);
        let mut bench = provable(&bench, "here");
        bench = bench.with(|config| {
            config.tiering.is_enabled = true;
            config.lifecycle = SegmentLifecycle {
                retention: RetentionLimits { age: None, bytes: Some(1) },
                ..config.lifecycle
            };
        });
        let (partition, _) = bench.open_in(&tier_of(&store)).await;
        let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
        leader.send(&partition, leader.end()).await;
        let final_until = Offset::new(15);
        partition.commit(leader.epoch(), final_until).unwrap();
        let stated = stated(&partition, final_until, leader.epoch()).await;
        partition.keep_checkpoint(leader.epoch(), &stated).await.unwrap();
        settle(&partition).await.unwrap();
        partition.apply_retention(Timestamp::new(time::unix_us())).await.unwrap();
        let signed = partition.proven_until().unwrap();
        assert_eq!((signed, partition.watermarks().high), (final_until, final_until));
        let stored = partition.shell.files.as_ref().unwrap().manifest.get().remote.last().copied();
        assert!(partition.watermarks().low <= final_until);
        assert!(stored.is_none_or(|stored| stored.end <= final_until), "{stored:?}");
        let refused = partition.truncate_before(Offset::new(16)).await;
        assert!(matches!(refused, Err(TruncateError::OutOfRange { .. })));
        partition.close().await;
    });
}

#[test]
fn a_partition_with_replicas_waits_for_its_role_from_the_start() {
    on_core(async |bench: PartitionFixture| {
        let batch = unsealed(1, 100, 1, None);
        let with_replicas = bench.with(|config| config.is_replica = true);
        for records in [0, 2] {
            let (partition, _) = with_replicas.open().await;
            let refused = bench.append(&partition, &batch, Durability::Synced).await;
            assert_eq!(refused, Err(AppendError::NotLeader));
            assert_eq!(
                partition.committed().get(),
                records,
                "records from before replication count as committed"
            );
            partition.seal(Epoch::ZERO).await.unwrap();
            let is_told = file::exists(with_replicas.dir().join(MANIFEST_NAME)).await.unwrap();
            assert!(
                !is_told,
                "no manifest is needed while the configuration implies the replica's state"
            );
            partition.close().await;
            if records == 0 {
                let mut alone = with_replicas.clone();
                alone.set(|config| config.is_replica = false);
                let (partition, _) = alone.open().await;
                for _ in 0..2 {
                    bench.append(&partition, &batch, Durability::Synced).await.unwrap();
                }
                partition.close().await;
            }
        }
        let (partition, _) = with_replicas.open().await;
        assert!(matches!(partition.lead(Epoch::ZERO).await, Err(ReplicaError::Epoch { .. })));
        partition.lead(Epoch::new(1)).await.unwrap();
        partition.close().await;
    });
}

#[test]
fn a_leader_learns_which_level_its_appends_wait_for() {
    on_core(async |bench: PartitionFixture| {
        let bench = bench.with(|config| config.durability = Durability::Written);
        let (partition, _) = bench.open().await;
        let epoch = Epoch::new(1);
        partition.lead(epoch).await.unwrap();
        for (level, wanted) in [
            (Durability::Memory, Durability::Written),
            (Durability::Written, Durability::Written),
            (Durability::Synced, Durability::Synced),
        ] {
            assert_eq!(partition.level_wanted(), Durability::Written);
            let batch = unsealed(1, 100, 1, session(1, partition.watermarks().end.get()));
            let (first, answered) = bench.submit(&partition, &batch, level);
            let (again, answered_again) = bench.submit(&partition, &batch, level);
            assert_eq!(
                (first, again),
                (ImmediateAppendResult::Pending, ImmediateAppendResult::Pending)
            );
            assert_eq!(partition.level_wanted(), wanted);
            let end = partition.watermarks().end;
            assert_eq!(partition.wait_for_durability(end, wanted).await.unwrap(), end);
            partition.commit(epoch, end).unwrap();
            answered.await.unwrap().unwrap();
            answered_again.await.unwrap().unwrap();
        }
        partition.close().await;
    });
}

#[test]
fn after_a_crash_a_replica_below_synced_lacks_records_until_it_has_what_its_leader_had() {
    for level in [Durability::Written, Durability::Synced] {
        let host = Host::new(1);
        let leader = Rc::new(Leader::default().next(0, 6));
        for (life, has_all) in [true, level == Durability::Synced, true].into_iter().enumerate() {
            assert!(host.run_process(|bench, _| {
                let bench = at_level(level)(bench);
                let leader = Rc::clone(&leader);
                async move {
                    let (partition, _) = bench.open().await;
                    assert_eq!(
                        partition.has_all_acknowledged_records(),
                        has_all,
                        "life {life} at {level}"
                    );
                    let partition =
                        partition.follow(leader.epoch(), &leader.history()).await.unwrap();
                    assert_eq!(partition.has_all_acknowledged_records(), has_all);
                    let all = leader.bytes(0..leader.end());
                    let end = partition.append_replicated(leader.epoch(), &all, level).unwrap();
                    assert_eq!(partition.wait_for_durability(end, level).await.unwrap(), end);
                    assert!(partition.has_all_acknowledged_records());
                    if life == 1 {
                        partition.close().await;
                    }
                }
            }));
            host.lose_power();
        }
    }
}

#[test]
fn a_follower_removes_what_its_leader_removed_and_nothing_else() {
    on_core(async |bench: PartitionFixture| {
        let bench = bench.in_subdirectory("removes", |config| {
            config.lifecycle.retention = RetentionLimits { age: None, bytes: Some(1) };
        });
        let leader = Leader::default().next(0, 35);
        let (partition, _) = bench.open().await;
        let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
        leader.send(&partition, leader.end()).await;
        partition.commit(leader.epoch(), Offset::new(20)).unwrap();
        let now = Timestamp::new(time::unix_us());
        assert_eq!(partition.apply_retention(now).await.unwrap(), 0);
        let low = async |low| partition.follow_low(leader.epoch(), Offset::new(low)).await.unwrap();
        assert_eq!((low(10).await.get(), low(5).await.get(), low(30).await.get()), (10, 10, 20));
        let refused = partition.follow_low(Epoch::new(9), Offset::new(20)).await;
        assert!(matches!(refused, Err(ReplicaError::Epoch { .. })));
        partition.close().await;
    });
}

#[test]
fn a_follower_may_have_records_that_its_leader_has_compacted_away() {
    on_core(async |bench: PartitionFixture| {
        let mut leader = Leader::default().next(0, 8);
        let (partition, _) = bench.open().await;
        let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
        leader.send(&partition, 5).await;
        // Compaction on the leader has removed offsets 2 to 6.
        let last = leader.batches[7].clone();
        let owner = BatchHeader::parse(&last).unwrap().owner;
        let mut behind_gap = last.clone();
        seal_after_gap(&mut behind_gap, owner, 5);
        let end =
            partition.append_replicated(leader.epoch(), &behind_gap, Durability::Synced).unwrap();
        partition.flush(Durability::Synced).await.unwrap();
        assert_eq!(end.get(), 8);
        let rest = leader.batches.split_off(5);
        seal_after_gap(&mut behind_gap, owner, 2);
        leader.batches.push(behind_gap);
        let expected = leader.batches.concat();
        assert_eq!((held(&partition).await, rest.len()), (expected.clone(), 3));
        partition.close().await;
        forget_checkpoint(&bench).await;
        let (partition, report) = bench.open().await;
        assert_eq!((report.end.get(), report.corrupt_ranges), (8, vec![]));
        assert_eq!(held(&partition).await, expected);
        partition.close().await;
    });
}

#[test]
fn a_replica_that_lacks_records_does_so_after_an_orderly_restart_too() {
    let host = Host::new(1);
    let leader = Rc::new(Leader::default().next(0, 6));
    for (life, has_all) in [true, false, false].into_iter().enumerate() {
        assert!(host.run_process(|bench, _| {
            let bench = at_level(Durability::Written)(bench);
            let leader = Rc::clone(&leader);
            async move {
                let (partition, _) = bench.open().await;
                assert_eq!(partition.has_all_acknowledged_records(), has_all, "life {life}");
                if life == 0 {
                    let partition =
                        partition.follow(leader.epoch(), &leader.history()).await.unwrap();
                    leader.send(&partition, leader.end()).await;
                } else {
                    partition.close().await;
                }
            }
        }));
        if life == 0 {
            host.lose_power();
        }
    }
}

#[test]
fn a_role_change_respects_the_seal_of_a_dropped_call() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        let mut sealing = Box::pin(partition.seal(Epoch::new(5)));
        assert!(sealing.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(sealing);
        let refused = partition.lead(Epoch::new(4)).await;
        assert!(matches!(refused, Err(ReplicaError::Epoch { current, .. }) if current.get() == 5));
        partition.close().await;
    });
}

#[test]
fn a_follower_rejects_an_invalid_epoch_history() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        let began =
            |epoch, start| EpochStart { epoch: Epoch::new(epoch), start: Offset::new(start) };
        for epochs in [
            vec![began(3, 0), began(2, 0)],
            vec![began(1, 5), began(2, 0)],
            vec![began(1, 0)],
            vec![],
        ] {
            let history = History { epochs, ..partition.history() };
            let refused = partition.follow(Epoch::new(2), &history).await;
            assert!(matches!(refused, Err(ReplicaError::InvalidHistory)), "{history:?}");
        }
        partition.close().await;
    });
}
