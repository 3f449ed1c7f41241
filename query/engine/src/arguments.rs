//! Prepares the placeholders `$1`, `$2` and so on for `DataFusion`'s parameter binding.
//!
//! `DataFusion` plans a statement first and binds the values afterwards, so its planner sees neither their types nor the values
//! themselves. This module gives a placeholder its type where the planner would guess it, as in `now() - $1`. Where the planner
//! reads a constant, as in `generate_series(1, $1)`, the value becomes a node of the syntax tree. A value is never parsed as SQL.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Array, BinaryOperator, Expr, Ident, Query, Select, SelectItem, Statement as Sql, TableFactor,
    Value as SqlValue, VisitMut, VisitorMut,
};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::failure::Failure;
use crate::statement::{call, long_integer, string_literal, visit};
use crate::walk::{visit_expressions, walk_mut};

/// Prepares a statement for the arguments of an HTTP or JSON-RPC request, and returns the values to bind.
///
/// A JSON argument has no SQL type and behaves like the literal with its value: it names an unnamed result column, and
/// `ORDER BY $1` selects a column by position. Binding preserves that behaviour only for the operands of filter conditions.
///
/// # Errors
/// Fails if the arguments do not match the placeholders, or if an argument is an array or an object.
pub fn prepare_json(
    statement: &mut Statement,
    texts: &[Box<RawValue>],
) -> Result<Vec<ScalarValue>, Failure> {
    let arguments = texts.iter().map(|it| serde_json::from_str(it.get()));
    let arguments: Vec<Value> = arguments
        .collect::<Result<_, _>>()
        .map_err(|error| Failure::usage(format!("an argument is invalid: {error}")))?;
    let mut used = BTreeSet::new();
    for name in placeholders(statement) {
        let Some(index) = index(&name) else {
            return Err(Failure::usage(format!(
                "{name} is not a valid parameter: parameters are named $1, $2 and so on"
            )));
        };
        match arguments.get(index) {
            Some(Value::Array(_) | Value::Object(_)) => {
                let text = format!("the argument for {name} is a list or an object");
                let hint = "arguments are strings, numbers, true, false and null";
                return Err(Failure::usage(text).hint(hint));
            }
            Some(_) => used.insert(index + 1),
            None => return Err(Failure::usage(format!("there is no argument for {name}"))),
        };
    }
    if let Some(number) = (1..=arguments.len()).find(|number| !used.contains(number)) {
        let text = format!("the statement has no ${number}, but there is an argument for it");
        return Err(Failure::usage(text));
    }
    // A double that is printed with an exponent may be beyond the range of a `numeric`.
    let digits = arguments.iter().zip(texts).map(|(it, text)| {
        let is_plain = !text.get().contains(['e', 'E']) || it.as_f64().is_some_and(is_decimal);
        (it.is_f64() && is_plain).then(|| text.get())
    });
    visit(statement, &mut WriteNumbers(digits.collect()));
    let values = arguments.iter().map(|argument| match argument {
        Value::Bool(value) => ScalarValue::from(*value),
        Value::String(value) => value.as_str().into(),
        Value::Number(value) if value.is_i64() => value.as_i64().into(),
        Value::Number(value) if value.is_u64() => value.as_u64().into(),
        Value::Number(value) => value.as_f64().into(),
        _ => ScalarValue::Null,
    });
    Ok(prepare_untyped(statement, values.collect()))
}

/// Prepares a statement for values that behave like literals, as those of [`prepare_json`] do, and returns the values to bind.
pub fn prepare_untyped(statement: &mut Statement, values: Vec<ScalarValue>) -> Vec<ScalarValue> {
    Preparer { values, is_typed: false, contexts: Vec::new() }.run(statement)
}

/// Prepares a statement for the parameters of a `PostgreSQL` client, and returns the values to bind. [`ScalarValue::Null`] is a
/// parameter without a type.
pub fn prepare_typed(statement: &mut Statement, values: Vec<ScalarValue>) -> Vec<ScalarValue> {
    Preparer { values, is_typed: true, contexts: Vec::new() }.run(statement)
}

