//! Transaction state of a partition: which records are not yet visible to readers, and which were aborted.
//!
//! The records of a transaction are interleaved with other records. Until the transaction's
//! [marker](crate::batch::marker) arrives, readers stop before the transaction's first record. Readers skip the records
//! of an aborted transaction. All state is derived from batch headers, so recovery can rebuild it from the log. A batch
//! is *settled* once it is below the commit point and on stable storage. An unsettled batch can still be rolled back,
//! and its only effect is to block readers.

mod fences;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use self::fences::CoordinatorFences;
use crate::batch::{BatchError, BatchHeader, Flags, Outcome, reflag};
use crate::erasure::ErasureMarkers;
use crate::ids::{Offset, SessionId, Timestamp};
use crate::layout::{Builder, Fields, FormatError};
use crate::limits::TRANSACTION_PIECES_MAX;

/// The encoded sizes in bytes of an offset range, an open transaction (without its ranges), and a `TransactionStep`.
const RANGE_BYTES: usize = 16;
const OPEN_BYTES: usize = 24;
const STEP_BYTES: usize = 36;

/// A run of consecutive transactional batches from one producer session, or a transaction marker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TransactionStep {
    session: SessionId,
    offsets: Range<Offset>,
    time: Timestamp,
    outcome: Option<Outcome>,
}

/// The audience of a batch's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchVisibility {
    /// Clients read the records.
    Visible,
    /// The records are control records for the log itself.
    Control,
    /// The records are never read: they were aborted, or they are a transaction marker.
    Hidden,
}

/// An open transaction, whose marker is not settled yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OpenTransaction {
    since: Timestamp,
    ranges: Vec<Range<Offset>>,
}

/// The transaction state of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    open: BTreeMap<SessionId, OpenTransaction>,
    /// The offset ranges that readers skip, sorted, with adjacent ranges merged.
    aborted: Vec<Range<Offset>>,
    /// The unsettled steps, which may still be rolled back, in offset order.
    recent: VecDeque<TransactionStep>,
    /// The offset after the last recorded batch.
    end: Offset,
    /// The first offset that an undecided transaction hides from readers.
    stop: Option<Offset>,
    /// An upper bound on the end offset of all committed transactions' records. Recovery checkpoints do not store this
    /// value, so recovery sets it to `end`.
    commit_end: Offset,
    coordinators: CoordinatorFences,
    /// The producer sessions whose open transaction accepts no more records. Only the leader tracks these sessions, and
    /// recovery checkpoints do not store them.
    fenced: BTreeSet<SessionId>,
    /// The erasure markers, which also hide records, and are derived, rolled back and stored in the same way.
    pub(crate) erasures: ErasureMarkers,
}

impl Transactions {
    /// Adds a batch to the transaction state, if it is transactional or an erasure marker and has not been added yet.
    #[inline]
    pub(crate) fn note(&mut self, header: &BatchHeader) {
        if header.flags.contains(Flags::TRANSACTIONAL) {
            self.note_step(header);
        }
        self.erasures.note(header);
    }

    fn note_step(&mut self, header: &BatchHeader) {
        let is_new = header.owner.base_offset >= self.end;
        let Some(session) = header.session.filter(|_| is_new) else { return };
        // Include the gap that compaction left before the batch, because a batch also covers those offsets.
        let offsets = header.covered_from().max(self.end)..header.next_offset();
        let session = session.id;
        let outcome = header.outcome();
        if outcome.is_some() {
            self.coordinators.note(header.schema_id);
            self.fenced.remove(&session);
        }
        if outcome == Some(Outcome::Committed) {
            let recent = self.recent.iter().rfind(|it| it.session == session).map(|it| &it.offsets);
            let last = recent.or_else(|| self.open.get(&session)?.ranges.last());
            self.commit_end = last.map_or(self.commit_end, |it| it.end.max(self.commit_end));
        }
        self.end = offsets.end;
        self.stop.get_or_insert(offsets.start);
        let last = self
            .recent
            .back_mut()
            .filter(|last| last.session == session && last.outcome.or(outcome).is_none());
        match last {
            Some(last) if last.offsets.end == offsets.start => last.offsets.end = offsets.end,
            _ => {
                let time = header.owner.append_time;
                self.recent.push_back(TransactionStep { session, offsets, time, outcome });
            }
        }
    }

