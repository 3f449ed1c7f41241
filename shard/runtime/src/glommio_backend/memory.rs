//! Memory for direct I/O, allocated from the core's registered region, or from the heap if the region is exhausted.
//!
//! glommio's region serves as the buffer pool. It is a buddy allocator over memory that is registered with the rings
//! once, so the memory is faulted in at startup and then reused. Outside a core, buffers with the same alignment come
//! from the heap.

use crate::core_context;
use glommio::io::DmaBuffer;
use glommio::io::ReadResult;
use std::rc::Rc;

/// A buffer that is being filled. Bytes beyond the written part contain stale data.
#[derive(Debug)]
pub(crate) struct Memory {
    piece: DmaBuffer,
}

impl Memory {
    /// Allocates from the core's registered region, or from the heap if this thread has no such region.
    pub(crate) fn pooled(bytes: usize) -> Self {
        if core_context::try_current().is_some_and(|world| world.body.node().is_none()) {
            Self { piece: glommio::allocate_dma_buffer(bytes) }
        } else {
            Self::heap(bytes)
        }
    }

    /// Allocates from the heap, with the same alignment as the registered region.
    pub(crate) fn heap(bytes: usize) -> Self {
        Self { piece: glommio::allocate_dma_buffer_global(bytes) }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.piece.as_bytes()
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        self.piece.as_bytes_mut()
    }

    /// Converts the first `len` bytes into an immutable buffer.
    pub(crate) fn freeze(mut self, len: usize) -> FrozenBuffer {
        // Trimming the buffer is irreversible, so the length was tracked separately while the buffer was being filled.
        self.piece.trim_to_size(len);
        FrozenBuffer { piece: Rc::new(self.piece) }
    }
}

/// An immutable buffer. It can be written to disk and served to readers at the same time.
#[derive(Clone, Debug)]
pub(crate) struct FrozenBuffer {
    pub(super) piece: Rc<DmaBuffer>,
}

impl FrozenBuffer {
    pub(crate) fn bytes(&self) -> &[u8] {
        self.piece.as_bytes()
    }
}

/// The bytes returned by a read of a direct file.
#[derive(Clone, Debug)]
pub(crate) struct ReadBytes {
    pub(super) result: ReadResult,
}

impl ReadBytes {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.result
    }
}
