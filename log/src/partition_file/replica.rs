//! A partition as one of several replicas: epochs, the leader's batches, the commit point, and cuts.
//!
//! What must not be forgotten is in the manifest before it counts: up to which epoch nobody may write here any more, where
//! epochs began, and a cut. Records are cut by a recovery, which has to be able to finish a cut anyway: the partition is
//! closed, the manifest says where it ends, and it is opened again. Only a former leader or its followers have records to
//! cut, after a failover, so no client waits for it.

use std::rc::Rc;

use pyralog_runtime::IoError;
use pyralog_runtime::channel::{Pass, Turn};

use super::background::checkpoint_now;
use super::{Files, Partition, now};
use crate::durability::Durability;
use crate::ids::{Epoch, Offset};
use crate::layout::{Builder, Fields};
use crate::limits::EPOCHS_MAX;
use crate::manifest::{EndCut, EpochStart, ReplicaState};
use crate::partition::{
    AppendError, History, PartitionConfig, Phase, ReplicaError, Role, Settings, Watermarks,
};
use crate::recovery::RecoveryReport;
use crate::recovery_file::Opened;
use crate::sessions::Sessions;

const SESSIONS_MAGIC: [u8; 8] = *b"PYSES001";
const SESSIONS_VERSION: u32 = 1;

/// The right to change what the replica does. The partition does not close meanwhile.
struct Change<'a> {
    files: &'a Files,
    /// No later epoch is sealed.
    sealed: Epoch,
    pass: Pass,
    _turn: Turn,
}

impl Partition {
    /// The commit point: every record below it is final, and readers see it.
    #[must_use]
    pub fn committed(&self) -> Offset {
        self.shell.machine.borrow().committed()
    }

    /// The offset below which every record has reached `level` here.
    #[must_use]
    pub fn reached(&self, level: Durability) -> Offset {
        self.shell.machine.borrow().reached(level)
    }

    /// The level that the replicas have to reach before their leader moves the commit point: the log's, or a higher one that an
    /// append waits for. What the leader began with has to be synced, because the appends of earlier leaders may have asked for
    /// that.
    #[must_use]
    pub fn level_wanted(&self) -> Durability {
        let began = self.shell.files.as_ref().map(|files| files.manifest.get().epoch_began());
        let machine = self.shell.machine.borrow();
        if began.is_some_and(|began| machine.final_end() < began) {
            return Durability::Synced;
        }
        machine.level_wanted()
    }

    /// Whether it has every record that it ever said to have. After a crash a replica of a log below `synced` may have lost some;
    /// until it has followed a leader up to where that leader's log ended, its [`Self::history`] does not count.
    #[must_use]
    pub fn has_all(&self) -> bool {
        self.reached(Durability::Memory) >= self.shell.complete_from.get()
    }

