//! Issues the ticks of a core's id slots. Each tick is issued at most once, even across restarts.
//!
//! An id slot counts in ticks ([`crate::scarab`]). The next range of ids starts at the tick after the last issued one,
//! or at the clock's tick if that is later. A clock change therefore cannot make a slot repeat an id while the process
//! runs. Only one timestamp survives a restart: the *high-water mark*, in milliseconds, which all slots of the core
//! share. The mark on disk is always ahead of every issued id, and all slots start from it after a restart. Maintaining
//! the mark costs one fsync per second while ids are issued, regardless of their number. An idle minter needs no
//! fsyncs.
//!
//! ```text
//!  dealt so far         durable = everything below may be dealt
//! ─────────────┤····················├──────────────────> time
//!              newest               └ extended before less than a second is left
//! ```
//!
//! An id slot provides 8192 ids per millisecond, and runs ahead of the clock if demand is higher. Once a slot is
//! [`SLOT_LEAD_MS`] ahead, the next slot takes over. The caller has to wait only if the next slot is [`AHEAD_MS_MAX`]
//! ahead. Issuing costs a comparison and an addition, whether for one id or a million.
//!
//! Two alternatives were rejected. A high-water mark per id slot would need a thousand files with nearly the same
//! value. Persisting the sequence number instead of the timestamp could repeat a sequence number within the same
//! millisecond after the clock has gone back.

use std::ops::Range;

use crate::limits::{AHEAD_MS_MAX, DEAL_COUNT_MAX, READY_COUNT_MAX};
use crate::pharaoh::{Block, SlotSet};
use crate::scarab::{IDS_PER_MS, SEQUENCE_BITS, ScarabId, Slot, TIME_MS_END, Tick};

/// Milliseconds that an id slot may run ahead of the clock before the next slot takes over. The clocks of different
/// nodes differ by this much anyway.
pub const SLOT_LEAD_MS: u64 = 10;
/// The *reserve*: the number of milliseconds by which the high-water mark is set ahead of the clock and the issued ids.
/// The mark is extended when half of the reserve is left. This costs one fsync per second while ids are issued.
///
/// If a process starts while its high-water mark is ahead of the clock, its reserve is limited to its uptime; see
/// [`RESERVE_MS_MIN`].
pub const RESERVE_MS: u64 = 2_000;
/// The reserve, in milliseconds, of a newly started process whose previous high-water mark is still ahead of the clock.
/// It is small so that repeated restarts do not push ids ever further ahead of the clock.
pub const RESERVE_MS_MIN: u64 = 50;
/// The high-water mark keeps being extended for this many milliseconds after the last request. A caller that needs ids
/// every few seconds therefore never waits for the disk.
pub const KEEP_MS: u64 = 10_000;

const _: () = assert!(SLOT_LEAD_MS < AHEAD_MS_MAX);
const _: () = assert!(
    READY_COUNT_MAX / IDS_PER_MS < RESERVE_MS / 2,
    "the longest run of ids must fit in the reserve that is left when an extension starts"
);

/// The reason why ids cannot be issued right now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// All id slots have reached their maximum lead over the clock.
    #[error("the id slots have already issued all ids for the next few seconds: wait {wait_ms} ms")]
    Ahead {
        /// Milliseconds until a slot can issue ids again.
        wait_ms: u64,
    },
    /// The high-water mark must be extended first; see [`Minter::poll_extend`].
    #[error("the high-water mark of ids is being written")]
    NotDurable,
    /// The time range that ids can represent has ended.
    #[error("the time range of ids is exhausted")]
    Exhausted,
}

/// An id slot and the number of its next tick.
#[derive(Clone, Copy, Debug)]
struct Lane {
    slot: Slot,
    next: u64,
}

/// The id generator of one core. All times are milliseconds since the Scarab epoch.
///
/// Invariants: a lane's `next` never decreases; every issued tick is below `durable_ms`; `durable_ms <= requested_ms`.
#[derive(Debug)]
pub struct Minter {
    lanes: Vec<Lane>,
    /// The index of the current lane.
    turn: usize,
    /// The ticks of the current id slot that [`take`](Self::take) may issue.
    reserved: Range<u64>,
    /// The tick after the newest issued tick of any id slot.
    newest: u64,
    /// The high-water mark on disk. All earlier timestamps are reserved.
    durable_ms: u64,
    /// The requested high-water mark. It exceeds `durable_ms` while an extension is in flight.
    requested_ms: u64,
    /// The high-water mark that is needed to satisfy the last request for ids that was not ready.
    needed_ms: u64,
    /// The time at which the minter was created. It is backdated if the minter may use the full reserve immediately.
    started_ms: u64,
    /// The time of the last request for ids.
    last_request_ms: u64,
    /// The number of ids issued.
    issued: u64,
}

