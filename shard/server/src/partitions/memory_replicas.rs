//! The rules for replicas of in-memory logs and key-value spaces.

use std::path::PathBuf;
use std::time::Duration;

use pyralog_log::ids::PartitionId;
use pyralog_replication::ids::PartitionKey;
use pyralog_wire::LogStorage;

use super::{OwnedPartition, log_directory};
use crate::catalog::LogEntry;
use crate::partitions::Partitions;

impl Partitions {
    /// Returns the memory budget and the time to live of each partition of an in-memory log. The log of a replicated
    /// key-value space has neither, because it holds the keys. The space bounds the log by rewriting it.
    pub(super) fn memory_limits(&self, entry: &LogEntry) -> (u64, Option<Duration>) {
        if self.core.is_replicated(entry.id) && self.core.catalog.borrow().space(entry.id).is_some()
        {
            return (u64::MAX, None);
        }
        let ttl_ms = entry.config.ttl_ms;
        (entry.config.memory_bytes_max, (ttl_ms > 0).then(|| Duration::from_millis(ttl_ms)))
    }

    /// Returns the directory for the manifest of a partition, if the partition is in memory and may get replicas.
    pub(super) fn replica_directory(
        &self,
        entry: &LogEntry,
        number: PartitionId,
    ) -> Option<PathBuf> {
        let applies = self.core.cluster.is_some() && entry.config.storage == LogStorage::Memory;
        let data = self.core.config.data.path().filter(|_| applies)?;
        Some(log_directory(data, entry.id).join(number.to_string()))
    }

    /// Returns whether an in-memory replica is still copying the records that it has lost in a restart. This includes
    /// the wait for a leader, because the restart of another node could then lose the last copy.
    pub(crate) fn is_refilling(&self, owned: &OwnedPartition) -> bool {
        let is_incomplete = owned
            .partition()
            .is_ok_and(|it| it.is_in_memory() && !it.has_all_acknowledged_records());
        let Some(directory) = self.core.directory().filter(|_| is_incomplete) else {
            return false;
        };
        let key = PartitionKey { log: owned.log, partition: owned.partition };
        directory
            .members()
            .partition(key)
            .is_some_and(|it| it.order.contains(&directory.local_node))
    }
}
