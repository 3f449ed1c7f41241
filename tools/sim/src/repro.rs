//! Builds the command that reproduces a scenario.

use std::fmt::Write;

use crate::scenario::{Scenario, Topology};

/// Returns a shell command that reproduces `scenario` when it is run from the root of the repository.
#[must_use]
pub fn line(scenario: &Scenario) -> String {
    let mut line = format!("cargo run --release -p pyralog-sim -- --seed {}", scenario.seed);
    let mut drawn = Scenario::draw(scenario.seed);
    match scenario.world {
        Topology::Replicas if drawn.world != Topology::Replicas => {
            drawn = Scenario::of_replicas(scenario.seed);
            line.push_str(" --replicas");
        }
        Topology::Groups if drawn.world != Topology::Groups => {
            drawn = Scenario::of_groups(scenario.seed);
            line.push_str(" --groups");
        }
        Topology::Cluster if let Some(plan) = &scenario.protocols => {
            drawn = Scenario::of_protocols(scenario.seed);
            let names: Vec<_> =
                plan.workloads.iter().map(|it| format!("{it:?}").to_lowercase()).collect();
            put(&mut line, format_args!(" --protocols --workloads {}", names.join(",")));
        }
        Topology::Cluster if drawn.world != Topology::Cluster => {
            drawn = Scenario::of_cluster(scenario.seed);
            line.push_str(" --cluster");
        }
        _ => {}
    }
    let is_other = scenario.servers != drawn.servers || drawn.world != Topology::Servers;
    if scenario.world == Topology::Servers && is_other {
        drawn = Scenario::of_servers(scenario.seed, scenario.servers);
        put(&mut line, format_args!(" --servers {}", scenario.servers));
    }
    if scenario.world == Topology::Cluster && scenario.servers != drawn.servers {
        put(&mut line, format_args!(" --nodes {}", scenario.servers));
    }
    if let Some(log) =
        scenario.logs.first().filter(|log| drawn.logs.iter().any(|it| it.mode != log.mode))
    {
        drawn.use_mode(log.mode);
        put(&mut line, format_args!(" --replication {}", log.mode.name()));
    }
    put_narrowing(&mut line, scenario, &drawn);
    line
}

/// Appends the flags for the parts of `scenario` that differ from what its seed has drawn.
fn put_narrowing(line: &mut String, scenario: &Scenario, drawn: &Scenario) {
    if scenario.faults != drawn.faults {
        let names: Vec<_> = scenario.faults.iter().map(ToString::to_string).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(",") };
        // If the scenario has faults that the seed does not generate, they were added by hand and need
        // `--force-faults`.
        let flag = if scenario.faults.is_subset(&drawn.faults) { "faults" } else { "force-faults" };
        put(line, format_args!(" --{flag} {names}"));
    }
    if scenario.clients != drawn.clients {
        put(line, format_args!(" --clients {}", scenario.clients));
    }
    if scenario.shards != drawn.shards {
        put(line, format_args!(" --shards {}", scenario.shards));
    }
    if scenario.logs != drawn.logs {
        let logs: Vec<_> = scenario
            .logs
            .iter()
            .map(|log| format!("{}:{}", log.name, log.config.partitions))
            .collect();
        put(line, format_args!(" --logs {}", logs.join(",")));
    }
    if scenario.churn != drawn.churn {
        line.push_str(" --no-churn");
    }
    if scenario.ids != drawn.ids {
        line.push_str(" --no-ids");
    }
    if scenario.counters != drawn.counters {
        let names: Vec<_> = scenario.counters.iter().map(|counter| &*counter.name).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(",") };
        put(line, format_args!(" --counters {names}"));
    }
    if scenario.safety != drawn.safety {
        put(line, format_args!(" --safety-ms {}", scenario.safety.as_millis()));
    }
}

fn put(line: &mut String, text: std::fmt::Arguments<'_>) {
    line.write_fmt(text).expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drawn_scenario_needs_its_seed_only() {
        let line = line(&Scenario::draw(5));
        assert_eq!(line, "cargo run --release -p pyralog-sim -- --seed 5");
    }

    #[test]
    fn what_was_narrowed_is_in_the_line() {
        let mut drawn = (0..1_000).map(Scenario::draw);
        let wide =
            |drawn: &Scenario| drawn.ids && !drawn.counters.is_empty() && !drawn.faults.is_empty();
        let mut scenario = drawn.find(wide).unwrap();
        scenario.faults.clear();
        scenario.clients += 1;
        scenario.logs[0].config.partitions = 9;
        scenario.ids = false;
        scenario.counters.clear();
        let line = line(&scenario);
        for part in
            [" --faults none", " --clients ", " --logs log-0:9", " --no-ids", " --counters none"]
        {
            assert!(line.contains(part), "{line}");
        }
    }
}
