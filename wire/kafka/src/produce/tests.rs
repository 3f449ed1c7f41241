//! Tests of the error codes that a producer gets.

use std::cell::Cell;
use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, ready};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use pyralog_formats::batch::Batch;
use pyralog_formats::ids::{Offset, Timestamp};
use pyralog_groups::Host;
use pyralog_wire::{ErrorReply, Request};

use super::*;
use crate::codec::Pieces;

/// A mock partition whose next append has a scripted outcome.
#[derive(Default)]
struct Scripted {
    error: RefCell<Option<ErrorReply>>,
    /// The error for a batch that only probes the expected sequence number.
    probed: RefCell<Option<ErrorReply>>,
    last_sequence: Cell<u64>,
}

impl Host for Scripted {
    fn ask(&self, _: Request, payload: Vec<u8>) -> LocalBoxFuture<'static, ResponseFuture> {
        let session = Batch::parse(&payload).unwrap().header().session.unwrap();
        self.last_sequence.set(session.first_sequence);
        if session.first_sequence > SEQUENCES {
            self.error.replace(self.probed.take());
        }
        let (base_offset, append_time) = (Offset::ZERO, Timestamp::ZERO);
        let appended =
            Appended { base_offset, next_offset: base_offset, append_time, duplicate: false };
        let outcome =
            self.error.take().map_or(Ok((Response::Append(appended), Pieces::default())), Err);
        let answer: ResponseFuture = Box::pin(ready(outcome));
        Box::pin(ready(answer))
    }

    fn random(&self) -> u64 {
        0
    }

    fn now(&self) -> Timestamp {
        Timestamp::ZERO
    }
}

/// Sends one record for each sequence number and scripted outcome, over one connection. Returns the error codes, and
/// the last sequence number that the partition saw.
fn codes<const N: usize>(script: [(i32, Option<ErrorReply>); N]) -> ([i16; N], u64) {
    let core = Rc::new(Scripted::default());
    let broker = crate::fuzz::connect(Rc::<Scripted>::clone(&core), None);
    let codes = script.map(|(sequence, error)| {
        let is_wrapped = error.as_ref().is_some_and(|it| it.is(ErrorCode::DuplicateTooOld));
        core.probed.replace(if is_wrapped { Some(gap(SEQUENCES)) } else { error.clone() });
        core.error.replace(error);
        let record = Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 0,
            producer_id: 7,
            producer_epoch: 0,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence,
            timestamp: 0,
            key: None,
            value: None,
            headers: kafka_protocol::indexmap::IndexMap::new(),
        };
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        let mut batch = bytes::BytesMut::new();
        RecordBatchEncoder::encode(&mut batch, [&record], &options).unwrap();
        let (log, partition) = (LogId::new(1), PartitionId::ZERO);
        let append = Append { log, partition, durability: None, acks: Acks::Quorum };
        let terms = RequestTerms { version: 9, expects_response: true, transaction: String::new() };
        let sending = async {
            PendingProduce::new(&broker, &terms, append, &batch).await?.finish(&broker).await
        };
        sending.now_or_never().unwrap().map_or_else(|(code, _)| code, |_| error::NONE)
    });
    (codes, core.last_sequence.get())
}

fn gap(expected: u64) -> ErrorReply {
    ErrorReply::from(ErrorCode::SequenceGap).with_detail(ErrorDetail::SequenceGap { expected })
}

#[test]
fn batches_behind_a_failed_one_time_out_until_the_producer_retries() {
    let gap = |expected| Some(gap(expected));
    let lost = || Some(ErrorCode::DeadlineExceeded.into());
    let script = [(1, lost()), (2, gap(1)), (3, gap(1)), (1, None), (2, None), (9, gap(3))];
    assert_eq!(codes(script).0, [7, 7, 7, 0, 0, 45]);
    let unknown = Some(ErrorCode::UnknownSession.into());
    assert_eq!(codes([(0, lost()), (1, unknown), (2, None), (0, None)]).0, [7, 7, 7, 0]);
}

#[test]
fn a_session_does_not_resume_after_an_unidentified_batch_has_failed() {
    let (key, mut pipelines) = ((7, LogId::new(1), PartitionId::ZERO), Pipelines::default());
    let second = Producer { id: 7, epoch: 0, first_sequence: 2 };
    let timed_out = || Err((error::REQUEST_TIMED_OUT, String::new()));
    pipelines.report(key, second, timed_out()).unwrap_err();
    assert!(pipelines.is_first_retry(key, second));
    pipelines.report_unidentified(key.2);
    assert!(!pipelines.is_first_retry(key, second), "that batch may have been the first");
    pipelines.report(key, second, timed_out()).unwrap_err();
    assert!(pipelines.is_first_retry(key, second));
}

#[test]
fn a_gap_that_is_closed_by_the_time_of_the_response_is_retried() {
    assert_eq!(codes([(1, None), (2, Some(gap(2))), (2, None)]).0, [0, 7, 0]);
}

#[test]
fn the_code_tells_whether_the_records_may_be_stored() {
    use ErrorCode::{Busy, DeadlineExceeded, Internal, NotOwner, ShuttingDown, StorageFailed};
    let errors = [Busy, NotOwner, DeadlineExceeded, Internal, ShuttingDown, StorageFailed];
    assert_eq!(codes(errors.map(|code| (0, Some(code.into())))).0, [19, 6, 7, 7, 7, 7]);
}

#[test]
fn a_batch_is_not_lost_when_sequence_numbers_wrap() {
    let script = [(0, Some(ErrorCode::DuplicateTooOld.into())), (0, None)];
    assert_eq!(codes(script), ([7, 0], SEQUENCES));
}

#[test]
fn numbers_of_producers_go_on_when_theirs_begin_again() {
    assert_eq!(unwrap_sequence(0, 0), 0);
    assert_eq!(unwrap_sequence(7, 7), 7);
    assert_eq!(unwrap_sequence(3, 7), 3, "sent again");
    assert_eq!(unwrap_sequence(9, 7), 9, "one is missing");
    assert_eq!(unwrap_sequence(0, SEQUENCES), SEQUENCES);
    assert_eq!(unwrap_sequence(5, 3 * SEQUENCES + 5), 3 * SEQUENCES + 5);
    assert_eq!(unwrap_sequence(i32::MAX, SEQUENCES + 10), SEQUENCES - 1, "sent again");
    assert_eq!(unwrap_sequence(2, SEQUENCES - 1), SEQUENCES + 2, "one is missing");
}
