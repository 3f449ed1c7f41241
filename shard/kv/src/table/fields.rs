//! The fields of a Redis hash. A set is stored as a hash with empty values.

use indexmap::IndexMap;

use super::journal::ElementJournal;
use super::value::{Collection, ElementCallback, StoredElements, allocated};

/// The maximum number of fields for which a hash keeps its insertion order. Applications rely on this order.
pub(crate) const ORDERED_MAX: usize = 128;

/// The fields of a hash or set. A field never moves to a higher index, so a scan from last to first misses no field.
#[derive(Clone, Default)]
pub(crate) struct Fields {
    map: IndexMap<Box<[u8]>, Box<[u8]>>,
    /// The memory allocated for the field names and values.
    bytes: usize,
}

impl Fields {
    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.map.get(field).map(|value| &**value)
    }

    pub(crate) fn has(&self, field: &[u8]) -> bool {
        self.map.contains_key(field)
    }

    /// Returns the field at index `number`, and its value.
    pub(crate) fn nth(&self, number: usize) -> (&[u8], &[u8]) {
        let (field, value) = self.map.get_index(number).expect("the index is in range");
        (field, value)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.map.iter().map(|(field, value)| (&**field, &**value))
    }

    /// Sets a field. Returns whether the field is new.
    pub(crate) fn set(&mut self, log: &mut ElementJournal<'_>, field: &[u8], value: &[u8]) -> bool {
        log.set(&[field], Some(value));
        if let Some(inverses) = log.inverses() {
            let (field, old) = (field.to_vec(), self.map.get(field).cloned());
            inverses.push(move |fields: &mut Self, log| match old {
                Some(old) => drop(fields.insert(&field, &old)),
                None => drop(fields.remove(log, &field)),
            });
        }
        self.insert(field, value)
    }

    pub(super) fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.bytes += allocated(value.len());
        if let Some(old) = self.map.get_mut(field) {
            self.bytes -= allocated(old.len());
            *old = value.into();
            return false;
        }
        self.bytes += allocated(field.len());
        self.map.insert(field.into(), value.into());
        true
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, log: &mut ElementJournal<'_>, field: &[u8]) -> bool {
        let map = &mut self.map;
        let (len, is_ordered) = (map.len(), map.len() <= ORDERED_MAX);
        let removed =
            if is_ordered { map.shift_remove_full(field) } else { map.swap_remove_full(field) };
        let Some((index, name, value)) = removed else { return false };
        if map.len() * 8 + 16 < map.capacity() {
            map.shrink_to(map.len() * 2);
        }
        self.bytes -= allocated(field.len()) + allocated(value.len());
        log.set(&[field], None);
        if let Some(inverses) = log.inverses() {
            inverses.push(move |fields: &mut Self, _| {
                fields.insert(&name, &value);
                if is_ordered {
                    fields.map.move_index(len - 1, index);
                } else {
                    fields.map.swap_indices(len - 1, index);
                }
            });
        }
        true
    }
}

impl Collection for Fields {
    fn bytes(&self) -> usize {
        self.bytes + self.map.capacity() * 52
    }

    fn is_gone(&self) -> bool {
        self.map.is_empty()
    }

    fn shed(&mut self, each: ElementCallback<'_>) -> bool {
        let Some((field, value)) = self.map.pop() else { return false };
        self.bytes -= allocated(field.len()) + allocated(value.len());
        each(&[&field], &value);
        true
    }

    fn restore(elements: StoredElements) -> Option<Self> {
        let mut fields = Self::default();
        for (field, value) in elements {
            fields.insert(&field, &value);
        }
        Some(fields)
    }
}
