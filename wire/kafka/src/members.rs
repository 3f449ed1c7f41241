//! Helpers for listing group members, for programs that reach the coordinator over a protocol other than Kafka's.
//!
//! These functions encode and decode the payloads of `AskCoordinator`, which are Kafka requests and responses.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::api::{self, RequestHead};
use crate::codec::{Field, Malformed, Reader, messages};
use crate::messages::groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroupMember, ListGroupsRequest,
    ListGroupsResponse,
};

/// The protocol type of consumer groups.
pub(crate) const CONSUMER: &str = "consumer";

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The name of the group.
    pub group: String,
    /// The member id, assigned when the member joined.
    pub id: String,
    /// The client id, which may be empty.
    pub client: String,
    /// The client's address, or empty if the coordinator does not know it.
    pub host: String,
    /// The member's assigned partitions, by log name.
    pub reads: Vec<(String, Vec<i32>)>,
}

messages! {
    /// The assignment that a group leader sends to a member. All later versions start with the fields of version 0.
    Assignment {
        _version: i16 [0..],
        topics: Vec<AssignedTopic> [0..],
    }

    /// The assigned partitions of one topic.
    AssignedTopic {
        topic: String [0..],
        partitions: Vec<i32> [0..],
    }
}

/// Encodes a request for the names of all groups that have members.
#[must_use]
pub fn encode_list_groups() -> Vec<u8> {
    RequestHead::encode_internal_request(&api::LIST_GROUPS, &ListGroupsRequest::default()).1
}

/// Decodes the response to [`encode_list_groups`] into a map from group name to group type, with the types named as in
/// Kafka.
///
/// # Errors
/// Fails if the response is malformed.
pub fn decode_group_names(answer: Vec<u8>) -> Result<BTreeMap<String, String>, Malformed> {
    let answer: ListGroupsResponse = RequestHead::of(&api::LIST_GROUPS).decode_response(answer)?;
    Ok(answer.groups.into_iter().map(|group| (group.group_id, group.group_type)).collect())
}

/// Encodes a request for the members of `groups`.
#[must_use]
pub fn encode_describe_groups(groups: Vec<String>) -> Vec<u8> {
    let request = DescribeGroupsRequest { groups, ..Default::default() };
    RequestHead::encode_internal_request(&api::DESCRIBE_GROUPS, &request).1
}

/// Decodes the response to [`encode_describe_groups`]. The members are ordered by group, then by member id.
///
/// # Errors
/// Fails if the response is malformed.
pub fn decode_group_members(answer: Vec<u8>) -> Result<Vec<Member>, Malformed> {
    let answer: DescribeGroupsResponse =
        RequestHead::of(&api::DESCRIBE_GROUPS).decode_response(answer)?;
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

/// Returns the topics that a member subscribes to. A consumer's metadata starts with a version and this list.
pub(crate) fn subscription(metadata: &Bytes) -> Result<Vec<String>, Malformed> {
    let mut reader = Reader::new(metadata.clone(), 0, false);
    i16::read(&mut reader)?;
    Vec::read(&mut reader)
}

/// Decodes the partitions that the group leader has assigned to a member.
pub(crate) fn assignment(bytes: &Bytes) -> Vec<AssignedTopic> {
    // Decoding fails if the member has no assignment yet or is not a consumer.
    Assignment::read(&mut Reader::new(bytes.clone(), 0, false)).unwrap_or_default().topics
}
