//! Assesses the health of this node and its cluster, and puts the node on standby when it is unfit to lead.
//!
//! A node on standby hands over its leadership without using its disk. It stops sending Raft messages, so the other
//! nodes elect new leaders as they would after a crash. Its lease in the global Raft group expires before a new leader
//! is elected. It also gives up the epochs that it leads, and reports this to the coordinators in its heartbeats. It
//! still votes and stores records as far as it can. Its clients' requests are routed by a healthy node.
//!
//! A node is on standby only while a majority of voters is healthy. As a result, no leadership moves when all disks are
//! slow, and a node leaves standby when it is needed for the quorum.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{ClusterHealth, MemberCondition};

use super::Controller;
use super::disk::NodeProblem;
use crate::directory::UNCONFIRMED;
use crate::message::CoreRequest;
use crate::{HealthView, ServingNode};

/// The number of `cluster.silence` periods that must pass before it counts as a problem that this node is unreachable
/// or that the global Raft group has no leader. This is longer than a reconnection or an election takes.
const GRACE_TIMEOUTS: u32 = 3;
/// A node with a slow disk hands over its leadership only if the other nodes' disks are this many times faster. Disks
/// that are not that much faster are probably slow for the same reason, and their nodes are about to report it too.
const SLOWER_TIMES: u32 = 4;

const UPGRADING: &str = "the cluster is being upgraded from release 0.2, and elects no partition leaders until all members have started with this release: start or remove the other nodes";

/// The state that is carried from one health assessment to the next.
#[derive(Debug, Default)]
pub(super) struct HealthAssessment {
    problem: Option<NodeProblem>,
    /// The time when a majority of voters began to report that they cannot reach this node.
    unreachable_since: Option<Monotonic>,
    /// The last time at which the global Raft group had a leader.
    last_leader_seen: Option<Monotonic>,
}

pub(super) fn is_majority(voters: &BTreeSet<NodeId>, has: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| has(**node)).count() > voters.len()
}

impl Controller {
    /// Keeps the [`HealthView`] of all cores up to date. Never waits for the disk.
    pub(super) async fn watch_health(self: Rc<Self>) {
        loop {
            let changed = self.links.health_changed();
            let view = self.assess();
            if view != *self.directory().view() {
                self.publish(view);
            }
            let next = time::now().next(self.core.config.beat);
            time::timeout_at(next, changed).await.ok(); // On timeout, the next assessment is due.
        }
    }

    /// Returns the known health of a node's process.
    pub(super) fn health(&self, node: NodeId) -> Health {
        let directory = self.directory();
        if node == directory.local_node {
            return Health::Alive { life: directory.incarnation };
        }
        self.links.health(node)
    }

    fn assess(&self) -> HealthView {
        let me = self.host.node;
        let voters = self.global.status().voters;
        let problem = self.find_problem(&voters);
        let mut view =
            HealthView { is_confirmed: self.check_clocks(&voters), ..HealthView::default() };
        view.health.insert(me, self.health(me));
        for node in self.peers() {
            view.health.insert(node, self.health(node));
            let condition = self.condition_of(node);
            let is_alive = matches!(self.health(node), Health::Alive { .. });
            view.unreachable.extend(condition.is_unreachable.then_some(node));
            view.healthy.extend((is_alive && condition.problem.is_empty()).then_some(node));
            view.standby.extend(condition.is_standby.then_some(node));
            view.relays.extend(self.links.relay_of(node).map(|relay| (node, relay)));
            view.broken_links.extend(condition.is_unreachable.then_some((me, node)));
            if let Some(report) = self.links.report(node) {
                let missed = report.members.iter().filter(|it| it.is_unreachable);
                view.broken_links.extend(missed.map(|it| (node, NodeId::new(it.node))));
            }
        }
        match problem {
            None => drop(view.healthy.insert(me)),
            Some(problem) if self.should_stand_by(problem, &voters, &view) => {
                view.standby.insert(me);
                view.proxy = self.choose_proxy(&view);
            }
            Some(_) => {}
        }
        view.lacks_quorum = is_majority(&voters, |node| view.unreachable.contains(&node));
        view.must_not_lead =
            view.standby.contains(&me) && is_majority(&voters, |it| view.healthy.contains(&it));
        view
    }

