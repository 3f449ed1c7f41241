//! The errors of temporal functions and operators.

use std::fmt;

/// The reason why a temporal operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) enum TemporalError {
    UnknownFunction { name: String },
    ArgumentCount { function: String, found: usize },
    WrongType { expected: &'static str, found: &'static str },
    UnknownField { type_name: &'static str, field: String },
    MissingField { field: &'static str },
    ConflictingFields { first: &'static str, second: &'static str },
    FieldRange { field: &'static str, value: i64, min: i64, max: i64 },
    InvalidText { type_name: &'static str, text: String },
    InvalidUnit { type_name: &'static str, unit: String },
    UnknownZone { name: String },
    OffsetMismatch { text: String },
    DivisionByZero,
    Overflow,
    InvalidEncoding,
}

impl TemporalError {
    /// Returns whether an operand or an argument has the wrong type.
    pub(crate) fn is_type_error(&self) -> bool {
        matches!(self, Self::WrongType { .. })
    }

    /// Returns whether an arithmetic result cannot be represented.
    pub(crate) fn is_overflow(&self) -> bool {
        matches!(self, Self::Overflow | Self::DivisionByZero)
    }

    pub(super) fn wrong_type(expected: &'static str, found: &'static str) -> Self {
        Self::WrongType { expected, found }
    }

    pub(super) fn unknown_field(type_name: &'static str, field: &str) -> Self {
        Self::UnknownField { type_name, field: field.into() }
    }
}

impl fmt::Display for TemporalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownFunction { name } => write!(f, "unknown function {name}()"),
            Self::ArgumentCount { function, found } => {
                write!(f, "wrong number of arguments for {function}(): {found}")
            }
            Self::WrongType { expected, found } => write!(f, "expected {expected}, found {found}"),
            Self::UnknownField { type_name, field } => {
                write!(f, "{type_name} has no field '{field}'")
            }
            Self::MissingField { field } => write!(f, "the field '{field}' must be specified"),
            Self::ConflictingFields { first, second } => {
                write!(f, "the fields '{first}' and '{second}' cannot be combined")
            }
            Self::FieldRange { field, value, min, max } => {
                write!(f, "{field} must be between {min} and {max}, but is {value}")
            }
            Self::InvalidText { type_name, text } => {
                write!(f, "'{text}' is not an ISO 8601 {type_name}")
            }
            Self::InvalidUnit { type_name, unit } => {
                write!(f, "{type_name} cannot be truncated to '{unit}'")
            }
            Self::UnknownZone { name } => write!(f, "unknown time zone '{name}'"),
            Self::OffsetMismatch { text } => {
                write!(f, "the offset and the time zone in '{text}' do not match")
            }
            Self::DivisionByZero => f.write_str("a duration cannot be divided by zero"),
            Self::Overflow => f.write_str("the temporal value is out of range"),
            Self::InvalidEncoding => f.write_str("the stored temporal value is corrupt"),
        }
    }
}

impl std::error::Error for TemporalError {}
