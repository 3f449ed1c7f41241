//! The state machine that tracks the read position in one partition and chooses the action after each fetch response.

use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::batch::BatchError;
use pyralog_formats::ids::{Offset, Timestamp};
use pyralog_wire::message::{FetchFrom, Fetched};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Retry};

use crate::backoff::Backoff;
use crate::config::{OnOutOfRange, StartFrom, Stop};
use crate::limits::READ_FAILURES_MAX;

#[cfg(test)]
mod tests;

/// The action to take after a fetch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Return the received batches, then fetch again.
    Go,
    /// Return the received batches, then stop: the end has been reached.
    Finish,
    /// Fetch again after this delay, over the same connection.
    Retry(Duration),
    /// Wait for this delay, refresh the route, then fetch again.
    Reroute(Duration),
    /// The position is outside the partition's range of offsets. Wait for a seek.
    OutOfRange {
        /// The oldest offset of the partition.
        low: Offset,
        /// The offset after the last committed record.
        high: Offset,
    },
    /// The server reports these records as corrupt. Wait for the application to skip them.
    Damaged {
        /// The offset of the first corrupt record.
        first: Offset,
        /// The offset after the last corrupt record.
        next: Offset,
    },
    /// These records arrived corrupt twice. Wait for the application to skip them. This variant comes from
    /// [`Reading`](crate::host::responses::Reading), which checks the bytes.
    Corrupt {
        /// The offset of the first unreadable record.
        first: Offset,
        /// The offset after the last fetched record.
        next: Offset,
        /// The reason why the batch is invalid.
        source: BatchError,
    },
    /// The server rejected the fetch permanently. Wait for a seek.
    Refused(ErrorReply),
    /// The server's response is invalid, so reading cannot advance.
    Nonsense,
}

/// The read position in one partition. Invariant: the position never moves backwards on its own.
#[derive(Clone, Debug)]
pub struct Cursor {
    at: StartFrom,
    stop: Stop,
    /// The offset at which reading stops, once the first response has determined it.
    end: Option<Offset>,
    on_out_of_range: OnOutOfRange,
    backoff: Backoff,
    failures: u32,
}

impl Cursor {
    /// Creates a cursor that starts at `at`.
    #[must_use]
    pub const fn new(
        at: StartFrom,
        stop: Stop,
        on_out_of_range: OnOutOfRange,
        backoff: Backoff,
    ) -> Self {
        Self { at, stop, end: None, on_out_of_range, backoff, failures: 0 }
    }

    /// Returns the position for the next fetch.
    #[must_use]
    pub(crate) fn from(&self) -> FetchFrom {
        self.at.into()
    }

    /// Returns the offset for the next fetch, if it is known.
    #[must_use]
    pub(crate) const fn offset(&self) -> Option<Offset> {
        match self.at {
            StartFrom::Offset(offset) => Some(offset),
            StartFrom::Earliest | StartFrom::Latest | StartFrom::Time(_) => None,
        }
    }

    /// Returns the offset at which reading stops, once it is known.
    #[must_use]
    pub(crate) const fn end(&self) -> Option<Offset> {
        self.end
    }

    /// Moves the cursor to another position.
    pub(crate) fn seek(&mut self, at: StartFrom) {
        self.at = at;
        self.failures = 0;
    }

    /// Returns whether a batch with these offsets should be returned to the application. A response starts with the
    /// batch that contains the position, so it may include records before the position. Returns `false` if the batch
    /// ends at or before the position, or if it was appended after the cursor's end offset was set.
    #[must_use]
    pub(crate) fn wants(&self, (base, next): (Offset, Offset)) -> bool {
        self.offset().is_none_or(|offset| next > offset) && self.end.is_none_or(|end| base < end)
    }

    /// Returns whether reading can start at a batch whose latest create timestamp is `created`. Always returns `true`
    /// once reading has started, because records need not be ordered by create timestamp.
    #[must_use]
    pub(crate) fn begins_with(&self, created: Timestamp) -> bool {
        match self.at {
            StartFrom::Time(time) => created >= time,
            StartFrom::Earliest | StartFrom::Latest | StartFrom::Offset(_) => true,
        }
    }

    /// Notifies the cursor that a response contains the first batch at which [reading can start](Cursor::begins_with).
    /// `base` is the offset at which reading starts.
    pub(crate) fn begun(&mut self, base: Offset) {
        if matches!(self.at, StartFrom::Time(_)) {
            self.at = StartFrom::Offset(base);
        }
    }

