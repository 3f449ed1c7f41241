//! Executes statements one at a time: resolves their tables, infers the schemas, then binds and runs them.

mod binding;
mod context;
mod cost;
mod erase;
mod execution;
mod host;
mod listings;
mod missing;
mod prepared;
mod resolve;
mod rights;
mod schemas;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::{DFParser, Statement};
use pyralog_client::{Client, ClientError, ErrorCode, ErrorReply, Rights};
use pyralog_sql::ast::{self, ObjectName, Query};
pub use pyralog_sql::syntax::parse_statement;
use pyralog_sql::syntax::{self, dotted};
use pyralog_sql::{Options, Parameter};
use pyralog_values::{Declared, Environment, Type};

use crate::bridge::{self, OnceCell};
use crate::cache::QueryCache;
use crate::distributed::Distribution;
use crate::failure::Failure;
pub use crate::file::Warnings;
pub use crate::inference::ProgressListener;
use crate::insert::write_count;
use crate::limits::RUNS_MAX;
use crate::settings::Settings;
use crate::temporary::TemporaryTables;
pub use crate::views::{Definition, Definitions, Views};
pub(crate) use binding::{Names, Request};
pub use erase::{deleted_table, erasure_query};
pub use host::{Host, functions, reference};
pub(crate) use listings::listing;
pub(crate) use resolve::no_files;
pub use rights::ServerAccount;
pub(crate) use rights::catalog_client;

/// The name of the SQL catalog that contains the logs and the tables created by statements.
pub const CATALOG: &str = "pyralog";

/// A receiver of query results.
pub trait Sink {
    /// Starts a result with these columns. [`Type::of_field`] and [`Environment::of_schema`] give their meaning.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure>;

    /// Writes a batch of rows of the current result.
    ///
    /// # Errors
    /// Fails if the output cannot be written, or if the result exceeds a limit.
    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure>;

    /// Ends the current result.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    fn end(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    /// Flushes the rows written so far, for a streaming result.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    fn flush(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}

/// A SQL session. Tables and settings that one statement creates are visible to the following statements.
pub struct Session {
    context: SessionContext,
    settings: Settings,
    client: OnceCell<Client>,
    /// The query server's own account, if this session belongs to a user of a query server.
    server_account: Option<Arc<dyn ServerAccount>>,
    /// The rights of a session that has no client; see [`Session::confined`].
    confinement: Option<Rights>,
    /// The other query servers, if this session may use them.
    pub(crate) distribution: Option<Distribution>,
    parameters: Vec<Parameter>,
    /// Without a time, each statement reads the clock.
    environment: Environment,
    host: Host,
    /// The names of the fields of all tables that statements have used.
    field_names: BTreeSet<String>,
    progress: Option<ProgressListener>,
    pub(crate) cache: QueryCache,
    pub(crate) views: Views,
    pub(crate) temporary: TemporaryTables,
    prepared: prepared::PreparedQueries,
    /// The `AS OF` clauses that [`Session::share_snapshot`] has given to the logs that views read.
    shared_moments: BTreeMap<String, String>,
    warnings: Warnings,
}

/// The parameter types and result columns of a statement.
#[derive(Clone, Debug)]
pub struct Description {
    /// The types of `$1`, `$2` and so on. One that nothing determines is [`Type::Unknown`].
    pub parameters: Vec<Type>,
    /// The columns of the result.
    pub schema: SchemaRef,
}

impl Description {
    /// Describes a statement without parameters.
    #[must_use]
    pub fn new(schema: SchemaRef) -> Self {
        Self { parameters: Vec::new(), schema }
    }

