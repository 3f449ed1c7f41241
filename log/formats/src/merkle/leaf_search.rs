//! Finds the batch that contains an offset in a Merkle tree, and builds its inclusion proof. The search does no I/O: it
//! lists the nodes that it needs next, and the caller supplies them.

use super::ProofError;
use super::hash::{Node, bag};
use super::inclusion::{InclusionProof, LeafPosition, Step};
use super::numbering::{NodeId, cover};
use crate::ids::Offset;

/// A search in progress from the root to a leaf. Invariant: `offset` is at least `first`. Unless the tree ends before
/// `offset`, the subtree of one of the `next_nodes` nodes contains `offset`.
#[derive(Clone, Debug)]
pub struct LeafSearch {
    offset: Offset,
    /// The nodes to read next, from left to right. Empty once the leaf is found.
    next_nodes: Vec<NodeId>,
    /// The offset of the first record in the subtrees of the wanted nodes.
    first: u64,
    steps: Vec<Step>,
    found: Option<FoundLeaf>,
}

#[derive(Clone, Copy, Debug)]
struct FoundLeaf {
    index: u64,
    leaf: Node,
}

/// A batch that was found in a tree, with its inclusion proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocatedBatch {
    /// The leaf index and offsets of the batch.
    pub place: LeafPosition,
    /// The leaf of the batch.
    pub leaf: Node,
    /// The proof that the batch is in the tree.
    pub proof: InclusionProof,
}

impl LeafSearch {
    /// Starts a search for `offset` in the tree of the first `size` leaves.
    ///
    /// # Errors
    /// Fails if the tree is empty.
    pub fn new(size: u64, offset: Offset) -> Result<Self, ProofError> {
        let next_nodes = cover(0..size);
        if next_nodes.is_empty() {
            return Err(ProofError::Beyond { offset, end: Offset::ZERO });
        }
        Ok(Self { offset, next_nodes, first: 0, steps: Vec::new(), found: None })
    }

    /// Returns the nodes that the caller must supply next: first the peaks of the tree, and then the two children of
    /// one node at each step.
    #[must_use]
    pub fn wanted(&self) -> &[NodeId] {
        &self.next_nodes
    }

    /// Continues the search with the wanted nodes, which must be in the requested order.
    ///
    /// # Errors
    /// Fails if the offset is beyond the end of the tree.
    ///
    /// # Panics
    /// Panics if the number of nodes differs from the number of wanted nodes.
    pub fn take(&mut self, nodes: &[Node]) -> Result<(), ProofError> {
        let ids = std::mem::take(&mut self.next_nodes);
        assert_eq!(ids.len(), nodes.len(), "the caller must supply every wanted node");
        let last = nodes.len() - 1;
        for (at, (id, node)) in ids.into_iter().zip(nodes).enumerate() {
            let is_below = self.offset.get() - self.first < node.records;
            if is_below {
                if at < last {
                    // The path goes left, so all remaining nodes together form the sibling.
                    let sibling = bag(&nodes[at + 1..]).hash;
                    self.steps.push(Step { sibling, left_records: node.records });
                }
                self.enter(id, *node);
                return Ok(());
            }
            self.first += node.records;
            self.steps.push(Step { sibling: node.hash, left_records: node.records });
        }
        let end = Offset::new(self.first);
        Err(ProofError::Beyond { offset: self.offset, end })
    }

    fn enter(&mut self, id: NodeId, node: Node) {
        if id.height == 0 {
            self.found = Some(FoundLeaf { index: id.index, leaf: node });
        } else {
            self.next_nodes.extend(id.children());
        }
    }

    /// Returns the batch that was found, or `None` if the search still needs nodes.
    #[must_use]
    pub fn finish(self) -> Option<LocatedBatch> {
        let FoundLeaf { index, leaf } = self.found?;
        let offsets = Offset::new(self.first)..Offset::new(self.first + leaf.records);
        let proof = InclusionProof { steps: self.steps };
        Some(LocatedBatch { place: LeafPosition { index, offsets }, leaf, proof })
    }
}