    /// Whether it takes nothing until it is opened again: its file has failed, or it is closed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let phase = self.shell.machine.borrow().phase();
        matches!(phase, Phase::Poisoned(_) | Phase::Closing | Phase::Closed)
    }

    /// The epochs of the log, and where it begins and ends.
    #[must_use]
    pub fn history(&self) -> History {
        let Watermarks { low, end, .. } = self.watermarks();
        let mut history = History { epochs: Vec::new(), low, end, stored: Offset::ZERO };
        if let Some(files) = &self.shell.files {
            let manifest = files.manifest.get();
            history.stored = manifest.remote.last().map_or(Offset::ZERO, |remote| remote.end);
            history.epochs =
                manifest.replica.as_ref().map_or_else(Vec::new, |replica| replica.epochs.clone());
        }
        history
    }

    /// As [`Self::history`], for followers: one that begins anew can only begin with a whole batch, and a log may have been truncated
    /// within one.
    pub async fn history_for_followers(&self) -> History {
        let mut history = self.history();
        let first = {
            let machine = self.shell.machine.borrow();
            machine.closed().first().map_or(machine.head().segment, |closed| closed.base)
        };
        if first < history.low
            && history.low < history.end
            // Err: it cannot be read now, nor can it be sent.
            && let Ok(read) = self.read_appended(history.low, 1).await
        {
            history.low = history.low.min(read.first_offset);
        }
        history
    }

    /// Whether it may lack sessions: it has no file with records, and they may have sent some that were removed before it began, or are
    /// in the object store.
    #[must_use]
    pub fn may_lack_sessions(&self) -> bool {
        let Watermarks { low, end, .. } = self.watermarks();
        let files = self.shell.files.as_ref();
        let local = files.map_or(Offset::ZERO, |files| files.manifest.get().local());
        low.max(local) == end && end > Offset::ZERO
    }

    /// The sessions that have sent nothing at or above `end`, for [`Self::adopt_sessions`] of a replica that begins there.
    #[must_use]
    pub fn sessions_until(&self, end: Offset) -> Vec<u8> {
        let mut builder = Builder::new(SESSIONS_MAGIC, SESSIONS_VERSION);
        self.shell.machine.borrow().sessions().until(end).encode(&mut builder);
        builder.finish()
    }

    /// Adds the sessions of another replica that are unknown here. Durable when it resolves.
    ///
    /// # Errors
    /// If these are no sessions, the partition is closed, or the disk fails.
    pub async fn adopt_sessions(&self, sessions: &[u8]) -> Result<(), ReplicaError> {
        let shell = &self.shell;
        let files = shell.files.as_ref().ok_or(ReplicaError::InMemory)?;
        let _pass = shell.background.enter().ok_or(AppendError::Closed)?;
        let decoded = Fields::open(sessions, SESSIONS_MAGIC, SESSIONS_VERSION);
        let decoded = decoded.and_then(|mut fields| Sessions::decode(&mut fields));
        let sessions = decoded.map_err(ReplicaError::Sessions)?;
        if sessions.is_empty() {
            return Ok(());
        }
        shell.machine.borrow_mut().adopt_sessions(&sessions);
        Ok(checkpoint_now(shell, files).await?)
    }

    /// Takes nothing more from leaders of epochs up to `epoch`, and leads none of them: those who choose the next leader may
    /// rely on [`Self::history`]. Durable when it resolves, with all records. Dropped midway, it has happened or not.
    ///
    /// # Errors
    /// If a later epoch is sealed, or the disk fails. In the second case do not rely on it.
    pub async fn seal(&self, epoch: Epoch) -> Result<(), ReplicaError> {
        let change = self.begin(epoch, Some(epoch)).await?;
        self.record(&change, epoch, |_, _| ()).await?;
        self.enter(Role::Idle, epoch);
        // Who is chosen to lead by records that a loss of power takes would lack what is final.
        self.flush(Durability::Synced).await?;
        Ok(())
    }

    /// Stops leading `epoch` without waiting for the disk. All waiting appends fail with an unknown outcome.
    pub fn stop_leading(&self, epoch: Epoch) {
        if self.leads(epoch) {
            self.shell.machine.borrow_mut().abandon_appends();
            self.stand_down();
        }
    }

    /// Leads `epoch`: takes appends, which are answered once they are final. An epoch is led once, because a replica that was
    /// restarted may have lost what its followers have. Dropped midway, the replica is idle.
    ///
    /// # Errors
    /// If this or a later epoch is sealed, or the disk fails. In the second case the replica is idle.
    pub async fn lead(&self, epoch: Epoch) -> Result<(), ReplicaError> {
        let change = self.begin(epoch, before(epoch)).await?;
        self.stand_down();
        // From here on the log does not grow; once it is synced, it does not shrink for want of space.
        self.flush(Durability::Synced).await?;
        let start = self.watermarks().end;
        let add = |replica: &mut ReplicaState, _: &mut Offset| {
            // Epochs of which it has no record say nothing: none was appended, or it has lagged behind.
            replica.epochs.retain(|known| known.start < start);
            if replica.epochs.len() == EPOCHS_MAX {
                replica.epochs.remove(0);
            }
            replica.epochs.push(EpochStart { epoch, start });
        };
        self.record(&change, epoch, add).await?;
        self.enter(Role::Leader, epoch);
        self.shell.complete_from.set(Offset::ZERO);
        Ok(())
    }

    /// Follows the leader of `epoch`. Records that its log does not have are cut; a replica that ends before the leader's low watermark, or
    /// before records that are in the object store, begins anew behind them. Returns the partition to go on with: to cut, it
    /// is closed and opened again. Dropped midway, it is idle or closed.
    ///
    /// # Errors
    /// If this or a later epoch is sealed, the replica has yet to hear of objects in the object store, the leader does not have records
    /// that are final, or the disk fails. Then the replica is idle or closed, and in the first case as it was.
    ///
    /// # Panics
    /// If `epoch` is not the newest one in `leader`.
    #[must_use = "it does nothing until it is awaited"]
    pub fn follow<'a>(
        &'a self,
        epoch: Epoch,
        leader: &'a History,
    ) -> crate::Boxed<'a, Result<Self, ReplicaError>> {
        Box::pin(async move {
            let shell = &self.shell;
            let change = self.begin(epoch, before(epoch)).await?;
            self.stand_down();
            let begin = self.follower_begin(leader).await?;
            let complete_from = if self.has_all() { Offset::ZERO } else { leader.end };
            let newest = leader.epochs.last().map(|newest| newest.epoch);
            assert_eq!(newest, Some(epoch), "the history of who leads");
            // What is here of this epoch came from this leader, whose log has grown since it was asked for its history.
            let leader = &History { end: Offset::MAX, ..leader.clone() };
            let (common, end) = (self.history().common_end(leader), self.watermarks().end);
            // Nothing that it has, and the leader too, is still wanted, or the object store has it: it begins anew.
            let begins_anew = common < begin;
            let at = common.max(begin);
            let committed = shell.machine.borrow().final_end();
            let committed = committed.max(self.proven_until().unwrap_or_default());
            if at < committed {
                let refused = ReplicaError::Final { agreed: at, committed };
                tracing::error!(partition = ?self, %epoch, "a replica does not follow its leader: {refused}");
                return Err(refused);
            }
            if self.reached(Durability::Synced) < at {
                // Recovery takes it for damage if records before a cut are missing.
                self.flush(Durability::Synced).await?;
            }
            let incarnation = shell.machine.borrow().incarnation();
            let cut = (begins_anew || at < end).then_some(EndCut { at, incarnation });
            let adopt = |replica: &mut ReplicaState, low: &mut Offset| {
                replica.epochs.clone_from(&leader.epochs);
                replica.cut = cut;
                if begins_anew {
                    (*low, replica.local) = (leader.low.max(*low), at);
                }
            };
            // A follower may follow again after a restart, so this epoch is not sealed.
            self.record(&change, change.sealed, adopt).await?;
            let partition = if cut.is_some() {
                let (log, partition) = (shell.log, shell.partition);
                tracing::warn!(%log, %partition, %epoch, from = %at, to = %end, "cutting records that the leader does not have");
                drop(change.pass);
                Box::pin(self.open_again()).await?
            } else {
                self.clone()
            };
            partition.enter(Role::Follower, epoch);
            partition.shell.complete_from.set(complete_from);
            Ok(partition)
        })
    }

    /// Takes sealed batches as the leader of `epoch` has them, with marks between them or not. All or none; what is here
    /// already is no error. They are copied before this returns the end of the log. They are written so that they reach `level`, or
    /// the log's if that is higher; [`Self::reach`] tells when they have.
    ///
    /// # Errors
    /// If they are of another leader or do not begin where the log ends, or an append would be refused now.
    pub fn take(
        &self,
        epoch: Epoch,
        batches: &[u8],
        level: Durability,
    ) -> Result<Offset, ReplicaError> {
        let end = self.shell.machine.borrow_mut().take_sealed(epoch, batches, level, now())?;
        self.shell.work.notify_all();
        self.shell.tell();
        Ok(end)
    }

    /// Moves the commit point to `offset`, where a batch ends, or as far towards it as the log goes. The leader of `epoch` says so
    /// once enough replicas that follow it have all records below. Before they have all that it began with, nothing is final by
    /// their number: another replica with records of a later epoch could still become the leader. So a lower offset changes
    /// nothing. Answers appends that have become final.
    ///
    /// # Errors
    /// If the partition neither leads nor follows in this epoch.
    pub fn commit(&self, epoch: Epoch, offset: Offset) -> Result<(), ReplicaError> {
        let shell = &self.shell;
        let files = shell.files.as_ref().ok_or(ReplicaError::InMemory)?;
        let began = files.manifest.get().epoch_began();
        let offset = if offset < began { Offset::ZERO } else { offset };
        shell.machine.borrow_mut().commit(epoch, offset)?;
        shell.deliver();
        shell.tree.iter().for_each(|tree| tree.wake());
        Ok(())
    }

    /// The leader of `epoch` says that every replica that keeps up has all records below `offset`: answers appends that wait for
    /// that. It is said before [`Self::commit`], so that no append is acknowledged by what was true of an earlier epoch.
    pub fn note_everywhere(&self, epoch: Epoch, offset: Offset) {
        let answers = self.leads(epoch) && self.shell.machine.borrow_mut().note_everywhere(offset);
        if answers {
            self.shell.deliver();
        }
    }

    /// Takes over the low watermark of the leader of `epoch`, as far as records are final here. Durable when it resolves. Followers
    /// remove nothing else from the front.
    ///
    /// # Errors
    /// If the partition neither leads nor follows in this epoch, or as [`Self::truncate_before`].
    pub async fn follow_low(&self, epoch: Epoch, low: Offset) -> Result<Offset, ReplicaError> {
        self.shell.machine.borrow().check_epoch(epoch, &[Role::Leader, Role::Follower])?;
        let low = low.min(self.committed());
        self.truncate_before(low).await.map_err(ReplicaError::Truncate)
    }

    /// Begins to change what the replica does, after the changes that others have begun; not if an epoch after `sealed` is
    /// sealed, or there is none before the one that was asked for.
    async fn begin(&self, asked: Epoch, sealed: Option<Epoch>) -> Result<Change<'_>, ReplicaError> {
        let files = self.shell.files.as_ref().ok_or(ReplicaError::InMemory)?;
        let turn = files.entering.take().await;
        let pass = self.shell.background.enter().ok_or(AppendError::Closed)?;
        let current = files.manifest.get().replica.as_ref().map_or(Epoch::ZERO, |it| it.sealed);
        match sealed.filter(|sealed| current <= *sealed) {
            Some(sealed) => Ok(Change { files, sealed, pass, _turn: turn }),
            None => Err(ReplicaError::Epoch { asked, current }),
        }
    }

    /// Has the manifest say what this replica agreed to; `change` is given that, and the low watermark. A cut that was broken off is
    /// not made any more, unless `change` says so.
    async fn record(
        &self,
        Change { files, .. }: &Change<'_>,
        sealed: Epoch,
        change: impl FnOnce(&mut ReplicaState, &mut Offset),
    ) -> Result<(), IoError> {
        let committed = self.committed();
        let update = files.manifest.update(|manifest| {
            let replica = manifest.replica.get_or_insert_default();
            (replica.sealed, replica.cut) = (sealed, None);
            replica.committed = replica.committed.max(committed);
            change(replica, &mut manifest.low);
        });
        update.await
    }

    fn enter(&self, role: Role, epoch: Epoch) {
        self.shell.machine.borrow_mut().enter(role, epoch);
        self.shell.deliver();
    }

    /// Takes nothing for now.
    fn stand_down(&self) {
        self.shell.machine.borrow_mut().stand_down();
        self.shell.deliver();
    }

    /// Closes the partition and opens it again.
    async fn open_again(&self) -> Result<Self, ReplicaError> {
        self.close().await;
        let tier = self.shell.files.as_ref().and_then(|files| files.tier.clone());
        let opened = Self::open_in(self.present_config(), Rc::clone(&self.shell.sink), tier).await;
        Ok(opened.map_err(ReplicaError::Open)?.0)
    }

    /// What it was opened with, and what was altered since.
    fn present_config(&self) -> PartitionConfig {
        let Settings { durability, segment_bytes, life, tiering, .. } =
            *self.shell.machine.borrow().settings();
        let key_index = self.shell.keys.borrow().is_some();
        let config = self.config().clone();
        PartitionConfig { durability, segment_bytes, key_index, life, tiering, ..config }
    }

    /// After an orderly restart a replica knows at once what is final; after a crash only when its leader says so.
    pub(super) async fn remember_commit_point(&self) {
        let (role, committed) = (self.shell.machine.borrow().role(), self.committed());
        let (Some(files), Some(_pass)) = (&self.shell.files, self.shell.background.enter()) else {
            return;
        };
        if role == Role::Alone {
            return;
        }
        let lacks_records = !self.has_all();
        let updated = files.manifest.update(|manifest| {
            if let Some(replica) = &mut manifest.replica {
                replica.committed = replica.committed.max(committed);
                replica.lacks_records = lacks_records;
            }
        });
        if let Err(error) = updated.await {
            tracing::warn!(%error, "the commit point was not written: readers see less until a leader is known");
        }
    }
}

/// The epoch before, if there is one.
fn before(epoch: Epoch) -> Option<Epoch> {
    epoch.get().checked_sub(1).map(Epoch::new)
}

/// Notes that a partition shall have other replicas which had none until now: all that it has is final. The manifest on disk says so
/// from the first epoch on.
pub(super) fn expect_others(config: &PartitionConfig, opened: &mut Opened) {
    if config.is_replica {
        let committed = opened.recovered.end;
        let young = || ReplicaState { committed, ..ReplicaState::default() };
        opened.manifest.replica.get_or_insert_with(young);
    }
}

/// From which end of its log on a partition that was just opened has every record that it ever said to have.
pub(super) fn complete_from(
    config: &PartitionConfig,
    files: Option<&Files>,
    report: &RecoveryReport,
) -> Offset {
    let replica = files.and_then(|files| files.manifest.get().replica.clone());
    let had_others = replica.as_ref().is_some_and(|replica| !replica.epochs.is_empty());
    let may_lack = had_others && !report.clean && config.durability < Durability::Synced
        || replica.is_some_and(|replica| replica.lacks_records);
    if may_lack { Offset::MAX } else { Offset::ZERO }
}
