//! Starts and lists the moves of partitions between nodes.
//!
//! A move has no state of its own. It changes the partition's placement in the global Raft group, and the coordinator
//! then starts an epoch with both the old and the new quorum set. The move is in progress until the epoch has only the
//! new set, so it continues after any restart or failover.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use pyralog_log::ids::Epoch;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::{Command, LogPlacement, Members};
use pyralog_replication::rebalance::{self, PlannedMove};
use pyralog_runtime::{spawn_blocking, time};
use pyralog_wire::error::busy;
use pyralog_wire::limits::LIST_PAGE_MOVES_MAX;
use pyralog_wire::message::{
    DescribePartition, ListMoves, MovePage, MovePartition, MoveSelection, MoveStarted,
    PartitionDescription, PartitionMove,
};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::Controller;
use crate::change::ChangePart;
use crate::limits::{LEADER_LOOK, LEADER_WAIT};

pub(super) fn refused(text: impl Into<String>) -> ErrorReply {
    ErrorReply::new(ErrorCode::InvalidConfig, text.into())
}

const fn key_of(it: &PartitionMove) -> PartitionKey {
    PartitionKey { log: it.log, partition: it.partition }
}

impl Controller {
    /// Commits the new placement of a partition. Called on the leader of the global Raft group.
    pub(super) async fn move_partition(
        &self,
        request: MovePartition,
    ) -> Result<MoveStarted, ErrorReply> {
        let turn = self.placement_lock.take().await;
        let key = self.partition_key(&request.name, request.partition)?;
        let place = self.directory().members().placement_of(key.log).cloned();
        let mut place = place.ok_or_else(|| unreplicated(&request.name))?;
        let to: Vec<_> = request.to.iter().copied().map(NodeId::new).collect();
        self.check_targets(key, &place, &to)?;
        let from = std::mem::replace(&mut place.partitions[key.partition.get() as usize].order, to);
        // This node does not know the epochs of other copysets, so it relies on one of the partition's replicas.
        let unavailable = self.unavailable();
        let is_known = self.directory().leadership(key).is_some();
        let witness = from
            .iter()
            .copied()
            .find(|it| !is_known && *it != self.host.node && !unavailable.contains(it));
        let view = async || self.view_of(witness?, &request).await;
        // Until the first epoch starts, only the placement records which node has the records.
        if !is_known && view().await.is_none_or(|it| it.epoch == Epoch::ZERO) {
            return Err(busy("the partition has no leader yet"));
        }
        let change = Command::SetPlacement { log: key.log, place };
        self.commit_admin_change(&[ChangePart::Members(change.encode())]).await?;
        tracing::info!(log = request.name, partition = %key.partition, to = ?request.to, "moving a partition");
        drop(turn);
        // The move must be listed from now on. In another copyset, that requires a member that has applied it.
        let deadline = time::now() + LEADER_WAIT;
        while time::now() < deadline
            && view().await.is_some_and(|it| it.nodes.iter().any(|node| !request.to.contains(node)))
        {
            time::sleep(LEADER_LOOK).await;
        }
        Ok(MoveStarted {})
    }

    fn check_targets(
        &self,
        key: PartitionKey,
        place: &LogPlacement,
        to: &[NodeId],
    ) -> Result<(), ErrorReply> {
        let directory = self.directory();
        let unavailable = self.unavailable();
        let members = directory.members();
        let current = &place.partitions[key.partition.get() as usize];
        let count = current.order.len();
        if to.len() != count || to.iter().collect::<BTreeSet<_>>().len() != count {
            return Err(refused(format!(
                "the number of different nodes must be {count}, the log's number of replicas: \
                 change that number with `pyralog log alter --replicas`"
            )));
        }
        let copyset = members.copysets().find(|(group, _)| *group == current.group);
        let copyset = copyset.map_or_default(|(_, nodes)| nodes.clone());
        // A copyset may have too few nodes to replace one that retires. It then grows, as it does for a lost node.
        let is_retiring =
            current.order.iter().any(|it| !to.contains(it) && !members.is_active(*it));
        let previous = directory.moving_from(key).unwrap_or_default();
        for node in to.iter().filter(|it| !current.order.contains(it)) {
            let problem = match () {
                () if members.get(*node).is_none() => "is not a member",
                () if members.is_obelisk(*node) => "is an obelisk node, and stores no records",
                () if unavailable.contains(node) && !previous.contains(node) => "is unavailable",
                () if !copyset.contains(node) && !is_retiring => {
                    "is outside the partition's copyset"
                }
                () => continue,
            };
            let name = self.name(*node);
            return Err(refused(format!(
                "node {name} {problem}: see `pyralog cluster status --json`"
            )));
        }
        Ok(())
    }

    /// Describes a partition as another node sees it. Returns `None` if that node does not respond.
    async fn view_of(&self, node: NodeId, request: &MovePartition) -> Option<PartitionDescription> {
        let describe =
            DescribePartition { name: request.name.clone(), partition: request.partition };
        match self.links.call(node, describe.into(), Vec::new()).await.ok()?.response {
            Response::DescribePartition(partition) => Some(partition),
            _ => None,
        }
    }

