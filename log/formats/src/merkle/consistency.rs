//! Consistency proofs, which show that one tree is a prefix of another: nothing was altered, removed or moved between
//! two roots.

use std::ops::Range;

use super::hash::{Node, Root, join};
use super::inclusion::decode_nodes;
use super::numbering::split;
use super::{ProofError, STEP_BYTES};
use crate::limits::MERKLE_STEPS_MAX;

/// A consistency proof: the nodes from which both roots are computed, in the order of RFC 9162.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsistencyProof {
    /// The nodes, deepest first.
    pub nodes: Vec<Node>,
}

/// Returns the leaf ranges of a consistency proof, in proof order. Each range gives one node of the proof:
/// [`cover`](super::cover) splits the range into complete subtrees, and [`bag`](super::bag) joins them. The result is
/// empty if `first` is zero or is not less than `second`.
#[must_use]
pub fn consistency_ranges(first: u64, second: u64) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    if first == 0 || first >= second {
        return ranges;
    }
    let (mut start, mut end, mut is_whole) = (0, second, true);
    // The ranges are collected from the root down, and then reversed.
    while end > first {
        let middle = start + split(end - start);
        if first <= middle {
            ranges.push(middle..end);
            end = middle;
        } else {
            ranges.push(start..middle);
            (start, is_whole) = (middle, false);
        }
    }
    if !is_whole {
        ranges.push(start..end);
    }
    ranges.reverse();
    ranges
}

impl ConsistencyProof {
    /// Verifies that the tree of `first` is a prefix of the tree of `second`.
    ///
    /// The empty tree is a prefix of every tree.
    ///
    /// # Errors
    /// Fails if the proof does not show that `first` is a prefix of `second`. If two trees of the same size have
    /// different roots, that alone proves that the history was forked.
    pub fn verify(&self, first: &Root, second: &Root) -> Result<(), ProofError> {
        if first.size > second.size || first.is_impossible() || second.is_impossible() {
            return Err(ProofError::Size);
        }
        if first.size == 0 {
            let is_empty = first.node == Node::empty() && self.nodes.is_empty();
            return if is_empty { Ok(()) } else { Err(ProofError::Root) };
        }
        let (old, new) = self.rebuild(first, second)?;
        if old == first.node && new == second.node { Ok(()) } else { Err(ProofError::Root) }
    }

    /// Computes the old and new roots from the nodes of the proof.
    fn rebuild(&self, first: &Root, second: &Root) -> Result<(Node, Node), ProofError> {
        let ranges = consistency_ranges(first.size, second.size);
        if ranges.len() != self.nodes.len() {
            return Err(self.step_count_error());
        }
        let mut pairs = self.nodes.iter().copied().zip(ranges);
        // Start with a subtree that both trees share. That is the whole first tree if it is a subtree of the second
        // tree, and otherwise the last complete subtree of the first tree.
        let is_whole = first.size == second.size || first.size.is_power_of_two();
        let below = if is_whole { Some((first.node, 0..first.size)) } else { pairs.next() };
        let (node, mut part) = below.ok_or_else(|| self.step_count_error())?;
        let (mut old, mut new) = (node, node);
        for (node, range) in pairs {
            if range.start == part.end {
                new = join(new, node);
                part.end = range.end;
            } else {
                assert_eq!(range.end, part.start, "the ranges must be adjacent");
                (old, new) = (join(node, old), join(node, new));
                part.start = range.start;
            }
        }
        assert_eq!(part, 0..second.size, "the ranges must cover the second tree");
        Ok((old, new))
    }

    fn step_count_error(&self) -> ProofError {
        ProofError::Steps { found: self.nodes.len() }
    }

    /// Encodes the proof for transmission: the number of nodes, followed by the nodes.
    ///
    /// # Panics
    /// Panics if the proof has more than `MERKLE_STEPS_MAX` nodes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.nodes.len() <= MERKLE_STEPS_MAX, "{} nodes", self.nodes.len());
        let mut bytes = Vec::with_capacity(1 + self.nodes.len() * STEP_BYTES);
        bytes.push(u8::try_from(self.nodes.len()).expect("checked above"));
        for node in &self.nodes {
            bytes.extend_from_slice(&node.encode());
        }
        bytes
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, ProofError> {
        Ok(Self { nodes: decode_nodes(bytes)? })
    }
}
