//! Tests of batches with explicit offsets, as sent by mirrors of other logs.

use super::harness::{PartitionFixture, on_core};
use super::*;
use crate::batch::{Codec, MirrorBatchBuilder, Record};

/// Builds batches with records at these offsets, for a log that ends at `end`.
fn placed(end: u64, offsets: &[u64], until: u64) -> Vec<u8> {
    let (mut placer, mut batches) = (MirrorBatchBuilder::new(end.into()), Vec::new());
    for offset in offsets {
        let value = offset.to_le_bytes();
        let record = Record { value: Some(&value), ..Record::default() };
        placer.push((*offset).into(), &record, Codec::None, &mut batches).unwrap();
    }
    placer.finish(until.into(), &mut batches);
    batches
}

#[test]
fn batches_that_name_their_offsets_get_them_once_and_in_order() {
    on_core(async |bench: PartitionFixture| {
        let (mut partition, _) = bench.open().await;
        let first = placed(0, &[7, 9, 3_000_000], 3_000_010);
        let second = placed(3_000_010, &[3_000_010, 3_000_011], 0);
        for round in 0..2 {
            for (batches, end) in [(&first, 3_000_010), (&second, 3_000_012)] {
                let appended = bench.append(&partition, batches, Durability::Synced).await.unwrap();
                assert_eq!((appended.next_offset.get(), appended.duplicate), (end, round > 0));
            }
            partition.close().await;
            partition = bench.open().await.0;
            assert_eq!(partition.watermarks().high.get(), 3_000_012);
        }
        let expected = Offset::new(3_000_012);
        for wrong in
            [placed(3_000_013, &[3_000_013], 0), placed(3_000_011, &[3_000_011, 3_000_012], 0)]
        {
            let refused = bench.append(&partition, &wrong, Durability::Synced).await;
            assert_eq!(refused, Err(AppendError::OffsetMismatch { expected }));
        }
        let next = bench.append(&partition, &unsealed(1, 10, 1, None), Durability::Synced).await;
        assert_eq!(
            next.unwrap().base_offset,
            expected,
            "ordinary appends continue after the mirrored batches"
        );
        partition.close().await;
    });
}
