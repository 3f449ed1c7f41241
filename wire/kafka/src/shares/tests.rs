//! Tests of the connections and the share group coordinator together, on an in-memory mock server.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, ready};
use pyralog_formats::batch::{Batch, BuilderConfig, Decoder, Owner, Record, RowsBuilder, seal};
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_groups::membership::{Context, Groups, SESSION_TIMEOUT, Topics};
use pyralog_groups::shares::Shares;
use pyralog_groups::{Host, ResponseFuture};
use pyralog_wire::message::{
    Appended, CoordinatorAnswered, FetchFrom, Fetched, KeyFetched, LogDescription, LogPage,
    LogRoute, OffsetFound, Routes,
};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Request, Response};

use super::*;
use crate::api::{self, Api, RequestHead};
use crate::codec::Field;
use crate::coordinator::{Destination, GroupDecision, GroupRequest};
use crate::messages::consumer_groups::{ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse};
use crate::messages::groups::{
    DeleteGroupsRequest, DeleteGroupsResponse, ListGroupsRequest, ListGroupsResponse,
};
use crate::messages::shares::*;
use crate::{Broker, Reply, error};

const POSITIONS: LogId = LogId::new(1);
const JOBS: LogId = LogId::new(2);
/// The topic id of `JOBS`.
pub(crate) const TOPIC: u128 = 1 << 64 | 2;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

/// The offset range and the bytes of a batch.
type Sealed = (Range<u64>, Vec<u8>);

/// A mock server with the topic `a`, which has one partition.
#[derive(Default)]
pub(crate) struct Server {
    me: Weak<Self>,
    logs: RefCell<BTreeMap<LogId, Vec<Sealed>>>,
    /// The epoch of the coordinator that wrote last.
    epoch: Cell<u32>,
    /// The number of upcoming writes to reject.
    refusals: Cell<u32>,
    groups: RefCell<Groups>,
    shares: RefCell<Option<Rc<Shares>>>,
    now: Cell<Duration>,
    asked: Cell<u64>,
}

impl Topics for Server {
    fn version(&self) -> u64 {
        1
    }

    fn find(&self, name: &str) -> Option<(LogId, u32)> {
        (name == "a").then_some((JOBS, 1))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(["a"].into_iter())
    }
}

impl Host for Server {
    fn ask(&self, request: Request, payload: Vec<u8>) -> LocalBoxFuture<'static, ResponseFuture> {
        let answered = self.carry_out(request, payload);
        let answer: ResponseFuture =
            Box::pin(ready(answered.map(|(response, records)| (response, records.into()))));
        Box::pin(ready(answer))
    }

    fn random(&self) -> u64 {
        self.asked.replace(self.asked.get() + 1)
    }

    fn now(&self) -> Timestamp {
        Timestamp::ZERO
    }
}

impl Server {
    /// Creates a server whose topic has the given batches (first offset, count) of 100-byte records. Its group `group`
    /// starts at the earliest offset.
    pub(crate) fn new(batches: &[(u64, u64)]) -> Rc<Self> {
        let server = Rc::new_cyclic(|me| Self { me: me.clone(), ..Default::default() });
        for (first, count) in batches {
            let mut builder = RowsBuilder::new(BuilderConfig::default());
            let record = Record { value: Some(&[b'x'; 100]), ..Record::default() };
            (0..*count).for_each(|_| builder.push(&record).unwrap());
            server.store(JOBS, *first, builder.finish(None).unwrap());
        }
        server.set("share.auto.offset.reset", "earliest").unwrap();
        server
    }

    pub(crate) fn connect(&self) -> Broker {
        crate::fuzz::connect(self.me.upgrade().unwrap(), None)
    }

    /// Joins `group`, and returns the member's connection.
    pub(crate) fn join(&self, id: &'static str) -> Member {
        let member = Member { broker: self.connect(), id, epoch: Cell::new(0) };
        assert_eq!(member.heartbeat(0).assignment.0.unwrap().topic_partitions[0].partitions, [0]);
        member
    }

