//! Walks through the commit marks and batches read from a segment, and selects the batches for a reader.
//!
//! A disk may return misdirected data, or stale data after a lost write. Such data can consist of whole write groups
//! with valid checksums, so the walk also checks that each item belongs at its position. The start offset is known, and
//! each batch must continue where the previous one ended. A commit mark must have the stamp for this file and position,
//! and must come from the incarnation that last wrote at this position. Each write group must have the length that its
//! mark specifies. If a walk starts inside a write group, the batches before the first mark are checked only by their
//! offsets.
//!
//! The input is a list of contiguous pieces: one piece from a file, or the cached blocks of an object. The reader gets
//! a slice of each piece, so nothing is copied as long as pieces end at batch boundaries.

use std::ops::Range;

use pyralog_runtime::buffer::Slice;

use super::FilePlan;
use crate::batch::{Batch, BatchHeader, HEADER_BYTES, MARK_BYTES, MARK_MAGIC, verify_header};
use crate::ids::{Offset, Timestamp};
use crate::index::IndexScanStart;
use crate::layout::u32_at;
use crate::mark::{Incarnation, Mark, MarkFlags, StampKey};
use crate::recovery::CorruptRange;
use crate::recovery::scan::IncarnationStart;
use crate::segment::FilePosition;

/// The batch that a reader searches for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadTarget {
    /// The batch that contains the requested offset, and the following batches up to this number of bytes.
    Offset(usize),
    /// The first batch at or after the requested offset that has a record created at or after this time.
    Time(Timestamp),
}

/// The facts about a segment file that a walk needs in order to validate it.
#[derive(Clone, Debug)]
pub(crate) struct WalkContext {
    /// The key that stamps the file's commit marks.
    pub(crate) key: StampKey,
    /// The position at which the partition's current incarnation started.
    pub(crate) opening: IncarnationStart,
    /// The known corrupt ranges of the file, which the walk skips.
    pub(crate) holes: Vec<CorruptRange>,
}

/// The result of walking through the bytes that were read.
#[derive(Clone, Debug)]
pub(crate) enum WalkOutcome {
    /// The caller must read at least this many contiguous bytes at the walk's position, and then continue the walk.
    NeedBytes(usize),
    /// The batches for the reader, their offsets, and the position at which the next read starts.
    Found { slices: Vec<Slice>, offsets: Range<Offset>, end: FilePosition },
    /// No matching record exists below the limit.
    NotFound,
    /// The data is corrupt or misplaced. The first field is the position and offset of the first missing record. The
    /// second field is the end of the corruption, which is known only if the corruption is limited to one batch with a
    /// valid header.
    Corrupt(IndexScanStart, Option<IndexScanStart>),
}

/// A walk through one segment. Invariant: the record at `expected` belongs at `position`.
#[derive(Clone, Debug)]
pub(crate) struct SegmentWalk {
    segment: Offset,
    from: Offset,
    limit: Offset,
    target: ReadTarget,
    known: WalkContext,
    position: FilePosition,
    expected: Offset,
    /// The position at which the current write group ends, or `None` until the walk has seen a commit mark.
    group_end: Option<FilePosition>,
    /// The incarnation of the last commit mark, once the walk has seen a mark.
    incarnation: Option<Incarnation>,
    /// The position and length of the last request for more bytes. If the walk makes the same request twice, the file
    /// has ended.
    needed: Option<(FilePosition, usize)>,
    /// The number of bytes selected for the reader from earlier pieces.
    taken: usize,
    /// Whether to verify batch bodies in addition to commit marks and headers.
    verifies: bool,
}

impl SegmentWalk {
    /// Starts a walk at `start`, which must be a batch or a commit mark. The walk verifies marks and headers but not
    /// bodies: see [`Self::verifying`].
    pub(crate) fn new(
        plan: &FilePlan,
        start: IndexScanStart,
        target: ReadTarget,
        known: WalkContext,
    ) -> Self {
        let FilePlan { segment, from, limit, .. } = *plan;
        let IndexScanStart { position, offset: expected } = start;
        Self {
            segment,
            from,
            limit,
            target,
            known,
            position,
            expected,
            group_end: None,
            incarnation: None,
            needed: None,
            taken: 0,
            verifies: false,
        }
    }

    /// Returns a copy of the walk that also verifies the bodies of the selected batches. The verifying walk takes a
    /// thousand times as long, and has the same result unless a body is corrupt.
    pub(crate) fn verifying(&self) -> Self {
        Self { verifies: true, ..self.clone() }
    }

    /// Returns the position of the next read and the offset of the record expected there.
    pub(crate) const fn current_start(&self) -> IndexScanStart {
        IndexScanStart { position: self.position, offset: self.expected }
    }

    /// Walks through `pieces`, the first of which starts at the current position. The walk stops before a batch that
    /// spans two pieces.
    pub(crate) fn walk_pieces(&mut self, pieces: &[Slice]) -> WalkOutcome {
        let mut found: Option<(Vec<Slice>, Range<Offset>, FilePosition)> = None;
        let mut stopped = WalkOutcome::NeedBytes(0);
        for (index, piece) in pieces.iter().enumerate() {
            if index > 0 {
                self.needed = None; // Forget the last request for more bytes: it hit the end of the previous piece, not the end of the file.
            }
            let start = self.position;
            match self.step(piece) {
                Ok((bytes, offsets)) => {
                    self.taken += bytes.len();
                    let stop = start.plus(bytes.end as u64);
                    let (slices, all, end) =
                        found.get_or_insert_with(|| (Vec::new(), offsets.clone(), stop));
                    slices.push(piece.slice(bytes));
                    (all.end, *end) = (offsets.end, stop);
                }
                Err(walked) => stopped = walked,
            }
            if self.position != start.plus(piece.len() as u64) {
                break;
            }
        }
        match found {
            Some((slices, offsets, end)) => WalkOutcome::Found { slices, offsets, end },
            None => stopped,
        }
    }

