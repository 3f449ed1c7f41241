//! Buffers for direct I/O. A buffer is filled once, frozen, and then shared by the disk and any number of readers.
//!
//! One owner fills a [`BufferMut`]. [`BufferMut::freeze`] turns it into an immutable [`Buffer`], so the same memory can
//! be written to disk, sent to a socket and served to a reader without a copy. A [`Slice`] refers to part of a buffer,
//! of a file read, or of externally owned bytes, and keeps that memory alive. Memory comes from the core's pool, and
//! returns to it when the last reference is dropped. Every buffer belongs to one core, which may [`lend`] it to other
//! threads.

mod lent;
pub(crate) mod pages;

use crate::backend::ReadBytes;
use crate::glommio_backend::{FrozenBuffer, Memory};
use crate::limits::ALIGNMENT_BYTES;
use std::cell::Cell;
use std::fmt;
use std::ops::{Deref, Range};
use std::rc::Rc;

pub(crate) use lent::Loans;
pub use lent::lend;

thread_local! {
    /// The total size of the live buffers on this thread, in bytes.
    static IN_USE: Cell<usize> = const { Cell::new(0) };
}

/// Returns the total capacity of all live buffers on this core in bytes, including read buffers.
#[must_use]
pub fn in_use_bytes() -> usize {
    IN_USE.try_with(Cell::get).unwrap_or(0)
}

/// A guard that counts a number of bytes as in use until it is dropped.
#[derive(Debug)]
struct Charge {
    bytes: usize,
}

impl Charge {
    fn new(bytes: usize) -> Self {
        // Usage is no longer tracked on a thread that is exiting.
        IN_USE.try_with(|in_use| in_use.set(in_use.get() + bytes)).ok();
        Self { bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        IN_USE.try_with(|in_use| in_use.set(in_use.get() - self.bytes)).ok();
    }
}

/// A buffer that is being filled.
///
/// Invariant: the owner has written bytes `0..len`, and the bytes after them are never exposed.
pub struct BufferMut {
    memory: Memory,
    len: usize,
    charge: Charge,
}

impl BufferMut {
    /// Allocates an empty buffer from the core's pool. The buffer is aligned to 4 KiB, and its capacity is at least
    /// `capacity` bytes, rounded up to a multiple of 4 KiB.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        let bytes = rounded(capacity);
        Self { memory: Memory::pooled(bytes), len: 0, charge: Charge::new(bytes) }
    }

    /// Like `with_capacity`, but for long-lived bytes: the buffer uses no more memory than its capacity, and keeps no
    /// other memory from being released.
    #[must_use]
    pub fn heap(capacity: usize) -> Self {
        let bytes = rounded(capacity);
        Self { memory: Memory::exact(bytes), len: 0, charge: Charge::new(bytes) }
    }

    /// Returns the number of bytes written so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the buffer is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of bytes that the buffer can hold.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.memory.bytes().len()
    }

    /// Returns the number of bytes that can still be appended.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.capacity() - self.len
    }

    /// Returns the bytes written so far.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.memory.bytes()[..self.len]
    }

    /// Returns the bytes written so far, for modification in place.
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory.bytes_mut()[..self.len]
    }

    /// Appends `bytes`.
    ///
    /// # Panics
    /// Panics if `bytes` does not fit; check [`remaining`](Self::remaining) first.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        assert!(
            bytes.len() <= self.remaining(),
            "{} bytes do not fit in the remaining {}",
            bytes.len(),
            self.remaining()
        );
        self.memory.bytes_mut()[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends `count` copies of `value`.
    ///
    /// # Panics
    /// Panics if the bytes do not fit.
    pub fn extend_with(&mut self, count: usize, value: u8) {
        assert!(
            count <= self.remaining(),
            "{count} bytes do not fit in the remaining {}",
            self.remaining()
        );
        self.memory.bytes_mut()[self.len..self.len + count].fill(value);
        self.len += count;
    }

    /// Appends zeros up to the next multiple of `alignment`.
    ///
    /// # Panics
    /// Panics if `alignment` is zero or the padding does not fit.
    pub fn pad_to(&mut self, alignment: usize) {
        self.extend_with(self.len.next_multiple_of(alignment) - self.len, 0);
    }

    /// Shortens the buffer to `len` bytes. Does nothing if it is already shorter.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Converts the buffer into an immutable `Buffer`.
    #[must_use]
    pub fn freeze(self) -> Buffer {
        Buffer { memory: self.memory.freeze(self.len), charge: Rc::new(self.charge) }
    }
}

