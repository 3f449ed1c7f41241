//! Round-trip tests: records encoded by the `kafka-protocol` crate are stored in Pyralog batches and read back
//! unchanged.

use std::io::Write;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record as Theirs, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions,
    TimestampType,
};
use pyralog_formats::batch::kafka::{BadRecords, ConversionCompression, Producer, to_columns};
use pyralog_formats::batch::{ArrowRows, Buffer, Codec, Owner, Session, reflag, seal};
use pyralog_formats::ids::Offset;
use pyralog_formats::limits::{BATCH_BYTES_MAX, KAFKA_RECORDS_BYTES_MAX};
use quickcheck::{Arbitrary, Gen, QuickCheck};

use super::*;

fn record(number: i64, producer_id: i64) -> Theirs {
    Theirs {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 0,
        producer_id,
        producer_epoch: if producer_id < 0 { -1 } else { 3 },
        timestamp_type: TimestampType::Creation,
        offset: number,
        // Without a producer the first sequence number is -1, and the library requires the numbers to increase.
        sequence: i32::try_from(number).unwrap() + if producer_id < 0 { -1 } else { 70 },
        timestamp: 1_700_000_000_000 + number * 7,
        key: (number % 3 > 0).then(|| Bytes::from(format!("key {number}"))),
        value: (number % 5 > 0).then(|| Bytes::from("v".repeat(usize::try_from(number).unwrap()))),
        headers: (0..number % 4)
            .map(|header| {
                let value = (header > 0).then(|| Bytes::from_static(b"x"));
                (StrBytes::from_string(format!("ü{header}")), value)
            })
            .collect(),
    }
}

fn encode(records: &[Theirs]) -> Vec<u8> {
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let mut bytes = bytes::BytesMut::new();
    RecordBatchEncoder::encode(&mut bytes, records, &options).unwrap();
    bytes.to_vec()
}

/// Seals batches as a partition does, starting at the offset `next`.
fn append(batches: &mut [u8], mut next: u64) {
    let mut rest = batches;
    while !rest.is_empty() {
        let header = *Batch::split_first(rest).unwrap().0.verify_unsealed().unwrap().header();
        seal(rest, Owner { base_offset: Offset::new(next), ..Owner::default() });
        next += u64::from(header.record_count);
        rest = &mut rest[header.total_len()..];
    }
}

/// Converts a producer's Kafka batch to the bytes that are appended to the log.
fn keep(bytes: &[u8]) -> Result<Vec<u8>, BadRecords> {
    let batch = KafkaBatch::parse(bytes)?;
    let session = |it: Producer| Session {
        first_sequence: it.first_sequence.unsigned_abs().into(),
        ..pyralog_groups::producer_id::Owner::User("").session(it.id, it.epoch)
    };
    batch.keep(batch.producer().map(session))
}

fn read(ours: &[u8]) -> Bytes {
    to_kafka_batches(&ours.to_vec().into(), usize::MAX, super::TimestampType::Create)
        .unwrap()
        .0
        .joined()
}

#[test]
fn batches_come_back_as_they_came_and_their_columns_say_the_same() {
    for (codec, count) in [(0, 1), (0, 300), (1, 300), (2, 300), (3, 300), (4, 300)] {
        let sent: Vec<_> = (0..count).map(|number| record(number, -1)).collect();
        let mut bytes = encode(&sent);
        let records = bytes.split_off(HEADER_BYTES);
        bytes.extend(compress(codec, &records));
        bytes[ATTRIBUTES_AT + 1] = codec;
        sign(&mut bytes);
        let mut ours = keep(&bytes).unwrap();
        append(&mut ours, 1000);
        assert_eq!(read(&ours), [&1000_i64.to_be_bytes(), &bytes[8..]].concat());

        // Read the batch in the same way as a program that opens the segment file directly.
        let rows = ArrowRows::open(&Buffer::from_slice_ref(&ours), &mut Decoder::new()).unwrap();
        let values = rows.rows().iter().map(|row| row.value);
        assert!(values.eq(sent.iter().map(|it| it.value.as_deref())));

        let columns =
            to_columns(&Batch::parse(&ours).unwrap(), ConversionCompression::AsBefore).unwrap();
        let header = *Batch::parse(&columns).unwrap().verify().unwrap().header();
        assert_eq!(header.codec == Codec::None, codec == 0);
        let found = RecordBatchDecoder::decode(&mut read(&columns)).unwrap().records;
        assert_eq!(found.len(), sent.len());
        for (found, sent) in found.iter().zip(&sent) {
            assert_eq!(found.offset, 1000 + sent.offset);
            assert_eq!((&found.key, &found.value), (&sent.key, &sent.value));
            assert_eq!((&found.headers, found.timestamp), (&sent.headers, sent.timestamp));
        }
    }
}

