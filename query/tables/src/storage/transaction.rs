//! A transaction: a snapshot, the changes on top of it, and the validation against later commits.
//!
//! A serializable transaction commits only if nothing that it has read or written has changed since its snapshot. It then
//! behaves as if it had run entirely at its commit. With snapshot isolation, only its writes and its constraint checks count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::LockType;
use pyralog_engine::bridge::{SharedCell, check_time_limit};

use super::read_set::ReadSet;
use super::store::{Snapshot, Undo};
use super::write_set::WriteSet;
use crate::catalog::{Catalog, ConstraintModes, Reference};
use crate::cell::{self, Bytes, KeyRange, StorageId};
use crate::ddl::backfill::Backfill;
use crate::error::{Result, conflict, too_large};
use crate::limits::LOCKED_ROWS_MAX;
use crate::module::TriggerQueue;

/// Keys with their values.
pub(crate) type Entries = Box<dyn Iterator<Item = Result<(Bytes, Bytes)>> + Send>;

/// An isolation level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Committed transactions behave as if they had run one at a time.
    #[default]
    Serializable,
    /// A transaction reads one snapshot, and fails only if another has changed a row that it changes.
    Snapshot,
}

/// A transaction. A clone has its own changes, so it serves as a savepoint or as the frozen view of a statement. All clones
/// add to the same reads and locks.
#[derive(Clone)]
pub(crate) struct Transaction {
    pub(crate) snapshot: Arc<Snapshot>,
    /// The catalog, including this transaction's changes.
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) isolation: Isolation,
    /// The start, in microseconds since the Unix epoch.
    pub(crate) time_us: i64,
    /// The deferred foreign key checks.
    pub(crate) deferred: Arc<Vec<Reference>>,
    /// The changes of rows whose triggers have not run yet.
    pub(crate) triggered: TriggerQueue,
    /// The work that changes of definitions have done on existing rows.
    pub(crate) backfills: Arc<Vec<Backfill>>,
    pub(crate) constraints: ConstraintModes,
    pub(crate) last_values: crate::sequence::LastValues,
    pub(super) writes: WriteSet,
    reads: SharedCell<ReadSet>,
    /// The strongest mode in which each row is locked.
    locks: SharedCell<BTreeMap<Bytes, LockType>>,
    events: u64,
}

impl Transaction {
    pub(crate) fn new(snapshot: Arc<Snapshot>, isolation: Isolation, time_us: i64) -> Self {
        let (catalog, writes, reads) =
            (Arc::clone(&snapshot.catalog), WriteSet::default(), SharedCell::default());
        Self {
            snapshot,
            catalog,
            isolation,
            time_us,
            deferred: Arc::default(),
            triggered: TriggerQueue::default(),
            backfills: Arc::default(),
            constraints: ConstraintModes::default(),
            last_values: SharedCell::default(),
            writes,
            reads,
            locks: SharedCell::default(),
            events: 0,
        }
    }

    /// Returns a transaction on `latest` that has the definitions of this one, but none of its reads and changes.
    ///
    /// # Errors
    /// Fails with a serialization failure if another transaction has changed a definition.
    pub(crate) fn carry_definitions(&self, latest: Arc<Snapshot>) -> Result<Self> {
        let reader = Self::new(Arc::clone(&self.snapshot), self.isolation, self.time_us);
        reader.guard_range(&StorageId::CATALOG.range());
        reader.validate(&latest)?;
        let (catalog, backfills) = (Arc::clone(&self.catalog), Arc::clone(&self.backfills));
        Ok(Self { catalog, backfills, ..Self::new(latest, self.isolation, self.time_us) })
    }

    /// Returns to the changes of an earlier clone. The snapshot stays, because the recorded reads refer to it.
    pub(crate) fn restore(&mut self, saved: &Self) {
        *self = Self { snapshot: Arc::clone(&self.snapshot), ..saved.clone() };
    }

