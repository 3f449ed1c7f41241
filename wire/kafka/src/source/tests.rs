//! Tests with batches encoded by the `kafka-protocol` crate, covering everything that a Kafka partition may contain.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record as Theirs, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use super::*;

fn record(offset: i64, producer_id: i64, value: &'static str) -> Theirs {
    Theirs {
        transactional: producer_id >= 0,
        control: value == "end",
        delete_horizon: false,
        partition_leader_epoch: 0,
        producer_id,
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: i32::try_from(offset).unwrap(),
        timestamp: 1_700_000_000_000 + offset,
        key: Some(Bytes::from_static(b"\0\0\0\0")),
        value: Some(Bytes::from_static(value.as_bytes())),
        headers: [(StrBytes::from_static_str("a"), None)].into_iter().collect(),
    }
}

#[test]
fn records_of_committed_transactions_are_found_at_their_offsets() {
    let batches = [
        record(10, -1, "plain"),
        record(12, 1, "aborted"),
        record(13, 2, "committed"),
        record(15, 1, "aborted"),
        record(16, 1, "end"),
        record(17, 1, "committed"),
        record(18, 2, "end"),
    ];
    let mut records = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    for record in &batches {
        RecordBatchEncoder::encode(&mut records, [record], &options).unwrap();
    }
    records.truncate(records.len() - 1); // The truncated last batch must be fetched again.
    let fetched = Fetched {
        topic: "t".to_owned(),
        partition: 0,
        stable: Offset::new(19),
        high: Offset::new(19),
        aborted: vec![AbortedTransaction { producer_id: 1, first_offset: 12 }],
        records: records.freeze(),
    };
    let mut found = Vec::new();
    let next = fetched.each(Offset::new(11), |(offset, _, record)| {
        let record = record.unwrap();
        let time = 1_700_000_000_000_000 + offset.get().cast_signed() * 1000;
        assert_eq!((record.create_time.get(), record.headers), (time, &[("a", None)][..]));
        found.push((offset.get(), record.value.unwrap().to_vec()));
        Ok::<_, SourceError>(())
    });
    assert_eq!(next.unwrap().get(), 18);
    assert_eq!(found, [(13, b"committed".to_vec()), (17, b"committed".to_vec())]);
}
