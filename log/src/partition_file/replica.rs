//! The replica operations of a partition: epochs, the leader's batches, the commit point, and truncation.
//!
//! Three facts are stored in the manifest before they take effect: the highest sealed epoch, the start offset of each
//! epoch, and a pending truncation. To truncate, the replica stores the new end offset in the manifest, then closes and
//! reopens the partition. Recovery performs the actual truncation, because it must be able to finish an interrupted
//! truncation anyway. No client waits for the reopening, because after a failover only a former leader or its followers
//! have records to truncate. An in-memory replica truncates its log directly.

use std::rc::Rc;

use pyralog_runtime::channel::{FairLock, FairLockGuard, GateGuard};
use pyralog_runtime::{IoError, file};

use super::manifest::ManifestStore;
use super::{Partition, PartitionShell, now};
use crate::durability::Durability;
use crate::ids::{Epoch, Offset};
use crate::limits::EPOCHS_MAX;
use crate::manifest::{EpochStart, PendingTruncation, ReplicaState};
use crate::partition::{
    AppendError, History, PartitionConfig, PartitionPhase, PartitionSettings, ReplicaError, Role,
    Watermarks,
};
use crate::recovery::RecoveryReport;
use crate::recovery_file::RecoveredPartition;
use crate::sessions::{Sessions, sessions_name};

/// A guard for a change of the replica's role. The partition does not close while the guard is held.
struct RoleChangeGuard<'a> {
    manifest: &'a ManifestStore,
    /// An upper bound on the sealed epochs. No epoch after this one is sealed.
    sealed: Epoch,
    pass: GateGuard,
    _turn: FairLockGuard,
}

impl PartitionShell {
    /// Returns the manifest and the lock for role changes, unless the partition cannot be a replica.
    pub(super) fn replica_state(&self) -> Option<(&ManifestStore, &FairLock)> {
        let in_memory = self.memory_replica.as_ref().map(|it| (&it.manifest, &it.role_change));
        self.files.as_ref().map(|it| (&it.manifest, &it.role_change)).or(in_memory)
    }
}

impl Partition {
    /// Returns the commit point. Every record below it is committed and visible to readers.
    #[must_use]
    pub fn committed(&self) -> Offset {
        self.shell.machine.borrow().committed()
    }

    /// Returns the offset below which every record has reached the durability `level` on this replica.
    #[must_use]
    pub fn reached(&self, level: Durability) -> Offset {
        self.shell.machine.borrow().reached(level)
    }

    /// Returns the durability level that replicas must reach before the leader advances the commit point. This is the
    /// log's level, or a higher level that a pending append requested. While records from earlier epochs are
    /// uncommitted, the result is `synced`, because the appends of those records may have requested `synced`.
    #[must_use]
    pub fn level_wanted(&self) -> Durability {
        let began = self.shell.files.as_ref().map(|files| files.manifest.get().epoch_began());
        let machine = self.shell.machine.borrow();
        if began.is_some_and(|began| machine.locally_committable_end() < began) {
            return Durability::Synced;
        }
        machine.required_replica_durability()
    }

    /// Returns whether this replica has every record that it ever acknowledged. With a durability below `synced`, a
    /// crash may have lost some. If this returns false, the replica's [`Self::history`] must not be used in an election
    /// until the replica has caught up with the end of a leader's log.
    #[must_use]
    pub fn has_all_acknowledged_records(&self) -> bool {
        self.reached(Durability::Memory) >= self.shell.complete_from.get()
    }

    /// Returns whether this replica has led or followed an epoch, according to its manifest.
    #[must_use]
    pub fn has_epochs(&self) -> bool {
        let Some((manifest, _)) = self.shell.replica_state() else { return false };
        manifest.get().replica.as_ref().is_some_and(|replica| !replica.epochs.is_empty())
    }

    /// Notes that this replica may lack records that it has acknowledged, until it has caught up with a leader.
    pub fn suspect_missing_records(&self) {
        self.shell.complete_from.set(Offset::MAX);
    }

