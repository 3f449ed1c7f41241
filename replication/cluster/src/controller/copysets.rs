//! Imports the state that release 0.2 stored in one Raft group per copyset into the Raft groups of the partitions.
//!
//! The members' copies of a copyset's Raft log can differ, so the group runs once more to agree on its final state. It
//! chooses no leaders. Once all members have started with this release, each group commits a fence. Every node then
//! imports the final state into the logs of its cores, and commits that fact in the global Raft group. The copysets'
//! groups are deleted when all members have done so. Each step can be repeated after a crash.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::epochs::{self, Epochs, Leadership};
use pyralog_replication::ids::{GroupId, NodeId, PartitionKey};
use pyralog_replication::members;
use pyralog_replication::raft::{Group, StateMachine};
use pyralog_runtime::channel::Event;
use pyralog_runtime::time;

use super::Controller;
use super::members::MEMBERSHIP_RETRY_BACKOFF;
use crate::change::{self, ChangePart};
use crate::message::{CoreRequest, CoreResponse};
use crate::ownership;

/// The Raft group of a copyset that this node belongs to.
pub(crate) struct Copyset {
    pub(super) id: GroupId,
    pub(super) group: Group<CopysetStateMachine>,
    machine: Rc<CopysetStateMachine>,
}

/// The final state of a partition in the Raft group of its copyset.
#[derive(Clone, Debug)]
pub struct ImportedPartition {
    pub(crate) key: PartitionKey,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) leadership: Leadership,
    pub(crate) objects: Option<AgreedObjects>,
}

impl Controller {
    /// Opens the Raft groups of this node's copysets, or deletes them once no member needs them.
    pub(super) async fn update_copysets(&self) {
        if !self.directory().members().has_copyset_groups() {
            return self.delete_copysets().await;
        }
        for id in self.own_copysets() {
            if self.copysets.borrow().contains_key(&id) {
                continue;
            }
            let changed = self.changed.clone();
            let machine = Rc::new(CopysetStateMachine { epochs: RefCell::default(), changed });
            let group = match Group::open(id, &self.host, Rc::clone(&machine)).await {
                Ok(group) => group,
                Err(error) => {
                    tracing::error!(group = %id, %error, "cannot open the Raft group of a copyset");
                    continue;
                }
            };
            group.run();
            // The founder starts as the only voter, and adds the other voters later.
            let is_founder = self.directory().members().is_founder(self.host.node, id);
            if is_founder
                && let Err(error) = group.initialize_with_voters([self.host.node].into()).await
            {
                tracing::error!(group = %id, %error, "cannot bootstrap the Raft group of a copyset");
            }
            self.copysets.borrow_mut().insert(id, Rc::new(Copyset { id, group, machine }));
            self.changed.notify_all();
        }
    }

    fn own_copysets(&self) -> Vec<GroupId> {
        let members = self.directory().members();
        let own = members.copysets().filter(|(_, nodes)| nodes.contains(&self.host.node));
        own.map(|(group, _)| group).collect()
    }

    async fn delete_copysets(&self) {
        for copyset in self.copysets.take().into_values() {
            copyset.group.stop().await;
        }
        for id in self.host.store.groups().into_iter().filter(|id| *id != GroupId::GLOBAL) {
            match self.host.store.remove(id).await {
                Ok(()) => tracing::info!(group = %id, "deleted the Raft group of a copyset"),
                Err(error) => {
                    tracing::debug!(group = %id, %error, "cannot delete a Raft group yet");
                }
            }
        }
    }

    /// Switches this node to one Raft group per partition, once all members have started with this release.
    pub(super) async fn switch_to_partition_groups(self: Rc<Self>) {
        let is_supported = || self.directory().members().has_partition_groups();
        while !self.core.has_partition_groups() {
            let changed = self.changed.listen();
            if !is_supported() {
                changed.await;
                continue;
            }
            if self.fence_copysets().await && self.import_copysets().await {
                let imported = members::Command::Imported { node: self.host.node }.encode();
                let command = change::encode(&[ChangePart::Members(imported)]);
                // A failed proposal is repeated.
                if self.global.submit(command.expect("the command is small")).await.is_ok() {
                    tracing::info!("each partition now has its own Raft group");
                    self.until(|| self.core.has_partition_groups()).await;
                }
            }
            time::timeout(MEMBERSHIP_RETRY_BACKOFF, changed).await.ok(); // On timeout, try again.
        }
    }

    /// Proposes to fence the groups of this node's copysets. Returns whether this node has applied all fences.
    async fn fence_copysets(&self) -> bool {
        let mut are_fenced = true;
        for id in self.own_copysets() {
            let Some(copyset) = self.copysets.borrow().get(&id).cloned() else { return false };
            if !copyset.machine.epochs.borrow().is_fenced() {
                are_fenced = false;
                // A failed proposal is repeated.
                copyset.group.submit(epochs::Command::Fence {}.encode()).await.ok();
            }
        }
        are_fenced
    }

    /// Sends the state of the fenced groups to the cores. Returns whether all cores have stored it.
    async fn import_copysets(&self) -> bool {
        let mut by_core = BTreeMap::<usize, Vec<ImportedPartition>>::new();
        for copyset in self.copysets.borrow().values() {
            let epochs = copyset.machine.epochs.borrow();
            let members = self.directory().members();
            for (key, leadership) in epochs.iter() {
                let Some(voters) = members.first_voters(key) else { continue }; // The log was deleted.
                let leadership = leadership.clone();
                let objects = epochs.objects(key).cloned();
                let core = ownership::owner(key.log, key.partition, self.core.shards);
                by_core.entry(core).or_default().push(ImportedPartition {
                    key,
                    voters,
                    leadership,
                    objects,
                });
            }
        }
        for (core, partitions) in by_core {
            let stored = self.core.call(core, CoreRequest::ImportGroups(partitions)).await;
            if !matches!(stored, Some(CoreResponse::Imported(true))) {
                return false;
            }
        }
        true
    }
}

/// The state machine of a copyset's Raft group: the leaders of its partitions.
pub(crate) struct CopysetStateMachine {
    epochs: RefCell<Epochs>,
    changed: Event,
}

impl StateMachine for CopysetStateMachine {
    type Outcome = ();

    /// # Panics
    /// Panics if this release does not support the command. The node must not continue, because the other nodes have
    /// applied it.
    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, ()> {
        let applied = self.epochs.borrow_mut().apply(command);
        applied.expect("cannot apply an epoch change: run the same release as the other nodes");
        self.changed.notify_all();
        Box::pin(async {})
    }

    fn save(&self) -> Vec<u8> {
        self.epochs.borrow().save()
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        let restored = Epochs::restore(state).map_err(|error| error.to_string());
        let restored = restored.map(|epochs| {
            self.epochs.replace(epochs);
            self.changed.notify_all();
        });
        Box::pin(async move { restored })
    }
}
