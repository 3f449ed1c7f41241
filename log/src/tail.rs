//! The tail: a partition's newest write groups, kept in memory for readers at the end of the log. For an in-memory log,
//! the tail holds all records.
//!
//! The tail keeps a large write group by sharing the buffer that was written to disk, which needs no copy. Sharing a
//! small group would pin a whole buffer for a few bytes, so small groups are copied together into larger buffers called
//! chunks. Many tiny groups therefore waste little memory. Groups are evicted oldest first, and a chunk is freed when
//! its last group is evicted. The memory budget counts allocated capacity, not used bytes.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use pyralog_runtime::buffer::{Buffer, BufferMut, Slice};
use pyralog_runtime::time::Monotonic;

use crate::batch::HEADER_BYTES;
use crate::ids::{Offset, Timestamp};
use crate::layout::{i64_at, u32_at, u64_at};
use crate::limits::{TAIL_CHUNK_BYTES, TAIL_COPY_BYTES_MAX};

const BASE_OFFSET: usize = 8;
const GAP_BEFORE: usize = 40;
const BODY_LEN: usize = 72;
const RECORD_COUNT: usize = 80;
const MAX_CREATE_TIME: usize = 96;
const REMOVED: usize = 124;

/// The offsets and arrival time of a write group (consecutive sealed batches) that is being added to the tail.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupSpan {
    /// The offset of the first record.
    pub(crate) base: Offset,
    /// The offset after the last record.
    pub(crate) end: Offset,
    /// The arrival time of the newest batch.
    pub(crate) arrived: Monotonic,
}

/// Consecutive write groups.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupRun {
    pub(crate) span: GroupSpan,
    /// The arrival time of the first group.
    pub(crate) began: Monotonic,
    /// The size of the batches.
    pub(crate) bytes: u64,
}

#[derive(Debug)]
struct TailGroup {
    base: Offset,
    end: Offset,
    arrived: Monotonic,
    /// The total bytes of the batches added before this group, since the tail was created.
    bytes_before: u64,
    len: usize,
    body: Body,
}

#[derive(Debug)]
enum Body {
    /// The group's own buffer, and its capacity in bytes.
    Own(Slice, u64),
    /// The number of the chunk that holds the group, and the group's byte position in that chunk.
    Chunk(u64, usize),
}

#[derive(Debug)]
struct Chunk {
    memory: ChunkMemory,
    /// The number of groups that are stored in the chunk.
    groups: usize,
}

#[derive(Debug)]
enum ChunkMemory {
    Filling(BufferMut),
    Full(Buffer),
}

/// The newest write groups of a partition. Invariants: their offsets are consecutive, and `used_bytes` is their total
/// memory.
#[derive(Debug)]
pub(crate) struct Tail {
    groups: VecDeque<TailGroup>,
    chunks: VecDeque<Chunk>,
    /// The number of the first chunk in `chunks`.
    first_chunk: u64,
    used_bytes: u64,
    bytes: u64,
    end: Offset,
}

impl Tail {
    /// Creates an empty tail for a log that ends at `end`.
    pub(crate) fn new(end: Offset) -> Self {
        let groups = VecDeque::new();
        let chunks = VecDeque::new();
        Self { groups, chunks, first_chunk: 0, used_bytes: 0, bytes: 0, end }
    }

    /// Returns the offset of the first record in the tail, or the end offset if the tail is empty.
    pub(crate) fn start(&self) -> Offset {
        self.groups.front().map_or(self.end, |group| group.base)
    }

    /// Returns the offset after the last record in the tail.
    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    /// Returns the memory that the tail holds, in bytes.
    pub(crate) const fn held_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// Returns the memory of the list of groups, in bytes. It matters if the groups are tiny.
    pub(crate) fn list_bytes(&self) -> u64 {
        // The list is a ring, of which half may be unused.
        (2 * self.groups.len() * size_of::<TailGroup>()) as u64
    }

    /// Returns the bytes from the start of the group that contains `offset` to the end of the tail, or `None` if
    /// `offset` is older than the tail.
    pub(crate) fn bytes_from(&self, offset: Offset) -> Option<u64> {
        if offset >= self.end {
            return Some(0);
        }
        let at = self.group_of(offset)?;
        Some(self.bytes - self.groups[at].bytes_before)
    }

    /// Returns the arrival time of the newest record in the oldest group.
    pub(crate) fn oldest_arrival(&self) -> Option<Monotonic> {
        self.groups.front().map(|group| group.arrived)
    }

    /// Returns the end offset of the oldest group.
    pub(crate) fn oldest_end(&self) -> Option<Offset> {
        self.groups.front().map(|group| group.end)
    }

    /// Returns whether a group of `len` bytes in a buffer of `capacity` bytes should be copied instead of shared.
    pub(crate) const fn prefers_copy(len: usize, capacity: usize) -> bool {
        len <= TAIL_COPY_BYTES_MAX || len < capacity / 4
    }

