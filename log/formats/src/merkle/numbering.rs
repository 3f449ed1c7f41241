//! Node numbering. Complete subtrees are numbered in post-order, so appending never moves an existing node.
//!
//! ```text
//!          6              14
//!       /     \         /     \
//!      2       5      10      13
//!     / \     / \     / \     / \
//!    0   1   3   4   7   8  11  12  15      leaf i is node 2 i - (ones in i)
//! ```

use std::ops::Range;

/// Identifies a complete subtree of `2^height` leaves by its `index` among the subtrees of that height.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NodeId {
    /// The number of levels above the leaves.
    pub height: u32,
    /// The number of subtrees of the same height to the left of this subtree.
    pub index: u64,
}

impl NodeId {
    /// Returns the id of the leaf for batch number `index`.
    #[must_use]
    pub const fn leaf(index: u64) -> Self {
        Self { height: 0, index }
    }

    /// Returns the range of leaves in the subtree.
    #[must_use]
    pub const fn leaves(self) -> Range<u64> {
        self.index << self.height..(self.index + 1) << self.height
    }

    /// Returns the post-order number of the node, which is the number of nodes completed before it.
    #[must_use]
    pub const fn number(self) -> u64 {
        // In post-order, the node comes `height` positions after its last leaf.
        nodes_before(self.leaves().end - 1) + self.height as u64
    }

    /// Returns the left and right child.
    ///
    /// # Panics
    /// Panics if the node is a leaf.
    #[must_use]
    pub const fn children(self) -> [Self; 2] {
        assert!(self.height > 0, "a leaf has no children");
        let height = self.height - 1;
        [Self { height, index: 2 * self.index }, Self { height, index: 2 * self.index + 1 }]
    }
}

/// Returns the number of complete nodes in a tree with `leaves` leaves. This is also the node number of the leaf at
/// index `leaves`.
#[must_use]
pub const fn nodes_before(leaves: u64) -> u64 {
    2 * leaves - leaves.count_ones() as u64
}

/// Returns the fewest complete subtrees that cover a range of leaves, from left to right. For `0..size`, these are the
/// peaks of the tree.
#[must_use]
pub fn cover(leaves: Range<u64>) -> Vec<NodeId> {
    let Range { mut start, end } = leaves;
    let mut nodes = Vec::new();
    while start < end {
        let height = start.trailing_zeros().min((end - start).ilog2());
        nodes.push(NodeId { height, index: start >> height });
        start += 1 << height;
    }
    nodes
}

/// Returns the number of leaves in the left subtree of a tree with `size` leaves: the largest power of two below
/// `size`.
///
/// # Panics
/// Panics if `size` is less than two.
pub(super) const fn split(size: u64) -> u64 {
    assert!(size > 1, "a tree with fewer than two leaves cannot be split");
    1 << (size - 1).ilog2()
}
