//! Tests the heartbeats of native group members, without the client library.

use pyralog_client::ClientConfig;
use pyralog_client::blocking::Client;
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_wire::message::{
    FetchFrom, GroupAssignment, GroupHeartbeat, GroupPosition, MemberIntent,
};
use pyralog_wire::{LogConfig, Response};

use crate::support::*;

/// Returns the heartbeat with which a member joins the group `g` to read the log `a`.
fn join(log: LogId, member: u64, from: FetchFrom) -> GroupHeartbeat {
    GroupHeartbeat {
        group: "g".to_owned(),
        name: "a".to_owned(),
        log,
        member,
        epoch: 0,
        intent: MemberIntent::Read,
        from,
        client: String::new(),
        positions: Vec::new(),
    }
}

fn send(peer: &mut Peer, heartbeat: GroupHeartbeat) -> GroupAssignment {
    let Ok(Response::GroupHeartbeat(assignment)) = peer.ask(heartbeat, &[]) else { panic!() };
    assignment
}

#[test]
fn a_delayed_heartbeat_does_not_undo_a_later_commit_but_a_seek_does() {
    let server = start(memory_config(2));
    let (peer, address) = (&mut Peer::connect(&server), server.addresses().listen.to_string());
    let client = Client::connect([address], ClientConfig::default()).unwrap();
    let first = join(peer.create("a", LogConfig::memory()).id, 1, FetchFrom::Earliest);
    let epoch = send(peer, first.clone()).epoch;
    let mut commit = |next, from| {
        let positions =
            vec![GroupPosition { partition: PartitionId::ZERO, next: Offset::new(next) }];
        send(peer, GroupHeartbeat { epoch, from, positions, ..first.clone() });
        client.groups().unwrap()[0].positions[0].next.get()
    };
    assert_eq!([9, 5].map(|next| commit(next, FetchFrom::Latest)), [9, 9]);
    assert_eq!([commit(5, FetchFrom::Earliest), commit(6, FetchFrom::Latest)], [5, 6]);
}

#[test]
fn a_delayed_heartbeat_does_not_undo_a_commit_of_the_previous_coordinator() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(1, data.path()));
    let peer = &mut Peer::connect(&server);
    let first = join(peer.create("a", log_config(1)).id, 1, FetchFrom::Earliest);
    let epoch = send(peer, first.clone()).epoch;
    let commit = |next| {
        let positions =
            vec![GroupPosition { partition: PartitionId::ZERO, next: Offset::new(next) }];
        GroupHeartbeat { epoch, from: FetchFrom::Latest, positions, ..first.clone() }
    };
    send(peer, commit(9));
    server.shutdown().unwrap();
    let server = start(durable_config(1, data.path()));
    send(&mut Peer::connect(&server), commit(5));
    let client = Client::connect([server.addresses().listen.to_string()], ClientConfig::default());
    assert_eq!(client.unwrap().groups().unwrap()[0].positions[0].next.get(), 9);
}

#[test]
fn a_member_that_joins_at_the_end_reads_an_added_partition_from_its_start() {
    let server = start(memory_config(2));
    let (peer, address) = (&mut Peer::connect(&server), server.addresses().listen.to_string());
    let client = Client::connect([address], ClientConfig::default()).unwrap();
    let log = peer.create("a", LogConfig { partitions: 1, ..LogConfig::memory() }).id;
    peer.ask(append(log, 0, None), &batch(&[b"old"])).unwrap();
    let starts =
        |it: GroupAssignment| it.positions.iter().map(|it| it.next.get()).collect::<Vec<_>>();
    assert_eq!(starts(send(peer, join(log, 1, FetchFrom::Latest))), [1]);
    client.add_partitions("a", 2).unwrap();
    peer.ask(append(log, 1, None), &batch(&[b"new"])).unwrap();
    assert_eq!(starts(send(peer, join(log, 2, FetchFrom::Latest))), [0]);
}
