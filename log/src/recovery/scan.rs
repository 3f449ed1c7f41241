//! The recovery scan of one segment: requests bytes, verifies write groups, and applies the decision table.
//!
//! The scan does no I/O: [`Scan::need`] returns the byte range that it needs next, and [`Scan::supply`] consumes those
//! bytes. The same code therefore scans byte vectors in tests and files in production. It reports its findings as
//! [`ScanEvent`]s in file order.

use std::collections::VecDeque;
use std::ops::Range;

use super::{CorruptRange, RecoveryAction, ScanStop, ScanStopFacts, TailTruncation, decide};
use crate::batch::{Batch, BatchHeader, MARK_BYTES, MARK_MAGIC, verify_header};
use crate::ids::Offset;
use crate::layout::u32_at;
use crate::limits::{APPEND_BYTES_MAX, GATHER_LARGE_BYTES, READ_BYTES_MAX};
use crate::mark::{Incarnation, Mark, MarkFlags, StampKey};
use crate::segment::{BLOCK_BYTES, FilePosition};

/// The maximum length of a write group in bytes. The buffer of the largest append is rounded up to whole blocks, and
/// later appends may use the rest of its last block.
pub(crate) const GROUP_BYTES_MAX: usize = APPEND_BYTES_MAX + BLOCK_BYTES;

const _: () = assert!(GATHER_LARGE_BYTES <= GROUP_BYTES_MAX);

/// The position at which the partition's last recovery started its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IncarnationStart {
    /// The base offset of the segment.
    pub(crate) segment: Offset,
    /// The byte position in the segment. No valid commit mark at or after it has an older incarnation.
    pub(crate) position: FilePosition,
    /// The incarnation that started there.
    pub(crate) incarnation: Incarnation,
}

/// The input of a scan: the facts that are known about a segment beforehand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanInput {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    /// The key that stamps the file's commit marks.
    pub(crate) key: StampKey,
    /// The length of the file, in bytes.
    pub(crate) file_len: u64,
    /// Whether this is the last segment of the partition.
    pub(crate) last: bool,
    /// The offset below which every record was on stable storage, according to the next segment or the checkpoint.
    pub(crate) durable_offset: Offset,
    /// The position at which the scan starts, which is a commit mark or the end of the stream.
    pub(crate) start: FilePosition,
    /// The offset of the first record at or after `start`.
    pub(crate) start_offset: Offset,
    /// The oldest incarnation that a valid commit mark at or after `start` can have.
    pub(crate) incarnation: Incarnation,
    /// The position at which the last recovery started its incarnation, if known.
    pub(crate) opening: Option<IncarnationStart>,
}

/// The byte range that the scan needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NeededRange {
    /// The start of the range.
    pub(crate) position: FilePosition,
    /// The number of bytes. The caller may supply fewer only at the end of the file.
    pub(crate) len: usize,
}

/// A finding of the scan. Events are reported in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ScanEvent {
    /// A batch that is part of the log.
    Batch { header: BatchHeader, position: FilePosition },
    /// Records that were known to be on stable storage but cannot be read.
    Corrupt(CorruptRange),
    /// The log was truncated before incomplete writes.
    Truncated(TailTruncation),
}

/// The point before which the whole stream is known to have been on stable storage. It is at a commit mark or at the
/// end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurablePoint {
    /// The byte position in the segment.
    pub(crate) position: FilePosition,
    /// The offset of the first record at or after `position`.
    pub(crate) offset: Offset,
    /// The oldest incarnation that a valid commit mark at or after `position` can have.
    pub(crate) incarnation: Incarnation,
}

/// The end of the log in the scanned segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScanEnd {
    /// The position of the next commit mark.
    pub(crate) position: FilePosition,
    /// The offset of the next record.
    pub(crate) offset: Offset,
    /// The newest incarnation that the scan found.
    pub(crate) incarnation: Incarnation,
    /// The end of the data that is known to be durable. It is at or before `position`. The data from here to `position`
    /// is readable, but may not be durable.
    pub(crate) durable: DurablePoint,
    /// Whether synced records before `offset` are lost. If so, the log must continue in a new segment.
    pub(crate) lost: bool,
    /// A replacement commit mark for the last write group, if the log may have been truncated inside that group. The
    /// new mark covers only the remaining batches, and must be written over the old mark in the file.
    pub(crate) shortened: Option<Mark>,
}

