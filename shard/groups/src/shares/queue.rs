//! The delivery state of one partition for one share group, as a state machine without clock or I/O.
//!
//! ```text
//!                acquire                accept, reject
//! available ---------------> locked -------------------> done
//!     ^                        |                          ^
//!     +------------------------+--------------------------+
//!       release, lock expires      the same, at the last attempt
//! ```
//!
//! Only *open* (in-flight) records are tracked. A record is open if it has been delivered but is not done. The window
//! limits the number of open records, whereas Kafka limits their offset range. One slow record therefore does not block
//! later records.
//!
//! The queue is stored without its locks, in the record header [`HEADER`] of the group's committed offset. Integers are
//! little-endian.
//!
//! ```text
//! 0 version u8 = 1 | 1 end u64 | 9 runs of open records, each: first offset u64 | count u16 | failed attempts u16
//! ```

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::settings::Settings;
use crate::CoordinatorError;
use crate::limits::SHARE_WINDOW_MAX;

/// The name of the record header that marks a committed offset as belonging to a share group.
pub(crate) const HEADER: &str = "share";

const VERSION: u8 = 1;
const RUN_BYTES: usize = 12;

/// What a member has done with a locked record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// The record is processed or rejected, and is not delivered again.
    Done,
    /// The attempt has failed, and the record is available again.
    Release,
    /// The member is still processing the record, and extends its lock.
    Renew,
}

/// The acknowledgement of consecutive records.
#[derive(Clone, Debug)]
pub struct Acknowledgement {
    /// The offsets of the records.
    pub offsets: Range<u64>,
    /// One disposition for all records, or one per record.
    pub dispositions: Vec<Disposition>,
}

/// The holder of a record lock.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LockHolder {
    pub(super) member: String,
    /// The broker of the member's share session.
    pub(super) broker: i32,
}

/// An acquisition lock on a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) holder: Rc<LockHolder>,
    pub(super) until: Duration,
}

/// The remaining capacity of one response.
#[derive(Debug)]
pub(super) struct ResponseCapacity {
    pub(super) records: usize,
    pub(super) is_empty: bool,
}

/// The delivery state of a partition. Invariants: `open` is sorted and below `end`, and every other offset below `end`
/// is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// The first offset that has never been delivered.
    end: u64,
    open: Vec<OpenRecord>,
    /// Whether the queue has changes that must be stored.
    has_changed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct OpenRecord {
    offset: u64,
    /// The number of delivery attempts that ended with a release or an expired lock.
    failed: u16,
    lock: Option<Lock>,
}

impl Queue {
    /// Creates an empty queue that starts at the offset `start`.
    pub(crate) fn new(start: u64) -> Self {
        Self { end: start, open: Vec::new(), has_changed: false }
    }

