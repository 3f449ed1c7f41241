//! The set of cells whose keys have an expiry. Eviction by TTL samples from this set, so that it finds such keys
//! however rare they are.
//!
//! Each size class has a bitmap with one bit per cell, and a count of the set bits per block. Selecting the n-th cell
//! skips whole size classes and blocks by their counts.
//!
//! Each word and each block also has a lower bound on the expiry times of its cells. The expiry sweep reads only the
//! words whose bound has passed, so it finds an expired key at once, for two bits of memory per cell in total.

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
    word_deadlines: Vec<u64>,
    block_deadlines: Vec<u64>,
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
    pub(super) fn insert(&mut self, place: CellAddress, expiry: u64) {
        let (class, number) = place.parts();
        if self.classes.len() <= class {
            self.classes.resize_with(class + 1, ClassBitmap::default);
        }
        let (class, word) = (&mut self.classes[class], number / 64);
        if class.words.len() <= word {
            self.bytes += 16 * (word + 1 - class.words.len());
            class.words.resize(word + 1, 0);
            class.block_counts.resize(word / BLOCK_WORDS + 1, 0);
            class.word_deadlines.resize(word + 1, u64::MAX);
            class.block_deadlines.resize(word / BLOCK_WORDS + 1, u64::MAX);
        }
        for bound in
            [&mut class.word_deadlines[word], &mut class.block_deadlines[word / BLOCK_WORDS]]
        {
            *bound = expiry.min(*bound);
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

    /// Checks the cells of one word whose bound is before `now`, and returns the expired ones, which the caller must
    /// remove. They are in descending order, so that each removal leaves the later addresses valid. Returns `None` if no
    /// cell has expired at all.
    pub(super) fn take_expired(
        &mut self,
        now: u64,
        expiry_of: impl Fn(CellAddress) -> u64,
    ) -> Option<Vec<CellAddress>> {
        let due = |bounds: &[u64]| bounds.iter().rposition(|bound| *bound < now);
        let mut classes = self.classes.iter_mut().enumerate();
        let (block, index, class) = classes
            .find_map(|(index, class)| Some((due(&class.block_deadlines)?, index, class)))?;
        let first = block * BLOCK_WORDS;
        let bounds = &mut class.word_deadlines[first..class.words.len().min(first + BLOCK_WORDS)];
        let word = due(bounds).expect("the bound of a block is the lowest bound of its words");
        let (mut expired, mut earliest) = (Vec::new(), u64::MAX);
        for bit in (0..64).rev().filter(|bit| class.words[first + word] >> bit & 1 == 1) {
            let place = CellAddress::new(index, 64 * (first + word) + bit);
            match expiry_of(place) {
                expiry if expiry < now => expired.push(place),
                expiry => earliest = earliest.min(expiry),
            }
        }
        bounds[word] = earliest;
        class.block_deadlines[block] = bounds.iter().copied().min().unwrap_or(u64::MAX);
        Some(expired)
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
                cells.insert(CellAddress::new(class, number), 1);
            } else {
                model.remove(&(class, number));
                cells.remove(CellAddress::new(class, number));
            }
        }
        assert!((0..cells.len()).map(|rank| cells.nth(rank).parts()).eq(model));
    }
}
