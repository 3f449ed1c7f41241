//! Reads the batch for a reference from its stripe.

use std::rc::Rc;

use pyralog_log::batch::Items;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_wire::message::{Fetch, FetchFrom, ReadLevel};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::call;
use super::reference::Reference;
use crate::service::CoreReply;
use crate::shard::Shard;

/// Reads envelopes, and keeps the last response for the references that follow.
pub(super) struct EnvelopeReader<'a> {
    shard: &'a Rc<Shard>,
    /// The log of the stripes.
    log: LogId,
    last: Option<(PartitionId, CoreReply)>,
    /// Whether a local replica has lacked an envelope. It waits before it reports that, so no other one is tried.
    is_lagging: bool,
}

impl<'a> EnvelopeReader<'a> {
    pub(super) const fn new(shard: &'a Rc<Shard>, log: LogId) -> Self {
        Self { shard, log, last: None, is_lagging: false }
    }

    /// Returns the unsealed batch for `reference`, or `None` if its stripe certainly has removed or lost it. If a fetch is
    /// needed, it requests `bytes_max()` bytes.
    ///
    /// # Errors
    /// Fails if the stripe is unavailable, or the envelope is corrupt.
    pub(super) async fn read(
        &mut self,
        reference: Reference,
        bytes_max: impl FnOnce() -> u32,
    ) -> Result<Option<&[u8]>, ErrorReply> {
        if self.find(reference).is_none() {
            self.fetch(reference, bytes_max()).await?;
        }
        Ok(self.find(reference))
    }

    fn find(&self, reference: Reference) -> Option<&[u8]> {
        let (_, reply) = self.last.as_ref().filter(|(stripe, _)| *stripe == reference.stripe)?;
        let mut envelopes =
            reply.payload.pieces().flat_map(|it| Items::new(it).batches().flatten());
        envelopes.find_map(|envelope| reference.open(&envelope))
    }

    /// Tries the cheapest source first. A local replica may lag, and so may a leader that has not confirmed its epoch.
    async fn fetch(&mut self, reference: Reference, bytes_max: u32) -> Result<(), ErrorReply> {
        let (log, partition, from) =
            (self.log, reference.stripe, FetchFrom::Offset(reference.offset));
        let is_local = !self.is_lagging
            && self.shard.core.directory().is_some_and(|it| it.keeps(log, partition));
        let levels = [ReadLevel::Eventual, ReadLevel::Committed, ReadLevel::Linearizable];
        for level in levels.into_iter().skip(usize::from(!is_local)) {
            self.last = None;
            let fetch = Fetch { log, partition, from, bytes_min: 0, bytes_max, wait_ms: 0, level };
            match call(self.shard, fetch.into()).await {
                Ok(reply) => self.last = Some((partition, reply)),
                Err(error)
                    if level == ReadLevel::Eventual || error.is(ErrorCode::OffsetOutOfRange) => {}
                Err(error) => return Err(error),
            }
            if self.find(reference).is_some() {
                break;
            }
            self.is_lagging |= level == ReadLevel::Eventual;
        }
        Ok(())
    }
}
