//! Replication requests: the handlers with which this core's replicas serve their leaders and each other.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use pyralog_cluster::LOST_REPLICA;
use pyralog_log::batch::BatchHeader;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::manifest::EpochStart;
use pyralog_log::partition::{History, ReadError, ReplicaError, Watermarks};
use pyralog_replication::chain::{self, Hop};
use pyralog_replication::follower;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::leader::{FollowError, Position};
use pyralog_runtime::{Class, spawn_into};
use pyralog_wire::error::ErrorBody;
use pyralog_wire::limits::BODY_BYTES_MAX;
use pyralog_wire::message::{
    CommitRecords, EpochBegan, Fetched, FollowLeader, ForwardRecords, PartitionEpoch,
    PartitionsSealed, ReadReplica, RecordsCommitted, ReplicaPart, ReplicaPosition, ReplicaRead,
    Replicate, SealedReplica,
};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Response};

use crate::admission::BudgetReservation;
use crate::limits::OPENING_AT_ONCE;
use crate::metrics::Counter;
use crate::partitions::{OwnedPartition, Partitions};
use crate::request::errors::read_error;
use crate::service::{CoreReply, Outcome, Payload, PendingRequest, busy};
use crate::shard::CoreContext;

/// Seals epochs on this core's replicas, a few at a time. Returns the results in request order.
pub(crate) async fn seal(
    partitions: &Rc<Partitions>,
    epochs: Vec<PartitionEpoch>,
) -> Vec<Result<SealedReplica, ErrorReply>> {
    let cluster = partitions.core.member();
    let sealing = stream::iter(epochs).map(|wanted| async move {
        cluster.directory.require_confirmed()?;
        // Only a replica that has sealed can be chosen, and this node would not learn that it is the leader.
        if !cluster.has_partition_groups() {
            return Err(busy("the node has not started the Raft groups of its partitions yet"));
        }
        let owned = partitions.get(wanted.log, wanted.partition);
        let owned = owned.ok_or_else(|| busy("the replica is being opened"))?;
        let partition = partitions.replica(&owned)?;
        let sealed = follower::seal(&partition, wanted.epoch).await;
        let History { epochs, low, end, .. } = sealed.map_err(|error| replica_error(&error))?;
        if partitions.has_lost_state(&owned) {
            return Err(ErrorReply::new(LOST_REPLICA, "the replica has lost state"));
        }
        let epochs = epochs.into_iter().map(|it| EpochBegan { epoch: it.epoch, start: it.start });
        let has_all = partition.has_all_acknowledged_records();
        Ok(SealedReplica { epochs: epochs.collect(), low, end, has_all })
    });
    sealing.buffered(OPENING_AT_ONCE).collect().await
}

/// Builds a response from as many leading results as fit in one message.
pub(super) fn sealed(answers: Vec<Result<SealedReplica, ErrorReply>>) -> Response {
    let mut room = BODY_BYTES_MAX as usize / 2;
    let size = |answer: &Result<SealedReplica, ErrorReply>| match answer {
        Ok(replica) => 64 + replica.epochs.len() * size_of::<EpochBegan>(),
        Err(error) => 128 + error.message.len(),
    };
    let fits = |answer: &Result<_, _>| {
        let size = size(answer);
        let fits = size <= room;
        room = room.saturating_sub(size);
        fits
    };
    let partitions = answers.into_iter().take_while(fits);
    let partitions = partitions.map(|answer| answer.map_err(|error| ErrorBody::from(&error)));
    Response::SealPartitions(PartitionsSealed { partitions: partitions.collect() })
}

