//! The segments that are open for reading: the active segment, local closed segments, and segments in the object store.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::file;

use super::damaged;
use crate::ids::Offset;
use crate::index::{Index, IndexScanStart};
use crate::limits::CLOSED_SEGMENTS_OPEN_MAX;
use crate::mark::StampKey;
use crate::partition::{ClosedSegment, FilePlan, ReadError};
use crate::partition_file::{PartitionFiles, PartitionShell};
use crate::recovery::CorruptRange;
use crate::recovery::scan::ScanInput;
use crate::recovery_file::{Window, read_index};
use crate::segment::compressed::BlockTable;
use crate::segment::{FilePosition, index_name, segment_name};
use crate::segment_file::SegmentFile;
use crate::stored::{DecodedBlocks, PlainBytes as _, StoredFile};
use crate::tier::RemoteFile;

/// The maximum number of remembered positions at which readers stopped and will probably continue.
const CURSORS_MAX: usize = 16;

/// A segment that is open for reading.
#[derive(Debug)]
pub(in crate::partition_file) struct OpenSegment {
    pub(super) handle: Handle,
    /// The segment's index. It is empty for the active segment, whose index the state machine holds.
    index: Index,
}

#[derive(Debug)]
pub(super) enum Handle {
    /// A file that was opened for readers.
    Own(Box<StoredFile>),
    /// The file that the writer opened.
    Writers(Rc<SegmentFile>),
    /// A segment in the object store, and its block table if it is compressed.
    Remote(Box<RemoteFile>, Option<BlockTable>),
}

impl OpenSegment {
    /// Creates an open segment. If the segment is in the object store, later reads align their block boundaries to
    /// `index`.
    fn new(handle: Handle, index: Index) -> Self {
        match &handle {
            Handle::Remote(remote, None) => remote.align_blocks_to_index(&index),
            Handle::Own(stored) => stored.file.permit_descriptor_release(),
            Handle::Remote(..) | Handle::Writers(_) => {}
        }
        Self { handle, index }
    }

    pub(in crate::partition_file) const fn index(&self) -> &Index {
        &self.index
    }
}

impl Handle {
    /// Reads up to `most` bytes at `position`, as contiguous pieces. The first piece has at least `least` bytes, unless
    /// the file ends earlier.
    pub(super) async fn read(
        &self,
        position: FilePosition,
        (least, most): (usize, usize),
        decoded: &DecodedBlocks,
    ) -> Result<Vec<Slice>, ReadError> {
        let (start, len) = (position.get(), least.max(most));
        Ok(match self {
            Self::Own(stored) => vec![stored.read_plain(start, len, decoded).await?],
            Self::Writers(segment) => vec![segment.read(position, len).await?],
            Self::Remote(remote, None) => remote.read(start, least, most).await?,
            Self::Remote(remote, table) => {
                let stored = async |position, len| remote.read_whole(position, len).await;
                vec![Box::pin(decoded.read(table.as_ref(), (start, len), stored)).await?]
            }
        })
    }

    /// Returns the object key, if the segment is in the object store.
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Self::Remote(remote, _) => Some(remote.key()),
            Self::Own(_) | Self::Writers(_) => None,
        }
    }

    /// Returns whether a read that produced invalid data should be retried. A segment in the object store is retried
    /// once, after its cached blocks are dropped.
    pub(super) fn should_retry_read(&self, is_again: &mut bool) -> bool {
        match self {
            Self::Remote(remote, _) if !std::mem::replace(is_again, true) => {
                remote.note_corruption();
                remote.forget();
                true
            }
            _ => false,
        }
    }
}

/// The state that a partition's readers share: the open segments, most recently used last, and the positions at which
/// reads ended.
#[derive(Debug, Default)]
pub(in crate::partition_file) struct Readers {
    open: RefCell<VecDeque<(Offset, Rc<OpenSegment>)>>,
    /// The base offsets of the closed segments that are being read now.
    reading: RefCell<Vec<Offset>>,
    cursors: RefCell<Vec<Cursor>>,
}

/// The position at which a read ended.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    segment: Offset,
    start: IndexScanStart,
}

/// A guard that prevents a segment's file from being recycled while a reader uses it.
pub(in crate::partition_file) struct SegmentReadGuard<'a> {
    readers: &'a Readers,
    segment: Offset,
}

impl Drop for SegmentReadGuard<'_> {
    fn drop(&mut self) {
        let mut reading = self.readers.reading.borrow_mut();
        if let Some(at) = reading.iter().position(|segment| *segment == self.segment) {
            reading.swap_remove(at);
        }
    }
}

