//! Tests read levels: the records that each node's response must include.

use pyralog_client::{ConsumerConfig, LogConfig, ProducerConfig, ReadLevel, Record, Stop};
use pyralog_log::batch::{self, BuilderConfig, RowsBuilder};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_wire::Response;
use pyralog_wire::message::{self, Acks, Append, FetchFrom, FindOffset};

use crate::forwarding::call_until_ok;
use crate::{client, three};

#[test]
fn a_linearizable_read_sees_what_was_acknowledged_before_through_any_node() {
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
            let (at, level) = (FetchFrom::Latest, message::ReadLevel::Linearizable);
            let find = FindOffset { log, partition, at, level };
            let Response::FindOffset(found) = call_until_ok(reader, find, &[]).response else {
                panic!()
            };
            assert_eq!(found.offset, appended.next_offset);
        }
    }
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
