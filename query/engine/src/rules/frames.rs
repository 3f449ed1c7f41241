//! Reads the offsets of `RANGE` frames.
//!
//! The planner keeps an offset as text. Coercion would read a number beside a time as months, and compute the bounds in the type of the
//! sort key. A bound beyond that type would include the rows whose key is null, or stop at an unsigned zero.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, IntervalMonthDayNanoArray};
use datafusion::arrow::compute::kernels::cast_utils::{
    IntervalParseConfig, IntervalUnit, parse_interval_month_day_nano_config,
};
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DECIMAL128_MAX_SCALE, DataType, TimeUnit,
};
use datafusion::common::{
    DFSchema, DataFusionError, Result, ScalarValue, exec_err, not_impl_datafusion_err,
    not_impl_err, plan_err,
};
use datafusion::logical_expr::expr::{Sort, WindowFunctionParams};
use datafusion::logical_expr::{
    Expr, ExprSchemable as _, LogicalPlan, Projection, Signature, Volatility, Window, WindowFrame,
    WindowFrameBound, WindowFrameUnits, cast,
};
use datafusion::sql::sqlparser::ast::{self, Value, WindowSpec};

use super::text_casts::interval_with_units;
use crate::function::scalar_function;
use crate::interval::{DAY_NS, format_interval, interval_length};
use crate::mixed::{fraction_digits, without_exponent};

/// The start of an offset that was written as a string or an interval, instead of as a number.
pub const QUOTED_OFFSET: &str = "@ ";

/// The longest offset for a key in nanoseconds, which end in the year 2262.
const NANOSECOND_OFFSET_DAYS_MAX: i128 = 36_525;

/// Marks the offsets of a window that are not plain numbers.
pub(super) fn mark_offsets(window: &mut WindowSpec) -> ControlFlow<DataFusionError> {
    use ast::WindowFrameBound::{Following, Preceding};
    let frame =
        window.window_frame.iter_mut().filter(|it| it.units == ast::WindowFrameUnits::Range);
    for bound in frame.flat_map(|it| it.end_bound.iter_mut().chain([&mut it.start_bound])) {
        if let Preceding(Some(offset)) | Following(Some(offset)) = bound
            && let ast::Expr::Interval(interval) = &mut **offset
            && let ast::Expr::Value(literal) = &mut *interval.value
            && let Value::Number(text, _) | Value::SingleQuotedString(text) = &literal.value
        {
            if interval.last_field.is_some() {
                return Break(not_impl_datafusion_err!("an offset such as DAY TO HOUR"));
            }
            let text = text.trim_start_matches(QUOTED_OFFSET);
            literal.value = Value::SingleQuotedString(format!("{QUOTED_OFFSET}{text}"));
        }
    }
    Continue(())
}

/// Returns the offsets of a `RANGE` frame.
pub fn range_offsets(frame: &mut WindowFrame) -> Vec<&mut ScalarValue> {
    use WindowFrameBound::{CurrentRow, Following, Preceding};
    let is_range = frame.units == WindowFrameUnits::Range;
    let offsets = [&mut frame.start_bound, &mut frame.end_bound].map(|bound| match bound {
        Preceding(offset) | Following(offset) => Some(offset),
        CurrentRow => None,
    });
    offsets.into_iter().flatten().filter(|it| is_range && !it.is_null()).collect()
}

/// Reads the offsets of a frame, and gives its key a type that holds all bounds.
pub(super) fn read_offsets(window: &mut WindowFunctionParams, schema: &DFSchema) -> Result<()> {
    use DataType::{Date32, Date64, Decimal128, Timestamp};
    let mut offsets = range_offsets(&mut window.window_frame);
    let ([key], [_, ..]) = (&mut window.order_by[..], &offsets[..]) else { return Ok(()) };
    let own = key.expr.get_type(schema)?;
    let wider = match &own {
        Date32 | Date64 => {
            read_intervals(&mut offsets, &own)?;
            Timestamp(TimeUnit::Microsecond, None)
        }
        Timestamp(unit, zone) => {
            let is_short =
                read_intervals(&mut offsets, &own)? <= NANOSECOND_OFFSET_DAYS_MAX * DAY_NS;
            let is_kept = is_short && *unit == TimeUnit::Nanosecond;
            Timestamp(if is_kept { *unit } else { TimeUnit::Microsecond }, zone.clone())
        }
        _ if own.is_temporal() => {
            return not_impl_err!(
                "RANGE with an offset on times of day or intervals\norder by extract(epoch FROM …), and give the offset in seconds"
            );
        }
        // A float can have an infinite offset.
        _ if own.is_floating()
            && offsets.iter().all(|it| {
                plain_text(it).is_some_and(|it| it.parse::<f64>().is_ok_and(|it| it >= 0.0))
            }) =>
        {
            for offset in offsets {
                *offset = plain_text(offset).into();
            }
            DataType::Float64
        }
        _ => match (read_numbers(&mut offsets)?, &own) {
            (places, Decimal128(_, scale)) => {
                Decimal128(DECIMAL128_MAX_PRECISION, places.max(*scale))
            }
            (places, _) if own.is_integer() => Decimal128(DECIMAL128_MAX_PRECISION, places),
            _ => return Ok(()),
        },
    };
    if wider != own {
        key.expr = cast(std::mem::take(&mut key.expr), wider);
    }
    if matches!(&own, Timestamp(_, Some(zone)) if &**zone != "UTC" && !zone.starts_with(['+', '-']))
    {
        check_local_bounds(key, &window.window_frame);
    }
    Ok(())
}

