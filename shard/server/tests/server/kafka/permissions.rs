//! Determines the permissions that each kind of Kafka request requires by sending it with different grants, and
//! compares the result with the table in `docs/reference/permissions.md`. `UPDATE_GOLDEN=1 cargo test -p pyralog-shard --test
//! server kafka::permissions` rewrites the table.

use std::collections::BTreeSet;
use std::fmt::{Debug, Write};

use bytes::Bytes;
use kafka_protocol::messages::{self as theirs, ApiKey, GroupId, TransactionalId};
use kafka_protocol::protocol::Request;
use pyralog_wire::rights::{Grant, Rights};

use super::accounts::ServerWithAccounts;
use super::{Client, name, records, text};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/permissions.md");
const HEAD: &str = "| request | needs |\n|---|---|\n";

/// Grants on the topic `T`, the consumer group `G`, the transactional id `ID` and the server. They are ordered so that
/// no grant implies a grant that follows it.
const GRANTS: [&str; 11] = [
    "write:transaction:ID",
    "read:group:G",
    "read:log:T",
    "write:log:T",
    "read:server",
    "manage:group:G",
    "manage:log:T",
    "manage:server",
    "admin:group:G",
    "admin:log:T",
    "admin:server",
];

/// The broadest possible grants on other resources.
const OTHERS: [&str; 3] = ["admin:log:T2", "admin:group:G2", "admin:transaction:ID2"];

/// The error codes that mean access was denied. A topic that an account may not see is reported as unknown.
const REFUSALS: [i16; 6] = [29, 30, 31, 53, 3, 100];

/// A function that sends a request. It returns the response as text, or `None` if the connection was closed.
type Send = Box<dyn Fn(&mut Client, &theirs::MetadataResponse) -> Option<String>>;

struct Case {
    key: i16,
    /// The label that distinguishes several cases of the same request kind.
    about: &'static str,
    /// If the request is a listing: the name that appears in the response only if the account may see that name.
    shows: Option<&'static str>,
    send: Send,
}

/// Builds a `kafka-protocol` message with the given fields. The type name may be prefixed with its module.
macro_rules! new {
    ($($path:ident)::+ { $($field:ident: $value:expr),* $(,)? }) => {{
        let mut message = theirs::$($path)::+::default();
        $(message.$field = $value;)*
        message
    }};
}

impl Case {
    fn new<Q: Request<Response: Debug> + 'static>(version: i16, request: Q) -> Self {
        let send: Send =
            Box::new(move |client, _| Some(format!("{:?}", client.try_ask(&request, version)?)));
        Self { key: Q::KEY, about: "", shows: None, send }
    }

    /// Creates a case whose request names the topic by id, which it takes from a metadata response.
    fn by_id<Q: Request<Response: Debug> + 'static>(
        version: i16,
        request: fn(&theirs::MetadataResponse) -> Q,
    ) -> Self {
        let send: Send = Box::new(move |client, topic| {
            Some(format!("{:?}", client.try_ask(&request(topic), version)?))
        });
        Self { key: Q::KEY, about: "", shows: None, send }
    }

    fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    fn shows(self, name: &'static str) -> Self {
        Self { shows: Some(name), ..self }
    }

    fn is_allowed(&self, answer: &str) -> bool {
        assert!(
            !answer.contains("error_code: -1"),
            "the request is too malformed to test authorization: {answer}"
        );
        match self.shows {
            Some(name) => answer.contains(&format!("{name:?}")),
            None => !REFUSALS.iter().any(|code| {
                [',', ' '].iter().any(|end| answer.contains(&format!("error_code: {code}{end}")))
            }),
        }
    }
}

fn group() -> GroupId {
    GroupId(text("G"))
}

fn id() -> TransactionalId {
    TransactionalId(text("ID"))
}

fn metadata() -> theirs::MetadataRequest {
    let topic = new!(metadata_request::MetadataRequestTopic { name: Some(name("T")) });
    new!(MetadataRequest { topics: Some(vec![topic]) })
}

fn commit() -> theirs::OffsetCommitRequest {
    let partitions =
        vec![new!(offset_commit_request::OffsetCommitRequestPartition { committed_offset: 0 })];
    let topic = new!(offset_commit_request::OffsetCommitRequestTopic {
        name: name("T"),
        partitions: partitions
    });
    new!(OffsetCommitRequest { group_id: group(), topics: vec![topic] })
}

