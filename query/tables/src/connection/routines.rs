//! Runs procedures, triggers, jobs and programs in the transaction of their caller, and adds the functions of modules to queries.
//!
//! The code gets a second connection, whose open transaction is that of the caller. Its statements therefore take the same path
//! as those of a client, and commit or fail with the caller.

use crate::dialect::{parse_query, table_name};
use datafusion::sql::sqlparser::ast::{
    self, FunctionArg, FunctionArgExpr, FunctionArguments, Query, SelectItem, SetExpr,
    Statement as Sql,
};
use pyralog_sql::Typed;
use pyralog_sql::functions::{Functions, Implementation, Pattern, Signature, from_datafusion};
use pyralog_values::Type;
use std::collections::BTreeSet;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringViewArray, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::Schema;
use pyralog_client::{Grant, Permission, Rights, Scope};
use pyralog_engine::session::Session;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::attempts::Attempts;
use super::control::{Modes, OpenTransaction};
use super::{Connection, Interface, State, View};
use crate::cell::{self, StorageId};
use crate::column_type::ColumnType;
use crate::databases::log_name;
use crate::error::{Result, arrow, fail, for_function, too_large, unsupported};
use crate::execution::Outcome;
use crate::expression::Planner;
use crate::limits::{TRIGGER_ROUNDS_MAX, TRIGGER_TIME_MAX};
use crate::module::{Invocation, Modules, RoutineKind, RoutineName, Work, result_columns};

