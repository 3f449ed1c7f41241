//! Replaces the references in a fetch response with the batches that they refer to.

use std::rc::Rc;

use pyralog_log::batch::{Batch, BatchHeader, Items, seal_after_gap};
use pyralog_log::partition::{ReadError, Watermarks};
use pyralog_runtime::buffer::BufferMut;
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::Stripes;
use super::envelopes::EnvelopeReader;
use super::reference::Reference;
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::request::errors::read_error;
use crate::service::{CoreReply, Outcome, Payload, busy};
use crate::shard::Shard;

/// The minimum ratio between the bytes of a response and the bytes that are read from the partition for it. References
/// are far smaller than their batches, so reading as many bytes as the response may have would mostly be wasted.
pub(crate) const EXPANSION_MIN: usize = 8;

/// The bytes that an envelope adds to a batch: its header, and the commit mark of its write group.
const ENVELOPE_BYTES: u32 = 192;
/// The maximum number of envelopes to fetch at a time. It bounds the search for each of them in the response.
const ENVELOPES_MAX: usize = 64;

/// Resolves the references in a response. Shortens it to `bytes_max`, but keeps at least one batch. It also ends before a
/// batch that is unavailable.
///
/// # Errors
/// Fails if the first batch is unavailable.
pub(crate) async fn resolve(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    mut reply: CoreReply,
    bytes_max: usize,
) -> Outcome {
    let len_of = |batch: &Batch<'_>| {
        Reference::decode(batch).map_or(batch.bytes().len(), |reference| reference.len as usize)
    };
    let (mut batches, mut bytes) = (Vec::new(), 0);
    for batch in reply.payload.pieces().flat_map(|piece| Items::new(piece).batches().flatten()) {
        if bytes > 0 && bytes + len_of(&batch) > bytes_max {
            break;
        }
        bytes += len_of(&batch);
        batches.push(batch);
    }
    let Some(first) = batches.first().map(|batch| batch.header().covered_from()) else {
        return Ok(reply);
    };
    reply.reservation.iter_mut().for_each(|hold| hold.resize(bytes as u64));
    let mut reader = Stripes::of(&shard.core, owned).map(|it| EnvelopeReader::new(shard, it.log));
    let (mut resolved, mut end) = (BufferMut::with_capacity(bytes), first);
    for (index, batch) in batches.iter().enumerate() {
        match copy(reader.as_mut(), &batches[index..], &mut resolved).await {
            Ok(()) => end = batch.header().next_offset(),
            Err(cause) if index == 0 => return Err(explain(owned, batch.header(), cause).await),
            Err(_) => break,
        }
    }
    if let Response::Fetch(fetched) | Response::FetchBatch(fetched) = &mut reply.response {
        fetched.next_offset = end;
    }
    Ok(CoreReply { payload: Payload::Slices(vec![resolved.freeze().into()]), ..reply })
}

/// Appends the first of `batches` to `out`, or the batch that it refers to. Fails with `None` if that batch is gone.
async fn copy(
    reader: Option<&mut EnvelopeReader<'_>>,
    batches: &[Batch<'_>],
    out: &mut BufferMut,
) -> Result<(), Option<ErrorReply>> {
    let (header, start) = (batches[0].header(), out.len());
    let Some(reference) = Reference::decode(&batches[0]) else {
        out.extend_from_slice(batches[0].bytes());
        return Ok(());
    };
    let block = batches.iter().filter_map(Reference::decode).take(ENVELOPES_MAX);
    let block = block.take_while(|it| it.stripe == reference.stripe);
    let reader = reader.ok_or(Some(ErrorCode::UnknownLog.into()))?;
    let batch = reader.read(reference, || block.map(|it| it.len + ENVELOPE_BYTES).sum()).await;
    out.extend_from_slice(batch.map_err(Some)?.ok_or(None)?);
    seal_after_gap(&mut out.as_mut_slice()[start..], header.owner, header.gap_before);
    Ok(())
}

/// Returns the error for a reference that [`copy`] could not resolve.
async fn explain(
    owned: &OwnedPartition,
    header: &BatchHeader,
    cause: Option<ErrorReply>,
) -> ErrorReply {
    let (start, end) = (header.owner.base_offset, header.next_offset());
    let corrupt = read_error(&ReadError::Corrupt { offsets: start..end });
    match cause {
        Some(error) if error.is(ErrorCode::DataDamaged) => return corrupt,
        Some(error) => {
            return busy(&format!(
                "the copyset of the records {start} to {end} is unavailable ({error})"
            ));
        }
        None => {}
    }
    // Only the current leader knows whether the records were removed on purpose.
    let leading = owned.led_epoch().as_ref().map(LeaderEpoch::leading);
    let is_current = if let Some(leading) = leading { leading.confirm().await } else { false };
    match owned.partition().map(|partition| partition.watermarks()) {
        Ok(Watermarks { low, high, .. }) if end <= low => {
            read_error(&ReadError::OutOfRange { low, high })
        }
        _ if is_current => corrupt,
        _ => busy(&format!(
            "the records {start} to {end} are not in their copyset, and only the leader knows why"
        )),
    }
}
