//! Checks that the low watermark only moves forward, and that records are removed only for a valid reason.
//!
//! - The low watermark never decreases, because a reader that has learned that records were removed does not request
//!   them again. In an in-memory log, a restart resets the low watermark together with the offsets. An acknowledged
//!   truncation is permanent.
//! - A durable log keeps its oldest records, unless they were reported as corrupt, a client requested their truncation,
//!   or retention may have removed them. Retention explains a removal if all removed records are older than the
//!   retention time, or if the partition exceeded the retention size.
//! - An in-memory log evicts records, oldest first, when the log exceeds its memory budget or the records are older
//!   than its time to live (docs/internals/protocol.md, `LogConfig`). A partition whose payload is less than [a
//!   sixteenth](OVERHEAD_MAX) of the budget is never over budget. The budget therefore justifies an eviction only after
//!   more payload than that was sent. No record expires before its time to live has passed on the wall clock. Expiry is
//!   not checked after that clock has jumped.
//!
//! The check is exact for truncation and for the rule that the low watermark never decreases. The age of removed
//! records is measured from when the newest of them was sent, and is not checked after the wall clock has jumped. The
//! retention size counts file bytes, which clients cannot see, so the oracle assumes [the maximum overhead](STORED_MAX)
//! for every append that was sent. The check of in-memory logs is lenient, because the budget counts allocated memory
//! rather than payload. That memory consists of write groups in buffers that are at least a quarter full, one chunk
//! being filled, one chunk being emptied, and one write group being assembled. Even at the smallest budget (1 MiB),
//! these add up to less than sixteen times the payload. The oracle therefore finds a log that evicts required records,
//! but not a log that keeps slightly less than it could.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{Append, Bound, Evidence, Partition, Range, Window, covers, merged};
use super::{Violation, violation};
use crate::history::{Kind, LogPartition, Mark, Outcome, Storage, Truncated};

/// The maximum bytes of memory per byte of payload, averaged over a whole partition.
const OVERHEAD_MAX: u64 = 16;
/// The maximum number of file bytes that one attempt of an append uses in addition to its payload: one block for the
/// append and one for a commit mark.
const STORED_MAX: u64 = 2 * 4096;
/// Nanoseconds in a millisecond.
const MS: u64 = 1_000_000;
/// The time in nanoseconds after which an abandoned request can no longer arrive: see `history`.
const LATE_MAX: u64 = 60_000 * MS;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut appends: BTreeMap<LogPartition, Vec<&Append<'_>>> = BTreeMap::new();
    for append in &evidence.appends {
        appends.entry(append.place).or_default().push(append);
    }
    for (event, entry) in evidence.numbered() {
        if let Kind::Truncated(Truncated { place, before, low, .. }) = &entry.kind
            && low < before
        {
            let what = format!("{place} was truncated before {before}, and begins at {low}");
            violations.push(violation("low_watermark", evidence, [event], what));
        }
    }
    for partition in evidence.partitions.values() {
        let appends = appends.get(&partition.place).map_or(&[][..], Vec::as_slice);
        backwards(evidence, partition, &mut violations);
        match partition.storage {
            Some(Storage::Durable) => {
                check_durable_removals(evidence, partition, appends, &mut violations);
            }
            Some(Storage::Memory) => {
                let traffic = Traffic::of(evidence, partition, appends);
                evicted(evidence, partition, &traffic, &mut violations);
            }
            None => {}
        }
    }
    violations
}

fn backwards(evidence: &Evidence<'_>, partition: &Partition, violations: &mut Vec<Violation>) {
    let (mut known, mut cuts) = (Bound::default(), partition.exits.iter().peekable());
    let durable = partition.storage == Some(Storage::Durable);
    let mut truncated = partition.truncated.iter().peekable();
    for range in &partition.ranges {
        while let Some(cut) = cuts.next_if(|cut| cut.event < range.window.until) {
            while let Some((event, low)) = truncated.next_if(|(event, _)| *event < cut.event) {
                known.raise(*event, *low);
            }
            if !durable {
                known.set(cut.event, 0);
            }
        }
        while let Some((event, low)) = truncated.next_if(|(event, _)| *event < range.window.until) {
            known.raise(*event, *low);
        }
        let fell = !durable && !partition.cuts_in(range.window).is_empty();
        let least = if fell { 0 } else { known.least(range.window, &[]) };
        if range.low < least {
            let what = format!(
                "the low watermark of {} is {}, and was at least {least} before",
                partition.place, range.low
            );
            violations.push(violation("low_watermark", evidence, [range.window.until], what));
        }
        if range.low > range.high {
            let what = format!(
                "the low watermark of {} is {}, above the high watermark {}",
                partition.place, range.low, range.high
            );
            violations.push(violation("low_watermark", evidence, [range.window.until], what));
        }
        if !fell {
            known.raise(range.window.until, range.low);
        }
    }
}