/// A search for valid commit marks after the position where the scan stopped.
#[derive(Clone, Copy, Debug)]
struct MarkSearch {
    stop: ScanStop,
    /// The mark of the write group at which the scan stopped, if only its batch bodies are corrupt.
    group: Option<Mark>,
    /// The position at which the search continues.
    at: FilePosition,
    /// The first mark that the search found.
    first: Option<Mark>,
    /// Whether the search continues to the end of the file, because any later mark may show that records were synced.
    whole: bool,
}

/// The way in which a write group is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupReadMode {
    /// Accept the whole group or none of it.
    Strict,
    /// Accept each intact batch, because the decision table chose to skip the corrupt ones.
    Salvage,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Mark,
    Group(Mark, GroupReadMode),
    Search(MarkSearch),
    Ended(ScanEnd),
}

/// The result of verifying the batches of a write group.
enum GroupCheckResult {
    /// All batches are intact.
    Intact(KeptGroupPart),
    /// The headers are intact, but at least one body is corrupt.
    CorruptBody(KeptGroupPart),
    /// The data does not match the group's commit mark.
    Torn,
}

/// The part of a write group that belongs to the segment. This is the whole group, unless the log was truncated inside
/// it.
struct KeptGroupPart {
    /// The offset after the last kept record.
    end: Offset,
    /// The commit mark that describes the kept batches.
    mark: Mark,
}

/// The scan of one segment. Invariant: every record in `start_offset..offset` has been reported as part of a batch or
/// as corrupt.
#[derive(Debug)]
pub(crate) struct Scan {
    subject: ScanInput,
    position: FilePosition,
    offset: Offset,
    incarnation: Incarnation,
    /// The offset below which every record was on stable storage, according to all evidence so far.
    durable_offset: Offset,
    /// The highest base offset of any commit mark found after the position where the scan stopped.
    highest_mark_offset: Offset,
    /// The position of the last valid commit mark, once a search has covered the whole file.
    last_mark: Option<FilePosition>,
    /// The accepted commit marks that may not be durable yet. All data before the first entry is known to be
    /// durable, which is not the case for any later entry. The queue holds about one entry for each write group between
    /// two syncs.
    unconfirmed_marks: VecDeque<DurablePoint>,
    shortened: Option<Mark>,
    state: State,
}

impl Scan {
    /// Starts a scan.
    pub(crate) fn new(subject: ScanInput) -> Self {
        Self {
            subject,
            position: subject.start,
            offset: subject.start_offset,
            incarnation: subject.incarnation,
            durable_offset: subject.durable_offset,
            highest_mark_offset: Offset::ZERO,
            last_mark: None,
            unconfirmed_marks: VecDeque::new(),
            shortened: None,
            state: State::Mark,
        }
    }

    /// Returns whether the scan has not stopped so far, which means that all supplied data was intact.
    pub(super) const fn is_intact_so_far(&self) -> bool {
        matches!(self.state, State::Mark | State::Group(_, GroupReadMode::Strict))
    }

    /// Returns the byte range to supply next, or the end of the log once the scan is complete.
    pub(crate) fn need(&self) -> Result<NeededRange, ScanEnd> {
        match self.state {
            State::Mark => Ok(NeededRange { position: self.position, len: MARK_BYTES }),
            State::Group(mark, _) => {
                let position = mark.position.plus(MARK_BYTES as u64);
                Ok(NeededRange { position, len: mark.group_len as usize })
            }
            State::Search(search) => Ok(NeededRange { position: search.at, len: READ_BYTES_MAX }),
            State::Ended(end) => Err(end),
        }
    }

    /// Consumes the bytes that [`Self::need`] requested, and appends the findings to `events`.
    pub(crate) fn supply(&mut self, bytes: &[u8], events: &mut Vec<ScanEvent>) {
        match self.state {
            State::Mark => self.at_mark(bytes, events),
            State::Group(mark, reading) => self.at_group(&mark, reading, bytes, events),
            State::Search(search) => self.at_search(search, bytes, events),
            State::Ended(_) => {}
        }
    }

