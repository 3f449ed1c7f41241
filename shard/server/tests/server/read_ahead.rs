//! Tests that read-ahead happens for sequential readers, that it does not change the results, and that it releases its
//! memory afterwards.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use pyralog_log::ids::{LogId, Offset};
use pyralog_shard::{Server, ServerConfig};
use pyralog_wire::message::FetchFrom;
use pyralog_wire::{LogConfig, Response};

use crate::admin::get;
use crate::support::*;

/// The number of records, of 200 KB each. The test restarts the server, so none of them is in a tail cache.
const RECORDS: u8 = 64;
const RECORD_BYTES: usize = 200_000;

fn config(data: &Path) -> ServerConfig {
    let mut config = durable_config(1, data);
    config.http = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    config
}

/// Returns a restarted server that has a log of [`RECORDS`] records in small segments.
fn filled(data: &Path) -> (Server, LogId) {
    let server = start(config(data));
    let mut peer = Peer::connect(&server);
    let log = peer.create("a", LogConfig { segment_bytes: 1 << 20, ..log_config(1) }).id;
    for number in 0..RECORDS {
        peer.append(log, 0, &batch(&[&vec![number; RECORD_BYTES]])).unwrap();
    }
    server.shutdown().unwrap();
    (start(config(data)), log)
}

/// Returns the value of a metric.
fn metric(server: &Server, name: &str) -> u64 {
    let (_, metrics) = get(server, "/metrics");
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    line.trim().parse().unwrap()
}

/// Returns all values starting at `from`, and the number of fetches that this took.
fn read_sequentially(peer: &mut Peer, log: LogId, from: u64) -> (Vec<Vec<u8>>, u64) {
    let (mut values, mut next, mut answers) = (Vec::new(), Offset::new(from), 0);
    loop {
        let mut request = fetch(log, 0, FetchFrom::Offset(next));
        request.bytes_max = 500_000;
        peer.send(request, &[]);
        let received = peer.receive().expect("an answer");
        let Response::Fetch(fetched) = answer(received.reply).unwrap() else { panic!("no fetch") };
        assert!(received.payload.len() <= 500_000 && fetched.first_offset == next);
        assert_eq!(fetched.high, Offset::new(RECORDS.into()));
        values.extend(decode(&received.payload, next));
        (next, answers) = (fetched.next_offset, answers + 1);
        if next == fetched.high {
            return (values, answers);
        }
    }
}

fn all() -> Vec<Vec<u8>> {
    (0..RECORDS).map(|number| vec![number; RECORD_BYTES]).collect()
}

#[test]
fn a_sequential_reader_gets_the_same_records_from_read_ahead() {
    let folder = tempfile::tempdir().unwrap();
    let (server, log) = filled(folder.path());
    let mut peer = Peer::connect(&server);
    let (values, answers) = read_sequentially(&mut peer, log, 0);
    assert!(values == all(), "the records, in order");
    // The first two fetches are not read ahead, because only the second reveals that the reader is sequential.
    assert_eq!(metric(&server, "pyralog_reads_ahead_total"), answers - 2);
    assert!(answers > 30, "{answers} answers");
    server.shutdown().unwrap();
}

#[test]
fn random_reads_cause_no_read_ahead() {
    let folder = tempfile::tempdir().unwrap();
    let (server, log) = filled(folder.path());
    let mut peer = Peer::connect(&server);
    let read = |peer: &mut Peer, at: u64| {
        peer.send(fetch(log, 0, FetchFrom::Offset(Offset::new(at))), &[]);
        let received = peer.receive().unwrap();
        let Response::Fetch(fetched) = answer(received.reply).unwrap() else { panic!("no fetch") };
        fetched.next_offset.get()
    };
    let mut bytes = metric(&server, "pyralog_fetched_bytes{shard=\"0\"}");
    for at in [0, 40, 20, 60, 10, 0, 0, 10] {
        read(&mut peer, at);
        bytes = bytes.max(metric(&server, "pyralog_fetched_bytes{shard=\"0\"}"));
    }
    assert_eq!(metric(&server, "pyralog_reads_ahead_total"), 0);
    assert_eq!(bytes, 0, "nothing is held between fetches");
    server.shutdown().unwrap();
}

#[test]
fn a_block_that_nobody_comes_for_is_given_back() {
    let folder = tempfile::tempdir().unwrap();
    let (server, log) = filled(folder.path());
    let mut peer = Peer::connect(&server);
    let mut next = Offset::ZERO;
    for _ in 0..3 {
        peer.send(fetch(log, 0, FetchFrom::Offset(next)), &[]);
        let received = peer.receive().unwrap();
        let Response::Fetch(fetched) = answer(received.reply).unwrap() else { panic!("no fetch") };
        next = fetched.next_offset;
    }
    let held = || metric(&server, "pyralog_fetched_bytes{shard=\"0\"}");
    assert!(held() > 0, "the fourth block was read ahead");
    let mut looks = 0;
    while held() > 0 {
        looks += 1;
        assert!(looks < 2000, "it is held for ever");
        std::thread::park_timeout(Duration::from_millis(10));
    }
    // The reader resumes later, and still gets its records.
    let (values, _) = read_sequentially(&mut peer, log, next.get());
    assert!(values[..] == all()[usize::try_from(next.get()).unwrap()..]);
    server.shutdown().unwrap();
}
