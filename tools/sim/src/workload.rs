//! The client workloads, and the checker that runs at the end. Clients append, retry, read and tail; create, alter and
//! delete logs; and request ids and counter numbers.
//!
//! The client records every request and response in the history, so a workload only decides what to do next. To add a
//! workload, write an `async fn` that runs until [`Shared::is_finishing`], and start it in `client`.

mod checker;
mod churn;
mod produce;
mod proofs;
mod read;
mod sequences;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{ClientConfig, Security};
use pyralog_log::durability::Durability;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{NodeId, Simulation};
use pyralog_runtime::{MachineConfig, spawn, time};
use pyralog_wire::{ErrorCode, Integrity, LogStorage, Retention};

use crate::client::{Identity, SimClient};
use crate::history::{History, Kind, Outcome};
use crate::scenario::{CounterPlan, LogPlan};

/// The interval at which a workload checks whether the run is finishing.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The checker's client number in the history.
const CHECKER: u32 = 1_000;

/// The state that all clients of one database share.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Shared {
    /// The address of the server, or the addresses of the cluster's nodes.
    pub addresses: Vec<SocketAddr>,
    /// The logs that the workloads use.
    pub logs: Vec<LogPlan>,
    /// Whether clients create and delete additional logs.
    pub churn: bool,
    /// Whether the server has an object store.
    pub store: bool,
    /// Whether clients truncate the oldest records of logs.
    pub truncation: bool,
    /// Whether clients request Scarab ids.
    pub ids: bool,
    /// The counters from which clients request numbers.
    pub counters: Vec<CounterPlan>,
    /// Whether counter files may be corrupted. In that case any raise of a counter may also act as a repair, so every
    /// raise must target a value above all numbers that clients have seen.
    pub corrupts_counters: bool,
    /// The clients' credentials, which a server without accounts ignores.
    pub security: Security,
    /// The seed of the run.
    pub seed: u64,
    /// The history in which the clients record their events.
    pub history: Rc<RefCell<History>>,
    /// Set when the clients must stop starting new operations.
    pub finishing: Cell<bool>,
}

impl Shared {
    /// Returns whether the clients must stop starting new operations.
    #[must_use]
    pub fn is_finishing(&self) -> bool {
        self.finishing.get()
    }

    /// Returns whether a log keeps its records in memory only.
    fn in_memory(&self, log: usize) -> bool {
        self.logs[log].config.storage == LogStorage::Memory
    }

    /// Returns whether a log keeps every record that was ever visible, under any fault.
    fn keeps_everything(&self, log: usize) -> bool {
        let config = &self.logs[log].config;
        let is_changed = self.churn || self.truncation;
        config.durability == Durability::Synced
            && config.storage == LogStorage::Durable
            && config.retention == Retention::default()
            && !config.compaction.is_on
            && !is_changed
    }

    /// Connects a client. Returns `None` if no server responds before the run finishes.
    pub(crate) async fn client(&self, number: u32) -> Option<SimClient> {
        self.client_of(&self.addresses, number).await
    }

