//! The Raft groups of copysets, which choose the partition leaders while a member runs an earlier release.
//!
//! Once all members support one Raft group per partition, the leader of each copyset's group fences it. Every node then
//! imports the final state into the logs of its cores, and commits that fact in the global Raft group. The copysets'
//! groups are deleted when all members have done so. Each step can be repeated after a crash.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, select_all};
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::epochs::{self, Epochs, Leadership};
use pyralog_replication::failover::{Command, Failover};
use pyralog_replication::ids::{GroupId, NodeId, PartitionKey};
use pyralog_replication::members;
use pyralog_replication::raft::{Group, StateMachine};
use pyralog_runtime::channel::Event;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{Class, spawn, spawn_into};
use pyralog_wire::ErrorReply;
use pyralog_wire::message::MoveLeader;

use super::directory::LeadershipUpdates;
use super::members::MEMBERSHIP_RETRY_BACKOFF;
use super::{Cluster, no_coordinator};
use crate::catalog::changes::part::{self, ChangePart};
use crate::ownership;
use crate::service::forwarding_error;
use crate::shard::Shard;
use crate::shard::message::{ShardRequest, ShardResponse};

/// The maximum interval between two checks of the coordinator's partitions.
const COORDINATOR_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A copyset that this node belongs to, with the failover work in progress if this node is its coordinator.
pub(crate) struct Copyset {
    pub(super) id: GroupId,
    pub(super) group: Group<CopysetStateMachine>,
    machine: Rc<CopysetStateMachine>,
    pub(super) failover: RefCell<Failover>,
}

/// The final state of a partition in the Raft group of its copyset.
#[derive(Clone, Debug)]
pub(crate) struct ImportedPartition {
    pub(super) key: PartitionKey,
    pub(super) voters: Vec<NodeId>,
    pub(super) leadership: Leadership,
    pub(super) objects: Option<AgreedObjects>,
}

impl Cluster {
    /// Opens the Raft groups of this node's copysets, or deletes them once no member needs them.
    pub(super) async fn update_copysets(self: &Rc<Self>) {
        if !self.shard.directory().members().has_copyset_groups() {
            return self.delete_copysets().await;
        }
        for id in self.own_copysets() {
            if self.copysets.borrow().contains_key(&id) {
                continue;
            }
            let (shard, changed) = (Rc::clone(&self.shard), self.changed.clone());
            let machine =
                Rc::new(CopysetStateMachine { shard, epochs: RefCell::default(), changed });
            let group = match Group::open(id, &self.host, Rc::clone(&machine)).await {
                Ok(group) => group,
                Err(error) => {
                    tracing::error!(group = %id, %error, "cannot open the Raft group of a copyset");
                    continue;
                }
            };
            group.run();
            // The founder starts as the only voter, and adds the other voters later.
            let is_founder = self.shard.directory().members().is_founder(self.host.node, id);
            if is_founder
                && let Err(error) = group.initialize_with_voters([self.host.node].into()).await
            {
                tracing::error!(group = %id, %error, "cannot bootstrap the Raft group of a copyset");
            }
            let copyset = Rc::new(Copyset { id, group, machine, failover: RefCell::default() });
            self.copysets.borrow_mut().insert(id, Rc::clone(&copyset));
            self.changed.notify_all();
            spawn(Rc::clone(self).coordinate(copyset)).detach(); // Ends with the copyset's group.
        }
    }

