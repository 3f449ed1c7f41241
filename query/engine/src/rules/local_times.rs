//! Reads strings in the session's time zone, and handles the local times that a change of the offset skips or repeats.
//!
//! `DataFusion` converts a string to UTC for a time function, and Arrow fails on such a local time.

use std::ops::ControlFlow;
use std::sync::Arc;

use chrono::{DateTime, Months, NaiveDateTime, TimeDelta, Utc};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{ArrayRef, AsArray as _, Int64Array};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{
    DataType, Field, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
    TimeUnit,
};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, exec_datafusion_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, Signature, TryCast,
    Volatility, cast, try_cast,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, FunctionArg, FunctionArgExpr, FunctionArguments, VisitorMut,
};

use super::arithmetic::mark;
use super::final_types::IMPLICIT;
use super::{input_schema, rewrite_expressions, series};
use crate::function::{conversion, scalar_function};
use crate::time_text::{has_transitions, instant, ticks_per_second, with_offset};

const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

/// The operator that marks the time in a call of `date_trunc` or `date_bin`. Its right operand is unused. It is also the name of
/// the field of the cast that the operator becomes.
pub(super) const ZONED: &str = "$zoned";

/// Makes `date_trunc` and `date_bin` of a string return an instant of this type. An analyzer rule could not change their type.
#[derive(Debug)]
pub(crate) struct ZonedStrings(DataType);

impl ZonedStrings {
    pub(crate) fn new(zone: &str) -> Self {
        Self(DataType::Timestamp(TimeUnit::Microsecond, Some(zone.into())))
    }
}

impl VisitorMut for ZonedStrings {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Function(call) = expr
            && ["date_trunc", "datetrunc", "date_bin"]
                .contains(&&*call.name.to_string().to_lowercase())
            && let FunctionArguments::List(list) = &mut call.args
            && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(time))) = list.args.get_mut(1)
        {
            mark(time, ZONED);
        }
        let DataType::Timestamp(_, Some(zone)) = &self.0 else { return ControlFlow::Continue(()) };
        match expr {
            // `AT TIME ZONE 'UTC'` is the usual way to make its result an instant.
            ast::Expr::AtTimeZone { timestamp, time_zone }
                if !time_zone.to_string().eq_ignore_ascii_case("'UTC'") =>
            {
                add_zone(timestamp, zone);
            }
            other if !is_utc(zone) => add_zone(other, zone),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Makes a call of `from_unixtime` return an instant. Without a zone as its second argument, it returns the local time of UTC.
fn add_zone(expr: &mut ast::Expr, zone: &str) {
    match expr {
        ast::Expr::Nested(inner) => add_zone(inner, zone),
        ast::Expr::Function(ast::Function {
            name, args: FunctionArguments::List(list), ..
        }) if name.to_string().eq_ignore_ascii_case("from_unixtime") && list.args.len() == 1 => {
            let zone = ast::Expr::value(ast::Value::SingleQuotedString(zone.to_owned()));
            list.args.push(FunctionArg::Unnamed(FunctionArgExpr::Expr(zone)));
        }
        _ => {}
    }
}

impl ExprPlanner for ZonedStrings {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == ZONED) {
            return Ok(PlannerResult::Original(expr));
        }
        let is_text = expr.left.get_type(schema).is_ok_and(|it| it.is_string());
        Ok(PlannerResult::Planned(if is_text {
            let field = Field::new(ZONED, self.0.clone(), true);
            Expr::Cast(Cast::new_from_field(Box::new(expr.left), field.into()))
        } else {
            expr.left
        }))
    }
}

/// The rule for strings, and for local times that share a result with an instant. It runs before types are coerced.
#[derive(Debug)]
pub(super) struct ReadInSessionZone;

impl AnalyzerRule for ReadInSessionZone {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let (strings, zone) =
            (session_zone(options).map(ZonedStrings::new), session_zone(options).unwrap_or("UTC"));
        let rewritten = plan.transform_up_with_subqueries(|node| {
            let schema = input_schema(&node);
            let read = |mut expr| {
                read_before_cast(&mut expr, zone, &schema);
                Ok(match &strings {
                    Some(ZonedStrings(zoned)) => read_in_zone(expr, zoned, &schema),
                    None => expr,
                })
            };
            rewrite_expressions(node, read).map(Transformed::yes)
        });
        Ok(rewritten?.data)
    }

    fn name(&self) -> &'static str {
        "read_in_session_zone"
    }
}

