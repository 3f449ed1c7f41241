//! Reads the closed segments of a core again and again, slowly, and heals what is damaged if other nodes have replicas: two tasks per
//! core, which go through the partitions one after the other.
//!
//! Reading has a pace of its own: a pass over all that a core has takes hours or days, and retention and compaction do not wait for
//! that. Where it is, is where the task is; after a restart it begins again.

mod comparing;

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;
use pyralog_log::pace::Pace;
use pyralog_log::partition_file::Scrubbed;
use pyralog_log::recovery::Damage;
use pyralog_runtime::{Class, spawn_into, time};

use crate::metrics::Counter;
use crate::partitions::Owned;
use crate::request::replicas;
use crate::shard::{Phase, Shard};

/// How often damage is looked for that a start has found: seldom enough to cost nothing, and nobody waits for it.
const HEAL_EVERY: Duration = Duration::from_secs(10);
/// Pause before another replica is asked again that had nothing better.
const HEAL_AGAIN: Duration = Duration::from_mins(1);

/// Starts the tasks, the first unless it is switched off. They end when the core is quiet.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.links.is_some() {
        spawn_into(Class::Background, heal_all(Rc::clone(shard))).detach(); // ends when the core is quiet
    }
    let settings = shard.config.housekeeping;
    if settings.scrub_bytes_per_second == 0 {
        return;
    }
    let (pace, shard) = (Pace::new(settings.scrub_bytes_per_second), Rc::clone(shard));
    spawn_into(Class::Background, async move {
        while shard.phase() < Phase::Quiet {
            let quiet = shard.reached(Phase::Quiet);
            time::timeout(settings.interval, quiet).await.ok(); // Err: the next pass is due
            pass(&shard, &pace).await;
        }
    })
    .detach(); // ends when the core is quiet
}

/// Every partition once.
async fn pass(shard: &Rc<Shard>, pace: &Pace) {
    for owned in shard.partitions.all() {
        if shard.phase() >= Phase::Quiet {
            return;
        }
        // Err: it could not be opened, or it is closing; its requests are told.
        if let Ok(partition) = owned.partition()
            && let Ok(scrubbed) = partition.scrub(pace).await
        {
            count(shard, &scrubbed);
            compare_and_heal(shard, &owned, pace, &scrubbed).await;
        }
        pyralog_runtime::yield_if_needed().await;
    }
}

/// Heals what starts and readers have found.
async fn heal_all(shard: Rc<Shard>) {
    while shard.phase() < Phase::Quiet {
        let woken = select(shard.partitions.damaged.listen(), shard.phase_changed());
        let interval = HEAL_EVERY.min(shard.config.housekeeping.interval);
        time::timeout(interval, woken).await.ok(); // Err: it is time to look
        for owned in shard.partitions.all() {
            if shard.phase() < Phase::Quiet && time::now() >= owned.heal_after.get() {
                heal(&shard, &owned, &[]).await;
            }
        }
    }
}

/// Compares a partition that was scrubbed with other replicas, and has them give what is damaged in this one.
pub(crate) async fn compare_and_heal(
    shard: &Rc<Shard>,
    owned: &Owned,
    pace: &Pace,
    scrubbed: &Scrubbed,
) {
    heal(shard, owned, &scrubbed.damaged).await;
    if let Err(error) = comparing::compare(shard, owned, pace).await {
        let (log, number) = (owned.name(), owned.number().get());
        tracing::debug!(log, partition = number, %error, "not all records were compared");
    }
    heal(shard, owned, &[]).await;
}

/// Has another replica give the records that are damaged in this one: those that the partition knows of, and `found`.
async fn heal(shard: &Rc<Shard>, owned: &Owned, found: &[Damage]) {
    let has_replicas = shard.directory.as_ref().is_some_and(|it| it.is_replicated(owned.log()));
    let Ok(partition) = owned.partition() else { return };
    if !has_replicas || found.is_empty() && partition.damaged_ranges().is_empty() {
        return;
    }
    let others = replicas::elsewhere(shard, owned);
    owned.heal_after.set(time::now() + HEAL_AGAIN);
    match partition.heal_from(&*others, found, &shard.pace).await {
        Ok(records) => {
            shard.metrics.add(Counter::HealedRecords, records);
            if partition.damaged_ranges().is_empty() {
                owned.heal_after.take(); // What is found next need not wait.
            }
        }
        Err(error) => {
            let (log, number) = (owned.name(), owned.number().get());
            tracing::warn!(log, partition = number, %error, "damaged records are not healed yet");
        }
    }
}

/// Counts what a pass over a partition has read and found.
pub(crate) fn count(shard: &Shard, scrubbed: &Scrubbed) {
    shard.metrics.add(Counter::ScrubbedBytes, scrubbed.bytes);
    shard.metrics.add(Counter::ScrubDamagedRecords, scrubbed.new_records);
}
