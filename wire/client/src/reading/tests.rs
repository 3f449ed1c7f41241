//! Tests of the reading state machine with responses that are valid, corrupt once, or corrupt twice.

use std::time::Duration;

use pyralog_formats::batch::{BuilderConfig, Owner, Record, RowsBuilder, seal};
use pyralog_formats::ids::{Epoch, Timestamp};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::*;
use crate::backoff::Backoff;
use crate::config::{OnOutOfRange, Stop};

fn reading(from: StartFrom) -> Reading {
    let backoff = Backoff { min: Duration::from_millis(1), max: Duration::from_millis(1) };
    let cursor = Cursor::new(from, Stop::Never, OnOutOfRange::Error, backoff);
    Reading::new(PartitionId::ZERO, cursor)
}

/// Returns a sealed batch of two records that starts at offset `base`.
fn batch(base: u64) -> Vec<u8> {
    created(base, 1)
}

/// Returns a sealed batch of two records with create time `time`.
fn created(base: u64, time: i64) -> Vec<u8> {
    timed(base, &[time, time])
}

/// Returns a sealed batch with one record for each create time in `times`.
fn timed(base: u64, times: &[i64]) -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    for time in times {
        let create_time = Timestamp::new(*time);
        builder.push(&Record { value: Some(b"a"), create_time, ..Record::default() }).unwrap();
    }
    let mut batch = builder.finish(None).unwrap();
    let (base_offset, epoch) = (Offset::new(base), Epoch::new(1));
    seal(&mut batch, Owner { base_offset, epoch, append_time: Timestamp::new(1), scarab_base: 0 });
    batch
}

/// Returns a response that starts at offset 0 and contains these batches of two records each.
fn answer(batches: &[Vec<u8>]) -> (Reply, Option<Buffer>) {
    let high = Offset::new(batches.len() as u64 * 2);
    let fetched =
        Fetched { first_offset: Offset::ZERO, next_offset: high, low: Offset::ZERO, high };
    (Reply::Done(Response::Fetch(fetched)), Some(Buffer::from(batches.concat())))
}

fn damaged(base: u64) -> Vec<u8> {
    let mut batch = batch(base);
    batch[150] ^= 1;
    batch
}

fn offsets(batches: &[FetchedBatch]) -> Vec<(u64, u64)> {
    let range = |batch: &FetchedBatch| (batch.offsets().start.get(), batch.offsets().end.get());
    batches.iter().map(range).collect()
}

#[test]
fn valid_batches_are_returned_and_reading_continues_after_them() {
    let mut reading = reading(StartFrom::Earliest);
    let rng = &mut Rng::with_seed(1);
    let (batches, next) = reading.answered(answer(&[batch(0), batch(2)]), rng);
    assert_eq!((offsets(&batches), next), (vec![(0, 2), (2, 4)], Next::Go));
    assert_eq!(reading.from(), FetchFrom::Offset(Offset::new(4)));
}

#[test]
fn what_lies_before_the_position_is_not_handed_out() {
    let mut reading = reading(StartFrom::Offset(Offset::new(3)));
    let rng = &mut Rng::with_seed(1);
    let (batches, _) = reading.answered(answer(&[batch(0), batch(2)]), rng);
    assert_eq!(offsets(&batches), [(3, 4)]);
}

#[test]
fn reading_from_a_time_begins_with_the_first_batch_of_it_and_leaves_nothing_out_behind() {
    let mut reading = reading(StartFrom::Time(Timestamp::new(50)));
    let rng = &mut Rng::with_seed(1);
    // The fetch waited at the tail, and the batch that arrived was created before the requested start timestamp.
    let (batches, next) = reading.answered(answer(&[created(0, 49)]), rng);
    assert_eq!((offsets(&batches), next), (vec![], Next::Go));
    assert_eq!(reading.from(), FetchFrom::Time(Timestamp::new(50)));
    // All batches have the same append timestamp, so only their create timestamps matter. The producers' clocks need
    // not agree with the server's.
    let answered = answer(&[created(0, 49), created(2, 50), created(4, 20)]);
    let (batches, next) = reading.answered(answered, rng);
    assert_eq!((offsets(&batches), next), (vec![(2, 4), (4, 6)], Next::Go));
    assert_eq!(reading.from(), FetchFrom::Offset(Offset::new(6)));
}

