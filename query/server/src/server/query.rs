//! Runs one statement for any of the protocols, in an actor with a thread of its own, and streams the encoded result.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use datafusion::arrow::datatypes::Schema;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as Sql;
use pyralog_actors::{Actor, Exit};
use pyralog_sql::Parameter;
use pyralog_sql::walk::visit_relations;
use pyralog_tables::{Command, ShortMode, Statement as TableStatement, is_not_short};
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};

use super::queue::{Class, Permit, Slot};
use super::session::{ConnectionSession, Variables, parse_command, view_command};
use super::system::{self, Identity};
use super::user::User;
use super::{Runtimes, actors};
use crate::arguments::{self, placeholders};
use crate::limits::{HELD_BYTES, SHORT_TIME_MAX, SILENCE_MAX};
use crate::output::postgres::Forms;
use crate::output::{Format, Printer};
use pyralog_engine::bridge::{bounded, internal_error};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::{Description, Session, Sink as _, parse};

/// A part of an encoded result, or the failure that ends the result.
pub(super) type Part = Result<Bytes, Failure>;

/// A statement that is ready to run.
#[derive(Clone)]
pub(super) struct Query {
    /// The text that the list of running queries shows.
    pub(super) sql: String,
    /// `None` if the statement has been executed already and has an empty result.
    pub(super) statement: Option<Statement>,
    /// A statement for databases that the engine's grammar lacks. It takes the place of `statement`.
    pub(super) command: Option<Box<Command>>,
    pub(super) parameters: Vec<Parameter>,
    pub(super) session: ConnectionSession,
    /// The secret with which a `PostgreSQL` client cancels the query.
    pub(super) cancel_key: Option<u64>,
}

/// The output that a query produces.
#[derive(Clone)]
pub(super) enum Output {
    Result(Format),
    /// The result in the `PostgreSQL` protocol.
    Rows(Forms),
    /// No bytes. The statement does not run, and its description is stored here.
    Description(Arc<OnceLock<Description>>),
    /// The output of [`pyralog_tables::Connection::rdf_request`].
    Rdf,
    /// The response to a GraphQL request, in one part.
    Graphql(Arc<super::graphql::Call>),
}

/// A query that has started. Dropping it cancels the query.
pub(super) struct RunningQuery {
    /// A part that has been received, but not returned.
    first: Option<Part>,
    parts: mpsc::Receiver<Part>,
    /// The actor of the query, until its exit has been handled.
    actor: Option<Actor>,
    is_write: bool,
    _slot: Slot,
}

impl RunningQuery {
    /// Returns the next part of the output, or `None` at its end. A call that is dropped loses no part.
    pub(super) async fn next(&mut self) -> Option<Part> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        if let Some(part) = self.parts.recv().await {
            return Some(part);
        }
        // The channel also closes if the actor fails, and the result is then incomplete.
        let exit = self.actor.as_ref()?.monitor().await;
        self.actor = None;
        let failure = match exit {
            Exit::Normal => return None,
            Exit::Failed(_) => internal_error(),
            _ => Failure::new(Status::Interrupted, "the query was stopped"),
        };
        Some(Err(if self.is_write { maybe_committed(failure) } else { failure }))
    }
}

fn maybe_committed(failure: Failure) -> Failure {
    failure.with_sqlstate("08007").hint("the statement may have been committed")
}

impl Query {
    /// Parses the statement of an HTTP or JSON-RPC request. With a session, it also accepts statements that change the session.
    ///
    /// # Errors
    /// Fails if the statement is invalid or not allowed, or if the arguments do not match it.
    pub(super) async fn with_json(
        sql: String,
        arguments: &[Box<RawValue>],
        session: Option<&ConnectionSession>,
    ) -> Result<Self, Failure> {
        let parameters =
            arguments.iter().map(|it| arguments::of_json(it)).collect::<Result<_, _>>()?;
        Self::parse(sql, parameters, session).await
    }

