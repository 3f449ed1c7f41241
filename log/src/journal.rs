//! The journal of a core, which makes the small write groups of many partitions durable with one sync.
//!
//! A journal exists only while such groups overlap in time. It is a file of two halves, which are filled in turn with
//! [frames](frame). Once a group is in the journal, its segment file keeps it in memory as *deferred* bytes, and writes
//! them with its next direct write. When a half is full, all deferred bytes are written, so that the half can be reused.
//!
//! The journal holds copies of file contents. After a crash, [`replay`] completes the segment files before any partition
//! is recovered, so neither the partition's state machine nor recovery knows about the journal.

mod demand;
mod frame;
mod replay;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use futures_util::{StreamExt, stream};
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::{Event, OnceSender, oneshot};
use pyralog_runtime::file::{self, DirectFile, Sync};
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{Class, IoError, Task, rng, spawn_durable, spawn_into, time};

use crate::ids::{LogId, PartitionId};
use crate::limits::{
    JOURNAL_FILES_IN_FLIGHT, JOURNAL_FRAME_BYTES_MAX, JOURNAL_HALF_TIME_MAX, JOURNAL_RETIRE_WAIT,
    JOURNAL_RETRY_AFTER, JOURNAL_SHARE_OF_FREE,
};
use crate::partition::{Completions, OpenError, WriteSample};
use crate::segment_file::{self, SegmentFile};
use demand::Demand;
pub(crate) use frame::Extent;
pub use replay::{Incomplete, replay};

/// The name of the directory that holds the journals of a node.
pub const JOURNAL_DIRECTORY: &str = "journal";

type PartitionKey = (LogId, PartitionId);

/// The result of [`Journal::append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Journaled {
    /// The group is on stable storage, and its segment file has it as deferred bytes.
    Yes,
    /// The journal has not written the group.
    No,
    /// The journal's write failed. A replay may still find the group, so no other group may take its place.
    Maybe,
}

/// A write group that waits for the next frame.
struct Waiting {
    file: Rc<SegmentFile>,
    /// The bytes of the group's first block that precede it.
    carry: Slice,
    extent: Extent,
    done: OnceSender<Journaled>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// There is no file and no task.
    Absent,
    /// The file is being created or removed, and takes no groups.
    Changing,
    Open,
}

/// The journal of one core.
pub struct Journal {
    dir: PathBuf,
    bytes: usize,
    /// Receives the size and duration of each disk write.
    sink: Rc<dyn Completions>,
    phase: Cell<Phase>,
    is_closing: Cell<bool>,
    /// Whether the current file must be removed, because it may hold erased records.
    is_retiring: Cell<bool>,
    /// The files that could not be removed.
    left_over: RefCell<Vec<PathBuf>>,
    demand: RefCell<Demand>,
    waiting: RefCell<VecDeque<Waiting>>,
    changed: Event,
    /// The segment files that may have deferred bytes.
    dirty: RefCell<BTreeMap<PartitionKey, Rc<SegmentFile>>>,
    /// The deferred bytes of partitions that were closed after a disk failure. The journal file must outlive them.
    stranded: RefCell<BTreeMap<PartitionKey, (PathBuf, Extent)>>,
    /// The partitions that the replay at startup could not complete.
    incomplete: RefCell<Incomplete>,
}

impl std::fmt::Debug for Journal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Journal({:?})", self.phase.get())
    }
}

impl Journal {
    /// Creates a journal that keeps a file of up to `bytes` in `dir` while it is needed. It has no file yet.
    ///
    /// # Panics
    /// Panics unless each half of the file has room for the largest frame.
    #[must_use]
    pub fn new(dir: PathBuf, bytes: u64, sink: Rc<dyn Completions>) -> Rc<Self> {
        let bytes = usize::try_from(bytes).expect("a journal fits in memory");
        let bytes = bytes - bytes % (2 * JOURNAL_FRAME_BYTES_MAX);
        assert!(bytes > 0, "the journal is too small");
        Rc::new(Self {
            dir,
            bytes,
            sink,
            phase: Cell::new(Phase::Absent),
            is_closing: Cell::new(false),
            is_retiring: Cell::new(false),
            left_over: RefCell::default(),
            demand: RefCell::new(Demand::new(bytes)),
            waiting: RefCell::default(),
            changed: Event::new(),
            dirty: RefCell::default(),
            stranded: RefCell::default(),
            incomplete: RefCell::default(),
        })
    }

    /// Returns whether the journal takes write groups.
    pub(crate) fn is_open(&self) -> bool {
        self.phase.get() == Phase::Open
    }

    /// Makes a write group of `file` durable, if the journal is open. The future must not be dropped.
    pub(crate) async fn append(
        &self,
        file: &Rc<SegmentFile>,
        carry: Slice,
        extent: Extent,
    ) -> Journaled {
        if !self.is_open() {
            return Journaled::No;
        }
        let (done, outcome) = oneshot();
        self.waiting.borrow_mut().push_back(Waiting { file: Rc::clone(file), carry, extent, done });
        self.changed.notify_all();
        outcome.await.unwrap_or(Journaled::Maybe)
    }

