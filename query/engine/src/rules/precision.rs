//! Replaces the functions of `DataFusion` that drop digits.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Float64Array};
use datafusion::arrow::compute;
use datafusion::arrow::compute::kernels::cast_utils::IntervalUnit as Unit;
use datafusion::arrow::datatypes::{
    DataType, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, TimeUnit,
    TimestampNanosecondType,
};
use datafusion::common::{
    DFSchema, Result, ScalarValue, exec_datafusion_err, exec_err, internal_err, plan_err,
};
use datafusion::functions::math::expr_fn::abs;
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::min_max::max_udaf;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, Cast, Expr, ExprSchemable as _, LogicalPlan, Signature, Volatility, cast,
    create_udaf, lit,
};

use super::numbers::INTERVAL;
use super::rounding::{round_double, with_fixed_type};
use super::{
    Companions, ResultConversion, call_parts, constant, convert_aggregates, input_schema,
    rewrite_expressions, with_function,
};
use crate::function::{conversion, scalar_function};
use crate::time_text::ticks_per_second;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let node = rewrite_expressions(node, |expr| {
        check_default(&expr, &schema)?;
        let replacements =
            [duration_part, duration_days, epoch, with_fixed_type, round_double, window_percentile];
        Ok(replacements.iter().find_map(|it| it(&expr, &schema)).unwrap_or(expr))
    })?;
    convert_aggregates(node, |call, result, companions| {
        Ok(percentile(call, result).or_else(|| check_median(call, result, companions)))
    })
}

/// Makes `median` fail if the sum of its two middle values overflows.
fn check_median(
    call: &mut Expr,
    result: &DataType,
    companions: &mut Companions,
) -> Option<ResultConversion> {
    let mut largest = with_function(call, max_udaf());
    let ("median", ..) = call_parts(call).filter(|_| result.is_floating())? else { return None };
    let (_, [value], _) = call_parts(&mut largest)? else { return None };
    *value = abs(value.clone());
    let largest = companions.add(largest);
    let signature = Signature::any(2, Volatility::Immutable);
    let check = scalar_function("finite_median", signature, None, |columns| {
        let doubles = |at: usize| compute::cast(&columns[at], &DataType::Float64);
        let (medians, largest) = (doubles(0)?, doubles(1)?);
        let mut rows =
            medians.as_primitive::<Float64Type>().iter().zip(largest.as_primitive::<Float64Type>());
        if rows.any(|(a, b)| a.is_some_and(f64::is_infinite) && b.is_some_and(f64::is_finite)) {
            return exec_err!("median overflows\nuse quantile_cont(x, 0.5)");
        }
        Ok(Arc::clone(&columns[0]))
    });
    Some(Box::new(move |median| check.call(vec![median, largest])))
}

/// Rejects a default of `lag` or `lead` that would lose its fraction, and a null offset, which would count as 1.
fn check_default(expr: &Expr, schema: &DFSchema) -> Result<()> {
    if let Expr::WindowFunction(call) = expr
        && let (name @ ("lag" | "lead"), [_, offset, ..]) = (call.fun.name(), &call.params.args[..])
        && offset.as_literal().is_some_and(ScalarValue::is_null)
    {
        return plan_err!("the offset of {name} cannot be null");
    }
    if let Expr::WindowFunction(call) = expr
        && let ("lag" | "lead", [value, _, default]) = (call.fun.name(), &call.params.args[..])
        && let to = value.get_type(schema)?
        && (to.is_integer() || to.is_decimal())
        && let Some(default) = constant(default)
        && (default.data_type().is_floating() || default.data_type().is_decimal())
        && default.cast_to(&to)?.cast_to(&default.data_type())? != default
    {
        let text = default.cast_to(&DataType::Utf8)?;
        return if to.is_integer() {
            plan_err!("the default {text} is not an integer\ncast the first argument to DOUBLE")
        } else {
            plan_err!(
                "the default {text} has more places than the first argument\ncast that argument to a DECIMAL with more places"
            )
        };
    }
    Ok(())
}

