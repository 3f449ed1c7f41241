//! The command-line arguments of the simulator.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use pyralog_sim::protocols::Workload;
use pyralog_sim::scenario::{Fault, Scenario};
use pyralog_wire::ReplicationMode;

/// Runs Pyralog's server, storage and client in deterministic simulations with injected faults, and checks the results.
///
/// Each simulation is determined by one seed. With --seed, the command runs one simulation and reports what happened.
/// With --seeds or --minutes, it runs many. A failing simulation is shrunk, and the last line of the report is the
/// command that reproduces the failure.
///
/// Exit codes: 0 all checks passed, 1 an oracle found a violation, 2 the command could not be executed.
#[derive(Debug, Parser)]
#[command(name = "pyralog-sim", version, max_term_width = 100)]
#[command(
    after_help = "Examples:\n  pyralog-sim --seeds 1000                     run 1000 simulations, starting at \
     seed 0\n  pyralog-sim --minutes 60 --from 1000000      run for an hour, starting at another \
     seed\n  pyralog-sim --seed 42 --timeline 42.json     run one, and write a trace for \
     ui.perfetto.dev\n  pyralog-sim --seed 42 --faults Kill,NetCut   run the same seed with only \
     these faults"
)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub(crate) struct Args {
    /// Run one simulation with this seed.
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "minutes", "from"])]
    seed: Option<u64>,
    /// Run this many simulations.
    #[arg(long, value_name = "N", conflicts_with = "minutes")]
    seeds: Option<u64>,
    /// Run simulations for this many minutes.
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// The first seed when running many simulations.
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    pub(crate) from: u64,
    /// The number of threads; each simulation uses one. Defaults to the number of CPUs.
    #[arg(long, value_name = "N")]
    threads: Option<NonZeroUsize>,
    /// Stop after this many failing simulations.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) failures: usize,
    /// Do not shrink failing simulations.
    #[arg(long)]
    pub(crate) no_shrink: bool,
    /// Of the faults that the seed selects, inject only these; `none` disables all.
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',')]
    faults: Option<Vec<String>>,
    /// Inject exactly these kinds of faults, regardless of the seed.
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',', conflicts_with = "faults")]
    force_faults: Option<Vec<Fault>>,
    /// The maximum number of clients.
    #[arg(long, value_name = "N")]
    clients: Option<usize>,
    /// Simulate the replicas of one partition with a scripted leader.
    #[arg(long, conflicts_with = "servers")]
    replicas: bool,
    /// Simulate the members of one Raft group.
    #[arg(long, conflicts_with_all = ["replicas", "servers"])]
    groups: bool,
    /// Simulate servers that form one cluster.
    #[arg(long, conflicts_with_all = ["replicas", "groups", "servers"])]
    cluster: bool,
    /// Simulate a cluster with Kafka and Redis clients.
    #[arg(long, conflicts_with_all = ["replicas", "groups", "cluster", "servers"])]
    protocols: bool,
    /// The number of nodes of a cluster, regardless of the seed.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: Option<u8>,
    /// The replication mode of a cluster's logs, regardless of the seed: direct, chain, copysets or coordinator.
    #[arg(long, value_name = "MODE", value_parser = |name: &str| ReplicationMode::from_name(name).ok_or("no such mode"))]
    replication: Option<ReplicationMode>,
    /// Run these workloads, regardless of the seed.
    #[arg(long, value_name = "WORKLOAD,…", value_delimiter = ',', requires = "protocols")]
    workloads: Option<Vec<Workload>>,
    /// Simulate this many servers, each an independent database.
    #[arg(long, value_name = "N")]
    servers: Option<usize>,
    /// The number of shards of each server at its first start.
    #[arg(long, value_name = "N")]
    shards: Option<usize>,
    /// Of the logs that the seed generates, keep only these, with the given partition counts, for example
    /// log-0:1,log-2:3.
    #[arg(long, value_name = "LOG:N,…", value_delimiter = ',')]
    logs: Option<Vec<String>>,
    /// Do not create, alter or delete logs during the run.
    #[arg(long)]
    no_churn: bool,
    /// Do not request ids.
    #[arg(long)]
    no_ids: bool,
    /// Keep only these of the seed's counters, by name; `none` removes all.
    #[arg(long, value_name = "COUNTER,…", value_delimiter = ',')]
    counters: Option<Vec<String>>,
    /// Inject faults for this many milliseconds.
    #[arg(long, value_name = "MS")]
    safety_ms: Option<u64>,
    /// Print every event of the simulation.
    #[arg(long, requires = "seed")]
    pub(crate) trace: bool,
    /// Print the history that the clients observed.
    #[arg(long, requires = "seed")]
    pub(crate) history: bool,
    /// Write the trace of the simulation to a file for <https://ui.perfetto.dev>.
    #[arg(long, value_name = "FILE", requires = "seed")]
    pub(crate) timeline: Option<PathBuf>,
}

