//! Compacts the heap while eviction replaces many small values with fewer large ones.
//!
//! Eviction frees allocations all over the heap, and a larger value fits into none of these gaps. The defragmenter
//! therefore empties one address range at a time, called the window. A pass visits every object and copies each
//! allocation in the window. The allocator places the copies in the gaps. The originals are kept until the pass
//! ends, or the allocator would reuse them for the next copies. Freed together, they merge into one large gap.
//!
//! Addresses differ between runs, so they must not influence any result. A relocation changes no content, order or
//! capacity, and therefore no memory charge. Streams and the elements of large collections are not relocated.

use std::any::Any;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::index::TABLES;
use super::store::{Object, Store};
use super::value::Value;

/// The size of the largest string that is relocated. The gap of a larger one is large enough for most values.
const RELOCATED_BYTES_MAX: usize = 128 << 10;
/// The number of elements of the largest collection that is relocated, which bounds the time of a step.
const RELOCATED_ELEMENTS_MAX: usize = 512;
/// The number of windows that cover a table. The retained originals add at most one window to the memory use.
const WINDOWS: usize = 32;
/// The number of bytes of windows that are emptied for each evicted byte.
const SPEED: usize = 4;
/// The maximum number of objects that a step visits.
const STEP_VISITS_MAX: usize = 1024;
/// The number of retained originals that a step frees.
const STEP_FREED: usize = 1024;
/// The maximum number of originals that are sorted, which takes about 1 ms.
const SORTED_MAX: usize = 1 << 15;
/// The number of freed blocks of each size that glibc caches per thread, and the size of the largest such block.
const CACHED_BLOCKS: usize = 7;
pub(super) const CACHED_BYTES_MAX: usize = 1032;
/// The number of copies of one allocation before giving up. A copy may land in a gap of the window itself.
const COPIES_MAX: usize = 64;

/// The owner of one heap allocation.
pub(super) trait Allocation: Any {
    /// Returns an address in the allocation.
    fn address(&self) -> usize;

    /// Returns a new allocation with the same content and capacity. It may take the content out of `self`.
    fn reallocate(&mut self) -> Self;
}

/// The address range that is being emptied.
#[derive(Default)]
pub(super) struct Window {
    addresses: Range<usize>,
    /// The replaced allocations with their addresses.
    originals: Vec<(usize, Box<dyn Any>)>,
}

#[derive(Default)]
pub(super) struct Defragmenter {
    window: Window,
    /// The numbers that the current pass has yet to visit. Each number selects an object, a page and an index table.
    unvisited: Range<usize>,
    /// The evicted bytes for which no visit has been made yet.
    credit: usize,
    /// The number of objects and the number of keys below which the next step runs.
    thresholds: [usize; 2],
    passes: usize,
}

/// Returns how much freed memory is collected before it is returned to the allocator, in a table of `bytes`.
pub(super) fn batch_bytes(bytes: usize) -> usize {
    (bytes / 64).min(2 << 20)
}

impl Defragmenter {
    /// Runs one step after the eviction of `freed` bytes, if the number of objects or keys keeps falling. Small variations
    /// start no step, so a cache with a stable distribution of sizes pays nothing.
    pub(super) fn step(&mut self, store: &mut Store, freed: usize) {
        let mut is_falling = false;
        let counts = [store.object_count(), store.cells.len()];
        for (threshold, count) in self.thresholds.iter_mut().zip(counts) {
            is_falling |= count < *threshold;
            *threshold =
                threshold.saturating_sub(usize::from(count < *threshold)).max(count - count / 128);
        }
        if !is_falling {
            return;
        }
        if self.unvisited.is_empty() {
            let originals = &mut self.window.originals;
            originals.drain(originals.len().saturating_sub(STEP_FREED)..).rev().for_each(drop);
            if !originals.is_empty() {
                return;
            }
            store.cells.free_retired();
            self.start_pass(store);
        }
        let bytes_per_visit = (self.window.addresses.len() / SPEED / self.unvisited.end).max(1);
        self.credit += freed;
        let visits = (self.credit / bytes_per_visit).min(STEP_VISITS_MAX);
        self.credit %= bytes_per_visit;
        for number in self.unvisited.by_ref().take(visits) {
            if let Some(Some(object)) = store.objects.get_mut(number) {
                self.window.relocate_object(object);
            }
            store.cells.relocate_page(number, &mut self.window);
            store.index.relocate_table(number, &mut self.window);
        }
        // The allocator caches the first few freed blocks of each size, and does not merge them. In address order, these
        // blocks are adjacent, and do not cut a small window into pieces.
        if self.unvisited.is_empty() && self.window.originals.len() <= SORTED_MAX {
            self.window.originals.sort_unstable_by_key(|(address, _)| *address);
        }
    }

