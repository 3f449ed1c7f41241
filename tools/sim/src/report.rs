//! Reports the results of a run, as terminal output and as a file for a trace viewer.

mod notes;
mod perfetto;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use pyralog_runtime::sim::TraceEvent;
use pyralog_sim::history::{History, Kind, SeenRecord, StoredBatch};
use pyralog_sim::oracle::Violation;
use pyralog_sim::run::Outcome;

pub(crate) use notes::notes_from_tracing;

/// The maximum number of violations to print in full. One bug often causes hundreds, and the first ones are the most
/// useful.
const VIOLATIONS_MAX: usize = 20;
/// The maximum number of events to print for each violation.
const EVIDENCE_MAX: usize = 12;

/// Prints the trace, one event per line.
pub(crate) fn print_trace(outcome: &Outcome) {
    print(outcome.trace.iter().map(|event| {
        let TraceEvent { at, node, shard, kind } = event;
        let node = node.map_or("world", |node| &outcome.nodes[node.0]);
        let core = shard.map_or_else(String::new, |shard| format!("core {shard}"));
        format!("{:>14} {node:<10} {core:<7} {kind:?}", millis(*at))
    }));
}

/// Prints each server's history, one event per line, with the event numbers that violations refer to.
pub(crate) fn print_history(outcome: &Outcome) {
    for (server, history) in outcome.histories.iter().enumerate() {
        println!("server {server} and its clients:");
        print((0..history.events().len()).map(|index| history_line(outcome, server, index)));
    }
}

/// Prints a short summary of the run.
pub(crate) fn print_summary(outcome: &Outcome) {
    let Outcome { hash, polls, acked, boots, fault_counts, .. } = outcome;
    let fault_counts: Vec<_> =
        fault_counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    print([
        format!("trace hash {hash:016x}"),
        format!("{:.3} s of virtual time, {polls} polls", outcome.elapsed.as_secs_f64()),
        format!("{acked} records acknowledged, {boots} server starts"),
        format!("injected faults: {}", fault_counts.join(", ")),
    ]);
}

/// Prints each violation with the events that demonstrate it.
pub(crate) fn print_violations(outcome: &Outcome) {
    print(violations(outcome));
}

/// Writes the run to `path` in the format of a trace viewer.
///
/// # Errors
/// Returns an error message if the file cannot be written.
pub(crate) fn write_timeline(path: &Path, outcome: &Outcome) -> Result<(), String> {
    let written = File::create(path).and_then(|file| {
        let mut file = BufWriter::new(file);
        perfetto::write(&mut file, outcome)?;
        file.flush()
    });
    written.map_err(|error| format!("{}: {error}", path.display()))?;
    println!("timeline: open {} at https://ui.perfetto.dev", path.display());
    Ok(())
}

/// Prints lines until they run out or stdout is closed.
fn print(lines: impl IntoIterator<Item = String>) {
    let mut out = BufWriter::new(io::stdout().lock());
    for line in lines {
        // A write error means that the user has closed the pager, so there is nowhere to show the error.
        if writeln!(out, "{line}").is_err() {
            return;
        }
    }
    // A flush error also means that a pager was closed.
    out.flush().ok();
}

/// Formats a time in nanoseconds as milliseconds with six decimals.
fn millis(at: u64) -> String {
    format!("{}.{:06}", at / 1_000_000, at % 1_000_000)
}

/// Formats one event of a server's history.
fn history_line(outcome: &Outcome, server: usize, index: usize) -> String {
    let events = outcome.histories.get(server).map_or(&[][..], History::events);
    let Some(event) = events.get(index) else {
        return format!("{:>14} {index:>6} is not in the history", "");
    };
    let who = event.who.to_string();
    format!("{:>14} {index:>6} {who:<10} {}", millis(event.at), format_event(&event.kind))
}

