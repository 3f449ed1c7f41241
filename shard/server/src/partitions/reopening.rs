//! Automatic reopening of failed replicas. A partition can fail to open because of a full disk or an I/O error, or its
//! file can fail later. An unreplicated partition then needs an operator. A failed replica, however, could go unnoticed
//! until the next node failure makes its partition unavailable. It is therefore reopened when another node requests it
//! to follow a leader or to seal an epoch. It then receives the missing records from its leader.

use std::ptr;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::partition_file::Partition;
use pyralog_runtime::channel::FairLockGuard;
use pyralog_runtime::{Class, spawn_into, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::{OwnedPartition, State};
use crate::partitions::Partitions;
use crate::service::busy;
use crate::shard::Phase;

/// The backoff between attempts to reopen a partition. Retrying sooner would be wasteful: each recovery may read a lot
/// of data, and a full disk needs manual intervention.
const REOPEN_BACKOFF: Duration = Duration::from_secs(1);

impl Partitions {
    /// Returns the open partition of a replica. If the replica has failed, starts reopening it in the background.
    ///
    /// # Errors
    /// Returns `Busy` until the replica is open.
    pub(crate) fn replica(
        self: &Rc<Self>,
        owned: &OwnedPartition,
    ) -> Result<Partition, ErrorReply> {
        if let State::Open(partition) = &*owned.state.borrow()
            && !partition.has_failed()
        {
            return Ok(partition.clone());
        }
        let is_due = time::now() >= owned.reopen_after.get() && self.core.phase() < Phase::Quiesced;
        if let Some(owned) = self.get(owned.log, owned.partition).filter(|_| is_due)
            && let Some(turn) = owned.opening.try_take()
        {
            owned.reopen_after.set(time::now() + REOPEN_BACKOFF);
            spawn_into(Class::Background, Rc::clone(self).reopen(owned, turn)).detach(); // Ends when the attempt does.
        }
        Err(busy("the replica is being opened"))
    }

    async fn reopen(self: Rc<Self>, owned: Rc<OwnedPartition>, _turn: FairLockGuard) {
        let before = owned.state.borrow().clone();
        if let State::Open(partition) = before {
            partition.close().await;
        }
        let entry = self.core.catalog.borrow().get(owned.log).cloned();
        let Some(entry) = entry else { return };
        let tail_bytes = self.tail_bytes(self.len());
        let (state, _) = self.open_files(&entry, owned.partition, tail_bytes).await;
        // An error can be ignored: either it is stored as the partition's state, or the partition's log was deleted.
        self.install_partition_state(&owned, state).await.ok();
    }

    /// Installs the new partition handle of a replica after the replica has truncated its log.
    ///
    /// # Errors
    /// Fails if the log was deleted in the meantime.
    pub(crate) async fn replace(
        &self,
        owned: &OwnedPartition,
        partition: Partition,
    ) -> Result<Partition, ErrorReply> {
        self.install_partition_state(owned, State::Open(partition)).await
    }

    async fn install_partition_state(
        &self,
        owned: &OwnedPartition,
        state: State,
    ) -> Result<Partition, ErrorReply> {
        let current = self.get(owned.log, owned.partition);
        if current.is_some_and(|current| ptr::eq(Rc::as_ptr(&current), owned)) {
            owned.state.replace(state);
            self.pass_objects_to_partition(owned);
            self.refresh_settings(owned).await;
            return owned.partition();
        }
        if let State::Open(partition) = &state
            && let Err(error) = partition.delete().await
        {
            tracing::warn!(log = owned.name, %error, "cannot remove the files of a deleted log");
        }
        Err(ErrorCode::UnknownLog.into())
    }
}
