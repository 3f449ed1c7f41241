//! The declaration of a field, which its owner keeps secret, and the public commitments to its values.

use std::path::Path;

use pyralog_formats::proof::{Checkpoint, SignedCheckpoint};
use pyralog_network_program::{Failure, files};
use pyralog_network_stark_circuit::{Chain, Digest};
use serde::{Deserialize, Serialize};

use crate::Binary;
use crate::field::Field;

pub(crate) const FORMAT: &str = "pyralog-totals-1";

/// The size of a declaration file. It has one number for each partition.
const DECLARATION_BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Declaration {
    pub(crate) log: String,
    pub(crate) log_id: u64,
    pub(crate) field: Field,
    /// The oldest offset of each partition at the time of the declaration. Later partitions start at 0.
    pub(crate) starts: Vec<u64>,
    /// The source of the salts. With it, anyone can test guessed values against a commitment.
    pub(crate) secret: Binary,
}

/// A record of the commitments log.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CommitmentRecord {
    pub(crate) format: String,
    /// A hash of the secret, which distinguishes the declarations of one log.
    pub(crate) declaration: Binary,
    pub(crate) log: String,
    pub(crate) field: Field,
    /// The offset of the first record of the chain.
    pub(crate) start: u64,
    /// The signed checkpoint of the partition. The chain ends where the checkpoint ends.
    pub(crate) checkpoint: Binary,
    pub(crate) digest: Binary,
}

/// A decoded record. The signature of its checkpoint is valid, but its key need not be trusted.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Commitment {
    pub(crate) record: CommitmentRecord,
    pub(crate) signed: SignedCheckpoint,
    pub(crate) digest: Digest,
}

impl Declaration {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let text = files::read_text(path, DECLARATION_BYTES_MAX)?;
        serde_json::from_str(&text)
            .map_err(|_| Failure::failed(format!("{} is not a declaration file", path.display())))
    }

    pub(crate) fn commitments_log(&self) -> String {
        format!("{}.totals", self.log)
    }

    pub(crate) fn id(&self) -> Binary {
        Binary(blake3::derive_key("pyralog-totals-1 id", &self.secret.0).to_vec())
    }

    pub(crate) fn start(&self, partition: u32) -> u64 {
        self.starts.get(partition as usize).copied().unwrap_or(0)
    }

    /// Returns the chain of a partition and its next offset, after a commitment or else at its start.
    pub(crate) fn resume(&self, partition: u32, after: Option<&Commitment>) -> (Chain, u64) {
        let material = [&self.secret.0[..], &partition.to_le_bytes()].concat();
        let salt = blake3::derive_key("pyralog-totals-1 salt", &material);
        let chain = Chain::new(after.map_or_default(|it| it.digest), &salt);
        (chain, after.map_or(self.start(partition), Commitment::end))
    }

    pub(crate) fn commitment(&self, signed: &SignedCheckpoint, digest: Digest) -> CommitmentRecord {
        CommitmentRecord {
            format: FORMAT.to_owned(),
            declaration: self.id(),
            log: self.log.clone(),
            field: self.field.clone(),
            start: self.start(signed.checkpoint().partition.get()),
            checkpoint: Binary(signed.encode().to_vec()),
            digest: Binary(digest.encode().to_vec()),
        }
    }
}

impl Commitment {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let record = serde_json::from_slice(bytes).ok();
        let record = record.filter(|it: &CommitmentRecord| it.format == FORMAT)?;
        let signed = SignedCheckpoint::decode(&record.checkpoint.0).ok()?;
        Some(Self { digest: Digest::decode(&record.digest.0)?, signed, record })
    }

    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        self.signed.checkpoint()
    }

    /// Returns the offset after the last committed record.
    pub(crate) fn end(&self) -> u64 {
        self.checkpoint().end_offset.get()
    }
}
