//! Tests of three node processes under load. After any fault on one node, every acknowledged record is present exactly
//! once and in order.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use fastrand::Rng;
use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, ClusterMember, LogConfig, MemberHealth, MoveSelection, Offset, PartitionReplicas,
};
use rustix::process::Signal;
use tempfile::TempDir;

use super::disk::MissingPrerequisite;
use super::full::SmallDisk;
use super::network::{self, Network, address};
use super::process::{FinishedCommand, RunningTestServer, run};
use super::server::Ports;
use super::workload::{DEADLINE, Verdict, Workload, verify};
use super::{namespace, rounds, seed};

const LOG: &str = "a";

/// The name of the network partition test. The test uses this name to rerun itself in its own namespace.
const TEST: &str = "cluster::links_are_cut_and_a_disk_is_full_and_no_record_is_lost_or_doubled";

/// The index of the node that has its own small disk in the network partition test.
const SMALL: usize = 1;

/// The size of the small disk in bytes. It is much larger than the data that the test writes before it fills the disk
/// on purpose.
const SMALL_BYTES: u64 = 1 << 30;

/// The network and the disk that only the network partition test uses.
struct FaultEnvironment {
    network: Network,
    disk: SmallDisk,
}

struct Cluster {
    place: TempDir,
    token: String,
    nodes: Vec<Option<RunningTestServer>>,
    /// The ports of each node, which stay the same across restarts. If the ports changed and all nodes restarted
    /// between two metadata refreshes of a client, that client could no longer find the cluster.
    ports: Vec<Ports>,
    surroundings: Option<FaultEnvironment>,
}

impl Cluster {
    /// Creates a cluster of three nodes.
    fn begin(place: TempDir, surroundings: Option<FaultEnvironment>) -> Self {
        let (nodes, ports) = (vec![None], vec![Ports::reserve()]);
        let mut cluster = Self { place, token: String::new(), nodes, ports, surroundings };
        let data = cluster.data(0);
        let begun = run(&["cluster", "init", "--json", "--data-dir", data.to_str().unwrap()]);
        begun.json()["token"].as_str().unwrap().clone_into(&mut cluster.token);
        cluster.serve(0);
        cluster.join();
        cluster.join();
        cluster
    }

    fn data(&self, at: usize) -> PathBuf {
        match &self.surroundings {
            Some(surroundings) if at == SMALL => surroundings.disk.directory.join("data"),
            _ => self.place.path().join(at.to_string()),
        }
    }

    /// Adds a node with an empty data directory.
    fn join(&mut self) {
        let (at, data) = (self.nodes.len(), self.data(self.nodes.len()));
        let (server, name) = (self.any().address(), format!("server.node_name=node-{at}"));
        let mut arguments = vec!["cluster", "join", "--server", server, "--token", &self.token];
        arguments.extend(["--set", &name, "--data-dir", data.to_str().unwrap()]);
        run(&arguments).text();
        self.nodes.push(None);
        self.ports.push(Ports::reserve());
        self.serve(at);
    }

    fn serve(&mut self, at: usize) {
        let (name, surroundings) = (format!("node-{at}"), self.surroundings.as_ref());
        let (host, wrap) = match surroundings {
            Some(surroundings) => (address(at), surroundings.network.at(at).to_vec()),
            None => ("127.0.0.1".to_owned(), Vec::new()),
        };
        let clients = format!("{host}:{}", self.ports[at].shared);
        let nodes = format!("cluster.listen={host}:0");
        let flags = ["--listen", &clients, "--set", &nodes, "--http", "off", "--name", &name];
        let flags = [&flags[..], &["--insecure"]].concat();
        self.nodes[at] = Some(RunningTestServer::start_with_wrapper(&wrap, &self.data(at), &flags));
    }

    fn any(&self) -> &RunningTestServer {
        self.nodes.iter().flatten().next().unwrap()
    }

    /// Returns the comma-separated addresses of all running nodes.
    fn addresses(&self) -> String {
        let addresses: Vec<&str> =
            self.nodes.iter().flatten().map(RunningTestServer::address).collect();
        addresses.join(",")
    }

    fn client(&self) -> Client {
        // Use a long timeout, so that a slow response does not fail the test.
        let request_timeout = Duration::from_mins(10);
        let config = ClientConfig { request_timeout, ..ClientConfig::default() };
        Client::connect(self.addresses().split(','), config).unwrap()
    }

