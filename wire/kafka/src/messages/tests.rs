//! Checks in both directions that the messages are compatible with the `kafka-protocol` crate, which is generated from
//! Kafka's own schema.

use bytes::Bytes;
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, Message, StrBytes};
use quickcheck::{Arbitrary, Gen, QuickCheck};

use super::*;
use crate::api::{self, Api};
use crate::codec::{Field, Reader, Writer};

/// Checks that this crate decodes a request encoded by `kafka-protocol`, and that `kafka-protocol` decodes a response
/// encoded by this crate. In both cases no bytes may be left over.
fn exchange<
    OurQ: Field,
    OurA: Field + Default,
    TheirQ: Encodable + Message + Default,
    TheirA: Decodable,
>(
    api: &Api,
    fill: impl Fn(&mut TheirQ, i16),
) {
    // `wire/kafka/test/differential.py` covers the newer versions.
    for version in api.versions.clone().filter(|it| *it <= api.internal.min(TheirQ::VERSIONS.max)) {
        let mut request = TheirQ::default();
        fill(&mut request, version);
        let mut bytes = Vec::new();
        request.encode(&mut bytes, version).unwrap();
        let is_flexible = api.is_flexible(version);
        let mut reader = Reader::new(bytes.into(), version, is_flexible);
        OurQ::read(&mut reader).unwrap();
        assert!(reader.is_empty(), "{api:?} in version {version}");

        let mut writer = Writer::new(Vec::new(), version, is_flexible);
        OurA::default().write(&mut writer);
        let mut bytes = Bytes::from(writer.finish());
        TheirA::decode(&mut bytes, version).unwrap();
        assert!(bytes.is_empty(), "the response to {api:?} in version {version}");
    }
}

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

#[test]
fn every_version_about_records_is_understood() {
    exchange::<MetadataRequest, MetadataResponse, theirs::MetadataRequest, theirs::MetadataResponse>(
        &api::METADATA,
        |request, _| {
            let topic = theirs::metadata_request::MetadataRequestTopic::default();
            request.topics = Some(vec![topic.with_name(Some(text("a").into()))]);
        },
    );
    exchange::<ProduceRequest, ProduceResponse, theirs::ProduceRequest, theirs::ProduceResponse>(
        &api::PRODUCE,
        |request, version| {
            let records = theirs::produce_request::PartitionProduceData::default();
            let mut topic = theirs::produce_request::TopicProduceData::default();
            topic.partition_data = vec![records.with_records(Some(Bytes::from_static(b"records")))];
            if version < 13 {
                topic.name = text("a").into();
            }
            request.topic_data = vec![topic];
        },
    );
    exchange::<FetchRequest, FetchResponse, theirs::FetchRequest, theirs::FetchResponse>(
        &api::FETCH,
        |request, version| {
            let mut topic = theirs::fetch_request::FetchTopic::default();
            topic.partitions = vec![theirs::fetch_request::FetchPartition::default()];
            if version < 13 {
                topic.topic = text("a").into();
            }
            request.topics = vec![topic];
        },
    );
    exchange::<
        ListOffsetsRequest,
        ListOffsetsResponse,
        theirs::ListOffsetsRequest,
        theirs::ListOffsetsResponse,
    >(&api::LIST_OFFSETS, |request, _| {
        let mut topic = theirs::list_offsets_request::ListOffsetsTopic::default();
        topic.partitions = vec![theirs::list_offsets_request::ListOffsetsPartition::default()];
        request.topics = vec![topic];
    });
    exchange::<
        ApiVersionsRequest,
        ApiVersionsResponse,
        theirs::ApiVersionsRequest,
        theirs::ApiVersionsResponse,
    >(&api::API_VERSIONS, |_, _| {});
    exchange::<
        FindCoordinatorRequest,
        FindCoordinatorResponse,
        theirs::FindCoordinatorRequest,
        theirs::FindCoordinatorResponse,
    >(&api::FIND_COORDINATOR, |request, version| {
        if version < 4 {
            request.key = text("group");
        } else {
            request.coordinator_keys = vec![text("group")];
        }
    });
    exchange::<
        InitProducerIdRequest,
        InitProducerIdResponse,
        theirs::InitProducerIdRequest,
        theirs::InitProducerIdResponse,
    >(&api::INIT_PRODUCER_ID, |_, _| {});
}