#[test]
fn records_that_name_other_offsets_get_those_that_follow_each_other() {
    let mut ours = keep(&encode(
        &[record(0, -1), record(7, -1)]
            .map(|it| Theirs { sequence: i32::try_from(it.offset).unwrap() - 1, ..it }),
    ))
    .unwrap();
    append(&mut ours, 10);
    let found = RecordBatchDecoder::decode(&mut read(&ours)).unwrap().records;
    assert_eq!(found.iter().map(|it| it.offset).collect::<Vec<_>>(), [10, 11]);
}

#[test]
fn readers_get_nothing_of_an_aborted_batch() {
    let mut ours = keep(&encode(&[record(0, 9), record(1, 9)])).unwrap();
    reflag(&mut ours, Flags::CONTROL).unwrap();
    append(&mut ours, 10);
    let found = RecordBatchDecoder::decode(&mut read(&ours)).unwrap().records;
    let found: Vec<_> = found.iter().map(|it| (it.offset, it.control)).collect();
    assert_eq!(found, [(11, true)], "clients continue after the marker");
}

#[test]
fn times_that_are_far_apart_take_a_second_batch_of_the_same_producer() {
    let mut sent: Vec<_> = (0..4).map(|number| record(number, 9)).collect();
    sent[2].timestamp += 1000 * 3600 * 24;
    sent[3].timestamp += 1000 * 3600 * 24;
    let bytes = encode(&sent);
    let producer = KafkaBatch::parse(&bytes).unwrap().producer();
    assert_eq!(producer, Some(Producer { id: 9, epoch: 3, first_sequence: 70 }));
    let ours = keep(&bytes).unwrap();
    let sessions = Items::new(&ours).batches().map(|batch| {
        let header = *batch.unwrap().header();
        (header.session.unwrap().first_sequence, header.record_count)
    });
    assert_eq!(sessions.collect::<Vec<_>>(), [(70, 2), (72, 2)]);
}

#[test]
fn what_changed_on_the_way_is_refused() {
    let sound = encode(&[record(1, -1), record(2, -1)]);
    for at in ATTRIBUTES_AT..sound.len() {
        let mut changed = sound.clone();
        changed[at] ^= 4;
        assert!(matches!(keep(&changed), Err(BadRecords::Corrupt(_))), "{at}");
    }
    for len in 0..sound.len() {
        assert!(keep(&sound[..len]).is_err(), "{len}");
    }
    let old = [&sound[..16], &[1], &sound[17..]].concat();
    assert!(matches!(keep(&old), Err(BadRecords::OldFormat)));
}

/// Compresses records as Kafka clients do.
fn compress(codec: u8, records: &[u8]) -> Vec<u8> {
    match codec {
        0 => records.to_vec(),
        1 => {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(records).unwrap();
            gzip.finish().unwrap()
        }
        2 => snap::raw::Encoder::new().compress_vec(records).unwrap(),
        3 => {
            let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
            lz4.write_all(records).unwrap();
            lz4.finish().unwrap()
        }
        _ => zstd::encode_all(records, 1).unwrap(),
    }
}

