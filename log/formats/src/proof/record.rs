//! The proof of a single record: the chunks of its batch that contain it, and the Merkle path from the batch to the
//! root.
//!
//! ```text
//! | magic 8 | offset u64 | bytes of the way u32 | bytes of the slice u32 | the way | the slice |
//! ```
//!
//! For an uncompressed batch, the proof discloses the chunks that contain the header, the directory, the record's
//! column entries and the record's bytes. For any other batch, it discloses the whole batch. Chunks are 1 KiB, so
//! neighboring records in the same chunks are disclosed too.
//!
//! A verifier never trusts a position from the proof. The Merkle path gives the number of records before the batch, the
//! root gives the total, and the hashes cover both numbers. The requested offset therefore determines the leaf. The
//! batch header in the disclosed chunk must then match the offsets computed from the tree.

use std::ops::Range;

use super::checkpoint::Checkpoint;
use super::slice::{self, Slice, SliceError};
use crate::batch::single_record::{self, SingleRecord, SingleRecordError};
use crate::batch::{
    Batch, BatchError, BatchHeader, BodyKind, Codec, Decoder, HEADER_BYTES, total_len,
};
use crate::ids::{Epoch, Offset, Timestamp};
use crate::layout::{u32_at, u64_at};
use crate::limits::RECORD_PROOF_BYTES_MAX;
use crate::merkle::{Hash, InclusionProof, ProofError};

const MAGIC: [u8; 8] = *b"PYRPF001";
const FIXED_BYTES: usize = 24;

/// The reason that a record proof failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordProofError {
    /// The bytes are not a valid record proof.
    #[error("these bytes are not the proof of a record")]
    Format,
    /// The slice of the batch is invalid.
    #[error("{0}")]
    Slice(#[source] SliceError),
    /// The Merkle path does not lead from the batch to the root.
    #[error("{0}")]
    Tree(#[source] ProofError),
    /// The disclosed chunks are not part of a valid batch that contains this record.
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// The offsets in the batch header differ from the offsets computed from the tree.
    #[error(
        "the batch header has offsets {} to {}, but the tree has {} to {} (exclusive)",
        .header.0,
        .header.1,
        .tree.0,
        .tree.1
    )]
    Place {
        /// The first offset and the end offset (exclusive), as computed from the tree.
        tree: (Offset, Offset),
        /// The first offset and the end offset (exclusive), according to the header.
        header: (Offset, Offset),
    },
    /// A part of the record is not disclosed.
    #[error("a part of the record is not disclosed")]
    Hidden,
    /// The batch holds an Arrow table instead of rows. It has no individual records, and can only be proven as a whole.
    #[error("the batch is an Arrow table and has no individual records")]
    NotRows,
}

impl From<SingleRecordError> for RecordProofError {
    fn from(error: SingleRecordError) -> Self {
        match error {
            SingleRecordError::Batch(error) => Self::Batch(error),
            SingleRecordError::PartUnavailable => Self::Hidden,
        }
    }
}

/// A record that is proven to be in a Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenRecord {
    /// The offset of the record.
    pub offset: Offset,
    /// The key, or `None` if the record has no key.
    pub key: Option<Vec<u8>>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// The headers, in the producer's order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The time at which the producer created the record, according to the producer's clock.
    pub create_time: Timestamp,
    /// The time at which the partition's owner appended the batch, according to the owner's clock.
    pub append_time: Timestamp,
    /// The ownership epoch in which the batch was appended.
    pub epoch: Epoch,
    /// The Scarab id of the first record in the batch, or zero.
    pub scarab_base: u64,
    /// The index of the record in its batch. The record's id is `index` ticks after `scarab_base`.
    pub index: u32,
    /// The hash of the batch that contains the record.
    pub batch_hash: Hash,
}

/// Proof that a record is in the tree of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordProof {
    offset: Offset,
    inclusion: InclusionProof,
    /// The disclosed chunks, as encoded by [`slice::disclose`].
    slice: Vec<u8>,
}

impl RecordProof {
    /// Builds the proof for the record at `offset`. `batch` is the whole stored batch, and `inclusion` is its inclusion
    /// proof. Hashes the whole batch.
    ///
    /// # Errors
    /// Fails if `batch` is not a valid batch with a rows body.
    ///
    /// # Panics
    /// Panics if the batch does not contain `offset`.
    pub fn new(
        batch: &[u8],
        offset: Offset,
        inclusion: InclusionProof,
    ) -> Result<Self, RecordProofError> {
        let batch = Batch::parse(batch)?.verify()?;
        let header = *batch.header();
        let offsets = header.owner.base_offset..header.next_offset();
        assert!(offsets.contains(&offset), "offset {offset} is not in {offsets:?}");
        let content = &batch.bytes()[..HEADER_BYTES + header.body_len as usize];
        let index = index_of(&header, offset)?;
        let header_place = 0..HEADER_BYTES;
        let mut ranges = vec![header_place];
        if header.codec == Codec::None {
            let mut body = |range: Range<usize>| {
                ranges.push(HEADER_BYTES + range.start..HEADER_BYTES + range.end);
                content[HEADER_BYTES..].get(range)
            };
            single_record::read(&header, index, &mut body)?;
        } else {
            let mut decoder = Decoder::new();
            decoder.rows(&batch)?;
            ranges.push(0..content.len());
        }
        Ok(Self { offset, inclusion, slice: slice::disclose(content, &ranges) })
    }

