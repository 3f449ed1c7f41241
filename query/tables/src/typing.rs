//! Gives the expressions of statements on tables the types, conversions and operators of `PostgreSQL`.
//!
//! The engine rejects or mistypes many expressions while it plans them, so an analyzer rule would come too late. Its planner
//! has one hook that sees the types of operands: that for binary operators. [`mark`] therefore wraps each expression of
//! interest in a custom operator, and [`TypingPlanner`] replaces that operator with the correctly typed expression. Expressions
//! without the operator, such as those of queries on logs, keep their meaning.

mod aggregates;
mod arrays;
mod coercion;
mod functions;
mod operators;
pub(crate) mod origin;
mod padding;
mod relations;
mod series;
pub(crate) mod tensors;

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    AggregateUDF, Cast, Expr as Logical, Operator, TryCast, binary_expr, cast, lit,
};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, BinaryOperator, CastKind, DataType as SqlType, Expr, Function, Ident,
    Interval, NamedWindowExpr, Query, Select, TableAliasColumnDef, TableFactor, UnaryOperator,
    Value, VisitorMut, WindowFrameBound, WindowSpec, WindowType,
};
use pyralog_engine::error::external;
use pyralog_engine::session::{Rewrites, Session, StatementRewrite};
use pyralog_engine::statement::{arguments, call, visit};
use pyralog_engine::tensors::Budget;
use pyralog_engine::{
    ExpandRowComparisons, ExpandRowTests, QUOTED_OFFSET, TRUE_DIVIDE, remove_interval_field,
};
use serde::{Deserialize, Serialize};

use crate::column_type::ColumnType;
use crate::dialect::{binary, last_name, literal, number, parameter, take};
use crate::error::{Result, fail, unsupported};
use crate::scalar::decimal;
use coercion::Typer;
pub use series::has_no_tables;
pub use tensors::syntax::uses_tensors;

/// Makes a session plan its statements with the types of `PostgreSQL`.
pub const POSTGRES_TYPES: StatementRewrite =
    StatementRewrite(Some(Rewrites { statement: rewrite, plan: origin::keep_digits }));

fn rewrite(session: &Session, statement: &mut Statement) {
    series::name_columns(statement);
    visit(statement, &mut ExpandRowTests);
    visit(statement, &mut ExpandRowComparisons::ByValue);
    let (time_zone, now) = (session.time_zone().into(), call("now", Vec::new()));
    visit(statement, &mut mark(&time_zone, session.parameters(), now));
}

/// The work that a custom operator requests. Its right operand is the time zone.
#[derive(Serialize, Deserialize)]
enum Request {
    /// Types the operands of the expression.
    Operands,
    /// Replaces the digits of a number with its value.
    Number,
    Parameter(ColumnType),
    Cast(ColumnType),
    /// Casts to an array of this type.
    ArrayCast(ColumnType),
    Extract,
    /// Applies `AT TIME ZONE` to the operands of an equality.
    AtTimeZone,
    Power,
    /// Fails because this construct is not supported.
    Unsupported(String),
    Sign,
    /// Applies `div` to the operands of an equality.
    Quotient,
    /// Converts an integer to `numeric`.
    Fractional,
    /// Applies `age` to the operands of an equality.
    Age,
    /// Types the operands of `SUBSTRING`, which unlike `substr` also takes a pattern.
    Substring,
    /// Applies the operator `-` to one operand.
    Negative,
    /// Applies the operator `+` to one operand.
    Positive,
    /// Converts an operand of `ANY` or `ALL`.
    Comparable,
    /// Completes `ANY` or `ALL` of a list.
    Quantified,
    /// Plans `<=>`, whose meaning depends on the types of its operands.
    CosineOrEquality,
    /// Plans a subscript that may be one of a tensor.
    Subscript,
    /// Checks an operand of `UNNEST` in a `FROM` clause.
    Unnested,
}

/// The visitor that [`mark`] returns.
pub(crate) struct Marker<'a> {
    time_zone: &'a Arc<str>,
    parameters: &'a [ScalarValue],
    /// The time of the transaction.
    now: Expr,
    /// The number of enclosing calls of table functions that need the engine's types.
    table_functions: usize,
}

