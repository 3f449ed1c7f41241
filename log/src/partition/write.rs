//! Decides what to write and sync and when, and handles the success or failure of each operation.

use std::ops::Range;
use std::time::Duration;

use pyralog_runtime::buffer::Buffer;
use pyralog_runtime::time::Monotonic;

use super::append::DependentAppend;
use super::group::{FinishedWriteGroup, GroupPosition, WriteGroup};
use super::{
    AppendError, AppendOutcome, ClockReadings, ClosedSegment, PartitionConfigChanges,
    PartitionPhase, PartitionStateMachine, Role, SegmentWriteHead, StorageFault, WaitingAppend,
};
use crate::batch::MARK_BYTES;
use crate::durability::{Acks, Durability};
use crate::ids::{Offset, Timestamp};
use crate::index::Index;
use crate::limits::{
    IDLE_MARK_AFTER, NO_SPACE_RETRY_AFTER, TAIL_IDLE_AFTER, UNSYNCED_AGE_MAX, UNSYNCED_BYTES_MAX,
};
use crate::mark::{Mark, MarkFlags, StampKey};
use crate::segment::FilePosition;
use crate::tail::{GroupSpan, Tail};

/// The way in which a write group is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    /// A write without a sync.
    Plain,
    /// A synchronous write, which is on stable storage when it completes.
    Synced,
    /// A write followed by a sync of the file, because earlier bytes are also unsynced.
    PlainThenSync,
}

/// One write of whole blocks.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) position: FilePosition,
    pub(crate) buffer: Buffer,
    pub(crate) mode: WriteMode,
    /// The range of `buffer` that holds the commit mark and the batches.
    pub(crate) group: Range<usize>,
}

/// The I/O operation that the writer task must perform next.
#[derive(Debug)]
pub(crate) enum WriterOperation {
    /// Write to the active segment, then call [`PartitionStateMachine::written`]. On failure, call
    /// `PartitionStateMachine::handle_no_space` or `PartitionStateMachine::poison`.
    Write(Write),
    /// Create the segment that starts at this offset, then call [`PartitionStateMachine::rolled`]. On failure, call
    /// `PartitionStateMachine::handle_no_space` or `PartitionStateMachine::poison`. All earlier records are synced.
    Roll(Offset),
    /// Sync the active segment while writes continue, then call [`PartitionStateMachine::synced`] or
    /// [`PartitionStateMachine::poison`].
    Sync,
}

/// The write group that is being written.
#[derive(Debug)]
pub(super) struct GroupInFlight {
    /// The first offset of the group. It equals `end` if the write contains only a commit mark.
    base: Offset,
    pub(super) end: Offset,
    place: GroupPosition,
    end_position: FilePosition,
    synced_in_mark: Offset,
    flags: MarkFlags,
    acknowledged: bool,
    write: Write,
    /// Whether the write failed because the disk was full, and must be retried.
    needs_retry: bool,
}

impl PartitionStateMachine {
    /// Returns the next I/O operation. After `None`, there is no work until an event occurs or [`Self::wakes_in`] has
    /// elapsed.
    #[inline(never)] // `perf/instructions` finds this function by its name.
    pub(crate) fn poll(&mut self, now: ClockReadings) -> Option<WriterOperation> {
        match self.phase {
            PartitionPhase::Poisoned(_) | PartitionPhase::Closed => return None,
            PartitionPhase::DiskFull(_, retry_at) if now.monotonic < retry_at => return None,
            _ if self.is_memory() => {
                if self.is_memory_replica() {
                    self.seal_memory_group(); // The leader sends only the records in the tail.
                } else {
                    self.expire(now);
                    self.report_memory();
                }
                if self.phase == PartitionPhase::Closing {
                    self.enter_closed_phase();
                }
                return None;
            }
            _ => {}
        }
        if let Some(flight) = &mut self.in_flight {
            let again = std::mem::take(&mut flight.needs_retry);
            return again.then(|| WriterOperation::Write(flight.write.clone()));
        }
        let sync_due = self.sync_due(now);
        if sync_due && self.syncing.is_none() {
            return Some(self.start_sync());
        }
        let next = self.queue.front().map(|group| group.place.segment);
        if let Some(segment) = next.or_else(|| self.idle_roll()) {
            if segment == self.head.segment {
                return Some(self.write_group());
            }
            // Sync this segment before rolling. Recovery takes the commit marks of the next segment as proof that this
            // segment is entirely on stable storage.
            if self.syncing.is_some() {
                return None;
            }
            if self.synced < self.written {
                return Some(self.start_sync());
            }
            return Some(WriterOperation::Roll(segment));
        }
        self.poll_idle(now)
    }

