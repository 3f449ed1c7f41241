//! The send queue of one socket: encoded responses, and slices of records that are sent without copying.
//!
//! Small responses are appended to one vector, which is written to the socket in one piece and then reused. So a steady
//! stream of acknowledgements allocates nothing, and a group commit costs one system call per connection.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::buffer::Slice;
use crate::limits::COPY_BYTES_MAX;

/// The number of bytes at which a socket write takes no further pieces. The limit keeps progress visible and lets other
/// tasks use the core.
pub const SEND_BYTES: usize = 1 << 20;
/// The maximum number of pieces in one socket write.
pub const SEND_CHUNKS: usize = 32;
/// The capacity above which an emptied vector is freed instead of reused, in bytes.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// A piece of the byte stream to the peer. `R` is a reservation of memory, which dropping releases.
#[derive(Debug)]
pub enum OutboxChunk<R> {
    /// Encoded frames.
    Bytes(Vec<u8>),
    /// Records in the buffers of a log on this core.
    Records(Slice),
    /// Records in the buffers of a log on another core.
    Lent(Bytes),
    /// A marker that is not sent. When the writer reaches it, the memory budget of the preceding pieces is released.
    Release(R),
}

impl<R> OutboxChunk<R> {
    /// Returns the bytes to send.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Records(slice) => slice,
            Self::Lent(bytes) => bytes,
            Self::Release(_) => &[],
        }
    }
}

/// The send queue of one connection. Its size is bounded, because the protocol state machine admits a request only if
/// the response fits.
#[derive(Debug)]
pub struct Outbox<R> {
    chunks: VecDeque<OutboxChunk<R>>,
    spare: Vec<Vec<u8>>,
}

impl<R> Default for Outbox<R> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), spare: Vec::new() }
    }
}

impl<R> Outbox<R> {
    /// Returns the vector into which the next response is encoded: the last piece if it holds encoded bytes, or a new
    /// piece.
    #[inline]
    pub fn tail(&mut self) -> &mut Vec<u8> {
        if !matches!(self.chunks.back(), Some(OutboxChunk::Bytes(_))) {
            let bytes = self.spare.pop().unwrap_or_default();
            self.chunks.push_back(OutboxChunk::Bytes(bytes));
        }
        match self.chunks.back_mut() {
            Some(OutboxChunk::Bytes(bytes)) => bytes,
            _ => unreachable!("a piece of bytes was just pushed"),
        }
    }

    /// Appends a piece to the queue.
    #[inline]
    pub fn push(&mut self, piece: OutboxChunk<R>) {
        self.chunks.push_back(piece);
    }

    /// Appends records to the queue. Short slices are copied next to their header, which saves a piece and releases
    /// their write group buffer.
    #[inline]
    pub fn push_slices(&mut self, slices: Vec<Slice>) {
        for slice in slices {
            if slice.len() <= COPY_BYTES_MAX {
                self.tail().extend_from_slice(&slice);
            } else {
                self.push(OutboxChunk::Records(slice));
            }
        }
    }

    /// Moves the next pieces into `pieces`. Stops at [`SEND_CHUNKS`] pieces, or once [`SEND_BYTES`] is reached.
    #[inline]
    pub fn take(&mut self, pieces: &mut Vec<OutboxChunk<R>>) {
        if self.chunks.len() == 1
            && matches!(self.chunks.front(), Some(OutboxChunk::Bytes(bytes)) if bytes.is_empty())
        {
            return; // Nothing was encoded into the tail.
        }
        let mut bytes = 0;
        while pieces.len() < SEND_CHUNKS
            && bytes < SEND_BYTES
            && let Some(piece) = self.chunks.pop_front()
        {
            bytes += piece.bytes().len();
            pieces.push(piece);
        }
    }

    /// Keeps a sent vector for later responses.
    #[inline]
    pub fn recycle(&mut self, mut bytes: Vec<u8>) {
        if bytes.capacity() <= SPARE_BYTES_MAX && self.spare.len() < 2 {
            bytes.clear();
            self.spare.push(bytes);
        }
    }

    /// Discards all queued pieces, because the client will not read them.
    #[inline]
    pub fn clear(&mut self) {
        self.chunks.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn answers_share_a_piece_and_its_memory_comes_back() {
        let mut outbox = Outbox::<()>::default();
        outbox.tail().extend_from_slice(b"one");
        outbox.tail().extend_from_slice(b"two");
        let mut pieces = Vec::new();
        outbox.take(&mut pieces);
        assert_eq!(pieces.len(), 1);
        assert_eq!(pieces[0].bytes(), b"onetwo");
        let Some(OutboxChunk::Bytes(bytes)) = pieces.pop() else { panic!("bytes were pushed") };
        let address = bytes.as_ptr();
        outbox.recycle(bytes);
        outbox.tail().push(1);
        assert_eq!(outbox.tail().as_ptr(), address);
    }

    #[test]
    fn a_hold_is_given_back_only_after_what_was_before_it() {
        let held = Rc::new(());
        let mut outbox = Outbox::default();
        outbox.push(OutboxChunk::Bytes(vec![0; SEND_BYTES]));
        outbox.push(OutboxChunk::Release(Rc::clone(&held)));
        let mut pieces = Vec::new();
        outbox.take(&mut pieces);
        pieces.clear();
        assert_eq!(Rc::strong_count(&held), 2, "the bytes before it filled the first write");
        outbox.take(&mut pieces);
        pieces.clear();
        assert_eq!(Rc::strong_count(&held), 1);
    }
}
