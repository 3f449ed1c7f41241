//! The errors of temporal functions and operators.

/// The reason why a temporal operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum TemporalError {
    #[error("unknown function {name}()")]
    UnknownFunction { name: String },
    #[error("wrong number of arguments for {function}(): {found}")]
    ArgumentCount { function: String, found: usize },
    #[error("expected {expected}, found {found}")]
    WrongType { expected: &'static str, found: &'static str },
    #[error("{type_name} has no field '{field}'")]
    UnknownField { type_name: &'static str, field: String },
    #[error("the field '{field}' must be specified")]
    MissingField { field: &'static str },
    #[error("the fields '{first}' and '{second}' cannot be combined")]
    ConflictingFields { first: &'static str, second: &'static str },
    #[error("{field} must be between {min} and {max}, but is {value}")]
    FieldRange { field: &'static str, value: i64, min: i64, max: i64 },
    #[error("'{text}' is not an ISO 8601 {type_name}")]
    InvalidText { type_name: &'static str, text: String },
    #[error("{type_name} cannot be truncated to '{unit}'")]
    InvalidUnit { type_name: &'static str, unit: String },
    #[error("unknown time zone '{name}'")]
    UnknownZone { name: String },
    #[error("the offset and the time zone in '{text}' do not match")]
    OffsetMismatch { text: String },
    #[error("a duration cannot be divided by zero")]
    DivisionByZero,
    #[error("the temporal value is out of range")]
    Overflow,
    #[error("the stored temporal value is corrupt")]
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
