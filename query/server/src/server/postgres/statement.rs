//! Prepared statements, and their classification.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, FetchDirection, Statement as Sql};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, Tokenizer};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::Failure;
use pyralog_sql::declared_type;
use pyralog_sql::syntax::name;
use pyralog_tables::{Statement as TableStatement, controls_transaction};
use pyralog_values::Type;

use super::database::PointStatement;
use super::fields::Fields;
use crate::arguments::{index, placeholders};
use crate::limits::PARAMETERS_MAX;
use crate::output::postgres::{oid, row_description};
use crate::server::query::{check_read_only, check_view};
use crate::server::session::{parse_command, view_command};

/// The kinds of statements that a connection executes differently.
pub(super) enum Command {
    Empty,
    Query(Statement),
    /// Changes a database.
    Database(TableStatement),
    /// Creates or drops a view; contains the command tag.
    View(&'static str, Statement),
    /// Opens the cursor with this name on a query.
    Declare(String, Statement),
    /// Reads up to this many rows from the cursor with this name.
    Fetch(String, u64),
    /// Keeps a statement under this name.
    Prepare(String, Arc<Prepared>),
    /// Runs the prepared statement with this name.
    Execute(String, Vec<Expr>),
    /// Controls the session or the transaction; contains the command tag.
    Control(&'static str, Box<Sql>),
}

/// A prepared statement. Its portals share it.
pub(super) struct Prepared {
    pub(super) sql: String,
    pub(super) command: Command,
    /// The form in which the statement may run without a query plan.
    pub(super) point: OnceLock<Option<PointStatement>>,
    /// The parameter types that the client has specified, with [`oid::UNSPECIFIED`] for the others.
    pub(super) declared_types: Vec<u32>,
    /// The parameter types after inference.
    pub(super) types: OnceLock<Arc<[Type]>>,
    /// The result columns, as of the first description.
    pub(super) schema: OnceLock<SchemaRef>,
    /// Set once the client has described the statement itself, instead of only its portals.
    pub(super) is_described: OnceLock<()>,
    /// The column types that the client has last received.
    columns: SharedCell<Option<Vec<u32>>>,
}

impl Prepared {
    /// Parses and classifies a statement.
    pub(super) fn new(sql: String, declared_types: Vec<u32>) -> Result<Self, Failure> {
        let command = classify(&sql)?;
        Self::of(sql, command, declared_types)
    }

    pub(super) fn of(
        sql: String,
        command: Command,
        declared_types: Vec<u32>,
    ) -> Result<Self, Failure> {
        let mut prepared = Self {
            sql,
            command,
            point: OnceLock::new(),
            declared_types,
            types: OnceLock::new(),
            schema: OnceLock::new(),
            is_described: OnceLock::new(),
            columns: SharedCell::default(),
        };
        let used = prepared.used_parameters();
        let types = &mut prepared.declared_types;
        let count = used.last().map_or(0, |it| it + 1).max(types.len());
        if count > PARAMETERS_MAX {
            return Err(
                Failure::usage("a statement can have 65,535 parameters").with_sqlstate("54000")
            );
        }
        types.resize(count, oid::UNSPECIFIED);
        for (index, declared) in types.iter_mut().enumerate() {
            if Some(*declared) == Type::Unknown.oid() {
                *declared = oid::UNSPECIFIED;
            }
            if *declared == oid::UNSPECIFIED && !used.contains(&index) {
                let text = format!("could not determine data type of parameter ${}", index + 1);
                return Err(Failure::usage(text).with_sqlstate("42P18"));
            }
        }
        Ok(prepared)
    }

    /// Returns the zero-based indexes of the parameters that the statement has.
    fn used_parameters(&self) -> BTreeSet<usize> {
        match self.statement() {
            _ if !self.sql.contains('$') || matches!(self.command, Command::Prepare(..)) => {
                BTreeSet::new()
            }
            Some(statement) => placeholders(statement).iter().filter_map(|it| index(it)).collect(),
            None => {
                let tokens =
                    Tokenizer::new(&PostgreSqlDialect {}, &self.sql).tokenize().unwrap_or_default();
                tokens
                    .iter()
                    .filter_map(
                        |it| if let Token::Placeholder(name) = it { index(name) } else { None },
                    )
                    .collect()
            }
        }
    }

    /// Returns the statement that the engine runs, if it has the engine's grammar.
    pub(super) fn statement(&self) -> Option<&Statement> {
        match &self.command {
            Command::Query(it)
            | Command::View(_, it)
            | Command::Declare(_, it)
            | Command::Database(TableStatement::Sql(it)) => Some(it),
            _ => None,
        }
    }

    /// Returns the syntax tree of a standard SQL statement.
    pub(super) fn standard(&self) -> Option<&Sql> {
        if let Statement::Statement(sql) = self.statement()? { Some(sql) } else { None }
    }

    /// Returns whether the engine can describe the statement. Other statements are checked when they run.
    pub(super) fn is_planned(&self) -> bool {
        matches!(self.command, Command::Query(_))
            || matches!(
                self.standard(),
                Some(
                    Sql::Query(_) | Sql::Insert(_) | Sql::Update(_) | Sql::Delete(_) | Sql::Call(_)
                )
            )
    }

    pub(super) fn has_rows(&self) -> bool {
        match &self.command {
            Command::Database(statement) => statement.has_returning() || !statement.is_write(),
            command => matches!(command, Command::Query(_)),
        }
    }

    /// Returns whether the statement may run in a failed transaction.
    pub(super) fn ends_failure(&self) -> bool {
        matches!(self.command, Command::Empty | Command::Control("COMMIT" | "ROLLBACK", _))
    }

    /// Returns the `RowDescription` message, and keeps its types for [`Self::check_columns`].
    pub(super) fn row_description(
        &self,
        schema: &SchemaRef,
        codes: &[u16],
    ) -> Result<Bytes, Failure> {
        let description = Bytes::from(row_description(schema, codes));
        self.check_columns(column_types(Fields(description.clone()))?, true).map(|()| description)
    }

    /// Checks that a result has the column types with which the client will decode it.
    ///
    /// A client that describes each portal, and never the statement, learns the current types and needs no error.
    ///
    /// # Errors
    /// Fails if the types have changed. Drivers recognize this error and prepare the statement again.
    pub(super) fn check_columns(
        &self,
        types: Vec<u32>,
        is_portal_described: bool,
    ) -> Result<(), Failure> {
        let may_change = is_portal_described && self.is_described.get().is_none();
        if !may_change && self.columns.read(|known| known.as_ref().is_some_and(|it| *it != types)) {
            return Err(Failure::usage(RESULT_TYPE_CHANGED)
                .hint("new records have changed the result columns: prepare the statement again")
                .with_sqlstate("0A000"));
        }
        self.columns.change(|known| *known = Some(types));
        Ok(())
    }
}

/// The message by which drivers recognize an outdated prepared statement.
pub(super) const RESULT_TYPE_CHANGED: &str = "cached plan must not change result type";

/// Returns the column types of a `RowDescription` message.
pub(super) fn column_types(mut description: Fields) -> Result<Vec<u32>, Failure> {
    description.take(5)?;
    let columns = (0..description.short()?).map(|_| {
        description.text()?;
        description.take(6)?;
        let oid = description.long()?;
        description.take(8).map(|_| oid)
    });
    columns.collect()
}

/// Splits a text at the semicolons between its statements. A text without a statement, or with a lexical error, stays whole.
pub(super) fn split(sql: &str) -> Vec<&str> {
    if !sql.trim_end().trim_end_matches(';').contains(';') {
        return vec![sql];
    }
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, sql).tokenize_with_location();
    let (mut characters, mut location) = (sql.char_indices(), Location::new(1, 1));
    let (mut statements, mut start, mut is_blank) = (Vec::new(), 0, true);
    for token in tokens.unwrap_or_default() {
        if token.token != Token::SemiColon {
            is_blank &= matches!(token.token, Token::Whitespace(_));
            continue;
        }
        let mut end = start;
        while location <= token.span.start
            && let Some((at, character)) = characters.next()
        {
            end = at;
            location = match character {
                '\n' => Location::new(location.line + 1, 1),
                _ => Location::new(location.line, location.column + 1),
            };
        }
        statements.extend((!is_blank).then(|| &sql[start..end]));
        (start, is_blank) = (end + 1, true);
    }
    if !is_blank || statements.is_empty() {
        statements.push(&sql[start..]);
    }
    statements
}

fn classify(sql: &str) -> Result<Command, Failure> {
    let (start, replacement) = crate::server::system::ASYNCPG_TYPES;
    let is_lookup = sql.trim_start().starts_with(start) && sql.contains("typebases");
    let parsed =
        pyralog_tables::parse(if is_lookup { replacement } else { sql }).map(|mut all| all.pop());
    let is_control = |it: &Sql| {
        controls_transaction(it)
            || matches!(it, Sql::Declare { .. } | Sql::Prepare { .. } | Sql::Execute { .. })
    };
    let statement = match parsed {
        Ok(None) => return Ok(Command::Empty),
        Ok(Some(TableStatement::Sql(it))) if let Some(tag) = view_command(&it) => {
            return check_view(&it).map(|()| Command::View(tag, it));
        }
        Ok(Some(TableStatement::Sql(Statement::Statement(it)))) if is_control(&it) => {
            return classify_control(*it, sql)?
                .ok_or_else(|| Failure::usage("the statement has no name"));
        }
        Ok(Some(it)) if it.is_write() => return Ok(Command::Database(it)),
        Ok(Some(TableStatement::Sql(it))) if check_read_only(&it).is_ok() => {
            return Ok(Command::Query(it));
        }
        Ok(Some(TableStatement::Sql(it))) => Ok(it),
        Ok(Some(it)) => return Ok(Command::Database(it)),
        Err(failure) => Err(failure),
    };
    if let Some(failure) = pyralog_tables::unsupported_statement(sql) {
        return Err(failure);
    }
    // The engine's dialect lacks some of the statements that control a session.
    match parse_command(sql).map(|it| classify_control(it, sql)).transpose()?.flatten() {
        Some(command) => Ok(command),
        None => statement.and_then(|it| check_read_only(&it).map(|()| Command::Query(it))),
    }
}

/// Returns `None` for a statement that the connection does not execute itself.
fn classify_control(statement: Sql, sql: &str) -> Result<Option<Command>, Failure> {
    let unsupported = || {
        Failure::usage("a cursor can only fetch its next rows, as text, within its transaction")
            .with_sqlstate("0A000")
    };
    let tag = match &statement {
        Sql::Declare { stmts } => {
            let [cursor] = &stmts[..] else { return Err(unsupported()) };
            let is_plain = ![cursor.hold, cursor.binary, cursor.scroll].contains(&Some(true));
            let (Some(query), [cursor_name], true) =
                (&cursor.for_query, &cursor.names[..], is_plain)
            else {
                return Err(unsupported());
            };
            let query = Statement::Statement(Box::new(Sql::Query(query.clone())));
            return check_read_only(&query)
                .map(|()| Some(Command::Declare(name(cursor_name), query)));
        }
        Sql::Prepare { name: target, data_types, statement } => {
            let types = data_types.iter().map(|it| Ok(oid::of(&declared_type(it)?.sql_type)));
            let command = match TableStatement::Sql(Statement::Statement(statement.clone())) {
                TableStatement::Sql(it) if check_read_only(&it).is_ok() => Command::Query(it),
                other => Command::Database(other),
            };
            let prepared =
                Prepared::of(sql.to_owned(), command, types.collect::<Result<_, Failure>>()?)?;
            if !prepared.is_planned() {
                return Err(Failure::usage("PREPARE needs a query, INSERT, UPDATE or DELETE"));
            }
            return Ok(Some(Command::Prepare(name(target), Arc::new(prepared))));
        }
        Sql::Execute { name: target, parameters, .. } => {
            let target = target.as_ref().and_then(|it| it.0.last()?.as_ident());
            return Ok(target.map(|it| Command::Execute(name(it), parameters.clone())));
        }
        Sql::Fetch { name: cursor, direction, .. } => {
            let rows = match direction {
                FetchDirection::Next | FetchDirection::Forward { limit: None } => Some(1),
                FetchDirection::All | FetchDirection::ForwardAll => Some(u64::MAX),
                FetchDirection::Count { limit }
                | FetchDirection::Forward { limit: Some(limit) } => limit.to_string().parse().ok(),
                _ => None,
            };
            // Zero would have to return the current row again.
            let rows = rows.filter(|it| *it > 0).ok_or_else(unsupported)?;
            return Ok(Some(Command::Fetch(name(cursor), rows)));
        }
        Sql::StartTransaction { .. } => "BEGIN",
        Sql::Commit { .. } => "COMMIT",
        Sql::Rollback { .. } => "ROLLBACK",
        Sql::Savepoint { .. } => "SAVEPOINT",
        Sql::ReleaseSavepoint { .. } => "RELEASE",
        Sql::Set(_) => "SET",
        Sql::Reset(_) => "RESET",
        Sql::Close { .. } => "CLOSE CURSOR",
        Sql::UNLISTEN { .. } => "UNLISTEN",
        Sql::Discard { .. } => "DISCARD",
        Sql::Deallocate { .. } => "DEALLOCATE",
        _ => return Ok(None),
    };
    Ok(Some(Command::Control(tag, Box::new(statement))))
}
