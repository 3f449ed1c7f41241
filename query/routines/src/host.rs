//! The host functions through which a program runs statements and transactions.

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::Statement as Sql;
use pyralog_batuta::{Cancellation, Error, Host, Limits, Meter, Result, Value, Vector};
use pyralog_engine::bridge::bounded;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::prql;
use pyralog_engine::session::{Session, Sink};
use pyralog_engine::settings::Settings;
use pyralog_tables::{Command, Connection, Statement, parse};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::limits::{CANCELLATION_PAUSE, TRANSACTION_ATTEMPTS_MAX};
use crate::parameters::{Places, STRING_HINT};
use crate::values::{self, failure, host_error, located};

/// The names of the functions that [`DatabaseHost`] executes.
pub(crate) const FUNCTIONS: [&str; 5] =
    ["internal/run", "internal/prql", "internal/begin", "internal/commit", "internal/rollback"];

/// The statements that a program may run. The rights of its session apply in addition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privileges {
    /// Queries.
    Read,
    /// Queries and changes of rows.
    Write,
    /// All statements.
    All,
}

/// A host that runs statements on one connection. It blocks its thread, which must not be a worker of the runtime.
pub struct DatabaseHost {
    runtime: Handle,
    connection: Connection,
    session: Session,
    settings: Settings,
    privileges: Privileges,
    cancellation: Cancellation,
    /// The unfinished `transaction` forms, innermost last.
    scopes: Vec<Scope>,
    /// The failure that has stopped the program.
    failure: Option<Failure>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Transaction,
    Savepoint,
}

/// The host of code that may only compute. It has the name of that code.
pub(crate) struct Isolated(pub(crate) &'static str);

/// A sink that converts a result to values, which count against the program's memory.
struct ValueSink<'a> {
    rows: Vec<Value>,
    has_columns: bool,
    rows_max: Option<u64>,
    meter: &'a mut Meter,
}

impl DatabaseHost {
    /// Creates a host for the program that `cancellation` stops. `settings` limit the time and the rows of each statement.
    #[must_use]
    pub fn new(
        runtime: Handle,
        (connection, session): (Connection, Session),
        settings: Settings,
        privileges: Privileges,
        cancellation: Cancellation,
    ) -> Self {
        let (scopes, failure) = (Vec::new(), None);
        Self { runtime, connection, session, settings, privileges, cancellation, scopes, failure }
    }

    /// Returns the warnings of the statements since the last call.
    pub fn take_warnings(&mut self) -> impl Iterator<Item = String> {
        self.session.take_warnings().into_iter()
    }

    /// Returns whether the program has left a transaction open.
    #[must_use]
    pub fn is_in_transaction(&self) -> bool {
        self.runtime.block_on(self.connection.is_in_transaction())
    }

    /// Rolls back the `transaction` forms of a program that has stopped.
    pub fn recover(&mut self) {
        let (scopes, connection) = (std::mem::take(&mut self.scopes), &self.connection);
        match scopes.first() {
            // A rollback cannot fail.
            Some(Scope::Transaction) => self.control("ROLLBACK").unwrap_or(()),
            Some(Scope::Savepoint) => self.runtime.block_on(connection.fail()),
            None => {}
        }
    }

    /// Converts the error with which the program has stopped. A statement's failure keeps its SQLSTATE, so that a conflict is retried.
    pub(crate) fn explain(&mut self, error: Error) -> Failure {
        match self.failure.take() {
            Some(cause) => located(cause, &error),
            None => failure(error),
        }
    }

    fn execute(
        &mut self,
        name: &str,
        arguments: &[Value],
        meter: &mut Meter,
    ) -> Result<Value, Failure> {
        match (name, arguments) {
            ("internal/run", [Value::String(sql), Value::Vector(values)]) => {
                let mut statement = self.admit(sql)?;
                self.bind(&mut statement, values, meter)?;
                self.run(&statement, meter)
            }
            ("internal/prql", [Value::String(text)]) => prql::compile(text).map(Value::from),
            ("internal/begin", []) => {
                let is_nested = self.is_in_transaction();
                self.control(if is_nested { "SAVEPOINT batuta" } else { "BEGIN" })?;
                self.scopes.push(if is_nested { Scope::Savepoint } else { Scope::Transaction });
                Ok(Value::Nil)
            }
            ("internal/commit", [Value::Int(attempt)]) => match self.scopes.pop() {
                Some(Scope::Transaction) => match self.control("COMMIT") {
                    Err(cause)
                        if cause.sqlstate() == Some("40001")
                            && *attempt < i64::from(TRANSACTION_ATTEMPTS_MAX) =>
                    {
                        Ok(Value::False)
                    }
                    outcome => outcome.map(|()| Value::True),
                },
                Some(Scope::Savepoint) => self.control("RELEASE batuta").map(|()| Value::True),
                None => Err(no_transaction()),
            },
            ("internal/rollback", []) => {
                let sql = match self.scopes.pop().ok_or_else(no_transaction)? {
                    Scope::Transaction => "ROLLBACK",
                    Scope::Savepoint => "ROLLBACK TO batuta; RELEASE batuta",
                };
                self.control(sql).map(|()| Value::Nil)
            }
            ("io/write", _) => {
                Err(Failure::usage("code on the server cannot print").with_sqlstate("0A000"))
            }
            _ => Err(Failure::usage(format!("{name} is not available here with these arguments"))
                .with_sqlstate("0A000")),
        }
    }