/// Replaces `extract(epoch …)`, which would count a year as 360 days instead of 365.25, and round nanoseconds before it divides them.
#[expect(clippy::cast_precision_loss, reason = "the result is a double")]
fn epoch(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ("date_part", [part, value]) = (call.name(), &call.args[..]) else { return None };
    if !part.as_literal()?.try_as_str()??.eq_ignore_ascii_case("epoch") {
        return None;
    }
    let types = [value.get_type(schema).ok()?, DataType::Float64];
    let function = match types[0] {
        INTERVAL => conversion("interval_epoch", types, |intervals| {
            let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>();
            Ok(Arc::new(intervals.unary::<_, Float64Type>(|it| {
                let days = f64::from(it.months / 12) * 365.25 + f64::from(it.months % 12 * 30);
                (days + f64::from(it.days)) * 86_400.0 + it.nanoseconds as f64 / 1e9
            })))
        }),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            conversion("timestamp_epoch", types, |times| {
                let seconds = |it: i64| match it % 1000 {
                    0 => (it / 1000) as f64 / 1e6,
                    _ => (it / 1_000_000_000) as f64 + (it % 1_000_000_000) as f64 / 1e9,
                };
                Ok(Arc::new(
                    times
                        .as_primitive::<TimestampNanosecondType>()
                        .unary::<_, Float64Type>(seconds),
                ))
            })
        }
        _ => return None,
    };
    Some(function.call(vec![value.clone()]))
}

/// Replaces a cast from a difference of timestamps to an interval, which would have its days as hours.
fn duration_days(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    const DAY_NS: i64 = 86_400_000_000_000;
    let Expr::Cast(Cast { expr: value, field }) = expr else { return None };
    if *field.data_type() != INTERVAL {
        return None;
    }
    let from @ DataType::Duration(unit) = value.get_type(schema).ok()? else { return None };
    let tick_ns = 1_000_000_000 / ticks_per_second(unit);
    let split = conversion("duration_as_interval", [from, INTERVAL], move |durations| {
        let ticks = compute::cast(durations, &DataType::Int64)?;
        Ok(Arc::new(
            ticks.as_primitive::<Int64Type>().try_unary::<_, IntervalMonthDayNanoType, _>(
                |it| {
                    let days = i32::try_from(it / (DAY_NS / tick_ns))
                        .map_err(|_| exec_datafusion_err!("the interval is out of range"));
                    days.map(|days| {
                        IntervalMonthDayNano::new(0, days, it % (DAY_NS / tick_ns) * tick_ns)
                    })
                },
            )?,
        ))
    });
    Some(split.call(vec![(**value).clone()]))
}

/// Replaces `extract` from a difference of timestamps, which would return the whole difference in that unit, rounded down,
/// and from an interval, which would drop the fraction of a second.
fn duration_part(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ("date_part", [part, value]) = (call.name(), &call.args[..]) else { return None };
    let part = part.as_literal()?.try_as_str()??.to_lowercase();
    let (ticks, second) = match value.get_type(schema).ok()? {
        DataType::Duration(unit) => (cast(value.clone(), DataType::Int64), ticks_per_second(unit)),
        INTERVAL if part != "epoch" && !matches!(part.parse(), Ok(Unit::Hour)) => {
            let time = conversion("interval_time", [INTERVAL, DataType::Int64], |all| {
                let intervals = all.as_primitive::<IntervalMonthDayNanoType>();
                Ok(Arc::new(intervals.unary::<_, Int64Type>(|it| it.nanoseconds)))
            });
            (time.call(vec![value.clone()]), ticks_per_second(TimeUnit::Nanosecond))
        }
        _ => return None,
    };
    let double = |it| cast(it, DataType::Float64);
    if part == "epoch" {
        return Some(double(ticks) / double(lit(second)));
    }
    let within = |period: i64| ticks % lit(period * second);
    let field = match part.parse().ok()? {
        Unit::Hour => within(86_400) / lit(3600 * second),
        Unit::Minute => within(3600) / lit(60 * second),
        Unit::Second => within(60) / lit(second),
        Unit::Millisecond => within(60) * lit(1000_i64) / lit(second),
        Unit::Microsecond => within(60) * lit(1_000_000_i64) / lit(second),
        Unit::Nanosecond => within(60) * lit(1_000_000_000 / second),
        _ => return None,
    };
    Some(cast(field, expr.get_type(schema).ok()?))
}

