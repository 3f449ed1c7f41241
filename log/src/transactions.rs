//! Transactions: which records readers do not see yet, and which they never will.
//!
//! The records of a transaction lie among all others. Until its [marker](crate::batch::marker) comes, readers stop before the first of
//! them; those of one that was aborted they step over. All of it follows from the headers of batches, so a recovery makes it again from the
//! log. A batch counts once it is final and on stable storage. Until then it only holds readers up, and can be taken back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use crate::batch::{BatchError, BatchHeader, Flags, Outcome, reflag};
use crate::ids::{Offset, SessionId, Timestamp};
use crate::layout::{Builder, Fields, FormatError};
use crate::limits::TRANSACTION_PIECES_MAX;

/// Bytes of a piece of a transaction, of an open one without its pieces, and of a step.
const PIECE_BYTES: usize = 16;
const OPEN_BYTES: usize = 24;
const STEP_BYTES: usize = 36;

/// Batches of a session that follow each other, or a marker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Step {
    session: SessionId,
    offsets: Range<Offset>,
    time: Timestamp,
    outcome: Option<Outcome>,
}

/// Whom records are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readers {
    /// Clients.
    Clients,
    /// The log itself.
    Log,
    /// They were aborted, or only say how a transaction ended.
    Nobody,
}

/// A transaction without a marker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Open {
    since: Timestamp,
    pieces: Vec<Range<Offset>>,
}

/// The transactions of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    open: BTreeMap<SessionId, Open>,
    /// Records that readers step over, in order, without neighbours that touch.
    aborted: Vec<Range<Offset>>,
    /// What may still be taken back, in order.
    recent: VecDeque<Step>,
    /// Offset after the last batch that was noted.
    end: Offset,
    /// First offset that readers do not see yet.
    stop: Option<Offset>,
    /// The highest epoch of a coordinator that has sent a marker.
    coordinator: u32,
    /// Sessions whose open transaction takes no more records. Only the leader knows them, and checkpoints omit them.
    contested: BTreeSet<SessionId>,
}

impl Transactions {
    /// Takes note of a batch, unless it was noted before.
    #[inline]
    pub(crate) fn note(&mut self, header: &BatchHeader) {
        if header.flags.contains(Flags::TRANSACTIONAL) {
            self.note_step(header);
        }
    }

