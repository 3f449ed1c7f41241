//! Makes the tables of a database available to the engine for the duration of one statement.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::Field;
use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::execution::SessionState;
use datafusion::logical_expr::ScalarUDF;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{Query, Statement as Sql};
use pyralog_client::Rights;
use pyralog_engine::failure::Failure;
use pyralog_engine::moment::{self, Moment};
use pyralog_engine::padded::Form;
use pyralog_engine::session::{
    Definition, Definitions, Description, Session, Sink, StatementRewrite,
};
use pyralog_engine::statement::{KEYSPACE_SCHEMA, lists_tables, visit};

use super::locks::is_locking;
use super::{Connection, Interface, View};
use crate::array_literal::ArrayLiterals;
use crate::catalog::{Catalog, Privilege, Table};
use crate::change::{Clauses, TARGET};
use crate::dialect::{adapt, has_tables};
use crate::error::{Result, fail};
use crate::model_function::{Call, name_calls};
use crate::provider::TableScan;
use crate::rdf::function::{is_rdf_call, rewrite_dump};
use crate::space::SpaceScan;
use crate::statement::Statement;
use crate::storage::{Isolation, Transaction};
use crate::typing::{POSTGRES_TYPES, has_no_tables};
use crate::{clock, graph, json, names, select, temporary};

/// The tables that are registered in a session. They are removed when this value is dropped.
pub(super) struct Attached {
    context: datafusion::prelude::SessionContext,
    names: Vec<TableReference>,
    /// The definitions of those that are tables of the database.
    definitions: Definitions,
    /// Whether a table has a column of the type `json` or `jsonb`.
    has_json: bool,
    /// The session's state before functions were added.
    restored: Option<Box<SessionState>>,
    /// The statement as the engine must run it.
    pub(super) statement: EngineStatement,
}

impl Attached {
    fn new(session: &Session, statement: &EngineStatement) -> Self {
        Self {
            context: session.context().clone(),
            names: Vec::new(),
            definitions: Definitions::new(),
            has_json: false,
            restored: None,
            statement: statement.clone(),
        }
    }

    /// Returns a value that has no statement to run.
    pub(super) fn empty(session: &Session) -> Self {
        Self::new(session, &EngineStatement::Statement(Box::new(Sql::UnlockTables)))
    }

    pub(super) fn add_functions(&mut self, functions: Vec<ScalarUDF>) {
        self.restored.get_or_insert_with(|| Box::new(self.context.state()));
        for function in functions {
            self.context.register_udf(function);
        }
    }

    /// Makes the statement read the time of a transaction.
    fn add_clock(&mut self, session: &Session, view: &View) -> Result<()> {
        if clock::is_read_by(&session.with_views(&self.statement)?) {
            let time_zone = session.time_zone().into();
            self.add_functions(clock::functions(view.transaction.time_us, &time_zone));
        }
        Ok(())
    }

    fn enable_json(&mut self) {
        if !json::is_enabled(&self.context) {
            self.restored.get_or_insert_with(|| Box::new(self.context.state()));
            let state = json::extend(self.context.state());
            *self.context.state_ref().write() = state;
        }
    }

    /// Enables JSON for other statements, if the tables of this value need it.
    pub(super) fn enable_json_for_tables(&mut self) {
        if self.has_json {
            self.enable_json();
        }
    }

    /// Rewrites the syntax of `PostgreSQL` that the engine lacks, and enables JSON if the statement needs it.
    fn adapt(&mut self, session: &Session, catalog: &Catalog, is_for_table: bool) -> Result<()> {
        select::group_by_dependents(&mut self.statement, catalog);
        let is_on_tables = !self.names.is_empty()
            || is_for_table
            || crate::uses_tensors(session.with_views(&self.statement)?);
        if crate::whole_row::mark(&mut self.statement, is_on_tables)
            || self.has_json
            || json::is_enabled(&self.context)
            || json::syntax::uses_json(&mut session.with_views(&self.statement)?)
        {
            json::syntax::adapt(&mut self.statement);
            self.enable_json();
        }
        if is_on_tables {
            visit(&mut self.statement, &mut ArrayLiterals);
            adapt(&mut self.statement, catalog);
            POSTGRES_TYPES.enable(&self.context);
        }
        Ok(())
    }

