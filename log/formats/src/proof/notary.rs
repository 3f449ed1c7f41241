//! Notarization: a record that holds a commitment to a file, and a receipt that proves when the record was in the log.
//!
//! The record holds `magic 8 | commitment 32`. The commitment is a hash of a salt, the file's hash and length, and the
//! receipt's description of the file. The salt is 32 random bytes, so the commitment reveals nothing without the
//! receipt. No part of the receipt's description can be changed without changing the commitment.
//!
//! A receipt proves this statement by the key holder: a record with this commitment was in this log when the checkpoint
//! was signed. A receipt may also include an earlier checkpoint that ends before the record. Such a receipt also proves
//! that the record was not yet in the log when the earlier checkpoint was signed, according to the same signer's clock.
//! A receipt does not prove that the signer's clock was correct, who created the file, or that the file did not exist
//! earlier.

use std::io::{self, Read};

use super::checkpoint::SignedCheckpoint;
use super::record::{ProvenRecord, RecordProof, RecordProofError};
use super::trust::Subject;
use crate::ids::Offset;
use crate::merkle::{ConsistencyProof, ProofError};

/// The magic at the start of the value of a notary record.
pub const NOTARY_MAGIC: [u8; 8] = *b"PYNOT001";

const COMMITMENT_CONTEXT: &str = "pyralog 2026 notary commitment";

/// The data that a commitment covers. Every field is hashed, and variable-length fields are prefixed with their length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Random bytes that prevent guessing the file from its commitment.
    pub salt: [u8; 32],
    /// The BLAKE3 hash of the file.
    pub hash: [u8; 32],
    /// The length of the file in bytes.
    pub length: u64,
    /// The file name, as the user gave it.
    pub name: String,
    /// The user's note about the file.
    pub note: String,
}

/// Reads `input` to its end, 256 KiB at a time, and returns its BLAKE3 hash and length.
///
/// # Errors
/// Fails if `input` cannot be read.
pub fn hash_of(mut input: impl Read) -> io::Result<([u8; 32], u64)> {
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; 256 << 10];
    loop {
        match input.read(&mut buffer) {
            Ok(0) => return Ok((*hasher.finalize().as_bytes(), hasher.count())),
            Ok(count) => _ = hasher.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

impl Committed {
    /// Returns the value of the notary record: the magic, followed by the commitment.
    #[must_use]
    pub fn value(&self) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new_derive_key(COMMITMENT_CONTEXT);
        hasher.update(&self.salt).update(&self.hash).update(&self.length.to_le_bytes());
        for text in [&self.name, &self.note] {
            hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        }
        let mut value = NOTARY_MAGIC.to_vec();
        value.extend_from_slice(hasher.finalize().as_bytes());
        value
    }
}

/// A notary receipt. It contains everything needed for verification except the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The data that the commitment covers.
    pub committed: Committed,
    /// The proof of the record that holds the commitment.
    pub proof: RecordProof,
    /// The checkpoint that the record is proven against.
    pub checkpoint: SignedCheckpoint,
    /// An earlier checkpoint, and the proof that `checkpoint` extends it.
    pub before: Option<(SignedCheckpoint, ConsistencyProof)>,
}

/// The reason that a receipt failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// The record is not in the tree of the checkpoint.
    #[error("the record is not proven: {0}")]
    Record(#[source] RecordProofError),
    /// The record holds a different commitment or none. The receipt was altered or refers to another record.
    #[error("the record holds another commitment than the receipt describes")]
    Commitment,
    /// The earlier checkpoint has a different partition or key, already covers the record, or is not actually earlier.
    #[error(
        "the receipt's earlier checkpoint has a different key or partition, already covers the \
         record, or is not earlier"
    )]
    Before,
    /// The tree of the earlier checkpoint is not a prefix of the tree of the later checkpoint.
    #[error("the checkpoint does not extend the receipt's earlier checkpoint: {0}")]
    Consistency(#[source] ProofError),
}

impl Receipt {
    /// Returns the offset of the record.
    #[must_use]
    pub const fn offset(&self) -> Offset {
        self.proof.offset()
    }

    /// Verifies the receipt and returns the record. The caller must separately check that the checkpoint's key is
    /// trusted and that the file has the committed hash.
    ///
    /// # Errors
    /// Returns a [`ReceiptError`] if any part of the receipt fails verification.
    pub fn verify(&self) -> Result<ProvenRecord, ReceiptError> {
        let checkpoint = self.checkpoint.checkpoint();
        let record = self.proof.verify(checkpoint, self.offset()).map_err(ReceiptError::Record)?;
        if record.value.as_deref() != Some(&self.committed.value()) {
            return Err(ReceiptError::Commitment);
        }
        if let Some((before, proof)) = &self.before {
            let earlier = before.checkpoint();
            let fits = before.key() == self.checkpoint.key()
                && Subject::of(earlier) == Subject::of(checkpoint)
                && earlier.end_offset <= self.offset()
                && earlier.time < checkpoint.time;
            if !fits {
                return Err(ReceiptError::Before);
            }
            proof.verify(&earlier.tree(), &checkpoint.tree()).map_err(ReceiptError::Consistency)?;
        }
        Ok(record)
    }
}