/// Returns a visitor that wraps expressions in the operators of [`TypingPlanner`].
pub(crate) fn mark<'a>(
    time_zone: &'a Arc<str>,
    parameters: &'a [ScalarValue],
    now: Expr,
) -> Marker<'a> {
    Marker { time_zone, parameters, now, table_functions: 0 }
}

impl VisitorMut for Marker<'_> {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.table_functions += usize::from(is_call(table));
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.table_functions -= usize::from(is_call(table));
        // The column of a single array has the name of its table.
        if let TableFactor::UNNEST { alias: Some(alias), array_exprs, .. } = table
            && (alias.columns.is_empty() && array_exprs.len() == 1)
        {
            alias.columns.push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
        }
        if let TableFactor::UNNEST { array_exprs, .. } = table {
            for array in array_exprs {
                self.wrap(array, &Request::Unnested);
            }
        }
        series::mark(table, |expr| self.wrap(expr, &Request::Operands), self.time_zone);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        relations::mark(query, self.time_zone);
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for window in &mut select.named_window {
            if let NamedWindowExpr::WindowSpec(window) = &mut window.1 {
                unmark_frame(window);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        tensors::syntax::regroup(expr);
        if let Expr::Interval(it) = expr {
            remove_interval_field(it);
        }
        if let Expr::UnaryOp { op: UnaryOperator::Minus, expr: operand } = expr
            && let Expr::Value(value) = &**operand
            && let Value::Number(digits, _) = &value.value
            && digits.parse::<i64>().is_err()
        {
            *expr = Expr::value(Value::Number(format!("-{digits}"), false));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        // The engine's function returns one list instead of rows.
        if matches!(expr, Expr::Function(it) if last_name(&it.name) == series::NAME) {
            self.wrap(expr, &Request::Operands);
            *expr = call("unnest", vec![take(expr)]);
        } else if self.table_functions == 0
            && let Some(request) = self.tensor_request(expr).or_else(|| self.request(expr))
        {
            self.wrap(expr, &request);
        }
        ControlFlow::Continue(())
    }
}

impl Marker<'_> {
    fn wrap(&self, expr: &mut Expr, request: &Request) {
        let op = BinaryOperator::Custom(serde_json::to_string(request).expect("it has no maps"));
        *expr = binary(take(expr), op, string(self.time_zone));
    }

    /// Returns the request for an expression, and replaces the expression with the operand of that request.
    fn request(&self, expr: &mut Expr) -> Option<Request> {
        use BinaryOperator::{And, BitwiseXor, Custom, Or};
        if let Some(index) = parameter(expr) {
            let data_type = self.parameters.get(index)?.data_type();
            let column_type = ColumnType::of_values(&data_type).ok()?;
            return (column_type.arrow(self.time_zone) == data_type)
                .then_some(Request::Parameter(column_type));
        }
        let (request, operand) = match expr {
            _ if let Some(to) = crate::clock::result_type(expr) => {
                (Request::Cast(to), self.now.clone())
            }
            Expr::Value(value) => match &value.value {
                Value::Number(digits, _) if digits.parse::<i64>().is_err() => {
                    (Request::Number, string(digits))
                }
                _ => return None,
            },
            Expr::Cast {
                kind: CastKind::Cast | CastKind::DoubleColon,
                expr: operand,
                data_type,
                array: false,
                format: None,
            } if let Some(request) = cast_request(data_type) => (request, take(operand)),
            Expr::TypedString(it) => (
                Request::Cast(ColumnType::from_sql(&it.data_type).ok()?),
                Expr::Value(it.value.clone()),
            ),
            Expr::Interval(it) => interval(it)?,
            Expr::AtTimeZone { timestamp, time_zone } => {
                (Request::AtTimeZone, pair(timestamp, time_zone))
            }
            // The parser gives `^` the precedence of an exclusive or.
            Expr::BinaryOp { left, op: BitwiseXor, right }
                if is_operation(left) || is_operation(right) =>
            {
                return Some(Request::Unsupported(
                    "`^` beside another operator without parentheses".into(),
                ));
            }
            Expr::BinaryOp { left, op: BitwiseXor, right } => (Request::Power, pair(left, right)),
            Expr::BinaryOp { op: And | Or | Custom(_), .. } => return None,
            Expr::Extract { .. } => return Some(Request::Extract),
            Expr::Substring { shorthand: false, .. } => return Some(Request::Substring),
            Expr::Function(it) => match self.function(it) {
                Some(replaced) => replaced,
                None => return Some(Request::Operands),
            },
            Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. }
                if !matches!(**right, Expr::Subquery(_)) && !matches!(**left, Expr::Tuple(_)) =>
            {
                self.wrap(left, &Request::Comparable);
                self.wrap(right, &Request::Comparable);
                return Some(Request::Quantified);
            }
            // The planner rejects the sign of a padded value.
            Expr::UnaryOp { op: UnaryOperator::Minus, expr: operand }
                if !matches!(**operand, Expr::Value(_)) =>
            {
                (Request::Negative, take(operand))
            }
            Expr::UnaryOp { op: UnaryOperator::Plus, expr: operand } => {
                (Request::Positive, take(operand))
            }
            _ => return has_typed_operands(expr).then_some(Request::Operands),
        };
        *expr = operand;
        Some(request)
    }

    /// Returns the request and the operand that replace a function that the engine lacks.
    fn function(&self, function: &mut Function) -> Option<(Request, Expr)> {
        if let Some(WindowType::WindowSpec(window)) = &mut function.over {
            unmark_frame(window);
        }
        let name = last_name(&function.name);
        if matches!(&*name, "ifnull" | "nvl") && arguments(function).is_some_and(|it| it.len() == 2)
        {
            function.name = Ident::new("coalesce").into();
        }
        if !["date", "timezone", "mod", "sign", "div", "age", TRUE_DIVIDE].contains(&&*name) {
            return None;
        }
        let mut values: Vec<_> = arguments(function).into_iter().flatten().cloned().collect();
        Some(match (&*name, &mut values[..]) {
            ("date", [value]) => (Request::Cast(ColumnType::Date), take(value)),
            ("timezone", [zone, value]) => (Request::AtTimeZone, pair(value, zone)),
            ("mod", [left, right]) => {
                (Request::Operands, binary(take(left), BinaryOperator::Modulo, take(right)))
            }
            ("sign", [value]) => (Request::Sign, take(value)),
            ("div", [left, right]) => (Request::Quotient, pair(left, right)),
            (TRUE_DIVIDE, [left, right]) => {
                self.wrap(left, &Request::Fractional);
                (Request::Operands, binary(take(left), BinaryOperator::Divide, take(right)))
            }
            ("age", [end, start]) => (Request::Age, pair(end, start)),
            ("age", [start]) => {
                let mut today = self.now.clone();
                self.wrap(&mut today, &Request::Cast(ColumnType::Date));
                (Request::Age, pair(&mut today, start))
            }
            _ => return None,
        })
    }
}

