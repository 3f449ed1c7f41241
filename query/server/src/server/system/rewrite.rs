//! Rewrites the catalog queries of drivers and tools, where `DataFusion` cannot plan them as they are.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArguments, Ident, LambdaFunction, LambdaFunctionParameter,
    LambdaSyntax, ObjectName, ObjectNamePart, OneOrManyWithParens, Query, Select, SelectItem,
    SetExpr, Statement as Sql, TableAlias, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion_pg_catalog::pg_catalog::PG_CATALOG_TABLES;
use datafusion_pg_catalog::sql::rules::{self, SqlStatementRewriteRule};

use super::key_vectors::KeyVectors;
use super::oid_casts;
use crate::server::query::parse_one;
use crate::server::session::REPORTED;
use pyralog_engine::statement::{call, visit};
use pyralog_engine::walk::walk_mut;

/// Replaces the recursive query with which asyncpg looks up array types. asyncpg knows their elements.
const ASYNCPG_TYPES: &str = "SELECT t.oid, 'pg_catalog' AS ns, t.typname AS name,
    CAST(t.typtype AS BYTEA) AS kind, NULL AS basetype, t.typelem AS elemtype,
    CAST(t.typdelim AS BYTEA) AS elemdelim, NULL AS range_subtype, NULL AS attrtypoids, NULL AS attrnames,
    0 AS depth, NULL AS basetype_name, NULL AS elemtype_name, NULL AS range_subtype_name
    FROM pg_catalog.pg_type t WHERE t.oid = ANY($1::oid[])";

/// Columns that the catalog lacks. They are null for every table.
const MISSING_COLUMNS: [&str; 2] = ["reloptions", "relacl"];

/// Replaces the lateral join with which pgbench counts the partitions of its table. No table is partitioned.
const PGBENCH_PARTITIONS: &str = "SELECT 2 AS n, NULL AS partstrat, 0 AS count
    FROM pg_catalog.pg_class WHERE relname = 'pgbench_accounts'";

/// The beginnings of the queries with which psql finds the triggers, statistics, publications and server of a table, and their
/// replacements. Only the last has a row, because psql requires a server for a foreign table.
const PSQL_QUERIES: [(&str, &str); 4] = [
    (
        "SELECT t.tgname, pg_catalog.pg_get_triggerdef(",
        "SELECT tgname, NULL AS definition, tgenabled, tgisinternal, NULL AS parent FROM pg_catalog.pg_trigger",
    ),
    ("SELECT oid, stxrelid::pg_catalog.regclass,", "SELECT * FROM pg_catalog.pg_statistic_ext"),
    ("SELECT pubname\n     , NULL", "SELECT * FROM pg_catalog.pg_publication"),
    ("SELECT s.srvname,\n  pg_catalog.array_to_string(", "SELECT 'logs' AS srvname, '' AS options"),
];

/// Replace the queries with which Django reads the constraints and the indexes of a table, up to the name of the table.
const DJANGO_CONSTRAINTS: &str = "SELECT c.conname, CAST(k.names AS TEXT[]) AS names, c.contype,
    parent.relname || '.' || target.attname AS target, NULL AS options FROM pg_catalog.pg_constraint c
    JOIN pg_catalog.pg_class cl ON c.conrelid = cl.oid
    LEFT JOIN (SELECT k.oid, array_agg(a.attname ORDER BY array_position(k.conkey, k.number)) AS names
        FROM (SELECT oid, conrelid, conkey, unnest(conkey) AS number FROM pg_catalog.pg_constraint) k
        JOIN pg_catalog.pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = k.number GROUP BY k.oid) k ON k.oid = c.oid
    LEFT JOIN pg_catalog.pg_class parent ON parent.oid = c.confrelid
    LEFT JOIN pg_catalog.pg_attribute target ON target.attrelid = c.confrelid AND target.attnum = array_element(c.confkey, 1)
    WHERE cl.relname = ";
const DJANGO_INDEXES: &str = "SELECT i.relname, CAST(array_agg(a.attname ORDER BY array_position(k.indkey, k.number)) AS TEXT[]) AS names,
    k.indisunique, k.indisprimary, CAST(array_agg(CASE m.amname WHEN 'btree' THEN 'ASC' END) AS TEXT[]) AS orders, m.amname,
    NULL AS definition, CAST(string_to_array(pg_index_options(i.oid), ', ') AS TEXT[]) AS options
    FROM (SELECT indexrelid, indrelid, indisunique, indisprimary, indkey, unnest(indkey) AS number FROM pg_catalog.pg_index) k
    JOIN pg_catalog.pg_class c ON c.oid = k.indrelid JOIN pg_catalog.pg_class i ON i.oid = k.indexrelid
    JOIN pg_catalog.pg_am m ON m.oid = i.relam
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = k.indrelid AND a.attnum = k.number
    WHERE c.relname = ";

