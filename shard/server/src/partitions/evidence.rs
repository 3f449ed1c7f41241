//! Keeps the [evidence](pyralog_replication::evidence) of this core's replicas, and checks their files against it.

use std::rc::Rc;

use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::manifest::MANIFEST_NAME;
use pyralog_log::partition::{PartitionConfig, ReplicaError};
use pyralog_log::partition_file::Partition;
use pyralog_log::recovery::RecoveryReport;
use pyralog_log::segment::{BLOCK_BYTES, parse_segment_name};
use pyralog_replication::evidence::{FoundReplica, ReplicaCondition, ReplicaEvidence};
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{IoErrorKind, file, time, yield_if_needed};
use pyralog_wire::LogStorage;

use super::leaving::delete_replica;
use super::{OwnedPartition, log_directory};
use crate::partitions::Partitions;
use crate::shard::Phase;

/// Updates the evidence of all replicas once per `cluster.silence`, with one sync for the core.
pub(crate) async fn keep_evidence(partitions: Rc<Partitions>) {
    let Some(cluster) = &partitions.core.cluster else { return };
    while partitions.core.phase() < Phase::Quiesced {
        for owned in partitions.all() {
            partitions.update_evidence(&owned).await;
            yield_if_needed().await;
        }
        cluster.prune_evidence();
        time::sleep(partitions.core.config.cluster.silence).await;
    }
}

impl Partitions {
    /// Returns whether a replica has lost synced state, and has not caught up with a leader since.
    pub(crate) fn has_lost_state(&self, owned: &OwnedPartition) -> bool {
        self.evidence_of(owned.key()).is_some_and(|it| it.condition == ReplicaCondition::Lost)
            && owned.partition().is_ok_and(|it| !it.has_all_acknowledged_records())
    }

    /// Records that a replica exists, without waiting for the next round of [`keep_evidence`]. Returns whether that is
    /// new.
    pub(crate) fn note_epoch_joined(&self, owned: &OwnedPartition) -> bool {
        let is_new = self.evidence_of(owned.key()).is_none();
        if is_new {
            self.save_evidence(owned.key(), Some(ReplicaEvidence::default()));
        }
        is_new
    }

    /// Opens a partition. If it is a replica, checks its files against its evidence.
    pub(super) async fn open_checked(
        self: &Rc<Self>,
        config: PartitionConfig,
        storage: LogStorage,
    ) -> Result<(Partition, RecoveryReport), String> {
        let key = PartitionKey { log: config.log, partition: config.partition };
        self.check_files(key, storage).await?;
        let opening =
            Partition::open_in(config, Rc::clone(&self.events) as Rc<_>, self.tier.clone());
        let (partition, report) = opening.await.map_err(|error| error.to_string())?;
        if let Err(problem) = self.check_recovery(key, &partition, &report).await {
            partition.close().await;
            return Err(problem);
        }
        Ok((partition, report))
    }