fn cast_request(data_type: &SqlType) -> Option<Request> {
    match data_type {
        SqlType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => {
            ColumnType::from_sql(element).ok().map(Request::ArrayCast)
        }
        other => ColumnType::from_sql(other).ok().map(Request::Cast),
    }
}

fn has_typed_operands(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::BinaryOp { .. }
            | Expr::UnaryOp { op: UnaryOperator::Minus, .. }
            | Expr::IsDistinctFrom(..)
            | Expr::IsNotDistinctFrom(..)
            | Expr::InList { .. }
            | Expr::InSubquery { .. }
            | Expr::AnyOp { .. }
            | Expr::AllOp { .. }
            | Expr::Between { .. }
            | Expr::Like { .. }
            | Expr::ILike { .. }
            | Expr::SimilarTo { .. }
            | Expr::Case { .. }
            | Expr::Cast { .. }
            | Expr::Array(_)
            | Expr::Floor { .. }
            | Expr::Ceil { .. }
            | Expr::Trim { .. }
            | Expr::Position { .. }
            | Expr::Overlay { .. }
            | Expr::Substring { .. }
    )
}

/// Returns the request and the operand that replace an interval literal.
fn interval(written: &mut Interval) -> Option<(Request, Expr)> {
    let is_plain = written.leading_field.is_none()
        && (written.leading_precision, written.fractional_seconds_precision) == (None, None)
        && matches!(*written.value, Expr::Value(_));
    is_plain.then(|| (Request::Cast(ColumnType::Interval), take(&mut written.value)))
}

