//! The local copy of a database: applies the records of its log to an LSM tree, and provides snapshots.
//!
//! Each record sets or deletes one key. A *commit record* ends the records of one append or one large transaction. It names
//! the previous commit and the number of its records, so a reader notices if compaction has removed something that it has
//! not seen, such as a tombstone. The store is then rebuilt from the start of the log.
//!
//! The store also keeps *undo entries*, which list the changes after a snapshot. They serve validation, `AS OF`, and the mask
//! over columnar files. An undo entry is a block of keys of one commit, with their previous values. An empty key stands for all
//! keys from its value on, none of which existed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pyralog_engine::bridge::run_blocking;

use super::folder::StoreFolder;
use super::ingest::{StagedChanges, ingest};
use super::run::{self, RunWriter, SpillFile};
use super::transaction::Entries;
use super::tree::{Cipher, Tree, TreeBatch, TreeVersion};
use crate::catalog::Catalog;
use crate::cell::{self, Bytes, KeyRange, StorageId};
use crate::error::{Result, fail, storage};
use crate::limits::{
    BATCH_BYTES, CLOCK_SKEW_MAX, CLONE_ATTEMPTS, CLONE_LAG_RECORDS, INGEST_BYTES_MIN,
    KEY_BYTES_MAX, SWEEP_KEYS, TREE_THREADS,
};

/// The key of commit records. Its first byte is invalid in UTF-8, like that of all other keys.
pub(super) const COMMIT_KEY: &[u8] = b"\xF7commit";

/// The key of the record with which a process claims the next append.
pub(super) const CLAIM_KEY: &[u8] = b"\xF7claim";

const FORMAT: u64 = 1;
const TREE_PREFIX: &str = "keys";

/// The value of a commit record: [`FORMAT`] and these fields, as little-endian 64-bit integers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommitRecord {
    /// A random id.
    pub(super) id: u64,
    /// The id of the previous commit, or 0.
    pub(super) previous: u64,
    pub(super) records: u64,
    /// Microseconds since the Unix epoch. They decrease only if the commits before had the time of a wrong clock.
    pub(super) time_us: u64,
}

/// The part of the log that the store has applied.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// The offset of the next record.
    pub(super) next: u64,
    /// The last commit, and the offset after its record.
    pub(super) commit: CommitRecord,
    pub(super) commit_end: u64,
    /// The number of records after the last commit.
    records: u64,
    /// The offset from which the undo entries are complete.
    horizon: u64,
    /// Whether the store has ever reached the end of the log. Until then, compacted records are expected.
    has_caught_up: bool,
}

/// The state of a database at one offset. It is immutable.
pub(crate) struct Snapshot {
    pub(super) version: TreeVersion,
    /// The end of the log.
    pub(crate) offset: u64,
    /// The oldest offset after which [`Self::changes`] is complete.
    pub(crate) horizon: u64,
    pub(super) commit: CommitRecord,
    /// Whether the log ends with a claim.
    pub(super) is_claimed: bool,
    pub(crate) catalog: Arc<Catalog>,
}

/// The writer of the local copy. One process has it open.
pub(super) struct Store {
    tree: Tree,
    pub(super) progress: Progress,
    /// The changes that are not in the tree yet.
    pending: Option<Pending>,
    /// The last key of the current commit, and the size of the ascending changes that end with it.
    ascending: (Vec<u8>, usize),
    /// The catalog, unless it has changed since it was loaded.
    catalog: Option<Arc<Catalog>>,
    pub(super) folder: Arc<StoreFolder>,
    /// The offset that other processes know this store to have reached.
    advertised: u64,
    /// The offset after the last claim.
    claim_end: Option<u64>,
}

enum Pending {
    Batch(PendingBatch),
    /// Many ascending changes, and the offset of the first.
    Sorted(RunWriter, u64),
}

struct PendingBatch {
    changes: TreeBatch,
    /// The undo entry of each table and index, with its offset.
    undo: BTreeMap<StorageId, (u64, Vec<u8>)>,
    bytes: usize,
    /// The version that the changes apply to.
    version: TreeVersion,
}

/// A step that returns a table or index to an earlier state.
pub(crate) enum Undo {
    /// Sets a key to its previous value, which is empty if the key did not exist.
    Restore(Bytes, Bytes),
    /// Deletes all keys within a range.
    Clear(KeyRange),
}

