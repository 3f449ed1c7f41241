//! Tests conditional appends and sequence checks while leaders crash or are isolated and responses are lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{
    ConditionalConfig, ConditionalOutcome, ConsumerConfig, ErrorCode, Offset, Record, Stop,
};
use pyralog_log::batch::{BuilderConfig, Record as Row, RowsBuilder, Session};
use pyralog_log::ids::SessionId;
use pyralog_runtime::sim::Crash;
use pyralog_runtime::time;
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;

use crate::cluster::Cluster;

/// A number of new producer sessions that evicts all earlier ones from a partition.
const EVICTING_SESSIONS: u64 = 44_000;

/// One call of a writer. `outcome` is `None` if it is unknown.
#[derive(Debug)]
struct Call {
    id: RecordId,
    expected_end: Offset,
    outcome: Option<ConditionalOutcome>,
}

fn cluster_with_log(seed: u64) -> Cluster {
    let cluster = Cluster::start(seed, 3);
    cluster.run_client(0, async |client| client.create_log("a", crate::log(1)).await).unwrap();
    cluster
}

/// Appends one record at a time. Each append is conditional on the end offset that the writer last saw.
async fn write(client: SimClient, number: u32, calls: Rc<RefCell<Vec<Call>>>, stops: &Cell<bool>) {
    let mut writer = client.conditional_writer("a", ConditionalConfig::default()).await.unwrap();
    let mut expected_end = Offset::ZERO;
    for sequence in (0..).take_while(|_| !stops.get()) {
        let id = RecordId { client: number, sequence };
        let result = writer.append(expected_end, [Record::new(&record::encode_to(id, 0))]).await;
        let outcome =
            result.inspect_err(|error| assert!(error.is_outcome_unknown(), "{error}")).ok();
        calls.borrow_mut().push(Call { id, expected_end, outcome: outcome.clone() });
        match outcome {
            Some(ConditionalOutcome::Appended(offsets)) => expected_end = offsets.end,
            Some(ConditionalOutcome::Rejected { end }) => expected_end = end,
            None => {}
        }
        time::sleep(Duration::from_millis(sequence % 4 * 10)).await;
    }
}

/// Checks that every record is at the offset that its writer expected, and that every reported outcome is true.
fn check(cluster: &Cluster, calls: &[Call]) {
    let read = cluster.run_client(0, async |client| {
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let (mut consumer, mut log) = (client.consumer("a", config).await?, Vec::new());
        while let Some(batch) = consumer.next().await? {
            log.extend(batch.records().map(|it| record::decode(it.value.unwrap()).unwrap()));
        }
        Ok(log)
    });
    let log = read.unwrap();
    for call in calls {
        let found = (0..).zip(&log).filter(|(_, id)| **id == call.id);
        let found: Vec<Offset> = found.map(|(offset, _)| Offset::new(offset)).collect();
        let is_true = match &call.outcome {
            Some(ConditionalOutcome::Appended(offsets)) => {
                found == [call.expected_end] && offsets.start == call.expected_end
            }
            // A writer expects only end offsets that were committed, so a rejection must report a higher end offset.
            Some(ConditionalOutcome::Rejected { end }) => {
                found.is_empty() && call.expected_end < *end && end.get() <= log.len() as u64
            }
            None => found.is_empty() || found == [call.expected_end],
        };
        assert!(is_true, "{call:?} is at {found:?} of {} records", log.len());
    }
}

