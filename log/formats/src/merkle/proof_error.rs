//! Errors of Merkle proof verification.

use std::fmt;

use crate::ids::Offset;

/// The reason that a Merkle proof was rejected. Every variant means that the claim is not proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProofError {
    /// The encoded proof is too short or too long, or declares more steps than any tree can have.
    Malformed,
    /// The tree has no record at the requested offset.
    Beyond {
        /// The requested offset.
        offset: Offset,
        /// The offset after the last record of the tree.
        end: Offset,
    },
    /// The number of steps does not match the length of the path in a tree of that size.
    Steps {
        /// The number of steps in the proof.
        found: usize,
    },
    /// The record counts are impossible for a tree of that size.
    Counts,
    /// The first tree is larger than the second, or a tree size is impossible.
    Size,
    /// The root computed from the proof differs from the expected root.
    Root,
}

impl fmt::Display for ProofError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed => {
                formatter.write_str("the length of the proof does not match its number of steps")
            }
            Self::Beyond { offset, end } => {
                write!(
                    formatter,
                    "offset {offset} is not in the tree, which ends before offset {end}"
                )
            }
            Self::Steps { found } => {
                write!(
                    formatter,
                    "the proof has {found} steps, which does not match a tree of that size"
                )
            }
            Self::Counts => formatter
                .write_str("the record counts in the proof are impossible for a tree of that size"),
            Self::Size => formatter.write_str(
                "the first tree is larger than the second, or a tree size is impossible",
            ),
            Self::Root => formatter
                .write_str("the root computed from the proof does not match the expected root"),
        }
    }
}

impl std::error::Error for ProofError {}
