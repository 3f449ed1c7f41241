//! Producer sessions: tracks each producer's batches in a partition, so that duplicates are detected.
//!
//! A producer numbers its records within a session. The partition accepts the batch that continues the sequence. If a
//! batch repeats one of the last [`SESSION_WINDOW_BATCHES`] batches, the partition treats it as a duplicate and returns
//! the original offsets. Any other batch is rejected with a reason. The session table is derived from the batch
//! headers, so recovery can rebuild it from the log. Recovery can start from a checkpoint taken at any time:
//! [`Sessions::restore`] tolerates seeing a batch twice, and [`Sessions::roll_back`] removes batches that are no longer
//! in the log.
//!
//! The table has a memory budget. A producer whose session was evicted starts a new one, or resumes its sequence with a
//! [probe](Session::PROBE).

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use hashbrown::{HashMap, HashSet};

use crate::batch::{BatchHeader, BodyKind, Flags, Outcome, Session};
use crate::ids::{Offset, SessionId, Timestamp};
use crate::layout::{Builder, Fields, FormatError};
use crate::limits::{
    SESSION_IDLE_MAX, SESSION_TABLE_BYTES_MAX, SESSION_WINDOW_BATCHES, SESSIONS_SHARED_MAX,
};

/// The minimum growth of the table between two evictions, in bytes. It amortizes the cost of an eviction, which visits
/// every session.
const GROWTH_BYTES_MIN: usize = SESSION_TABLE_BYTES_MAX / 16;

/// The encoded size of a session without its window, in bytes.
const SESSION_BYTES: usize = 24;

/// The memory that a session takes without its window, in bytes.
const ENTRY_BYTES: usize = size_of::<(SessionId, SessionState)>();

const SHARED_MAGIC: [u8; 8] = *b"PYSES001";
const SHARED_VERSION: u32 = 1;

/// The extension of the file that holds the leader's sessions while a replica restarts its log.
pub(crate) const SESSIONS_EXTENSION: &str = ".sessions";

/// Returns the name of the file with the leader's sessions for a log that restarts at `start`.
pub(crate) fn sessions_name(start: Offset) -> String {
    format!("{:020}{SESSIONS_EXTENSION}", start.get())
}

/// The result of checking whether a batch is new or a duplicate in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceVerdict {
    /// The batch continues the session's sequence.
    New,
    /// The batch is a duplicate of one that is already in the partition.
    Duplicate {
        /// The offset of the original batch's first record.
        base_offset: Offset,
        /// The append time of the original batch.
        append_time: Timestamp,
    },
}

/// The reason why a batch failed the sequence check. The session is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The session is unknown, and the batch does not start at sequence 0.
    #[error("unknown session: start a new session at sequence 0")]
    Unknown,
    /// A producer with a higher epoch has taken over the session.
    #[error("fenced: the session is at epoch {epoch}")]
    Fenced {
        /// The current epoch of the session.
        epoch: u32,
    },
    /// Earlier batches of the session are missing.
    #[error("sequence gap: the next expected sequence number is {expected}")]
    Gap {
        /// The next expected sequence number.
        expected: u64,
    },
    /// The batch is older than the deduplication window. It may be in the partition, but its offset is no longer known.
    #[error("duplicate older than the deduplication window: the next sequence is {expected}")]
    TooOld {
        /// The next expected sequence number.
        expected: u64,
    },
}

/// A batch in a session's deduplication window.
#[derive(Clone, Copy, Debug)]
struct WindowBatch {
    first_sequence: u64,
    base_offset: Offset,
    append_time: Timestamp,
    count: u32,
    /// A fingerprint of the [content](Sessions::note_content) of a transactional batch, or 0 if it is unknown. Recovery
    /// checkpoints do not store it.
    fingerprint: u32,
}

/// The state of a session, with its most recent batches, oldest first.
#[derive(Clone, Debug, Default)]
struct SessionState {
    epoch: u32,
    next_sequence: u64,
    /// True if no batch has arrived since the last abort marker, or if that is unknown.
    follows_abort: bool,
    /// The value of the table's use counter when the session was last used.
    used: u64,
    window: VecDeque<WindowBatch>,
}

/// The state that a session will have if the append being checked is accepted.
#[derive(Clone, Copy, Debug)]
struct StagedSession {
    id: SessionId,
    epoch: u32,
    next_sequence: u64,
}

