//! An open database: follows its log, provides snapshots, and passes commits to the committer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use pyralog_client::{Client, ErrorCode, Offset, StateLog};
use pyralog_engine::bridge::{SharedCell, run_blocking};
use pyralog_state::replay;
use pyralog_wire::message::{FetchFrom, ReadLevel};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use super::commit::{CommitRequest, Committer, Exclusive};
use super::folder::{StoreFolder, StoreOptions};
use super::store::{COMMIT_KEY, Continuity, Snapshot, Store};
use super::transaction::{Isolation, Transaction};
use super::tree::Cipher;
use crate::cell::{self, Bytes, StorageId};
use crate::error::{Result, conflict, fail, is_conflict, not_committed, storage};
use crate::limits::{APPEND_BYTES_MAX, SEQUENCE_BLOCK_MAX, WAITING_COMMITS_MAX};
use crate::shared_read::{Arrival, SharedRead};

/// A database that this process has open.
pub(crate) struct Database {
    pub(crate) follower: Arc<Follower>,
    commits: mpsc::Sender<CommitRequest>,
    /// The reserved values of each sequence, and the size of the last reservation.
    sequences: Mutex<BTreeMap<StorageId, (Range<i64>, i64)>>,
}

/// The reader of a database's log.
pub(crate) struct Follower {
    pub(crate) client: Client,
    pub(crate) log: String,
    pub(crate) folder: Arc<StoreFolder>,
    pub(super) transport: StateLog,
    pub(super) store: Mutex<Store>,
    /// The runtime of commits, whose threads have normal priority.
    runtime: Handle,
    reads: SharedRead,
    latest: SharedCell<Option<Arc<Snapshot>>>,
    /// The transactions of this process that are being committed, by number.
    pub(super) committing: watch::Sender<BTreeMap<u64, Arc<Transaction>>>,
}

impl Follower {
    /// Returns a snapshot that includes every commit that was acknowledged before the call. Concurrent calls share a read of
    /// the log.
    pub(crate) async fn snapshot(self: &Arc<Self>) -> Result<Arc<Snapshot>> {
        self.snapshot_after(Arrival::now()).await
    }

    /// Returns a snapshot that includes every commit that was acknowledged before `arrival`.
    async fn snapshot_after(self: &Arc<Self>, arrival: Arrival) -> Result<Arc<Snapshot>> {
        self.at_normal_priority(|this| async move { this.read_after(arrival).await }).await
    }

    /// Runs work that locks the store. On a thread of low priority, it would delay every commit while the CPUs are busy.
    async fn at_normal_priority<
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    >(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F,
    ) -> Result<T> {
        let work = work(Arc::clone(self));
        if Handle::current().id() == self.runtime.id() {
            return work.await;
        }
        self.runtime.spawn(work).await.map_err(storage)?
    }

    async fn read_after(&self, arrival: Arrival) -> Result<Arc<Snapshot>> {
        let read = || async {
            let store = &mut *self.store.lock().await;
            loop {
                if self.folder.is_discarded() {
                    return Err(conflict());
                }
                match self.catch_up(store).await? {
                    Some(end) => return self.publish(store, end),
                    None => store.reset()?,
                }
            }
        };
        self.reads.update(arrival, read).await.map(|()| self.latest())
    }

    /// Applies the records that this process has appended at `first`, which saves reading them back.
    pub(super) async fn apply_own(&self, first: u64, records: &[(Bytes, Bytes)]) -> Result<()> {
        let store = &mut *self.store.lock().await;
        let end = first + records.len() as u64;
        if store.progress.next != first {
            return Ok(()); // A read of the log has returned them already.
        }
        for (offset, (key, value)) in (first..).zip(records) {
            let value = Some(&value[..]).filter(|value| !value.is_empty());
            if store.apply(offset, key, value)? == Continuity::Broken {
                return store.reset();
            }
        }
        self.publish(store, end)
    }

    /// Makes the state of the store, which has reached `end`, the latest snapshot.
    fn publish(&self, store: &mut Store, end: u64) -> Result<()> {
        let is_same = |it: &Arc<Snapshot>| it.offset == end && it.commit == store.progress.commit;
        if !self.latest.read(|latest| latest.as_ref().is_some_and(is_same)) {
            let snapshot = Arc::new(store.snapshot(end)?);
            self.latest.change(|latest| *latest = Some(snapshot));
        }
        Ok(())
    }

