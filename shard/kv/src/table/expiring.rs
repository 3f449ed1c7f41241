//! The set of cells whose keys have an expiry. Eviction by TTL samples from this set, so that it finds such keys
//! however rare they are.
//!
//! Each size class has a bitmap with one bit per cell, and a count of the set bits per block. Selecting the n-th cell
//! skips whole size classes and blocks by their counts.

use super::cells::CellAddress;

/// The number of 64-bit words in a block. A 1 GiB table of 150-byte keys has about 430 blocks.
const BLOCK_WORDS: usize = 256;

#[derive(Default)]
pub(super) struct ExpiringCells {
    classes: Vec<ClassBitmap>,
    len: usize,
    bytes: usize,
}

#[derive(Default)]
struct ClassBitmap {
    words: Vec<u64>,
    block_counts: Vec<usize>,
    len: usize,
}

impl ExpiringCells {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a cell that is not in the set.
    pub(super) fn insert(&mut self, place: CellAddress) {
        let (class, number) = place.parts();
        if self.classes.len() <= class {
            self.classes.resize_with(class + 1, ClassBitmap::default);
        }
        let (class, word) = (&mut self.classes[class], number / 64);
        if class.words.len() <= word {
            self.bytes += 8 * (word + 1 - class.words.len());
            class.words.resize(word + 1, 0);
            class.block_counts.resize(word / BLOCK_WORDS + 1, 0);
        }
        class.words[word] |= 1 << (number % 64);
        class.block_counts[word / BLOCK_WORDS] += 1;
        class.len += 1;
        self.len += 1;
    }

    /// Removes a cell that is in the set.
    pub(super) fn remove(&mut self, place: CellAddress) {
        let (class, number) = place.parts();
        let (class, word) = (&mut self.classes[class], number / 64);
        class.words[word] &= !(1 << (number % 64));
        class.block_counts[word / BLOCK_WORDS] -= 1;
        class.len -= 1;
        self.len -= 1;
    }

    /// Returns the cell at index `rank` in address order. `rank` must be less than the number of cells in the set.
    pub(super) fn nth(&self, mut rank: usize) -> CellAddress {
        let class = select(self.classes.iter().map(|it| it.len), &mut rank);
        let ClassBitmap { words, block_counts, .. } = &self.classes[class];
        let first = BLOCK_WORDS * select(block_counts.iter().copied(), &mut rank);
        let counts = words[first..].iter().map(|word| word.count_ones() as usize);
        let word = first + select(counts, &mut rank);
        let bits = (0..rank).fold(words[word], |bits, _| bits & (bits - 1));
        CellAddress::new(class, 64 * word + bits.trailing_zeros() as usize)
    }
}

/// Returns the index of the group that contains the item at `rank`, and makes `rank` relative to that group.
fn select(mut counts: impl Iterator<Item = usize>, rank: &mut usize) -> usize {
    let found = counts.position(|count| rank.checked_sub(count).map(|it| *rank = it).is_none());
    found.expect("the rank is less than the total count")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn selection_matches_a_sorted_set() {
        let (mut cells, mut model) = (ExpiringCells::default(), BTreeSet::new());
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..3000 {
            let (class, number) = (7 * rng.usize(..3), 16_380 * rng.usize(..4) + rng.usize(..200));
            if model.insert((class, number)) {
                cells.insert(CellAddress::new(class, number));
            } else {
                model.remove(&(class, number));
                cells.remove(CellAddress::new(class, number));
            }
        }
        assert!((0..cells.len()).map(|rank| cells.nth(rank).parts()).eq(model));
    }
}
