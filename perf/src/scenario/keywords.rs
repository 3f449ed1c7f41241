//! Scenario values that consist of a single keyword.

use clap::ValueEnum;
use pyralog_client::{Codec, Durability, LogStorage};
use pyralog_wire::config::Integrity;
use serde::{Deserialize, Serialize};

/// The operations that a scenario performs on the server.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Records are appended.
    Append,
    /// Records are appended and read at the tail, to measure the latency from producer to consumer.
    Tail,
    /// Existing records are read from the start of the log.
    CatchUp,
    /// The append, tail and catch-up workloads run at the same time.
    Mixed,
    /// Many connections stay idle while the producers append.
    Idle,
    /// The newest record of a key is looked up, in a log that contains every key.
    Lookup,
}

/// The driver that sends the load to the server.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Driver {
    /// The client library that applications use.
    Client,
    /// Prebuilt batches in raw frames without a producer session, to measure the server alone.
    Frames,
    /// Produce requests in the Kafka protocol.
    Kafka,
    /// `SET` and `GET` in the Redis protocol.
    Redis,
}

impl Driver {
    /// Returns whether the driver speaks Pyralog's own protocol.
    #[must_use]
    pub const fn is_native(self) -> bool {
        matches!(self, Self::Client | Self::Frames)
    }
}

/// The durability required to acknowledge an append.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum DurabilityLevel {
    /// The records are in the server's memory.
    Memory,
    /// The records are written to the file.
    Written,
    /// The records are on stable storage.
    Synced,
}

/// The storage of the log.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Storage {
    /// The log is stored in files.
    Durable,
    /// The log is kept in memory, within a budget.
    Memory,
}

/// The replication mode of the log.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Replication {
    /// The leader sends each record to every follower.
    Direct,
    /// Each replica passes the records on to the next.
    Chain,
    /// The records are spread over sets of replicas that include the leader.
    Copysets,
    /// The records are spread over sets of replicas that exclude the leader.
    Coordinator,
}

impl From<Replication> for pyralog_client::ReplicationMode {
    fn from(mode: Replication) -> Self {
        match mode {
            Replication::Direct => Self::Direct,
            Replication::Chain => Self::Chain,
            Replication::Copysets => Self::Copysets,
            Replication::Coordinator => Self::Coordinator,
        }
    }
}

/// The partitioner for records without a key.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Partitioner {
    /// Records go to one partition until its batch is sent, and then to the next. This is the client's default.
    Sticky,
    /// Producer i writes to partition i modulo the number of partitions.
    Fixed,
    /// Each arrival goes to the next partition.
    Spread,
}

/// The codec with which the client compresses batches.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Compression {
    /// No compression.
    None,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// The log's integrity level, which determines the available proofs.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Proofs {
    /// No proofs.
    None,
    /// Every batch is hashed into a Merkle tree.
    Hash,
    /// Every batch is hashed into a Merkle tree, and the node signs the roots.
    Signed,
}

pyralog_text::convert_variants! { Proofs => Integrity: None, Hash, Signed }
pyralog_text::convert_variants! { DurabilityLevel => Durability: Memory, Written, Synced }
pyralog_text::convert_variants! { Storage => LogStorage: Durable, Memory }
pyralog_text::convert_variants! { Compression => Codec: None, Lz4, Zstd }
