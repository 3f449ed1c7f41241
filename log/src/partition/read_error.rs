//! The error type for reading records.

use std::ops::Range;

use pyralog_runtime::{IoError, IoErrorKind};

use crate::ids::Offset;
use crate::remote::RemoteError;

/// The reason why a read failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The offset is below the low watermark or above the high watermark.
    #[error("offset out of range: the readable offsets are {low} to {high} (exclusive)")]
    OutOfRange {
        /// The first readable offset.
        low: Offset,
        /// The offset after the last readable record.
        high: Offset,
    },
    /// The records are corrupt on disk. A reader can resume at the end of the range.
    #[error(
        "the records at offsets {} to {} (exclusive) are corrupt on disk",
        .offsets.start,
        .offsets.end
    )]
    Corrupt {
        /// The offsets of the corrupt records.
        offsets: Range<Offset>,
    },
    /// The file could not be read.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The records are in the object store, and the request to it failed. Local records remain readable.
    #[error("{0}")]
    Remote(#[from] RemoteError),
    /// The records are in the object store, but the server has no object store configured.
    #[error(
        "the records are in an object store: start the server with the tier.url that was set when \
         they were uploaded"
    )]
    NoTier,
    /// The partition has no key index.
    #[error("the partition has no key index")]
    NoKeyIndex,
    /// The partition is closed.
    #[error("the partition is closed")]
    Closed,
}

impl ReadError {
    /// Returns whether the local file is corrupt, missing or on a failing device. Another copy of the records may still
    /// be readable.
    #[must_use]
    pub fn is_local_disk_error(&self) -> bool {
        match self {
            Self::Corrupt { .. } => true,
            Self::Io(error) => matches!(error.kind(), IoErrorKind::Device | IoErrorKind::NotFound),
            _ => false,
        }
    }
}
