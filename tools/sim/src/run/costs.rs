//! Counts the messages, bytes and syncs that an append costs with three replicas, so that regressions are noticed.

use std::collections::BTreeSet;
use std::ops::Range;

use pyralog_client::{LogConfig, ProducerConfig, Record};
use pyralog_runtime::sim::{TraceKind, note};
use pyralog_runtime::time;

use super::*;
use crate::history::RecordId;
use crate::record;

const ROUNDS: usize = 50;
const VALUE_BYTES: usize = 1000;
/// The time within which followers learn the commit point.
const SETTLED: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
struct Costs {
    /// The number of messages between nodes.
    messages: usize,
    bytes: usize,
    /// The number of disk syncs of log files.
    syncs: usize,
}

/// Returns the average cost per round between the trace notes `begin` and `end`. Integer division rounds away the cost
/// of an occasional heartbeat or recovery checkpoint.
fn costs(trace: &[TraceEvent], servers: Range<usize>) -> Costs {
    let at = |wanted: &str| {
        let is_it =
            |event: &TraceEvent| matches!(&event.kind, TraceKind::Note(note) if note == wanted);
        trace.iter().position(is_it).expect("the trace contains the note")
    };
    let mut costs = Costs::default();
    for event in &trace[at("begin")..at("end")] {
        let is_server = event.node.is_some_and(|node| servers.contains(&node.0));
        match &event.kind {
            TraceKind::Send { to, bytes, .. } if is_server && servers.contains(&to.0) => {
                costs.messages += 1;
                costs.bytes += bytes;
            }
            TraceKind::Write { sync: true, path, .. } | TraceKind::Sync { path, .. }
                if path.starts_with("/data/logs") =>
            {
                costs.syncs += 1;
            }
            _ => {}
        }
    }
    Costs {
        messages: costs.messages / ROUNDS,
        bytes: costs.bytes / ROUNDS,
        syncs: costs.syncs / ROUNDS,
    }
}

/// Measures the cost of appending to three replicas in rounds of `at_once` records.
fn append(at_once: usize) -> Costs {
    let sim = Rc::new(Simulation::new(1));
    let scenario = Scenario {
        world: Topology::Cluster,
        shards: 1,
        memory_only: false,
        store: false,
        clients: 0,
        logs: Vec::new(),
        counters: Vec::new(),
        faults: BTreeSet::new(),
        // Make heartbeats too rare to affect the counts.
        failure_timeout: Duration::from_mins(1),
        housekeeping: Duration::from_mins(10),
        ..Scenario::of_servers(1, 3)
    };
    let mut run = Run::new(&sim, &scenario);
    run.form();
    run.shared[0].finishing.set(true);
    run.wait_for_administrator("three nodes form a cluster");
    run.advance_until(BOOT_WAIT, |_| false);
    sim.keep_trace();
    run.administer(move |client| async move {
        client.create_log("a", LogConfig::default()).await.expect("no faults are injected");
        let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
        let mut producer = client.producer("a", config).await.expect("no faults are injected");
        for number in 0..=ROUNDS {
            for place in 0..at_once {
                let sequence = (number * at_once + place) as u64;
                let value = record::encode_to(RecordId { client: 0, sequence }, VALUE_BYTES);
                producer.send_detached(Record::new(&value)).await.expect("no faults are injected");
            }
            producer.flush().await.expect("no faults are injected");
            if number == 0 {
                time::sleep(SETTLED).await;
                note("begin");
            }
        }
        time::sleep(SETTLED).await;
        note("end");
    });
    run.wait_for_administrator("records");
    costs(&sim.take_trace(), 0..3)
}

#[test]
fn an_append_alone_costs_three_replicas_a_question_to_each_other_one_and_a_sync_each() {
    let costs = append(1);
    assert_eq!((costs.messages, costs.syncs), (4, 3), "the message count includes responses");
    assert!(costs.bytes < 2 * VALUE_BYTES + 1100, "{} bytes", costs.bytes);
}

#[test]
fn appends_that_come_together_share_messages_and_syncs() {
    let costs = append(100);
    assert!(costs.messages <= 6 && costs.syncs <= 4, "{costs:?}");
    assert!(costs.bytes < 205 * VALUE_BYTES, "{} bytes", costs.bytes);
}
