//! The fields of a Redis hash. A set is stored as a hash with empty values.
//!
//! Compaction leaves the records of a hash in the order of their last change. Each field of a small hash therefore has
//! a sort key in its record, which restores the insertion order. A set needs none, because its members never change.

use std::collections::BTreeSet;

use super::defragment::Window;
use super::element_map::ElementMap;
use super::journal::ElementJournal;
use super::value::{Collection, ElementCallback, StoredElement, StoredElements, allocated};

/// The maximum number of fields for which a hash keeps its insertion order. Applications rely on this order.
pub(crate) const ORDERED_MAX: usize = 128;
/// The latest expiry time of a field, in milliseconds since 1970, as in Redis.
pub(crate) const FIELD_EXPIRY_MAX: u64 = (1 << 46) - 1;

type Deadlines = BTreeSet<(u64, Box<[u8]>)>;

/// The fields of a hash or set. A field never moves to a higher index, so a scan from last to first misses no field.
#[derive(Clone, Default)]
pub(crate) struct Fields {
    map: ElementMap<Box<[u8]>, Field>,
    /// The fields that expire, with their expiry times. The set is boxed, because few hashes have one.
    deadlines: Option<Box<Deadlines>>,
    /// The memory allocated for the field names and values, and for `deadlines`.
    bytes: usize,
}

#[derive(Clone)]
struct Field {
    value: Box<[u8]>,
    /// The expiry time in the upper 48 bits, or 0, and the sort key in the lower 16 bits.
    stamp: u64,
}

impl Field {
    fn new(value: &[u8], expiry: u64, order: u16) -> Self {
        Self { value: value.into(), stamp: expiry << 16 | u64::from(order) }
    }

    fn expiry(&self) -> u64 {
        self.stamp >> 16
    }

    fn order(&self) -> u16 {
        u16::try_from(self.stamp & 0xFFFF).expect("the value was masked to 16 bits")
    }

    fn bytes(&self, name: &[u8]) -> usize {
        let deadline = if self.expiry() > 0 { allocated(name.len()) + 48 } else { 0 };
        allocated(name.len()) + allocated(self.value.len()) + deadline
    }
}