    /// Applies the steps below `until`, which must be committed and on stable storage. Drops the aborted ranges below
    /// the low watermark `low`.
    pub(crate) fn settle(&mut self, until: Offset, low: Offset) {
        if self.recent.is_empty() {
            return;
        }
        while let Some(step) = self.recent.pop_front_if(|step| step.offsets.end <= until) {
            self.apply_step(step);
        }
        let gone = self.aborted.partition_point(|piece| piece.end <= low);
        self.aborted.drain(..gone);
        self.find_stop();
    }

    fn apply_step(&mut self, TransactionStep { session, offsets, time, outcome }: TransactionStep) {
        let Some(outcome) = outcome else {
            let new = || OpenTransaction { since: time, ranges: Vec::new() };
            let pieces = &mut self.open.entry(session).or_insert_with(new).ranges;
            return add(pieces, offsets);
        };
        let open = self.open.remove(&session);
        if let Some(open) = open.filter(|_| outcome == Outcome::Aborted) {
            // Add the marker to the aborted ranges. Readers skip it anyway, and including it lets consecutive aborted
            // ranges merge.
            for piece in open.ranges.into_iter().chain([offsets]) {
                add(&mut self.aborted, piece);
            }
        }
    }

    fn find_stop(&mut self) {
        let recent = self.recent.front().map(|step| step.offsets.start);
        let open = self.open.values().filter_map(|open| Some(open.ranges.first()?.start));
        self.stop = open.chain(recent).min();
    }

    /// Removes every batch at or above `end`.
    pub(crate) fn roll_back(&mut self, end: Offset) {
        while self.recent.pop_back_if(|step| step.offsets.start >= end).is_some() {}
        if let Some(last) = self.recent.back_mut() {
            last.offsets.end = last.offsets.end.min(end);
        }
        self.end = self.end.min(end);
        self.commit_end = self.commit_end.min(end);
        self.erasures.roll_back(end);
        self.find_stop();
    }

    /// Returns whether the coordinator that sent `marker` has been replaced by one with a higher epoch.
    pub(crate) fn is_outdated(&self, marker: &BatchHeader) -> bool {
        self.coordinators.is_outdated(marker.schema_id)
    }

    pub(crate) const fn coordinator_epoch(&self) -> u32 {
        self.coordinators.highest
    }

    /// Returns whether a producer session has transactional records that are not yet followed by a transaction marker.
    pub(crate) fn is_open(&self, session: SessionId) -> bool {
        self.open_end(session).is_some()
    }

    /// Returns the offset after a producer session's last transactional record, unless a marker follows that record.
    pub(crate) fn open_end(&self, session: SessionId) -> Option<Offset> {
        match self.recent.iter().rfind(|step| step.session == session) {
            Some(step) => step.outcome.is_none().then_some(step.offsets.end),
            None => Some(self.open.get(&session)?.ranges.last()?.end),
        }
    }

    /// Makes a producer session's open transaction, if it has one, reject further records.
    pub(crate) fn contest(&mut self, session: SessionId) {
        if self.is_open(session) {
            self.fenced.insert(session);
        }
    }

    /// Returns whether a producer session's open transaction was [contested](Self::contest).
    pub(crate) fn is_contested(&self, session: SessionId) -> bool {
        self.fenced.contains(&session) && self.is_open(session)
    }