/// Returns the names of the placeholders in a statement, in order of appearance.
#[must_use]
pub fn placeholders(statement: &Statement) -> Vec<String> {
    match statement {
        Statement::Explain(explain) => placeholders(&explain.statement),
        Statement::Statement(statement) => {
            let mut names = Vec::new();
            let flow = visit_expressions(statement, |expr| {
                names.extend(name(expr).map(str::to_owned));
                ControlFlow::<()>::Continue(())
            });
            debug_assert!(flow.is_continue());
            names
        }
        _ => Vec::new(),
    }
}

/// Returns the zero-based index of the parameter that an expression is, if it is a numbered placeholder.
#[must_use]
pub fn placeholder_index(expr: &Expr) -> Option<usize> {
    index(name(expr)?)
}

/// Returns the zero-based index for a placeholder name such as `$1`.
#[must_use]
pub fn index(name: &str) -> Option<usize> {
    name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

/// The kind of syntax node that directly contains an expression.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    /// A clause such as `WHERE`, which accepts a placeholder of any type.
    Clause,
    Comparison,
    /// A function call. The result type of functions such as `date_part` depends on a constant string.
    Call,
    /// A node from which the planner reads constants. All nested expressions inherit this context.
    Constant,
    Other,
}

/// Replaces placeholders with these numbers as they were written, because a double may lack some of their digits.
struct WriteNumbers<'a>(Vec<Option<&'a str>>);

impl VisitorMut for WriteNumbers<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(digits) = placeholder_index(expr).and_then(|it| *self.0.get(it)?) {
            let literal = || Expr::value(SqlValue::Number(digits.to_owned(), false));
            *expr = long_integer(digits).unwrap_or_else(literal);
        }
        ControlFlow::Continue(())
    }
}

struct Preparer {
    values: Vec<ScalarValue>,
    /// Whether the values have SQL types, unlike JSON arguments.
    is_typed: bool,
    /// The contexts of the enclosing nodes, innermost last.
    contexts: Vec<Context>,
}

impl Preparer {
    fn run(mut self, statement: &mut Statement) -> Vec<ScalarValue> {
        if !self.values.is_empty() {
            visit(statement, &mut self);
        }
        self.values
    }

    fn enter(&mut self, context: Context) -> ControlFlow<()> {
        let is_constant = self.contexts.last() == Some(&Context::Constant);
        self.contexts.push(if is_constant { Context::Constant } else { context });
        ControlFlow::Continue(())
    }

    fn leave(&mut self) -> ControlFlow<()> {
        self.contexts.pop();
        ControlFlow::Continue(())
    }

    fn insert_constants(&mut self, node: &mut impl VisitMut) -> ControlFlow<()> {
        self.enter(Context::Constant)?;
        walk_mut(node, self)?;
        self.leave()
    }

    /// Rewrites `= ANY($1)` and `<> ALL($1)` as `IN` and `NOT IN` with one parameter per element. Unlike `DataFusion`'s array
    /// functions, these follow SQL's rules for null, and work on columns with mixed types.
    fn expand_array(&mut self, expr: &Expr) -> Option<Expr> {
        let (left, right, negated) = match expr {
            Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => (left, right, false),
            Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => (left, right, true),
            _ => return None,
        };
        let test = |list| Expr::InList { expr: left.clone(), list, negated };
        if let Some(list) = self.split(right) {
            return Some(test(list));
        }
        // A null array is like a null element. For an empty one, the test is kept only to check the operand.
        let array @ ScalarValue::List(list) = self.values.get(placeholder_index(right)?)? else {
            return None;
        };
        let (is_null, null) = (array.is_null(), ScalarValue::try_from(list.value_type()).ok()?);
        let test = test(self.add(vec![null]));
        let op = if negated { BinaryOperator::Or } else { BinaryOperator::And };
        let right = Box::new(Expr::value(SqlValue::Boolean(negated)));
        Some(if is_null {
            test
        } else {
            Expr::Nested(Expr::BinaryOp { left: test.into(), op, right }.into())
        })
    }

