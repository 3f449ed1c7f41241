//! The properties that every history must have, whatever was broken while it was made.
//!
//! Each property is a file of its own, apart from the code that it judges, and says why it must hold. An oracle reads a
//! history and nothing else, so it is tested with histories that are written by hand: clean ones that it passes, and for
//! every kind of violation one that it must not. What the oracles share, and why they never complain about what may
//! happen, is in `evidence`; what those about ids and those about counters share is in `ids` and `counters`.
//!
//! A new property is a file with a function from the evidence to violations and a line in [`ALL`].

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
#[cfg(test)]
mod story;
mod unique_ids;
mod unique_numbers;

/// Something that must not be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The oracle that says so.
    pub oracle: &'static str,
    /// The server in whose history it shows, counted from zero.
    pub server: usize,
    /// When it showed, in nanoseconds of virtual time.
    pub at: u64,
    /// What is wrong, in one sentence.
    pub what: String,
    /// The events concerned, as indices of [`History::events`], in order.
    pub events: Vec<usize>,
}

impl Violation {
    /// One that a world notices by itself, at this moment.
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

/// What each property has against the evidence, the gravest first.
const ALL: &[fn(&Evidence<'_>) -> Vec<Violation>] = &[
    panics::judge,
    content::judge,
    durability::judge,
    offsets::judge,
    replicas::judge,
    unique_ids::judge,
    unique_numbers::judge,
    duplicates::judge,
    atomicity::judge,
    honesty::judge,
    damage::judge,
    reads::judge,
    compaction::judge,
    checkpoints::judge,
    self::object_store::judge,
    low_watermark::judge,
    high_watermark::judge,
    memory_budget::judge,
    catalog::judge,
    record_ids::judge,
    id_order::judge,
    number_order::judge,
    number_gaps::judge,
    counter_states::judge,
    clock_astray::judge,
    progress::judge,
];

/// What a history has against all properties, oracle by oracle. What is wrong with the history itself comes first, by
/// the name of `history`: then it was not recorded as its rules say, and nothing else can be relied upon.
///
/// Takes time in proportion to the events and the records in them, but for a logarithm.
#[must_use]
pub fn judge(history: &History) -> Vec<Violation> {
    let evidence = Evidence::of(history);
    let malformed = evidence.malformed.iter().cloned();
    malformed.chain(ALL.iter().flat_map(|judge| judge(&evidence))).collect()
}

/// Checks only the properties that need no native clients: no node panics, replicas agree, and every probe succeeds.
#[must_use]
pub fn judge_nodes(history: &History) -> Vec<Violation> {
    let evidence = Evidence::of(history);
    [panics::judge, replicas::judge, progress::judge_probes]
        .iter()
        .flat_map(|judge| judge(&evidence))
        .collect()
}

/// A violation that shows at the last of `events`.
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