    fn set(&self, name: &str, value: &str) -> Result<(), i16> {
        let (broker, wanted) = (self.connect(), [(name, Some(value))]);
        let changed = broker.change_share_settings("group", &wanted, false).now_or_never();
        changed.unwrap().map_err(|(code, _)| code)
    }

    fn restart(&self) -> Option<Rc<Shares>> {
        self.groups.take();
        self.shares.take()
    }

    /// Returns the group's stored start offset and its lag.
    fn progress(&self) -> Option<(i64, i64)> {
        let groups = vec![AskedShareGroup { group_id: "group".to_owned(), topics: None }];
        let answer: DescribeShareGroupOffsetsResponse = ask(
            &self.connect(),
            &api::DESCRIBE_SHARE_GROUP_OFFSETS,
            &DescribeShareGroupOffsetsRequest { groups },
        );
        let partition = &answer.groups[0].topics.first()?.partitions[0];
        Some((partition.start_offset, partition.lag))
    }

    fn store(&self, log: LogId, first: u64, mut batch: Vec<u8>) {
        let count = u64::from(Batch::parse(&batch).unwrap().header().record_count);
        seal(&mut batch, Owner { base_offset: Offset::new(first), ..Owner::default() });
        self.logs.borrow_mut().entry(log).or_default().push((first..first + count, batch));
    }

    fn extent(&self, log: LogId) -> (Offset, Offset) {
        let mut logs = self.logs.borrow_mut();
        let batches = logs.entry(log).or_default();
        (
            batches.first().map_or(0, |it| it.0.start).into(),
            batches.last().map_or(0, |it| it.0.end).into(),
        )
    }

    fn append(&self, batch: Vec<u8>) -> Result<Response, ErrorReply> {
        if self.refusals.replace(self.refusals.get().saturating_sub(1)) > 0 {
            return Err(ErrorCode::Busy.into());
        }
        if let Some(session) = Batch::parse(&batch).unwrap().header().session {
            if session.epoch < self.epoch.get() {
                return Err(ErrorCode::SessionFenced.into());
            }
            self.epoch.set(session.epoch);
        }
        let base_offset = self.extent(POSITIONS).1;
        self.store(POSITIONS, base_offset.get(), batch);
        let (next_offset, append_time) = (self.extent(POSITIONS).1, Timestamp::ZERO);
        Ok(Response::Append(Appended { base_offset, next_offset, append_time, duplicate: false }))
    }

    fn coordinate(&self, frame: Vec<u8>) -> Result<Vec<u8>, ErrorReply> {
        let (now, refused) = (self.now.get(), |_| ErrorReply::from(ErrorCode::InvalidRequest));
        if Destination::of(&frame) == Destination::Shares {
            let log = pyralog_groups::Home::single(POSITIONS);
            let known = self.shares.take().filter(|shares| !shares.is_over());
            let shares =
                known.unwrap_or_else(|| Rc::new(Shares::new(self.me.upgrade().unwrap(), log)));
            self.shares.replace(Some(Rc::clone(&shares)));
            return self
                .connect()
                .handle_share_request(&shares, frame.into(), &self.groups, now)
                .now_or_never()
                .unwrap()
                .map_err(refused);
        }
        let (time, random, session) = (Timestamp::ZERO, self.random(), SESSION_TIMEOUT);
        let (context, groups) =
            (Context { now, random, topics: self, session }, &mut *self.groups.borrow_mut());
        match (GroupRequest { groups, context, cluster: 1, time })
            .decide(frame.into())
            .map_err(refused)?
        {
            GroupDecision::Respond(frame) => Ok(frame),
            GroupDecision::Commit(records, [stored, _]) => self.append(records).map(|_| stored),
            GroupDecision::Wait(..) | GroupDecision::Disconnect => Err(ErrorCode::Busy.into()),
        }
    }