/// Whether a record continues what the store has applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuity {
    Intact,
    Broken,
}

fn encode<const LEN: usize>(numbers: [u64; LEN]) -> Vec<u8> {
    numbers.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn decode<const LEN: usize>(bytes: &[u8]) -> Option<[u64; LEN]> {
    let chunks: [[u8; 8]; LEN] = bytes.as_chunks().0.try_into().ok()?;
    Some(chunks.map(u64::from_le_bytes))
}

impl CommitRecord {
    pub(super) fn encode(self) -> Vec<u8> {
        encode([FORMAT, self.id, self.previous, self.records, self.time_us])
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let Some([FORMAT, id, previous, records, time_us]) = decode(bytes) else {
            return Err(fail(
                "XX001",
                "the database was written by a newer release, or is corrupt",
            ));
        };
        Ok(Self { id, previous, records, time_us })
    }
}

impl Progress {
    pub(super) fn encode(self) -> Vec<u8> {
        let own =
            [self.next, self.commit_end, self.records, self.horizon, self.has_caught_up.into()];
        [encode(own), self.commit.encode()].concat()
    }

    fn read(tree: &Tree) -> Result<Self> {
        match tree.version().get(&StorageId::PROGRESS.key())? {
            Some(bytes) => Self::decode(&bytes).ok_or_else(|| storage("unknown format")),
            None => Ok(Self::default()),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (own, commit) = bytes.split_at_checked(40)?;
        let ([next, commit_end, records, horizon, flag], commit) =
            (decode(own)?, CommitRecord::decode(commit).ok()?);
        Some(Self { next, commit, commit_end, records, horizon, has_caught_up: flag == 1 })
    }
}

impl Store {
    /// Opens a store below `parent`. Files that cannot be read are replaced with a clone of another store, or an empty one.
    pub(super) fn open(parent: &Path, cache_bytes: u64, cipher: Option<Cipher>) -> Result<Self> {
        let folder = Arc::new(StoreFolder::lock(parent, cipher.is_some())?);
        for _ in (0..CLONE_ATTEMPTS).filter(|_| cipher.is_none()) {
            let cloned = folder.better_copy().map_or(Ok(()), |other| folder.replace_with(&other));
            match cloned.and_then(|()| Self::open_in(&folder, cache_bytes, None)) {
                Ok(store) => return Ok(store),
                Err(_) => folder.clear(),
            }
        }
        folder.clear();
        Self::open_in(&folder, cache_bytes, cipher.map(Arc::new))
    }

    fn open_in(
        folder: &Arc<StoreFolder>,
        cache_bytes: u64,
        cipher: Option<Arc<Cipher>>,
    ) -> Result<Self> {
        let builder = fjall::Database::builder(folder.tree_path())
            .cache_size(cache_bytes)
            .worker_threads(TREE_THREADS)
            .manual_journal_persist(true)
            .journal_compression(fjall::CompressionType::None)
            .max_journaling_size(64 << 20)
            .temporary(cipher.is_some());
        let files = builder.open().map_err(storage)?;
        let mut names = files.list_keyspace_names();
        let kept =
            names.iter().position(|name| name.starts_with(TREE_PREFIX)).map(|at| names.remove(at));
        for name in names {
            Tree::open(&files, &name, folder, None)?.delete()?;
        }
        let tree = Tree::open(&files, kept.as_deref().unwrap_or(TREE_PREFIX), folder, cipher)?;
        let progress = Progress::read(&tree)?;
        let (pending, ascending, catalog, advertised, claim_end) = Default::default();
        Ok(Self {
            tree,
            progress,
            pending,
            ascending,
            catalog,
            folder: Arc::clone(folder),
            advertised,
            claim_end,
        })
    }

    /// Discards all content. Existing snapshots stay readable, but their transactions cannot commit.
    pub(super) fn reset(&mut self) -> Result<()> {
        self.tree.delete()?;
        self.tree = self.tree.sibling(TREE_PREFIX)?;
        (self.progress, self.pending, self.ascending, self.catalog) = Default::default();
        Ok(())
    }

    /// Applies the record at `offset`. Records of other producers are ignored.
    pub(super) fn apply(
        &mut self,
        offset: u64,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Continuity> {
        if key == COMMIT_KEY {
            return self.apply_commit(offset, CommitRecord::decode(value.unwrap_or_default())?);
        }
        if key == CLAIM_KEY {
            self.claim_end = Some(offset + 1);
        }
        let id = StorageId::of(key).filter(|id| *id < StorageId::UNDO);
        let Some(id) = id.filter(|_| key.len() <= KEY_BYTES_MAX) else {
            return Ok(Continuity::Intact);
        };
        let (stored, is_ascending) = (value.unwrap_or_default(), *key > *self.ascending.0);
        let ascending_bytes =
            if is_ascending { self.ascending.1 + key.len() + stored.len() } else { 0 };
        let is_sorted = ascending_bytes > INGEST_BYTES_MIN && self.tree.is_ordered();
        let continues = match &self.pending {
            None => true,
            Some(Pending::Sorted(..)) => is_sorted,
            // All entries of a batch have one sequence number, so it must not contain a key twice. That can happen only where
            // compaction has removed a commit record.
            Some(Pending::Batch(batch)) => {
                !is_sorted && offset == self.progress.next && batch.bytes < BATCH_BYTES / 4
            }
        };
        if !continues {
            self.flush()?;
        }
        let pending = match &mut self.pending {
            Some(pending) => pending,
            None if is_sorted => {
                let run = RunWriter::new(&SpillFile::create(&self.tree)?);
                self.pending.insert(Pending::Sorted(run, offset))
            }
            None => self.pending.insert(Pending::Batch(PendingBatch::new(&self.tree))),
        };
        match pending {
            Pending::Sorted(run, _) => run.push(key, stored)?,
            Pending::Batch(batch) => batch.put(id, offset, key, value)?,
        }
        key.clone_into(&mut self.ascending.0);
        self.ascending.1 = ascending_bytes;
        (self.progress.next, self.progress.records) = (offset + 1, self.progress.records + 1);
        if id == StorageId::CATALOG {
            self.catalog = None;
        }
        Ok(Continuity::Intact)
    }

    /// Applies the records of a large transaction from their staged copy, unless the store has changed since `base`.
    /// The commit record, which is at `end`, remains to be applied.
    pub(super) async fn adopt(
        &mut self,
        staged: StagedChanges,
        base: &Snapshot,
        records: u64,
        end: u64,
    ) -> Result<()> {
        let applied = (self.progress.commit, self.progress.records);
        if self.tree.is(&base.version.tree) && applied == (base.commit, 0) {
            (self.progress, self.catalog) =
                (Progress { next: end, records, ..self.progress }, None);
            staged.finish(self.progress).await.or_else(|_| self.reset())?;
        }
        Ok(())
    }

    fn apply_commit(&mut self, offset: u64, commit: CommitRecord) -> Result<Continuity> {
        if matches!(self.pending, Some(Pending::Sorted(..))) {
            self.flush()?;
        }
        self.ascending.1 = 0;
        let progress = &mut self.progress;
        let is_correction = commit.time_us < progress.commit.time_us;
        if (commit.previous, commit.records) != (progress.commit.id, progress.records) {
            if progress.has_caught_up {
                return Ok(Continuity::Broken);
            }
            progress.horizon = offset + 1;
        }
        *progress =
            Progress { next: offset + 1, commit, commit_end: offset + 1, records: 0, ..*progress };
        let mut batch = self.take_batch();
        if is_correction {
            self.correct_times(&mut batch, commit.time_us)?;
        }
        batch.put(&cell::at(StorageId::COMMITS.key(), offset), Some(&commit.time_us.to_be_bytes()));
        self.write(batch).map(|()| Continuity::Intact)
    }

    /// Gives the commits that claim to be later than `time_us` the time of the commit before them, so that times ascend.
    fn correct_times(&self, batch: &mut TreeBatch, time_us: u64) -> Result<()> {
        let (mut wrong, mut last_right_us) = (Vec::new(), 0);
        for entry in self.tree.version().scan(StorageId::COMMITS.range()).rev() {
            let (key, time) = entry?;
            if cell::position(&time) <= time_us {
                last_right_us = cell::position(&time);
                break;
            }
            wrong.push(key);
        }
        for key in wrong {
            batch.put(&key, Some(&last_right_us.to_be_bytes()));
        }
        Ok(())
    }

    /// Writes the pending changes together with the progress, so that they match after a crash.
    fn flush(&mut self) -> Result<()> {
        let sorted = self.pending.take_if(|pending| matches!(pending, Pending::Sorted(..)));
        let Some(Pending::Sorted(run, offset)) = sorted else {
            let batch = self.take_batch();
            return self.write(batch);
        };
        let (version, progress) = (self.tree.version(), self.progress);
        let written = run_blocking(|| {
            ingest(&version, offset, Arc::new(run.finish()?).blocks(), || Some(progress))
        });
        self.check_written(written)
    }

    /// Returns the pending batch with its undo entries.
    fn take_batch(&mut self) -> TreeBatch {
        let Some(Pending::Batch(mut batch)) = self.pending.take() else { return self.tree.batch() };
        for (id, (offset, undo)) in batch.undo {
            batch.changes.put(&undo_key(id, offset), Some(&undo));
        }
        batch.changes
    }

    fn write(&mut self, mut batch: TreeBatch) -> Result<()> {
        batch.put(&StorageId::PROGRESS.key(), Some(&self.progress.encode()));
        self.check_written(batch.commit())
    }

    /// Returns to the stored progress if the pending changes could not be written, so that they are read again.
    fn check_written(&mut self, written: Result<()>) -> Result<()> {
        if written.is_err() {
            (self.progress, self.ascending) = Default::default();
            self.progress = Progress::read(&self.tree)?;
        }
        written
    }

    /// Returns the current state, after all records up to the end of the log at `end` have been applied.
    pub(super) fn snapshot(&mut self, end: u64) -> Result<Snapshot> {
        if self.pending.is_some() || self.progress.records > 0 {
            return Err(fail("XX001", "the log of the database ends within a transaction"));
        }
        self.progress.next = end;
        if !std::mem::replace(&mut self.progress.has_caught_up, true) {
            self.flush()?;
        }
        if end.abs_diff(self.advertised) > CLONE_LAG_RECORDS / 2 {
            self.persist()?;
        }
        let version = self.tree.version();
        let catalog = match &self.catalog {
            Some(catalog) => catalog,
            None => self
                .catalog
                .insert(Arc::new(Catalog::load(version.scan(StorageId::CATALOG.range()))?)),
        };
        let Progress { horizon, commit, .. } = self.progress;
        let (catalog, is_claimed) = (Arc::clone(catalog), self.claim_end == Some(end));
        Ok(Snapshot { version, offset: end, horizon, commit, is_claimed, catalog })
    }

    /// Writes the buffers to the files, so that other processes need not read those records again.
    pub(super) fn persist(&mut self) -> Result<()> {
        self.tree.persist()?;
        if !self.folder.is_encrypted {
            self.advertised = self.progress.next;
            self.folder.advertise(self.advertised);
        }
        Ok(())
    }

    /// Prepares for the end of the process, so that the next one starts quickly.
    pub(super) fn close(&mut self) -> Result<()> {
        if self.folder.is_encrypted {
            return Ok(());
        }
        // Dropping the tree would wait for a running compaction, which can take minutes. The lock must last as long.
        std::mem::forget((self.tree.clone(), Arc::clone(&self.folder)));
        self.persist()?;
        if self.folder.has_long_journal() {
            run_blocking(|| self.tree.flush())?;
            self.folder.truncate_journals()?;
        }
        Ok(())
    }

    /// Removes some of the undo entries before `horizon`. Returns whether more remain.
    pub(super) fn forget(&mut self, horizon: u64) -> Result<bool> {
        if self.pending.is_some() {
            return Ok(false);
        }
        self.progress.horizon = self.progress.horizon.max(horizon);
        self.flush()?;
        let (version, mut rest, mut keys) =
            (self.tree.version(), StorageId::UNDO.range(), Vec::new());
        let mut old =
            StorageId::COMMITS.key()..cell::at(StorageId::COMMITS.key(), horizon.saturating_sub(1));
        loop {
            for entry in version.scan(old).take(SWEEP_KEYS - keys.len()) {
                keys.push(entry?.0);
            }
            let Some((first, _)) = version.scan(rest.clone()).next().transpose()? else { break };
            let prefix = first[..first.len() - 9].to_vec();
            old = prefix.clone()..cell::at(prefix.clone(), horizon);
            rest.start = cell::with_prefix(prefix).end;
        }
        let mut batch = self.tree.batch();
        for key in &keys {
            batch.put(key, None);
        }
        batch.commit().map(|()| keys.len() == SWEEP_KEYS)
    }
}

impl PendingBatch {
    fn new(tree: &Tree) -> Self {
        Self { changes: tree.batch(), undo: BTreeMap::new(), bytes: 0, version: tree.version() }
    }

    fn put(&mut self, id: StorageId, offset: u64, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let previous = self.version.get(key)?.unwrap_or_default();
        run::push_entry(&mut self.undo.entry(id).or_insert((offset, Vec::new())).1, key, &previous);
        self.changes.put(key, value);
        self.bytes += key.len() + previous.len() + value.map_or(0, <[u8]>::len);
        Ok(())
    }
}

pub(super) fn undo_key(id: StorageId, offset: u64) -> Vec<u8> {
    let mut key = StorageId::UNDO.key();
    id.push(&mut key);
    cell::at(key, offset)
}

impl Snapshot {
    /// Returns a name that changes whenever the store is rebuilt.
    pub(crate) fn generation(&self) -> &str {
        self.version.tree.name()
    }

    /// Returns whether the last commit has the time of a clock that was ahead.
    pub(crate) fn is_ahead_of(&self, now_us: u64) -> bool {
        Duration::from_micros(self.commit.time_us.saturating_sub(now_us)) > CLOCK_SKEW_MAX
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.version.get(key)
    }

    pub(crate) fn scan(
        &self,
        range: KeyRange,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + Send + use<> {
        self.version.scan(range)
    }

    /// Returns the steps that undo the changes of a table or index from offset `from` on, newest first.
    pub(crate) fn undo(
        &self,
        id: StorageId,
        from: u64,
    ) -> impl Iterator<Item = Result<Undo>> + use<> {
        let step = move |(key, previous): (&[u8], &[u8])| match key {
            [] => Ok(Undo::Clear(previous.to_vec()..id.range().end)),
            _ => Ok(Undo::Restore(key.into(), previous.into())),
        };
        let blocks = self.version.scan(undo_key(id, from)..undo_key(id, u64::MAX)).rev();
        blocks.flat_map(move |entry| match entry {
            Ok((_, block)) => run::entries(&block).map(step).collect(),
            Err(failure) => vec![Err(failure)],
        })
    }

    /// Returns the keys of a table or index that have changed from offset `from` on. A key can occur more than once.
    pub(crate) fn changes(&self, id: StorageId, from: u64) -> impl Iterator<Item = Result<Bytes>> {
        self.undo(id, from).flat_map(|undo| {
            let (key, added) = match undo {
                // An added key that no longer exists has a later undo step.
                Ok(Undo::Clear(range)) => (None, Some(Box::new(self.scan(range)) as Entries)),
                Ok(Undo::Restore(key, _)) => (Some(Ok(key)), None),
                Err(failure) => (Some(Err(failure)), None),
            };
            key.into_iter().chain(added.into_iter().flatten().map(|entry| entry.map(|it| it.0)))
        })
    }

    /// Returns the offset after the last commit that ends at or before `offset`. The result is at least the horizon.
    pub(crate) fn boundary(&self, offset: u64) -> Result<u64> {
        let key = |offset| cell::at(StorageId::COMMITS.key(), offset);
        let last = self.version.scan(key(0)..key(offset)).next_back().transpose()?;
        Ok(last.map_or(0, |(key, _)| cell::position(&key) + 1).max(self.horizon))
    }

    /// Like [`Self::offset_at`], but final commits with a future time count as they will after their correction.
    pub(crate) fn offset_as_of(&self, time_us: u64, now_us: u64) -> Result<Option<u64>> {
        let offset = self.offset_at(time_us)?;
        let is_last = self.is_ahead_of(now_us) && offset == self.offset_at(now_us.max(time_us))?;
        Ok(if is_last { Some(self.offset) } else { offset })
    }

    /// Returns the offset after the last commit whose time is at most `time_us`, or `None` if it is before the horizon.
    pub(crate) fn offset_at(&self, time_us: u64) -> Result<Option<u64>> {
        let key = |offset| cell::at(StorageId::COMMITS.key(), offset);
        let first = self.horizon.saturating_sub(1);
        let (mut low, mut high) = (first, self.offset);
        while low < high {
            let middle = low.midpoint(high);
            match self.version.scan(key(middle)..key(high)).next().transpose()? {
                Some((key, time)) if cell::position(&time) <= time_us => {
                    low = cell::position(&key) + 1;
                }
                _ => high = middle,
            }
        }
        Ok((low >= self.horizon).then_some(low))
    }
}
