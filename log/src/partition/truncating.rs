//! The error type for truncating the start of a log.

use pyralog_runtime::IoError;

use super::{AppendError, TreeFault};
use crate::ids::Offset;

/// The reason why the start of a log could not be truncated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TruncateError {
    /// The offset is above the high watermark.
    #[error(
        "the log cannot start at that offset: the readable offsets are {low} to {high} \
         (exclusive), and the highest allowed start is {high}"
    )]
    OutOfRange {
        /// The first readable offset.
        low: Offset,
        /// The offset after the last readable record. Records can be deleted at most up to this offset.
        high: Offset,
    },
    /// The records to delete are not on stable storage and cannot be synced.
    #[error("{0}")]
    Unsynced(#[source] AppendError),
    /// No published checkpoint covers the records to delete, and the Merkle tree has stopped.
    #[error("records cannot be deleted from a log whose Merkle tree has stopped: {0}")]
    Unproven(TreeFault),
    /// The manifest could not be written, or files could not be deleted. Leftover files are deleted when the partition
    /// is next opened.
    #[error("{0}")]
    Io(#[from] IoError),
}
