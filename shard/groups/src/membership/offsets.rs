//! Turns offset commits and offset deletions into records for the offsets log.

use pyralog_formats::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::positions::{METADATA, PositionKey, Subject, encode_position};

use super::{Command, Context, Group, Groups, Member};
use crate::api::RequestHead;
use crate::codec::Field;
use crate::error;
use crate::limits::METADATA_BYTES_MAX;
use crate::members::{CONSUMER, subscription};
use crate::messages::groups::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

/// A builder for one group's batch of records for the offsets log.
struct OffsetRecordsBuilder<'a> {
    group: &'a str,
    context: Context<'a>,
    builder: RowsBuilder,
}

impl<'a> OffsetRecordsBuilder<'a> {
    fn new(group: &'a str, context: Context<'a>) -> Self {
        Self { group, context, builder: RowsBuilder::new(BuilderConfig::default()) }
    }

    /// Adds a record that commits a partition's offset, or deletes the offset if `position` is `None`. Returns a Kafka
    /// error code.
    fn push(
        &mut self,
        topic: &str,
        partition: i32,
        position: Option<&OffsetCommitRequestPartition>,
    ) -> i16 {
        let (Some((log, _)), Ok(partition)) =
            (self.context.topics.find(topic), u32::try_from(partition))
        else {
            return error::UNKNOWN_TOPIC_OR_PARTITION;
        };
        let subject = Subject::Position(log, PartitionId::new(partition));
        let key = PositionKey { group: self.group.to_owned(), subject }.encode();
        let metadata = position.and_then(|it| it.committed_metadata.as_deref());
        let metadata = metadata.unwrap_or_default().as_bytes();
        if metadata.len() > METADATA_BYTES_MAX {
            return error::OFFSET_METADATA_TOO_LARGE;
        }
        let value = position
            .map(|it| encode_position(Offset::new(it.committed_offset.max(0).unsigned_abs())));
        let headers = [(METADATA, Some(metadata))];
        let record = Record {
            key: Some(&key),
            value: value.as_ref().map(|value| &value[..]),
            create_time: self.context.time,
            headers: if metadata.is_empty() { &[] } else { &headers },
        };
        // The batch is full only with far more partitions than a request may contain.
        self.builder.push(&record).map_or(error::UNKNOWN, |()| error::NONE)
    }

    /// Emits the command to append the records and then respond with `kept` on success or `failed` on failure.
    fn write(
        mut self,
        head: RequestHead,
        [kept, failed]: [&impl Field; 2],
        commands: &mut Vec<Command>,
    ) {
        let ticket = self.context.ticket;
        let kept = head.encode_response(kept);
        commands.push(match self.builder.finish(None) {
            Ok(records) => Command::Commit(ticket, records, [kept, head.encode_response(failed)]),
            Err(_nothing) => Command::Answer(ticket, kept),
        });
    }
}

impl Groups {
    /// Handles `OffsetCommit`, which stores a group's committed offsets.
    pub(super) fn commit(
        &mut self,
        request: &OffsetCommitRequest,
        head: RequestHead,
        context: Context<'_>,
        commands: &mut Vec<Command>,
    ) {
        let code = self.may_commit(request, context.now);
        let mut records = OffsetRecordsBuilder::new(&request.group_id, context);
        let mut kept = OffsetCommitResponse::default();
        for topic in &request.topics {
            let partitions = topic.partitions.iter().map(|it| {
                let partition_index = it.partition_index;
                let error_code = match code {
                    error::NONE => records.push(&topic.name, partition_index, Some(it)),
                    refused => refused,
                };
                OffsetCommitResponsePartition { partition_index, error_code }
            });
            let partitions = partitions.collect();
            kept.topics.push(OffsetCommitResponseTopic { name: topic.name.clone(), partitions });
        }
        let mut failed = kept.clone();
        for partition in failed.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.error_code = error::COORDINATOR_NOT_AVAILABLE;
        }
        records.write(head, [&kept, &failed], commands);
    }

    /// Handles `OffsetDelete`, which deletes a group's committed offsets for topics that no member subscribes to.
    pub(super) fn delete_offsets(
        &self,
        request: &OffsetDeleteRequest,
        head: RequestHead,
        context: Context<'_>,
        commands: &mut Vec<Command>,
    ) {
        let group = self.classic.get(&request.group_id).filter(|group| !group.members.is_empty());
        let mut records = OffsetRecordsBuilder::new(&request.group_id, context);
        let mut kept = OffsetDeleteResponse::default();
        if group.is_some_and(|group| group.kind != CONSUMER) {
            kept.error_code = error::NON_EMPTY_GROUP;
            return commands.push(Command::Answer(context.ticket, head.encode_response(&kept)));
        }
        for topic in &request.topics {
            let is_read = group.is_some_and(|group| group.reads(&topic.name))
                || self.modern.get(&request.group_id).is_some_and(|group| group.reads(&topic.name));
            let partitions = topic.partitions.iter().map(|it| {
                let partition_index = it.partition_index;
                let error_code = if is_read {
                    error::GROUP_SUBSCRIBED_TO_TOPIC
                } else {
                    records.push(&topic.name, partition_index, None)
                };
                OffsetDeleteResponsePartition { partition_index, error_code }
            });
            let partitions = partitions.collect();
            kept.topics.push(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions });
        }
        let error_code = error::COORDINATOR_NOT_AVAILABLE;
        let failed = OffsetDeleteResponse { error_code, ..Default::default() };
        records.write(head, [&kept, &failed], commands);
    }
}

impl Group {
    /// Returns whether any member subscribes to a topic.
    fn reads(&self, topic: &str) -> bool {
        let topics = |member: &Member| subscription(&member.metadata(&self.protocol));
        // A subscription that cannot be parsed is assumed to include every topic.
        let has = |topics: Vec<String>| topics.iter().any(|name| name == topic);
        self.members.values().any(|member| topics(member).map_or(true, has))
    }
}
