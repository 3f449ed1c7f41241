//! The administrative workload, which inspects, creates, alters and deletes logs.

use std::rc::Rc;
use std::time::Duration;

use pyralog_client::LogChanges;
use pyralog_log::durability::Durability;
use pyralog_log::ids::PartitionId;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::time;
use pyralog_wire::{Compaction, Integrity, LogConfig, LogStorage};

use super::Shared;
use crate::client::{RawAppend, SimClient};
use crate::record::RecordSpec;
use crate::scenario::{LogPlan, below, draw_lifecycle, draw_tiered_lifecycle};

/// Inspects and changes logs until the run finishes.
pub(super) async fn run(shared: Rc<Shared>, client: SimClient, number: u32, mut rng: Rng) {
    let mut created = 0;
    while !shared.is_finishing() {
        time::sleep(Duration::from_millis(rng.below(150))).await;
        let plan = &shared.logs[below(&mut rng, shared.logs.len())];
        if shared.truncation && rng.below(12) == 0 {
            truncate(&client, plan, &mut rng).await;
            continue;
        }
        // Errors are ignored: the journal has recorded the request and the response, and the loop continues anyway.
        match rng.below(if shared.churn { 8 } else { 4 }) {
            0 => drop(client.describe_log(&plan.name).await),
            1 => drop(client.list_logs("").await),
            2 => drop(client.metadata(&plan.name).await),
            3 => drop(client.stats().await),
            4 => {
                let changes = changes(&shared, plan, &mut rng);
                drop(client.alter_log(&plan.name, changes).await);
            }
            _ => {
                created += 1;
                // Reuse names, so that the run also tests creating a new log with an old name.
                let name = format!("churn-{number}-{}", created % 3);
                use_temporary_log(&shared, &client, &name, &mut rng).await;
            }
        }
    }
}

/// Truncates the oldest records of a partition. The request usually covers a few records, sometimes all of them, and
/// rarely more records than exist.
async fn truncate(client: &SimClient, plan: &LogPlan, rng: &mut Rng) {
    let Ok(described) = client.describe_log(&plan.name).await else { return };
    let partition = &described.partitions[below(rng, described.partitions.len())];
    let (low, high) = (partition.low.get(), partition.high.get());
    let there = high.saturating_sub(low);
    let before = match rng.below(8) {
        0 => high,
        1 => high + 1,
        2 => low + rng.below(there + 1),
        _ => low + rng.below(there / 4 + 1),
    };
    // Errors are ignored: the journal has recorded the rejection or the unknown outcome.
    drop(client.truncate_before(&plan.name, partition.partition, before).await);
}

/// Returns a random change to a log's durability level or lifecycle settings.
fn changes(shared: &Shared, plan: &LogPlan, rng: &mut Rng) -> LogChanges {
    let in_memory = plan_in_memory(plan);
    if in_memory || rng.below(2) == 0 {
        return LogChanges {
            durability: (!in_memory).then_some(Durability::Synced),
            ttl_ms: in_memory.then_some(rng.below(5_000)),
            ..LogChanges::default()
        };
    }
    let drawn = random_lifecycle(shared, rng);
    let tier = shared.store.then_some(drawn.retention);
    LogChanges {
        is_tiered: tier.map(|_| drawn.is_tiered),
        local_retention_ms: tier.map(|local| local.local_age_ms),
        local_retention_bytes: tier.map(|local| local.local_bytes),
        segment_age_ms: Some(drawn.segment_age_ms),
        retention_ms: Some(drawn.retention.age_ms),
        retention_bytes: Some(drawn.retention.bytes),
        compaction: (plan.config.integrity == Integrity::None).then_some(drawn.compaction.is_on),
        compaction_lag_ms: Some(drawn.compaction.lag_ms),
        tombstone_ms: Some(drawn.compaction.tombstone_ms),
        ..LogChanges::default()
    }
}

/// Returns random lifecycle settings that suit the server's configuration.
fn random_lifecycle(shared: &Shared, rng: &mut Rng) -> LogConfig {
    let life = if shared.store { draw_tiered_lifecycle(rng) } else { draw_lifecycle(rng) };
    let is_cluster = shared.addresses.len() > 1;
    if is_cluster && life.is_tiered {
        // Disable compaction and proofs. With either feature, a tiered log would have only one replica, and would be
        // unavailable whenever that replica is down.
        return LogConfig { compaction: Compaction::default(), integrity: Integrity::None, ..life };
    }
    life
}

fn plan_in_memory(plan: &LogPlan) -> bool {
    plan.config.storage == LogStorage::Memory
}

/// Creates a temporary log, appends to it, and usually deletes it. A log that is not deleted remains until its name is
/// reused.
async fn use_temporary_log(shared: &Shared, client: &SimClient, name: &str, rng: &mut Rng) {
    let config = LogConfig {
        partitions: u32::try_from(1 + rng.below(3)).expect("at most 3"),
        segment_bytes: pyralog_log::limits::SEGMENT_BYTES_MIN,
        ..random_lifecycle(shared, rng)
    };
    if let Ok(log) = client.create_log(name, config).await {
        for _ in 0..rng.below(4) {
            let append = RawAppend {
                log: log.id,
                partition: PartitionId::ZERO,
                shard: None,
                level: None,
                batches: vec![1 + below(rng, 20)],
                recipe: RecordSpec::default(),
                attempts: 1,
            };
            client.append_raw(append).await;
        }
    }
    if rng.below(3) > 0 {
        drop(client.delete_log(name).await);
    }
}
