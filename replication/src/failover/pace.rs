//! Exponential backoff between attempts to give a partition another leader.

use std::time::Duration;

use pyralog_runtime::time::Monotonic;

/// When the next attempt may begin.
#[derive(Debug, Default)]
pub(super) struct Pace {
    pub(super) next: Monotonic,
    pub(super) attempts: u32,
}

impl Pace {
    /// Whether an attempt may begin now. The next one then has to wait: twice as long each time, until it was calm for as long again.
    pub(super) fn attempt(&mut self, now: Monotonic, [first, longest]: [Duration; 2]) -> bool {
        if now < self.next {
            return false;
        }
        let pause = |attempts: u32| (first * (1 << attempts.min(16))).min(longest);
        if now > self.next + pause(self.attempts) {
            self.attempts = 0;
        }
        self.next = now + pause(self.attempts);
        self.attempts += 1;
        true
    }
}
