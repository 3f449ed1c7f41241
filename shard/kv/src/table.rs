//! The in-memory table of a partition's keys, which commands read and modify.
//!
//! A change takes effect immediately and is recorded in the [journal]. Each change has a version. A reply that
//! depends on a change is delayed until the log contains that change. [`Table::take_seen`] returns the version to wait
//! for.
//!
//! A 100-byte string with a 16-byte key uses a 136-byte cell and 10 to 21 bytes in the index. Reading it costs two CPU
//! cache misses and no allocation.

mod access_clock;
mod cells;
mod defragment;
mod element_map;
mod eviction;
mod expiring;
mod fields;
mod index;
mod journal;
mod list;
mod load;
mod pages;
mod rewrite;
mod sorted;
mod store;
pub(crate) mod stream;
mod undo;
mod value;
mod watched;

use std::marker::PhantomData;
use std::ops::Range;

use pyralog_formats::ids::Timestamp;
use pyralog_wire::message::{Eviction, SpaceStats};

use cells::{CellAddress, CellHeader};
pub(crate) use fields::{FIELD_EXPIRY_MAX, Fields, ORDERED_MAX};
pub use index::HASH_BITS;
pub use journal::Changes;
pub(crate) use journal::{ChangedKey, ElementJournal, Journal, JournalMode};
pub(crate) use list::List;
pub use load::UnrecognizedRecordError;
use pages::Difference;
pub use rewrite::RewriteAction;
pub(crate) use sorted::Sorted;
use store::{NewValue, Object, Store};
pub(crate) use value::{CollectionType, Hashes, Lists, Sets, SortedSets, Streams};

/// The number of versions per millisecond. When a table is loaded, its first version is this number multiplied by the
/// milliseconds since the start of 2026. At this rate, versions stay below 2^53 for 69 years.
const VERSIONS_PER_MS: u64 = 4096;
const YEAR_2026_MS: u64 = 1_767_225_600_000;

/// The error for a key that holds a value of another type.
#[derive(Debug)]
pub(crate) struct WrongType;

/// The expiry to give a key that is being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// The key expires after the default TTL of the key-value space, if one is set.
    Default,
    /// The key keeps its current expiry.
    Keep,
    /// The key expires at this time, in milliseconds since the Unix epoch.
    At(u64),
}

/// An event on a key that happens as a side effect, so that no command reports it explicitly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImplicitKeyEvent {
    New,
    Expired,
    Evicted,
    /// The last element of the key's collection was removed.
    Emptied,
    FieldsExpired,
    /// The key was removed, because the last field of its hash expired.
    LastFieldExpired,
}

/// A reference to a collection. It is valid until the collection's key is changed.
pub(crate) struct Handle<T>(usize, PhantomData<T>);

/// The previous value of a key that is being replaced.
pub(crate) struct Replaced(Option<Box<Object>>);

/// The metadata of a key.
pub(crate) struct KeyMetadata {
    pub(crate) kind: &'static str,
    pub(crate) version: u64,
    pub(crate) expiry: Option<u64>,
    pub(crate) bytes: usize,
}

/// The access statistics of a key.
pub(crate) struct KeyUsage {
    pub(crate) idle_seconds: u64,
    /// The decayed access count, which is tracked only with LFU eviction.
    pub(crate) frequency: u8,
}

pub(crate) struct Table {
    store: Store,
    clock: access_clock::AccessClock,
    /// The highest memory use at the start of a step since the table was loaded.
    pub(crate) peak_bytes: usize,
    pub(crate) journal: Journal,
    reclamation: eviction::ReclamationState,
    loading: Option<Box<load::LoadState>>,
    /// The state of the log's rewrites, if the table is replicated in memory.
    rewriter: Option<Box<rewrite::LogRewriter>>,
    /// The undo log, which exists only during a transaction or script.
    undo: Option<Box<undo::UndoLog>>,
    pub(crate) budget: usize,
    pub(crate) evict: Eviction,
    /// Whether keys without an expiry are never evicted, as with Redis's `volatile` policies.
    pub(crate) evicts_only_expiring: bool,
    pub(crate) evicts_at_random: bool,
    pub(crate) ttl_ms: u64,
    /// Whether all writes are suspended, including the removal of expired keys.
    pub(crate) is_frozen: bool,
    /// The implicit key events not yet reported, or `None` if no client needs them.
    pub(crate) implicit_events: Option<Vec<(ImplicitKeyEvent, Box<[u8]>)>>,
    pub(crate) stats: SpaceStats,
    pub(crate) random: fastrand::Rng,
    /// The current time in milliseconds since the Unix epoch.
    now: u64,
    /// The newest version that was read or written since the last call of `take_seen`.
    seen: u64,
    /// The version of the most recent key removal. A reply about a missing key depends on this version.
    last_removal: u64,
    watched: watched::MissingWatchedKeys,
}

