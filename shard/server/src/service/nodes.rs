//! Decides which node of a cluster executes a request.

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_wire::message::MoveSelection;
use pyralog_wire::{ErrorCode, ErrorReply, Request};

use super::{RequestRoute, RequestTarget, busy, is_about_counters};
use crate::cluster::ServingNode;
use crate::shard::Shard;

const NO_QUORUM: &str = "the node is cut off from the quorum of its cluster";
const ON_STANDBY: &str = "the node is on standby (see `pyralog status`)";

impl Shard {
    /// Returns the routing decision if another node leads a partition, or if it currently has no leader.
    pub(super) fn route_to_leader(
        &self,
        log: LogId,
        partition: PartitionId,
    ) -> Option<RequestRoute> {
        let directory = self.directory.as_ref()?;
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
                let is_ready = self.serves(&owned);
                (!is_ready)
                    .then_some(RequestRoute::Deferred("the node is about to lead the partition"))
            }
        }
    }

    /// Routes a client request that needs a leader when this node cannot know the current leaders, because it is on
    /// standby or has no quorum. If there is no proxy node, the request is rejected immediately, so that the client has
    /// time to try another node.
    pub(super) fn route_when_isolated(&self, request: &Request) -> Option<RequestRoute> {
        let directory = self.directory.as_ref()?;
        let (is_standby, view) = (directory.is_standby(), directory.view());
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
    pub(super) fn node_for(&self, request: &Request, is_from_node: bool) -> Option<RequestRoute> {
        let directory = self.directory.as_ref()?;
        let is_agreed = match request {
            // The leader assumes that a forwarded join request comes from a member, and does not check its token. If a
            // non-member sends a join request without a valid token, this node must therefore reject the request
            // instead of forwarding it.
            Request::JoinCluster(join) => is_from_node || join.knows(directory.members().token()),
            Request::JoinObelisk(join) => join.knows(directory.members().token()),
            Request::ExportCatalog(_) => self.cluster()?.has_live_quorum(),
            Request::ListMoves(list) => list.selection != MoveSelection::Local,
            _ => is_change(request) || self.needs_current_catalog(request),
        };
        if is_agreed {
            return match self.cluster()?.leader() {
                Some(leader) if leader == directory.local_node => None,
                Some(leader) => Some(RequestRoute::OtherNode(leader)),
                None => Some(RequestRoute::Deferred("the cluster is electing a leader")),
            };
        }
        None
    }

    /// Returns whether a request concerns logs that a lagging node may not have in its catalog yet. Only the cluster
    /// leader is certain to have the current catalog.
    pub(super) fn needs_current_catalog(&self, request: &Request) -> bool {
        let catalog = self.catalog.borrow();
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