    /// Adds the next group by sharing its buffer of `capacity` bytes.
    pub(crate) fn share(&mut self, span: GroupSpan, slice: Slice, capacity: usize) {
        let len = slice.len();
        let held = capacity as u64;
        self.used_bytes += held;
        self.push(span, len, Body::Own(slice, held));
    }

    /// Adds a copy of the next group.
    pub(crate) fn copy(&mut self, span: GroupSpan, bytes: &[u8]) {
        if bytes.len() > TAIL_COPY_BYTES_MAX {
            let mut own = BufferMut::heap(bytes.len());
            own.extend_from_slice(bytes);
            let capacity = own.capacity();
            self.share(span, own.freeze().into(), capacity);
            return;
        }
        let (number, at) = self.chunk_for(bytes);
        self.push(span, bytes.len(), Body::Chunk(number, at));
    }

    fn push(&mut self, span: GroupSpan, len: usize, body: Body) {
        let GroupSpan { base, end, arrived } = span;
        assert_eq!(base, self.end, "a write group must start where the tail ends");
        assert!(base < end, "a write group has no records");
        let bytes_before = self.bytes;
        self.groups.push_back(TailGroup { base, end, arrived, bytes_before, len, body });
        self.bytes += len as u64;
        self.end = end;
    }

    /// Copies `bytes` into the current chunk, or into a new chunk if they do not fit. Returns the chunk number and the
    /// position.
    fn chunk_for(&mut self, bytes: &[u8]) -> (u64, usize) {
        let full = match self.chunks.back_mut() {
            Some(Chunk { memory: ChunkMemory::Filling(chunk), .. }) => {
                chunk.remaining() < bytes.len()
            }
            _ => true,
        };
        if full {
            self.finish_chunk();
            let chunk = BufferMut::heap(TAIL_CHUNK_BYTES);
            self.used_bytes += chunk.capacity() as u64;
            self.chunks.push_back(Chunk { memory: ChunkMemory::Filling(chunk), groups: 0 });
        }
        let number = self.first_chunk + self.chunks.len() as u64 - 1;
        let mut at = 0;
        if let Some(chunk) = self.chunks.back_mut()
            && let ChunkMemory::Filling(memory) = &mut chunk.memory
        {
            at = memory.len();
            memory.extend_from_slice(bytes);
            chunk.groups += 1;
        }
        (number, at)
    }

    fn finish_chunk(&mut self) {
        if let Some(Chunk { memory: ChunkMemory::Filling(_), .. }) = self.chunks.back()
            && let Some(Chunk { memory: ChunkMemory::Filling(memory), groups }) =
                self.chunks.pop_back()
        {
            let memory = ChunkMemory::Full(memory.freeze());
            self.chunks.push_back(Chunk { memory, groups });
        }
    }

    /// Appends batches to `slices`, from the batch that contains `from` up to `limit`. Reads at most `bytes_max` bytes,
    /// but at least one batch. Returns the offset range of the batches, or `None` if `from` is older than the tail.
    pub(crate) fn read(
        &self,
        from: Offset,
        limit: Offset,
        bytes_max: usize,
        slices: &mut Vec<Slice>,
    ) -> Option<(Offset, Offset)> {
        assert!(
            from < limit && limit <= self.end,
            "read of {from}..{limit} from a tail that ends at {}",
            self.end
        );
        let first = self.group_of(from)?;
        let mut start = None;
        let mut next = from;
        let mut room = bytes_max;
        for group in self.groups.iter().skip(first) {
            let wanted = GroupReadRequest { from: next, limit, room, any: start.is_none() };
            let Some(part) = self.with_bytes(group, |bytes| part_of(bytes, &wanted)) else { break };
            slices.push(self.slice(group, part.start, part.len));
            start = start.or(Some(part.first));
            next = part.next;
            room = room.saturating_sub(part.len);
            if room == 0 || next < group.end || next >= limit {
                break;
            }
        }
        Some((start.unwrap_or(from), next))
    }

    /// Returns the base offset of the first batch that has a record created at or after `time`.
    pub(crate) fn first_created(&self, time: Timestamp) -> Option<Offset> {
        self.groups
            .iter()
            .find_map(|group| self.with_bytes(group, |bytes| first_created_in(bytes, time)))
    }

    fn group_of(&self, offset: Offset) -> Option<usize> {
        let at = self.groups.partition_point(|group| group.end <= offset);
        self.groups.get(at).filter(|group| group.base <= offset).map(|_| at)
    }

    fn chunk_index(&self, number: u64) -> usize {
        usize::try_from(number - self.first_chunk).expect("a chunk index fits in usize")
    }

