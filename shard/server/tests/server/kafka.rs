//! Tests Kafka clients and native clients on the same logs. Requests and responses come from the `kafka-protocol`
//! crate.

mod accounts;
mod client;
mod keys;
mod permissions;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, ApiVersionsRequest, CreateTopicsRequest, DeleteGroupsRequest,
    DeleteRecordsRequest, DescribeConfigsRequest, DescribeLogDirsRequest, EndTxnRequest,
    FetchRequest, GroupId, IncrementalAlterConfigsRequest, InitProducerIdRequest,
    ListGroupsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
    TransactionalId,
};
use kafka_protocol::protocol::{Decodable, Request};
use kafka_protocol::records::{
    Compression, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions,
};
use pyralog_log::batch::{BodyKind, Items};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_shard::{KafkaConfig, Server, StartError};
use pyralog_wire::message::{Fetch, FetchFrom};
use pyralog_wire::{ErrorCode, LogConfig, Response};

use self::client::{Client, kafka, name, records, text};
use crate::support::{self, Peer, assert_refused, batch, log_config, memory_config, start};

fn serve(shards: usize) -> Server {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    start(pyralog_shard::ServerConfig { kafka: Some(kafka(any)), ..memory_config(shards) })
}

const UNKNOWN_PRODUCER: i16 = 59;

/// A non-transactional producer.
const PLAIN: (i64, bool) = (77, false);