    pub(super) fn add(
        &mut self,
        session: &Session,
        name: TableReference,
        table: impl TableProvider,
    ) -> Result<()> {
        session.ensure_schema(&name);
        self.has_json |= table
            .schema()
            .fields()
            .iter()
            .any(|it| *it.data_type() == json::JSONB || json::is_json(it));
        self.context.register_table(name.clone(), Arc::new(table))?;
        self.names.push(name);
        Ok(())
    }

    /// Adds the Redis spaces among `references`, once the tables of `catalog` are attached, and adapts the statement.
    async fn finish(
        mut self,
        session: &mut Session,
        references: Vec<TableReference>,
        (catalog, is_for_table): (&Catalog, bool),
    ) -> Result<Self> {
        let time_zone = session.time_zone();
        session.views_mut().check(&self.statement, &self.definitions, &time_zone)?;
        if self.names.is_empty() {
            visit(&mut self.statement, &mut ArrayLiterals);
        }
        let others: Vec<_> =
            references.iter().filter(|it| !self.names.contains(it)).cloned().collect();
        let padded = temporary::tables_with(session, &others, |it| Form::Arrow.changes(it)).await;
        let has_json = |it: &Field| json::has_jsonb(it.data_type()) || json::is_json(it);
        self.has_json |= !temporary::tables_with(session, &others, has_json).await.is_empty();
        temporary::convert_assigned(&mut self.statement, &padded)?;
        for reference in references.into_iter().filter(|it| it.schema() == Some(KEYSPACE_SCHEMA)) {
            let (name, moment) = moment::split(reference.table());
            if session.has_table(&reference) {
                continue;
            }
            let Some(space) = session.space(name).await? else {
                return Err(fail("42P01", format!("there is no keyspace or Redis space `{name}`")));
            };
            if moment.is_some() {
                return Err(crate::error::unsupported("AS OF for a Redis space"));
            }
            self.add(session, reference, SpaceScan::new(space, session.time_zone().into()))?;
        }
        self.adapt(session, catalog, is_for_table || !padded.is_empty()).map(|()| self)
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        if let Some(state) = self.restored.take() {
            *self.context.state_ref().write() = *state;
        }
        StatementRewrite(None).enable(&self.context);
        for name in self.names.drain(..) {
            self.context.deregister_table(name).ok(); // It fails only for a schema that does not exist.
        }
    }
}

pub(super) fn query_statement(query: &Query) -> EngineStatement {
    EngineStatement::Statement(Box::new(Sql::Query(Box::new(query.clone()))))
}

impl Connection {
    /// Selects a database. If it does not exist, the statements that need it fail.
    pub async fn select(&self, database: &str) {
        self.state.lock().await.database = Some(database.to_owned());
    }

