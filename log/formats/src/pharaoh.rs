//! Types of the Pharaoh network, which generates ids: the id slots that a core owns, the role of a node, and the id
//! blocks that other programs lease.
//!
//! Ids are unique because an id slot has one owner at a time, and the owner's ticks never go backwards. The holder of a
//! slot, or of a block of ids from a slot, can therefore generate ids without coordination. Leasing of slots is not
//! implemented yet. The operator assigns them, and must not give the same slot to two servers of a cluster.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use crate::scarab::{SLOTS, ScarabId, Slot, Tick};

const WORDS: usize = SLOTS as usize / 64;

/// A set of id slots. Its text form is, for example, `0-1023` or `0-15,32`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotSet {
    /// Bit `n % 64` of word `n / 64` is slot `n`.
    words: [u64; WORDS],
}

impl SlotSet {
    /// The empty set.
    pub const EMPTY: Self = Self { words: [0; WORDS] };
    /// All id slots of a cluster, for use in a single-server cluster.
    pub const ALL: Self = Self { words: [u64::MAX; WORDS] };

    /// Returns whether the set contains `slot`.
    #[must_use]
    pub const fn contains(&self, slot: Slot) -> bool {
        self.words[slot.get() as usize / 64] >> (slot.get() % 64) & 1 == 1
    }

    /// Adds `slot`.
    pub const fn insert(&mut self, slot: Slot) {
        self.words[slot.get() as usize / 64] |= 1 << (slot.get() % 64);
    }

    /// Returns the number of slots in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::EMPTY
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        (0..SLOTS).filter_map(Slot::new).filter(|slot| self.contains(*slot))
    }

    /// Splits the set into one part per shard. Each part is a contiguous run of the set's id slots, and the sizes of
    /// the parts differ by at most one.
    ///
    /// # Errors
    /// Fails if there are fewer slots than shards.
    ///
    /// # Panics
    /// Panics if `shards` is zero.
    pub fn split(&self, shards: usize) -> Result<Vec<Self>, TooFewSlots> {
        assert!(shards > 0, "there must be at least one shard");
        let slots = self.len();
        if slots < shards {
            return Err(TooFewSlots { slots, shards });
        }
        let mut parts = vec![Self::EMPTY; shards];
        for (place, slot) in self.iter().enumerate() {
            parts[place * shards / slots].insert(slot);
        }
        Ok(parts)
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::EMPTY;
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut slots = self.iter().map(Slot::get).peekable();
        let mut comma = "";
        while let Some(first) = slots.next() {
            let mut last = first;
            while let Some(next) = slots.next_if_eq(&(last + 1)) {
                last = next;
            }
            if first == last {
                write!(f, "{comma}{first}")?;
            } else {
                write!(f, "{comma}{first}-{last}")?;
            }
            comma = ",";
        }
        Ok(())
    }
}

/// Parses comma-separated numbers and ranges, in any order. Listing a slot twice is an error.
impl FromStr for SlotSet {
    type Err = ParseSlotsError;

    fn from_str(text: &str) -> Result<Self, ParseSlotsError> {
        let mut set = Self::EMPTY;
        for part in text.split(',') {
            let wrong = || ParseSlotsError { part: part.to_owned() };
            let (first, last) = range(part.trim()).map_err(|_| wrong())?;
            if first > last {
                return Err(wrong());
            }
            for number in first..=last {
                let slot = Slot::new(number).filter(|slot| !set.contains(*slot));
                set.insert(slot.ok_or_else(wrong)?);
            }
        }
        Ok(set)
    }
}

/// Parses `7` or `7-9` into the first and last number.
fn range(part: &str) -> Result<(u16, u16), ParseIntError> {
    match part.split_once('-') {
        Some((first, last)) => Ok((first.trim().parse()?, last.trim().parse()?)),
        None => part.parse().map(|number| (number, number)),
    }
}

/// The error for a string that is not a valid set of slots.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{part:?} is not a valid id slot or range of id slots: list slots from 0 to {}, each at most \
     once, as in 0-15,32",
    SLOTS - 1
)]
pub struct ParseSlotsError {
    /// The comma-separated part that is invalid.
    part: String,
}

/// The error for having fewer id slots than shards. Each shard needs at least one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{slots} id slots for {shards} shards: each shard needs a slot, so give this server more slots"
)]
pub struct TooFewSlots {
    /// The number of slots.
    pub slots: usize,
    /// The number of shards.
    pub shards: usize,
}

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Stores records, and generates ids only for those records.
    Pyramid,
    /// Serves ids and counters, and stores no records.
    Obelisk,
    /// Stores records, and serves ids and counters.
    #[default]
    All,
}

impl Role {
    /// Returns whether a node with this role stores records.
    #[must_use]
    pub const fn stores_records(self) -> bool {
        matches!(self, Self::Pyramid | Self::All)
    }

    /// Returns whether a node with this role serves ids and counters to clients.
    #[must_use]
    pub const fn serves_ids(self) -> bool {
        matches!(self, Self::Obelisk | Self::All)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pyramid => "pyramid",
            Self::Obelisk => "obelisk",
            Self::All => "all",
        })
    }
}

/// The error for a string that is not the name of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the role must be pyramid (stores records), obelisk (serves ids) or all")]
pub struct ParseRoleError;

impl FromStr for Role {
    type Err = ParseRoleError;

    fn from_str(text: &str) -> Result<Self, ParseRoleError> {
        match text {
            "pyramid" => Ok(Self::Pyramid),
            "obelisk" => Ok(Self::Obelisk),
            "all" => Ok(Self::All),
            _ => Err(ParseRoleError),
        }
    }
}

/// A range of consecutive ids in one id slot. Only the holder of this value may issue them.
///
/// The type is deliberately neither `Clone` nor `Copy`, because two holders would issue the same ids. A block never
/// expires, because its ids are never allocated again. The timestamp in an id shows when the block was leased, not when
/// the id was issued.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    slot: Slot,
    first: Tick,
    count: u32,
}

impl Block {
    /// Creates a block of `count` ids that starts at `first`. Returns `None` if the ticks would overflow. Only an id
    /// allocator may call this function, or a program that has received this block from an allocator.
    #[must_use]
    pub const fn new(slot: Slot, first: Tick, count: u32) -> Option<Self> {
        match first.checked_add((count as u64).saturating_sub(1)) {
            Some(_) => Some(Self { slot, first, count }),
            None => None,
        }
    }

    /// Returns the slot of all ids in the block.
    #[must_use]
    pub const fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns the tick of the next id.
    #[must_use]
    pub const fn first(&self) -> Tick {
        self.first
    }

    /// Returns the number of remaining ids.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Issues the next id. Returns `None` if the block is exhausted.
    #[expect(clippy::should_implement_trait, reason = "`Iterator::count` would consume the block")]
    pub fn next(&mut self) -> Option<ScarabId> {
        let one = self.cut(1)?;
        Some(ScarabId::new(one.slot, one.first))
    }

    /// Splits off the first `count` ids as a separate block. Returns `None` if fewer ids remain.
    #[must_use]
    pub fn cut(&mut self, count: u32) -> Option<Self> {
        let left = self.count.checked_sub(count)?;
        let first = self.first;
        // The addition overflows only if no ids remain in the block, so the fallback `Tick::MAX` is never issued.
        self.first = first.checked_add(u64::from(count)).unwrap_or(Tick::MAX);
        self.count = left;
        Some(Self { slot: self.slot, first, count })
    }
}

#[cfg(test)]
mod tests;
