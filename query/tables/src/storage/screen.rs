//! Keeps the records of other producers out of the store.
//!
//! The log server accepts appends to a database's log from every account that may change the database. A record is skipped
//! if no commit can have written its key. It is a *stray* if its batch does not end with a new commit record for exactly that
//! batch. Only a complete batch that follows a commit can be checked in this way: compaction removes commit records, and both
//! compaction and backups turn the batches of a large transaction into ordinary ones.
//!
//! Skipping a stray is not enough, because compaction would later keep it in place of the real record with the same key.
//! Its key is therefore remembered until [`Database::overwrite_strays`] has appended the real value again.

use std::collections::BTreeSet;

use pyralog_client::{BatchHeader, RecordView};
use pyralog_engine::bridge::{SharedCell, run_blocking};
use pyralog_formats::batch::Flags;

use super::commit::OPEN_KEY;
use super::store::{COMMIT_KEY, CommitRecord, Continuity, Store};
use super::{Database, Isolation};
use crate::cell::{self, Bytes, StorageId};
use crate::error::Result;
use crate::limits::{KEY_BYTES_MAX, STRAY_KEYS_MAX};

/// The keys whose newest record in the log is a stray.
pub(super) type Strays = SharedCell<BTreeSet<Bytes>>;

/// Applies the records of commits to a store, during one read of the log.
pub(super) struct Screen<'a> {
    store: &'a mut Store,
    strays: &'a Strays,
    /// The next offset, if there has been no gap and no large transaction since the last commit.
    expected: Option<u64>,
    /// The offset, key and value of the records of the batch that is being checked.
    held: Vec<(u64, Bytes, Option<Bytes>)>,
    applied: Result<Continuity>,
}

/// Returns whether a commit can have written a record.
fn is_stored(key: &[u8], value: Option<&[u8]>) -> bool {
    if key == COMMIT_KEY {
        // The store reports the format number of a later release.
        let is_newer = matches!(value, Some([2..=u8::MAX, 0, 0, 0, 0, 0, 0, 0, ..]));
        return is_newer || CommitRecord::decode(value.unwrap_or_default()).is_ok();
    }
    StorageId::of(key)
        .is_some_and(|id| !(StorageId::NEW_EVENTS..StorageId::FIRST_TABLE).contains(&id))
        && key.len() <= KEY_BYTES_MAX
        && cell::cells(key).map(<[u8]>::len).sum::<usize>() == key.len()
}

impl<'a> Screen<'a> {
    pub(super) fn new(store: &'a mut Store, strays: &'a Strays) -> Self {
        let expected = (store.progress.records == 0).then_some(store.progress.next);
        Self { store, strays, expected, held: Vec::new(), applied: Ok(Continuity::Intact) }
    }

    pub(super) fn push(&mut self, batch: &BatchHeader, record: &RecordView<'_>) {
        let (offset, key, value) =
            (record.offset.get(), record.key.unwrap_or_default(), record.value);
        let (is_transactional, is_stored) =
            (batch.flags.contains(Flags::TRANSACTIONAL), is_stored(key, value));
        let is_checked = !is_transactional && batch.removed == 0 && key != OPEN_KEY;
        self.expected = (is_checked && self.expected == Some(offset)).then_some(offset + 1);
        let is_commit = is_stored && key == COMMIT_KEY;
        if self.expected.is_none() {
            self.apply_held();
            if is_stored {
                self.apply(offset, key, value);
            }
            // The log's transaction marker takes one offset.
            self.expected = is_commit.then_some(offset + 1 + u64::from(is_transactional));
            return;
        }
        if is_stored || key == COMMIT_KEY {
            self.held.push((offset, key.into(), value.map(Into::into)));
        }
        if offset + 1 < batch.next_offset().get() {
            return;
        }
        if is_commit && self.is_commit_of(batch, value.unwrap_or_default()) {
            return self.apply_held();
        }
        // Any commit replaces a stray commit record, so it stands for the deletion of a key that never exists.
        let unused = || StorageId::SEQUENCES.key().into();
        let keys = self.held.drain(..).map(|it| if it.1 == COMMIT_KEY { unused() } else { it.1 });
        self.strays.change(|all| all.extend(keys.take(STRAY_KEYS_MAX.saturating_sub(all.len()))));
    }

    /// Returns the outcome. After a failure or a break, no further record has been applied.
    pub(super) fn finish(self) -> Result<Continuity> {
        self.applied
    }

    /// Returns whether a commit record commits exactly its batch, and is no copy of an earlier one.
    fn is_commit_of(&self, batch: &BatchHeader, value: &[u8]) -> bool {
        let last = self.store.progress.commit;
        CommitRecord::decode(value).ok().is_none_or(|commit| {
            commit.records == u64::from(batch.offset_count() - 1)
                && commit.time_us >= last.time_us
                && commit.id != last.id
        })
    }

    fn apply_held(&mut self) {
        for (offset, key, value) in std::mem::take(&mut self.held) {
            self.apply(offset, &key, value.as_deref());
        }
    }

    fn apply(&mut self, offset: u64, key: &[u8], value: Option<&[u8]>) {
        if matches!(self.applied, Ok(Continuity::Intact)) {
            self.applied = self.store.apply(offset, key, value);
            if self.strays.read(|all| all.contains(key)) {
                self.strays.change(|all| _ = all.remove(key));
            }
        }
    }
}

impl Database {
    /// Commits the current value of each key whose newest record is a stray.
    pub(crate) async fn overwrite_strays(&self) -> Result<()> {
        let (strays, mut keys) = (&self.follower.strays, BTreeSet::new());
        strays.change(|all| keys = std::mem::take(all));
        if keys.is_empty() {
            return Ok(());
        }
        let overwritten = async {
            let mut transaction = self.begin(Isolation::Snapshot).await?;
            run_blocking(|| {
                keys.iter().try_for_each(|key| {
                    transaction.put(key, transaction.peek(key)?.unwrap_or_default())
                })
            })?;
            self.commit(transaction).await
        };
        overwritten.await.inspect_err(|_| strays.change(|all| all.append(&mut keys)))
    }
}
