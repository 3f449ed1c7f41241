//! The replication metrics of one core of a cluster node.

/// A core's replicated partitions, counted by role, and the reachability of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterSnapshot {
    /// The partitions that this core leads.
    pub led: u64,
    /// The partitions whose leader is on another node.
    pub followed: u64,
    /// The partitions that currently have no leader.
    pub without_leader: u64,
    /// The number of records that followers are missing, summed over all followers of the partitions that this core
    /// leads.
    pub missing_records: u64,
    /// The partitions that this core leads and whose replicas are changing.
    pub moving: u64,
    /// The Raft groups of this core's partitions in which this node is a voter or a learner.
    pub raft_groups: u64,
    /// The Raft groups that this core leads.
    pub raft_groups_led: u64,
    /// The Raft groups that have something to decide.
    pub raft_groups_active: u64,
    /// The members that this node can reach, including itself.
    pub nodes_reached: u64,
    /// The members that this node cannot reach.
    pub nodes_missing: u64,
}
