//! Executes a scenario concurrently on the load generator's CPUs, and collects the result.
//!
//! Each load generator CPU has one thread with its own Tokio runtime, and the threads share only a few counters. The
//! calling thread monitors the run. It samples the processes' resource usage, displays each second, and ends the run
//! early on an interrupt or if the server dies.

mod description;
mod drive;
mod frames_load;
mod outcome;
mod validity;
mod worker;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyralog_client::{Client, Security};
use pyralog_formats::quantity::{bytes, many, nanoseconds, ns_human, to_f64};
use pyralog_text::exit::{Failure, Status};

use crate::driver::client::{connect_with, recreate, remove};
use crate::driver::lookup::write_keys;
use crate::driver::{kafka, redis};
use crate::limits::{MEASURE_MAX, STEP_DRAIN_MAX, STEPS_MAX};
use crate::live::ProgressDisplay;
use crate::result::{Run, Step};
use crate::scenario::{Arrivals, Driver, Scenario, Workload};

pub(crate) use description::CPU_PER_RECORD;
use drive::{Job, drive};
use outcome::Outcome;
pub(crate) use validity::blames_generator;

/// The name of the benchmark's log.
const LOG: &str = "pyralog-bench";

/// The server and the CPUs that a scenario runs with.
#[derive(Clone)]
pub(crate) struct RunTarget {
    /// The server's address for the scenario's driver. The addresses of a cluster are separated by commas.
    pub(crate) address: String,
    /// The server's address for the native protocol, if it is known.
    pub(crate) native_address: Option<String>,
    pub(crate) login: Option<Login>,
    /// The security settings for client connections.
    pub(crate) security: Security,
    /// The process ids of the server's nodes that run on this machine.
    pub(crate) server_pids: Vec<u32>,
    /// The load generator's CPUs.
    pub(crate) load_cpus: Vec<u32>,
    /// A flag that the signal handler sets.
    pub(crate) interrupted: Arc<AtomicBool>,
}

/// The credentials of the user that runs the benchmark.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
}

impl RunTarget {
    async fn connect(&self) -> Result<Client, Failure> {
        let address = self.native_address.as_ref().unwrap_or(&self.address);
        connect_with(address, self.security.clone()).await
    }

    pub(crate) fn first_address(&self) -> &str {
        self.address.split(',').next().unwrap_or_default()
    }

    /// Returns the name of the benchmark's log or topic, or the prefix of its keys. Each user has a separate one.
    pub(crate) fn log(&self) -> String {
        self.login.as_ref().map_or_else(|| LOG.to_owned(), |login| format!("{LOG}-{}", login.user))
    }

    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.interrupted.load(Ordering::Relaxed) { Err(Failure::interrupted()) } else { Ok(()) }
    }
}

/// Runs one repetition of a scenario and removes its log.
///
/// # Errors
/// Fails if the server cannot be reached or the run is interrupted. An invalid run is not an error: it returns a result
/// that is marked as invalid.
pub(crate) fn scenario(
    scenario: &Scenario,
    repetition: u32,
    setting: &RunTarget,
    live: &mut ProgressDisplay,
) -> Result<Run, Failure> {
    let (run, ()) = scenario_then(scenario, repetition, setting, live, |_| Ok(()))?;
    Ok(run)
}

/// Runs a scenario like [`scenario`]. Before the log is deleted, calls `after` with the log's name.
///
/// # Errors
/// Fails in the same cases as [`scenario`], or if `after` fails.
pub(crate) fn scenario_then<T>(
    scenario: &Scenario,
    repetition: u32,
    setting: &RunTarget,
    live: &mut ProgressDisplay,
    after: impl FnOnce(&str) -> Result<T, Failure>,
) -> Result<(Run, T), Failure> {
    setting.check()?;
    let log = &setting.log();
    match scenario.driver {
        Driver::Redis => redis::prepare(setting, scenario)?,
        _ if setting.native_address.is_none() => kafka::prepare(setting, scenario)?,
        _ => block_on_calls(async { recreate(&setting.connect().await?, log, scenario).await })?,
    }
    let measured = measure(scenario, setting, live).and_then(|outcome| Ok((outcome, after(log)?)));
    let removed = match scenario.driver {
        Driver::Redis => redis::remove(setting, scenario),
        _ if setting.native_address.is_none() => kafka::remove(setting),
        _ => block_on_calls(async { remove(&setting.connect().await?, log).await }),
    };
    let (mut outcome, seen) = measured?;
    outcome.server_ended |= removed.is_err_and(|failure| failure.status() == Status::Unavailable);
    outcome.decide_validity(scenario);
    let mut run = outcome.into_run(scenario, repetition);
    if setting.native_address.is_none() {
        // The scenario's storage and server settings were not applied.
        run.facts.retain(|(name, _)| name != "log" && name != "server");
    }
    Ok((run, seen))
}

