//! Messages with which nodes learn each other's condition and work around broken links.

use rkyv::{Archive, Deserialize, Serialize};

/// Requests the [`ClusterHealth`]. Its body is empty. Nodes send it to each other as their heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeHealth {}

/// The condition of the members, as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterHealth {
    /// The random number that the node's process drew at its start.
    pub life: u64,
    /// Milliseconds that its last probe of the disk took, or that the current one has taken if that is longer.
    pub disk_latency_ms: u32,
    /// A catalog with this version or a later one has the accounts that the node has.
    pub accounts_version: u64,
    /// The members, the node itself included.
    pub members: Vec<MemberCondition>,
}

/// The condition of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberCondition {
    /// The member.
    pub node: u64,
    /// Whether the responding node's heartbeats to it fail.
    pub is_unreachable: bool,
    /// The member through which the responding node reaches it, if the direct link is broken.
    pub relay: Option<u64>,
    /// Why it is not fit to lead, such as `disk stalled`; empty if it is.
    pub problem: String,
    /// Whether it has handed over what it leads because of that problem.
    pub is_standby: bool,
    /// The highest value of its disk clock that the responding node has seen. The clock advances with synced writes.
    pub disk_clock: u64,
    /// The version of its program, such as `0.3.0`. It is empty if the member does not respond, or runs 0.2.
    pub version: String,
}

impl ClusterHealth {
    /// Returns the condition of a member.
    #[must_use]
    pub fn member(&self, node: u64) -> Option<&MemberCondition> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// Has a node pass on all further requests of this connection. It is the first request, and others follow only after its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relay {
    /// The member that gets them. With `None` they are authorized requests of clients, which the node routes like its own.
    pub to: Option<u64>,
}

/// The response to a [`Relay`]: the target has responded to the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relaying {
    /// The number of cores of the target.
    pub shards: u16,
}
