//! The state machine that verifies one partition. It checks that fetched batches are in the Merkle tree of the server's
//! checkpoint, and that each new checkpoint extends the previous one. It does no I/O: it returns the requests to send
//! and consumes the responses.
//!
//! *Every*: the verifier keeps the peaks (roots of the complete subtrees) of the Merkle tree over all batches before
//! the read position. The initial peaks are the left siblings in the first inclusion proof. The verifier then hashes
//! each arriving batch and appends the hash to that tree. The server only has to supply a consistency proof that the
//! resulting tree is a prefix of the checkpoint's tree. One such proof covers a whole *window* of batches, so a
//! response with a thousand batches costs one request. No data from the server is trusted. Batches are withheld until a
//! checkpoint covers them.
//!
//! *Sampled*: one in N batches is checked with an inclusion proof after it has been returned. A secret determines which
//! batches are sampled.
//!
//! In both modes, the offsets of the batches must be contiguous. The log must also reach at least the end offset of the
//! checkpoint that was trusted when the fetch was sent.
//!
//! Rejected alternative: reading the window's leaves with `ReadTree` and comparing them one by one. That saves no work,
//! because the root would still have to be computed from those leaves, and the hashes of the received batches serve
//! equally well. Leaves are requested only after a mismatch, to identify the affected batch.

mod unverified;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use pyralog_formats::ids::{Offset, Timestamp};
use pyralog_formats::merkle::{
    ConsistencyProof, Frontier, Hash, InclusionProof, Node, ProofError, Root, join, leaf,
};
use pyralog_formats::proof::audit::Change;
use pyralog_formats::proof::{Distrust, Need, Stated, Trust};

use crate::limits::SAMPLES_DUE_MAX;
pub(crate) use unverified::Failure;
pub use unverified::Unverified;

/// The offsets and hash of a received batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    /// The offsets of the batch, according to its header.
    pub(crate) offsets: Range<Offset>,
    /// The hash of the batch's header and body.
    pub(crate) hash: Hash,
}

impl Received {
    /// Returns the leaf that represents this batch in the Merkle tree.
    fn leaf(&self) -> Node {
        leaf(self.hash, self.offsets.end.since(self.offsets.start))
    }
}

/// The batches of one fetch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The requested offset, if the fetch position was an offset.
    pub(crate) asked: Option<Offset>,
    /// The offset at which reading continues, if it is known.
    pub(crate) next: Option<Offset>,
    /// The offset at which reading stops. Batches that start at or after it need not be verified.
    pub(crate) end: Option<Offset>,
    /// The high watermark that the server reported.
    pub(crate) high: Offset,
    /// The batches, in the order in which they arrived.
    pub(crate) batches: Vec<Received>,
}

/// A request that the verifier needs to send to the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    /// Request the newest checkpoint.
    Checkpoint,
    /// Request an inclusion proof for the batch that contains `offset`, in the tree of `size` batches.
    Record {
        /// An offset within the batch.
        offset: Offset,
        /// The number of batches in the tree.
        size: u64,
    },
    /// Request a consistency proof that the tree of `first` batches is a prefix of the tree of `second` batches.
    Consistency {
        /// The number of batches in the smaller tree.
        first: u64,
        /// The number of batches in the larger tree.
        second: u64,
    },
    /// Request a range of leaves, to diagnose a mismatch.
    Leaves(Range<u64>),
}

/// The server's raw response to an `Ask`, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// The encoded checkpoint, which is empty if there is none. If the tree has stopped growing, the second field gives
    /// the reason.
    Checkpoint(Vec<u8>, Option<String>),
    /// The requested proof, still encoded.
    Proof(Vec<u8>),
    /// The requested leaves.
    Leaves(Vec<Node>),
    /// The server rejected the request permanently, with this message.
    Refused(String),
}

/// The next action of the verifier's caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send this request, and pass the response to `Verifier::told`.
    Ask(Ask),
    /// No checkpoint covers the pending batches yet. Wait briefly, then call [`Verifier::again`].
    Wait,
    /// No batches are pending.
    Done,
}

/// The selection of batches to verify.
#[derive(Clone, Debug)]
pub(crate) enum Choice {
    /// Verify every batch before it is returned.
    Every,
    /// Verify a sample of the batches.
    Sampled {
        /// The sampling rate: one in this many batches. It must be at least 1.
        one_of: u32,
        /// A random secret that selects the sampled batches. The server does not know the secret, so it cannot
        /// predict which batches are verified.
        secret: Hash,
    },
}

