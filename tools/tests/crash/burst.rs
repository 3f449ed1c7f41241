//! Tests SIGKILL during a burst of appends, while records that were acknowledged from memory are not yet written to
//! disk.

use std::time::Duration;

use pyralog_client::{ConsumerConfig, Durability, LogConfig, ProducerConfig, Record, Stop};

use super::server::{ExtraServerOptions, Ports, ServerProcess};
use super::workload::connect;

/// The memory budget for unwritten records, which is much larger than one record.
const BUDGET: &str = "memory.unwritten_bytes_max=16MiB";
/// The first byte of a record. `WRITTEN` marks records with `written` durability, and `BURST` marks records with
/// `memory` durability.
const WRITTEN: u8 = 1;
const BURST: u8 = 0;

#[test]
fn what_was_acknowledged_as_written_survives_a_kill_in_the_middle_of_a_burst() {
    let directory = tempfile::tempdir().unwrap();
    let extra = ExtraServerOptions { flags: &["--set", BUDGET], ..ExtraServerOptions::default() };
    let server = ServerProcess::start_with(directory.path(), Ports::reserve(), 1, extra);
    let client = connect(&server.address());
    let config = LogConfig { durability: Durability::Memory, ..LogConfig::default() };
    client.create_log("burst", config).unwrap();
    let producer = |durability| {
        let config = ProducerConfig {
            durability: Some(durability),
            linger: Duration::ZERO,
            ..ProducerConfig::default()
        };
        connect(&server.address()).producer("burst", config).unwrap()
    };
    let (mut burst, mut careful) = (producer(Durability::Memory), producer(Durability::Written));
    // The thread runs until the test ends. The restarted server uses different ports, so it receives none of these
    // records.
    std::thread::spawn(move || {
        let value = vec![BURST; 256 << 10];
        while burst.send_detached(Record::new(&value)).is_ok() {}
    });
    let mut offsets = Vec::new();
    for _ in 0..16 {
        let delivery = careful.send(Record::new(&[WRITTEN])).unwrap();
        offsets.push(delivery.wait().unwrap().offset);
    }
    server.kill();
    let server = ServerProcess::start(directory.path(), Ports::reserve(), 1);
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let mut consumer = connect(&server.address()).consumer("burst", config).unwrap();
    let mut found = Vec::new();
    while let Some(batch) = consumer.next().unwrap() {
        let written = batch.records().filter(|record| record.value == Some(&[WRITTEN]));
        found.extend(written.map(|record| record.offset));
    }
    assert_eq!(found, offsets);
    assert!(offsets.windows(2).any(|pair| pair[1].get() > pair[0].get() + 1), "there was a burst");
    server.terminate();
}
