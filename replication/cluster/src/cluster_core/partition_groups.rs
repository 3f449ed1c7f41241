//! Runs the Raft groups of a core's partitions. [`MultiRaft`] makes the decisions, and this module does their I/O.
//!
//! Two tasks serve all groups of the core. One steps the groups and sends their requests, in one batch per remote core.
//! The other syncs the core's Raft log and then sends the replies that waited for that sync.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::evidence::ReplicaEvidence;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::multiraft::{
    Batch, ClusterView, DurableState, Effects, Envelope, GroupCounts, MultiRaft, Proposal, Sender,
};
use pyralog_replication::raft::RaftStore;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::Event;
use pyralog_runtime::lifecycle::Phase;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{Class, spawn_into, yield_if_needed};
use pyralog_wire::message::{ConsensusAnswered, RaftBatch};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::ClusterCore;
use crate::controller::copysets::ImportedPartition;
use crate::directory::LeadershipUpdates;
use crate::message::CoreRequest;
use crate::ownership::{self, CATALOG_SHARD, shard_number};
use crate::raft_logs;
use crate::server::ClusterEvent;

/// The Raft groups of one core.
#[derive(Debug, Default)]
pub(crate) struct PartitionGroups {
    store: OnceCell<RaftStore>,
    raft: RefCell<MultiRaft>,
    effects: RefCell<Effects>,
    step_due: Event,
    /// The replies that wait for the next sync. Keeping only the latest reply per group and receiver bounds the queue
    /// while the disk is stalled.
    replies: RefCell<BTreeMap<(NodeId, PartitionKey), Envelope>>,
    needs_sync: Cell<bool>,
    sync_due: Event,
}

impl PartitionGroups {
    fn store(&self) -> &RaftStore {
        self.store.get().expect("a core opens its Raft log before it serves requests")
    }

    /// Starts a sync of the core's Raft log.
    fn request_sync(&self) {
        self.needs_sync.set(true);
        self.sync_due.notify_all();
    }

    /// Calls the state machine, and schedules a step.
    fn update<T>(&self, call: impl FnOnce(&mut MultiRaft, &mut Effects) -> T) -> T {
        self.step_due.notify_all();
        call(&mut self.raft.borrow_mut(), &mut self.effects.borrow_mut())
    }
}

fn owner(key: PartitionKey, shards: usize) -> usize {
    ownership::owner(key.log, key.partition, shards)
}

impl ClusterCore {
    /// Opens this core's Raft log and starts its groups. Afterwards the core knows the committed leaders of its
    /// partitions.
    ///
    /// # Errors
    /// Fails if the Raft log cannot be opened.
    pub async fn open_partition_groups(self: &Rc<Self>) -> Result<(), String> {
        let store = match self.controller() {
            Some(controller) => controller.host.store.clone(),
            None => {
                raft_logs::open(&self.settings.data, &self.settings.recycle, self.index).await?
            }
        };
        let (own, moved): (Vec<_>, Vec<_>) =
            store.partitions().into_iter().partition(|it| owner(it.0, self.shards) == self.index);
        let mut copies = store.evidence();
        copies.retain(|it| owner(it.0, self.shards) != self.index);
        // A further change of the number of cores must not find the copies, because they are about to become stale.
        if !copies.is_empty() {
            for (key, _) in copies {
                store.save_evidence(key, None);
            }
            store.flushed().await.map_err(|error| error.to_string())?;
        }
        self.partition_groups.store.get_or_init(|| store);
        self.partition_groups.update(|raft, out| {
            *raft = MultiRaft::new(own);
            out.saves.extend(moved.into_iter().map(|(key, _)| (key, None)));
        });
        self.check_all_groups();
        self.execute_effects();
        spawn_into(Class::Replication, Rc::clone(self).step_groups()).detach(); // Ends with the core.
        spawn_into(Class::Replication, Rc::clone(self).sync_groups()).detach(); // Ends with the core.
        Ok(())
    }

    /// Closes this core's Raft log. Core 0 closes its log together with the global Raft group.
    pub async fn close_partition_groups(&self) {
        if let Some(store) =
            self.partition_groups.store.get().filter(|_| self.index != CATALOG_SHARD)
        {
            store.close().await;
        }
    }

    /// Returns whether this node takes part in the Raft groups of partitions. It does not before it has received the state of
    /// its cluster, and imported the state of its copysets.
    pub fn has_partition_groups(&self) -> bool {
        self.directory.members().is_in_partition_groups(self.directory.local_node)
    }

    fn may_vote(&self) -> bool {
        self.has_partition_groups()
            && self.phase() == Phase::Serving
            && self.directory.view().is_confirmed
            && !self.partition_groups.store().has_failed()
    }

    /// Makes all groups react to a change of the members or their health.
    pub fn check_all_groups(&self) {
        if self.has_partition_groups() {
            self.partition_groups.update(|raft, out| {
                raft.publish(out);
                raft.check_all();
            });
            self.check_groups(self.directory.members().partitions().map(|(key, _)| key));
        }
    }

