//! Names and literals as `PostgreSQL` reads them, and the additions to the engine's dialect that tables need.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::execution::FunctionRegistry as _;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    DataType as SqlType, Expr, Ident, ObjectName, Query, SelectItem, SetExpr, Statement as Sql,
    TableFactor, UnaryOperator, Value, VisitorMut,
};
use pyralog_engine::session::{Session, parse};
pub(crate) use pyralog_engine::statement::binary;
use pyralog_engine::statement::{KEYSPACE_SCHEMA, call, visit};
use pyralog_engine::tensors::Budget;
use pyralog_engine::walk::visit_expressions;

use crate::catalog::{Catalog, Model, Table};
use crate::column_type::ColumnType;
use crate::error::{Result, fail, too_large};
use crate::limits::NAME_BYTES_MAX;
use crate::scalar::decimal::Decimal;
use crate::typing::{TypingPlanner, tensors};
use crate::{space, uuid};

/// Returns the name that an identifier stands for.
pub(crate) fn name(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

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

/// Moves an expression out of a syntax tree, and leaves `NULL`.
pub(crate) fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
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

/// Casts the rows of `VALUES` to the types of their columns, because a query would give them a common type. The casts have no length
/// or scale, which the assignment checks.
pub(crate) fn cast_values(query: &Query, types: &[ColumnType]) -> Result<Box<Query>> {
    let mut query = Box::new(query.clone());
    let SetExpr::Values(values) = &mut *query.body else { return Ok(query) };
    for (position, column_type) in types.iter().enumerate() {
        let unlimited = match *column_type {
            it if it.is_text() => ColumnType::Text,
            it if it.is_decimal() => ColumnType::PlainNumeric,
            other => other,
        };
        let cast = parse_expression(&format!("CAST(NULL AS {unlimited})"))?;
        for value in values.rows.iter_mut().filter_map(|row| row.get_mut(position)) {
            let operand = std::mem::replace(value, cast.clone());
            if let Expr::Cast { expr, .. } = value {
                **expr = operand;
            }
        }
    }
    Ok(query)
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

/// Returns the value of a literal. A number with a point is a decimal.
pub(crate) fn literal(expr: &Expr) -> Option<ScalarValue> {
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match &**expr {
            Expr::Value(value) if let Value::Number(digits, _) = &value.value => {
                number(&format!("-{digits}"))
            }
            _ => None,
        },
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) => number(digits),
            Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => {
                Some(text.as_str().into())
            }
            Value::DollarQuotedString(text) => Some(text.value.as_str().into()),
            Value::Boolean(value) => Some((*value).into()),
            Value::Null => Some(ScalarValue::Null),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the value of a number. Only one with an exponent beyond the range of decimals is a double.
pub(crate) fn number(text: &str) -> Option<ScalarValue> {
    if let Ok(integer) = text.parse::<i64>() {
        return Some(integer.into());
    }
    let number = Decimal::parse(&text.replace('_', "")).ok()?;
    let Some(column_type) = number.column_type() else {
        let double =
            text.parse::<f64>().ok().filter(|it| it.is_normal() && text.contains(['e', 'E']));
        return double.map(Into::into);
    };
    let array = Decimal::write([Ok(Some(number))].into_iter(), column_type).ok()?;
    ScalarValue::try_from_array(&array, 0).ok()
}

/// Translates a `PostgreSQL` expression that the engine lacks. It does not descend into operands.
pub(crate) fn adapt_expression(expr: &mut Expr) {
    match expr {
        Expr::Cast { data_type, .. } if data_type.to_string().eq_ignore_ascii_case("xml") => {
            *data_type = SqlType::Text;
        }
        Expr::Function(function) if last_name(&function.name) == "gen_random_uuid" => {
            *expr = call("uuid", Vec::new());
        }
        _ => {}
    }
}

/// Adapts the expressions of a statement that uses tables. `alias.field` of a collection or keyspace becomes a field of
/// its document or value.
pub(crate) fn adapt(statement: &mut Statement, catalog: &Catalog) {
    struct Adapter<'a> {
        catalog: &'a Catalog,
        /// The collections and keyspaces by alias. `None` marks an alias that also has another meaning.
        aliases: BTreeMap<String, Option<&'a Table>>,
        is_collecting: bool,
    }
    impl VisitorMut for Adapter<'_> {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
            if let TableFactor::Table { name: table, alias, .. } = factor {
                let written = last_name(table);
                let found = self.catalog.find(pyralog_engine::moment::split(&written).0);
                let is_keyspace =
                    table.0[0].as_ident().is_some_and(|it| it.value == KEYSPACE_SCHEMA);
                let found = found.map(Arc::as_ref).or(is_keyspace.then(|| &*space::DEFINITION));
                let found =
                    found.filter(|it| matches!(it.model, Model::Collection | Model::Keyspace));
                let known = self
                    .aliases
                    .entry(alias.as_ref().map_or(written, |it| name(&it.name)))
                    .or_insert(found);
                *known = known.filter(|known| found.is_some_and(|it| it.model == known.model));
            }
            ControlFlow::Continue(())
        }

        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if self.is_collecting {
                adapt_expression(expr);
                crate::sequence::adapt(expr);
            } else if let Expr::CompoundIdentifier(names) = expr
                && let Some(Some(table)) = self.aliases.get(&name(&names[0]))
                && !names[1].value.starts_with('$')
                && table.find_slot(&name(&names[1])).is_none()
            {
                names.insert(1, quoted(table.label(Table::CONTENT_SLOT)));
            }
            ControlFlow::Continue(())
        }
    }
    let mut adapter = Adapter { catalog, aliases: BTreeMap::new(), is_collecting: true };
    visit(statement, &mut adapter);
    adapter.is_collecting = false;
    visit(statement, &mut adapter);
}

/// Adds the functions for documents, graphs, tensors, file references and UUIDs, and the planner for the types of tables, to a new session.
///
/// # Errors
/// Fails if the engine rejects them.
pub fn install(session: &Session) -> Result<()> {
    let mut context = session.context().clone();
    let own = crate::graph::schema::functions().into_iter().chain([uuid::cast_function()]);
    let own =
        own.chain(tensors::syntax::placeholders()).chain(crate::file_reference::functions(session));
    pyralog_documents::interrupt_with(pyralog_engine::bridge::check_time_limit);
    for function in pyralog_documents::functions().into_iter().chain(own) {
        context.register_udf(function);
    }
    let planner =
        Arc::new(TypingPlanner { sum: context.udaf("sum")?, budget: Budget::of(session) });
    context.register_relation_planner(Arc::clone(&planner) as _)?;
    Ok(context.register_expr_planner(planner)?)
}