    /// Rewrites a [`tuple()`] as `ARRAY[…]` with one parameter per element.
    fn expand_tuple(&mut self, expr: &Expr) -> Option<Expr> {
        let ScalarValue::Struct(_) = self.values.get(placeholder_index(expr)?)? else {
            return None;
        };
        Some(Expr::Array(Array { elem: self.split(expr)?, named: true }))
    }

    /// Adds a parameter for each element of an array parameter that is not empty, and returns their placeholders.
    fn split(&mut self, array: &Expr) -> Option<Vec<Expr>> {
        let elements =
            elements(self.values.get(placeholder_index(array)?)?).filter(|it| !it.is_empty())?;
        Some(self.add(elements))
    }

    /// Adds parameters, and returns their placeholders.
    fn add(&mut self, values: Vec<ScalarValue>) -> Vec<Expr> {
        let first = self.values.len() + 1;
        self.values.extend(values);
        let placeholder = |number| Expr::value(SqlValue::Placeholder(format!("${number}")));
        (first..=self.values.len()).map(placeholder).collect()
    }
}

/// Returns the value of an array parameter whose elements differ in type, as decimals with different scales do.
#[must_use]
pub fn tuple(elements: &[ScalarValue]) -> Option<ScalarValue> {
    let member = |it: &ScalarValue| {
        Some((Arc::new(Field::new("", it.data_type(), true)), it.to_array().ok()?))
    };
    let members: Vec<_> = elements.iter().map(member).collect::<Option<_>>()?;
    Some(ScalarValue::Struct(Arc::new(members.into())))
}

/// Returns the elements of a list or a [`tuple()`].
#[must_use]
pub fn elements(array: &ScalarValue) -> Option<Vec<ScalarValue>> {
    match array {
        ScalarValue::List(list) => ScalarValue::convert_array_to_scalar_vec(&**list).ok()?.pop()?,
        ScalarValue::Struct(it) => {
            it.columns().iter().map(|it| ScalarValue::try_from_array(it, 0).ok()).collect()
        }
        _ => None,
    }
}

impl VisitorMut for Preparer {
    type Break = ();

    // The arguments of `CALL` become a select list, in which a parameter needs its type.
    fn pre_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<()> {
        self.enter(if matches!(sql, Sql::Call(_)) { Context::Other } else { Context::Clause })
    }

