//! A partition with replicas on other nodes. One of them leads an epoch and takes the appends of clients; the others
//! follow it and take its batches as they are, so that all logs have the same bytes at the same offsets.
//!
//! Which of them leads is agreed elsewhere. A replica makes sure of its part: it takes records from one leader at a time,
//! from none of an epoch that is over, and without a gap; and no record that is final is ever cut.

use std::fmt;
use std::ops::Range;

use pyralog_runtime::IoError;

use super::{AppendError, AppendTimes, Closed, Machine, Now, OpenError, Phase, TruncateError};
use crate::batch::{Batch, HEADER_BYTES, Items, seal_behind_gap};
use crate::durability::Durability;
use crate::ids::{Epoch, Offset};
use crate::layout::FormatError;
use crate::manifest::EpochStart;
use crate::sessions::Sessions;

/// What a replica does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// There is no other replica. It takes appends, and decides alone what is final.
    Alone,
    /// It takes the appends of clients.
    Leader,
    /// It waits for a leader, or to become one, and takes nothing.
    Idle,
    /// It takes the batches of the leader.
    Follower,
}

impl Role {
    /// Whether clients may append.
    pub(crate) const fn takes_appends(self) -> bool {
        matches!(self, Self::Alone | Self::Leader)
    }
}

/// The epochs of a log and where it ends: what replicas compare to find out up to where their logs are the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// Where each epoch began, rising. The last ones may begin behind the end of a follower that lags.
    pub epochs: Vec<EpochStart>,
    /// First offset that can be read. Records before it are gone for good.
    pub low: Offset,
    /// Offset after the last record.
    pub end: Offset,
    /// Offset after the last record in the object store. A follower has to know the objects, too.
    pub stored: Offset,
}

impl History {
    /// Up to where both logs have the same records. A leader begins its epoch behind all records that it has, and its
    /// followers take these first: so logs with the same epoch, begun at the same offset, do not differ before that epoch
    /// ends in one of them.
    #[must_use]
    pub fn common_end(&self, other: &Self) -> Offset {
        let is_shared = |epoch: &&EpochStart| other.epochs.contains(epoch);
        let shared = self.epochs.iter().rev().find(is_shared).map(|shared| shared.epoch);
        self.end_of(shared).min(other.end_of(shared))
    }

    /// What to choose the next leader by: the replica with the highest rank has every record that is final, if enough
    /// replicas were asked. It is the newest epoch whose leader's log it has, and the end of its own.
    #[must_use]
    pub fn rank(&self) -> (Epoch, Offset) {
        let reached = self.epochs.iter().rev().find(|epoch| epoch.start <= self.end);
        (reached.map_or(Epoch::ZERO, |reached| reached.epoch), self.end)
    }

    /// Where the records of an epoch end; without one, those before the first epoch.
    fn end_of(&self, epoch: Option<Epoch>) -> Offset {
        let next = self.epochs.iter().find(|next| Some(next.epoch) > epoch);
        next.map_or(self.end, |next| next.start.min(self.end))
    }
}

/// Why a replica did not do what it was told by a leader, or by who chooses one.
#[derive(Debug)]
#[non_exhaustive]
pub enum ReplicaError {
    /// Another epoch counts here. A leader whose epoch is the lower one is no leader any more; a higher one has to be
    /// followed first.
    Epoch {
        /// The epoch that was named.
        asked: Epoch,
        /// The epoch that counts here.
        current: Epoch,
    },
    /// The batches do not begin where the log ends.
    OutOfTurn {
        /// The offset that comes next.
        expected: Offset,
    },
    /// The leader does not have records that are final here. It should not lead.
    Final {
        /// Up to where its log is the same.
        agreed: Offset,
        /// Up to where records are final.
        committed: Offset,
    },
    /// The replica has yet to hear what the leader knows to be in the object store.
    UnknownObjects,
    /// The partition has no files: replicas of a log in memory are not supported.
    InMemory,
    /// The partition takes no records now.
    Append(AppendError),
    /// The records before the leader's low watermark could not be removed.
    Truncate(TruncateError),
    /// These are no sessions of another replica.
    Sessions(FormatError),
    /// The manifest or the checkpoint could not be written.
    Io(IoError),
    /// Records were cut, or are when the partition is opened the next time; it could not be opened again.
    Open(OpenError),
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Epoch { asked, current } => {
                write!(formatter, "epoch {asked} was named, and the replica is at epoch {current}")
            }
            Self::OutOfTurn { expected } => {
                write!(
                    formatter,
                    "the batches do not begin at offset {expected}, where the log ends"
                )
            }
            Self::Final { agreed, committed } => write!(
                formatter,
                "the leader's log is the same up to offset {agreed} only, and records up to {committed} are final: choose another leader"
            ),
            Self::UnknownObjects => {
                formatter.write_str("the replica does not know yet what is in the object store")
            }
            Self::InMemory => formatter.write_str("a log in memory has no replicas"),
            Self::Append(error) => error.fmt(formatter),
            Self::Truncate(error) => error.fmt(formatter),
            Self::Sessions(error) => write!(formatter, "not the sessions of a replica: {error}"),
            Self::Io(error) => error.fmt(formatter),
            Self::Open(error) => error.fmt(formatter),
        }
    }
}

