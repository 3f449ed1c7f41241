//! Capped exponential backoff with jitter.

use std::time::Duration;

use fastrand::Rng;

/// A backoff policy. After `n` failures, the delay is between half and all of `min * 2^(n-1)`, and at most `max`.
///
/// Jitter spreads out the reconnects of clients when a server comes back. The policy uses "equal jitter" (Brooker,
/// *Exponential Backoff and Jitter*, 2015), which guarantees a minimum delay. A server that returned `Busy` benefits
/// more from that minimum than from a wider spread.
///
/// ```
/// use std::time::Duration;
/// use pyralog_formats::backoff::Backoff;
///
/// let backoff = Backoff { min: Duration::from_millis(10), max: Duration::from_secs(1) };
/// let mut rng = fastrand::Rng::with_seed(7);
/// let delay = backoff.delay(3, &mut rng);
/// assert!((Duration::from_millis(20)..=Duration::from_millis(40)).contains(&delay));
/// ```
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
    pub fn delay(&self, failures: u32, rng: &mut Rng) -> Duration {
        if failures == 0 {
            return Duration::ZERO;
        }
        let half = self.delay_without_jitter(failures) / 2;
        let spread = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX);
        half + Duration::from_nanos(rng.u64(0..=spread))
    }

    /// Returns the longest delay after `failures` consecutive failures, or zero if there were none. It suits callers
    /// that are too few to need jitter, such as the nodes of a cluster.
    #[must_use]
    pub fn delay_without_jitter(&self, failures: u32) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
        // Cap the factor at 2^31 to avoid overflow. At that factor, any realistic `min` already exceeds `max`.
        self.min.saturating_mul(1 << doublings.min(31)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff =
        Backoff { min: Duration::from_millis(10), max: Duration::from_millis(100) };

    #[test]
    fn delays_double_up_to_the_cap_and_keep_half_of_themselves() {
        let mut rng = Rng::with_seed(1);
        for (failures, whole) in [(1, 10), (2, 20), (3, 40), (4, 80), (5, 100), (40, 100)] {
            let whole = Duration::from_millis(whole);
            assert_eq!(BACKOFF.delay_without_jitter(failures), whole);
            for _ in 0..100 {
                let delay = BACKOFF.delay(failures, &mut rng);
                assert!((whole / 2..=whole).contains(&delay), "{failures}: {delay:?}");
            }
        }
    }

    #[test]
    fn the_first_attempt_waits_for_nothing_and_seeds_decide_the_rest() {
        assert_eq!(BACKOFF.delay(0, &mut Rng::with_seed(1)), Duration::ZERO);
        let delays = |seed| -> Vec<_> {
            let mut rng = Rng::with_seed(seed);
            (1..10).map(|failures| BACKOFF.delay(failures, &mut rng)).collect()
        };
        assert_eq!(delays(9), delays(9));
        assert_ne!(delays(9), delays(10));
    }
}