    /// Prepares a query for a session of the system catalog, which runs only this query and has no tables of the database.
    ///
    /// # Errors
    /// Fails if a name is invalid, or if the query reads the time of a transaction whose database is unavailable.
    #[boxed(?Send)]
    pub async fn prepare_for_catalog(
        &self,
        session: &mut Session,
        statement: &mut EngineStatement,
    ) -> Result<()> {
        let has_no_tables = has_no_tables(&session.referenced(statement)?);
        let view = if has_no_tables {
            self.view_for_functions(session, statement, &mut *self.state.lock().await).await?
        } else {
            None
        };
        if view.is_some() || json::syntax::uses_json(statement) {
            json::enable(session, statement);
        }
        if let Some(view) = view {
            for function in self.stored_functions(session, statement, &view).await? {
                session.context().register_udf(function);
            }
        }
        visit(statement, &mut ArrayLiterals);
        if has_no_tables && self.has_own_database().await {
            select::name_columns(statement);
        }
        let state = &mut *self.state.lock().await;
        if state.open.is_some()
            && clock::is_read_by(statement)
            && let Some(view) = self.view(state).await?
        {
            for function in clock::functions(view.transaction.time_us, &session.time_zone().into())
            {
                session.context().register_udf(function);
            }
        }
        Ok(())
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

    /// Rejects a view that would seem to be stored, and takes the locks of a query. Returns the query that must then run.
    async fn before_read(
        &self,
        session: &mut Session,
        sql: &Sql,
    ) -> Result<Option<EngineStatement>> {
        let (is_locking, state) = (is_locking(sql)?, &mut *self.state.lock().await);
        match sql {
            Sql::CreateView(create)
                if !create.temporary && !create.materialized && state.database.is_some() =>
            {
                let read = session.referenced(&query_statement(&create.query))?;
                let view = self.view(state).await?;
                let is_log = |it: &TableReference| {
                    !graph::is_internal_function(it)
                        && view.as_ref().is_none_or(|view| {
                            view.transaction.catalog.find(moment::split(it.table()).0).is_none()
                        })
                };
                if self.interface == Interface::Server
                    || read.is_empty()
                    || !read.iter().all(is_log)
                {
                    return Err(fail("0A000", "a database cannot store a view")
                        .hint("CREATE TEMP VIEW makes a view that lasts for this connection"));
                }
                Ok(None)
            }
            Sql::Query(_) if is_locking => {
                state.check_writable()?;
                let Some(view) = self.view(state).await? else { return Ok(None) };
                self.lock_rows(session, sql, &view).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Returns a query on tables with the names that its client expects for the result columns.
    pub(super) fn named(&self, mut statement: EngineStatement) -> EngineStatement {
        if self.has_postgres_names {
            select::name_columns(&mut statement);
        }
        statement
    }

    /// Attaches the tables that a statement reads. The connection stays free for other statements while it runs.
    async fn attach_for_read(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
    ) -> Result<Attached> {
        let state = &mut *self.state.lock().await;
        state.open.as_ref().map(super::OpenTransaction::usable).transpose()?;
        let references = session.referenced(statement)?;
        let needs_tables = lists_tables(statement, &references)
            || !has_no_tables(&references)
                && !references.iter().all(|name| session.has_table(name))
            || references.is_empty() && names::quotes_a_capital(statement)
            || self.view_for_functions(session, statement, state).await?.is_some();
        let needs_view = needs_tables
            || state.open.is_some() && clock::is_read_by(&session.with_views(statement)?);
        let mut view = if needs_view { self.view(state).await? } else { None };
        let Some(mut view) = view.take_if(|_| needs_tables) else {
            if references.iter().any(graph::is_internal_function) {
                return Err(self.missing_database());
            }
            let mut attached = Attached::new(session, statement);
            if let Some(view) = &view {
                attached.add_clock(session, view)?;
            }
            return attached.finish(session, references, (&Catalog::default(), false)).await;
        };
        view.transaction.isolation = state.read_isolation();
        let is_table = |it: &TableReference| {
            it.schema().is_none_or(has_tables)
                && view.transaction.catalog.find(moment::split(it.table()).0).is_some()
        };
        let has_table = references.iter().any(|it| is_table(it) || graph::is_internal_function(it));
        let named = has_table.then(|| self.named(statement.clone()));
        self.attach(session, named.as_ref().unwrap_or(statement), &view, None).await
    }

    /// Registers the tables that a statement names, and the target of a change.
    pub(super) async fn attach(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
        view: &View,
        target: Option<&Arc<Table>>,
    ) -> Result<Attached> {
        let (rights, planner) =
            (session.rights().await?, self.databases.planner(&session.time_zone().into())?);
        let mut attached = Attached::new(session, statement);
        if let EngineStatement::Statement(sql) = statement {
            names::check_views(sql, session.views_mut(), &view.transaction.catalog)?;
        }
        temporary::check_name(session, statement, &view.transaction.catalog)?;
        crate::check_qualifiers(&mut attached.statement)?;
        names::resolve(&mut attached.statement, &view.transaction.catalog, target);
        rewrite_dump(&mut attached.statement)?;
        name_calls(&mut attached.statement)?;
        for (name, table) in self.graph_tables(session, &mut attached.statement, view).await? {
            attached.add(session, name, table)?;
        }
        let named = session.referenced(&attached.statement)?;
        for reference in &named {
            if let Some(call) = Call::of(reference).filter(is_rdf_call) {
                let table = Box::pin(self.rdf_provider(session, call, view, &rights)).await?;
                attached.add(session, reference.clone(), table)?;
            }
        }
        attached.add_clock(session, view)?;
        let functions = self.stored_functions(session, statement, view).await?;
        if !functions.is_empty() {
            attached.add_functions(functions);
            attached.has_json = true;
        }
        attached.definitions = named.iter().filter_map(|it| view.definition(it)).collect();
        let mut references = named.clone();
        if lists_tables(statement, &named) {
            references.extend(view.visible(&rights).tables.into_keys().map(TableReference::bare));
        }
        for reference in references.into_iter().filter(|it| it.schema().is_none_or(has_tables)) {
            let has_keys = reference.table() == TARGET;
            let found = match (moment::split(reference.table()), target) {
                _ if session.has_table(&reference) => None,
                (_, Some(target)) if has_keys => {
                    Some((view.transaction.clone(), Arc::clone(target)))
                }
                ((name, Some(moment)), _) => {
                    view.earlier(name, &session.moment(moment).await?, &rights).await?
                }
                ((name, None), _) => match view.transaction.catalog.find(name) {
                    Some(table) => {
                        Some((view.transaction.clone(), view.transaction.table(&table.name)?))
                    }
                    None => None,
                },
            };
            let Some((transaction, table)) = found else { continue };
            if named.contains(&reference) && moment::split(reference.table()).1.is_none() {
                view.database.authorize(&rights, &table, &[Privilege::Select])?;
            }
            let scan = TableScan {
                database: Arc::clone(&view.database),
                planner: Arc::clone(&planner),
                transaction,
                table,
                has_keys,
            };
            attached.add(session, reference, scan)?;
        }
        let is_for_table = target.is_some() || has_no_tables(&named);
        attached.finish(session, named, (&view.transaction.catalog, is_for_table)).await
    }

    /// Returns the parameter types and result columns of a statement without running it.
    ///
    /// # Errors
    /// Fails if the statement cannot be planned.
    #[boxed(?Send)]
    pub async fn describe(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
    ) -> Result<Description> {
        if matches!(statement, EngineStatement::Statement(sql) if matches!(**sql, Sql::Call(_))) {
            return Ok(Description::new(crate::module::result_columns()));
        }
        if let EngineStatement::Statement(sql) = statement
            && (Clauses::of(sql).is_some()
                || matches!(**sql, Sql::Query(_)) && Statement::Sql(statement.clone()).is_write())
        {
            return Box::pin(self.describe_parts(session, sql)).await;
        }
        let attached = self.attach_for_read(session, statement).await?;
        session.describe(&attached.statement).await
    }
}

impl View {
    /// Returns the name and the definition of a table, if the database has it.
    fn definition(&self, reference: &TableReference) -> Option<(String, Definition)> {
        let table = self.transaction.catalog.find(reference.table())?;
        let identity = format!("{}.{}", self.database.name, table.number);
        let columns = table.columns.iter().map(|it| it.name.clone()).collect();
        Some((reference.table().to_owned(), Definition { identity, columns }))
    }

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