/// Fragments of the queries of `SQLAlchemy`, Sequelize, psycopg, asyncpg and the JDBC driver, and their equivalents.
const REPLACEMENTS: [(&str, &str); 13] = [
    (
        "pg_catalog.pg_class.reloptions, pg_catalog.pg_class.relam",
        "CAST(string_to_array(pg_index_options(pg_catalog.pg_class.oid), ', ') AS TEXT[]) AS reloptions, pg_catalog.pg_class.relam",
    ),
    // asyncpg expects the bytes of the type `"char"`.
    ("t.typtype     AS kind", "CAST(t.typtype AS BYTEA) AS kind"),
    // Sequelize parses the text of this value.
    (
        "array_agg(a.attname) AS column_names",
        "concat('{', array_to_string(array_agg(a.attname), ','), '}') AS column_names",
    ),
    (
        "(information_schema._pg_expandarray(i.indkey)).n",
        "unnest(range(1, CAST(cardinality(i.indkey) AS BIGINT) + 1))",
    ),
    ("information_schema._pg_expandarray(i.indkey) AS KEYS", "unnest(i.indkey) AS KEYS"),
    (
        "(information_schema._pg_expandarray(con.conkey)).n",
        "unnest(range(1, CAST(cardinality(con.conkey) AS BIGINT) + 1))",
    ),
    ("information_schema._pg_expandarray(con.conkey) AS KEYS", "unnest(con.conkey) AS KEYS"),
    (
        "result.table_name, result.pk_name, result.key_seq",
        "result.TABLE_NAME, result.PK_NAME, result.KEY_SEQ",
    ),
    ("(result.KEYS).x", "result.KEYS"),
    ("information_schema._pg_expandarray(i.indkey) AS keys", "unnest(i.indkey) AS keys"),
    ("(i.keys).x", "i.keys"),
    // The entries of every index ascend.
    ("tmp.I_INDOPTION[tmp.ORDINAL_POSITION - 1] & 1::smallint", "0"),
    ("pg_catalog.generate_series(1, 32) pos(n)", "(SELECT unnest(range(1, 33)) AS n) pos"),
];

/// Catalog tables that have no row for any column.
const EMPTY_FOR_COLUMNS: [&str; 2] = ["pg_sequence", "pg_collation"];

/// Fragments of the subqueries with which psql lists labels, privileges and other objects that do not exist here.
const EMPTY_LISTS: [&str; 9] = [
    "WHERE e.enumtypid = t.oid",
    "AND attacl IS NOT NULL",
    "polroles",
    "WHERE m.member = r.oid",
    "WHERE t.oid = r.contypid",
    "unnest(evttags)",
    "WHERE mm.mapcfg = m.mapcfg",
    "pr.prattrs",
    "pg_options_to_table(attfdwoptions)",
];

/// Translates `SELECT * FROM f()` for the functions that describe the connection, which `TypeORM` calls in this form.
pub(super) fn selected_call(sql: &str) -> Option<String> {
    let sql = sql.trim().trim_end_matches(';');
    let mut names = ["current_schema", "current_database", "version"].into_iter();
    let name = names.find(|name| sql.eq_ignore_ascii_case(&format!("SELECT * FROM {name}()")))?;
    Some(format!("SELECT {name}() AS \"{name}\""))
}

/// Parses one statement as a catalog query.
///
/// The library's `PostgresCompatibilityParser` applies these rules too, but it also replaces subqueries with null, and some whole
/// queries with empty results.
pub(super) fn parse(sql: &str) -> Option<Sql> {
    let rules: [&dyn SqlStatementRewriteRule; 9] = [
        &rules::AliasDuplicatedProjectionRewrite,
        &rules::ResolveUnqualifiedIdentifier,
        &rules::RewriteArrayAnyAllOperation,
        &rules::PrependUnqualifiedPgTableName,
        &rules::StripCallableQualifier,
        &rules::FixArrayLiteral,
        &rules::CurrentUserVariableToSessionUserFunctionCall,
        &rules::StripCollate,
        &rules::FixVersionColumnName,
    ];
    let [statement] = Parser::parse_sql(&PostgreSqlDialect {}, &text(sql)).ok()?.try_into().ok()?;
    Some(rules.iter().fold(statement, |statement, rule| rule.rewrite(statement)))
}

