//! Read-ahead: while a lagging reader receives one block, its next block is read from the disk.
//!
//! On a disk that reads 2.1 GB/s, tracing shows these times for a block of 8 MiB: 4.0 ms for the disk, 0.8 ms for
//! checksums, and 1.8 ms for the copy into the socket. A client requests the next block as soon as it sees the response
//! header, but the core receives that request only after the copy. Without read-ahead, the disk would be idle for 2.6
//! of every 6.6 ms. With read-ahead, the next read starts as soon as the previous one completes. This costs one extra
//! task per block and no copy.
//!
//! - Read-ahead applies only to a reader that continues where a previous file read ended. It stays one block ahead:
//!   reading of the next block starts when a fetch takes the current one. Random reads cause no extra disk I/O.
//! - A read-ahead block holds the same bytes as an ordinary read, so it contains only visible records. The first fetch
//!   at the block's offset takes the block and verifies it. If the read-ahead failed, the fetch reads the data itself
//!   and reports its own error.
//! - Blocks count against the core's memory budget for fetches, and together may use only a share of it. A block's
//!   memory is released when a fetch takes the block, when a fetch finds the budget exhausted, or when the block is
//!   unused for [`AHEAD_IDLE`].

use std::cell::RefCell;
use std::collections::VecDeque;

use pyralog_runtime::channel::{OnceReceiver, oneshot};
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};

use super::{LoadedBlock, Partition, READ_BYTES_MIN};
use crate::budget::{Budget, BudgetReservation};
use crate::ids::{LogId, Offset, PartitionId};
use crate::limits::{
    AHEAD_IDLE, AHEAD_SHARE, DECODED_BLOCKS_MAX, FETCH_READ_BYTES_MAX, SEQUENTIAL_READERS_MAX,
};
use crate::partition::walk::ReadTarget;
use crate::partition::{PartitionPhase, PartitionReadResult, ReadLocation, ReadView};
use crate::stored::DecodedBlocks;

/// The blocks that a core has read ahead, or is reading ahead.
#[derive(Debug)]
pub struct ReadAhead {
    /// The core's memory budget for fetches.
    fetched: Budget,
    /// The blocks, in the order in which their reads started.
    blocks: RefCell<Vec<Block>>,
    /// The offsets at which file reads ended, most recent last. It has at most [`SEQUENTIAL_READERS_MAX`] entries.
    ends: RefCell<VecDeque<ReadAheadKey>>,
    /// The blocks of compressed segments, whose rest a later read may need.
    pub(super) decoded: DecodedBlocks,
}

/// An offset in a specific partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadAheadKey {
    log: LogId,
    partition: PartitionId,
    offset: Offset,
}

/// A read-ahead block that no fetch has taken yet.
#[derive(Debug)]
struct Block {
    at: ReadAheadKey,
    bytes_max: usize,
    reservation: BudgetReservation,
    started: Monotonic,
    /// Receives the loaded bytes if the read succeeds.
    loaded: OnceReceiver<LoadedBlock>,
}

impl ReadAhead {
    /// Creates an empty read-ahead cache whose blocks count against `fetched`. A budget of zero disables read-ahead.
    #[must_use]
    pub fn new(fetched: Budget) -> Self {
        Self {
            fetched,
            blocks: RefCell::default(),
            ends: RefCell::default(),
            decoded: DecodedBlocks::new(DECODED_BLOCKS_MAX),
        }
    }

    /// Releases the oldest block to free memory for a fetch. Returns whether there was a block.
    pub fn release_oldest_block(&self) -> bool {
        let mut blocks = self.blocks.borrow_mut();
        let is_any = !blocks.is_empty();
        drop(blocks.drain(..usize::from(is_any)));
        is_any
    }

    /// Releases the blocks that no fetch took in time. Returns whether there were any.
    pub fn expire(&self, now: Monotonic) -> bool {
        let mut blocks = self.blocks.borrow_mut();
        let before = blocks.len();
        blocks.retain(|block| now.since(block.started) < AHEAD_IDLE);
        blocks.len() < before
    }

    /// Releases all blocks, including the decoded ones.
    pub(in crate::partition_file) fn clear(&self) {
        self.blocks.take();
        self.decoded.clear();
    }

