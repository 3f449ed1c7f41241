//! The receive buffer of one connection.
//!
//! Small frames share the buffer. For a larger frame, the buffer grows to that frame's size, and it keeps that
//! size while such frames keep arriving. A read stops at the end of the buffer, so after a large frame the buffer holds
//! at most the start of the next frame. Only those trailing bytes are ever moved to the front of the buffer. A large
//! frame's payload is never moved.
//!
//! ```text
//! | consumed | filled: whole frames, then the beginning of one | room |
//! 0        start                                             end   size
//! ```

use std::mem;

use bytes::{Bytes, BytesMut};

use crate::limits::{RECEIVE_BYTES, SMALL_FRAMES_TO_SHRINK};

/// A buffer that stays grown should grow in multiples of this many bytes, so that slightly longer frames fit too.
pub const GROWTH_BYTES: usize = 4096;

/// A connection's receive buffer. Invariant: `start <= end <= size`.
#[derive(Debug)]
pub struct ReceiveBuffer {
    /// The memory. [`Self::room`] extends it to `size` bytes.
    bytes: BytesMut,
    start: usize,
    end: usize,
    size: usize,
    default_size: usize,
    small_frames: u32,
    /// The memory of the large frames that [`Self::split_frame`] returned. It is reused once they are dropped, because
    /// allocating and zeroing fresh pages would cost a sixth of the CPU time for large records.
    lent: Vec<Bytes>,
}

impl Default for ReceiveBuffer {
    fn default() -> Self {
        Self::new(RECEIVE_BYTES)
    }
}

impl ReceiveBuffer {
    /// Creates a buffer with a default size of `size` bytes.
    #[must_use]
    pub fn new(size: usize) -> Self {
        let bytes = BytesMut::zeroed(size);
        Self {
            bytes,
            start: 0,
            end: 0,
            size,
            default_size: size,
            small_frames: 0,
            lent: Vec::new(),
        }
    }

    /// Returns the bytes that were received but not yet consumed.
    #[must_use]
    #[inline]
    pub fn filled(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Returns whether a frame of `len` bytes fits without [`Self::grow`].
    #[must_use]
    #[inline]
    pub fn fits(&self, len: usize) -> bool {
        len <= self.size
    }

    /// Returns whether the received bytes reach the end of the buffer.
    #[must_use]
    #[inline]
    pub fn is_at_end(&self) -> bool {
        self.end == self.size
    }

    /// Grows the buffer to `size` bytes, for a frame that starts at the first unconsumed byte. New memory is not touched
    /// before the frame arrives.
    ///
    /// # Panics
    /// Panics if the frame already fits.
    pub fn grow(&mut self, size: usize) {
        assert!(!self.fits(size), "{size} bytes already fit in the buffer of {}", self.size);
        // Memory that will be reused gets extra space, because the next frame may be slightly longer.
        let extra = if self.lent.is_empty() { 0 } else { size / 8 };
        let free = self.lent.iter().position(Bytes::is_unique);
        let free = free.and_then(|free| self.lent.swap_remove(free).try_into_mut().ok());
        let free = free.filter(|free| free.len() >= size);
        self.move_into(free.unwrap_or_else(|| BytesMut::zeroed(size + extra)));
        self.size = size;
    }

    /// Changes the size to `size` bytes, and moves the unconsumed bytes to the front. Unlike [`Self::grow`], this
    /// extends the memory in place if the allocator can, which suits a buffer that grows in many steps.
    ///
    /// # Panics
    /// Panics if the unconsumed bytes do not fit.
    #[inline]
    pub fn resize(&mut self, size: usize) {
        if size < self.size {
            self.move_into(BytesMut::zeroed(size));
        } else {
            self.move_to_front();
        }
        self.size = size;
    }

    fn move_into(&mut self, mut bytes: BytesMut) {
        bytes[..self.end - self.start].copy_from_slice(self.filled());
        self.end -= mem::take(&mut self.start);
        self.bytes = bytes;
    }

    #[inline]
    fn move_to_front(&mut self) {
        if self.start < self.end {
            self.bytes.copy_within(self.start..self.end, 0);
        }
        self.end -= mem::take(&mut self.start);
    }

    /// Returns the free space for the next read, which is never empty. Ensures that `at_least` bytes fit, counted from
    /// the first unconsumed byte.
    ///
    /// # Panics
    /// Panics if `at_least` bytes do not fit, or were already received.
    #[inline]
    pub fn room(&mut self, at_least: usize) -> &mut [u8] {
        assert!(self.fits(at_least), "{at_least} bytes do not fit in the buffer of {}", self.size);
        let filled = self.end - self.start;
        assert!(
            filled < at_least,
            "{filled} bytes are already received, and only {at_least} are needed"
        );
        if filled == 0 || self.start + at_least > self.size {
            self.move_to_front();
        }
        if self.bytes.len() < self.size {
            self.bytes.resize(self.size, 0);
        }
        &mut self.bytes[self.end..self.size]
    }

    /// Records that `count` bytes were received into [`Self::room`].
    ///
    /// # Panics
    /// Panics if `count` exceeds the free space.
    #[inline]
    pub fn received(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.size, "received more bytes than the buffer has room for");
    }