#[test]
fn every_version_about_topics_is_understood() {
    exchange::<
        CreateTopicsRequest,
        CreateTopicsResponse,
        theirs::CreateTopicsRequest,
        theirs::CreateTopicsResponse,
    >(&api::CREATE_TOPICS, |request, _| {
        let mut topic = theirs::create_topics_request::CreatableTopic::default();
        topic.configs = vec![theirs::create_topics_request::CreatableTopicConfig::default()];
        request.topics = vec![topic];
    });
    exchange::<
        DeleteTopicsRequest,
        DeleteTopicsResponse,
        theirs::DeleteTopicsRequest,
        theirs::DeleteTopicsResponse,
    >(&api::DELETE_TOPICS, |_, _| {});
    exchange::<
        CreatePartitionsRequest,
        CreatePartitionsResponse,
        theirs::CreatePartitionsRequest,
        theirs::CreatePartitionsResponse,
    >(&api::CREATE_PARTITIONS, |request, _| {
        request.topics = vec![theirs::create_partitions_request::CreatePartitionsTopic::default()];
    });
}

#[test]
fn every_version_about_groups_is_understood() {
    use super::groups::*;
    exchange::<
        JoinGroupRequest,
        JoinGroupResponse,
        theirs::JoinGroupRequest,
        theirs::JoinGroupResponse,
    >(&api::JOIN_GROUP, |request, _| {
        request.protocols = vec![theirs::join_group_request::JoinGroupRequestProtocol::default()];
    });
    exchange::<
        SyncGroupRequest,
        SyncGroupResponse,
        theirs::SyncGroupRequest,
        theirs::SyncGroupResponse,
    >(&api::SYNC_GROUP, |request, _| {
        let assignment = theirs::sync_group_request::SyncGroupRequestAssignment::default();
        request.assignments = vec![assignment];
    });
    exchange::<
        HeartbeatRequest,
        HeartbeatResponse,
        theirs::HeartbeatRequest,
        theirs::HeartbeatResponse,
    >(&api::HEARTBEAT, |_, _| {});
    exchange::<
        LeaveGroupRequest,
        LeaveGroupResponse,
        theirs::LeaveGroupRequest,
        theirs::LeaveGroupResponse,
    >(&api::LEAVE_GROUP, |_, _| {});
    exchange::<
        OffsetCommitRequest,
        OffsetCommitResponse,
        theirs::OffsetCommitRequest,
        theirs::OffsetCommitResponse,
    >(&api::OFFSET_COMMIT, |request, _| {
        let mut topic = theirs::offset_commit_request::OffsetCommitRequestTopic::default();
        let partition = theirs::offset_commit_request::OffsetCommitRequestPartition::default();
        topic.partitions = vec![partition];
        request.topics = vec![topic];
    });
    exchange::<
        OffsetFetchRequest,
        OffsetFetchResponse,
        theirs::OffsetFetchRequest,
        theirs::OffsetFetchResponse,
    >(&api::OFFSET_FETCH, |_, _| {});
}

#[test]
fn every_version_about_all_groups_is_understood() {
    use super::groups::*;
    exchange::<
        ListGroupsRequest,
        ListGroupsResponse,
        theirs::ListGroupsRequest,
        theirs::ListGroupsResponse,
    >(&api::LIST_GROUPS, |_, _| {});
    exchange::<
        DescribeGroupsRequest,
        DescribeGroupsResponse,
        theirs::DescribeGroupsRequest,
        theirs::DescribeGroupsResponse,
    >(&api::DESCRIBE_GROUPS, |request, _| request.groups = vec![text("g").into()]);
    exchange::<
        DeleteGroupsRequest,
        DeleteGroupsResponse,
        theirs::DeleteGroupsRequest,
        theirs::DeleteGroupsResponse,
    >(&api::DELETE_GROUPS, |request, _| request.groups_names = vec![text("g").into()]);
    exchange::<
        OffsetDeleteRequest,
        OffsetDeleteResponse,
        theirs::OffsetDeleteRequest,
        theirs::OffsetDeleteResponse,
    >(&api::OFFSET_DELETE, |request, _| {
        use theirs::offset_delete_request::*;
        let partitions = vec![OffsetDeleteRequestPartition::default()];
        request.topics = vec![OffsetDeleteRequestTopic::default().with_partitions(partitions)];
    });
}

