//! Checks that a counter never issues a number twice, as far as its mode guarantees that.
//!
//! In the modes `reserve`, `always` and `group`, the length of a counter's file records how far the counter may go. A
//! number is issued only after the current process has synced a length that covers the number
//! (`docs/concepts/sequencers.md`). A number must therefore not repeat after a crash, a power failure or a failed sync.
//! It must not repeat after a rollback to a shorter file either, because the server must reject that file.
//! `unsafe-interval` may repeat numbers after a crash, but not after a clean shutdown, which makes all issued numbers
//! durable. `memory` may repeat numbers after any process exit.
//!
//! The check is exact for counters with a strict mode. For `unsafe-interval`, a repeat is allowed if a crash occurred
//! between the two responses, unless the number had been reported as durable.

use super::counters::{Counter, IssuedRange, counters};
use super::evidence::Evidence;
use super::{Violation, violation};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for counter in counters(evidence) {
        let mut taken = counter.taken.clone();
        taken.sort_by_key(|taken| (taken.first, taken.event()));
        let mut before: Vec<IssuedRange> = Vec::new();
        for taken in taken {
            before.retain(|other| other.end() > taken.first);
            for other in &before {
                if !counter.may_forget(other.window, taken.window)
                    || was_durable(&counter, other, &taken)
                {
                    let what =
                        format!("number {} of {} was issued twice", taken.first, counter.name);
                    let events = [other.event(), taken.event()];
                    violations.push(violation("unique_numbers", evidence, events, what));
                }
            }
            before.push(taken);
        }
    }
    violations
}

/// Returns whether a number that is in both ranges was reported as durable. The report must come after the first range
/// was received and before the second was requested.
fn was_durable(counter: &Counter<'_>, one: &IssuedRange, other: &IssuedRange) -> bool {
    let (first, second) = if one.event() < other.event() { (one, other) } else { (other, one) };
    let shared = one.first.max(other.first);
    counter.mode.is_some_and(|mode| mode != crate::history::CounterMode::Memory)
        && counter.states.iter().any(|(window, state)| {
            first.event() < window.since
                && window.until < second.window.since
                && shared <= state.durable
        })
}

#[cfg(test)]
mod tests {
    use crate::history::CounterMode::{self, Always, Group, Memory, Reserve, UnsafeInterval};
    use crate::history::{Kind, ProcessExit, Target};
    use crate::oracle::history_builder::HistoryBuilder;

    /// Builds a history in which a number is issued twice, and calls `between` to add events between the two responses.
    /// Returns whether the oracle reports a violation.
    fn repeats(mode: CounterMode, between: impl Fn(&mut HistoryBuilder)) -> bool {
        let mut story = HistoryBuilder::new();
        story.counter(mode);
        story.took(1, 10);
        between(&mut story);
        story.took(10, 1);
        !story.violation_messages("unique_numbers").is_empty()
    }

    #[test]
    fn numbers_that_come_once_are_clean() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.took(1, 10);
        story.end(ProcessExit::Power);
        story.took(11, 5);
        story.assert_clean();
    }

    #[test]
    fn a_strict_counter_repeats_nothing_whatever_happens() {
        for mode in [Always, Group, Reserve { block: 10 }] {
            for end in [ProcessExit::Stopped, ProcessExit::Process, ProcessExit::Power] {
                assert!(repeats(mode, |story| story.end(end)), "{mode:?} {end:?}");
            }
            assert!(repeats(mode, |_| ()));
            let target = Target::Counters;
            assert!(repeats(mode, |story| story.push(Kind::Corrupted { target, fault: "bit rot" })));
        }
    }

    #[test]
    fn an_unsafe_counter_repeats_after_a_crash_only() {
        assert!(!repeats(UnsafeInterval, |story| story.end(ProcessExit::Power)));
        assert!(!repeats(UnsafeInterval, |story| story.end(ProcessExit::Process)));
        assert!(repeats(UnsafeInterval, |story| story.end(ProcessExit::Stopped)));
        assert!(repeats(UnsafeInterval, |_| ()));
        let target = Target::Counters;
        let failed = Kind::CallFailed { target, fault: "failed call" };
        assert!(!repeats(UnsafeInterval, |story| story.push(failed.clone())));
    }

    #[test]
    fn what_was_said_to_be_durable_is_not_repeated_even_so() {
        for (durable, wrong) in [(9, false), (10, true)] {
            let repeated = repeats(UnsafeInterval, |story| {
                story.counter_state(UnsafeInterval, 10, durable);
                story.end(ProcessExit::Power);
            });
            assert_eq!(repeated, wrong, "{durable}");
        }
    }

    #[test]
    fn a_counter_in_memory_begins_again_with_the_process_and_not_before() {
        for end in [ProcessExit::Stopped, ProcessExit::Process, ProcessExit::Power] {
            assert!(!repeats(Memory, |story| story.end(end)));
        }
        assert!(repeats(Memory, |_| ()));
    }

    #[test]
    fn another_disk_has_other_counters() {
        assert!(!repeats(Always, |story| {
            story.wipe();
            story.create();
            story.counter(Always);
        }));
    }
}
