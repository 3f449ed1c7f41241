//! The log shared by all Raft groups of a core, stored in one partition. Changes that arrive during one write share the
//! next write and fsync.
//!
//! A change is applied in memory and queued immediately. One task repeatedly drains the queue, writes and syncs the
//! changes, and notifies the waiters. When the log has grown much larger than its live data, the task rewrites every
//! Raft group at the end of the log and discards the older records. [`GroupState::apply`] explains why a crash during
//! this rewrite is safe.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt;
use pyralog_log::batch::{
    Batch, BuilderConfig, Decoder, Flags, Items, PushError, Record, RowsBuilder,
};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_log::limits::BATCH_BYTES_DEFAULT;
use pyralog_log::partition::{
    AppendError, Appended, Completions, ImmediateAppendResult, PartitionConfig, PartitionStats,
    Storage, Ticket,
};
use pyralog_log::partition_file::Partition;
use pyralog_log::reserve;
use pyralog_runtime::channel::{Event, Gate, GateGuard, OnceSender, oneshot};
use pyralog_runtime::{spawn, spawn_durable, time, yield_if_needed};

use super::group_state::{Change, GroupState, apply};
use super::partitions::{self, PartitionRecord, PartitionStates};
use super::{StoreError, end_mark};
use crate::evidence::ReplicaEvidence;
use crate::ids::{GroupId, PartitionKey};
use crate::limits::{RAFT_LOG_GROWTH_BYTES, RAFT_SEGMENT_BYTES};
use crate::multiraft::DurableState;
use crate::raft::encoding::{PARTITION_RECORD_VERSION, decode, decode_as, encode, encode_as};
use crate::raft::type_config::Types;

/// The log id in the segments of the Raft log. No user log has this id.
const RAFT_LOG: LogId = LogId::new(u64::MAX);

/// The number of bytes per read when the log is replayed.
const REPLAY_BYTES: usize = 1 << 20;

/// The interval between write attempts while the disk is full.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

/// The pause between two updates of the [end mark](end_mark). It keeps a burst of votes from doubling the syncs.
const END_MARK_PAUSE: Duration = Duration::from_millis(50);

/// The batch size and the rewrite threshold. Tests use smaller values than production.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) batch_bytes_max: usize,
    /// The number of bytes by which the log may grow, beyond its live data, before it is rewritten.
    pub(super) growth_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { batch_bytes_max: BATCH_BYTES_DEFAULT, growth_bytes: RAFT_LOG_GROWTH_BYTES }
    }
}

/// The state of all Raft groups of a core, and the task that writes their changes.
pub(super) struct Log {
    partition: Partition,
    recycle: PathBuf,
    appended: Rc<LastAppend>,
    growth_bytes: u64,
    groups: RefCell<BTreeMap<GroupId, GroupState>>,
    partitions: RefCell<PartitionStates>,
    queue: RefCell<Queue>,
    /// Wakes the writer task.
    work: Event,
    /// Wakes the task that updates the end mark.
    written: Event,
    /// A gate that the writer task keeps entered until the log is closed.
    open: Gate,
    /// The error that stopped all writes, if any.
    failed: Cell<Option<AppendError>>,
}

/// Changes that are waiting to be written.
struct Queue {
    builder: RowsBuilder,
    /// Finished batches, which precede the batch in `builder`.
    full: Vec<Vec<u8>>,
    /// Callbacks to notify when all queued changes are on stable storage.
    waiting: Vec<IOFlushed<Types>>,
}

/// Receives the result of the append in flight. At most one append is in flight at a time.
#[derive(Default)]
struct LastAppend(Cell<Option<OnceSender<Result<Appended, AppendError>>>>);

impl Completions for LastAppend {
    fn completed(&self, _ticket: Ticket, outcome: Result<Appended, AppendError>) {
        if let Some(waiting) = self.0.take() {
            waiting.send(outcome).ok(); // An error means that the task was cancelled.
        }
    }
}

impl Queue {
    fn new(batch_bytes_max: usize) -> Self {
        let flags = Flags::CONTROL;
        let config = BuilderConfig { batch_bytes_max, flags, ..BuilderConfig::default() };
        Self { builder: RowsBuilder::new(config), full: Vec::new(), waiting: Vec::new() }
    }

