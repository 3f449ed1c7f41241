//! Tests native transactions and snapshots on one node.

mod workload;

use std::time::{Duration, Instant};

use pyralog_client::blocking::{Client, TransactionalProducer};
use pyralog_client::{ClientConfig, ClientError, ConsumerConfig, Record, TransactionConfig};
use pyralog_log::batch::{Flags, Outcome, Session, marker, reflag};
use pyralog_log::ids::{Offset, PartitionId, SessionId, Timestamp};
use pyralog_shard::Server;
use pyralog_wire::message::{
    AppendInTransaction, LogPartition, PartitionOffset, Transact, TransactionEpoch, TransactionStep,
};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Response};

use crate::accounts::{enable_accounts, logged_in};
use crate::support::*;

fn connect(server: &Server) -> Client {
    let config =
        ClientConfig { request_timeout: Duration::from_secs(3), ..ClientConfig::default() };
    Client::connect([server.addresses().listen.to_string()], config).unwrap()
}

/// Starts a server with the in-memory logs `a` and `b`.
fn served() -> (Server, Client) {
    let server = start(memory_config(2));
    let client = connect(&server);
    for log in ["a", "b"] {
        client.create_log(log, LogConfig::memory()).unwrap();
    }
    (server, client)
}

/// Begins a transaction that has appended `id` as a value to each of the logs.
fn open(client: &Client, id: &str, logs: &[&str]) -> TransactionalProducer {
    let mut producer = client.transactional_producer(id, TransactionConfig::default()).unwrap();
    producer.begin().unwrap();
    for log in logs {
        producer.send(log, Record::new(id.as_bytes())).unwrap();
    }
    producer.flush().unwrap();
    producer
}

fn values(client: &Client, log: &str) -> Vec<String> {
    workload::read(client, log).into_iter().map(|it| it.2).collect()
}

fn ends(client: &Client) -> Result<Vec<u64>, ClientError> {
    Ok(client.snapshot_offsets(&["a", "b"])?.iter().map(|it| it.ends[0].1.get()).collect())
}

#[test]
fn records_and_offsets_take_effect_together_and_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let client = connect(&server);
    client.create_log("a", log_config(1)).unwrap();
    let position = |client: &Client| client.join_group("g", "a").unwrap().positions();
    let mut producer = client.transactional_producer("t", TransactionConfig::default()).unwrap();
    let mut group = client.join_group("g", "a").unwrap();
    for (value, next) in [("aborted", 1), ("committed", 2), ("open", 3)] {
        producer.begin().unwrap();
        producer.send("a", Record::new(value.as_bytes())).unwrap();
        producer.send_offsets(&mut group, [(PartitionId::ZERO, Offset::new(next))]).unwrap();
        producer.flush().unwrap();
        assert!(!values(&client, "a").contains(&value.to_owned()));
        match value {
            "aborted" => producer.abort().unwrap(),
            "committed" => producer.commit().unwrap(),
            _ => {}
        }
    }
    server.shutdown().unwrap();

    let server = start(durable_config(2, data.path()));
    let client = connect(&server);
    open(&client, "t", &["a"]).commit().unwrap();
    assert_eq!(values(&client, "a"), ["committed", "t"]);
    assert_eq!(position(&client), [(PartitionId::ZERO, Offset::new(2))]);
}

#[test]
fn a_transaction_can_exceed_the_batch_size() {
    let (_server, client) = served();
    let (mut producer, value) = (open(&client, "t", &[]), "x".repeat(100_000));
    (0..30).for_each(|_| producer.send("a", Record::new(value.as_bytes())).unwrap());
    producer.commit().unwrap();
    assert_eq!(values(&client, "a").len(), 30);
}

