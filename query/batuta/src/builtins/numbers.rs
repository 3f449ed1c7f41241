//! The functions on numbers, and the namespace `math`.

use std::cmp::Ordering;

use num_bigint::BigInt;
use num_integer::Integer as _;

use super::{Builtin, binary, chain, fold, test, unary, variadic};
use crate::decimal;
use crate::error::{Result, error};
use crate::meter::Meter;
use crate::number::{self, ADD, MULTIPLY, Rational, SUBTRACT, to_float};
use crate::value::Value;

const ZERO: &Value = &Value::Int(0);

pub(super) static FUNCTIONS: &[Builtin] = &[
    fold("+", 0, Some(0), |a, b, meter| ADD.apply(a, b, meter)),
    fold("-", 1, Some(0), |a, b, meter| SUBTRACT.apply(a, b, meter)),
    fold("*", 0, Some(1), |a, b, meter| MULTIPLY.apply(a, b, meter)),
    fold("/", 1, Some(1), number::divide),
    binary("quot", number::quotient),
    binary("rem", number::remainder),
    binary("mod", number::modulo),
    unary("inc", |v, meter| ADD.apply(v, &Value::Int(1), meter)),
    unary("dec", |v, meter| ADD.apply(v, &Value::Int(-1), meter)),
    unary("abs", |v, meter| match v {
        Value::Float(float) => Ok(float.get().abs().into()),
        _ if holds(v, ZERO, Ordering::is_lt, meter)?.is_truthy() => SUBTRACT.apply(ZERO, v, meter),
        _ => Ok(v.clone()),
    }),
    fold("min", 1, None, |a, b, meter| extreme(a, b, Ordering::Less, meter)),
    fold("max", 1, None, |a, b, meter| extreme(a, b, Ordering::Greater, meter)),
    chain("==", |a, b, meter| holds(a, b, Ordering::is_eq, meter)),
    chain("<", |a, b, meter| holds(a, b, Ordering::is_lt, meter)),
    chain("<=", |a, b, meter| holds(a, b, Ordering::is_le, meter)),
    chain(">", |a, b, meter| holds(a, b, Ordering::is_gt, meter)),
    chain(">=", |a, b, meter| holds(a, b, Ordering::is_ge, meter)),
    unary("zero?", |v, meter| holds(v, ZERO, Ordering::is_eq, meter)),
    unary("pos?", |v, meter| holds(v, ZERO, Ordering::is_gt, meter)),
    unary("neg?", |v, meter| holds(v, ZERO, Ordering::is_lt, meter)),
    unary("even?", |v, _| is_even(v).map(Value::from)),
    unary("odd?", |v, _| Ok((!is_even(v)?).into())),
    unary("NaN?", |v, meter| Ok(to_float(v, meter)?.is_nan().into())),
    unary("infinite?", |v, meter| Ok(to_float(v, meter)?.is_infinite().into())),
    test("number?", is_number),
    test("integer?", is_integer),
    test("int?", |v| is_integer(v) && v.as_int().is_ok()),
    test("float?", |v| matches!(v, Value::Float(_))),
    test("double?", |v| matches!(v, Value::Float(_))),
    test("rational?", |v| matches!(v, Value::Int(_) | Value::Rational(_))),
    test("ratio?", |v| matches!(v, Value::Rational(_)) && !is_whole(v) && !v.is_decimal()),
    test("decimal?", Value::is_decimal),
    unary("numerator", |v, _| part(v, |ratio| &ratio.numerator)),
    unary("denominator", |v, _| part(v, |ratio| &ratio.denominator)),
    unary("double", |v, meter| real(v, |x| x, meter)),
    unary("bigdec", decimal::convert),
    variadic("round", 1, 2, decimal::round),
    unary("bigint", number::truncate),
    unary("long", narrow::<i64>),
    unary("int", narrow::<i32>),
    fold("bit-and", 2, None, |a, b, _| bits(a, b, |a, b| a & b)),
    fold("bit-or", 2, None, |a, b, _| bits(a, b, |a, b| a | b)),
    fold("bit-xor", 2, None, |a, b, _| bits(a, b, |a, b| a ^ b)),
    unary("bit-not", |v, _| Ok(Value::Int(!v.as_int()?))),
    binary("bit-shift-left", |a, b, _| bits(a, b, |a, b| a << (b & 63))),
    binary("bit-shift-right", |a, b, _| bits(a, b, |a, b| a >> (b & 63))),
    binary("unsigned-bit-shift-right", |a, b, _| {
        bits(a, b, |a, b| (a.cast_unsigned() >> (b & 63)).cast_signed())
    }),
    unary("math/sqrt", |v, meter| real(v, f64::sqrt, meter)),
    unary("math/exp", |v, meter| real(v, f64::exp, meter)),
    unary("math/log", |v, meter| real(v, f64::ln, meter)),
    unary("math/log10", |v, meter| real(v, f64::log10, meter)),
    unary("math/sin", |v, meter| real(v, f64::sin, meter)),
    unary("math/cos", |v, meter| real(v, f64::cos, meter)),
    unary("math/tan", |v, meter| real(v, f64::tan, meter)),
    unary("math/floor", |v, meter| real(v, f64::floor, meter)),
    unary("math/ceil", |v, meter| real(v, f64::ceil, meter)),
    unary("math/round", |v, meter| {
        let half_up = |x: f64| x.floor() + f64::from(x - x.floor() >= 0.5);
        number::truncate(&real(v, half_up, meter)?, meter)
    }),
    binary("math/pow", |a, b, meter| {
        Ok(Value::from(to_float(a, meter)?.powf(to_float(b, meter)?)))
    }),
    binary("math/atan2", |a, b, meter| {
        Ok(Value::from(to_float(a, meter)?.atan2(to_float(b, meter)?)))
    }),
];

