//! Messages about the Merkle tree of a partition: its checkpoints, proofs and tree nodes. The last messages in this
//! module are sent between cluster nodes.

use core::fmt;

use pyralog_formats::ids::{Epoch, LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Requests the newest Merkle tree checkpoint of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GetCheckpoint {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
}

/// The response to a [`GetCheckpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CheckpointGot {
    /// The checkpoint in the format of `docs/internals/formats.md`. It has 224 bytes if it is signed. If the log is not
    /// signed, it consists of only the 128-byte statement. It is empty if there is no checkpoint yet.
    pub checkpoint: Vec<u8>,
    /// The offset after the last hashed record.
    pub hashed: Offset,
    /// The number of records on stable storage that have not been hashed yet.
    pub lag_records: u64,
    /// The reason why the tree has stopped advancing, or empty if it has not.
    pub fault: String,
}

/// Requests a proof that the batch containing an offset is included in the Merkle tree of a given size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProveRecord {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The offset of any record in the batch.
    pub offset: Offset,
    /// The size of the tree in batches. It must not exceed the size in the newest checkpoint.
    pub tree_size: u64,
}

/// Requests a proof that the Merkle tree of one size is a prefix of the tree of another size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProveConsistency {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The size of the smaller tree, in batches.
    pub first: u64,
    /// The size of the larger tree, in batches. It must not exceed the size in the newest checkpoint.
    pub second: u64,
}

/// The response to a [`ProveRecord`] or a [`ProveConsistency`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Proven {
    /// The proof in the format of `docs/internals/formats.md`.
    pub proof: Vec<u8>,
}

/// Requests consecutively numbered nodes of a partition's Merkle tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReadTree {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The number of the first tree node.
    pub from_node: u64,
    /// The maximum number of tree nodes, from 1 to [`pyralog_formats::limits::MERKLE_NODES_READ_MAX`].
    pub count: u32,
}

/// The response to a [`ReadTree`].
///
/// The payload contains the tree nodes, 40 bytes each. It has fewer nodes than requested if the range extends past the
/// tree of the newest checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TreeRead {
    /// The number of batches that the newest checkpoint covers.
    pub tree_size: u64,
}

/// Requests the key with which the nodes of a cluster sign checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HandOverKey {}

/// The response to a [`HandOverKey`]. Its `Debug` output omits the key.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyHandedOver {
    /// The contents of `keys/node.ed25519`, in the format of `docs/internals/formats.md`.
    pub file: Vec<u8>,
}

impl fmt::Debug for KeyHandedOver {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("KeyHandedOver").finish_non_exhaustive()
    }
}

/// Makes a replica store a Merkle tree checkpoint from its leader. The response is sent once the checkpoint is on the
/// replica's stable storage.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeepCheckpoint {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The epoch that the sender leads.
    pub epoch: Epoch,
    /// The checkpoint, encoded as in a [`CheckpointGot`]. If it is empty, the request stores nothing and only queries
    /// the replica's newest checkpoint.
    pub checkpoint: Vec<u8>,
}

/// The response to a [`KeepCheckpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CheckpointKept {
    /// The newest checkpoint that the replica stores, or empty if it has none.
    pub checkpoint: Vec<u8>,
}

/// Requests consecutively numbered nodes of a replica's Merkle tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CopyTree {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The number of the first tree node.
    pub from_node: u64,
    /// The maximum number of tree nodes, from 1 to [`pyralog_formats::limits::MERKLE_NODES_READ_MAX`].
    pub count: u32,
}

/// The response to a [`CopyTree`]. The payload contains the tree nodes, as for a [`TreeRead`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TreeCopied {
    /// The newest checkpoint that the replica stores. The tree nodes in the payload belong to its tree.
    pub checkpoint: Vec<u8>,
}
