//! The partitions that a core owns: opened at startup or creation, closed at shutdown, and removed at deletion.
//!
//! A partition that cannot be opened, or whose file has failed, stays in the core's list together with the cause.
//! Requests for that partition fail with the cause, and the node reports that it is not ready. All other partitions are
//! still served.

mod aging;
mod compaction_horizon;
pub(crate) mod deleted_logs;
pub(crate) mod disk_space;
pub(crate) mod evidence;
pub(crate) mod growth;
pub(crate) mod housekeeping;
mod leaving;
mod memory_replicas;
mod reopening;
pub(crate) mod scrubber;
mod settings;
pub(crate) mod tier_owner;
pub(crate) mod tiering;
mod wire_stats;

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use hashbrown::HashMap;
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_log::partition::{
    AppendError, PartitionConfig, PartitionConfigChanges, Storage, Tiering,
};
use pyralog_log::partition_file::{Partition, RecordCount};
use pyralog_log::recovery::RecoveryReport;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::channel::{Event, FairLock};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{PartitionInfo, PartitionUsage};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, LogStorage};

use crate::catalog::LogEntry;
use crate::cluster::LeaderEpoch;
use crate::config::DataConfig;
use crate::limits::{OPENING_AT_ONCE, TAIL_BYTES_MAX, TAIL_BYTES_MIN};
use crate::metrics::{Counter, PartitionSnapshot};
use crate::ownership;
use crate::partitions::disk_space::DiskSpaceMonitor;
use crate::partitions::growth::{GrowthRate, GrowthSample};
use crate::request::replica_reads::ConfirmedWatermark;
use crate::service::append_queue::AppendQueues;
use crate::shard::{Shard, shard_number};
use crate::stripes::{Striping, has_stripes};
pub(crate) use memory_replicas::{check_first_replicas, require_memory_replicas};
use settings::lifecycle_of;
pub(crate) use settings::{log_directory, partition_config, proofs, recycle_directory};
use wire_stats::{compaction_info, store_info, tree_info};

type Key = (LogId, PartitionId);

/// The partitions of a core, by log and number.
#[derive(Debug, Default)]
pub(crate) struct Partitions {
    pub(crate) space: Rc<DiskSpaceMonitor>,
    /// Notified when a reader finds corrupt records of which another replica has a copy.
    pub(crate) corruption_found: Event,
    /// The appends that wait for a leader or for the disk.
    pub(crate) waiting: AppendQueues,
    /// Serializes the opening of partitions, so that a partition is opened only once even if two tasks find it missing.
    opening: FairLock,
    owned: RefCell<HashMap<Key, Rc<OwnedPartition>>>,
}

/// A partition that this core owns.
#[derive(Debug)]
pub(crate) struct OwnedPartition {
    log: LogId,
    partition: PartitionId,
    name: String,
    config: Cell<LogConfig>,
    growth: Cell<GrowthRate>,
    space: Rc<DiskSpaceMonitor>,
    state: RefCell<State>,
    /// The epoch that this node leads, if the log is replicated.
    leader_epoch: RefCell<Option<LeaderEpoch>>,
    /// The lock that a fenced append holds from the check of its fence until the partition has accepted it.
    pub(crate) fencing: FairLock,
    /// Keeps the messages to the next replica of a chain in order.
    pub(crate) forwarding: FairLock,
    /// Present if the partition spreads its batches over stripes.
    pub(crate) striping: Option<Rc<Striping>>,
    /// Ensures that only one task at a time closes and reopens the partition.
    opening: FairLock,
    /// The earliest time of the next attempt to reopen the partition.
    reopen_after: Cell<Monotonic>,
    /// The earliest time of the next attempt to repair the partition, and the backoff that led to it.
    pub(crate) repair_backoff: Cell<(Monotonic, Duration)>,
    /// The newest high watermark that the leader has confirmed to this replica, for bounded reads.
    pub(crate) confirmed: Cell<Option<ConfirmedWatermark>>,
    /// All replicas are known to be compacted below this offset.
    compacted_everywhere: Cell<Offset>,
}

#[derive(Debug, Clone)]
enum State {
    Open(Partition),
    /// The partition could not be opened, for the given reason.
    Failed(String),
}

