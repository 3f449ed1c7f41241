//! Opening replicas again by themselves. A partition may not open because the disk has no space or gives an error, or its file may
//! fail later. Without other replicas an operator has to look after it. With others nobody may notice, and the next failure of a
//! node would stop the partition. So it is opened again when another node has it follow or seal, and gets from its leader what
//! it lacks.

use std::ptr;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::partition_file::Partition;
use pyralog_runtime::channel::Turn;
use pyralog_runtime::{Class, spawn_into, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::{Owned, State};
use crate::service::busy;
use crate::shard::{Phase, Shard};

/// Pause before a partition is opened again that could not be: a recovery may read much, and space returns by hand.
const TRY_AGAIN: Duration = Duration::from_secs(1);

impl Shard {
    /// The partition of a replica. One that has to be opened again is soon.
    ///
    /// # Errors
    /// `Busy` until it is.
    pub(crate) fn replica(self: &Rc<Self>, owned: &Owned) -> Result<Partition, ErrorReply> {
        if let State::Open(partition) = &*owned.state.borrow()
            && !partition.has_failed()
        {
            return Ok(partition.clone());
        }
        let is_due = time::now() >= owned.reopen_after.get() && self.phase() < Phase::Quiet;
        if let Some(owned) = self.partitions.get(owned.log, owned.partition).filter(|_| is_due)
            && let Some(turn) = owned.opening.try_take()
        {
            owned.reopen_after.set(time::now() + TRY_AGAIN);
            spawn_into(Class::Background, Rc::clone(self).reopen(owned, turn)).detach(); // ends with the partition open, or not
        }
        Err(busy("the replica is being opened"))
    }

    async fn reopen(self: Rc<Self>, owned: Rc<Owned>, _turn: Turn) {
        let before = owned.state.borrow().clone();
        if let State::Open(partition) = before {
            partition.close().await;
        }
        let entry = self.catalog.borrow().get(owned.log).cloned();
        let Some(entry) = entry else { return };
        let tail_bytes = self.tail_bytes(self.partitions.len());
        let (state, _) = self.open_files(&entry, owned.partition, tail_bytes).await;
        // Err: it is the state of the partition now, or its log was deleted.
        self.go_on_with(&owned, state).await.ok();
    }

    /// A replica goes on with another partition once it has cut records.
    ///
    /// # Errors
    /// If its log was deleted meanwhile.
    pub(crate) async fn replace(
        &self,
        owned: &Owned,
        partition: Partition,
    ) -> Result<Partition, ErrorReply> {
        self.go_on_with(owned, State::Open(partition)).await
    }

    async fn go_on_with(&self, owned: &Owned, state: State) -> Result<Partition, ErrorReply> {
        let current = self.partitions.get(owned.log, owned.partition);
        if current.is_some_and(|current| ptr::eq(Rc::as_ptr(&current), owned)) {
            owned.state.replace(state);
            self.give_objects(owned);
            return owned.partition();
        }
        if let State::Open(partition) = &state
            && let Err(error) = partition.delete().await
        {
            tracing::warn!(log = owned.name, %error, "files of a deleted log are left over");
        }
        Err(ErrorCode::UnknownLog.into())
    }
}

impl Owned {
    /// The right to have the replica closed and opened again, unless another task does.
    pub(crate) fn begin_opening(&self) -> Result<Turn, ErrorReply> {
        self.opening.try_take().ok_or_else(|| busy("the replica is being opened"))
    }

    /// Notes why the partition could not be opened again, if so.
    pub(crate) fn note_failure(&self, cause: &str) {
        let mut state = self.state.borrow_mut();
        if matches!(&*state, State::Open(partition) if partition.has_failed()) {
            *state = State::Failed(cause.to_owned());
        }
    }
}
