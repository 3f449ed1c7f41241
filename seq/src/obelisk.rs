//! Obelisk: a counter whose value is the length of a file. This module is the state machine;
//! [`counter`](crate::counter) drives it, and [`obelisk_file`](crate::obelisk_file) stores it.
//!
//! Numbers are reserved before they are issued. Every issued number is below the durable value, so the counter never
//! reissues a number after a crash. The [`Mode`] determines how far ahead the counter reserves, and whether this
//! guarantee applies.
//!
//! ```text
//!       dealt        reserved, durable      asked for, in flight
//!   0 ..........| next ..............| durable ............| requested
//! ```
//!
//! | mode | numbers are unique | numbers skipped by a crash | durable work |
//! |---|---|---|---|
//! | `Always` | always | those of requests in flight | one fsync per request |
//! | `Group` | always | those of requests in flight | one fsync for all waiting requests |
//! | `Reserve` | always | at most one block, plus those of requests in flight | one fsync per half block, in advance |
//! | `UnsafeInterval` | until a crash, after which the numbers of the last interval are reissued | none | one fsync per interval, in the background |
//! | `Memory` | until the process ends | none | none |
//!
//! `Group` does not wait for requests to accumulate: those that arrive during one fsync share the next. A timer would
//! only delay the first request, because the fsync takes longer than any reasonable wait.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

use pyralog_runtime::time::Monotonic;

use crate::limits::{
    BLOCK_DEFAULT, BLOCK_MAX, INTERVAL_MAX, REFUSED_PAUSE, TAKE_COUNT_MAX, VALUE_MAX, WAITING_MAX,
};

#[cfg(test)]
mod tests;

/// The durability mode of a counter, which determines what is persisted before a number is issued.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Mode {
    /// Each request is persisted separately.
    Always,
    /// All waiting requests are persisted together.
    Group,
    /// Numbers come from a durable reservation.
    Reserve {
        /// The size of a reservation, from 1 to [`BLOCK_MAX`].
        block: u64,
        /// The next reservation is made when fewer than this many numbers are left. At most `block`.
        low_water: u64,
    },
    /// Numbers are issued immediately and persisted in the background, so **a crash repeats some numbers**.
    UnsafeInterval {
        /// The time between two extensions, in whole milliseconds, from 1 ms to [`INTERVAL_MAX`].
        interval: Duration,
    },
    /// Nothing is persisted, so the counter starts over when the process restarts.
    Memory,
}

impl Default for Mode {
    fn default() -> Self {
        Self::reserve(BLOCK_DEFAULT)
    }
}

impl Mode {
    /// Returns a mode that reserves `block` numbers at a time, and reserves again when less than half a block is left.
    #[must_use]
    pub const fn reserve(block: u64) -> Self {
        Self::Reserve { block, low_water: block.div_ceil(2) }
    }

    /// Returns whether the mode's parameters are within their ranges.
    #[must_use]
    pub fn is_valid(self) -> bool {
        match self {
            Self::Always | Self::Group | Self::Memory => true,
            Self::Reserve { block, low_water } => {
                (1..=BLOCK_MAX).contains(&block) && low_water <= block
            }
            Self::UnsafeInterval { interval } => {
                let whole = interval.subsec_nanos().is_multiple_of(1_000_000);
                whole && !interval.is_zero() && interval <= INTERVAL_MAX
            }
        }
    }
}

/// The reason why a request was not queued. It contains the rejected waiter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EnqueueError<W> {
    /// [`WAITING_MAX`] requests are already waiting.
    Busy(W),
    /// The counter does not have enough numbers left.
    Exhausted(W),
}

/// The state machine of a counter. `W` is a waiter: the handle that a response is sent to.
///
/// Invariants: `durable <= requested`. In the modes that never repeat a number, `next <= durable`. `waiting_count` is
/// the sum of the counts in `waiters`, and at least `waiting_count` numbers are left above both `next` and `floor`.
#[derive(Debug)]
pub struct Obelisk<W> {
    mode: Mode,
    /// The first number that has not been issued.
    next: u64,
    /// Every number below this value is reserved on disk.
    durable: u64,
    /// The requested end of the reservation. It exceeds `durable` while an extension is in flight.
    requested: u64,
    /// Numbers below this value may be issued. In the modes that wait for the disk, it equals `durable`. In the other
    /// modes, it is unlimited.
    issuable: u64,
    /// `try_take` calls need no background work until `next` exceeds this value.
    refill_at: u64,
    /// The value that an operator raised the counter to. `next` jumps to this value as soon as the value is durable.
    floor: u64,
    /// The waiting requests in arrival order, each with its count.
    waiters: VecDeque<(NonZeroU64, W)>,
    /// The total count of numbers that the waiting requests need.
    waiting_count: u64,
    /// The earliest time at which to start a background extension, that is, one that no request is waiting for.
    not_before: Monotonic,
    /// Whether no extension has happened yet. An unused counter reserves nothing.
    is_fresh: bool,
}

