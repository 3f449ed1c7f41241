//! The state that lasts for a `PostgreSQL` or WebSocket connection: variables and views.
//!
//! Each statement runs in a new engine session that starts with a copy of this state. A view is stored as SQL, so every statement
//! opens the logs of its views again, with the permissions that its user has then.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use datafusion::arrow::array::timezone::Tz;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    ContextModifier, DiscardObject, Expr, ObjectName, ObjectType, Reset, Set,
    SetSessionAuthorizationParamKind, Statement as Sql,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use pyralog_sql::syntax::make_printable;
use pyralog_sql::walk::visit_relations;
use pyralog_tables::{Connection, Interface, Isolation};
use pyralog_values::Environment;
use tokio::sync::Mutex;

use super::user::User;
use crate::limits::{EXPANDED_BYTES_MAX, SQL_BYTES_MAX, VARIABLE_BYTES_MAX, VARIABLES_MAX};
use crate::output::{Format, Printer};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::Failure;
use pyralog_engine::search::settings::PlanSettings;
use pyralog_engine::session::{Session, Views, Warnings, reference};

const TIME_ZONE: &str = "TimeZone";
const STATEMENT_TIMEOUT: &str = "statement_timeout";
pub(super) const IDLE_TIMEOUT: &str = "idle_session_timeout";
pub(super) const TRANSACTION_IDLE_TIMEOUT: &str = "idle_in_transaction_session_timeout";
pub(super) const MESSAGE_LEVEL: &str = "client_min_messages";

pub(super) const ISOLATION: &str = "transaction_isolation";
pub(super) const DEFAULT_ISOLATION: &str = "default_transaction_isolation";
pub(super) const DEFAULT_READ_ONLY: &str = "default_transaction_read_only";