#[test]
fn every_version_for_administrators_is_understood() {
    use super::admin::*;
    exchange::<
        DescribeConfigsRequest,
        DescribeConfigsResponse,
        theirs::DescribeConfigsRequest,
        theirs::DescribeConfigsResponse,
    >(&api::DESCRIBE_CONFIGS, |request, _| {
        request.resources =
            vec![theirs::describe_configs_request::DescribeConfigsResource::default()];
    });
    exchange::<
        AlterConfigsRequest,
        AlterConfigsResponse,
        theirs::AlterConfigsRequest,
        theirs::AlterConfigsResponse,
    >(&api::ALTER_CONFIGS, |request, _| {
        let mut resource = theirs::alter_configs_request::AlterConfigsResource::default();
        resource.configs = vec![theirs::alter_configs_request::AlterableConfig::default()];
        request.resources = vec![resource];
    });
    exchange::<
        IncrementalAlterConfigsRequest,
        AlterConfigsResponse,
        theirs::IncrementalAlterConfigsRequest,
        theirs::IncrementalAlterConfigsResponse,
    >(&api::INCREMENTAL_ALTER_CONFIGS, |request, _| {
        use theirs::incremental_alter_configs_request::*;
        let configs = vec![AlterableConfig::default()];
        request.resources = vec![AlterConfigsResource::default().with_configs(configs)];
    });
    exchange::<
        DeleteRecordsRequest,
        DeleteRecordsResponse,
        theirs::DeleteRecordsRequest,
        theirs::DeleteRecordsResponse,
    >(&api::DELETE_RECORDS, |request, _| {
        use theirs::delete_records_request::*;
        let partitions = vec![DeleteRecordsPartition::default()];
        request.topics = vec![DeleteRecordsTopic::default().with_partitions(partitions)];
    });
    exchange::<
        DescribeClusterRequest,
        DescribeClusterResponse,
        theirs::DescribeClusterRequest,
        theirs::DescribeClusterResponse,
    >(&api::DESCRIBE_CLUSTER, |_, _| {});
    exchange::<
        DescribeLogDirsRequest,
        DescribeLogDirsResponse,
        theirs::DescribeLogDirsRequest,
        theirs::DescribeLogDirsResponse,
    >(&api::DESCRIBE_LOG_DIRS, |request, _| {
        use theirs::describe_log_dirs_request::DescribableLogDirTopic;
        request.topics = Some(vec![DescribableLogDirTopic::default()]);
    });
}

#[test]
fn every_version_about_logins_and_acls_is_understood() {
    use super::access::*;
    exchange::<
        SaslHandshakeRequest,
        SaslHandshakeResponse,
        theirs::SaslHandshakeRequest,
        theirs::SaslHandshakeResponse,
    >(&api::SASL_HANDSHAKE, |_, _| {});
    exchange::<
        SaslAuthenticateRequest,
        SaslAuthenticateResponse,
        theirs::SaslAuthenticateRequest,
        theirs::SaslAuthenticateResponse,
    >(&api::SASL_AUTHENTICATE, |_, _| {});
    exchange::<
        AclFilter,
        DescribeAclsResponse,
        theirs::DescribeAclsRequest,
        theirs::DescribeAclsResponse,
    >(&api::DESCRIBE_ACLS, |_, _| {});
    exchange::<
        CreateAclsRequest,
        CreateAclsResponse,
        theirs::CreateAclsRequest,
        theirs::CreateAclsResponse,
    >(&api::CREATE_ACLS, |request, _| {
        request.creations = vec![theirs::create_acls_request::AclCreation::default()];
    });
    exchange::<
        DeleteAclsRequest,
        DeleteAclsResponse,
        theirs::DeleteAclsRequest,
        theirs::DeleteAclsResponse,
    >(&api::DELETE_ACLS, |request, _| {
        request.filters = vec![theirs::delete_acls_request::DeleteAclsFilter::default()];
    });
}