fn produce(client: &mut Client, values: &[&'static str], first_sequence: i32) -> (i16, i64) {
    produce_as(PLAIN, client, values, first_sequence)
}

fn produce_as(
    producer: (i64, bool),
    client: &mut Client,
    values: &[&'static str],
    first_sequence: i32,
) -> (i16, i64) {
    produce_batch(client, records(producer, values, first_sequence), 9)
}

fn produce_batch(client: &mut Client, batch: Bytes, version: i16) -> (i16, i64) {
    let data = PartitionProduceData::default().with_records(Some(batch));
    let topic =
        TopicProduceData::default().with_name(name("orders")).with_partition_data(vec![data]);
    let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
    let answer = client.ask(&request, version);
    let answer = &answer.responses[0].partition_responses[0];
    assert_eq!(answer.log_start_offset, if answer.error_code == UNKNOWN_PRODUCER { 0 } else { -1 });
    (answer.error_code, answer.base_offset)
}

/// Re-encodes a batch with a different timestamp, as `KafkaJS` does in a retry.
fn stamped(mut batch: Bytes, timestamp: i64) -> Bytes {
    let mut records = RecordBatchDecoder::decode(&mut batch).unwrap().records;
    for record in &mut records {
        record.timestamp = timestamp;
    }
    let mut batch = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut batch, &records, &options).unwrap();
    batch.freeze()
}

/// Fetches the first partition starting at `from`. Returns its end offset and the records.
fn fetch(client: &mut Client, from: i64) -> (i64, Vec<(i64, Bytes)>) {
    let (end, mut batches) = fetch_bytes(client, from);
    let sets = RecordBatchDecoder::decode_all(&mut batches).unwrap();
    let found =
        sets.iter().flat_map(|set| &set.records).filter(|it| it.offset >= from && !it.control);
    (end, found.map(|it| (it.offset, it.value.clone().unwrap())).collect())
}

fn fetch_bytes(client: &mut Client, from: i64) -> (i64, Bytes) {
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let partition = partition.with_fetch_offset(from);
    let topic = FetchTopic::default().with_topic(name("orders")).with_partitions(vec![partition]);
    let answer = client.ask(&FetchRequest::default().with_topics(vec![topic]), 11);
    let partition = &answer.responses[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    (partition.high_watermark, partition.records.clone().unwrap())
}

#[test]
fn kafka_clients_read_only_committed_native_transactions() {
    use pyralog_client::{ClientConfig, Record, TransactionConfig, blocking};
    let server = serve(2);
    Peer::connect(&server).create("orders", log_config(1));
    let native =
        blocking::Client::connect([server.addresses().listen.to_string()], ClientConfig::default());
    let mut producer =
        native.unwrap().transactional_producer("t", TransactionConfig::default()).unwrap();
    let mut client = Client::connect(&server);
    for value in ["committed", "open"] {
        producer.begin().unwrap();
        producer.send("orders", Record::new(value.as_bytes())).unwrap();
        if value == "open" { producer.flush() } else { producer.commit() }.unwrap();
        assert_eq!(fetch(&mut client, 0), (2, vec![(0, Bytes::from("committed"))]));
    }
}

#[test]
fn old_clients_get_the_versions_that_they_probe_for() {
    let server = serve(1);
    Peer::connect(&server).create("orders", log_config(1));
    let mut client = Client::connect(&server);
    assert_eq!(client.ask(&ApiVersionsRequest::default(), 0).api_keys[0].min_version, 0);
    let empty = MetadataRequest::default().with_topics(Some(Vec::new()));
    assert_eq!([0, 1].map(|version| client.ask(&empty, version).topics.len()), [1, 0]);
}

#[test]
fn a_request_for_the_offsets_topic_does_not_create_it() {
    let server = serve(1);
    let topic = MetadataRequestTopic::default().with_name(Some(name("__consumer_offsets")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    assert_eq!(Client::connect(&server).ask(&request, 9).topics[0].error_code, 3);
}

#[test]
fn a_committed_offset_of_minus_one_is_read_back() {
    use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
    let server = serve(1);
    Peer::connect(&server).create("orders", log_config(1));
    let (mut client, group) = (Client::connect(&server), GroupId(text("g")));
    for (offset, stored) in [(90, 90), (-1, -1), (-2, 0)] {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_name(name("orders"));
        let topics = vec![topic.with_partitions(vec![partition])];
        client.ask(
            &OffsetCommitRequest::default().with_group_id(group.clone()).with_topics(topics),
            7,
        );
        let topic = OffsetFetchRequestTopic::default().with_name(name("orders"));
        let topics = Some(vec![topic.with_partition_indexes(vec![0])]);
        let request =
            OffsetFetchRequest::default().with_group_id(group.clone()).with_topics(topics);
        assert_eq!(client.ask(&request, 5).topics[0].partitions[0].committed_offset, stored);
    }
}

#[test]
fn a_fetch_respects_the_minimum_and_maximum_size_of_its_response() {
    let server = serve(2);
    let mut peer = Peer::connect(&server);
    let log = peer.create("orders", log_config(3)).id;
    for partition in 0..3 {
        peer.append(log, partition, &batch(&[&[7; 1000]])).unwrap();
    }
    let partition =
        |it| FetchPartition::default().with_partition(it).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name("orders"));
    let request = FetchRequest::default()
        .with_topics(vec![topic.with_partitions((0..3).map(partition).collect())]);
    let kilobytes = |client: &mut Client, request| {
        let partitions = client.ask::<FetchRequest>(&request, 11).responses.remove(0).partitions;
        partitions.into_iter().map(|it| it.records.unwrap().len() / 1000).collect::<Vec<_>>()
    };
    let client = &mut Client::connect(&server);
    assert_eq!(kilobytes(client, request.clone().with_max_bytes(2500)), [1, 1, 0]);
    assert_eq!(kilobytes(client, request.clone().with_max_bytes(10)), [1, 0, 0]);
    std::thread::scope(|scope| {
        let request = request.with_min_bytes(12_000).with_max_wait_ms(30_000);
        let waiting = scope.spawn(|| kilobytes(client, request));
        for _ in 0..30 {
            peer.append(log, 1, &batch(&[&[7; 1000]])).unwrap();
        }
        assert!(waiting.join().unwrap().iter().sum::<usize>() >= 11);
    });
}

#[test]
fn both_protocols_read_what_the_other_has_written() {
    let server = serve(2);
    let mut peer = Peer::connect(&server);
    let log = peer.create("orders", log_config(1)).id;
    peer.append(log, 0, &batch(&[b"native"])).unwrap();

    let mut client = Client::connect(&server);
    assert_eq!(produce(&mut client, &["one", "two"], 0), (0, 1));
    assert_eq!(produce(&mut client, &["one", "two"], 0), (0, 1), "sent again");
    assert_eq!(produce(&mut client, &["five"], 4), (45, -1), "some are missing");
    assert_eq!(peer.values(log, 0, 0), [&b"native"[..], b"one", b"two"]);

    let found = [(0, "native".into()), (1, "one".into()), (2, "two".into())];
    assert_eq!(fetch(&mut client, 0), (3, found.to_vec()));
}

#[test]
fn kafka_clients_skip_erased_records_and_their_producer_continues() {
    let (data, any) = (tempfile::tempdir().unwrap(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let config = support::durable_config(1, data.path());
    let server = start(pyralog_shard::ServerConfig { kafka: Some(kafka(any)), ..config });
    let (mut peer, mut client) = (Peer::connect(&server), Client::connect(&server));
    let log = peer.create("orders", log_config(1)).id;
    assert_eq!(produce(&mut client, &["one", "two", "three"], 0), (0, 0));
    assert_eq!(produce(&mut client, &["four"], 3), (0, 3));
    let ranges = vec![1.into()..2.into(), 3.into()..4.into()];
    let erase = pyralog_wire::message::EraseRecords { log, partition: PartitionId::ZERO, ranges };
    peer.ask(erase, &[]).unwrap();
    assert_eq!(produce(&mut client, &["five"], 4), (0, 5));
    let found: std::collections::BTreeSet<_> =
        (0..6).flat_map(|from| fetch(&mut client, from).1).collect();
    assert_eq!(found, [(0, "one".into()), (2, "three".into()), (5, "five".into())].into());
}

#[test]
fn an_unknown_producer_resumes_at_the_first_batch_that_it_retries() {
    let server = serve(1);
    let mut peer = Peer::connect(&server);
    let log = peer.create("orders", log_config(1)).id;
    let mut client = Client::connect(&server);
    let mut send = |id, value, sequence| produce_as((id, false), &mut client, &[value], sequence).0;
    // The second batch of this producer overtakes the first.
    assert_eq!([send(1, "b", 1), send(1, "a", 0), send(1, "b", 1)], [7, 0, 0]);
    for expected in [7, 7, 0] {
        assert_eq!([send(2, "c", 40), send(2, "d", 41)], [expected; 2]);
    }
    assert_eq!(send(2, "never stored", 39), 45);
    assert_eq!(peer.values(log, 0, 0), [b"a", b"b", b"c", b"d"]);
}

#[test]
fn other_records_with_the_sequence_numbers_of_a_stored_batch_are_not_acknowledged() {
    // A log with a key index stores columnar batches.
    for key_index in [false, true] {
        let server = serve(1);
        Peer::connect(&server).create("orders", LogConfig { key_index, ..log_config(1) });
        let send = |values: &[&'static str], timestamp| {
            produce_batch(
                &mut Client::connect(&server),
                stamped(records(PLAIN, values, 0), timestamp),
                7,
            )
        };
        assert_eq!(send(&["one", "two"], 1), (0, 0));
        assert_eq!(send(&["one", "two"], 2), (0, 0), "a retry, encoded again");
        assert_eq!(send(&["one", "new"], 1), (45, -1));
        assert_eq!(send(&["on", "etwo"], 1), (45, -1));
    }
}

/// Sends one native fetch. Returns the body kinds of its batches, and the next offset.
fn bodies(peer: &mut Peer, log: LogId, bytes_max: u32) -> (Vec<BodyKind>, u64) {
    let request = Fetch { bytes_max, ..support::fetch(log, 0, FetchFrom::Earliest) };
    peer.send(request, &[]);
    let support::Received { reply, payload: stream, .. } = peer.receive().unwrap();
    let Ok(Response::Fetch(fetched)) = support::answer(reply) else { panic!("no records") };
    let batches = Items::new(&stream).batches();
    let kinds = batches.map(|batch| batch.unwrap().verify().unwrap().header().body_kind);
    (kinds.collect(), fetched.next_offset.get())
}

#[test]
fn batches_go_back_as_they_came_and_native_readers_get_columns_on_every_core() {
    let server = serve(2);
    let log = Peer::connect(&server).create("orders", log_config(1)).id;
    let mut client = Client::connect(&server);
    let wide = "x".repeat(100_000).leak();
    let sent = [records(PLAIN, &["one", wide], 0), records(PLAIN, &["three"], 2)];
    assert_eq!(produce(&mut client, &["one", wide], 0), (0, 0));
    assert_eq!(produce(&mut client, &["three"], 2), (0, 2));
    let back = fetch_bytes(&mut client, 0).1;
    assert_eq!(back, [&sent[0], &2_i64.to_be_bytes()[..], &sent[1][8..]].concat());
    for core in 0..2 {
        let mut peer = Peer::connect_to(&server, core);
        assert_eq!(bodies(&mut peer, log, 1 << 20), (vec![BodyKind::Rows; 2], 3));
        // Both batches fit within this limit as stored, but not after conversion to the columnar format.
        assert_eq!(bodies(&mut peer, log, 100_600), (vec![BodyKind::Rows], 2));
        assert_eq!(peer.values(log, 0, 0), [b"one", wide.as_bytes(), b"three"]);
    }
}

#[test]
fn a_log_whose_keys_are_looked_up_stores_columns() {
    let server = serve(1);
    Peer::connect(&server).create("orders", LogConfig { key_index: true, ..log_config(1) });
    let mut client = Client::connect(&server);
    assert_eq!(produce(&mut client, &["one"], 0), (0, 0));
    assert_eq!(produce(&mut client, &["one"], 0), (0, 0), "sent again");
    assert_ne!(fetch_bytes(&mut client, 0).1, records(PLAIN, &["one"], 0));
    assert_eq!(fetch(&mut client, 0), (1, vec![(0, "one".into())]));
}

#[test]
fn with_ports_of_their_own_cores_are_brokers_that_lead_what_they_own() {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let config = KafkaConfig { has_core_ports: true, ..kafka(any) };
    let server = start(pyralog_shard::ServerConfig { kafka: Some(config), ..memory_config(3) });
    let log = Peer::connect(&server).create("orders", log_config(6)).id;
    let topic = MetadataRequestTopic::default().with_name(Some(name("orders")));
    let ask = MetadataRequest::default().with_topics(Some(vec![topic]));
    let told = Client::connect(&server).ask(&ask, 9);
    let leaders = told.topics[0].partitions.iter().map(|partition| *partition.leader_id - 1);
    let owners = (0..6).map(|at| pyralog_shard::ownership::owner(log, PartitionId::new(at), 3));
    assert!(leaders.eq(owners.map(|core| i32::try_from(core).unwrap())));
    assert_eq!(told.brokers.len(), 3);
    let mut measured = Vec::new();
    for broker in &told.brokers {
        let port = u16::try_from(broker.port).unwrap();
        let mut client = Client(TcpStream::connect((&*broker.host, port)).unwrap());
        assert_eq!(client.ask(&ask, 9).brokers, told.brokers);
        let dirs = client.ask(&DescribeLogDirsRequest::default().with_topics(None), 2);
        let topics = dirs.results.into_iter().flat_map(|dir| dir.topics);
        let partitions = topics.filter(|it| it.name == name("orders")).flat_map(|it| it.partitions);
        measured.extend(partitions.map(|it| (it.partition_index, broker.node_id)));
    }
    measured.sort();
    let led = told.topics[0].partitions.iter().map(|it| (it.partition_index, it.leader_id));
    assert_eq!(
        measured,
        led.collect::<Vec<_>>(),
        "each broker reports only the partitions that it leads"
    );
}

#[test]
fn readers_get_records_of_a_transaction_once_it_is_committed() {
    let server = serve(2);
    Peer::connect(&server).create("orders", log_config(1));
    let mut client = Client::connect(&server);
    let id = TransactionalId(text("mover"));
    let init = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
    let answer = client.ask(&init.with_transaction_timeout_ms(60_000), 4);
    assert_eq!((answer.error_code, answer.producer_epoch), (0, 0));
    let producer = answer.producer_id;
    let topic = AddPartitionsToTxnTopic::default().with_name(name("orders"));
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer)
        .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
    let end = EndTxnRequest::default().with_transactional_id(id).with_producer_id(producer);
    for (at, is_committed) in [(0, false), (2, true)] {
        let added = client.ask(&add, 3);
        let results = &added.results_by_topic_v3_and_below[0].results_by_partition;
        assert_eq!(results[0].partition_error_code, 0);
        let sequence = i32::try_from(at / 2).unwrap();
        assert_eq!(produce_as((*producer, true), &mut client, &["moved"], sequence), (0, at));
        assert_eq!(fetch(&mut client, at), (at, vec![]), "readers wait");
        let ended = client.ask(&end.clone().with_committed(is_committed), 3);
        assert_eq!(ended.error_code, 0);
        let found = if is_committed { vec![(at, "moved".into())] } else { vec![] };
        assert_eq!(fetch(&mut client, at), (at + 2, found));
    }
}

#[test]
fn a_batch_that_reuses_sequence_numbers_of_an_aborted_one_is_refused() {
    let server = serve(1);
    Peer::connect(&server).create("orders", log_config(1));
    let mut client = Client::connect(&server);
    let id = TransactionalId(text("mover"));
    let init = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
    let producer = client.ask(&init.with_transaction_timeout_ms(60_000), 4).producer_id;
    let topic = AddPartitionsToTxnTopic::default().with_name(name("orders"));
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer)
        .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
    let abort = EndTxnRequest::default().with_transactional_id(id).with_producer_id(producer);
    let send = |client: &mut Client, values: &[&'static str], sequence| {
        produce_as((*producer, true), client, values, sequence)
    };
    client.ask(&add, 3);
    assert_eq!(send(&mut client, &["a", "b"], 0), (0, 0));
    let retry = stamped(records((*producer, true), &["a", "b"], 0), 1);
    assert_eq!(produce_batch(&mut client, retry, 7), (0, 0));
    let same_length = records((*producer, true), &["a", "x"], 0);
    assert_eq!(produce_batch(&mut client, same_length, 7), (UNKNOWN_PRODUCER, -1));
    assert_eq!(client.ask(&abort, 3).error_code, 0);

    client.ask(&add, 3);
    for values in [&["a", "b"][..], &["c"], &["c", "d"], &["c", "d", "e"]] {
        assert_eq!(send(&mut client, values, 0), (UNKNOWN_PRODUCER, -1), "{values:?}");
    }
    // A request of the aborted transaction arrives late, just before the batch that reuses its sequence numbers.
    assert_eq!(send(&mut Client::connect(&server), &["late"], 2), (0, 3));
    assert_eq!(send(&mut client, &["next"], 2), (UNKNOWN_PRODUCER, -1));
    assert_eq!(client.ask(&abort, 3).error_code, 0);

    // Two late requests arrive. A newer batch has already reused the sequence numbers of the first late request.
    client.ask(&add, 3);
    assert_eq!(send(&mut client, &["next"], 3), (0, 5));
    let mut late = Client::connect(&server);
    assert_eq!(send(&mut late, &["late"], 3), (UNKNOWN_PRODUCER, -1));
    assert_eq!(send(&mut late, &["later"], 4), (UNKNOWN_PRODUCER, -1));
}

#[test]
fn administrators_read_and_change_settings_and_delete_records() {
    let server = serve(2);
    let mut client = Client::connect(&server);
    let setting = |value| {
        let config = CreatableTopicConfig::default().with_name(text("retention.ms"));
        config.with_value(Some(text(value)))
    };
    let topic = CreatableTopic::default().with_name(name("_orders")).with_num_partitions(1);
    let topic = topic.with_replication_factor(1).with_configs(vec![setting("60000")]);
    let answer = client.ask(&CreateTopicsRequest::default().with_topics(vec![topic]), 7);
    assert_eq!(answer.topics[0].error_code, 0, "{answer:?}");

    let topic = CreatableTopic::default().with_name(name("copied")).with_num_partitions(1);
    let topic = topic.with_replication_factor(3);
    let answer = client.ask(&CreateTopicsRequest::default().with_topics(vec![topic]), 7);
    assert_eq!(answer.topics[0].error_code, 38, "{answer:?}");
    assert_refused(Peer::connect(&server).describe("copied"), ErrorCode::UnknownLog);

    let resource = DescribeConfigsResource::default().with_resource_type(2);
    let resource = resource.with_resource_name(text("_orders"));
    let resource = resource.with_configuration_keys(Some(vec![text("retention.ms")]));
    let describe = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let retention = |client: &mut Client| {
        let answer = client.ask(&describe, 4);
        let [config] = &answer.results[0].configs[..] else { panic!("{answer:?}") };
        config.value.clone().unwrap()
    };
    assert_eq!(retention(&mut client), text("60000"));
    let config = AlterableConfig::default().with_name(text("retention.ms"));
    let configs = vec![config.with_value(Some(text("70000")))];
    let resource = AlterConfigsResource::default().with_resource_type(2).with_configs(configs);
    let resource = resource.with_resource_name(text("_orders"));
    let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.ask(&alter, 1);
    assert_eq!(answer.responses[0].error_code, 0, "{answer:?}");
    assert_eq!(retention(&mut client), text("70000"));

    let mut peer = Peer::connect(&server);
    let log = peer.create("orders", log_config(1)).id;
    assert_eq!(produce(&mut client, &["one", "two"], 0), (0, 0));
    let partition = DeleteRecordsPartition::default().with_offset(1);
    let topic = DeleteRecordsTopic::default().with_name(name("orders"));
    let topic = topic.with_partitions(vec![partition]);
    let answer = client.ask(&DeleteRecordsRequest::default().with_topics(vec![topic]), 2);
    let partition = &answer.topics[0].partitions[0];
    assert_eq!((partition.error_code, partition.low_watermark), (0, 1));
    assert_eq!(peer.values(log, 0, 1), [&b"two"[..]]);
}

#[test]
fn a_group_without_members_is_there_until_it_is_deleted() {
    let server = serve(2);
    Peer::connect(&server).create("orders", log_config(1));
    let mut client = Client::connect(&server);
    let group = || GroupId(text("reports"));
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(7);
    let partition = partition.with_committed_metadata(Some(text("half")));
    let topic = OffsetCommitRequestTopic::default().with_name(name("orders"));
    let commit = OffsetCommitRequest::default().with_group_id(group());
    let commit = commit.with_topics(vec![topic.with_partitions(vec![partition])]);
    assert_eq!(client.ask(&commit, 8).topics[0].partitions[0].error_code, 0);

    let fetch = OffsetFetchRequest::default().with_group_id(group()).with_topics(None);
    let answer = client.ask(&fetch, 7);
    let partition = &answer.topics[0].partitions[0];
    let expected = (7, Some(text("half")));
    assert_eq!((partition.committed_offset, partition.metadata.clone()), expected);

    let listed = client.ask(&ListGroupsRequest::default(), 4).groups;
    let listed: Vec<_> = listed.into_iter().map(|it| (it.group_id, it.group_state)).collect();
    assert_eq!(listed, [(group(), text("Empty"))]);
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
    assert_eq!(client.ask(&delete, 2).results[0].error_code, 0);
    assert_eq!(client.ask(&delete, 2).results[0].error_code, 69, "it has gone");
    assert_eq!(client.ask(&ListGroupsRequest::default(), 4).groups, []);
}

#[test]
fn requests_of_all_sizes_come_whole_over_one_connection() {
    let server = serve(1);
    let mut peer = Peer::connect(&server);
    let log = peer.create("orders", log_config(1)).id;
    let mut client = Client::connect(&server);
    let lens = [20_000, 5, 60_000, 30_000, 16_000, 17_000, 60_000];
    let values = ["a", "b", "c", "d", "e", "f", "g"].into_iter().zip(lens);
    let values: Vec<&'static str> = values.map(|(text, len)| &*text.repeat(len).leak()).collect();
    for (at, value) in (0..).zip(&values) {
        assert_eq!(produce(&mut client, &[value], at), (0, at.into()));
    }
    assert!(peer.values(log, 0, 0).iter().eq(values.iter().map(|value| value.as_bytes())));
}

#[test]
fn what_is_no_request_of_kafka_ends_its_connection_only() {
    let server = serve(1);
    let mut other = Client::connect(&server);
    for bytes in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 8, 0, 99, 0, 0, 0, 0, 0, 0], &[0, 0, 0, 1, 7]]
    {
        let mut client = Client::connect(&server);
        client.0.write_all(bytes).unwrap();
        assert_eq!(client.0.read_to_end(&mut Vec::new()).unwrap(), 0, "{bytes:?}");
    }
    // A client with a newer protocol version learns which versions are supported.
    assert_eq!(other.ask_for_versions_in(99), 35);
    let topic = MetadataRequestTopic::default().with_name(Some(name("new")));
    let answer = other.ask(&MetadataRequest::default().with_topics(Some(vec![topic])), 9);
    assert_eq!(answer.topics[0].partitions.len(), 4, "the metadata request creates the topic");
    assert_eq!(answer.brokers[0].port, i32::from(server.addresses().kafka.unwrap().port()));
}

impl Client {
    /// Sends `ApiVersions` in a version that no server supports, and returns the error code.
    fn ask_for_versions_in(&mut self, version: i16) -> i16 {
        let mut bytes = vec![0, 0, 0, 10, 0, 18];
        bytes.extend(version.to_be_bytes());
        bytes.extend([0, 0, 0, 5, 0xff, 0xff]);
        self.0.write_all(&bytes).unwrap();
        let mut len = [0; 4];
        self.0.read_exact(&mut len).unwrap();
        let mut answer = vec![0; u32::from_be_bytes(len) as usize];
        self.0.read_exact(&mut answer).unwrap();
        let mut answer = Bytes::from(answer).slice(4..);
        let answer = <ApiVersionsRequest as Request>::Response::decode(&mut answer, 0).unwrap();
        answer.error_code
    }
}

#[test]
fn other_machines_get_in_only_if_the_operator_says_so() {
    let everywhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let mut config = memory_config(1);
    config.kafka = Some(kafka(everywhere));
    let refused = Server::start(config.clone()).unwrap_err();
    assert!(matches!(refused, StartError::Config(_)), "{refused}");
    assert!(refused.to_string().contains("--insecure"), "{refused}");
    config.insecure = true;
    assert!(start(config).addresses().kafka.is_some());
}

#[test]
fn a_taken_port_stops_no_server_that_can_go_without() {
    let first = serve(1);
    let address = first.addresses().kafka.unwrap();
    let mut config = memory_config(1);
    config.kafka = Some(KafkaConfig { is_optional: true, ..kafka(address) });
    assert_eq!(start(config).addresses().kafka, None);
}
