//! Tests clients on the same host that read the server's segment files directly.

use pyralog_client::{ClientConfig, FetchedBatch, Offset, blocking};
use pyralog_shard::{Server, ServerConfig};
use pyralog_wire::LogConfig;

use crate::support::*;

const VALUE_BYTES: usize = 100_000;
const RECORDS: u8 = 60;

/// Returns a server that has a log of [`RECORDS`] records in 1 MiB segments, and clients for it.
fn with_log(config: ServerConfig) -> (Server, Peer, blocking::Client) {
    let server = start(config);
    let mut peer = Peer::connect(&server);
    peer.create("a", LogConfig { segment_bytes: 1 << 20, ..log_config(1) });
    append(&mut peer, 0..RECORDS);
    let address = server.addresses().listen.to_string();
    let client = blocking::Client::connect([address], ClientConfig::default()).unwrap();
    (server, peer, client)
}

fn append(peer: &mut Peer, numbers: std::ops::Range<u8>) {
    let log = peer.describe("a").unwrap().id;
    for number in numbers {
        peer.append(log, 0, &batch(&[&vec![number; VALUE_BYTES]])).unwrap();
    }
}

/// Checks that each record has the value expected for its offset. Returns the batch's end offset.
fn check(batch: &FetchedBatch) -> Offset {
    for record in batch.records() {
        let number = u8::try_from(record.offset.get()).unwrap();
        assert!(record.value.unwrap() == vec![number; VALUE_BYTES], "record {number}");
    }
    batch.offsets().end
}

#[test]
fn the_files_have_what_the_server_would_send() {
    let data = tempfile::tempdir().unwrap();
    let (server, _, client) = with_log(durable_config(1, data.path()));
    let (mut next, mut files) = (Offset::new(7), 0);
    while let Some(mut file) = client.open_file("a", 0, next).unwrap() {
        files += 1;
        while let Some(batch) = file.next_batch() {
            assert_eq!(batch.offsets().start, next);
            next = check(&batch);
            assert_eq!(file.position(), next);
        }
        assert!(file.is_done());
    }
    assert_eq!(next, Offset::new(RECORDS.into()));
    assert!(files > 4, "{files} files");
    server.shutdown().unwrap();
}

#[test]
fn a_file_that_goes_meanwhile_gives_no_other_records() {
    let data = tempfile::tempdir().unwrap();
    let (server, mut peer, client) = with_log(durable_config(1, data.path()));
    let mut file = client.open_file("a", 0, 0).unwrap().unwrap();
    check(&file.next_batch().unwrap());
    client.truncate_before("a", 0, Offset::new(RECORDS.into())).unwrap();
    // These appends overwrite the segment files that held the truncated records.
    append(&mut peer, RECORDS..2 * RECORDS);
    while let Some(batch) = file.next_batch() {
        check(&batch);
    }
    assert!(client.open_file("a", 0, 0).unwrap().is_none());
    server.shutdown().unwrap();
}

#[test]
fn what_is_in_memory_has_no_file() {
    let (server, _, client) = with_log(memory_config(1));
    assert!(client.open_file("a", 0, 0).unwrap().is_none());
    server.shutdown().unwrap();
}
