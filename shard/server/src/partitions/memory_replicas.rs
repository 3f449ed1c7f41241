//! The rules for replicas of in-memory logs and key-value spaces.

use std::path::PathBuf;
use std::time::Duration;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::ids::PartitionKey;
use pyralog_wire::{ErrorCode, ErrorReply, LogStorage};

use super::{OwnedPartition, log_directory};
use crate::catalog::LogEntry;
use crate::shard::Shard;

/// Checks that this node is in a cluster, because only a cluster can have replicas in memory.
pub(crate) fn require_memory_replicas(shard: &Shard) -> Result<(), ErrorReply> {
    if shard.directory.is_none() {
        let text =
            "a standalone server has no replicas: create a cluster with `pyralog cluster init`";
        return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
    }
    Ok(())
}

/// Checks that an existing log may get replicas, if it is in memory and has none yet.
pub(crate) fn check_first_replicas(shard: &Shard, entry: &LogEntry) -> Result<(), ErrorReply> {
    if entry.config.storage != LogStorage::Memory || shard.is_replicated(entry.id) {
        return Ok(());
    }
    // The log of an unreplicated in-memory space has no values, so its replicas would start without the keys.
    if shard.catalog.borrow().space(entry.id).is_some() {
        let text = "an in-memory space gets replicas only when it is created: use `pyralog kv create --replicas`";
        return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
    }
    require_memory_replicas(shard)
}

impl Shard {
    /// Returns whether a log is replicated.
    pub(crate) fn is_replicated(&self, log: LogId) -> bool {
        self.directory.as_ref().is_some_and(|it| it.is_replicated(log))
    }

    /// Returns the memory budget and the time to live of each partition of an in-memory log. The log of a replicated
    /// key-value space has neither, because it holds the keys. The space bounds the log by rewriting it.
    pub(super) fn memory_limits(&self, entry: &LogEntry) -> (u64, Option<Duration>) {
        if self.is_replicated(entry.id) && self.catalog.borrow().space(entry.id).is_some() {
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
        let applies = self.directory.is_some() && entry.config.storage == LogStorage::Memory;
        let data = self.config.data.path().filter(|_| applies)?;
        Some(log_directory(data, entry.id).join(number.to_string()))
    }

    /// Returns whether an in-memory replica is still copying the records that it has lost in a restart. This includes
    /// the wait for a leader, because the restart of another node could then lose the last copy.
    pub(crate) fn is_refilling(&self, owned: &OwnedPartition) -> bool {
        let is_incomplete = owned
            .partition()
            .is_ok_and(|it| it.is_in_memory() && !it.has_all_acknowledged_records());
        let Some(directory) = self.directory.as_ref().filter(|_| is_incomplete) else {
            return false;
        };
        let key = PartitionKey { log: owned.log, partition: owned.partition };
        directory
            .members()
            .partition(key)
            .is_some_and(|it| it.order.contains(&directory.local_node))
    }
}
