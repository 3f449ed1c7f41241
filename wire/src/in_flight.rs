//! Tracks requests in flight and the credit that limits them. Client and server count by the same rule.
//!
//! A request is in flight from its first byte until its reply. A new request may start under two conditions: fewer than
//! `credit_requests` requests are in flight, and all frames in flight, including the new one, total at most
//! `credit_bytes`. A request may always start if no other request is in flight, so a single large frame never waits
//! forever.
//!
//! Requests are stored in a slab with generation counters rather than in a hash map. A key therefore addresses its slot
//! directly, and the key of a completed request matches nothing. Once the slab has grown, no more memory is allocated.

use crate::limits::CREDIT_REQUESTS_MAX;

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

    fn of(slot: u32, generation: u32) -> Self {
        Self(u64::from(generation) << 32 | u64::from(slot))
    }

    /// Returns the slot index and the generation.
    #[expect(clippy::cast_possible_truncation, reason = "the casts extract the two halves")]
    const fn parts(self) -> (u32, u32) {
        (self.0 as u32, (self.0 >> 32) as u32)
    }
}

/// The requests in flight. Invariant: `requests` slots are occupied, and `bytes` is the sum of their frame sizes. Also
/// `requests <= credit.requests`, and `bytes <= credit.bytes` unless `requests == 1`.
#[derive(Debug)]
pub(crate) struct RequestsInFlight<T> {
    credit: Credit,
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
    requests: u32,
    bytes: u64,
}

#[derive(Debug)]
struct Slot<T> {
    /// The generation of the request in the slot, or of the next request if the slot is free.
    generation: u32,
    taken: Option<(u64, T)>,
}

impl<T> RequestsInFlight<T> {
    pub(crate) fn new(credit: Credit) -> Self {
        let requests = credit.requests.clamp(1, CREDIT_REQUESTS_MAX);
        let credit = Credit { requests, ..credit };
        Self { credit, slots: Vec::new(), free: Vec::new(), requests: 0, bytes: 0 }
    }

    /// Returns whether a request with a frame of `frame_bytes` bytes may start.
    pub(crate) fn admits(&self, frame_bytes: u64) -> bool {
        self.requests == 0
            || (self.requests < self.credit.requests
                && self.bytes.saturating_add(frame_bytes) <= self.credit.bytes)
    }

    /// Registers a request. Returns `entry` as the error if there is not enough credit.
    pub(crate) fn insert(&mut self, frame_bytes: u64, entry: T) -> Result<RequestKey, T> {
        if !self.admits(frame_bytes) {
            return Err(entry);
        }
        let key = self.next_key();
        if self.free.pop().is_none() {
            self.slots.push(Slot { generation: 1, taken: None });
        }
        let (index, generation) = key.parts();
        let slot = &mut self.slots[index as usize];
        assert!(slot.taken.is_none(), "slot {index} must be free");
        assert!(
            slot.generation == generation,
            "slot {index} must have the same generation as its key"
        );
        slot.taken = Some((frame_bytes, entry));
        self.requests += 1;
        self.bytes += frame_bytes;
        Ok(key)
    }

    /// Returns the key that the next request will get. A client needs the key in advance, because it must encode the
    /// frame before it can check the frame's length against the credit.
    pub(crate) fn next_key(&self) -> RequestKey {
        match self.free.last() {
            Some(&index) => RequestKey::of(index, self.slots[index as usize].generation),
            // All slots are occupied, so the number of slots equals the number of requests.
            None => RequestKey::of(self.requests, 1),
        }
    }

    /// Returns the entry of a request in flight.
    pub(crate) fn get_mut(&mut self, key: RequestKey) -> Option<&mut T> {
        let (slot, generation) = key.parts();
        let slot = self.slots.get_mut(slot as usize)?;
        let (_, entry) = slot.taken.as_mut()?;
        (slot.generation == generation).then_some(entry)
    }

    /// Removes a request and releases its credit. Returns `None` if the request is not in flight.
    pub(crate) fn remove(&mut self, key: RequestKey) -> Option<T> {
        self.get_mut(key)?;
        let (index, _) = key.parts();
        let slot = &mut self.slots[index as usize];
        let (bytes, entry) = slot.taken.take()?;
        // Zero is skipped, so that no key is zero.
        slot.generation = slot.generation.checked_add(1).unwrap_or(1);
        self.free.push(index);
        self.requests -= 1;
        self.bytes -= bytes;
        Some(entry)
    }

    /// Returns the keys of the requests in flight, in slot order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = RequestKey> + '_ {
        (0..).zip(&self.slots).filter_map(|(index, slot)| {
            slot.taken.as_ref().map(|_| RequestKey::of(index, slot.generation))
        })
    }

    pub(crate) const fn requests(&self) -> u32 {
        self.requests
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }
}
