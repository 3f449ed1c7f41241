//! Handles cluster requests on core 0.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use pyralog_catalog::replies::{unknown_log, unknown_partition};
use pyralog_catalog::{LogEntry, stripes};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_replication::failover::Health;
use pyralog_replication::ids::{GroupId, NodeId, PartitionKey};
use pyralog_replication::members::{Command, Member, MemberState};
use pyralog_replication::multiraft::Proposal;
use pyralog_runtime::time;
use pyralog_wire::error::busy;
use pyralog_wire::message::{
    ChangeMember, ClusterDescription, ClusterGroup, ClusterJoined, ClusterMember, ClusterNode,
    ConsensusAnswered, DescribePartition, JoinCluster, ListReplicas, LogReplicas, MemberChange,
    MemberHealth, MemberState as WireState, MoveLeader, PartitionDescription, PartitionReplicas,
    ReplicaStatus, SetReplicas, ShardAddress, TokenRenewed,
};
use pyralog_wire::{ErrorCode, ErrorReply, LogStorage, Request, Response};

use super::Controller;
use super::logs::{Replication, can_have_replicas, cannot_be_shared};
use crate::change::ChangePart;
use crate::cluster_core::no_coordinator;
use crate::limits::CALL_WAIT;
use crate::message::{CoreRequest, CoreResponse};
use crate::ownership;
use crate::server::Reply;
use crate::{ServingNode, bootstrap};

pub(super) const INVALID_TOKEN: &str = "the token is not valid for this cluster: use the one that `pyralog cluster token` shows on a member";

/// A response with its payload.
type Outcome = Result<(Response, Vec<u8>), ErrorReply>;

async fn execute(
    cluster: &Controller,
    request: Request,
    payload: &[u8],
    is_from_node: bool,
) -> Outcome {
    let answer = match request {
        Request::Consensus(consensus) => {
            // Use a timeout. A Raft group that waits for a stalled disk never responds, and its unanswered messages
            // would use up the link's credit.
            let receiving = Box::pin(cluster.receive(GroupId::new(consensus.group), payload));
            let received = time::timeout(CALL_WAIT, receiving).await;
            return received.unwrap_or_else(|_elapsed| Err(ErrorCode::DeadlineExceeded.into()));
        }
        Request::DescribeCluster(_) => Ok(Response::DescribeCluster(cluster.describe())),
        Request::DescribeEndpoints(request) => {
            Ok(Response::DescribeEndpoints(cluster.describe_endpoints(request)))
        }
        Request::DescribeHealth(_) => Ok(Response::DescribeHealth(cluster.describe_health())),
        Request::DescribeRing(_) => Ok(Response::DescribeRing(cluster.describe_ring())),
        Request::Gossip(it) => cluster.receive_gossip(&it.packet).map(Response::Gossip),
        Request::ListReplicas(ListReplicas { name }) => {
            cluster.replicas(&name, is_from_node).await.map(Response::ListReplicas)
        }
        Request::DescribePartition(describe) => {
            let described = cluster.describe_partition(describe, is_from_node).await;
            described.map(Response::DescribePartition)
        }
        Request::SetReplicas(set) => cluster.set_replicas(set).await.map(Response::SetReplicas),
        Request::MoveLeader(moving) => {
            cluster.move_leader(moving, is_from_node).await.map(Response::MoveLeader)
        }
        Request::MovePartition(it) => cluster.move_partition(it).await.map(Response::MovePartition),
        Request::ListMoves(it) => cluster.list_moves(it).await.map(Response::ListMoves),
        Request::CountReplicas(it) => cluster.count_replicas(it).await.map(Response::CountReplicas),
        Request::JoinCluster(join) => {
            cluster.handle_join_request(join, is_from_node).await.map(Response::JoinCluster)
        }
        Request::JoinObelisk(it) => cluster.admit_obelisk(it).await.map(Response::JoinObelisk),
        Request::ChangeMember(change) => {
            cluster.change_member(change).await.map(Response::ChangeMember)
        }
        Request::RenewToken(_) => cluster.renew_token().await.map(Response::RenewToken),
        _ => Err(ErrorCode::Internal.into()),
    };
    Ok((answer?, Vec::new()))
}

