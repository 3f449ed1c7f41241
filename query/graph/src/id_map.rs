//! A map from ids to numbers.
//!
//! Ids are usually small and consecutive, and values small. The ids then index a vector, which fits in the CPU's cache where a
//! hash table would not.

use hashbrown::HashMap;

/// Marks an unused position of the vector. An entry whose value is negative, or not below this one, is in the hash table.
const ABSENT: u32 = u32::MAX;

/// The vector grows only while at least one in this many ids has an entry.
const SPARSENESS_MAX: usize = 4;

/// A map that takes at most 64 bytes for each entry.
#[derive(Debug, Default)]
pub struct IdMap {
    dense: Vec<u32>,
    sparse: HashMap<i64, i64>,
    len: usize,
}

impl IdMap {
    /// Returns the value of an id.
    #[inline]
    #[must_use]
    pub fn get(&self, id: i64) -> Option<i64> {
        match usize::try_from(id).ok().and_then(|it| self.dense.get(it)) {
            None | Some(&ABSENT) => self.sparse.get(&id).copied(),
            Some(&value) => Some(value.into()),
        }
    }

    /// Adds an id that the map does not have.
    pub fn insert(&mut self, id: i64, value: i64) {
        self.len += 1;
        let wanted = self.dense.len()..self.len * SPARSENESS_MAX;
        if let Some(position) = usize::try_from(id).ok().filter(|it| wanted.contains(it)) {
            self.dense.resize((position + 1).max(2 * self.dense.len()), ABSENT);
            self.sparse.retain(|id, value| !place(&mut self.dense, *id, *value));
        }
        if !place(&mut self.dense, id, value) {
            self.sparse.insert(id, value);
        }
    }
}

/// Stores an entry in the vector, and returns whether that was possible.
fn place(dense: &mut [u32], id: i64, value: i64) -> bool {
    let slot = usize::try_from(id).ok().and_then(|it| dense.get_mut(it));
    let small = u32::try_from(value).ok().filter(|it| *it != ABSENT);
    slot.zip(small).map(|(slot, value)| *slot = value).is_some()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_agrees_with_an_ordinary_map() {
        for (seed, ids) in (0..).zip([0..300, -50..2000, i64::MAX - 9..i64::MAX]) {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut map, mut expected) = (IdMap::default(), BTreeMap::new());
            for _ in 0..1000 {
                let (id, value) =
                    (random.i64(ids.clone()), [ABSENT.into(), -1, 0, 7][random.usize(..4)]);
                assert_eq!(map.get(id), expected.get(&id).copied());
                expected.entry(id).or_insert_with(|| {
                    map.insert(id, value);
                    value
                });
            }
        }
    }
}
