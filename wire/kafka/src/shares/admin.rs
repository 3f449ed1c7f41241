//! Administrative requests for share groups. Connections read the offsets log directly, and the coordinator makes the
//! changes.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_groups::PartitionKey;
use pyralog_groups::shares::Queue;
use pyralog_wire::ErrorReply;
use pyralog_wire::message::FetchFrom;
use pyralog_wire::positions::Subject;

use crate::api;
use crate::broker::Broker;
use crate::error::{self, KafkaError};
use crate::messages::admin::{AlterConfigsResourceResponse, AlterableConfig};
use crate::messages::consumer_groups::GroupDescribeRequest;
use crate::messages::exchange::ChangeSettings;
use crate::messages::shares::{
    AskedShareGroup, AskedShareTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, DescribedShareGroup, ShareGroupDescribeResponse,
    ShareGroupOffsets, SharePartitionOffset, ShareTopicOffsets,
};

impl Broker {
    /// Changes a group's settings. A setting without a value is reset to its default.
    pub(crate) async fn change_share_settings(
        &self,
        group: &str,
        wanted: &[(&str, Option<&str>)],
        validate_only: bool,
    ) -> Result<(), KafkaError> {
        let wanted = wanted.iter().map(|(name, value)| AlterableConfig {
            name: (*name).to_owned(),
            value: value.map(str::to_owned),
        });
        let request =
            ChangeSettings { group: group.to_owned(), wanted: wanted.collect(), validate_only };
        let answer = self.call_coordinator(&api::INCREMENTAL_ALTER_CONFIGS, &request, &[]).await;
        match answer.map_err(|refused| (error::of(&refused), refused.message))? {
            AlterConfigsResourceResponse { error_code: error::NONE, .. } => Ok(()),
            refused => Err((refused.error_code, refused.error_message.unwrap_or_default())),
        }
    }

    /// Returns the stored queues of the `wanted` groups.
    async fn queues(
        &self,
        wanted: &BTreeSet<&str>,
    ) -> Result<BTreeMap<String, BTreeMap<PartitionKey, Queue>>, ErrorReply> {
        let mut queues: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        if wanted.is_empty() {
            return Ok(queues);
        }
        for (key, kept) in self
            .internal_host
            .group_entries(self.host.offsets_log().await?, |it| wanted.contains(it))
            .await?
        {
            if let (Subject::Position(log, partition), Some(queue)) =
                (key.subject, kept.and_then(|it| it.queue))
            {
                queues.entry(key.group).or_default().insert((log, partition.get()), queue);
            }
        }
        Ok(queues)
    }

    async fn described_share_groups(
        &self,
        request: &GroupDescribeRequest,
    ) -> Result<Vec<DescribedShareGroup>, ErrorReply> {
        let ShareGroupDescribeResponse { mut groups, .. } =
            self.call_coordinator(&api::SHARE_GROUP_DESCRIBE, request, &[]).await?;
        let absent = groups.iter().filter(|it| it.members.is_empty()).map(|it| &*it.group_id);
        let empty = self.queues(&absent.collect()).await?;
        for group in groups.iter_mut().filter(|group| empty.contains_key(&group.group_id)) {
            (group.error_code, group.error_message) = (error::NONE, None);
            "Empty".clone_into(&mut group.group_state);
        }
        Ok(groups)
    }

    async fn share_offsets(
        &self,
        groups: &[AskedShareGroup],
    ) -> Result<Vec<ShareGroupOffsets>, ErrorReply> {
        let mut all = self.queues(&groups.iter().map(|it| &*it.group_id).collect()).await?;
        let names = self.names().await?;
        let logs: BTreeMap<_, _> = names.iter().map(|(log, name)| (name, *log)).collect();
        let mut answers = Vec::new();
        for group in groups {
            let queues = all.remove(&group.group_id).unwrap_or_default();
            let known = || {
                let places: Vec<&PartitionKey> = queues.keys().collect();
                let topics = places.chunk_by(|one, next| one.0 == next.0).filter_map(|places| {
                    let partitions = places.iter().map(|place| place.1.cast_signed()).collect();
                    Some(AskedShareTopic {
                        topic_name: names.get(&places[0].0)?.clone(),
                        partitions,
                    })
                });
                topics.collect()
            };
            let mut topics = Vec::new();
            for AskedShareTopic { topic_name, partitions: asked } in
                group.topics.clone().unwrap_or_else(known)
            {
                let (log, mut partitions) = (logs.get(&topic_name).copied(), Vec::new());
                for partition_index in asked {
                    let mut told = SharePartitionOffset { partition_index, ..Default::default() };
                    let place = log.zip(u32::try_from(partition_index).ok());
                    if let Some((place, queue)) = place.and_then(|it| queues.get_key_value(&it)) {
                        told.start_offset = queue.start().cast_signed();
                        // On an error, the lag is reported as unknown.
                        if let Ok(found) = self.host.find_offset(*place, FetchFrom::Latest).await {
                            told.lag =
                                queue.lag(&(found.low.get()..found.high.get())).cast_signed();
                        }
                    }
                    partitions.push(told);
                }
                let topic_id = log.map_or(0, |log| self.topic_id(log));
                topics.push(ShareTopicOffsets { topic_name, topic_id, partitions });
            }
            answers.push(ShareGroupOffsets {
                group_id: group.group_id.clone(),
                topics,
                ..Default::default()
            });
        }
        Ok(answers)
    }
}

/// Handles `ShareGroupDescribe`, which returns the members of share groups.
pub(crate) async fn describe(
    broker: Broker,
    mut request: GroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    request.group_ids.sort();
    request.group_ids.dedup();
    let groups = broker.described_share_groups(&request).await.unwrap_or_else(|refused| {
        tracing::debug!(%refused, "cannot describe share groups");
        let error_code = error::COORDINATOR_NOT_AVAILABLE;
        let failed = |group_id| DescribedShareGroup { error_code, group_id, ..Default::default() };
        request.group_ids.into_iter().map(failed).collect()
    });
    ShareGroupDescribeResponse { throttle_time_ms: 0, groups }
}

/// Handles `DescribeShareGroupOffsets`, which returns the start offsets and lag of share groups.
pub(crate) async fn offsets(
    broker: Broker,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let groups = broker.share_offsets(&request.groups).await.unwrap_or_else(|refused| {
        tracing::debug!(%refused, "cannot read the offsets of share groups");
        let error_code = error::COORDINATOR_NOT_AVAILABLE;
        let failed = |it: AskedShareGroup| ShareGroupOffsets {
            error_code,
            group_id: it.group_id,
            ..Default::default()
        };
        request.groups.into_iter().map(failed).collect()
    });
    DescribeShareGroupOffsetsResponse { throttle_time_ms: 0, groups }
}