    /// Handles the work that is due when no write group is pending: commit marks, closing, and shrinking the tail.
    fn poll_idle(&mut self, now: ClockReadings) -> Option<WriterOperation> {
        if self.phase == PartitionPhase::Closing {
            if self.synced < self.written {
                return self.syncing.is_none().then(|| self.start_sync());
            }
            if self.clean {
                self.enter_closed_phase();
                return None;
            }
            return Some(self.write_mark(MarkFlags::CLEAN));
        }
        let idle = now.monotonic.since(self.last_write);
        if idle >= TAIL_IDLE_AFTER {
            self.tail.shrink(0, self.written);
        }
        let due = self.idle_mark_due() && idle >= IDLE_MARK_AFTER;
        due.then(|| self.write_mark(MarkFlags::IDLE))
    }

    fn idle_mark_due(&self) -> bool {
        self.marked < self.synced && self.synced == self.written
    }

    /// Returns the time after which [`Self::poll`] may have work even if no event occurs.
    pub(crate) fn wakes_in(&self, now: ClockReadings) -> Option<Duration> {
        let until = |at: Monotonic| at.since(now.monotonic);
        let pending = self.in_flight.is_some() || !self.queue.is_empty();
        let not_before = match self.phase {
            PartitionPhase::Poisoned(_) | PartitionPhase::Closed => return None,
            PartitionPhase::DiskFull(_, retry_at) if pending => return Some(until(retry_at)),
            PartitionPhase::DiskFull(_, retry_at) => until(retry_at),
            _ if self.is_memory_replica() => return self.expiry_check_in(now),
            _ if self.is_memory() => return self.expires_in(now),
            _ if self.in_flight.is_some() => return None,
            _ => Duration::ZERO,
        };
        let unsynced = self.unsynced_since.filter(|_| self.syncing.is_none());
        let sync = unsynced.map(|since| until(since + UNSYNCED_AGE_MAX));
        let mark = self.idle_mark_due().then(|| until(self.last_write + IDLE_MARK_AFTER));
        let trim = (self.tail.held_bytes() > 0).then(|| until(self.last_write + TAIL_IDLE_AFTER));
        let due = [sync, mark, trim].into_iter().flatten().min()?;
        Some(due.max(not_before))
    }

    fn sync_due(&self, now: ClockReadings) -> bool {
        let old = |since| now.monotonic.since(since) >= UNSYNCED_AGE_MAX;
        let aged = self.unsynced_since.is_some_and(old);
        let wanted = self.synced < self.sync_requested && self.sync_requested <= self.written;
        self.synced < self.written && (aged || wanted || self.unsynced_bytes >= UNSYNCED_BYTES_MAX)
    }

    fn start_sync(&mut self) -> WriterOperation {
        assert!(
            self.syncing.is_none() && self.synced < self.written,
            "a sync requires unsynced records and no other sync in flight"
        );
        let SegmentWriteHead { segment, position, .. } = self.head;
        self.syncing = Some((self.written, GroupPosition { segment, position }));
        self.unsynced_since = None;
        self.unsynced_bytes = 0;
        WriterOperation::Sync
    }

    /// Requests that all records below `offset` reach the durability `level`.
    pub(crate) fn request_durability(&mut self, offset: Offset, level: Durability) {
        if level == Durability::Synced {
            self.sync_requested = self.sync_requested.max(offset.min(self.end));
        }
    }

