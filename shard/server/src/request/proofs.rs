//! Checkpoints, proofs and nodes of trees: answered by the core that owns the partition, from the published tree.

use std::rc::Rc;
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

use super::newness::confirm;
use super::replicas::replica_error;
use crate::admission::Hold;
use crate::cluster::begin_to_copy;
use crate::partitions::Owned;
use crate::service::{CoreReply, Outcome, Payload, PendingRequest, busy};
use crate::shard::Shard;

/// How often it is looked whether a tree is open: it takes a read or two, after a start only.
const OPENING_POLL: Duration = Duration::from_millis(1);
/// How long an answer waits for that; then it may be asked again.
const OPENING_WAIT: Duration = Duration::from_secs(5);

/// A checkpoint that is asked for is at most so old, or another one is made: so who reads a log that does not grow can tell that from one
/// whose end is withheld. Costs two syncs and a signature, this often at most.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_secs(30);
/// How long an answer waits for that one; then it tells the one that there is.
const RESTATING_WAIT: Duration = Duration::from_secs(1);

/// How long a leader waits for an answer while its checkpoint is not kept: then it asks again.
const KEEPING_WAIT: Duration = Duration::from_millis(250);

/// Waits until the tree is open, and a new leader has gone on with it. Until then "there is none" would be a lie, and an alarm for who
/// knows better.
async fn opened(owned: &Owned) -> Result<Partition, ErrorReply> {
    let deadline = time::now() + OPENING_WAIT;
    loop {
        let partition = owned.partition()?;
        let status = partition.tree_status();
        if status.is_none_or(|status| status.is_open) {
            return Ok(partition);
        }
        if time::now() >= deadline {
            let fault = status.and_then(|status| status.fault);
            return Err(refused(&fault.map_or(TreeError::Opening, TreeError::Stopped)));
        }
        time::sleep(OPENING_POLL).await;
    }
}

/// The proof, if there is one. Before it is said that there is none, this node makes sure that it still leads.
async fn proven<T>(
    pending: &PendingRequest,
    owned: &Owned,
    proof: Result<T, TreeError>,
) -> Result<T, ErrorReply> {
    if let Err(TreeError::Size { .. } | TreeError::Beyond { .. }) = &proof {
        confirm(pending, owned).await?;
    }
    proof.map_err(|error| refused(&error))
}

/// The newest checkpoint.
pub(super) async fn checkpoint(
    pending: &PendingRequest,
    owned: &Owned,
) -> Result<Response, ErrorReply> {
    let partition = opened(owned).await?;
    // Clients take an old checkpoint for a log that was rolled back.
    confirm(pending, owned).await?;
    // Err: it takes too long. Whoever needs a newer one says so.
    time::timeout(RESTATING_WAIT, partition.restate(CHECKPOINT_AGE_MAX)).await.ok();
    let status = partition.tree_status().ok_or_else(|| refused(&TreeError::NoTree))?;
    let stated = status.published.map(|published| published.stated());
    let checkpoint = encode(stated.as_ref());
    Ok(Response::GetCheckpoint(CheckpointGot {
        checkpoint,
        hashed: status.hashed,
        lag_records: status.lag_records,
        fault: status.fault.map(|fault| fault.to_string()).unwrap_or_default(),
    }))
}

/// That a batch is in the tree.
pub(super) async fn prove_record(
    pending: &PendingRequest,
    owned: &Owned,
    prove: ProveRecord,
) -> Result<Response, ErrorReply> {
    let partition = opened(owned).await?;
    let located = partition.prove(prove.offset, prove.tree_size).await;
    let proof = proven(pending, owned, located).await?.proof.encode();
    Ok(Response::ProveRecord(Proven { proof }))
}

/// That one tree is the beginning of another.
pub(super) async fn prove_consistency(
    pending: &PendingRequest,
    owned: &Owned,
    prove: ProveConsistency,
) -> Result<Response, ErrorReply> {
    let partition = opened(owned).await?;
    let proof = partition.prove_consistency(prove.first, prove.second).await;
    let proof = proven(pending, owned, proof).await?.encode();
    Ok(Response::ProveConsistency(Proven { proof }))
}

