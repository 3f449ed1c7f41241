//! Runs a partition on the core that owns it: one writer task, plus readers and background tasks.
//!
//! [`Partition`] is a handle, and its clones refer to the same partition. All state is in the state machine, which is
//! borrowed for one call at a time and never across an `await`. The writer task polls the state machine, performs the
//! I/O, reports the result and delivers append completions. When idle, the task sleeps until an append arrives or the
//! state machine's next deadline is reached. Separate background-priority tasks sync written data, prepare the next
//! segment, preallocate and initialise blocks, and write indexes and checkpoints. Closing the partition waits for these
//! tasks through a gate.

mod background;
mod compaction;
mod compression;
mod erasure;
mod journaling;
mod keys;
mod manifest;
mod memory_replica;
mod progress;
mod reader;
mod replica;
mod retention;
mod scrub;
mod tiering;
mod tree;
mod writer;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use pyralog_runtime::channel::{Event, FairLock, Gate};
use pyralog_runtime::{file, rng, spawn_durable, time};

use crate::batch::Decoder;
use crate::checkpoint::{CHECKPOINT_NAME, CORRUPT_RANGES_NAME};
use crate::durability::Durability;
use crate::ids::{LogId, Offset, PartitionId, SessionId, Timestamp};
use crate::journal::Journal;
use crate::limits::MERKLE_KEPT_BYTES;
use crate::manifest::MANIFEST_NAME;
use crate::mark::{Incarnation, StampKey};
use crate::merkle::TREE_STATE_NAME;
use crate::partition::{
    AppendError, AppendOutcome, ClockReadings, Completions, ImmediateAppendResult, NoIds,
    OpenError, PartitionAppendRequest, PartitionConfig, PartitionConfigChanges, PartitionPhase,
    PartitionSettings, PartitionStateMachine, PartitionStats, RecordIds, RecoveredPartitionState,
    Storage, Ticket, Watermarks,
};
use crate::recovery::RecoveryReport;
use crate::recovery::scan::IncarnationStart;
use crate::recovery_file::{self, RecoveredPartition};
use crate::segment::{SegmentHeader, parse_segment_name};
use crate::segment_file::{self, NEXT_NAME, SegmentFile};
use crate::tier::Tier;
pub use compaction::{CompactError, RecordCount};
pub use keys::{KeyIndexStats, LatestKeyRecord};
use manifest::ManifestStore;
use memory_replica::MemoryReplica;
use reader::Readers;
pub use reader::{ReadAhead, SegmentFileLocation};
pub use scrub::{Checksums, ReplicaReadFn, ScrubReport};
use tiering::TieringState;
pub use tiering::{ObjectListProposal, TierError, TierUsage};
pub use tree::TreeRestore;

/// A handle to a partition. Clones refer to the same partition. All methods must be called on the core that opened it.
#[derive(Clone)]
pub struct Partition {
    shell: Rc<PartitionShell>,
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let PartitionShell { log, partition, .. } = &*self.shell;
        write!(formatter, "Partition({log}/{partition})")
    }
}

/// The files of a durable partition.
struct PartitionFiles {
    dir: PathBuf,
    recycle: PathBuf,
    /// The active segment.
    head: RefCell<Rc<SegmentFile>>,
    journal: Option<Rc<Journal>>,
    /// The file that was prepared for the next segment.
    prepared: RefCell<Option<SegmentFile>>,
    /// The position at which the partition's current incarnation started.
    opening: Cell<IncarnationStart>,
    /// The incarnation that closed the partition cleanly, until the current one writes to a segment.
    dormant: Cell<Option<Incarnation>>,
    readers: Readers,
    manifest: ManifestStore,
    /// The object store, if the server has one.
    tier: Option<Tier>,
    tiering: TieringState,
    erasure: erasure::ErasureState,
    /// Held while segments are deleted or replaced.
    removing: FairLock,

    /// Held while this replica changes its role.
    role_change: FairLock,
    /// The segments that were previously active. Each is tracked for as long as a task still holds its file open for
    /// writing.
    rolled: RefCell<Vec<(Offset, Weak<SegmentFile>)>>,
}

