//! The error for a rejected document, path, patch or schema.

use std::fmt;

pub(crate) type Result<T> = std::result::Result<T, DocumentError>;

/// The reason why an input was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DocumentError {
    /// The input is malformed or cannot be applied.
    #[error("invalid {input}: {reason}")]
    Invalid {
        /// The kind of input, such as `JSON` or `XPath`.
        input: &'static str,
        /// The description of the problem.
        reason: String,
    },
    /// A quantity exceeds its limit.
    #[error("{quantity} exceeds the limit of {max}")]
    Limit {
        /// The name of the quantity.
        quantity: &'static str,
        /// The largest value that is allowed.
        max: usize,
    },
    /// The query has ended, or has exceeded its time limit.
    #[error("the query has ended")]
    Interrupted,
}

pub(crate) fn invalid(input: &'static str, reason: impl fmt::Display) -> DocumentError {
    DocumentError::Invalid { input, reason: format!("{reason:#}") }
}

pub(crate) fn check_limit(quantity: &'static str, value: usize, max: usize) -> Result<()> {
    if value > max { Err(DocumentError::Limit { quantity, max }) } else { Ok(()) }
}
