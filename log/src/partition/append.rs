//! Handling of appends, including making room for them in an in-memory log.

use pyralog_runtime::time::Monotonic;

use super::group::{GroupPosition, WriteGroup};
use super::{
    AppendError, AppendTimes, Appended, ClockReadings, ImmediateAppendResult, PartitionPhase,
    PartitionStateMachine, RecordIds, Role, SegmentWriteHead, Ticket, WaitingAppend,
};
use crate::batch::{
    Batch, BatchError, BatchHeader, Flags, HEADER_BYTES, Item, Items, MARK_BYTES, MARK_MAGIC,
    Owner, Session, seal_after_gap,
};
use crate::durability::{Acks, Durability};
use crate::ids::Offset;
use crate::limits::{
    APPEND_BYTES_MAX, APPEND_RECORDS_MAX, GATHER_LARGE_BYTES, GATHER_SMALL_BYTES,
    REPEATS_WAITING_MAX,
};
use crate::segment::{BLOCK_BYTES, FilePosition};
use crate::sessions::{SequenceVerdict, SessionError};

/// Byte position of the session id in a batch header.
const SESSION: usize = 104;

/// A summary of an append, computed from its batch headers before the bodies are verified or any state is changed.
#[derive(Default)]
struct AppendSummary {
    batches: u64,
    records: u64,
    /// The number of offsets that the append skips. Sealed batches specify their own offsets, and may leave gaps.
    skipped: u64,
    /// The number of batches that are already in the log.
    duplicates: u64,
    /// The position of the original batches, if the append is a duplicate.
    original: Option<Appended>,
}

/// An append request: the batches, the required durability and replicas, and the caller's ticket.
#[derive(Clone, Copy, Debug)]
pub struct PartitionAppendRequest<'a> {
    /// One or more batches, as a producer sends them.
    pub batches: &'a [u8],
    /// Whether checksum verification can be skipped, because the caller has just built the batches.
    pub is_verified: bool,
    /// The durability level that the batches must reach before the append is acknowledged.
    pub level: Durability,
    /// The replicas that must reach that level.
    pub acks: Acks,
    /// For a conditional append, the end offset that the partition must currently have. The condition does not apply to
    /// a duplicate append.
    pub expected_end: Option<Offset>,
    /// Identifies the append in its result.
    pub ticket: Ticket,
}

impl<'a> PartitionAppendRequest<'a> {
    /// Returns an unconditional append of unverified batches that waits for a write quorum.
    pub(crate) const fn plain(batches: &'a [u8], level: Durability, ticket: Ticket) -> Self {
        Self { batches, is_verified: false, level, acks: Acks::Quorum, expected_end: None, ticket }
    }
}

/// An append that adds no records: a duplicate, or a conditional append whose condition failed. Its result depends on
/// earlier records, so it waits until those records have the durability and replication that the append requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct DependentAppend {
    pub(super) acks: Acks,
    pub(super) level: Durability,
    pub(super) waiting: WaitingAppend,
}

impl DependentAppend {
    pub(super) const fn result(&self) -> Result<Appended, AppendError> {
        let appended = self.waiting.appended;
        let end = appended.next_offset;
        if appended.duplicate { Ok(appended) } else { Err(AppendError::ConditionFailed { end }) }
    }
}

impl PartitionStateMachine {
    /// Accepts or rejects an append. Either all of its batches are appended or none are. New batches get their record
    /// ids from `ids`.
    pub(crate) fn append(
        &mut self,
        wanted: PartitionAppendRequest<'_>,
        ids: &mut dyn RecordIds,
        now: ClockReadings,
    ) -> ImmediateAppendResult {
        match self.try_append(wanted, ids, now) {
            Ok(answer) => answer,
            Err(error) => {
                self.stats.rejected += 1;
                ImmediateAppendResult::Refused(error)
            }
        }
    }

    /// Appends batches without record ids, for tests.
    #[cfg(test)]
    pub(crate) fn append_plain(
        &mut self,
        batches: &[u8],
        level: Durability,
        ticket: Ticket,
        now: ClockReadings,
    ) -> ImmediateAppendResult {
        self.append(PartitionAppendRequest::plain(batches, level, ticket), &mut super::NoIds, now)
    }

