//! Appends: from the bytes of a frame into the partition's group buffer, at once.
//!
//! Sketch for a frame of `n` bytes on the owning core: the kernel copies `n` bytes into the receive buffer (one system
//! call per buffer full), the log copies the payload once into the group buffer while it verifies it, and the answer is
//! some 90 bytes in a vector that all answers of the group commit share. No message, no task, no allocation per request
//! or record. On another core than the owner's: one more copy of the payload and two messages.

use std::rc::Rc;

use pyralog_log::batch::Items;
use pyralog_log::partition::{AppendError, AppendNow, Wanted};
use pyralog_wire::message::Append;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::encryption;
use crate::partitions::Owned;
use crate::protocols::kafka::bodies;
use crate::sequencers::ids::Wanting;
use crate::service::PendingRequest;
use crate::shard::Shard;
use crate::shard::in_flight::PendingOperation;

/// There is no room for an append at the moment; nothing was done.
pub(crate) struct NoRoom {
    pub(crate) pending: PendingRequest,
    pub(crate) reason: &'static str,
}

/// Ends the process if a partition panics in the middle of an append: its state is unknown then, and what was
/// acknowledged is safe on disk.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                "a partition panicked during an append: the process ends to keep what is on disk true"
            );
            std::process::abort();
        }
    }
}

/// Takes the batches of `payload`. The answer comes by itself, when they are as safe as `append` asks for.
pub(crate) fn take(
    pending: PendingRequest,
    owned: &Owned,
    append: Append,
    payload: &[u8],
) -> Result<(), NoRoom> {
    let shard = Rc::clone(pending.shard());
    let key = owned.partition().ok().and_then(|partition| partition.config().key.clone());
    let is_made = pending.has_made_batches();
    let replaced =
        bodies::for_log(&shard, &owned.config(), payload).transpose().and_then(|columns| {
            let encrypted =
                encryption::for_log(key.as_ref(), columns.as_deref().unwrap_or(payload), is_made)?;
            Ok(encrypted.or(columns))
        });
    let replaced = match replaced {
        Ok(replaced) => replaced,
        Err(error) => {
            pending.refuse(ErrorReply::new(ErrorCode::InvalidBatch, error.to_string()));
            return Ok(());
        }
    };
    let (payload, is_sound) = (replaced.as_deref().unwrap_or(payload), is_made || key.is_some());
    if let Some(error) = too_long(&shard, payload) {
        pending.refuse(error);
        return Ok(());
    }
    let level = append.durability.unwrap_or(owned.config().durability);
    let both = owned.partition().and_then(|partition| Ok((partition, shard.record_ids()?)));
    let (partition, mut ids) = match both {
        Ok(both) => both,
        Err(error) => {
            pending.refuse(error);
            return Ok(());
        }
    };
    let operation = PendingOperation::Append { pending, level, bytes: payload.len() as u64 };
    let key = shard.flights.borrow_mut().insert(operation);
    let guard = AbortOnPanic;
    let ticket = PendingOperation::ticket(key);
    let wanted = Wanted { batches: payload, is_sound, level, acks: append.acks, ticket };
    let now = partition.append_with_ids(wanted, &mut ids);
    drop(guard);
    match now {
        AppendNow::Pending => {}
        AppendNow::Done(appended) => shard.landed(key, Ok(appended)),
        AppendNow::Refused(AppendError::Busy) => {
            let operation = shard.flights.borrow_mut().remove(key);
            if let Some(PendingOperation::Append { pending, .. }) = operation {
                let reason = match ids.wanting() {
                    Some(Wanting::Refused(error)) => {
                        pending.refuse(error);
                        return Ok(());
                    }
                    Some(Wanting::Soon) => "the ids of records are being reserved",
                    None => "the partition's buffers are full",
                };
                return Err(NoRoom { pending, reason });
            }
        }
        AppendNow::Refused(error) => shard.landed(key, Err(error)),
    }
    Ok(())
}

/// Refuses a batch that an older node of the cluster would not take as a replica.
fn too_long(shard: &Shard, payload: &[u8]) -> Option<ErrorReply> {
    let most = shard.directory.as_ref()?.members().limits().batch_bytes as usize;
    if payload.len() <= most {
        return None;
    }
    let batches = Items::new(payload).batches().flatten();
    let longest = batches.map(|batch| batch.bytes().len()).max().filter(|len| *len > most)?;
    let text = format!(
        "a batch of {longest} bytes, and an older node of the cluster takes at most {most}: send smaller ones, or upgrade it"
    );
    Some(ErrorReply::new(ErrorCode::BatchTooLarge, text))
}
