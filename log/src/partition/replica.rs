//! The state of a partition that has replicas on other nodes. In each epoch, one replica is the leader and accepts
//! client appends. The followers copy its batches unchanged, so all replicas have the same bytes at the same offsets.
//!
//! This module does not elect the leader. Each replica enforces these rules locally: it accepts records from one leader
//! at a time, never from the leader of a past epoch, and never with a gap. It never truncates a committed record.

use std::ops::Range;

use pyralog_runtime::IoError;

use super::{
    AppendError, AppendTimes, ClockReadings, ClosedSegment, OpenError, PartitionPhase,
    PartitionStateMachine, TruncateError,
};
use crate::batch::{Batch, BatchHeader, HEADER_BYTES, Items, seal_after_gap};
use crate::durability::Durability;
use crate::ids::{Epoch, Offset};
use crate::layout::FormatError;
use crate::manifest::EpochStart;

/// The role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The partition has no other replica. It accepts appends and commits them by itself.
    Standalone,
    /// The replica accepts client appends.
    Leader,
    /// The replica waits to follow a leader or to become one, and accepts no records.
    Idle,
    /// The replica accepts the leader's batches.
    Follower,
}

impl Role {
    /// Returns whether clients may append.
    pub(crate) const fn accepts_appends(self) -> bool {
        matches!(self, Self::Standalone | Self::Leader)
    }
}

/// The epochs and the offset range of a log. Replicas compare their histories to find the offset at which their logs
/// diverge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The start offset of each epoch, in ascending order. On a lagging follower, the last epochs may start after the
    /// end of its log.
    pub epochs: Vec<EpochStart>,
    /// The first readable offset. Earlier records have been deleted permanently.
    pub low: Offset,
    /// Offset after the last record.
    pub end: Offset,
    /// The offset after the last record in the object store. A follower must also have the list of those objects.
    pub stored: Offset,
}

impl History {
    /// Returns the offset below which both logs have the same records. A new epoch starts at the end of its leader's
    /// log, and followers copy all earlier records before any record of that epoch. Two logs that have the same epoch
    /// with the same start offset are therefore identical until that epoch ends in one of them.
    #[must_use]
    pub fn common_end(&self, other: &Self) -> Offset {
        let is_shared = |epoch: &&EpochStart| other.epochs.contains(epoch);
        let shared = self.epochs.iter().rev().find(is_shared).map(|shared| shared.epoch);
        self.end_of(shared).min(other.end_of(shared))
    }

    /// Returns the rank by which the next leader is elected. The rank is a pair: the newest epoch whose start offset
    /// this log has reached, and the log's end offset. If enough replicas are compared, the one with the highest rank
    /// has every committed record.
    #[must_use]
    pub fn rank(&self) -> (Epoch, Offset) {
        let reached = self.epochs.iter().rev().find(|epoch| epoch.start <= self.end);
        (reached.map_or(Epoch::ZERO, |reached| reached.epoch), self.end)
    }

    /// Returns the offset after the last record of `epoch`. For `None`, returns the end of the records that precede the
    /// first epoch.
    fn end_of(&self, epoch: Option<Epoch>) -> Offset {
        let next = self.epochs.iter().find(|next| Some(next.epoch) > epoch);
        next.map_or(self.end, |next| next.start.min(self.end))
    }
}

