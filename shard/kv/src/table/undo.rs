//! The undo log, which lets a table roll back a transaction or script that exceeds a limit.
//!
//! Commands change the table in place. Before the first change to a key, the undo log saves the key's cell header and
//! either its string or its collection id. For each change to an element, the undo log saves the inverse operation. The
//! cost therefore depends on the amount changed, not on the size of the collection. Collections that lose their key are
//! kept until the transaction ends. Records are [staged](Staged), and reach the journal only on commit.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use super::Table;
use super::cells::CellHeader;
use super::journal::{ElementJournal, JournalMode};
use super::pages::PagedValue;
use super::store::{NewValue, Object, Store};
use super::value::Value;

/// Approximate memory that a staged record or an inverse needs in addition to its payload.
pub(super) const CHANGE_OVERHEAD_BYTES: usize = 128;

/// If a key is set to several strings of at least this size, only the latest stays staged. This matters because setting
/// one bit rewrites a whole string or page.
const COALESCED_BYTES_MIN: usize = 1 << 10;

type Inverse = Box<dyn FnOnce(&mut dyn Any, &mut ElementJournal<'_>)>;

/// The state that a table returns to on rollback.
pub(super) struct UndoLog {
    /// The original state of each changed key, or `None` for a key that did not exist.
    keys: BTreeMap<Box<[u8]>, Option<(CellHeader, SavedValue)>>,
    /// Collections that were deleted or replaced.
    pub(super) detached: Vec<Object>,
    /// The store as it was before the transaction's first flush of all keys. Later changes need no undo entries,
    /// because a rollback discards the new store.
    pub(super) flushed: Option<Store>,
    version: u64,
    last_removal: u64,
}

enum SavedValue {
    Text(Box<[u8]>),
    Collection(u64),
}

/// The uncommitted part of a journal.
#[derive(Default)]
pub(super) struct Staged {
    /// The staged records in order. A record is `None` if a later record has superseded it.
    records: Vec<Option<StagedRecord>>,
    /// For each key with a large string, the index of its record in `records`.
    large: BTreeMap<Box<[u8]>, usize>,
    /// The ids of the changed collections that existed before the transaction. Only these collections need inverse
    /// operations.
    pub(super) existing: BTreeSet<u64>,
    inverses: Vec<(u64, Inverse)>,
    /// The original state of each changed entry of the journal's paged values.
    pub(super) paged: BTreeMap<Box<[u8]>, Option<PagedValue>>,
    pub(super) bytes: usize,
}

struct StagedRecord {
    key: Box<[u8]>,
    value: Option<Box<[u8]>>,
    headers: Vec<(&'static str, Option<Box<[u8]>>)>,
}

/// Collects the inverses of the changes to one collection.
pub(super) struct Inverses<'s>(pub(super) &'s mut Staged, pub(super) u64);

impl Inverses<'_> {
    /// Registers the inverse of a change. A rollback runs the inverses from last to first.
    pub(super) fn push<C: Any>(
        self,
        inverse: impl FnOnce(&mut C, &mut ElementJournal<'_>) + 'static,
    ) {
        let erased: Inverse = Box::new(|collection, log| {
            inverse(collection.downcast_mut().expect("a collection keeps its type"), log);
        });
        self.0.inverses.push((self.1, erased));
    }
}

impl Staged {
    pub(super) fn push(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        headers: &[(&'static str, Option<&[u8]>)],
    ) {
        let headers = headers.iter().map(|(name, value)| (*name, value.map(Box::from))).collect();
        self.records.push(Some(StagedRecord {
            key: key.into(),
            value: value.map(Box::from),
            headers,
        }));
    }

    /// Accounts for the size of the record that is about to be pushed for `key`. If its value is large, drops the
    /// previous large record of that key.
    pub(super) fn supersede(&mut self, key: &[u8], value_bytes: usize) {
        self.bytes += key.len() + value_bytes + CHANGE_OVERHEAD_BYTES;
        if value_bytes >= COALESCED_BYTES_MIN
            && let Some(earlier) = self.large.insert(key.into(), self.records.len())
        {
            self.bytes -=
                self.records[earlier].take().and_then(|it| it.value).map_or(0, |it| it.len());
        }
    }
}

impl Table {
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.undo.is_some()
    }

    /// Returns the approximate size of the uncommitted changes.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.journal.staged.as_ref().map_or(0, |staged| staged.bytes)
    }

    /// Starts a transaction, which ends with [`Self::commit`] or [`Self::roll_back`].
    pub(crate) fn begin(&mut self) {
        assert!(self.undo.is_none(), "transactions do not nest");
        self.undo = Some(Box::new(UndoLog {
            keys: BTreeMap::new(),
            detached: Vec::new(),
            flushed: None,
            version: self.journal.version,
            last_removal: self.last_removal,
        }));
        self.journal.staged = Some(Staged::default());
    }

    /// Saves the original state of a key for rollback. It must be called before every change to a key.
    #[inline]
    pub(super) fn save(&mut self, key: &[u8]) {
        let (Some(undo), Some(staged)) = (&mut self.undo, &mut self.journal.staged) else { return };
        if undo.flushed.is_some() || undo.keys.contains_key(key) {
            return;
        }
        let saved = self.store.find(key).map(|place| {
            let value = match self.store.value(place) {
                Ok(text) => SavedValue::Text(text.into()),
                Err(number) => {
                    let id = self.store.object(number).id;
                    staged.existing.insert(id);
                    SavedValue::Collection(id)
                }
            };
            (self.store.cells.head(place), value)
        });
        undo.keys.insert(key.into(), saved);
    }

    fn end(&mut self) -> (UndoLog, Staged) {
        let open = self.undo.take().zip(self.journal.staged.take());
        open.map(|(undo, staged)| (*undo, staged)).expect("a transaction is open")
    }

    pub(crate) fn commit(&mut self) {
        let (undo, staged) = self.end();
        for StagedRecord { key, value, headers } in staged.records.into_iter().flatten() {
            let headers: Vec<_> = headers.iter().map(|(name, it)| (*name, it.as_deref())).collect();
            self.journal.push(&key, value.as_deref(), &headers);
        }
        for object in undo.detached {
            self.discard(Some(Box::new(object)));
        }
        if let Some(store) = undo.flushed {
            self.discard_store(store);
        }
    }

    /// Restores every key with its version and expiry. No record of the transaction reaches the log.
    pub(crate) fn roll_back(&mut self) {
        let (undo, staged) = self.end();
        if let Some(store) = undo.flushed {
            let abandoned = std::mem::replace(&mut self.store, store);
            self.discard_store(abandoned);
        }
        // Collections are looked up by id, because they may have been renamed.
        let current = undo.keys.keys().filter_map(|key| {
            self.store.find(key).and_then(|place| self.store.remove(place)).map(|object| *object)
        });
        let mut collections: BTreeMap<u64, Value> =
            current.chain(undo.detached).map(|object| (object.id, object.value)).collect();
        let keeps = std::mem::replace(&mut self.journal.mode, JournalMode::Nothing);
        for (id, inverse) in staged.inverses.into_iter().rev() {
            let collection = collections
                .get_mut(&id)
                .expect("no collection is freed before the transaction ends");
            inverse(collection.as_any(), &mut self.journal.elements(&[], id));
        }
        self.journal.mode = keeps;
        for (key, paged) in staged.paged {
            self.journal.set_paged(&key, paged);
        }
        for (key, saved) in undo.keys {
            let Some((head, value)) = saved else { continue };
            let new = match &value {
                SavedValue::Text(text) => NewValue::Text(text),
                SavedValue::Collection(id) => NewValue::Collection(
                    *id,
                    collections.remove(id).expect("each collection belonged to exactly one key"),
                ),
            };
            self.store.put(None, &key, new, head);
        }
        // Reset the version to its value before the transaction. The error reply may depend on any change up to that
        // version, so the reply waits for that version. It must not wait for a rolled-back version, because no record
        // will ever have such a version.
        (self.journal.version, self.seen) = (undo.version, undo.version);
        self.last_removal = undo.last_removal;
        self.implicit_events.iter_mut().for_each(Vec::clear);
    }
}
