//! The in-memory log: moves write groups into the tail, and evicts them by memory budget and by age.

use std::time::Duration;

use super::group::WriteGroup;
use super::{AppendError, ClockReadings, PartitionStateMachine};
use crate::batch::{Decoder, Items};
use crate::limits::GATHER_SMALL_BYTES;
use crate::memory_budget::{MemoryBudget, MemoryRetention, MemoryShare};
use crate::segment::BLOCK_BYTES;
use crate::tail::{GroupSpan, Tail};

/// The action that a partition of a memory-only server takes when its share of the memory is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryOverflow {
    /// It evicts its oldest records.
    Evict,
    /// It requests a compaction run, and rejects appends if that frees too little.
    Compact,
    /// It rejects appends.
    Refuse,
}

#[derive(Debug)]
pub(super) struct SharedMemory {
    share: MemoryShare,
    pub(super) overflow: MemoryOverflow,
    /// Whether the server itself writes the log, which is then rejected less readily.
    is_internal: bool,
    /// The bytes that had been appended when the last completed compaction run began.
    pub(super) examined_bytes: u64,
}

impl PartitionStateMachine {
    /// Moves the pending write group into the tail, where readers find it.
    pub(super) fn seal_memory_group(&mut self) {
        let Some(group) = self.queue.pop_front() else { return };
        assert!(self.queue.is_empty(), "an in-memory log has at most one pending write group");
        self.move_group_to_tail(group);
        self.check_invariants();
    }

    /// Moves a write group into the tail without writing it to a file.
    pub(super) fn move_group_to_tail(&mut self, group: WriteGroup) {
        let span = GroupSpan { base: group.base, end: group.end, arrived: group.arrived };
        self.recent_group_bytes = group.body_len() as u64;
        // A replica always copies, so that the same records use about the same memory on all replicas.
        if self.is_memory_replica() || Tail::prefers_copy(group.body_len(), group.capacity()) {
            self.tail.copy(span, group.body());
        } else {
            let (body, capacity) = group.freeze();
            self.tail.share(span, body, capacity);
        }
    }

    /// Makes the partition share `budget` with the rest of the server, or changes what it does when its share is full.
    pub(crate) fn share_memory(
        &mut self,
        budget: &MemoryBudget,
        overflow: MemoryOverflow,
        is_internal: bool,
    ) {
        let share = budget.share(match overflow {
            MemoryOverflow::Evict => MemoryRetention::Evicts,
            MemoryOverflow::Compact | MemoryOverflow::Refuse => MemoryRetention::Retains,
        });
        self.shared_memory = Some(SharedMemory { share, overflow, is_internal, examined_bytes: 0 });
        self.evict_over_budget();
    }

    /// Returns the bytes that the buffers of an in-memory log may use now.
    pub(super) fn memory_bytes_max(&self) -> u64 {
        let own = self.own_bytes_max();
        let Some(shared) = &self.shared_memory else { return own };
        own.min(shared.share.bytes_max().saturating_sub(self.tail.list_bytes()))
    }

    fn own_bytes_max(&self) -> u64 {
        self.settings.memory.map_or(u64::MAX, |(bytes_max, _)| bytes_max)
    }

    fn retains_records(&self) -> bool {
        self.shared_memory.as_ref().is_some_and(|it| it.overflow != MemoryOverflow::Evict)
    }

