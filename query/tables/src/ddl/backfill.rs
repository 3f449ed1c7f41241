//! Repeats the work of a change of definitions for the rows that other transactions have changed meanwhile.
//!
//! A statement records its passes over each table. To catch up, it removes the entries that it has made for the earlier version
//! of each changed row, sends the current version through the same passes, and checks the constraints.

use std::sync::Arc;

use super::Ddl;
use super::migrate::Step;
use crate::catalog::{Catalog, Fill, Index, Reference, Table};
use crate::category::verify::enforce_since;
use crate::cell::{self, Bytes, NULL, StorageId};
use crate::error::{Result, conflict};
use crate::expression::Expression;
use crate::rows::batches;
use crate::storage::{Isolation, Snapshot, Transaction};
use crate::writer::{Writer, check_deferred, check_reference};

/// The work of a statement on the rows of one table.
#[derive(Clone)]
pub(crate) struct Backfill {
    /// The id of the rows before the statement.
    source: StorageId,
    /// The id of the rows after the passes.
    target: StorageId,
    passes: Vec<Pass>,
}

#[derive(Clone)]
enum Pass {
    Rewrite(Rewrite),
    /// A step of a migration has been classified as lossless on the rows of this definition.
    Lossless(Step, Arc<Table>),
}

/// The conversion of rows to a new definition.
#[derive(Clone)]
pub(super) struct Rewrite {
    pub(super) table: Arc<Table>,
    /// The number of columns of the previous definition. The others get their defaults.
    pub(super) old_columns: usize,
    /// The expressions over the old rows that give the new values of some slots.
    pub(super) converted: Vec<(usize, Expression)>,
}

impl Rewrite {
    pub(super) fn apply(&self, writer: &Writer<'_>, rows: &[Bytes]) -> Result<Vec<Bytes>> {
        let inputs = writer.inputs().on(rows);
        let converted = self
            .converted
            .iter()
            .map(|(slot, it)| Ok((*slot, it.assign(&self.table, *slot, inputs)?)));
        let added = (self.old_columns..self.table.columns.len())
            .map(|slot| Ok((slot, writer.defaults(&self.table, slot, rows.len())?)));
        writer.changed_rows(&self.table, rows, converted.chain(added).collect::<Result<_>>()?)
    }

    /// Returns whether a row gets the same key each time, and needs no sequence, which could not be reserved during the cutover.
    fn is_repeatable(&self) -> bool {
        let (key, added) = (&self.table.primary().slots, &self.table.columns[self.old_columns..]);
        let is_stable =
            |it: &Expression| !it.is_volatile() && it.slots().all(|it| key.contains(&it));
        added.iter().all(|column| !matches!(column.fill, Fill::Identity(_)))
            && self.converted.iter().all(|(slot, it)| !key.contains(slot) || is_stable(it))
    }
}

impl Backfill {
    /// Returns the table before and after the statement, unless the statement has dropped it.
    fn tables(&self, transaction: &Transaction) -> Option<[Arc<Table>; 2]> {
        let find = |catalog: &Catalog, id| {
            catalog.tables.values().find(|table| table.primary().id == id).cloned()
        };
        Some([
            find(&transaction.snapshot.catalog, self.source)?,
            find(&transaction.catalog, self.target)?,
        ])
    }

    /// Returns whether the statement can catch up with changes of the table.
    pub(crate) fn is_repeatable(&self, transaction: &Transaction) -> bool {
        self.tables(transaction).is_none_or(|[old, new]| old.primary().slots == new.primary().slots)
            && self.passes.iter().all(|it| !matches!(it, Pass::Rewrite(it) if !it.is_repeatable()))
    }

    /// Sends rows through the passes. A loss is a conflict, so that the statement runs again and classifies its steps anew.
    fn convert(&self, writer: &Writer<'_>, mut rows: Vec<Bytes>) -> Result<Vec<Bytes>> {
        for pass in &self.passes {
            match pass {
                Pass::Rewrite(rewrite) => rows = rewrite.apply(writer, &rows)?,
                Pass::Lossless(step, table) => {
                    if step.loss(table, writer.planner, writer.inputs().on(&rows))?.is_some() {
                        return Err(conflict());
                    }
                }
            }
        }
        Ok(rows)
    }