/// Rewrites the text of a catalog query before it is parsed.
fn text(sql: &str) -> String {
    if sql.contains("WITH RECURSIVE typeinfo_tree") {
        return ASYNCPG_TYPES.to_owned();
    }
    if sql.starts_with("select o.n, p.partstrat") && sql.contains("'pgbench_accounts'") {
        return PGBENCH_PARTITIONS.to_owned();
    }
    if let Some((_, query)) = PSQL_QUERIES.iter().find(|(start, _)| sql.starts_with(start)) {
        return (*query).to_owned();
    }
    let filter = sql
        .split_once(".relname = ")
        .and_then(|it| it.1.split_once(" AND pg_catalog.pg_table_is_visible"));
    match filter {
        Some((table, _)) if sql.contains("WITH ORDINALITY cols(colid, arridx)") => {
            return [DJANGO_CONSTRAINTS, table].concat();
        }
        Some((table, _)) if sql.contains("WITH ORDINALITY koi(key, option, arridx)") => {
            return format!(
                "{DJANGO_INDEXES}{table} GROUP BY i.oid, i.relname, m.amname, k.indisunique, k.indisprimary"
            );
        }
        _ => {}
    }
    let sql = &REPLACEMENTS.iter().fold(sql.to_owned(), |sql, (from, to)| sql.replace(from, to));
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

/// Replaces the subquery with which Grafana lists the schemas of the search path.
fn search_path(subquery: &mut Box<Query>) {
    if subquery.to_string().contains("array_lower(string_to_array(current_setting('search_path')")
        && let Some(schemas) = query("SELECT 'public'")
    {
        *subquery = schemas;
    }
}

/// Translates a subquery that looks up the default or the sequence of a column to a function call.
fn column_lookup(subquery: &Query) -> Option<Expr> {
    let select = subquery.body.as_select()?;
    let (table, filter) =
        (select.from.first()?.to_string(), select.selection.as_ref()?.to_string());
    let outer = filter.split_once(".attrelid")?.0.rsplit([' ', '(']).next()?;
    let (column, result) =
        (format!("{outer}.attrelid, {outer}.attnum"), select.projection.first()?.to_string());
    if table.contains("pg_attrdef") && result.contains("pg_get_expr") {
        expression(&format!("pg_column_default({column})"))
    } else if table.contains("pg_sequence") && result.contains("json_build_object") {
        expression(&format!(
            "named_struct('always', {outer}.attidentity = 'a', 'start', CAST(pg_identity_start({column}) AS BIGINT),
             'increment', CAST(pg_identity_increment({column}) AS BIGINT))"
        ))
    } else {
        None
    }
}

/// Rewrites a parsed catalog query.
pub(super) fn statement(sql: Sql) -> Statement {
    let mut statement = Statement::Statement(Box::new(with_catalog_types(sql)));
    visit(&mut statement, &mut Rewriter);
    statement
}

/// Translates the types that only the catalog has.
pub(super) fn with_catalog_types(mut sql: Sql) -> Sql {
    let _flow = walk_mut(&mut sql, &mut KeyVectors);
    oid_casts::translate(&mut sql);
    // Only `regproc` is left for this rule.
    rules::RewriteRegCastToSubquery::new().rewrite(sql)
}

struct Rewriter;