    /// Checks that the log can keep `batches`. A log that evicts must not need to evict them to make room for them.
    ///
    /// In any other log, the append waits if compaction or the evictions of others may make room. Tombstones may use the
    /// reserve, because they are the way to free memory.
    pub(super) fn admit_to_memory(&self, batches: &[u8]) -> Result<(), AppendError> {
        let Some(shared) = &self.shared_memory else { return Ok(()) };
        if !self.retains_records() {
            let needed = batches.len().max(GATHER_SMALL_BYTES).next_multiple_of(BLOCK_BYTES) as u64;
            let share = self.memory_bytes_max();
            // The readers of a space's changes notice an eviction, but would not notice a rejected append.
            let is_admitted = needed <= share || shared.is_internal;
            return if is_admitted {
                Ok(())
            } else {
                Err(AppendError::AboveShare { needed, share })
            };
        }
        let (len, own) = (batches.len() as u64, self.own_bytes_max());
        let fits = self.memory_bytes() + len <= self.memory_bytes_max();
        let fits_reserve = || {
            len <= shared.share.bytes_left_with_reserve()
                && self.memory_bytes() + len <= own.saturating_add(own / 8)
                && (shared.is_internal || has_only_tombstones(batches))
        };
        let must_wait = if fits { shared.share.awaits_eviction() } else { self.needs_compaction() };
        match (must_wait, fits || fits_reserve()) {
            (true, _) => Err(AppendError::Busy),
            (false, true) => Ok(()),
            (false, false) => Err(AppendError::MemoryFull),
        }
    }

    /// Evicts the oldest write groups of an in-memory log until the log fits its memory budget, and reports its size.
    pub(super) fn evict_over_budget(&mut self) {
        if !self.is_memory() || self.is_memory_replica() {
            return;
        }
        if !self.retains_records() {
            while self.memory_bytes() > self.memory_bytes_max() && self.tail.oldest_end().is_some()
            {
                self.stats.evicted_records += self.tail.evict();
            }
            self.advance_low_to_tail_start();
        }
        self.report_memory();
    }

    /// Evicts like [`Self::evict_over_budget`], but first packs the pending write group, which may then be evicted too.
    pub(crate) fn fit_memory_share(&mut self) {
        if self.memory_bytes() - self.tail.held_bytes() > self.memory_bytes_max() {
            self.seal_memory_group();
        }
        self.evict_over_budget();
    }

    /// Reports the size of the log to the server's budget.
    pub(super) fn report_memory(&mut self) {
        let bytes =
            self.shared_memory.as_ref().map(|_| self.memory_bytes() + self.tail.list_bytes());
        if let (Some(shared), Some(bytes)) = (&mut self.shared_memory, bytes) {
            shared.share.resize(bytes);
        }
    }

    /// Evicts the write groups that are older than the time to live.
    pub(crate) fn expire(&mut self, now: ClockReadings) {
        let Some((_, Some(ttl))) = self.settings.memory else { return };
        while self.age(now).is_some_and(|age| age >= ttl) {
            if self.tail.oldest_end().is_none() {
                self.seal_memory_group();
            }
            self.stats.evicted_records += self.tail.evict();
        }
        self.advance_low_to_tail_start();
    }

    /// Returns the time until the oldest write group expires.
    pub(super) fn expires_in(&self, now: ClockReadings) -> Option<Duration> {
        let (_, ttl) = self.settings.memory?;
        Some(ttl?.saturating_sub(self.age(now)?))
    }

    /// Returns the time since the newest record of the oldest write group arrived. The monotonic clock is used because
    /// append times may be inaccurate.
    pub(super) fn age(&self, now: ClockReadings) -> Option<Duration> {
        let gathering = self.queue.front().map(|group| group.arrived);
        let oldest = self.tail.oldest_arrival().or(gathering)?;
        Some(now.arrival().since(oldest))
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let gathering: usize = self.queue.iter().map(WriteGroup::capacity).sum();
        self.tail.held_bytes() + gathering as u64
    }

    fn advance_low_to_tail_start(&mut self) {
        let gathering = self.queue.front().map_or(self.end, |group| group.base);
        let low = if self.tail.oldest_end().is_some() { self.tail.start() } else { gathering };
        // The low watermark may already be inside the oldest write group: see `truncate_memory`.
        self.low = self.low.max(low);
    }
}

fn has_only_tombstones(batches: &[u8]) -> bool {
    let mut decoder = Decoder::new();
    Items::new(batches).batches().flatten().all(|batch| {
        decoder.rows(&batch).is_ok_and(|rows| rows.iter().all(|row| row.value.is_none()))
    })
}