    fn note_step(&mut self, header: &BatchHeader) {
        let is_new = header.owner.base_offset >= self.end;
        let Some(session) = header.session.filter(|_| is_new) else { return };
        // With what compaction has removed before it: batches cover it, too.
        let offsets = header.covered_from().max(self.end)..header.next_offset();
        let (session, outcome) = (session.id, header.outcome());
        if outcome.is_some() {
            self.coordinator = self.coordinator.max(header.schema_id);
            self.contested.remove(&session);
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
                self.recent.push_back(Step { session, offsets, time, outcome });
            }
        }
    }

    /// Everything below `until` is final and on stable storage, and `low` is the first offset that can be read.
    pub(crate) fn settle(&mut self, until: Offset, low: Offset) {
        if self.recent.is_empty() {
            return;
        }
        while let Some(step) = self.recent.pop_front_if(|step| step.offsets.end <= until) {
            self.carry_out(step);
        }
        let gone = self.aborted.partition_point(|piece| piece.end <= low);
        self.aborted.drain(..gone);
        self.find_stop();
    }

    fn carry_out(&mut self, Step { session, offsets, time, outcome }: Step) {
        let Some(outcome) = outcome else {
            let new = || Open { since: time, pieces: Vec::new() };
            let pieces = &mut self.open.entry(session).or_insert_with(new).pieces;
            return add(pieces, offsets);
        };
        let open = self.open.remove(&session);
        if let Some(open) = open.filter(|_| outcome == Outcome::Aborted) {
            // With the marker, which is not for readers either, one piece may follow the other.
            for piece in open.pieces.into_iter().chain([offsets]) {
                add(&mut self.aborted, piece);
            }
        }
    }

    fn find_stop(&mut self) {
        let recent = self.recent.front().map(|step| step.offsets.start);
        let open = self.open.values().filter_map(|open| Some(open.pieces.first()?.start));
        self.stop = open.chain(recent).min();
    }

    /// Takes back every batch at or above `end`.
    pub(crate) fn roll_back(&mut self, end: Offset) {
        while self.recent.pop_back_if(|step| step.offsets.start >= end).is_some() {}
        if let Some(last) = self.recent.back_mut() {
            last.offsets.end = last.offsets.end.min(end);
        }
        self.end = self.end.min(end);
        self.find_stop();
    }

    /// Whether another coordinator has taken the place of the one that sends a marker.
    pub(crate) const fn is_outdated(&self, marker: &BatchHeader) -> bool {
        marker.schema_id < self.coordinator
    }

    /// Whether a session has records that no marker follows.
    pub(crate) fn is_open(&self, session: SessionId) -> bool {
        let last = self.recent.iter().rfind(|step| step.session == session);
        last.map_or_else(|| self.open.contains_key(&session), |step| step.outcome.is_none())
    }

    /// Closes the open transaction of a session, if there is one, to further records.
    pub(crate) fn contest(&mut self, session: SessionId) {
        if self.is_open(session) {
            self.contested.insert(session);
        }
    }

    /// Whether the open transaction of a session was [contested](Self::contest).
    pub(crate) fn is_contested(&self, session: SessionId) -> bool {
        self.contested.contains(&session) && self.is_open(session)
    }

    /// Whether the record at `offset` belongs to the transaction that a session has not ended yet.
    pub(crate) fn is_in_open(&self, session: SessionId, offset: Offset) -> bool {
        for step in self.recent.iter().rev().filter(|step| step.session == session) {
            if step.outcome.is_some() || step.offsets.contains(&offset) {
                return step.outcome.is_none();
            }
        }
        let open = self.open.get(&session);
        open.is_some_and(|open| open.pieces.iter().any(|piece| piece.contains(&offset)))
    }

    /// Readers see nothing from here on, if there is a transaction whose outcome is not certain.
    #[inline]
    pub(crate) const fn stop(&self) -> Option<Offset> {
        self.stop
    }

    /// The first piece of an aborted transaction that ends behind an offset.
    pub(crate) fn aborted_behind(&self, offset: Offset) -> Option<&Range<Offset>> {
        self.aborted.get(self.aborted.partition_point(|piece| piece.end <= offset))
    }

    /// Whether any of these records belongs to an aborted transaction.
    pub(crate) fn has_aborted(&self, offsets: &Range<Offset>) -> bool {
        self.aborted_behind(offsets.start).is_some_and(|piece| piece.start < offsets.end)
    }

    /// These records were written anew, without any that were aborted.
    pub(crate) fn forget(&mut self, offsets: &Range<Offset>) {
        let cut = |piece: Range<Offset>| {
            let before = piece.start..piece.end.min(offsets.start);
            [before, piece.start.max(offsets.end)..piece.end]
        };
        let pieces = std::mem::take(&mut self.aborted).into_iter().flat_map(cut);
        self.aborted = pieces.filter(|piece| !piece.is_empty()).collect();
    }

    /// Who reads the records of a batch that is settled.
    pub(crate) fn readers(&self, header: &BatchHeader) -> Readers {
        let offsets = header.owner.base_offset..header.next_offset();
        match header.flags {
            _ if header.outcome().is_some() => Readers::Nobody,
            Flags::TRANSACTIONAL if self.has_aborted(&offsets) => Readers::Nobody,
            Flags::NONE | Flags::TRANSACTIONAL => Readers::Clients,
            _ => Readers::Log,
        }
    }

    /// Whether it takes no more transactions until compaction or retention has removed aborted ones.
    pub(crate) fn is_full(&self) -> bool {
        let open = self.open.values().map(|open| open.pieces.len()).sum::<usize>();
        self.aborted.len() + open + self.recent.len() >= TRANSACTION_PIECES_MAX
    }

    /// The sessions whose transaction is open since before `time`.
    pub(crate) fn open_since(&self, time: Timestamp) -> Vec<SessionId> {
        let old = self.open.iter().filter(|(_, open)| open.since < time);
        old.map(|(session, _)| *session).collect()
    }

    /// Appends all to a checkpoint.
    pub(crate) fn encode(&self, builder: &mut Builder) {
        let pieces = |builder: &mut Builder, pieces: &[Range<Offset>]| {
            builder.u64(pieces.len() as u64);
            for piece in pieces {
                builder.u64(piece.start.get()).u64(piece.end.get());
            }
        };
        builder.u64(self.end.get()).u32(self.coordinator).u64(self.open.len() as u64);
        for (session, open) in &self.open {
            builder.u64(session.get()).i64(open.since.get());
            pieces(builder, &open.pieces);
        }
        pieces(builder, &self.aborted);
        builder.u64(self.recent.len() as u64);
        for step in &self.recent {
            builder.u64(step.session.get()).i64(step.time.get());
            builder.u64(step.offsets.start.get()).u64(step.offsets.end.get());
            builder.u32(step.outcome.map_or(0, |outcome| outcome as u32 + 1));
        }
    }

    /// Reads what [`Self::encode`] wrote.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Self, FormatError> {
        let (end, coordinator) = (Offset::new(fields.u64()?), fields.u32()?);
        let mut found = Self { end, coordinator, ..Self::default() };
        for _ in 0..fields.count(OPEN_BYTES)? {
            let (session, since) = (SessionId::new(fields.u64()?), Timestamp::new(fields.i64()?));
            found.open.insert(session, Open { since, pieces: decode_pieces(fields)? });
        }
        found.aborted = decode_pieces(fields)?;
        for _ in 0..fields.count(STEP_BYTES)? {
            let (session, time) = (SessionId::new(fields.u64()?), Timestamp::new(fields.i64()?));
            let offsets = Offset::new(fields.u64()?)..Offset::new(fields.u64()?);
            let outcome = match fields.u32()? {
                0 => None,
                1 => Some(Outcome::Aborted),
                2 => Some(Outcome::Committed),
                _ => return Err(FormatError::Field { field: "outcome of a transaction" }),
            };
            found.recent.push_back(Step { session, offsets, time, outcome });
        }
        found.find_stop();
        Ok(found)
    }
}

