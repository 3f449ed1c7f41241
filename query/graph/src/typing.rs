//! Static types. A type is the set of the kinds of values that an expression can have, apart from null.

use std::fmt;
use std::ops::BitOr;

use datafusion::arrow::datatypes::DataType;

const KIND_NAMES: [&str; 10] = [
    "a boolean",
    "an integer",
    "a float",
    "a string",
    "a temporal value",
    "a list",
    "a map",
    "a node",
    "a relationship",
    "a path",
];
const ALL_KINDS: u16 = (1 << KIND_NAMES.len()) - 1;

/// The values that an expression can have. Every type includes null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Type {
    /// One bit for each kind of value.
    kinds: u16,
    /// The kinds of the elements, if the value is a list.
    elements: u16,
}

impl Type {
    /// Only null.
    pub const NULL: Self = Self { kinds: 0, elements: 0 };
    /// Every value.
    pub const ANY: Self = Self { kinds: ALL_KINDS, elements: ALL_KINDS };
    /// Booleans.
    pub const BOOLEAN: Self = Self::kind(0);
    /// Integers.
    pub const INTEGER: Self = Self::kind(1);
    /// Floating-point numbers.
    pub const FLOAT: Self = Self::kind(2);
    /// Integers and floating-point numbers.
    pub const NUMBER: Self = Self::INTEGER.or(Self::FLOAT);
    /// Strings.
    pub const STRING: Self = Self::kind(3);
    /// Dates, times and durations.
    pub const TEMPORAL: Self = Self::kind(4);
    pub(crate) const LIST: Self = Self::ANY.list();
    pub(crate) const MAP: Self = Self::kind(6);
    pub(crate) const NODE: Self = Self::kind(7);
    pub(crate) const RELATIONSHIP: Self = Self::kind(8);
    pub(crate) const PATH: Self = Self::kind(9);
    pub(crate) const ENTITY: Self = Self::NODE.or(Self::RELATIONSHIP);
    /// The values that have properties.
    pub(crate) const RECORD: Self = Self::ENTITY.or(Self::MAP);

    const fn kind(bit: u32) -> Self {
        Self { kinds: 1 << bit, elements: 0 }
    }

    pub(crate) const fn or(self, other: Self) -> Self {
        Self { kinds: self.kinds | other.kinds, elements: self.elements | other.elements }
    }

    /// Returns the type of lists of this type.
    pub(crate) const fn list(self) -> Self {
        Self { elements: self.kinds, ..Self::kind(5) }
    }

    /// Returns the type of the elements of this type's lists.
    pub(crate) fn element(self) -> Self {
        let has_lists = self.elements & Self::LIST.kinds != 0;
        Self { kinds: self.elements, elements: if has_lists { ALL_KINDS } else { 0 } }
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.kinds & other.kinds != 0
    }

    /// Returns whether a value of this type can be null or have the type `expected`.
    pub(crate) fn may_be(self, expected: Self) -> bool {
        self.kinds == 0 || self.overlaps(expected)
    }

    /// Returns whether every value of this type is null or has the type `expected`.
    pub(crate) fn is(self, expected: Self) -> bool {
        self.kinds & !expected.kinds == 0
    }

    /// Returns the type of a result column. `LargeUtf8` holds JSON, and stands for all types that SQL lacks.
    #[must_use]
    pub fn data_type(self) -> DataType {
        match self {
            Self::BOOLEAN => DataType::Boolean,
            Self::INTEGER => DataType::Int64,
            Self::FLOAT => DataType::Float64,
            Self::STRING | Self::TEMPORAL => DataType::Utf8,
            _ => DataType::LargeUtf8,
        }
    }
}

impl BitOr for Type {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        self.or(other)
    }
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = (0..).zip(KIND_NAMES).filter(|it| self.overlaps(Self::kind(it.0)));
        match &names.map(|it| it.1).collect::<Vec<_>>()[..] {
            [] => formatter.write_str("null"),
            [only] => formatter.write_str(only),
            [others @ .., last] => write!(formatter, "{} or {last}", others.join(", ")),
        }
    }
}
