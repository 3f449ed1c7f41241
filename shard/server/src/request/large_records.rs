//! Keeps large records out of logs that do not allow them, and away from nodes and clients that cannot decode them.

use pyralog_log::batch::{Flags, Items};
use pyralog_wire::message::LogProperty;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, Response};

use crate::partitions::OwnedPartition;
use crate::service::{CoreReply, Payload};
use crate::shard::CoreContext;

/// Checks that a log accepts large records. A log can have properties only if all nodes support large records.
pub(super) fn check_allowed(core: &CoreContext, owned: &OwnedPartition) -> Result<(), ErrorReply> {
    let name = owned.name();
    let cause = if owned.config().integrity != Integrity::None {
        format!("{name} has proofs, which do not support large records")
    } else if !LogProperty::allow_large_records(core.catalog.borrow().properties(owned.log())) {
        format!("allow large records with `pyralog log alter {name} --large-records on`")
    } else {
        return Ok(());
    };
    let text = format!(
        "a record has a value over 4 MiB, more than 64 headers, or headers over 256 KiB: {cause}"
    );
    Err(ErrorReply::new(ErrorCode::BatchTooLarge, text))
}

/// Returns whether a response contains large records.
pub(crate) fn are_in(reply: &CoreReply) -> bool {
    let mut batches = reply.payload.pieces().flat_map(|it| Items::new(it).batches().flatten());
    matches!(
        reply.response,
        Response::Fetch(_) | Response::FetchKey(_) | Response::FetchEncrypted(_)
    ) && batches.any(|batch| batch.header().flags.contains(Flags::LARGE))
}

/// Ends a response before its first large record, for a client that cannot decode such records.
///
/// # Errors
/// Fails if no earlier record remains, or if the response cannot be shortened.
pub(crate) fn cut_before_first(mut reply: CoreReply) -> Result<CoreReply, ErrorReply> {
    let mut kept = Vec::new();
    for batch in reply.payload.pieces().flat_map(|it| Items::new(it).batches().flatten()) {
        if !batch.header().flags.contains(Flags::LARGE) {
            kept.push(batch.bytes().to_vec().into());
        } else if let (Response::Fetch(fetched), [_, ..]) = (&mut reply.response, &kept[..]) {
            fetched.next_offset = batch.header().covered_from();
            break;
        } else {
            let text = "the log has large records (over 4 MiB or with more than 64 headers), which this \
                        client cannot read: upgrade the client to Pyralog 0.3 or later";
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, text));
        }
    }
    Ok(CoreReply { payload: Payload::Bytes(kept), ..reply })
}
