//! Fuzz tests with nonsensical and malformed requests. Each request must get a response or be rejected.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, ready};
use pyralog_formats::batch::{BuilderConfig, Items, Owner, Record, RowsBuilder, seal};
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_groups::membership::{Context, Groups, SESSION_TIMEOUT, Topics};
use pyralog_groups::{Host, ResponseFuture};
use pyralog_wire::message::{
    Account, AccountChanged, AccountKind, AccountPage, Appended, CoordinatorAnswered, Deleted,
    Fetched, LogDescription, LogPage, LogProperties, LogRoute, OffsetFound, Routes, Truncated,
};
use pyralog_wire::rights::Rights;
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Request, Response};
use quickcheck::{Arbitrary, Gen, QuickCheck};

use crate::api::{self, Api};
use crate::codec::{Field, Nullable, Pieces, Writer};
use crate::coordinator::{Destination, GroupDecision, GroupRequest};
use crate::limits::{ANSWER_BYTES_MAX, PARTITIONS_AT_ONCE};
use crate::messages::access::*;
use crate::messages::admin::*;
use crate::messages::consumer_groups::*;
use crate::messages::groups::*;
use crate::messages::listings::*;
use crate::messages::reassignments::*;
use crate::messages::shares::*;
use crate::messages::transactions::*;
use crate::messages::translated::*;
use crate::messages::*;
use crate::shares::tests as shares;
use crate::{Broker, Core, Reply, Settings};

/// A type whose values can be generated randomly, with a bias toward plausible ones.
pub(crate) trait RandomField: Sized {
    fn thrown(dice: &mut Gen) -> Self;
}

macro_rules! numbers {
    ($($number:ty)+) => {$(
        impl RandomField for $number {
            fn thrown(dice: &mut Gen) -> Self {
                let any = Self::arbitrary(dice);
                *dice.choose(&[0, 0, 0, 1, 1, 2, 3, Self::MIN, Self::MAX, any]).unwrap()
            }
        }
    )+};
}

numbers! { i8 i16 i32 i64 }

/// Generates a topic id.
impl RandomField for u128 {
    fn thrown(dice: &mut Gen) -> Self {
        let any = Self::arbitrary(dice);
        *dice.choose(&[0, 0, shares::TOPIC, shares::TOPIC, shares::TOPIC, Self::MAX, any]).unwrap()
    }
}

impl RandomField for bool {
    fn thrown(dice: &mut Gen) -> Self {
        Self::arbitrary(dice)
    }
}

impl RandomField for String {
    fn thrown(dice: &mut Gen) -> Self {
        let any = Self::arbitrary(dice);
        let names = ["a", "b", "", "group", "consumer", "range", "cleanup.policy", "compact", "-1"];
        let names = [&names[..], &["*", "User:a", "PLAIN"]].concat();
        (*dice.choose(&names).unwrap()).to_owned() + if any.len() > 60 { &any } else { "" }
    }
}

impl RandomField for Bytes {
    fn thrown(dice: &mut Gen) -> Self {
        Vec::<u8>::arbitrary(dice).into()
    }
}

impl RandomField for Pieces {
    fn thrown(dice: &mut Gen) -> Self {
        Vec::<u8>::arbitrary(dice).into()
    }
}

impl<T: RandomField> RandomField for Option<T> {
    fn thrown(dice: &mut Gen) -> Self {
        (u8::arbitrary(dice) > 40).then(|| T::thrown(dice))
    }
}

impl<T: RandomField> RandomField for Nullable<T> {
    fn thrown(dice: &mut Gen) -> Self {
        Self(Option::thrown(dice))
    }
}

impl<T: RandomField> RandomField for Vec<T> {
    fn thrown(dice: &mut Gen) -> Self {
        let len = *dice.choose(&[0, 1, 1, 1, 2, 3]).unwrap();
        (0..len).map(|_| T::thrown(dice)).collect()
    }
}

