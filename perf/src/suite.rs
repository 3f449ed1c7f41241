//! `pyralog bench` without a command: a suite that gives an overview in about two minutes.
//!
//! The suite measures the ceilings, and then runs a short form of each scenario on its own server and directory. The
//! open-loop scenario runs at half the rate that the first scenario reached, or lower if the load generator is late.

use std::time::Duration;

use pyralog_formats::quantity::to_f64;
use pyralog_text::exit::Failure;

use crate::args::{CeilingArgs, PlacementArgs};
use crate::bench::{BenchHost, OutputFormat, file, on_own_server};
use crate::ceiling::{self, CeilingOptions};
use crate::clock::unix_us;
use crate::limits::{RATE_HALVINGS_MAX, RATE_MIN};
use crate::live::ProgressDisplay;
use crate::result::{Ceiling, Run};
use crate::run::blames_generator;
use crate::scenario::{Arrivals, Scenario, built_in};
use crate::server::pin;
use crate::summary;

/// The part of the suite's two minutes that is spent on measuring the ceilings.
pub(crate) const CEILINGS: Duration = Duration::from_secs(20);

/// The short form of a scenario, with its warm-up and measurement times in seconds.
struct ShortScenario {
    name: &'static str,
    warm_up: u64,
    measure: u64,
}

pub(crate) const LOWERED_RATE: &str = "lowered rate";

const HALF_RATE: &str = "half-rate-synced";

/// The suite's scenarios in run order. Together they take about 80 seconds, plus about a second for each server.
const SUITE_SCENARIOS: [ShortScenario; 9] = [
    ShortScenario { name: "ingest-1k-synced", warm_up: 2, measure: 8 },
    ShortScenario { name: "ingest-100b-synced", warm_up: 1, measure: 6 },
    ShortScenario { name: "single-synced", warm_up: 1, measure: 5 },
    ShortScenario { name: HALF_RATE, warm_up: 2, measure: 15 },
    ShortScenario { name: "tail", warm_up: 1, measure: 8 },
    ShortScenario { name: "catch-up", warm_up: 1, measure: 6 },
    ShortScenario { name: "catch-up-memory", warm_up: 1, measure: 4 },
    ShortScenario { name: "ingest-1k-memory", warm_up: 2, measure: 6 },
    ShortScenario { name: "single-memory", warm_up: 1, measure: 4 },
];

/// The number of bytes that a short catch-up scenario reads. It is twice the size of the server's caches.
const FILL_BYTES: u64 = 2 << 30;

/// Runs the suite.
pub(crate) fn run(place: &PlacementArgs, form: OutputFormat) -> Result<(), Failure> {
    let grounds = BenchHost::new(place, 1)?;
    let mut live = ProgressDisplay::new(form == OutputFormat::Json);
    live.title("bench");
    if let Some(warning) = grounds.warning(1) {
        live.note(&warning);
    }
    let began_us = unix_us();
    live.note("measuring the machine's ceilings (20 s)");
    let ceilings = ceilings(&grounds, CEILINGS)?;
    let mut runs: Vec<Run> = Vec::new();
    for short in &SUITE_SCENARIOS {
        let scenario = short.scenario(runs.first())?;
        runs.extend(at_feasible_rate(scenario, |scenario| {
            on_own_server(scenario, &grounds, &mut live)
        })?);
    }
    let file = file(began_us, ceilings, runs, &grounds, &grounds.server_cpus(1));
    summary::save(&file, place, form)?;
    // At these rates, only the machine's scheduling can make the generator late. The summary marks such a run.
    summary::require_valid(file.runs.iter().filter(|run| !is_late(run)))
}

fn is_late(run: &Run) -> bool {
    run.invalid.as_deref().is_some_and(blames_generator)
}

