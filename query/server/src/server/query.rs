//! Runs one statement for any of the protocols, on a thread of its own, and streams the encoded result.

use std::io::{self, Write};
use std::sync::Arc;

use axum::body::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as Sql;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::postgres::uuid;
use super::queue::{Permit, Slot};
use super::session::{ConnectionSession, Variables, parse_command, view_command};
use super::system::System;
use super::user::User;
use crate::arguments::{placeholders, prepare_json};
use crate::limits::SILENCE_MAX;
use crate::output::postgres::{Forms, oid, row_description, type_of};
use crate::output::{Format, Printer};
use pyralog_engine::bridge::bounded;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::{Sink, parse};

/// A part of an encoded result, or the failure that ends the result.
pub(super) type Part = Result<Bytes, Failure>;

/// A statement that is ready to run.
pub(super) struct Query {
    /// The text that the list of running queries shows.
    pub(super) sql: String,
    /// `None` if the statement has been executed already and has an empty result.
    pub(super) statement: Option<Statement>,
    pub(super) parameters: Vec<ScalarValue>,
    /// The system catalog, if the statement reads it instead of logs.
    pub(super) system: Option<Arc<System>>,
    pub(super) session: ConnectionSession,
    /// The secret with which a `PostgreSQL` client cancels the query.
    pub(super) cancel_key: Option<u64>,
}

/// The output that a query produces.
pub(super) enum Output {
    Result(Format),
    /// The result in the `PostgreSQL` protocol.
    Rows(Forms),
    /// Only the `RowDescription` message of the result.
    Columns(Forms),
    /// The inferred OIDs of this many parameters, as big-endian integers. One that is compared with mixed values has [`oid::UNKNOWN`].
    ParameterTypes(usize),
}

/// A query that has started. Dropping it cancels the query.
pub(super) struct RunningQuery {
    parts: mpsc::Receiver<Part>,
    _slot: Slot,
}

impl RunningQuery {
    /// Returns the next part of the output, or `None` at its end. A call that is dropped loses no part.
    pub(super) async fn next(&mut self) -> Option<Part> {
        self.parts.recv().await
    }
}

impl Query {
    /// Parses the statement of an HTTP or JSON-RPC request. With a session, it also accepts statements that change the session.
    ///
    /// # Errors
    /// Fails if the statement is invalid or not allowed, or if the arguments do not match it.
    pub(super) async fn with_json(
        sql: String,
        arguments: &[Value],
        session: Option<&ConnectionSession>,
    ) -> Result<Self, Failure> {
        let (mut statement, mut parameters) = (None, Vec::new());
        let is_done = match (session, parse_command(&sql)) {
            (Some(session), Some(command)) if arguments.is_empty() => {
                session.execute(&command).await?
            }
            _ => false,
        };
        if !is_done {
            let statement = statement.insert(parse_one(&sql)?);
            if session.is_none() || view_command(statement).is_none() {
                check_read_only(statement)?;
            }
            check_view(statement)?;
            parameters = prepare_json(statement, arguments)?;
        }
        let session = session.cloned().unwrap_or_default();
        Ok(Self { sql, statement, parameters, system: None, session, cancel_key: None })
    }

    /// Waits until the query may run, and starts it.
    ///
    /// # Errors
    /// Fails if the queue is full, or if the query is cancelled while it waits.
    pub(super) async fn start(self, user: &User, output: Output) -> Result<RunningQuery, Failure> {
        let (shared, account) = (&user.shared, &user.rights.account);
        let (slot, permit) = shared.queue.enter(account, &self.sql, self.cancel_key).await?;
        let (sender, parts) = mpsc::channel(1);
        let (user, pipe) = (user.clone(), Pipe { parts: sender, room: shared.bytes });
        tokio::task::spawn_blocking(move || self.run(&user, output, permit, pipe));
        Ok(RunningQuery { parts, _slot: slot })
    }

    fn run(self, user: &User, output: Output, permit: Permit, mut pipe: Pipe) {
        let statement_timeout = self.session.variables.read(Variables::statement_timeout);
        let stopped = async {
            tokio::select! {
                failure = permit.stopped() => failure,
                failure = user.revoked() => failure,
                () = sleep(statement_timeout.unwrap_or_default()), if statement_timeout.is_some() => {
                    Failure::new(Status::Interrupted, "the query has exceeded statement_timeout")
                }
            }
        };
        let query = self.execute(user, output, &mut pipe);
        if let Err(failure) =
            Handle::current().block_on(bounded(user.shared.settings.time, stopped, query))
        {
            // The send fails only if the client has stopped reading.
            pipe.parts.blocking_send(Err(failure)).ok();
        }
    }

