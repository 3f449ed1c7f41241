//! Checks that responses are truthful: a rejected append is not stored, and an append reported as a duplicate was sent
//! before.
//!
//! - Every error except those of the retry class `UnknownOutcome` guarantees that the request had no effect
//!   (docs/internals/protocol.md section 7). After such an error, the client may resend its records under another
//!   producer session or by another route. If the server had silently accepted the records, the resend would create a
//!   duplicate that no producer session prevents. A record whose attempts were all rejected must therefore never be
//!   read. The exception is a log with `memory` durability, which makes records visible as soon as it accepts them. If
//!   writes to that log's files fail, the accepted records exist only in memory. An append that requested a higher
//!   durability level is then rejected, but stays readable until the process exits.
//! - An acknowledgement with `duplicate` set refers to an earlier attempt of the same append. If no such attempt
//!   exists, the server has wrongly returned the offsets of another append.
//!
//! The check is exact, because clients record a rejection only if every attempt was rejected (see `history`).

use std::collections::BTreeMap;

use super::evidence::{Evidence, Window};
use super::{Violation, violation};
use crate::history::{ErrorResponse, Level, Outcome};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let ends: Vec<usize> = evidence.ends().iter().map(|(event, _)| *event).collect();
    let mut seen: BTreeMap<usize, usize> = BTreeMap::new();
    for (event, sightings) in &evidence.observed {
        for sighting in sightings {
            if !may_be_removed(evidence, sighting.append, *event, &ends) {
                seen.entry(sighting.append).or_insert(*event);
            }
        }
    }
    for (at, append) in evidence.appends.iter().enumerate() {
        match append.end {
            Some((event, Outcome::Refused(ErrorResponse { code, .. }))) => {
                if let Some(read) = seen.get(&at) {
                    let what = format!(
                        "{} was refused (code {code}), but was read from partition {}",
                        evidence.name(at),
                        append.place
                    );
                    violations.push(violation("honesty", evidence, [event, *read], what));
                }
            }
            Some((event, Outcome::Acked { duplicate: true, .. })) if append.sent.len() < 2 => {
                let what = format!(
                    "{} was sent only once, but was acknowledged as a duplicate",
                    evidence.name(at)
                );
                violations.push(violation("honesty", evidence, [append.begun, event], what));
            }
            _ => {}
        }
    }
    violations
}

/// Returns whether the append that was read at event `seen` may have been held only in memory. Such an append is lost
/// when the process that accepted it exits.
fn may_be_removed(evidence: &Evidence<'_>, append: usize, seen: usize, ends: &[usize]) -> bool {
    let append = &evidence.appends[append];
    let sent = append.first_sent();
    let Some(end) = ends.iter().find(|end| **end > sent) else { return false };
    let Some(life) = evidence.life_at(seen) else { return false };
    let window = Window { since: sent, until: seen + 1 };
    let (weakest, _) = evidence.logs.levels((life, append.place.log), window);
    let failed = evidence.partitions.get(&(life, append.place)).map(|partition| &partition.failed);
    let failed = failed.is_some_and(|failed| failed.iter().any(|at| sent < *at && at < end));
    seen < *end && weakest == Level::Memory && failed
}

#[cfg(test)]
mod tests {
    use crate::history::{Level, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn what_was_seen_in_memory_may_be_refused_when_it_goes_with_the_process() {
        for (level, fails, again) in [
            (Level::Memory, true, false),
            (Level::Memory, true, true),
            (Level::Memory, false, false),
            (Level::Written, true, false),
        ] {
            let mut story = HistoryBuilder::of(level);
            let append = story.append(2);
            story.read(&[(append, 0)]);
            if fails {
                story.call_failed();
            }
            story.end(ProcessExit::Stopped);
            story.refused(append, 0);
            if again {
                story.read(&[(append, 0)]);
            }
            let allowed = level == Level::Memory && fails && !again;
            assert_eq!(
                story.violation_messages("honesty").is_empty(),
                allowed,
                "{level:?} {fails} {again}"
            );
        }
    }

    #[test]
    fn what_was_refused_is_never_seen() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.refused(append, 500);
        story.assert_clean();
        story.read(&[(append, 0)]);
        story.assert_violation("honesty", "refused (code 500)");
    }

    #[test]
    fn what_was_seen_is_never_refused() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.read(&[(append, 0)]);
        story.assert_clean();
        story.refused(append, 500);
        story.assert_violation("honesty", "refused (code 500)");
    }

    #[test]
    fn what_is_unknown_may_be_there_or_not() {
        let mut story = HistoryBuilder::new();
        let (there, gone) = (story.append(2), story.append(2));
        story.unknown(there);
        story.unknown(gone);
        story.final_read(&[(there, 0)]);
        story.assert_clean();
    }

    #[test]
    fn a_first_attempt_is_no_repetition() {
        let mut story = HistoryBuilder::new();
        let append = story.append(2);
        story.duplicate(append, 0);
        story.assert_violation("honesty", "was acknowledged as a duplicate");
    }
}
