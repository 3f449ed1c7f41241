//! Executes the procedures, triggers, jobs, functions and programs that a database calls.

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringViewArray};
use pyralog_batuta::{Cancellation, Error, Host, Limits, Meter, Source, Task, Value};
use pyralog_client::Rights;
use pyralog_engine::bridge::run_blocking;
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Session;
use pyralog_engine::settings::Settings;
use pyralog_sql::functions::Call;
use pyralog_tables::Connection;
use pyralog_tables::module::{
    ChangedRows, FunctionBody, Invocation, Language, Modules, Routine, RoutineName, Work,
};
use pyralog_values::{Environment, Type};
use tokio::runtime::Handle;

use crate::host::{DatabaseHost, Isolated, Privileges, sandboxed};
use crate::program::{Program, on_thread};
use crate::values::{self, failure, host_error, unless_error};

/// The language of modules.
#[derive(Clone, Copy, Debug)]
pub struct Batuta;

/// The host of code on the server. It creates its session on first use, because many triggers run no statement.
struct Sandbox {
    connection: Connection,
    rights: Rights,
    settings: Settings,
    privileges: Privileges,
    cancellation: Cancellation,
    database: Option<DatabaseHost>,
}

#[async_trait]
impl Language for Batuta {
    async fn routines(&self, modules: Arc<Modules>, module: &str) -> Result<Vec<Routine>, Failure> {
        Program::of(&modules).await?.routines(module)
    }

    async fn run(&self, invocation: Invocation) -> Result<String, Failure> {
        let Invocation { work, modules, connection, rights, settings } = invocation;
        let (program, settings) = (Program::of(&modules).await?, sandboxed(settings));
        let privileges =
            if matches!(work, Work::Program(_)) { Privileges::Read } else { Privileges::Write };
        on_thread(move |cancellation| {
            let mut sandbox =
                Sandbox { connection, rights, settings, privileges, cancellation, database: None };
            let result = match work {
                Work::Call(name, arguments) => sandbox.call_once(&program, &name, &arguments)?,
                Work::Triggers(changes) => {
                    changes.iter().try_for_each(|it| sandbox.run_triggers(&program, it))?;
                    Value::Nil
                }
                Work::Program(text) => sandbox.evaluate(&program, text)?,
            };
            values::json(&result, &mut Meter::new(Limits::default())).map_err(failure)
        })
        .await
    }

    async fn function(
        &self,
        modules: Arc<Modules>,
        name: RoutineName,
    ) -> Result<FunctionBody, Failure> {
        let program = Program::of(&modules).await?;
        let function = program.part(&name, "function")?;
        Ok(Box::new(move |call: &Call, arrays: &[ArrayRef], rows: usize| {
            let texts =
                run_blocking(|| apply(program.interpreter.task(), &function, call, (arrays, rows)));
            texts.map_err(|it| failure(it).within(&name.in_sql()))
        }))
    }
}

impl Sandbox {
    fn call_once(
        &mut self,
        program: &Program,
        name: &RoutineName,
        arguments: &RecordBatch,
    ) -> Result<Value, Failure> {
        let meter = &mut Meter::new(Limits::default());
        let columns = arguments.schema_ref().fields().iter().zip(arguments.columns());
        let columns = columns.map(|(field, array)| {
            values::column(
                &Type::of_field(field),
                array,
                &Environment::of_schema(arguments.schema_ref()),
                meter,
            )
        });
        let arguments = columns.collect::<Result<Vec<_>, _>>().map_err(failure)?.concat();
        let (mut task, function) =
            (program.task(self.cancellation.clone()), program.part(name, "function")?);
        let result = task.call(&function, arguments, self).and_then(unless_error);
        let result = result.and_then(|it| self.realize(&mut task, program, it));
        result.map_err(|error| self.explain(error).within(&name.in_sql()))
    }