/// Has a batch that is written anew belong to no transaction: its marker may not be there when the log is read again. It is to be sealed
/// afterwards.
pub(crate) fn release(
    batch: &mut [u8],
    header: &BatchHeader,
    readers: Readers,
) -> Result<(), BatchError> {
    if !is_held(header) {
        return Ok(());
    }
    reflag(batch, if readers == Readers::Clients { Flags::NONE } else { Flags::CONTROL })
}

/// Whether a batch waits for the marker of a transaction, or did.
pub(crate) fn is_held(header: &BatchHeader) -> bool {
    header.flags.contains(Flags::TRANSACTIONAL) && header.outcome().is_none()
}

fn decode_pieces(fields: &mut Fields<'_>) -> Result<Vec<Range<Offset>>, FormatError> {
    let count = fields.count(PIECE_BYTES)?;
    let piece = |_| Ok(Offset::new(fields.u64()?)..Offset::new(fields.u64()?));
    let pieces: Vec<Range<Offset>> = (0..count).map(piece).collect::<Result<_, FormatError>>()?;
    let is_sound = pieces.windows(2).all(|pair| pair[0].end < pair[1].start);
    let is_sound = is_sound && pieces.iter().all(|piece| piece.start < piece.end);
    if is_sound { Ok(pieces) } else { Err(FormatError::Field { field: "piece of a transaction" }) }
}

/// Adds a piece where it belongs, as one with those that it touches.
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