    fn carry_out(
        &self,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), ErrorReply> {
        let (config, mut records) = (LogConfig::default(), Vec::new());
        let response = match request {
            Request::Metadata(asked) => {
                let route = |name: String| {
                    let id = self.find(&name).map_or(POSITIONS, |(log, _)| log);
                    (id == JOBS || name == "_positions").then(|| LogRoute {
                        id,
                        name,
                        config,
                        shards: vec![0],
                    })
                };
                let logs = asked.names.into_iter().filter_map(route).collect();
                Response::Metadata(Routes { version: 1, shards: vec![], logs, unknown: vec![] })
            }
            Request::ListLogs(_) => {
                let (created, name) = (Timestamp::ZERO, "a".to_owned());
                let log = LogDescription { id: JOBS, created, name, config, partitions: vec![] };
                Response::ListLogs(LogPage { logs: vec![log], more: false })
            }
            Request::Append(_) => self.append(payload)?,
            Request::AskCoordinator(_) => {
                records = self.coordinate(payload)?;
                Response::AskCoordinator(CoordinatorAnswered {})
            }
            Request::FindOffset(find) => {
                let (low, high) = self.extent(find.log);
                let offset = if find.at == FetchFrom::Latest { high } else { low };
                Response::FindOffset(OffsetFound { offset, low, high })
            }
            // Each fetch returns one batch.
            Request::Fetch(fetch) => {
                let (low, high) = self.extent(fetch.log);
                let from = if let FetchFrom::Offset(from) = fetch.from { from } else { low };
                let found =
                    self.logs.borrow()[&fetch.log].iter().find(|it| it.0.end > from.get()).cloned();
                let next_offset = found.as_ref().map_or(high, |it| it.0.end.into());
                records = found.unwrap_or_default().1;
                Response::Fetch(Fetched { first_offset: from, next_offset, low, high })
            }
            Request::FetchKey(fetch) => {
                let (low, high) = self.extent(POSITIONS);
                let found = self.logs.borrow()[&POSITIONS].iter().rev().find_map(|(_, bytes)| {
                    let (batch, mut decoder) = (Batch::parse(bytes).unwrap(), Decoder::new());
                    let rows = decoder.rows(&batch).unwrap();
                    let offset = rows.iter().find(|row| row.key == Some(&fetch.key))?.offset;
                    records.clone_from(bytes);
                    Some(offset)
                });
                Response::FetchKey(KeyFetched {
                    found: found.is_some(),
                    offset: found.unwrap_or(low),
                    low,
                    high,
                })
            }
            _ => return Err(ErrorCode::Busy.into()),
        };
        Ok((response, records))
    }
}

fn ask<A: Field>(broker: &Broker, api: &'static Api, request: &impl Field) -> A {
    let (head, frame) = RequestHead::encode_internal_request(api, request);
    match broker.begin(frame.into()).now_or_never().unwrap().unwrap().now_or_never().unwrap() {
        Reply::Frame(frame) => head.decode_response(frame.concat()).unwrap(),
        other => panic!("{other:?}"),
    }
}

pub(crate) struct Member {
    pub(crate) broker: Broker,
    id: &'static str,
    epoch: Cell<i32>,
}

/// The first offset, last offset and delivery count of each acquired range.
type Got = Vec<(i64, i64, i16)>;

fn topics(batches: Vec<AcknowledgementBatch>) -> Vec<AcknowledgedTopic> {
    let partitions = vec![AcknowledgedPartition { partition_index: 0, batches }];
    vec![AcknowledgedTopic { topic_id: TOPIC, partitions }]
}

impl Member {
    fn heartbeat(&self, member_epoch: i32) -> GroupHeartbeatResponse {
        let request = ShareGroupHeartbeatRequest {
            group_id: "group".to_owned(),
            member_id: self.id.to_owned(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec!["a".to_owned()]),
        };
        ask(&self.broker, &api::SHARE_GROUP_HEARTBEAT, &request)
    }

    fn try_fetch(&self, max_records: i32, max_bytes: i32) -> ShareFetchResponse {
        let share_session_epoch = self.epoch.replace(self.epoch.get() + 1);
        let request = ShareFetchRequest {
            group_id: Some("group".to_owned()),
            member_id: Some(self.id.to_owned()),
            share_session_epoch,
            max_wait_ms: 500,
            max_bytes,
            max_records,
            topics: if share_session_epoch == 0 { topics(Vec::new()) } else { Vec::new() },
            ..Default::default()
        };
        ask(&self.broker, &api::SHARE_FETCH, &request)
    }

