//! Membership in the global Raft group: joining nodes, and the choice of voters.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select_all;
use pyralog_catalog::{Applied, Catalog};
use pyralog_links::{LinkError, LinkReply, NodeAddress};
use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_replication::limits::MEMBERS_MAX;
use pyralog_replication::members::{Command, Member, Members, NodeInfo, NodeLimits};
use pyralog_replication::placement;
use pyralog_replication::raft::{Group, ProposeError, StateMachine};
use pyralog_runtime::net::PeerKey;
use pyralog_runtime::time;
use pyralog_wire::error::busy;
use pyralog_wire::message::{
    ClusterNode, DescribeCluster, JoinCluster, NodeAbilities, ShardAddress,
};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::Controller;
use crate::bootstrap::{self, KnownMember};
use crate::change::{self, ChangePart};
use crate::message::CoreRequest;
use crate::server::NodeAddresses;

/// The backoff before a node retries announcing its address or changing the voters.
pub(super) const MEMBERSHIP_RETRY_BACKOFF: Duration = Duration::from_millis(500);

impl Controller {
    /// Bootstraps the cluster, or announces this node's current address to it. Announces again whenever another member
    /// does not recognize this node.
    pub(super) async fn join(self: Rc<Self>, logs: Option<Catalog>) {
        if let Some(logs) = logs {
            self.bootstrap_cluster(logs).await;
        }
        let mut is_doubted = false;
        loop {
            let doubted = self.links.membership_rejected();
            let changed = self.changed.listen();
            let me = self.describe_node();
            let abilities = self.abilities();
            let directory = self.directory();
            let info = info_of(&me, abilities);
            let is_known =
                directory.members().get(directory.local_node).is_some_and(|it| it.info == info);
            if is_known && !is_doubted || self.announce(me, abilities).await {
                doubted.await;
                is_doubted = true;
            }
            time::timeout(MEMBERSHIP_RETRY_BACKOFF, changed).await.ok(); // On timeout, try again.
        }
    }

    /// Bootstraps the global Raft group. Its first command contains the existing logs and this node.
    async fn bootstrap_cluster(&self, logs: Catalog) {
        let me = self.host.node;
        if let Err(error) = self.global.initialize_with_voters([me].into()).await {
            tracing::error!(%error, "cannot bootstrap the cluster");
        }
        while self.machine.is_new() {
            let changed = self.global.changed();
            let info = info_of(&self.describe_node(), self.abilities());
            let join = Command::Join { node: me, info };
            let token = Command::Token { token: self.first.borrow().token.clone() };
            let parts = [
                ChangePart::Begin(logs.clone()),
                ChangePart::Members(token.encode()),
                ChangePart::Members(join.encode()),
            ];
            let begin = async {
                self.adopt_counters().await?;
                self.commit_change(&parts).await
            };
            if self.global.status().is_leader
                && let Err(error) = begin.await
            {
                tracing::warn!(%error, "the cluster is not bootstrapped yet");
            }
            time::timeout(MEMBERSHIP_RETRY_BACKOFF, changed).await.ok(); // On timeout, try again.
        }
    }

    /// Announces this node's address to the leader of the global Raft group. Returns `false` if the caller should
    /// retry.
    async fn announce(&self, node: ClusterNode, abilities: NodeAbilities) -> bool {
        if self.global.status().is_leader {
            return self.register_member(node, abilities).await.is_ok();
        }
        let known: Vec<_> =
            self.first.borrow().members.iter().map(|member| NodeId::new(member.node)).collect();
        let members =
            self.directory().members().by_slot().iter().map(|it| it.0).collect::<Vec<_>>();
        let leader = self.global.status().leader;
        for to in leader.into_iter().chain(members).chain(known).filter(|to| *to != self.host.node)
        {
            let request = JoinCluster { proof: [0; 32], node: node.clone(), abilities };
            match self.links.call(to, request.into(), Vec::new()).await {
                Ok(_) => return true,
                Err(LinkError::Refused(error)) if error.is(ErrorCode::UnknownNode) => {
                    self.leave().await;
                    return true;
                }
                Err(LinkError::Refused(error)) if error.is(ErrorCode::InvalidConfig) => {
                    tracing::error!(%error, "the cluster rejects this node");
                    return true; // A retry would be rejected too.
                }
                Err(_) => {}
            }
        }
        false
    }

