//! Exports a run in the JSON trace event format, which <https://ui.perfetto.dev> can open.
//!
//! Nodes are shown as processes, and their cores as threads. Each run of a node's process, each disk call and each
//! client request is a slice with a duration. Messages are flows from the sending slice to the receiving slice.
//! Violations are instant events across all nodes. All other events, including faults, are zero-length slices.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write};

use pyralog_runtime::sim::{NodeId, TraceEvent, TraceKind};
use pyralog_sim::history::{Event, Kind};
use pyralog_sim::run::Outcome;
use serde_json::{Value, json};

use super::{format_event, history_line};

/// The count of thread ids reserved for each process. The viewer requires thread ids to be globally unique.
const THREADS: usize = 1_000;

/// The messages in flight for each connection and direction. Each entry has the message's id and the number of its
/// bytes that have not arrived yet.
type InFlightMessages = BTreeMap<(u64, NodeId, NodeId), VecDeque<(u64, usize)>>;

/// Writes a run as a trace file.
pub(super) fn write(out: &mut impl Write, outcome: &Outcome) -> io::Result<()> {
    out.write_all(b"{\"displayTimeUnit\":\"ns\",\"traceEvents\":[\n")?;
    let (threads, in_flight) = (BTreeSet::new(), InFlightMessages::new());
    let mut file = TraceFile { out, threads, numbers: 0, in_flight };
    for event in &outcome.trace {
        file.traced(event)?;
    }
    for (server, history) in outcome.histories.iter().enumerate() {
        for event in history.events() {
            let who = event.who.to_string();
            let node = outcome.nodes.iter().position(|name| *name == who);
            file.recorded(thread(node.map(NodeId), None), server, event)?;
        }
    }
    for violation in &outcome.violations {
        let name = format!("{}: {}", violation.oracle, violation.what);
        let events =
            violation.events.iter().map(|index| history_line(outcome, violation.server, *index));
        let args = json!({"events": events.collect::<Vec<_>>()});
        let instant = json!({"ph": "i", "s": "g", "name": name, "args": args});
        file.put(thread(None, None), violation.at, instant)?;
    }
    file.end(&outcome.nodes)
}

/// Returns the thread id of a core, or of the node itself if `core` is `None`. If `node` is `None`, the thread belongs
/// to the first process in the trace, which represents the simulator.
fn thread(node: Option<NodeId>, core: Option<usize>) -> usize {
    node.map_or(1, |node| node.0 + 2) * THREADS + core.map_or(0, |core| core + 1)
}

/// Extracts the name of an enum variant from its `{:?}` output.
fn variant(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or(text)
}

struct TraceFile<'a, W> {
    out: &'a mut W,
    /// The threads that have at least one event.
    threads: BTreeSet<usize>,
    /// The count of ids assigned to slices and messages so far.
    numbers: u64,
    in_flight: InFlightMessages,
}

