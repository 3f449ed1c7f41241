//! Messages with which nodes exchange their health and route around broken links.

use rkyv::{Archive, Deserialize, Serialize};

/// Requests the [`ClusterHealth`]. Its body is empty. Nodes send it to each other as their heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeHealth {}

/// The health of the cluster's members, as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterHealth {
    /// The random id that the node's process chose at startup.
    pub life: u64,
    /// The duration in milliseconds of the node's last disk probe, or of the current probe if that has taken longer.
    pub disk_latency_ms: u32,
    /// The catalog version since which the node's accounts have been unchanged. All catalogs from this version on have
    /// the same accounts.
    pub accounts_version: u64,
    /// The members, including the responding node.
    pub members: Vec<MemberCondition>,
}

/// The health of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberCondition {
    /// The node id of the member.
    pub node: u64,
    /// Whether the responding node's heartbeats to the member are failing.
    pub is_unreachable: bool,
    /// The node through which the responding node reaches the member, if the direct link is broken.
    pub relay: Option<u64>,
    /// The reason why the member is unfit to lead, such as `disk stalled`. It is empty if the member is fit.
    pub problem: String,
    /// Whether the member has transferred the leadership of its partitions because of `problem`.
    pub is_standby: bool,
    /// The highest value of the member's disk clock that the responding node has seen. A disk clock is a counter that
    /// advances with synced writes.
    pub disk_clock: u64,
    /// The version of the member's program, such as `0.3.0`. It is empty if the member does not respond, or if it runs
    /// version 0.2.
    pub version: String,
}

impl ClusterHealth {
    /// Returns the health of a member.
    #[must_use]
    pub fn member(&self, node: u64) -> Option<&MemberCondition> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// Makes a node forward all further requests on this connection. This must be the first request, and other requests may
/// be sent only after its response has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relay {
    /// The member to forward the requests to. `None` means that the requests come from clients and are already
    /// authorized. The node then routes them like the requests of its own clients.
    pub to: Option<u64>,
}

/// The response to a [`Relay`]. It confirms that the target has responded to the relaying node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relaying {
    /// The number of cores of the target.
    pub shards: u16,
}
