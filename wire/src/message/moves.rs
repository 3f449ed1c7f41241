//! Messages that move the replicas of partitions between nodes.

#![expect(
    missing_docs,
    reason = "rkyv generates a resolver for `MoveSelection` whose fields have no documentation"
)]

use pyralog_formats::ids::{LogId, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use super::LogPartition;

/// Starts moving the replicas of a partition. The response is sent before the records are copied.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MovePartition {
    /// Name of the log.
    pub name: String,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The ids of the nodes that should have a replica, with the preferred leader first.
    pub to: Vec<u64>,
}

/// The response to a [`MovePartition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MoveStarted {}

/// Requests a page of moves, ordered by log id and partition. It changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListMoves {
    /// The moves to list.
    pub selection: MoveSelection,
    /// The last partition of the previous page, or `None` for the first page.
    pub after: Option<LogPartition>,
}

/// The moves that a [`ListMoves`] request lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveSelection {
    /// The moves that are in progress.
    InProgress,
    /// The moves that would spread replicas and preferred leaders evenly over the nodes.
    Rebalance,
    /// The moves that must finish before a running node can be removed.
    Retire {
        /// The id of the node.
        node: u64,
    },
    /// The moves in progress that the responding node knows. The leader of the cluster merges these lists.
    Local,
}

/// The response to a [`ListMoves`]. Another page may follow if it has [`crate::limits::LIST_PAGE_MOVES_MAX`] moves.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MovePage {
    /// The moves, ordered by log id and partition.
    pub moves: Vec<PartitionMove>,
}

/// A planned or running change of a partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionMove {
    /// The log id.
    pub log: LogId,
    /// Name of the log.
    pub name: String,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The ids of the nodes that have a replica before the move.
    pub from: Vec<u64>,
    /// The ids of the nodes that have a replica after the move, with the preferred leader first.
    pub to: Vec<u64>,
    /// The number of records that the slowest node in `to` is missing, if the partition's leader has reported it.
    pub records_left: Option<u64>,
}

/// Requests the number of replicas that the receiving node stores, including those that are moving away.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CountReplicas {
    /// The logs whose replicas do not count. The limit is [`crate::limits::NAMES_PER_REQUEST_MAX`].
    pub except: Vec<LogId>,
}

/// The response to a [`CountReplicas`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicasCounted {
    /// The number of replicas.
    pub replicas: u64,
}
