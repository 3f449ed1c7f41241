//! The manifest of a replica of an in-memory log, which is the replica's only file.
//!
//! A restart loses the records, but two facts must survive it. The sealed epoch prevents the replica from following a
//! replaced leader, which could then commit records again. The fact that the replica has taken part in an epoch prevents
//! an election from using its empty log as evidence that a record was never committed.

use std::path::PathBuf;

use pyralog_runtime::channel::FairLock;
use pyralog_runtime::{IoError, file};

use super::manifest::ManifestStore;
use super::{Partition, now};
use crate::ids::Offset;
use crate::manifest::MANIFEST_NAME;
use crate::partition::{OpenError, PartitionConfig, PartitionStateMachine};
use crate::{manifest_file, recovery_file};

/// The persistent state of a replica of an in-memory log.
pub(super) struct MemoryReplica {
    dir: PathBuf,
    pub(super) manifest: ManifestStore,
    /// Held while this replica changes its role.
    pub(super) role_change: FairLock,
}

impl MemoryReplica {
    /// Reads the manifest, removes the epochs of the lost records from it, and makes `machine` idle if it is a replica.
    /// Returns `None` if the partition cannot get replicas.
    pub(super) async fn open(
        config: &PartitionConfig,
        machine: &mut PartitionStateMachine,
    ) -> Result<Option<Self>, OpenError> {
        let Some(dir) = &config.replica_dir else { return Ok(None) };
        let mut manifest = manifest_file::read(dir, config).await?;
        let before = manifest.clone();
        if let Some(replica) = manifest.replica.as_mut().filter(|it| !it.epochs.is_empty()) {
            replica.epochs.clear();
            replica.is_missing_records = true;
            manifest_file::change(&dir.join(MANIFEST_NAME), &before, &mut manifest).await?;
        }
        let sealed = manifest.replica.as_ref().map(|replica| replica.sealed);
        if config.is_replica || sealed.is_some() {
            machine.restore_replica_state(sealed.unwrap_or_default(), Offset::ZERO);
        }
        let manifest = ManifestStore::new(dir, manifest);
        Ok(Some(Self { dir: dir.clone(), manifest, role_change: FairLock::default() }))
    }

    /// Deletes the directory, if it exists.
    pub(super) async fn delete(&self) -> Result<(), IoError> {
        if file::exists(&self.dir).await? {
            file::remove_dir_all(&self.dir).await?;
        }
        Ok(())
    }

    /// Creates the directory before the first manifest is written. A log that is never replicated has no directory.
    pub(super) async fn create_directory(&self) -> Result<(), IoError> {
        if self.manifest.get().replica.is_none() {
            file::create_dir_all(&self.dir).await?;
            // An earlier process may have created the directory without syncing its name.
            recovery_file::sync_parent_directory(&self.dir).await?;
        }
        Ok(())
    }
}

impl Partition {
    /// Returns whether the records are stored only in memory.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.shell.files.is_none()
    }

    /// Returns the offset below which the replicas of an in-memory log must remove their records, because of the memory
    /// budget or the time to live. Only the leader returns an offset, and it checks again after each [`Self::stepped`].
    #[must_use]
    pub fn eviction_end(&self) -> Option<Offset> {
        self.is_in_memory().then(|| self.shell.machine.borrow().eviction_end(now()))?
    }
}
