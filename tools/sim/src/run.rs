//! Runs one scenario: setup, a safety phase with fault injection, a liveness phase in which everything must recover,
//! and the oracle checks.

mod cluster;
#[cfg(test)]
mod costs;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use pyralog_client::Security;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, NodeId, Simulation, TraceEvent};

use self::cluster::Replacement;
use crate::groups;
use crate::history::{History, Kind};
use crate::nemesis::Nemesis;
use crate::oracle::{self, Violation};
use crate::protocols::{Clients, PASSWORD, ROOT, Workload};
use crate::replicas;
use crate::scenario::{Fault, Scenario, Topology};
use crate::server::{Server, State, record};
use crate::store::Store;
use crate::workload::{self, Shared, Task};

/// The virtual time within which a server must serve requests after fault injection stops.
const BOOT_WAIT: Duration = Duration::from_mins(1);
/// The virtual time within which clients must have an outcome for every request.
const FINISH_WAIT: Duration = Duration::from_mins(10);
/// The virtual time within which the checker must have read all data.
const CHECK_WAIT: Duration = Duration::from_mins(5);
/// The virtual time within which orphaned objects and the objects of deleted logs must be removed.
const SWEEP_WAIT: Duration = Duration::from_secs(10);
/// The interval at which the object store is checked while waiting for the sweep.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The clock jump in microseconds that makes every object older than the sweep's grace period.
const GRACE_US: i64 = 2 * 3_600 * 1_000_000;
/// The virtual time within which a server must shut down cleanly.
const STOP_WAIT: Duration = Duration::from_mins(1);
/// The number of task polls after which a run counts as a livelock. A typical run needs a few tens of thousands.
const POLLS_MAX: u64 = 20_000_000;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The violations that were found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// The hash of the run's trace.
    pub hash: u64,
    /// The total number of task polls.
    pub polls: u64,
    /// The virtual time that the run took.
    pub elapsed: Duration,
    /// The number of times that each fault occurred, by name.
    pub fault_counts: BTreeMap<String, u64>,
    /// The number of acknowledged records.
    pub acked: u64,
    /// The number of successful server starts.
    pub boots: u64,
    /// The trace, if it was requested.
    pub trace: Vec<TraceEvent>,
    /// The names of the nodes, in order.
    pub nodes: Vec<String>,
    /// The histories that the oracles checked, one for each database.
    pub histories: Vec<History>,
}

struct Run {
    sim: Rc<Simulation>,
    scenario: Scenario,
    rng: Rng,
    servers: Vec<Server>,
    /// The state that the clients of each database share. A database is either a single server or the cluster.
    shared: Vec<Rc<Shared>>,
    /// The client nodes, which are assigned to the servers round-robin.
    clients: Vec<NodeId>,
    /// The Kafka and Redis clients, if the client nodes run those.
    protocols: Option<Rc<Clients>>,
    checker: NodeId,
    nemesis: Nemesis,
    replacement: Rc<Replacement>,
}