    /// Consumes the first `count` received bytes.
    ///
    /// # Panics
    /// Panics if `count` exceeds the received bytes.
    #[inline]
    pub fn consume(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.end, "consumed more bytes than were received");
        self.small_frames =
            if count <= self.default_size { self.small_frames.saturating_add(1) } else { 0 };
    }

    /// Removes the first `len` received bytes and returns them without a copy. A grown buffer gives away all its memory,
    /// and returns to its default size.
    ///
    /// # Panics
    /// Panics after [`Self::consume`], if `len` exceeds the received bytes, or if a grown buffer holds more than `len`.
    #[inline]
    pub fn split_frame(&mut self, len: usize) -> Bytes {
        assert_eq!(self.start, 0, "a protocol either consumes its frames or splits them off");
        self.end = self.end.checked_sub(len).expect("the frame was received");
        if self.size == self.default_size {
            return self.bytes.split_to(len).freeze();
        }
        assert_eq!(self.end, 0, "a grown buffer ends with its frame");
        self.size = self.default_size;
        let memory = mem::take(&mut self.bytes).freeze();
        self.lent.push(memory.clone());
        memory.slice(..len)
    }

    /// Returns whether the buffer has grown, and large frames have stopped arriving since.
    #[must_use]
    #[inline]
    pub fn has_small_frames_only(&self) -> bool {
        self.size > self.default_size && self.small_frames >= SMALL_FRAMES_TO_SHRINK
    }

    /// Frees the memory of earlier large frames. If the buffer is empty, also shrinks it to its default size and
    /// returns true.
    pub fn try_shrink(&mut self) -> bool {
        self.lent.clear();
        let is_empty = self.start == self.end;
        if is_empty {
            self.resize(self.default_size);
        }
        is_empty
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(buffer: &mut ReceiveBuffer, at_least: usize, bytes: &[u8]) -> usize {
        let room = buffer.room(at_least);
        let count = room.len().min(bytes.len());
        room[..count].copy_from_slice(&bytes[..count]);
        buffer.received(count);
        count
    }

    #[test]
    fn large_frames_in_a_row_are_received_whole_and_in_order() {
        let mut buffer = ReceiveBuffer::default();
        let frame = RECEIVE_BYTES * 3 + 100;
        let stream: Vec<u8> = (0..frame * 4).map(|at| u8::try_from(at % 251).unwrap()).collect();
        let mut sent = 0;
        for start in (0..stream.len()).step_by(frame) {
            while buffer.filled().len() < frame {
                if !buffer.fits(frame) && !buffer.filled().is_empty() {
                    buffer.grow(frame);
                }
                let at_least = if buffer.fits(frame) { frame } else { 32 };
                sent += fill(&mut buffer, at_least, &stream[sent..]);
            }
            assert_eq!(buffer.filled(), &stream[start..start + frame]);
            buffer.consume(frame);
        }
        assert!(buffer.try_shrink());
        assert!(!buffer.fits(frame));
    }

    #[test]
    fn the_memory_of_a_split_frame_is_reused_only_after_the_frame_is_dropped() {
        let mut buffer = ReceiveBuffer::new(16);
        let mut receive = |byte| {
            buffer.grow(100);
            assert_eq!(fill(&mut buffer, 100, &[byte; 200]), 100);
            buffer.split_frame(100)
        };
        let first = receive(1);
        let address = receive(2).as_ptr();
        assert_eq!(receive(3).as_ptr(), address);
        assert_eq!(first, [1; 100][..]);
    }

    #[test]
    fn it_shrinks_after_enough_small_frames_and_not_while_in_use() {
        let mut buffer = ReceiveBuffer::default();
        buffer.grow(RECEIVE_BYTES * 2);
        for _ in 0..SMALL_FRAMES_TO_SHRINK {
            assert!(!buffer.has_small_frames_only());
            fill(&mut buffer, 10, &[1; 10]);
            assert!(!buffer.try_shrink());
            buffer.consume(10);
        }
        assert!(buffer.has_small_frames_only());
    }

    #[test]
    fn the_beginning_of_a_frame_moves_to_the_front_when_the_end_is_near() {
        let mut buffer = ReceiveBuffer::default();
        let bytes: Vec<u8> = (0..RECEIVE_BYTES).map(|at| u8::try_from(at % 251).unwrap()).collect();
        fill(&mut buffer, 1, &bytes);
        buffer.consume(RECEIVE_BYTES - 5);
        assert_eq!(fill(&mut buffer, 100, &[9; 95]), 95);
        assert_eq!(&buffer.filled()[..5], &bytes[RECEIVE_BYTES - 5..]);
        assert_eq!(&buffer.filled()[5..], &[9; 95]);
    }
}
