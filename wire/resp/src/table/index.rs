//! From the hash of a key to its cell.
//!
//! Many small tables, each for a run of hashes, so that none takes long to grow. They keep the hash, so growing reads no cell. A scan
//! goes through the hashes in their order, which no change of the tables disturbs.

use hashbrown::HashTable;

use super::cells::Place;

/// Bits of a hash. A scan is at one of these.
pub(crate) const HASH_BITS: u32 = pyralog_wire::resp::CURSOR_BITS;
/// Those that choose the table.
const TABLE_BITS: u32 = HASH_BITS - 32;

#[derive(Clone, Copy, Debug)]
struct Slot {
    low: u32,
    place: Place,
}

#[derive(Debug)]
pub(super) struct Index {
    tables: Vec<HashTable<Slot>>,
    bytes: usize,
}

impl Default for Index {
    fn default() -> Self {
        let tables: Vec<_> = (0..1 << TABLE_BITS).map(|_| HashTable::new()).collect();
        Self { bytes: size_of_val(&*tables), tables }
    }
}

fn split(hash: u64) -> (usize, u32) {
    let low = u32::try_from(hash & u64::from(u32::MAX)).expect("it has 32 bits");
    ((hash >> 32) as usize, low)
}

/// A table looks at both ends of a hash.
fn widen(low: u32) -> u64 {
    u64::from(low) << 32 | u64::from(low)
}

impl Index {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn find(&self, hash: u64, is_it: impl Fn(Place) -> bool) -> Option<Place> {
        let (table, low) = split(hash);
        let found = self.tables[table].find(widen(low), |it| it.low == low && is_it(it.place));
        found.map(|slot| slot.place)
    }

    pub(super) fn add(&mut self, hash: u64, place: Place) {
        let (table, low) = split(hash);
        if self.tables[table].len() == self.tables[table].capacity() {
            self.rebuild(table);
        }
        self.tables[table].insert_unique(widen(low), Slot { low, place }, |it| widen(it.low));
    }

    /// The key with this hash has another cell now, or none.
    pub(super) fn change(&mut self, hash: u64, from: Place, to: Option<Place>) {
        let (index, low) = split(hash);
        let table = &mut self.tables[index];
        let found = table.find_entry(widen(low), |slot| slot.place == from);
        let mut found = found.expect("every cell is in the index");
        if let Some(to) = to {
            found.get_mut().place = to;
            return;
        }
        found.remove();
        if table.len() * 8 + 16 < table.capacity() {
            self.rebuild(index);
        }
    }

    /// Makes a table anew, with some room. Left to itself, one that is half full would double when keys come and go.
    fn rebuild(&mut self, index: usize) {
        let old = &mut self.tables[index];
        let mut new = HashTable::with_capacity(old.len() + old.len() / 16 + 1);
        for slot in &*old {
            new.insert_unique(widen(slot.low), *slot, |it: &Slot| widen(it.low));
        }
        self.bytes = self.bytes + new.allocation_size() - old.allocation_size();
        *old = new;
    }

    /// About `count` cells with hashes from `cursor` on, and the hash to go on at, if any.
    pub(super) fn scan(&self, mut cursor: u64, count: usize) -> (Vec<Place>, Option<u64>) {
        let mut found = Vec::new();
        while cursor < 1 << HASH_BITS && found.len() < count {
            let (table, low) = split(cursor);
            let (table, wanted) = (&self.tables[table], (count - found.len()) as u64);
            let width = (wanted << 32) / table.len().max(1) as u64;
            let width = width.min((1 << 32) - u64::from(low));
            let is_in = |slot: &&Slot| slot.low >= low && u64::from(slot.low - low) < width;
            found.extend(table.iter().filter(is_in).map(|slot| slot.place));
            cursor += width;
        }
        (found, (cursor < 1 << HASH_BITS).then_some(cursor))
    }

    /// Frees a table of an index that is of no use any more. `false` if there was none.
    pub(super) fn shed(&mut self) -> bool {
        self.tables.pop().inspect(|table| self.bytes -= table.allocation_size()).is_some()
    }
}