    /// Drops this clone's reference to the changes.
    pub(crate) fn release(&mut self) {
        (self.writes, self.deferred, self.triggered) = Default::default();
    }

    /// Reads a key without recording the read. The caller must write the key, or have recorded a read that covers it.
    pub(crate) fn peek(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match self.writes.get(key)? {
            Some(value) => Ok(Some(value).filter(|value| !value.is_empty())),
            None => self.snapshot.get(key),
        }
    }

    /// Returns the entries within a range, in no particular order, without recording the read.
    pub(crate) fn peek_range(&self, range: KeyRange) -> Entries {
        if range.start >= range.end {
            return Box::new(std::iter::empty());
        }
        let committed = self.snapshot.scan(range.clone());
        if !StorageId::of(&range.start).is_some_and(|id| self.has_changed(id)) {
            return Box::new(committed);
        }
        let writes = self.writes.clone();
        let own =
            writes.scan(range).filter(|entry| !entry.as_ref().is_ok_and(|it| it.1.is_empty()));
        let unchanged = committed.filter_map(move |entry| {
            entry.and_then(|entry| Ok(writes.get(&entry.0)?.is_none().then_some(entry))).transpose()
        });
        Box::new(unchanged.chain(own))
    }

    /// Makes the commit fail if another transaction changes the key.
    pub(crate) fn guard_key(&self, key: &[u8]) {
        self.reads.change(|reads| reads.add_key(key));
    }

    /// Makes the commit fail if another transaction deletes the key.
    pub(crate) fn guard_existence(&self, key: &[u8]) {
        self.reads.change(|reads| reads.add_existing(key));
    }

    /// Makes the commit fail if another transaction changes, adds or deletes a key within the range.
    pub(crate) fn guard_range(&self, range: &KeyRange) {
        self.reads.change(|reads| reads.add_range(range));
    }

    /// Makes this transaction conflict with every other that changes or locks a row, unless both only share it.
    pub(crate) fn lock(&self, key: &[u8], mode: LockType) -> Result<()> {
        if self.locks.read(BTreeMap::len) >= LOCKED_ROWS_MAX {
            return Err(too_large(format!("a transaction can lock {LOCKED_ROWS_MAX} rows")));
        }
        self.guard_key(key);
        self.locks.change(|locks| {
            let held = locks.entry(key.into()).or_insert(mode);
            *held = mode.max(*held);
        });
        Ok(())
    }

    /// Turns the locks into changes, by which the transactions of all processes notice them. A row keeps its value.
    pub(super) fn write_locks(&mut self) -> Result<()> {
        for (key, mode) in self.locks.read(Clone::clone) {
            if mode == LockType::Share {
                self.delete(&[&StorageId::SHARED_LOCKS.key()[..], &key].concat())?;
            } else if let Some(row) = self.peek(&key)? {
                self.put(&key, row)?;
            }
        }
        Ok(())
    }

    /// Sets a key to a value that is not empty.
    pub(crate) fn put(&mut self, key: &[u8], value: Bytes) -> Result<()> {
        check_time_limit()?;
        self.writes.put(key.into(), value, &self.snapshot.version.tree)
    }