    pub(crate) fn log_id(&self) -> pyralog_client::LogId {
        pyralog_state::Transport::log(&self.transport)
    }

    /// Returns the newest snapshot that this process has, which may lack recent commits.
    pub(crate) fn latest(&self) -> Arc<Snapshot> {
        self.latest.read(Clone::clone).expect("`Database::open` takes a snapshot")
    }

    /// Applies the new records and returns the end of the log, or `None` if the store must be rebuilt.
    async fn catch_up(&self, store: &mut Store) -> Result<Option<u64>> {
        let (next, mut applied) = (store.progress.next, Ok(Continuity::Intact));
        let from = (FetchFrom::Offset(Offset::new(next)), None);
        let end = replay(&self.transport, from, ReadLevel::Linearizable, |_, record| {
            if let (Ok(Continuity::Intact), Some(key)) = (&applied, record.key) {
                applied = store.apply(record.offset.get(), key, record.value);
            }
        });
        match (end.await, applied?) {
            (_, Continuity::Broken) => Ok(None),
            // The log was restored from an older backup.
            (Err(error), _) if next > 0 && error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                Ok(None)
            }
            (end, _) => Ok(Some(end?.get())),
        }
    }

    /// Returns whether the log still has the last commit that the store has applied.
    async fn has_last_commit(&self, store: &Store) -> Result<bool> {
        let (end, commit) = (store.progress.commit_end, store.progress.commit.encode());
        let Some(offset) = end.checked_sub(1).map(Offset::new) else { return Ok(true) };
        let (range, mut is_found) = ((FetchFrom::Offset(offset), Some(offset)), false);
        let read = replay(&self.transport, range, ReadLevel::Linearizable, |_, record| {
            is_found |= (record.offset, record.key, record.value)
                == (offset, Some(COMMIT_KEY), Some(&commit));
        });
        match read.await {
            Err(error) if error.code() != Some(ErrorCode::OffsetOutOfRange) => Err(error.into()),
            _ => Ok(is_found),
        }
    }

    /// Writes the store's buffers to its files, so that the next process need not read those records again.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<()> {
        self.at_normal_priority(|this| async move { this.store.lock().await.persist() }).await
    }

    /// Prepares the store for the end of the process.
    pub(crate) async fn close(&self) {
        self.store.lock().await.close().ok(); // The next process reads the log instead.
    }

    /// Removes the history before `horizon`.
    pub(crate) async fn forget(self: &Arc<Self>, horizon: u64) -> Result<()> {
        let step = |this: Arc<Self>| async move {
            let store = &mut *this.store.lock().await;
            run_blocking(|| store.forget(horizon))
        };
        while self.at_normal_priority(step).await? {}
        Ok(())
    }
}

impl Database {
    /// Opens the database in `log`, and catches up. Its commits run on `runtime`.
    pub(crate) async fn open(
        client: Client,
        log: String,
        options: &StoreOptions,
        runtime: &Handle,
    ) -> Result<Self> {
        let transport = StateLog::open(&client, &log).await?;
        let id = pyralog_state::Transport::log(&transport);
        let cipher = client.wrapped_key(&log, id).await?.map(|_| Cipher::random()).transpose()?;
        let folder = options.folder.join(format!("{:x}-{id}", client.server().cluster));
        let store = run_blocking(|| Store::open(&folder, options.cache_bytes, cipher))?;
        let follower = Arc::new(Follower {
            client,
            log,
            folder: Arc::clone(&store.folder),
            transport,
            store: Mutex::new(store),
            runtime: runtime.clone(),
            reads: SharedRead::default(),
            latest: SharedCell::default(),
            committing: watch::Sender::default(),
        });
        {
            let store = &mut *follower.store.lock().await;
            if !follower.has_last_commit(store).await? {
                store.reset()?;
            }
        }
        follower.snapshot().await?;
        let (commits, requests) = mpsc::channel(WAITING_COMMITS_MAX);
        // The task ends when the database is dropped.
        runtime.spawn(Committer::new(Arc::clone(&follower)).await?.run(requests));
        Ok(Self { follower, commits, sequences: Mutex::default() })
    }

    /// Begins a transaction that sees every acknowledged commit.
    pub(crate) async fn begin(&self, isolation: Isolation) -> Result<Transaction> {
        self.begin_after(Arrival::now(), isolation).await
    }

