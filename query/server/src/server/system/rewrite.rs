//! Rewrites the catalog queries of drivers and tools, where `DataFusion` cannot plan them as they are.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArguments, Ident, Query, Select, SelectItem, SetExpr, Statement as Sql,
    TableAlias, TableFactor, Value, VisitorMut,
};

use crate::server::query::parse_one;
use crate::server::session::REPORTED;
use pyralog_engine::statement::visit;

/// Replaces the recursive query with which asyncpg looks up array types. Only built-in types exist, and asyncpg knows their elements.
const ASYNCPG_TYPES: &str = "SELECT t.oid, 'pg_catalog' AS ns, t.typname AS name,
    CAST(t.typtype AS BYTEA) AS kind, NULL AS basetype, t.typelem AS elemtype,
    CAST(t.typdelim AS BYTEA) AS elemdelim, NULL AS range_subtype, NULL AS attrtypoids, NULL AS attrnames,
    0 AS depth, NULL AS basetype_name, NULL AS elemtype_name, NULL AS range_subtype_name
    FROM pg_catalog.pg_type t WHERE t.oid = ANY($1::oid[])";

/// Columns that the catalog lacks. They are null for every log.
const MISSING_COLUMNS: [&str; 2] = ["reloptions", "relacl"];

/// Catalog tables that have no row for any column of a log.
const EMPTY_FOR_LOGS: [&str; 3] = ["pg_attrdef", "pg_sequence", "pg_collation"];

/// Rewrites the text of a catalog query before it is parsed.
pub(super) fn text(sql: &str) -> String {
    if sql.contains("WITH RECURSIVE typeinfo_tree") {
        return ASYNCPG_TYPES.to_owned();
    }
    // The parser gives `OPERATOR(pg_catalog.=)` neither the meaning nor the precedence of `=`.
    let mut parts = sql.split("OPERATOR(pg_catalog.");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (operator, rest) = part.split_once(')').unwrap_or(("", part));
        text.extend([if operator == "~~" { " LIKE " } else { operator }, rest]);
    }
    // The catalog stores the names of input functions instead of their OIDs.
    text.replace("'pg_catalog.array_in'::regproc", "'array_in'")
}

/// Rewrites a parsed catalog query.
pub(super) fn statement(sql: Sql) -> Statement {
    let mut statement = without_keys(&sql).unwrap_or_else(|| Statement::Statement(Box::new(sql)));
    visit(&mut statement, &mut Rewriter);
    statement
}

/// Returns an empty result with the same columns for a query that lists the columns of keys or indexes. Logs have neither.
fn without_keys(sql: &Sql) -> Option<Statement> {
    let text = sql.to_string();
    let mentions = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if !mentions(&["pg_constraint", "pg_index"])
        || !mentions(&["generate_subscripts", "_pg_expandarray", "conkey["])
    {
        return None;
    }
    let Sql::Query(query) = sql else { return None };
    let columns = query.body.as_select()?.projection.iter().enumerate().map(|(index, item)| {
        let name = match item {
            SelectItem::ExprWithAlias { alias, .. } => Some(alias),
            SelectItem::UnnamedExpr(expr) => column_name(expr),
            _ => None,
        };
        format!("NULL AS {}", name.map_or_else(|| format!("column{index}"), Ident::to_string))
    });
    parse_one(&format!("SELECT {} WHERE false", columns.collect::<Vec<_>>().join(", "))).ok()
}

struct Rewriter;

impl VisitorMut for Rewriter {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for (index, item) in select.projection.iter_mut().enumerate() {
            // `DataFusion` rejects two columns with the same name.
            if let SelectItem::UnnamedExpr(expr @ Expr::Value(_)) = item
                && index > 0
            {
                *item = SelectItem::ExprWithAlias {
                    expr: expr.clone(),
                    alias: Ident::new(format!("column{index}")),
                };
            }
            if let SelectItem::UnnamedExpr(expr) = item
                && let Some(alias) = column_name(expr).filter(|name| is_missing(name)).cloned()
            {
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, alias, .. } = table
            && name.to_string() == "pg_catalog.pg_settings"
        {
            let rows = REPORTED.map(|(name, _)| format!("('{name}', current_setting('{name}'))"));
            let subquery = query(&format!(
                "SELECT * FROM pg_catalog.pg_settings WHERE false
                 UNION ALL BY NAME SELECT * FROM (VALUES {}) AS v (name, setting)",
                rows.join(", ")
            ));
            let name = Ident::new("pg_settings");
            let alias = alias.take().unwrap_or(TableAlias {
                explicit: true,
                name,
                columns: Vec::new(),
                at: None,
            });
            if let Some(subquery) = subquery {
                *table = TableFactor::Derived {
                    lateral: false,
                    subquery,
                    alias: Some(alias),
                    sample: None,
                };
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let is_null = match expr {
            // The lists that tools build with `ARRAY(SELECT …)` are all empty.
            Expr::Function(call) => matches!(call.args, FunctionArguments::Subquery(_)),
            Expr::Subquery(subquery) => rewrite_lookup(subquery),
            _ => column_name(expr).is_some_and(is_missing),
        };
        if is_null {
            *expr = Expr::value(Value::Null);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        // `DataFusion` rejects these expressions, which the replacements above can produce.
        if matches!(expr, Expr::Function(call) if call.name.to_string() == "array_to_string")
            && ["(NULL,", "(NULL || NULL,"].iter().any(|list| expr.to_string().contains(list))
        {
            *expr = Expr::value(Value::Null);
        }
        ControlFlow::Continue(())
    }
}

/// Rewrites a scalar subquery that looks up a row by its OID, because `DataFusion` plans a correlated subquery only if it
/// aggregates. Returns whether the subquery is null for every log.
fn rewrite_lookup(subquery: &mut Query) -> bool {
    let SetExpr::Select(select) = &mut *subquery.body else { return false };
    let (Some(from), Some(filter)) = (select.from.first(), &select.selection) else { return false };
    let (table, filter) = (from.relation.to_string(), filter.to_string());
    if EMPTY_FOR_LOGS.iter().any(|name| table.contains(name)) && filter.contains(".att") {
        return true;
    }
    if let [SelectItem::UnnamedExpr(expr)] = &select.projection[..]
        && filter.contains(".oid = ")
        && !matches!(expr, Expr::Function(_))
        && let Some(aggregate) = query(&format!("SELECT max({expr})"))
        && let Some(aggregate) = aggregate.body.as_select()
    {
        select.projection.clone_from(&aggregate.projection);
    }
    false
}

fn query(sql: &str) -> Option<Box<Query>> {
    let Statement::Statement(statement) = parse_one(sql).ok()? else { return None };
    let Sql::Query(query) = *statement else { return None };
    Some(query)
}

fn column_name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    }
}

fn is_missing(column: &Ident) -> bool {
    MISSING_COLUMNS.contains(&column.value.as_str())
}