impl Controller {
    /// Executes a cluster request, and returns the response with its payload.
    pub fn execute<'a>(
        &'a self,
        request: Request,
        payload: &'a [u8],
        is_from_node: bool,
    ) -> Reply<'a, (Response, Vec<u8>)> {
        Box::pin(execute(self, request, payload, is_from_node))
    }

    /// Delivers a Raft message to its Raft group.
    async fn receive(&self, group: GroupId, message: &[u8]) -> Outcome {
        self.directory().require_confirmed()?;
        let answer = if group == GroupId::GLOBAL {
            self.global.receive(message).await
        } else {
            let copyset = self.copysets.borrow().get(&group).cloned();
            let copyset =
                copyset.ok_or_else(|| busy("the node has not opened this copyset yet"))?;
            copyset.group.receive(message).await
        };
        Ok((Response::Consensus(ConsensusAnswered {}), answer))
    }

    fn describe(&self) -> ClusterDescription {
        let members = self.directory().members();
        let status = self.global.status();
        let member = |(node, member): (NodeId, &Member)| ClusterMember {
            slot: member.slot,
            node: node_of(node, member),
            state: match member.state {
                MemberState::Active => WireState::Active,
                MemberState::Draining => WireState::Draining,
            },
            health: match self.health(node) {
                Health::Unknown => MemberHealth::Unknown,
                Health::Alive { .. } => MemberHealth::Alive,
                Health::Silent => MemberHealth::Silent,
                Health::Gone => MemberHealth::Gone,
            },
            is_voter: status.voters.contains(&node),
        };
        let global = ClusterGroup {
            group: GroupId::GLOBAL.get(),
            leader: self.leader().map(NodeId::get),
            nodes: members.all_by_slot().iter().map(|(node, _)| node.get()).collect(),
            partitions: 0,
        };
        // A copyset has no Raft group of its own, and is managed by the global group.
        let copysets = members.copysets().map(|(group, nodes)| ClusterGroup {
            group: group.get(),
            leader: self.leader().map(NodeId::get),
            nodes: nodes.iter().map(|node| node.get()).collect(),
            partitions: u32::try_from(members.desired_replication(group).len()).unwrap_or(u32::MAX),
        });
        ClusterDescription {
            cluster: self.core.settings.cluster_id,
            node: self.host.node.get(),
            members: members.all_by_slot().into_iter().map(member).collect(),
            groups: [global].into_iter().chain(copysets).collect(),
        }
    }

    fn log(&self, name: &str) -> Result<LogEntry, ErrorReply> {
        let entry = self.core.catalog.borrow().by_name(name).cloned();
        entry.ok_or_else(|| unknown_log(name))
    }

    pub(super) fn partition_key(
        &self,
        name: &str,
        partition: PartitionId,
    ) -> Result<PartitionKey, ErrorReply> {
        let entry = self.log(name)?;
        if partition.get() >= entry.config.partitions {
            return Err(unknown_partition(&entry, partition));
        }
        Ok(PartitionKey { log: entry.id, partition })
    }

    /// Returns the replicas of a log and their progress. The progress of a partition's replicas is known only to its
    /// leader.
    async fn replicas(&self, name: &str, is_from_node: bool) -> Result<LogReplicas, ErrorReply> {
        let entry = self.log(name)?;
        let mut progress = BTreeMap::from_iter(self.server.progress(entry.id).await?);
        if !is_from_node {
            let list = ListReplicas { name: name.to_owned() };
            // If a leader does not respond, the progress of its replicas stays unknown.
            let others = self.core.query_leaders(std::slice::from_ref(&entry), list.into()).await;
            for answer in others.into_iter().flatten() {
                let Response::ListReplicas(theirs) = answer else { continue };
                let led = theirs.partitions.into_iter();
                let led =
                    led.filter(|it| it.replicas.iter().any(|replica| replica.end > Offset::ZERO));
                progress.extend(led.map(|it| (it.partition, it.replicas)));
            }
        }
        let partitions = (0..entry.config.partitions).map(PartitionId::new);
        let partitions = partitions.map(|partition| {
            let progress = progress.remove(&partition).unwrap_or_default();
            self.partition_replicas(PartitionKey { log: entry.id, partition }, &progress)
        });
        Ok(LogReplicas { log: entry.id, partitions: partitions.collect() })
    }

    fn partition_replicas(
        &self,
        key: PartitionKey,
        progress: &[ReplicaStatus],
    ) -> PartitionReplicas {
        let directory = self.directory();
        let members = directory.members();
        let place = members.partition(key);
        let leadership = directory.leadership(key);
        let nodes = match place {
            Some(place) => place.order.clone(),
            None => members.first().into_iter().collect(),
        };
        let leader = match &leadership {
            Some(leadership) => Some(leadership.leader),
            None => nodes.first().copied().filter(|_| place.is_none()),
        };
        let is_known = !matches!(
            directory.serving_node(key.log, key.partition),
            ServingNode::Unknown | ServingNode::NoLeader
        );
        let leader = leader.filter(|node| is_known && !directory.is_unreachable(*node));
        let status = |node: NodeId| {
            let known = progress.iter().find(|replica| replica.node == node.get()).copied();
            let unknown =
                ReplicaStatus { node: node.get(), end: Offset::ZERO, reached: Offset::ZERO };
            known.unwrap_or(unknown)
        };
        let mut replicas: Vec<_> = nodes.into_iter().map(status).collect();
        replicas.sort_by_key(|replica| replica.node);
        PartitionReplicas {
            partition: key.partition,
            group: place.map_or(0, |place| place.group.get()),
            epoch: leadership.map_or_default(|it| it.epoch),
            leader: leader.map(NodeId::get),
            quorum: members.placement_of(key.log).map_or(1, |place| place.writes),
            replicas,
        }
    }

    /// Describes a partition and all its replicas. If the request comes from another node, describes only this node's
    /// replica, because the requesting node queries the other replicas itself.
    async fn describe_partition(
        &self,
        describe: DescribePartition,
        is_from_node: bool,
    ) -> Result<PartitionDescription, ErrorReply> {
        let key = self.partition_key(&describe.name, describe.partition)?;
        let mut found = Vec::from_iter(self.server.describe_replica(key).await?);
        let PartitionReplicas { group, epoch, leader, quorum, replicas, .. } =
            self.partition_replicas(key, &[]);
        let nodes: Vec<_> = replicas.iter().map(|replica| replica.node).collect();
        if !is_from_node {
            let directory = self.directory();
            let others = nodes.iter().filter(|node| **node != self.host.node.get());
            let others = others.filter(|node| !directory.is_unreachable(NodeId::new(**node)));
            let calls = others.map(|node| {
                self.links.call(NodeId::new(*node), describe.clone().into(), Vec::new())
            });
            // A node that does not respond is listed in `nodes` but not in `replicas`.
            for answer in join_all(calls).await.into_iter().flatten() {
                if let Response::DescribePartition(theirs) = answer.response {
                    found.extend(theirs.replicas);
                }
            }
            found.sort_by_key(|replica| replica.node);
        }
        Ok(PartitionDescription {
            log: key.log,
            group,
            epoch,
            leader,
            quorum,
            nodes,
            replicas: found,
        })
    }

    async fn set_replicas(&self, set: SetReplicas) -> Result<LogReplicas, ErrorReply> {
        let SetReplicas { name, replicas, quorum } = set;
        let entry = self.log(&name)?;
        if pyralog_wire::name::is_of_stripes(&name) {
            return Err(pyralog_wire::name::NameError::Internal.into());
        }
        if !can_have_replicas(&entry.config) && replicas > 1 {
            return Err(cannot_be_shared());
        }
        // The log of an unreplicated in-memory space has no values, so its replicas would start without the keys.
        if replicas > 1
            && entry.config.storage == LogStorage::Memory
            && !self.directory().is_replicated(entry.id)
            && self.core.catalog.borrow().space(entry.id).is_some()
        {
            let text = "an in-memory space gets replicas only when it is created: use `pyralog kv create --replicas`";
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        let turn = self.placement_lock.take().await;
        let mut changes = Vec::from_iter(self.fix_replicas(entry.id));
        if replicas > 1 || self.directory().is_replicated(entry.id) {
            let counts = Replication { replicas, writes: quorum };
            let place = self.choose_placement(Some(entry.id), entry.config.partitions, counts)?;
            changes.push(Command::SetPlacement { log: entry.id, place });
            changes.extend(self.set_stripes(entry.id, counts)?);
        }
        if !changes.is_empty() {
            let parts: Vec<_> = changes.iter().map(|it| ChangePart::Members(it.encode())).collect();
            self.commit_admin_change(&parts).await?;
        }
        drop(turn);
        self.replicas(&name, false).await
    }

    async fn move_leader(
        &self,
        moving: MoveLeader,
        is_from_node: bool,
    ) -> Result<LogReplicas, ErrorReply> {
        let key = self.partition_key(&moving.name, moving.partition)?;
        let to = moving.to.map(NodeId::new);
        {
            let members = self.directory().members();
            let place = members.partition(key).ok_or_else(|| {
                let text =
                    format!("partition {} of {} has no replicas", key.partition, moving.name);
                ErrorReply::new(ErrorCode::InvalidConfig, text)
            })?;
            if to.is_some_and(|to| !place.order.contains(&to)) {
                let text = "the node has no replica of the partition: `pyralog partition list` shows the nodes that have one";
                return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
            }
            if !members.copyset(place.group).is_some_and(|it| it.contains(&self.host.node)) {
                return Err(ErrorCode::NotOwner.into());
            }
        }
        let current = self.directory().leadership(key).map(|it| (it.leader, it.epoch));
        if to.is_some() && to == current.map(|(leader, _)| leader) {
            return self.replicas(&moving.name, is_from_node).await;
        }
        let before = current.map(|(_, epoch)| epoch);
        let owner = ownership::owner(key.log, key.partition, self.core.shards);
        let proposal = CoreRequest::Propose(key, Proposal::MoveLeader { to });
        match self.core.call(owner, proposal).await {
            Some(CoreResponse::Outcome(proposed)) => proposed?,
            _ => return Err(no_coordinator()),
        }
        let directory = self.directory();
        self.until(|| directory.leadership(key).map(|it| it.epoch) != before).await;
        self.replicas(&moving.name, is_from_node).await
    }

    async fn handle_join_request(
        &self,
        join: JoinCluster,
        is_from_node: bool,
    ) -> Result<ClusterJoined, ErrorReply> {
        let node = NodeId::new(join.node.node);
        self.require_joinable(node).await?;
        let is_known = self.directory().members().get(node).is_some();
        let has_token = join.knows(self.directory().members().token());
        if !has_token && !is_known && join.proof == [0; 32] {
            return Err(busy("this node does not know that member yet"));
        }
        if !(has_token || is_from_node && is_known) {
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, INVALID_TOKEN));
        }
        self.register_member(join.node, join.abilities).await?;
        self.welcome(node).await
    }

    /// Checks that this node has the state of its cluster, and that `node` was not removed.
    pub(super) async fn require_joinable(&self, node: NodeId) -> Result<(), ErrorReply> {
        self.until(|| !self.machine.is_new()).await;
        self.directory().require_members()?;
        if self.directory().members().removed().contains(&node) {
            let text = "the node was removed from the cluster: join with an empty data directory";
            return Err(ErrorReply::new(ErrorCode::UnknownNode, text));
        }
        Ok(())
    }

    /// Returns the response for a node that has joined.
    pub(super) async fn welcome(&self, node: NodeId) -> Result<ClusterJoined, ErrorReply> {
        let ids_after_unix_ms = self.ids_until().await?;
        let members = self.directory().members();
        let slot = members.get(node).map_or(0, |member| member.slot);
        let ids_after_unix_ms = ids_after_unix_ms.max(members.ids_until(slot));
        let joined = ClusterJoined {
            cluster: self.core.settings.cluster_id,
            slot,
            members: members
                .all_by_slot()
                .into_iter()
                .map(|(node, it)| node_of(node, it))
                .collect(),
            ids_after_unix_ms,
            proof: [0; 32],
        };
        Ok(joined.with_token(members.token()))
    }

    /// Returns an upper bound on the timestamps in the ids that the first node issued while it was standalone and owned
    /// all id slots. The bound is in milliseconds since 1970.
    ///
    /// This node's own state is enough to compute the bound. Each member receives a bound when it joins, and issues
    /// only ids with later timestamps.
    async fn ids_until(&self) -> Result<u64, ErrorReply> {
        let inventory = self.server.inventory().await?;
        if !inventory.issues_ids {
            return Err(busy(
                "a core of this node cannot issue ids, so the node cannot admit new members",
            ));
        }
        Ok(inventory.ids_mark_unix_ms.max(self.core.settings.ids_not_before_unix_ms))
    }

    /// Commits a new join token.
    async fn renew_token(&self) -> Result<TokenRenewed, ErrorReply> {
        let command = Command::Token { token: bootstrap::generate_token() };
        self.commit_admin_change(&[ChangePart::Members(command.encode())]).await?;
        Ok(TokenRenewed {})
    }

    /// Returns the name of an unreplicated log whose files exist only on `node`.
    pub(super) fn only_log_of(&self, node: NodeId) -> Option<String> {
        let members = self.directory().members();
        let catalog = self.core.catalog.borrow();
        let is_here = |entry: &&LogEntry| {
            entry.config.storage == LogStorage::Durable && members.placement_of(entry.id).is_none()
        };
        let is_first = members.first() == Some(node);
        catalog.iter().find(is_here).filter(|_| is_first).map(|entry| entry.name.clone())
    }

    async fn change_member(&self, change: ChangeMember) -> Result<ClusterDescription, ErrorReply> {
        let node = NodeId::new(change.node);
        // Removing an already removed node succeeds, because a client repeats the request if the response is lost.
        let is_removed = self.directory().members().removed().contains(&node);
        if is_removed && change.change == MemberChange::Remove {
            return Ok(self.describe());
        }
        if self.directory().members().get(node).is_none() {
            let text =
                format!("node {node} is not a member: `pyralog cluster status` lists the members");
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        let refused = |text: String| ErrorReply::new(ErrorCode::InvalidConfig, text);
        let _turn = self.placement_lock.take().await;
        let commands = match change.change {
            MemberChange::Drain => vec![Command::Drain { node, is_drained: true }],
            MemberChange::Undrain => vec![Command::Drain { node, is_drained: false }],
            MemberChange::Remove if matches!(self.health(node), Health::Alive { .. }) => {
                self.require_retired(node).await?;
                self.removal(node).map_err(|error| self.explain_removal(error))?
            }
            MemberChange::Remove if self.health(node) == Health::Unknown => {
                return Err(busy("it is not known yet whether the node is running"));
            }
            MemberChange::Remove => {
                let moving = self.move_of_only_replica(node).await?;
                if let Some(it) = moving.as_ref().filter(|it| it.to == [node.get()]) {
                    let log = &it.name;
                    let partition = it.partition;
                    let name = self.name(node);
                    return Err(refused(format!(
                        "the only replica of {log}/{partition} is moving to node {name}: start that node again, or first run `pyralog partition move {log} {partition} --to CURRENT-LEADER --no-wait`"
                    )));
                }
                let only = self.only_log_of(node).or_else(|| self.uncopied_internal_log(node));
                if let Some(log) = only.or(moving.map(|it| it.name)) {
                    let log = stripes::owner_name(&self.core.catalog.borrow(), log);
                    let text = format!(
                        "only node {node} has the records of log {log}: start it again, or delete the log"
                    );
                    return Err(refused(text));
                }
                self.removal(node).map_err(|error| self.explain_removal(error))?
            }
        };
        let parts: Vec<_> =
            commands.iter().map(|command| ChangePart::Members(command.encode())).collect();
        self.commit_admin_change(&parts).await?;
        Ok(self.describe())
    }
}

fn node_of(node: NodeId, member: &Member) -> ClusterNode {
    let info = &member.info;
    let shards = (0..).zip(&info.shards).map(|(shard, (host, port))| ShardAddress {
        shard,
        port: *port,
        host: host.clone(),
    });
    ClusterNode {
        node: node.get(),
        name: info.name.clone(),
        rack: info.rack.clone(),
        address: info.address.clone(),
        shards: shards.collect(),
        key: info.key,
        level: info.level,
    }
}
