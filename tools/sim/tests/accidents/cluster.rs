//! A simulated cluster into which a test can inject faults at chosen moments, and clients for that cluster.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{ClientConfig, ClientError, ClusterNode, PartitionReplicas, Security};
use pyralog_runtime::sim::{Crash, NodeId, Simulation};
use pyralog_runtime::{MachineConfig, spawn, time};
use pyralog_seq::pharaoh::Role;
use pyralog_shard::data_dir::membership::{self, JoiningNode};
use pyralog_shard::{ClusterConfig, DataConfig, HousekeepingConfig, Node, ServerConfig};
use pyralog_sim::client::{Identity, SimClient};

const DATA: &str = "/data";
/// The `request_timeout` of clients.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(8);
/// The virtual time after which a wait fails the test.
const DEADLINE: Duration = Duration::from_mins(1);

type Job = Pin<Box<dyn Future<Output = ()>>>;
/// The queue of client tasks to run on a node's host.
type Jobs = Rc<RefCell<Vec<Job>>>;

pub(crate) struct Cluster {
    pub(crate) sim: Simulation,
    /// The simulated hosts of the nodes. Node `n` is named `n{n}`.
    pub(crate) machines: Vec<NodeId>,
    /// The nodes' member ids in the cluster.
    pub(crate) ids: Vec<u64>,
    /// The feature level with which the next node starts.
    pub(crate) level: u32,
    /// The number of cores with which the next node starts.
    pub(crate) shards: usize,
    /// The nodes that join and start as obelisk nodes.
    pub(crate) obelisks: Vec<usize>,
    nodes: Vec<Option<(Node, Jobs)>>,
    pub(crate) token: String,
}

impl Cluster {
    /// Starts a cluster of `count` nodes with two cores each.
    pub(crate) fn start(seed: u64, count: usize) -> Self {
        Self::start_at_level(seed, count, membership::FEATURE_LEVEL)
    }

    /// Starts a cluster whose nodes act like the release with this feature level.
    pub(crate) fn start_at_level(seed: u64, count: usize, level: u32) -> Self {
        let sim = Simulation::new(seed);
        let first = sim.add_node("n0");
        let founded = sim.on_node(first, || membership::found(Path::new(DATA))).unwrap();
        let (ids, token) = (vec![founded.identity.node_id], founded.token);
        let mut cluster = Self {
            sim,
            machines: vec![first],
            ids,
            level,
            shards: 2,
            obelisks: Vec::new(),
            nodes: vec![None],
            token,
        };
        cluster.boot(0);
        cluster.grow_to(count);
        cluster
    }

    /// Adds nodes until the cluster has `count`, and waits until they are voters.
    pub(crate) fn grow_to(&mut self, count: usize) {
        for at in self.machines.len()..count {
            let machine = self.sim.add_node(&format!("n{at}"));
            let joining =
                self.sim.on_node(machine, || JoiningNode::begin(Path::new(DATA))).unwrap();
            let info = ClusterNode {
                node: joining.node(),
                name: format!("n{at}"),
                rack: String::new(),
                address: String::new(),
                shards: Vec::new(),
                key: joining.key(),
                level: membership::FEATURE_LEVEL,
            };
            self.ids.push(joining.node());
            let (token, role) = (self.token.clone(), self.role(at));
            let joined = self.run_client(0, async move |client| match role {
                Role::Obelisk => client.join_obelisk(&token, info).await,
                _ => client.join_cluster(&token, info).await,
            });
            self.sim.on_node(machine, || joining.finish_as(role, &joined.unwrap())).unwrap();
            self.machines.push(machine);
            self.nodes.push(None);
            self.boot(at);
        }
        self.wait(3);
    }

    fn role(&self, at: usize) -> Role {
        if self.obelisks.contains(&at) { Role::Obelisk } else { Role::All }
    }

    pub(crate) fn boot(&mut self, at: usize) {
        self.begin_boot(at);
        let (node, _) = self.nodes[at].as_mut().unwrap();
        let has_started = || node.try_started().map(Result::unwrap).is_some();
        assert!(self.sim.run_until(DEADLINE, has_started), "node {at} starts");
    }

    /// Starts a node's process, without running the simulation.
    pub(crate) fn begin_boot(&mut self, at: usize) {
        let machine = self.machines[at];
        let listen = |port| SocketAddr::new(self.sim.address(machine), port);
        let config = ServerConfig {
            node_name: format!("n{at}"),
            listen: ([0, 0, 0, 0], 7400).into(),
            insecure: true,
            shards: self.shards,
            role: self.role(at),
            pin: false,
            data: DataConfig::Dir(DATA.into()),
            http: None,
            spin: Duration::ZERO,
            housekeeping: HousekeepingConfig {
                interval: Duration::from_secs(1),
                ..HousekeepingConfig::default()
            },
            cluster: ClusterConfig {
                listen: listen(7500),
                feature_level: self.level,
                id_lease: Duration::from_secs(32),
                ..ClusterConfig::default()
            },
            ..ServerConfig::default()
        };
        let mut node = self.sim.on_node(machine, || Node::open(config)).unwrap();
        let (jobs, main) = (Jobs::default(), node.main());
        self.sim.boot(machine, &node.machine_config(), |core| {
            let (jobs, main) = (Rc::clone(&jobs), main.clone());
            async move {
                let _clients = spawn(async move {
                    loop {
                        jobs.take().into_iter().for_each(|job| spawn(job).detach());
                        // Poll in virtual time, because the test adds jobs from outside the simulation.
                        time::sleep(Duration::from_millis(100)).await;
                    }
                });
                main(core).await;
            }
        });
        self.nodes[at] = Some((node, jobs));
    }

