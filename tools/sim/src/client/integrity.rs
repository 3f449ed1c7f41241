//! Integrity verification in a simulation: a client that follows a log's checkpoints and requests proofs for its
//! records.

use std::collections::BTreeMap;

use pyralog_client::{ClientError, ErrorCode};
use pyralog_log::batch::{ArrowRows, Decoder, Item, Items};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_log::merkle::{ConsistencyProof, Hash, batch_hash};
use pyralog_log::proof::{Checkpoint, NodeKey, SignedCheckpoint, Stated, Subject, Trust};

use super::SimClient;
use super::translation::{place, seen_in};
use crate::history::{Kind, ProvenRecord, SeenRecord};

/// The checkpoints that a client trusts, for each partition.
#[derive(Debug, Default)]
pub struct TrustedCheckpoints {
    trust: BTreeMap<Subject, Trust>,
}

impl SimClient {
    /// Fetches the latest checkpoint of a partition. If a proof shows that the new checkpoint extends the trusted one
    /// in `believed`, the new checkpoint becomes trusted. If the proof fails, adds the failure to the history.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn follow_checkpoints(
        &self,
        log: &str,
        partition: PartitionId,
        believed: &mut TrustedCheckpoints,
    ) -> Result<(), ClientError> {
        let journal = &self.shared.journal;
        let (begun, id) = (journal.mark(), self.metadata(log).await?.id);
        let distrusted = |problem: String| {
            let place = place(id, partition);
            journal.push(Kind::VerifyFailed { begun, place, problem });
        };
        let shown = match self.checkpoint(log, partition).await {
            Err(error @ ClientError::Unexpected { .. }) => {
                distrusted(error.to_string());
                return Ok(());
            }
            shown => shown?,
        };
        let Some(new) = shown.signed.or_else(|| shown.checkpoint.map(signed)) else {
            return Ok(());
        };
        let Checkpoint { cluster, log: known, .. } = *new.checkpoint();
        let subject = Subject { cluster, log: known, partition };
        let trust =
            believed.trust.entry(subject).or_insert_with(|| Trust::new(subject, Vec::new()));
        let proof = match trust.need(new) {
            Ok(None) => ConsistencyProof::default(),
            Ok(Some(need)) => {
                match self.prove_consistency(log, partition, (need.first, need.second)).await {
                    Ok(proof) => proof,
                    Err(error) if is_no_proof(&error) => {
                        distrusted(error.to_string());
                        return Ok(());
                    }
                    Err(error) => return Err(error),
                }
            }
            Err(distrust) => {
                distrusted(distrust.to_string());
                return Ok(());
            }
        };
        if let Err(distrust) = trust.advance(new, &proof) {
            distrusted(distrust.to_string());
        }
        Ok(())
    }

    /// Requests an inclusion proof against the partition's latest trusted tree in `believed`, if there is one. `pick`
    /// receives the end offset of that tree and returns the offset of the record to prove. Adds either the proven
    /// record or the failure of the proof to the history.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn prove_record(
        &self,
        log: &str,
        partition: PartitionId,
        believed: &TrustedCheckpoints,
        pick: impl FnOnce(u64) -> u64,
    ) -> Result<(), ClientError> {
        let (journal, known) = (&self.shared.journal, self.metadata(log).await?.id);
        let subject = Subject { cluster: self.server().cluster, log: known, partition };
        let checkpoint = believed.trust.get(&subject).and_then(Trust::last).map(Stated::checkpoint);
        let Some(checkpoint) = checkpoint.filter(|last| last.end_offset.get() > 0) else {
            return Ok(());
        };
        let (begun, place) = (journal.mark(), place(known, partition));
        let offset = Offset::new(pick(checkpoint.end_offset.get()));
        let Some((seen, hash)) = self.read_hashed(log, partition, offset).await? else {
            return Ok(());
        };
        let proven = match self.prove(log, (partition, offset), checkpoint.tree_size).await {
            Ok(proof) => {
                let verified = proof.verify(&checkpoint.tree(), offset, hash);
                verified.map(drop).map_err(|error| error.to_string())
            }
            // The server has returned a checkpoint that covers the record, so the server must be able to prove the
            // record's inclusion.
            Err(error) if is_no_proof(&error) => Err(error.to_string()),
            Err(error) => return Err(error),
        };
        journal.push(match proven {
            Ok(()) => Kind::Proven(ProvenRecord { begun, place, seen }),
            Err(problem) => {
                let problem = format!("the record at {offset}: {problem}");
                Kind::VerifyFailed { begun, place, problem }
            }
        });
        Ok(())
    }

    /// Returns the record at an offset and the hash of its batch, or `None` if the record is missing or unreadable.
    async fn read_hashed(
        &self,
        log: &str,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<(SeenRecord, Hash)>, ClientError> {
        let mut stored = self.stored(log, partition, offset).await?;
        let pyralog_client::Stored::Batches(batches) = stored.next().await? else {
            return Ok(None);
        };
        let mut items = Items::new(&batches.bytes);
        loop {
            let position = items.position();
            let Some(Ok(item)) = items.next() else { return Ok(None) };
            let Item::Batch(batch) = item else { continue };
            let bytes = batches.bytes.slice_with_length(position, batch.bytes().len());
            let Ok(rows) = ArrowRows::open(&bytes, &mut Decoder::new()) else { continue };
            if let Some(record) = rows.rows().at(offset)
                && offset >= batches.low
            {
                return Ok(Some(seen_in(&record)).zip(batch_hash(batch.bytes())));
            }
        }
    }
}

/// Returns whether the error means that the server refused or failed to prove a checkpoint that it had published.
fn is_no_proof(error: &ClientError) -> bool {
    matches!(error, ClientError::Unexpected { .. }) || error.code() == Some(ErrorCode::NotInTree)
}

/// Signs an unsigned checkpoint with a dedicated key, so that signed and unsigned checkpoints follow the same trust
/// rules.
fn signed(checkpoint: Checkpoint) -> SignedCheckpoint {
    checkpoint.sign(&NodeKey::from_seed(&[7; 32]))
}