impl PartitionFiles {
    /// Takes the files of a recovered partition, and returns them with the rest of it.
    fn new(
        dir: &Path,
        recycle: &Path,
        opened: RecoveredPartition,
        tier: Option<Tier>,
        journal: Option<Rc<Journal>>,
    ) -> (Self, RecoveredPartitionState, RecoveryReport) {
        let files = Self {
            dir: dir.to_owned(),
            recycle: recycle.to_owned(),
            head: RefCell::new(Rc::new(opened.head)),
            journal,
            prepared: RefCell::new(None),
            opening: Cell::new(opened.opening),
            dormant: Cell::new(opened.dormant),
            readers: Readers::default(),
            manifest: ManifestStore::new(dir, opened.manifest),
            tier,
            tiering: TieringState::default(),
            erasure: erasure::ErasureState::default(),
            removing: FairLock::default(),

            role_change: FairLock::default(),
            rolled: RefCell::default(),
        };
        (files, opened.recovered, opened.report)
    }
}

struct PartitionShell {
    log: LogId,
    partition: PartitionId,
    config: PartitionConfig,
    machine: RefCell<PartitionStateMachine>,
    sink: Rc<dyn Completions>,
    /// The read-ahead blocks, shared by all partitions of the core.
    ahead: Rc<ReadAhead>,
    files: Option<PartitionFiles>,
    /// The manifest of an in-memory partition in a cluster.
    memory_replica: Option<MemoryReplica>,
    /// Notified when the writer task has work.
    work: Event,
    /// Notified when the watermarks or the phase change.
    changed: Event,
    /// Notified after each step of the writer task: more records may be written or synced, or an operation may have
    /// failed.
    writer_progress: Event,
    /// The commit point and the high watermark at the last notification of `changed`.
    notified: Cell<(Offset, Offset)>,
    /// Whether the writer task has ended.
    ended: Cell<bool>,
    background: Gate,
    preparing: Cell<bool>,
    reserving: Cell<bool>,
    checkpointing: Cell<bool>,
    /// The byte position in the active segment at the last recovery checkpoint.
    checkpoint_position: Cell<u64>,
    completions: RefCell<Vec<AppendOutcome>>,
    /// The Merkle tree, if the log has proofs.
    tree: Option<Rc<tree::Tree>>,
    /// Once the log reaches this offset, the replica is certain to have every record that it ever acknowledged.
    complete_from: Cell<Offset>,
    /// The key index, if it is enabled.
    keys: RefCell<Option<Rc<keys::PartitionKeyIndex>>>,
    compaction: RefCell<compaction::CompactionState>,
    /// Held while a closed segment is rewritten.
    compacting: FairLock,
}

impl PartitionShell {
    /// Returns a decoder for the batch bodies of this partition.
    fn decoder(&self) -> Decoder {
        Decoder::with_key(self.config.key.clone())
    }

    /// Returns a record key in the form that the key index stores. For an encrypted log, this is a keyed hash of the
    /// key.
    fn key_for_index<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.config.key.as_ref().map_or(key.into(), |secret| secret.blind(key).to_vec().into())
    }
}

/// Reads the wall clock and the monotonic clock.
fn now() -> ClockReadings {
    ClockReadings { wall: Timestamp::new(time::unix_us()), monotonic: time::now() }
}

