//! Members of groups, for programs that reach the coordinator over another protocol: who they are, and being one.
//!
//! The functions make requests and read answers of `AskCoordinator`, which are those of Kafka.

mod heartbeat;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::api::{self, Head};
use crate::codec::{Field, Malformed, Reader, messages};
use crate::messages::groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroupMember, ListGroupsRequest,
    ListGroupsResponse,
};
pub use heartbeat::heartbeat;

/// The protocol type of groups that read topics.
pub(crate) const CONSUMER: &str = "consumer";

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The group.
    pub group: String,
    /// The number that it got when it joined.
    pub id: String,
    /// The name that its program gives itself; may be empty.
    pub client: String,
    /// Its address; empty if the coordinator has not heard it.
    pub host: String,
    /// The partitions that it reads, by the names of their logs.
    pub reads: Vec<(String, Vec<i32>)>,
}

messages! {
    /// What the leader of a group tells a member; version 0 is how all begin.
    Assignment {
        _version: i16 [0..],
        topics: Vec<AssignedTopic> [0..],
    }

    /// Partitions of a topic.
    AssignedTopic {
        topic: String [0..],
        partitions: Vec<i32> [0..],
    }
}

/// Asks for the names of all groups that have members.
#[must_use]
pub fn ask_names() -> Vec<u8> {
    Head::ask(&api::LIST_GROUPS, &ListGroupsRequest::default()).1
}

/// The answer to [`ask_names`]: each name, and Kafka's name for the type of the group.
///
/// # Errors
/// If it is none.
pub fn read_names(answer: Vec<u8>) -> Result<BTreeMap<String, String>, Malformed> {
    let answer: ListGroupsResponse = Head::of(&api::LIST_GROUPS).read_answer(answer)?;
    Ok(answer.groups.into_iter().map(|group| (group.group_id, group.group_type)).collect())
}

/// Asks for the members of groups.
#[must_use]
pub fn ask_members(groups: Vec<String>) -> Vec<u8> {
    let request = DescribeGroupsRequest { groups, ..Default::default() };
    Head::ask(&api::DESCRIBE_GROUPS, &request).1
}

/// The answer to [`ask_members`], in the order of the groups and of the numbers.
///
/// # Errors
/// If it is none.
pub fn read_members(answer: Vec<u8>) -> Result<Vec<Member>, Malformed> {
    let answer: DescribeGroupsResponse = Head::of(&api::DESCRIBE_GROUPS).read_answer(answer)?;
    let members = answer.groups.into_iter().flat_map(|group| {
        let name = group.group_id;
        group.members.into_iter().map(move |member| Member::of(name.clone(), member))
    });
    Ok(members.collect())
}

impl Member {
    fn of(group: String, member: DescribedGroupMember) -> Self {
        let topics = assignment(&member.member_assignment);
        Self {
            group,
            id: member.member_id,
            client: member.client_id,
            host: member.client_host,
            reads: topics.into_iter().map(|it| (it.topic, it.partitions)).collect(),
        }
    }
}

/// The topics that a member has subscribed to: what consumers say about themselves begins with a version and these.
pub(crate) fn subscription(metadata: &Bytes) -> Result<Vec<String>, Malformed> {
    let mut reader = Reader::new(metadata.clone(), 0, false);
    i16::read(&mut reader)?;
    Vec::read(&mut reader)
}

/// The partitions that the leader has given a member.
pub(crate) fn assignment(bytes: &Bytes) -> Vec<AssignedTopic> {
    // Err: it has no partitions yet, or is no reader of topics.
    Assignment::read(&mut Reader::new(bytes.clone(), 0, false)).unwrap_or_default().topics
}
