//! Taking appends, and the memory-only log's making of room.

use pyralog_runtime::time::Monotonic;

use super::group::{Group, GroupPosition};
use super::{
    AppendError, AppendNow, AppendTimes, Appended, Head, Machine, Now, Phase, RecordIds, Role,
    Ticket, Waiting,
};
use crate::batch::{
    Batch, BatchError, BatchHeader, Flags, HEADER_BYTES, Item, Items, MARK_BYTES, MARK_MAGIC,
    Owner, Session, seal_behind_gap,
};
use crate::durability::{Acks, Durability};
use crate::ids::Offset;
use crate::limits::{
    APPEND_BYTES_MAX, APPEND_RECORDS_MAX, GATHER_LARGE_BYTES, GATHER_SMALL_BYTES,
    REPEATS_WAITING_MAX,
};
use crate::segment::{BLOCK_BYTES, FilePosition};
use crate::sessions::{SessionError, Verdict};

/// Where the header of a batch has its session.
const SESSION: usize = 104;

/// What an append is by its headers, before its bodies were looked at and anything was changed.
#[derive(Default)]
struct Survey {
    batches: u64,
    records: u64,
    /// Offsets that no record gets, because the batches name others.
    skipped: u64,
    /// Batches that are in the log already.
    repeats: u64,
    /// Where these are.
    original: Option<Appended>,
}

/// What is to be appended, how safely, and for whom.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// One batch or more, as a producer sends them.
    pub batches: &'a [u8],
    /// Whether they need no look at their checksums: who appends them has just made them.
    pub is_sound: bool,
    /// What they have to reach before the append is acknowledged,
    pub level: Durability,
    /// and on which replicas.
    pub acks: Acks,
    /// Names the append in its answer.
    pub ticket: Ticket,
}

/// An append of what is in the log already. It waits until that is as safe as it asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repeat {
    pub(super) acks: Acks,
    pub(super) level: Durability,
    pub(super) waiting: Waiting,
}

impl Machine {
    /// Takes an append, or says why not. All of its batches are taken or none. New batches get their ids from `ids`.
    pub(crate) fn append(
        &mut self,
        wanted: Wanted<'_>,
        ids: &mut dyn RecordIds,
        now: Now,
    ) -> AppendNow {
        match self.try_append(wanted, ids, now) {
            Ok(answer) => answer,
            Err(error) => {
                self.stats.refused += 1;
                AppendNow::Refused(error)
            }
        }
    }

    /// An append of a test, without ids.
    #[cfg(test)]
    pub(crate) fn append_plain(
        &mut self,
        batches: &[u8],
        level: Durability,
        ticket: Ticket,
        now: Now,
    ) -> AppendNow {
        let acks = Acks::Quorum;
        let wanted = Wanted { batches, is_sound: false, level, acks, ticket };
        self.append(wanted, &mut super::NoIds, now)
    }

    fn try_append(
        &mut self,
        Wanted { batches, is_sound, level, acks, ticket }: Wanted<'_>,
        ids: &mut dyn RecordIds,
        now: Now,
    ) -> Result<AppendNow, AppendError> {
        if !self.role.takes_appends() {
            return Err(AppendError::NotLeader);
        }
        self.admit(batches.len(), level, now)?;
        // Most appends have one batch, which is parsed once.
        let (first, rest) = Batch::split_first(batches)?;
        let Survey { batches: count, records, skipped, original, .. } = match self
            .survey(&first, rest)
        {
            Ok(survey) => survey,
            // A garbled header may say anything: then that is what is wrong.
            Err(error) => return Err(verify(&first, rest).err().map_or(error, AppendError::from)),
        };
        let is_busy = match &original {
            Some(original) => {
                self.acknowledged(acks, level) < original.next_offset
                    && self.repeats.len() >= REPEATS_WAITING_MAX
            }
            None => !ids.ready(records),
        };
        // An append that is told so comes again with the same bytes: they are verified only when nothing is in the way.
        if is_busy {
            return Err(AppendError::Busy);
        }
        if !is_sound {
            verify(&first, rest)?;
        }
        if let Some(original) = original {
            let waiting = Waiting { ticket, appended: original };
            return Ok(self.repeat(Repeat { acks, level, waiting }));
        }
        self.make_room(batches.len(), level)?;
        self.append_time = self.append_time.max(now.wall);
        let base_offset = self.end;
        self.take(batches, ids, now.monotonic);
        let taken = self.end.since(base_offset);
        assert_eq!(taken, records + skipped, "the batches surveyed are those taken");
        if count > 1 && self.role == Role::Leader {
            self.joined.push_back(base_offset..self.end);
        }
        self.stats.appends += 1;
        self.stats.batches += count;
        self.stats.records += records;
        self.stats.bytes += batches.len() as u64;
        let append_time = self.append_time;
        let appended =
            Appended { base_offset, next_offset: self.end, append_time, duplicate: false };
        self.note_level(batches.len(), level);
        self.evict_over_budget();
        self.settle_transactions();
        let needs_others = acks > Acks::Leader && self.role != Role::Alone;
        if level == Durability::Memory && !needs_others {
            return Ok(AppendNow::Done(appended));
        }
        let waiting = &mut self.waiting[usize::from(acks.code())][usize::from(level.code())];
        waiting.push_back(Waiting { ticket, appended });
        Ok(AppendNow::Pending)
    }

