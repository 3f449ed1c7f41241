//! The request and response types of a partition: tickets, results and errors.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::{IoError, IoErrorKind};

use crate::batch::BatchError;
use crate::budget::Budget;
use crate::durability::Durability;
use crate::ids::LogId;
use crate::ids::{Offset, Timestamp};
use crate::journal::Journal;
use crate::limits::UNWRITTEN_BYTES_DEFAULT;
use crate::partition_file::ReadAhead;
use crate::sessions::SessionError;

/// An opaque value that the caller uses to match an append to its result. The partition does not interpret it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ticket(pub u64, pub u64);

/// The position of an append in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the first record.
    pub base_offset: Offset,
    /// The offset after the last record.
    pub next_offset: Offset,
    /// The append time, which never decreases within a partition.
    pub append_time: Timestamp,
    /// Whether the append was a duplicate, in which case the offsets are those of the original.
    pub duplicate: bool,
}

/// An I/O failure that prevents further writes to a partition's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageFault {
    /// The kind of failure.
    pub kind: IoErrorKind,
    /// The operation that failed.
    pub operation: &'static str,
}

impl fmt::Display for StorageFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} failed: {:?}", self.operation, self.kind)
    }
}

impl StorageFault {
    /// Returns a message that explains why appends are currently rejected and how to fix the problem.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self.kind {
            IoErrorKind::NoSpace => {
                "the disk is full: delete or truncate logs, shorten their retention, or free \
                 space on the file system of the data directory; appends then resume automatically"
            }
            IoErrorKind::FileTooLarge => {
                "the server has reached its file size limit: raise it (`ulimit -f`, LimitFSIZE=) and restart the server"
            }
            IoErrorKind::TooManyFiles => {
                "the server has reached its limit of open files: raise it (`ulimit -n`, LimitNOFILE=) and restart the server"
            }
            _ => {
                "a file of the partition cannot be opened: see the server's log for the cause; \
                 the server retries automatically"
            }
        }
    }
}

impl From<&IoError> for StorageFault {
    fn from(error: &IoError) -> Self {
        Self { kind: error.kind(), operation: error.operation() }
    }
}

