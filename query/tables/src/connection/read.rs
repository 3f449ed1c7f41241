//! Runs and describes the statements that change nothing, and reads earlier states.

use std::ops::ControlFlow;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::Schema;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::Statement as Sql;
use pyralog_client::Rights;
use pyralog_engine::failure::Failure;
use pyralog_engine::moment::Moment;
use pyralog_engine::session::{Description, Session, Sink, created_table, erasure_query};
use pyralog_sql::ast::Expr;
use pyralog_sql::functions::built_in;
use pyralog_sql::limits::PARAMETERS_MAX;
use pyralog_sql::walk::visit_expressions;
use pyralog_values::Type;

use super::attach::{Attached, calls, lists_tables, query_statement};
use super::locks::{is_locking, without_locks};
use super::routines::arguments_query;
use super::{Connection, View};
use crate::catalog::{Catalog, Privilege, Table};
use crate::change::Clauses;
use crate::error::{Result, fail};
use crate::model_function::calls_models;
use crate::statement::Statement;
use crate::storage::{Isolation, Transaction};

/// The functions that return the time of the transaction.
const CLOCKS: [&str; 8] = [
    "age",
    "now",
    "current_timestamp",
    "transaction_timestamp",
    "localtimestamp",
    "current_date",
    "current_time",
    "localtime",
];

impl Connection {
    /// Selects a database. If it does not exist, the statements that need it fail.
    pub async fn select(&self, database: &str) {
        self.state.lock().await.database = Some(database.to_owned());
    }

    /// Runs a statement that changes no table.
    pub(super) async fn read(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        let locked = match statement {
            EngineStatement::Statement(sql) => Box::pin(self.before_read(session, sql)).await?,
            _ => None,
        };
        let attached = self.attach_for_read(session, locked.as_ref().unwrap_or(statement)).await?;
        let Err(failure) = session.run(&attached.statement, sink).await else {
            let time_zone = session.time_zone();
            session.views_mut().tie(&attached.definitions, &time_zone);
            return Ok(());
        };
        let has_database = self
            .state
            .lock()
            .await
            .database
            .as_ref()
            .is_some_and(|it| self.databases.opened(it).is_some());
        Err(match failure.message().strip_prefix("there is no log ").filter(|_| has_database) {
            Some(name) => {
                let missing = fail("42P01", format!("there is no table {name}"));
                failure
                    .advice()
                    .filter(|it| it.starts_with("did you mean"))
                    .into_iter()
                    .fold(missing, Failure::hint)
            }
            None => failure,
        })
    }

    /// Takes the locks of a query. Returns the query that must then run.
    async fn before_read(
        &self,
        session: &mut Session,
        sql: &Sql,
    ) -> Result<Option<EngineStatement>> {
        if !is_locking(sql)? || !matches!(sql, Sql::Query(_)) {
            return Ok(None);
        }
        let state = &mut *self.state.lock().await;
        state.check_writable()?;
        let Some(view) = self.view(state).await? else { return Ok(None) };
        self.lock_rows(session, sql, &view).await.map(Some)
    }

    /// Attaches the tables that a statement reads. The connection stays free for other statements while it runs.
    pub(super) async fn attach_for_read(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
    ) -> Result<Attached> {
        let state = &mut *self.state.lock().await;
        state.open.as_ref().map(super::OpenTransaction::usable).transpose()?;
        session.set_now(None);
        let (references, called) = (session.referenced(statement), calls(session, statement));
        let needs_database = calls_models(statement);
        let mut view = if needs_database
            || lists_tables(session, &references)
            || !references.iter().all(|it| session.has_table(it))
            || created_table(statement).is_some()
        {
            self.view(state).await?
        } else if called
            .iter()
            .any(|it| built_in().named(it).is_empty() && session.host().functions(it).is_empty())
        {
            // A query that calls no stored function needs no database.
            self.view(state).await.ok().flatten()
        } else if state.open.is_some() && CLOCKS.iter().any(|it| called.contains(*it)) {
            self.view(state).await?
        } else {
            None
        };
        match &mut view {
            Some(view) => {
                view.transaction.isolation = state.read_isolation();
                self.attach(session, statement, view, None).await
            }
            None if needs_database => Err(self.missing_database()),
            None => Attached::new(session, statement).finish(session).await,
        }
    }

