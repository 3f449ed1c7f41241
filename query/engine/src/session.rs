//! Statements, one after the other: tables found, names resolved, plans run, and run again if records were not as expected.

mod finding;
mod missing;
mod rights;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::catalog::{MemoryCatalogProvider, MemorySchemaProvider};
use datafusion::common::{
    Column, DataFusionError, Result, ScalarValue, SchemaError, TableReference,
};
use datafusion::dataframe::DataFrame;
use datafusion::execution::TaskContext;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::Analyzer;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::{DFParserBuilder, Statement};
use datafusion::sql::sqlparser::ast::Ident;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::Tokenizer;
use futures_util::StreamExt as _;
use pyralog_client::{Client, ClientError};

use crate::bridge;
use crate::cache::QueryCache;
use crate::coercion::CompareMixed;
use crate::declared::name_external;
use crate::error::{Gone, Misfit, cause};
use crate::failure::{Failure, Status, explain};
use crate::follow::CollectedRows;
use crate::found::{ResolvedTable, Tables, is_in_order};
use crate::insert::Insert;
use crate::limits::{NAMES_MAX, RUNS_MAX};
use crate::log::Log;
use crate::moment::{self, NameAfterLog};
use crate::scan::records_read;
use crate::settings::Settings;
use crate::shape::RecordSchema;
use crate::spill::Encrypting;
use crate::statement::{
    analyzed, is_whole, leave_out_values, name_refresh, quote_subscript, rename, visit,
};
use crate::stores::Stores;
pub use crate::views::Views;
use missing::missing_field;
pub use rights::{ServerAccount, rights};

/// The catalog of logs and of tables that statements make.
pub const CATALOG: &str = "pyralog";

/// Their schema.
const SCHEMA: &str = "logs";

/// Takes answers.
pub trait Sink {
    /// An answer with these columns begins.
    ///
    /// # Errors
    /// If it cannot be written.
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure>;

    /// Rows of the answer.
    ///
    /// # Errors
    /// If they cannot be written, or are too many.
    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure>;

