//! Decides which node and which core execute a request.

use std::rc::Rc;

use pyralog_cluster::{Directory, ServingNode};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::ids::NodeId;
use pyralog_seq::pharaoh::Role;
use pyralog_wire::message::{MoveSelection, ReadLevel};
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Request};

use super::{PendingRequest, RequestTarget, busy, is_about_counters};
use crate::catalog::replies::{unknown_id, unknown_partition};
use crate::groups::placement::{home_for, placement};
use crate::ownership::{self, CATALOG_SHARD};
use crate::partitions::{OwnedPartition, Partitions};
use crate::shard::CoreContext;
use crate::stripes;

const NO_QUORUM: &str = "the node is cut off from the quorum of its cluster";
const ON_STANDBY: &str = "the node is on standby (see `pyralog status`)";

/// The routing decision for a request.
pub(super) enum RequestRoute {
    /// This core owns the request's partition and executes the request.
    Partition(Rc<OwnedPartition>),
    /// This core executes the request.
    Local,
    /// Another core of this node executes the request.
    OtherCore(usize),
    /// Another node executes the request.
    OtherNode(NodeId),
    /// The given proxy node routes the request, because this node is on standby and its view of the cluster may be
    /// stale.
    Proxy(NodeId),
    /// The request cannot be routed yet, for the given reason.
    Deferred(&'static str),
    /// The request is rejected with this error.
    Rejected(ErrorReply),
}

/// The state that a routing decision reads.
pub(super) struct Router<'a> {
    core: &'a CoreContext,
    partitions: &'a Partitions,
}

impl<'a> Router<'a> {
    pub(super) fn new(partitions: &'a Partitions) -> Self {
        Self { core: &partitions.core, partitions }
    }

    /// Decides where a request is executed. If this core does not know the log, the request goes to shard 0, because
    /// the log may have just been created.
    pub(super) fn locate(&self, pending: &PendingRequest, request: &Request) -> RequestRoute {
        let kind = request.kind();
        let subject = RequestTarget::of(request);
        let is_member = self.core.cluster.is_some();
        // The counters of a cluster belong to its leader, whatever the roles, so every member accepts requests for them.
        let is_for_leader = is_member && is_about_counters(request);
        let permitted = if is_for_leader { Ok(()) } else { permit(kind, self.core.config.role) };
        let permitted =
            permitted.and_then(|()| permit_in_cluster(kind, is_member, pending.is_from_node()));
        let permitted = permitted.and_then(|()| match kind {
            Kind::MovePartition | Kind::ListMoves => self.core.member().directory.require_members(),
            Kind::TruncateLog if pending.visitor().is_some() => {
                stripes::rules::protect(self.core, &subject)
            }
            Kind::CreateReplicatedSpace if !is_member => {
let text = "a standalone server has no replicas: create a cluster with `pyralog cluster init`";
Err(ErrorReply::new(ErrorCode::InvalidConfig, text))
}
            _ if matches!(request.level(), ReadLevel::Quorum | ReadLevel::Bounded { .. }) => {
                self.core.directory().map_or(Ok(()), Directory::require_members)
            }
            _ => Ok(()),
        });
        if let Err(error) = permitted {
            return RequestRoute::Rejected(error);
        }
        if subject == RequestTarget::Coordinator {
            let home = placement(self.core).map(|it| home_for(it, request));
            return home.map_or(RequestRoute::Local, |it| self.leader(it.log, it.partition));
        }
        let RequestTarget::Partition(log, partition) = subject else {
            if !pending.is_from_node()
                && let Some(location) = self.route_when_isolated(request)
            {
                return location;
            }
            let is_for_leader = is_member && self.needs_current_catalog(request);
            let owner = subject.owner(self.core.shards);
            return match owner.or(is_for_leader.then_some(CATALOG_SHARD)) {
                Some(owner) if owner != self.core.index => RequestRoute::OtherCore(owner),
                _ => self.node_for(request, pending.is_from_node()).unwrap_or(RequestRoute::Local),
            };
        };
        let is_for_this_replica = self.core.directory().is_some_and(|directory| {
            (request.level().is_for_replicas()
                || matches!(request, Request::FetchEncrypted(_))
                    && directory.is_cut_off_from(log, partition))
                && directory.keeps(log, partition)
        });
        if kind.is_for_nodes() || is_for_this_replica {
            self.owner(log, partition)
        } else {
            self.leader(log, partition)
        }
    }

