//! Checks that committed offsets and Redis strings are linearizable.
//!
//! Because values are unique, linearizability can be decided without a search (Gibbons and Korach, "Testing Shared
//! Memories", 1997). A write and the reads that return its value form a set. In any valid order, the operations of such
//! a set are adjacent. Two sets therefore violate linearizability if each has an operation that precedes an operation
//! of the other.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocols::history::{Outcome, ProtocolHistory, Register};

/// The time bounds of a write and of the reads that return its value.
#[derive(Clone, Copy, Debug)]
struct Cluster {
    write_began: Duration,
    first_end: Duration,
    last_start: Duration,
}

pub(super) fn check(history: &ProtocolHistory) -> Vec<String> {
    let violation = |(name, register)| Some(format!("{name}: {}", linearize(register).err()?));
    history.registers.iter().filter_map(violation).collect()
}

fn linearize(register: &Register) -> Result<(), String> {
    let cluster = |began, first_end| Cluster { write_began: began, first_end, last_start: began };
    let mut clusters = BTreeMap::from([(None, cluster(Duration::ZERO, Duration::ZERO))]);
    for (span, value, outcome) in &register.writes {
        let ended = match outcome {
            Outcome::Acknowledged(()) => span.ended,
            Outcome::Unknown => Duration::MAX,
            Outcome::Rejected => continue,
        };
        clusters.insert(Some(*value), cluster(span.began, ended));
    }
    for (span, value) in &register.reads {
        let Some(cluster) = clusters.get_mut(value).filter(|it| it.write_began <= span.ended)
        else {
            return Err(format!(
                "a read in {span:?} returns {value:?}, which was rejected or not written"
            ));
        };
        cluster.first_end = cluster.first_end.min(span.ended);
        cluster.last_start = cluster.last_start.max(span.began);
    }
    let precedes = |one: &Cluster, other: &Cluster| one.first_end < other.last_start;
    for (value, one) in &clusters {
        let mut others = clusters.range(..*value);
        if let Some((earlier, other)) =
            others.find(|(_, other)| precedes(one, other) && precedes(other, one))
        {
            return Err(format!(
                "{earlier:?} is seen both before and after {value:?}: {other:?}, {one:?}"
            ));
        }
    }
    Ok(())
}
