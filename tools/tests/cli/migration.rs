//! Tests of migration from Kafka. The source is a Pyralog server, which implements the Kafka protocol.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, Codec, ConsumerConfig, LogConfig, Offset, PartitionId, StartFrom, Stop,
};
use pyralog_formats::batch::{MirrorBatchBuilder, Record};
use pyralog_formats::ids::Timestamp;
use serde_json::{Value, json};

use crate::process::{FinishedCommand, RunningTestServer};

const LOG: &str = "orders";

fn connect(server: &RunningTestServer) -> Client {
    Client::connect([server.address()], ClientConfig::default()).unwrap()
}

/// Writes a record at every third offset of a range. Some records have no key or no value.
fn write(client: &Client, partition: u32, offsets: std::ops::Range<u64>) {
    let (mut batches, start) = (Vec::new(), client.find_offset(LOG, partition, StartFrom::Latest));
    let mut placer = MirrorBatchBuilder::new(start.unwrap().high);
    for offset in offsets.clone().step_by(3) {
        let text = offset.to_string();
        let record = Record {
            key: (offset % 2 == 0).then_some(text.as_bytes()),
            value: (offset % 5 > 0).then_some(b"value"),
            create_time: Timestamp::new(1_800_000_000_000_000 + offset.cast_signed() * 1000),
            headers: if offset % 7 == 0 { &[("ü", None), ("ü", Some(b"x"))] } else { &[] },
        };
        placer.push(offset.into(), &record, Codec::Lz4, &mut batches).unwrap();
    }
    placer.finish(offsets.end.into(), &mut batches);
    client.append_stored(LOG, partition.into(), batches).unwrap();
}

/// Returns everything that readers can observe of the log: each partition's start offset, end offset and records.
fn read(client: &Client) -> Vec<String> {
    let mut found = Vec::new();
    for partition in 0..2 {
        let range = client.find_offset(LOG, partition, StartFrom::Latest).unwrap();
        found.push(format!("partition {partition}: {} to {}", range.low, range.high));
        let partitions = vec![PartitionId::new(partition)];
        let config = ConsumerConfig { partitions, stop: Stop::AtEnd, ..Default::default() };
        let mut consumer = client.consumer(LOG, config).unwrap();
        while let Some(batch) = consumer.next().unwrap() {
            found.extend(batch.records().map(|it| {
                let headers: Vec<_> = it.headers.iter().collect();
                format!(
                    "{} {:?} {:?} {:?} {headers:?}",
                    it.offset, it.create_time, it.key, it.value
                )
            }));
        }
    }
    found
}

#[test]
fn topics_and_groups_move_over_with_the_same_offsets_and_go_on_from_there() {
    let data = tempfile::tempdir().unwrap();
    let (from, to) = (
        RunningTestServer::start(data.path(), &["--kafka", "127.0.0.1:0"]),
        RunningTestServer::fresh(),
    );
    let kafka = from.ready["kafka"].as_str().unwrap();
    let (source, target) = (connect(&from), connect(&to));
    let migrate =
        || -> FinishedCommand { to.run(&["migrate", "kafka", "--from", kafka, "--json"]) };

    source.create_log(LOG, LogConfig { partitions: 2, ..LogConfig::default() }).unwrap();
    write(&source, 0, 900..4000);
    source.truncate_before(LOG, 0, 1000).unwrap();
    let mut group = source.join_group("readers", LOG).unwrap();
    let positions = BTreeMap::from([(PartitionId::ZERO, Offset::new(2500))]);
    group.commit(positions.clone()).unwrap();
    let report = migrate().json();
    assert_eq!(report["topics"][0]["records"], 1000, "{report}");
    assert_eq!(read(&target), read(&source));

    write(&source, 0, 4100..4300);
    write(&source, 1, 0..50);
    let report = migrate().json();
    assert_eq!(report["topics"][0]["records"], 67 + 17, "{report}");
    assert_eq!(read(&target), read(&source));
    let found = target.groups().unwrap();
    let found = found.iter().flat_map(|group| &group.positions);
    let found: BTreeMap<_, _> = found.map(|it| (it.partition, it.next)).collect();
    assert_eq!(found, positions);

    to.run_with(&["produce", LOG, "--partition", "1"], b"mine\n").text();
    write(&source, 1, 50..60);
    let refused = migrate();
    assert_eq!(refused.code, 1, "{refused:?}");
    let report: Value = serde_json::from_slice(&refused.stdout).unwrap();
    let problem = report["topics"][0]["problem"].as_str().unwrap();
    assert!(problem.contains("has different records than the topic"), "{problem}");
}

