//! Transactional offset commits, which take effect only if their transaction commits.

use bytes::Bytes;

use super::connections::Connection;
use super::state::{Position, TransactionPartition};
use super::{GroupMember, MayCommit, Transactions};
use crate::broker::{Broker, Reply, partition};
use crate::error;
use crate::limits::METADATA_BYTES_MAX;
use crate::messages::groups::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup,
};
use crate::messages::transactions::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitTopic,
};

impl Transactions {
    pub(super) async fn commit_positions(
        &self,
        request: &TxnOffsetCommitRequest,
        from: &Connection,
        ready: Result<(), i16>,
        may_commit: MayCommit<'_>,
    ) -> TxnOffsetCommitResponse {
        let member = GroupMember(OffsetCommitRequest {
            group_id: request.group_id.clone(),
            generation_id: request.generation_id,
            member_id: request.member_id.clone(),
            group_instance_id: request.group_instance_id.clone(),
            topics: request.topics.iter().map(TxnOffsetCommitTopic::places).collect(),
            ..Default::default()
        });
        let is_named = request.generation_id >= 0 || !request.member_id.is_empty();
        let mut outcome = match may_commit(&member) {
            // Producers understand only `ILLEGAL_GENERATION` for a stale member.
            error::STALE_MEMBER_EPOCH => Err(error::ILLEGAL_GENERATION),
            code if is_named && code != error::NONE => Err(code),
            _ => ready,
        };
        let mut positions = Vec::new();
        let mut topics = Vec::new();
        for topic in &request.topics {
            let log = self.broker.log_or(&topic.name, 0, error::of_coordinator).await;
            let partitions = topic.partitions.iter().map(|it| {
                let place = log.and_then(|log| {
                    Ok(TransactionPartition::new(log, partition(it.partition_index)?))
                });
                let position = place.map(|place| Position {
                    group: request.group_id.clone(),
                    place,
                    next: it.committed_offset.max(0),
                    metadata: it.committed_metadata.clone().unwrap_or_default(),
                });
                let position = position.and_then(|position| {
                    let fits = position.metadata.len() <= METADATA_BYTES_MAX;
                    if fits { Ok(position) } else { Err(error::OFFSET_METADATA_TOO_LARGE) }
                });
                let error_code = position.as_ref().err().copied().unwrap_or(error::NONE);
                positions.extend(position);
                OffsetCommitResponsePartition { partition_index: it.partition_index, error_code }
            });
            let partitions = partitions.collect();
            topics.push(OffsetCommitResponseTopic { name: topic.name.clone(), partitions });
        }
        if outcome.is_ok() {
            outcome = self.add_positions(request, from, positions).await;
        }
        if let Err(code) = outcome {
            let all = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            let code = match code {
                error::PRODUCER_FENCED => error::INVALID_PRODUCER_EPOCH,
                // Kafka never sends this code for `TxnOffsetCommit`, so some clients do not retry it.
                error::CONCURRENT_TRANSACTIONS => error::COORDINATOR_LOAD_IN_PROGRESS,
                code => code,
            };
            all.for_each(|it| it.error_code = code);
        }
        TxnOffsetCommitResponse { throttle_time_ms: 0, topics }
    }

    async fn add_positions(
        &self,
        request: &TxnOffsetCommitRequest,
        from: &Connection,
        positions: Vec<Position>,
    ) -> Result<(), i16> {
        let id = &request.transactional_id;
        let _turn = self.lock_transaction(id).await?;
        let mut next =
            self.state_for_producer(id, (request.producer_id, request.producer_epoch))?;
        if !self.connections(id).admit_offsets(from, next.changed_ms) {
            return Err(error::CONCURRENT_TRANSACTIONS);
        }
        next.begin(self.broker.now_ms());
        let is_newer = |old: &Position| {
            !positions.iter().any(|new| (&new.group, new.place) == (&old.group, old.place))
        };
        next.positions.retain(is_newer);
        next.positions.extend(positions);
        self.persist_state(id, Some(next), Vec::new()).await
    }

    /// Returns whether any of the requested groups has offset commits pending in an open transaction.
    pub(super) fn has_pending_positions(&self, request: &OffsetFetchRequest) -> bool {
        let all = self.all.borrow();
        let mut pending = all.values().flat_map(|transaction| &transaction.positions);
        pending.any(|position| {
            request.group_id == position.group
                || request.groups.iter().any(|group| group.group_id == position.group)
        })
    }
}

impl Broker {
    /// Queries the coordinator about an `OffsetFetch`. Returns whether the groups have pending transactional offsets,
    /// and an error code if the member is stale or unknown.
    pub(crate) async fn check_positions(&self, frame: Bytes) -> (bool, i16) {
        match self.coordinate(frame).await {
            Reply::Frame(answer) => match answer.concat()[..] {
                [is_pending, high, low] => (is_pending != 0, i16::from_be_bytes([high, low])),
                ref answer => (answer != [0], error::NONE), // An older node sends only the flag.
            },
            _ => (true, error::NONE),
        }
    }
}

impl TxnOffsetCommitTopic {
    /// Returns the same partitions without their offsets.
    fn places(&self) -> OffsetCommitRequestTopic {
        let partitions = self.partitions.iter().map(|it| OffsetCommitRequestPartition {
            partition_index: it.partition_index,
            ..Default::default()
        });
        OffsetCommitRequestTopic { name: self.name.clone(), partitions: partitions.collect() }
    }
}

impl OffsetFetchRequestGroup {
    /// Returns the error code for a stale or unknown member, and `NONE` otherwise.
    pub(super) fn refusal(&self, may_commit: MayCommit<'_>) -> i16 {
        let Some(member_id) = self.member_id.clone().filter(|_| self.member_epoch >= 0) else {
            return error::NONE;
        };
        let (group_id, generation_id) = (self.group_id.clone(), self.member_epoch);
        let member =
            OffsetCommitRequest { group_id, generation_id, member_id, ..Default::default() };
        match may_commit(&GroupMember(member)) {
            code @ (error::STALE_MEMBER_EPOCH | error::UNKNOWN_MEMBER_ID) => code,
            _ => error::NONE,
        }
    }
}
