//! `FOR UPDATE` and `FOR SHARE` in statements that have a query plan.
//!
//! A result does not show which stored rows it comes from. So before the statement runs, a *key query* for each locked table reads
//! the keys of those rows from the same snapshot. It keeps a `LIMIT` only if the order is total, because the statement could otherwise
//! choose other rows. It may therefore lock more rows than the statement returns, but never fewer.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, LockClause, LockType, OrderBy, OrderByExpr, OrderByKind, OrderByOptions,
    Query, SelectItem, SetExpr, Statement as Sql, TableAlias, TableFactor, TableWithJoins, Visitor,
    VisitorMut, With,
};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::{Session, Sink};
use pyralog_sql::syntax::{try_visit, visit};
use pyralog_sql::walk::walk;

use super::attach::query_statement;
use super::{Connection, View};
use crate::catalog::{Catalog, Privilege, Table};
use crate::change::TARGET;
use crate::dialect::{is_volatile, last_name, name, parse_query, quoted, table_name};
use crate::error::{Result, fail, unsupported};
use crate::provider::KEY_COLUMN;
use crate::statement::change_in;
use crate::storage::Transaction;

/// A query whose last column has the keys of the rows to lock.
struct KeyQuery {
    query: Query,
    table: Arc<Table>,
    mode: LockType,
}

/// Replaces the locking clauses of a statement with key queries.
struct KeyQueries<'a> {
    catalog: &'a Catalog,
    /// The names of the session's views, which hide tables.
    views: Vec<String>,
    session: &'a Session,
    /// The `WITH` clause of each enclosing query, and the number of its queries that have been visited.
    scopes: Vec<(Option<With>, usize)>,
    found: Vec<KeyQuery>,
}

/// Receives the result of a key query.
struct Locker<'a>(&'a Transaction, LockType);

impl Sink for Locker<'_> {
    fn begin(&mut self, _: &SchemaRef) -> Result<()> {
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let keys = rows.column(rows.num_columns() - 1).as_binary::<i32>();
        keys.iter().flatten().try_for_each(|key| self.0.lock(key, self.1))
    }
}

/// Returns whether a statement has a locking clause.
///
/// # Errors
/// Fails if a clause could not take effect.
pub(super) fn is_locking(sql: &Sql) -> Result<bool> {
    struct Clauses(bool);
    impl Visitor for Clauses {
        type Break = Failure;

        fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Failure> {
            self.0 |= !query.locks.is_empty();
            match query.locks.iter().find_map(|it| it.nonblock) {
                Some(option) => ControlFlow::Break(unsupported(option).hint(
                    "remove it, and run the transaction again if it fails with SQLSTATE 40001",
                )),
                None => ControlFlow::Continue(()),
            }
        }
    }
    let mut clauses = Clauses(false);
    match walk(sql, &mut clauses) {
        ControlFlow::Break(failure) => Err(failure),
        _ if clauses.0 && matches!(sql, Sql::CreateView(_) | Sql::Prepare { .. }) => {
            Err(unsupported("FOR UPDATE or FOR SHARE in a view or in PREPARE"))
        }
        ControlFlow::Continue(()) => Ok(clauses.0),
    }
}

/// Returns a statement that has the same columns and locks nothing, so that it can be run only to describe it.
pub(super) fn without_locks(mut statement: EngineStatement) -> EngineStatement {
    struct Unlock;
    impl VisitorMut for Unlock {
        type Break = ();

        fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
            query.locks.retain(|it| it.nonblock.is_some());
            ControlFlow::Continue(())
        }
    }
    visit(&mut statement, &mut Unlock);
    statement
}

