//! A fixed-size map from each key to its newest offset.
//!
//! The map is an open-addressing table of key hashes with linear probing, at most three quarters full. Keys are
//! untrusted, so the hash is BLAKE3 with a random key for each run, truncated to 128 bits. The probability of a
//! collision among 2^32 keys is 2^-65, and an attacker cannot construct one. A slot has 24 bytes, so a full map uses 32
//! bytes per key.

use crate::ids::Offset;

/// Size of a slot in bytes.
const SLOT_BYTES: usize = 16 + 8;

/// The offset value that marks an empty slot.
const FREE: Offset = Offset::MAX;

/// The 128-bit hash of a record key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeyHash(u128);

/// A map from key hashes to offsets. Invariant: each offset belongs to the newest inserted record with that key.
pub(crate) struct OffsetMap {
    key: [u8; 32],
    hashes: Vec<u128>,
    offsets: Vec<Offset>,
    len: usize,
    len_max: usize,
}

impl OffsetMap {
    /// Creates an empty map that is sized for `keys` keys, but uses at most `bytes_max` bytes. It always has room for
    /// at least one key. `key` is the random hash key for this compaction run.
    pub(crate) fn new(key: [u8; 32], bytes_max: usize, keys: u64) -> Self {
        let keys = usize::try_from(keys).unwrap_or(usize::MAX).max(1);
        let slots = (bytes_max / SLOT_BYTES).min(keys.saturating_mul(4) / 3 + 4).max(4);
        let (hashes, offsets) = (vec![0; slots], vec![FREE; slots]);
        Self { key, hashes, offsets, len: 0, len_max: slots / 4 * 3 }
    }

    /// Hashes a record key.
    pub(crate) fn hash(&self, key: &[u8]) -> KeyHash {
        let hash = blake3::keyed_hash(&self.key, key);
        let mut cut = [0; 16];
        cut.copy_from_slice(&hash.as_bytes()[..16]);
        KeyHash(u128::from_le_bytes(cut))
    }

    /// Returns the number of keys in the map.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the maximum number of keys.
    pub(crate) const fn len_max(&self) -> usize {
        self.len_max
    }

    /// Stores the offset of a record. Records with the same key must be inserted in offset order. Returns false, and
    /// changes nothing, if the key is new and the map is full.
    pub(crate) fn insert(&mut self, hash: KeyHash, offset: Offset) -> bool {
        assert_ne!(offset, FREE, "the maximum offset is reserved for empty slots");
        let slot = self.slot_of(hash);
        if self.offsets[slot] == FREE {
            if self.len == self.len_max {
                return false;
            }
            self.len += 1;
            self.hashes[slot] = hash.0;
        }
        self.offsets[slot] = offset;
        true
    }

    /// Returns the offset of the newest inserted record with this key.
    pub(crate) fn newest(&self, hash: KeyHash) -> Option<Offset> {
        let newest = self.offsets[self.slot_of(hash)];
        (newest != FREE).then_some(newest)
    }

    /// Returns the slot that holds the key, or the free slot in which it would be inserted.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the product is below slots * 2^64, and its upper half below slots"
    )]
    fn slot_of(&self, hash: KeyHash) -> usize {
        let slots = self.offsets.len();
        let mut slot = (((hash.0 >> 64) * slots as u128) >> 64) as usize;
        while self.offsets[slot] != FREE && self.hashes[slot] != hash.0 {
            slot = if slot + 1 == slots { 0 } else { slot + 1 };
        }
        slot
    }
}

#[cfg(test)]
mod tests {
    use hashbrown::HashMap;
    use quickcheck::QuickCheck;

    use super::*;

    #[test]
    fn it_knows_the_newest_offset_of_every_key_that_it_took() {
        #[expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]
        fn property(keys: Vec<u8>, bytes_max: u16) {
            let mut map = OffsetMap::new([9; 32], bytes_max.into(), keys.len() as u64);
            assert!(map.hashes.len() * SLOT_BYTES <= usize::from(bytes_max).max(4 * SLOT_BYTES));
            let mut model = HashMap::new();
            for (at, key) in keys.iter().enumerate() {
                let offset = Offset::new(70 + at as u64);
                let hash = map.hash(&[*key]);
                if map.insert(hash, offset) {
                    model.insert(*key, offset);
                } else {
                    assert!(
                        !model.contains_key(key),
                        "updating an existing key must always succeed"
                    );
                    assert_eq!(map.len(), map.len_max());
                }
            }
            for key in 0..=u8::MAX {
                assert_eq!(map.newest(map.hash(&[key])), model.get(&key).copied());
            }
            assert_eq!(map.len(), model.len());
        }
        QuickCheck::new().tests(1000).quickcheck(property as fn(_, _));
    }

    #[test]
    fn it_has_room_for_the_keys_that_were_expected_and_for_one_at_least() {
        let mut map = OffsetMap::new([0; 32], 1 << 20, 1000);
        for at in 0..1000_u64 {
            assert!(map.insert(map.hash(&at.to_le_bytes()), Offset::new(at)), "{at}");
        }
        let mut least = OffsetMap::new([0; 32], 0, 1000);
        assert!(least.insert(least.hash(b"one"), Offset::ZERO));
    }
}
