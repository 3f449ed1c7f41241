//! The queue of write groups that accumulate while a write is in flight, and its size limits.
//!
//! Appends that wait for the disk have a per-partition limit on queued bytes, because queuing more would only add
//! latency. Appends that were acknowledged at `memory` durability have no waiting producer. A burst of such appends may
//! therefore use the core's memory budget, which all partitions on the core share.
//!
//! Readers of a log with `memory` durability can see the queued write groups. These readers receive copies, because the
//! buffer of a queued group still changes: its commit mark and the bytes before the mark are filled in later. After a
//! group is written, the tail serves readers from the group's own buffer.

use std::collections::{VecDeque, vec_deque};

use pyralog_runtime::buffer::Slice;

use super::group::{GroupPosition, WriteGroup};
use crate::budget::{Budget, BudgetReservation};
use crate::durability::Durability;
use crate::ids::{Offset, Timestamp};
use crate::limits::{GATHER_LARGE_BYTES, GATHERED_BYTES_MAX, UNWRITTEN_BYTES_MIN};
use crate::segment::{BLOCK_BYTES, FilePosition};
use crate::tail::{self, GroupReadRequest};

/// The queued write groups, oldest first. Invariant: their offsets are consecutive.
#[derive(Debug)]
pub(super) struct WriteGroupQueue {
    groups: VecDeque<WriteGroup>,
    /// The memory reservation for all queued groups that will be written to a file.
    reservation: BudgetReservation,
    /// The size in bytes of the queued appends that wait for the disk.
    awaited_bytes: usize,
    /// The total size in bytes of all batches that were ever queued.
    bytes: u64,
}