impl Partition {
    /// Opens or creates the partition and starts its writer task. A durable partition is recovered first, and the
    /// report describes what recovery found. The results of pending appends are delivered to `sink`.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, the directory belongs to another partition, or the file system fails.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn open(
        config: PartitionConfig,
        sink: Rc<dyn Completions>,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        Self::open_in(config, sink, None).await
    }

    /// Opens the partition like [`Partition::open`], with the core's object store. Opening sends no request to the
    /// object store.
    ///
    /// # Errors
    /// Fails in the same cases as [`Partition::open`].
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn open_in(
        config: PartitionConfig,
        sink: Rc<dyn Completions>,
        tier: Option<Tier>,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        config.check()?;
        let settings = settings_of(&config);
        let mut has_compaction_progress = false;
        let mut memory_replica = None;
        let (mut machine, files, report) = match &config.storage {
            Storage::Memory { .. } => {
                let key = StampKey::new(rng::entropy_u64(), config.log, config.partition);
                let report = RecoveryReport { clean: true, ..RecoveryReport::default() };
                let mut machine = PartitionStateMachine::in_memory(settings, key);
                memory_replica = Box::pin(MemoryReplica::open(&config, &mut machine)).await?;
                (machine, None, report)
            }
            Storage::Durable { dir, recycle } => {
                let journal = sink.journal(config.log);
                if let Some(journal) = &journal {
                    Box::pin(journal.complete((config.log, config.partition), dir)).await?;
                }
                let mut opened = Box::pin(recovery_file::open(&config, dir, recycle)).await?;
                replica::init_replica_state(&config, &mut opened);
                has_compaction_progress = opened.has_compaction_progress;
                let (files, recovered, report) =
                    PartitionFiles::new(dir, recycle, opened, tier, journal);
                let mut machine = PartitionStateMachine::new(settings, recovered);
                if let Some(replica) = &files.manifest.get().replica {
                    machine.restore_replica_state(replica.sealed, replica.committed);
                } else {
                    machine.settle_transactions();
                }
                (machine, Some(files), report)
            }
        };
        machine.use_unwritten_budget(&sink.unwritten());
        let high = machine.watermarks().high;
        let position = machine.head().position.get();
        let manifest = files.as_ref().map(|it| &it.manifest);
        let manifest = manifest.or(memory_replica.as_ref().map(|it| &it.manifest));
        let complete_from = replica::complete_from(&config, manifest, &report);
        let proofs = config.proofs.clone().filter(|_| files.is_some());
        let shell = Rc::new(PartitionShell {
            log: config.log,
            partition: config.partition,
            config,
            machine: RefCell::new(machine),
            ahead: sink.read_ahead(),
            sink,
            files,
            memory_replica,
            work: Event::new(),
            changed: Event::new(),
            writer_progress: Event::new(),
            notified: Cell::new((high, high)),
            ended: Cell::new(false),
            background: Gate::new(),
            preparing: Cell::new(false),
            reserving: Cell::new(false),
            checkpointing: Cell::new(false),
            checkpoint_position: Cell::new(position),
            completions: RefCell::new(Vec::new()),
            tree: proofs.map(|proofs| Rc::new(tree::Tree::new(proofs))),
            complete_from: Cell::new(complete_from),
            keys: RefCell::new(None),
            compaction: RefCell::default(),
            compacting: FairLock::default(),
        });
        if has_compaction_progress {
            shell.read_progress().await; // The statistics include it even while compaction is off.
        }
        // The task runs until the partition is closed. If the core stops first, that counts as a crash.
        spawn_durable("partition writer", writer::run(Rc::clone(&shell))).detach();
        let partition = Self { shell };
        partition.start_indexing();
        Ok((partition, report))
    }

    /// Starts building the key index and the Merkle tree, if the partition has them.
    fn start_indexing(&self) {
        self.index_keys(self.shell.config.key_index);
        self.grow_tree();
    }

    /// Appends the batches atomically and in order. The bytes are copied before this returns, and the call never
    /// blocks. The result of a `Pending` append is delivered through [`Completions::completed`].
    pub fn append(
        &self,
        batches: &[u8],
        level: Durability,
        ticket: Ticket,
    ) -> ImmediateAppendResult {
        self.append_with_ids(PartitionAppendRequest::plain(batches, level, ticket), &mut NoIds)
    }

    /// Appends like [`Partition::append`], and allocates the id of each batch's first record from `ids`. The append
    /// also fails with `Busy` if `ids` is not ready.
    pub fn append_with_ids(
        &self,
        wanted: PartitionAppendRequest<'_>,
        ids: &mut dyn RecordIds,
    ) -> ImmediateAppendResult {
        let shell = &*self.shell;
        let answer = shell.machine.borrow_mut().append(wanted, ids, now());
        if !matches!(answer, ImmediateAppendResult::Refused(_)) {
            shell.work.notify_all();
            shell.notify_watermark_waiters();
        }
        answer
    }

    /// Returns the partition's watermarks and end offset.
    #[must_use]
    pub fn watermarks(&self) -> Watermarks {
        self.shell.machine.borrow().watermarks()
    }

    /// Returns the producer sessions with an open transaction that started before `time`. Readers wait for these
    /// transactions.
    #[must_use]
    pub fn open_transactions(&self, time: Timestamp) -> Vec<SessionId> {
        self.shell.machine.borrow().transactions().open_since(time)
    }

    /// Returns the offset after the last record of a session's open transaction, if it has one.
    #[must_use]
    pub fn open_transaction_end(&self, session: SessionId) -> Option<Offset> {
        self.shell.machine.borrow().transactions().open_end(session)
    }

    /// Returns the highest coordinator epoch of any transaction marker. A marker with a lower epoch is rejected.
    #[must_use]
    pub fn coordinator_epoch(&self) -> u32 {
        self.shell.machine.borrow().transactions().coordinator_epoch()
    }

    /// Returns whether a committed transaction may have records that readers cannot see yet. The usual cause is that
    /// readers stop at the first record of an earlier transaction that is still open.
    #[must_use]
    pub fn hides_commit(&self) -> bool {
        let machine = self.shell.machine.borrow();
        machine.transactions().may_have_commit_from(machine.watermarks().high)
    }

    /// Returns the partition's statistics.
    #[must_use]
    pub fn stats(&self) -> PartitionStats {
        let stats = self.shell.machine.borrow().stats();
        let held = self.tier_use();
        PartitionStats {
            // The state machine counts all segments, including those that exist only in the object store.
            file_bytes: stats.file_bytes.saturating_sub(held.remote_only_bytes),
            remote_segments: held.segments,
            remote_bytes: held.bytes,
            ..stats
        }
    }

    /// Applies new settings immediately, without interrupting appends or reads. Resolves when all visible records have
    /// reached the new durability level. Records that exceed a smaller memory budget are evicted at the next append or
    /// expiry.
    ///
    /// # Errors
    /// Fails if the partition is poisoned. The settings then stay unchanged, because the partition accepts no more
    /// appends. Also fails if the existing records cannot reach the new durability level (see [`Self::flush`]). Those
    /// records then stay visible at their old level, and later records use the new level.
    pub async fn alter(&self, changes: PartitionConfigChanges) -> Result<(), AppendError> {
        let shell = &self.shell;
        {
            let mut machine = shell.machine.borrow_mut();
            if let PartitionPhase::Poisoned(fault) = machine.phase() {
                return Err(AppendError::Poisoned(fault));
            }
            machine.change(changes);
        }
        shell.work.notify_all();
        shell.notify_watermark_waiters();
        self.flush(changes.durability).await
    }

    /// Returns the offset ranges that are known to be corrupt, in the order in which they were found. A range is empty
    /// if the corruption affects no record.
    #[must_use]
    pub fn damaged_ranges(&self) -> Vec<Range<Offset>> {
        let machine = self.shell.machine.borrow();
        machine.damages().iter().map(|damage| damage.offsets.clone()).collect()
    }

    /// Returns the configuration that the partition was opened with.
    #[must_use]
    pub fn config(&self) -> &PartitionConfig {
        &self.shell.config
    }

    /// Resolves when a reader at `offset` can read at least `bytes_min` bytes of batches (and at least one byte), or
    /// when the partition is closed. Resolves immediately if `offset` is older than the tail. The future may be dropped
    /// at any time.
    pub async fn wait_beyond(&self, offset: Offset, bytes_min: usize) {
        let enough = (bytes_min as u64).max(1);
        loop {
            let changed = self.shell.changed.listen();
            let ready = {
                let machine = self.shell.machine.borrow();
                let serves =
                    !matches!(machine.phase(), PartitionPhase::Closing | PartitionPhase::Closed);
                !serves || machine.readable_bytes(offset) >= enough
            };
            if ready {
                return;
            }
            changed.await;
        }
    }

    /// Resolves when everything appended before the call has reached `level`.
    ///
    /// # Errors
    /// Fails if the records cannot reach `level`: the partition is poisoned, closed, out of disk space, or in memory
    /// only.
    pub async fn flush(&self, level: Durability) -> Result<(), AppendError> {
        let end = self.shell.machine.borrow().watermarks().end;
        self.wait_for_durability(end, level).await.map(drop)
    }

    /// Ends the backoff after a disk-full error, so that the next append retries immediately. Call this after freeing
    /// disk space for this partition. Otherwise other partitions could use up the space during the backoff.
    pub fn retry_after_space_freed(&self) {
        self.shell.machine.borrow_mut().retry_after_space_freed();
        self.shell.work.notify_all();
    }

    /// Closes the partition. Stops accepting appends, then writes, syncs and completes the pending ones. Then marks the
    /// log as cleanly closed, writes a recovery checkpoint and closes the files. Resolves when all of this is done. A
    /// second call waits for the first. Waiting readers are woken.
    pub async fn close(&self) {
        let shell = &self.shell;
        self.remember_commit_point().await;
        shell.machine.borrow_mut().close();
        shell.finish(true).await;
    }

    /// Stops the partition immediately and deletes its files. Unless it is a replica, segment files are moved to the
    /// recycle directory while it has room. Pending appends fail with `Closed`.
    ///
    /// # Errors
    /// Fails if files cannot be moved or deleted. Calling it again resumes the deletion.
    pub async fn delete(&self) -> Result<(), OpenError> {
        let shell = &self.shell;
        shell.machine.borrow_mut().abandon();
        shell.deliver();
        shell.finish(false).await;
        if let Some(replica) = &shell.memory_replica {
            return Ok(replica.delete().await?);
        }
        let Some(files) = &shell.files else { return Ok(()) };
        // Delete the metadata files before the segments. If the deletion is interrupted, recovery then accepts the
        // remaining segments.
        for name in [TREE_STATE_NAME, MANIFEST_NAME, CHECKPOINT_NAME, CORRUPT_RANGES_NAME] {
            segment_file::remove_if_exists(&files.dir.join(name)).await?;
        }
        if shell.config.is_replica {
            // The replica may have moved, and an erasure could not reach its records in recycled files.
            return Ok(file::remove_dir_all(&files.dir).await?);
        }
        delete_files(&files.dir, &files.recycle).await
    }
}

