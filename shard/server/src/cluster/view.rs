//! The health of the cluster as shard 0 has assessed it. Every core has a copy, and routes requests by it.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_replication::ids::{GroupId, NodeId, PartitionKey};
use pyralog_replication::members::Members;

/// The condition of the members, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HealthView {
    /// Other members have confirmed that the data directory is [not an old copy](super::rollback). Until then the node does not vote.
    pub(crate) is_confirmed: bool,
    /// Members whose heartbeats fail.
    pub(super) unreachable: BTreeSet<NodeId>,
    /// Members that respond and report no problem.
    pub(super) healthy: BTreeSet<NodeId>,
    /// Members that have a problem and have handed over what they lead. This node may be one of them.
    pub(super) standby: BTreeSet<NodeId>,
    /// For members without a direct link, the member that relays.
    pub(super) relays: BTreeMap<NodeId, NodeId>,
    /// Groups most of whose voters are unreachable: they may have agreed on changes without this node.
    pub(super) cut_off: BTreeSet<GroupId>,
    /// Groups that this node must not lead, because it is on standby and most of their voters are healthy.
    pub(super) muted: BTreeSet<GroupId>,
    /// The member that routes the requests of this node's clients while it is on standby.
    pub(crate) proxy: Option<NodeId>,
}

impl HealthView {
    /// Whether this node reaches most voters of group 0.
    pub(crate) fn has_quorum(&self) -> bool {
        !self.cut_off.contains(&GroupId::GLOBAL)
    }

    /// Whether a node leaves a partition to others: it is on standby, and healthy replicas are enough for a write quorum. Otherwise
    /// a slow or read-only leader is better than none.
    pub(super) fn has_handed_over(
        &self,
        members: &Members,
        key: PartitionKey,
        node: NodeId,
    ) -> bool {
        if !self.standby.contains(&node) {
            return false;
        }
        let (Some(place), Some(partition)) = (members.place(key.log), members.partition(key))
        else {
            return false;
        };
        let healthy = partition.order.iter().filter(|node| self.healthy.contains(node)).count();
        // The next epoch also needs a replica of every write quorum.
        let writes = place.writes as usize;
        healthy >= writes && healthy + writes > partition.order.len()
    }
}
