//! Tests that scrubbing finds corruption in closed segments, logs it once, and reports it to readers.

use super::harness::{PartitionFixture, on_core};
use super::*;
use crate::rate_limit::BackgroundRateLimiter;
use crate::segment::segment_name;

const BATCH_BYTES: usize = 60_000;
const BATCHES: u64 = 40;

/// Returns an open partition of three segments with two records per batch. It has been reopened, so no read is served
/// from memory.
async fn filled(bench: &PartitionFixture) -> Partition {
    let (partition, _) = bench.open().await;
    for at in 0..BATCHES {
        let batch = unsealed(at, BATCH_BYTES, 2, None);
        bench.append(&partition, &batch, Durability::Synced).await.unwrap();
    }
    partition.close().await;
    bench.open().await.0
}

pub(super) async fn spoil(path: PathBuf, spoil: impl FnOnce(&Path) + Send + 'static) {
    pyralog_runtime::spawn_blocking(move || spoil(&path)).await.unwrap();
}

pub(super) fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn a_flipped_byte_of_a_closed_segment_is_found_with_its_offsets_and_is_new_once() {
    on_core(async |bench: PartitionFixture| {
        let (partition, pace) = (filled(&bench).await, BackgroundRateLimiter::new(1 << 40));
        let sound = partition.scrub(&pace).await.unwrap();
        assert!(sound.segments > 1 && sound.bytes > 1 << 20, "{sound:?}");
        assert!(sound.corrupt_ranges.is_empty() && sound.new_records == 0, "{sound:?}");
        assert_eq!(partition.stats().corrupt_records, 0);

        // Flip a byte in the body of the first batch, after the header block, the mark and the batch header.
        let path = bench.dir().join(segment_name(Offset::ZERO));
        spoil(path, |path| flip(path, 4096 + 64 + 128 + 1000)).await;
        let first = partition.scrub(&pace).await.unwrap();
        let [damage] = &first.corrupt_ranges[..] else { panic!("{first:?}") };
        assert_eq!(damage.offsets, Offset::ZERO..Offset::new(2));
        assert_eq!((first.segments, first.new_records), (sound.segments, 2));
        let read = partition.read(Offset::ZERO, 1 << 20).await;
        let Err(ReadError::Corrupt { offsets }) = read else { panic!("{read:?}") };
        assert_eq!(offsets, damage.offsets, "readers are told");
        assert!(
            partition.read(Offset::new(2), 1).await.is_ok(),
            "the records after the corruption are readable"
        );

        let again = partition.scrub(&pace).await.unwrap();
        assert_eq!((&again.corrupt_ranges, again.new_records), (&first.corrupt_ranges, 0));
        assert_eq!(partition.stats().corrupt_records, 2);
        partition.close().await;
        assert!(matches!(partition.scrub(&pace).await, Err(ReadError::Closed)));

        // After a clean close, opening the partition reads no closed segment, but still reports the corruption.
        let (partition, report) = bench.open().await;
        assert_eq!((report.clean, report.scanned_bytes, report.new_corrupt_ranges), (true, 0, 0));
        assert_eq!(report.corrupt_ranges, first.corrupt_ranges);
        assert_eq!(partition.damaged_ranges(), std::slice::from_ref(&damage.offsets));
        let again = partition.scrub(&pace).await.unwrap();
        assert_eq!((&again.corrupt_ranges, again.new_records), (&first.corrupt_ranges, 0));
        partition.close().await;
    });
}

#[test]
fn a_segment_whose_file_is_gone_is_damaged_as_a_whole_and_the_others_are_read() {
    on_core(async |bench: PartitionFixture| {
        let (partition, pace) = (filled(&bench).await, BackgroundRateLimiter::new(1 << 40));
        let sound = partition.scrub(&pace).await.unwrap();
        let path = bench.dir().join(segment_name(Offset::ZERO));
        spoil(path, |path| std::fs::remove_file(path).unwrap()).await;
        let found = partition.scrub(&pace).await.unwrap();
        assert_eq!((found.segments, found.new_records), (sound.segments - 1, 0));
        let [damage] = &found.corrupt_ranges[..] else { panic!("{found:?}") };
        assert_eq!((damage.segment, damage.offsets.start), (Offset::ZERO, Offset::ZERO));
        partition.close().await;
    });
}