    /// Sets the offset at which a cursor with `Stop::AtEnd` stops, unless it is already set. Call this when the first
    /// response arrives, before its batches are examined.
    pub(crate) fn note_end(&mut self, fetched: &Fetched) {
        if self.stop == Stop::AtEnd && self.end.is_none() {
            self.end = Some(fetched.high);
        }
    }

    /// Advances the cursor after all batches of a response have been examined, and returns the next action.
    pub(crate) fn fetched(&mut self, fetched: &Fetched) -> Next {
        self.note_end(fetched);
        self.failures = 0;
        if self.offset().is_some_and(|offset| fetched.next_offset < offset) {
            return Next::Nonsense;
        }
        // If reading starts at a timestamp that no record has reached yet, keep fetching by timestamp instead of by
        // offset. The server resolves a future timestamp to the current high watermark, but records appended at that
        // offset may still be older than the timestamp.
        if !matches!(self.at, StartFrom::Time(_)) {
            self.at = StartFrom::Offset(fetched.next_offset);
        }
        match self.end {
            Some(end) if fetched.next_offset >= end => Next::Finish,
            _ => Next::Go,
        }
    }

    /// Returns the position of the next fetch, assuming that the records of the arriving response are valid. The next
    /// fetch can then be sent before those records arrive. Returns `None` if the position depends on the records.
    #[must_use]
    pub(crate) fn ahead(&self, fetched: &Fetched) -> Option<FetchFrom> {
        let Fetched { first_offset, next_offset, high, .. } = *fetched;
        if matches!(self.at, StartFrom::Time(_)) {
            return None; // Only the records show whether the start timestamp has been reached.
        }
        let reached = self.offset().unwrap_or(first_offset).max(first_offset);
        let end = self.end.or((self.stop == Stop::AtEnd).then_some(high));
        let goes_on = next_offset > reached && end.is_none_or(|end| next_offset < end);
        goes_on.then_some(FetchFrom::Offset(next_offset))
    }

    /// Handles a rejected fetch and returns the next action.
    pub(crate) fn refused(&mut self, reply: ErrorReply, rng: &mut Rng) -> Next {
        match (reply.code(), reply.detail) {
            (Some(ErrorCode::OffsetOutOfRange), ErrorDetail::OffsetOutOfRange { low, high }) => {
                self.at = match self.on_out_of_range {
                    OnOutOfRange::Error => return Next::OutOfRange { low, high },
                    OnOutOfRange::Earliest => StartFrom::Earliest,
                    OnOutOfRange::Latest => StartFrom::Latest,
                };
                // Retry immediately the first time, then back off, because the partition's offset range may keep moving
                // during the retries.
                self.failures += 1;
                Next::Retry(self.backoff.delay(self.failures - 1, rng))
            }
            // Skipping a corrupt range that ends at the read position would not advance the position, so the consumer
            // would loop forever.
            (Some(ErrorCode::DataDamaged), ErrorDetail::DataDamaged { next, .. })
                if self.offset().is_some_and(|offset| next <= offset) =>
            {
                Next::Nonsense
            }
            (Some(ErrorCode::DataDamaged), ErrorDetail::DataDamaged { first, next }) => {
                Next::Damaged { first, next }
            }
            // The disk or the object store is unavailable. A consumer that tails the log waits until the storage
            // recovers, but a consumer that stops at the end should get the error.
            (Some(ErrorCode::ReadFailed), _)
                if self.stop == Stop::AtEnd && self.failures >= READ_FAILURES_MAX =>
            {
                Next::Refused(reply)
            }
            (_, ErrorDetail::RetryAfter { ms }) => {
                Next::Retry(self.delay(rng).max(Duration::from_millis(ms)))
            }
            _ => match reply.retry {
                Retry::Never => Next::Refused(reply),
                Retry::AfterRefresh => Next::Reroute(self.delay(rng)),
                Retry::Same | Retry::AfterDelay | Retry::UnknownOutcome => {
                    Next::Retry(self.delay(rng))
                }
            },
        }
    }

    /// Handles a fetch that got no response or whose batches arrived corrupt, and returns the next action.
    pub(crate) fn failed(&mut self, rng: &mut Rng) -> Next {
        Next::Reroute(self.delay(rng))
    }

    fn delay(&mut self, rng: &mut Rng) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.backoff.delay(self.failures, rng)
    }
}