/// Writes the data that the scenario reads, and applies its load.
fn measure(
    scenario: &Scenario,
    setting: &RunTarget,
    live: &mut ProgressDisplay,
) -> Result<Outcome, Failure> {
    if scenario.workload == Workload::Lookup && scenario.driver.is_native() {
        live.note(&format!("writing {} keys", many(to_f64(scenario.keys.count()))));
        block_on_calls(async {
            let client = setting.connect().await?;
            write_keys(&client, &setting.log(), scenario, &setting.interrupted).await
        })?;
    }
    if scenario.readers() > 0 {
        live.note(&format!("filling the log with {}", bytes(to_f64(scenario.fill))));
        fill(scenario, setting)?;
    }
    let outcome = match scenario.arrivals {
        Arrivals::Search { .. } if scenario.sends() => search(scenario, setting, live)?,
        _ => drive(&job(scenario, setting), live)?,
    };
    setting.check().map(|()| outcome)
}

fn job(scenario: &Scenario, setting: &RunTarget) -> Job {
    Job {
        scenario: scenario.clone(),
        setting: setting.clone(),
        log: setting.log(),
        drain: crate::limits::DRAIN_MAX,
    }
}

/// Runs a few client calls to completion on this thread.
pub(crate) fn block_on_calls<T>(
    calls: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut result = None;
    // Erase the future's type, so that the runtime's loop is compiled only once.
    let calls: Pin<Box<dyn Future<Output = ()> + '_>> =
        Box::pin(async { result = Some(calls.await) });
    runtime.block_on(calls);
    result.expect("block_on ran the calls to completion")
}

/// Fills the log for catch-up consumers, as fast as possible and in large batches.
fn fill(scenario: &Scenario, setting: &RunTarget) -> Result<(), Failure> {
    let filling = Scenario {
        driver: Driver::Client,
        workload: Workload::Append,
        arrivals: Arrivals::Closed { in_flight: 4 },
        per_arrival: scenario.per_arrival.max(100),
        producers: scenario.producers.max(1),
        batch_bytes: 1 << 20,
        linger: Duration::from_millis(1),
        in_flight: 8,
        warm_up: Duration::ZERO,
        measure: MEASURE_MAX,
        measure_bytes: scenario.fill,
        ..scenario.clone()
    };
    let outcome = drive(&job(&filling, setting), &mut ProgressDisplay::silent())?;
    let errors: u64 = outcome.recorded.totals.errors.values().sum();
    if errors > 0 {
        let names: Vec<&str> = outcome.recorded.totals.errors.keys().map(String::as_str).collect();
        return Err(anyhow::anyhow!("filling the log failed: {}", names.join(", ")).into());
    }
    setting.check()
}

/// Runs a series of increasing constant rates, until the server falls behind or exceeds the latency limit.
fn search(
    scenario: &Scenario,
    setting: &RunTarget,
    live: &mut ProgressDisplay,
) -> Result<Outcome, Failure> {
    let Arrivals::Search { from, factor, p99 } = scenario.arrivals else {
        return drive(&job(scenario, setting), live);
    };
    let mut all: Option<Outcome> = None;
    let mut rate = from;
    for number in 0..STEPS_MAX {
        let step = Scenario {
            arrivals: Arrivals::Constant { rate },
            seed: scenario.seed.wrapping_add(number.into()),
            ..scenario.clone()
        };
        let mut outcome = drive(&Job { drain: STEP_DRAIN_MAX, ..job(&step, setting) }, live)?;
        let found = outcome.step(rate);
        let enough = !found.kept_up || found.latency.at(0.99) > nanoseconds(p99);
        live.note(&step_line(&found));
        outcome.steps = vec![found];
        all = Some(match all {
            Some(mut all) => {
                all.add(outcome);
                all
            }
            None => outcome,
        });
        setting.check()?;
        rate *= factor;
        if enough {
            break;
        }
    }
    all.ok_or_else(|| anyhow::anyhow!("the search ran no steps").into())
}

fn step_line(step: &Step) -> String {
    format!(
        "step {}/s: achieved {}/s, p50 {}, p99 {}{}",
        many(step.offered_rate),
        many(step.rate),
        ns_human(to_f64(step.latency.at(0.5))),
        ns_human(to_f64(step.latency.at(0.99))),
        if step.kept_up { "" } else { ", did not keep up" }
    )
}
