//! The partitions that a core owns: opened at startup or creation, closed at shutdown, and removed at deletion.
//!
//! A partition that cannot be opened, or whose file has failed, stays in the core's list together with the cause.
//! Requests for that partition fail with the cause, and the node reports that it is not ready. All other partitions are
//! still served.

mod aging;
mod compaction_horizon;
pub(crate) mod deleted_logs;
pub(crate) mod disk_space;
mod erasure;
pub(crate) mod evidence;
pub(crate) mod growth;
pub(crate) mod housekeeping;
mod leading;
mod leaving;
mod memory_replicas;
mod owned;
mod reopening;
pub(crate) mod scrubber;
mod settings;
mod shared_memory;
mod table;
pub(crate) mod tier_owner;
pub(crate) mod tiering;
mod wire_stats;

use std::cell::{OnceCell, RefCell};
use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::journal::{JOURNAL_DIRECTORY, Journal};
use pyralog_log::partition::{
    AppendError, Completions, PartitionConfig, PartitionConfigChanges, Storage, Tiering,
};
use pyralog_log::partition_file::Partition;
use pyralog_log::proof::NodeKey;
use pyralog_log::rate_limit::BackgroundRateLimiter;
use pyralog_log::recovery::RecoveryReport;
use pyralog_log::tier::Tier;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::channel::{Event, FairLock};
use pyralog_wire::{LogConfig, LogStorage};

use crate::catalog::LogEntry;
use crate::catalog::stripes::has_stripes;
use crate::config::DataConfig;
use crate::encryption::MasterKeyCache;
use crate::limits::{OPENING_AT_ONCE, TAIL_BYTES_MAX, TAIL_BYTES_MIN};
use crate::metrics::{Counter, PartitionSnapshot};
use crate::ownership;
use crate::partitions::disk_space::DiskSpaceMonitor;
use crate::service::append_queue::AppendQueues;
use crate::shard::CoreContext;
pub(crate) use leading::LeaderEpoch;
pub(crate) use owned::OwnedPartition;
use owned::State;
use settings::lifecycle_of;
pub(crate) use settings::{log_directory, partition_config, proofs, recycle_directory};
use table::PartitionTable;

/// The receiver of the events of a core's partitions.
pub(crate) trait PartitionEvents: Completions + Debug {
    /// Reports that the leadership of a partition may have changed. `newly_led` has just begun an epoch on this core.
    fn leadership_checked(&self, newly_led: Option<&OwnedPartition>);
}

/// The partitions of a core, by log and number, with the keys and the background resources that they share.
#[derive(Debug)]
pub(crate) struct Partitions {
    pub(crate) core: Rc<CoreContext>,
    events: Rc<dyn PartitionEvents>,
    key: OnceCell<NodeKey>,
    pub(crate) masters: MasterKeyCache,
    /// The object store, if the server has one.
    pub(crate) tier: Option<Tier>,
    /// The journal, if the server has a data directory.
    pub(crate) journal: Option<Rc<Journal>>,
    /// The rate limiter for all background reads and writes.
    pub(crate) limiter: BackgroundRateLimiter,
    /// Fires when a log is altered, so that retention runs immediately.
    housekeeping_due: Event,
    /// Fires when a log is altered, or a partition in memory needs a compaction run at once.
    pub(crate) compaction_due: Event,
    /// Fires when an erasure is committed or awaited.
    pub(crate) erasure_due: Event,
    /// Shard 0 only: fires when a deleted log has objects to remove.
    pub(crate) cleanup_due: Event,
    pub(crate) space: Rc<DiskSpaceMonitor>,
    /// Notified when a reader finds corrupt records of which another replica has a copy.
    pub(crate) corruption_found: Event,
    /// The appends that wait for a leader or for the disk.
    pub(crate) waiting: AppendQueues,
    /// Serializes the opening of partitions, so that a partition is opened only once even if two tasks find it missing.
    opening: FairLock,
    owned: RefCell<PartitionTable>,
}

impl Partitions {
    pub(crate) fn new(
        core: &Rc<CoreContext>,
        events: Rc<dyn PartitionEvents>,
        key: Option<NodeKey>,
        tier: Option<Tier>,
    ) -> Rc<Self> {
        let journal = core.config.data.path().map(|data| {
            Journal::new(
                data.join(JOURNAL_DIRECTORY),
                core.config.memory.journal_bytes,
                Rc::clone(&events) as Rc<_>,
            )
        });
        Rc::new(Self {
            core: Rc::clone(core),
            journal,
            events,
            key: key.map_or_default(OnceCell::from),
            masters: MasterKeyCache::new(core),
            tier,
            limiter: BackgroundRateLimiter::new(core.config.housekeeping.io_bytes_per_second),
            housekeeping_due: Event::new(),
            compaction_due: Event::new(),
            erasure_due: Event::new(),
            cleanup_due: Event::new(),
            space: Rc::default(),
            corruption_found: Event::new(),
            waiting: AppendQueues::default(),
            opening: FairLock::default(),
            owned: RefCell::default(),
        })
    }

