//! The append path, which synchronously copies batches from a frame into the partition's write group buffer.
//!
//! On the owning core, a frame of `n` bytes has the following costs. The kernel copies `n` bytes into the receive
//! buffer, with one system call per full buffer. The log copies the payload once into the write group buffer while
//! verifying it. The response takes about 90 bytes in a vector that is shared by all responses of the same group
//! commit. No request or record needs its own message, task or allocation. On any other core, an append costs one more
//! copy of the payload and two messages.

use std::rc::Rc;

use pyralog_log::batch::{Items, has_large_records};
use pyralog_log::ids::Offset;
use pyralog_log::partition::{AppendError, ImmediateAppendResult, PartitionAppendRequest};
use pyralog_runtime::spawn;
use pyralog_wire::message::Append;
use pyralog_wire::{ErrorCode, ErrorReply, Kind};

use super::read_level::unconfirmed_leader;
use super::{erase, large_records, mirror};
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::protocols::kafka::conversion;
use crate::sequencers::ids::IdShortage;
use crate::service::PendingRequest;
use crate::shard::in_flight::PendingOperation;
use crate::shard::{CoreContext, Shard};
use crate::stripes;
use crate::{compression, encryption};

/// An append that cannot be accepted at the moment. It has had no effect, and can be retried.
pub(crate) struct DeferredAppend {
    pub(crate) pending: PendingRequest,
    pub(crate) reason: &'static str,
}

/// A guard that aborts the process if a partition panics during an append. After such a panic the partition's state is
/// unknown, but acknowledged records are safe on disk.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                "a partition panicked during an append: aborting the process to protect the data on disk"
            );
            std::process::abort();
        }
    }
}

/// Submits the batches in `payload` to the partition. The response is sent asynchronously, once they reach the
/// durability that `append` requests. With `expected_end`, the append is conditional.
pub(crate) fn submit_to_partition(
    pending: PendingRequest,
    owned: &OwnedPartition,
    append: Append,
    expected_end: Option<Offset>,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    if let Err(error) = stripes::append::check_batches(owned, payload) {
        pending.refuse(error);
        return Ok(());
    }
    submit_batches(pending, owned, append, expected_end, payload)
}

/// Submits batches like [`submit_to_partition`], but also accepts references to [stripes].
pub(crate) fn submit_batches(
    pending: PendingRequest,
    owned: &OwnedPartition,
    append: Append,
    expected_end: Option<Offset>,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    let shard = Rc::clone(pending.shard());
    let may_erase = pending.kind() == Kind::EraseRecords;
    let harmless = match if may_erase { Ok(None) } else { erase::without_markers(payload) } {
        Ok(harmless) => harmless,
        Err(error) => {
            pending.refuse(error);
            return Ok(());
        }
    };
    let payload = harmless.as_deref().unwrap_or(payload);
    let key = owned.partition().ok().and_then(|partition| partition.config().key.clone());
    let is_made = pending.has_made_batches();
    let replaced =
        conversion::convert_for_append(&owned.config(), payload).transpose().and_then(|columns| {
            let compressed = compression::compress_for_append(
                &shard.core,
                owned,
                columns.as_deref().unwrap_or(payload),
            )?;
            let columns = compressed.or(columns);
            let encrypted = encryption::encrypt_for_append(
                key.as_ref(),
                columns.as_deref().unwrap_or(payload),
                is_made,
            )?;
            Ok(encrypted.or(columns))
        });
    let replaced = match replaced {
        Ok(replaced) => replaced,
        Err(error) => {
            pending.refuse(ErrorReply::new(ErrorCode::InvalidBatch, error.to_string()));
            return Ok(());
        }
    };
    let (payload, is_verified) = (replaced.as_deref().unwrap_or(payload), is_made || key.is_some());
    if let Err(error) = check_batches(&shard.core, owned, payload) {
        pending.refuse(error);
        return Ok(());
    }
    let level = append.durability.unwrap_or(owned.config().durability);
    let both = owned.partition().and_then(|partition| Ok((partition, shard.ids.record_ids()?)));
    let (partition, mut ids) = match both {
        Ok(both) => both,
        Err(error) => {
            pending.refuse(error);
            return Ok(());
        }
    };
    let operation = PendingOperation::Append { pending, level, bytes: payload.len() as u64 };
    let key = shard.operations.insert(operation);
    let guard = AbortOnPanic;
    let ticket = PendingOperation::ticket(key);
    let wanted = PartitionAppendRequest {
        batches: payload,
        is_verified,
        level,
        acks: append.acks,
        expected_end,
        ticket,
    };
    let now = partition.append_with_ids(wanted, &mut ids);
    drop(guard);
    match now {
        ImmediateAppendResult::Pending => {}
        ImmediateAppendResult::Done(appended) => {
            shard.operations.complete_append(&shard.core, key, Ok(appended));
        }
        ImmediateAppendResult::Refused(AppendError::Busy) => {
            let operation = shard.operations.remove(key);
            if let Some(PendingOperation::Append { pending, .. }) = operation {
                let reason = match ids.id_shortage() {
                    Some(IdShortage::Persistent(error)) => {
                        pending.refuse(error);
                        return Ok(());
                    }
                    Some(IdShortage::Temporary) => "record ids are being reserved",
                    None => "the partition's buffers are full",
                };
                return Err(DeferredAppend { pending, reason });
            }
        }
        ImmediateAppendResult::Refused(error) => reject(shard, owned, key, error),
    }
    Ok(())
}

/// Completes an append that the partition has rejected.
///
/// An error that reports missing batches tells the producer that none of its earlier attempts succeeded, and the
/// producer then resends the records in a new session. A deposed leader lacks the batches that its successor has stored,
/// so these errors require confirmed leadership.
fn reject(shard: Rc<Shard>, owned: &OwnedPartition, key: u64, error: AppendError) {
    let is_missing = matches!(error, AppendError::SequenceGap { .. } | AppendError::UnknownSession);
    let leading = owned.led_epoch().as_ref().filter(|_| is_missing).map(LeaderEpoch::leading);
    let Some(leading) = leading else {
        return shard.operations.complete_append(&shard.core, key, Err(error));
    };
    let task = async move {
        if leading.confirm().await {
            return shard.operations.complete_append(&shard.core, key, Err(error));
        }
        let operation = shard.operations.remove(key);
        if let Some(PendingOperation::Append { pending, .. }) = operation {
            pending.refuse(unconfirmed_leader());
        }
    };
    spawn(task).detach(); // The task owns the operation.
}

/// Checks that the log and every node of the cluster accept these batches.
fn check_batches(
    core: &CoreContext,
    owned: &OwnedPartition,
    payload: &[u8],
) -> Result<(), ErrorReply> {
    mirror::check_writer(core, owned, payload)?;
    if has_large_records(payload) {
        return large_records::check_allowed(core, owned);
    }
    oversized_batch_error(core, payload).map_or(Ok(()), Err)
}

/// Returns an error if a batch is too large for an older node of the cluster to replicate.
fn oversized_batch_error(core: &CoreContext, payload: &[u8]) -> Option<ErrorReply> {
    let most = core.directory()?.members().limits().batch_bytes as usize;
    if payload.len() <= most {
        return None;
    }
    let batches = Items::new(payload).batches().flatten();
    let longest = batches.map(|batch| batch.bytes().len()).max().filter(|len| *len > most)?;
    let text = format!(
        "the batch has {longest} bytes, but an older node of the cluster accepts at most {most}: \
         send smaller batches, or upgrade that node"
    );
    Some(ErrorReply::new(ErrorCode::BatchTooLarge, text))
}
