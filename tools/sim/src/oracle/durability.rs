//! Checks that acknowledged or visible records survive the failures that their durability level covers.
//!
//! | level | clean shutdown | process crash | power failure |
//! |---|---|---|---|
//! | `memory` | survives | may be lost | may be lost |
//! | `written` | survives | survives | may be lost |
//! | `synced` | survives | survives | survives |
//!
//! The table follows from the meaning of an acknowledgement (docs/internals/protocol.md, Append) and of a shutdown
//! (docs/operate/running.md: accepted work is finished and synced). The table also applies to records that a reader has
//! seen, because a visible record has reached the *log's* durability level (decision 5). If operations on the
//! partition's files failed before a clean shutdown, `memory` records may be lost too. An in-memory log loses
//! everything whenever the process exits.
//!
//! Records are lost only from the end of the log, because recovery truncates and never leaves gaps. Even the loss of a
//! `memory` record is therefore a violation if a later record survived or was guaranteed to survive. Truncated offsets
//! are reused.
//!
//! Silent corruption may destroy guaranteed records, so a loss is allowed within a range that was reported as corrupt.
//! The `damage` oracle checks that such a report is justified. One kind of corruption is undetectable: bit rot in the
//! very last write group, which no later write confirms, looks like a torn tail. Recovery truncates that write group,
//! reports the truncation and reuses its offsets. `evidence::partition` bounds how much may be lost this way. In
//! contrast, offsets that recovery reports as corrupt are never reused, so a corruption report does not justify a
//! different record at the offset of a guaranteed record.
//!
//! Two kinds of observation reveal a loss: another append is seen at the same offsets, or the record is missing from a
//! final read, which covers the whole partition. The oracle is exact for everything observable: it reports a violation
//! if and only if no choice of timings and truncation points makes the loss valid (see `evidence`).

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{AppendAtOffset, Evidence, Partition, StoredFact, Window, covers, merged};
use super::{Violation, compaction, violation};
use crate::history::{Kind, LogPartition};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for partition in evidence.partitions.values() {
        replaced(evidence, partition, &mut violations);
        missing(evidence, partition, &mut violations);
    }
    violations
}

/// Reports appends whose offsets were taken by other appends, although no recovery was allowed to truncate them.
fn replaced(evidence: &Evidence<'_>, partition: &Partition, violations: &mut Vec<Violation>) {
    for (before, after) in partition.conflicts() {
        // If no process exited between the two facts, the conflict is not a durability problem, and the `offsets`
        // oracle checks it.
        let ended = partition.ended_between(&before, &after);
        // Count only the corruption that recovery reported. A rejected read reports every offset that it cannot reach,
        // but the records at those offsets may still exist and be truncated later.
        let by_recovery = |at: usize| {
            (before.event()..=after.event()).contains(&at)
                && matches!(evidence.events()[at].kind, Kind::CorruptionReported { .. })
        };
        let reports = partition.reports.iter().filter(|(at, _)| by_recovery(*at));
        let reported = merged(reports.map(|(_, range)| range.clone()));
        // The offsets were reported as corrupt but were still reused.
        let again = covers(&reported, &(before.base..before.end));
        // Bit rot in the last write group, which no later write confirms, looks like a torn tail and is reported as
        // one. Recovery reports where it truncated, and reuses those offsets.
        let lawful = partition.is_corrupted_before(after.event())
            || partition.may_follow_in_some_order(&before, &after);
        if again || ended && !lawful {
            let what = format!(
                "{} gave way to {}",
                evidence.describe(partition.place, &before),
                evidence.name(after.append)
            );
            let events = [before.event(), after.event()];
            violations.push(violation("durability", evidence, events, what));
        }
    }
}

/// Reports guaranteed appends that are missing from a final read.
fn missing(evidence: &Evidence<'_>, partition: &Partition, violations: &mut Vec<Violation>) {
    for event in &partition.final_reads {
        let Kind::FinalRead(read) = &evidence.events()[*event].kind else { continue };
        let window = Window { since: read.begun.0, until: *event };
        let present = present(evidence, *event);
        let is_compacted = compaction::is_possible(evidence, partition.place, window);
        let reports = partition.reports.iter().filter(|(at, _)| at <= event);
        let reported = merged(reports.map(|(_, range)| range.clone()));
        for (pair, facts) in facts_before(partition, window) {
            let Some(any) = facts.iter().flatten().next_back() else { continue };
            let wanted = any.base.max(read.low)..any.end;
            if wanted.is_empty() || present.contains(&pair) || covers(&reported, &wanted) {
                continue;
            }
            if is_compacted {
                continue; // `compaction` checks each record individually.
            }
            let lost = facts.iter().flatten().find(|fact| !partition.may_be_lost(fact, window));
            if let Some(fact) = lost {
                let what = format!("{} is lost", evidence.describe(partition.place, fact));
                let events = [fact.event(), *event];
                violations.push(violation("durability", evidence, events, what));
            }
        }
    }
}

/// Returns the appends that a final read contains, with their base offsets.
fn present(evidence: &Evidence<'_>, event: usize) -> BTreeSet<AppendAtOffset> {
    let sightings = evidence.observed.get(&event).into_iter().flatten();
    sightings.filter_map(|sighting| Some((sighting.append, sighting.base()?))).collect()
}

/// Returns the facts reported before `window`: for each append and base offset, the latest fact at each durability
/// level.
fn facts_before(
    partition: &Partition,
    window: Window,
) -> BTreeMap<AppendAtOffset, [Option<StoredFact>; 3]> {
    let mut told: BTreeMap<AppendAtOffset, [Option<StoredFact>; 3]> = BTreeMap::new();
    for fact in partition.facts.iter().filter(|fact| fact.event() < window.since) {
        let last = &mut told.entry(fact.pair()).or_default()[fact.level as usize];
        if last.is_none_or(|last| last.window.since < fact.window.since) {
            *last = Some(*fact);
        }
    }
    told
}

impl Evidence<'_> {
    /// Describes a fact for a violation message.
    fn describe(&self, place: LogPartition, fact: &StoredFact) -> String {
        let StoredFact { base, end, level, .. } = fact;
        let level = format!("{level:?}").to_lowercase();
        format!("{}, {level} at {base}..{end} of {place},", self.name(fact.append))
    }

    /// Returns a readable name for an append.
    pub(super) fn name(&self, append: usize) -> String {
        match self.appends[append].records {
            [] => "an append without records".to_owned(),
            [one] => one.to_string(),
            [first, .., last] => format!("{first} to {last}"),
        }
    }
}

#[cfg(test)]
mod tests;
