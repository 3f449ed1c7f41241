//! Checks that no Scarab id is issued twice in the lifetime of a cluster. The check covers ids issued to clients and
//! ids assigned to records, across all nodes, cores and restarts.
//!
//! Only the id high-water mark survives a restart, and it is made durable before any id below it is issued
//! (`docs/concepts/sequencers.md`). An id must therefore not repeat after a crash, a power failure, a change in the
//! number of cores, a backward clock jump, or a takeover of the id slots by another host. This holds even after silent
//! corruption, because the server rejects a high-water mark that it cannot trust.
//!
//! The check is exact: an id that is seen twice either belongs to the same record at the same offset, or was issued
//! twice.

use super::evidence::Evidence;
use super::ids::{Owner, Run, id, runs};
use super::{Violation, violation};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut runs = runs(evidence);
    runs.sort_by_key(|run| (run.era, run.slot, run.tick, run.event()));
    let mut violations = Vec::new();
    let mut last: Option<Run> = None;
    for run in runs {
        let Some(before) = last.filter(|last| (last.era, last.slot) == (run.era, run.slot)) else {
            last = Some(run);
            continue;
        };
        if run.tick < before.end() && !is_same(&before, &run) {
            let what = format!(
                "id {} was dealt twice: to {} and to {}",
                id(run.slot, run.tick),
                name(evidence, &before),
                name(evidence, &run)
            );
            violations.push(violation("unique_ids", evidence, [before.event(), run.event()], what));
        }
        if run.end() > before.end() {
            last = Some(run);
        }
    }
    violations
}

/// Returns whether two runs of ids describe the same records.
fn is_same(one: &Run, other: &Run) -> bool {
    let (
        Owner::Records { life, place, offset, append },
        Owner::Records { life: life_2, place: place_2, offset: offset_2, append: append_2 },
    ) = (one.owner, other.owner)
    else {
        return false;
    };
    // The number of ticks by which the second run starts after the first.
    let by = other.tick - one.tick;
    let is_same_append = match (append, append_2) {
        (Some((append, at)), Some((append_2, at_2))) => append == append_2 && at + by == at_2,
        // Another oracle reports invalid records.
        _ => true,
    };
    (life, place, offset + by) == (life_2, place_2, offset_2) && is_same_append
}

fn name(evidence: &Evidence<'_>, run: &Run) -> String {
    match run.owner {
        Owner::Client => "a client".to_owned(),
        Owner::Records { place, offset, append, .. } => {
            let append = append.map(|(append, _)| format!(" of {}", evidence.name(append)));
            format!("the record at {offset} of {place}{}", append.unwrap_or_default())
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Kind, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn ids_that_are_dealt_once_are_clean_however_often_they_are_read() {
        let mut story = HistoryBuilder::new();
        story.issued_ids(0, 100, 50);
        let append = story.wrote(4, 0);
        story.read_ids(append, 0, (0, 150));
        story.end(ProcessExit::Power);
        story.read_ids(append, 0, (0, 150));
        story.issued_ids(0, 154, 1);
        story.issued_ids(1, 100, 50);
        story.assert_clean();
    }

    #[test]
    fn an_id_dealt_twice_to_clients_is_a_violation() {
        for (first, count) in [(149, 10), (90, 11), (90, 1_000), (120, 3)] {
            let mut story = HistoryBuilder::new();
            story.issued_ids(3, 100, 50);
            story.end(ProcessExit::Process);
            story.issued_ids(3, first, count);
            story.assert_violation("unique_ids", "to a client and to a client");
        }
    }

    #[test]
    fn an_id_of_a_record_that_a_client_has_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(4, 0);
        story.read_ids(append, 0, (3, 97));
        story.issued_ids(3, 100, 50);
        story.assert_violation("unique_ids", "the record at 0 of 7/0");
    }

    #[test]
    fn an_id_of_two_records_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.wrote(4, 0), story.wrote(4, 4));
        story.read_ids(one, 0, (0, 100));
        story.read_ids(other, 4, (0, 103));
        story.assert_violation("unique_ids", "was dealt twice");
        // A repeated id is also a violation if the two records held the same offset at different times.
        let mut story = HistoryBuilder::new();
        let lost = story.append(4);
        story.read_ids(lost, 0, (0, 100));
        story.end(ProcessExit::Power);
        let other = story.append(4);
        story.read_ids(other, 0, (0, 100));
        story.assert_violation("unique_ids", "was dealt twice");
    }

    #[test]
    fn a_long_run_hides_no_overlap_behind_a_short_one() {
        let mut story = HistoryBuilder::new();
        story.issued_ids(0, 100, 1_000);
        story.issued_ids(0, 1_200, 1);
        story.assert_clean();
        story.issued_ids(0, 1_099, 1);
        story.assert_violation("unique_ids", "was dealt twice");
    }

    #[test]
    fn another_cluster_may_deal_them_again_and_one_that_takes_over_the_slots_may_not() {
        for taken_over in [false, true] {
            let mut story = HistoryBuilder::new();
            story.issued_ids(0, 100, 50);
            story.wipe();
            if taken_over {
                story.push(Kind::SlotsTakenOver);
            }
            story.create();
            story.issued_ids(0, 149, 1);
            assert_eq!(story.violation_messages("unique_ids").len(), usize::from(taken_over));
        }
    }
}