    fn chunk(&self, number: u64) -> &ChunkMemory {
        &self.chunks[self.chunk_index(number)].memory
    }

    fn with_bytes<T>(&self, group: &TailGroup, look: impl FnOnce(&[u8]) -> T) -> T {
        match &group.body {
            Body::Own(slice, _) => look(slice),
            Body::Chunk(number, at) => match self.chunk(*number) {
                ChunkMemory::Filling(memory) => look(&memory.as_slice()[*at..at + group.len]),
                ChunkMemory::Full(memory) => look(&memory[*at..at + group.len]),
            },
        }
    }

    /// Returns part of a group for a reader. The bytes are shared, or copied if their chunk is still being filled.
    fn slice(&self, group: &TailGroup, start: usize, len: usize) -> Slice {
        match &group.body {
            Body::Own(slice, _) => slice.slice(start..start + len),
            Body::Chunk(number, at) => match self.chunk(*number) {
                ChunkMemory::Full(memory) => memory.slice(at + start..at + start + len),
                ChunkMemory::Filling(memory) => {
                    let mut copy = BufferMut::heap(len);
                    copy.extend_from_slice(&memory.as_slice()[at + start..at + start + len]);
                    copy.freeze().into()
                }
            },
        }
    }

    /// Evicts the oldest group and returns its number of records.
    pub(crate) fn evict(&mut self) -> u64 {
        let Some(group) = self.groups.pop_front() else { return 0 };
        self.release(&group);
        self.drop_chunks();
        group.end.since(group.base)
    }

    /// Evicts the groups that end at or below `offset`.
    pub(crate) fn evict_before(&mut self, offset: Offset) {
        while let Some(group) = self.groups.pop_front_if(|group| group.end <= offset) {
            self.release(&group);
        }
        self.drop_chunks();
    }

    /// Returns the end offset of the oldest groups that together have `bytes`, or whose arrival time `is_expired`.
    /// Considers only the groups that end at or below `limit`.
    pub(crate) fn end_of_oldest(
        &self,
        bytes: u64,
        is_expired: impl Fn(Monotonic) -> bool,
        limit: Offset,
    ) -> Option<Offset> {
        let until = self.groups.front()?.bytes_before + bytes;
        let is_due = |group: &&TailGroup| {
            group.end <= limit && (group.bytes_before < until || is_expired(group.arrived))
        };
        self.groups.iter().take_while(is_due).last().map(|group| group.end)
    }

    /// Removes every batch at or above `end`, which must be a batch boundary but may be inside a group.
    pub(crate) fn truncate(&mut self, end: Offset) {
        let split = self.group_of(end).map(|at| &self.groups[at]).filter(|it| it.base < end);
        let Some(&TailGroup { base, arrived, .. }) = split else { return self.roll_back(end) };
        let mut kept = Vec::new();
        let offsets = self.read(base, end, usize::MAX, &mut kept);
        assert_eq!(offsets.map(|it| it.1), Some(end), "the offset is a batch boundary");
        self.roll_back(base);
        self.copy(GroupSpan { base, end, arrived }, &kept[0]);
    }

    /// Evicts the oldest groups that end at or below `disk`, until the tail holds at most `budget` bytes.
    pub(crate) fn shrink(&mut self, budget: u64, disk: Offset) {
        while self.used_bytes > budget && self.oldest_end().is_some_and(|end| end <= disk) {
            self.evict();
        }
    }

    /// Removes every group at or above `end`, which must be the base offset of a group.
    pub(crate) fn roll_back(&mut self, end: Offset) {
        while let Some(group) = self.groups.pop_back_if(|group| group.base >= end) {
            self.release(&group);
            self.bytes = group.bytes_before;
            self.end = group.base;
        }
        self.drop_chunks();
        assert!(
            self.end <= end,
            "the tail ends at {}, but the rollback offset {end} is inside a group",
            self.end
        );
    }

    /// Divides the groups that end at or below `limit` into runs. A run ends once it has `bytes`, and its groups arrived within
    /// `period`.
    pub(crate) fn runs(&self, limit: Offset, bytes: u64, period: Duration) -> Vec<GroupRun> {
        let mut runs: Vec<GroupRun> = Vec::new();
        for group in self.groups.iter().take_while(|group| group.end <= limit) {
            let TailGroup { base, end, arrived, len, .. } = *group;
            match runs.last_mut() {
                Some(run) if run.bytes < bytes && arrived.since(run.began) <= period => {
                    run.span = GroupSpan { end, arrived, ..run.span };
                    run.bytes += len as u64;
                }
                _ => {
                    let span = GroupSpan { base, end, arrived };
                    runs.push(GroupRun { span, began: arrived, bytes: len as u64 });
                }
            }
        }
        runs
    }

