//! Checks that a counter's numbers increase in real-time order: a request sent after a response receives higher
//! numbers.
//!
//! One core owns a counter and issues its numbers in order. The property therefore holds across all clients,
//! connections and cores. It also holds across restarts, as long as the mode persists the counter (see `counters`).
//!
//! The check is exact for all numbers that clients received.

use super::counters::counters;
use super::evidence::Evidence;
use super::{Violation, violation};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for counter in counters(evidence) {
        let mut asked = counter.taken.clone();
        asked.sort_by_key(|taken| taken.window.since);
        let mut answered = counter.taken.iter().peekable();
        // The highest end of any range issued since the counter's last possible state loss, and the window of that
        // range.
        let mut highest = None;
        for taken in asked {
            while let Some(told) = answered.next_if(|told| told.event() < taken.window.since) {
                if highest.is_none_or(|(end, _)| end < told.end()) {
                    highest = Some((told.end(), told.window));
                }
            }
            if highest.is_some_and(|(_, window)| counter.may_forget(window, taken.window)) {
                // Only the ranges issued after the possible state loss count. They are few, so a scan is cheap.
                let since =
                    counter.interruptions.iter().rfind(|lapse| **lapse < taken.window.until);
                let since = since.copied().unwrap_or(0);
                let still = counter
                    .taken
                    .iter()
                    .filter(|told| told.window.since > since && told.event() < taken.window.since);
                highest = still.map(|told| (told.end(), told.window)).max_by_key(|told| told.0);
            }
            if let Some((end, window)) = highest.filter(|(end, _)| *end > taken.first) {
                let what = format!(
                    "number {} of {} was issued to a request sent after {} was answered",
                    taken.first,
                    counter.name,
                    end - 1
                );
                let events = [window.until, taken.event()];
                violations.push(violation("number_order", evidence, events, what));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use crate::history::CounterMode::{Always, Memory, Reserve, UnsafeInterval};
    use crate::history::{CounterRequest, CounterResponse, Kind, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn numbers_that_rise_are_clean() {
        let mut story = HistoryBuilder::new();
        story.counter(Reserve { block: 10 });
        story.took(1, 3);
        story.took(4, 3);
        story.end(ProcessExit::Power);
        story.took(11, 3);
        story.assert_clean();
    }

    #[test]
    fn a_lower_number_after_a_higher_one_was_answered_is_a_violation() {
        for end in [None, Some(ProcessExit::Power)] {
            let mut story = HistoryBuilder::new();
            story.counter(Reserve { block: 1_000 });
            story.end(ProcessExit::Process);
            story.took(100, 3);
            if let Some(end) = end {
                story.end(end);
            }
            story.took(50, 3);
            story.assert_violation(
                "number_order",
                "50 of counter was issued to a request sent after 102",
            );
            story.assert_no_other_violations("number_order");
        }
    }

    #[test]
    fn who_asks_at_once_may_get_numbers_in_any_order() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        let ask = CounterRequest::Take { count: 1 };
        let name = || "counter".to_owned();
        story.push(Kind::CounterRequested { request: 100, name: name(), ask });
        story.push(Kind::CounterRequested { request: 101, name: name(), ask });
        let answer = |first| CounterResponse::Issued { first, count: 1 };
        story.push(Kind::CounterResponded { request: 101, answer: answer(2) });
        story.push(Kind::CounterResponded { request: 100, answer: answer(1) });
        story.assert_clean();
    }

    #[test]
    fn a_counter_that_forgets_begins_again_and_rises_from_there() {
        for (mode, end) in [(Memory, ProcessExit::Stopped), (UnsafeInterval, ProcessExit::Power)] {
            let mut story = HistoryBuilder::new();
            story.counter(mode);
            story.took(100, 1);
            story.end(end);
            story.took(1, 1);
            story.took(2, 1);
            story.assert_clean();
            story.took(2, 1);
            story.assert_violation("number_order", "after 2 was answered");
        }
    }
}
