//! Runs the `bench` commands: turns their arguments into result files and a summary.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use pyralog_client::{Security, Tls};
use pyralog_text::exit::Failure;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::args::{BenchArgs, BenchCommand, PlacementArgs, RunArgs, cpu_list};
use crate::clock::unix_us;
use crate::driver::connection::raise_file_limit;
use crate::environment;
use crate::limits::SCENARIO_BYTES_MAX;
use crate::live::ProgressDisplay;
use crate::result::{Ceiling, FORMAT, ResultFile, Run};
use crate::run::{self, Login, RunTarget};
use crate::scenario::{BuiltIn, Driver, Scenario, built_in, built_ins};
use crate::server::{self, Server, ServerPlacement, cpus};
use crate::{lifecycle, memory, sequencers, suite, summary};

/// The exit code when a second Ctrl-C terminates the process.
const INTERRUPTED: i32 = 130;

/// The output format of a command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OutputFormat {
    /// Human-readable text.
    Text,
    /// One JSON document on standard output, without progress messages.
    Json,
}

/// Runs a command of `pyralog bench`.
///
/// # Errors
/// Returns a `Failure`, classified by what the caller can do about it. An invalid run is also an error, but its result
/// is written before the error is returned.
pub fn run(args: &BenchArgs, form: OutputFormat) -> Result<(), Failure> {
    match &args.command {
        None => suite::run(&args.place, form),
        Some(BenchCommand::Run(args)) => run_scenario_command(args, form),
        Some(BenchCommand::List(_)) => list(form),
        Some(BenchCommand::Ceiling(args)) => suite::ceilings_alone(args, form),
        Some(BenchCommand::Seq(args)) => sequencers::run(args, form),
        Some(BenchCommand::Life(args)) => lifecycle::run(args, form),
        Some(BenchCommand::Compare(args)) => summary::compare(args, form),
        Some(BenchCommand::Report(args)) => summary::report(args, form),
    }
}

/// The resolved data directory and CPU assignment for benchmarks.
pub(crate) struct BenchHost {
    pub(crate) parent: PathBuf,
    pub(crate) load_cpus: Vec<u32>,
    server_cpus: Option<Vec<u32>>,
    all_cpus: Vec<u32>,
    load_given: bool,
    pub(crate) interrupted: Arc<AtomicBool>,
}

impl BenchHost {
    /// Resolves the data directory and the CPUs of the server and the load generator, and installs the signal handlers.
    pub(crate) fn new(place: &PlacementArgs, shards: u32) -> Result<Self, Failure> {
        let parent = server::parent(place.data_dir.as_deref(), place.allow_tmpfs)?;
        let all_cpus = cpus()?;
        let list = |flag, text: &Option<String>| {
            text.as_ref().map(|text| cpu_list(flag, text, &all_cpus)).transpose()
        };
        let server_cpus = list("server-cpus", &place.server_cpus)?;
        let load = list("load-cpus", &place.load_cpus)?;
        let load_given = load.is_some();
        let mut grounds = Self {
            parent,
            load_cpus: load.unwrap_or_default(),
            server_cpus,
            all_cpus,
            load_given,
            interrupted: install_signal_handlers()?,
        };
        grounds.assign_load_cpus(shards);
        Ok(grounds)
    }

    /// Returns the CPUs for a server with `shards` executors.
    pub(crate) fn server_cpus(&self, shards: u32) -> Vec<u32> {
        let wanted = (shards as usize).clamp(1, self.all_cpus.len());
        self.server_cpus.clone().unwrap_or_else(|| self.all_cpus[..wanted].to_vec())
    }

    /// Assigns CPUs to the load generator. It gets the CPUs that a server with `shards` executors leaves free, or all
    /// CPUs if none are free.
    pub(crate) fn assign_load_cpus(&mut self, shards: u32) {
        if self.load_given {
            return;
        }
        let server = self.server_cpus(shards);
        let rest = self.all_cpus.iter().copied().filter(|cpu| !server.contains(cpu));
        self.load_cpus = rest.collect();
        if self.load_cpus.is_empty() {
            self.load_cpus.clone_from(&self.all_cpus);
        }
    }

    /// Returns a warning if the server and the load generator share CPUs.
    pub(crate) fn warning(&self, shards: u32) -> Option<String> {
        let server = self.server_cpus(shards);
        let shared: Vec<u32> =
            self.load_cpus.iter().copied().filter(|cpu| server.contains(cpu)).collect();
        (!shared.is_empty()).then(|| {
            format!("the server and the load generator share CPUs {shared:?}, which lowers throughput and raises latency")
        })
    }

