//! Tests that a corrupt local segment is read from the object store, if the store has a copy.

use super::harness::{PartitionFixture, on_core};
use super::simulated::append_until;
use super::tiering::{RECORDS, check, settle, tier_of, tiered};
use super::*;
use crate::rate_limit::BackgroundRateLimiter;
use crate::remote::Operation;
use crate::remote::memory::{CallBehaviour, MemoryStore};
use crate::segment::segment_name;

/// The fault that is injected into the file of the first segment.
#[derive(Clone, Copy, Debug)]
enum SegmentFault {
    /// One byte of the first batch is changed.
    Flip,
    /// The file is deleted.
    Lose,
}

async fn inject_segment_fault(path: PathBuf, blow: SegmentFault) {
    let struck = pyralog_runtime::spawn_blocking(move || match blow {
        SegmentFault::Flip => {
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[4096 + 64 + 128 + 300] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        }
        SegmentFault::Lose => std::fs::remove_file(&path).unwrap(),
    });
    struck.await.unwrap();
}

/// Returns a partition without a tail whose closed segments are both on disk and in the object store.
async fn stored(bench: &PartitionFixture, store: &MemoryStore) -> Partition {
    let (partition, _) = bench.open_in(&tier_of(store)).await;
    append_until(bench, &partition, Durability::Synced, RECORDS).await;
    settle(&partition).await.unwrap();
    let held = partition.tier_use();
    assert!(held.segments > 1 && held.remote_only == 0, "{held:?}");
    partition
}

#[test]
fn a_local_file_that_rots_gives_way_to_the_object_of_the_store() {
    on_core(async |bench: PartitionFixture| {
        for (blow, scrubs) in [
            (SegmentFault::Flip, false),
            (SegmentFault::Flip, true),
            (SegmentFault::Lose, false),
            (SegmentFault::Lose, true),
        ] {
            let bench = tiered(&bench.in_subdirectory(&format!("{blow:?}-{scrubs}"), |_| ()), 0);
            let store = MemoryStore::new();
            let partition = stored(&bench, &store).await;
            let path = bench.dir().join(segment_name(Offset::ZERO));
            inject_segment_fault(path.clone(), blow).await;
            // Close the readers' handle, because a deleted file stays readable while it is open.
            partition.shell.files.as_ref().unwrap().readers.forget(Offset::ZERO);
            if scrubs {
                let found = partition.scrub(&BackgroundRateLimiter::new(1 << 40)).await.unwrap();
                assert_eq!(found.corrupt_ranges.len(), 1, "{blow:?}: it is told");
            }
            check(&bench, &partition).await;
            assert_eq!(partition.tier_use().remote_only, 1, "{blow:?}");
            assert_eq!(partition.damaged_ranges(), vec![]);
            assert!(!file::exists(&path).await.unwrap());
            partition.close().await;
            let (partition, report) = bench.open_in(&tier_of(&store)).await;
            assert_eq!(report.corrupt_ranges, vec![], "{blow:?}");
            check(&bench, &partition).await;
            partition.close().await;
        }
    });
}

#[test]
fn damage_that_was_read_ahead_is_none_once_the_store_has_taken_the_place_of_the_file() {
    on_core(async |bench: PartitionFixture| {
        let (bench, store) = (tiered(&bench, 0), MemoryStore::new());
        let partition = stored(&bench, &store).await;
        let third = partition.read(Offset::new(2), 1).await.unwrap().slices[0].to_vec();
        let path = bench.dir().join(segment_name(Offset::ZERO));
        let struck = pyralog_runtime::spawn_blocking(move || {
            let mut bytes = std::fs::read(&path).unwrap();
            let at = bytes.windows(128).position(|header| header == &third[..128]).unwrap();
            bytes[at + 128 + 300] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        });
        struck.await.unwrap();
        partition.fetch(Offset::ZERO, 1).await.unwrap();
        // This fetch reads the third batch ahead. Another reader then finds the corruption and triggers the repair.
        partition.fetch(Offset::new(1), 1).await.unwrap();
        partition.read(Offset::new(2), 1).await.unwrap();
        assert_eq!(partition.tier_use().remote_only, 1);
        let fetched = partition.fetch(Offset::new(2), 1).await.unwrap();
        assert!(!fetched.is_ahead);
        check(&bench, &partition).await;
        assert_eq!(partition.damaged_ranges(), vec![]);
        partition.close().await;
    });
}

#[test]
fn a_local_file_that_rots_stays_while_the_store_does_not_have_it() {
    on_core(async |bench: PartitionFixture| {
        let (bench, store) = (tiered(&bench, 0), MemoryStore::new());
        let partition = stored(&bench, &store).await;
        let path = bench.dir().join(segment_name(Offset::ZERO));
        inject_segment_fault(path.clone(), SegmentFault::Flip).await;
        // Simulate a bucket that was emptied externally.
        store.set_faults(|_, operation, _| match operation {
            Operation::Length => CallBehaviour::WrongResult,
            _ => CallBehaviour::Done,
        });
        let read = partition.read(Offset::ZERO, 1).await;
        let Err(ReadError::Corrupt { offsets }) = read else { panic!("{read:?}") };
        assert!(
            file::exists(&path).await.unwrap(),
            "the file is the only copy of its intact records"
        );
        assert!(partition.read(offsets.end, 1).await.is_ok());
        // The next tiering round repairs the recorded corruption, so it is not reported after a restart either.
        store.clear_injected_faults();
        partition.tier(&BackgroundRateLimiter::new(1 << 40)).await.unwrap();
        assert_eq!(partition.damaged_ranges(), vec![]);
        check(&bench, &partition).await;
        partition.close().await;
    });
}
