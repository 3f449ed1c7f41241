//! Manages segment files: creation, preparation, recycling, preallocation, and initialising blocks ahead of the writer.
//!
//! A segment file starts out under the name [`NEXT_NAME`], which recovery never scans. It is either new or taken from
//! the recycle directory. A header with a new generation is written and synced. The file gets its base offset and its
//! segment name only afterwards, when the partition rolls to it. Old content in a recycled file can therefore never
//! pass as data of the new segment.

mod deferred;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::ops::Range;
use std::path::{Path, PathBuf};

use pyralog_runtime::buffer::{Buffer, BufferMut};
use pyralog_runtime::channel::{Event, FairLock};
use pyralog_runtime::file::{self, DirectFile, Entry, REOPEN, Sync};
use pyralog_runtime::{IoError, IoErrorKind, rng, time};

use crate::ids::{Offset, Timestamp};
use crate::limits::{
    INITIALISE_BYTES_MAX, INITIALISE_BYTES_MIN, PREALLOCATE_STEP_MAX, PREALLOCATE_STEP_MIN,
    READ_BYTES_MAX, RECYCLED_BYTES_MAX, RECYCLED_FILES_MAX, RECYCLED_SHARE_OF_FREE,
};
use crate::reserve::RESERVE_NAME;
use crate::segment::{BLOCK_BYTES, FilePosition, SegmentHeader, segment_name};
use deferred::Deferred;

/// The name of a prepared file that is not yet a segment.
pub(crate) const NEXT_NAME: &str = "next.tmp";

/// Blocks are initialised ahead of the writer only once the segment has this many bytes, so that a partition with few
/// records never pays that cost.
const INITIALISE_AFTER: u64 = 64 << 10;

/// Blocks are preallocated only once the file has this many bytes. A shorter file has only its written blocks, so that
/// ten thousand small partitions use little disk space.
const RESERVE_AFTER: u64 = 32 << 10;

/// The size in bytes of the gap between the writer and the blocks that are initialised next. The gap keeps the writer
/// from immediately having to wait for the background task.
const INITIALISE_GAP: u64 = 64 << 10;

/// An open segment file, which belongs to one core.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    file: DirectFile,
    header: SegmentHeader,
    /// The number of preallocated bytes.
    allocated: Cell<u64>,
    /// The position below which all blocks have been written before, so that writing them changes no metadata.
    initialised: Cell<u64>,
    /// The byte range that is being initialised. No write group may be written there until that is done.
    initialising: Cell<Option<(u64, u64)>>,
    initialised_event: Event,
    deferred: RefCell<Option<Deferred>>,
    /// Held during each write of records, because a flush and the next write group share a block.
    writing: FairLock,
}

