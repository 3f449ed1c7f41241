//! Tests that replicas that lag, or could not be opened, receive their missing records.

use std::path::Path;

use pyralog_client::{LogConfig, LogReplicas};
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder, Session};
use pyralog_log::ids::{LogId, Offset, PartitionId, SessionId};
use pyralog_log::segment::segment_name;
use pyralog_shard::Server;
use pyralog_shard::data_dir::membership;
use pyralog_wire::Response;
use pyralog_wire::message::{Acks, Append, Appended, Fetch, FetchFrom, MemberChange, ReadLevel};

use crate::forwarding::call_until_ok;
use crate::{client, config, start, three, until};

const PARTITION: PartitionId = PartitionId::ZERO;

/// Appends a record with the given sequence number in a fixed producer session. Repeating a number is a retry.
pub(crate) fn append(server: &Server, log: LogId, sequence: u64) -> Appended {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record { value: Some(&vec![7; 100_000]), ..Record::default() }).unwrap();
    let session = Session { id: SessionId::new(9), epoch: 0, first_sequence: sequence };
    let batch = builder.finish(Some(session)).unwrap();
    let request = Append { log, partition: PARTITION, durability: None, acks: Acks::Quorum };
    let Response::Append(appended) = call_until_ok(server, request, &batch).response else {
        panic!()
    };
    appended
}

/// Returns the index of the server that leads the log's only partition, and whether all replicas have the same end
/// offset.
fn leader_of(servers: &[Server], replicas: &LogReplicas) -> Option<(usize, bool)> {
    let partition = &replicas.partitions[0];
    let node_of = |server: &Server| client(server).describe_cluster().map(|it| it.node).ok();
    let leader = servers.iter().position(|server| node_of(server) == partition.leader)?;
    let end = partition.replicas.iter().map(|replica| replica.end).max()?;
    Some((leader, partition.replicas.iter().all(|replica| replica.end == end)))
}

/// Waits until all replicas have caught up, and returns the index of the leader.
pub(crate) fn settled(servers: &[Server]) -> usize {
    until(|| {
        let replicas = client(&servers[0]).list_replicas("a").ok()?;
        leader_of(servers, &replicas).filter(|(_, is_equal)| *is_equal).map(|(leader, _)| leader)
    })
}

pub(crate) fn data_of(folder: &Path, server: usize) -> std::path::PathBuf {
    folder.join(server.to_string())
}

#[test]
fn a_replica_that_could_not_be_opened_is_opened_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    append(&servers[0], log, 0);
    settled(&servers);
    servers.pop().unwrap().shutdown().unwrap();
    let manifest = data_of(folder.path(), 2).join(format!("logs/{log}/0/manifest"));
    let content = std::fs::read(&manifest).unwrap();
    std::fs::write(&manifest, b"rotten").unwrap();
    servers.push(start(&data_of(folder.path(), 2)));
    append(&servers[0], log, 1);
    std::fs::write(&manifest, content).unwrap();
    settled(&servers);
}

#[test]
fn a_replica_that_begins_anew_knows_the_producers_of_removed_records() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    settled(&servers);
    servers.pop().unwrap().shutdown().unwrap();
    let (first, second) = (append(&servers[0], log, 0), append(&servers[0], log, 1));
    let low = client(&servers[0]).truncate_before("a", PARTITION, second.next_offset).unwrap();
    assert_eq!((first.base_offset, low), (Offset::ZERO, second.next_offset));
    servers.push(start(&data_of(folder.path(), 2)));
    until(|| {
        let node = client(&servers[2]).describe_cluster().ok()?.node;
        client(&servers[0]).move_leader("a", PARTITION, Some(node)).ok()?;
        (settled(&servers) == 2).then_some(())
    });
    let again = append(&servers[2], log, 1);
    assert_eq!((again.base_offset, again.duplicate), (second.base_offset, true));
    assert_eq!(append(&servers[2], log, 2).base_offset, second.next_offset);
}

#[test]
fn a_log_gets_fewer_replicas_and_more_again() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    append(&servers[0], log, 0);
    settled(&servers);
    let has_files = |server: &usize| data_of(folder.path(), *server).join(format!("logs/{log}/0"));
    let kept = || (0..3).filter(|server| has_files(server).exists()).count();
    for (sequence, replicas) in [(1, 1), (2, 3)] {
        client(&servers[0]).set_replicas("a", replicas, 0).unwrap();
        until(|| (kept() == replicas as usize).then_some(()));
        assert_eq!(append(&servers[0], log, sequence).base_offset.get(), sequence);
        settled(&servers);
    }
}

