//! An in-memory cache of object blocks, with least-recently-used eviction.

use std::collections::BTreeMap;
use std::rc::Rc;

/// The bytes of a block as downloaded. Readers get slices of them, and may hold those after the block is evicted.
pub(crate) type Block = Rc<Vec<u8>>;

/// The cache key of a block: the segment's generation and a byte range of its object. Blocks with different boundaries
/// have different keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockKey {
    pub(crate) generation: u64,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// The block cache. Invariant: `used_bytes` is the total memory of the blocks, and exceeds `bytes_max` only if there is
/// a single block.
#[derive(Debug)]
pub(crate) struct Cache {
    blocks: BTreeMap<BlockKey, (Block, u64)>,
    /// The block keys, ordered by last use.
    uses: BTreeMap<u64, BlockKey>,
    clock: u64,
    used_bytes: u64,
    bytes_max: u64,
}

impl Cache {
    pub(crate) const fn new(bytes_max: u64) -> Self {
        Self { blocks: BTreeMap::new(), uses: BTreeMap::new(), clock: 0, used_bytes: 0, bytes_max }
    }

    pub(crate) const fn held(&self) -> u64 {
        self.used_bytes
    }

    pub(crate) const fn most(&self) -> u64 {
        self.bytes_max
    }

    pub(crate) fn has(&self, key: &BlockKey) -> bool {
        self.blocks.contains_key(key)
    }

    pub(crate) fn find(&mut self, key: BlockKey) -> Option<Block> {
        let (block, used) = self.blocks.get_mut(&key)?;
        self.clock += 1;
        self.uses.remove(used);
        self.uses.insert(self.clock, key);
        *used = self.clock;
        Some(block.clone())
    }

    pub(crate) fn keep(&mut self, key: BlockKey, block: Block) {
        self.drop_block(key);
        self.used_bytes += block.capacity() as u64;
        self.clock += 1;
        self.uses.insert(self.clock, key);
        self.blocks.insert(key, (block, self.clock));
        while self.used_bytes > self.bytes_max
            && self.uses.len() > 1
            && let Some((_, oldest)) = self.uses.first_key_value()
        {
            self.drop_block(*oldest);
        }
    }

    /// Evicts blocks to make room for a new block of `bytes`. Returns an evicted block's buffer for reuse if it is
    /// large enough and no reader holds it. Reuse avoids the cost of mapping and unmapping the memory page by page.
    pub(crate) fn make_room(&mut self, bytes: u64) -> Vec<u8> {
        let mut memory = Vec::new();
        while self.used_bytes + bytes > self.bytes_max
            && let Some((_, oldest)) = self.uses.first_key_value()
        {
            let block = self.drop_block(*oldest).and_then(|block| Rc::try_unwrap(block).ok());
            if let Some(block) = block.filter(|block| block.capacity() as u64 >= bytes) {
                memory = block;
            }
        }
        memory
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Evicts all blocks of a segment.
    pub(crate) fn forget(&mut self, generation: u64) {
        let of = |place| BlockKey { generation, start: place, end: place };
        let keys: Vec<_> = self.blocks.range(of(0)..=of(u64::MAX)).map(|(key, _)| *key).collect();
        for key in keys {
            self.drop_block(key);
        }
    }

    fn drop_block(&mut self, key: BlockKey) -> Option<Block> {
        let (block, used) = self.blocks.remove(&key)?;
        self.used_bytes -= block.capacity() as u64;
        self.uses.remove(&used);
        Some(block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(len: usize) -> Block {
        Rc::new(vec![7; len])
    }

    const fn key(generation: u64, start: u64) -> BlockKey {
        BlockKey { generation, start, end: start + 1 }
    }

    #[test]
    fn the_block_that_was_not_used_for_longest_goes_and_bytes_are_counted() {
        let mut cache = Cache::new(300);
        for number in 0..3 {
            cache.keep(key(1, number), block(100));
        }
        assert!(cache.find(key(1, 0)).is_some());
        cache.keep(key(2, 0), block(100));
        let has = [key(1, 0), key(1, 1), key(1, 2), key(2, 0)].map(|key| cache.has(&key));
        assert_eq!((has, cache.held()), ([true, false, true, true], 300));
        cache.keep(key(2, 0), block(40));
        assert_eq!(cache.held(), 240, "kept again is kept once");
        cache.forget(1);
        let has = [key(1, 0), key(1, 2), key(2, 0)].map(|key| cache.has(&key));
        assert_eq!((has, cache.held()), ([false, false, true], 40));
        cache.keep(key(3, 0), block(1000));
        assert_eq!(cache.held(), 1000, "one alone may be larger");
    }

    #[test]
    fn room_is_made_of_the_oldest_blocks_and_memory_that_nobody_holds_is_used_again() {
        let mut cache = Cache::new(300);
        let blocks = [0, 1, 2].map(|number| (key(1, number), block(100)));
        let [first, second, third] = blocks;
        let reader = Rc::clone(&first.1);
        for (key, block) in [first, second, third] {
            cache.keep(key, block);
        }
        assert_eq!(cache.make_room(0).capacity(), 0, "there is room");
        assert_eq!(cache.make_room(100).capacity(), 0, "a reader holds the first");
        assert_eq!((reader.as_slice(), cache.held()), ([7; 100].as_slice(), 200));
        let memory = cache.make_room(150);
        assert_eq!((memory.capacity(), cache.held()), (0, 100), "too little");
        let memory = cache.make_room(300);
        assert_eq!((memory.capacity(), cache.held()), (0, 0));
        cache.keep(key(2, 0), block(200));
        let place = cache.find(key(2, 0)).map(|block| block.as_ptr());
        let memory = cache.make_room(150);
        assert_eq!((Some(memory.as_ptr()), cache.held()), (place, 0));
    }
}