/// Generates a random request frame without a length prefix.
fn frame<Q: RandomField + Field>(api: &Api, version: i16, dice: &mut Gen) -> Vec<u8> {
    let mut head = Vec::new();
    for number in [api.key, version, 0, 7, -1] {
        head.extend(number.to_be_bytes());
    }
    let is_flexible = api.is_flexible(version);
    let mut writer = Writer::new(head, version, is_flexible);
    writer.no_tagged();
    Q::thrown(dice).write(&mut writer);
    writer.finish()
}

macro_rules! requests {
    ($($api:ident $(@ $first:literal)? $request:ident;)+) => {
        /// Generates a random request for `api`. An API that is missing from this list gets a header without a real
        /// message.
        fn request(api: &Api, version: i16, dice: &mut Gen) -> Vec<u8> {
            $(if *api == api::$api $(&& version >= $first)? {
                return frame::<$request>(api, version, dice);
            })+
            frame::<Vec<i8>>(api, version, dice)
        }
    };
}

requests! {
    OFFSET_COMMIT @ 10 CommitByIdRequest;
    OFFSET_FETCH @ 10 OffsetsByIdRequest;
    TXN_OFFSET_COMMIT @ 6 TxnCommitByIdRequest;
    ADD_PARTITIONS_TO_TXN @ 4 AddToTransactionsRequest;
    ELECT_LEADERS ElectLeadersRequest;
    ALTER_PARTITION_REASSIGNMENTS AlterPartitionReassignmentsRequest;
    LIST_PARTITION_REASSIGNMENTS ListPartitionReassignmentsRequest;
    DESCRIBE_CLIENT_QUOTAS DescribeClientQuotasRequest;
    DESCRIBE_USER_SCRAM_CREDENTIALS DescribeUserScramCredentialsRequest;
    LIST_CONFIG_RESOURCES ListConfigResourcesRequest;
    DESCRIBE_TOPIC_PARTITIONS DescribeTopicPartitionsRequest;
    PRODUCE ProduceRequest;
    FETCH FetchRequest;
    LIST_OFFSETS ListOffsetsRequest;
    OFFSET_FOR_LEADER_EPOCH OffsetForLeaderEpochRequest;
    METADATA MetadataRequest;
    OFFSET_COMMIT OffsetCommitRequest;
    OFFSET_FETCH OffsetFetchRequest;
    FIND_COORDINATOR FindCoordinatorRequest;
    JOIN_GROUP JoinGroupRequest;
    HEARTBEAT HeartbeatRequest;
    LEAVE_GROUP LeaveGroupRequest;
    SYNC_GROUP SyncGroupRequest;
    DESCRIBE_GROUPS DescribeGroupsRequest;
    LIST_GROUPS ListGroupsRequest;
    SASL_HANDSHAKE SaslHandshakeRequest;
    SASL_AUTHENTICATE SaslAuthenticateRequest;
    DESCRIBE_ACLS AclFilter;
    CREATE_ACLS CreateAclsRequest;
    DELETE_ACLS DeleteAclsRequest;
    API_VERSIONS ApiVersionsRequest;
    CREATE_TOPICS CreateTopicsRequest;
    DELETE_TOPICS DeleteTopicsRequest;
    DELETE_RECORDS DeleteRecordsRequest;
    INIT_PRODUCER_ID InitProducerIdRequest;
    ADD_PARTITIONS_TO_TXN AddPartitionsToTxnRequest;
    ADD_OFFSETS_TO_TXN AddOffsetsToTxnRequest;
    END_TXN EndTxnRequest;
    WRITE_TXN_MARKERS WriteTxnMarkersRequest;
    TXN_OFFSET_COMMIT TxnOffsetCommitRequest;
    DESCRIBE_CONFIGS DescribeConfigsRequest;
    ALTER_CONFIGS AlterConfigsRequest;
    DESCRIBE_LOG_DIRS DescribeLogDirsRequest;
    CREATE_PARTITIONS CreatePartitionsRequest;
    DELETE_GROUPS DeleteGroupsRequest;
    INCREMENTAL_ALTER_CONFIGS IncrementalAlterConfigsRequest;
    OFFSET_DELETE OffsetDeleteRequest;
    DESCRIBE_CLUSTER DescribeClusterRequest;
    DESCRIBE_TRANSACTIONS DescribeTransactionsRequest;
    LIST_TRANSACTIONS ListTransactionsRequest;
    CONSUMER_GROUP_HEARTBEAT ConsumerGroupHeartbeatRequest;
    CONSUMER_GROUP_DESCRIBE GroupDescribeRequest;
    SHARE_GROUP_HEARTBEAT ShareGroupHeartbeatRequest;
    SHARE_GROUP_DESCRIBE GroupDescribeRequest;
    SHARE_FETCH ShareFetchRequest;
    SHARE_ACKNOWLEDGE ShareAcknowledgeRequest;
    DESCRIBE_SHARE_GROUP_OFFSETS DescribeShareGroupOffsetsRequest;
    ALTER_SHARE_GROUP_OFFSETS AlterShareGroupOffsetsRequest;
    DELETE_SHARE_GROUP_OFFSETS DeleteShareGroupOffsetsRequest;
}

