//! Runs a cluster, in which several nodes serve one database.
//!
//! To its clients, a cluster looks like one server that never fails. The checked history therefore contains the
//! clients' observations, but no process exits. The single-server oracles apply unchanged. Because the oracles see no
//! process exits, they allow no loss, duplicate or regression. Each node records its faults in a separate history.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{
    ClientError, ClusterJoined, ClusterNode, MoveSelection, Quorums, ReplicaStatus, StartFrom,
};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, note};
use pyralog_runtime::{MachineConfig, spawn, time};
use pyralog_shard::data_dir::membership::{self, JoiningNode};
use pyralog_wire::message::MemberChange;

use super::{BOOT_WAIT, CHECK_WAIT, GRACE_US, Run, SWEEP_POLL_INTERVAL, SWEEP_WAIT, is_clean};
use crate::client::SimClient;
use crate::history::{CatalogRequest, History, Kind};
use crate::nemesis::PAUSE_MAX;
use crate::scenario::{Fault, below};
use crate::server::{DATA, Server, record};
use crate::workload::Shared;

/// The virtual time that nodes are given to catch up and become voters.
const SETTLE_WAIT: Duration = Duration::from_secs(2);
/// The backoff before the administrator retries a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The time within which the nodes execute the requests that were waiting for a leader when the faults ended.
const LATE_REQUEST_WAIT: Duration = Duration::from_secs(1);
/// `CONVERGENCE_WAIT` is the virtual time after which differing replicas count as diverged. `REPAIR_WAIT` is the
/// virtual time after which corrupt replicas count as permanently corrupt. `REPAIR_WAIT` is longer, because a node
/// requests its corrupt ranges from another node only once a minute.
const CONVERGENCE_WAIT: Duration = Duration::from_secs(30);
const REPAIR_WAIT: Duration = Duration::from_mins(2);
/// The administrator's client number in the history.
const ADMINISTRATOR: u32 = 2_000;

/// The minimum number of voters that the cluster needs before a node may be lost.
const VOTERS_MIN: usize = 3;

/// The progress of replacing a node that was lost with its disk.
#[derive(Default)]
pub(super) struct Replacement {
    /// The new node's join state, until the cluster has accepted the node.
    joining: RefCell<Option<JoiningNode>>,
    /// The id of the lost node and the description of its replacement. They are stored here until the administrator's
    /// task takes them.
    wanted: RefCell<Option<(u64, ClusterNode)>>,
    /// The cluster's response to the new node's join request.
    joined: RefCell<Option<ClusterJoined>>,
}

