//! Evidence that a node equivocated: two contradictory checkpoints of one partition, signed with the same key.
//!
//! Anyone who has the public key can verify the evidence, without the server or the party that found it.
//!
//! - A fork: the checkpoints have the same size but different trees.
//! - A rollback: the later checkpoint (by the signer's own clock) is smaller.
//! - A fork: the smaller tree's root differs from the root that the larger tree had at the same size. The evidence
//!   includes that past root, and a consistency proof from the past root to the larger tree.
//!
//! ```text
//! | magic 8 | first checkpoint 224 | second checkpoint 224 | has a past u32 | 0 u32 | [past root 40 | proof] |
//! ```

use super::checkpoint::{CHECKPOINT_BYTES, SignedCheckpoint};
use super::trust::Subject;
use crate::layout::u32_at;
use crate::merkle::{ConsistencyProof, NODE_BYTES, Node, Root};

const MAGIC: [u8; 8] = *b"PYEQV001";
const FIXED_BYTES: usize = 8 + 2 * CHECKPOINT_BYTES + 8;

/// The kind of misbehavior that the evidence proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misbehavior {
    /// Two conflicting histories were signed.
    Fork,
    /// The node signed a history that is shorter than one it had signed earlier.
    Rollback,
}

/// The error for evidence that is malformed or does not prove a contradiction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the evidence does not show two checkpoints that contradict each other")]
pub struct InvalidEvidence;

/// Two signed checkpoints that may contradict each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Equivocation {
    first: SignedCheckpoint,
    second: SignedCheckpoint,
    /// The root that the second tree had when it was as large as the first tree, and the consistency proof for that
    /// root.
    past: Option<(Node, ConsistencyProof)>,
}

impl Equivocation {
    /// Creates evidence from two checkpoints, in the order in which they were seen.
    #[must_use]
    pub const fn pair(first: SignedCheckpoint, second: SignedCheckpoint) -> Self {
        Self { first, second, past: None }
    }

    /// Creates evidence from two checkpoints of different sizes, and the root that the larger tree had when it was the
    /// size of the smaller tree.
    #[must_use]
    pub const fn with_past(
        first: SignedCheckpoint,
        second: SignedCheckpoint,
        past: (Node, ConsistencyProof),
    ) -> Self {
        Self { first, second, past: Some(past) }
    }

    /// Returns the two checkpoints.
    #[must_use]
    pub const fn checkpoints(&self) -> [&SignedCheckpoint; 2] {
        [&self.first, &self.second]
    }

    /// Verifies the evidence and returns the misbehavior that it proves.
    ///
    /// # Errors
    /// Fails if the checkpoints can both be true, or if they have different keys or partitions.
    pub fn verify(&self) -> Result<Misbehavior, InvalidEvidence> {
        let (first, second) = (self.first.checkpoint(), self.second.checkpoint());
        if self.first.key() != self.second.key() || Subject::of(first) != Subject::of(second) {
            return Err(InvalidEvidence);
        }
        if first.tree_size == second.tree_size {
            return if first.tree() == second.tree() {
                Err(InvalidEvidence)
            } else {
                Ok(Misbehavior::Fork)
            };
        }
        if let Some((past, proof)) = &self.past {
            let was = Root { size: first.tree_size, node: *past };
            let is_fork = *past != first.tree().node && proof.verify(&was, &second.tree()).is_ok();
            return if is_fork { Ok(Misbehavior::Fork) } else { Err(InvalidEvidence) };
        }
        let (larger, smaller) =
            if first.tree_size > second.tree_size { (first, second) } else { (second, first) };
        if smaller.time > larger.time || smaller.end_offset >= larger.end_offset {
            Ok(Misbehavior::Rollback)
        } else {
            Err(InvalidEvidence)
        }
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.first.encode());
        bytes.extend_from_slice(&self.second.encode());
        bytes.extend_from_slice(&u32::from(self.past.is_some()).to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        if let Some((node, proof)) = &self.past {
            bytes.extend_from_slice(&node.encode());
            bytes.extend_from_slice(&proof.encode());
        }
        bytes
    }