/// Formats an event on one line like `{:?}`, but condenses its records into runs.
fn format_event(kind: &Kind) -> String {
    if let Kind::Stored { place, batches } = kind {
        let of = |epoch: &[StoredBatch]| {
            let (first, last) = (epoch[0], epoch[epoch.len() - 1]);
            format!(" {}..{} in epoch {}", first.base, last.end, first.epoch)
        };
        let epochs = batches.chunk_by(|one, next| one.epoch == next.epoch).map(of);
        return format!("Stored of {place}:{}", epochs.collect::<String>());
    }
    let mut rest = kind.clone();
    let records = match &mut rest {
        Kind::AppendStarted { records, .. } => {
            let records = std::mem::take(records).into_iter();
            (0..).zip(records).map(|(offset, id)| SeenRecord { offset, content: Ok(id) }).collect()
        }
        Kind::Read(read) => std::mem::take(&mut read.records),
        Kind::FinalRead(read) => std::mem::take(&mut read.records),
        _ => return format!("{rest:?}"),
    };
    format!("{rest:?}, {} records: {}", records.len(), runs(&records))
}

/// Formats records as runs of consecutive offsets and consecutive sequence numbers of one client: `10..13=c1#4`.
fn runs(records: &[SeenRecord]) -> String {
    let goes_on = |a: &SeenRecord, b: &SeenRecord| match (&a.content, &b.content) {
        (Ok(one), Ok(next)) => {
            (a.offset + 1, one.client, one.sequence + 1) == (b.offset, next.client, next.sequence)
        }
        _ => false,
    };
    let run = |run: &[SeenRecord]| match &run[0].content {
        Ok(id) => format!("{}..{}={id}", run[0].offset, run[0].offset + run.len() as u64),
        Err(wrong) => format!("{}=WRONG: {wrong}", run[0].offset),
    };
    records.chunk_by(goes_on).map(run).collect::<Vec<_>>().join(" ")
}

fn violations(outcome: &Outcome) -> Vec<String> {
    let all = &outcome.violations;
    if all.is_empty() {
        return vec!["no violations found".to_owned()];
    }
    let mut lines = vec![format!("{} violations", all.len())];
    for violation in all.iter().take(VIOLATIONS_MAX) {
        let Violation { oracle, server, at, what, .. } = violation;
        lines.push(format!("{oracle} at {} ms, server {server}: {what}", millis(*at)));
        let evidence = violation.events.iter().take(EVIDENCE_MAX);
        lines.extend(evidence.map(|index| history_line(outcome, violation.server, *index)));
        let more = violation.events.len().saturating_sub(EVIDENCE_MAX);
        if more > 0 {
            lines.push(format!("{:>14} and {more} more", ""));
        }
    }
    if all.len() > VIOLATIONS_MAX {
        lines.push(format!("and {} more", all.len() - VIOLATIONS_MAX));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use pyralog_sim::history::{FinalRead, LogPartition, Mark, RecordId};

    #[test]
    fn records_are_shown_as_runs_and_wrong_ones_by_themselves() {
        let seen =
            |offset, sequence| SeenRecord { offset, content: Ok(RecordId { client: 1, sequence }) };
        let wrong = SeenRecord { offset: 7, content: Err("torn".to_owned()) };
        let records = vec![seen(4, 1), seen(5, 2), seen(6, 9), wrong, seen(8, 10)];
        let (begun, place) = (Mark(0), LogPartition { log: 3, partition: 1 });
        let read = FinalRead { begun, place, low: 4, high: 9, records, damaged: Vec::new() };
        let line = format_event(&Kind::FinalRead(read));
        assert!(
            line.ends_with("5 records: 4..6=c1#1 6..7=c1#9 7=WRONG: torn 8..9=c1#10"),
            "{line}"
        );
    }

    #[test]
    fn many_violations_and_events_are_cut_short_and_counted() {
        let (what, events) = ("c0#1 is lost".to_owned(), vec![9; 20]);
        let violation = Violation { oracle: "durability", server: 0, at: 5_000_000, what, events };
        let violations =
            violations(&Outcome { violations: vec![violation; 30], ..Outcome::default() });
        assert_eq!(violations.len(), 1 + VIOLATIONS_MAX * (1 + EVIDENCE_MAX + 1) + 1);
        assert_eq!(violations[1], "durability at 5.000000 ms, server 0: c0#1 is lost");
        assert_eq!(violations[2].trim(), "9 is not in the history");
        assert_eq!(violations[EVIDENCE_MAX + 2].trim(), "and 8 more");
        assert_eq!(violations.last().unwrap(), "and 10 more");
    }
}