    /// Applies new settings to the open partition. Visible records stay visible at any new durability level. Records
    /// that meet the new level become visible immediately.
    pub(crate) fn change(&mut self, changes: PartitionConfigChanges) {
        let PartitionConfigChanges { durability, segment_bytes, memory, lifecycle, tiering } =
            changes;
        self.settings.lifecycle = lifecycle;
        if let (Some(current), Some(memory)) = (&mut self.settings.memory, memory) {
            *current = memory;
        }
        self.seen = self.committed();
        self.settings.segment_bytes = segment_bytes;
        self.settings.tiering = tiering;
        self.settings.durability = durability;
        if durability == Durability::Memory {
            // Readers can now see these records, which counts as acknowledging them.
            let groups = self.queue.iter_mut().map(|group| &mut group.acknowledged);
            let flight = self.in_flight.iter_mut().map(|flight| &mut flight.acknowledged);
            groups.chain(flight).for_each(|acknowledged| *acknowledged = true);
        }
        assert!(self.committed() >= self.seen, "committed records are hidden: {}", self.offsets());
        self.evict_over_budget();
    }

    /// Marks the unwritten write groups that start below `end` as acknowledged, so that a full disk does not roll them
    /// back.
    pub(super) fn mark_pending_as_acknowledged(&mut self, end: Offset) {
        for group in self.queue.iter_mut().filter(|group| group.base < end) {
            group.acknowledged = true;
        }
        if let Some(flight) = self.in_flight.as_mut().filter(|flight| flight.base < end) {
            flight.acknowledged = true;
        }
    }

    /// Stops accepting appends. Pending records are then written and synced, and the log is marked as cleanly closed.
    pub(crate) fn close(&mut self) {
        match self.phase {
            PartitionPhase::Open => self.phase = PartitionPhase::Closing,
            PartitionPhase::DiskFull(..) => {
                self.phase = PartitionPhase::Closing;
                if let Some(flight) = &mut self.in_flight {
                    flight.needs_retry = true;
                }
            }
            PartitionPhase::Poisoned(_) => self.phase = PartitionPhase::Closed,
            PartitionPhase::Closing | PartitionPhase::Closed => {}
        }
    }

    /// Stops immediately: pending appends fail, and nothing more is written.
    pub(crate) fn abandon(&mut self) {
        self.queue.clear();
        self.enter_closed_phase();
    }

    /// Enters the closed phase, and fails the appends that still wait for the disk or for other replicas.
    fn enter_closed_phase(&mut self) {
        let error = match (self.phase, self.role) {
            // Return `NotLeader`, because the next leader may have the records that were still waiting for replication.
            (PartitionPhase::Closing, Role::Leader) => AppendError::NotLeader,
            _ => AppendError::Closed,
        };
        self.fail_appends_above(Offset::ZERO, error);
        self.phase = PartitionPhase::Closed;
    }

    /// Finishes the oldest pending write group and starts its write.
    fn write_group(&mut self) -> WriterOperation {
        let group = self.queue.pop_front().expect("a write group is pending");
        let flags = if self.head.opens { MarkFlags::OPENING } else { MarkFlags::NONE };
        let level = self.settings.durability.max(group.level);
        self.recent_group_bytes = group.body_len() as u64;
        self.start_group_write(group, flags, level)
    }

    /// Starts the write of a commit mark without records.
    fn write_mark(&mut self, flags: MarkFlags) -> WriterOperation {
        assert_eq!(self.synced, self.end, "a clean or idle mark must follow only synced records");
        let place = GroupPosition { segment: self.head.segment, position: self.head.position };
        let group = WriteGroup::for_file(place, self.end, 0);
        let opening = if self.head.opens { MarkFlags::OPENING } else { MarkFlags::NONE };
        self.start_group_write(group, flags.with(opening), Durability::Synced)
    }

