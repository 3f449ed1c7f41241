//! Selects the partition of a record.

use pyralog_formats::ids::PartitionId;
pub use pyralog_formats::partitioner::KeyPartitioner;
use pyralog_wire::message::LogProperty;

use crate::client::Client;
use crate::error::ClientError;

/// The strategy by which a producer chooses the partition of a record that does not specify one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Partitioner {
    /// Partition keyed records by the log's [`KeyPartitioner`], so that records with the same key stay in order. Records
    /// without a key go to one partition until its batch is sent, and then to the next partition.
    #[default]
    KeyHash,
    /// Send all records, with or without a key, to one partition until its batch is sent, and then to the next.
    RoundRobin,
    /// Send all records to this partition.
    Fixed(PartitionId),
}

impl Client {
    /// Returns the function that maps the keys of a log to its partitions.
    ///
    /// # Errors
    /// Fails like [`Client::log_properties`], or if this release does not support the log's partitioner.
    pub async fn key_partitioner(&self, log: &str) -> Result<KeyPartitioner, ClientError> {
        LogProperty::partitioner(&self.log_properties(log).await?).map_err(ClientError::Server)
    }
}
