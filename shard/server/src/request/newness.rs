//! How new the answer to a read has to be, and how the replica that answers makes sure that it is.

use std::time::Duration;

use pyralog_log::ids::Offset;
use pyralog_runtime::time;
use pyralog_wire::message::ReadLevel;
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity};

use crate::cluster::Reign;
use crate::partitions::Owned;
use crate::service::{PendingRequest, busy};

/// How long a replica waits for records that it lacks before it sends the reader to the leader. Ten times as long as a follower may
/// take to hear that a record is final.
const CATCH_UP_WAIT: Duration = Duration::from_millis(500);

/// Resolves when this replica may answer a read at `level`. `position` is the offset where it begins, if it names one.
///
/// # Errors
/// If this replica cannot: the leader can, or another one that is to come.
pub(super) async fn reach(
    pending: &PendingRequest,
    owned: &Owned,
    level: ReadLevel,
    position: Offset,
) -> Result<(), ErrorReply> {
    let is_provable = owned.config().integrity != Integrity::None;
    match level {
        // Who verifies what is read takes an old answer for a log that was rolled back.
        ReadLevel::Committed if is_provable => confirm(pending, owned).await,
        // A stale committed offset would make a group process records twice, whichever protocol reads it.
        ReadLevel::Committed if owned.name() == POSITIONS_LOG => confirm(pending, owned).await,
        ReadLevel::Committed => Ok(()),
        ReadLevel::Linearizable => confirm(pending, owned).await,
        ReadLevel::Session { after } => catch_up(pending, owned, after, position).await,
        ReadLevel::Eventual => catch_up(pending, owned, Offset::ZERO, position).await,
    }
}

/// Makes sure that an answer counts that has taken a while. Meanwhile this node may have begun to follow another one, and a follower
/// removes old records before readers may hear that they are gone.
///
/// # Errors
/// If another node may know better.
pub(super) fn check(
    pending: &PendingRequest,
    owned: &Owned,
    level: ReadLevel,
) -> Result<(), ErrorReply> {
    if level.is_for_replicas() || pending.shard().serves(owned) {
        return Ok(());
    }
    Err(busy("the partition gets another leader"))
}

/// Makes sure that this node leads the partition.
pub(crate) async fn confirm(pending: &PendingRequest, owned: &Owned) -> Result<(), ErrorReply> {
    let directory = pending.shard().directory.as_ref();
    if !directory.is_some_and(|directory| directory.is_replicated(owned.log())) {
        return Ok(());
    }
    let leading = owned.reign().as_ref().map(Reign::leading);
    match leading {
        Some(leading) if leading.confirm().await => Ok(()),
        _ => Err(busy("the node is not sure that it leads the partition")),
    }
}

/// Waits for the records below `after`, which the reader has seen, and on a follower also for those below its position: another
/// replica was ahead.
async fn catch_up(
    pending: &PendingRequest,
    owned: &Owned,
    after: Offset,
    position: Offset,
) -> Result<(), ErrorReply> {
    let (partition, leads) = (owned.partition()?, pending.shard().serves(owned));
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
        () if leads => Err(busy("not all records of the session are final yet")),
        () => {
            let text = "this replica lacks records that the reader has seen: ask the leader";
            Err(ErrorReply::new(ErrorCode::NotOwner, text))
        }
    }
}
