//! Memory reclamation for a table: key expiry, eviction, and incremental freeing.

use pyralog_wire::message::Eviction;

use super::access_clock::USES_PER_TICK;
use super::cells::{CellAddress, CellHeader};
use super::defragment::Defragmenter;
use super::journal::JournalMode;
use super::store::{Object, Store};
use super::value::Value;
use super::{ImplicitKeyEvent, KeyUsage, Table};
use crate::limits::{KEYS_MAX, STEP_KEYS_MAX};

/// The number of keys sampled per eviction. The least valuable of them is evicted.
const SAMPLES: usize = 10;
/// The half-life of a key's access count, in table accesses per stored key. The count is halved each time the table has
/// had this many accesses times its number of keys.
const HALF_LIFE_USES: usize = 8;
/// Every second starts a new tick, so without this minimum the counts of a small table would halve every second.
const HALF_LIFE_TICKS_MIN: usize = 64;

#[derive(Default)]
pub(super) struct ReclamationState {
    /// Collections that no longer have a key. Tombstones must still be written for their elements.
    orphans: Vec<Object>,
    flushed: Vec<Store>,
    defragmenter: Defragmenter,
    /// The memory used by `orphans` and `flushed`.
    bytes: usize,
}

impl Table {
    pub(crate) fn bytes(&self) -> usize {
        self.store.bytes() + self.reclamation.bytes
    }

    pub(crate) fn is_over_budget(&self) -> bool {
        self.bytes() > self.budget
    }

    fn age(&self, head: CellHeader) -> usize {
        self.clock.age(head.last_use)
    }

    /// Returns how recently and how often a key was used. The call does not count as a use.
    pub(crate) fn key_usage(&mut self, key: &[u8]) -> Option<KeyUsage> {
        let (_, head) = self.find_unused(key)?;
        let idle_seconds = (self.now / 1000).saturating_sub(self.clock.second_of(head.last_use));
        Some(KeyUsage { idle_seconds, frequency: self.uses(head) })
    }

    /// Sets the idle time and the access count of a key that `RESTORE` has written.
    pub(crate) fn set_key_usage(&mut self, key: &[u8], usage: &KeyUsage) {
        let Some((place, head)) = self.find_unused(key) else { return };
        let second = (self.now / 1000).saturating_sub(usage.idle_seconds);
        let head = match self.evict {
            Eviction::Lfu => CellHeader { uses: usage.frequency, ..head },
            _ => CellHeader { last_use: self.clock.tick_at(second), ..head },
        };
        self.store.cells.set_head(place, head);
    }

    /// Returns the access count of a key, decayed by its age.
    fn uses(&self, head: CellHeader) -> u8 {
        let half_life =
            self.store.cells.len() * HALF_LIFE_USES / USES_PER_TICK + HALF_LIFE_TICKS_MIN;
        // Halve the count once for each half-life boundary that the table's clock has crossed since the key's last
        // access. Dividing the key's age by the half-life would not work: a key that is used at least once per
        // half-life would never decay.
        let now = self.clock.tick();
        let halvings = (self.age(head) + half_life - 1 - now % half_life) / half_life;
        head.uses.unbounded_shr(u32::try_from(halvings).unwrap_or(u32::MAX))
    }

    /// Returns `head` updated for an access to its key.
    pub(super) fn record_access(&mut self, head: CellHeader) -> CellHeader {
        let uses = if self.evict == Eviction::Lfu { self.uses(head).saturating_add(1) } else { 0 };
        CellHeader { last_use: self.clock.record_access(), uses, ..head }
    }

    pub(super) fn expire_or_evict(&mut self, place: CellAddress, fate: ImplicitKeyEvent) {
        let stats = &mut self.stats;
        *if fate == ImplicitKeyEvent::Expired {
            &mut stats.expired_keys
        } else {
            &mut stats.evicted_keys
        } += 1;
        if let Some(fates) = &mut self.implicit_events {
            fates.push((fate, self.store.key(place).into()));
        }
        let object = self.take(place);
        self.journal.mark_implicit();
        self.discard(object);
    }

