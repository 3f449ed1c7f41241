//! Messages for routing requests to logs and for administering logs.

use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use rkyv::{Archive, Deserialize, Serialize};

use crate::config::{LogChanges, LogConfig, LogOptions};
use crate::message::handshake::ShardAddress;

/// Requests the owners of the partitions of the given logs.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Metadata {
    /// Names of the logs.
    pub names: Vec<String>,
}

/// The response to a [`Metadata`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Routes {
    /// The version of the routes. It increases with every change to the catalog or to ownership.
    pub version: u64,
    /// The listening address of each shard, in shard order.
    pub shards: Vec<ShardAddress>,
    /// The logs that exist, in request order.
    pub logs: Vec<LogRoute>,
    /// The names of the logs that do not exist, in request order.
    pub unknown: Vec<String>,
}

/// The owners of a log's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogRoute {
    /// The id of the log. A log that is deleted and recreated with the same name gets a new id.
    pub id: LogId,
    /// The name.
    pub name: String,
    /// The configuration of the log.
    pub config: LogConfig,
    /// The owning shard of each partition, indexed by partition.
    pub shards: Vec<u16>,
}

/// Requests the shards that can serve reads of a partition if the read level allows [any
/// replica](crate::message::ReadLevel::is_for_replicas).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindReplicas {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
}

/// The response to a [`FindReplicas`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicasFound {
    /// One shard of each node that has a replica.
    pub shards: Vec<u16>,
}

/// Requests the server's file that contains a record, so that a program on the same host can read the file directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindFile {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The offset of the record.
    pub offset: Offset,
}

/// The response to a [`FindFile`]. The file contains the records up to `end`, which are committed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FileFound {
    /// The path of the file on the server's host. It is empty if no file contains the record.
    pub path: String,
    /// An id for the current contents of the file. It differs when the file is reused, and between files with the same
    /// path on different hosts. See [`pyralog_formats::mark::StampKey::name`].
    pub name: u64,
    /// The byte position in the file at which to start reading.
    pub position: u64,
    /// The offset of the record at `position`. It is at or before the requested offset.
    pub offset: Offset,
    /// The offset after the last record that may be read from the file.
    pub end: Offset,
}

/// Creates a log. The response is its [`LogDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateLog {
    /// The name of the log. See [`crate::name`] for the rules.
    pub name: String,
    /// The configuration of the log.
    pub config: LogConfig,
}

/// Creates a log from a partial configuration. The response is its [`LogDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateLogWith {
    /// The name of the log. See [`crate::name`] for the rules.
    pub name: String,
    /// The explicit settings. All other settings get the server's defaults.
    pub options: LogOptions,
}

/// Adds partitions to a log. The response is its new [`LogDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AddPartitions {
    /// Name of the log.
    pub name: String,
    /// The new total number of partitions, including the existing ones.
    pub partitions: u32,
}

/// Requests a [`LogDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeLog {
    /// Name of the log.
    pub name: String,
}

/// Requests a page of the logs, ordered bytewise by name.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListLogs {
    /// The prefix that names must have. It is empty to list all names.
    pub prefix: String,
    /// The name after which the page starts. It is empty for the first page.
    pub after: String,
    /// The page size, from 1 to [`crate::limits::LIST_PAGE_LOGS_MAX`] logs.
    pub limit: u32,
}

/// The response to a [`ListLogs`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogPage {
    /// The logs, ordered by name, without the state of their partitions.
    pub logs: Vec<LogDescription>,
    /// Whether more entries follow this page.
    pub more: bool,
}

/// Changes the configuration of a log. The response is its new [`LogDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AlterLog {
    /// Name of the log.
    pub name: String,
    /// The changes to apply.
    pub changes: LogChanges,
}

/// Deletes a log and its records.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeleteLog {
    /// Name of the log.
    pub name: String,
}

/// The response to a [`DeleteLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Deleted {
    /// The id of the deleted log.
    pub id: LogId,
}

/// Deletes the records of a partition before an offset, which becomes the partition's start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TruncateLog {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The first offset to keep. It must not exceed the high watermark. If it is below the low watermark, nothing
    /// changes.
    pub before: Offset,
}

/// The response to a [`TruncateLog`]. It is sent once the truncation is on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Truncated {
    /// Oldest offset of the partition.
    pub low: Offset,
}

/// The identity, configuration and state of a log.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogDescription {
    /// The id of the log, which is never reused.
    pub id: LogId,
    /// The time at which the log was created.
    pub created: Timestamp,
    /// The name.
    pub name: String,
    /// The configuration of the log.
    pub config: LogConfig,
    /// The log's partitions, ordered by number. The list is empty in listings.
    pub partitions: Vec<PartitionInfo>,
}

/// The state of a partition at the time of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionInfo {
    /// The partition's number within the log.
    pub partition: PartitionId,
    /// The index of the owning shard.
    pub shard: u16,
    /// Whether the partition's file has failed. The partition is still readable, but rejects appends until the server
    /// restarts.
    pub failed: bool,
    /// The number of segments, or 0 for an in-memory partition.
    pub segments: u32,
    /// The oldest readable offset.
    pub low: Offset,
    /// The offset after the last committed record. Readers see the records before it.
    pub high: Offset,
    /// The offset after the last accepted record.
    pub end: Offset,
    /// The size in bytes of the partition's files, or of its batches if it is in memory.
    pub bytes: u64,
    /// The number of known corrupt ranges. Readers are notified of each range, and resume after it.
    pub damaged_ranges: u32,
    /// The compaction statistics, which are all zero if the log is not compacted.
    pub compaction: CompactionInfo,
    /// The object store statistics, which are all zero if the log is not tiered.
    pub store: StoreInfo,
    /// The progress of the partition's Merkle tree, if the log has proofs.
    pub tree: Option<TreeInfo>,
}

/// The compaction work done on a partition since it was opened, and the work that remains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CompactionInfo {
    /// The time at which the last compaction run ended, or 0 before the first. It persists across restarts.
    pub ran: Timestamp,
    /// The offset below which records are compacted.
    pub clean: Offset,
    /// The size in bytes of the closed segments that are eligible for compaction, as of the last check.
    pub bytes: u64,
    /// The size in bytes of the eligible segments that are new since the last run.
    pub dirty_bytes: u64,
    /// The number of records removed because a newer record has the same key.
    pub removed_records: u64,
    /// Tombstones removed.
    pub removed_tombstones: u64,
}

/// The object store statistics of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StoreInfo {
    /// The number of segments in the object store.
    pub segments: u32,
    /// The total size in bytes.
    pub bytes: u64,
    /// The number of segments in the object store whose local file was deleted.
    pub remote_only_segments: u32,
    /// The size of the segments that exist only in the object store, in bytes.
    pub remote_only_bytes: u64,
    /// The number of closed segments that have not been uploaded yet.
    pub waiting_segments: u32,
    /// The total size in bytes of the segments that have not been uploaded yet.
    pub waiting_bytes: u64,
}

/// The progress of a partition's Merkle tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TreeInfo {
    /// The number of batches that have been hashed.
    pub batches: u64,
    /// The number of records on stable storage that have not been hashed yet.
    pub lag_records: u64,
    /// The offset after the last record that the newest tree checkpoint covers, or 0 if there is no checkpoint.
    pub checkpoint_end: Offset,
    /// The time at which the newest tree checkpoint was created, or 0 if there is no checkpoint.
    pub checkpoint_time: Timestamp,
    /// Whether the tree has stopped advancing. `GetCheckpoint` returns the reason.
    pub is_failed: bool,
}
