//! The views of a session. The binder binds the query of a view wherever a statement names it.

mod dependencies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::sql::parser::Statement;
use pyralog_sql::Relation;
use pyralog_sql::ast::{Ident, ObjectName, ObjectNamePart, ObjectType, Query, Statement as Sql};
use pyralog_sql::syntax::{self, dotted, referenced_tables};
use pyralog_sql::walk::visit_relations_mut;

use crate::failure::Failure;
use crate::session::{Request, Session, parse_query, sql_of, statement_of};
pub use dependencies::{Definition, Definitions};

/// The qualifier with which the query of a view names a table that a view has hidden since.
const BENEATH: &str = "$beneath";

/// The views of a session, keyed by lowercase name.
#[derive(Clone, Debug, Default)]
pub struct Views(BTreeMap<String, View>);

#[derive(Clone, Debug)]
struct View {
    name: String,
    columns: Vec<String>,
    query: Arc<Query>,
    /// The names that the query reads.
    reads: Vec<ObjectName>,
    /// The tables of a database that the query reads, as they were when it first did.
    tables: Definitions,
    /// The time zone in which the view was tied to its first table.
    time_zone: Option<String>,
}

fn key(name: &ObjectName) -> String {
    dotted(name).to_lowercase()
}

/// Returns a name without the qualifier [`BENEATH`].
pub(crate) fn beneath(name: &ObjectName) -> ObjectName {
    let is_marked =
        name.0.first().and_then(ObjectNamePart::as_ident).is_some_and(|it| it.value == BENEATH);
    ObjectName(name.0[usize::from(is_marked)..].to_vec())
}

impl View {
    /// Keeps the query reading the table that a new view hides.
    fn read_beneath(&mut self, hidden: &str) {
        if self.reads.iter().any(|it| key(it) == hidden) {
            let _flow: ControlFlow<()> =
                visit_relations_mut(Arc::make_mut(&mut self.query), |name| {
                    if key(name) == hidden {
                        name.0
                            .insert(0, ObjectNamePart::Identifier(Ident::with_quote('"', BENEATH)));
                    }
                    ControlFlow::Continue(())
                });
            self.reads = referenced_tables(&statement_of(&self.query));
        }
    }
}

impl Views {
    /// Returns the names as they were written.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|view| view.name.as_str())
    }

    /// Returns the total length of the SQL text of the views.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.values().map(|view| view.query.to_string().len()).sum()
    }

    pub(crate) fn relation(&self, name: &ObjectName) -> Option<Relation> {
        self.0
            .get(&key(name))
            .map(|it| Relation::View { query: Arc::clone(&it.query), columns: it.columns.clone() })
    }

    /// Returns the keys of the views that these names lead to, also through other views.
    fn used(&self, names: &[ObjectName]) -> BTreeSet<String> {
        let (mut used, mut open) = (BTreeSet::new(), Vec::from_iter(names));
        while let Some(name) = open.pop() {
            if let Some(view) = self.0.get(&key(name)).filter(|_| !used.contains(&key(name))) {
                used.insert(key(name));
                open.extend(&view.reads);
            }
        }
        used
    }

    /// Returns the text of a query with the views that it reads as `WITH` queries, so that it needs no session.
    pub(crate) fn inlined(&self, query: &Query) -> String {
        let mut used: Vec<_> = self
            .used(&referenced_tables(&statement_of(query)))
            .iter()
            .map(|it| &self.0[it])
            .collect();
        // A view reads more views than any that it reads.
        used.sort_by_cached_key(|it| self.used(&it.reads).len());
        if used.is_empty() || used.iter().flat_map(|it| &it.reads).any(|it| beneath(it) != *it) {
            return query.to_string();
        }
        let quoted = |name: &str| Ident::with_quote('"', name).to_string();
        let definitions = used.iter().map(|view| {
            let columns = view.columns.iter().map(|it| quoted(it)).collect::<Vec<_>>().join(", ");
            let columns = if columns.is_empty() { columns } else { format!(" ({columns})") };
            format!("{}{columns} AS ({})", quoted(&view.name.to_lowercase()), view.query)
        });
        format!("WITH {} ({query})", definitions.collect::<Vec<_>>().join(", "))
    }

    /// Executes a `DROP VIEW` statement. Returns `false` for any other statement, or if one of the names is not a view of this session.
    pub(crate) fn drop(&mut self, statement: &Statement) -> Result<bool, Failure> {
        let Some(Sql::Drop { object_type: ObjectType::View, names, cascade, if_exists, .. }) =
            sql_of(statement)
        else {
            return Ok(false);
        };
        let mut dropped: BTreeSet<_> = names.iter().map(key).collect();
        let known = dropped.iter().filter(|it| self.0.contains_key(*it)).count();
        if known == 0 || known < dropped.len() && !if_exists {
            return Ok(false);
        }
        let readers = self.0.iter().filter(|(key, view)| {
            !dropped.contains(*key) && !self.used(&view.reads).is_disjoint(&dropped)
        });
        let readers: Vec<_> = readers.map(|it| it.0.clone()).collect();
        if let Some(reader) = readers.first().filter(|_| !cascade) {
            let failure = Failure::usage(format!(
                "the view `{reader}` depends on a view that would be dropped"
            ));
            return Err(failure
                .with_sqlstate("2BP01")
                .hint("use DROP VIEW … CASCADE to drop it too"));
        }
        dropped.extend(readers);
        self.0.retain(|name, _| !dropped.contains(name));
        Ok(known == names.len())
    }
}

impl Session {
    /// Executes a `CREATE VIEW` statement. Returns `false` for any other statement.
    pub(crate) async fn create_view(&mut self, statement: &Statement) -> Result<bool, Failure> {
        let Some(Sql::CreateView(create)) = sql_of(statement) else { return Ok(false) };
        let (name, own, mut views) = (dotted(&create.name), key(&create.name), self.views.clone());
        let exists = views.0.contains_key(&own);
        if exists && create.if_not_exists {
            return Ok(true);
        } else if exists && !create.or_replace {
            let failure = Failure::usage(format!("view `{name}` already exists"));
            return Err(failure
                .hint("use CREATE OR REPLACE VIEW to replace it")
                .with_sqlstate("42P07"));
        }
        let columns = create.columns.iter().map(|it| syntax::name(&it.name)).collect();
        let (query, reads) = (
            Arc::new(Query::clone(&create.query)),
            referenced_tables(&statement_of(&create.query)),
        );
        views.0.insert(
            own.clone(),
            View {
                name: name.clone(),
                columns,
                query,
                reads,
                tables: Definitions::new(),
                time_zone: None,
            },
        );
        if !exists {
            views.0.values_mut().for_each(|it| it.read_beneath(&own));
        } else if views.used(&views.0[&own].reads).contains(&own) {
            return Err(Failure::usage(format!("the view `{name}` would read itself"))
                .with_sqlstate("42P17"));
        }
        // A view must not depend on the values of this statement's parameters.
        let (query, mut options) =
            (parse_query(&format!("SELECT * FROM {}", create.name))?, self.options());
        options.parameters.clear();
        let before = std::mem::replace(&mut self.views, views);
        let checked =
            self.bind_request(&Request { may_write: false, ..Request::new(&query, options) }).await;
        let checked = checked.and_then(|it| match it.parameters.len() {
            0 => Ok(true),
            _ => Err(Failure::usage("a view cannot have parameters").with_sqlstate("42P02")),
        });
        checked.inspect_err(|_| self.views = before)
    }
}