/// The variables that `PostgreSQL` clients receive when they connect and whenever a value changes, with their defaults. The first
/// [`CHANGEABLE`] show the value that was set. The version is one that clients know, because some clients reject other servers.
pub(super) const REPORTED: [(&str, &str); 18] = [
    (TIME_ZONE, "UTC"),
    (STATEMENT_TIMEOUT, "0"),
    ("application_name", ""),
    (DEFAULT_ISOLATION, "serializable"),
    (DEFAULT_READ_ONLY, "off"),
    ("search_path", "public"),
    (ISOLATION, "serializable"),
    ("server_version", "15.0"),
    ("server_version_num", "150000"),
    ("server_encoding", "UTF8"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("IntervalStyle", "postgres"),
    ("in_hot_standby", "off"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
    ("max_identifier_length", "63"),
    ("max_index_keys", "32"),
];
const CHANGEABLE: usize = 6;

/// The other variables that have an effect, with their defaults.
const UNREPORTED: [(&str, &str); 3] =
    [(IDLE_TIMEOUT, "0"), (TRANSACTION_IDLE_TIMEOUT, "0"), (MESSAGE_LEVEL, "notice")];

/// Values by lower-case name. Savepoints share them until they change.
type Values = Arc<BTreeMap<String, String>>;

/// The variables of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Variables {
    /// The values of the start-up message, which `RESET` restores.
    initial: Values,
    session: Values,
    /// The values of `SET LOCAL`, which last until the end of the transaction.
    local: Values,
}

impl Variables {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let name = name.to_lowercase();
        let value = self.local.get(&name).or_else(|| self.session.get(&name));
        match value {
            None if name == ISOLATION => self.get(DEFAULT_ISOLATION),
            None => default_of(&name),
            Some(value) => Some(value),
        }
    }

    /// Sets a variable, or restores its initial value if `value` is `None`.
    ///
    /// # Errors
    /// Fails without a change if the value is invalid, exceeds a limit, or would not take effect.
    pub(super) fn set(
        &mut self,
        name: &str,
        value: Option<&str>,
        scope: ContextModifier,
    ) -> Result<(), Failure> {
        let (name, known) = (name.to_lowercase(), reported(name));
        let initial = self.initial.get(&name).map(String::as_str);
        let (given, value) = (value, value.or(initial).or(default_of(&name)).unwrap_or_default());
        let is_full = self.session.len() + self.local.len() >= VARIABLES_MAX;
        if name.len() + value.len() > VARIABLE_BYTES_MAX || (is_full && self.get(&name).is_none()) {
            let text = format!(
                "a connection can set {VARIABLES_MAX} variables of up to {VARIABLE_BYTES_MAX} bytes each"
            );
            return Err(Failure::usage(text).with_sqlstate("54000"));
        }
        let one_of =
            |values: &[&str]| Some(value.to_lowercase()).filter(|it| values.contains(&it.as_str()));
        let checked = match known.map_or(name.as_str(), |index| REPORTED[index].0) {
            TIME_ZONE => zone_name(value),
            STATEMENT_TIMEOUT | IDLE_TIMEOUT | TRANSACTION_IDLE_TIMEOUT => {
                duration(value).map(|_| value.to_owned())
            }
            DEFAULT_ISOLATION => {
                one_of(&["serializable", "repeatable read", "read committed", "read uncommitted"])
            }

            MESSAGE_LEVEL if value.starts_with("debug") => Some(value.to_owned()),
            MESSAGE_LEVEL => one_of(&["log", "info", "notice", "warning", "error"]),
            DEFAULT_READ_ONLY => match value.to_lowercase().as_str() {
                "on" | "true" | "yes" | "1" => Some("on".to_owned()),
                "off" | "false" | "no" | "0" => Some("off".to_owned()),
                _ => None,
            },
            "application_name" => Some(value.to_owned()),
            name if PlanSettings::default_of(name).is_some() => {
                PlanSettings::default().with(name, value).map(|_| Some(value.to_owned()))?
            }
            _ => super::parameters::check(&name, given).map(|()| Some(value.to_owned()))?,
        };
        let value = checked.ok_or_else(|| {
            Failure::usage(format!("invalid value for parameter {name:?}: {value:?}"))
                .with_sqlstate("22023")
        })?;
        if known.is_none_or(|index| index < CHANGEABLE) {
            self.show(&name, &value, scope);
        }
        Ok(())
    }

    /// Stores the value of a variable that is in effect. `name` is in lower case.
    pub(super) fn show(&mut self, name: &str, value: &str, scope: ContextModifier) {
        let (name, value) = (name.to_owned(), value.to_owned());
        if scope == ContextModifier::Local {
            Arc::make_mut(&mut self.local).insert(name, value);
        } else {
            Arc::make_mut(&mut self.local).remove(&name);
            Arc::make_mut(&mut self.session).insert(name, value);
        }
    }

    /// Makes the current values the ones that `RESET` restores.
    pub(super) fn keep_as_initial(&mut self) {
        self.initial = Arc::clone(&self.session);
    }

    pub(super) fn end_transaction(&mut self) {
        if !self.local.is_empty() {
            self.local = Values::default();
        }
    }

    /// Returns the isolation level of new transactions, and whether they are read-only.
    pub(super) fn transaction_defaults(&self) -> (Isolation, bool) {
        let is_serializable = self.get(DEFAULT_ISOLATION) == Some("serializable");
        let isolation = if is_serializable { Isolation::Serializable } else { Isolation::Snapshot };
        (isolation, self.get(DEFAULT_READ_ONLY) == Some("on"))
    }

    /// Returns the time zone as a name, or as an offset east of Greenwich.
    pub(super) fn time_zone(&self) -> Arc<str> {
        let name = self.get(TIME_ZONE).unwrap_or_default();
        posix_offset(name).map_or_else(|| name.into(), Arc::from)
    }

    /// Returns the settings with which a value is read now.
    pub(super) fn environment(&self) -> Environment {
        let now_us = UNIX_EPOCH.elapsed().ok().and_then(|it| it.as_micros().try_into().ok());
        Environment { zone: self.time_zone().parse().unwrap_or_default(), now_us }
    }

    pub(super) fn search(&self) -> PlanSettings {
        PlanSettings::VARIABLES.iter().fold(PlanSettings::default(), |all, (name, _)| {
            self.get(name).and_then(|value| all.with(name, value).ok()).unwrap_or(all)
        })
    }

    pub(super) fn statement_timeout(&self) -> Option<Duration> {
        self.timeout(STATEMENT_TIMEOUT)
    }

    /// Returns the value of a variable that is a time limit, if it has been set. `name` is in lower case.
    pub(super) fn timeout(&self, name: &str) -> Option<Duration> {
        let value = self.local.get(name).or_else(|| self.session.get(name))?;
        duration(value).filter(|timeout| !timeout.is_zero())
    }
}

