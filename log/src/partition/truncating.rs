//! The error type for truncating the start of a log.

use std::fmt;

use pyralog_runtime::IoError;

use super::{AppendError, TreeFault};
use crate::ids::Offset;

/// The reason why the start of a log could not be truncated.
#[derive(Debug)]
#[non_exhaustive]
pub enum TruncateError {
    /// The offset is above the high watermark.
    OutOfRange {
        /// The first readable offset.
        low: Offset,
        /// The offset after the last readable record. Records can be deleted at most up to this offset.
        high: Offset,
    },
    /// The records to delete are not on stable storage and cannot be synced.
    Unsynced(AppendError),
    /// No published checkpoint covers the records to delete, and the Merkle tree has stopped.
    Unproven(TreeFault),
    /// The manifest could not be written, or files could not be deleted. Leftover files are deleted when the partition
    /// is next opened.
    Io(IoError),
}

impl fmt::Display for TruncateError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfRange { low, high } => write!(
                formatter,
                "the log cannot start at that offset: the readable offsets are {low} to {high} \
                 (exclusive), and the highest allowed start is {high}"
            ),
            Self::Unsynced(error) => error.fmt(formatter),
            Self::Unproven(fault) => write!(
                formatter,
                "records cannot be deleted from a log whose Merkle tree has stopped: {fault}"
            ),
            Self::Io(error) => error.fmt(formatter),
        }
    }
}

impl std::error::Error for TruncateError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Unsynced(error) => Some(error),
            Self::Io(error) => Some(error),
            Self::OutOfRange { .. } | Self::Unproven(_) => None,
        }
    }
}

impl From<IoError> for TruncateError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}