    /// Returns the offset of the record.
    #[must_use]
    pub const fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns the encoded bytes.
    ///
    /// # Panics
    /// Never panics, because every part of a proof has a size limit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let inclusion = self.inclusion.encode();
        let number = |len: usize| {
            u32::try_from(len).expect("the length of a proof fits in u32").to_le_bytes()
        };
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.offset.get().to_le_bytes());
        bytes.extend_from_slice(&number(inclusion.len()));
        bytes.extend_from_slice(&number(self.slice.len()));
        bytes.extend_from_slice(&inclusion);
        bytes.extend_from_slice(&self.slice);
        bytes
    }

    /// Decodes the output of [`RecordProof::encode`]. Nothing is proven until [`RecordProof::verify`] succeeds.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordProofError> {
        if bytes.len() > RECORD_PROOF_BYTES_MAX || bytes.len() < FIXED_BYTES || bytes[..8] != MAGIC
        {
            return Err(RecordProofError::Format);
        }
        let (fixed, rest) = bytes.split_at(FIXED_BYTES);
        let (way, slice) = (u32_at(fixed, 16) as usize, u32_at(fixed, 20) as usize);
        if rest.len() != way.saturating_add(slice) {
            return Err(RecordProofError::Format);
        }
        let (way, slice) = rest.split_at(way);
        let inclusion = InclusionProof::decode(way).map_err(RecordProofError::Tree)?;
        Ok(Self { offset: Offset::new(u64_at(fixed, 8)), inclusion, slice: slice.to_vec() })
    }

    /// Verifies that the record at `offset` is in the tree of `checkpoint`, and returns the record. The offset comes
    /// from the caller, not from the proof. The caller must separately check the checkpoint's signer and log.
    ///
    /// # Errors
    /// [`RecordProofError`]: then nothing is proven.
    pub fn verify(
        &self,
        checkpoint: &Checkpoint,
        offset: Offset,
    ) -> Result<ProvenRecord, RecordProofError> {
        let slice = Slice::open(&self.slice).map_err(RecordProofError::Slice)?;
        let batch_hash = Hash::new(*slice.hash().as_bytes());
        let place = self.inclusion.verify(&checkpoint.tree(), offset, batch_hash);
        let place = place.map_err(RecordProofError::Tree)?;
        let header = slice.read(0..HEADER_BYTES).ok_or(RecordProofError::Hidden)?;
        let header = BatchHeader::parse(header)?;
        let content_len = HEADER_BYTES + header.body_len as usize;
        let stated = (header.owner.base_offset, header.next_offset());
        let tree = (place.offsets.start, place.offsets.end);
        if stated != tree {
            return Err(RecordProofError::Place { tree, header: stated });
        }
        if slice.content_len() != content_len {
            let (expected, found) = (content_len, slice.content_len());
            return Err(BatchError::Length { expected, found }.into());
        }
        let index = index_of(&header, offset)?;
        if header.codec == Codec::None {
            let mut body = |range: Range<usize>| {
                slice.read(HEADER_BYTES + range.start..HEADER_BYTES + range.end)
            };
            let record = single_record::read(&header, index, &mut body)?;
            return Ok(proven(&record, &header, index, batch_hash));
        }
        let content = slice.read(0..content_len).ok_or(RecordProofError::Hidden)?;
        let mut padded = content.to_vec();
        padded.resize(total_len(header.body_len), 0);
        let batch = Batch::parse(&padded)?;
        let mut decoder = Decoder::new();
        let rows = decoder.rows(&batch)?;
        let row = rows.get(index).ok_or(RecordProofError::Format)?;
        let record = SingleRecord {
            key: row.key,
            value: row.value,
            create_time: row.create_time,
            headers: row.headers.iter().collect(),
        };
        Ok(proven(&record, &header, index, batch_hash))
    }
}

/// Returns the index of `offset` in the batch that has this header. The batch must contain the offset. Fails unless the
/// batch has a rows body without gaps.
fn index_of(header: &BatchHeader, offset: Offset) -> Result<usize, RecordProofError> {
    let base = header.owner.base_offset;
    if header.body_kind != BodyKind::Rows {
        return Err(RecordProofError::NotRows);
    }
    if header.next_offset().since(base) != u64::from(header.record_count) {
        // Reject a batch with gaps from compaction, because logs with proofs are never compacted.
        return Err(RecordProofError::Format);
    }
    usize::try_from(offset.since(base)).map_err(|_| RecordProofError::Format)
}

/// Combines a record with the metadata from its batch header.
fn proven(
    record: &SingleRecord<'_>,
    header: &BatchHeader,
    index: usize,
    batch_hash: Hash,
) -> ProvenRecord {
    let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
    ProvenRecord {
        offset: Offset::new(header.owner.base_offset.get() + index as u64),
        key: owned(record.key),
        value: owned(record.value),
        headers: record
            .headers
            .iter()
            .map(|(key, value)| ((*key).to_owned(), owned(*value)))
            .collect(),
        create_time: record.create_time,
        append_time: header.owner.append_time,
        epoch: header.owner.epoch,
        scarab_base: header.owner.scarab_base,
        index: u32::try_from(index).expect("the index is below the record count of the batch"),
        batch_hash,
    }
}

#[cfg(test)]
mod tests;
