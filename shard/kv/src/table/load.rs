//! Rebuilds a table from the records of its log, and serves string keys during the replay.
//!
//! Records are replayed from oldest to newest. A command does not have to wait for the replay to end. Instead, the
//! newest record of each of the command's keys is looked up and applied early. Such a key is *settled*, and the replay
//! skips its records. Collections are complete only when the replay ends.
//!
//! Elements are applied directly to their collection, so that loading needs about as much memory as running. Only the
//! record of a key has the type of its collection. Elements that precede that record are kept as a hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::Offset;
use pyralog_wire::resp::{ELEMENT, FLUSH_KEY, integer, key_of_record, record_key};

use super::Table;
use super::cells::CellHeader;
use super::fields::{FIELD_EXPIRY_MAX, Fields};
use super::journal::{EXPIRES, JournalMode, ORDER, TYPE};
use super::pages::{PAGED, PagedValue};
use super::rewrite::REWRITTEN_KEY;
use super::store::{NewValue, Object, Store};
use super::value::{Collection as _, StoredElement, StoredElements, Value};
use crate::limits::{PAGED_VALUE_BYTES_MAX, STEP_KEYS_MAX, VALUE_BYTES_MAX};

/// The value of a paged element until its pages are joined. It is also valid as a stream entry.
const PLACEHOLDER: &[u8] = b"*0\r\n";

/// The error for a log that contains data that this release would never write for a key-value space.
#[derive(Debug, thiserror::Error)]
pub struct UnrecognizedRecordError(Option<Offset>);

impl fmt::Display for UnrecognizedRecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(offset) => {
                write!(f, "the record at offset {offset} is not a valid key-value record")?;
            }
            None => f.write_str("a collection contains elements of another type")?,
        }
        f.write_str(": run the release that wrote it")
    }
}

#[derive(Default)]
pub(super) struct LoadState {
    /// The version assigned to every loaded key.
    version: u64,
    /// Whether the replayed records may lack keys or elements, because they follow a truncation.
    is_partial: bool,
    settled: BTreeSet<Box<[u8]>>,
    /// The object number of each collection that has a key, by collection id.
    attached: BTreeMap<u64, usize>,
    /// The collections whose key was deleted or is being renamed, by id.
    detached: BTreeMap<u64, Value>,
    /// The pages of values, and the elements of collections whose type is not known yet, by id.
    untyped: BTreeMap<u64, Fields>,
    /// The records that collections apply at the end, by id.
    deferred: BTreeMap<u64, StoredElements>,
    /// The paged values with their expiry times, by record key.
    paged: BTreeMap<Box<[u8]>, (PagedValue, u64)>,
}

impl LoadState {
    pub(super) fn new(version: u64) -> Self {
        Self { version, ..Self::default() }
    }

    /// Keeps the collection of a removed key, because another key may refer to it later.
    fn detach(&mut self, object: Option<Box<Object>>) {
        if let Some(object) = object.filter(|it| !matches!(it.value, Value::Text(_))) {
            self.attached.remove(&object.id);
            self.detached.extend((!object.value.is_gone()).then_some((object.id, object.value)));
        }
    }
}

/// Returns the number in a header, or `Some(None)` if there is no such header. Returns `None` if it is invalid.
#[expect(
    clippy::option_option,
    reason = "the outer option reports an invalid record, as in all of this module"
)]
fn number<T: TryFrom<i64>>(record: &RecordView<'_>, header: &str) -> Option<Option<T>> {
    let Some(text) = record.headers.first(header) else { return Some(None) };
    integer(text?)?.try_into().ok().map(Some)
}

fn parse_id(value: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok()
}

impl Table {
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    /// Notes that the log was truncated. Its records then count only if they include a whole rewrite or a flush.
    pub(crate) fn expect_rewrite(&mut self) {
        if let Some(loading) = &mut self.loading {
            loading.is_partial = true;
        }
    }

    /// Discards everything that has been replayed.
    fn unload_all(&mut self, loading: &mut LoadState) {
        (self.store, *loading) = (Store::new(self.store.seed), LoadState::new(loading.version));
    }

    /// Returns whether commands may use a key, because it was loaded early or loading has finished.
    pub(crate) fn is_settled(&self, key: &[u8]) -> bool {
        self.loading.as_ref().is_none_or(|loading| loading.settled.contains(key))
    }