    /// Returns whether the record at `offset` belongs to a producer session's open transaction.
    pub(crate) fn is_in_open(&self, session: SessionId, offset: Offset) -> bool {
        for step in self.recent.iter().rev().filter(|step| step.session == session) {
            if step.outcome.is_some() || step.offsets.contains(&offset) {
                return step.outcome.is_none();
            }
        }
        let open = self.open.get(&session);
        open.is_some_and(|open| open.ranges.iter().any(|piece| piece.contains(&offset)))
    }

    /// Returns the offset at which readers must stop because a transaction's outcome is not settled, or `None` if no
    /// transaction blocks them.
    #[inline]
    pub(crate) const fn stop(&self) -> Option<Offset> {
        self.stop
    }

    /// Returns whether a record of a committed transaction may be at or after `offset`.
    pub(crate) fn may_have_commit_from(&self, offset: Offset) -> bool {
        self.commit_end > offset
    }

    /// Returns the first aborted range that ends after `offset`.
    pub(crate) fn first_aborted_after(&self, offset: Offset) -> Option<&Range<Offset>> {
        self.aborted.get(self.aborted.partition_point(|piece| piece.end <= offset))
    }

    /// Returns whether any record in `offsets` belongs to an aborted transaction.
    pub(crate) fn has_aborted(&self, offsets: &Range<Offset>) -> bool {
        self.first_aborted_after(offsets.start).is_some_and(|piece| piece.start < offsets.end)
    }

    /// Removes `offsets` from the aborted ranges, after those offsets were rewritten without their aborted records.
    pub(crate) fn forget(&mut self, offsets: &Range<Offset>) {
        let cut = |piece: Range<Offset>| {
            let before = piece.start..piece.end.min(offsets.start);
            [before, piece.start.max(offsets.end)..piece.end]
        };
        let pieces = std::mem::take(&mut self.aborted).into_iter().flat_map(cut);
        self.aborted = pieces.filter(|piece| !piece.is_empty()).collect();
    }

    /// Returns the audience of a settled batch.
    pub(crate) fn readers(&self, header: &BatchHeader) -> BatchVisibility {
        let offsets = header.owner.base_offset..header.next_offset();
        match header.flags.without(Flags::LARGE) {
            _ if header.outcome().is_some() => BatchVisibility::Hidden,
            Flags::TRANSACTIONAL if self.has_aborted(&offsets) => BatchVisibility::Hidden,
            Flags::NONE | Flags::TRANSACTIONAL => BatchVisibility::Visible,
            _ => BatchVisibility::Control,
        }
    }

    /// Returns whether the number of tracked offset ranges has reached its limit. If so, the partition accepts no more
    /// transactions until compaction or retention removes aborted records.
    pub(crate) fn is_full(&self) -> bool {
        let open = self.open.values().map(|open| open.ranges.len()).sum::<usize>();
        self.aborted.len() + open + self.recent.len() >= TRANSACTION_PIECES_MAX
    }

    /// Returns the producer sessions whose open transaction started before `time`.
    pub(crate) fn open_since(&self, time: Timestamp) -> Vec<SessionId> {
        let old = self.open.iter().filter(|(_, open)| open.since < time);
        old.map(|(session, _)| *session).collect()
    }

    /// Appends the state to a recovery checkpoint.
    pub(crate) fn encode(&self, builder: &mut Builder) {
        let pieces = |builder: &mut Builder, pieces: &[Range<Offset>]| {
            debug_assert!(are_disjoint(pieces), "recovery would reject the ranges {pieces:?}");
            builder.u64(pieces.len() as u64);
            for piece in pieces {
                builder.u64(piece.start.get()).u64(piece.end.get());
            }
        };
        self.coordinators.encode(builder.u64(self.end.get()));
        builder.u64(self.open.len() as u64);
        for (session, open) in &self.open {
            builder.u64(session.get()).i64(open.since.get());
            pieces(builder, &open.ranges);
        }
        pieces(builder, &self.aborted);
        builder.u64(self.recent.len() as u64);
        for step in &self.recent {
            builder.u64(step.session.get()).i64(step.time.get());
            builder.u64(step.offsets.start.get()).u64(step.offsets.end.get());
            builder.u32(step.outcome.map_or(0, |outcome| outcome as u32 + 1));
        }
        self.erasures.encode(builder);
    }