    /// Works like [`Query::with_json`], with values that have their types.
    ///
    /// # Errors
    /// Fails if the statement is invalid or not allowed, or if the values do not match it.
    pub(super) async fn parse(
        sql: String,
        parameters: Vec<Parameter>,
        session: Option<&ConnectionSession>,
    ) -> Result<Self, Failure> {
        let mut statement = None;
        let own = database_statement(&sql).filter(|it| {
            session.is_some() || matches!(it, TableStatement::Command(_)) && !it.is_write()
        });
        let is_done = match (session, parse_command(&sql).filter(|_| own.is_none())) {
            (Some(session), Some(command)) if parameters.is_empty() => {
                session.execute(&command).await?
            }
            _ => false,
        };
        let mut command = None;
        if let Some(TableStatement::Command(own)) = own {
            command = Some(own);
        } else if !is_done {
            let statement = statement.insert(parse_one(&sql)?);
            if own.is_none() && (session.is_none() || view_command(statement).is_none()) {
                check_read_only(statement)?;
            }
            check_view(statement)?;
            arguments::check_count(statement, parameters.len())?;
        }
        // The queries of a WebSocket connection run concurrently.
        let session = session.map_or_default(ConnectionSession::with_own_warnings);
        Ok(Self { sql, statement, command, parameters, session, cancel_key: None })
    }

    /// Waits until the query may run, and starts it. A statement on tables is first tried as a short one.
    ///
    /// # Errors
    /// Fails if the queue is full, or if the query is cancelled while it waits.
    pub(super) async fn start(self, user: &User, output: Output) -> Result<RunningQuery, Failure> {
        let (class, is_write) = match self.for_tables() {
            None if let Output::Graphql(call) = &output => (call.class(), call.is_write()),
            None => (Class::Control, false),
            Some(statement) => (self.class(user, &statement).await, statement.is_write()),
        };
        if class != Class::Short {
            return Ok(RunningQuery { is_write, ..self.start_as(class, user, output).await? });
        }
        let mut running = self.clone().start_as(class, user, output.clone()).await?;
        running.is_write = is_write;
        let is_short = tokio::select! {
            first = running.next() => {
                running.first = first;
                match &running.first {
                    Some(Err(failure)) => !is_not_short(failure),
                    // With a longer result, a slow client would keep other short statements waiting.
                    Some(Ok(part)) => is_write || part.len() < HELD_BYTES,
                    None => true,
                }
            }
            // A write cannot start again, because it may be committing.
            () = sleep(SHORT_TIME_MAX), if !is_write => false,
        };
        if is_short {
            return Ok(running);
        }
        drop(running);
        Ok(RunningQuery { is_write, ..self.start_as(Class::Analytical, user, output).await? })
    }

    fn for_tables(&self) -> Option<TableStatement> {
        let statement = self.statement.clone().map(TableStatement::Sql);
        statement.or_else(|| self.command.clone().map(TableStatement::Command))
    }

    /// Returns the class in which a statement is tried first.
    async fn class(&self, user: &User, statement: &TableStatement) -> Class {
        if statement.is_transaction_control() {
            return Class::Control;
        }
        // Pools and drivers send queries without tables, which must not wait for analytical ones.
        let has_no_tables = |sql: &Sql| {
            matches!(sql, Sql::Query(_))
                && visit_relations(sql, |_| ControlFlow::Break(())).is_continue()
        };
        if self.session.is_postgres && statement.standard().is_some_and(has_no_tables) {
            return Class::Short;
        }
        let is_on_tables = (statement.is_write() || user.shared.databases.has_open())
            && self.statement.as_ref().and_then(view_command).is_none();
        // A view may hide a table.
        if is_on_tables && !self.session.has_views().await {
            Class::Short
        } else {
            Class::Analytical
        }
    }