fn default_of(name: &str) -> Option<&'static str> {
    let known = REPORTED.iter().chain(&UNREPORTED).find(|it| it.0.eq_ignore_ascii_case(name));
    known.map(|it| it.1).or(PlanSettings::default_of(name))
}

/// The session of a connection. Clones share its state.
#[derive(Clone, Default)]
pub(super) struct ConnectionSession {
    pub(super) variables: SharedCell<Variables>,
    views: Arc<Mutex<Views>>,
    tables: Arc<OnceLock<Connection>>,
    /// The warnings that the client has not received yet.
    pub(super) warnings: Warnings,
    pub(super) is_postgres: bool,
    /// The first half of the cancel key, which a `PostgreSQL` client knows as its process.
    pub(super) process_id: i32,
}

impl ConnectionSession {
    pub(super) fn for_postgres(key: u64) -> Self {
        let process_id = i32::try_from(key >> 32).unwrap_or_default();
        Self { is_postgres: true, process_id, ..Self::default() }
    }

    /// Returns the connection's database and transaction.
    pub(super) fn tables(&self, shared: &super::Shared) -> &Connection {
        self.tables
            .get_or_init(|| Connection::new(Arc::clone(&shared.databases), Interface::Server, None))
    }

    pub(super) fn take_warnings(&self) -> BTreeSet<String> {
        let mut taken = BTreeSet::new();
        self.warnings.change(|all| taken = std::mem::take(all));
        taken
    }

    /// Returns a session that shares all state with this one, except the warnings.
    pub(super) fn with_own_warnings(&self) -> Self {
        Self { warnings: Warnings::default(), ..self.clone() }
    }

    pub(super) async fn has_views(&self) -> bool {
        self.views.lock().await.names().next().is_some()
    }

    /// Sets a variable as [`Variables::set`] does.
    pub(super) fn set(
        &self,
        name: &str,
        value: Option<&str>,
        scope: ContextModifier,
    ) -> Result<(), Failure> {
        let mut result = Ok(());
        self.variables.change(|variables| result = variables.set(name, value, scope));
        result
    }

