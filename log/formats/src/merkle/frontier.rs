//! The right edge of a Merkle tree. It has at most one node per level, and is all the state that appending needs.

use super::hash::{Node, Root, bag, join};
use super::numbering::cover;

/// The peaks of a tree: the roots of its maximal complete subtrees, largest first. Invariant: there is one peak for
/// each set bit in the size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontier {
    size: u64,
    peaks: Vec<Node>,
}

impl Frontier {
    /// Creates the frontier of an empty tree.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the frontier of a tree with `size` leaves from its peaks. Returns `None` if the number of peaks does not
    /// match the size.
    #[must_use]
    pub fn from_peaks(size: u64, peaks: Vec<Node>) -> Option<Self> {
        (peaks.len() == cover(0..size).len()).then_some(Self { size, peaks })
    }

    /// Appends a leaf, which costs two hashes on average. Pushes the leaf onto `completed`, followed by the inner nodes
    /// whose subtrees are now complete, in node number order.
    pub fn append(&mut self, leaf: Node, completed: &mut Vec<Node>) {
        let mut node = leaf;
        completed.push(node);
        let kept = self.peaks.len() - self.size.trailing_ones() as usize;
        for left in self.peaks.drain(kept..).rev() {
            node = join(left, node);
            completed.push(node);
        }
        self.peaks.push(node);
        self.size += 1;
        debug_assert_eq!(self.peaks.len(), self.size.count_ones() as usize);
    }

    /// Returns the number of leaves.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the total number of records in the tree, which is also the offset of the next record.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.peaks.iter().map(|peak| peak.records).sum()
    }

    /// Returns the peaks, largest subtree first.
    #[must_use]
    pub fn peaks(&self) -> &[Node] {
        &self.peaks
    }

    /// Computes the root.
    #[must_use]
    pub fn root(&self) -> Root {
        Root { size: self.size, node: bag(&self.peaks) }
    }
}
