//! `CREATE VIEW` and `DROP VIEW`, and the protection of what views use.

use datafusion::sql::sqlparser::ast::{
    AlterTableOperation as Operation, CreateView, DropBehavior, ObjectName, Statement as Sql,
};

use super::Ddl;
use crate::dialect::table_name;
use crate::error::{Result, fail, too_large};
use crate::limits::TABLES_MAX;
use crate::view::StoredView;

/// Returns whether a statement also drops the views that depend on what it drops.
pub(super) fn cascades(sql: &Sql) -> bool {
    match sql {
        Sql::Drop { cascade, .. } => *cascade,
        Sql::AlterTable(alter) => alter.operations.iter().all(|it| {
            matches!(it, Operation::DropColumn { drop_behavior: Some(DropBehavior::Cascade), .. })
        }),
        _ => false,
    }
}

impl Ddl<'_> {
    /// Stores a view, and gives it its number.
    pub(crate) fn create_view(&mut self, create: &CreateView, mut view: StoredView) -> Result<()> {
        let (catalog, name) = (&self.transaction.catalog, &view.name);
        view.number = match catalog.views.get(name) {
            Some(_) if create.or_replace && catalog.view_reads(&view.sources, name) => {
                return Err(fail("42P17", format!("the view `{name}` would read itself")));
            }
            Some(old) if create.or_replace && view.columns.starts_with(&old.columns) => old.number,
            Some(_) if create.or_replace => {
                let text = format!(
                    "the new query must keep the names and the types of the columns of `{name}`"
                );
                return Err(fail("42P16", text).hint("drop the view first"));
            }
            _ if create.if_not_exists && self.is_taken(name) => return Ok(()),
            _ if catalog.views.len() >= TABLES_MAX => {
                return Err(too_large(format!("a database can have {TABLES_MAX} views")));
            }
            _ => self.unused(name.clone()).and_then(|_| self.new_id())?.0,
        };
        self.transaction.save_view(view)
    }

    pub(super) fn drop_views(&mut self, names: &[ObjectName], may_be_missing: bool) -> Result<()> {
        for name in names {
            let (name, catalog) = (table_name(name)?, &self.transaction.catalog);
            if catalog.views.contains_key(&name) {
                self.transaction.remove_view(&name)?;
            } else if catalog.tables.contains_key(&name) {
                return Err(fail("42809", format!("`{name}` is not a view")).hint("use DROP TABLE"));
            } else if !may_be_missing {
                return Err(fail("42P01", format!("there is no view `{name}`")));
            }
        }
        Ok(())
    }

    /// Drops the views that have lost something that they use, or fails unless `cascades` is set.
    pub(super) fn check_views(&mut self, cascades: bool) -> Result<()> {
        while let Some(name) = self.transaction.catalog.broken_view().map(str::to_owned) {
            if !cascades {
                let text = format!("the view `{name}` depends on what would be dropped or changed");
                return Err(fail("2BP01", text).hint("drop the view first, or add CASCADE to DROP"));
            }
            self.transaction.remove_view(&name)?;
        }
        Ok(())
    }
}
