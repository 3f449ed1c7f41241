//! The test simulation: a partition state machine, its disk, and a model of the expected log.
//!
//! For each segment, the simulated disk tracks the bytes on stable storage and the unsynced writes. After a process
//! kill, all completed writes and random sectors of the write in flight remain, but are not durable. After a power
//! failure, only random sectors remain of each write since the last sync. The data of a failed sync stays readable, but
//! no later sync writes it. Recovery runs the production code for scanning and rewriting over these bytes, and a power
//! failure may interrupt recovery too.

mod restart;

use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_runtime::buffer::Slice;

use super::disk::{File, Random, SyncCoverage};
use super::walk::{ReadTarget, SegmentWalk, WalkContext, WalkOutcome};
use super::*;
use crate::batch::{BatchHeader, Items};
use crate::index::IndexScanStart;
use crate::recovery::scan::IncarnationStart;
use crate::testing::segment_header;

/// The simulated result of an I/O operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Full,
    Failed,
}

/// A batch that the log must contain. `body` holds its bytes, starting at the producer's part of the header.
#[derive(Clone, Debug)]
struct ExpectedBatch {
    base: Offset,
    end: Offset,
    body: Vec<u8>,
    session: Option<Session>,
}

pub(super) struct PartitionSimulation {
    pub(super) machine: PartitionStateMachine,
    pub(super) now: ClockReadings,
    settings: PartitionSettings,
    files: BTreeMap<Offset, File>,
    /// The write in flight. The next field, `sync`, holds the blocks that the in-flight sync covers.
    flight: Option<Write>,
    sync: Option<SyncCoverage>,
    log: Vec<ExpectedBatch>,
    /// The end offset and the requested durability of each pending append, by ticket.
    pending: BTreeMap<u64, (Offset, Durability)>,
    tickets: u64,
    /// For each durability level, the offset below which every record was acknowledged at that level.
    acknowledged: [Offset; 3],
    /// The highest high watermark that readers have seen.
    seen: Offset,
    generations: u64,
    /// The position at which the current incarnation started.
    opening: IncarnationStart,
}

impl PartitionSimulation {
    pub(super) fn new(level: Durability) -> Self {
        Self::with_segments(level, 64 << 10)
    }

    pub(super) fn with_segments(level: Durability, segment_bytes: u64) -> Self {
        Self::with(level, segment_bytes, |_| ())
    }

    pub(super) fn with(
        level: Durability,
        segment_bytes: u64,
        change: impl FnOnce(&mut PartitionSettings),
    ) -> Self {
        let mut settings = PartitionSettings {
            epoch: Epoch::new(3),
            durability: level,
            segment_bytes,
            // With a tail size of zero, readers use the tail only for records that are not on disk yet.
            tail_bytes: if segment_bytes == 64 << 10 { 0 } else { 100 << 10 },
            unhashed_bytes: 0,
            memory: None,
            lifecycle: crate::retention::SegmentLifecycle::default(),
            tiering: crate::partition::Tiering::default(),
        };
        change(&mut settings);
        let now = ClockReadings {
            wall: Timestamp::new(1 << 40),
            monotonic: Monotonic::from_nanos(1 << 40),
        };
        let file = File::recycled(1, Vec::new());
        let files = BTreeMap::from([(Offset::ZERO, file)]);
        let header = segment_header(1, Offset::ZERO);
        let recovered = RecoveredPartitionState {
            file_bytes: std::collections::BTreeMap::new(),
            head: SegmentWriteHead::new(Offset::ZERO),
            generation: 1,
            key: header.key(),
            end: Offset::ZERO,
            partial_block: Vec::new(),
            closed: Vec::new(),
            corrupt_ranges: Vec::new(),
            sessions: Sessions::default(),
            transactions: Transactions::default(),
            incarnation: Incarnation::new(1),
            append_time: Timestamp::MIN,
            clean: false,
            low: Offset::ZERO,
        };
        Self {
            machine: PartitionStateMachine::new(settings, recovered),
            now,
            settings,
            files,
            flight: None,
            sync: None,
            log: Vec::new(),
            pending: BTreeMap::new(),
            tickets: 100,
            acknowledged: [Offset::ZERO; 3],
            seen: Offset::ZERO,
            generations: 1,
            opening: IncarnationStart {
                segment: Offset::ZERO,
                position: FilePosition::STREAM_START,
                incarnation: Incarnation::new(1),
            },
        }
    }

