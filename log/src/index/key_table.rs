//! An in-memory table from key hashes to the latest offset of each key in one segment.
//!
//! The table stores only the 64-bit hash of each key, so a lookup must check the key of the record that it finds. If
//! two keys have the same hash, the table holds the newer record. A lookup of the other key then finds a mismatch and
//! falls back to scanning the segment.
//!
//! The high bits of the hash divide the table into 256 shards. Each shard grows independently, so an insertion moves at
//! most 1/256 of the table. Each shard is also sorted separately when the table is written to a file. When the table is
//! full, it drops the upper half of the shards that it covers. Because whole shards are dropped, the remaining keys do
//! not depend on insertion order. If a segment has more keys than fit, its index file is built in several passes. Each
//! pass starts at the first shard that the previous pass dropped.

use std::ops::Range;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use crate::ids::Offset;

/// The number of shards in a table. It must be a power of two.
pub(crate) const SHARDS: usize = 256;

/// The result of looking up a key in a `KeyTable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyTableLookup {
    /// The offset of the latest record with this key, or with another key that has the same hash.
    At(Offset),
    /// The segment has no record with this key.
    Absent,
    /// The table does not cover this key, so the segment must be scanned.
    Unknown,
}

/// The key table of one segment. Invariant: each covered shard has the latest offset of every key that hashes to that
/// shard. This holds for the records in `segment..end`, except those in `unread`.
#[derive(Debug)]
pub(crate) struct KeyTable {
    segment: Offset,
    end: Offset,
    shards: Vec<HashMap<u64, Offset>>,
    covered: Range<usize>,
    len: usize,
    keys_max: usize,
    /// The most recent range of records that could not be read.
    unread: Option<Range<Offset>>,
}

impl KeyTable {
    /// Creates an empty table for the segment at `segment`. It covers the shards from `first` on.
    pub(crate) fn new(segment: Offset, first: usize, keys_max: usize) -> Self {
        assert!(first < SHARDS, "shard {first} is out of range for {SHARDS} shards");
        let shards = vec![HashMap::new(); SHARDS];
        Self {
            segment,
            end: segment,
            shards,
            covered: first..SHARDS,
            len: 0,
            keys_max,
            unread: None,
        }
    }

    /// Returns the base offset of the segment.
    pub(crate) const fn segment(&self) -> Offset {
        self.segment
    }

    /// Returns the offset after the last processed record.
    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    /// Returns the shards for which the table has all keys.
    pub(crate) fn covered(&self) -> Range<usize> {
        self.covered.clone()
    }

    /// Returns the number of keys in the table.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the most recent range of records that could not be read.
    pub(crate) const fn unread(&self) -> Option<&Range<Offset>> {
        self.unread.as_ref()
    }

    /// Returns whether the table has every key of the segment.
    pub(crate) fn is_whole(&self) -> bool {
        self.covered == (0..SHARDS) && self.unread.is_none()
    }

    /// Stores the offset of a record whose key has this hash.
    pub(crate) fn insert(&mut self, hash: u64, offset: Offset) {
        let shard = shard_of(hash);
        if !self.covered.contains(&shard) {
            return;
        }
        match self.shards[shard].entry(hash) {
            Entry::Occupied(mut found) => {
                let latest = (*found.get()).max(offset);
                found.insert(latest);
            }
            Entry::Vacant(place) if self.len < self.keys_max => {
                place.insert(offset);
                self.len += 1;
            }
            Entry::Vacant(_) => {
                self.drop_upper_shards();
                self.insert(hash, offset);
            }
        }
    }

    /// Marks all records before `end` as processed.
    pub(crate) fn advance(&mut self, end: Offset) {
        self.end = self.end.max(end);
    }

    /// Marks the records in `offsets` as unreadable, so their keys are unknown.
    pub(crate) fn skip(&mut self, offsets: Range<Offset>) {
        self.advance(offsets.end);
        self.unread = Some(offsets);
    }

    /// Returns whether the table has no room for a new key.
    pub(crate) const fn is_full(&self) -> bool {
        self.len >= self.keys_max
    }

    /// Removes the entries for offsets below `low`, which can no longer be read.
    pub(crate) fn forget_below(&mut self, low: Offset) {
        for shard in &mut self.shards[self.covered.clone()] {
            let before = shard.len();
            shard.retain(|_, offset| *offset >= low);
            self.len -= before - shard.len();
        }
    }

    /// Drops the upper half of the covered shards, or the last shard if only one remains.
    pub(crate) fn drop_upper_shards(&mut self) {
        let kept = self.covered.start..self.covered.start + self.covered.len() / 2;
        for shard in &mut self.shards[kept.end..self.covered.end] {
            self.len -= shard.len();
            *shard = HashMap::new();
        }
        self.covered = kept;
    }

    /// Looks up the key that has this hash.
    pub(crate) fn find(&self, hash: u64) -> KeyTableLookup {
        let shard = shard_of(hash);
        if !self.covered.contains(&shard) {
            return KeyTableLookup::Unknown;
        }
        self.shards[shard]
            .get(&hash)
            .map_or(KeyTableLookup::Absent, |offset| KeyTableLookup::At(*offset))
    }

