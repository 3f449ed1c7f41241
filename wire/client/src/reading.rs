//! The state machine that decodes the fetch responses of one partition and chooses the next action. It adds checksum
//! verification to `cursor`. A batch that arrives corrupt is fetched once more, because the network or the server's
//! memory may be the cause. A batch that arrives corrupt twice is reported.

use fastrand::Rng;
use pyralog_formats::batch::{Buffer, Decoder};
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::message::{FetchFrom, Fetched, Reply, Response};

use crate::config::StartFrom;
use crate::cursor::{Cursor, Next};
use crate::fetched::{DecodedPayload, FetchedBatch, ReceivedFetch};
use crate::verifying::Answer;

/// The state machine for reading one partition. Invariant: a record is never returned twice, except after a seek.
pub struct Reading {
    partition: PartitionId,
    cursor: Cursor,
    decoder: Decoder,
    /// Whether the last response was corrupt. A second corrupt response in a row is a failure.
    corrupt: bool,
    /// Whether batches are hashed for verification.
    hashes: bool,
    hashed: Option<Answer>,
}

impl Reading {
    /// Creates a state machine that reads `partition` from the position of `cursor`.
    #[must_use]
    pub fn new(partition: PartitionId, cursor: Cursor) -> Self {
        Self {
            partition,
            cursor,
            decoder: Decoder::new(),
            corrupt: false,
            hashes: false,
            hashed: None,
        }
    }

    /// Enables the hashing of batches; see [`Reading::take_hashed`].
    #[must_use]
    pub(crate) fn hashing(self) -> Self {
        Self { hashes: true, ..self }
    }

    /// Removes and returns the batch hashes of the last response, for a [`crate::verifying::Verifier`]. A second call
    /// returns `None`.
    pub(crate) fn take_hashed(&mut self) -> Option<Answer> {
        self.hashed.take()
    }

    /// Returns the position for the next fetch.
    #[must_use]
    pub(crate) fn from(&self) -> FetchFrom {
        self.cursor.from()
    }

    /// Returns the offset for the next fetch, if it is known.
    #[must_use]
    pub const fn offset(&self) -> Option<Offset> {
        self.cursor.offset()
    }

    /// Returns the position to prefetch; see [`Cursor::ahead`]. When the next response is needed, use the prefetched
    /// response only if it starts at [`Reading::from`]. Otherwise discard it.
    #[must_use]
    pub(crate) fn ahead(&self, fetched: &Fetched) -> Option<FetchFrom> {
        self.cursor.ahead(fetched)
    }

    /// Returns the size limit for the next fetch, at most `bytes_max`. After a corrupt response, the fetch is limited
    /// to a single batch, so that a second failure affects only that batch and not its neighbors.
    #[must_use]
    pub(crate) const fn bytes_max(&self, bytes_max: u32) -> u32 {
        if self.corrupt { 1 } else { bytes_max }
    }

    /// Moves to another position.
    pub(crate) fn seek(&mut self, to: StartFrom) {
        self.corrupt = false;
        self.cursor.seek(to);
    }

    /// Handles a fetch response. Returns the batches to deliver, in order, and the next action.
    pub fn answered(
        &mut self,
        (reply, payload): (Reply, Option<Buffer>),
        rng: &mut Rng,
    ) -> (Vec<FetchedBatch>, Next) {
        match reply {
            Reply::Done(Response::Fetch(fetched)) => {
                self.fetched(&fetched, payload.unwrap_or_default(), rng)
            }
            Reply::Refused(reply) => (Vec::new(), self.cursor.refused(reply, rng)),
            Reply::Done(_) => (Vec::new(), Next::Nonsense),
        }
    }

    /// Handles a fetch that got no response, and returns the next action.
    pub(crate) fn failed(&mut self, rng: &mut Rng) -> Next {
        self.cursor.failed(rng)
    }

    /// Decodes a successful response. Takes ownership of the payload, so that only the decoded batches hold its buffer.
    /// The buffer can then be reused as soon as the batches are dropped.
    fn fetched(
        &mut self,
        fetched: &Fetched,
        payload: Buffer,
        rng: &mut Rng,
    ) -> (Vec<FetchedBatch>, Next) {
        self.cursor.note_end(fetched);
        let asked = self.cursor.offset();
        let mut batches = Vec::new();
        let hashes = self.hashes.then_some(&mut batches);
        let (partition, cursor) = (self.partition, &self.cursor);
        let arrived = ReceivedFetch { partition, fetched, payload: &payload, cursor };
        let opened = arrived.open(&mut self.decoder, hashes);
        drop(payload);
        if let Some(base) = opened.begins {
            self.cursor.begun(base);
        }
        let (handed_out, next) = self.opened(fetched, opened, rng);
        if self.hashes {
            let next = self.cursor.offset();
            // If the response was partly corrupt, drop the hashes of the batches that will be fetched again.
            batches.retain(|batch| next.is_none_or(|next| batch.offsets.end <= next));
            let (end, high) = (self.cursor.end(), fetched.high);
            self.hashed = Some(Answer { asked, next, end, high, batches });
        }
        (handed_out, next)
    }

    /// Advances the cursor according to the decoded payload.
    fn opened(
        &mut self,
        fetched: &Fetched,
        opened: DecodedPayload,
        rng: &mut Rng,
    ) -> (Vec<FetchedBatch>, Next) {
        let Some((first, source)) = opened.fault else {
            self.corrupt = false;
            return (opened.batches, self.cursor.fetched(fetched));
        };
        // Deliver the valid batches before the corrupt one. The batches after it are fetched again.
        let first = self.cursor.offset().map_or(first, |asked| asked.max(first));
        self.cursor.seek(StartFrom::Offset(first));
        let next = if std::mem::replace(&mut self.corrupt, true) {
            Next::Corrupt { first, next: fetched.next_offset, source }
        } else {
            self.cursor.failed(rng)
        };
        (opened.batches, next)
    }
}

impl std::fmt::Debug for Reading {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = formatter.debug_struct("Reading");
        debug.field("partition", &self.partition).field("cursor", &self.cursor);
        debug.field("corrupt", &self.corrupt).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