    /// Returns a page of moves.
    pub(super) async fn list_moves(&self, list: ListMoves) -> Result<MovePage, ErrorReply> {
        let after =
            list.after.as_ref().map(|it| PartitionKey { log: it.log, partition: it.partition });
        let planned = match list.selection {
            MoveSelection::InProgress | MoveSelection::Local => {
                return self.moves_in_progress(list, after).await;
            }
            MoveSelection::Rebalance => {
                let members = self.directory().members().clone();
                let mut active = self.unavailable();
                let unavailable = self.unavailable();
                active.retain(|it| members.is_active(*it));
                let planned = plan(members, rebalance::rebalance).await?;
                // A drained node keeps its replicas, and their moves would wait for it.
                let mut needed = active.iter().chain(planned.iter().flat_map(|it| &it.from));
                if let Some(node) = needed.find(|it| unavailable.contains(it)) {
                    let name = self.name(*node);
                    return Err(refused(format!(
                        "node {name} is unavailable: start or remove it first"
                    )));
                }
                planned
            }
            MoveSelection::Retire { node } => self.plan_retirement(NodeId::new(node)).await?,
            _ => return Err(ErrorCode::InvalidRequest.into()),
        };
        Ok(MovePage { moves: self.page(planned.into_iter(), after) })
    }

    fn page(
        &self,
        moves: impl Iterator<Item = PlannedMove>,
        after: Option<PartitionKey>,
    ) -> Vec<PartitionMove> {
        let catalog = self.core.catalog.borrow();
        let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(NodeId::get).collect();
        let moves =
            moves.filter(|it| Some(it.key) > after).filter_map(|PlannedMove { key, from, to }| {
                let (PartitionKey { log, partition }, name) =
                    (key, catalog.get(key.log)?.name.clone());
                Some(PartitionMove {
                    log,
                    name,
                    partition,
                    from: ids(from),
                    to: ids(to),
                    records_left: None,
                })
            });
        moves.take(LIST_PAGE_MOVES_MAX).collect()
    }

    /// Returns a page of the moves in this node's copysets.
    fn local_moves(&self, after: Option<PartitionKey>) -> Vec<PartitionMove> {
        let directory = self.directory();
        let members = directory.members();
        let moves = members.partitions().filter_map(|(key, place)| {
            Some(PlannedMove { key, from: directory.moving_from(key)?, to: place.order.clone() })
        });
        self.page(moves, after)
    }

    /// Lists the moves that this node knows, with the progress of the partitions that it leads. Unless the selection is
    /// `Local`, the other nodes add the progress of their partitions, and the moves in other copysets.
    async fn moves_in_progress(
        &self,
        list: ListMoves,
        after: Option<PartitionKey>,
    ) -> Result<MovePage, ErrorReply> {
        let mut moves: BTreeMap<_, _> =
            self.local_moves(after).into_iter().map(|it| (key_of(&it), it)).collect();
        for log in moves.keys().map(|key| key.log).collect::<BTreeSet<_>>() {
            for (partition, replicas) in self.server.progress(log).await? {
                let Some(it) = moves.get_mut(&PartitionKey { log, partition }) else { continue };
                let end = |node: &u64| {
                    replicas.iter().find(|it| it.node == *node).map_or(0, |it| it.end.get())
                };
                let least = it.to.iter().map(end).min().unwrap_or_default();
                it.records_left = Some(end(&self.host.node.get()).saturating_sub(least));
            }
        }
        let is_merged = list.selection == MoveSelection::InProgress;
        let list = ListMoves { selection: MoveSelection::Local, ..list };
        let unreachable = self.directory().view().unreachable.clone();
        let others = self.peers().into_iter().filter(|it| is_merged && !unreachable.contains(it));
        let calls = others.map(|node| self.links.call(node, list.clone().into(), Vec::new()));
        // A node that does not respond contributes nothing.
        for reply in join_all(calls).await.into_iter().flatten() {
            let Response::ListMoves(page) = reply.response else { continue };
            for theirs in page.moves {
                let key = key_of(&theirs);
                if let Some(known) = moves.get_mut(&key) {
                    known.records_left = known.records_left.or(theirs.records_left);
                } else if self.directory().leadership(key).is_none() {
                    moves.insert(key, theirs);
                }
            }
        }
        Ok(MovePage { moves: moves.into_values().take(LIST_PAGE_MOVES_MAX).collect() })
    }
}

/// Runs a planner outside the core, because its run time grows with the number of partitions.
pub(super) async fn plan<T: Send + 'static>(
    members: Members,
    planner: impl FnOnce(&Members) -> T + Send + 'static,
) -> Result<T, ErrorReply> {
    spawn_blocking(move || planner(&members)).await.map_err(|_panicked| ErrorCode::Internal.into())
}

pub(super) fn unreplicated(log: &str) -> ErrorReply {
    refused(format!(
        "log {log} is stored only on the cluster's first node: replicate it first with \
         `pyralog log alter {log} --replicas 2`"
    ))
}