    /// Runs a direct write of a group that an open journal would have taken. Creates the journal if many of these overlap.
    pub(crate) async fn observe<T>(self: &Rc<Self>, write: impl Future<Output = T>) -> T {
        let is_wanted = self.demand.borrow_mut().begin_write(time::now());
        let may_start = self.phase.get() == Phase::Absent && !self.is_closing.get();
        if is_wanted && may_start {
            self.phase.set(Phase::Changing);
            spawn_durable("journal", Rc::clone(self).run()).detach(); // `close` waits for it.
        }
        let written = write.await;
        self.demand.borrow_mut().end_write();
        written
    }

    /// Ends the use of the segments of a partition that writes no more. Keeps its deferred bytes for the files in `dir`.
    pub(crate) async fn release(&self, key: PartitionKey, dir: &Path) {
        let Some(file) = self.dirty.borrow().get(&key).cloned() else { return };
        if let Some(extent) = file.take_deferred().await {
            self.stranded.borrow_mut().insert(key, (dir.to_owned(), extent));
        }
        self.dirty.borrow_mut().remove(&key);
    }

    /// Drops the deferred bytes of a released partition whose files are deleted next.
    pub(crate) fn forget(&self, key: PartitionKey) {
        self.stranded.borrow_mut().remove(&key);
    }

    /// Keeps the partitions closed that [`replay`] could not complete.
    pub fn keep_closed(&self, incomplete: Incomplete) {
        self.incomplete.replace(incomplete);
    }

    /// Completes the files in `dir` before a partition is opened, even if its last incarnation was never closed.
    ///
    /// # Errors
    /// Fails if the disk still fails. The partition must then stay closed, because its files lack acknowledged records.
    pub(crate) async fn complete(&self, key: PartitionKey, dir: &Path) -> Result<(), OpenError> {
        if let Some(cause) = self.incomplete.borrow().get(&key) {
            return Err(OpenError::Journal(cause.clone()));
        }
        self.release(key, dir).await;
        let Some((_, extent)) = self.stranded.borrow().get(&key).cloned() else { return Ok(()) };
        replay::complete_segment(dir, vec![extent]).await?;
        self.forget(key);
        Ok(())
    }

    /// Removes the file, unless a failed disk has left records only there. Call this after closing the partitions.
    pub async fn close(&self) {
        self.is_closing.set(true);
        self.changed.notify_all();
        while self.phase.get() != Phase::Absent {
            self.changed.listen().await;
        }
    }

