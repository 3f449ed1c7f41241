//! Error messages and suggestions for logs, functions and fields that do not exist.

use datafusion::common::DataFusionError;
use pyralog_client::Permission;

use super::Session;
use crate::failure::{Failure, explain, listed, nearest};
use crate::file::extension;
use crate::found::{ResolvedTable, Tables};
use crate::moment;
use datafusion::sql::parser::Statement;

/// Functions of other databases, and the expressions that replace them.
const EQUIVALENTS: [(&str, &str); 14] = [
    ("age", "a difference of timestamps"),
    ("arg_max argmax max_by", "first_value(x ORDER BY key DESC NULLS LAST)"),
    ("arg_min argmin min_by", "first_value(x ORDER BY key)"),
    ("count_if countif", "count(*) FILTER (WHERE condition)"),
    ("date", "time::DATE"),
    ("date_diff datediff", "a difference of dates, or extract(epoch FROM later - earlier)"),
    ("every", "bool_and(condition)"),
    ("first last", "first_value(x ORDER BY key) or last_value(x ORDER BY key)"),
    ("if iif", "CASE WHEN condition THEN a ELSE b END"),
    ("mod", "a % b"),
    ("regexp_extract", "regexp_match(text, pattern)[1]"),
    ("strftime", "to_char(time, pattern)"),
    ("time_bucket", "date_bin(interval, time)"),
    ("timezone", "time AT TIME ZONE zone"),
];

impl Session {
    /// Converts an error like [`explain`], and suggests a similar name for an unknown log or function.
    pub(crate) async fn explain(&mut self, error: &DataFusionError) -> Failure {
        let failure = explain(error);
        if let Some(name) = failure.message().strip_prefix("Invalid function '") {
            let state = self.context.state();
            let functions =
                state.scalar_functions().keys().chain(state.aggregate_functions().keys());
            let mut names: Vec<&str> = functions.map(String::as_str).collect();
            names.sort_unstable();
            let name = name.trim_end_matches('\'').to_owned();
            let equivalent = EQUIVALENTS.iter().find(|it| it.0.split(' ').any(|it| it == name));
            let near = equivalent
                .map(|it| format!("write {}", it.1))
                .or_else(|| nearest(&name, &names).map(|near| format!("did you mean `{near}`?")));
            let failure = failure.renamed(format!("there is no function `{name}`"));
            return failure.hint(
                near.unwrap_or_else(|| "SHOW FUNCTIONS lists the available functions".into()),
            );
        }
        let missing =
            failure.message().strip_prefix("table '").and_then(|rest| rest.split_once('\''));
        let Some((missing, _)) = missing else { return failure };
        let missing = missing.strip_prefix("pyralog.").unwrap_or(missing);
        let missing = missing.strip_prefix("logs.").unwrap_or(missing);
        let missing = moment::split(missing).0.to_owned();
        if self.client.initialized()
            && let Err(refusal) = self.require(Permission::Read, &missing).await
        {
            return refusal.at(failure.place());
        }
        self.no_log(&missing).await.at(failure.place())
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

/// Returns whether planning failed because a column or a nested field does not exist.
pub(super) fn is_missing_field(error: &DataFusionError) -> bool {
    match error.find_root() {
        DataFusionError::SchemaError(..) => true,
        DataFusionError::Plan(text) => text.contains("not found in struct"),
        _ => false,
    }
}

/// Adds a hint that depends on a statement's logs. A column may be missing because values could not be decoded, and a type
/// error may come from using the raw column `value` instead of the field of that name.
pub(super) fn hint_from_logs(failure: Failure, statement: &Statement, tables: &Tables) -> Failure {
    let undecoded = tables.values().find_map(|table| match table {
        ResolvedTable::Log(log, _) => log.registry.missed_schema(),
        _ => None,
    });
    if let Some(reason) = undecoded.filter(|_| failure.message().starts_with("there is no column"))
    {
        return failure.hint(reason);
    }
    let has_field = |table: &ResolvedTable| matches!(table, ResolvedTable::Log(_, schema) if schema.fields.names().any(|it| it == "value"));
    let sql = statement.to_string();
    let mut words = sql.split(|it: char| !it.is_alphanumeric() && it != '_');
    if failure.message().contains("Utf8")
        && words.any(|it| it == "value")
        && tables.values().any(has_field)
    {
        return failure.hint("`value` is the whole value of the record; the JSON field named value is the column `value_`");
    }
    failure
}
