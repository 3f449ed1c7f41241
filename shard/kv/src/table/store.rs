//! Stores keys with their values and cell headers. This layer is independent of time and of the journal.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cells::{CONTENT_BYTES_MAX, CellAddress, CellHeader, Cells, Content};
use super::expiring::ExpiringCells;
use super::index::{HASH_BITS, Index};
use super::value::{Value, allocated};
use crate::limits::STEP_KEYS_MAX;

/// A key and its value, stored separately because the value is too large for a cell.
pub(super) struct Object {
    pub(super) key: Box<[u8]>,
    /// The collection id, under which the elements are stored in the log.
    pub(super) id: u64,
    pub(super) value: Value,
}

/// A new value for a key.
pub(super) enum NewValue<'n> {
    Text(&'n [u8]),
    /// A string whose allocation the table may keep.
    Owned(Vec<u8>),
    Collection(u64, Value),
}

/// The keys and values of a table. Invariant: the index refers to every cell, and exactly one cell refers to each
/// object.
pub(super) struct Store {
    pub(super) seed: u64,
    pub(super) cells: Cells,
    pub(super) index: Index,
    pub(super) objects: Vec<Option<Box<Object>>>,
    /// The indexes of the unused slots in `objects`.
    free: Vec<usize>,
    object_bytes: usize,
    pub(super) expiring: ExpiringCells,
    /// The object number of each hash that has expiring fields, after the earliest expiry time among them.
    pub(super) field_deadlines: BTreeSet<(u64, usize)>,
}

impl Object {
    pub(super) fn bytes(&self) -> usize {
        allocated(size_of::<Self>()) + 32 + allocated(self.key.len()) + self.value.bytes()
    }
}

impl Store {
    pub(super) fn new(seed: u64) -> Self {
        let (cells, index, objects, free, expiring, field_deadlines) = Default::default();
        Self { seed, cells, index, objects, free, object_bytes: 0, expiring, field_deadlines }
    }

    pub(super) fn bytes(&self) -> usize {
        // An unused object number keeps its slots in `objects` and `free`.
        let objects = self.object_bytes + 16 * self.free.len();
        self.cells.bytes() + self.index.bytes() + self.expiring.bytes() + objects
    }

    pub(super) fn object_count(&self) -> usize {
        self.objects.len() - self.free.len()
    }

    fn hash(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed) >> (64 - HASH_BITS)
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<CellAddress> {
        self.index.find(self.hash(key), |place| self.key(place) == key)
    }