    fn push(&mut self, value: &[u8]) -> Result<(), PushError> {
        let record = Record { value: Some(value), ..Record::default() };
        match self.builder.push(&record) {
            Err(PushError::Full) => {
                self.finish();
                self.builder.push(&record)
            }
            pushed => pushed,
        }
    }

    fn push_partition(&mut self, records: Vec<PartitionRecord>) {
        for record in records {
            self.push(&encode_as(PARTITION_RECORD_VERSION, &record))
                .expect("a piece or a state fits in a record");
        }
    }

    fn finish(&mut self) {
        if !self.builder.is_empty() {
            let batch = self.builder.finish(None);
            self.full.push(batch.expect("the batch is not empty and has no producer session"));
        }
    }

    /// Removes and returns all batches, together with the callbacks that wait for them.
    fn take(&mut self) -> (Vec<Vec<u8>>, Vec<IOFlushed<Types>>) {
        self.finish();
        (std::mem::take(&mut self.full), std::mem::take(&mut self.waiting))
    }
}

impl Log {
    /// Opens the log in `dir` and starts its writer task.
    pub(super) async fn open(
        dir: &Path,
        recycle: &Path,
        sizes: Sizes,
    ) -> Result<Rc<Self>, StoreError> {
        let storage = Storage::Durable { dir: dir.to_owned(), recycle: recycle.to_owned() };
        let config = PartitionConfig {
            segment_bytes: RAFT_SEGMENT_BYTES,
            tail_bytes: 0, // The groups' state is already in memory.
            ..PartitionConfig::new(RAFT_LOG, PartitionId::ZERO, storage)
        };
        let appended = Rc::new(LastAppend::default());
        let (partition, report) = Partition::open(config, Rc::clone(&appended) as _).await?;
        if let Some(damage) = report.corrupt_ranges.first() {
            return Err(StoreError::damaged(dir, damage));
        }
        let marked = end_mark::read(dir).await?;
        if report.end < marked {
            let what = format!("the log ends at record {}, but {marked} were synced", report.end);
            return Err(StoreError::damaged(dir, &what));
        }
        let (groups, partitions) = replay(&partition, dir).await?;
        let log = Rc::new(Self {
            partition,
            recycle: recycle.to_owned(),
            appended,
            growth_bytes: sizes.growth_bytes,
            groups: RefCell::new(groups),
            partitions: RefCell::new(partitions),
            queue: RefCell::new(Queue::new(sizes.batch_bytes_max)),
            work: Event::new(),
            written: Event::new(),
            open: Gate::new(),
            failed: Cell::new(None),
        });
        let pass = log.open.enter().expect("a new gate is open");
        // The task runs until the log is closed. A core that stops without closing the log counts as a crash.
        spawn_durable("raft log", Rc::clone(&log).run(pass)).detach();
        let pass = log.open.enter().expect("a new gate is open");
        spawn(Rc::clone(&log).mark_end(dir.to_owned(), marked, pass)).detach(); // Ends with the writer task.
        Ok(log)
    }

