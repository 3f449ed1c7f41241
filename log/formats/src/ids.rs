//! Identifiers and positions. Each has its own newtype, so that an offset cannot be mistaken for an epoch.
//!
//! The types do not convert into each other and have no arithmetic operators. Each supported computation is a named
//! method ([`Offset::checked_add`], [`Offset::since`]) that documents its overflow behavior.

use std::fmt;

use rkyv::primitive::{ArchivedI64, ArchivedU32, ArchivedU64};
use rkyv::rancor::Fallible;
use rkyv::{Archive, Deserialize, Place, Serialize};

/// Archives a newtype as its inner integer, so that a message is a sequence of plain integers that other languages can
/// read.
macro_rules! archive_as_integer {
    ($name:ident($archived:ty)) => {
        impl Archive for $name {
            type Archived = $archived;
            type Resolver = ();

            fn resolve(&self, (): (), out: Place<$archived>) {
                self.0.resolve((), out);
            }
        }

        impl<S: Fallible + ?Sized> Serialize<S> for $name {
            fn serialize(&self, _: &mut S) -> Result<(), S::Error> {
                Ok(())
            }
        }

        impl<D: Fallible + ?Sized> Deserialize<$name, D> for $archived {
            fn deserialize(&self, _: &mut D) -> Result<$name, D::Error> {
                Ok($name(self.to_native()))
            }
        }
    };
}

/// Declares a newtype over an unsigned integer with `new`, `get`, bounds and `Display`.
macro_rules! identifier {
    ($(#[$doc:meta])* $name:ident($raw:ty, $archived:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($raw);

        impl $name {
            /// The smallest value.
            pub const ZERO: Self = Self(0);
            /// The largest value.
            pub const MAX: Self = Self(<$raw>::MAX);

            /// Wraps a raw number.
            #[must_use]
            pub const fn new(raw: $raw) -> Self {
                Self(raw)
            }

            /// Returns the raw number.
            #[must_use]
            pub const fn get(self) -> $raw {
                self.0
            }
        }

        impl From<$raw> for $name {
            fn from(raw: $raw) -> Self {
                Self(raw)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(formatter)
            }
        }

        archive_as_integer!($name($archived));
    };
}

identifier! {
    /// The id of a log in the cluster. The catalog allocates it and never reuses it.
    LogId(u64, ArchivedU64)
}

identifier! {
    /// The index of a partition within its log, starting at zero.
    PartitionId(u32, ArchivedU32)
}

identifier! {
    /// The position of a record in its partition. Offsets are consecutive, start at zero and continue across epochs.
    Offset(u64, ArchivedU64)
}

identifier! {
    /// The number of a period during which one node owns a partition, like a Raft term. Ordering records by
    /// `(epoch, offset)` is the same as ordering them by offset.
    Epoch(u64, ArchivedU64)
}

identifier! {
    /// The id of a producer session, which is the scope of the producer's sequence numbers. Zero means "no session" in
    /// encoded data and is never allocated.
    SessionId(u64, ArchivedU64)
}

impl Offset {
    /// Returns the offset `count` records later, or `None` on overflow.
    #[must_use]
    pub const fn checked_add(self, count: u64) -> Option<Self> {
        match self.0.checked_add(count) {
            Some(raw) => Some(Self(raw)),
            None => None,
        }
    }

    /// Returns the next offset, or `None` on overflow.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        self.checked_add(1)
    }

    /// Returns the number of offsets from `earlier` to this offset, or zero if `earlier` is not smaller.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Epoch {
    /// Returns the next epoch, or `None` on overflow.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self.0.checked_add(1) {
            Some(raw) => Some(Self(raw)),
            None => None,
        }
    }
}

/// A point in time, in microseconds since the Unix epoch. Times before the Unix epoch are negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(i64);

archive_as_integer!(Timestamp(ArchivedI64));

impl Timestamp {
    /// The Unix epoch.
    pub const ZERO: Self = Self(0);
    /// The earliest representable time.
    pub const MIN: Self = Self(i64::MIN);
    /// The latest representable time.
    pub const MAX: Self = Self(i64::MAX);

    /// Wraps microseconds since the Unix epoch.
    #[must_use]
    pub const fn new(us: i64) -> Self {
        Self(us)
    }

    /// Returns the microseconds since the Unix epoch.
    #[must_use]
    pub const fn get(self) -> i64 {
        self.0
    }

    /// Returns the time `us` microseconds later, or `None` on overflow.
    #[must_use]
    pub const fn checked_add_us(self, us: i64) -> Option<Self> {
        match self.0.checked_add(us) {
            Some(raw) => Some(Self(raw)),
            None => None,
        }
    }

    /// Returns the microseconds from `earlier` to this time, or zero if `earlier` is later. Cannot overflow, because
    /// the difference between any two timestamps is below 2^64.
    #[must_use]
    pub const fn since_us(self, earlier: Self) -> u64 {
        if self.0 <= earlier.0 { 0 } else { self.0.abs_diff(earlier.0) }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_end_without_wrapping() {
        assert_eq!(Offset::new(3).checked_add(4), Some(Offset::new(7)));
        assert_eq!(Offset::MAX.next(), None);
        assert_eq!(Epoch::MAX.next(), None);
        assert_eq!(Offset::new(7).since(Offset::new(3)), 4);
        assert_eq!(Offset::new(3).since(Offset::new(7)), 0);
    }

    #[test]
    fn the_span_of_all_moments_does_not_overflow() {
        assert_eq!(Timestamp::MAX.since_us(Timestamp::MIN), u64::MAX);
        assert_eq!(Timestamp::MIN.since_us(Timestamp::MAX), 0);
        assert_eq!(Timestamp::MAX.checked_add_us(1), None);
    }

    #[test]
    fn identifiers_print_as_their_number_with_padding() {
        assert_eq!(format!("{:020}", Offset::new(42)), "00000000000000000042");
        assert_eq!(LogId::new(7).to_string(), "7");
    }
}
