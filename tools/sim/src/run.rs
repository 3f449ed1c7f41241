//! One run: a world from a scenario, a safety phase in which faults strike, a liveness phase in which everything must
//! come to serve again, and the judgement.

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
use crate::scenario::{Fault, Scenario, World};
use crate::server::{Server, State, record};
use crate::store::Store;
use crate::workload::{self, Shared, Task};

/// Virtual time within which a server must serve once nothing is broken on purpose.
const BOOT_WAIT: Duration = Duration::from_mins(1);
/// Virtual time within which clients must have an outcome for everything.
const FINISH_WAIT: Duration = Duration::from_mins(10);
/// Virtual time within which everything must have been read again.
const CHECK_WAIT: Duration = Duration::from_mins(5);
/// Virtual time within which objects that nobody names are swept, and those of deleted logs go.
const SWEEP_WAIT: Duration = Duration::from_secs(10);
/// How often that is looked at.
const SWEEP_GLANCE: Duration = Duration::from_millis(250);
/// Virtual time by which an object is older than the grace of a sweep, in microseconds.
const GRACE_US: i64 = 2 * 3_600 * 1_000_000;
/// Virtual time within which a server must stop in order.
const STOP_WAIT: Duration = Duration::from_mins(1);
/// Polls after which a run is said to turn in circles: a usual one takes some tens of thousands.
const POLLS_MAX: u64 = 20_000_000;

/// What a run came to.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// What is wrong; empty if nothing is.
    pub violations: Vec<Violation>,
    /// The hash of everything that happened.
    pub hash: u64,
    /// How often a task was polled.
    pub polls: u64,
    /// How much time passed inside.
    pub elapsed: Duration,
    /// How often each fault struck, by name.
    pub struck: BTreeMap<String, u64>,
    /// How many records were acknowledged.
    pub acked: u64,
    /// How often servers came to serve.
    pub boots: u64,
    /// The trace, if it was asked for.
    pub trace: Vec<TraceEvent>,
    /// Names of the nodes, in order.
    pub nodes: Vec<String>,
    /// What the oracles judged, of each server.
    pub histories: Vec<History>,
}

struct Run {
    sim: Rc<Simulation>,
    scenario: Scenario,
    rng: Rng,
    servers: Vec<Server>,
    /// What the clients of each database share: of each server, or of the cluster.
    shared: Vec<Rc<Shared>>,
    /// They take turns: the first belongs to the first server, the next to the next.
    clients: Vec<NodeId>,
    /// The Kafka and Redis clients, if the client nodes run those.
    protocols: Option<Rc<Clients>>,
    checker: NodeId,
    nemesis: Nemesis,
    replacement: Rc<Replacement>,
}

/// Runs a scenario and judges it, on a thread of its own: cores refuse work by the memory that their thread holds, and a world before may
/// have left some behind.
///
/// # Panics
/// If the world does.
#[must_use]
pub fn run(scenario: &Scenario, keep_trace: bool) -> Outcome {
    let outcome = thread::scope(|scope| scope.spawn(|| run_here(scenario, keep_trace)).join());
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

fn run_here(scenario: &Scenario, keep_trace: bool) -> Outcome {
    match scenario.world {
        World::Replicas => return replicas::run(scenario, keep_trace),
        World::Groups => return groups::run(scenario, keep_trace),
        World::Servers | World::Cluster => {}
    }
    let sim = Rc::new(Simulation::new(scenario.seed));
    if keep_trace {
        sim.keep_trace();
    }
    let mut run = Run::new(&sim, scenario);
    run.live();
    let outcome = run.judge();
    drop(run);
    outcome
}

/// What the clients of a database share.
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
        damaged_counters: scenario.has(Fault::BitRot) || scenario.has(Fault::CameBackShorter),
        seed: scenario.seed,
        history: Rc::clone(history),
        finishing: Cell::new(false),
    })
}

