//! Converts partition statistics to their wire protocol form.

use pyralog_log::compaction::CompactionStats;
use pyralog_log::ids::{Offset, Timestamp};
use pyralog_log::partition::TreeStatus;
use pyralog_log::partition_file::TierUsage;
use pyralog_wire::message::{CompactionInfo, StoreInfo, TreeInfo};

pub(super) fn compaction_info(stats: &CompactionStats) -> CompactionInfo {
    CompactionInfo {
        ran: stats.ran,
        clean: stats.clean,
        bytes: stats.bytes,
        dirty_bytes: stats.dirty_bytes,
        removed_records: stats.removed_records,
        removed_tombstones: stats.removed_tombstones,
    }
}

pub(super) fn store_info(tier: &TierUsage) -> StoreInfo {
    let count = |segments: u64| u32::try_from(segments).unwrap_or(u32::MAX);
    StoreInfo {
        segments: count(tier.segments),
        bytes: tier.bytes,
        remote_only_segments: count(tier.remote_only),
        remote_only_bytes: tier.remote_only_bytes,
        waiting_segments: count(tier.waiting),
        waiting_bytes: tier.waiting_bytes,
    }
}

pub(super) fn tree_info(status: &TreeStatus) -> TreeInfo {
    let checkpoint = status.published.map(|published| published.checkpoint);
    TreeInfo {
        batches: status.batches,
        lag_records: status.lag_records,
        checkpoint_end: checkpoint.map_or(Offset::ZERO, |checkpoint| checkpoint.end_offset),
        checkpoint_time: checkpoint.map_or(Timestamp::ZERO, |checkpoint| checkpoint.time),
        is_failed: status.fault.is_some(),
    }
}
