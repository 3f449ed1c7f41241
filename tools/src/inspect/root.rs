//! Checks a segment's Merkle root file against the segment's records.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use pyralog_log::batch::{BatchHeader, BodyKind};
use pyralog_log::ids::Offset;
use pyralog_log::limits::DAMAGES_MAX;
use pyralog_log::merkle::{
    NODE_BYTES, NODES_START, Node, NodeId, SegmentFold, SegmentRoot, TREE_NAME, batch_hash, leaf,
};
use pyralog_log::recovery::CorruptRange;
use pyralog_log::segment::{FilePosition, SegmentHeader, root_name};
use pyralog_text::exit::Failure;

use super::files::read_small_file;

/// The state of a segment's Merkle root file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RootReport {
    /// The log has no proofs, or no published tree covers the segment yet.
    Missing,
    /// The root file is valid, but the root was not compared with the records. Either the records were not read, or
    /// some of them are unreadable.
    NotCompared(SegmentRoot),
    /// The root matches the records.
    Matches(SegmentRoot),
    /// The root does not match the records. The listed batches differ from their leaves in the tree.
    Mismatch(SegmentRoot, Vec<CorruptRange>),
    /// The file is unusable for the given reason. The server rebuilds it.
    Unusable(String),
}

impl RootReport {
    /// Reads the root file of the segment whose base offset is `base`.
    pub(super) fn read(
        dir: &Path,
        base: Offset,
        header: Option<&SegmentHeader>,
    ) -> Result<Self, Failure> {
        let Some(bytes) = read_small_file(&dir.join(root_name(base)))? else {
            return Ok(Self::Missing);
        };
        let generation = header.map_or(0, |header| header.generation);
        Ok(match SegmentRoot::decode(&bytes, generation, base) {
            Ok(root) => Self::NotCompared(root),
            Err(error) => Self::Unusable(error.to_string()),
        })
    }

    /// Returns the root if its file is valid.
    pub(super) const fn valid_root(&self) -> Option<&SegmentRoot> {
        match self {
            Self::NotCompared(root) | Self::Matches(root) | Self::Mismatch(root, _) => Some(root),
            Self::Missing | Self::Unusable(_) => None,
        }
    }

    /// Returns the batches that differ from their leaves in the Merkle tree.
    pub(super) fn altered(&self) -> &[CorruptRange] {
        if let Self::Mismatch(_, altered) = self { altered } else { &[] }
    }
}

/// Recomputes a segment's Merkle root during a scan.
#[derive(Debug)]
pub(super) struct RootHasher {
    root: SegmentRoot,
    fold: SegmentFold,
    /// The partition's file of tree nodes, if it could be opened.
    nodes: Option<File>,
    altered: Vec<CorruptRange>,
    is_encrypted: bool,
}

impl RootHasher {
    /// Starts recomputing `root` for a segment in `dir`.
    pub(super) fn new(dir: &Path, root: &SegmentRoot) -> Self {
        let fold = SegmentFold::new(root.batches.start);
        let nodes = OpenOptions::new().read(true).open(dir.join(TREE_NAME)).ok();
        Self { root: root.clone(), fold, nodes, altered: Vec::new(), is_encrypted: false }
    }

    /// Hashes the next batch, which starts at `position` in the segment file.
    pub(super) fn take(&mut self, header: &BatchHeader, position: FilePosition, batch: &[u8]) {
        // The root of an encrypted segment cannot be recomputed offline: the tree covers the decrypted batches, and
        // only the server can decrypt them.
        self.is_encrypted |= header.body_kind == BodyKind::Encrypted;
        let Some(hash) = batch_hash(batch).filter(|_| !self.is_encrypted) else { return };
        let offsets = header.owner.base_offset..header.next_offset();
        let found = leaf(hash, offsets.end.since(offsets.start));
        let expected = self.node(NodeId::leaf(self.fold.next()));
        if expected.is_some_and(|expected| expected != found) && self.altered.len() < DAMAGES_MAX {
            let positions = position..position.plus(header.total_len() as u64);
            self.altered.push(CorruptRange {
                segment: self.root.offsets.start,
                positions,
                offsets,
            });
        }
        self.fold.push(found);
    }

    /// Reads the node `id` from the partition's tree file.
    fn node(&self, id: NodeId) -> Option<Node> {
        let mut bytes = [0; NODE_BYTES];
        let at = NODES_START + id.number() * NODE_BYTES as u64;
        self.nodes.as_ref()?.read_exact_at(&mut bytes, at).ok()?;
        Some(Node::decode(&bytes))
    }

    /// Compares the recomputed root with the stored root. `offsets` is the range that was read in full.
    pub(super) fn finish(self, offsets: &Range<Offset>) -> RootReport {
        if *offsets != self.root.offsets || self.is_encrypted {
            return RootReport::NotCompared(self.root);
        }
        let made = (self.fold.node(), self.fold.next());
        if made == (self.root.node, self.root.batches.end) {
            RootReport::Matches(self.root)
        } else {
            RootReport::Mismatch(self.root, self.altered)
        }
    }
}
