//! `ALTER TABLE`.

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::AlterColumnOperation::SetDataType;
use datafusion::sql::sqlparser::ast::{
    AlterColumnOperation, AlterTable, AlterTableOperation as Operation, DropBehavior, Expr,
    GeneratedAs, Ident, RenameTableNameKind,
};

use super::define::{column_slots, stored_text};
use super::redefine::changed_feed_keys;
use super::{Ddl, depends};
use crate::catalog::{Column, Fill, Index, Model, Table};
use crate::column_type::ColumnType;
use crate::dialect::{checked, name, parse_expression, table_name};
use crate::error::{Result, fail, unsupported};
use crate::expression::{Expression, Scope};

/// The order in which the actions of one statement run, whatever their written order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Drop,
    Retype,
    /// The removal of a column that `USING` may read.
    DropSource,
    Other,
}

impl Phase {
    fn of(operation: &Operation, has_using: bool) -> Self {
        use AlterColumnOperation::{DropDefault, DropNotNull};
        match operation {
            Operation::AlterColumn { op: SetDataType { .. }, .. } => Self::Retype,
            Operation::DropColumn { .. } if has_using => Self::DropSource,
            Operation::DropColumn { .. }
            | Operation::DropConstraint { .. }
            | Operation::AlterColumn { op: DropDefault | DropNotNull, .. } => Self::Drop,
            _ => Self::Other,
        }
    }
}

