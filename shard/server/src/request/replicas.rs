//! Replication requests: the handlers with which this core's replicas serve their leaders, and the calls with which a
//! local leader reaches replicas on other nodes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use pyralog_links::{LinkError, LinkReply, Links};
use pyralog_log::batch::BatchHeader;
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::manifest::EpochStart;
use pyralog_log::partition::{History, ReadError, ReplicaError, Watermarks};
use pyralog_log::partition_file::ReplicaReadFn;
use pyralog_replication::chain::{self, Hop};
use pyralog_replication::epochs;
use pyralog_replication::follower;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::leader::{self, FollowError, Follower, LeaderHandle, Position};
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::{Class, spawn_into};
use pyralog_wire::error::ErrorBody;
use pyralog_wire::limits::BODY_BYTES_MAX;
use pyralog_wire::message::{
    CommitRecords, EpochBegan, Fetched, FollowLeader, ForwardRecords, PartitionEpoch,
    PartitionsSealed, ReadReplica, RecordsCommitted, ReplicaPart, ReplicaPosition, ReplicaRead,
    Replicate, SealedReplica,
};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Request, Response};

use crate::admission::BudgetReservation;
use crate::limits::OPENING_AT_ONCE;
use crate::metrics::Counter;
use crate::partitions::OwnedPartition;
use crate::request::errors::read_error;
use crate::service::{CoreReply, Outcome, Payload, PendingRequest, busy};
use crate::shard::Shard;

/// The number of bytes to request from another replica at a time during a repair. It equals the size of a file read.
const REPAIR_READ_BYTES: u32 = 1 << 20;

/// The error with which a replica that has lost state responds after it has sealed an epoch. It reports no log, so
/// that no coordinator can count it.
pub(crate) const LOST_REPLICA: ErrorCode = ErrorCode::DataDamaged;