    /// Replaces the entries of the rows that have changed after `since`. Returns the number of these rows.
    fn catch_up(&self, writer: &mut Writer<'_>, since: &Snapshot) -> Result<u64> {
        let Some([old, new]) = self.tables(writer.transaction) else { return Ok(0) };
        let is_new = |index: &&Index| old.indexes.iter().all(|it| it.id != index.id);
        let indexes: Vec<_> = new.indexes.iter().filter(is_new).collect();
        let (latest, time_us) =
            (Arc::clone(&writer.transaction.snapshot), writer.transaction.time_us);
        // A transaction serves as a set that spills to disk.
        let (mut changed, mut count) =
            (Transaction::new(Arc::clone(&latest), Isolation::Snapshot, 0), 0);
        for key in latest.changes(self.source, since.offset) {
            changed.delete(&key?)?;
            count += 1;
        }
        // All removals come first, because rows may have exchanged unique values.
        for (snapshot, is_removal) in [(since, true), (&*latest, false)] {
            let entries = changed.changes(self.source).filter_map(|entry| {
                let row = entry.and_then(|(key, _)| Ok(snapshot.get(&key)?.map(|row| (key, row))));
                row.map(|row| row.filter(|(_, row)| !old.has_expired(row, time_us))).transpose()
            });
            for batch in batches(entries) {
                let rows = self.convert(writer, batch?.1)?;
                if is_removal {
                    rows.iter().try_for_each(|row| self.remove(writer, (&new, &indexes), row))?;
                    continue;
                }
                new.rules(writer.planner)?.check(&new, writer.inputs().on(&rows))?;
                for row in &rows {
                    indexes
                        .iter()
                        .try_for_each(|it| writer.store_entry(&new, it, None, Some(row)))?;
                    writer.check_references(&new, None, row)?;
                }
            }
        }
        Ok(count)
    }

    fn remove(
        &self,
        writer: &mut Writer<'_>,
        (table, indexes): (&Arc<Table>, &[&Index]),
        row: &Bytes,
    ) -> Result<()> {
        // The stored row differs from a new conversion if a default is random.
        let stored = if self.source == self.target {
            row.clone()
        } else {
            writer.transaction.peek(&table.primary().key(row, table))?.ok_or_else(conflict)?
        };
        indexes.iter().try_for_each(|index| writer.store_entry(table, index, Some(&stored), None))
    }
}

impl Ddl<'_> {
    /// Records that the statement depends on the rows of a table.
    pub(super) fn backfill(&mut self, table: &Table) -> &mut Backfill {
        let (all, id) = (Arc::make_mut(&mut self.transaction.backfills), table.primary().id);
        let position = all.iter().position(|it| it.target == id).unwrap_or_else(|| {
            all.push(Backfill { source: id, target: id, passes: Vec::new() });
            all.len() - 1
        });
        &mut all[position]
    }

    pub(super) fn record_rewrite(&mut self, old: &Table, rewrite: Rewrite) {
        let backfill = self.backfill(old);
        backfill.target = rewrite.table.primary().id;
        backfill.passes.push(Pass::Rewrite(rewrite));
    }

    pub(super) fn record_lossless(&mut self, step: &Step, table: &Arc<Table>) {
        self.backfill(table).passes.push(Pass::Lossless(step.clone(), Arc::clone(table)));
    }

    /// Brings the new entries from the state `since` to the transaction's snapshot, which must have the earlier entries. Returns
    /// the number of changes.
    ///
    /// # Errors
    /// Fails if a changed row violates the new definitions.
    pub(crate) fn catch_up(&mut self, since: &Snapshot) -> Result<u64> {
        let backfills = Arc::clone(&self.transaction.backfills);
        let mut writer = self.writer();
        let count =
            backfills.iter().map(|it| it.catch_up(&mut writer, since)).sum::<Result<u64>>()?;
        writer.finish()?;
        check_deferred(self.transaction)?;
        for [_, child] in backfills.iter().filter_map(|it| it.tables(self.transaction)) {
            (0..child.foreign_keys.len())
                .try_for_each(|key| self.check_parents(&child, key, since))?;
        }
        enforce_since(self.transaction, since).map(|()| count)
    }

    /// Checks that no row refers to a parent row that has disappeared after `since`.
    fn check_parents(&self, child: &Arc<Table>, key: usize, since: &Snapshot) -> Result<()> {
        let foreign = &child.foreign_keys[key];
        let parent = self.transaction.table(&foreign.parent)?;
        let index = parent.unique_index(&foreign.parent_slots).expect("a referenced index exists");
        for change in self.transaction.changes_since(index.id, since) {
            let (entry, [_, new]) = change?;
            if new.is_none() && cell::cells(&entry).all(|it| it != NULL) {
                let cells = entry[StorageId::BYTES..].to_vec();
                check_reference(
                    self.transaction,
                    &Reference { child: Arc::clone(child), key, cells },
                )?;
            }
        }
        Ok(())
    }
}
