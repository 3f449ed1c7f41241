//! Checks that a counter skips no more numbers than its mode allows.
//!
//! `always` and `group` skip only numbers whose response was lost: the request got no response, or the server shut down
//! before it could respond. `reserve` also skips the rest of a reservation, at most one block, at each process exit
//! (`docs/concepts/sequencers.md`). `unsafe-interval` and `memory` may repeat numbers, so their gaps are not checked.
//! Raising a counter skips numbers on purpose. Finally, if a request is rejected for lack of disk space while the
//! counter moves to its next file, the requested numbers may be skipped.
//!
//! The oracle walks the gaps in ascending order and checks their running total, because one lost response can explain
//! only one gap. The numbers in a late response count as received, not as skipped. The check ends once a counter file
//! has been silently corrupted, because an operator then decides where the counter resumes.

use super::counters::{Counter, IssuedRange, counters};
use super::evidence::Evidence;
use super::{Violation, violation};
use crate::history::{CounterMode, Kind, Target};

/// The smallest stride. Every counter file starts at a multiple of this number.
const STRIDE_MIN: u64 = 1 << 32;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let struck = evidence
        .numbered()
        .find(|(_, entry)| matches!(entry.kind, Kind::Corrupted { target: Target::Counters, .. }));
    let struck = struck.map_or(usize::MAX, |(event, _)| event);
    // Skip this check for a cluster. Its clients cannot observe a failover, so the blocks that `reserve` skips cannot
    // be counted.
    let is_of_server = |kind: &Kind| matches!(kind, Kind::Booted { .. } | Kind::Ended { .. });
    let is_cluster = !evidence.events().iter().any(|it| is_of_server(&it.kind));
    for counter in counters(evidence) {
        let block = match counter.mode {
            Some(CounterMode::Always | CounterMode::Group) => 0,
            Some(CounterMode::Reserve { block }) if !is_cluster => block,
            _ => continue,
        };
        violations.extend(gaps(evidence, &counter, block, struck));
    }
    violations
}