impl Readers {
    fn find(&self, base: Offset) -> Option<Rc<OpenSegment>> {
        let mut open = self.open.borrow_mut();
        let at = open.iter().position(|(found, _)| *found == base)?;
        let entry = open.remove(at)?;
        let segment = Rc::clone(&entry.1);
        open.push_back(entry);
        Some(segment)
    }

    /// Marks a segment as being read until the returned guard is dropped.
    pub(in crate::partition_file) fn reading(&self, segment: Offset) -> SegmentReadGuard<'_> {
        self.reading.borrow_mut().push(segment);
        SegmentReadGuard { readers: self, segment }
    }

    /// Returns whether a reader is using the segment.
    pub(in crate::partition_file) fn is_reading(&self, segment: Offset) -> bool {
        self.reading.borrow().contains(&segment)
    }

    /// Closes a segment that was deleted or replaced. Returns whether it was open.
    pub(in crate::partition_file) fn forget(&self, base: Offset) -> bool {
        let mut open = self.open.borrow_mut();
        let before = open.len();
        open.retain(|(found, _)| *found != base);
        self.cursors.borrow_mut().retain(|cursor| cursor.segment != base);
        open.len() < before
    }

    /// Keeps the previously active segment open for readers after a roll.
    pub(in crate::partition_file) fn take_over(
        &self,
        base: Offset,
        file: Rc<SegmentFile>,
        index: Index,
    ) -> Rc<OpenSegment> {
        let segment = Rc::new(OpenSegment::new(Handle::Writers(file), index));
        self.keep(base, Rc::clone(&segment));
        segment
    }

    /// Keeps a segment open. At the limit, the least recently used segment is closed.
    fn keep(&self, base: Offset, segment: Rc<OpenSegment>) {
        let mut open = self.open.borrow_mut();
        open.retain(|(found, _)| *found != base);
        if open.len() >= CLOSED_SEGMENTS_OPEN_MAX {
            open.pop_front();
        }
        open.push_back((base, segment));
    }

    /// Returns the position of the batch at the plan's offset, if an earlier read ended there.
    pub(super) fn cursor(&self, plan: &FilePlan) -> Option<IndexScanStart> {
        let cursors = self.cursors.borrow();
        let is_there =
            |cursor: &&Cursor| cursor.segment == plan.segment && cursor.start.offset == plan.from;
        cursors.iter().find(is_there).map(|cursor| cursor.start)
    }

    /// Records the position at which a read ended.
    pub(super) fn remember(&self, segment: Offset, start: IndexScanStart) {
        let mut cursors = self.cursors.borrow_mut();
        if cursors.len() >= CURSORS_MAX {
            cursors.remove(0);
        }
        cursors.push(Cursor { segment, start });
    }
}

impl PartitionShell {
    /// Opens the plan's segment for reading.
    pub(super) async fn open(
        &self,
        files: &PartitionFiles,
        plan: &FilePlan,
    ) -> Result<Rc<OpenSegment>, ReadError> {
        if let Some(closed) = &plan.closed {
            return self.open_closed(files, closed).await;
        }
        let handle = Handle::Writers(Rc::clone(&files.head.borrow()));
        Ok(Rc::new(OpenSegment::new(handle, Index::new(plan.segment))))
    }

    /// Returns a closed segment, opening it for reading if necessary.
    async fn open_closed(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
    ) -> Result<Rc<OpenSegment>, ReadError> {
        if let Some(segment) = files.readers.find(closed.base) {
            return Ok(segment);
        }
        let handle = if let Some(remote) = self.remote_of(files, closed)? {
            let table = Box::pin(remote.block_table()).await?;
            Handle::Remote(Box::new(remote), table)
        } else {
            match self.open_segment_file(files, closed).await? {
                Some(file) => Handle::Own(Box::new(file)),
                None => return Err(damaged(closed.base..closed.end)), // The segment was replaced, so the caller locates the offset again.
            }
        };
        let index = self.index_of(files, &handle, closed).await?;
        let segment = Rc::new(OpenSegment::new(handle, index));
        if self.has_closed_segment(closed) {
            files.readers.keep(closed.base, Rc::clone(&segment));
        }
        Ok(segment)
    }

