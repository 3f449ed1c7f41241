//! Tests of clients that get ids from several nodes, and of a node under a file size limit.

use std::path::Path;
use std::time::Duration;

use pyralog_client::blocking::{Client, IdSource};
use pyralog_client::{
    ClientError, CounterConfig, ErrorCode, IdConfig, LogConfig, ProducerConfig, Record,
};
use tempfile::TempDir;

use super::oracle::{BLOCK, COUNTERS, IssuedValues, Oracle};
use super::server::{ExtraServerOptions, Ports, ServerProcess};
use super::workload::{append, connect, numbers};

/// The number of ids in a lease, which is also the number that an id source keeps in reserve.
const LEASE: u32 = 200;

/// The timeout after which an id source stops waiting for ids. It is far longer than connecting takes. A test that
/// triggers the timeout runs for this long.
const WAIT: Duration = Duration::from_secs(5);

/// A node that issues ids from the given slots.
struct Node {
    data: TempDir,
    ports: Ports,
    slots: &'static str,
    server: Option<ServerProcess>,
}

impl Node {
    fn new(ports: Ports, slots: &'static str) -> Self {
        let mut node = Self { data: tempfile::tempdir().unwrap(), ports, slots, server: None };
        node.start(1);
        node
    }

    fn start(&mut self, shards: u32) {
        let slots = format!("ids.slots={}", self.slots);
        let flags = ["--role", "obelisk", "--set", "server.cluster_id=77", "--set", &slots];
        let extra = ExtraServerOptions { flags: &flags, ..ExtraServerOptions::default() };
        self.server = Some(ServerProcess::start_with(self.data.path(), self.ports, shards, extra));
    }

    fn kill(&mut self) {
        self.server.take().expect("it runs").kill();
    }
}

/// Connects an id source to both nodes.
fn source(nodes: [&Node; 2]) -> Result<IdSource, ClientError> {
    let addresses = nodes.map(|node| node.server.as_ref().expect("it runs").address());
    let config = IdConfig { block: LEASE, low_water: LEASE, wait: WAIT, ..IdConfig::default() };
    IdSource::connect(addresses, config)
}

fn mint(ids: &mut IdSource, oracle: &mut Oracle, leases: u32) {
    for _ in 0..leases {
        // Retry when the source reports that no ids are available.
        let some = loop {
            match ids.next_many(LEASE) {
                Err(ClientError::NoIds { .. }) => {}
                outcome => break outcome.unwrap(),
            }
        };
        oracle.note(&IssuedValues::Ids(some.collect()));
    }
}

#[test]
fn two_nodes_stand_in_for_each_other_and_blocks_for_both() {
    let ports = Ports::reserve();
    let mut one = Node::new(ports, "0-511");
    let mut other = Node::new(ports.reserve_another(), "512-1023");
    let mut ids = source([&one, &other]).unwrap();
    let mut oracle = Oracle::default();
    mint(&mut ids, &mut oracle, 20);
    one.kill();
    mint(&mut ids, &mut oracle, 20);
    while ids.leased() < LEASE.into() {
        oracle.note(&IssuedValues::Ids(vec![ids.next().unwrap()]));
    }
    other.kill();
    let held: Vec<_> = std::iter::from_fn(|| ids.try_next()).collect();
    assert!(
        held.len() >= LEASE as usize,
        "the source must keep issuing its leased ids, but had {} ids",
        held.len()
    );
    oracle.note(&IssuedValues::Ids(held));
    let error = ids.next().unwrap_err();
    assert!(matches!(error, ClientError::NoIds { .. }), "{error:?}");
    assert!(error.to_string().contains("no node issued ids within 5s; last error: "), "{error}");
    other.start(3);
    mint(&mut ids, &mut oracle, 20);
    one.start(2);
    other.kill();
    mint(&mut ids, &mut oracle, 20);
    let dealt = oracle.tally().0;
    assert!(
        dealt >= 81 * LEASE as usize,
        "got {dealt} ids, expected all requested ids plus the leased reserve"
    );
}

#[test]
fn two_nodes_with_one_slot_are_found_out_by_whoever_asks_both() {
    let ports = Ports::reserve();
    let (one, other) = (Node::new(ports, "7"), Node::new(ports.reserve_another(), "7"));
    let error = match source([&one, &other]) {
        // Both nodes replied before `connect` returned.
        Err(error) => error,
        Ok(mut ids) => {
            let error = (0..10_000).find_map(|_| ids.next_many(LEASE).err());
            assert_eq!(ids.try_next(), None, "the source issues no more ids");
            error.expect("the source sends requests to both nodes")
        }
    };
    assert!(matches!(error, ClientError::SlotConflict { slot: 7, .. }), "{error:?}");
}