    /// Returns the location of a partition's leader, which accepts appends and serves reads of the latest records.
    pub(super) fn leader(&self, log: LogId, partition: PartitionId) -> RequestRoute {
        self.route_to_leader(log, partition).unwrap_or_else(|| self.owner(log, partition))
    }

    /// Returns the core of this node that owns a partition.
    fn owner(&self, log: LogId, partition: PartitionId) -> RequestRoute {
        if let Some(owned) = self.partitions.get(log, partition) {
            return RequestRoute::Partition(owned);
        }
        let catalog = self.core.catalog.borrow();
        let Some(entry) = catalog.get(log) else {
            if self.core.cluster.is_some() && !catalog.has_allocated_id(log) {
                return RequestRoute::Deferred("the node does not know this log yet");
            }
            return RequestRoute::Rejected(unknown_id(log));
        };
        if partition.get() >= entry.config.partitions {
            return RequestRoute::Rejected(unknown_partition(entry, partition));
        }
        match ownership::owner(log, partition, self.core.shards) {
            owner if owner == self.core.index => {
                RequestRoute::Rejected(busy("the partition is being opened"))
            }
            owner => RequestRoute::OtherCore(owner),
        }
    }

    /// Returns the routing decision if another node leads a partition, or if it currently has no leader.
    fn route_to_leader(&self, log: LogId, partition: PartitionId) -> Option<RequestRoute> {
        let directory = self.core.directory()?;
        match directory.serving_node(log, partition) {
            ServingNode::Remote(node) if directory.is_unreachable(node) => {
                Some(RequestRoute::Deferred("the node that leads the partition does not respond"))
            }
            ServingNode::Remote(node) => Some(RequestRoute::OtherNode(node)),
            ServingNode::NoLeader => {
                Some(RequestRoute::Deferred("the partition is changing its leader"))
            }
            ServingNode::Unknown => Some(directory.view().proxy.map_or_else(
                || {
                    let reason = if directory.is_standby() { ON_STANDBY } else { NO_QUORUM };
                    let text = format!("{reason}: try another node");
                    RequestRoute::Rejected(ErrorReply::new(ErrorCode::NotOwner, text))
                },
                RequestRoute::Proxy,
            )),
            ServingNode::Local => {
                let owned = self.partitions.get(log, partition)?;
                let is_ready = self.partitions.serves(&owned);
                (!is_ready)
                    .then_some(RequestRoute::Deferred("the node is about to lead the partition"))
            }
        }
    }

    /// Routes a client request that needs a leader when this node cannot know the current leaders, because it is on
    /// standby or has no quorum. If there is no proxy node, the request is rejected immediately, so that the client has
    /// time to try another node.
    fn route_when_isolated(&self, request: &Request) -> Option<RequestRoute> {
        let directory = self.core.directory()?;
        let is_standby = directory.is_standby();
        let view = directory.view();
        if !is_standby && view.has_quorum() {
            return None;
        }
        let needs_leader = is_change(request)
            || is_about_counters(request)
            || self.needs_current_catalog(request)
            || matches!(request, Request::MoveLeader(_) | Request::ListMoves(_));
        // Without a proxy, these requests return this node's local view.
        let is_report = matches!(
            request,
            Request::DescribeLog(_)
                | Request::ExportCatalog(_)
                | Request::MeasureLogs(_)
                | Request::ListReplicas(_)
                | Request::DescribePartition(_)
        );
        match view.proxy {
            Some(proxy) if needs_leader || is_report => Some(RequestRoute::Proxy(proxy)),
            None if needs_leader => {
                Some(RequestRoute::Rejected(busy(if is_standby { ON_STANDBY } else { NO_QUORUM })))
            }
            _ => None,
        }
    }

