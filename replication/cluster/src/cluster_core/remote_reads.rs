//! Queries to the replicas and leaders on other nodes.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::join_all;
use pyralog_catalog::LogEntry;
use pyralog_links::{LinkError, LinkReply};
use pyralog_log::ids::{Epoch, Offset, PartitionId};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_wire::message::{ReadReplica, ReplicaPart};
use pyralog_wire::{Request, Response};

use super::ClusterCore;
use crate::ServingNode;

/// The state of erasures on another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaErasures {
    /// The offset below which the replica has applied all erasures.
    pub applied: Offset,
    /// The offset after the newest erasure that the replica knows.
    pub end: Offset,
    /// The reason why its last attempt failed, or an empty text.
    pub problem: String,
}

impl ClusterCore {
    /// Returns the state of erasures on another node's replica, or `None` if it does not respond.
    pub async fn read_erasures(&self, node: NodeId, key: PartitionKey) -> Option<ReplicaErasures> {
        let all = Offset::ZERO..Offset::MAX;
        let (applied, payload) = self.read_replica(node, key, ReplicaPart::Erased, all, 0).await?;
        let (end, problem) = payload.split_first_chunk()?;
        let problem = String::from_utf8_lossy(problem).into_owned();
        Some(ReplicaErasures { applied, end: Offset::new(u64::from_le_bytes(*end)), problem })
    }

    /// Reads a part of another node's replica, with at most `bytes_max` bytes of batches. Returns the next offset to read
    /// and the committed data, or `None` if the data is currently unavailable.
    pub async fn read_replica(
        &self,
        node: NodeId,
        PartitionKey { log, partition }: PartitionKey,
        part: ReplicaPart,
        Range { start: from, end: until }: Range<Offset>,
        bytes_max: u32,
    ) -> Option<(Offset, Bytes)> {
        let request = ReadReplica { log, partition, part, from, until, bytes_max };
        // Errors are ignored, because a different replica may have the data, or the queried replica may have it later.
        let LinkReply { response, payload } =
            self.links.call(node, request.into(), Vec::new()).await.ok()?;
        match response {
            Response::ReadReplica(read) if !payload.is_empty() => Some((read.next, payload)),
            _ => None,
        }
    }

    /// Reads committed records from any other replica. Returns the next offset, and the batches starting with the one
    /// that contains `from`. Skips replicas that have not reached `erasure_end`, because they would return erased records.
    pub async fn read_elsewhere(
        &self,
        key: PartitionKey,
        from: Offset,
        erasure_end: Offset,
        bytes_max: u32,
    ) -> Option<(Offset, Bytes)> {
        for node in self.directory.other_replicas(key) {
            if from < erasure_end
                && self.read_erasures(node, key).await.is_none_or(|it| it.end < erasure_end)
            {
                continue;
            }
            let read = self
                .read_replica(node, key, ReplicaPart::Batches, from..Offset::MAX, bytes_max)
                .await;
            if read.is_some() {
                return read;
            }
        }
        None
    }

    /// Requests the producer sessions whose records lie before `end` from the leader of `epoch`. Returns `None` if this
    /// node does not know that epoch yet, or if the leader does not respond.
    pub async fn read_sessions(
        &self,
        key: PartitionKey,
        epoch: Epoch,
        end: Offset,
    ) -> Option<Vec<u8>> {
        let leader = self.directory.leadership(key).filter(|it| it.epoch == epoch)?.leader;
        Some(self.read_replica(leader, key, ReplicaPart::Sessions, end..end, 0).await?.1.into())
    }

    /// Queries the other nodes that lead partitions of these logs, and returns one result per node.
    pub async fn query_leaders(
        &self,
        logs: &[LogEntry],
        request: Request,
    ) -> Vec<Result<Response, LinkError>> {
        let directory = &self.directory;
        let leader = |entry: &LogEntry, partition| match directory.serving_node(entry.id, partition)
        {
            ServingNode::Remote(node) => Some(node),
            ServingNode::Local | ServingNode::NoLeader | ServingNode::Unknown => None,
        };
        let nodes: BTreeSet<NodeId> = logs
            .iter()
            .flat_map(|entry| {
                let partitions = (0..entry.config.partitions).map(PartitionId::new);
                partitions.filter_map(|partition| leader(entry, partition)).collect::<Vec<_>>()
            })
            .collect();
        let ask = async |node| {
            if directory.is_unreachable(node) {
                return Err(LinkError::Unreachable(format!("node {node} does not respond")));
            }
            Ok(self.links.call(node, request.clone(), Vec::new()).await?.response)
        };
        join_all(nodes.into_iter().map(&ask)).await
    }
}
