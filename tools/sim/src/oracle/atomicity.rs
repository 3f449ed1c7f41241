//! Checks that the records of an append are stored atomically, contiguously and in order.
//!
//! The server accepts all batches of an append atomically (docs/internals/protocol.md), so no other record comes
//! between them. They are written in one write group, which recovery keeps or truncates as a whole. Eviction and
//! visibility also work on whole write groups. Only corruption removes single batches from a write group.
//!
//! Records at adjacent offsets are therefore either consecutive records of one append, or the last record of one append
//! and the first of another. The visible range starts and ends at append boundaries. The check is exact, except that it
//! skips offsets next to corruption.

use super::evidence::{Evidence, ObservedRecords};
use super::{Violation, violation};
use crate::history::{FinalRead, Kind, Read};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (event, sightings) in &evidence.observed {
        for sighting in sightings.iter().filter(|sighting| sighting.base().is_none()) {
            let what = format!(
                "record {} of {} is at offset {}: there is no room before it for the earlier \
                 records",
                sighting.first,
                evidence.name(sighting.append),
                sighting.offset
            );
            violations.push(violation("atomicity", evidence, [*event], what));
        }
        for (one, next) in sightings.iter().zip(sightings.iter().skip(1)) {
            if next.offset == one.offset + one.len {
                ends(evidence, *event, one, &mut violations);
                begins(evidence, *event, next, &mut violations);
            }
        }
        edges(evidence, *event, sightings, &mut violations);
    }
    violations
}

/// Checks that the visible range starts and ends at append boundaries.
fn edges(
    evidence: &Evidence<'_>,
    event: usize,
    sightings: &[ObservedRecords],
    violations: &mut Vec<Violation>,
) {
    let (low, high, damaged) = match &evidence.events()[event].kind {
        Kind::Read(Read { low, high, .. }) => (*low, *high, &[][..]),
        Kind::FinalRead(FinalRead { low, high, damaged, .. }) => (*low, *high, damaged.as_slice()),
        _ => return,
    };
    if let Some(first) = sightings.first()
        && first.offset == low
        && !damaged.iter().any(|range| range.end == low)
        && !is_truncated(evidence, event)
    {
        begins(evidence, event, first, violations);
    }
    if let Some(last) = sightings.last()
        && last.offset + last.len == high
    {
        ends(evidence, event, last, violations);
    }
}

/// Returns whether a client requested a truncation of the partition that was read. A truncation may remove only part of
/// an append.
fn is_truncated(evidence: &Evidence<'_>, event: usize) -> bool {
    let place = match &evidence.events()[event].kind {
        Kind::Read(read) => read.place,
        Kind::FinalRead(read) => read.place,
        _ => return false,
    };
    let partitions = evidence.partitions.iter().filter(|((_, of), _)| *of == place);
    partitions.into_iter().any(|(_, partition)| !partition.truncations.is_empty())
}

fn begins(
    evidence: &Evidence<'_>,
    event: usize,
    sighting: &ObservedRecords,
    violations: &mut Vec<Violation>,
) {
    if sighting.first != 0 {
        let what = format!(
            "partial append: {} begins with its record {} at {}",
            evidence.name(sighting.append),
            sighting.first,
            sighting.offset
        );
        violations.push(violation("atomicity", evidence, [event], what));
    }
}

fn ends(
    evidence: &Evidence<'_>,
    event: usize,
    sighting: &ObservedRecords,
    violations: &mut Vec<Violation>,
) {
    let (next, len) = (sighting.first + sighting.len, evidence.appends[sighting.append].len());
    if next != len {
        let what = format!(
            "partial append: {} ends with its record {} of {len} at {}",
            evidence.name(sighting.append),
            next - 1,
            sighting.offset + sighting.len - 1
        );
        violations.push(violation("atomicity", evidence, [event], what));
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{FinalRead, Kind};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn a_read_may_begin_in_the_middle() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(4, 0);
        let begun = story.mark();
        story.read_seen(begun, 2, story.seen(append, 2..4));
        story.assert_clean();
    }

    #[test]
    fn an_append_that_ends_too_early_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, next) = (story.append(3), story.append(1));
        let seen = [story.seen(one, 0..2), story.seen(next, 0..1)].concat();
        let begun = story.mark();
        story.read_seen(begun, 0, seen);
        story.assert_violation("atomicity", "ends with its record 1 of 3 at 1");
    }

    #[test]
    fn an_append_that_begins_too_late_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, next) = (story.append(1), story.append(3));
        let seen = [story.seen(one, 0..1), story.seen(next, 1..3)].concat();
        let begun = story.mark();
        story.read_seen(begun, 0, seen);
        story.assert_violation("atomicity", "begins with its record 1 at 1");
    }

    #[test]
    fn records_out_of_order_are_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        let seen = [story.seen(append, 1..2), story.seen(append, 0..1)].concat();
        let begun = story.mark();
        story.read_seen(begun, 0, seen);
        story.assert_violation("atomicity", "there is no room before it");
    }

    #[test]
    fn half_an_append_at_the_end_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.append(4);
        let begun = story.mark();
        story.read_seen(begun, 0, story.seen(append, 0..3));
        story.assert_violation("atomicity", "ends with its record 2 of 4 at 2");
    }

    #[test]
    fn half_an_append_at_the_beginning_is_a_violation() {
        let mut story = HistoryBuilder::in_memory(1 << 20);
        let append = story.wrote(4, 0);
        let begun = story.mark();
        let records = story.final_seen(append, 1..4, 0);
        let (place, damaged) = (story.place(), Vec::new());
        let read = FinalRead { begun, place, low: 1, high: 4, records, damaged };
        story.push(Kind::FinalRead(read));
        story.assert_violation("atomicity", "begins with its record 1 at 1");
    }

    #[test]
    fn a_truncation_may_be_in_the_middle() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(4, 0);
        story.truncate(1);
        let begun = story.mark();
        let records = story.final_seen(append, 1..4, 0);
        let (place, damaged) = (story.place(), Vec::new());
        story.push(Kind::FinalRead(FinalRead { begun, place, low: 1, high: 4, records, damaged }));
        story.assert_clean();
    }

    #[test]
    fn damage_takes_single_batches() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(4, 0);
        story.strike("bit rot");
        let begun = story.mark();
        let records =
            [story.final_seen(append, 0..1, 0), story.final_seen(append, 3..4, 0)].concat();
        let place = story.place();
        let damaged = std::iter::once(1..3).collect();
        let read = FinalRead { begun, place, low: 0, high: 4, records, damaged };
        story.push(Kind::FinalRead(read));
        story.assert_clean();
    }
}
