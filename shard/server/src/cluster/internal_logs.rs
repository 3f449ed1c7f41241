//! Keeps the number of replicas of the internal logs in step with the size of the cluster.
//!
//! An internal log is created when a client first needs it, often before the server is part of a cluster, and operators
//! cannot alter it. Its replica count is therefore managed automatically: the leader of the global Raft group adds
//! replicas when nodes join, and drops surplus replicas when a node is removed.

use std::rc::Rc;

use futures_util::future::select_all;
use pyralog_log::ids::LogId;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::{Command, LogPlacement, RemoveNodeError};
use pyralog_replication::placement::{internal_replicas, shrink_internal};
use pyralog_runtime::time;
use pyralog_wire::name::{is_internal, is_of_stripes};

use super::Cluster;
use super::members::{MEMBERSHIP_RETRY_BACKOFF, can_have_replicas};
use crate::catalog::LogEntry;
use crate::catalog::changes::part::ChangePart;

impl Cluster {
    /// Adds the missing replicas of internal logs, and maintains the logs of stripes, whenever this node leads the global Raft group.
    pub(super) async fn grow_internal_logs(self: Rc<Self>) {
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
                tracing::info!(changes = parts.len(), is_agreed, "updating internal logs");
            }
            drop(turn);
            time::sleep(MEMBERSHIP_RETRY_BACKOFF).await;
        }
    }

    fn due_changes(&self) -> Vec<ChangePart> {
        self.next_stripes_change().unwrap_or_else(|| self.missing_replicas())
    }

    /// Returns new placements for the internal logs that have fewer replicas than the available nodes allow.
    fn missing_replicas(&self) -> Vec<ChangePart> {
        let (members, unavailable) = (self.shard.directory().members(), self.unavailable());
        // Wait until the cluster has three nodes. With two replicas, the loss of either node would stop all consumer
        // groups and transactions. With three replicas, one node may be unavailable.
        let (nodes, available) =
            (members.by_slot().len(), members.by_slot().len() - unavailable.len());
        if nodes < 3 || available < 2 {
            return Vec::new();
        }
        let replicas = internal_replicas(available.max(3));
        // A log without a placement is stored only on the first node.
        let can_be_copied = members.first().is_some_and(|first| !unavailable.contains(&first));
        let grow = |entry: LogEntry| {
            let present = members.placement_of(entry.id).map_or(1, LogPlacement::replicas);
            if present >= replicas || present == 1 && !can_be_copied {
                return None;
            }
            let place =
                self.choose_placement(Some(entry.id), entry.config.partitions, (replicas, 0));
            Some(ChangePart::Members(
                Command::SetPlacement { log: entry.id, place: place.ok()? }.encode(),
            ))
        };
        self.internal_logs().into_iter().filter_map(grow).collect()
    }

    /// Returns the commands that remove a node. Internal logs lose a replica if the remaining cluster needs fewer. All
    /// other replicas of the node move to other nodes.
    pub(super) fn removal(&self, node: NodeId) -> Result<Vec<Command>, RemoveNodeError> {
        let mut members = self.shard.directory().members().clone();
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
        let members = self.shard.directory().members();
        let logs = self.internal_logs().into_iter().map(|entry| entry.id);
        logs.filter(|log| shrink_internal(&members, *log, node).is_some()).collect()
    }

    /// Returns an internal log that was given more replicas, if `node` still has its only complete copy.
    pub(super) fn uncopied_internal_log(&self, node: NodeId) -> Option<String> {
        let directory = self.shard.directory();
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
        let catalog = self.shard.catalog.borrow();
        let is_wanted = |log: &&LogEntry| {
            is_internal(&log.name) && !is_of_stripes(&log.name) && can_have_replicas(&log.config)
        };
        catalog.iter().filter(is_wanted).cloned().collect()
    }
}
