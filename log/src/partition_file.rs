//! Runs a partition on the core that owns it: one writer task, and what readers and the background
//! do around it.
//!
//! [`Partition`] is a handle; clones are the same partition. The state is in the machine, borrowed
//! for the length of a call and never across an `await`. The writer asks the machine what to do, does
//! it, tells the machine, delivers answers; with nothing to do it waits for an append or for the
//! time that the machine names, and costs nothing. Syncs of what is already written, preparation of
//! the next segment, reservation, initialising ahead, indexes and checkpoints are tasks of their own,
//! in the background class; the gate makes closing wait for them.

mod background;
mod compaction;
mod keys;
mod manifest;
mod reader;
mod replica;
mod retention;
mod scrub;
mod shipping;
mod tiering;
mod tree;
mod writer;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use pyralog_runtime::channel::{Event, Gate, Turns};
use pyralog_runtime::{file, rng, spawn_durable, time};

use crate::batch::Decoder;
use crate::checkpoint::{CHECKPOINT_NAME, DAMAGED_NAME};
use crate::durability::{Acks, Durability};
use crate::ids::{LogId, Offset, PartitionId, SessionId, Timestamp};
use crate::limits::MERKLE_KEPT_BYTES;
use crate::manifest::MANIFEST_NAME;
use crate::mark::StampKey;
use crate::merkle::TREE_STATE_NAME;
use crate::partition::{
    AppendError, AppendNow, AppendOutcome, Changes, Completions, Machine, NoIds, Now, OpenError,
    PartitionConfig, PartitionStats, Phase, RecordIds, Settings, Storage, Ticket, Wanted,
    Watermarks,
};
use crate::recovery::RecoveryReport;
use crate::recovery::scan::Opening;
use crate::recovery_file;
use crate::segment::{SegmentHeader, parse_segment_name};
use crate::segment_file::{self, NEXT_NAME, SegmentFile};
use crate::tier::Tier;
pub use compaction::{CompactError, RecordCount};
pub use keys::{KeyIndexStats, Latest};
use manifest::Keeper;
use reader::Readers;
pub use reader::{FilePlace, ReadAhead};
pub use scrub::{Checksums, ReadElsewhere, Scrubbed};
use tiering::Tiering;
pub use tiering::{ObjectsWanted, TierError, TierUse};
pub use tree::TreeRestore;

/// A partition on this core. Clones are the same partition; all of its calls are for the core that
/// opened it.
#[derive(Clone)]
pub struct Partition {
    shell: Rc<Shell>,
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Shell { log, partition, .. } = &*self.shell;
        write!(formatter, "Partition({log}/{partition})")
    }
}

/// The files of a durable partition.
struct Files {
    dir: PathBuf,
    recycle: PathBuf,
    /// The segment being written.
    head: RefCell<Rc<SegmentFile>>,
    /// The file for the segment after it.
    prepared: RefCell<Option<SegmentFile>>,
    /// Where this life of the partition began.
    opening: Cell<Opening>,
    readers: Readers,
    manifest: Keeper,
    /// The object store, if the server has one.
    tier: Option<Tier>,
    tiering: Tiering,
    /// Whoever takes segments away or puts one in the place of others.
    removing: Turns,
    /// Whoever compacts.
    compacting: Turns,
    /// Lets one change of this replica's role happen at a time.
    entering: Turns,
    /// Segments that were rolled out of, as long as somebody has them open from before.
    rolled: RefCell<Vec<(Offset, Weak<SegmentFile>)>>,
}