    /// Replaces the groups that have exactly these offsets with one group. Returns `false` if the first one was evicted.
    pub(crate) fn replace(&mut self, offsets: &Range<Offset>, bytes: &[u8]) -> bool {
        let Some(first) = self.group_of(offsets.start) else { return false };
        let last = self.groups.partition_point(|group| group.end < offsets.end);
        let TailGroup { base, bytes_before, .. } = self.groups[first];
        let TailGroup { end, arrived, .. } = self.groups[last];
        assert_eq!(base..end, *offsets, "only whole groups can be replaced");
        let mut own = BufferMut::heap(bytes.len());
        own.extend_from_slice(bytes);
        let held = own.capacity() as u64;
        let body = Body::Own(own.freeze().into(), held);
        let group = TailGroup { base, end, arrived, bytes_before, len: bytes.len(), body };
        let replaced: Vec<_> = self.groups.drain(first..=last).collect();
        self.groups.insert(first, group);
        self.used_bytes += held;
        for group in &replaced {
            self.release(group);
        }
        self.drop_chunks();
        true
    }

    /// Accounts for a group that was removed from the list.
    fn release(&mut self, group: &TailGroup) {
        match group.body {
            Body::Own(_, held) => self.used_bytes -= held,
            Body::Chunk(number, _) => {
                let at = self.chunk_index(number);
                self.chunks[at].groups -= 1;
            }
        }
    }

    /// Frees the oldest chunks that hold no group, and the unused part of the list of groups.
    fn drop_chunks(&mut self) {
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.groups == 0) {
            self.used_bytes -= match chunk.memory {
                ChunkMemory::Filling(memory) => memory.capacity() as u64,
                ChunkMemory::Full(_) => TAIL_CHUNK_BYTES as u64,
            };
            self.first_chunk += 1;
        }
        if self.groups.capacity() > 3 * self.groups.len() + 1024 {
            self.groups.shrink_to(self.groups.len() + self.groups.len() / 2);
        }
        debug_assert!(!self.groups.is_empty() || self.used_bytes == 0, "the tail leaks memory");
    }
}

/// The offset range and byte limit of a read from one write group.
pub(crate) struct GroupReadRequest {
    pub(crate) from: Offset,
    pub(crate) limit: Offset,
    pub(crate) room: usize,
    /// If true, the first batch is returned even if it is larger than `room`.
    pub(crate) any: bool,
}

/// The part of a write group that a read returns.
struct GroupPart {
    start: usize,
    len: usize,
    first: Offset,
    next: Offset,
}

/// Copies the requested batches of a group, and returns the copy with its offset range.
pub(crate) fn copy_of(
    bytes: &[u8],
    wanted: &GroupReadRequest,
) -> Option<(Slice, (Offset, Offset))> {
    let part = part_of(bytes, wanted)?;
    let mut copy = BufferMut::heap(part.len);
    copy.extend_from_slice(&bytes[part.start..part.start + part.len]);
    Some((copy.freeze().into(), (part.first, part.next)))
}

/// Returns the base offset of the first batch in a group that has a record created at or after `time`.
pub(crate) fn first_created_in(mut bytes: &[u8], time: Timestamp) -> Option<Offset> {
    while bytes.len() >= HEADER_BYTES {
        if i64_at(bytes, MAX_CREATE_TIME) >= time.get() {
            return Some(Offset::new(u64_at(bytes, BASE_OFFSET)));
        }
        bytes = &bytes[crate::batch::total_len(u32_at(bytes, BODY_LEN))..];
    }
    None
}

/// Finds the requested batches in a group. The batches were already validated when they were appended.
fn part_of(bytes: &[u8], wanted: &GroupReadRequest) -> Option<GroupPart> {
    let mut at = 0;
    let mut part = None::<GroupPart>;
    while at + HEADER_BYTES <= bytes.len() {
        let batch = &bytes[at..];
        let len = crate::batch::total_len(u32_at(batch, BODY_LEN));
        let base = u64_at(batch, BASE_OFFSET);
        // Include removed records in the batch's offset range, because a follower may receive batches that the leader
        // has compacted.
        let count = u64::from(u32_at(batch, RECORD_COUNT)) + u64::from(u32_at(batch, REMOVED));
        let next = Offset::new(base).checked_add(count);
        let next = next.expect("offsets of sealed batches are in range");
        if next > wanted.from {
            if next > wanted.limit {
                break;
            }
            let taken = part.as_ref().map_or(0, |part| part.len);
            let first = wanted.any && part.is_none();
            if taken + len > wanted.room && !first {
                break;
            }
            let covered_from = Offset::new(base - u64_at(batch, GAP_BEFORE));
            let part =
                part.get_or_insert(GroupPart { start: at, len: 0, first: covered_from, next });
            part.len += len;
            part.next = next;
        }
        at += len;
    }
    part
}

#[cfg(test)]
mod tests;
