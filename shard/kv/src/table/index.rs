//! The index that maps the hash of a key to its cell.
//!
//! The index consists of many small hash tables, each for a range of hashes, so that no resize takes long. The tables
//! store the hashes, so a resize does not read any cell. A scan proceeds in hash order, so changes to the tables do not
//! affect it.

use hashbrown::HashTable;

use super::cells::CellAddress;
use super::defragment::{CACHED_BYTES_MAX, Window};

/// The number of bits in a hash. A scan cursor is a hash value.
pub const HASH_BITS: u32 = pyralog_wire::resp::CURSOR_BITS;
/// The number of high bits of a hash that select the table.
const TABLE_BITS: u32 = HASH_BITS - 32;
pub(super) const TABLES: usize = 1 << TABLE_BITS;

#[derive(Clone, Copy, Debug)]
struct Slot {
    low: u32,
    address: CellAddress,
}

#[derive(Debug)]
pub(super) struct Index {
    tables: Vec<HashTable<Slot>>,
    bytes: usize,
}

impl Default for Index {
    fn default() -> Self {
        let tables: Vec<_> = (0..TABLES).map(|_| HashTable::new()).collect();
        Self { bytes: size_of_val(&*tables), tables }
    }
}

fn split(hash: u64) -> (usize, u32) {
    let low = u32::try_from(hash & u64::from(u32::MAX)).expect("the value was masked to 32 bits");
    ((hash >> 32) as usize, low)
}

/// Copies 32 hash bits into both halves of a `u64`, because `HashTable` uses both the high and the low bits.
fn widen(low: u32) -> u64 {
    u64::from(low) << 32 | u64::from(low)
}

impl Index {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn find(
        &self,
        hash: u64,
        is_it: impl Fn(CellAddress) -> bool,
    ) -> Option<CellAddress> {
        let (table, low) = split(hash);
        let found = self.tables[table].find(widen(low), |it| it.low == low && is_it(it.address));
        found.map(|slot| slot.address)
    }

    pub(super) fn add(&mut self, hash: u64, address: CellAddress) {
        let (table, low) = split(hash);
        if self.tables[table].len() == self.tables[table].capacity() {
            self.rebuild(table);
        }
        self.tables[table].insert_unique(widen(low), Slot { low, address }, |it| widen(it.low));
    }

    /// Updates the entry of a key that has moved from cell `from` to cell `to`. Removes the entry if `to` is `None`.
    pub(super) fn change(&mut self, hash: u64, from: CellAddress, to: Option<CellAddress>) {
        let (index, low) = split(hash);
        let table = &mut self.tables[index];
        let found = table.find_entry(widen(low), |slot| slot.address == from);
        let mut found = found.expect("every cell is in the index");
        if let Some(to) = to {
            found.get_mut().address = to;
            return;
        }
        found.remove();
        if table.len() * 8 + 16 < table.capacity() {
            self.rebuild(index);
        }
    }

    /// Rebuilds a hash table with a little spare capacity. Without the rebuild, repeated insertions and removals would
    /// make a table double in size even though it is only half full.
    fn rebuild(&mut self, index: usize) {
        let old = &mut self.tables[index];
        let mut new = HashTable::with_capacity(old.len() + old.len() / 16 + 1);
        for slot in &*old {
            new.insert_unique(widen(slot.low), *slot, |it: &Slot| widen(it.low));
        }
        self.bytes = self.bytes + new.allocation_size() - old.allocation_size();
        *old = new;
    }

    /// Returns about `count` cells whose hashes are at least `cursor`, and the next cursor if the scan is not finished.
    pub(super) fn scan(&self, mut cursor: u64, count: usize) -> (Vec<CellAddress>, Option<u64>) {
        let mut found = Vec::new();
        while cursor < 1 << HASH_BITS && found.len() < count {
            let (table, low) = split(cursor);
            let (table, wanted) = (&self.tables[table], (count - found.len()) as u64);
            let width = (wanted << 32) / table.len().max(1) as u64;
            let width = width.min((1 << 32) - u64::from(low));
            let is_in = |slot: &&Slot| slot.low >= low && u64::from(slot.low - low) < width;
            found.extend(table.iter().filter(is_in).map(|slot| slot.address));
            cursor += width;
        }
        (found, (cursor < 1 << HASH_BITS).then_some(cursor))
    }

    /// Relocates the table with this number, if there is one.
    pub(super) fn relocate_table(&mut self, number: usize, window: &mut Window) {
        if let Some(table) = self.tables.get_mut(number)
            && window.relocate(table)
            && table.allocation_size() <= CACHED_BYTES_MAX
        {
            window.add_cache_fillers(table);
        }
    }

    /// Frees one table of a discarded index. Returns `false` if no table was left.
    pub(super) fn free_one_table(&mut self) -> bool {
        self.tables.pop().inspect(|table| self.bytes -= table.allocation_size()).is_some()
    }
}