/// A source and a target.
struct Migration {
    from: RunningTestServer,
    to: RunningTestServer,
    _data: tempfile::TempDir,
}

impl Migration {
    fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        let from = RunningTestServer::start(data.path(), &["--kafka", "127.0.0.1:0"]);
        Self { from, to: RunningTestServer::fresh(), _data: data }
    }

    fn run(&self) -> Value {
        let kafka = self.from.ready["kafka"].as_str().unwrap();
        serde_json::from_slice(
            &self.to.run(&["migrate", "kafka", "--from", kafka, "--json"]).stdout,
        )
        .unwrap()
    }
}

#[test]
fn a_later_run_reports_what_has_changed_in_the_source() {
    let migration = Migration::new();
    let source = connect(&migration.from);
    migration.from.run(&["log", "create", LOG, "-p", "1", "--retention", "7d"]).text();
    write(&source, 0, 0..10);
    let mut group = source.join_group("readers", LOG).unwrap();
    group.commit(BTreeMap::from([(PartitionId::ZERO, Offset::new(9))])).unwrap();
    drop(group);
    let facts = || {
        let report = migration.run();
        let topic = &report["topics"][0];
        json!([
            topic["settings_different"],
            topic["deleted_after_copy"],
            topic["deleted_before_copy"],
            report["groups"][0]["ahead_of_kafka"]
        ])
    };
    assert_eq!([facts(), facts()], [0; 2].map(|_| json!([[], 0, 0, false])));

    migration.from.run(&["log", "alter", LOG, "--retention", "30d"]).text();
    migration.from.run(&["group", "reset", "readers", LOG, "--to", "earliest"]).text();
    write(&source, 0, 10..20);
    source.truncate_before(LOG, 0, 16).unwrap();
    assert_eq!(facts(), json!([["retention.ms=2592000000"], 10, 6, true]));
}

#[test]
fn a_key_whose_tombstone_was_missed_fails_the_topic() {
    // Each record has an offset, a key and a value. A gap stands for the records that compaction has removed.
    let fill = |server: &RunningTestServer, log: &str, records: &[(u64, &str, Option<&str>)]| {
        let flags = ["-p", "1", "--compact", "on", "--tombstone-retention", "1ms"];
        server.run(&[&["log", "create", log], &flags[..]].concat()).text();
        let (mut batches, mut builder) = (Vec::new(), MirrorBatchBuilder::new(Offset::ZERO));
        for (offset, key, value) in records {
            let (key, value) = (Some(key.as_bytes()), value.map(str::as_bytes));
            let record = Record { key, value, create_time: Timestamp::new(1000), headers: &[] };
            builder.push((*offset).into(), &record, Codec::Lz4, &mut batches).unwrap();
        }
        builder.finish(Offset::ZERO, &mut batches);
        connect(server).append_stored(log, PartitionId::ZERO, batches).unwrap();
    };
    let migration = Migration::new();
    let copied = [(0, "a", Some("1")), (1, "b", Some("1")), (2, "c", Some("1")), (3, "c", None)];
    fill(&migration.to, "missed", &copied);
    fill(&migration.to, "replaced", &copied);
    fill(&migration.from, "missed", &[(1, "b", Some("1")), (5, "d", Some("1"))]);
    fill(&migration.from, "replaced", &[(1, "b", Some("1")), (5, "a", Some("2"))]);
    for report in [migration.run(), migration.run()] {
        let problem = report["topics"][0]["problem"].as_str().unwrap();
        assert!(problem.contains("has 1 deleted key whose"), "{problem}");
        assert_eq!(report["topics"][1]["problem"], Value::Null);
    }
}