    /// Returns the key with which the node signs checkpoints.
    ///
    /// # Panics
    /// Panics if the core has not booted yet.
    pub(crate) fn key(&self) -> &NodeKey {
        self.key.get().expect("a core has the key before it opens partitions")
    }

    /// Sets the node's signing key, unless it already has one.
    pub(crate) fn set_signing_key(&self, key: NodeKey) {
        self.key.get_or_init(|| key);
    }

    /// Returns the node's signing key, if it had one at startup.
    pub(crate) fn own_key(&self) -> Option<&NodeKey> {
        self.key.get()
    }

    /// Returns the state of all partitions for metrics and status output.
    pub(crate) fn snapshots(&self) -> Vec<PartitionSnapshot> {
        let snapshot = |owned: &Rc<OwnedPartition>| PartitionSnapshot {
            is_led: !self.core.is_replicated(owned.log) || owned.led_epoch().is_some(),
            is_refilling: self.is_refilling(owned),
            has_lost_state: self.has_lost_state(owned),
            ..owned.snapshot(self.core.index)
        };
        self.all().iter().map(snapshot).collect()
    }

    pub(crate) fn get(&self, log: LogId, partition: PartitionId) -> Option<Rc<OwnedPartition>> {
        self.owned.borrow().get(log, partition).cloned()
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
        self.owned.borrow().all()
    }

    /// Returns the partitions of a log, ordered by number.
    pub(crate) fn of_log(&self, log: LogId) -> Vec<Rc<OwnedPartition>> {
        self.owned.borrow().of_log(log)
    }

    fn insert(&self, owned: OwnedPartition) {
        self.owned.borrow_mut().insert(owned);
    }

    fn remove(&self, log: LogId, partition: PartitionId) {
        self.owned.borrow_mut().remove(log, partition);
    }

