//! The definitions of materialized views and declared tables, which the [catalog](crate::catalog) stores as SQL.

use std::collections::BTreeMap;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as SqlStatement;
use pyralog_client::{Client, ClientError, Permission, Scope};

use crate::catalog::{Catalog, Change};
use crate::declared;
use crate::moment;
use crate::session::parse;
use crate::statement::dotted;

/// The definition of a materialized view or declared table.
#[derive(Clone, Debug)]
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(crate) query: Statement,
    /// Whether the query reads an earlier state of its logs (`AS OF`).
    pub(crate) is_past: bool,
    /// The SQL text of the query, before any `AS OF` is applied.
    pub(crate) text: String,
    /// The fields that a declared table expects; `None` for a materialized view.
    pub(crate) fields: Option<Vec<String>>,
}

impl Definition {
    /// Parses a stored definition. Returns `None` if it is invalid, for example because another release wrote it.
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

    /// Applies `AS OF moment` to these tables of the query.
    pub(crate) fn at(mut self, tables: &[String], moment: &str) -> Self {
        moment::set(&mut self.query, tables, moment);
        Self { is_past: true, ..self }
    }
}

/// Atomically applies the changes that `decide` returns for the current definitions; see [`Catalog::change`].
///
/// # Errors
/// Fails if the account lacks `manage:query`, or with a connection, timeout or server error.
pub(crate) async fn write<'s>(
    client: &Client,
    decide: impl Fn(&BTreeMap<String, Definition>) -> Vec<Change<'s>>,
) -> Result<(), ClientError> {
    // The log server would reject the write too, but its error would name the internal log.
    let allowed = client.rights().await?.require(Permission::Manage, Scope::Query, "");
    allowed.map_err(ClientError::Server)?;
    Catalog::change(client, |catalog| decide(&catalog.definitions())).await
}