    /// Returns the hashes and offsets in `shards`, sorted by hash.
    pub(crate) fn sorted(&self, shards: Range<usize>) -> Vec<(u64, Offset)> {
        let mut all: Vec<_> = self.shards[shards].iter().flatten().map(|(h, o)| (*h, *o)).collect();
        all.sort_unstable();
        all
    }
}

/// Returns the shard for a hash, which is given by its high bits.
#[expect(clippy::cast_possible_truncation, reason = "only 8 bits remain after the shift")]
const fn shard_of(hash: u64) -> usize {
    (hash >> (u64::BITS - SHARDS.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use quickcheck::QuickCheck;

    use super::*;
    use crate::index::pphm;

    fn table(keys_max: usize) -> KeyTable {
        KeyTable::new(Offset::new(100), 0, keys_max)
    }

    #[test]
    fn a_table_knows_the_latest_offset_of_what_it_covers_and_says_what_it_does_not() {
        #[expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]
        fn property(records: Vec<(u8, u64)>, keys_max: u8) {
            let keys_max = usize::from(keys_max) + 1;
            let (mut table, mut model) = (table(keys_max), HashMap::new());
            for (at, (spread, hash)) in records.iter().enumerate() {
                let hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (spread % 3);
                let offset = Offset::new(100 + at as u64);
                table.insert(hash, offset);
                model.insert(hash, offset);
                assert!(table.len() <= keys_max);
            }
            for (hash, offset) in &model {
                match table.find(*hash) {
                    KeyTableLookup::Unknown => assert!(!table.covered().contains(&shard_of(*hash))),
                    found => assert_eq!(found, KeyTableLookup::At(*offset)),
                }
            }
            let held = table.sorted(table.covered());
            assert_eq!(held.len(), table.len());
            assert!(held.is_sorted_by(|one, other| one.0 < other.0));
        }
        QuickCheck::new().tests(500).quickcheck(property as fn(_, _));
    }

    #[test]
    fn what_a_full_table_covers_does_not_depend_on_the_order_of_the_keys() {
        fn property(mut hashes: Vec<u64>, keys_max: u8) {
            let keys_max = usize::from(keys_max % 16) + 1;
            let cover = |hashes: &[u64]| {
                let mut table = table(keys_max);
                for hash in hashes {
                    table.insert(*hash, Offset::new(100));
                }
                table.covered()
            };
            let first = cover(&hashes);
            hashes.sort_unstable();
            assert_eq!(cover(&hashes), first);
            hashes.reverse();
            assert_eq!(cover(&hashes), first);
        }
        QuickCheck::new().tests(500).quickcheck(property as fn(_, _));
    }

    #[test]
    fn passes_over_a_segment_cover_every_key_once() {
        let hashes: Vec<u64> =
            (0..5000_u64).map(|at| at.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
        let (mut first, mut seen, mut passes) = (0, Vec::new(), 0);
        while first < SHARDS {
            let mut pass = KeyTable::new(Offset::ZERO, first, 700);
            for hash in &hashes {
                pass.insert(*hash, Offset::ZERO);
            }
            assert!(!pass.covered().is_empty());
            seen.extend(pass.sorted(pass.covered()).into_iter().map(|(hash, _)| hash));
            (first, passes) = (pass.covered().end, passes + 1);
        }
        let mut expected = hashes;
        expected.sort_unstable();
        assert!(seen == expected && passes >= 8, "{} keys in {passes} passes", seen.len());
    }

    #[test]
    fn a_table_of_keys_that_all_share_a_shard_gives_up_and_says_so() {
        let mut table = table(3);
        (0..10).for_each(|hash| table.insert(hash, Offset::new(100)));
        assert_eq!((table.len(), table.covered().len()), (0, 0));
        assert_eq!((table.find(1), table.is_whole()), (KeyTableLookup::Unknown, false));
    }

    #[test]
    fn a_full_table_takes_the_memory_that_its_limit_says() {
        let mut table = table(1 << 18);
        for at in 0..1 << 18 {
            table.insert(pphm::hash(1, &u64::to_le_bytes(at)), Offset::new(at));
        }
        assert_eq!((table.len(), table.covered()), (1 << 18, 0..SHARDS));
        // At most 7 of 8 buckets are used. Each bucket has 16 bytes of data and one control byte.
        let buckets: usize = table.shards.iter().map(|shard| shard.capacity() / 7 * 8).sum();
        let bytes = buckets * 17 / table.len();
        assert!((19..=39).contains(&bytes), "{bytes} bytes per key");
    }

    #[test]
    fn records_that_are_gone_make_room() {
        let mut table = table(4);
        (0..4_u64).for_each(|at| table.insert(at << 60, Offset::new(100 + at)));
        assert!(table.is_full());
        table.forget_below(Offset::new(102));
        assert_eq!((table.len(), table.find(0)), (2, KeyTableLookup::Absent));
        assert_eq!(table.find(3 << 60), KeyTableLookup::At(Offset::new(103)));
    }
}
