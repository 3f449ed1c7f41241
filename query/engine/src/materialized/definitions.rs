//! The definitions of materialized views and declared tables, which the [catalog](crate::catalog) stores as SQL.

use super::migration;
use crate::session::{parse, sql_of, statement_of};
use pyralog_sql::Bound;
use pyralog_sql::syntax::{dotted, referenced_tables};
use std::collections::BTreeMap;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as SqlStatement;
use pyralog_client::{Client, ClientError, Permission, Scope};

use crate::catalog::{Catalog, Change};
use crate::declared;
use crate::moment;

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
    /// The unquoted aliases whose letter case the columns keep.
    spellings: Vec<String>,
}

impl Definition {
    /// Parses a stored definition. Returns `None` if it is invalid, for example because another release wrote it.
    pub(crate) fn of(sql: &str) -> Option<Self> {
        let is_current = sql.starts_with(migration::MARK);
        let statement =
            if is_current { parse(sql) } else { parse(&migration::operators(sql)) }.ok()?.pop()?;
        let (name, mut query, fields) = match (declared::declared(&statement), sql_of(&statement)) {
            (Some(table), _) => {
                (&table.name, declared::query(table).ok()?, Some(declared::fields(table)))
            }
            (_, Some(SqlStatement::CreateView(view))) => (&view.name, *view.query.clone(), None),
            _ => return None,
        };
        let spellings = if is_current { Vec::new() } else { migration::migrate(&mut query) };
        Some(Self {
            name: dotted(name),
            text: query.to_string(),
            query: statement_of(&query),
            is_past: false,
            fields,
            spellings,
        })
    }

    /// Returns the names of the logs that the query reads.
    pub(crate) fn tables(&self) -> Vec<String> {
        referenced_tables(&self.query).iter().map(dotted).collect()
    }

    /// Gives the columns of the query the names that they had when it was defined.
    pub(crate) fn respelled(&self, mut bound: Bound) -> Bound {
        for (name, _) in &mut bound.columns {
            if let Some(written) = self.spellings.iter().find(|it| it.to_lowercase() == *name) {
                name.clone_from(written);
            }
        }
        bound
    }

    /// Applies `AS OF moment` to the logs of the query.
    pub(crate) fn at(mut self, moment: &str) -> Self {
        let tables = self.tables();
        moment::set(&mut self.query, &tables, moment);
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