    fn post_visit_statement(&mut self, _: &mut Sql) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        // A correlated subquery needs its limit before the values are bound.
        self.insert_constants(&mut query.limit_clause)?;
        if !self.is_typed {
            self.insert_constants(&mut query.order_by)?;
        }
        self.enter(Context::Clause)
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if !self.is_typed {
            // The planner matches the expressions of these clauses with each other.
            self.insert_constants(&mut select.projection)?;
            self.insert_constants(&mut select.distinct)?;
            self.insert_constants(&mut select.group_by)?;
            self.insert_constants(&mut select.having)?;
            return ControlFlow::Continue(());
        }
        for item in &mut select.projection {
            let (expr, alias) = match item {
                SelectItem::UnnamedExpr(expr) => (&*expr, None),
                SelectItem::ExprWithAlias { expr, alias } => (&*expr, Some(alias.clone())),
                _ => continue,
            };
            let find = |expr: &Expr| {
                name(expr).map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
            };
            if visit_expressions(expr, find).is_break() {
                // The alias keeps the column name independent of the values. The parentheses make a lone placeholder typed.
                let alias = alias.unwrap_or_else(|| Ident::with_quote('"', expr.to_string()));
                *item =
                    SelectItem::ExprWithAlias { expr: Expr::Nested(Box::new(expr.clone())), alias };
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        let is_call = matches!(
            table,
            TableFactor::Table { args: Some(_), .. } | TableFactor::Function { .. }
        );
        self.enter(if is_call { Context::Constant } else { Context::Other })
    }

    fn post_visit_table_factor(&mut self, _: &mut TableFactor) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        if let Some(expanded) = self.expand_array(expr).or_else(|| self.expand_tuple(expr)) {
            *expr = expanded;
        }
        self.enter(match expr {
            Expr::BinaryOp { op: Eq | NotEq | Lt | LtEq | Gt | GtEq, .. }
            | Expr::InList { .. }
            | Expr::Between { .. }
            | Expr::Like { .. }
            | Expr::ILike { .. } => Context::Comparison,
            Expr::Interval(_) | Expr::CompoundFieldAccess { .. } | Expr::AtTimeZone { .. } => {
                Context::Constant
            }
            Expr::Function(_) => Context::Call,
            _ => Context::Other,
        })
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.leave()?;
        let Some(value) = placeholder_index(expr).and_then(|index| self.values.get(index)) else {
            return ControlFlow::Continue(());
        };
        if self.contexts.last() == Some(&Context::Constant)
            && let Some(time) = time_literal(value)
        {
            *expr = with_type(Expr::value(time), value);
            return ControlFlow::Continue(());
        }
        let constant = match self.contexts.last().copied().unwrap_or(Context::Clause) {
            Context::Comparison => return ControlFlow::Continue(()),
            context if context == Context::Constant || !self.is_typed => literal(value),
            Context::Clause => return ControlFlow::Continue(()),
            _ if matches!(value, ScalarValue::Null) => return ControlFlow::Continue(()),
            Context::Call if matches!(value, ScalarValue::Utf8(Some(_))) => literal(value),
            _ => None,
        };
        match (constant, &mut *expr) {
            (Some(constant), Expr::Value(placeholder)) => placeholder.value = constant,
            _ => *expr = with_type(expr.clone(), value),
        }
        ControlFlow::Continue(())
    }
}

fn name(expr: &Expr) -> Option<&str> {
    let Expr::Value(value) = expr else { return None };
    let SqlValue::Placeholder(name) = &value.value else { return None };
    Some(name)
}

/// Returns the literal for a value, if SQL has one.
fn literal(value: &ScalarValue) -> Option<SqlValue> {
    Some(match value {
        ScalarValue::Null => SqlValue::Null,
        ScalarValue::Utf8(text) => text.clone().map_or(SqlValue::Null, string_literal),
        ScalarValue::Boolean(Some(value)) => SqlValue::Boolean(*value),
        ScalarValue::Float64(Some(value)) if is_decimal(*value) => {
            SqlValue::Number(format!("{value:?}"), false)
        }
        value if !value.data_type().is_integer() => return None,
        value if value.is_null() => SqlValue::Null,
        value => SqlValue::Number(value.to_string(), false),
    })
}

/// Returns a literal from which a cast restores a time or an interval.
fn time_literal(value: &ScalarValue) -> Option<SqlValue> {
    literal(&match value {
        ScalarValue::IntervalMonthDayNano(it) => ScalarValue::Utf8(it.map(|it| {
            format!("{} months {} days {} nanoseconds", it.months, it.days, it.nanoseconds)
        })),
        _ if matches!(value.data_type(), DataType::Timestamp(..) | DataType::Date32) => {
            value.cast_to(&DataType::Int64).ok()?
        }
        _ => return None,
    })
}

/// Returns whether the literal of a double keeps its value in a statement on tables, where it is a `numeric`.
fn is_decimal(value: f64) -> bool {
    value.to_bits() == 0 || (1e-20..1e20).contains(&value.abs())
}

/// Wraps an expression that stands for a value in a cast to the type of that value.
fn with_type(expr: Expr, value: &ScalarValue) -> Expr {
    let data_type = Expr::value(SqlValue::SingleQuotedString(value.data_type().to_string()));
    call("arrow_cast", vec![expr, data_type])
}
