//! The backoff between a client's retries.
//!
//! The type is defined here because it is part of the released API of this crate. The delays come from
//! [`pyralog_formats::backoff`], which the server uses too.

use std::time::Duration;

use fastrand::Rng;

/// A backoff policy. After `n` failures, the delay is between half and all of `min * 2^(n-1)`, and at most `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The delay before the second attempt, before jitter is applied.
    pub min: Duration,
    /// The maximum delay.
    pub max: Duration,
}

impl Backoff {
    /// Returns the delay after `failures` consecutive failures, or zero if there were none.
    #[must_use]
    pub(crate) fn delay(&self, failures: u32, rng: &mut Rng) -> Duration {
        pyralog_formats::backoff::Backoff { min: self.min, max: self.max }.delay(failures, rng)
    }
}
