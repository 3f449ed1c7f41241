//! Cluster messages, which are sent between nodes or by operators.
//!
//! The messages at the start of this module may be sent only by nodes, and only on the inter-node port. A node is
//! identified by its `node_id`. One run of its process is identified by `life`, a random number chosen at startup. A
//! Raft group is identified by its number, and group 0 is the global Raft group.

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{Epoch, LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::error::ErrorBody;
use crate::limits::{BATCH_BYTES_MAX, PARTITIONS_MAX};
use crate::message::ShardAddress;
use crate::raw::DurabilityAsNumber;

/// Delivers the Raft message in the payload to a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Consensus {
    /// The number of the Raft group.
    pub group: u32,
}

/// Delivers the messages in the payload to the Raft groups of partitions. The response only confirms their receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RaftBatch {
    /// The receiver's core that owns the partitions.
    pub core: u16,
}

/// The response to a [`Consensus`] or a [`RaftBatch`]. Its content is the payload, which may be empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConsensusAnswered {}

/// An epoch of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionEpoch {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The epoch.
    pub epoch: Epoch,
}

/// Makes replicas reject further records from the leaders of the given epochs and of all earlier epochs.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SealPartitions {
    /// The partitions, each with the epoch to seal. The limit is [`crate::limits::PARTITIONS_PER_REQUEST_MAX`].
    pub partitions: Vec<PartitionEpoch>,
}

/// The response to a [`SealPartitions`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionsSealed {
    /// The result for each partition, in request order. If the results do not all fit into the response, the list is
    /// truncated, but it has at least one result. Send another request for the remaining partitions.
    pub partitions: Vec<Result<SealedReplica, ErrorBody>>,
}

/// The start of an epoch in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct EpochBegan {
    /// The epoch.
    pub epoch: Epoch,
    /// The offset of the epoch's first record.
    pub start: Offset,
}

/// The state of a replica's log, which can no longer grow in the sealed epoch.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SealedReplica {
    /// The start of each epoch, in ascending order.
    pub epochs: Vec<EpochBegan>,
    /// The oldest readable offset.
    pub low: Offset,
    /// Offset after the last record.
    pub end: Offset,
    /// Whether the replica still has every record that it ever acknowledged to a leader.
    pub has_all: bool,
}

/// Makes a replica follow the sender, which is the leader of an epoch.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FollowLeader {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The sender's epoch, which is the last entry of `epochs`.
    pub epoch: Epoch,
    /// The start of each epoch in the leader's log, in ascending order.
    pub epochs: Vec<EpochBegan>,
    /// The oldest offset in the leader's log.
    pub low: Offset,
    /// Offset after the leader's last record.
    pub end: Offset,
    /// The offset after the last record in the object store, as known to the leader.
    pub stored: Offset,
}

/// The progress of a replica's log. It is the response to a [`FollowLeader`] and to a [`Replicate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaPosition {
    /// Offset after the last record.
    pub end: Offset,
    /// The offset after the last record that has reached the requested durability. For [`FollowLeader`], the log's
    /// durability applies.
    pub reached: Offset,
}

/// Appends the leader's batches, which are in the payload, unchanged to a follower's log. The response is sent when the
/// batches reach the durability `level`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Replicate {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The epoch that the sender leads.
    pub epoch: Epoch,
    /// The commit point. Every record below this offset is committed.
    pub committed: Offset,
    /// The durability that the response must guarantee.
    #[rkyv(with = DurabilityAsNumber)]
    pub level: Durability,
}

/// Makes a follower send records from its own log to the next replica of a chain, in a [`Replicate`]. The response is
/// that replica's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ForwardRecords {
    /// The message to send.
    pub replicate: Replicate,
    /// The node of the next replica.
    pub to: u64,
    /// The offset of the first record.
    pub from: Offset,
    /// The offset after the last record.
    pub until: Offset,
}

/// Sends a follower the commit point, and the offset below which records are to be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CommitRecords {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The epoch that the sender leads.
    pub epoch: Epoch,
    /// The commit point. Every record below this offset is committed.
    pub committed: Offset,
    /// The oldest offset in the leader's log.
    pub low: Offset,
}

/// The response to a [`CommitRecords`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RecordsCommitted {}

/// Reads committed data from a replica, regardless of which node is the leader. The response carries the data as its
/// payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReadReplica {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The kind of data to read.
    pub part: ReplicaPart,
    /// The first offset of the range.
    pub from: Offset,
    /// The offset after the end of the range.
    pub until: Offset,
    /// The maximum total size of the batches in bytes. The first batch is returned even if it is larger.
    pub bytes_max: u32,
}

