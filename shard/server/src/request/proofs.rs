//! Requests for signed checkpoints, proofs and Merkle tree nodes. The partition's owning core serves them from the
//! published tree.

use std::time::Duration;

use pyralog_log::merkle::{NODE_BYTES, Node};
use pyralog_log::partition::TreeError;
use pyralog_log::partition_file::Partition;
use pyralog_log::proof::Stated;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::time;
use pyralog_wire::message::{
    CheckpointGot, CheckpointKept, CopyTree, KeepCheckpoint, KeyHandedOver, ProveConsistency,
    ProveRecord, Proven, ReadTree, TreeCopied, TreeRead,
};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::read_level::confirm;
use super::replicas::replica_error;
use crate::admission::BudgetReservation;
use crate::partitions::OwnedPartition;
use crate::service::{CoreReply, Outcome, Payload, PendingRequest, busy};
use crate::shard::{CoreContext, Shard};

/// The polling interval while a Merkle tree is opening. Opening takes one or two reads, and happens only after a start.
const OPENING_POLL: Duration = Duration::from_millis(1);
/// The time that a request waits for the tree to open. After that, the client may retry.
const OPENING_WAIT: Duration = Duration::from_secs(5);

/// The maximum age of a returned signed checkpoint. An older checkpoint is replaced with a fresh one, so that a reader
/// can distinguish an idle log from a log whose newest records are being withheld. This costs two syncs and a
/// signature, at most once per interval.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_secs(30);
/// The time that a request waits for a refreshed checkpoint. After that, it returns the existing one.
const CHECKPOINT_REFRESH_WAIT: Duration = Duration::from_secs(1);

/// The time that a leader's request waits for the replica to store a checkpoint. After that, the leader retries.
const CHECKPOINT_STORE_WAIT: Duration = Duration::from_millis(250);

/// Waits until the Merkle tree is open. On a new leader, also waits until the leader has resumed the tree. An earlier
/// "no checkpoint" response would be false, and would raise an alarm in a client that has already seen a checkpoint.
async fn wait_for_open_tree(owned: &OwnedPartition) -> Result<Partition, ErrorReply> {
    let deadline = time::now() + OPENING_WAIT;
    loop {
        let partition = owned.partition()?;
        let status = partition.tree_status();
        if status.is_none_or(|status| status.is_open) {
            return Ok(partition);
        }
        if time::now() >= deadline {
            let fault = status.and_then(|status| status.fault);
            return Err(tree_error_reply(&fault.map_or(TreeError::Opening, TreeError::Stopped)));
        }
        time::sleep(OPENING_POLL).await;
    }
}

/// Returns the proof, or its error. If the error is that the Merkle tree does not cover the request, first confirms
/// that this node is still the leader.
async fn proven<T>(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    proof: Result<T, TreeError>,
) -> Result<T, ErrorReply> {
    if let Err(TreeError::Size { .. } | TreeError::Beyond { .. }) = &proof {
        confirm(pending, owned).await?;
    }
    proof.map_err(|error| tree_error_reply(&error))
}

/// Returns the latest checkpoint of a partition's Merkle tree.
pub(super) async fn checkpoint(
    pending: &PendingRequest,
    owned: &OwnedPartition,
) -> Result<Response, ErrorReply> {
    let partition = wait_for_open_tree(owned).await?;
    // Confirm the leadership first, because clients would interpret a stale checkpoint as a rollback of the log.
    confirm(pending, owned).await?;
    // On timeout, return the existing checkpoint. If the client considers that checkpoint too old, the client reports
    // the error itself.
    time::timeout(CHECKPOINT_REFRESH_WAIT, partition.refresh_checkpoint(CHECKPOINT_AGE_MAX))
        .await
        .ok();
    let status = partition.tree_status().ok_or_else(|| tree_error_reply(&TreeError::NoTree))?;
    let stated = status.published.map(|published| published.stated());
    let checkpoint = encode(stated.as_ref());
    Ok(Response::GetCheckpoint(CheckpointGot {
        checkpoint,
        hashed: status.hashed,
        lag_records: status.lag_records,
        fault: status.fault.map_or_default(|fault| fault.to_string()),
    }))
}

/// Returns an inclusion proof for the batch that contains a record.
pub(super) async fn prove_record(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    prove: ProveRecord,
) -> Result<Response, ErrorReply> {
    let partition = wait_for_open_tree(owned).await?;
    let located = partition.prove(prove.offset, prove.tree_size).await;
    let proof = proven(pending, owned, located).await?.proof.encode();
    Ok(Response::ProveRecord(Proven { proof }))
}

