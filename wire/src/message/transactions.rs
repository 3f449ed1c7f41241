//! Messages for transactions, and for offsets that do not split a transaction.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// One step of a transaction, sent to the transaction coordinator. Every step can be retried.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Transact {
    /// The transactional id.
    pub id: String,
    /// The action to perform.
    pub step: TransactionStep,
    /// The producer id from the last response, or -1 for the first `Begin` of a producer.
    pub producer: i64,
    /// The epoch from the last response.
    pub epoch: i16,
    /// For `Begin`: the time after which the open transaction is aborted, in milliseconds.
    pub timeout_ms: u32,
    /// For `Add`: the partitions that the producer is about to append to.
    pub partitions: Vec<LogPartition>,
    /// For `Add`: the consumer group that `offsets` belong to.
    pub group: String,
    /// For `Add`: the offsets that are committed if the transaction commits.
    pub offsets: Vec<PartitionOffset>,
}

/// The action of a [`Transact`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TransactionStep {
    /// Aborts the open transaction of the transactional id, if any, and returns a new epoch for the next transaction.
    Begin,
    /// Adds partitions and offsets to the transaction.
    Add,
    /// Commits the transaction.
    Commit,
    /// Aborts the transaction.
    Abort,
}

/// The response to a [`Transact`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TransactionEpoch {
    /// The producer id for the next request.
    pub producer: i64,
    /// The epoch for the next request.
    pub epoch: i16,
    /// The id of the producer session for the transaction's batches.
    pub session: u64,
    /// The epoch of that producer session. Sequence numbers start at 0 in each transaction and partition.
    pub session_epoch: u32,
}

/// Appends the transactional batches of the payload to a partition that the transaction has added.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AppendInTransaction {
    /// The transactional id.
    pub id: String,
    /// The producer id of the transaction.
    pub producer: i64,
    /// The log to append to.
    pub log: LogId,
    /// The partition to append to.
    pub partition: PartitionId,
}

/// A partition of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogPartition {
    /// The id of the log.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
}

/// An offset in a partition of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionOffset {
    /// The id of the log.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
    /// The offset.
    pub offset: Offset,
}

/// Requests end offsets for all partitions of the given logs, such that no transaction has records on both sides of the
/// offsets.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SnapshotOffsets {
    /// The names of the logs.
    pub names: Vec<String>,
}

/// The response to [`SnapshotOffsets`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OffsetSnapshot {
    /// The id of each log, in the order of the request.
    pub logs: Vec<LogId>,
    /// The exclusive end offsets, ordered by log id and partition.
    pub ends: Vec<PartitionOffset>,
}

/// Requests the offset below which a partition's records are readable. The leader confirms the result with a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindStableOffset {
    /// The id of the log.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
}

/// The response to [`FindStableOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StableOffset {
    /// The high watermark, which is never after the first record of an open transaction.
    pub high: Offset,
    /// Whether a committed transaction may have records at or after `high`.
    pub hides_commit: bool,
}
