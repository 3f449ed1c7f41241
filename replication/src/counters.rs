//! Counter reservations, which are part of the global Raft group's replicated state.
//!
//! The leader of the global Raft group issues numbers from memory. It first reserves them in this state, starting at
//! the end of the last reservation that it has seen:
//!
//! ```text
//!   issued, skipped, or of the node that reserved them   | of no node yet
//!   0 .................................................. | value ..........
//! ```
//!
//! A deposed leader that has not yet learned of its successor can keep issuing the numbers that it had reserved. It
//! cannot reserve more, because its next reservation no longer starts at the counter's current value. No number is
//! therefore issued twice, regardless of clocks, pauses and elections.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_seq::obelisk::Mode;

use crate::limits::COUNTERS_MAX;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, decode, encode, encode_fields, encode_variants, read_tag};

/// The replicated state of one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterReservation {
    /// The mode in which the counter's numbers are issued.
    pub mode: Mode,
    /// The first number that no node has reserved yet.
    pub value: u64,
    /// True if numbers above `value` may already have been issued, for example before the cluster was formed. Nothing
    /// can be reserved until an operator raises the counter.
    pub is_behind: bool,
}

/// A command that changes [`Counters`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates counters. Existing counters are unchanged.
    Create {
        /// The counters by name.
        counters: BTreeMap<String, CounterReservation>,
    },
    /// Reserves the numbers from `from` to `to`, if `from` is the counter's current value. If `to` is below `from`, the
    /// command instead releases the unused rest of a reservation. The node then guarantees that it has not issued, and
    /// will not issue, any number at or above `to`. This command must be proposed only once.
    Reserve {
        /// The name of the counter.
        name: String,
        /// The counter's value as the proposing node last saw it.
        from: u64,
        /// The counter's new value.
        to: u64,
    },
    /// Raises a counter. The operator guarantees that no number at or above `to` was issued.
    Raise {
        /// The name of the counter.
        name: String,
        /// The minimum new value of the counter.
        to: u64,
    },
}

/// The result of applying a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied.
    Done,
    /// The command would exceed [`COUNTERS_MAX`] counters. The state is unchanged.
    TooMany,
    /// The counter has changed since the proposing node read it. The state is unchanged.
    Superseded,
}

/// The state machine of all counters. Nodes that have applied the same commands have the same state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    counters: BTreeMap<String, CounterReservation>,
}

encode_fields!(CounterReservation { mode, value, is_behind });
encode_fields!(Counters { counters });
encode_variants!(Command {
    1 => Create { counters },
    2 => Reserve { name, from, to },
    3 => Raise { name, to }
});

impl Encoded for Mode {
    fn put(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Always => bytes.push(1),
            Self::Group => bytes.push(2),
            Self::Reserve { block, low_water } => {
                bytes.push(3);
                block.put(bytes);
                low_water.put(bytes);
            }
            Self::UnsafeInterval { interval } => {
                bytes.push(4);
                u32::try_from(interval.as_millis())
                    .expect("the interval is at most a minute")
                    .put(bytes);
            }
            Self::Memory => bytes.push(5),
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let mode = match read_tag(bytes)? {
            1 => Self::Always,
            2 => Self::Group,
            3 => Self::Reserve { block: u64::read(bytes)?, low_water: u64::read(bytes)? },
            4 => {
                let interval_ms = u32::read(bytes)?;
                Self::UnsafeInterval { interval: Duration::from_millis(interval_ms.into()) }
            }
            5 => Self::Memory,
            _ => return Err(Malformed::Field("the mode of a counter")),
        };
        if mode.is_valid() { Ok(mode) } else { Err(Malformed::Field("the mode of a counter")) }
    }
}

impl Command {
    /// Encodes the command as a proposal for the global Raft group.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Counters {
    /// Blocks every counter until an operator raises it, because reservations may have been lost.
    pub fn mark_behind(&mut self) {
        for reserved in self.counters.values_mut() {
            reserved.is_behind = true;
        }
    }