    /// Decodes the state that [`Self::encode`] wrote.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Self, FormatError> {
        let end = Offset::new(fields.u64()?);
        let coordinators = CoordinatorFences::decode(fields)?;
        let mut found = Self { end, commit_end: end, coordinators, ..Self::default() };
        for _ in 0..fields.count(OPEN_BYTES)? {
            let session = SessionId::new(fields.u64()?);
            let since = Timestamp::new(fields.i64()?);
            found.open.insert(session, OpenTransaction { since, ranges: decode_pieces(fields)? });
        }
        found.aborted = decode_pieces(fields)?;
        for _ in 0..fields.count(STEP_BYTES)? {
            let session = SessionId::new(fields.u64()?);
            let time = Timestamp::new(fields.i64()?);
            let offsets = Offset::new(fields.u64()?)..Offset::new(fields.u64()?);
            let outcome = match fields.u32()? {
                0 => None,
                1 => Some(Outcome::Aborted),
                2 => Some(Outcome::Committed),
                _ => return Err(FormatError::Field { field: "transaction outcome" }),
            };
            found.recent.push_back(TransactionStep { session, offsets, time, outcome });
        }
        found.erasures = ErasureMarkers::decode(fields)?;
        found.find_stop();
        Ok(found)
    }
}

/// Clears the transactional flag of a batch that is being rewritten, because its transaction marker may be gone when
/// the log is next read. The result is unsealed, so the caller must seal it.
pub(crate) fn release(
    batch: &mut [u8],
    header: &BatchHeader,
    readers: BatchVisibility,
) -> Result<(), BatchError> {
    if !is_transactional_data(header) {
        return Ok(());
    }
    let audience = if readers == BatchVisibility::Visible { Flags::NONE } else { Flags::CONTROL };
    reflag(batch, header.flags.without(Flags::TRANSACTIONAL).with(audience))
}

/// Returns whether a batch holds records of a transaction, so that its visibility depends on a marker.
pub(crate) fn is_transactional_data(header: &BatchHeader) -> bool {
    header.flags.contains(Flags::TRANSACTIONAL) && header.outcome().is_none()
}

fn decode_pieces(fields: &mut Fields<'_>) -> Result<Vec<Range<Offset>>, FormatError> {
    let count = fields.count(RANGE_BYTES)?;
    let piece = |_| Ok(Offset::new(fields.u64()?)..Offset::new(fields.u64()?));
    let pieces: Vec<Range<Offset>> = (0..count).map(piece).collect::<Result<_, FormatError>>()?;
    if are_disjoint(&pieces) {
        Ok(pieces)
    } else {
        Err(FormatError::Field { field: "transaction offset range" })
    }
}

/// Returns whether the ranges are sorted and not empty, and neither overlap nor touch.
fn are_disjoint(pieces: &[Range<Offset>]) -> bool {
    pieces.iter().flat_map(|it| [it.start, it.end]).is_sorted_by(|left, right| left < right)
}

/// Inserts a range into the sorted `pieces`, merging it with the ranges that it overlaps or touches.
fn add(pieces: &mut Vec<Range<Offset>>, mut piece: Range<Offset>) {
    let first = pieces.partition_point(|other| other.end < piece.start);
    let touched = pieces[first..].partition_point(|other| other.start <= piece.end);
    for other in &pieces[first..first + touched] {
        piece = piece.start.min(other.start)..piece.end.max(other.end);
    }
    pieces.splice(first..first + touched, [piece]);
}

#[cfg(test)]
mod tests;
