//! Tests that a recovery with a full scan finds corruption below the checkpoint, and loses no state.

use super::*;
use crate::recovery::RecoveryExtent;
use crate::segment::segment_name;

const BATCH_BYTES: usize = 60_000;
const BATCHES: u64 = 40;

/// Creates and closes a partition of three segments. Its first five batches belong to a producer session.
async fn closed(bench: &PartitionFixture) {
    let (partition, _) = bench.open().await;
    for at in 0..BATCHES {
        let session = if at < 5 { session(9, at * 2) } else { None };
        let batch = unsealed(at, BATCH_BYTES, 2, session);
        bench.append(&partition, &batch, Durability::Synced).await.unwrap();
    }
    partition.close().await;
}

async fn flip(path: PathBuf, at: usize) {
    let spoil = move || {
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[at] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    };
    pyralog_runtime::spawn_blocking(spoil).await.unwrap();
}

#[test]
fn a_full_recovery_finds_corruption_in_checkpointed_segments() {
    on_core(async |bench: PartitionFixture| {
        let bench = bench.with(|_| {});
        closed(&bench).await;
        // Flip a byte in the body of the first batch, after the header block, the mark and the batch header.
        flip(bench.dir().join(segment_name(Offset::ZERO)), 4096 + 64 + 128 + 1000).await;
        let (partition, report) = bench.open().await;
        assert!(report.clean && report.corrupt_ranges.is_empty(), "a start trusts the checkpoint");
        assert!(report.segments > 2, "{report:?}");
        partition.close().await;

        let everything = bench.with(|config| config.extent = RecoveryExtent::Everything);
        let (partition, report) = everything.open().await;
        let [damage] = &report.corrupt_ranges[..] else { panic!("{report:?}") };
        assert_eq!(damage.offsets, Offset::ZERO..Offset::new(2));
        assert_eq!((report.new_corrupt_ranges, report.end), (1, Offset::new(2 * BATCHES)));
        let read = partition.read(Offset::ZERO, 1 << 20).await;
        assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{read:?}");
        let positions = (damage.positions.start, damage.positions.end);
        let copy = format!("quarantine/{:020}-{}-{}.bin", 0, positions.0, positions.1);
        assert!(std::fs::exists(bench.dir().join(copy)).unwrap());
        let batch = unsealed(4, BATCH_BYTES, 2, session(9, 8));
        let repeat = bench.append(&partition, &batch, Durability::Synced).await.unwrap();
        assert!(repeat.duplicate, "sessions are kept");
        partition.close().await;

        let (partition, report) = everything.open().await;
        assert_eq!(
            (report.corrupt_ranges.len(), report.new_corrupt_ranges),
            (1, 0),
            "it is not found twice"
        );
        partition.close().await;
    });
}

#[test]
fn a_full_recovery_does_not_change_intact_data() {
    on_core(async |bench: PartitionFixture| {
        let bench = bench.with(|_| {});
        closed(&bench).await;
        let (partition, _) = bench.open().await;
        let before = bench.read_all(&partition).await;
        partition.close().await;
        let everything = bench.with(|config| config.extent = RecoveryExtent::Everything);
        let (partition, report) = everything.open().await;
        assert_eq!((report.corrupt_ranges.len(), report.truncation), (0, None));
        assert!(report.scanned_bytes > BATCHES * BATCH_BYTES as u64);
        assert!(report.rewritten_bytes <= 4096, "of what is promised nothing is written again");
        assert_eq!(bench.read_all(&partition).await, before);
        partition.close().await;
        let (partition, report) = bench.open().await;
        assert!(report.clean);
        partition.close().await;
    });
}