    /// Applies a command.
    ///
    /// # Errors
    /// Fails if the bytes are not a command that this release supports. The state is then unchanged, and this node must
    /// stop, because the other nodes have applied the command.
    pub fn apply(&mut self, command: &[u8]) -> Result<Outcome, Malformed> {
        match decode(command)? {
            Command::Create { counters } => {
                let is_new = |name: &&String| !self.counters.contains_key(*name);
                if self.counters.len() + counters.keys().filter(is_new).count() > COUNTERS_MAX {
                    return Ok(Outcome::TooMany);
                }
                for (name, reserved) in counters {
                    self.counters.entry(name).or_insert(reserved);
                }
            }
            Command::Reserve { name, from, to } => {
                let counter = self.counters.get_mut(&name);
                let Some(counter) = counter.filter(|it| it.value == from && !it.is_behind) else {
                    return Ok(Outcome::Superseded);
                };
                counter.value = to;
            }
            Command::Raise { name, to } => {
                if let Some(counter) = self.counters.get_mut(&name) {
                    counter.value = counter.value.max(to);
                    counter.is_behind = false;
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns the state of the counter `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<CounterReservation> {
        self.counters.get(name).copied()
    }

    /// Returns the names of all counters, in sorted order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.counters.keys().map(String::as_str)
    }

    /// Encodes the whole state for a snapshot.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the state from a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are not a snapshot that this release supports.
    pub fn restore(state: &[u8]) -> Result<Self, Malformed> {
        decode(state)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use quickcheck::{Arbitrary, Gen, quickcheck};

    use super::*;

    fn create(name: &str, reserved: CounterReservation) -> Command {
        Command::Create { counters: [(name.to_owned(), reserved)].into() }
    }

    fn reserve(from: u64, to: u64) -> Command {
        Command::Reserve { name: "a".into(), from, to }
    }

    fn apply(counters: &mut Counters, command: &Command) -> Outcome {
        counters.apply(&command.encode()).unwrap()
    }

    const NEW: CounterReservation =
        CounterReservation { mode: Mode::Always, value: 0, is_behind: false };

    #[test]
    fn a_former_leader_reserves_nothing() {
        let mut counters = Counters::default();
        assert_eq!(apply(&mut counters, &create("a", NEW)), Outcome::Done);
        assert_eq!(apply(&mut counters, &reserve(0, 10)), Outcome::Done);
        assert_eq!(apply(&mut counters, &reserve(0, 5)), Outcome::Superseded);
        assert_eq!(apply(&mut counters, &reserve(10, 7)), Outcome::Done, "the rest comes back");
        assert_eq!(apply(&mut counters, &reserve(10, 20)), Outcome::Superseded);
        let mode = Mode::Group;
        assert_eq!(
            apply(&mut counters, &create("a", CounterReservation { mode, ..NEW })),
            Outcome::Done
        );
        assert_eq!(counters.get("a"), Some(CounterReservation { value: 7, ..NEW }), "it was there");
    }

    #[test]
    fn a_counter_that_came_back_shorter_waits_for_an_operator() {
        let mut counters = Counters::default();
        apply(&mut counters, &create("a", CounterReservation { value: 7, is_behind: true, ..NEW }));
        assert_eq!(apply(&mut counters, &reserve(7, 10)), Outcome::Superseded);
        apply(&mut counters, &Command::Raise { name: "a".into(), to: 5 });
        assert_eq!(apply(&mut counters, &reserve(7, 10)), Outcome::Done);
    }

    #[test]
    fn there_is_a_most_of_counters() {
        let mut counters = Counters::default();
        let all = (0..COUNTERS_MAX).map(|number| (number.to_string(), NEW)).collect();
        assert_eq!(apply(&mut counters, &Command::Create { counters: all }), Outcome::Done);
        assert_eq!(apply(&mut counters, &create("0", NEW)), Outcome::Done);
        assert_eq!(apply(&mut counters, &create("a", NEW)), Outcome::TooMany);
        assert_eq!(counters.names().len(), COUNTERS_MAX);
    }

    #[test]
    fn what_is_stored_keeps_its_bytes() {
        let modes = [
            Mode::Always,
            Mode::Group,
            Mode::Reserve { block: 8, low_water: 4 },
            Mode::UnsafeInterval { interval: Duration::from_millis(250) },
            Mode::Memory,
        ];
        let mut counters = Counters::default();
        for (name, mode) in ["a", "b", "c", "d", "e"].into_iter().zip(modes) {
            apply(
                &mut counters,
                &create(name, CounterReservation { mode, value: 258, is_behind: false }),
            );
        }
        let saved = counters.save();
        assert_eq!(Counters::restore(&saved).unwrap(), counters);
        let [one, value] = ["01000000", "0201000000000000"];
        let modes = ["01", "02", "0308000000000000000400000000000000", "04fa000000", "05"];
        let each = modes.into_iter().zip(0x61..);
        let each = each.map(|(mode, name)| format!("{one}{name:x}{mode}{value}00"));
        let hex = format!("0105000000{}", each.collect::<String>());
        assert_eq!(crate::raft::encoding::tests::hex_of(&saved), hex);
        let hex = format!("0102{one}6101000000000000000200000000000000");
        assert_eq!(crate::raft::encoding::tests::hex_of(&reserve(1, 2).encode()), hex);
    }

    /// The next action of one of three nodes.
    #[derive(Clone, Copy, Debug)]
    struct Step {
        node: usize,
        action: u8,
        count: u64,
    }

    impl Arbitrary for Step {
        fn arbitrary(random: &mut Gen) -> Self {
            let node = usize::from(u8::arbitrary(random) % 3);
            Self { node, action: u8::arbitrary(random) % 8, count: u64::arbitrary(random) % 20 + 1 }
        }
    }

    quickcheck! {
        /// Each of three nodes may believe that it is the leader at any time, and keeps issuing the numbers that it has
        /// reserved.
        fn no_number_is_issued_twice(steps: Vec<Step>) -> bool {
            let mut counters = Counters::default();
            apply(&mut counters, &create("a", NEW));
            let mut nodes: [Range<u64>; 3] = [0..0, 0..0, 0..0];
            let mut issued = std::collections::BTreeSet::new();
            for Step { node, action, count } in steps {
                let own = &mut nodes[node];
                match action {
                    // The node becomes leader and starts from the replicated value.
                    0 => *own = counters.get("a").map_or(0..0, |it| it.value..it.value),
                    1 | 2 => {
                        let to = own.end + count;
                        if apply(&mut counters, &reserve(own.end, to)) == Outcome::Done {
                            own.end = to;
                        }
                    }
                    // The node closes the counter and returns its unused numbers.
                    3 => {
                        apply(&mut counters, &reserve(own.end, own.start));
                        *own = 0..0;
                    }
                    _ => {
                        if let Some(number) = own.next() && !issued.insert(number) {
                            return false;
                        }
                    }
                }
            }
            true
        }
    }
}