    /// Returns all CPUs that this process may use.
    pub(crate) fn all_cpus(&self) -> &[u32] {
        &self.all_cpus
    }

    /// Fails with `Failure::interrupted` if a signal was received.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.interrupted.load(Ordering::Relaxed) { Err(Failure::interrupted()) } else { Ok(()) }
    }

    /// Starts a server for a scenario.
    pub(crate) fn serve(&self, scenario: &Scenario) -> Result<Server, Failure> {
        self.serve_on(scenario, self.server_cpus(scenario.shards))
    }

    /// Starts a server on all CPUs, or on the CPUs that the user specified for the server. The server's cores use the
    /// first CPUs as usual, and its other threads share the rest with the load generator.
    pub(crate) fn serve_on_all(&self, scenario: &Scenario) -> Result<Server, Failure> {
        let cpus = self.server_cpus.clone().unwrap_or_else(|| self.all_cpus.clone());
        self.serve_on(scenario, cpus)
    }

    fn serve_on(&self, scenario: &Scenario, cpus: Vec<u32>) -> Result<Server, Failure> {
        let place = ServerPlacement { parent: self.parent.clone(), cpus };
        if scenario.idle_connections > 0 {
            // Raise the limit first, so that the server inherits it.
            raise_file_limit(scenario.idle_connections)?;
        }
        Server::start(scenario, &place)
    }

    /// Returns the settings for runs against a server that the benchmark started.
    pub(crate) fn setting(&self, server: &Server) -> RunTarget {
        RunTarget {
            address: server.driver_address().to_owned(),
            native_address: Some(server.address().to_owned()),
            login: None,
            security: Security::default(),
            server_pids: vec![server.pid()],
            load_cpus: self.load_cpus.clone(),
            interrupted: Arc::clone(&self.interrupted),
        }
    }
}

/// Installs the signal handlers. The first signal stops the run gracefully, and the second terminates the process.
fn install_signal_handlers() -> Result<Arc<AtomicBool>, Failure> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // Register the conditional shutdown first. It terminates the process if the flag is set, so on the first signal
        // it must run before the other handler sets the flag.
        signal_hook::flag::register_conditional_shutdown(signal, INTERRUPTED, Arc::clone(&flag))
            .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&flag)))
            .context("cannot handle signals")?;
    }
    Ok(flag)
}

/// Runs `bench run`.
fn run_scenario_command(args: &RunArgs, form: OutputFormat) -> Result<(), Failure> {
    let scenario = read_scenario(args)?;
    if args.print {
        return summary::print(&scenario.to_toml());
    }
    if let Some(pid) =
        args.server_pid.iter().find(|pid| !Path::new(&format!("/proc/{pid}")).exists())
    {
        return Err(Failure::usage(format!("--server-pid: there is no process {pid}")));
    }
    let grounds = BenchHost::new(&args.place, scenario.shards)?;
    let mut live = ProgressDisplay::new(form == OutputFormat::Json);
    live.title(&scenario.name);
    let own = args.address.is_none();
    if let Some(warning) = grounds.warning(scenario.shards).filter(|_| own) {
        live.note(&warning);
    }
    let began_us = unix_us();
    let ceilings =
        if args.ceilings { suite::ceilings(&grounds, suite::CEILINGS)? } else { Vec::new() };
    let runs = match &args.address {
        Some(address) => {
            let login = args.user.as_ref().map(|user| login(user)).transpose()?;
            let setting = RunTarget {
                address: address.clone(),
                native_address: scenario.driver.is_native().then(|| address.clone()),
                security: security(args, &scenario, login.as_ref())?,
                login,
                server_pids: args.server_pid.clone(),
                load_cpus: grounds.load_cpus.clone(),
                interrupted: Arc::clone(&grounds.interrupted),
            };
            repeat(&scenario, &setting, &mut live)?
        }
        None => on_own_server(&scenario, &grounds, &mut live)?,
    };
    let server_cpus = if own { grounds.server_cpus(scenario.shards) } else { Vec::new() };
    let file = file(began_us, ceilings, runs, &grounds, &server_cpus);
    summary::write(&file, &args.place, form)
}

fn login(user: &str) -> Result<Login, Failure> {
    let password = std::env::var("PYRALOG_PASSWORD")
        .map_err(|_| Failure::usage("--user requires the environment variable PYRALOG_PASSWORD"))?;
    Ok(Login { user: user.to_owned(), password })
}