    /// Returns the first offset that is not done.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.open.first().map_or(self.end, |open| open.offset)
    }

    /// Returns the number of offsets in `extent` that are not done.
    #[must_use]
    pub fn lag(&self, extent: &Range<u64>) -> u64 {
        let open = self.open.iter().filter(|open| extent.contains(&open.offset)).count();
        open as u64 + extent.end.saturating_sub(self.end.max(extent.start))
    }

    /// Returns whether any lock lasts beyond `now`.
    pub(super) fn is_locked(&self, now: Duration) -> bool {
        self.open.iter().filter_map(|open| open.lock.as_ref()).any(|lock| now < lock.until)
    }

    /// Returns whether the queue has changed since the last call and must be stored. Locks do not count, because they
    /// are not stored.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Locks available records below `high`, oldest first. Returns each offset with the number of its attempt.
    ///
    /// If a record has failed before and this is its last attempt, it is delivered alone. Otherwise a record that
    /// crashes its consumer would also use up the attempts of the records delivered with it.
    pub(super) fn acquire(
        &mut self,
        lock: &Lock,
        high: u64,
        settings: &Settings,
        room: &mut ResponseCapacity,
    ) -> Vec<(u64, u16)> {
        let mut acquired = Vec::new();
        let mut index = 0;
        while room.records > 0 {
            if index == self.open.len() {
                if self.end >= high || index >= settings.window {
                    break;
                }
                self.open.push(OpenRecord { offset: self.end, failed: 0, lock: None });
                self.end += 1;
            }
            let open = &mut self.open[index];
            index += 1;
            let is_last = open.failed > 0 && open.failed + 1 >= settings.attempts;
            if open.lock.is_none() && (room.is_empty || !is_last) {
                open.lock = Some(lock.clone());
                acquired.push((open.offset, open.failed + 1));
                *room = ResponseCapacity {
                    records: if is_last { 0 } else { room.records - 1 },
                    is_empty: false,
                };
            }
        }
        acquired
    }

    /// Applies the acknowledgements from the member that holds `lock`. If an acknowledgement renews a record's lock,
    /// `lock` becomes the new lock.
    ///
    /// # Errors
    /// Fails if the acknowledgements are invalid, or if the member does not hold the lock on one
    /// of the records. The queue is then unchanged.
    pub(super) fn acknowledge(
        &mut self,
        lock: &Lock,
        batches: &[Acknowledgement],
    ) -> Result<(), CoordinatorError> {
        let mut listed = Vec::new();
        for Acknowledgement { offsets, dispositions: types } in batches {
            let is_valid = !offsets.is_empty()
                && (types.len() == 1 || types.len() as u64 == offsets.end - offsets.start);
            if !is_valid {
                return Err(CoordinatorError::InvalidRequest);
            }
            // As in Kafka, acknowledging offsets before the start offset is not an error.
            for offset in offsets.start.max(self.start())..offsets.end {
                let index = self.open.binary_search_by_key(&offset, |open| open.offset).ok();
                let index = index.filter(|index| self.open[*index].is_held_by(&lock.holder.member));
                let place = usize::try_from(offset - offsets.start).unwrap_or(0);
                listed.push((
                    index.ok_or(CoordinatorError::RecordNotLocked)?,
                    types[place % types.len()],
                ));
            }
            // Each record may be listed twice: once to renew its lock, and once to finish or release it.
            if listed.len() > 2 * SHARE_WINDOW_MAX {
                return Err(CoordinatorError::InvalidRequest);
            }
        }
        let mut is_done = vec![false; self.open.len()];
        for (index, kind) in listed {
            let open = &mut self.open[index];
            match kind {
                _ if open.lock.is_none() => {} // The record was listed twice.
                Disposition::Renew => open.lock = Some(lock.clone()),
                Disposition::Release => open.fail(),
                Disposition::Done => is_done[index] = true,
            }
            self.has_changed |= kind != Disposition::Renew;
        }
        let mut is_done = is_done.into_iter();
        self.open.retain(|_| is_done.next() == Some(false));
        Ok(())
    }

    /// Unlocks records that were never sent to the member. This does not count as a delivery attempt.
    pub(super) fn release_unsent(&mut self, member: &str, offsets: &Range<u64>) {
        let within = self.within(offsets);
        for open in self.open[within].iter_mut().filter(|open| open.is_held_by(member)) {
            open.lock = None;
        }
    }

    /// Marks `offsets` as done, because they have no records.
    pub(super) fn skip(&mut self, offsets: &Range<u64>) {
        let within = self.within(offsets);
        self.has_changed |= self.open.drain(within).len() > 0;
        if offsets.contains(&self.end) {
            (self.end, self.has_changed) = (offsets.end, true);
        }
    }

    /// Discards the state for offsets at or above `high`. The partition has lost those records, and will reuse their
    /// offsets.
    pub(super) fn truncate_to(&mut self, high: u64) {
        self.open.retain(|open| open.offset < high);
        self.end = self.end.min(high);
    }

    /// Releases the locks for which `over` returns `true`, and counts each as a failed delivery attempt. Returns the
    /// offsets of the records that are dropped because they have no attempts left.
    pub(super) fn expire(&mut self, over: impl Fn(&Lock) -> bool, settings: &Settings) -> Vec<u64> {
        for open in self.open.iter_mut().filter(|open| open.lock.as_ref().is_some_and(&over)) {
            open.fail();
            self.has_changed = true;
        }
        let spent = |open: &mut OpenRecord| open.lock.is_none() && open.failed >= settings.attempts;
        let given_up: Vec<u64> = self.open.extract_if(.., spent).map(|open| open.offset).collect();
        self.has_changed |= !given_up.is_empty();
        if self.open.is_empty() {
            self.open = Vec::new(); // An idle queue frees its buffer.
        }
        given_up
    }

    /// Encodes the queue as the value of its record header.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[VERSION][..], &self.end.to_le_bytes()].concat();
        let follows = |one: &OpenRecord, next: &OpenRecord| {
            one.offset + 1 == next.offset && one.failed == next.failed
        };
        for run in self.open.chunk_by(follows) {
            bytes.extend(run[0].offset.to_le_bytes());
            bytes.extend(
                u16::try_from(run.len()).expect("the window size fits in u16").to_le_bytes(),
            );
            bytes.extend(run[0].failed.to_le_bytes());
        }
        bytes
    }

    /// Decodes a header value. Returns `None` if it is invalid or has another version.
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
            queue.open.extend((first..next).map(|offset| OpenRecord {
                offset,
                failed,
                lock: None,
            }));
        }
        Some(queue)
    }

    /// Returns the range of indexes in `open` that covers `offsets`.
    fn within(&self, offsets: &Range<u64>) -> Range<usize> {
        let place = |offset| self.open.partition_point(|open| open.offset < offset);
        place(offsets.start)..place(offsets.end.max(offsets.start))
    }
}

impl OpenRecord {
    fn is_held_by(&self, member: &str) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.holder.member == member)
    }

    fn fail(&mut self) {
        (self.lock, self.failed) = (None, self.failed + 1);
    }
}

#[cfg(test)]
mod tests;