impl SegmentFile {
    /// Wraps the file of a segment whose stream ends at `end`. The file may close its descriptors while it is idle.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub(crate) fn new(file: DirectFile, header: SegmentHeader, end: u64) -> Result<Self, IoError> {
        file.permit_descriptor_release();
        let allocated = Cell::new(file.len()?);
        Ok(Self {
            file,
            header,
            allocated,
            initialised: Cell::new(end),
            initialising: Cell::new(None),
            initialised_event: Event::new(),
            deferred: RefCell::default(),
            writing: FairLock::default(),
        })
    }

    pub(crate) const fn file(&self) -> &DirectFile {
        &self.file
    }

    pub(crate) const fn header(&self) -> &SegmentHeader {
        &self.header
    }

    /// Writes whole blocks at `position`. They are preallocated first, unless the file is still short.
    async fn write_blocks(
        &self,
        position: FilePosition,
        buffer: &Buffer,
        sync: Sync,
    ) -> Result<(), IoError> {
        let (start, end) = (position.get(), position.get() + buffer.len() as u64);
        if start > RESERVE_AFTER {
            self.reserve(end).await?;
        }
        while self.initialising.get().is_some_and(|(from, to)| start < to && from < end) {
            self.initialised_event.listen().await;
        }
        self.file.write(start, buffer, sync).await?;
        self.initialised.set(self.initialised.get().max(end));
        self.allocated.set(self.allocated.get().max(end));
        Ok(())
    }

    /// Preallocates the blocks below `end`, plus one more step.
    async fn reserve(&self, end: u64) -> Result<(), IoError> {
        let allocated = self.allocated.get();
        if end <= allocated {
            return Ok(());
        }
        let target = self.reservation(end);
        let reserved = match self.file.preallocate(target).await {
            Err(error) if is_full(&error) && target > end => {
                self.file.preallocate(end).await.map(|()| end)
            }
            other => other.map(|()| target),
        };
        match reserved {
            Ok(reserved) => self.allocated.set(reserved.max(self.allocated.get())),
            Err(error) if is_full(&error) => return Err(error),
            // This file system does not support preallocation, so writes allocate the blocks.
            Err(_) => self.allocated.set(end),
        }
        Ok(())
    }

    /// Returns the file length to preallocate so that it includes `end`.
    fn reservation(&self, end: u64) -> u64 {
        let step = end.clamp(PREALLOCATE_STEP_MIN, PREALLOCATE_STEP_MAX);
        let whole = self.header.segment_bytes.next_multiple_of(BLOCK_BYTES as u64);
        (end + step).next_multiple_of(PREALLOCATE_STEP_MIN).min(whole).max(end)
    }

    /// Returns whether more blocks should be preallocated now, so that a writer at `position` does not have to wait for
    /// them.
    pub(crate) fn wants_reserve(&self, position: FilePosition) -> bool {
        let allocated = self.allocated.get();
        let step = allocated.clamp(PREALLOCATE_STEP_MIN, PREALLOCATE_STEP_MAX);
        let is_near_end = position.get() > RESERVE_AFTER && position.get() + step / 2 > allocated;
        allocated < self.header.segment_bytes && is_near_end
    }

    /// Preallocates the next step ahead of the writer. A failure is logged only at debug level, because the writer will
    /// encounter and report it too.
    pub(crate) async fn reserve_ahead(&self) {
        let end = self.allocated.get() + BLOCK_BYTES as u64;
        if let Err(error) = self.reserve(end.min(self.header.segment_bytes)).await {
            tracing::debug!(%error, "cannot preallocate blocks ahead of the writer");
        }
    }

    /// Returns the blocks to initialise now, if initialising would benefit a writer of small write groups at
    /// `position`. `position` must be after all writes in flight. If blocks are returned, the caller must call
    /// [`Self::initialise`], because no write group can be written to those blocks until that call completes.
    pub(crate) fn begin_initialise(&self, position: FilePosition) -> Option<Range<u64>> {
        let used = position.since(FilePosition::STREAM_START);
        if self.initialising.get().is_some() || used < INITIALISE_AFTER {
            return None;
        }
        let window = used.clamp(INITIALISE_BYTES_MIN, INITIALISE_BYTES_MAX);
        let window = window.next_multiple_of(BLOCK_BYTES as u64);
        let start = self.initialised.get().max(position.block_end().get() + INITIALISE_GAP);
        let end = (position.block_end().get() + window).min(self.allocated.get());
        let end = end - end % BLOCK_BYTES as u64;
        let due = start.saturating_sub(position.get()) < window / 2 && start < end;
        if !due {
            return None;
        }
        self.initialising.set(Some((start, end)));
        Some(start..end)
    }

    /// Writes zeros over the blocks that [`Self::begin_initialise`] returned.
    ///
    /// # Errors
    /// Fails if a write fails. The file is then as unreliable as after a failed write group, because each of these
    /// writes also syncs the file.
    pub(crate) async fn initialise(&self, blocks: Range<u64>) -> Result<(), IoError> {
        let piece = usize::try_from(blocks.end - blocks.start).unwrap_or(READ_BYTES_MAX);
        let piece = piece.min(READ_BYTES_MAX);
        let zeros = zeros(piece);
        let (mut at, mut result) = (blocks.start, Ok(()));
        while at + piece as u64 <= blocks.end {
            result = self.file.write(at, &zeros, Sync::Data).await;
            if result.is_err() {
                break;
            }
            at += piece as u64;
            self.initialised.set(self.initialised.get().max(at));
            self.initialising.set(Some((at, blocks.end)));
            self.initialised_event.notify_all();
            pyralog_runtime::yield_if_needed().await;
        }
        self.initialising.set(None);
        self.initialised_event.notify_all();
        result
    }
}

