//! Messages of the data path: append, fetch and offset lookup. They have a fixed size and no pointers.

use pyralog_formats::durability::{Acks, Durability};
use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};

use crate::raw::OptionalDurabilityAsNumber;

/// Appends the batches in the payload to one partition atomically.
///
/// The payload is one or more unsealed batches, each padded to 64 bytes (`docs/internals/formats.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Append {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The durability that the acknowledgement must guarantee. `None` uses the log's durability.
    #[rkyv(with = OptionalDurabilityAsNumber)]
    pub durability: Option<Durability>,
    /// The replicas that must have the batches before the acknowledgement. Added in protocol version 2.
    #[rkyv(with = Skip)]
    pub acks: Acks,
}

/// Appends like [`Append`], but only if the partition ends at `expected_end`. The log must be `synced`.
///
/// The append is always `synced` on a write quorum. If the batch is a duplicate, it is acknowledged without checking
/// the condition. The request has its own kind, so that an older server rejects it instead of ignoring the condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AppendIf {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The offset at which the leader's log must end. Uncommitted records and transaction markers count toward that
    /// end.
    pub expected_end: Offset,
    /// Whether the acknowledgement waits for [`Acks::All`] instead of [`Acks::Quorum`].
    pub waits_for_all: bool,
}

/// The response to an [`Append`] or an [`AppendIf`], with the offsets assigned to its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset after the last record.
    pub next_offset: Offset,
    /// The time at which the partition's owner accepted the batches.
    pub append_time: Timestamp,
    /// Whether the batches had already been appended. The offsets are then those of the original append.
    pub duplicate: bool,
}

/// The freshness that a read requires. Every level returns only committed records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadLevel {
    /// Reads the records that the partition's leader considers committed.
    #[default]
    Committed,
    /// Reads every record that is committed when the server starts to execute the request. The leader first confirms
    /// that it is still the leader.
    Linearizable,
    /// Reads at least every record below `after`, which the client has written or read before. Any replica that has
    /// these records can respond.
    Session {
        /// The offset after the last record that the client has written or read.
        after: Offset,
    },
    /// Reads the records that any one replica considers committed. The replica may lack the newest records for as long
    /// as it is partitioned from the others.
    Eventual,
    /// Reads at least every committed record that a [read quorum](crate::Quorums) of the replicas stores. Any replica can
    /// respond.
    Quorum,
    /// Reads at least every record that was committed `staleness_ms` before the server starts to execute the request.
    /// Any replica can respond.
    Bounded {
        /// The maximum staleness, in milliseconds.
        staleness_ms: u64,
    },
}

impl ReadLevel {
    /// Returns whether replicas other than the leader may respond.
    #[must_use]
    pub const fn is_for_replicas(self) -> bool {
        matches!(self, Self::Session { .. } | Self::Eventual | Self::Quorum | Self::Bounded { .. })
    }
}

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FetchFrom {
    /// The low watermark, which is the offset of the oldest available record.
    Earliest,
    /// The high watermark, which is the offset of the next record to become visible.
    Latest,
    /// A specific offset.
    Offset(Offset),
    /// The first batch that holds a record created at or after this time.
    Time(Timestamp),
}

/// Reads batches from one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fetch {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The start position. The response starts with the batch that *contains* this position.
    pub from: FetchFrom,
    /// The server responds once this many bytes are available, or when `wait_ms` has passed. With 0, it responds
    /// immediately.
    pub bytes_min: u32,
    /// The maximum size of the payload in bytes. If a batch is available, at least one whole batch is returned, even if
    /// it exceeds this size.
    pub bytes_max: u32,
    /// The maximum time to wait for `bytes_min`, in milliseconds.
    pub wait_ms: u32,
    /// The required freshness of the response. Added in protocol version 2.
    #[rkyv(with = Skip)]
    pub level: ReadLevel,
}

/// The response to a [`Fetch`]. It gives the offsets of the payload within the partition.
///
/// The payload is a sequence of sealed batches and commit marks. Readers recognize marks by their magic bytes and skip
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fetched {
    /// The offset of the first record in the payload, or the requested offset if the payload is empty. It may be lower
    /// than requested, because batches are sent whole.
    pub first_offset: Offset,
    /// The offset at which to fetch next.
    pub next_offset: Offset,
    /// Oldest offset of the partition.
    pub low: Offset,
    /// Offset after the last committed record of the partition.
    pub high: Offset,
}

/// Requests the offset of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindOffset {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The position to resolve.
    pub at: FetchFrom,
    /// The required freshness of the response. Added in protocol version 2.
    #[rkyv(with = Skip)]
    pub level: ReadLevel,
}

/// The response to a [`FindOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OffsetFound {
    /// The offset, or `high` if the position is in the future.
    pub offset: Offset,
    /// Oldest offset of the partition.
    pub low: Offset,
    /// Offset after the last committed record of the partition.
    pub high: Offset,
}

/// Passes a member's request to the coordinator of its consumer group, which is the core that leads the given
/// partition. The leader of the offsets log accepts requests for every group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AskCoordinator {
    /// The offsets log, or the coordinators log.
    pub log: LogId,
    /// The partition that stores the coordinator's state.
    pub partition: PartitionId,
}

/// The response to an [`AskCoordinator`]. Its content is the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CoordinatorAnswered {}

/// Reads the batch that contains an offset, even if its transaction is open or was aborted.
///
/// The response has no batch if the record at the offset is not committed yet, or if retention has deleted it. To
/// distinguish the two cases, compare the offset with `low` in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FetchBatch {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// An offset in the batch.
    pub offset: Offset,
}