impl Ddl<'_> {
    pub(super) fn alter_table(&mut self, alter: &AlterTable) -> Result<()> {
        let Some(mut table) = self.tables([&alter.name].into_iter(), alter.if_exists)?.pop() else {
            return Ok(());
        };
        let has_using = alter.operations.iter().any(|it| {
            matches!(it, Operation::AlterColumn { op: SetDataType { using: Some(_), .. }, .. })
        });
        let phase = |operation: &Operation| Phase::of(operation, has_using);
        let mut operations: Vec<_> = alter.operations.iter().collect();
        operations.sort_by_key(|it| phase(it));
        for step in operations.chunk_by(|a, b| [phase(a), phase(b)] == [Phase::Retype; 2]) {
            table = match step {
                [single] if phase(single) != Phase::Retype => self.alter(&table, single)?,
                _ => self.retype(&table, step)?,
            };
        }
        Ok(())
    }

    /// Changes the types of columns in one rewrite, which computes all new values from the old row.
    fn retype(&mut self, old: &Arc<Table>, operations: &[&Operation]) -> Result<Arc<Table>> {
        let (mut table, mut converted) = ((**old).clone(), Vec::new());
        let scope = Scope { planner: self.planner, tables: &[(&old.name, old)], parameters: &[] };
        for operation in operations {
            let Operation::AlterColumn { column_name, op: SetDataType { data_type, using, .. } } =
                operation
            else {
                continue;
            };
            let (slot, column_type) =
                (alterable(old, &name(column_name))?, ColumnType::from_sql(data_type)?);
            if converted.iter().any(|(other, _)| *other == slot) {
                return Err(unsupported(format!(
                    "changing the type of `{}` twice",
                    old.label(slot)
                )));
            }
            let is_indexed = old
                .indexes
                .iter()
                .any(|index| index.slots.iter().any(|it| old.indexed_column(*it) == slot));
            if is_indexed
                && (column_type == ColumnType::Jsonb)
                    != (old.columns[slot].column_type == ColumnType::Jsonb)
            {
                return Err(unsupported("changing an indexed column to or from jsonb")
                    .hint("drop the index first"));
            }
            if using
                .as_ref()
                .is_some_and(|it| !(column_type.is_integer() && is_column(it, column_name)))
                && old.feed.is_some()
                && old.primary().slots.contains(&slot)
            {
                return Err(changed_feed_keys());
            }
            let conversion = match using {
                Some(using) => {
                    check_not_generated(old, slot).and_then(|()| scope.value(using, column_type))?
                }
                None => scope.column(slot),
            };
            column_type
                .accept(&conversion.sql_type)
                .map_err(|it| it.hint("convert the values with USING"))?;
            let column = &mut table.columns[slot];
            // The new type could read the string of a default as another value.
            if let Fill::Default(default) = &mut column.fill
                && default.starts_with('\'')
                && !matches!(column.column_type, ColumnType::Text | ColumnType::Varchar(_))
            {
                *default = format!("CAST({default} AS {})", column.column_type);
            }
            column.column_type = column_type;
            converted.push((slot, conversion));
        }
        self.redefine(Some(old), table, &converted)
    }

    fn alter(&mut self, old: &Arc<Table>, operation: &Operation) -> Result<Arc<Table>> {
        let mut table = (**old).clone();
        let cascades = |behavior: &Option<DropBehavior>| *behavior == Some(DropBehavior::Cascade);
        match operation {
            Operation::AddColumn { if_not_exists: true, column_def, .. }
                if old.find_slot(&name(&column_def.name)).is_some() => {}
            Operation::AddColumn { column_def, .. } => {
                self.add_definitions(&mut table, std::slice::from_ref(column_def), &[])?;
            }
            Operation::AddConstraint { constraint, .. } => {
                self.add_constraint(&mut table, constraint)?;
            }
            Operation::DropConstraint { if_exists, name: constraint, drop_behavior } => {
                let constraint = name(constraint);
                if !*if_exists && !old.has_constraint(&constraint) {
                    return Err(fail(
                        "42704",
                        format!("table `{}` has no constraint `{constraint}`", old.name),
                    ));
                }
                table.checks.remove(&constraint);
                table.foreign_keys.retain(|it| it.name != constraint);
                self.remove_indexes(&mut table, cascades(drop_behavior), |it| {
                    it.is_constraint && it.name.as_ref() == Some(&constraint)
                })?;
            }
            Operation::DropColumn { column_names, if_exists, drop_behavior, .. } => {
                for column in column_names
                    .iter()
                    .map(name)
                    .filter(|it| !*if_exists || old.find_slot(it).is_some())
                {
                    self.drop_column(
                        &mut table,
                        alterable(old, &column)?,
                        cascades(drop_behavior),
                    )?;
                }
            }
            Operation::RenameColumn { old_column_name, new_column_name } => {
                rename_column(
                    &mut table,
                    alterable(old, &name(old_column_name))?,
                    &name(new_column_name),
                )?;
            }
            Operation::RenameTable {
                table_name: RenameTableNameKind::To(new) | RenameTableNameKind::As(new),
            } => {
                return self.rename_table(old, &self.unused(table_name(new)?)?);
            }
            Operation::AlterColumn { column_name, op } => {
                self.alter_column(&mut table, old.slot(&name(column_name))?, op)?;
            }
            Operation::ClusterBy { exprs } => table.cluster_by = column_slots(old, exprs.iter())?,
            Operation::DropClusteringKey => table.cluster_by.clear(),
            other => return Err(unsupported(format!("ALTER TABLE … {other}"))),
        }
        self.check_triggers(old, &table)?;
        self.redefine(Some(old), table, &[])
    }

    /// Fails if the module of a trigger names a column that the table loses. The trigger would read `nil` instead.
    fn check_triggers(&self, old: &Table, new: &Table) -> Result<()> {
        let modules = &self.transaction.catalog.modules.all;
        for (_, column) in old.visible().filter(|(_, it)| new.find_slot(it).is_none()) {
            let mut used = old.triggers.iter().filter_map(|it| modules.get(&it.name.module));
            if let Some(module) = used.find(|it| has_key(&it.source, column)) {
                let text = format!(
                    "the module `{}` has a trigger on `{}`, and names the column `{column}`",
                    module.name, old.name
                );
                return Err(fail("2BP01", text).hint(
                    "in one transaction, drop the module, alter the table and create the changed module",
                ));
            }
        }
        Ok(())
    }

    /// Changes a property of a column other than its type.
    fn alter_column(
        &self,
        table: &mut Table,
        slot: usize,
        operation: &AlterColumnOperation,
    ) -> Result<()> {
        match operation {
            AlterColumnOperation::SetNotNull => table.columns[slot].is_required = true,
            AlterColumnOperation::DropNotNull if table.primary().slots.contains(&slot) => {
                return Err(fail(
                    "42P16",
                    format!("the column `{}` is in the primary key", table.label(slot)),
                ));
            }
            AlterColumnOperation::DropNotNull => table.columns[slot].is_required = false,
            _ if let Err(failure) = check_not_generated(table, slot) => return Err(failure),
            AlterColumnOperation::SetDefault { value } => {
                let value = self.with_offsets(table, value, Some(table.columns[slot].column_type));
                table.columns[slot].fill = Fill::Default(value.to_string());
            }
            AlterColumnOperation::DropDefault => table.columns[slot].fill = Fill::Null,
            AlterColumnOperation::AddGenerated { generated_as, sequence_options } => {
                let options = sequence_options.as_deref().unwrap_or_default();
                table.columns[slot].fill =
                    self.identity(options, generated_as.or(Some(GeneratedAs::ByDefault)))?;
            }
            SetDataType { .. } => unreachable!("`retype` changes types"),
        }
        Ok(())
    }

    /// Removes some indexes. Foreign keys that need one of them are dropped if `cascades` is set.
    pub(super) fn remove_indexes(
        &mut self,
        table: &mut Table,
        cascades: bool,
        matches: impl Fn(&Index) -> bool,
    ) -> Result<()> {
        if matches(table.primary()) {
            if table.model != Model::Relational {
                return Err(unsupported("dropping the key of a collection or keyspace"));
            }
            table.indexes[0] = Index::internal(Vec::new(), true);
        }
        table.indexes.retain(|index| !matches(index));
        let is_lost = |slots: &[usize]| table.unique_index(slots).is_none();
        self.drop_references(&table.name, cascades, is_lost)?;
        let own: Vec<_> = table
            .foreign_keys
            .iter()
            .filter(|it| it.parent == table.name && is_lost(&it.parent_slots))
            .cloned()
            .collect();
        if let Some(key) = own.first().filter(|_| !cascades) {
            return Err(depends(&key.name));
        }
        table.foreign_keys.retain(|key| !own.contains(key));
        Ok(())
    }

    /// Drops a column, together with the constraints and indexes that use it.
    fn drop_column(&mut self, table: &mut Table, slot: usize, cascades: bool) -> Result<()> {
        let rules = self.transaction.table(&table.name)?.rules(self.planner)?;
        let uses = |expression: &Expression| expression.slots().any(|it| it == slot);
        for (other, fill) in rules.fills.iter().enumerate() {
            if fill.as_ref().is_some_and(uses) && table.columns[other].fill != Fill::Dropped {
                if let Some(name) = table.columns[other].name.as_ref().filter(|_| !cascades) {
                    return Err(depends(name));
                }
                self.drop_column(table, other, cascades)?;
            }
        }
        let checks =
            self.transaction.table(&table.name)?.checks.clone().into_keys().zip(&rules.checks);
        for (name, _) in checks.filter(|(_, check)| uses(check)) {
            table.checks.remove(&name);
        }
        table.foreign_keys.retain(|key| !key.slots.contains(&slot));
        table.cluster_by.retain(|it| *it != slot);
        table.search_indexes.retain(|it| it.slot != slot);
        table.columns[slot] = Column {
            name: None,
            is_required: false,
            fill: Fill::Dropped,
            ..table.columns[slot].clone()
        };
        self.remove_indexes(table, cascades, |index| index.slots.contains(&slot))
    }

    fn rename_table(&mut self, old: &Table, name: &str) -> Result<Arc<Table>> {
        // A reader that selects events by the name of their table would miss some.
        if old.feed.is_some() {
            return Err(unsupported("renaming a table that has a change feed")
                .hint("drop the change feed, and create a new one in the same transaction"));
        }
        self.rename_object(&old.name, name)?;
        self.transaction.remove_table(&old.name)?;
        self.transaction.save_table(Table { name: name.to_owned(), ..old.clone() })?;
        while let Some((child, key)) = self.transaction.catalog.references_to(&old.name).pop() {
            let mut child = (*child).clone();
            name.clone_into(&mut child.foreign_keys[key].parent);
            self.transaction.save_table(child)?;
        }
        self.transaction.table(name)
    }
}