    /// Returns the routing decision if another node must execute a cluster-wide change. Must be called on shard 0.
    fn node_for(&self, request: &Request, is_from_node: bool) -> Option<RequestRoute> {
        let directory = self.core.directory()?;
        let is_agreed = match request {
            // The leader assumes that a forwarded join request comes from a member, and does not check its token. If a
            // non-member sends a join request without a valid token, this node must therefore reject the request
            // instead of forwarding it.
            Request::JoinCluster(join) => is_from_node || join.knows(directory.members().token()),
            Request::JoinObelisk(join) => join.knows(directory.members().token()),
            Request::ExportCatalog(_) => self.core.controller()?.has_live_quorum(),
            Request::ListMoves(list) => list.selection != MoveSelection::Local,
            _ => is_change(request) || self.needs_current_catalog(request),
        };
        if is_agreed {
            return match self.core.controller()?.leader() {
                Some(leader) if leader == directory.local_node => None,
                Some(leader) => Some(RequestRoute::OtherNode(leader)),
                None => Some(RequestRoute::Deferred("the cluster is electing a leader")),
            };
        }
        None
    }

    /// Returns whether a request concerns logs that a lagging node may not have in its catalog yet. Only the cluster
    /// leader is certain to have the current catalog.
    fn needs_current_catalog(&self, request: &Request) -> bool {
        let catalog = self.core.catalog.borrow();
        let is_unknown = |name: &String| catalog.by_name(name).is_none();
        match request {
            Request::Metadata(metadata) => metadata.names.iter().any(is_unknown),
            Request::DescribeLog(describe) => is_unknown(&describe.name),
            Request::DescribeKey(describe) => is_unknown(&describe.name),
            Request::DescribeProperties(describe) => is_unknown(&describe.name),
            Request::ListReplicas(list) => is_unknown(&list.name),
            Request::DescribePartition(describe) => is_unknown(&describe.name),
            Request::ListLogs(_) | Request::ListSpaces(_) => true,
            _ => false,
        }
    }
}

/// Returns whether a request must be committed by the global Raft group.
fn is_change(request: &Request) -> bool {
    match request {
        Request::SetReplicas(_)
        | Request::MovePartition(_)
        | Request::ChangeMember(_)
        | Request::RenewToken(_) => true,
        Request::ExportCatalog(_) => false,
        _ => matches!(RequestTarget::of(request), RequestTarget::Catalog),
    }
}

/// Checks that a node with this role serves requests of this kind.
fn permit(kind: Kind, role: Role) -> Result<(), ErrorReply> {
    let text = match kind {
        Kind::CreateLog
        | Kind::CreateLogWith
        | Kind::CreateEncryptedLog
        | Kind::CreateSpace
        | Kind::CreateReplicatedSpace
        | Kind::AlterLog
        | Kind::ConfigureLog
        | Kind::AddPartitions
        | Kind::DeleteLog
            if !role.stores_records() =>
        {
            format!(
                "a node with the role {role} stores no records: send the request to a pyramid node"
            )
        }
        Kind::DealIds | Kind::CreateCounter | Kind::TakeNumbers | Kind::RaiseCounter
            if !role.serves_ids() =>
        {
            format!(
                "a node with the role {role} serves no ids or counters: send the request to an \
                 obelisk node"
            )
        }
        _ => return Ok(()),
    };
    Err(ErrorReply::new(ErrorCode::WrongRole, text))
}

/// Checks that cluster requests go only to cluster members, and that inter-node requests come only from nodes.
fn permit_in_cluster(kind: Kind, is_member: bool, is_from_node: bool) -> Result<(), ErrorReply> {
    if kind.is_about_cluster() && !is_member && kind != Kind::DescribePartition {
        return Err(ErrorCode::NotClustered.into());
    }
    if kind.is_for_nodes() && !is_from_node {
        return Err(ErrorCode::NodesOnly.into());
    }
    Ok(())
}
