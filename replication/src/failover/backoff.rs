//! Exponential backoff between attempts to give a partition another leader.

use std::time::Duration;

use pyralog_log::backoff::Backoff;
use pyralog_runtime::time::Monotonic;

/// Backoff state that determines when the next attempt may start.
#[derive(Debug, Default)]
pub(super) struct ElectionBackoff {
    pub(super) next: Monotonic,
    pub(super) attempts: u32,
}

impl ElectionBackoff {
    /// Returns whether an attempt may start now. If so, starts the backoff for the next attempt. The backoff doubles
    /// with each attempt. It resets if it has expired and a further backoff period passes without an attempt.
    pub(super) fn attempt(&mut self, now: Monotonic, [min, max]: [Duration; 2]) -> bool {
        if now < self.next {
            return false;
        }
        let pause = |attempts: u32| Backoff { min, max }.delay_without_jitter(attempts + 1);
        if now > self.next + pause(self.attempts) {
            self.attempts = 0;
        }
        self.next = now + pause(self.attempts);
        self.attempts += 1;
        true
    }
}