    /// Returns the parameter types and result columns of a statement without running it.
    ///
    /// # Errors
    /// Fails if the statement is invalid.
    #[boxed(?Send)]
    pub async fn describe(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
    ) -> Result<Description> {
        let (statement, no_rows) =
            (&without_locks(statement.clone()), || Arc::new(Schema::empty()));
        let (whole, sql) = (
            Statement::Sql(statement.clone()),
            if let EngineStatement::Statement(sql) = statement { Some(&**sql) } else { None },
        );
        let (query, schema) = match sql {
            Some(Sql::Call(call)) => (arguments_query(call)?, crate::module::result_columns()),
            Some(Sql::Delete(delete)) if Box::pin(self.is_erasure(session, delete)).await? => {
                (Some(Box::new(erasure_query(delete)?)), no_rows())
            }
            Some(Sql::CreateTable(create)) => (create.query.clone(), no_rows()),
            Some(sql)
                if Clauses::of(sql).is_some()
                    || matches!(sql, Sql::Query(_)) && whole.is_write() =>
            {
                return Ok(with_cast_types(
                    Box::pin(self.describe_parts(session, sql)).await?,
                    statement,
                ));
            }
            Some(sql)
                if whole.is_write()
                    || whole.is_transaction_control()
                    || matches!(sql, Sql::CreateView(_) | Sql::Drop { .. } | Sql::Set(_)) =>
            {
                (None, no_rows())
            }
            _ => {
                let attached = self.attach_for_read(session, statement).await?;
                return Ok(with_cast_types(
                    session.describe(&attached.statement).await?,
                    statement,
                ));
            }
        };
        let Some(query) = query else { return Ok(Description::new(schema)) };
        Ok(Description { schema, ..self.describe(session, &query_statement(&query)).await? })
    }
}

/// Gives the parameters of Cypher the types to which they are cast. The binder does not see the arguments of such a call.
fn with_cast_types(mut description: Description, statement: &EngineStatement) -> Description {
    let EngineStatement::Statement(sql) = statement else { return description };
    let types = &mut description.parameters;
    if calls_models(statement) {
        let _flow: ControlFlow<()> = visit_expressions(&**sql, |expr| {
            if let Expr::Cast { expr, data_type, .. } = expr
                && let Some(position) =
                    crate::dialect::parameter(expr).filter(|it| *it < PARAMETERS_MAX)
                && let Ok(declared) = pyralog_sql::declared_type(data_type)
            {
                types.resize(types.len().max(position + 1), Type::Unknown);
                if types[position] == Type::Unknown {
                    types[position] = declared.sql_type.general();
                }
            }
            ControlFlow::Continue(())
        });
    }
    description
}

impl View {
    /// Returns a table and the state of its rows at an earlier moment, or `None` if the name has not been that of a table.
    pub(super) async fn earlier(
        &self,
        name: &str,
        moment: &Moment,
        rights: &Rights,
    ) -> Result<Option<(Transaction, Arc<Table>)>> {
        let (snapshot, current) = (&self.transaction.snapshot, self.transaction.catalog.find(name));
        let history = self.database.history().await?;
        let now_us = u64::try_from(self.database.storage.follower.client.now().get()).unwrap_or(0);
        let oldest_us = now_us.saturating_sub(history.as_micros().try_into().unwrap_or(u64::MAX));
        let offset = match moment {
            Moment::Time(time_us) => u64::try_from(*time_us)
                .ok()
                .filter(|it| *it >= oldest_us)
                .map(|it| snapshot.offset_as_of(it, now_us))
                .transpose()?
                .flatten(),
            Moment::Offsets(offsets)
                if let [offset] = offsets[..]
                    && offset <= snapshot.offset =>
            {
                let oldest = snapshot.offset_at(oldest_us)?.unwrap_or(snapshot.horizon);
                (offset >= oldest).then(|| snapshot.boundary(offset)).transpose()?
            }
            Moment::Offsets(_) => None,
        };
        let Some(offset) = offset else {
            let text = format!(
                "`{name}` has no state at that time or offset: its history is {}",
                humantime::format_duration(history)
            );
            return current.map_or(Ok(None), |_| {
                Err(fail("72000", text)
                    .hint("ALTER DATABASE … SET (history = '7d') keeps more from now on"))
            });
        };
        let mut past =
            Transaction::new(Arc::clone(snapshot), Isolation::Snapshot, self.transaction.time_us);
        if let Moment::Time(time_us) = moment {
            past.time_us = *time_us;
        }
        past.rewind(crate::cell::StorageId::CATALOG, offset)?;
        let Some(table) = Catalog::load(past.peek_range(crate::cell::StorageId::CATALOG.range()))?
            .find(name)
            .cloned()
        else {
            return current.map_or(Ok(None), |_| {
                Err(fail(
                    "42P01",
                    format!("the table `{name}` did not exist at that time or offset"),
                ))
            });
        };
        // Today's grants apply, and only to the same rows.
        let grants = current
            .filter(|it| it.primary().id == table.primary().id)
            .map_or_default(|it| it.grants.clone());
        self.database.authorize(
            rights,
            &Table { grants, ..(*table).clone() },
            &[Privilege::Select],
        )?;
        pyralog_engine::bridge::run_blocking(|| {
            table.indexes.iter().try_for_each(|index| past.rewind(index.id, offset))
        })?;
        Ok(Some((past, table)))
    }
}