impl Fields {
    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.map.get(field).map(|it| &*it.value)
    }

    pub(crate) fn has(&self, field: &[u8]) -> bool {
        self.map.index_of(field).is_some()
    }

    /// Returns the expiry time of a field, which is 0 for never. Returns `None` if the field does not exist.
    pub(crate) fn expiry(&self, field: &[u8]) -> Option<u64> {
        self.map.get(field).map(Field::expiry)
    }

    /// Returns the earliest expiry time of any field.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.as_ref()?.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the field at index `number`, and its value.
    pub(crate) fn nth(&self, number: usize) -> (&[u8], &[u8]) {
        let (name, field) = &self.map[number];
        (name, &field.value)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.map.iter().map(|(name, field)| (&**name, &*field.value))
    }

    /// Adds a member to a set. Returns whether the member is new.
    pub(crate) fn add(&mut self, log: &mut ElementJournal<'_>, member: &[u8]) -> bool {
        if self.has(member) {
            return false;
        }
        log.set(&[member], Some(&[]));
        self.replace(log, member, Field::new(&[], 0, 0))
    }

    /// Sets a field and its expiry time, which is 0 for never. Returns whether the field is new.
    pub(crate) fn set(
        &mut self,
        log: &mut ElementJournal<'_>,
        name: &[u8],
        value: &[u8],
        expiry: u64,
    ) -> bool {
        let old = self.map.get(name).map(Field::order);
        let is_ordered = self.len() + usize::from(old.is_none()) <= ORDERED_MAX;
        if is_ordered && old.is_none() && self.next_order() == u16::MAX {
            for (order, (name, field)) in (0..).zip(self.map.to_vec()) {
                log.field(&name, &field.value, Some(order), field.expiry());
                self.replace(log, &name, Field::new(&field.value, field.expiry(), order));
            }
        }
        let order = old.unwrap_or_else(|| self.next_order());
        log.field(name, value, is_ordered.then_some(order), expiry);
        self.replace(log, name, Field::new(value, expiry, order))
    }

    fn next_order(&self) -> u16 {
        self.map.last().map_or(0, |(_, last)| last.order().saturating_add(1))
    }

    /// Stores a field, and registers the inverse change. Returns whether the field is new.
    fn replace(&mut self, log: &mut ElementJournal<'_>, name: &[u8], field: Field) -> bool {
        let old = self.insert(name, field);
        let is_new = old.is_none();
        if let Some(inverses) = log.inverses() {
            let name = name.to_vec();
            inverses.push(move |fields: &mut Self, log| match old {
                Some(old) => drop(fields.insert(&name, old)),
                None => drop(fields.remove(log, &name)),
            });
        }
        is_new
    }

    fn insert(&mut self, name: &[u8], field: Field) -> Option<Field> {
        let expiry = field.expiry();
        self.bytes += field.bytes(name);
        let old = if let Some((_, old)) = self.map.entry_mut(name) {
            Some(std::mem::replace(old, field))
        } else {
            self.map.push(name.into(), field);
            None
        };
        if let Some(old) = &old {
            self.release(name, old);
        }
        if expiry > 0 {
            self.deadlines.get_or_insert_default().insert((expiry, name.into()));
        }
        old
    }

    /// Updates the memory use and the deadlines for a field that is no longer in the map.
    fn release(&mut self, name: &[u8], field: &Field) {
        self.bytes -= field.bytes(name);
        if let Some(deadlines) = self.deadlines.as_mut().filter(|_| field.expiry() > 0) {
            deadlines.remove(&(field.expiry(), name.into()));
            self.deadlines.take_if(|it| it.is_empty());
        }
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, log: &mut ElementJournal<'_>, name: &[u8]) -> bool {
        let map = &mut self.map;
        let (len, is_ordered) = (map.len(), map.len() <= ORDERED_MAX);
        let Some(index) = map.index_of(name) else { return false };
        let reorder = if is_ordered { ElementMap::shift } else { ElementMap::swap };
        reorder(map, index, len - 1);
        let (name, field) = map.pop().expect("the field was found");
        map.shrink();
        self.release(&name, &field);
        log.set(&[&name], None);
        if let Some(inverses) = log.inverses() {
            inverses.push(move |fields: &mut Self, _| {
                fields.insert(&name, field);
                reorder(&mut fields.map, len - 1, index);
            });
        }
        true
    }

    /// Removes up to `most` fields that expired before `now`.
    pub(super) fn remove_expired(&mut self, log: &mut ElementJournal<'_>, now: u64, most: usize) {
        for _ in 0..most {
            let first = self.deadlines.as_ref().and_then(|all| all.first());
            let Some((_, name)) = first.filter(|(deadline, _)| *deadline < now).cloned() else {
                break;
            };
            self.remove(log, &name);
        }
    }

    pub(super) fn write_all(&self, log: &mut ElementJournal<'_>) {
        for (name, field) in self.map.iter() {
            let order = (self.len() <= ORDERED_MAX).then(|| field.order());
            log.field(name, &field.value, order, field.expiry());
        }
    }

    /// Returns the names and values in the order of the names.
    pub(super) fn into_sorted(self) -> impl Iterator<Item = (Box<[u8]>, Box<[u8]>)> {
        let mut entries = self.map.into_entries();
        entries.sort_unstable_by(|first, second| first.0.cmp(&second.0));
        entries.into_iter().map(|(name, field)| (name, field.value))
    }

    pub(super) fn relocate(&mut self, window: &mut Window) {
        for (name, field) in self.map.relocate(window) {
            window.relocate(name);
            window.relocate(&mut field.value);
        }
    }
}

impl Collection for Fields {
    fn bytes(&self) -> usize {
        self.bytes + self.map.bytes() + if self.deadlines.is_some() { 320 } else { 0 }
    }

    fn is_gone(&self) -> bool {
        self.map.is_empty()
    }

    fn shed(&mut self, each: ElementCallback<'_>) -> bool {
        let Some((name, field)) = self.map.pop() else { return false };
        self.release(&name, &field);
        each(&[&name], &field.value);
        true
    }

    fn load(
        &mut self,
        log: &mut ElementJournal<'_>,
        StoredElement { name, value, order, expiry }: StoredElement<'_>,
        _: &mut StoredElements,
    ) -> Option<()> {
        let Some(value) = value else {
            self.remove(log, name);
            return Some(());
        };
        let old = self.map.get(name).map(Field::order);
        let new = order.or(old).unwrap_or_else(|| self.next_order());
        self.insert(name, Field::new(value, expiry, new));
        if order.is_some() && order != old && self.len() <= ORDERED_MAX {
            let earlier = self.map.iter().filter(|(_, it)| it.order() <= new).count() - 1;
            self.map.shift(self.map.index_of(name)?, earlier);
        }
        Some(())
    }
}
