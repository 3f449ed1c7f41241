//! A run of a cluster: several nodes that keep one database.
//!
//! To its clients a cluster is one server that never fails. So the history that is judged has what the clients saw and nothing of the
//! ends of nodes: no loss, no repetition and no step back is excused, and the oracles of single servers do. Each node has a
//! history of its own, for what befell it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{ClusterJoined, ClusterNode, ReplicaStatus, StartFrom};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, note};
use pyralog_runtime::{MachineConfig, spawn, time};
use pyralog_shard::data_dir::membership::{self, Joining};
use pyralog_wire::message::MemberChange;

use super::{BOOT_WAIT, CHECK_WAIT, GRACE_US, Run, SWEEP_GLANCE, SWEEP_WAIT, is_clean};
use crate::client::SimClient;
use crate::history::Kind;
use crate::nemesis::PAUSE_MAX;
use crate::scenario::{Fault, below};
use crate::server::{DATA, Server, record};
use crate::workload::Shared;

/// Virtual time within which nodes have caught up and given each other their votes.
const SETTLE_WAIT: Duration = Duration::from_secs(2);
/// How long until an administrator tries again what did not work.
const TRY_AGAIN: Duration = Duration::from_millis(100);
/// Virtual time after which replicas count as different, and as damaged for good: a node asks another one for what is damaged here once a
/// minute.
const EQUAL_WAIT: Duration = Duration::from_secs(30);
const HEAL_WAIT: Duration = Duration::from_mins(2);
/// Number of the administrator in the history.
const ADMINISTRATOR: u32 = 2_000;

/// The fewest nodes that have to agree before one may be lost.
const VOTERS_MIN: usize = 3;

/// How a new node takes the place of one that was lost with its disk.
#[derive(Default)]
pub(super) struct Replacement {
    /// The new node, until the cluster has taken it.
    joining: RefCell<Option<Joining>>,
    /// The node that was lost and the new one, until the administrator sees to them.
    wanted: RefCell<Option<(u64, ClusterNode)>>,
    /// What the cluster has told the new node.
    joined: RefCell<Option<ClusterJoined>>,
}

impl Run {
    /// Makes the servers the nodes of a cluster, one after the other.
    pub(super) fn form(&mut self) {
        let founded = self.sim.on_node(self.servers[0].id(), || membership::found(Path::new(DATA)));
        let token = founded.expect("nothing is broken yet").token;
        if let Some(clients) = self.protocols.clone() {
            self.servers[0].boot_with(self.scenario.shards, clients.create_administrator());
        }
        self.serve(0);
        let is_ready = self
            .pass(BOOT_WAIT, |run| run.protocols.as_ref().is_none_or(|it| it.has_administrator()));
        assert!(is_ready, "the first account is created while nothing is broken");
        let lag = PAUSE_MAX + 3 * self.scenario.silence;
        let ns = u64::try_from(lag.as_nanos()).expect("some seconds");
        record(&self.shared[0].history, Kind::MayLag { ns });
        let logs = self.scenario.logs.clone();
        let may_lose = self.scenario.has(Fault::Wipe) || self.scenario.has(Fault::BitRot);
        // The first node has these alone for a while.
        let has_logs = self.rng.below(2) == 0 && !may_lose;
        if has_logs {
            let logs = logs.clone();
            self.administer(|client| async move {
                for log in logs {
                    // Err: the clients create it.
                    client.create_log(&log.name, log.config).await.ok();
                }
            });
            self.administered("the first node creates logs");
        }
        for at in 1..self.servers.len() {
            self.join(at, &token);
            self.serve(at);
        }
        if may_lose {
            self.administer(|client| async move {
                while voters(&client).await < VOTERS_MIN {
                    time::sleep(TRY_AGAIN).await;
                }
            });
            self.administered("three nodes vote");
        }
        if let Some(clients) = self.protocols.clone() {
            self.administer(|client| clients.prepare(client));
            self.administered("topics, the space and accounts are created");
        }
        let moves = self.scenario.has(Fault::Moves).then(|| Rng::with_seed(self.rng.next_u64()));
        let (shared, replacement) = (Rc::clone(&self.shared[0]), Rc::clone(&self.replacement));
        // While clients write and faults strike.
        self.administer(move |client| async move {
            for log in logs.iter().filter(|_| has_logs) {
                while let Err(error) = client.set_replicas(&log.name, 3, 0).await {
                    note(format!("{} has no replicas yet: {error}", log.name));
                    time::sleep(TRY_AGAIN).await;
                }
            }
            let replacing = replace(Rc::clone(&shared), client.clone(), token, replacement);
            let replacing = spawn(replacing);
            if let Some(rng) = moves {
                move_about(&shared, &client, rng).await;
            }
            // Err: it panicked, which the world has noted.
            replacing.await.ok();
        });
    }