/// Recycles or deletes the segment files in `dir`, then deletes the directory.
///
/// # Errors
/// Fails if files cannot be moved or deleted.
pub async fn delete_files(dir: &Path, recycle: &Path) -> Result<(), OpenError> {
    if !file::exists(dir).await? {
        return Ok(());
    }
    for entry in file::list_dir(dir).await? {
        if parse_segment_name(&entry.name).is_some() || entry.name == NEXT_NAME {
            segment_file::discard(&dir.join(&entry.name), recycle).await?;
        }
    }
    file::remove_dir_all(dir).await?;
    Ok(())
}

impl PartitionShell {
    /// Waits for the writer task and the background tasks, then closes the files. `is_kept` is false if they are deleted next.
    async fn finish(self: &Rc<Self>, is_kept: bool) {
        self.work.notify_all();
        self.changed.notify_all();
        self.tree.iter().for_each(|tree| tree.wake());
        loop {
            let changed = self.changed.listen();
            if self.ended.get() {
                break;
            }
            changed.await;
        }
        self.background.close().await;
        if let Some(files) = &self.files {
            files.leave_journal(is_kept).await;
        }
        if let Some((manifest, _)) = self.replica_state() {
            // A manifest write in flight must not land after the directory has been reopened or deleted.
            manifest.wait_for_manifest_writes().await;
        }
    }

