//! Benchmark failures, classified by what the caller can do about them.

use std::fmt;

/// The failure of a benchmark command. The command line converts it to an exit code.
#[derive(Debug)]
#[non_exhaustive]
pub enum Failure {
    /// The scenario or the flags are invalid, and nothing was run.
    Usage(String),
    /// No server responded.
    Unavailable(String),
    /// A signal stopped the benchmark.
    Interrupted,
    /// Any other failure.
    Failed(anyhow::Error),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(message) | Self::Unavailable(message) => f.write_str(message),
            Self::Interrupted => f.write_str("interrupted; everything is cleaned up"),
            Self::Failed(error) => write!(f, "{error:#}"),
        }
    }
}

impl std::error::Error for Failure {}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.into())
    }
}
