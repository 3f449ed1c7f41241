//! Tests `pyralog_state` against a server. The tests can also simulate a server that does not support conditional
//! appends.

use std::cell::RefCell;

use futures_util::FutureExt;
use pyralog_log::ids::{LogId, SessionId, Timestamp};
use pyralog_shard::Server;
use pyralog_state::{Follower, Journal, JournalError, State, StateRecord, Transport};
use pyralog_wire::message::Hello;
use pyralog_wire::{ErrorReply, LogConfig, Request, Response};

use crate::support::*;

const SESSION: SessionId = SessionId::new(7);

struct TestLog {
    peer: RefCell<Peer>,
    log: LogId,
}

impl TestLog {
    fn new(server: &Server, log: LogId) -> Self {
        let mut peer = Peer::dial(server.addresses().listen);
        // Read levels require version 2.
        peer.ask(Hello { protocol_max: 2, ..hello() }, &[]).unwrap();
        Self { peer: peer.into(), log }
    }
}

impl Transport for TestLog {
    type Error = ErrorReply;

    fn log(&self) -> LogId {
        self.log
    }

    async fn now(&self) -> Result<Timestamp, ErrorReply> {
        Ok(Timestamp::new(1))
    }

    async fn call(
        &self,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), ErrorReply> {
        let mut peer = self.peer.borrow_mut();
        peer.send(request, &payload);
        let received = peer.receive().unwrap();
        Ok((answer(received.reply)?, received.payload))
    }
}

/// The keys of all records, concatenated.
#[derive(Default)]
struct Keys(Vec<u8>);

impl State for Keys {
    const SHARED_SESSION: Option<SessionId> = Some(SESSION);

    fn apply(&mut self, key: &[u8], _value: Option<&[u8]>) {
        self.0.extend(key);
    }
}

fn records(keys: &str) -> Vec<StateRecord> {
    keys.bytes().map(|key| StateRecord { key: vec![key], ..StateRecord::default() }).collect()
}

/// Runs a future to completion. The future must wait only inside blocking calls.
fn run<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().unwrap()
}

#[test]
fn one_of_two_changes_wins_with_and_without_conditional_append() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(1, data.path()));
    let mut followers = [Follower::<Keys>::default(), Follower::default()];
    let cases = [log_config(1), LogConfig::memory()];
    // All cases use the same followers, so each case also tests that a follower can switch to a different log.
    for (number, config) in cases.into_iter().enumerate() {
        let log = Peer::connect(&server).create(&format!("a{number}"), config).id;
        let logs = [(); 2].map(|()| TestLog::new(&server, log));
        let mut catch_up = |at: usize| run(followers[at].catch_up(&logs[at])).unwrap();
        let (first, second) = (catch_up(0), catch_up(1));
        assert_eq!(run(first.append(&logs[0], &records("ab"))), Ok(true));
        for stale in ["x", "xy", "xyz"] {
            assert_eq!(run(second.append(&logs[1], &records(stale))), Ok(false));
        }
        assert_eq!(run(catch_up(1).append(&logs[1], &records("c"))), Ok(true));
        catch_up(0);
        assert_eq!(followers[0].state.0, b"abc");
    }
}

#[test]
fn a_change_loses_against_a_writer_outside_the_shared_session() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(1, data.path()));
    let mut peer = Peer::connect(&server);
    let log = TestLog::new(&server, peer.create("a", log_config(1)).id);
    let mut follower = Follower::<Keys>::default();
    let stale = run(follower.catch_up(&log)).unwrap();
    peer.append(log.log, 0, &batch(&[b"imported"])).unwrap();
    assert_eq!(run(stale.append(&log, &records("a"))), Ok(false));
    assert_eq!(run(run(follower.catch_up(&log)).unwrap().append(&log, &records("a"))), Ok(true));
}

#[test]
fn a_journal_loads_the_records_of_its_predecessor_and_fences_it() {
    let server = start(memory_config(1));
    let log = Peer::connect(&server).create("a", LogConfig::memory()).id;
    let [old, new] =
        [(); 2].map(|()| Journal::new(TestLog::new(&server, log), SESSION, b"epoch".to_vec()));
    run(old.ensure_loaded(|_| unreachable!("the log is empty"))).unwrap();
    run(old.append(&records("a"))).unwrap();
    let loaded = RefCell::new(Vec::<u8>::new());
    let loading = new.ensure_loaded(|row| {
        // The old writer appends once more after the new one has read to the end.
        if row.key == Some(b"a") {
            run(old.append(&records("b"))).unwrap();
        }
        loaded.borrow_mut().extend(row.key.unwrap());
    });
    run(loading).unwrap();
    assert_eq!((loaded.take(), old.epoch(), new.epoch()), (b"ab".to_vec(), 1, 2));
    assert_eq!(run(old.append(&records("c"))), Err(JournalError::Replaced));
    assert!(old.is_over() && run(new.append(&records("d"))).is_ok());
}