/// Reports a durable log whose oldest records were removed without a valid reason.
fn check_durable_removals(
    evidence: &Evidence<'_>,
    partition: &Partition,
    appends: &[&Append<'_>],
    violations: &mut Vec<Violation>,
) {
    let reported = merged(partition.reports.iter().map(|(_, range)| range.clone()));
    let mut explained = 0;
    for range in &partition.ranges {
        if range.low <= explained {
            continue;
        }
        let is_damaged = covers(&reported, &(explained..range.low));
        if is_damaged
            || is_truncated(partition, range)
            || may_have_expired(evidence, partition, appends, range)
        {
            explained = range.low;
            continue;
        }
        let what = format!(
            "{} begins at {}, not at {explained}: records were lost",
            partition.place, range.low
        );
        violations.push(violation("low_watermark", evidence, [range.window.until], what));
    }
}

fn is_truncated(partition: &Partition, range: &Range) -> bool {
    let mut asked = partition.truncations.iter();
    asked.any(|(event, before)| *event < range.window.until && range.low <= *before)
}

/// Returns whether retention may have removed all records below the low watermark of `range`.
fn may_have_expired(
    evidence: &Evidence<'_>,
    partition: &Partition,
    appends: &[&Append<'_>],
    range: &Range,
) -> bool {
    let until = range.window.until;
    let went = partition.facts.iter().filter(|fact| fact.base < range.low && fact.event() < until);
    let newest = went.map(|fact| evidence.appends[fact.append].first_sent()).max();
    let since = newest.unwrap_or(evidence.span_of(partition.lifetime).since);
    let log = (partition.lifetime, partition.place.log);
    // The leader may learn of a change to the log's settings with a delay.
    let window = evidence.answered(Mark(since), until);
    let Some(bounds) = evidence.logs.lifecycle_bounds(log, window) else { return true };
    let is_old = |ms| newest.is_none_or(|newest| !evidence.is_younger(newest, until, ms));
    let sent = appends.iter().filter(|append| append.first_sent() < until);
    let bytes = |append: &Append<'_>| append.sent.iter().map(|sent| sent.bytes + STORED_MAX).sum();
    let stored = sent.map(|append| -> u64 { bytes(append) }).fold(STORED_MAX, u64::saturating_add);
    bounds.retention_ms.is_some_and(is_old)
        || bounds.retention_bytes.is_some_and(|most| stored > most)
}

/// Reports an in-memory log that evicted records although it was within its memory budget and the records had not
/// expired.
fn evicted(
    evidence: &Evidence<'_>,
    partition: &Partition,
    traffic: &Traffic,
    violations: &mut Vec<Violation>,
) {
    let mut facts = partition.facts.iter().peekable();
    let mut cuts = partition.exits.iter().peekable();
    // The appends of the current run of the process, by base offset.
    let mut known = BTreeMap::new();
    let mut low = 0;
    for range in &partition.ranges {
        while let Some(cut) = cuts.next_if(|cut| cut.event < range.window.until) {
            while facts.next_if(|fact| fact.window.since <= cut.event).is_some() {}
            known.clear();
            low = 0;
        }
        while let Some(fact) = facts.next_if(|fact| fact.event() < range.window.until) {
            known.insert(fact.base, fact.append);
        }
        if !partition.cuts_in(range.window).is_empty() || range.low <= low {
            continue;
        }
        // Unless a truncation explains the removal, check the newest evicted append. All later appends still existed
        // when it was evicted.
        if is_truncated(partition, range) {
            low = range.low;
            continue;
        }
        if let Some((base, append)) = known.range(low..range.low).next_back() {
            let reason = EvictionCheck { evidence, partition, traffic };
            if let Some(missing) = reason.missing(*append, range) {
                let what = format!(
                    "{} at offset {base} of {} was evicted, {missing}",
                    evidence.name(*append),
                    partition.place
                );
                let events = [evidence.appends[*append].begun, range.window.until];
                violations.push(violation("low_watermark", evidence, events, what));
            }
        }
        low = range.low;
    }
}

/// The context for deciding whether an eviction was justified.
struct EvictionCheck<'a, 'h> {
    evidence: &'a Evidence<'h>,
    partition: &'a Partition,
    traffic: &'a Traffic,
}

impl EvictionCheck<'_, '_> {
    /// Returns the reason why `append` should still have existed when `range` was reported, or `None` if its eviction
    /// is valid.
    fn missing(&self, append: usize, range: &Range) -> Option<String> {
        let Self { evidence, partition, traffic } = self;
        let append = &evidence.appends[append];
        let log = (partition.lifetime, partition.place.log);
        let window = Window { since: append.first_sent(), until: range.window.until };
        let (budget, _) = evidence.logs.budgets(log, window)?;
        let before = partition.cuts_in(Window { since: 0, until: range.window.since });
        let born = before.last().map_or(0, |cut| evidence.at(cut.event)).saturating_sub(LATE_MAX);
        let bytes = traffic.since(append.begun, window.until, born);
        if bytes.saturating_mul(OVERHEAD_MAX) >= budget {
            return None;
        }
        let Some(ttl) = evidence.logs.shortest_ttl(log, window) else {
            return Some(format!("although at most {bytes} bytes of {budget} came after it"));
        };
        let age = evidence.at(window.until) - evidence.at(window.since);
        // Allow 1% for a clock that runs fast.
        let old = age.saturating_add(age / 100) >= ttl.saturating_mul(MS);
        let jumped = evidence
            .numbered()
            .take(window.until)
            .any(|(_, event)| matches!(event.kind, Kind::ClockJumped { .. }));
        (!old && !jumped).then(|| format!("although only {} ms old of {ttl} ms allowed", age / MS))
    }
}

/// The bytes sent to a partition over time. They are used to bound the total size of a given append and all later
/// appends in the partition.
struct Traffic {
    /// The cumulative bytes sent up to each event.
    sent: Vec<(usize, u64)>,
    /// For each event that began an append: the first event of the oldest append that was still in flight at that time.
    oldest_in_flight: Vec<(usize, usize)>,
    /// One entry for each time at which an append was abandoned. The entry has that time, and the total bytes of the
    /// appends with an unknown outcome that were abandoned at that time or later.
    unknown: Vec<(u64, u64)>,
}

impl Traffic {
    fn of(evidence: &Evidence<'_>, partition: &Partition, appends: &[&Append<'_>]) -> Self {
        // An append from an earlier disk lifetime can arrive late only if its outcome is unknown.
        let life = evidence.span_of(partition.lifetime);
        let born = evidence.at(life.since).saturating_sub(LATE_MAX);
        let appends = appends.iter().copied().filter(|append| {
            let over = append.end.is_some_and(|(end, outcome)| match outcome {
                Outcome::Unknown => evidence.at(end) < born,
                Outcome::Acked { .. } | Outcome::Refused(_) => end < life.since,
            });
            append.begun < life.until && !over
        });
        let appends: Vec<&Append<'_>> = appends.collect();
        let all = appends.iter().flat_map(|append| &append.sent);
        let mut sent: Vec<_> = all.map(|sent| (sent.event, sent.bytes)).collect();
        sent.sort_unstable();
        let mut sum = 0_u64;
        for (_, bytes) in &mut sent {
            sum = sum.saturating_add(*bytes);
            *bytes = sum;
        }
        let unknown = appends.iter().filter_map(|append| match append.end {
            None => Some((u64::MAX, append)),
            Some((event, Outcome::Unknown)) => Some((evidence.at(event), append)),
            Some(_) => None,
        });
        let bytes = |append: &Append<'_>| append.sent.iter().map(|sent| sent.bytes).sum();
        let mut unknown: Vec<(u64, u64)> =
            unknown.map(|(end, append)| (end, bytes(append))).collect();
        unknown.sort_unstable();
        let mut sum = 0_u64;
        for (_, bytes) in unknown.iter_mut().rev() {
            sum = sum.saturating_add(*bytes);
            *bytes = sum;
        }
        let mut open = BTreeSet::new();
        let mut ends: Vec<_> = appends.iter().filter_map(|a| Some((a.acked()?, a.begun))).collect();
        ends.sort_unstable();
        let mut ends = ends.into_iter().peekable();
        let oldest_in_flight = appends.iter().map(|append| {
            if append.acked().is_some() {
                open.insert(append.begun);
            }
            while let Some((_, begun)) = ends.next_if(|(end, _)| *end < append.begun) {
                open.remove(&begun);
            }
            (append.begun, open.first().copied().unwrap_or(append.begun).min(append.begun))
        });
        let oldest_in_flight = oldest_in_flight.collect();
        Self { sent, oldest_in_flight, unknown }
    }

    /// Returns an upper bound on the bytes stored by event `until`. Counts the append that began at event `begun` and
    /// all later appends, except appends that were abandoned before the time `born`.
    fn since(&self, begun: usize, until: usize, born: u64) -> u64 {
        let unknown = self.unknown.partition_point(|(end, _)| *end < born);
        let unknown = self.unknown.get(unknown).map_or(0, |(_, bytes)| *bytes);
        let at = self.oldest_in_flight.partition_point(|(event, _)| *event < begun);
        let from = self.oldest_in_flight.get(at).map_or(begun, |(_, first)| *first);
        let bytes = |event| {
            let after = self.sent.partition_point(|(sent, _)| *sent < event);
            after.checked_sub(1).map_or(0, |at| self.sent[at].1)
        };
        (bytes(until) - bytes(from)).saturating_add(unknown)
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{
        Kind, Level, Lifecycle, LogChanges, LogSettings, ProcessExit, Storage, Truncated,
    };
    use crate::oracle::history_builder::{HistoryBuilder, durable, in_memory};

    const BUDGET: u64 = 1 << 20;

    #[test]
    fn a_low_watermark_that_goes_back_is_a_violation() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.wrote_bytes(4, 0, BUDGET);
        story.wrote_bytes(4, 4, BUDGET);
        story.watermarks(4, 8);
        story.assert_clean();
        story.watermarks(3, 8);
        story.assert_violation("low_watermark", "was at least 4 before");
    }

    #[test]
    fn a_log_in_memory_begins_anew_with_the_process() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.wrote_bytes(4, 0, BUDGET);
        story.wrote_bytes(4, 4, BUDGET);
        story.watermarks(4, 8);
        story.end(ProcessExit::Process);
        story.watermarks(0, 0);
        story.wrote(1, 0);
        story.assert_clean();
    }

    #[test]
    fn answers_that_overtake_each_other_are_no_way_back() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.wrote_bytes(4, 0, BUDGET);
        let early = story.mark();
        story.wrote_bytes(4, 4, BUDGET);
        story.watermarks(4, 8);
        story.watermarks_since(early, 0, 4);
        story.assert_clean();
    }

    #[test]
    fn a_durable_log_that_loses_its_beginning_is_a_violation() {
        let mut story = HistoryBuilder::of(Level::Synced);
        story.wrote(4, 0);
        story.watermarks(2, 4);
        story.assert_violation("low_watermark", "begins at 2, not at 0");
    }

    fn with_life(lifecycle: Lifecycle) -> HistoryBuilder {
        HistoryBuilder::with(LogSettings { lifecycle, ..durable(Level::Synced) })
    }

    #[test]
    fn the_beginning_may_be_truncated_as_far_as_was_asked() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.truncate(2);
        story.watermarks(2, 4);
        story.assert_clean();
        story.watermarks(3, 4);
        story.assert_violation("low_watermark", "begins at 3, not at 2");
    }

    #[test]
    fn a_truncation_that_a_restart_has_forgotten_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.truncate(2);
        story.watermarks(2, 4);
        story.end(ProcessExit::Power);
        story.watermarks(0, 4);
        story.assert_violation("low_watermark", "was at least 2 before");
    }

    #[test]
    fn what_is_old_enough_may_go() {
        let life = Lifecycle { retention_ms: 10, ..Lifecycle::default() };
        let mut story = with_life(life);
        story.wrote(2, 0);
        story.pass(10_000_000);
        story.wrote(2, 2);
        story.watermarks(2, 4);
        story.assert_clean();
        story.watermarks(4, 4);
        story.assert_violation("low_watermark", "begins at 4, not at 2");
        story.assert_no_other_violations("low_watermark");
    }

    #[test]
    fn what_is_too_much_may_go() {
        let life = Lifecycle { retention_bytes: 1 << 20, ..Lifecycle::default() };
        for (bytes, is_over) in [(400_000, false), (600_000, true)] {
            let mut story = with_life(life);
            story.wrote_bytes(4, 0, bytes);
            story.wrote_bytes(4, 4, bytes);
            story.watermarks(4, 8);
            assert_eq!(story.violation_messages("low_watermark").is_empty(), is_over, "{bytes}");
        }
    }

    fn truncated(story: &mut HistoryBuilder, before: u64, low: u64) {
        story.truncate(before);
        let (begun, place) = (story.mark(), story.place());
        story.push(Kind::Truncated(Truncated { begun, place, before, low }));
    }

    #[test]
    fn a_truncation_that_was_acknowledged_holds() {
        let mut story = HistoryBuilder::new();
        story.wrote(8, 0);
        truncated(&mut story, 4, 4);
        story.watermarks(4, 8);
        story.assert_clean();
        let mut back = story.clone();
        back.watermarks(3, 8);
        back.assert_violation("low_watermark", "is 3, and was at least 4 before");
        truncated(&mut story, 6, 6);
        story.watermarks(4, 8);
        story.assert_violation("low_watermark", "is 4, and was at least 6 before");
    }

    #[test]
    fn a_truncation_that_leaves_something_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(8, 0);
        truncated(&mut story, 4, 3);
        story.assert_violation("low_watermark", "truncated before 4, and begins at 3");
    }

    #[test]
    fn the_beginning_may_be_damaged() {
        let mut story = HistoryBuilder::of(Level::Synced);
        story.wrote(4, 0);
        story.strike("bit rot");
        let place = story.place();
        story.push(Kind::CorruptionReported { place, range: 0..2 });
        story.watermarks(2, 4);
        story.assert_clean();
    }

    #[test]
    fn a_low_watermark_above_the_high_one_is_a_violation() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.watermarks(2, 1);
        story.assert_violation("low_watermark", "above the high watermark");
    }

    #[test]
    fn dropping_what_there_was_room_for_is_a_violation() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.wrote_bytes(4, 0, 1000);
        story.wrote_bytes(4, 4, 1000);
        story.watermarks(4, 8);
        story.assert_violation("low_watermark", "at most 2000 bytes of 1048576 came after it");
    }

    #[test]
    fn the_smallest_budget_that_is_possible_counts() {
        let mut story = HistoryBuilder::in_memory(64 * BUDGET);
        let smaller = LogChanges { memory_bytes_max: Some(BUDGET), ..LogChanges::default() };
        story.alter_without_answer(smaller);
        story.wrote_bytes(4, 0, BUDGET);
        story.watermarks(4, 4);
        story.assert_clean();
        let larger = LogChanges { memory_bytes_max: Some(64 * BUDGET), ..LogChanges::default() };
        let mut story = HistoryBuilder::in_memory(BUDGET);
        story.alter(larger);
        story.wrote_bytes(4, 0, BUDGET);
        story.watermarks(4, 4);
        story.assert_violation("low_watermark", "at most 1048576 bytes of 67108864");
    }

    #[test]
    fn what_was_given_up_long_before_the_process_began_needs_no_room() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        let given_up = story.begun(1);
        story.sent_bytes(given_up, BUDGET);
        story.unknown(given_up);
        let refused = story.begun(1);
        story.sent_bytes(refused, BUDGET);
        story.refused(refused, 500);
        story.end(ProcessExit::Process);
        let mut late = story.clone();
        late.wrote_bytes(4, 0, 1000);
        late.watermarks(4, 4);
        late.assert_clean();
        story.pass(super::LATE_MAX);
        story.end(ProcessExit::Process);
        story.wrote_bytes(4, 0, 1000);
        story.watermarks(4, 4);
        story.assert_violation("low_watermark", "at most 1000 bytes");
    }

    #[test]
    fn what_is_on_its_way_may_need_the_room() {
        let mut story = HistoryBuilder::in_memory(BUDGET);
        let unknown = story.begun(1);
        story.sent_bytes(unknown, BUDGET);
        story.wrote_bytes(4, 0, 1000);
        story.watermarks(4, 8);
        story.assert_clean();
    }

    #[test]
    fn what_is_too_old_may_go() {
        let ttl_ms = 50;
        let settings = LogSettings { ttl_ms, ..in_memory(BUDGET) };
        assert_eq!(settings.storage, Storage::Memory);
        let mut story = HistoryBuilder::with(settings);
        story.wrote_bytes(4, 0, 1000);
        story.pass(60 * 1_000_000);
        story.wrote_bytes(4, 4, 1000);
        story.watermarks(4, 8);
        story.assert_clean();
        story.watermarks(8, 8);
        story.assert_violation("low_watermark", "ms old of 50");
        let mut jumped = HistoryBuilder::with(settings);
        jumped.wrote_bytes(4, 0, 1000);
        jumped.push(Kind::ClockJumped { by_us: 1_000_000 });
        jumped.watermarks(4, 4);
        jumped.assert_clean();
    }
}
