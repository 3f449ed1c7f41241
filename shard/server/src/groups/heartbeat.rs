//! The heartbeats of native and HTTP group members.
//!
//! The order of the steps makes a partition handover safe: offsets are committed first, and only then does the group
//! learn that the member has released its partitions. A member processes nothing while it waits for the response, so it
//! releases all partitions and gets back those that it may keep. This needs one request, where Kafka clients need three.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_groups::membership::{Assignment, ClientInfo, Heartbeat, LEAVE_EPOCH, MemberRef};
use pyralog_groups::offsets::{OffsetBatch, offset_key};
use pyralog_groups::{CoordinatorError, PartitionKey, Rejection};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_wire::limits::MEMBER_BUSY_MS_MAX;
use pyralog_wire::message::{
    FetchFrom, GroupAssignment, GroupHeartbeat, GroupPosition, MemberIntent,
};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::ActiveCoordinator;

/// The number of committed offsets that one heartbeat looks up concurrently.
const LOOKUPS_AT_ONCE: usize = 64;

/// A heartbeat that is being processed.
struct MemberRequest<'a> {
    coordinator: &'a ActiveCoordinator,
    request: GroupHeartbeat,
}

impl ActiveCoordinator {
    /// Handles a heartbeat whose fields are already validated. On success, its offsets are durably committed. After a
    /// retriable error they may be committed, and the same heartbeat can be sent again.
    pub(super) async fn heartbeat(
        &self,
        mut request: GroupHeartbeat,
    ) -> Result<GroupAssignment, ErrorReply> {
        if !self.shard.catalog.borrow().has_allocated_id(request.log) {
            return Err(crate::service::busy("the node does not know this log yet"));
        }
        let logs = self.host().logs(vec![request.name.clone()]).await?;
        let log = logs.iter().find(|log| log.id == request.log).ok_or(ErrorCode::UnknownLog)?;
        if request.positions.iter().any(|it| it.partition.get() >= log.config.partitions) {
            return Err(ErrorCode::UnknownPartition.into());
        }
        if request.member == 0 {
            request.member = (self.host().random() >> 1).max(1);
        }
        let member = MemberRequest { coordinator: self, request };
        let answer = member.answer().await;
        if answer.as_ref().is_err_and(|refused| refused.is(ErrorCode::MemberFenced)) {
            // A member with a stale epoch is still in the group. It leaves now, so that the others need not wait for
            // its partitions. This also confirms that the coordinator that rejected it is current.
            member.update_group(LEAVE_EPOCH).await?.ok();
        }
        answer
    }
}

