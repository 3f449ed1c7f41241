//! Errors of Merkle proof verification.

use crate::ids::Offset;

/// The reason that a Merkle proof was rejected. Every variant means that the claim is not proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofError {
    /// The encoded proof is too short or too long, or declares more steps than any tree can have.
    #[error("the length of the proof does not match its number of steps")]
    Malformed,
    /// The tree has no record at the requested offset.
    #[error("offset {offset} is not in the tree, which ends before offset {end}")]
    Beyond {
        /// The requested offset.
        offset: Offset,
        /// The offset after the last record of the tree.
        end: Offset,
    },
    /// The number of steps does not match the length of the path in a tree of that size.
    #[error("the proof has {found} steps, which does not match a tree of that size")]
    Steps {
        /// The number of steps in the proof.
        found: usize,
    },
    /// The record counts are impossible for a tree of that size.
    #[error("the record counts in the proof are impossible for a tree of that size")]
    Counts,
    /// The first tree is larger than the second, or a tree size is impossible.
    #[error("the first tree is larger than the second, or a tree size is impossible")]
    Size,
    /// The root computed from the proof differs from the expected root.
    #[error("the root computed from the proof does not match the expected root")]
    Root,
}