    /// The answer is complete.
    ///
    /// # Errors
    /// If it cannot be written.
    fn end(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    /// Shows the rows so far of an answer that goes on.
    ///
    /// # Errors
    /// If they cannot be written.
    fn flush(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}

/// A session: tables and settings that statements made are there for the next ones.
pub struct Session {
    context: SessionContext,
    settings: Settings,
    client: Option<Client>,
    /// Those of the query server, if the session is one of its users.
    server_account: Option<Arc<dyn ServerAccount>>,
    /// The values of the placeholders `$1`, `$2` and so on.
    parameters: Vec<ScalarValue>,
    /// What the records of logs are like, as far as it is known.
    shapes: BTreeMap<String, RecordSchema>,
    cache: QueryCache,
    views: Views,
}

/// Looks at a plan: an error refuses it, and `false` says that it need not run.
pub(crate) type Inspect<'a> = dyn FnMut(&LogicalPlan) -> Result<bool, Failure> + 'a;

/// What is known of a statement before it runs.
#[derive(Debug)]
pub struct Description {
    /// The types of its arguments, by their names (`$1`), as far as the statement tells.
    pub arguments: BTreeMap<String, Option<DataType>>,
    /// The columns of its answer.
    pub schema: SchemaRef,
}

/// Why an attempt at a statement ended early.
pub(crate) enum Stopped {
    Plan(DataFusionError),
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

/// The statements of a text.
///
/// # Errors
/// If it is no SQL.
pub fn parse(sql: &str) -> Result<Vec<Statement>, Failure> {
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location();
    let tokens = tokens.map_err(|error| explain(&ParserError::from(error).into()))?;
    let parser = DFParserBuilder::new(name_external(&name_refresh(moment::join(tokens))))
        .with_dialect(&GenericDialect {});
    let statements = parser.build().and_then(|mut parser| parser.parse_statements());
    let mut statements = Vec::from(statements.map_err(|error| explain(&error))?);
    for statement in &mut statements {
        visit(statement, &mut NameAfterLog);
    }
    Ok(statements)
}

impl Session {
    /// A session that connects to a server once a statement needs one.
    ///
    /// # Errors
    /// If there is no place for temporary files.
    pub fn new(settings: Settings) -> Result<Self, Failure> {
        let mut config = SessionConfig::new()
            .with_information_schema(true)
            .with_target_partitions(settings.threads)
            .with_default_catalog_and_schema(CATALOG, SCHEMA);
        let options = config.options_mut();
        options.sql_parser.enable_ident_normalization = false;
        options.sql_parser.collect_spans = true;
        options.explain.physical_plan_only = true;
        options.execution.parquet.pushdown_filters = true;
        let files = Arc::new(Encrypting::new().map_err(|error| explain(&error))?);
        let runtime = RuntimeEnvBuilder::new()
            .with_disk_manager_builder(DiskManager::builder().with_temp_file_factory(files))
            .with_memory_limit(settings.memory, 1.0)
            .with_object_store_registry(Arc::new(Stores::default()))
            .build_arc();
        let mut rules = Analyzer::new().rules;
        rules.insert(0, Arc::new(CompareMixed));
        let state = SessionStateBuilder::new()
            .with_analyzer_rules(rules)
            .with_config(config)
            .with_runtime_env(runtime.map_err(|error| explain(&error))?)
            .with_default_features()
            .build();
        let context = SessionContext::new_with_state(state);
        let cache = QueryCache::new(settings.cache.clone());
        Ok(Self {
            context,
            settings,
            client: None,
            server_account: None,
            parameters: Vec::new(),
            shapes: BTreeMap::new(),
            cache,
            views: Views::default(),
        })
    }

    /// The same over a connection that is there already, with what other sessions have found out.
    ///
    /// # Errors
    /// As [`Session::new`].
    pub fn with_client(
        client: Client,
        settings: Settings,
        cache: &QueryCache,
    ) -> Result<Self, Failure> {
        Ok(Self { client: Some(client), cache: cache.clone(), ..Self::new(settings)? })
    }

    /// Runs a statement and gives the answer to `sink`.
    ///
    /// # Errors
    /// What is wrong with the statement, or what went wrong.
    pub async fn run(
        &mut self,
        statement: &Statement,
        sink: &mut impl Sink,
    ) -> Result<(), Failure> {
        let statement = &self.with_views(statement)?;
        if let Some(insert) = Insert::of(statement)?
            && !self.context.table_exist(insert.log.as_str()).unwrap_or(false)
        {
            return self.insert(&insert, sink).await;
        }
        if self.views.drop(statement) || Box::pin(self.change_views(statement)).await? {
            return Ok(());
        }
        let before = self.views.clone();
        if let Some(view) = self.views.create(statement)? {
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
        Ok(())
    }

    /// Sets the values of the placeholders `$1`, `$2` and so on for the following statements.
    pub fn bind(&mut self, parameters: Vec<ScalarValue>) {
        self.parameters = parameters;
    }

    /// Returns the session's views. The query server keeps them between the statements of a connection.
    pub fn views_mut(&mut self) -> &mut Views {
        &mut self.views
    }

    /// What statements are planned in, with the tables that they know.
    #[must_use]
    pub fn into_context(self) -> SessionContext {
        self.context
    }

    /// The same session in another context.
    #[must_use]
    pub fn inside(self, context: SessionContext) -> Self {
        Self { context, ..self }
    }

    /// What a query takes and gives. It is not run.
    ///
    /// # Errors
    /// Fails if the statement cannot be planned.
    pub async fn describe(&mut self, statement: &Statement) -> Result<Description, Failure> {
        let statement = self.with_views(statement)?;
        let mut tables = self.find_tables(&statement).await?;
        let mut described = None;
        let mut inspect = |plan: &LogicalPlan| {
            let arguments = plan.get_parameter_types().map_err(|error| explain(&error))?;
            let mut arguments: BTreeMap<_, _> = arguments.into_iter().collect();
            for name in limits(plan) {
                arguments.insert(name, Some(DataType::Int64));
            }
            described = Some(Description { arguments, schema: Arc::clone(plan.schema().inner()) });
            Ok(false)
        };
        self.run_on(&statement, &mut tables, &mut inspect, &mut CollectedRows::default()).await?;
        described.ok_or_else(|| Failure::usage("the statement has no plan"))
    }

    /// The statement with the queries of views in the place of their names.
    pub(crate) fn with_views(&self, statement: &Statement) -> Result<Statement, Failure> {
        let tables: Vec<String> =
            self.named(statement)?.into_iter().map(|(_, name)| name).collect();
        let mut statement = statement.clone();
        self.views.expand(&mut statement, &tables)?;
        Ok(statement)
    }

    /// Plans the query of a view.
    async fn check_view(&mut self, name: &str) -> Result<(), Failure> {
        let name = name.split('.').map(|part| Ident::with_quote('"', part).to_string());
        let name = name.collect::<Vec<_>>().join(".");
        for statement in parse(&format!("SELECT * FROM {name} LIMIT 0"))? {
            self.run(&statement, &mut CollectedRows::default()).await?;
        }
        Ok(())
    }

    /// The same on tables that are found already, if the plan passes. Returns how many records were read from logs.
    pub(crate) async fn run_on(
        &mut self,
        statement: &Statement,
        tables: &mut Tables,
        inspect: &mut Inspect<'_>,
        sink: &mut impl Sink,
    ) -> Result<usize, Failure> {
        let mut searched = BTreeSet::new();
        for _ in 0..RUNS_MAX {
            let attempt = self.attempt(statement.clone(), tables, inspect, sink).await;
            for reference in tables.keys() {
                // It was registered for this attempt.
                self.context
                    .deregister_table(reference.clone())
                    .map_err(|error| explain(&error))?;
            }
            let error = match attempt {
                Ok(read) => return sink.end().map(|()| read),
                Err(Stopped::Sink(failure)) => return Err(failure),
                Err(Stopped::Plan(error)) => error,
            };
            if cause::<Gone>(&error).is_some() {
                continue;
            }
            let Some(misfit) = cause::<Misfit>(&error) else {
                let name = missing_field(&error).filter(|name| searched.insert(name.clone()));
                if let Some(name) = name
                    && self.search(&name, tables).await?
                {
                    continue;
                }
                return Err(self.explain(&error).await);
            };
            let known = self.shapes.entry(misfit.table.clone()).or_default();
            known.widen(misfit.shape.clone());
            for found in tables.values_mut() {
                if let Some((origin, shape)) = found.records()
                    && origin.name() == misfit.table
                {
                    shape.clone_from(known);
                }
                if let ResolvedTable::Log(log, shape) = found
                    && log.name == misfit.table
                {
                    self.cache.put_for(log, shape);
                }
            }
        }
        Err(Failure::new(
            Status::Failure,
            "the records differ too much from each other to be a table",
        )
        .hint("`value` has them as they are: SELECT value FROM …"))
    }

    /// The tables that a statement names, and what a log of each name would be called.
    pub(crate) fn named(
        &self,
        statement: &Statement,
    ) -> Result<Vec<(TableReference, String)>, Failure> {
        let references = self.context.state().resolve_table_references(statement);
        let references = references.map_err(|error| explain(&error))?.into_iter();
        Ok(references.map(|reference| (reference.clone(), log_name(&reference))).collect())
    }

    /// Whether a statement has made a table of this name.
    pub(crate) fn has_made(&self, reference: &TableReference) -> bool {
        self.context.table_exist(reference.clone()).unwrap_or(false)
    }

    /// The connection to a server, which is made once it is needed.
    pub(crate) async fn client(&mut self) -> Result<&Client, ClientError> {
        if self.client.is_none() {
            self.client = Some(bridge::connect(&self.settings, &self.settings.security).await?);
        }
        Ok(self.client.as_ref().expect("it is connected"))
    }

    async fn attempt(
        &self,
        mut statement: Statement,
        tables: &Tables,
        inspect: &mut Inspect<'_>,
        sink: &mut impl Sink,
    ) -> Result<usize, Stopped> {
        let makes = !matches!(statement, Statement::Explain(_));
        let mut views = Vec::new();
        for (reference, found) in tables {
            if let Err(view) = found.table(false) {
                // Its query needs only the columns that it names, whatever the statement says.
                self.register(tables, false)?;
                views.push((reference, Box::pin(self.view_table(view, tables, makes)).await?));
            }
        }
        self.register(tables, is_whole(&statement))?;
        for (reference, view) in views {
            self.context.register_table(reference.clone(), view)?;
        }
        leave_out_values(&mut statement, |table| {
            let mut found = tables.iter().filter(|(reference, _)| log_name(reference) == table);
            found.any(
                |(_, found)| matches!(found, ResolvedTable::Log(_, shape) if shape.is_said_by_fields()),
            )
        });
        let plan = Box::pin(self.plan(statement)).await?;
        if !inspect(&plan)? {
            return Ok(0);
        }
        let plan = plan.with_param_values(self.parameters.clone())?;
        let is_in_order = is_in_order(&plan);
        let (plan, context) = Box::pin(self.physical(plan, is_in_order)).await?;
        let mut answer = execute_stream(Arc::clone(&plan), context)?;
        sink.begin(&answer.schema())?;
        while let Some(rows) = answer.next().await {
            sink.write(&rows?)?;
        }
        Ok(records_read(&*plan))
    }

    /// The plan that runs, and what it runs in. A single stream reads a log in its order.
    pub(crate) async fn physical(
        &self,
        plan: LogicalPlan,
        is_single: bool,
    ) -> Result<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let frame = Box::pin(self.context.execute_logical_plan(plan)).await?;
        let (mut state, plan) = frame.into_parts();
        if is_single {
            let options = state.config_mut().options_mut();
            options.execution.target_partitions = 1;
            // What a view keeps must not depend on what is asked of it.
            options.set("datafusion.optimizer.enable_dynamic_filter_pushdown", "false")?;
        }
        let context = Arc::new(TaskContext::from(&state));
        let plan = Box::pin(DataFrame::new(state, plan).create_physical_plan()).await?;
        Ok((plan, context))
    }

    /// Makes the tables known to plans, but for views.
    fn register(&self, tables: &Tables, is_whole: bool) -> Result<()> {
        for (reference, found) in tables {
            self.make_place(reference);
            if let Ok(table) = found.table(is_whole) {
                self.context.deregister_table(reference.clone())?;
                self.context.register_table(reference.clone(), table)?;
            }
        }
        Ok(())
    }

    /// Makes the schema that a name with points seems to have.
    fn make_place(&self, reference: &TableReference) {
        let Some(schema) = reference.schema() else { return };
        let catalog = reference.catalog().unwrap_or(CATALOG);
        let catalog = self.context.catalog(catalog).unwrap_or_else(|| {
            let made = Arc::new(MemoryCatalogProvider::new());
            self.context.register_catalog(catalog, Arc::clone(&made) as _);
            made
        });
        if catalog.schema(schema).is_none() {
            // Only providers that keep their schemas elsewhere refuse one.
            catalog.register_schema(schema, Arc::new(MemorySchemaProvider::new())).ok();
        }
    }

    /// The plan of a statement. A column that is not there under its name is looked for in any case.
    pub(crate) async fn plan(&self, mut statement: Statement) -> Result<LogicalPlan> {
        let state = self.context.state();
        for _ in 0..NAMES_MAX {
            let error = match state.statement_to_plan(statement.clone()).await {
                Ok(plan) => return Ok(plan),
                Err(error) => error,
            };
            let DataFusionError::SchemaError(missing, _) = error.find_root() else {
                return Err(error);
            };
            let SchemaError::FieldNotFound { field, valid_fields } = &**missing else {
                return Err(error);
            };
            // What stands before a point may be a column too, of which the name is a part.
            let written =
                [Some(field.name.as_str()), field.relation.as_ref().map(TableReference::table)];
            let found = written.into_iter().flatten().find_map(|written| {
                let names = valid_fields.iter().map(Column::name);
                let mut alike: Vec<&str> =
                    names.filter(|name| name.eq_ignore_ascii_case(written)).collect();
                alike.sort_unstable();
                alike.dedup();
                let [name] = alike[..] else { return None };
                (name != written).then_some((written, name))
            });
            let Some((written, name)) = found else {
                let before = statement.clone();
                quote_subscript(&mut statement, &field.name);
                if statement == before {
                    return Err(error);
                }
                continue;
            };
            let before = statement.to_string();
            rename(&mut statement, written, name);
            if statement.to_string() == before {
                return Err(error); // It was quoted.
            }
        }
        state.statement_to_plan(statement).await
    }

    /// Expects the records of a log to be like this.
    pub(crate) fn expect(&mut self, log: &Log, shape: &RecordSchema) {
        self.shapes.insert(log.name.clone(), shape.clone());
    }

    /// What it has found out, for others.
    pub(crate) fn cache(&self) -> &QueryCache {
        &self.cache
    }

    /// What it may use.
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Where temporary files are made.
    pub(crate) fn disk(&self) -> Arc<DiskManager> {
        Arc::clone(&self.context.runtime_env().disk_manager)
    }

    /// Keeps what the records of these logs are like for other sessions.
    pub(crate) fn remember(&self, tables: &Tables) {
        for found in tables.values() {
            if let ResolvedTable::Log(log, shape) = found {
                self.cache.put_for(log, shape);
            }
        }
    }

    /// The names of the views that this session has made.
    pub(crate) fn view_names(&self) -> impl Iterator<Item = String> {
        self.views.names().map(str::to_owned).collect::<Vec<_>>().into_iter()
    }

    /// The names of the fields that records of logs and files have had in this session.
    #[must_use]
    pub fn fields(&self) -> Vec<String> {
        let shapes = self.shapes.values();
        let names =
            shapes.flat_map(|shape| shape.fields.named.iter().map(|(name, _)| name.clone()));
        names.collect()
    }
}

/// The arguments of a plan that are numbers of rows.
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

/// The name of a log, which may have points in it.
fn log_name(reference: &TableReference) -> String {
    let parts = [reference.catalog(), reference.schema(), Some(reference.table())];
    parts.into_iter().flatten().collect::<Vec<_>>().join(".")
}