/// Returns whether the file's content is known despite the error: either the disk was full, or the file could not be
/// reopened and nothing was written.
pub(crate) fn is_full(error: &IoError) -> bool {
    error.is_full() || error.operation() == REOPEN
}

/// Prepares a file in `dir` for a future segment. It reuses a recycled file if there is one that is not too long.
///
/// # Errors
/// Fails if the file cannot be created. No prepared file exists in that case.
pub(crate) async fn prepare(
    dir: &Path,
    recycle: &Path,
    header: &SegmentHeader,
) -> Result<SegmentFile, IoError> {
    assert_eq!(header.base_offset, None, "a prepared file has no base offset yet");
    make(dir, recycle, header, PREALLOCATE_STEP_MIN.min(header.segment_bytes)).await
}

/// Creates the first segment of a log. No space is preallocated, because the segment may stay empty for a long time.
/// Its name is durable once `dir` is synced.
///
/// # Errors
/// Fails if the file cannot be created.
pub(crate) async fn begin(
    dir: &Path,
    recycle: &Path,
    header: &SegmentHeader,
) -> Result<SegmentFile, IoError> {
    let made = make(dir, recycle, header, 0).await?;
    rename_to_segment_name(dir, made).await
}

async fn make(
    dir: &Path,
    recycle: &Path,
    header: &SegmentHeader,
    reserved: u64,
) -> Result<SegmentFile, IoError> {
    let path = dir.join(NEXT_NAME);
    remove_if_exists(&path).await?;
    let recycled = take_recycled(recycle, &path, header.segment_bytes).await;
    let file = if recycled {
        DirectFile::open(&path).await?
    } else {
        DirectFile::create_new(&path, reserved).await?
    };
    file.write(0, &header_block(header), Sync::Data).await?;
    let initialised = if recycled { file.len()? } else { FilePosition::STREAM_START.get() };
    SegmentFile::new(file, *header, initialised)
}

/// Gives the prepared file its base offset and its segment name. Resolves when both are durable.
///
/// # Errors
/// Fails if the file system fails. The prepared file must then be discarded.
pub(crate) async fn activate_prepared_segment(
    dir: &Path,
    mut prepared: SegmentFile,
    base: Offset,
) -> Result<SegmentFile, IoError> {
    prepared.header.base_offset = Some(base);
    // The file may have been prepared long ago, so reset its creation time to count the segment's age from now.
    prepared.header.created = Timestamp::new(time::unix_us());
    prepared.file.write(0, &header_block(&prepared.header), Sync::Data).await?;
    let named = rename_to_segment_name(dir, prepared).await?;
    file::sync_dir(dir).await?;
    Ok(named)
}

/// Renames a prepared file to the segment name for the base offset in its header.
async fn rename_to_segment_name(dir: &Path, prepared: SegmentFile) -> Result<SegmentFile, IoError> {
    let base =
        prepared.header.base_offset.expect("a file that becomes a segment has a base offset");
    let path = dir.join(segment_name(base));
    file::rename(dir.join(NEXT_NAME), &path).await?;
    prepared.file.renamed(path);
    Ok(prepared)
}

/// Returns a buffer of zeros for direct I/O.
pub(crate) fn zeros(len: usize) -> Buffer {
    let mut zeros = BufferMut::with_capacity(len);
    zeros.extend_with(len, 0);
    zeros.freeze()
}

