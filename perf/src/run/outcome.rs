//! The measurements of a run, and their conversion into a result.

use pyralog_formats::quantity::to_f64;

use super::validity::{self, LoadKind, ValidityInputs};
use super::{description, validity::Verdict};
use crate::limits::KEPT_UP_MIN;
use crate::recorder::{LatencyKind, Recording, latency_of};
use crate::result::{ResourceUsage, Run, Second, Step};
use crate::scenario::{Arrivals, Scenario};

/// The measurements of a run.
pub(super) struct Outcome {
    pub(super) shown: LatencyKind,
    pub(super) recorded: Recording,
    pub(super) measured_seconds: f64,
    pub(super) series: Vec<Second>,
    pub(super) steps: Vec<Step>,
    pub(super) generator: ResourceUsage,
    pub(super) server: Option<ResourceUsage>,
    /// The fraction of all CPU time that the hypervisor withheld (steal).
    pub(super) steal: Option<f64>,
    pub(super) server_ended: bool,
    /// The number of idle connections, and the server's memory per connection in bytes.
    pub(super) idle: Option<(u32, u64)>,
    /// The reason why the run is invalid, if it is.
    pub(super) invalid: Option<String>,
}

impl Outcome {
    /// Converts the outcome of one constant rate into a step of a search.
    pub(super) fn step(&self, offered_rate: f64) -> Step {
        let totals = &self.recorded.totals;
        let rate = to_f64(totals.records) / self.measured_seconds;
        let offered = to_f64(totals.offered_records) / self.measured_seconds;
        Step {
            offered_rate,
            rate,
            bytes_rate: to_f64(totals.bytes) / self.measured_seconds,
            kept_up: rate >= offered * KEPT_UP_MIN && totals.errors.is_empty(),
            latency: self.recorded.latency(self.shown),
        }
    }

    /// Adds the next step of a search. The run's result is the sum of its steps.
    pub(super) fn add(&mut self, next: Self) {
        let weight = |used: &ResourceUsage, seconds: f64| used.busiest_thread * seconds;
        let seconds = self.measured_seconds + next.measured_seconds;
        let sum = |one: &ResourceUsage, other: &ResourceUsage| ResourceUsage {
            cpu_seconds: one.cpu_seconds + other.cpu_seconds,
            busiest_thread: (weight(one, self.measured_seconds)
                + weight(other, next.measured_seconds))
                / seconds,
            rss_bytes_max: one.rss_bytes_max.max(other.rss_bytes_max),
            context_switches: one.context_switches + other.context_switches,
        };
        self.generator = sum(&self.generator, &next.generator);
        self.server = match (&self.server, &next.server) {
            (Some(one), Some(other)) => Some(sum(one, other)),
            _ => None,
        };
        self.steal = self.steal.zip(next.steal).map(|(one, other)| {
            (one * self.measured_seconds + other * next.measured_seconds) / seconds
        });
        self.measured_seconds = seconds;
        self.series.extend(next.series);
        self.steps.extend(next.steps);
        self.server_ended |= next.server_ended;
        self.recorded.add(next.recorded);
    }

    /// Decides whether the run is valid.
    pub(super) fn decide_validity(&mut self, scenario: &Scenario) {
        let facts = ValidityInputs {
            load_kind: load_kind(scenario),
            lateness: self.recorded.latency(LatencyKind::Late),
            latency: self.recorded.latency(self.shown),
            totals: &self.recorded.totals,
            busiest_thread: self.generator.busiest_thread,
            server_ended: self.server_ended,
        };
        self.invalid = match validity::check_validity(&facts) {
            Verdict::Valid => None,
            Verdict::Invalid(why) => Some(why),
        };
        self.ramp(scenario);
    }

    /// Converts the parts of a ramp into steps.
    fn ramp(&mut self, scenario: &Scenario) {
        let count = self.recorded.parts.len();
        if count == 0 {
            return;
        }
        let seconds = self.measured_seconds / to_f64(count as u64);
        let step = |(histogram, totals): &(_, crate::result::Totals)| Step {
            offered_rate: to_f64(totals.offered_records) / seconds,
            rate: to_f64(totals.records) / seconds,
            bytes_rate: to_f64(totals.bytes) / seconds,
            kept_up: to_f64(totals.records) >= to_f64(totals.offered_records) * KEPT_UP_MIN,
            latency: latency_of(histogram),
        };
        if matches!(scenario.arrivals, Arrivals::Ramp { .. }) {
            self.steps = self.recorded.parts.iter().map(step).collect();
        }
    }

    /// Converts the outcome into a `Run`. The memory budget and the shares of the ceilings are added later.
    pub(super) fn into_run(self, scenario: &Scenario, repetition: u32) -> Run {
        Run {
            scenario: scenario.name.clone(),
            toml: scenario.to_toml(),
            facts: description::facts(scenario, &self),
            repetition,
            open_loop: scenario.open_loop(),
            invalid: self.invalid,
            measured_seconds: self.measured_seconds,
            latency: self.recorded.latencies(),
            totals: self.recorded.totals,
            series: self.series,
            steps: self.steps,
            generator: self.generator,
            server: self.server,
            memory: None,
            steal: self.steal,
            shares: Vec::new(),
        }
    }
}

fn load_kind(scenario: &Scenario) -> LoadKind {
    match scenario.arrivals {
        _ if !scenario.sends() && scenario.readers() == 0 => LoadKind::Idle,
        _ if !scenario.open_loop() => LoadKind::Closed,
        Arrivals::Search { .. } => LoadKind::RateSearch,
        _ => LoadKind::Scheduled,
    }
}
