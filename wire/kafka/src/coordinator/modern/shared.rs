//! Share group membership. Members join, send heartbeats and leave as in a KIP-848 consumer group, but each reads all
//! partitions of its topics. No member ever has to release a partition or wait for another member.

use pyralog_formats::ids::LogId;

use super::{Context, Groups, ModernGroup};
use crate::error;
use crate::limits::SHARE_NAME_BYTES_MAX;
use crate::messages::modern::{ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse};
use crate::messages::shares::{DescribedShareGroup, ShareGroupHeartbeatRequest, ShareGroupMember};
use crate::shares::admin::is_name;

/// The type of a group, which determines how its members share partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A consumer group, in which each partition has one reader.
    #[default]
    Consumer,
    /// A share group, in which every member reads every partition.
    Share,
}

impl Kind {
    /// Returns Kafka's name for the group type.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }
}

impl Groups {
    /// Handles a share group heartbeat. `client` holds the client id and address, for display.
    pub(in crate::coordinator) fn share_heartbeat(
        &mut self,
        request: ShareGroupHeartbeatRequest,
        client: (String, String),
        context: Context<'_>,
    ) -> GroupHeartbeatResponse {
        if !is_name(&request.group_id) || !is_name(&request.member_id) {
            return GroupHeartbeatResponse {
                error_code: error::INVALID_REQUEST,
                error_message: Some(format!(
                    "the group id and the member id must have 1 to {SHARE_NAME_BYTES_MAX} bytes"
                )),
                ..Default::default()
            };
        }
        let request = ConsumerGroupHeartbeatRequest {
            group_id: request.group_id,
            member_id: request.member_id,
            member_epoch: request.member_epoch,
            rack_id: request.rack_id,
            subscribed_topic_names: request.subscribed_topic_names,
            rebalance_timeout_ms: 0,
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        self.heartbeat(Kind::Share, request, client, context)
    }

    /// Returns the share group with this name, if it has members.
    pub(crate) fn share_group(&self, name: &str) -> Option<&ModernGroup> {
        self.modern.get(name).filter(|group| group.kind == Kind::Share && !group.is_empty())
    }

    /// Describes a share group and its members. `cluster` is needed to build the topic ids.
    pub(in crate::coordinator) fn described_share_group(
        &self,
        group_id: String,
        cluster: u64,
    ) -> DescribedShareGroup {
        let Some(group) = self.share_group(&group_id) else {
            let error_message = Some(format!("there is no share group {group_id:.1024}"));
            let error_code = error::GROUP_ID_NOT_FOUND;
            return DescribedShareGroup {
                error_code,
                error_message,
                group_id,
                ..Default::default()
            };
        };
        let group = group.detailed(group_id, cluster);
        let members = group.members.into_iter().map(|member| ShareGroupMember {
            member_id: member.member_id,
            rack_id: member.rack_id,
            member_epoch: member.member_epoch,
            client_id: member.client_id,
            client_host: member.client_host,
            subscribed_topic_names: member.subscribed_topic_names,
            assignment: member.assignment,
        });
        DescribedShareGroup {
            group_id: group.group_id,
            group_state: group.group_state,
            group_epoch: group.group_epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: group.assignor_name,
            members: members.collect(),
            ..Default::default()
        }
    }
}

impl ModernGroup {
    /// Returns the group's incarnation, a number that changes each time a member joins the empty group.
    pub(crate) fn incarnation(&self) -> u64 {
        self.life
    }

    pub(crate) fn has(&self, member: &str) -> bool {
        self.members.contains_key(member)
    }

    /// Returns the name of a log, if a member subscribes to it.
    pub(crate) fn topic(&self, log: LogId) -> Option<&str> {
        self.topics.get(&log).map(|(name, _)| &**name)
    }
}