    /// Merges the disk clocks of the latest heartbeats. Returns whether enough members have confirmed the clock of this
    /// node.
    fn check_clocks(&self, voters: &BTreeSet<NodeId>) -> bool {
        let others = self.other_nodes();
        {
            let mut clocks = self.clocks.borrow_mut();
            for report in others.iter().filter_map(|node| self.links.report(*node)) {
                for member in &report.members {
                    clocks.observe(NodeId::new(member.node), member.disk_clock);
                }
            }
            self.directory().members().removed().iter().for_each(|node| clocks.forget(*node));
        }
        let mut witnesses = self.witnesses.borrow_mut();
        witnesses
            .extend(others.iter().filter(|it| matches!(self.health(**it), Health::Alive { .. })));
        // Once all other nodes have been tried, one confirmation is enough, because a copyset may have a quorum even if
        // the global Raft group has none.
        let has_tried_all = others.iter().all(|it| self.health(*it) != Health::Unknown);
        let members = self.directory().members();
        let storing = witnesses.iter().filter(|it| !members.is_obelisk(**it)).count();
        let has_heard_enough =
            !witnesses.is_empty() && (storing >= voters.len() / 2 || has_tried_all);
        let is_only_voter = others.is_empty() || voters.iter().eq([&self.host.node]);
        let was_confirmed = self.directory().view().is_confirmed;
        (was_confirmed || has_heard_enough || is_only_voter) && !self.is_outdated()
    }

    /// Returns whether the data directory is an old copy. Returns `false` if there is no other member to compare it
    /// with, as after `cluster recover`.
    pub fn is_outdated(&self) -> bool {
        self.clocks.borrow().is_outdated(self.host.node) && !self.other_nodes().is_empty()
    }

    /// Returns the nodes that this node has links to. Just after this node has joined, these nodes are not among its
    /// [peers](Self::peers) yet.
    fn other_nodes(&self) -> Vec<NodeId> {
        self.addresses().iter().map(|it| it.node).filter(|node| *node != self.host.node).collect()
    }

    fn find_problem(&self, voters: &BTreeSet<NodeId>) -> Option<NodeProblem> {
        let now = time::now();
        let mut state = self.assessment.borrow_mut();
        let misses_me = |node| {
            let report = self.links.report(node);
            let me = report.as_ref().and_then(|report| report.member(self.host.node.get()));
            me.is_some_and(|me| me.is_unreachable)
        };
        let since = state.unreachable_since.unwrap_or(now);
        state.unreachable_since = is_majority(voters, misses_me).then_some(since);
        let is_unreachable = state.unreachable_since.is_some() && now.since(since) >= self.grace();
        let problem = self.disk.borrow().problem();
        let problem = problem.or(is_unreachable.then_some(NodeProblem::Unreachable));
        match problem {
            _ if problem == state.problem => {}
            Some(problem) => tracing::error!("{}", problem.explanation()),
            None => tracing::info!("the node is healthy again"),
        }
        state.problem = problem;
        state.last_leader_seen = self.leader().map(|_| now).or(state.last_leader_seen);
        problem
    }

    fn grace(&self) -> Duration {
        self.core.config.silence * GRACE_TIMEOUTS
    }

    fn should_stand_by(
        &self,
        problem: NodeProblem,
        voters: &BTreeSet<NodeId>,
        view: &HealthView,
    ) -> bool {
        let is_relative = matches!(problem, NodeProblem::DiskSlow | NodeProblem::DiskStalled)
            && !self.directory().is_standby();
        let is_faster = |node| {
            let theirs = self.links.report(node).map_or(0, |report| report.disk_latency_ms);
            Duration::from_millis(theirs.into()) * SLOWER_TIMES < self.disk.borrow().latency()
        };
        is_majority(voters, |node| {
            view.healthy.contains(&node) && (!is_relative || is_faster(node))
        })
    }

    /// Returns a member that can route requests for this node while it is on standby. Skips members that have newer
    /// accounts than this node: a node on standby may miss account changes, and must not forward requests that it
    /// authorized with outdated accounts.
    fn choose_proxy(&self, view: &HealthView) -> Option<NodeId> {
        let version = self.core.catalog.borrow().version();
        let is_fit = |node: &NodeId| {
            view.healthy.contains(node)
                && !self.directory().members().is_obelisk(*node)
                && !view.relays.contains_key(node)
                && self.links.report(*node).is_some_and(|it| it.accounts_version <= version)
        };
        let current = self.directory().view().proxy;
        current.into_iter().chain(view.healthy.iter().copied()).find(is_fit)
    }

    fn publish(&self, view: HealthView) {
        match (self.directory().is_standby(), view.standby.contains(&self.host.node)) {
            (false, true) => {
                tracing::warn!("the node is entering standby and handing over its leadership");
            }
            (true, false) => tracing::info!("the node is no longer on standby"),
            _ => {}
        }
        self.core.broadcast(&CoreRequest::Health(view.clone()));
        self.core.set_health_view(view);
        self.changed.notify_all();
    }

    /// Returns the other members.
    pub(super) fn peers(&self) -> Vec<NodeId> {
        let members = self.directory().members();
        members.all_by_slot().iter().map(|it| it.0).filter(|node| *node != self.host.node).collect()
    }

