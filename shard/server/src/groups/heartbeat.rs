//! Translates the heartbeats of native and HTTP group members into the requests that a Kafka client would send to the
//! coordinator.
//!
//! The order of the steps makes a partition handover safe: offsets are committed first, and only then does the
//! coordinator learn that the member has released its partitions. A member processes nothing while it waits for the
//! response, so it releases all partitions and gets back those that it may keep. This needs one request, where Kafka
//! clients need three. This module keeps no state, so any core of any node can respond.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::limits::MEMBER_BUSY_MS_MAX;
use pyralog_wire::message::{
    FetchFrom, FindOffset, GroupAssignment, GroupHeartbeat, GroupPosition, MemberIntent, ReadLevel,
};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::api::{self, Api, RequestHead};
use crate::broker::{Broker, ask};
use crate::codec::Field;
use crate::messages::groups::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic,
};
use crate::messages::modern::{
    ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse, TopicPartitions,
};
use crate::{error, groups};

/// The member epoch with which a member leaves its group in the Kafka protocol.
const LEAVE_GROUP_EPOCH: i32 = -1;

/// The byte range of the null client id in a request header, after the API key, version and correlation id.
const CLIENT_NAME: Range<usize> = 8..10;

/// A heartbeat that is being processed.
struct Heartbeat<'a> {
    broker: &'a Broker,
    request: GroupHeartbeat,
}

/// Handles a heartbeat whose fields are already validated. On success, its offsets are durably committed.
///
/// # Errors
/// Returns [`ErrorCode::MemberFenced`] if the member was removed from the group, and [`ErrorCode::GroupRefused`] if the
/// group cannot accept it. After a retriable error the offsets may already be committed, and the same heartbeat can be
/// sent again.
pub async fn heartbeat(
    broker: &Broker,
    mut request: GroupHeartbeat,
) -> Result<GroupAssignment, ErrorReply> {
    let logs = broker.logs(vec![request.name.clone()]).await?;
    let log = logs.iter().find(|log| log.id == request.log).ok_or(ErrorCode::UnknownLog)?;
    if request.positions.iter().any(|it| it.partition.get() >= log.config.partitions) {
        return Err(ErrorCode::UnknownPartition.into());
    }
    if request.member == 0 {
        request.member = (broker.core.random() >> 1).max(1);
    }
    let heartbeat = Heartbeat { broker, request };
    let answer = heartbeat.answer().await;
    if answer.as_ref().is_err_and(|refused| refused.is(ErrorCode::MemberFenced)) {
        // A member with a stale epoch is still in the group. It leaves now, so that the others need not wait for its
        // partitions. If leaving fails, they have to wait.
        heartbeat.send_heartbeat(LEAVE_GROUP_EPOCH).await.ok();
    }
    answer
}

