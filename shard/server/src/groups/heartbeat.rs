//! The heartbeats of native and HTTP group members.
//!
//! The order of the steps makes a partition handover safe: offsets are committed first, and only then does the group
//! learn that the member has released its partitions. A member processes nothing while it waits for the response. It
//! can therefore release all its partitions, and it gets back those that it may keep. This takes one request, whereas
//! Kafka clients need three.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_groups::membership::{
    Assignment, ClientInfo, CommitSource, Heartbeat, LEAVE_EPOCH, MemberRef,
};
use pyralog_groups::offsets::{OffsetBatch, offset_key};
use pyralog_groups::transactions::Transactions;
use pyralog_groups::{CoordinatorError, PartitionKey, Rejection};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_wire::limits::MEMBER_BUSY_MS_MAX;
use pyralog_wire::message::{
    FetchFrom, GroupAssignment, GroupHeartbeat, GroupPosition, MemberIntent,
};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::ActiveCoordinator;
use crate::service::busy;

/// The number of committed offsets that one heartbeat looks up concurrently.
const CONCURRENT_LOOKUPS: usize = 64;

const UNAVAILABLE: &str = "the offsets cannot be committed now";

/// A heartbeat that is being processed.
struct MemberRequest<'a> {
    coordinator: &'a ActiveCoordinator,
    request: GroupHeartbeat,
    /// The partition count of the log.
    partitions: u32,
}

impl ActiveCoordinator {
    /// Handles a heartbeat whose fields are already validated. On success, the heartbeat's offsets are durably
    /// committed. After a retriable error they may or may not be committed, and the same heartbeat can be sent again.
    pub(super) async fn heartbeat(
        &self,
        mut request: GroupHeartbeat,
    ) -> Result<GroupAssignment, ErrorReply> {
        if !self.shard.core.catalog.borrow().has_allocated_id(request.log) {
            return Err(busy("the node does not know this log yet"));
        }
        let logs = self.host().logs(vec![request.name.clone()]).await?;
        let log = logs.iter().find(|log| log.id == request.log).ok_or(ErrorCode::UnknownLog)?;
        if request.positions.iter().any(|it| it.partition.get() >= log.config.partitions) {
            return Err(ErrorCode::UnknownPartition.into());
        }
        if request.member == 0 {
            request.member = (self.host().random() >> 1).max(1);
        }
        let member =
            MemberRequest { coordinator: self, request, partitions: log.config.partitions };
        let answer = member.answer().await;
        if answer.as_ref().is_err_and(|refused| refused.is(ErrorCode::MemberFenced)) {
            // A member with a stale epoch is still in the group. Remove it now, so that the other members need not wait
            // for its partitions. The removal also confirms that the coordinator that rejected the member is still the
            // current coordinator.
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
        let offsets: Vec<_> =
            positions.iter().map(|it| (self.key(it.partition), it.next)).collect();
        let mut batch = OffsetBatch::new(self.coordinator.shard.core.wall());
        for (partition, next) in &offsets {
            let key = offset_key(&self.request.group, *partition);
            batch.push(&key, Some((*next, ""))).map_err(|_full| ErrorCode::Internal)?;
        }
        let Some(records) = batch.finish() else { return Ok(()) };
        let partitions: Vec<_> = offsets.iter().map(|(partition, _)| *partition).collect();
        let is_advancing = self.request.epoch != 0 && self.request.from == FetchFrom::Latest;
        let source = if is_advancing { CommitSource::Advancing } else { CommitSource::Rewinding };
        let member = self.member(epoch);
        let mut unknown = if is_advancing { partitions.clone() } else { Vec::new() };
        self.coordinator.with_groups(|groups, _| {
            unknown.retain(|it| !groups.knows_commit(&member.group, *it));
        })?;
        let stored = self.committed(unknown).await.map_err(|_error| busy(UNAVAILABLE))?;
        let is_in_order = self.coordinator.with_groups(|groups, context| {
            groups.may_commit(&member, &partitions, context.now)?;
            for (partition, next) in stored {
                groups.restore_commit(&member, partition, next.unwrap_or_default());
            }
            Ok(groups.record_commit(&member, &offsets, source))
        })?;
        if !is_in_order.map_err(|error| self.explain((error, String::new())))? {
            return Ok(());
        }
        self.coordinator.commit_offsets(records).await.map_err(|_error| busy(UNAVAILABLE))
    }

    /// Applies a heartbeat with all fields set, so that the result includes the member's assignment.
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
        let new: Vec<_> = assigned.into_iter().filter(is_new).collect();
        if !new.is_empty() && self.request.epoch == 0 && self.request.from == FetchFrom::Latest {
            self.start_at_end_or_leave(epoch).await?;
        }
        let is_pending = async |it: &Transactions| {
            it.has_pending_offsets(vec![self.request.group.clone()]).await
        };
        if !new.is_empty() && !self.coordinator.with_transactions(is_pending).await.unwrap_or(true)
        {
            for (partition, mut next) in self.committed(new).await.unwrap_or_default() {
                if next.is_none() {
                    next = self.find(partition, FetchFrom::Earliest).await.ok();
                }
                known.extend(next.map(|next| (partition, next)));
            }
        }
        let position = |((_, number), next): (PartitionKey, _)| GroupPosition {
            partition: number.into(),
            next,
        };
        Ok(known.into_iter().map(position).collect())
    }

    async fn start_at_end_or_leave(&self, epoch: i32) -> Result<(), ErrorReply> {
        let Err(error) = self.start_at_end(epoch).await else { return Ok(()) };
        // The client may retry with a new member id. That member must again be the first in the group.
        self.update_group(LEAVE_EPOCH).await?.ok();
        Err(busy(&format!("the group cannot start yet ({error})")))
    }

    /// Commits the end offsets of all partitions, if the group has no committed offset in any of them. A partition that
    /// is added later has no committed offset, and is therefore read from its start.
    async fn start_at_end(&self, epoch: i32) -> Result<(), ErrorReply> {
        let all = || (0..self.partitions).map(PartitionId::new);
        let committed = self.committed(all().map(|it| self.key(it)).collect()).await?;
        if committed.iter().any(|(_, next)| next.is_some()) {
            return Ok(());
        }
        let end = async |partition| {
            let next = self.find(self.key(partition), FetchFrom::Latest).await?;
            Ok::<_, ErrorReply>(GroupPosition { partition, next })
        };
        let ends: Vec<_> =
            stream::iter(all()).map(end).buffered(CONCURRENT_LOOKUPS).try_collect().await?;
        self.commit(epoch, &ends).await
    }

    async fn find(&self, partition: PartitionKey, at: FetchFrom) -> Result<Offset, ErrorReply> {
        Ok(self.coordinator.host().find_offset(partition, at).await?.offset)
    }

    /// Returns the group's committed offset, if it has one, for each partition.
    async fn committed(
        &self,
        partitions: Vec<PartitionKey>,
    ) -> Result<Vec<(PartitionKey, Option<Offset>)>, ErrorReply> {
        let (host, log) = (self.coordinator.host(), self.coordinator.term.home.placement.offsets);
        let look_up = async |partition| {
            let committed = host.committed_offset(log, &self.request.group, partition).await?;
            Ok((partition, committed.map(|it| it.next)))
        };
        stream::iter(partitions).map(look_up).buffered(CONCURRENT_LOOKUPS).try_collect().await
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