    fn start_group_write(
        &mut self,
        group: WriteGroup,
        flags: MarkFlags,
        level: Durability,
    ) -> WriterOperation {
        assert!(self.in_flight.is_none(), "only one write group may be in flight");
        assert_eq!(group.place.segment, self.head.segment, "only the active segment is written");
        assert_eq!(group.place.position, self.head.position, "write groups must be contiguous");
        assert_eq!(group.base, self.written, "write groups must be written in order");
        let mode = match level {
            Durability::Memory | Durability::Written => WriteMode::Plain,
            Durability::Synced if self.synced == self.written => WriteMode::Synced,
            Durability::Synced => WriteMode::PlainThenSync,
        };
        let alone = mode != WriteMode::Synced || self.syncing.is_none();
        assert!(alone, "a sync is in flight for bytes that are recorded as synced");
        let mark = Mark {
            position: group.place.position,
            group_len: u32::try_from(group.body_len())
                .expect("a write group is smaller than 4 GiB"),
            batches_crc: group.batches_crc,
            base_offset: group.base,
            synced_offset: self.synced,
            incarnation: self.incarnation,
            flags,
            time: self.append_time.max(Timestamp::ZERO),
        };
        let base = group.base;
        let end = group.end;
        let place = group.place;
        let end_position = group.next_position();
        let acknowledged = group.acknowledged;
        let write = self.finish(group, &mark, mode);
        let synced_in_mark = self.synced;
        let needs_retry = false;
        self.in_flight = Some(GroupInFlight {
            base,
            end,
            place,
            end_position,
            synced_in_mark,
            flags,
            acknowledged,
            write: write.clone(),
            needs_retry,
        });
        self.head.position = end_position;
        self.head.opens = false;
        WriterOperation::Write(write)
    }

    /// Builds the buffer to write, and adds the batches to the tail for readers.
    fn finish(&mut self, group: WriteGroup, mark: &Mark, mode: WriteMode) -> Write {
        let span = GroupSpan { base: group.base, end: group.end, arrived: group.arrived };
        let capacity = group.capacity();
        let len = group.body_len();
        let position = group.place.position.block_start();
        let copied = span.base < span.end && Tail::prefers_copy(len, capacity);
        if copied {
            self.tail.copy(span, group.body());
        }
        let FinishedWriteGroup { buffer, body } =
            group.finish(&self.partial_block, &mark.encode(self.key));
        let group = body.start - MARK_BYTES..body.end;
        if !copied && span.base < span.end {
            self.tail.share(span, buffer.slice(body), capacity);
        }
        self.trim_tail();
        Write { position, buffer, mode, group }
    }

    /// Handles the completion of the write in flight.
    #[inline(never)] // `perf/instructions` finds this function by its name.
    pub(crate) fn written(&mut self, now: ClockReadings) {
        let flight = self.in_flight.take().expect("a write was in flight");
        assert!(!self.has_stopped(), "a write must not count after a failure");
        assert_eq!(flight.base, self.written, "write groups must be written in order");
        let len = flight.write.buffer.len();
        let in_block = flight.end_position.in_block();
        let from_start = flight.end_position.since(flight.write.position);
        let end = usize::try_from(from_start).expect("the length of a write fits in usize");
        self.partial_block.clear();
        self.partial_block.extend_from_slice(&flight.write.buffer[end - in_block..end]);
        self.written = flight.end;
        self.marked = self.marked.max(flight.synced_in_mark);
        self.clean = flight.flags.contains(MarkFlags::CLEAN);
        self.last_write = now.monotonic;
        self.stats.written_bytes += len as u64;
        self.stats.groups += u64::from(flight.base < flight.end);
        match flight.write.mode {
            WriteMode::Plain => {
                self.unsynced_since.get_or_insert(now.monotonic);
                self.unsynced_bytes += len as u64;
            }
            WriteMode::Synced | WriteMode::PlainThenSync => {
                self.unsynced_since = None;
                self.unsynced_bytes = 0;
                let GroupPosition { segment, .. } = flight.place;
                let place = GroupPosition { segment, position: flight.end_position };
                if let Some(syncing) = &mut self.syncing {
                    // An earlier sync is still in flight. If it fails, the bytes that it covers are not on stable
                    // storage, even though this write succeeded. The records of this write therefore count as synced
                    // only when that sync has succeeded too.
                    *syncing = (self.written, place);
                } else {
                    self.synced = self.written;
                    self.synced_position = place.position;
                }
            }
        }
        self.stats.syncs += u64::from(flight.write.mode == WriteMode::PlainThenSync);
        if matches!(self.phase, PartitionPhase::DiskFull(..)) {
            self.phase = PartitionPhase::Open;
        }
        self.acknowledge_ready_appends();
        self.check_invariants();
    }