/// Runs a scenario, and repeats it at half the rate for as long as the load generator is late.
fn at_feasible_rate(
    mut scenario: Scenario,
    mut run: impl FnMut(&Scenario) -> Result<Vec<Run>, Failure>,
) -> Result<Vec<Run>, Failure> {
    let (planned, mut runs) = (scenario.arrivals, run(&scenario)?);
    for _ in 0..RATE_HALVINGS_MAX {
        let is_late = runs.iter().any(is_late);
        let (true, Arrivals::Poisson { rate }) = (is_late, &mut scenario.arrivals) else { break };
        *rate = (*rate / 2.0).round().max(RATE_MIN);
        runs = run(&scenario)?;
        let text = format!(
            "{} instead of {planned}, at which the load generator was late",
            scenario.arrivals
        );
        for run in &mut runs {
            run.facts.push((LOWERED_RATE.to_owned(), text.clone()));
        }
    }
    Ok(runs)
}

impl ShortScenario {
    /// Builds the short scenario. `first` is the suite's first run, which determines the open-loop rate.
    fn scenario(&self, first: Option<&Run>) -> Result<Scenario, Failure> {
        let full = built_in(self.name)
            .ok_or_else(|| anyhow::anyhow!("no built-in scenario is named {}", self.name))??;
        let mut scenario = Scenario {
            warm_up: Duration::from_secs(self.warm_up),
            measure: Duration::from_secs(self.measure),
            measure_bytes: 0,
            fill: full.fill.min(FILL_BYTES),
            ..full
        };
        if let (HALF_RATE, Some(first)) = (self.name, first) {
            let most = to_f64(first.totals.records) / first.measured_seconds;
            scenario.arrivals = Arrivals::Poisson { rate: (most / 2.0).round().max(RATE_MIN) };
        }
        Ok(scenario)
    }
}

/// Measures the machine's ceilings on the CPUs that the server and the load generator will use.
pub(crate) fn ceilings(grounds: &BenchHost, budget: Duration) -> Result<Vec<Ceiling>, Failure> {
    grounds.check()?;
    // An earlier run may have pinned this thread to fewer CPUs than the measurement needs.
    pin(grounds.all_cpus())?;
    let first = |cpus: &[u32]| cpus.first().map_or(0, |cpu| *cpu as usize);
    let options = CeilingOptions {
        server_cpu: first(&grounds.server_cpus(1)),
        load_cpu: first(&grounds.load_cpus),
        ..CeilingOptions::new(grounds.parent.clone(), budget)
    };
    let ceilings = ceiling::measure(&options)?;
    grounds.check()?;
    Ok(ceilings)
}

/// Runs `bench ceiling`.
pub(crate) fn ceilings_alone(args: &CeilingArgs, form: OutputFormat) -> Result<(), Failure> {
    let grounds = BenchHost::new(&args.place, 1)?;
    let began_us = unix_us();
    let ceilings = ceilings(&grounds, Duration::from_secs(args.seconds))?;
    let file = file(began_us, ceilings, Vec::new(), &grounds, &grounds.server_cpus(1));
    if form == OutputFormat::Json || args.place.out.is_some() || args.place.store.is_some() {
        return summary::write(&file, &args.place, form);
    }
    summary::print(&ceiling::table(&file.ceilings).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_picture_takes_two_minutes() {
        let seconds: u64 = SUITE_SCENARIOS.iter().map(|short| short.warm_up + short.measure).sum();
        // A server starts and stops within a second, and the log is filled at 0.5 GB/s or more.
        let all = seconds
            + SUITE_SCENARIOS.len() as u64 * 2
            + FILL_BYTES / 500_000_000
            + CEILINGS.as_secs();
        assert!((90..=130).contains(&all), "{all} s");
    }

    #[test]
    fn every_scenario_of_the_picture_is_sound() {
        for short in &SUITE_SCENARIOS {
            let scenario = short.scenario(None).unwrap();
            assert_eq!(Scenario::read(&scenario.to_toml(), toml::Table::new()).unwrap(), scenario);
        }
    }
}