    /// Stops this node after the other members have removed it. The node can never start again, because another node
    /// inherits its id slots, and it must not issue ids from them.
    async fn leave(&self) {
        if self.first.borrow().was_removed {
            return;
        }
        tracing::error!(
            "this node was removed from the cluster, so it is stopping. To use the host again, \
             join with an empty data directory"
        );
        self.first.borrow_mut().was_removed = true;
        self.save_bootstrap_file().await;
        self.must_stop.set(true);
        self.changed.notify_all();
    }

    /// Fetches the member list from other members whenever an unknown node connects. The unknown node may have joined
    /// while this node was down, and may now lead the cluster. In that case, this node has no other way to learn of the
    /// new member.
    pub(super) async fn discover_unknown_members(self: Rc<Self>) {
        loop {
            self.links.unknown_peer_connected().await;
            for to in self.addresses() {
                let call = self.links.call(to.node, DescribeCluster {}.into(), Vec::new()).await;
                if let Ok(LinkReply { response: Response::DescribeCluster(told), .. }) = call
                    && self.add_known_members(told.members.into_iter().map(|it| it.node))
                {
                    self.broadcast_member_addresses();
                    break;
                }
            }
            time::sleep(MEMBERSHIP_RETRY_BACKOFF).await;
        }
    }

    /// Adds the members that this node did not know. Returns whether there were any.
    fn add_known_members(&self, members: impl Iterator<Item = ClusterNode>) -> bool {
        let known: BTreeSet<u64> = self.addresses().iter().map(|it| it.node.get()).collect();
        let new = members.filter(|it| it.node != self.host.node.get() && !known.contains(&it.node));
        let new = new.map(|it| {
            let node = NodeId::new(it.node);
            let key = PeerKey(it.key);
            KnownMember::of(&NodeAddress { node, address: it.address, key })
        });
        let mut first = self.first.borrow_mut();
        let before = first.members.len();
        first.members.extend(new);
        first.members.len() > before
    }

    /// Resolves when this node must stop, because it was removed or its data directory is an old copy.
    pub async fn until_excluded(&self) {
        loop {
            let changed = self.changed.listen();
            if self.must_stop.get() {
                return;
            }
            changed.await;
        }
    }

    /// Adds a node as a member, or updates its address.
    pub(super) async fn register_member(
        &self,
        node: ClusterNode,
        abilities: NodeAbilities,
    ) -> Result<(), ErrorReply> {
        self.register_with(|node, info| Command::Join { node, info }, &node, abilities).await
    }