    /// Returns the state of all Raft groups, including the latest change.
    pub(super) fn groups(&self) -> Ref<'_, BTreeMap<GroupId, GroupState>> {
        self.groups.borrow()
    }

    /// Returns whether nothing has ever been written to the log.
    pub(super) fn is_new(&self) -> bool {
        self.partition.watermarks().end == Offset::ZERO
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed.get().is_some()
    }

    pub(super) fn stats(&self) -> PartitionStats {
        self.partition.stats()
    }

    /// Applies and queues a change. The next [`Self::flush`] writes it, after all earlier changes.
    ///
    /// # Errors
    /// Fails if the log has failed or is closed, or if the change is too large for a record.
    pub(super) fn change(&self, group: GroupId, change: Change) -> io::Result<()> {
        if let Some(error) = self.failed.get() {
            return Err(io::Error::other(error));
        }
        let change = (group, change);
        self.queue.borrow_mut().push(&encode(&change)).map_err(io::Error::other)?;
        apply(&mut self.groups.borrow_mut(), change);
        Ok(())
    }

    pub(super) fn partitions(&self) -> Vec<(PartitionKey, DurableState)> {
        self.partitions.borrow().states.iter().map(|(key, state)| (*key, state.clone())).collect()
    }

    /// Like [`Self::change`], for a partition group.
    pub(super) fn save_partition(
        &self,
        key: PartitionKey,
        state: Option<DurableState>,
    ) -> io::Result<()> {
        if let Some(error) = self.failed.get() {
            return Err(io::Error::other(error));
        }
        self.queue.borrow_mut().push_partition(self.partitions.borrow_mut().save(key, state));
        Ok(())
    }

    pub(super) fn evidence(&self) -> Ref<'_, BTreeMap<PartitionKey, ReplicaEvidence>> {
        Ref::map(self.partitions.borrow(), |it| &it.evidence)
    }

    /// Applies a change of a replica's evidence, and queues it unless the log has failed.
    pub(super) fn save_evidence(&self, key: PartitionKey, evidence: Option<ReplicaEvidence>) {
        let record = PartitionRecord::Evidence { key, evidence };
        self.partitions.borrow_mut().replay(record.clone());
        if !self.has_failed() {
            self.queue.borrow_mut().push_partition(vec![record]);
        }
    }

    /// Starts writing all changes so far. Notifies `done` when they are on stable storage or the write has failed.
    pub(super) fn flush(&self, done: IOFlushed<Types>) {
        if let Some(error) = self.failed.get() {
            return done.io_completed(Err(io::Error::other(error)));
        }
        self.queue.borrow_mut().waiting.push(done);
        self.work.notify_all();
    }

    /// Like [`Self::flush`], but resolves when all changes are on stable storage.
    pub(super) async fn flushed(&self) -> io::Result<()> {
        let (done, flushed) = Types::oneshot();
        self.flush(IOFlushed::signal(done));
        flushed.await.unwrap_or_else(|_| Err(io::Error::other(AppendError::Closed)))
    }

    /// Writes the pending changes and closes the files.
    pub(super) async fn close(&self) {
        self.work.notify_all(); // The task wakes only after the next line has closed the gate.
        self.open.close().await;
        self.partition.close().await;
    }

    async fn run(self: Rc<Self>, _inside: GateGuard) {
        let mut rewrite_at = self.growth_bytes;
        loop {
            let work_came = self.work.listen();
            let is_long = self.partition.stats().file_bytes >= rewrite_at;
            let is_closing = self.open.is_closed();
            if !is_long && !is_closing && self.queue.borrow().waiting.is_empty() {
                work_came.await;
                continue;
            }
            if is_long {
                self.rewrite_groups().await;
            }
            let (batches, waiting) = self.queue.borrow_mut().take();
            let written = self.write(&batches).await;
            self.written.notify_all();
            for done in waiting {
                done.io_completed(written.map(drop).map_err(io::Error::other));
            }
            match written {
                Ok(first) if is_long => {
                    self.discard_before(first).await;
                    let live: usize = batches.iter().map(Vec::len).sum();
                    let left = self.partition.stats().file_bytes;
                    rewrite_at = left + self.growth_bytes + 2 * live as u64;
                }
                Ok(_) if is_closing && batches.is_empty() => break,
                Ok(_) => {}
                Err(error) => return self.fail(error),
            }
        }
        self.fail(AppendError::Closed);
    }

    /// Keeps the end mark close behind the synced end of the log.
    async fn mark_end(self: Rc<Self>, dir: PathBuf, mut marked: Offset, _inside: GateGuard) {
        while !self.has_failed() {
            let (written, synced) =
                (self.written.listen(), self.partition.reached(Durability::Synced));
            if synced <= marked {
                written.await;
                continue;
            }
            // After an error the mark is stale or corrupt, which proves less but nothing wrong.
            end_mark::write(&dir, synced).await.ok();
            marked = synced;
            time::sleep(END_MARK_PAUSE).await;
        }
    }

    /// Fails all pending flushes, and rejects all further changes.
    fn fail(&self, error: AppendError) {
        self.failed.set(Some(error));
        self.written.notify_all();
        let (_, waiting) = self.queue.borrow_mut().take();
        for done in waiting {
            done.io_completed(Err(io::Error::other(error)));
        }
    }

    /// Queues the full current state of every Raft group.
    async fn rewrite_groups(&self) {
        let ids: Vec<GroupId> = self.groups.borrow().keys().copied().collect();
        for id in ids {
            if let Some(group) = self.groups.borrow().get(&id) {
                let mut queue = self.queue.borrow_mut();
                for change in group.changes() {
                    queue.push(&encode(&(id, change))).expect("the change fit in a record before");
                }
            }
            yield_if_needed().await;
        }
        let keys: Vec<PartitionKey> = self.partitions.borrow().states.keys().copied().collect();
        for key in keys {
            if let Some(state) = self.partitions.borrow().states.get(&key) {
                let records = partitions::records(key, state, &DurableState::default());
                self.queue.borrow_mut().push_partition(records);
            }
            yield_if_needed().await;
        }
        let record =
            |(key, it): (&_, &_)| PartitionRecord::Evidence { key: *key, evidence: Some(*it) };
        let records = self.evidence().iter().map(record).collect();
        self.queue.borrow_mut().push_partition(records);
    }

    /// Discards the records before `offset`.
    async fn discard_before(&self, offset: Option<Offset>) {
        let Some(offset) = offset else { return };
        if let Err(error) = self.partition.truncate_before(offset).await {
            tracing::warn!(%error, "cannot remove obsolete records from the Raft log; will retry");
        }
    }

    /// Writes the batches, and returns the offset of the first one once all are on stable storage.
    async fn write(&self, batches: &[Vec<u8>]) -> Result<Option<Offset>, AppendError> {
        let mut first = None;
        for batch in batches {
            let appended = self.append_when_possible(batch).await?;
            first.get_or_insert(appended.base_offset);
        }
        Ok(first)
    }

    /// Appends a batch. If the disk is full, waits for space instead of failing, unless the log is closing. openraft
    /// stops a Raft group after any error, and a stopped group is worse than a temporarily slow node.
    async fn append_when_possible(&self, batch: &[u8]) -> Result<Appended, AppendError> {
        let mut is_told = false;
        loop {
            let appended = self.append(batch).await;
            let Err(AppendError::NoSpace(fault)) = appended else { return appended };
            if self.open.is_closed() {
                return appended;
            }
            if !reserve::release(&self.recycle).await {
                if !is_told {
                    tracing::warn!(
                        "this node temporarily cannot participate in its Raft groups: {}",
                        fault.remedy()
                    );
                    is_told = true;
                }
                time::sleep(DISK_FULL_RETRY).await;
            }
            self.partition.retry_after_space_freed();
        }
    }

    async fn append(&self, batch: &[u8]) -> Result<Appended, AppendError> {
        let (sender, receiver) = oneshot();
        self.appended.0.set(Some(sender));
        match self.partition.append(batch, Durability::Synced, Ticket::default()) {
            ImmediateAppendResult::Done(appended) => Ok(appended),
            ImmediateAppendResult::Refused(error) => Err(error),
            ImmediateAppendResult::Pending => receiver.await.unwrap_or(Err(AppendError::Closed)),
        }
    }
}