    /// Appends batches and asserts that the append is accepted as pending.
    pub(super) fn append_expecting_pending(
        &mut self,
        batches: &[u8],
        level: Durability,
        ticket: u64,
    ) {
        let answer = self.machine.append_plain(batches, level, Ticket(ticket, 0), self.now);
        assert_eq!(answer, ImmediateAppendResult::Pending);
    }

    pub(super) fn start_work(&mut self) -> WriterOperation {
        self.machine.poll(self.now).expect("there is work")
    }

    /// Completes `work` successfully without touching the simulated disk.
    #[expect(clippy::needless_pass_by_value, reason = "work is done once")]
    pub(super) fn complete(&mut self, work: WriterOperation) -> Vec<AppendOutcome> {
        match work {
            WriterOperation::Write(_) => self.machine.written(self.now),
            WriterOperation::Sync => self.machine.synced(),
            WriterOperation::Roll(base) => {
                self.generations += 1;
                let header = segment_header(self.generations, base);
                self.machine.rolled(self.generations, header.key());
            }
        }
        let mut answers = Vec::new();
        self.machine.drain_append_outcomes(&mut answers);
        answers
    }

    /// Appends one to three batches, with or without a producer session.
    pub(super) fn append(&mut self, argument: u16, seed: u8) {
        let level = Durability::ALL[usize::from(argument % 3)];
        let id = u64::from(argument / 3 % 4);
        let count = 1 + usize::from(seed % 3);
        let mut batches: Vec<Vec<u8>> = Vec::new();
        let mut next_sequence = self.next_sequence(id);
        for at in 0..count {
            let records = u32::from(seed % 5) + 1;
            let body_len = usize::from(argument) % (if seed > 250 { 9000 } else { 700 });
            let session = (id > 0).then_some(Session {
                id: SessionId::new(id),
                epoch: 0,
                first_sequence: next_sequence,
            });
            next_sequence += u64::from(records);
            let number = u64::from(seed) * 256 + at as u64;
            batches.push(unsealed(number, body_len, records, session));
        }
        self.tickets += 1;
        let ticket = self.tickets;
        let base = self.machine.watermarks().end;
        let answer =
            self.machine.append_plain(&batches.concat(), level, Ticket(ticket, 0), self.now);
        match answer {
            ImmediateAppendResult::Done(appended) => {
                assert_eq!((appended.base_offset, level), (base, Durability::Memory));
                self.expect(&batches, base);
                self.promise(Durability::Memory, appended.next_offset);
            }
            ImmediateAppendResult::Pending => {
                self.expect(&batches, base);
                let end = self.machine.watermarks().end;
                self.pending.insert(ticket, (end, level));
            }
            ImmediateAppendResult::Refused(error) => {
                let known = matches!(
                    error,
                    AppendError::NoSpace(_) | AppendError::Poisoned(_) | AppendError::Busy
                );
                assert!(known, "{error}");
                assert_eq!(self.machine.watermarks().end, base, "refused, so unchanged");
            }
        }
        if id > 0 && seed.is_multiple_of(7) {
            self.repeat(id);
        }
    }

    /// Returns the next sequence number of producer session `id`, according to the model log.
    fn next_sequence(&self, id: u64) -> u64 {
        let of_session = |batch: &&ExpectedBatch| {
            batch.session.is_some_and(|session| session.id == SessionId::new(id))
        };
        self.log.iter().rev().find(of_session).map_or(0, |batch| {
            let first = batch.session.map_or(0, |session| session.first_sequence);
            first + batch.end.since(batch.base)
        })
    }

    /// Resends the last batch of producer session `id`.
    fn repeat(&mut self, id: u64) {
        let wanted = SessionId::new(id);
        let of_session =
            |batch: &&ExpectedBatch| batch.session.is_some_and(|session| session.id == wanted);
        let Some(original) = self.log.iter().rev().find(of_session).cloned() else { return };
        let mut bytes = vec![0; 64];
        bytes[..4].copy_from_slice(b"PYB1");
        bytes.extend_from_slice(&original.body);
        self.tickets += 1;
        let ticket = self.tickets;
        let end = self.machine.watermarks().end;
        match self.machine.append_plain(&bytes, Durability::Synced, Ticket(ticket, 0), self.now) {
            ImmediateAppendResult::Done(appended) => {
                assert_eq!((appended.base_offset, appended.duplicate), (original.base, true));
                self.promise(Durability::Synced, original.end);
            }
            ImmediateAppendResult::Pending => {
                self.pending.insert(ticket, (original.end, Durability::Synced));
            }
            ImmediateAppendResult::Refused(error) => {
                let known = matches!(error, AppendError::NoSpace(_) | AppendError::Poisoned(_));
                assert!(known || error == AppendError::Busy, "{error}");
            }
        }
        assert_eq!(self.machine.watermarks().end, end, "a repeat adds nothing");
    }

