//! A client's trust state for a partition: the pinned keys and the last accepted checkpoint, which can only move
//! forward.
//!
//! A checkpoint is accepted if it is signed by a pinned key, refers to the same partition, and is proven to extend the
//! last accepted tree. Its tree must not be smaller than that tree. Without pinned keys, the first key seen is pinned
//! (trust on first use). Trust on first use detects later changes, but not a server that was dishonest from the start.
//!
//! If a log's checkpoints are unsigned, each is still checked against the earlier ones, but a violation cannot be
//! proven to a third party.
//!
//! The trust state of a partition is one checkpoint, which can be saved in a file between runs.

use super::checkpoint::{Checkpoint, Stated};
use super::equivocation::Equivocation;
use super::key::PublicKey;
use crate::ids::{LogId, Offset, PartitionId};
use crate::merkle::{ConsistencyProof, ProofError, Root};

/// The partition that a checkpoint refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject {
    /// The cluster id.
    pub cluster: u64,
    /// The log id.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
}

impl Subject {
    /// Returns the subject of `checkpoint`.
    #[must_use]
    pub const fn of(checkpoint: &Checkpoint) -> Self {
        Self { cluster: checkpoint.cluster, log: checkpoint.log, partition: checkpoint.partition }
    }
}

/// The reason that a checkpoint was rejected. Every variant is a reason to stop and investigate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Distrust {
    /// The checkpoint refers to a different cluster, log or partition than was requested.
    #[error(
        "the checkpoint is for log {} partition {} of cluster {}, not for log {} partition {} of \
         cluster {}",
        .found.log,
        .found.partition,
        .found.cluster,
        .expected.log,
        .expected.partition,
        .expected.cluster
    )]
    Foreign {
        /// The requested subject.
        expected: Subject,
        /// The subject of the checkpoint.
        found: Subject,
    },
    /// The checkpoint is signed by a key that is not pinned.
    #[error(
        "the checkpoint is signed by {found} (fingerprint {}), which is not a key that is trusted \
         here",
        .found.fingerprint()
    )]
    Key {
        /// The key that signed the checkpoint.
        found: PublicKey,
    },
    /// The checkpoint is unsigned, but a key is pinned or an earlier checkpoint was signed.
    #[error(
        "the checkpoint is not signed, but a signature is required because a key is pinned or an \
         earlier checkpoint was signed"
    )]
    Unsigned,
    /// The checkpoint has fewer batches than an earlier checkpoint, so the log was rolled back.
    #[error(
        "the log was rolled back: an earlier checkpoint ended at offset {known}, but the newest \
         ends at offset {found}"
    )]
    Rollback {
        /// The end offset of the earlier checkpoint.
        known: Offset,
        /// The end offset of the new checkpoint.
        found: Offset,
        /// Both checkpoints as evidence for third parties, if they are signed.
        evidence: Option<Box<Equivocation>>,
    },
    /// The checkpoint has the same number of batches as an earlier checkpoint but a different root, so there are two
    /// histories.
    #[error("the history was forked: two checkpoints differ for the offsets below {end}")]
    Fork {
        /// The histories differ somewhere below this offset.
        end: Offset,
        /// Both checkpoints as evidence for third parties, if they are signed.
        evidence: Option<Box<Equivocation>>,
    },
    /// The tree of the checkpoint is not proven to extend the previously accepted tree.
    #[error(
        "the history was forked: the checkpoint that ends at offset {found} does not extend the \
         one that ended at {known} ({source})"
    )]
    Inconsistent {
        /// The end offset of the earlier checkpoint.
        known: Offset,
        /// The end offset of the new checkpoint.
        found: Offset,
        /// The reason that the consistency proof failed.
        source: ProofError,
    },
}

/// A consistency proof that is required before a checkpoint is accepted. It must show that the tree of `first` batches
/// is a prefix of the tree of `second` batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The number of batches in the accepted tree.
    pub first: u64,
    /// The number of batches in the new tree.
    pub second: u64,
}

/// The trust state of one partition.
#[derive(Clone, Debug)]
pub struct Trust {
    subject: Subject,
    /// The keys that may sign checkpoints. If no key was pinned, this is empty until the first key is seen.
    keys: Vec<PublicKey>,
    last: Option<Stated>,
}

impl Trust {
    /// Creates a state that trusts signatures by `keys`, or by the first key seen if `keys` is empty.
    #[must_use]
    pub const fn new(subject: Subject, keys: Vec<PublicKey>) -> Self {
        Self { subject, keys, last: None }
    }

