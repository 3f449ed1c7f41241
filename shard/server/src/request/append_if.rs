//! Conditional appends, which succeed only if the partition ends at a given offset.
//!
//! Conditional appends are routed like any other request, so they add no cost to the path of plain appends. They need
//! no queue to keep their order, because an append that overtakes another fails its condition. The partition checks the
//! condition.

use std::rc::Rc;

use pyralog_log::durability::Durability;
use pyralog_runtime::spawn;
use pyralog_wire::message::{Acks, Append, AppendIf};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::append::submit_to_partition;
use super::read_level;
use crate::partitions::OwnedPartition;
use crate::service::{PendingRequest, busy};

/// Executes a conditional append on the core that owns the partition. The response is sent asynchronously.
pub(crate) fn handle(
    pending: PendingRequest,
    owned: Rc<OwnedPartition>,
    request: AppendIf,
    payload: &[u8],
) {
    // A log with weaker durability can lose records that a writer has read, and then reuse their offsets for other
    // records.
    let durability = owned.config().durability;
    if durability != Durability::Synced {
        let text = format!(
            "a conditional append requires a log with `synced` durability, but {} has `{durability}`",
            owned.name()
        );
        return pending.refuse(ErrorReply::new(ErrorCode::DurabilityUnavailable, text));
    }
    if !owned.partition().is_ok_and(|it| it.watermarks().end < request.expected_end) {
        return submit(pending, &owned, request, payload);
    }
    // The writer expects an offset beyond this partition's end. It may have read newer records from a new leader that
    // this node does not know about, so confirm the leadership first.
    let payload = payload.to_vec();
    let task = async move {
        match read_level::confirm(&pending, &owned).await {
            Ok(()) => submit(pending, &owned, request, &payload),
            Err(error) => pending.refuse(error),
        }
    };
    spawn(task).detach(); // The task owns the request.
}

fn submit(pending: PendingRequest, owned: &OwnedPartition, request: AppendIf, payload: &[u8]) {
    let AppendIf { log, partition, expected_end, waits_for_all } = request;
    let acks = if waits_for_all { Acks::All } else { Acks::Quorum };
    let append = Append { log, partition, durability: Some(Durability::Synced), acks };
    if let Err(deferred) = submit_to_partition(pending, owned, append, Some(expected_end), payload)
    {
        deferred.pending.refuse(busy(deferred.reason));
    }
}