impl OwnedPartition {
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
    pub(crate) fn set_led_epoch(&self, reign: Option<LeaderEpoch>) {
        let before = self.leader_epoch.replace(reign);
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
        let (watermarks, stats) = (partition.watermarks(), partition.stats());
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
}

impl Partitions {
    pub(crate) fn get(&self, log: LogId, partition: PartitionId) -> Option<Rc<OwnedPartition>> {
        self.owned.borrow().get(&(log, partition)).cloned()
    }

    pub(crate) fn len(&self) -> usize {
        self.owned.borrow().len()
    }

    pub(crate) fn is_opening(&self) -> bool {
        self.opening.try_take().is_none()
    }

    /// Releases all partitions, to break their reference cycles with the core's state.
    pub(crate) fn clear(&self) {
        self.waiting.clear();
        self.owned.take();
    }

    /// Returns all partitions, ordered by log and number.
    pub(crate) fn all(&self) -> Vec<Rc<OwnedPartition>> {
        let owned = self.owned.borrow();
        let ordered: BTreeMap<Key, Rc<OwnedPartition>> =
            owned.iter().map(|(key, owned)| (*key, Rc::clone(owned))).collect();
        ordered.into_values().collect()
    }

    /// Returns the partitions of a log, ordered by number.
    pub(crate) fn of_log(&self, log: LogId) -> Vec<Rc<OwnedPartition>> {
        self.all().into_iter().filter(|owned| owned.log == log).collect()
    }

    fn insert(&self, owned: OwnedPartition) {
        let key = (owned.log, owned.partition);
        let before = self.owned.borrow_mut().insert(key, Rc::new(owned));
        assert!(before.is_none(), "partition {key:?} is opened only once");
    }

    fn remove(&self, log: LogId, partition: PartitionId) {
        self.owned.borrow_mut().remove(&(log, partition));
    }