    /// Returns the rows if a value is a query, and otherwise the value.
    fn realize(
        &mut self,
        task: &mut Task,
        program: &Program,
        value: Value,
    ) -> Result<Value, Error> {
        let realize = program.interpreter.get("internal/realize").expect("the library defines it");
        task.call(&realize, [value], self)
    }

    fn run_triggers(&mut self, program: &Program, changes: &ChangedRows) -> Result<(), Failure> {
        let mut task = program.task(self.cancellation.clone());
        let functions = changes.triggers.iter().map(|it| program.part(it, "function"));
        let functions = functions.collect::<Result<Vec<_>, _>>()?;
        let sides = [&changes.old, &changes.new];
        let count = sides.into_iter().flatten().next().map_or(0, RecordBatch::num_rows);
        for index in 0..count {
            // Short calls end before their first check of the limits.
            if self.cancellation.is_cancelled() {
                return Err(failure(host_error("the triggers were cancelled")));
            }
            let meter = &mut Meter::new(Limits::default());
            let mut rows = [Value::Nil, Value::Nil];
            for (row, batch) in rows.iter_mut().zip(sides) {
                let Some(batch) = batch else { continue };
                *row = values::rows(&batch.slice(index, 1), meter).map_err(failure)?.remove(0);
            }
            for (name, function) in changes.triggers.iter().zip(&functions) {
                let result = task.call(function, rows.clone(), self).and_then(unless_error);
                let result = result.and_then(|it| self.realize(&mut task, program, it));
                result.map_err(|error| self.explain(error).within(&name.in_sql()))?;
            }
        }
        Ok(())
    }

    /// Evaluates source text.
    fn evaluate(&mut self, program: &Program, text: String) -> Result<Value, Failure> {
        let mut interpreter =
            program.interpreter.fork(Limits::default(), self.cancellation.clone());
        let value = interpreter.eval(Source::new("program", text), self);
        let mut task = interpreter.task().with_cancellation(self.cancellation.clone());
        value
            .and_then(|it| self.realize(&mut task, program, it))
            .map_err(|error| self.explain(error))
    }

    fn explain(&mut self, error: Error) -> Failure {
        match &mut self.database {
            Some(database) => database.explain(error),
            None => failure(error),
        }
    }

    fn connect(&self) -> Result<DatabaseHost, Failure> {
        let session = Session::confined(self.settings.clone(), self.rights.clone())?;

        Ok(DatabaseHost::new(
            Handle::current(),
            (self.connection.clone(), session),
            self.settings.clone(),
            self.privileges,
            self.cancellation.clone(),
        ))
    }
}

impl Host for Sandbox {
    fn call(&mut self, name: &str, arguments: &[Value], meter: &mut Meter) -> Result<Value, Error> {
        let database = match self.database.take() {
            Some(database) => database,
            None => self.connect().map_err(host_error)?,
        };
        self.database.insert(database).call(name, arguments, meter)
    }
}

/// Calls a function for each row of a batch. Nothing can cancel it, so the limits of one call also apply to the whole batch.
fn apply(
    mut task: Task,
    function: &Value,
    call: &Call,
    (arrays, rows): (&[ArrayRef], usize),
) -> Result<StringViewArray, Error> {
    let (meter, mut bytes) = (&mut Meter::new(Limits::default()), 0);
    let is_document = values::is_document(&call.result);
    let row = |index: usize| {
        let mut arguments = Vec::new();
        for (sql_type, array) in call.types.iter().zip(arrays) {
            arguments.extend(values::column(
                sql_type,
                &array.slice(index, 1),
                &call.environment,
                meter,
            )?);
        }
        let result =
            values::call_on_data(&mut task, function, arguments, &mut Isolated("a function"))?;
        let text = values::text(&result, is_document, meter)?;
        bytes += text.as_ref().map_or(0, String::len);
        meter.reserve(bytes)?;
        meter.charge(pyralog_batuta::limits::STEPS_PER_CHECK).map(|()| text)
    };
    (0..rows).map(row).collect()
}