impl VisitorMut for Rewriter {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // `DataFusion` rejects two columns with the same name.
        for (index, item) in select.projection.iter_mut().enumerate().skip(1) {
            if let SelectItem::UnnamedExpr(expr @ Expr::Value(_)) = item {
                *item = SelectItem::ExprWithAlias {
                    expr: expr.clone(),
                    alias: Ident::new(format!("column{index}")),
                };
            }
        }
        add_aliases(select, |expr| column_name(expr).filter(|name| is_missing(name)).cloned());
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, .. } = table {
            qualify(name);
        }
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
        if let Some(list) =
            subscripts(expr).or_else(|| mapped_subscripts(expr)).or_else(|| empty_list(expr))
        {
            *expr = list;
        }
        match expr {
            Expr::Subquery(subquery) if let Some(call) = column_lookup(subquery) => *expr = call,
            Expr::InSubquery { subquery, .. } => search_path(subquery),
            _ => {}
        }
        let is_null = match expr {
            // psql appends this list to a missing column.
            Expr::Function(Function { args: FunctionArguments::Subquery(query), .. }) => {
                query.to_string().contains("unnest(tc.reloptions)")
            }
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

/// Gives aliases to the items that lack one. A repeated name gets its position as a suffix, because `DataFusion` rejects it.
pub(super) fn add_aliases(select: &mut Select, mut name: impl FnMut(&Expr) -> Option<Ident>) {
    let mut used = Vec::new();
    for (index, item) in select.projection.iter_mut().enumerate() {
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(mut alias) = name(expr)
        {
            if used.contains(&alias.value) {
                alias.value = format!("{}_{}", alias.value, index + 1);
            }
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
        used.extend(match item {
            SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.clone()),
            SelectItem::UnnamedExpr(expr) => column_name(expr).map(|it| it.value.clone()),
            _ => None,
        });
    }
}

/// Adds the schema to the name of a catalog table. Returns whether it is one.
pub(super) fn qualify(name: &mut ObjectName) -> bool {
    let is_known = |it: &str| it == "pg_indexes" || PG_CATALOG_TABLES.contains(&it);
    if let [ObjectNamePart::Identifier(table)] = &name.0[..]
        && is_known(&table.value)
    {
        *name = vec![Ident::new("pg_catalog"), table.clone()].into();
    }
    matches!(&name.0[..], [ObjectNamePart::Identifier(schema), _] if schema.value == "pg_catalog")
}

/// Rewrites a scalar subquery that looks up a row by its OID, because `DataFusion` plans a correlated subquery only if it
/// aggregates. Returns whether the subquery is null for every column.
fn rewrite_lookup(subquery: &mut Query) -> bool {
    let SetExpr::Select(select) = &mut *subquery.body else { return false };
    let (Some(from), Some(filter)) = (select.from.first(), &select.selection) else { return false };
    let (table, filter) = (from.relation.to_string(), filter.to_string());
    if EMPTY_FOR_COLUMNS.iter().any(|name| table.contains(name)) && filter.contains(".att") {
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

/// Translates an `ARRAY(SELECT …)` that is known to be empty. The planner rejects the others.
fn empty_list(expr: &Expr) -> Option<Expr> {
    let Expr::Function(Function { args: FunctionArguments::Subquery(query), .. }) = expr else {
        return None;
    };
    let text = query.to_string();
    EMPTY_LISTS
        .iter()
        .any(|it| text.contains(it))
        .then(|| expression("CAST(make_array() AS TEXT[])"))?
}

/// Translates a call of `generate_subscripts`.
fn subscripts(expr: &Expr) -> Option<Expr> {
    let Expr::Function(function) = expr else { return None };
    let FunctionArguments::List(list) = &function.args else { return None };
    Some(call("unnest", vec![subscript_list(&function.name, &list.args)?]))
}

/// Translates `ARRAY(SELECT … FROM generate_subscripts(…) k ORDER BY k)`.
fn mapped_subscripts(expr: &Expr) -> Option<Expr> {
    let Expr::Function(Function { args: FunctionArguments::Subquery(query), .. }) = expr else {
        return None;
    };
    let select = query.body.as_select()?;
    let ([from], [SelectItem::UnnamedExpr(body)]) = (&select.from[..], &select.projection[..])
    else {
        return None;
    };
    let TableFactor::Table { name, args: Some(args), alias: Some(alias), .. } = &from.relation
    else {
        return None;
    };
    let (number, text) = (&alias.name, query.to_string());
    let text = text.strip_suffix(&format!(" ORDER BY {number}")).unwrap_or(&text);
    // The query must have no other clause.
    (text == format!("SELECT {body} FROM {}", from.relation)).then_some(())?;
    let lambda = LambdaFunction {
        params: OneOrManyWithParens::One(LambdaFunctionParameter {
            name: number.clone(),
            data_type: None,
        }),
        body: Box::new(body.clone()),
        syntax: LambdaSyntax::Arrow,
    };
    Some(call("array_transform", vec![subscript_list(name, &args.args)?, Expr::Lambda(lambda)]))
}

/// Returns the results of `generate_subscripts` as a list. The subscripts of `indkey` start at 0, and those of arrays at 1.
fn subscript_list(function: &ObjectName, arguments: &[FunctionArg]) -> Option<Expr> {
    let array = arguments.first().filter(|_| function.to_string() == "generate_subscripts")?;
    let first = u8::from(!array.to_string().ends_with("indkey"));
    expression(&format!("range({first}, CAST(cardinality({array}) AS BIGINT) + {first})"))
}

pub(super) fn expression(sql: &str) -> Option<Expr> {
    Parser::new(&PostgreSqlDialect {}).try_with_sql(sql).ok()?.parse_expr().ok()
}

fn query(sql: &str) -> Option<Box<Query>> {
    let Statement::Statement(statement) = parse_one(sql).ok()? else { return None };
    let Sql::Query(query) = *statement else { return None };
    Some(query)
}

pub(super) fn column_name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    }
}

fn is_missing(column: &Ident) -> bool {
    MISSING_COLUMNS.contains(&column.value.as_str())
}