impl Connection {
    /// Runs a job for a scheduled time in microseconds, unless it has run for that time or a later one. The time commits with the
    /// job's changes, so several processes may call this at once.
    ///
    /// # Errors
    /// Fails if the job or its commit does.
    #[boxed(?Send)]
    pub async fn run_job(&self, name: &RoutineName, time_us: i64) -> Result<()> {
        let time = TimestampMicrosecondArray::from(vec![time_us]).with_timezone("UTC");
        let time = RecordBatch::try_from_iter([("time", Arc::new(time) as ArrayRef)]);
        let (time, key) = (time.map_err(arrow)?, job_key(name));
        let state = &mut *self.state.lock().await;
        let mut attempts = Attempts::new(self, state);
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let last = view.transaction.peek(&key)?.and_then(|it| it[..].try_into().ok());
            // A job that has been dropped has no key.
            if last.is_none_or(|last| i64::from_le_bytes(last) >= time_us) {
                return Ok(());
            }
            view.transaction.put(&key, time_us.to_le_bytes().to_vec().into())?;
            let work = Work::Call(name.clone(), time.clone());
            let result = self.run_within(&mut view, work, &Rights::of_everybody()).await;
            if attempts.end(view, result).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Returns whether a statement names a table that has a column of JSON.
    #[boxed(?Send)]
    pub async fn uses_documents(&self, statement: &pyralog_sql::syntax::Statement) -> bool {
        let Ok(Some(view)) = self.view(&mut *self.state.lock().await).await else { return false };
        let (mut names, catalog) =
            (pyralog_sql::syntax::referenced_tables(statement), &view.transaction.catalog);
        names
            .extend(crate::Statement::Sql(statement.clone()).changed_tables().into_iter().cloned());
        let mut columns = names
            .iter()
            .filter_map(|it| catalog.tables.get(&table_name(it).ok()?))
            .flat_map(|it| &it.columns);
        columns.any(|it| matches!(it.column_type, ColumnType::Json | ColumnType::Jsonb))
    }

    /// Runs one attempt of `CALL`.
    pub(super) async fn call(
        &self,
        session: &mut Session,
        call: &ast::Function,
        view: &mut View,
        planner: &Planner,
    ) -> Result<Outcome> {
        let (rights, name) = (session.rights().await?, table_name(&call.name)?);
        let modules = view.modules_for(&rights);
        let mut procedures = modules.routines().filter(|it| it.kind == RoutineKind::Procedure);
        let procedure = procedures.find(|it| it.name.in_sql() == name);
        let procedure =
            procedure.ok_or_else(|| fail("42883", format!("there is no procedure `{name}`")))?;
        let mut arguments = RecordBatch::new_empty(Arc::new(Schema::empty()));
        if let Some(query) = arguments_query(call)? {
            let rows =
                Box::pin(self.run_parts(session, &Sql::Query(query), view, planner)).await?.rows;
            let mut batches = rows.into_iter().flat_map(|it| it.1).filter(|it| it.num_rows() > 0);
            arguments = match (batches.next(), batches.next()) {
                (Some(batch), None) if batch.num_rows() == 1 => batch,
                _ => return Err(fail("21000", "each argument of CALL must be one value")),
            };
        }
        let work = Work::Call(procedure.name.clone(), arguments);
        let result = self.run_within(view, work, &rights).await?;
        Ok(Outcome { count: None, ..outcome("CALL", result)? })
    }

    /// Runs a program that only reads.
    pub(super) async fn evaluate(
        &self,
        state: &mut State,
        source: &str,
        rights: &Rights,
    ) -> Result<Outcome> {
        let view = self.view(state).await?;
        // Macros and constants reveal the source of a module.
        let readable =
            view.as_ref().filter(|it| it.database.require(rights, Permission::Read).is_ok());
        let modules = readable.map(|it| Arc::clone(&it.transaction.catalog.modules));
        // The language rejects the statements that write. With the caller's modes, an open transaction records the reads.
        let (work, modes) = (Work::Program(source.to_owned()), state.modes());
        let mut open = OpenTransaction::new(modes, false);
        open.view = view;
        let (database, open) = (state.database.clone(), Some(open));
        let inner = State { database, open, ..State::default() };
        let invocation = self.invocation(inner, work, modules.unwrap_or_default(), rights);
        outcome("SELECT", self.databases.language()?.run(invocation).await?)
    }

    /// Runs the triggers of a statement's changes, and those of the changes that the triggers make.
    pub(super) async fn run_triggers(&self, view: &mut View) -> Result<()> {
        let rounds = async {
            for _ in 0..TRIGGER_ROUNDS_MAX {
                let work = Work::Triggers(view.transaction.triggered.take()?);
                self.run_within(view, work, &Rights::of_everybody()).await?;
                if view.transaction.triggered.is_empty() {
                    return Ok(());
                }
            }
            Err(fail("54001", format!("triggers are nested more than {TRIGGER_ROUNDS_MAX} deep")))
        };
        timeout(TRIGGER_TIME_MAX, rounds).await.unwrap_or_else(|_| {
            let time = humantime::format_duration(TRIGGER_TIME_MAX);
            Err(too_large(format!("the triggers of a statement can run for {time}")))
        })
    }

    /// Runs code in the transaction of `view`. After a failure, that transaction lacks its changes and must not commit.
    async fn run_within(&self, view: &mut View, work: Work, rights: &Rights) -> Result<String> {
        let modes = Modes { isolation: view.transaction.isolation, is_read_only: false };
        let mut open = OpenTransaction::new(modes, false);
        open.view = Some(view.clone());
        // Without the other reference to the changes, the code need not copy them.
        view.transaction.release();
        let (database, open) = (Some(view.database.name.clone()), Some(open));
        let is_trigger = matches!(work, Work::Triggers(_));
        let inner = State { database, open, is_trigger, ..State::default() };
        let modules = Arc::clone(&view.transaction.catalog.modules);
        let invocation = self.invocation(inner, work, modules, rights);
        let inner = Arc::clone(&invocation.connection.state);
        let result = self.databases.language()?.run(invocation).await?;
        let open = inner.lock().await.open.take().expect("code cannot end its transaction");
        open.usable()?;
        *view = open.view.expect("the transaction has begun with a view");
        Ok(result)
    }

    /// Prepares code to run in `state`. Of the given rights, it keeps only those to read and write the database.
    fn invocation(
        &self,
        state: State,
        work: Work,
        modules: Arc<Modules>,
        rights: &Rights,
    ) -> Invocation {
        let log = log_name(state.database.as_deref().unwrap_or_default());
        let permissions = [Permission::Read, Permission::Write].into_iter();
        let kept = permissions.filter(|it| rights.allow(*it, Scope::Log, &log));
        let grants = kept.map(|it| Grant::new(it, Scope::Log, &log)).collect();
        let connection = Self {
            databases: Arc::clone(&self.databases),
            interface: Interface::Server,

            state: Arc::new(Mutex::new(state)),
        };
        let (rights, settings) =
            (Rights { grants, ..rights.clone() }, self.databases.settings.clone());
        Invocation { work, modules, connection, rights, settings }
    }

    /// Returns the functions of modules that have these names.
    pub(super) async fn stored_functions(
        &self,
        names: &BTreeSet<String>,
        view: &View,
        rights: &Rights,
    ) -> Result<Functions> {
        let mut functions = Functions::default();
        if names.is_empty() || view.transaction.catalog.modules.all.is_empty() {
            return Ok(functions);
        }
        let modules = view.modules_for(rights);
        for routine in modules.routines().filter(|it| names.contains(&it.name.in_sql())) {
            let RoutineKind::Function { returns } = &routine.kind else { continue };
            let (name, column_type) = (routine.name.in_sql(), ColumnType::named(returns)?);
            let texts = self
                .databases
                .language()?
                .function(Arc::clone(&modules), routine.name.clone())
                .await?;
            // As in an assignment, a number with a fraction is rounded to an integer.
            let parsed =
                if column_type.is_integer() { ColumnType::PlainNumeric } else { column_type };
            let internal = format!("${name}");
            let body = functions.insert(
                Signature {
                    is_variadic: true,
                    ..Signature::new(&internal, vec![Pattern::Any], Pattern::Any)
                },
                Implementation::Batch(Box::new(move |call, arguments, rows| {
                    let arrays = arguments
                        .iter()
                        .map(|it| it.to_array(rows).map_err(from_datafusion))
                        .collect::<pyralog_values::Result<Vec<_>>>()?;
                    let read = texts(call, &arrays, rows).and_then(|it| {
                        parsed.assign(Arc::new(it), &Type::Unknown, &call.environment)
                    });
                    read.and_then(|it| {
                        column_type.assign(it, &parsed.sql_type(), &call.environment)
                    })
                    .map_err(for_function)
                })),
            );
            body.stable().partial();
            for parameters in [Vec::new(), vec![Pattern::Any]] {
                let (internal, is_variadic) = (internal.clone(), !parameters.is_empty());
                let signature = Signature {
                    is_variadic,
                    ..Signature::new(&name, parameters, Pattern::Exact(column_type.sql_type()))
                };
                let rewrite = move |binder: &mut pyralog_sql::Binder<'_>, arguments: Vec<Typed>| {
                    binder.call_as(&internal, arguments, column_type.sql_type())
                };
                functions.insert(signature, Implementation::Rewrite(Box::new(rewrite))).stable();
            }
        }
        Ok(functions)
    }
}