/// The kind of data to read from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ReplicaPart {
    /// Batches, as they are stored.
    Batches,
    /// One checksum over all batches.
    Digest,
    /// One checksum over all batches, and a checksum of each record.
    Checksums,
    /// The producer sessions that have appended nothing at or after the start of the requested range.
    Sessions,
    /// The offset below which the replica is compacted. The payload has its newest epoch, and whether its catalog enables
    /// compaction. Needs feature level 10.
    Compacted,
    /// The offset below which the replica has applied all erasures. The payload has the offset after the newest erasure that it
    /// knows, and the reason why its last attempt failed, if it did. Needs feature level 10.
    Erased,
}

/// The response to a [`ReadReplica`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaRead {
    /// The offset after the range that the payload covers. It is at most the request's `until`.
    pub next: Offset,
}

/// Requests the end offset of a replica. A replica rejects the request unless it is in `epoch`, has not sealed that
/// epoch, and has every record that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeReplica {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The newest epoch that the sender knows.
    pub epoch: Epoch,
}

/// The response to a [`ProbeReplica`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaProbed {
    /// The offset after the last record, which may be uncommitted.
    pub end: Offset,
}

/// The information that a node advertises about itself.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterNode {
    /// The node id.
    pub node: u64,
    /// The node's human-readable name.
    pub name: String,
    /// The node's failure domain, such as the nodes that share a power supply or a switch. Empty if unknown.
    pub rack: String,
    /// The host and port on which the node listens for other nodes.
    pub address: String,
    /// The addresses on which the node's cores listen for clients, in shard order.
    pub shards: Vec<ShardAddress>,
    /// The Ed25519 key with which the node authenticates to other nodes.
    pub key: [u8; 32],
    /// The highest cluster feature level that the node's release supports.
    pub level: u32,
}

impl ClusterNode {
    /// Returns the address of each core as `HOST:PORT`. A core without a host of its own has that of its node.
    pub fn core_addresses(&self) -> impl Iterator<Item = String> {
        let node_host = self.address.rsplit_once(':').map_or("", |it| it.0);
        self.shards.iter().map(move |core| match core.host.as_str() {
            "" => format!("{node_host}:{}", core.port),
            host if host.contains(':') && !host.starts_with('[') => {
                format!("[{host}]:{}", core.port)
            }
            host => format!("{host}:{}", core.port),
        })
    }
}

/// The capabilities of a node. They can differ between releases and configurations, so the cluster uses the lowest
/// values among its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeAbilities {
    /// The size of the largest batch that the node accepts, in bytes.
    pub batch_bytes_max: u32,
    /// The largest number of partitions per log that the node accepts.
    pub partitions_max: u32,
    /// Whether the node has an object store, and can therefore lead tiered logs.
    pub has_store: bool,
}

impl Default for NodeAbilities {
    /// Returns the capabilities of this release without an object store.
    fn default() -> Self {
        let batch_bytes_max = u32::try_from(BATCH_BYTES_MAX).unwrap_or(u32::MAX);
        Self { batch_bytes_max, partitions_max: PARTITIONS_MAX, has_store: false }
    }
}

/// Adds a node to the cluster. An existing member resends this request on the inter-node port after each start, because
/// the member's addresses may have changed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JoinCluster {
    /// The proof that the node has the join token, which `pyralog cluster init` prints. See
    /// [`JoinCluster::with_token`]. An existing member sends zeros.
    pub proof: [u8; 32],
    /// The joining node.
    pub node: ClusterNode,
    /// The capabilities of the node.
    pub abilities: NodeAbilities,
}

/// The response to a [`JoinCluster`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterJoined {
    /// The id of the cluster.
    pub cluster: u64,
    /// The node's slot, a small number that identifies it within the cluster.
    pub slot: u16,
    /// All members, including the new one.
    pub members: Vec<ClusterNode>,
    /// A time in milliseconds since the Unix epoch. No other member has issued an id with this or a later timestamp.
    pub ids_after_unix_ms: u64,
    /// The proof that the responding member has the token. See [`ClusterJoined::with_token`].
    pub proof: [u8; 32],
}

/// Requests a [`ClusterDescription`]. Its body is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeCluster {}

/// The members and Raft groups of a cluster, as the responding node sees them.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterDescription {
    /// The id of the cluster.
    pub cluster: u64,
    /// The id of the responding node.
    pub node: u64,
    /// The members, ordered by slot.
    pub members: Vec<ClusterMember>,
    /// The Raft groups, ordered by number.
    pub groups: Vec<ClusterGroup>,
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterMember {
    /// The member's slot, a small number that identifies it within the cluster.
    pub slot: u16,
    /// The information that the member advertised about itself.
    pub node: ClusterNode,
    /// The membership state.
    pub state: MemberState,
    /// The member's health, as the responding node sees it.
    pub health: MemberHealth,
    /// Whether the member is a voter in the global Raft group.
    pub is_voter: bool,
}

