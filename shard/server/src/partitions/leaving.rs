//! Removal of replicas that are no longer assigned to this node. Until the remaining replicas hold every committed
//! record, the other nodes may still need such a replica to determine the commit point. The replica is therefore
//! deleted only once the current epoch no longer includes this node. Until then, the node opens the replica at every
//! start.
//!
//! The replica's directory is renamed before its files are deleted. A replica that has lost some of its files would look
//! truncated, and if the partition returned to this node, the other replicas would repeat that truncation.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::partition::OpenError;
use pyralog_log::partition_file::delete_files;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{Class, file, spawn_into};

use super::{OwnedPartition, log_directory, recycle_directory};
use crate::catalog::LogEntry;
use crate::config::DataConfig;
use crate::ownership;
use crate::partitions::Partitions;
use crate::shard::Phase;

/// The suffix of the directory of a replica that is being deleted.
const DELETED: &str = ".deleted";

impl Partitions {
    /// Returns the partitions that have files on this node but are no longer assigned to it. Also completes the
    /// deletions that a crash has interrupted.
    pub(super) async fn unassigned_local_partitions(
        &self,
        logs: &[LogEntry],
    ) -> BTreeSet<(LogId, PartitionId)> {
        let mut found = BTreeSet::new();
        let (Some(directory), DataConfig::Dir(data)) =
            (self.core.directory(), &self.core.config.data)
        else {
            return found;
        };
        let is_start = self.core.phase() == Phase::Booting;
        for entry in logs.iter().filter(|entry| is_start && directory.is_replicated(entry.id)) {
            // An error means that the log has no directory here.
            let files = file::list_dir(&log_directory(data, entry.id)).await.unwrap_or_default();
            for number in files.iter().filter_map(|it| it.name.strip_suffix(DELETED)?.parse().ok())
            {
                let number = PartitionId::new(number);
                if ownership::owner(entry.id, number, self.core.shards) == self.core.index
                    && let Err(error) = delete_renamed(data, entry.id, number).await
                {
                    tracing::warn!(log = entry.name, partition = %number, %error, "cannot remove the files of a replica that moved to another node");
                }
            }
            let partitions = files.into_iter().filter_map(|entry| entry.name.parse().ok());
            let partitions = partitions.map(|number: u32| (entry.id, PartitionId::new(number)));
            found.extend(partitions.filter(|(log, number)| !directory.keeps(*log, *number)));
        }
        found
    }

    /// Removes the files of each given replica if it has moved to another node and no other replica still needs it.
    /// Call this after members or leaders have changed.
    pub(crate) fn remove_moved_replicas(
        self: &Rc<Self>,
        replicas: impl IntoIterator<Item = Rc<OwnedPartition>>,
    ) {
        let replicas = replicas.into_iter();
        replicas
            .filter(|owned| self.has_moved_away(owned))
            .for_each(|owned| self.remove_moved_replica(owned));
    }

    fn has_moved_away(&self, owned: &OwnedPartition) -> bool {
        let Some(directory) = self.core.directory() else { return false };
        let key = PartitionKey { log: owned.log, partition: owned.partition };
        !directory.keeps(key.log, key.partition)
            && directory.leadership(key).is_some_and(|it| !it.involves(directory.local_node))
    }

    /// Opens a replica that an epoch needs although it is not assigned to this node. That happens if a move is
    /// cancelled before this node has learned of the move's epoch.
    pub(crate) fn open_unassigned_replica(self: &Rc<Self>, key: PartitionKey) {
        let directory = &self.core.member().directory;
        if ownership::owner(key.log, key.partition, self.core.shards) != self.core.index
            || directory.keeps(key.log, key.partition)
            || !directory.is_in_epoch(key)
            || self.core.phase() != Phase::Serving
        {
            return;
        }
        let partitions = Rc::clone(self);
        let opening = async move {
            let entry = partitions.core.catalog.borrow().get(key.log).cloned();
            partitions.open_logs(entry.as_slice()).await;
        };
        spawn_into(Class::Background, opening).detach(); // Ends when the replica is open.
    }

    fn remove_moved_replica(self: &Rc<Self>, owned: Rc<OwnedPartition>) {
        let partitions = Rc::clone(self);
        let removing = async move {
            let log = owned.log;
            let number = owned.partition;
            let _turn = owned.opening.take().await;
            let is_there = partitions.get(log, number).is_some_and(|it| Rc::ptr_eq(&it, &owned));
            // An error means that the partition could not be opened. The next start retries.
            let Ok(partition) = owned.partition() else { return };
            // This node's view of the epochs may be older than the replica, for example after a restart. The next
            // epoch triggers another check.
            let leadership = partitions
                .core
                .member()
                .directory
                .leadership(PartitionKey { log, partition: number });
            let is_stale = leadership.is_none_or(|it| partition.is_beyond(it.epoch));
            if !is_there || is_stale || !partitions.has_moved_away(&owned) {
                return;
            }
            partition.close().await;
            let deleting = async {
                partitions.forget_evidence(owned.key()).await?;
                let Some(data) = partitions.core.config.data.path() else { return Ok(()) };
                delete_replica(data, log, number).await.map_err(|error| error.to_string())
            };
            if let Err(error) = deleting.await {
                tracing::warn!(%log, partition = %number, %error, "cannot remove the files of a replica that moved to another node");
            }
            tracing::info!(%log, partition = %number, "this node no longer has a replica of the partition");
            partitions.remove(log, number);
            let entry = partitions.core.catalog.borrow().get(log).cloned();
            if let Some(entry) = entry {
                // The replica may have been assigned to this node again in the meantime.
                partitions.open_logs(&[entry]).await;
            }
        };
        spawn_into(Class::Background, removing).detach(); // Ends when the files are removed.
    }
}

/// Deletes the files of a closed replica. After a crash or an error, the replica is either complete or absent.
pub(super) async fn delete_replica(
    data: &Path,
    log: LogId,
    number: PartitionId,
) -> Result<(), OpenError> {
    let folder = log_directory(data, log);
    // An earlier deletion may have failed.
    delete_renamed(data, log, number).await?;
    file::rename(folder.join(number.to_string()), folder.join(format!("{number}{DELETED}")))
        .await?;
    delete_renamed(data, log, number).await
}

async fn delete_renamed(data: &Path, log: LogId, number: PartitionId) -> Result<(), OpenError> {
    let folder = log_directory(data, log);
    // A power failure must not undo the rename once a file is gone.
    file::sync_dir(&folder).await?;
    delete_files(&folder.join(format!("{number}{DELETED}")), &recycle_directory(data)).await
}
