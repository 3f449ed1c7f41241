//! The interface through which data models add their relations and functions to a session.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::common::TableReference;
use datafusion::sql::parser::Statement;
use pyralog_client::{Permission, Space};
use pyralog_sql::ast::ObjectName;
use pyralog_sql::functions::{Declaration, Functions};
use pyralog_sql::{Relation, syntax};

use super::Session;
use crate::bridge::SharedCell;
use crate::failure::{Failure, refused};

/// The relations and functions that a data model has added to a session. Clones share their content.
#[derive(Clone, Default)]
pub struct Host {
    relations: SharedCell<BTreeMap<TableReference, Relation>>,
    functions: SharedCell<Vec<Arc<Functions>>>,
    /// Whether `public.b` means `b`. Otherwise it can be the name of a log.
    has_public_schema: SharedCell<bool>,
}

/// Returns the functions that every session has besides the built-in ones, such as `match`.
#[must_use]
pub fn functions() -> &'static Functions {
    static ALL: LazyLock<Functions> = LazyLock::new(|| {
        let mut all = Functions::default();
        crate::search::text::declare(&mut all);
        crate::parsers::declare(&mut all);
        crate::declared::declare(&mut all);
        crate::materialized::migration::declare(&mut all);
        all
    });
    &ALL
}

/// Returns the key of a name, in which the unquoted parts are folded to lower case. Any parts before the last two form the catalog.
#[must_use]
pub fn reference(name: &ObjectName) -> TableReference {
    let parts: Vec<_> = name.0.iter().filter_map(|it| it.as_ident()).map(syntax::name).collect();
    match &parts[..] {
        [schema, table] => TableReference::partial(&**schema, &**table),
        [catalog @ .., schema, table] => {
            TableReference::full(catalog.join("."), &**schema, &**table)
        }
        _ => TableReference::bare(parts.concat()),
    }
}

impl Host {
    /// Adds or replaces a relation. It hides a log with the same name, but no view or temporary table of the session.
    pub fn add_relation(&self, name: TableReference, relation: Relation) {
        self.relations.change(|all| drop(all.insert(name, relation)));
    }

    /// Removes a relation, if it exists.
    pub fn remove_relation(&self, name: &TableReference) {
        self.relations.change(|all| drop(all.remove(name)));
    }

    /// Returns whether a relation has exactly this name.
    #[must_use]
    pub fn has_relation(&self, name: &TableReference) -> bool {
        self.relations.read(|all| all.contains_key(name))
    }

    /// Returns the relation that has exactly this name.
    #[must_use]
    pub fn relation(&self, name: &TableReference) -> Option<Relation> {
        self.relations.read(|all| all.get(name).cloned())
    }

    /// Returns the names of the relations that have no schema.
    pub(super) fn bare_names(&self) -> Vec<TableReference> {
        self.relations.read(|all| all.keys().filter(|it| it.schema().is_none()).cloned().collect())
    }

    /// Puts all logs and tables in the schema `public`.
    pub fn use_public_schema(&self) {
        self.has_public_schema.change(|it| *it = true);
    }

    /// Returns the name of the table that a name stands for if no view of the session has it.
    pub(super) fn table_name(&self, name: &ObjectName) -> ObjectName {
        let mut table = crate::views::beneath(name);
        if table.0.len() == 2
            && self.has_public_schema.read(|it| *it)
            && reference(&table).schema() == Some("public")
        {
            table.0.remove(0);
        }
        table
    }

    /// Adds functions.
    pub fn add_functions(&self, functions: Arc<Functions>) {
        self.functions.change(|all| all.push(functions));
    }

    /// Reverses one call of [`Self::add_functions`].
    pub fn remove_functions(&self, functions: &Arc<Functions>) {
        self.functions.change(|all| {
            drop(all.iter().rposition(|it| Arc::ptr_eq(it, functions)).map(|at| all.remove(at)));
        });
    }

    /// Returns the declarations with a name: the latest first, and those of [`functions`] last.
    #[must_use]
    pub fn functions(&self, name: &str) -> Vec<Arc<Declaration>> {
        self.functions.read(|all| {
            let sets = all.iter().rev().map(|it| &**it).chain([functions()]);
            sets.flat_map(|it| it.named(name)).cloned().collect()
        })
    }
}

impl Session {
    /// Returns the tables that a statement reads, also through the session's views, as [references](reference).
    #[must_use]
    pub fn referenced(&self, statement: &Statement) -> Vec<TableReference> {
        let mut names: Vec<_> = self.reach(statement).tables.iter().map(reference).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the queries of the session's views that a statement reads, and the query that it executes.
    #[must_use]
    pub fn used_views(&self, statement: &Statement) -> Vec<Statement> {
        self.reach(statement).queries
    }

    /// Returns whether the host has this relation, or the session this temporary or external table.
    #[must_use]
    pub fn has_table(&self, name: &TableReference) -> bool {
        self.host.has_relation(name) || self.temporary.contains_key(name)
    }

    /// Opens a Redis space with the session's account. Returns `None` if there is no such space.
    ///
    /// # Errors
    /// Fails if the account may not read the space, or with a connection, timeout or server error.
    pub async fn space(&mut self, name: &str) -> Result<Option<Space>, Failure> {
        self.require(Permission::Read, name).await?;
        let client = self.client().await.map_err(refused)?;
        if client.list_spaces().await.map_err(refused)?.iter().all(|space| space.name != name) {
            return Ok(None);
        }
        client.space(name).await.map(Some).map_err(refused)
    }
}
