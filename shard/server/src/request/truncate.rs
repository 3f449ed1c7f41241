//! On-demand removal of a partition's oldest records.

use pyralog_log::ids::Offset;
use pyralog_log::partition::{ReadError, TruncateError};
use pyralog_wire::message::Truncated;
use pyralog_wire::{ErrorCode, ErrorReply, Response, name};

use super::errors::{append_error, read_error};
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::service::busy;
use crate::shard::CoreContext;

/// Removes the records before an offset. For a replicated partition, the response is delayed until enough replicas have
/// removed the records, so that no later leader can expose them again.
pub(super) async fn truncate(
    core: &CoreContext,
    owned: &OwnedPartition,
    before: Offset,
) -> Result<Response, ErrorReply> {
    // The Service lets only the server truncate a stripe.
    if !name::is_of_stripes(owned.name()) {
        name::check_changeable(owned.name())?;
    }
    let partition = owned.partition()?;
    let leading = owned.led_epoch().as_ref().map(LeaderEpoch::leading);
    let was = partition.watermarks().low;
    let is_replicated = core.directory().is_some_and(|it| it.is_replicated(owned.log()));
    if let Some(leading) = leading {
        partition.permit_truncation(before).await.map_err(|error| truncate_error(&error))?;
        leading.remove_before(before);
        if !leading.has_removed(before).await {
            return Err(busy("the partition is changing its leader"));
        }
    } else if is_replicated {
        return Err(busy("the partition is changing its leader"));
    } else {
        partition.truncate_before(before).await.map_err(|error| truncate_error(&error))?;
    }
    let low = partition.watermarks().low;
    if was < low {
        tracing::info!(log = owned.name(), partition = owned.number().get(), %low, "truncated");
    }
    Ok(Response::TruncateLog(Truncated { low }))
}

/// Returns the protocol error for a failed truncation.
fn truncate_error(error: &TruncateError) -> ErrorReply {
    match error {
        TruncateError::OutOfRange { low, high } => {
            read_error(&ReadError::OutOfRange { low: *low, high: *high })
        }
        TruncateError::Unsynced(error) => append_error(error),
        _ => ErrorReply::new(ErrorCode::StorageFailed, error.to_string()),
    }
}
