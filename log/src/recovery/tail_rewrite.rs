//! Adoption: rewrites the end of the log to stable storage before recovery declares it durable.
//!
//! The scanned data after the last known synced position is readable, but not necessarily durable. If the process ended
//! between a write and its sync, a new sync would make the data durable. But if a sync failed, the kernel may treat the
//! pages as clean. No later sync then writes them, and a power failure loses data that was readable until then. Only
//! rewriting the data covers both cases.
//!
//! A second scan rereads the bytes and must find the same write groups as the first, so a faulty second read cannot
//! overwrite correct data. The bytes are then written back to the same position, so a torn write only mixes identical
//! bytes. Adoption can be interrupted at any point and repeated.
//!
//! This module does no I/O: the caller supplies bytes and receives verified blocks.

use std::fmt;

use super::scan::{NeededRange, Scan, ScanEnd, ScanEvent, ScanInput};
use crate::limits::READ_BYTES_MAX;
use crate::segment::{BLOCK_BYTES, FilePosition};

/// The minimum number of verified bytes per write, except for the last write.
const WRITE_BYTES_MIN: usize = READ_BYTES_MAX;

/// The error for a file that returned different bytes than it did during the first scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentChanged;

/// Whole blocks that the caller must write synchronously.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct BlockRewrite {
    /// The position of the write, which is a block boundary.
    pub(crate) position: FilePosition,
    /// The content of the blocks, padded with zeros after the end of the log.
    pub(crate) bytes: Vec<u8>,
}

impl fmt::Debug for BlockRewrite {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "BlockRewrite({} bytes at {})", self.bytes.len(), self.position)
    }
}

/// The state machine that rewrites the end of a log. Invariant: `bytes` belongs at `position`, and each of its bytes
/// has been verified or is already known to be durable.
#[derive(Debug)]
pub(crate) struct TailRewrite {
    scan: Scan,
    end: FilePosition,
    /// The position of `bytes`, which is a block boundary.
    position: FilePosition,
    bytes: Vec<u8>,
    /// The number of bytes at the start of the first block that have yet to be supplied. They are known to be durable,
    /// but are rewritten with the rest.
    prefix_bytes: usize,
    events: Vec<ScanEvent>,
}

impl TailRewrite {
    /// Starts the adoption of the data before `end` that is not known to be durable. Returns `None` if there is no such
    /// data. `subject` describes the segment.
    pub(crate) fn new(subject: ScanInput, end: &ScanEnd) -> Option<Self> {
        let vouched = end.durable;
        if vouched.position == end.position {
            return None;
        }
        let scan = Scan::new(ScanInput {
            file_len: end.position.get(),
            durable_offset: vouched.offset,
            start: vouched.position,
            start_offset: vouched.offset,
            incarnation: vouched.incarnation,
            ..subject
        });
        Some(Self {
            scan,
            end: end.position,
            position: vouched.position.block_start(),
            bytes: Vec::new(),
            prefix_bytes: vouched.position.in_block(),
            events: Vec::new(),
        })
    }

    /// Returns the byte range to supply next, or `None` if all bytes have been supplied.
    pub(crate) fn need(&self) -> Option<NeededRange> {
        if self.prefix_bytes > 0 {
            return Some(NeededRange { position: self.position, len: self.prefix_bytes });
        }
        self.scan.need().ok().filter(|need| need.position < self.end)
    }

    /// Consumes the bytes that [`Self::need`] requested.
    ///
    /// # Errors
    /// Fails if the bytes differ from those of the first scan. The differing bytes are never written.
    pub(crate) fn supply(&mut self, bytes: &[u8]) -> Result<(), SegmentChanged> {
        self.bytes.extend_from_slice(bytes);
        if self.prefix_bytes > 0 {
            let whole = bytes.len() == self.prefix_bytes;
            self.prefix_bytes = 0;
            return if whole { Ok(()) } else { Err(SegmentChanged) };
        }
        self.scan.supply(bytes, &mut self.events);
        self.events.clear(); // The first scan already reported these events.
        if self.scan.is_intact_so_far() { Ok(()) } else { Err(SegmentChanged) }
    }

    /// Returns the blocks to write now, if enough have accumulated or all bytes have been supplied.
    pub(crate) fn piece(&mut self) -> Option<BlockRewrite> {
        let (is_last, len) = (self.need().is_none(), self.bytes.len());
        let len = if is_last { len } else { len - len % BLOCK_BYTES };
        if len == 0 || len < WRITE_BYTES_MIN && !is_last {
            return None;
        }
        let rest = self.bytes.split_off(len);
        let mut bytes = std::mem::replace(&mut self.bytes, rest);
        bytes.resize(len.next_multiple_of(BLOCK_BYTES), 0);
        let position = self.position;
        self.position = position.plus(bytes.len() as u64);
        Some(BlockRewrite { position, bytes })
    }
}

#[cfg(test)]
mod tests;
