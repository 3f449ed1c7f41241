//! Read levels: how fresh a read must be, and how the serving replica guarantees that.

use std::time::Duration;

use pyralog_log::ids::Offset;
use pyralog_runtime::time;
use pyralog_wire::message::ReadLevel;
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity};

use super::replica_reads::wait_until_fresh;
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::service::{PendingRequest, busy};

/// The time that a replica waits for missing records before it redirects the reader to the leader. It is ten times the
/// longest delay until a follower learns that a record is committed.
pub(super) const CATCH_UP_WAIT: Duration = Duration::from_millis(500);

/// Resolves when this replica may serve a read at `level`. `position` is the read's start offset, if it specifies one.
///
/// # Errors
/// Fails if this replica cannot serve the read. The current or the next leader can serve it instead.
pub(super) async fn wait_for_read_level(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    level: ReadLevel,
    position: Offset,
) -> Result<(), ErrorReply> {
    let is_provable = owned.config().integrity != Integrity::None;
    match level {
        // A verifying consumer would interpret a stale response as a rollback of the log.
        ReadLevel::Committed if is_provable => confirm(pending, owned).await,
        // Confirm leadership for reads of the offsets log over any protocol, because a stale committed offset would
        // make a consumer group process records twice.
        ReadLevel::Committed if owned.name() == POSITIONS_LOG => confirm(pending, owned).await,
        ReadLevel::Committed => Ok(()),
        ReadLevel::Linearizable => confirm(pending, owned).await,
        ReadLevel::Session { after } => catch_up(pending, owned, after, position).await,
        ReadLevel::Eventual => catch_up(pending, owned, Offset::ZERO, position).await,
        ReadLevel::Quorum | ReadLevel::Bounded { .. } => {
            Box::pin(wait_until_fresh(pending, owned, level, position)).await
        }
    }
}

/// Checks that this node may still return the result of a slow read. The node may have become a follower during the
/// read. A follower may delete old records before readers are allowed to observe that deletion.
///
/// # Errors
/// Fails if another node may have newer state.
pub(super) fn check(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    level: ReadLevel,
) -> Result<(), ErrorReply> {
    if level.is_for_replicas() || pending.shard().partitions.serves(owned) {
        return Ok(());
    }
    Err(busy("the partition is changing its leader"))
}

/// Confirms that this node leads the partition.
pub(crate) async fn confirm(
    pending: &PendingRequest,
    owned: &OwnedPartition,
) -> Result<(), ErrorReply> {
    let directory = pending.shard().core.directory();
    if !directory.is_some_and(|directory| directory.is_replicated(owned.log())) {
        return Ok(());
    }
    let leading = owned.led_epoch().as_ref().map(LeaderEpoch::leading);
    match leading {
        Some(leading) if leading.confirm().await => Ok(()),
        _ => Err(unconfirmed_leader()),
    }
}

pub(super) fn unconfirmed_leader() -> ErrorReply {
    busy("the node cannot confirm that it leads the partition")
}

/// Waits until this replica has committed the records below `after`, which the reader has already seen. A follower also
/// waits for the records below `position`, because the reader may have reached that offset on a replica that was
/// further ahead.
async fn catch_up(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    after: Offset,
    position: Offset,
) -> Result<(), ErrorReply> {
    let (partition, leads) = (owned.partition()?, pending.shard().partitions.serves(owned));
    let wanted = if leads { after } else { after.max(position) };
    if leads && partition.watermarks().end < wanted {
        return Err(ErrorCode::RecordsLost.into());
    }
    if partition.committed() < wanted {
        let last = Offset::new(wanted.get() - 1);
        let deadline = time::now() + CATCH_UP_WAIT;
        pending.wait_for(partition.wait_beyond(last, 1), deadline).await;
    }
    match () {
        () if partition.committed() >= wanted => Ok(()),
        () if leads => Err(busy("some records that this session has seen are not committed yet")),
        () => {
            let text = "this replica lacks records that the reader has seen: read from the leader";
            Err(ErrorReply::new(ErrorCode::NotOwner, text))
        }
    }
}
