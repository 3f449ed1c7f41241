//! Messages for gossip between nodes, and for the overview of a cluster that includes its results.

use rkyv::{Archive, Deserialize, Serialize};

use super::Gauge;

/// Delivers a packet of gossip to another node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Gossip {
    /// The encoded packet.
    pub packet: Vec<u8>,
}

/// The response to a [`Gossip`]. Its body is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GossipReceived {}

/// Requests a [`RingDescription`]. Its body is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeRing {}

/// An overview of a cluster from the responding node's own state, which needs no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RingDescription {
    /// The members, ordered by slot.
    pub members: Vec<RingMember>,
    /// The number of logs, without the internal ones.
    pub logs: u64,
    /// The number of partitions of those logs.
    pub partitions: u64,
    /// The number of those logs that use chain replication.
    pub chain_logs: u64,
    /// Whether the internal log that stores leases exists. Without it, no lease has ever been granted.
    pub has_lease_log: bool,
}

/// The placement, the liveness and the load of a member.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RingMember {
    /// The node id of the member.
    pub node: u64,
    /// The number of replicas that are placed on the member, including those of internal logs.
    pub replicas: u64,
    /// For an obelisk node, the end of its lease on its id slots in milliseconds since 1970, or 0 before the first grant.
    pub id_lease_unix_ms: Option<u64>,
    /// The member's liveness according to gossip.
    pub gossip: GossipState,
    /// The member's last gossiped load. It is empty if the member is down or has not reported yet.
    pub load: Vec<Gauge>,
}

/// The liveness of a member according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum GossipState {
    /// Gossip is off. This release never reports it, but the variant keeps the numbers of the others.
    Off,
    /// The member responds to probes.
    Alive,
    /// The member has missed a probe.
    Suspect,
    /// The member has missed probes for several seconds, or gossip has not reached it yet.
    Down,
}
