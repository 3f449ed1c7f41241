//! Checks that a partition of an in-memory log never exceeds its memory budget.
//!
//! Operators size a host's memory by the budget, so the budget counts everything that the partition holds, including
//! partly filled buffers. The server enforces the budget at every append, before responding. A lowered budget takes
//! effect at the next append or expiry, and the old budget applies until then.
//!
//! The check is exact. A reported size is compared with the largest budget that may have applied in an interval. The
//! interval starts at the last append that certainly preceded the request, and ends at the response.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Window};
use super::{Violation, violation};
use crate::history::{Kind, LogPartition, Outcome, Storage};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let (mut violations, carried_out) = (Vec::new(), execution_bounds(evidence));
    for (event, entry) in evidence.numbered() {
        let Kind::MemoryObserved { begun, place, bytes } = &entry.kind else { continue };
        let window = Window { since: begun.0, until: event };
        let Some(life) = evidence.life_of(window) else { continue };
        let log = (life, place.log);
        if evidence.logs.storage(log) != Some(Storage::Memory) {
            continue;
        }
        let born = evidence.span_of(life).since;
        let last = carried_out.get(place).map_or(born, |appends| last_before(appends, begun.0));
        let possible = Window { since: last.max(born), until: event };
        let Some((_, budget)) = evidence.logs.budgets(log, possible) else { continue };
        if *bytes > budget {
            let what = format!("{place} holds {bytes} bytes, but its budget is {budget}");
            violations.push(violation("memory_budget", evidence, [event], what));
        }
    }
    violations
}

/// For each partition, returns one entry per acknowledgement, in event order. The entry is a lower bound, as an event
/// index, on when the most recent of the appends acknowledged so far was executed.
fn execution_bounds(evidence: &Evidence<'_>) -> BTreeMap<LogPartition, Vec<(usize, usize)>> {
    let mut appends: BTreeMap<LogPartition, Vec<(usize, usize)>> = BTreeMap::new();
    for append in &evidence.appends {
        // Skip duplicates: their original was executed at an unknown earlier time.
        if let Some((event, Outcome::Acked { attempt, duplicate: false, .. })) = append.end {
            let since = append.window(attempt, event).since;
            appends.entry(append.place).or_default().push((event, since));
        }
    }
    for appends in appends.values_mut() {
        appends.sort_unstable();
        let mut latest = 0;
        for (_, since) in appends {
            latest = latest.max(*since);
            *since = latest;
        }
    }
    appends
}

/// Considers the appends that were acknowledged before `event`. Returns a lower bound, as an event index, on when the
/// most recent of them was executed.
fn last_before(appends: &[(usize, usize)], event: usize) -> usize {
    let after = appends.partition_point(|(acked, _)| *acked < event);
    after.checked_sub(1).map_or(0, |at| appends[at].1)
}

#[cfg(test)]
mod tests {
    use crate::history::{Kind, LogChanges};
    use crate::oracle::history_builder::HistoryBuilder;

    const BUDGET: u64 = 1 << 20;

    fn holds(story: &mut HistoryBuilder, bytes: u64) {
        let (begun, place) = (story.mark(), story.place());
        story.push(Kind::MemoryObserved { begun, place, bytes });
    }

    #[test]
    fn more_than_the_budget_is_a_violation() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        holds(&mut story, BUDGET);
        story.assert_clean();
        holds(&mut story, BUDGET + 1);
        story.assert_violation("memory_budget", "its budget is 1048576");
    }

    #[test]
    fn a_log_in_files_has_no_budget() {
        let mut story = HistoryBuilder::new();
        holds(&mut story, BUDGET);
        story.assert_clean();
    }

    #[test]
    fn a_repetition_makes_no_room() {
        let mut story = HistoryBuilder::in_memory(2 * BUDGET);
        let append = story.append(4);
        let changes = LogChanges { memory_bytes_max: Some(BUDGET), ..LogChanges::default() };
        story.alter(changes);
        story.sent(append);
        story.duplicate(append, 0);
        holds(&mut story, 2 * BUDGET);
        story.assert_clean();
    }

    #[test]
    fn a_lower_budget_counts_from_the_next_append_on() {
        let mut story = HistoryBuilder::in_memory(2 * BUDGET);
        story.wrote(4, 0);
        let changes = LogChanges { memory_bytes_max: Some(BUDGET), ..LogChanges::default() };
        story.alter(changes);
        holds(&mut story, 2 * BUDGET);
        story.assert_clean();
        story.wrote(4, 4);
        holds(&mut story, 2 * BUDGET);
        story.assert_violation("memory_budget", "its budget is 1048576");
    }

    #[test]
    fn a_higher_budget_counts_as_soon_as_it_may_be_in_force() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.wrote(4, 0);
        let changes = LogChanges { memory_bytes_max: Some(2 * BUDGET), ..LogChanges::default() };
        story.alter_without_answer(changes);
        story.wrote(4, 4);
        holds(&mut story, 2 * BUDGET);
        story.assert_clean();
    }
}
