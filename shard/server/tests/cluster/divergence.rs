//! Tests a replica whose records differ from those of the other replicas, although its own checksums are valid.

use std::path::Path;
use std::time::Duration;

use pyralog_client::LogConfig;
use pyralog_log::batch::{Batch, BuilderConfig, Decoder, Record, RowsBuilder, seal};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_log::mark::Mark;
use pyralog_log::segment::{FilePosition, SegmentHeader, segment_name};
use pyralog_wire::message::{Fetch, FetchFrom, ReadLevel};

use crate::forwarding::call_until_ok;
use crate::repair::{append, data_of, settled};
use crate::{client, metric, start_with, three, until};

/// Changes the value of a segment's first record and updates all checksums, as if the new value had been appended.
fn falsify(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    let key = SegmentHeader::decode(&bytes).unwrap().key();
    let mut position = FilePosition::STREAM_START;
    let (mark, at) = loop {
        let at = usize::try_from(position.get()).unwrap();
        let mark = Mark::decode(&bytes[at..], position, key).unwrap();
        if mark.group_len > 0 {
            break (mark, at);
        }
        position = mark.next_position();
    };
    let group = &mut bytes[at..][..64 + mark.group_len as usize];
    let (stamp, batches) = group.split_at_mut(64);
    let header = *Batch::split_first(batches).unwrap().0.header();
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record { value: Some(&vec![8; 100_000]), ..Record::default() }).unwrap();
    let mut other = builder.finish(header.session).unwrap();
    seal(&mut other, header.owner);
    batches[..header.total_len()].copy_from_slice(&other);
    // If the follower was lagging, one of its write groups may contain several batches.
    let (mut batches_crc, mut rest) = (0, &batches[..]);
    while !rest.is_empty() {
        let (batch, after) = Batch::split_first(rest).unwrap();
        batches_crc = crc32c::crc32c_append(batches_crc, batch.header_bytes());
        rest = after;
    }
    stamp.copy_from_slice(&Mark { batches_crc, ..mark }.encode(key));
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn a_replica_with_other_records_than_the_rest_is_found_and_healed() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    let log = client(&servers[0]).create_log("a", config).unwrap().id;
    for sequence in 0..25 {
        append(&servers[0], log, sequence);
    }
    settled(&servers);
    servers.pop().unwrap().shutdown().unwrap();
    let data = data_of(folder.path(), 2);
    falsify(&data.join(format!("logs/{log}/0")).join(segment_name(Offset::ZERO)));
    let replica = start_with(&data, |config| {
        config.housekeeping.interval = Duration::from_millis(10);
        config.http = Some(([127, 0, 0, 1], 0).into());
    });
    until(|| (metric(&replica, "pyralog_healed_records_total") > 0).then_some(()));
    assert_eq!(metric(&replica, "pyralog_replicas_differing_records_total"), 1);
    assert_eq!(metric(&replica, "pyralog_scrub_damaged_records_total"), 0, "it looked sound");

    let (partition, from, level) =
        (PartitionId::ZERO, FetchFrom::Offset(Offset::ZERO), ReadLevel::Eventual);
    let fetch = Fetch { log, partition, from, bytes_min: 1, bytes_max: 1, wait_ms: 0, level };
    let payload = call_until_ok(&replica, fetch, &[]).payload.concat();
    let mut decoder = Decoder::new();
    let batch = Batch::split_first(&payload).unwrap().0;
    let rows = decoder.rows(&batch).unwrap();
    let value = rows.iter().next().unwrap().value.unwrap();
    assert!(value.len() == 100_000 && value.iter().all(|byte| *byte == 7), "as it was appended");
}