    /// Commits the command that `join` creates for a node, and checks that the node is a member afterwards.
    pub(super) async fn register_with(
        &self,
        join: fn(NodeId, NodeInfo) -> Command,
        node: &ClusterNode,
        abilities: NodeAbilities,
    ) -> Result<(), ErrorReply> {
        let info = info_of(node, abilities);
        let node = NodeId::new(node.node);
        if let Some(text) = release_incompatibility(&self.directory().members(), &info) {
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        self.commit_change(&[ChangePart::Members(join(node, info).encode())]).await?;
        let members = self.directory().members();
        if members.get(node).is_some() {
            return Ok(());
        }
        let text = format!("a cluster has at most {MEMBERS_MAX} nodes: remove one first");
        Err(ErrorReply::new(ErrorCode::InvalidConfig, text))
    }

    /// Returns the description that this node announces to the cluster.
    pub(super) fn describe_node(&self) -> ClusterNode {
        let NodeAddresses { for_nodes, for_clients, .. } = self.server.addresses();
        // Clients on other hosts learn this node's host name only from this description.
        let host = for_nodes.rsplit_once(':').map_or("", |(host, _)| host);
        let reachable = |address: &ShardAddress| ShardAddress {
            host: if address.host.is_empty() { host.to_owned() } else { address.host.clone() },
            ..address.clone()
        };
        ClusterNode {
            node: self.host.node.get(),
            name: self.core.settings.name.clone(),
            rack: self.core.config.rack.clone(),
            address: for_nodes.clone(),
            shards: for_clients.iter().map(reachable).collect(),
            key: self.links.identity().public().0,
            level: self.core.config.feature_level,
        }
    }

    fn abilities(&self) -> NodeAbilities {
        let takes = self.core.config.abilities;
        NodeAbilities {
            batch_bytes_max: takes.batch_bytes,
            partitions_max: takes.partitions,
            has_store: self.core.settings.has_store,
        }
    }

    /// Sends the members' inter-node addresses to all cores.
    pub(super) fn broadcast_member_addresses(&self) {
        let nodes = self.addresses();
        self.core.broadcast(&CoreRequest::MembersChanged(nodes.clone()));
        self.links.set_members(nodes);
    }

    /// Returns the members' inter-node addresses, as far as this node knows them.
    pub(super) fn addresses(&self) -> Vec<NodeAddress> {
        let first = self.first.borrow();
        let remembered: Vec<_> = {
            let members = self.directory().members();
            let known = first.members.iter();
            let known = known.filter_map(KnownMember::address);
            known.filter(|it| !members.removed().contains(&it.node)).collect()
        };
        let agreed = self.agreed_addresses();
        // Until this node has heard from a leader, its committed state may be older than the addresses saved on disk,
        // so the saved addresses take precedence.
        let nodes: BTreeMap<_, _> = if self.global.status().leader.is_some() {
            remembered.into_iter().chain(agreed).map(|it| (it.node, it)).collect()
        } else {
            agreed.into_iter().chain(remembered).map(|it| (it.node, it)).collect()
        };
        let moved = self.moved.borrow();
        let locate = |it: NodeAddress| NodeAddress {
            address: moved.get(&it.node).cloned().unwrap_or(it.address),
            ..it
        };
        nodes.into_values().map(locate).collect()
    }

    fn agreed_addresses(&self) -> Vec<NodeAddress> {
        let members = self.directory().members();
        let address = |(node, it): (NodeId, &Member)| NodeAddress {
            node,
            address: it.info.address.clone(),
            key: PeerKey(it.info.key),
        };
        members.all_by_slot().into_iter().map(address).collect()
    }

    /// Persists the members' addresses for the next start, because a restarted node must be able to find another
    /// member.
    pub(super) async fn persist_member_addresses(&self) {
        if self.global.status().leader.is_none() {
            return;
        }
        let members = {
            let first = self.first.borrow();
            let directory = self.directory();
            let known = first.members.iter().map(|it| (it.node, it.clone()));
            // This node's committed state may lack the newest members, so the members that are already known are kept.
            let agreed = self.agreed_addresses();
            let agreed = agreed.iter().map(|it| (it.node.get(), KnownMember::of(it)));
            let mut members: BTreeMap<_, _> = known.chain(agreed).collect();
            members.retain(|node, _| !directory.members().removed().contains(&NodeId::new(*node)));
            members.into_values().collect::<Vec<_>>()
        };
        let token = self.directory().members().token().to_owned();
        {
            let mut first = self.first.borrow_mut();
            if first.members == members && first.token == token {
                return;
            }
            (first.members, first.token) = (members, token);
        }
        self.save_bootstrap_file().await;
    }

    async fn save_bootstrap_file(&self) {
        let first = self.first.borrow().clone();
        if let Err(error) = bootstrap::save_bootstrap_info(&self.core.settings.data, &first).await {
            tracing::warn!(%error, "cannot save the addresses of the members");
        }
    }

    /// Keeps the voters of the Raft groups that this node leads in line with the placement rules.
    pub(super) async fn reconcile_voters(self: Rc<Self>) {
        loop {
            let wakes = [self.changed.listen(), self.global.changed(), self.links.health_changed()];
            let wanted = placement::voters(&self.directory().members());
            let mut is_settled =
                self.reconcile_group_voters(&self.global, self.members_but([]), wanted).await;
            let copysets: Vec<_> = self.copysets.borrow().values().cloned().collect();
            for copyset in copysets {
                let nodes = {
                    let members = self.directory().members();
                    let of_it = members.copysets().find(|(group, _)| *group == copyset.id);
                    of_it.map_or_default(|(_, nodes)| nodes.clone())
                };
                let wanted = placement::voters_of(&self.directory().members(), &nodes);
                is_settled &= self.reconcile_group_voters(&copyset.group, nodes, wanted).await;
            }
            if is_settled {
                select_all(wakes).await;
            } else {
                time::timeout(MEMBERSHIP_RETRY_BACKOFF, select_all(wakes)).await.ok(); // On timeout, try again.
            }
        }
    }

    fn members_but<const N: usize>(&self, gone: [NodeId; N]) -> BTreeSet<NodeId> {
        let members = self.directory().members();
        members.all_by_slot().iter().map(|it| it.0).filter(|node| !gone.contains(node)).collect()
    }

    /// Makes `nodes` the members of a Raft group and `voters` its voters, if this node leads it. Returns `false` if the
    /// caller should retry.
    async fn reconcile_group_voters<S: StateMachine>(
        &self,
        group: &Group<S>,
        nodes: BTreeSet<NodeId>,
        voters: BTreeSet<NodeId>,
    ) -> bool {
        let status = group.status();
        if !status.is_leader || voters.is_empty() {
            return true;
        }
        let known: BTreeSet<_> = status.voters.union(&status.learners).copied().collect();
        let is_alive = |node: &&NodeId| matches!(self.health(**node), Health::Alive { .. });
        for node in nodes.difference(&known).filter(is_alive) {
            if let Err(error) = group.add(*node).await {
                tracing::debug!(%node, %error, "cannot add a node to the Raft group yet");
            }
        }
        let is_other = status.voters != voters || status.is_changing;
        let alive = voters.iter().filter(is_alive).count();
        // Add voters as soon as a majority of the new set is alive, without waiting for all of them. This is urgent
        // because a Raft group starts with a single voter, which has the only copy of the partition leader assignments.
        let is_safer = voters.len() > status.voters.len() && 2 * alive > voters.len();
        if is_other && (alive == voters.len() || is_safer) {
            let changed = group.set_voters(voters.clone()).await;
            tracing::info!(
                ?voters,
                ok = changed.is_ok(),
                "tried to change the voters of a Raft group"
            );
        }
        let status = group.status();
        let known: BTreeSet<_> = status.voters.union(&status.learners).copied().collect();
        status.voters == voters && !status.is_changing && nodes.is_subset(&known)
    }

    /// Commits a change in the global Raft group. Returns the effect of the last catalog command in it.
    pub(super) async fn commit_change(
        &self,
        parts: &[ChangePart],
    ) -> Result<Option<Applied>, ErrorReply> {
        let command = change::encode(parts)
            .map_err(|error| ErrorReply::new(ErrorCode::Internal, error.to_string()))?;
        match self.global.propose(command).await {
            Ok(outcome) => outcome,
            Err(ProposeError::NotLeader { .. }) => Err(busy("another node leads the cluster now")),
            Err(ProposeError::Stopped) => Err(ErrorCode::ShuttingDown.into()),
            Err(error) => Err(ErrorReply::new(ErrorCode::DeadlineExceeded, error.to_string())),
        }
    }

    /// Commits an operator's change like [`Controller::commit_change`], but first confirms that there is a quorum. If
    /// there is none, fails without an effect. Without this check, a leader that has no quorum would append the change,
    /// report a timeout, and possibly commit the change hours later.
    pub(super) async fn commit_admin_change(
        &self,
        parts: &[ChangePart],
    ) -> Result<Option<Applied>, ErrorReply> {
        let confirmed = self.global.confirm().await;
        confirmed.map_err(|_| busy("the node has no quorum, and nothing was changed"))?;
        self.commit_change(parts).await
    }
}

/// Returns an error message if a node's release is too old for it to become a member.
fn release_incompatibility(members: &Members, info: &NodeInfo) -> Option<String> {
    let theirs = info.limits;
    let limits = members.limits();
    if members.is_compatible(info) {
        return None;
    }
    let problem = if info.level < members.level() {
        "the other nodes use features that it does not support".to_owned()
    } else {
        format!(
            "it supports at most batches of {} bytes and logs of {} partitions, while the other \
             nodes support {} and {}",
            theirs.batch_bytes, theirs.partitions, limits.batch_bytes, limits.partitions
        )
    };
    Some(format!(
        "the release of the node is too old: {problem}. Install the release that the other nodes \
         run"
    ))
}

fn info_of(node: &ClusterNode, abilities: NodeAbilities) -> NodeInfo {
    let NodeAbilities { batch_bytes_max, partitions_max, has_store } = abilities;
    NodeInfo {
        name: node.name.clone(),
        rack: node.rack.clone(),
        address: node.address.clone(),
        shards: node.shards.iter().map(|shard| (shard.host.clone(), shard.port)).collect(),
        key: node.key,
        level: node.level,
        limits: NodeLimits { batch_bytes: batch_bytes_max, partitions: partitions_max },
        has_store,
    }
}
