//! Tests of migration from Kafka. The source is a Pyralog server, which implements the Kafka protocol.

use std::collections::BTreeMap;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, Codec, ConsumerConfig, LogConfig, Offset, PartitionId, StartFrom, Stop,
};
use pyralog_formats::batch::{MirrorBatchBuilder, Record};
use pyralog_formats::ids::Timestamp;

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
    let report: serde_json::Value = serde_json::from_slice(&refused.stdout).unwrap();
    let problem = report["topics"][0]["problem"].as_str().unwrap();
    assert!(problem.contains("has different records than the topic"), "{problem}");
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
