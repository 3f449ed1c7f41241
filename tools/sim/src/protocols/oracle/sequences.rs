//! Checks that a Kafka partition or a Redis list stores each acknowledged append exactly once and in order, and never
//! changes stored values.

use std::collections::BTreeMap;

use crate::protocols::history::{Outcome, ProtocolHistory, Scan, Sequence};

pub(super) fn check(history: &ProtocolHistory) -> Vec<String> {
    let first_violation = |(name, sequence): (&String, &Sequence)| {
        let mut complete = sequence.scans.iter().filter(|scan| scan.is_complete);
        let found = complete.find_map(|scan| content(sequence, scan).err());
        let found = found.or_else(|| divergence(sequence)).or_else(|| stale_length(sequence));
        Some(format!("{name}: {}", found?))
    };
    history.sequences.iter().filter_map(first_violation).collect()
}

fn content(sequence: &Sequence, scan: &Scan) -> Result<(), String> {
    let mut positions = BTreeMap::new();
    for (position, value) in &scan.records {
        if let Some(first) = positions.insert(*value, *position) {
            return Err(format!("{value} is stored twice, at {first} and {position}"));
        }
    }
    // The positions of each writer's acknowledged values, by value.
    let mut writers = BTreeMap::<i64, BTreeMap<i64, i64>>::new();
    for append in &sequence.appends {
        let value = append.value;
        match (append.outcome, positions.get(&value).copied()) {
            (Outcome::Acknowledged(_), None) => {
                return Err(format!("the acknowledged value {value} is lost"));
            }
            (Outcome::Acknowledged(Some(told)), Some(found)) if told != found => {
                return Err(format!(
                    "{value} was acknowledged at position {told}, but is at {found}"
                ));
            }
            (Outcome::Acknowledged(_), Some(found)) => {
                writers.entry(append.writer).or_default().insert(value, found);
            }
            (Outcome::Rejected, Some(_)) => return Err(format!("the rejected {value} is stored")),
            (Outcome::Rejected | Outcome::Unknown, _) => {}
        }
    }
    match writers.iter().find(|(_, positions)| !positions.values().is_sorted()) {
        Some((writer, _)) => Err(format!("the values of writer {writer} are out of order")),
        None => Ok(()),
    }
}

/// Checks that every scan is a prefix of the longest scan.
fn divergence(sequence: &Sequence) -> Option<String> {
    let longest = sequence.scans.iter().max_by_key(|scan| scan.records.len())?;
    let mut pairs =
        sequence.scans.iter().flat_map(|scan| scan.records.iter().zip(&longest.records));
    let (one, other) = pairs.find(|(one, other)| one != other)?;
    Some(format!("scans diverge: one reader continues with {one:?} and another with {other:?}"))
}

fn stale_length(sequence: &Sequence) -> Option<String> {
    sequence.lengths.iter().find_map(|(span, length)| {
        let mut earlier = sequence.lengths.iter().filter(|(other, _)| other.ended < span.began);
        let (_, longer) = earlier.find(|(_, other)| other > length)?;
        Some(format!("the length goes back from {longer} to {length} in {span:?}"))
    })
}
