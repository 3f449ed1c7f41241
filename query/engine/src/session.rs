//! Executes statements one at a time: resolves their tables, infers the schemas, then plans and runs them.

mod context;
mod defaults;
mod embedding;
mod missing;
mod names;
mod pitfalls;
mod planning;
mod prepared;
mod resolve;
mod rights;
mod schemas;
mod time_zone;
mod varying;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::catalog::TableProvider;
use datafusion::common::{DataFusionError, Result, ScalarValue, TableReference};
use datafusion::execution::TaskContext;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{DdlStatement, Expr, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Ident;
use futures_util::StreamExt as _;
use pyralog_client::{Client, ClientError, ErrorCode, ErrorReply, Rights};

use crate::bridge::{self, OnceCell};
use crate::cache::QueryCache;
use crate::computed::physical_plan;
use crate::distributed::{Coordinator, Distribution};
use crate::error::{StateUnavailable, cause, external};
use crate::execution::execute;
use crate::export::{Export, ExportFormat};
use crate::failure::{Failure, explain};
pub use crate::file::Warnings;
use crate::follow::CollectedRows;
use crate::found::{ResolvedTable, Tables};
pub use crate::inference::ProgressListener;
use crate::insert::Insert;
use crate::limits::RUNS_MAX;
use crate::scan::records_read;
use crate::search::settings::SearchSettings;
use crate::settings::Settings;
use crate::statement::{analyzed, exclude_value_column};
pub use crate::syntax::{parse, parse_statement, parse_with};
use crate::table_order::is_in_order;
use crate::usage::{Extent, Usage};
pub use crate::views::{Definition, Definitions, Views};
use crate::{rules, temporary};
pub use embedding::{Rewrites, SchemaProbe, StatementRewrite};
use missing::{hint_from_logs, is_missing_field};
pub use rights::ServerAccount;
pub(crate) use rights::catalog_client;
use varying::Part;

/// The name of the SQL catalog that contains the logs and the tables created by statements.
pub const CATALOG: &str = "pyralog";

/// The name of the default schema in [`CATALOG`].
const SCHEMA: &str = "logs";

/// A receiver of query results.
pub trait Sink {
    /// Receives the plan of the next result.
    fn planned(&mut self, _plan: &LogicalPlan) {}

    /// Returns whether other sessions will read the rows, so that an instant needs an offset even if no time zone is set.
    fn is_storage(&self) -> bool {
        false
    }

    /// Starts a result with these columns.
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
    /// The values of the placeholders `$1`, `$2` and so on.
    parameters: Vec<ScalarValue>,
    /// The names of the fields of all tables that statements have used.
    field_names: BTreeSet<String>,
    progress: Option<ProgressListener>,
    pub(crate) cache: QueryCache,
    views: Views,
    prepared: prepared::PreparedQueries,
    stored_cells: bridge::SharedCell<rules::StoredCells>,
    warnings: Warnings,
}

/// A callback that inspects or changes a plan before it runs. It returns an error to reject the plan, or `false` to skip it.
pub(crate) type Inspect<'a> = dyn FnMut(&mut LogicalPlan) -> Result<bool, Failure> + 'a;

/// The parameter types and result columns of a statement.
#[derive(Debug)]
pub struct Description {
    /// The type of each parameter by name (`$1`), or `None` if the type cannot be inferred.
    pub arguments: BTreeMap<String, Option<FieldRef>>,
    /// The parameters that are only compared with mixed values, as in `status > $1`. They can be numbers or text.
    pub mixed_operands: BTreeSet<String>,
    /// The columns of the result.
    pub schema: SchemaRef,
}

/// The reason why an attempt to run a statement ended early.
pub(crate) enum Stopped {
    Plan(DataFusionError),
    Execution(DataFusionError),
    /// A stored aggregate has vanished before any output, so the statement can run again.
    Retry,
    Sink(Failure),
}

impl From<DataFusionError> for Stopped {
    fn from(error: DataFusionError) -> Self {
        Self::Plan(error)
    }
}

impl From<Failure> for Stopped {
    fn from(failure: Failure) -> Self {
        Self::Sink(failure)
    }
}

impl Session {
    /// Creates a session. It connects to a server when a statement first needs one.
    ///
    /// # Errors
    /// Fails if temporary files cannot be set up.
    pub fn new(settings: Settings) -> Result<Self, Failure> {
        let warnings = Warnings::default();
        let context = context::new(&settings, warnings.clone()).map_err(|error| explain(&error))?;
        Ok(Self {
            context,
            settings,
            client: OnceCell::new(),
            server_account: None,
            confinement: None,
            distribution: None,
            parameters: Vec::new(),
            field_names: BTreeSet::new(),
            progress: None,
            cache: QueryCache::default(),
            views: Views::default(),
            prepared: prepared::PreparedQueries::default(),
            stored_cells: bridge::SharedCell::default(),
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
        Ok(Self { client: client.into(), cache: cache.clone(), ..Self::new(settings)? })
    }

    /// Runs a statement and writes its result to `sink`.
    ///
    /// # Errors
    /// Fails if the statement is invalid, if its execution fails, or if `sink` fails.
    #[boxed(?Send)]
    pub async fn run(&mut self, statement: &Statement, sink: &mut dyn Sink) -> Result<(), Failure> {
        if let Some(zone) = time_zone::setting(statement) {
            return self.set_time_zone(&zone);
        }
        if self.prepared.change(statement)? || SearchSettings::execute(statement, &self.context)? {
            return Ok(());
        }
        let listing = Box::pin(self.index_listing(statement)).await?;
        let written = listing.as_ref().unwrap_or(statement);
        let statement = &self.with_views(written)?;
        if let Some(insert) = Insert::of(statement, self)? {
            return self.insert(statement, &insert, sink).await;
        }
        if self.views.drop(statement) || Box::pin(self.change_views(statement)).await? {
            return Ok(());
        }
        let before = self.views.clone();
        if let Some(view) = self.views.create(written)? {
            let made = Box::pin(self.check_view(&view)).await;
            if made.is_err() {
                self.views = before;
            }
            return made;
        }
        if let Some(log) = analyzed(statement) {
            return Box::pin(self.copy(&log, sink)).await;
        }
        let mut tables = self.find_tables(statement).await?;
        let read = self.run_on(statement, &mut tables, &mut |_| Ok(true), sink).await?;
        self.make_copies(&tables, read);
        self.extend_indexes(&tables);
        Ok(())
    }

    /// Reports the progress of schema inference to `listener`.
    #[must_use]
    pub fn with_progress(self, listener: ProgressListener) -> Self {
        Self { progress: Some(listener), ..self }
    }

    /// Sets the values of the placeholders `$1`, `$2` and so on for the following statements.
    pub fn bind(&mut self, parameters: Vec<ScalarValue>) {
        self.parameters = parameters;
    }

    /// Returns the session's views. The query server keeps them between the statements of a connection.
    pub fn views_mut(&mut self) -> &mut Views {
        &mut self.views
    }

    /// Returns the `DataFusion` context in which statements are planned, with its registered tables.
    #[must_use]
    pub fn context(&self) -> &SessionContext {
        &self.context
    }

    /// Replaces the session's `DataFusion` context.
    #[must_use]
    pub fn inside(self, context: SessionContext) -> Self {
        Self { context, ..self }
    }

    /// Returns the parameter types and result columns of a query without running it.
    ///
    /// # Errors
    /// Fails if the statement cannot be planned.
    #[boxed(?Send)]
    pub async fn describe(&mut self, statement: &Statement) -> Result<Description, Failure> {
        let listing = Box::pin(self.index_listing(statement)).await?;
        let statement = self.with_views(listing.as_ref().unwrap_or(statement))?;
        let mut tables = self.find_tables(&statement).await?;
        let mut described = None;
        let mut inspect = |plan: &mut LogicalPlan| {
            let mut arguments = rules::parameter_fields(plan).map_err(|error| explain(&error))?;
            for name in limits(plan) {
                arguments.insert(name, Some(Arc::new(Field::new("", DataType::Int64, true))));
            }
            let mixed_operands = rules::mixed_operands(plan).map_err(|error| explain(&error))?;
            let schema = Arc::clone(plan.schema().inner());
            described = Some(Description { arguments, mixed_operands, schema });
            Ok(false)
        };
        self.run_on(&statement, &mut tables, &mut inspect, &mut CollectedRows::default()).await?;
        described.ok_or_else(|| Failure::usage("the statement has no plan"))
    }

    /// Returns the statement with the session's views and prepared statements replaced by their queries.
    ///
    /// # Errors
    /// Fails if a name is invalid.
    pub fn with_views(&self, statement: &Statement) -> Result<Statement, Failure> {
        let mut statement = self.prepared.expand(statement)?;
        self.views.expand(&mut statement)?;
        self.respell_tables(&mut statement);
        Ok(statement)
    }

    /// Checks that a view can be queried.
    async fn check_view(&mut self, name: &str) -> Result<(), Failure> {
        let name = name.split('.').map(|part| Ident::with_quote('"', part).to_string());
        let name = name.collect::<Vec<_>>().join(".");
        for statement in parse(&format!("SELECT * FROM {name} LIMIT 0"))? {
            self.run(&statement, &mut CollectedRows::default()).await?;
        }
        Ok(())
    }

    /// Runs a statement on tables that are already resolved, if `inspect` accepts the plan. Returns the number of
    /// records read from logs.
    pub(crate) async fn run_on(
        &mut self,
        statement: &Statement,
        tables: &mut Tables,
        inspect: &mut Inspect<'_>,
        sink: &mut dyn Sink,
    ) -> Result<usize, Failure> {
        let mut is_complete = Box::pin(self.infer_schemas(statement, tables, None)).await?;
        let (mut text, warnings) = (Vec::new(), self.warnings.read(Clone::clone));
        for _ in 0..RUNS_MAX {
            let attempt = self.attempt(statement.clone(), (tables, &text), inspect, sink);
            let attempt = Box::pin(attempt).await;
            self.deregister(tables).map_err(|error| explain(&error))?;
            match attempt {
                Ok(read) => return sink.end().map(|()| read),
                Err(Stopped::Sink(failure)) => return Err(failure),
                Err(Stopped::Retry) => {}
                // The field may exist in the records that the statement does not read.
                Err(Stopped::Plan(error)) if !is_complete && is_missing_field(&error) => {
                    let inferred = self.infer_schemas(statement, tables, Some(&Extent::All));
                    is_complete = Box::pin(inferred).await?;
                    text.clear();
                }
                Err(Stopped::Plan(error))
                    if text.is_empty()
                        && let Some(parts) =
                            Box::pin(self.parts_used_as_text(statement, tables, &error)).await =>
                {
                    text = parts;
                    self.warnings.change(|all| all.clone_from(&warnings));
                }
                Err(Stopped::Plan(error) | Stopped::Execution(error)) => {
                    Box::pin(self.forget_coverage(tables, &error)).await;
                    return Err(hint_from_logs(self.explain(&error).await, statement, tables));
                }
            }
        }
        Err(explain(&external(StateUnavailable)))
    }

    /// Returns the table references of a statement, each with the corresponding log name.
    pub(crate) fn named(
        &self,
        statement: &Statement,
    ) -> Result<Vec<(TableReference, String)>, Failure> {
        let references = self.context.state().resolve_table_references(statement);
        let references = references.map_err(|error| explain(&error))?.into_iter();
        Ok(references.map(|reference| (reference.clone(), log_name(&reference))).collect())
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

    /// Registers the tables, with some of their parts as text, and plans a statement on them. Also returns the format of a `COPY`.
    async fn plan_on(
        &self,
        (mut statement, mut state): (Statement, SessionState),
        (tables, text): (&Tables, &[Part]),
        may_write: bool,
    ) -> Result<(LogicalPlan, Option<ExportFormat>), Stopped> {
        let mut views = Vec::new();
        for (reference, found) in tables {
            if let ResolvedTable::View(view) = found {
                let declared = view.definition.fields.as_deref().unwrap_or_default();
                self.register(tables, &view.definition.query, declared, text)?;
                views.push((
                    reference,
                    Box::pin(self.view_table(view, &mut statement, may_write)).await?,
                ));
            }
        }
        self.register(tables, &statement, &[], text)?;
        for (reference, view) in views {
            self.context.register_table(reference.clone(), view)?;
        }
        // A `WITH` query must not be taken for the log that it hides.
        rules::free_names(
            &mut statement,
            &tables.keys().map(|it| it.table().into()).collect::<Vec<_>>(),
        );
        exclude_value_column(&mut statement, |table| {
            let mut found = tables.iter().filter(|(reference, _)| log_name(reference) == table);
            found.any(
                |(_, found)| matches!(found, ResolvedTable::Log(_, schema) if schema.fields_cover_values()),
            )
        });
        if tables.values().any(ResolvedTable::has_cells)
            || !self.stored_cells.read(rules::StoredCells::is_empty)
        {
            state.config_mut().set_extension(Arc::new(rules::CellText::default()));
        }
        let rewrite = self.context.state_ref().read().config().get_extension();
        let is_on_tables = matches!(rewrite.as_deref(), Some(StatementRewrite(Some(_))));
        let format = ExportFormat::prepare(&mut statement, is_on_tables)?;
        let plan = Box::pin(self.plan(state, statement, rewrite.as_deref())).await?;
        Ok((rules::output_durations(plan)?, format))
    }

    async fn attempt(
        &self,
        statement: Statement,
        (tables, text): (&Tables, &[Part]),
        inspect: &mut Inspect<'_>,
        sink: &mut dyn Sink,
    ) -> Result<usize, Stopped> {
        let may_write = !matches!(statement, Statement::Explain(_));
        let planned = self.plan_on((statement, self.state_for(sink)?), (tables, text), may_write);
        let (mut plan, format) = Box::pin(planned).await?;
        if !inspect(&mut plan)? {
            return Ok(0);
        }
        sink.planned(&plan);
        let stored_cells = self.stored_cells.read(|it| it.after(&plan))?;
        let losses = rules::storage_warnings(&plan, false)?;
        let mut plan = rules::mark_table_columns(plan.with_param_values(self.parameters.clone())?)?;
        let export = Export::stage(&mut plan, format, &self.context)?;
        let read = match export.as_ref().filter(|it| it.has_tensors()) {
            Some(export) => Box::pin(export.stage_tensors(self, plan, sink)).await,
            None => self.execute(plan, tables, sink).await,
        };
        if let Some(export) = export {
            Box::pin(export.finish(read.is_ok(), self)).await.map_err(Stopped::Execution)?;
        }
        // After a failure, the statement may run again with other types.
        let read = read?;
        self.stored_cells.change(|it| *it = stored_cells);
        for warning in losses {
            self.warn(warning);
        }
        Ok(read)
    }

    /// Executes a plan and writes its result to `sink`. Returns the number of records that were read from logs.
    pub(crate) async fn execute(
        &self,
        plan: LogicalPlan,
        tables: &Tables,
        sink: &mut dyn Sink,
    ) -> Result<usize, Stopped> {
        let is_in_order = is_in_order(&plan);
        let has_views = tables.values().any(|it| matches!(it, ResolvedTable::View(_)));
        let coordinator =
            Coordinator::new(self, tables, &plan).filter(|_| !is_in_order && !has_views);
        let (plan, context) = Box::pin(self.physical(plan, is_in_order)).await?;
        // A statement on a materialized view may have to run again, so its result begins only with the first rows.
        if !has_views {
            sink.begin(&plan.schema())?;
        }
        if let Some(coordinator) = coordinator
            && let Some(read) = Box::pin(coordinator.run(&plan, sink)).await?
        {
            return Ok(read);
        }
        let mut batches = execute(Arc::clone(&plan), context).map_err(Stopped::Execution)?;
        let mut next = batches.next().await.transpose().map_err(|error| {
            match cause::<StateUnavailable>(&error) {
                Some(_) => Stopped::Retry,
                None => Stopped::Execution(error),
            }
        })?;
        if has_views {
            sink.begin(&plan.schema())?;
        }
        while let Some(rows) = next {
            sink.write(&rows)?;
            next = batches.next().await.transpose().map_err(Stopped::Execution)?;
        }
        Ok(records_read(&*plan))
    }

    /// Returns the physical plan and its task context. With `is_single`, each log is read in order by a single stream.
    pub(crate) async fn physical(
        &self,
        plan: LogicalPlan,
        is_single: bool,
    ) -> Result<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let context = match plan {
            // The query of a new table runs in the next step. Both contexts have the same catalog.
            LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(_)) if is_single => {
                SessionContext::new_with_state(self.single_stream_state())
            }
            _ => self.context.clone(),
        };
        let (mut state, plan) = Box::pin(temporary::execute(&context, plan)).await?.into_parts();
        if is_single {
            state = self.single_stream_state();
        }
        let context = Arc::new(TaskContext::from(&state));
        let plan = Box::pin(physical_plan(&state, &plan)).await?;
        Ok((plan, context))
    }

    /// Returns a state whose plans read each table in one stream, and therefore in order.
    pub(crate) fn single_stream_state(&self) -> SessionState {
        let mut state = self.context.state();
        let config = state.config().clone().with_target_partitions(1);
        // The aggregates that a view stores must not depend on the query that reads the view.
        *state.config_mut() =
            config.set_bool("datafusion.optimizer.enable_dynamic_filter_pushdown", false);
        state
    }

    /// Registers all tables except views in the context.
    fn register(
        &self,
        tables: &Tables,
        statement: &Statement,
        declared: &[String],
        text: &[Part],
    ) -> Result<()> {
        let (usage, time_zone) = (Usage::of(statement), self.time_zone());
        for (reference, found) in tables {
            self.ensure_schema(reference);
            found.warning(reference).into_iter().for_each(|it| self.warn(it));
            let table: Arc<dyn TableProvider> = match (found, found.records(declared, &time_zone)) {
                (ResolvedTable::Binary(table), _) => Arc::clone(table),
                (_, Some(table)) => {
                    let own = text.iter().filter(|it| it.0 == *reference).map(|it| it.1.clone());
                    Arc::new(table.with_text(&own.filter(|it| !usage.is_structured(it)).collect()))
                }
                (_, None) => continue,
            };
            self.context.deregister_table(reference.clone())?;
            self.context.register_table(reference.clone(), table)?;
        }
        Ok(())
    }

    fn deregister(&self, tables: &Tables) -> Result<()> {
        tables.keys().try_for_each(|it| self.context.deregister_table(it.clone()).map(drop))
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the manager of temporary files.
    pub(crate) fn disk(&self) -> Arc<DiskManager> {
        Arc::clone(&self.context.runtime_env().disk_manager)
    }

    /// Returns the names of the views created in this session.
    pub(crate) fn view_names(&self) -> impl Iterator<Item = String> {
        self.views.names().map(str::to_owned).collect::<Vec<_>>().into_iter()
    }

    /// Returns the field names of all logs and files that this session has queried.
    #[must_use]
    pub fn fields(&self) -> Vec<String> {
        self.field_names.iter().cloned().collect()
    }
}

/// Returns the names of the parameters that are used in `LIMIT` or `OFFSET`.
fn limits(plan: &LogicalPlan) -> Vec<String> {
    let own = match plan {
        LogicalPlan::Limit(limit) => [&limit.skip, &limit.fetch],
        _ => [&None, &None],
    };
    let own = own.into_iter().flatten().filter_map(|expr| match &**expr {
        Expr::Placeholder(argument) => Some(argument.id.clone()),
        _ => None,
    });
    own.chain(plan.inputs().into_iter().flat_map(limits)).collect()
}

/// Returns the log name for a table reference. A log name may contain dots.
fn log_name(reference: &TableReference) -> String {
    let parts = [reference.catalog(), reference.schema(), Some(reference.table())];
    parts.into_iter().flatten().collect::<Vec<_>>().join(".")
}
