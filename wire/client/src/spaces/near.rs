//! Values that the program keeps itself, until the log of their space says that they have changed.
//!
//! A read takes a place before it asks the server, and fills it only if it is still there. So a change that overtakes the answer wins.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hashbrown::HashMap;

use super::{KeyChange, KeyWatcher, ODD_REPLY, Space, number, value};
use crate::ask::Repeat;
use crate::error::ClientError;

/// What an entry costs beside its key and value.
const ENTRY_BYTES: usize = 160;
/// After so long the task looks whether its cache is still there, or tries again to watch.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Entry {
    /// The read with this number is under way.
    Asked(u64),
    /// The value, and until when by the host's clock.
    Known(Option<Vec<u8>>, Duration),
}

/// Two generations of half the bytes each. What is read moves to the young one; when that is full, the old one goes.
#[derive(Debug, Default)]
struct Entries {
    young: HashMap<Vec<u8>, Entry>,
    old: HashMap<Vec<u8>, Entry>,
    young_bytes: usize,
    half_bytes: usize,
    reads: u64,
    /// Changes are not heard of, so nothing is kept.
    is_deaf: bool,
}

#[derive(Debug)]
pub(super) struct Near {
    entries: Mutex<Entries>,
    age_max: Duration,
}

/// Forgets keys when it is dropped.
pub(super) struct Changing<'c>(&'c Near, Vec<&'c [u8]>);

impl Entries {
    fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let old = self.old.remove(key);
        self.young.remove(key).or(old)
    }

    fn put(&mut self, key: &[u8], entry: Entry) {
        let len = if let Entry::Known(Some(value), _) = &entry { value.len() } else { 0 };
        let bytes = ENTRY_BYTES + key.len() + len;
        if self.is_deaf || bytes > self.half_bytes {
            return;
        }
        if self.young_bytes + bytes > self.half_bytes {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += bytes;
        self.young.insert(key.to_vec(), entry);
    }

    /// The value that is known at this time, or the number of a read that is to [fill](Self::fill) its place.
    fn look_up(&mut self, key: &[u8], now: Duration) -> Result<Option<Vec<u8>>, u64> {
        if let Some(entry) = self.old.remove(key) {
            self.put(key, entry);
        }
        if let Some(Entry::Known(value, until)) = self.young.get(key)
            && now < *until
        {
            return Ok(value.clone());
        }
        self.reads += 1;
        self.take(key);
        self.put(key, Entry::Asked(self.reads));
        Err(self.reads)
    }

    fn fill(&mut self, key: &[u8], read: u64, entry: Entry) {
        let place = self.young.get(key).or_else(|| self.old.get(key));
        if matches!(place, Some(Entry::Asked(asked)) if *asked == read) {
            self.take(key);
            self.put(key, entry);
        }
    }

    fn clear(&mut self, is_deaf: bool) {
        *self = Self { half_bytes: self.half_bytes, reads: self.reads, is_deaf, ..Self::default() };
    }
}

impl Near {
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
        let replies = space.all(&[[&b"get"[..], key], [b"pttl", key]], Repeat::Harmless).await?;
        let [found, left] = replies.try_into().or(Err(ODD_REPLY))?;
        let left = u64::try_from(number(left)?).map_or(Duration::MAX, Duration::from_millis);
        let (found, until) = (value(found)?, now.saturating_add(left.min(self.age_max)));
        self.entries().fill(key, read, Entry::Known(found.clone(), until));
        Ok(found)
    }

    /// This program changes these keys, and reads what it has written.
    pub(super) fn changing<'c>(&'c self, keys: Vec<&'c [u8]>) -> Changing<'c> {
        Changing(self, keys)
    }
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        let mut entries = self.0.entries();
        for key in &self.1 {
            entries.take(key);
        }
    }
}

impl Space {
    /// The same space, whose [`Space::get`] answers from up to so many bytes in this program where it can.
    ///
    /// It reads its own writes, and a change by another client as soon as the log has brought that. While the server cannot be reached,
    /// a value is used for `age_max` at most.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn with_near_cache(
        &self,
        bytes: usize,
        age_max: Duration,
    ) -> Result<Self, ClientError> {
        let plain = Self { near: None, ..self.clone() };
        let watcher = plain.watch().await?;
        let entries = Mutex::new(Entries { half_bytes: bytes / 2, ..Entries::default() });
        let near = Arc::new(Near { entries, age_max });
        self.client.host().spawn(Box::pin(follow(plain, watcher, Arc::downgrade(&near))));
        Ok(Self { near: Some(near), ..self.clone() })
    }
}

/// Forgets what changes, until the cache is dropped.
async fn follow(space: Space, first: KeyWatcher, near: Weak<Near>) {
    let (host, mut watcher) = (space.client.host(), Some(first));
    while let Some(near) = near.upgrade() {
        let Some(watching) = &mut watcher else {
            host.sleep(PAUSE).await;
            watcher = space.watch().await.ok(); // reads meet the same error, and tell of it
            near.entries().clear(watcher.is_none());
            continue;
        };
        let Ok(changes) = host.within(PAUSE, watching.changes()).await.transpose() else {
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
        Entry::Known(Some(value.to_vec()), PAUSE)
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
        assert!(entries.look_up(b"k", PAUSE).is_err(), "its time is up");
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
