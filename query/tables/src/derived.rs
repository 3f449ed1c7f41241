//! The common part of the files that are derived from a table.
//!
//! Such a file holds a table as of one offset. A statement masks the rows that differ in its own view, and reads their current
//! versions from the LSM tree. A file is therefore never stale, only slower to use.

use crate::cell::{Bytes, StorageId};
use crate::error::Result;
use crate::storage::{Entries, Snapshot, Transaction};

/// The state of a database from which a file was derived.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    /// The incarnation of the local store whose list of changes continues the file.
    pub(crate) generation: String,
    pub(crate) offset: u64,
}

impl Origin {
    pub(crate) fn of(snapshot: &Snapshot) -> Self {
        Self { generation: snapshot.generation().to_owned(), offset: snapshot.offset }
    }

    /// Returns whether a snapshot knows all changes since this state.
    pub(crate) fn serves(&self, snapshot: &Snapshot) -> bool {
        self.generation == snapshot.generation()
            && (snapshot.horizon..=snapshot.offset).contains(&self.offset)
    }

    /// Returns the keys of a table whose rows may differ in a transaction that this state serves. A key can occur more than once.
    pub(crate) fn changed_keys(
        &self,
        transaction: &Transaction,
        id: StorageId,
    ) -> impl Iterator<Item = Result<Bytes>> {
        let own = transaction.changes(id).map(|change| change.map(|it| it.0));
        transaction.snapshot.changes(id, self.offset).chain(own)
    }
}

/// Returns the rows that have these keys, without recording the read.
pub(crate) fn rows_of(transaction: &Transaction, keys: Vec<Bytes>) -> Entries {
    let view = transaction.clone();
    Box::new(
        keys.into_iter()
            .filter_map(move |key| view.peek(&key).map(|row| Some((key, row?))).transpose()),
    )
}