/// Nodes of the tree.
pub(super) async fn read_tree(pending: &PendingRequest, owned: &Owned, read: ReadTree) -> Outcome {
    confirm(pending, owned).await?;
    let (partition, hold) = (owned.partition()?, room(pending, read.count).await?);
    let nodes = partition.tree_nodes(read.from_node, read.count as usize).await;
    let nodes = nodes.map_err(|error| refused(&error))?;
    let published = partition.tree_status().and_then(|status| status.published);
    let tree_size = published.map_or(0, |published| published.checkpoint.tree_size);
    Ok(with_nodes(Response::ReadTree(TreeRead { tree_size }), &nodes, hold))
}

/// Nodes of the tree, for another replica.
pub(super) async fn copy_tree(pending: &PendingRequest, owned: &Owned, copy: CopyTree) -> Outcome {
    let (partition, hold) = (owned.partition()?, room(pending, copy.count).await?);
    let copied = partition.nodes_to_copy(copy.from_node, copy.count as usize).await;
    let (stated, nodes) = copied.map_err(|error| refused(&error))?;
    let checkpoint = encode(Some(&stated));
    Ok(with_nodes(Response::CopyTree(TreeCopied { checkpoint }), &nodes, hold))
}

/// Room for so many nodes.
async fn room(pending: &PendingRequest, nodes: u32) -> Result<Hold, ErrorReply> {
    let node_bytes = u32::try_from(NODE_BYTES).expect("40");
    pending.room(nodes.saturating_mul(node_bytes)).await
}

fn with_nodes(response: Response, nodes: &[Node], mut hold: Hold) -> CoreReply {
    let bytes = nodes.iter().map(Node::encode).collect::<Vec<_>>().concat();
    hold.resize(bytes.len() as u64);
    CoreReply { response, payload: Payload::Bytes(vec![bytes.into()]), held: Some(hold) }
}

/// Keeps a checkpoint of the leader, or tells it the newest that this replica keeps.
pub(super) async fn keep_checkpoint(
    shard: &Rc<Shard>,
    owned: &Owned,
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
    let kept = time::timeout(KEEPING_WAIT, kept).await;
    if partition.lacks_nodes() {
        let key = PartitionKey { log: owned.log(), partition: owned.number() };
        begin_to_copy(shard, &partition, key);
    }
    let kept = kept.map_err(|_elapsed| busy("the replica has not hashed all of it yet"))?;
    let checkpoint = encode(kept.map_err(|error| refused(&error))?.as_ref());
    Ok(Response::KeepCheckpoint(CheckpointKept { checkpoint }))
}

fn encode(stated: Option<&Stated>) -> Vec<u8> {
    stated.map(Stated::encode).unwrap_or_default()
}

/// The key that this node signs with, for one that has just joined. Only nodes may ask, over encrypted connections.
pub(super) fn hand_over_key(shard: &Shard) -> Response {
    Response::HandOverKey(KeyHandedOver { file: shard.key().encode() })
}

/// Why there is no proof.
fn refused(error: &TreeError) -> ErrorReply {
    let reply = |code| ErrorReply::new(code, error.to_string());
    match error {
        TreeError::NoTree => reply(ErrorCode::NotProvable),
        TreeError::Size { .. } | TreeError::Beyond { .. } => reply(ErrorCode::NotInTree),
        TreeError::Opening => busy("the tree of the partition is being opened"),
        TreeError::Rebuilding => busy("the tree of the partition is being made again"),
        TreeError::Stopped(_) | TreeError::OtherKey { .. } => busy(&error.to_string()),
        TreeError::Replica(error) => replica_error(error),
        TreeError::Damaged => reply(ErrorCode::DataDamaged),
        _ => reply(ErrorCode::ReadFailed),
    }
}
