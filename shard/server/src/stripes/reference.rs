//! The two batches that replace a producer's batch: an *envelope* in a stripe, and a *reference* in the partition.
//!
//! Both have an Arrow body, which the log does not interpret. An envelope is one record whose body is the producer's
//! whole batch. A reference has the session, the record count and the create times of the producer's batch, so the
//! partition numbers and deduplicates it like that batch.
//!
//! ```text
//! body of a reference:  0          8        12    16       24            32
//!                       | PYREF001 | stripe | len | offset | append_time |
//! ```

use pyralog_log::batch::{ArrowBody, Batch, BatchError, BatchHeader, BodyKind, Codec, Flags};
use pyralog_log::ids::{Offset, PartitionId, Timestamp};

const MAGIC: [u8; 8] = *b"PYREF001";

/// The location of a producer's batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) stripe: PartitionId,
    /// The offset of the envelope in the stripe.
    pub(super) offset: Offset,
    /// The length of the batch.
    pub(super) len: u32,
    /// The append time of the envelope. It identifies the envelope, because a stripe that has lost all copies of its last
    /// records reuses their offsets.
    append_time: Timestamp,
}

impl Reference {
    /// Returns an unsealed batch that refers to `batch`, whose envelope is at `offset` in `stripe`.
    pub(super) fn encode(
        batch: &Batch<'_>,
        stripe: PartitionId,
        offset: Offset,
        append_time: Timestamp,
    ) -> Result<Vec<u8>, BatchError> {
        let header = batch.header();
        let len = u32::try_from(header.total_len()).expect("a batch is at most 16 MiB");
        let fields: [&[u8]; 5] = [
            &MAGIC,
            &stripe.get().to_le_bytes(),
            &len.to_le_bytes(),
            &offset.get().to_le_bytes(),
            &append_time.get().to_le_bytes(),
        ];
        let body = fields.concat();
        ArrowBody { record_count: header.record_count, ..opaque(&body, header) }
            .finish(header.session)
    }

    /// Returns the reference in `batch`, or `None` if the batch has records of its own.
    pub(super) fn decode(batch: &Batch<'_>) -> Option<Self> {
        let body = (batch.header().body_kind == BodyKind::Arrow).then(|| batch.stored_body())?;
        let (stripe, rest) = body.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (offset, append_time) = rest.split_first_chunk()?;
        Some(Self {
            stripe: PartitionId::new(u32::from_le_bytes(*stripe)),
            offset: Offset::new(u64::from_le_bytes(*offset)),
            len: u32::from_le_bytes(*len),
            append_time: Timestamp::new(i64::from_le_bytes(append_time.try_into().ok()?)),
        })
    }

    /// Returns the unsealed batch in `envelope`, if this reference refers to it.
    pub(super) fn open<'a>(&self, envelope: &Batch<'a>) -> Option<&'a [u8]> {
        let (owner, batch) = (envelope.header().owner, envelope.stored_body());
        let found = (owner.base_offset, owner.append_time, batch.len());
        (found == (self.offset, self.append_time, self.len as usize)).then_some(batch)
    }
}

/// Returns the envelope of a producer's batch.
pub(super) fn envelope(batch: &Batch<'_>) -> Result<Vec<u8>, BatchError> {
    opaque(batch.bytes(), batch.header()).finish(None)
}

/// Returns whether a batch has the form of an envelope.
pub(super) fn is_envelope(header: &BatchHeader) -> bool {
    let form = (header.body_kind, header.flags, header.session, header.record_count);
    form == (BodyKind::Arrow, Flags::NONE, None, 1)
}

const fn opaque<'a>(body: &'a [u8], header: &BatchHeader) -> ArrowBody<'a> {
    ArrowBody {
        ipc: body,
        codec: Codec::None,
        flags: Flags::NONE,
        record_count: 1,
        schema_id: 0,
        create_times: (header.base_create_time, header.max_create_time),
    }
}
