//! The follower side of replication: handles requests from the leader and the coordinator on the core that owns the
//! replica.

use std::time::Duration;

use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition::{History, ReplicaError};
use pyralog_log::partition_file::Partition;
use pyralog_runtime::time;

use crate::leader::{FollowError, Position};

/// Maximum time that a follower delays its response while it waits for batches to reach their durability level. After
/// this time, the follower reports its progress and the leader asks again. The regular responses let the leader
/// distinguish a slow disk from a dead node.
///
/// 250 ms is a quarter of the timeout after which an unresponsive node is considered dead.
pub const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(250);

/// Seals `epoch` and returns the replica's history. The replica accepts nothing more from the leaders of this or
/// earlier epochs.
///
/// # Errors
/// Fails if a later epoch is already sealed, or if the disk fails.
pub async fn seal(partition: &Partition, epoch: Epoch) -> Result<History, ReplicaError> {
    partition.seal(epoch).await?;
    Ok(partition.history())
}

/// Starts following the leader of `epoch`. Returns the partition handle to use from now on, which may be a new one, and
/// the replica's position. If the log must restart, `read_sessions` requests the leader's
/// [sessions](Partition::sessions_until) first.
///
/// # Errors
/// Fails if the replica is in a different epoch, the leader lacks committed records or does not respond, or the disk
/// fails; see [`Partition::follow_leader`].
pub async fn follow(
    partition: &Partition,
    epoch: Epoch,
    leader: &History,
    read_sessions: impl AsyncFnOnce(Offset) -> Option<Vec<u8>>,
) -> Result<(Partition, Position), FollowError> {
    let partition = match partition.follow_leader(epoch, leader, None).await {
        Err(ReplicaError::NeedsSessions { end }) => {
            let sessions = read_sessions(end).await.ok_or(ReplicaError::NeedsSessions { end })?;
            partition.follow_leader(epoch, leader, Some((end, &sessions))).await?
        }
        followed => followed?,
    };
    // Report the synced offset, which is safe whichever durability level the leader uses.
    let reached = partition.reached(Durability::Synced);
    let position = position_of(&partition, reached);
    Ok((partition, position))
}

/// Appends the batches from the leader of `epoch`, if there are any, and applies the leader's commit point. Returns an
/// offset, which the caller passes to [`wait_for_durability`] together with `level`.
///
/// # Errors
/// Fails if the replica is in a different epoch, the batches do not start at its log end, or it cannot accept them now.
pub fn append_from_leader(
    partition: &Partition,
    epoch: Epoch,
    committed: Offset,
    level: Durability,
    batches: &[u8],
) -> Result<Offset, FollowError> {
    if !batches.is_empty() {
        partition.append_replicated(epoch, batches, level)?;
    }
    partition.commit(epoch, committed)?;
    Ok(partition.watermarks().end)
}

/// Waits until every record below `offset` has reached `level`, for at most [`RESPONSE_DELAY_MAX`], and returns the
/// replica's position.
///
/// # Errors
/// Fails if the disk fails or is full.
pub async fn wait_for_durability(
    partition: &Partition,
    offset: Offset,
    level: Durability,
) -> Result<Position, FollowError> {
    if let Ok(reached) =
        time::timeout(RESPONSE_DELAY_MAX, partition.wait_for_durability(offset, level)).await
    {
        reached.map_err(ReplicaError::Append)?;
    }
    // Cap the result at `offset`, because the replica may have switched to the next leader during the wait. That
    // leader's records must not be reported to the old leader, which has different records at those offsets.
    let reached = partition.reached(level).min(offset);
    Ok(position_of(partition, reached))
}

/// Applies the commit point of the leader of `epoch`, and removes the records below the leader's low watermark.
///
/// # Errors
/// Fails if the replica is in a different epoch, or if the disk fails.
pub async fn commit(
    partition: &Partition,
    epoch: Epoch,
    committed: Offset,
    low: Offset,
) -> Result<(), FollowError> {
    partition.commit(epoch, committed)?;
    partition.follow_low(epoch, low).await?;
    Ok(())
}

/// Returns the position to report to the leader, which counts the records below `reached` towards its write quorum.
fn position_of(partition: &Partition, reached: Offset) -> Position {
    let end = partition.watermarks().end;
    assert!(reached <= end, "the follower acknowledges {reached}, but its log ends at {end}");
    Position { end, reached }
}

impl From<ReplicaError> for FollowError {
    fn from(error: ReplicaError) -> Self {
        match error {
            ReplicaError::Epoch { current, .. } => Self::WrongEpoch { current },
            ReplicaError::OffsetMismatch { expected } => Self::OffsetMismatch { expected },
            error => Self::Refused(error.to_string()),
        }
    }
}