    fn take(&self, at: ReadAheadKey) -> Option<Block> {
        let mut blocks = self.blocks.borrow_mut();
        let found = blocks.iter().position(|block| block.at == at)?;
        Some(blocks.remove(found))
    }

    /// Reserves memory for a block at `at`. Returns `None` if the budget is too low or the block already exists.
    fn reserve_block_memory(
        &self,
        at: ReadAheadKey,
        bytes_max: usize,
    ) -> Option<BudgetReservation> {
        let blocks = self.blocks.borrow();
        let held: u64 = blocks.iter().map(|block| block.reservation.bytes()).sum();
        let bytes = bytes_max.clamp(READ_BYTES_MIN, FETCH_READ_BYTES_MAX) as u64;
        let fits = held + bytes <= self.fetched.capacity_bytes() / AHEAD_SHARE
            && bytes <= self.fetched.free() / 2
            && blocks.iter().all(|block| block.at != at);
        fits.then(|| self.fetched.try_take(bytes)).flatten()
    }

    /// Returns whether an earlier file read ended at `at`. If so, removes that entry, because its reader has now
    /// continued.
    fn take_read_end(&self, at: ReadAheadKey) -> bool {
        let mut ends = self.ends.borrow_mut();
        let found = ends.iter().position(|end| *end == at);
        found.is_some_and(|found| ends.remove(found).is_some())
    }

    fn record_read_end(&self, at: ReadAheadKey) {
        let mut ends = self.ends.borrow_mut();
        if ends.len() == SEQUENTIAL_READERS_MAX {
            ends.pop_front();
        }
        ends.push_back(at);
    }
}

/// One fetch by a reader that may be reading sequentially.
pub(in crate::partition_file) struct SequentialFetch<'a> {
    partition: &'a Partition,
    at: ReadAheadKey,
    bytes_max: usize,
    is_sequential: bool,
    block: Option<Block>,
    is_ahead: bool,
}

impl<'a> SequentialFetch<'a> {
    pub(super) fn new(partition: &'a Partition, offset: Offset, bytes_max: usize) -> Self {
        let shell = &partition.shell;
        let at = ReadAheadKey { log: shell.log, partition: shell.partition, offset };
        let block = shell.ahead.take(at);
        let is_sequential = shell.ahead.take_read_end(at) || block.is_some();
        let block = block.filter(|block| block.bytes_max <= bytes_max);
        Self { partition, at, bytes_max, is_sequential, block, is_ahead: false }
    }

    /// Takes the block that was read ahead for this fetch, waiting for its read if necessary. Later calls return
    /// `None`.
    pub(super) async fn take_block(&mut self) -> Option<LoadedBlock> {
        self.is_ahead = false;
        let Block { reservation, loaded, .. } = self.block.take()?;
        drop(reservation); // The fetch has its own memory reservation.
        let loaded = loaded.await.ok();
        // If the segment has since been replaced, the block's positions and any corruption in it no longer apply.
        let loaded = loaded.filter(|loaded| {
            self.partition.shell.machine.borrow().has_planned_segment(&loaded.plan)
        });
        self.is_ahead = loaded.is_some();
        loaded
    }

    /// Starts reading ahead at `end` if the reader is sequential, more records are visible, and memory is available.
    /// Returns whether a read was started.
    pub(super) fn begin_next(&self, end: Offset) -> bool {
        let shell = &self.partition.shell;
        let at = ReadAheadKey { offset: end, ..self.at };
        let is_there = {
            let machine = shell.machine.borrow();
            !matches!(machine.phase(), PartitionPhase::Closing | PartitionPhase::Closed)
                && end < machine.watermarks().high
        };
        if !self.is_sequential || !is_there {
            return false;
        }
        let Some(reservation) = shell.ahead.reserve_block_memory(at, self.bytes_max) else {
            return false;
        };
        let (sender, loaded) = oneshot();
        let (partition, bytes_max) = (self.partition.clone(), self.bytes_max);
        // The task ends when its read completes, even if the block is released before then.
        spawn(async move {
            if let Some(loaded) = partition.load_next_block(end, bytes_max).await {
                drop(sender.send(loaded));
            }
        })
        .detach();
        let started = time::now();
        shell.ahead.blocks.borrow_mut().push(Block { at, bytes_max, reservation, started, loaded });
        true
    }

