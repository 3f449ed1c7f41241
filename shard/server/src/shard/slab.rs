//! A generational slab, which holds a core's operations in flight and their waiters.
//!
//! A key combines a slot index with the slot's use count, so the key of a removed value never refers to a later value.
//! Slots are reused, so in steady state nothing is allocated.

/// The number of key bits for the slot index. Four billion slots are more than a core can hold.
const SLOT_INDEX_BITS: u32 = 32;

#[derive(Debug)]
struct Slot<T> {
    uses: u32,
    value: Option<T>,
}

/// A growable set of values, each with a unique key.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    slots: Vec<Slot<T>>,
    free: Vec<usize>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Inserts a value and returns its key.
    pub(crate) fn insert(&mut self, value: T) -> u64 {
        let place = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { uses: 0, value: None });
            self.slots.len() - 1
        });
        let found = &mut self.slots[place];
        assert!(found.value.is_none(), "free slot {place} must not hold a value");
        found.uses = found.uses.wrapping_add(1);
        found.value = Some(value);
        u64::from(found.uses) << SLOT_INDEX_BITS | place as u64
    }

    /// Removes and returns the value for a key, if it is still present.
    pub(crate) fn remove(&mut self, key: u64) -> Option<T> {
        let place = self.slot_index(key)?;
        let value = self.slots[place].value.take()?;
        self.free.push(place);
        Some(value)
    }

    /// Returns the value for a key, if it is still present.
    pub(crate) fn get(&self, key: u64) -> Option<&T> {
        self.slots[self.slot_index(key)?].value.as_ref()
    }

    /// Returns the number of values.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Iterates over all values in unspecified order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|place| place.value.as_ref())
    }

    fn slot_index(&self, key: u64) -> Option<usize> {
        let place = usize::try_from(key & ((1 << SLOT_INDEX_BITS) - 1)).ok()?;
        let found = self.slots.get(place)?;
        (u64::from(found.uses) == key >> SLOT_INDEX_BITS).then_some(place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_key_never_names_a_new_value() {
        let mut slab = Slab::default();
        let first = slab.insert("a");
        assert_eq!(slab.remove(first), Some("a"));
        let second = slab.insert("b");
        assert_eq!(slab.remove(first), None);
        assert_eq!((slab.len(), slab.remove(second)), (1, Some("b")));
    }

    #[test]
    fn rubbish_keys_name_nothing() {
        let mut slab = Slab::default();
        let key = slab.insert(1);
        for wrong in [0, key + 1, u64::MAX, key ^ (1 << 32)] {
            assert_eq!(slab.remove(wrong), None);
        }
        assert_eq!(slab.iter().collect::<Vec<_>>(), [&1]);
    }

    #[test]
    fn places_are_used_again() {
        let mut slab = Slab::default();
        for round in 0..1000 {
            let key = slab.insert(round);
            assert_eq!(slab.remove(key), Some(round));
        }
        assert_eq!(slab.slots.len(), 1);
    }
}
