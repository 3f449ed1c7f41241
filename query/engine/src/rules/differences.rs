//! Computes with differences of timestamps as with intervals.
//!
//! `DataFusion` gives a difference the type `Duration`, which stands for whole days and a time of less than a day. Sums and averages
//! treat these two parts separately, so their results are intervals. Only the output of a query turns them back into durations.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, Int64Array, IntervalMonthDayNanoArray, new_null_array,
};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{
    DataType, Decimal256Type, Field, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    TimeUnit, i256,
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
use super::{ResultConversion, call_parts, is_distinct, text_operands};
use crate::function::{Function, conversion};
use crate::interval::{DAY_NS, interval_length};
use crate::time_text::ticks_per_second;

/// The name of the function that computes a sum or an average of differences.
const TOTAL: &str = "interval_total";

/// The type of a number that holds the months, the days and the time of an interval, from its highest bits to its lowest. Each part
/// has 40 spare bits, so one sum of such numbers adds the parts of 10^12 intervals.
const PACKED: DataType = DataType::Decimal256(76, 0);
const DAY_BITS: u8 = 32 + 40;
const TIME_BITS: u8 = 64 + 40;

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

/// Replaces `sum` of differences without `DISTINCT`, and `avg` of differences or intervals. Their results are intervals.
pub(super) fn total(call: &mut Expr, schema: &DFSchema) -> Option<Expr> {
    let is_distinct = is_distinct(call);
    let Some((name @ ("sum" | "avg"), [value], _)) = call_parts(call) else { return None };
    let (is_average, value) = (name == "avg", value.clone());
    let unit = match value.get_type(schema).ok()? {
        DataType::Duration(unit) if is_average || !is_distinct => unit,
        // Equal intervals can have different parts, so `DISTINCT` would keep both.
        INTERVAL if is_average && !is_distinct => TimeUnit::Microsecond,
        _ => return None,
    };
    let aggregate = |function: Option<Arc<AggregateUDF>>, argument: Expr| {
        let mut call = call.clone();
        if let Expr::AggregateFunction(it) = &mut call {
            it.params.args = vec![argument];
            it.func = function.unwrap_or_else(|| Arc::clone(&it.func));
        } else if let Expr::WindowFunction(it) = &mut call {
            it.params.args = vec![argument];
            it.fun = function.map_or_else(|| it.fun.clone(), Into::into);
        }
        call
    };
    let nulls =
        Function::new("no_duration", Field::new("", DataType::Duration(unit), true), |call| {
            Ok(new_null_array(call.return_type(), call.number_rows))
        });
    let summand = pack("pack_interval", value.clone());
    // `DataFusion` has no average of distinct durations. The sum that replaces it must not have the name of a sum in the query.
    let (named, nulls) =
        if is_distinct { (Some(sum_udaf()), nulls) } else { (None, nulls.hidden()) };
    let arguments = vec![
        // This call only provides a name and a unit. The planner finds a position in `ORDER BY` only if it has the name of an aggregate.
        aggregate(named, ScalarUDF::from(nulls).call(vec![value])),
        aggregate(Some(sum_udaf()), summand.clone()),
        if is_average { aggregate(Some(count_udaf()), summand) } else { lit(1_i64) },
    ];
    let function = Function::new(TOTAL, Field::new("", INTERVAL, true), |call| {
        let arguments = ColumnarValue::values_to_arrays(&call.args[1..])?;
        Ok(quotients(&arguments[0], arguments[1].as_primitive())?)
    });
    Some(ScalarUDF::from(function.hidden()).call(arguments))
}

/// Converts the argument of a `sum` of intervals or durations, whose parts `DataFusion` would let wrap around.
pub(super) fn convert_sum(argument: &mut Expr, result: DataType) -> ResultConversion {
    // The optimizer cannot merge equal window functions, so the name differs from that in `total`.
    *argument = pack("pack_summand", std::mem::take(argument));
    let unpack = conversion("unpack_interval", [PACKED, INTERVAL], |sums| {
        quotients(sums, &Int64Array::from_value(1, sums.len()))
    });
    Box::new(move |sum| match result {
        DataType::Duration(unit) => as_duration(unpack.call(vec![sum]), unit),
        _ => unpack.call(vec![sum]),
    })
}

/// Converts an interval or a difference to a number of the type [`PACKED`].
fn pack(name: &str, value: Expr) -> Expr {
    let pack = conversion(name, [INTERVAL, PACKED], |all| {
        let packed =
            all.as_primitive::<IntervalMonthDayNanoType>().unary::<_, Decimal256Type>(|it| {
                let days = (i256::from(it.months) << DAY_BITS) + i256::from(it.days);
                (days << TIME_BITS) + i256::from(it.nanoseconds)
            });
        Ok(Arc::new(packed.with_data_type(PACKED)))
    });
    pack.call(vec![cast(value, INTERVAL)])
}

/// Removes the signed number in the lowest bits of a packed sum, and returns it.
fn take_part(sum: &mut i256, bits: u8) -> i128 {
    let unused = u8::MAX - bits + 1;
    let part = (*sum << unused) >> unused;
    *sum = (*sum - part) >> bits;
    part.as_i128()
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
                    "the interval has months or is too long for a duration\ncast it to TEXT, or use extract(epoch FROM …)"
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

/// Divides packed sums by counts. As in `PostgreSQL`, the fraction of a month goes to the days, and that of a day to the time, which
/// is rounded to microseconds unless the sum has nanoseconds.
fn quotients(sums: &ArrayRef, counts: &Int64Array) -> Result<ArrayRef> {
    let results = sums.as_primitive::<Decimal256Type>().iter().zip(counts).map(|row| {
        let (Some(mut sum), Some(count @ 1..)) = row else { return Ok(None) };
        let (time_ns, days) = (take_part(&mut sum, TIME_BITS), take_part(&mut sum, DAY_BITS));
        let (months, count) = (sum.as_i128(), i128::from(count));
        let more_days = months % count * 30;
        let rest = days % count + more_days % count;
        let unit_ns = if time_ns % 1000 == 0 { 1000 } else { 1 };
        let time = (rest % count * DAY_NS + time_ns) / unit_ns;
        let time_ns = (time + time.signum() * (count / 2)) / count * unit_ns;
        // An interval holds a time of 292 years. A longer one becomes days.
        let carry = if i64::try_from(time_ns).is_ok() { 0 } else { time_ns / DAY_NS };
        let days = days / count + more_days / count + rest / count + carry;
        match ((months / count).try_into(), days.try_into(), (time_ns - carry * DAY_NS).try_into())
        {
            (Ok(months), Ok(days), Ok(time_ns)) => {
                Ok(Some(IntervalMonthDayNano::new(months, days, time_ns)))
            }
            _ => Err(exec_datafusion_err!("the interval is out of range")),
        }
    });
    Ok(Arc::new(results.collect::<Result<IntervalMonthDayNanoArray>>()?))
}
