//! One partition as the queue of one share group: a machine without clock and sockets.
//!
//! ```text
//!                acquire                accept, reject
//! available ---------------> locked -------------------> done
//!     ^                        |                          ^
//!     +------------------------+--------------------------+
//!       release, lock expires      the same, at the last attempt
//! ```
//!
//! Only *open* records are kept: those that were handed out and are not done. The window limits their number, not the distance
//! between them as in Kafka, so one slow record does not hold up those behind it.
//!
//! It is stored as the header [`HEADER`] of the group's position, without the locks. Integers are little-endian.
//!
//! ```text
//! 0 version u8 = 1 | 1 end u64 | 9 runs of open records, each: first offset u64 | count u16 | failed attempts u16
//! ```

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::settings::Settings;
use crate::error;
use crate::limits::SHARE_WINDOW_MAX;
use crate::messages::shares::{AcknowledgementBatch, AcquiredRecords};

/// The name of the header that makes a position that of a share group.
pub(crate) const HEADER: &str = "share";

const VERSION: u8 = 1;
const RUN_BYTES: usize = 12;

// What a member says of a record. It reports a gap for an offset that its batch does not have.
const GAP: i8 = 0;
pub(super) const RELEASE: i8 = 2;
pub(super) const RENEW: i8 = 4;

/// Who has locked a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) member: String,
    /// The broker of its session.
    pub(super) broker: i32,
}

/// A claim on a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) holder: Rc<Holder>,
    pub(super) until: Duration,
}

/// What one answer may still take.
#[derive(Debug)]
pub(super) struct Room {
    pub(super) records: usize,
    pub(super) is_empty: bool,
}

/// Invariant: `open` is ordered and below `end`; every other offset below `end` is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    /// The first offset that was never handed out.
    end: u64,
    open: Vec<Open>,
    /// Whether something has happened that has to be stored.
    has_changed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Open {
    offset: u64,
    /// Attempts that ended with a release or an expired lock.
    failed: u16,
    lock: Option<Lock>,
}

impl Queue {
    /// One that begins at an offset.
    pub(crate) fn new(start: u64) -> Self {
        Self { end: start, open: Vec::new(), has_changed: false }
    }

    /// The first offset that is not done.
    pub(super) fn start(&self) -> u64 {
        self.open.first().map_or(self.end, |open| open.offset)
    }

    /// How many of a partition's offsets are not done.
    pub(super) fn lag(&self, extent: &Range<u64>) -> u64 {
        let open = self.open.iter().filter(|open| extent.contains(&open.offset)).count();
        open as u64 + extent.end.saturating_sub(self.end.max(extent.start))
    }

    /// Whether a lock lasts beyond `now`.
    pub(super) fn is_locked(&self, now: Duration) -> bool {
        self.open.iter().filter_map(|open| open.lock.as_ref()).any(|lock| now < lock.until)
    }

    /// Whether it has to be stored since the last call. Locks need not be.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Locks available records below `high`, the oldest first.
    ///
    /// A record that has failed before comes alone at its last attempt. Otherwise one that crashes its reader would use up the attempts
    /// of all that come with it.
    pub(super) fn acquire(
        &mut self,
        lock: &Lock,
        high: u64,
        settings: &Settings,
        room: &mut Room,
    ) -> Vec<AcquiredRecords> {
        let mut acquired = Vec::new();
        let mut index = 0;
        while room.records > 0 {
            if index == self.open.len() {
                if self.end >= high || index >= settings.window {
                    break;
                }
                self.open.push(Open { offset: self.end, failed: 0, lock: None });
                self.end += 1;
            }
            let open = &mut self.open[index];
            index += 1;
            let is_last = open.failed > 0 && open.failed + 1 >= settings.attempts;
            if open.lock.is_none() && (room.is_empty || !is_last) {
                open.lock = Some(lock.clone());
                extend(&mut acquired, open.offset, (open.failed + 1).cast_signed());
                *room =
                    Room { records: if is_last { 0 } else { room.records - 1 }, is_empty: false };
            }
        }
        acquired
    }

    /// Takes what the holder of `lock` says of records; renewed ones get that lock.
    ///
    /// # Errors
    /// Kafka's code if it makes no sense, or one of the records is not locked by that member. Then nothing has changed.
    pub(super) fn acknowledge(
        &mut self,
        lock: &Lock,
        batches: &[AcknowledgementBatch],
    ) -> Result<(), i16> {
        let mut said = Vec::new();
        for batch in batches {
            let types = &batch.acknowledge_types;
            let offsets = offsets(batch.first_offset, batch.last_offset);
            let is_sound = !offsets.is_empty()
                && (types.len() == 1 || types.len() as u64 == offsets.end - offsets.start)
                && types.iter().all(|kind| (GAP..=RENEW).contains(kind));
            if !is_sound {
                return Err(error::INVALID_REQUEST);
            }
            // As in Kafka, it is no error to speak of what lies before the start.
            for offset in offsets.start.max(self.start())..offsets.end {
                let index = self.open.binary_search_by_key(&offset, |open| open.offset).ok();
                let index = index.filter(|index| self.open[*index].is_held_by(&lock.holder.member));
                let place = usize::try_from(offset - offsets.start).unwrap_or(0);
                said.push((index.ok_or(error::INVALID_RECORD_STATE)?, types[place % types.len()]));
            }
            // Each record may be renewed and then settled.
            if said.len() > 2 * SHARE_WINDOW_MAX {
                return Err(error::INVALID_REQUEST);
            }
        }
        let mut is_done = vec![false; self.open.len()];
        for (index, kind) in said {
            let open = &mut self.open[index];
            match kind {
                _ if open.lock.is_none() => {} // named twice
                RENEW => open.lock = Some(lock.clone()),
                RELEASE => open.fail(),
                _ => is_done[index] = true,
            }
            self.has_changed |= kind != RENEW;
        }
        let mut is_done = is_done.into_iter();
        self.open.retain(|_| is_done.next() == Some(false));
        Ok(())
    }

