//! Arithmetic on integers, ratios, decimals and floats.
//!
//! Integers never wrap: a result that does not fit 64 bits becomes a [`Rational`], and a rational that fits becomes an integer
//! again, unless it is a [decimal](crate::decimal). An operation with a float yields a float.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use num_bigint::BigInt;
use num_integer::Integer as _;
use num_traits::{FromPrimitive as _, One as _, Signed as _, ToPrimitive as _, Zero as _};

use crate::error::{Error, Result, error};
use crate::limits::{DECIMAL_PLACES_MAX, INTEGER_BITS_MAX};
use crate::memory::Charge;
use crate::meter::Meter;
use crate::value::Value;

/// An exact number in lowest terms, with a positive denominator.
#[derive(Clone, Debug)]
pub struct Rational {
    pub(crate) numerator: BigInt,
    pub(crate) denominator: BigInt,
    /// The places after the point, if the number is a decimal.
    pub(crate) places: Option<usize>,
    _charge: Charge,
}

impl Rational {
    pub(crate) fn is_whole(&self) -> bool {
        self.denominator.is_one()
    }

    pub(crate) fn to_int(&self) -> Option<i64> {
        self.numerator.to_i64().filter(|_| self.is_whole())
    }

    /// Returns the digits of a decimal and then `suffix`. Other numbers, and decimals whose digits repeat, are integers or fractions.
    pub(crate) fn to_text(&self, suffix: &str, meter: &mut Meter) -> Result<String> {
        if self.places.is_some()
            && let Some(digits) = self.to_digits(meter)?
        {
            return Ok(digits + suffix);
        }
        meter.charge(self.words().pow(2) / 4)?;
        let Self { numerator, denominator, .. } = self;
        Ok(if self.is_whole() {
            numerator.to_string()
        } else {
            format!("{numerator}/{denominator}")
        })
    }

    fn new(numerator: BigInt, denominator: BigInt) -> Self {
        let bytes = 8 * (words(&numerator) + words(&denominator));
        Self { numerator, denominator, places: None, _charge: Charge::new(bytes) }
    }

    pub(crate) fn words(&self) -> usize {
        words(&self.numerator) + words(&self.denominator)
    }

    /// Returns the nearest float.
    fn nearest_float(&self) -> f64 {
        // Scale the quotient to at least 64 bits, and set its last bit if it is inexact, so that it is rounded only once.
        let shift =
            65 + self.denominator.bits().cast_signed() - self.numerator.bits().cast_signed();
        let dividend = self.numerator.magnitude() << shift.max(0);
        let (mut quotient, rest) =
            dividend.div_rem(&(self.denominator.magnitude() << (-shift).max(0)));
        quotient.set_bit(0, quotient.is_odd() || !rest.is_zero());
        // The scale is applied in two parts, because it can be out of range although the result is not.
        let scale = |bits: i64| 2_f64.powi(i32::try_from(-bits).unwrap_or(0));
        let size =
            quotient.to_f64().unwrap_or(f64::NAN) * scale(shift / 2) * scale(shift - shift / 2);
        if self.numerator.is_negative() { -size } else { size }
    }
}

/// The implementations of an arithmetic operation.
pub(crate) struct Operation {
    /// Returns `None` if the result is not an `i64`.
    pub(crate) int: fn(i64, i64) -> Option<i64>,
    pub(crate) float: fn(f64, f64) -> f64,
    /// Takes `[a, b, c, d]` for the operands a/b and c/d, and returns a numerator and a denominator.
    exact: fn([&BigInt; 4]) -> (BigInt, BigInt),
    /// Takes the places of both operands if one is a decimal, and returns those of the result, as Java's `BigDecimal` does.
    places: fn(usize, usize) -> Option<usize>,
}

impl Operation {
    #[expect(clippy::inline_always, reason = "the call of `int` is then direct")]
    #[inline(always)]
    pub(crate) fn apply(&self, a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
        match (a, b) {
            (Value::Int(a), Value::Int(b)) if let Some(int) = (self.int)(*a, *b) => {
                Ok(Value::Int(int))
            }
            _ => self.apply_general(a, b, meter),
        }
    }

