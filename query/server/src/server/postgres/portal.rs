//! Describes prepared statements, and runs them in portals.

use std::sync::Arc;

use axum::body::Bytes;
use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement;
use tokio::io::AsyncBufReadExt as _;

use super::blanks::TextParameters;
use super::fields::Fields;
use super::hints::TypeHints;
use super::parameters::{Decoder, as_number, vector_as_text};
use super::statement::{Command, Prepared, column_types, stated_columns, translate};
use super::{Connection, Stop, missing_portal, unless_disconnected};
use crate::arguments::prepare_typed;
use crate::limits::{INFERENCE_ROUNDS_MAX, PORTAL_BYTES_MAX, PORTALS_MAX};
use crate::output::postgres::oid;
use crate::output::postgres::{Forms, StatedColumn, count, message, row_description, string};
use crate::server::query::{Output, Query, RunningQuery, check_read_only, check_view, parse_one};
use crate::server::session::{Variables, view_command};
use crate::server::system::System;
use crate::server::user::User;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::statement::visit;

/// A statement with its parameter values, and its result once the statement has started.
pub(super) struct Portal {
    pub(super) statement: Arc<Prepared>,
    parameters: Vec<ScalarValue>,
    /// The format codes of the result columns.
    codes: Vec<u16>,
    result: Option<PortalResult>,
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
    pub(super) fn new(
        statement: Arc<Prepared>,
        parameters: Vec<ScalarValue>,
        codes: Vec<u16>,
    ) -> Self {
        Self { statement, parameters, codes, result: None, depth: 0 }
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
    /// Reports the errors of a statement that do not depend on the values of its parameters.
    pub(super) async fn check_statement(&mut self, statement: &Prepared) -> Result<(), Stop> {
        if statement.is_planned() {
            self.parse(statement).await?;
            self.parameter_types(statement).await?;
        }
        Ok(())
    }

    /// Handles `Bind`. In a failed transaction, only the portal's execution fails. pg8000 sends `Bind` before it has read the
    /// response to `Describe`, and never sends the `Sync` that a second error would require.
    pub(super) async fn bind(&mut self, mut fields: Fields) -> Result<(), Stop> {
        let (name, statement) = (fields.text()?, self.prepared(&fields.text()?)?);
        let time_zone = self.session.variables.read(Variables::time_zone);
        let forms = Forms { codes: fields.shorts()?, time_zone, ..Forms::default() };
        let (supplied, required) = (usize::from(fields.short()?), statement.declared_types.len());
        if supplied != required {
            let text = format!(
                "the statement requires {required} parameters, but {supplied} were supplied"
            );
            return Err(Failure::usage(text).with_sqlstate("08P01").into());
        }
        let mut parameters = Vec::new();
        for (index, &oid) in self.parameter_types(&statement).await?.iter().enumerate() {
            let decoder =
                Decoder { oid, is_binary: forms.is_binary(index), time_zone: &forms.time_zone };
            let value = fields.value()?;
            parameters.push(decoder.decode(value.clone()).or_else(|failure| {
                // In `now() - $1`, the planner infers a timestamp, but clients usually send an interval.
                let is_inferred_time = oid != statement.declared_types[index]
                    && matches!(oid, oid::TIMESTAMP | oid::TIMESTAMPTZ)
                    && statement.is_described.get().is_none();
                let interval = Decoder { oid: oid::INTERVAL, ..decoder }.decode(value);
                interval.ok().filter(|_| is_inferred_time).ok_or(failure)
            })?);
        }
        for &index in statement.mixed_operands.get().into_iter().flatten() {
            if let Some(number) = as_number(&parameters[index]) {
                parameters[index] = number;
            }
        }
        let mut portal = Portal::new(statement, parameters, fields.shorts()?);
        // postgres.js prepares an outdated statement again only if `Bind` fails, as it does in `PostgreSQL`.
        if matches!(portal.statement.command, Command::Query)
            && portal.statement.is_described.get().is_some()
            && self.executes_next(&name).await?
            && self.check_transaction(&portal.statement).await.is_ok()
        {
            self.start(&mut portal, false).await?;
        }
        Ok(self.add_portal(name, portal)?)
    }

    /// Returns whether the next message executes a portal.
    async fn executes_next(&mut self, name: &str) -> Result<bool, Stop> {
        Ok(matches!(self.stream.fill_buf().await?, [b'E', _, _, _, _, body @ ..]
            if matches!(body.strip_prefix(name.as_bytes()), Some([0, ..]))))
    }

    /// Handles `Describe` for a prepared statement.
    pub(super) async fn describe_statement(&mut self, name: &str) -> Result<(), Stop> {
        let statement = self.prepared(name)?;
        self.check_transaction(&statement).await?;
        statement.is_described.get_or_init(|| ());
        let types = self.parameter_types(&statement).await?;
        let description = match &statement.command {
            Command::Database(command @ pyralog_tables::Statement::Command(_)) => {
                command.fixed_columns().map(|it| row_description(&it, &Forms::default()).into())
            }
            _ if statement.has_rows() => {
                let nulls = self.nulls(&types)?;
                let (description, _) =
                    self.run_statement(&statement, nulls, Vec::new(), Output::Columns).await?;
                statement.check_columns(column_types(Fields(description.clone()))?, false)?;
                Some(description)
            }
            Command::Fetch(cursor, _) => Some(self.cursor_description(cursor)?),
            _ => None,
        };
        self.send(|out| {
            message(out, b't', |out| {
                count(out, types.len());
                out.extend(types.iter().flat_map(|oid| oid.to_be_bytes()));
            });
            match description {
                Some(description) => out.extend(description),
                None => message(out, b'n', |_| ()),
            }
        })
        .await
    }

    /// Returns the `RowDescription` of a portal that writes, without starting it. Returns `None` if [`Self::describe_portal`]
    /// may start the portal, because it does not write or because the next message executes it.
    pub(super) async fn describe_write(
        &mut self,
        portal: &Portal,
        name: &str,
    ) -> Result<Option<Bytes>, Stop> {
        let Command::Database(statement) = &portal.statement.command else { return Ok(None) };
        if !statement.is_write() || !statement.has_returning() || portal.result.is_some() {
            return Ok(None);
        }
        if self.executes_next(name).await? {
            return Ok(None);
        }
        self.check_transaction(&portal.statement).await?;
        let (values, codes) = (portal.parameters.clone(), portal.codes.clone());
        Ok(Some(match statement.fixed_columns() {
            Some(columns) => row_description(&columns, &Forms { codes, ..Forms::default() }).into(),
            None => self.run_statement(&portal.statement, values, codes, Output::Columns).await?.0,
        }))
    }

    /// Starts the query of a portal and returns its `RowDescription`, or `None` if the statement returns no rows.
    pub(super) async fn describe_portal(
        &mut self,
        portal: &mut Portal,
    ) -> Result<Option<Bytes>, Stop> {
        self.check_transaction(&portal.statement).await?;
        Ok(match &portal.statement.command {
            _ if portal.statement.has_rows() => {
                Some(self.start(portal, true).await?.description.clone())
            }
            Command::Fetch(cursor, _) => Some(self.cursor_description(cursor)?),
            _ => None,
        })
    }

    /// Executes a portal, and suspends it after `rows_max` rows.
    pub(super) async fn execute(&mut self, portal: &mut Portal, rows_max: u64) -> Result<(), Stop> {
        let statement = Arc::clone(&portal.statement);
        self.check_transaction(&statement).await?;
        let tag = match &statement.command {
            Command::Empty => return self.send(|out| message(out, b'I', |_| ())).await,
            Command::Control(tag, sql) => Box::pin(self.control(tag, sql)).await?,
            Command::View(tag) => {
                self.send_rows(portal, rows_max).await.map(|_| (*tag).to_owned())?
            }
            Command::Database(_) if let Some(copy) = statement.copy_from_client() => {
                Box::pin(self.copy_in(copy)).await?
            }
            Command::Database(_) => {
                if self.send_rows(portal, rows_max).await? == rows_max {
                    return self.send(|out| message(out, b's', |_| ())).await;
                }
                let mut complete =
                    Fields(portal.result.as_ref().map_or_default(|it| it.unsent.clone()));
                complete.take(5).and_then(|_| complete.text())?
            }
            Command::Query => match self.send_rows(portal, rows_max).await? {
                rows if rows == rows_max => {
                    return self.send(|out| message(out, b's', |_| ())).await;
                }
                rows => format!("SELECT {rows}"),
            },
            Command::Declare(name) => {
                if self.saved_variables.is_empty() {
                    let failure =
                        Failure::usage("DECLARE CURSOR can only be used in a transaction");
                    return Err(failure.with_sqlstate("25P01").into());
                }
                let types = self.parameter_types(&statement).await?;
                let query = Arc::new(Prepared::new(statement.sql.clone(), types)?);
                let mut cursor = Portal::new(query, portal.parameters.clone(), Vec::new());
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

    fn cursor_description(&self, name: &str) -> Result<Bytes, Failure> {
        let result = self.portals.get(name).and_then(|cursor| cursor.result.as_ref());
        Ok(result.ok_or_else(|| missing_portal(name))?.description.clone())
    }

    /// Returns the types of a statement's parameters. The types that the client has not specified are inferred once.
    async fn parameter_types(&mut self, prepared: &Prepared) -> Result<Vec<u32>, Stop> {
        let mut types = match prepared.types.get() {
            Some(types) => types.clone(),
            None if prepared.declared_types.contains(&oid::UNSPECIFIED) => {
                Box::pin(self.infer_types(prepared)).await?
            }
            None => prepared.declared_types.clone(),
        };
        prepared.types.get_or_init(|| types.clone());
        if prepared.is_described.get().is_some() {
            for unknown in types.iter_mut().filter(|oid| **oid == oid::UNSPECIFIED) {
                *unknown = oid::TEXT;
            }
        }
        Ok(types)
    }

    async fn infer_types(&mut self, prepared: &Prepared) -> Result<Vec<u32>, Stop> {
        if let Some(types) = self.point_types(prepared, &prepared.declared_types).await? {
            return Ok(types);
        }
        let (user, system, written) = self.parse(prepared).await?;
        let (mut types, mut mixed_operands) = (prepared.declared_types.clone(), Vec::new());
        let mut adds_comparisons = true;
        for _ in 0..INFERENCE_ROUNDS_MAX {
            let mut statement = written.clone();
            let mut hints = TypeHints::find(&mut statement, types, adds_comparisons);
            types = hints.types.clone();
            if !types.contains(&oid::UNSPECIFIED) {
                break;
            }
            let query =
                self.query(prepared, (system.clone(), statement), &types, self.nulls(&types)?)?;
            let mut inferred =
                match self.first_part(&user, query, Output::ParameterTypes(types.len())).await {
                    Ok((part, _)) => Fields(part),
                    Err(Stop::Failed(failure)) if may_need_values(&failure) => {
                        if std::mem::take(&mut adds_comparisons) {
                            continue;
                        }
                        Fields(Bytes::new())
                    }
                    Err(stop) => return Err(stop),
                };
            let oids = std::iter::repeat_with(|| inferred.long().unwrap_or(oid::UNSPECIFIED));
            mixed_operands.extend(hints.complete(oids));
            if std::mem::replace(&mut types, hints.types) == types || !hints.has_dependents {
                break;
            }
        }
        prepared.mixed_operands.get_or_init(|| mixed_operands);
        Ok(types)
    }

    /// Returns a null of each type.
    fn nulls(&self, types: &[u32]) -> Result<Vec<ScalarValue>, Failure> {
        let time_zone = &self.session.variables.read(Variables::time_zone);
        types.iter().map(|&oid| Decoder { oid, is_binary: false, time_zone }.decode(None)).collect()
    }

    /// Checks the user's current rights and parses a statement. Also returns the system catalog if the statement reads it.
    async fn parse(
        &self,
        prepared: &Prepared,
    ) -> Result<(User, Option<Arc<System>>, Statement), Failure> {
        let user = self.user.again().await?;
        if let Command::Database(pyralog_tables::Statement::Sql(statement)) = &prepared.command {
            return Ok((user, None, statement.clone()));
        }
        let system = user.system()?;
        if let Some(statement) = system.statement(&prepared.sql, &self.session) {
            return Ok((user, Some(system), statement));
        }
        // The grammar of databases has more statements, so its error is the more precise one.
        let statement = parse_one(&prepared.sql)
            .map_err(|it| pyralog_tables::parse(&prepared.sql).err().unwrap_or(it))?;
        if view_command(&statement).is_none() {
            check_read_only(&statement)?;
        }
        check_view(&statement)?;
        Ok((user, None, statement))
    }

    fn query(
        &self,
        prepared: &Prepared,
        (system, mut statement): (Option<Arc<System>>, Statement),
        types: &[u32],
        values: Vec<ScalarValue>,
    ) -> Result<Query, Failure> {
        let declared_types = &prepared.declared_types;
        let values: Vec<_> = values.into_iter().map(vector_as_text).collect();
        visit(&mut statement, &mut TextParameters { declared_types, values: &values });
        translate(&mut statement, types)?;
        let parameters = prepare_typed(&mut statement, values);
        let (sql, session, cancel_key) =
            (prepared.sql.clone(), self.session.clone(), Some(self.key));
        Ok(Query {
            sql,
            statement: Some(statement),
            command: None,
            parameters,
            system,
            session,
            cancel_key,
        })
    }

    /// Starts a query and waits for the first part of its output.
    ///
    /// The future is boxed. It holds the statement, and would add several KiB to that of each point statement.
    fn first_part<'a>(
        &'a mut self,
        user: &'a User,
        query: Query,
        output: Output,
    ) -> impl Future<Output = Result<(Bytes, RunningQuery), Stop>> + 'a {
        let first = Box::pin(async move {
            let mut running = query.start(user, output).await?;
            Ok::<_, Failure>((running.next().await.transpose()?.unwrap_or_default(), running))
        });
        async { Ok(unless_disconnected(&mut self.stream, first).await??) }
    }

    /// Runs a statement with these parameters up to the first part of its output.
    async fn run_statement(
        &mut self,
        prepared: &Prepared,
        values: Vec<ScalarValue>,
        codes: Vec<u16>,
        output: fn(Forms) -> Output,
    ) -> Result<(Bytes, Option<RunningQuery>), Stop> {
        if let Command::Database(pyralog_tables::Statement::Command(command)) = &prepared.command {
            let (sql, session, command) =
                (prepared.sql.clone(), self.session.clone(), Some(command.clone()));
            let query = Query {
                sql,
                statement: None,
                command,
                parameters: values.into_iter().map(vector_as_text).collect(),
                system: None,
                session,
                cancel_key: Some(self.key),
            };
            let (part, query) = self
                .first_part(&self.user.again().await?, query, output(self.forms(codes, &[])))
                .await?;
            return Ok((part, Some(query)));
        }
        let types = self.parameter_types(prepared).await?;
        let texts = TextParameters { declared_types: &prepared.declared_types, values: &values };
        if matches!(output(Forms::default()), Output::Rows(_))
            && !texts.have_blanks()
            && let Some(result) = self.run_point((prepared, &types), &values, &codes).await?
        {
            return Ok((result, None));
        }
        let (user, system, statement) = Box::pin(self.parse(prepared)).await?;
        let output = output(self.forms(codes, &stated_columns(&statement, &types)));
        let query = self.query(prepared, (system, statement), &types, values)?;
        let (part, query) = self.first_part(&user, query, output).await?;
        Ok((part, Some(query)))
    }

    /// Returns the encoding of a result with these format codes and stated columns.
    pub(super) fn forms(&self, codes: Vec<u16>, stated: &[Option<StatedColumn>]) -> Forms {
        self.session.variables.read(|variables| Forms {
            codes,
            time_zone: variables.time_zone(),
            leading: stated.iter().map_while(Clone::clone).collect(),
            trailing: stated.iter().rev().map_while(Clone::clone).collect(),
            are_lists_arrays: variables.get(crate::server::session::LISTS) == Some("array"),
            tag: String::new(),
        })
    }

    /// Returns the result of a portal, and starts its query if necessary.
    async fn start<'p>(
        &mut self,
        portal: &'p mut Portal,
        is_described: bool,
    ) -> Result<&'p mut PortalResult, Stop> {
        if portal.result.is_none() {
            let (values, codes) = (portal.parameters.clone(), portal.codes.clone());
            let (mut unsent, query) =
                self.run_statement(&portal.statement, values, codes, Output::Rows).await?;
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

/// Returns whether a statement that has this failure without its values may be valid with them. No value corrects an unknown or
/// ambiguous name. Any other error occurs again when the statement runs.
fn may_need_values(failure: &Failure) -> bool {
    matches!(failure.status(), Status::Usage | Status::Failure)
        && !matches!(failure.sqlstate(), Some("42P01" | "42702" | "42703"))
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