    /// Places the window around a random string, or the key of a random collection, which favours the ranges with the most keys.
    fn start_pass(&mut self, store: &Store) {
        self.passes += 1;
        let mut random = fastrand::Rng::with_seed(self.passes as u64);
        let len = store.cells.len();
        let place = (len > 0).then(|| store.cells.nth(random.usize(..len)));
        let bytes = place.map(|place| store.value(place).unwrap_or_else(|_| store.key(place)));
        let len = (store.bytes() / WINDOWS).max(1);
        let start = bytes.map_or(0, |bytes| bytes.as_ptr().addr()) / len * len;
        self.window = Window { addresses: start..start + len, originals: Vec::new() };
        self.unvisited = 0..store.objects.len().max(store.cells.page_count()).max(TABLES);
    }
}

impl Window {
    /// Moves an allocation out of the window. Returns whether it was in the window.
    pub(super) fn relocate(&mut self, allocation: &mut impl Allocation) -> bool {
        let before = self.originals.len();
        while self.addresses.contains(&allocation.address())
            && self.originals.len() < before + COPIES_MAX
        {
            let (address, copy) = (allocation.address(), allocation.reallocate());
            self.originals.push((address, Box::new(std::mem::replace(allocation, copy))));
        }
        self.originals.len() > before
    }

    /// Adds small blocks that are freed before all originals, and so fill the allocator's cache for their size. Otherwise
    /// the originals of a rare size would stay in that cache, scattered over the window.
    pub(super) fn add_cache_fillers(&mut self, filler: &(impl Allocation + Clone)) {
        for _ in 0..CACHED_BLOCKS {
            let mut filler = filler.clone();
            self.relocate(&mut filler);
            self.originals.push((usize::MAX, Box::new(filler)));
        }
    }

    fn relocate_object(&mut self, object: &mut Box<Object>) {
        self.relocate(object);
        self.relocate(&mut object.key);
        if object.value.bytes() > RELOCATED_BYTES_MAX {
            return;
        }
        let is_small = |len| len <= RELOCATED_ELEMENTS_MAX;
        match &mut object.value {
            Value::Text(text) => drop(self.relocate(text)),
            Value::Hashes(it) | Value::Sets(it) if is_small(it.len()) => it.relocate(self),
            Value::Lists(it) if is_small(it.len()) => it.relocate(self),
            Value::SortedSets(it) if is_small(it.len()) => it.relocate(self),
            _ => {}
        }
    }
}

impl Allocation for Box<Object> {
    fn address(&self) -> usize {
        std::ptr::from_ref::<Object>(self).addr()
    }

    fn reallocate(&mut self) -> Self {
        let empty = Object { key: Box::default(), id: 0, value: Value::Text(Box::default()) };
        Box::new(std::mem::replace(self, empty))
    }
}

impl Allocation for Box<[u8]> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    fn reallocate(&mut self) -> Self {
        self.clone()
    }
}

impl Allocation for Rc<[u8]> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    fn reallocate(&mut self) -> Self {
        Self::from(&**self)
    }
}

impl<T: Any> Allocation for Vec<T> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    fn reallocate(&mut self) -> Self {
        let mut copy = Self::with_capacity(self.capacity());
        copy.append(self);
        copy
    }
}

impl<T: Any> Allocation for VecDeque<T> {
    fn address(&self) -> usize {
        self.as_slices().0.as_ptr().addr()
    }

    fn reallocate(&mut self) -> Self {
        let mut copy = Self::with_capacity(self.capacity());
        copy.append(self);
        copy
    }
}

impl<T: Any + Clone> Allocation for hashbrown::HashTable<T> {
    fn address(&self) -> usize {
        self.iter().next().map_or(0, |it| std::ptr::from_ref(it).addr())
    }

    fn reallocate(&mut self) -> Self {
        self.clone()
    }
}
