//! Scrubbing: slowly and repeatedly reads the closed segments of a core, and repairs corrupt records from replicas on
//! other nodes. Each core runs a scrub task and a repair task, which process one partition at a time.
//!
//! Scrubbing has its own rate limit, because a pass over a core's data takes hours or days and must not delay retention
//! and compaction. Scrubbing progress is not stored, so the pass starts over after a restart.

mod comparing;

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;
use pyralog_cluster::ClusterCore;
use pyralog_log::partition_file::{Partition, ReplicaReadFn, ScrubReport};
use pyralog_log::rate_limit::BackgroundRateLimiter;
use pyralog_log::recovery::CorruptRange;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{Class, spawn_into, time};

use crate::metrics::Counter;
use crate::partitions::{OwnedPartition, Partitions};
use crate::shard::Phase;

/// The interval at which the repair task checks for corruption that recovery found at startup. Such repairs are not
/// urgent, and at this rate the checks cost almost nothing.
const REPAIR_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The first and the longest backoff before retrying a repair for which the other replicas had no intact copy. It starts
/// short, because the usual cause is a replica that is restarting, and the records may have no other copy.
const REPAIR_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(1));

/// The number of bytes to request from another replica at a time during a repair. It equals the size of a file read.
const REPAIR_READ_BYTES: u32 = 1 << 20;

/// Starts the repair task on a cluster member, and the scrub task unless scrubbing is disabled. Both end when the core
/// is quiesced.
pub(crate) fn start(partitions: &Rc<Partitions>) {
    if partitions.core.cluster.is_some() {
        spawn_into(Class::Background, run_repairs(Rc::clone(partitions))).detach(); // Ends when the core is quiesced.
    }
    let settings = partitions.core.config.housekeeping;
    if settings.scrub_bytes_per_second == 0 {
        return;
    }
    let pace = BackgroundRateLimiter::new(settings.scrub_bytes_per_second);
    let partitions = Rc::clone(partitions);
    spawn_into(Class::Background, async move {
        while partitions.core.phase() < Phase::Quiesced {
            let quiet = partitions.core.lifecycle.reached(Phase::Quiesced);
            time::timeout(settings.interval, quiet).await.ok(); // On timeout, the next pass is due.
            pass(&partitions, &pace).await;
        }
    })
    .detach(); // Ends when the core is quiesced.
}

/// Scrubs every partition once.
async fn pass(partitions: &Rc<Partitions>, pace: &BackgroundRateLimiter) {
    for owned in partitions.all() {
        if partitions.core.phase() >= Phase::Quiesced {
            return;
        }
        // An error means that the partition could not be opened or is closing. Requests for the partition report that
        // error.
        if let Ok(partition) = owned.partition()
            && let Ok(scrubbed) = partition.scrub(pace).await
        {
            count(partitions, &scrubbed);
            compare_and_repair(partitions, &owned, pace, &scrubbed).await;
        }
        pyralog_runtime::yield_if_needed().await;
    }
}

/// Repairs the corruption that was found at startup or by readers.
async fn run_repairs(partitions: Rc<Partitions>) {
    while partitions.core.phase() < Phase::Quiesced {
        let woken =
            select(partitions.corruption_found.listen(), partitions.core.lifecycle.changed());
        let interval = REPAIR_CHECK_INTERVAL.min(partitions.core.config.housekeeping.interval);
        time::timeout(interval, woken).await.ok(); // On timeout, the next check is due.
        for owned in partitions.all() {
            if partitions.core.phase() < Phase::Quiesced
                && time::now() >= owned.repair_backoff.get().0
            {
                repair_partition(&partitions, &owned, &[]).await;
            }
        }
    }
}

/// Compares a scrubbed partition with its other replicas, and repairs its corrupt records from them.
pub(crate) async fn compare_and_repair(
    partitions: &Rc<Partitions>,
    owned: &OwnedPartition,
    pace: &BackgroundRateLimiter,
    scrubbed: &ScrubReport,
) {
    repair_partition(partitions, owned, &scrubbed.corrupt_ranges).await;
    if let Err(error) = comparing::compare(&partitions.core, owned, pace).await {
        let log = owned.name();
        let number = owned.number().get();
        tracing::debug!(log, partition = number, %error, "not all records were compared");
    }
    repair_partition(partitions, owned, &[]).await;
}

/// Repairs corrupt records from another replica. Covers the corrupt ranges that the partition already lists, and those
/// in `found`.
async fn repair_partition(
    partitions: &Rc<Partitions>,
    owned: &OwnedPartition,
    found: &[CorruptRange],
) {
    let Ok(partition) = owned.partition() else { return };
    if !partitions.core.is_replicated(owned.log())
        || found.is_empty() && partition.damaged_ranges().is_empty()
    {
        return;
    }
    let others = remote_reader(partitions.core.member(), owned.key(), partition.clone());
    let backoff = (owned.repair_backoff.get().1 * 2).clamp(REPAIR_BACKOFF.0, REPAIR_BACKOFF.1);
    owned.repair_backoff.set((time::now() + backoff, backoff));
    match partition.repair_from_replicas(&*others, found, &partitions.limiter).await {
        Ok(records) => {
            partitions.core.metrics.add(Counter::HealedRecords, records);
            if partition.damaged_ranges().is_empty() {
                owned.repair_backoff.take(); // New corruption needs no backoff.
            }
        }
        Err(error) => {
            let log = owned.name();
            let number = owned.number().get();
            tracing::warn!(log, partition = number, %error, "corrupt records could not be repaired yet");
        }
    }
}

/// Returns the callback with which a partition reads from other replicas when its own records are corrupt.
fn remote_reader(
    cluster: &Rc<ClusterCore>,
    key: PartitionKey,
    partition: Partition,
) -> Box<ReplicaReadFn> {
    let cluster = Rc::clone(cluster);
    Box::new(move |from| {
        let (cluster, erasure_end) = (Rc::clone(&cluster), partition.erasure_end());
        Box::pin(async move {
            Some(cluster.read_elsewhere(key, from, erasure_end, REPAIR_READ_BYTES).await?.1.into())
        })
    })
}

/// Adds the results of scrubbing a partition to the metrics.
pub(crate) fn count(partitions: &Partitions, scrubbed: &ScrubReport) {
    partitions.core.metrics.add(Counter::ScrubbedBytes, scrubbed.bytes);
    partitions.core.metrics.add(Counter::ScrubDamagedRecords, scrubbed.new_records);
}
