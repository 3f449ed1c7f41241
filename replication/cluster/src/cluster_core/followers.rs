//! The calls with which a leader on this core reaches the replicas on other nodes.

use std::collections::BTreeSet;
use std::rc::{Rc, Weak};

use futures_util::future::LocalBoxFuture;
use pyralog_links::{LinkError, Links};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition::History;
use pyralog_log::partition_file::Partition;
use pyralog_replication::chain::{self, Hop};
use pyralog_replication::epochs;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::leader::{self, FollowError, Follower, LeaderHandle, Position};
use pyralog_runtime::buffer::Slice;
use pyralog_wire::message::{CommitRecords, EpochBegan, FollowLeader, ForwardRecords, Replicate};
use pyralog_wire::{ErrorDetail, ErrorReply, Request, Response};

use super::ClusterCore;

impl ClusterCore {
    /// Starts leading an epoch that was assigned to this node.
    pub fn lead(
        self: &Rc<Self>,
        key: PartitionKey,
        partition: Partition,
        leadership: &epochs::Leadership,
    ) -> LeaderHandle {
        let me = leadership.leader;
        let replicas: BTreeSet<NodeId> =
            leadership.quorums.iter().flat_map(|quorum| &quorum.replicas).copied().collect();
        let follower = |node| (node, Rc::new(self.follower(node, key)) as Rc<dyn Follower>);
        let is_dropped = |node: &NodeId| {
            let is_kept = leadership.quorums.last().is_some_and(|it| it.replicas.contains(node));
            !is_kept && !self.directory.members().removed().contains(node)
        };
        let drops_replica = replicas.iter().any(is_dropped);
        let mut followers: Vec<_> = replicas.into_iter().filter(|node| *node != me).collect();
        let members = self.directory.members();
        chain::sort(&mut followers, me, |node| members.get(node).map_or("", |it| &it.info.rack));
        let followers = followers.into_iter().map(follower).collect();
        let leadership = leader::Leadership {
            epoch: leadership.epoch,
            node: me,
            quorums: leadership.quorums.clone(),
            drops_replica,
            // Use at least the start offset of the committed object list, because the objects below that offset may already
            // be deleted.
            low: leadership.low.max(self.directory.objects(key).map_or(Offset::ZERO, |it| it.low)),
            failure_timeout: self.config.silence,
        };
        leader::lead(partition, leadership, followers)
    }

    /// Returns the replica of a partition on another node.
    pub fn follower(self: &Rc<Self>, node: NodeId, key: PartitionKey) -> impl Follower + use<> {
        RemoteFollower { core: Rc::downgrade(self), links: self.links.clone(), node, key }
    }
}

/// The replica of a partition on another node.
#[derive(Clone)]
struct RemoteFollower {
    core: Weak<ClusterCore>,
    links: Links,
    node: NodeId,
    key: PartitionKey,
}

impl RemoteFollower {
    fn call(
        &self,
        request: Request,
        payload: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Response, FollowError>> {
        let Self { links, node, .. } = self.clone();
        Box::pin(async move {
            let reply = links.call(node, request, payload).await;
            reply.map(|reply| reply.response).map_err(|error| match error {
                LinkError::Refused(error) => to_follow_error(&error),
                LinkError::Unreachable(_) | LinkError::Lost(_) => FollowError::Unreachable,
            })
        })
    }
}

impl Follower for RemoteFollower {
    fn is_down(&self) -> bool {
        self.core.upgrade().is_some_and(|core| core.directory.is_unreachable(self.node))
    }

    fn follow(
        &self,
        epoch: Epoch,
        leader: History,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let History { epochs, low, end, stored } = leader;
        let epochs = epochs.into_iter().map(|it| EpochBegan { epoch: it.epoch, start: it.start });
        let epochs = epochs.collect();
        let request = FollowLeader { log, partition, epoch, epochs, low, end, stored };
        let call = self.call(request.into(), Vec::new());
        Box::pin(async move { position(&call.await?) })
    }

    fn take(
        &self,
        epoch: Epoch,
        committed: Offset,
        level: Durability,
        batches: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let request = Replicate { log, partition, epoch, committed, level };
        let call = self.call(request.into(), batches);
        Box::pin(async move { position(&call.await?) })
    }

    fn forward(
        &self,
        to: NodeId,
        Hop { epoch, committed, level, offsets }: Hop,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let replicate = Replicate { log, partition, epoch, committed, level };
        let request =
            ForwardRecords { replicate, to: to.get(), from: offsets.start, until: offsets.end };
        let call = self.call(request.into(), Vec::new());
        Box::pin(async move { position(&call.await?) })
    }

    fn commit(
        &self,
        epoch: Epoch,
        committed: Offset,
        low: Offset,
    ) -> LocalBoxFuture<'static, Result<(), FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let request = CommitRecords { log, partition, epoch, committed, low };
        let call = self.call(request.into(), Vec::new());
        Box::pin(async move { call.await.map(drop) })
    }
}

fn position(response: &Response) -> Result<Position, FollowError> {
    match response {
        Response::FollowLeader(at) | Response::Replicate(at) | Response::ForwardRecords(at) => {
            Ok(Position { end: at.end, reached: at.reached })
        }
        _ => Err(FollowError::Refused("the response does not match the request".into())),
    }
}

/// Converts another node's error reply to the error type of the leader task.
fn to_follow_error(error: &ErrorReply) -> FollowError {
    match error.detail {
        ErrorDetail::WrongEpoch { current } => FollowError::WrongEpoch { current },
        ErrorDetail::OutOfTurn { expected } => FollowError::OffsetMismatch { expected },
        _ => FollowError::Refused(error.to_string()),
    }
}
