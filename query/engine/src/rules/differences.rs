//! Computes with differences of timestamps as with intervals.
//!
//! `DataFusion` gives a difference the type `Duration`, which stands for whole days and a time of less than a day. Sums and averages
//! treat these two parts separately, so their results are intervals. Only the output of a query turns them back into durations.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, IntervalMonthDayNanoArray};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Field, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    TimeUnit,
};
use datafusion::common::{DFSchema, Result, exec_datafusion_err};
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::{
    AggregateUDF, ColumnarValue, Distinct, Expr, ExprSchemable as _, LogicalPlan, Projection,
    ScalarUDF, cast, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, Minus, NotEq, Plus};

use super::numbers::INTERVAL;
use super::{call_parts, text_operands};
use crate::function::{Function, conversion};
use crate::interval::{DAY_NS, interval_length};
use crate::time_text::ticks_per_second;

/// The name of the function that computes a sum or an average of differences.
const TOTAL: &str = "interval_total";

/// Converts a value to an interval, if it is a difference of timestamps.
pub(super) fn as_interval(value: Expr, schema: &DFSchema) -> Expr {
    if is_difference(&value, schema) { cast(value, INTERVAL) } else { value }
}

fn is_difference(value: &Expr, schema: &DFSchema) -> bool {
    matches!(value.get_type(schema), Ok(DataType::Duration(_)))
}

/// Converts two differences that are added, and a text literal that is compared with a difference or an interval.
pub(super) fn convert_operands(
    RawBinaryExpr { op, left, right }: &mut RawBinaryExpr,
    schema: &DFSchema,
) {
    let is_text = |it: &Expr| it.as_literal().is_some_and(|it| it.data_type().is_string());
    match op {
        Plus | Minus if is_difference(right, schema) && is_difference(left, schema) => {
            for operand in [left, right] {
                *operand = cast(std::mem::take(operand), INTERVAL);
            }
        }
        Eq | NotEq | Lt | LtEq | Gt | GtEq if is_text(left) || is_text(right) => {
            text_operands::read_intervals(&mut [left, right], schema);
        }
        _ => {}
    }
}

/// Replaces `sum` or `avg` of differences, unless it has `DISTINCT`. The days and the times are added as decimals, which cannot overflow.
pub(super) fn total(call: &mut Expr, schema: &DFSchema) -> Option<Expr> {
    const WIDE: DataType = DataType::Decimal128(20, 0);
    let Some((name @ ("sum" | "avg"), [value], _)) = call_parts(call) else { return None };
    let (name, mut value) = (name.to_owned(), value.clone());
    let aggregate = |function: Option<Arc<AggregateUDF>>, argument: Expr| {
        let mut call = call.clone();
        match &mut call {
            Expr::AggregateFunction(it) if !it.params.distinct => {
                it.params.args = vec![argument];
                it.func = function.unwrap_or_else(|| Arc::clone(&it.func));
            }
            Expr::WindowFunction(it) if !it.params.distinct => {
                it.params.args = vec![argument];
                it.fun = function.map_or_else(|| it.fun.clone(), Into::into);
            }
            _ => return None,
        }
        Some(call)
    };
    // `DataFusion` has no average of intervals.
    if name == "avg" && matches!(value.get_type(schema), Ok(INTERVAL)) {
        value = as_duration(value, TimeUnit::Microsecond);
    }
    let Ok(from @ DataType::Duration(unit)) = value.get_type(schema) else { return None };
    let day = 86_400 * ticks_per_second(unit);
    let sum = |part: &str, of: fn(i64, i64) -> i128| {
        let part = conversion(part, [from.clone(), WIDE], move |all| {
            let ticks = compute::cast(all, &DataType::Int64)?;
            let parts =
                ticks.as_primitive::<Int64Type>().unary::<_, Decimal128Type>(|it| of(it, day));
            Ok(Arc::new(parts.with_data_type(WIDE)))
        });
        aggregate(Some(sum_udaf()), part.call(vec![value.clone()]))
    };
    let arguments = vec![
        // The planner finds a position in `ORDER BY` only if it has the name of an aggregate.
        aggregate(None, value.clone())?,
        sum("whole_days", |ticks, day| (ticks / day).into())?,
        sum("time_ns", |ticks, day| i128::from(ticks % day) * (DAY_NS / i128::from(day)))?,
        // The name differs from that of a count of the same value in the query.
        if name == "avg" {
            aggregate(Some(count_udaf()), cast(value, DataType::Int64) / lit(day))?
        } else {
            lit(1_i64)
        },
    ];
    let function = Function::new(TOTAL, Field::new("", INTERVAL, true), |call| {
        Ok(quotients(&ColumnarValue::values_to_arrays(&call.args[1..])?)?)
    });
    Some(ScalarUDF::from(function.hidden()).call(arguments))
}

