//! Reads a segment in the object store like a file: in blocks, through the block cache, and with read-ahead for
//! sequential readers.
//!
//! In a sequential read, the core touches the data only to verify checksums. The store's threads deliver a block in one
//! message, the cache stores it unchanged, and readers get slices of it. No copy is needed, because the segment's index
//! is used to align blocks with batch boundaries. A batch is copied only if it is longer than two blocks.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Range;
use std::task::Poll;

use pyralog_runtime::buffer::{BufferMut, Slice};
use pyralog_runtime::spawn;

use super::Tier;
use super::cache::{Block, BlockKey};
use super::name::ObjectName;
use crate::batch::{HEADER_BYTES, MARK_BYTES};
use crate::index::Index;
use crate::limits::{REMOTE_AHEAD_BLOCKS, REMOTE_BLOCK_BYTES, SMALL_FILE_BYTES_MAX};
use crate::remote::{Operation, RemoteError};
use crate::segment::compressed::{BlockTable, FRONT_BYTES};
use crate::segment::{BLOCK_BYTES, FilePosition};

/// The minimum size of a read that shares a cached block. Smaller reads are copied. A block has up to twice
/// [`REMOTE_BLOCK_BYTES`], so a reader pins at most four times the bytes that it read.
const SHARED_BYTES_MIN: u64 = REMOTE_BLOCK_BYTES as u64 / 2;

// The `MARK_BYTES` bytes before a batch hold a commit mark or the end of another batch, never a whole batch.
const _: () = assert!(MARK_BYTES < HEADER_BYTES);

/// The maximum number of readers tracked per segment to detect sequential access.
const READERS_MAX: usize = 8;

/// Read-ahead starts after this many consecutive reads. Two are not enough, because reading a single record may take
/// two reads: one from the index entry, and one from where that read ended.
const RUN_MIN: u32 = 3;

/// A run of sequential reads, each of which started within or at the end of the previous one.
#[derive(Clone, Copy, Debug)]
struct SequentialRun {
    start: u64,
    end: u64,
    /// The number of reads in the run.
    run: u32,
}

/// A segment in the object store, opened for reading.
#[derive(Debug)]
pub(crate) struct RemoteFile {
    tier: Tier,
    name: ObjectName,
    prefix: String,
    key: String,
    bytes: u64,
    /// The block boundaries, starting with zero. Each block also includes the commit mark before its boundary: see
    /// [`Self::range_of`].
    boundaries: RefCell<Vec<u64>>,
    /// The last read of each recent reader. Readers are not identified, so they are matched by position.
    readers: RefCell<VecDeque<SequentialRun>>,
}

impl RemoteFile {
    /// Creates a reader for an object of `bytes` under its partition's `prefix`. Sends no request to the store.
    pub(crate) fn new(tier: &Tier, prefix: String, name: ObjectName, bytes: u64) -> Self {
        let key = name.segment(&prefix);
        let boundaries = RefCell::new(block_boundaries(bytes, None));
        let (tier, readers) = (tier.clone(), RefCell::default());
        Self { tier, name, prefix, key, bytes, boundaries, readers }
    }

    /// Returns the object's key.
    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// Aligns the block boundaries with the batches that `index` lists, for all later reads.
    pub(crate) fn align_blocks_to_index(&self, index: &Index) {
        *self.boundaries.borrow_mut() = block_boundaries(self.bytes, Some(index));
    }