/// Builds a batch of compressed records with a correct length and checksum in its header.
fn batch(codec: u8, count: i32, records: &[u8]) -> Vec<u8> {
    let mut batch = encode(&[record(1, -1)]);
    batch.truncate(HEADER_BYTES);
    batch.extend(records);
    batch[ATTRIBUTES_AT + 1] = codec;
    batch[23..27].copy_from_slice(&count.wrapping_sub(1).to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    sign(&mut batch);
    batch
}

fn sign(batch: &mut [u8]) {
    let len = i32::try_from(batch.len() - PREFIX_BYTES).unwrap();
    batch[8..12].copy_from_slice(&len.to_be_bytes());
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
}

#[test]
fn whatever_is_taken_can_be_read_over_both_protocols() {
    /// A batch whose records may have been corrupted before or after compression.
    #[derive(Clone, Debug)]
    struct Forged(Vec<u8>);

    impl Arbitrary for Forged {
        fn arbitrary(source: &mut Gen) -> Self {
            fn change(bytes: &mut Vec<u8>, source: &mut Gen) {
                let place = usize::arbitrary(source) % (bytes.len() + 1);
                match u8::arbitrary(source) {
                    0..80 if place < bytes.len() => bytes[place] = u8::arbitrary(source),
                    80..100 => bytes.truncate(place),
                    100..120 => drop(bytes.splice(place..place, Vec::<u8>::arbitrary(source))),
                    _ => {}
                }
            }
            let count = *source.choose(&[1, 2, 5]).unwrap();
            let sent: Vec<_> = (0..count).map(|number| record(number, -1)).collect();
            let mut records = encode(&sent)[HEADER_BYTES..].to_vec();
            change(&mut records, source);
            let codec = *source.choose(&[0_u8, 1, 2, 3, 4]).unwrap();
            let mut records = compress(codec, &records);
            change(&mut records, source);
            let count = i32::try_from(count).unwrap();
            let count = *source.choose(&[count, count, count, count, -1, 0, i32::MAX]).unwrap();
            let mut batch = batch(codec, count, &records);
            if bool::arbitrary(source) {
                // Corrupts the timestamps, producer or counters, but not the codec.
                let place = 23 + usize::arbitrary(source) % (HEADER_BYTES - 23);
                batch[place] = u8::arbitrary(source);
                sign(&mut batch);
            }
            Self(batch)
        }
    }

    fn property(Forged(bytes): Forged) -> bool {
        // Most inputs are expected to be rejected.
        let Ok(mut ours) = keep(&bytes) else { return true };
        append(&mut ours, 1000);
        let mut decoder = Decoder::new();
        let mut rows = |batch| decoder.rows(&batch).unwrap().len();
        let count: usize = Items::new(&ours).batches().map(|batch| rows(batch.unwrap())).sum();
        let back = read(&ours);
        // `kafka-protocol` is built without codecs, and does not accept timestamps that overflow.
        let is_plain = back[ATTRIBUTES_AT + 1].is_multiple_of(8) && back[27..35] == bytes[27..35];
        !is_plain || {
            let sets = RecordBatchDecoder::decode_all(&mut { back }).unwrap();
            sets.iter().map(|set| set.records.len()).sum::<usize>() == count
        }
    }
    QuickCheck::new().tests(5000).quickcheck(property as fn(Forged) -> bool);
}

#[test]
fn compressed_records_that_exceed_one_batch_are_split() {
    let large =
        |number| Theirs { value: Some(vec![0; BATCH_BYTES_MAX / 3].into()), ..record(number, -1) };
    let plain = encode(&[0, 1, 2, 3].map(large));
    let ours = keep(&batch(4, 4, &compress(4, &plain[HEADER_BYTES..]))).unwrap();
    let counts = Items::new(&ours).batches().map(|it| it.unwrap().header().record_count);
    assert_eq!(counts.collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn records_that_decompress_beyond_the_limit_are_rejected() {
    let zeros = vec![0; KAFKA_RECORDS_BYTES_MAX + 1];
    for codec in 1..5 {
        let bomb = batch(codec, 1, &compress(codec, &zeros));
        let refused = keep(&bomb).unwrap_err().to_string();
        assert!(refused.contains("exceed"), "{refused}");
    }
}