    /// Unlocks records that a member has never got. That is no attempt.
    pub(super) fn give_back(&mut self, member: &str, offsets: &Range<u64>) {
        let within = self.within(offsets);
        for open in self.open[within].iter_mut().filter(|open| open.is_held_by(member)) {
            open.lock = None;
        }
    }

    /// Takes note that there are no records at these offsets.
    pub(super) fn skip(&mut self, offsets: &Range<u64>) {
        let within = self.within(offsets);
        self.has_changed |= self.open.drain(within).len() > 0;
        if offsets.contains(&self.end) {
            (self.end, self.has_changed) = (offsets.end, true);
        }
    }

    /// Forgets what lies at `high` and beyond: the partition has lost these records, and will give their offsets to new ones.
    pub(super) fn cut(&mut self, high: u64) {
        self.open.retain(|open| open.offset < high);
        self.end = self.end.min(high);
    }

    /// Ends the locks that are `over`, each as a failed attempt. Returns the offsets that are given up, because they have no attempt left.
    pub(super) fn expire(&mut self, over: impl Fn(&Lock) -> bool, settings: &Settings) -> Vec<u64> {
        for open in self.open.iter_mut().filter(|open| open.lock.as_ref().is_some_and(&over)) {
            open.fail();
            self.has_changed = true;
        }
        let spent = |open: &mut Open| open.lock.is_none() && open.failed >= settings.attempts;
        let given_up: Vec<u64> = self.open.extract_if(.., spent).map(|open| open.offset).collect();
        self.has_changed |= !given_up.is_empty();
        if self.open.is_empty() {
            self.open = Vec::new(); // an idle queue takes no memory
        }
        given_up
    }

    /// The value of its header.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[VERSION][..], &self.end.to_le_bytes()].concat();
        let follows =
            |one: &Open, next: &Open| one.offset + 1 == next.offset && one.failed == next.failed;
        for run in self.open.chunk_by(follows) {
            bytes.extend(run[0].offset.to_le_bytes());
            bytes.extend(u16::try_from(run.len()).expect("the window is small").to_le_bytes());
            bytes.extend(run[0].failed.to_le_bytes());
        }
        bytes
    }

    /// What a header says, or `None` if it is not a sound one of this version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&VERSION, rest) = bytes.split_first()? else { return None };
        let (end, rest) = rest.split_first_chunk()?;
        let (runs, []) = rest.as_chunks::<RUN_BYTES>() else { return None };
        let (mut queue, mut next) = (Self::new(u64::from_le_bytes(*end)), 0);
        for [first @ .., c0, c1, f0, f1] in runs {
            let (first, count) = (u64::from_le_bytes(*first), u16::from_le_bytes([*c0, *c1]));
            if first < next || queue.open.len() + usize::from(count) > SHARE_WINDOW_MAX {
                return None;
            }
            next = first.checked_add(count.into()).filter(|next| *next <= queue.end)?;
            let failed = u16::from_le_bytes([*f0, *f1]);
            queue.open.extend((first..next).map(|offset| Open { offset, failed, lock: None }));
        }
        Some(queue)
    }

    /// The places in `open` of these offsets.
    fn within(&self, offsets: &Range<u64>) -> Range<usize> {
        let place = |offset| self.open.partition_point(|open| open.offset < offset);
        place(offsets.start)..place(offsets.end.max(offsets.start))
    }
}

impl Open {
    fn is_held_by(&self, member: &str) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.holder.member == member)
    }

    fn fail(&mut self) {
        (self.lock, self.failed) = (None, self.failed + 1);
    }
}

/// The offsets from `first` up to and including `last`; none if one of them is negative.
pub(super) fn offsets(first: i64, last: i64) -> Range<u64> {
    match (u64::try_from(first), u64::try_from(last)) {
        (Ok(first), Ok(last)) => first..last + 1,
        _ => 0..0,
    }
}

/// Adds a record behind others.
pub(super) fn extend(ranges: &mut Vec<AcquiredRecords>, offset: u64, delivery_count: i16) {
    let offset = offset.cast_signed();
    match ranges.last_mut() {
        Some(last) if last.last_offset + 1 == offset && last.delivery_count == delivery_count => {
            last.last_offset = offset;
        }
        _ => ranges.push(AcquiredRecords {
            first_offset: offset,
            last_offset: offset,
            delivery_count,
        }),
    }
}

#[cfg(test)]
mod tests;