    fn at_mark(&mut self, bytes: &[u8], events: &mut Vec<ScanEvent>) {
        match self.chained(bytes) {
            Some(mark) if mark.group_len == 0 => self.keep(&mark, self.offset),
            Some(mark) if self.fits(&mark) => {
                self.state = State::Group(mark, GroupReadMode::Strict);
            }
            Some(_) => self.stop(ScanStop::Torn, None, events),
            None => self.stop(ScanStop::NoMark, None, events),
        }
    }

    /// Returns the commit mark at the current position, if the mark continues the chain of write groups.
    fn chained(&self, bytes: &[u8]) -> Option<Mark> {
        let mark = self.decode_valid_mark(bytes, self.position)?;
        let in_turn =
            mark.incarnation == self.incarnation || mark.flags.contains(MarkFlags::OPENING);
        // If another segment follows, records at or above its base offset belong to that segment and not to this one.
        let inside = self.subject.last || mark.group_len == 0 || self.offset < self.durable_offset;
        (in_turn && inside && mark.base_offset == self.offset).then_some(mark)
    }

    /// Returns the commit mark at `position`, unless it belongs to another generation of the file, or to an incarnation
    /// whose writes were truncated.
    fn decode_valid_mark(&self, bytes: &[u8], position: FilePosition) -> Option<Mark> {
        let mark = Mark::decode(bytes, position, self.subject.key).ok()?;
        let opening = self.subject.opening.filter(|opening| {
            opening.segment == self.subject.segment && position >= opening.position
        });
        let floor = opening.map_or(self.incarnation, |opening| opening.incarnation);
        (mark.incarnation >= floor.max(self.incarnation)).then_some(mark)
    }

    fn fits(&self, mark: &Mark) -> bool {
        mark.group_len as usize <= GROUP_BYTES_MAX
            && mark.next_position().get() <= self.subject.file_len
    }

    fn at_group(
        &mut self,
        mark: &Mark,
        reading: GroupReadMode,
        bytes: &[u8],
        events: &mut Vec<ScanEvent>,
    ) {
        let before = events.len();
        match self.check_group(mark, bytes, events) {
            GroupCheckResult::Intact(kept) => self.keep_group(mark, &kept),
            GroupCheckResult::CorruptBody(kept) if reading == GroupReadMode::Salvage => {
                self.keep_group(mark, &kept);
            }
            GroupCheckResult::CorruptBody(_) => {
                events.truncate(before);
                self.stop(ScanStop::CorruptBody, Some(*mark), events);
            }
            GroupCheckResult::Torn => {
                events.truncate(before);
                self.stop(ScanStop::Torn, None, events);
            }
        }
    }

    /// Verifies a write group, and reports each of its batches as intact or corrupt.
    fn check_group(
        &self,
        mark: &Mark,
        bytes: &[u8],
        events: &mut Vec<ScanEvent>,
    ) -> GroupCheckResult {
        if bytes.len() != mark.group_len as usize {
            return GroupCheckResult::Torn;
        }
        let mut offset = mark.base_offset;
        let mut crc = 0;
        let mut rotten = false;
        let mut position = mark.position.plus(MARK_BYTES as u64);
        let mut rest = bytes;
        let mut shortened = None;
        while !rest.is_empty() {
            let Ok((batch, behind)) = Batch::split_first(rest) else {
                return GroupCheckResult::Torn;
            };
            let header = *batch.header();
            let chained = header.covered_from() == offset;
            if !chained || verify_header(batch.header_bytes()).is_err() {
                return GroupCheckResult::Torn;
            }
            if !self.subject.last
                && header.next_offset() > self.durable_offset
                && shortened.is_none()
            {
                let group_len = u32::try_from(bytes.len() - rest.len()).unwrap_or(mark.group_len);
                let mark = Mark { group_len, batches_crc: crc, ..*mark };
                shortened = Some(KeptGroupPart { end: offset, mark });
            }
            crc = crc32c::crc32c_append(crc, batch.header_bytes());
            let end = position.plus(header.total_len() as u64);
            if shortened.is_some() {
                // The log was truncated inside this write group, at a point before this batch. Skip the batch.
            } else if batch.verify().is_ok() {
                events.push(ScanEvent::Batch { header, position });
            } else {
                rotten = true;
                events.push(self.damage(position..end, offset..header.next_offset()));
            }
            offset = header.next_offset();
            position = end;
            rest = behind;
        }
        let kept = shortened.unwrap_or(KeptGroupPart { end: offset, mark: *mark });
        match (crc == mark.batches_crc, rotten) {
            (false, _) => GroupCheckResult::Torn,
            (true, false) => GroupCheckResult::Intact(kept),
            (true, true) => GroupCheckResult::CorruptBody(kept),
        }
    }