    fn expect(&mut self, batches: &[Vec<u8>], mut base: Offset) {
        for batch in batches {
            let header = BatchHeader::parse(batch).unwrap();
            let end = base.checked_add(u64::from(header.record_count)).unwrap();
            let (body, session) = (batch[64..].to_vec(), header.session);
            self.log.push(ExpectedBatch { base, end, body, session });
            base = end;
        }
        assert_eq!(base, self.machine.watermarks().end);
    }

    fn promise(&mut self, level: Durability, end: Offset) {
        for acknowledged in &mut self.acknowledged[..=usize::from(level.code())] {
            *acknowledged = end.max(*acknowledged);
        }
    }

    /// Runs one I/O operation of the state machine and ends it with `outcome`.
    pub(super) fn work(&mut self, outcome: Outcome) {
        if self.flight.is_none() {
            match self.machine.poll(self.now) {
                Some(WriterOperation::Write(write)) => self.flight = Some(write),
                Some(WriterOperation::Sync) => {
                    let head = self.machine.head().segment;
                    self.sync = Some(self.files[&head].begin_sync());
                }
                Some(WriterOperation::Roll(base)) => self.roll(base, outcome),
                None => {}
            }
            return;
        }
        let Some(write) = self.flight.take() else { return };
        let at = usize::try_from(write.position.get()).unwrap();
        let head = self.machine.head().segment;
        let file = self.files.get_mut(&head).expect("the active segment has a file");
        if matches!(self.machine.phase(), PartitionPhase::Poisoned(_)) {
            file.write(at, &write.buffer); // A concurrent sync has failed, so nothing waits for this write.
            return;
        }
        match outcome {
            Outcome::Done => {
                match write.mode {
                    WriteMode::Plain => file.write(at, &write.buffer),
                    WriteMode::Synced => {
                        assert!(file.is_stable(at), "unsynced before");
                        file.write_synced(at, &write.buffer);
                    }
                    WriteMode::PlainThenSync => {
                        file.write(at, &write.buffer);
                        file.finish_sync(file.begin_sync());
                    }
                }
                self.machine.written(self.now);
            }
            Outcome::Full => {
                // Simulate a partial write that omits at least the last block.
                let bytes = write.buffer[..write.buffer.len() - 4096].to_vec();
                file.tear(at, &bytes, &mut Random(at as u64 + 99));
                self.machine.handle_no_space(FULL, self.now);
            }
            Outcome::Failed => {
                let mut random = Random(at as u64 + 77);
                if write.mode == WriteMode::Plain || at % 8192 == 0 {
                    file.tear(at, &write.buffer, &mut random);
                } else {
                    file.write(at, &write.buffer);
                    file.fail_sync(file.begin_sync());
                }
                self.machine.poison(BROKEN);
            }
        }
        self.answers();
    }

    fn roll(&mut self, base: Offset, outcome: Outcome) {
        if outcome != Outcome::Done {
            self.machine.handle_no_space(FULL, self.now);
            self.answers();
            return;
        }
        self.generations += 1;
        // The recycled file still holds the previous segment's content, which has another generation.
        let head = self.machine.head().segment;
        let stable = self.files[&head].content();
        let end = usize::try_from(self.machine.head().position.get()).unwrap();
        assert!(self.files[&head].is_stable(end), "the segment before is on stable storage");
        self.files.insert(base, File::recycled(self.generations, stable));
        let header = segment_header(self.generations, base);
        self.machine.rolled(self.generations, header.key());
    }

    /// Completes the sync in flight with `outcome`.
    pub(super) fn finish_sync(&mut self, outcome: Outcome) {
        let Some(taken) = self.sync.take() else { return };
        let head = self.machine.head().segment;
        let file = self.files.get_mut(&head).expect("the active segment has a file");
        if outcome == Outcome::Failed {
            file.fail_sync(taken);
            self.machine.poison(BROKEN);
        } else {
            file.finish_sync(taken);
            if matches!(self.machine.phase(), PartitionPhase::Poisoned(_)) {
                return;
            }
            self.machine.synced();
        }
        self.answers();
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now.monotonic = self.now.monotonic + time;
        let us = i64::try_from(time.as_micros()).unwrap();
        self.now.wall = Timestamp::new(self.now.wall.get() + us);
    }

