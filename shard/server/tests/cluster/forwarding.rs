//! Tests that any node accepts requests for any partition.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use pyralog_client::LogConfig;
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_shard::Server;
use pyralog_wire::message::{Acks, Append, Fetch, FetchFrom, ReadLevel};
use pyralog_wire::service::ServiceReply;
use pyralog_wire::{ErrorReply, Request, Response};

use crate::{client, three, until};

/// Sends a request directly to a node until it succeeds. It bypasses the client, which would route to the partition's
/// leader.
pub(crate) fn call_until_ok(
    server: &Server,
    request: impl Into<Request>,
    payload: &[u8],
) -> ServiceReply {
    let request = request.into();
    // The node returns `Busy` while the partition is electing a leader.
    let mut last = String::new();
    until(|| {
        let error = match call_node_once(server, request.clone(), payload) {
            Ok(reply) => return Some(reply),
            Err(error) => error.to_string(),
        };
        // The harness shows this output if the test fails.
        if std::mem::replace(&mut last, error) != last {
            println!("{} failed: {last}", request.kind());
        }
        None
    })
}

/// Sends a request directly to a node once, and returns its response or error.
pub(crate) fn call_node_once(
    server: &Server,
    request: impl Into<Request>,
    payload: &[u8],
) -> Result<ServiceReply, ErrorReply> {
    let mut reply = server.service().call(request.into(), payload.to_vec());
    until(|| (&mut reply).now_or_never())
}

#[test]
fn any_node_takes_requests_about_any_partition() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let config = LogConfig { partitions: 3, ..LogConfig::default() };
    let log: LogId = client(&servers[0]).create_log("a", config).unwrap().id;
    // The batch is large enough that forwarding does not copy it.
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record { value: Some(&vec![7; 100_000]), ..Record::default() }).unwrap();
    let batch = builder.finish(None).unwrap();
    let mut offsets = BTreeSet::new();
    for number in 0..3 {
        let partition = PartitionId::new(number);
        for server in &servers {
            let append = Append { log, partition, durability: None, acks: Acks::Quorum };
            let Response::Append(appended) = call_until_ok(server, append, &batch).response else {
                panic!()
            };
            offsets.insert((number, appended.base_offset.get()));
        }
        for server in &servers {
            let (from, bytes_max) = (FetchFrom::Offset(Offset::ZERO), 1 << 20);
            let fetch = Fetch {
                log,
                partition,
                from,
                bytes_min: 1,
                bytes_max,
                wait_ms: 10_000,
                level: ReadLevel::Committed,
            };
            let payload = call_until_ok(server, fetch, &[]).payload;
            assert!(payload.concat().len() > 300_000);
        }
    }
    assert_eq!(offsets, (0..3).flat_map(|number| [0, 1, 2].map(|at| (number, at))).collect());
}