#[test]
fn reading_from_a_time_begins_with_the_first_record_of_it() {
    let mut reading = reading(StartFrom::Time(Timestamp::new(50)));
    let rng = &mut Rng::with_seed(1);
    let (batches, _) = reading.answered(answer(&[timed(0, &[49, 50]), timed(2, &[20, 60])]), rng);
    assert_eq!(
        offsets(&batches),
        [(1, 2), (2, 4)],
        "later records are read even if their create time is earlier"
    );
}

#[test]
fn after_damage_a_single_batch_is_fetched() {
    let mut reading = reading(StartFrom::Earliest);
    let rng = &mut Rng::with_seed(1);
    assert_eq!(reading.bytes_max(1000), 1000);
    reading.answered(answer(&[batch(0), damaged(2), batch(4)]), rng);
    assert_eq!(reading.bytes_max(1000), 1);
    reading.seek(StartFrom::Offset(Offset::new(4)));
    assert_eq!(reading.bytes_max(1000), 1000);
}

#[test]
fn corrupt_data_is_fetched_again_from_the_last_valid_batch() {
    let mut reading = reading(StartFrom::Earliest);
    let rng = &mut Rng::with_seed(1);
    let (batches, next) = reading.answered(answer(&[batch(0), damaged(2)]), rng);
    assert_eq!(offsets(&batches), [(0, 2)]);
    assert!(matches!(next, Next::Reroute(_)), "{next:?}");
    assert_eq!(reading.from(), FetchFrom::Offset(Offset::new(2)));
    let (batches, next) = reading.answered(answer(&[batch(0), batch(2)]), rng);
    assert_eq!((offsets(&batches), next), (vec![(2, 4)], Next::Go), "nothing twice");
}

#[test]
fn what_arrives_damaged_twice_is_told_with_its_range() {
    let mut reading = reading(StartFrom::Earliest);
    let rng = &mut Rng::with_seed(1);
    reading.answered(answer(&[batch(0), damaged(2)]), rng);
    let (batches, next) = reading.answered(answer(&[batch(0), damaged(2), batch(4)]), rng);
    assert_eq!(offsets(&batches), []);
    let Next::Corrupt { first, next, .. } = next else { panic!("{next:?}") };
    assert_eq!((first.get(), next.get()), (2, 6));
}

#[test]
fn a_valid_response_resets_the_corruption_count() {
    let mut reading = reading(StartFrom::Earliest);
    let rng = &mut Rng::with_seed(1);
    reading.answered(answer(&[damaged(0)]), rng);
    reading.answered(answer(&[batch(0)]), rng);
    let (_, next) = reading.answered(answer(&[batch(0), damaged(2)]), rng);
    assert!(matches!(next, Next::Reroute(_)), "{next:?}");
}

#[test]
fn a_seek_forgives_the_damage() {
    let mut reading = reading(StartFrom::Earliest);
    let rng = &mut Rng::with_seed(1);
    reading.answered(answer(&[damaged(0)]), rng);
    reading.seek(StartFrom::Earliest);
    let (_, next) = reading.answered(answer(&[damaged(0)]), rng);
    assert!(matches!(next, Next::Reroute(_)), "{next:?}");
}

#[test]
fn refusals_and_silence_leave_the_position() {
    let mut reading = reading(StartFrom::Offset(Offset::new(3)));
    let rng = &mut Rng::with_seed(1);
    let busy = Reply::Refused(ErrorReply::from(ErrorCode::Busy));
    assert!(matches!(reading.answered((busy, None), rng), (batches, Next::Retry(_))
        if batches.is_empty()));
    assert!(matches!(reading.failed(rng), Next::Reroute(_)));
    assert_eq!(reading.offset(), Some(Offset::new(3)));
}