/// Seals epochs on this core's replicas, a few at a time. Returns the results in request order.
pub(crate) async fn seal(
    shard: &Rc<Shard>,
    partitions: Vec<PartitionEpoch>,
) -> Vec<Result<SealedReplica, ErrorReply>> {
    let sealing = stream::iter(partitions).map(|wanted| async move {
        shard.require_confirmed()?;
        // Only a replica that has sealed can be chosen, and this node would not learn that it is the leader.
        if !shard.has_partition_groups() {
            return Err(busy("the node has not started the Raft groups of its partitions yet"));
        }
        let owned = shard.partitions.get(wanted.log, wanted.partition);
        let owned = owned.ok_or_else(|| busy("the replica is being opened"))?;
        let partition = shard.replica(&owned)?;
        let sealed = follower::seal(&partition, wanted.epoch).await;
        let History { epochs, low, end, .. } = sealed.map_err(|error| replica_error(&error))?;
        if shard.has_lost_state(&owned) {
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
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    leader: FollowLeader,
) -> Result<Response, ErrorReply> {
    let FollowLeader { epoch, epochs, low, end, stored, .. } = leader;
    if epochs.last().is_none_or(|newest| newest.epoch != epoch) {
        return Err(busy("the leader's epoch must be the last entry of its epoch history"));
    }
    let epochs = epochs.into_iter().map(|it| EpochStart { epoch: it.epoch, start: it.start });
    let leader = History { epochs: epochs.collect(), low, end, stored };
    let (partition, _turn) = (shard.replica(owned)?, owned.begin_opening()?);
    let key = PartitionKey { log: owned.log(), partition: owned.number() };
    let sessions = async |end| read_sessions(shard, key, epoch, end).await;
    let followed = follower::follow(&partition, epoch, &leader, sessions).await;
    if let Err(FollowError::Refused(_)) = followed {
        shard.discard_records_without_epochs(owned, &partition).await;
    }
    let (partition, position) = followed.map_err(|error| {
        owned.note_failure(&error.to_string());
        follow_error(&error)
    })?;
    shard.replace(owned, partition).await?;
    if shard.note_epoch_joined(owned) {
        // A core whose Raft log has failed still stores records as far as it can.
        shard.sync_evidence().await.ok();
    }
    Ok(Response::FollowLeader(position_of(position)))
}

/// Requests the producer sessions whose records lie before `end` from the leader of `epoch`. Returns `None` if this node
/// does not know that epoch yet, or if the leader does not respond.
async fn read_sessions(
    shard: &Shard,
    key: PartitionKey,
    epoch: Epoch,
    end: Offset,
) -> Option<Vec<u8>> {
    let leader = shard.directory().leadership(key).filter(|it| it.epoch == epoch)?.leader;
    let request = read_replica_request(key, ReplicaPart::Sessions, end..end, 0);
    Some(read_remote_replica(shard, leader, request).await?.1.into())
}

/// Returns the other nodes that have a replica of a partition, starting with the next node after this one. Each node
/// thus queries a different peer first.
pub(crate) fn other_replica_nodes(shard: &Shard, key: PartitionKey) -> Vec<NodeId> {
    let Some(directory) = &shard.directory else { return Vec::new() };
    let members = directory.members();
    let mut nodes = members.partition(key).map_or_default(|place| place.order.clone());
    nodes.sort_unstable();
    let after = nodes.partition_point(|node| *node <= directory.local_node);
    nodes.rotate_left(after);
    nodes.retain(|node| *node != directory.local_node);
    nodes
}

/// Builds a request for part of a replica, limited to `bytes_max` bytes of batches.
pub(crate) const fn read_replica_request(
    PartitionKey { log, partition }: PartitionKey,
    part: ReplicaPart,
    Range { start: from, end: until }: Range<Offset>,
    bytes_max: u32,
) -> ReadReplica {
    ReadReplica { log, partition, part, from, until, bytes_max }
}

/// Reads committed data from another replica. Returns the next offset to read, together with the data. Returns `None`
/// if the data is currently unavailable.
pub(crate) async fn read_remote_replica(
    shard: &Shard,
    node: NodeId,
    request: ReadReplica,
) -> Option<(Offset, Bytes)> {
    let links = shard.links.as_ref()?;
    // Errors are ignored, because a different replica may have the data, or the queried replica may have it later.
    let LinkReply { response, payload } =
        links.call(node, request.into(), Vec::new()).await.ok()?;
    match response {
        Response::ReadReplica(read) if !payload.is_empty() => Some((read.next, payload)),
        _ => None,
    }
}

/// Reads committed records from any other replica. Returns the next offset, and the batches starting with the one that
/// contains `from`.
async fn read_elsewhere(
    shard: &Shard,
    key: PartitionKey,
    from: Offset,
    bytes_max: u32,
) -> Option<(Offset, Bytes)> {
    let request = read_replica_request(key, ReplicaPart::Batches, from..Offset::MAX, bytes_max);
    for node in other_replica_nodes(shard, key) {
        let read = read_remote_replica(shard, node, request).await;
        if read.is_some() {
            return read;
        }
    }
    None
}

/// Returns the callback with which a partition reads from other replicas when its own records are corrupt.
pub(crate) fn remote_replica_reader(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
) -> Box<ReplicaReadFn> {
    let key = PartitionKey { log: owned.log(), partition: owned.number() };
    let shard = Rc::clone(shard);
    Box::new(move |from| {
        let shard = Rc::clone(&shard);
        Box::pin(async move {
            let read = read_elsewhere(&shard, key, from, REPAIR_READ_BYTES).await;
            read.map(|(_, batches)| batches.to_vec())
        })
    })
}

/// When the local records are corrupt, serves a fetch with records read from another replica.
pub(super) async fn fetch_elsewhere(
    shard: &Shard,
    owned: &OwnedPartition,
    from: Offset,
    mut hold: BudgetReservation,
    error: &ReadError,
) -> Outcome {
    let key = PartitionKey { log: owned.log(), partition: owned.number() };
    let bytes_max = u32::try_from(hold.bytes()).unwrap_or(u32::MAX);
    let read = if error.is_local_disk_error() {
        read_elsewhere(shard, key, from, bytes_max).await
    } else {
        None
    };
    let Some((next_offset, batches)) = read else { return Err(read_error(error)) };
    shard.partitions.corruption_found.notify_all();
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
        ReplicaPart::Batches => {
            let mut hold = pending.reserve_response_budget(bytes_max.max(1)).await?;
            let bytes_max = usize::try_from(hold.bytes()).unwrap_or(usize::MAX);
            let read = partition.read(from, bytes_max).await.map_err(|error| read_error(&error))?;
            let payload = Payload::Slices(read.slices);
            hold.resize(payload.len() as u64);
            (read.next_offset, payload, Some(hold))
        }
        ReplicaPart::Digest | ReplicaPart::Checksums => {
            let (shard, of_records) = (pending.shard(), part == ReplicaPart::Checksums);
            let checksums = partition.checksums(from..until, of_records, &shard.limiter).await;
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
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    ForwardRecords { replicate, to, from, until }: ForwardRecords,
) -> Result<Response, ErrorReply> {
    let Replicate { log, partition, epoch, committed, level } = replicate;
    let links = shard.links.clone().ok_or(ErrorCode::NotClustered)?;
    let next = RemoteFollower {
        shard: Rc::downgrade(shard),
        links,
        node: NodeId::new(to),
        key: PartitionKey { log, partition },
    };
    let hop = Hop { epoch, committed, level, offsets: from..until };
    let sent = chain::forward(&owned.partition()?, &owned.forwarding, hop, &next).await;
    let (position, bytes) = sent.map_err(|error| follow_error(&error))?;
    shard.metrics.add(Counter::ChainBytes, bytes as u64);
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

/// Starts leading an epoch that was assigned to this node.
///
/// # Errors
/// Fails if the partition could not be opened.
pub(crate) fn lead(
    shard: &Rc<Shard>,
    links: &Links,
    owned: &OwnedPartition,
    leadership: &epochs::Leadership,
) -> Result<LeaderHandle, ErrorReply> {
    let (me, key) =
        (leadership.leader, PartitionKey { log: owned.log(), partition: owned.number() });
    let replicas: BTreeSet<NodeId> =
        leadership.quorums.iter().flat_map(|quorum| &quorum.replicas).copied().collect();
    let follower = |node: NodeId| {
        let follower: Rc<dyn Follower> = Rc::new(RemoteFollower {
            shard: Rc::downgrade(shard),
            links: links.clone(),
            node,
            key,
        });
        (node, follower)
    };
    let is_dropped = |node: &NodeId| {
        let is_kept = leadership.quorums.last().is_some_and(|it| it.replicas.contains(node));
        !is_kept && !shard.directory().members().removed().contains(node)
    };
    let drops_replica = replicas.iter().any(is_dropped);
    let mut followers: Vec<_> = replicas.into_iter().filter(|node| *node != me).collect();
    let members = shard.directory().members();
    chain::sort(&mut followers, me, |node| members.get(node).map_or("", |it| &it.info.rack));
    let followers = followers.into_iter().map(follower).collect();
    let leadership = leader::Leadership {
        epoch: leadership.epoch,
        node: me,
        quorums: leadership.quorums.clone(),
        drops_replica,
        // Use at least the start offset of the committed object list, because the objects below that offset may already
        // be deleted.
        low: leadership.low.max(shard.directory().objects(key).map_or(Offset::ZERO, |it| it.low)),
        failure_timeout: shard.config.cluster.silence,
    };
    Ok(leader::lead(owned.partition()?, leadership, followers))
}

/// The replica of a partition on another node.
#[derive(Clone)]
struct RemoteFollower {
    shard: Weak<Shard>,
    links: Links,
    node: NodeId,
    key: PartitionKey,
}

impl RemoteFollower {
    fn call(
        &self,
        request: Request,
        payload: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Response, FollowError>> {
        let Self { links, node, .. } = self.clone();
        Box::pin(async move {
            let reply = links.call(node, request, payload).await;
            reply.map(|reply| reply.response).map_err(|error| match error {
                LinkError::Refused(error) => to_follow_error(&error),
                LinkError::Unreachable(_) | LinkError::Lost(_) => FollowError::Unreachable,
            })
        })
    }
}

impl Follower for RemoteFollower {
    fn is_down(&self) -> bool {
        self.shard.upgrade().is_some_and(|shard| shard.directory().is_unreachable(self.node))
    }

    fn follow(
        &self,
        epoch: Epoch,
        leader: History,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let History { epochs, low, end, stored } = leader;
        let epochs = epochs.into_iter().map(|it| EpochBegan { epoch: it.epoch, start: it.start });
        let epochs = epochs.collect();
        let request = FollowLeader { log, partition, epoch, epochs, low, end, stored };
        let call = self.call(request.into(), Vec::new());
        Box::pin(async move { position(&call.await?) })
    }

    fn take(
        &self,
        epoch: Epoch,
        committed: Offset,
        level: Durability,
        batches: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let request = Replicate { log, partition, epoch, committed, level };
        let call = self.call(request.into(), batches);
        Box::pin(async move { position(&call.await?) })
    }

    fn forward(
        &self,
        to: NodeId,
        Hop { epoch, committed, level, offsets }: Hop,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let replicate = Replicate { log, partition, epoch, committed, level };
        let request =
            ForwardRecords { replicate, to: to.get(), from: offsets.start, until: offsets.end };
        let call = self.call(request.into(), Vec::new());
        Box::pin(async move { position(&call.await?) })
    }

    fn commit(
        &self,
        epoch: Epoch,
        committed: Offset,
        low: Offset,
    ) -> LocalBoxFuture<'static, Result<(), FollowError>> {
        let PartitionKey { log, partition } = self.key;
        let request = CommitRecords { log, partition, epoch, committed, low };
        let call = self.call(request.into(), Vec::new());
        Box::pin(async move { call.await.map(drop) })
    }
}

fn position(response: &Response) -> Result<Position, FollowError> {
    match response {
        Response::FollowLeader(at) | Response::Replicate(at) | Response::ForwardRecords(at) => {
            Ok(Position { end: at.end, reached: at.reached })
        }
        _ => Err(FollowError::Refused("the response does not match the request".into())),
    }
}

const fn position_of(position: Position) -> ReplicaPosition {
    ReplicaPosition { end: position.end, reached: position.reached }
}

/// Converts another node's error reply to the error type of the leader task.
fn to_follow_error(error: &ErrorReply) -> FollowError {
    match error.detail {
        ErrorDetail::WrongEpoch { current } => FollowError::WrongEpoch { current },
        ErrorDetail::OutOfTurn { expected } => FollowError::OffsetMismatch { expected },
        _ => FollowError::Refused(error.to_string()),
    }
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
