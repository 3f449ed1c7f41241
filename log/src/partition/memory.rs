//! The in-memory log: moves write groups into the tail, and evicts them by memory budget and by age.

use std::time::Duration;

use super::group::WriteGroup;
use super::{ClockReadings, PartitionStateMachine};
use crate::tail::{GroupSpan, Tail};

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

    /// Evicts the oldest write groups of an in-memory log until the log fits its memory budget.
    pub(super) fn evict_over_budget(&mut self) {
        let Some((bytes_max, _)) = self.settings.memory else { return };
        if self.is_memory_replica() {
            return;
        }
        while self.memory_bytes() > bytes_max && self.tail.oldest_end().is_some() {
            self.stats.evicted_records += self.tail.evict();
        }
        self.advance_low_to_tail_start();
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