/// Makes a replica follow the leader that sent the request.
pub(super) async fn follow(
    partitions: &Rc<Partitions>,
    owned: &OwnedPartition,
    leader: FollowLeader,
) -> Result<Response, ErrorReply> {
    let FollowLeader { epoch, epochs, low, end, stored, .. } = leader;
    if epochs.last().is_none_or(|newest| newest.epoch != epoch) {
        return Err(busy("the leader's epoch must be the last entry of its epoch history"));
    }
    let epochs = epochs.into_iter().map(|it| EpochStart { epoch: it.epoch, start: it.start });
    let leader = History { epochs: epochs.collect(), low, end, stored };
    let partition = partitions.replica(owned)?;
    let _turn = owned.begin_opening()?;
    let sessions = async |end: Offset| {
        // The log restarts at `end`, so the replica never sees the erasure markers before that offset.
        if partitions.can_erase() {
            let erased = partitions.erased_by_leader(owned).await?;
            partition.note_erased(erased.min(end)).await.ok()?;
        }
        partitions.core.member().read_sessions(owned.key(), epoch, end).await
    };
    let followed = follower::follow(&partition, epoch, &leader, sessions).await;
    if let Err(FollowError::Refused(_)) = followed {
        partitions.discard_records_without_epochs(owned, &partition).await;
    }
    if followed.is_err() && partition.has_failed() {
        partition.close().await; // No write of it may land after it has been reopened.
    }
    let (partition, position) = followed.map_err(|error| {
        owned.note_failure(&error.to_string());
        follow_error(&error)
    })?;
    partitions.replace(owned, partition).await?;
    if partitions.note_epoch_joined(owned) {
        // A core whose Raft log has failed still stores records as far as it can.
        partitions.sync_evidence().await.ok();
    }
    Ok(Response::FollowLeader(position_of(position)))
}

/// When the local records are corrupt, serves a fetch with records read from another replica.
pub(super) async fn fetch_elsewhere(
    partitions: &Partitions,
    owned: &OwnedPartition,
    from: Offset,
    mut hold: BudgetReservation,
    error: &ReadError,
) -> Outcome {
    let bytes_max = u32::try_from(hold.bytes()).unwrap_or(u32::MAX);
    let read = match &partitions.core.cluster {
        Some(cluster) if error.is_local_disk_error() => {
            cluster
                .read_elsewhere(owned.key(), from, owned.partition()?.erasure_end(), bytes_max)
                .await
        }
        _ => None,
    };
    let Some((next_offset, batches)) = read else { return Err(read_error(error)) };
    partitions.corruption_found.notify_all();
    let header = BatchHeader::parse(&batches).map_err(|_malformed| read_error(error))?;
    let Watermarks { low, high, .. } = owned.partition()?.watermarks();
    let first_offset = header.covered_from();
    let response = Response::Fetch(Fetched { first_offset, next_offset, low, high });
    hold.resize(batches.len() as u64);
    Ok(CoreReply { response, payload: Payload::Bytes(vec![batches]), reservation: Some(hold) })
}

/// Serves another node's read of this replica's committed data.
pub(super) async fn read(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    read: ReadReplica,
) -> Outcome {
    let ReadReplica { part, from, until, bytes_max, .. } = read;
    let partition = owned.partition()?;
    let (next, payload, reservation) = match part {
        ReplicaPart::Sessions => {
            let sessions = Bytes::from(partition.sessions_until(from));
            (until, Payload::Bytes(vec![sessions]), None)
        }
        ReplicaPart::Compacted => {
            let compacted = partition.compacted_until().await;
            let epoch = partition.history().epochs.last().map_or(Epoch::ZERO, |it| it.epoch);
            let is_on = [u8::from(owned.config().compaction.is_on)];
            let payload = [&epoch.get().to_le_bytes()[..], &is_on].concat();
            (compacted, Payload::Bytes(vec![payload.into()]), None)
        }
        ReplicaPart::Erased => {
            let (applied, end) = (partition.erased_until(), partition.erasure_end());
            if applied < end {
                pending.shard().partitions.erasure_due.notify_all();
            }
            let problem = owned.erasure_problem.borrow().clone();
            let payload = [&end.get().to_le_bytes()[..], problem.as_bytes()].concat();
            (applied, Payload::Bytes(vec![payload.into()]), None)
        }
        ReplicaPart::Batches => {
            let mut hold = pending.reserve_response_budget(bytes_max.max(1)).await?;
            let bytes_max = usize::try_from(hold.bytes()).unwrap_or(usize::MAX);
            let read = partition.read(from, bytes_max).await.map_err(|error| read_error(&error))?;
            let payload = Payload::Slices(read.slices);
            hold.resize(payload.len() as u64);
            (read.next_offset, payload, Some(hold))
        }
        ReplicaPart::Digest | ReplicaPart::Checksums => {
            let of_records = part == ReplicaPart::Checksums;
            let limiter = &pending.shard().partitions.limiter;
            let checksums = partition.checksums(from..until, of_records, limiter).await;
            let checksums = checksums.map_err(|error| read_error(&error))?;
            (checksums.next, Payload::Bytes(vec![Bytes::from(checksums.encode())]), None)
        }
    };
    Ok(CoreReply { response: Response::ReadReplica(ReplicaRead { next }), payload, reservation })
}

