//! Checks that no task panics.
//!
//! Failures that can occur are returned as errors, and assertions cover only impossible states. Peers, disks, clocks
//! and users must never trigger an assertion. A panic is therefore always a bug in the code that panicked, whatever
//! fault was injected.

use super::evidence::Evidence;
use super::{Violation, violation};
use crate::history::Kind;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let panics = evidence.numbered().filter_map(|(event, entry)| match &entry.kind {
        Kind::Panicked { message } => Some((event, message)),
        _ => None,
    });
    panics
        .map(|(event, message)| {
            violation("panics", evidence, [event], format!("panicked: {message}"))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::history::Kind;
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn a_panic_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.assert_clean();
        story.push(Kind::Panicked { message: "index out of bounds".to_owned() });
        story.assert_violation("panics", "index out of bounds");
    }
}