    /// Makes values the parameters of a statement.
    fn bind(
        &mut self,
        statement: &mut Statement,
        values: &Vector,
        meter: &mut Meter,
    ) -> Result<(), Failure> {
        match statement {
            Statement::Sql(sql) => self.runtime.block_on(Places::bind(
                sql,
                values,
                (&self.connection, &mut self.session),
                meter,
            )),
            Statement::Command(_) if values.is_empty() => {
                self.session.bind(Vec::new());
                Ok(())
            }
            Statement::Command(_) => Err(Failure::usage("this statement cannot have parameters")),
        }
    }

    /// Parses a statement, if the program may run it.
    fn admit(&self, sql: &str) -> Result<Statement, Failure> {
        let mut statements = parse(sql)?.into_iter();
        let (Some(statement), None) = (statements.next(), statements.next()) else {
            return Err(Failure::usage("expected one statement"));
        };
        let concerns_rows = match &statement {
            Statement::Command(command) => matches!(**command, Command::Rdf(_)),
            Statement::Sql(EngineStatement::Explain(explain)) => {
                matches!(&*explain.statement, EngineStatement::Statement(it) if matches!(**it, Sql::Query(_)))
            }
            Statement::Sql(_) => matches!(
                statement.standard(),
                Some(Sql::Query(_) | Sql::Insert(_) | Sql::Update(_) | Sql::Delete(_))
            ),
        };
        let (code, text) = match self.privileges {
            Privileges::Read | Privileges::Write if !concerns_rows => {
                ("42501", "code on the server can only query and change rows")
            }
            // A change evaluates its expressions outside the confined session.
            Privileges::Write if statement.reads_referenced_files() => {
                ("42501", "code on the server cannot read files")
            }
            Privileges::Read if statement.is_write() => ("25006", "BATUTA can only read"),
            // The body of the form would otherwise continue outside its transaction.
            _ if statement.is_transaction_control() && !self.scopes.is_empty() => {
                ("25001", "this statement cannot run inside `transaction`")
            }
            _ => return Ok(statement),
        };
        Err(Failure::usage(text).with_sqlstate(code))
    }

    fn control(&self, sql: &str) -> Result<(), Failure> {
        let statements = parse(sql)?;
        let mut statements = statements.iter().filter_map(Statement::standard);
        // A commit is not cancelled, because its outcome would be unknown.
        statements.try_for_each(|it| self.runtime.block_on(self.connection.control(it)).map(drop))
    }

    /// Runs a statement, and returns its rows, or else the number of changed rows, or else `nil`.
    fn run(&mut self, statement: &Statement, meter: &mut Meter) -> Result<Value, Failure> {
        let mut rows =
            ValueSink { rows: Vec::new(), has_columns: false, rows_max: self.settings.rows, meter };
        let (mut count, cancellation) = (None, &self.cancellation);
        let cancelled = async {
            while !cancellation.is_cancelled() {
                sleep(CANCELLATION_PAUSE).await;
            }
            Failure::new(Status::Interrupted, "the program was cancelled")
        };
        let work = async {
            let outcome = self.connection.run(&mut self.session, statement, &mut rows).await?;
            outcome.map_or(Ok(()), |outcome| {
                count = outcome.count.and_then(|it| i64::try_from(it).ok());
                outcome.write(&mut rows)
            })
        };
        match self.runtime.block_on(Box::pin(bounded(self.settings.time, cancelled, work))) {
            Err(cause)
                if cause.sqlstate() == Some("57014") && self.privileges != Privileges::All =>
            {
                return Err(cause.hint("code on the server has a fixed time limit"));
            }
            Err(cause)
                if cause.sqlstate() == Some("22P02")
                    && cause.message().to_lowercase().contains("json")
                    && cause.advice().is_none() =>
            {
                return Err(cause.hint(STRING_HINT));
            }
            result => result?,
        }
        if rows.has_columns {
            return Ok(Value::Vector(rows.rows.into()));
        }
        Ok(count.map_or(Value::Nil, Value::Int))
    }
}

impl Host for DatabaseHost {
    fn call(&mut self, name: &str, arguments: &[Value], meter: &mut Meter) -> Result<Value> {
        self.execute(name, arguments, meter).map_err(|cause| {
            let cause = self.failure.insert(cause);
            host_error(match cause.advice() {
                Some(hint) => format!("{cause} ({hint})"),
                None => cause.to_string(),
            })
        })
    }
}

impl Host for Isolated {
    fn call(&mut self, _: &str, _: &[Value], _: &mut Meter) -> Result<Value> {
        Err(host_error(format!("{} cannot run statements, emit or print", self.0)))
    }
}

impl Sink for ValueSink<'_> {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        self.has_columns = !schema.fields().is_empty();
        Ok(())
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<(), Failure> {
        let count = (self.rows.len() + batch.num_rows()) as u64;
        if let Some(limit) = self.rows_max.filter(|it| count > *it) {
            let text = format!("the result has more than {limit} rows (query.max_rows)");
            return Err(Failure::new(Status::Failure, text).with_sqlstate("54000"));
        }
        self.rows.extend(values::rows(batch, self.meter).map_err(failure)?);
        Ok(())
    }
}

fn no_transaction() -> Failure {
    Failure::usage("no `transaction` is open")
}

/// Returns the settings for the statements of code on the server. None can outlast the time limit of the code.
pub(crate) fn sandboxed(settings: Settings) -> Settings {
    let limit = Limits::default().time;
    Settings { time: Some(settings.time.map_or(limit, |it| it.min(limit))), ..settings }
}