/// The producer sessions of one partition.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    table: HashMap<SessionId, SessionState>,
    staged: Vec<StagedSession>,
    uses: u64,
    /// The number of bytes by which the table may grow before the next eviction.
    room: usize,
    /// The latest append time that was recorded.
    now: Timestamp,
}

impl Sessions {
    /// Returns the number of sessions in the table.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns whether the table has no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the base offsets of the batches in all deduplication windows. Compaction keeps the header of each
    /// batch, so that recovery can restore the windows.
    #[must_use]
    pub fn batches(&self) -> HashSet<Offset> {
        let remembered = self.table.values().flat_map(|state| &state.window);
        remembered.map(|batch| batch.base_offset).collect()
    }

    /// Starts checking a new append, and discards the state staged for the previous append.
    pub fn begin(&mut self) {
        self.staged.clear();
    }

    /// Checks the next batch of an append, assuming that the append's earlier batches were accepted.
    ///
    /// # Errors
    /// Returns a `SessionError` if the batch neither continues its session nor duplicates a batch in the window.
    ///
    /// # Panics
    /// Panics if `count` is zero. Empty batches are rejected before this check.
    pub fn check(
        &mut self,
        session: &Session,
        count: u32,
    ) -> Result<SequenceVerdict, SessionError> {
        assert!(count > 0, "a batch has at least one record");
        let staged = self.staged.iter().rposition(|staged| staged.id == session.id);
        let known = self.table.get(&session.id);
        let (epoch, expected) = match (staged, known) {
            (Some(at), _) => (self.staged[at].epoch, self.staged[at].next_sequence),
            (None, Some(state)) => (state.epoch, state.next_sequence),
            (None, None) if session.first_sequence == 0 => (session.epoch, 0),
            (None, None) => return Err(self.resume(session)),
        };
        if session.epoch < epoch {
            return Err(SessionError::Fenced { epoch });
        }
        let expected = if session.epoch > epoch { 0 } else { expected };
        if session.first_sequence == expected {
            let next_sequence = expected + u64::from(count);
            let taken = StagedSession { id: session.id, epoch: session.epoch, next_sequence };
            match staged {
                Some(at) => self.staged[at] = taken,
                None => self.staged.push(taken),
            }
            return Ok(SequenceVerdict::New);
        }
        if session.first_sequence > expected {
            return Err(SessionError::Gap { expected });
        }
        let found = known.filter(|state| state.epoch == session.epoch);
        match found.and_then(|state| state.find(session.first_sequence, count)) {
            Some(WindowBatch { base_offset, append_time, .. }) => {
                Ok(SequenceVerdict::Duplicate { base_offset, append_time })
            }
            None => Err(SessionError::TooOld { expected }),
        }
    }

    /// Rejects a batch of an unknown session. If the batch is a [probe](Session::PROBE) that names a sequence number,
    /// the session is created and expects that number.
    #[cold]
    fn resume(&mut self, session: &Session) -> SessionError {
        let expected = session.first_sequence.saturating_sub(Session::PROBE);
        if expected == 0 {
            return SessionError::Unknown;
        }
        let state = self.touch_session(session);
        (state.next_sequence, state.follows_abort) = (expected, true);
        SessionError::Gap { expected }
    }

    /// Records a batch that [`Self::check`] reported as new, once the batch has its offset.
    pub fn record(&mut self, session: &Session, count: u32, base_offset: Offset, time: Timestamp) {
        self.now = self.now.max(time);
        let first_sequence = session.first_sequence;
        let batch =
            WindowBatch { first_sequence, base_offset, append_time: time, count, fingerprint: 0 };
        let grown = self.touch_session(session).push(batch);
        self.room = self.room.saturating_sub(grown);
    }

    /// Returns the state of `session` in its epoch, creating it if needed, and marks it as most recently used.
    fn touch_session(&mut self, session: &Session) -> &mut SessionState {
        if self.room == 0 {
            self.evict();
        }
        self.uses += 1;
        let state = self.table.entry(session.id).or_insert_with(|| {
            self.room = self.room.saturating_sub(ENTRY_BYTES);
            SessionState::new(session.epoch)
        });
        if state.epoch != session.epoch {
            *state = SessionState::new(session.epoch);
        }
        state.used = self.uses;
        state
    }

