//! Scarab ids: 64-bit ids that sort by time and consist of a timestamp, a slot and a sequence number.
//!
//! ```text
//! 63                    23 22       13 12         0
//! | milliseconds: 41      | slot: 10  | sequence: 13 |
//! ```
//!
//! The timestamp is in milliseconds since 2025-01-01. Id slots are assigned to cores ([`crate::pharaoh`]), and the
//! sequence number distinguishes the ids of one slot within one millisecond. A slot counts in [`Tick`]s. A tick
//! combines the timestamp and the sequence number in one 54-bit number, so there are 8192 ticks per millisecond. A run
//! of n ids is therefore n consecutive ticks. When the sequence number overflows, it carries into the timestamp instead
//! of the slot number. A slot that never repeats a tick never repeats an id.
//!
//! As a signed integer, an id is positive until [`SIGNED_UNTIL_UNIX_MS`]. The Scarab epoch (the zero of the timestamp)
//! is a constant, because ids must stay comparable for the whole lifetime of a cluster.

use std::fmt;
use std::str::FromStr;

/// Milliseconds from the Unix epoch to the Scarab epoch, 2025-01-01T00:00:00Z.
pub const EPOCH_UNIX_MS: u64 = 1_735_689_600_000;

/// Width of the time field in bits.
pub const TIME_BITS: u32 = 41;
/// Width of the slot field in bits.
pub const SLOT_BITS: u32 = 10;
/// Width of the sequence field in bits.
pub const SEQUENCE_BITS: u32 = 13;

/// The number of slots in a cluster.
pub const SLOTS: u16 = 1 << SLOT_BITS;
/// The number of ids that one slot has per millisecond.
pub const IDS_PER_MS: u64 = 1 << SEQUENCE_BITS;
/// The first millisecond after the Scarab epoch that an id cannot represent.
pub const TIME_MS_END: u64 = 1 << TIME_BITS;

/// The first Unix millisecond whose ids are negative as `i64`: 2059-11-04T19:53:47.776Z.
pub const SIGNED_UNTIL_UNIX_MS: u64 = EPOCH_UNIX_MS + TIME_MS_END / 2;
/// The first Unix millisecond that an id cannot represent: 2094-09-07T15:47:35.552Z.
pub const EXHAUSTED_UNIX_MS: u64 = EPOCH_UNIX_MS + TIME_MS_END;

/// Length of the text form in characters. Each character encodes 5 bits, so 13 hold 64 bits.
pub const TEXT_LEN: usize = 13;
/// The digits of Crockford's base 32, indexed by value. They omit I, L, O and U, and their ASCII order matches their
/// numeric order.
const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// The mask for the slot field after it is shifted to the lowest bits.
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;

const _: () = assert!(TIME_BITS + SLOT_BITS + SEQUENCE_BITS == u64::BITS);
const _: () = assert!(TEXT_LEN * 5 >= 64 && (TEXT_LEN - 1) * 5 < 64);

/// One of the [`SLOTS`] id slots of a cluster. Only the owner of a slot may issue ids from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// Returns the slot with this number, or `None` if the number is out of range.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number < SLOTS { Some(Self(number)) } else { None }
    }

    /// Returns the slot number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A position in the id sequence of an id slot. This number is below 2^54, and combines a sequence number with the
/// milliseconds since the Scarab epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tick(u64);

impl Tick {
    /// The largest tick.
    pub const MAX: Self = Self((TIME_MS_END << SEQUENCE_BITS) - 1);

    /// Returns the tick with this number, or `None` if the number is out of range.
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        if number <= Self::MAX.0 { Some(Self(number)) } else { None }
    }

    /// Returns the value as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the milliseconds since the Scarab epoch.
    #[must_use]
    pub const fn time_ms(self) -> u64 {
        self.0 >> SEQUENCE_BITS
    }

    /// Returns the sequence number within the millisecond.
    #[must_use]
    pub const fn sequence(self) -> u16 {
        (self.0 & (IDS_PER_MS - 1)) as u16
    }

    /// Returns the tick `count` ticks later, or `None` if that is beyond the largest tick.
    #[must_use]
    pub const fn checked_add(self, count: u64) -> Option<Self> {
        match self.0.checked_add(count) {
            Some(number) => Self::new(number),
            None => None,
        }
    }
}