impl View {
    /// Returns the modules whose routines a user may call. That needs a privilege on any table.
    fn modules_for(&self, rights: &Rights) -> Arc<Modules> {
        let may_call = self.database.require(rights, Permission::Read).is_ok()
            || !self.visible(rights).tables.is_empty();
        if may_call { Arc::clone(&self.transaction.catalog.modules) } else { Arc::default() }
    }
}

fn outcome(command: &'static str, json: String) -> Result<Outcome> {
    let column: ArrayRef = Arc::new(StringViewArray::from(vec![json]));
    Ok(Outcome::table(
        command,
        RecordBatch::try_new(result_columns(), vec![column]).map_err(arrow)?,
    ))
}

/// Returns the query that computes the arguments of `CALL`, if it has any.
pub(super) fn arguments_query(call: &ast::Function) -> Result<Option<Box<Query>>> {
    let arguments = match &call.args {
        FunctionArguments::List(list) if list.clauses.is_empty() => &list.args[..],
        FunctionArguments::None => &[],
        _ => return Err(unsupported("this form of CALL")),
    };
    let items = arguments.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => {
            Ok(SelectItem::UnnamedExpr(expr.clone()))
        }
        _ => Err(unsupported("a named argument of CALL")),
    });
    let mut query = parse_query("SELECT 1")?;
    if let SetExpr::Select(select) = &mut *query.body {
        select.projection = items.collect::<Result<_>>()?;
    }
    Ok((!arguments.is_empty()).then_some(query))
}

pub(super) fn is_built_in(session: &Session, name: &str) -> bool {
    let sets = [
        pyralog_sql::functions::built_in(),
        pyralog_engine::functions(),
        &crate::functions::of_session(session),
    ];
    sets.iter().any(|it| !it.named(name).is_empty())
}

/// Returns the key whose value is the time up to which a job has run.
pub(super) fn job_key(name: &RoutineName) -> Vec<u8> {
    let mut key = StorageId::JOBS.key();
    cell::push_bytes(&mut key, name.in_sql().as_bytes());
    key
}