    /// Has a new node join in the place of one that was lost with its disk.
    pub(super) fn replace_lost(&mut self) {
        let Some((at, lost)) =
            self.servers.iter().enumerate().find_map(|(at, server)| Some((at, server.lost()?)))
        else {
            return;
        };
        let (replacement, node) = (Rc::clone(&self.replacement), self.servers[at].id());
        let Some(joining) = replacement.joining.take() else {
            let joining = self.sim.on_node(node, || Joining::begin(Path::new(DATA)));
            let joining = joining.expect("the disk is new");
            replacement.wanted.replace(Some((lost, node_info(at, &joining))));
            replacement.joining.replace(Some(joining));
            return;
        };
        if let Some(joined) = replacement.joined.take() {
            let finished = self.sim.on_node(node, || joining.finish(&joined));
            finished.expect("the disk is new");
            self.servers[at].take_place();
        } else {
            replacement.joining.replace(Some(joining));
        }
    }

    fn join(&mut self, at: usize, token: &str) {
        let node = self.servers[at].id();
        let joining = self.sim.on_node(node, || Joining::begin(Path::new(DATA)));
        let joining = joining.expect("nothing is broken yet");
        let info = node_info(at, &joining);
        let answer = Rc::new(RefCell::new(None::<ClusterJoined>));
        let (answered, token) = (Rc::clone(&answer), token.to_owned());
        self.administer(|client| async move {
            answered.replace(Some(take_node(&client, &token, &info).await));
        });
        self.administered("a node joins the cluster");
        let joined = answer.take().expect("the cluster takes the node while nothing is broken");
        let finished = self.sim.on_node(node, || joining.finish(&joined));
        finished.expect("nothing is broken yet");
    }