    /// Begins a transaction that sees every commit that was acknowledged before `arrival`.
    pub(crate) async fn begin_after(
        &self,
        arrival: Arrival,
        isolation: Isolation,
    ) -> Result<Transaction> {
        let snapshot = self.follower.snapshot_after(arrival).await?;
        Ok(Transaction::new(snapshot, isolation, self.follower.client.now().get()))
    }

    /// Commits a transaction. When the call returns, its changes are synced on a quorum. If the future is dropped, the
    /// transaction may still be committed.
    ///
    /// # Errors
    /// Fails with SQLSTATE 08007 if the outcome is unknown. After any other failure, nothing is committed.
    pub(crate) async fn commit(&self, mut transaction: Transaction) -> Result<()> {
        assert!(transaction.triggered.is_empty(), "a change commits only with its triggers");
        if !transaction.has_changes() {
            return Ok(());
        }
        transaction.write_locks()?;
        self.submit(transaction, None).await
    }

    /// Blocks the writers of all processes, and commits the transaction that `build` returns for the latest snapshot.
    ///
    /// # Errors
    /// Fails like [`Self::commit`], or if `build` does.
    pub(crate) async fn commit_exclusively(&self, build: Exclusive) -> Result<()> {
        self.submit(self.begin(Isolation::Snapshot).await?, Some(build)).await
    }

    async fn submit(&self, transaction: Transaction, exclusive: Option<Exclusive>) -> Result<()> {
        let stopped = || fail("08007", "the commit was interrupted, and may have succeeded");
        let (permit, (reply, outcome)) =
            (self.commits.reserve().await.map_err(|_| stopped())?, oneshot::channel());
        permit.send(CommitRequest::new(&self.follower, transaction, exclusive, reply));
        outcome.await.map_err(|_| stopped())?
    }

    /// Prepares a transaction for changing a key. If another transaction has changed the key, or is about to, this one
    /// could not commit. It then continues on a newer snapshot if that is possible.
    ///
    /// # Errors
    /// Fails with a serialization failure if the transaction cannot continue.
    pub(crate) async fn refresh(&self, transaction: &mut Transaction, key: &[u8]) -> Result<()> {
        let is_contended = |all: &BTreeMap<u64, Arc<Transaction>>| {
            let mut small = all.values().filter(|other| other.writes.bytes() <= APPEND_BYTES_MAX);
            small.any(|other| other.writes.get(key).is_ok_and(|value| value.is_some()))
        };
        let committing = &self.follower.committing;
        if is_contended(&committing.borrow()) {
            drop(
                committing
                    .subscribe()
                    .wait_for(|all| !is_contended(all))
                    .await
                    .map_err(|_| conflict())?,
            );
        }
        let latest = self.follower.latest();
        if latest.commit == transaction.snapshot.commit
            || latest.get(key)? == transaction.snapshot.get(key)?
        {
            return Ok(());
        }
        transaction.advance(latest)
    }

    /// Returns `count` consecutive values of a sequence that starts at 1. They are never returned again, even if the
    /// caller's transaction is rolled back.
    pub(crate) async fn next_values(&self, sequence: StorageId, count: i64) -> Result<Range<i64>> {
        let mut sequences = self.sequences.lock().await;
        let (reserved, block) = sequences.entry(sequence).or_default();
        if reserved.end - reserved.start < count {
            let (size, mut key) = (count.max(*block), StorageId::SEQUENCES.key());
            sequence.push(&mut key);
            let last = loop {
                match self.reserve(&key, size).await {
                    Err(failure) if is_conflict(&failure) => {}
                    last => break last?,
                }
            };
            let start = if reserved.end == last + 1 { reserved.start } else { last + 1 };
            // The block grows with use, so that a process that inserts a few rows leaves no gap.
            (*reserved, *block) =
                (start..last + 1 + size, (*block + 1 + *block / 4).min(SEQUENCE_BLOCK_MAX));
        }
        reserved.start += count;
        Ok(reserved.start - count..reserved.start)
    }

    /// Adds `size` to a sequence, and returns its previous value.
    async fn reserve(&self, key: &[u8], size: i64) -> Result<i64> {
        let mut transaction = self.begin(Isolation::Snapshot).await?;
        let last = transaction.peek(key)?.and_then(|value| cell::integer(&value)).unwrap_or(0);
        let mut value = Vec::new();
        cell::push_integer(&mut value, last + i128::from(size));
        transaction.put(key, Bytes::from(value))?;
        self.commit(transaction).await.map_err(not_committed)?;
        i64::try_from(last).map_err(storage)
    }
}