#[test]
fn a_newer_producer_fences_the_older_one() {
    let (_server, client) = served();
    let mut older = open(&client, "t", &["a", "b"]);
    open(&client, "t", &["a"]).commit().unwrap();
    for error in [older.commit(), older.abort(), older.begin()].map(Result::unwrap_err) {
        assert_eq!(
            (error.code(), error.is_outcome_unknown()),
            (Some(ErrorCode::SessionFenced), false)
        );
    }
    assert_eq!((values(&client, "a").len(), values(&client, "b").len()), (1, 0));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test waits for a real server")]
fn a_transaction_times_out_and_its_producer_continues() {
    let (_server, client) = served();
    let config = TransactionConfig { timeout: Duration::from_millis(500), ..Default::default() };
    let mut slow = client.transactional_producer("slow", config).unwrap();
    slow.begin().unwrap();
    slow.send("a", Record::new(b"late")).unwrap();
    slow.flush().unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while ends(&client).unwrap()[0] == 0 {
        assert!(Instant::now() < deadline, "the transaction is still open");
    }
    assert_eq!(slow.commit().unwrap_err().code(), Some(ErrorCode::TransactionAborted));
    assert!(matches!(slow.send("a", Record::new(b"")), Err(ClientError::Transaction { .. })));
    slow.abort().unwrap();
    slow.begin().unwrap();
    slow.send("a", Record::new(b"again")).unwrap();
    slow.commit().unwrap();
    assert_eq!(values(&client, "a"), ["again"]);
}

#[test]
fn offsets_are_rejected_while_the_group_has_members() {
    let (_server, client) = served();
    let member = client.group_consumer("g", "a", ConsumerConfig::default()).unwrap();
    assert_eq!(client.count_group_members("g").unwrap(), 1);
    let mut group = client.join_group("g", "a").unwrap();
    let sent =
        open(&client, "t", &[]).send_offsets(&mut group, [(PartitionId::ZERO, Offset::ZERO)]);
    assert_eq!(sent.unwrap_err().code(), Some(ErrorCode::GroupRefused));
    member.leave().unwrap();
    assert_eq!(client.count_group_members("g").unwrap(), 0);
}

#[test]
fn active_members_stop_an_exclusive_consumer_and_the_deletion_of_their_group() {
    let (_server, client) = served();
    let start = [(PartitionId::ZERO, Offset::ZERO)];
    let mut exclusive = client.join_group("g", "a").unwrap();
    exclusive.commit(start).unwrap();
    let member = client.group_consumer("g", "a", ConsumerConfig::default()).unwrap();
    let committed = exclusive.commit(start);
    assert!(matches!(committed, Err(ClientError::GroupTaken { by: Some(_), .. })), "{committed:?}");
    assert_eq!(client.delete_group("g").unwrap_err().code(), Some(ErrorCode::GroupRefused));
    member.leave().unwrap();
    assert!(client.delete_group("g").unwrap());
}

#[test]
fn two_consumers_of_a_group_do_not_both_commit_the_same_input() {
    let (_server, client) = served();
    open(&client, "input", &["a"]).commit().unwrap();
    let end = [(PartitionId::ZERO, Offset::new(1))];
    let join = || client.join_group("g", "a").unwrap();
    let (mut old_member, mut old) = (join(), open(&client, "old", &["b"]));
    old.send_offsets(&mut old_member, end).unwrap();
    let (mut new_member, mut new) = (join(), open(&client, "new", &["b"]));
    assert!(new.send_offsets(&mut new_member, end).is_err(), "the old transaction is open");
    old.commit().unwrap();
    let mut new = open(&client, "new", &["b"]);
    let repeated = new.send_offsets(&mut new_member, end);
    assert!(matches!(repeated, Err(ClientError::Transaction { .. })), "{repeated:?}");
    new.abort().unwrap();
    assert_eq!(new_member.consumer(ConsumerConfig::default()).unwrap().positions(), end);
    old.begin().unwrap();
    let fenced = old.send_offsets(&mut old_member, end);
    assert!(matches!(fenced, Err(ClientError::GroupTaken { .. })), "{fenced:?}");
    assert_eq!(values(&client, "b"), ["old"]);
}

#[test]
fn a_negative_producer_id_cannot_append() {
    let (server, client) = served();
    let (log, partition) = (client.describe_log("a").unwrap().id, PartitionId::ZERO);
    let connection = &mut Peer::connect(&server);
    let own = transact(connection, step("t", TransactionStep::Begin, (-1, 0))).unwrap();
    let append = AppendInTransaction { id: "t".to_owned(), producer: -1, log, partition };
    assert!(connection.ask(append, &transactional_batch(b"x", own)).is_err());
}

#[test]
fn the_leader_aborts_a_hanging_transaction_but_not_a_long_one() {
    let mut config = memory_config(2);
    config.housekeeping.interval = Duration::from_millis(100);
    let server = start(config);
    let client = connect(&server);
    for log in ["a", "b"] {
        client.create_log(log, LogConfig::memory()).unwrap();
    }
    let mut running = open(&client, "long", &["b"]);
    let (log, partition) = (client.describe_log("a").unwrap().id, PartitionId::ZERO);
    let peer = &mut Peer::connect(&server);
    let own = transact(peer, step("t", TransactionStep::Begin, (-1, 0))).unwrap();
    let stray = AppendInTransaction { id: "t".to_owned(), producer: own.producer, log, partition };
    peer.ask(stray, &transactional_batch(b"stray", own)).unwrap();
    peer.ask(append(log, 0, None), &batch(&[b"plain"])).unwrap();
    let mut consumer = client.consumer("a", ConsumerConfig::default()).unwrap();
    consumer.next_timeout(Duration::from_mins(1)).unwrap();
    running.commit().unwrap();
    assert_eq!([values(&client, "a"), values(&client, "b")], [["plain"], ["long"]]);
}

fn step(id: &str, step: TransactionStep, (producer, epoch): (i64, i16)) -> Transact {
    let (partitions, group, offsets) = (Vec::new(), "g".to_owned(), Vec::new());
    Transact {
        id: id.to_owned(),
        step,
        producer,
        epoch,
        timeout_ms: 60_000,
        partitions,
        group,
        offsets,
    }
}

fn transact(peer: &mut Peer, request: Transact) -> Result<TransactionEpoch, ErrorReply> {
    let Response::Transact(epoch) = peer.ask(request, &[])? else { panic!("another kind") };
    Ok(epoch)
}

fn transactional_batch(value: &[u8], it: TransactionEpoch) -> Vec<u8> {
    let session =
        Session { id: SessionId::new(it.session), epoch: it.session_epoch, first_sequence: 0 };
    let mut batch = session_batch(&[value], Some(session));
    reflag(&mut batch, Flags::TRANSACTIONAL).unwrap();
    batch
}

#[test]
fn late_requests_do_not_reach_the_next_transaction() {
    use TransactionStep::{Abort, Add, Begin, Commit};
    let (server, client) = served();
    let (peer, partition) = (&mut Peer::connect(&server), PartitionId::ZERO);
    let log = peer.describe("a").unwrap().id;
    let add =
        |of| Transact { partitions: vec![LogPartition { log, partition }], ..step("t", Add, of) };
    let first = transact(peer, step("t", Begin, (-1, 0))).unwrap();
    let old = (first.producer, first.epoch);
    transact(peer, add(old)).unwrap();
    transact(peer, step("t", Abort, old)).unwrap();
    transact(peer, step("t", Abort, old)).unwrap();
    let append = AppendInTransaction { id: "t".to_owned(), producer: old.0, log, partition };
    assert_refused(
        peer.ask(append.clone(), &transactional_batch(b"late", first)),
        ErrorCode::SessionFenced,
    );

    let second = transact(peer, step("t", Begin, old)).unwrap();
    assert_eq!(transact(peer, step("t", Begin, old)), Ok(second), "the response was lost");
    let new = (second.producer, second.epoch);
    transact(peer, add(new)).unwrap();
    peer.ask(append, &transactional_batch(b"new", second)).unwrap();
    for late in [Begin, Add, Commit, Abort] {
        assert_refused(transact(peer, step("t", late, old)), ErrorCode::SessionFenced);
    }
    transact(peer, step("t", Commit, new)).unwrap();
    transact(peer, step("t", Commit, new)).unwrap();
    assert_refused(transact(peer, add(new)), ErrorCode::InvalidRequest);
    assert_refused(transact(peer, step("t", Abort, new)), ErrorCode::InvalidRequest);
    assert_eq!(values(&client, "a"), ["new"]);
}

#[test]
fn an_account_needs_its_transactional_id_its_logs_and_its_group() {
    use TransactionStep::{Add, Begin, Commit};
    let server = start(memory_config(2));
    let ann = enable_accounts(&server, &["write:transaction:t", "write:log:a", "read:log:b"]);
    let [a, b] = ["a", "b"].map(|log| ann.create_log(log, LogConfig::memory()).unwrap().id);
    let (bob, partition) = (&mut logged_in(&server, "bob"), PartitionId::ZERO);
    assert_refused(transact(bob, step("other", Begin, (-1, 0))), ErrorCode::Denied);
    let own = transact(bob, step("t", Begin, (-1, 0))).unwrap();
    let of = (own.producer, own.epoch);
    let add =
        |log| Transact { partitions: vec![LogPartition { log, partition }], ..step("t", Add, of) };
    assert_refused(transact(bob, add(b)), ErrorCode::Denied);
    let offsets = vec![PartitionOffset { log: b, partition, offset: Offset::ZERO }];
    assert_refused(transact(bob, Transact { offsets, ..step("t", Add, of) }), ErrorCode::Denied);
    transact(bob, add(a)).unwrap();

    let anns = transact(&mut logged_in(&server, "ann"), step("other", Begin, (-1, 0))).unwrap();
    let append = |producer| AppendInTransaction { id: "t".to_owned(), producer, log: a, partition };
    assert_refused(
        bob.ask(append(anns.producer), &transactional_batch(b"x", anns)),
        ErrorCode::InvalidBatch,
    );
    let commit = marker(
        SessionId::new(own.session),
        own.session_epoch,
        Outcome::Committed,
        (9, Timestamp::ZERO),
    );
    assert_refused(bob.ask(append(own.producer), &commit), ErrorCode::InvalidBatch);
    bob.ask(append(own.producer), &transactional_batch(b"bob", own)).unwrap();
    transact(bob, step("t", Commit, of)).unwrap();
    assert_eq!(values(&ann, "a"), ["bob"]);
}

#[test]
fn a_snapshot_waits_only_for_an_open_transaction_that_hides_a_committed_one() {
    let (_server, client) = served();
    open(&client, "first", &["a", "b"]).commit().unwrap();
    let mut long = open(&client, "long", &["b"]);
    assert_eq!(ends(&client).unwrap(), [2, 2]);
    // Readers see the next transaction in `a` as soon as it commits. In `b`, the open transaction `long` hides it.
    open(&client, "short", &["a", "b"]).commit().unwrap();
    assert_eq!((values(&client, "a").len(), values(&client, "b").len()), (2, 1));
    let error = ends(&client).unwrap_err();
    assert!(error.is_retryable(), "{error}");
    long.abort().unwrap();
    assert_eq!(ends(&client).unwrap(), [4, 6]);
    let unknown = client.snapshot_offsets(&["c"]).unwrap_err();
    assert!(matches!(unknown, pyralog_client::ClientError::UnknownLog { .. }), "{unknown}");
}

#[test]
fn no_snapshot_splits_a_concurrent_transaction() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let client = Client::connect([server.addresses().listen.to_string()], ClientConfig::default());
    workload::check_concurrent_transactions(&client.unwrap(), || {});
}