impl Choice {
    fn takes(&self, batch: &Received) -> bool {
        match self {
            Self::Every => true,
            Self::Sampled { one_of, secret } => {
                let secret = Node { hash: *secret, records: 0 };
                let drawn = join(secret, batch.leaf()).hash;
                let word = drawn.as_bytes().first_chunk().expect("a hash has 32 bytes");
                u64::from_le_bytes(*word) <= u64::MAX / u64::from((*one_of).max(1))
            }
        }
    }
}

/// A window of batches that did not match the checkpoint. Its leaves show whether the records or the proof are at
/// fault.
#[derive(Clone, Debug)]
struct MismatchedWindow {
    before: Frontier,
    count: u64,
    proof: MismatchProof,
    error: ProofError,
}

/// The proof that links the leaves of a mismatched window to the checkpoint.
#[derive(Clone, Debug)]
enum MismatchProof {
    /// An inclusion proof for the first leaf.
    Inclusion(InclusionProof, Offset),
    /// A consistency proof that covers all leaves of the window. The proof is empty if the window ends at the end of
    /// the tree.
    Consistency(ConsistencyProof),
}

/// The verification state machine of one partition. Invariant with `Choice::Every`: all batches before the first
/// pending batch are verified.
#[derive(Clone, Debug)]
pub(crate) struct Verifier {
    trust: Trust,
    choice: Choice,
    /// The batches that are pending verification, in order.
    due: VecDeque<Received>,
    /// The tree of all batches before the pending ones, once it is known.
    frontier: Option<Frontier>,
    /// Whether the newest checkpoint has already been requested. This is `false` initially and is reset after each
    /// problem.
    is_fresh: bool,
    /// Whether the newest checkpoint does not yet cover the pending batches.
    is_early: bool,
    /// A checkpoint that becomes trusted once it is proven to extend the last trusted checkpoint.
    candidate: Option<(Stated, Need)>,
    suspect: Option<MismatchedWindow>,
    has_refused: bool,
    /// The current time, and the maximum age of the newest checkpoint.
    bound: Option<(Timestamp, Duration)>,
}

impl Verifier {
    /// Creates a verifier that checks the batches selected by `choice` against the checkpoints that `trust` accepts.
    #[must_use]
    pub(crate) const fn new(trust: Trust, choice: Choice) -> Self {
        Self {
            trust,
            choice,
            due: VecDeque::new(),
            frontier: None,
            is_fresh: false,
            is_early: false,
            candidate: None,
            suspect: None,
            has_refused: false,
            bound: None,
        }
    }

    /// Sets the current time and the maximum checkpoint age. A log whose newest checkpoint is older than `age` is
    /// rejected, because the server may be withholding its latest records. If the last trusted checkpoint is too old,
    /// the verifier requests the newest checkpoint.
    pub(crate) fn refuse_older(&mut self, now: Timestamp, age: Duration) {
        self.bound = Some((now, age));
        if self.trust.last().is_some_and(|last| self.is_stale(last).is_some()) {
            self.is_fresh = false;
        }
    }

    /// Returns the age of a checkpoint if it exceeds the maximum.
    fn is_stale(&self, stated: &Stated) -> Option<Duration> {
        let (now, most) = self.bound?;
        let us = now.get().saturating_sub(stated.checkpoint().time.get());
        let age = Duration::from_micros(u64::try_from(us).unwrap_or(0));
        (age > most).then_some(age)
    }

    /// Returns whether batches are withheld until they are verified.
    #[must_use]
    pub(crate) const fn holds_back(&self) -> bool {
        matches!(self.choice, Choice::Every)
    }

    /// Returns the last accepted checkpoint.
    #[must_use]
    pub(crate) const fn last(&self) -> Option<&Stated> {
        self.trust.last()
    }

    /// Returns the end offset of the last trusted checkpoint.
    #[must_use]
    pub(crate) fn end(&self) -> Offset {
        self.trust.last().map_or(Offset::ZERO, |last| last.checkpoint().end_offset)
    }

    /// Returns the start offset of the first batch that is pending verification.
    #[must_use]
    pub(crate) fn due_from(&self) -> Option<Offset> {
        self.due.front().map(|batch| batch.offsets.start)
    }

