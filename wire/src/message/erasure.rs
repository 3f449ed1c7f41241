//! Messages that erase chosen records, and report the progress of their removal.

use std::ops::Range;

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Erases records of a partition. The response is sent once the erasure is synced on a write quorum, and the leader hides the
/// records. The replicas then remove them in the background.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct EraseRecords {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The offsets of the records, in at most [`crate::limits::ERASED_RANGES_MAX`] ranges below the high watermark. Without a
    /// range, the request only checks that the log allows erasure.
    pub ranges: Vec<Range<Offset>>,
}

/// The response to an [`EraseRecords`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RecordsErased {
    /// The offset after the partition's newest erasure, or zero if it has none.
    pub end: Offset,
}

/// Requests the newest erasure of a partition, and optionally waits for about a second until erasures are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindErasure {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The [`RecordsErased::end`] of the erasures to wait for, or zero.
    pub until: Offset,
}

/// The response to a [`FindErasure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ErasureFound {
    /// The offset after the partition's newest erasure, or zero if it has none.
    pub end: Offset,
    /// Whether every reachable replica has removed the records of the erasures before `until`.
    pub is_complete: bool,
}