/// The membership state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberState {
    /// The node has joined, but is not assigned partitions yet.
    Joining,
    /// The node participates normally.
    Active,
    /// The node's partitions are being moved to other nodes.
    Draining,
}

/// The health of a node, as another node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberHealth {
    /// The node's health is not known yet.
    Unknown,
    /// The node is responding.
    Alive,
    /// The node does not respond.
    Silent,
    /// The node's process has exited.
    Gone,
}

/// The global Raft group, or a copyset.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterGroup {
    /// The number of the Raft group.
    pub group: u32,
    /// The leader of the global Raft group, if one is known.
    pub leader: Option<u64>,
    /// The ids of the group's nodes, in ascending order.
    pub nodes: Vec<u64>,
    /// The number of partitions in the copyset.
    pub partitions: u32,
}

/// Requests the [`LogReplicas`] of a log.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListReplicas {
    /// Name of the log.
    pub name: String,
}

/// The locations of a log's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogReplicas {
    /// The log id.
    pub log: LogId,
    /// The log's partitions, ordered by number.
    pub partitions: Vec<PartitionReplicas>,
}

/// The locations of a partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionReplicas {
    /// The partition's number within the log.
    pub partition: PartitionId,
    /// The partition's copyset.
    pub group: u32,
    /// The current epoch.
    pub epoch: Epoch,
    /// The partition's leader, if it has one.
    pub leader: Option<u64>,
    /// The number of replicas that must have a record before it is acknowledged.
    pub quorum: u32,
    /// The replicas, ordered by node id.
    pub replicas: Vec<ReplicaStatus>,
}

/// The progress of a replica, as known to the leader. The offsets are zero if the leader does not know them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The node that hosts the replica.
    pub node: u64,
    /// The offset after the last record.
    pub end: Offset,
    /// The offset after the replica's last record that has reached the log's durability.
    pub reached: Offset,
}

/// Requests the [`PartitionDescription`] of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribePartition {
    /// Name of the log.
    pub name: String,
    /// The partition within the log.
    pub partition: PartitionId,
}

/// The state of a partition, and of each replica as reported by its node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionDescription {
    /// The log id.
    pub log: LogId,
    /// The partition's copyset, or 0 if the log is not replicated.
    pub group: u32,
    /// The current epoch.
    pub epoch: Epoch,
    /// The partition's leader, if it has one.
    pub leader: Option<u64>,
    /// The number of replicas that must have a record before it is acknowledged.
    pub quorum: u32,
    /// The ids of the nodes that should have a replica, in ascending order.
    pub nodes: Vec<u64>,
    /// The replicas on the nodes that responded, ordered by node id.
    pub replicas: Vec<ReplicaDescription>,
}

/// The state of one node's replica of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaDescription {
    /// The id of the node.
    pub node: u64,
    /// The start of each epoch that has records, in ascending order.
    pub epochs: Vec<EpochBegan>,
    /// The oldest readable offset.
    pub low: Offset,
    /// The commit point known to the node. Every record below this offset is committed.
    pub committed: Offset,
    /// The offset below which every record is on the node's stable storage.
    pub synced: Offset,
    /// Offset after the last record.
    pub end: Offset,
    /// The number of ranges of corrupt records.
    pub damaged_ranges: u32,
    /// The reason why the replica does not accept records, or empty if it does.
    pub problem: String,
}

/// Changes the number of replicas of a log's partitions. The response is the new [`LogReplicas`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SetReplicas {
    /// Name of the log.
    pub name: String,
    /// The number of replicas per partition, at least 1.
    pub replicas: u32,
    /// The number of replicas that must have a record before it is acknowledged. 0 means a majority.
    pub quorum: u32,
}

/// Transfers the leadership of a partition to another replica. The response is the log's new [`LogReplicas`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MoveLeader {
    /// Name of the log.
    pub name: String,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The new leader, or `None` to let the cluster choose.
    pub to: Option<u64>,
}

/// Changes the membership state of a node. The response is the new [`ClusterDescription`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChangeMember {
    /// The id of the node.
    pub node: u64,
    /// The change to apply.
    pub change: MemberChange,
}

/// Creates a new join token and invalidates the old one. The members store the token, and the response does not contain
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RenewToken {}

/// The response to a [`RenewToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TokenRenewed {}

/// A change that an operator can apply to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberChange {
    /// Moves the member's partitions to other nodes.
    Drain,
    /// Allows partitions to be assigned to the member again.
    Undrain,
    /// Removes the member permanently.
    Remove,
}
