//! Describes a scenario's bottleneck in one sentence, by comparing resource usage with the measured hardware limits
//! (ceilings).
//!
//! There are three kinds of conclusion. First, a resource is saturated: a server thread, a measured hardware ceiling,
//! or the load generator. A saturated load generator invalidates the measurement. Second, nothing is saturated, because
//! the load was paced or because each request waits for the previous one. Third, nothing is saturated although
//! something should be, so the time is spent waiting.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use pyralog_formats::quantity;

use crate::display;
use crate::result::{CeilingName, Run, Unit};
use crate::statistics::median;

/// The utilization at which a resource counts as saturated. The remaining idle time is explained by noise and by the
/// gaps between batches.
const AT_LIMIT: f64 = 0.85;

/// The utilization at which a load generator thread counts as saturated. Such a thread only sends its scheduled load,
/// so it has less reason to be busy than the server.
const GENERATOR_AT_LIMIT: f64 = 0.95;

/// The number of ceilings that the bottleneck summary mentions, most utilized first. The others appear only in the
/// table.
const CEILINGS_MENTIONED: usize = 2;

/// The utilization figures of a scenario, as medians over its runs.
struct Utilization {
    core: Option<f64>,
    generator: f64,
    /// The share of each throughput ceiling that was reached, highest first.
    rates: Vec<(CeilingName, f64)>,
    latency: Option<(CeilingName, f64)>,
    open_loop: bool,
}

/// Describes the bottleneck in these runs of one scenario. Returns `None` if there are no runs or no utilization data.
#[must_use]
pub fn sentence(runs: &[&Run]) -> Option<String> {
    let facts = Utilization::of(runs)?;
    let seen = facts.observations();
    (!seen.is_empty()).then(|| format!("{}: {}.", list(&seen), facts.conclusion()))
}

impl Utilization {
    fn of(runs: &[&Run]) -> Option<Self> {
        let mut shares = BTreeMap::<_, Vec<f64>>::new();
        for share in runs.iter().flat_map(|run| &run.shares) {
            shares.entry(share.ceiling).or_default().push(share.ratio);
        }
        let medians =
            shares.into_iter().filter_map(|(name, ratios)| Some((name, median(&ratios)?)));
        let (latency, mut rates): (Vec<_>, Vec<_>) =
            medians.partition(|(name, _)| name.unit() == Unit::Nanoseconds);
        rates.sort_by(|a, b| b.1.total_cmp(&a.1));
        let busy: Vec<_> =
            runs.iter().filter_map(|run| Some(run.server.as_ref()?.busiest_thread)).collect();
        let generator: Vec<_> = runs.iter().map(|run| run.generator.busiest_thread).collect();
        Some(Self {
            core: median(&busy),
            generator: median(&generator)?,
            rates,
            latency: latency.into_iter().min_by(|a, b| a.1.total_cmp(&b.1)),
            open_loop: runs.first()?.open_loop,
        })
    }

    /// Returns the observations, one clause each.
    fn observations(&self) -> Vec<String> {
        let core = self.core.map(|busy| format!("the server's core is {} busy", percent(busy)));
        let rates = self.rates.iter().take(CEILINGS_MENTIONED).map(|(name, share)| {
            format!("{} is at {} of its ceiling", display::ceiling(*name), percent(*share))
        });
        let latency = self.latency.map(|(name, ratio)| {
            format!("a request takes {} times {}", quantity::ratio(ratio), display::ceiling(name))
        });
        core.into_iter().chain(rates).chain(latency).collect()
    }

    /// Returns whether the busy times of the load generator and the server add up to about 100 %, which suggests that
    /// each waits while the other works.
    fn takes_turns(&self) -> bool {
        self.core.is_some_and(|core| core + self.generator >= GENERATOR_AT_LIMIT)
    }

    /// Returns the conclusion that follows from the observations.
    fn conclusion(&self) -> String {
        if self.latency.is_some() && !self.open_loop {
            // The core's utilization is irrelevant here, because between requests the core only polls for the next one.
            return "each request waits for the one before, so latency is the limit".to_owned();
        }
        let core = self.core.is_some_and(|busy| busy >= AT_LIMIT);
        let ceiling = self.rates.first().filter(|(_, share)| *share >= AT_LIMIT);
        if self.generator >= GENERATOR_AT_LIMIT && !core && ceiling.is_none() {
            let busy = percent(self.generator);
            return format!("the load generator is {busy} busy and is the limit, not the server");
        }
        match (core, ceiling) {
            (true, None) => "the core is the limit".to_owned(),
            (false, Some((name, _))) => format!("{} is the limit", display::ceiling(*name)),
            (true, Some((name, _))) => {
                format!("the core and {} are the limit together", display::ceiling(*name))
            }
            (false, None) if self.open_loop => {
                "the load is paced, and nothing is at its limit".to_owned()
            }
            (false, None) if self.takes_turns() => format!(
                "the load generator is {} busy, so it and the server wait for each other in turn",
                percent(self.generator)
            ),
            (false, None) => "nothing is at its limit, so the time goes into waiting".to_owned(),
        }
    }
}

/// Formats a share as a whole percentage, which is precise enough for a sentence.
fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

/// Joins `parts` as "A, b and c", and capitalizes the first letter.
fn list(parts: &[String]) -> String {
    let text = match parts {
        [most @ .., last] if !most.is_empty() => format!("{} and {last}", most.join(", ")),
        _ => parts.concat(),
    };
    let mut letters = text.chars();
    letters.next().map_or_default(|first| first.to_uppercase().chain(letters).collect())
}