    /// Loads a key from its newest record, ahead of the replay. The record is `None` if the key has none. Does nothing
    /// if the key holds a collection.
    pub(crate) fn load_key_from_newest(
        &mut self,
        key: &[u8],
        newest: Option<&RecordView<'_>>,
    ) -> Result<(), UnrecognizedRecordError> {
        if self.is_settled(key) || newest.is_some_and(|record| record.headers.first(TYPE).is_some())
        {
            return Ok(());
        }
        match newest {
            Some(record) => self.replay(record)?,
            // The key has no record. If an older record was already replayed, compaction has since removed it and its
            // tombstone, so remove the key.
            None => self.with_load_state(|table, loading| {
                loading.paged.remove(&*record_key(key));
                table.unload_key(loading, key);
            }),
        }
        if let Some(loading) = &mut self.loading {
            loading.settled.insert(key.into());
        }
        Ok(())
    }

    /// Applies the next record of the log.
    pub(crate) fn replay(
        &mut self,
        record: &RecordView<'_>,
    ) -> Result<(), UnrecognizedRecordError> {
        let replayed = self.with_load_state(|table, loading| table.try_replay(loading, record));
        replayed.ok_or(UnrecognizedRecordError(Some(record.offset)))
    }

    /// Calls `work` while the journal discards all changes.
    fn with_load_state<R>(&mut self, work: impl FnOnce(&mut Self, &mut LoadState) -> R) -> R {
        let mut loading = self.loading.take().expect("the table is loading");
        let mode = std::mem::replace(&mut self.journal.mode, JournalMode::Nothing);
        let result = work(self, &mut loading);
        (self.loading, self.journal.mode) = (Some(loading), mode);
        result
    }

    fn try_replay(&mut self, loading: &mut LoadState, record: &RecordView<'_>) -> Option<()> {
        let (stored_key, mut value) = (record.key?, record.value);
        if stored_key == FLUSH_KEY {
            self.unload_all(loading);
        }
        if [FLUSH_KEY, REWRITTEN_KEY].contains(&stored_key) {
            loading.is_partial = false;
            return Some(());
        }
        if key_of_record(stored_key).is_some_and(|key| loading.settled.contains(key)) {
            return Some(());
        }
        let (expiry, paged) = (number(record, EXPIRES)?.unwrap_or(0), number(record, PAGED)?);
        loading.paged.remove(stored_key);
        if let Some(len) = paged {
            let id = parse_id(value?).filter(|_| len <= PAGED_VALUE_BYTES_MAX)?;
            loading.paged.insert(stored_key.into(), (PagedValue { id, len }, expiry));
            value = Some(PLACEHOLDER);
        }
        if stored_key.starts_with(ELEMENT) {
            let order = number(record, ORDER)?;
            let element = StoredElement { name: stored_key, value, order, expiry };
            return self.load_element(loading, element);
        }
        let key = key_of_record(stored_key)?;
        match (value, record.headers.first(TYPE).filter(|_| paged.is_none())) {
            (None, _) => self.unload_key(loading, key),
            (Some(text), None) => self.load_key(loading, key, NewValue::Text(text), expiry),
            (Some(id), Some(kind)) => {
                let id = parse_id(id)?;
                self.unload_key(loading, key);
                let value = self.take_collection(loading, id, kind?)?;
                self.load_key(loading, key, NewValue::Collection(id, value), expiry);
                loading.attached.insert(id, self.store.value(self.store.find(key)?).err()?);
            }
        }
        Some(())
    }

    fn load_key(&mut self, loading: &mut LoadState, key: &[u8], new: NewValue<'_>, expiry: u64) {
        let head = CellHeader { version: loading.version, expiry, ..CellHeader::default() };
        let head = self.record_access(head);
        loading.detach(self.store.put(self.store.find(key), key, new, head));
    }

    fn unload_key(&mut self, loading: &mut LoadState, key: &[u8]) {
        loading.detach(self.store.find(key).and_then(|place| self.store.remove(place)));
    }

    /// Returns the collection `id` with the elements that have been replayed so far.
    fn take_collection(&mut self, loading: &mut LoadState, id: u64, kind: &[u8]) -> Option<Value> {
        // The collection was renamed, and compaction has removed the tombstone of its previous key.
        if let Some(number) = loading.attached.get(&id) {
            let previous = self.store.object(*number).key.clone();
            self.unload_key(loading, &previous);
        }
        let mut value = loading.detached.remove(&id).or_else(|| Value::empty(kind))?;
        match (loading.untyped.remove(&id), &mut value) {
            (None, _) => {}
            (Some(elements), Value::Hashes(fields) | Value::Sets(fields)) => *fields = elements,
            (Some(elements), _) => {
                let mut deferred = loading.deferred.remove(&id).unwrap_or_default();
                for (name, element) in elements.into_sorted() {
                    let element = StoredElement {
                        name: &name,
                        value: Some(&element),
                        order: None,
                        expiry: 0,
                    };
                    value.load(&mut self.journal.elements(&[], id), element, &mut deferred)?;
                }
                loading.deferred.extend((!deferred.is_empty()).then_some((id, deferred)));
            }
        }
        Some(value)
    }

