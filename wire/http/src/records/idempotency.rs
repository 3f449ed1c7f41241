//! Derives producer sessions from an `Idempotency-Key`, so that the partitions recognize a repeated request.
//!
//! The listener keeps no state. Each batch is the only batch of a producer session whose id is a hash of the account,
//! the key, all records of the request and the line numbers of the batch. Partitions rebuild their sessions from the
//! log, so a retry is recognized by any node, and after a restart or failover.
//!
//! Equal session ids imply equal records. If a key is reused for another body, or if a retry is split into different
//! batches because partitions were added, the records are appended again and never dropped. The rejected alternative
//! is one session per key: a partition would then take any batch with the same record count for a duplicate.

use axum::http::HeaderMap;
use blake3::Hasher;
use pyralog_formats::batch::Session;
use pyralog_formats::ids::SessionId;

use crate::api_error::ApiError;
use crate::limits::IDEMPOTENCY_KEY_BYTES_MAX;

/// A hash of the parts of a request that are known so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestDigest([u8; 32]);

impl RequestDigest {
    /// Returns the digest of the `Idempotency-Key` header, or `None` if the request has no such header.
    pub(super) fn of(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        let Some(key) = headers.get("idempotency-key") else { return Ok(None) };
        if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) {
            let text = format!("Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes");
            return Err(ApiError::invalid(text));
        }
        Ok(Some(Self(blake3::derive_key("pyralog http idempotency key 1", key.as_bytes()))))
    }

    /// Adds another part of the request.
    pub(super) fn with(self, part: &[u8]) -> Self {
        Self(blake3::keyed_hash(&self.0, part).into())
    }

    /// Returns the partition for records without a key, which must be the same in every attempt.
    pub(super) fn partition(self, partitions: u32) -> u32 {
        u32::from_le_bytes(*self.0.first_chunk().expect("a hash has 32 bytes")) % partitions
    }

    /// Returns a hasher, to which the caller adds the line numbers of one batch.
    pub(super) fn batch_hasher(self) -> Hasher {
        Hasher::new_keyed(&self.0)
    }
}

/// Returns the producer session of the batch whose line numbers were added to `hasher`.
pub(super) fn batch_session(hasher: &Hasher) -> Session {
    let id = *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes");
    Session { id: SessionId::new(u64::from_le_bytes(id).max(1)), epoch: 0, first_sequence: 0 }
}
