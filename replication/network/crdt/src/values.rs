//! The state-based conflict-free replicated data types (CRDTs): a counter, a set and a register.
//!
//! Merging is commutative, associative and idempotent, so replicas that have seen the same states are equal, whatever the
//! order and however often they have seen them. See Shapiro et al., "Conflict-free Replicated Data Types" (2011).

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A number for each writer. A *writer* is a name under which updates happen one after another.
type Clock = BTreeMap<String, u64>;

/// A value that several clusters can update without coordination.
pub trait Crdt: Clone + Default + PartialEq + Serialize + DeserializeOwned {
    /// The name of the type. Each type has its own keys.
    const KIND: &str;

    /// Adds the updates that `other` contains.
    fn merge(&mut self, other: Self);

    /// Returns the value that users see, as JSON text.
    fn to_json(&self) -> String;
}

/// The error of an update that would exceed a 64-bit number. The value is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow;

/// A counter that keeps all concurrent increments and decrements (PN-counter).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Counter {
    increments: Clock,
    decrements: Clock,
}

/// A set of strings in which an addition wins over a concurrent removal. Removed elements take no space; see Bieniusa et
/// al., "An Optimized Conflict-free Replicated Set" (2012).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    /// The number of additions seen from each writer.
    seen: Clock,
    /// The additions that no removal has observed, for each element.
    elements: BTreeMap<String, Clock>,
}

/// A last-writer-wins register. The order of the fields defines which write wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Register {
    time_us: u64,
    writer: String,
    value: Option<String>,
}

impl fmt::Display for Overflow {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the update would exceed the range of a 64-bit number")
    }
}

impl std::error::Error for Overflow {}

impl Counter {
    /// Adds `amount`, which may be negative.
    ///
    /// # Errors
    /// Fails if the writer's increments, or its decrements, would reach 2^64 in total.
    pub fn add(&mut self, writer: &str, amount: i64) -> Result<(), Overflow> {
        let totals = if amount < 0 { &mut self.decrements } else { &mut self.increments };
        advance(totals, writer, amount.unsigned_abs()).map(drop)
    }

    /// Returns the sum of all amounts.
    #[must_use]
    pub fn value(&self) -> i128 {
        let sum = |totals: &Clock| totals.values().copied().map(i128::from).sum::<i128>();
        sum(&self.increments) - sum(&self.decrements)
    }
}

impl Crdt for Counter {
    const KIND: &str = "counter";

    fn merge(&mut self, other: Self) {
        join(&mut self.increments, other.increments);
        join(&mut self.decrements, other.decrements);
    }

    fn to_json(&self) -> String {
        self.value().to_string()
    }
}

impl Set {
    /// Adds an element.
    ///
    /// # Errors
    /// Fails if the writer has made 2^64 additions.
    pub fn add(&mut self, writer: &str, element: &str) -> Result<(), Overflow> {
        let number = advance(&mut self.seen, writer, 1)?;
        self.elements.insert(element.to_owned(), Clock::from([(writer.to_owned(), number)]));
        Ok(())
    }

    /// Removes an element. An addition that this set has not seen restores the element when it is merged.
    pub fn remove(&mut self, element: &str) {
        self.elements.remove(element);
    }

    /// Returns the elements in byte order.
    pub fn elements(&self) -> impl Iterator<Item = &str> {
        self.elements.keys().map(String::as_str)
    }
}

impl Crdt for Set {
    const KIND: &str = "set";

    fn merge(&mut self, mut other: Self) {
        // An addition that the other side has seen but no longer has was removed or replaced there.
        let is_new = |seen: &Clock, writer: &str, number: &u64| seen.get(writer) < Some(number);
        for (element, additions) in &mut self.elements {
            let theirs = other.elements.get(element);
            additions.retain(|writer, number| {
                is_new(&other.seen, writer, number)
                    || theirs.is_some_and(|it| it.get(writer) == Some(number))
            });
        }
        for (element, mut additions) in std::mem::take(&mut other.elements) {
            additions.retain(|writer, number| is_new(&self.seen, writer, number));
            join(self.elements.entry(element).or_default(), additions);
        }
        self.elements.retain(|_, additions| !additions.is_empty());
        join(&mut self.seen, other.seen);
    }

    fn to_json(&self) -> String {
        self.elements().collect::<serde_json::Value>().to_string()
    }
}

impl Register {
    /// Replaces the value, or deletes it. The write wins over every write that this register has seen, even if `now_us` is
    /// earlier, so a writer with a fast clock cannot block the others.
    ///
    /// # Errors
    /// Fails if an earlier write has the largest possible time.
    pub fn write(
        &mut self,
        writer: &str,
        now_us: u64,
        value: Option<&str>,
    ) -> Result<(), Overflow> {
        let time_us = self.time_us.checked_add(1).ok_or(Overflow)?.max(now_us);
        *self = Self { time_us, writer: writer.to_owned(), value: value.map(str::to_owned) };
        Ok(())
    }

    /// Returns the value, or `None` if it was deleted or never written.
    #[must_use]
    pub fn value(&self) -> Option<&str> {
        self.value.as_deref()
    }
}

impl Crdt for Register {
    const KIND: &str = "register";

    fn merge(&mut self, other: Self) {
        if other > *self {
            *self = other;
        }
    }

    fn to_json(&self) -> String {
        serde_json::Value::from(self.value()).to_string()
    }
}

fn advance(clock: &mut Clock, writer: &str, amount: u64) -> Result<u64, Overflow> {
    let next = clock.get(writer).unwrap_or(&0).checked_add(amount).ok_or(Overflow)?;
    clock.insert(writer.to_owned(), next);
    Ok(next)
}

fn join(clock: &mut Clock, other: Clock) {
    for (writer, number) in other {
        let known = clock.entry(writer).or_default();
        *known = number.max(*known);
    }
}

#[cfg(test)]
mod tests;