/// The requests that a client sends over one connection.
#[derive(Clone, Debug)]
struct Session(Vec<Vec<u8>>);

impl Arbitrary for Session {
    fn arbitrary(dice: &mut Gen) -> Self {
        let requests = (0..8).map(|_| {
            let api = dice.choose(api::ALL).unwrap();
            let versions: Vec<i16> = api.versions.clone().collect();
            let version = *dice.choose(&versions).unwrap();
            let mut request = request(api, version, dice);
            let place = usize::arbitrary(dice) % request.len();
            match u8::arbitrary(dice) {
                0..40 => request[place] = u8::arbitrary(dice),
                40..50 => request.truncate(place),
                // Huge lengths are the most likely to cause harm.
                50..60 => drop(request.splice(place..place, [0x7f, 0xff, 0xff, 0xff, 0x0f])),
                _ => {}
            }
            request
        });
        Self(requests.collect())
    }
}

/// A mock server that has two logs and responds immediately.
#[derive(Default)]
struct Server {
    groups: RefCell<Groups>,
    asked: Cell<u64>,
}

/// The client's rights, if the server has accounts.
struct ClientRights(Option<Rc<Rights>>);

const LOG: LogId = LogId::new(2);

/// The size in bytes of the only record's value.
const STORED_BYTES: usize = 10_000;

fn description(name: String) -> LogDescription {
    let (created, config) = (Timestamp::ZERO, LogConfig::default());
    LogDescription { id: LOG, created, name, config, partitions: Vec::new() }
}

