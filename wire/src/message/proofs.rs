//! Messages about what can be proven: checkpoints, proofs, nodes of the Merkle tree of a partition. The last ones are between nodes.

use core::fmt;

use pyralog_formats::ids::{Epoch, LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Asks for the newest checkpoint of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GetCheckpoint {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
}

/// The answer to a [`GetCheckpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CheckpointGot {
    /// The checkpoint as `docs/reference/formats.md` has it: 224 bytes if it is signed, the 128 bytes of its statement if the log signs
    /// none, empty if there is none yet.
    pub checkpoint: Vec<u8>,
    /// Offset after the last record that was hashed.
    pub hashed: Offset,
    /// Records on stable storage that were not hashed yet.
    pub lag_records: u64,
    /// Why the tree stands still; empty if it does not.
    pub fault: String,
}

/// Asks for the proof that the batch with an offset is in the tree of some size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProveRecord {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// The offset, which may be that of any record of the batch.
    pub offset: Offset,
    /// Batches of the tree: at most those of the newest checkpoint.
    pub tree_size: u64,
}

/// Asks for the proof that the tree of one size is the beginning of that of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProveConsistency {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// Batches of the smaller tree.
    pub first: u64,
    /// Batches of the larger one: at most those of the newest checkpoint.
    pub second: u64,
}

/// The answer to a [`ProveRecord`] or a [`ProveConsistency`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Proven {
    /// The proof as `docs/reference/formats.md` has it.
    pub proof: Vec<u8>,
}

/// Asks for nodes of the tree of a partition, in the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReadTree {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// Number of the first node.
    pub from_node: u64,
    /// How many at most: 1 to [`pyralog_formats::limits::MERKLE_NODES_READ_MAX`].
    pub count: u32,
}

/// The answer to a [`ReadTree`].
///
/// The payload is the nodes, 40 bytes each; fewer than were asked for at the end of the newest checkpoint's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TreeRead {
    /// Batches of the newest checkpoint.
    pub tree_size: u64,
}

/// Asks for the key that the nodes of a cluster sign checkpoints with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HandOverKey {}

/// The answer to a [`HandOverKey`]. Prints without the key.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyHandedOver {
    /// The file `keys/node.ed25519` as `docs/reference/formats.md` has it.
    pub file: Vec<u8>,
}

impl fmt::Debug for KeyHandedOver {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("KeyHandedOver").finish_non_exhaustive()
    }
}

/// Has a replica keep a checkpoint of the leader that it follows. Answered when it is on stable storage there.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeepCheckpoint {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// The epoch that the sender leads.
    pub epoch: Epoch,
    /// The checkpoint as in a [`CheckpointGot`]; empty to ask for the newest that the replica keeps.
    pub checkpoint: Vec<u8>,
}

/// The answer to a [`KeepCheckpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CheckpointKept {
    /// The newest checkpoint that the replica keeps; empty if it keeps none.
    pub checkpoint: Vec<u8>,
}

/// Asks a replica for nodes of its tree, in the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CopyTree {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// Number of the first node.
    pub from_node: u64,
    /// How many at most: 1 to [`pyralog_formats::limits::MERKLE_NODES_READ_MAX`].
    pub count: u32,
}

/// The answer to a [`CopyTree`]. The payload is the nodes, as of a [`TreeRead`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TreeCopied {
    /// The newest checkpoint that the replica keeps, to whose tree the nodes belong.
    pub checkpoint: Vec<u8>,
}