    /// Returns whether reading should pause because too many samples are pending.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.due.len() >= SAMPLES_DUE_MAX
    }

    /// Resets the verifier after a seek and discards the withheld batches. Trusted checkpoints are kept, and samples of
    /// batches that were already returned stay pending.
    pub(crate) fn moved(&mut self) {
        if self.holds_back() {
            self.due.clear();
        }
        self.frontier = None;
        self.candidate = None;
        self.suspect = None;
        (self.is_fresh, self.is_early, self.has_refused) = (false, false, false);
    }

    /// Signals that a poll interval has passed, so a newer checkpoint may exist.
    pub(crate) fn again(&mut self) {
        self.is_early = false;
    }

    /// Accepts a fetch response. `floor` is the end offset that the log was known to have reached when the fetch was
    /// sent.
    ///
    /// # Errors
    /// Fails if the response has a gap or ends too early. In that case, the caller must not return any of its batches.
    ///
    /// # Panics
    /// Panics if batches of the previous response are still withheld.
    pub(crate) fn received(&mut self, answer: Answer, floor: Offset) -> Result<(), Failure> {
        if answer.high < floor {
            return Err(Failure::changed(answer.high..floor, Change::Dropped));
        }
        check_contiguous(&answer)?;
        let Answer { batches, end, .. } = answer;
        if self.holds_back() {
            assert!(self.due.is_empty(), "batches of the previous response are still pending");
            let first = batches.first().map(|batch| batch.offsets.start);
            let is_next = |frontier: &Frontier| Some(Offset::new(frontier.records())) == first;
            self.frontier = self.frontier.take().filter(is_next);
        }
        let is_wanted = |batch: &Received| end.is_none_or(|end| batch.offsets.start < end);
        let choice = &self.choice;
        self.due
            .extend(batches.into_iter().filter(|batch| is_wanted(batch) && choice.takes(batch)));
        self.is_early = false;
        Ok(())
    }

    /// Returns the next action.
    ///
    /// # Errors
    /// Fails if the pending batches do not match the checkpoint.
    pub(crate) fn step(&mut self) -> Result<Step, Failure> {
        if let Some((_, Need { first, second })) = self.candidate {
            return Ok(Step::Ask(Ask::Consistency { first, second }));
        }
        if !self.is_fresh {
            return Ok(Step::Ask(Ask::Checkpoint));
        }
        if let Some(suspect) = &self.suspect {
            let first = suspect.before.size();
            return Ok(Step::Ask(Ask::Leaves(first..first + suspect.count)));
        }
        let Some(front) = self.due.front() else { return Ok(Step::Done) };
        let Some(tree) = self.tree().filter(|_| front.offsets.start < self.end()) else {
            let step = if self.is_early { Step::Wait } else { Step::Ask(Ask::Checkpoint) };
            return Ok(step);
        };
        let (offset, size) = (front.offsets.start, tree.size);
        if front.offsets.end > self.end() {
            // A tree always ends at a batch boundary.
            return Err(Failure::changed(front.offsets.clone(), Change::Altered));
        }
        let window = self.frontier.as_ref().filter(|_| self.holds_back());
        let Some(before) = window else { return Ok(Step::Ask(Ask::Record { offset, size })) };
        let (after, count) = self.after(before, &tree);
        if after.size() < size {
            let (first, second) = (after.size(), size);
            return Ok(Step::Ask(Ask::Consistency { first, second }));
        }
        if after.root() == tree && count > 0 {
            self.proven(after, count);
        } else {
            let (before, proof) =
                (before.clone(), MismatchProof::Consistency(ConsistencyProof::default()));
            self.suspect = Some(MismatchedWindow { before, count, proof, error: ProofError::Root });
        }
        self.step()
    }

    /// Handles the server's response to the last request.
    ///
    /// # Errors
    /// Fails if the response reveals an inconsistency. After [`Verifier::moved`], reading can continue at another
    /// position.
    pub(crate) fn told(&mut self, told: Told) -> Result<(), Failure> {
        match told {
            Told::Checkpoint(bytes, fault) => return self.checkpoint(&bytes, fault),
            Told::Leaves(leaves) => return Err(self.diagnose_mismatch(&leaves)),
            Told::Refused(why) => return self.refused(why),
            Told::Proof(bytes) if self.candidate.is_some() => self.continued(&bytes)?,
            Told::Proof(bytes) if self.holds_back() && self.frontier.is_some() => {
                self.window(&bytes)?;
            }
            Told::Proof(bytes) => self.record(&bytes)?,
        }
        self.has_refused = false;
        Ok(())
    }

    /// Returns the root of the last trusted checkpoint's tree.
    fn tree(&self) -> Option<Root> {
        self.trust.last().map(|last| last.checkpoint().tree())
    }

    /// Appends the pending batches that `tree` covers to a copy of `before`. Returns the extended copy and the number
    /// of appended batches.
    fn after(&self, before: &Frontier, tree: &Root) -> (Frontier, u64) {
        let room = tree.size.saturating_sub(before.size());
        let end = Offset::new(tree.node.records);
        let covered = self.due.iter().take_while(|batch| batch.offsets.end <= end);
        let (mut after, mut count) = (before.clone(), 0);
        for (batch, _) in covered.zip(0..room) {
            after.append(batch.leaf(), &mut Vec::new());
            count += 1;
        }
        (after, count)
    }

    /// Marks the first `count` pending batches as verified. `after` is the tree that includes them.
    fn proven(&mut self, after: Frontier, count: u64) {
        self.due.drain(
            ..usize::try_from(count).expect("the count of batches in memory fits in a `usize`"),
        );
        self.frontier = Some(after);
    }

    /// Returns the offset range to report for a failure that affects all pending batches.
    fn all_due(&self) -> Range<Offset> {
        match (self.due.front(), self.due.back()) {
            (Some(first), Some(last)) => first.offsets.start..last.offsets.end,
            _ => Offset::ZERO..self.end(),
        }
    }

    fn failed(&self, why: Unverified) -> Failure {
        Failure { offsets: self.all_due(), why }
    }

    fn checkpoint(&mut self, bytes: &[u8], fault: Option<String>) -> Result<(), Failure> {
        self.is_fresh = true;
        if bytes.is_empty() && self.trust.last().is_some() {
            let offsets = Offset::ZERO..self.end();
            return Err(Failure { offsets, why: Unverified::Withdrawn { why: fault } });
        }
        let mut covered = Offset::ZERO;
        if !bytes.is_empty() {
            let stated = Stated::decode(bytes);
            let stated = stated.map_err(|error| self.failed(Unverified::Checkpoint(error)))?;
            covered = stated.checkpoint().end_offset;
            let need = self.trust.need(stated).map_err(|distrust| distrusted(&stated, distrust))?;
            if let Some(age) = self.is_stale(&stated) {
                let why = match fault {
                    Some(why) => Unverified::StandsStill { why },
                    None => Unverified::Stale { age },
                };
                return Err(self.failed(why));
            }
            match need {
                Some(need) => self.candidate = Some((stated, need)),
                None => self.accept_checkpoint(stated, &ConsistencyProof::default())?,
            }
        }
        let is_covered = self.due.front().is_none_or(|front| front.offsets.start < covered);
        self.is_early = !is_covered;
        match fault {
            Some(why) if !is_covered => Err(self.failed(Unverified::StandsStill { why })),
            _ => Ok(()),
        }
    }

    fn accept_checkpoint(
        &mut self,
        stated: Stated,
        proof: &ConsistencyProof,
    ) -> Result<(), Failure> {
        self.trust.advance(stated, proof).map_err(|distrust| distrusted(&stated, distrust))
    }

    /// Checks the consistency proof that a newer checkpoint extends the last trusted one.
    fn continued(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let Some((stated, _)) = self.candidate.take() else { return Ok(()) };
        let proof = ConsistencyProof::decode(bytes).map_err(|error| self.no_proof(error))?;
        self.accept_checkpoint(stated, &proof)
    }

    fn no_proof(&self, error: ProofError) -> Failure {
        self.failed(Unverified::Proof(error))
    }

    /// Checks the consistency proof that links the verified and the pending batches to the checkpoint.
    fn window(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let proof = ConsistencyProof::decode(bytes).map_err(|error| self.no_proof(error))?;
        let (Some(tree), Some(before)) = (self.tree(), self.frontier.clone()) else {
            return Ok(());
        };
        let (after, count) = self.after(&before, &tree);
        match proof.verify(&after.root(), &tree) {
            Ok(()) => self.proven(after, count),
            Err(error) => {
                let way = MismatchProof::Consistency(proof);
                self.suspect = Some(MismatchedWindow { before, count, proof: way, error });
            }
        }
        Ok(())
    }

    /// Checks the inclusion proof for the first pending batch.
    fn record(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let proof = InclusionProof::decode(bytes).map_err(|error| self.no_proof(error))?;
        let (Some(tree), Some(front)) = (self.tree(), self.due.front()) else { return Ok(()) };
        let offset = front.offsets.start;
        let before = proof.before(&tree, offset);
        let mut before = before.ok_or_else(|| self.no_proof(ProofError::Counts))?;
        match proof.verify(&tree, offset, front.hash) {
            Ok(place) if place.offsets == front.offsets => {
                before.append(front.leaf(), &mut Vec::new());
                self.proven(before, 1);
                Ok(())
            }
            Ok(_) => Err(Failure::changed(front.offsets.clone(), Change::Altered)),
            Err(error) => {
                let way = MismatchProof::Inclusion(proof, offset);
                self.suspect = Some(MismatchedWindow { before, count: 1, proof: way, error });
                Ok(())
            }
        }
    }

    /// Diagnoses a mismatched window from its leaves. Reports the first batch that differs from the checkpoint's tree.
    /// If there is no such batch, reports that the server's proof is invalid.
    fn diagnose_mismatch(&mut self, leaves: &[Node]) -> Failure {
        let (Some(suspect), Some(tree)) = (self.suspect.take(), self.tree()) else {
            return self.no_proof(ProofError::Root);
        };
        let is_whole = leaves.len() as u64 == suspect.count;
        let are_stated = is_whole
            && match &suspect.proof {
                MismatchProof::Inclusion(proof, offset) => proof.leads(&tree, *offset, leaves[0]),
                MismatchProof::Consistency(proof) => {
                    let mut after = suspect.before.clone();
                    for leaf in leaves {
                        after.append(*leaf, &mut Vec::new());
                    }
                    let root = after.root();
                    root == tree || proof.verify(&root, &tree).is_ok()
                }
            };
        let mut start = Offset::new(suspect.before.records());
        let pairs = leaves.iter().zip(&self.due).filter(|_| are_stated);
        for (stated, batch) in pairs {
            let end = Offset::new(start.get().saturating_add(stated.records));
            if *stated != batch.leaf() {
                return Failure::changed(start..end, Change::Altered);
            }
            start = end;
        }
        self.no_proof(suspect.error)
    }

    /// Handles a rejected request. The log may have been rolled back, so the first rejection triggers a request for the
    /// newest checkpoint. A second rejection is a failure.
    fn refused(&mut self, why: String) -> Result<(), Failure> {
        if let Some(suspect) = self.suspect.take() {
            return Err(self.no_proof(suspect.error));
        }
        self.candidate = None;
        if self.has_refused || !self.is_fresh {
            return Err(self.failed(Unverified::Withheld { why }));
        }
        (self.has_refused, self.is_fresh) = (true, false);
        Ok(())
    }
}