impl Run {
    /// Forms a cluster by joining the servers one at a time.
    pub(super) fn form(&mut self) {
        let founded = self.sim.on_node(self.servers[0].id(), || membership::found(Path::new(DATA)));
        let token = founded.expect("fault injection has not started yet").token;
        if let Some(clients) = self.protocols.clone() {
            self.servers[0].boot_with(self.scenario.shards, clients.create_administrator());
        }
        self.serve(0);
        let is_ready = self.advance_until(BOOT_WAIT, |run| {
            run.protocols.as_ref().is_none_or(|it| it.has_administrator())
        });
        assert!(is_ready, "the first account must be created before fault injection starts");
        let lag = PAUSE_MAX + 3 * self.scenario.failure_timeout;
        let ns = u64::try_from(lag.as_nanos()).expect("a lag of a few seconds fits in a u64");
        record(&self.shared[0].history, Kind::MayLag { ns });
        let logs = self.scenario.logs.clone();
        let may_lose =
            [Fault::Wipe, Fault::BitRot, Fault::LoseState].iter().any(|it| self.scenario.has(*it));
        // In some runs, the logs are created before the other nodes join, and exist only on the first node for a while.
        let has_logs = self.rng.below(2) == 0 && !may_lose;
        if has_logs {
            let logs = logs.clone();
            self.administer(|client| async move {
                for log in logs {
                    // On error, the clients create the log later.
                    client.create_planned(&log).await.ok();
                }
            });
            self.wait_for_administrator("the first node creates logs");
        }
        for at in 1..self.servers.len() {
            self.join(at, &token);
            self.serve(at);
        }
        if may_lose {
            self.administer(|client| async move {
                while voters(&client).await < VOTERS_MIN {
                    time::sleep(RETRY_BACKOFF).await;
                }
            });
            self.wait_for_administrator("three nodes become voters");
        }
        if let Some(clients) = self.protocols.clone() {
            self.administer(|client| clients.prepare(client));
            self.wait_for_administrator(
                "the topics, the key-value space and the accounts are created",
            );
        }
        let moves = self.scenario.has(Fault::Moves).then(|| Rng::with_seed(self.rng.next_u64()));
        let (shared, replacement) = (Rc::clone(&self.shared[0]), Rc::clone(&self.replacement));
        let mut quorums = Rng::with_seed(self.scenario.seed ^ 0x0071_756f_7275_6d73);
        let quorums = (quorums.below(3) == 0 && !logs.is_empty()).then_some(quorums);
        // This task runs while clients write and faults are injected.
        self.administer(move |client| async move {
            for log in logs.iter().filter(|_| has_logs) {
                while let Err(error) = client.set_replicas(&log.name, 3, 0).await {
                    note(format!("cannot set the replicas of {} yet: {error}", log.name));
                    time::sleep(RETRY_BACKOFF).await;
                }
            }
            let replacing = replace(Rc::clone(&shared), client.clone(), token, replacement);
            let replacing = spawn(replacing);
            // With a write quorum of one, the loss of one copy may lose a record.
            let least = if may_lose { 2 } else { 1 };
            let changing = quorums
                .map(|rng| spawn(change_quorums(Rc::clone(&shared), client.clone(), least, rng)));
            if let Some(rng) = moves {
                move_leaders_and_drain(&shared, &client, rng).await;
            }
            // An error means that the task panicked, which the simulation has recorded.
            for task in changing.into_iter().chain([replacing]) {
                task.await.ok();
            }
        });
    }

    /// Advances the replacement of a node that was lost with its disk, if any.
    pub(super) fn replace_lost(&mut self) {
        let Some((at, lost)) =
            self.servers.iter().enumerate().find_map(|(at, server)| Some((at, server.lost()?)))
        else {
            return;
        };
        let (replacement, node) = (Rc::clone(&self.replacement), self.servers[at].id());
        let Some(joining) = replacement.joining.take() else {
            let joining = self.sim.on_node(node, || JoiningNode::begin(Path::new(DATA)));
            let joining = joining.expect("a new disk has no faults");
            replacement.wanted.replace(Some((lost, node_info(at, &joining))));
            replacement.joining.replace(Some(joining));
            return;
        };
        if let Some(joined) = replacement.joined.take() {
            let finished = self.sim.on_node(node, || joining.finish(&joined));
            finished.expect("a new disk has no faults");
            self.servers[at].mark_replaced();
        } else {
            replacement.joining.replace(Some(joining));
        }
    }

    fn join(&mut self, at: usize, token: &str) {
        let node = self.servers[at].id();
        let joining = self.sim.on_node(node, || JoiningNode::begin(Path::new(DATA)));
        let joining = joining.expect("fault injection has not started yet");
        let info = node_info(at, &joining);
        let answer = Rc::new(RefCell::new(None::<ClusterJoined>));
        let (answered, token) = (Rc::clone(&answer), token.to_owned());
        self.administer(|client| async move {
            answered.replace(Some(join_with_retries(&client, &token, &info).await));
        });
        self.wait_for_administrator("a node joins the cluster");
        let joined =
            answer.take().expect("the cluster accepts the node before fault injection starts");
        let finished = self.sim.on_node(node, || joining.finish(&joined));
        finished.expect("fault injection has not started yet");
    }