/// The reason that an append was rejected or will never be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The bytes are not valid producer batches.
    #[error("not a valid batch: {0}")]
    Invalid(#[from] BatchError),
    /// The append contains no batch.
    #[error("the append contains no batch")]
    Empty,
    /// The append exceeds the maximum size.
    #[error("an append of {found} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The limit, in bytes.
        max: usize,
        /// The actual length, in bytes.
        found: usize,
    },
    /// The append exceeds the maximum number of records.
    #[error("an append of {found} records exceeds the limit of {max}")]
    TooManyRecords {
        /// The limit.
        max: u64,
        /// The actual number.
        found: u64,
    },
    /// Earlier batches of the producer session are missing. Nothing was appended.
    #[error("sequence gap: the next expected sequence number is {expected}")]
    SequenceGap {
        /// The next expected sequence number.
        expected: u64,
    },
    /// The partition does not know the producer session. It was never started, or was evicted after a long period of
    /// inactivity.
    #[error("unknown producer session: begin at sequence 0")]
    UnknownSession,
    /// The producer session was taken over with a newer epoch.
    #[error("the producer session was taken over and is now at epoch {epoch}")]
    SessionFenced {
        /// The current epoch of the session.
        epoch: u32,
    },
    /// The append is a duplicate, but is so old that the offsets of the original are no longer known.
    #[error(
        "the duplicate is older than the deduplication window: the next expected sequence number \
         is {expected}"
    )]
    DuplicateTooOld {
        /// The next expected sequence number.
        expected: u64,
    },
    /// Some batches of the append are duplicates and some are new. Send them one at a time.
    #[error("some batches are duplicates and some are new: send them one at a time")]
    PartlyDuplicate,
    /// A batch has offsets that do not continue from the end of the log. Nothing was appended.
    #[error("the batches do not begin at offset {expected}, where the log ends")]
    OffsetMismatch {
        /// The next expected offset.
        expected: Offset,
    },
    /// The partition does not end at the offset that a conditional append expects. Nothing was appended.
    #[error("the partition ends at offset {end}, not at the expected offset")]
    ConditionFailed {
        /// The offset at which the partition ended. All records below it are committed.
        end: Offset,
    },
    /// The log is an in-memory log, so it cannot provide the requested durability.
    #[error("a memory-only log does not support `{requested}` durability")]
    Unsupported {
        /// The requested durability level.
        requested: Durability,
    },
    /// The log has proofs, so it accepts neither transactions nor offset gaps. Proofs cover every record, so aborted
    /// records could not be hidden.
    #[error(
        "a log with proofs does not accept transactions or gaps in its offsets: use another log"
    )]
    ProofsEnabled,
    /// The partition has reached its limit of tracked offset ranges for aborted transactions.
    #[error(
        "the log has too many aborted transactions: shorten its retention, or enable compaction"
    )]
    TooManyTransactions,
    /// Another replica leads the partition. Either nothing was appended, or the records were appended here and may or
    /// may not exist on the new leader.
    #[error("another replica leads the partition: send the request to the leader")]
    NotLeader,
    /// The disk cannot keep up, and the memory for unwritten records is exhausted. Nothing was appended. Retry shortly.
    #[error("the partition's buffers are full: try again")]
    Busy,
    /// The device is full, or the quota or file size limit is reached. Nothing was appended. The partition resumes as
    /// soon as space is available.
    #[error("{}", .0.remedy())]
    NoSpace(StorageFault),
    /// A log that never evicts has filled its share of a memory-only server. Nothing was appended.
    #[error(
        "the log's memory is full, and a compacted or internal log drops no records: delete data, or raise --max-memory or \
         the log's --max-bytes"
    )]
    MemoryFull,
    /// A log that evicts has too small a share of a memory-only server to keep the append. Nothing was appended.
    #[error(
        "the append needs {needed} bytes, but the partition's share of the memory is {share}: send smaller batches, use fewer \
         partitions, or raise --max-memory"
    )]
    AboveShare {
        /// The size of the append's buffer in bytes.
        needed: u64,
        /// The bytes that the partition may use.
        share: u64,
    },
    /// A write or sync failed, so the state on disk is unknown. Nothing is acknowledged until the partition is
    /// reopened. The reopened log may or may not contain the append.
    #[error("the partition stopped after a disk error: {0}")]
    Poisoned(StorageFault),
    /// The partition is closed or closing. A pending append may or may not be in the log afterwards.
    #[error("the partition is closed")]
    Closed,
}

impl From<SessionError> for AppendError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Unknown => Self::UnknownSession,
            SessionError::Fenced { epoch } => Self::SessionFenced { epoch },
            SessionError::Gap { expected } => Self::SequenceGap { expected },
            SessionError::TooOld { expected } => Self::DuplicateTooOld { expected },
        }
    }
}

/// The immediate result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a rejected append is not reported anywhere else"]
pub enum ImmediateAppendResult {
    /// The append has already reached the requested durability level.
    Done(Appended),
    /// The append was accepted. [`Completions::completed`] will be called once with its ticket.
    Pending,
    /// The append was rejected, and nothing changed.
    Refused(AppendError),
}

/// The receiver for the results of pending appends.
pub trait Completions {
    /// Reports that the append with `ticket` has reached its durability level, or never will. This method is called by
    /// the partition's own task on the owning core, never from within `Partition::append`.
    fn completed(&self, ticket: Ticket, outcome: Result<Appended, AppendError>);

    /// Reports the size and duration of a write group's disk write, for histograms.
    fn wrote(&self, sample: WriteSample) {
        let _ = sample;
    }

    /// Reports that an in-memory partition has removed records, so that it may accept appends again.
    fn freed_memory(&self) {}

    /// Reports that an in-memory partition will soon be full unless it is compacted.
    fn needs_compaction(&self) {}

    /// Reports that a partition ran out of disk space or could not reopen its file, and is rejecting appends for now.
    /// It is called for each attempt.
    fn starved(&self, fault: StorageFault) {
        let _ = fault;
    }

    /// Returns the core's memory budget for records that are acknowledged at `memory` durability before they are
    /// written. The partition calls this once, when it opens. By default, each partition has its own budget.
    fn unwritten(&self) -> Budget {
        Budget::new(UNWRITTEN_BYTES_DEFAULT)
    }

