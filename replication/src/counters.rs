//! How far the numbers of counters are reserved: part of what group 0 agrees on.
//!
//! The node that leads the group issues the numbers, from its memory. Before it does, it reserves them here, behind what was
//! reserved when it looked last:
//!
//! ```text
//!   issued, skipped, or of the node that reserved them   | of no node yet
//!   0 .................................................. | value ..........
//! ```
//!
//! A node that was the leader and does not know yet that another one has followed it can go on with what it had reserved, but gets
//! nothing more: its next reservation does not begin where the others are by then. So no number is issued twice, whatever
//! clocks, pauses and elections do.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_seq::obelisk::Mode;

use crate::limits::COUNTERS_MAX;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, decode, encode, encode_fields, encode_variants, read_tag};

/// What is agreed on about a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserved {
    /// How its numbers are issued.
    pub mode: Mode,
    /// The numbers from here on belong to no node yet.
    pub value: u64,
    /// Numbers above `value` may have been issued before there was a cluster: nothing is reserved before an operator raises it.
    pub is_behind: bool,
}

/// A change of [`Counters`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Makes counters. Those that are there stay as they are.
    Create {
        /// The counters by name.
        counters: BTreeMap<String, Reserved>,
    },
    /// Reserves the numbers from `from` to `to`, if `from` is the value of the counter. With `to` below `from`, gives back the rest
    /// of a reservation: the node has issued no number from `to` on, and will issue none. To be proposed once.
    Reserve {
        /// The counter.
        name: String,
        /// Its value, as the node knows it.
        from: u64,
        /// Its value from now on.
        to: u64,
    },
    /// An operator vouches that no number at or above `to` was issued.
    Raise {
        /// The counter.
        name: String,
        /// Its value from now on, at least.
        to: u64,
    },
}

/// What came of a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is done.
    Done,
    /// There would be more than [`COUNTERS_MAX`] counters. Nothing has changed.
    TooMany,
    /// Others have changed the counter since the node looked at it. Nothing has changed.
    Superseded,
}

/// The state. The same on all nodes after the same commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    counters: BTreeMap<String, Reserved>,
}

encode_fields!(Reserved { mode, value, is_behind });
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
                u32::try_from(interval.as_millis()).expect("at most a minute").put(bytes);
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
    /// What goes through group 0.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Counters {
    /// Stops every counter until an operator raises it, because reservations may have been lost.
    pub fn mark_behind(&mut self) {
        for reserved in self.counters.values_mut() {
            reserved.is_behind = true;
        }
    }

    /// Applies a command.
    ///
    /// # Errors
    /// If the bytes are no command that this release knows. Nothing has changed, and this node must not go on: the others have
    /// applied it.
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

    /// The counter of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Reserved> {
        self.counters.get(name).copied()
    }

    /// The names of all counters, in order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.counters.keys().map(String::as_str)
    }

    /// The whole state, for a snapshot.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        encode(self)
    }

    /// The state of a snapshot.
    ///
    /// # Errors
    /// If the bytes are none that this release knows.
    pub fn restore(state: &[u8]) -> Result<Self, Malformed> {
        decode(state)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use quickcheck::{Arbitrary, Gen, quickcheck};

    use super::*;

    fn create(name: &str, reserved: Reserved) -> Command {
        Command::Create { counters: [(name.to_owned(), reserved)].into() }
    }

    fn reserve(from: u64, to: u64) -> Command {
        Command::Reserve { name: "a".into(), from, to }
    }

    fn apply(counters: &mut Counters, command: &Command) -> Outcome {
        counters.apply(&command.encode()).unwrap()
    }

    const NEW: Reserved = Reserved { mode: Mode::Always, value: 0, is_behind: false };

    #[test]
    fn a_former_leader_reserves_nothing() {
        let mut counters = Counters::default();
        assert_eq!(apply(&mut counters, &create("a", NEW)), Outcome::Done);
        assert_eq!(apply(&mut counters, &reserve(0, 10)), Outcome::Done);
        assert_eq!(apply(&mut counters, &reserve(0, 5)), Outcome::Superseded);
        assert_eq!(apply(&mut counters, &reserve(10, 7)), Outcome::Done, "the rest comes back");
        assert_eq!(apply(&mut counters, &reserve(10, 20)), Outcome::Superseded);
        let mode = Mode::Group;
        assert_eq!(apply(&mut counters, &create("a", Reserved { mode, ..NEW })), Outcome::Done);
        assert_eq!(counters.get("a"), Some(Reserved { value: 7, ..NEW }), "it was there");
    }

    #[test]
    fn a_counter_that_came_back_shorter_waits_for_an_operator() {
        let mut counters = Counters::default();
        apply(&mut counters, &create("a", Reserved { value: 7, is_behind: true, ..NEW }));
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
            apply(&mut counters, &create(name, Reserved { mode, value: 258, is_behind: false }));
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

    /// What one of three nodes does next.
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
        /// All three believe to lead, whenever they like, and go on with what they have reserved.
        fn no_number_is_issued_twice(steps: Vec<Step>) -> bool {
            let mut counters = Counters::default();
            apply(&mut counters, &create("a", NEW));
            let mut nodes: [Range<u64>; 3] = [0..0, 0..0, 0..0];
            let mut issued = std::collections::BTreeSet::new();
            for Step { node, action, count } in steps {
                let own = &mut nodes[node];
                match action {
                    // Takes the lead, and begins with what is agreed on.
                    0 => *own = counters.get("a").map_or(0..0, |it| it.value..it.value),
                    1 | 2 => {
                        let to = own.end + count;
                        if apply(&mut counters, &reserve(own.end, to)) == Outcome::Done {
                            own.end = to;
                        }
                    }
                    // Closes the counter, and gives back what is left.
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