impl fmt::Debug for BufferMut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BufferMut({} of {})", self.len, self.capacity())
    }
}

/// An immutable buffer. Clones share the memory.
#[derive(Clone)]
pub struct Buffer {
    memory: FrozenBuffer,
    charge: Rc<Charge>,
}

impl Buffer {
    /// Returns a slice of the bytes in `range`.
    ///
    /// # Panics
    /// Panics if `range` is out of bounds.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Slice {
        let whole = Slice { owner: SliceOwner::Buffer(self.clone()), range: 0..self.len() };
        whole.slice(range)
    }

    pub(crate) fn memory(&self) -> &FrozenBuffer {
        &self.memory
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.memory.bytes()
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({}, charged {})", self.len(), self.charge.bytes)
    }
}

/// A range of bytes from a buffer or from the result of a file read. The slice keeps that memory alive, and clones
/// share it.
///
/// If the slice was read from a file, its memory address and its file position are equal modulo 4096.
#[derive(Clone)]
pub struct Slice {
    owner: SliceOwner,
    range: Range<usize>,
}

#[derive(Clone)]
enum SliceOwner {
    Nothing,
    Buffer(Buffer),
    Read(ReadBytes, Rc<Charge>),
    Shared(Rc<Vec<u8>>, Rc<Charge>),
}

impl Slice {
    /// Returns an empty slice.
    #[must_use]
    pub fn empty() -> Self {
        Self { owner: SliceOwner::Nothing, range: 0..0 }
    }

    /// Returns the subslice `range`, relative to this slice.
    ///
    /// # Panics
    /// Panics if `range` is out of bounds.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end, "the range {range:?} ends before it starts");
        assert!(range.end <= self.range.len(), "{range:?} of {}", self.range.len());
        let start = self.range.start;
        Self { owner: self.owner.clone(), range: start + range.start..start + range.end }
    }

    /// Creates a slice for `range` of `bytes`, which are shared with another owner, such as a cache. While the slice
    /// lives, only `range` counts as memory in use. However, the slice keeps all of `bytes` alive, so the other owner
    /// must limit that memory. The bytes need not be aligned.
    ///
    /// # Panics
    /// Panics if `range` is out of bounds.
    #[must_use]
    pub fn of_shared(bytes: Rc<Vec<u8>>, range: Range<usize>) -> Self {
        assert!(range.start <= range.end, "the range {range:?} ends before it starts");
        assert!(range.end <= bytes.len(), "{range:?} of {}", bytes.len());
        let charge = Rc::new(Charge::new(rounded(range.len())));
        Self { owner: SliceOwner::Shared(bytes, charge), range }
    }

    /// Creates a slice of the requested `range` within the result of a read.
    pub(crate) fn of_read(bytes: ReadBytes, range: Range<usize>) -> Self {
        assert!(range.end <= bytes.bytes().len(), "{range:?} of {}", bytes.bytes().len());
        let charge = Rc::new(Charge::new(rounded(bytes.bytes().len())));
        Self { owner: SliceOwner::Read(bytes, charge), range }
    }
}

impl Deref for Slice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.owner {
            SliceOwner::Nothing => &[],
            SliceOwner::Buffer(buffer) => &buffer[self.range.clone()],
            SliceOwner::Read(bytes, _charge) => &bytes.bytes()[self.range.clone()],
            SliceOwner::Shared(bytes, _charge) => &bytes[self.range.clone()],
        }
    }
}

impl From<Vec<u8>> for Slice {
    fn from(bytes: Vec<u8>) -> Self {
        let len = bytes.len();
        Self::of_shared(Rc::new(bytes), 0..len)
    }
}

impl From<Buffer> for Slice {
    fn from(buffer: Buffer) -> Self {
        let range = 0..buffer.len();
        Self { owner: SliceOwner::Buffer(buffer), range }
    }
}

impl fmt::Debug for Slice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Slice({})", self.len())
    }
}

/// Rounds `bytes` up to a nonzero multiple of the alignment.
fn rounded(bytes: usize) -> usize {
    bytes.max(1).next_multiple_of(ALIGNMENT_BYTES)
}
