//! Writes a root file next to each closed segment once a published tree covers it. If a segment on disk does not match
//! its root, finds the records that differ from the tree.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::{IoError, file, yield_if_needed};

use super::Tree;
use crate::batch::{Batch, HEADER_BYTES, SecretKey};
use crate::ids::Offset;
use crate::limits::MERKLE_HASH_BYTES;
use crate::merkle::{Hash, Node, SEGMENT_ROOT_BYTES_MAX, SegmentRoot, leaf};
use crate::partition::{ClosedSegment, TreeError};
use crate::partition_file::{Partition, PartitionFiles};
use crate::recovery::CorruptRange;
use crate::recovery::scan::NeededRange;
use crate::segment::{FilePosition, root_name};

/// The reason why a segment's root file was not written.
#[derive(Debug)]
enum RootWriteError {
    Tree(TreeError),
    Io(IoError),
}

/// Returns the leaf and the offset range of the batch at `position`. `bytes` is the data that was read for `need`.
pub(in crate::partition_file) async fn leaf_of(
    bytes: &Slice,
    need: NeededRange,
    position: FilePosition,
    key: Option<&SecretKey>,
) -> Option<(Node, Range<Offset>)> {
    let at = usize::try_from(position.since(need.position)).ok()?;
    let (batch, _) = Batch::split_first(bytes.get(at..)?).ok()?;
    let offsets = batch.header().owner.base_offset..batch.header().next_offset();
    let hash = hash_in_chunks(&bytes_to_hash(&batch, key)).await;
    Some((leaf(hash, offsets.end.since(offsets.start)), offsets))
}

/// Returns the bytes to hash for a batch: the batch as readers receive it, without padding. A batch that cannot be
/// decrypted is hashed as stored, so its hash matches no tree.
pub(super) fn bytes_to_hash<'a>(batch: &Batch<'a>, key: Option<&SecretKey>) -> Cow<'a, [u8]> {
    let end = |batch: &Batch<'_>| HEADER_BYTES + batch.header().body_len as usize;
    let plain = key.and_then(|key| {
        let mut plain = key.decrypt(batch).ok()?;
        plain.truncate(end(&Batch::parse(&plain).ok()?));
        Some(plain)
    });
    plain.map_or(batch.bytes()[..end(batch)].into(), Cow::Owned)
}

/// Hashes a batch in chunks, yielding to other tasks between chunks.
pub(super) async fn hash_in_chunks(proven: &[u8]) -> Hash {
    let mut hasher = blake3::Hasher::new();
    for piece in proven.chunks(MERKLE_HASH_BYTES) {
        hasher.update(piece);
        yield_if_needed().await;
    }
    Hash::new(*hasher.finalize().as_bytes())
}

/// Reads the root file of a closed segment. Returns `None` if the file is missing or invalid.
pub(in crate::partition_file) async fn read_root(
    dir: &Path,
    closed: &ClosedSegment,
) -> Option<SegmentRoot> {
    let bytes =
        file::read_small(dir.join(root_name(closed.base)), SEGMENT_ROOT_BYTES_MAX).await.ok()?;
    match SegmentRoot::decode(&bytes, closed.generation, closed.base) {
        Ok(root) if root.offsets.end == closed.end => Some(root),
        Ok(_) => None,
        Err(error) => {
            tracing::warn!(dir = %dir.display(), segment = %closed.base, %error, "the segment's root file is unusable and will be rebuilt");
            None
        }
    }
}

impl Partition {
    /// Writes the missing root files of the closed segments that the newest published tree covers. A failed write is
    /// retried after the next checkpoint, because nothing depends on these files.
    pub(super) async fn write_roots(&self, tree: &Tree, files: &PartitionFiles) {
        let due = |from: Offset| {
            let machine = self.shell.machine.borrow();
            let mut closed = machine.closed().iter().filter(|closed| closed.base < closed.end);
            closed.find(|closed| closed.base >= from).copied()
        };
        while let Some(closed) = due(tree.roots_until.get())
            && closed.end <= tree.published_end()
        {
            let is_there = self.shell.is_in_store_only(files, &closed)
                || read_root(&files.dir, &closed).await.is_some();
            let written = if is_there { Ok(()) } else { self.write_root(files, &closed).await };
            match written {
                Ok(()) => {}
                Err(RootWriteError::Io(error)) => {
                    tracing::warn!(segment = %closed.base, %error, "cannot write the segment's root file; will retry");
                    return;
                }
                // Do not retry writing the root file. Any proof request will report the same error.
                Err(RootWriteError::Tree(error)) => {
                    tracing::error!(segment = %closed.base, %error, "cannot compute the Merkle root of a segment");
                }
            }
            tree.roots_until.set(closed.end);
        }
    }

    async fn write_root(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
    ) -> Result<(), RootWriteError> {
        let root =
            self.segment_root(closed.base..closed.end).await.map_err(RootWriteError::Tree)?;
        // The lock prevents the segment from being deleted during the write, which would orphan the root file.
        let turn = files.removing.take().await;
        if self.shell.has_closed_segment(closed) {
            let path = files.dir.join(root_name(closed.base));
            let bytes = root.encode(closed.generation);
            file::write_small_atomic(path, bytes).await.map_err(RootWriteError::Io)?;
        }
        drop(turn);
        Ok(())
    }

    /// Compares a batch that was read from disk with the published tree. Returns its corrupt range if it differs.
    ///
    /// # Errors
    /// Fails if the tree cannot prove a batch at that offset.
    pub(in crate::partition_file) async fn altered(
        &self,
        found: Node,
        offsets: Range<Offset>,
        segment: Offset,
        positions: Range<FilePosition>,
    ) -> Result<Option<CorruptRange>, TreeError> {
        let size = self.tree_status().and_then(|status| status.published);
        let size = size.map_or(0, |published| published.checkpoint.tree_size);
        let located = self.prove(offsets.start, size).await?;
        let is_right = located.leaf == found && located.place.offsets == offsets;
        Ok((!is_right).then_some(CorruptRange { segment, positions, offsets }))
    }

    /// Rewrites a segment's root file. Used when every batch matches the tree, but the stored root is incorrect.
    pub(in crate::partition_file) async fn rewrite_incorrect_root(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
    ) {
        match self.write_root(files, closed).await {
            Ok(()) => {
                tracing::warn!(segment = %closed.base, "the segment's root file was incorrect and has been rebuilt");
            }
            Err(error) => {
                tracing::warn!(segment = %closed.base, ?error, "the segment's root file is incorrect and cannot be rebuilt");
            }
        }
    }
}
