//! Statements that define tables, indexes and privileges. They are transactional, like changes of rows.

mod alter;
mod alteration;
pub(crate) mod backfill;
mod category;
mod define;
mod instants;
pub(crate) mod migrate;
mod redefine;
mod view;

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{
    Action as SqlAction, CascadeOption, CreateIndex, CreateTable, Expr, GrantObjects, Grantee,
    GranteeName, IndexType, ObjectName, ObjectType, Privileges, Statement as Sql, Truncate,
    TruncateIdentityOption, WrappedCollection,
};
use pyralog_engine::bridge::wait_for;
use pyralog_engine::search::definition::search_index;

use crate::catalog::{Column, Fill, Index, Model, Privilege, SearchIndex, Table};
use crate::cell::StorageId;
use crate::column_type::ColumnType;
use crate::dialect::{checked, last_name, parse_expression, table_name};
use crate::error::{Result, fail, storage, too_large, unsupported};
use crate::expression::Planner;
use crate::feed;
use crate::limits::TABLES_MAX;
use crate::maintenance::Garbage;
use crate::storage::{Database, Transaction};
use crate::writer::{Writer, check_deferred};

/// The context of a statement that changes the catalog.
pub(crate) struct Ddl<'a> {
    pub(crate) transaction: &'a mut Transaction,
    database: &'a Database,
    planner: &'a Planner,
}

impl<'a> Ddl<'a> {
    pub(crate) fn new(
        transaction: &'a mut Transaction,
        database: &'a Database,
        planner: &'a Planner,
    ) -> Result<Self> {
        transaction.guard_range(&StorageId::CATALOG.range());
        // These checks refer to the current definitions.
        check_deferred(transaction)?;
        Ok(Self { transaction, database, planner })
    }

