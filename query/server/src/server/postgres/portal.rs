//! Binds prepared statements to their values, and runs them in portals.

use std::sync::Arc;

use axum::body::Bytes;
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringViewArray};
use datafusion::sql::sqlparser::ast::Statement as Sql;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Sink as _;
use pyralog_sql::Parameter;
use pyralog_tables::Statement;

use super::fields::Fields;
use super::parameters::{decode, evaluate};
use super::statement::{Command, Prepared, RESULT_TYPE_CHANGED, column_types};
use super::{
    Connection, Stop, empty_message, is_invalid_statement, missing_portal, protocol_violation,
    unless_disconnected,
};
use crate::limits::{PORTAL_BYTES_MAX, PORTALS_MAX};
use crate::output::postgres::{Forms, is_binary, message, oid, row_description, string};
use crate::output::{Format, Printer};
use crate::server::query::{Output, Query, RunningQuery};
use crate::server::session::{REPORTED, Variables, reported};

/// A statement with its parameter values, and its result once the statement has started.
pub(super) struct Portal {
    pub(super) statement: Arc<Prepared>,
    parameters: Vec<Parameter>,
    /// The format codes of the result columns.
    codes: Vec<u16>,
    result: Option<PortalResult>,
    /// Whether a statement without rows has run. It cannot run again.
    is_done: bool,
    /// The number of open transactions and savepoints that enclose the portal. A rollback to the last of these closes it.
    pub(super) depth: usize,
}

/// The unread part of a result.
struct PortalResult {
    /// The `RowDescription` message.
    description: Bytes,
    /// `DataRow` messages that have not been sent yet, followed by `CommandComplete` if they are the last.
    unsent: Bytes,
    /// `None` once the query has released its slot in the queue.
    query: Option<RunningQuery>,
}

impl Portal {
    /// Returns the command tag after the last execution, which has returned this many rows.
    fn tag(&self, rows: u64) -> Result<String, Failure> {
        let Command::Database(_) = self.statement.command else {
            return Ok(match self.statement.standard() {
                Some(Sql::ShowVariable { .. }) => "SHOW".to_owned(),
                Some(Sql::Explain { .. }) | None => "EXPLAIN".to_owned(),
                Some(_) => format!("SELECT {rows}"),
            });
        };
        let mut complete = Fields(self.result.as_ref().map_or_default(|it| it.unsent.clone()));
        let tag = complete.take(5).and_then(|_| complete.text())?;
        let command = tag.trim_end_matches(|it: char| it.is_ascii_digit());
        Ok(if self.statement.has_rows() && command.len() < tag.len() {
            format!("{command}{rows}")
        } else {
            tag
        })
    }
}

impl PortalResult {
    /// Releases the query if it has finished and little of its result is unread. Drivers leave such portals open until the end of the
    /// transaction.
    fn release_if_finished(&mut self) {
        if self.unsent.len() <= PORTAL_BYTES_MAX {
            let (end, _) = row_messages(&self.unsent, u64::MAX);
            if end < self.unsent.len() {
                self.query = None;
            }
        }
    }
}

