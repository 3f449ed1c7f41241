//! The append workloads, which use either a producer or raw requests.

use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{ClientError, LogId, ProducerConfig};
use pyralog_log::durability::Durability;
use pyralog_log::ids::PartitionId;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::time;

use super::{POLL_INTERVAL, Shared, create_log};
use crate::client::{Producer, RawAppend, SimClient};
use crate::scenario::below;

/// The virtual time limit from the first record of a batch to the batch's outcome.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a series of producers, one at a time, until the simulation run finishes. Then waits for the outcomes of all
/// appends.
pub(super) async fn run(shared: Rc<Shared>, client: SimClient, log: usize, mut rng: Rng) {
    while !shared.is_finishing() {
        let config = config(&mut rng, &shared, log);
        let name = &shared.logs[log].name;
        // Some producers simulate a client crash: dropping them abandons all requests in flight.
        let is_mortal = rng.below(4) == 0;
        let producer = if is_mortal {
            Producer::open_killable(&client, name, config).await
        } else {
            Producer::open(&client, name, config).await
        };
        if let Ok(mut producer) = producer {
            produce(&shared, &client, &mut producer, log, &mut rng).await;
            if !is_mortal || shared.is_finishing() {
                // An error means that the producer's core is shutting down.
                producer.flush().await.ok();
            }
        } else {
            time::sleep(POLL_INTERVAL).await;
            // Recreate the log, because it no longer exists if the server's disk was wiped.
            create_log(&shared, &client, log).await;
        }
    }
}

fn config(rng: &mut Rng, shared: &Shared, log: usize) -> ProducerConfig {
    let own = shared.logs[log].config.durability;
    let durability = match rng.below(4) {
        0 if own < Durability::Written && !shared.in_memory(log) => Some(Durability::Written),
        1 if own < Durability::Synced && !shared.in_memory(log) => Some(Durability::Synced),
        _ => None,
    };
    ProducerConfig {
        durability,
        linger: Duration::from_micros(rng.below(3) * 1_000),
        batch_bytes: 4096 << rng.below(5),
        in_flight: 1 + below(rng, 5),
        delivery_timeout: DELIVERY_TIMEOUT,
        ..ProducerConfig::default()
    }
}

/// Runs one producer for a random number of appends.
async fn produce(
    shared: &Shared,
    client: &SimClient,
    producer: &mut Producer,
    log: usize,
    rng: &mut Rng,
) {
    let (partitions, recipe) = (producer.partitions().into(), shared.logs[log].recipe);
    // Some producers are long-lived, and others stop after a few batches.
    let most = if rng.below(2) == 0 { 20 } else { 2_000 };
    let mut left = 1 + rng.below(most);
    while left > 0 && !shared.is_finishing() {
        left -= 1;
        let partition = u32::try_from(rng.below(partitions)).expect("a partition");
        let count = 1 + below(rng, 8);
        if producer.append(PartitionId::new(partition), count, recipe).await.is_err() {
            return;
        }
        if rng.below(10) == 0 && producer.flush().await.is_err() {
            return;
        }
        if rng.below(16) == 0
            && !log_still_exists(client, &shared.logs[log].name, producer.log()).await
        {
            return;
        }
        rest(rng).await;
    }
}

/// Returns whether `name` still refers to the log with this id, as far as the client can determine.
async fn log_still_exists(client: &SimClient, name: &str, log: LogId) -> bool {
    match client.metadata(name).await {
        Ok(route) => route.id == log,
        Err(error) => !matches!(error, ClientError::UnknownLog { .. }),
    }
}

/// Sleeps for a random time: usually briefly, but sometimes long enough for everything to become idle.
async fn rest(rng: &mut Rng) {
    let most = if rng.below(20) == 0 { 1_000_000 } else { 40_000 };
    time::sleep(Duration::from_micros(rng.below(most))).await;
}

/// Appends without a producer session, one request at a time, until the run finishes.
pub(super) async fn run_raw(shared: Rc<Shared>, client: SimClient, log: usize, mut rng: Rng) {
    let plan = &shared.logs[log];
    while !shared.is_finishing() {
        let Ok(route) = client.metadata(&plan.name).await else {
            time::sleep(POLL_INTERVAL).await;
            create_log(&shared, &client, log).await;
            continue;
        };
        for _ in 0..rng.below(40) {
            if shared.is_finishing() {
                return;
            }
            let partition = u32::try_from(rng.below(plan.config.partitions.into()));
            let level = if rng.below(3) == 0 && !shared.in_memory(log) {
                Some(Durability::Synced)
            } else {
                None
            };
            let append = RawAppend {
                log: route.id,
                partition: PartitionId::new(partition.expect("a partition")),
                // Any shard accepts the request and forwards it to the partition's owner.
                shard: None,
                level,
                batches: (0..=rng.below(3)).map(|_| 1 + below(&mut rng, 8)).collect(),
                recipe: plan.recipe,
                attempts: u32::try_from(1 + rng.below(2)).expect("at most 2"),
            };
            client.append_raw(append).await;
            rest(&mut rng).await;
        }
    }
}
