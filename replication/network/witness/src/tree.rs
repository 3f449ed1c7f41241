//! The SHA-256 Merkle tree of RFC 9162, section 2.1, which C2SP witnesses expect.

use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_formats::merkle::consistency_ranges;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// A SHA-256 hash. Its text form is base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Hash(pub(crate) [u8; 32]);

/// The size and the root hash of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TreeHead {
    pub(crate) size: u64,
    pub(crate) root: Hash,
}

/// The roots of a tree's maximal complete subtrees, largest first. They suffice to extend the tree.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Frontier {
    size: u64,
    peaks: Vec<Hash>,
}

/// A tree that can prove consistency with any of its earlier sizes. It takes 64 bytes for each leaf.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    /// `levels[h][i]` is the root of the complete subtree number `i` with `2^h` leaves.
    levels: Vec<Vec<Hash>>,
}

impl Hash {
    pub(crate) fn of(parts: &[&[u8]]) -> Self {
        let mut context = Context::new(&SHA256);
        for part in parts {
            context.update(part);
        }
        Self(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    pub(crate) fn of_leaf(leaf: &[u8]) -> Self {
        Self::of(&[&[0], leaf])
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(Self(BASE64_STANDARD.decode(text).ok()?.try_into().ok()?))
    }

    fn join(self, right: Self) -> Self {
        Self::of(&[&[1], &self.0, &right.0])
    }
}

impl From<Hash> for String {
    fn from(hash: Hash) -> Self {
        BASE64_STANDARD.encode(hash.0)
    }
}

impl TryFrom<String> for Hash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("expected a SHA-256 hash in base64")
    }
}

impl TreeHead {
    pub(crate) fn empty() -> Self {
        Frontier::default().head()
    }

    /// Returns whether `proof` shows that this tree is a prefix of `newer`.
    pub(crate) fn is_prefix_of(&self, newer: &Self, proof: &[Hash]) -> bool {
        let ranges = consistency_ranges(self.size, newer.size);
        if self.size > newer.size || ranges.len() != proof.len() {
            return false;
        }
        if self.size == 0 || self.size == newer.size {
            return self == newer || newer.size > self.size;
        }
        // The proof omits its first node if that node is the root of this tree.
        let mut nodes = proof.iter().copied().zip(ranges);
        let first =
            if self.size.is_power_of_two() { Some(self.root) } else { nodes.next().map(|it| it.0) };
        let Some(first) = first else { return false };
        let roots = nodes.fold((first, first), |(old, new), (node, range)| {
            if range.start < self.size {
                (node.join(old), node.join(new))
            } else {
                (old, new.join(node))
            }
        });
        roots == (self.root, newer.root)
    }
}

impl Frontier {
    pub(crate) fn push(&mut self, leaf: Hash) {
        let kept = self.peaks.len() - self.size.trailing_ones() as usize;
        let peak = self.peaks.drain(kept..).rev().fold(leaf, |right, left| left.join(right));
        self.peaks.push(peak);
        self.size += 1;
    }

    pub(crate) fn head(&self) -> TreeHead {
        let root = self.peaks.iter().rev().copied().reduce(|right, left| left.join(right));
        TreeHead { size: self.size, root: root.unwrap_or_else(|| Hash::of(&[])) }
    }

    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns whether a deserialized frontier can be extended.
    pub(crate) const fn is_valid(&self) -> bool {
        self.peaks.len() == self.size.count_ones() as usize
    }
}

impl Tree {
    pub(crate) fn push(&mut self, leaf: Hash) {
        let mut node = leaf;
        for level in &mut self.levels {
            level.push(node);
            match level.as_chunks() {
                ([.., [left, right]], []) => node = left.join(*right),
                _ => return,
            }
        }
        self.levels.push(vec![node]);
    }

    /// Returns the proof that the tree extends its own first `old_size` leaves.
    pub(crate) fn prove(&self, old_size: u64) -> Vec<Hash> {
        let size = self.levels.first().map_or(0, Vec::len) as u64;
        consistency_ranges(old_size, size).into_iter().map(|leaves| self.node(leaves)).collect()
    }

    fn node(&self, leaves: Range<u64>) -> Hash {
        let height = (leaves.end - leaves.start).ilog2();
        let index = usize::try_from(leaves.start >> height).expect("the node is in memory");
        let (left, middle) = (self.levels[height as usize][index], leaves.start + (1 << height));
        if middle == leaves.end { left } else { left.join(self.node(middle..leaves.end)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_true_consistency_proof_is_accepted() {
        let (mut tree, mut frontier, mut heads) =
            (Tree::default(), Frontier::default(), vec![TreeHead::empty()]);
        let wrong = Hash([7; 32]);
        for leaf in (0..40).map(|number| Hash::of_leaf(&[number])) {
            tree.push(leaf);
            frontier.push(leaf);
            let new = frontier.head();
            heads.push(new);
            for old in &heads {
                let proof = tree.prove(old.size);
                assert!(old.is_prefix_of(&new, &proof), "{} to {}", old.size, new.size);
                assert!(!old.is_prefix_of(&new, &[&proof[..], &[wrong]].concat()));
                assert_eq!(new.is_prefix_of(old, &[]), *old == new);
                if old.size > 0 {
                    assert!(!old.is_prefix_of(&TreeHead { root: wrong, ..new }, &proof));
                    assert!(!TreeHead { root: wrong, ..*old }.is_prefix_of(&new, &proof));
                }
                for index in 0..proof.len() {
                    let mut mutated = proof.clone();
                    mutated[index] = wrong;
                    assert!(!old.is_prefix_of(&new, &mutated));
                }
            }
        }
    }
}
