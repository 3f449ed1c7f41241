//! The heartbeats of members whose partitions the server assigns.

use std::collections::BTreeSet;

use pyralog_groups::PartitionKey;
use pyralog_groups::membership::{ClientInfo, GroupKind, Heartbeat, JOIN_EPOCH};

use super::by_topic;
use super::groups::{GroupRequest, member, millis};
use crate::broker::{log_of_id, topic_id};
use crate::codec::Nullable;
use crate::messages::consumer_groups::{
    ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse, HeartbeatAssignment, TopicPartitions,
};
use crate::messages::shares::ShareGroupHeartbeatRequest;
use crate::{authorization, error};

impl GroupRequest<'_> {
    pub(super) fn heartbeat(
        &mut self,
        it: ConsumerGroupHeartbeatRequest,
        client: ClientInfo,
    ) -> GroupHeartbeatResponse {
        let id =
            if it.member_epoch == JOIN_EPOCH { self.id_or_new(it.member_id) } else { it.member_id };
        self.execute_heartbeat(Heartbeat {
            kind: GroupKind::Consumer,
            member: member(it.group_id, id, it.instance_id, it.member_epoch),
            client,
            rights: None,
            rack: it.rack_id,
            rebalance_timeout: millis(it.rebalance_timeout_ms),
            topics: it.subscribed_topic_names,
            pattern: it.subscribed_topic_regex,
            assignor: it.server_assignor,
            owned: it.topic_partitions.map(|all| to_partition_keys(&all, self.cluster)),
        })
    }

    pub(super) fn share_heartbeat(
        &mut self,
        it: ShareGroupHeartbeatRequest,
        client: ClientInfo,
    ) -> GroupHeartbeatResponse {
        self.execute_heartbeat(Heartbeat {
            kind: GroupKind::Share,
            member: member(it.group_id, it.member_id, None, it.member_epoch),
            client,
            rack: it.rack_id,
            rebalance_timeout: millis(0),
            topics: it.subscribed_topic_names,
            owned: Some(BTreeSet::new()),
            ..Default::default()
        })
    }

    /// Executes a heartbeat. On entry, `request.client.host` holds the whole unparsed
    /// [trailer](authorization::parse_heartbeat_trailer).
    fn execute_heartbeat(&mut self, mut request: Heartbeat) -> GroupHeartbeatResponse {
        let (rights, host) = authorization::parse_heartbeat_trailer(&request.client.host);
        (request.rights, request.client.host) = (rights, host.to_owned());
        let answer = GroupHeartbeatResponse {
            member_id: Some(request.member.id.clone()),
            ..Default::default()
        };
        let topic =
            |log, partitions| TopicPartitions { topic_id: topic_id(self.cluster, log), partitions };
        match self.groups.heartbeat(request, self.context).map_err(error::refusal) {
            Ok(it) => GroupHeartbeatResponse {
                member_epoch: it.epoch,
                heartbeat_interval_ms: i32::try_from(it.interval.as_millis()).unwrap_or(i32::MAX),
                assignment: Nullable(
                    it.partitions
                        .map(|all| HeartbeatAssignment { topic_partitions: by_topic(all, topic) }),
                ),
                ..answer
            },
            Err((error_code, text)) => {
                GroupHeartbeatResponse { error_code, error_message: Some(text), ..answer }
            }
        }
    }
}

/// Converts the partitions that a member lists. Ignores topic ids of other clusters.
fn to_partition_keys(topics: &[TopicPartitions], cluster: u64) -> BTreeSet<PartitionKey> {
    let partitions = topics.iter().flat_map(|topic| {
        let log = log_of_id(cluster, topic.topic_id);
        topic.partitions.iter().filter_map(move |number| Some((log?, u32::try_from(*number).ok()?)))
    });
    partitions.collect()
}

#[cfg(test)]
mod tests;
