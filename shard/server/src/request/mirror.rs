//! Fences the writers of a mirrored log: producers while it is a mirror, and the mirroring process after its promotion.

use pyralog_log::batch::{BatchHeader, Items};
use pyralog_wire::message::LogProperty;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::partitions::OwnedPartition;
use crate::shard::CoreContext;

/// Checks that the properties of a log allow these batches. A log with both properties accepts no records.
pub(super) fn check_writer(
    core: &CoreContext,
    owned: &OwnedPartition,
    payload: &[u8],
) -> Result<(), ErrorReply> {
    let catalog = core.catalog.borrow();
    let source = catalog.property(owned.log(), LogProperty::MIRROR);
    let is_promoted = catalog.property(owned.log(), LogProperty::PROMOTED).is_some();
    if source.is_none() && !is_promoted {
        return Ok(());
    }
    let name = owned.name();
    for batch in Items::new(payload).batches().flatten() {
        let header = batch.header();
        let (refusal, text) = match source {
            _ if header.is_sealed() && is_promoted => {
                (ErrorCode::Denied, format!("{name} was promoted, and is no longer a mirror"))
            }
            Some(source) if !header.is_sealed() && !ends_transaction(owned, header)? => {
                // A marker would take an offset that belongs to the source. After this code, a coordinator omits the marker.
                let refusal =
                    header.outcome().map_or(ErrorCode::Denied, |_| ErrorCode::InvalidRequest);
                (refusal, format!("{name} is read-only, because it mirrors {source}"))
            }
            _ => continue,
        };
        return Err(ErrorReply::new(refusal, text));
    }
    Ok(())
}

/// Returns whether a batch is the marker of a transaction that was open when the log became a mirror.
fn ends_transaction(owned: &OwnedPartition, header: &BatchHeader) -> Result<bool, ErrorReply> {
    let Some(session) = header.session.filter(|_| header.outcome().is_some()) else {
        return Ok(false);
    };
    Ok(owned.partition()?.open_transaction_end(session.id).is_some())
}