/// Returns the name of the session's time zone, unless that is UTC.
pub(crate) fn session_zone(options: &ConfigOptions) -> Option<&str> {
    options.execution.time_zone.as_deref().filter(|it| !is_utc(it))
}

pub(super) fn is_utc(zone: &str) -> bool {
    matches!(zone, "UTC" | "+00:00")
}

/// Reads a local time in `zone` before an implicit cast to another zone, which would read it in that one.
fn read_before_cast(expr: &mut Expr, zone: &str, schema: &DFSchema) {
    if let Expr::Cast(Cast { expr: value, field }) = expr
        && let DataType::Timestamp(unit, Some(to)) = field.data_type()
        && (field.name() == IMPLICIT && **to != *zone)
        && !matches!(value.get_type(schema), Ok(DataType::Timestamp(_, Some(_))))
    {
        **value = cast(std::mem::take(&mut **value), DataType::Timestamp(*unit, Some(zone.into())));
    }
}

/// Casts the strings and local times that an expression reads as instants to the zone of `zoned`, and keeps the type of the expression.
fn read_in_zone(mut expr: Expr, zoned: &DataType, schema: &DFSchema) -> Expr {
    let is_text = |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_string());
    let is_instant = |it: &Expr| matches!(it.get_type(schema), Ok(DataType::Timestamp(_, Some(_))));
    let read = |text: &mut Expr| *text = cast(std::mem::take(text), zoned.clone());
    // Arrow subtracts a local time from an instant as if it were in UTC.
    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) = &mut expr
        && let Ok(DataType::Timestamp(right_unit, right_zone)) = right.get_type(schema)
        && let Ok(DataType::Timestamp(left_unit, left_zone)) = left.get_type(schema)
        && let DataType::Timestamp(_, session) = zoned
        && left_zone.is_some() != right_zone.is_some()
    {
        let (local, unit) =
            if left_zone.is_none() { (left, left_unit) } else { (right, right_unit) };
        let instant =
            cast(std::mem::take(&mut **local), DataType::Timestamp(unit, session.clone()));
        **local = cast(instant, DataType::Timestamp(unit, left_zone.or(right_zone)));
    }
    if let Expr::ScalarFunction(call) = &mut expr {
        let function = Arc::clone(&call.func);
        match (function.name(), &mut call.args[..]) {
            ("date_part", [_, time]) | ("to_char", [time, _]) if is_text(time) => read(time),
            ("to_date", [time]) if is_text(time) => *time = cast(time.clone(), DataType::Date32),
            ("date_bin", [_, time, origin]) if is_instant(time) && !is_instant(origin) => {
                read(origin);
            }
            _ => {}
        }
    }
    expr
}

/// Replaces the conversions of local times to instants in a zone whose offset changes. It needs coerced types.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |expr| {
        let replaced = match &expr {
            Expr::Cast(Cast { expr: value, field }) => {
                convert_local(value, field.data_type(), &schema, cast)
            }
            Expr::TryCast(TryCast { expr: value, field }) => {
                convert_local(value, field.data_type(), &schema, try_cast)
            }
            Expr::BinaryExpr(it) if matches!(it.op, Operator::Plus | Operator::Minus) => {
                add_interval(it, &schema)
            }
            Expr::ScalarFunction(call) => series::corrected_list(call, &schema),
            _ => None,
        };
        Ok(replaced.unwrap_or(expr))
    })
}

/// Returns the unit and the zone of a timestamp type whose offset changes.
pub(super) fn changing_zone(data_type: &DataType) -> Option<(TimeUnit, Tz)> {
    let DataType::Timestamp(unit, Some(name)) = data_type else { return None };
    Some((*unit, name.parse().ok().filter(|_| has_transitions(name))?))
}