    /// Completes the segments and removes the current file. Returns whether that has happened within a short time. Later groups
    /// may start a new file.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub(crate) async fn retire(&self) -> Result<bool, IoError> {
        self.is_retiring.set(self.phase.get() != Phase::Absent);
        self.changed.notify_all();
        let deadline = time::now() + JOURNAL_RETIRE_WAIT;
        while self.is_retiring.get() {
            if time::timeout_at(deadline, self.changed.listen()).await.is_err() {
                return Ok(false);
            }
        }
        let left_over = self.left_over.borrow().clone();
        for path in &left_over {
            segment_file::remove_if_exists(path).await?;
        }
        replay::if_found(file::sync_dir(&self.dir).await).map(|_| true)
    }

    /// Creates a file, fills it while it is needed, and removes it.
    async fn run(self: Rc<Self>) {
        let id = rng::entropy_u64();
        let path = self.dir.join(frame::file_name(id));
        let served = async {
            let Some(file) = self.create(&path).await? else { return Ok(()) };
            self.phase.set(Phase::Open);
            self.serve(&file, id).await
        };
        if let Err(error) = served.await {
            tracing::warn!(%error, "the journal has stopped: each partition syncs its own file");
        }
        self.phase.set(Phase::Changing);
        for waiting in self.waiting.take() {
            waiting.done.send(Journaled::No).ok(); // The writer task outlives its write.
        }
        let mut is_needed = self.is_needed().await;
        while is_needed && !self.is_closing.get() {
            time::sleep(JOURNAL_RETRY_AFTER).await;
            is_needed = self.is_needed().await;
        }
        // A file that remains is harmless: the next start replays and removes it.
        if !is_needed && let Err(error) = segment_file::remove_if_exists(&path).await {
            tracing::warn!(%error, "cannot remove the journal");
            self.left_over.borrow_mut().push(path);
        }
        self.is_retiring.set(false);
        self.demand.borrow_mut().pause(time::now());
        self.phase.set(Phase::Absent);
        self.changed.notify_all();
    }

    /// Tries to complete the segments, and returns whether any still depends on the file.
    async fn is_needed(self: &Rc<Self>) -> bool {
        let is_flushed = Rc::clone(self).flush().await.is_ok();
        let stranded = self.stranded.borrow().clone();
        for (key, (dir, _)) in stranded {
            if matches!(replay::if_found(file::list_dir(dir).await), Ok(None)) {
                self.stranded.borrow_mut().remove(&key); // The partition has been deleted.
            }
        }
        !is_flushed || !self.stranded.borrow().is_empty()
    }

    /// Creates the file and writes every block, so that later syncs change no metadata. Returns `None` if space is short.
    async fn create(&self, path: &Path) -> Result<Option<DirectFile>, IoError> {
        let bytes = self.bytes as u64;
        file::create_dir_all(&self.dir).await?;
        if file::free_space(&self.dir).await? / JOURNAL_SHARE_OF_FREE < bytes {
            return Ok(None);
        }
        let file = DirectFile::create_new(path, bytes).await?;
        let zeros = segment_file::zeros(JOURNAL_FRAME_BYTES_MAX);
        for position in (0..bytes).step_by(zeros.len()) {
            file.write(position, &zeros, Sync::No).await?;
        }
        file.sync_data().await?;
        file::sync_dir(&self.dir).await?;
        Ok(Some(file))
    }

    /// Fills the halves in turn, until the journal is closed, little used, or unable to reuse a half.
    async fn serve(self: &Rc<Self>, file: &DirectFile, id: u64) -> Result<(), IoError> {
        let half = self.bytes / 2;
        let mut flushing: Option<Task<_>> = None;
        for start in [0, half].into_iter().cycle() {
            let deadline = time::now() + JOURNAL_HALF_TIME_MAX;
            let mut position = start;
            while position + JOURNAL_FRAME_BYTES_MAX <= start + half {
                if !self.wait_for_groups(deadline).await {
                    return settled(flushing).await;
                }
                match self.write_frame(file, id, position).await {
                    Ok(len) => position += len,
                    Err(error) => return settled(flushing).await.and(Err(error)),
                }
            }
            // This flush covers all frames of the other half, which is overwritten next.
            settled(flushing.take()).await?;
            if !self.stranded.borrow().is_empty() {
                break;
            }
            flushing = Some(spawn_into(Class::Background, Rc::clone(self).flush()));
        }
        Ok(())
    }

    /// Resolves to `true` when a group waits, or to `false` when the journal must end.
    async fn wait_for_groups(&self, deadline: Monotonic) -> bool {
        loop {
            let left = deadline.since(time::now());
            if self.is_closing.get() || self.is_retiring.get() || left.is_zero() {
                return false;
            }
            if !self.waiting.borrow().is_empty() {
                return true;
            }
            time::timeout(left, self.changed.listen()).await.ok();
        }
    }

    /// Writes as many waiting groups as fit in one frame, and returns the frame's length.
    async fn write_frame(&self, file: &DirectFile, id: u64, at: usize) -> Result<usize, IoError> {
        let (frame, count) = frame::encode(id, self.waiting.borrow().iter().map(|it| &it.extent));
        let started = time::now();
        let written = file.write(at as u64, &frame, Sync::Data).await;
        for Waiting { file, carry, extent, done } in self.waiting.borrow_mut().drain(..count) {
            if written.is_ok() {
                file.defer(&carry, &extent);
                self.dirty.borrow_mut().insert((extent.log, extent.partition), file);
            }
            // The writer task outlives its write.
            done.send(if written.is_ok() { Journaled::Yes } else { Journaled::Maybe }).ok();
        }
        written?;
        self.report(frame.len(), started);
        Ok(frame.len())
    }

    /// Writes the bytes that are deferred now to their segments.
    async fn flush(self: Rc<Self>) -> Result<(), IoError> {
        let files: Vec<_> = self.dirty.borrow().values().cloned().collect();
        let flush = async |file: Rc<SegmentFile>| {
            let started = time::now();
            let bytes = file.flush().await?;
            self.report(bytes, started);
            let key = (file.header().log, file.header().partition);
            let mut dirty = self.dirty.borrow_mut();
            if dirty.get(&key).is_some_and(|current| !current.has_deferred()) {
                dirty.remove(&key);
            }
            Ok(())
        };
        // Collect all results first, because a write that is dropped in flight could land after a later one.
        let flushed = stream::iter(files).map(flush).buffer_unordered(JOURNAL_FILES_IN_FLIGHT);
        flushed.collect::<Vec<_>>().await.into_iter().collect()
    }

    fn report(&self, bytes: usize, started: Monotonic) {
        if bytes > 0 {
            let duration = time::now().since(started);
            self.sink.wrote(WriteSample { bytes, duration, synced: true });
        }
    }
}

/// Waits for a flush, if one was started.
async fn settled(flushing: Option<Task<Result<(), IoError>>>) -> Result<(), IoError> {
    match flushing {
        Some(task) => task.await.expect("a flush does not panic"),
        None => Ok(()),
    }
}