    /// Starts `work` with an administrator's client on the checker's node.
    pub(super) fn administer<F: Future<Output = ()> + 'static>(
        &self,
        work: impl FnOnce(SimClient) -> F + 'static,
    ) {
        let work = Cell::new(Some(work));
        self.sim.boot(self.checker, &MachineConfig::default(), |_core| {
            let (shared, work) = (Rc::clone(&self.shared[0]), work.take().expect("one core"));
            async move {
                let client = shared.client(ADMINISTRATOR).await;
                work(client.expect("the client retries until it connects")).await;
            }
        });
    }

    /// Waits until the administrator's task has finished, and records the result as the probe `what`.
    pub(super) fn wait_for_administrator(&mut self, what: &str) {
        let is_done = self.advance_until(CHECK_WAIT, |run| !run.sim.is_running(run.checker));
        self.probe(0, what, is_done);
        if !is_done {
            self.sim.crash(self.checker, Crash::Process);
        }
    }

    /// Starts all nodes first and then waits for them to serve, because a node may be unable to serve without the
    /// others.
    pub(super) fn serve_together(&mut self) {
        self.advance_until(BOOT_WAIT, |run| !run.servers.iter().any(Server::is_stopping));
        for node in &mut self.servers {
            node.boot(self.scenario.shards);
        }
        (0..self.servers.len()).for_each(|at| self.serve(at));
    }

    /// Checks that the cluster's guaranteed data survives one more exit of all nodes, and that it stays readable while
    /// each node in turn is down. Finally checks that all replicas are equal.
    pub(super) fn check_cluster_after_restart(&mut self) {
        self.wait_for_administrator("the logs get their replicas, and all nodes are undrained");
        let end = self.rng.below(4);
        for at in 0..self.servers.len() {
            match end {
                0 => {}
                // Crash all nodes only with a kind of crash that the scenario includes. A log's durability level may
                // not survive the other kinds.
                1 if self.scenario.has(Fault::PowerLoss) => self.servers[at].lose_power(),
                2 if self.scenario.has(Fault::Kill) => self.servers[at].kill(),
                _ => self.shut_down_cleanly(at),
            }
        }
        self.serve_together();
        self.check(0, 0);
        let first = below(&mut self.rng, self.servers.len());
        for round in 0..3 {
            let away = (first + round) % self.servers.len();
            self.advance_until(SETTLE_WAIT, |_| false);
            self.shut_down_cleanly(away);
            self.check((away + 1) % self.servers.len(), 1 + round);
            self.serve(away);
        }
        self.compare();
        // Stopping a node adds its disk contents to the history. The replicas on all disks must now be equal.
        (0..self.servers.len()).for_each(|at| self.shut_down_cleanly(at));
        self.check_shared_object_store();
    }

    /// Ages the orphaned objects past the grace period, lets the leaders sweep them, and compares the object store with
    /// the disks.
    fn check_shared_object_store(&mut self) {
        let Some(store) = self.servers[0].store().cloned() else { return };
        let grown = store.now();
        for server in &mut self.servers {
            server.set_clock_right();
            server.leap(GRACE_US);
        }
        self.serve_together();
        let end = self.sim.now() + SWEEP_WAIT;
        let compared = loop {
            self.advance_until(SWEEP_POLL_INTERVAL, |_| false);
            let of_nodes = self.servers.iter().map(|server| server.compare(Some(grown)));
            let compared =
                of_nodes.reduce(merge_comparisons).expect("a cluster has at least one node");
            if self.sim.now() >= end || is_clean(&compared) {
                break compared;
            }
        };
        record(&self.shared[0].history, compared);
        (0..self.servers.len()).for_each(|at| self.shut_down_cleanly(at));
    }

    /// Checks that all replicas have the same records.
    fn compare(&mut self) {
        let history = Rc::clone(&self.shared[0].history);
        let patience =
            if self.scenario.has(Fault::BitRot) { REPAIR_WAIT } else { CONVERGENCE_WAIT };
        self.administer(move |client| async move {
            let logs = loop {
                match client.list_logs("").await {
                    Ok(logs) => break logs,
                    Err(error) => note(format!("cannot list the logs yet: {error}")),
                }
                time::sleep(RETRY_BACKOFF).await;
            };
            for log in logs {
                let deadline = time::now() + patience;
                let is_repairable = !was_ever_compacted(&history.borrow(), &log.name);
                let mut result = differences(&client, &log.name, is_repairable).await;
                while result.is_err() && time::now() < deadline {
                    time::sleep(RETRY_BACKOFF).await;
                    result = differences(&client, &log.name, is_repairable).await;
                }
                let what = format!("all replicas of {} are the same", log.name);
                record(&history, Kind::Probed { what, result });
            }
            record(&history, Kind::Settled);
        });
        self.wait_for_administrator("replicas are compared");
    }
}