    /// Creates a log and starts writing to it.
    fn write(&self) -> Workload {
        let config = LogConfig { partitions: 4, segment_bytes: 1 << 20, ..LogConfig::default() };
        let workload = Workload::start(&self.addresses(), LOG, config);
        self.wait_for_replicas_in_sync();
        workload
    }

    /// Stops the workload and verifies all records.
    fn check(&self, workload: Workload) {
        let sent = workload.stop();
        assert_eq!(verify(&self.addresses(), LOG, &sent), Verdict::Exact);
    }

    /// Returns the index of the node that leads the first partition.
    fn leader(&self) -> usize {
        let client = self.client();
        until(|| {
            let leader = client.list_replicas(LOG).ok()?.partitions[0].leader?;
            let is_it = |node: &Option<RunningTestServer>| {
                node.as_ref().is_some_and(|it| it.ready["node"] == leader)
            };
            self.nodes.iter().position(is_it)
        })
    }

    /// Waits until each partition has three replicas that have caught up with the partition's current end offset.
    fn wait_for_replicas_in_sync(&self) {
        let client = self.client();
        let mut due = None;
        until(|| {
            let members = client.describe_cluster().ok()?.members;
            let is_there = |it: &ClusterMember| it.health == MemberHealth::Alive;
            let voters = members.iter().filter(|it| it.is_voter).count();
            let partitions = client.list_replicas(LOG).ok()?.partitions;
            // A leader reports end offset 0 for a replica whose progress it does not know yet, so wait for a nonzero
            // end offset.
            let end = |it: &PartitionReplicas| it.replicas.iter().map(|at| at.end).max();
            let ends: Vec<_> = partitions.iter().map(end).collect();
            if voters < 3 || !members.iter().all(is_there) || ends.contains(&Some(Offset::ZERO)) {
                return None;
            }
            let due = due.get_or_insert(ends);
            let has_all = partitions.iter().zip(due).all(|(partition, due)| {
                let replicas = &partition.replicas;
                replicas.len() == 3 && replicas.iter().all(|replica| Some(replica.end) >= *due)
            });
            has_all.then_some(())
        });
    }
}

/// Repeats a request to a server until it returns the expected result.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the deadline of a wait for real processes")]
fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(began.elapsed() < DEADLINE, "the cluster did not reach the expected state");
    }
}

#[test]
fn whatever_happens_to_a_node_no_record_is_lost_or_doubled() {
    let mut cluster = Cluster::begin(tempfile::tempdir().unwrap(), None);
    let workload = cluster.write();
    for at in 0..3 {
        cluster.inject_and_clear_fault(Fault::Killed, at, &workload);
    }
    // A suspended node keeps its connections open but does not respond.
    cluster.inject_and_clear_fault(Fault::Halted, cluster.leader(), &workload);

    // A new node takes over the replicas of a node that is permanently lost.
    cluster.nodes[2].take().unwrap().kill();
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.join();
    cluster.any().run(&["cluster", "remove", "node-2"]).text();
    cluster.wait_for_replicas_in_sync();
    cluster.check(workload);
}

#[test]
fn a_rebalance_and_a_retirement_under_load_lose_no_record() {
    let mut cluster = Cluster::begin(tempfile::tempdir().unwrap(), None);
    let workload = cluster.write();
    cluster.join();
    let ask = |cluster: &Cluster, command: &str| {
        let (addresses, command) = (cluster.addresses(), command.split(' '));
        let flags = ["--json", "--timeout", "10m", "--server", &addresses];
        run(&command.chain(flags).collect::<Vec<_>>())
    };
    let moves = |result: FinishedCommand| result.json()["moves"].as_array().unwrap().len();
    until(|| cluster.client().list_moves(MoveSelection::Rebalance).ok());
    // Depending on the random node ids, a fourth move only changes a preferred leader.
    let plan = ask(&cluster, "cluster rebalance --dry-run").json();
    let joined = &cluster.nodes[3].as_ref().unwrap().ready["node"];
    let targets = plan["moves"].as_array().unwrap().iter().map(|it| it["to"].as_array().unwrap());
    assert_eq!(targets.filter(|nodes| nodes.contains(joined)).count(), 3, "{plan}");
    assert_eq!(moves(ask(&cluster, "cluster moves")), 0);

    ask(&cluster, "partition move a 0 --to node-3,node-1,node-2 --no-wait").json();
    for at in [3, 0] {
        cluster.inject_and_clear_fault(Fault::Killed, at, &workload);
    }
    until(|| cluster.client().list_moves(MoveSelection::Rebalance).ok());
    ask(&cluster, "cluster rebalance --max-moves 1").json();
    assert_eq!(moves(ask(&cluster, "cluster rebalance")), 0);

    assert!(ask(&cluster, "cluster remove node-1").failed(2).contains("drain it first"));
    ask(&cluster, "cluster drain node-1").json();
    ask(&cluster, "cluster remove node-1").json();
    assert_eq!(cluster.nodes[1].take().unwrap().wait().0, 0);
    cluster.wait_for_replicas_in_sync();
    cluster.check(workload);
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Halted,
    Restarted,
    /// Clients can reach the node, but other nodes cannot.
    CutOff,
    /// The node receives messages from other nodes, but its messages to them are lost.
    Mute,
    /// The node and one other node cannot reach each other. The third node reaches both.
    Apart,
    Full,
}

