//! The coordinator of a copyset. It is the leader of the copyset's Raft group, and ensures that every partition has a
//! leader. [`pyralog_replication::failover`] makes the decisions, and this module executes them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use pyralog_log::ids::{Epoch, LogId, Offset};
use pyralog_log::manifest::EpochStart;
use pyralog_log::partition::History;
use pyralog_replication::epochs::Command as EpochCommand;
use pyralog_replication::failover::{Command, CoordinatorView, Failover, Health, SealResponse};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::MemberState;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{Class, spawn_into};
use pyralog_wire::message::{PartitionEpoch, SealPartitions, SealedReplica};
use pyralog_wire::{ErrorCode, ErrorReply, Response, limits as wire};

use super::{Cluster, Copyset};
use crate::ownership;
use crate::request::replicas;
use crate::shard::Shard;
use crate::shard::message::{ShardRequest, ShardResponse};

/// The maximum interval between two checks of the coordinator's partitions.
const COORDINATOR_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Cluster {
    /// Coordinates a copyset whenever this node is its Raft leader.
    pub(super) async fn coordinate(self: Rc<Self>, copyset: Rc<Copyset>) {
        loop {
            let changed = copyset.group.changed();
            if !copyset.group.status().is_leader {
                changed.await;
                continue;
            }
            tracing::info!(group = %copyset.id, "chooses the leaders of partitions");
            copyset.failover.replace(Failover::default());
            while copyset.group.status().is_leader {
                let wakes =
                    [copyset.group.changed(), self.changed.listen(), self.links.health_changed()];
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
        let directory = self.shard.directory();
        if directory.view().must_not_lead.contains(&copyset.id) {
            return Monotonic::MAX; // Another node is the coordinator, or is about to become it.
        }
        let (members, catalog) = (directory.members(), self.shard.catalog.borrow());
        let health = members.by_slot().into_iter().map(|(node, _)| (node, self.health(node)));
        let epochs = copyset.machine.epochs.borrow();
        let is_tiered = |key: PartitionKey| {
            catalog.get(key.log).is_some_and(|entry| entry.config.is_tiered)
                || epochs.objects(key).is_some_and(|agreed| !agreed.objects.is_empty())
        };
        let avoids = |key, node| {
            members.get(node).is_some_and(|member| {
                member.state == MemberState::Draining
                    || directory.view().standby.contains(&node)
                    || !member.info.has_store && is_tiered(key)
            })
        };
        let view = CoordinatorView {
            epochs: &epochs,
            desired: &members.desired_replication(copyset.id),
            health: &health.collect(),
            is_last_resort: &avoids,
            has_handed_over: &|key, node| directory.has_handed_over(key, node),
            removed: members.removed(),
            is_deleted: &|log: LogId| catalog.has_allocated_id(log) && catalog.get(log).is_none(),
            balances_leaders: self.shard.config.cluster.balances_leaders,
        };
        copyset.failover.borrow_mut().plan(time::now(), &view, commands)
    }

    /// Returns the known health of a node's process.
    pub(super) fn health(&self, node: NodeId) -> Health {
        let directory = self.shard.directory();
        if node == directory.local_node {
            return Health::Alive { life: directory.incarnation };
        }
        self.links.health(node)
    }

    async fn execute_failover_command(self: Rc<Self>, copyset: Rc<Copyset>, command: Command) {
        match command {
            Command::Seal { node, partitions } => self.seal(&copyset, node, &partitions).await,
            Command::Propose(command) => self.propose(&copyset, &command).await,
        }
        self.changed.notify_all();
    }

    /// Proposes a change to a copyset's Raft group. If the proposal fails, a later failover plan proposes the change
    /// again.
    async fn propose(&self, copyset: &Copyset, command: &EpochCommand) {
        match (copyset.group.propose(command.encode()).await, command) {
            (Ok(()), EpochCommand::Begin { leaders }) => {
                let partitions = leaders.0.len();
                tracing::info!(group = %copyset.id, partitions, "partitions have new leaders");
            }
            (Ok(()), _) => {}
            (Err(error), _) => {
                tracing::debug!(group = %copyset.id, %error, "a change of partition leaders was not committed");
            }
        }
    }

    /// Sends a node a request to seal epochs, and records the node's results.
    async fn seal(&self, copyset: &Copyset, node: NodeId, partitions: &[(PartitionKey, Epoch)]) {
        let mut rest = partitions;
        while !rest.is_empty() {
            let most = rest.len().min(wire::PARTITIONS_PER_REQUEST_MAX);
            let wanted = rest[..most].iter().map(|(key, epoch)| PartitionEpoch {
                log: key.log,
                partition: key.partition,
                epoch: *epoch,
            });
            let answers = self.send_seal_request(node, wanted.collect()).await.unwrap_or_default();
            let (answered, after) = rest.split_at(answers.len().min(rest.len()));
            let mut failover = copyset.failover.borrow_mut();
            for ((key, epoch), answer) in answered.iter().zip(answers) {
                match answer {
                    Ok(replica) => failover.sealed(node, &[(*key, *epoch, sealed(replica))]),
                    Err(error) => {
                        tracing::debug!(%node, partition = %key, %error, "a replica did not seal its epoch");
                        failover.refused(time::now(), node, &[(*key, *epoch)]);
                    }
                }
            }
            if answered.is_empty() {
                return failover.refused(time::now(), node, rest);
            }
            rest = after;
        }
    }

    /// Sends one seal request to a node. Returns `None` if the node does not respond.
    async fn send_seal_request(
        &self,
        node: NodeId,
        partitions: Vec<PartitionEpoch>,
    ) -> Option<Vec<Result<SealedReplica, ErrorReply>>> {
        if node == self.host.node {
            return Some(self.shard.seal(partitions).await);
        }
        let call = self.links.call(node, SealPartitions { partitions }.into(), Vec::new());
        match call.await.ok()?.response {
            Response::SealPartitions(sealed) => {
                Some(sealed.partitions.into_iter().map(|it| it.map_err(ErrorReply::from)).collect())
            }
            _ => None,
        }
    }
}

fn sealed(replica: SealedReplica) -> SealResponse {
    let SealedReplica { epochs, low, end, has_all } = replica;
    let epochs = epochs.into_iter().map(|it| EpochStart { epoch: it.epoch, start: it.start });
    let history = History { epochs: epochs.collect(), low, end, stored: Offset::ZERO };
    SealResponse { rank: history.rank(), has_all_acked: has_all, low }
}

impl Shard {
    /// Seals epochs on this node's replicas, on whichever cores own them. Returns the results in request order.
    pub(crate) async fn seal(
        self: &Rc<Self>,
        partitions: Vec<PartitionEpoch>,
    ) -> Vec<Result<SealedReplica, ErrorReply>> {
        let mut by_core = BTreeMap::<usize, Vec<(usize, PartitionEpoch)>>::new();
        for (place, partition) in partitions.iter().enumerate() {
            let owner = ownership::owner(partition.log, partition.partition, self.shards);
            by_core.entry(owner).or_default().push((place, *partition));
        }
        let sealing = by_core.into_iter().map(|(core, wanted)| async move {
            let (places, partitions): (Vec<_>, Vec<_>) = wanted.into_iter().unzip();
            let answers = if core == self.index {
                replicas::seal(self, partitions).await
            } else {
                match self.call_shard(core, ShardRequest::Seal(partitions)).await {
                    Some(ShardResponse::Sealed(answers)) => answers,
                    _ => Vec::new(),
                }
            };
            places.into_iter().zip(answers).collect::<Vec<_>>()
        });
        let silent = || Err(ErrorCode::DeadlineExceeded.into());
        let mut answers: Vec<_> = partitions.iter().map(|_| silent()).collect();
        for (place, answer) in join_all(sealing).await.into_iter().flatten() {
            answers[place] = answer;
        }
        answers
    }
}