impl Connection {
    /// Handles `Bind`.
    pub(super) async fn bind(&mut self, mut fields: Fields) -> Result<(), Stop> {
        let (name, statement) = (fields.text()?, self.prepared(&fields.text()?)?);
        let (formats, supplied) = (fields.formats()?, usize::from(fields.short()?));
        let declared = &statement.declared_types;
        if supplied != declared.len() || formats.len() > 1 && formats.len() != supplied {
            let (required, formats) = (declared.len(), formats.len());
            let text = format!(
                "the statement requires {required} parameters, but {supplied} values and {formats} formats were supplied"
            );
            return Err(protocol_violation(text).into());
        }
        self.check_transaction(&statement).await?;
        // Text without a type is resolved like a literal, so only the binary format needs the types in advance.
        let needs_types = self.held.is_empty()
            || (0..supplied).any(|it| declared[it] == oid::UNSPECIFIED && is_binary(&formats, it));
        let types = self.parameter_types(&statement, needs_types).await?;
        let environment = self.session.variables.read(Variables::environment);
        let parameters = types.iter().enumerate().map(|(index, sql_type)| {
            decode(
                fields.value()?.as_deref(),
                (sql_type, declared[index]),
                is_binary(&formats, index),
                &environment,
            )
        });
        let parameters = parameters.collect::<Result<_, Failure>>()?;
        let mut portal = self.open(statement, parameters, fields.formats()?).await?;
        if let formats @ 2.. = portal.codes.len()
            && let Some(columns) =
                Box::pin(self.schema(&portal.statement)).await?.map(|it| it.fields().len())
            && columns != formats
        {
            return Err(protocol_violation(format!(
                "the query has {columns} columns, but {formats} formats were supplied"
            ))
            .into());
        }
        // postgres.js prepares an outdated statement again only if `Bind` fails, as it does in `PostgreSQL`.
        let mut started = Ok(());
        if matches!(portal.statement.command, Command::Query(_))
            && portal.statement.is_described.get().is_some()
            && self.executes_next(&name).await?
        {
            started = self.start(&mut portal, false).await.map(drop);
        }
        if matches!(&started, Err(Stop::Failed(it)) if it.message() == RESULT_TYPE_CHANGED) {
            return started;
        }
        self.add_portal(name, portal)?;
        if self.held.is_empty() {
            self.send_bytes(&empty_message(b'2')).await?;
        } else {
            self.held.extend(empty_message(b'2'));
        }
        started
    }

    /// Creates a portal. That of `EXECUTE` runs the statement that it names.
    pub(super) async fn open(
        &mut self,
        mut statement: Arc<Prepared>,
        mut parameters: Vec<Parameter>,
        codes: Vec<u16>,
    ) -> Result<Portal, Stop> {
        if let Command::Execute(name, arguments) = &statement.command {
            let target = self.prepared(name)?;
            let types = Box::pin(self.parameter_types(&target, true)).await?;
            parameters = evaluate(
                arguments,
                &types,
                parameters,
                self.session.variables.read(Variables::environment),
            )?;
            statement = target;
        }
        Ok(Portal { statement, parameters, codes, result: None, is_done: false, depth: 0 })
    }

    /// Returns the `RowDescription` of a portal, or `None` if it returns no rows. A portal that runs next is started for it.
    pub(super) async fn describe_portal(
        &mut self,
        portal: &mut Portal,
        runs_next: bool,
    ) -> Result<Option<Bytes>, Stop> {
        if let Command::Fetch(cursor, _) = &portal.statement.command {
            self.check_transaction(&portal.statement).await?;
            return Ok(Some(self.cursor_description(cursor)?));
        } else if !portal.statement.has_rows() {
            return Ok(None);
        }
        self.check_transaction(&portal.statement).await?;
        if !runs_next && portal.result.is_none() {
            let schema = Box::pin(self.schema(&portal.statement)).await?;
            return Ok(schema
                .map(|it| portal.statement.row_description(&it, &portal.codes))
                .transpose()?);
        }
        let stop = match self.start(portal, true).await {
            Ok(result) => return Ok(Some(result.description.clone())),
            Err(stop) => stop,
        };
        // The error of an execution follows the description.
        if let Some(schema) = portal.statement.schema.get()
            && matches!(&stop, Stop::Failed(failure) if !is_invalid_statement(failure))
        {
            self.send_bytes(&row_description(schema, &portal.codes)).await?;
        }
        Err(stop)
    }

