//! Tests conditional appends in a cluster.

use pyralog_client::{ConditionalConfig, ConditionalOutcome, ConsumerConfig, LogConfig, Stop};
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder, Session};
use pyralog_log::ids::{Offset, PartitionId, SessionId};
use pyralog_shard::Server;
use pyralog_wire::message::AppendIf;
use pyralog_wire::{ErrorCode, ErrorDetail, Response};

use crate::forwarding::{call_node_once, call_until_ok};
use crate::{client, three, until};

fn stop_leader(servers: &mut Vec<Server>) {
    let leader = until(|| client(&servers[0]).list_replicas("a").ok()?.partitions[0].leader);
    let leads = |server: &Server| client(server).describe_cluster().unwrap().node == leader;
    servers.remove(servers.iter().position(leads).unwrap()).shutdown().unwrap();
}

#[test]
fn any_node_forwards_the_condition_and_the_next_leader_recognizes_a_retry() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let log = client(&servers[0]).create_log("a", LogConfig::default()).unwrap().id;
    let (partition, expected_end) = (PartitionId::ZERO, Offset::ZERO);
    let request = AppendIf { log, partition, expected_end, waits_for_all: true };
    let [winner, loser] = [1, 2].map(|id| {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        builder.push(&Record { value: Some(b"x"), ..Record::default() }).unwrap();
        builder
            .finish(Some(Session { id: SessionId::new(id), epoch: 0, first_sequence: 0 }))
            .unwrap()
    });
    call_until_ok(&servers[0], request, &winner);
    let check = |server: &Server| {
        let retried = call_until_ok(server, request, &winner).response;
        assert!(matches!(retried, Response::AppendIf(it) if it.duplicate), "{retried:?}");
        for expected_end in [Offset::ZERO, Offset::new(2)] {
            let call = || call_node_once(server, AppendIf { expected_end, ..request }, &loser);
            let error =
                until(|| Some(call().unwrap_err()).filter(|it| it.is(ErrorCode::ConditionFailed)));
            assert_eq!(error.detail, ErrorDetail::ConditionFailed { end: Offset::new(1) });
        }
    };
    servers.iter().for_each(check);
    stop_leader(&mut servers);
    servers.iter().for_each(check);
}

#[test]
fn racing_writers_lose_no_update_and_repeat_none_across_a_failover() {
    const UPDATES: u64 = 40;
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let clients: Vec<_> = servers.iter().map(client).collect();
    clients[0].create_log("a", LogConfig::default()).unwrap();
    let open =
        |at: usize| clients[at].conditional_writer("a", ConditionalConfig::default()).unwrap();
    let mut expected: Vec<(u64, String)> = std::thread::scope(|scope| {
        let writers = [0, 1, 2].map(|number| {
            let (mut writer, mut end, mut won) = (open(number), Offset::ZERO, Vec::new());
            scope.spawn(move || {
                while (won.len() as u64) < UPDATES {
                    let value = format!("writer {number} saw {end}");
                    end = match writer.append(end, [(&value).into()]).unwrap() {
                        ConditionalOutcome::Appended(offsets) => {
                            won.push((end.get(), value));
                            offsets.end
                        }
                        ConditionalOutcome::Rejected { end } => end,
                    };
                }
                won
            })
        });
        let observer = open(0);
        until(|| observer.end().ok().filter(|end| end.get() >= 5));
        stop_leader(&mut servers);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    expected.sort();
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut found) =
        (client(&servers[0]).consumer("a", config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        let text = |value: Option<&[u8]>| String::from_utf8(value.unwrap().to_vec()).unwrap();
        found.extend(batch.records().map(|record| (record.offset.get(), text(record.value))));
    }
    assert_eq!(found, expected);
}