impl Minter {
    /// Creates a minter that issues no id with a timestamp before `floor_ms`, the highest mark of all earlier runs of
    /// the process. The minter issues nothing until the mark has been extended. Its creation at `now_ms` counts as a
    /// request for ids.
    ///
    /// # Panics
    /// Panics if `slots` is empty.
    #[must_use]
    pub fn new(slots: &SlotSet, floor_ms: u64, now_ms: u64) -> Self {
        assert!(!slots.is_empty(), "a minter needs at least one slot");
        let floor = floor_ms << SEQUENCE_BITS;
        Self {
            lanes: slots.iter().map(|slot| Lane { slot, next: floor }).collect(),
            turn: 0,
            reserved: floor..floor,
            newest: floor,
            durable_ms: floor_ms,
            requested_ms: floor_ms,
            needed_ms: floor_ms,
            started_ms: if now_ms > floor_ms { now_ms.saturating_sub(RESERVE_MS) } else { now_ms },
            last_request_ms: now_ms,
            issued: 0,
        }
    }

    /// Creates a minter without a durable high-water mark. It issues ids from `floor_ms` on. These ids are unique only
    /// within the minter's lifetime.
    ///
    /// # Panics
    /// Panics if `slots` is empty.
    #[must_use]
    pub fn in_memory(slots: &SlotSet, floor_ms: u64) -> Self {
        let boundless = TIME_MS_END;
        Self {
            durable_ms: boundless,
            requested_ms: boundless,
            ..Self::new(slots, floor_ms, floor_ms)
        }
    }

    /// Prepares `count` ids from one slot for [`take`](Self::take), replacing any earlier preparation. Ids that are not
    /// taken remain available.
    ///
    /// # Errors
    /// Returns `NotReady` if the ids cannot be issued yet.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`READY_COUNT_MAX`].
    #[inline]
    pub fn ready(&mut self, count: u64, now_ms: u64) -> Result<(), NotReady> {
        assert!(
            count <= READY_COUNT_MAX,
            "requested {count} ids, but the limit is {READY_COUNT_MAX}"
        );
        self.last_request_ms = self.last_request_ms.max(now_ms);
        self.reserved.end = self.reserved.start;
        if self.ahead_ms(now_ms) > SLOT_LEAD_MS {
            self.turn = (self.turn + 1) % self.lanes.len();
            let ahead_ms = self.ahead_ms(now_ms);
            if ahead_ms > AHEAD_MS_MAX {
                return Err(NotReady::Ahead { wait_ms: ahead_ms - AHEAD_MS_MAX });
            }
        }
        let now = now_ms.min(TIME_MS_END) << SEQUENCE_BITS;
        let first = self.lanes[self.turn].next.max(now);
        let end = first + count;
        if end > self.durable_ms << SEQUENCE_BITS {
            if end > TIME_MS_END << SEQUENCE_BITS {
                return Err(NotReady::Exhausted);
            }
            self.needed_ms = end.div_ceil(IDS_PER_MS);
            return Err(NotReady::NotDurable);
        }
        self.reserved = first..end;
        Ok(())
    }

    /// Issues the next `count` of the ids that [`ready`](Self::ready) prepared, and returns the first. The others have
    /// consecutive ticks ([`ScarabId::nth`]). No other call may come between `ready` and `take`.
    ///
    /// # Panics
    /// Panics if `count` is zero or exceeds the number of prepared ids.
    #[inline]
    pub fn take(&mut self, count: u32) -> ScarabId {
        let Range { start: first, end } = self.reserved;
        assert!(count > 0, "cannot take zero ids");
        assert!(
            u64::from(count) <= end - first,
            "requested {count} ids, but only {} are prepared",
            end - first
        );
        let lane = &mut self.lanes[self.turn];
        assert!(lane.next <= first, "tick {first} is below the slot's next tick {}", lane.next);
        lane.next = first + u64::from(count);
        self.reserved.start = lane.next;
        self.newest = self.newest.max(lane.next);
        self.issued += u64::from(count);
        ScarabId::new(lane.slot, Tick::new(first).expect("the tick is below the high-water mark"))
    }

