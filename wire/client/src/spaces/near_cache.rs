//! A client-side cache of the values in a key-value space. Entries are invalidated by the changes that arrive through
//! the space's log.
//!
//! A read inserts a placeholder before it sends its request, and caches the value only if the placeholder still exists
//! when the response arrives. A change that arrives before the response removes the placeholder, so the stale value is
//! not cached.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hashbrown::HashMap;

use super::{KeyChange, KeyWatcher, Space, UNEXPECTED_REPLY, number, value};
use crate::error::ClientError;
use crate::requests::RetrySafety;

/// The memory overhead of an entry in addition to its key and value, in bytes.
const ENTRY_BYTES: usize = 160;
/// The interval at which the watch task checks that its cache still exists, or retries a failed watch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Entry {
    /// A placeholder for the in-flight read with this number.
    Pending(u64),
    /// The cached value, and its expiry time by the host's clock.
    Cached(Option<Vec<u8>>, Duration),
}

/// The cache entries, in two generations of half the capacity each. A read moves its entry to the young generation.
/// When the young generation is full, the old one is discarded.
#[derive(Debug, Default)]
struct Entries {
    young: HashMap<Vec<u8>, Entry>,
    old: HashMap<Vec<u8>, Entry>,
    young_bytes: usize,
    half_bytes: usize,
    reads: u64,
    /// Whether the watch on the space's changes has failed. While it is down, nothing is cached, because changes would
    /// be missed.
    is_watch_down: bool,
}

#[derive(Debug)]
pub(super) struct NearCache {
    entries: Mutex<Entries>,
    age_max: Duration,
}

/// A guard that invalidates keys when it is dropped.
pub(super) struct InvalidationGuard<'c>(&'c NearCache, Vec<&'c [u8]>);

impl Entries {
    fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let old = self.old.remove(key);
        self.young.remove(key).or(old)
    }

    fn put(&mut self, key: &[u8], entry: Entry) {
        let len = if let Entry::Cached(Some(value), _) = &entry { value.len() } else { 0 };
        let bytes = ENTRY_BYTES + key.len() + len;
        if self.is_watch_down || bytes > self.half_bytes {
            return;
        }
        if self.young_bytes + bytes > self.half_bytes {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += bytes;
        self.young.insert(key.to_vec(), entry);
    }

    /// Returns the cached value if it is valid at `now`. Otherwise inserts a placeholder and returns `Err` with a read
    /// id. The caller needs that id to [fill](Self::fill) the placeholder.
    fn look_up(&mut self, key: &[u8], now: Duration) -> Result<Option<Vec<u8>>, u64> {
        if let Some(entry) = self.old.remove(key) {
            self.put(key, entry);
        }
        if let Some(Entry::Cached(value, until)) = self.young.get(key)
            && now < *until
        {
            return Ok(value.clone());
        }
        self.reads += 1;
        self.take(key);
        self.put(key, Entry::Pending(self.reads));
        Err(self.reads)
    }

    fn fill(&mut self, key: &[u8], read: u64, entry: Entry) {
        let place = self.young.get(key).or_else(|| self.old.get(key));
        if matches!(place, Some(Entry::Pending(asked)) if *asked == read) {
            self.take(key);
            self.put(key, entry);
        }
    }

    fn clear(&mut self, is_watch_down: bool) {
        *self = Self {
            half_bytes: self.half_bytes,
            reads: self.reads,
            is_watch_down,
            ..Self::default()
        };
    }
}

