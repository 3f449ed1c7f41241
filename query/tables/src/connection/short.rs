//! Recognizes *short statements*, which read few rows and only from tables. A server runs them apart from analytical queries.
//!
//! The names in a statement are checked before it is planned. Only the optimizer knows which indexes apply, so a scan checks its
//! own size while it is planned. It then fails with [`not_short`] before the statement has had any effect.

use std::ops::ControlFlow;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::common::TableReference;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{ObjectName, Statement as Sql, TableFactor, VisitorMut};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::search::definition::search_index;
use pyralog_engine::session::{Session, reference};
use pyralog_sql::syntax::{referenced_tables, try_visit};

use super::{Connection, View};
use crate::access::Access;
use crate::dialect::{has_tables, last_name};
use crate::error::Result;
use crate::limits::SHORT_ROWS_MAX;
use crate::statement::{Command, Statement};
use crate::storage::{Isolation, Transaction};

const NOT_SHORT: &str = "54P90";

/// The restriction of a session to short statements. It is an extension of the session's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortMode {
    /// The statement runs, unless a scan is large.
    Execute,
    /// The statement is only described, so the size of its scans does not matter.
    Describe,
}

/// Returns the failure of a statement that must run again as an analytical query. Its status keeps the transaction usable.
pub(crate) fn not_short() -> Failure {
    Failure::new(Status::Ok, "the statement is not short").with_sqlstate(NOT_SHORT)
}

/// Returns whether a statement has failed, without any effect, because it is not short.
#[must_use]
pub fn is_not_short(failure: &Failure) -> bool {
    failure.sqlstate() == Some(NOT_SHORT)
}

/// Returns whether a statement calls a function in `FROM`, whose rows are not counted.
fn has_table_function(statement: &EngineStatement) -> bool {
    struct Search;
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
            let is_call = matches!(
                factor,
                TableFactor::Table { args: Some(_), .. } | TableFactor::Function { .. }
            );
            if is_call { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }
    }
    try_visit(&mut statement.clone(), &mut Search).is_err()
}

impl ShortMode {
    /// Restricts the statements of a session.
    pub fn apply_to(self, session: &Session) {
        session.context().state_ref().write().config_mut().set_extension(Arc::new(self));
    }
}

impl Connection {
    /// Checks that a statement can be short, as far as that is known without planning it.
    ///
    /// # Errors
    /// Fails so that [`is_not_short`] holds if it cannot.
    #[boxed]
    pub async fn check_short(&self, statement: &Statement) -> Result<()> {
        let is_short = match (statement, statement.standard()) {
            (Statement::Command(command), _) => match &**command {
                Command::Rdf(command) => command.small_query().is_some(),
                Command::Copy(_)
                | Command::Vacuum
                | Command::Schema(_)
                | Command::Graph(_)
                | Command::Module(_)
                | Command::Iceberg(_) => false,
                _ => true,
            },
            // `EXPLAIN` would show the failure of a scan as its result.
            (Statement::Sql(EngineStatement::Explain(_)), _)
            | (_, Some(Sql::Explain { .. } | Sql::Analyze(_) | Sql::Call(_))) => false,
            (_, Some(Sql::CreateTable(create))) => create.query.is_none(),
            (_, Some(Sql::AlterTable(alter))) => self.is_small(&alter.name).await,
            (_, Some(Sql::CreateIndex(create))) => {
                !matches!(search_index(create), Ok(Some(_)))
                    && self.is_small(&create.table_name).await
            }
            (Statement::Sql(sql), _) if has_table_function(sql) => false,
            (Statement::Sql(sql), _) => {
                let names: Vec<_> = referenced_tables(sql).iter().map(reference).collect();
                names.is_empty() || self.view_with(&names).await.is_some()
            }
        };
        if is_short { Ok(()) } else { Err(not_short()) }
    }

    async fn is_small(&self, name: &ObjectName) -> bool {
        let name = last_name(name);
        let Some(view) = self.view_with(&[TableReference::bare(&*name)]).await else {
            return false;
        };
        let table = view.transaction.catalog.find(&name);
        table.is_some_and(|it| !Access::all(it).exceeds(&view.transaction, SHORT_ROWS_MAX))
    }

    /// Returns a recent state of the database if it has all these tables. It does not begin the open transaction.
    async fn view_with(&self, names: &[TableReference]) -> Option<View> {
        let has_all = |view: &View| {
            names.iter().all(|name| {
                name.schema().is_none_or(has_tables)
                    && view.transaction.catalog.find(name.table()).is_some()
            })
        };
        let state = &mut *self.state.lock().await;
        if let Some(view) = state.open.as_ref().and_then(|open| open.view.clone()) {
            return Some(view).filter(has_all);
        }
        // The statement reports a failure when it runs.
        let database = self.database(state).await.ok()??;
        let transaction =
            Transaction::new(database.storage.follower.latest(), Isolation::Snapshot, 0);
        let mut view = View { database, transaction };
        if !has_all(&view) {
            view.transaction = view.database.storage.begin(Isolation::Snapshot).await.ok()?;
        }
        Some(view).filter(has_all)
    }
}