/// Merges the object store comparisons of two nodes. An object is missing if either comparison reports it as missing,
/// and orphaned if neither node's manifests list it.
fn merge_comparisons(one: Kind, other: Kind) -> Kind {
    let (
        Kind::StoreCompared { mut missing, mut orphans },
        Kind::StoreCompared { missing: others, orphans: of_other },
    ) = (one, other)
    else {
        unreachable!("both events must be `StoreCompared`")
    };
    missing.extend(others);
    orphans.retain(|orphan| of_other.contains(orphan));
    Kind::StoreCompared { missing, orphans }
}

/// Returns the description that a new node sends when it joins.
fn node_info(at: usize, joining: &JoiningNode) -> ClusterNode {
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

/// Requests that the cluster accept a new node, and retries until it does.
async fn join_with_retries(client: &SimClient, token: &str, info: &ClusterNode) -> ClusterJoined {
    loop {
        match client.join_cluster(token, info.clone()).await {
            Ok(joined) => return joined,
            Err(error) => note(format!("the node cannot join yet: {error}")),
        }
        time::sleep(RETRY_BACKOFF).await;
    }
}

/// Returns the number of voters in the cluster.
async fn voters(client: &SimClient) -> usize {
    let members = client.describe_cluster().await.map_or_else(|_| Vec::new(), |it| it.members);
    members.iter().filter(|member| member.is_voter).count()
}

/// Waits until a node is lost, then adds its replacement to the cluster and removes the lost node. Returns early if the
/// run finishes first.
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
            None => time::sleep(RETRY_BACKOFF).await,
        }
    };
    replacement.joined.replace(Some(join_with_retries(&client, &token, &info).await));
    change_member(&client, lost, MemberChange::Remove).await;
}

/// Retries a membership change until it succeeds or the node is no longer a member. The membership check is needed
/// because the response to a successful removal may have been lost.
async fn change_member(client: &SimClient, node: u64, change: MemberChange) {
    while let Err(error) = client.change_member(node, change).await {
        note(format!("cannot apply {change:?} to node {node} yet: {error}"));
        time::sleep(RETRY_BACKOFF).await;
        let members = client.describe_cluster().await.map_or_else(|_| Vec::new(), |it| it.members);
        // An empty list proves nothing, because a node that has just started may not have learned of any members yet.
        if !members.is_empty() && members.iter().all(|member| member.node.node != node) {
            return;
        }
    }
}

/// Moves partition leaders and replicas, drains nodes and adds replicas until the run finishes. Then undrains all nodes,
/// and waits for the moves.
async fn move_leaders_and_drain(shared: &Shared, client: &SimClient, mut rng: Rng) {
    let mut drained = BTreeSet::new();
    while !shared.is_finishing() {
        time::sleep(Duration::from_millis(rng.below(400))).await;
        let plan = &shared.logs[below(&mut rng, shared.logs.len())];
        let Ok(cluster) = client.describe_cluster().await else { continue };
        let nodes: Vec<u64> = cluster.members.iter().map(|member| member.node.node).collect();
        if nodes.is_empty() {
            continue; // The responding node has not learned of the other members yet.
        }
        let node = nodes[below(&mut rng, nodes.len())];
        // Errors are ignored: a request may be rejected, or no node may be able to execute it now. The loop continues
        // anyway.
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
            5 | 6 if nodes.len() > 3 => {
                move_replicas(client, &plan.name, nodes, &mut rng).await.ok();
            }
            what => {
                let partition = u32::try_from(rng.below(plan.config.partitions.into()));
                let partition = partition.expect("a partition");
                let to = (what % 2 == 0).then_some(node);
                client.move_leader(&plan.name, partition, to).await.ok();
            }
        }
    }
    for node in drained {
        change_member(client, node, MemberChange::Undrain).await;
    }
    while !client.list_moves(MoveSelection::InProgress).await.is_ok_and(|it| it.is_empty()) {
        time::sleep(RETRY_BACKOFF).await;
    }
}

