//! Measures the impact of compaction on foreground traffic, by alternating ingest with and without a running compaction
//! on one server.
//!
//! The server uses its defaults: compaction runs at background priority, and its I/O is limited to
//! `housekeeping.io_bytes_per_second`. Both runs have a second log with the same records. The runs differ only in
//! whether that log is compacted. To confirm that the compaction ran, the benchmark reports the bytes that the server
//! read from disk during the load.

use std::time::Duration;

use pyralog_client::{LogChanges, LogConfig, ProducerConfig, Record};
use pyralog_formats::quantity::to_f64;
use pyralog_text::exit::Failure;

use super::Bench;
use crate::clock::pause;
use crate::driver::client::{connect, remove, to_failure};
use crate::result::Run;
use crate::run::{self, RunTarget, block_on_calls};
use crate::scenario::{Arrivals, Scenario, built_in};
use crate::usage::disk_read_bytes;

/// The name of the log that is compacted.
const LOG: &str = "pyralog-bench-keys";
/// The number of records in the compacted log. At about 50 bytes each, they take 256 MiB. Reading them twice and
/// writing half of them takes ten seconds at 64 MiB/s.
const RECORDS: u64 = 5_000_000;
const VALUE_BYTES: usize = 26;
/// The number of distinct keys. Each occurs five times.
const KEYS: u64 = RECORDS / 5;
/// The number of records sent between two yields to the client's tasks.
const RECORDS_PER_YIELD: u64 = 1024;
/// The duration of each load run.
const SLICE: Duration = Duration::from_secs(3);
/// The delay between enabling compaction and starting the measurement.
const SETTLE: Duration = Duration::from_millis(300);
/// The paced rate in records per second, about half of what one core can ingest.
const PACED: f64 = 400_000.0;

/// The figure names of a load. Each pair holds the name without a compaction, and then the name with one.
struct FigureNames {
    rate: [&'static str; 2],
    p50: [&'static str; 2],
    p99: [&'static str; 2],
    cpu: [&'static str; 2],
}

const CLOSED: FigureNames = FigureNames {
    rate: ["ingest, full", "ingest, full, compacting"],
    p50: ["p50, full", "p50, full, compacting"],
    p99: ["p99, full", "p99, full, compacting"],
    cpu: ["server's core, full", "server's core, full, c."],
};
const OPEN: FigureNames = FigureNames {
    rate: ["ingest, paced", "ingest, paced, compacting"],
    p50: ["p50, paced", "p50, paced, compacting"],
    p99: ["p99, paced", "p99, paced, compacting"],
    cpu: ["server's core, paced", "server's core, paced, c."],
};
const READ: &str = "compaction reads meanwhile";

/// Returns a scenario that sends prebuilt frames, either as fast as possible or at a paced rate.
fn scenario(bench: &Bench<'_>, is_paced: bool) -> Result<Scenario, Failure> {
    let frames = built_in("ingest-1k-synced-frames").expect("the scenario is built in")?;
    let arrivals = if is_paced { Arrivals::Poisson { rate: PACED } } else { frames.arrivals };
    let per_arrival = if is_paced { 100 } else { frames.per_arrival };
    let (warm_up, measure) = (bench.span(SETTLE), bench.span(SLICE));
    Ok(Scenario { arrivals, per_arrival, warm_up, measure, measure_bytes: 0, ..frames })
}

pub(super) fn measure(bench: &mut Bench<'_>) -> Result<(), Failure> {
    let server = bench.host.serve(&scenario(bench, false)?)?;
    let setting = bench.host.setting(&server);
    for round in 0..=bench.rounds {
        for (is_paced, names) in [(false, CLOSED), (true, OPEN)] {
            for turn in 0..2 {
                let side = (turn + round as usize) % 2;
                bench.live.title(&format!("{} {round}/{}", names.rate[side], bench.rounds));
                let scenario = scenario(bench, is_paced)?;
                let (run, read) = run_with_second_log(bench, &scenario, &setting, side == 1)?;
                if round == 0 {
                    continue;
                }
                note(bench, &names, side, &run);
                if side == 1 {
                    bench.figures.add(READ, "MB/s", read);
                }
            }
        }
    }
    server.stop()?;
    for names in [CLOSED, OPEN] {
        for [without, with] in [names.rate, names.p50, names.p99, names.cpu] {
            bench.figures.set_baseline_and_target(with, Some(without), None);
        }
    }
    Ok(())
}

fn note(bench: &mut Bench<'_>, names: &FigureNames, side: usize, run: &Run) {
    let rate = to_f64(run.totals.bytes) / 1e9 / run.measured_seconds;
    bench.figures.add(names.rate[side], "GB/s", rate);
    for (name, quantile) in [(names.p50[side], 0.5), (names.p99[side], 0.99)] {
        let ack = run.latency.get("ack").map_or(0, |latency| latency.at(quantile));
        bench.figures.add(name, "ms", to_f64(ack) / 1e6);
    }
    let busy = run.server.as_ref().map_or(0.0, |used| used.busiest_thread);
    bench.figures.add(names.cpu[side], "%", busy * 100.0);
}

/// Runs one load while the second log exists, with or without compaction. Also returns the server's disk reads in MB/s.
fn run_with_second_log(
    bench: &mut Bench<'_>,
    scenario: &Scenario,
    setting: &RunTarget,
    is_compacted: bool,
) -> Result<(Run, f64), Failure> {
    let records = bench.amount(RECORDS);
    block_on_calls(fill(&setting.address, records))?;
    if is_compacted {
        block_on_calls(enable_compaction(&setting.address))?;
        pause(SETTLE);
    }
    let read_bytes = || setting.server_pids.first().copied().map_or(0, disk_read_bytes);
    let before = read_bytes();
    let run = run::scenario(scenario, 0, setting, &mut bench.live)?;
    // The load itself causes no disk reads, so these come from the compaction.
    let read = read_bytes().saturating_sub(before);
    block_on_calls(async { remove(&connect(&setting.address).await?, LOG).await })?;
    let seconds = (scenario.warm_up + scenario.measure).as_secs_f64();
    Ok((run, to_f64(read) / 1e6 / seconds))
}

async fn fill(address: &str, records: u64) -> Result<(), Failure> {
    let client = connect(address).await?;
    remove(&client, LOG).await?;
    let said = |error| to_failure(&error);
    let config = LogConfig { segment_bytes: 32 << 20, ..LogConfig::default() };
    client.create_log(LOG, config).await.map_err(said)?;
    let mut producer = client.producer(LOG, ProducerConfig::default()).await.map_err(said)?;
    for number in 0..records {
        let (key, value) = ((number % KEYS).to_be_bytes(), [7; VALUE_BYTES]);
        let record = Record { key: Some(&key), ..Record::new(&value) };
        producer.send_detached(record).await.map_err(said)?;
        if number % RECORDS_PER_YIELD == 0 {
            tokio::task::yield_now().await;
        }
    }
    producer.flush().await.map_err(said)?;
    producer.close().await.map_err(said)
}

/// Enables compaction for the log.
async fn enable_compaction(address: &str) -> Result<(), Failure> {
    let changes = LogChanges { compaction: Some(true), ..LogChanges::default() };
    let altered = connect(address).await?.alter_log(LOG, changes).await;
    altered.map(drop).map_err(|error| to_failure(&error))
}