    /// Returns the storage nodes that should not receive new replicas now.
    pub(super) fn unavailable(&self) -> BTreeSet<NodeId> {
        let members = self.directory().members();
        let view = self.directory().view();
        let is_available = |node: &NodeId| {
            matches!(self.health(*node), Health::Alive { .. }) && !view.standby.contains(node)
        };
        members.by_slot().iter().map(|it| it.0).filter(|node| !is_available(node)).collect()
    }

    fn condition_of(&self, node: NodeId) -> MemberCondition {
        let report = self.links.report(node);
        let own = report.as_ref().and_then(|report| report.member(node.get()));
        MemberCondition {
            node: node.get(),
            is_unreachable: matches!(self.health(node), Health::Silent | Health::Gone),
            relay: self.links.relay_of(node).map(NodeId::get),
            disk_clock: self.clocks.borrow().seen(node),
            ..own.cloned().unwrap_or_default()
        }
    }

    /// Returns this node's response to a heartbeat.
    pub(super) fn describe_health(&self) -> ClusterHealth {
        let me = MemberCondition {
            node: self.host.node.get(),
            problem: self.assessment.borrow().problem.map_or("", NodeProblem::name).to_owned(),
            is_standby: self.directory().is_standby(),
            disk_clock: self.clocks.borrow().seen(self.host.node),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..MemberCondition::default()
        };
        let others = self.peers().into_iter().map(|node| self.condition_of(node));
        let latency_ms = self.disk.borrow().latency().as_millis();
        ClusterHealth {
            life: self.directory().incarnation,
            disk_latency_ms: u32::try_from(latency_ms).unwrap_or(u32::MAX),
            accounts_version: self.machine.accounts_version.get(),
            members: [me].into_iter().chain(others).collect(),
        }
    }

    /// Returns the problems that prevent this node from serving normally. Each of them makes the node unready.
    pub fn problems(&self) -> Vec<String> {
        let directory = self.directory();
        let state = self.assessment.borrow();
        let mut problems = Vec::new();
        if let Some(problem) = state.problem {
            let standby = "; the node is on standby, and has handed over its leadership";
            let standby = if directory.is_standby() { standby } else { "" };
            problems.push(format!("{}{standby}", problem.explanation()));
        }
        let was_led =
            state.last_leader_seen.is_some_and(|led| time::now().since(led) < self.grace());
        if self.is_obelisk() {
            // An obelisk node needs no quorum while its lease lasts.
            problems.extend(self.server.id_lease_problem());
        } else if !directory.view().has_quorum() {
            let names: Vec<_> =
                directory.view().unreachable.iter().map(|it| self.name(*it)).collect();
            problems.push(format!(
                "the node is cut off from the quorum: it cannot reach {}. Start them, or repair the network",
                names.join(", ")
            ));
        } else if !directory.view().is_confirmed {
            problems.push(UNCONFIRMED.to_owned());
        } else if !was_led && self.leader().is_none() && !directory.is_standby() {
            problems.push("the node knows no leader of the cluster: there is no quorum".to_owned());
        }
        problems
    }

    /// Returns the problems elsewhere in the cluster. They do not make this node unready.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for node in self.peers() {
            let name = self.name(node);
            let condition = self.condition_of(node);
            if condition.is_unreachable {
                warnings.push(format!("node {name} does not respond"));
            } else if !condition.problem.is_empty() {
                warnings.push(format!("node {name} reports: {}", condition.problem));
            }
            if let Some(relay) = self.links.relay_of(node) {
                let relay = self.name(relay);
                warnings.push(format!(
                    "the link to node {name} is broken; node {relay} relays its traffic"
                ));
            }
        }
        let directory = self.directory();
        if !directory.members().is_empty() && !directory.members().has_partition_groups() {
            warnings.push(UPGRADING.to_owned());
        }
        let knows_leaders = !directory.is_standby() && !self.is_obelisk();
        for entry in self.core.catalog.borrow().iter().filter(|_| knows_leaders) {
            let is_leaderless =
                |partition: &u32| match directory.serving_node(entry.id, (*partition).into()) {
                    ServingNode::Local => false,
                    ServingNode::Remote(node) => directory.is_unreachable(node),
                    ServingNode::NoLeader | ServingNode::Unknown => true,
                };
            let name = &entry.name;
            let all = entry.config.partitions;
            if let count @ 1.. = (0..all).filter(is_leaderless).count() {
                warnings.push(format!("log {name} has no leader for {count} of {all} partitions"));
            }
        }
        warnings
    }

    /// Returns the name of a node, or its id if other nodes have the same name.
    pub(super) fn name(&self, node: NodeId) -> String {
        let members = self.directory().members();
        let is_unique = |name: &&String| {
            members.all_by_slot().iter().filter(|it| it.1.info.name == **name).count() == 1
        };
        let name = members.get(node).map(|member| &member.info.name);
        name.filter(is_unique).map_or_else(|| node.to_string(), String::clone)
    }
}
