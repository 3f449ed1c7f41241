//! A replica of an in-memory log: stores the leader's batches, truncates its log, and selects the records to evict.
//!
//! A replica never evicts on its own. The leader selects the records, and removes them like any other truncation: from
//! a write quorum first, and then from its own log. All replicas therefore have the same records, although their buffers
//! and clocks differ, and an evicted record does not reappear after a failover.

use std::time::Duration;

use pyralog_runtime::time::Monotonic;

use super::{ClockReadings, PartitionStateMachine, Role};
use crate::batch::Batch;
use crate::ids::Offset;
use crate::retention::age_of;
use crate::sessions::Sessions;
use crate::tail::{GroupSpan, Tail};
use crate::transactions::Transactions;

/// The time by which the leader delays an expiry, so that one message removes many records. The low watermark then also
/// stays still for long enough that an empty replica can start from it.
const EXPIRY_DELAY: Duration = Duration::from_millis(50);

/// The offset between arrival times and the monotonic clock. It allows a replica to date a copied record to before the
/// start of its process. No time to live is longer than these 100 years.
const ARRIVAL_ORIGIN: Duration = Duration::from_hours(100 * 366 * 24);

impl ClockReadings {
    /// Returns the arrival time of a record that is appended now.
    pub(super) fn arrival(self) -> Monotonic {
        self.monotonic + ARRIVAL_ORIGIN
    }
}

impl PartitionStateMachine {
    /// Returns whether this is a replica of an in-memory log.
    pub(crate) fn is_memory_replica(&self) -> bool {
        self.is_memory() && self.role != Role::Standalone
    }

    /// Returns whether appends must wait for an eviction. A quarter of the budget is left for the appends that arrive
    /// while the followers are evicting.
    pub(super) fn awaits_eviction(&self) -> bool {
        let Some((bytes_max, _)) = self.settings.memory else { return false };
        self.role == Role::Leader && self.memory_bytes() > bytes_max.saturating_add(bytes_max / 4)
    }

    /// Returns the offset below which the leader must evict records, because of the memory budget or the time to live.
    /// Only committed records are evicted.
    pub(crate) fn eviction_end(&self, now: ClockReadings) -> Option<Offset> {
        let (bytes_max, ttl) = self.settings.memory.filter(|_| self.role == Role::Leader)?;
        let held = self.tail.held_bytes();
        // Evict a sixteenth of the budget at once, for the same reasons as `EXPIRY_DELAY`.
        let excess = if held > bytes_max { held - bytes_max + bytes_max / 16 } else { 0 };
        let ttl = ttl.filter(|ttl| self.age(now).is_some_and(|age| age >= *ttl + EXPIRY_DELAY));
        let is_expired = |arrived| ttl.is_some_and(|ttl| now.arrival().since(arrived) >= ttl);
        self.tail.end_of_oldest(excess, is_expired, self.committed())
    }

    /// Returns the time until the leader must check [`Self::eviction_end`] for expired records.
    pub(super) fn expiry_check_in(&self, now: ClockReadings) -> Option<Duration> {
        Some(self.expires_in(now).filter(|_| self.role == Role::Leader)? + EXPIRY_DELAY)
    }

    /// Adds a batch from the leader to the tail. The batch is its own write group and keeps its age, so that this
    /// replica can evict it at the right time after a failover.
    pub(super) fn push_to_tail(&mut self, batch: &Batch<'_>, now: ClockReadings) {
        let header = batch.header();
        let age = age_of(header.owner.append_time, now.wall);
        let arrived = now.monotonic + ARRIVAL_ORIGIN.saturating_sub(age);
        let span = GroupSpan { base: self.end, end: header.next_offset(), arrived };
        self.tail.copy(span, batch.bytes());
        self.note_replicated(header, batch.bytes().len());
    }

    /// Removes the uncommitted records from the batch boundary `end` on.
    pub(crate) fn truncate_memory_end(&mut self, end: Offset) {
        assert_eq!(self.role, Role::Idle, "only an idle replica truncates its log");
        self.seal_memory_group();
        let committed = self.committed();
        self.end = end.max(committed).min(self.end);
        self.tail.truncate(self.end);
        self.sessions.roll_back(self.end);
        self.transactions.roll_back(self.end);
        assert_eq!(self.committed(), committed, "a truncation must not move the commit point");
        self.check_invariants();
    }

    /// Discards all records, and continues the log at `start`, below which the leader has removed its records.
    pub(crate) fn restart_memory_at(&mut self, start: Offset, sessions: Sessions) {
        assert_eq!(self.role, Role::Idle, "only an idle replica restarts its log");
        assert!(self.queue.is_empty(), "the log was truncated first");
        assert!(self.committed() <= start, "the records from {start} on are not committed");
        self.tail = Tail::new(start);
        self.low = start;
        self.end = start;
        self.leader_commit = start;
        // The missed records may have ended transactions and advanced producer sessions.
        self.sessions = sessions;
        self.transactions = Transactions::default();
        self.check_invariants();
    }
}