    /// Stores a fingerprint of a transactional batch that was just [recorded](Self::record).
    ///
    /// The first batch after an abort may be a delayed batch of the aborted transaction. Another batch therefore counts
    /// as its retry only if it has the same [`checksum`]. For any other batch, only the length must match, because
    /// `KafkaJS` sets new timestamps in a retry.
    pub(crate) fn note_content(&mut self, header: &BatchHeader) {
        if header.flags.contains(Flags::TRANSACTIONAL)
            && let Some(state) = header.session.and_then(|it| self.table.get_mut(&it.id))
            && let Some(newest) = state.window.back_mut()
        {
            let follows_abort = std::mem::take(&mut state.follows_abort);
            newest.fingerprint = if follows_abort { checksum(header) } else { header.body_len };
        }
    }

    /// Returns whether a transactional batch matches the [content](Self::note_content) of the stored batch with the
    /// same sequence numbers.
    pub(crate) fn has_same_content(&self, session: &Session, header: &BatchHeader) -> bool {
        let state = self.table.get(&session.id).filter(|it| it.epoch == session.epoch);
        let original = state.and_then(|it| it.find(session.first_sequence, header.record_count));
        original.is_some_and(|it| [checksum(header), header.body_len].contains(&it.fingerprint))
    }

    /// Returns the next sequence number expected in a session.
    pub(crate) fn next_sequence(&self, id: SessionId) -> u64 {
        self.table.get(&id).map_or(0, |state| state.next_sequence)
    }

    /// Applies a transaction marker, so that batches with a lower session epoch are rejected from now on. This also
    /// works for an unknown session, whose first batch may still be in flight.
    pub(crate) fn note_marker(&mut self, marker: &Session, outcome: Outcome) {
        let epoch = self.table.get(&marker.id).map_or(0, |state| state.epoch);
        if epoch < marker.epoch {
            self.touch_session(marker);
        } else if epoch == marker.epoch && outcome == Outcome::Aborted {
            self.touch_session(marker).follows_abort = true;
        }
    }

    /// Records a batch that recovery found in the log, unless it is already recorded.
    pub fn restore(&mut self, header: &BatchHeader) {
        let Some(session) = &header.session else { return };
        if let Some(outcome) = header.outcome() {
            return self.note_marker(session, outcome);
        }
        let base_offset = header.owner.base_offset;
        let newer = self.table.get(&session.id).is_some_and(|state| {
            state.epoch > session.epoch
                || state.newest().is_some_and(|newest| newest.base_offset >= base_offset)
        });
        if !newer {
            self.record(session, header.offset_count(), base_offset, header.owner.append_time);
            self.note_content(header);
        }
    }

    /// Removes every batch at or above `end`. Each affected session resumes at the sequence of its first removed batch.
    pub fn roll_back(&mut self, end: Offset) {
        for state in self.table.values_mut() {
            while let Some(newest) = state.newest().filter(|newest| newest.base_offset >= end) {
                (state.next_sequence, state.follows_abort) = (newest.first_sequence, true);
                state.window.pop_back();
            }
        }
    }

    /// Returns the most recently used sessions as they were before `end`, for a replica whose log starts at `end`. It omits
    /// the sessions whose whole window lies at or above `end`, because their earlier state is unknown.
    pub(crate) fn until(&self, end: Offset) -> Self {
        let is_known =
            |state: &SessionState| state.window.front().is_none_or(|it| it.base_offset < end);
        let known = self.by_recency().filter(|(_, state)| is_known(state));
        let table = known.take(SESSIONS_SHARED_MAX).map(|(id, state)| (id, state.clone()));
        let mut sessions = Self { table: table.collect(), uses: self.uses, ..Self::default() };
        sessions.roll_back(end);
        sessions
    }

    /// Encodes the table for another replica.
    pub(crate) fn to_shared(&self) -> Vec<u8> {
        let mut builder = Builder::new(SHARED_MAGIC, SHARED_VERSION);
        self.encode(&mut builder);
        builder.finish()
    }

    /// Decodes the result of [`Self::to_shared`].
    pub(crate) fn from_shared(bytes: &[u8]) -> Result<Self, FormatError> {
        Self::decode(&mut Fields::open(bytes, SHARED_MAGIC, SHARED_VERSION)?)
    }

    /// Returns the sessions, most recently used first.
    fn by_recency(&self) -> impl DoubleEndedIterator<Item = (SessionId, &SessionState)> {
        let mut sessions: Vec<_> = self.table.iter().map(|(id, state)| (*id, state)).collect();
        sessions.sort_unstable_by_key(|(_, state)| Reverse(state.used));
        sessions.into_iter()
    }

