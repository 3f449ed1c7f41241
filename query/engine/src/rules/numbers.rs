//! Adds `sign`, `true_divide`, exact logarithms, and the product and the quotient of an interval and a number, which `DataFusion` lacks.

use std::f64::consts::LN_2;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, IntervalMonthDayNanoArray};
use datafusion::arrow::compute::binary;
use datafusion::arrow::datatypes::{
    DataType, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
};
use datafusion::common::{DFSchema, Result, exec_datafusion_err, exec_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::{
    Expr, ExprSchemable as _, Operator, ScalarUDF, Signature, Volatility, cast, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::differences::as_interval;
use super::quotients::{LEAST_DIVIDEND_PLACES, with_scale};
use crate::function::{conversion, scalar_function};

pub(super) const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

/// The function that is `/`, except that a quotient of integers is a decimal. It is planned as an operator with this name.
pub const TRUE_DIVIDE: &str = "true_divide";

/// Returns the function that gives a call of [`TRUE_DIVIDE`] its column name.
pub(crate) fn true_divide() -> ScalarUDF {
    scalar_function(TRUE_DIVIDE, Signature::any(2, Volatility::Immutable), None, |_| {
        exec_err!("{TRUE_DIVIDE} is not available here")
    })
}

pub(crate) fn sign() -> ScalarUDF {
    conversion("sign", [DataType::Float64, DataType::Int64], |values| {
        let sign = |it: f64| i64::from(it > 0.0) - i64::from(it < 0.0);
        Ok(Arc::new(values.as_primitive::<Float64Type>().unary::<_, Int64Type>(sign)))
    })
}

/// Returns the replacement of a call of a function of doubles, if the built-in one is inexact.
pub(super) fn replace(call: &ScalarFunction) -> Option<Expr> {
    Some(match (call.name(), &call.args[..]) {
        ("log", [value]) => logarithm(lit(10.0), value.clone()),
        ("log", [base, value]) => logarithm(base.clone(), value.clone()),
        (name @ ("asinh" | "acosh"), [value]) => inverse_hyperbolic(name, value.clone()),
        _ => return None,
    })
}

/// Returns a logarithm that is exact for a power of its base. That of `DataFusion` puts 1,000 below 10 to the power of 3.
pub(super) fn logarithm(base: Expr, value: Expr) -> Expr {
    let signature = Signature::uniform(2, vec![DataType::Float64], Volatility::Immutable);
    let function = scalar_function("logarithm", signature, Some(DataType::Float64), |operands| {
        let [bases, values] = [0, 1].map(|at| operands[at].as_primitive::<Float64Type>());
        let each = |base: f64, value: f64| {
            let near = value.log10() / base.log10();
            let is_power = base.powf(near.round()).total_cmp(&value).is_eq();
            if is_power { near.round() } else { near }
        };
        Ok(Arc::new(binary::<_, _, _, Float64Type>(bases, values, each)?))
    });
    function.call([base, value].map(|it| cast(it, DataType::Float64)).into())
}

/// Returns `asinh` or `acosh` of a value. Those of the standard library overflow for the largest doubles.
fn inverse_hyperbolic(name: &str, value: Expr) -> Expr {
    let near = if name == "asinh" { f64::asinh } else { f64::acosh };
    // Both functions are the logarithm of twice a large argument.
    let each = move |it: f64| {
        if it.abs() > 1e300 { near(it / 4.0) + (2.0 * LN_2).copysign(it) } else { near(it) }
    };
    let convert = move |all: &ArrayRef| -> Result<ArrayRef> {
        Ok(Arc::new(all.as_primitive::<Float64Type>().unary::<_, Float64Type>(each)))
    };
    conversion(&format!("wide_{name}"), [DataType::Float64, DataType::Float64], convert)
        .call(vec![cast(value, DataType::Float64)])
}

/// Replaces the operator [`TRUE_DIVIDE`] with `/`.
pub(super) fn keep_fraction(expr: &mut RawBinaryExpr, schema: &DFSchema) {
    let is_integer = |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_integer());
    if matches!(&expr.op, BinaryOperator::Custom(name) if name == TRUE_DIVIDE) {
        expr.op = BinaryOperator::Divide;
        if is_integer(&expr.right) && is_integer(&expr.left) {
            expr.left = with_scale(std::mem::take(&mut expr.left), LEAST_DIVIDEND_PLACES, schema);
        }
    }
}

/// Plans an operator if it multiplies or divides an interval by a number.
pub(super) fn scaled_interval(expr: &RawBinaryExpr, schema: &DFSchema) -> Option<Expr> {
    // The type of a long chain of products takes long to compute, and is never an interval.
    let is_interval = |it: &Expr| match it {
        Expr::BinaryExpr(it) if !matches!(it.op, Operator::Plus | Operator::Minus) => false,
        _ => matches!(it.get_type(schema), Ok(DataType::Interval(_) | DataType::Duration(_))),
    };
    let (interval, number) = match expr.op {
        BinaryOperator::Multiply if is_interval(&expr.right) => (&expr.right, &expr.left),
        BinaryOperator::Multiply | BinaryOperator::Divide if is_interval(&expr.left) => {
            (&expr.left, &expr.right)
        }
        _ => return None,
    };
    number.get_type(schema).ok().filter(|it| it.is_numeric() || it.is_null())?;
    let is_quotient = expr.op == BinaryOperator::Divide;
    let name = if is_quotient { "divide_interval" } else { "multiply_interval" };
    let signature = Signature::exact(vec![INTERVAL, DataType::Float64], Volatility::Immutable);
    let function = scalar_function(name, signature, Some(INTERVAL), move |operands| {
        let intervals = operands[0].as_primitive::<IntervalMonthDayNanoType>().iter();
        let results = intervals.zip(operands[1].as_primitive::<Float64Type>()).map(|pair| {
            let (Some(interval), Some(number)) = pair else { return Ok(None) };
            if is_quotient && number == 0.0 {
                return exec_err!("division by zero");
            }
            let result =
                scale_interval(interval, |it| if is_quotient { it / number } else { it * number });
            result.map(Some).ok_or_else(|| exec_datafusion_err!("the interval is out of range"))
        });
        Ok(Arc::new(results.collect::<Result<IntervalMonthDayNanoArray>>()?))
    });
    Some(
        function.call(vec![
            as_interval(interval.clone(), schema),
            cast(number.clone(), DataType::Float64),
        ]),
    )
}

/// Multiplies or divides each part. The fraction of a month goes to the days, and that of a day to the time, which is rounded
/// to microseconds unless it has nanoseconds. Returns `None` if the result is out of range.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "the casts saturate, and the conversions after them fail"
)]
pub fn scale_interval(
    interval: IntervalMonthDayNano,
    scaled: impl Fn(f64) -> f64,
) -> Option<IntervalMonthDayNano> {
    let rounded = |it: f64| (it * 1e6).round_ties_even() / 1e6;
    let (months, days) = (scaled(interval.months.into()), scaled(interval.days.into()));
    let more_days = rounded(months.fract() * 30.0);
    let seconds = rounded((days.fract() + more_days.fract()) * 86_400.0);
    let days = days.trunc() + more_days.trunc() + (seconds / 86_400.0).trunc();
    let unit_ns = if interval.nanoseconds % 1000 == 0 { 1000 } else { 1 };
    let time = scaled((interval.nanoseconds / unit_ns) as f64)
        + seconds % 86_400.0 * (1e9 / unit_ns as f64);
    let whole = |it: f64| it.is_finite().then_some(it as i128);
    Some(IntervalMonthDayNano::new(
        whole(months)?.try_into().ok()?,
        whole(days)?.try_into().ok()?,
        whole(time.round_ties_even())?.checked_mul(unit_ns.into())?.try_into().ok()?,
    ))
}
