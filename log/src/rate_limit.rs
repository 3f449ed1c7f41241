//! The rate limit for background work: the bytes per second that it may read and write on a core.
//!
//! The limiter is a token bucket, stored as the time at which the bucket will be full again. Taking bytes advances that
//! time, and the caller waits if the time is too far in the future. Requests of any size are therefore accepted, and a
//! large request delays later ones. At most 1.1 times the rate is consumed in any one second.

use std::cell::Cell;
use std::time::Duration;

use pyralog_runtime::time::{self, Monotonic};

/// The burst allowed after an idle period, expressed as time at the full rate.
const BURST: Duration = Duration::from_millis(100);

/// A token bucket. Invariant: `paid_at` is the time by which all bytes taken so far will have been refilled.
#[derive(Clone, Copy, Debug)]
struct TokenBucket {
    bytes_per_second: u64,
    paid_at: Monotonic,
}

impl TokenBucket {
    /// Takes `bytes` from the bucket, and returns how long to wait before using them.
    fn take(&mut self, now: Monotonic, bytes: u64) -> Duration {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.paid_at = self.paid_at.max(now) + cost;
        self.paid_at.since(now).saturating_sub(BURST)
    }
}

/// The rate limiter for all background work on one core.
#[derive(Debug)]
pub struct BackgroundRateLimiter {
    bucket: Cell<TokenBucket>,
}

impl BackgroundRateLimiter {
    /// Creates a limiter that allows `bytes_per_second`, with a burst of a tenth of a second.
    ///
    /// # Panics
    /// Panics if `bytes_per_second` is zero.
    #[must_use]
    pub const fn new(bytes_per_second: u64) -> Self {
        assert!(bytes_per_second > 0, "the rate must be greater than zero");
        Self { bucket: Cell::new(TokenBucket { bytes_per_second, paid_at: Monotonic::ZERO }) }
    }

    /// Waits until `bytes` may be read or written. The bytes count against the limit even if the future is dropped
    /// while waiting.
    pub async fn take(&self, bytes: u64) {
        let mut bucket = self.bucket.get();
        let wait = bucket.take(time::now(), bytes);
        self.bucket.set(bucket);
        if !wait.is_zero() {
            time::sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::QuickCheck;

    use super::*;

    #[test]
    fn over_any_time_no_more_than_the_rate_and_a_burst_is_taken() {
        fn property(pieces: Vec<(u16, u16)>) {
            let mut bucket = TokenBucket { bytes_per_second: 1_000_000, paid_at: Monotonic::ZERO };
            let start = Monotonic::from_nanos(1 << 40);
            let (mut now, mut used) = (start, Vec::new());
            for (bytes, rest_us) in pieces {
                now = now + Duration::from_micros(u64::from(rest_us));
                now = now + bucket.take(now, u64::from(bytes));
                used.push((now, u64::from(bytes)));
            }
            for first in 0..used.len() {
                let mut sum = 0;
                for (at, bytes) in &used[first..] {
                    sum += bytes;
                    let micros = at.since(used[first].0).as_micros();
                    // The last request may exceed the remaining tokens. Later requests wait longer to compensate.
                    assert!(
                        u128::from(sum - bytes) <= micros + 100_000 + 65_535,
                        "{sum} in {micros}"
                    );
                }
            }
        }
        QuickCheck::new().quickcheck(property as fn(_));
    }

    #[test]
    fn a_piece_after_a_large_one_waits_for_it_and_a_rest_buys_no_more_than_a_burst() {
        let mut bucket = TokenBucket { bytes_per_second: 1 << 20, paid_at: Monotonic::ZERO };
        let now = Monotonic::from_nanos(1 << 50);
        assert_eq!(bucket.take(now, 2 << 20), Duration::from_millis(1900));
        let later = now + Duration::from_secs(2);
        assert_eq!(bucket.take(later, 0), Duration::ZERO);
        assert_eq!(
            bucket.take(later + Duration::from_hours(1), 1 << 20),
            Duration::from_millis(900)
        );
    }
}
