//! The guarantees that an acknowledgement gives for a record.

use std::fmt;
use std::str::FromStr;

/// The durability level that a record has reached when its append is acknowledged. The variants go from weakest to
/// strongest.
///
/// The numbers are part of formats and protocols and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Durability {
    /// The record is in the replicas' memory, and is lost if their processes exit.
    Memory = 0,
    /// The record is written to the replicas' files. It survives a process crash but not a power failure.
    Written = 1,
    /// The record is on the replicas' stable storage, and survives a power failure.
    #[default]
    Synced = 2,
}

impl Durability {
    /// All levels, weakest first.
    pub const ALL: [Self; 3] = [Self::Memory, Self::Written, Self::Synced];

    /// Returns the name used in settings, in output and by [`FromStr`].
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Written => "written",
            Self::Synced => "synced",
        }
    }

    /// Returns the number that represents this value in encoded data.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the level with this number, or `None` if the number is unknown.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Memory),
            1 => Some(Self::Written),
            2 => Some(Self::Synced),
            _ => None,
        }
    }
}

/// The replicas that must have a record before its append is acknowledged. Each of them stores the record at the
/// requested [`Durability`].
///
/// The numbers are part of protocols and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Acks {
    /// Only the leader. The record is lost if another replica becomes leader before a write quorum has the record.
    Leader = 0,
    /// A write quorum, which guarantees that every later leader has the record.
    #[default]
    Quorum = 1,
    /// A write quorum, and every other replica that is not lagging.
    All = 2,
}

impl Acks {
    /// All values, weakest first.
    pub const ALL: [Self; 3] = [Self::Leader, Self::Quorum, Self::All];

    /// Returns the number that represents this value in protocols.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the value with this protocol number, or `None` if the number is unknown.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Leader),
            1 => Some(Self::Quorum),
            2 => Some(Self::All),
            _ => None,
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}

impl FromStr for Durability {
    type Err = UnknownDurability;

    fn from_str(name: &str) -> Result<Self, UnknownDurability> {
        Self::ALL.into_iter().find(|level| level.name() == name).ok_or(UnknownDurability)
    }
}

/// The error for a string that is not the name of a durability level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("durability must be `memory`, `written` or `synced`")]
pub struct UnknownDurability;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_codes_round_trip_and_order_is_strength() {
        for level in Durability::ALL {
            assert_eq!(level.name().parse(), Ok(level));
            assert_eq!(Durability::from_code(level.code()), Some(level));
        }
        assert!(Durability::ALL.is_sorted());
        assert_eq!(Durability::default(), Durability::Synced);
    }

    #[test]
    fn unknown_names_and_codes_are_refused() {
        assert_eq!("Synced".parse::<Durability>(), Err(UnknownDurability));
        assert_eq!(Durability::from_code(3), None);
    }
}
