//! Describes groups with server-side assignment for administrative requests.

use super::{Kind, Member, ModernGroup, by_topic};
use crate::broker::topic_id;
use crate::codec::{Field, Writer};
use crate::error;
use crate::members::{AssignedTopic, Assignment};
use crate::messages::groups::{DescribedGroup, DescribedGroupMember, ListedGroup};
use crate::messages::modern::{
    ConsumerGroupMember, DescribedAssignment, DescribedTopicPartitions, ModernDescribedGroup,
};

impl ModernGroup {
    /// Returns Kafka's name for the group's state.
    fn state(&self) -> &'static str {
        if self.kind == Kind::Share {
            "Stable" // Share group members never wait for each other.
        } else if self.seen.is_none() {
            "Assigning"
        } else if self.members.values().all(|member| self.is_reconciled(member)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub(in crate::coordinator) fn listed(&self, name: &str) -> ListedGroup {
        ListedGroup {
            group_id: name.to_owned(),
            protocol_type: self.kind.name().to_owned(),
            group_state: self.state().to_owned(),
            group_type: self.kind.name().to_owned(),
        }
    }

    /// Describes the group as a classic group, for clients that support no other type.
    pub(in crate::coordinator) fn described(&self, name: String) -> DescribedGroup {
        let members = self.members.iter().map(|(id, member)| DescribedGroupMember {
            member_id: id.clone(),
            group_instance_id: member.instance.clone(),
            client_id: member.client.clone(),
            client_host: member.host.clone(),
            member_assignment: self.assignment(member).into(),
            ..Default::default()
        });
        DescribedGroup {
            group_id: name,
            group_state: self.state().to_owned(),
            protocol_type: self.kind.name().to_owned(),
            protocol_data: self.assignor.name().to_owned(),
            members: members.collect(),
            ..Default::default()
        }
    }

    /// Encodes a member's partitions in the assignment format of a classic group's leader.
    fn assignment(&self, member: &Member) -> Vec<u8> {
        let topics = by_topic(member.has.keys(), |log, partitions| AssignedTopic {
            topic: self.topics.get(&log).map(|(name, _)| name.clone()).unwrap_or_default(),
            partitions,
        });
        let mut writer = Writer::new(Vec::new(), 0, false);
        Assignment { topics, ..Default::default() }.write(&mut writer);
        (-1_i32).write(&mut writer); // The user data is null.
        writer.finish()
    }

    /// Describes the group in full detail. `cluster` is needed to build the topic ids.
    pub(in crate::coordinator) fn detailed(
        &self,
        name: String,
        cluster: u64,
    ) -> ModernDescribedGroup {
        let partitions = |places: &mut dyn Iterator<Item = &_>| DescribedAssignment {
            topic_partitions: by_topic(places, |log, partitions| DescribedTopicPartitions {
                topic_id: topic_id(cluster, log),
                topic_name: self.topics.get(&log).map(|(name, _)| name.clone()).unwrap_or_default(),
                partitions,
            }),
        };
        let members = self.members.iter().map(|(id, member)| ConsumerGroupMember {
            member_id: id.clone(),
            instance_id: member.instance.clone(),
            rack_id: member.rack.clone(),
            member_epoch: member.epoch,
            client_id: member.client.clone(),
            client_host: member.host.clone(),
            subscribed_topic_names: member.topics.clone(),
            subscribed_topic_regex: Some(member.pattern.text.clone())
                .filter(|text| !text.is_empty()),
            assignment: partitions(&mut member.has.keys()),
            target_assignment: partitions(&mut member.target.iter()),
            ..Default::default()
        });
        ModernDescribedGroup {
            group_id: name,
            group_state: self.state().to_owned(),
            group_epoch: self.epoch,
            assignment_epoch: self.epoch,
            assignor_name: self.assignor.name().to_owned(),
            members: members.collect(),
            ..Default::default()
        }
    }
}

/// Returns the error entry for a group that is unknown or has a different type.
pub(in crate::coordinator) fn missing(group_id: String) -> ModernDescribedGroup {
    ModernDescribedGroup {
        error_code: error::GROUP_ID_NOT_FOUND,
        error_message: Some(format!("{group_id} has no members that use group.protocol=consumer")),
        group_id,
        ..Default::default()
    }
}
