//! Appends that belong to a transaction.
//!
//! The request names its transactional id, so that the account's permission on that id can be checked. A producer has
//! only one such request in flight per partition. These requests therefore need no queue, and are routed like any other
//! request.

use pyralog_groups::producer_id::Owner;
use pyralog_log::batch::{Flags, Items};
use pyralog_log::durability::Durability;
use pyralog_log::ids::LogId;
use pyralog_wire::message::{Acks, Append, AppendInTransaction};
use pyralog_wire::name::is_internal;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, LogStorage};

use super::append::submit_to_partition;
use crate::partitions::OwnedPartition;
use crate::service::{PendingRequest, busy};
use crate::shard::CoreContext;

/// Executes the append on the core that owns the partition. The response is sent asynchronously.
pub(crate) fn handle(
    pending: PendingRequest,
    owned: &OwnedPartition,
    request: &AppendInTransaction,
    payload: &[u8],
) {
    let AppendInTransaction { log, partition, .. } = *request;
    if let Err(error) =
        check_log(&pending.shard().core, log).and_then(|()| check_batches(request, payload))
    {
        return pending.refuse(error);
    }
    // Require `synced` durability for a durable log. If a crash lost acknowledged records, the commit marker would
    // publish only a part of the transaction.
    let durability = (owned.config().storage != LogStorage::Memory).then_some(Durability::Synced);
    let append = Append { log, partition, durability, acks: Acks::Quorum };
    if let Err(deferred) = submit_to_partition(pending, owned, append, None, payload) {
        deferred.pending.refuse(busy(deferred.reason));
    }
}

/// Checks that transactions may write to a log.
pub(crate) fn check_log(core: &CoreContext, log: LogId) -> Result<(), ErrorReply> {
    let catalog = core.catalog.borrow();
    let Some(entry) = catalog.get(log) else { return Ok(()) };
    let kind = match entry.config.integrity {
        _ if is_internal(&entry.name) => "an internal log",
        _ if catalog.space(log).is_some() => "a key-value space",
        Integrity::None => return Ok(()),
        _ => "a log with proofs",
    };
    let text = format!("transactions cannot write to {}, which is {kind}", entry.name);
    Err(ErrorReply::new(ErrorCode::InvalidRequest, text))
}

/// Checks that the batches are transactional records in the producer session of the request's transactional id.
fn check_batches(request: &AppendInTransaction, payload: &[u8]) -> Result<(), ErrorReply> {
    // A negative producer id is not bound to a transactional id, and could name the session of any other producer.
    if request.producer < 0 {
        return Err(ErrorReply::new(ErrorCode::InvalidRequest, "the producer id is negative"));
    }
    let own = Owner::Transaction(&request.id).session(request.producer, 0).id;
    for batch in Items::new(payload).batches() {
        let batch = batch.map_err(|it| ErrorReply::new(ErrorCode::InvalidBatch, it.to_string()))?;
        let header = batch.header();
        let flags = header.flags.without(Flags::LARGE);
        if flags != Flags::TRANSACTIONAL || header.session.is_none_or(|it| it.id != own) {
            let text = "each batch must have only the transactional flag, and the producer session of its transaction";
            return Err(ErrorReply::new(ErrorCode::InvalidBatch, text));
        }
    }
    Ok(())
}
