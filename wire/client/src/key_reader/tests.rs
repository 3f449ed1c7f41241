//! Tests of how key lookups validate responses and handle rejections.

use pyralog_formats::batch::{BuilderConfig, Owner, Record, RowsBuilder, seal};
use pyralog_formats::ids::Epoch;

use super::*;

/// Returns a sealed batch that starts at offset 10 and has one record for each key.
fn batch(keys: &[&[u8]]) -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    for key in keys {
        let record = Record { key: Some(key), value: Some(b"value"), ..Record::default() };
        builder.push(&record).unwrap();
    }
    let mut batch = builder.finish(None).unwrap();
    let owner = Owner {
        base_offset: Offset::new(10),
        epoch: Epoch::new(1),
        append_time: Timestamp::new(1),
        scarab_base: 0,
    };
    seal(&mut batch, owner);
    batch
}

fn at(offset: u64) -> KeyFetched {
    let (low, high) = (Offset::new(5), Offset::new(20));
    KeyFetched { found: true, offset: Offset::new(offset), low, high }
}

fn sought() -> KeyLookup<'static> {
    KeyLookup { partition: PartitionId::ZERO, key: b"a" }
}

/// Validates a response to a lookup of the key `a`.
fn lookup_outcome(fetched: KeyFetched, payload: Vec<u8>) -> LookupOutcome {
    let payload = (!payload.is_empty()).then(|| Buffer::from(payload));
    let reply = Reply::Done(Response::FetchKey(fetched));
    sought().validate_response(ReceivedReply { reply, payload }, &mut Decoder::new())
}

fn is_wrong(judged: &LookupOutcome) -> bool {
    matches!(judged, LookupOutcome::Failed(ClientError::Unexpected { .. }))
}

#[test]
fn the_record_is_handed_out_alone_with_where_it_lies() {
    let LookupOutcome::Found(Some(found)) = lookup_outcome(at(11), batch(&[b"b", b"a", b"b"]))
    else {
        panic!("not found");
    };
    let record = found.record();
    assert_eq!(
        (record.offset.get(), record.key, record.value),
        (11, Some(&b"a"[..]), Some(&b"value"[..]))
    );
    assert_eq!(record.scarab(), None, "it was appended without");
    assert_eq!((found.partition(), found.high_watermark().get()), (PartitionId::ZERO, 20));
}

#[test]
fn nothing_is_nothing_only_without_a_batch() {
    let none = KeyFetched { found: false, ..at(0) };
    assert!(matches!(lookup_outcome(none, Vec::new()), LookupOutcome::Found(None)));
    assert!(is_wrong(&lookup_outcome(none, batch(&[b"a"]))));
}

#[test]
fn a_record_that_is_not_the_newest_with_the_key_is_not_believed() {
    let whole = [batch(&[b"a"]), batch(&[b"a"])].concat();
    let wrong = [
        ("an older one of the batch", lookup_outcome(at(10), batch(&[b"a", b"b", b"a"]))),
        ("another key", lookup_outcome(at(10), batch(&[b"b"]))),
        ("an offset that the batch has not", lookup_outcome(at(11), batch(&[b"a"]))),
        (
            "an offset that is not committed",
            lookup_outcome(KeyFetched { high: Offset::new(10), ..at(10) }, batch(&[b"a"])),
        ),
        (
            "an offset that is gone",
            lookup_outcome(KeyFetched { low: Offset::new(11), ..at(10) }, batch(&[b"a"])),
        ),
        ("no batch", lookup_outcome(at(10), Vec::new())),
        ("two batches", lookup_outcome(at(10), whole)),
    ];
    for (what, judged) in wrong {
        assert!(is_wrong(&judged), "{what}: {judged:?}");
    }
}

#[test]
fn a_batch_that_is_damaged_is_told_apart_from_a_wrong_one() {
    let mut damaged = batch(&[b"a"]);
    damaged[150] ^= 1;
    assert!(
        matches!(lookup_outcome(at(10), damaged), LookupOutcome::Corrupt { offset, .. } if offset.get() == 10)
    );
    let mut short = batch(&[b"a"]);
    short.truncate(128);
    assert!(matches!(lookup_outcome(at(10), short), LookupOutcome::Corrupt { .. }));
}

#[test]
fn refusals_are_sorted_by_what_helps() {
    let refuse = |code: ErrorCode| sought().refused(ErrorReply::from(code));
    assert!(matches!(refuse(ErrorCode::NotOwner), LookupOutcome::Reroute));
    assert!(matches!(refuse(ErrorCode::UnknownLog), LookupOutcome::Reroute));
    assert!(matches!(refuse(ErrorCode::Busy), LookupOutcome::RetryAfter(_)));
    for code in [ErrorCode::KeysNotIndexed, ErrorCode::WrongRole, ErrorCode::Internal] {
        assert!(matches!(refuse(code), LookupOutcome::Failed(ClientError::Server(_))), "{code}");
    }
    let long = ErrorDetail::RetryAfter { ms: u64::MAX };
    let busy = ErrorReply::from(ErrorCode::Busy).with_detail(long);
    assert!(matches!(sought().refused(busy), LookupOutcome::RetryAfter(RETRY_AFTER_MAX)));
    let (first, next) = (Offset::new(3), Offset::new(9));
    let damage = ErrorDetail::DataDamaged { first, next };
    let damaged = ErrorReply::from(ErrorCode::DataDamaged).with_detail(damage);
    let judged = sought().refused(damaged);
    let told = matches!(&judged, LookupOutcome::Failed(ClientError::Damaged { offsets, .. }) if *offsets == (first..next));
    assert!(told, "{judged:?}");
}
