//! Names, literals and other parts of syntax trees.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::VisitorMut;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, Query, SelectItem, SetExpr, Statement as Sql, UnaryOperator, Value,
};
use pyralog_engine::session::parse;
use pyralog_sql::Parameter;
use pyralog_sql::syntax::{KEYSPACE_SCHEMA, call, visit};
pub(crate) use pyralog_sql::syntax::{binary, name};
use pyralog_sql::walk::visit_expressions;
use pyralog_values::{Datum, Numeric, Type};

use crate::error::{Result, fail, too_large};
use crate::expression::Scope;
use crate::functions::EQUALITY_KEY;
use crate::limits::NAME_BYTES_MAX;

/// Returns the name of a table or column without its qualifier.
pub(crate) fn last_name(object: &ObjectName) -> String {
    object.0.last().and_then(|part| part.as_ident()).map_or_default(name)
}

/// Returns the name of a table. All tables are in the schema `public`.
pub(crate) fn table_name(object: &ObjectName) -> Result<String> {
    match &object.0[..] {
        [_] => Ok(last_name(object)),
        [schema, _] if schema.as_ident().is_some_and(|it| has_tables(&name(it))) => {
            Ok(last_name(object))
        }
        _ => Err(fail("3F000", format!("{object} is not in the schema `public`"))
            .hint("select a database with USE or --database")),
    }
}

/// Returns whether a name with this qualifier can be a table of a database.
pub(crate) fn has_tables(schema: &str) -> bool {
    ["public", KEYSPACE_SCHEMA].contains(&schema)
}

/// Checks the name of a new object.
pub(crate) fn checked(name: String) -> Result<String> {
    if name.is_empty()
        || name.len() > NAME_BYTES_MAX
        || name.starts_with('$')
        || name.contains(" AS OF ")
    {
        return Err(too_large(format!(
            "{name:?} is not a valid name: a name has 1 to {NAME_BYTES_MAX} bytes, and neither starts with `$` nor contains ` AS OF `"
        ))
        .with_sqlstate("42622"));
    }
    Ok(name)
}

pub(crate) fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Parses a query that this crate has written.
pub(crate) fn parse_query(sql: &str) -> Result<Box<Query>> {
    match parse(sql)?.pop() {
        Some(Statement::Statement(statement)) if let Sql::Query(query) = *statement.clone() => {
            Ok(query)
        }
        _ => Err(fail("XX000", format!("{sql:?} is not a query"))),
    }
}

/// Parses an expression of the catalog.
pub(crate) fn parse_expression(sql: &str) -> Result<Expr> {
    match parse_query(&format!("SELECT {sql}"))?.body.as_select().map(|it| &it.projection[..]) {
        Some([SelectItem::UnnamedExpr(expr)]) => Ok(expr.clone()),
        _ => Err(fail("XX001", format!("{sql:?} is not an expression"))),
    }
}

/// Returns whether any part of an expression satisfies a condition.
pub(crate) fn contains(expr: &Expr, matches: impl Fn(&Expr) -> bool) -> bool {
    visit_expressions(expr, |it| {
        if matches(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .is_break()
}

pub(crate) fn has_subquery(expr: &Expr) -> bool {
    contains(expr, |it| {
        matches!(it, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. })
    })
}

/// Returns the zero-based number of the parameter that an expression is.
pub(crate) fn parameter(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let Value::Placeholder(name) = &value.value else { return None };
    name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

/// Returns the value of a literal, with the type that the binder gives it.
pub(crate) fn literal(expr: &Expr) -> Option<Parameter> {
    let text = |text: Option<&String>| Parameter {
        sql_type: Type::Unknown,
        value: Some(ScalarValue::Utf8View(text.cloned())),
    };
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match &**expr {
            Expr::Value(value) if let Value::Number(digits, _) = &value.value => {
                number(&format!("-{digits}"))
            }
            _ => None,
        },
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) => number(digits),
            Value::SingleQuotedString(it) | Value::EscapedStringLiteral(it) => Some(text(Some(it))),
            Value::DollarQuotedString(it) => Some(text(Some(&it.value))),
            Value::Boolean(value) => {
                Some(Parameter { sql_type: Type::Boolean, value: Some((*value).into()) })
            }
            Value::Null => Some(text(None)),
            _ => None,
        },
        _ => None,
    }
}

fn number(text: &str) -> Option<Parameter> {
    match text.parse::<i64>().map(|it| (it, i32::try_from(it))) {
        Ok((_, Ok(it))) => Some(Parameter { sql_type: Type::Integer, value: Some(it.into()) }),
        Ok((it, _)) => Some(Parameter { sql_type: Type::BigInt, value: Some(it.into()) }),
        Err(_) => {
            let number: Numeric = text.parse().ok()?;
            let sql_type = number.decimal_type();
            Parameter::new(&Datum::Numeric(number), sql_type).ok()
        }
    }
}

/// Returns the names of the functions that a statement calls.
pub(crate) fn called_functions(statement: &mut Statement) -> BTreeSet<String> {
    struct Calls(BTreeSet<String>);
    impl VisitorMut for Calls {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if let Expr::Function(function) = expr {
                self.0.insert(last_name(&function.name));
            }
            ControlFlow::Continue(())
        }
    }
    let mut calls = Calls(BTreeSet::new());
    visit(statement, &mut calls);
    calls.0
}

/// Returns whether a query calls a function such as `random()`.
pub(crate) fn is_volatile(query: &Query) -> bool {
    let is_volatile = |name: &str| {
        name == "nextval"
            || pyralog_sql::functions::built_in()
                .named(name)
                .iter()
                .any(|it| it.volatility == pyralog_sql::functions::Volatility::Volatile)
    };
    let find = |expr: &Expr| match expr {
        Expr::Function(call) if is_volatile(&last_name(&call.name)) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    visit_expressions(query, find).is_break()
}

/// Returns the expression that an index on an expression stores.
pub(crate) fn indexed_form(scope: Scope<'_>, expr: &Expr) -> Result<Expr> {
    let (expr, value) = match scope.slot(expr) {
        Some(slot) => (Expr::Identifier(quoted(scope.tables[0].1.label(slot))), scope.column(slot)),
        None => (expr.clone(), scope.plan(expr)?),
    };
    Ok(if value.sql_type == Type::Jsonb { call(EQUALITY_KEY, vec![expr]) } else { expr })
}

/// Returns the unquoted names that a query selects without an alias.
pub(crate) fn unquoted_outputs(body: &SetExpr) -> Vec<String> {
    fn last_part(expr: &Expr) -> Option<&Ident> {
        match expr {
            Expr::Identifier(it) => Some(it),
            Expr::CompoundIdentifier(all) => all.last(),
            Expr::Nested(expr) | Expr::Cast { expr, .. } => last_part(expr),
            _ => None,
        }
    }
    match body {
        SetExpr::Select(select) => {
            let parts = select.projection.iter().filter_map(|it| match it {
                SelectItem::UnnamedExpr(expr) => last_part(expr),
                _ => None,
            });
            parts.filter(|it| it.quote_style.is_none()).map(name).collect()
        }
        SetExpr::Query(query) => unquoted_outputs(&query.body),
        SetExpr::SetOperation { left, .. } => unquoted_outputs(left),
        _ => Vec::new(),
    }
}