impl std::error::Error for ReplicaError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Append(error) => Some(error),
            Self::Truncate(error) => Some(error),
            Self::Sessions(error) => Some(error),
            Self::Io(error) => Some(error),
            Self::Open(error) => Some(error),
            _ => None,
        }
    }
}

impl From<AppendError> for ReplicaError {
    fn from(error: AppendError) -> Self {
        Self::Append(error)
    }
}

impl From<IoError> for ReplicaError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

impl Machine {
    /// Puts back a segment whose file was lost.
    pub(crate) fn restore_closed(&mut self, closed: Closed) {
        let at = self.closed.partition_point(|found| found.base < closed.base);
        self.closed.insert(at, closed);
        self.transactions.forget(&(closed.base..closed.end));
    }

    /// The records of a segment that was written again are sound.
    pub(crate) fn forget_damages(&mut self, sound: &Range<Offset>) {
        self.damages.retain_mut(|damage| {
            if damage.segment != sound.start {
                return true;
            }
            // More than one segment may have been lost there.
            let rest = damage.offsets.start.max(sound.end);
            (damage.segment, damage.offsets.start) = (rest, rest);
            rest < damage.offsets.end
        });
    }

    /// Asks for the segment of the head to be closed if it has damaged records: only then it can be written again.
    pub(crate) fn roll_if_damaged(&mut self) -> bool {
        let head = &self.head;
        let is_damaged = self.damages.iter().any(|damage| damage.segment == head.segment);
        let due = is_damaged && head.times.is_some() && self.phase == Phase::Open;
        self.roll_wanted |= due && self.upcoming.is_empty();
        due
    }

    /// A partition that was a replica before it was opened: idle, until it hears of a leader.
    pub(crate) fn be_replica(&mut self, epoch: Epoch, committed: Offset) {
        self.final_until = committed;
        self.enter(Role::Idle, epoch);
    }

    /// Takes another role. Appends that are not final are answered if it does not lead any more: the next leader may have them
    /// or not.
    pub(crate) fn enter(&mut self, role: Role, epoch: Epoch) {
        // A leader may have said that more is final than came here. What comes now at these offsets is not.
        let known = if self.role == Role::Alone { self.committed() } else { self.end };
        self.final_until = self.final_until.min(known);
        if role != Role::Leader {
            self.answer_above(self.final_until, AppendError::NotLeader);
        }
        (self.role, self.settings.epoch) = (role, epoch);
        self.joined.clear();
        self.settle_transactions();
    }

    /// The append of several batches that an offset lies within, if this replica leads and it is not final yet.
    pub(crate) fn append_around(&self, offset: Offset) -> Option<Range<Offset>> {
        let at = self.joined.partition_point(|append| append.end <= offset);
        self.joined.get(at).filter(|append| append.start < offset).cloned()
    }

    /// Fails all waiting appends, also committed ones that still wait for this replica's disk.
    pub(crate) fn abandon_appends(&mut self) {
        self.answer_above(Offset::ZERO, AppendError::NotLeader);
    }

    /// Takes nothing for now.
    pub(crate) fn stand_down(&mut self) {
        self.enter(Role::Idle, self.settings.epoch);
    }

