//! What a core of a cluster's node says of its replicas.

/// Partitions that several nodes keep, by what this core does for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterSnapshot {
    /// It leads them.
    pub led: u64,
    /// It follows the leader on another node.
    pub followed: u64,
    /// None leads them at the moment.
    pub without_leader: u64,
    /// Records that the replicas elsewhere lack of what it leads, each counted for itself.
    pub missing_records: u64,
    /// Members that this node reaches, itself included.
    pub nodes_reached: u64,
    /// Members that it does not reach.
    pub nodes_missing: u64,
}
