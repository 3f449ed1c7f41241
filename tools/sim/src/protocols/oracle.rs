//! The properties that the observations of Kafka and Redis clients must satisfy.
//!
//! Each property is a function from the history to descriptions of its violations.

mod assignments;
mod logins;
mod registers;
mod sequences;
#[cfg(test)]
mod tests;
mod transactions;

use super::history::ProtocolHistory;
use crate::oracle::Violation;

type Property = fn(&ProtocolHistory) -> Vec<String>;

const ALL: [(&str, Property); 5] = [
    ("sequences", sequences::check),
    ("transactions", transactions::check),
    ("registers", registers::check),
    ("assignments", assignments::check),
    ("logins", logins::check),
];

/// Returns the violations of all properties. The list starts with the responses that the clients themselves found to be
/// invalid.
pub(super) fn check(history: &ProtocolHistory) -> Vec<Violation> {
    let found = ALL.into_iter().flat_map(|(oracle, check)| {
        let violation =
            move |what| Violation { oracle, server: 0, at: 0, what, events: Vec::new() };
        check(history).into_iter().map(violation)
    });
    history.wrong_responses.iter().cloned().chain(found).collect()
}