    /// Executes a statement and returns its command tag.
    pub(crate) fn execute(&mut self, sql: &Sql) -> Result<&'static str> {
        let tag = match sql {
            Sql::CreateTable(create) => {
                self.create_table(create, Model::Relational, &[]).map(|_| "CREATE TABLE")?
            }
            Sql::CreateIndex(create) => self.create_index(create).map(|()| "CREATE INDEX")?,
            Sql::AlterTable(alter) => self.alter_table(alter).map(|()| "ALTER TABLE")?,
            Sql::Truncate(truncate) => self.truncate(truncate).map(|()| "TRUNCATE TABLE")?,
            Sql::Drop { object_type: ObjectType::Table, if_exists, names, cascade, .. } => {
                let tables = self.tables(names.iter(), *if_exists)?;
                self.drop_tables(&tables, *cascade).map(|()| "DROP TABLE")?
            }
            Sql::Drop { object_type: ObjectType::Index, if_exists, names, cascade, .. } => names
                .iter()
                .try_for_each(|name| self.drop_index(&last_name(name), *if_exists, *cascade))
                .map(|()| "DROP INDEX")?,
            Sql::Drop { object_type: ObjectType::View, if_exists, names, .. } => {
                self.drop_views(names, *if_exists).map(|()| "DROP VIEW")?
            }
            Sql::Grant(it) if !it.with_grant_option => self
                .grant(&it.privileges, it.objects.as_ref(), &it.grantees, true)
                .map(|()| "GRANT")?,
            Sql::Revoke(it) => self
                .grant(&it.privileges, it.objects.as_ref(), &it.grantees, false)
                .map(|()| "REVOKE")?,
            _ => return Err(unsupported("this form of the statement")),
        };
        self.check_views(view::cascades(sql))?;
        self.transaction.catalog.check_graphs()?;
        self.transaction.catalog.check_categories().map(|()| tag)
    }

    fn writer(&mut self) -> Writer<'_> {
        Writer::new(self.transaction, self.database, self.planner)
    }

    /// Returns an id that has never been used.
    fn new_id(&self) -> Result<StorageId> {
        let number = wait_for(self.database.next_values(StorageId::CATALOG, 1))?.start;
        Ok(StorageId(u32::try_from(number + i64::from(StorageId::FIRST_TABLE.0)).map_err(storage)?))
    }

    /// Leaves the keys of a table or index to the background cleaning.
    fn discard(&mut self, id: StorageId) -> Result<()> {
        Garbage::Dropped.mark(self.transaction, id)
    }

    fn tables<'n>(
        &self,
        names: impl Iterator<Item = &'n ObjectName>,
        may_be_missing: bool,
    ) -> Result<Vec<Arc<Table>>> {
        let names = names.map(table_name).collect::<Result<Vec<_>>>()?;
        let wanted = names
            .iter()
            .filter(|name| !may_be_missing || self.transaction.catalog.tables.contains_key(*name));
        wanted.map(|name| self.transaction.table(name)).collect()
    }

    /// Returns whether a table, a view or an index has this name.
    fn is_taken(&self, name: &str) -> bool {
        let mut tables = self.transaction.catalog.tables.values();
        self.transaction.catalog.views.contains_key(name)
            || tables.any(|table| table.name == name || table.has_index(name))
    }

    fn unused(&self, name: String) -> Result<String> {
        if self.is_taken(&name) {
            Err(fail("42P07", format!("a table or index `{name}` already exists")))
        } else {
            checked(name)
        }
    }

    /// Creates a table. `queried` has the columns of `CREATE TABLE … AS`. Returns `None` if the table exists and may do so.
    pub(crate) fn create_table(
        &mut self,
        create: &CreateTable,
        model: Model,
        queried: &[(String, ColumnType)],
    ) -> Result<Option<Arc<Table>>> {
        let name = table_name(&create.name)?;
        if create.if_not_exists && self.is_taken(&name) {
            return Ok(None);
        }
        if create.or_replace
            || create.temporary
            || create.like.is_some()
            || create.clone.is_some()
            || create.inherits.is_some()
            || create.partition_by.is_some()
            || create.partition_of.is_some()
        {
            return Err(unsupported(
                "OR REPLACE, TEMPORARY, LIKE, INHERITS or PARTITION for a table of a database",
            ));
        }
        if self.transaction.catalog.tables.len() >= TABLES_MAX {
            return Err(too_large(format!("a database can have {TABLES_MAX} tables")));
        }
        let mut table = Table {
            name: self.unused(name)?,
            number: self.new_id()?.0,
            model,
            indexes: vec![Index::internal(Vec::new(), true)],
            ..Table::default()
        };
        for (name, column_type) in queried.iter().filter(|_| create.columns.is_empty()) {
            table.add_column(Column {
                name: Some(name.clone()),
                column_type: *column_type,
                is_required: false,
                fill: Fill::Null,
            })?;
        }
        self.add_definitions(&mut table, &create.columns, &create.constraints)?;
        if model == Model::Keyspace {
            let slot = table.slot("version")?;
            table.columns[slot].fill = Fill::Version;
        } else if model.is_rdf() {
            table.columns[crate::rdf::KEY_SLOT].name = None;
        }
        if let Some(
            WrappedCollection::NoWrapping(columns) | WrappedCollection::Parentheses(columns),
        ) = &create.cluster_by
        {
            table.cluster_by = define::column_slots(&table, columns.iter())?;
        }
        self.redefine(None, table, &[]).map(Some)
    }

    fn create_index(&mut self, create: &CreateIndex) -> Result<()> {
        let old = self.transaction.table(&table_name(&create.table_name)?)?;
        let (mut table, name) = ((*old).clone(), create.name.as_ref().map(last_name));
        if create.if_not_exists && name.as_ref().is_some_and(|name| self.is_taken(name)) {
            return Ok(());
        }
        if let Some((method, expr)) = search_index(create)? {
            let slot = self.indexed_slot(&mut table, expr)?;
            let name = self.index_name(&table, name, &[slot], "idx")?;
            table.search_indexes.push(SearchIndex { name, slot, method });
            return self.redefine(Some(&old), table, &[]).map(drop);
        }
        if let Some(method) =
            create.using.as_ref().filter(|it| !matches!(it, IndexType::BTree | IndexType::Hash))
        {
            return Err(unsupported(format!("the index method {method}"))
                .hint("use btree, inverted for text, or hnsw for vectors"));
        }
        if create.nulls_distinct == Some(false) {
            return Err(unsupported("NULLS NOT DISTINCT"));
        }
        let partial = create
            .predicate
            .as_ref()
            .filter(|_| create.unique)
            .map(|it| parse_expression(&Index::partial_column(it)));
        let expressions: Vec<Expr> = create
            .columns
            .iter()
            .map(|it| Ok(it.column.expr.clone()))
            .chain(partial)
            .collect::<Result<_>>()?;
        let slots = expressions
            .iter()
            .map(|expr| self.indexed_slot(&mut table, expr))
            .collect::<Result<Vec<_>>>()?;
        let name = self.index_name(&table, name, &slots, "idx")?;
        let is_descending = |at: &usize| create.columns[*at].column.options.asc == Some(false);
        let descending = (0..create.columns.len()).filter(is_descending).collect();
        table.indexes.push(Index {
            name: Some(name),
            descending,
            ..Index::internal(slots, create.unique)
        });
        self.redefine(Some(&old), table, &[]).map(drop)
    }

    fn drop_index(&mut self, name: &str, may_be_missing: bool, cascades: bool) -> Result<()> {
        let Some(old) =
            self.transaction.catalog.tables.values().find(|it| it.has_index(name)).cloned()
        else {
            return if may_be_missing {
                Ok(())
            } else {
                Err(fail("42704", format!("there is no index `{name}`")))
            };
        };
        let (mut table, is_named) = ((*old).clone(), |it: &Index| it.name.as_deref() == Some(name));
        if old.indexes.iter().any(|it| is_named(it) && it.is_constraint) {
            return Err(fail("2BP01", format!("`{name}` belongs to a constraint"))
                .hint("use ALTER TABLE … DROP CONSTRAINT"));
        }
        table.search_indexes.retain(|it| it.name != name);
        self.remove_indexes(&mut table, cascades, is_named)?;
        self.redefine(Some(&old), table, &[]).map(drop)
    }

    fn drop_tables(&mut self, tables: &[Arc<Table>], cascades: bool) -> Result<()> {
        for table in tables {
            if let Some(log) = &table.feed {
                self.transaction.publish(feed::end(log, table))?;
            }
            self.transaction.remove_table(&table.name)?;
            table.indexes.iter().try_for_each(|index| self.discard(index.id))?;
        }
        tables.iter().try_for_each(|table| self.drop_references(&table.name, cascades, |_| true))
    }

    /// Drops the foreign keys of other tables that refer to some columns of `parent`, or fails unless `cascades` is set.
    fn drop_references(
        &mut self,
        parent: &str,
        cascades: bool,
        matches: impl Fn(&[usize]) -> bool,
    ) -> Result<()> {
        let is_affected = |(child, key): &(Arc<Table>, usize)| {
            child.name != parent && matches(&child.foreign_keys[*key].parent_slots)
        };
        while let Some((child, key)) =
            self.transaction.catalog.references_to(parent).into_iter().find(is_affected)
        {
            if !cascades {
                return Err(depends(&child.foreign_keys[key].name));
            }
            let mut table = (*child).clone();
            table.foreign_keys.remove(key);
            self.redefine(Some(&child), table, &[])?;
        }
        Ok(())
    }

    fn truncate(&mut self, truncate: &Truncate) -> Result<()> {
        let mut tables =
            self.tables(truncate.table_names.iter().map(|it| &it.name), truncate.if_exists)?;
        let mut next = 0;
        while let Some(old) = tables.get(next).cloned() {
            for (child, _) in self.transaction.catalog.references_to(&old.name) {
                if tables.iter().all(|table| table.name != child.name) {
                    if truncate.cascade != Some(CascadeOption::Cascade) {
                        return Err(unsupported(format!(
                            "truncating `{}` without `{}`, which refers to it,",
                            old.name, child.name
                        )));
                    }
                    tables.push(child);
                }
            }
            if old
                .triggers
                .iter()
                .any(|it| it.operations.contains(&crate::module::Operation::Delete))
            {
                let text = format!("truncating `{}`, which has a delete trigger,", old.name);
                return Err(unsupported(text).hint("use DELETE"));
            }
            let mut table = (*self.transaction.table(&old.name)?).clone();
            for index in &mut table.indexes {
                self.discard(std::mem::replace(&mut index.id, self.new_id()?))?;
            }
            for column in table
                .columns
                .iter_mut()
                .filter(|_| truncate.identity == Some(TruncateIdentityOption::Restart))
            {
                if let Fill::Identity(identity) = &mut column.fill {
                    (identity.sequence, identity.restart) = (self.new_id()?, None);
                }
            }
            if let Some(log) = &table.feed {
                self.transaction.publish(feed::event(log, &table, [None, None])?)?;
            }
            self.transaction.save_table(table)?;
            next += 1;
        }
        Ok(())
    }

    fn grant(
        &mut self,
        privileges: &Privileges,
        objects: Option<&GrantObjects>,
        grantees: &[Grantee],
        is_granted: bool,
    ) -> Result<()> {
        let privilege = |action: &SqlAction| match action {
            SqlAction::Select { columns: None } => Ok(Privilege::Select),
            SqlAction::Insert { columns: None } => Ok(Privilege::Insert),
            SqlAction::Update { columns: None } => Ok(Privilege::Update),
            SqlAction::Delete => Ok(Privilege::Delete),
            other => Err(unsupported(format!("the privilege {other}"))),
        };
        let privileges = match privileges {
            Privileges::All { .. } => Privilege::ALL.to_vec(),
            Privileges::Actions(actions) => actions.iter().map(privilege).collect::<Result<_>>()?,
        };
        let tables = match objects {
            Some(GrantObjects::Tables(names)) => self.tables(names.iter(), false)?,
            Some(GrantObjects::AllTablesInSchema { .. }) => {
                self.transaction.catalog.tables.values().cloned().collect()
            }
            _ => return Err(unsupported("a privilege on anything but tables")),
        };
        for mut table in tables.iter().map(|table| (**table).clone()) {
            for grantee in grantees {
                let Some(GranteeName::ObjectName(account)) = &grantee.name else {
                    return Err(unsupported(format!("a grant to {grantee}")));
                };
                let held = table.grants.entry(checked(last_name(account))?).or_default();
                held.retain(|it| !privileges.contains(it));
                held.extend(privileges.iter().filter(|_| is_granted));
            }
            table.grants.retain(|_, held| !held.is_empty());
            self.transaction.save_table(table)?;
        }
        Ok(())
    }
}

fn depends(dependent: &str) -> pyralog_engine::failure::Failure {
    fail("2BP01", format!("`{dependent}` depends on the object that would be dropped"))
        .hint("add CASCADE to drop it too")
}
