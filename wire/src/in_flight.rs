//! Tracks requests in flight and the credit that limits them. Client and server count by the same rule.
//!
//! A request is in flight from its first byte until its reply. A new request may start under two conditions: fewer than
//! `credit_requests` requests are in flight, and all frames in flight, including the new one, total at most
//! `credit_bytes`. A request may always start if no other request is in flight, so a single large frame never waits
//! forever.

use crate::limits::CREDIT_REQUESTS_MAX;
use crate::slab::GenerationalSlab;

/// The limits on the requests in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credit {
    /// The maximum number of requests. It is clamped to the range from 1 to [`CREDIT_REQUESTS_MAX`].
    pub requests: u32,
    /// The maximum total size of the requests' frames, in bytes.
    pub bytes: u64,
}

/// The id of a request in flight: a slot index and the slot's generation. It is never zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct RequestKey(u64);

impl RequestKey {
    pub(crate) const fn new(number: u64) -> Self {
        Self(number)
    }

    pub(crate) const fn get(self) -> u64 {
        self.0
    }
}

/// The requests in flight. Invariant: `bytes` is the sum of their frame sizes. There are at most `credit.requests`, and
/// `bytes <= credit.bytes` unless there is only one.
#[derive(Debug)]
pub(crate) struct RequestsInFlight<T> {
    credit: Credit,
    /// The frame size and the entry of each request.
    entries: GenerationalSlab<(u64, T)>,
    bytes: u64,
}

impl<T> RequestsInFlight<T> {
    pub(crate) fn new(credit: Credit) -> Self {
        let requests = credit.requests.clamp(1, CREDIT_REQUESTS_MAX);
        let credit = Credit { requests, ..credit };
        Self { credit, entries: GenerationalSlab::default(), bytes: 0 }
    }

    /// Returns whether a request with a frame of `frame_bytes` bytes may start.
    pub(crate) fn admits(&self, frame_bytes: u64) -> bool {
        self.entries.is_empty()
            || (self.requests() < self.credit.requests
                && self.bytes.saturating_add(frame_bytes) <= self.credit.bytes)
    }

    /// Registers a request. Returns `entry` as the error if there is not enough credit.
    pub(crate) fn insert(&mut self, frame_bytes: u64, entry: T) -> Result<RequestKey, T> {
        if !self.admits(frame_bytes) {
            return Err(entry);
        }
        self.bytes += frame_bytes;
        Ok(RequestKey(self.entries.insert((frame_bytes, entry))))
    }

    /// Returns the key that the next request will get. A client needs the key in advance, because it must encode the
    /// frame before it can check the frame's length against the credit.
    pub(crate) fn next_key(&self) -> RequestKey {
        RequestKey(self.entries.next_key())
    }

    /// Returns the entry of a request in flight.
    pub(crate) fn get_mut(&mut self, key: RequestKey) -> Option<&mut T> {
        self.entries.get_mut(key.0).map(|(_, entry)| entry)
    }

    /// Removes a request and releases its credit. Returns `None` if the request is not in flight.
    pub(crate) fn remove(&mut self, key: RequestKey) -> Option<T> {
        let (bytes, entry) = self.entries.remove(key.0)?;
        self.bytes -= bytes;
        Some(entry)
    }

    /// Returns the keys of the requests in flight, in slot order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = RequestKey> + '_ {
        self.entries.keys().map(RequestKey)
    }

    pub(crate) fn requests(&self) -> u32 {
        u32::try_from(self.entries.len()).expect("the credit limits the number of requests")
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }
}