/// Returns the mock response to a native request.
fn mock_response(request: Request, payload: &[u8]) -> Result<Response, ErrorReply> {
    let offset = Offset::new(3);
    Ok(match request {
        Request::Metadata(asked) => {
            let known = asked.names.into_iter().filter(|name| name.len() == 1);
            let config = LogConfig { partitions: 2, ..LogConfig::default() };
            let route = |name| LogRoute { id: LOG, name, config, shards: vec![0, 0] };
            let (shards, unknown) = Default::default();
            Response::Metadata(Routes {
                version: 1,
                shards,
                logs: known.map(route).collect(),
                unknown,
            })
        }
        Request::Append(_) => {
            for batch in Items::new(payload).batches() {
                batch.unwrap().verify_unsealed().unwrap();
            }
            let append_time = Timestamp::ZERO;
            let (base_offset, next_offset) = (offset, offset);
            Response::Append(Appended { base_offset, next_offset, append_time, duplicate: false })
        }
        Request::Fetch(_) => {
            let (first_offset, next_offset) = (offset, Offset::new(4));
            let (low, high) = (Offset::ZERO, next_offset);
            Response::Fetch(Fetched { first_offset, next_offset, low, high })
        }
        Request::FindOffset(_) => {
            Response::FindOffset(OffsetFound { offset, low: Offset::ZERO, high: offset })
        }
        Request::CreateLogWith(create) => Response::CreateLogWith(description(create.name)),
        Request::CreateLog(create) => Response::CreateLog(description(create.name)),
        Request::DescribeLog(describe) => Response::DescribeLog(description(describe.name)),
        Request::ConfigureLog(configure) => Response::ConfigureLog(description(configure.name)),
        Request::DescribeProperties(_) => Response::DescribeProperties(LogProperties {
            log: LOG,
            config: LogConfig::default(),
            properties: Vec::new(),
        }),
        Request::AddPartitions(add) => Response::AddPartitions(description(add.name)),
        Request::DeleteLog(_) => Response::DeleteLog(Deleted { id: LOG }),
        Request::TruncateLog(_) => Response::TruncateLog(Truncated { low: offset }),
        Request::ListLogs(_) => {
            let logs = ["a", "b"].map(|name| description(name.to_owned()));
            Response::ListLogs(LogPage { logs: logs.into(), more: false })
        }
        Request::ListAccounts(_) => {
            let account =
                Account { grants: limited().grants, ..Account::new("a", AccountKind::User) };
            Response::ListAccounts(AccountPage { accounts: vec![account], more: false })
        }
        Request::ChangeAccount(_) => Response::ChangeAccount(AccountChanged {}),
        _ => return Err(ErrorCode::Busy.into()),
    })
}

/// Returns rights that cover some of the randomly generated names.
fn limited() -> Rights {
    let grants = ["manage:log:a", "manage:group:g*", "read:group:a", "write:transaction:a"];
    Rights { grants: grants.map(|it| it.parse().unwrap()).into(), ..Rights::default() }
}

impl Topics for Server {
    fn version(&self) -> u64 {
        1
    }

    fn find(&self, name: &str) -> Option<(LogId, u32)> {
        (name.len() == 1).then_some((LOG, 2))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(["a", "b"].into_iter())
    }
}

impl Server {
    /// Returns the coordinator's response, or `None` if the request waits for other members.
    fn coordinate(&self, frame: Vec<u8>) -> Option<Result<Vec<u8>, ErrorReply>> {
        if let Ok((head, _)) = api::RequestHead::read(frame.clone().into()) {
            assert!(head.version <= head.api.internal, "a coordinator cannot read {head:?}");
        }
        if Destination::of(&frame) == Destination::Transactions {
            return Some(Err(ErrorCode::Busy.into()));
        }
        let (random, time) = (self.asked.get(), Timestamp::ZERO);
        let now = std::time::Duration::from_secs(random);
        let context = Context { now, random, topics: self, session: SESSION_TIMEOUT };
        let groups = &mut *self.groups.borrow_mut();
        let decision = GroupRequest { groups, context, cluster: 1, time }.decide(frame.into());
        groups.expire(now);
        let mut responses = groups.take_responses().into_iter();
        match decision {
            Ok(GroupDecision::Respond(frame) | GroupDecision::Commit(_, [frame, _])) => {
                Some(Ok(frame))
            }
            Ok(GroupDecision::Wait(ticket, encoder)) => {
                responses.find(|it| it.0 == ticket).map(|it| Ok(encoder.encode(it.1)))
            }
            Ok(GroupDecision::Disconnect) | Err(_) => Some(Err(ErrorCode::InvalidRequest.into())),
        }
    }
}

/// Returns a batch as it is stored in a log.
fn stored() -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    let value = Some(&[b'x'; STORED_BYTES][..]);
    builder.push(&Record { value, ..Record::default() }).unwrap();
    let mut batch = builder.finish(None).unwrap();
    seal(&mut batch, Owner { base_offset: Offset::new(3), ..Owner::default() });
    batch
}