/// Returns the slot of a column, unless the table's model needs the column as it is.
fn alterable(table: &Table, column: &str) -> Result<usize> {
    let fixed = match table.model {
        Model::Relational => 0,
        Model::Collection => Table::CONTENT_SLOT + 1,
        Model::Keyspace => Table::EXPIRY_SLOT + 1,
        Model::Rdf { .. } => return Err(crate::rdf::not_a_table(table)),
    };
    let slot = table.slot(column)?;
    if slot < fixed {
        Err(unsupported(format!("changing the built-in column `{column}`")))
    } else {
        Ok(slot)
    }
}

/// Returns whether Batuta source has a map key, either as a keyword or in the vector after `:keys`.
fn has_key(source: &str, key: &str) -> bool {
    let is_delimiter = |it: char| it.is_whitespace() || "()[]{},;\"'`~@".contains(it);
    let mut vectors = source.split(":keys").skip(1).filter_map(|it| it.split(']').next());
    source.split(is_delimiter).any(|word| word.strip_prefix(':') == Some(key))
        || vectors.any(|it| it.split(is_delimiter).any(|word| word == key))
}

fn check_not_generated(table: &Table, slot: usize) -> Result<()> {
    match table.columns[slot].fill {
        Fill::Null | Fill::Default(_) | Fill::Identity(_) => Ok(()),
        _ => Err(fail("42601", format!("the column `{}` is generated", table.label(slot)))),
    }
}

fn rename_column(table: &mut Table, slot: usize, new: &str) -> Result<()> {
    if table.find_slot(&checked(new.to_owned())?).is_some() {
        return Err(fail("42701", format!("table `{}` already has a column `{new}`", table.name)));
    }
    let old = table.clone();
    let generated = table
        .columns
        .iter_mut()
        .filter_map(|it| if let Fill::Generated(sql) = &mut it.fill { Some(sql) } else { None });
    for sql in generated.chain(table.checks.values_mut()) {
        *sql = stored_text(&old, &parse_expression(sql)?, |it| {
            if it == old.label(slot) { new.to_owned() } else { it }
        });
    }
    table.columns[slot].name = Some(new.to_owned());
    Ok(())
}

/// Returns whether an expression is a column, or a cast of it to an integer.
fn is_column(expr: &Expr, column: &Ident) -> bool {
    match expr {
        Expr::Cast { expr, data_type, .. } => {
            ColumnType::from_sql(data_type).is_ok_and(ColumnType::is_integer)
                && is_column(expr, column)
        }
        _ => matches!(expr, Expr::Identifier(it) if name(it) == name(column)),
    }
}
