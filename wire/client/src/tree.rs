//! Requests for the checkpoints, proofs and nodes of a partition's Merkle tree. A checkpoint's signature is verified
//! when the checkpoint is decoded. The caller must verify proofs against hashes that it has computed itself.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_formats::merkle::{ConsistencyProof, InclusionProof, NODE_BYTES, Node};
use pyralog_formats::proof::{Checkpoint, SignedCheckpoint, Stated};
use pyralog_wire::Request;
use pyralog_wire::message::{GetCheckpoint, ProveConsistency, ProveRecord, ReadTree};

use crate::client::Client;
use crate::error::ClientError;
use crate::requests::{CallResponse, answer};

/// The progress of a partition's Merkle tree, as reported by the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeState {
    /// The newest checkpoint, if there is one.
    pub checkpoint: Option<Checkpoint>,
    /// The newest checkpoint with its signature, if the log is `signed`. The signature is valid for the key that the
    /// checkpoint names.
    pub signed: Option<SignedCheckpoint>,
    /// The offset after the last hashed record.
    pub hashed: Offset,
    /// The number of records on stable storage that have not been hashed yet.
    pub lag_records: u64,
    /// The reason why the tree has stopped growing, if it has.
    pub fault: Option<String>,
}

/// A range of nodes of a Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeNodes {
    /// The nodes, ordered by node number.
    pub nodes: Vec<Node>,
    /// The number of batches that the newest checkpoint covers.
    pub tree_size: u64,
}

impl Client {
    /// Returns the newest checkpoint of a partition and the progress of its Merkle tree.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist,
    /// with `NotProvable` if the log has no proofs, or with a connection, timeout or server error.
    pub async fn checkpoint(
        &self,
        log: &str,
        partition: PartitionId,
    ) -> Result<TreeState, ClientError> {
        let ask = |log| GetCheckpoint { log, partition }.into();
        let called = self.send_tree_request(log, partition, ask).await?;
        let got = answer!(GetCheckpoint, called.response, "a checkpoint")?;
        let (checkpoint, signed) = read_checkpoint(&got.checkpoint)?;
        Ok(TreeState {
            checkpoint,
            signed,
            hashed: got.hashed,
            lag_records: got.lag_records,
            fault: Some(got.fault).filter(|fault| !fault.is_empty()),
        })
    }

    /// Returns an inclusion proof for the batch that contains `offset`, in the tree of `tree_size` batches. This method
    /// does not verify the proof.
    ///
    /// # Errors
    /// Returns the errors of [`Client::checkpoint`], or `NotInTree` if no tree of that size was published or the tree
    /// ends before the offset.
    pub async fn prove(
        &self,
        log: &str,
        (partition, offset): (PartitionId, Offset),
        tree_size: u64,
    ) -> Result<InclusionProof, ClientError> {
        let ask = |log| ProveRecord { log, partition, offset, tree_size }.into();
        let called = self.send_tree_request(log, partition, ask).await?;
        let proven = answer!(ProveRecord, called.response, "an inclusion proof")?;
        InclusionProof::decode(&proven.proof)
            .map_err(|_| ClientError::Unexpected { expected: "an inclusion proof" })
    }

    /// Returns a consistency proof that the tree of `first` batches is a prefix of the tree of `second` batches. This
    /// method does not verify the proof.
    ///
    /// # Errors
    /// Fails like [`Client::prove`].
    pub async fn prove_consistency(
        &self,
        log: &str,
        partition: PartitionId,
        (first, second): (u64, u64),
    ) -> Result<ConsistencyProof, ClientError> {
        let ask = |log| ProveConsistency { log, partition, first, second }.into();
        let called = self.send_tree_request(log, partition, ask).await?;
        let proven = answer!(ProveConsistency, called.response, "a consistency proof")?;
        ConsistencyProof::decode(&proven.proof)
            .map_err(|_| ClientError::Unexpected { expected: "a consistency proof" })
    }

    /// Returns up to `count` nodes of a partition's Merkle tree, starting at node number `from_node`. Returns fewer
    /// nodes if the range extends past the tree of the newest checkpoint.
    ///
    /// # Errors
    /// Fails like [`Client::checkpoint`].
    pub async fn read_tree(
        &self,
        log: &str,
        partition: PartitionId,
        (from_node, count): (u64, u32),
    ) -> Result<TreeNodes, ClientError> {
        let ask = |log| ReadTree { log, partition, from_node, count }.into();
        let called = self.send_tree_request(log, partition, ask).await?;
        let read = answer!(ReadTree, called.response, "nodes of a Merkle tree")?;
        let (nodes, rest) = called.payload.as_chunks::<NODE_BYTES>();
        if !rest.is_empty() || nodes.len() as u64 > u64::from(count) {
            return Err(ClientError::Unexpected { expected: "nodes of a Merkle tree" });
        }
        Ok(TreeNodes { nodes: nodes.iter().map(Node::decode).collect(), tree_size: read.tree_size })
    }

    /// Resolves a log name to its id and sends a request about one of its partitions.
    async fn send_tree_request(
        &self,
        log: &str,
        partition: PartitionId,
        ask: impl Fn(LogId) -> Request,
    ) -> Result<CallResponse, ClientError> {
        let log = self.route_to(log, partition).await?;
        self.call_for_log(&log, ask(log.route.id)).await
    }
}

/// Decodes a signed or unsigned checkpoint. Empty input means that there is no checkpoint.
fn read_checkpoint(
    bytes: &[u8],
) -> Result<(Option<Checkpoint>, Option<SignedCheckpoint>), ClientError> {
    let wrong = || ClientError::Unexpected { expected: "a checkpoint" };
    if bytes.is_empty() {
        return Ok((None, None));
    }
    let stated = Stated::decode(bytes).map_err(|_| wrong())?;
    Ok((Some(*stated.checkpoint()), stated.signed().copied()))
}