    fn answers(&mut self) {
        let mut answers = Vec::new();
        self.machine.drain_append_outcomes(&mut answers);
        for (ticket, outcome) in answers {
            let (end, level) = self.pending.remove(&ticket.0).expect("answered once");
            match outcome {
                Ok(appended) => {
                    assert_eq!(appended.next_offset, end);
                    self.promise(level, end);
                }
                Err(AppendError::NoSpace(_)) => {
                    let log_end = self.machine.watermarks().end;
                    assert!(end > log_end, "refused, so not in the log");
                }
                Err(AppendError::Poisoned(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
        if matches!(self.machine.phase(), PartitionPhase::DiskFull(..)) {
            let end = self.machine.watermarks().end;
            self.log.retain(|batch| batch.end <= end);
        }
    }

    /// Checks that a read returns the appended data, in whole batches, up to the high watermark.
    pub(super) fn read(&mut self, argument: u16) {
        let marks = self.machine.watermarks();
        if marks.low >= marks.high {
            return;
        }
        let span = marks.high.since(marks.low);
        let from = Offset::new(marks.low.get() + u64::from(argument) % span);
        let (slices, first, next) =
            match self.machine.locate(from, ReadView::Committed, 2000).unwrap() {
                ReadLocation::InMemory(read) => (read.slices, read.first_offset, read.next_offset),
                ReadLocation::InFile(plan) => self.read_file(&plan),
            };
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        assert!(first <= from && from < next && next <= marks.high);
        let mut base = first;
        for batch in Items::new(&bytes).batches() {
            let batch = batch.unwrap().verify().unwrap();
            let expected = self.log.iter().find(|expected| expected.base == base).unwrap();
            assert_eq!(batch.bytes()[64..], expected.body);
            base = expected.end;
        }
        assert_eq!(base, next);
        self.seen = self.seen.max(marks.high);
    }

    /// Reads the plan's file in the same way as the partition's I/O layer, a few bytes at a time.
    fn read_file(&self, plan: &FilePlan) -> (Vec<Slice>, Offset, Offset) {
        assert!(plan.from < plan.limit, "{plan:?}: nothing of it is on disk");
        let file = &self.files[&plan.segment];
        let content = Rc::new(file.content().clone());
        let start = match plan.closed {
            Some(_) => {
                IndexScanStart { position: FilePosition::STREAM_START, offset: plan.segment }
            }
            None => self.machine.head().index.start_of(plan.from),
        };
        let key = segment_header(file.generation, plan.segment).key();
        let known = WalkContext { key, opening: self.opening, holes: Vec::new() };
        let mut walk = SegmentWalk::new(plan, start, ReadTarget::Offset(2000), known);
        let mut wanted = 256;
        loop {
            let at = usize::try_from(walk.current_start().position.get()).unwrap();
            let piece = Slice::of_shared(Rc::clone(&content), at..content.len().min(at + wanted));
            match walk.walk_pieces(&[piece]) {
                WalkOutcome::NeedBytes(len) => wanted = len.max(256),
                WalkOutcome::Found { slices, offsets, .. } => {
                    return (slices, offsets.start, offsets.end);
                }
                other => panic!("{other:?} of {plan:?}"),
            }
        }
    }

    pub(super) fn check(&mut self) {
        let marks = self.machine.watermarks();
        self.seen = self.seen.max(marks.high);
        let (synced, written) =
            (self.machine.reached(Durability::Synced), self.machine.reached(Durability::Written));
        assert!(synced <= written && written <= marks.end);
        assert!(self.acknowledged[2] <= synced, "acknowledged as synced and is not");
        assert!(self.acknowledged[1] <= written, "acknowledged as written and is not");
        assert!(self.acknowledged[0] <= marks.end, "acknowledged in memory and taken back");
        assert_eq!(self.log.last().map_or(Offset::ZERO, |batch| batch.end), marks.end);
    }

    /// Stops injecting faults, and checks that every pending append completes and reaches the disk.
    pub(super) fn settle(&mut self) {
        if matches!(self.machine.phase(), PartitionPhase::Poisoned(_)) {
            self.crash(0, 1);
        }
        self.pass(Duration::from_secs(2));
        self.machine.close();
        for _ in 0..200 {
            if self.machine.phase() == PartitionPhase::Closed {
                break;
            }
            self.finish_sync(Outcome::Done);
            self.work(Outcome::Done);
            self.pass(Duration::from_secs(2));
        }
        assert_eq!(self.machine.phase(), PartitionPhase::Closed, "it closes once the disk works");
        assert!(self.pending.is_empty(), "all are answered");
        let marks = self.machine.watermarks();
        assert_eq!(self.machine.reached(Durability::Synced), marks.end, "all is synced");
    }
}