fn gaps(
    evidence: &Evidence<'_>,
    counter: &Counter<'_>,
    block: u64,
    struck: usize,
) -> Option<Violation> {
    let ends: Vec<usize> = evidence.ends().into_iter().map(|(event, _)| event).collect();
    let mut taken: Vec<IssuedRange> =
        counter.taken.iter().filter(|taken| taken.event() < struck).copied().collect();
    taken.sort_by_key(|taken| taken.first);
    // `taken` omits the ranges that were requested before the corruption but reported after it. Those ranges may
    // therefore explain gaps.
    let late =
        counter.taken.iter().filter(|taken| taken.window.since < struck && struck <= taken.event());
    let late: u64 = late.map(|taken| taken.count).sum();
    // The next expected number, the total skipped so far, and the latest response event of the ranges so far.
    let (mut reached, mut skipped, mut known) = (1, 0, 0);
    // The running count of numbers that may have been skipped when the counter moved to a new file.
    let mut begun: u64 = 0;
    let mut before = None;
    for taken in taken {
        known = known.max(taken.event());
        let raised = counter.raises.iter().filter(|(asked, _)| *asked < known);
        // Numbers up to the highest target of a raise are skipped on purpose. An interrupted raise may have reached any
        // number below its target.
        let from = raised.map(|(_, value)| value + 1).max().unwrap_or(reached).max(reached);
        let gap = taken.first.saturating_sub(from);
        skipped += gap;
        let doubtful = counter.uncertain.iter().filter(|(asked, _)| *asked < known);
        let doubtful: u64 = doubtful.map(|(_, count)| count).sum::<u64>() + late;
        let lives = ends.partition_point(|end| *end < known) as u64;
        if taken.first > 1 && (taken.first - 1).is_multiple_of(STRIDE_MIN) {
            let cramped = counter.no_space.iter().filter(|(asked, _)| *asked < known);
            begun = cramped.map(|(_, count)| count).sum();
        }
        let doubtful = doubtful + begun;
        let most = doubtful.saturating_add(block.saturating_mul(lives));
        if skipped > most {
            let what = format!(
                "{} has skipped {skipped} numbers up to {}, but at most it may have skipped \
                 {most}: {lives} ends of the process, {doubtful} numbers with an unknown outcome",
                counter.name, taken.first
            );
            let events = [before, Some(taken.event())].into_iter().flatten();
            return Some(violation("number_gaps", evidence, events, what));
        }
        before = Some(taken.event());
        reached = reached.max(taken.end());
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::history::CounterMode::{Always, Group, Reserve};
    use crate::history::{CounterRequest, CounterResponse, ErrorResponse, Kind, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn a_dense_counter_that_skips_is_a_violation() {
        for mode in [Always, Group] {
            let mut story = HistoryBuilder::new();
            story.counter(mode);
            story.took(1, 10);
            story.end(ProcessExit::Power);
            story.took(11, 1);
            story.assert_clean();
            story.took(13, 1);
            story.assert_violation("number_gaps", "has skipped 1 numbers up to 13");
            story.assert_no_other_violations("number_gaps");
        }
    }

    #[test]
    fn the_first_number_is_one() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.took(2, 1);
        story.assert_violation("number_gaps", "has skipped 1");
    }

    #[test]
    fn an_answer_that_was_lost_explains_its_numbers_and_no_more() {
        for answer in [
            CounterResponse::Unknown,
            CounterResponse::Refused(ErrorResponse { code: 501, ..ErrorResponse::default() }),
        ] {
            let mut story = HistoryBuilder::new();
            story.counter(Always);
            story.counter_asked(CounterRequest::Take { count: 4 }, answer);
            story.took(5, 1);
            story.assert_clean();
            story.took(7, 1);
            story.assert_violation("number_gaps", "has skipped 5");
        }
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        let refused =
            CounterResponse::Refused(ErrorResponse { code: 500, ..ErrorResponse::default() });
        story.counter_asked(CounterRequest::Take { count: 4 }, refused);
        story.took(5, 1);
        story.assert_violation("number_gaps", "has skipped 4");
    }

    #[test]
    fn each_end_may_skip_a_block_of_a_reserve() {
        let mut story = HistoryBuilder::new();
        story.counter(Reserve { block: 10 });
        story.took(1, 5);
        story.end(ProcessExit::Process);
        story.took(16, 1);
        story.assert_clean();
        story.end(ProcessExit::Power);
        story.took(28, 1);
        story.assert_violation("number_gaps", "may have skipped 20: 2 ends");
    }

    #[test]
    fn an_end_that_comes_later_does_not_explain_a_gap() {
        let mut story = HistoryBuilder::new();
        story.counter(Reserve { block: 10 });
        story.took(2, 1);
        story.end(ProcessExit::Process);
        story.assert_violation("number_gaps", "0 ends");
    }

    #[test]
    fn numbers_below_a_raise_are_skipped_on_purpose() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.took(1, 5);
        story.counter_asked(CounterRequest::Raise { value: 100 }, CounterResponse::Unknown);
        story.took(6, 1);
        story.took(101, 1);
        story.assert_clean();
        story.took(103, 1);
        story.assert_violation("number_gaps", "has skipped 1");
    }

    #[test]
    fn a_raise_that_was_cut_off_may_have_come_part_of_the_way() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.took(1, 5);
        story.counter_asked(CounterRequest::Raise { value: 100 }, CounterResponse::Unknown);
        story.end(ProcessExit::Power);
        story.took(65, 1);
        story.assert_clean();
    }

    #[test]
    fn a_file_that_could_not_be_begun_skips_what_was_asked_of_it_and_only_there() {
        let end = 1 << 43;
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.counter_asked(CounterRequest::Raise { value: end - 10 }, CounterResponse::Unknown);
        story.took(end - 9, 1);
        let refused =
            CounterResponse::Refused(ErrorResponse { code: 600, ..ErrorResponse::default() });
        story.counter_asked(CounterRequest::Take { count: 20 }, refused);
        let mut elsewhere = story.clone();
        story.took(end + 1, 1);
        story.took(end + 2, 1);
        story.assert_clean();
        elsewhere.took(end - 7, 1);
        elsewhere.assert_violation("number_gaps", "has skipped 1 numbers");
    }

    #[test]
    fn an_answer_that_comes_after_damage_still_explains_its_numbers() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        let (request, name) = (100, "counter".to_owned());
        story.push(Kind::CounterRequested {
            request,
            name,
            ask: CounterRequest::Take { count: 3 },
        });
        story.took(4, 1);
        story.corrupt_counters();
        let answer = CounterResponse::Issued { first: 1, count: 3 };
        story.push(Kind::CounterResponded { request, answer });
        story.assert_clean();
    }

    #[test]
    fn nothing_is_asked_once_files_were_damaged() {
        let mut story = HistoryBuilder::new();
        story.counter(Always);
        story.corrupt_counters();
        story.took(50, 1);
        story.assert_clean();
    }
}
