//! The configuration, status and errors of a partition's Merkle tree.

use std::fmt;
use std::time::Duration;

use pyralog_runtime::IoError;

use super::{ReplicaError, StorageFault};
use crate::FormatError;
use crate::ids::Offset;
use crate::merkle::{Hash, ProofError};
use crate::proof::{Checkpoint, NodeKey, PublicKey, SignedCheckpoint, Stated};
use crate::restore::RestoreError;

/// The configuration of a partition's Merkle tree.
#[derive(Clone, Debug)]
pub struct Proofs {
    /// The cluster id that is written into the tree's checkpoints.
    pub cluster: u64,
    /// The interval between checkpoints of the tree, while the tree grows.
    pub interval: Duration,
    /// The key that signs the checkpoints. Without a key, checkpoints are unsigned.
    pub key: Option<NodeKey>,
}

impl PartialEq for Proofs {
    fn eq(&self, other: &Self) -> bool {
        let public = |proofs: &Self| proofs.key.as_ref().map(NodeKey::public);
        (self.cluster, self.interval, public(self))
            == (other.cluster, other.interval, public(other))
    }
}

impl Eq for Proofs {}

/// The newest published checkpoint of a partition's Merkle tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishedCheckpoint {
    /// The content of the checkpoint.
    pub checkpoint: Checkpoint,
    /// The checkpoint with its signature, if the log is `signed`.
    pub signed: Option<SignedCheckpoint>,
}

impl PublishedCheckpoint {
    /// Returns the checkpoint, with its signature if it has one.
    #[must_use]
    pub fn stated(&self) -> Stated {
        self.signed.map_or(Stated::Plain(self.checkpoint), Stated::Signed)
    }
}

impl From<Stated> for PublishedCheckpoint {
    fn from(stated: Stated) -> Self {
        Self { checkpoint: *stated.checkpoint(), signed: stated.signed().copied() }
    }
}

/// The progress and health of a partition's Merkle tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeStatus {
    /// The number of batches that have been hashed.
    pub batches: u64,
    /// The offset after the last hashed record.
    pub hashed: Offset,
    /// The number of records on stable storage that have not been hashed yet.
    pub lag_records: u64,
    /// The number of bytes that were read from memory for hashing.
    pub memory_bytes: u64,
    /// The number of bytes that were read from files for hashing, because they had been evicted from memory.
    pub file_bytes: u64,
    /// Whether the node has determined the state of its newest checkpoint: the checkpoint is loaded, none exists, or it
    /// is lost. In a replicated partition, this flag also requires that this replica is the leader, with a checkpoint
    /// that extends those of earlier leaders.
    pub is_open: bool,
    /// The newest checkpoint. Every record that it covers can be proven. In a replicated partition, a majority of the
    /// replicas stores it.
    pub published: Option<PublishedCheckpoint>,
    /// Whether tree nodes were corrupt or missing when the tree was opened, and have been or are being rebuilt from the
    /// records.
    pub was_rebuilt: bool,
    /// The fault that stopped the tree, if any.
    pub fault: Option<TreeFault>,
}

/// The reason why a Merkle tree has stopped growing. A stopped tree serves no incorrect proofs. Published records
/// remain provable, and no leaves are added. Retention stops deleting records, because they may be evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TreeFault {
    /// The file that stores the newest checkpoint is corrupt.
    State(FormatError),
    /// The tree belongs to another partition.
    Foreign,
    /// The tree nodes are missing or corrupt, and cannot be rebuilt because the start of the log is no longer
    /// available.
    NodesGone {
        /// The first offset that remains in the log.
        low: Offset,
    },
    /// This replica is missing nodes of the Merkle tree, and is fetching them from another replica.
    Incomplete {
        /// The first offset that remains in the log.
        low: Offset,
    },
    /// The log is shorter than its checkpoint.
    Ahead {
        /// The end offset of the checkpoint.
        tree: Offset,
        /// The end offset of the log.
        log: Offset,
    },
    /// The records no longer match the checkpoint: they have been altered.
    Differs {
        /// The end offset of the checkpoint.
        end: Offset,
        /// The root hash in the checkpoint.
        expected: Hash,
        /// The root hash computed from the records.
        found: Hash,
    },
    /// Records that have not been hashed yet cannot be read.
    Unreadable {
        /// The offset of the first unreadable record.
        from: Offset,
    },
    /// A file could not be read or written. The tree retries, starting from the newest checkpoint on disk.
    Io(StorageFault),
}

