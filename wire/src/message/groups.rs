//! Messages for the members of a consumer group whose partitions the server assigns.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::message::data::FetchFrom;

/// Commits a member's offsets and keeps the member in its consumer group. The first heartbeat joins the group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupHeartbeat {
    /// The name of the consumer group.
    pub group: String,
    /// Name of the log that the member reads.
    pub name: String,
    /// The id of the log. It prevents committing offsets for a different log with the same name.
    pub log: LogId,
    /// A random number that identifies the member. If a member joins with 0, the server assigns a number.
    pub member: u64,
    /// The epoch from the last response, or 0 to join.
    pub epoch: u32,
    /// The member's next action.
    pub intent: MemberIntent,
    /// The start position of a new consumer group: earliest or latest. It applies only if the member is joining and
    /// the group has no committed offset in the log.
    ///
    /// After joining, a member sends latest unless it has moved a position back. The server then ignores `positions` if
    /// one of them is below the member's last commit, because such a heartbeat was delayed in the network.
    pub from: FetchFrom,
    /// The human-readable name of the client program.
    pub client: String,
    /// Every partition from the last response, with the offset up to which it has been processed.
    pub positions: Vec<GroupPosition>,
}

/// The action that a member takes after a [`GroupHeartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberIntent {
    /// The member processes nothing until the response arrives, and then reads the partitions that the response lists.
    /// The server may therefore reassign the member's current partitions to other members.
    Read,
    /// The member is still processing records, and keeps its partitions.
    Hold,
    /// The member leaves the consumer group.
    Leave,
}

/// The offset at which a consumer group resumes reading a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupPosition {
    /// The partition id.
    pub partition: PartitionId,
    /// The offset of the next record to read.
    pub next: Offset,
}

/// The response to a [`GroupHeartbeat`]. It confirms that the heartbeat's offsets are committed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupAssignment {
    /// The number that identifies the member.
    pub member: u64,
    /// The epoch for the member's next heartbeat.
    pub epoch: u32,
    /// Milliseconds until the next heartbeat is due.
    pub interval_ms: u32,
    /// The member's assigned partitions and start offsets, ordered by partition. It is empty unless the member's intent
    /// was to [read](MemberIntent::Read).
    pub positions: Vec<GroupPosition>,
}

/// Requests the number of active members of a group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CountMembers {
    /// The name of the group.
    pub group: String,
}

/// The response to [`CountMembers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberCount {
    /// The number of native, HTTP and Kafka members that the coordinator has not removed.
    pub members: u32,
}