    pub(crate) fn crash(&mut self, at: usize, crash: Crash) {
        self.sim.crash(self.machines[at], crash);
        self.nodes[at] = None;
    }

    /// Partitions two nodes from each other in both directions.
    pub(crate) fn sever(&self, one: usize, other: usize) {
        self.sim.cut(self.machines[one], self.machines[other]);
        self.sim.cut(self.machines[other], self.machines[one]);
    }

    pub(crate) fn wait(&self, seconds: u64) {
        self.sim.run_for(Duration::from_secs(seconds));
        assert_eq!(self.sim.panics(), []);
    }

    /// Runs a client on a node's own host, where the client is allowed to create the first account. The client can
    /// reach only the nodes that this host can reach.
    pub(crate) fn run_local_client<T: 'static>(
        &self,
        at: usize,
        work: impl AsyncFnOnce(SimClient) -> Result<T, ClientError> + 'static,
    ) -> Result<T, ClientError> {
        let (_, jobs) = self.nodes[at].as_ref().unwrap();
        self.run(([127, 0, 0, 1], 7400).into(), work, |job| jobs.borrow_mut().push(job))
    }

    /// Runs a client that bootstraps from the address of node `at`.
    pub(crate) fn run_client<T: 'static>(
        &self,
        at: usize,
        work: impl AsyncFnOnce(SimClient) -> Result<T, ClientError> + 'static,
    ) -> Result<T, ClientError> {
        self.run(self.address(at), work, |job| _ = self.start_client(&[], job))
    }

    /// Runs a client that can reach only node `at`.
    pub(crate) fn run_isolated_client<T: 'static>(
        &self,
        at: usize,
        work: impl AsyncFnOnce(SimClient) -> Result<T, ClientError> + 'static,
    ) -> Result<T, ClientError> {
        let mut others = self.machines.clone();
        others.remove(at);
        self.run(self.address(at), work, |job| _ = self.start_client(&others, job))
    }

    fn address(&self, at: usize) -> SocketAddr {
        SocketAddr::new(self.sim.address(self.machines[at]), 7400)
    }

    /// Starts a client that runs while the test injects faults. Returns its host.
    pub(crate) fn spawn_client(
        &self,
        seed: u64,
        work: impl AsyncFnOnce(SimClient) + 'static,
    ) -> NodeId {
        let addresses: Vec<_> = (0..self.machines.len()).map(|at| self.address(at)).collect();
        let job = async move {
            let config =
                ClientConfig { request_timeout: Duration::from_secs(2), ..ClientConfig::default() };
            let identity = Identity { number: 0, seed, security: Security::default() };
            work(SimClient::connect(&addresses, config, identity, Rc::default()).await.unwrap())
                .await;
        };
        self.start_client(&[], Box::pin(job))
    }

    fn start_client(&self, unreachable: &[NodeId], job: Job) -> NodeId {
        let (machine, job) = (self.sim.add_node("client"), Cell::new(Some(job)));
        for node in unreachable {
            self.sim.cut(machine, *node);
        }
        self.sim.boot(machine, &MachineConfig::default(), |_core| job.take().unwrap());
        machine
    }

    fn run<T: 'static>(
        &self,
        address: SocketAddr,
        work: impl AsyncFnOnce(SimClient) -> Result<T, ClientError> + 'static,
        start: impl FnOnce(Job),
    ) -> Result<T, ClientError> {
        let result = Rc::new(RefCell::new(None));
        let outcome = Rc::clone(&result);
        start(Box::pin(async move {
            let config = ClientConfig { request_timeout: TIMEOUT, ..ClientConfig::default() };
            let identity = Identity { number: 0, seed: 0, security: Security::default() };
            let ended = match SimClient::connect(&[address], config, identity, Rc::default()).await
            {
                Ok(client) => work(client).await,
                Err(error) => Err(error),
            };
            outcome.replace(Some(ended));
        }));
        let has_ended = self.sim.run_until(DEADLINE, || result.borrow().is_some());
        assert_eq!(self.sim.panics(), []);
        assert!(has_ended, "the client ends");
        result.take().unwrap()
    }

    /// Returns the partitions of a log as a node lists them.
    pub(crate) fn partitions(&self, at: usize, log: &'static str) -> Vec<PartitionReplicas> {
        self.run_client(at, async move |client| client.list_replicas(log).await).unwrap().partitions
    }

    /// Returns the problems that `pyralog status` shows for a node.
    pub(crate) fn problems(&self, at: usize) -> String {
        let problems = self.run_client(at, async |client| client.health().await).unwrap().problems;
        // Ignore the warnings about missing TLS and accounts. They appear only because the simulated addresses are not
        // loopback addresses.
        let is_exposure = |problem: &String| problem.contains("TLS") || problem.contains("account");
        problems.into_iter().filter(|it| !is_exposure(it)).collect::<Vec<_>>().join("\n")
    }

    /// Returns the leader of each Raft group, as node `at` reports it.
    pub(crate) fn group_leaders(&self, at: usize) -> Vec<Option<u64>> {
        let cluster = self.run_client(at, async |client| client.describe_cluster().await).unwrap();
        cluster.groups.iter().map(|group| group.leader).collect()
    }
}
