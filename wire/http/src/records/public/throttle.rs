//! Limits the rate of a public log: adapts the difficulty to the load, and admits the writers with the most work first.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::limits::{PUBLIC_WAITERS_MAX, WORK_BITS_MAX, WORK_BITS_MIN};

/// The period over which the load is measured. It is also the longest burst.
const PERIOD: Duration = Duration::from_secs(1);

/// A place in the queue. Tickets are ordered by priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    bits: Reverse<u8>,
    arrival: u64,
}

/// The state of a ticket.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Admitted,
    /// Poll again after this time.
    Wait(Duration),
    /// The queue is full of tickets with a higher priority.
    Displaced,
}

/// The throttle of one log on one node.
pub(super) struct Throttle {
    /// The maximum number of records per second. It is not zero.
    pub(super) rate: u32,
    bits: u8,
    period_start: Duration,
    /// The expected number of hashes in this period's proofs.
    work: u64,
    arrivals: u64,
    queue: BTreeSet<Ticket>,
    /// The time that the admitted records have used up, as in a token bucket.
    used_until: Duration,
}

impl Throttle {
    pub(super) fn new(rate: u32) -> Self {
        let (period_start, used_until) = Default::default();
        let queue = BTreeSet::new();
        Self { rate, bits: WORK_BITS_MIN, period_start, work: 0, arrivals: 0, queue, used_until }
    }

    /// Returns the difficulty for new challenges. One bit doubles the work, so the difficulty is stable only because it falls at
    /// a quarter of the load at which it rises.
    pub(super) fn bits(&mut self, now: Duration) -> u8 {
        if let Some(idle) = now.checked_sub(self.period_start + PERIOD) {
            let target = u64::from(self.rate) << self.bits;
            let idle = idle.as_secs().try_into().unwrap_or(u8::MAX);
            let bits = self.bits + u8::from(self.work > target) - u8::from(self.work < target / 4);
            self.bits = bits.saturating_sub(idle).clamp(WORK_BITS_MIN, WORK_BITS_MAX);
            (self.period_start, self.work) = (now, 0);
        }
        self.bits
    }

    /// Queues a writer who has solved a challenge of `bits`.
    pub(super) fn enter(&mut self, now: Duration, bits: u8) -> Ticket {
        // Counting work, not proofs, keeps a hoard of easy proofs from raising the difficulty for everyone.
        self.work += 1 << bits.min(self.bits(now));
        self.arrivals += 1;
        let ticket = Ticket { bits: Reverse(bits), arrival: self.arrivals };
        self.queue.insert(ticket);
        if self.queue.len() > PUBLIC_WAITERS_MAX {
            self.queue.pop_last();
        }
        ticket
    }

    pub(super) fn poll(&mut self, now: Duration, ticket: Ticket) -> Turn {
        let Some((place, _)) = (1..).zip(&self.queue).find(|it| *it.1 == ticket) else {
            return Turn::Displaced;
        };
        let interval = PERIOD / self.rate;
        self.used_until = self.used_until.max(now);
        let wait = (self.used_until + interval * place).saturating_sub(now + PERIOD);
        if !wait.is_zero() {
            return Turn::Wait(wait);
        }
        self.used_until += interval;
        self.leave(ticket);
        Turn::Admitted
    }

    pub(super) fn leave(&mut self, ticket: Ticket) {
        self.queue.remove(&ticket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the difficulty after each second in which clients compute this many hashes.
    fn difficulties(throttle: &mut Throttle, start: u64, hashes: &[u64]) -> Vec<u8> {
        let seconds = (start..).map(Duration::from_secs).zip(hashes).map(|(now, hashes)| {
            let bits = throttle.bits(now);
            for _ in 0..hashes >> bits {
                throttle.enter(now, bits);
            }
            throttle.bits(now + PERIOD)
        });
        seconds.collect()
    }

    #[test]
    fn the_difficulty_rises_with_the_load_settles_and_falls() {
        let mut throttle = Throttle::new(10);
        assert_eq!(difficulties(&mut throttle, 0, &[70 << 16; 5]), [17, 18, 19, 19, 19]);
        assert_eq!(difficulties(&mut throttle, 5, &[30 << 16, 0, 0, 0, 0]), [19, 18, 17, 16, 16]);
        assert_eq!(difficulties(&mut throttle, 10, &[70 << 16; 3]), [17, 18, 19]);
        assert_eq!(throttle.bits(Duration::from_hours(1)), WORK_BITS_MIN);
    }

    #[test]
    fn easy_proofs_count_only_as_their_work() {
        let mut throttle = Throttle { bits: 24, ..Throttle::new(10) };
        for _ in 0..1000 {
            throttle.enter(Duration::ZERO, WORK_BITS_MIN);
        }
        assert_eq!(throttle.bits(PERIOD), 24);
    }

    #[test]
    fn a_burst_is_admitted_and_then_more_work_goes_first() {
        let (mut throttle, start) = (Throttle::new(2), Duration::from_secs(5));
        for _ in 0..2 {
            let ticket = throttle.enter(start, 16);
            assert_eq!(throttle.poll(start, ticket), Turn::Admitted);
        }
        let [easy, hard, later] = [16, 20, 16].map(|bits| throttle.enter(start, bits));
        let half = PERIOD / 2;
        assert_eq!(throttle.poll(start, hard), Turn::Wait(half));
        assert_eq!(throttle.poll(start + half, easy), Turn::Wait(half));
        assert_eq!(throttle.poll(start + half, hard), Turn::Admitted);
        assert_eq!(throttle.poll(start + PERIOD, later), Turn::Wait(half));
        assert_eq!(throttle.poll(start + PERIOD, easy), Turn::Admitted);
    }

    #[test]
    fn a_full_queue_drops_the_newest_ticket_with_the_least_work() {
        let (mut throttle, now) = (Throttle::new(1), Duration::ZERO);
        let easy: Vec<_> = (0..PUBLIC_WAITERS_MAX).map(|_| throttle.enter(now, 16)).collect();
        let [hard, late] = [17, 16].map(|bits| throttle.enter(now, bits));
        assert_eq!(throttle.poll(now, late), Turn::Displaced);
        assert_eq!(throttle.poll(now, easy[PUBLIC_WAITERS_MAX - 1]), Turn::Displaced);
        assert_eq!(throttle.poll(now, hard), Turn::Admitted);
        assert_eq!(throttle.poll(now, easy[0]), Turn::Wait(PERIOD));
    }
}