impl Host for Server {
    fn ask(&self, request: Request, payload: Vec<u8>) -> LocalBoxFuture<'static, ResponseFuture> {
        self.asked.set(self.asked.get() + 1);
        let answer: ResponseFuture = if matches!(request, Request::AskCoordinator(_)) {
            let answered =
                |frame: Vec<u8>| (Response::AskCoordinator(CoordinatorAnswered {}), frame.into());
            match self.coordinate(payload) {
                Some(frame) => Box::pin(ready(frame.map(answered))),
                None => Box::pin(std::future::pending()),
            }
        } else {
            let records = if matches!(request, Request::Fetch(_)) { stored() } else { Vec::new() };
            let response = mock_response(request, &payload);
            Box::pin(ready(response.map(|response| (response, records.into()))))
        };
        Box::pin(ready(answer))
    }

    fn random(&self) -> u64 {
        self.asked.get()
    }

    fn now(&self) -> Timestamp {
        Timestamp::ZERO
    }
}

impl Core for ClientRights {
    fn name_of(&self, log: LogId) -> Option<String> {
        (log == LOG).then(|| "a".to_owned())
    }

    fn rights(&self) -> Result<Rc<Rights>, ErrorReply> {
        Ok(self.0.clone().unwrap_or_else(|| Rights::of_everybody().into()))
    }
}

/// Returns the broker of a connection to a mock server.
pub(crate) fn connect(host: Rc<dyn Host>, rights: Option<Rights>) -> Broker {
    let settings = Settings {
        cluster: 1,
        broker: 1,
        client: "10.0.0.7".to_owned(),
        creates_topics: true,
        log_defaults: LogConfig::default(),
    };
    Broker::new(host, Rc::new(ClientRights(rights.map(Rc::new))), settings)
}

fn broker() -> Broker {
    connect(Rc::new(Server::default()), None)
}

#[test]
fn no_request_makes_it_panic_or_answer_without_end() {
    fn property(Session(requests): Session, is_limited: bool) -> bool {
        let broker = connect(Rc::new(Server::default()), is_limited.then(limited));
        requests.into_iter().all(|request| {
            broker.login.take(); // Reset the login state, because all requests after a failed login would be rejected.
            let begun = broker
                .begin(request.into())
                .now_or_never()
                .expect("the mock server responds immediately");
            match begun.map(FutureExt::now_or_never) {
                Ok(Some(Reply::Frame(frame))) => frame.concat().len() < 1 << 20,
                _ => true,
            }
        })
    }
    QuickCheck::new().tests(5000).quickcheck(property as fn(Session, bool) -> bool);
}

#[test]
fn a_refusal_of_the_longest_name_fits_its_answer() {
    let broker = connect(Rc::new(Server::default()), Some(limited()));
    let resource_name = "x".repeat(i16::MAX as usize);
    let resources =
        vec![AlterConfigsResource { resource_type: 32, resource_name, configs: vec![] }];
    let head = api::RequestHead::of(&api::ALTER_CONFIGS).in_version(0);
    let frame = head.request(&AlterConfigsRequest { resources, validate_only: false });
    let answer = broker.begin(frame.into()).now_or_never().unwrap().unwrap().now_or_never();
    let Some(Reply::Frame(frame)) = answer else { panic!("{answer:?}") };
    let answer: AlterConfigsResponse = head.decode_response(frame.concat()).unwrap();
    assert_eq!(answer.responses[0].error_code, crate::error::GROUP_AUTHORIZATION_FAILED);
}

#[test]
fn a_translated_request_is_authorized_and_hides_invisible_topics() {
    let commit = |group: &str, rights: Rights| {
        let broker = connect(Rc::new(Server::default()), Some(rights));
        let partitions = vec![OffsetCommitRequestPartition::default()];
        let topics = vec![CommitByIdTopic { topic_id: broker.topic_id(LOG), partitions }];
        let request = CommitByIdRequest {
            group_id: group.to_owned(),
            generation_id: -1,
            topics,
            ..Default::default()
        };
        let head = api::RequestHead::of(&api::OFFSET_COMMIT).in_version(10);
        let reply = broker.begin(head.request(&request).into()).now_or_never().unwrap().unwrap();
        let Some(Reply::Frame(frame)) = reply.now_or_never() else { panic!("no response") };
        let response: CommitByIdResponse = head.decode_response(frame.concat()).unwrap();
        response.topics[0].partitions[0].error_code
    };
    assert_eq!(commit("a", limited()), crate::error::NONE);
    assert_eq!(commit("b", limited()), crate::error::GROUP_AUTHORIZATION_FAILED);
    assert_eq!(commit("a", Rights::default()), crate::error::UNKNOWN_TOPIC_ID);
}

