//! The inputs of a partition's coordinator: its view of the cluster, and the replicas' responses to its seal requests.
//! [`pyralog_replication::failover`] makes the decisions.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_log::ids::{Epoch, LogId, Offset};
use pyralog_log::manifest::EpochStart;
use pyralog_log::partition::History;
use pyralog_replication::evidence::ReplicaCondition;
use pyralog_replication::failover::{CoordinatorView, SealResponse};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::MemberState;
use pyralog_wire::message::{PartitionEpoch, SealPartitions, SealedReplica};
use pyralog_wire::{ErrorCode, ErrorReply, Response, limits as wire};

use super::ClusterCore;
use crate::message::{CoreRequest, CoreResponse};
use crate::ownership;

/// The error with which a replica that has lost state responds after it has sealed an epoch. It reports no log, so
/// that no coordinator can count it.
pub const LOST_REPLICA: ErrorCode = ErrorCode::DataDamaged;

impl ClusterCore {
    /// Calls `decide` with this core's view. `has_objects` returns whether a partition has objects in the object store.
    pub(super) fn with_coordinator_view<T>(
        &self,
        has_objects: &dyn Fn(PartitionKey) -> bool,
        decide: impl FnOnce(&CoordinatorView<'_>) -> T,
    ) -> T {
        let directory = &self.directory;
        let members = directory.members();
        let view = directory.view();
        let is_tiered = |key: PartitionKey| {
            self.catalog.borrow().get(key.log).is_some_and(|entry| entry.config.is_tiered)
                || has_objects(key)
        };
        let is_last_resort = |key, node| {
            members.get(node).is_some_and(|member| {
                member.state == MemberState::Draining
                    || view.standby.contains(&node)
                    || !member.info.has_store && is_tiered(key)
            })
        };
        decide(&CoordinatorView {
            count_leaders: &|| directory.count_leaders(),
            health: &view.health,
            is_last_resort: &is_last_resort,
            has_handed_over: &|key, node| directory.has_handed_over(key, node),
            removed: members.removed(),
            balances_leaders: self.config.balances_leaders,
        })
    }

    /// Returns whether a log was deleted. A log that this node does not know yet does not count as deleted.
    pub(super) fn is_deleted(&self, log: LogId) -> bool {
        let catalog = self.catalog.borrow();
        catalog.has_allocated_id(log) && catalog.get(log).is_none()
    }

    /// Asks a node to seal epochs, and calls `record` with each result. `None` means that the replica did not seal.
    pub(super) async fn seal_on(
        self: &Rc<Self>,
        node: NodeId,
        partitions: &[(PartitionKey, Epoch)],
        record: impl Fn((PartitionKey, Epoch), Option<SealResponse>),
    ) {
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
            for (partition, answer) in answered.iter().zip(answers) {
                let answer = answer.inspect_err(|error| {
                    tracing::debug!(%node, partition = %partition.0, %error, "a replica did not seal its epoch");
                });
                record(*partition, sealed(answer)); // The coordinator retries.
            }
            if answered.is_empty() {
                return rest.iter().for_each(|partition| record(*partition, None));
            }
            rest = after;
        }
    }

    /// Sends one seal request to a node. Returns `None` if the node does not respond.
    async fn send_seal_request(
        self: &Rc<Self>,
        node: NodeId,
        partitions: Vec<PartitionEpoch>,
    ) -> Option<Vec<Result<SealedReplica, ErrorReply>>> {
        if node == self.directory.local_node {
            return Some(self.seal(partitions).await);
        }
        let call = self.links.call(node, SealPartitions { partitions }.into(), Vec::new());
        match call.await.ok()?.response {
            Response::SealPartitions(sealed) => {
                Some(sealed.partitions.into_iter().map(|it| it.map_err(ErrorReply::from)).collect())
            }
            _ => None,
        }
    }

    /// Seals epochs on this node's replicas, on whichever cores own them. Returns the results in request order.
    pub async fn seal(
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
            let answers = match self.call(core, CoreRequest::Seal(partitions)).await {
                Some(CoreResponse::Sealed(answers)) => answers,
                _ => Vec::new(),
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

/// Converts a replica's response. Returns `None` if the replica has not sealed the epoch.
fn sealed(response: Result<SealedReplica, ErrorReply>) -> Option<SealResponse> {
    let SealedReplica { epochs, low, end, has_all } = match response {
        Ok(replica) => replica,
        Err(error) => {
            let (rank, low) = Default::default();
            let lost = SealResponse { rank, condition: ReplicaCondition::Lost, low };
            return error.is(LOST_REPLICA).then_some(lost);
        }
    };
    let epochs = epochs.into_iter().map(|it| EpochStart { epoch: it.epoch, start: it.start });
    let history = History { epochs: epochs.collect(), low, end, stored: Offset::ZERO };
    let condition = if has_all { ReplicaCondition::Complete } else { ReplicaCondition::Incomplete };
    Some(SealResponse { rank: history.rank(), condition, low })
}
