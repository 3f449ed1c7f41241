//! The write group: batches that are collected in one buffer and written with one write.
//!
//! ```text
//!   block boundary          position
//!   | bytes of the block    | mark | batch | batch | ... | zeros to the next block boundary |
//!   | before: the carry     | 64   |
//! ```
//!
//! A write covers whole blocks, so it rewrites the block in which the previous group ended. The previous group's bytes
//! in that block are the *carry*. The carry is copied into the buffer only when this group is finished, because until
//! then the previous group's commit mark may not have been filled in. A group of an in-memory log has neither a carry
//! nor a mark.

use std::ops::Range;

use pyralog_runtime::buffer::{Buffer, BufferMut, Slice};
use pyralog_runtime::time::Monotonic;

use crate::batch::{Items, MARK_BYTES, verify_header};
use crate::durability::Durability;
use crate::ids::Offset;
use crate::recovery::scan::GROUP_BYTES_MAX;
use crate::segment::{BLOCK_BYTES, FilePosition};

/// The segment and file position of a write group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupPosition {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    /// The file position of the group's commit mark.
    pub(crate) position: FilePosition,
}

/// A write group that is being filled. Invariant: the body holds sealed batches with the offsets from `base` to `end`.
#[derive(Debug)]
pub(crate) struct WriteGroup {
    buffer: BufferMut,
    /// The number of bytes in the buffer before the commit mark.
    prefix_bytes: usize,
    /// The number of bytes in the buffer before the body.
    head: usize,
    pub(crate) place: GroupPosition,
    pub(crate) base: Offset,
    pub(crate) end: Offset,
    /// The arrival time of the newest batch.
    pub(crate) arrived: Monotonic,
    /// The highest durability level that the group's appends require.
    pub(crate) level: Durability,
    /// The CRC32C of the headers of the group's batches.
    pub(crate) batches_crc: u32,
    /// Whether a client has been told that records of this group are in the log.
    pub(crate) acknowledged: bool,
    /// The total size in bytes of those appends in the group whose acknowledgement waits for the disk.
    pub(crate) awaited_bytes: usize,
    /// The total size in bytes of the batches that were queued before this group.
    pub(crate) bytes_before: u64,
}

/// A finished write group, ready to be written.
#[derive(Clone, Debug)]
pub(crate) struct FinishedWriteGroup {
    /// The bytes to write, a whole number of blocks.
    pub(crate) buffer: Buffer,
    /// The range of `buffer` that holds the batches.
    pub(crate) body: Range<usize>,
}

impl WriteGroup {
    /// Creates an empty file-backed group that starts at offset `base`.
    pub(crate) fn for_file(place: GroupPosition, base: Offset, capacity: usize) -> Self {
        let lead = place.position.in_block();
        let head = lead + MARK_BYTES;
        let mut buffer = BufferMut::with_capacity(capacity.max(head));
        buffer.extend_with(head, 0);
        Self::new(buffer, lead, head, place, base)
    }

    /// Creates an empty write group that starts at offset `base`, for an in-memory log.
    pub(crate) fn for_memory(base: Offset, capacity: usize) -> Self {
        let place = GroupPosition { segment: Offset::ZERO, position: FilePosition::STREAM_START };
        Self::new(BufferMut::heap(capacity), 0, 0, place, base)
    }

    fn new(
        buffer: BufferMut,
        prefix_bytes: usize,
        head: usize,
        place: GroupPosition,
        base: Offset,
    ) -> Self {
        Self {
            buffer,
            prefix_bytes,
            head,
            place,
            base,
            end: base,
            arrived: Monotonic::ZERO,
            level: Durability::Memory,
            batches_crc: 0,
            acknowledged: false,
            awaited_bytes: 0,
            bytes_before: 0,
        }
    }

    /// Returns the size of the group's batches in bytes.
    pub(crate) fn body_len(&self) -> usize {
        self.buffer.len() - self.head
    }

    /// Returns the bytes of the group's batches.
    pub(crate) fn body(&self) -> &[u8] {
        &self.buffer.as_slice()[self.head..]
    }

    /// Returns the number of bytes that can be added without a larger buffer.
    pub(crate) fn remaining(&self) -> usize {
        self.buffer.remaining()
    }

    /// Returns the capacity of the group's buffer in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Returns the file position of the next group.
    pub(crate) fn next_position(&self) -> FilePosition {
        self.place.position.plus((MARK_BYTES + self.body_len()) as u64)
    }

    /// Makes room for `bytes` more, growing the buffer to at most `capacity_max`. Returns whether there is room.
    pub(crate) fn reserve(&mut self, bytes: usize, capacity_max: usize) -> bool {
        if bytes <= self.buffer.remaining() {
            return true;
        }
        if self.buffer.len() + bytes > capacity_max {
            return false;
        }
        let mut larger = if self.head == 0 {
            BufferMut::heap(capacity_max)
        } else {
            BufferMut::with_capacity(capacity_max)
        };
        larger.extend_from_slice(self.buffer.as_slice());
        self.buffer = larger;
        true
    }

    /// Copies batches to the end of the body. Returns their file position and the copy, so that they can be sealed in
    /// place.
    pub(crate) fn push(&mut self, batches: &[u8]) -> (FilePosition, &mut [u8]) {
        let position = self.next_position();
        let at = self.buffer.len();
        self.buffer.extend_from_slice(batches);
        (position, &mut self.buffer.as_mut_slice()[at..])
    }

    /// Returns the bytes to write: `carry`, then `mark`, the batches, and zeros up to the block boundary.
    pub(crate) fn finish(mut self, carry: &[u8], mark: &[u8; MARK_BYTES]) -> FinishedWriteGroup {
        assert_eq!(
            carry.len(),
            self.prefix_bytes,
            "the carried-over bytes must be the partial block before the write group"
        );
        assert!(self.body_len() <= GROUP_BYTES_MAX, "recovery would reject the group as too long");
        if cfg!(debug_assertions) {
            self.check_batches();
        }
        let body = self.head..self.buffer.len();
        let bytes = self.buffer.as_mut_slice();
        bytes[..self.prefix_bytes].copy_from_slice(carry);
        bytes[self.prefix_bytes..self.head].copy_from_slice(mark);
        self.buffer.pad_to(BLOCK_BYTES);
        FinishedWriteGroup { buffer: self.buffer.freeze(), body }
    }

    /// Checks the batch headers as recovery does before it accepts a write group.
    fn check_batches(&self) {
        let mut next = self.base;
        let mut crc = 0;
        for batch in Items::new(self.body()).batches() {
            let batch = batch.expect("the batch was validated when it was appended");
            debug_assert!(verify_header(batch.header_bytes()).is_ok(), "{next} is not sealed");
            debug_assert_eq!(batch.header().covered_from(), next, "batches must be contiguous");
            crc = crc32c::crc32c_append(crc, batch.header_bytes());
            next = batch.header().next_offset();
        }
        debug_assert_eq!(next, self.end, "the batches must end where the group ends");
        debug_assert_eq!(crc, self.batches_crc, "the commit mark must match the batches");
    }

    /// Returns the batches and the capacity of their buffer, for a group that is not written to a file.
    pub(crate) fn freeze(self) -> (Slice, usize) {
        let body = self.head..self.buffer.len();
        let capacity = self.buffer.capacity();
        (self.buffer.freeze().slice(body), capacity)
    }
}