    /// Adds the parameter types that another part of the statement determines.
    pub fn add_parameters(&mut self, other: Self) {
        self.parameters.resize(self.parameters.len().max(other.parameters.len()), Type::Unknown);
        for (own, other) in
            self.parameters.iter_mut().zip(other.parameters).filter(|it| *it.0 == Type::Unknown)
        {
            *own = other;
        }
    }
}

/// Parses statements that are separated by semicolons.
///
/// # Errors
/// Fails if the syntax is invalid.
pub fn parse(sql: &str) -> Result<Vec<Statement>, Failure> {
    Ok(syntax::parse(sql)?)
}

/// Parses the statements of a text with a grammar that extends [`parse_statement`].
///
/// # Errors
/// Fails like [`parse`].
pub fn parse_with<T>(
    sql: &str,
    grammar: impl Fn(&mut DFParser<'_>) -> datafusion::common::Result<T>,
) -> Result<Vec<T>, Failure> {
    Ok(syntax::parse_with(sql, grammar)?)
}

/// Parses a query that the engine has written.
pub(crate) fn parse_query(sql: &str) -> Result<Query, Failure> {
    let query = parse(sql)?.first().and_then(query_of).cloned();
    query.ok_or_else(|| Failure::usage(format!("`{sql}` is not a query")))
}

/// Returns the query that a statement is.
pub(crate) fn query_of(statement: &Statement) -> Option<&Query> {
    if let Some(ast::Statement::Query(query)) = sql_of(statement) { Some(query) } else { None }
}

/// Returns the statement that runs a query.
pub(crate) fn statement_of(query: &Query) -> Statement {
    Statement::Statement(Box::new(ast::Statement::Query(Box::new(query.clone()))))
}

/// Returns a statement, unless it is an extension of `DataFusion`.
pub(crate) fn sql_of(statement: &Statement) -> Option<&ast::Statement> {
    if let Statement::Statement(sql) = statement { Some(sql) } else { None }
}

/// Returns the name of the table that a statement creates.
#[must_use]
pub fn created_table(statement: &Statement) -> Option<&ObjectName> {
    match (statement, sql_of(statement)) {
        (Statement::CreateExternalTable(table), _) => Some(&table.name),
        (_, Some(ast::Statement::CreateTable(table))) => Some(&table.name),
        _ => None,
    }
}

impl Session {
    /// Creates a session. It connects to a server when a statement first needs one.
    ///
    /// # Errors
    /// Fails if temporary files cannot be set up.
    pub fn new(settings: Settings) -> Result<Self, Failure> {
        let warnings = Warnings::default();
        Ok(Self {
            context: context::new(&settings, warnings.clone())?,
            settings,
            client: OnceCell::new(),
            server_account: None,
            confinement: None,
            distribution: None,
            parameters: Vec::new(),
            environment: Environment::default(),
            host: Host::default(),
            field_names: BTreeSet::new(),
            progress: None,
            cache: QueryCache::default(),
            views: Views::default(),
            temporary: TemporaryTables::default(),
            prepared: prepared::PreparedQueries::default(),
            shared_moments: BTreeMap::new(),
            warnings,
        })
    }

    /// Creates a session that uses an existing connection, and shares `cache` with other sessions.
    ///
    /// # Errors
    /// Fails like [`Session::new`].
    pub fn with_client(
        client: Client,
        settings: Settings,
        cache: &QueryCache,
    ) -> Result<Self, Failure> {
        let session = Self { client: client.into(), cache: cache.clone(), ..Self::new(settings)? };
        let state = session.context.state_ref();
        state.write().config_mut().set_extension(Arc::new(cache.copies.clone()));
        state.write().config_mut().set_extension(Arc::new(cache.aggregates.clone()));
        Ok(session)
    }

    /// Reports the progress of schema inference to `listener`.
    #[must_use]
    pub fn with_progress(self, listener: ProgressListener) -> Self {
        Self { progress: Some(listener), ..self }
    }

    /// Runs a statement and writes its result to `sink`.
    ///
    /// # Errors
    /// Fails if the statement is invalid, if its execution fails, or if `sink` fails.
    #[boxed(?Send)]
    pub async fn run(&mut self, statement: &Statement, sink: &mut dyn Sink) -> Result<(), Failure> {
        self.run_repeatedly(async |session| session.run_once(statement, sink).await).await
    }

    /// Runs a query whose rows will be stored. Each column gets the assignment cast to its target, if it has one.
    ///
    /// # Errors
    /// Fails like [`Session::run`].
    #[boxed(?Send)]
    pub async fn run_assigned(
        &mut self,
        query: &Query,
        targets: &[Option<Declared>],
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        self.run_repeatedly(async |session| {
            let (bound, tables) = session.bind_query(query, targets).await?;
            session.write_result(&bound, &tables, sink).await
        })
        .await
    }

    /// Repeats a statement if a stored aggregate has vanished before any output.
    async fn run_repeatedly(
        &mut self,
        mut run: impl AsyncFnMut(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for _ in 1..RUNS_MAX {
            match Box::pin(run(self)).await {
                Err(failure) if failure == execution::state_unavailable() => {}
                done => return done,
            }
        }
        Box::pin(run(self)).await
    }

    async fn run_once(
        &mut self,
        statement: &Statement,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        if self.set_variable(statement)?
            || self.prepared.change(statement)?
            || self.views.drop(statement)?
        {
            return Ok(());
        }
        if Box::pin(self.change_views(statement)).await?
            || Box::pin(self.create_view(statement)).await?
        {
            return Ok(());
        }
        if let Some(ast::Statement::Delete(delete)) = sql_of(statement)
            && deleted_table(delete).is_some_and(|name| !self.is_temporary(name))
        {
            return write_count(sink, self.erase(delete).await?);
        }
        if Box::pin(self.change_temporary(statement, sink)).await? {
            return Ok(());
        }
        match (statement, sql_of(statement)) {
            (Statement::CopyTo(copy), _) => Box::pin(self.copy_to(copy, sink)).await,
            (_, Some(ast::Statement::Insert(insert))) => {
                Box::pin(self.insert_into_log(insert, sink)).await
            }
            (_, Some(ast::Statement::Analyze(ast::Analyze { table_name: Some(log), .. }))) => {
                Box::pin(self.copy(&dotted(log), sink)).await
            }
            _ => {
                let planned = self.bind_statement(statement, self.options()).await?;
                self.write_result(&planned.bound, &planned.tables, sink).await
            }
        }
    }

    /// Returns the parameter types and result columns of a query without running it.
    ///
    /// # Errors
    /// Fails if the statement is invalid, or has no rows.
    #[boxed(?Send)]
    pub async fn describe(&mut self, statement: &Statement) -> Result<Description, Failure> {
        let planned = self.bind_statement(statement, self.options()).await?;
        Ok(planned.description(&self.environment))
    }

    /// Describes what [`Session::run_assigned`] would return.
    ///
    /// # Errors
    /// Fails if the query is invalid.
    #[boxed(?Send)]
    pub async fn describe_assigned(
        &mut self,
        query: &Query,
        targets: &[Option<Declared>],
    ) -> Result<Description, Failure> {
        let planned =
            self.bind_request(&Request { targets, ..Request::new(query, self.options()) }).await?;
        Ok(planned.description(&self.environment))
    }

    /// Sets the placeholders `$1`, `$2` and so on for the following statements.
    pub fn bind(&mut self, parameters: Vec<Parameter>) {
        self.parameters = parameters;
    }

    /// Returns the placeholders.
    #[must_use]
    pub fn parameters(&self) -> &[Parameter] {
        &self.parameters
    }

    /// Returns the time zone, and the time that a statement would see if it started now.
    #[must_use]
    pub fn environment(&self) -> Environment {
        let now_us =
            self.environment.now_us.unwrap_or_else(|| chrono::Utc::now().timestamp_micros());
        Environment { now_us: Some(now_us), ..self.environment }
    }

    /// Sets the time of the transaction, in microseconds since 1970. Without one, each statement reads the clock.
    pub fn set_now(&mut self, now_us: Option<i64>) {
        self.environment.now_us = now_us;
    }

    /// Returns the environment and the parameters of a statement that starts now.
    #[must_use]
    pub fn options(&self) -> Options {
        Options { environment: self.environment(), parameters: self.parameters.clone() }
    }

    /// Returns the handle through which a data model adds its relations and functions.
    #[must_use]
    pub fn host(&self) -> Host {
        self.host.clone()
    }

    /// Returns the session's views. The query server keeps them between the statements of a connection.
    pub fn views_mut(&mut self) -> &mut Views {
        &mut self.views
    }

    /// Returns the `DataFusion` context in which plans are optimized and run. It has neither tables nor functions.
    #[must_use]
    pub fn context(&self) -> &SessionContext {
        &self.context
    }

    /// Returns the client, and connects on first use.
    pub(crate) async fn client(&self) -> Result<&Client, ClientError> {
        if self.confinement.is_some() {
            let text = "code on the server can use only the tables of its database";
            return Err(ClientError::Server(ErrorReply::new(ErrorCode::Denied, text)));
        }
        self.client
            .get_or_try_init(|| bridge::connect(&self.settings, &self.settings.security))
            .await
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the manager of temporary files.
    pub(crate) fn disk(&self) -> Arc<DiskManager> {
        Arc::clone(&self.context.runtime_env().disk_manager)
    }

    /// Returns the field names of all logs and files that this session has queried.
    #[must_use]
    pub fn fields(&self) -> Vec<String> {
        self.field_names.iter().cloned().collect()
    }

    /// Adds a warning for [`Session::take_warnings`].
    pub fn warn(&self, warning: String) {
        self.warnings.change(|all| all.extend([warning]));
    }

    /// Returns and clears the warnings of the statements so far.
    pub fn take_warnings(&mut self) -> BTreeSet<String> {
        let mut taken = BTreeSet::new();
        self.warnings.change(|all| taken = std::mem::take(all));
        taken
    }

    /// Adds all further warnings to this set.
    pub fn report_warnings_to(&mut self, warnings: Warnings) {
        self.context.state_ref().write().config_mut().set_extension(Arc::new(warnings.clone()));
        self.warnings = warnings;
    }
}
