//! Collects the counter events of a history for the counter oracles. This module is not an oracle itself.
//!
//! A counter is identified by its name within one disk lifetime. Its mode is fixed at creation and determines which
//! process exits its state survives (`docs/concepts/sequencers.md`). In the strict modes, the state survives every
//! exit. With `unsafe-interval`, it survives only a clean shutdown (decision 9). With `memory`, it survives no exit.
//! With `unsafe-interval`, state may also be lost after a failed operation on the counter files, because the failure
//! keeps the background sync from making the numbers durable.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Window};
use crate::history::{
    CounterMode, CounterRequest, CounterResponse, CounterState, ErrorResponse, Kind, ProcessExit,
    Target,
};

/// The error code for a counter that does not exist.
const UNKNOWN_COUNTER: u16 = 310;
/// The error code for a server that is shutting down.
const SHUTTING_DOWN: u16 = 501;
/// The error code for a full disk or a file that is too large.
const NO_SPACE: u16 = 600;

/// A range of numbers that a counter issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IssuedRange {
    pub(super) first: u64,
    pub(super) count: u64,
    pub(super) window: Window,
}

impl IssuedRange {
    /// Returns the number after the last one in the range.
    pub(super) const fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }

    /// Returns the event of the response that reported the range.
    pub(super) const fn event(&self) -> usize {
        self.window.until
    }
}

/// The observations of one counter within one disk lifetime.
#[derive(Debug, Default)]
pub(super) struct Counter<'h> {
    pub(super) lifetime: usize,
    pub(super) name: &'h str,
    pub(super) mode: Option<CounterMode>,
    /// The issued ranges, in the order of their responses.
    pub(super) taken: Vec<IssuedRange>,
    /// The requests that may have consumed numbers without returning them: the request event and the count.
    pub(super) uncertain: Vec<(usize, u64)>,
    /// The requests that were rejected for lack of disk space: the request event and the count.
    pub(super) no_space: Vec<(usize, u64)>,
    /// The requests to raise the counter: the request event and the value.
    pub(super) raises: Vec<(usize, u64)>,
    /// The requests to create the counter: the request event and the mode.
    pub(super) creations: Vec<(usize, CounterMode)>,
    /// The windows of the responses that reported the counter as unknown.
    pub(super) unknown: Vec<Window>,
    /// The events of the `CounterBehind` responses.
    pub(super) behind: Vec<usize>,
    /// The reported states, in the order of their responses.
    pub(super) states: Vec<(Window, CounterState)>,
    /// The events (process exits and failed file operations) after which the counter may have forgotten issued numbers.
    pub(super) interruptions: Vec<usize>,
}

impl Counter<'_> {
    /// Returns whether the counter may have lost state between the two windows.
    pub(super) fn may_forget(&self, one: Window, other: Window) -> bool {
        let between = one.since.min(other.since)..one.until.max(other.until);
        self.interruptions.iter().any(|lapse| between.contains(lapse))
    }
}

/// A counter request that has no response yet.
struct PendingCounterRequest<'h> {
    requested_at: usize,
    name: &'h str,
    request: CounterRequest,
}

/// Returns all counters, ordered by disk lifetime and name.
pub(super) fn counters<'h>(evidence: &Evidence<'h>) -> Vec<Counter<'h>> {
    let mut counters: BTreeMap<(usize, &'h str), Counter<'h>> = BTreeMap::new();
    let mut open: BTreeMap<u64, PendingCounterRequest<'h>> = BTreeMap::new();
    let last = evidence.events().len();
    for (event, entry) in evidence.numbered() {
        match &entry.kind {
            Kind::CounterRequested { request, name, ask } => {
                open.insert(
                    *request,
                    PendingCounterRequest { requested_at: event, name, request: *ask },
                );
                // The request may be executed at any time before its response. This loop has not reached the response
                // yet, so add the request to every remaining disk lifetime.
                for life in evidence.lives_of(Window { since: event, until: last }) {
                    let counter = entry_of(&mut counters, life, name);
                    match ask {
                        CounterRequest::Raise { value } => counter.raises.push((event, *value)),
                        CounterRequest::Create { mode } => counter.creations.push((event, *mode)),
                        CounterRequest::Take { .. } | CounterRequest::Describe => {}
                    }
                }
            }
            Kind::CounterResponded { request, answer } => {
                let Some(question) = open.remove(request) else { continue };
                note(evidence, &mut counters, &question, Some((event, *answer)));
            }
            Kind::CountersSeen { begun, counters: seen } => {
                let window = Window { since: begun.0, until: event };
                let Some(life) = evidence.life_of(window) else { continue };
                for (name, state) in seen {
                    if let Some(state) = state {
                        entry_of(&mut counters, life, name).states.push((window, *state));
                    }
                }
            }
            _ => {}
        }
    }
    for question in open.into_values() {
        note(evidence, &mut counters, &question, None);
    }
    for ((life, _), counter) in &mut counters {
        settle(evidence, *life, counter);
    }
    counters.into_values().collect()
}