fn is_call(table: &TableFactor) -> bool {
    matches!(table, TableFactor::Table { args: Some(_), .. } | TableFactor::Function { .. })
        && !series::is_call(table)
}

/// Returns whether a marked expression is a binary operation without parentheses.
fn is_operation(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryOp { left, op: BinaryOperator::Custom(op), .. }
        if matches!(**left, Expr::BinaryOp { .. }) && matches!(serde_json::from_str(op), Ok(Request::Operands)))
}

/// Restores the offsets of a window frame, which the engine reads from the syntax tree. It takes the text of an interval for
/// a value of the right type.
fn unmark_frame(window: &mut WindowSpec) {
    let Some(frame) = &mut window.window_frame else { return };
    for bound in frame.end_bound.iter_mut().chain([&mut frame.start_bound]) {
        if let WindowFrameBound::Preceding(Some(offset)) | WindowFrameBound::Following(Some(offset)) =
            bound
            && let Expr::BinaryOp { left, op: BinaryOperator::Custom(op), .. } = &mut **offset
            && let Ok(request @ (Request::Number | Request::Cast(_))) = serde_json::from_str(op)
        {
            if let (Request::Cast(_), Some(ScalarValue::Utf8(Some(text)))) =
                (request, literal(left))
            {
                **left =
                    string(&format!("{QUOTED_OFFSET}{}", text.trim_start_matches(QUOTED_OFFSET)));
            }
            **offset = Expr::Interval(Interval {
                value: Box::new(take(left)),
                leading_field: None,
                leading_precision: None,
                last_field: None,
                fractional_seconds_precision: None,
            });
        }
    }
}

fn string(text: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(text.to_owned()))
}

/// Passes two operands as one expression.
fn pair(left: &mut Expr, right: &mut Expr) -> Expr {
    binary(take(left), BinaryOperator::Eq, take(right))
}

/// Plans the operators that [`mark`] inserts.
#[derive(Debug)]
pub(crate) struct TypingPlanner {
    /// The session's function `sum`.
    pub(crate) sum: Arc<AggregateUDF>,
    pub(crate) budget: Budget,
}

impl ExprPlanner for TypingPlanner {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> datafusion::common::Result<PlannerResult<RawBinaryExpr>> {
        if let BinaryOperator::Custom(op) = &expr.op
            && let Ok(request) = serde_json::from_str(op)
            && let Some(zone) = coercion::text(&expr.right)
        {
            let typer = self.typer(schema, zone);
            return typer.plan(request, expr.left).map(PlannerResult::Planned).map_err(external);
        }
        Ok(PlannerResult::Original(expr))
    }
}

