//! A Redis stream: entries ordered by id, and consumer groups that track the deliveries to their consumers.
//!
//! | element | name | value |
//! |---|---|---|
//! | a consumer | `c`, group, consumer | the times of its last request and its last delivery |
//! | an entry | `e`, id | its fields as a JSON object, or as a RESP array if any of them is not UTF-8 |
//! | a consumer group | `G`, group | its last delivered id, and the number of entries it has read |
//! | the stream | `m` | its last id, its highest deleted id, and the number of entries ever added |
//! | a pending entry | `p`, group, id | its delivery time, delivery count and consumer |
//!
//! A group name is prefixed with its length. Numbers are big-endian, so that records sort in id order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use pyralog_wire::resp::{Reply, write_command};
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde::ser::Serializer as _;

use super::journal::ElementJournal;
use super::value::{Collection, ElementCallback, StoredElement, StoredElements, allocated};
use crate::limits::VALUE_BYTES_MAX;

/// The approximate memory cost of a stream entry in bytes, assuming half-full B-trees. `PENDING_COST` is the cost of a
/// pending entry, and `MEMBER_COST` the cost of a consumer group or consumer.
const ENTRY_COST: usize = 64;
const PENDING_COST: usize = 128;
pub(crate) const MEMBER_COST: usize = 1024;

/// The id of a stream entry: milliseconds in the upper 64 bits, and a sequence number in the lower 64 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u128);

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) last: Id,
    pub(crate) last_deleted: Id,
    pub(crate) added: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Stream {
    /// The fields and values of each entry, already encoded as a reply.
    entries: BTreeMap<Id, Box<[u8]>>,
    groups: BTreeMap<Box<[u8]>, Group>,
    counts: Counts,
    bytes: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Group {
    pub(crate) last: Id,
    /// The number of entries added up to and including `last`, if known.
    pub(crate) read: Option<u64>,
    pub(crate) pending: BTreeMap<Id, Pending>,
    pub(crate) consumers: BTreeMap<Rc<[u8]>, Consumer>,
}

#[derive(Clone)]
pub(crate) struct Pending {
    pub(crate) consumer: Rc<[u8]>,
    pub(crate) time: u64,
    pub(crate) deliveries: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Consumer {
    pub(crate) seen: u64,
    /// The time of the last delivery to the consumer, or 0 if there was none.
    pub(crate) active: u64,
    pub(crate) pending: BTreeSet<Id>,
}

impl Id {
    pub(crate) const MAX: Self = Self(u128::MAX);

    pub(crate) fn new(ms: u64, number: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(number))
    }

    fn bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0 >> 64, self.0 & u128::from(u64::MAX))
    }
}

impl Counts {
    fn value(&self) -> Vec<u8> {
        [&self.last.bytes()[..], &self.last_deleted.bytes(), &self.added.to_be_bytes()].concat()
    }
}

impl Group {
    fn value(&self) -> Vec<u8> {
        [&self.last.bytes()[..], &self.read.unwrap_or(u64::MAX).to_be_bytes()].concat()
    }

    fn assign(&mut self, id: Id, pending: Pending) -> bool {
        let is_new = !self.release(id);
        self.consumers.entry(Rc::clone(&pending.consumer)).or_default().pending.insert(id);
        self.pending.insert(id, pending);
        is_new
    }

    fn release(&mut self, id: Id) -> bool {
        let Some(Pending { consumer, .. }) = self.pending.remove(&id) else { return false };
        self.consumers.get_mut(&consumer).map(|consumer| consumer.pending.remove(&id));
        true
    }
}

impl Pending {
    fn value(&self) -> Vec<u8> {
        [&self.time.to_be_bytes()[..], &self.deliveries.to_be_bytes(), &self.consumer].concat()
    }
}

impl Consumer {
    fn value(&self) -> Vec<u8> {
        [self.seen.to_be_bytes(), self.active.to_be_bytes()].concat()
    }
}

/// Returns the element name of an item that belongs to a consumer group.
fn name(kind: u8, group: &[u8], rest: &[u8]) -> Vec<u8> {
    [&[kind], &group.len().to_le_bytes()[..2], group, rest].concat()
}

impl Stream {
    pub(crate) fn entries(&self) -> &BTreeMap<Id, Box<[u8]>> {
        &self.entries
    }

