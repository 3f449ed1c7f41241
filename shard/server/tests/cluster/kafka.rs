//! Tests the cluster as Kafka clients see it: brokers, leaders, and coordinator failover.

#[path = "../server/kafka/client.rs"]
mod client;

use std::collections::BTreeSet;
use std::path::Path;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
    MetadataRequest, MetadataResponse, OffsetCommitRequest, OffsetFetchRequest,
    OffsetForLeaderEpochRequest, ProduceRequest, SyncGroupRequest,
};
use pyralog_client::{LogConfig, MoveSelection};
use pyralog_shard::Server;

use self::client::{Client, kafka, name, records, text};
use crate::{three_with, until};

const NOT_LEADER: i16 = 6;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;

/// Starts three nodes in three racks, with the log `orders`. Node `i` is broker `i + 1`.
fn brokers(folder: &Path) -> Vec<Server> {
    let servers = three_with(folder, |node, config| {
        config.kafka = Some(kafka(([127, 0, 0, 1], 0).into()));
        config.cluster.rack = format!("rack-{node}");
    });
    let config = LogConfig { partitions: 3, ..LogConfig::default() };
    crate::client(&servers[0]).create_log("orders", config).unwrap();
    for server in &servers {
        until(|| {
            let found = metadata(server);
            let led = found.topics[0].partitions.iter().filter(|it| it.error_code == 0);
            (found.brokers.len() == 3 && led.count() == 3).then_some(())
        });
    }
    servers
}