    /// Decodes the output of [`Equivocation::encode`] and verifies both signatures.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidEvidence> {
        if bytes.len() < FIXED_BYTES || bytes[..8] != MAGIC {
            return Err(InvalidEvidence);
        }
        let (fixed, rest) = bytes.split_at(FIXED_BYTES);
        let checkpoint = |at: usize| {
            SignedCheckpoint::decode(&fixed[at..at + CHECKPOINT_BYTES]).map_err(|_| InvalidEvidence)
        };
        let (first, second) = (checkpoint(8)?, checkpoint(8 + CHECKPOINT_BYTES)?);
        let at = FIXED_BYTES - 8;
        let past = match (u32_at(fixed, at), u32_at(fixed, at + 4), rest) {
            (0, 0, []) => None,
            (1, 0, rest) => {
                let (node, proof) =
                    rest.split_first_chunk::<NODE_BYTES>().ok_or(InvalidEvidence)?;
                let proof = ConsistencyProof::decode(proof).map_err(|_| InvalidEvidence)?;
                Some((Node::decode(node), proof))
            }
            _ => return Err(InvalidEvidence),
        };
        Ok(Self { first, second, past })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
    use crate::merkle::{Frontier, Hash, leaf};
    use crate::proof::{Checkpoint, NodeKey};

    /// Returns a checkpoint, signed at `time`, of a tree that has one single-record batch for each byte in `marks`.
    fn signed(marks: &[u8], time: i64) -> SignedCheckpoint {
        let mut frontier = Frontier::new();
        for mark in marks {
            frontier.append(leaf(Hash::new([*mark; 32]), 1), &mut Vec::new());
        }
        let checkpoint = Checkpoint {
            cluster: 1,
            log: LogId::new(2),
            partition: PartitionId::new(3),
            epoch: Epoch::ZERO,
            tree_size: marks.len() as u64,
            end_offset: Offset::new(marks.len() as u64),
            root: *frontier.root().node.hash.as_bytes(),
            time: Timestamp::new(time),
            previous: [0; 32],
        };
        checkpoint.sign(&NodeKey::from_seed(&[7; 32]))
    }

    fn node(mark: u8) -> Node {
        leaf(Hash::new([mark; 32]), 1)
    }

    #[test]
    fn two_checkpoints_that_can_both_be_true_are_no_evidence() {
        let (short, long) = (signed(&[1, 2], 10), signed(&[1, 2, 3], 20));
        assert_eq!(Equivocation::pair(short, long).verify(), Err(InvalidEvidence));
        assert_eq!(
            Equivocation::pair(long, short).verify(),
            Err(InvalidEvidence),
            "seen in another order"
        );
        let past =
            (crate::merkle::join(node(1), node(2)), ConsistencyProof { nodes: vec![node(3)] });
        assert_eq!(Equivocation::with_past(short, long, past).verify(), Err(InvalidEvidence));
    }

    #[test]
    fn what_contradicts_itself_is_evidence_and_no_mutation_of_it_is_other_evidence() {
        let fork = Equivocation::pair(signed(&[1, 2], 10), signed(&[1, 9], 20));
        assert_eq!(fork.verify(), Ok(Misbehavior::Fork));
        let rollback = Equivocation::pair(signed(&[1, 2, 3], 10), signed(&[1, 2], 20));
        assert_eq!(rollback.verify(), Ok(Misbehavior::Rollback));
        let past =
            (crate::merkle::join(node(1), node(9)), ConsistencyProof { nodes: vec![node(3)] });
        let hidden = Equivocation::with_past(signed(&[1, 2], 10), signed(&[1, 9, 3], 20), past);
        assert_eq!(hidden.verify(), Ok(Misbehavior::Fork));
        let mut dice = fastrand::Rng::with_seed(4);
        for evidence in [fork, rollback, hidden] {
            let bytes = evidence.encode();
            assert_eq!(Equivocation::decode(&bytes), Ok(evidence));
            for _ in 0..3_000 {
                let mut other = bytes.clone();
                let at = dice.usize(..other.len());
                other[at] ^= 1 << dice.u8(..8);
                let found = Equivocation::decode(&other).and_then(|evidence| evidence.verify());
                assert_eq!(found, Err(InvalidEvidence), "byte {at}");
            }
        }
    }
}
