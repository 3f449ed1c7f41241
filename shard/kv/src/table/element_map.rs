//! A map from element names to values, whose entries also have consecutive indexes.
//!
//! Unlike `IndexMap`, it exposes its allocations to the [defragmenter](super::defragment), and a small map has no hash
//! table.

use std::any::Any;
use std::hash::{BuildHasher, RandomState};
use std::ops::Deref;
use std::sync::LazyLock;

use hashbrown::HashTable;

use super::defragment::Window;

/// The maximum number of entries that are searched linearly.
const LINEAR_MAX: usize = 8;

/// A secret hash key protects against chosen collisions. No result depends on the hashes.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Invariant: `table` is either empty or has a slot for every entry. It is empty only for a small map.
#[derive(Clone)]
pub(super) struct ElementMap<K, V> {
    entries: Vec<(K, V)>,
    table: HashTable<Slot>,
}

/// The hash is stored, so that a resize reads no name.
#[derive(Clone, Copy)]
struct Slot {
    hash: u64,
    index: usize,
}

impl<K, V> Default for ElementMap<K, V> {
    fn default() -> Self {
        Self { entries: Vec::new(), table: HashTable::new() }
    }
}

impl<K, V> Deref for ElementMap<K, V> {
    type Target = [(K, V)];

    fn deref(&self) -> &[(K, V)] {
        &self.entries
    }
}

impl<K: Deref<Target = [u8]> + Any, V: Any> ElementMap<K, V> {
    /// Returns the approximate memory use without the names and values. The table has up to two slots per entry.
    pub(super) fn bytes(&self) -> usize {
        let capacity = self.entries.capacity();
        let slots = if capacity > LINEAR_MAX { 2 * (size_of::<Slot>() + 1) } else { 0 };
        capacity * (size_of::<(K, V)>() + slots) + 16
    }

    pub(super) fn index_of(&self, name: &[u8]) -> Option<usize> {
        if self.table.is_empty() {
            return self.entries.iter().position(|(it, _)| **it == *name);
        }
        let found = self.table.find(HASHER.hash_one(name), |it| *self.entries[it.index].0 == *name);
        found.map(|slot| slot.index)
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&V> {
        Some(&self.entries[self.index_of(name)?].1)
    }

    /// Returns an entry. The caller may replace the name only with an equal one.
    pub(super) fn entry_mut(&mut self, name: &[u8]) -> Option<&mut (K, V)> {
        self.index_of(name).map(|index| &mut self.entries[index])
    }

    /// Adds an entry at the end. The name must be new.
    pub(super) fn push(&mut self, name: K, value: V) {
        self.entries.push((name, value));
        if self.len() > LINEAR_MAX || !self.table.is_empty() {
            for index in self.table.len()..self.len() {
                let hash = HASHER.hash_one(&*self.entries[index].0);
                self.table.insert_unique(hash, Slot { hash, index }, |it| it.hash);
            }
        }
    }

    /// Removes the last entry.
    pub(super) fn pop(&mut self) -> Option<(K, V)> {
        let (entry, last) = (self.entries.pop()?, self.len());
        if let Ok(slot) = self.table.find_entry(HASHER.hash_one(&*entry.0), |it| it.index == last) {
            slot.remove();
        }
        Some(entry)
    }

    /// Frees spare capacity if most of it is unused.
    pub(super) fn shrink(&mut self) {
        if self.len() * 8 + 16 < self.entries.capacity() {
            self.entries.shrink_to(self.len() * 2);
            self.table.shrink_to(self.len() * 2, |it| it.hash);
        }
    }

    pub(super) fn swap(&mut self, first: usize, second: usize) {
        if first != second && !self.table.is_empty() {
            let indexes = [first, second];
            let hashes = indexes.map(|index| HASHER.hash_one(&*self.entries[index].0));
            let slots = self.table.get_disjoint_mut(hashes, |at, it| it.index == indexes[at]);
            for (slot, index) in slots.into_iter().flatten().zip([second, first]) {
                slot.index = index;
            }
        }
        self.entries.swap(first, second);
    }

    /// Moves an entry to the index `to`, and keeps the order of the others. This takes linear time.
    pub(super) fn shift(&mut self, from: usize, to: usize) {
        match from.cmp(&to) {
            std::cmp::Ordering::Less => self.entries[from..=to].rotate_left(1),
            std::cmp::Ordering::Greater => self.entries[to..=from].rotate_right(1),
            std::cmp::Ordering::Equal => return,
        }
        for Slot { index, .. } in &mut self.table {
            *index = match *index {
                it if it == from => to,
                it if from < it && it <= to => it - 1,
                it if to <= it && it < from => it + 1,
                it => it,
            };
        }
    }

    /// Relocates the map's own allocations, and returns the entries. The caller must not change a name.
    pub(super) fn relocate(&mut self, window: &mut Window) -> &mut [(K, V)] {
        window.relocate(&mut self.table);
        window.relocate(&mut self.entries);
        &mut self.entries
    }

    pub(super) fn into_entries(self) -> Vec<(K, V)> {
        self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_found_at_its_index_after_any_change() {
        let (mut map, mut rng) = (ElementMap::default(), fastrand::Rng::with_seed(1));
        for step in 0..5000_u32 {
            let mut index = || rng.usize(..map.len().max(1));
            let (first, second) = (index(), index());
            match rng.u8(..4) {
                _ if map.is_empty() => map.push(step.to_be_bytes().to_vec(), ()),
                0 => map.push(step.to_be_bytes().to_vec(), ()),
                1 => drop(map.pop()),
                2 => map.swap(first, second),
                _ => map.shift(first, second),
            }
            map.shrink();
            assert!(map.iter().enumerate().all(|(at, (name, ()))| map.index_of(name) == Some(at)));
        }
    }
}