impl Heartbeat<'_> {
    async fn answer(&self) -> Result<GroupAssignment, ErrorReply> {
        let GroupHeartbeat { member, epoch, intent, .. } = self.request;
        self.commit(epoch.cast_signed(), &self.request.positions).await?;
        if intent == MemberIntent::Leave {
            self.send_heartbeat(LEAVE_GROUP_EPOCH).await?; // A rejection means that the member has already left.
            return Ok(GroupAssignment { member, epoch: 0, interval_ms: 0, positions: Vec::new() });
        }
        let answer = self.send_heartbeat(epoch.cast_signed()).await?;
        self.check(answer.error_code, answer.error_message)?;
        let mut positions = Vec::new();
        if intent == MemberIntent::Read {
            let id = self.broker.topic_id(self.request.log);
            let topics = answer.assignment.0.into_iter().flat_map(|it| it.topic_partitions);
            let assigned = topics.filter(|it| it.topic_id == id).flat_map(|it| it.partitions);
            positions = self.positions(answer.member_epoch, assigned.collect()).await?;
        }
        let (epoch, interval_ms) =
            (answer.member_epoch.unsigned_abs(), answer.heartbeat_interval_ms.unsigned_abs());
        Ok(GroupAssignment { member, epoch, interval_ms, positions })
    }

    async fn commit(&self, epoch: i32, positions: &[GroupPosition]) -> Result<(), ErrorReply> {
        if positions.is_empty() {
            return Ok(());
        }
        let partitions = positions.iter().map(|it| OffsetCommitRequestPartition {
            partition_index: it.partition.get().cast_signed(),
            committed_offset: it.next.get().cast_signed(),
            ..Default::default()
        });
        let (name, partitions) = (self.request.name.clone(), partitions.collect());
        let commit = OffsetCommitRequest {
            group_id: self.request.group.clone(),
            generation_id: epoch,
            member_id: self.member_id(),
            topics: vec![OffsetCommitRequestTopic { name, partitions }],
            ..Default::default()
        };
        let answer: OffsetCommitResponse =
            self.send_to_coordinator(&api::OFFSET_COMMIT, &commit).await?;
        let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|it| self.check(it.error_code, None))
    }

    /// Sends a full heartbeat, so that the response includes the assignment.
    async fn send_heartbeat(&self, epoch: i32) -> Result<GroupHeartbeatResponse, ErrorReply> {
        let GroupHeartbeat { group, name, log, intent, positions, .. } = &self.request;
        let held = (*intent == MemberIntent::Hold).then(|| TopicPartitions {
            topic_id: self.broker.topic_id(*log),
            partitions: positions.iter().map(|it| it.partition.get().cast_signed()).collect(),
        });
        let beat = ConsumerGroupHeartbeatRequest {
            group_id: group.clone(),
            member_id: self.member_id(),
            member_epoch: epoch,
            rebalance_timeout_ms: MEMBER_BUSY_MS_MAX.cast_signed(),
            subscribed_topic_names: Some(vec![name.clone()]),
            topic_partitions: Some(held.into_iter().collect()),
            ..Default::default()
        };
        self.send_to_coordinator(&api::CONSUMER_GROUP_HEARTBEAT, &beat).await
    }

    /// Returns the offset at which the member resumes in each assigned partition. A partition whose offset is
    /// unavailable, for example because of a pending transaction, is deferred to the next heartbeat.
    async fn positions(
        &self,
        epoch: i32,
        assigned: Vec<i32>,
    ) -> Result<Vec<GroupPosition>, ErrorReply> {
        let id = |number: i32| PartitionId::new(number.unsigned_abs());
        let held = self.request.positions.iter().map(|it| (it.partition, it.next));
        let held: BTreeMap<_, _> = held.collect();
        let (kept, new): (Vec<_>, Vec<_>) =
            assigned.into_iter().partition(|number| held.contains_key(&id(*number)));
        let mut known: BTreeMap<_, _> =
            kept.into_iter().map(|it| (id(it), held[&id(it)])).collect();
        let committed = self.committed(new).await;
        let is_new_group = self.request.epoch == 0 && committed.values().all(Option::is_none);
        let at = if is_new_group { self.request.from } else { FetchFrom::Earliest };
        for (number, next) in committed {
            let (log, partition, level) = (self.request.log, id(number), ReadLevel::default());
            let find = FindOffset { log, partition, at, level };
            let next = match next {
                Some(next) => Some(next),
                None => ask!(self.broker, FindOffset, find).ok().map(|(found, _)| found.offset),
            };
            known.extend(next.map(|next| (partition, next)));
        }
        let positions =
            known.into_iter().map(|(partition, next)| GroupPosition { partition, next });
        let positions: Vec<_> = positions.collect();
        if at == FetchFrom::Latest {
            // Without this commit, the next reader would start at the oldest record.
            self.commit(epoch, &positions).await?;
        }
        Ok(positions)
    }

    /// Returns the committed offsets of the partitions, and omits those that are currently unavailable. `None` means
    /// that the group has no committed offset.
    async fn committed(&self, partition_indexes: Vec<i32>) -> BTreeMap<i32, Option<Offset>> {
        if partition_indexes.is_empty() {
            return BTreeMap::new();
        }
        let topic = OffsetFetchRequestTopic { name: self.request.name.clone(), partition_indexes };
        let (group_id, topics) = (self.request.group.clone(), Some(vec![topic]));
        let groups = vec![OffsetFetchRequestGroup { group_id, topics, ..Default::default() }];
        let fetch = OffsetFetchRequest { groups, require_stable: true, ..Default::default() };
        let frame = Bytes::from(RequestHead::encode_internal_request(&api::OFFSET_FETCH, &fetch).1);
        let answer = groups::positions(self.broker.clone(), fetch, frame).await;
        let topics = answer.groups.into_iter().flat_map(|group| group.topics);
        let told = topics.flat_map(|it| it.partitions).filter(|it| it.error_code == error::NONE);
        let next = |offset: i64| u64::try_from(offset).ok().map(Offset::new);
        told.map(|it| (it.partition_index, next(it.committed_offset))).collect()
    }

    async fn send_to_coordinator<A: Field>(
        &self,
        api: &'static Api,
        message: &impl Field,
    ) -> Result<A, ErrorReply> {
        let (head, mut frame) = RequestHead::encode_internal_request(api, message);
        let client = self.request.client.as_bytes();
        let len = i16::try_from(client.len()).expect("the length of the client id is validated");
        frame.splice(CLIENT_NAME, len.to_be_bytes().iter().chain(client).copied());
        let answer = self.broker.ask_coordinator(frame).await.map_err(|refused| {
            // The offsets log is still being created. The caller would take `UnknownLog` to mean its own log.
            if refused.is(ErrorCode::UnknownLog) { ErrorCode::Busy.into() } else { refused }
        })?;
        head.decode_response(answer)
            .map_err(|it| ErrorReply::new(ErrorCode::Internal, it.to_string()))
    }

    fn member_id(&self) -> String {
        format!("{:016x}", self.request.member)
    }

    /// Converts an error code from the coordinator into a native error.
    fn check(&self, code: i16, message: Option<String>) -> Result<(), ErrorReply> {
        let group = &self.request.group;
        let (code, text) = match code {
            error::NONE => return Ok(()),
            error::GROUP_ID_NOT_FOUND => (
                ErrorCode::GroupRefused,
                format!(
                    "the group `{group}` has Kafka clients that use the classic protocol: stop \
                     them and restart them with group.protocol=consumer, or use another group"
                ),
            ),
            error::UNKNOWN_MEMBER_ID | error::STALE_MEMBER_EPOCH | error::FENCED_MEMBER_EPOCH => (
                ErrorCode::MemberFenced,
                format!(
                    "this member was removed from the group `{group}`, because it was \
                     unresponsive or slow for too long. Records after its last commit will be \
                     read again: discard them and rejoin the group"
                ),
            ),
            error::UNKNOWN_TOPIC_OR_PARTITION => return Err(ErrorCode::UnknownLog.into()),
            error::COORDINATOR_NOT_AVAILABLE => (
                ErrorCode::Busy,
                message
                    .unwrap_or_else(|| "the offsets cannot be committed now: try again".to_owned()),
            ),
            code => (ErrorCode::GroupRefused, message.unwrap_or_else(|| format!("error {code}"))),
        };
        Err(ErrorReply::new(code, text))
    }
}