/// Gives the logs random write quorums of at least `least`, until the run finishes. Then returns to majorities, because
/// the final checks stop one node at a time. The read quorum is always the default, so quorum reads must be current.
async fn change_quorums(shared: Rc<Shared>, client: SimClient, least: u32, mut rng: Rng) {
    let set = async |log: &str, choose: &mut dyn FnMut(u32) -> Quorums| {
        let replicas = client.quorums(log).await?.replicas;
        client.set_quorums(log, choose(replicas)).await
    };
    let mut changed = BTreeSet::new();
    while !shared.is_finishing() {
        time::sleep(Duration::from_millis(rng.below(2_000))).await;
        let log = &shared.logs[below(&mut rng, shared.logs.len())].name;
        let mut draw = |replicas: u32| {
            changed.insert(log);
            let writes = u32::try_from(1 + rng.below(replicas.into())).expect("at most seven");
            Quorums::new(replicas, writes.max(least))
        };
        set(log, &mut draw).await.ok(); // The next round tries again.
    }
    // A request that has timed out can still take effect after a later one, so reset the quorums twice.
    for pause in [Duration::ZERO, LATE_REQUEST_WAIT] {
        time::sleep(pause).await;
        for log in &changed {
            while let Err(error) = set(log, &mut Quorums::majority).await {
                note(format!("cannot reset the quorums of {log} yet: {error}"));
                time::sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

/// Starts moving a random partition of a log to random nodes, even if the partition is already moving.
async fn move_replicas(
    client: &SimClient,
    log: &str,
    mut nodes: Vec<u64>,
    rng: &mut Rng,
) -> Result<(), ClientError> {
    let partitions = client.list_replicas(log).await?.partitions;
    let partition = &partitions[below(rng, partitions.len())];
    let count = partition.replicas.len().min(nodes.len());
    let to: Vec<_> = (0..count).map(|_| nodes.swap_remove(below(rng, nodes.len()))).collect();
    client.move_partition(log, partition.partition, &to).await
}

/// Returns whether any request enabled compaction for a log. Corruption in compacted segments cannot be repaired, even
/// after compaction has been disabled again.
fn was_ever_compacted(history: &History, log: &str) -> bool {
    history.events().iter().any(|event| match &event.kind {
        Kind::CatalogRequested { ask, .. } if ask.name() == log => match ask {
            CatalogRequest::Create { settings, .. } => settings.lifecycle.is_compacted,
            CatalogRequest::Alter { changes, .. } => changes.lifecycle.is_compacted == Some(true),
            CatalogRequest::Delete { .. } => false,
        },
        _ => false,
    })
}

/// Checks that each partition of a log has a leader, and that its replicas all end at the high watermark. If
/// `is_repairable`, also checks that the replicas are intact.
async fn differences(client: &SimClient, log: &str, is_repairable: bool) -> Result<(), String> {
    let listed = client.list_replicas(log).await.map_err(|error| error.to_string())?;
    let config = client.metadata(log).await.map_err(|error| error.to_string())?.config;
    for partition in &listed.partitions {
        // The list shows zeros for replicas whose progress is unknown, so get the high watermark separately.
        let latest = client.find_offset(log, partition.partition, StartFrom::Latest).await;
        let high = latest.map_err(|error| error.to_string())?.high;
        let is_same = |replica: &ReplicaStatus| (replica.end, replica.reached) == (high, high);
        if partition.replicas.len() < 3 || !partition.replicas.iter().all(is_same) {
            return Err(format!(
                "the replicas of {partition:?} are too few or do not end at {high}"
            ));
        }
        let described = client.describe_partition(log, partition.partition).await;
        let described = described.map_err(|error| error.to_string())?;
        if is_repairable
            && !config.compaction.is_on
            && described.replicas.iter().any(|replica| replica.damaged_ranges > 0)
        {
            return Err(format!("{described:?} has corrupt ranges"));
        }
    }
    Ok(())
}