impl<W> Obelisk<W> {
    /// Creates a counter that has issued every number below `value`. In the modes that never repeat a number, the
    /// counter issues nothing before its first extension, regardless of the value on disk; see
    /// [`obelisk_file`](crate::obelisk_file).
    ///
    /// # Panics
    /// Panics if the mode is not [valid](Mode::is_valid).
    #[must_use]
    pub fn new(mode: Mode, value: u64) -> Self {
        assert!(mode.is_valid(), "{mode:?}");
        let mut obelisk = Self {
            mode,
            next: value,
            durable: value,
            requested: value,
            issuable: value,
            refill_at: value,
            floor: value,
            waiters: VecDeque::new(),
            waiting_count: 0,
            not_before: Monotonic::ZERO,
            is_fresh: true,
        };
        obelisk.set_durable(value);
        obelisk
    }

    /// Issues `count` consecutive numbers if no request is waiting and enough numbers are available. Only one request
    /// per block needs more work than this fast path.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`TAKE_COUNT_MAX`]. `wire` rejects such a request earlier.
    #[inline]
    pub fn try_take(&mut self, count: NonZeroU64) -> Option<Range<u64>> {
        assert!(
            count.get() <= TAKE_COUNT_MAX,
            "requested {count} numbers, but the limit is {TAKE_COUNT_MAX}"
        );
        if self.waiters.is_empty() { self.issue_range(count) } else { None }
    }

    #[inline]
    fn issue_range(&mut self, count: NonZeroU64) -> Option<Range<u64>> {
        let end = self.next.checked_add(count.get())?;
        if end > self.issuable {
            return None;
        }
        let dealt = self.next..end;
        self.next = end;
        Some(dealt)
    }

    /// Returns whether [`poll_extend`](Self::poll_extend) should be called again, because enough numbers were issued
    /// since its last call.
    #[inline]
    #[must_use]
    pub fn needs_poll(&self) -> bool {
        self.next > self.refill_at
    }

    /// Queues a request. [`pop_issued`](Self::pop_issued) or [`pop_waiting`](Self::pop_waiting) later returns the
    /// waiter.
    ///
    /// # Errors
    /// Returns `waiter` if the queue is full or the numbers are exhausted.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`TAKE_COUNT_MAX`].
    pub fn wait(&mut self, count: NonZeroU64, waiter: W) -> Result<(), EnqueueError<W>> {
        assert!(
            count.get() <= TAKE_COUNT_MAX,
            "requested {count} numbers, but the limit is {TAKE_COUNT_MAX}"
        );
        if self.waiters.len() == WAITING_MAX {
            return Err(EnqueueError::Busy(waiter));
        }
        let asked = self.waiting_count + count.get();
        if self.next.max(self.floor).checked_add(asked).is_none() {
            return Err(EnqueueError::Exhausted(waiter));
        }
        self.waiting_count = asked;
        self.waiters.push_back((count, waiter));
        Ok(())
    }

    /// Requests that the counter stop issuing numbers below `value`. The raise has taken effect once
    /// [`next`](Self::next) reaches `value`. Does nothing if the counter is already higher.
    ///
    /// # Panics
    /// Panics if `value` exceeds [`VALUE_MAX`].
    pub fn raise(&mut self, value: u64) {
        assert!(
            value <= VALUE_MAX,
            "cannot raise the counter to {value}: the limit is {VALUE_MAX}"
        );
        if value <= self.issuable {
            self.next = self.next.max(value);
        }
        self.floor = self.floor.max(value);
    }