impl Table {
    /// Creates an empty table. With `JournalMode::Everything`, the table must be [loaded](load) first.
    pub(crate) fn new(keeps: JournalMode, now: Timestamp, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let first = milliseconds(now).saturating_sub(YEAR_2026_MS) * VERSIONS_PER_MS + 1;
        let mut table = Self {
            store: Store::new(random.u64(..)),
            clock: access_clock::AccessClock::default(),
            peak_bytes: 0,
            journal: Journal::new(keeps, first, random.u64(1..)),
            reclamation: eviction::ReclamationState::default(),
            loading: (keeps == JournalMode::Everything).then(|| load::LoadState::new(first).into()),
            rewriter: None,
            undo: None,
            budget: usize::MAX,
            evict: Eviction::Refuse,
            evicts_only_expiring: false,
            evicts_at_random: false,
            ttl_ms: 0,
            is_frozen: false,
            implicit_events: None,
            stats: SpaceStats::default(),
            random,
            now: 0,
            seen: 0,
            last_removal: first,
            watched: watched::MissingWatchedKeys::default(),
        };
        table.set_time(now);
        table
    }

    pub(crate) fn set_time(&mut self, now: Timestamp) {
        (self.now, self.journal.now) = (milliseconds(now), now);
        self.clock.set_second(self.now / 1000);
        self.peak_bytes = self.peak_bytes.max(self.bytes());
    }

    /// Returns the time in milliseconds since the Unix epoch. It does not advance during a command.
    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    /// Returns the newest version that was read or written since the last call, or 0 if no key was accessed.
    pub(crate) fn take_seen(&mut self) -> u64 {
        std::mem::take(&mut self.seen)
    }

    /// Returns the number of keys, including expired keys that have not been removed yet.
    pub(crate) fn len(&mut self) -> usize {
        self.seen = self.journal.version;
        self.store.cells.len()
    }

    pub(crate) fn stats(&self) -> SpaceStats {
        let mut stats = self.stats;
        (stats.keys, stats.expiring_keys) =
            (self.store.cells.len() as u64, self.store.expiring.len() as u64);
        (stats.memory_bytes, stats.loading_partitions) =
            (self.bytes() as u64, self.is_loading().into());
        stats
    }

