//! Views that a database stores.
//!
//! A view is its SQL, and the columns that it may use of each table or view. Its query reads these under a qualifier of its own, so
//! that neither a later column nor a temporary table changes its meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{
    Expr, ObjectName, Query, Select, SelectItem, TableFactor, Visitor,
};
use pyralog_sql::walk::{visit_relations_mut, walk};
use pyralog_values::Type;
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Model, VIEW_KIND, key};
use crate::dialect::{last_name, name, quoted, table_name};
use crate::error::{Result, unsupported};
use crate::storage::Transaction;

/// The start of the qualifier under which a view reads its sources. Its name follows.
pub(crate) const SOURCE_SCHEMA: &str = "$view ";

/// The definition of a view.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredView {
    /// The name.
    pub name: String,
    /// A number that no other table or view of the database has had.
    pub number: u32,
    /// The query.
    pub sql: String,
    /// The names and the types of the columns.
    pub columns: Vec<(String, Type)>,
    /// The tables and views that the query reads, by name.
    pub(crate) sources: BTreeMap<String, Source>,
}

/// A table or a view, as far as a view depends on it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Source {
    number: u32,
    pub(crate) columns: Vec<(String, Type)>,
}

/// The names in a query that show which columns it can use.
#[derive(Default)]
struct Names {
    with_queries: BTreeSet<String>,
    relations: BTreeSet<String>,
    identifiers: BTreeSet<String>,
    uses_all: bool,
}

impl Visitor for Names {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.with_queries
            .extend(query.with.iter().flat_map(|it| &it.cte_tables).map(|it| name(&it.alias.name)));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        self.uses_all |= select.projection.iter().any(|it| matches!(it, SelectItem::Wildcard(_)));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, .. } = factor {
            self.relations.insert(last_name(name));
        }
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::NestedJoin { alias: Some(alias), .. } = factor
        {
            self.relations.insert(name(&alias.name));
            self.uses_all |= !alias.columns.is_empty();
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::Identifier(it) = expr {
            self.identifiers.insert(name(it));
        }
        ControlFlow::Continue(())
    }
}

impl Catalog {
    /// Returns the number and all columns of a table or a view.
    fn source(&self, name: &str) -> Option<Source> {
        let view = self
            .views
            .get(name)
            .map(|it| Source { number: it.number, columns: it.columns.clone() });
        view.or_else(|| {
            let table = self.tables.get(name)?;
            let columns = table
                .visible()
                .map(|(slot, name)| (name.to_owned(), table.columns[slot].column_type.sql_type()));
            Some(Source { number: table.number, columns: columns.collect() })
        })
    }

    /// Returns the sources of a query that reads these names. A column counts as used unless the query cannot mean it.
    pub(crate) fn sources<'a>(
        &self,
        query: &Query,
        read: impl Iterator<Item = &'a str>,
    ) -> Result<BTreeMap<String, Source>> {
        let (mut names, text) = (Names::default(), query.to_string().to_lowercase());
        let _flow = walk(query, &mut names);
        let uses_all = names.uses_all
            || text.contains(".*")
            || text.contains("natural ")
            || !names.identifiers.is_disjoint(&names.relations);
        let is_delimiter = |it: char| !it.is_alphanumeric() && it != '_';
        let words: BTreeSet<_> = text.split(is_delimiter).collect();
        let is_named = |column: &str| {
            column.to_lowercase().split(is_delimiter).all(|it| it.is_empty() || words.contains(it))
        };
        let mut sources = BTreeMap::new();
        for (name, mut source) in read.filter_map(|it| Some((it, self.source(it)?))) {
            if names.with_queries.contains(name) {
                return Err(unsupported(format!(
                    "a view that reads `{name}` and has a WITH query with that name"
                )));
            }
            if !uses_all && self.tables.get(name).is_some_and(|it| it.model == Model::Relational) {
                source.columns.retain(|it| is_named(&it.0));
            }
            sources.insert(name.to_owned(), source);
        }
        Ok(sources)
    }

    /// Returns a view that has lost something that it uses.
    pub(crate) fn broken_view(&self) -> Option<&str> {
        let is_intact = |(name, used): (&String, &Source)| {
            self.source(name).is_some_and(|now| {
                now.number == used.number && used.columns.iter().all(|it| now.columns.contains(it))
            })
        };
        self.views.values().find(|it| !it.sources.iter().all(is_intact)).map(|it| &*it.name)
    }

    /// Returns whether a view reads the one named `wanted`, also through others.
    pub(crate) fn view_reads(&self, sources: &BTreeMap<String, Source>, wanted: &str) -> bool {
        let (mut open, mut seen) = (Vec::from_iter(sources.keys()), BTreeSet::new());
        while let Some(name) = open.pop() {
            if seen.insert(name.as_str()) {
                open.extend(self.views.get(name).iter().flat_map(|it| it.sources.keys()));
            }
        }
        seen.contains(wanted)
    }
}

impl StoredView {
    /// Adds the view's qualifier to the names of its sources.
    pub(crate) fn qualify(&self, query: &mut Query) {
        let _flow: ControlFlow<()> = visit_relations_mut(query, |name| {
            if let Some(source) = table_name(name).ok().filter(|it| self.sources.contains_key(it)) {
                *name = ObjectName::from(vec![
                    quoted(&format!("{SOURCE_SCHEMA}{}", self.name)),
                    quoted(&source),
                ]);
            }
            ControlFlow::Continue(())
        });
    }
}

impl Transaction {
    /// Returns a view. The commit fails if another transaction changes its definition.
    pub(crate) fn stored_view(&self, name: &str) -> Option<Arc<StoredView>> {
        self.catalog.views.get(name).cloned().inspect(|_| self.guard_key(&key(VIEW_KIND, name)))
    }

    pub(crate) fn save_view(&mut self, view: StoredView) -> Result<()> {
        let json = serde_json::to_vec(&view).expect("the keys of its maps are strings");
        self.put(&key(VIEW_KIND, &view.name), json.into())?;
        Arc::make_mut(&mut self.catalog).views.insert(view.name.clone(), Arc::new(view));
        Ok(())
    }

    pub(crate) fn remove_view(&mut self, name: &str) -> Result<()> {
        Arc::make_mut(&mut self.catalog).views.remove(name);
        self.delete(&key(VIEW_KIND, name))
    }
}
