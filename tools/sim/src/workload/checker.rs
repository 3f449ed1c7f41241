//! The checker, which reads all data and probes all operations after fault injection has stopped.

use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

use pyralog_log::ids::PartitionId;
use pyralog_runtime::time;
use pyralog_wire::{ErrorCode, Integrity};

use super::{Shared, sequences};
use crate::client::{RawAppend, SimClient, TrustedCheckpoints};
use crate::history::{Kind, Outcome};
use crate::record::RecordSpec;
use crate::server::record;

/// The number of attempts, one second apart, before an operation counts as failed.
const ATTEMPTS_MAX: usize = 5;

/// Requests ids and counter numbers, reads every partition of every log, and then appends to each partition.
pub(super) async fn check(shared: &Shared, client: SimClient) {
    check_sequences(shared, &client).await;
    let listed = with_retries(|| client.list_logs("")).await;
    let mut logs = match listed {
        Ok(logs) => logs,
        Err(problem) => {
            note(shared, "list the logs".to_owned(), Err(problem));
            return;
        }
    };
    logs.retain(|log| !pyralog_wire::name::is_of_stripes(&log.name));
    for plan in &shared.logs {
        // A log whose creation was never acknowledged may not exist. In that case, creating it must succeed now.
        if !logs.iter().any(|log| log.name == plan.name) {
            let created = with_retries(|| client.create_planned(plan)).await;
            note(shared, format!("create {}", plan.name), created.map(drop));
        }
    }
    for log in &logs {
        for partition in (0..log.config.partitions).map(PartitionId::new) {
            let read = with_retries(|| client.read_all(&log.name, partition)).await;
            note(
                shared,
                format!("read {}/{partition} of log {}", log.name, log.id),
                read.map(drop),
            );
        }
    }
    for log in logs.iter().filter(|log| log.config.integrity != Integrity::None) {
        for partition in (0..log.config.partitions).map(PartitionId::new) {
            let mut believed = TrustedCheckpoints::default();
            let seen = client.follow_checkpoints(&log.name, partition, &mut believed).await;
            seen.ok(); // Errors are allowed, because the Merkle tree may be corrupt and being rebuilt.
        }
    }
    for log in &logs {
        for partition in (0..log.config.partitions).map(PartitionId::new) {
            let append = RawAppend {
                log: log.id,
                partition,
                shard: None,
                level: None,
                batches: vec![2, 1],
                recipe: RecordSpec::default(),
                // After a restart, a node waits up to 50 ms before it dials another node again.
                attempts: 6,
            };
            let result = match client.append_raw(append).await {
                Outcome::Acked { .. } => Ok(()),
                other => Err(format!("{other:?}")),
            };
            note(shared, format!("append to {}/{partition} of log {}", log.name, log.id), result);
        }
    }
}

/// Requests ids from every shard and numbers from every counter. All requests must succeed, except in two cases that
/// would need an operator. If a counter was rolled back, this function repairs the counter first. If the clock cannot
/// be trusted, this function accepts the error `ClockAstray`.
async fn check_sequences(shared: &Shared, client: &SimClient) {
    for shard in 0..4 {
        let dealt = with_retries(|| async {
            match client.deal_ids(Some(shard), 3).await {
                Err(code) if code != Some(ErrorCode::ClockAstray) => Err(format!("{code:?}")),
                _ => Ok(()),
            }
        });
        let dealt = dealt.await;
        note(shared, "ids".to_owned(), dealt);
    }
    for plan in &shared.counters {
        let taken = with_retries(|| async {
            let created = client.create_counter(&plan.name, plan.config).await;
            let created = match created {
                Err(error) if error.code() == Some(ErrorCode::CounterBehind) => {
                    sequences::repair_counter(shared, client, plan).await
                }
                // The counter exists with another mode, because it was raised while its original mode was unknown. The
                // `counter_states` oracle checks whether that is allowed.
                Err(error) if error.code() == Some(ErrorCode::CounterExists) => Ok(()),
                created => created.map(drop),
            };
            created.map_err(|error| error.to_string())?;
            client.take_numbers(None, &plan.name, 2).await.map_err(|code| format!("{code:?}"))
        });
        let taken = taken.await;
        note(shared, format!("take numbers from {}", plan.name), taken);
    }
}

/// Retries an operation up to `ATTEMPTS_MAX` times, and returns the last error if all attempts fail.
async fn with_retries<T, E: Display, F: Future<Output = Result<T, E>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<T, String> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => last = error.to_string(),
        }
        time::sleep(Duration::from_secs(1)).await;
    }
    Err(last)
}

fn note(shared: &Shared, what: String, result: Result<(), String>) {
    record(&shared.history, Kind::Probed { what, result });
}
