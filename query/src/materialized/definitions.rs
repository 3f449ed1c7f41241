//! The definitions of materialized views and declared tables, in an internal log: every program that asks this cluster knows them.
//!
//! The key of a record is the name in lower case, the value the statement that makes the view. The newest record with a key counts, and one
//! without a value drops the view.

use std::collections::BTreeMap;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as SqlStatement;
use pyralog_client::{
    Client, ClientError, ConsumerConfig, LogConfig, Permission, ProducerConfig, Record, Scope,
    Stop, VIEWS_LOG,
};

use crate::declared;
use crate::moment;
use crate::server::logins::rights;
use crate::session::parse;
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

/// All of them, by their names in lower case.
///
/// # Errors
/// What any call can meet.
pub(crate) async fn read(client: &Client) -> Result<BTreeMap<String, Definition>, ClientError> {
    let mut definitions = BTreeMap::new();
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let mut consumer = match client.consumer(VIEWS_LOG, config).await {
        Err(ClientError::UnknownLog { .. }) => return Ok(definitions),
        consumer => consumer?,
    };
    while let Some(batch) = consumer.next().await? {
        for record in batch.records() {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            // The key and the name in the statement are parts of names of folders, and users may write any record here.
            let name = record.key.map(text).filter(|name| !name.contains('/'));
            let Some(name) = name else { continue };
            let definition = record.value.map(text).as_deref().and_then(Definition::of);
            match definition.filter(|definition| !definition.name.contains('/')) {
                Some(definition) => definitions.insert(name, definition),
                None => definitions.remove(&name),
            };
        }
    }
    Ok(definitions)
}

/// Defines a view, or drops it if there is no statement. It is so for good when this resolves.
///
/// # Errors
/// If the account lacks `manage:query`, or what any call can meet.
pub(crate) async fn write(
    client: &Client,
    name: &str,
    statement: Option<&str>,
) -> Result<(), ClientError> {
    // The log server would refuse too, but name the internal log.
    let allowed = rights(client).await?.require(Permission::Manage, Scope::Query, "");
    allowed.map_err(ClientError::Server)?;
    // The server knows how it is to be configured.
    client.create_or_open_log(VIEWS_LOG, LogConfig::default()).await?;
    let mut producer = client.producer(VIEWS_LOG, ProducerConfig::default()).await?;
    let name = name.to_lowercase();
    let record = match statement {
        Some(statement) => Record::keyed(name.as_bytes(), statement.as_bytes()),
        None => Record::tombstone(name.as_bytes()),
    };
    producer.send_detached(record).await?;
    producer.flush().await
}
