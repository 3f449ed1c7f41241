//! Applies many sorted changes to the store by writing its files directly, without the journal and the memtable.
//!
//! The changes, their undo entries and the store's progress become visible atomically. Keys above the highest existing key of
//! a table or index need no reads, and share one undo entry.
//!
//! A load into an empty table also records a *key column*, if one column equals the key in every row. `ADD PRIMARY KEY` on that
//! column then needs no scan.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};

use super::run::{self, RunWriter, SpillFile};
use super::store::{Progress, Snapshot, undo_key};
use super::tree::TreeVersion;
use crate::cell::{self, Bytes, StorageId};
use crate::error::{Result, storage};
use crate::limits::{RUN_BLOCK_BYTES, STAGED_BYTES_MAX};

/// The ingestion of a large transaction of this process. It runs while the changes are sent to the log, so that the store
/// need not read them back. Dropping it leaves the store unchanged.
pub(super) struct StagedChanges {
    blocks: mpsc::UnboundedSender<(Vec<u8>, OwnedSemaphorePermit)>,
    /// Bounds the bytes in `blocks`.
    room: Arc<Semaphore>,
    progress: oneshot::Sender<Progress>,
    task: JoinHandle<Result<()>>,
}

impl StagedChanges {
    /// Starts with the changes that follow `base`. Returns `None` if the store is encrypted.
    pub(super) fn start(base: &Snapshot) -> Option<Self> {
        let (version, offset) = (base.version.clone(), base.offset);
        version.tree.is_ordered().then(|| {
            let ((blocks, mut queue), (progress, outcome)) =
                (mpsc::unbounded_channel::<(_, OwnedSemaphorePermit)>(), oneshot::channel());
            let task = spawn_blocking(move || {
                let blocks = std::iter::from_fn(|| Some(Ok(queue.blocking_recv()?.0)));
                ingest(&version, offset, blocks, || outcome.blocking_recv().ok())
            });
            let room = Arc::new(Semaphore::new(STAGED_BYTES_MAX as usize));
            Self { blocks, room, progress, task }
        })
    }

    pub(super) async fn push(&self, block: Vec<u8>) {
        let bytes = u32::try_from(block.len()).unwrap_or(u32::MAX).min(STAGED_BYTES_MAX);
        if let Ok(permit) = Arc::clone(&self.room).acquire_many_owned(bytes).await {
            self.blocks.send((block, permit)).ok(); // `finish` reports why the task has ended.
        }
    }

    /// Makes the changes visible, together with the progress after them.
    pub(super) async fn finish(self, progress: Progress) -> Result<()> {
        drop(self.blocks);
        self.progress.send(progress).ok(); // As above.
        self.task.await.map_err(storage)?
    }
}

/// Writes blocks of ascending changes on top of `version`, which must stay the newest. `offset` is at most that of the first
/// change. If `progress` returns `None`, nothing changes.
pub(super) fn ingest(
    version: &TreeVersion,
    mut offset: u64,
    blocks: impl Iterator<Item = Result<Vec<u8>>>,
    progress: impl FnOnce() -> Option<Progress>,
) -> Result<()> {
    // The undo entries sort after all changes, so they wait in a run.
    let mut undo = UndoWriter::new(RunWriter::new(&SpillFile::create(&version.tree)?));
    let (mut current, mut highest, mut is_above) = (None, Bytes::empty(), false);
    let mut key_columns = Vec::<KeyColumn>::new();
    version.tree.ingest(|put| {
        for block in blocks {
            for (key, value) in run::entries(&block?) {
                let id = StorageId::of(key).unwrap_or_default();
                if current.replace(id) != Some(id) {
                    undo.flush()?;
                    (highest, is_above) = (version.key_bound(id)?, false);
                    if id == StorageId::SHARED_LOCKS {
                        highest = id.range().end.into(); // A deleted key needs its own undo entry.
                    }
                    let is_empty = *highest == *id.key();
                    let slot = cell::cells(value).position(|it| *it == key[StorageId::BYTES..]);
                    key_columns.extend(slot.filter(|_| is_empty).map(|slot| KeyColumn {
                        id,
                        slot,
                        offset,
                    }));
                }
                key_columns.pop_if(|it| {
                    it.id == id && *cell::cell(value, it.slot) != key[StorageId::BYTES..]
                });
                if !is_above {
                    is_above = *key > *highest;
                    if is_above {
                        undo.push(id, offset, &[], key)?;
                    } else {
                        undo.push(id, offset, key, &version.get(key)?.unwrap_or_default())?;
                    }
                }
                put(key, value)?;
                offset += 1;
            }
        }
        undo.flush()?;
        for block in Arc::new(undo.run.finish()?).blocks() {
            run::entries(&block?).try_for_each(|(key, value)| put(key, value))?;
        }
        let Some(progress) = progress() else { return Ok(false) };
        put(&StorageId::PROGRESS.key(), &progress.encode())?;
        for KeyColumn { id, slot, offset } in key_columns {
            put(&key_column_key(id, slot), &offset.to_be_bytes())?;
        }
        Ok(true)
    })
}

/// A column that equals the key in all rows that were loaded into an empty table.
struct KeyColumn {
    id: StorageId,
    slot: usize,
    /// The offset of the load's undo entry.
    offset: u64,
}

/// Returns the local key that records a [`KeyColumn`]. It sorts after the progress.
fn key_column_key(id: StorageId, slot: usize) -> Vec<u8> {
    let mut key = StorageId::PROGRESS.key();
    id.push(&mut key);
    cell::at(key, slot as u64)
}

impl Snapshot {
    /// Returns whether a column is known to equal the key in every row of a table.
    pub(crate) fn is_key_column(&self, id: StorageId, slot: usize) -> Result<bool> {
        let Some(offset) = self.get(&key_column_key(id, slot))? else { return Ok(false) };
        let offset = cell::position(&offset);
        Ok(offset >= self.horizon && self.undo(id, offset + 1).next().is_none())
    }
}

/// Groups previous values into undo entries.
struct UndoWriter {
    run: RunWriter,
    key: Vec<u8>,
    block: Vec<u8>,
}

impl UndoWriter {
    fn new(run: RunWriter) -> Self {
        Self { run, key: Vec::new(), block: Vec::new() }
    }

    fn push(&mut self, id: StorageId, offset: u64, key: &[u8], previous: &[u8]) -> Result<()> {
        if self.block.is_empty() {
            self.key = undo_key(id, offset);
        }
        run::push_entry(&mut self.block, key, previous);
        if self.block.len() >= RUN_BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let block = std::mem::take(&mut self.block);
        if block.is_empty() { Ok(()) } else { self.run.push(&self.key, &block) }
    }
}