/// Writes bytes at the start of a disk block, and fills their last block with zeros.
pub(crate) async fn write_padded(
    file: &DirectFile,
    position: u64,
    bytes: &[u8],
) -> Result<(), IoError> {
    if bytes.is_empty() {
        return Ok(());
    }
    let mut buffer = BufferMut::with_capacity(bytes.len());
    buffer.extend_from_slice(bytes);
    buffer.pad_to(BLOCK_BYTES);
    file.write(position, &buffer.freeze(), Sync::No).await
}

/// Encodes the header into a buffer for direct I/O.
pub(crate) fn header_block(header: &SegmentHeader) -> Buffer {
    let mut block = BufferMut::with_capacity(BLOCK_BYTES);
    block.extend_from_slice(&header.encode());
    block.freeze()
}

/// Renames the longest recycled file of at most `len` bytes to `path`, and returns whether there was one. Other
/// partitions may take a file first.
async fn take_recycled(recycle: &Path, path: &Path, len: u64) -> bool {
    let mut entries = recycled(recycle).await;
    entries.retain(|entry| entry.len <= len);
    entries.sort_by_key(|entry| Reverse(entry.len));
    for entry in &entries {
        if file::rename(recycle.join(&entry.name), path).await.is_ok() {
            return true;
        }
    }
    false
}

/// Lists the recycled files, excluding the disk space reserve.
async fn recycled(recycle: &Path) -> Vec<Entry> {
    // A directory that cannot be listed counts as empty.
    let mut entries = file::list_dir(recycle).await.unwrap_or_default();
    entries.retain(|entry| !entry.is_dir && entry.name != RESERVE_NAME);
    entries
}

/// Moves a segment file to the recycle directory, or deletes it if that directory is full.
///
/// # Errors
/// Fails if the file can be neither moved nor deleted.
pub(crate) async fn discard(path: &Path, recycle: &Path) -> Result<(), IoError> {
    let to: PathBuf = recycle.join(format!("{:016x}.seg", rng::entropy_u64()));
    if file::rename(path, &to).await.is_err() {
        return remove_if_exists(path).await;
    }
    trim(recycle).await;
    Ok(())
}

/// Deletes the recycled files that exceed [`RECYCLED_FILES_MAX`] or [`RECYCLED_BYTES_MAX`]. The size limit is lower if
/// the disk has little free space, because other programs need space too.
pub(crate) async fn trim(recycle: &Path) {
    // If the free space is unknown, assume that there is none to spare.
    let free = file::free_space(recycle).await.unwrap_or(0);
    let bytes_max = RECYCLED_BYTES_MAX.min(free / RECYCLED_SHARE_OF_FREE);
    let (mut files, mut bytes) = (0, 0);
    for entry in recycled(recycle).await {
        if entry.len > 0 && files < RECYCLED_FILES_MAX && bytes + entry.len <= bytes_max {
            (files, bytes) = (files + 1, bytes + entry.len);
        } else {
            // A failure is ignored: either another partition has taken the file, or the next call retries.
            remove_if_exists(&recycle.join(&entry.name)).await.ok();
        }
    }
}

/// Returns whether the error means that the disk is full, so that deleting other files may help.
pub(crate) fn lacks_space(error: &IoError) -> bool {
    error.kind() == IoErrorKind::NoSpace
}

/// Deletes the recycled files to free their space, but keeps the reserve. Returns whether any file was deleted.
pub(crate) async fn delete_recycled_files(recycle: &Path) -> bool {
    let mut has_given = false;
    for entry in recycled(recycle).await {
        has_given |= file::remove_file(recycle.join(&entry.name)).await.is_ok();
    }
    has_given
}

/// Deletes a file if it exists.
///
/// # Errors
/// Fails if the file exists and cannot be deleted.
pub(crate) async fn remove_if_exists(path: &Path) -> Result<(), IoError> {
    match file::remove_file(path).await {
        Err(error) if error.kind() != IoErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