/// The reason why a replica rejected or failed a request from a leader or from the election coordinator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The request's epoch does not match the replica's. If the request's epoch is lower, its sender is no longer the
    /// leader. If it is higher, the replica must follow that epoch first.
    #[error("the request is for epoch {asked}, but the replica is at epoch {current}")]
    Epoch {
        /// The epoch in the request.
        asked: Epoch,
        /// The replica's current epoch.
        current: Epoch,
    },
    /// The batches do not start at the end of the log.
    #[error("the batches do not begin at the log's end offset {expected}")]
    OffsetMismatch {
        /// The next expected offset.
        expected: Offset,
    },
    /// The leader is missing records that this replica has committed, so it must not lead.
    #[error(
        "the leader's log matches this replica's only up to offset {agreed}, but records up to \
         {committed} are committed: choose another leader"
    )]
    LeaderMissingCommitted {
        /// The offset up to which the leader's log matches this replica's.
        agreed: Offset,
        /// The offset below which records are committed on this replica.
        committed: Offset,
    },
    /// The leader's epochs are too many, are out of order, or do not end with the epoch that it leads.
    #[error("the leader's epoch history is invalid")]
    InvalidHistory,
    /// The replica has not yet received the leader's list of objects in the object store.
    #[error("the replica has not yet received the list of objects in the object store")]
    UnknownObjects,
    /// The replica must restart its log, and needs the leader's producer sessions first.
    #[error("the replica needs the producer sessions before offset {end}")]
    NeedsSessions {
        /// The offset at which the log restarts.
        end: Offset,
    },
    /// The partition is in memory, and has no directory for the state of a replica.
    #[error("the in-memory partition is not part of a cluster")]
    InMemory,
    /// The partition cannot accept the records now.
    #[error("{0}")]
    Append(#[from] AppendError),
    /// The records before the leader's low watermark could not be removed.
    #[error("{0}")]
    Truncate(#[source] TruncateError),
    /// The bytes are not a valid encoding of another replica's producer sessions.
    #[error("invalid producer session data from another replica: {0}")]
    Sessions(#[source] FormatError),
    /// The manifest or the recovery checkpoint could not be written.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The partition could not be reopened to truncate its log. The records have been truncated, or will be when the
    /// partition is next opened.
    #[error("{0}")]
    Open(#[source] OpenError),
}

impl PartitionStateMachine {
    /// Reinserts a closed segment whose file had been lost.
    pub(crate) fn restore_closed(&mut self, closed: ClosedSegment) {
        let at = self.closed.partition_point(|found| found.base < closed.base);
        self.closed.insert(at, closed);
        self.transactions.forget(&(closed.base..closed.end));
    }

    /// Clears the corruption entries of a rewritten segment. `sound` is the segment's offset range, which is intact
    /// again.
    pub(crate) fn forget_damages(&mut self, sound: &Range<Offset>) {
        self.corrupt_ranges.retain_mut(|damage| {
            if damage.segment != sound.start {
                return true;
            }
            // The entry may span several lost segments, so keep the part after this segment.
            let rest = damage.offsets.start.max(sound.end);
            damage.segment = rest;
            damage.offsets.start = rest;
            rest < damage.offsets.end
        });
    }

    /// Requests a roll of the active segment if it has corrupt records, because only a closed segment can be rewritten.
    pub(crate) fn roll_if_corrupt(&mut self) -> bool {
        let head = &self.head;
        let is_damaged = self.corrupt_ranges.iter().any(|damage| damage.segment == head.segment);
        let due = is_damaged && head.times.is_some() && self.phase == PartitionPhase::Open;
        self.roll_requested |= due && self.queued_segments.is_empty();
        due
    }

    /// Restores the state of a partition that was a replica before it was opened. It stays idle until it learns of a
    /// leader.
    pub(crate) fn restore_replica_state(&mut self, epoch: Epoch, committed: Offset) {
        self.leader_commit = committed;
        self.enter(Role::Idle, epoch);
    }

    /// Switches to `role` in `epoch`. Unless the new role is leader, uncommitted appends fail with an unknown outcome:
    /// the next leader may or may not have them.
    pub(crate) fn enter(&mut self, role: Role, epoch: Epoch) {
        assert_ne!(role, Role::Standalone, "a replica must never commit records by itself");
        let committed = self.committed();
        // The previous leader may have reported a commit point beyond the end of this log. Lower the commit point to
        // that end, or the records that later arrive at those offsets would wrongly count as committed.
        let known = if self.role == Role::Standalone { committed } else { self.end };
        self.leader_commit = self.leader_commit.min(known);
        if role != Role::Leader {
            self.fail_appends_above(self.leader_commit, AppendError::NotLeader);
        }
        self.role = role;
        self.settings.epoch = epoch;
        self.joined.clear();
        self.settle_transactions();
        assert_eq!(self.committed(), committed, "a role change must not move the commit point");
        self.check_invariants();
    }

    /// Returns the offset range of the uncommitted multi-batch append that contains `offset`, if this replica is the
    /// leader.
    pub(crate) fn append_containing(&self, offset: Offset) -> Option<Range<Offset>> {
        let at = self.joined.partition_point(|append| append.end <= offset);
        self.joined.get(at).filter(|append| append.start < offset).cloned()
    }

    /// Fails all waiting appends, including committed ones that still wait for this replica's disk.
    pub(crate) fn abandon_appends(&mut self) {
        self.fail_appends_above(Offset::ZERO, AppendError::NotLeader);
    }

    /// Makes the replica idle, so that it accepts no records.
    pub(crate) fn stand_down(&mut self) {
        self.enter(Role::Idle, self.settings.epoch);
    }

    pub(crate) const fn role(&self) -> Role {
        self.role
    }

    /// Advances the commit point to `offset`, as reported by the leader of `epoch`.
    ///
    /// # Errors
    /// Fails if this replica is not a leader or follower in `epoch`.
    pub(crate) fn commit(&mut self, epoch: Epoch, offset: Offset) -> Result<(), ReplicaError> {
        self.check_epoch(epoch, &[Role::Leader, Role::Follower])?;
        self.leader_commit = self.leader_commit.max(offset);
        while self.joined.front().is_some_and(|append| append.end <= self.leader_commit) {
            self.joined.pop_front();
        }
        self.acknowledge_ready_appends();
        Ok(())
    }

    /// Returns an error unless the replica has one of `roles` in the epoch `asked`.
    pub(crate) fn check_epoch(&self, asked: Epoch, roles: &[Role]) -> Result<(), ReplicaError> {
        let current = self.settings.epoch;
        let is_right = asked == current && roles.contains(&self.role);
        if is_right { Ok(()) } else { Err(ReplicaError::Epoch { asked, current }) }
    }

    /// Appends the leader's batches unchanged and atomically, and returns the end offset of the log. The batches are
    /// written with durability `level`, or the log's durability if that is higher. Batches that are already in the log
    /// are not an error.
    ///
    /// # Errors
    /// Fails if the batches come from another leader, do not start at the end of the log, or would be rejected as an
    /// append.
    pub(crate) fn append_from_leader(
        &mut self,
        epoch: Epoch,
        batches: &[u8],
        level: Durability,
        now: ClockReadings,
    ) -> Result<Offset, ReplicaError> {
        self.check_epoch(epoch, &[Role::Follower])?;
        let level = level.max(self.settings.durability);
        self.admit(batches.len(), level, now)?;
        let out_of_turn = ReplicaError::OffsetMismatch { expected: self.end };
        let mut offsets = None;
        let mut bytes = 0;
        for batch in Items::new(batches).batches() {
            let batch = batch.and_then(Batch::verify).map_err(AppendError::Invalid)?;
            let from = batch.header().covered_from();
            let next = batch.header().next_offset();
            // The leader may have compacted away records that this replica still has. This replica's log may therefore
            // end inside the offset gap that precedes the batch.
            let is_gap = (from..=batch.header().owner.base_offset).contains(&self.end);
            let from = if offsets.is_none() && is_gap { self.end } else { from };
            let (first, end) = offsets.unwrap_or((from, from));
            if end != from {
                return Err(out_of_turn);
            }
            offsets = Some((first, next));
            bytes += batch.bytes().len();
        }
        let (first, end) = offsets.ok_or(AppendError::Empty)?;
        if end <= self.end {
            return Ok(self.end);
        }
        if first != self.end {
            return Err(out_of_turn);
        }
        let verified =
            Items::new(batches).batches().map(|it| it.expect("the batch was verified above"));
        if self.is_memory() {
            verified.for_each(|batch| self.push_to_tail(&batch, now));
        } else {
            self.make_room(bytes, level)?;
            verified.for_each(|batch| self.push_sealed(&batch, now));
            self.record_group_durability(bytes, level);
        }
        assert_eq!(self.end, end, "exactly the verified batches were appended");
        self.settle_transactions();
        Ok(self.end)
    }

    /// Copies a sealed batch into the last pending write group.
    fn push_sealed(&mut self, batch: &Batch<'_>, now: ClockReadings) {
        let head = self.queued_segments.back_mut().unwrap_or(&mut self.head);
        let group = self.queue.back_mut().expect("`make_room` has added a write group");
        debug_assert_eq!(group.end, self.end, "a batch must continue the last write group");
        let mut header = *batch.header();
        self.append_time = self.append_time.max(header.owner.append_time);
        let first = head.times.map_or(self.append_time, |times| times.first);
        head.times = Some(AppendTimes { first, last: self.append_time });
        let batches_crc = group.batches_crc;
        let (position, stored) = group.push(batch.bytes());
        let gap_before = header.owner.base_offset.since(self.end);
        if header.gap_before != gap_before {
            header.gap_before = gap_before;
            seal_after_gap(stored, header.owner, gap_before);
        }
        let batches_crc = crc32c::crc32c_append(batches_crc, &stored[..HEADER_BYTES]);
        head.index.observe(&header, position);
        group.batches_crc = batches_crc;
        group.end = header.next_offset();
        group.arrived = now.arrival();
        self.note_replicated(&header, batch.bytes().len());
    }

    /// Advances the log past a batch of `bytes` from the leader.
    pub(super) fn note_replicated(&mut self, header: &BatchHeader, bytes: usize) {
        self.append_time = self.append_time.max(header.owner.append_time);
        self.sessions.restore(header);
        self.transactions.note(header);
        self.end = header.next_offset();
        self.stats.batches += 1;
        self.stats.records += u64::from(header.record_count);
        self.stats.bytes += bytes as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the history of a log with these `(epoch, start offset)` pairs and this end offset.
    fn history(epochs: &[(u64, u64)], end: u64) -> History {
        let epochs = epochs.iter().map(|(epoch, start)| EpochStart {
            epoch: Epoch::new(*epoch),
            start: Offset::new(*start),
        });
        let low = Offset::ZERO;
        let stored = Offset::ZERO;
        History { epochs: epochs.collect(), low, end: Offset::new(end), stored }
    }

    #[test]
    fn logs_are_the_same_up_to_where_their_last_common_epoch_ends_in_one_of_them() {
        let leader = history(&[(3, 0), (5, 100), (6, 150)], 200);
        for (follower, common) in [
            (history(&[], 0), 0),
            (history(&[(3, 0)], 90), 90),
            (history(&[(3, 0)], 130), 100),
            (history(&[(3, 0), (4, 100)], 130), 100),
            (history(&[(3, 0), (4, 70)], 130), 70),
            (history(&[(3, 0), (5, 100)], 170), 150),
            (history(&[(3, 0), (5, 100), (6, 150)], 120), 120),
            (history(&[(3, 0), (5, 100), (6, 150), (7, 180)], 190), 180),
            (history(&[(2, 0)], 50), 0),
        ] {
            assert_eq!(follower.common_end(&leader).get(), common, "{follower:?}");
            assert_eq!(leader.common_end(&follower).get(), common, "{follower:?}");
        }
    }

    #[test]
    fn a_replica_ranks_by_the_newest_epoch_of_which_it_has_all_that_came_before() {
        let rank = |history: History| (history.rank().0.get(), history.rank().1.get());
        assert_eq!(rank(history(&[(3, 0), (5, 100)], 99)), (3, 99));
        assert_eq!(rank(history(&[(3, 0), (5, 100)], 100)), (5, 100));
        assert_eq!(rank(history(&[], 7)), (0, 7));
    }
}