    pub(crate) fn groups(&self) -> &BTreeMap<Box<[u8]>, Group> {
        &self.groups
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) fn set_counts(&mut self, log: &mut ElementJournal<'_>, counts: Counts) {
        let old = std::mem::replace(&mut self.counts, counts);
        if let Some(inverses) = log.inverses() {
            inverses.push(move |stream: &mut Self, _| stream.counts = old);
        }
        log.set(&[b"m"], Some(&counts.value()));
    }

    /// Appends an entry. `fields` holds the field names and values, and `packed` holds the same data encoded as a RESP
    /// array.
    pub(crate) fn add(
        &mut self,
        log: &mut ElementJournal<'_>,
        id: Id,
        fields: &[&[u8]],
        packed: Vec<u8>,
    ) {
        let readable = || (id.to_string(), as_json(fields).unwrap_or_else(|| packed.clone()));
        log.entry(&[b"e", &id.bytes()], readable);
        self.insert(id, packed);
        if let Some(inverses) = log.inverses() {
            inverses.push(move |stream: &mut Self, log| _ = stream.remove(log, id));
        }
        let added = self.counts.added.saturating_add(1);
        self.set_counts(log, Counts { last: id, added, ..self.counts });
    }

    fn insert(&mut self, id: Id, packed: Vec<u8>) {
        self.bytes += ENTRY_COST + allocated(packed.len());
        self.entries.insert(id, packed.into());
    }