    /// Records where the read ended, so that a sequential reader can be recognised.
    pub(super) fn finish_fetch(&self, read: PartitionReadResult) -> PartitionReadResult {
        if read.is_from_file {
            self.partition
                .shell
                .ahead
                .record_read_end(ReadAheadKey { offset: read.next_offset, ..self.at });
        }
        PartitionReadResult { is_ahead: self.is_ahead, ..read }
    }
}

impl Partition {
    /// Loads the block that starts at `from`. Returns `None` if the read fails or the records are in memory. In-memory
    /// records are not read ahead, because reading them on request is faster and returns all records available by then.
    async fn load_next_block(&self, from: Offset, bytes_max: usize) -> Option<LoadedBlock> {
        let located =
            self.shell.machine.borrow_mut().locate(from, ReadView::Committed, bytes_max).ok()?;
        let (ReadLocation::InFile(plan), Some(files)) = (located, &self.shell.files) else {
            return None;
        };
        self.shell.load(files, &plan, ReadTarget::Offset(bytes_max)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn place(offset: u64) -> ReadAheadKey {
        let (log, partition) = (LogId::new(1), PartitionId::ZERO);
        ReadAheadKey { log, partition, offset: Offset::new(offset) }
    }

    /// Adds a block whose read never completes.
    fn begun(ahead: &ReadAhead, offset: u64, bytes_max: usize) -> bool {
        let Some(reservation) = ahead.reserve_block_memory(place(offset), bytes_max) else {
            return false;
        };
        let (at, started, loaded) = (place(offset), Monotonic::ZERO, oneshot().1);
        ahead.blocks.borrow_mut().push(Block { at, bytes_max, reservation, started, loaded });
        true
    }

    #[test]
    fn blocks_get_a_quarter_of_the_budget_and_never_the_last_of_it() {
        let fetched = Budget::new(64 << 20);
        let ahead = ReadAhead::new(fetched.clone());
        let both = begun(&ahead, 0, 16 * MIB) && begun(&ahead, 1, 16 * MIB);
        assert!(both, "a read is never longer than 8 MiB");
        assert!(!begun(&ahead, 2, MIB), "that would be more than a quarter");
        assert!(fetched.held() <= 16 << 20, "{} bytes", fetched.held());
        assert!(ahead.release_oldest_block());
        let slow_readers = fetched.try_take(50 << 20).unwrap();
        assert!(!begun(&ahead, 2, 5 * MIB), "more than half of what is free");
        drop(slow_readers);
        assert!(begun(&ahead, 2, 5 * MIB));
        assert!(!begun(&ahead, 2, MIB), "the block already exists");
        assert!(!begun(&ReadAhead::new(Budget::new(0)), 0, 1));
    }

    #[test]
    fn blocks_are_given_back_oldest_first_and_when_nobody_came() {
        let fetched = Budget::new(64 << 20);
        let ahead = ReadAhead::new(fetched.clone());
        assert!(!ahead.release_oldest_block(), "there is none");
        assert!(begun(&ahead, 0, MIB) && begun(&ahead, 1, MIB));
        assert!(ahead.release_oldest_block() && ahead.take(place(0)).is_none());
        assert!(!ahead.expire(Monotonic::ZERO.after(AHEAD_IDLE / 2)));
        assert!(ahead.take(place(1)).is_some());
        assert!(begun(&ahead, 3, MIB));
        assert!(ahead.expire(Monotonic::ZERO.after(AHEAD_IDLE)));
        assert_eq!(fetched.held(), 0);
    }

    #[test]
    fn a_reader_goes_on_once_for_each_place_it_left_and_old_places_are_forgotten() {
        let ahead = ReadAhead::new(Budget::new(0));
        ahead.record_read_end(place(7));
        assert!(!ahead.take_read_end(place(8)));
        assert!(ahead.take_read_end(place(7)) && !ahead.take_read_end(place(7)));
        let many = SEQUENTIAL_READERS_MAX as u64;
        (0..=many).for_each(|offset| ahead.record_read_end(place(offset)));
        assert!(!ahead.take_read_end(place(0)) && ahead.take_read_end(place(1)));
        assert_eq!(ahead.ends.borrow().len(), SEQUENTIAL_READERS_MAX - 1);
    }
}
