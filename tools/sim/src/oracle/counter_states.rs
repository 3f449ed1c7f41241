//! Checks that a counter reports its state correctly: the reported last number is at least as high as every number
//! issued before, and later requests receive higher numbers.
//!
//! The core that issues the numbers also reports the counter's state (`wire::message::CounterInfo`). `last` is the last
//! issued number or, after a restart, the highest number that may have been issued. As long as the mode persists the
//! counter, `last` never decreases and is never below a number that clients have seen. The strict modes issue only
//! durable numbers, so `durable` is at least `last`.
//!
//! A counter returns `CounterBehind` only if its files were corrupted. No crash, power failure or failed file operation
//! may cause that error (`seq::obelisk_file`). The error requires a manual repair, in which an operator can make a
//! mistake.
//!
//! A counter's mode is always one that a client requested, regardless of which request accessed the counter first. An
//! interrupted creation leaves no counter. Once any response has described a counter, the counter continues to exist.
//!
//! The check is exact: concurrent requests may take effect in any order.

use super::counters::{Counter, counters};
use super::evidence::{Evidence, Window};
use super::{Violation, violation};
use crate::history::{Kind, Target};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let struck = evidence
        .numbered()
        .find(|(_, entry)| matches!(entry.kind, Kind::Corrupted { target: Target::Counters, .. }));
    // Modes are checked only up to the first corruption of a counter file. If a counter's sidecar is corrupt, raising
    // the counter cannot restore its original mode.
    let struck = struck.map_or(usize::MAX, |(event, _)| event);
    for counter in counters(evidence) {
        violations.extend(check_behind_errors(evidence, &counter));
        violations.extend(check_unknown_errors(evidence, &counter));
        let mut say = |events: [usize; 2], what: String| {
            violations.push(violation("counter_states", evidence, events, what));
        };
        let told = observed_numbers(&counter);
        for (window, state) in &counter.states {
            let name = counter.name;
            let mut asked_for = counter.creations.iter();
            let is_wanted =
                asked_for.any(|(asked, mode)| *asked < window.until && *mode == state.mode);
            if !is_wanted && window.until < struck {
                let what = format!("{name} has mode {:?}, which no client requested", state.mode);
                say([window.until; 2], what);
            }
            if Some(state.mode) != counter.mode && window.until < struck {
                let what = format!(
                    "{name} was first reported with mode {:?}, but now has {:?}",
                    counter.mode, state.mode
                );
                say([window.until; 2], what);
            }
            if state.mode.is_strict() && state.durable < state.last {
                let (last, durable) = (state.last, state.durable);
                say(
                    [window.until; 2],
                    format!("{name} has issued {last}, but is only durable up to {durable}"),
                );
            }
            let known = told.iter().filter(|(before, _)| before.until < window.since);
            let known = known.filter(|(before, _)| !counter.may_forget(*before, *window));
            if let Some((before, known)) = known.max_by_key(|(_, last)| *last)
                && *known > state.last
            {
                let what = format!(
                    "{name} reports {} as its last number, but had reached {known}",
                    state.last
                );
                say([before.until, window.until], what);
            }
        }
        for taken in &counter.taken {
            let states = counter.states.iter().filter(|(window, _)| {
                window.until < taken.window.since && !counter.may_forget(*window, taken.window)
            });
            if let Some((window, state)) = states.max_by_key(|(_, state)| state.last)
                && taken.first <= state.last
            {
                let (name, first, last) = (counter.name, taken.first, state.last);
                let what =
                    format!("{name} issued {first} after reporting {last} as its last number");
                say([window.until, taken.event()], what);
            }
        }
    }
    violations
}

/// Returns a violation if the counter returned `CounterBehind` although no counter file was corrupted.
fn check_behind_errors(evidence: &Evidence<'_>, counter: &Counter<'_>) -> Option<Violation> {
    let strikes = evidence
        .of_life(counter.lifetime)
        .find(|(_, entry)| matches!(entry.kind, Kind::Corrupted { target: Target::Counters, .. }));
    let struck = strikes.map_or(usize::MAX, |(event, _)| event);
    let event = counter.behind.iter().find(|event| **event < struck)?;
    let what =
        format!("{} returned `CounterBehind`, but its files were not corrupted", counter.name);
    Some(violation("counter_states", evidence, [*event], what))
}

/// Returns a violation if the counter was reported as unknown after it was known to exist.
fn check_unknown_errors(evidence: &Evidence<'_>, counter: &Counter<'_>) -> Option<Violation> {
    let mut known: Vec<usize> =
        observed_numbers(counter).iter().map(|(window, _)| window.until).collect();
    known.extend(&counter.behind);
    let known = known.into_iter().min()?;
    let unknown = counter.unknown.iter().find(|window| known < window.since)?;
    let what = format!("{} was reported as unknown, but existed before", counter.name);
    Some(violation("counter_states", evidence, [known, unknown.until], what))
}