/// Gives the sums and averages among a query's outputs the type of their differences, which programs expect to read.
pub(crate) fn output_durations(plan: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::Copy(mut copy) = plan {
        copy.input = Arc::new(output_durations(Arc::unwrap_or_clone(copy.input))?);
        return Ok(LogicalPlan::Copy(copy));
    }
    let units: Vec<_> = (0..plan.schema().fields().len()).map(|at| total_unit(&plan, at)).collect();
    if units.iter().all(Option::is_none) {
        return Ok(plan);
    }
    let outputs = plan.schema().iter().zip(units).map(|(column @ (table, field), unit)| {
        let Some(unit) = unit else { return column.into() };
        as_duration(column.into(), unit).alias_qualified(table.cloned(), field.name())
    });
    let outputs = outputs.collect();
    Projection::try_new(outputs, Arc::new(plan)).map(LogicalPlan::Projection)
}

fn as_duration(interval: Expr, unit: TimeUnit) -> Expr {
    let (to, tick_ns) = (DataType::Duration(unit), 1_000_000_000 / ticks_per_second(unit));
    let convert = conversion("duration", [INTERVAL, to.clone()], move |all| {
        let intervals = all.as_primitive::<IntervalMonthDayNanoType>();
        let ticks = intervals.try_unary::<_, Int64Type, _>(|it| {
            let ticks = i64::try_from(interval_length(it) / i128::from(tick_ns));
            ticks.ok().filter(|_| it.months == 0).ok_or_else(|| {
                exec_datafusion_err!(
                    "the interval has months or is too long\nuse extract(epoch FROM …)"
                )
            })
        })?;
        Ok(compute::cast(&ticks, &to)?)
    });
    convert.call(vec![interval])
}

/// Returns the unit of the differences, if a column of a plan is their sum or average.
fn total_unit(plan: &LogicalPlan, column: usize) -> Option<TimeUnit> {
    let input = *plan.inputs().first()?;
    match plan {
        LogicalPlan::Projection(it) => match it.expr[column].clone().unalias_nested().data {
            Expr::Column(it) => total_unit(input, input.schema().maybe_index_of_column(&it)?),
            Expr::ScalarFunction(call) if call.name() == TOTAL => {
                let total = call.args.first()?.get_type(input.schema());
                if let Ok(DataType::Duration(unit)) = total { Some(unit) } else { None }
            }
            _ => None,
        },
        LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Distinct(Distinct::All(_)) => total_unit(input, column),
        _ => None,
    }
}

/// Divides days and nanoseconds by a count. As in `PostgreSQL`, an average is rounded to microseconds unless the sum has nanoseconds.
fn quotients(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let [days, times] = [0, 1].map(|at| arguments[at].as_primitive::<Decimal128Type>());
    let rows = days.iter().zip(times).zip(arguments[2].as_primitive::<Int64Type>());
    let results = rows.map(|row| {
        let ((Some(days), Some(time_ns)), Some(count @ 1..)) = row else { return Ok(None) };
        let (count, unit_ns) = (i128::from(count), if time_ns % 1000 == 0 { 1000 } else { 1 });
        let time = (days % count * DAY_NS + time_ns) / unit_ns;
        let time_ns = (time + time.signum() * (count / 2)) / count * unit_ns;
        // An interval holds a time of 292 years. A longer one becomes days.
        let carry = if i64::try_from(time_ns).is_ok() { 0 } else { time_ns / DAY_NS };
        match ((days / count + carry).try_into(), (time_ns - carry * DAY_NS).try_into()) {
            (Ok(days), Ok(time_ns)) => Ok(Some(IntervalMonthDayNano::new(0, days, time_ns))),
            _ => Err(exec_datafusion_err!("the interval is out of range")),
        }
    });
    Ok(Arc::new(results.collect::<Result<IntervalMonthDayNanoArray>>()?))
}
