//! One partition of a core: its handle or its failure, and the state that outlives a reopening.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_log::partition_file::{Partition, RecordCount};
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::channel::{FairLock, FairLockGuard};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::error::busy;
use pyralog_wire::message::{PartitionInfo, PartitionUsage};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, LogStorage};

use super::wire_stats::{compaction_info, store_info, tree_info};
use crate::catalog::LogEntry;
use crate::metrics::PartitionSnapshot;
use crate::ownership::shard_number;
use crate::partitions::LeaderEpoch;
use crate::partitions::disk_space::DiskSpaceMonitor;
use crate::partitions::growth::{GrowthRate, GrowthSample};
use crate::request::replica_reads::ConfirmedWatermark;
use crate::stripes::Striping;

/// A partition that this core owns.
#[derive(Debug)]
pub(crate) struct OwnedPartition {
    pub(super) log: LogId,
    pub(super) partition: PartitionId,
    pub(super) name: String,
    pub(super) config: Cell<LogConfig>,
    growth: Cell<GrowthRate>,
    space: Rc<DiskSpaceMonitor>,
    pub(super) state: RefCell<State>,
    /// The epoch that this node leads, if the log is replicated.
    leader_epoch: RefCell<Option<LeaderEpoch>>,
    /// The lock that a fenced append holds from the check of its fence until the partition has accepted it.
    pub(crate) fencing: FairLock,
    /// Keeps the messages to the next replica of a chain in order.
    pub(crate) forwarding: FairLock,
    /// Present if the partition spreads its batches over stripes.
    pub(crate) striping: Option<Rc<Striping>>,
    /// Ensures that only one task at a time closes and reopens the partition.
    pub(super) opening: FairLock,
    /// The earliest time of the next attempt to reopen the partition.
    pub(super) reopen_after: Cell<Monotonic>,
    /// The earliest time of the next attempt to repair the partition, and the backoff that led to it.
    pub(crate) repair_backoff: Cell<(Monotonic, Duration)>,
    /// The newest high watermark that the leader has confirmed to this replica, for bounded reads.
    pub(crate) confirmed: Cell<Option<ConfirmedWatermark>>,
    /// All replicas are known to be compacted below this offset.
    pub(super) compacted_everywhere: Cell<Offset>,
    /// The reason why the last attempt to remove erased records failed, or an empty text.
    pub(crate) erasure_problem: RefCell<String>,
}

#[derive(Debug, Clone)]
pub(super) enum State {
    Open(Partition),
    /// The partition could not be opened, for the given reason.
    Failed(String),
}

impl OwnedPartition {
    pub(super) fn new(
        entry: &LogEntry,
        partition: PartitionId,
        state: State,
        space: Rc<DiskSpaceMonitor>,
        striping: Option<Rc<Striping>>,
    ) -> Self {
        Self {
            log: entry.id,
            partition,
            name: entry.name.clone(),
            config: Cell::new(entry.config),
            growth: Cell::new(GrowthRate::new(time::now())),
            space,
            state: RefCell::new(state),
            leader_epoch: RefCell::default(),
            fencing: FairLock::default(),
            forwarding: FairLock::default(),
            striping,
            opening: FairLock::default(),
            reopen_after: Cell::default(),
            repair_backoff: Cell::default(),
            confirmed: Cell::default(),
            compacted_everywhere: Cell::default(),
            erasure_problem: RefCell::default(),
        }
    }

    pub(crate) const fn log(&self) -> LogId {
        self.log
    }

    pub(crate) const fn key(&self) -> PartitionKey {
        PartitionKey { log: self.log, partition: self.partition }
    }

    /// Samples the amount appended so far, to compute the append rate.
    pub(crate) fn sample_growth(&self) {
        self.growth.set(self.growth.get().after(self.appended()));
    }

