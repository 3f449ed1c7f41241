//! The receive buffer of one connection.
//!
//! Small frames share the buffer. For a larger frame, the buffer grows to exactly that frame's size, and it keeps that
//! size while such frames keep arriving. A read stops at the end of the buffer, so after a large frame the buffer holds
//! at most the start of the next frame. Only those trailing bytes are ever moved to the front of the buffer. A large
//! frame's payload is never moved.
//!
//! ```text
//! | consumed | filled: whole frames, then the beginning of one | room |
//! 0        start                                             end   len
//! ```

use pyralog_log::budget::BudgetReservation;

use crate::limits::{RECEIVE_BYTES, SMALL_FRAMES_TO_SHRINK};

/// The buffer grows in multiples of this many bytes.
const GROWTH_BYTES: usize = 4096;

/// A connection's receive buffer. Invariant: `start <= end <= bytes.len()`, and the capacity above [`RECEIVE_BYTES`] is
/// charged to the core's memory budget.
#[derive(Debug)]
pub struct ReceiveBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    reservation: Option<BudgetReservation>,
    small_frames: u32,
}

impl Default for ReceiveBuffer {
    fn default() -> Self {
        let bytes = vec![0; RECEIVE_BYTES];
        Self { bytes, start: 0, end: 0, reservation: None, small_frames: 0 }
    }
}

impl ReceiveBuffer {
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
        len <= self.bytes.len()
    }

    /// Returns the number of bytes by which the buffer must exceed its default size to hold a frame of `len` bytes.
    #[must_use]
    #[inline]
    pub fn growth(len: usize) -> u64 {
        (len.next_multiple_of(GROWTH_BYTES) - RECEIVE_BYTES) as u64
    }

    /// Grows the buffer for a frame of `len` bytes that starts at the first unconsumed byte. `hold` must cover
    /// [`Self::growth`].
    ///
    /// # Panics
    /// Panics if the frame already fits.
    pub fn grow(&mut self, len: usize, hold: BudgetReservation) {
        assert!(!self.fits(len), "{len} bytes already fit in the buffer of {}", self.bytes.len());
        let mut bytes = vec![0; len.next_multiple_of(GROWTH_BYTES)];
        bytes[..self.end - self.start].copy_from_slice(self.filled());
        self.end -= self.start;
        self.start = 0;
        self.bytes = bytes;
        self.reservation = Some(hold);
    }

    /// Returns the free space for the next read, which is never empty. Ensures that `at_least` bytes fit, counted from
    /// the first unconsumed byte.
    ///
    /// # Panics
    /// Panics if `at_least` bytes do not fit, or were already received.
    #[inline]
    pub fn room(&mut self, at_least: usize) -> &mut [u8] {
        assert!(
            self.fits(at_least),
            "{at_least} bytes do not fit in the buffer of {}",
            self.bytes.len()
        );
        let filled = self.end - self.start;
        assert!(
            filled < at_least,
            "{filled} bytes are already received, and only {at_least} are needed"
        );
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
        if self.start + at_least > self.bytes.len() {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, filled);
        }
        &mut self.bytes[self.end..]
    }

    /// Records that `count` bytes were received into [`Self::room`].
    ///
    /// # Panics
    /// Panics if `count` exceeds the free space.
    #[inline]
    pub fn received(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.bytes.len(), "received more bytes than the buffer has room for");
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
            if count <= RECEIVE_BYTES { self.small_frames.saturating_add(1) } else { 0 };
    }

    /// Returns whether the buffer has grown and is empty.
    #[must_use]
    #[inline]
    pub fn may_shrink(&self) -> bool {
        self.reservation.is_some() && self.start == self.end
    }

    /// Returns whether the buffer has grown and is empty, and large frames have stopped arriving.
    #[must_use]
    #[inline]
    pub fn should_shrink(&self) -> bool {
        self.may_shrink() && self.small_frames >= SMALL_FRAMES_TO_SHRINK
    }

    /// Shrinks the buffer to its default size.
    ///
    /// # Panics
    /// Panics if [`Self::may_shrink`] is false.
    pub fn shrink(&mut self) {
        assert!(self.may_shrink(), "only a grown and empty buffer can shrink");
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pyralog_log::budget::Budget;

    fn fill(buffer: &mut ReceiveBuffer, at_least: usize, bytes: &[u8]) -> usize {
        let room = buffer.room(at_least);
        let count = room.len().min(bytes.len());
        room[..count].copy_from_slice(&bytes[..count]);
        buffer.received(count);
        count
    }

    #[test]
    fn large_frames_in_a_row_are_received_whole_and_in_order() {
        let budget = Budget::new(u64::MAX);
        let mut buffer = ReceiveBuffer::default();
        let frame = RECEIVE_BYTES * 3 + 100;
        let stream: Vec<u8> = (0..frame * 4).map(|at| u8::try_from(at % 251).unwrap()).collect();
        let mut sent = 0;
        for start in (0..stream.len()).step_by(frame) {
            while buffer.filled().len() < frame {
                if !buffer.fits(frame) && !buffer.filled().is_empty() {
                    let hold = budget.try_take(ReceiveBuffer::growth(frame)).unwrap();
                    buffer.grow(frame, hold);
                }
                let at_least = if buffer.fits(frame) { frame } else { 32 };
                sent += fill(&mut buffer, at_least, &stream[sent..]);
            }
            assert_eq!(&buffer.filled()[..frame], &stream[start..start + frame]);
            assert!(buffer.filled().len() - frame < GROWTH_BYTES, "little is read ahead");
            buffer.consume(frame);
        }
        assert_eq!(budget.held(), ReceiveBuffer::growth(frame));
        buffer.shrink();
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn it_shrinks_after_enough_small_frames_and_not_while_in_use() {
        let budget = Budget::new(u64::MAX);
        let mut buffer = ReceiveBuffer::default();
        buffer.grow(
            RECEIVE_BYTES * 2,
            budget.try_take(ReceiveBuffer::growth(RECEIVE_BYTES * 2)).unwrap(),
        );
        for _ in 0..SMALL_FRAMES_TO_SHRINK {
            assert!(!buffer.should_shrink());
            fill(&mut buffer, 10, &[1; 10]);
            assert!(!buffer.may_shrink());
            buffer.consume(10);
        }
        assert!(buffer.should_shrink());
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
