//! Tests conditional appends on one node.

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, ClientError, ConditionalConfig, ConditionalOutcome, Durability, Record,
};
use pyralog_log::batch::{Outcome, Session, marker};
use pyralog_log::ids::{LogId, Offset, PartitionId, SessionId, Timestamp};
use pyralog_wire::message::AppendIf;
use pyralog_wire::{ErrorCode, ErrorDetail, LogConfig, Response};

use crate::support::*;

/// Returns the base offset and whether the append was a duplicate. If the condition fails, returns the end offset that
/// the error reports.
fn append_if(peer: &mut Peer, log: LogId, end: u64, batch: &[u8]) -> Result<(u64, bool), u64> {
    let (partition, expected_end) = (PartitionId::ZERO, Offset::new(end));
    match peer.ask(AppendIf { log, partition, expected_end, waits_for_all: false }, batch) {
        Ok(Response::AppendIf(appended)) => Ok((appended.base_offset.get(), appended.duplicate)),
        Ok(other) => panic!("{other:?} to AppendIf"),
        Err(error) => match error.detail {
            ErrorDetail::ConditionFailed { end } => Err(end.get()),
            _ => panic!("{error}"),
        },
    }
}

#[test]
fn a_retry_is_a_duplicate_on_every_core_and_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let log = Peer::connect(&server).create("a", log_config(1)).id;
    let session = Session { id: SessionId::new(7), epoch: 0, first_sequence: 0 };
    let first = session_batch(&[b"a", b"b"], Some(session));
    assert_eq!(append_if(&mut Peer::connect(&server), log, 0, &first), Ok((0, false)));
    server.shutdown().unwrap();

    let server = start(durable_config(2, data.path()));
    for core in 0..2 {
        let (mut peer, end) = (Peer::connect_to(&server, core), 2 + core as u64);
        assert_eq!(append_if(&mut peer, log, 0, &first), Ok((0, true)));
        assert_eq!(append_if(&mut peer, log, 0, &batch(&[b"stale"])), Err(end));
        assert_eq!(append_if(&mut peer, log, end + 1, &batch(&[b"early"])), Err(end));
        assert_eq!(append_if(&mut peer, log, end, &batch(&[b"c"])), Ok((end, false)));
    }
    assert_eq!(Peer::connect(&server).values(log, 0, 0), [b"a", b"b", b"c", b"c"]);
}

#[test]
fn unsynced_records_and_transaction_markers_count() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(1, data.path()));
    let mut peer = Peer::connect(&server);
    let log = peer.create("a", log_config(1)).id;
    peer.ask(append(log, 0, Some(Durability::Memory)), &batch(&[b"a"])).unwrap();
    assert_eq!(append_if(&mut peer, log, 0, &batch(&[b"b"])), Err(1));
    let abort = marker(SessionId::new(7), 0, Outcome::Aborted, (0, Timestamp::new(1)));
    peer.append(log, 0, &abort).unwrap();
    assert_eq!(append_if(&mut peer, log, 1, &batch(&[b"b"])), Err(2));
    assert_eq!(append_if(&mut peer, log, 2, &batch(&[b"b"])), Ok((2, false)));
}

#[test]
fn the_client_appends_all_records_or_none() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let address = server.addresses().listen.to_string();
    let client = Client::connect([address], ClientConfig::default()).unwrap();
    let log = client.create_log("a", log_config(2)).unwrap().id;
    let config =
        ConditionalConfig { partition: PartitionId::new(1), ..ConditionalConfig::default() };
    let mut writer = client.conditional_writer("a", config).unwrap();
    let (two, end) = ([Record::new(b"a"), Record::new(b"b")], Offset::new(2));
    assert_eq!(writer.append(0, two).unwrap(), ConditionalOutcome::Appended(Offset::ZERO..end));
    assert_eq!(writer.append(0, two).unwrap(), ConditionalOutcome::Rejected { end });
    let large = vec![0; 3 << 20];
    let elsewhere = Record::new(b"c").to_partition(PartitionId::ZERO);
    for records in [vec![], vec![two[0], elsewhere], vec![Record::new(&large); 3]] {
        assert!(matches!(writer.append(end, records), Err(ClientError::Config { .. })));
    }
    assert_eq!(writer.end().unwrap(), end);
    assert_eq!(Peer::connect(&server).values(log, 1, 0), [b"a", b"b"]);

    for (name, config) in [
        ("written", LogConfig { durability: Durability::Written, ..log_config(1) }),
        ("memory", LogConfig::memory()),
    ] {
        client.create_log(name, config).unwrap();
        let mut writer = client.conditional_writer(name, ConditionalConfig::default()).unwrap();
        let code = writer.append(0, two).unwrap_err().code();
        assert_eq!(code, Some(ErrorCode::DurabilityUnavailable));
    }
}