const ALL: [Fault; 7] = [
    Fault::Killed,
    Fault::Halted,
    Fault::Restarted,
    Fault::CutOff,
    Fault::Mute,
    Fault::Apart,
    Fault::Full,
];

impl Cluster {
    /// Injects a fault into a node, waits until the writers of all partitions make progress without that node, and then
    /// clears the fault.
    fn inject_and_clear_fault(&mut self, fault: Fault, at: usize, workload: &Workload) {
        println!("node {at}: {fault:?}");
        let others = (0..3).filter(|other| *other != at);
        let cut = |pairs: &[(usize, usize)]| {
            for (from, to) in pairs {
                network::block_traffic(*from, *to);
            }
            workload.wait_for_all();
            network::unblock_all_traffic();
        };
        match fault {
            Fault::Killed | Fault::Restarted => {
                let node = self.nodes[at].take().unwrap();
                if matches!(fault, Fault::Killed) {
                    node.kill();
                } else {
                    assert_eq!(node.stop().0, 0);
                }
                workload.wait_for_all();
                self.serve(at);
            }
            Fault::Halted => {
                let node = self.nodes[at].as_ref().unwrap();
                node.signal(Signal::STOP);
                workload.wait_for_all();
                node.signal(Signal::CONT);
            }
            Fault::CutOff => cut(&others.flat_map(|it| [(at, it), (it, at)]).collect::<Vec<_>>()),
            Fault::Mute => cut(&others.map(|it| (at, it)).collect::<Vec<_>>()),
            Fault::Apart => cut(&[(at, (at + 1) % 3), ((at + 1) % 3, at)]),
            Fault::Full => {
                let disk = &self.surroundings.as_ref().expect("it has a disk").disk;
                disk.fill();
                self.wait_until_lagging(SMALL);
                workload.wait_for_all();
                disk.make_room();
            }
        }
        self.wait_for_replicas_in_sync();
    }

    /// Waits until a node lags behind the other replicas.
    fn wait_until_lagging(&self, at: usize) {
        let (client, node) =
            (self.client(), self.nodes[at].as_ref().unwrap().ready["node"].as_u64());
        until(|| {
            let partitions = client.list_replicas(LOG).ok()?.partitions;
            let is_behind = |it: &PartitionReplicas| {
                let end = |is_it: bool| {
                    let replicas = it.replicas.iter().filter(|it| (Some(it.node) == node) == is_it);
                    replicas.map(|it| it.end.get()).max().unwrap_or_default()
                };
                end(true) + 1_000 < end(false)
            };
            partitions.iter().any(is_behind).then_some(())
        });
    }
}

#[test]
fn links_are_cut_and_a_disk_is_full_and_no_record_is_lost_or_doubled() {
    namespace::enter_with(&["--net"], TEST, || {
        let place = tempfile::tempdir().unwrap();
        let mut network = Network::try_new()?;
        for _ in 0..3 {
            network.connect()?;
        }
        let disk = SmallDisk::try_new(place.path(), SMALL_BYTES)?;
        let mut cluster = Cluster::begin(place, Some(FaultEnvironment { network, disk }));
        let mut rng = Rng::with_seed(seed());
        for _ in 0..rounds(1) {
            let (mut faults, workload) = (ALL, cluster.write());
            rng.shuffle(&mut faults);
            for fault in faults {
                // Most faults have the greatest effect on a leader.
                let at = if rng.bool() { cluster.leader() } else { rng.usize(..3) };
                cluster.inject_and_clear_fault(fault, at, &workload);
            }
            cluster.check(workload);
            cluster.client().delete_log(LOG).unwrap();
        }
        Ok::<_, MissingPrerequisite>(())
    });
}
