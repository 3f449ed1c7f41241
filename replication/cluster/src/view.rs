//! The health of the cluster as assessed by shard 0. Every core has a copy, and uses it to route requests.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_replication::failover::Health;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::Members;

/// The health of the members, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthView {
    /// Whether other members have confirmed that the data directory is not an old copy. The node
    /// does not vote until they have.
    pub(crate) is_confirmed: bool,
    /// The state of each member's process, this one included.
    pub(crate) health: BTreeMap<NodeId, Health>,
    /// Members whose heartbeats fail.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// The pairs of members in which the first reports that it cannot reach the second.
    pub(crate) broken_links: BTreeSet<(NodeId, NodeId)>,
    /// Members that respond and report no problem.
    pub(crate) healthy: BTreeSet<NodeId>,
    /// Members that have a problem and have handed over their leadership. This node may be one of them.
    pub(crate) standby: BTreeSet<NodeId>,
    /// The relay for each member to which there is no direct link.
    pub(crate) relays: BTreeMap<NodeId, NodeId>,
    /// Whether this node cannot reach a majority of the global Raft group's voters. The group may have committed changes
    /// without this node.
    pub(crate) lacks_quorum: bool,
    /// Whether this node must not lead the global Raft group, because it is on standby and a majority of the voters is
    /// healthy.
    pub(crate) must_not_lead: bool,
    /// The member that routes the requests of this node's clients while this node is on standby.
    pub proxy: Option<NodeId>,
}

impl HealthView {
    /// Returns whether this node can reach a majority of the global Raft group's voters.
    #[must_use]
    pub const fn has_quorum(&self) -> bool {
        !self.lacks_quorum
    }

    /// Returns whether a node has handed over the leadership of a partition. That is the case if the node is on standby
    /// and the healthy replicas suffice for a write quorum. If they do not, the node keeps leading, because a slow or
    /// read-only leader is better than none.
    pub(crate) fn has_handed_over(
        &self,
        members: &Members,
        key: PartitionKey,
        node: NodeId,
    ) -> bool {
        if !self.standby.contains(&node) {
            return false;
        }
        let (Some(place), Some(partition)) =
            (members.placement_of(key.log), members.partition(key))
        else {
            return false;
        };
        let healthy = partition.order.iter().filter(|node| self.healthy.contains(node)).count();
        // To start the next epoch, every possible write quorum must also contain at least one healthy replica.
        let writes = place.writes as usize;
        healthy >= writes && healthy + writes > partition.order.len()
    }
}
