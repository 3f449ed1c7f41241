//! The requests that list and describe the groups that have members.

use bytes::Bytes;
use pyralog_groups::membership::{GroupDescription, GroupKind, Groups, MemberDescription};

use super::by_topic;
use crate::api::RequestHead;
use crate::broker::topic_id;
use crate::codec::{Field, Malformed, Reader, Writer};
use crate::error;
use crate::members::{AssignedTopic, Assignment};
use crate::messages::consumer_groups::{
    ConsumerGroupDescribeResponse, ConsumerGroupMember, DescribedAssignment,
    DescribedConsumerGroup, DescribedTopicPartitions, GroupDescribeRequest,
};
use crate::messages::groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
    ListGroupsRequest, ListGroupsResponse, ListedGroup,
};
use crate::messages::shares::{DescribedShareGroup, ShareGroupDescribeResponse, ShareGroupMember};

/// Returns the response frame. `cluster` is needed to build the topic ids.
pub(super) fn respond(
    groups: &Groups,
    cluster: u64,
    head: RequestHead,
    mut reader: Reader,
) -> Result<Vec<u8>, Malformed> {
    let detailed = |kind, name: String| detailed(groups.describe(&name), kind, name, cluster);
    Ok(match head.api.key {
        15 => {
            let names = DescribeGroupsRequest::read(&mut reader)?.groups.into_iter();
            let groups = names.map(|name| as_classic(groups.describe(&name), name)).collect();
            head.encode_response(&DescribeGroupsResponse { throttle_time_ms: 0, groups })
        }
        16 => {
            ListGroupsRequest::read(&mut reader)?;
            let groups = groups.describe_all().map(|(name, group)| ListedGroup {
                group_id: name.clone(),
                protocol_type: group.protocol_type,
                group_state: group.state.to_owned(),
                group_type: group.kind.name().to_owned(),
            });
            head.encode_response(&ListGroupsResponse {
                groups: groups.collect(),
                ..Default::default()
            })
        }
        69 => {
            let names = GroupDescribeRequest::read(&mut reader)?.group_ids.into_iter();
            let groups = names.map(|name| detailed(GroupKind::Consumer, name)).collect();
            head.encode_response(&ConsumerGroupDescribeResponse { throttle_time_ms: 0, groups })
        }
        77 => {
            let names = GroupDescribeRequest::read(&mut reader)?.group_ids.into_iter();
            let groups = names.map(|name| as_share(detailed(GroupKind::Share, name))).collect();
            head.encode_response(&ShareGroupDescribeResponse { throttle_time_ms: 0, groups })
        }
        _ => return Err(Malformed("not a group request")),
    })
}

/// Describes any group as a classic group, for clients that support no other type.
fn as_classic(group: Option<GroupDescription>, group_id: String) -> DescribedGroup {
    let mut group =
        group.unwrap_or_else(|| GroupDescription { state: "Dead", ..Default::default() });
    let members = std::mem::take(&mut group.members).into_iter().map(|it| DescribedGroupMember {
        member_assignment: classic_assignment(&group, &it),
        member_id: it.id,
        group_instance_id: it.instance,
        client_id: it.client.id,
        client_host: it.client.host,
        member_metadata: it.metadata,
    });
    DescribedGroup {
        members: members.collect(),
        group_id,
        group_state: group.state.to_owned(),
        protocol_type: group.protocol_type,
        protocol_data: group.protocol,
        ..Default::default()
    }
}

/// Encodes a member's partitions in the format in which the leader of a classic group sends assignments.
fn classic_assignment(group: &GroupDescription, member: &MemberDescription) -> Bytes {
    if group.kind == GroupKind::Classic {
        return member.assignment.clone();
    }
    let topics = by_topic(member.assigned.iter().copied(), |log, partitions| AssignedTopic {
        topic: group.topics.get(&log).cloned().unwrap_or_default(),
        partitions,
    });
    let mut writer = Writer::new(Vec::new(), 0, false);
    Assignment { topics, ..Default::default() }.write(&mut writer);
    (-1_i32).write(&mut writer); // The user data is null.
    writer.finish().into()
}

/// Describes a group that uses server-side assignment. Returns an error entry if the group is unknown or has a
/// different type than requested.
fn detailed(
    group: Option<GroupDescription>,
    kind: GroupKind,
    group_id: String,
    cluster: u64,
) -> DescribedConsumerGroup {
    let Some(group) = group.filter(|group| group.kind == kind) else {
        let error_message = Some(match kind {
            GroupKind::Share => format!("there is no share group {group_id:.1024}"),
            _ => format!("{group_id} has no members that use group.protocol=consumer"),
        });
        let error_code = error::GROUP_ID_NOT_FOUND;
        return DescribedConsumerGroup {
            error_code,
            error_message,
            group_id,
            ..Default::default()
        };
    };
    let assignment = |partitions| DescribedAssignment {
        topic_partitions: by_topic(partitions, |log, partitions| DescribedTopicPartitions {
            topic_id: topic_id(cluster, log),
            topic_name: group.topics.get(&log).cloned().unwrap_or_default(),
            partitions,
        }),
    };
    let members = group.members.into_iter().map(|it| ConsumerGroupMember {
        member_id: it.id,
        instance_id: it.instance,
        rack_id: it.rack,
        member_epoch: it.epoch,
        client_id: it.client.id,
        client_host: it.client.host,
        subscribed_topic_names: it.topics,
        subscribed_topic_regex: Some(it.pattern).filter(|text| !text.is_empty()),
        assignment: assignment(it.assigned),
        target_assignment: assignment(it.target),
        ..Default::default()
    });
    DescribedConsumerGroup {
        group_id,
        group_state: group.state.to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.epoch,
        assignor_name: group.protocol,
        members: members.collect(),
        ..Default::default()
    }
}

fn as_share(group: DescribedConsumerGroup) -> DescribedShareGroup {
    let members = group.members.into_iter().map(|it| ShareGroupMember {
        member_id: it.member_id,
        rack_id: it.rack_id,
        member_epoch: it.member_epoch,
        client_id: it.client_id,
        client_host: it.client_host,
        subscribed_topic_names: it.subscribed_topic_names,
        assignment: it.assignment,
    });
    DescribedShareGroup {
        error_code: group.error_code,
        error_message: group.error_message,
        group_id: group.group_id,
        group_state: group.group_state,
        group_epoch: group.group_epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: group.assignor_name,
        members: members.collect(),
        ..Default::default()
    }
}
