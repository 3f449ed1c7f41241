//! Messages of members of a consumer group in which the server assigns partitions.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::message::data::FetchFrom;

/// Commits the positions of a member and keeps it in its group. The first one joins.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupHeartbeat {
    /// Name of the group.
    pub group: String,
    /// Name of the log that the member reads.
    pub name: String,
    /// Its id, so that no position is committed for another log of this name.
    pub log: LogId,
    /// A random number that names the member. One that joins with 0 gets a number from the server.
    pub member: u64,
    /// The epoch of the last answer; 0 to join.
    pub epoch: u32,
    /// What the member does next.
    pub intent: MemberIntent,
    /// Where a new group begins: earliest or latest. It counts if the member joins and gets only partitions without a position.
    pub from: FetchFrom,
    /// Name of the program, for people.
    pub client: String,
    /// Every partition of the last answer, with the offset up to which it is processed.
    pub positions: Vec<GroupPosition>,
}

/// What a member does after a [`GroupHeartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberIntent {
    /// It processes nothing until the answer, and then reads what that names. The server may give its partitions to others.
    Read,
    /// It is still processing records, and keeps its partitions.
    Hold,
    /// It leaves the group.
    Leave,
}

/// Where a group goes on in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupPosition {
    /// The partition.
    pub partition: PartitionId,
    /// The offset of the next record to read.
    pub next: Offset,
}

/// The answer to a [`GroupHeartbeat`], whose positions are committed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupAssignment {
    /// The number of the member.
    pub member: u64,
    /// The epoch for its next heartbeat.
    pub epoch: u32,
    /// Milliseconds until that is due.
    pub interval_ms: u32,
    /// What the member reads from now on, ordered by partition. Empty unless it asked to [read](MemberIntent::Read).
    pub positions: Vec<GroupPosition>,
}
