//! `CREATE SCHEMA CATEGORY` and `DROP SCHEMA CATEGORY`.

use std::collections::BTreeSet;

use super::Ddl;
use crate::catalog::Index;
use crate::category::syntax::{ArrowDeclaration, Declaration};
use crate::category::{Arrow, Category};
use crate::dialect::checked;
use crate::error::{Result, fail, too_large};
use crate::limits::{CATEGORIES_MAX, CATEGORY_RULES_MAX, PATH_ARROWS_MAX};

impl Ddl<'_> {
    /// Creates a category. The commit checks the existing rows.
    pub(crate) fn create_category(&mut self, declaration: &Declaration) -> Result<()> {
        let Declaration { name, objects, arrows, equations, is_enforced } = declaration;
        let categories = &self.transaction.catalog.categories;
        if categories.contains_key(name) {
            return Err(fail("42710", format!("the schema category `{name}` already exists")));
        }
        if categories.len() >= CATEGORIES_MAX
            || arrows.len() + equations.len() > CATEGORY_RULES_MAX
            || equations.iter().flat_map(|it| &it.paths).any(|path| path.len() > PATH_ARROWS_MAX)
        {
            return Err(too_large(format!(
                "a database can have {CATEGORIES_MAX} categories, a category {CATEGORY_RULES_MAX} arrows and equations, \
                 and a path {PATH_ARROWS_MAX} arrows"
            )));
        }
        let mut seen = BTreeSet::new();
        let mut names = arrows.iter().map(|it| &it.name).chain(equations.iter().map(|it| &it.name));
        if let Some(name) = names.find(|name| !seen.insert(*name)) {
            return Err(fail("42710", format!("two arrows or equations have the name `{name}`")));
        }
        let arrows =
            arrows.iter().map(|it| self.create_arrow(name, it)).collect::<Result<Vec<_>>>()?;
        let targets = arrows.iter().filter_map(|it| Some(&it.target.as_ref()?.0));
        let objects = objects.iter().chain(arrows.iter().map(|it| &it.source)).chain(targets);
        let category = Category {
            name: checked(name.clone())?,
            objects: objects.cloned().collect(),
            arrows,
            equations: equations.clone(),
            is_enforced: *is_enforced,
            migrations: Vec::new(),
        };
        // Transactions that change these tables without knowing of the category must conflict with it.
        for name in &category.objects {
            let table = self.transaction.table(name)?;
            self.transaction.save_table((*table).clone())?;
        }
        category.check(&self.transaction.catalog)?;
        self.transaction.save_category(category)
    }

    fn create_arrow(&mut self, category: &str, arrow: &ArrowDeclaration) -> Result<Arrow> {
        let (name, old) = (checked(arrow.name.clone())?, self.transaction.table(&arrow.source)?);
        let mut table = (*old).clone();
        let slot = self.indexed_slot(&mut table, &arrow.value)?;
        let index = self.index_name(&table, Some(format!("{category}_{name}_arrow")), &[], "")?;
        table
            .indexes
            .push(Index { name: Some(index.clone()), ..Index::internal(vec![slot], false) });
        self.redefine(Some(&old), table, &[])?;
        let target = arrow.target.as_ref().map(|(target, column)| {
            let table = self.transaction.table(target)?;
            match (column, &table.primary().slots[..]) {
                (Some(column), _) => table.slot(column),
                (None, [slot]) if table.primary().name.is_some() => Ok(*slot),
                _ => Err(fail(
                    "42830",
                    format!("the arrow `{name}` needs a unique column of `{target}`"),
                )),
            }
            .map(|slot| (target.clone(), slot))
        });
        let target = target.transpose()?;
        Ok(Arrow {
            name,
            source: arrow.source.clone(),
            index,
            target,
            is_partial: arrow.is_partial,
        })
    }

    pub(crate) fn drop_category(&mut self, name: &str) -> Result<()> {
        let category = self.transaction.catalog.category(name)?.clone();
        self.transaction.remove_category(name)?;
        category.arrows.iter().try_for_each(|arrow| self.drop_index(&arrow.index, false, false))
    }

    /// Makes the categories follow a table to its new name.
    pub(super) fn rename_object(&mut self, old: &str, new: &str) -> Result<()> {
        for category in self.transaction.catalog.categories.clone().into_values() {
            if category.objects.contains(old) {
                let mut category = (*category).clone();
                category.rename_object(old, new);
                self.transaction.save_category(category)?;
            }
        }
        Ok(())
    }
}