    fn try_append(
        &mut self,
        wanted: PartitionAppendRequest<'_>,
        ids: &mut dyn RecordIds,
        now: ClockReadings,
    ) -> Result<ImmediateAppendResult, AppendError> {
        let PartitionAppendRequest { batches, is_verified, level, acks, expected_end, ticket } =
            wanted;
        if !self.role.accepts_appends() {
            return Err(AppendError::NotLeader);
        }
        self.admit(batches.len(), level, now)?;
        // Most appends have a single batch, so keep the first batch to avoid parsing it twice.
        let (first, rest) = Batch::split_first(batches)?;
        let AppendSummary { batches: count, records, skipped, original, .. } = match self
            .check_append_headers(&first, rest)
        {
            Ok(survey) => survey,
            // A corrupt header can cause any error. If verification fails too, report that failure instead, because it
            // is the real cause.
            Err(error) => return Err(verify(&first, rest).err().map_or(error, AppendError::from)),
        };
        // Check the condition only if the append is not a duplicate. A duplicate would always fail it, because the
        // original append has already advanced the end offset.
        let original = original.or_else(|| self.check_condition(expected_end?));
        let is_busy = match &original {
            Some(original) => {
                self.acknowledged(acks, level) < original.next_offset
                    && self.dependent_appends.len() >= REPEATS_WAITING_MAX
            }
            // A transaction marker must not wait, because its open transaction can delay the eviction.
            None if self.awaits_eviction() && first.header().outcome().is_none() => true,
            None => !ids.ready(records),
        };
        // A client that receives `Busy` retries with the same bytes, so verify them only when the append can proceed.
        if is_busy {
            return Err(AppendError::Busy);
        }
        if !is_verified {
            verify(&first, rest)?;
        }
        if let Some(appended) = original {
            let waiting = WaitingAppend { ticket, appended };
            return Ok(self.handle_dependent(DependentAppend { acks, level, waiting }));
        }
        let takes_memory =
            self.is_memory() && self.queue.back().is_none_or(|it| it.remaining() < batches.len());
        // A transaction marker is exempt, because readers and compaction wait for it.
        if takes_memory && first.header().outcome().is_none() {
            self.admit_to_memory(batches)?;
        }
        self.make_room(batches.len(), level)?;
        self.append_time = self.append_time.max(now.wall);
        let base_offset = self.end;
        self.copy_and_seal_batches(batches, ids, now.arrival());
        let taken = self.end.since(base_offset);
        assert_eq!(taken, records + skipped, "the offsets must match the checked headers");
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
        self.record_group_durability(batches.len(), level);
        if takes_memory {
            self.evict_over_budget();
        }
        self.settle_transactions();
        let needs_others = acks > Acks::Leader && self.role != Role::Standalone;
        if level == Durability::Memory && !needs_others {
            return Ok(ImmediateAppendResult::Done(appended));
        }
        let waiting = &mut self.waiting[usize::from(acks.code())][usize::from(level.code())];
        waiting.push_back(WaitingAppend { ticket, appended });
        Ok(ImmediateAppendResult::Pending)
    }