/// Replaces `percentile_cont`, which truncates the position between two values to six digits.
fn percentile(call: &mut Expr, result: &DataType) -> Option<ResultConversion> {
    let Expr::AggregateFunction(call) = call else { return None };
    let ("percentile_cont", [value, fraction]) = (call.func.name(), &call.params.args[..]) else {
        return None;
    };
    // The extremes are exact, and need no list of all values.
    if !result.is_floating()
        || [lit(0.0), lit(1.0)].contains(fraction)
        || fraction.any_column_refs()
    {
        return None;
    }
    let is_descending = call.params.order_by.first().is_some_and(|it| !it.asc);
    let (fraction, result) = (cast(fraction.clone(), DataType::Float64), result.clone());
    call.params.args = vec![cast(value.clone(), DataType::Float64)];
    call.params.order_by.clear();
    call.func = array_agg_udaf();
    let each = move |arrays: &[ArrayRef]| -> Result<ArrayRef> {
        let rows = arrays[0].as_list::<i32>().iter().zip(arrays[1].as_primitive::<Float64Type>());
        let results = rows.map(|(values, fraction)| {
            let Some((values, fraction)) = values.zip(fraction) else { return Ok(None) };
            let values = values.as_primitive::<Float64Type>().iter().flatten().collect();
            interpolate(values, fraction, is_descending)
        });
        Ok(Arc::new(results.collect::<Result<Float64Array>>()?))
    };
    let name = if is_descending { "percentile_descending" } else { "percentile" };
    let types = vec![DataType::new_list(DataType::Float64, true), DataType::Float64];
    let signature = Signature::exact(types, Volatility::Immutable);
    let function = scalar_function(name, signature, Some(DataType::Float64), each);
    Some(Box::new(move |values| cast(function.call(vec![values, fraction]), result)))
}

/// Replaces `percentile_cont` over a window, where a list for each row would need too much memory.
fn window_percentile(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::WindowFunction(call) = expr else { return None };
    let ("percentile_cont", [value, fraction]) = (call.fun.name(), &call.params.args[..]) else {
        return None;
    };
    let ScalarValue::Float64(Some(fraction)) = constant(fraction)? else { return None };
    let result = expr.get_type(schema).ok().filter(|it| *it == DataType::Float64)?;
    let create = move |call: AccumulatorArgs<'_>| -> Result<Box<dyn Accumulator>> {
        let is_distinct = call.is_distinct;
        Ok(Box::new(PercentileFrame { values: VecDeque::new(), fraction, is_distinct }))
    };
    let (name, types) = (format!("percentile_{fraction}"), vec![DataType::Float64]);
    let function = create_udaf(
        &name,
        types,
        result.into(),
        Volatility::Immutable,
        Arc::new(create),
        Arc::default(),
    );
    let mut call = call.clone();
    (call.fun, call.params.args) = (Arc::new(function).into(), vec![value.clone()]);
    Some(Expr::WindowFunction(call))
}

/// The values of a window frame that are not null, from the oldest to the newest.
#[derive(Debug)]
struct PercentileFrame {
    values: VecDeque<f64>,
    fraction: f64,
    is_distinct: bool,
}

impl Accumulator for PercentileFrame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.values.extend(values[0].as_primitive::<Float64Type>().iter().flatten());
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.values.drain(..values[0].len() - values[0].null_count());
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut values = Vec::from(self.values.clone());
        if self.is_distinct {
            values.sort_by(f64::total_cmp);
            values.dedup();
        }
        interpolate(values, self.fraction, false).map(ScalarValue::Float64)
    }

    fn size(&self) -> usize {
        self.values.capacity() * size_of::<f64>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window has no partial state")
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "the position is within the list"
)]
fn interpolate(mut values: Vec<f64>, fraction: f64, is_descending: bool) -> Result<Option<f64>> {
    if !(0.0..=1.0).contains(&fraction) {
        return exec_err!("a percentile must be between 0 and 1, but it is {fraction}");
    }
    let Some(last) = values.len().checked_sub(1) else { return Ok(None) };
    let position = fraction * last as f64;
    let order = |a: &f64, b: &f64| if is_descending { b.total_cmp(a) } else { a.total_cmp(b) };
    let (_, &mut value, rest) = values.select_nth_unstable_by(position as usize, order);
    Ok(Some(match rest.iter().copied().min_by(order) {
        Some(next) if position.fract() > 0.0 => between(value, next, position.fract()),
        _ => value,
    }))
}

fn between(from: f64, to: f64, share: f64) -> f64 {
    let distance = to - from;
    if distance.is_finite() { from + distance * share } else { from * (1.0 - share) + to * share }
}
