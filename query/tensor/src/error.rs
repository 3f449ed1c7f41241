//! The error of all operations on vectors and tensors.

use std::fmt;

/// The result of an operation on vectors or tensors.
pub type Result<T> = std::result::Result<T, TensorError>;

/// An invalid input or an exceeded limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TensorError {
    /// The SQLSTATE. For a vector, it is the one that pgvector reports.
    pub code: &'static str,
    /// A description for the user.
    pub message: String,
}

pub(crate) fn error(code: &'static str, message: impl Into<String>) -> TensorError {
    TensorError { code, message: message.into() }
}

/// Returns the error for a value whose shape or elements do not suit a type or an operation.
pub(crate) fn invalid(message: impl Into<String>) -> TensorError {
    error("22000", message)
}

pub(crate) fn out_of_range(value: impl fmt::Display, name: &str) -> TensorError {
    error("22003", format!("\"{:.100}\" is out of range for type {name}", value.to_string()))
}
