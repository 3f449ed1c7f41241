//! Notarizes documents, and verifies their receipts offline. `docs/internals/formats.md` defines the receipt format.

use std::io::{self, Read};
use std::time::Duration;

use pyralog_formats::batch::{Item, Items};
use pyralog_formats::hex::{from_hex, to_hex};
use pyralog_formats::ids::{Offset, PartitionId, Timestamp};
use pyralog_formats::merkle::ConsistencyProof;
use pyralog_formats::proof::notary::hash_of;
use pyralog_formats::proof::{Committed, PublicKey, Receipt, RecordProof, SignedCheckpoint};
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, LogConfig};
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::config::ProducerConfig;
use crate::error::ClientError;
use crate::record::Record;
use crate::stored::Stored;

/// The maximum size of a receipt, in bytes. A receipt with the longest name and note has less than a tenth of it.
pub const RECEIPT_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a document's name, and of its note, in bytes. It fits the longest path on Linux.
pub const TEXT_BYTES_MAX: usize = 4096;

/// The interval between requests for a checkpoint that covers a commitment: a twentieth of the checkpoint interval.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(50);

const FORMAT: &str = "pyralog receipt 1";

/// The description of some content, which a receipt commits to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Document {
    /// The BLAKE3 hash of the content.
    pub hash: [u8; 32],
    /// The length of the content in bytes.
    pub length: u64,
    /// A name, such as a file name.
    pub name: String,
    /// Any further text.
    pub note: String,
}

/// The facts that a valid receipt proves.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedReceipt {
    /// The notarized document.
    pub document: Document,
    /// The partition that holds the commitment.
    pub partition: PartitionId,
    /// The offset of the commitment.
    pub offset: Offset,
    /// The time, by the signer's clock, at which the commitment was in the log.
    pub time: Timestamp,
}

/// The reason why a receipt is malformed or proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidReceipt(String);

impl Document {
    /// Hashes `content`, and returns a document without a name and a note.
    ///
    /// # Errors
    /// Fails if `content` cannot be read.
    pub fn read(content: impl Read) -> io::Result<Self> {
        hash_of(content).map(|(hash, length)| Self { hash, length, ..Self::default() })
    }
}

impl Client {
    /// Appends a commitment to a document to a signed log, which it creates if necessary, and returns the text of the
    /// receipt. The call waits for the next checkpoint. A retry appends another commitment, which is harmless.
    ///
    /// # Errors
    /// Fails with [`ClientError::Config`] if the name or the note is too long, with [`ClientError::NotVerifiable`] if the
    /// log is not signed, or with a connection, timeout or server error.
    pub async fn notarize(&self, log: &str, document: Document) -> Result<String, ClientError> {
        let Document { hash, length, name, note } = document;
        if name.len().max(note.len()) > TEXT_BYTES_MAX {
            let problem = format!("the name and the note can have {TEXT_BYTES_MAX} bytes each");
            return Err(ClientError::config("document", problem));
        }
        let mut salt = [0; 32];
        let random = pyralog_tls::provider().secure_random.fill(&mut salt);
        random.map_err(|_| ClientError::config("salt", "the system has no random numbers"))?;
        let committed = Committed { salt, hash, length, name, note };
        let partition = PartitionId::new(self.rng().u32(..self.open_signed_log(log).await?));
        let earlier = self.checkpoint(log, partition).await?.signed;
        let config = ProducerConfig {
            linger: Duration::ZERO,
            delivery_timeout: self.config().request_timeout,
            ..ProducerConfig::default()
        };
        // The commitment gets a batch of its own, which verifiers in other languages rely on.
        let (mut producer, value) = (self.producer(log, config).await?, committed.value());
        let delivery = producer.send(Record::new(&value).to_partition(partition)).await?;
        let offset = delivery.await?.offset;
        let checkpoint = self.checkpoint_after(log, partition, offset).await?;
        let size = checkpoint.checkpoint().tree_size;
        let proof = self.record_proof(log, (partition, offset), size).await?;
        let mut before = None;
        if let Some(earlier) = earlier.filter(|it| it.checkpoint().tree_size > 0) {
            let sizes = (earlier.checkpoint().tree_size, size);
            before = Some((earlier, self.prove_consistency(log, partition, sizes).await?));
        }
        let receipt = Receipt { committed, proof, checkpoint, before };
        receipt.verify().map_err(|_| ClientError::Unexpected { expected: "a valid proof" })?;
        Ok(render(&receipt))
    }

    /// Returns the number of partitions of a signed log. Only a missing log needs the permission to create it.
    async fn open_signed_log(&self, log: &str) -> Result<u32, ClientError> {
        let config = match self.metadata(log).await {
            Err(ClientError::UnknownLog { .. }) => {
                let signed = LogConfig { integrity: Integrity::Signed, ..LogConfig::default() };
                self.create_or_open_log(log, signed).await?.config
            }
            route => route?.config,
        };
        match config.integrity {
            Integrity::Signed => Ok(config.partitions.max(1)),
            integrity => Err(ClientError::NotVerifiable { log: log.to_owned(), integrity }),
        }
    }

