//! Messages for scrubbing, which rereads stored data to detect corruption.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Reads and verifies every closed segment of a partition that has a local file on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Scrub {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
}

/// The response to a [`Scrub`]. It is sent after every segment has been read once.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Scrubbed {
    /// Segments that were read.
    pub segments: u64,
    /// Bytes that were read.
    pub bytes: u64,
    /// The number of corrupt ranges in the segments.
    pub damaged_ranges: u64,
    /// The first corrupt ranges, in offset order. The limit is [`crate::limits::SCRUB_RANGES_MAX`].
    pub damaged: Vec<DamagedRange>,
}

/// A range of records in a segment that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DamagedRange {
    /// Base offset of the segment, as in its file name.
    pub segment: Offset,
    /// The offset of the first corrupt record. If only commit marks between records are corrupt, it is the offset of
    /// the following record.
    pub first: Offset,
    /// Offset after the last record.
    pub next: Offset,
}
