//! Tiered storage for one core: the object store, a cache of its blocks, and transfer counters.
//!
//! A closed segment is uploaded as two objects: an exact copy of the segment file up to its end, and its index. The
//! partition's manifest lists the objects. An object is never trusted just because it exists in the store. The same
//! offsets may be written again, by a later incarnation or by another node that believes it owns them. Object names
//! include the segment's generation, so such writes go to different objects.

mod agreed;
pub(crate) mod cache;
mod name;
mod object;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::channel::Event;
use pyralog_runtime::time::{self, Monotonic};

use crate::backoff::Backoff;
use crate::ids::{LogId, PartitionId};
use crate::limits::{
    REMOTE_READ_WAIT, REMOTE_UPLOAD_WAIT, REMOTE_WAIT, TIER_PAUSE_MAX, TIER_PAUSE_MIN,
};
use crate::remote::{Operation, RemoteError, RemoteErrorKind, RemoteObject, RemoteStore};
pub use agreed::AgreedObjects;
use cache::{Block, BlockKey, Cache};
pub(crate) use name::ObjectName;
pub use name::object_keys;
pub(crate) use object::RemoteFile;

/// Tiering statistics of one core: counters since the tier was created, and the current cache size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierStats {
    /// The number of segments uploaded.
    pub uploads: u64,
    /// The bytes uploaded, for both segments and indexes.
    pub uploaded_bytes: u64,
    /// The number of reads from objects.
    pub downloads: u64,
    /// The bytes downloaded.
    pub downloaded_bytes: u64,
    /// The number of deleted objects.
    pub deleted: u64,
    /// The number of deleted objects that no manifest listed.
    pub orphans: u64,
    /// The number of failed requests to the object store.
    pub errors: u64,
    /// The number of times that data read from the object store was corrupt.
    pub corrupt_reads: u64,
    /// The number of block reads served from the cache.
    pub cache_hits: u64,
    /// The number of block reads that missed the cache.
    pub cache_misses: u64,
    /// The current size of the block cache, in bytes.
    pub cached_bytes: u64,
}

/// A handle to the tiered storage of one core. Clones share the same state.
#[derive(Clone)]
pub struct Tier {
    shared: Rc<Shared>,
}

struct Shared {
    store: Rc<dyn RemoteStore>,
    cluster: u64,
    cache: RefCell<Cache>,
    /// The blocks being downloaded, each with the event that its readers wait on.
    downloading: RefCell<BTreeMap<BlockKey, Rc<Event>>>,
    stats: Cell<TierStats>,
    /// The time at which background work may use the object store again, and the number of consecutive failures.
    retry: Cell<(Monotonic, u32)>,
    /// True if the last read from the object store failed.
    reads_fail: Cell<bool>,
}

/// A guard for a block's entry in `coming`, the map of downloads in flight. When dropped, it removes the entry and
/// wakes the waiters, even if the download was cancelled.
struct BlockFetchGuard<'a> {
    tier: &'a Tier,
    key: BlockKey,
}

impl Drop for BlockFetchGuard<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.tier.shared.downloading.borrow_mut().remove(&self.key) {
            event.notify_all();
        }
    }
}

impl fmt::Debug for Tier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Tier({})", self.shared.store.name())
    }
}

impl Tier {
    /// Creates a tier that keeps its objects in `store` under the prefix of `cluster`, with a block cache of
    /// `cache_bytes`.
    #[must_use]
    pub fn new(store: Rc<dyn RemoteStore>, cluster: u64, cache_bytes: u64) -> Self {
        let shared = Shared {
            store,
            cluster,
            cache: RefCell::new(Cache::new(cache_bytes)),
            downloading: RefCell::default(),
            stats: Cell::default(),
            retry: Cell::default(),
            reads_fail: Cell::default(),
        };
        Self { shared: Rc::new(shared) }
    }

    /// Returns the current statistics.
    #[must_use]
    pub fn stats(&self) -> TierStats {
        let cached_bytes = self.shared.cache.borrow().held();
        TierStats { cached_bytes, ..self.shared.stats.get() }
    }

    /// Returns the name of the object store.
    #[must_use]
    pub fn name(&self) -> &str {
        self.shared.store.name()
    }

