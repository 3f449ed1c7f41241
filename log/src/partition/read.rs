//! Finding what a reader asks for: in the tail, or where in which file.

use std::ops::Range;

use pyralog_runtime::buffer::{BufferMut, Slice};

use super::{Closed, Machine, Phase, Read, ReadError, Settings, Watermarks};
use crate::batch::nothing_in;
use crate::ids::{Offset, Timestamp};
use crate::limits::{DAMAGES_MAX, TAIL_IDLE_BYTES};
use crate::recovery::Damage;

/// How far a reader sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum View {
    /// Up to the commit point, without what was aborted: clients.
    Committed,
    /// Up to the end of the log: other replicas, which make it final.
    Appended,
}

/// Where the records are that a reader asks for.
#[derive(Debug)]
pub(crate) enum Located {
    /// In memory: these. Nothing, if the offset is the next to come.
    InMemory(Read),
    /// In a file.
    InFile(FilePlan),
}

/// What to read from which segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilePlan {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    /// The segment, if it is not the one being written.
    pub(crate) closed: Option<Closed>,
    /// The offset asked for.
    pub(crate) from: Offset,
    /// No record at or above it.
    pub(crate) limit: Offset,
}

impl Machine {
    /// Finds the batch that contains `from`. What is in memory is read at once: at least one
    /// batch, at most `bytes_max` bytes.
    ///
    /// # Errors
    /// If the offset is out of range or damaged, or the partition is closed.
    pub(crate) fn locate(
        &mut self,
        from: Offset,
        view: View,
        bytes_max: usize,
    ) -> Result<Located, ReadError> {
        let watermarks @ Watermarks { low, high, .. } = self.watermarks();
        if self.phase == Phase::Closed {
            return Err(ReadError::Closed);
        }
        let mut until = match view {
            View::Committed => high,
            View::Appended => self.end,
        };
        if from < low || from > until {
            return Err(ReadError::OutOfRange { low, high });
        }
        let mut slices = Vec::new();
        let aborted = self.transactions.aborted_behind(from).filter(|_| view == View::Committed);
        let aborted = aborted.map(|piece| piece.start..piece.end.min(until));
        let found = match aborted {
            _ if from == until => Some((from, from)),
            Some(piece) if piece.start <= from => {
                slices.push(filler(from..piece.end));
                Some((from, piece.end))
            }
            aborted => {
                until = aborted.map_or(until, |piece| until.min(piece.start));
                self.read_memory(from..until, view, bytes_max, &mut slices)
            }
        };
        if let Some((first_offset, next_offset)) = found {
            let (is_from_file, is_ahead) = (false, false);
            return Ok(Located::InMemory(Read {
                slices,
                first_offset,
                next_offset,
                watermarks,
                is_from_file,
                is_ahead,
            }));
        }
        match self.damaged_at(from) {
            Some(offsets) => Err(ReadError::Damaged { offsets }),
            None => Ok(Located::InFile(self.plan(from, until.min(self.written)))),
        }
    }

    /// Appends what memory has from the start of `wanted` on to `slices`, and says which records these are.
    fn read_memory(
        &mut self,
        wanted: Range<Offset>,
        view: View,
        bytes_max: usize,
        slices: &mut Vec<Slice>,
    ) -> Option<(Offset, Offset)> {
        let Range { start: from, end: limit } = wanted;
        let mut found = None;
        if from >= self.tail.end() {
            if self.is_memory() {
                self.seal_memory_group();
            } else {
                found = self.queue.read(from, limit, bytes_max, slices);
            }
        }
        if found.is_none() && from >= self.tail.start() {
            found = self.tail.read(from, limit.min(self.tail.end()), bytes_max, slices);
        }
        if let (Some((_, next)), View::Appended) = (found, view)
            && next > self.written
        {
            // A leader that took it back for want of space would issue its offsets twice.
            self.acknowledge_gathered(next);
        }
        self.stats.tail_reads += u64::from(found.is_some());
        found
    }

    /// The damage that an offset is in.
    fn damaged_at(&self, offset: Offset) -> Option<Range<Offset>> {
        let damage = self.damages.iter().find(|damage| damage.offsets.contains(&offset));
        damage.map(|damage| damage.offsets.clone())
    }

    /// `limit`, or the first damage behind `from` if that comes before.
    fn limit_of(&self, from: Offset, limit: Offset) -> Offset {
        let starts = self.damages.iter().map(|damage| damage.offsets.start);
        starts.filter(|start| *start > from).fold(limit, Offset::min)
    }

    /// A plan that ends before damage that was found since it was made.
    ///
    /// # Errors
    /// The damage, if what it asks for is in it.
    pub(crate) fn heeding_damages(&self, plan: &FilePlan) -> Result<FilePlan, Range<Offset>> {
        match self.damaged_at(plan.from) {
            Some(offsets) => Err(offsets),
            None => Ok(FilePlan { limit: self.limit_of(plan.from, plan.limit), ..plan.clone() }),
        }
    }

    fn plan(&self, from: Offset, limit: Offset) -> FilePlan {
        let limit = self.limit_of(from, limit);
        if from >= self.head.segment {
            return FilePlan { segment: self.head.segment, closed: None, from, limit };
        }
        let after = self.closed.partition_point(|closed| closed.base <= from);
        let closed = self.closed[after.saturating_sub(1)];
        let limit = limit.min(closed.end);
        FilePlan { segment: closed.base, closed: Some(closed), from, limit }
    }

