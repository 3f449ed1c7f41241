//! Reads records from memory without copying, or otherwise from the segments.
//!
//! A read has these steps, in the order in which they appear in this file:
//!
//! 1. The state machine locates the records. If they are in memory, the read is complete.
//! 2. The segment's bytes are loaded from the disk or the object store. Loading continues until the batch headers show
//!    that the requested records are included.
//! 3. If the reader is sequential, its next read starts now, to keep the disk busy ([`read_ahead`]).
//! 4. Checksums are verified, and the reader gets slices of the loaded bytes.

mod open;
mod read_ahead;

use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::file::REOPEN;
use pyralog_runtime::{yield_if_needed, yield_now};

use super::tiering::opening_of;
use super::{Partition, PartitionFiles, PartitionShell};
use crate::ids::{Offset, Timestamp};
use crate::index::{Index, IndexScanStart};
use crate::limits::{FETCH_READ_BYTES_MAX, READ_BYTES_MAX};
use crate::mark::StampKey;
use crate::partition::walk::{ReadTarget, SegmentWalk, WalkContext, WalkOutcome};
use crate::partition::{
    ClosedSegment, FilePlan, PartitionReadResult, PartitionStateMachine, ReadError, ReadLocation,
    ReadView,
};
use crate::recovery::CorruptRange;
use crate::segment::{FilePosition, segment_name};
pub(super) use open::{OpenSegment, Readers};
pub use read_ahead::ReadAhead;
use read_ahead::SequentialFetch;

/// The minimum size of a file read, in bytes. It equals one index interval.
const READ_BYTES_MIN: usize = 64 << 10;

/// The location of records in a segment file, for programs on this host that read the file directly.
#[derive(Clone, Debug)]
pub struct SegmentFileLocation {
    /// The path of the segment file.
    pub path: PathBuf,
    /// The key that stamps the file's commit marks.
    pub key: StampKey,
    /// The position and offset at which to start reading.
    pub start: IndexScanStart,
    /// The offset after the last record that may be read from the file.
    pub end: Offset,
}

/// Bytes loaded from a segment, whose checksums have not been verified yet.
#[derive(Debug)]
struct LoadedBlock {
    plan: FilePlan,
    segment: Rc<OpenSegment>,
    pieces: Vec<Slice>,
    /// The walk, positioned at the start of `pieces`.
    walk: SegmentWalk,
    /// The offset at which the read ends if the checksums are valid. `None` if the headers already show that the
    /// records are corrupt or missing.
    end: Option<Offset>,
}