/// Returns the failure for an untrusted checkpoint, with the affected offsets.
fn distrusted(stated: &Stated, distrust: Distrust) -> Failure {
    let offsets = match &distrust {
        Distrust::Rollback { known, found, .. } => *found..*known,
        Distrust::Fork { end, .. } => Offset::ZERO..*end,
        Distrust::Inconsistent { known, .. } => Offset::ZERO..*known,
        _ => Offset::ZERO..stated.checkpoint().end_offset,
    };
    Failure { offsets, why: Unverified::Distrust(distrust) }
}

/// Checks that the batches start at the requested offset, are contiguous, and end at the offset of the next fetch.
fn check_contiguous(answer: &Answer) -> Result<(), Failure> {
    let mut expected = answer.asked;
    for (index, batch) in answer.batches.iter().enumerate() {
        let Range { start, end } = batch.offsets;
        // The first batch only has to contain the requested offset.
        let begins = |expected: Offset| {
            start == expected || (index == 0 && start < expected && end > expected)
        };
        match expected {
            Some(expected) if start > expected => {
                let comes_later =
                    answer.batches[index..].iter().any(|batch| batch.offsets.start == expected);
                let change = if comes_later { Change::Reordered } else { Change::Dropped };
                return Err(Failure::changed(expected..start, change));
            }
            Some(expected) if !begins(expected) => {
                return Err(Failure::changed(start..expected.max(end), Change::Altered));
            }
            _ => expected = Some(end),
        }
    }
    match (expected, answer.next) {
        (Some(end), Some(next)) if end < next => Err(Failure::changed(end..next, Change::Dropped)),
        (Some(end), Some(next)) if end > next => Err(Failure::changed(next..end, Change::Altered)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
