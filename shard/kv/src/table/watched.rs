//! The versions of missing keys, with which `WATCH` detects that a key was created and then deleted.
//!
//! A missing key has no cell that could hold a version, so it gets one when a client watches it, and loses it when the
//! key is created. The version is the negated version of the table at that time. It therefore differs from the version
//! of every existing key, and from any version that the key had before its creation. Forgetting a version is always
//! safe, because that only aborts a transaction.

use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Table;

/// The number of keys in a generation. A version is forgotten only after this many other missing keys were watched. Both
/// generations together take about 4 MiB.
const GENERATION_KEYS: usize = 100_000;

/// The versions of the missing keys that clients have watched, by the hash of the key. The newer generation is first.
#[derive(Default)]
pub(super) struct MissingWatchedKeys([HashMap<u64, i64>; 2]);

impl MissingWatchedKeys {
    /// Forgets the version of a key that is being created.
    pub(super) fn forget(&mut self, key: &[u8], seed: u64) {
        for generation in self.0.iter_mut().filter(|it| !it.is_empty()) {
            generation.remove(&xxh3_64_with_seed(key, seed));
        }
    }
}

impl Table {
    /// Returns a number that changes whenever a key is created, modified or deleted.
    pub(crate) fn watch(&mut self, key: &[u8]) -> i64 {
        if let Some(metadata) = self.key_metadata(key) {
            return metadata.version.cast_signed();
        }
        let ([newer, older], hash) = (&mut self.watched.0, xxh3_64_with_seed(key, self.store.seed));
        let version = newer.remove(&hash).or_else(|| older.remove(&hash));
        let version = version.unwrap_or(-self.journal.version.cast_signed());
        if newer.len() >= GENERATION_KEYS {
            *older = std::mem::take(newer);
        }
        newer.insert(hash, version);
        version
    }
}