    /// Makes the groups of a log react to its creation or to a change of its settings.
    pub fn check_groups_of(&self, log: LogId, partitions: u32) {
        if self.has_partition_groups() && self.directory.is_replicated(log) {
            let key = |number| PartitionKey { log, partition: PartitionId::new(number) };
            self.check_groups((0..partitions).map(key));
        }
    }

    fn check_groups(&self, keys: impl Iterator<Item = PartitionKey>) {
        let is_own = |key: &PartitionKey| {
            self.directory.keeps(key.log, key.partition) && owner(*key, self.shards) == self.index
        };
        self.partition_groups.update(|raft, _| raft.check(keys.filter(is_own)));
    }

    /// Returns the numbers of this core's Raft groups.
    pub fn group_counts(&self) -> GroupCounts {
        self.partition_groups.raft.borrow().counts()
    }

    /// Applies committed leadership changes to this core.
    pub(super) fn set_leaders(&self, leaders: LeadershipUpdates) {
        for (key, leadership) in leaders {
            self.directory.set_leader(key, leadership);
            self.notify(ClusterEvent::LeaderChanged(key));
        }
        self.controller().iter().for_each(|controller| controller.changed.notify_all());
    }

    /// Returns the evidence that this core has stored of a replica.
    pub fn evidence_of(&self, key: PartitionKey) -> Option<ReplicaEvidence> {
        self.partition_groups.store.get()?.evidence_of(key)
    }

    /// Starts writing the evidence of a replica, if it has changed.
    pub fn save_evidence(&self, key: PartitionKey, evidence: Option<ReplicaEvidence>) {
        if self.evidence_of(key) != evidence {
            self.partition_groups.store().save_evidence(key, evidence);
            self.partition_groups.request_sync();
        }
    }

    /// Starts removing the evidence of the replicas of deleted logs.
    pub fn prune_evidence(&self) {
        let stored = self.partition_groups.store().evidence().into_iter();
        stored.filter(|it| self.is_deleted(it.0.log)).for_each(|it| self.save_evidence(it.0, None));
    }

    /// Resolves when the saved evidence is on stable storage.
    ///
    /// # Errors
    /// Fails if the Raft log cannot be written.
    pub async fn sync_evidence(&self) -> Result<(), String> {
        let flushed = self.partition_groups.store().flushed().await;
        flushed.map_err(|error| format!("cannot write the Raft log: {error}"))
    }

    /// Tells the groups that a node has failed or returned.
    pub(super) fn note_disruption(&self) {
        self.partition_groups.raft.borrow_mut().health_changed(time::now());
    }

    /// Passes a proposal to the coordinator of one of this core's partitions.
    ///
    /// # Errors
    /// Fails if no coordinator responds at the moment. A report about an epoch is still sent later.
    pub fn propose(&self, key: PartitionKey, proposal: Proposal) -> Result<(), ErrorReply> {
        let coordinator = self.partition_groups.update(|raft, _| raft.propose(key, proposal));
        match coordinator.filter(|node| !self.directory.is_unreachable(*node)) {
            Some(_) => Ok(()),
            None => Err(super::no_coordinator()),
        }
    }

    /// Stores the first states of this core's groups. Returns whether they are on stable storage.
    pub(crate) async fn import_groups(self: &Rc<Self>, states: Vec<ImportedPartition>) -> bool {
        let state = |it: ImportedPartition| {
            (it.key, DurableState::imported(it.voters, it.leadership, it.objects))
        };
        self.partition_groups
            .update(|raft, out| raft.import(states.into_iter().map(state).collect(), out));
        self.execute_effects();
        self.partition_groups.store().flushed().await.is_ok()
    }

    /// Handles the payload of a [`RaftBatch`].
    ///
    /// # Errors
    /// Fails if the payload is malformed.
    pub fn receive_raft_batch(self: &Rc<Self>, payload: &[u8]) -> Result<Response, ErrorReply> {
        let malformed = |error| ErrorReply::new(ErrorCode::InvalidRequest, format!("{error}"));
        let Batch { from, messages } = Batch::decode(payload).map_err(malformed)?;
        // The sender may not know this node's number of cores yet.
        for (core, messages) in by_core(messages, self.shards) {
            let batch = Batch { from, messages };
            if core == self.index {
                self.deliver_raft_batch(batch);
            } else if self.server.upgrade().is_some_and(|server| !server.has_full_lane()) {
                self.post(core, CoreRequest::RaftBatch(batch));
            }
        }
        Ok(Response::RaftBatch(ConsensusAnswered {}))
    }

    /// Passes messages to this core's groups, or drops them if the node must not vote.
    pub(crate) fn deliver_raft_batch(&self, batch: Batch) {
        if self.may_vote() {
            self.with_cluster_view(|view| {
                self.partition_groups.update(|raft, out| raft.receive(view, batch, out));
            });
        }
    }

