//! Derives the settings and the directories of a partition from its log's entry in the catalog.

use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::partition::{PartitionConfig, Proofs, Storage};
use pyralog_log::partition_file::Partition;
use pyralog_log::proof::NodeKey;
use pyralog_log::retention::{RetentionLimits, SegmentLifecycle};
use pyralog_wire::message::LogProperty;
use pyralog_wire::{Integrity, LogConfig};

use super::{OwnedPartition, tiering};
use crate::catalog::LogEntry;
use crate::data_dir::RECYCLE_SHARED;
use crate::shard::CoreContext;

/// Returns the directory of recycled segment files, which all cores share. Earlier releases had one such directory per
/// core. The shared directory has the name of the first core's directory, so earlier releases also find its files.
pub(crate) fn recycle_directory(data: &Path) -> PathBuf {
    data.join("recycle").join(RECYCLE_SHARED)
}

/// Returns the retention and segment age settings of a log.
pub(super) fn lifecycle_of(config: &LogConfig) -> SegmentLifecycle {
    let bound = |value: u64| (value > 0).then_some(value);
    let time = |ms: u64| bound(ms).map(Duration::from_millis);
    let retention = RetentionLimits {
        age: time(config.retention.age_ms),
        bytes: bound(config.retention.bytes),
    };
    SegmentLifecycle { segment_age: time(config.segment_age_ms), retention }
}

/// Returns the configuration of a log's partition. The tail cache has the default size, which is meant for a partition
/// without readers.
pub(crate) fn partition_config(
    entry: &LogEntry,
    partition: PartitionId,
    storage: Storage,
) -> PartitionConfig {
    PartitionConfig {
        durability: entry.config.durability,
        segment_bytes: entry.config.segment_bytes,
        key_index: entry.config.key_index,
        lifecycle: lifecycle_of(&entry.config),
        tiering: tiering(&entry.config),
        ..PartitionConfig::new(entry.id, partition, storage)
    }
}

/// Applies the properties of a log that start a compaction run, and returns the percentage of dirty bytes that a run needs.
///
/// To keep a maximum lag, the time that remains after the minimum lag is split in two. A record stays in the active
/// segment for at most one half, and then waits at most one half for a run.
pub(super) async fn prepare_compaction(
    core: &CoreContext,
    owned: &OwnedPartition,
    partition: &Partition,
) -> u32 {
    let property = |name| core.catalog.borrow().property(owned.log(), name).map(str::to_owned);
    if let Some(max_ms) =
        property(LogProperty::COMPACTION_LAG_MAX).and_then(|it| it.parse::<u64>().ok())
    {
        let half =
            Duration::from_millis(max_ms.saturating_sub(owned.config().compaction.lag_ms) / 2);
        partition.roll_if_older_than(half, core.wall()).await;
        if Duration::from_micros(core.wall().since_us(partition.compaction_stats().ran)) >= half {
            return 0;
        }
    }
    let ratio = property(LogProperty::DIRTY_RATIO).and_then(|it| it.parse::<f64>().ok());
    let percent = ratio.and_then(|ratio| (0..=100).rfind(|it| f64::from(*it) <= ratio * 100.0));
    percent.unwrap_or(core.config.housekeeping.compaction_dirty_percent)
}

/// Returns the proof settings for a log's partitions, if it has proofs. A memory-only server has none.
pub(crate) fn proofs(
    config: &LogConfig,
    cluster: u64,
    key: &NodeKey,
    interval: Duration,
) -> Option<Proofs> {
    let key = match config.integrity {
        Integrity::None => return None,
        Integrity::Hash => None,
        Integrity::Signed => Some(key.clone()),
    };
    Some(Proofs { cluster, interval, key })
}

/// Returns the directory that holds a log's partitions.
pub(crate) fn log_directory(data: &Path, log: LogId) -> PathBuf {
    data.join("logs").join(log.to_string())
}
