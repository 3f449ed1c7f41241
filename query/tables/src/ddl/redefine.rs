//! Replaces the definition of a table, and brings its rows and indexes in line with it.
//!
//! A change that affects the rows writes them again under new ids. Any other change reads the rows only if it adds an index
//! or a constraint.

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::GeneratedAs;
use pyralog_engine::failure::Failure;
use pyralog_search::Method;

use super::Ddl;
use super::backfill::Rewrite;
use crate::access::Access;
use crate::catalog::{Column, Fill, Index, Model, SearchIndex, Table, push_cells};
use crate::cell::StorageId;
use crate::column_type::ColumnType;
use crate::error::{Result, fail};
use crate::expression::Expression;
use crate::rows::batches;
use crate::storage::Isolation;

impl Ddl<'_> {
    /// Saves a table. `converted` has the expressions over the old rows that give the new values of some slots.
    pub(super) fn redefine(
        &mut self,
        old: Option<&Arc<Table>>,
        mut table: Table,
        converted: &[(usize, Expression)],
    ) -> Result<Arc<Table>> {
        if old.is_some_and(|old| table.model.is_rdf() && !crate::rdf::keeps_quads(old, &table)) {
            return Err(crate::rdf::not_a_table(&table));
        }
        table.search_indexes.iter().try_for_each(|it| check_search_index(&table, it))?;
        self.add_internals(&mut table)?;
        old.map_or(Ok(()), |old| check_feed_keys(old, &table))?;
        self.transaction.catalog.name_sequences(&mut table);
        let added = old.map_or(&[][..], |old| &table.columns[old.columns.len()..]);
        let changes_rows = !converted.is_empty() || added.iter().any(|it| it.fill != Fill::Null);
        if let Some(old) = old.filter(|_| !changes_rows && table.primary().id == StorageId::CATALOG)
            && self.has_keys_of(old, &table.primary().slots)?
        {
            table.indexes[0].id = old.primary().id;
        }
        let rewrites = changes_rows || table.primary().id == StorageId::CATALOG;
        for index in
            table.indexes.iter_mut().filter(|index| rewrites || index.id == StorageId::CATALOG)
        {
            index.id = self.new_id()?;
        }
        let table = self.transaction.save_table(table)?;
        for (slot, fill) in table.rules(self.planner)?.fills.iter().enumerate() {
            // A stored expression may rely on any cast, and keeps its meaning.
            let column = &table.columns[slot];
            let is_stored = old
                .and_then(|it| it.columns.get(slot))
                .is_some_and(|it| it.column_type == column.column_type && it.fill == column.fill);
            fill.iter()
                .filter(|_| !is_stored)
                .try_for_each(|it| column.column_type.accept(&it.sql_type))?;
        }
        self.check_key_types(&table)?;
        let Some(old) = old else { return Ok(table) };
        for index in
            old.indexes.iter().filter(|index| table.indexes.iter().all(|it| it.id != index.id))
        {
            self.discard(index.id)?;
        }
        if rewrites {
            self.rewrite(old, &table, converted)?;
        } else {
            self.validate(old, &table)?;
        }
        for (child, _) in self
            .transaction
            .catalog
            .references_to(&table.name)
            .iter()
            .filter(|_| !converted.is_empty())
        {
            self.check_key_types(child)?;
            self.validate(&Table { foreign_keys: Vec::new(), ..(**child).clone() }, child)?;
        }
        Ok(table)
    }

    /// Returns whether every row is stored under the values of these columns. That is so if a table without a primary key was
    /// loaded with the values 1, 2, 3 and so on, which equal its row ids.
    fn has_keys_of(&self, table: &Arc<Table>, slots: &[usize]) -> Result<bool> {
        let (id, mut cells) = (table.primary().id, Vec::new());
        if let [slot] = slots
            && !self.transaction.has_changed(id)
            && self.transaction.snapshot.is_key_column(id, *slot)?
        {
            Access::all(table).guard(self.transaction);
            return Ok(true);
        }
        for entry in Access::all(table).read(self.transaction, table, Isolation::Serializable) {
            let (key, row) = entry?;
            cells.clear();
            if !push_cells(&mut cells, &row, slots) || key[StorageId::BYTES..] != cells {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the row ids of a table without a primary key, and an index for each foreign key. Removes the internal columns and
    /// indexes that are no longer needed.
    fn add_internals(&self, table: &mut Table) -> Result<()> {
        if table.primary().slots.is_empty() {
            let fill = self.identity(&[], Some(GeneratedAs::Always))?;
            table.indexes[0].slots = vec![table.add_column(Column {
                name: None,
                column_type: ColumnType::BigInt,
                is_required: false,
                fill,
            })?];
        }
        let (declared, internal): (Vec<_>, Vec<_>) =
            table.indexes.drain(..).partition(|it| it.name.is_some() || it.is_unique);
        table.indexes = declared;
        for key in &table.foreign_keys {
            if !table.indexes.iter().any(|index| index.slots.starts_with(&key.slots)) {
                let existing = internal.iter().find(|index| index.slots == key.slots).cloned();
                table
                    .indexes
                    .push(existing.unwrap_or_else(|| Index::internal(key.slots.clone(), false)));
            }
        }
        for slot in 0..table.columns.len() {
            if table.columns[slot].name.is_none() && !table.is_indexed(slot) {
                table.columns[slot].fill = Fill::Dropped;
            }
        }
        Ok(())
    }

    fn check_key_types(&self, table: &Table) -> Result<()> {
        let mut indexed = table.indexes.iter().flat_map(|it| &it.slots);
        if indexed.any(|slot| table.columns[*slot].column_type.is_tensor()) {
            return Err(crate::error::unsupported("a tensor in a key or an index"));
        }
        for key in &table.foreign_keys {
            let parent = self.transaction.table(&key.parent)?;
            for (own, other) in key.slots.iter().zip(&key.parent_slots) {
                let (own, other) =
                    (table.columns[*own].column_type, parent.columns[*other].column_type);
                if !own.has_cells_of(other) {
                    return Err(fail(
                        "42804",
                        format!("the foreign key `{}` cannot compare {own} with {other}", key.name),
                    ));
                }
            }
        }
        Ok(())
    }

    fn rewrite(
        &mut self,
        old: &Arc<Table>,
        table: &Arc<Table>,
        converted: &[(usize, Expression)],
    ) -> Result<()> {
        let entries = Access::all(old).read(self.transaction, old, Isolation::Serializable);
        let rewrite = Rewrite {
            table: Arc::clone(table),
            old_columns: old.columns.len(),
            converted: converted.to_vec(),
        };
        self.record_rewrite(old, rewrite.clone());
        let mut writer = self.writer();
        for batch in batches(entries) {
            writer.store_new(table, &rewrite.apply(&writer, &batch?.1)?)?;
        }
        writer.finish()
    }

    /// Builds the indexes that `old` lacks, and checks the rows if it lacks a constraint.
    fn validate(&mut self, old: &Table, table: &Arc<Table>) -> Result<()> {
        self.backfill(table);
        let indexes: Vec<_> = table
            .indexes
            .iter()
            .filter(|index| old.indexes.iter().all(|it| it.id != index.id))
            .collect();
        let is_new_required = |(slot, column): (usize, &Column)| {
            column.is_required
                && !table.primary().slots.contains(&slot)
                && old.columns.get(slot).is_none_or(|it| !it.is_required)
        };
        let has_checks = table.checks.len() > old.checks.len()
            || table.columns.iter().enumerate().any(is_new_required);
        let has_keys = table.foreign_keys.len() > old.foreign_keys.len();
        if indexes.is_empty() && !has_checks && !has_keys {
            return Ok(());
        }
        let (rules, entries) = (
            table.rules(self.planner)?,
            Access::all(table).read(self.transaction, table, Isolation::Serializable),
        );
        let mut writer = self.writer();
        for batch in batches(entries) {
            let (_, rows) = batch?;
            rules.check(table, writer.inputs().on(&rows))?;
            writer.add_entries(table, &indexes, &rows)?;
            if has_keys {
                rows.iter().try_for_each(|row| writer.check_references(table, None, row))?;
            }
        }
        writer.finish()
    }
}

fn check_search_index(
    table: &Table,
    SearchIndex { name, slot, method }: &SearchIndex,
) -> Result<()> {
    let needed = match (method, table.columns[*slot].column_type) {
        _ if table.model == Model::Keyspace || table.model.is_rdf() => {
            return Err(crate::error::unsupported("a search index on a keyspace or an RDF store"));
        }
        (Method::Inverted(_), ColumnType::Text | ColumnType::Varchar(_)) => return Ok(()),
        (Method::Hnsw(_), ColumnType::Tensor(it))
            if it.is_vector() && it.dimensions().is_some() =>
        {
            return Ok(());
        }
        (Method::Inverted(_), _) => "text or varchar",
        (Method::Hnsw(_), _) => "vector(n) or halfvec(n), with its dimensions",
    };
    Err(fail(
        "42804",
        format!("the index `{name}` needs `{}` to have the type {needed}", table.label(*slot)),
    ))
}

/// Rejects a definition that would change the keys of a table's feed. Its consumers would keep the rows under the old keys.
fn check_feed_keys(old: &Table, new: &Table) -> Result<()> {
    let is_changed = |slot: &usize| {
        let types = [old, new].map(|it| it.columns[*slot].column_type);
        types[0] != types[1]
            && !types.iter().all(|it| it.is_integer())
            && !types.iter().all(|it| matches!(it, ColumnType::Text | ColumnType::Varchar(_)))
    };
    let [before, after] = [old, new].map(|table| {
        let slots = table.primary().slots.iter();
        slots.map(|slot| (*slot, &table.columns[*slot].name)).collect::<Vec<_>>()
    });
    if old.feed.is_some() && (before != after || old.primary().slots.iter().any(is_changed)) {
        return Err(changed_feed_keys());
    }
    Ok(())
}

pub(super) fn changed_feed_keys() -> Failure {
    fail("2BP01", "this change of the primary key would change the keys of the change feed")
        .hint("drop the change feed, and create another one afterwards")
}