    /// Returns whether background work may use the object store now, because no backoff is in effect.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        time::now() >= self.shared.retry.get().0
    }

    /// Records the outcome of background work. A failure starts an exponential backoff, and a success resets it.
    pub(crate) fn note_work(&self, failed: bool) {
        const BACKOFF: Backoff = Backoff { min: TIER_PAUSE_MIN, max: TIER_PAUSE_MAX };
        let (_, failures) = self.shared.retry.take();
        if failed {
            let failures = failures.saturating_add(1);
            self.shared.retry.set((time::now() + BACKOFF.delay_without_jitter(failures), failures));
        }
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut TierStats)) {
        let mut stats = self.shared.stats.get();
        change(&mut stats);
        self.shared.stats.set(stats);
    }

    /// Returns the key prefix of a partition's objects.
    pub(crate) fn prefix(&self, log: LogId, partition: PartitionId) -> String {
        format!("{}{partition}/", self.log_prefix(log))
    }

    fn log_prefix(&self, log: LogId) -> String {
        name::log_prefix(self.shared.cluster, log)
    }

    /// Awaits an object store request with the timeout for its operation, and counts failures.
    pub(crate) async fn timed_request<T>(
        &self,
        operation: Operation,
        key: &str,
        asked: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        let wait = match operation {
            Operation::Write | Operation::Finish => REMOTE_UPLOAD_WAIT,
            _ => REMOTE_WAIT,
        };
        self.request_with_timeout(wait, operation, key, asked).await
    }

    async fn request_with_timeout<T>(
        &self,
        wait: Duration,
        operation: Operation,
        key: &str,
        asked: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        let answer = time::timeout(wait, asked).await.unwrap_or_else(|_| {
            let problem = format!("no response within {} s", wait.as_secs());
            Err(RemoteError::new(operation, key, RemoteErrorKind::Unavailable, problem))
        });
        if answer.is_err() {
            self.count(|stats| stats.errors += 1);
        }
        answer
    }

    pub(crate) fn store(&self) -> &dyn RemoteStore {
        &*self.shared.store
    }

    /// Records whether a read from the object store succeeded, and logs when reads start to fail or recover.
    fn note_read(&self, failure: Option<&RemoteError>) {
        let failed_before = self.shared.reads_fail.replace(failure.is_some());
        match failure {
            Some(error) if !failed_before => {
                tracing::warn!(%error, "object store reads are failing: records that are stored only there cannot be \
                     read");
            }
            None if failed_before => {
                tracing::info!("object store reads have recovered");
            }
            _ => {}
        }
    }

    /// Downloads a byte range of an object for a waiting reader. The store reuses `memory` as the buffer if it can.
    pub(crate) async fn get(
        &self,
        key: &str,
        range: std::ops::Range<u64>,
        memory: Vec<u8>,
    ) -> Result<Vec<u8>, RemoteError> {
        let wanted = range.end - range.start;
        let asked = self.store().get_into(key, range, memory);
        let answer = self.request_with_timeout(REMOTE_READ_WAIT, Operation::Get, key, asked).await;
        self.note_read(answer.as_ref().err());
        let bytes = answer?;
        if bytes.len() as u64 != wanted {
            let problem = format!("received {} bytes instead of {wanted}", bytes.len());
            return Err(RemoteError::new(Operation::Get, key, RemoteErrorKind::ShortRead, problem));
        }
        self.count(|stats| {
            stats.downloads += 1;
            stats.downloaded_bytes += wanted;
        });
        Ok(bytes)
    }

    /// Returns a block of an object from the cache or the object store. Concurrent reads of a block share one download.
    async fn block(&self, key: BlockKey, name: &str) -> Result<Block, RemoteError> {
        let shared = &*self.shared;
        loop {
            let found = shared.cache.borrow_mut().find(key);
            if let Some(block) = found {
                self.count(|stats| stats.cache_hits += 1);
                return Ok(block);
            }
            let coming = shared.downloading.borrow().get(&key).cloned();
            let Some(coming) = coming else { break };
            coming.listen().await;
        }
        shared.downloading.borrow_mut().insert(key, Rc::default());
        let fetching = BlockFetchGuard { tier: self, key };
        self.count(|stats| stats.cache_misses += 1);
        // While reads are failing, do not evict cached blocks for a block that may never arrive.
        let memory = if shared.reads_fail.get() {
            Vec::new()
        } else {
            shared.cache.borrow_mut().make_room(key.end - key.start)
        };
        let block = Block::new(self.get(name, key.start..key.end, memory).await?);
        shared.cache.borrow_mut().keep(key, Block::clone(&block));
        drop(fetching);
        Ok(block)
    }

    /// Lists the objects under `prefix` page by page, and calls `each` for every object.
    pub(crate) async fn list(
        &self,
        prefix: &str,
        mut each: impl FnMut(RemoteObject),
    ) -> Result<(), RemoteError> {
        let mut listing =
            self.timed_request(Operation::List, prefix, self.store().list(prefix)).await?;
        loop {
            let page = self.timed_request(Operation::List, prefix, listing.next()).await?;
            if page.is_empty() {
                return Ok(());
            }
            page.into_iter().for_each(&mut each);
        }
    }

    /// Evicts all blocks from the cache.
    pub(crate) fn clear_cache(&self) {
        self.shared.cache.borrow_mut().clear();
    }

    /// Deletes an object.
    pub(crate) async fn delete(&self, key: &str) -> Result<(), RemoteError> {
        self.timed_request(Operation::Delete, key, self.store().delete(key)).await?;
        self.count(|stats| stats.deleted += 1);
        Ok(())
    }

    /// Deletes every object of a deleted log. It is safe to cancel this call and run it again.
    ///
    /// # Errors
    /// Returns the object store's error. Some objects may already have been deleted.
    pub async fn delete_log(&self, log: LogId) -> Result<u64, RemoteError> {
        let (prefix, mut keys) = (self.log_prefix(log), Vec::new());
        self.list(&prefix, |object| keys.push(object.key)).await?;
        for key in &keys {
            self.delete(key).await?;
        }
        Ok(keys.len() as u64)
    }
}
