//! What a statement names and what is not there: searched, or explained.

use datafusion::common::{Column, DataFusionError, Result, SchemaError};
use pyralog_client::Permission;

use super::Session;
use crate::failure::{Failure, explain, listed, nearest};
use crate::found::{ResolvedTable, Tables};
use crate::look::look_for;
use crate::moment;
use crate::shape::RecordSchema;

impl Session {
    /// Looks for records with a field that none had so far. Returns whether the tables have changed.
    pub(super) async fn search(
        &mut self,
        name: &str,
        tables: &mut Tables,
    ) -> Result<bool, Failure> {
        let mut has_changed = false;
        for (origin, shape) in tables.values_mut().filter_map(ResolvedTable::records) {
            let seen = look_for(origin, name).await.map_err(|error| explain(&error))?;
            has_changed |= seen != RecordSchema::default();
            shape.widen(seen);
            self.shapes.insert(origin.name().to_owned(), shape.clone());
        }
        Ok(has_changed)
    }

    /// As [`explain`], with the name of a log that is like one that is not there.
    pub(crate) async fn explain(&mut self, error: &DataFusionError) -> Failure {
        let failure = explain(error);
        if let Some(name) = failure.message().strip_prefix("Invalid function '") {
            let state = self.context.state();
            let functions =
                state.scalar_functions().keys().chain(state.aggregate_functions().keys());
            let mut names: Vec<&str> = functions.map(String::as_str).collect();
            names.sort_unstable();
            let name = name.trim_end_matches('\'').to_owned();
            let near = nearest(&name, &names).map(|near| format!("did you mean `{near}`?"));
            let failure = failure.renamed(format!("there is no function `{name}`"));
            return failure.hint(
                near.unwrap_or_else(|| "docs/clients/sql.md says where they are listed".into()),
            );
        }
        let missing =
            failure.message().strip_prefix("table '").and_then(|rest| rest.split_once('\''));
        let Some((missing, _)) = missing else { return failure };
        let missing = missing.strip_prefix("pyralog.").unwrap_or(missing);
        let missing = missing.strip_prefix("logs.").unwrap_or(missing);
        let missing = moment::split(missing).0.to_owned();
        if self.client.is_some()
            && let Err(refusal) = self.require(Permission::Read, &missing).await
        {
            return refusal.at(failure.place());
        }
        self.no_log(&missing).await.at(failure.place())
    }

    /// Says that there is no such log, and which ones are like it.
    pub(crate) async fn no_log(&mut self, missing: &str) -> Failure {
        let tables = match self.client {
            Some(_) => self.tables().await.unwrap_or_default(),
            None => Vec::new(),
        };
        let names: Vec<&str> = tables.iter().map(String::as_str).collect();
        let hint = match nearest(missing, &names) {
            Some(name) => format!("did you mean `{name}`?"),
            None if names.is_empty() => {
                format!("there are no logs yet; `pyralog log create {missing}` makes one")
            }
            None => format!("there are {}", listed(&names)),
        };
        Failure::usage(format!("there is no log `{missing}`")).hint(hint).with_sqlstate("42P01")
    }
}

/// The name of a column or part of one that is not there, unless it looks like a slip of the pen.
pub(super) fn missing_field(error: &DataFusionError) -> Option<String> {
    match error.find_root() {
        DataFusionError::SchemaError(error, _) => match &**error {
            SchemaError::FieldNotFound { field, valid_fields } => {
                let names: Vec<&str> = valid_fields.iter().map(Column::name).collect();
                nearest(&field.name, &names).is_none().then(|| field.name.clone())
            }
            _ => None,
        },
        DataFusionError::Plan(text) => {
            let name = text.strip_prefix("Field ")?.split_once(" not found in struct")?.0;
            Some(name.to_owned())
        }
        _ => None,
    }
}
