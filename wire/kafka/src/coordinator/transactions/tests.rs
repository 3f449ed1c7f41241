//! Tests of the transaction coordinator on an in-memory server with a simulated clock and disk.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, ready};
use pyralog_formats::batch::{Batch, Decoder, Items, Owner, seal};
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_groups::{Host, ResponseFuture};
use pyralog_wire::message::{Append, Appended, Fetched, LogRoute, Routes};
use pyralog_wire::positions::PositionKey;
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Request, Response};

use super::*;
use crate::api::Api;
use crate::messages::transactions::{TxnOffsetCommitPartition, TxnOffsetCommitTopic};

const POSITIONS: LogId = LogId::new(1);
const ORDERS: LogId = LogId::new(2);

thread_local! {
    /// The connection on which the test sends its next request.
    static CONNECTION: RefCell<Connection> = RefCell::default();
}

/// A mock of the offsets log, with the markers that were written to other logs' partitions.
#[derive(Default)]
struct Disk {
    log: RefCell<Vec<u8>>,
    end: Cell<u64>,
    /// The coordinator's epoch and next sequence number.
    session: Cell<(u32, u64)>,
    markers: RefCell<Vec<(u32, Outcome)>>,
    refuses_markers: Cell<bool>,
    now_ms: Cell<i64>,
}

struct Server(Rc<Disk>);

impl Server {
    fn carry_out(
        &self,
        request: Request,
        mut payload: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), ErrorReply> {
        let disk = &self.0;
        Ok(match request {
            Request::Metadata(asked) => {
                let route = |name: String| LogRoute {
                    id: ORDERS,
                    name,
                    config: LogConfig { partitions: 6, ..LogConfig::default() },
                    shards: vec![0],
                };
                let logs =
                    asked.names.into_iter().filter(|name| name == "orders").map(route).collect();
                (
                    Response::Metadata(Routes {
                        version: 1,
                        shards: Vec::new(),
                        logs,
                        unknown: Vec::new(),
                    }),
                    Vec::new(),
                )
            }
            Request::Append(Append { log: ORDERS, .. }) => {
                if disk.refuses_markers.get() {
                    return Err(ErrorCode::NoSpace.into());
                }
                let header = *Batch::parse(&payload).unwrap().header();
                disk.markers
                    .borrow_mut()
                    .push((header.session.unwrap().epoch, header.outcome().unwrap()));
                (appended(0), Vec::new())
            }
            Request::Append(_) => {
                let header = *Batch::parse(&payload).unwrap().header();
                let (session, (epoch, next)) = (header.session.unwrap(), disk.session.get());
                if session.epoch < epoch {
                    return Err(ErrorCode::SessionFenced.into());
                }
                let expected = if session.epoch == epoch { next } else { 0 };
                assert_eq!(session.first_sequence, expected, "each state follows the one before");
                disk.session.set((session.epoch, expected + u64::from(header.record_count)));
                let base = disk.end.get();
                seal(&mut payload, Owner { base_offset: Offset::new(base), ..Owner::default() });
                disk.end.set(base + u64::from(header.record_count));
                disk.log.borrow_mut().extend(payload);
                (appended(base), Vec::new())
            }
            Request::Fetch(_) => {
                let high = Offset::new(disk.end.get());
                let fetched = Fetched {
                    first_offset: Offset::ZERO,
                    next_offset: high,
                    low: Offset::ZERO,
                    high,
                };
                (Response::Fetch(fetched), disk.log.borrow().clone())
            }
            other => panic!("{other:?}"),
        })
    }
}

fn appended(base: u64) -> Response {
    let base_offset = Offset::new(base);
    let (append_time, duplicate) = (Timestamp::ZERO, false);
    Response::Append(Appended { base_offset, next_offset: base_offset, append_time, duplicate })
}

impl Host for Server {
    fn ask(&self, request: Request, payload: Vec<u8>) -> LocalBoxFuture<'static, ResponseFuture> {
        let answered = self.carry_out(request, payload);
        let answer: ResponseFuture =
            Box::pin(ready(answered.map(|(response, records)| (response, records.into()))));
        Box::pin(ready(answer))
    }

    fn random(&self) -> u64 {
        14
    }

    fn now(&self) -> Timestamp {
        Timestamp::new(self.0.now_ms.get() * 1000)
    }
}

/// Creates a coordinator that starts from the state that its predecessors left on `disk`.
fn coordinator(disk: &Rc<Disk>) -> Coordinator {
    let host: Rc<dyn Host> = Rc::new(Server(Rc::clone(disk)));
    let log = pyralog_groups::Home::single(POSITIONS);
    Coordinator(Transactions::new(Rc::clone(&host), log), crate::fuzz::connect(host, None))
}

