//! Checks that the high watermark never falls below records that were visible or acknowledged at the log's durability
//! level.
//!
//! A visible record stays visible until a recovery is allowed to truncate it. Every record that recovery keeps becomes
//! visible. An append that was acknowledged at the log's durability level or above meets the condition for visibility
//! (decision 5). A read that starts after the acknowledgement therefore sees the append, so clients read their own
//! writes. The log's end offset has the same lower bounds as the high watermark, and must also cover appends
//! acknowledged at any level.
//!
//! In a cluster, a deposed leader may keep sending stale responses for a while. A response therefore has to be current
//! as of its request only if a quorum has confirmed it. A linearizable read is confirmed in this way, so it is never
//! stale. A quorum read is never stale either, and a bounded read only within its bound.
//!
//! The check is exact. Each response is compared with the lower bound at the time of its request. At a process exit,
//! the bound falls to the offset that recovery is certain to keep (see `evidence`).

use super::evidence::{Evidence, Partition, Window};
use super::{Violation, violation};
use crate::history::{Kind, Watermarks};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for partition in evidence.partitions.values() {
        too_low(evidence, partition, &mut violations);
    }
    ends(evidence, &mut violations);
    replica_reads(evidence, &mut violations);
    violations
}

fn too_low(evidence: &Evidence<'_>, partition: &Partition, violations: &mut Vec<Violation>) {
    for range in &partition.ranges {
        let least = partition.visible.least(range.window, &partition.exits);
        if range.high < least {
            let what = format!(
                "the high watermark of {} is {}, although everything below {least} was visible",
                partition.place, range.high
            );
            violations.push(violation("high_watermark", evidence, [range.window.until], what));
        }
    }
}

/// Checks the end offsets in describe responses, which contain both the high watermark and the end offset.
fn ends(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) {
    for (event, entry) in evidence.numbered() {
        let Kind::Watermarks(Watermarks { begun, place, high, end: Some(end), .. }) = &entry.kind
        else {
            continue;
        };
        let window = evidence.answered(*begun, event);
        let Some(life) = evidence.life_of(window) else { continue };
        let Some(partition) = evidence.partitions.get(&(life, *place)) else { continue };
        let least = partition.known_end.least(window, &partition.exits).max(*high);
        if *end < least {
            let what = format!(
                "the end offset of {place} is {end}, although everything below {least} was \
                     taken"
            );
            violations.push(violation("high_watermark", evidence, [event], what));
        }
    }
}