/// Appends the leader's batches in `payload` to a replica. The response is sent when they reach the requested
/// durability.
pub(crate) fn replicate(
    pending: PendingRequest,
    owned: &OwnedPartition,
    request: Replicate,
    payload: &[u8],
) {
    let Replicate { epoch, committed, level, .. } = request;
    let taken = owned.partition().and_then(|partition| {
        let end = follower::append_from_leader(&partition, epoch, committed, level, payload);
        Ok((end.map_err(|error| follow_error(&error))?, partition))
    });
    let (end, partition) = match taken {
        Ok(taken) => taken,
        Err(error) => return pending.refuse(error),
    };
    let reaching = async move {
        let reached = follower::wait_for_durability(&partition, end, level)
            .await
            .map_err(|error| follow_error(&error));
        pending.answer(reached.map(|it| Response::Replicate(position_of(it)).into()));
    };
    spawn_into(Class::Replication, reaching).detach(); // The task owns the request.
}

/// Sends records of a replica to the next replica of its chain.
pub(super) async fn forward(
    core: &CoreContext,
    owned: &OwnedPartition,
    ForwardRecords { replicate, to, from, until }: ForwardRecords,
) -> Result<Response, ErrorReply> {
    let Replicate { log, partition, epoch, committed, level } = replicate;
    let cluster = core.cluster.as_ref().ok_or(ErrorCode::NotClustered)?;
    let next = cluster.follower(NodeId::new(to), PartitionKey { log, partition });
    let hop = Hop { epoch, committed, level, offsets: from..until };
    let sent = chain::forward(&owned.partition()?, &owned.forwarding, hop, &next).await;
    let (position, bytes) = sent.map_err(|error| follow_error(&error))?;
    core.metrics.add(Counter::ChainBytes, bytes as u64);
    Ok(Response::ForwardRecords(position_of(position)))
}

/// Passes the leader's commit point to a replica.
pub(super) async fn commit(
    owned: &OwnedPartition,
    commit: CommitRecords,
) -> Result<Response, ErrorReply> {
    let CommitRecords { epoch, committed, low, .. } = commit;
    let told = follower::commit(&owned.partition()?, epoch, committed, low).await;
    told.map_err(|error| follow_error(&error))?;
    Ok(Response::CommitRecords(RecordsCommitted {}))
}

const fn position_of(position: Position) -> ReplicaPosition {
    ReplicaPosition { end: position.end, reached: position.reached }
}

fn follow_error(error: &FollowError) -> ErrorReply {
    let text = error.to_string();
    match error {
        FollowError::WrongEpoch { current } => ErrorReply::new(ErrorCode::WrongEpoch, text)
            .with_detail(ErrorDetail::WrongEpoch { current: *current }),
        FollowError::OffsetMismatch { expected } => ErrorReply::new(ErrorCode::OutOfTurn, text)
            .with_detail(ErrorDetail::OutOfTurn { expected: *expected }),
        _ => busy(&text),
    }
}

pub(super) fn replica_error(error: &ReplicaError) -> ErrorReply {
    match error {
        ReplicaError::Epoch { current, .. } => {
            follow_error(&FollowError::WrongEpoch { current: *current })
        }
        ReplicaError::Append(error) => super::errors::append_error(error),
        error => ErrorReply::new(ErrorCode::StorageFailed, error.to_string()),
    }
}