pub(super) fn is_number(value: &Value) -> bool {
    matches!(value, Value::Int(_) | Value::Float(_) | Value::Rational(_))
}

pub(super) fn is_whole(value: &Value) -> bool {
    matches!(value, Value::Int(_)) || matches!(value, Value::Rational(exact) if exact.is_whole())
}

fn is_integer(value: &Value) -> bool {
    is_whole(value) && !value.is_decimal()
}

fn is_even(value: &Value) -> Result<bool> {
    match value {
        Value::Int(int) => Ok(int.is_even()),
        Value::Rational(exact) if exact.is_whole() => Ok(exact.numerator.is_even()),
        _ => Err(value.expected("an integer")),
    }
}

#[inline]
fn holds(a: &Value, b: &Value, relation: fn(Ordering) -> bool, meter: &mut Meter) -> Result<Value> {
    Ok(number::compare(a, b, meter)?.is_some_and(relation).into())
}

/// Returns `a` if its order relative to `b` is `side`, and otherwise `b`. A NaN wins.
fn extreme(a: &Value, b: &Value, side: Ordering, meter: &mut Meter) -> Result<Value> {
    let is_nan = a.float().is_some_and(f64::is_nan);
    Ok(if number::compare(a, b, meter)? == Some(side) || is_nan { a } else { b }.clone())
}

fn part(value: &Value, select: fn(&Rational) -> &BigInt) -> Result<Value> {
    match value {
        Value::Rational(ratio) if !ratio.is_whole() => number::integer(select(ratio).clone()),
        _ => Err(value.expected("a ratio")),
    }
}

/// Rounds a number toward zero, or returns the code of a character. The result must fit `T`.
fn narrow<T: TryFrom<i64>>(value: &Value, meter: &mut Meter) -> Result<Value> {
    let whole = match value {
        Value::Char(c) => Value::Int(u32::from(c.get()).into()),
        _ => number::truncate(value, meter)?,
    };
    match whole {
        Value::Int(int) if T::try_from(int).is_ok() => Ok(whole),
        _ => Err(error!(Arithmetic, "{value} does not fit {} bits", 8 * size_of::<T>())),
    }
}

#[inline]
fn bits(a: &Value, b: &Value, operation: fn(i64, i64) -> i64) -> Result<Value> {
    Ok(Value::Int(operation(a.as_int()?, b.as_int()?)))
}

fn real(value: &Value, function: fn(f64) -> f64, meter: &mut Meter) -> Result<Value> {
    Ok(Value::from(function(to_float(value, meter)?)))
}