    /// Records the losses that opening a replica would hide: it creates a new manifest, and extends a shortened segment.
    async fn check_files(&self, key: PartitionKey, storage: LogStorage) -> Result<(), String> {
        let (Some(evidence), Some(data)) = (self.evidence_of(key), self.core.config.data.path())
        else {
            return Ok(());
        };
        let dir = log_directory(data, key.log).join(key.partition.to_string());
        let files = match file::list_dir(dir).await {
            Err(error) if error.kind() == IoErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| error.to_string())?,
        };
        let has_manifest = files.iter().any(|it| it.name == MANIFEST_NAME);
        let newest =
            files.iter().filter_map(|it| Some((parse_segment_name(&it.name)?, it.len))).max();
        let evidence = match storage {
            LogStorage::Memory if !has_manifest => ReplicaEvidence::LOSS_ACCEPTED,
            LogStorage::Durable if !has_manifest => evidence.after_finding(FoundReplica::Missing),
            // Only whole blocks are written, so the file was shortened, even if it ends between two write groups.
            _ if newest.is_some_and(|(_, len)| !len.is_multiple_of(BLOCK_BYTES as u64)) => {
                evidence.after_finding(FoundReplica::Torn(Offset::MAX))
            }
            _ => return Ok(()),
        };
        self.save_evidence(key, Some(evidence));
        self.sync_evidence().await
    }

    /// Compares a replica that has just been opened with its evidence.
    async fn check_recovery(
        &self,
        key: PartitionKey,
        partition: &Partition,
        report: &RecoveryReport,
    ) -> Result<(), String> {
        let Some(before) = self.evidence_of(key) else { return Ok(()) };
        let is_torn = report.truncation.is_some() || !report.clean && report.new_corrupt_ranges > 0;
        let found = if is_torn { FoundReplica::Torn } else { FoundReplica::Intact };
        let evidence = before.after_finding(found(report.end));
        self.save_evidence(key, Some(evidence));
        if evidence.condition != ReplicaCondition::Complete {
            partition.suspect_missing_records();
        }
        if evidence.condition != ReplicaCondition::Lost {
            return Ok(());
        }
        tracing::error!(partition = %key, committed = %evidence.committed, end = %report.end, "the replica has lost state, and counts in no election until it has copied the records of another replica");
        self.sync_evidence().await?;
        // The replica may have forgotten a seal too, and must not help a replaced leader to commit.
        let epoch = self.core.member().directory.leadership(key).map_or(Epoch::ZERO, |it| it.epoch);
        match partition.seal(epoch).await {
            Ok(()) | Err(ReplicaError::Epoch { .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Deletes a replica that cannot follow the current leader because it has lost its manifest. Without its epochs,
    /// the replica cannot tell which of its records the leader has. It is reopened, and copies the leader's log.
    pub(crate) async fn discard_records_without_epochs(
        &self,
        owned: &OwnedPartition,
        partition: &Partition,
    ) {
        let is_stranded = self.evidence_of(owned.key()).is_some()
            && !partition.has_all_acknowledged_records()
            && !partition.is_in_memory()
            && !partition.has_epochs()
            && partition.watermarks().end > Offset::ZERO;
        let Some(data) = self.core.config.data.path().filter(|_| is_stranded) else { return };
        partition.close().await;
        if let Err(error) = delete_replica(data, owned.log, owned.partition).await {
            tracing::warn!(partition = %owned.key(), %error, "cannot remove a replica that has lost its manifest");
        }
        owned.note_failure("it has lost its manifest, and is being replaced");
    }

    /// Removes the evidence of a closed replica whose files are about to be deleted.
    pub(super) async fn forget_evidence(&self, key: PartitionKey) -> Result<(), String> {
        self.save_evidence(key, None);
        self.sync_evidence().await
    }

    async fn update_evidence(&self, owned: &OwnedPartition) {
        let is_complete = |it: &Partition| {
            it.has_epochs() && it.has_all_acknowledged_records() && !it.has_failed()
        };
        let Some(partition) = owned.partition().ok().filter(is_complete) else { return };
        let before = self.evidence_of(owned.key()).unwrap_or_default();
        if partition.is_in_memory() {
            return self.save_evidence(owned.key(), Some(ReplicaEvidence::default()));
        }
        if before.condition != ReplicaCondition::Complete
            && (partition.flush(Durability::Synced).await.is_err() || !is_complete(&partition))
        {
            return;
        }
        let committed = partition.committed().min(partition.reached(Durability::Synced));
        self.save_evidence(owned.key(), Some(before.after_storing(committed)));
    }

    fn evidence_of(&self, key: PartitionKey) -> Option<ReplicaEvidence> {
        self.core.cluster.as_ref()?.evidence_of(key)
    }

    /// Starts writing the evidence of a replica, if it has changed.
    fn save_evidence(&self, key: PartitionKey, evidence: Option<ReplicaEvidence>) {
        if let Some(cluster) = &self.core.cluster {
            cluster.save_evidence(key, evidence);
        }
    }

    pub(crate) async fn sync_evidence(&self) -> Result<(), String> {
        let Some(cluster) = &self.core.cluster else { return Ok(()) };
        cluster.sync_evidence().await
    }
}