    /// Reads up to `most` bytes at `position`, or fewer at the end of the object. The first returned slice has at least
    /// `least` bytes. Slices share the cached blocks. Bytes are copied only if the first `least` bytes span blocks, or
    /// if the read is too small to justify pinning a block.
    pub(crate) async fn read(
        &self,
        position: u64,
        least: usize,
        most: usize,
    ) -> Result<Vec<Slice>, RemoteError> {
        let least_end = self.bytes.min(position.saturating_add(least as u64));
        let end = self.bytes.min(position.saturating_add(most as u64)).max(least_end);
        if position >= end {
            return Ok(vec![Slice::empty()]);
        }
        let first = self.number_at(position);
        let behind = self.boundaries.borrow().partition_point(|cut| *cut < end);
        // Download the remaining blocks concurrently with the first.
        self.fetch_ahead(first + 1..behind).await;
        if self.track_sequential_read(position, end) {
            let held = self.tier.shared.cache.borrow().most() / REMOTE_BLOCK_BYTES as u64;
            let ahead = usize::try_from(REMOTE_AHEAD_BLOCKS.min(held / 4)).unwrap_or_default();
            self.fetch_ahead(behind..behind + ahead).await;
        }
        if end - position < SHARED_BYTES_MIN {
            return self.copied(position..end).await;
        }
        if self.range_of(first).end < least_end {
            return self.copied(position..least_end).await;
        }
        let (mut pieces, mut at) = (Vec::with_capacity(behind - first), position);
        for number in first..behind {
            let (range, block) = self.block(number).await?;
            let to = end.min(range.end);
            pieces.push(Slice::of_shared(block, within(at, &range)..within(to, &range)));
            at = to;
        }
        Ok(pieces)
    }

    /// Reads `len` bytes at `position` as one slice.
    pub(crate) async fn read_whole(&self, position: u64, len: usize) -> Result<Slice, RemoteError> {
        Ok(self.read(position, len, len).await?.swap_remove(0))
    }

    /// Returns the block table if the object is compressed. The size of such an object is a multiple of the disk block.
    pub(crate) async fn block_table(&self) -> Result<Option<BlockTable>, RemoteError> {
        if !self.bytes.is_multiple_of(BLOCK_BYTES as u64) {
            return Ok(None);
        }
        let front = self.read_whole(0, FRONT_BYTES).await?;
        BlockTable::load(&front, self.bytes, async |position, len| {
            self.read_whole(position, len).await
        })
        .await
    }

    /// Copies a byte range of the object into one separate buffer.
    async fn copied(&self, bytes: Range<u64>) -> Result<Vec<Slice>, RemoteError> {
        // Use the buffer pool, as file reads do. The page faults of newly allocated memory cost four times as much as
        // the copy.
        let mut copy = BufferMut::with_capacity(within(bytes.end, &bytes));
        let mut at = bytes.start;
        while at < bytes.end {
            let (range, block) = self.block(self.number_at(at)).await?;
            let to = bytes.end.min(range.end);
            copy.extend_from_slice(&block[within(at, &range)..within(to, &range)]);
            at = to;
        }
        Ok(vec![copy.freeze().into()])
    }

    /// Returns the number of the block in which a read at `position` starts.
    fn number_at(&self, position: u64) -> usize {
        let cuts = self.boundaries.borrow();
        cuts.partition_point(|cut| cut.saturating_sub(MARK_BYTES as u64) <= position) - 1
    }

    /// Returns the byte range of a block. It starts at the commit mark that may precede the block's first batch, and
    /// ends at the first batch of the next block. Adjacent blocks therefore overlap by one mark. A reader that has
    /// finished a block's last batch continues at that mark, and because of the overlap it needs only the next block.
    fn range_of(&self, number: usize) -> Range<u64> {
        let cuts = self.boundaries.borrow();
        let start = cuts[number].saturating_sub(MARK_BYTES as u64);
        start..cuts.get(number + 1).copied().unwrap_or(self.bytes)
    }

    /// Tracks a read, and returns whether it continues a sequential run. A sequential reader resumes after the last
    /// complete batch of its previous read, which may be before the end of that read.
    fn track_sequential_read(&self, start: u64, end: u64) -> bool {
        let mut readers = self.readers.borrow_mut();
        let before = readers.iter().position(|before| before.start < start && start <= before.end);
        let run = before.and_then(|before| readers.remove(before)).map_or(0, |before| before.run);
        if readers.len() >= READERS_MAX {
            readers.pop_front();
        }
        readers.push_back(SequentialRun { start, end, run: run + 1 });
        run + 1 >= RUN_MIN
    }