fn init() -> theirs::InitProducerIdRequest {
    new!(InitProducerIdRequest { transactional_id: Some(id()), transaction_timeout_ms: 60_000 })
}

fn about_records() -> Vec<Case> {
    let produce = |is_transactional: bool| {
        let batch = records((77, is_transactional), &["value"], 0);
        let data = vec![new!(produce_request::PartitionProduceData { records: Some(batch) })];
        let topic =
            new!(produce_request::TopicProduceData { name: name("T"), partition_data: data });
        new!(ProduceRequest {
            acks: 1,
            transactional_id: is_transactional.then(id),
            topic_data: vec![topic]
        })
    };
    let offsets = |timestamp| {
        let partitions =
            vec![new!(list_offsets_request::ListOffsetsPartition { timestamp: timestamp })];
        let topic = new!(list_offsets_request::ListOffsetsTopic {
            name: name("T"),
            partitions: partitions
        });
        new!(ListOffsetsRequest { topics: vec![topic] })
    };
    let partitions = vec![new!(delete_records_request::DeleteRecordsPartition { offset: 0 })];
    let truncated = new!(delete_records_request::DeleteRecordsTopic {
        name: name("T"),
        partitions: partitions
    });
    vec![
        Case::new(9, produce(false)),
        Case::new(9, produce(true)).about("in a transaction"),
        Case::by_id(13, |told| {
            let partitions =
                vec![new!(fetch_request::FetchPartition { partition_max_bytes: 1000 })];
            let topic = new!(fetch_request::FetchTopic {
                topic_id: told.topics[0].topic_id,
                partitions: partitions
            });
            new!(FetchRequest { topics: vec![topic] })
        }),
        Case::new(6, offsets(-1)),
        Case::new(4, {
            let partitions =
                vec![theirs::offset_for_leader_epoch_request::OffsetForLeaderPartition::default()];
            let topic = new!(offset_for_leader_epoch_request::OffsetForLeaderTopic {
                topic: name("T"),
                partitions: partitions
            });
            new!(OffsetForLeaderEpochRequest { topics: vec![topic] })
        }),
        Case::new(2, new!(DeleteRecordsRequest { topics: vec![truncated] })),
    ]
}

#[test]
fn new_partitions_cannot_be_placed_even_by_an_admin() {
    const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
    let guarded = ServerWithAccounts::new();
    let mut client = guarded.connect("root");
    let topic = new!(create_topics_request::CreatableTopic {
        name: name("T"),
        num_partitions: 1,
        replication_factor: 1
    });
    let created = client.ask(&new!(CreateTopicsRequest { topics: vec![topic] }), 7);
    assert_eq!(created.topics[0].error_code, 0);
    let placed = new!(create_partitions_request::CreatePartitionsAssignment {
        broker_ids: vec![theirs::BrokerId(1)]
    });
    for (assignments, code) in [(Some(vec![placed]), INVALID_REPLICA_ASSIGNMENT), (None, 0)] {
        let topic = new!(create_partitions_request::CreatePartitionsTopic {
            name: name("T"),
            count: 2,
            assignments: assignments
        });
        let extended = client.ask(&new!(CreatePartitionsRequest { topics: vec![topic] }), 3);
        assert_eq!(extended.results[0].error_code, code);
    }
}

