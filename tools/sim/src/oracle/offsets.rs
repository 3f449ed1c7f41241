//! Checks that offsets are assigned in order, and each to only one record.
//!
//! The three rules below apply between two process exits. Offsets that a recovery truncates are reused, and
//! `durability` checks whether the truncation was allowed.
//!
//! - **One record per offset.** All acknowledgements and reads of an offset name the same record. A record is therefore
//!   at its acknowledged offset, and any two reads agree.
//! - **Real-time order.** Records that were known to exist before an append was first sent have lower offsets than that
//!   append. The log has no gaps, so this covers all offsets below an acknowledged or visible append.
//! - **Session order.** Of two appends in one producer session, the one with the lower sequence number has the lower
//!   offset. This follows from docs/internals/protocol.md: appends to one partition on one connection keep their order,
//!   and a session rejects gaps in sequence numbers.
//!
//! The first two checks are exact, because the server accepts an append atomically, at the next free offset. No
//! violation is reported if some choice of acceptance times explains the observations. The third check uses only
//! acknowledgements, because reads do not identify the producer session.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Partition, Window};
use super::{Violation, violation};
use crate::history::{LogPartition, Outcome, SessionUse};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for partition in evidence.partitions.values() {
        two_at_one_offset(evidence, partition, &mut violations);
        check_real_time_order(evidence, partition, &mut violations);
    }
    out_of_sequence(evidence, &mut violations);
    violations
}

fn two_at_one_offset(
    evidence: &Evidence<'_>,
    partition: &Partition,
    violations: &mut Vec<Violation>,
) {
    for (one, other) in partition.conflicts() {
        if partition.ended_between(&one, &other) {
            continue;
        }
        let what = format!(
            "{} and {} are both at {} of {}",
            evidence.name(one.append),
            evidence.name(other.append),
            one.base.max(other.base),
            partition.place
        );
        let events = [one.event(), other.event()];
        violations.push(violation("offsets", evidence, events, what));
    }
}

fn check_real_time_order(
    evidence: &Evidence<'_>,
    partition: &Partition,
    violations: &mut Vec<Violation>,
) {
    for fact in &partition.facts {
        let sent = evidence.appends[fact.append].first_sent();
        let window = Window { since: sent, until: fact.event() };
        let taken = partition.known_end.least(window, &partition.exits);
        if fact.base < taken {
            let what = format!(
                "{} is at offset {} of {}, but when it was first sent everything below {taken} \
                 was taken",
                evidence.name(fact.append),
                fact.base,
                partition.place
            );
            violations.push(violation("offsets", evidence, [sent, fact.event()], what));
        }
    }
}

/// An acknowledged append of a producer session.
struct SessionAppend {
    append: usize,
    window: Window,
    base: u64,
}

fn out_of_sequence(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) {
    let mut sessions: BTreeMap<(LogPartition, u64, u32), BTreeMap<u64, SessionAppend>> =
        BTreeMap::new();
    for (at, append) in evidence.appends.iter().enumerate() {
        let Some((event, Outcome::Acked { attempt, base_offset, .. })) = append.end else {
            continue;
        };
        let sent = append.sent.iter().find(|sent| sent.attempt == attempt);
        let Some(SessionUse { id, epoch, sequence }) = sent.and_then(|sent| sent.session) else {
            continue;
        };
        let window = append.window(attempt, event);
        let member = SessionAppend { append: at, window, base: base_offset };
        sessions.entry((append.place, id, epoch)).or_default().insert(sequence, member);
    }
    for ((place, ..), session) in &sessions {
        for (one, next) in session.values().zip(session.values().skip(1)) {
            let end = one.base + evidence.appends[one.append].len();
            let both = Window {
                since: one.window.since.min(next.window.since),
                until: one.window.until.max(next.window.until),
            };
            let life = evidence.life_of(both).and_then(|life| {
                let partition = evidence.partitions.get(&(life, *place))?;
                partition.cuts_in(both).is_empty().then_some(())
            });
            if life.is_some() && next.base < end {
                let what = format!(
                    "{} is at offset {} of {place}, before the end of {} at offset {end}, which precedes it in their session",
                    evidence.name(next.append),
                    next.base,
                    evidence.name(one.append),
                );
                let events = [one.window.until, next.window.until];
                violations.push(violation("offsets", evidence, events, what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Level, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn two_acknowledgements_of_one_offset_are_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.append(2), story.append(2));
        story.acked(one, 0);
        story.acked(other, 1);
        story.assert_violation("offsets", "both at 1");
    }

    #[test]
    fn a_read_that_has_another_record_than_acknowledged_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.append(1), story.append(1));
        story.acked(one, 0);
        story.read(&[(other, 0)]);
        story.assert_violation("offsets", "both at 0");
    }

    #[test]
    fn two_reads_that_disagree_are_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.append(1), story.append(1));
        story.read(&[(one, 0)]);
        story.read(&[(other, 0)]);
        story.assert_violation("offsets", "both at 0");
    }

    #[test]
    fn appends_in_flight_together_may_land_in_any_order() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.append(2), story.append(3));
        story.acked(one, 3);
        story.acked(other, 0);
        story.read(&[(other, 0), (one, 3)]);
        story.assert_clean();
    }

    #[test]
    fn an_append_before_what_was_acknowledged_earlier_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(2, 5);
        story.wrote(2, 2);
        story.assert_violation("offsets", "everything below 7 was taken");
    }

    #[test]
    fn an_append_before_what_was_visible_earlier_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let flying = story.append(2);
        story.read(&[(flying, 4)]);
        story.wrote(2, 2);
        story.assert_violation("offsets", "everything below 6 was taken");
    }

    #[test]
    fn offsets_that_recovery_truncated_may_be_reused() {
        let mut story = HistoryBuilder::of(Level::Memory);
        let one = story.wrote(2, 0);
        story.wrote(2, 2);
        story.end(ProcessExit::Process);
        let other = story.wrote(3, 2);
        story.read(&[(one, 0), (other, 2)]);
        story.assert_clean();
    }

    #[test]
    fn a_session_out_of_order_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.begun(2), story.begun(2));
        story.sent_in(one, 5, 0);
        story.sent_in(other, 5, 2);
        story.acked(one, 2);
        story.acked(other, 0);
        story.assert_violation("offsets", "in their session");
    }

    #[test]
    fn two_sessions_have_no_order() {
        let mut story = HistoryBuilder::new();
        let (one, other) = (story.begun(2), story.begun(2));
        story.sent_in(one, 5, 0);
        story.sent_in(other, 6, 2);
        story.acked(one, 2);
        story.acked(other, 0);
        story.assert_clean();
    }
}