    fn own_copysets(&self) -> Vec<GroupId> {
        let members = self.shard.directory().members();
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

    /// Coordinates a copyset whenever this node is its Raft leader.
    async fn coordinate(self: Rc<Self>, copyset: Rc<Copyset>) {
        while self.copysets.borrow().contains_key(&copyset.id) {
            let changed = copyset.group.changed();
            if !copyset.group.status().is_leader {
                changed.await;
                continue;
            }
            tracing::info!(group = %copyset.id, "chooses the leaders of partitions");
            copyset.failover.replace(Failover::default());
            while copyset.group.status().is_leader
                && self.copysets.borrow().contains_key(&copyset.id)
            {
                let wakes = [copyset.group.changed(), self.changed.listen()];
                let mut commands = Vec::new();
                let next = self.plan(&copyset, &mut commands);
                for command in commands {
                    let work =
                        Rc::clone(&self).execute_failover_command(Rc::clone(&copyset), command);
                    spawn_into(Class::Replication, work).detach(); // Ends when the command completes.
                }
                let deadline = next.min(time::now() + COORDINATOR_CHECK_INTERVAL);
                time::timeout_at(deadline, select_all(wakes)).await.ok(); // On timeout, the next check is due.
            }
        }
    }

    fn plan(&self, copyset: &Copyset, commands: &mut Vec<Command>) -> Monotonic {
        let (directory, epochs) = (self.shard.directory(), copyset.machine.epochs.borrow());
        if directory.view().must_not_lead.contains(&copyset.id) {
            return Monotonic::MAX; // Another node is the coordinator, or is about to become it.
        }
        // The nodes of a newer partition may have imported already, so no epoch may start after this point.
        if directory.members().has_partition_groups() {
            return Monotonic::MAX;
        }
        let mut deleted: Vec<_> = epochs.iter().map(|(key, _)| key.log).collect();
        deleted.dedup();
        deleted.retain(|log| self.shard.is_deleted(*log));
        let removals = deleted.into_iter().map(|log| epochs::Command::RemoveLog { log });
        commands.extend(removals.map(Command::Propose));
        let desired = directory.members().desired_replication(copyset.id);
        let has_objects = |key| epochs.objects(key).is_some_and(|it| !it.objects.is_empty());
        self.shard.with_coordinator_view(&has_objects, |view| {
            let partitions = epochs.with_desired(&desired);
            copyset.failover.borrow_mut().plan(time::now(), view, partitions, commands)
        })
    }

    async fn execute_failover_command(self: Rc<Self>, copyset: Rc<Copyset>, command: Command) {
        match command {
            Command::Seal { node, partitions } => {
                let record = |partition, response| {
                    copyset.failover.borrow_mut().record_seal(
                        time::now(),
                        node,
                        partition,
                        response,
                    );
                };
                self.shard.seal_on(node, &partitions, record).await;
            }
            // If the proposal fails, a later plan proposes the change again.
            Command::Propose(command) => {
                match (copyset.group.propose(command.encode()).await, command) {
                    (Ok(()), epochs::Command::Begin { leaders }) => {
                        let partitions = leaders.0.len();
                        tracing::info!(group = %copyset.id, partitions, "partitions have new leaders");
                    }
                    (Ok(()), _) => {}
                    (Err(error), _) => {
                        tracing::debug!(group = %copyset.id, %error, "a change of partition leaders was not committed");
                    }
                }
            }
        }
        self.changed.notify_all();
    }

    /// Passes an operator's request to the coordinator of a copyset.
    pub(super) async fn move_leader_in_copyset(
        &self,
        group: GroupId,
        key: PartitionKey,
        moving: &MoveLeader,
        is_from_node: bool,
    ) -> Result<(), ErrorReply> {
        let is_fenced = self.shard.directory().members().has_partition_groups();
        let copyset = self.copysets.borrow().get(&group).cloned().filter(|_| !is_fenced);
        let copyset = copyset.ok_or_else(no_coordinator)?;
        match copyset.group.status().leader {
            Some(leader) if leader == self.host.node => {
                copyset.failover.borrow_mut().move_leader(key, moving.to.map(NodeId::new));
                self.changed.notify_all();
                Ok(())
            }
            Some(leader) if !is_from_node => {
                let forwarded = self.links.call(leader, moving.clone().into(), Vec::new()).await;
                forwarded.map(drop).map_err(forwarding_error)
            }
            _ => Err(no_coordinator()),
        }
    }

    /// Switches this node to one Raft group per partition, once all members support that.
    pub(super) async fn switch_to_partition_groups(self: Rc<Self>) {
        let is_supported = || self.shard.directory().members().has_partition_groups();
        while !self.shard.has_partition_groups() {
            let changed = self.changed.listen();
            if !is_supported() {
                changed.await;
                continue;
            }
            if self.fence_copysets().await && self.import_copysets().await {
                let imported = members::Command::Imported { node: self.host.node }.encode();
                let command = part::encode(&[ChangePart::Members(imported)]);
                // A failed proposal is repeated.
                if self.global.submit(command.expect("the command is small")).await.is_ok() {
                    tracing::info!("each partition now has its own Raft group");
                    self.until(|| self.shard.has_partition_groups()).await;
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
            let (epochs, members) =
                (copyset.machine.epochs.borrow(), self.shard.directory().members());
            for (key, leadership) in epochs.iter() {
                let Some(voters) = members.first_voters(key) else { continue }; // The log was deleted.
                let (leadership, objects) = (leadership.clone(), epochs.objects(key).cloned());
                let core = ownership::owner(key.log, key.partition, self.shard.shards);
                by_core.entry(core).or_default().push(ImportedPartition {
                    key,
                    voters,
                    leadership,
                    objects,
                });
            }
        }
        for (core, partitions) in by_core {
            let stored = self.shard.call_shard(core, ShardRequest::ImportGroups(partitions)).await;
            if !matches!(stored, Some(ShardResponse::Imported(true))) {
                return false;
            }
        }
        true
    }
}

/// The state machine of a copyset's Raft group: the leaders of its partitions.
pub(crate) struct CopysetStateMachine {
    shard: Rc<Shard>,
    epochs: RefCell<Epochs>,
    changed: Event,
}

impl CopysetStateMachine {
    /// Sends committed changes to the cores, unless the groups of the partitions have taken over. The object lists go
    /// first, because a partition leader needs its list when its epoch starts.
    fn publish(&self, objects: Vec<PartitionKey>, leaders: Vec<PartitionKey>) {
        self.changed.notify_all();
        if self.shard.has_partition_groups() {
            return;
        }
        let epochs = self.epochs.borrow();
        for (key, agreed) in objects.into_iter().filter_map(|it| Some((it, epochs.objects(it)?))) {
            self.shard.send_objects_to_owner(key, agreed);
        }
        let led: LeadershipUpdates =
            leaders.into_iter().map(|key| (key, epochs.get(key).cloned())).collect();
        drop(epochs);
        self.shard.broadcast_leaders(led);
    }
}

impl StateMachine for CopysetStateMachine {
    type Outcome = ();

    /// # Panics
    /// Panics if this release does not support the command. The node must not continue, because the other nodes have
    /// applied it.
    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, ()> {
        let changed = self.epochs.borrow_mut().apply(command);
        let changed =
            changed.expect("cannot apply an epoch change: run the same release as the other nodes");
        self.publish(changed.objects.into_iter().collect(), changed.leaders);
        Box::pin(async {})
    }

    fn save(&self) -> Vec<u8> {
        self.epochs.borrow().save()
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        let restored = Epochs::restore(state).map_err(|error| error.to_string());
        let restored = restored.map(|epochs| {
            let objects = epochs.stored().map(|(key, _)| key).collect();
            let leaders = epochs.iter().map(|(key, _)| key).collect();
            self.epochs.replace(epochs);
            self.publish(objects, leaders);
        });
        Box::pin(async move { restored })
    }
}
