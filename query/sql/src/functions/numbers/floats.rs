//! Functions of `double precision`. Where IEEE 754 gives NaN or an infinity for finite arguments, most of them fail.
#![expect(clippy::float_cmp, reason = "the special cases are exact values")]

use std::f64::consts::PI;
use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::Float64Type;
use pyralog_values::column::canonical;
use pyralog_values::{Datum, Error, Numeric, Result};

use crate::functions::{Functions, from_datafusion};

type Total = fn(f64) -> f64;
type Partial = fn(f64) -> Result<Datum<'static>>;

const RADIANS_PER_DEGREE: f64 = PI / 180.0;

/// The functions that never fail.
const TOTAL: [(&str, Total); 16] = [
    ("-", |it| -it),
    ("abs", f64::abs),
    ("sign", |it| if it == 0.0 || it.is_nan() { 0.0 } else { it.signum() }),
    ("ceil", f64::ceil),
    ("floor", f64::floor),
    ("round", f64::round_ties_even),
    ("trunc", f64::trunc),
    ("cbrt", f64::cbrt),
    ("||/", f64::cbrt),
    ("radians", |it| it * RADIANS_PER_DEGREE),
    ("atan", f64::atan),
    ("atand", |it| it.atan() / (PI / 4.0) * 45.0),
    ("sinh", f64::sinh),
    ("cosh", f64::cosh),
    ("tanh", f64::tanh),
    ("asinh", f64::asinh),
];

/// The functions whose argument is out of range if the result is NaN.
const RESTRICTED: [(&str, Total); 14] = [
    ("sin", f64::sin),
    ("cos", f64::cos),
    ("tan", f64::tan),
    ("cot", |it| 1.0 / it.tan()),
    ("asin", f64::asin),
    ("acos", f64::acos),
    ("acosh", f64::acosh),
    ("atanh", f64::atanh),
    ("sind", sine),
    ("cosd", cosine),
    ("tand", |it| sine(it) / cosine(it)),
    ("cotd", |it| cosine(it) / sine(it)),
    ("asind", |it| if it.abs() == 0.5 { it * 60.0 } else { it.asin() / (PI / 2.0) * 90.0 }),
    ("acosd", |it| if it.abs() == 0.5 { 90.0 - it * 60.0 } else { it.acos() / (PI / 2.0) * 90.0 }),
];

const PARTIAL: [(&str, Partial); 7] = [
    ("sqrt", square_root),
    ("|/", square_root),
    ("exp", |it| nonzero(it.exp(), &[it])),
    ("ln", |it| logarithm(it, f64::ln)),
    ("log10", |it| logarithm(it, f64::log10)),
    ("log2", |it| logarithm(it, f64::log2)),
    ("degrees", |it| finite(it / RADIANS_PER_DEGREE, &[it])),
];

