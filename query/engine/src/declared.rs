//! Tables with declared columns: `CREATE TABLE visits FROM LOG access (status BIGINT)`.
//!
//! A declared table is a query that is substituted for the table's name. A query fails if it reads a value that does
//! not fit the column's type. The catalog keeps every version of a table, together with the definitions of materialized
//! views: `"visits@1"` is the first version.

use crate::materialized::migration::MARK;
use crate::session::{Session, parse_query};
use datafusion::sql::parser::{CreateExternalTable, Statement};
use pyralog_sql::ast::{ColumnDef, ColumnOption, Expr, Ident, Query};
use pyralog_sql::functions::Functions;
use pyralog_sql::syntax::dotted;
use pyralog_values::{Error, Numeric, Type, text};

use crate::catalog::Change;
use crate::failure::Failure;
use crate::failure::refused;
use crate::materialized::definitions::{self, Definition};
use crate::materialized::quoted;

/// The `STORED AS` format that marks a declared table in the syntax tree.
const STORED_AS: &str = "LOG";

/// The function that returns its first argument, unless that is a number that differs from the second.
const LOSSLESS: &str = "$lossless";

/// Returns the table that a statement declares, if any.
pub(crate) fn declared(statement: &Statement) -> Option<&CreateExternalTable> {
    match statement {
        Statement::CreateExternalTable(table) if table.file_type == STORED_AS => Some(table),
        _ => None,
    }
}

/// Returns the expression of a computed column, or `None` if the column reads the field of the same name.
fn computed(column: &ColumnDef) -> Option<&Expr> {
    column.options.iter().find_map(|option| match &option.option {
        ColumnOption::Generated { generation_expr, .. } => generation_expr.as_ref(),
        _ => None,
    })
}

/// Returns the query that implements a declared table. Like the fields of its log, its columns keep their letter case.
pub(crate) fn query(table: &CreateExternalTable) -> Result<Query, Failure> {
    let columns = table.columns.iter().map(|column| {
        let value = computed(column).map_or_else(|| column.name.to_string(), ToString::to_string);
        let name = Ident::with_quote('"', &column.name.value);
        format!(", \"{LOSSLESS}\"(CAST({value} AS {}), {value}) AS {name}", column.data_type)
    });
    let (columns, log) = (columns.collect::<String>(), quoted(&table.locations.concat()));
    parse_query(&format!("SELECT _partition, _offset, _time, _key, _headers{columns} FROM {log}"))
}

/// Declares [`LOSSLESS`].
pub(crate) fn declare(all: &mut Functions) {
    let signature = format!("{LOSSLESS}(any, any) numeric");
    all.rewrite(&signature, |binder, mut values| {
        let (from, to) = (values[1].sql_type.clone(), values[0].sql_type.clone());
        let is_float = |it: &Type| matches!(it, Type::Real | Type::Double);
        // Rounding is inherent in a conversion between floating-point types.
        let is_exact = from.is_number() && !(is_float(&from) && is_float(&to))
            || from == Type::Mixed && !is_float(&to);
        if from == to || !to.is_number() || !is_exact {
            Ok(values.swap_remove(0))
        } else {
            binder.call_as("$unchanged", values, to)
        }
    });
    let unchanged = all.row("$unchanged(any, any) numeric", |row| {
        let [converted, original] =
            [0, 1].map(|at| text::to_string(&row.call.types[at], row.at(at), row.environment()));
        let number = |it: &str| it.parse::<Numeric>().ok();
        if number(&converted) == number(&original) {
            return Ok(row.at(0).borrowed());
        }
        let error = Error::new(
            "22003",
            format!("the value {original} does not fit a column of the type {:#}", row.call.result),
        );
        Err(error
            .hint("declare a wider type, or convert the value explicitly: n BIGINT AS (round(n))"))
    });
    unchanged.partial();
}

/// Returns the fields that the table reads directly. They may be absent from every record.
pub(crate) fn fields(table: &CreateExternalTable) -> Vec<String> {
    let fields = table.columns.iter().filter(|column| computed(column).is_none());
    fields.map(|column| column.name.value.clone()).collect()
}

impl Session {
    /// Stores a table in the catalog. Replacing an existing table creates its next version.
    pub(crate) async fn declare(&mut self, table: &CreateExternalTable) -> Result<(), Failure> {
        let (name, log) = (dotted(&table.name), table.locations.concat());
        let definitions = self.definitions().await?;
        let key = name.to_lowercase();
        if let Some(known) = definitions.get(&key) {
            if table.if_not_exists {
                return Ok(());
            }
            if !table.or_replace || known.fields.is_none() {
                let failure = Failure::usage(format!("table `{name}` already exists"));
                return Err(failure.hint("use CREATE OR REPLACE TABLE to create a new version"));
            }
        }
        self.check_no_log_named(&name).await?;
        let columns: Vec<String> = table.columns.iter().map(ToString::to_string).collect();
        let columns = columns.join(", ");
        let sql =
            format!("{MARK}CREATE TABLE {} FROM LOG {} ({columns})", quoted(&name), quoted(&log));
        let Some(definition) = Definition::of(&sql).filter(|_| !columns.is_empty()) else {
            let failure =
                Failure::usage("a table requires at least one column, each with a name and a type");
            return Err(failure.hint(
                "CREATE TABLE name FROM LOG log (status BIGINT, country TEXT AS (client.country))",
            ));
        };
        let query = definition.query.clone();
        let is_current = |known: Option<&Definition>| known.is_some_and(|it| it.query == query);
        if is_current(definitions.get(&key)) {
            return Ok(());
        }
        // An error span would refer to the generated query, not to the user's statement.
        self.check_table(definition).await.map_err(|failure| failure.at(None))?;
        let (client, prefix) = (self.client().await.map_err(refused)?, format!("{key}@"));
        let written = definitions::write(client, |all| {
            if is_current(all.get(&key)) {
                return Vec::new();
            }
            let versions = all.keys().filter_map(|key| key.strip_prefix(&prefix)?.parse().ok());
            let version = versions.max().unwrap_or(0_u32) + 1;
            [format!("{prefix}{version}"), key.clone()]
                .map(|name| Change::Definition(name, Some(&sql)))
                .into()
        });
        written.await.map_err(refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parse;

    #[test]
    fn a_table_is_a_query_with_types() {
        let sql = "create or replace table v from log a.b (status bigint, \"C\" text as (client.c)); SELECT 1";
        let statements = parse(sql).unwrap();
        let table = declared(&statements[0]).unwrap();
        assert!(table.or_replace && statements.len() == 2);
        assert_eq!(
            query(table).unwrap().to_string(),
            "SELECT _partition, _offset, _time, _key, _headers, \"$lossless\"(CAST(status AS BIGINT), status) AS \"status\", \
             \"$lossless\"(CAST(client.c AS TEXT), client.c) AS \"C\" FROM \"a\".\"b\""
        );
        assert_eq!(fields(table), ["status"]);
        for other in
            ["CREATE TABLE t (a INT)", "CREATE TABLE t AS SELECT a FROM log", "SELECT 1 FROM log"]
        {
            assert!(declared(&parse(other).unwrap()[0]).is_none(), "{other}");
        }
    }
}