    /// Resumes from a checkpoint that was accepted earlier, in this or a previous run of the process.
    ///
    /// # Errors
    /// Returns [`Distrust::Foreign`], [`Distrust::Key`] or [`Distrust::Unsigned`] if the checkpoint's subject or signer
    /// is not acceptable.
    pub fn resume(&mut self, last: impl Into<Stated>) -> Result<(), Distrust> {
        let last = last.into();
        self.check(&last)?;
        self.accept_checkpoint(last);
        Ok(())
    }

    /// Returns the last accepted checkpoint.
    #[must_use]
    pub const fn last(&self) -> Option<&Stated> {
        self.last.as_ref()
    }

    /// Returns the proof that is required to accept `new`, or `None` if `new` is the first checkpoint or has the same
    /// tree as the last.
    ///
    /// # Errors
    /// Fails if no proof can make the checkpoint acceptable.
    pub fn need(&self, new: impl Into<Stated>) -> Result<Option<Need>, Distrust> {
        let new = new.into();
        self.check(&new)?;
        let Some(last) = &self.last else { return Ok(None) };
        let (known, found) = (last.checkpoint(), new.checkpoint());
        if found.tree_size < known.tree_size || found.end_offset < known.end_offset {
            let evidence = evidence(last, &new);
            let (known, found) = (known.end_offset, found.end_offset);
            return Err(Distrust::Rollback { known, found, evidence });
        }
        if found.tree_size > known.tree_size {
            return Ok(Some(Need { first: known.tree_size, second: found.tree_size }));
        }
        if found.tree() == known.tree() {
            return Ok(None);
        }
        let evidence = evidence(last, &new);
        Err(Distrust::Fork { end: found.end_offset.max(known.end_offset), evidence })
    }

    /// Accepts `new`, after verifying `proof` if a proof is required.
    ///
    /// # Errors
    /// Returns the errors of [`Trust::need`], or [`Distrust::Inconsistent`] if the proof fails. The last accepted
    /// checkpoint is then unchanged.
    pub fn advance(
        &mut self,
        new: impl Into<Stated>,
        proof: &ConsistencyProof,
    ) -> Result<(), Distrust> {
        let new = new.into();
        if self.need(new)?.is_some()
            && let Some(last) = &self.last
        {
            let (known, found) = (last.checkpoint().end_offset, new.checkpoint().end_offset);
            let continued = proof.verify(&last.checkpoint().tree(), &new.checkpoint().tree());
            continued.map_err(|source| Distrust::Inconsistent { known, found, source })?;
        }
        self.accept_checkpoint(new);
        Ok(())
    }

    /// Accepts `new` without a proof. The caller must have read every batch of the tree and computed `root` from them.
    ///
    /// # Errors
    /// Returns the errors of [`Trust::need`], or [`Distrust::Inconsistent`] if the roots differ. The last accepted
    /// checkpoint is then unchanged.
    pub fn advance_by_reading(
        &mut self,
        new: impl Into<Stated>,
        root: &Root,
    ) -> Result<(), Distrust> {
        let new = new.into();
        self.need(new)?;
        let tree = new.checkpoint().tree();
        if tree != *root {
            let known = self.last.map_or(Offset::ZERO, |last| last.checkpoint().end_offset);
            let found = new.checkpoint().end_offset;
            return Err(Distrust::Inconsistent { known, found, source: ProofError::Root });
        }
        self.accept_checkpoint(new);
        Ok(())
    }

    /// Checks that `new` refers to this partition and, if any key is pinned, is signed by a pinned key.
    fn check(&self, new: &Stated) -> Result<(), Distrust> {
        let (expected, found) = (self.subject, Subject::of(new.checkpoint()));
        if expected != found {
            return Err(Distrust::Foreign { expected, found });
        }
        match new.signed() {
            _ if self.keys.is_empty() => Ok(()),
            None => Err(Distrust::Unsigned),
            Some(signed) if self.keys.contains(&signed.key()) => Ok(()),
            Some(signed) => Err(Distrust::Key { found: signed.key() }),
        }
    }

    fn accept_checkpoint(&mut self, new: Stated) {
        if let Some(signed) = new.signed()
            && self.keys.is_empty()
        {
            self.keys.push(signed.key());
        }
        self.last = Some(new);
    }
}