/// A Scarab id. Every 64-bit number is a valid id.
///
/// The ids of one id slot increase in the order in which they were issued. Ids of different slots are ordered by
/// timestamps from different clocks, so their order need not match the order of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScarabId(u64);

impl ScarabId {
    /// Creates the id for a tick of a slot.
    #[must_use]
    pub const fn new(slot: Slot, tick: Tick) -> Self {
        let time = tick.time_ms() << (SLOT_BITS + SEQUENCE_BITS);
        Self(time | (slot.0 as u64) << SEQUENCE_BITS | tick.sequence() as u64)
    }

    /// Creates an id from its raw number.
    #[must_use]
    pub const fn from_raw(number: u64) -> Self {
        Self(number)
    }

    /// Returns the value as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the slot that issued the id.
    #[must_use]
    pub const fn slot(self) -> Slot {
        Slot((self.0 >> SEQUENCE_BITS & SLOT_MASK) as u16)
    }

    /// Returns the tick of the id within its slot.
    #[must_use]
    pub const fn tick(self) -> Tick {
        let time_ms = self.0 >> (SLOT_BITS + SEQUENCE_BITS);
        Tick(time_ms << SEQUENCE_BITS | (self.0 & (IDS_PER_MS - 1)))
    }

    /// Returns the time of the id in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn time_unix_ms(self) -> u64 {
        EPOCH_UNIX_MS + self.tick().time_ms()
    }

    /// Returns the sequence number within the millisecond.
    #[must_use]
    pub const fn sequence(self) -> u16 {
        self.tick().sequence()
    }

    /// Returns the id `n` ticks later in the same slot, or `None` if that is beyond the largest tick. If this id is the
    /// base of a batch, the result is the id of record `n`.
    #[must_use]
    pub const fn nth(self, n: u64) -> Option<Self> {
        match self.tick().checked_add(n) {
            Some(tick) => Some(Self::new(self.slot(), tick)),
            None => None,
        }
    }
}

impl ScarabId {
    /// Returns the text form as ASCII.
    #[must_use]
    pub fn digits(self) -> [u8; TEXT_LEN] {
        std::array::from_fn(|index| DIGITS[(self.0 >> (5 * (TEXT_LEN - 1 - index)) & 31) as usize])
    }
}

/// Formats the id as [`TEXT_LEN`] digits of Crockford's base 32. The text sorts in the same order as the ids.
impl fmt::Display for ScarabId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(std::str::from_utf8(&self.digits()).expect("the digits are ASCII"))
    }
}

/// The error for a string that is not a valid Scarab id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a Scarab id: use a number from 0 to {}, or {TEXT_LEN} characters from 0000000000000 to \
     FZZZZZZZZZZZZ without I, L, O and U",
    u64::MAX
)]
pub struct ParseIdError;

/// Parses the text form or the decimal form. A string of [`TEXT_LEN`] characters is the text form, which is
/// case-insensitive and accepts Crockford's aliases I, L and O. A string of any other length is a decimal number. A
/// decimal id with exactly 13 digits is therefore misread as the text form. This is harmless, because such an id would
/// date from the first twenty minutes of 2025.
impl FromStr for ScarabId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let number = if text.len() == TEXT_LEN {
            text.bytes().try_fold(0_u64, |number, letter| {
                // 13 digits encode 65 bits, so the number overflows if the first digit needs more than four bits.
                Some(number.checked_mul(32)? | value_of(letter)?)
            })
        } else {
            let digits = !text.is_empty() && text.bytes().all(|letter| letter.is_ascii_digit());
            digits.then(|| text.parse().ok()).flatten()
        };
        number.map(Self).ok_or(ParseIdError)
    }
}

/// Returns the value of a digit, accepting lowercase letters and the aliases I, L and O.
fn value_of(letter: u8) -> Option<u64> {
    let digit = match letter.to_ascii_uppercase() {
        b'I' | b'L' => b'1',
        b'O' => b'0',
        other => other,
    };
    DIGITS.binary_search(&digit).ok().map(|value| value as u64)
}

#[cfg(test)]
mod tests;
