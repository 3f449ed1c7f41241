//! The error type for reading records.

use std::fmt;
use std::ops::Range;

use pyralog_runtime::{IoError, IoErrorKind};

use crate::ids::Offset;
use crate::remote::RemoteError;

/// The reason why a read failed.
#[derive(Debug)]
#[non_exhaustive]
pub enum ReadError {
    /// The offset is below the low watermark or above the high watermark.
    OutOfRange {
        /// The first readable offset.
        low: Offset,
        /// The offset after the last readable record.
        high: Offset,
    },
    /// The records are corrupt on disk. A reader can resume at the end of the range.
    Corrupt {
        /// The offsets of the corrupt records.
        offsets: Range<Offset>,
    },
    /// The file could not be read.
    Io(IoError),
    /// The records are in the object store, and the request to it failed. Local records remain readable.
    Remote(RemoteError),
    /// The records are in the object store, but the server has no object store configured.
    NoTier,
    /// The partition has no key index.
    NoKeyIndex,
    /// The partition is closed.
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

impl fmt::Display for ReadError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfRange { low, high } => {
                write!(
                    formatter,
                    "offset out of range: the readable offsets are {low} to {high} (exclusive)"
                )
            }
            Self::Corrupt { offsets } => write!(
                formatter,
                "the records at offsets {} to {} (exclusive) are corrupt on disk",
                offsets.start, offsets.end
            ),
            Self::Io(error) => error.fmt(formatter),
            Self::Remote(error) => error.fmt(formatter),
            Self::NoTier => formatter.write_str(
                "the records are in an object store: start the server with the tier.url that was \
                 set when they were uploaded",
            ),
            Self::NoKeyIndex => formatter.write_str("the partition has no key index"),
            Self::Closed => formatter.write_str("the partition is closed"),
        }
    }
}

impl std::error::Error for ReadError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io(error) => Some(error),
            Self::Remote(error) => Some(error),
            _ => None,
        }
    }
}

impl From<RemoteError> for ReadError {
    fn from(error: RemoteError) -> Self {
        Self::Remote(error)
    }
}

impl From<IoError> for ReadError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}