    /// Connects a client like [`Shared::client`], but to the given addresses.
    pub(crate) async fn client_of(
        &self,
        addresses: &[SocketAddr],
        number: u32,
    ) -> Option<SimClient> {
        let config = ClientConfig {
            name: format!("client {number}"),
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(3),
            ..ClientConfig::default()
        };
        let seed = self.seed ^ (u64::from(number) + 1) << 40;
        let identity = Identity { number, seed, security: self.security.clone() };
        loop {
            let (config, history) = (config.clone(), Rc::clone(&self.history));
            let connected = SimClient::connect(addresses, config, identity.clone(), history).await;
            if let Ok(client) = connected {
                return Some(client);
            }
            if number < CHECKER && self.is_finishing() {
                return None;
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    fn rng(&self, number: u32, what: u64) -> Rng {
        Rng::with_seed(self.seed ^ (u64::from(number) + 1) << 48 ^ what << 32)
    }
}

/// The role of a client node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Task {
    /// The node runs the workloads of the client with this index.
    Client(usize),
    /// The node runs the checker. The value is the number of earlier checks.
    Checker(usize),
}

/// Boots a client node, which exits on its own. A workload client exits when the run is finishing and all of its
/// requests have an outcome.
pub fn boot(sim: &Simulation, node: NodeId, shared: &Rc<Shared>, task: Task) {
    let config = MachineConfig { name: "client".to_owned(), ..MachineConfig::default() };
    let shared = Rc::clone(shared);
    sim.boot(node, &config, |_core| {
        let shared = Rc::clone(&shared);
        async move {
            match task {
                Task::Client(index) => client(shared, u32::try_from(index).unwrap_or(0)).await,
                Task::Checker(round) => {
                    let number = CHECKER + u32::try_from(round).unwrap_or(0);
                    // The checker has no deadline of its own. The run enforces the time limit.
                    if let Some(client) = shared.client(number).await {
                        checker::check(&shared, client).await;
                    }
                }
            }
        }
    });
}

/// Runs one client with its producers, readers and administrative tasks.
async fn client(shared: Rc<Shared>, number: u32) {
    let Some(client) = shared.client(number).await else { return };
    let mut rng = shared.rng(number, 1);
    create_logs(&shared, &client).await;
    let (mut working, mut reading) = (Vec::new(), Vec::new());
    for index in 0..shared.logs.len() {
        // Vary the mix of tasks for each client and log, so that some logs have one producer and others have many.
        for kind in 0..=rng.below(2) {
            let rng = shared.rng(number, 16 + index as u64 * 4 + kind);
            let (shared, client) = (Rc::clone(&shared), client.clone());
            working.push(spawn(produce::run(shared, client, index, rng)));
        }
        if rng.below(3) == 0 {
            let rng = shared.rng(number, 1_000 + index as u64);
            let (shared, client) = (Rc::clone(&shared), client.clone());
            working.push(spawn(produce::run_raw(shared, client, index, rng)));
        }
        if shared.logs[index].config.integrity != Integrity::None && rng.below(3) > 0 {
            let rng = shared.rng(number, 6_000 + index as u64);
            let (shared, client) = (Rc::clone(&shared), client.clone());
            reading.push(spawn(proofs::run(shared, client, index, rng)));
        }
        for reader in 0..rng.below(3) {
            let rng = shared.rng(number, 2_000 + index as u64 * 4 + reader);
            let (shared, client) = (Rc::clone(&shared), client.clone());
            reading.push(spawn(read::run(shared, client, index, rng)));
        }
    }
    for task in 0..rng.below(if shared.ids { 4 } else { 1 }) {
        let rng = shared.rng(number, 4_000 + task);
        working.push(spawn(sequences::ids(Rc::clone(&shared), client.clone(), rng)));
    }
    for task in 0..rng.below(if shared.counters.is_empty() { 1 } else { 5 }) {
        let rng = shared.rng(number, 5_000 + task);
        working.push(spawn(sequences::counters(Rc::clone(&shared), client.clone(), rng)));
    }
    if shared.addresses.len() > 1 {
        let rng = shared.rng(number, 7_000);
        working.push(spawn(read::confirm(Rc::clone(&shared), client.clone(), rng)));
    }
    let rng = shared.rng(number, 3_000);
    working.push(spawn(churn::run(Rc::clone(&shared), client.clone(), number, rng)));
    while !shared.is_finishing() {
        time::sleep(POLL_INTERVAL).await;
    }
    // Cancel the readers, which would otherwise wait at the tail forever.
    drop(reading);
    for task in working {
        // An error means that the task panicked, which the simulation has recorded.
        task.await.ok();
    }
}

/// Creates the scenario's logs, concurrently with the other clients.
async fn create_logs(shared: &Shared, client: &SimClient) {
    for log in 0..shared.logs.len() {
        create_log(shared, client, log).await;
    }
}

/// Ensures that one of the scenario's logs exists.
pub(crate) async fn create_log(shared: &Shared, client: &SimClient, log: usize) {
    let plan = &shared.logs[log];
    while !shared.is_finishing() {
        match client.create_planned(plan).await {
            Ok(_) => return,
            Err(error) if error.code() == Some(ErrorCode::LogExists) => return,
            Err(_) => time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the number of acknowledged records in a history.
#[must_use]
pub fn acked(history: &History) -> u64 {
    let mut ended = BTreeSet::new();
    for event in history.events() {
        if let Kind::AppendEnded { append, outcome: Outcome::Acked { .. } } = &event.kind {
            ended.insert(*append);
        }
    }
    let records = history.events().iter().map(|event| match &event.kind {
        Kind::AppendStarted { append, records, .. } if ended.contains(append) => {
            records.len() as u64
        }
        _ => 0,
    });
    records.sum()
}