    fn apply_general(&self, a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
        if is_float(a) || is_float(b) {
            return Ok(Value::from((self.float)(to_float(a, meter)?, to_float(b, meter)?)));
        }
        let (numerator, denominator) = with_exact(a, b, meter, self.exact)?;
        let result = ratio(numerator, denominator, meter)?;
        let places = match (places(a), places(b)) {
            (None, None) => None,
            (a, b) => (self.places)(a.unwrap_or(0), b.unwrap_or(0)),
        };
        match places {
            Some(places) => with_places(&result, places),
            None => Ok(result),
        }
    }
}

pub(crate) const ADD: Operation = Operation {
    int: i64::checked_add,
    float: |a, b| a + b,
    exact: |[a, b, c, d]| (a * d + c * b, b * d),
    places: most_places,
};

pub(crate) const SUBTRACT: Operation = Operation {
    int: i64::checked_sub,
    float: |a, b| a - b,
    exact: |[a, b, c, d]| (a * d - c * b, b * d),
    places: most_places,
};

pub(crate) const MULTIPLY: Operation = Operation {
    int: i64::checked_mul,
    float: |a, b| a * b,
    exact: |[a, b, c, d]| (a * c, b * d),
    places: |a, b| Some(a + b),
};

pub(crate) fn divide(a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
    let int = |a: i64, b| a.checked_div(b).filter(|quotient| quotient * b == a);
    let exact = |[a, b, c, d]: [&BigInt; 4]| (a * d, b * c);
    let places = |a: usize, b| Some(a.saturating_sub(b));
    Operation { int, float: |a, b| a / b, exact, places }.apply(a, b, meter)
}

pub(crate) fn quotient(a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
    let exact = |[a, b, c, d]: [&BigInt; 4]| (a * d / (b * c), BigInt::one());
    // Adding zero turns a negative zero into a positive one.
    let float = |a: f64, b: f64| (a / b).trunc() + 0.0;
    Operation { int: i64::checked_div, float, exact, places: |_, _| None }.apply(
        a,
        divisor(b)?,
        meter,
    )
}

pub(crate) fn remainder(a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
    let exact = |[a, b, c, d]: [&BigInt; 4]| (a * d % (b * c), b * d);
    let float = |a: f64, b: f64| a % b + 0.0;
    Operation { int: i64::checked_rem, float, exact, places: most_places }.apply(
        a,
        divisor(b)?,
        meter,
    )
}

pub(crate) fn modulo(a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
    let int =
        |a: i64, b| a.checked_rem(b).map(|r| if r != 0 && (r < 0) != (b < 0) { r + b } else { r });
    let float =
        |a: f64, b: f64| a % b + if a % b != 0.0 && (a < 0.0) != (b < 0.0) { b } else { 0.0 };
    let exact = |[a, b, c, d]: [&BigInt; 4]| ((a * d).mod_floor(&(b * c)), b * d);
    Operation { int, float, exact, places: most_places }.apply(a, divisor(b)?, meter)
}

/// Compares two numbers by magnitude. Returns `None` if one is NaN.
#[inline]
pub(crate) fn compare(a: &Value, b: &Value, meter: &mut Meter) -> Result<Option<Ordering>> {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => Ok(Some(a.cmp(b))),
        _ if is_float(a) || is_float(b) => {
            Ok(to_float(a, meter)?.partial_cmp(&to_float(b, meter)?))
        }
        _ => with_exact(a, b, meter, |[a, b, c, d]| Some((a * d).cmp(&(c * b)))),
    }
}

/// Compares two numbers in the total order of values: a float follows the exact numbers that round to it, and NaN is last.
pub(crate) fn order(a: &Value, b: &Value, meter: &mut Meter) -> Result<Ordering> {
    let is_nan = |value: &Value| value.float().is_some_and(f64::is_nan);
    let ordering = compare(a, b, meter)?.unwrap_or_else(|| is_nan(a).cmp(&is_nan(b)));
    Ok(ordering.then(is_float(a).cmp(&is_float(b))))
}

#[inline]
pub(crate) fn to_float(value: &Value, meter: &mut Meter) -> Result<f64> {
    if let Value::Rational(rational) = value {
        meter.charge(rational.words())?;
    }
    approximate(value).ok_or_else(|| value.expected("a number"))
}

/// Returns the nearest float, if the value is a number.
#[inline]
#[expect(clippy::cast_precision_loss, reason = "the conversion rounds by definition")]
pub(crate) fn approximate(value: &Value) -> Option<f64> {
    match value {
        Value::Int(int) => Some(*int as f64),
        Value::Float(float) => Some(float.get()),
        Value::Rational(rational) => Some(rational.nearest_float()),
        _ => None,
    }
}