/// Returns the security settings of the client library.
fn security(
    args: &RunArgs,
    scenario: &Scenario,
    login: Option<&Login>,
) -> Result<Security, Failure> {
    let mut security = Security::default();
    if let Some(login) = login {
        if scenario.driver == Driver::Frames || scenario.idle_connections > 0 {
            return Err(Failure::usage(
                "--user: the frames driver and idle connections cannot log in",
            ));
        }
        security = security.with_password(&login.user, &login.password);
    }
    let Some(ca) = &args.ca else { return Ok(security) };
    if scenario.driver != Driver::Client || scenario.idle_connections > 0 {
        return Err(Failure::usage(
            "--ca: only the client driver supports TLS, and not for idle connections",
        ));
    }
    let tls = Tls::trusting(ca).map_err(|error| Failure::usage(error.to_string()))?;
    Ok(security.with_tls(tls))
}

/// Starts a dedicated server for a scenario and runs all its repetitions.
pub(crate) fn on_own_server(
    scenario: &Scenario,
    grounds: &BenchHost,
    live: &mut ProgressDisplay,
) -> Result<Vec<Run>, Failure> {
    let mut server = grounds.serve(scenario)?;
    let setting = grounds.setting(&server);
    let mut runs = repeat(scenario, &setting, live);
    if let Some(ended) = server.ended() {
        live.note(&ended);
        if let Ok(runs) = &mut runs {
            for run in runs.iter_mut() {
                run.invalid.get_or_insert_with(|| ended.clone());
            }
        }
        return runs;
    }
    server.stop()?;
    let budget = memory::budget(scenario, &server::settings(scenario));
    // The budget does not cover the keys of a key-value space.
    for run in runs.iter_mut().flatten().filter(|_| scenario.driver != Driver::Redis) {
        run.memory.clone_from(&budget);
    }
    runs
}

fn repeat(
    scenario: &Scenario,
    setting: &RunTarget,
    live: &mut ProgressDisplay,
) -> Result<Vec<Run>, Failure> {
    let mut runs = Vec::new();
    for repetition in 0..scenario.repetitions {
        let again = if scenario.repetitions > 1 {
            format!(" {}/{}", repetition + 1, scenario.repetitions)
        } else {
            String::new()
        };
        live.title(&format!("{}{again}", scenario.name));
        runs.push(run::scenario(scenario, repetition, setting, live)?);
    }
    Ok(runs)
}

/// Builds the result file, and computes the fraction of each hardware ceiling that each run reached.
pub(crate) fn file(
    began_us: i64,
    ceilings: Vec<Ceiling>,
    mut runs: Vec<Run>,
    grounds: &BenchHost,
    server_cpus: &[u32],
) -> ResultFile {
    for run in &mut runs {
        run.shares = crate::share::shares(run, &ceilings);
    }
    let environment =
        environment::describe_environment(&grounds.parent, server_cpus, &grounds.load_cpus);
    let command = std::env::args().collect::<Vec<_>>().join(" ");
    ResultFile { format: FORMAT.to_owned(), began_us, command, environment, ceilings, runs }
}

/// Loads the scenario that the arguments name, and applies the flags as overrides.
fn read_scenario(args: &RunArgs) -> Result<Scenario, Failure> {
    let Some(name) = &args.scenario else { return Scenario::read("", args.keys.table()) };
    if let Some(BuiltIn { text, .. }) = built_ins().iter().find(|built_in| built_in.name == name) {
        return Scenario::read(text, args.keys.table());
    }
    let path = Path::new(name);
    if !path.exists() {
        let names: Vec<&str> = built_ins().iter().map(|built_in| built_in.name).collect();
        return Err(Failure::usage(format!(
            "{name} is neither a built-in scenario nor a file; the built-in scenarios are {}",
            names.join(", ")
        )));
    }
    let unreadable = |error: std::io::Error| Failure::usage(format!("cannot read {name}: {error}"));
    if std::fs::metadata(path).map_err(unreadable)?.len() > SCENARIO_BYTES_MAX {
        return Err(Failure::usage(format!("{name} is too large to be a scenario")));
    }
    let text = std::fs::read_to_string(path).map_err(unreadable)?;
    Scenario::read(&text, args.keys.table())
}

/// Runs `bench list`.
fn list(form: OutputFormat) -> Result<(), Failure> {
    let mut scenarios = Vec::new();
    for BuiltIn { name, .. } in built_ins() {
        scenarios.extend(built_in(name).transpose()?);
    }
    if form == OutputFormat::Json {
        let list: Vec<_> = scenarios
            .iter()
            .map(|s| serde_json::json!({ "name": s.name, "about": s.about }))
            .collect();
        return summary::print(&serde_json::Value::from(list).to_string());
    }
    let lines: Vec<String> =
        scenarios.iter().map(|s| format!("{:<24} {}", s.name, s.about)).collect();
    summary::print(&lines.join("\n"))
}