    /// Executes `SET`, `RESET` or `DISCARD`. Returns `false` for other statements.
    ///
    /// `PostgreSQL` clients can also set [parameters](super::parameters) that cannot change a result. Other clients can set only some variables.
    ///
    /// # Errors
    /// Fails without a change if a value is invalid, or would not take effect.
    pub(super) async fn execute(&self, statement: &Sql) -> Result<bool, Failure> {
        let reset_all = |variables: &mut Variables| {
            variables.session = Arc::clone(&variables.initial);
            variables.end_transaction();
        };
        let (name, values, scope) = match statement {
            Sql::Set(Set::SetTimeZone { local, value }) => {
                let scope = local.then_some(ContextModifier::Local);
                (TIME_ZONE.to_owned(), std::slice::from_ref(value), scope)
            }
            Sql::Set(Set::SingleAssignment { scope, variable, values, .. }) => {
                (dotted(variable), &values[..], *scope)
            }
            Sql::Set(set) if self.is_postgres => return check_without_effect(set).map(|()| true),
            Sql::Reset(reset) => match &reset.reset {
                Reset::ConfigurationParameter(name) => (dotted(name), &[][..], None),
                Reset::ALL => {
                    self.variables.change(reset_all);
                    return Ok(true);
                }
            },
            Sql::Discard { object_type } => {
                if matches!(object_type, DiscardObject::ALL | DiscardObject::TEMP) {
                    *self.views.lock().await = Views::default();
                }
                if *object_type == DiscardObject::ALL {
                    self.variables.change(reset_all);
                }
                return Ok(true);
            }
            _ => return Ok(false),
        };
        let is_zone = name.eq_ignore_ascii_case(TIME_ZONE);
        let has_effect = is_zone
            || name.eq_ignore_ascii_case(STATEMENT_TIMEOUT)
            || PlanSettings::default_of(&name.to_lowercase()).is_some();
        if !self.is_postgres && !has_effect {
            return Ok(false);
        }
        let texts: Option<Vec<String>> = values.iter().map(text).collect();
        let mut value = texts.filter(|texts| !texts.is_empty()).map(|texts| texts.join(", "));
        // `PostgreSQL` reads the string '+02:00' as a POSIX offset, which is west of Greenwich. An interval is east.
        if is_zone && (!self.is_postgres || matches!(values, [Expr::Interval(_)])) {
            value = value.map(|value| east_offset(&value).unwrap_or(value));
        }
        let scope = scope.filter(|_| self.is_postgres).unwrap_or(ContextModifier::Session);
        self.set(&name, value.as_deref(), scope).map(|()| true)
    }

    /// Gives a new engine session the variables of the connection.
    ///
    /// # Errors
    /// Fails if the engine rejects the time zone.
    pub(super) fn apply_variables(&self, session: &mut Session) -> Result<(), Failure> {
        let variables = self.variables.read(Clone::clone);
        session.set_time_zone(&variables.time_zone())?;
        variables.search().apply_to(session.context());
        Ok(())
    }

    /// Gives a new engine session the views of the connection.
    ///
    /// # Errors
    /// Fails if the statement uses views too often.
    pub(super) async fn apply_views(
        &self,
        session: &mut Session,
        statement: &Statement,
    ) -> Result<(), Failure> {
        let views = self.views.lock().await.clone();
        check_expansion(&views, statement)?;
        *session.views_mut() = views;
        Ok(())
    }

    /// Executes a statement for which [`view_command`] returns a tag.
    ///
    /// # Errors
    /// Fails without a change if the statement is invalid, or if the views would exceed their size limit.
    pub(super) async fn change_views(
        &self,
        user: &User,
        session: &mut Session,
        mut statement: Statement,
    ) -> Result<(), Failure> {
        let (mut views, tables) = (self.views.lock().await, self.tables(&user.shared));
        if let Statement::Statement(sql) = &mut statement
            && let Sql::Drop { names, if_exists, .. } = &mut **sql
        {
            let is_own = |name: &ObjectName| {
                views.names().any(|view| view.to_lowercase() == dotted(name).to_lowercase())
            };
            let stored = if names.iter().any(is_own) {
                None
            } else {
                Some(tables.catalog(&user.rights).await?.1)
            };
            // For any other name, the engine would drop the materialized view that all clients share.
            let exists = |name: &ObjectName| match (&stored, reference(name)) {
                (Some(catalog), name) => {
                    name.schema().is_none_or(|it| it == "public")
                        && (catalog.views.contains_key(name.table())
                            || catalog.tables.contains_key(name.table()))
                }
                (None, _) => is_own(name),
            };
            if let Some(name) = names.iter().find(|name| !*if_exists && !exists(name)) {
                let text = format!("there is no view `{}`", dotted(name));
                return Err(Failure::usage(text).with_sqlstate("42P01"));
            }
            names.retain(exists);
            if names.is_empty() {
                return Ok(());
            }
        }
        *session.views_mut() = views.clone();
        let sink = &mut Printer::new(io::sink(), Format::Csv, None, None);
        tables.run(session, &pyralog_tables::Statement::Sql(statement), sink).await?;
        if session.views_mut().bytes() > SQL_BYTES_MAX {
            let text =
                format!("the views of a connection can have {} MiB of SQL", SQL_BYTES_MAX >> 20);
            return Err(Failure::usage(text).with_sqlstate("54000"));
        }
        *views = session.views_mut().clone();
        Ok(())
    }
}

