//! Decides whether a node can be removed while it is running, or while partitions are moving off it.
//!
//! A running node is removed only after it has deleted its replicas. The node itself reports this, because the leader of
//! the global Raft group may have an outdated view of the epochs, or may not belong to the node's copysets.

use std::collections::BTreeSet;

use pyralog_catalog::stripes::owner_name;
use pyralog_replication::ids::NodeId;
use pyralog_replication::members::RemoveNodeError;
use pyralog_replication::placement::voters_of;
use pyralog_replication::rebalance::{self, PlannedMove};
use pyralog_runtime::lifecycle::Phase;
use pyralog_wire::error::busy;
use pyralog_wire::limits::LIST_PAGE_MOVES_MAX;
use pyralog_wire::message::{
    CountReplicas, ListMoves, LogPartition, MoveSelection, PartitionMove, ReplicasCounted,
};
use pyralog_wire::{ErrorReply, Response};

use super::Controller;
use super::health::is_majority;
use super::moves::{plan, refused, unreplicated};

impl Controller {
    /// Returns the moves that take the replicas off a running node. Fails if the node could not be removed afterwards.
    pub(super) async fn plan_retirement(
        &self,
        node: NodeId,
    ) -> Result<Vec<PlannedMove>, ErrorReply> {
        let members = self.directory().members().clone();
        let name = self.name(node);
        if members.get(node).is_none() {
            return Err(refused(format!("node {name} is not a member")));
        }
        if members.is_active(node) {
            return Err(refused(format!(
                "node {name} is running: drain it first with `pyralog cluster drain`, or stop it permanently"
            )));
        }
        if let Some(log) = self.only_log_of(node) {
            return Err(unreplicated(&log));
        }
        // The remaining voters must elect leaders and change the voters without the node.
        let unavailable = self.unavailable();
        let remains = |other| other != node && !unavailable.contains(&other);
        let is_needed =
            |voters: BTreeSet<_>| voters.contains(&node) && !is_majority(&voters, remains);
        if is_needed(self.global.status().voters)
            || members.copysets().any(|(_, nodes)| is_needed(voters_of(&members, nodes)))
        {
            return Err(refused(format!(
                "the cluster would have no quorum without node {name}: start or add other nodes first"
            )));
        }
        let kept = self.shrinking_logs(node);
        let planned = plan(members, move |it| rebalance::retire(it, node, &kept)).await?;
        planned.map_err(|error| self.explain_removal(error))
    }

    /// Returns the error for an operator, who knows logs by name.
    pub(super) fn explain_removal(&self, error: RemoveNodeError) -> ErrorReply {
        let catalog = self.core.catalog.borrow();
        let name = |log| catalog.get(log).map(|it| owner_name(&catalog, it.name.clone()));
        refused(match error {
            RemoveNodeError::TooFewNodes { log } if let Some(log) = name(log) => format!(
                "no other node can take over the replicas of log {log}: add or undrain a node, or lower the log's number of replicas"
            ),
            RemoveNodeError::OnlyReplica { log } if let Some(log) = name(log) => format!(
                "only this node has the records of log {log}: start the node again, or delete the log"
            ),
            error => error.to_string(),
        })
    }

    /// Checks that a running node can be removed now. The caller must hold the placement lock.
    pub(super) async fn require_retired(&self, node: NodeId) -> Result<(), ErrorReply> {
        if !self.plan_retirement(node).await?.is_empty() {
            let text =
                "the node is running and has replicas: `pyralog cluster remove` moves them first";
            return Err(refused(text));
        }
        if node == self.host.node {
            // A removed leader could not replicate its own removal. The client retries with the new leader.
            let others: BTreeSet<_> = &self.global.status().voters - &self.unavailable();
            if let Some(next) = others.into_iter().find(|other| *other != node) {
                self.global.hand_over(next).await.ok(); // The retry repeats a failed handover.
            }
            return Err(busy("the node is handing over the leadership of the cluster"));
        }
        let count = CountReplicas { except: self.shrinking_logs(node) };
        let reply = self.links.call(node, count.into(), Vec::new()).await;
        match reply?.response {
            Response::CountReplicas(ReplicasCounted { replicas: 0 }) => Ok(()),
            _ => Err(busy("the node still stores replicas that are moving to other nodes")),
        }
    }

    /// Counts the replicas that this node's cores have opened.
    pub(super) async fn count_replicas(
        &self,
        count: CountReplicas,
    ) -> Result<ReplicasCounted, ErrorReply> {
        if self.core.phase() != Phase::Serving {
            return Err(busy("the node is starting or stopping"));
        }
        let logs = self.server.inventory().await?.partitions.into_iter();
        let counts = |log: &_| self.directory().is_replicated(*log) && !count.except.contains(log);
        Ok(ReplicasCounted { replicas: logs.filter(counts).count() as u64 })
    }

    /// Returns the move of a partition whose only replica is moving to or from `node`. That includes a partition whose
    /// other replicas were removed, until their replacements have caught up.
    pub(super) async fn move_of_only_replica(
        &self,
        node: NodeId,
    ) -> Result<Option<PartitionMove>, ErrorReply> {
        let removed = self.directory().members().removed().clone();
        let mut after = None;
        loop {
            let list = ListMoves { selection: MoveSelection::InProgress, after };
            let moves = self.list_moves(list).await?.moves;
            let only = moves.iter().find(|it| {
                let remaining =
                    it.from.iter().filter(|from| !removed.contains(&NodeId::new(**from)));
                let is_needed = it.from.len() > 1 || !it.to.contains(&node.get());
                it.to == [node.get()] || is_needed && remaining.eq([&node.get()])
            });
            if only.is_some() || moves.len() < LIST_PAGE_MOVES_MAX {
                return Ok(only.cloned());
            }
            after = moves.last().map(|it| LogPartition { log: it.log, partition: it.partition });
        }
    }
}