    async fn execute(self, user: &User, output: Output, pipe: &mut Pipe) -> Result<(), Failure> {
        let mut session = match (&self.system, &self.statement) {
            (Some(system), Some(statement)) => {
                system.session(user, statement, &self.session).await?
            }
            _ => user.session()?,
        };
        if let Some(statement) = &self.statement {
            self.session.apply_to(&mut session, statement).await?;
        }
        if self.session.is_postgres {
            session.context().register_udf(uuid::cast_function());
        }
        session.bind(self.parameters);
        let unwritable = |error: io::Error| Failure::new(Status::Failure, error.to_string());
        let (format, forms) = match (output, &self.statement) {
            (Output::Result(format), _) => (format, Forms::default()),
            (Output::Rows(forms), _) => (Format::Postgres, forms),
            (Output::Columns(forms), Some(statement)) => {
                // Type coercion changes the columns of the logical plan, so only the physical plan has the final types.
                let mut probe = SchemaProbe(None);
                let result = session.run(statement, &mut probe).await;
                let Some(schema) = probe.0 else { return result };
                return pipe.write_all(&row_description(&schema, &forms)).map_err(unwritable);
            }
            (Output::ParameterTypes(count), Some(statement)) => {
                let described = session.describe(statement).await?;
                let names = (1..=count).map(|number| format!("${number}"));
                let oids = names.map(|name| match described.arguments.get(&name) {
                    _ if described.mixed_operands.contains(&name) => oid::UNKNOWN,
                    Some(Some(data_type)) if !data_type.is_null() => type_of(data_type).0,
                    _ => oid::UNSPECIFIED,
                });
                let bytes: Vec<u8> = oids.flat_map(u32::to_be_bytes).collect();
                return pipe.write_all(&bytes).map_err(unwritable);
            }
            (_, None) => return Ok(()),
        };
        let rows_max = user.shared.settings.rows;
        let mut printer = Printer::new(pipe, format, None, rows_max).with_forms(forms);
        match self.statement {
            Some(statement) if view_command(&statement).is_some() => {
                Box::pin(self.session.change_views(&mut session, statement)).await?;
            }
            Some(statement) => return session.run(&statement, &mut printer).await,
            None => {}
        }
        printer.begin(&Arc::new(Schema::empty()))?;
        printer.end()
    }
}

/// Records the schema of a result and stops the query before its first row.
struct SchemaProbe(Option<SchemaRef>);

impl Sink for SchemaProbe {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        self.0 = Some(Arc::clone(schema));
        Err(Failure::new(Status::Ok, ""))
    }

    fn write(&mut self, _: &RecordBatch) -> Result<(), Failure> {
        Ok(())
    }
}

/// Passes the output to the connection, with backpressure.
struct Pipe {
    parts: mpsc::Sender<Part>,
    /// The number of bytes that may still follow, if there is a limit.
    room: Option<u64>,
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(room) = &mut self.room {
            *room = room.checked_sub(bytes.len() as u64).ok_or_else(|| {
                io::Error::other("the result exceeds --max-bytes (query.max_bytes)")
            })?;
        }
        let part = Ok(Bytes::copy_from_slice(bytes));
        let sent = block_in_place(|| {
            Handle::current().block_on(timeout(SILENCE_MAX, self.parts.send(part)))
        });
        match sent {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::Error::other("the client stopped reading the result")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Parses a text that contains exactly one statement.
pub(super) fn parse_one(sql: &str) -> Result<Statement, Failure> {
    let mut statements = parse(sql)?.into_iter();
    let (Some(statement), None) = (statements.next(), statements.next()) else {
        return Err(Failure::usage("expected one statement"));
    };
    Ok(statement)
}

/// Rejects a view that contains placeholders, because they would take the values of later statements.
pub(super) fn check_view(statement: &Statement) -> Result<(), Failure> {
    if view_command(statement).is_some() && !placeholders(statement).is_empty() {
        return Err(Failure::usage("a view cannot have parameters").with_sqlstate("42P02"));
    }
    Ok(())
}

/// Rejects a statement that could change anything.
pub(super) fn check_read_only(statement: &Statement) -> Result<(), Failure> {
    fn reads(sql: &Sql) -> bool {
        match sql {
            Sql::Explain { statement, .. } => reads(statement),
            Sql::Query(_)
            | Sql::ExplainTable { .. }
            | Sql::ShowColumns { .. }
            | Sql::ShowFunctions { .. }
            | Sql::ShowTables { .. }
            | Sql::ShowVariable { .. } => true,
            _ => false,
        }
    }
    match statement {
        Statement::Explain(explain) => check_read_only(&explain.statement),
        Statement::Statement(sql) if reads(sql) => Ok(()),
        _ => Err(Failure::usage(
            "the query server is read-only: it accepts SELECT, EXPLAIN, SHOW and DESCRIBE",
        )
        .hint("`pyralog sql` runs all statements")
        .with_sqlstate("25006")),
    }
}