/// Checks the high watermarks of quorum reads and bounded reads.
fn replica_reads(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) {
    for (event, entry) in evidence.numbered() {
        let Kind::ReplicaRead { marks, staleness_ms } = &entry.kind else { continue };
        let Watermarks { begun, place, high, .. } = marks;
        // The replica measures the staleness with its own clock, which may run 1% slow.
        let oldest = evidence.at(begun.0).saturating_sub(staleness_ms * 1_011_000);
        let since = evidence.events().partition_point(|it| it.at < oldest);
        let window =
            Window { since: if *staleness_ms == 0 { begun.0 } else { since }, until: event };
        let Some(life) = evidence.life_of(window) else { continue };
        let Some(partition) = evidence.partitions.get(&(life, *place)) else { continue };
        let least = partition.visible.least(window, &partition.exits);
        if *high < least {
            let what = format!(
                "a replica of {place} ends at {high}, although everything below {least} was visible {staleness_ms} ms earlier"
            );
            violations.push(violation("high_watermark", evidence, [event], what));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Kind, Level, ProcessExit, Watermarks};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn a_high_watermark_below_an_acknowledgement_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.watermarks(0, 4);
        story.assert_clean();
        story.watermarks(0, 3);
        story.assert_violation("high_watermark", "everything below 4 was visible");
    }

    #[test]
    fn an_acknowledgement_below_the_level_of_the_log_is_not_visible_yet() {
        let mut story = HistoryBuilder::new();
        let append = story.leveled(Level::Memory, 4);
        story.acked(append, 0);
        story.watermarks(0, 0);
        story.assert_clean();
    }

    #[test]
    fn a_high_watermark_below_a_read_is_a_violation() {
        let mut story = HistoryBuilder::of(Level::Memory);
        let append = story.append(4);
        story.read(&[(append, 0)]);
        story.watermarks(0, 0);
        story.assert_violation("high_watermark", "everything below 4 was visible");
    }

    #[test]
    fn a_replica_may_lag_only_by_the_staleness_of_the_read() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.pass(6_000_000);
        let (begun, place) = (story.mark(), story.place());
        let marks = Watermarks { begun, place, low: 0, high: 0, end: None };
        story.push(Kind::ReplicaRead { marks: marks.clone(), staleness_ms: 10 });
        story.assert_clean();
        story.push(Kind::ReplicaRead { marks, staleness_ms: 5 });
        story.assert_violation("high_watermark", "everything below 4 was visible 5 ms earlier");
    }

    #[test]
    fn a_former_leader_may_lag_and_a_confirmed_one_may_not() {
        let mut story = HistoryBuilder::new();
        story.push(Kind::MayLag { ns: 5_000_000 });
        story.wrote(4, 0);
        let marks = |story: &HistoryBuilder| {
            let (begun, place) = (story.mark(), story.place());
            Watermarks { begun, place, low: 0, high: 0, end: None }
        };
        let stale = marks(&story);
        story.push(Kind::Watermarks(stale));
        story.assert_clean();
        let mut confirmed = story.clone();
        let stale = marks(&confirmed);
        confirmed.push(Kind::Confirmed(stale));
        confirmed.assert_violation("high_watermark", "everything below 4 was visible");
        story.pass(6_000_000);
        story.watermarks(0, 4);
        story.watermarks(0, 0);
        story.assert_violation("high_watermark", "everything below 4 was visible");
    }

    #[test]
    fn a_high_watermark_that_goes_back_is_a_violation_at_any_level() {
        let mut story = HistoryBuilder::of(Level::Memory);
        story.watermarks(0, 9);
        story.watermarks(0, 8);
        story.assert_violation("high_watermark", "everything below 9 was visible");
    }

    #[test]
    fn it_may_go_back_to_what_a_recovery_certainly_keeps() {
        let mut story = HistoryBuilder::of(Level::Memory);
        let kept = story.leveled(Level::Synced, 2);
        story.acked(kept, 0);
        story.wrote(4, 2);
        story.end(ProcessExit::Power);
        story.watermarks(0, 2);
        story.assert_clean();
        story.watermarks(0, 1);
        story.assert_violation("high_watermark", "everything below 2 was visible");
    }

    #[test]
    fn a_question_that_spans_an_end_may_be_answered_after_it() {
        let mut story = HistoryBuilder::of(Level::Memory);
        story.wrote(4, 0);
        let begun = story.mark();
        story.end(ProcessExit::Power);
        story.watermarks_since(begun, 0, 0);
        story.assert_clean();
    }

    #[test]
    fn an_acknowledgement_that_spans_an_end_counts_if_its_level_survives_that() {
        for (level, bound) in [(Level::Synced, true), (Level::Written, false)] {
            let mut story = HistoryBuilder::of(level);
            let append = story.append(4);
            story.end(ProcessExit::Power);
            story.acked(append, 0);
            story.watermarks(0, 3);
            if bound {
                story.assert_violation("high_watermark", "everything below 4 was visible");
            } else {
                story.assert_clean();
            }
        }
        // After silent corruption, no record from before the process exit is certain to survive.
        let mut story = HistoryBuilder::new();
        let append = story.append(4);
        story.strike("bit rot");
        story.end(ProcessExit::Power);
        story.acked(append, 0);
        story.watermarks(0, 0);
        story.assert_clean();
    }

    #[test]
    fn an_end_below_the_high_watermark_or_an_acknowledgement_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.leveled(Level::Memory, 4);
        story.acked(append, 0);
        let (begun, place) = (story.mark(), story.place());
        let marks = Watermarks { begun, place, low: 0, high: 0, end: Some(3) };
        story.push(Kind::Watermarks(marks));
        story.assert_violation("high_watermark", "everything below 4 was taken");
    }
}
