//! Measures the cost of hashing for synced ingest, by alternating the same load on logs with and without proofs on one
//! server.
//!
//! The server's core uses the first CPU, and the hashing thread uses the others. If `--server-cpus` names only one CPU,
//! the core does the hashing when it is otherwise idle. The load generator runs on the same CPUs as the hashing thread,
//! so on a host with two CPUs the two compete. Two more cases are therefore measured: a light load that leaves the load
//! generator's CPU mostly idle, and a core without a load generator. The server's core does not spin, so all its CPU
//! time is real work.

mod single_core;

use std::time::Duration;

use pyralog_client::PartitionId;
use pyralog_formats::quantity::to_f64;
use pyralog_text::exit::Failure;

use super::Bench;
use crate::clock::Clock;
use crate::driver::client::{connect, to_failure};
use crate::result::Run;
use crate::run::{self, RunTarget, block_on_calls};
use crate::scenario::{Arrivals, Proofs, Scenario, built_in};
use crate::usage::disk_read_bytes;

/// The figure names for one integrity level.
struct FigureNames {
    rate: &'static str,
    ack: &'static str,
    /// The figure name for the CPU time of the server's core. `threads` is the name for the CPU time of all server
    /// threads.
    core: &'static str,
    threads: &'static str,
    /// The figure name for the bytes that the server read from disk.
    read: &'static str,
    paced_core: &'static str,
    paced_ack: &'static str,
}

macro_rules! names {
    ($level:literal) => {
        FigureNames {
            rate: concat!("ingest, ", $level),
            ack: concat!("ack p99, ", $level),
            core: concat!("core, ", $level),
            threads: concat!("all threads, ", $level),
            read: concat!("disk reads, ", $level),
            paced_core: concat!("core, paced, ", $level),
            paced_ack: concat!("ack p99, paced, ", $level),
        }
    };
}

const LEVELS: [(Proofs, FigureNames); 3] = [
    (Proofs::None, names!("none")),
    (Proofs::Hash, names!("hash")),
    (Proofs::Signed, names!("signed")),
];
const LAG: &str = "lag when the load ends";
const CAUGHT_UP: &str = "all of it hashed after";
const COVERED: &str = "checkpoint over all after";

/// The paced rate in records per second, which leaves the load generator's CPU mostly idle. It is an eighth of the
/// server's capacity.
const PACED: f64 = 200_000.0;
/// The duration of the load for each level in a round.
const SLICE: Duration = Duration::from_secs(3);
/// The interval at which the Merkle tree's state is polled.
const TREE_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum time to wait for the Merkle tree to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// The Merkle tree's lag at the end of the load, and the time that the tree needed to catch up.
struct Lag {
    records: u64,
    caught_up: Duration,
    covered: Duration,
}

/// Returns the load scenario. It sends prebuilt batches, so that the load generator's CPU is not the bottleneck.
fn scenario(bench: &Bench<'_>, integrity: Proofs) -> Result<Scenario, Failure> {
    let name = "ingest-1k-synced-frames";
    let frames = built_in(name).expect("the scenario is built in")?;
    let (warm_up, measure) = (bench.span(Duration::from_millis(500)), bench.span(SLICE));
    let spin = Duration::ZERO;
    Ok(Scenario { integrity, warm_up, measure, measure_bytes: 0, spin, ..frames })
}

