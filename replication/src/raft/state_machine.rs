//! Adapts our state machines and their snapshots to openraft.

use std::any::Any;
use std::io;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot};

use super::store::{RaftStore, StoredSnapshot};
use super::type_config::{Command, Outcome, Types};
use crate::ids::GroupId;

/// The replicated state of a Raft group. Each member has an instance, and all instances apply the same commands in the
/// same order.
pub trait StateMachine: 'static {
    /// The result of applying a command.
    type Outcome: 'static;

    /// Applies the next command. If the command cannot be executed, it must change nothing and report the failure in
    /// the outcome, so that all members reach the same state. A command may be applied twice if its sender retried
    /// after an unknown outcome.
    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, Self::Outcome>;

    /// Returns whether the effect of this command must survive a restart, even if no other member is reachable after
    /// the restart. This costs one extra fsync before the command is applied.
    fn must_outlast_restart(&self, _command: &[u8]) -> bool {
        false
    }

    /// Serializes the whole state for a snapshot.
    fn save(&self) -> Vec<u8>;

    /// Replaces the state with one that [`save`](Self::save) returned, possibly on another node.
    ///
    /// # Errors
    /// Returns the reason if the state cannot be restored. The Raft group then stops on this node.
    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>>;
}

/// A state machine whose outcomes are boxed. It lets all Raft groups share one compiled copy of openraft.
pub(super) struct BoxedStateMachine<S>(pub(super) Rc<S>);

impl<S: StateMachine> StateMachine for BoxedStateMachine<S> {
    type Outcome = Box<dyn Any>;

    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, Box<dyn Any>> {
        Box::pin(self.0.apply(command).map(|outcome| Box::new(outcome) as Box<dyn Any>))
    }

    fn must_outlast_restart(&self, command: &[u8]) -> bool {
        self.0.must_outlast_restart(command)
    }

    fn save(&self) -> Vec<u8> {
        self.0.save()
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        self.0.restore(state)
    }
}

/// A state machine of any type.
pub(super) type AnyStateMachine = Box<dyn StateMachine<Outcome = Box<dyn Any>>>;

/// Applies committed entries to a state machine. An openraft task owns it.
pub(super) struct Applier {
    machine: AnyStateMachine,
    /// The last entry that the state machine has applied.
    applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    group: GroupId,
    store: RaftStore,
}

/// A snapshot that is waiting to be stored.
pub(super) struct Builder {
    group: GroupId,
    store: RaftStore,
    snapshot: StoredSnapshot,
}

impl Applier {
    /// Creates an applier without any state. openraft restores the state from storage.
    pub(super) fn new(group: GroupId, store: RaftStore, machine: AnyStateMachine) -> Self {
        Self {
            machine,
            applied: None,
            membership: StoredMembershipOf::<Types>::default(),
            group,
            store,
        }
    }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Entries>(&mut self, mut entries: Entries) -> io::Result<()>
    where
        Entries: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        let mut is_commit_durable = false;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let outcome = match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(Command(command)) => {
                    // Flush the commit index before applying the command. The index that openraft has saved covers all
                    // these entries, and a restart replays the log up to that index.
                    if !is_commit_durable && self.machine.must_outlast_restart(&command) {
                        self.store.flushed().await?;
                        is_commit_durable = true;
                    }
                    Some(self.machine.apply(&command).await)
                }
                EntryPayload::Membership(membership) => {
                    self.membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), membership);
                    None
                }
            };
            self.applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(Outcome(outcome));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let last_membership = self.membership.clone();
        let meta = SnapshotMetaOf::<Types> { last_log_id: self.applied, last_membership };
        let snapshot = StoredSnapshot { meta, state: self.machine.save() };
        Builder { group: self.group, store: self.store.clone(), snapshot }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        state: Vec<u8>,
    ) -> io::Result<()> {
        self.machine.restore(&state).await.map_err(io::Error::other)?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.store.save_snapshot(self.group, StoredSnapshot { meta: meta.clone(), state }).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Vec<u8>>>> {
        Ok(self.store.snapshot(self.group).map(of_openraft))
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Vec<u8>>> {
        self.store.save_snapshot(self.group, self.snapshot.clone()).await?;
        Ok(of_openraft(self.snapshot.clone()))
    }
}

fn of_openraft(StoredSnapshot { meta, state }: StoredSnapshot) -> SnapshotOf<Types, Vec<u8>> {
    Snapshot { meta, snapshot: state }
}