    /// Adds the sessions of another replica that are unknown here.
    pub(crate) fn adopt_sessions(&mut self, sessions: &Sessions) {
        self.sessions.adopt(sessions);
    }

    pub(crate) const fn role(&self) -> Role {
        self.role
    }

    /// The leader says that everything below `offset` is final.
    ///
    /// # Errors
    /// If it leads another epoch.
    pub(crate) fn commit(&mut self, epoch: Epoch, offset: Offset) -> Result<(), ReplicaError> {
        self.check_epoch(epoch, &[Role::Leader, Role::Follower])?;
        self.final_until = self.final_until.max(offset);
        while self.joined.front().is_some_and(|append| append.end <= self.final_until) {
            self.joined.pop_front();
        }
        self.answer_reached();
        Ok(())
    }

    /// An error unless it has one of these roles in this epoch.
    pub(crate) fn check_epoch(&self, asked: Epoch, roles: &[Role]) -> Result<(), ReplicaError> {
        let current = self.settings.epoch;
        let is_right = asked == current && roles.contains(&self.role);
        if is_right { Ok(()) } else { Err(ReplicaError::Epoch { asked, current }) }
    }

    /// Takes batches as the leader has them, all or none, which shall reach `level` or what the log's is. What is here already is no
    /// error. Returns where the log ends.
    ///
    /// # Errors
    /// If they are of another leader, do not begin where the log ends, or an append would be refused.
    pub(crate) fn take_sealed(
        &mut self,
        epoch: Epoch,
        batches: &[u8],
        level: Durability,
        now: Now,
    ) -> Result<Offset, ReplicaError> {
        self.check_epoch(epoch, &[Role::Follower])?;
        let level = level.max(self.settings.durability);
        self.admit(batches.len(), level, now)?;
        let out_of_turn = ReplicaError::OutOfTurn { expected: self.end };
        let (mut offsets, mut bytes) = (None, 0);
        for batch in Items::new(batches).batches() {
            let batch = batch.and_then(Batch::verify).map_err(AppendError::Invalid)?;
            let (from, next) = (batch.header().covered_from(), batch.header().next_offset());
            // The leader's compaction may have taken records away before the batch that are here.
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
        self.make_room(bytes, level)?;
        for batch in Items::new(batches).batches() {
            self.push_sealed(&batch.expect("it was verified"), now);
        }
        assert_eq!(self.end, end, "the batches that were verified are those taken");
        self.note_level(bytes, level);
        self.settle_transactions();
        Ok(self.end)
    }

    /// Copies a batch into the last group.
    fn push_sealed(&mut self, batch: &Batch<'_>, now: Now) {
        let head = self.upcoming.back_mut().unwrap_or(&mut self.head);
        let group = self.queue.back_mut().expect("room was made");
        let mut header = *batch.header();
        self.append_time = self.append_time.max(header.owner.append_time);
        let first = head.times.map_or(self.append_time, |times| times.first);
        head.times = Some(AppendTimes { first, last: self.append_time });
        let batches_crc = group.batches_crc;
        let (position, stored) = group.push(batch.bytes());
        let gap_before = header.owner.base_offset.since(self.end);
        if header.gap_before != gap_before {
            header.gap_before = gap_before;
            seal_behind_gap(stored, header.owner, gap_before);
        }
        let batches_crc = crc32c::crc32c_append(batches_crc, &stored[..HEADER_BYTES]);
        head.index.observe(&header, position);
        self.sessions.restore(&header);
        self.transactions.note(&header);
        group.batches_crc = batches_crc;
        (group.end, group.arrived) = (header.next_offset(), now.monotonic);
        self.end = header.next_offset();
        self.stats.batches += 1;
        self.stats.records += u64::from(header.record_count);
        self.stats.bytes += batch.bytes().len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log in which epochs began at these offsets, and its end.
    fn history(epochs: &[(u64, u64)], end: u64) -> History {
        let epochs = epochs.iter().map(|(epoch, start)| EpochStart {
            epoch: Epoch::new(*epoch),
            start: Offset::new(*start),
        });
        let (low, stored) = (Offset::ZERO, Offset::ZERO);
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