/// Runs a scenario and checks its histories. Each simulation run gets a new thread. Cores reject work based on their
/// thread's memory usage, and a reused thread could still hold memory from an earlier run.
///
/// # Panics
/// Panics if the simulation panics.
#[must_use]
pub fn run(scenario: &Scenario, keep_trace: bool) -> Outcome {
    let outcome = thread::scope(|scope| scope.spawn(|| run_here(scenario, keep_trace)).join());
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

fn run_here(scenario: &Scenario, keep_trace: bool) -> Outcome {
    match scenario.world {
        Topology::Replicas => return replicas::run(scenario, keep_trace),
        Topology::Groups => return groups::run(scenario, keep_trace),
        Topology::Servers | Topology::Cluster => {}
    }
    let sim = Rc::new(Simulation::new(scenario.seed));
    if keep_trace {
        sim.keep_trace();
    }
    let mut run = Run::new(&sim, scenario);
    run.run_phases();
    let outcome = run.check_histories();
    drop(run);
    outcome
}

/// Creates the state that the clients of one database share.
fn shared_by_clients(
    addresses: Vec<SocketAddr>,
    history: &Rc<RefCell<History>>,
    scenario: &Scenario,
) -> Rc<Shared> {
    let has_accounts = scenario
        .protocols
        .as_ref()
        .is_some_and(|plan| plan.workloads.contains(&Workload::Accounts));
    let security = has_accounts.then(|| Security::default().with_password(ROOT, PASSWORD));
    Rc::new(Shared {
        addresses,
        security: security.unwrap_or_default(),
        logs: scenario.logs.clone(),
        churn: scenario.churn,
        store: scenario.store,
        truncation: scenario.truncation,
        ids: scenario.ids,
        counters: scenario.counters.clone(),
        corrupts_counters: scenario.has(Fault::BitRot) || scenario.has(Fault::CameBackShorter),
        seed: scenario.seed,
        history: Rc::clone(history),
        finishing: Cell::new(false),
    })
}

impl Run {
    fn new(sim: &Rc<Simulation>, scenario: &Scenario) -> Self {
        // Each server records its faults in its own history. Unless it is a cluster node, its clients use that history
        // too.
        let server = |number| Server::new(sim, scenario, number, &Rc::default());
        let mut servers: Vec<_> = (0..scenario.servers).map(server).collect();
        let shared = if scenario.world == Topology::Cluster {
            let addresses = servers.iter().map(Server::address).collect();
            let (history, store) = (Rc::default(), servers[0].store().cloned());
            for server in &mut servers {
                server.belongs_to(&history);
                server.share_store(store.clone());
            }
            vec![shared_by_clients(addresses, &history, scenario)]
        } else {
            let of_server = |server: &Server| {
                shared_by_clients(vec![server.address()], server.history(), scenario)
            };
            servers.iter().map(of_server).collect()
        };
        let clients: Vec<_> =
            (0..scenario.clients).map(|index| sim.add_node(&format!("client {index}"))).collect();
        Self {
            sim: Rc::clone(sim),
            scenario: scenario.clone(),
            rng: Rng::with_seed(scenario.seed ^ 0x7275_6e00),
            protocols: scenario.protocols.clone().map(|plan| Clients::new(plan, &shared[0])),
            shared,
            checker: sim.add_node("checker"),
            replacement: Rc::default(),
            nemesis: Nemesis::new(sim, scenario, &servers, &clients),
            servers,
            clients,
        }
    }

    fn run_phases(&mut self) {
        if self.scenario.world == Topology::Cluster {
            self.form();
        } else {
            for server in &mut self.servers {
                server.boot(self.scenario.shards);
            }
        }
        for (index, node) in self.clients.iter().enumerate() {
            self.boot_client(*node, index, Task::Client(index));
        }
        self.safety();
        self.liveness();
    }

    fn boot_client(&self, node: NodeId, turn: usize, task: Task) {
        match &self.protocols {
            Some(clients) => clients.boot(&self.sim, node, task),
            None => workload::boot(&self.sim, node, self.shared(turn), task),
        }
    }

    /// Returns the shared client state of one database. `turn` is the index of a client or a server of that database.
    fn shared(&self, turn: usize) -> &Rc<Shared> {
        &self.shared[turn % self.shared.len()]
    }

    /// Runs the safety phase, which injects faults for the duration that the scenario specifies.
    fn safety(&mut self) {
        self.nemesis.begin(&self.servers);
        let end = self.sim.now() + self.scenario.safety;
        while self.sim.now() < end {
            let pause = self.nemesis.pause().min(end.saturating_sub(self.sim.now()));
            self.advance_until(pause, |_| false);
            self.nemesis.act(&mut self.servers);
        }
    }

    /// Runs the liveness phase, without faults: the servers must serve, the clients must finish, and all guaranteed
    /// data must exist.
    fn liveness(&mut self) {
        let all = 0..self.servers.len();
        self.nemesis.stop(&mut self.servers);
        for shared in &self.shared {
            record(&shared.history, Kind::FaultsStopped);
        }
        // Some faults can cause a failure whose error message instructs the operator to restart the server. Restart the
        // servers if the scenario has such a fault. A node that lost a file because of a full disk also needs a
        // restart.
        if self.scenario.faults.iter().any(|fault| wants_restart(*fault)) {
            all.clone().for_each(|at| self.shut_down_cleanly(at));
        }
        let is_cluster = self.scenario.world == Topology::Cluster;
        if is_cluster {
            self.serve_together();
        } else {
            all.clone().for_each(|at| self.serve(at));
        }
        self.shared.iter().for_each(|shared| shared.finishing.set(true));
        let clients = self.clients.clone();
        let finished = self.advance_until(FINISH_WAIT, |run| {
            clients.iter().all(|client| !run.sim.is_running(*client))
        });
        for at in 0..self.shared.len() {
            self.probe(at, "clients get an outcome for every request", finished);
            if is_cluster {
                self.check_cluster_after_restart();
            } else {
                self.check_after_restart(at);
            }
        }
    }

    /// Checks that a server's guaranteed data survives one more process exit. The kind of exit is chosen at random, so
    /// no client can anticipate it.
    fn check_after_restart(&mut self, at: usize) {
        match self.rng.below(4) {
            0 => {}
            1 => self.shut_down_cleanly(at),
            2 => self.servers[at].kill(),
            _ => self.servers[at].lose_power(),
        }
        self.serve(at);
        self.check(at, 0);
        self.shut_down_cleanly(at);
        self.serve(at);
        self.check(at, 1);
        self.shut_down_cleanly(at);
        self.check_object_store(at);
    }

    /// Ages the orphaned objects past the grace period, lets the server sweep them, and compares the object store with
    /// the disk.
    fn check_object_store(&mut self, at: usize) {
        let Some(store) = self.servers[at].store().cloned() else { return };
        let grown = store.now();
        self.servers[at].set_clock_right();
        self.servers[at].leap(GRACE_US);
        self.serve(at);
        // Poll until one comparison is clean. A single clean comparison is enough, because retention keeps removing old
        // records, and their objects are orphaned briefly before they are deleted.
        let end = self.sim.now() + SWEEP_WAIT;
        let compared = loop {
            self.advance_until(SWEEP_POLL_INTERVAL, |_| false);
            let compared = self.servers[at].compare(Some(grown));
            if self.sim.now() >= end || is_clean(&compared) {
                break compared;
            }
        };
        if self.servers[at].state() == State::Serving {
            record(self.servers[at].history(), compared);
        }
        self.shut_down_cleanly(at);
    }

    /// Runs the checker on a separate node. The checker reads all data and probes all operations.
    fn check(&mut self, at: usize, round: usize) {
        if self.servers[at].state() != State::Serving {
            return; // The failure to serve has already been recorded.
        }
        let checker = self.checker;
        self.boot_client(checker, at, Task::Checker(round));
        let done = self.advance_until(CHECK_WAIT, |run| !run.sim.is_running(checker));
        self.probe(at, "the checker reads all data", done);
        if !done {
            self.sim.crash(checker, Crash::Process);
        }
    }

    /// Starts a server if it is down, and waits until it serves requests.
    fn serve(&mut self, at: usize) {
        let mut tried = false;
        let started = self.advance_until(BOOT_WAIT, |run| {
            let server = &mut run.servers[at];
            if server.lost().is_some() {
                return false; // Another node is about to replace this one.
            }
            // Try only once: a server that refuses to start reports the reason, and would refuse again.
            if server.state() == State::Down && !tried {
                tried = true;
                server.repair_id_marks();
                server.boot(run.scenario.shards);
            }
            // If the nemesis has requested a shutdown, wait for it to complete first.
            !server.is_stopping() && server.state() != State::Starting
        });
        let serves = started && self.servers[at].state() == State::Serving;
        self.probe(at, "the server starts serving", serves);
    }

    fn shut_down_cleanly(&mut self, at: usize) {
        if self.servers[at].state() == State::Down {
            return;
        }
        self.servers[at].stop();
        let stopped = self.advance_until(STOP_WAIT, |run| run.servers[at].state() == State::Down);
        self.probe(at, "the server shuts down cleanly", stopped);
        if !stopped {
            self.servers[at].kill();
        }
    }

    fn probe(&self, at: usize, what: &str, worked: bool) {
        let result = if worked { Ok(()) } else { Err("failed or timed out".to_owned()) };
        record(&self.shared(at).history, Kind::Probed { what: what.to_owned(), result });
    }

    /// Runs the simulation until `done` is true, but no longer than `most`. Polls the servers after each step. Returns
    /// whether `done` became true.
    fn advance_until(&mut self, most: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let sim = Rc::clone(&self.sim);
        let finished = sim.run_until(most, || {
            self.servers.iter_mut().for_each(Server::poll);
            self.replace_lost();
            done(self) || self.sim.polls() > POLLS_MAX
        });
        finished && self.sim.polls() <= POLLS_MAX
    }

    fn check_histories(&mut self) -> Outcome {
        for (node, durable, message) in self.sim.panics() {
            let name = durable.map_or_default(|name| format!(" (task {name:?})"));
            let message = format!("{}{name}: {message}", self.sim.name(node));
            // Servers were added first and clients next, so a node's index modulo the server count identifies its
            // server.
            let shared = self.shared(node.0 % self.servers.len());
            record(&shared.history, Kind::Panicked { message });
        }
        let (fault_counts, boots) = (self.fault_counts(), self.boots());
        let histories: Vec<History> =
            self.shared.iter().map(|shared| shared.history.take()).collect();
        let (mut violations, acked) = self.protocols.as_deref().map_or_default(Clients::check);
        let judge = if self.protocols.is_some() {
            oracle::check_node_properties
        } else {
            oracle::check_history
        };
        for (server, history) in histories.iter().enumerate() {
            let found = judge(history).into_iter();
            violations.extend(found.map(|violation| Violation { server, ..violation }));
        }
        if self.sim.polls() > POLLS_MAX {
            violations.push(Violation {
                oracle: "progress",
                server: 0,
                at: u64::try_from(self.sim.now().as_nanos()).unwrap_or(u64::MAX),
                what: format!("the simulation is in a livelock: {} polls", self.sim.polls()),
                events: Vec::new(),
            });
        }
        let servers = self.servers.iter().map(Server::id);
        let nodes = servers.chain(self.clients.iter().copied()).chain([self.checker]);
        Outcome {
            violations,
            hash: self.sim.trace_hash(),
            polls: self.sim.polls(),
            elapsed: self.sim.now(),
            fault_counts,
            acked: acked + histories.iter().map(workload::acked).sum::<u64>(),
            boots,
            trace: self.sim.take_trace(),
            nodes: nodes.map(|node| self.sim.name(node)).collect(),
            histories,
        }
    }

    /// Returns the number of times that each fault occurred, by name.
    fn fault_counts(&self) -> BTreeMap<String, u64> {
        let mut struck = BTreeMap::new();
        let mut add = |what: String, count: u64| *struck.entry(what).or_default() += count;
        for (fault, count) in self.sim.disk_fault_counts() {
            add(format!("disk: {fault}"), count);
        }
        for (fault, count) in self.sim.net_fault_counts() {
            add(format!("net: {fault}"), count);
        }
        for server in &self.servers {
            for (step, count) in server.interrupted() {
                add(format!("interrupted: {step}"), *count);
            }
            for (what, count) in server.store().map_or_default(Store::event_counts) {
                add(format!("store: {what}"), count);
            }
        }
        for server in &self.servers {
            for event in server.history().borrow().events() {
                match &event.kind {
                    Kind::Ended { end, .. } => add(format!("process: {end:?}"), 1),
                    Kind::BootFailed { .. } => add("process: BootFailed".to_owned(), 1),
                    _ => {}
                }
            }
        }
        struck
    }

    /// Returns the number of successful server starts.
    fn boots(&self) -> u64 {
        let boots = |server: &Server| {
            let history = server.history().borrow();
            let boots = history.events().iter();
            boots.filter(|event| matches!(event.kind, Kind::Booted { .. })).count() as u64
        };
        self.servers.iter().map(boots).sum()
    }
}

/// Returns whether a comparison of the object store found no missing and no orphaned objects.
fn is_clean(compared: &Kind) -> bool {
    matches!(compared, Kind::StoreCompared { missing, orphans } if missing.is_empty() && orphans.is_empty())
}

/// Returns whether the server may need a restart to recover from `fault`.
fn wants_restart(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::WriteError
            | Fault::ReadError
            | Fault::SyncError
            | Fault::NoSpace
            | Fault::FileTooLarge
            | Fault::BitRot
            | Fault::Misdirected
            | Fault::LostWrite
            | Fault::CameBackShorter
    )
}