impl Connection {
    /// Locks the rows that a statement reads with a locking clause, and returns the statement that must run in its place.
    pub(super) async fn lock_rows(
        &self,
        session: &mut Session,
        sql: &Sql,
        view: &View,
    ) -> Result<EngineStatement> {
        let mut statement = EngineStatement::Statement(Box::new(sql.clone()));
        let views = session.views_mut().names().map(str::to_lowercase).collect();
        let catalog = &view.transaction.catalog;
        let found = {
            let mut queries =
                KeyQueries { catalog, views, session, scopes: Vec::new(), found: Vec::new() };
            try_visit(&mut statement, &mut queries)?;
            queries.found
        };
        let rights = session.rights().await?;
        for KeyQuery { query, table, mode } in found {
            view.database.authorize(&rights, &table, &[Privilege::Select, Privilege::Update])?;
            let keys = self.attach(session, &query_statement(&query), view, Some(&table)).await?;
            session.run(&keys.statement, &mut Locker(&view.transaction, mode)).await?;
        }
        Ok(statement)
    }
}

impl VisitorMut for KeyQueries<'_> {
    type Break = Failure;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Failure> {
        self.scopes.push((query.with.clone(), usize::MAX));
        let added = self.add(query);
        // The `WITH` queries are visited first, and each can use only those before it.
        self.scopes.last_mut().into_iter().for_each(|it| it.1 = 0);
        added.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Failure> {
        self.scopes.pop();
        self.scopes.last_mut().into_iter().for_each(|it| it.1 += 1);
        ControlFlow::Continue(())
    }
}

impl KeyQueries<'_> {
    fn add(&mut self, query: &mut Query) -> Result<()> {
        let locks = std::mem::take(&mut query.locks);
        if locks.is_empty() {
            return Ok(());
        }
        let (mut tables, mut locked, mut aliases) = (Vec::new(), Vec::new(), Vec::new());
        for (position, source) in sources(query)?.into_iter().enumerate() {
            let (alias, table) = (alias_of(source), self.table(source));
            let is_named =
                |it: &&LockClause| it.of.as_ref().is_none_or(|of| last_name(of) == alias);
            let mode = locks.iter().filter(is_named).map(|it| it.lock_type).max();
            match (mode, &table, source) {
                (None, ..) => {}
                (Some(mode), Some(table), _) => locked.push((position, Arc::clone(table), mode)),
                (Some(lock_type), _, TableFactor::Derived { subquery, .. }) => {
                    let has_tables = !matches!(*subquery.body, SetExpr::Values(_));
                    let clause = LockClause { lock_type, of: None, nonblock: None };
                    subquery.locks.extend(has_tables.then_some(clause));
                }
                (_, _, TableFactor::Table { name, args: None, .. })
                    if !self.is_with_query(&last_name(name))
                        && !self.session.is_temporary(name) =>
                {
                    return Err(fail("42P01", format!("there is no table `{name}` to lock")).hint(
                        "FOR UPDATE and FOR SHARE cannot lock a view, a log or a past state",
                    ));
                }
                // As in `PostgreSQL`, the clause does not apply to functions and `WITH` queries.
                _ => {}
            }
            aliases.push(alias);
            tables.push(table);
        }
        let mut named = locks.iter().filter_map(|it| it.of.as_ref());
        if let Some(name) = named.find(|it| !aliases.contains(&last_name(it))) {
            return Err(fail("42P01", format!("the locked table `{name}` is not in FROM")));
        }
        let is_limited = query.limit_clause.is_some() || query.fetch.is_some();
        let keeps_limit = is_limited && order_totally(query, &aliases, &tables);
        for (position, table, mode) in locked {
            let mut keys = key_query(query, position, keeps_limit)?;
            for (with, visible) in self.scopes.iter().rev().skip(1) {
                let Some(mut with) = with.clone() else { continue };
                with.cte_tables.truncate(*visible);
                with.cte_tables.retain(|it| change_in(&it.query.body).is_none());
                let mut outer = *parse_query("SELECT 1")?;
                outer.with = Some(with).filter(|it| !it.cte_tables.is_empty());
                *outer.body = SetExpr::Query(Box::new(keys));
                keys = outer;
            }
            self.found.push(KeyQuery { query: keys, table, mode });
        }
        Ok(())
    }

    fn is_with_query(&self, wanted: &str) -> bool {
        self.scopes.iter().any(|(with, visible)| {
            let mut all = with.iter().flat_map(|it| &it.cte_tables).take(*visible);
            all.any(|it| name(&it.alias.name) == wanted)
        })
    }

    /// Returns the table of the database that a source is.
    fn table(&self, source: &TableFactor) -> Option<Arc<Table>> {
        let TableFactor::Table { name, args: None, .. } = source else { return None };
        let table = self.catalog.tables.get(&table_name(name).ok()?)?;
        let is_hidden = self.session.is_temporary(name)
            || self.views.contains(&table.name.to_lowercase())
            || self.is_with_query(&table.name);
        (!is_hidden).then(|| Arc::clone(table))
    }
}