/// Takes numbers from a counter until a request fails, and returns the error.
fn exhaust(client: &Client, counter: &'static str, oracle: &mut Oracle) -> ClientError {
    for _ in 0..200 {
        match client.counter_take(counter, 1_000) {
            Ok(taken) => oracle.note(&IssuedValues::Numbers(counter, taken)),
            Err(error) => return error,
        }
    }
    panic!("{counter} issued numbers beyond the file size limit: {}", oracle.highest(counter));
}

fn code_of(error: &ClientError) -> Option<ErrorCode> {
    error.reply().and_then(pyralog_client::ErrorReply::code)
}

fn make(client: &Client) {
    for (name, mode) in COUNTERS {
        let config = CounterConfig { mode, block: BLOCK, ..CounterConfig::default() };
        client.create_counter(name, config).unwrap();
    }
    let config = LogConfig { partitions: 1, segment_bytes: 1 << 20, ..LogConfig::default() };
    client.create_log("kept", config).unwrap();
}

/// Starts the server without a file size limit, gets some ids and counter values, appends records, and kills the
/// server.
fn run_without_faults(place: (&Path, Ports), oracle: &mut Oracle, work: impl FnOnce(&Client)) {
    let server = ServerProcess::start(place.0, place.1, 2);
    let client = connect(&server.address());
    work(&client);
    let config = IdConfig { block: LEASE, low_water: LEASE, ..IdConfig::default() };
    let mut ids = IdSource::connect([server.address()], config).unwrap();
    oracle.note(&IssuedValues::Ids(ids.next_many(1_000).unwrap().collect()));
    for (counter, _) in COUNTERS {
        oracle.note(&IssuedValues::Numbers(counter, client.counter_take(counter, 10).unwrap()));
    }
    append(&server.address(), "kept", 10);
    oracle.read(&client, "kept");
    server.kill();
}

#[test]
fn a_file_size_limit_is_told_and_nothing_comes_twice() {
    let directory = tempfile::tempdir().unwrap();
    let place = (directory.path(), Ports::reserve());
    let mut oracle = Oracle::default();
    run_without_faults(place, &mut oracle, make);

    // The file size limit is 32 or 64 KiB, depending on the shell. The file that receives standard error already
    // exceeds that limit.
    let said = directory.path().join("said");
    std::fs::write(&said, vec![b'\n'; 100_000]).unwrap();
    let extra = ExtraServerOptions {
        file_blocks: Some(64),
        stderr: Some(&said),
        ..ExtraServerOptions::default()
    };
    let server = ServerProcess::start_with(place.0, place.1, 2, extra);
    let client = connect(&server.address());
    for (counter, _) in COUNTERS {
        let error = exhaust(&client, counter, &mut oracle);
        assert_eq!(code_of(&error), Some(ErrorCode::NoSpace), "{counter}: {error}");
        assert!(error.to_string().contains("File too large"), "{counter}: {error}");
        let last = oracle.highest(counter);
        assert!(last > 20_000, "{counter} was refused after {last}");
        // The failed request has no lasting effect: a request that fits within the limit still succeeds.
        oracle.note(&IssuedValues::Numbers(counter, client.counter_take(counter, 1).unwrap()));
    }
    let config = IdConfig { wait: Duration::from_secs(2), ..IdConfig::default() };
    let error = IdSource::connect([server.address()], config).unwrap_err();
    assert_eq!(code_of(&error), Some(ErrorCode::StorageFailed), "{error}");
    let config = ProducerConfig {
        delivery_timeout: Duration::from_secs(2),
        linger: Duration::ZERO,
        ..ProducerConfig::default()
    };
    let mut producer = client.producer("kept", config).unwrap();
    let error = producer.send(Record::new(b"late")).unwrap().wait().unwrap_err();
    assert_eq!(code_of(&error), Some(ErrorCode::StorageFailed), "{error}");
    assert_eq!(numbers(&server.address(), "kept", 1), [(0..10).collect::<Vec<u64>>()]);
    client.ping().unwrap();
    server.terminate();

    run_without_faults(place, &mut oracle, |_| {});
}