/// A transaction coordinator, and the broker that translates its requests.
struct Coordinator(Transactions, Broker);

impl Coordinator {
    fn ask<A: Field>(&self, api: &'static Api, request: &impl Field) -> A {
        let (head, mut frame) = RequestHead::encode_internal_request(api, request);
        frame.extend(CONNECTION.with_borrow(|it| it.0.clone()));
        let answer = self
            .1
            .handle_transaction_request(&self.0, frame.into(), &|_, _| Ok(()))
            .now_or_never()
            .unwrap()
            .unwrap();
        head.decode_response(answer).unwrap()
    }

    /// Initializes a producer with the transactional id `mover`, or reinitializes it after an error.
    fn begin(&self, before: (i64, i16)) -> Result<(i64, i16), i16> {
        let request = InitProducerIdRequest {
            transactional_id: Some("mover".to_owned()),
            transaction_timeout_ms: 5000,
            producer_id: before.0,
            producer_epoch: before.1,
        };
        let answer: InitProducerIdResponse = self.ask(&api::INIT_PRODUCER_ID, &request);
        let producer = (answer.producer_id, answer.producer_epoch);
        if answer.error_code == error::NONE { Ok(producer) } else { Err(answer.error_code) }
    }

    fn write(&self, (producer_id, producer_epoch): (i64, i16)) -> i16 {
        let request = AddPartitionsToTxnRequest {
            transactional_id: "mover".to_owned(),
            producer_id,
            producer_epoch,
            topics: vec![AddPartitionsToTxnTopic {
                name: "orders".to_owned(),
                partitions: vec![3],
            }],
        };
        let answer: AddPartitionsToTxnResponse = self.ask(&api::ADD_PARTITIONS_TO_TXN, &request);
        answer.results[0].results[0].error_code
    }

    fn read_up_to(&self, next: i64, (producer_id, producer_epoch): (i64, i16)) -> i16 {
        let partition = TxnOffsetCommitPartition { committed_offset: next, ..Default::default() };
        let topic = TxnOffsetCommitTopic { name: "orders".to_owned(), partitions: vec![partition] };
        let request = TxnOffsetCommitRequest {
            transactional_id: "mover".to_owned(),
            group_id: "movers".to_owned(),
            producer_id,
            producer_epoch,
            topics: vec![topic],
            ..Default::default()
        };
        let answer: TxnOffsetCommitResponse = self.ask(&api::TXN_OFFSET_COMMIT, &request);
        answer.topics[0].partitions[0].error_code
    }

    fn end_with(&self, committed: bool, (producer_id, producer_epoch): (i64, i16)) -> i16 {
        let transactional_id = "mover".to_owned();
        let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        self.ask::<TxnResponse>(&api::END_TXN, &request).error_code
    }
}

/// Counts the records in the offsets log that are not transaction states.
fn committed_positions(disk: &Disk) -> usize {
    let (log, mut decoder) = (disk.log.borrow(), Decoder::new());
    let batches = Items::new(&log).batches().flatten();
    let count = |batch| {
        let rows = decoder.rows(&batch).unwrap();
        rows.iter().filter(|row| PositionKey::decode(row.key.unwrap()).is_some()).count()
    };
    batches.map(count).sum()
}

#[test]
fn positions_count_when_the_transaction_is_committed_and_not_before() {
    let disk = Rc::new(Disk::default());
    let transactions = coordinator(&disk);
    let producer = transactions.begin((-1, -1)).unwrap();
    assert_eq!(producer, (7, 0));
    for (committed, positions) in [(false, 0), (true, 1)] {
        assert_eq!(transactions.write(producer), error::NONE);
        assert_eq!(transactions.read_up_to(9, producer), error::NONE);
        let is_pending =
            || transactions.0.has_pending_offsets(vec!["movers".into()]).now_or_never().unwrap();
        assert!(is_pending());
        assert_eq!(committed_positions(&disk), 0);
        assert_eq!(transactions.end_with(committed, producer), error::NONE);
        assert_eq!(transactions.end_with(committed, producer), error::NONE, "asked again");
        assert_eq!(transactions.end_with(!committed, producer), error::INVALID_TXN_STATE);
        assert!(!is_pending());
        assert_eq!(committed_positions(&disk), positions);
    }
    assert_eq!(*disk.markers.borrow(), [(0, Outcome::Aborted), (0, Outcome::Committed)]);
}