    /// Refuses what can be refused without looking at the bytes.
    pub(super) fn admit(
        &mut self,
        len: usize,
        level: Durability,
        now: Now,
    ) -> Result<(), AppendError> {
        match self.phase {
            Phase::Open => {}
            Phase::Starved(_, retry_at) if self.flight.is_none() && now.monotonic >= retry_at => {
                self.phase = Phase::Open; // This append is the next try.
            }
            Phase::Starved(fault, _) => return Err(AppendError::NoSpace(fault)),
            Phase::Poisoned(fault) => return Err(AppendError::Poisoned(fault)),
            Phase::Closing | Phase::Closed => return Err(AppendError::Closed),
        }
        if self.is_memory() && level > Durability::Memory {
            return Err(AppendError::Unsupported { requested: level });
        }
        if len == 0 {
            return Err(AppendError::Empty);
        }
        let max = self.append_bytes_max();
        if len > max {
            return Err(AppendError::TooLarge { max, found: len });
        }
        let limit =
            if self.rolls_now() { FilePosition::STREAM_START } else { self.segment_limit() };
        let is_full = !self.is_memory() && self.queue.is_full(len, level, limit);
        if is_full { Err(AppendError::Busy) } else { Ok(()) }
    }

    /// Longest append: a quarter of the budget of a memory-only log, so that none evicts itself.
    fn append_bytes_max(&self) -> usize {
        let quarter = self.settings.memory.map_or(u64::MAX, |(bytes_max, _)| bytes_max / 4);
        usize::try_from(quarter).unwrap_or(usize::MAX).min(APPEND_BYTES_MAX)
    }

    /// Checks the header of every batch: structure and session.
    fn survey(&mut self, first: &Batch<'_>, rest: &[u8]) -> Result<Survey, AppendError> {
        self.sessions.begin();
        let mut survey = Survey::default();
        self.survey_batch(first, &mut survey)?;
        for item in Items::new(rest) {
            match item? {
                Item::Batch(batch) => self.survey_batch(&batch, &mut survey)?,
                Item::Mark(_) => return Err(BatchError::Magic { found: MARK_MAGIC }.into()),
            }
        }
        let found = survey.records;
        if found > APPEND_RECORDS_MAX {
            return Err(AppendError::TooManyRecords { max: APPEND_RECORDS_MAX, found });
        }
        if self.end.checked_add(found).is_none() {
            let (what, first) = ("offsets", self.end.get());
            return Err(BatchError::Overflow { what, first, count: u32::MAX }.into());
        }
        let is_mixed = survey.repeats > 0 && survey.repeats < survey.batches;
        if is_mixed { Err(AppendError::PartlyDuplicate) } else { Ok(survey) }
    }

    fn survey_batch(&mut self, batch: &Batch<'_>, survey: &mut Survey) -> Result<(), AppendError> {
        let header = batch.header();
        survey.batches += 1;
        if header.is_sealed() {
            return self.survey_sealed(header, survey);
        }
        survey.records += u64::from(header.record_count);
        if header.flags.contains(Flags::TRANSACTIONAL) {
            self.admit_transaction(header)?;
        }
        let Some(session) = header.session.as_ref().filter(|_| header.outcome().is_none()) else {
            return Ok(());
        };
        let verdict = self.sessions.check(session, header.record_count);
        if header.flags.contains(Flags::TRANSACTIONAL) {
            self.reject_late_requests(session, header, verdict)?;
        }
        if let Verdict::Repeat { base_offset, append_time } = verdict? {
            survey.repeats += 1;
            let next = base_offset.checked_add(u64::from(header.record_count));
            let next_offset = next.expect("the original was appended");
            let base_offset = survey.original.map_or(base_offset, |first| first.base_offset);
            survey.original =
                Some(Appended { base_offset, next_offset, append_time, duplicate: true });
        }
        Ok(())
    }