    /// Opens the file of a closed segment. Returns `None` if compaction has replaced the segment in the meantime.
    ///
    /// # Errors
    /// Returns [`ReadError::Corrupt`] if the file is an older copy or belongs to another segment. The state machine
    /// does not record this as corruption, so reads succeed as soon as the correct file is restored.
    pub(in crate::partition_file) async fn open_segment_file(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
    ) -> Result<Option<StoredFile>, ReadError> {
        let path = files.dir.join(segment_name(closed.base));
        let file = StoredFile::open(&path).await?;
        // A corrupt header is inconclusive.
        if file.header.is_none_or(|header| header.generation == closed.generation) {
            return Ok(Some(file));
        }
        // Compaction renames the new file before it updates the state machine, so wait until any swap in progress has
        // finished.
        drop(files.removing.take().await);
        if !self.has_closed_segment(closed) {
            return Ok(None);
        }
        tracing::error!(path = %path.display(), "this segment file is an older copy or belongs to another segment: restore the correct file");
        Err(damaged(closed.base..closed.end))
    }

    /// Loads the index of a closed segment from its local file or from the object store, or else rebuilds it from the
    /// segment.
    async fn index_of(
        &self,
        files: &PartitionFiles,
        handle: &Handle,
        closed: &ClosedSegment,
    ) -> Result<Index, ReadError> {
        let closed = &match handle {
            Handle::Remote(_, Some(table)) => {
                ClosedSegment { end_position: FilePosition::new(table.plain_len()), ..*closed }
            }
            _ => *closed,
        };
        let fits = |index: &Index| index.end_offset() <= closed.end && covers(index, closed);
        let local = read_index(&files.dir, closed.generation, closed.base).await;
        if let Some(index) = local.filter(fits) {
            return Ok(index);
        }
        let stored = match handle {
            Handle::Remote(remote, _) => remote.index().await.filter(fits),
            Handle::Own(_) | Handle::Writers(_) => None,
        };
        let index = match stored {
            Some(index) => index,
            None => self.make_index(handle, closed).await?,
        };
        let path = files.dir.join(index_name(closed.base));
        if let Err(error) = file::write_small_atomic(path, index.encode(closed.generation)).await {
            tracing::warn!(%error, "cannot write the segment index; it will be rebuilt when needed");
        }
        Ok(index)
    }

    /// Rebuilds the index of a closed segment by scanning the segment, and records any corruption that the scan finds.
    async fn make_index(
        &self,
        handle: &Handle,
        closed: &ClosedSegment,
    ) -> Result<Index, ReadError> {
        let (mut index, mut damages) = self.scan_handle(handle, closed).await?;
        if let (Handle::Remote(remote, _), false) = (handle, damages.is_empty()) {
            remote.note_corruption();
            remote.forget();
            (index, damages) = self.scan_handle(handle, closed).await?;
        }
        for damage in damages.into_iter().filter(|_| self.has_closed_segment(closed)) {
            self.machine.borrow_mut().record_corruption(damage);
        }
        Ok(index)
    }

    /// Scans a whole closed segment, from the disk or the object store.
    async fn scan_handle(
        &self,
        handle: &Handle,
        closed: &ClosedSegment,
    ) -> Result<(Index, Vec<CorruptRange>), ReadError> {
        let mut window = Window::default();
        let fetch = async |position: FilePosition, len: usize| {
            if let Handle::Own(file) = handle {
                return Ok(window.fetch(&**file, position, len).await?);
            }
            let pieces = handle.read(position, (len, len), &self.ahead.decoded).await?;
            Ok(pieces.into_iter().next().unwrap_or_else(Slice::empty))
        };
        self.scan_closed(closed, None, fetch).await
    }

    /// Returns the key that stamps the commit marks of a closed segment.
    pub(super) const fn key(&self, closed: &ClosedSegment) -> StampKey {
        StampKey::new(closed.generation, self.log, self.partition)
    }

    /// Returns the input for a scan of a closed segment.
    pub(in crate::partition_file) fn scan_input_for(&self, closed: &ClosedSegment) -> ScanInput {
        ScanInput {
            segment: closed.base,
            key: self.key(closed),
            file_len: closed.end_position.get(),
            last: false,
            durable_offset: closed.end,
            start: FilePosition::STREAM_START,
            start_offset: closed.base,
            incarnation: crate::mark::Incarnation::default(),
            opening: None,
        }
    }
}

/// Returns whether an index reaches the end of its segment. Corrupt batches at the end of a segment are never indexed.
fn covers(index: &Index, closed: &ClosedSegment) -> bool {
    let missing = closed.end_position.since(index.end_position());
    missing <= crate::limits::INDEX_INTERVAL_BYTES || index.end_offset() == closed.end
}