/// Checks that a form of `SET` without a variable asks for what is the case anyway.
fn check_without_effect(set: &Set) -> Result<(), Failure> {
    match set {
        Set::SetNames { charset_name, .. } => {
            super::parameters::check("client_encoding", Some(&charset_name.value))
        }
        Set::SetNamesDefault {} | Set::SetRole { role_name: None, .. } => Ok(()),
        Set::SetSessionAuthorization(it)
            if it.kind == SetSessionAuthorizationParamKind::Default =>
        {
            Ok(())
        }
        _ => Err(Failure::usage(format!("{set} is not supported")).with_sqlstate("0A000")),
    }
}

/// Parses a single statement in the `PostgreSQL` dialect, which has the statements that control a session.
pub(super) fn parse_command(sql: &str) -> Option<Sql> {
    // The parser does not know these two spellings.
    let sql = match sql.trim().trim_end_matches(';') {
        words if words.eq_ignore_ascii_case("ABORT") => "ROLLBACK",
        words if words.eq_ignore_ascii_case("RESET TIME ZONE") => "RESET timezone",
        _ => sql,
    };
    let mut tokens = Tokenizer::new(&PostgreSqlDialect {}, sql).tokenize().ok()?;
    complete_fetch(&mut tokens);
    let mut parser = Parser::new(&PostgreSqlDialect {}).with_tokens(tokens);
    let mut statements = parser.parse_statements().ok()?;
    make_printable(&mut statements);
    statements.pop().filter(|_| statements.is_empty())
}

/// Adds the words of `FETCH NEXT FROM name` that are optional in `PostgreSQL`, but not for the parser.
fn complete_fetch(tokens: &mut Vec<Token>) {
    let is = |token: &Token, keyword| matches!(token, Token::Word(it) if it.keyword == keyword);
    let words = tokens.iter().filter(|it| !matches!(it, Token::Whitespace(_) | Token::SemiColon));
    if let [fetch, direction @ .., name] = &words.collect::<Vec<_>>()[..]
        && is(fetch, Keyword::FETCH)
    {
        let [next, from] = ["NEXT", "FROM"].map(Token::make_keyword);
        let implied = [Keyword::FROM, Keyword::IN, Keyword::FORWARD];
        let direction = direction.iter().filter(|it| !implied.iter().any(|word| is(it, *word)));
        let mut direction: Vec<&Token> = direction.copied().collect();
        direction.extend(direction.is_empty().then_some(&next));
        *tokens =
            [&[*fetch], &direction[..], &[&from, *name]].concat().into_iter().cloned().collect();
    }
}

/// Returns the command tag of a statement that may create or drop a view of the session.
pub(super) fn view_command(statement: &Statement) -> Option<&'static str> {
    let Statement::Statement(sql) = statement else { return None };
    match &**sql {
        Sql::CreateView(view) if view.temporary && !view.materialized => Some("CREATE VIEW"),
        Sql::Drop { object_type: ObjectType::View, .. } => Some("DROP VIEW"),
        _ => None,
    }
}

