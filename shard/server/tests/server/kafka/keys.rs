//! Tests the placement and the erasure of keys, across protocols.

use std::path::Path;
use std::time::{Duration, Instant};

use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use pyralog_client::blocking::Client as NativeClient;
use pyralog_client::{
    ClientConfig, KeyPartitioner, LogChanges, LogOptions, LogProperty, ProducerConfig, Record,
};
use pyralog_log::batch::{BuilderConfig, RowsBuilder};
use pyralog_shard::ServerConfig;
use pyralog_wire::config::Compaction;
use pyralog_wire::message::ConfigureLog;

use super::*;

const INVALID_CONFIG: i16 = 40;

fn serve_durably(data: &Path) -> (Server, NativeClient) {
    let kafka = Some(kafka(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))));
    let mut config = ServerConfig { kafka, ..support::durable_config(2, data) };
    config.housekeeping.interval = Duration::from_millis(50);
    let server = start(config);
    let client =
        NativeClient::connect([server.addresses().listen.to_string()], ClientConfig::default());
    (server, client.unwrap())
}

fn send(client: &NativeClient, log: &str, key: &[u8], value: &[u8]) {
    let mut producer = client.producer(log, ProducerConfig::default()).unwrap();
    producer.send_detached(Record::keyed(key, value)).unwrap();
    producer.close().unwrap();
}

fn compacted(partitions: u32) -> LogConfig {
    LogConfig {
        compaction: Compaction { is_on: true, ..Compaction::default() },
        ..log_config(partitions)
    }
}

#[test]
fn a_log_keeps_its_partitioner_and_an_old_client_cannot_misplace_a_key() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve_durably(folder.path());
    let (mut old, key) = (Peer::connect(&server), b"foobar");
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&pyralog_log::batch::Record { key: Some(key), ..Default::default() }).unwrap();
    let keyed = builder.finish(None).unwrap();
    let options = LogOptions::from(LogConfig { key_index: true, ..log_config(4) });
    let crc32c = vec![KeyPartitioner::Crc32c.into()];
    for (name, properties, partition, is_open_to_old) in
        [("new", vec![], 2, false), ("old", crc32c, 0, true)]
    {
        let create =
            ConfigureLog { name: name.into(), options, properties, previous: None, master: None };
        old.ask(create, &[]).unwrap();
        let log = old.describe(name).unwrap().id;
        client.set_log_property(name, LogProperty::PARTITIONER, None).unwrap();
        let other = if is_open_to_old { "murmur2" } else { "crc32c" };
        client.set_log_property(name, LogProperty::PARTITIONER, Some(other)).unwrap_err();
        send(&client, name, key, b"value");
        assert_eq!(old.values(log, partition, 0), [b"value"]);
        assert!(client.latest(name, key).unwrap().is_some());
        assert_eq!(old.append(log, 0, &keyed).is_ok(), is_open_to_old);
        old.append(log, 0, &batch(&[b"no key"])).unwrap();
    }
    server.shutdown().unwrap();
}

#[test]
fn only_kafka_clients_add_partitions_to_a_compacted_topic() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve_durably(folder.path());
    let indexed = LogConfig { key_index: true, ..compacted(1) };
    for (topic, config, code) in [
        ("state", compacted(1), 0),
        ("indexed", indexed, INVALID_CONFIG),
        ("_db.shop", compacted(1), INVALID_CONFIG),
    ] {
        client.create_log(topic, config).unwrap();
        assert_eq!(
            client.add_partitions(topic, 2).unwrap_err().code(),
            Some(ErrorCode::InvalidConfig)
        );
        let grown = CreatePartitionsTopic::default().with_name(name(topic)).with_count(2);
        let response = Client::connect(&server)
            .ask(&CreatePartitionsRequest::default().with_topics(vec![grown]), 3);
        assert_eq!(response.results[0].error_code, code, "{topic}");
    }
    let compact = |is_on| {
        client.alter_log("state", LogChanges { compaction: Some(is_on), ..LogChanges::default() })
    };
    assert_eq!([true, false, true].map(|it| compact(it).is_ok()), [true, true, false]);
    server.shutdown().unwrap();
}

#[test]
fn the_log_of_a_database_keeps_compaction_and_takes_no_retention_limit() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve_durably(folder.path());
    client.create_log("_db.shop", compacted(1)).unwrap();
    client.create_log("state", compacted(1)).unwrap();
    for changes in [
        LogChanges { retention_ms: Some(86_400_000), ..LogChanges::default() },
        LogChanges { retention_bytes: Some(1 << 32), ..LogChanges::default() },
        LogChanges { compaction: Some(false), ..LogChanges::default() },
    ] {
        let error = client.alter_log("_db.shop", changes).unwrap_err();
        assert!(error.to_string().contains("is the log of a database"), "{error}");
        client.alter_log("state", changes).unwrap();
    }
    let history = LogChanges { compaction_lag_ms: Some(60_000), ..LogChanges::default() };
    client.alter_log("_db.shop", history).unwrap();
    server.shutdown().unwrap();
}

#[expect(clippy::disallowed_methods, reason = "the test reads the files of a real server")]
fn contains(path: &Path, secret: &[u8]) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), secret)),
        // Segments are preallocated, and the records of this test are at their start.
        Err(_) => std::fs::File::open(path).is_ok_and(|file| {
            let mut start = Vec::new();
            file.take(1 << 16).read_to_end(&mut start).unwrap();
            start.windows(secret.len()).any(|it| it == secret)
        }),
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test waits for a real server")]
fn the_maximum_compaction_lag_erases_an_overwritten_value_from_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = serve_durably(folder.path());
    client.create_log("users", compacted(1)).unwrap();
    send(&client, "users", b"ann", b"old address");
    send(&client, "users", b"ann", b"new address");
    assert!(contains(folder.path(), b"old address"));
    client.set_log_property("users", LogProperty::COMPACTION_LAG_MAX, Some("100")).unwrap();
    let deadline = Instant::now() + Duration::from_mins(1);
    while contains(folder.path(), b"old address") {
        assert!(Instant::now() < deadline, "the value is still on the disk");
    }
    assert!(contains(&folder.path().join("logs"), b"new address"));
    server.shutdown().unwrap();
}
