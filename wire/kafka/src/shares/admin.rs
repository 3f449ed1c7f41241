//! Administrative requests for share groups. Connections read the offsets log directly, and the coordinator makes the
//! changes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use pyralog_wire::ErrorReply;
use pyralog_wire::message::{FetchFrom, LogRoute};
use pyralog_wire::positions::Subject;

use super::exchange::ChangeSettings;
use super::queue::Queue;
use super::settings::{self, DEFAULTS, Settings};
use super::{OffsetsLogGuard, Shares, position};
use crate::api;
use crate::broker::Broker;
use crate::coordinator::{Groups, PartitionKey};
use crate::error::{self, Refusal, to_error_fields};
use crate::limits::SHARE_NAME_BYTES_MAX;
use crate::messages::admin::{AlterConfigsResourceResponse, AlterableConfig};
use crate::messages::modern::GroupDescribeRequest;
use crate::messages::shares::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlteredSharePartition,
    AlteredShareTopic, AskedShareGroup, AskedShareTopic, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DeletedShareTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, DescribedShareGroup, ShareGroupDescribeResponse,
    ShareGroupOffsets, SharePartitionOffset, ShareTopicOffsets,
};

/// Returns whether `name` is a valid share group id or member id.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=SHARE_NAME_BYTES_MAX).contains(&name.len())
}

impl Shares {
    /// Resets the start offsets of a share group that has no members.
    pub(super) async fn reset(
        &self,
        request: AlterShareGroupOffsetsRequest,
        members: &RefCell<Groups>,
    ) -> AlterShareGroupOffsetsResponse {
        let (group, mut responses) = (&request.group_id, Vec::new());
        let done = async {
            let _turn = self.lock_for_empty_group(group, members).await?;
            for topic in request.topics {
                let log = self.route(&topic.topic_name).await;
                let partitions = topic.partitions.iter().map(|it| {
                    let changed = log.as_ref().map_err(|code| *code).and_then(|log| {
                        let number = u32::try_from(it.partition_index)
                            .ok()
                            .filter(|it| *it < log.config.partitions);
                        let number = number.ok_or(error::UNKNOWN_TOPIC_OR_PARTITION)?;
                        let start =
                            u64::try_from(it.start_offset).map_err(|_| error::INVALID_REQUEST)?;
                        self.stage_record(position(
                            group,
                            (log.id, number),
                            Some(&Queue::new(start)),
                        ));
                        Ok(())
                    });
                    let error_code = changed.err().unwrap_or(error::NONE);
                    AlteredSharePartition {
                        partition_index: it.partition_index,
                        error_code,
                        error_message: None,
                    }
                });
                let partitions = partitions.collect();
                let topic_id = log.map_or(0, |log| self.broker.topic_id(log.id));
                responses.push(AlteredShareTopic {
                    topic_name: topic.topic_name,
                    topic_id,
                    partitions,
                });
            }
            self.write().await.map_err(unavailable)
        };
        let (error_code, error_message) = to_error_fields(done.await);
        AlterShareGroupOffsetsResponse { throttle_time_ms: 0, error_code, error_message, responses }
    }

    /// Deletes the offsets for some topics from a share group that has no members.
    pub(super) async fn delete(
        &self,
        request: DeleteShareGroupOffsetsRequest,
        members: &RefCell<Groups>,
    ) -> DeleteShareGroupOffsetsResponse {
        let (group, mut responses) = (&request.group_id, Vec::new());
        let done = async {
            let _turn = self.lock_for_empty_group(group, members).await?;
            let names: BTreeSet<_> = request.topics.into_iter().map(|it| it.topic_name).collect();
            for topic_name in names {
                let mut topic = DeletedShareTopic { topic_name, ..Default::default() };
                match self.route(&topic.topic_name).await {
                    Ok(log) => {
                        (0..log.config.partitions)
                            .for_each(|it| self.stage_record(position(group, (log.id, it), None)));
                        topic.topic_id = self.broker.topic_id(log.id);
                    }
                    Err(code) => topic.error_code = code,
                }
                responses.push(topic);
            }
            self.write().await.map_err(unavailable)
        };
        let (error_code, error_message) = to_error_fields(done.await);
        DeleteShareGroupOffsetsResponse {
            throttle_time_ms: 0,
            error_code,
            error_message,
            responses,
        }
    }

    /// Changes a group's settings. They take effect immediately, even for current members.
    pub(super) async fn change_settings(
        &self,
        request: ChangeSettings,
    ) -> AlterConfigsResourceResponse {
        let group = &request.group;
        let done = async {
            let _turn = self.lock_for_group(group).await?;
            let set = self.broker.share_settings(group).await;
            let mut set = set.map_err(|refused| (error::of(&refused), refused.message))?;
            for AlterableConfig { name, value } in request.wanted {
                if !DEFAULTS.iter().any(|(known, ..)| *known == name) {
                    return Err((
                        error::INVALID_CONFIG,
                        format!("{name:.100} is not supported: remove this setting"),
                    ));
                }
                match value {
                    Some(value) => set.insert(name, value.trim().to_owned()),
                    None => set.remove(&name),
                };
            }
            let changed = Settings::of(&set).map_err(|text| (error::INVALID_CONFIG, text))?;
            if !request.validate_only {
                self.stage_record(settings::record(group, &set));
                self.write().await.map_err(unavailable)?;
                self.groups
                    .borrow_mut()
                    .entry(group.clone())
                    .and_modify(|it| it.settings = changed);
            }
            Ok(())
        };
        let (error_code, error_message) = to_error_fields(done.await);
        AlterConfigsResourceResponse { error_code, error_message, ..Default::default() }
    }

    async fn lock_for_group(&self, group: &str) -> Result<OffsetsLogGuard<'_>, Refusal> {
        if !is_name(group) {
            let text = format!("the group id must have 1 to {SHARE_NAME_BYTES_MAX} bytes");
            return Err((error::INVALID_GROUP_ID, text));
        }
        self.lock_and_flush().await.map_err(unavailable)
    }

    /// Acquires the `OffsetsLogGuard` and unloads a group's queues. Fails if the group has members. A member that joins afterwards
    /// must wait for the `OffsetsLogGuard` to load the queues.
    async fn lock_for_empty_group(
        &self,
        group: &str,
        members: &RefCell<Groups>,
    ) -> Result<OffsetsLogGuard<'_>, Refusal> {
        let turn = self.lock_for_group(group).await?;
        if members.borrow().has_members(group) {
            return Err((error::NON_EMPTY_GROUP, format!("{group} has members: stop them first")));
        }
        self.groups.borrow_mut().remove(group);
        Ok(turn)
    }

    async fn route(&self, topic: &str) -> Result<LogRoute, i16> {
        let logs = self.broker.logs(vec![topic.to_owned()]).await;
        logs.map_err(|refused| error::of(&refused))?.pop().ok_or(error::UNKNOWN_TOPIC_OR_PARTITION)
    }
}

impl Broker {
    /// Changes a group's settings. A setting without a value is reset to its default.
    pub(crate) async fn change_share_settings(
        &self,
        group: &str,
        wanted: &[(&str, Option<&str>)],
        validate_only: bool,
    ) -> Result<(), Refusal> {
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
        for (key, kept) in self.records(self.positions().await?, |it| wanted.contains(it)).await? {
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
                        if let Ok(found) = self.find_offset(*place, FetchFrom::Latest).await {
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

fn unavailable(code: i16) -> Refusal {
    (code, "the offsets log cannot be written now: try again".to_owned())
}