struct Shell {
    log: LogId,
    partition: PartitionId,
    config: PartitionConfig,
    machine: RefCell<Machine>,
    sink: Rc<dyn Completions>,
    /// What is read for readers before they ask for it, of all partitions of the core.
    ahead: Rc<ReadAhead>,
    files: Option<Files>,
    /// Something for the writer to do.
    work: Event,
    /// Watermarks or the phase changed.
    changed: Event,
    /// The writer has taken a step: more may be written or synced, or less hope of it.
    stepped: Event,
    /// The commit point and the high watermark that waiters were last told.
    told: Cell<(Offset, Offset)>,
    /// The writer has ended.
    ended: Cell<bool>,
    background: Gate,
    preparing: Cell<bool>,
    reserving: Cell<bool>,
    checkpointing: Cell<bool>,
    /// Offset at the last checkpoint, in stream bytes of the segment.
    checkpoint_position: Cell<u64>,
    answers: RefCell<Vec<AppendOutcome>>,
    /// The Merkle tree, if the log has proofs.
    tree: Option<Rc<tree::Tree>>,
    /// As a replica it has every record that it ever said to have once its log ends here or behind.
    complete_from: Cell<Offset>,
    /// The index of keys, if there is one.
    keys: RefCell<Option<Rc<keys::Keys>>>,
    compaction: RefCell<compaction::Memory>,
}

impl Shell {
    /// Opens the bodies of this partition.
    fn decoder(&self) -> Decoder {
        Decoder::with_key(self.config.key.clone())
    }

    /// What the index of keys has for the key of a record.
    fn indexed<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.config.key.as_ref().map_or(key.into(), |secret| secret.blind(key).to_vec().into())
    }
}

/// Both clocks, now.
fn now() -> Now {
    Now { wall: Timestamp::new(time::unix_us()), monotonic: time::now() }
}

impl Partition {
    /// Opens or makes the partition and starts its writer. A durable partition is recovered first;
    /// what was found is in the report. Answers to pending appends go to `sink`.
    ///
    /// # Errors
    /// If the configuration is impossible, the directory is another partition's, or the file system
    /// fails.
    ///
    /// # Panics
    /// Outside a core.
    pub async fn open(
        config: PartitionConfig,
        sink: Rc<dyn Completions>,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        Self::open_in(config, sink, None).await
    }

    /// As [`Partition::open`], with the object store of the core. Nothing is asked of that to open a partition.
    ///
    /// # Errors
    /// As [`Partition::open`].
    ///
    /// # Panics
    /// Outside a core.
    pub async fn open_in(
        config: PartitionConfig,
        sink: Rc<dyn Completions>,
        tier: Option<Tier>,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        config.check()?;
        let settings = settings_of(&config);
        let (mut machine, files, report) = match &config.storage {
            Storage::Memory { .. } => {
                let key = StampKey::new(rng::entropy_u64(), config.log, config.partition);
                let report = RecoveryReport { clean: true, ..RecoveryReport::default() };
                (Machine::in_memory(settings, key), None, report)
            }
            Storage::Durable { dir, recycle } => {
                let mut opened = Box::pin(recovery_file::open(&config, dir, recycle)).await?;
                replica::expect_others(&config, &mut opened);
                let files = Files {
                    dir: dir.clone(),
                    recycle: recycle.clone(),
                    head: RefCell::new(Rc::new(opened.head)),
                    prepared: RefCell::new(None),
                    opening: Cell::new(opened.opening),
                    readers: Readers::default(),
                    manifest: Keeper::new(dir, opened.manifest),
                    tier,
                    tiering: Tiering::default(),
                    removing: Turns::default(),
                    compacting: Turns::default(),
                    entering: Turns::default(),
                    rolled: RefCell::default(),
                };
                let mut machine = Machine::new(settings, opened.recovered);
                match &files.manifest.get().replica {
                    Some(replica) => machine.be_replica(replica.sealed, replica.committed),
                    None => machine.settle_transactions(),
                }
                (machine, Some(files), opened.report)
            }
        };
        machine.share(&sink.unwritten());
        let high = machine.watermarks().high;
        let position = machine.head().position.get();
        let complete_from = replica::complete_from(&config, files.as_ref(), &report);
        let proofs = config.proofs.clone().filter(|_| files.is_some());
        let shell = Rc::new(Shell {
            log: config.log,
            partition: config.partition,
            config,
            machine: RefCell::new(machine),
            ahead: sink.read_ahead(),
            sink,
            files,
            work: Event::new(),
            changed: Event::new(),
            stepped: Event::new(),
            told: Cell::new((high, high)),
            ended: Cell::new(false),
            background: Gate::new(),
            preparing: Cell::new(false),
            reserving: Cell::new(false),
            checkpointing: Cell::new(false),
            checkpoint_position: Cell::new(position),
            answers: RefCell::new(Vec::new()),
            tree: proofs.map(|proofs| Rc::new(tree::Tree::new(proofs))),
            complete_from: Cell::new(complete_from),
            keys: RefCell::new(None),
            compaction: RefCell::default(),
        });
        // Lives until the partition is closed; a core that ends without closing is a crash.
        spawn_durable("partition writer", writer::run(Rc::clone(&shell))).detach();
        let partition = Self { shell };
        partition.index_keys(partition.shell.config.key_index);
        partition.grow_tree();
        Ok((partition, report))
    }

