//! Tests chain replication.

use pyralog_client::{LogConfig, ReplicationMode};
use pyralog_log::batch::Items;
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_shard::Server;
use pyralog_wire::message::{Fetch, FetchFrom, ReadLevel};

use crate::forwarding::call_until_ok;
use crate::repair::{append, settled};
use crate::{client, metric, three_with, until};

fn forwarded(server: &Server) -> u64 {
    metric(server, "pyralog_replicas_forwarded_bytes_total")
}

/// Returns the batches below `end` that a node stores.
fn stored(server: &Server, log: LogId, end: Offset) -> Vec<u8> {
    let (mut next, mut bytes) = (Offset::ZERO, Vec::new());
    while next < end {
        let (partition, level) = (PartitionId::ZERO, ReadLevel::Session { after: end });
        let from = FetchFrom::Offset(next);
        let fetch =
            Fetch { log, partition, from, bytes_min: 1, bytes_max: 1 << 20, wait_ms: 100, level };
        let payload = call_until_ok(server, fetch, &[]).payload.concat();
        for batch in Items::new(&payload).batches().map(Result::unwrap) {
            bytes.extend_from_slice(batch.bytes());
            next = batch.header().next_offset();
        }
    }
    bytes
}

#[test]
fn a_follower_passes_records_on_and_the_leader_bypasses_it_when_it_stops() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers =
        three_with(folder.path(), |_, config| config.http = Some(([127, 0, 0, 1], 0).into()));
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    let mut sequences = 0..;
    let mut append_next = |server: &Server| append(server, log, sequences.next().unwrap());
    append_next(&servers[0]);
    settled(&servers);
    assert_eq!(servers.iter().map(forwarded).sum::<u64>(), 0, "a log starts in direct mode");

    client(&servers[0]).set_replication_mode("a", ReplicationMode::Chain).unwrap();
    let middle = until(|| {
        append_next(&servers[0]);
        servers.iter().position(|server| forwarded(server) > 500_000)
    });
    servers.remove(middle).shutdown().unwrap();
    let end = append_next(&servers[0]).next_offset;
    assert!(stored(&servers[0], log, end) == stored(&servers[1], log, end));
}