#[test]
fn a_producer_that_takes_too_long_is_fenced_and_may_begin_anew() {
    let disk = Rc::new(Disk::default());
    let transactions = coordinator(&disk);
    let slow = transactions.begin((-1, -1)).unwrap();
    assert_eq!(transactions.write(slow), error::NONE);
    for (now, markers) in [(4999, 0), (5000, 1)] {
        disk.now_ms.set(now);
        assert!(transactions.0.run_timeouts().now_or_never().unwrap().is_some());
        assert_eq!(disk.markers.borrow().len(), markers);
    }
    assert_eq!(*disk.markers.borrow(), [(1, Outcome::Aborted)], "of an epoch that fences it");
    assert_eq!(transactions.end_with(true, slow), error::PRODUCER_FENCED);
    assert_eq!(transactions.begin(slow), Ok((7, 1)));
    assert_eq!(transactions.write((7, 1)), error::NONE);
    assert_eq!(transactions.begin(slow), Err(error::PRODUCER_FENCED));
}

#[test]
fn a_producer_that_lost_the_response_gets_the_same_epoch_until_another_takes_its_id() {
    let disk = Rc::new(Disk::default());
    let first = coordinator(&disk);
    let producer = first.begin((-1, -1)).unwrap();
    assert_eq!(first.write(producer), error::NONE);
    assert_eq!(first.begin(producer), Ok((7, 1)));
    assert_eq!(*disk.markers.borrow(), [(1, Outcome::Aborted)]);
    let second = coordinator(&disk);
    assert_eq!(second.begin(producer), Ok((7, 1)));
    assert_eq!(second.begin((-1, -1)), Ok((7, 2)));
    assert_eq!(second.begin((7, 1)), Err(error::PRODUCER_FENCED));
    assert_eq!(second.read_up_to(9, (7, 1)), error::INVALID_PRODUCER_EPOCH);
}

#[test]
fn who_comes_next_ends_what_was_begun_and_the_one_before_is_refused() {
    let disk = Rc::new(Disk::default());
    let first = coordinator(&disk);
    let producer = first.begin((-1, -1)).unwrap();
    assert_eq!(first.write(producer), error::NONE);
    disk.refuses_markers.set(true);
    assert_eq!(first.end_with(true, producer), error::CONCURRENT_TRANSACTIONS);

    let second = coordinator(&disk);
    assert!(second.0.run_timeouts().now_or_never().unwrap().is_some());
    assert_eq!(
        second.end_with(false, producer),
        error::INVALID_TXN_STATE,
        "it is certain how it ends"
    );
    disk.refuses_markers.set(false);
    assert!(second.0.run_timeouts().now_or_never().unwrap().is_some());
    assert_eq!(*disk.markers.borrow(), [(0, Outcome::Committed)]);
    assert_eq!(second.write(producer), error::NONE, "the next transaction");

    assert_eq!(first.begin(producer), Err(error::NOT_COORDINATOR));
    assert!(first.0.is_over() && !second.0.is_over());
}

#[test]
fn a_late_request_on_an_abandoned_connection_does_not_reach_the_next_transaction() {
    let disk = Rc::new(Disk::default());
    let connect = |opened_ms| CONNECTION.set(Connection::new("client", opened_ms));
    let first = coordinator(&disk);
    connect(0);
    let producer = first.begin((-1, -1)).unwrap();
    assert_eq!(first.write(producer), error::NONE);
    // The `EndTxn` on the first connection is delayed, and the producer retries it on a new connection.
    connect(100);
    assert_eq!(first.end_with(true, producer), error::NONE);
    disk.now_ms.set(200);
    assert_eq!(first.write(producer), error::NONE);
    connect(0);
    assert_eq!(first.read_up_to(9, producer), error::COORDINATOR_LOAD_IN_PROGRESS);
    assert_eq!(first.end_with(true, producer), error::CONCURRENT_TRANSACTIONS);
    connect(300);
    assert_eq!(first.end_with(false, producer), error::NONE, "a new connection is trusted");

    disk.now_ms.set(400);
    assert_eq!(first.write(producer), error::NONE);
    let second = coordinator(&disk);
    assert_eq!(second.end_with(true, producer), error::CONCURRENT_TRANSACTIONS);
    assert_eq!(second.end_with(true, producer), error::NONE, "a client that retries is live");
    let outcomes = disk.markers.take().into_iter().map(|it| it.1);
    assert!(outcomes.eq([Outcome::Committed, Outcome::Aborted, Outcome::Committed]));
    assert_eq!(committed_positions(&disk), 0);
}