/// Rounds a number toward zero.
pub(crate) fn truncate(value: &Value, meter: &mut Meter) -> Result<Value> {
    let Value::Float(float) = value else { return quotient(value, &Value::Int(1), meter) };
    integer(
        BigInt::from_f64(float.get()).ok_or_else(|| error!(Arithmetic, "{value} is not finite"))?,
    )
}

pub(crate) fn integer(int: BigInt) -> Result<Value> {
    match int.to_i64() {
        Some(small) => Ok(Value::Int(small)),
        None => rational(int, BigInt::one()),
    }
}

/// Returns an exact number as a decimal with at least this many places.
pub(crate) fn with_places(value: &Value, places: usize) -> Result<Value> {
    let mut number = exact(value)?.into_owned();
    number.places = Some(places.max(number.exact_places().unwrap_or(0)).min(DECIMAL_PLACES_MAX));
    Ok(Value::Rational(Arc::new(number)))
}

/// Parses digits with an optional sign. Returns `None` for any other text.
pub(crate) fn parse_integer(text: &str, radix: u32, meter: &mut Meter) -> Result<Option<Value>> {
    if let Ok(int) = i64::from_str_radix(text, radix) {
        return Ok(Some(Value::Int(int)));
    }
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Ok(None);
    }
    if digits.len() as u64 > INTEGER_BITS_MAX {
        return Err(too_large());
    }
    meter.charge((digits.len() / 32).pow(2))?;
    BigInt::parse_bytes(text.as_bytes(), radix).map(integer).transpose()
}

fn places(value: &Value) -> Option<usize> {
    if let Value::Rational(exact) = value { exact.places } else { None }
}

#[expect(clippy::unnecessary_wraps, reason = "it is a field of `Operation`")]
fn most_places(a: usize, b: usize) -> Option<usize> {
    Some(a.max(b))
}

fn is_float(value: &Value) -> bool {
    matches!(value, Value::Float(_))
}

fn divisor(value: &Value) -> Result<&Value> {
    let is_zero = match value {
        Value::Rational(exact) => exact.numerator.is_zero(),
        _ => approximate(value) == Some(0.0),
    };
    if is_zero { Err(error!(Arithmetic, "division by zero")) } else { Ok(value) }
}

/// Applies an operation to the parts of two exact numbers, and charges for the multiplications.
fn with_exact<T>(
    a: &Value,
    b: &Value,
    meter: &mut Meter,
    operation: fn([&BigInt; 4]) -> T,
) -> Result<T> {
    let (a, b) = (exact(a)?, exact(b)?);
    meter.charge(4 + a.words() * b.words() / 8)?;
    Ok(operation([&a.numerator, &a.denominator, &b.numerator, &b.denominator]))
}

pub(crate) fn exact(value: &Value) -> Result<Cow<'_, Rational>> {
    match value {
        Value::Int(int) => Ok(Cow::Owned(Rational::new((*int).into(), BigInt::one()))),
        Value::Rational(rational) => Ok(Cow::Borrowed(rational)),
        _ => Err(value.expected("a number")),
    }
}

/// Reduces a fraction to lowest terms.
fn ratio(numerator: BigInt, denominator: BigInt, meter: &mut Meter) -> Result<Value> {
    if denominator.is_one() {
        return integer(numerator);
    }
    if denominator.is_zero() {
        return Err(error!(Arithmetic, "division by zero"));
    }
    // The binary algorithm for the common divisor makes a pass over the operands for each of their bits.
    meter.charge(8 * words(&numerator).max(words(&denominator)).pow(2))?;
    let common = numerator.gcd(&denominator) * denominator.signum();
    let (numerator, denominator) = (numerator / &common, denominator / &common);
    if denominator.is_one() { integer(numerator) } else { rational(numerator, denominator) }
}

fn rational(numerator: BigInt, denominator: BigInt) -> Result<Value> {
    if numerator.bits().max(denominator.bits()) > INTEGER_BITS_MAX {
        return Err(too_large());
    }
    Ok(Value::Rational(Arc::new(Rational::new(numerator, denominator))))
}

fn words(int: &BigInt) -> usize {
    int.iter_u64_digits().len()
}

pub(crate) fn too_large() -> Error {
    error!(Arithmetic, "the number has more than {INTEGER_BITS_MAX} bits")
}
