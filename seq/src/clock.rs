//! The clock for ids, which follows the wall clock only while the wall clock is plausible.
//!
//! The uniqueness of ids never depends on their timestamp, because an id slot's ticks increase regardless of the clock
//! ([`crate::minter`]). The timestamp is for humans and for ordering across id slots. It must not run backwards. Also,
//! an incorrect clock must not push it so far ahead that years of ids are used up. The wall clock is therefore compared
//! with an expected time: the previous reading plus the elapsed monotonic time. A wall clock that deviates too much is
//! no longer followed:
//!
//! | wall clock compared with the expected time | reading | state |
//! |---|---|---|
//! | more than [`BACK_MS_MAX`] behind | follows the monotonic clock at half speed | [`Regressed`](State::Regressed) |
//! | behind | holds until the wall clock has caught up | [`Steady`](State::Steady) |
//! | ahead | follows the wall clock | [`Steady`](State::Steady) |
//! | more than [`JUMP_MS_MAX`] ahead | follows the monotonic clock | [`JumpedAhead`](State::JumpedAhead) |
//!
//! After a backward step, it is impossible to know whether the wall clock is wrong now or was wrong before. Advancing
//! the reading at half speed handles both cases. If the wall clock was just corrected, it eventually catches up with
//! the reading. If the wall clock is wrong now, it is expected to return to the time that the monotonic clock predicts.
//! The reading never follows a forward leap, because readings cannot go back if the leap turns out to be wrong.
//!
//! Ids are issued in every clock state. Rejecting requests would protect nothing, because ids are unique regardless of
//! the clock. It would also block a server for hours after a fast clock is corrected.

use std::fmt;
use std::time::Duration;

use pyralog_runtime::time::Monotonic;

use crate::scarab::{EPOCH_UNIX_MS, EXHAUSTED_UNIX_MS, TIME_MS_END};

/// The largest backward step of the wall clock that is still followed, in milliseconds. It covers the largest step that
/// a time daemon makes, and equals the maximum time by which an id slot may run ahead of the clock.
pub const BACK_MS_MAX: u64 = 5_000;
/// The largest forward step of the wall clock that is still followed, in milliseconds. This tolerates a time zone that
/// is off by one hour. At worst, such a step wastes one hour of the seventy-year range of id timestamps.
pub const JUMP_MS_MAX: u64 = 3_600_000;
/// The longest downtime (30 days) after which the wall clock is still trusted without an operator's confirmation.
pub const DOWN_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// While the wall clock has regressed, readings advance at the speed of the monotonic clock divided by this number.
const REGRESSED_PACE: u64 = 2;

/// Whether readings follow the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Readings follow the wall clock.
    Steady,
    /// The wall clock has stepped back too far and is not followed.
    Regressed {
        /// The size of the deviation, in milliseconds.
        by_ms: u64,
    },
    /// The wall clock has jumped too far ahead and is not followed.
    JumpedAhead {
        /// The size of the deviation, in milliseconds.
        by_ms: u64,
    },
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Steady => f.write_str("steady"),
            Self::Regressed { by_ms } => write!(f, "regressed by {by_ms} ms"),
            Self::JumpedAhead { by_ms } => write!(f, "leapt by {by_ms} ms"),
        }
    }
}

/// A reading of the clock for ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Milliseconds since the Scarab epoch. The value never decreases from one reading to the next.
    pub time_ms: u64,
    /// Whether this reading followed the wall clock.
    pub state: State,
}

/// Whether to trust the wall clock at startup if it is far ahead of the last recorded time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClockTrust {
    /// Such a clock is not followed.
    #[default]
    Bounded,
    /// The clock is trusted, because an operator has confirmed it or there is no recorded time to compare it with.
    Confirmed,
}

/// The error for a wall clock that is outside the time range of ids. Such a clock was never set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the system clock shows {wall_unix_ms} ms since 1970, but ids only cover {EPOCH_UNIX_MS} \
     (2025-01-01) to {EXHAUSTED_UNIX_MS} (2094-09-07): set the clock"
)]
pub struct ClockUnset {
    /// The wall clock time, in milliseconds since 1970.
    pub wall_unix_ms: u64,
}

/// A clock that follows the wall clock only while the wall clock is plausible. Invariant: readings never decrease, and
/// are never below the `floor_ms` given at startup.
#[derive(Clone, Debug)]
pub struct DisciplinedClock {
    /// The last reading.
    last_ms: u64,
    /// The reading from which elapsed monotonic time is counted: the last steady reading, or one taken after a leap.
    anchor: (u64, Monotonic),
}

impl DisciplinedClock {
    /// Creates the clock at startup. Ids with timestamps below `floor_ms` (since the Scarab epoch) may already have
    /// been issued.
    ///
    /// A wall clock that is more than [`DOWN_MS_MAX`] past the floor counts as a leap, unless the operator has
    /// confirmed it.
    ///
    /// # Errors
    /// Returns `ClockUnset` if the wall clock was never set.
    pub fn start(
        floor_ms: u64,
        trust: ClockTrust,
        wall_unix_ms: u64,
        now: Monotonic,
    ) -> Result<Self, ClockUnset> {
        if !(EPOCH_UNIX_MS..EXHAUSTED_UNIX_MS).contains(&wall_unix_ms) {
            return Err(ClockUnset { wall_unix_ms });
        }
        let wall_ms = wall_unix_ms - EPOCH_UNIX_MS;
        let down_ms = wall_ms.saturating_sub(floor_ms);
        let believed = down_ms <= DOWN_MS_MAX || trust == ClockTrust::Confirmed;
        let start_ms = if believed { floor_ms.max(wall_ms) } else { floor_ms };
        Ok(Self { last_ms: start_ms, anchor: (start_ms, now) })
    }

    /// Returns the time for ids, given the host's current wall clock and monotonic clock.
    pub fn observe(&mut self, wall_unix_ms: u64, now: Monotonic) -> ClockReading {
        let (anchor_ms, anchored_at) = self.anchor;
        let passed_ms = now.as_nanos().saturating_sub(anchored_at.as_nanos()) / 1_000_000;
        let expected_ms = anchor_ms + passed_ms;
        let slowed_ms = anchor_ms + passed_ms / REGRESSED_PACE;
        // Saturating is safe, because a time before the Scarab epoch is far behind any reading.
        let wall_ms = wall_unix_ms.saturating_sub(EPOCH_UNIX_MS);
        let behind_ms = self.last_ms.max(slowed_ms).saturating_sub(wall_ms);
        let ahead_ms = wall_ms.saturating_sub(expected_ms);
        let (time_ms, state) = if behind_ms > BACK_MS_MAX {
            (slowed_ms, State::Regressed { by_ms: behind_ms })
        } else if ahead_ms > JUMP_MS_MAX {
            (expected_ms, State::JumpedAhead { by_ms: ahead_ms })
        } else {
            (wall_ms, State::Steady)
        };
        self.last_ms = self.last_ms.max(time_ms).min(TIME_MS_END);
        match state {
            State::Steady => self.anchor = (self.last_ms, now),
            // Advance the anchor by whole milliseconds only, so that the remainder counts in the next reading.
            State::JumpedAhead { .. } => {
                self.anchor = (expected_ms, anchored_at + Duration::from_millis(passed_ms));
            }
            // Keep the anchor, because both the half-speed time and the expected time are measured from the last
            // trusted reading.
            State::Regressed { .. } => {}
        }
        ClockReading { time_ms: self.last_ms, state }
    }
}

#[cfg(test)]
mod tests;
