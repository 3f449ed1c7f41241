//! Tests read levels: the records that each node's response must include.

use pyralog_client::{
    ConsumerConfig, Durability, LogConfig, ProducerConfig, Quorums, ReadLevel, Record, Stop,
    TransactionConfig,
};
use pyralog_log::batch::{self, BuilderConfig, RowsBuilder};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_wire::Response;
use pyralog_wire::message::{self, Acks, Append, FetchFrom, FindOffset};

use crate::forwarding::call_until_ok;
use crate::{client, three};

#[test]
fn a_linearizable_read_sees_what_was_acknowledged_before_through_any_node() {
    sees_acknowledged_records(message::ReadLevel::Linearizable);
}

#[test]
fn a_quorum_read_sees_what_was_acknowledged_before_on_any_node() {
    sees_acknowledged_records(message::ReadLevel::Quorum);
}

#[test]
fn a_read_without_staleness_sees_what_was_acknowledged_before_on_any_node() {
    sees_acknowledged_records(message::ReadLevel::Bounded { staleness_ms: 0 });
}

fn sees_acknowledged_records(level: message::ReadLevel) {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let log: LogId = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    let partition = PartitionId::ZERO;
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&batch::Record::default()).unwrap();
    let payload = builder.finish(None).unwrap();
    for writer in &servers {
        for reader in &servers {
            let append = Append { log, partition, durability: None, acks: Acks::Quorum };
            let Response::Append(appended) = call_until_ok(writer, append, &payload).response
            else {
                panic!()
            };
            let find = FindOffset { log, partition, at: FetchFrom::Latest, level };
            let Response::FindOffset(found) = call_until_ok(reader, find, &[]).response else {
                panic!()
            };
            assert_eq!(found.offset, appended.next_offset);
        }
    }
}

#[test]
fn a_quorum_read_sees_a_committed_transaction_and_does_not_wait_for_an_open_one() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let writer = client(&servers[0]);
    let config = LogConfig { durability: Durability::Written, ..LogConfig::default() };
    let log = writer.create_log("a", config).unwrap().id;
    let highs = || {
        let (at, level) = (FetchFrom::Latest, message::ReadLevel::Quorum);
        let find = FindOffset { log, partition: PartitionId::ZERO, at, level };
        let high = |server| match call_until_ok(server, find, &[]).response {
            Response::FindOffset(found) => found.high.get(),
            other => panic!("{other:?}"),
        };
        servers.iter().map(high).collect::<Vec<_>>()
    };
    let mut producer = writer.transactional_producer("t", TransactionConfig::default()).unwrap();
    producer.begin().unwrap();
    producer.send("a", Record::new(b"one")).unwrap();
    producer.flush().unwrap();
    assert_eq!(highs(), [0; 3]);
    producer.commit().unwrap();
    assert_eq!(highs(), [2; 3], "the record and the commit marker");
}

#[test]
fn an_invalid_read_quorum_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let server = crate::start(folder.path());
    let client = client(&server);
    client.create_log("a", LogConfig::default()).unwrap();
    let refused = client.set_log_property("a", Quorums::PROPERTY, Some("3/2/4")).unwrap_err();
    assert!(refused.to_string().contains("must be N/W/R"), "{refused}");
}

#[test]
fn a_replica_lets_programs_read_what_they_wrote_even_when_it_is_alone() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let alone = servers.pop().unwrap();
    let writer = client(&servers[0]);
    let log: LogId = writer.create_log("a", LogConfig::default()).unwrap().id;
    let mut producer = writer.producer("a", ProducerConfig::default()).unwrap();
    let read = |level| {
        let reader = client(&alone).with_read_level(level);
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let mut consumer = reader.consumer("a", config).unwrap();
        let mut found = 0;
        while let Some(batch) = consumer.next().unwrap() {
            found += batch.len();
        }
        (found, consumer.token())
    };
    for records in 1..=20 {
        producer.send_detached(Record::new(b"mine")).unwrap();
        producer.flush().unwrap();
        let token = producer.token();
        assert_eq!(read(ReadLevel::Session(token.clone())), (records, token));
    }
    let (at, level) = (FetchFrom::Latest, message::ReadLevel::Session { after: Offset::new(20) });
    call_until_ok(&alone, FindOffset { log, partition: PartitionId::ZERO, at, level }, &[]);
    for server in servers {
        server.shutdown().unwrap();
    }
    for level in [ReadLevel::Session(producer.token()), ReadLevel::Eventual] {
        assert_eq!(read(level), (20, producer.token()));
    }
}