    /// The segment that has the record at `from`, if readers may see it and it is in a file.
    pub(crate) fn plan_of_file(&self, from: Offset) -> Option<FilePlan> {
        let aborted = self.transactions.aborted_behind(from).map_or(Offset::MAX, |it| it.start);
        let limit = self.visible().min(self.written).min(aborted);
        let is_there = self.watermarks().low <= from && from < limit && self.phase != Phase::Closed;
        (is_there && self.damaged_at(from).is_none()).then(|| self.plan(from, limit))
    }

    /// Whether the segment of a plan is still there and the same: it may have been removed or replaced meanwhile.
    pub(crate) fn has(&self, plan: &FilePlan) -> bool {
        let Some(wanted) = &plan.closed else { return plan.segment == self.head.segment };
        let at = self.closed.partition_point(|closed| closed.base < wanted.base);
        self.closed.get(at) == Some(wanted)
    }

    /// Base offset of the segment that the record at `offset` is in, or goes to.
    pub(crate) fn segment_of(&self, offset: Offset) -> Offset {
        let upcoming = self.upcoming.iter().rev().map(|head| head.segment);
        let open = upcoming.chain([self.head.segment]);
        let after = self.closed.partition_point(|closed| closed.base <= offset);
        let closed = after.checked_sub(1).map(|at| self.closed[at].base);
        let mut found = open.filter(|segment| *segment <= offset).chain(closed);
        found.next().unwrap_or(self.head.segment)
    }

    /// The newest closed segment that starts below `offset`.
    pub(crate) fn closed_before(&self, offset: Offset) -> Option<Closed> {
        let after = self.closed.partition_point(|closed| closed.base < offset);
        after.checked_sub(1).map(|at| self.closed[at])
    }

    /// Bytes of batches that a reader at `offset` can read; `u64::MAX` if it is older than the tail.
    pub(crate) fn readable_bytes(&self, offset: Offset) -> u64 {
        let high = self.watermarks().high;
        if offset >= high {
            return 0;
        }
        let Some(from_offset) = self.tail.bytes_from(offset.min(self.tail.end())) else {
            return u64::MAX;
        };
        let from_high = self.tail.bytes_from(high.min(self.tail.end())).unwrap_or(0);
        let bytes = from_offset - from_high + self.queue.bytes_from(offset);
        // Of a group that is final in part there is something to read, too.
        (bytes - self.queue.bytes_from(high)).max(1)
    }

    /// Where to look for the first record at or behind `from` that was created at or after `time`, if any is in a
    /// file.
    pub(crate) fn plan_of_time(&self, time: Timestamp, from: Offset) -> Option<FilePlan> {
        let in_head = self.head.index.time_max() >= time;
        let mut closed = self.closed.iter().filter(|closed| closed.end > from);
        let closed = closed.find(|closed| closed.time_max >= time).copied();
        let (segment, limit) = match &closed {
            Some(closed) => (closed.base, closed.end),
            None if in_head => (self.head.segment, self.watermarks().high.min(self.written)),
            None => return None,
        };
        let from = segment.max(from);
        Some(FilePlan { segment, closed, from, limit })
    }

    /// The first batch in memory with a record created at or after `time`.
    pub(crate) fn first_in_tail(&self, time: Timestamp) -> Option<Offset> {
        self.tail.first_created(time).or_else(|| self.queue.first_created(time))
    }

    /// Notes damage that a reader met; it is not written down, a recovery will find it. It replaces
    /// what it covers and is not a place to step over.
    pub(crate) fn note_damage(&mut self, damage: Damage) {
        let covers = |known: &Damage| {
            known.segment == damage.segment
                && known.positions.is_empty()
                && damage.offsets.start <= known.offsets.start
                && known.offsets.end <= damage.offsets.end
        };
        self.damages.retain(|known| *known == damage || !covers(known));
        if !self.damages.contains(&damage) && self.damages.len() < DAMAGES_MAX {
            self.damages.push(damage);
        }
    }

    /// Everything below `end` was hashed, or will not be: the tail need not keep it for the Merkle tree.
    pub(crate) fn note_hashed(&mut self, end: Offset) {
        self.hashed = end;
        self.trim_tail();
    }

    /// Gives up what the tail has beyond its share. What waits to be hashed has a share of its own, so that it need not be read
    /// back; what waits for longer than that has none.
    pub(crate) fn trim_tail(&mut self) {
        let Settings { tail_bytes, unhashed_bytes, .. } = self.settings;
        self.tail.shrink(tail_bytes + unhashed_bytes, self.written);
        if unhashed_bytes > 0 {
            self.tail.shrink(tail_bytes, self.hashed.min(self.written));
        }
    }

    /// What was noted of a segment whose file went, because it is read from elsewhere.
    pub(crate) fn take_damages(&mut self, segment: Offset) -> Vec<Damage> {
        self.damages.extract_if(.., |damage| damage.segment == segment).collect()
    }

    /// Lets go of the tail but for the least: memory is short.
    pub(crate) fn shed_tail(&mut self) {
        assert!(!self.is_memory(), "what a memory log has is nowhere else");
        self.tail.shrink(TAIL_IDLE_BYTES as u64, self.written);
    }

    /// Counts what a reader was given.
    pub(crate) const fn note_read(&mut self, bytes: usize, from_file: bool) {
        self.stats.read_bytes += bytes as u64;
        self.stats.file_reads += from_file as u64;
    }
}

/// A batch in place of offsets of which readers get nothing.
fn filler(offsets: Range<Offset>) -> Slice {
    let batch = nothing_in(offsets);
    let mut buffer = BufferMut::with_capacity(batch.len());
    buffer.extend_from_slice(&batch);
    buffer.freeze().slice(0..batch.len())
}