fn about_topics() -> Vec<Case> {
    let created = new!(create_topics_request::CreatableTopic {
        name: name("T"),
        num_partitions: 1,
        replication_factor: 1
    });
    let extended =
        new!(create_partitions_request::CreatePartitionsTopic { name: name("T"), count: 9 });
    let mut cases = vec![
        Case::new(12, metadata()),
        Case::new(12, new!(MetadataRequest { topics: None })).about("of all topics").shows("T"),
        Case::new(7, new!(CreateTopicsRequest { topics: vec![created], validate_only: true })),
        Case::new(3, new!(CreatePartitionsRequest { topics: vec![extended], validate_only: true })),
        Case::new(5, new!(DeleteTopicsRequest { topic_names: vec![name("T")] })),
        Case::new(4, new!(DescribeLogDirsRequest { topics: None })).shows("T"),
        Case::new(1, new!(DescribeClusterRequest { endpoint_type: 1 })),
    ];
    for (about, kind, resource) in
        [("of a topic", 2, "T"), ("of a group", 32, "G"), ("of a broker", 4, "1")]
    {
        let (resource_type, resource) = (kind, text(resource));
        let described = new!(describe_configs_request::DescribeConfigsResource {
            resource_type: resource_type,
            resource_name: resource.clone()
        });
        cases.push(
            Case::new(4, new!(DescribeConfigsRequest { resources: vec![described] })).about(about),
        );
        let replaced = new!(alter_configs_request::AlterConfigsResource {
            resource_type: resource_type,
            resource_name: resource.clone()
        });
        cases.push(
            Case::new(2, new!(AlterConfigsRequest { resources: vec![replaced] })).about(about),
        );
        let changed = new!(incremental_alter_configs_request::AlterConfigsResource {
            resource_type: resource_type,
            resource_name: resource
        });
        cases.push(
            Case::new(1, new!(IncrementalAlterConfigsRequest { resources: vec![changed] }))
                .about(about),
        );
    }
    cases
}

fn about_groups() -> Vec<Case> {
    let subscription = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01T");
    let protocols =
        vec![new!(join_group_request::JoinGroupRequestProtocol { metadata: subscription })];
    let fetched = new!(offset_fetch_request::OffsetFetchRequestTopic {
        name: name("T"),
        partition_indexes: vec![0]
    });
    let whole =
        new!(offset_fetch_request::OffsetFetchRequestGroup { group_id: group(), topics: None });
    let partitions =
        vec![new!(offset_delete_request::OffsetDeleteRequestPartition { partition_index: 0 })];
    let deleted = new!(offset_delete_request::OffsetDeleteRequestTopic {
        name: name("T"),
        partitions: partitions
    });
    vec![
        Case::new(3, new!(FindCoordinatorRequest { key: text("G") })),
        Case::new(
            9,
            new!(JoinGroupRequest {
                group_id: group(),
                protocol_type: text("consumer"),
                protocols: protocols
            }),
        ),
        Case::new(5, new!(SyncGroupRequest { group_id: group() })),
        Case::new(4, new!(HeartbeatRequest { group_id: group() })),
        Case::new(2, new!(LeaveGroupRequest { group_id: group() })),
        Case::new(9, commit()),
        Case::new(1, new!(OffsetFetchRequest { group_id: group(), topics: Some(vec![fetched]) })),
        Case::new(9, new!(OffsetFetchRequest { groups: vec![whole] })).about("of all topics"),
        Case::new(0, new!(OffsetDeleteRequest { group_id: group(), topics: vec![deleted] })),
        Case::new(5, new!(ListGroupsRequest { states_filter: Vec::new() })).shows("G"),
        Case::new(5, new!(DescribeGroupsRequest { groups: vec![group()] })),
        Case::new(2, new!(DeleteGroupsRequest { groups_names: vec![group()] })),
        Case::new(
            1,
            new!(ConsumerGroupHeartbeatRequest {
                group_id: group(),
                subscribed_topic_names: Some(vec![name("T")])
            }),
        ),
        Case::new(0, new!(ConsumerGroupDescribeRequest { group_ids: vec![group()] })),
    ]
}

