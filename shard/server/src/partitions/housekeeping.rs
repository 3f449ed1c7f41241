//! Housekeeping: segment rolling, retention, compaction, compression and erasure for the partitions of a core.
//!
//! Each core runs four tasks. One rolls segments and removes the oldest ones, which is quick. The others compact, compress and
//! erase. They are separate because a run of these may take hours, and retention must free disk space meanwhile. Each task
//! processes one partition at a time, so the background load does not grow with the number of partitions. All record
//! I/O is throttled by the core's `BackgroundRateLimiter`. After each round the tasks sleep for
//! `housekeeping.interval`, or until a log is altered.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;
use pyralog_log::compaction::CompactionPolicy;
use pyralog_log::ids::Timestamp;
use pyralog_log::partition::TruncateError;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::channel::Listener;
use pyralog_runtime::{Class, spawn_into, time};

use super::aging::AgingClock;
use crate::groups::transactions;
use crate::metrics::Counter;
use crate::partitions::OwnedPartition;
use crate::shard::{CoreContext, Phase, Shard};
use crate::{compression, stripes};

/// Starts the housekeeping tasks, which run until the core stops serving.
pub(crate) fn start(shard: &Rc<Shard>) {
    let newest = opened_partitions(shard).filter_map(|(_, it)| it.last_append_time()).max();
    let clock = Rc::new(RefCell::new(AgingClock::new(shard.core.wall(), time::now(), newest)));
    // The tasks end when the core is quiesced.
    spawn_into(Class::Background, run_retention(Rc::clone(shard), Rc::clone(&clock))).detach();
    spawn_into(Class::Background, compact_all(Rc::clone(shard), clock)).detach();
    spawn_into(Class::Background, compress_all(Rc::clone(shard))).detach();
    spawn_into(Class::Background, erase_all(Rc::clone(shard))).detach();
    shard.partitions.start_fitting_memory();
}

/// Rolls segments and enforces retention on all partitions, round after round.
async fn run_retention(shard: Rc<Shard>, clock: Rc<RefCell<AgingClock>>) {
    while shard.core.phase() < Phase::Quiesced {
        let due = shard.partitions.housekeeping_due.listen();
        for (owned, partition) in opened_partitions(&shard) {
            owned.sample_growth();
            let now = clock.borrow_mut().now(shard.core.wall(), time::now());
            partition.roll_if_older(now).await;
            retain(&owned, &partition, now).await;
            stripes::reclaim::start(&shard, &owned);
            // Skip key-value spaces, because they end their own transactions.
            if shard.core.catalog.borrow().space(owned.log()).is_none() {
                transactions::abort_abandoned_transactions(&shard, &owned, &partition, now).await;
            }
            pyralog_runtime::yield_if_needed().await;
            if shard.core.phase() >= Phase::Quiesced {
                return;
            }
        }
        shard.partitions.keep_reserve().await;
        shard.core.metrics.add(Counter::HousekeepingRounds, 1);
        wait_for_next_round(&shard.core, due).await;
    }
}

/// Compacts the partitions of compacted logs.
async fn compact_all(shard: Rc<Shard>, clock: Rc<RefCell<AgingClock>>) {
    while shard.core.phase() < Phase::Quiesced {
        let due = shard.partitions.compaction_due.listen();
        for (owned, partition) in opened_partitions(&shard) {
            let now = clock.borrow_mut().now(shard.core.wall(), time::now());
            compact(&shard, &owned, &partition, now).await;
            pyralog_runtime::yield_if_needed().await;
            if shard.core.phase() >= Phase::Quiesced {
                return;
            }
        }
        wait_for_next_round(&shard.core, due).await;
    }
}

/// Removes the records of pending erasures.
async fn erase_all(shard: Rc<Shard>) {
    while shard.core.phase() < Phase::Quiesced {
        let due = shard.partitions.erasure_due.listen();
        for (owned, partition) in opened_partitions(&shard) {
            shard.partitions.apply_erasures(&owned, &partition).await;
            pyralog_runtime::yield_if_needed().await;
            if shard.core.phase() >= Phase::Quiesced {
                return;
            }
        }
        wait_for_next_round(&shard.core, due).await;
    }
}