impl Partition {
    /// Reads batches, starting with the one that contains `from`. Returns at most `bytes_max` bytes, but at least one
    /// whole batch, and never reads beyond the high watermark. The read is empty if `from` is the high watermark.
    /// Records that are corrupt on disk are read from the object store if it has them.
    ///
    /// # Errors
    /// Fails if the offset is out of range, the records are corrupt, or the file cannot be read.
    pub async fn read(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<PartitionReadResult, ReadError> {
        self.read_for(None, from, ReadView::Committed, bytes_max).await
    }

    /// Reads like [`Self::read`], but up to the end of the log. A leader uses this to replicate to its followers.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::read`].
    pub async fn read_appended(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<PartitionReadResult, ReadError> {
        self.read_for(None, from, ReadView::Appended, bytes_max).await
    }

    /// Reads like [`Self::read`], for a reader that may be sequential. Files are read ahead for such a reader if the
    /// core's memory budget allows it ([`ReadAhead`]).
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::read`].
    pub async fn fetch(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<PartitionReadResult, ReadError> {
        let mut reader = SequentialFetch::new(self, from, bytes_max);
        let read = self.read_for(Some(&mut reader), from, ReadView::Committed, bytes_max).await?;
        Ok(reader.finish_fetch(read))
    }

    async fn read_for(
        &self,
        reader: Option<&mut SequentialFetch<'_>>,
        from: Offset,
        view: ReadView,
        bytes_max: usize,
    ) -> Result<PartitionReadResult, ReadError> {
        // A marker erases only earlier records.
        let is_erasing = self.shell.machine.borrow().pending_erasures().last() > Some(&from);
        match self.shell.files.as_ref().filter(|_| is_erasing) {
            Some(files) => Box::pin(self.read_erased(files, from, view, bytes_max)).await,
            None => self.read_stored(reader, from, view, bytes_max).await,
        }
    }

    /// Reads the batches as they are stored, including the records of pending erasures.
    pub(super) async fn read_stored(
        &self,
        mut reader: Option<&mut SequentialFetch<'_>>,
        from: Offset,
        view: ReadView,
        bytes_max: usize,
    ) -> Result<PartitionReadResult, ReadError> {
        let shell = &self.shell;
        let mut is_healed = false;
        loop {
            let located = shell.machine.borrow_mut().locate(from, view, bytes_max);
            let read = match (located, &shell.files) {
                (Ok(ReadLocation::InFile(plan)), Some(files)) => {
                    let (target, reader) = (ReadTarget::Offset(bytes_max), reader.as_deref_mut());
                    let read = shell.read_file(files, &plan, target, reader).await;
                    if read.is_err() && !shell.machine.borrow().has_planned_segment(&plan) {
                        continue; // The segment was deleted or replaced during the read, so locate the offset again.
                    }
                    read
                }
                (Ok(ReadLocation::InFile(_)), None) => Err(ReadError::Closed),
                (Ok(ReadLocation::InMemory(read)), _) => Ok(read),
                (Err(error), _) => Err(error),
            };
            match read {
                Err(error) if !is_healed && shell.try_repair_from_store(from, &error).await => {
                    is_healed = true;
                }
                Err(error) => return Err(error),
                Ok(read) => {
                    shell.machine.borrow_mut().note_read(read.len(), read.is_from_file);
                    return Ok(read);
                }
            }
        }
    }

    /// Returns the location of the record at `from` in its segment file, or `None` if the record does not exist or is
    /// not in a local file, or while an erasure is pending. The file's content up to `end` does not change until the file is
    /// deleted or recycled. Recycling changes the file's stamp key.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub async fn file_of(&self, from: Offset) -> Result<Option<SegmentFileLocation>, ReadError> {
        let (shell, plan) = (&self.shell, self.shell.machine.borrow().plan_of_file(from));
        let (Some(files), Some(plan)) = (&shell.files, plan) else { return Ok(None) };
        let segment = shell.open(files, &plan).await?;
        let deferred = files.head.borrow().first_deferred_offset();
        let end = deferred.map_or(plan.limit, |first| plan.limit.min(first));
        if segment.handle.key().is_some() || end <= from {
            return Ok(None);
        }
        Ok(Some(SegmentFileLocation {
            path: files.dir.join(segment_name(plan.segment)),
            key: shell.walk_context(files, &plan).key,
            start: shell.start_of(files, &segment, &plan, ReadTarget::Offset(0)),
            end,
        }))
    }

    /// Returns the offset of the first visible batch with a record created at or after `time`, or the high watermark if
    /// there is none. Create times are set by producers. The batch may start with older records.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub async fn offset_at_time(&self, time: Timestamp) -> Result<Offset, ReadError> {
        let shell = &*self.shell;
        let low = shell.machine.borrow().watermarks().low;
        if let Some(files) = &shell.files
            && let Some(offset) = shell.time_in_files(files, time, low).await?
        {
            let high = shell.machine.borrow().watermarks().high;
            return Ok(offset.min(high).max(low));
        }
        let machine = shell.machine.borrow();
        let (low, high) = (machine.watermarks().low, machine.watermarks().high);
        Ok(machine.first_in_tail(time).map_or(high, |offset| offset.clamp(low, high)))
    }
}

impl PartitionShell {
    /// Tries to replace the corrupt local segment that contains `from` with its copy in the object store. Returns
    /// whether the records are now read from the object store.
    async fn try_repair_from_store(self: &Rc<Self>, from: Offset, error: &ReadError) -> bool {
        let Some(files) = self.files.as_ref().filter(|_| error.is_local_disk_error()) else {
            return false;
        };
        let holds = |closed: &&ClosedSegment| closed.base <= from && from < closed.end;
        let hurt = self.machine.borrow().closed().iter().find(holds).map(|closed| closed.base);
        hurt.is_some()
            && self.can_repair_from_store(files, hurt)
            && self.repair_from_store(hurt).await
    }

    /// Returns the offset of the first batch in the segment files with a record created at or after `time`.
    async fn time_in_files(
        &self,
        files: &PartitionFiles,
        time: Timestamp,
        from: Offset,
    ) -> Result<Option<Offset>, ReadError> {
        let mut from = from;
        loop {
            let plan = self.machine.borrow().plan_of_time(time, from);
            let Some(plan) = plan else { return Ok(None) };
            match self.read_file(files, &plan, ReadTarget::Time(time), None).await {
                Err(_) if !self.machine.borrow().has_planned_segment(&plan) => {
                    from = from.max(self.machine.borrow().watermarks().low);
                }
                // All matching records of this segment are below the low watermark.
                Ok(read) if read.is_empty() && plan.closed.is_some() => from = plan.limit,
                Ok(read) if read.is_empty() => return Ok(None),
                read => return Ok(Some(read?.first_offset)),
            }
        }
    }

    /// Reads the batches that match `target` from the plan's segment. The read is empty if the target is a timestamp
    /// that no record in the segment matches. If `reader` is sequential, its next block is read ahead.
    pub(super) async fn read_file(
        &self,
        files: &PartitionFiles,
        plan: &FilePlan,
        target: ReadTarget,
        mut reader: Option<&mut SequentialFetch<'_>>,
    ) -> Result<PartitionReadResult, ReadError> {
        let watermarks = self.machine.borrow().watermarks();
        let mut is_again = false;
        loop {
            let ahead = match &mut reader {
                Some(reader) => reader.take_block().await,
                None => None,
            };
            let is_ahead = ahead.is_some();
            let loaded = match ahead {
                Some(loaded) => loaded,
                None => match self.load(files, plan, target).await {
                    Err(error) if drop_stale_handle(files, plan, &error) => continue,
                    loaded => loaded?,
                },
            };
            if let (Some(reader), Some(end)) = (&reader, loaded.end)
                && reader.begin_next(end)
            {
                // The read-ahead is submitted to the kernel only when the core next polls its `io_uring` rings.
                // Yield so that the core polls them now, because the verification that follows occupies the core for a
                // millisecond.
                yield_now().await;
            }
            let (slices, offsets) = match loaded.walk.verifying().walk_pieces(&loaded.pieces) {
                WalkOutcome::Found { slices, offsets, end } => {
                    if self.machine.borrow().has_planned_segment(plan) {
                        let start = IndexScanStart { position: end, offset: offsets.end };
                        files.readers.remember(plan.segment, start);
                    }
                    (slices, offsets)
                }
                WalkOutcome::NotFound if matches!(target, ReadTarget::Time(_)) => {
                    (Vec::new(), plan.limit..plan.limit)
                }
                // The bad block came from read-ahead. Read it again, because the corrupt file may since have been
                // replaced by its copy in the object store.
                _ if is_ahead => continue,
                _ if loaded.segment.handle.should_retry_read(&mut is_again) => continue,
                WalkOutcome::Corrupt(at, end) => return Err(self.damaged(&loaded, at, end)),
                _ => return Err(self.damaged(&loaded, loaded.walk.current_start(), None)),
            };
            let Range { start: first_offset, end: next_offset } = offsets;
            let (is_from_file, is_ahead) = (true, false);
            return Ok(PartitionReadResult {
                slices,
                first_offset,
                next_offset,
                watermarks,
                is_from_file,
                is_ahead,
            });
        }
    }

    /// Loads the bytes that match `target` in the plan's segment, from the disk or the object store.
    async fn load(
        &self,
        files: &PartitionFiles,
        plan: &FilePlan,
        target: ReadTarget,
    ) -> Result<LoadedBlock, ReadError> {
        let _reading = files.readers.reading(plan.segment);
        let segment = self.open(files, plan).await?;
        let (mut plan, mut most) = (plan.clone(), READ_BYTES_MAX);
        if let ReadTarget::Offset(bytes_max) = target {
            // Opening the segment may have rebuilt its index and found corruption.
            plan = self.machine.borrow().limit_plan_to_intact(&plan).map_err(damaged)?;
            most = bytes_max.clamp(READ_BYTES_MIN, FETCH_READ_BYTES_MAX);
        }
        let start = self.start_of(files, &segment, &plan, target);
        let mut walk = SegmentWalk::new(&plan, start, target, self.walk_context(files, &plan));
        let mut least = 0;
        loop {
            let pieces = segment
                .handle
                .read(walk.current_start().position, (least, most), &self.ahead.decoded)
                .await?;
            let before = walk.clone();
            let end = match walk.walk_pieces(&pieces) {
                WalkOutcome::NeedBytes(needed) => {
                    least = needed;
                    yield_if_needed().await;
                    continue;
                }
                WalkOutcome::Found { offsets, .. } => Some(offsets.end),
                WalkOutcome::NotFound | WalkOutcome::Corrupt(..) => None,
            };
            return Ok(LoadedBlock { plan, segment, pieces, walk: before, end });
        }
    }

    /// Returns the position in the segment at which the walk starts.
    fn start_of(
        &self,
        files: &PartitionFiles,
        segment: &OpenSegment,
        plan: &FilePlan,
        target: ReadTarget,
    ) -> IndexScanStart {
        let machine = self.machine.borrow();
        let index = index_of(&machine, segment, plan);
        match target {
            ReadTarget::Offset(_) => {
                files.readers.cursor(plan).unwrap_or_else(|| index.start_of(plan.from))
            }
            ReadTarget::Time(time) => {
                let nothing =
                    IndexScanStart { position: FilePosition::STREAM_START, offset: plan.limit };
                index.entry_of_time(time).map_or(nothing, |entry| entry.start())
            }
        }
    }

    /// Returns the context for a walk through the plan's segment.
    fn walk_context(&self, files: &PartitionFiles, plan: &FilePlan) -> WalkContext {
        let key = match &plan.closed {
            Some(closed) => self.key(closed),
            None => files.head.borrow().header().key(),
        };
        let machine = self.machine.borrow();
        let ours = machine.damages().iter().filter(|damage| damage.segment == plan.segment);
        let holes = ours.filter(|damage| !damage.positions.is_empty()).cloned().collect();
        WalkContext { key, opening: opening_of(files, plan), holes }
    }

    /// Stores and logs the corrupt range that a walk found. The range covers one batch if the walk found where the
    /// corruption ends. Otherwise it extends to the next index entry that is visible to readers.
    fn damaged(
        &self,
        loaded: &LoadedBlock,
        at: IndexScanStart,
        end: Option<IndexScanStart>,
    ) -> ReadError {
        let LoadedBlock { plan, segment, .. } = loaded;
        let mut machine = self.machine.borrow_mut();
        if !machine.has_planned_segment(plan) {
            return damaged(at.offset..at.offset); // The segment no longer exists, so the caller locates the offset again.
        }
        let after = index_of(&machine, segment, plan).entry_after(at.position);
        let after = after.filter(|entry| entry.offset <= plan.limit).map(|entry| entry.start());
        let from = at.offset.max(plan.from);
        // If the end of the corruption is unknown, readers cannot skip it, so a later read encounters it again.
        let (positions, offsets) = match end.or(after).filter(|end| end.offset > from) {
            Some(end) => (at.position..end.position, at.offset..end.offset),
            None => (at.position..at.position, from..plan.limit.max(from)),
        };
        let damage = CorruptRange { segment: plan.segment, positions, offsets: offsets.clone() };
        let object = segment.handle.key();
        tracing::error!(log = %self.log, partition = %self.partition, %damage, object, "found corrupt records");
        machine.record_corruption(damage);
        ReadError::Corrupt { offsets }
    }
}

/// Returns the index of the plan's segment. The state machine holds the index of the active segment.
fn index_of<'a>(
    machine: &'a PartitionStateMachine,
    segment: &'a OpenSegment,
    plan: &FilePlan,
) -> &'a Index {
    if plan.closed.is_some() { segment.index() } else { &machine.head().index }
}

fn damaged(offsets: Range<Offset>) -> ReadError {
    ReadError::Corrupt { offsets }
}

/// Handles the error that a closed segment's file could not be reopened after being idle, because another file now has
/// its name. Drops the segment's cached handle, and returns whether it did. The caller then opens the new file by name,
/// because that file may be a compressed or restored copy of the same segment.
fn drop_stale_handle(files: &PartitionFiles, plan: &FilePlan, error: &ReadError) -> bool {
    let is_lost = matches!(error, ReadError::Io(error) if error.operation() == REOPEN);
    let is_stale = is_lost && plan.closed.is_some();
    if is_stale {
        files.readers.forget(plan.segment);
    }
    is_stale
}