    /// Advances past the part of a reported write group that belongs to the segment.
    fn keep_group(&mut self, mark: &Mark, kept: &KeptGroupPart) {
        // An interrupted truncation may have replaced the mark without syncing it, so it is written even if it is equal.
        self.shortened = (kept.mark != *mark || !self.subject.last).then_some(kept.mark);
        self.keep(&kept.mark, kept.end);
    }

    /// Advances past a write group that has been reported.
    fn keep(&mut self, mark: &Mark, end: Offset) {
        assert_eq!(mark.position, self.position, "write groups must be contiguous in the file");
        assert_eq!(mark.base_offset, self.offset, "write groups must have contiguous offsets");
        assert!(mark.incarnation >= self.incarnation, "{mark:?} is from a truncated incarnation");
        assert!(end >= self.offset, "the log's end moved backwards from {} to {end}", self.offset);
        self.position = mark.next_position();
        self.offset = end;
        self.incarnation = mark.incarnation;
        self.durable_offset = self.durable_offset.max(mark.synced_offset);
        let Mark { position, base_offset: offset, incarnation, .. } = *mark;
        self.unconfirmed_marks.push_back(DurablePoint { position, offset, incarnation });
        self.drop_durable_marks();
        if mark.group_len > 0 && offset < self.durable_offset {
            self.unconfirmed_marks.clear(); // The group was a single write, so if part of it was synced, all of it was.
        }
        self.state = State::Mark;
    }

    /// Drops the first mark of `doubted` repeatedly, for as long as all records before the second mark are known to be
    /// synced. A mark without records needs no separate proof that it is durable: an incarnation syncs each such mark,
    /// and writes no further mark after a failure.
    fn drop_durable_marks(&mut self) {
        while self.unconfirmed_marks.get(1).is_some_and(|mark| mark.offset <= self.durable_offset) {
            self.unconfirmed_marks.pop_front();
        }
    }

    /// Handles a stop in the chain of write groups, searching for later marks if the decision table needs them.
    fn stop(&mut self, stop: ScanStop, group: Option<Mark>, events: &mut Vec<ScanEvent>) {
        let promised = self.offset < self.durable_offset;
        let search = |whole| {
            let at = self.position.plus(MARK_BYTES as u64);
            State::Search(MarkSearch { stop, group, at, first: None, whole })
        };
        match (promised, self.last_mark) {
            (true, _) if stop == ScanStop::CorruptBody => self.apply(stop, group, None, events),
            (true, _) => self.state = search(false),
            (false, _) if !self.subject.last => self.apply(stop, group, None, events),
            (false, None) => self.state = search(true),
            (false, Some(_)) => self.apply(stop, group, None, events),
        }
    }

    fn at_search(&mut self, mut search: MarkSearch, bytes: &[u8], events: &mut Vec<ScanEvent>) {
        for at in (0..bytes.len()).step_by(MARK_BYTES) {
            let bytes = &bytes[at..];
            if bytes.len() < MARK_BYTES || u32_at(bytes, 0) != MARK_MAGIC {
                continue;
            }
            let Some(mark) = self.later(bytes, search.at.plus(at as u64)) else { continue };
            search.first = search.first.or(Some(mark));
            self.durable_offset = self.durable_offset.max(mark.synced_offset);
            self.highest_mark_offset = self.highest_mark_offset.max(mark.base_offset);
            if !search.whole {
                break;
            }
            self.last_mark = self.last_mark.max(Some(mark.position));
        }
        let found = !search.whole && search.first.is_some();
        if found || bytes.len() < READ_BYTES_MAX {
            if search.whole {
                self.last_mark = self.last_mark.max(Some(self.position));
            }
            self.apply(search.stop, search.group, search.first, events);
        } else {
            search.at = search.at.plus(bytes.len() as u64);
            self.state = State::Search(search);
        }
    }