/// Returns the tables, subqueries and functions in the `FROM` clause of a query that may have a locking clause.
fn sources(query: &mut Query) -> Result<Vec<&mut TableFactor>> {
    fn collect<'a>(from: &'a mut TableWithJoins, all: &mut Vec<&'a mut TableFactor>) {
        let joined = from.joins.iter_mut().map(|it| &mut it.relation);
        for source in std::iter::once(&mut from.relation).chain(joined) {
            match source {
                TableFactor::NestedJoin { table_with_joins, .. } => collect(table_with_joins, all),
                source => all.push(source),
            }
        }
    }
    let refused = || unsupported("FOR UPDATE or FOR SHARE with DISTINCT, GROUP BY or UNION");
    let SetExpr::Select(select) = &mut *query.body else { return Err(refused()) };
    let is_ungrouped =
        matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
    if !is_ungrouped || select.distinct.is_some() || select.having.is_some() {
        return Err(refused());
    }
    let mut all = Vec::new();
    for from in &mut select.from {
        collect(from, &mut all);
    }
    Ok(all)
}

fn alias_of(source: &TableFactor) -> String {
    match source {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. } => name(&alias.name),
        TableFactor::Table { name, .. } => last_name(name),
        _ => String::new(),
    }
}

/// Appends the primary keys of all sources to the order of a query. Returns `false` if that cannot make the order repeatable.
fn order_totally(query: &mut Query, aliases: &[String], tables: &[Option<Arc<Table>>]) -> bool {
    let mut keys = Vec::new();
    for (alias, table) in aliases.iter().zip(tables) {
        let Some(table) = table else { return false };
        for slot in &table.primary().slots {
            let Some(column) = &table.columns[*slot].name else { return false };
            let expr = Expr::CompoundIdentifier(vec![quoted(alias), quoted(column)]);
            keys.push(OrderByExpr { expr, options: OrderByOptions::default(), with_fill: None });
        }
    }
    if keys.is_empty() || is_volatile(query) {
        return false;
    }
    let none = || OrderBy { kind: OrderByKind::Expressions(Vec::new()), interpolate: None };
    let OrderByKind::Expressions(order) = &mut query.order_by.get_or_insert_with(none).kind else {
        return false;
    };
    order.extend(keys);
    true
}

/// Returns the query for the keys of the source at `position`.
fn key_query(query: &Query, position: usize, keeps_limit: bool) -> Result<Query> {
    let mut keys = query.clone();
    let source = sources(&mut keys)?.swap_remove(position);
    let own = quoted(&alias_of(source));
    let key = Expr::CompoundIdentifier(vec![own.clone(), quoted(KEY_COLUMN)]);
    if let TableFactor::Table { name, alias, .. } = source {
        *name = quoted(TARGET).into();
        alias.get_or_insert(TableAlias {
            explicit: true,
            name: own,
            columns: Vec::new(),
            at: None,
        });
    }
    let key = SelectItem::ExprWithAlias { expr: key, alias: quoted("$locked") };
    if !keeps_limit {
        (keys.order_by, keys.limit_clause, keys.fetch) = (None, None, None);
    }
    if let SetExpr::Select(select) = &mut *keys.body {
        select.projection.retain(|_| keeps_limit); // `ORDER BY` can refer to its items.
        select.projection.push(key);
    }
    if is_volatile(&keys)
        && let SetExpr::Select(select) = &mut *keys.body
    {
        select.selection = None;
    }
    Ok(keys)
}
