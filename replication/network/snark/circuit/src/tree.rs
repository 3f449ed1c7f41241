//! The Merkle tree over the identities of a group.

use std::iter::successors;

use crate::Element;

/// Each level adds 242 constraints to the circuit.
pub(crate) const DEPTH: usize = 16;

/// The number of leaves. A sender hashes all members before each proof, so a larger group would be slow to use.
pub const MEMBERS_MAX: usize = 1 << DEPTH;

/// A tree of fixed depth whose unused leaves are zero.
#[derive(Clone, Debug)]
pub struct MemberTree {
    /// The stored nodes of each level, from the leaves to the root.
    levels: [Vec<Element>; DEPTH + 1],
    /// The root of an unused subtree at each level.
    unused: Vec<Element>,
}

impl Default for MemberTree {
    fn default() -> Self {
        let unused = successors(Some(Element::ZERO), |it| Some(it.hash(*it))).take(DEPTH + 1);
        Self { levels: Default::default(), unused: unused.collect() }
    }
}

impl MemberTree {
    /// Replaces the leaves at the given positions, and hashes each affected node once.
    ///
    /// # Panics
    /// Panics if a position is not below [`MEMBERS_MAX`].
    pub fn set(&mut self, mut nodes: Vec<(usize, Element)>) {
        nodes.sort_by_key(|(position, _)| *position);
        for level in 0..=DEPTH {
            for &(position, node) in &nodes {
                assert!(position < MEMBERS_MAX, "position {position}");
                let stored = &mut self.levels[level];
                stored.resize(stored.len().max(position + 1), self.unused[level]);
                stored[position] = node;
            }
            nodes.dedup_by_key(|(position, _)| *position / 2);
            for (position, node) in &mut nodes {
                *node = self.node(level, *position & !1).hash(self.node(level, *position | 1));
                *position /= 2;
            }
        }
    }

    /// Returns the leaves up to the last one that was ever set.
    #[must_use]
    pub fn leaves(&self) -> &[Element] {
        &self.levels[0]
    }

    /// Returns the root.
    #[must_use]
    pub fn root(&self) -> Element {
        self.node(DEPTH, 0)
    }

    /// Returns the siblings on the path from a leaf to the root.
    #[must_use]
    pub fn siblings(&self, position: usize) -> [Element; DEPTH] {
        std::array::from_fn(|level| self.node(level, (position >> level) ^ 1))
    }

    fn node(&self, level: usize, position: usize) -> Element {
        self.levels[level].get(position).copied().unwrap_or(self.unused[level])
    }
}
