//! The error of all operations on search indexes.

use std::fmt;

/// The result of an operation on a search index.
pub type Result<T> = std::result::Result<T, SearchError>;

/// An invalid input, an exceeded limit or a corrupt index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SearchError {
    /// The SQLSTATE.
    pub sqlstate: &'static str,
    /// A description for the user.
    pub message: String,
}

pub(crate) fn error(sqlstate: &'static str, message: impl Into<String>) -> SearchError {
    SearchError { sqlstate, message: message.into() }
}

/// Returns the error for a failure within an index or its library.
pub(crate) fn internal(cause: impl fmt::Display) -> SearchError {
    error("XX002", format!("a search index has failed: {cause}"))
}