    /// Returns the epoch that this node leads, if any.
    pub(crate) fn led_epoch(&self) -> Ref<'_, Option<LeaderEpoch>> {
        self.leader_epoch.borrow()
    }

    /// Replaces the epoch that this node leads. `None` ends its leadership.
    pub(crate) fn set_led_epoch(&self, epoch: Option<LeaderEpoch>) {
        let before = self.leader_epoch.replace(epoch);
        drop(before);
    }

    fn appended(&self) -> GrowthSample {
        let at = time::now();
        match &*self.state.borrow() {
            State::Open(partition) => {
                let stats = partition.stats();
                GrowthSample { at, records: stats.records, bytes: stats.bytes }
            }
            State::Failed(_) => GrowthSample { at, records: 0, bytes: 0 },
        }
    }

    /// Returns the partition's size and append rate.
    pub(crate) async fn usage(&self) -> PartitionUsage {
        let state = self.state.borrow().clone();
        let RecordCount { records, is_exact } = match &state {
            State::Open(partition) => partition.record_count().await,
            State::Failed(_) => RecordCount::default(),
        };
        let snapshot = self.snapshot(0);
        let (records_per_second, bytes_per_second) = self.growth.get().per_second(self.appended());
        PartitionUsage {
            log: self.log,
            partition: self.partition,
            records,
            is_exact,
            bytes: snapshot.bytes + snapshot.tier.remote_only_bytes,
            records_per_second,
            bytes_per_second,
        }
    }

    /// Returns the name of the partition's log.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the partition's number within its log.
    pub(crate) const fn number(&self) -> PartitionId {
        self.partition
    }

    /// Returns the configuration of the partition's log.
    pub(crate) fn config(&self) -> LogConfig {
        self.config.get()
    }

    /// Returns the open partition, or the error for its requests if it could not be opened.
    pub(crate) fn partition(&self) -> Result<Partition, ErrorReply> {
        match &*self.state.borrow() {
            State::Open(partition) => Ok(partition.clone()),
            State::Failed(cause) => Err(ErrorReply::new(
                ErrorCode::StorageFailed,
                format!(
                    "the partition could not be opened: {cause}; repair the cause and restart the server"
                ),
            )),
        }
    }

    /// Returns the reason why the partition accepts no appends, if it has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.state.borrow() {
            State::Open(partition) => {
                let stats = partition.stats();
                stats.fault.filter(|_| stats.poisoned).map(|fault| fault.to_string())
            }
            State::Failed(cause) => Some(cause.clone()),
        }
    }

    /// Returns the cause and the remedy if the partition temporarily rejects appends.
    fn space_problem(&self) -> Option<String> {
        // The disk space problem is tracked per core, because if one durable partition runs out of space, the next
        // append to any other is affected too.
        let has_files = self.config.get().storage == LogStorage::Durable;
        let is_open = matches!(*self.state.borrow(), State::Open(_));
        self.space.problem().filter(|_| has_files && is_open).map(str::to_owned)
    }

    /// Returns the partition's state for clients.
    pub(crate) fn info(&self, shard: usize) -> PartitionInfo {
        let snapshot = self.snapshot(shard);
        PartitionInfo {
            partition: snapshot.partition,
            shard: shard_number(shard),
            failed: snapshot.failed.is_some(),
            segments: u32::try_from(snapshot.segments).unwrap_or(u32::MAX),
            low: snapshot.low,
            high: snapshot.high,
            end: snapshot.end,
            bytes: snapshot.bytes,
            damaged_ranges: u32::try_from(snapshot.corrupt_ranges.len()).unwrap_or(u32::MAX),
            compaction: compaction_info(&snapshot.compaction),
            store: store_info(&snapshot.tier),
            tree: snapshot.tree.as_ref().map(tree_info),
        }
    }

    /// Returns the partition's state for metrics and status output.
    pub(crate) fn snapshot(&self, shard: usize) -> PartitionSnapshot {
        let empty = PartitionSnapshot {
            log: self.log,
            name: self.name.clone(),
            partition: self.partition,
            shard,
            failed: self.failure(),
            starved: self.space_problem(),
            ..PartitionSnapshot::default()
        };
        let State::Open(partition) = &*self.state.borrow() else { return empty };
        let watermarks = partition.watermarks();
        let stats = partition.stats();
        PartitionSnapshot {
            low: watermarks.low,
            high: watermarks.high,
            end: watermarks.end,
            // Count only the files of a durable log, because the records that it has in memory are also in its files.
            bytes: if stats.segments > 0 { stats.file_bytes } else { stats.memory_bytes },
            segments: stats.segments,
            sessions: stats.sessions,
            evicted: stats.evicted_records,
            removed: stats.removed_records,
            removed_bytes: stats.removed_bytes,
            corrupt_ranges: partition
                .damaged_ranges()
                .into_iter()
                .map(|offsets| (offsets.start.get(), offsets.end.get()))
                .collect(),
            tier: partition.tier_use(),
            compaction: partition.compaction_stats(),
            tree: partition.tree_status(),
            ..empty
        }
    }

    /// Acquires the exclusive right to close and reopen the replica. Returns `Busy` if another task holds it.
    pub(crate) fn begin_opening(&self) -> Result<FairLockGuard, ErrorReply> {
        self.opening.try_take().ok_or_else(|| busy("the replica is being opened"))
    }

    /// If the partition is open but has failed, marks it as not open, with `cause` as the reason why it could not be
    /// reopened.
    pub(crate) fn note_failure(&self, cause: &str) {
        let mut state = self.state.borrow_mut();
        if matches!(&*state, State::Open(partition) if partition.has_failed()) {
            *state = State::Failed(cause.to_owned());
        }
    }
}