/// Rejects a statement that could become too large when the engine replaces each use of a view with its query.
fn check_expansion(views: &Views, statement: &Statement) -> Result<(), Failure> {
    let sql = match statement {
        Statement::Explain(explain) => return check_expansion(views, &explain.statement),
        Statement::Statement(sql) => sql,
        _ => return Ok(()),
    };
    let names: BTreeSet<String> = views.names().map(str::to_lowercase).collect();
    let (mut bytes, mut each) = (0, None);
    let flow = visit_relations(sql, |name| {
        if names.contains(&dotted(name).to_lowercase()) {
            bytes += *each.get_or_insert_with(|| views.bytes());
        }
        if bytes > EXPANDED_BYTES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    if flow.is_break() {
        let failure = Failure::usage("the statement uses large views too many times");
        return Err(failure.with_sqlstate("54001"));
    }
    Ok(())
}

/// Returns the index of a variable in [`REPORTED`].
pub(super) fn reported(name: &str) -> Option<usize> {
    REPORTED.iter().position(|(known, _)| known.eq_ignore_ascii_case(name))
}

fn dotted(name: &ObjectName) -> String {
    let parts = name.0.iter().filter_map(|part| Some(part.as_ident()?.value.as_str()));
    parts.collect::<Vec<_>>().join(".")
}

/// Returns a value of a `SET` statement as text, or `None` if it requests the default.
fn text(value: &Expr) -> Option<String> {
    match value {
        Expr::Identifier(word) => {
            let is_default = ["default", "local"].contains(&word.value.to_lowercase().as_str());
            (!is_default).then(|| word.value.clone())
        }
        Expr::Value(literal) => literal.value.clone().into_string().or(Some(value.to_string())),
        Expr::Interval(interval) => text(&interval.value),
        _ => Some(value.to_string()),
    }
}

/// Parses a duration. A number without a unit is in milliseconds.
fn duration(value: &str) -> Option<Duration> {
    value.parse().map(Duration::from_millis).ok().or_else(|| humantime::parse_duration(value).ok())
}

/// Returns the name under which a time zone is stored and shown, or `None` if the zone is unknown.
fn zone_name(value: &str) -> Option<String> {
    // A plain number counts hours east of Greenwich.
    let value = east_offset(value).filter(|_| !value.contains(':')).unwrap_or(value.to_owned());
    if let Some(offset) = posix_offset(&value) {
        return offset.parse::<Tz>().is_ok().then_some(value);
    }
    // Arrow's names are case-sensitive, unlike those of `PostgreSQL`.
    let lower = value.to_lowercase();
    let words = lower.split_inclusive(['/', '_', '-']);
    let capitalized = words.flat_map(|word| {
        word.char_indices().map(|(at, it)| if at == 0 { it.to_ascii_uppercase() } else { it })
    });
    let names = [value.clone(), value.to_uppercase(), capitalized.collect()];
    names.into_iter().find(|name| name.parse::<Tz>().is_ok())
}

/// Parses an offset such as `2`, `-5.5` or `+05:30` into its sign and its magnitude as `HH:MM`.
fn offset(text: &str) -> Option<(bool, String)> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (hours, minutes) = match digits.split_once('.') {
        Some((hours, "5")) => (hours, "30"),
        Some((hours, "75")) => (hours, "45"),
        _ => digits.split_once(':').unwrap_or((digits, "0")),
    };
    let (hours, minutes): (u8, u8) = (hours.parse().ok()?, minutes.parse().ok()?);
    (minutes < 60).then(|| (text.starts_with('-'), format!("{hours:02}:{minutes:02}")))
}

/// Converts an offset east of Greenwich to a POSIX zone name such as `<+02:00>-02:00`.
fn east_offset(text: &str) -> Option<String> {
    let (is_negative, time) = offset(text)?;
    let (east, west) = if is_negative { ('-', '+') } else { ('+', '-') };
    Some(format!("<{east}{time}>{west}{time}"))
}

/// Converts a POSIX zone name such as `UTC-2`, whose offset counts west of Greenwich, to an ISO 8601 offset.
fn posix_offset(name: &str) -> Option<String> {
    let text = name.rsplit('>').next()?.trim_start_matches(|it: char| it.is_ascii_alphabetic());
    let (is_negative, time) = offset(text)?;
    Some(format!("{}{time}", if is_negative { '+' } else { '-' }))
}