impl fmt::Display for TreeFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State(error) => write!(
                formatter,
                "the newest checkpoint is corrupt: {error}. Restore the partition's `tree.state` from a backup"
            ),
            Self::Foreign => formatter
                .write_str("the Merkle tree in this directory belongs to another partition"),
            Self::NodesGone { low } => write!(
                formatter,
                "the nodes of the Merkle tree are corrupt and cannot be rebuilt, because the log \
                 starts at offset {low}. Restore the partition's `tree` from a backup"
            ),
            Self::Incomplete { low } => write!(
                formatter,
                "this replica starts at offset {low} and is missing Merkle tree nodes: it is \
                 fetching them from another replica"
            ),
            Self::Ahead { tree, log } => write!(
                formatter,
                "the log ends at offset {log}, but its checkpoint covers the offsets below {tree}: records were dropped"
            ),
            Self::Differs { end, expected, found } => write!(
                formatter,
                "the records below offset {end} have the root hash {found}, but {expected} was \
                 published: the records were altered"
            ),
            Self::Unreadable { from } => {
                write!(
                    formatter,
                    "the records starting at offset {from} have not been hashed yet and cannot be \
                     read"
                )
            }
            Self::Io(fault) => {
                write!(
                    formatter,
                    "an I/O operation on the Merkle tree files failed and will be retried: {fault}"
                )
            }
        }
    }
}

/// The reason why a proof cannot be produced.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TreeError {
    /// Proofs are not enabled for the log.
    #[error(
        "the log has no proofs: they can only be enabled when a log is created (`log create \
         --integrity signed`)"
    )]
    NoTree,
    /// No checkpoint of the requested size has been published.
    #[error("{}", match .published {
        0 => "no Merkle tree has been published yet".to_owned(),
        _ => format!(
            "no Merkle tree of {asked} batches has been published: valid sizes are 1 to {published}"
        ),
    })]
    Size {
        /// The requested tree size, in batches.
        asked: u64,
        /// The tree size of the newest checkpoint, in batches.
        published: u64,
    },
    /// The tree of the requested size does not contain the offset.
    #[error("the tree of {size} batches ends before offset {offset}")]
    Beyond {
        /// The requested offset.
        offset: Offset,
        /// The tree size, in batches.
        size: u64,
    },
    /// The tree has not been opened yet, so its published checkpoint is unknown. Retry later.
    #[error("the partition's Merkle tree is being opened: try again later")]
    Opening,
    /// The tree nodes are being rebuilt. Retry later.
    #[error("the partition's Merkle tree is being rebuilt: try again later")]
    Rebuilding,
    /// The tree nodes do not hash to the published root.
    #[error("the nodes of the Merkle tree are corrupt on disk: restart the server to rebuild them")]
    Damaged,
    /// The tree nodes could not be read.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The tree has stopped because of a fault, so this replica does not store checkpoints.
    #[error("{0}")]
    Stopped(TreeFault),
    /// The leader's checkpoint is signed with a key that differs from this node's key.
    #[error(
        "the leader signs with {}, but this node has {}: copy `keys/node.ed25519` from the node \
         that has the correct key, and restart",
        .found.map_or("no key".into(), |key| key.to_string()),
        .own.map_or("no key".into(), |key| key.to_string())
    )]
    OtherKey {
        /// This node's key.
        own: Option<PublicKey>,
        /// The key that signed the checkpoint.
        found: Option<PublicKey>,
    },
    /// The replica rejects the operation in its current state.
    #[error("{0}")]
    Replica(#[source] ReplicaError),
}

impl From<RestoreError> for TreeError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Io(error) => Self::Io(error),
            _ => Self::Damaged,
        }
    }
}

impl TreeError {
    /// Converts the error of a search for `offset` in the Merkle tree of `size` batches.
    pub(crate) const fn from_descent_error(error: ProofError, offset: Offset, size: u64) -> Self {
        match error {
            ProofError::Beyond { .. } => Self::Beyond { offset, size },
            _ => Self::Damaged,
        }
    }
}
