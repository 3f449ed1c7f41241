//! Messages about a node's liveness and statistics.

use pyralog_formats::ids::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

use crate::message::ShardAddress;

/// Checks that the server is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ping {
    /// An arbitrary value, which the [`Pong`] echoes.
    pub token: u64,
}

/// The response to a [`Ping`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Pong {
    /// The token of the [`Ping`].
    pub token: u64,
    /// The server's current time.
    pub server_time: Timestamp,
}

/// Requests the node's statistics. Its body is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Stats {}

/// The response to a [`Stats`], with the statistics since the node started.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeStats {
    /// The id of the node.
    pub node: u64,
    /// The server's current time.
    pub server_time: Timestamp,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// The number of logs in the catalog.
    pub logs: u32,
    /// Version of the server's program.
    pub server_version: String,
    /// The statistics of each shard, in shard order.
    pub shards: Vec<ShardStats>,
}

/// The statistics of one shard. Counts are cumulative since the shard started, unless they are marked as gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardStats {
    /// Index of the shard.
    pub shard: u16,
    /// Partitions that the shard owns (gauge).
    pub partitions: u32,
    /// Open connections (gauge).
    pub connections: u32,
    /// Requests completed, including rejected ones.
    pub requests: u64,
    /// Requests that were rejected or failed.
    pub refusals: u64,
    /// Requests that were rejected with `Busy`. They are included in `refusals`.
    pub busy_refusals: u64,
    /// Requests forwarded to another shard.
    pub forwarded: u64,
    /// Append requests acknowledged.
    pub appends: u64,
    /// Records appended.
    pub appended_records: u64,
    /// Bytes of batches appended.
    pub appended_bytes: u64,
    /// Fetch requests completed.
    pub fetches: u64,
    /// Bytes of batches sent to readers.
    pub fetched_bytes: u64,
    /// Bytes of the payloads of requests in progress (gauge).
    pub in_flight_bytes: u64,
    /// Bytes of buffers in use (gauge).
    pub memory_bytes: u64,
    /// The memory budget for buffers, in bytes.
    pub memory_bytes_max: u64,
    /// Median time from an append's arrival to its acknowledgement, in microseconds.
    pub append_p50_us: u64,
    /// 99th percentile of the append latency, in microseconds.
    pub append_p99_us: u64,
    /// 99.9th percentile of the append latency, in microseconds.
    pub append_p999_us: u64,
    /// Maximum append latency, in microseconds.
    pub append_max_us: u64,
}

/// Requests the node's current problems. Its body is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Health {}

/// The response to a [`Health`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeHealth {
    /// The problems that impair the node, each as one sentence with its remedy. The list is empty if the node is
    /// healthy.
    pub problems: Vec<String>,
    /// Named measurements. Newer servers may report additional ones.
    pub gauges: Vec<Gauge>,
}

/// A named measurement, such as `write_budget_bytes`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Gauge {
    /// The name of the measurement, which ends with its unit.
    pub name: String,
    /// The measured value.
    pub value: u64,
}

/// Requests the addresses at which Kafka and Redis clients reach a node. Only nodes may send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeEndpoints {
    /// The requesting node.
    pub from: u64,
    /// The highest value of the receiver's disk clock (a counter that advances with synced writes) that the requesting
    /// node has seen. The receiver uses it to confirm its own data directory if it cannot connect to its peers, for
    /// example because they have new addresses.
    pub disk_clock: u64,
}

/// The response to [`DescribeEndpoints`].
///
/// If the cores have their own ports, each list has one address per core. Otherwise each list has only the shared
/// address. A list is empty if its listener is disabled, or if the clients of other nodes cannot reach that listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeEndpoints {
    /// The addresses for Kafka clients.
    pub kafka: Vec<ShardAddress>,
    /// The addresses for Redis clients.
    pub redis: Vec<ShardAddress>,
}
