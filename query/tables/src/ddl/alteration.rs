//! The changes of definitions that the engine's grammar lacks.

use super::Ddl;
use crate::catalog::{Fill, Identity, Table};
use crate::dialect::{checked, name, table_name};
use crate::error::{Result, fail};
use crate::sequence::{Restart, exhausted};
use crate::statement::{Alteration, IdentityChange};

impl Ddl<'_> {
    /// Executes a statement and returns its command tag.
    pub(crate) fn execute_alteration(&mut self, alteration: &Alteration) -> Result<&'static str> {
        match alteration {
            Alteration::Sequence { name, may_be_missing, change } => {
                match self
                    .transaction
                    .catalog
                    .sequence(&table_name(name)?)
                    .map(|it| (it.0.name.clone(), it.1))
                {
                    Err(_) if *may_be_missing => {}
                    found => found.and_then(|(table, slot)| {
                        self.change_identity(&table, slot, *change).map(drop)
                    })?,
                }
                Ok("ALTER SEQUENCE")
            }
            Alteration::RenameSequence { name, may_be_missing, new } => {
                let (catalog, new) = (&self.transaction.catalog, crate::dialect::name(new));
                let (mut table, slot) = match catalog.sequence(&table_name(name)?) {
                    Err(_) if *may_be_missing => return Ok("ALTER SEQUENCE"),
                    found => found.map(|it| ((**it.0).clone(), it.1))?,
                };
                if catalog.sequence(&new).is_ok() {
                    return Err(fail("42P07", format!("a sequence `{new}` already exists")));
                }
                table.sequence_names.insert(slot, self.unused(new)?);
                self.transaction.save_table(table).map(|_| "ALTER SEQUENCE")
            }
            Alteration::Identity { table, column, change } => {
                let table = self.transaction.table(&table_name(table)?)?;
                self.change_identity(&table.name, table.slot(&name(column))?, *change)
                    .map(|_| "ALTER TABLE")
            }
            Alteration::RenameConstraint { table, old, new } => {
                let mut table = (*self.transaction.table(&table_name(table)?)?).clone();
                self.rename_constraint(&mut table, &name(old), name(new))?;
                self.transaction.save_table(table).map(|_| "ALTER TABLE")
            }
            Alteration::RenameIndex { name, may_be_missing, new } => {
                let old = table_name(name)?;
                match self
                    .transaction
                    .catalog
                    .tables
                    .values()
                    .find(|it| it.has_index(&old))
                    .map(|it| (**it).clone())
                {
                    None if *may_be_missing => {}
                    None => return Err(fail("42P01", format!("there is no index `{old}`"))),
                    Some(mut table) => {
                        self.rename_constraint(&mut table, &old, crate::dialect::name(new))?;
                        self.transaction.save_table(table)?;
                    }
                }
                Ok("ALTER INDEX")
            }
        }
    }

    fn rename_constraint(&self, table: &mut Table, old: &str, new: String) -> Result<()> {
        if table.has_constraint(&checked(new.clone())?) {
            return Err(fail(
                "42710",
                format!("table `{}` already has a constraint `{new}`", table.name),
            ));
        }
        if let Some(index) = table.indexes.iter_mut().find(|it| it.name.as_deref() == Some(old)) {
            index.name = Some(self.unused(new)?);
        } else if let Some(index) = table.search_indexes.iter_mut().find(|it| it.name == old) {
            index.name = self.unused(new)?;
        } else if let Some(key) = table.foreign_keys.iter_mut().find(|it| it.name == old) {
            key.name = new;
        } else if let Some(check) = table.checks.remove(old) {
            table.checks.insert(new, check);
        } else {
            return Err(fail("42704", format!("table `{}` has no constraint `{old}`", table.name)));
        }
        Ok(())
    }

    /// Applies a call of `setval`.
    pub(crate) fn set_sequence(&mut self, restart: &Restart) -> Result<()> {
        let (table, slot, old) = self.transaction.catalog.sequence(&restart.sequence)?;
        let next = restart
            .value
            .checked_add(if restart.is_called { old.increment } else { 0 })
            .ok_or_else(exhausted)?;
        let new =
            self.change_identity(&table.name.clone(), slot, IdentityChange::Restart(Some(next)))?;
        if let Some(new) = new.filter(|_| restart.is_called) {
            self.transaction.last_values.change(|all| all.extend([(new.sequence, restart.value)]));
        }
        Ok(())
    }

    /// Changes an identity column, and returns its sequence if it still has one.
    fn change_identity(
        &mut self,
        table: &str,
        slot: usize,
        change: IdentityChange,
    ) -> Result<Option<Identity>> {
        let mut table = (*self.transaction.table(table)?).clone();
        let identity = match (&table.columns[slot].fill, change) {
            (Fill::Identity(old), IdentityChange::Restart(restart)) => {
                let new = Identity { sequence: self.new_id()?, restart, ..*old };
                self.transaction
                    .last_values
                    .change(|all| all.extend(all.get(&old.sequence).map(|it| (new.sequence, *it))));
                Some(new)
            }
            (Fill::Identity(old), IdentityChange::Retype) => Some(*old),
            (Fill::Identity(_), IdentityChange::Drop { .. }) => None,
            (_, IdentityChange::Drop { may_be_missing: true }) => return Ok(None),
            _ => {
                return Err(fail(
                    "55000",
                    format!("the column `{}` is not an identity column", table.label(slot)),
                ));
            }
        };
        table.columns[slot].fill = identity.map_or(Fill::Null, Fill::Identity);
        self.transaction.catalog.name_sequences(&mut table);
        self.transaction.save_table(table).map(|_| identity)
    }
}