    /// Keeps records of an aborted transaction out of the next one, and records of the next one from counting as duplicates.
    ///
    /// librdkafka reuses the sequence numbers of requests that timed out before an abort, and those requests may still arrive. Each
    /// error here makes the producer abort and take a new epoch.
    fn reject_late_requests(
        &mut self,
        session: &Session,
        header: &BatchHeader,
        verdict: Result<Verdict, SessionError>,
    ) -> Result<(), AppendError> {
        let is_valid = match verdict {
            // Records of an earlier epoch arrived after their marker, and this transaction's commit would include them.
            Ok(Verdict::New) if session.first_sequence == 0 => {
                let is_open = self.transactions.is_open(session.id);
                return if is_open { Err(AppendError::UnknownSession) } else { Ok(()) };
            }
            Ok(Verdict::New) => !self.transactions.is_contested(session.id),
            Ok(Verdict::Repeat { base_offset, .. })
                if self.sessions.has_same_content(session, header) =>
            {
                self.transactions.is_in_open(session.id, base_offset)
            }
            // Two batches claim these numbers. The late one may be followed by another that has exactly the next number.
            Ok(Verdict::Repeat { .. }) | Err(SessionError::TooOld { .. }) => {
                self.transactions.contest(session.id);
                false
            }
            Err(_) => true,
        };
        let expected = self.sessions.next_sequence(session.id);
        if is_valid { Ok(()) } else { Err(AppendError::DuplicateTooOld { expected }) }
    }

    /// The same for a batch that names its offsets: a mirror of another log sends it.
    fn survey_sealed(&self, header: &BatchHeader, survey: &mut Survey) -> Result<(), AppendError> {
        // Proofs are about all offsets.
        if self.settings.unhashed_bytes > 0 {
            return Err(AppendError::Proven);
        }
        if header.session.is_some() {
            return Err(BatchError::NotZero { position: SESSION }.into());
        }
        let (from, base_offset) = (header.covered_from(), header.owner.base_offset);
        let next_offset = header.next_offset();
        survey.records += u64::from(header.offset_count());
        if next_offset <= self.end {
            survey.repeats += 1;
            let base_offset = survey.original.map_or(base_offset, |first| first.base_offset);
            let append_time = self.append_time;
            survey.original =
                Some(Appended { base_offset, next_offset, append_time, duplicate: true });
            return Ok(());
        }
        let before = survey.records - u64::from(header.offset_count()) + survey.skipped;
        let expected = Offset::new(self.end.get().saturating_add(before));
        if !(from..=base_offset).contains(&expected) {
            return Err(AppendError::OutOfTurn { expected });
        }
        survey.skipped += base_offset.since(expected);
        Ok(())
    }

    /// Refuses what belongs to a transaction, unless readers can be kept from it. A marker always comes through: they wait for it.
    fn admit_transaction(&self, header: &BatchHeader) -> Result<(), AppendError> {
        if header.session.is_none() {
            return Err(BatchError::Sessionless.into());
        }
        // Proofs are about all records.
        if self.settings.unhashed_bytes > 0 {
            return Err(AppendError::Proven);
        }
        if header.outcome().is_some() && self.transactions.is_outdated(header) {
            return Err(AppendError::SessionFenced {
                epoch: header.session.map_or(0, |it| it.epoch),
            });
        }
        let is_full = header.outcome().is_none() && self.transactions.is_full();
        if is_full { Err(AppendError::TooManyTransactions) } else { Ok(()) }
    }

    /// Answers a repeat with the original, once that is as safe as the repeat asks for.
    fn repeat(&mut self, repeat: Repeat) -> AppendNow {
        let Repeat { acks, level, waiting: Waiting { appended, .. } } = repeat;
        if self.acknowledged(acks, level) >= appended.next_offset {
            self.stats.duplicates += 1;
            // The original may want more than memory and not be written yet: now somebody was told.
            self.acknowledge_gathered(appended.next_offset);
            return AppendNow::Done(appended);
        }
        self.stats.duplicates += 1;
        self.repeats.push(repeat);
        if level == Durability::Synced {
            self.sync_wanted = self.sync_wanted.max(appended.next_offset);
        }
        AppendNow::Pending
    }