impl<W: Write> TraceFile<'_, W> {
    /// Writes an event with its time and thread.
    #[expect(clippy::cast_precision_loss, reason = "the format uses fractional microseconds")]
    fn put(&mut self, thread: usize, at: u64, mut event: Value) -> io::Result<()> {
        self.threads.insert(thread);
        event["ts"] = json!(at as f64 / 1e3);
        event["pid"] = json!(thread / THREADS);
        event["tid"] = json!(thread);
        writeln!(self.out, "{event},")
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn traced(&mut self, event: &TraceEvent) -> io::Result<()> {
        let TraceEvent { at, node, shard, kind } = event;
        let (thread, what) = (thread(*node, *shard), format!("{kind:?}"));
        let name = match kind {
            TraceKind::DiskFault { fault, .. } => fault.to_string(),
            TraceKind::NetFault { fault, .. } => fault.to_string(),
            TraceKind::Note(text) => text.clone(),
            _ => variant(&what).to_owned(),
        };
        if let TraceKind::Write { took, .. } | TraceKind::Sync { took, .. } = kind {
            // Use async events instead of ordinary slices. The disk calls of one core overlap, but the slices of one
            // thread must not.
            let id = self.number();
            let begin =
                json!({"ph": "b", "cat": "disk", "name": name, "id": id, "args": {"what": what}});
            self.put(thread, at.saturating_sub(*took), begin)?;
            return self.put(
                thread,
                *at,
                json!({"ph": "e", "cat": "disk", "name": name, "id": id}),
            );
        }
        let args = json!({"what": what});
        self.put(thread, *at, json!({"ph": "X", "dur": 0, "name": name, "args": args}))?;
        let life = |ph| json!({"ph": ph, "cat": "life", "name": "runs", "id": thread / THREADS});
        let here = node.unwrap_or_default();
        match kind {
            TraceKind::Boot { .. } => self.put(thread, *at, life("b")),
            TraceKind::Crash { .. } | TraceKind::Ended => self.put(thread, *at, life("e")),
            TraceKind::Send { connection, to, bytes, .. } => {
                let id = self.number();
                self.in_flight.entry((*connection, here, *to)).or_default().push_back((id, *bytes));
                self.put(thread, *at, json!({"ph": "s", "cat": "net", "name": "message", "id": id}))
            }
            TraceKind::Receive { connection, from, bytes } => {
                self.received(thread, *at, (*connection, *from, here), *bytes)
            }
            _ => Ok(()),
        }
    }

    /// Ends the flows of the messages whose last byte has arrived.
    fn received(
        &mut self,
        thread: usize,
        at: u64,
        way: (u64, NodeId, NodeId),
        mut bytes: usize,
    ) -> io::Result<()> {
        while let Some((id, left)) = self.in_flight.get_mut(&way).and_then(VecDeque::front_mut) {
            if *left > bytes {
                *left -= bytes;
                break;
            }
            bytes -= *left;
            let end = json!({"ph": "f", "bp": "e", "cat": "net", "name": "message", "id": *id});
            self.in_flight.get_mut(&way).and_then(VecDeque::pop_front);
            self.put(thread, at, end)?;
        }
        Ok(())
    }

    fn recorded(&mut self, thread: usize, server: usize, event: &Event) -> io::Result<()> {
        let what = format_event(&event.kind);
        let args = json!({variant(&what): what});
        let (ph, name, id) = match &event.kind {
            Kind::AppendStarted { append, .. } => ("b", "append", append),
            Kind::AppendEnded { append, .. } => ("e", "append", append),
            Kind::CatalogRequested { request, .. } => ("b", "catalog", request),
            Kind::CatalogResponded { request, .. } => ("e", "catalog", request),
            Kind::CounterRequested { request, .. } => ("b", "counter", request),
            Kind::CounterResponded { request, .. } => ("e", "counter", request),
            _ => {
                let point = json!({"ph": "X", "dur": 0, "name": variant(&what), "args": args});
                return self.put(thread, event.at, point);
            }
        };
        let edge = json!({"ph": ph, "cat": format!("server {server}"), "name": name, "id": id, "args": args});
        self.put(thread, event.at, edge)
    }

    /// Writes the names of all processes and threads that have events, and ends the file.
    fn end(&mut self, nodes: &[String]) -> io::Result<()> {
        for thread in std::mem::take(&mut self.threads) {
            let (pid, core) = (thread / THREADS, thread % THREADS);
            let process = pid.checked_sub(2).map_or("world", |node| &nodes[node]);
            let core = core.checked_sub(1).map_or("node".to_owned(), |core| format!("core {core}"));
            for (what, name) in [("process_name", process), ("thread_name", &core)] {
                let args = json!({"name": name});
                self.put(thread, 0, json!({"ph": "M", "name": what, "args": args}))?;
            }
        }
        // JSON does not allow a comma after the last event.
        self.out.write_all(b"{\"ph\":\"M\",\"name\":\"end\",\"pid\":1}]}\n")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pyralog_sim::run::run;
    use pyralog_sim::scenario::Scenario;

    use super::*;

    /// Checks a trace with all event types against the rules of the format:
    /// <https://perfetto.dev/docs/getting-started/other-formats>.
    #[test]
    fn a_run_is_a_sound_trace_file() {
        let mut scenario = Scenario::draw(42);
        scenario.safety = std::time::Duration::from_millis(300);
        let mut file = Vec::new();
        write(&mut file, &run(&scenario, true)).unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        let (mut open, mut phases) = (BTreeMap::new(), BTreeMap::<&str, u64>::new());
        for event in file["traceEvents"].as_array().unwrap() {
            let ph = event["ph"].as_str().unwrap();
            *phases.entry(ph).or_default() += 1;
            assert!(event["name"].is_string() && event["pid"].is_u64(), "{event}");
            assert!(ph == "M" || event["ts"].is_f64() && event["tid"].is_u64(), "{event}");
            let id = (event["cat"].as_str(), event["name"].as_str(), event["id"].as_u64());
            match ph {
                "b" | "s" => assert_eq!(open.insert(id, event["ts"].as_f64()), None, "{event}"),
                "e" | "f" => assert!(open.remove(&id).unwrap() <= event["ts"].as_f64(), "{event}"),
                "X" => assert_eq!(event["dur"], 0, "{event}"),
                _ => {}
            }
        }
        assert!(phases["f"] > 100 && phases["b"] > 100 && phases["X"] > 100, "{phases:?}");
        let flows = open.keys().filter(|(_, name, _)| *name == Some("message")).count() as u64;
        assert!(flows < phases["s"] / 4, "{flows} of {} messages never came", phases["s"]);
    }
}