/// Gives the calls whose keys a rule has converted their own window. All calls of a window must have the same keys.
pub(super) fn separate_windows(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Window(window) = &node else { return Ok(node) };
    let mut groups = Vec::<(_, Vec<Expr>)>::new();
    for call in &window.window_expr {
        let keys = match call.clone().unalias_nested().data {
            Expr::WindowFunction(it) => it.params.order_by,
            _ => return Ok(node),
        };
        match groups.iter_mut().find(|it| it.0 == keys) {
            Some((_, calls)) => calls.push(call.clone()),
            None => groups.push((keys, vec![call.clone()])),
        }
    }
    if groups.len() < 2 {
        return Ok(node);
    }
    let windows = groups.into_iter().try_fold(Arc::clone(&window.input), |input, (_, calls)| {
        Window::try_new(calls, input).map(|it| Arc::new(LogicalPlan::Window(it)))
    })?;
    let columns = window.schema.columns().into_iter().map(Expr::Column).collect();
    Projection::try_new(columns, windows).map(LogicalPlan::Projection)
}

/// Converts offsets to intervals, and returns the greatest length. A plain number is a number of days, if the key is a date.
fn read_intervals(offsets: &mut [&mut ScalarValue], key: &DataType) -> Result<i128> {
    let mut longest = 0;
    for offset in offsets {
        if let Some(text) = offset.try_as_str().flatten() {
            let text = match text.strip_prefix(QUOTED_OFFSET) {
                Some(text) => interval_with_units(text).unwrap_or_else(|| text.to_owned()),
                None if !matches!(key, DataType::Timestamp(..)) => format!("{text} days"),
                None => {
                    return plan_err!(
                        "the offset {text} of a RANGE frame on times has no unit\nwrite INTERVAL '{text} seconds' or INTERVAL '{text} days'"
                    );
                }
            };
            let seconds = IntervalParseConfig::new(IntervalUnit::Second);
            let interval = parse_interval_month_day_nano_config(&text, seconds)?;
            **offset = ScalarValue::IntervalMonthDayNano(Some(interval));
        }
        if let ScalarValue::IntervalMonthDayNano(Some(interval)) = offset {
            if interval_length(*interval) < 0 {
                return negative();
            }
            longest = longest.max(interval_length(*interval));
        }
    }
    Ok(longest)
}

/// Writes offsets as plain numbers, and returns the most places that one has.
fn read_numbers(offsets: &mut [&mut ScalarValue]) -> Result<i8> {
    let mut places = 0;
    for offset in offsets {
        let Some(text) = plain_text(offset) else { continue };
        let Some(own) = fraction_digits(text) else {
            return plan_err!(
                "the offset `{text}` of a RANGE frame on numbers is not a number\nfor an interval, order by a date or a timestamp"
            );
        };
        if text.starts_with('-') {
            return negative();
        }
        places = places.max(own);
        **offset = without_exponent(text).unwrap_or_else(|| text.to_owned()).into();
    }
    Ok(i8::try_from(places).unwrap_or(i8::MAX).min(DECIMAL128_MAX_SCALE))
}

fn plain_text(offset: &ScalarValue) -> Option<&str> {
    Some(offset.try_as_str()??.trim_start_matches(QUOTED_OFFSET).trim())
}

/// Makes a key fail if a number of days or months leads from it to a local time that its zone skips or repeats. The frame would be unbounded.
fn check_local_bounds(key: &mut Sort, frame: &WindowFrame) {
    use WindowFrameBound::{Following, Preceding};
    for bound in [&frame.start_bound, &frame.end_bound] {
        if let Preceding(offset) | Following(offset) = bound
            && let ScalarValue::IntervalMonthDayNano(Some(interval)) = *offset
            && (interval.months, interval.days) != (0, 0)
        {
            let is_earlier = matches!(bound, Preceding(_)) == key.asc;
            let check = move |times: &[ArrayRef]| {
                let step = if is_earlier { numeric::sub } else { numeric::add };
                if step(&times[0], &IntervalMonthDayNanoArray::new_scalar(interval)).is_ok() {
                    return Ok(Arc::clone(&times[0]));
                }
                exec_err!(
                    "a bound of a RANGE frame is a local time at which the clocks change\n\
                     give the offset in hours, or order by the local time with AT TIME ZONE"
                )
            };
            let name = format!("bounded({is_earlier}, {})", format_interval(interval));
            let function =
                scalar_function(&name, Signature::any(1, Volatility::Immutable), None, check);
            key.expr = function.call(vec![std::mem::take(&mut key.expr)]);
        }
    }
}

fn negative<T>() -> Result<T> {
    plan_err!("the offset of a RANGE frame cannot be negative\nexchange PRECEDING and FOLLOWING")
}