    /// Walks through one piece. Returns the byte range and the offsets of the selected batches, or the reason why none
    /// was selected.
    fn step(&mut self, bytes: &[u8]) -> Result<(Range<usize>, Range<Offset>), WalkOutcome> {
        let start = self.position;
        let mut at = 0;
        let mut found: Option<(Range<usize>, Range<Offset>)> = None;
        let stopped = loop {
            self.position = start.plus(at as u64);
            if self.expected >= self.limit {
                break WalkOutcome::NotFound;
            }
            if self.skips_hole() {
                break WalkOutcome::NeedBytes(0);
            }
            let rest = bytes.get(at..).unwrap_or_default();
            if rest.len() < HEADER_BYTES && !is_mark(rest) {
                break self.need(HEADER_BYTES);
            }
            if is_mark(rest) {
                if !self.enters_group(rest) {
                    break self.damaged(None);
                }
                at += MARK_BYTES;
                continue;
            }
            let Some(header) = self.header(rest) else {
                break self.damaged(None);
            };
            let (next, len) = (header.next_offset(), header.total_len());
            if next > self.limit {
                break WalkOutcome::NotFound;
            }
            if self.matches_target(&header) {
                let end = at + len;
                let first = found.as_ref().map_or(at, |(bytes, _)| bytes.start);
                let is_first = found.is_none() && self.taken == 0;
                if !is_first && self.taken + (end - first) > self.bytes_max() {
                    break WalkOutcome::NotFound;
                }
                if end > bytes.len() {
                    break self.need(len);
                }
                // Verify the body here, so that a corrupt batch and its range are detected once instead of by every
                // client. This is affordable because checksumming is faster than the disk.
                if self.verifies && Batch::parse(&rest[..len]).and_then(Batch::verify).is_err() {
                    let position = self.position.plus(len as u64);
                    break self.damaged(Some(IndexScanStart { position, offset: next }));
                }
                let (range, offsets) = found.get_or_insert((at..end, self.expected..next));
                (range.end, offsets.end) = (end, next);
            }
            self.expected = next;
            at += len;
        };
        found.ok_or(stopped)
    }

    /// Requests `len` bytes at the current position. If the previous request was identical, the file must have ended
    /// early, so this reports corruption instead.
    fn need(&mut self, len: usize) -> WalkOutcome {
        let needed = Some((self.position, len));
        let is_again = std::mem::replace(&mut self.needed, needed) == needed;
        if is_again { self.damaged(None) } else { WalkOutcome::NeedBytes(len) }
    }

    const fn damaged(&self, end: Option<IndexScanStart>) -> WalkOutcome {
        WalkOutcome::Corrupt(self.current_start(), end)
    }

    /// Skips the known corrupt range at the current position. Returns whether there was one.
    fn skips_hole(&mut self) -> bool {
        let at = |hole: &&CorruptRange| hole.positions.contains(&self.position);
        let Some(hole) = self.known.holes.iter().find(at) else { return false };
        let end = hole.positions.end;
        (self.position, self.expected) = (end, hole.offsets.end);
        self.group_end = self.group_end.filter(|group_end| end <= *group_end);
        self.incarnation = None;
        true
    }

    /// Enters the write group of the commit mark in `bytes`. Returns whether the mark belongs at the current position.
    fn enters_group(&mut self, bytes: &[u8]) -> bool {
        let Ok(mark) = Mark::decode(bytes, self.position, self.known.key) else { return false };
        let here = mark.base_offset == self.expected
            && self.group_end.is_none_or(|end| end == self.position)
            && self.has_expected_incarnation(&mark);
        (self.group_end, self.incarnation) = (Some(mark.next_position()), Some(mark.incarnation));
        here
    }

    /// Returns whether the mark comes from the incarnation that last wrote at the current position.
    fn has_expected_incarnation(&self, mark: &Mark) -> bool {
        let IncarnationStart { segment, position, incarnation } = self.known.opening;
        if (self.segment, self.position) >= (segment, position) {
            return mark.incarnation == incarnation;
        }
        let opens = mark.flags.contains(MarkFlags::OPENING);
        let follows = |before| mark.incarnation == before || mark.incarnation > before && opens;
        mark.incarnation < incarnation && self.incarnation.is_none_or(follows)
    }

    /// Returns the batch header in `bytes`, if it is valid and belongs at the current position.
    fn header(&self, bytes: &[u8]) -> Option<BatchHeader> {
        let header = BatchHeader::parse(bytes).ok()?;
        verify_header(bytes).ok()?;
        let end = self.position.plus(header.total_len() as u64);
        let inside = self.group_end.is_none_or(|group_end| end <= group_end);
        (inside && header.covered_from() == self.expected).then_some(header)
    }

    fn matches_target(&self, header: &BatchHeader) -> bool {
        match self.target {
            ReadTarget::Offset(_) => header.next_offset() > self.from,
            ReadTarget::Time(time) => {
                header.next_offset() > self.from && header.max_create_time >= time
            }
        }
    }

    const fn bytes_max(&self) -> usize {
        match self.target {
            ReadTarget::Offset(bytes_max) => bytes_max,
            ReadTarget::Time(_) => 0,
        }
    }
}

fn is_mark(bytes: &[u8]) -> bool {
    bytes.len() >= MARK_BYTES && u32_at(bytes, 0) == MARK_MAGIC
}

#[cfg(test)]
mod tests;
