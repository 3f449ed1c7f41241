//! Replaces the references in a fetch response with the batches that they refer to.

use std::rc::Rc;

use pyralog_log::batch::{Batch, Items, seal_after_gap};
use pyralog_log::ids::PartitionId;
use pyralog_log::partition::ReadError;
use pyralog_runtime::buffer::BufferMut;
use pyralog_wire::message::{Fetch, FetchFrom, ReadLevel};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::reference::Reference;
use super::{Stripes, call};
use crate::partitions::OwnedPartition;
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

/// Reads envelopes, and keeps the last response for the references that follow.
struct EnvelopeReader<'a> {
    shard: &'a Rc<Shard>,
    stripes: Option<Stripes>,
    last: Option<(PartitionId, CoreReply)>,
}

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
    let mut reader = EnvelopeReader { shard, stripes: Stripes::of(shard, owned), last: None };
    let (mut resolved, mut end) = (BufferMut::with_capacity(bytes), None);
    for (index, batch) in batches.iter().enumerate() {
        match Reference::decode(batch) {
            None => resolved.extend_from_slice(batch.bytes()),
            Some(reference) => match reader.copy(reference, &batches[index..], &mut resolved).await
            {
                Ok(()) => {}
                Err(error) if index == 0 => return Err(error),
                Err(_) => break,
            },
        }
        end = Some(batch.header().next_offset());
    }
    let Some(end) = end else { return Ok(reply) };
    if let Response::Fetch(fetched) | Response::FetchBatch(fetched) = &mut reply.response {
        fetched.next_offset = end;
    }
    reply.reservation.iter_mut().for_each(|hold| hold.resize(resolved.len() as u64));
    Ok(CoreReply { payload: Payload::Slices(vec![resolved.freeze().into()]), ..reply })
}

impl EnvelopeReader<'_> {
    /// Appends the batch for `reference`, which is in the first of `batches`, sealed like that reference.
    async fn copy(
        &mut self,
        reference: Reference,
        batches: &[Batch<'_>],
        out: &mut BufferMut,
    ) -> Result<(), ErrorReply> {
        let header = batches[0].header();
        let offsets = header.owner.base_offset..header.next_offset();
        let corrupt = || read_error(&ReadError::Corrupt { offsets: offsets.clone() });
        if self.find(reference).is_none() {
            self.fetch(reference, batches).await.map_err(|error| {
                if error.is(ErrorCode::DataDamaged) {
                    return corrupt();
                }
                let (start, end) = (offsets.start, offsets.end);
                busy(&format!(
                    "the copyset of the records {start} to {end} is unavailable ({error})"
                ))
            })?;
        }
        let start = out.len();
        out.extend_from_slice(
            self.find(reference).and_then(|it| reference.open(&it)).ok_or_else(corrupt)?,
        );
        seal_after_gap(&mut out.as_mut_slice()[start..], header.owner, header.gap_before);
        Ok(())
    }

    /// Returns the envelope for `reference`, if the last response has it.
    fn find(&self, reference: Reference) -> Option<Batch<'_>> {
        let (_, reply) = self.last.as_ref().filter(|(stripe, _)| *stripe == reference.stripe)?;
        let mut envelopes =
            reply.payload.pieces().flat_map(|it| Items::new(it).batches().flatten());
        envelopes.find(|envelope| envelope.header().owner.base_offset == reference.offset)
    }

    /// Fetches the envelope for `reference`, and those for the following references to the same stripe.
    async fn fetch(
        &mut self,
        reference: Reference,
        batches: &[Batch<'_>],
    ) -> Result<(), ErrorReply> {
        self.last = None;
        let log = self.stripes.as_ref().ok_or(ErrorCode::UnknownLog)?.log;
        let partition = reference.stripe;
        let block =
            batches.iter().filter_map(Reference::decode).take_while(|it| it.stripe == partition);
        let bytes_max = block.take(ENVELOPES_MAX).map(|it| it.len + ENVELOPE_BYTES).sum();
        let from = FetchFrom::Offset(reference.offset);
        let fetch =
            |level| Fetch { log, partition, from, bytes_min: 0, bytes_max, wait_ms: 0, level };
        if self.shard.directory.as_ref().is_some_and(|it| it.keeps(log, partition)) {
            // An error means that the local replica lags, or cannot be read.
            let local = call(self.shard, fetch(ReadLevel::Eventual).into()).await;
            self.last = local.ok().map(|reply| (partition, reply));
        }
        if self.find(reference).is_none() {
            self.last =
                Some((partition, call(self.shard, fetch(ReadLevel::Committed).into()).await?));
        }
        self.find(reference).map(drop).ok_or_else(|| ErrorCode::OffsetOutOfRange.into())
    }
}