/// Returns a mock replica that serves a snapshot of the partition's current records.
pub(super) async fn replica_of(partition: &Partition) -> Box<super::ReplicaReadFn> {
    let (marks, mut batches) = (partition.watermarks(), Vec::new());
    let mut next = marks.low;
    while next < marks.high {
        let read = partition.read(next, 1).await.unwrap();
        let bytes: Vec<u8> = read.slices.iter().flat_map(|slice| slice.to_vec()).collect();
        batches.push((read.next_offset, bytes));
        next = read.next_offset;
    }
    Box::new(move |from| {
        let found = batches.iter().find(|(end, _)| from < *end).map(|(_, batch)| batch.clone());
        Box::pin(async { found })
    })
}

#[test]
fn damaged_records_come_back_from_another_replica_and_lost_segments_too() {
    on_core(async |bench: PartitionFixture| {
        let (partition, pace) = (filled(&bench).await, BackgroundRateLimiter::new(1 << 40));
        let (others, content) = (replica_of(&partition).await, bench.read_all(&partition).await);
        let second = partition.shell.machine.borrow().closed()[1].base;
        let first = bench.dir().join(segment_name(Offset::ZERO));
        spoil(first.clone(), |path| flip(path, 4096 + 64 + 128 + 1000)).await;
        assert_eq!(partition.scrub(&pace).await.unwrap().new_records, 2);
        let nobody: Box<super::ReplicaReadFn> = Box::new(|_| Box::pin(async { None }));
        assert_eq!(partition.repair_from_replicas(&*nobody, &[], &pace).await.unwrap(), 0);
        assert_eq!(partition.stats().corrupt_records, 2, "no other replica responds");
        assert_eq!(partition.repair_from_replicas(&*others, &[], &pace).await.unwrap(), 2);
        assert_eq!(partition.damaged_ranges(), []);
        assert_eq!(bench.read_all(&partition).await, content);

        spoil(first, |path| std::fs::remove_file(path).unwrap()).await;
        let found = partition.scrub(&pace).await.unwrap().corrupt_ranges;
        partition.repair_from_replicas(&*others, &found, &pace).await.unwrap();
        assert_eq!(partition.scrub(&pace).await.unwrap().corrupt_ranges, []);
        partition.close().await;

        let second = bench.dir().join(segment_name(second));
        spoil(second, |path| std::fs::remove_file(path).unwrap()).await;
        let (partition, report) = bench.open().await;
        assert_eq!(report.corrupt_ranges.len(), 1);
        partition.repair_from_replicas(&*others, &[], &pace).await.unwrap();
        partition.close().await;
        let (partition, report) = bench.open().await;
        assert_eq!(report.corrupt_ranges, []);
        assert_eq!(bench.read_all(&partition).await, content);
        partition.close().await;
    });
}

#[test]
fn a_segment_is_healed_at_its_end_if_segments_are_shorter_by_now() {
    on_core(async |bench: PartitionFixture| {
        let (long, pace) =
            (bench.with(|config| config.segment_bytes *= 2), BackgroundRateLimiter::new(1 << 40));
        let partition = filled(&long).await;
        let others = replica_of(&partition).await;
        let end = partition.shell.machine.borrow().closed()[0].end_position.get();
        partition.close().await;
        let path = long.dir().join(segment_name(Offset::ZERO));
        spoil(path, move |path| flip(path, usize::try_from(end).unwrap() - 10_000)).await;
        let (partition, _) = long.with(|config| config.segment_bytes /= 2).open().await;
        assert_eq!(partition.scrub(&pace).await.unwrap().new_records, 2);
        assert_eq!(partition.repair_from_replicas(&*others, &[], &pace).await.unwrap(), 2);
        assert_eq!(partition.scrub(&pace).await.unwrap().corrupt_ranges, []);
        partition.close().await;
    });
}