    /// Prefetches keys that are about to be used into the CPU cache.
    pub(crate) fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.store.prefetch_cells(keys);
    }

    fn is_expired(&self, head: CellHeader) -> bool {
        head.expiry > 0 && head.expiry < self.now
    }

    fn note(&mut self, fate: ImplicitKeyEvent, key: &[u8]) {
        if fate == ImplicitKeyEvent::New {
            self.watched.forget(key, self.store.seed);
        }
        if let Some(fates) = &mut self.implicit_events {
            fates.push((fate, key.into()));
        }
    }

    /// Returns the cell of a key, and marks the key as used. If the key has expired, removes it and returns `None`.
    fn find(&mut self, key: &[u8]) -> Option<(CellAddress, CellHeader)> {
        let (place, head) = self.find_unused(key)?;
        let head = self.record_access(head);
        self.store.cells.set_head(place, head);
        Some((place, head))
    }

    /// Looks up a key like `find`, but does not mark it as used.
    fn find_unused(&mut self, key: &[u8]) -> Option<(CellAddress, CellHeader)> {
        if self.store.field_deadlines.first().is_some_and(|(deadline, _)| *deadline < self.now) {
            self.expire_fields(key, usize::MAX);
        }
        if let Some(place) = self.store.find(key) {
            let head = self.store.cells.head(place);
            if !self.is_expired(head) {
                self.seen = self.seen.max(head.version);
                return Some((place, head));
            }
            if !self.is_frozen {
                self.expire_or_evict(place, ImplicitKeyEvent::Expired);
            }
        }
        self.seen = self.seen.max(self.last_removal);
        None
    }

    /// Looks up a key like `find`, and counts the read as a hit or a miss.
    fn look_up(&mut self, key: &[u8]) -> Option<CellAddress> {
        let found = self.find(key);
        *if found.is_some() { &mut self.stats.hits } else { &mut self.stats.misses } += 1;
        found.map(|(place, _)| place)
    }

    /// Returns the metadata of a key. The call does not count as a use of the key.
    pub(crate) fn key_metadata(&mut self, key: &[u8]) -> Option<KeyMetadata> {
        let (place, head) = self.find_unused(key)?;
        let object = match self.store.cells.content(place) {
            cells::Content::Object(number) => Some(self.store.object(number)),
            cells::Content::Text { .. } => None,
        };
        Some(KeyMetadata {
            kind: object.map_or("string", |object| object.value.name()),
            version: head.version,
            expiry: Some(head.expiry).filter(|expiry| *expiry > 0),
            bytes: self.store.cells.size(place) + 16 + object.map_or(0, Object::bytes),
        })
    }

    /// Returns the type of a key without any side effect, so even if the key has expired.
    pub(crate) fn peek_kind(&self, key: &[u8]) -> Option<&'static str> {
        let value = self.store.value(self.store.find(key)?);
        Some(value.map_or_else(|number| self.store.object(number).value.name(), |_| "string"))
    }

    /// Returns the string at a key that the current command has already looked up, without marking the key as used.
    pub(crate) fn peek_text(&self, key: &[u8]) -> Option<&[u8]> {
        self.store.value(self.store.find(key)?).ok()
    }

    /// Returns the collection at a key that the current command has already looked up, without marking the key as used.
    pub(crate) fn peek<T: CollectionType>(&self, key: &[u8]) -> Option<&T::Of> {
        T::of(&self.store.object(self.store.value(self.store.find(key)?).err()?).value)
    }

    pub(crate) fn has(&mut self, key: &[u8]) -> bool {
        self.find(key).is_some()
    }

    pub(crate) fn text(&mut self, key: &[u8]) -> Result<Option<&[u8]>, WrongType> {
        let place = self.look_up(key);
        place.map(|place| self.store.value(place).map_err(|_| WrongType)).transpose()
    }

    /// Sets a key to a string, replacing any previous value.
    pub(crate) fn set(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        let old = self.find(key);
        let expiry = match (expiry, old) {
            (Expiry::At(time), _) => time,
            (Expiry::Keep, Some((_, head))) => head.expiry,
            _ => self.default_expiry(),
        };
        self.put(old, key, NewValue::Text(value), expiry);
    }

    /// Calls `edit` on the string at `key`, after padding the string with zeros to at least `len` bytes. `edit` returns
    /// the byte ranges that it changed. Returns whether the string has changed or grown. The key must not hold a
    /// collection.
    pub(crate) fn edit_text(
        &mut self,
        key: &[u8],
        len: usize,
        edit: impl FnOnce(&mut [u8]) -> Vec<Range<usize>>,
    ) -> bool {
        let old = self.find(key);
        self.save(key);
        let mut text = old.map_or_else(Vec::new, |(place, _)| self.store.take_text(place));
        let has_grown = text.len() < len || old.is_none();
        text.reserve_exact(len.saturating_sub(text.len()));
        text.resize(text.len().max(len), 0);
        let mut changed = edit(&mut text);
        // Growth counts as a change of the last byte, so that it differs from a change of only the expiry.
        changed.extend((has_grown && len > 0).then(|| len - 1..len));
        let new = || CellHeader { expiry: self.default_expiry(), ..CellHeader::default() };
        let mut head = old.map_or_else(new, |(_, head)| head);
        let has_changed = has_grown || !changed.is_empty();
        if has_changed {
            let difference = Difference::Bytes(&changed);
            self.seen = self.journal.edited_key(key, Some((&text, None)), head.expiry, difference);
            head.version = self.seen;
        }
        if old.is_none() {
            head = self.record_access(head);
            self.note(ImplicitKeyEvent::New, key);
        }
        let replaced = self.store.put(old.map(|it| it.0), key, NewValue::Owned(text), head);
        self.discard(replaced);
        has_changed
    }

    fn default_expiry(&self) -> u64 {
        if self.ttl_ms == 0 { 0 } else { self.now + self.ttl_ms }
    }

    fn put(
        &mut self,
        old: Option<(CellAddress, CellHeader)>,
        key: &[u8],
        new: NewValue<'_>,
        expiry: u64,
    ) {
        self.save(key);
        self.seen = match &new {
            NewValue::Text(text) => self.journal.key(key, Some((text, None)), expiry),
            NewValue::Owned(text) => self.journal.key(key, Some((text, None)), expiry),
            NewValue::Collection(id, value) => {
                write_collection(&mut self.journal, key, (*id, value), expiry)
            }
        };
        let head = old.map_or_else(|| self.record_access(CellHeader::default()), |(_, head)| head);
        let head = CellHeader { version: self.seen, expiry, ..head };
        let replaced = self.store.put(old.map(|(place, _)| place), key, new, head);
        self.discard(replaced);
        if old.is_none() {
            self.note(ImplicitKeyEvent::New, key);
        }
    }

    /// Sets the expiry time of a key in milliseconds, where 0 means never. Returns `false` if the key does not exist.
    pub(crate) fn expire(&mut self, key: &[u8], expiry: u64) -> bool {
        let Some((place, head)) = self.find(key) else { return false };
        self.save(key);
        self.seen = match self.store.value(place) {
            Ok(text) => {
                self.journal.edited_key(key, Some((text, None)), expiry, Difference::Bytes(&[]))
            }
            Err(number) => {
                let Object { id, value, .. } = self.store.object(number);
                write_collection(&mut self.journal, key, (*id, value), expiry)
            }
        };
        self.store.set_head(place, CellHeader { version: self.seen, expiry, ..head });
        true
    }

    /// Removes a key. Returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let Some((place, _)) = self.find(key) else { return false };
        let object = self.take(place);
        self.discard(object);
        true
    }

    /// Removes a key from memory so that a new collection can replace it. The log keeps the old value until
    /// [`Self::end_replacing`], so that a crash leaves either the old or the new value.
    pub(crate) fn begin_replacing(&mut self, key: &[u8]) -> Replaced {
        self.save(key);
        Replaced(self.find(key).and_then(|(place, _)| self.store.remove(place)))
    }

    pub(crate) fn end_replacing(&mut self, key: &[u8], Replaced(old): Replaced) {
        if self.store.find(key).is_none() {
            self.seen = self.journal.key(key, None, 0);
            self.last_removal = self.seen;
        }
        self.discard(old);
    }

    fn take(&mut self, place: CellAddress) -> Option<Box<Object>> {
        if self.is_in_transaction() {
            let key = self.store.key(place).to_vec();
            self.save(&key);
        }
        self.seen = self.journal.key(self.store.key(place), None, 0);
        self.last_removal = self.seen;
        self.store.remove(place)
    }

    /// Copies or moves the value and expiry of `from` to `to`. Returns `false` if `from` does not exist.
    pub(crate) fn copy(&mut self, from: &[u8], to: &[u8], is_moved: bool) -> bool {
        let Some((place, CellHeader { expiry, .. })) = self.find(from) else { return false };
        let text = self.store.value(place).map(<[u8]>::to_vec);
        let moved = is_moved.then(|| self.take(place)).flatten();
        let new = match (&text, moved) {
            (Ok(text), _) => NewValue::Text(text),
            (Err(_), Some(object)) => {
                self.note_renamed(to);
                NewValue::Collection(object.id, object.value)
            }
            (Err(number), None) => {
                let (id, value) = (self.random.u64(..), self.store.object(*number).value.clone());
                value.write_elements(&mut self.journal.elements(to, id));
                NewValue::Collection(id, value)
            }
        };
        let old = self.find(to);
        self.put(old, to, new, expiry);
        true
    }

    pub(crate) fn handle<T: CollectionType>(
        &mut self,
        key: &[u8],
    ) -> Result<Option<Handle<T>>, WrongType> {
        let Some(place) = self.look_up(key) else { return Ok(None) };
        let number = self.store.value(place).err().ok_or(WrongType)?;
        T::of(&self.store.object(number).value).ok_or(WrongType)?;
        Ok(Some(Handle(number, PhantomData)))
    }

    pub(crate) fn at<T: CollectionType>(&self, handle: &Handle<T>) -> &T::Of {
        T::of(&self.store.object(handle.0).value)
            .expect("the handle refers to a collection of this type")
    }

    pub(crate) fn view<T: CollectionType>(
        &mut self,
        key: &[u8],
    ) -> Result<Option<&T::Of>, WrongType> {
        let handle = self.handle::<T>(key)?;
        Ok(handle.map(|handle| self.at(&handle)))
    }

    /// Calls `change` on the collection at `key`. If the key does not exist, `change` gets an empty collection, which
    /// is stored only if it is modified.
    pub(crate) fn change<T: CollectionType, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut T::Of, &mut ElementJournal<'_>) -> R,
    ) -> Result<R, WrongType> {
        let Some((place, head)) = self.find(key) else {
            let (mut collection, id) = (T::Of::default(), self.random.u64(..));
            let mut log = self.journal.elements(key, id);
            let result = change(&mut collection, &mut log);
            let value = T::wrap(collection);
            if log.has_changed && !value.is_gone() {
                self.put(None, key, NewValue::Collection(id, value), self.default_expiry());
            }
            return Ok(result);
        };
        let number = self.store.value(place).err().ok_or(WrongType)?;
        self.save(key);
        let (result, has_changed) =
            self.store.change_object(number, |Object { id, value, .. }| {
                let mut log = self.journal.elements(key, *id);
                let result = change(T::of_mut(value).ok_or(WrongType)?, &mut log);
                Ok((result, log.has_changed))
            })?;
        if self.store.object(number).value.is_gone() {
            let emptied = self.take(place);
            self.discard(emptied);
            self.note(ImplicitKeyEvent::Emptied, key);
        } else if has_changed {
            self.seen = self.journal.next_version(key);
            self.store.cells.set_head(place, CellHeader { version: self.seen, ..head });
        }
        Ok(result)
    }

    /// Scans from `cursor`, and returns about `count` keys with their types, together with the next cursor. A key that
    /// exists throughout a scan is returned exactly once.
    pub(crate) fn scan(
        &mut self,
        cursor: u64,
        count: usize,
    ) -> (Vec<(&[u8], &'static str)>, Option<u64>) {
        self.seen = self.journal.version;
        let (mut places, next) = self.store.index.scan(cursor, count);
        places.retain(|place| !self.is_expired(self.store.cells.head(*place)));
        let kind = |place| {
            self.store
                .value(place)
                .map_or_else(|it| self.store.object(it).value.name(), |_| "string")
        };
        (places.into_iter().map(|place| (self.store.key(place), kind(place))).collect(), next)
    }

    /// Sets the seed of the key hashes, which determines the order of [`Self::scan`]. The table must be empty.
    pub(crate) fn set_hash_seed(&mut self, seed: u64) {
        assert_eq!(self.len(), 0, "the index has no hashes of another seed");
        self.store.seed = seed;
    }

    /// Returns a random key, or `None` if the table is empty or all sampled keys have expired.
    pub(crate) fn any_key(&mut self) -> Option<&[u8]> {
        let len = Some(self.len()).filter(|len| *len > 0)?;
        let tried: Vec<_> =
            (0..32).map(|_| self.store.cells.nth(self.random.usize(..len))).collect();
        let place =
            tried.into_iter().find(|place| !self.is_expired(self.store.cells.head(*place)))?;
        Some(self.store.key(place))
    }
}

fn write_collection(
    journal: &mut Journal,
    key: &[u8],
    (id, value): (u64, &value::Value),
    expiry: u64,
) -> u64 {
    let id =
        if journal.mode == JournalMode::Everything { format!("{id:016x}") } else { String::new() };
    journal.key(key, Some((id.as_bytes(), Some(value.name()))), expiry)
}

fn milliseconds(time: Timestamp) -> u64 {
    time.get().max(0).unsigned_abs() / 1000
}