pub(super) fn declare(all: &mut Functions) {
    for (name, function) in TOTAL {
        all.batch(&format!("{name}(float8) float8"), move |_, arguments, rows| {
            let values = arguments[0].to_array(rows).map_err(from_datafusion)?;
            Ok(Arc::new(
                values
                    .as_primitive::<Float64Type>()
                    .unary::<_, Float64Type>(|it| canonical(function(it))),
            ))
        });
        if matches!(name, "-" | "abs") {
            all.row(
                &format!("{name}(float4) float4"),
                move |it| Ok(function(it[0].float()).into()),
            );
        }
    }
    for (name, function) in RESTRICTED {
        all.row(&format!("{name}(float8) float8"), move |it| match function(it[0].float()) {
            result if result.is_nan() && !it[0].float().is_nan() => {
                Err(Error::new("22003", "input is out of range"))
            }
            result => Ok(result.into()),
        })
        .partial();
    }
    for (name, function) in PARTIAL {
        all.row(&format!("{name}(float8) float8"), move |it| function(it[0].float())).partial();
    }
    all.row("power(float8, float8) float8", |it| power(it[0].float(), it[1].float())).partial();
    all.row("atan2(float8, float8) float8", |it| Ok(it[0].float().atan2(it[1].float()).into()));
    all.row("atan2d(float8, float8) float8", |it| {
        Ok((it[0].float().atan2(it[1].float()) / (PI / 4.0) * 45.0).into())
    });
    all.row("pi() float8", |_| Ok(PI.into()));
    all.row("random() float8", |_| Ok(fastrand::f64().into())).volatile();
    all.row("isnan(float8) bool", |it| Ok(it[0].float().is_nan().into()));
    all.row("iszero(float8) bool", |it| Ok((it[0].float() == 0.0).into()));
    all.row_with_nulls("nanvl(float8, float8) float8", |it| {
        Ok(it.at(matches!(it[0], Datum::Float(first) if first.is_nan()).into()).clone())
    });
    all.row("float8send(float8) bytea", |it| Ok(it[0].float().to_be_bytes().to_vec().into()));
    all.row("width_bucket(float8, float8, float8, int4) int4", |it| {
        let ([value, low, high], count) = ([0, 1, 2].map(|at| it[at].float()), it[3].int());
        // Halving is exact, and keeps the differences finite.
        let index =
            Numeric::from(count).to_f64() * ((value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0));
        super::bucket([value, low, high].map(Numeric::from_f64).each_ref(), count, || {
            Ok(Numeric::from_f64(index.floor()))
        })
    })
    .partial();
}

/// Returns a result, unless it is infinite although all arguments are finite.
pub(super) fn finite(result: f64, arguments: &[f64]) -> Result<Datum<'static>> {
    if result.is_infinite() && arguments.iter().all(|it| it.is_finite()) {
        return Err(Error::new("22003", "value out of range: overflow"));
    }
    Ok(result.into())
}

/// Works like [`finite`], and also rejects 0 unless an argument is 0 or infinite.
pub(super) fn nonzero(result: f64, arguments: &[f64]) -> Result<Datum<'static>> {
    if result == 0.0 && arguments.iter().all(|it| it.is_finite() && *it != 0.0) {
        return Err(Error::new("22003", "value out of range: underflow"));
    }
    finite(result, arguments)
}

fn square_root(value: f64) -> Result<Datum<'static>> {
    if value < 0.0 {
        Err(Error::new("2201F", "cannot take square root of a negative number"))
    } else {
        Ok(value.sqrt().into())
    }
}

fn logarithm(value: f64, function: Total) -> Result<Datum<'static>> {
    if value <= 0.0 {
        return Err(Error::new(
            "2201E",
            format!(
                "cannot take logarithm of {}",
                if value == 0.0 { "zero" } else { "a negative number" }
            ),
        ));
    }
    Ok(function(value).into())
}

fn power(base: f64, exponent: f64) -> Result<Datum<'static>> {
    if base == 0.0 && exponent < 0.0 {
        return Err(Error::new("2201F", "zero raised to a negative power is undefined"));
    } else if base < 0.0 && exponent.floor() < exponent {
        return Err(Error::new(
            "2201F",
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    nonzero(base.powf(exponent), &[base, exponent])
}

/// Returns the sine of degrees, which is exact for multiples of 30 that have a rational sine.
fn sine(degrees: f64) -> f64 {
    let turn = degrees.abs() % 360.0;
    let half = turn % 180.0;
    let angle = if half > 90.0 { 180.0 - half } else { half };
    let magnitude = match angle {
        30.0 => 0.5,
        ..=45.0 => (angle * RADIANS_PER_DEGREE).sin(),
        _ => ((90.0 - angle) * RADIANS_PER_DEGREE).cos(),
    };
    // The sign of a zero is that of the angles before it, which decides the sign of an infinite tangent.
    if (turn > 180.0) == (degrees < 0.0) { magnitude } else { -magnitude }
}

fn cosine(degrees: f64) -> f64 {
    let turn = degrees.abs() % 360.0;
    sine(90.0 - if turn > 180.0 { 360.0 - turn } else { turn })
}
