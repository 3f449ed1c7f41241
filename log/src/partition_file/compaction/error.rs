//! The errors of a compaction run.

use pyralog_runtime::IoError;

use crate::partition::ReadError;
use crate::segment_writer::SegmentWriteError;

/// The reason why a compaction run ended early. Swaps that the run has already completed remain in effect.
#[derive(Debug)]
#[non_exhaustive]
pub enum CompactError {
    /// A segment cannot be read. Compaction never removes corrupt records, so that segment and all later ones stay
    /// unchanged.
    Read(ReadError),
    /// The compacted segment could not be written.
    Write(SegmentWriteError),
    /// A file system operation failed.
    Io(IoError),
    /// There is not enough disk space to write the new segment next to the old ones and still leave room for appends.
    NoSpace {
        /// The required free space, in bytes.
        needed: u64,
        /// The actual free space, in bytes.
        free: u64,
    },
}

impl std::fmt::Display for CompactError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Read(error) => write!(formatter, "compaction cannot read a segment: {error}"),
            Self::Write(error) => write!(formatter, "cannot write the compacted segment: {error}"),
            Self::Io(error) => error.fmt(formatter),
            Self::NoSpace { needed, free } => write!(
                formatter,
                "compaction stopped: the disk has {free} bytes free, but {needed} are needed; \
                 free some space, and the next run will continue"
            ),
        }
    }
}

impl std::error::Error for CompactError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Read(error) => Some(error),
            Self::Write(error) => Some(error),
            Self::Io(error) => Some(error),
            Self::NoSpace { .. } => None,
        }
    }
}

impl From<IoError> for CompactError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

impl From<ReadError> for CompactError {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

impl From<SegmentWriteError> for CompactError {
    fn from(error: SegmentWriteError) -> Self {
        Self::Write(error)
    }
}