/// Returns every observation of the counter's progress: its window and the last issued number.
fn observed_numbers(counter: &Counter<'_>) -> Vec<(Window, u64)> {
    let taken = counter.taken.iter().map(|taken| (taken.window, taken.end() - 1));
    taken.chain(counter.states.iter().map(|(window, state)| (*window, state.last))).collect()
}

#[cfg(test)]
mod tests {
    use crate::history::CounterMode::{Always, Memory, Reserve};
    use crate::history::{CounterRequest, CounterResponse, ErrorResponse, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn what_is_true_is_clean() {
        let mut story = HistoryBuilder::new();
        story.counter(Reserve { block: 10 });
        story.took(1, 3);
        story.counter_state(Reserve { block: 10 }, 3, 10);
        story.end(ProcessExit::Process);
        story.counter_state(Reserve { block: 10 }, 10, 10);
        story.took(11, 1);
        story.counter_state(Reserve { block: 10 }, 11, 21);
        story.assert_clean();
    }

    #[test]
    fn a_last_number_below_one_that_was_answered_is_a_violation() {
        for ends in [false, true] {
            let mut story = HistoryBuilder::new();
            story.counter(Always);
            story.took(1, 3);
            if ends {
                story.end(ProcessExit::Power);
            }
            story.counter_state(Always, 2, 3);
            story.assert_violation(
                "counter_states",
                "reports 2 as its last number, but had reached 3",
            );
            story.assert_no_other_violations("counter_states");
        }
    }

    #[test]
    fn a_last_number_that_falls_is_a_violation_unless_the_counter_forgets() {
        for (mode, wrong) in [(Always, true), (Memory, false)] {
            let mut story = HistoryBuilder::new();
            story.counter(mode);
            story.counter_state(mode, 9, 9);
            story.end(ProcessExit::Process);
            story.counter_state(mode, 8, 9);
            assert_eq!(!story.violation_messages("counter_states").is_empty(), wrong);
        }
    }

    #[test]
    fn a_number_that_was_said_to_be_dealt_and_comes_later_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.counter(Reserve { block: 10 });
        story.end(ProcessExit::Process);
        story.counter_state(Reserve { block: 10 }, 9, 10);
        story.took(9, 1);
        story.assert_violation("counter_states", "counter issued 9 after");
        story.assert_no_other_violations("counter_states");
    }

    #[test]
    fn more_dealt_than_durable_is_a_violation_in_a_strict_mode() {
        for (mode, wrong) in [(Always, true), (Memory, false)] {
            let mut story = HistoryBuilder::new();
            story.counter(mode);
            story.counter_state(mode, 9, 8);
            assert_eq!(!story.violation_messages("counter_states").is_empty(), wrong);
        }
    }

    #[test]
    fn a_counter_that_is_behind_without_damage_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        let mut struck = story.clone();
        story.counter_asked(CounterRequest::Describe, CounterResponse::Regressed);
        story.assert_violation("counter_states", "returned `CounterBehind`");
        story.assert_no_other_violations("counter_states");
        struck.corrupt_counters();
        struck.counter_asked(CounterRequest::Describe, CounterResponse::Regressed);
        struck.assert_clean();
    }

    #[test]
    fn a_mode_that_changes_or_that_nobody_has_asked_for_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.counter_state(Memory, 0, 0);
        story.assert_violation("counter_states", "was first reported with mode");
        story.assert_violation("counter_states", "which no client requested");
        let mut story = HistoryBuilder::new();
        let (ask, unknown) = (CounterRequest::Create { mode: Always }, CounterResponse::Unknown);
        story.counter_asked(ask, unknown);
        story.counter_state(Always, 0, 0);
        story.assert_clean();
    }

    #[test]
    fn a_counter_that_is_gone_is_a_violation() {
        let unknown =
            CounterResponse::Refused(ErrorResponse { code: 310, ..ErrorResponse::default() });
        let mut story = HistoryBuilder::new();
        story.counter_asked(CounterRequest::Describe, unknown);
        story.counter(Always);
        story.assert_clean();
        let mut wiped = story.clone();
        story.end(ProcessExit::Power);
        story.counter_asked(CounterRequest::Take { count: 1 }, unknown);
        story.assert_violation("counter_states", "was reported as unknown, but existed before");
        story.assert_no_other_violations("counter_states");
        wiped.wipe();
        wiped.create();
        wiped.counter_asked(CounterRequest::Take { count: 1 }, unknown);
        wiped.assert_clean();
    }
}