impl Args {
    /// Returns the seed, if a single simulation was requested.
    pub(crate) fn single(&self) -> Option<u64> {
        self.seed
    }

    /// Returns the number of simulations, or `None` if only the time is limited.
    pub(crate) fn count(&self) -> Option<u64> {
        match (self.seeds, self.minutes) {
            (Some(seeds), _) => Some(seeds),
            (None, Some(_)) => None,
            (None, None) => Some(300),
        }
    }

    /// Returns the time limit, if there is one.
    pub(crate) fn time(&self) -> Option<Duration> {
        self.minutes.map(|minutes| Duration::from_secs(minutes.saturating_mul(60)))
    }

    /// Returns the number of threads to use.
    pub(crate) fn threads(&self) -> usize {
        let all = || std::thread::available_parallelism();
        self.threads.map_or_else(|| all().map_or(1, NonZeroUsize::get), NonZeroUsize::get)
    }

    /// Returns the scenario for `seed`, with these flags applied.
    ///
    /// # Errors
    /// Returns a message if a flag names a fault, log or counter that does not exist.
    pub(crate) fn scenario(&self, seed: u64) -> Result<Scenario, String> {
        let mut scenario = match self.servers {
            _ if self.replicas => Scenario::of_replicas(seed),
            _ if self.groups => Scenario::of_groups(seed),
            _ if self.cluster => Scenario::of_cluster(seed),
            _ if self.protocols => Scenario::of_protocols(seed),
            Some(servers) => Scenario::of_servers(seed, servers.clamp(1, 16)),
            None => Scenario::draw(seed),
        };
        if let (Some(plan), Some(workloads)) = (&mut scenario.protocols, &self.workloads) {
            plan.workloads = workloads.iter().copied().collect();
        }
        if self.cluster || self.protocols {
            scenario.servers = self.nodes.map_or(scenario.servers, usize::from);
            self.replication.into_iter().for_each(|mode| scenario.use_mode(mode));
        } else if self.nodes.is_some() || self.replication.is_some() {
            return Err("--nodes and --replication need --cluster or --protocols".to_owned());
        }
        if let Some(names) = &self.faults {
            let wanted = names.iter().filter(|name| !name.eq_ignore_ascii_case("none"));
            let wanted = wanted.map(|name| name.parse()).collect::<Result<Vec<Fault>, _>>()?;
            scenario.faults.retain(|fault| wanted.contains(fault));
        }
        if let Some(faults) = &self.force_faults {
            scenario.faults = faults.iter().copied().collect();
        }
        if let Some(clients) = self.clients {
            scenario.clients = scenario.clients.min(clients.max(1));
        }
        if let Some(shards) = self.shards {
            scenario.shards = shards.clamp(1, 16);
        }
        if let Some(logs) = &self.logs {
            narrow_logs(&mut scenario, logs)?;
        }
        if self.no_churn {
            scenario.churn = false;
        }
        if self.no_ids {
            scenario.ids = false;
        }
        if let Some(names) = &self.counters {
            narrow_counters(&mut scenario, names)?;
        }
        if let Some(ms) = self.safety_ms {
            scenario.safety = Duration::from_millis(ms);
        }
        Ok(scenario)
    }
}

fn narrow_logs(scenario: &mut Scenario, wanted: &[String]) -> Result<(), String> {
    let mut logs = Vec::new();
    for text in wanted {
        let (name, partitions) = text.split_once(':').unwrap_or((text, ""));
        let Some(mut log) = scenario.logs.iter().find(|log| log.name == name).cloned() else {
            let there: Vec<_> = scenario.logs.iter().map(|log| log.name.as_str()).collect();
            return Err(format!("seed {} has no {name:?}; it has {there:?}", scenario.seed));
        };
        if !partitions.is_empty() {
            log.config.partitions = partitions
                .parse()
                .map_err(|error| format!("{text:?}: {partitions:?} partitions: {error}"))?;
        }
        log.config.check().map_err(|error| error.to_string())?;
        logs.push(log);
    }
    scenario.logs = logs;
    Ok(())
}

fn narrow_counters(scenario: &mut Scenario, wanted: &[String]) -> Result<(), String> {
    let wanted = || wanted.iter().filter(|name| !name.eq_ignore_ascii_case("none"));
    let there: Vec<_> = scenario.counters.iter().map(|counter| counter.name.clone()).collect();
    if let Some(name) = wanted().find(|name| !there.contains(name)) {
        return Err(format!("seed {} has no {name:?}; it has {there:?}", scenario.seed));
    }
    scenario.counters.retain(|counter| wanted().any(|name| *name == counter.name));
    Ok(())
}
