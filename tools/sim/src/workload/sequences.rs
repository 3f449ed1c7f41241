//! The sequencer workloads, which request ids and counter numbers, many at a time and through any shard.

use std::rc::Rc;
use std::time::Duration;

use pyralog_client::ClientError;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::time;
use pyralog_wire::ErrorCode;
use pyralog_wire::limits::{IDS_PER_REQUEST_MAX, NUMBERS_PER_REQUEST_MAX};
use pyralog_wire::message::CounterConfig;

use super::{POLL_INTERVAL, Shared};
use crate::client::SimClient;
use crate::scenario::{CounterPlan, below};

/// Requests ids until the run finishes.
pub(super) async fn ids(shared: Rc<Shared>, client: SimClient, mut rng: Rng) {
    while !shared.is_finishing() {
        // Errors are ignored: the journal has recorded the request and the response, and the loop continues anyway.
        client.deal_ids(shard(&mut rng), count(&mut rng, IDS_PER_REQUEST_MAX)).await.ok();
        rest(&mut rng).await;
    }
}

/// Requests numbers from counters, and describes and raises them, until the run finishes.
pub(super) async fn counters(shared: Rc<Shared>, client: SimClient, mut rng: Rng) {
    for plan in &shared.counters {
        create(&shared, &client, plan).await;
    }
    while !shared.is_finishing() {
        let plan = &shared.counters[below(&mut rng, shared.counters.len())];
        let refusal = match rng.below(40) {
            0 => code(raise(&shared, &client, plan, &mut rng).await),
            1 => code(roll(&client, plan, &mut rng).await),
            2 => code(client.create_counter(&plan.name, other(plan.config)).await),
            3 => code(client.list_counters("").await),
            4..8 => code(client.describe_counter(&plan.name).await),
            _ => {
                let count = count(&mut rng, NUMBERS_PER_REQUEST_MAX);
                client.take_numbers(shard(&mut rng), &plan.name, count).await.err().flatten()
            }
        };
        match refusal {
            // Recreate the counter, because it no longer exists if the server's disk was wiped.
            Some(ErrorCode::UnknownCounter) => create(&shared, &client, plan).await,
            Some(ErrorCode::CounterBehind) => {
                // Simulate the time that an operator needs to notice the problem.
                time::sleep(Duration::from_millis(rng.below(500))).await;
                drop(repair_counter(&shared, &client, plan).await);
            }
            _ => {}
        }
        rest(&mut rng).await;
    }
}

/// Returns the server's error code, if the server rejected the request.
fn code<T>(outcome: Result<T, ClientError>) -> Option<ErrorCode> {
    outcome.err().and_then(|error| error.code())
}

/// Ensures that a counter exists.
async fn create(shared: &Shared, client: &SimClient, plan: &CounterPlan) {
    while !shared.is_finishing() {
        match client.create_counter(&plan.name, plan.config).await {
            Ok(_) => return,
            // The counter was rolled back. The next client that requests numbers from it will repair it.
            Err(error) if error.code() == Some(ErrorCode::CounterBehind) => return,
            Err(_) => time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Repairs a rolled-back counter as an operator would, by raising it above every number that any client may have seen.
pub(super) async fn repair_counter(
    shared: &Shared,
    client: &SimClient,
    plan: &CounterPlan,
) -> Result<(), ClientError> {
    let highest = shared.history.borrow().highest_number(&plan.name);
    client.raise_counter(&plan.name, highest).await.map(drop)
}

/// Raises a counter by a small amount. In runs that never corrupt counter files, the target may also be a value that
/// the counter has already passed.
async fn raise(
    shared: &Shared,
    client: &SimClient,
    plan: &CounterPlan,
    rng: &mut Rng,
) -> Result<(), ClientError> {
    let highest = shared.history.borrow().highest_number(&plan.name);
    let below = if shared.corrupts_counters { 0 } else { 1_000 };
    let value = (highest + rng.below(3_000)).saturating_sub(below);
    client.raise_counter(&plan.name, value).await.map(drop)
}

/// Raises a counter to just below the last number that its current file can hold, so that the counter soon moves to a
/// new file.
async fn roll(client: &SimClient, plan: &CounterPlan, rng: &mut Rng) -> Result<(), ClientError> {
    let info = client.describe_counter(&plan.name).await?;
    if info.stride == 0 || info.last >> 62 > 0 {
        return Ok(()); // The counter is in memory or close to its maximum.
    }
    let before = rng.below(plan.config.block.min(1_000) * 2);
    let value = (info.last / info.stride + 1) * info.stride - before;
    client.raise_counter(&plan.name, value).await.map(drop)
}

/// Returns a configuration that differs from `config`.
fn other(config: CounterConfig) -> CounterConfig {
    CounterConfig { block: config.block + 1, interval_ms: config.interval_ms + 1, ..config }
}

/// Returns a random shard to connect to, or `None` for any shard.
fn shard(rng: &mut Rng) -> Option<u16> {
    u16::try_from(rng.below(8)).ok().filter(|shard| *shard < 4)
}

/// Returns a random count: usually small, but sometimes up to the limit for one request.
fn count(rng: &mut Rng, most: u32) -> u32 {
    let bound = match rng.below(20) {
        0 => u64::from(most),
        1 | 2 => 10_000,
        3..8 => 100,
        _ => 3,
    };
    u32::try_from(1 + rng.below(bound)).expect("the count is within the limit for one request")
}

/// Sleeps for a random time: usually briefly, but sometimes long enough for everything to become idle.
async fn rest(rng: &mut Rng) {
    let most = match rng.below(60) {
        0 => 15_000_000,
        1..4 => 1_500_000,
        _ => 30_000,
    };
    time::sleep(Duration::from_micros(rng.below(most))).await;
}
