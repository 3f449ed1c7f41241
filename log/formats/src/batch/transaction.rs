//! Transactional batches, and the markers that end transactions.
//!
//! A transaction consists of the batches that a producer session has sent with [`Flags::TRANSACTIONAL`] since its last
//! marker. A marker is a batch of the same session that also has [`Flags::CONTROL`], so readers skip it. The marker's
//! sequence number field encodes the outcome and is not part of the session's numbering. The marker's schema id field
//! holds the transaction coordinator's [fence](coordinator_fence). A partition uses it to reject a long-delayed marker, which could
//! arrive after the producer has begun its next transaction.

use super::header::{header_bytes_mut, write_body_crc};
use super::{
    Batch, BatchError, BatchHeader, BuilderConfig, Flags, HEADER_BYTES, Record, RowsBuilder,
    Session,
};
use crate::ids::{SessionId, Timestamp};

/// The first byte of the fence of the coordinator in slot 0. The slots end at 63.
const FIRST_SLOT_TAG: u8 = 0x80;
const SLOTS: u8 = 64;

/// The outcome of a transaction. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Outcome {
    /// The transaction was aborted, and readers do not receive its records.
    Aborted = 0,
    /// The transaction was committed, and all readers receive its records.
    Committed = 1,
}

impl BatchHeader {
    /// Returns the outcome of the session's transaction if the batch is a transaction marker.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        let is_marker = self.flags.contains(Flags::TRANSACTIONAL.with(Flags::CONTROL));
        let session = self.session.filter(|_| is_marker)?;
        Some(if session.first_sequence == 0 { Outcome::Aborted } else { Outcome::Committed })
    }
}

/// Returns the value that identifies a coordinator in its markers. Without a slot, this is the epoch. With a slot, the
/// highest byte is `0x80` plus the slot, and the other three hold the epoch, which saturates.
///
/// # Panics
/// Panics if the slot is above 63.
#[must_use]
pub fn coordinator_fence(slot: Option<u8>, epoch: u32) -> u32 {
    let Some(slot) = slot else { return epoch };
    assert!(slot < SLOTS, "coordinator slot {slot}");
    u32::from(FIRST_SLOT_TAG + slot) << 24 | epoch.min(0xff_ffff)
}

/// Returns the slot and the epoch of a [`coordinator_fence`].
#[must_use]
pub fn split_fence(fence: u32) -> (Option<u8>, u32) {
    let slot = fence.to_be_bytes()[0].checked_sub(FIRST_SLOT_TAG).filter(|slot| *slot < SLOTS);
    (slot, if slot.is_some() { fence & 0xff_ffff } else { fence })
}

/// Builds the marker batch that ends a session's transaction. After the marker is appended, batches of that session
/// with a lower epoch are rejected.
///
/// ```
/// use pyralog_formats::batch::{Batch, Outcome, marker};
/// use pyralog_formats::ids::{SessionId, Timestamp};
///
/// let bytes = marker(SessionId::new(7), 2, Outcome::Committed, (1, Timestamp::new(0)));
/// assert_eq!(Batch::parse(&bytes)?.header().outcome(), Some(Outcome::Committed));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// The last argument is a pair: the transaction coordinator's fence, and the wall-clock time that becomes the marker's
/// create time.
///
/// # Panics
/// Panics if the session id is zero.
#[must_use]
pub fn marker(
    id: SessionId,
    epoch: u32,
    outcome: Outcome,
    (coordinator, time): (u32, Timestamp),
) -> Vec<u8> {
    let flags = Flags::TRANSACTIONAL.with(Flags::CONTROL);
    let config = BuilderConfig { flags, schema_id: coordinator, ..BuilderConfig::default() };
    let mut builder = RowsBuilder::new(config);
    let record = Record { create_time: time, ..Record::default() };
    builder.push(&record).expect("an empty record fits");
    let first_sequence = u64::from(outcome as u8);
    let session = Session { id, epoch, first_sequence };
    builder.finish(Some(session)).expect("a batch of one record is valid")
}

/// Replaces the flags of the sealed or unsealed batch in `batch`, and recomputes the checksum in one pass over the
/// body. The result is always unsealed, so the caller must seal it.
///
/// # Errors
/// Fails if the bytes are not a valid batch. They are then unchanged.
pub fn reflag(batch: &mut [u8], flags: Flags) -> Result<(), BatchError> {
    let mut header = *Batch::parse(batch)?.header();
    header.flags = flags;
    let body_end = HEADER_BYTES + header.body_len as usize;
    header.write(header_bytes_mut(batch));
    write_body_crc(&mut batch[..body_end]);
    Ok(())
}