    /// Delivers the results of completed appends, and wakes the tasks that wait for the watermarks.
    fn deliver(&self) {
        let mut answers = self.completions.take();
        self.machine.borrow_mut().drain_append_outcomes(&mut answers);
        for (ticket, outcome) in answers.drain(..) {
            self.sink.completed(ticket, outcome);
        }
        self.completions.replace(answers);
        if let Some(tree) = &self.tree {
            tree.written(self.machine.borrow().written_bytes());
        }
        self.notify_watermark_waiters();
        self.writer_progress.notify_all();
    }

    /// Wakes the tasks that wait for the commit point or the high watermark, if one has moved.
    fn notify_watermark_waiters(&self) {
        let machine = self.machine.borrow();
        let high = (machine.committed(), machine.visible());
        drop(machine);
        if self.notified.replace(high) != high {
            self.changed.notify_all();
        }
    }

    /// Returns the header of the next segment, without a base offset.
    fn next_header(&self) -> SegmentHeader {
        let PartitionSettings { epoch, segment_bytes, .. } = *self.machine.borrow().settings();
        SegmentHeader {
            generation: rng::entropy_u64(),
            log: self.log,
            partition: self.partition,
            base_offset: None,
            epoch,
            created: Timestamp::new(time::unix_us()),
            segment_bytes,
        }
    }
}

fn settings_of(config: &PartitionConfig) -> PartitionSettings {
    let memory = match &config.storage {
        Storage::Durable { .. } => None,
        Storage::Memory { bytes_max, ttl } => Some((*bytes_max, *ttl)),
    };
    PartitionSettings {
        epoch: config.epoch,
        durability: config.durability,
        segment_bytes: config.segment_bytes,
        tail_bytes: config.tail_bytes as u64,
        unhashed_bytes: config.proofs.as_ref().map_or(0, |_| MERKLE_KEPT_BYTES),
        memory,
        lifecycle: config.lifecycle,
        tiering: config.tiering,
    }
}

#[cfg(test)]
mod tests;