    async fn start_as(
        self,
        class: Class,
        user: &User,
        output: Output,
    ) -> Result<RunningQuery, Failure> {
        let (shared, account) = (&user.shared, &user.rights.account);
        let (slot, permit) = shared.queue.enter(class, account, &self.sql, self.cancel_key).await?;
        let (sender, parts) = mpsc::channel(1);
        let (user, pipe) = (user.clone(), Pipe { parts: sender, room: shared.bytes });
        let Runtimes { analytical, short } = &shared.runtimes;
        let runtime = if class == Class::Analytical { analytical } else { short };
        let run = move || async move { self.run(&user, output, permit, pipe).await };
        let actor = Actor::current().spawn_thread("query", runtime, run);
        actor.set_owner(account);
        Ok(RunningQuery { first: None, parts, actor: Some(actor), is_write: false, _slot: slot })
    }

    async fn run(self, user: &User, output: Output, permit: Permit, mut pipe: Pipe) {
        let (permit_class, is_short) = (permit.class, permit.class == Class::Short);
        let statement_timeout = self.session.variables.read(Variables::statement_timeout);
        let stopped = async {
            tokio::select! {
                failure = permit.stopped() => failure,
                failure = user.revoked() => failure,
            }
        };
        let (tables, statement) = (self.session.tables(&user.shared).clone(), self.for_tables());
        let is_write = statement.as_ref().is_some_and(TableStatement::is_write)
            || matches!(&output, Output::Graphql(call) if call.is_write());
        let query = async {
            if let Output::Graphql(call) = &output {
                let response = Box::pin(call.execute(user, permit_class)).await?;
                return Ok(pipe.write_all(response.as_bytes())?);
            }
            let mut mode = None;
            if let Some(statement) = statement.filter(|_| is_short) {
                tables.check_short(&statement).await?;
                let is_executed = matches!(output, Output::Result(_) | Output::Rows(_));
                mode = Some(if is_executed { ShortMode::Execute } else { ShortMode::Describe });
            }
            if let (Output::Rdf, Some(Command::Rdf(command))) = (&output, self.command.as_deref()) {
                let moment = match &command.moment {
                    Some(text) => Some(user.session()?.moment(text).await?),
                    None => None,
                };
                return Box::pin(tables.rdf_request(
                    command,
                    (moment, is_short),
                    &user.rights,
                    pipe.clone(),
                ))
                .await;
            }
            Box::pin(self.execute(user, output, mode, &mut pipe)).await
        };
        // As the time limit of the query, `statement_timeout` also ends its planning, which no timer can interrupt.
        let limit = user.shared.settings.time.into_iter().chain(statement_timeout).min();
        let start = Instant::now();
        let failure = Box::pin(bounded(limit, stopped, query)).await.err();
        // A statement that proves not to be short starts again in another class.
        if !failure.as_ref().is_some_and(is_not_short) {
            user.shared.metrics.record(permit_class, start.elapsed(), failure.as_ref());
        }
        if let Some(mut failure) = failure {
            if failure.sqlstate() == Some("57014")
                && statement_timeout.is_some_and(|it| start.elapsed() >= it)
            {
                failure =
                    Failure::new(Status::Interrupted, "the query has exceeded statement_timeout");
            }
            let is_stopped =
                failure.status() == Status::Interrupted || failure.sqlstate() == Some("57014");
            if is_write && is_stopped && !tables.is_in_transaction().await {
                failure = maybe_committed(failure);
            }
            // The send fails only if the client has stopped reading.
            pipe.parts.send(Err(failure)).await.ok();
        }
    }