    /// Returns whether this replica takes part in an epoch after `epoch`, or may be elected to lead one.
    #[must_use]
    pub fn is_beyond(&self, epoch: Epoch) -> bool {
        let Some((manifest, role_change)) = self.shell.replica_state() else { return false };
        let is_beyond = |it: &ReplicaState| {
            it.sealed >= epoch || it.epochs.last().is_some_and(|newest| newest.epoch > epoch)
        };
        role_change.try_take().is_none() || manifest.get().replica.as_ref().is_some_and(is_beyond)
    }

    /// Returns whether the partition rejects all records until it is reopened, because its file has failed or it is
    /// closed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let phase = self.shell.machine.borrow().phase();
        matches!(
            phase,
            PartitionPhase::Poisoned(_) | PartitionPhase::Closing | PartitionPhase::Closed
        )
    }

    /// Returns the log's epochs and its start and end offsets.
    #[must_use]
    pub fn history(&self) -> History {
        let Watermarks { low, end, .. } = self.watermarks();
        let mut history = History { epochs: Vec::new(), low, end, stored: Offset::ZERO };
        if let Some((manifest, _)) = self.shell.replica_state() {
            let manifest = manifest.get();
            history.stored = manifest.remote.last().map_or(Offset::ZERO, |remote| remote.end);
            history.epochs =
                manifest.replica.as_ref().map_or_else(Vec::new, |replica| replica.epochs.clone());
        }
        history
    }

    /// Returns the [`Self::history`] to send to followers, with `low` rounded down to a batch boundary. The low
    /// watermark may be inside a batch, but a follower can only restart its log with a whole batch.
    pub async fn history_for_followers(&self) -> History {
        let mut history = self.history();
        let first = {
            let machine = self.shell.machine.borrow();
            machine.closed().first().map_or(machine.head().segment, |closed| closed.base)
        };
        if first < history.low
            && history.low < history.end
            // A read error is ignored, because an unreadable batch cannot be sent either.
            && let Ok(read) = self.read_appended(history.low, 1).await
        {
            history.low = history.low.min(read.first_offset);
        }
        history
    }

    /// Encodes the producer sessions as they were before `end`, for a replica whose log restarts at `end`.
    #[must_use]
    pub fn sessions_until(&self, end: Offset) -> Vec<u8> {
        self.shell.machine.borrow().sessions().until(end).to_shared()
    }

    /// Seals all epochs up to `epoch`: the replica no longer leads them or accepts records from their leaders, so an
    /// election can rely on its [`Self::history`]. Resolves when the seal and all records are durable. If the future is
    /// dropped, the seal may or may not have taken effect.
    ///
    /// # Errors
    /// Fails if a later epoch is sealed, or if the disk fails. After a disk failure, do not rely on the seal.
    pub async fn seal(&self, epoch: Epoch) -> Result<(), ReplicaError> {
        let change = self.begin_role_change(epoch, Some(epoch)).await?;
        self.persist_replica_state(&change, epoch, |_, _| ()).await?;
        self.enter(Role::Idle, epoch);
        // Sync before the election uses this log. If a replica were elected on the basis of unsynced records, a power
        // failure could make it lose committed records.
        self.sync_files().await?;
        self.assert_log_is_fixed_at(self.watermarks().end);
        Ok(())
    }

    /// Stops leading `epoch` without waiting for the disk. All waiting appends fail with an unknown outcome.
    pub fn stop_leading(&self, epoch: Epoch) {
        if self.leads(epoch) {
            self.shell.machine.borrow_mut().abandon_appends();
            self.stand_down();
        }
    }

    /// Makes this replica the leader of `epoch`. It then accepts appends and acknowledges them once they are committed.
    /// A replica cannot lead the same epoch twice, because after a restart it may have lost records that its followers
    /// have. If the future is dropped, the replica is idle.
    ///
    /// # Errors
    /// Fails if this or a later epoch is sealed, or if the disk fails. After a disk failure, the replica is idle.
    pub async fn lead(&self, epoch: Epoch) -> Result<(), ReplicaError> {
        let change = self.begin_role_change(epoch, previous_epoch(epoch)).await?;
        self.stand_down();
        // Sync, so that the end offset is stable and can become the epoch's start offset. The log cannot grow, because
        // the replica is idle. Once it is synced, it cannot be rolled back on a full disk either.
        self.sync_files().await?;
        let start = self.watermarks().end;
        let add = |replica: &mut ReplicaState, _: &mut Offset| {
            // Drop the epochs that have no record on this replica: either nothing was appended in them, or this replica
            // was lagging.
            replica.epochs.retain(|known| known.start < start);
            if replica.epochs.len() == EPOCHS_MAX {
                replica.epochs.remove(0);
            }
            replica.epochs.push(EpochStart { epoch, start });
        };
        self.persist_replica_state(&change, epoch, add).await?;
        self.assert_log_is_fixed_at(start);
        self.enter(Role::Leader, epoch);
        self.shell.work.notify_all(); // The writer task keeps the timer for expired records.
        self.shell.complete_from.set(Offset::ZERO);
        Ok(())
    }

    /// Makes this replica a follower in `epoch`, and truncates the records that the leader does not have. If the local
    /// log ends before the leader's low watermark, or before the end of the records in the object store, the log
    /// restarts at the higher of those two offsets. Returns the partition handle to use from now on, because truncation
    /// closes and reopens the partition. If the future is dropped, the replica is idle or closed.
    ///
    /// A log that restarts has no records from which to rebuild its producer sessions, and it may be elected at once. It
    /// therefore needs `sessions`: the offset at which it restarts, and the leader's [`Self::sessions_until`] that offset.
    ///
    /// # Errors
    /// Fails if this or a later epoch is sealed, or if `leader` is invalid. The replica is then unchanged. Also fails if
    /// the replica [needs sessions](ReplicaError::NeedsSessions), has not yet received the list of objects in the object
    /// store, the leader is missing committed records, or the disk fails. The replica is then idle or closed.
    #[must_use = "the future does nothing until it is awaited"]
    pub fn follow_leader<'a>(
        &'a self,
        epoch: Epoch,
        leader: &'a History,
        sessions: Option<(Offset, &'a [u8])>,
    ) -> crate::Boxed<'a, Result<Self, ReplicaError>> {
        Box::pin(async move {
            let shell = &self.shell;
            let change = self.begin_role_change(epoch, previous_epoch(epoch)).await?;
            let newest = leader.epochs.last().map(|newest| newest.epoch);
            if newest != Some(epoch) || !EpochStart::is_valid_history(&leader.epochs) {
                return Err(ReplicaError::InvalidHistory);
            }
            self.stand_down();
            let begin = self.follower_begin(leader).await?;
            let complete_from =
                if self.has_all_acknowledged_records() { Offset::ZERO } else { leader.end };
            // Ignore the leader's reported end offset, because its log may have grown since. All local records of this
            // epoch came from this leader.
            let leader = &History { end: Offset::MAX, ..leader.clone() };
            let common = self.history().common_end(leader);
            let end = self.watermarks().end;
            // The local log restarts empty if all records that it shares with the leader have been deleted or are in
            // the object store.
            let begins_anew = common < begin;
            let at = common.max(begin);
            let committed = shell.machine.borrow().locally_committable_end();
            let committed = committed.max(self.proven_until().unwrap_or_default());
            if at < committed {
                let refused = ReplicaError::LeaderMissingCommitted { agreed: at, committed };
                tracing::error!(partition = ?self, %epoch, "the replica cannot follow its leader: {refused}");
                return Err(refused);
            }
            let is_in_memory = self.is_in_memory();
            if is_in_memory {
                // Truncate first, because the leader's epochs must never describe other records than the leader's.
                shell.machine.borrow_mut().truncate_memory_end(common);
            } else if self.reached(Durability::Synced) < at {
                // Sync first, because recovery treats missing records before the truncation point as corruption.
                self.flush(Durability::Synced).await?;
            }
            let incarnation = shell.machine.borrow().incarnation();
            let cut = (!is_in_memory && (begins_anew || at < end))
                .then_some(PendingTruncation { at, incarnation });
            let restarts =
                begins_anew || cut.is_some() && change.manifest.get().is_empty_before(at);
            let sessions = if restarts {
                self.stage_sessions(at, sessions).await?
            } else {
                Sessions::default()
            };
            let adopt = |replica: &mut ReplicaState, low: &mut Offset| {
                replica.epochs.clone_from(&leader.epochs);
                replica.truncation = cut;
                if begins_anew && !is_in_memory {
                    *low = leader.low.max(*low);
                    replica.local = at;
                }
            };
            // Do not seal this epoch, because the replica may need to follow the same epoch again after a restart.
            self.persist_replica_state(&change, change.sealed, adopt).await?;
            if begins_anew && is_in_memory {
                shell.machine.borrow_mut().restart_memory_at(at, sessions);
            }
            let partition = if cut.is_some() {
                let log = shell.log;
                let partition = shell.partition;
                tracing::warn!(%log, %partition, %epoch, from = %at, to = %end, "truncating records that the leader does not have");
                drop(change.pass);
                Box::pin(self.open_again()).await?
            } else {
                self.assert_log_is_fixed_at(at);
                self.clone()
            };
            partition.enter(Role::Follower, epoch);
            partition.shell.complete_from.set(complete_from);
            Ok(partition)
        })
    }

    /// Atomically appends sealed batches from the leader of `epoch`, and returns the end offset of the log. The batches
    /// may have commit marks between them, and are copied before this returns. Batches that are already in the log are
    /// not an error. They are written with durability `level`, or the log's durability if that is higher. Use
    /// `follower::wait_for_durability` of `pyralog-replication` to wait for that level.
    ///
    /// # Errors
    /// Fails if the batches come from another leader, do not start at the end of the log, or would currently be
    /// rejected as an append.
    pub fn append_replicated(
        &self,
        epoch: Epoch,
        batches: &[u8],
        level: Durability,
    ) -> Result<Offset, ReplicaError> {
        let end =
            self.shell.machine.borrow_mut().append_from_leader(epoch, batches, level, now())?;
        self.shell.work.notify_all();
        self.shell.notify_watermark_waiters();
        Ok(end)
    }

    /// Advances the commit point to `offset`, or to the end of the log if that is lower, and acknowledges the appends
    /// that are now committed. `offset` must be a batch boundary. The leader of `epoch` reports an offset once enough
    /// followers have all records below it. An offset below the epoch's start offset is ignored. Until the followers
    /// have reached that start offset, a replica with records of a later epoch could still become the leader.
    ///
    /// # Errors
    /// Fails if the partition is not a leader or follower in this epoch.
    pub fn commit(&self, epoch: Epoch, offset: Offset) -> Result<(), ReplicaError> {
        let shell = &self.shell;
        let (manifest, _) = shell.replica_state().ok_or(ReplicaError::InMemory)?;
        let began = manifest.get().epoch_began();
        let offset = if offset < began { Offset::ZERO } else { offset };
        shell.machine.borrow_mut().commit(epoch, offset)?;
        shell.deliver();
        shell.tree.iter().for_each(|tree| tree.wake());
        Ok(())
    }

    /// Stores the offset below which every in-sync replica has all records, as reported by the leader of `epoch`.
    /// Acknowledges the appends that wait for all in-sync replicas. Call this method before [`Self::commit`], so that
    /// no append is acknowledged based on a value from an earlier epoch.
    pub fn note_in_sync_offset(&self, epoch: Epoch, offset: Offset) {
        let answers = self.leads(epoch)
            && self.shell.machine.borrow_mut().set_fully_replicated_offset(offset);
        if answers {
            self.shell.deliver();
        }
    }

    /// Raises the low watermark to that of the leader of `epoch`, but not above the local commit point. Resolves when
    /// the change is durable. This is the only way in which a follower deletes records from the start of its log.
    ///
    /// # Errors
    /// Fails if the partition is not a leader or follower in this epoch, and in the same cases as
    /// [`Self::truncate_before`].
    pub async fn follow_low(&self, epoch: Epoch, low: Offset) -> Result<Offset, ReplicaError> {
        self.shell.machine.borrow().check_epoch(epoch, &[Role::Leader, Role::Follower])?;
        let low = low.min(self.committed());
        self.truncate_before(low).await.map_err(ReplicaError::Truncate)
    }

    /// Returns the leader's sessions for a log that restarts at `at`. A log in files also stores them, for its recovery.
    async fn stage_sessions(
        &self,
        at: Offset,
        shared: Option<(Offset, &[u8])>,
    ) -> Result<Sessions, ReplicaError> {
        if at == Offset::ZERO {
            return Ok(Sessions::default());
        }
        let (_, bytes) =
            shared.filter(|(end, _)| *end == at).ok_or(ReplicaError::NeedsSessions { end: at })?;
        let sessions = Sessions::from_shared(bytes).map_err(ReplicaError::Sessions)?;
        if let Some(files) = &self.shell.files {
            file::write_small_atomic(files.dir.join(sessions_name(at)), bytes.to_vec()).await?;
        }
        Ok(sessions)
    }

    /// Waits for earlier role changes to finish, then starts a change for the epoch `asked`. `sealed` is the highest
    /// epoch that may already be sealed. Fails if a later epoch is sealed, or if `sealed` is `None`, which means that
    /// no epoch precedes `asked`.
    async fn begin_role_change(
        &self,
        asked: Epoch,
        sealed: Option<Epoch>,
    ) -> Result<RoleChangeGuard<'_>, ReplicaError> {
        let (manifest, role_change) = self.shell.replica_state().ok_or(ReplicaError::InMemory)?;
        let turn = role_change.take().await;
        let pass = self.shell.background.enter().ok_or(AppendError::Closed)?;
        if let Some(replica) = &self.shell.memory_replica {
            Box::pin(replica.create_directory()).await?;
        }
        // The manifest write of a dropped role change may still be in flight.
        manifest.wait_for_manifest_writes().await;
        let current = manifest.get().replica.as_ref().map_or(Epoch::ZERO, |it| it.sealed);
        match sealed.filter(|sealed| current <= *sealed) {
            Some(sealed) => Ok(RoleChangeGuard { manifest, sealed, pass, _turn: turn }),
            None => Err(ReplicaError::Epoch { asked, current }),
        }
    }

    /// Stores the replica's state in the manifest. `change` may modify that state and the low watermark. An interrupted
    /// truncation is cancelled, unless `change` sets it again.
    async fn persist_replica_state(
        &self,
        RoleChangeGuard { manifest, .. }: &RoleChangeGuard<'_>,
        sealed: Epoch,
        change: impl FnOnce(&mut ReplicaState, &mut Offset),
    ) -> Result<(), IoError> {
        // The commit point of an in-memory replica would be wrong after a restart.
        let committed = if self.is_in_memory() { Offset::ZERO } else { self.committed() };
        let update = manifest.update(|manifest| {
            let replica = manifest.replica.get_or_insert_default();
            replica.sealed = sealed;
            replica.truncation = None;
            replica.committed = replica.committed.max(committed);
            change(replica, &mut manifest.low);
        });
        update.await
    }

    /// Syncs all records, unless the log is in memory.
    async fn sync_files(&self) -> Result<(), AppendError> {
        if self.is_in_memory() { Ok(()) } else { self.flush(Durability::Synced).await }
    }

    /// Checks that the log ends at `end`, and can neither grow nor lose synced records. Elections and epochs rely on this.
    #[track_caller]
    fn assert_log_is_fixed_at(&self, end: Offset) {
        let machine = self.shell.machine.borrow();
        assert_eq!(machine.role(), Role::Idle, "the replica must not accept records");
        assert_eq!(machine.watermarks().end, end, "the log must end where the role change expects");
        let level = if self.is_in_memory() { Durability::Memory } else { Durability::Synced };
        assert_eq!(machine.reached(level), end, "the log must be synced");
    }

    fn enter(&self, role: Role, epoch: Epoch) {
        self.shell.machine.borrow_mut().enter(role, epoch);
        self.shell.deliver();
    }

    /// Makes the replica idle, so that it accepts no records.
    fn stand_down(&self) {
        self.shell.machine.borrow_mut().stand_down();
        self.shell.deliver();
    }

    /// Closes and reopens the partition.
    async fn open_again(&self) -> Result<Self, ReplicaError> {
        self.close().await;
        let tier = self.shell.files.as_ref().and_then(|files| files.tier.clone());
        let opened = Self::open_in(self.present_config(), Rc::clone(&self.shell.sink), tier).await;
        Ok(opened.map_err(ReplicaError::Open)?.0)
    }

    /// Returns the configuration that the partition was opened with, including all later changes.
    fn present_config(&self) -> PartitionConfig {
        let PartitionSettings { durability, segment_bytes, lifecycle, tiering, .. } =
            *self.shell.machine.borrow().settings();
        let key_index = self.shell.keys.borrow().is_some();
        let config = self.config().clone();
        PartitionConfig { durability, segment_bytes, key_index, lifecycle, tiering, ..config }
    }

    /// Stores the commit point in the manifest, so that the replica has it immediately after a clean restart. After a
    /// crash, the replica learns it from the leader.
    pub(super) async fn remember_commit_point(&self) {
        let role = self.shell.machine.borrow().role();
        let committed = self.committed();
        let (Some(files), Some(_pass)) = (&self.shell.files, self.shell.background.enter()) else {
            return;
        };
        if role == Role::Standalone {
            return;
        }
        let lacks_records = !self.has_all_acknowledged_records();
        let updated = files.manifest.update(|manifest| {
            if let Some(replica) = &mut manifest.replica {
                replica.committed = replica.committed.max(committed);
                replica.is_missing_records = lacks_records;
            }
        });
        if let Err(error) = updated.await {
            tracing::warn!(%error, "cannot write the commit point; readers will see fewer records until a leader is \
                 known");
        }
    }
}