    /// Applies an element whose name is still the whole record key.
    fn load_element(&mut self, loading: &mut LoadState, element: StoredElement<'_>) -> Option<()> {
        let (id, name) = element.name.strip_prefix(ELEMENT)?.split_first_chunk()?;
        let id = (element.expiry <= FIELD_EXPIRY_MAX).then_some(u64::from_be_bytes(*id))?;
        let element = StoredElement { name, ..element };
        let mut deferred = loading.deferred.remove(&id).unwrap_or_default();
        let log = &mut self.journal.elements(&[], id);
        if let Some(number) = loading.attached.get(&id) {
            self.store.change_object(*number, |it| it.value.load(log, element, &mut deferred))?;
        } else if let Some(value) = loading.detached.get_mut(&id) {
            value.load(log, element, &mut deferred)?;
            // An empty stream exists until the tombstone of its metadata, which is its last one.
            let is_stream = matches!(value, Value::Streams(_));
            if value.is_gone() || is_stream && name == b"m" && element.value.is_none() {
                loading.detached.remove(&id);
            }
        } else {
            let fields = loading.untyped.entry(id).or_default();
            fields.load(log, element, &mut deferred)?;
            if fields.is_gone() {
                loading.untyped.remove(&id);
            }
        }
        loading.deferred.extend((!deferred.is_empty()).then_some((id, deferred)));
        Some(())
    }

    /// Completes one paged value or one collection with deferred records. Returns `Some(false)` if none was left.
    fn complete_one(&mut self, loading: &mut LoadState) -> Option<bool> {
        if let Some((name, (paged, expiry))) = loading.paged.pop_first() {
            let value = paged.join(&loading.untyped.remove(&paged.id).unwrap_or_default())?;
            self.journal.has_large_values |= value.len() > VALUE_BYTES_MAX;
            self.journal.set_paged(&name, Some(paged));
            if let Some(key) = key_of_record(&name) {
                self.load_key(loading, key, NewValue::Owned(value), expiry);
            } else {
                let element =
                    StoredElement { name: &name, value: Some(&value), order: None, expiry };
                self.load_element(loading, element)?;
            }
        } else if let Some((id, deferred)) = loading.deferred.pop_first() {
            if let Some(number) = loading.attached.get(&id) {
                self.store.change_object(*number, |it| it.value.load_deferred(deferred))?;
            } else {
                let (orphans, log) =
                    (loading.untyped.entry(id).or_default(), &mut self.journal.elements(&[], id));
                for name in deferred.into_keys() {
                    orphans.add(log, &name);
                }
            }
        } else {
            return Some(false);
        }
        Some(true)
    }

    /// Runs one step of the work that remains after the last record has been replayed. Returns whether more work
    /// remains.
    pub(crate) fn finish_loading(&mut self) -> Result<bool, UnrecognizedRecordError> {
        if !self.is_loading() {
            return Ok(false);
        }
        // The replicas that had the whole log have restarted. An empty cache is better than one with partial values.
        if self.loading.as_ref().is_some_and(|loading| loading.is_partial) {
            self.with_load_state(Self::unload_all);
            self.flush();
        }
        if self.with_load_state(Self::complete_one).ok_or(UnrecognizedRecordError(None))? {
            return Ok(true);
        }
        let loading = self.loading.as_mut().expect("the table is loading");
        let checked: Vec<_> =
            std::iter::from_fn(|| loading.attached.pop_last()).take(STEP_KEYS_MAX).collect();
        // The remaining elements belong to collections that were deleted, or whose key record was never written.
        let orphan = loading
            .detached
            .pop_last()
            .or_else(|| loading.untyped.pop_last().map(|(id, fields)| (id, Value::Hashes(fields))));
        if checked.is_empty() && orphan.is_none() {
            self.loading = None;
        }
        self.discard(orphan.map(|(id, value)| Box::new(Object { key: Box::default(), id, value })));
        for (_, number) in checked {
            // A collection has no elements if a command removed them all, and a crash occurred between its batches.
            let Object { key, value, .. } = self.store.object(number);
            if value.is_gone() {
                self.remove(&key.clone());
            }
        }
        Ok(self.is_loading())
    }
}