    /// Removes an entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, log: &mut ElementJournal<'_>, id: Id) -> bool {
        let Some(packed) = self.entries.remove(&id) else { return false };
        self.bytes -= ENTRY_COST + allocated(packed.len());
        log.set(&[b"e", &id.bytes()], None);
        if let Some(inverses) = log.inverses() {
            inverses.push(move |stream: &mut Self, _| stream.insert(id, packed.into()));
        }
        true
    }

    fn group(&mut self, group: &[u8]) -> &mut Group {
        if !self.groups.contains_key(group) {
            self.bytes += MEMBER_COST + group.len();
            self.groups.insert(group.into(), Group::default());
        }
        self.groups.get_mut(group).expect("an element was just added")
    }

    /// Sets the last delivered id and the read count of a consumer group. Creates the group if necessary.
    pub(crate) fn set_group_progress(
        &mut self,
        log: &mut ElementJournal<'_>,
        group: &[u8],
        last: Id,
        read: Option<u64>,
    ) {
        if let Some(inverses) = log.inverses() {
            let (old, group) =
                (self.groups.get(group).map(|it| (it.last, it.read)), group.to_vec());
            inverses.push(move |stream: &mut Self, log| match old {
                Some((last, read)) => stream.set_group_progress(log, &group, last, read),
                None => drop(stream.remove_group(log, &group)),
            });
        }
        let found = self.group(group);
        (found.last, found.read) = (last, read);
        log.set(&[&name(b'G', group, &[])], Some(&found.value()));
    }

    /// Removes a consumer group. Returns whether it existed.
    pub(crate) fn remove_group(&mut self, log: &mut ElementJournal<'_>, group: &[u8]) -> bool {
        let was_there = self.groups.contains_key(group);
        if let (Some(inverses), Some(old)) = (log.inverses(), self.groups.get(group)) {
            let (group, old, bytes) = (Box::from(group), old.clone(), self.bytes);
            inverses.push(move |stream: &mut Self, _| {
                stream.groups.insert(group, old);
                stream.bytes = bytes;
            });
        }
        while self.remove_group_element(group, &mut |name, _| log.set(name, None)) {}
        was_there
    }

    fn remove_group_element(&mut self, group: &[u8], each: ElementCallback<'_>) -> bool {
        let Some(found) = self.groups.get_mut(group) else { return false };
        if let Some((id, pending)) = found.pending.pop_last() {
            self.bytes -= PENDING_COST;
            each(&[&name(b'p', group, &id.bytes())], &pending.value());
        } else if let Some((consumer, state)) = found.consumers.pop_last() {
            self.bytes -= MEMBER_COST + consumer.len();
            each(&[&name(b'c', group, &consumer)], &state.value());
        } else {
            self.bytes -= MEMBER_COST + group.len();
            each(&[&name(b'G', group, &[])], &found.value());
            self.groups.remove(group);
        }
        true
    }

    /// Updates a consumer that made a request at `now`. The time of its last delivery changes only if it received
    /// entries. Returns whether the consumer is new. If an existing consumer received nothing, no log record is
    /// written.
    pub(crate) fn touch_consumer(
        &mut self,
        log: &mut ElementJournal<'_>,
        (group, consumer): (&[u8], &[u8]),
        now: u64,
        has_got: bool,
    ) -> bool {
        let consumers = &mut self.group(group).consumers;
        let old = consumers.get(consumer).map(|it| (it.seen, it.active));
        let is_new = old.is_none();
        Self::save_consumer(log, (group, consumer), old);
        let state = consumers.entry(consumer.into()).or_default();
        (state.seen, state.active) = (now, if has_got { now } else { state.active });
        if is_new || has_got {
            log.set(&[&name(b'c', group, consumer)], Some(&state.value()));
        }
        self.bytes += if is_new { MEMBER_COST + consumer.len() } else { 0 };
        is_new
    }

    /// Adds a consumer with the times of its last request and its last delivery.
    pub(crate) fn put_consumer(
        &mut self,
        log: &mut ElementJournal<'_>,
        (group, consumer): (&[u8], &[u8]),
        seen: u64,
        active: u64,
    ) {
        self.touch_consumer(log, (group, consumer), active, true);
        self.touch_consumer(log, (group, consumer), seen, false);
        log.set(
            &[&name(b'c', group, consumer)],
            Some(&Consumer { seen, active, ..Consumer::default() }.value()),
        );
    }

    /// Registers an inverse operation for rollback. It restores a consumer's `seen` and `active` timestamps, or removes
    /// the consumer if `old` is `None`.
    fn save_consumer(
        log: &mut ElementJournal<'_>,
        (group, consumer): (&[u8], &[u8]),
        old: Option<(u64, u64)>,
    ) {
        let Some(inverses) = log.inverses() else { return };
        let (group, consumer) = (group.to_vec(), consumer.to_vec());
        inverses.push(move |stream: &mut Self, log| match old {
            Some((seen, active)) => stream.put_consumer(log, (&group, &consumer), seen, active),
            None => drop(stream.remove_consumer(log, (&group, &consumer))),
        });
    }

    /// Registers an inverse that restores an entry's pending state and consumer on rollback.
    fn save_pending(&self, log: &mut ElementJournal<'_>, group: &[u8], id: Id) {
        let Some(inverses) = log.inverses() else { return };
        let old = self.groups.get(group).and_then(|it| it.pending.get(&id)).cloned();
        let group = group.to_vec();
        inverses.push(move |stream: &mut Self, log| match old {
            Some(old) => stream.assign(log, &group, id, old),
            None => drop(stream.acknowledge(log, &group, id)),
        });
    }

    /// Removes a consumer. Returns the number of entries that were pending for it, or `None` if it did not exist.
    pub(crate) fn remove_consumer(
        &mut self,
        log: &mut ElementJournal<'_>,
        (group, consumer): (&[u8], &[u8]),
    ) -> Option<usize> {
        let Consumer { pending, seen, active } = self.group(group).consumers.remove(consumer)?;
        for id in &pending {
            self.acknowledge(log, group, *id);
        }
        Self::save_consumer(log, (group, consumer), Some((seen, active)));
        self.bytes -= MEMBER_COST + consumer.len();
        log.set(&[&name(b'c', group, consumer)], None);
        Some(pending.len())
    }

    /// Marks an entry as pending for a consumer, which must already be [registered](Self::touch_consumer).
    pub(crate) fn assign(
        &mut self,
        log: &mut ElementJournal<'_>,
        group: &[u8],
        id: Id,
        pending: Pending,
    ) {
        self.save_pending(log, group, id);
        log.set(&[&name(b'p', group, &id.bytes())], Some(&pending.value()));
        if self.group(group).assign(id, pending) {
            self.bytes += PENDING_COST;
        }
    }

    /// Acknowledges an entry. Returns whether it was pending.
    pub(crate) fn acknowledge(
        &mut self,
        log: &mut ElementJournal<'_>,
        group: &[u8],
        id: Id,
    ) -> bool {
        self.save_pending(log, group, id);
        let was_pending = self.groups.get_mut(group).is_some_and(|group| group.release(id));
        if was_pending {
            self.bytes -= PENDING_COST;
            log.set(&[&name(b'p', group, &id.bytes())], None);
        }
        was_pending
    }

    /// Restores one stored element of a consumer group: the group itself, a consumer or a pending entry.
    fn restore_group_element(&mut self, kind: u8, mut name: &[u8], mut value: &[u8]) -> Option<()> {
        let len = u16::from_le_bytes(take(&mut name)?);
        let group = self.group(name.split_off(..usize::from(len))?);
        let first = u128::from_be_bytes(take(&mut value)?);
        let (high, low) =
            (u64::try_from(first >> 64).ok()?, u64::try_from(first << 64 >> 64).ok()?);
        match kind {
            b'G' => {
                let read = u64::from_be_bytes(take(&mut value)?);
                (group.last, group.read) = (Id(first), Some(read).filter(|it| *it < u64::MAX));
            }
            b'c' => {
                let consumer = Consumer { seen: high, active: low, pending: BTreeSet::new() };
                group.consumers.insert(name.into(), consumer);
                self.bytes += MEMBER_COST + name.len();
            }
            _ => {
                let consumer = Rc::clone(group.consumers.get_key_value(value)?.0);
                group.assign(id(&mut name)?, Pending { consumer, time: high, deliveries: low });
                self.bytes += PENDING_COST;
            }
        }
        Some(())
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn id(bytes: &mut &[u8]) -> Option<Id> {
    take(bytes).map(u128::from_be_bytes).map(Id)
}

impl Collection for Stream {
    fn bytes(&self) -> usize {
        self.bytes + if self.entries.is_empty() { 0 } else { 6 * ENTRY_COST }
    }

    /// Returns `false`, because an empty stream keeps its key.
    fn is_gone(&self) -> bool {
        false
    }

    fn shed(&mut self, each: ElementCallback<'_>) -> bool {
        if let Some((id, packed)) = self.entries.pop_last() {
            self.bytes -= ENTRY_COST + allocated(packed.len());
            each(&[b"e", &id.bytes()], &packed);
            return true;
        }
        if let Some(group) = self.groups.keys().next().cloned() {
            return self.remove_group_element(&group, each);
        }
        each(&[b"m"], &self.counts.value());
        false
    }

    fn load(
        &mut self,
        log: &mut ElementJournal<'_>,
        StoredElement { name, value, .. }: StoredElement<'_>,
        deferred: &mut StoredElements,
    ) -> Option<()> {
        match (name.split_first()?, value) {
            ((b'e', mut name), value) => {
                let id = id(&mut name)?;
                self.remove(log, id);
                if let Some(value) = value {
                    self.insert(id, packed(value.to_vec())?);
                }
            }
            ((b'm', _), Some(mut value)) => {
                let (last, last_deleted) = (id(&mut value)?, id(&mut value)?);
                let added = u64::from_be_bytes(take(&mut value)?);
                self.counts = Counts { last, last_deleted, added };
            }
            // A pending entry refers to its consumer, whose record may be newer.
            (_, Some(value)) => drop(deferred.insert(name.to_vec(), value.to_vec())),
            (_, None) => drop(deferred.remove(name)),
        }
        Some(())
    }

    fn load_deferred(&mut self, deferred: StoredElements) -> Option<()> {
        deferred.into_iter().try_for_each(|(name, value)| {
            let (kind, name) = name.split_first()?;
            self.restore_group_element(*kind, name, &value)
        })
    }
}

/// Encodes fields and values as a JSON object that SQL can query. Returns `None` unless they are all UTF-8 and the
/// object fits into a record.
fn as_json(fields: &[&[u8]]) -> Option<Vec<u8>> {
    let texts: Vec<&str> =
        fields.iter().map(|it| str::from_utf8(it).ok()).collect::<Option<_>>()?;
    let mut json = Vec::new();
    let pairs = texts.as_chunks().0.iter().map(|[field, value]| (field, value));
    serde_json::Serializer::new(&mut json).collect_map(pairs).ok()?;
    (json.len() <= VALUE_BYTES_MAX).then_some(json)
}

/// Converts the value of an entry's record to a RESP array.
fn packed(value: Vec<u8>) -> Option<Vec<u8>> {
    /// A JSON visitor that preserves the order of the fields, and duplicate fields.
    struct Fields;

    impl<'j> Visitor<'j> for Fields {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object with string values")
        }

        fn visit_map<M: MapAccess<'j>>(self, mut map: M) -> Result<Vec<String>, M::Error> {
            let mut fields = Vec::new();
            while let Some((field, value)) = map.next_entry()? {
                fields.extend([field, value]);
            }
            Ok(fields)
        }
    }

    if Reply::read(&mut &value[..]).is_some() {
        return Some(value);
    }
    let fields = serde_json::Deserializer::from_slice(&value).deserialize_map(Fields).ok()?;
    let mut packed = Vec::new();
    write_command(&mut packed, &fields);
    Some(packed)
}