    /// Executes a portal, and suspends it after `rows_max` rows.
    pub(super) async fn execute(&mut self, portal: &mut Portal, rows_max: u64) -> Result<(), Stop> {
        let statement = Arc::clone(&portal.statement);
        self.check_transaction(&statement).await?;
        let runs_once = !statement.has_rows()
            && !matches!(statement.command, Command::Empty | Command::Fetch(..));
        if std::mem::replace(&mut portal.is_done, runs_once) {
            return Err(Failure::usage("the portal cannot be run again")
                .with_sqlstate("55000")
                .into());
        }
        let tag = match &statement.command {
            Command::Empty => return Ok(self.send_bytes(&empty_message(b'I')).await?),
            Command::Control(tag, sql) => Box::pin(self.control(tag, sql)).await?,
            Command::View(tag, _) => {
                self.send_rows(portal, rows_max).await.map(|_| (*tag).to_owned())?
            }
            Command::Database(_) if let Some(copy) = statement.copy_from_client() => {
                Box::pin(self.copy_in(copy)).await?
            }
            Command::Query(_) | Command::Database(_) => {
                match self.send_rows(portal, rows_max).await? {
                    rows if rows == rows_max => {
                        return Ok(self.send_bytes(&empty_message(b's')).await?);
                    }
                    rows => portal.tag(rows)?,
                }
            }
            Command::Prepare(name, target) => {
                Box::pin(self.add_statement(name.clone(), Arc::clone(target)))
                    .await
                    .map(|()| "PREPARE".to_owned())?
            }
            Command::Execute(..) => {
                return Err(Failure::usage("EXECUTE cannot run another EXECUTE").into());
            }
            Command::Declare(name, query) => {
                if self.saved_variables.is_empty() {
                    let failure =
                        Failure::usage("DECLARE CURSOR can only be used in a transaction");
                    return Err(failure.with_sqlstate("25P01").into());
                }
                let query = Prepared::of(
                    statement.sql.clone(),
                    Command::Query(query.clone()),
                    statement.declared_types.clone(),
                )?;
                let mut cursor =
                    self.open(Arc::new(query), portal.parameters.clone(), Vec::new()).await?;
                self.start(&mut cursor, true).await?;
                self.add_portal(name.clone(), cursor)?;
                "DECLARE CURSOR".to_owned()
            }
            Command::Fetch(name, rows) => {
                let is_text = |portal: &Portal| !portal.codes.contains(&1);
                if !is_text(portal) || !self.portals.get(name).is_none_or(is_text) {
                    let failure = Failure::usage("FETCH supports only the text format");
                    return Err(failure.with_sqlstate("0A000").into());
                }
                self.cursor_description(name)?;
                let mut cursor = self.portals.remove(name).ok_or_else(|| missing_portal(name))?;
                let rows = self.send_rows(&mut cursor, *rows).await?;
                self.portals.insert(name.clone(), cursor);
                format!("FETCH {rows}")
            }
        };
        self.send(|out| message(out, b'C', |out| string(out, &tag))).await
    }

    fn add_portal(&mut self, name: String, portal: Portal) -> Result<(), Failure> {
        if !name.is_empty() && self.portals.contains_key(&name) {
            return Err(
                Failure::usage(format!("portal {name:?} already exists")).with_sqlstate("42P03")
            );
        }
        if !name.is_empty() && self.portals.len() >= PORTALS_MAX {
            let text = format!("a connection can have {PORTALS_MAX} open portals and cursors");
            return Err(Failure::usage(text).with_sqlstate("54000"));
        }
        self.portals.insert(name, Portal { depth: self.saved_variables.len(), ..portal });
        Ok(())
    }

    pub(super) fn cursor_description(&self, name: &str) -> Result<Bytes, Failure> {
        let result = self.portals.get(name).and_then(|cursor| cursor.result.as_ref());
        Ok(result.ok_or_else(|| missing_portal(name))?.description.clone())
    }

    /// Starts a statement in the queue with the user's current rights, and waits for the first part of its output.
    pub(super) async fn first_part(
        &mut self,
        prepared: &Prepared,
        parameters: Vec<Parameter>,
        output: Output,
    ) -> Result<(Bytes, RunningQuery), Stop> {
        let command = if let Command::Database(Statement::Command(it)) = &prepared.command {
            Some(it.clone())
        } else {
            None
        };
        let (sql, statement) = (prepared.sql.clone(), prepared.statement().cloned());
        let query = Query {
            sql,
            statement,
            command,
            parameters,
            session: self.session.clone(),
            cancel_key: Some(self.key),
        };
        let user = self.user.again().await?;
        let first = async move {
            let mut running = query.start(&user, output).await?;
            Ok::<_, Failure>((running.next().await.transpose()?.unwrap_or_default(), running))
        };
        Ok(unless_disconnected(&mut self.stream, first).await??)
    }

