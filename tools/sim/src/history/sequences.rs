//! History types for sequencer requests and responses: Scarab ids and counter numbers.

use std::collections::BTreeMap;

use super::{ErrorResponse, History, Kind, Mark};

/// The consecutive Scarab ids of records that a reader received from one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdRun {
    /// The offset of the first record.
    pub offset: u64,
    /// The number of records.
    pub len: u64,
    /// The Scarab id of the first record, or 0 if it has none. The ids of the following records have consecutive ticks.
    pub id: u64,
}

/// A run of ids that the id service issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IssuedIds {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The slot of the ids.
    pub slot: u16,
    /// The tick of the first id.
    pub first: u64,
    /// The number of ticks.
    pub count: u64,
}

/// The durability mode of a counter, which determines what it persists before it issues a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CounterMode {
    /// The counter durably reserves numbers in blocks.
    Reserve {
        /// The count of numbers in one reservation.
        block: u64,
    },
    /// The counter syncs once for each request.
    Always,
    /// The counter syncs once for all waiting requests.
    Group,
    /// The counter periodically syncs the numbers that it has already issued.
    UnsafeInterval,
    /// The counter persists nothing.
    Memory,
}

impl CounterMode {
    /// Returns whether the mode guarantees that no number is issued twice, even after a failure.
    #[must_use]
    pub const fn is_strict(self) -> bool {
        matches!(self, Self::Reserve { .. } | Self::Always | Self::Group)
    }
}

/// A request to a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterRequest {
    /// Creates the counter.
    Create {
        /// The durability mode of the new counter.
        mode: CounterMode,
    },
    /// Allocates consecutive numbers.
    Take {
        /// The count of numbers.
        count: u64,
    },
    /// Makes the counter continue above a value.
    Raise {
        /// The value that all later numbers must exceed.
        value: u64,
    },
    /// Returns the counter's state.
    Describe,
}

/// The state of a counter, as the server reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterState {
    /// The counter's durability mode.
    pub mode: CounterMode,
    /// The last number that was issued.
    pub last: u64,
    /// Numbers up to this value are never issued twice, even after a failure.
    pub durable: u64,
}

/// The outcome of a counter request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterResponse {
    /// The counter issued a range of numbers.
    Issued {
        /// The first number of the range.
        first: u64,
        /// The count of numbers.
        count: u64,
    },
    /// The counter's state, which is the response to all other requests.
    State(CounterState),
    /// The counter's file was rolled back. The counter issues no numbers until an operator raises the counter.
    Regressed,
    /// The counter exists, but cannot issue numbers for some other reason.
    Unavailable,
    /// The request was rejected and consumed no numbers.
    Refused(ErrorResponse),
    /// The request may have consumed numbers, or may still do so.
    Unknown,
}

impl History {
    /// Returns the highest number that any client may have received from `counter`, according to the history. If the
    /// counter's state is lost, it must resume above this number.
    #[must_use]
    pub fn highest_number(&self, counter: &str) -> u64 {
        let (mut highest, mut doubtful) = (0_u64, 0_u64);
        let mut asked: BTreeMap<u64, u64> = BTreeMap::new();
        for event in self.events() {
            match &event.kind {
                Kind::CounterRequested { request, name, ask } if name == counter => {
                    let count = match ask {
                        CounterRequest::Take { count } => *count,
                        CounterRequest::Raise { value } => {
                            highest = highest.max(*value);
                            0
                        }
                        CounterRequest::Create { .. } | CounterRequest::Describe => 0,
                    };
                    doubtful = doubtful.saturating_add(count);
                    asked.insert(*request, count);
                }
                Kind::CounterResponded { request, answer } => {
                    let Some(count) = asked.remove(request) else { continue };
                    match answer {
                        CounterResponse::Issued { first, count } => {
                            highest = highest.max(first.saturating_add(count - 1));
                        }
                        CounterResponse::State(state) => highest = highest.max(state.last),
                        CounterResponse::Unknown => continue,
                        CounterResponse::Regressed
                        | CounterResponse::Unavailable
                        | CounterResponse::Refused(_) => {}
                    }
                    doubtful -= count;
                }
                Kind::CountersSeen { counters, .. } => {
                    let seen = counters.iter().filter(|(name, _)| name == counter);
                    let lasts = seen.filter_map(|(_, state)| state.map(|state| state.last));
                    highest = lasts.fold(highest, u64::max);
                }
                _ => {}
            }
        }
        highest.saturating_add(doubtful)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_number_is_of_everything_that_was_said_and_may_have_been() {
        let mut history = History::new();
        let mut tell = |kind| history.push(1, 1, kind);
        let asked = |request, name: &str, ask| {
            let name = name.to_owned();
            Kind::CounterRequested { request, name, ask }
        };
        let answered = |request, answer| Kind::CounterResponded { request, answer };
        let state = CounterState { mode: CounterMode::Always, last: 30, durable: 99 };
        tell(asked(1, "a", CounterRequest::Take { count: 5 }));
        tell(answered(1, CounterResponse::Issued { first: 6, count: 5 }));
        tell(asked(2, "a", CounterRequest::Take { count: 7 }));
        tell(answered(2, CounterResponse::Unknown));
        tell(asked(3, "a", CounterRequest::Take { count: 11 }));
        tell(answered(3, CounterResponse::Regressed));
        tell(asked(4, "b", CounterRequest::Take { count: 1_000 }));
        assert_eq!(history.highest_number("a"), 10 + 7);
        let counters = vec![("a".to_owned(), Some(state)), ("b".to_owned(), None)];
        history.push(1, 1, Kind::CountersSeen { begun: Mark(0), counters });
        assert_eq!(history.highest_number("a"), 30 + 7);
        history.push(1, 1, asked(5, "a", CounterRequest::Raise { value: 50 }));
        assert_eq!(history.highest_number("a"), 50 + 7);
        assert_eq!(history.highest_number("b"), 1_000);
    }
}