    fn with_cluster_view<T>(&self, call: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let directory = &self.directory;
        let has_objects = |key| directory.objects(key).is_some_and(|it| !it.objects.is_empty());
        self.with_coordinator_view(&has_objects, |coordinator| {
            let health = directory.view();
            call(&ClusterView {
                now: time::now(),
                node: directory.local_node,
                members: &directory.members(),
                coordinator,
                healthy: &health.healthy,
                broken_links: &health.broken_links,
                is_deleted: &|log| self.is_deleted(log),
                failure_timeout: self.config.silence,
            })
        })
    }

    async fn step_groups(self: Rc<Self>) {
        let groups = &self.partition_groups;
        self.lifecycle.reached(Phase::Serving).await;
        while self.phase() == Phase::Serving {
            let due = groups.step_due.listen();
            let step = |view: &ClusterView<'_>| {
                groups.raft.borrow_mut().step(view, &mut groups.effects.borrow_mut())
            };
            let next = if self.may_vote() { self.with_cluster_view(step) } else { Monotonic::MAX };
            self.execute_effects();
            yield_if_needed().await;
            if next == Monotonic::MAX {
                due.await;
            } else {
                time::timeout_at(next, due).await.ok(); // On timeout, the next step is due.
            }
        }
    }

    fn execute_effects(self: &Rc<Self>) {
        let groups = &self.partition_groups;
        let effects = groups.effects.take();
        if let partitions @ 1.. = effects.elections_won {
            tracing::info!(shard = self.index, partitions, "chooses the leaders of partitions");
        }
        if let partitions @ 1.. = effects.epochs_started {
            tracing::info!(shard = self.index, partitions, "partitions have new leaders");
        }
        let Effects { saves, objects, leaders, requests, replies, seals, .. } = effects;
        if !saves.is_empty() || !replies.is_empty() {
            groups.request_sync();
        }
        for (key, state) in saves {
            // After an error, the next sync fails too, and no reply is sent.
            groups.store().save_partition(key, state).ok();
        }
        groups.replies.borrow_mut().extend(replies.into_iter().map(|it| ((it.0, it.1.key), it.1)));
        for (key, agreed) in objects {
            let has_objects = !agreed.objects.is_empty();
            let is_first = self.directory.set_objects(key, agreed).is_none() && has_objects;
            self.notify(ClusterEvent::ObjectsChanged { key, is_first });
        }
        if !leaders.is_empty() {
            self.broadcast(&CoreRequest::LeadersChanged(leaders.clone()));
            self.set_leaders(leaders);
        }
        self.send_raft_messages(requests);
        for (node, partitions) in seals {
            let core = Rc::clone(self);
            let sealing = async move {
                let record = |partition, response| {
                    let groups = &core.partition_groups;
                    groups.update(|raft, _| raft.sealed(time::now(), node, partition, response));
                };
                core.seal_on(node, &partitions, record).await;
            };
            spawn_into(Class::Replication, sealing).detach(); // Ends when the node has responded or failed.
        }
    }

    async fn sync_groups(self: Rc<Self>) {
        let groups = &self.partition_groups;
        let error = loop {
            let due = groups.sync_due.listen();
            if !groups.needs_sync.take() {
                due.await;
                continue;
            }
            let replies = groups.replies.take();
            if let Err(error) = groups.store().flushed().await {
                break error;
            }
            self.send_raft_messages(replies.into_iter().map(|((to, _), reply)| (to, reply)));
        };
        if self.phase() < Phase::Draining {
            tracing::error!(shard = self.index, %error, "cannot write the Raft log; this core does not vote until the node restarts");
            self.post(CATALOG_SHARD, CoreRequest::RaftLogFailed);
        }
    }

    fn send_raft_messages(&self, messages: impl IntoIterator<Item = (NodeId, Envelope)>) {
        let from = Sender { node: self.directory.local_node, life: self.directory.incarnation };
        let mut by_node = BTreeMap::<NodeId, Vec<Envelope>>::new();
        for (to, message) in messages {
            by_node.entry(to).or_default().push(message);
        }
        if let Some(messages) = by_node.remove(&from.node) {
            self.deliver_raft_batch(Batch { from, messages });
        }
        for (to, messages) in by_node {
            for (core, messages) in by_core(messages, self.links.shards_of(to).max(1)) {
                for bytes in (Batch { from, messages }).encode() {
                    let links = self.links.clone();
                    let timeout = self.config.silence;
                    let range = 0..bytes.len();
                    let request = RaftBatch { core: shard_number(core) };
                    let payload = vec![Slice::of_shared(Rc::new(bytes), range)];
                    let sending = async move {
                        // Raft repeats the messages that it still needs.
                        drop(time::timeout(timeout, links.call(to, request.into(), payload)).await);
                    };
                    spawn_into(Class::Replication, sending).detach(); // Ends at the timeout.
                }
            }
        }
    }
}

fn by_core(messages: Vec<Envelope>, shards: usize) -> BTreeMap<usize, Vec<Envelope>> {
    let mut by_core = BTreeMap::<_, Vec<_>>::new();
    for message in messages {
        by_core.entry(owner(message.key, shards)).or_default().push(message);
    }
    by_core
}
