//! Rebuilds a Merkle tree from its nodes in node number order, and verifies each node against the earlier nodes.
//!
//! A caller that has stored or received the nodes can verify that they form a tree, and compute its root. This costs
//! two hashes per leaf. The caller must still compare the root with a signed checkpoint, and the leaves with the
//! batches.

use std::collections::VecDeque;
use std::ops::Range;

use super::{Frontier, Node, ProofError, nodes_before};
use crate::ids::Offset;

/// A tree that is being rebuilt from its nodes. Invariant: `expected` holds the inner nodes that were computed from the
/// last leaf and that the caller has not supplied yet.
#[derive(Clone, Debug, Default)]
pub struct TreeRebuilder {
    frontier: Frontier,
    expected: VecDeque<Node>,
    /// A reusable buffer for the nodes that a leaf completes.
    completed: Vec<Node>,
}

/// A leaf that `TreeRebuilder` has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebuiltLeaf {
    /// The offsets of the leaf's batch.
    pub offsets: Range<Offset>,
    /// The leaf node.
    pub node: Node,
}

impl TreeRebuilder {
    /// Resumes rebuilding from an existing tree, whose right edge is `frontier`.
    #[must_use]
    pub fn behind(frontier: Frontier) -> Self {
        Self { frontier, ..Self::default() }
    }

    /// Returns the number of the next node to supply.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        nodes_before(self.frontier.size()) - self.expected.len() as u64
    }

    /// Adds the next node. If the node is a leaf, returns it with its offsets.
    ///
    /// # Errors
    /// Fails if an inner node is not the parent of the earlier nodes, or if a leaf's record count is zero or overflows
    /// the offsets. No more nodes may be added after an error.
    pub fn take(&mut self, node: Node) -> Result<Option<RebuiltLeaf>, ProofError> {
        if let Some(expected) = self.expected.pop_front() {
            return if expected == node { Ok(None) } else { Err(ProofError::Root) };
        }
        let first = self.frontier.records();
        let next = first.checked_add(node.records).ok_or(ProofError::Counts)?;
        if node.records == 0 {
            return Err(ProofError::Counts);
        }
        self.completed.clear();
        self.frontier.append(node, &mut self.completed);
        self.expected.extend(&self.completed[1..]);
        Ok(Some(RebuiltLeaf { offsets: Offset::new(first)..Offset::new(next), node }))
    }

    /// Returns the right edge of the rebuilt tree.
    ///
    /// # Errors
    /// Fails if the input ended early, before all inner nodes that follow the last leaf were supplied.
    pub fn finish(self) -> Result<Frontier, ProofError> {
        if self.expected.is_empty() { Ok(self.frontier) } else { Err(ProofError::Size) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merkle::{Hash, leaf};

    /// Returns the frontier and nodes of a tree with `size` batches.
    fn tree(size: u8) -> (Frontier, Vec<Node>) {
        let (mut frontier, mut nodes) = (Frontier::new(), Vec::new());
        for number in 0..size {
            frontier.append(leaf(Hash::new([number; 32]), u64::from(number) + 1), &mut nodes);
        }
        (frontier, nodes)
    }

    fn regrown(mut growth: TreeRebuilder, nodes: &[Node]) -> Result<Frontier, ProofError> {
        for node in nodes {
            growth.take(*node)?;
        }
        growth.finish()
    }

    #[test]
    fn every_tree_grows_again_from_its_nodes_and_from_any_tree_before_it() {
        let (_, all) = tree(40);
        for size in 0..=40 {
            let (frontier, nodes) = tree(size);
            assert_eq!(regrown(TreeRebuilder::default(), &nodes), Ok(frontier.clone()));
            let growth = TreeRebuilder::behind(frontier);
            assert_eq!(growth.next_number(), nodes.len() as u64);
            assert_eq!(regrown(growth, &all[nodes.len()..]), Ok(tree(40).0));
        }
    }

    #[test]
    fn leaves_come_with_their_offsets() {
        let mut growth = TreeRebuilder::default();
        let leaves = tree(5).1.into_iter().filter_map(|node| growth.take(node).unwrap());
        let offsets: Vec<_> =
            leaves.map(|leaf| leaf.offsets.start.get()..leaf.offsets.end.get()).collect();
        assert_eq!(offsets, [0..1, 1..3, 3..6, 6..10, 10..15]);
    }

    #[test]
    fn nodes_of_which_one_is_changed_missing_or_too_many_lead_nowhere_or_to_another_root() {
        let (frontier, nodes) = tree(13);
        for at in 0..nodes.len() {
            let mut changed = nodes.clone();
            changed[at].records += 1;
            let mut missing = nodes.clone();
            missing.remove(at);
            let mut doubled = nodes.clone();
            doubled.insert(at, nodes[at]);
            for nodes in [changed, missing, doubled] {
                let grown = regrown(TreeRebuilder::default(), &nodes);
                assert_ne!(grown.map(|grown| grown.root()), Ok(frontier.root()), "node {at}");
            }
        }
        let vast = Node { hash: Hash::new([1; 32]), records: u64::MAX };
        let mut growth = TreeRebuilder::default();
        growth.take(nodes[0]).unwrap();
        assert_eq!(growth.take(vast), Err(ProofError::Counts));
    }
}
