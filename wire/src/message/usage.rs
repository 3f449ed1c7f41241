//! Messages about the size and growth rate of logs.

use pyralog_formats::ids::{LogId, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Requests the usage statistics of the given logs.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MeasureLogs {
    /// Names of the logs.
    pub names: Vec<String>,
}

/// The response to a [`MeasureLogs`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogsMeasured {
    /// The number of requested names that this response covers. It covers a prefix of the request's list, so send
    /// another request for the rest.
    pub names: u32,
    /// The partitions of the covered logs, ordered by log id and partition number. Logs that do not exist are omitted.
    pub partitions: Vec<PartitionUsage>,
}

/// The usage statistics of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionUsage {
    /// The log that the partition belongs to.
    pub log: LogId,
    /// The partition's number within the log.
    pub partition: PartitionId,
    /// The number of readable records.
    pub records: u64,
    /// Whether `records` is exact. It is only an upper bound if compaction has not counted the records yet.
    pub is_exact: bool,
    /// The size of the records in bytes, across files, memory and the object store. Each record is counted once.
    pub bytes: u64,
    /// Records appended per second, averaged over the latest housekeeping rounds.
    pub records_per_second: u64,
    /// Bytes appended per second, averaged over the latest housekeeping rounds.
    pub bytes_per_second: u64,
}