impl Typer<'_> {
    fn plan(&self, request: Request, operand: Logical) -> Result<Logical> {
        match (request, operand) {
            (Request::Unsupported(construct), _) => Err(unsupported(construct)),
            (Request::Number, digits) => {
                coercion::text(&digits).and_then(number).map(lit).ok_or_else(decimal::overflow)
            }
            (Request::Parameter(to), Logical::Placeholder(it)) => {
                let field = Field::new("", to.arrow(&self.time_zone), true);
                Ok(Logical::Placeholder(Placeholder::new_with_field(it.id, Some(field.into()))))
            }
            (Request::Cast(ColumnType::Tensor(to)), value) => self.cast_to_tensor(value, to),
            (Request::CosineOrEquality, value) => self.cosine_or_equality(value),
            (Request::Unnested, value) => self.check_unnested(&value).map(|()| value),
            (Request::Subscript, value) => self.subscript(value),
            (Request::Negative, value) if self.has_tensors(&value) => self.negate_tensor(&value),
            (Request::Cast(to), value) => self.cast(value, to),
            (Request::Comparable, value) => self.comparable(value),
            (Request::Quantified, test) => self.operands(self.widen_searched(test)?),
            (Request::ArrayCast(to), value) => Ok(self.cast_array(value, to)),
            (Request::Positive | Request::Negative, value)
                if let Some(other) = self
                    .type_of(&value)
                    .filter(|it| !it.is_number() && *it != ColumnType::Interval) =>
            {
                Err(fail("42883", format!("a value of type {other} has no sign")))
            }
            (Request::Positive, value) => Ok(value),
            (Request::Negative, value) => self.negate(value),
            (Request::Sign, value) => self.sign(value),
            (Request::Quotient, Logical::BinaryExpr(it)) => self.quotient(*it.left, *it.right),
            (Request::Fractional, value) => match self.type_of(&value) {
                Some(it) if it.is_integer() => self.coerce(value, ColumnType::PlainNumeric),
                _ => Ok(value),
            },
            (Request::Age, Logical::BinaryExpr(it)) => self.age(*it.left, *it.right),
            (Request::Substring, Logical::ScalarFunction(call)) => {
                let matched = self.matched_text(&call.args)?;
                matched.map_or_else(|| self.function(Logical::ScalarFunction(call)), Ok)
            }
            (Request::Extract, Logical::ScalarFunction(call)) => {
                Ok(self.extract(&call.args)?.unwrap_or(Logical::ScalarFunction(call)))
            }
            (Request::AtTimeZone, Logical::BinaryExpr(it)) => {
                self.at_time_zone(*it.left, *it.right)
            }
            (Request::Power, Logical::BinaryExpr(it)) => self.power(*it.left, *it.right),
            (_, expr) => self.operands(expr),
        }
    }

    /// Makes a `bigint` of an unsigned result, which the engine would combine with a signed number as a decimal.
    fn signed(&self, call: Logical) -> Logical {
        if self.field(&call).is_some_and(|it| *it.data_type() == DataType::UInt64) {
            cast(call, DataType::Int64)
        } else {
            call
        }
    }

    fn operands(&self, mut expr: Logical) -> Result<Logical> {
        if let Some(planned) = self.with_tensors(&mut expr)? {
            return Ok(planned);
        }
        match &mut expr {
            Logical::BinaryExpr(it) => {
                let (left, right) = (std::mem::take(&mut *it.left), std::mem::take(&mut *it.right));
                return self.binary(left, it.op, right);
            }
            Logical::Between(it) => {
                let compare =
                    |op, bound: &Logical| self.binary((*it.expr).clone(), op, bound.clone());
                let within = binary_expr(
                    compare(Operator::GtEq, &it.low)?,
                    Operator::And,
                    compare(Operator::LtEq, &it.high)?,
                );
                return Ok(if it.negated { !within } else { within });
            }
            // A function that is called by another of its names has an alias.
            Logical::Alias(it) => *it.expr = self.operands(std::mem::take(&mut *it.expr))?,
            Logical::Like(it) | Logical::SimilarTo(it) => {
                self.pad(&mut it.expr)?;
                self.unpad(&mut it.pattern)?;
            }
            Logical::InList(it) => return self.in_list(it),
            Logical::InSubquery(it) => self.compare_with_rows(&mut it.expr, &mut it.subquery)?,
            Logical::SetComparison(it) => self.compare_with_rows(&mut it.expr, &mut it.subquery)?,
            Logical::Case(it) => {
                let (conditions, results): (Vec<_>, Vec<_>) =
                    it.when_then_expr.iter_mut().map(|it| (&mut *it.0, &mut *it.1)).unzip();
                if let Some(value) = &mut it.expr {
                    self.compare(conditions.into_iter().chain([&mut **value]).collect())?;
                }
                let to =
                    self.choose(it.else_expr.as_deref_mut().into_iter().chain(results).collect())?;
                // The engine's rules apply to text and to the types that tables lack.
                pyralog_engine::unify_results(it, self.schema);
                return self.tagged(expr, to);
            }
            // The engine puts a cast around this function.
            Logical::Cast(it) if aggregates::is_string_agg(&it.expr) => {
                *it.expr = self.aggregate(std::mem::take(&mut *it.expr))?;
            }
            Logical::Cast(Cast { expr: value, field })
            | Logical::TryCast(TryCast { expr: value, field }) => {
                if field.data_type().is_string()
                    && self.type_of(value) == Some(ColumnType::PlainNumeric)
                {
                    self.show(value)?;
                }
                self.unpad(value)?;
            }
            Logical::Negative(value) => return self.negate(std::mem::take(value)),
            Logical::ScalarFunction(_) => return self.function(expr).map(|it| self.signed(it)),
            Logical::AggregateFunction(_) | Logical::WindowFunction(_) => {
                return self.aggregate(expr).map(|it| self.signed(it));
            }
            _ => {}
        }
        Ok(expr)
    }
}