    pub(crate) fn remove_log(&self, log: LogId) -> Vec<Rc<OwnedPartition>> {
        let removed = self.of_log(log);
        self.owned.borrow_mut().retain(|(of, _), _| *of != log);
        removed
    }
}

/// Summarizes a recovery in one line. Returns `None` after a clean open.
pub(crate) fn recovery_line(report: &RecoveryReport) -> Option<String> {
    let mut parts = Vec::new();
    if let Some(cut) = &report.truncation {
        parts.push(format!("unfinished writes were truncated at offset {}", cut.offset));
        if cut.dropped_below > cut.offset {
            parts.push(format!(
                "the records after them were dropped, up to offset {}",
                cut.dropped_below
            ));
        }
    }
    parts.extend(report.corrupt_ranges.iter().map(|damage| format!("damaged: {damage}")));
    if parts.is_empty() && !report.clean && report.end > report.low {
        let bytes = report.scanned_bytes;
        parts.push(format!("not closed cleanly: {bytes} bytes were scanned, nothing is missing"));
    }
    if report.rewritten_bytes > 0 {
        parts.push(format!("{} bytes at the end were written again", report.rewritten_bytes));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

impl Shard {
    /// Opens this core's partitions of the given logs, a few at a time, and skips those that are already open. Returns
    /// one line for each partition that did not open cleanly.
    pub(crate) async fn open_logs(self: &Rc<Self>, logs: &[LogEntry]) -> Vec<String> {
        let _turn = self.partitions.opening.take().await;
        let left_over = self.unassigned_local_partitions(logs).await;
        let mine = logs.iter().flat_map(|entry| {
            (0..entry.config.partitions)
                .map(PartitionId::new)
                .filter(|partition| {
                    ownership::owner(entry.id, *partition, self.shards) == self.index
                        && self.partitions.get(entry.id, *partition).is_none()
                        && (self.keeps(entry.id, *partition)
                            || left_over.contains(&(entry.id, *partition)))
                })
                .map(move |partition| (entry, partition))
        });
        let mine: Vec<_> = mine.collect();
        let tail_bytes = self.tail_bytes(self.partitions.len() + mine.len());
        let lines: Vec<Option<String>> = stream::iter(mine)
            .map(|(entry, partition)| self.open_one(entry, partition, tail_bytes))
            .buffered(OPENING_AT_ONCE)
            .collect()
            .await;
        self.remove_moved_replicas(self.partitions.all());
        lines.into_iter().flatten().collect()
    }

    /// Returns the tail cache size of each partition if the core has `partitions` partitions.
    fn tail_bytes(&self, partitions: usize) -> usize {
        let share = self.config.memory.tail_bytes / (partitions.max(1) as u64);
        usize::try_from(share.clamp(TAIL_BYTES_MIN, TAIL_BYTES_MAX)).unwrap_or(usize::MAX)
    }

    async fn open_one(
        self: &Rc<Self>,
        entry: &LogEntry,
        partition: PartitionId,
        tail_bytes: usize,
    ) -> Option<String> {
        let striping = has_stripes(&self.catalog.borrow(), entry.id).then(Rc::default);
        let (state, line) = self.open_files(entry, partition, tail_bytes).await;
        self.partitions.insert(OwnedPartition {
            log: entry.id,
            partition,
            name: entry.name.clone(),
            config: Cell::new(entry.config),
            growth: Cell::new(GrowthRate::new(time::now())),
            space: Rc::clone(&self.partitions.space),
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
        });
        if let Some(owned) = self.partitions.get(entry.id, partition) {
            self.update_leadership(&owned);
            if self.catalog.borrow().get(entry.id).is_some_and(|now| now.config != entry.config) {
                self.refresh_settings(&owned).await;
            }
        }
        line
    }

    /// Opens a partition. If it did not open cleanly, also logs a message and returns that message.
    async fn open_files(
        self: &Rc<Self>,
        entry: &LogEntry,
        partition: PartitionId,
        tail_bytes: usize,
    ) -> (State, Option<String>) {
        let storage = self.storage(entry, partition);
        let interval = self.config.checkpoint_interval;
        let proofs = proofs(&entry.config, self.identity.cluster_id, self.key(), interval);
        let directory = self.directory.as_ref();
        let is_replica = directory.is_some_and(|directory| directory.is_replicated(entry.id));
        let config = partition_config(entry, partition, storage);
        let replica_dir = self.replica_directory(entry, partition);
        let opened = async {
            let key = self.key_of(entry.id).await?;
            let config =
                PartitionConfig { tail_bytes, proofs, key, is_replica, replica_dir, ..config };
            self.open_checked(config, entry.config.storage).await
        };
        let place = format!("log {} partition {partition}", entry.name);
        let (state, line) = match Box::pin(opened).await {
            Ok((partition, report)) => {
                self.count_recovery(&report);
                let line = recovery_line(&report).map(|line| format!("{place}: {line}"));
                (State::Open(partition), line)
            }
            Err(cause) => {
                let line = Some(format!("{place} could not be opened: {cause}"));
                (State::Failed(cause), line)
            }
        };
        match (&line, &state) {
            (Some(line), State::Failed(_)) => tracing::error!(shard = self.index, "{line}"),
            (Some(line), State::Open(_)) => tracing::warn!(shard = self.index, "{line}"),
            (None, _) => tracing::debug!(shard = self.index, "{place} is open"),
        }
        (state, line)
    }

    /// Returns whether this node stores a partition, as a replica or as the only copy.
    fn keeps(&self, log: LogId, partition: PartitionId) -> bool {
        let key = PartitionKey { log, partition };
        self.directory.as_ref().is_none_or(|it| it.keeps(log, partition) || it.is_in_epoch(key))
    }

    fn storage(&self, entry: &LogEntry, partition: PartitionId) -> Storage {
        if let (DataConfig::Dir(data), LogStorage::Durable) =
            (&self.config.data, entry.config.storage)
        {
            let dir = log_directory(data, entry.id).join(partition.to_string());
            return Storage::Durable { dir, recycle: recycle_directory(data) };
        }
        let (bytes_max, ttl) = self.memory_limits(entry);
        Storage::Memory { bytes_max, ttl }
    }

    /// Adds the results of a recovery to the metrics.
    fn count_recovery(&self, report: &RecoveryReport) {
        if report.truncation.is_some() {
            self.metrics.add(Counter::TornTails, 1);
        }
        self.metrics.add(Counter::DamagedRanges, report.corrupt_ranges.len() as u64);
    }

    /// Applies a log's new configuration to its partitions, and tries again to open the partitions that failed to open.
    /// Returns any problems.
    pub(crate) async fn alter_log(self: &Rc<Self>, entry: &LogEntry) -> Vec<String> {
        let mut problems = Vec::new();
        for owned in self.partitions.of_log(entry.id) {
            let state = owned.state.borrow().clone();
            if let State::Open(partition) = &state {
                if let Err(error) = self.apply_settings(&owned, partition, entry).await {
                    let place = format!("log {} partition {}", entry.name, owned.partition);
                    problems.push(format!("{place}: {error}"));
                }
            } else {
                self.partitions.remove(entry.id, owned.partition);
                let tail_bytes = self.tail_bytes(self.partitions.len() + 1);
                problems.extend(self.open_one(entry, owned.partition, tail_bytes).await);
            }
        }
        self.housekeeping_due.notify_all();
        problems
    }

    async fn apply_settings(
        &self,
        owned: &OwnedPartition,
        partition: &Partition,
        entry: &LogEntry,
    ) -> Result<(), AppendError> {
        if owned.config.replace(entry.config).compaction != entry.config.compaction {
            // Stop the current compaction run, because it may take hours. If compaction is still needed, the next run
            // uses the new settings.
            partition.stop_compaction();
        }
        partition.index_keys(entry.config.key_index);
        self.apply_replication_mode(owned);
        let memory =
            (entry.config.storage == LogStorage::Memory).then(|| self.memory_limits(entry));
        let LogConfig { durability, segment_bytes, .. } = entry.config;
        let (lifecycle, tiering) = (lifecycle_of(&entry.config), tiering(&entry.config));
        partition
            .alter(PartitionConfigChanges { durability, segment_bytes, memory, lifecycle, tiering })
            .await
    }

    /// Applies the current settings to a partition that has just been opened, because its log may have been altered in the
    /// meantime. With an outdated retention, it would delete records that the log must keep.
    async fn refresh_settings(&self, owned: &OwnedPartition) {
        let entry = self.catalog.borrow().get(owned.log).cloned();
        if let (Some(entry), Ok(partition)) = (entry, owned.partition()) {
            // After an error the partition has failed, and is opened again before it is used.
            self.apply_settings(owned, &partition, &entry).await.ok();
        }
    }

    /// Deletes this core's partitions of a log. Returns any problems.
    pub(crate) async fn delete_log(&self, entry: &LogEntry) -> Vec<String> {
        let mut problems = Vec::new();
        for owned in self.partitions.remove_log(entry.id) {
            owned.set_led_epoch(None);
            let state = owned.state.borrow().clone();
            if let State::Open(partition) = &state
                && let Err(error) = partition.delete().await
            {
                let place = format!("log {} partition {}", entry.name, owned.partition);
                problems.push(format!("the files of {place} could not be removed: {error}"));
            }
        }
        for problem in &problems {
            tracing::error!(shard = self.index, "{problem}");
        }
        problems
    }

    /// Syncs and closes all partitions, regardless of their logs' durability levels.
    pub(crate) async fn close_partitions(&self) {
        let all = self.partitions.all();
        let closing = stream::iter(all).map(|owned| async move {
            owned.set_led_epoch(None);
            let state = owned.state.borrow().clone();
            if let State::Open(partition) = &state {
                partition.close().await;
                if let Some(fault) = partition.stats().fault {
                    tracing::error!(
                        log = owned.name,
                        partition = owned.partition.get(),
                        %fault,
                        "a partition did not close cleanly; recovery will check it"
                    );
                }
            }
        });
        closing.buffer_unordered(OPENING_AT_ONCE).collect::<Vec<()>>().await;
    }
}

/// Returns the tiering settings of a log.
const fn tiering(config: &LogConfig) -> Tiering {
    Tiering {
        is_enabled: config.is_tiered,
        local_age: Duration::from_millis(config.retention.local_age_ms),
        local_bytes: config.retention.local_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_of_a_recovery_says_how_much_it_read_and_wrote_again() {
        assert_eq!(
            recovery_line(&RecoveryReport { clean: true, ..RecoveryReport::default() }),
            None
        );
        let end = Offset::new(7);
        let report = RecoveryReport {
            scanned_bytes: 8192,
            rewritten_bytes: 4096,
            end,
            ..RecoveryReport::default()
        };
        let line = "not closed cleanly: 8192 bytes were scanned, nothing is missing; \
                    4096 bytes at the end were written again";
        assert_eq!(recovery_line(&report).as_deref(), Some(line));
    }
}
