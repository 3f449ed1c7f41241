//! The properties that every history must satisfy, regardless of the injected faults.
//!
//! Each property has its own file, separate from the code under test, and that file explains why the property must
//! hold. An oracle reads only a history, so it is tested with handwritten histories. It must accept the valid
//! histories, and reject one invalid history for each kind of violation. `evidence` holds the analysis that all oracles
//! share, and explains why they report no false positives. `ids` and `counters` hold the shared analysis of ids and
//! counters.
//!
//! To add a property, write a file with a function from the evidence to violations, and list the function in `ALL`.

use std::fmt;

use pyralog_runtime::sim::{elapsed, note};

use crate::history::History;
use evidence::Evidence;

mod atomicity;
mod catalog;
mod checkpoints;
mod clock_astray;
mod compaction;
mod content;
mod counter_states;
mod counters;
mod damage;
mod duplicates;
mod durability;
mod evidence;
mod high_watermark;
#[cfg(test)]
mod history_builder;
mod honesty;
mod id_order;
mod ids;
mod low_watermark;
mod memory_budget;
mod number_gaps;
mod number_order;
mod object_store;
mod offsets;
mod panics;
mod progress;
mod reads;
mod record_ids;
mod replicas;
mod unique_ids;
mod unique_numbers;

/// A violation of a property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the oracle that found the violation.
    pub oracle: &'static str,
    /// The zero-based index of the server whose history contains the violation.
    pub server: usize,
    /// The virtual time in nanoseconds at which the violation became visible.
    pub at: u64,
    /// A one-sentence description of the violation.
    pub what: String,
    /// The relevant events, as ascending indices into [`History::events`].
    pub events: Vec<usize>,
}

impl Violation {
    /// Creates a violation that the simulation detects while it runs, stamped with the current virtual time.
    pub(crate) fn now(oracle: &'static str, what: String) -> Self {
        note(format!("WRONG: {what}"));
        let at = elapsed().map_or(0, |now| u64::try_from(now.as_nanos()).unwrap_or(u64::MAX));
        Self { oracle, server: 0, at, what, events: Vec::new() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oracle, server, at, what, events } = self;
        let (ms, ns) = (at / 1_000_000, at % 1_000_000);
        write!(f, "{oracle}: {what} (at {ms}.{ns:06} ms, server {server}, events")?;
        for event in events {
            write!(f, " {event}")?;
        }
        f.write_str(")")
    }
}

/// All oracles, ordered by the severity of their violations, most severe first.
const ALL: &[fn(&Evidence<'_>) -> Vec<Violation>] = &[
    panics::find_violations,
    content::find_violations,
    durability::find_violations,
    offsets::find_violations,
    replicas::find_violations,
    unique_ids::find_violations,
    unique_numbers::find_violations,
    duplicates::find_violations,
    atomicity::find_violations,
    honesty::find_violations,
    damage::find_violations,
    reads::find_violations,
    compaction::find_violations,
    checkpoints::find_violations,
    self::object_store::find_violations,
    low_watermark::find_violations,
    high_watermark::find_violations,
    memory_budget::find_violations,
    catalog::find_violations,
    record_ids::find_violations,
    id_order::find_violations,
    number_order::find_violations,
    number_gaps::find_violations,
    counter_states::find_violations,
    clock_astray::find_violations,
    progress::find_violations,
];

/// Checks a history against all properties and returns the violations, grouped by oracle. Violations of the rules for
/// recording a history come first, under the oracle name `history`. If there is such a violation, the results of the
/// other oracles are unreliable.
///
/// The running time is O(n log n) in the number of events and records.
#[must_use]
pub fn check_history(history: &History) -> Vec<Violation> {
    let evidence = Evidence::of(history);
    let malformed = evidence.malformed.iter().cloned();
    malformed.chain(ALL.iter().flat_map(|judge| judge(&evidence))).collect()
}

/// Checks only the properties that need no native clients: no node panics, replicas agree, and every probe succeeds.
#[must_use]
pub fn check_node_properties(history: &History) -> Vec<Violation> {
    let evidence = Evidence::of(history);
    [panics::find_violations, replicas::find_violations, progress::check_probes]
        .iter()
        .flat_map(|judge| judge(&evidence))
        .collect()
}

/// Creates a violation with the timestamp of the last of `events`.
fn violation(
    oracle: &'static str,
    evidence: &Evidence<'_>,
    events: impl IntoIterator<Item = usize>,
    what: impl Into<String>,
) -> Violation {
    let mut events: Vec<_> = events.into_iter().collect();
    events.sort_unstable();
    events.dedup();
    let at = events.last().map_or(0, |event| evidence.at(*event));
    Violation { oracle, server: 0, at, what: what.into(), events }
}