    async fn execute(
        mut self,
        user: &User,
        output: Output,
        mode: Option<ShortMode>,
        pipe: &mut Pipe,
    ) -> Result<(), Failure> {
        let (mut session, tables) = (user.session()?, self.session.tables(&user.shared));
        session.report_warnings_to(self.session.warnings.clone());
        self.session.apply_variables(&mut session)?;

        if let Some(mode) = mode {
            mode.apply_to(&session);
        }
        session.bind(std::mem::take(&mut self.parameters));
        let mut _catalog = None;
        if let Some(statement) = &self.statement {
            self.session.apply_views(&mut session, statement).await?;
            actors::register_table(&session, statement, user, mode).await?;
            if self.session.is_postgres {
                let identity = Identity { user, session: &self.session };
                _catalog = Some(
                    Box::pin(system::attach(&mut session, statement, &identity, tables)).await?,
                );
            }
        }
        let (format, forms) = match (output, &self.statement) {
            (Output::Result(format), _) => (format, Forms::default()),
            (Output::Rows(forms), _) => (Format::Postgres, forms),
            (Output::Description(cell), Some(statement)) => {
                let description = tables.describe(&mut session, statement).await?;
                cell.get_or_init(|| description);
                return Ok(());
            }
            (Output::Rdf | Output::Graphql(_), _) | (_, None) => return Ok(()),
        };
        let printer =
            Printer::new(pipe, format, None, user.shared.settings.rows).with_forms(forms.clone());
        Box::pin(self.print(user, &mut session, printer, forms)).await
    }

    async fn print(
        self,
        user: &User,
        session: &mut Session,
        mut printer: Printer<&mut Pipe>,
        forms: Forms,
    ) -> Result<(), Failure> {
        let statement = match self.statement {
            Some(statement) if view_command(&statement).is_some() => {
                Box::pin(self.session.change_views(user, session, statement)).await?;
                None
            }
            statement => {
                statement.map(TableStatement::Sql).or(self.command.map(TableStatement::Command))
            }
        };
        let Some(statement) = statement else {
            printer.begin(&Arc::new(Schema::empty()))?;
            return printer.end();
        };
        match self.session.tables(&user.shared).run(session, &statement, &mut printer).await? {
            Some(outcome) if self.session.is_postgres => {
                let forms = Forms { tag: outcome.tag(), ..forms };
                outcome.write(&mut printer.with_forms(forms))
            }
            Some(outcome) => outcome.with_count_as_row().write(&mut printer),
            None => Ok(()),
        }
    }
}

/// Parses a text if it is one statement that changes a database or controls a transaction.
pub(super) fn database_statement(sql: &str) -> Option<TableStatement> {
    let mut statements = pyralog_tables::parse(sql).ok()?;
    let is_own = |it: &TableStatement| {
        it.is_write() || it.is_transaction_control() || matches!(it, TableStatement::Command(_))
    };
    statements.pop().filter(|it| statements.is_empty() && is_own(it))
}

/// Passes the output to the connection, with backpressure.
#[derive(Clone)]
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
        Statement::Statement(sql)
            if reads(sql) && !TableStatement::Sql(statement.clone()).is_write() =>
        {
            Ok(())
        }
        _ => Err(Failure::usage(
            "the query server is read-only for logs and files, and POST /sql also for tables",
        )
        .hint("`pyralog sql` runs all statements")
        .with_sqlstate("25006")),
    }
}

#[cfg(test)]
mod tests {
    use pyralog_actors::{Strategy, Supervisor};

    use super::super::queue::Queue;
    use super::*;

    #[tokio::test]
    async fn a_panic_after_the_first_rows_fails_the_result() {
        let (slot, _permit) = Queue::new(1).enter(Class::Short, "", "", None).await.unwrap();
        let (root, (sender, parts)) = (Supervisor::new(Strategy::OneForOne, []), mpsc::channel(1));
        let actor =
            root.start("root", |_| ()).spawn_thread("query", &Handle::current(), async move || {
                sender.send(Ok(Bytes::from("rows"))).await.unwrap();
                assert!(sender.is_closed());
            });
        let mut running =
            RunningQuery { first: None, parts, actor: Some(actor), is_write: false, _slot: slot };
        assert_eq!(running.next().await.unwrap().unwrap(), "rows");
        assert_eq!(
            running.next().await.unwrap().unwrap_err().message(),
            internal_error().message()
        );
        assert!(running.next().await.is_none());
    }
}