impl Run {
    fn new(sim: &Rc<Simulation>, scenario: &Scenario) -> Self {
        // What befalls each is in a history of its own, together with what its clients see unless it is a node of a cluster.
        let server = |number| Server::new(sim, scenario, number, &Rc::default());
        let mut servers: Vec<_> = (0..scenario.servers).map(server).collect();
        let shared = if scenario.world == World::Cluster {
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

    fn live(&mut self) {
        if self.scenario.world == World::Cluster {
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

    /// What the clients share that take this turn, or those of the server with this number.
    fn shared(&self, turn: usize) -> &Rc<Shared> {
        &self.shared[turn % self.shared.len()]
    }

    /// Faults strike for as long as the scenario says.
    fn safety(&mut self) {
        self.nemesis.begin(&self.servers);
        let end = self.sim.now() + self.scenario.safety;
        while self.sim.now() < end {
            let pause = self.nemesis.pause().min(end.saturating_sub(self.sim.now()));
            self.pass(pause, |_| false);
            self.nemesis.act(&mut self.servers);
        }
    }

    /// Nothing is broken any more: the servers serve, the clients finish, everything that was promised is there.
    fn liveness(&mut self) {
        let all = 0..self.servers.len();
        self.nemesis.stop(&mut self.servers);
        for shared in &self.shared {
            record(&shared.history, Kind::FaultsStopped);
        }
        // What failed for good needs a restart, as the errors say; a node that lost a file to the full disk as well.
        if self.scenario.faults.iter().any(|fault| wants_restart(*fault)) {
            all.clone().for_each(|at| self.stop_in_order(at));
        }
        let is_cluster = self.scenario.world == World::Cluster;
        if is_cluster {
            self.serve_together();
        } else {
            all.clone().for_each(|at| self.serve(at));
        }
        self.shared.iter().for_each(|shared| shared.finishing.set(true));
        let clients = self.clients.clone();
        let finished =
            self.pass(FINISH_WAIT, |run| clients.iter().all(|client| !run.sim.is_running(*client)));
        for at in 0..self.shared.len() {
            self.probe(at, "clients have an outcome for everything", finished);
            if is_cluster {
                self.outlast_together();
            } else {
                self.outlast(at);
            }
        }
    }

    /// What a server promised must outlast one more end, whose kind no client knew.
    fn outlast(&mut self, at: usize) {
        match self.rng.below(4) {
            0 => {}
            1 => self.stop_in_order(at),
            2 => self.servers[at].kill(),
            _ => self.servers[at].lose_power(),
        }
        self.serve(at);
        self.check(at, 0);
        self.stop_in_order(at);
        self.serve(at);
        self.check(at, 1);
        self.stop_in_order(at);
        self.look_at_store(at);
    }

    /// Lets what nobody names grow old, has the server sweep, and compares the object store with the disk.
    fn look_at_store(&mut self, at: usize) {
        let Some(store) = self.servers[at].store().cloned() else { return };
        let grown = store.now();
        self.servers[at].set_clock_right();
        self.servers[at].leap(GRACE_US);
        self.serve(at);
        // Retention lets go of old records, whose objects go a moment later: it is enough that there was nothing once.
        let end = self.sim.now() + SWEEP_WAIT;
        let compared = loop {
            self.pass(SWEEP_GLANCE, |_| false);
            let compared = self.servers[at].compare(Some(grown));
            if self.sim.now() >= end || is_clean(&compared) {
                break compared;
            }
        };
        if self.servers[at].state() == State::Serving {
            record(self.servers[at].history(), compared);
        }
        self.stop_in_order(at);
    }

    /// Reads everything and tries everything, from a node of its own.
    fn check(&mut self, at: usize, round: usize) {
        if self.servers[at].state() != State::Serving {
            return; // Said already.
        }
        let checker = self.checker;
        self.boot_client(checker, at, Task::Checker(round));
        let done = self.pass(CHECK_WAIT, |run| !run.sim.is_running(checker));
        self.probe(at, "everything can be read", done);
        if !done {
            self.sim.crash(checker, Crash::Process);
        }
    }

    /// Has a server serve.
    fn serve(&mut self, at: usize) {
        let mut tried = false;
        let started = self.pass(BOOT_WAIT, |run| {
            let server = &mut run.servers[at];
            if server.lost().is_some() {
                return false; // Another node is about to join in its place.
            }
            // One that refuses to start says so, and will again.
            if server.state() == State::Down && !tried {
                tried = true;
                server.answer_for_marks();
                server.boot(run.scenario.shards);
            }
            // One that the nemesis has asked to stop ends first.
            !server.is_stopping() && server.state() != State::Starting
        });
        let serves = started && self.servers[at].state() == State::Serving;
        self.probe(at, "the server serves", serves);
    }

    fn stop_in_order(&mut self, at: usize) {
        if self.servers[at].state() == State::Down {
            return;
        }
        self.servers[at].stop();
        let stopped = self.pass(STOP_WAIT, |run| run.servers[at].state() == State::Down);
        self.probe(at, "the server stops in order", stopped);
        if !stopped {
            self.servers[at].kill();
        }
    }

    fn probe(&self, at: usize, what: &str, worked: bool) {
        let result = if worked { Ok(()) } else { Err("not within its time".to_owned()) };
        record(&self.shared(at).history, Kind::Probed { what: what.to_owned(), result });
    }

    /// Lets time pass until `done`, looking after the servers all the while.
    fn pass(&mut self, most: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let sim = Rc::clone(&self.sim);
        let finished = sim.run_until(most, || {
            self.servers.iter_mut().for_each(Server::poll);
            self.replace_lost();
            done(self) || self.sim.polls() > POLLS_MAX
        });
        finished && self.sim.polls() <= POLLS_MAX
    }

    fn judge(&mut self) -> Outcome {
        for (node, durable, message) in self.sim.panics() {
            let name = durable.map(|name| format!(" (task {name:?})")).unwrap_or_default();
            let message = format!("{}{name}: {message}", self.sim.name(node));
            // Servers were the first nodes and clients the next, so that a client has the remainder of its server.
            let shared = self.shared(node.0 % self.servers.len());
            record(&shared.history, Kind::Panicked { message });
        }
        let (struck, boots) = (self.struck(), self.boots());
        let histories: Vec<History> =
            self.shared.iter().map(|shared| shared.history.take()).collect();
        let (mut violations, acked) =
            self.protocols.as_deref().map(Clients::check).unwrap_or_default();
        let judge = if self.protocols.is_some() { oracle::judge_nodes } else { oracle::judge };
        for (server, history) in histories.iter().enumerate() {
            let found = judge(history).into_iter();
            violations.extend(found.map(|violation| Violation { server, ..violation }));
        }
        if self.sim.polls() > POLLS_MAX {
            violations.push(Violation {
                oracle: "progress",
                server: 0,
                at: u64::try_from(self.sim.now().as_nanos()).unwrap_or(u64::MAX),
                what: format!("the world turns in circles: {} polls", self.sim.polls()),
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
            struck,
            acked: acked + histories.iter().map(workload::acked).sum::<u64>(),
            boots,
            trace: self.sim.take_trace(),
            nodes: nodes.map(|node| self.sim.name(node)).collect(),
            histories,
        }
    }

    /// How often each fault struck, by name.
    fn struck(&self) -> BTreeMap<String, u64> {
        let mut struck = BTreeMap::new();
        let mut add = |what: String, count: u64| *struck.entry(what).or_default() += count;
        for (fault, count) in self.sim.disk_faults_struck() {
            add(format!("disk: {fault}"), count);
        }
        for (fault, count) in self.sim.net_faults_struck() {
            add(format!("net: {fault}"), count);
        }
        for server in &self.servers {
            for (step, count) in server.interrupted() {
                add(format!("interrupted: {step}"), *count);
            }
            for (what, count) in server.store().map(Store::struck).unwrap_or_default() {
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

    /// How often servers came to serve.
    fn boots(&self) -> u64 {
        let boots = |server: &Server| {
            let history = server.history().borrow();
            let boots = history.events().iter();
            boots.filter(|event| matches!(event.kind, Kind::Booted { .. })).count() as u64
        };
        self.servers.iter().map(boots).sum()
    }
}

/// Whether the object store has what it should, and nothing else.
fn is_clean(compared: &Kind) -> bool {
    matches!(compared, Kind::StoreCompared { missing, orphans } if missing.is_empty() && orphans.is_empty())
}

/// Whether what a fault leaves behind may need a restart to mend.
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