    /// Waits for a checkpoint that covers `offset`.
    async fn checkpoint_after(
        &self,
        log: &str,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<SignedCheckpoint, ClientError> {
        let by = self.deadline("GetCheckpoint", self.config().request_timeout);
        loop {
            let state = self.checkpoint(log, partition).await?;
            if let Some(signed) = state.signed.filter(|it| it.checkpoint().end_offset > offset) {
                return Ok(signed);
            }
            if let Some(fault) = state.fault {
                return Err(ClientError::Server(ErrorReply::new(ErrorCode::NotInTree, fault)));
            }
            self.pause(CHECKPOINT_POLL_INTERVAL, by).await?;
        }
    }

    async fn record_proof(
        &self,
        log: &str,
        (partition, offset): (PartitionId, Offset),
        tree_size: u64,
    ) -> Result<RecordProof, ClientError> {
        let path = self.prove(log, (partition, offset), tree_size).await?;
        let mut reader = self.stored(log, partition, offset).await?;
        let missing = ClientError::Unexpected { expected: "the batch of the commitment" };
        let Stored::Batches(stored) = reader.next().await? else { return Err(missing) };
        let batch = Items::new(&stored.bytes).find_map(|item| match item {
            Ok(Item::Batch(batch)) if batch.header().owner.base_offset == offset => Some(batch),
            _ => None,
        });
        batch.and_then(|batch| RecordProof::new(batch.bytes(), offset, path).ok()).ok_or(missing)
    }
}

/// Checks, without a server, that the holder of `key` has notarized the content of `document`. The name and the note of
/// `document` are ignored, and the result has those of the receipt.
///
/// # Errors
/// Fails if the receipt is malformed or altered, or is for another key or other content.
pub fn verify(
    receipt: &str,
    document: &Document,
    key: PublicKey,
) -> Result<VerifiedReceipt, InvalidReceipt> {
    let receipt = parse(receipt)?;
    let offset = receipt.verify().map_err(invalid)?.offset;
    if receipt.checkpoint.key() != key {
        return Err(invalid(format!("it is signed by the key {}", receipt.checkpoint.key())));
    }
    let (Committed { hash, length, name, note, .. }, signed) =
        (receipt.committed, receipt.checkpoint.checkpoint());
    if (hash, length) != (document.hash, document.length) {
        return Err(invalid("it is for other content"));
    }
    let document = Document { hash, length, name, note };
    Ok(VerifiedReceipt { document, partition: signed.partition, offset, time: signed.time })
}

/// The JSON form of a receipt. Binary fields are in hex.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReceiptText {
    format: String,
    name: String,
    note: String,
    length: u64,
    blake3: String,
    salt: String,
    record_proof: String,
    checkpoint: String,
    before: Option<EarlierText>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EarlierText {
    checkpoint: String,
    consistency: String,
}

/// Parses a receipt, and verifies only the signatures of its checkpoints.
///
/// # Errors
/// Fails if the text is not a receipt.
#[doc(hidden)]
pub fn parse(text: &str) -> Result<Receipt, InvalidReceipt> {
    if text.len() > RECEIPT_BYTES_MAX {
        return Err(invalid("it is too long to be a receipt"));
    }
    let text: ReceiptText = serde_json::from_str(text).map_err(invalid)?;
    let ReceiptText { format, name, note, length, .. } = text;
    if format != FORMAT {
        return Err(invalid(format!("its format is `{format}`, this program reads `{FORMAT}`")));
    }
    if name.len().max(note.len()) > TEXT_BYTES_MAX {
        return Err(invalid("its file name or note is too long"));
    }
    let bytes = |field: &str, digits: &str| {
        from_hex(digits)
            .ok_or_else(|| invalid(format!("{field} is not pairs of hexadecimal digits")))
    };
    let array = |field: &str, digits: &str| {
        let array = from_hex(digits).and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
        array.ok_or_else(|| invalid(format!("{field} is not 64 hexadecimal digits")))
    };
    let signed =
        |digits: &str| SignedCheckpoint::decode(&bytes("checkpoint", digits)?).map_err(invalid);
    let mut before = None;
    if let Some(earlier) = text.before {
        let proof = ConsistencyProof::decode(&bytes("consistency", &earlier.consistency)?);
        before = Some((signed(&earlier.checkpoint)?, proof.map_err(invalid)?));
    }
    let (salt, hash) = (array("salt", &text.salt)?, array("blake3", &text.blake3)?);
    Ok(Receipt {
        committed: Committed { salt, hash, length, name, note },
        proof: RecordProof::decode(&bytes("record_proof", &text.record_proof)?).map_err(invalid)?,
        checkpoint: signed(&text.checkpoint)?,
        before,
    })
}

/// Returns the text of a receipt.
///
/// # Panics
/// Never panics, because strings and numbers always serialize.
#[doc(hidden)]
#[must_use]
pub fn render(receipt: &Receipt) -> String {
    let Committed { salt, hash, length, name, note } = receipt.committed.clone();
    let text = ReceiptText {
        format: FORMAT.to_owned(),
        name,
        note,
        length,
        blake3: to_hex(&hash),
        salt: to_hex(&salt),
        record_proof: to_hex(&receipt.proof.encode()),
        checkpoint: to_hex(&receipt.checkpoint.encode()),
        before: receipt.before.as_ref().map(|(checkpoint, proof)| EarlierText {
            checkpoint: to_hex(&checkpoint.encode()),
            consistency: to_hex(&proof.encode()),
        }),
    };
    serde_json::to_string_pretty(&text).expect("strings and numbers serialize") + "\n"
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn invalid(problem: impl ToString) -> InvalidReceipt {
    InvalidReceipt(problem.to_string())
}