    /// Has an administrator do something, on the node of the checker.
    pub(super) fn administer<F: Future<Output = ()> + 'static>(
        &self,
        work: impl FnOnce(SimClient) -> F + 'static,
    ) {
        let work = Cell::new(Some(work));
        self.sim.boot(self.checker, &MachineConfig::default(), |_core| {
            let (shared, work) = (Rc::clone(&self.shared[0]), work.take().expect("one core"));
            async move {
                let client = shared.client(ADMINISTRATOR).await;
                work(client.expect("it tries for as long as it takes")).await;
            }
        });
    }

    /// Waits until the administrator has done it.
    pub(super) fn administered(&mut self, what: &str) {
        let is_done = self.pass(CHECK_WAIT, |run| !run.sim.is_running(run.checker));
        self.probe(0, what, is_done);
        if !is_done {
            self.sim.crash(self.checker, Crash::Process);
        }
    }

    /// Has all nodes serve. One alone may wait for the others.
    pub(super) fn serve_together(&mut self) {
        self.pass(BOOT_WAIT, |run| !run.servers.iter().any(Server::is_stopping));
        for node in &mut self.servers {
            node.boot(self.scenario.shards);
        }
        (0..self.servers.len()).for_each(|at| self.serve(at));
    }

    /// What the cluster promised must outlast one more end of all its nodes, and the absence of one after the other. At last all
    /// replicas are the same.
    pub(super) fn outlast_together(&mut self) {
        self.administered("logs get replicas, and no node is drained any more");
        let end = self.rng.below(4);
        for at in 0..self.servers.len() {
            match end {
                0 => {}
                // What no other fault does to all nodes at once may be too much for the level of some log.
                1 if self.scenario.has(Fault::PowerLoss) => self.servers[at].lose_power(),
                2 if self.scenario.has(Fault::Kill) => self.servers[at].kill(),
                _ => self.stop_in_order(at),
            }
        }
        self.serve_together();
        self.check(0, 0);
        let first = below(&mut self.rng, self.servers.len());
        for round in 0..3 {
            let away = (first + round) % self.servers.len();
            self.pass(SETTLE_WAIT, |_| false);
            self.stop_in_order(away);
            self.check((away + 1) % self.servers.len(), 1 + round);
            self.serve(away);
        }
        self.compare();
        // What their disks have then is the same.
        (0..self.servers.len()).for_each(|at| self.stop_in_order(at));
        self.look_at_shared_store();
    }

    /// Lets what no node names grow old, has the leaders sweep, and compares the object store with the disks.
    fn look_at_shared_store(&mut self) {
        let Some(store) = self.servers[0].store().cloned() else { return };
        let grown = store.now();
        for server in &mut self.servers {
            server.set_clock_right();
            server.leap(GRACE_US);
        }
        self.serve_together();
        let end = self.sim.now() + SWEEP_WAIT;
        let compared = loop {
            self.pass(SWEEP_GLANCE, |_| false);
            let of_nodes = self.servers.iter().map(|server| server.compare(Some(grown)));
            let compared = of_nodes.reduce(of_both).expect("a cluster has nodes");
            if self.sim.now() >= end || is_clean(&compared) {
                break compared;
            }
        };
        record(&self.shared[0].history, compared);
        (0..self.servers.len()).for_each(|at| self.stop_in_order(at));
    }

    /// Looks whether all replicas have the same records.
    fn compare(&mut self) {
        let history = Rc::clone(&self.shared[0].history);
        let patience = if self.scenario.has(Fault::BitRot) { HEAL_WAIT } else { EQUAL_WAIT };
        self.administer(move |client| async move {
            let logs = loop {
                match client.list_logs("").await {
                    Ok(logs) => break logs,
                    Err(error) => note(format!("no list of logs yet: {error}")),
                }
                time::sleep(TRY_AGAIN).await;
            };
            for log in logs {
                let deadline = time::now() + patience;
                let mut result = differences(&client, &log.name).await;
                while result.is_err() && time::now() < deadline {
                    time::sleep(TRY_AGAIN).await;
                    result = differences(&client, &log.name).await;
                }
                let what = format!("all replicas of {} are the same", log.name);
                record(&history, Kind::Probed { what, result });
            }
            record(&history, Kind::Settled);
        });
        self.administered("replicas are compared");
    }
}

/// What an object store lacks that either disk names, and has that neither does.
fn of_both(one: Kind, other: Kind) -> Kind {
    let (
        Kind::StoreCompared { mut missing, mut orphans },
        Kind::StoreCompared { missing: others, orphans: of_other },
    ) = (one, other)
    else {
        unreachable!("stores are compared")
    };
    missing.extend(others);
    orphans.retain(|orphan| of_other.contains(orphan));
    Kind::StoreCompared { missing, orphans }
}

/// What a new node says of itself.
fn node_info(at: usize, joining: &Joining) -> ClusterNode {
    ClusterNode {
        node: joining.node(),
        name: format!("node-{at}"),
        rack: String::new(),
        address: String::new(),
        shards: Vec::new(),
        key: joining.key(),
        level: membership::FEATURE_LEVEL,
    }
}

/// Has the cluster take a node.
async fn take_node(client: &SimClient, token: &str, info: &ClusterNode) -> ClusterJoined {
    loop {
        match client.join_cluster(token, info.clone()).await {
            Ok(joined) => return joined,
            Err(error) => note(format!("the node cannot join yet: {error}")),
        }
        time::sleep(TRY_AGAIN).await;
    }
}

/// How many nodes vote in the cluster.
async fn voters(client: &SimClient) -> usize {
    let members = client.describe_cluster().await.map_or_else(|_| Vec::new(), |it| it.members);
    members.iter().filter(|member| member.is_voter).count()
}