    pub(crate) fn fetch(&self, max_records: i32, max_bytes: i32) -> Got {
        let answer = self.try_fetch(max_records, max_bytes);
        assert_eq!(answer.error_code, error::NONE);
        let partitions = answer.responses.into_iter().flat_map(|topic| topic.partitions);
        let ranges = partitions.flat_map(|partition| partition.acquired_records);
        ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count)).collect()
    }

    fn get(&self, records: i32) -> Got {
        self.fetch(records, i32::MAX)
    }

    fn say(&self, first_offset: i64, last_offset: i64, kind: i8) -> i16 {
        let request = ShareAcknowledgeRequest {
            group_id: Some("group".to_owned()),
            member_id: Some(self.id.to_owned()),
            share_session_epoch: self.epoch.get(),
            topics: topics(vec![AcknowledgementBatch {
                first_offset,
                last_offset,
                acknowledge_types: vec![kind],
            }]),
            ..Default::default()
        };
        let answer: ShareAcknowledgeResponse = ask(&self.broker, &api::SHARE_ACKNOWLEDGE, &request);
        answer.responses[0].partitions[0].error_code
    }
}

#[test]
fn acknowledgements_and_attempts_survive_a_restart() {
    let server = Server::new(&[(0, 10)]);
    let (one, other) = (server.join("a"), server.join("b"));
    assert_eq!((one.get(4), other.get(4)), (vec![(0, 3, 1)], vec![(4, 7, 1)]));
    assert_eq!(
        (one.say(0, 1, ACCEPT), other.say(4, 6, ACCEPT), other.say(7, 7, RELEASE)),
        (0, 0, 0)
    );
    server.restart();
    assert_eq!(server.progress(), Some((2, 5)));
    assert_eq!((one.say(2, 3, ACCEPT), one.get(9)), (error::INVALID_RECORD_STATE, vec![]));
    assert_eq!(server.join("a").get(9), [(2, 3, 1), (7, 7, 2), (8, 9, 1)]);
}

#[test]
fn an_acknowledgement_that_is_not_written_does_not_count() {
    let server = Server::new(&[(0, 3)]);
    let member = server.join("a");
    member.get(3);
    server.refusals.set(3);
    assert_eq!(member.say(0, 0, ACCEPT), error::NONE, "a busy moment costs no locks");
    server.refusals.set(u32::MAX);
    assert_eq!(member.say(1, 2, ACCEPT), error::NOT_LEADER);
    server.refusals.set(0);
    assert_eq!(member.get(3), [(1, 2, 1)]);
}

#[test]
fn an_unknown_acknowledgement_type_or_a_negative_offset_is_invalid() {
    let server = Server::new(&[(0, 3)]);
    let member = server.join("a");
    member.get(3);
    assert_eq!([member.say(0, 2, 5), member.say(-1, 2, ACCEPT)], [error::INVALID_REQUEST; 2]);
}

#[test]
fn a_former_coordinator_writes_nothing() {
    let server = Server::new(&[(0, 3)]);
    let one = server.join("a");
    one.get(1);
    let former = server.restart();
    let other = server.join("b");
    assert_eq!((other.get(3), other.say(0, 2, ACCEPT)), (vec![(0, 2, 1)], error::NONE));
    server.shares.replace(former);
    assert_eq!((one.say(0, 0, RELEASE), server.progress()), (error::NOT_LEADER, Some((3, 0))));
}

#[test]
fn what_does_not_fit_into_the_answer_loses_no_attempt() {
    let server = Server::new(&[(0, 5), (5, 5)]);
    let (one, other) = (server.join("a"), server.join("b"));
    assert_eq!((one.fetch(10, 100), other.get(10)), (vec![(0, 4, 1)], vec![(5, 9, 1)]));
}

#[test]
fn offsets_without_records_are_passed_at_once() {
    let server = Server::new(&[(1000, 2), (1_000_000, 2)]);
    let member = server.join("a");
    assert_eq!(member.get(10), [(1000, 1001, 1)]);
    assert_eq!(member.get(10), [(1_000_000, 1_000_001, 1)]);
    server.logs.borrow_mut().get_mut(&JOBS).unwrap().remove(0); // Simulates retention.
    assert_eq!((member.get(10), server.progress()), (vec![], Some((1_000_000, 2))));
}