    /// Removes up to `most` expired fields of the hash at `key`, and removes the key if no field is left.
    #[cold]
    pub(super) fn expire_fields(&mut self, key: &[u8], most: usize) {
        let Some(place) = self.store.find(key) else { return };
        let (Err(number), head) = (self.store.value(place), self.store.cells.head(place)) else {
            return;
        };
        if self.store.object(number).value.field_deadline().is_none_or(|it| it >= self.now) {
            return;
        }
        self.save(key);
        // A frozen table writes no tombstones. The records of the fields have the expiry times, so the fields do not
        // return after a restart.
        let mode = self.journal.mode;
        if self.is_frozen {
            self.journal.mode = JournalMode::Nothing;
        }
        self.store.change_object(number, |Object { id, value, .. }| {
            if let Value::Hashes(hash) = value {
                hash.remove_expired(&mut self.journal.elements(key, *id), self.now, most);
            }
        });
        self.journal.mode = mode;
        self.note(ImplicitKeyEvent::FieldsExpired, key);
        match (self.store.object(number).value.is_gone(), self.is_frozen) {
            (true, true) => return self.store.set_head(place, CellHeader { expiry: 1, ..head }),
            (false, true) => return,
            (true, false) => {
                self.take(place);
                self.note(ImplicitKeyEvent::LastFieldExpired, key);
            }
            (false, false) => {
                let version = self.journal.next_version(key);
                self.store.cells.set_head(place, CellHeader { version, ..head });
            }
        }
        self.journal.mark_implicit();
    }

    /// Frees the former value of a key. A large collection is freed incrementally.
    pub(super) fn discard(&mut self, object: Option<Box<Object>>) {
        let Some(object) = object.filter(|it| !matches!(it.value, Value::Text(_))) else { return };
        if let Some(undo) = &mut self.undo {
            return undo.detached.push(*object);
        }
        self.reclamation.bytes += object.bytes();
        self.reclamation.orphans.push(*object);
        self.free_orphan_elements();
    }

    /// Frees a discarded store incrementally.
    pub(super) fn discard_store(&mut self, store: Store) {
        self.reclamation.bytes += store.bytes();
        self.reclamation.flushed.push(store);
        self.free_discarded();
    }

    /// Frees some elements of an orphaned collection, and writes their tombstones. Returns `false` if there is no
    /// orphan.
    fn free_orphan_elements(&mut self) -> bool {
        let Some(mut object) = self.reclamation.orphans.pop() else { return false };
        self.reclamation.bytes -= object.bytes();
        // The collection was orphaned before the open transaction, if any, began. Its tombstones must therefore not be
        // staged as part of that transaction.
        let staged = self.journal.staged.take();
        let mut log = self.journal.elements(&[], object.id);
        if (0..STEP_KEYS_MAX).all(|_| object.value.shed(&mut |name, _| log.set(name, None))) {
            self.reclamation.bytes += object.bytes();
            self.reclamation.orphans.push(object);
        }
        self.journal.staged = staged;
        true
    }

    /// Frees part of a flushed store or an orphaned collection. Returns `false` if there was nothing to free.
    fn free_discarded(&mut self) -> bool {
        let Some(mut store) = self.reclamation.flushed.pop() else {
            return self.free_orphan_elements();
        };
        self.reclamation.bytes -= store.bytes();
        if store.free_incrementally() {
            self.reclamation.bytes += store.bytes();
            self.reclamation.flushed.push(store);
        }
        true
    }

    /// Removes all keys.
    pub(crate) fn flush(&mut self) {
        self.seen = self.journal.flush();
        self.last_removal = self.seen;
        let empty = Store::new(self.store.seed);
        let store = std::mem::replace(&mut self.store, empty);
        match &mut self.undo {
            Some(undo) if undo.flushed.is_none() => undo.flushed = Some(store),
            _ => self.discard_store(store),
        }
    }

