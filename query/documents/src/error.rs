//! The error for a rejected document, path, patch or schema.

use std::fmt;

pub(crate) type Result<T> = std::result::Result<T, DocumentError>;

/// The reason why an input was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DocumentError {
    /// The input is malformed or cannot be applied.
    Invalid {
        /// The kind of input, such as `JSON` or `XPath`.
        input: &'static str,
        /// The description of the problem.
        reason: String,
    },
    /// A quantity exceeds its limit.
    Limit {
        /// The name of the quantity.
        quantity: &'static str,
        /// The largest value that is allowed.
        max: usize,
    },
    /// The query has ended, or has exceeded its time limit.
    Interrupted,
}

impl fmt::Display for DocumentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid { input, reason } => write!(f, "invalid {input}: {reason}"),
            Self::Limit { quantity, max } => write!(f, "{quantity} exceeds the limit of {max}"),
            Self::Interrupted => f.write_str("the query has ended"),
        }
    }
}

impl std::error::Error for DocumentError {}

pub(crate) fn invalid(input: &'static str, reason: impl fmt::Display) -> DocumentError {
    DocumentError::Invalid { input, reason: format!("{reason:#}") }
}

pub(crate) fn check_limit(quantity: &'static str, value: usize, max: usize) -> Result<()> {
    if value > max { Err(DocumentError::Limit { quantity, max }) } else { Ok(()) }
}