    pub(crate) fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.put(key, Bytes::empty())
    }

    /// Adds an event to the outbox. Its position is assigned by the commit.
    pub(crate) fn publish(&mut self, event: Bytes) -> Result<()> {
        self.events += 1;
        self.put(&cell::at(StorageId::NEW_EVENTS.key(), self.events), event)
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.writes.ids.is_empty() || !self.locks.read(BTreeMap::is_empty)
    }

    pub(crate) fn has_changed(&self, id: StorageId) -> bool {
        self.writes.ids.contains(&id)
    }

    /// Returns the keys of a table or index that this transaction has changed, each with its value, which is empty after a
    /// deletion.
    pub(crate) fn changes(&self, id: StorageId) -> Entries {
        self.writes.scan(id.range())
    }

    /// Returns the keys of a table or index that differ between `since` and this transaction's view, each with its old and new value.
    /// A key can occur more than once. For an id that `since` does not define, only this transaction's changes count.
    pub(crate) fn changes_since<'a>(
        &'a self,
        id: StorageId,
        since: &'a Snapshot,
    ) -> impl Iterator<Item = Result<(Bytes, [Option<Bytes>; 2])>> {
        let has_others =
            since.offset < self.snapshot.offset && since.catalog.storage_ids().any(|it| it == id);
        let before = if has_others { since } else { &self.snapshot };
        let others =
            has_others.then(|| self.snapshot.changes(id, since.offset)).into_iter().flatten();
        let others = others
            .map(|key| key.and_then(|key| Ok((key.clone(), self.peek(&key)?.unwrap_or_default()))));
        self.changes(id).chain(others).map(move |change| {
            let (key, new) = change?;
            let values = [before.get(&key)?, Some(new).filter(|it| !it.is_empty())];
            Ok((key, values))
        })
    }

    /// Returns the size of the changes.
    pub(crate) fn bytes(&self) -> u64 {
        self.writes.bytes()
    }

    /// Returns the size of the changes that are in memory.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.writes.buffered_bytes
    }

    /// Undoes, in this transaction's view, the changes to a table or index from `offset` on.
    pub(crate) fn rewind(&mut self, id: StorageId, offset: u64) -> Result<()> {
        self.snapshot.undo(id, offset).try_for_each(|undo| match undo? {
            Undo::Restore(key, value) => self.put(&key, value),
            Undo::Clear(range) => self.peek_range(range).try_for_each(|it| self.delete(&it?.0)),
        })
    }

    /// Checks that no commit up to `latest` conflicts with this transaction.
    ///
    /// # Errors
    /// Fails with a serialization failure if one does, or if those commits are no longer known.
    pub(crate) fn validate(&self, latest: &Snapshot) -> Result<()> {
        let from = self.snapshot.offset;
        if !latest.version.tree.is(&self.snapshot.version.tree) || from < latest.horizon {
            return Err(conflict());
        }
        if latest.commit == self.snapshot.commit {
            return Ok(());
        }
        let mut ids: BTreeSet<_> =
            self.reads.read(|reads| reads.ids().chain(self.writes.ids.clone()).collect());
        ids.insert(StorageId::SHARED_LOCKS);
        if Arc::ptr_eq(&latest.catalog, &self.snapshot.catalog) {
            ids.remove(&StorageId::CATALOG);
        }
        for change in ids.into_iter().flat_map(|id| latest.changes(id, from)) {
            let key = change?;
            self.check(&key, || Ok(latest.get(&key)?.is_some()))?;
        }
        Ok(())
    }

    /// Checks that another transaction's change of a key does not conflict with this transaction.
    pub(super) fn check(
        &self,
        key: &[u8],
        still_exists: impl FnOnce() -> Result<bool>,
    ) -> Result<()> {
        let id = StorageId::of(key).unwrap_or_default();
        if id == StorageId::SHARED_LOCKS {
            return self.writes.get(&key[StorageId::BYTES..])?.map_or(Ok(()), |_| Err(conflict()));
        }
        let (has_read, requires) =
            self.reads.read(|it| (it.has_read(id, key), it.requires(id, key)));
        let has_written = self.has_changed(id) && self.writes.get(key)?.is_some();
        if has_read || has_written || requires && !still_exists()? {
            Err(conflict())
        } else {
            Ok(())
        }
    }

    /// Moves a serializable transaction to a later snapshot in which everything that it has read is unchanged. That is
    /// indistinguishable from having started later.
    pub(crate) fn advance(&mut self, latest: Arc<Snapshot>) -> Result<()> {
        if self.isolation != Isolation::Serializable
            || !Arc::ptr_eq(&latest.catalog, &self.snapshot.catalog)
        {
            return Err(conflict());
        }
        self.validate(&latest)?;
        self.snapshot = latest;
        Ok(())
    }
}
