//! Hashes new batches into the leaves of a Merkle tree, on this core or on a worker thread.

use super::roots::{bytes_to_hash, hash_in_chunks};
use super::{Tree, failed};
use crate::batch::{Batch, Items, SecretKey};
use crate::ids::Offset;
use crate::limits::{FETCH_READ_BYTES_MAX, MERKLE_AWAY_BYTES_MIN, READ_BYTES_MAX};
use crate::merkle::{Hash, Node, leaf};
use crate::partition::{ReadError, Role, TreeFault};
use crate::partition_file::Partition;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::offload;
use std::ops::Range;

/// Reads and hashes the next records that are both visible and synced. Returns whether there were any.
pub(super) async fn hash_some(partition: &Partition, tree: &Tree) -> Result<bool, TreeFault> {
    let shell = &partition.shell;
    let unhashed = || {
        let from = Offset::new(tree.progress.borrow().frontier.records());
        from..shell.machine.borrow().settled()
    };
    if unhashed().is_empty() {
        return Ok(false);
    }
    let is_much = shell.machine.borrow().readable_bytes(unhashed().start) >= MERKLE_AWAY_BYTES_MIN;
    let turn = if is_much && offload::has_spare_cpu() { Some(offload::turn().await) } else { None };
    let offsets = unhashed();
    // Read more if a pool thread does the hashing, because handing over a job costs the same regardless of its size.
    let bytes_max = if turn.is_some() { FETCH_READ_BYTES_MAX } else { READ_BYTES_MAX };
    let read = match partition.read(offsets.start, bytes_max).await {
        Ok(read) => read,
        Err(ReadError::Closed) => return Ok(false),
        Err(ReadError::Io(error)) => return Err(failed(error)),
        Err(ReadError::OutOfRange { low, .. })
            if shell.machine.borrow().role() != Role::Standalone =>
        {
            return Err(TreeFault::Incomplete { low });
        }
        Err(_) => return Err(TreeFault::Unreadable { from: offsets.start }),
    };
    tree.count(&read);
    let key = shell.config.key.clone();
    let Some(turn) = turn else {
        return hash_on_core(tree, &read.slices, offsets.end, key.as_ref()).await;
    };
    let hashing =
        turn.read(read.slices, move |pieces| leaves(pieces, &offsets, key.as_ref())).await;
    drop(turn);
    match hashing {
        Ok(hashed) => {
            let (leaves, fault) = hashed;
            let is_any = !leaves.is_empty();
            for leaf in leaves {
                tree.progress.borrow_mut().push(leaf)?;
            }
            fault.map_or(Ok(is_any), Err)
        }
        Err(panicked) if panicked.is_cancelled() => Ok(false),
        Err(panicked) => {
            tracing::error!(%panicked, "hashing panicked");
            Err(TreeFault::Unreadable { from: unhashed().start })
        }
    }
}

/// Computes the leaves of the batches in `pieces` that end within `offsets`. The first batch must start at
/// `offsets.start`. Also returns the fault that ended the computation early, if any. This runs on a pool thread.
fn leaves(
    pieces: &[&[u8]],
    offsets: &Range<Offset>,
    key: Option<&SecretKey>,
) -> (Vec<Node>, Option<TreeFault>) {
    let (mut leaves, mut from) = (Vec::new(), offsets.start);
    for batch in pieces.iter().flat_map(|piece| Items::new(piece).batches()).flatten() {
        match batch_end_within(&batch, from, offsets.end) {
            Ok(None) => break,
            Ok(Some(next)) => {
                let hash = Hash::new(*blake3::hash(&bytes_to_hash(&batch, key)).as_bytes());
                leaves.push(leaf(hash, next.since(from)));
                from = next;
            }
            Err(fault) => return (leaves, Some(fault)),
        }
    }
    (leaves, None)
}

/// Hashes batches on this core and adds their leaves to the tree, yielding between chunks.
async fn hash_on_core(
    tree: &Tree,
    slices: &[Slice],
    until: Offset,
    key: Option<&SecretKey>,
) -> Result<bool, TreeFault> {
    let mut is_any = false;
    for batch in slices.iter().flat_map(|slice| Items::new(slice).batches()).flatten() {
        let from = Offset::new(tree.progress.borrow().frontier.records());
        let Some(next) = batch_end_within(&batch, from, until)? else { break };
        let hash = hash_in_chunks(&bytes_to_hash(&batch, key)).await;
        tree.progress.borrow_mut().push(leaf(hash, next.since(from)))?;
        is_any = true;
    }
    Ok(is_any)
}

/// Returns the end offset of a batch, which must start at `from`. Returns `None` if the batch extends beyond `until`.
fn batch_end_within(
    batch: &Batch<'_>,
    from: Offset,
    until: Offset,
) -> Result<Option<Offset>, TreeFault> {
    let (base, next) = (batch.header().owner.base_offset, batch.header().next_offset());
    match next > until {
        true => Ok(None),
        false if base == from => Ok(Some(next)),
        false => Err(TreeFault::Unreadable { from: base }),
    }
}
