//! The state of erasures in the state machine, and their errors.

use std::ops::Range;

use pyralog_runtime::IoError;

use super::{AppendError, PartitionStateMachine, ReadError};
use crate::ids::Offset;
use crate::partition_file::TierError;
use crate::segment_writer::SegmentWriteError;

/// The reason why records cannot be erased. The records of a committed marker stay hidden from readers.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EraseError {
    /// Records could not be read.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// A batch cannot be rewritten without some of its records.
    #[error(
        "the batch with the offsets {} to {} (exclusive) can only be erased as a whole, because \
         it is too large or does not consist of rows",
        .offsets.start,
        .offsets.end
    )]
    Indivisible {
        /// The offsets of the batch.
        offsets: Range<Offset>,
    },
    /// The marker could not be synced.
    #[error("{0}")]
    Unsynced(#[from] AppendError),
    /// A new segment could not be written.
    #[error("cannot rewrite a segment: {0}")]
    Write(#[from] SegmentWriteError),
    /// A file system operation failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// An object could not be replaced or deleted.
    #[error("{0}")]
    Tier(#[from] TierError),
    /// A new segment would use up the disk space that appends need.
    #[error("the disk has {free} bytes free, but rewriting a segment needs {needed}")]
    NoSpace {
        /// The required free space, in bytes.
        needed: u64,
        /// The actual free space, in bytes.
        free: u64,
    },
}

impl PartitionStateMachine {
    /// Returns the committed erasure markers that have not been applied. A marker below the low watermark has no effect, because
    /// the records that it lists are below the watermark too.
    pub(crate) fn pending_erasures(&self) -> &[Offset] {
        self.transactions.erasures.pending(self.low..self.committed())
    }

    /// Notes that the markers below `end` have been applied.
    pub(crate) fn note_erased(&mut self, end: Offset) {
        self.transactions.erasures.note_applied(end);
    }

    /// Drops the records of closed segments from the tail.
    pub(crate) fn evict_closed(&mut self) {
        self.tail.shrink(0, self.head.segment);
    }
}