    /// Frees enough memory to store `wanted` more bytes. Returns `false` if that is impossible. After the budget was
    /// lowered, the table may be far over budget. Each call then frees only an amount proportional to `wanted`.
    pub(crate) fn make_room(&mut self, wanted: usize) -> bool {
        let enough =
            self.budget.saturating_sub(wanted).max(self.bytes().saturating_sub(2 * wanted + 4096));
        while self.bytes() > enough || self.store.cells.len() + wanted / 8 >= KEYS_MAX {
            if wanted > self.budget || !(self.free_discarded() || self.evict_one()) {
                return false;
            }
        }
        self.evict != Eviction::Refuse || self.bytes() + wanted <= self.budget
    }

    /// Evicts one key. Returns `false` if no key may be evicted. Nothing is evicted during
    /// loading, because the key may have a newer record that has not been replayed yet, and the eviction's tombstone
    /// would supersede that record.
    fn evict_one(&mut self) -> bool {
        let len = self.store.cells.len();
        let candidates = if self.evicts_only_expiring { self.store.expiring.len() } else { len };
        if candidates == 0 || self.evict == Eviction::Refuse || self.is_loading() {
            return false;
        }
        let Store { cells, expiring, .. } = &self.store;
        let places: [_; SAMPLES] = std::array::from_fn(|_| match (self.evict, expiring.len()) {
            (Eviction::Ttl, count @ 1..) => expiring.nth(self.random.usize(..count)),
            (_, count) if self.evicts_only_expiring => expiring.nth(self.random.usize(..count)),
            _ => cells.nth(self.random.usize(..len)),
        });
        let heads = places.map(|place| (place, cells.head(place)));
        let worth = |head: CellHeader| match self.evict {
            _ if self.is_expired(head) => 0,
            Eviction::Lfu => u64::from(self.uses(head)) + 1,
            Eviction::Ttl if head.expiry > 0 => head.expiry,
            _ => u64::MAX,
        };
        let samples = heads.into_iter().take(if self.evicts_at_random { 1 } else { SAMPLES });
        let worst = samples.min_by_key(|(_, head)| (worth(*head), !self.age(*head)));
        let (place, head) = worst.expect("the sample is not empty");
        let before = self.store.bytes();
        self.expire_or_evict(
            place,
            if self.is_expired(head) {
                ImplicitKeyEvent::Expired
            } else {
                ImplicitKeyEvent::Evicted
            },
        );
        let freed = before.saturating_sub(self.store.bytes());
        self.reclamation.defragmenter.step(&mut self.store, freed);
        true
    }

    /// Runs one step of background freeing, eviction or expiry. Returns whether the next step should run soon.
    pub(crate) fn reclaim_memory(&mut self) -> bool {
        if self.is_frozen || self.is_loading() {
            return false;
        }
        let has_expired = self.sweep() | self.sweep_fields();
        self.free_discarded()
            || has_expired
            || (0..STEP_KEYS_MAX / 4).all(|_| self.is_over_budget() && self.evict_one())
    }

    /// Removes some expired keys. Returns whether more keys may have expired.
    fn sweep(&mut self) -> bool {
        let mut removed = 0;
        for _ in 0..STEP_KEYS_MAX / 4 {
            let Store { cells, expiring, .. } = &mut self.store;
            let Some(expired) = expiring.take_expired(self.now, |it| cells.head(it).expiry) else {
                return false;
            };
            removed += expired.len();
            for place in expired {
                self.expire_or_evict(place, ImplicitKeyEvent::Expired);
            }
            if removed >= STEP_KEYS_MAX / 2 {
                break;
            }
        }
        true
    }

    /// Removes some expired hash fields. Returns whether more fields may have expired.
    fn sweep_fields(&mut self) -> bool {
        (0..16).all(|_| {
            let first = self.store.field_deadlines.first().filter(|(time, _)| *time < self.now);
            let key = first.map(|(_, number)| self.store.object(*number).key.clone());
            key.map(|key| self.expire_fields(&key, STEP_KEYS_MAX / 16)).is_some()
        })
    }
}