    /// Allocates a block of `count` ids, which the recipient issues itself.
    ///
    /// # Errors
    /// Returns `NotReady` if the ids cannot be issued yet.
    ///
    /// # Panics
    /// Panics if `count` is zero or exceeds [`DEAL_COUNT_MAX`].
    #[inline]
    pub fn allocate_block(&mut self, count: u32, now_ms: u64) -> Result<Block, NotReady> {
        assert!(
            count <= DEAL_COUNT_MAX,
            "requested a block of {count} ids, but the limit is {DEAL_COUNT_MAX}"
        );
        self.ready(u64::from(count), now_ms)?;
        Ok(self.take_block(count))
    }

    /// Allocates a block like [`allocate_block`](Self::allocate_block), with all timestamps inside `window_ms`.
    ///
    /// # Errors
    /// Returns `NotReady` if the ids cannot be issued yet, or would not fit in the window.
    pub fn allocate_within(
        &mut self,
        count: u32,
        window_ms: Range<u64>,
    ) -> Result<Block, NotReady> {
        self.ready(count.into(), window_ms.start)?;
        let end_ms = self.reserved.end.div_ceil(IDS_PER_MS);
        if end_ms > window_ms.end {
            return Err(NotReady::Ahead { wait_ms: end_ms - window_ms.end });
        }
        Ok(self.take_block(count))
    }

    fn take_block(&mut self, count: u32) -> Block {
        let first = self.take(count);
        Block::new(first.slot(), first.tick(), count).expect("the block's ticks were just issued")
    }

    /// Returns the high-water mark to write now, if an extension is due. An extension is due if less than half of the
    /// reserve is left, ids were requested recently, and no write is in flight. Report the result of the write with
    /// [`extended`](Self::extended) or [`not_extended`](Self::not_extended).
    pub fn poll_extend(&mut self, now_ms: u64) -> Option<u64> {
        if self.extend_in_ms(now_ms)? > 0 {
            return None;
        }
        let mark_ms = self.needed_ms(now_ms) + self.reserve_ms(now_ms);
        self.requested_ms = mark_ms.min(TIME_MS_END);
        Some(self.requested_ms)
    }

    /// Returns the milliseconds until [`poll_extend`](Self::poll_extend) has a mark to write, assuming that no ids are
    /// issued meanwhile. Returns `None` if only a request for ids or the end of a write can make an extension due.
    #[must_use]
    pub fn extend_in_ms(&self, now_ms: u64) -> Option<u64> {
        let idle = now_ms.saturating_sub(self.last_request_ms) > KEEP_MS;
        if self.is_extending() || idle || self.durable_ms == TIME_MS_END {
            return None;
        }
        let left_ms = self.durable_ms.saturating_sub(self.needed_ms(now_ms));
        Some((left_ms + 1).saturating_sub(self.reserve_ms(now_ms) / 2))
    }

    /// Records that the requested mark is durable.
    ///
    /// # Panics
    /// Panics if no extension is in flight.
    pub fn extended(&mut self) {
        assert!(self.is_extending(), "no extension in flight");
        self.durable_ms = self.requested_ms;
    }

    /// Records that the requested mark was not written, and withdraws the request.
    pub fn not_extended(&mut self) {
        self.requested_ms = self.durable_ms;
    }

    /// Returns whether a mark is being written.
    #[must_use]
    pub const fn is_extending(&self) -> bool {
        self.requested_ms > self.durable_ms
    }

    /// Returns the milliseconds by which the current id slot is ahead of the clock.
    #[must_use]
    pub fn ahead_ms(&self, now_ms: u64) -> u64 {
        (self.lanes[self.turn].next >> SEQUENCE_BITS).saturating_sub(now_ms)
    }

    /// Returns the high-water mark. After a restart, no id has an earlier timestamp.
    #[must_use]
    pub const fn high_water_ms(&self) -> u64 {
        self.durable_ms
    }

    /// Returns the number of slots.
    #[must_use]
    pub const fn slots(&self) -> usize {
        self.lanes.len()
    }

    /// Returns the number of ids issued since the minter was created.
    #[must_use]
    pub const fn issued_count(&self) -> u64 {
        self.issued
    }

    /// Returns the milliseconds by which the mark is set ahead of the required minimum.
    fn reserve_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.started_ms).clamp(RESERVE_MS_MIN, RESERVE_MS)
    }

    /// Returns the timestamp that the high-water mark must at least reach.
    fn needed_ms(&self, now_ms: u64) -> u64 {
        now_ms.max(self.newest >> SEQUENCE_BITS).max(self.needed_ms)
    }
}

#[cfg(test)]
mod tests;