impl WriteGroupQueue {
    /// Creates an empty queue that uses `budget` for records acknowledged at `memory` durability.
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            groups: VecDeque::new(),
            reservation: budget.empty_reservation(),
            awaited_bytes: 0,
            bytes: 0,
        }
    }

    /// Returns whether an append of `len` bytes at `level` must wait until a group is written. `limit` is the file
    /// position by which the segment's groups must end.
    pub(super) fn is_full(&self, len: usize, level: Durability, limit: FilePosition) -> bool {
        if level > Durability::Memory {
            return self.awaited_bytes > 0 && self.awaited_bytes + len > GATHERED_BYTES_MAX;
        }
        let fits = self.groups.back().is_some_and(|group| {
            len <= group.remaining() && group.next_position().plus(len as u64) <= limit
        });
        // A new group starts with a partial block and a commit mark, and is padded to whole blocks.
        let buffer = (len + 2 * BLOCK_BYTES).max(GATHER_LARGE_BYTES) as u64;
        !fits && !self.reservation.may_share(buffer, UNWRITTEN_BYTES_MIN)
    }

    /// Queues a write group that will be written to a file. `level` is the durability of its first append. Returns
    /// `None` if the core's budget cannot provide the memory.
    pub(super) fn push_for_file(&mut self, group: WriteGroup, level: Durability) -> Option<()> {
        let bytes = group.capacity() as u64;
        if level > Durability::Memory {
            self.reservation.resize(self.reservation.bytes() + bytes);
        } else if !self.reservation.try_share(bytes, UNWRITTEN_BYTES_MIN) {
            return None;
        }
        self.push(group);
        Some(())
    }

    /// Adds a group without charging the core's budget. An in-memory log has its own budget.
    pub(super) fn push(&mut self, mut group: WriteGroup) {
        group.bytes_before = self.bytes;
        self.groups.push_back(group);
    }

    /// Makes room for `bytes` more in the last group, growing its buffer to at most `capacity_max`. Returns whether
    /// there is room.
    pub(super) fn reserve(&mut self, bytes: usize, capacity_max: usize) -> bool {
        let Some(group) = self.groups.back_mut() else { return false };
        if bytes <= group.remaining() {
            return true;
        }
        let before = group.capacity();
        let has_room = group.reserve(bytes, capacity_max);
        if self.reservation.bytes() > 0 {
            self.reservation.resize(self.reservation.bytes() + (group.capacity() - before) as u64);
        }
        has_room
    }

    /// Accounts for an append of `len` bytes at `level` that was added to the last write group. Returns that group.
    pub(super) fn record_append(
        &mut self,
        len: usize,
        level: Durability,
    ) -> Option<&mut WriteGroup> {
        self.bytes += len as u64;
        let group = self.groups.back_mut()?;
        if level > Durability::Memory {
            self.awaited_bytes += len;
            group.awaited_bytes += len;
        }
        Some(group)
    }

    /// Removes and returns the oldest group, which is about to be written.
    pub(super) fn pop_front(&mut self) -> Option<WriteGroup> {
        let group = self.groups.pop_front()?;
        self.awaited_bytes -= group.awaited_bytes;
        self.reservation.resize(self.reservation.bytes().saturating_sub(group.capacity() as u64));
        Some(group)
    }

    /// Removes and returns all write groups, for a caller that will keep them in memory permanently. Their memory
    /// remains charged to the budget.
    pub(super) fn take_all_keeping_reservation(&mut self) -> VecDeque<WriteGroup> {
        self.awaited_bytes = 0;
        std::mem::take(&mut self.groups)
    }

    /// Drops all groups.
    pub(super) fn clear(&mut self) {
        self.groups.clear();
        self.awaited_bytes = 0;
        self.reservation.resize(0);
    }

    /// Returns the size in bytes of the queued batches, from the start of the group that contains `offset`.
    pub(super) fn bytes_from(&self, offset: Offset) -> u64 {
        self.groups.get(self.group_of(offset)).map_or(0, |group| self.bytes - group.bytes_before)
    }

    /// Appends copies of batches to `slices`, from the batch that contains `from` up to `limit`. Copies at most
    /// `bytes_max` bytes, but at least one batch. Returns the offset range, or `None` if `from` is not in the queue.
    pub(super) fn read(
        &self,
        from: Offset,
        limit: Offset,
        bytes_max: usize,
        slices: &mut Vec<Slice>,
    ) -> Option<(Offset, Offset)> {
        let first = self.groups.get(self.group_of(from)).filter(|group| group.base <= from)?;
        let wanted = GroupReadRequest { from, limit, room: bytes_max, any: true };
        let (slice, offsets) = tail::copy_of(first.body(), &wanted)?;
        slices.push(slice);
        Some(offsets)
    }

    /// Returns the offset of the first batch that has a record created at or after `time`.
    pub(super) fn first_created(&self, time: Timestamp) -> Option<Offset> {
        self.groups.iter().find_map(|group| tail::first_created_in(group.body(), time))
    }

    /// Checks, in debug builds, that the groups are contiguous both in their offsets and in their segment files.
    pub(super) fn check_invariants(&self) {
        for (before, group) in self.groups.iter().zip(self.groups.iter().skip(1)) {
            debug_assert_eq!(before.end, group.base, "queued groups must have contiguous offsets");
            let next = GroupPosition { position: before.next_position(), ..before.place };
            let rolled =
                GroupPosition { segment: group.base, position: FilePosition::STREAM_START };
            debug_assert!([next, rolled].contains(&group.place), "{:?} is misplaced", group.place);
        }
        let awaited: usize = self.groups.iter().map(|group| group.awaited_bytes).sum();
        debug_assert_eq!(self.awaited_bytes, awaited, "the backpressure count is wrong");
    }

    /// Returns the index of the group that contains `offset`, or the number of groups if the offset is after all of
    /// them.
    fn group_of(&self, offset: Offset) -> usize {
        self.groups.partition_point(|group| group.end <= offset)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn front(&self) -> Option<&WriteGroup> {
        self.groups.front()
    }

    pub(super) fn back(&self) -> Option<&WriteGroup> {
        self.groups.back()
    }

    pub(super) fn back_mut(&mut self) -> Option<&mut WriteGroup> {
        self.groups.back_mut()
    }

    pub(super) fn iter(&self) -> vec_deque::Iter<'_, WriteGroup> {
        self.groups.iter()
    }

    pub(super) fn iter_mut(&mut self) -> vec_deque::IterMut<'_, WriteGroup> {
        self.groups.iter_mut()
    }
}