#[test]
fn a_session_that_ends_releases_its_records() {
    let server = Server::new(&[(0, 4)]);
    let (one, other) = (server.join("a"), server.join("b"));
    assert_eq!((one.get(3), other.get(1)), (vec![(0, 2, 1)], vec![(3, 3, 1)]));
    one.epoch.set(-1);
    assert_eq!((one.say(0, 0, ACCEPT), other.get(9)), (error::NONE, vec![(1, 2, 2)]));
    let reconnected = Member { broker: server.connect(), ..other };
    assert_eq!(reconnected.try_fetch(9, 9).error_code, error::SHARE_SESSION_NOT_FOUND);
    reconnected.epoch.set(0);
    assert_eq!(reconnected.get(9), [(1, 2, 3), (3, 3, 2)]);
}

#[test]
fn the_records_of_a_silent_member_are_given_up_without_another_request() {
    let server = Server::new(&[(0, 2)]);
    server.join("a").get(2);
    server.set("share.delivery.count.limit", "1").unwrap();
    let shares = server.shares.borrow().clone().unwrap();
    let look = |second| {
        assert!(
            shares
                .run_maintenance(&server.groups, Duration::from_secs(second))
                .now_or_never()
                .unwrap()
        );
        (shares.take_dropped(), server.progress())
    };
    assert_eq!([look(29), look(30)], [(0, Some((0, 2))), (2, Some((2, 0)))]);
}

#[test]
fn only_a_group_without_members_is_reset_or_deleted() {
    let server = Server::new(&[(0, 9)]);
    let (admin, group_id) = (server.connect(), || "group".to_owned());
    let reset = || {
        let partitions = vec![AlterSharePartition { partition_index: 0, start_offset: 7 }];
        let topics = vec![AlterShareTopic { topic_name: "a".to_owned(), partitions }];
        let request = AlterShareGroupOffsetsRequest { group_id: group_id(), topics };
        ask::<AlterShareGroupOffsetsResponse>(&admin, &api::ALTER_SHARE_GROUP_OFFSETS, &request)
            .error_code
    };
    let delete = || {
        let request = DeleteGroupsRequest { groups_names: vec![group_id()] };
        ask::<DeleteGroupsResponse>(&admin, &api::DELETE_GROUPS, &request).results[0].error_code
    };
    let member = server.join("a");
    member.get(2);
    assert_eq!((reset(), delete()), (error::NON_EMPTY_GROUP, error::NON_EMPTY_GROUP));
    member.heartbeat(-1);
    let listed: ListGroupsResponse = ask(&admin, &api::LIST_GROUPS, &ListGroupsRequest::default());
    assert_eq!((&*listed.groups[0].group_type, &*listed.groups[0].group_state), ("share", "Empty"));
    assert_eq!((reset(), server.join("a").get(9)), (error::NONE, vec![(7, 8, 1)]));
    member.heartbeat(-1);
    assert_eq!((delete(), server.progress()), (error::NONE, None));
    assert_eq!(server.join("b").get(1), [(0, 0, 1)], "state that was only in memory is discarded");
}

#[test]
fn a_consumer_cannot_join_a_share_group_with_members() {
    let server = Server::new(&[]);
    let request =
        ConsumerGroupHeartbeatRequest { group_id: "group".to_owned(), ..Default::default() };
    let answer: GroupHeartbeatResponse =
        ask(&server.join("a").broker, &api::CONSUMER_GROUP_HEARTBEAT, &request);
    assert_eq!(answer.error_code, error::GROUP_ID_NOT_FOUND);
}

#[test]
fn settings_are_checked() {
    let server = Server::new(&[]);
    for (name, value) in [
        ("share.delivery.count.limit", "0"),
        ("share.partition.max.record.locks", "4001"),
        ("retention.ms", "1"),
    ] {
        assert_eq!(server.set(name, value), Err(error::INVALID_CONFIG), "{name}");
    }
}
