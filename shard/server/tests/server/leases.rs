//! Tests leases and fenced appends on one node.

use std::time::Duration;

use pyralog_client::blocking::{Client, Lease};
use pyralog_client::{ClientConfig, LeaseConfig, ProducerConfig, Record};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_shard::Server;
use pyralog_wire::message::{AppendFenced, AskLease, Fence, LeaseAction, ListLeases};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use crate::accounts::{audited, enable_accounts, logged_in};
use crate::support::*;

fn connect(server: &Server) -> Client {
    Client::connect([server.addresses().listen.to_string()], ClientConfig::default()).unwrap()
}

fn try_acquire(client: &Client, name: &str) -> Option<Lease> {
    let config = LeaseConfig { wait: Some(Duration::ZERO), ..LeaseConfig::default() };
    client.acquire_lease(name, config).unwrap()
}

fn ask(peer: &mut Peer, name: &str, action: LeaseAction) -> Result<u64, ErrorReply> {
    match peer.ask(AskLease { name: name.to_owned(), action }, &[])? {
        Response::AskLease(answer) => Ok(answer.fence),
        other => panic!("{other:?} to AskLease"),
    }
}

fn acquire(claim: u64, wait_ms: u32) -> LeaseAction {
    LeaseAction::Acquire { claim, ttl_ms: 600_000, wait_ms, owner: "x".repeat(256) }
}

fn append_fenced(peer: &mut Peer, log: LogId, fence: Fence) -> Result<Response, ErrorReply> {
    let partition = PartitionId::ZERO;
    let append = AppendFenced { fence, log, partition, durability: None, waits_for_all: false };
    peer.ask(append, &batch(&[b"x"]))
}

#[test]
fn the_holder_its_fence_and_the_queue_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let mut peer = Peer::connect(&server);
    let log = peer.create("events", log_config(1)).id;
    let first = ask(&mut peer, "a", acquire(1, 0)).unwrap();
    assert_eq!([3, 2].map(|claim| ask(&mut peer, "a", acquire(claim, 1))), [Ok(0), Ok(0)]);
    server.shutdown().unwrap();

    let server = start(durable_config(2, data.path()));
    let fence = |number| Fence { lease: "a".to_owned(), number };
    let mut peers = [0, 1].map(|core| Peer::connect_to(&server, core));
    for peer in &mut peers {
        assert_eq!(ask(peer, "a", LeaseAction::Renew { claim: 1 }), Ok(first));
        append_fenced(peer, log, fence(first)).unwrap();
    }
    ask(&mut peers[0], "a", LeaseAction::Release { claim: 1 }).unwrap();
    assert_eq!(ask(&mut peers[0], "a", acquire(2, 0)), Ok(0));
    let second = ask(&mut peers[0], "a", acquire(3, 0)).unwrap();
    assert!(second > first);
    for peer in &mut peers {
        for stale in [0, first, second + 1] {
            assert_refused(append_fenced(peer, log, fence(stale)), ErrorCode::LeaseLost);
        }
    }
    assert_eq!(peers[0].values(log, 0, 0).len(), 2);
}

#[test]
fn a_fenced_producer_stops_when_its_lease_is_broken() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let client = connect(&server);
    let log = client.create_log("events", log_config(1)).unwrap().id;
    let lease = try_acquire(&client, "a").unwrap();
    let config = ProducerConfig { batch_bytes: 4096, ..ProducerConfig::default() };
    let mut producer = client.fenced_producer("events", config, lease.fence()).unwrap();
    let values: Vec<_> = (0..200).map(|number| vec![number; 1000]).collect();
    for value in &values {
        producer.send_detached(Record::new(value)).unwrap();
    }
    producer.flush().unwrap();

    assert!(client.break_lease(lease.fence()).unwrap());
    producer.send_detached(Record::new(b"late")).unwrap();
    assert_eq!(producer.flush().unwrap_err().code(), Some(ErrorCode::LeaseLost));
    assert_eq!(Peer::connect(&server).values(log, 0, 0), values);
    assert!(try_acquire(&client, "a").is_none(), "the holder has not stopped yet");
    let broken = lease.fence().clone();
    lease.release().unwrap();
    let next = try_acquire(&client, "a").unwrap();
    assert!(!client.break_lease(&broken).unwrap());
    assert_eq!(&client.list_leases("").unwrap()[0].fence, next.fence());
}

#[test]
fn grants_on_counters_with_the_prefix_lease_apply_to_leases() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(1, data.path()));
    let ann = enable_accounts(&server, &["write:counter:lease.bob-*", "write:log:events"]);
    let log = ann.create_log("events", log_config(1)).unwrap().id;
    let (anns, mut bob) = (try_acquire(&ann, "ann").unwrap(), logged_in(&server, "bob"));
    let number = ask(&mut bob, "bob-1", acquire(1, 0)).unwrap();
    let bobs = Fence { lease: "bob-1".to_owned(), number };
    append_fenced(&mut bob, log, bobs.clone()).unwrap();

    let denied = ask(&mut bob, "ann", acquire(1, 0)).unwrap_err();
    assert!(denied.message.contains("'write:counter:lease.ann'"), "{denied}");
    assert_refused(append_fenced(&mut bob, log, anns.fence().clone()), ErrorCode::Denied);
    assert_refused(ask(&mut bob, "bob-1", LeaseAction::Break { fence: number }), ErrorCode::Denied);
    let list = ListLeases { prefix: String::new(), after: String::new() };
    let Ok(Response::ListLeases(page)) = bob.ask(list, &[]) else { panic!("a page") };
    assert_eq!(page.leases.iter().map(|it| &it.fence).collect::<Vec<_>>(), [&bobs]);

    assert!(ann.break_lease(&bobs).unwrap());
    let what = format!("break bob-1 with fence {number}");
    assert!(audited(&ann).iter().any(|record| record["what"] == *what));
}

#[test]
fn invalid_requests_and_a_memory_only_server_are_rejected() {
    let server = start(memory_config(1));
    let mut peer = Peer::connect(&server);
    assert_refused(ask(&mut peer, "a", acquire(1, 0)), ErrorCode::DurabilityUnavailable);
    assert_refused(ask(&mut peer, "", acquire(1, 0)), ErrorCode::InvalidName);
    assert_refused(ask(&mut peer, &"a".repeat(201), acquire(1, 0)), ErrorCode::InvalidRequest);
    for (ttl_ms, wait_ms, bytes) in [(999, 0, 0), (600_001, 0, 0), (1000, 5001, 0), (1000, 0, 257)]
    {
        let action = LeaseAction::Acquire { claim: 1, ttl_ms, wait_ms, owner: "x".repeat(bytes) };
        assert_refused(ask(&mut peer, "a", action), ErrorCode::InvalidRequest);
    }
}
