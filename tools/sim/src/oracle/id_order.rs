//! Checks that the ids of one id slot increase in the order in which they were issued.
//!
//! An id slot belongs to one core, and its ticks (timestamp and sequence number) never decrease, whatever the clock
//! does. Every run of the process starts above the ticks of all earlier runs (`docs/concepts/sequencers.md`). The order
//! is observable in two ways:
//!
//! - Within one read response, record ids from the same id slot increase, because the records were appended in that
//!   order.
//! - If a client requests ids after other ids of the same id slot were issued or seen on records, the new ids are
//!   higher.
//!
//! No order is guaranteed between id slots: a partition's ids may decrease when its core switches to another id slot.
//!
//! The check is exact for the ids that it observes. It cannot observe the ids of records that no client has read.

use std::collections::BTreeMap;

use super::evidence::Evidence;
use super::ids::{Owner, Run, id, runs};
use super::{Violation, violation};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let runs = runs(evidence);
    let mut violations = Vec::new();
    within_reads(evidence, &runs, &mut violations);
    between_responses(evidence, &runs, &mut violations);
    violations
}

fn within_reads(evidence: &Evidence<'_>, runs: &[Run], violations: &mut Vec<Violation>) {
    for read in runs.chunk_by(|one, other| one.event() == other.event()) {
        let mut reached: BTreeMap<u16, u64> = BTreeMap::new();
        for run in read {
            let Owner::Records { place, offset, .. } = run.owner else { continue };
            if let Some(end) = reached.insert(run.slot, run.end()).filter(|end| *end > run.tick) {
                let what = format!(
                    "the record at {offset} of {place} has id {}, but an earlier record has id {}",
                    id(run.slot, run.tick),
                    id(run.slot, end - 1)
                );
                violations.push(violation("id_order", evidence, [run.event()], what));
            }
        }
    }
}

/// Compares each id request, in request order, with the ids that were reported before the request was sent.
fn between_responses(evidence: &Evidence<'_>, runs: &[Run], violations: &mut Vec<Violation>) {
    let asked = runs.iter().filter(|run| run.owner == Owner::Client);
    let mut asked: Vec<&Run> = asked.collect();
    asked.sort_by_key(|run| run.window.since);
    let mut told = runs.iter().peekable();
    let mut reached: BTreeMap<(usize, u16), (u64, usize)> = BTreeMap::new();
    for run in asked {
        while let Some(told) = told.next_if(|told| told.event() < run.window.since) {
            let reached = reached.entry((told.era, told.slot)).or_default();
            *reached = (*reached).max((told.end(), told.event()));
        }
        if let Some((end, event)) = reached.get(&(run.era, run.slot)).filter(|at| at.0 > run.tick) {
            let (was, is) = (id(run.slot, end - 1), id(run.slot, run.tick));
            let what = format!("id {is} was issued after id {was} was known");
            violations.push(violation("id_order", evidence, [*event, run.event()], what));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{IssuedIds, Kind, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn ids_that_rise_are_clean_and_slots_have_nothing_to_do_with_each_other() {
        let mut story = HistoryBuilder::new();
        story.issued_ids(0, 200, 10);
        story.issued_ids(1, 100, 10);
        story.end(ProcessExit::Power);
        story.issued_ids(1, 110, 10);
        let (one, other) = (story.wrote(2, 0), story.wrote(2, 2));
        story.read_both((one, (0, 500)), (other, (1, 400)));
        story.assert_clean();
    }

    #[test]
    fn an_id_that_goes_back_is_a_violation_across_an_end_too() {
        for ends in [false, true] {
            let mut story = HistoryBuilder::new();
            story.issued_ids(0, 200, 10);
            if ends {
                story.end(ProcessExit::Process);
            }
            story.issued_ids(0, 199, 1);
            story.assert_violation("id_order", "was known");
            story.assert_no_other_violations("id_order");
        }
    }

    #[test]
    fn concurrent_requests_may_be_served_in_any_order() {
        let mut story = HistoryBuilder::new();
        let begun = story.mark();
        story.issued_ids(0, 200, 10);
        story.push(Kind::IdsIssued(IssuedIds { begun, slot: 0, first: 100, count: 1 }));
        story.assert_clean();
    }

    #[test]
    fn records_of_a_slot_that_go_back_are_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.wrote(2, 0), story.wrote(2, 2));
        story.read_both((one, (0, 500)), (other, (0, 400)));
        story.assert_violation("id_order", "the record at 2 of 7/0");
        story.assert_no_other_violations("id_order");
    }

    #[test]
    fn ids_below_those_of_a_record_that_was_read_are_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(2, 0);
        story.read_ids(append, 0, (0, 500));
        story.issued_ids(0, 400, 1);
        story.assert_violation("id_order", "was known");
    }
}