/// Replays the whole log to rebuild the state of all Raft groups.
async fn replay(
    partition: &Partition,
    dir: &Path,
) -> Result<(BTreeMap<GroupId, GroupState>, PartitionStates), StoreError> {
    let (mut groups, mut partitions) = (BTreeMap::new(), PartitionStates::default());
    let mut decoder = Decoder::default();
    let marks = partition.watermarks();
    let mut next = marks.low;
    while next < marks.high {
        let read = partition.read(next, REPLAY_BYTES).await;
        let read = read.map_err(|error| StoreError::damaged(dir, &error))?;
        for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
            let batch = batch.and_then(Batch::verify);
            let batch = batch.map_err(|error| StoreError::damaged(dir, &error))?;
            let rows = decoder.rows(&batch).map_err(|error| StoreError::damaged(dir, &error))?;
            for record in rows.iter() {
                let replayed = match record.value.unwrap_or_default() {
                    value @ [PARTITION_RECORD_VERSION, ..] => {
                        decode_as(PARTITION_RECORD_VERSION, value).map(|it| partitions.replay(it))
                    }
                    value => decode(value).map(|change| apply(&mut groups, change)),
                };
                replayed.map_err(|error| StoreError::malformed(dir, error))?;
            }
        }
        assert!(read.next_offset > next, "a read at offset {next} must make progress");
        next = read.next_offset;
    }
    Ok((groups, partitions))
}
