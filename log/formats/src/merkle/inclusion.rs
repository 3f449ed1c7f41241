//! Inclusion proofs, which show that the batch at an offset is in a tree.

use std::ops::Range;

use super::frontier::Frontier;
use super::hash::{HASH_BYTES, Hash, Node, Root, join, leaf};
use super::numbering::split;
use super::{ProofError, STEP_BYTES};
use crate::ids::Offset;
use crate::limits::MERKLE_STEPS_MAX;

/// One step on the path from the root to a leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The hash of the child that is not on the path.
    pub sibling: Hash,
    /// The number of records under the left child, regardless of which child is on the path. The verifier compares the
    /// offset with this count to choose the child.
    pub left_records: u64,
}

/// The path from the root of a tree to the leaf that contains an offset.
///
/// The proof does not state the leaf's index or offsets. [`InclusionProof::verify`] computes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InclusionProof {
    /// The steps, starting at the root.
    pub steps: Vec<Step>,
}

/// The position of a batch in a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafPosition {
    /// The leaf index, which is the number of preceding batches.
    pub index: u64,
    /// The offsets of the batch's records.
    pub offsets: Range<Offset>,
}

/// The ranges of leaves and records in a subtree on the path.
struct SubtreeRange {
    leaves: Range<u64>,
    records: Range<u64>,
}

impl InclusionProof {
    /// Verifies that `batch` is the hash of the batch that contains `offset` in the tree of `root`. Returns the
    /// position of that batch.
    ///
    /// Computes one hash per step, and one for the leaf.
    ///
    /// # Errors
    /// Fails if the proof does not establish that the batch is in the tree.
    pub fn verify(
        &self,
        root: &Root,
        offset: Offset,
        batch: Hash,
    ) -> Result<LeafPosition, ProofError> {
        let records = root.node.records;
        if root.is_impossible() {
            return Err(ProofError::Size);
        }
        if offset.get() >= records {
            return Err(ProofError::Beyond { offset, end: Offset::new(records) });
        }
        let whole = SubtreeRange { leaves: 0..root.size, records: 0..records };
        let (node, place) = self.compute_subtree_root(
            &whole,
            &self.steps,
            (offset, &|records| leaf(batch, records)),
        )?;
        if node == root.node { Ok(place) } else { Err(ProofError::Root) }
    }

    /// Returns whether the proof leads from `leaf` to `root`. Use it instead of [`Self::verify`] when the batch is not
    /// available.
    #[must_use]
    pub fn leads(&self, root: &Root, offset: Offset, leaf: Node) -> bool {
        let whole = SubtreeRange { leaves: 0..root.size, records: 0..root.node.records };
        if root.is_impossible() || offset.get() >= root.node.records {
            return false;
        }
        let climbed = self.compute_subtree_root(&whole, &self.steps, (offset, &|_| leaf));
        climbed.is_ok_and(|(node, _)| node == root.node)
    }

    /// Returns the frontier of all leaves before the leaf that contains `offset`. The peaks of that frontier are the
    /// left siblings on the proof's path, so a reader can extend the tree from that leaf without fetching other nodes.
    /// The result is trustworthy only if the proof passes [`Self::verify`]. Returns `None` if the steps or counts do
    /// not form a path in the tree of `root`.
    #[must_use]
    pub fn before(&self, root: &Root, offset: Offset) -> Option<Frontier> {
        let (mut size, mut index, mut start, mut peaks) = (root.size, 0, 0_u64, Vec::new());
        for step in &self.steps {
            if size < 2 {
                return None;
            }
            let left = split(size);
            let middle = start.checked_add(step.left_records)?;
            if offset.get() < middle {
                size = left;
            } else {
                peaks.push(Node { hash: step.sibling, records: step.left_records });
                (size, index, start) = (size - left, index + left, middle);
            }
        }
        if size != 1 {
            return None;
        }
        Frontier::from_peaks(index, peaks)
    }

    /// Uses the record counts to descend to the leaf, and computes the hashes on the way back up. Returns the root node
    /// of `part` and the position of the leaf.
    fn compute_subtree_root(
        &self,
        part: &SubtreeRange,
        steps: &[Step],
        wanted: (Offset, &dyn Fn(u64) -> Node),
    ) -> Result<(Node, LeafPosition), ProofError> {
        let size = part.leaves.end - part.leaves.start;
        let records = part.records.end - part.records.start;
        let Some((step, below)) = steps.split_first() else {
            if size != 1 {
                return Err(ProofError::Steps { found: self.steps.len() });
            }
            let offsets = Offset::new(part.records.start)..Offset::new(part.records.end);
            return Ok(((wanted.1)(records), LeafPosition { index: part.leaves.start, offsets }));
        };
        if size == 1 {
            return Err(ProofError::Steps { found: self.steps.len() });
        }
        let left_size = split(size);
        let right_records = records.checked_sub(step.left_records).ok_or(ProofError::Counts)?;
        // Every batch has at least one record.
        if step.left_records < left_size || right_records < size - left_size {
            return Err(ProofError::Counts);
        }
        let leaf_split = part.leaves.start + left_size;
        let record_split = part.records.start + step.left_records;
        if wanted.0.get() < record_split {
            let left = SubtreeRange {
                leaves: part.leaves.start..leaf_split,
                records: part.records.start..record_split,
            };
            let (node, place) = self.compute_subtree_root(&left, below, wanted)?;
            let right = Node { hash: step.sibling, records: right_records };
            Ok((join(node, right), place))
        } else {
            let right = SubtreeRange {
                leaves: leaf_split..part.leaves.end,
                records: record_split..part.records.end,
            };
            let (node, place) = self.compute_subtree_root(&right, below, wanted)?;
            let left = Node { hash: step.sibling, records: step.left_records };
            Ok((join(left, node), place))
        }
    }

    /// Encodes the proof for transmission: the number of steps, followed by the sibling hash and left record count of
    /// each step.
    ///
    /// # Panics
    /// Panics if the proof has more than `MERKLE_STEPS_MAX` steps.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.steps.len() <= MERKLE_STEPS_MAX, "{} steps", self.steps.len());
        let mut bytes = Vec::with_capacity(1 + self.steps.len() * STEP_BYTES);
        bytes.push(u8::try_from(self.steps.len()).expect("checked above"));
        for step in &self.steps {
            let Step { sibling, left_records } = *step;
            bytes.extend_from_slice(&Node { hash: sibling, records: left_records }.encode());
        }
        bytes
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, ProofError> {
        let nodes = decode_nodes(bytes)?;
        let step = |node: Node| Step { sibling: node.hash, left_records: node.records };
        Ok(Self { steps: nodes.into_iter().map(step).collect() })
    }
}

/// Decodes a node count followed by exactly that many nodes. Trailing bytes are an error.
pub(super) fn decode_nodes(bytes: &[u8]) -> Result<Vec<Node>, ProofError> {
    let (&count, rest) = bytes.split_first().ok_or(ProofError::Malformed)?;
    let count = usize::from(count);
    let (nodes, after) = rest.as_chunks::<STEP_BYTES>();
    if count > MERKLE_STEPS_MAX || nodes.len() != count || !after.is_empty() {
        return Err(ProofError::Malformed);
    }
    Ok(nodes.iter().map(Node::decode).collect())
}

const _: () = assert!(STEP_BYTES == HASH_BYTES + 8 && MERKLE_STEPS_MAX <= u8::MAX as usize);