impl NearCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn get(
        &self,
        space: &Space,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, ClientError> {
        let now = space.client.host().now();
        let read = match self.entries().look_up(key, now) {
            Ok(value) => return Ok(value),
            Err(read) => read,
        };
        let replies = space
            .execute_all(&[[&b"get"[..], key], [b"pttl", key]], RetrySafety::Idempotent)
            .await?;
        let [found, left] = replies.try_into().or(Err(UNEXPECTED_REPLY))?;
        let left = u64::try_from(number(left)?).map_or(Duration::MAX, Duration::from_millis);
        let (found, until) = (value(found)?, now.saturating_add(left.min(self.age_max)));
        self.entries().fill(key, read, Entry::Cached(found.clone(), until));
        Ok(found)
    }

    /// Returns a guard that invalidates `keys` when it is dropped. Hold it while writing these keys, so that the
    /// program reads its own writes.
    pub(super) fn invalidate_on_drop<'c>(&'c self, keys: Vec<&'c [u8]>) -> InvalidationGuard<'c> {
        InvalidationGuard(self, keys)
    }
}

impl Drop for InvalidationGuard<'_> {
    fn drop(&mut self) {
        let mut entries = self.0.entries();
        for key in &self.1 {
            entries.take(key);
        }
    }
}

impl Space {
    /// Returns a handle to the same space with a client-side cache of up to `bytes` bytes. [`Space::get`] serves values
    /// from this cache when possible.
    ///
    /// The handle reads its own writes. It sees a change by another client as soon as the change arrives through the
    /// space's log. While the server is unreachable, a cached value is used for at most `age_max`.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn with_near_cache(
        &self,
        bytes: usize,
        age_max: Duration,
    ) -> Result<Self, ClientError> {
        let plain = Self { near: None, ..self.clone() };
        let watcher = plain.watch().await?;
        let entries = Mutex::new(Entries { half_bytes: bytes / 2, ..Entries::default() });
        let near = Arc::new(NearCache { entries, age_max });
        self.client.host().spawn(Box::pin(follow(plain, watcher, Arc::downgrade(&near))));
        Ok(Self { near: Some(near), ..self.clone() })
    }
}

/// Invalidates cached keys as they change, until the cache is dropped.
async fn follow(space: Space, first: KeyWatcher, near: Weak<NearCache>) {
    let (host, mut watcher) = (space.client.host(), Some(first));
    while let Some(near) = near.upgrade() {
        let Some(watching) = &mut watcher else {
            host.sleep(POLL_INTERVAL).await;
            watcher = space.watch().await.ok(); // An error can be ignored here, because reads fail with the same error and report it.
            near.entries().clear(watcher.is_none());
            continue;
        };
        let Ok(changes) = host.within(POLL_INTERVAL, watching.changes()).await.transpose() else {
            near.entries().clear(true);
            watcher = None;
            continue;
        };
        let mut entries = near.entries();
        for change in changes.into_iter().flatten() {
            match change {
                KeyChange::Set(key) | KeyChange::Removed(key) => drop(entries.take(&key)),
                KeyChange::Flushed => entries.clear(false),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn known(value: &[u8]) -> Entry {
        Entry::Cached(Some(value.to_vec()), POLL_INTERVAL)
    }

    #[test]
    fn an_answer_that_a_change_has_overtaken_is_not_kept() {
        let mut entries = Entries { half_bytes: 4096, ..Entries::default() };
        let overtaken = entries.look_up(b"k", NOW).unwrap_err();
        entries.take(b"k");
        let later = entries.look_up(b"k", NOW).unwrap_err();
        entries.fill(b"k", later, known(b"new"));
        entries.fill(b"k", overtaken, known(b"old"));
        assert_eq!(entries.look_up(b"k", NOW), Ok(Some(b"new".to_vec())));
        assert!(entries.look_up(b"k", POLL_INTERVAL).is_err(), "its time is up");
    }

    #[test]
    fn a_key_that_is_read_stays_while_others_pass_through() {
        let mut entries = Entries { half_bytes: 4096, ..Entries::default() };
        entries.put(b"often", known(b"v"));
        for other in 0..1000_u32 {
            entries.put(&other.to_le_bytes(), known(&[0; 100]));
            assert!(entries.look_up(b"often", NOW).is_ok());
            assert!((entries.young.len() + entries.old.len()) * ENTRY_BYTES <= 8192);
        }
    }
}
