//! Memory for direct I/O, and the pool from which a core allocates it.
//!
//! The kernel zeroes fresh pages, which costs more than filling them with records. A core therefore reuses its buffers.
//! The pool starts empty, grows with the load, and releases the blocks that a whole period has not needed. Outside a
//! core, buffers with the same alignment come from the heap.

use super::executor::try_reactor;
use crate::buffer::pages::{Block, HUGE_PAGE_BYTES};
use glommio::io::DmaBuffer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of blocks that are mapped together, unless fewer fill a huge page. Blocks of 64 KiB and more thus get
/// huge pages, and a few small buffers do not make a whole huge page resident.
const BLOCKS_PER_MAPPING: usize = 32;

/// A buffer that is being filled. Bytes beyond the written part contain stale data.
#[derive(Debug)]
pub(crate) struct Memory {
    backing: Backing,
    len: usize,
}

#[derive(Debug)]
enum Backing {
    /// The block is `None` only while the memory is being dropped.
    Pooled(Option<Block>, Rc<Pool>),
    Heap(DmaBuffer),
}

/// An immutable buffer. It can be written to disk and served to readers at the same time.
#[derive(Clone, Debug)]
pub(crate) struct FrozenBuffer {
    memory: Rc<Memory>,
}

/// The unused blocks of a core, by size.
#[derive(Debug)]
pub(super) struct Pool {
    classes: RefCell<BTreeMap<usize, FreeBlocks>>,
    free_bytes: Cell<usize>,
    /// Above this number of unused bytes, a block that has its own mapping is released immediately.
    free_bytes_max: usize,
}

/// A stack of unused blocks of one size.
#[derive(Debug, Default)]
struct FreeBlocks {
    blocks: Vec<Block>,
    /// The number of blocks at the bottom of the stack that were not used since the last trim.
    idle: usize,
}

impl Memory {
    /// Allocates from the core's pool, or from the heap if this thread is not a core.
    pub(crate) fn pooled(len: usize) -> Self {
        try_reactor().and_then(|reactor| reactor.pool.take(len)).unwrap_or_else(|| Self::heap(len))
    }

    /// Allocates memory that may live long. It is not rounded up and shares its mapping with no other buffer.
    pub(crate) fn exact(len: usize) -> Self {
        if len.is_multiple_of(HUGE_PAGE_BYTES) { Self::pooled(len) } else { Self::heap(len) }
    }

    /// Allocates from the heap, with the alignment of direct I/O.
    pub(crate) fn heap(len: usize) -> Self {
        Self { backing: Backing::Heap(glommio::allocate_dma_buffer_global(len)), len }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        let all = match &self.backing {
            Backing::Pooled(block, _) => block.as_ref().map_or(&[][..], Block::bytes),
            Backing::Heap(buffer) => buffer.as_bytes(),
        };
        &all[..self.len]
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        let all = match &mut self.backing {
            Backing::Pooled(block, _) => block.as_mut().map_or(&mut [][..], Block::bytes_mut),
            Backing::Heap(buffer) => buffer.as_bytes_mut(),
        };
        &mut all[..self.len]
    }

    /// Converts the first `len` bytes into an immutable buffer.
    pub(crate) fn freeze(mut self, len: usize) -> FrozenBuffer {
        assert!(len <= self.len, "{len} bytes of a buffer of {}", self.len);
        self.len = len;
        FrozenBuffer { memory: Rc::new(self) }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        if let Backing::Pooled(block, pool) = &mut self.backing
            && let Some(block) = block.take()
        {
            pool.put(block);
        }
    }
}

impl FrozenBuffer {
    pub(crate) fn bytes(&self) -> &[u8] {
        self.memory.bytes()
    }
}

impl Pool {
    pub(super) fn new(free_bytes_max: usize) -> Self {
        Self { classes: RefCell::default(), free_bytes: Cell::new(0), free_bytes_max }
    }

    /// Returns the most recently used block that fits `len` bytes, or `None` if the kernel provides no memory.
    fn take(self: &Rc<Self>, len: usize) -> Option<Memory> {
        let size = len.next_power_of_two().min(len.next_multiple_of(HUGE_PAGE_BYTES));
        let mut classes = self.classes.borrow_mut();
        let FreeBlocks { blocks, idle } = classes.entry(size).or_default();
        if blocks.is_empty() {
            let bytes = (size * BLOCKS_PER_MAPPING).min(HUGE_PAGE_BYTES).max(size);
            let map = if bytes < HUGE_PAGE_BYTES { Block::map } else { Block::map_huge };
            let mut mapping = map(bytes).ok()?;
            blocks.extend((0..bytes / size).map(|_| mapping.split_to(size)));
            self.free_bytes.update(|free| free + bytes);
        }
        let block = blocks.pop();
        *idle = blocks.len().min(*idle);
        self.free_bytes.update(|free| free - size);
        Some(Memory { backing: Backing::Pooled(block, Rc::clone(self)), len })
    }

    fn put(&self, block: Block) {
        let size = block.bytes().len();
        if size < HUGE_PAGE_BYTES || self.free_bytes.get() + size <= self.free_bytes_max {
            self.free_bytes.update(|free| free + size);
            self.classes.borrow_mut().entry(size).or_default().blocks.push(block);
        }
    }

    /// Removes the blocks of the mappings that were not used since the previous call, and groups them by mapping.
    /// Dropping a group returns its memory to the kernel.
    pub(super) fn trim(&self) -> Vec<Vec<Block>> {
        let mut released = Vec::new();
        for (size, FreeBlocks { blocks, idle }) in self.classes.borrow_mut().iter_mut() {
            let mut mappings = BTreeMap::<_, Vec<Block>>::new();
            for block in blocks.drain(..*idle) {
                mappings.entry(block.mapping()).or_default().push(block);
            }
            let mut kept = Vec::new();
            for ((_, all), unused) in mappings {
                if unused.len() == all {
                    self.free_bytes.update(|free| free - all * size);
                    released.push(unused);
                } else {
                    kept.extend(unused);
                }
            }
            blocks.splice(..0, kept);
            *idle = blocks.len();
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_that_a_whole_period_did_not_need_are_released() {
        let pool = Rc::new(Pool::new(usize::MAX));
        let take = |count: usize, len| (0..count).map(|_| pool.take(len)).collect::<Vec<_>>();
        let held = take(1, 60 << 10);
        drop((take(40, 64 << 10), take(3, 3 << 20)));
        assert_eq!(pool.trim().len(), 0, "all were used in this period");
        drop(take(1, 4 << 20));
        assert_eq!(pool.trim().len(), 3, "the second small mapping, and two of the large ones");
        assert_eq!(pool.trim().len(), 1, "the last large one");
        assert_eq!(pool.free_bytes.get(), 31 * (64 << 10), "one block pins its mapping");
        drop(held);
        assert_eq!((pool.trim().len(), pool.trim().len(), pool.free_bytes.get()), (0, 1, 0));
    }

    #[test]
    fn large_blocks_beyond_the_limit_are_released_at_once() {
        let pool = Rc::new(Pool::new(5 << 20));
        drop([(); 4].map(|()| pool.take(2 << 20)));
        assert_eq!(pool.free_bytes.get(), 4 << 20);
    }
}