/// Compresses closed segments, one of each partition in turn.
async fn compress_all(shard: Rc<Shard>) {
    let core = &shard.core;
    let delay_us =
        i64::try_from(core.config.housekeeping.compression_delay.as_micros()).unwrap_or(i64::MAX);
    while core.phase() < Phase::Quiesced {
        let (due, mut has_more) = (shard.partitions.housekeeping_due.listen(), false);
        for owned in shard.partitions.all() {
            let Some(partition) = compression::compressible(core, &owned) else { continue };
            let time = Timestamp::new(core.wall().get().saturating_sub(delay_us));
            partition.roll_if_idle(time).await;
            has_more |=
                compression::compress_segment(&shard.partitions, &owned, &partition, time).await;
            pyralog_runtime::yield_if_needed().await;
            if core.phase() >= Phase::Quiesced {
                return;
            }
        }
        if !has_more {
            wait_for_next_round(core, due).await;
        }
    }
}

/// Returns the partitions that are open. Partitions that failed to open are skipped, because they report their error in
/// response to requests.
fn opened_partitions(
    shard: &Shard,
) -> impl Iterator<Item = (Rc<OwnedPartition>, Partition)> + use<> {
    let all = shard.partitions.all().into_iter();
    all.filter_map(|owned| owned.partition().ok().map(|partition| (owned, partition)))
}

/// Resolves when the next round is due, or the core stops.
async fn wait_for_next_round(core: &CoreContext, due: Listener) {
    let woken = select(due, core.lifecycle.changed());
    // An error means that the interval has elapsed.
    time::timeout(core.config.housekeeping.interval, woken).await.ok();
}

/// Removes superseded records from a partition of a compacted log, if enough of it is dirty.
async fn compact(shard: &Shard, owned: &OwnedPartition, partition: &Partition, now: Timestamp) {
    let config = owned.config().compaction;
    let settings = shard.core.config.housekeeping;
    if !config.is_on {
        return;
    }
    // This may close a segment, so it comes first.
    let dirty_percent = super::settings::prepare_compaction(&shard.core, owned, partition).await;
    let Some(erasable_end) = shard.partitions.compacted_everywhere(owned, partition).await else {
        return;
    };
    // The map of keys is not part of the budget of a memory-only server, so it must be small beside it.
    let memory_bytes_max =
        shard.core.memory_budget.as_ref().map_or(u64::MAX, |it| it.bytes_max() / 32);
    let policy = CompactionPolicy {
        now_max: now,
        erasable_end,
        lag: Duration::from_millis(config.lag_ms),
        tombstones: Duration::from_millis(config.tombstone_ms),
        dirty_percent,
        memory_bytes: usize::try_from(settings.compaction_memory_bytes.min(memory_bytes_max))
            .unwrap_or(usize::MAX),
    };
    let before = partition.compaction_stats();
    let outcome = Box::pin(partition.compact(&policy, &shard.partitions.limiter)).await;
    let after = partition.compaction_stats();
    let log = owned.name();
    let number = owned.number().get();
    if after.passes > before.passes {
        let records = after.removed_records - before.removed_records;
        let tombstones = after.removed_tombstones - before.removed_tombstones;
        let passes = after.passes - before.passes;
        let clean = after.clean;
        tracing::info!(log, partition = number, records, tombstones, passes, %clean, "compaction");
    }
    if let Err(error) = outcome {
        tracing::warn!(log, partition = number, %error, "compaction failed");
    }
}

/// Removes the segments that exceed the log's retention limits.
async fn retain(owned: &OwnedPartition, partition: &Partition, now: Timestamp) {
    if let Some(reign) = &*owned.led_epoch()
        && let Some(low) = partition.overdue(now)
    {
        reign.leading().remove_before(low);
    }
    match partition.apply_retention(now).await {
        // `Unsynced` means that the partition is closing, because the server is stopping or the log was deleted.
        Ok(0) | Err(TruncateError::Unsynced(_)) => {}
        Ok(records) => {
            let low = partition.watermarks().low;
            tracing::info!(log = owned.name(), partition = owned.number().get(), records, %low, "retention");
        }
        Err(error) => {
            tracing::warn!(log = owned.name(), partition = owned.number().get(), %error, "retention failed");
        }
    }
}