    /// Returns the core's read-ahead state for file readers, which uses the core's fetch memory budget. The partition
    /// calls this once, when it opens. By default, nothing is read ahead.
    fn read_ahead(&self) -> Rc<ReadAhead> {
        Rc::new(ReadAhead::new(Budget::new(0)))
    }

    /// Returns the core's journal, if the partitions of `log` may use it. A partition calls this once, when it opens.
    fn journal(&self, log: LogId) -> Option<Rc<Journal>> {
        let _ = log;
        None
    }

    /// Returns whether the core's buffers exceed their memory target. If so, a partition keeps almost nothing in its
    /// tail cache after a write, and even consumers that are caught up must read from the file.
    fn is_short(&self) -> bool {
        false
    }
}

/// The measurements of one disk write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteSample {
    /// The number of bytes written, a multiple of the block size.
    pub bytes: usize,
    /// The duration of the write.
    pub duration: Duration,
    /// Whether the data was on stable storage when the write completed.
    pub synced: bool,
}

/// The low watermark, high watermark and end offset of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// First offset that can be read.
    pub low: Offset,
    /// The offset after the last record that readers can see. All earlier records have reached the log's durability
    /// level.
    pub high: Offset,
    /// The next offset to be assigned.
    pub end: Offset,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct PartitionReadResult {
    /// The data, in order. It consists of whole batches and, if it was read from files, the commit marks between them.
    pub slices: Vec<Slice>,
    /// The offset of the first record in `slices`, or the requested offset if there is no record.
    pub first_offset: Offset,
    /// The offset at which to continue reading.
    pub next_offset: Offset,
    /// The partition's watermarks at the time of the read.
    pub watermarks: Watermarks,
    /// Whether the data was read from a file or the object store, because the tail cache had evicted it.
    pub is_from_file: bool,
    /// Whether the data had been read ahead before this fetch.
    pub is_ahead: bool,
}

impl PartitionReadResult {
    /// Returns the total length of the slices in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slices.iter().map(|slice| slice.len()).sum()
    }

    /// Returns whether the read returned no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }
}

/// A partition's counters since it was opened, and its current usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionStats {
    /// Appends accepted.
    pub appends: u64,
    /// Appends recognized as duplicates.
    pub duplicates: u64,
    /// Appends rejected.
    pub rejected: u64,
    /// Batches accepted.
    pub batches: u64,
    /// Records accepted.
    pub records: u64,
    /// Bytes of batches accepted.
    pub bytes: u64,
    /// Write groups written to disk.
    pub groups: u64,
    /// Bytes written to disk, including padding and rewritten blocks.
    pub written_bytes: u64,
    /// Separate sync calls, not counting writes that sync themselves.
    pub syncs: u64,
    /// Reads served from memory.
    pub tail_reads: u64,
    /// Reads served from files.
    pub file_reads: u64,
    /// Bytes returned to readers.
    pub read_bytes: u64,
    /// Records evicted from an in-memory log.
    pub evicted_records: u64,
    /// Records removed from the start of the log by retention or truncation.
    pub removed_records: u64,
    /// Segments removed by retention or truncation.
    pub removed_segments: u64,
    /// The total size of the removed segments, in bytes.
    pub removed_bytes: u64,
    /// Bytes of buffers in use: the tail cache or in-memory log, and the queued write groups.
    pub memory_bytes: u64,
    /// The total size of the segment files up to the end of their data, in bytes.
    pub file_bytes: u64,
    /// The number of segments.
    pub segments: u64,
    /// Segments in the object store.
    pub remote_segments: u64,
    /// The total size of the segments in the object store, in bytes.
    pub remote_bytes: u64,
    /// The number of producer sessions tracked.
    pub sessions: u64,
    /// Records known to be corrupt.
    pub corrupt_records: u64,
    /// Whether a write or sync failed, so that nothing more is acknowledged.
    pub poisoned: bool,
    /// Whether the last attempt to write ran out of disk space.
    pub no_space: bool,
    /// The operation that failed or ran out of disk space, and the kind of error.
    pub fault: Option<StorageFault>,
}
