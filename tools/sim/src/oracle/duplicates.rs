//! Checks that an append is stored only once, however often it was sent.
//!
//! - With a producer session, the server detects a retry and responds with the original offsets, so an append is never
//!   stored at two offsets at the same time. An append may still appear at one offset and later at another: if recovery
//!   truncates the first copy, the session state that is rebuilt from the log no longer includes the append.
//! - Without a producer session, each attempt may store at most one copy, so an append has at most as many copies as
//!   attempts. This bound also holds with a session.
//! - One read response is a snapshot, in which an idempotent append has only one copy.
//!
//! Reported corruption can also remove a copy, together with its entry in the producer session state. If an
//! unacknowledged append is retried afterward, the server accepts it again, and readers find it once.
//!
//! The check is exact. Acknowledgements and reads reveal the offsets of copies. Two copies are valid if and only if a
//! recovery between them may have truncated the earlier one (see `evidence`).

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{Evidence, ObservedRecords, Partition, StoredFact, covers, merged};
use super::{Violation, violation};
use crate::history::Kind;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for partition in evidence.partitions.values() {
        for (append, facts) in appends_at_several_offsets(partition) {
            too_many_copies(evidence, append, &facts, &mut violations);
            if evidence.appends[append].idempotent {
                copies(evidence, partition, &facts, &mut violations);
            }
        }
    }
    check_single_reads(evidence, &mut violations);
    violations
}

/// Returns the appends that were seen at more than one base offset, each with its observations (`StoredFact`s) in event
/// order.
fn appends_at_several_offsets(partition: &Partition) -> BTreeMap<usize, Vec<StoredFact>> {
    let mut first: BTreeMap<usize, u64> = BTreeMap::new();
    let facts = partition.facts.iter();
    let moved: BTreeSet<usize> = facts
        .filter(|fact| *first.entry(fact.append).or_insert(fact.base) != fact.base)
        .map(|fact| fact.append)
        .collect();
    let mut found: BTreeMap<usize, Vec<StoredFact>> = BTreeMap::new();
    for fact in partition.facts.iter().filter(|fact| moved.contains(&fact.append)) {
        found.entry(fact.append).or_default().push(*fact);
    }
    found
}

fn too_many_copies(
    evidence: &Evidence<'_>,
    append: usize,
    facts: &[StoredFact],
    violations: &mut Vec<Violation>,
) {
    let places: BTreeSet<u64> = facts.iter().map(|fact| fact.base).collect();
    let attempts = evidence.appends[append].sent.len();
    if places.len() > attempts {
        let what = format!(
            "{} was sent {attempts} times and is at {} places in the log: offsets {places:?}",
            evidence.name(append),
            places.len()
        );
        let events = facts.iter().map(StoredFact::event);
        violations.push(violation("duplicates", evidence, events, what));
    }
}

fn copies(
    evidence: &Evidence<'_>,
    partition: &Partition,
    facts: &[StoredFact],
    violations: &mut Vec<Violation>,
) {
    for (one, next) in facts.iter().zip(facts.iter().skip(1)) {
        let moved = one.base != next.base;
        if moved && !partition.may_follow_in_some_order(one, next) && !is_hidden(partition, one) {
            let what = format!(
                "{} is stored in {} twice, at {} and at {}",
                evidence.name(one.append),
                partition.place,
                one.base,
                next.base
            );
            let events = [one.event(), next.event()];
            violations.push(violation("duplicates", evidence, events, what));
        }
    }
}

/// Returns whether the offsets of `fact` were reported as corrupt.
fn is_hidden(partition: &Partition, fact: &StoredFact) -> bool {
    let reports = partition.reports.iter().map(|(_, range)| range.clone());
    covers(&merged(reports), &(fact.base..fact.end))
}

fn check_single_reads(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) {
    for (event, sightings) in &evidence.observed {
        if !matches!(evidence.events()[*event].kind, Kind::Read(_)) {
            continue; // A final read consists of many responses, so it is not a snapshot.
        }
        let mut seen: BTreeMap<usize, Option<u64>> = BTreeMap::new();
        for sighting in sightings {
            let (append, base) = (sighting.append, ObservedRecords::base(sighting));
            let first = *seen.entry(append).or_insert(base);
            if first != base && evidence.appends[append].idempotent {
                let what = format!("{} appears twice in one read response", evidence.name(append));
                violations.push(violation("duplicates", evidence, [*event], what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Kind, Level, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn a_retry_that_left_a_second_copy_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.sent(append);
        story.acked(append, 0);
        story.read(&[(append, 0), (append, 2)]);
        story.assert_violation("duplicates", "twice, at 0 and at 2");
        story.assert_violation("duplicates", "twice in one read response");
    }

    #[test]
    fn a_second_copy_after_an_end_that_spared_the_first_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.read(&[(append, 0)]);
        story.end(ProcessExit::Process);
        story.sent(append);
        story.acked(append, 2);
        story.assert_violation("duplicates", "twice, at 0 and at 2");
    }

    #[test]
    fn a_retry_of_what_a_recovery_cut_is_appended_again() {
        let mut story = HistoryBuilder::of(Level::Memory);
        let (one, append) = (story.append(1), story.append(2));
        story.acked(one, 0);
        story.read(&[(one, 0), (append, 1)]);
        story.end(ProcessExit::Power);
        story.sent(append);
        story.acked(append, 0);
        story.final_read(&[(append, 0)]);
        story.assert_clean();
    }

    #[test]
    fn a_retry_of_what_a_recovery_kept_is_answered_with_its_place() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.end(ProcessExit::Power);
        story.sent(append);
        story.duplicate(append, 0);
        story.final_read(&[(append, 0)]);
        story.assert_clean();
    }

    #[test]
    fn a_copy_that_is_reported_as_damaged_is_none() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.read(&[(append, 0)]);
        story.strike("bit rot");
        story.end(ProcessExit::Process);
        let place = story.place();
        story.push(Kind::CorruptionReported { place, range: 0..2 });
        story.sent(append);
        story.acked(append, 2);
        story.final_read_without(&[(append, 2)], &[(0, 2)]);
        story.assert_clean();
    }

    #[test]
    fn without_a_session_each_attempt_may_leave_a_copy_and_no_more() {
        let mut story = HistoryBuilder::new();
        let append = story.raw(1);
        story.sent(append);
        story.acked(append, 0);
        story.read(&[(append, 0), (append, 1)]);
        story.assert_clean();
        story.read(&[(append, 0), (append, 1), (append, 2)]);
        story.assert_violation("duplicates", "sent 2 times and is at 3 places");
    }
}