    /// Makes sure that the last group of the queue has room for an append of `bytes` at `level`.
    pub(super) fn make_room(&mut self, bytes: usize, level: Durability) -> Result<(), AppendError> {
        let large = self.group_bytes_max();
        let limit = self.segment_limit();
        let (is_memory, rolls) = (self.is_memory(), self.rolls_now());
        if let Some(group) = self.queue.back() {
            let end = group.next_position().plus(bytes as u64);
            let fits = is_memory || end <= limit && !rolls;
            if fits && self.queue.reserve(bytes, large) {
                return Ok(());
            }
        }
        let small = if self.gathers_large() { large } else { GATHER_SMALL_BYTES.min(large) };
        if is_memory {
            self.seal_memory_group();
            self.queue.push(Group::for_memory(self.end, small.max(bytes)));
            return Ok(());
        }
        let (place, rolls) = self.next_place(bytes);
        let head = place.position.in_block() + MARK_BYTES;
        let needed = head + bytes;
        let capacity = if needed <= small { small } else { needed.max(large) };
        let group = Group::for_file(place, self.end, capacity);
        self.queue.push_for_file(group, level).ok_or(AppendError::Busy)?;
        if rolls {
            self.upcoming.push_back(Head::new(self.end));
            self.roll_wanted = false;
        }
        Ok(())
    }

    /// Capacity to which a group may grow.
    fn group_bytes_max(&self) -> usize {
        let budget = self.settings.memory.map_or(u64::MAX, |(bytes_max, _)| bytes_max / 8);
        usize::try_from(budget).unwrap_or(usize::MAX).clamp(GATHER_SMALL_BYTES, GATHER_LARGE_BYTES)
    }

    /// Where the groups of a segment end at the latest. The last block is for marks alone.
    const fn segment_limit(&self) -> FilePosition {
        FilePosition::new(self.settings.segment_bytes - BLOCK_BYTES as u64)
    }

    /// Where the group after the last one goes, and whether that begins a segment because `bytes` do not fit the last.
    fn next_place(&self, bytes: usize) -> (GroupPosition, bool) {
        let head = self.upcoming.back().unwrap_or(&self.head);
        let place = match self.queue.back() {
            Some(group) => {
                GroupPosition { segment: group.place.segment, position: group.next_position() }
            }
            None => GroupPosition { segment: head.segment, position: head.position },
        };
        let end = place.position.plus((MARK_BYTES + bytes) as u64);
        let is_first = head.index.end_offset() == head.segment;
        if !self.rolls_now() && (end <= self.segment_limit() || is_first) {
            return (place, false); // It fits, or it is the first group and has to fit.
        }
        (GroupPosition { segment: self.end, position: FilePosition::STREAM_START }, true)
    }

    /// Copies the batches into the last group and seals them there.
    fn take(&mut self, batches: &[u8], ids: &mut dyn RecordIds, now: Monotonic) {
        let head = self.upcoming.back_mut().unwrap_or(&mut self.head);
        let group = self.queue.back_mut().expect("room was made");
        let (epoch, append_time) = (self.settings.epoch, self.append_time);
        let first = head.times.map_or(append_time, |times| times.first);
        head.times = Some(AppendTimes { first, last: append_time });
        let (mut end, mut crc) = (self.end, group.batches_crc);
        let (mut position, mut rest) = group.push(batches);
        while !rest.is_empty() {
            let mut header = BatchHeader::parse(rest).expect("a batch that was surveyed");
            let scarab_base = ids.deal(header.offset_count());
            let base_offset = if header.is_sealed() { header.owner.base_offset } else { end };
            header.owner = Owner { base_offset, epoch, append_time, scarab_base };
            header.gap_before = base_offset.since(end);
            seal_behind_gap(rest, header.owner, header.gap_before);
            crc = crc32c::crc32c_append(crc, &rest[..HEADER_BYTES]);
            if let Some(session) = &header.session {
                match header.outcome() {
                    None => {
                        self.sessions.record(session, header.record_count, end, append_time);
                        self.sessions.note_content(&header);
                    }
                    Some(outcome) => self.sessions.note_marker(session, outcome),
                }
            }
            self.transactions.note(&header);
            if self.settings.memory.is_none() {
                head.index.observe(&header, position);
            }
            end = header.next_offset();
            position = position.plus(header.total_len() as u64);
            rest = &mut rest[header.total_len()..];
        }
        (group.end, group.arrived, group.batches_crc) = (end, now, crc);
        self.end = end;
    }

    /// Notes in the last group what the request for its last `len` bytes needs and was told.
    pub(super) fn note_level(&mut self, len: usize, level: Durability) {
        let log_level = self.settings.durability;
        if let Some(group) = self.queue.took(len, level) {
            group.level = group.level.max(level);
            // Readers of a memory log see it at once, which is as good as telling somebody.
            group.acknowledged |= level.min(log_level) == Durability::Memory;
        }
    }
}

/// Verifies the batches of an append: one pass over their bytes.
fn verify(first: &Batch<'_>, rest: &[u8]) -> Result<(), BatchError> {
    let check = |batch: &Batch<'_>| {
        if batch.header().is_sealed() { batch.verify().map(drop) } else { batch.check_unsealed() }
    };
    check(first)?;
    Items::new(rest).batches().try_for_each(|batch| check(&batch?))
}