    /// Evicts the expired sessions, and then the least recently used ones until the table has room to grow.
    #[cold]
    fn evict(&mut self) {
        let now = self.now;
        let is_recent = |batch: WindowBatch| {
            Duration::from_micros(now.since_us(batch.append_time)) < SESSION_IDLE_MAX
        };
        self.table.retain(|_, state| state.newest().is_none_or(is_recent));
        let (mut bytes, mut oldest_kept) = (0, u64::MAX);
        for (_, state) in self.by_recency() {
            if bytes + state.bytes() > SESSION_TABLE_BYTES_MAX - GROWTH_BYTES_MIN {
                break;
            }
            (bytes, oldest_kept) = (bytes + state.bytes(), state.used);
        }
        self.table.retain(|_, state| state.used >= oldest_kept);
        self.table.shrink_to_fit();
        self.room = bytes.clamp(GROWTH_BYTES_MIN, SESSION_TABLE_BYTES_MAX - bytes);
    }

    /// Appends the table to a recovery checkpoint. The same history always produces the same bytes.
    pub(crate) fn encode(&self, builder: &mut Builder) {
        builder.u64(self.table.len() as u64);
        for (id, state) in self.by_recency().rev() {
            let len = u32::try_from(state.window.len()).expect("a window is short");
            builder.u64(id.get()).u32(state.epoch).u32(len);
            builder.u64(state.next_sequence);
            for remembered in &state.window {
                builder.u64(remembered.first_sequence).u64(remembered.base_offset.get());
                builder.i64(remembered.append_time.get()).u32(remembered.count);
            }
        }
    }

    /// Decodes the state that [`Self::encode`] wrote.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Self, FormatError> {
        let count = fields.count(SESSION_BYTES)?;
        if count > SESSION_TABLE_BYTES_MAX / SESSION_BYTES {
            return Err(FormatError::Field { field: "session count" });
        }
        let mut sessions = Self::default();
        for used in 0..count {
            let id = SessionId::new(fields.u64()?);
            let mut state = SessionState::new(fields.u32()?);
            (state.used, state.follows_abort) = (used as u64, true);
            let len = fields.u32()?;
            if len as usize > SESSION_WINDOW_BATCHES {
                return Err(FormatError::Field { field: "session window" });
            }
            let next_sequence = fields.u64()?;
            for _ in 0..len {
                let first_sequence = fields.u64()?;
                let base_offset = Offset::new(fields.u64()?);
                let append_time = Timestamp::new(fields.i64()?);
                let count = fields.u32()?;
                if first_sequence.checked_add(u64::from(count)).is_none() {
                    return Err(FormatError::Field { field: "sequence" });
                }
                state.push(WindowBatch {
                    first_sequence,
                    base_offset,
                    append_time,
                    count,
                    fingerprint: 0,
                });
            }
            state.next_sequence = next_sequence;
            sessions.table.insert(id, state);
        }
        sessions.uses = count as u64;
        Ok(sessions)
    }
}

impl SessionState {
    fn new(epoch: u32) -> Self {
        Self { epoch, ..Self::default() }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.window.capacity() * size_of::<WindowBatch>()
    }

    fn newest(&self) -> Option<WindowBatch> {
        self.window.back().copied()
    }

    fn find(&self, first_sequence: u64, count: u32) -> Option<WindowBatch> {
        let mut remembered = self.window.iter().rev().copied();
        remembered.find(|batch| batch.first_sequence == first_sequence && batch.count == count)
    }

    /// Adds a batch to the window, and returns the number of bytes by which the session has grown.
    fn push(&mut self, batch: WindowBatch) -> usize {
        let before = self.bytes();
        if self.window.len() == SESSION_WINDOW_BATCHES {
            self.window.pop_front();
        } else {
            // Most sessions of a full table have a single batch, so reserve no spare capacity.
            self.window.reserve_exact(1);
        }
        self.window.push_back(batch);
        self.next_sequence = batch.first_sequence + u64::from(batch.count);
        self.bytes() - before
    }
}

/// Returns a checksum that is the same for every transmission of the same batch.
fn checksum(header: &BatchHeader) -> u32 {
    // Do not use the CRC of an encrypted body. It changes with each retry, because each retry is encrypted with a
    // different nonce.
    let body =
        if header.body_kind == BodyKind::Encrypted { header.body_len } else { header.body_crc };
    let times = [header.base_create_time, header.max_create_time].map(|it| it.get().to_le_bytes());
    crc32c::crc32c_append(body, times.as_flattened())
}

#[cfg(test)]
mod tests;
