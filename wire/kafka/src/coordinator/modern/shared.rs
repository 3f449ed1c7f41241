//! The members of share groups. They join, live and leave as those of other groups whose partitions the server assigns, but each reads
//! all partitions of its topics. So none has to let go of anything or wait for another.

use pyralog_formats::ids::LogId;

use super::{Context, Groups, ModernGroup};
use crate::error;
use crate::limits::SHARE_NAME_BYTES_MAX;
use crate::messages::modern::{ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse};
use crate::messages::shares::{DescribedShareGroup, ShareGroupHeartbeatRequest, ShareGroupMember};
use crate::shares::admin::is_name;

/// What the members of a group do with its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Each partition has one reader.
    #[default]
    Consumer,
    /// All read all.
    Share,
}

impl Kind {
    /// Kafka's name for the type of such groups.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }
}

impl Groups {
    /// Takes a sign of life. `client` is its name and address, for people.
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
                    "a group and its members need names of 1 to {SHARE_NAME_BYTES_MAX} bytes"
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

    /// The share group of this name, if it has members.
    pub(crate) fn share_group(&self, name: &str) -> Option<&ModernGroup> {
        self.modern.get(name).filter(|group| group.kind == Kind::Share && !group.is_empty())
    }

    /// The members of a share group; `cluster` names topics.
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
    /// A number that is another one each time that the group has been without members.
    pub(crate) fn life(&self) -> u64 {
        self.life
    }

    pub(crate) fn has(&self, member: &str) -> bool {
        self.members.contains_key(member)
    }

    /// The name of a log, if a member has subscribed to it.
    pub(crate) fn topic(&self, log: LogId) -> Option<&str> {
        self.topics.get(&log).map(|(name, _)| &**name)
    }
}