/// Arbitrary untrusted bytes, to be decoded as each request type.
#[derive(Clone, Debug)]
struct Hostile(Vec<u8>);

impl Arbitrary for Hostile {
    fn arbitrary(source: &mut Gen) -> Self {
        // Huge lengths are the most likely to cause harm.
        let mut bytes = Vec::<u8>::arbitrary(source);
        if bool::arbitrary(source) {
            bytes.extend([0x7f, 0xff, 0xff, 0xff, 0x0f]);
        }
        Self(bytes)
    }
}

#[test]
fn strangers_cannot_make_it_panic_or_take_much_memory() {
    fn read<Q: Field>(api: &Api, bytes: &[u8]) {
        for version in api.versions.clone() {
            let bytes = Bytes::copy_from_slice(bytes);
            // Most inputs are expected to fail.
            Q::read(&mut Reader::new(bytes, version, api.is_flexible(version))).ok();
        }
    }
    fn property(Hostile(bytes): Hostile) -> bool {
        read::<MetadataRequest>(&api::METADATA, &bytes);
        read::<ProduceRequest>(&api::PRODUCE, &bytes);
        read::<FetchRequest>(&api::FETCH, &bytes);
        read::<CreateTopicsRequest>(&api::CREATE_TOPICS, &bytes);
        read::<super::groups::JoinGroupRequest>(&api::JOIN_GROUP, &bytes);
        read::<super::groups::OffsetFetchRequest>(&api::OFFSET_FETCH, &bytes);
        true
    }
    QuickCheck::new().tests(3000).quickcheck(property as fn(Hostile) -> bool);
}

#[test]
fn every_version_about_transactions_is_understood() {
    use super::transactions::*;
    exchange::<
        AddPartitionsToTxnRequest,
        AddPartitionsToTxnResponse,
        theirs::AddPartitionsToTxnRequest,
        theirs::AddPartitionsToTxnResponse,
    >(&api::ADD_PARTITIONS_TO_TXN, |request, _| {
        let topic = theirs::add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
        request.v3_and_below_topics = vec![topic.with_partitions(vec![1, 2])];
    });
    exchange::<
        AddOffsetsToTxnRequest,
        TxnResponse,
        theirs::AddOffsetsToTxnRequest,
        theirs::AddOffsetsToTxnResponse,
    >(&api::ADD_OFFSETS_TO_TXN, |_, _| {});
    exchange::<EndTxnRequest, TxnResponse, theirs::EndTxnRequest, theirs::EndTxnResponse>(
        &api::END_TXN,
        |_, _| {},
    );
    exchange::<
        TxnOffsetCommitRequest,
        TxnOffsetCommitResponse,
        theirs::TxnOffsetCommitRequest,
        theirs::TxnOffsetCommitResponse,
    >(&api::TXN_OFFSET_COMMIT, |request, _| {
        let partition =
            theirs::txn_offset_commit_request::TxnOffsetCommitRequestPartition::default();
        let topic = theirs::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default();
        request.topics = vec![topic.with_partitions(vec![partition])];
    });
    exchange::<
        DescribeTransactionsRequest,
        DescribeTransactionsResponse,
        theirs::DescribeTransactionsRequest,
        theirs::DescribeTransactionsResponse,
    >(&api::DESCRIBE_TRANSACTIONS, |_, _| {});
    exchange::<
        ListTransactionsRequest,
        ListTransactionsResponse,
        theirs::ListTransactionsRequest,
        theirs::ListTransactionsResponse,
    >(&api::LIST_TRANSACTIONS, |request, _| {
        request.producer_id_filters = vec![7.into()];
    });
    exchange::<
        WriteTxnMarkersRequest,
        WriteTxnMarkersResponse,
        theirs::WriteTxnMarkersRequest,
        theirs::WriteTxnMarkersResponse,
    >(&api::WRITE_TXN_MARKERS, |request, _| {
        let topic = theirs::write_txn_markers_request::WritableTxnMarkerTopic::default();
        let marker = theirs::write_txn_markers_request::WritableTxnMarker::default();
        request.markers = vec![marker.with_topics(vec![topic.with_partition_indexes(vec![1])])];
    });
}