fn metadata(server: &Server) -> MetadataResponse {
    let topic = MetadataRequestTopic::default().with_name(Some(name("orders")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    // A node closes its connections when it loses the quorum.
    until(|| Client::connect(server).try_ask(&request, 9))
}

fn port(server: &Server) -> i32 {
    server.addresses().kafka.unwrap().port().into()
}

fn produce(server: &Server, partition: i32, version: i16) -> i16 {
    let batch = records((77, false), &["value"], 0);
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic =
        TopicProduceData::default().with_name(name("orders")).with_partition_data(vec![data]);
    let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
    Client::connect(server).ask(&request, version).responses[0].partition_responses[0].error_code
}

/// Returns the index of the server that all servers report as the coordinator.
fn coordinator(servers: &[Server]) -> usize {
    let request = FindCoordinatorRequest::default().with_key(text("readers"));
    until(|| {
        let ports = servers.iter().map(|server| Client::connect(server).ask(&request, 3).port);
        let ports: BTreeSet<i32> = ports.collect();
        servers.iter().position(|server| ports == [port(server)].into())
    })
}

#[test]
fn every_node_names_all_brokers_and_sends_clients_to_the_leader() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = brokers(folder.path());
    let expected = (1..).zip(&servers).map(|(id, it)| (id, port(it), format!("rack-{}", id - 1)));
    let expected: Vec<_> = expected.collect();
    for server in &servers {
        let brokers = metadata(server).brokers.into_iter();
        let found = brokers.map(|it| (*it.node_id, it.port, it.rack.unwrap().to_string()));
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
    let before = until(|| {
        let first = metadata(&servers[0]).topics.remove(0).partitions.remove(0);
        let codes: Vec<_> = servers.iter().map(|server| produce(server, 0, 9)).collect();
        let wanted = (1..=3).map(|id| if id == *first.leader_id { 0 } else { NOT_LEADER });
        wanted.eq(codes).then_some(first)
    });
    assert_eq!((before.replica_nodes.len(), before.isr_nodes.len()), (3, 3));
    for server in &servers {
        assert_ne!(
            produce(server, 0, 7),
            NOT_LEADER,
            "KafkaJS would drop the records in its retry"
        );
    }

    servers.remove(usize::try_from(*before.leader_id - 1).unwrap()).shutdown().unwrap();
    let after = until(|| {
        let mut found = metadata(&servers[0]);
        let first = found.topics.remove(0).partitions.remove(0);
        (first.leader_id != before.leader_id
            && first.error_code == 0
            && !first.offline_replicas.is_empty())
        .then_some(first)
    });
    assert!(after.leader_epoch > before.leader_epoch, "{after:?} after {before:?}");
    assert_eq!((after.offline_replicas, after.isr_nodes.len()), (vec![before.leader_id], 2));

    let topic = OffsetForLeaderTopic::default().with_topic(name("orders"));
    let topic = topic.with_partitions(vec![OffsetForLeaderPartition::default()]);
    let validate = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let end = until(|| {
        let responses = servers.iter().map(|server| Client::connect(server).ask(&validate, 4));
        responses.map(|mut it| it.topics[0].partitions.remove(0)).find(|it| it.error_code == 0)
    });
    assert_eq!((end.leader_epoch, end.end_offset), (0, 1), "a consumer need not truncate");

    servers.pop().unwrap().shutdown().unwrap();
    let is_alone = |it: &MetadataResponse| it.topics[0].partitions[0].offline_replicas.len() == 2;
    let alone = until(|| Some(metadata(&servers[0])).filter(is_alone));
    assert_eq!(alone.brokers.len(), 3, "a node without a quorum drops no broker");
}

#[test]
fn a_consumer_is_sent_to_the_follower_in_its_rack_while_that_follower_can_serve_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = brokers(folder.path());
    let leader = until(|| servers.iter().position(|server| produce(server, 0, 9) == 0));
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // Returns the error code, the preferred broker, and whether the response has records.
    let fetch = |server: &Server, rack: usize| {
        let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(name("orders"));
        let request = FetchRequest::default()
            .with_topics(vec![topic.with_partitions(vec![partition])])
            .with_rack_id(format!("rack-{rack}").into());
        let data = Client::connect(server).ask(&request, 11).responses[0].partitions.remove(0);
        (
            data.error_code,
            *data.preferred_read_replica,
            data.records.is_some_and(|it| !it.is_empty()),
        )
    };
    let (served, broker) = ((0, -1, true), i32::try_from(follower).unwrap() + 1);
    until(|| (fetch(&servers[leader], follower) == (0, broker, false)).then_some(()));
    assert_eq!(fetch(&servers[follower], follower), served);
    assert_eq!(fetch(&servers[other], follower), (NOT_LEADER, -1, false));
    assert_eq!([leader, 7].map(|rack| fetch(&servers[leader], rack)), [served; 2]);

    // A node that has lost its replica sends the consumer back.
    let admin = crate::client(&servers[leader]);
    let node = |at: usize| crate::client(&servers[at]).describe_cluster().unwrap().node;
    admin.set_replicas("orders", 2, 0).unwrap();
    until(|| admin.move_partition("orders", 0, &[node(leader), node(other)]).ok());
    until(|| admin.list_moves(MoveSelection::InProgress).ok().filter(Vec::is_empty));
    until(|| admin.move_leader("orders", 0, Some(node(leader))).ok());
    let broker = i32::try_from(leader).unwrap() + 1;
    until(|| (fetch(&servers[follower], follower) == (0, broker, false)).then_some(()));

    servers.remove(other).shutdown().unwrap();
    until(|| servers.iter().find(|server| fetch(server, other) == served));
}

#[test]
fn a_group_keeps_its_generation_and_offsets_and_a_lone_node_reports_neither() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = brokers(folder.path());
    let group = || GroupId(text("readers"));
    let join = JoinGroupRequest::default()
        .with_group_id(group())
        .with_session_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    let joined = until(|| {
        let joined = Client::connect(&servers[coordinator(&servers)]).ask(&join, 3);
        (joined.error_code == 0).then_some(joined)
    });
    let (member, generation) = (joined.member_id, joined.generation_id);
    let sync = SyncGroupRequest::default().with_group_id(group()).with_member_id(member.clone());
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(9);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(name("orders"))
        .with_partitions(vec![partition]);
    let commit = OffsetCommitRequest::default()
        .with_group_id(group())
        .with_member_id(member.clone())
        .with_generation_id_or_member_epoch(generation)
        .with_topics(vec![topic]);
    let commit_at =
        |server| Client::connect(server).ask(&commit, 7).topics[0].partitions[0].error_code;
    let first = coordinator(&servers);
    let synced = Client::connect(&servers[first]).ask(&sync.with_generation_id(generation), 3);
    assert_eq!((synced.error_code, commit_at(&servers[first])), (0, 0));
    assert_eq!(commit_at(&servers[(first + 1) % 3]), NOT_COORDINATOR);

    servers.remove(first).shutdown().unwrap();
    let beat = HeartbeatRequest::default().with_group_id(group()).with_member_id(member);
    let beat = beat.with_generation_id(generation);
    let beat_at =
        |server: &Server| Client::connect(server).try_ask(&beat, 3).map(|it| it.error_code);
    let is_final = |code: &i16| ![COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR].contains(code);
    assert_eq!(until(|| beat_at(&servers[coordinator(&servers)]).filter(is_final)), 0);
    let topic = OffsetFetchRequestTopic::default().with_name(name("orders"));
    let topics = Some(vec![topic.with_partition_indexes(vec![0])]);
    let fetch = OffsetFetchRequest::default().with_group_id(group()).with_topics(topics);
    let fetch_at = |server: &Server| {
        let found = Client::connect(server).try_ask(&fetch, 5)?;
        Some((found.error_code, found.topics[0].partitions[0].committed_offset))
    };
    let second = coordinator(&servers);
    assert_eq!(fetch_at(&servers[second]), Some((0, 9)));

    // Stop a second node. The coordinator then cannot know whether the other two nodes have replaced it.
    servers.remove(1 - second).shutdown().unwrap();
    assert_eq!(fetch_at(&servers[0]), None, "librdkafka would not retry after an error code");
    assert_eq!(until(|| beat_at(&servers[0])), COORDINATOR_NOT_AVAILABLE);
}

#[test]
fn a_new_topic_reports_the_replicas_that_it_has() {
    use kafka_protocol::messages::CreateTopicsRequest;
    use kafka_protocol::messages::create_topics_request::CreatableTopic;
    let folder = tempfile::tempdir().unwrap();
    let servers = brokers(folder.path());
    let topic = CreatableTopic::default().with_name(name("new")).with_num_partitions(1);
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(1)]);
    let created = &Client::connect(&servers[1]).ask(&request, 5).topics[0];
    assert_eq!((created.error_code, created.replication_factor), (0, 3));
}
