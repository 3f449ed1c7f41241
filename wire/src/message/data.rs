//! Messages of the data path: append, fetch, find an offset. Fixed size, no pointers.

use pyralog_formats::durability::{Acks, Durability};
use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};

use crate::raw::OptionalLevel;

/// Appends the batches in the payload to one partition, all or none.
///
/// The payload is one or more unsealed batches, each padded to 64 bytes (`docs/reference/formats.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Append {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// What the acknowledgement shall mean; `None` is the log's own level.
    #[rkyv(with = OptionalLevel)]
    pub durability: Option<Durability>,
    /// Which replicas shall have them when it comes. Version 2.
    #[rkyv(with = Skip)]
    pub acks: Acks,
}

/// Where the batches of an [`Append`] went.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset after the last record.
    pub next_offset: Offset,
    /// When the owner of the partition took them.
    pub append_time: Timestamp,
    /// Whether they had been appended before: the offsets are those of the first time.
    pub duplicate: bool,
}

/// How new the answer to a read has to be. Whatever the level, it has final records only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadLevel {
    /// What the leader of the partition takes for final.
    #[default]
    Committed,
    /// Every record that is final when the server begins to carry out the request: a leader makes sure that no other has taken over.
    Linearizable,
    /// Every record below this offset, which the reader has written or read before. Any replica that has them answers.
    Session {
        /// The offset after the last of these records.
        after: Offset,
    },
    /// What any replica takes for final: it may have missed the newest records, for as long as it is cut off.
    Eventual,
}

impl ReadLevel {
    /// Whether other replicas than the leader may answer.
    #[must_use]
    pub const fn is_for_replicas(self) -> bool {
        matches!(self, Self::Session { .. } | Self::Eventual)
    }
}

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FetchFrom {
    /// The low watermark: the oldest record there is.
    Earliest,
    /// The high watermark: the next record to come.
    Latest,
    /// This offset.
    Offset(Offset),
    /// The first batch that holds a record created at or after this time.
    Time(Timestamp),
}

/// Reads batches from one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fetch {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// Where to begin. The answer starts with the batch that *contains* this position.
    pub from: FetchFrom,
    /// Answer once this many bytes are there, or `wait_ms` passed. 0 answers at once.
    pub bytes_min: u32,
    /// Answer with at most this many bytes, but with one whole batch if there is any.
    pub bytes_max: u32,
    /// How long to wait for `bytes_min`, in milliseconds.
    pub wait_ms: u32,
    /// How new the answer has to be. Version 2.
    #[rkyv(with = Skip)]
    pub level: ReadLevel,
}

/// Where the payload of the answer to a [`Fetch`] lies in its partition.
///
/// The payload is a stream of sealed batches and commit marks; readers skip marks by their magic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fetched {
    /// Offset of the first record in the payload; what was asked for if the payload is empty. May
    /// be lower than asked for: batches are sent whole.
    pub first_offset: Offset,
    /// Where to fetch next.
    pub next_offset: Offset,
    /// Oldest offset of the partition.
    pub low: Offset,
    /// Offset after the last committed record of the partition.
    pub high: Offset,
}

/// Asks for the offset of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindOffset {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// The position.
    pub at: FetchFrom,
    /// How new the answer has to be. Version 2.
    #[rkyv(with = Skip)]
    pub level: ReadLevel,
}

/// The answer to a [`FindOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OffsetFound {
    /// The offset; `high` if the position lies in the future.
    pub offset: Offset,
    /// Oldest offset of the partition.
    pub low: Offset,
    /// Offset after the last committed record of the partition.
    pub high: Offset,
}

/// Has the core that owns the positions of a consumer group answer one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AskCoordinator {
    /// The log of positions.
    pub log: LogId,
    /// The partition that has those of the group.
    pub partition: PartitionId,
}

/// The answer to an [`AskCoordinator`]: the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CoordinatorAnswered {}

/// Reads the batch that contains an offset, even if its transaction is open or was aborted.
///
/// The response has no batch if the offset is not committed yet, or if retention has deleted it. Then `low` shows which.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FetchBatch {
    /// The log.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// An offset in the batch.
    pub offset: Offset,
}
