//! Error messages and suggestions for logs and fields that do not exist.

use pyralog_client::Permission;
use pyralog_sql::syntax::split_moment;

use super::Session;
use crate::failure::{Failure, listed, nearest};
use crate::file::extension;
use crate::found::{ResolvedTable, Tables};

impl Session {
    /// Adds what the session knows to an error of the binder. `missing` is the last table that it has not found.
    pub(super) async fn explain_missing(
        &mut self,
        failure: Failure,
        missing: Option<String>,
        tables: &Tables,
    ) -> Failure {
        let undecoded = tables.values().find_map(|table| match table {
            ResolvedTable::Log(log, _) => log.registry.missed_schema(),
            _ => None,
        });
        match (failure.sqlstate(), &missing, undecoded) {
            (Some("42P01"), Some(name), _) => {
                let name = split_moment(name).0;
                if self.client.initialized()
                    && let Err(refusal) = self.require(Permission::Read, name).await
                {
                    return refusal.at(failure.place());
                }
                self.no_log(name).await.at(failure.place())
            }
            // The column may be missing because values could not be decoded.
            (Some("42703"), _, Some(reason)) => failure.hint(reason),
            _ => failure,
        }
    }

    /// Returns the error for an unknown log, with a hint that suggests existing logs.
    pub(crate) async fn no_log(&mut self, missing: &str) -> Failure {
        let tables = match self.client.get() {
            Some(_) => self.tables().await.unwrap_or_default(),
            None => Vec::new(),
        };
        let names: Vec<&str> = tables.iter().map(String::as_str).collect();
        let hint = match nearest(missing, &names) {
            Some(name) => format!("did you mean `{name}`?"),
            None if matches!(&*extension(missing), "xlsx" | "xls" | "ods") => {
                "a spreadsheet cannot be queried; save its sheet as CSV".to_owned()
            }
            None if names.is_empty() => {
                format!("no logs exist yet; create one with `pyralog log create {missing}`")
            }
            None => format!("available tables: {}", listed(&names)),
        };
        Failure::usage(format!("there is no log `{missing}`")).hint(hint).with_sqlstate("42P01")
    }
}