fn convert_local(
    value: &Expr,
    to: &DataType,
    schema: &DFSchema,
    cast: fn(Expr, DataType) -> Expr,
) -> Option<Expr> {
    let (unit, zone) = changing_zone(to)?;
    let (local, result) = (DataType::Timestamp(unit, None), to.clone());
    matches!(value.get_type(schema).ok()?, DataType::Timestamp(_, None) | DataType::Date32).then(
        || {
            let convert = move |times: &ArrayRef| {
                map_times(times, &result, |_, time| instant(time.naive_utc(), zone))
            };
            conversion("local_time", [local.clone(), to.clone()], convert)
                .call(vec![cast(value.clone(), local)])
        },
    )
}

fn add_interval(BinaryExpr { left, op, right }: &BinaryExpr, schema: &DFSchema) -> Option<Expr> {
    // The type of a long sum takes long to compute, so the last operand is examined first.
    let (time, interval) = match right.get_type(schema).ok()? {
        INTERVAL | DataType::Duration(_) => (left, right),
        DataType::Timestamp(..)
            if matches!(left.get_type(schema), Ok(INTERVAL | DataType::Duration(_))) =>
        {
            (right, left)
        }
        _ => return None,
    };
    let result = time.get_type(schema).ok()?;
    let ((_, zone), is_sum) = (changing_zone(&result)?, *op == Operator::Plus);
    let name = if is_sum { "add_interval" } else { "subtract_interval" };
    let signature = Signature::exact(vec![result.clone(), INTERVAL], Volatility::Immutable);
    let function = scalar_function(name, signature, Some(result), move |operands| {
        let intervals = operands[1].as_primitive::<IntervalMonthDayNanoType>();
        let times = compute::nullif(&operands[0], &compute::is_null(intervals)?)?;
        map_times(&times, times.data_type(), |row, time| {
            let interval = intervals.value(row);
            add(time, if is_sum { interval } else { interval.checked_neg()? }, zone)
        })
    });
    Some(function.call(vec![(**time).clone(), cast((**interval).clone(), INTERVAL)]))
}

/// Adds months and days on the wall clock, and then the time.
pub(super) fn add(
    mut time: DateTime<Utc>,
    interval: IntervalMonthDayNano,
    zone: Tz,
) -> Option<DateTime<Utc>> {
    let IntervalMonthDayNano { months, days, nanoseconds } = interval;
    if (months, days) != (0, 0) {
        let local = with_offset(time, zone).naive_local();
        let add = if months < 0 {
            NaiveDateTime::checked_sub_months
        } else {
            NaiveDateTime::checked_add_months
        };
        let local = add(local, Months::new(months.unsigned_abs()))?;
        time = instant(local.checked_add_signed(TimeDelta::days(days.into()))?, zone)?;
    }
    time.checked_add_signed(TimeDelta::nanoseconds(nanoseconds))
}

/// Applies `convert` to each row's number and time. The result has the type `to`, with the unit of `times`.
pub(super) fn map_times(
    times: &ArrayRef,
    to: &DataType,
    convert: impl Fn(usize, DateTime<Utc>) -> Option<DateTime<Utc>>,
) -> Result<ArrayRef> {
    let per_second = match to {
        DataType::Timestamp(unit, _) => ticks_per_second(*unit),
        _ => 1_000_000_000,
    };
    let tick_ns = 1_000_000_000 / per_second;
    let converted = |row, ticks: i64| {
        let fraction = u32::try_from(ticks.rem_euclid(per_second) * tick_ns).ok()?;
        let time = convert(row, DateTime::from_timestamp(ticks.div_euclid(per_second), fraction)?)?;
        let fraction = i64::from(time.timestamp_subsec_nanos()) / tick_ns;
        time.timestamp().checked_mul(per_second)?.checked_add(fraction)
    };
    let ticks = compute::cast(times, &DataType::Int64)?;
    let results = ticks.as_primitive::<Int64Type>().iter().enumerate().map(|(row, ticks)| {
        let out_of_range = || exec_datafusion_err!("the timestamp is out of range");
        ticks.map(|it| converted(row, it).ok_or_else(out_of_range)).transpose()
    });
    Ok(compute::cast(&results.collect::<Result<Int64Array>>()?, to)?)
}
