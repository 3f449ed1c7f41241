//! Each core's copy of the Kafka and Redis client addresses of all nodes, and of their liveness.
//!
//! Core 0 requests the addresses of each peer once per incarnation of that peer. Raft does not replicate the addresses,
//! because they matter only while the process runs. A node can therefore publish them without a quorum.
//! Racks are stored in [`Members`](pyralog_replication::members::Members).

use std::collections::BTreeMap;

use pyralog_links::Health;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::time::Monotonic;
use pyralog_wire::message::NodeEndpoints;

/// The members of the cluster as this node sees them, including this node.
pub type Endpoints = BTreeMap<NodeId, MemberEndpoints>;

/// The client addresses and the health of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberEndpoints {
    /// The last addresses that the member published. They are kept while it is down.
    pub addresses: NodeEndpoints,
    /// The member's health, which [`Links::health`](pyralog_links::Links::health) reports only on core 0.
    pub health: Health,
    /// The time at which the member stopped responding, or `None` while it is alive.
    pub lost_at: Option<Monotonic>,
}

impl MemberEndpoints {
    /// Returns whether the member responds to this node.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        matches!(self.health, Health::Alive { .. })
    }
}

/// Returns whether a majority of the members does not respond to this node. All members count, not only voters,
/// because clients can move to any of them.
#[must_use]
pub fn is_isolated(endpoints: &Endpoints) -> bool {
    let is_lost = |it: &&MemberEndpoints| matches!(it.health, Health::Silent | Health::Gone);
    endpoints.values().filter(is_lost).count() * 2 > endpoints.len()
}
