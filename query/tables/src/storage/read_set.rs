//! The keys and key ranges that a transaction has read.

use std::collections::{BTreeMap, BTreeSet};

use crate::cell::{self, Bytes, KeyRange, StorageId};
use crate::limits::{READ_KEYS_MAX, READ_RANGES_MAX};

/// The reads of a transaction, by table or index.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadSet(BTreeMap<StorageId, StorageReads>);

#[derive(Clone, Debug, Default)]
struct StorageReads {
    keys: BTreeSet<Bytes>,
    /// The keys of which only the existence matters, such as the target of a foreign key.
    existing: BTreeSet<Bytes>,
    ranges: Vec<KeyRange>,
    /// Whether every key counts as read.
    is_all: bool,
}

impl ReadSet {
    pub(super) fn add_key(&mut self, key: &[u8]) {
        self.add(key, |reads| reads.keys.extend([Bytes::from(key)]));
    }

    pub(super) fn add_existing(&mut self, key: &[u8]) {
        self.add(key, |reads| reads.existing.extend([Bytes::from(key)]));
    }

    pub(super) fn add_range(&mut self, range: &KeyRange) {
        self.add(&range.start, |reads| reads.ranges.push(range.clone()));
    }

    fn add(&mut self, key: &[u8], add: impl FnOnce(&mut StorageReads)) {
        let reads = self.0.entry(StorageId::of(key).unwrap_or_default()).or_default();
        if !reads.is_all {
            add(reads);
        }
        if reads.keys.len() + reads.existing.len() > READ_KEYS_MAX
            || reads.ranges.len() > READ_RANGES_MAX
        {
            *reads = StorageReads { is_all: true, ..StorageReads::default() };
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = StorageId> {
        self.0.keys().copied()
    }

    /// Returns whether any change to the key would change what was read.
    pub(super) fn has_read(&self, id: StorageId, key: &[u8]) -> bool {
        self.0.get(&id).is_some_and(|reads| {
            reads.is_all
                || reads.keys.contains(key)
                || reads.ranges.iter().any(|it| cell::contains(it, key))
        })
    }

    /// Returns whether the key must not be deleted.
    pub(super) fn requires(&self, id: StorageId, key: &[u8]) -> bool {
        self.0.get(&id).is_some_and(|reads| reads.existing.contains(key))
    }
}
