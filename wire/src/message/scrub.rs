//! Messages for scrubbing, which rereads stored data to detect corruption.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Reads and verifies each closed segment of a partition, if the segment has a local file on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Scrub {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
}

/// The response to a [`Scrub`]. It is sent after every segment has been read once.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Scrubbed {
    /// The number of segments that were read.
    pub segments: u64,
    /// The number of bytes that were read.
    pub bytes: u64,
    /// The number of corrupt ranges in the segments.
    pub damaged_ranges: u64,
    /// The first corrupt ranges, in offset order. The limit is [`crate::limits::SCRUB_RANGES_MAX`].
    pub damaged: Vec<DamagedRange>,
}

/// A range of unreadable records in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DamagedRange {
    /// The base offset of the segment, as in its file name.
    pub segment: Offset,
    /// The offset of the first corrupt record. If only commit marks between records are corrupt, it is the offset of
    /// the following record.
    pub first: Offset,
    /// The offset after the last record that the checksums cover.
    pub next: Offset,
}
