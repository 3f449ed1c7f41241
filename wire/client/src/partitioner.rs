//! Selects the partition of a record.

use pyralog_formats::ids::PartitionId;

/// The strategy by which a producer chooses the partition of a record that does not specify one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Partitioner {
    /// Partition keyed records by [`partition_of_key`], so that records with the same key stay in order. Records
    /// without a key go to one partition until its batch is sent, and then to the next partition.
    #[default]
    KeyHash,
    /// Send all records, with or without a key, to one partition until its batch is sent, and then to the next.
    RoundRobin,
    /// Send all records to this partition.
    Fixed(PartitionId),
}

/// Returns the partition for a key; see [`pyralog_formats::partitioner::partition_of_key`].
///
/// # Panics
/// Panics if `partitions` is zero. Every log has at least one partition.
#[must_use]
pub fn partition_of_key(key: &[u8], partitions: u32) -> PartitionId {
    // This is a wrapper instead of a re-export, because the tool that compares this crate with released versions does
    // not follow re-exports into other packages.
    pyralog_formats::partitioner::partition_of_key(key, partitions)
}