impl MemberRequest<'_> {
    async fn answer(&self) -> Result<GroupAssignment, ErrorReply> {
        let GroupHeartbeat { member, epoch, intent, .. } = self.request;
        self.commit(epoch.cast_signed(), &self.request.positions).await?;
        if intent == MemberIntent::Leave {
            self.update_group(LEAVE_EPOCH).await?.ok(); // A rejection means that the member has already left.
            return Ok(GroupAssignment { member, epoch: 0, interval_ms: 0, positions: Vec::new() });
        }
        let assignment =
            self.update_group(epoch.cast_signed()).await?.map_err(|it| self.explain(it))?;
        let mut positions = Vec::new();
        if intent == MemberIntent::Read {
            positions =
                self.positions(assignment.epoch, assignment.partitions.unwrap_or_default()).await?;
        }
        let interval_ms = u32::try_from(assignment.interval.as_millis()).unwrap_or(u32::MAX);
        Ok(GroupAssignment {
            member,
            epoch: assignment.epoch.unsigned_abs(),
            interval_ms,
            positions,
        })
    }

    async fn commit(&self, epoch: i32, positions: &[GroupPosition]) -> Result<(), ErrorReply> {
        let ActiveCoordinator { shard, term, .. } = self.coordinator;
        let partitions: Vec<_> = positions.iter().map(|it| self.key(it.partition)).collect();
        let mut batch = OffsetBatch::new(shard.wall());
        for (partition, position) in partitions.iter().zip(positions) {
            let key = offset_key(&self.request.group, *partition);
            batch.push(&key, Some((position.next, ""))).map_err(|_full| ErrorCode::Internal)?;
        }
        let Some(records) = batch.finish() else { return Ok(()) };
        let member = self.member(epoch);
        let allowed = self
            .coordinator
            .with_groups(|groups, context| groups.may_commit(&member, &partitions, context.now))?;
        allowed.map_err(|error| self.explain((error, String::new())))?;
        let text = "the offsets cannot be committed now: try again";
        term.append(shard, records).await.map_err(|_error| ErrorReply::new(ErrorCode::Busy, text))
    }

    /// Applies a complete heartbeat, so that the result includes the assignment.
    async fn update_group(&self, epoch: i32) -> Result<Result<Assignment, Rejection>, ErrorReply> {
        let GroupHeartbeat { name, intent, positions, client, .. } = &self.request;
        let held = positions.iter().filter(|_| *intent == MemberIntent::Hold);
        let heartbeat = Heartbeat {
            member: self.member(epoch),
            client: ClientInfo { id: client.clone(), host: String::new() },
            rebalance_timeout: Some(Duration::from_millis(MEMBER_BUSY_MS_MAX.into())),
            topics: Some(vec![name.clone()]),
            owned: Some(held.map(|it| self.key(it.partition)).collect()),
            ..Default::default()
        };
        let outcome =
            self.coordinator.with_groups(|groups, context| groups.heartbeat(heartbeat, context))?;
        self.coordinator.settle().await.map(|()| outcome)
    }

    /// Returns the offset at which the member resumes in each assigned partition. A partition whose offset is
    /// unavailable, for example because of a pending transaction, is deferred to the next heartbeat.
    async fn positions(
        &self,
        epoch: i32,
        assigned: Vec<PartitionKey>,
    ) -> Result<Vec<GroupPosition>, ErrorReply> {
        let held = self.request.positions.iter().map(|it| (self.key(it.partition), it.next));
        let mut known: BTreeMap<_, _> =
            held.filter(|it| assigned.binary_search(&it.0).is_ok()).collect();
        let is_new = |it: &PartitionKey| it.0 == self.request.log && !known.contains_key(it);
        let committed =
            self.committed(assigned.into_iter().filter(is_new).collect()).await.unwrap_or_default();
        let is_new_group = self.request.epoch == 0 && committed.iter().all(|it| it.1.is_none());
        let at = if is_new_group { self.request.from } else { FetchFrom::Earliest };
        for (partition, mut next) in committed {
            if next.is_none() {
                next = self
                    .coordinator
                    .host()
                    .find_offset(partition, at)
                    .await
                    .ok()
                    .map(|it| it.offset);
            }
            known.extend(next.map(|next| (partition, next)));
        }
        let positions =
            known.into_iter().map(|(key, next)| GroupPosition { partition: key.1.into(), next });
        let positions: Vec<_> = positions.collect();
        if at == FetchFrom::Latest {
            // Without this commit, the next reader would start at the oldest record.
            self.commit(epoch, &positions).await?;
        }
        Ok(positions)
    }

    /// Returns the group's committed offset, if it has one, for each partition. Returns nothing while a transaction may
    /// change the offsets.
    async fn committed(
        &self,
        partitions: Vec<PartitionKey>,
    ) -> Result<Vec<(PartitionKey, Option<Offset>)>, ErrorReply> {
        let (coordinator, group) = (self.coordinator, &self.request.group);
        let is_pending = coordinator
            .with_transactions(async |it| it.has_pending_offsets(|name| name == group).await);
        if partitions.is_empty() || is_pending.await? {
            return Ok(Vec::new());
        }
        let (host, log) = (coordinator.host(), coordinator.term.positions.log);
        let look_up = async |partition| {
            let committed = host.committed_offset(log, group, partition).await?;
            Ok((partition, committed.map(|it| it.next)))
        };
        stream::iter(partitions).map(look_up).buffered(LOOKUPS_AT_ONCE).try_collect().await
    }

    fn key(&self, partition: PartitionId) -> PartitionKey {
        (self.request.log, partition.get())
    }

    fn member(&self, epoch: i32) -> MemberRef {
        let (group, id) = (self.request.group.clone(), format!("{:016x}", self.request.member));
        MemberRef { group, id, instance: None, epoch }
    }

    /// Converts the coordinator's rejection into a native error.
    fn explain(&self, (error, text): Rejection) -> ErrorReply {
        use CoordinatorError::{FencedMemberEpoch, StaleMemberEpoch, UnknownMember};
        let group = &self.request.group;
        match error {
            CoordinatorError::WrongGroupKind => ErrorReply::new(
                ErrorCode::GroupRefused,
                format!(
                    "the group `{group}` has Kafka clients that use the classic protocol: stop \
                     them and restart them with group.protocol=consumer, or use another group"
                ),
            ),
            UnknownMember | StaleMemberEpoch | FencedMemberEpoch => ErrorReply::new(
                ErrorCode::MemberFenced,
                format!(
                    "this member was removed from the group `{group}`, because it was \
                     unresponsive or slow for too long. Records after its last commit will be \
                     read again: discard them and rejoin the group"
                ),
            ),
            CoordinatorError::Unavailable => ErrorReply::new(ErrorCode::Busy, text),
            _ => ErrorReply::new(ErrorCode::GroupRefused, text),
        }
    }
}