/// Sees to a new node in the place of one that was lost, as soon as one was, until everything is to finish.
async fn replace(
    shared: Rc<Shared>,
    client: SimClient,
    token: String,
    replacement: Rc<Replacement>,
) {
    let (lost, info) = loop {
        let wanted = replacement.wanted.take();
        match wanted {
            Some(wanted) => break wanted,
            None if shared.is_finishing() => return,
            None => time::sleep(TRY_AGAIN).await,
        }
    };
    replacement.joined.replace(Some(take_node(&client, &token, &info).await));
    change_member(&client, lost, MemberChange::Remove).await;
}

/// Has the cluster treat a node in another way, unless it is no member any more: an answer may have been lost.
async fn change_member(client: &SimClient, node: u64, change: MemberChange) {
    while let Err(error) = client.change_member(node, change).await {
        note(format!("no {change:?} of node {node} yet: {error}"));
        time::sleep(TRY_AGAIN).await;
        let members = client.describe_cluster().await.map_or_else(|_| Vec::new(), |it| it.members);
        // A node that has just started has yet to hear of any.
        if !members.is_empty() && members.iter().all(|member| member.node.node != node) {
            return;
        }
    }
}

/// Has other nodes lead partitions, drains nodes, and gives logs more replicas, until everything is to finish. Then no node is
/// drained.
async fn move_about(shared: &Shared, client: &SimClient, mut rng: Rng) {
    let mut drained = BTreeSet::new();
    while !shared.is_finishing() {
        time::sleep(Duration::from_millis(rng.below(400))).await;
        let plan = &shared.logs[below(&mut rng, shared.logs.len())];
        let Ok(cluster) = client.describe_cluster().await else { continue };
        let nodes: Vec<u64> = cluster.members.iter().map(|member| member.node.node).collect();
        if nodes.is_empty() {
            continue; // It was asked of a node that has yet to hear of the others.
        }
        let node = nodes[below(&mut rng, nodes.len())];
        // Errors: it is refused, or no node can do it now. The next attempt comes anyway.
        match rng.below(10) {
            0 if nodes.len() > 3 => drop(client.set_replicas(&plan.name, 5, 0).await),
            1 | 2 => {
                drained.insert(node);
                client.change_member(node, MemberChange::Drain).await.ok();
            }
            3 | 4 => {
                if client.change_member(node, MemberChange::Undrain).await.is_ok() {
                    drained.remove(&node);
                }
            }
            what => {
                let partition = u32::try_from(rng.below(plan.config.partitions.into()));
                let partition = partition.expect("a partition");
                let to = Some(node).filter(|_| what % 2 == 0);
                client.move_leader(&plan.name, partition, to).await.ok();
            }
        }
    }
    for node in drained {
        change_member(client, node, MemberChange::Undrain).await;
    }
}

/// Whether each partition of a log has a leader, and whole replicas that end where readers see its end.
async fn differences(client: &SimClient, log: &str) -> Result<(), String> {
    let listed = client.list_replicas(log).await.map_err(|error| error.to_string())?;
    let config = client.metadata(log).await.map_err(|error| error.to_string())?.config;
    for partition in &listed.partitions {
        // Where it is not known how far replicas are, the list has zeros.
        let latest = client.find_offset(log, partition.partition, StartFrom::Latest).await;
        let high = latest.map_err(|error| error.to_string())?.high;
        let is_same = |replica: &ReplicaStatus| (replica.end, replica.reached) == (high, high);
        if partition.replicas.len() < 3 || !partition.replicas.iter().all(is_same) {
            return Err(format!("{partition:?} ends at {high}"));
        }
        let described = client.describe_partition(log, partition.partition).await;
        let described = described.map_err(|error| error.to_string())?;
        // What compaction has gone through does not heal.
        if !config.compaction.is_on
            && described.replicas.iter().any(|replica| replica.damaged_ranges > 0)
        {
            return Err(format!("{described:?} is damaged"));
        }
    }
    Ok(())
}
