//! Decides which timestamps a node may put into ids while it holds a lease on its id slots.
//!
//! Such a node starts and issues ids even if it can reach no other node, so nothing can tell it that it was removed or
//! that its files are an old copy. Two rules keep its ids unique in both cases:
//!
//! 1. No timestamp reaches the end of the lease, at which the next owner of the slots starts.
//! 2. No timestamp is [`LEAD_MS`] or more ahead of the wall clock, and a process starts that far ahead. It therefore
//!    starts after all ids of earlier processes, whichever high-water mark it finds.
//!
//! The second rule is only a fallback for the high-water mark. It is suspended while the wall clock has regressed, so
//! that a clock error does not stop the node.

use std::ops::Range;

use crate::clock::{ClockReading, DOWN_MS_MAX, State};
use crate::minter::RESERVE_MS;

/// The limit on the lead of timestamps over the wall clock, in milliseconds. A high-water mark is usually this far
/// ahead anyway.
pub const LEAD_MS: u64 = RESERVE_MS;

/// The inputs of the decision. All times are milliseconds since the Scarab epoch.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    /// The wall clock time at which the id generator was opened.
    pub opened_ms: u64,
    /// The current wall clock time.
    pub wall_ms: u64,
    /// The current reading of the clock for ids.
    pub reading: ClockReading,
    /// The end of the lease.
    pub until_ms: u64,
}

impl LeaseTimes {
    /// Returns the timestamps that ids may have now, or `None` if the lease has expired. The range is empty if the
    /// caller must wait for the wall clock.
    #[must_use]
    pub fn window(self) -> Option<Range<u64>> {
        let now_ms = match self.reading.state {
            // The clock for ids does not trust a long downtime. The lease is an independent check of the wall clock.
            State::JumpedAhead { by_ms } if by_ms > DOWN_MS_MAX => self.wall_ms,
            _ => self.reading.time_ms,
        };
        let start = now_ms.max(self.opened_ms + LEAD_MS);
        let end = match self.reading.state {
            State::Regressed { .. } => self.until_ms,
            _ => self.until_ms.min(self.wall_ms + LEAD_MS),
        };
        (start < self.until_ms).then_some(start..end)
    }
}