/// Sends member requests that reach a queue with locked records. The fully random requests above seldom get that far.
#[test]
fn no_request_of_a_member_makes_a_share_group_panic() {
    for seed in 0..500 {
        let dice = &mut Gen::from_size_and_seed(100, seed);
        let server = shares::Server::new(&[(0, 2), (3, 4)]);
        let member = server.join("a");
        member.fetch(3, i32::MAX);
        let (group_id, member_id) = (Some("group".to_owned()), Some("a".to_owned()));
        for _ in 0..8 {
            let (group_id, member_id) = (group_id.clone(), member_id.clone());
            let frame = match u8::arbitrary(dice) % 4 {
                0 | 1 => {
                    let request =
                        ShareFetchRequest { group_id, member_id, ..RandomField::thrown(dice) };
                    api::RequestHead::encode_internal_request(&api::SHARE_FETCH, &request).1
                }
                2 => {
                    let request = ShareAcknowledgeRequest {
                        group_id,
                        member_id,
                        ..RandomField::thrown(dice)
                    };
                    api::RequestHead::encode_internal_request(&api::SHARE_ACKNOWLEDGE, &request).1
                }
                _ => {
                    let all: Vec<_> = api::ALL.iter().filter(|api| api.key >= 76).collect();
                    let api = *dice.choose(&all).unwrap();
                    request(api, *api.versions.end(), dice)
                }
            };
            let answer = member.broker.begin(frame.into()).now_or_never().unwrap().unwrap();
            assert!(matches!(answer.now_or_never(), Some(Reply::Frame(_))), "seed {seed}");
        }
    }
}

/// Checks the response size for requests that name the same resource 10,000 times.
#[test]
fn an_answer_does_not_grow_with_what_is_asked_for_again() {
    fn len(api: &'static Api, request: &impl Field) -> usize {
        let (_, frame) = crate::api::RequestHead::encode_internal_request(api, request);
        match broker().begin(frame.into()).now_or_never().unwrap().unwrap().now_or_never() {
            Some(Reply::Frame(frame)) => frame.concat().len(),
            other => panic!("{other:?}"),
        }
    }
    let name = || "a".to_owned();
    let topic = MetadataRequestTopic { topic_id: 0, name: Some(name()) };
    let topics = Some(vec![topic; 10_000]);
    assert!(len(&api::METADATA, &MetadataRequest { topics, ..Default::default() }) < 1000);
    let resource =
        DescribeConfigsResource { resource_type: 2, resource_name: name(), ..Default::default() };
    let resources = vec![resource; 10_000];
    let configs = DescribeConfigsRequest { resources, ..Default::default() };
    assert!(len(&api::DESCRIBE_CONFIGS, &configs) < 10_000);
    let groups = vec![name(); 10_000];
    let describe = DescribeGroupsRequest { groups, ..Default::default() };
    assert!(len(&api::DESCRIBE_GROUPS, &describe) < 1000);

    let partition = FetchPartition { partition_max_bytes: i32::MAX, ..Default::default() };
    let partitions = vec![partition; 10_000];
    let topic_id = broker().topic_id(LOG);
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let fetch = FetchRequest { max_bytes: i32::MAX, topics, ..Default::default() };
    let most = ANSWER_BYTES_MAX + PARTITIONS_AT_ONCE * 2 * STORED_BYTES + 10_000 * 100;
    assert!(len(&api::FETCH, &fetch) < most);
}