fn about_share_groups() -> Vec<Case> {
    let described =
        new!(describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup {
            group_id: group()
        });
    let partitions =
        vec![new!(alter_share_group_offsets_request::AlterShareGroupOffsetsRequestPartition {
            start_offset: 0
        })];
    let altered = new!(alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic {
        topic_name: name("T"),
        partitions: partitions
    });
    let deleted = new!(delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic {
        topic_name: name("T")
    });
    vec![
        Case::new(
            1,
            new!(ShareGroupHeartbeatRequest {
                group_id: group(),
                subscribed_topic_names: Some(vec![name("T")])
            }),
        ),
        Case::new(1, new!(ShareGroupDescribeRequest { group_ids: vec![group()] })),
        Case::by_id(1, |told| {
            let partitions = vec![new!(share_fetch_request::FetchPartition { partition_index: 0 })];
            let topic = new!(share_fetch_request::FetchTopic {
                topic_id: told.topics[0].topic_id,
                partitions: partitions
            });
            new!(ShareFetchRequest {
                group_id: Some(group()),
                member_id: Some(text("m")),
                max_records: 1,
                topics: vec![topic]
            })
        }),
        Case::by_id(1, |told| {
            let batches = vec![new!(share_acknowledge_request::AcknowledgementBatch {
                acknowledge_types: vec![1]
            })];
            let partitions = vec![new!(share_acknowledge_request::AcknowledgePartition {
                acknowledgement_batches: batches
            })];
            let topic = new!(share_acknowledge_request::AcknowledgeTopic {
                topic_id: told.topics[0].topic_id,
                partitions: partitions
            });
            new!(ShareAcknowledgeRequest {
                group_id: Some(group()),
                member_id: Some(text("m")),
                share_session_epoch: 1,
                topics: vec![topic]
            })
        }),
        Case::new(0, new!(DescribeShareGroupOffsetsRequest { groups: vec![described] })),
        Case::new(
            0,
            new!(AlterShareGroupOffsetsRequest { group_id: group(), topics: vec![altered] }),
        ),
        Case::new(
            0,
            new!(DeleteShareGroupOffsetsRequest { group_id: group(), topics: vec![deleted] }),
        ),
    ]
}

fn about_transactions() -> Vec<Case> {
    let added = new!(add_partitions_to_txn_request::AddPartitionsToTxnTopic {
        name: name("T"),
        partitions: vec![0]
    });
    let partitions = vec![new!(txn_offset_commit_request::TxnOffsetCommitRequestPartition {
        committed_offset: 0
    })];
    let committed = new!(txn_offset_commit_request::TxnOffsetCommitRequestTopic {
        name: name("T"),
        partitions: partitions
    });
    let topic = new!(write_txn_markers_request::WritableTxnMarkerTopic {
        name: name("T"),
        partition_indexes: vec![0]
    });
    let marker = new!(write_txn_markers_request::WritableTxnMarker { topics: vec![topic] });
    vec![
        Case::new(4, new!(InitProducerIdRequest { transactional_id: None })),
        Case::new(4, init()).about("for transactions"),
        Case::new(
            3,
            new!(AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: id(),
                v3_and_below_topics: vec![added]
            }),
        ),
        Case::new(3, new!(AddOffsetsToTxnRequest { transactional_id: id(), group_id: group() })),
        Case::new(
            3,
            new!(TxnOffsetCommitRequest {
                transactional_id: id(),
                group_id: group(),
                topics: vec![committed]
            }),
        ),
        Case::new(3, new!(EndTxnRequest { transactional_id: id() })),
        Case::new(1, new!(WriteTxnMarkersRequest { markers: vec![marker] })),
        Case::new(1, new!(ListTransactionsRequest { duration_filter: -1 })).shows("ID"),
        Case::new(0, new!(DescribeTransactionsRequest { transactional_ids: vec![id()] })),
    ]
}

fn about_listings() -> Vec<Case> {
    let partitions = new!(DescribeTopicPartitionsRequest { response_partition_limit: 9 });
    vec![
        Case::new(0, partitions).about("of all topics").shows("T"),
        Case::new(1, new!(ListConfigResourcesRequest { resource_types: vec![2] })).shows("T"),
        Case::new(0, new!(ListPartitionReassignmentsRequest { topics: None })),
        Case::new(0, new!(AlterPartitionReassignmentsRequest { timeout_ms: 1 })),
        Case::new(2, new!(ElectLeadersRequest { topic_partitions: None })),
        Case::new(1, new!(DescribeClientQuotasRequest { strict: false }))
            .about("of the own account"),
        Case::new(0, new!(DescribeUserScramCredentialsRequest { users: None }))
            .about("of other accounts")
            .shows("root"),
    ]
}

fn about_acls() -> Vec<Case> {
    let created = new!(create_acls_request::AclCreation {
        resource_type: 2,
        resource_name: text("T"),
        principal: text("User:root"),
        host: text("*"),
        operation: 3,
        permission_type: 3,
    });
    let all = new!(DescribeAclsRequest {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    });
    let filter = new!(delete_acls_request::DeleteAclsFilter { resource_type_filter: 2 });
    vec![
        Case::new(3, all).about("of other accounts").shows("User:root"),
        Case::new(3, new!(CreateAclsRequest { creations: vec![created] })).about("on a topic"),
        Case::new(3, new!(DeleteAclsRequest { filters: vec![filter] })),
    ]
}