    /// Handles the completion of the sync in flight.
    pub(crate) fn synced(&mut self) {
        let (end, place) = self.syncing.take().expect("a sync was in flight");
        self.stats.syncs += 1;
        assert!(!self.has_stopped(), "a sync must not count after a failure");
        assert!(end > self.synced, "the synced offset passed a sync in flight: {}", self.offsets());
        assert_eq!(place.segment, self.head.segment, "the segment was rolled during its sync");
        self.synced = end;
        self.synced_position = place.position;
        self.acknowledge_ready_appends();
        self.check_invariants();
    }

    /// Switches to the newly created segment, which has `generation`. Returns the previous segment and its index, which
    /// the caller writes to a file.
    pub(crate) fn rolled(&mut self, generation: u64, key: StampKey) -> (ClosedSegment, Index) {
        let head = self.queued_segments.pop_front().expect("a roll was requested");
        assert_eq!(self.synced, self.written, "the previous segment must be synced before a roll");
        assert!(
            self.in_flight.is_none() && self.syncing.is_none(),
            "no write or sync is in flight"
        );
        let before = std::mem::replace(&mut self.head, head);
        assert_eq!(self.head.segment, self.written, "segments must be contiguous");
        assert!(before.segment < self.written, "the empty segment {} is closed", before.segment);
        let closed = ClosedSegment {
            base: before.segment,
            generation: self.generation,
            end: self.written,
            end_position: before.position,
            time_max: before.index.time_max(),
            append_max: before.times.map_or(Timestamp::MIN, |times| times.last),
        };
        self.generation = generation;
        self.key = key;
        self.synced_position = self.head.position;
        self.partial_block.clear();
        self.closed.push(closed);
        self.check_invariants();
        (closed, before.index)
    }

    /// Handles a write or roll that failed because the disk is full or the file has reached its size limit. Returns the
    /// range of lost records, which may already have been acknowledged. Records are lost only if the partition is
    /// closing, because a closing partition does not retry.
    pub(crate) fn handle_no_space(
        &mut self,
        fault: StorageFault,
        now: ClockReadings,
    ) -> Range<Offset> {
        let none = self.written..self.written;
        if self.has_stopped() {
            return none; // The partition was poisoned or deleted while the roll was in flight.
        }
        let mark_alone = self.in_flight.as_ref().is_some_and(|flight| flight.base == flight.end);
        let owed = self.acknowledged_unwritten();
        if self.phase == PartitionPhase::Open && self.in_flight.is_none() && self.queue.is_empty() {
            // No append waits for this roll, so cancel it. The task that requested the roll will request it again.
            self.queued_segments.clear();
            return none;
        }
        if self.phase == PartitionPhase::Closing {
            self.roll_back_unwritten(fault);
            if mark_alone {
                self.enter_closed_phase();
            }
            return owed;
        }
        self.phase = PartitionPhase::DiskFull(fault, now.monotonic + NO_SPACE_RETRY_AFTER);
        if owed.is_empty() {
            assert!(self.committed() <= self.written, "committed records must not be rolled back");
            self.roll_back_unwritten(fault);
        } else if let Some(flight) = &mut self.in_flight {
            flight.needs_retry = true;
        }
        none
    }

    /// Lets the next append retry immediately, because disk space was freed.
    pub(crate) fn retry_after_space_freed(&mut self) {
        if matches!(self.phase, PartitionPhase::DiskFull(..)) {
            self.phase = PartitionPhase::Open;
        }
    }

