//! The limits, credit and protocol version that a server applies to each connection.

use crate::config::ConfigError;
use crate::limits::{
    BATCH_BYTES_MAX, BODY_BYTES_MAX, CREDIT_BYTES, CREDIT_REQUESTS, CREDIT_REQUESTS_MAX,
    FETCH_BYTES_MAX, FRAME_BYTES_MAX, IDLE_TIMEOUT_MS, OUTBOX_BYTES_MAX, PAYLOAD_BYTES_MAX,
    PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN, SMALL_REPLY_BYTES_MAX, WAIT_MS_MAX,
};
use crate::message::{ConnectionLimits, Hello};

/// The limits and credit that a server applies to each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerConfig {
    /// The limits that are announced to the client.
    pub limits: ConnectionLimits,
    /// The maximum bytes of replies that are buffered until the client reads them.
    pub outbox_bytes_max: u64,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            limits: ConnectionLimits {
                body_bytes_max: BODY_BYTES_MAX,
                payload_bytes_max: PAYLOAD_BYTES_MAX,
                batch_bytes_max: u32::try_from(BATCH_BYTES_MAX).unwrap_or(PAYLOAD_BYTES_MAX),
                fetch_bytes_max: FETCH_BYTES_MAX,
                wait_ms_max: WAIT_MS_MAX,
                idle_ms_max: IDLE_TIMEOUT_MS,
                credit_requests: CREDIT_REQUESTS,
                credit_bytes: CREDIT_BYTES,
            },
            outbox_bytes_max: OUTBOX_BYTES_MAX,
        }
    }
}

impl ServerConfig {
    /// Checks that every value is in range.
    ///
    /// # Errors
    /// Returns an error for the first value that is out of range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        // The outbox must hold the largest reply, plus the room that all other requests reserve for small replies.
        // Otherwise, fetches that wait at the tail could reserve the room that another fetch needs for its payload.
        let small = u64::from(limits.credit_requests) * u64::from(SMALL_REPLY_BYTES_MAX);
        let outbox_bytes_min = u64::from(FRAME_BYTES_MAX) + small;
        for (field, value, min, max) in [
            ("body_bytes_max", limits.body_bytes_max.into(), 4096, BODY_BYTES_MAX.into()),
            ("payload_bytes_max", limits.payload_bytes_max.into(), 4096, PAYLOAD_BYTES_MAX.into()),
            ("batch_bytes_max", limits.batch_bytes_max.into(), 4096, BATCH_BYTES_MAX as u64),
            ("fetch_bytes_max", limits.fetch_bytes_max.into(), 4096, FETCH_BYTES_MAX.into()),
            ("credit_requests", limits.credit_requests.into(), 1, CREDIT_REQUESTS_MAX.into()),
            ("credit_bytes", limits.credit_bytes, 4096, u64::MAX),
            ("outbox_bytes_max", self.outbox_bytes_max, outbox_bytes_min, u64::MAX),
        ] {
            if !(min..=max).contains(&value) {
                return Err(ConfigError::OutOfRange { field, value, min, max });
            }
        }
        Ok(())
    }
}

/// Returns the newest protocol version that both sides support.
pub(super) fn negotiate_version(hello: &Hello) -> Option<u16> {
    let version = hello.protocol_max.min(PROTOCOL_VERSION_MAX);
    (version >= hello.protocol_min.max(PROTOCOL_VERSION_MIN)).then_some(version)
}
