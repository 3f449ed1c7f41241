//! Kafka and Redis clients on a simulated cluster.
//!
//! The clients connect to the nodes' real listeners. Kafka messages are encoded by the crate `kafka-protocol`, not by
//! Pyralog's own codec. Each client reacts to errors as the Java client or librdkafka does, because an error code is
//! correct only if real clients handle it properly. The clients record their observations in a
//! `ProtocolHistory`, which the `oracle`s check after the run.

mod accounts;
mod history;
mod kafka;
mod oracle;
mod redis;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use pyralog_log::durability::Durability;
use pyralog_runtime::net::{Stream, StreamOptions};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{NodeId, Simulation};
use pyralog_runtime::{MachineConfig, spawn, time};
use pyralog_shard::{KafkaConfig, RedisConfig, ServerConfig};

use self::history::ProtocolHistory;
use self::kafka::TopicPartition;
use crate::client::SimClient;
use crate::oracle::Violation;
use crate::scenario::below;
use crate::workload::{Shared, Task};

pub(crate) use accounts::{PASSWORD, ROOT};

/// The port of every node's Kafka listener.
const KAFKA_PORT: u16 = 9092;
/// The port of every node's Redis listener.
const REDIS_PORT: u16 = 6379;
/// The session timeout of consumer group members. It is the shortest that Kafka allows by default, so that some
/// sessions expire in a simulation run.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

/// The backoff before a retry, like Kafka's `retry.backoff.ms`.
const BACKOFF: Duration = Duration::from_millis(100);
/// The longest time that a connection attempt may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A workload that the Kafka and Redis clients run.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
pub enum Workload {
    /// Idempotent Kafka producers with several requests in flight.
    Producers,
    /// Members of a consumer group that commit offsets, and readers of those offsets.
    Groups,
    /// Transactional Kafka producers that fence each other.
    Transactions,
    /// Redis commands, transactions and scripts on a durable key-value space.
    Spaces,
    /// All clients log in, and an administrator removes users.
    Accounts,
}

/// The part of a scenario that concerns Kafka and Redis.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ProtocolPlan {
    /// The workloads that the clients run.
    pub workloads: BTreeSet<Workload>,
    /// Whether each core acts as a separate Kafka broker and a separate Redis Cluster node.
    pub has_core_ports: bool,
    /// Whether the consumer group uses the protocol of KIP-848 instead of the classic one.
    pub has_server_assignment: bool,
    /// The durability of the key-value space.
    pub space_durability: Durability,
}

/// The state that all protocol clients of a run share.
pub(crate) struct Clients {
    plan: ProtocolPlan,
    shared: Rc<Shared>,
    history: RefCell<ProtocolHistory>,
    last_value: Cell<i64>,
    has_administrator: Cell<bool>,
}

impl ProtocolPlan {
    /// Returns the default configuration with listeners for Kafka and Redis on `ip`.
    pub(crate) fn listeners(&self, ip: IpAddr) -> ServerConfig {
        let (has_core_ports, is_optional) = (self.has_core_ports, false);
        let kafka = KafkaConfig {
            listen: SocketAddr::new(ip, KAFKA_PORT),
            is_optional,
            advertised: None,
            has_core_ports,
            creates_topics: false,
            session_timeout: SESSION_TIMEOUT,
        };
        let redis =
            RedisConfig { has_core_ports, ..RedisConfig::new(SocketAddr::new(ip, REDIS_PORT)) };
        ServerConfig {
            kafka: Some(kafka),
            redis: Some(redis),
            insecure: true,
            ..ServerConfig::default()
        }
    }
}

impl Clients {
    pub(crate) fn new(plan: ProtocolPlan, shared: &Rc<Shared>) -> Rc<Self> {
        let (history, last_value, has_administrator) = Default::default();
        Rc::new(Self { plan, shared: Rc::clone(shared), history, last_value, has_administrator })
    }

    /// Creates the first account, if the run has accounts. This must run on a server's own host.
    pub(crate) async fn create_administrator(self: Rc<Self>) {
        if self.runs(Workload::Accounts) {
            accounts::create_root(&self).await;
        }
        self.has_administrator.set(true);
    }

    /// Returns whether [`Clients::create_administrator`] has finished.
    pub(crate) fn has_administrator(&self) -> bool {
        self.has_administrator.get()
    }

    /// Creates the topics, the key-value space and the other accounts. Resolves when every node enforces the accounts.
    pub(crate) async fn prepare(self: Rc<Self>, admin: SimClient) {
        for log in 0..self.shared.logs.len() {
            crate::workload::create_log(&self.shared, &admin, log).await;
        }
        if self.runs(Workload::Spaces) {
            redis::create_space(&self, &admin).await;
        }
        if self.runs(Workload::Accounts) {
            accounts::create(&self, &admin).await;
        }
    }

