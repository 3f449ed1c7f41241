//! Tables with declared columns: `CREATE TABLE visits FROM LOG access (status BIGINT)`.
//!
//! A declared table is a query that is substituted for the table's name. A query fails if it reads a value that does
//! not fit the column's type. The catalog keeps every version of a table, together with the definitions of materialized
//! views: `"visits@1"` is the first version.

use datafusion::sql::parser::{CreateExternalTable, Statement};
use datafusion::sql::sqlparser::ast::{ColumnDef, ColumnOption, Ident};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::catalog::Change;
use crate::failure::Failure;
use crate::failure::refused;
use crate::materialized::definitions::{self, Definition};
use crate::materialized::quoted;
use crate::rules::LOSSLESS;
use crate::session::Session;
use crate::statement::dotted;

/// The `STORED AS` format that marks a declared table in the syntax tree.
const STORED_AS: &str = "LOG";

/// Rewrites `CREATE TABLE t FROM LOG l (…)` to `CREATE EXTERNAL TABLE t (…) STORED AS LOG LOCATION 'l'`, which the
/// parser supports.
pub(crate) fn name_external(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let statements = tokens.split_inclusive(|token| token.token == Token::SemiColon);
    statements.flat_map(|all| external(all).unwrap_or_else(|| all.to_vec())).collect()
}

fn external(tokens: &[TokenWithSpan]) -> Option<Vec<TokenWithSpan>> {
    let is = |at: usize, expected: &str| match tokens.get(at).map(|token| &token.token) {
        Some(Token::Word(word)) => {
            word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected)
        }
        _ => false,
    };
    let open = tokens.iter().position(|token| token.token == Token::LParen)?;
    let table = (1..=3).find(|at| is(0, "CREATE") && is(*at, "TABLE"))?;
    let from = (table..open).find(|at| is(*at, "FROM") && is(at + 1, "LOG"))?;
    let log = tokens[from + 2..open].iter().map(|token| match &token.token {
        Token::Word(word) => word.value.clone(),
        token => token.to_string(),
    });
    let location = TokenWithSpan::wrap(Token::SingleQuotedString(log.collect()));
    let end = tokens.iter().position(|token| token.token == Token::SemiColon);
    let end = end.unwrap_or(tokens.len());
    let words = ["EXTERNAL", "STORED", "AS", STORED_AS, "LOCATION"];
    let [external, stored @ ..] = words.map(|word| TokenWithSpan::wrap(Token::make_keyword(word)));
    let (name, columns) = (&tokens[table..from], &tokens[open..end]);
    Some(
        [&tokens[..table], &[external], name, columns, &stored, &[location], &tokens[end..]]
            .concat(),
    )
}

/// Returns the table that a statement declares, if any.
pub(crate) fn declared(statement: &Statement) -> Option<&CreateExternalTable> {
    match statement {
        Statement::CreateExternalTable(table) if table.file_type == STORED_AS => Some(table),
        _ => None,
    }
}

/// Returns the expression of a computed column, or `None` if the column reads the field of the same name.
fn computed(column: &ColumnDef) -> Option<String> {
    column.options.iter().find_map(|option| match &option.option {
        ColumnOption::Generated { generation_expr, .. } => {
            generation_expr.as_ref().map(ToString::to_string)
        }
        _ => None,
    })
}

/// Returns the query that implements a declared table.
pub(crate) fn query(table: &CreateExternalTable) -> String {
    let columns = table.columns.iter().map(|column| {
        let value = computed(column).unwrap_or_else(|| column.name.to_string());
        let name = Ident::with_quote('"', &column.name.value);
        format!(", {LOSSLESS}(CAST({value} AS {}), {value}) AS {name}", column.data_type)
    });
    let (columns, log) = (columns.collect::<String>(), quoted(&table.locations.concat()));
    format!("SELECT _partition, _offset, _time, _key, _headers{columns} FROM {log}")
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
        let sql = format!("CREATE TABLE {} FROM LOG {} ({columns})", quoted(&name), quoted(&log));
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
            query(table),
            "SELECT _partition, _offset, _time, _key, _headers, lossless(CAST(status AS BIGINT), status) AS \"status\", \
             lossless(CAST(client.c AS TEXT), client.c) AS \"C\" FROM \"a\".\"b\""
        );
        assert_eq!(fields(table), ["status"]);
        for other in
            ["CREATE TABLE t (a INT)", "CREATE TABLE t AS SELECT a FROM log", "SELECT 1 FROM log"]
        {
            assert!(declared(&parse(other).unwrap()[0]).is_none(), "{other}");
        }
    }
}