    /// Returns the unwritten records that may have been acknowledged to a producer or seen by a reader.
    fn acknowledged_unwritten(&self) -> Range<Offset> {
        let is_owed = self.in_flight.iter().any(|flight| flight.acknowledged)
            || self.queue.iter().any(|group| group.acknowledged);
        self.written..if is_owed { self.end } else { self.written }
    }

    /// Rolls back all unwritten records and fails their appends with `NoSpace`.
    fn roll_back_unwritten(&mut self, fault: StorageFault) {
        if let Some(flight) = self.in_flight.take() {
            assert_eq!(
                flight.place.segment, self.head.segment,
                "the write in flight targets the active segment"
            );
            self.head.position = flight.place.position;
            self.head.opens = flight.flags.contains(MarkFlags::OPENING);
        }
        self.queue.clear();
        self.queued_segments.clear();
        self.roll_requested = false;
        self.end = self.written;
        self.joined.retain(|append| append.end <= self.written);
        self.seen = self.seen.min(self.end);
        self.head.index.truncate_at(self.end, self.head.position);
        self.tail.roll_back(self.end);
        self.sessions.roll_back(self.end);
        self.transactions.roll_back(self.end);
        self.sync_requested = self.sync_requested.min(self.end);
        self.fail_appends_above(self.end, AppendError::NoSpace(fault));
        self.check_invariants();
    }

    /// Handles a failed write or sync. From now on, no append is acknowledged, and nothing is written that would
    /// declare the earlier data synced. Returns the range of records that may have been acknowledged but will never be
    /// written. These records stay readable until the partition is closed.
    pub(crate) fn poison(&mut self, fault: StorageFault) -> Range<Offset> {
        if self.phase == PartitionPhase::Closed {
            return self.written..self.written;
        }
        let owed = self.acknowledged_unwritten();
        // Visible records must stay visible. With `memory` durability, this includes unwritten records.
        for group in self.queue.take_all_keeping_reservation() {
            self.move_group_to_tail(group);
        }
        // A partition that was closing has nothing left to wait for, so it is closed now.
        let closing = self.phase == PartitionPhase::Closing;
        self.phase = if closing { PartitionPhase::Closed } else { PartitionPhase::Poisoned(fault) };
        self.clean = false;
        self.in_flight = None;
        self.syncing = None;
        self.fail_appends_above(Offset::ZERO, AppendError::Poisoned(fault));
        self.check_invariants();
        owed
    }

    /// Acknowledges every append that has reached its requested durability on the requested replicas.
    pub(super) fn acknowledge_ready_appends(&mut self) {
        self.settle_transactions();
        let reached = Acks::ALL.map(|acks| Durability::ALL.map(|it| self.acknowledged(acks, it)));
        let answers = &mut self.completions;
        for (waiting, reached) in self.waiting.iter_mut().flatten().zip(reached.as_flattened()) {
            while let Some(done) =
                waiting.pop_front_if(|waiting| waiting.appended.next_offset <= *reached)
            {
                answers.push((done.ticket, Ok(done.appended)));
            }
        }
        self.dependent_appends.retain(|repeat| {
            let DependentAppend { acks, level, waiting } = repeat;
            let reached = reached[usize::from(acks.code())][usize::from(level.code())];
            let done = waiting.appended.next_offset <= reached;
            if done {
                answers.push((waiting.ticket, repeat.result()));
            }
            !done
        });
    }

    /// Fails every waiting append that ends above `offset` with `error`.
    pub(super) fn fail_appends_above(&mut self, offset: Offset, error: AppendError) {
        let answers = &mut self.completions;
        let mut keep = |waiting: &WaitingAppend| {
            let keeps = waiting.appended.next_offset <= offset;
            if !keeps {
                let answer: AppendOutcome = (waiting.ticket, Err(error));
                answers.push(answer);
            }
            keeps
        };
        self.waiting.iter_mut().flatten().for_each(|waiting| waiting.retain(&mut keep));
        self.dependent_appends.retain(|repeat| keep(&repeat.waiting));
    }
}