    /// Takes the batches of one append, all or none, in order. The bytes are copied before this
    /// returns. Never waits: `Pending` is answered through [`Completions::completed`].
    pub fn append(&self, batches: &[u8], level: Durability, ticket: Ticket) -> AppendNow {
        let acks = Acks::Quorum;
        let wanted = Wanted { batches, is_sound: false, level, acks, ticket };
        self.append_with_ids(wanted, &mut NoIds)
    }

    /// As [`Partition::append`]; each batch gets the id of its first record from `ids`. `Busy` also if `ids` is not ready.
    pub fn append_with_ids(&self, wanted: Wanted<'_>, ids: &mut dyn RecordIds) -> AppendNow {
        let shell = &*self.shell;
        let answer = shell.machine.borrow_mut().append(wanted, ids, now());
        if !matches!(answer, AppendNow::Refused(_)) {
            shell.work.notify_all();
            shell.tell();
        }
        answer
    }

    /// How far it has come.
    #[must_use]
    pub fn watermarks(&self) -> Watermarks {
        self.shell.machine.borrow().watermarks()
    }

    /// The sessions whose transaction is open since before `time`: readers wait for these.
    #[must_use]
    pub fn open_transactions(&self, time: Timestamp) -> Vec<SessionId> {
        self.shell.machine.borrow().transactions().open_since(time)
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> PartitionStats {
        let stats = self.shell.machine.borrow().stats();
        let held = self.tier_use();
        PartitionStats {
            // The machine counts what the log has, wherever it is.
            file_bytes: stats.file_bytes.saturating_sub(held.remote_only_bytes),
            remote_segments: held.segments,
            remote_bytes: held.bytes,
            ..stats
        }
    }

    /// Takes another configuration, at once and without interrupting anybody: appends and readers go on. Resolves when
    /// everything that readers see has reached the new level. What no longer fits a smaller budget goes at the next
    /// append or expiry.
    ///
    /// # Errors
    /// If it is poisoned; then it stays as it was, for nothing more is appended to it. If the new level is not reached
    /// (see [`Self::flush`]); then what was appended before stays visible at its level, and the rest gets the new one.
    pub async fn alter(&self, changes: Changes) -> Result<(), AppendError> {
        let shell = &self.shell;
        {
            let mut machine = shell.machine.borrow_mut();
            if let Phase::Poisoned(fault) = machine.phase() {
                return Err(AppendError::Poisoned(fault));
            }
            machine.change(changes);
        }
        shell.work.notify_all();
        shell.tell();
        self.flush(changes.durability).await
    }

    /// The records that are known to be damaged, in the order in which that was found; an empty range where none is.
    #[must_use]
    pub fn damaged_ranges(&self) -> Vec<Range<Offset>> {
        let machine = self.shell.machine.borrow();
        machine.damages().iter().map(|damage| damage.offsets.clone()).collect()
    }

    /// What it was opened with.
    #[must_use]
    pub fn config(&self) -> &PartitionConfig {
        &self.shell.config
    }

    /// Resolves when a reader at `offset` can read at least `bytes_min` bytes of batches (and at
    /// least one), or the partition is closed. For an offset older than the tail it resolves at once.
    /// May be dropped at any time.
    pub async fn wait_beyond(&self, offset: Offset, bytes_min: usize) {
        let enough = (bytes_min as u64).max(1);
        loop {
            let changed = self.shell.changed.listen();
            let ready = {
                let machine = self.shell.machine.borrow();
                let serves = !matches!(machine.phase(), Phase::Closing | Phase::Closed);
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
    /// If it will not: the partition is poisoned or closed, has no space, or has no disk.
    pub async fn flush(&self, level: Durability) -> Result<(), AppendError> {
        let end = self.shell.machine.borrow().watermarks().end;
        self.reach(end, level).await.map(drop)
    }

    /// Has the next append look for space at once, if the last one found none: some was freed for it, which other partitions
    /// would take meanwhile.
    pub fn look_for_space(&self) {
        self.shell.machine.borrow_mut().look_for_space();
        self.shell.work.notify_all();
    }

    /// Takes no more appends, writes and syncs what is pending, answers it, marks the end as clean,
    /// writes a checkpoint and closes the files. Resolves when that is done; a second call waits for
    /// the first. Waiting readers are woken.
    pub async fn close(&self) {
        let shell = &self.shell;
        self.remember_commit_point().await;
        shell.machine.borrow_mut().close();
        shell.finish().await;
    }

    /// Stops at once and gives the files away: to the recycle directory up to its bound, the rest is
    /// removed. Pending appends are answered with `Closed`.
    ///
    /// # Errors
    /// If files cannot be moved or removed; deleting again goes on.
    pub async fn delete(&self) -> Result<(), OpenError> {
        let shell = &self.shell;
        shell.machine.borrow_mut().abandon();
        shell.deliver();
        shell.finish().await;
        let Some(files) = &shell.files else { return Ok(()) };
        // Without these files a directory that is half deleted recovers as what is left.
        for name in [TREE_STATE_NAME, MANIFEST_NAME, CHECKPOINT_NAME, DAMAGED_NAME] {
            segment_file::remove_if_there(&files.dir.join(name)).await?;
        }
        delete_files(&files.dir, &files.recycle).await
    }
}

/// Gives the segments in `dir` away and removes it.
///
/// # Errors
/// If files cannot be moved or removed.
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

impl Shell {
    /// Waits for the writer and the background, then closes the files.
    async fn finish(self: &Rc<Self>) {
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
            // Whoever opens or deletes the directory next shall have the last word.
            files.manifest.settle().await;
        }
    }

    /// Delivers answers and wakes who waits for the watermarks.
    fn deliver(&self) {
        let mut answers = self.answers.take();
        self.machine.borrow_mut().take_answers(&mut answers);
        for (ticket, outcome) in answers.drain(..) {
            self.sink.completed(ticket, outcome);
        }
        self.answers.replace(answers);
        if let Some(tree) = &self.tree {
            tree.written(self.machine.borrow().written_bytes());
        }
        self.tell();
        self.stepped.notify_all();
    }

    /// Wakes the tasks that wait for the commit point or the high watermark, if one has moved.
    fn tell(&self) {
        let machine = self.machine.borrow();
        let high = (machine.committed(), machine.visible());
        drop(machine);
        if self.told.replace(high) != high {
            self.changed.notify_all();
        }
    }

    /// The header of the next segment, before it has a base offset.
    fn next_header(&self) -> SegmentHeader {
        let Settings { epoch, segment_bytes, .. } = *self.machine.borrow().settings();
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

fn settings_of(config: &PartitionConfig) -> Settings {
    let memory = match &config.storage {
        Storage::Durable { .. } => None,
        Storage::Memory { bytes_max, ttl } => Some((*bytes_max, *ttl)),
    };
    Settings {
        epoch: config.epoch,
        durability: config.durability,
        segment_bytes: config.segment_bytes,
        tail_bytes: config.tail_bytes as u64,
        unhashed_bytes: config.proofs.as_ref().map_or(0, |_| MERKLE_KEPT_BYTES),
        memory,
        life: config.life,
        tiering: config.tiering,
    }
}

#[cfg(test)]
mod tests;