#[test]
fn schemas_keep_their_ids() {
    let migration = Migration::new();
    let register = |server: &RunningTestServer, subject: &str, schema: &str| {
        let body = json!({ "schema": format!("\"{schema}\"") }).to_string();
        let head =
            format!("POST /subjects/{subject}/versions HTTP/1.1\r\nContent-Type: application/json");
        crate::http::request(server, &head, body.as_bytes()).json()["id"].as_u64().unwrap()
    };
    assert_eq!(["int", "long"].map(|it| register(&migration.from, it, it)), [1, 2]);
    let report = migration.run();
    assert_eq!(report["topics"][0]["records"], 2, "{report}");
    assert_eq!(["long", "float"].map(|it| register(&migration.to, it, it)), [2, 3]);
}

#[test]
fn the_source_may_require_tls_and_a_login() {
    let data = tempfile::tempdir().unwrap();
    crate::process::run(&["tls", "init", "--data-dir", data.path().to_str().unwrap()]).text();
    let from = RunningTestServer::start(data.path(), &["--kafka", "127.0.0.1:0"]);
    let (source, to) = (connect(&from), RunningTestServer::fresh());
    source.create_log(LOG, LogConfig { partitions: 2, ..LogConfig::default() }).unwrap();
    write(&source, 0, 0..30);
    let expected = read(&source);
    from.run_with(&["user", "add", "ann", "--password-stdin"], b"a password").text();
    let (kafka, ca) = (from.ready["kafka"].as_str().unwrap(), data.path().join("tls/ca.pem"));
    let migrate = |mechanism, password| {
        let mut command = to.command(&["migrate", "kafka", "--from", kafka, "--topics", LOG]);
        command.args(["--from-user", "ann", "--from-mechanism", mechanism, "--from-ca"]).arg(&ca);
        FinishedCommand::of(command.env("PYRALOG_FROM_PASSWORD", password).output().unwrap())
    };
    for mechanism in ["plain", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        migrate(mechanism, "a password").text();
    }
    assert!(migrate("plain", "wrong").failed(1).contains("authentication failed"));
    assert_eq!(read(&connect(&to)), expected);
}

/// Relays requests to a broker. While `empty` is above zero, counts it down by removing the records from a fetch response.
fn relay(mut client: TcpStream, broker: &str, empty: &AtomicU32) -> io::Result<()> {
    let receive = |stream: &mut TcpStream| {
        let mut len = [0; 4];
        stream.read_exact(&mut len)?;
        let mut frame = vec![0; u32::from_be_bytes(len) as usize];
        stream.read_exact(&mut frame).map(|()| frame)
    };
    let framed = |body: &[u8]| [&u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat();
    let mut broker = TcpStream::connect(broker)?;
    loop {
        let request = receive(&mut client)?;
        broker.write_all(&framed(&request))?;
        let mut response = receive(&mut broker)?;
        let is_fetch = request.starts_with(&[0, 1]);
        if is_fetch && empty.try_update(Relaxed, Relaxed, |it| it.checked_sub(1)).is_ok() {
            // The aborted transactions and the records follow the offsets of the only partition.
            response.truncate(54 + LOG.len());
            response.extend([0; 8]);
        }
        client.write_all(&framed(&response))?;
    }
}

#[test]
fn a_fetch_without_records_is_repeated_and_is_never_a_gap() {
    let (data, proxy) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = proxy.local_addr().unwrap().to_string();
    let flags = ["--kafka", "127.0.0.1:0", "--set", &format!("kafka.advertised={address}")];
    let (from, to) = (RunningTestServer::start(data.path(), &flags), RunningTestServer::fresh());
    let empty = Arc::new(AtomicU32::new(u32::MAX));
    let (broker, shared) = (from.ready["kafka"].as_str().unwrap().to_owned(), Arc::clone(&empty));
    std::thread::spawn(move || {
        for client in proxy.incoming() {
            let (broker, empty) = (broker.clone(), Arc::clone(&shared));
            std::thread::spawn(move || relay(client?, &broker, &empty));
        }
    });
    from.run(&["log", "create", LOG, "-p", "1"]).text();
    from.run_with(&["produce", LOG], b"a\nb\n").text();
    let failed = to.run(&["migrate", "kafka", "--from", &address, "--timeout", "2s"]);
    assert!(String::from_utf8_lossy(&failed.stdout).contains("offsets 0 to 2"), "{failed:?}");
    assert_eq!(failed.code, 1);

    empty.store(3, Relaxed);
    to.run(&["migrate", "kafka", "--from", &address]).text();
    assert_eq!(to.run(&["consume", LOG]).text(), "a\nb\n");
}