#[test]
fn damaged_records_of_a_leader_come_from_another_replica_and_heal() {
    // Both corrupt the first record.
    heals_after(25, |segment| segment[10_000] ^= 1);
    // The segment is the newest one, and keeps no record.
    heals_after(2, |segment| segment.truncate(8192));
}

fn heals_after(batches: u64, corrupt: fn(&mut Vec<u8>)) {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    let log = client(&servers[0]).create_log("a", config).unwrap().id;
    for sequence in 0..batches {
        append(&servers[0], log, sequence);
    }
    settled(&servers);
    servers.pop().unwrap().shutdown().unwrap();
    let folder_of_log = data_of(folder.path(), 2).join(format!("logs/{log}/0"));
    let path = folder_of_log.join(segment_name(Offset::ZERO));
    let mut segment = std::fs::read(&path).unwrap();
    corrupt(&mut segment);
    std::fs::write(&path, segment).unwrap();
    servers.push(start(&data_of(folder.path(), 2)));
    until(|| {
        let node = client(&servers[2]).describe_cluster().ok()?.node;
        client(&servers[0]).move_leader("a", PARTITION, Some(node)).ok()?;
        (settled(&servers) == 2).then_some(())
    });
    let (from, bytes_max) = (FetchFrom::Offset(Offset::ZERO), 1 << 20);
    let level = ReadLevel::Committed;
    let partition = PARTITION;
    let fetch = Fetch { log, partition, from, bytes_min: 1, bytes_max, wait_ms: 0, level };
    assert!(call_until_ok(&servers[2], fetch, &[]).payload.concat().len() > 100_000);
    let is_sound =
        || client(&servers[2]).scrub("a", PARTITION).ok()?.damaged.is_empty().then_some(());
    until(is_sound);
}

#[test]
fn the_first_node_can_be_removed_and_the_token_be_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    client(&servers[0]).set_replicas("a", 2, 0).unwrap();
    append(&servers[0], log, 0);
    let first = client(&servers[0]).describe_cluster().unwrap().node;
    servers.remove(0).shutdown().unwrap();
    until(|| client(&servers[0]).change_member(first, MemberChange::Remove).ok());
    assert_eq!(append(&servers[1], log, 1).base_offset.get(), 1);

    let token = |server| membership::token(&data_of(folder.path(), server)).unwrap();
    let before = until(|| Some(token(1)).filter(|token| !token.is_empty()));
    client(&servers[0]).renew_token().unwrap();
    until(|| (token(1) != before && token(2) == token(1)).then_some(()));
    let node = client(&servers[0]).describe_cluster().unwrap().members.remove(0).node;
    assert!(client(&servers[1]).join_cluster(&before, node).is_err());
}

#[test]
fn a_node_that_was_removed_stops_and_does_not_start_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let removed = servers.pop().unwrap();
    let node = removed.node_id();
    removed.shutdown().unwrap();
    until(|| client(&servers[0]).change_member(node, MemberChange::Remove).ok());
    // The node does not know that it was removed, and learns that from the others.
    start(&data_of(folder.path(), 2)).join().unwrap();
    let refused = Server::start(config(&data_of(folder.path(), 2))).unwrap_err().to_string();
    assert!(refused.contains("was removed from its cluster"), "{refused}");
}

#[test]
fn files_of_a_deleted_log_that_a_loss_of_power_brought_back_go_at_the_next_start() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    append(&servers[0], log, 0);
    settled(&servers);
    client(&servers[0]).delete_log("a").unwrap();
    let kept = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    append(&servers[0], kept, 0);
    settled(&servers);
    servers.pop().unwrap().shutdown().unwrap();
    let logs = data_of(folder.path(), 2).join("logs");
    std::fs::create_dir_all(logs.join(format!("{log}/0"))).unwrap();
    servers.push(start(&data_of(folder.path(), 2)));
    settled(&servers);
    assert!(!logs.join(log.to_string()).exists());
    assert!(logs.join(format!("{kept}/0/manifest")).exists());
}