    /// Returns the result of `SHOW`, if the statement names a variable of the session.
    pub(super) fn shown(&self, prepared: &Prepared) -> Option<RecordBatch> {
        let Sql::ShowVariable { variable } = prepared.standard()? else { return None };
        let name =
            variable.iter().map(|word| word.value.to_lowercase()).collect::<Vec<_>>().join(".");
        let name = match name.as_str() {
            "time.zone" => "timezone",
            "transaction.isolation.level" => "transaction_isolation",
            name => name,
        };
        let value = self.session.variables.read(|it| it.get(name).map(str::to_owned))?;
        let column: ArrayRef = Arc::new(StringViewArray::from_iter_values([value]));
        RecordBatch::try_from_iter([(
            reported(name).map_or(name, |index| REPORTED[index].0),
            column,
        )])
        .ok()
    }

    /// Runs the statement of a portal up to the first part of its output.
    async fn run_statement(
        &mut self,
        portal: &Portal,
    ) -> Result<(Bytes, Option<RunningQuery>), Stop> {
        let forms = Forms { codes: portal.codes.clone(), tag: String::new() };
        if let Some(rows) = self.shown(&portal.statement) {
            let mut encoded = Vec::new();
            let mut printer =
                Printer::new(&mut encoded, Format::Postgres, None, None).with_forms(forms);
            printer
                .begin(rows.schema_ref())
                .and_then(|()| printer.write(&rows))
                .and_then(|()| printer.end())?;
            return Ok((encoded.into(), None));
        }
        if let Some(result) =
            self.run_point(&portal.statement, &portal.parameters, &portal.codes).await?
        {
            return Ok((result, None));
        }
        // The future holds the statement, and would add several KiB to that of each point statement.
        let (part, query) = Box::pin(self.first_part(
            &portal.statement,
            portal.parameters.clone(),
            Output::Rows(forms),
        ))
        .await?;
        Ok((part, Some(query)))
    }

    /// Returns the result of a portal, and starts its query if necessary.
    async fn start<'p>(
        &mut self,
        portal: &'p mut Portal,
        is_described: bool,
    ) -> Result<&'p mut PortalResult, Stop> {
        if portal.result.is_none() {
            let (mut unsent, query) = self.run_statement(portal).await?;
            let description = unsent.split_to(message_length(&unsent));
            portal
                .statement
                .check_columns(column_types(Fields(description.clone()))?, is_described)?;
            let result = PortalResult { description, unsent, query };
            portal.result.insert(result).release_if_finished();
        }
        Ok(portal.result.as_mut().expect("the query has started"))
    }

    /// Sends up to `rows_max` rows of a portal, and returns their number.
    async fn send_rows(&mut self, portal: &mut Portal, rows_max: u64) -> Result<u64, Stop> {
        let (result, mut sent) = (self.start(portal, false).await?, 0);
        loop {
            let (end, rows) = row_messages(&result.unsent, rows_max - sent);
            sent += rows;
            self.send_bytes(&result.unsent.split_to(end)).await?;
            result.release_if_finished();
            let Some(query) = result.query.as_mut().filter(|_| sent < rows_max) else {
                return Ok(sent);
            };
            let part = unless_disconnected(&mut self.stream, query.next()).await?;
            result.unsent =
                part.ok_or_else(|| Failure::new(Status::Failure, "the result is incomplete"))??;
        }
    }
}

/// Returns the length and the number of the `DataRow` messages at the start of `messages`, up to `rows_max` of them.
fn row_messages(messages: &[u8], rows_max: u64) -> (usize, u64) {
    let (mut end, mut rows) = (0, 0);
    while rows < rows_max && messages.get(end) == Some(&b'D') {
        end += message_length(&messages[end..]);
        rows += 1;
    }
    (end, rows)
}

/// Returns the length of the first message, including its type byte.
fn message_length(messages: &[u8]) -> usize {
    let length = messages.get(1..5).and_then(|length| length.try_into().ok());
    length.map_or(messages.len(), |length| u32::from_be_bytes(length) as usize + 1)
}
