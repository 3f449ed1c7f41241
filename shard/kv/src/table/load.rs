//! Rebuilds a table from the records of its log, and serves string keys during the replay.
//!
//! Records are replayed from oldest to newest. A command does not have to wait for the replay to end. Instead, the
//! newest record of each of the command's keys is looked up and applied early. Such a key is *settled*, and the replay
//! skips its records. Collections are complete only when the replay ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::Offset;
use pyralog_wire::resp::{ELEMENT, integer, key_of_record};

use super::Table;
use super::cells::CellHeader;
use super::fields::Fields;
use super::journal::{EXPIRES, TYPE};
use super::store::{NewValue, Object};
use super::value::{Collection as _, StoredElements, Value};

/// The error for a log that contains data that this release would never write for a key-value space.
#[derive(Debug)]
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

impl std::error::Error for UnrecognizedRecordError {}

pub(super) struct LoadState {
    /// The version assigned to every loaded key.
    version: u64,
    settled: BTreeSet<Box<[u8]>>,
    /// The elements replayed so far, by collection id.
    elements: BTreeMap<u64, StoredElements>,
    /// The number of objects whose elements have been restored.
    filled: usize,
}

impl LoadState {
    pub(super) fn new(version: u64) -> Self {
        Self { version, settled: BTreeSet::new(), elements: BTreeMap::new(), filled: 0 }
    }
}

impl Table {
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_some()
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
            None => drop(self.store.find(key).map(|place| self.store.remove(place))),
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
        self.try_replay(record).ok_or(UnrecognizedRecordError(Some(record.offset)))
    }

    fn try_replay(&mut self, record: &RecordView<'_>) -> Option<()> {
        let loading = self.loading.as_mut()?;
        if let Some(element) = record.key?.strip_prefix(ELEMENT) {
            let (id, name) = element.split_first_chunk()?;
            let id = u64::from_be_bytes(*id);
            let elements = loading.elements.entry(id).or_default();
            match record.value {
                Some(value) => elements.insert(name.to_vec(), value.to_vec()),
                None => elements.remove(name),
            };
            if elements.is_empty() {
                loading.elements.remove(&id);
            }
            return Some(());
        }
        let key = key_of_record(record.key?)?;
        if loading.settled.contains(key) {
            return Some(());
        }
        let old = self.store.find(key);
        let Some(value) = record.value else {
            old.map(|place| self.store.remove(place));
            return Some(());
        };
        let new = match record.headers.first(TYPE) {
            None => NewValue::Text(value),
            Some(kind) => {
                let id = u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok()?;
                NewValue::Collection(id, Value::restore(kind?, StoredElements::new())?)
            }
        };
        let expiry = match record.headers.first(EXPIRES) {
            Some(time) => u64::try_from(integer(time?)?).ok()?,
            None => 0,
        };
        let head = CellHeader { version: loading.version, expiry, ..CellHeader::default() };
        let head = self.record_access(head);
        self.store.put(old, key, new, head);
        Some(())
    }

    /// Restores the elements of one collection, after the last record has been replayed. Returns whether more work
    /// remains.
    pub(crate) fn finish_loading(&mut self) -> Result<bool, UnrecognizedRecordError> {
        let Some(loading) = &mut self.loading else { return Ok(false) };
        let number = loading.filled;
        let Some(object) = self.store.nth_object(number) else {
            // The remaining elements belong to collections that were deleted, or whose key record was never written.
            let Some((id, elements)) = loading.elements.pop_last() else {
                self.loading = None;
                return Ok(false);
            };
            let value =
                Value::Hashes(Fields::restore(elements).ok_or(UnrecognizedRecordError(None))?);
            self.discard(Some(Box::new(Object { key: Box::default(), id, value })));
            return Ok(true);
        };
        loading.filled += 1;
        let Ok(Object { key, id, value }) = object else { return Ok(true) };
        if let Some(elements) = loading.elements.remove(id) {
            let whole = Value::restore(value.name().as_bytes(), elements)
                .ok_or(UnrecognizedRecordError(None))?;
            self.store.change_object(number, |object| object.value = whole);
        } else if value.is_gone() {
            // The collection has no elements, so remove its key. This happens if a command removed all elements, and a
            // crash occurred between the command's batches.
            self.remove(&key.clone());
        }
        Ok(true)
    }
}