fn entry_of<'a, 'h>(
    counters: &'a mut BTreeMap<(usize, &'h str), Counter<'h>>,
    lifetime: usize,
    name: &'h str,
) -> &'a mut Counter<'h> {
    counters.entry((lifetime, name)).or_insert_with(|| Counter {
        lifetime,
        name,
        ..Counter::default()
    })
}

/// Records the outcome of a request. `answer` is `None` if the request has no response.
fn note<'h>(
    evidence: &Evidence<'h>,
    counters: &mut BTreeMap<(usize, &'h str), Counter<'h>>,
    question: &PendingCounterRequest<'h>,
    answer: Option<(usize, CounterResponse)>,
) {
    let PendingCounterRequest { requested_at, name, request } = *question;
    let until = answer.map_or(evidence.events().len(), |(event, _)| event);
    let window = Window { since: requested_at, until };
    let count = if let CounterRequest::Take { count } = request { count } else { 0 };
    let skips = match answer.map(|(_, answer)| answer) {
        Some(CounterResponse::Refused(ErrorResponse { code, .. })) => code == SHUTTING_DOWN,
        Some(CounterResponse::Unknown) | None => true,
        Some(CounterResponse::Issued { .. }) => evidence.life_of(window).is_none(),
        Some(_) => false,
    };
    if let Some((_, CounterResponse::Refused(ErrorResponse { code: NO_SPACE, .. }))) = answer {
        for life in evidence.lives_of(window) {
            entry_of(counters, life, name).no_space.push((requested_at, count));
        }
    }
    if skips && count > 0 {
        for life in evidence.lives_of(window) {
            entry_of(counters, life, name).uncertain.push((requested_at, count));
        }
    }
    let Some(life) = evidence.life_of(window) else { return };
    let counter = entry_of(counters, life, name);
    match answer {
        Some((_, CounterResponse::Issued { first, count })) => {
            counter.taken.push(IssuedRange { first, count, window });
        }
        Some((_, CounterResponse::State(state))) => counter.states.push((window, state)),
        Some((event, CounterResponse::Regressed)) => counter.behind.push(event),
        Some((_, CounterResponse::Refused(ErrorResponse { code: UNKNOWN_COUNTER, .. }))) => {
            counter.unknown.push(window);
        }
        _ => {}
    }
}

/// Sorts a counter's observations, and derives its mode and the events at which it may have lost state.
fn settle(evidence: &Evidence<'_>, life: usize, counter: &mut Counter<'_>) {
    counter.taken.sort_by_key(IssuedRange::event);
    counter.states.sort_by_key(|(window, _)| window.until);
    counter.mode = counter.states.first().map(|(_, state)| state.mode);
    let mode = counter.mode;
    counter.interruptions = evidence
        .of_life(life)
        .filter(|(_, entry)| match (&entry.kind, mode) {
            (_, Some(mode)) if mode.is_strict() => false,
            (Kind::Ended { .. }, Some(CounterMode::Memory) | None) => true,
            (Kind::Ended { end, .. }, _) => *end != ProcessExit::Stopped,
            (Kind::CallFailed { target, .. }, _) => *target == Target::Counters,
            _ => false,
        })
        .map(|(event, _)| event)
        .collect();
}