/// Returns the previous epoch, if there is one.
fn previous_epoch(epoch: Epoch) -> Option<Epoch> {
    epoch.get().checked_sub(1).map(Epoch::new)
}

/// Turns an unreplicated partition into a replica if the configuration requires it. All existing records count as
/// committed. The change reaches the manifest on disk when the first epoch starts.
pub(super) fn init_replica_state(config: &PartitionConfig, opened: &mut RecoveredPartition) {
    if config.is_replica {
        let committed = opened.recovered.end;
        let young = || ReplicaState { committed, ..ReplicaState::default() };
        opened.manifest.replica.get_or_insert_with(young);
    }
}

/// For a newly opened partition, returns the offset that its log must reach before the replica is certain to have every
/// record that it ever acknowledged.
pub(super) fn complete_from(
    config: &PartitionConfig,
    manifest: Option<&ManifestStore>,
    report: &RecoveryReport,
) -> Offset {
    let replica = manifest.and_then(|manifest| manifest.get().replica.clone());
    let had_others = replica.as_ref().is_some_and(|replica| !replica.epochs.is_empty());
    let may_lack = had_others && !report.clean && config.durability < Durability::Synced
        || replica.is_some_and(|replica| replica.is_missing_records);
    if may_lack { Offset::MAX } else { Offset::ZERO }
}
