//! Applies the row changes of one statement to a transaction: maintains the indexes, enforces unique and foreign keys, and
//! publishes change events.

use pyralog_values::Type;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, new_null_array};
use datafusion::common::HashSet;
use pyralog_engine::bridge::run_blocking;

use crate::access::referring_rows;
use crate::catalog::{
    Fill, ForeignKey, Index, Model, Reference, ReferentialAction, Table, push_cells,
};
use crate::cell::{self, Bytes, StorageId};
use crate::error::{Result, Violation as _, fail, storage, too_large};
use crate::expression::{Inputs, Planner};
use crate::feed;
use crate::limits::{
    CHECKED_VALUE_BYTES, CHECKED_VALUES_MAX, LOAD_ROWS_MIN, PENDING_REFERENCES_MAX,
};
use crate::rows;
use crate::sequence::LastValues;
use crate::storage::{Database, Loader, Transaction};

/// Foreign keys, each as its table and its position there.
type ChildKeys = Arc<[(Arc<Table>, usize)]>;

/// The writer of one statement. The statement is complete only after [`Writer::finish`].
pub(crate) struct Writer<'a> {
    pub(crate) transaction: &'a mut Transaction,
    pub(crate) planner: &'a Planner,
    database: &'a Database,
    /// The references that had no parent row when they were written.
    unresolved: Vec<Reference>,
    /// The references whose parent row has been deleted, or has got the new key that follows.
    orphaned: VecDeque<(Reference, Option<Vec<u8>>)>,
    /// The foreign keys that refer to each table that the statement has changed.
    children: BTreeMap<String, ChildKeys>,
    /// The number of rows that [`Self::add_entries`] has received.
    added: usize,
    /// The entries that are added when the statement ends, and their table.
    load: Option<(Loader, Arc<Table>)>,
    /// For each foreign key of a load, the short values that have been checked.
    checked: Vec<HashSet<[u8; CHECKED_VALUE_BYTES]>>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        transaction: &'a mut Transaction,
        database: &'a Database,
        planner: &'a Planner,
    ) -> Self {
        let (unresolved, orphaned, children, added, load, checked) = Default::default();
        Self {
            transaction,
            planner,
            database,
            unresolved,
            orphaned,
            children,
            added,
            load,
            checked,
        }
    }

    /// Returns inputs without rows and parameters.
    pub(crate) fn inputs(&self) -> Inputs<'static> {
        Inputs { rows: [&[], &[]], parameters: &[], time_us: self.transaction.time_us }
    }

    /// Returns the default values of a column for `count` rows.
    pub(crate) fn defaults(&self, table: &Table, slot: usize, count: usize) -> Result<ArrayRef> {
        match (&table.columns[slot].fill, &table.rules(self.planner)?.fills[slot]) {
            (Fill::Default(_), Some(default)) => {
                default.assign(table, slot, self.inputs().on(&vec![Bytes::empty(); count]))
            }
            (Fill::Identity(identity), _) => {
                let count = count.try_into().map_err(storage)?;
                let values = match table.columns[slot].name {
                    Some(_) => identity.take(self.database, count, &self.transaction.last_values),
                    // A row id is not a value of `lastval`.
                    None => identity.take(self.database, count, &LastValues::default()),
                };
                table.assign(
                    slot,
                    Arc::new(Int64Array::from(values?)),
                    &Type::BigInt,
                    &self.planner.environment,
                )
            }
            _ => Ok(nulls(table, slot, count)),
        }
    }

    /// Builds `count` rows from the values of some slots and the defaults of the others.
    pub(crate) fn new_rows(
        &self,
        table: &Table,
        mut values: Vec<(usize, ArrayRef)>,
        count: usize,
    ) -> Result<Vec<Bytes>> {
        for (slot, column) in table.columns.iter().enumerate() {
            if matches!(column.fill, Fill::Default(_) | Fill::Identity(_))
                && values.iter().all(|it| it.0 != slot)
            {
                values.push((slot, self.defaults(table, slot, count)?));
            }
        }
        self.changed_rows(table, &vec![Bytes::empty(); count], values)
    }

    /// Returns rows with new values in some slots.
    pub(crate) fn changed_rows(
        &self,
        table: &Table,
        rows: &[Bytes],
        values: Vec<(usize, ArrayRef)>,
    ) -> Result<Vec<Bytes>> {
        table.rules(self.planner)?.apply(table, self.inputs().on(rows), values)
    }

    /// Returns the key and the encoding of the row that has the same values as `row` in a unique index.
    pub(crate) fn duplicate(
        &mut self,
        table: &Arc<Table>,
        index: &Index,
        row: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>> {
        let Ok(key) = index.unique_key(row) else { return Ok(None) };
        let Some(value) = self.transaction.peek(&key)? else { return Ok(None) };
        let (key, found) = if index.id == table.primary().id {
            (key.into(), value)
        } else {
            let found = self
                .transaction
                .peek(&value)?
                .ok_or_else(|| storage("an index entry has no row"))?;
            (value, found)
        };
        if table.has_expired(&found, self.transaction.time_us) {
            return self.replace(table, Some(&found), None).map(|()| None);
        }
        self.transaction.guard_key(&key);
        Ok(Some((key, found)))
    }

    /// Inserts rows. The statement must not change or read their table in any other way.
    pub(crate) fn insert(&mut self, table: &Arc<Table>, rows: &[Bytes]) -> Result<()> {
        if table.model == Model::Keyspace {
            // The deletion of an expired row must precede its replacement in the feed.
            return rows.iter().try_for_each(|row| self.replace(table, None, Some(row)));
        }
        self.store_new(table, rows)?;
        rows.iter().try_for_each(|row| self.transaction.triggered.push(table, None, Some(row)))?;
        let Some(log) = &table.feed else { return Ok(()) };
        rows.iter().try_for_each(|row| {
            self.transaction.publish(feed::event(log, table, [None, Some(row)])?)
        })
    }

    /// Returns whether the entries of these new rows can and should wait for the end of the statement.
    fn is_load(&mut self, table: &Table, rows: &[Bytes]) -> bool {
        self.added += rows.len();
        // A new row of a keyspace replaces an expired one, and a foreign key must find the earlier rows of the statement.
        self.added >= LOAD_ROWS_MIN
            && table.model != Model::Keyspace
            && table.foreign_keys.iter().all(|key| key.parent != table.name)
    }

    /// Stores rows like [`Self::insert`], without effects on the feed.
    pub(crate) fn store_new(&mut self, table: &Arc<Table>, rows: &[Bytes]) -> Result<()> {
        self.add_entries(table, &table.indexes.iter().collect::<Vec<_>>(), rows)?;
        let mut checked = rows.iter().take_while(|_| !table.foreign_keys.is_empty());
        if self.load.is_none() {
            return checked.try_for_each(|row| self.check_references(table, None, row));
        }
        (0..table.foreign_keys.len()).try_for_each(|key| self.check_loaded(table, key, rows))
    }

    /// Checks a foreign key of loaded rows. Most values of a load repeat, and the statement does not change their parents.
    fn check_loaded(&mut self, table: &Arc<Table>, key: usize, rows: &[Bytes]) -> Result<()> {
        self.checked.resize_with(table.foreign_keys.len(), HashSet::new);
        let (foreign, mut cells) = (&table.foreign_keys[key], Vec::new());
        for row in rows {
            cells.clear();
            if !push_cells(&mut cells, row, &foreign.slots) {
                continue;
            }
            // No cell is a prefix of another, so the padding keeps values distinct.
            let (mut padded, checked) = ([0; CHECKED_VALUE_BYTES], &mut self.checked[key]);
            if let Some(start) = padded.get_mut(..cells.len()) {
                start.copy_from_slice(&cells);
                if checked.contains(&padded) {
                    continue;
                }
                checked.extend((checked.len() < CHECKED_VALUES_MAX).then_some(padded));
            }
            if !has_parent(self.transaction, foreign, &cells)? {
                self.unresolved.push(Reference {
                    child: Arc::clone(table),
                    key,
                    cells: cells.clone(),
                });
            }
        }
        self.check_backlog()
    }

    /// Adds the entries of rows to some indexes, which the statement must not read.
    pub(crate) fn add_entries(
        &mut self,
        table: &Arc<Table>,
        indexes: &[&Index],
        rows: &[Bytes],
    ) -> Result<()> {
        if !self.is_load(table, rows) {
            let mut entries = rows.iter().flat_map(|row| indexes.iter().map(move |it| (it, row)));
            return entries
                .try_for_each(|(index, row)| self.store_entry(table, index, None, Some(row)));
        }
        let (loader, _) = match &mut self.load {
            Some(load) => load,
            None => self.load.insert((Loader::new(self.transaction)?, Arc::clone(table))),
        };
        let (primary, mut row_key, mut key) = (table.primary(), Vec::new(), Vec::new());
        for row in rows {
            row_key.clear();
            primary.id.push(&mut row_key);
            push_cells(&mut row_key, row, &primary.slots);
            for index in indexes {
                if index.id == primary.id {
                    loader.push(index.id, &row_key, row)?;
                    continue;
                }
                key.clear();
                index.id.push(&mut key);
                if !(push_cells(&mut key, row, &index.slots) && index.is_unique) {
                    key.extend_from_slice(&row_key[StorageId::BYTES..]);
                }
                loader.push(index.id, &key, &row_key)?;
            }
        }
        Ok(())
    }

    /// Adds the entries that have waited for the end of the statement.
    fn finish_load(&mut self) -> Result<()> {
        let Some((mut loader, table)) = self.load.take() else { return Ok(()) };
        run_blocking(|| {
            table.indexes.iter().try_for_each(|index| {
                let duplicate = loader.finish(self.transaction, index.id, index.is_unique)?;
                duplicate.map_or(Ok(()), |key| Err(duplicate_key(&table, index, &key)))
            })
        })
    }

    /// Inserts, updates or deletes a row.
    pub(crate) fn replace(
        &mut self,
        table: &Arc<Table>,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<()> {
        self.store(table, old, new)?;
        if let Some(old) = old {
            self.find_orphans(table, old, new)?;
        }
        // A key has vanished when it expired, so its removal is no change.
        if new.is_some() || !old.is_some_and(|it| table.has_expired(it, self.transaction.time_us)) {
            self.transaction.triggered.push(table, old, new)?;
        }
        let Some(log) = &table.feed else { return Ok(()) };
        feed::changes(table, [old, new])
            .try_for_each(|rows| self.transaction.publish(feed::event(log, table, rows)?))
    }

    /// Changes a row and its index entries, without effects on other tables or the feed.
    pub(crate) fn store(
        &mut self,
        table: &Arc<Table>,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<()> {
        for index in &table.indexes {
            self.store_entry(table, index, old, new)?;
        }
        new.map_or(Ok(()), |new| self.check_references(table, old, new))
    }

    /// Changes the entry of a row in one index.
    pub(crate) fn store_entry(
        &mut self,
        table: &Arc<Table>,
        index: &Index,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<()> {
        let primary = table.primary();
        let entry = |row: &Bytes| {
            (
                index.key(row, table),
                if index.id == primary.id { row.clone() } else { primary.key(row, table).into() },
            )
        };
        let (before, after) = (old.map(entry), new.map(entry));
        if index.id != primary.id && before == after {
            return Ok(());
        }
        let is_moved = before.as_ref().map(|it| &it.0) != after.as_ref().map(|it| &it.0);
        if let Some((key, _)) = before.filter(|_| is_moved) {
            self.transaction.delete(&key)?;
        }
        let (Some(row), Some((key, value))) = (new, after) else { return Ok(()) };
        if is_moved && index.is_unique && self.duplicate(table, index, row)?.is_some() {
            return Err(duplicate_key(table, index, &key));
        }
        self.transaction.put(&key, value)
    }

    /// Checks the foreign keys of a row that differ from those of its previous version. Failures are checked again later.
    pub(crate) fn check_references(
        &mut self,
        table: &Arc<Table>,
        old: Option<&Bytes>,
        new: &Bytes,
    ) -> Result<()> {
        for (key, foreign) in table.foreign_keys.iter().enumerate() {
            let Some(cells) = values(new, &foreign.slots) else { continue };
            if old.and_then(|old| values(old, &foreign.slots)).as_ref() != Some(&cells)
                && !has_parent(self.transaction, foreign, &cells)?
            {
                self.unresolved.push(Reference { child: Arc::clone(table), key, cells });
            }
        }
        self.check_backlog()
    }

    /// Queues the references to a row that has been deleted or whose key has changed.
    fn find_orphans(&mut self, table: &Table, old: &Bytes, new: Option<&Bytes>) -> Result<()> {
        if !self.children.contains_key(&table.name) {
            self.children.insert(
                table.name.clone(),
                self.transaction.catalog.references_to(&table.name).into(),
            );
        }
        for (child, key) in &*Arc::clone(&self.children[&table.name]) {
            let slots = &child.foreign_keys[*key].parent_slots;
            let moved = new.map(|new| {
                slots.iter().flat_map(|slot| cell::cell(new, *slot)).copied().collect::<Vec<_>>()
            });
            // A cascade also passes on a change to an equal value, such as that from 1.5 to 1.50.
            let is_kept = new.is_some_and(|new| match child.foreign_keys[*key].on_update {
                ReferentialAction::Cascade => {
                    slots.iter().all(|it| cell::cell(old, *it) == cell::cell(new, *it))
                }
                _ => values(old, slots) == values(new, slots),
            });
            let Some(cells) = values(old, slots).filter(|_| !is_kept) else { continue };
            let reference =
                Reference { child: self.transaction.table(&child.name)?, key: *key, cells };
            if referencing_rows(self.transaction, &reference).next().is_some() {
                self.orphaned.push_back((reference, moved));
            }
        }
        self.check_backlog()
    }

    fn check_backlog(&self) -> Result<()> {
        if self.unresolved.len() + self.orphaned.len() + self.transaction.deferred.len()
            > PENDING_REFERENCES_MAX
        {
            return Err(too_large(format!(
                "more than {PENDING_REFERENCES_MAX} foreign key values wait for a check or cascade"
            )));
        }
        Ok(())
    }

    /// Executes the referential actions, and checks the foreign keys that are not deferred.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.finish_load()?;
        while let Some((reference, moved)) = self.orphaned.pop_front() {
            self.follow(reference, moved.as_deref())?;
        }
        for reference in self.unresolved {
            if self.transaction.constraints.defers(&reference) {
                Arc::make_mut(&mut self.transaction.deferred).push(reference);
            } else {
                check_reference(self.transaction, &reference)?;
            }
        }
        Ok(())
    }

    /// Applies the action of a foreign key to the rows whose parent has been deleted or has `moved` to another key.
    fn follow(&mut self, reference: Reference, moved: Option<&[u8]>) -> Result<()> {
        let child = Arc::clone(&reference.child);
        let foreign = &child.foreign_keys[reference.key];
        let action = if moved.is_some() { foreign.on_update } else { foreign.on_delete };
        let batches = rows::batches(referencing_rows(self.transaction, &reference));
        for batch in batches.take_while(|_| action != ReferentialAction::NoAction) {
            let (_, old) = batch?;
            let value = |(position, slot): (usize, &usize)| match (action, moved) {
                (ReferentialAction::Cascade, Some(moved)) => {
                    let column_type = self.transaction.catalog.tables[&foreign.parent].columns
                        [foreign.parent_slots[position]]
                        .column_type;
                    let keys = rows::decode_cells(
                        old.iter().map(|_| cell::cell(moved, position)),
                        column_type,
                    )?;
                    child.assign(*slot, keys, &column_type.sql_type(), &self.planner.environment)
                }
                (ReferentialAction::SetDefault, _) => self.defaults(&child, *slot, old.len()),
                _ => Ok(nulls(&child, *slot, old.len())),
            };
            let new = match (action, moved) {
                (ReferentialAction::Restrict, _) => return Err(violation(&reference)),
                (ReferentialAction::Cascade, None) => Vec::new(),
                _ => {
                    let values = foreign.slots.iter().enumerate().map(|it| Ok((*it.1, value(it)?)));
                    self.changed_rows(&child, &old, values.collect::<Result<_>>()?)?
                }
            };
            for (index, old) in old.iter().enumerate() {
                self.replace(&child, Some(old), new.get(index))?;
            }
        }
        self.unresolved.push(reference);
        Ok(())
    }
}

fn nulls(table: &Table, slot: usize, count: usize) -> ArrayRef {
    new_null_array(&table.columns[slot].column_type.sql_type().arrow(), count)
}

/// Checks the deferred foreign keys of a transaction.
pub(crate) fn check_deferred(transaction: &mut Transaction) -> Result<()> {
    std::mem::take(&mut transaction.deferred)
        .iter()
        .try_for_each(|reference| check_reference(transaction, reference))
}

/// Checks the waiting foreign keys that are no longer deferred.
pub(crate) fn check_immediate(transaction: &mut Transaction) -> Result<()> {
    let (later, now): (Vec<_>, Vec<_>) =
        transaction.deferred.iter().cloned().partition(|it| transaction.constraints.defers(it));
    transaction.deferred = Arc::new(later);
    now.iter().try_for_each(|reference| check_reference(transaction, reference))
}

/// Checks that a parent row exists, or that no row refers to it.
pub(crate) fn check_reference(transaction: &Transaction, reference: &Reference) -> Result<()> {
    let foreign = &reference.child.foreign_keys[reference.key];
    if has_parent(transaction, foreign, &reference.cells)?
        || referencing_rows(transaction, reference).next().transpose()?.is_none()
    {
        return Ok(());
    }
    Err(violation(reference))
}

fn duplicate_key(table: &Table, index: &Index, key: &[u8]) -> pyralog_engine::failure::Failure {
    let slots: Vec<_> = index.slots.iter().map(|it| table.indexed_column(*it)).collect();
    let values = table.describe(&slots, cell::cells(key).skip(1));
    let (name, constraint) = (&table.name, index.name.as_deref().unwrap_or_default());
    fail(
        "23505",
        format!("the key {values} of `{name}` violates the unique constraint `{constraint}`"),
    )
    .violating(table, constraint, format!("Key {values} already exists."))
}

fn violation(Reference { child, key, cells }: &Reference) -> pyralog_engine::failure::Failure {
    let ForeignKey { name, slots, parent, .. } = &child.foreign_keys[*key];
    let (table, values) = (&child.name, child.describe(slots, cell::cells(cells)));
    fail(
        "23503",
        format!(
            "the key {values} of `{table}` violates the foreign key `{name}`: it needs its row in `{parent}`"
        ),
    ).violating(child, name, format!("Key {values} is not present in table \"{parent}\"."))
}

/// Returns some cells of a row, unless one of them is null.
fn values(row: &[u8], slots: &[usize]) -> Option<Vec<u8>> {
    let mut cells = Vec::new();
    push_cells(&mut cells, row, slots).then_some(cells)
}

fn has_parent(transaction: &Transaction, foreign: &ForeignKey, cells: &[u8]) -> Result<bool> {
    let parent = transaction.table(&foreign.parent)?;
    let key = parent
        .unique_index(&foreign.parent_slots)
        .expect("a referenced index cannot be dropped")
        .prefix(&parent.referenced_key(&foreign.parent_slots, cells));
    transaction.guard_existence(&key);
    Ok(transaction.peek(&key)?.is_some())
}

fn referencing_rows(
    transaction: &Transaction,
    Reference { child, key, cells }: &Reference,
) -> crate::storage::Entries {
    let ForeignKey { slots, parent, parent_slots, .. } = &child.foreign_keys[*key];
    let index = child.indexes.iter().position(|index| index.slots.starts_with(slots));
    let index = index.expect("every foreign key has an index");
    match transaction.table(parent) {
        Ok(parent) => referring_rows(transaction, (child, index), (&parent, parent_slots), cells),
        Err(failure) => Box::new(std::iter::once(Err(failure))),
    }
}