pub(super) fn measure(bench: &mut Bench<'_>) -> Result<(), Failure> {
    let server = bench.host.serve_on_all(&scenario(bench, Proofs::None)?)?;
    // Each log reuses the disk blocks of the previous log. The first log has none to reuse, so round 0 is discarded.
    for round in 0..=bench.rounds {
        for turn in 0..LEVELS.len() {
            let (level, names) = &LEVELS[(turn + round as usize) % LEVELS.len()];
            bench.live.title(&format!("{} {round}/{}", names.rate, bench.rounds));
            let full = scenario(bench, *level)?;
            let paced = Scenario { arrivals: Arrivals::Constant { rate: PACED }, ..full.clone() };
            let setting = bench.host.setting(&server);
            let (run, read, lag) = run_load_and_measure_lag(bench, &setting, &full, round)?;
            let (quiet, _, _) = run_load_and_measure_lag(bench, &setting, &paced, round)?;
            if round == 0 {
                continue;
            }
            note(bench, names, &run, &quiet);
            bench.figures.add(names.read, "MB", to_f64(read) / 1e6);
            if let Some(lag) = lag.filter(|_| *level == Proofs::Signed) {
                bench.figures.add(LAG, "records", to_f64(lag.records));
                bench.figures.add(CAUGHT_UP, "ms", lag.caught_up.as_secs_f64() * 1e3);
                bench.figures.add(COVERED, "ms", lag.covered.as_secs_f64() * 1e3);
            }
        }
    }
    server.stop()?;
    let [(_, none), (_, hash), (_, signed)] = &LEVELS;
    for names in [hash, signed] {
        bench.figures.set_baseline_and_target(names.rate, Some(none.rate), Some("at least 0.97 x"));
        for (name, none) in [
            (names.ack, none.ack),
            (names.core, none.core),
            (names.threads, none.threads),
            (names.paced_core, none.paced_core),
            (names.paced_ack, none.paced_ack),
        ] {
            bench.figures.set_baseline_and_target(name, Some(none), None);
        }
    }
    single_core::measure(bench)
}

/// Runs one load. Also returns the bytes that the server read from disk meanwhile, and the lag of the Merkle tree.
fn run_load_and_measure_lag(
    bench: &mut Bench<'_>,
    setting: &RunTarget,
    scenario: &Scenario,
    round: u32,
) -> Result<(Run, u64, Option<Lag>), Failure> {
    let read_bytes = || setting.server_pids.first().copied().map_or(0, disk_read_bytes);
    let before = read_bytes();
    let look = |log: &str| {
        let read = read_bytes() - before;
        match scenario.integrity {
            Proofs::None => Ok((read, None)),
            _ => Ok((read, Some(block_on_calls(lag(&setting.address, log))?))),
        }
    };
    let (run, (read, lag)) = run::scenario_then(scenario, round, setting, &mut bench.live, look)?;
    Ok((run, read, lag))
}

fn note(bench: &mut Bench<'_>, names: &FigureNames, full: &Run, paced: &Run) {
    let figures = &mut bench.figures;
    let gigabytes = |run: &Run| to_f64(run.totals.bytes) / 1e9;
    let used = |run: &Run| run.server.clone().unwrap_or_default();
    let core = |run: &Run| used(run).busiest_thread * run.measured_seconds / gigabytes(run);
    let ack = |run: &Run| run.latency.get("ack").map_or(0, |latency| latency.at(0.99));
    figures.add(names.rate, "GB/s", gigabytes(full) / full.measured_seconds);
    figures.add(names.ack, "ms", to_f64(ack(full)) / 1e6);
    figures.add(names.core, "s per GB", core(full));
    figures.add(names.threads, "s per GB", used(full).cpu_seconds / gigabytes(full));
    figures.add(names.paced_core, "s per GB", core(paced));
    figures.add(names.paced_ack, "ms", to_f64(ack(paced)) / 1e6);
}

/// Waits until all records are hashed, and then until a checkpoint covers them.
async fn lag(address: &str, log: &str) -> Result<Lag, Failure> {
    let client = connect(address).await?;
    let (clock, mut caught_up, mut first) = (Clock::start(), None, None);
    loop {
        let state = client.checkpoint(log, PartitionId::new(0)).await;
        let state = state.map_err(|error| to_failure(&error))?;
        let passed = clock.elapsed();
        if let Some(fault) = state.fault {
            return Err(anyhow::anyhow!("the Merkle tree has stopped advancing: {fault}").into());
        }
        let records = *first.get_or_insert(state.lag_records);
        if state.lag_records == 0 {
            let caught_up = *caught_up.get_or_insert(passed);
            let covered = state.checkpoint.is_some_and(|made| made.end_offset == state.hashed);
            if covered {
                return Ok(Lag { records, caught_up, covered: passed });
            }
        }
        if passed > CATCH_UP_TIMEOUT {
            return Err(anyhow::anyhow!("the Merkle tree did not catch up within a minute").into());
        }
        tokio::time::sleep(TREE_POLL_INTERVAL).await;
    }
}
