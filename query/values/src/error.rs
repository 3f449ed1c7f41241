//! The error of a value or a statement, with the SQLSTATE code that `PostgreSQL` uses for it.

use arrow_schema::ArrowError;
use pyralog_documents::DocumentError;
use pyralog_tensor::TensorError;

/// The result of an operation on values.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error with an SQLSTATE code (appendix A of the `PostgreSQL` manual).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The five characters of the code.
    pub code: &'static str,
    /// One line without a final period.
    pub message: String,
    /// Advice on how to fix the problem.
    pub hint: Option<Box<str>>,
    /// The part of the statement that has caused it.
    pub place: Option<Place>,
}

/// A location in the text of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The line, counted from 1.
    pub line: u32,
    /// The column, counted from 1.
    pub column: u32,
    /// The number of characters.
    pub length: u32,
}

impl Error {
    /// Creates an error.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None, place: None }
    }

    /// Creates the error for a feature of `PostgreSQL` that is missing.
    pub fn unsupported(feature: impl std::fmt::Display) -> Self {
        Self::new("0A000", format!("{feature} is not supported"))
    }

    /// Adds advice.
    #[must_use]
    pub fn hint(self, hint: impl Into<Box<str>>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Sets the location, unless the error has one.
    #[must_use]
    pub fn at(self, place: Option<Place>) -> Self {
        Self { place: self.place.or(place), ..self }
    }

    /// Returns whether a value has caused the error, so that `TRY_CAST` gives null instead.
    #[must_use]
    pub fn is_data_exception(&self) -> bool {
        self.code.starts_with("22")
    }
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Self {
        match error {
            ArrowError::DivideByZero => Self::new("22012", "division by zero"),
            ArrowError::ArithmeticOverflow(_) => Self::new("22003", "a number is out of range"),
            ArrowError::OffsetOverflowError(_) => Self::new("54000", "the values are too large"),
            other => Self::new("XX000", other.to_string()),
        }
    }
}

impl From<DocumentError> for Error {
    fn from(error: DocumentError) -> Self {
        Self::new("22P02", error.to_string())
    }
}

impl From<TensorError> for Error {
    fn from(error: TensorError) -> Self {
        Self::new(error.code, error.message)
    }
}