    /// Performs the admission checks that do not need the contents of the append.
    pub(super) fn admit(
        &mut self,
        len: usize,
        level: Durability,
        now: ClockReadings,
    ) -> Result<(), AppendError> {
        match self.phase {
            PartitionPhase::Open => {}
            PartitionPhase::DiskFull(_, retry_at)
                if self.in_flight.is_none() && now.monotonic >= retry_at =>
            {
                self.phase = PartitionPhase::Open; // This append is the next attempt.
            }
            PartitionPhase::DiskFull(fault, _) => return Err(AppendError::NoSpace(fault)),
            PartitionPhase::Poisoned(fault) => return Err(AppendError::Poisoned(fault)),
            PartitionPhase::Closing | PartitionPhase::Closed => return Err(AppendError::Closed),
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

    /// Returns the maximum size of an append. For an in-memory log, this is at most a quarter of the memory budget, so
    /// that an append never causes its own records to be evicted. A follower receives several appends at once.
    fn append_bytes_max(&self) -> usize {
        let memory = self.settings.memory.filter(|_| self.role != Role::Follower);
        let quarter = memory.map_or(u64::MAX, |(bytes_max, _)| bytes_max / 4);
        usize::try_from(quarter).unwrap_or(usize::MAX).min(APPEND_BYTES_MAX)
    }

    /// Validates the structure and producer session of every batch header.
    fn check_append_headers(
        &mut self,
        first: &Batch<'_>,
        rest: &[u8],
    ) -> Result<AppendSummary, AppendError> {
        self.sessions.begin();
        let mut survey = AppendSummary::default();
        self.check_batch_header(first, &mut survey)?;
        for item in Items::new(rest) {
            match item? {
                Item::Batch(batch) => self.check_batch_header(&batch, &mut survey)?,
                Item::Mark(_) => return Err(BatchError::Magic { found: MARK_MAGIC }.into()),
            }
        }
        let found = survey.records;
        if found > APPEND_RECORDS_MAX {
            return Err(AppendError::TooManyRecords { max: APPEND_RECORDS_MAX, found });
        }
        if self.end.checked_add(found).is_none() {
            let what = "offsets";
            let first = self.end.get();
            return Err(BatchError::Overflow { what, first, count: u32::MAX }.into());
        }
        let is_mixed = survey.duplicates > 0 && survey.duplicates < survey.batches;
        if is_mixed { Err(AppendError::PartlyDuplicate) } else { Ok(survey) }
    }

    fn check_batch_header(
        &mut self,
        batch: &Batch<'_>,
        survey: &mut AppendSummary,
    ) -> Result<(), AppendError> {
        let header = batch.header();
        survey.batches += 1;
        if header.is_sealed() {
            return self.check_sealed_header(header, survey);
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
        if let SequenceVerdict::Duplicate { base_offset, append_time } = verdict? {
            survey.duplicates += 1;
            let next = base_offset.checked_add(u64::from(header.record_count));
            let next_offset = next.expect("the original was appended");
            let base_offset = survey.original.map_or(base_offset, |first| first.base_offset);
            survey.original =
                Some(Appended { base_offset, next_offset, append_time, duplicate: true });
        }
        Ok(())
    }

    /// Guards against delayed requests of an aborted transaction. Their records must not join the next transaction, and
    /// must not make the next transaction's records look like duplicates.
    ///
    /// After an abort, librdkafka reuses the sequence numbers of requests that timed out, although those requests may
    /// still arrive. Each error that this function returns makes the producer abort and obtain a new epoch.
    fn reject_late_requests(
        &mut self,
        session: &Session,
        header: &BatchHeader,
        verdict: Result<SequenceVerdict, SessionError>,
    ) -> Result<(), AppendError> {
        let is_valid = match verdict {
            // This batch starts a new sequence. If the session already has an open transaction, that transaction
            // consists of delayed records from an earlier epoch, which arrived after their marker. Reject this batch,
            // or committing it would commit those records too.
            Ok(SequenceVerdict::New) if session.first_sequence == 0 => {
                let is_open = self.transactions.is_open(session.id);
                return if is_open { Err(AppendError::UnknownSession) } else { Ok(()) };
            }
            Ok(SequenceVerdict::New) => !self.transactions.is_contested(session.id),
            Ok(SequenceVerdict::Duplicate { base_offset, .. })
                if self.sessions.has_same_content(session, header) =>
            {
                self.transactions.is_in_open(session.id, base_offset)
            }
            // Two different batches have these sequence numbers, so one of them was delayed. Another delayed batch may
            // follow with exactly the next expected number, so the open transaction must accept no more records.
            Ok(SequenceVerdict::Duplicate { .. }) | Err(SessionError::TooOld { .. }) => {
                self.transactions.contest(session.id);
                false
            }
            Err(_) => true,
        };
        let expected = self.sessions.next_sequence(session.id);
        if is_valid { Ok(()) } else { Err(AppendError::DuplicateTooOld { expected }) }
    }

    /// Validates the header of a sealed batch, which specifies its own offsets. A mirror of another log sends such
    /// batches.
    fn check_sealed_header(
        &self,
        header: &BatchHeader,
        survey: &mut AppendSummary,
    ) -> Result<(), AppendError> {
        // Proofs must cover every offset, so a log with proofs cannot have gaps.
        if self.settings.unhashed_bytes > 0 && (header.gap_before > 0 || header.removed > 0) {
            return Err(AppendError::ProofsEnabled);
        }
        if header.session.is_some() {
            return Err(BatchError::NotZero { position: SESSION }.into());
        }
        let from = header.covered_from();
        let base_offset = header.owner.base_offset;
        let next_offset = header.next_offset();
        survey.records += u64::from(header.offset_count());
        if next_offset <= self.end {
            survey.duplicates += 1;
            let base_offset = survey.original.map_or(base_offset, |first| first.base_offset);
            let append_time = self.append_time;
            survey.original =
                Some(Appended { base_offset, next_offset, append_time, duplicate: true });
            return Ok(());
        }
        let before = survey.records - u64::from(header.offset_count()) + survey.skipped;
        let expected = Offset::new(self.end.get().saturating_add(before));
        if !(from..=base_offset).contains(&expected) {
            return Err(AppendError::OffsetMismatch { expected });
        }
        survey.skipped += base_offset.since(expected);
        Ok(())
    }

    /// Rejects a transactional batch unless the partition can hide it from readers. A transaction marker is exempt from
    /// the limit on transactions, because readers are waiting for the marker.
    fn admit_transaction(&self, header: &BatchHeader) -> Result<(), AppendError> {
        if header.session.is_none() {
            return Err(BatchError::Sessionless.into());
        }
        // Proofs cover every record, so a log with proofs cannot hide aborted records.
        if self.settings.unhashed_bytes > 0 {
            return Err(AppendError::ProofsEnabled);
        }
        if header.outcome().is_some() && self.transactions.is_outdated(header) {
            return Err(AppendError::SessionFenced {
                epoch: header.session.map_or(0, |it| it.epoch),
            });
        }
        let is_full = header.outcome().is_none() && self.transactions.is_full();
        if is_full { Err(AppendError::TooManyTransactions) } else { Ok(()) }
    }

    /// Checks the condition of a conditional append. If the partition does not end at `expected_end`, returns an empty
    /// `Appended` at the actual end offset.
    ///
    /// Like a duplicate, a rejected append gets its response only once the log is committed up to that offset. Until
    /// then, the last records may still be truncated. A producer that was rejected earlier could wait for records that
    /// never become readable, or wrongly conclude that its previous attempt has failed.
    fn check_condition(&self, expected_end: Offset) -> Option<Appended> {
        let end = self.end;
        let append_time = self.append_time;
        let empty = Appended { base_offset: end, next_offset: end, append_time, duplicate: false };
        (end != expected_end).then_some(empty)
    }

    /// Responds to a duplicate append or a failed condition. The response waits until the records that it depends on
    /// have the requested durability and replication.
    fn handle_dependent(&mut self, repeat: DependentAppend) -> ImmediateAppendResult {
        let DependentAppend { acks, level, waiting: WaitingAppend { appended, .. } } = repeat;
        self.stats.duplicates += u64::from(appended.duplicate);
        self.stats.rejected += u64::from(!appended.duplicate);
        if self.acknowledged(acks, level) >= appended.next_offset {
            // The original append may have requested a level above `memory`, and may not be written yet. Acknowledging
            // the duplicate also acknowledges the original's records, so mark their write group as acknowledged.
            self.mark_pending_as_acknowledged(appended.next_offset);
            return repeat
                .result()
                .map_or_else(ImmediateAppendResult::Refused, ImmediateAppendResult::Done);
        }
        self.dependent_appends.push(repeat);
        if level == Durability::Synced {
            self.sync_requested = self.sync_requested.max(appended.next_offset);
        }
        ImmediateAppendResult::Pending
    }

    /// Ensures that the last queued write group has room for an append of `bytes` at `level`.
    pub(super) fn make_room(&mut self, bytes: usize, level: Durability) -> Result<(), AppendError> {
        let limit = self.segment_limit();
        let is_memory = self.is_memory();
        let rolls = self.rolls_now();
        if let Some(group) = self.queue.back() {
            let end = group.next_position().plus(bytes as u64);
            let fits = is_memory || end <= limit && !rolls;
            if fits
                && (bytes <= group.remaining() || self.queue.reserve(bytes, self.group_bytes_max()))
            {
                return Ok(());
            }
        }
        let large = self.group_bytes_max();
        let small = if self.needs_large_buffers() { large } else { GATHER_SMALL_BYTES.min(large) };
        if is_memory {
            self.seal_memory_group();
            self.queue.push(WriteGroup::for_memory(self.end, small.max(bytes)));
            return Ok(());
        }
        let (place, rolls) = self.next_group_position(bytes);
        let head = place.position.in_block() + MARK_BYTES;
        let needed = head + bytes;
        let capacity = if needed <= small { small } else { needed.max(large) };
        let group = WriteGroup::for_file(place, self.end, capacity);
        self.queue.push_for_file(group, level).ok_or(AppendError::Busy)?;
        if rolls {
            self.queued_segments.push_back(SegmentWriteHead::new(self.end));
            self.roll_requested = false;
        }
        Ok(())
    }

    /// Returns the maximum capacity of a write group in bytes. Where memory is shared, it grows with the log, so that the
    /// half-empty buffers of many partitions do not displace records.
    fn group_bytes_max(&self) -> usize {
        let held = if self.shared_memory.is_some() { self.tail.held_bytes() } else { u64::MAX };
        let budget = self.memory_bytes_max().min(held) / 8;
        usize::try_from(budget).unwrap_or(usize::MAX).clamp(GATHER_SMALL_BYTES, GATHER_LARGE_BYTES)
    }

    /// Returns the file position by which a segment's write groups must end. The last block is reserved for commit
    /// marks.
    const fn segment_limit(&self) -> FilePosition {
        FilePosition::new(self.settings.segment_bytes - BLOCK_BYTES as u64)
    }

    /// Returns the position of the next write group, and whether it starts a new segment because `bytes` do not fit in
    /// the current segment.
    fn next_group_position(&self, bytes: usize) -> (GroupPosition, bool) {
        let head = self.queued_segments.back().unwrap_or(&self.head);
        let place = match self.queue.back() {
            Some(group) => {
                GroupPosition { segment: group.place.segment, position: group.next_position() }
            }
            None => GroupPosition { segment: head.segment, position: head.position },
        };
        let end = place.position.plus((MARK_BYTES + bytes) as u64);
        let is_first = head.index.end_offset() == head.segment;
        if !self.rolls_now() && (end <= self.segment_limit() || is_first) {
            return (place, false); // The group fits in the segment, or it is the segment's first group, which is allowed to exceed the size limit.
        }
        (GroupPosition { segment: self.end, position: FilePosition::STREAM_START }, true)
    }

    /// Copies the batches into the last write group and seals them there.
    fn copy_and_seal_batches(&mut self, batches: &[u8], ids: &mut dyn RecordIds, now: Monotonic) {
        let head = self.queued_segments.back_mut().unwrap_or(&mut self.head);
        let group = self.queue.back_mut().expect("`make_room` has added a write group");
        assert_eq!(group.end, self.end, "an append must continue the last write group");
        let epoch = self.settings.epoch;
        let append_time = self.append_time;
        let first = head.times.map_or(append_time, |times| times.first);
        head.times = Some(AppendTimes { first, last: append_time });
        let mut end = self.end;
        let mut crc = group.batches_crc;
        let (mut position, mut rest) = group.push(batches);
        while !rest.is_empty() {
            let mut header = BatchHeader::parse(rest).expect("a batch that was surveyed");
            let scarab_base = ids.deal(header.offset_count());
            let base_offset = if header.is_sealed() { header.owner.base_offset } else { end };
            header.owner = Owner { base_offset, epoch, append_time, scarab_base };
            header.gap_before = base_offset.since(end);
            seal_after_gap(rest, header.owner, header.gap_before);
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
        group.end = end;
        group.arrived = now;
        group.batches_crc = crc;
        self.end = end;
    }

    /// Updates the last write group after `len` bytes were appended to it at `level`: raises the group's durability
    /// level if needed, and notes whether the group now counts as acknowledged.
    pub(super) fn record_group_durability(&mut self, len: usize, level: Durability) {
        let log_level = self.settings.durability;
        if let Some(group) = self.queue.record_append(len, level) {
            group.level = group.level.max(level);
            // In a log with `memory` durability, readers see the records immediately, which counts as an
            // acknowledgement.
            group.acknowledged |= level.min(log_level) == Durability::Memory;
        }
    }
}

/// Verifies the batches of an append in one pass over their bytes.
fn verify(first: &Batch<'_>, rest: &[u8]) -> Result<(), BatchError> {
    let check = |batch: &Batch<'_>| {
        if batch.header().is_sealed() { batch.verify().map(drop) } else { batch.check_unsealed() }
    };
    check(first)?;
    Items::new(rest).batches().try_for_each(|batch| check(&batch?))
}