    /// Prefetches the index entries and cells of `keys` into the CPU cache. Fetching them together overlaps the memory
    /// latencies.
    pub(super) fn prefetch_cells<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let hashes: Vec<_> = keys.map(|key| self.hash(key)).collect();
        for hashes in hashes.chunks(16) {
            let mut places = [None; 16];
            for (place, hash) in places.iter_mut().zip(hashes) {
                *place = self.index.find(*hash, |_| true);
            }
            places.into_iter().flatten().for_each(|place| self.cells.prefetch_cell(place));
            if self.object_count() > 0 {
                // Each pass follows one more pointer.
                let keys = places.map(|place| place.map(|place| self.key(place)));
                std::hint::black_box(keys.map(|key| key?.first().copied()));
            }
        }
    }

    pub(super) fn key(&self, place: CellAddress) -> &[u8] {
        match self.cells.content(place) {
            Content::Text { key, .. } => key,
            Content::Object(number) => &self.object(number).key,
        }
    }

    /// Returns the string value of a cell, or `Err` with the object number if the value is a collection.
    pub(super) fn value(&self, place: CellAddress) -> Result<&[u8], usize> {
        match self.cells.content(place) {
            Content::Text { value, .. } => Ok(value),
            Content::Object(number) => match &self.object(number).value {
                Value::Text(text) => Ok(text),
                _ => Err(number),
            },
        }
    }

    pub(super) fn object(&self, number: usize) -> &Object {
        self.objects[number].as_ref().expect("a cell refers to this object")
    }

    /// Returns the string of a cell, without copying a large one. The caller must then [put](Self::put) a new value.
    pub(super) fn take_text(&mut self, place: CellAddress) -> Vec<u8> {
        match self.cells.content(place) {
            Content::Text { value, .. } => value.to_vec(),
            Content::Object(number) => self.change_object(number, |it| match &mut it.value {
                Value::Text(text) => std::mem::take(text).into(),
                _ => unreachable!("the command has checked the type"),
            }),
        }
    }

    pub(super) fn change_object<R>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut Object) -> R,
    ) -> R {
        let object = self.objects[number].as_mut().expect("a cell refers to this object");
        self.object_bytes -= object.bytes();
        let before = object.value.field_deadline();
        let result = change(object);
        self.object_bytes += object.bytes();
        let after = object.value.field_deadline();
        if after != before {
            self.field_deadlines.remove(&(before.unwrap_or(0), number));
            self.field_deadlines.extend(after.map(|deadline| (deadline, number)));
        }
        result
    }

    pub(super) fn set_head(&mut self, place: CellAddress, head: CellHeader) {
        if self.cells.head(place).expiry > 0 {
            self.expiring.remove(place);
        }
        if head.expiry > 0 {
            self.expiring.insert(place, head.expiry);
        }
        self.cells.set_head(place, head);
    }

    /// Sets the value of a key. `old` is the key's current cell, if any. Returns the key's previous object, if any.
    pub(super) fn put(
        &mut self,
        old: Option<CellAddress>,
        key: &[u8],
        new: NewValue<'_>,
        head: CellHeader,
    ) -> Option<Box<Object>> {
        if let (Some(place), NewValue::Text(value)) = (old, &new)
            && key.len() + value.len() > CONTENT_BYTES_MAX
            && self.replace_large_text(place, value)
        {
            self.set_head(place, head);
            return None;
        }
        let content = match new {
            NewValue::Text(value) if key.len() + value.len() <= CONTENT_BYTES_MAX => {
                Content::Text { key, value }
            }
            NewValue::Text(value) => self.add_object(key, 0, Value::Text(value.into())),
            NewValue::Owned(value) if key.len() + value.len() <= CONTENT_BYTES_MAX => {
                return self.put(old, key, NewValue::Text(&value), head);
            }
            NewValue::Owned(value) => self.add_object(key, 0, Value::Text(value.into())),
            NewValue::Collection(id, value) => self.add_object(key, id, value),
        };
        let is_text =
            |place: &CellAddress| matches!(self.cells.content(*place), Content::Text { .. });
        if let Some(place) = old.filter(is_text)
            && self.cells.overwrite(place, content)
        {
            self.set_head(place, head);
            return None;
        }
        let replaced = old.and_then(|place| self.remove(place));
        let place = self.cells.add(content);
        self.cells.set_head(place, head);
        if head.expiry > 0 {
            self.expiring.insert(place, head.expiry);
        }
        self.index.add(self.hash(key), place);
        replaced
    }

    /// Replaces the string of a cell's object, which keeps its key and its place. Returns `false` if there is no such string.
    fn replace_large_text(&mut self, place: CellAddress, new: &[u8]) -> bool {
        let Content::Object(number) = self.cells.content(place) else { return false };
        self.change_object(number, |object| {
            let Value::Text(text) = &mut object.value else { return false };
            if text.len() == new.len() {
                text.copy_from_slice(new);
            } else {
                *text = new.into();
            }
            true
        })
    }

    fn add_object(&mut self, key: &[u8], id: u64, value: Value) -> Content<'static> {
        let object = Box::new(Object { key: key.into(), id, value });
        self.object_bytes += object.bytes();
        let number = self.free.pop().unwrap_or_else(|| {
            self.objects.push(None);
            self.objects.len() - 1
        });
        self.field_deadlines.extend(object.value.field_deadline().map(|it| (it, number)));
        self.objects[number] = Some(object);
        Content::Object(number)
    }

    /// Removes a key, and returns its object if it has one. The cells of other keys may move.
    pub(super) fn remove(&mut self, place: CellAddress) -> Option<Box<Object>> {
        self.index.change(self.hash(self.key(place)), place, None);
        if self.cells.head(place).expiry > 0 {
            self.expiring.remove(place);
        }
        let object = match self.cells.content(place) {
            Content::Text { .. } => None,
            Content::Object(number) => {
                if let Some(deadline) = self.object(number).value.field_deadline() {
                    self.field_deadlines.remove(&(deadline, number));
                }
                self.free.push(number);
                self.objects[number].take()
            }
        };
        self.object_bytes -= object.as_ref().map_or(0, |object| object.bytes());
        if let Some(from) = self.cells.remove(place) {
            self.index.change(self.hash(self.key(place)), from, Some(place));
            if let expiry @ 1.. = self.cells.head(place).expiry {
                self.expiring.remove(from);
                self.expiring.insert(place, expiry);
            }
        }
        object
    }

    /// Frees part of a discarded store. Returns `false` if nothing was left.
    pub(super) fn free_incrementally(&mut self) -> bool {
        if self.objects.is_empty() {
            return self.cells.free_pages(128) || (0..16).all(|_| self.index.free_one_table());
        }
        for _ in 0..STEP_KEYS_MAX {
            let Some(last) = self.objects.len().checked_sub(1) else { break };
            let is_left = self.objects[last].is_some()
                && self.change_object(last, |object| object.value.shed(&mut |_, _| {}));
            if !is_left {
                self.object_bytes -= self.objects.pop().flatten().map_or(0, |it| it.bytes());
            }
        }
        true
    }
}