    /// Returns the value to extend the file to, if an extension is due and none is in flight.
    pub fn poll_extend(&mut self, now: Monotonic) -> Option<u64> {
        self.refill_at = u64::MAX;
        if self.requested > self.durable {
            return None;
        }
        let is_needed = !self.waiters.is_empty() || self.floor > self.issuable;
        if !is_needed && !self.is_low() {
            self.refill_at = self.extension_threshold();
            return None;
        }
        if !is_needed && now < self.not_before {
            return None;
        }
        let from = self.next.max(self.floor);
        let value = match self.mode {
            Mode::Always => from + self.waiters.front().map_or(0, |(count, _)| count.get()),
            Mode::Group => from + self.waiting_count,
            Mode::Reserve { block, .. } => {
                from.saturating_add(self.waiting_count).saturating_add(block)
            }
            Mode::UnsafeInterval { interval } => {
                self.not_before = now.after(interval);
                from
            }
            Mode::Memory => return None,
        };
        if value <= self.durable {
            return None;
        }
        self.requested = value;
        Some(value)
    }

    /// Returns the time at which to call [`poll_extend`](Self::poll_extend) again if nothing else happens.
    #[must_use]
    pub fn deadline(&self) -> Option<Monotonic> {
        let is_idle = self.requested == self.durable;
        (is_idle && self.is_low()).then_some(self.not_before)
    }

    /// Returns whether a background extension is due.
    fn is_low(&self) -> bool {
        self.next > self.extension_threshold()
    }

    /// Returns the value up to which numbers can be issued before the next extension is due.
    fn extension_threshold(&self) -> u64 {
        match self.mode {
            // Every number is already reserved, so no further extension is possible.
            _ if self.durable == u64::MAX => u64::MAX,
            Mode::Reserve { .. } if self.is_fresh => u64::MAX,
            Mode::Reserve { low_water, .. } => self.durable.saturating_sub(low_water),
            Mode::UnsafeInterval { .. } => self.durable,
            Mode::Always | Mode::Group | Mode::Memory => u64::MAX,
        }
    }

    /// Records a completed extension: every number below `value` is durable.
    ///
    /// # Panics
    /// Panics if no extension was requested, or if `value` is less than requested.
    pub fn extended(&mut self, value: u64) {
        assert!(
            self.requested > self.durable,
            "an extension to {value} completed, but none was requested"
        );
        assert!(
            value >= self.requested,
            "requested an extension to {}, but got {value}",
            self.requested
        );
        self.is_fresh = false;
        self.set_durable(value);
    }

    /// Records that the extension was rejected and changed nothing. It is retried after a backoff, or earlier if a
    /// request needs it.
    ///
    /// # Panics
    /// Panics if no extension was requested.
    pub fn refused(&mut self, now: Monotonic) {
        assert!(self.requested > self.durable, "no extension was requested");
        self.not_before = now.after(REFUSED_PAUSE);
        self.set_durable(self.durable);
        self.refill_at = u64::MAX;
        // Abandon a raise that cannot be persisted. The operator gets an error.
        self.floor = self.next;
    }

    /// Sets the durable value, with no extension in flight.
    fn set_durable(&mut self, durable: u64) {
        self.durable = durable;
        self.requested = durable;
        self.issuable = match self.mode {
            Mode::Always | Mode::Group | Mode::Reserve { .. } => durable,
            Mode::UnsafeInterval { .. } | Mode::Memory => u64::MAX,
        };
        if self.floor <= self.issuable {
            self.next = self.next.max(self.floor);
        }
        self.refill_at = self.extension_threshold();
        assert!(
            self.next <= self.issuable,
            "the next number {} exceeds the issuable limit {}",
            self.next,
            self.issuable
        );
    }

    /// Dequeues the first waiter together with its numbers, if they can be issued.
    pub fn pop_issued(&mut self) -> Option<(W, Range<u64>)> {
        let (count, _) = self.waiters.front()?;
        let dealt = self.issue_range(*count)?;
        let (count, waiter) = self.waiters.pop_front()?;
        self.waiting_count -= count.get();
        Some((waiter, dealt))
    }

    /// Dequeues the first waiter without issuing numbers.
    pub fn pop_waiting(&mut self) -> Option<W> {
        let (count, waiter) = self.waiters.pop_front()?;
        self.waiting_count -= count.get();
        Some(waiter)
    }

    /// Stops issuing numbers, because the durable state is no longer known.
    pub fn stop(&mut self) {
        self.issuable = 0;
        self.refill_at = u64::MAX;
    }

    /// Returns the first number that has not been issued.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Returns the first unused number. No number at or above it has been issued, or skipped because an operator raised
    /// the counter. A clean shutdown may release the reserved numbers at or above it.
    #[must_use]
    pub fn unused_from(&self) -> u64 {
        self.next.max(self.floor)
    }

    /// Returns the value below which every number is reserved on disk.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// Returns the number of waiting requests.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Returns the counter's durability mode.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }
}
