//! Tests of lending read buffers to another thread.

use pyralog_runtime::buffer::{in_use_bytes, lend};
use pyralog_runtime::channel::{Dropped, oneshot};

use super::*;
use crate::batch::{ArrowRows, Batch, BuilderConfig, Decoder, Record, RowsBuilder};

/// Builds a batch of 100 values, as a producer would.
fn rows() -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    for number in 0..100 {
        let (value, create_time) = ([number; 300], Timestamp::new(number.into()));
        builder
            .push(&Record { key: None, value: Some(&value), create_time, headers: &[] })
            .unwrap();
    }
    builder.finish(None).unwrap()
}

#[test]
fn arrow_columns_of_another_thread_lie_in_the_buffers_of_the_core() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        bench.append(&partition, &rows(), Durability::Synced).await.unwrap();
        partition.close().await;
        drop(partition);
        for is_from_file in [true, false] {
            let (partition, _) = bench.open().await;
            if !is_from_file {
                bench.append(&partition, &rows(), Durability::Synced).await.unwrap();
            }
            let before = in_use_bytes();
            let from = Offset::new(if is_from_file { 0 } else { 100 });
            let read = partition.read(from, 1).await.unwrap();
            assert_eq!((read.is_from_file, read.slices.len()), (is_from_file, 1));
            let place = read.slices[0].as_ptr_range();
            let place = place.start.addr()..place.end.addr();
            let (held, given_back) = oneshot::<()>();
            let bytes = lend(read.slices, held).remove(0);
            let columns = std::thread::spawn(move || {
                Batch::parse(&bytes).unwrap().verify().unwrap();
                let buffer = bytes.into();
                let rows = ArrowRows::open(&buffer, &mut Decoder::new()).unwrap();
                rows.to_record_batch().unwrap()
            });
            let columns = columns.join().unwrap();
            let values = columns.column(1).to_data();
            assert_eq!(values.len(), 100);
            assert_eq!(values.buffers()[1][..300], [0; 300]);
            for buffer in values.buffers() {
                assert!(place.contains(&buffer.as_ptr().addr()), "it was copied");
            }
            drop((values, columns));
            assert_eq!(given_back.await, Err(Dropped));
            assert_eq!(in_use_bytes(), before);
            partition.close().await;
        }
    });
}
