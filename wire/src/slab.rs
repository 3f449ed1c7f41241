//! A slab whose keys are not reused, for requests and operations in flight.
//!
//! The `slab` crate reuses the index of a removed value, so a late reply would find another request. A key therefore
//! combines the index with the generation of its slot. In steady state nothing is allocated.

use slab::Slab;

/// The number of key bits for the slot index. Four billion slots are more than a core can hold.
const INDEX_BITS: u32 = 32;

/// A growable set of values, each with a unique key that is never zero.
#[derive(Debug)]
pub struct GenerationalSlab<T> {
    values: Slab<T>,
    /// For each slot, the generation of its value, or of its next value if it is vacant.
    generations: Vec<u32>,
}

impl<T> Default for GenerationalSlab<T> {
    fn default() -> Self {
        Self { values: Slab::new(), generations: Vec::new() }
    }
}

impl<T> GenerationalSlab<T> {
    /// Inserts a value and returns its key.
    pub fn insert(&mut self, value: T) -> u64 {
        let index = self.values.insert(value);
        if index == self.generations.len() {
            self.generations.push(1);
        }
        self.key(index)
    }

    /// Returns the key that the next value will get.
    #[must_use]
    pub fn next_key(&self) -> u64 {
        self.key(self.values.vacant_key())
    }

    /// Removes and returns the value for a key, if it is still present.
    pub fn remove(&mut self, key: u64) -> Option<T> {
        let index = self.index(key)?;
        let value = self.values.try_remove(index)?;
        self.generations[index] = self.generations[index].checked_add(1).unwrap_or(1);
        Some(value)
    }

    /// Returns the value for a key, if it is still present.
    #[must_use]
    pub fn get(&self, key: u64) -> Option<&T> {
        self.values.get(self.index(key)?)
    }

    /// Returns the value for a key, if it is still present.
    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        let index = self.index(key)?;
        self.values.get_mut(index)
    }

    /// Returns the number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns whether there are no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Iterates over the keys in slot order.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.values.iter().map(|(index, _)| self.key(index))
    }

    /// Iterates over the values in slot order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.values.iter().map(|(_, value)| value)
    }

    fn key(&self, index: usize) -> u64 {
        let generation = self.generations.get(index).copied().unwrap_or(1);
        u64::from(generation) << INDEX_BITS | index as u64
    }

    fn index(&self, key: u64) -> Option<usize> {
        let index = usize::try_from(key & ((1 << INDEX_BITS) - 1)).ok()?;
        (self.key(index) == key).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_key_never_names_a_new_value() {
        let mut slab = GenerationalSlab::default();
        let first = slab.insert("a");
        assert_eq!(slab.remove(first), Some("a"));
        let second = slab.insert("b");
        assert_eq!(slab.remove(first), None);
        assert_eq!((slab.len(), slab.remove(second)), (1, Some("b")));
    }

    #[test]
    fn rubbish_keys_name_nothing() {
        let mut slab = GenerationalSlab::default();
        let key = slab.insert(1);
        for wrong in [0, key + 1, u64::MAX, key ^ (1 << 32)] {
            assert_eq!(slab.remove(wrong), None);
        }
        assert_eq!(slab.iter().collect::<Vec<_>>(), [&1]);
    }

    #[test]
    fn places_are_used_again() {
        let mut slab = GenerationalSlab::default();
        for round in 0..1000 {
            let key = slab.next_key();
            assert_eq!(slab.insert(round), key);
            assert_eq!(slab.remove(key), Some(round));
        }
        assert_eq!(slab.generations.len(), 1);
    }
}