fn includes(grant: &str, other: &str) -> bool {
    let other: Grant = other.parse().unwrap();
    let rights = Rights { grants: vec![grant.parse().unwrap()], ..Rights::default() };
    rights.allow(other.permission, other.scope, &other.pattern)
}

/// Describes the minimal grants for which `allows` returns `true`. The result is either several alternatives, each
/// sufficient on its own, or a set of grants that are all required.
fn needs(mut allows: impl FnMut(&[&str]) -> bool) -> String {
    let written = |grants: &[&str], word| {
        grants.iter().map(|it| format!("`{it}`")).collect::<Vec<_>>().join(word)
    };
    let is_free = allows(&[]);
    assert_eq!(allows(&OTHERS), is_free, "grants on other things change nothing");
    if is_free {
        return "a login".to_owned();
    }
    let enough: Vec<_> = GRANTS.into_iter().filter(|grant| allows(&[grant])).collect();
    let is_implied = |grant: &str| enough.iter().any(|it| *it != grant && includes(grant, it));
    assert!(GRANTS.iter().all(|it| enough.contains(it) || !is_implied(it)), "{enough:?}");
    let least: Vec<_> = enough.iter().copied().filter(|it| !is_implied(it)).collect();
    let mut together = GRANTS.to_vec();
    for grant in GRANTS.iter().rev() {
        let fewer: Vec<_> = together.iter().copied().filter(|it| it != grant).collect();
        if allows(&fewer) {
            together = fewer;
        }
    }
    if together.len() == 1 {
        return written(&least, " or ");
    }
    assert_eq!(least, ["admin:server"]);
    written(&together, " and ")
}

#[test]
fn every_request_takes_what_the_manual_says() {
    let mut guarded = ServerWithAccounts::new();
    let (mut root, mut bob) = (guarded.connect("root"), guarded.connect("bob"));
    let all = [
        about_records,
        about_topics,
        about_groups,
        about_share_groups,
        about_transactions,
        about_acls,
        about_listings,
    ];
    let cases: Vec<Case> = all.into_iter().flat_map(|cases| cases()).collect();

    let offered = Client::connect(&guarded.server).ask(&theirs::ApiVersionsRequest::default(), 0);
    let free = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
    let tried: BTreeSet<_> =
        cases.iter().map(|it| it.key).chain(free.map(|it| it as i16)).collect();
    assert_eq!(tried, offered.api_keys.iter().map(|it| it.api_key).collect(), "each needs a case");

    let mut rows = vec![(free.map(|it| format!("{it:?}")).to_vec(), "nothing".to_owned())];
    for case in cases {
        let request = format!("{:?} {}", ApiKey::try_from(case.key).unwrap(), case.about);
        let topic = root.ask(&metadata(), 12);
        assert_eq!((case.send)(&mut Client::connect(&guarded.server), &topic), None, "{request}");
        root.ask(&commit(), 9);
        root.ask(&init(), 4);
        let mut needed = needs(|grants| {
            guarded.allow(grants);
            // This recreates the topic if it was deleted.
            let topic = root.ask(&metadata(), 12);
            case.is_allowed(&(case.send)(&mut bob, &topic).expect(&request))
        });
        if case.shows.is_some() {
            needed.insert_str(0, "to list it: ");
        }
        let request = request.trim_end().to_owned();
        match rows.iter_mut().find(|row| row.1 == needed) {
            Some(row) => row.0.push(request),
            None => rows.push((vec![request], needed)),
        }
    }
    let mut table = HEAD.to_owned();
    for (requests, needed) in rows {
        writeln!(table, "| {} | {needed} |", requests.join(", ")).unwrap();
    }
    compare(&table);
}

fn compare(table: &str) {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let start = page.find(HEAD).expect("the page has the table");
    let end = start + page[start..].find("\n\n").unwrap() + 1;
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return std::fs::write(PAGE, [&page[..start], table, &page[end..]].concat()).unwrap();
    }
    assert!(page[start..end] == *table, "docs/reference/permissions.md should have:\n{table}");
}