    /// Returns the valid commit mark at `position`, if it can be part of this segment. `position` is after the point
    /// at which the scan stopped.
    fn later(&self, bytes: &[u8], position: FilePosition) -> Option<Mark> {
        let mark = self.decode_valid_mark(bytes, position)?;
        let inside = self.subject.last || mark.base_offset <= self.durable_offset;
        (inside && mark.base_offset >= self.offset).then_some(mark)
    }

    /// Applies the action that the decision table selects.
    fn apply(
        &mut self,
        stop: ScanStop,
        group: Option<Mark>,
        first: Option<Mark>,
        events: &mut Vec<ScanEvent>,
    ) {
        let was_durable = self.offset < self.durable_offset;
        // Skipping synced records needs a mark that is valid now. `last_mark` may be from an incarnation that has ended.
        let had_later = !was_durable && self.last_mark.is_some_and(|last| last > self.position);
        let later = first.is_some() || had_later;
        let row = decide(ScanStopFacts { stop, later, was_durable, last: self.subject.last });
        match (row, first, group) {
            (RecoveryAction::End | RecoveryAction::Leftover, ..) => self.end(false),
            (RecoveryAction::TruncateTorn | RecoveryAction::TruncateHole, ..) => {
                events.push(ScanEvent::Truncated(TailTruncation {
                    segment: self.subject.segment,
                    position: self.position,
                    offset: self.offset,
                    dropped_below: self.highest_mark_offset.max(self.offset),
                }));
                self.end(false);
            }
            (RecoveryAction::SkipBatches, _, Some(mark)) => {
                self.state = State::Group(mark, GroupReadMode::Salvage);
            }
            (RecoveryAction::SkipGroups, Some(mark), _) => {
                assert!(mark.position > self.position, "the scan must advance to {mark:?}");
                assert!(mark.base_offset >= self.offset, "{mark:?} repeats earlier offsets");
                let offsets = self.offset..mark.base_offset;
                events.push(self.damage(self.position..mark.position, offsets));
                self.position = mark.position;
                self.offset = mark.base_offset;
                self.incarnation = mark.incarnation;
                self.unconfirmed_marks.clear(); // Everything before the corruption is known to be synced, and the corrupt bytes are kept in quarantine.
                self.state = State::Mark;
            }
            (
                RecoveryAction::QuarantineRest
                | RecoveryAction::SkipGroups
                | RecoveryAction::SkipBatches,
                ..,
            ) => {
                assert_eq!(
                    row,
                    RecoveryAction::QuarantineRest,
                    "{row:?} requires a mark to skip to"
                );
                let end = FilePosition::new(self.subject.file_len).max(self.position);
                events.push(self.damage(self.position..end, self.offset..self.durable_offset));
                self.offset = self.durable_offset;
                self.end(true);
            }
        }
    }

    fn end(&mut self, lost: bool) {
        let position = self.position;
        let offset = self.offset;
        let incarnation = self.incarnation;
        assert!(offset >= self.durable_offset, "synced offsets from {offset} on would be reused");
        self.drop_durable_marks(); // A search may have found later marks that raise `promised`.
        let end = DurablePoint { position, offset, incarnation };
        let durable = self.unconfirmed_marks.front().copied().unwrap_or(end);
        assert!(
            durable.position <= position,
            "the durable part extends beyond the end of the log at {position}"
        );
        let shortened = self.shortened;
        self.state =
            State::Ended(ScanEnd { position, offset, incarnation, durable, lost, shortened });
    }

    fn damage(&self, positions: Range<FilePosition>, offsets: Range<Offset>) -> ScanEvent {
        ScanEvent::Corrupt(CorruptRange { segment: self.subject.segment, positions, offsets })
    }
}

#[cfg(test)]
mod tests;
