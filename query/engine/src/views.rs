//! Session-local views, whose queries are substituted for their names.

mod dependencies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    CreateView, Ident, ObjectType, Query, Statement as SqlStatement, TableAlias,
    TableAliasColumnDef, TableFactor, VisitorMut,
};

use crate::failure::Failure;
use crate::rules::free_names;
use crate::session::parse;
use crate::statement::{created_table, dotted, visit};
use crate::walk::visit_relations;
pub use dependencies::{Definition, Definitions};

/// The views of a session, keyed by lowercase name.
#[derive(Clone, Debug, Default)]
pub struct Views(BTreeMap<String, View>);

#[derive(Clone, Debug)]
struct View {
    name: String,
    columns: Vec<TableAliasColumnDef>,
    /// The query, in which other views have been substituted.
    query: Box<Query>,
    /// The `CREATE VIEW` statement.
    written: Statement,
    /// The keys of the views that the statement names.
    uses: BTreeSet<String>,
    /// The tables of a database that the query reads, as they were when it first did.
    tables: Definitions,
    /// The time zone in which the view was tied to its first table.
    time_zone: Option<String>,
}

impl Views {
    /// Returns the names as they were written.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|view| view.name.as_str())
    }

    /// Returns the total length of the SQL text of the views, including the text of the views that they use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.values().map(|view| view.query.to_string().len()).sum()
    }

    /// Replaces each reference to a view with the view's query.
    pub(crate) fn expand(&self, statement: &mut Statement) -> Result<(), Failure> {
        if let Statement::Statement(described) = statement
            && let SqlStatement::ExplainTable { table_name, .. } = &**described
            && self.0.contains_key(&dotted(table_name).to_lowercase())
        {
            let query = parse(&format!("DESCRIBE SELECT * FROM {table_name}"));
            *statement = query?.swap_remove(0);
        }
        self.substitute(statement, |_| true);
        Ok(())
    }

    /// Replaces the references to the views whose keys `is_wanted` accepts. Returns the keys of those that it has found.
    fn substitute(
        &self,
        statement: &mut Statement,
        is_wanted: impl Fn(&String) -> bool,
    ) -> BTreeSet<String> {
        let views: BTreeMap<_, _> = self.0.iter().filter(|it| is_wanted(it.0)).collect();
        // A `WITH` query must neither be taken for a view, nor hide a table from one.
        let mut names: Vec<_> = views.keys().map(|it| Ident::new(*it)).collect();
        for view in views.values() {
            let _flow: ControlFlow<()> = visit_relations(&view.query, |name| {
                names.extend(name.0.last().and_then(|it| it.as_ident()).cloned());
                ControlFlow::Continue(())
            });
        }
        free_names(statement, &names);
        let mut expand = Expand { views, found: BTreeSet::new() };
        if !expand.views.is_empty() {
            visit(statement, &mut expand);
        }
        expand.found
    }

    /// Adds the view that a statement creates, and returns its name. Returns `None` for any other statement.
    ///
    /// # Errors
    /// Fails if the view exists and the statement lacks `OR REPLACE`, or if the statement creates a table that a view would hide.
    pub(crate) fn create(&mut self, written: &Statement) -> Result<Option<String>, Failure> {
        if let Some(name) =
            created_table(written).filter(|it| self.0.contains_key(&it.to_lowercase()))
        {
            let failure = Failure::usage(format!("view `{name}` already exists"));
            return Err(failure
                .hint("drop it, or give the table another name")
                .with_sqlstate("42P07"));
        }
        let Some(view) = definition(written) else { return Ok(None) };
        let CreateView { name, columns, query, .. } = view;
        let name = dotted(name);
        if !view.or_replace && self.0.contains_key(&name.to_lowercase()) {
            let failure = Failure::usage(format!("view `{name}` already exists"));
            return Err(failure
                .hint("use CREATE OR REPLACE VIEW to replace it")
                .with_sqlstate("42P07"));
        }
        let column = |name: &Ident| TableAliasColumnDef { name: name.clone(), data_type: None };
        let columns = columns.iter().map(|defined| column(&defined.name)).collect();
        let key = name.to_lowercase();
        let mut made = View {
            name: name.clone(),
            columns,
            query: query.clone(),
            written: written.clone(),
            uses: BTreeSet::new(),
            tables: Definitions::new(),
            time_zone: None,
        };
        self.resolve(&mut made, |_| true);
        self.0.insert(key.clone(), made);
        self.refresh_readers(&mut vec![key]);
        Ok(Some(name))
    }

    /// Computes the query of a view from its definition.
    fn resolve(&self, view: &mut View, is_wanted: impl Fn(&String) -> bool) {
        let mut statement = view.written.clone();
        view.uses = self.substitute(&mut statement, is_wanted);
        if let Some(expanded) = definition(&statement) {
            view.query.clone_from(&expanded.query);
        }
    }

    /// Updates the views that read the last view of `path`, and then their readers. A view keeps its copy of one that has been
    /// dropped, or that it has replaced.
    fn refresh_readers(&mut self, path: &mut Vec<String>) {
        let is_reader = |(key, view): &(&String, &View)| {
            path.last().is_some_and(|it| view.uses.contains(it))
                && !path.contains(key)
                && view.uses.iter().all(|it| it != *key && self.0.contains_key(it))
        };
        let readers: Vec<_> = self
            .0
            .iter()
            .filter(is_reader)
            .map(|(key, view)| (key.clone(), view.clone()))
            .collect();
        for (key, mut view) in readers {
            let uses = view.uses.clone();
            self.resolve(&mut view, |it| uses.contains(it));
            self.0.insert(key.clone(), view);
            path.push(key);
            self.refresh_readers(path);
            path.pop();
        }
    }

    /// Executes a `DROP VIEW` statement. Returns `false` for any other statement, or if one of the names is not a view
    /// of this session.
    pub(crate) fn drop(&mut self, statement: &Statement) -> bool {
        let Statement::Statement(statement) = statement else { return false };
        let SqlStatement::Drop { object_type: ObjectType::View, names, .. } = &**statement else {
            return false;
        };
        let names: Vec<String> = names.iter().map(|name| dotted(name).to_lowercase()).collect();
        let are_ours = names.iter().all(|name| self.0.contains_key(name));
        if are_ours {
            self.0.retain(|name, _| !names.contains(name));
        }
        are_ours
    }
}

fn definition(statement: &Statement) -> Option<&CreateView> {
    let Statement::Statement(statement) = statement else { return None };
    if let SqlStatement::CreateView(view) = &**statement { Some(view) } else { None }
}

struct Expand<'a> {
    views: BTreeMap<&'a String, &'a View>,
    found: BTreeSet<String>,
}

impl VisitorMut for Expand<'_> {
    type Break = ();

    // A pre-visit would also expand the substituted query, which may read a table with the view's name.
    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, alias, args: None, .. } = table
            && let key = dotted(name).to_lowercase()
            && let Some(view) = self.views.get(&key)
        {
            let name = Ident::with_quote('"', &view.name);
            let mut alias = alias.take().unwrap_or(TableAlias {
                explicit: true,
                name,
                columns: Vec::new(),
                at: None,
            });
            if alias.columns.is_empty() {
                alias.columns.clone_from(&view.columns);
            }
            *table = TableFactor::Derived {
                lateral: false,
                subquery: view.query.clone(),
                alias: Some(alias),
                sample: None,
            };
            self.found.insert(key);
        }
        ControlFlow::Continue(())
    }
}
