//! Corrects the rounding of literals, doubles, long integers and timestamps.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Float64Array};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Float64Type, Int64Type, TimeUnit, TimestampMicrosecondType,
};
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::logical_expr::{
    Cast, Expr, ExprSchemable as _, LogicalPlan, Signature, TryCast, Volatility, cast, try_cast,
};

use super::arithmetic::Step;
use super::{input_schema, rewrite_expressions};
use crate::function::{conversion, invoke, scalar_function};

/// Rewrites a node before types are coerced, while all casts are explicit.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        round_timestamp(&mut expr, &schema);
        let Expr::ScalarFunction(call) = &mut expr else { return Ok(expr) };
        // The type of `round(decimal, places)` depends on whether `places` is a literal, so coercion must not wrap it in a cast.
        if let ("round", [_, Expr::Literal(places, _)]) = (call.func.name(), &mut call.args[..])
            && places.data_type().is_integer()
        {
            *places = places.cast_to(&DataType::Int32)?;
        }
        Ok(expr)
    })
}

/// Keeps the type of `round(decimal, places)` when the optimizer folds `places` into a literal. It needs coerced types.
pub(super) fn with_fixed_type(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ("round", [_, places]) = (call.name(), &call.args[..]) else { return None };
    let result =
        expr.get_type(schema).ok().filter(|it| it.is_decimal() && places.as_literal().is_none())?;
    let (round, signature) = (Arc::clone(&call.func), Signature::any(2, Volatility::Immutable));
    let function = scalar_function("round_to", signature, Some(result.clone()), move |arguments| {
        invoke(&round, arguments, result.clone())
    });
    Some(function.call(call.args.clone()))
}

/// Replaces `round` and `trunc` of a double to a number of places, which overflow if there are many. It needs coerced types.
pub(super) fn round_double(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let (name @ ("round" | "trunc"), [value, places]) = (call.name(), &call.args[..]) else {
        return None;
    };
    if value.get_type(schema).ok()? != DataType::Float64 {
        return None;
    }
    let (is_nearest, is_literal) = (name == "round", value.as_literal().is_some());
    let each = move |value: f64, places: i64| {
        let places = i16::try_from(places).unwrap_or(if places < 0 { i16::MIN } else { i16::MAX });
        let exact = is_literal.then(|| round_digits(value, places.into(), is_nearest)).flatten();
        exact.unwrap_or_else(|| round_scaled(value, places.into(), is_nearest))
    };
    let all = move |arguments: &[ArrayRef]| -> Result<ArrayRef> {
        let values = arguments[0].as_primitive::<Float64Type>();
        let places = arguments[1].as_primitive::<Int64Type>();
        let rounded: Float64Array = compute::binary(values, places, each)?;
        Ok(Arc::new(rounded))
    };
    let name = format!("{name}_{}", if is_literal { "digits" } else { "double" });
    let signature =
        Signature::exact(vec![DataType::Float64, DataType::Int64], Volatility::Immutable);
    let function = scalar_function(&name, signature, Some(DataType::Float64), all);
    Some(function.call(vec![value.clone(), cast(places.clone(), DataType::Int64)]))
}

fn round_scaled(value: f64, places: i32, is_nearest: bool) -> f64 {
    let factor = 10_f64.powi(places);
    let scaled = value * factor;
    // Such a product has no fraction to remove.
    if scaled.is_nan() || scaled.abs() >= 1.0 / f64::EPSILON {
        return value;
    }
    let whole = if is_nearest { scaled.round() } else { scaled.trunc() };
    if factor > 0.0 { whole / factor } else { whole }
}

/// Rounds or truncates the shortest text of a double. Returns `None` if it is not finite.
fn round_digits(value: f64, places: i32, is_nearest: bool) -> Option<f64> {
    let text = format!("{:e}", value.abs()).replace('.', "");
    let (digits, exponent) = text.split_once('e')?;
    let own_places = i32::try_from(digits.len()).ok()? - 1 - exponent.parse::<i32>().ok()?;
    let Ok(dropped) = u32::try_from(own_places - places) else { return Some(value) };
    let Some(unit) = 10_u64.checked_pow(dropped) else { return Some(0.0) };
    let kept = (digits.parse::<u64>().ok()? + if is_nearest { unit / 2 } else { 0 }) / unit;
    let sign = if value < 0.0 && kept > 0 { "-" } else { "" };
    format!("{sign}{kept}e{}", -places).parse().ok()
}

/// Removes the detour through a double from `CAST(trunc(n) AS BIGINT)`. It needs the coerced type of `n`.
pub(super) fn keep_integers(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        if let Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field }) = &mut expr
            && (field.data_type().is_integer() || field.data_type().is_decimal())
            && let Expr::ScalarFunction(call) = &**value
            && let [Expr::Cast(double)] = &call.args[..]
            && let Some(integer) = Step::FitsDouble.argument(&double.expr)
            && integer.get_type(&schema)?.is_integer()
        {
            **value = integer.clone();
        }
        Ok(expr)
    })
}

/// Fails if an array or its lists have an integer that a double cannot hold.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "this detects the loss"
)]
pub(super) fn check_fits_double(values: &ArrayRef) -> Result<()> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        return check_fits_double(lists.values());
    }
    if values.data_type().is_integer() {
        let integers = compute::cast(values, &DataType::Decimal128(20, 0))?;
        let mut integers = integers.as_primitive::<Decimal128Type>().iter().flatten();
        if let Some(integer) = integers.find(|it| *it as f64 as i128 != *it) {
            return exec_err!(
                "the result is a DOUBLE, which cannot hold all digits of {integer}\n\
                 cast the integer to DECIMAL(20, 0) to keep them, or to DOUBLE"
            );
        }
    }
    Ok(())
}

/// Makes a cast to a timestamp in seconds or milliseconds round. A tie goes away from 1970, as in `DuckDB`.
fn round_timestamp(expr: &mut Expr, schema: &DFSchema) {
    use TimeUnit::{Microsecond, Millisecond, Second};
    let convert = if matches!(expr, Expr::Cast(_)) { cast } else { try_cast };
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) =
        expr
    else {
        return;
    };
    let DataType::Timestamp(unit @ (Second | Millisecond), zone) = field.data_type() else {
        return;
    };
    let zone = match value.get_type(schema) {
        Ok(DataType::Timestamp(from, zone)) if from > *unit => zone,
        Ok(from) if from.is_string() => zone.clone(),
        _ => return,
    };
    let step: i64 = if *unit == Second { 1_000_000 } else { 1000 };
    let fine = DataType::Timestamp(Microsecond, zone);
    let round =
        conversion(&format!("round_time_{step}"), [fine.clone(), fine.clone()], move |all| {
            let nearest = |it: i64| it.saturating_add(it.signum() * step / 2) / step * step;
            let times = all.as_primitive::<TimestampMicrosecondType>();
            let times = times.unary::<_, TimestampMicrosecondType>(nearest);
            Ok(Arc::new(times.with_data_type(all.data_type().clone())))
        });
    **value = round.call(vec![convert(std::mem::take(&mut **value), fine)]);
}