/// Returns both checkpoints as evidence if both are signed.
fn evidence(last: &Stated, new: &Stated) -> Option<Box<Equivocation>> {
    Some(Box::new(Equivocation::pair(*last.signed()?, *new.signed()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Timestamp};
    use crate::merkle::{Frontier, Hash, Node, bag, consistency_ranges, cover, leaf};
    use crate::proof::{NodeKey, SignedCheckpoint};

    const SUBJECT: Subject =
        Subject { cluster: 1, log: LogId::new(2), partition: PartitionId::new(3) };

    /// Builds a tree of `size` identical batches. If `odd` is set, the batch at that index has a different hash.
    fn tree(size: u64, odd: Option<u64>) -> (Frontier, Vec<Node>) {
        let (mut frontier, mut nodes) = (Frontier::new(), Vec::new());
        for number in 0..size {
            let mark = if odd == Some(number) { 255 } else { 1 };
            frontier.append(leaf(Hash::new([mark; 32]), 10), &mut nodes);
        }
        (frontier, nodes)
    }

    fn signed(frontier: &Frontier, time: i64, key: u8) -> SignedCheckpoint {
        let root = frontier.root();
        let checkpoint = Checkpoint {
            cluster: 1,
            log: LogId::new(2),
            partition: PartitionId::new(3),
            epoch: Epoch::ZERO,
            tree_size: root.size,
            end_offset: Offset::new(root.node.records),
            root: *root.node.hash.as_bytes(),
            time: Timestamp::new(time),
            previous: [0; 32],
        };
        checkpoint.sign(&NodeKey::from_seed(&[key; 32]))
    }

    fn proof(nodes: &[Node], first: u64, second: u64) -> ConsistencyProof {
        let node = |range| {
            let parts: Vec<Node> = cover(range)
                .into_iter()
                .map(|id| nodes[usize::try_from(id.number()).unwrap()])
                .collect();
            bag(&parts)
        };
        ConsistencyProof {
            nodes: consistency_ranges(first, second).into_iter().map(node).collect(),
        }
    }

    fn key(seed: u8) -> PublicKey {
        NodeKey::from_seed(&[seed; 32]).public()
    }

    #[test]
    fn a_log_that_grows_is_believed_step_by_step() {
        let mut trust = Trust::new(SUBJECT, vec![key(1)]);
        let mut known = 0;
        for size in [1, 2, 5, 5, 8, 13] {
            let (frontier, nodes) = tree(size, None);
            let new = signed(&frontier, 1, 1);
            let need = trust.need(new).unwrap();
            let expected =
                (known > 0 && known < size).then_some(Need { first: known, second: size });
            assert_eq!(need, expected);
            let proof = proof(&nodes, known, size);
            trust.advance(new, &proof).unwrap();
            assert_eq!(trust.last(), Some(&new.into()));
            known = size;
        }
    }

    #[test]
    fn rollback_fork_key_and_other_mismatches_have_distinct_errors() {
        let (frontier, nodes) = tree(8, None);
        let believed = signed(&frontier, 5, 1);
        let mut trust = Trust::new(SUBJECT, Vec::new());
        trust.advance(believed, &ConsistencyProof::default()).unwrap();

        let shorter = signed(&tree(7, None).0, 6, 1);
        let refused = trust.need(shorter).unwrap_err();
        assert!(
            matches!(&refused, Distrust::Rollback { known, found, evidence }
            if known.get() == 80 && found.get() == 70 && evidence.as_ref().unwrap().verify().is_ok()),
            "{refused}"
        );

        let other = signed(&tree(8, Some(3)).0, 6, 1);
        let refused = trust.need(other).unwrap_err();
        assert!(
            matches!(&refused, Distrust::Fork { end, evidence }
            if end.get() == 80 && evidence.as_ref().unwrap().verify().is_ok()),
            "{refused}"
        );

        // This longer tree has a different history, so its proof does not match the accepted root.
        let (longer, other_nodes) = tree(13, Some(3));
        let refused =
            trust.advance(signed(&longer, 6, 1), &proof(&other_nodes, 8, 13)).unwrap_err();
        assert!(matches!(refused, Distrust::Inconsistent { .. }), "{refused}");
        assert_eq!(trust.last(), Some(&believed.into()), "nothing was taken");

        let grown = tree(9, None);
        let refused = trust.need(signed(&grown.0, 6, 2)).unwrap_err();
        assert_eq!(refused, Distrust::Key { found: key(2) }, "the first key seen is the one");

        let mut foreign = *signed(&frontier, 6, 1).checkpoint();
        foreign.partition = PartitionId::new(4);
        let refused = trust.need(foreign.sign(&NodeKey::from_seed(&[1; 32]))).unwrap_err();
        assert!(matches!(refused, Distrust::Foreign { .. }), "{refused}");
        drop(nodes);
    }

    #[test]
    fn a_pinned_key_is_asked_for_from_the_first_checkpoint_on() {
        let mut trust = Trust::new(SUBJECT, vec![key(1), key(2)]);
        let first = signed(&tree(3, None).0, 1, 3);
        assert_eq!(trust.resume(first), Err(Distrust::Key { found: key(3) }));
        assert_eq!(
            trust.advance(first, &ConsistencyProof::default()),
            Err(Distrust::Key { found: key(3) })
        );
        trust.resume(signed(&tree(3, None).0, 1, 2)).unwrap();
    }
}