#[test]
fn every_version_of_a_transactional_offset_commit_response_has_its_partitions() {
    use super::groups::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
    let partitions = vec![OffsetCommitResponsePartition { partition_index: 3, error_code: 0 }];
    let topics = vec![OffsetCommitResponseTopic { name: "orders".to_owned(), partitions }];
    let response = transactions::TxnOffsetCommitResponse { throttle_time_ms: 0, topics };
    for version in 0..=api::TXN_OFFSET_COMMIT.internal {
        let mut writer =
            Writer::new(Vec::new(), version, api::TXN_OFFSET_COMMIT.is_flexible(version));
        response.write(&mut writer);
        let read =
            theirs::TxnOffsetCommitResponse::decode(&mut Bytes::from(writer.finish()), version);
        assert_eq!(read.unwrap().topics[0].partitions[0].partition_index, 3);
    }
}

#[test]
fn every_version_about_groups_with_a_server_that_assigns_is_understood() {
    use super::consumer_groups::*;
    exchange::<
        ConsumerGroupHeartbeatRequest,
        GroupHeartbeatResponse,
        theirs::ConsumerGroupHeartbeatRequest,
        theirs::ConsumerGroupHeartbeatResponse,
    >(&api::CONSUMER_GROUP_HEARTBEAT, |request, _| {
        let partitions = theirs::consumer_group_heartbeat_request::TopicPartitions::default();
        request.topic_partitions = Some(vec![partitions.with_partitions(vec![1])]);
    });
    exchange::<
        GroupDescribeRequest,
        ConsumerGroupDescribeResponse,
        theirs::ConsumerGroupDescribeRequest,
        theirs::ConsumerGroupDescribeResponse,
    >(&api::CONSUMER_GROUP_DESCRIBE, |request, _| request.group_ids = vec![text("g").into()]);
}

/// The `kafka-protocol` crate has only the first versions of the share group messages.
#[test]
fn the_first_version_about_share_groups_is_understood() {
    use super::consumer_groups::{GroupDescribeRequest, GroupHeartbeatResponse};
    use super::shares::*;
    macro_rules! same {
        ($api:ident, $request:ident, $answer:ident, $theirs:ident, $their_answer:ident) => {
            let (mut api, first) = (api::$api, *api::$api.versions.start());
            api.versions = first..=first;
            exchange::<$request, $answer, theirs::$theirs, theirs::$their_answer>(&api, |_, _| {});
        };
        ($api:ident, $request:ident, $answer:ident) => {
            same!($api, $request, $answer, $request, $answer);
        };
    }
    same!(
        SHARE_GROUP_HEARTBEAT,
        ShareGroupHeartbeatRequest,
        GroupHeartbeatResponse,
        ShareGroupHeartbeatRequest,
        ShareGroupHeartbeatResponse
    );
    same!(
        SHARE_GROUP_DESCRIBE,
        GroupDescribeRequest,
        ShareGroupDescribeResponse,
        ShareGroupDescribeRequest,
        ShareGroupDescribeResponse
    );
    same!(SHARE_FETCH, ShareFetchRequest, ShareFetchResponse);
    same!(SHARE_ACKNOWLEDGE, ShareAcknowledgeRequest, ShareAcknowledgeResponse);
    same!(
        DESCRIBE_SHARE_GROUP_OFFSETS,
        DescribeShareGroupOffsetsRequest,
        DescribeShareGroupOffsetsResponse
    );
    same!(ALTER_SHARE_GROUP_OFFSETS, AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse);
    same!(
        DELETE_SHARE_GROUP_OFFSETS,
        DeleteShareGroupOffsetsRequest,
        DeleteShareGroupOffsetsResponse
    );
}
