//! The definitions of materialized views and declared tables, in an internal log: every program that asks this cluster knows them.
//!
//! The key of a record is the name in lower case, the value the statement that makes the view. The newest record with a key counts, and one
//! without a value drops the view.

use std::collections::BTreeMap;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as SqlStatement;
use pyralog_client::{
    Client, ClientError, ErrorCode, LogConfig, Permission, Scope, StateLog, VIEWS_LOG,
};
use pyralog_state::{Follower, State, StateRecord};

use crate::declared;
use crate::moment;
use crate::session::parse;
use crate::session::rights;
use crate::statement::dotted;

/// A view or table as its creator has described it.
#[derive(Clone, Debug)]
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(crate) query: Statement,
    /// Whether the query is about the logs as they were.
    pub(crate) is_past: bool,
    /// The query as it was defined.
    pub(crate) text: String,
    /// The fields that a declared table expects; `None` for a materialized view.
    pub(crate) fields: Option<Vec<String>>,
}

impl Definition {
    /// What a statement defines; `None` if it is of another version.
    pub(crate) fn of(sql: &str) -> Option<Self> {
        let statement = parse(sql).ok()?.pop()?;
        if let Some(table) = declared::declared(&statement) {
            let query = parse(&declared::query(table)).ok()?.pop()?;
            let fields = Some(declared::fields(table));
            return Some(Self::new(dotted(&table.name), query, fields));
        }
        let Statement::Statement(statement) = statement else { return None };
        let SqlStatement::CreateView(view) = *statement else { return None };
        let query = Statement::Statement(Box::new(SqlStatement::Query(view.query)));
        Some(Self::new(dotted(&view.name), query, None))
    }

    fn new(name: String, query: Statement, fields: Option<Vec<String>>) -> Self {
        Self { name, text: query.to_string(), query, is_past: false, fields }
    }

    /// The same of its tables as they were at a moment.
    pub(crate) fn at(mut self, tables: &[String], moment: &str) -> Self {
        moment::set(&mut self.query, tables, moment);
        Self { is_past: true, ..self }
    }
}

/// Maximum number of attempts for a change. Each failed attempt means that another change has succeeded.
const ATTEMPTS_MAX: usize = 100;

/// All definitions, by their names in lower case.
#[derive(Debug, Default)]
struct Definitions(BTreeMap<String, Definition>);

impl State for Definitions {
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        // The key and the name in the statement become directory names, and users may write any record here.
        let name = String::from_utf8_lossy(key).into_owned();
        let definition = value.and_then(|sql| Definition::of(&String::from_utf8_lossy(sql)));
        match definition.filter(|it| !it.name.contains('/') && !name.contains('/')) {
            Some(definition) => self.0.insert(name, definition),
            None => self.0.remove(&name),
        };
    }
}

/// Returns all definitions, by their names in lower case.
///
/// # Errors
/// Fails with a connection, timeout or server error.
pub(crate) async fn read(client: &Client) -> Result<BTreeMap<String, Definition>, ClientError> {
    let mut follower = Follower::<Definitions>::default();
    match StateLog::open(client, VIEWS_LOG).await {
        Err(ClientError::UnknownLog { .. }) => {}
        log => drop(follower.catch_up(&log?).await?),
    }
    Ok(follower.state.0)
}

/// Atomically stores the statements that `change` returns, and drops the names without one. If the definitions change
/// in the meantime, `change` is called again, and may then see its own earlier result.
///
/// # Errors
/// Fails if the account lacks `manage:query`, or with a connection, timeout or server error.
pub(crate) async fn write<'s>(
    client: &Client,
    change: impl Fn(&BTreeMap<String, Definition>) -> Vec<(String, Option<&'s str>)>,
) -> Result<(), ClientError> {
    // The log server would refuse too, but name the internal log.
    let allowed = rights(client).await?.require(Permission::Manage, Scope::Query, "");
    allowed.map_err(ClientError::Server)?;
    // The server knows how it is to be configured.
    client.create_or_open_log(VIEWS_LOG, LogConfig::default()).await?;
    let log = StateLog::open(client, VIEWS_LOG).await?;
    let mut follower = Follower::<Definitions>::default();
    for _ in 0..ATTEMPTS_MAX {
        let position = follower.catch_up(&log).await?;
        let record = |(name, sql): (String, Option<&str>)| StateRecord {
            key: name.to_lowercase().into(),
            value: sql.map(Vec::from),
            header: None,
        };
        let records: Vec<_> = change(&follower.state.0).into_iter().map(record).collect();
        if records.is_empty() || position.append(&log, &records).await? {
            return Ok(());
        }
    }
    Err(ClientError::Server(ErrorCode::Busy.into()))
}