    /// Starts background downloads of the blocks that are neither cached nor in flight. The requests are issued before
    /// this call resolves. If they were issued later, the store would sit idle while the reader occupies the
    /// core, which can take a millisecond.
    async fn fetch_ahead(&self, blocks: Range<usize>) {
        let count = self.boundaries.borrow().len();
        for number in blocks.start..blocks.end.min(count) {
            let (tier, key) = (self.tier.clone(), self.block_key(number));
            let shared = &self.tier.shared;
            if shared.cache.borrow().has(&key) || shared.downloading.borrow().contains_key(&key) {
                continue;
            }
            let name = self.key.clone();
            // Errors are ignored here. The read that needs the block downloads it again, and reports any error.
            let mut fetching = Box::pin(async move { drop(tier.block(key, &name).await) });
            let begun = poll_fn(|context| Poll::Ready(fetching.as_mut().poll(context))).await;
            if begun.is_pending() {
                spawn(fetching).detach();
            }
        }
    }

    fn block_key(&self, number: usize) -> BlockKey {
        let Range { start, end } = self.range_of(number);
        BlockKey { generation: self.name.generation, start, end }
    }

    /// Returns a block and its byte range.
    async fn block(&self, number: usize) -> Result<(Range<u64>, Block), RemoteError> {
        let key = self.block_key(number);
        Ok((key.start..key.end, self.tier.block(key, &self.key).await?))
    }

    /// Evicts the object's blocks from the cache, so that the next read goes to the object store.
    pub(crate) fn forget(&self) {
        self.tier.shared.cache.borrow_mut().forget(self.name.generation);
    }

    /// Counts a read of this object that returned corrupt data.
    pub(crate) fn note_corruption(&self) {
        self.tier.count(|stats| stats.corrupt_reads += 1);
    }

    /// Downloads the segment's index. Returns `None` if it is missing, unreadable or corrupt.
    pub(crate) async fn index(&self) -> Option<Index> {
        let key = self.name.index(&self.prefix);
        let tier = &self.tier;
        let asked = tier.timed_request(Operation::Length, &key, tier.store().length(&key)).await;
        let len = asked.ok().flatten().filter(|len| *len <= SMALL_FILE_BYTES_MAX as u64)?;
        let bytes = tier.get(&key, 0..len, Vec::new()).await.ok()?;
        let index = Index::decode(&bytes, self.name.generation, self.name.base);
        if let Err(error) = &index {
            tracing::warn!(key, %error, "ignoring an invalid index in the object store");
            self.note_corruption();
        }
        index.ok()
    }
}

/// Converts a position in the object to an index into the in-memory bytes of `range`.
fn within(place: u64, range: &Range<u64>) -> usize {
    usize::try_from(place - range.start).expect("a position within a block or a read fits in usize")
}

/// Returns the block boundaries for an object of `bytes`, aligned with the batches in `index` if there is an index. A
/// block normally ends at a batch boundary, and is 50% to 100% of [`REMOTE_BLOCK_BYTES`] long. If no batch starts in
/// that range, the block may grow to 200%. If no batch starts there either, the block may end inside a batch.
fn block_boundaries(bytes: u64, index: Option<&Index>) -> Vec<u64> {
    let unit = REMOTE_BLOCK_BYTES as u64;
    let (mut cuts, mut last) = (vec![0], 0);
    while bytes - last > unit {
        let at = index.and_then(|index| batch_near(index, last, bytes)).unwrap_or(last + unit);
        if at >= bytes {
            break;
        }
        cuts.push(at);
        last = at;
    }
    cuts
}

/// Returns the preferred end of a block that starts at `last`, in an object of `bytes`.
fn batch_near(index: &Index, last: u64, bytes: u64) -> Option<u64> {
    let unit = REMOTE_BLOCK_BYTES as u64;
    let before = index.entry_before(FilePosition::new(last + unit + 1));
    let before = before.map(|entry| entry.position.get()).filter(|before| *before > last);
    if before.is_some_and(|before| before - last >= unit / 2) {
        return before;
    }
    let after = index.entry_after(FilePosition::new(last + unit));
    let after = after.map_or(bytes, |entry| entry.position.get());
    if after <= last + 2 * unit { Some(after) } else { before }
}

#[cfg(test)]
mod tests;
