//! Keeps the number of replicas of a log in step with the size of the cluster, unless a user has chosen it.
//!
//! A log is often created before the cluster has all its nodes. The leader of the global Raft group therefore adds
//! replicas when nodes join. Internal logs grow to five replicas, and lose surplus replicas when a node is removed.

use std::rc::Rc;

use futures_util::future::select_all;
use pyralog_catalog::LogEntry;
use pyralog_log::ids::LogId;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::{Command, LogPlacement, RemoveNodeError};
use pyralog_replication::placement::{internal_replicas, shrink_internal};
use pyralog_runtime::time;
use pyralog_wire::LogStorage;
use pyralog_wire::message::LogProperty;
use pyralog_wire::name::{is_internal, is_of_stripes};

use super::Controller;
use super::logs::{REPLICAS_DEFAULT, Replication, can_have_replicas};
use super::members::MEMBERSHIP_RETRY_BACKOFF;
use crate::change::ChangePart;

/// The maximum number of logs that grow in one command. The placements of this many of the largest logs take 1 MiB.
const LOGS_PER_CHANGE: usize = 16;

impl Controller {
    /// Adds the missing replicas of logs, and maintains the logs of stripes, whenever this node leads the global Raft group.
    pub(super) async fn grow_logs(self: Rc<Self>) {
        loop {
            let wakes = [self.changed.listen(), self.global.changed(), self.links.health_changed()];
            if self.leader() != Some(self.host.node) || self.due_changes().is_empty() {
                select_all(wakes).await;
                continue;
            }
            let turn = self.placement_lock.take().await;
            // Compute the changes again, because another change may have removed a node while this task waited
            // for the lock.
            let parts = self.due_changes();
            if !parts.is_empty() {
                let is_agreed = self.commit_change(&parts).await.is_ok();
                tracing::info!(changes = parts.len(), is_agreed, "updating the replicas of logs");
            }
            drop(turn);
            time::sleep(MEMBERSHIP_RETRY_BACKOFF).await;
        }
    }

    fn due_changes(&self) -> Vec<ChangePart> {
        self.next_stripes_change().unwrap_or_else(|| self.missing_replicas())
    }

    /// Returns new placements for the logs that have fewer replicas than the available nodes allow.
    fn missing_replicas(&self) -> Vec<ChangePart> {
        let members = self.directory().members();
        let unavailable = self.unavailable();
        // Wait until the cluster has three nodes. With two replicas, the loss of either node would stop the log.
        // With three replicas, one node may be unavailable.
        let nodes = members.by_slot().len();
        let available = members.by_slot().len() - unavailable.len();
        if nodes < 3 || available < 2 {
            return Vec::new();
        }
        // A log without a placement is stored only on the first node.
        let can_be_copied = members.first().is_some_and(|first| !unavailable.contains(&first));
        let catalog = self.core.catalog.borrow();
        let grow = |entry: &LogEntry| {
            let replicas = if is_internal(&entry.name) {
                internal_replicas(available.max(3))
            } else if entry.config.storage == LogStorage::Durable
                && !members.has_fixed_replicas(entry.id)
            {
                REPLICAS_DEFAULT
            } else {
                return None;
            };
            let present = members.placement_of(entry.id).map_or(1, LogPlacement::replicas);
            if present >= replicas || present == 1 && !can_be_copied {
                return None;
            }
            let wanted = catalog.property(entry.id, LogProperty::QUORUM_MIN);
            let raised =
                wanted.and_then(|it| it.parse::<u32>().ok()).filter(|it| *it > replicas / 2);
            let log = entry.id;
            let counts = Replication { replicas, writes: raised.map_or(0, |it| it.min(replicas)) };
            let place = self.choose_placement(Some(log), entry.config.partitions, counts).ok()?;
            let stripes = self.set_stripes(log, counts).ok()?;
            Some([Command::SetPlacement { log, place }].into_iter().chain(stripes))
        };
        let logs =
            catalog.iter().filter(|it| !is_of_stripes(&it.name) && can_have_replicas(&it.config));
        let changes = logs.filter_map(grow).take(LOGS_PER_CHANGE).flatten();
        changes.map(|change| ChangePart::Members(change.encode())).collect()
    }

    /// Returns the command which records that a user has chosen the replica count of a log, if one is needed.
    pub(super) fn fix_replicas(&self, log: LogId) -> Option<Command> {
        let is_fixed = self.directory().members().has_fixed_replicas(log);
        (!is_fixed).then_some(Command::FixReplicas { log })
    }

    /// Returns the commands that remove a node. Internal logs lose a replica if the remaining cluster needs fewer. All
    /// other replicas of the node move to other nodes.
    pub(super) fn removal(&self, node: NodeId) -> Result<Vec<Command>, RemoveNodeError> {
        let mut members = self.directory().members().clone();
        let mut commands = Vec::new();
        for LogEntry { id: log, .. } in self.internal_logs() {
            if let Some(place) = shrink_internal(&members, log, node) {
                let command = Command::SetPlacement { log, place };
                members.apply(&command.encode()).expect("a release can apply its own commands");
                commands.push(command);
            }
        }
        commands.extend(members.replace(node, &self.unavailable())?);
        Ok(commands)
    }

    /// Returns the internal logs that lose a replica when a node is removed, and therefore need no replacement for it.
    pub(super) fn shrinking_logs(&self, node: NodeId) -> Vec<LogId> {
        let members = self.directory().members();
        let logs = self.internal_logs().into_iter().map(|entry| entry.id);
        logs.filter(|log| shrink_internal(&members, *log, node).is_some()).collect()
    }

    /// Returns an internal log that was given more replicas, if `node` still has its only complete copy.
    pub(super) fn uncopied_internal_log(&self, node: NodeId) -> Option<String> {
        let directory = self.directory();
        let is_first = directory.members().first() == Some(node);
        let is_uncopied = |entry: &LogEntry| {
            (0..entry.config.partitions).any(|number| {
                let key = PartitionKey { log: entry.id, partition: number.into() };
                match directory.leadership(key) {
                    Some(it) => it.quorums.iter().any(|quorum| quorum.replicas == [node]),
                    None => is_first && directory.keeps(key.log, key.partition),
                }
            })
        };
        self.internal_logs().into_iter().find(is_uncopied).map(|entry| entry.name)
    }

    fn internal_logs(&self) -> Vec<LogEntry> {
        let catalog = self.core.catalog.borrow();
        let is_wanted = |log: &&LogEntry| {
            is_internal(&log.name) && !is_of_stripes(&log.name) && can_have_replicas(&log.config)
        };
        catalog.iter().filter(is_wanted).cloned().collect()
    }
}
