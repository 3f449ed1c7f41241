//! Verifies the stored batches of a source partition against its checkpoints.
//!
//! The verifier extends the Merkle tree with the hashes of the received batches, and requests one proof that the result is a
//! prefix of the checkpoint's tree. The copier reads only up to the checkpoint, so no batch waits in memory for one.

use std::fmt::Display;

use pyralog_client::{Offset, PartitionId, PublicKey};
use pyralog_formats::batch::Batch;
use pyralog_formats::hex::{from_hex, to_hex};
use pyralog_formats::merkle::{ConsistencyProof, Frontier, batch_hash, leaf};
use pyralog_formats::proof::{Stated, Subject, Trust};
use pyralog_network_program::{Failure, Status};

use crate::site::{At as _, Site};

/// The verification state of one partition.
#[derive(Debug)]
pub(crate) struct ProofChecker<'a> {
    source: &'a Site,
    log: &'a str,
    partition: PartitionId,
    trust: Trust,
    /// The tree of all batches up to the last verified one.
    frontier: Option<Frontier>,
}

impl<'a> ProofChecker<'a> {
    /// Creates a verifier. `saved` is the last accepted checkpoint, which is ignored if it is from another source.
    pub(crate) fn new(
        (source, log): (&'a Site, &'a str),
        subject: Subject,
        keys: &[PublicKey],
        saved: Option<&str>,
    ) -> Result<Self, Failure> {
        let mut trust = Trust::new(subject, keys.to_vec());
        let saved = saved.map(|text| Stated::decode(&from_hex(text).unwrap_or_default()));
        let saved = saved.transpose().map_err(unverified)?;
        if let Some(saved) = saved.filter(|it| Subject::of(it.checkpoint()) == subject) {
            let hint = "after a key change, pass both keys with --key";
            trust.resume(saved).map_err(|distrust| unverified(distrust).hint(hint))?;
        }
        Ok(Self { source, log, partition: subject.partition, trust, frontier: None })
    }

    /// Returns the offset up to which batches can be verified.
    pub(crate) fn end(&self) -> Offset {
        self.trust.last().map_or(Offset::ZERO, |it| it.checkpoint().end_offset)
    }

    /// Accepts the newest checkpoint if it extends the last one, and returns it in hexadecimal.
    pub(crate) async fn refresh(&mut self) -> Result<Option<String>, Failure> {
        let state = self.source.client.checkpoint(self.log, self.partition).await.at(self.source)?;
        let newest = state.signed.map(Stated::from).or(state.checkpoint.map(Stated::from));
        let before = self.end();
        if let Some(newest) = newest {
            let proof = match self.trust.need(newest).map_err(unverified)? {
                Some(need) => self.consistency(need.first, need.second).await?,
                None => ConsistencyProof::default(),
            };
            self.trust.advance(newest, &proof).map_err(unverified)?;
        } else if before > Offset::ZERO {
            return Err(unverified("the source has withdrawn its checkpoints"));
        }
        match state.fault {
            Some(fault) if self.end() == before => Err(unverified(fault)),
            _ => Ok(newest.map(|it| to_hex(&it.encode()))),
        }
    }

    /// Verifies consecutive batches below [`Self::end`].
    pub(crate) async fn verify(&mut self, batches: &[Batch<'_>]) -> Result<(), Failure> {
        let (Some(first), Some(last)) = (batches.first(), self.trust.last()) else { return Ok(()) };
        let (start, tree) = (first.header().owner.base_offset, last.checkpoint().tree());
        let altered =
            || unverified(format!("records from offset {start} do not match the checkpoint"));
        let mut frontier = match self.frontier.take() {
            Some(frontier) if frontier.records() == start.get() => frontier,
            _ => {
                let proof = self.source.client.prove(self.log, (self.partition, start), tree.size);
                let proof = proof.await.at(self.source)?;
                let hash = batch_hash(first.bytes()).ok_or_else(altered)?;
                proof.verify(&tree, start, hash).map_err(|_| altered())?;
                proof.before(&tree, start).ok_or_else(altered)?
            }
        };
        let mut completed = Vec::new();
        for batch in batches {
            let header = batch.header();
            let is_next = header.owner.base_offset.get() == frontier.records();
            let hash = batch_hash(batch.bytes()).filter(|_| is_next).ok_or_else(altered)?;
            frontier.append(leaf(hash, header.offset_count().into()), &mut completed);
            completed.clear();
        }
        let proof = self.consistency(frontier.size(), tree.size).await?;
        proof.verify(&frontier.root(), &tree).map_err(|_| altered())?;
        self.frontier = Some(frontier);
        Ok(())
    }

    async fn consistency(&self, first: u64, second: u64) -> Result<ConsistencyProof, Failure> {
        if first == 0 || first >= second {
            return Ok(ConsistencyProof::default());
        }
        let proof = self.source.client.prove_consistency(self.log, self.partition, (first, second));
        proof.await.at(self.source)
    }
}

pub(crate) fn unverified(cause: impl Display) -> Failure {
    Failure::new(Status::VerificationFailed, format!("verification failed: {cause}"))
}