/// Returns a consistency proof, which shows that one tree is a prefix of another.
pub(super) async fn prove_consistency(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    prove: ProveConsistency,
) -> Result<Response, ErrorReply> {
    let partition = wait_for_open_tree(owned).await?;
    let proof = partition.prove_consistency(prove.first, prove.second).await;
    let proof = proven(pending, owned, proof).await?.encode();
    Ok(Response::ProveConsistency(Proven { proof }))
}

/// Returns a range of Merkle tree nodes.
pub(super) async fn read_tree(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    read: ReadTree,
) -> Outcome {
    confirm(pending, owned).await?;
    let (partition, hold) = (owned.partition()?, reserve_node_budget(pending, read.count).await?);
    let nodes = partition.tree_nodes(read.from_node, read.count as usize).await;
    let nodes = nodes.map_err(|error| tree_error_reply(&error))?;
    let published = partition.tree_status().and_then(|status| status.published);
    let tree_size = published.map_or(0, |published| published.checkpoint.tree_size);
    Ok(with_nodes(Response::ReadTree(TreeRead { tree_size }), &nodes, hold))
}

/// Returns a range of Merkle tree nodes for another replica to copy.
pub(super) async fn copy_tree(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    copy: CopyTree,
) -> Outcome {
    let (partition, hold) = (owned.partition()?, reserve_node_budget(pending, copy.count).await?);
    let copied = partition.nodes_to_copy(copy.from_node, copy.count as usize).await;
    let (stated, nodes) = copied.map_err(|error| tree_error_reply(&error))?;
    let checkpoint = encode(Some(&stated));
    Ok(with_nodes(Response::CopyTree(TreeCopied { checkpoint }), &nodes, hold))
}

/// Reserves response budget for the given number of tree nodes.
async fn reserve_node_budget(
    pending: &PendingRequest,
    nodes: u32,
) -> Result<BudgetReservation, ErrorReply> {
    let node_bytes = u32::try_from(NODE_BYTES).expect("40");
    pending.reserve_response_budget(nodes.saturating_mul(node_bytes)).await
}

fn with_nodes(response: Response, nodes: &[Node], mut hold: BudgetReservation) -> CoreReply {
    let bytes = nodes.iter().map(Node::encode).collect::<Vec<_>>().concat();
    hold.resize(bytes.len() as u64);
    CoreReply { response, payload: Payload::Bytes(vec![bytes.into()]), reservation: Some(hold) }
}

/// Stores a checkpoint from the leader. If the request has none, returns the latest checkpoint that this replica
/// stores.
pub(super) async fn keep_checkpoint(
    core: &CoreContext,
    owned: &OwnedPartition,
    keep: KeepCheckpoint,
) -> Result<Response, ErrorReply> {
    let (partition, KeepCheckpoint { epoch, checkpoint, .. }) = (owned.partition()?, keep);
    let kept = async {
        if checkpoint.is_empty() {
            return partition.kept_checkpoint(epoch).await;
        }
        let stated = Stated::decode(&checkpoint).map_err(|_error| TreeError::Damaged)?;
        partition.keep_checkpoint(epoch, &stated).await?;
        Ok(Some(stated))
    };
    let kept = time::timeout(CHECKPOINT_STORE_WAIT, kept).await;
    if partition.is_missing_nodes() {
        let key = PartitionKey { log: owned.log(), partition: owned.number() };
        core.member().spawn_tree_copy(partition.clone(), key);
    }
    let kept = kept
        .map_err(|_elapsed| busy("the replica has not yet hashed all records of the checkpoint"))?;
    let checkpoint = encode(kept.map_err(|error| tree_error_reply(&error))?.as_ref());
    Ok(Response::KeepCheckpoint(CheckpointKept { checkpoint }))
}

fn encode(stated: Option<&Stated>) -> Vec<u8> {
    stated.map_or_default(Stated::encode)
}

/// Returns this node's signing key to a node that has just joined. Only nodes may request it, over encrypted
/// connections.
pub(super) fn hand_over_key(shard: &Shard) -> Response {
    Response::HandOverKey(KeyHandedOver { file: shard.partitions.key().encode() })
}

/// Converts a Merkle tree error to a protocol error.
fn tree_error_reply(error: &TreeError) -> ErrorReply {
    let reply = |code| ErrorReply::new(code, error.to_string());
    match error {
        TreeError::NoTree => reply(ErrorCode::NotProvable),
        TreeError::Size { .. } | TreeError::Beyond { .. } => reply(ErrorCode::NotInTree),
        TreeError::Opening => busy("the partition's Merkle tree is being opened"),
        TreeError::Rebuilding => busy("the partition's Merkle tree is being rebuilt"),
        TreeError::Stopped(_) | TreeError::OtherKey { .. } => busy(&error.to_string()),
        TreeError::Replica(error) => replica_error(error),
        TreeError::Damaged => reply(ErrorCode::DataDamaged),
        _ => reply(ErrorCode::ReadFailed),
    }
}
