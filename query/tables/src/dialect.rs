//! Names and literals as `PostgreSQL` reads them, and the additions to the engine's dialect that tables need.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, ExprSchema as _, ScalarValue};
use datafusion::execution::FunctionRegistry as _;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr as Logical, ExprSchemable as _, cast, lit};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType as SqlType, ExactNumberInfo, Expr, Ident, ObjectName, Query,
    SelectItem, Statement as Sql, TableFactor, UnaryOperator, Value, VisitorMut, visit_expressions,
};
use pyralog_engine::session::{Session, parse};
use pyralog_engine::statement::{KEYSPACE_SCHEMA, call, visit};

use crate::catalog::{Catalog, Model, Table};
use crate::column_type::{TYPE_KEY, bytea};
use crate::error::{Result, fail, too_large};
use crate::limits::NAME_BYTES_MAX;
use crate::{space, uuid};

/// The number of decimal digits that a double always preserves.
const DOUBLE_DIGITS: u8 = 15;

/// Returns the name that an identifier stands for.
pub(crate) fn name(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

/// Returns the name of a table or column without its qualifier.
pub(crate) fn last_name(object: &ObjectName) -> String {
    object.0.last().and_then(|part| part.as_ident()).map(name).unwrap_or_default()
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
            "{name:?} is not a valid name: a name has 1 to {NAME_BYTES_MAX} bytes"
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

fn number(text: &str) -> Option<ScalarValue> {
    text.parse::<i64>()
        .ok()
        .map(Into::into)
        .or_else(|| decimal(text))
        .or_else(|| text.parse::<f64>().ok().map(Into::into))
}

fn decimal(text: &str) -> Option<ScalarValue> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = u8::try_from(whole.trim_start_matches(['-', '0']).len() + fraction.len())
        .ok()
        .filter(|it| *it <= 38)?;
    let unscaled = format!("{whole}{fraction}").parse().ok()?;
    Some(ScalarValue::Decimal128(Some(unscaled), digits.max(1), fraction.len().try_into().ok()?))
}

/// Translates a `PostgreSQL` expression that the engine lacks. It does not descend into operands.
pub(crate) fn adapt_expression(expr: &mut Expr) {
    if let Some(expanded) = crate::row_comparison::expand(expr) {
        *expr = expanded;
    }
    match expr {
        Expr::Cast { expr: operand, data_type: SqlType::Uuid, .. } => {
            *expr = call(uuid::CAST, vec![(**operand).clone()]);
        }
        Expr::Cast { data_type, .. }
            if ["json", "jsonb", "xml"].contains(&&*data_type.to_string().to_lowercase()) =>
        {
            *data_type = SqlType::Text;
        }
        Expr::Function(function) if last_name(&function.name) == "gen_random_uuid" => {
            *expr = call("uuid", Vec::new());
        }
        Expr::Value(value) if let Value::Number(digits, _) = &value.value => {
            if let Some(ScalarValue::Decimal128(_, precision, scale @ 1..)) = decimal(digits)
                && precision > DOUBLE_DIGITS
            {
                let data_type = SqlType::Decimal(ExactNumberInfo::PrecisionAndScale(
                    precision.into(),
                    scale.into(),
                ));
                let operand = Box::new(Expr::value(Value::SingleQuotedString(digits.clone())));
                *expr = Expr::Cast {
                    kind: CastKind::Cast,
                    expr: operand,
                    data_type,
                    array: false,
                    format: None,
                };
            }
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
                let found = found.filter(|it| it.model != Model::Relational);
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

/// Adds the functions for documents and UUIDs, and the rules for literals, to a new session.
///
/// # Errors
/// Fails if the engine rejects them.
pub fn install(session: &Session) -> Result<()> {
    let mut context = session.context().clone();
    for function in pyralog_documents::functions().into_iter().chain([uuid::cast_function()]) {
        context.register_udf(function);
    }
    Ok(context.register_expr_planner(Arc::new(TypedLiterals))?)
}

/// Gives a literal the type of the table column that it is combined with. The engine reads `0.1` as a double, which would
/// make arithmetic on a `NUMERIC` column inexact, and it does not compare a boolean with a string.
#[derive(Debug)]
struct TypedLiterals;

impl ExprPlanner for TypedLiterals {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> datafusion::common::Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let is_comparison = matches!(expr.op, Eq | NotEq | Lt | LtEq | Gt | GtEq);
        let typed = |value: &Logical, other: &Logical| {
            let tag = |field: &Field| field.metadata().get(TYPE_KEY).cloned();
            let has = |wanted: &str| {
                let fields = other
                    .column_refs()
                    .into_iter()
                    .filter_map(|it| schema.field_from_column(it).ok());
                fields.into_iter().any(|field| tag(field).as_deref() == Some(wanted))
            };
            match value.as_literal()? {
                ScalarValue::Float64(Some(float)) if has("numeric") => decimal(&float.to_string())
                    .filter(|_| other.get_type(schema).is_ok_and(|it| DataType::is_decimal(&it)))
                    .map(lit),
                ScalarValue::Utf8(Some(_))
                    if is_comparison
                        && other.get_type(schema).is_ok_and(|it| it == DataType::Boolean) =>
                {
                    Some(cast(value.clone(), DataType::Boolean))
                }
                ScalarValue::Utf8(Some(text))
                    if matches!(other, Logical::Column(_)) && has("uuid") =>
                {
                    uuid::normalize(text).map(lit)
                }
                _ => None,
            }
        };
        let convert = |value: &Logical, other: &Logical| match value.as_literal() {
            Some(ScalarValue::Utf8(Some(text))) if is_comparison && is_bytea(other, schema) => {
                bytea(text).map(|it| Some(lit(it))).map_err(pyralog_engine::error::external)
            }
            _ => Ok(typed(value, other)),
        };
        let (left, right) = (convert(&expr.left, &expr.right)?, convert(&expr.right, &expr.left)?);
        let (left, right) = (left.unwrap_or(expr.left), right.unwrap_or(expr.right));
        Ok(PlannerResult::Original(RawBinaryExpr { op: expr.op, left, right }))
    }
}

/// Returns whether an expression is a `bytea` column of a table. A binary column of a log is compared with the bytes of a string.
fn is_bytea(expr: &Logical, schema: &DFSchema) -> bool {
    let field = expr.try_as_col().and_then(|it| schema.field_from_column(it).ok());
    field.and_then(|it| it.metadata().get(TYPE_KEY)).is_some_and(|tag| tag == "bytea")
}