    pub(crate) fn remove_log(&self, log: LogId) -> Vec<Rc<OwnedPartition>> {
        self.owned.borrow_mut().remove_log(log)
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

impl Partitions {
    /// Opens this core's partitions of the given logs, a few at a time, and skips those that are already open. Returns
    /// one line for each partition that did not open cleanly.
    pub(crate) async fn open_logs(self: &Rc<Self>, logs: &[LogEntry]) -> Vec<String> {
        let _turn = self.opening.take().await;
        let left_over = self.unassigned_local_partitions(logs).await;
        let mine = logs.iter().flat_map(|entry| {
            (0..entry.config.partitions)
                .map(PartitionId::new)
                .filter(|partition| {
                    ownership::owner(entry.id, *partition, self.core.shards) == self.core.index
                        && self.get(entry.id, *partition).is_none()
                        && (self.keeps(entry.id, *partition)
                            || left_over.contains(&(entry.id, *partition)))
                })
                .map(move |partition| (entry, partition))
        });
        let mine: Vec<_> = mine.collect();
        let tail_bytes = self.tail_bytes(self.len() + mine.len());
        let lines: Vec<Option<String>> = stream::iter(mine)
            .map(|(entry, partition)| self.open_one(entry, partition, tail_bytes))
            .buffered(OPENING_AT_ONCE)
            .collect()
            .await;
        self.remove_moved_replicas(logs.iter().flat_map(|entry| self.of_log(entry.id)));
        lines.into_iter().flatten().collect()
    }

    /// Returns the tail cache size of each partition if the core has `partitions` partitions.
    fn tail_bytes(&self, partitions: usize) -> usize {
        let share = self.core.config.memory.tail_bytes / (partitions.max(1) as u64);
        usize::try_from(share.clamp(TAIL_BYTES_MIN, TAIL_BYTES_MAX)).unwrap_or(usize::MAX)
    }

    async fn open_one(
        self: &Rc<Self>,
        entry: &LogEntry,
        partition: PartitionId,
        tail_bytes: usize,
    ) -> Option<String> {
        let striping = has_stripes(&self.core.catalog.borrow(), entry.id).then(Rc::default);
        let (state, line) = self.open_files(entry, partition, tail_bytes).await;
        let space = Rc::clone(&self.space);
        self.insert(OwnedPartition::new(entry, partition, state, space, striping));
        if let Some(owned) = self.get(entry.id, partition) {
            self.update_leadership(&owned);
            if self
                .core
                .catalog
                .borrow()
                .get(entry.id)
                .is_some_and(|now| now.config != entry.config)
            {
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
        let interval = self.core.config.checkpoint_interval;
        let proofs = proofs(&entry.config, self.core.identity.cluster_id, self.key(), interval);
        let is_replica = self.core.is_replicated(entry.id);
        let config = partition_config(entry, partition, storage);
        let replica_dir = self.replica_directory(entry, partition);
        let opened = async {
            let key = self.masters.key_of(entry.id).await?;
            let config =
                PartitionConfig { tail_bytes, proofs, key, is_replica, replica_dir, ..config };
            self.open_checked(config, entry.config.storage).await
        };
        let place = format!("log {} partition {partition}", entry.name);
        let (state, line) = match Box::pin(opened).await {
            Ok((partition, report)) => {
                self.count_recovery(&report);
                self.share_memory(entry, &partition);
                let line = recovery_line(&report).map(|line| format!("{place}: {line}"));
                (State::Open(partition), line)
            }
            Err(cause) => {
                let line = Some(format!("{place} could not be opened: {cause}"));
                (State::Failed(cause), line)
            }
        };
        match (&line, &state) {
            (Some(line), State::Failed(_)) => tracing::error!(shard = self.core.index, "{line}"),
            (Some(line), State::Open(_)) => tracing::warn!(shard = self.core.index, "{line}"),
            (None, _) => tracing::debug!(shard = self.core.index, "{place} is open"),
        }
        (state, line)
    }

    /// Returns whether this node stores a partition, as a replica or as the only copy.
    fn keeps(&self, log: LogId, partition: PartitionId) -> bool {
        let key = PartitionKey { log, partition };
        self.core.directory().is_none_or(|it| it.keeps(log, partition) || it.is_in_epoch(key))
    }

    fn storage(&self, entry: &LogEntry, partition: PartitionId) -> Storage {
        if let (DataConfig::Dir(data), LogStorage::Durable) =
            (&self.core.config.data, entry.config.storage)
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
            self.core.metrics.add(Counter::TornTails, 1);
        }
        self.core.metrics.add(Counter::DamagedRanges, report.corrupt_ranges.len() as u64);
    }

    /// Applies a log's new configuration to its partitions, and tries again to open the partitions that failed to open.
    /// Returns any problems.
    pub(crate) async fn alter_log(self: &Rc<Self>, entry: &LogEntry) -> Vec<String> {
        let mut problems = Vec::new();
        for owned in self.of_log(entry.id) {
            let state = owned.state.borrow().clone();
            if let State::Open(partition) = &state {
                if let Err(error) = self.apply_settings(&owned, partition, entry).await {
                    let place = format!("log {} partition {}", entry.name, owned.partition);
                    problems.push(format!("{place}: {error}"));
                }
            } else {
                self.remove(entry.id, owned.partition);
                let tail_bytes = self.tail_bytes(self.len() + 1);
                problems.extend(self.open_one(entry, owned.partition, tail_bytes).await);
            }
        }
        self.housekeeping_due.notify_all();
        self.compaction_due.notify_all();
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
        self.share_memory(entry, partition);
        self.apply_replication_mode(owned);
        let memory =
            (entry.config.storage == LogStorage::Memory).then(|| self.memory_limits(entry));
        let LogConfig { durability, segment_bytes, .. } = entry.config;
        let lifecycle = lifecycle_of(&entry.config);
        let tiering = tiering(&entry.config);
        partition
            .alter(PartitionConfigChanges { durability, segment_bytes, memory, lifecycle, tiering })
            .await
    }

    /// Applies the current settings to a partition that has just been opened, because its log may have been altered in the
    /// meantime. With an outdated retention, it would delete records that the log must keep.
    async fn refresh_settings(&self, owned: &OwnedPartition) {
        let entry = self.core.catalog.borrow().get(owned.log).cloned();
        if let (Some(entry), Ok(partition)) = (entry, owned.partition()) {
            // After an error the partition has failed, and is opened again before it is used.
            self.apply_settings(owned, &partition, &entry).await.ok();
        }
    }

    /// Deletes this core's partitions of a log. Returns any problems.
    pub(crate) async fn delete_log(&self, entry: &LogEntry) -> Vec<String> {
        let mut problems = Vec::new();
        for owned in self.remove_log(entry.id) {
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
            tracing::error!(shard = self.core.index, "{problem}");
        }
        problems
    }

    /// Syncs and closes all partitions, regardless of their logs' durability levels.
    pub(crate) async fn close_all(&self) {
        let all = self.all();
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
    use pyralog_log::ids::Offset;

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
