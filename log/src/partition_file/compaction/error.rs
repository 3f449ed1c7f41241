//! The errors of a compaction run.

use pyralog_runtime::IoError;

use crate::partition::ReadError;
use crate::segment_writer::SegmentWriteError;

/// The reason why a compaction run ended early. Swaps that the run has already completed remain in effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompactError {
    /// A segment cannot be read. Compaction never removes corrupt records, so that segment and all later ones stay
    /// unchanged.
    #[error("compaction cannot read a segment: {0}")]
    Read(#[from] ReadError),
    /// The compacted segment could not be written.
    #[error("cannot write the compacted segment: {0}")]
    Write(#[from] SegmentWriteError),
    /// A file system operation failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// There is not enough disk space to write the new segment next to the old ones and still leave room for appends.
    #[error(
        "compaction stopped: the disk has {free} bytes free, but {needed} are needed; free some \
         space, and the next run will continue"
    )]
    NoSpace {
        /// The required free space, in bytes.
        needed: u64,
        /// The actual free space, in bytes.
        free: u64,
    },
}
