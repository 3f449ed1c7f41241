//! A Kafka transaction's records and its offset become visible together or not at all, so each input is processed
//! exactly once.

use std::collections::BTreeSet;

use crate::protocols::history::{Outcome, ProtocolHistory};

pub(super) fn check(history: &ProtocolHistory) -> Vec<String> {
    let Some(final_input) = history.final_input else { return Vec::new() };
    let scans =
        history.sequences.values().filter_map(|it| it.scans.iter().rfind(|scan| scan.is_complete));
    let stored: BTreeSet<i64> =
        scans.flat_map(|scan| &scan.records).map(|(_, value)| *value).collect();
    let (mut violations, mut inputs) = (Vec::new(), Vec::new());
    for transaction in &history.transactions {
        let visible = transaction.values.iter().filter(|value| stored.contains(value)).count();
        let (is_absent, is_whole) = (visible == 0, visible == transaction.values.len());
        let is_valid = match transaction.outcome {
            Outcome::Acknowledged(()) => is_whole,
            Outcome::Rejected => is_absent,
            Outcome::Unknown => is_whole || is_absent,
        };
        if !is_valid {
            violations.push(format!("{visible} records of {transaction:?} are visible"));
        }
        inputs.extend((!is_absent).then_some(transaction.input));
    }
    inputs.sort_unstable();
    if !inputs.iter().copied().eq(0..final_input) {
        violations.push(format!(
            "the committed offset is {final_input}, but the processed inputs are {inputs:?}"
        ));
    }
    violations
}
