//! Measures the time to append commitments to a signed log with one partition. The measurement ends when a signed
//! checkpoint covers all commitments.
//!
//! A commitment is the record that `pyralog notarize` writes: 40 bytes that bind a salt to a file's hash, length and
//! name. The time to hash the file itself is not measured, because it depends only on the speed of BLAKE3.

use std::hint::black_box;
use std::time::Duration;

use pyralog_client::{Client, LogConfig, PartitionId, ProducerConfig, Record};
use pyralog_formats::quantity::to_f64;
use pyralog_log::proof::notary::Committed;
use pyralog_text::exit::Failure;
use pyralog_wire::config::Integrity;

use super::Bench;
use crate::clock::Clock;
use crate::driver::client::{connect, remove, to_failure};
use crate::run::block_on_calls;
use crate::scenario::Scenario;

const LOG: &str = "pyralog-bench";
const MADE: &str = "commitments made alone";
const ACKNOWLEDGED: &str = "notarised, acknowledged";
const COVERED: &str = "notarised, in a signed root";

/// The number of commitments per round.
const COUNT: u64 = 10_000_000;
/// The number of commitments sent between two yields to the client's tasks.
const COMMITMENTS_PER_YIELD: u64 = 1024;
/// The interval at which the signed checkpoint is polled.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum time to wait for a signed checkpoint that covers all commitments.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn measure(bench: &mut Bench<'_>) -> Result<(), Failure> {
    let server = bench.host.serve_on_all(&Scenario::default())?;
    let count = bench.amount(COUNT);
    for round in 0..=bench.rounds {
        bench.live.title(&format!("notary {round}/{}", bench.rounds));
        bench.host.check()?;
        let made = time_commitment_creation(count);
        let (acknowledged, covered) = block_on_calls(notarise(server.address(), count))?;
        if round > 0 {
            let rate = |taken: Duration| to_f64(count) / taken.as_secs_f64();
            bench.figures.add(MADE, "1/s", rate(made));
            bench.figures.add(ACKNOWLEDGED, "1/s", rate(acknowledged));
            bench.figures.add(COVERED, "1/s", rate(covered));
        }
    }
    server.stop()?;
    bench.figures.set_baseline_and_target(COVERED, None, Some("at least 1 M/s"));
    Ok(())
}

/// Returns the record value of a commitment to a fictitious file.
fn commitment(rng: &mut fastrand::Rng, number: u64) -> Vec<u8> {
    let (mut salt, mut hash) = ([0; 32], [0; 32]);
    rng.fill(&mut salt);
    rng.fill(&mut hash);
    let (name, note) = (String::new(), String::new());
    Committed { salt, hash, length: number, name, note }.value()
}

fn time_commitment_creation(count: u64) -> Duration {
    let (mut rng, clock) = (fastrand::Rng::with_seed(1), Clock::start());
    for number in 0..count {
        black_box(commitment(&mut rng, number));
    }
    clock.elapsed()
}

/// Appends `count` commitments. Returns two durations: the time until all were acknowledged, and the time until a
/// signed checkpoint covered them.
async fn notarise(address: &str, count: u64) -> Result<(Duration, Duration), Failure> {
    let client = connect(address).await?;
    remove(&client, LOG).await?;
    let config = LogConfig { integrity: Integrity::Signed, ..LogConfig::default() };
    let said = |error| to_failure(&error);
    client.create_log(LOG, config).await.map_err(said)?;
    let mut producer = client.producer(LOG, ProducerConfig::default()).await.map_err(said)?;
    let mut rng = fastrand::Rng::with_seed(count);
    let clock = Clock::start();
    for number in 0..count {
        let value = commitment(&mut rng, number);
        producer.send_detached(Record::new(&value)).await.map_err(said)?;
        if number % COMMITMENTS_PER_YIELD == 0 {
            tokio::task::yield_now().await;
        }
    }
    producer.flush().await.map_err(said)?;
    let acknowledged = clock.elapsed();
    until_signed(&client, count, clock).await?;
    let covered = clock.elapsed();
    producer.close().await.map_err(said)?;
    remove(&client, LOG).await?;
    Ok((acknowledged, covered))
}

async fn until_signed(client: &Client, count: u64, clock: Clock) -> Result<(), Failure> {
    let began = clock.elapsed();
    loop {
        let state = client.checkpoint(LOG, PartitionId::new(0)).await;
        let state = state.map_err(|error| to_failure(&error))?;
        // The client verified the signature when it read the checkpoint.
        if state.signed.is_some_and(|signed| signed.checkpoint().end_offset.get() >= count) {
            return Ok(());
        }
        if clock.elapsed().saturating_sub(began) > CHECKPOINT_TIMEOUT {
            return Err(anyhow::anyhow!(
                "no signed checkpoint covered {count} records within a minute"
            )
            .into());
        }
        tokio::time::sleep(CHECKPOINT_POLL_INTERVAL).await;
    }
}