    /// Boots a client node that either runs the workloads until the run finishes, or reads the final state.
    pub(crate) fn boot(self: &Rc<Self>, sim: &Simulation, node: NodeId, task: Task) {
        sim.boot(node, &MachineConfig::default(), |_core| {
            let clients = Rc::clone(self);
            async move {
                match task {
                    Task::Client(index) => clients.work(index).await,
                    Task::Checker(round) => Box::pin(clients.read_final_state(round)).await,
                }
            }
        });
    }

    /// Returns the violations in the history, and the number of acknowledged writes.
    pub(crate) fn check(&self) -> (Vec<Violation>, u64) {
        let history = self.history.borrow();
        (oracle::check(&history), history.acknowledged_writes())
    }

    async fn work(self: Rc<Self>, index: usize) {
        let mut seeds = Rng::with_seed(self.shared.seed ^ (index as u64 + 1) << 48);
        let mut rng = || Rng::with_seed(seeds.next_u64());
        let all = || Rc::clone(&self);
        let mut tasks = Vec::new();
        if self.runs(Workload::Producers) {
            tasks.push(spawn(kafka::producer::run(all(), rng())));
        }
        if self.runs(Workload::Transactions) {
            tasks.push(spawn(kafka::transactions::run(all(), rng())));
        }
        if self.runs(Workload::Producers) || self.runs(Workload::Transactions) {
            tasks.push(spawn(kafka::consumer::follow(all(), rng())));
        }
        if self.runs(Workload::Groups) {
            tasks.push(spawn(kafka::group::run_member(all(), rng())));
            tasks.push(spawn(kafka::group::poll_offsets(all(), rng())));
        }
        if self.runs(Workload::Spaces) {
            tasks.extend([rng(), rng()].map(|rng| spawn(redis::run(all(), rng))));
        }
        if self.runs(Workload::Accounts) {
            tasks.push(spawn(accounts::try_logins(all(), rng())));
        }
        if self.runs(Workload::Accounts) && index == 0 {
            tasks.push(spawn(accounts::remove_users(all(), rng())));
        }
        for task in tasks {
            task.await.ok(); // A panic is recorded by the simulation.
        }
    }

    async fn read_final_state(self: Rc<Self>, round: usize) {
        let rng = || Rng::with_seed(self.shared.seed ^ (round as u64 + 1) << 32);
        if self.runs(Workload::Transactions) {
            kafka::transactions::settle(&self, rng()).await;
        }
        if self.runs(Workload::Producers) || self.runs(Workload::Transactions) {
            kafka::consumer::read_all(&self, rng()).await;
        }
        if self.runs(Workload::Groups) {
            kafka::group::read_all_offsets(&self, rng()).await;
        }
        if self.runs(Workload::Spaces) {
            redis::read_all(&self, rng()).await;
        }
    }

    fn runs(&self, workload: Workload) -> bool {
        self.plan.workloads.contains(&workload)
    }

    /// Returns a value that no client has used, greater than all earlier ones.
    fn new_value(&self) -> i64 {
        self.last_value.update(|last| last + 1);
        self.last_value.get()
    }

    fn any_node(&self, rng: &mut Rng) -> IpAddr {
        self.shared.addresses[below(rng, self.shared.addresses.len())].ip()
    }

    fn partitions(&self) -> Vec<TopicPartition> {
        let logs = self.shared.logs.iter();
        logs.flat_map(|log| {
            let indexes = (0..log.config.partitions).map(u32::cast_signed);
            indexes.map(|index| TopicPartition { topic: log.name.clone(), index })
        })
        .collect()
    }

    /// Sleeps for up to `most_ms` milliseconds, then returns whether the workload is to continue.
    async fn pace(&self, rng: &mut Rng, most_ms: u64) -> bool {
        time::sleep(Duration::from_micros(1 + rng.below(most_ms * 1_000))).await;
        !self.shared.is_finishing()
    }
}

async fn connect(address: SocketAddr) -> Option<Stream> {
    let connecting = Stream::connect(address, StreamOptions::default());
    time::timeout(CONNECT_TIMEOUT, connecting).await.ok()?.ok()
}

/// Picks a random request timeout for a client. With a short timeout, the client abandons requests that the server
/// still executes. With a long timeout, the client receives the server's errors.
fn draw_timeout(rng: &mut Rng) -> Duration {
    Duration::from_millis([700, 3_000, 10_000][below(rng, 3)])
}