#[test]
fn racing_writers_are_told_the_truth_while_leaders_fail() {
    for seed in 1..=2 {
        let mut cluster = cluster_with_log(seed);
        let (calls, stops) = (Rc::new(RefCell::new(Vec::new())), Rc::new(Cell::new(false)));
        for number in 0..3 {
            let (calls, stops) = (Rc::clone(&calls), Rc::clone(&stops));
            cluster.spawn_client(number.into(), async move |it| {
                write(it, number, calls, &stops).await;
            });
        }
        let advance = |cluster: &Cluster| {
            let target = calls.borrow().len() + 30;
            let has_advanced = || calls.borrow().len() >= target;
            assert!(cluster.sim.run_until(Duration::from_mins(1), has_advanced), "seed {seed}");
        };
        for round in 0..4 {
            advance(&cluster);
            let leader = cluster.partitions(0, "a")[0].leader;
            let at = cluster.ids.iter().position(|id| Some(*id) == leader).unwrap();
            let others = [(at + 1) % 3, (at + 2) % 3].map(|other| cluster.machines[other]);
            let host = cluster.machines[at];
            if round % 2 == 0 {
                // The leader keeps accepting appends, which never commit and are later truncated.
                for other in others {
                    cluster.sim.cut(host, other);
                }
                advance(&cluster);
                for other in others {
                    cluster.sim.heal(host, other);
                }
            } else {
                // The followers receive the records, but their acknowledgements are lost.
                for other in others {
                    cluster.sim.cut(other, host);
                }
                cluster.sim.run_for(Duration::from_millis(100));
                cluster.crash(at, Crash::Power);
                for other in others {
                    cluster.sim.heal(other, host);
                }
                advance(&cluster);
                cluster.boot(at);
            }
            cluster.wait(2);
        }
        stops.set(true);
        cluster.wait(10);
        let calls = calls.borrow();
        let count = |is: fn(&ConditionalOutcome) -> bool| {
            calls.iter().filter(|it| it.outcome.as_ref().is_some_and(is)).count()
        };
        assert!(count(|it| matches!(it, ConditionalOutcome::Appended(_))) > 30);
        assert!(count(|it| matches!(it, ConditionalOutcome::Rejected { .. })) > 30);
        check(&cluster, &calls);
    }
}

#[test]
fn an_append_whose_response_and_producer_session_are_lost_is_not_reported_as_rejected() {
    let cluster = cluster_with_log(1);
    let (is_ready, outcome) = (Rc::new(Cell::new(false)), Rc::new(RefCell::new(None)));
    let (ready, result) = (Rc::clone(&is_ready), Rc::clone(&outcome));
    let host = cluster.spawn_client(1, async move |client| {
        let mut writer =
            client.conditional_writer("a", ConditionalConfig::default()).await.unwrap();
        let value = |sequence| record::encode_to(RecordId { client: 1, sequence }, 0);
        drop(writer.append(0, [Record::new(&value(0))]).await.unwrap());
        ready.set(true);
        time::sleep(Duration::from_millis(100)).await;
        result.replace(Some(writer.append(1, [Record::new(&value(1))]).await.unwrap()));
    });
    assert!(cluster.sim.run_until(Duration::from_mins(1), || is_ready.get()));
    cluster.machines.iter().for_each(|node| cluster.sim.cut(*node, host));
    cluster.wait(1);
    let batches = (1..=EVICTING_SESSIONS).map(|sequence| {
        let value = record::encode_to(RecordId { client: 2, sequence }, 0);
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        builder.push(&Row { value: Some(&value), ..Row::default() }).unwrap();
        let session = Session { id: SessionId::new(sequence), epoch: 0, first_sequence: 0 };
        builder.finish(Some(session)).unwrap()
    });
    for batches in batches.collect::<Vec<_>>().chunks(22_000).map(<[_]>::concat) {
        let evict = async |client: SimClient| client.append_stored("a", 0.into(), batches).await;
        cluster.run_client(0, evict).unwrap();
    }
    cluster.wait(3);
    cluster.machines.iter().for_each(|node| cluster.sim.heal(*node, host));
    assert!(cluster.sim.run_until(Duration::from_mins(1), || outcome.borrow().is_some()));
    assert_eq!(outcome.take(), Some(ConditionalOutcome::Appended(Offset::new(1)..Offset::new(2))));
}

#[test]
fn a_leader_without_a_quorum_does_not_report_missing_batches() {
    let cluster = cluster_with_log(1);
    let leader = cluster.partitions(0, "a")[0].leader;
    let at = cluster.ids.iter().position(|id| Some(*id) == leader).unwrap();
    let append = |id, first_sequence| {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        let value = record::encode_to(RecordId { client: 0, sequence: first_sequence }, 0);
        builder.push(&Row { value: Some(&value), ..Row::default() }).unwrap();
        let session = Session { id: SessionId::new(id), epoch: 0, first_sequence };
        let batch = builder.finish(Some(session)).unwrap();
        let send = async |client: SimClient| client.append_stored("a", 0.into(), batch).await;
        cluster.run_isolated_client(at, send).err().and_then(|error| error.code())
    };
    assert_eq!(append(1, 0), None);
    assert_eq!(append(1, 5), Some(ErrorCode::SequenceGap));
    assert_eq!(append(2, 5), Some(ErrorCode::UnknownSession));
    (1..3).for_each(|other| cluster.sever(at, (at + other) % 3));
    assert_ne!(append(1, 5), Some(ErrorCode::SequenceGap));
}
