//! Converts between exact numbers and decimal digits.
//!
//! A decimal such as `9.50M` is a [`Rational`] with a number of places. Arithmetic keeps a decimal a decimal, even if the result is
//! whole. The type of an amount therefore does not depend on its value, which matters to a host whose integer division truncates.

use num_bigint::BigInt;
use num_integer::Integer as _;
use num_traits::{One as _, Signed as _, Zero as _};

use crate::error::{Result, error};
use crate::limits::{DECIMAL_PLACES_MAX, QUOTIENT_DIGITS};
use crate::meter::Meter;
use crate::number::{Rational, divide, exact, parse_integer, too_large, truncate, with_places};
use crate::value::Value;

impl Value {
    /// Parses a decimal such as `-1.50` or `15e-1`.
    ///
    /// # Errors
    /// Fails for any other text, or at a limit of `meter`.
    pub fn from_decimal(text: &str, meter: &mut Meter) -> Result<Self> {
        let invalid = || error!(Syntax, "{text:.80} is not a decimal number");
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent = parse_integer(exponent, 10, meter)?.ok_or_else(invalid)?.as_int().ok();
        let exponent = exponent.and_then(|it| i16::try_from(it).ok()).ok_or_else(too_large)?;
        if !mantissa.contains(|it: char| it.is_ascii_digit()) || fraction.starts_with(['+', '-']) {
            return Err(invalid());
        }
        let [up, down] =
            [exponent.max(0), exponent.min(0)].map(|it| usize::from(it.unsigned_abs()));
        let mut parse = |digits: &str, zeros: usize| {
            parse_integer(&[digits, &"0".repeat(zeros)].concat(), 10, meter)?.ok_or_else(invalid)
        };
        let digits = parse(&[whole, fraction].concat(), up)?;
        let scale = parse("1", fraction.len() + down)?;
        with_places(&divide(&digits, &scale, meter)?, (fraction.len() + down).saturating_sub(up))
    }

    /// Returns whether the value is a decimal.
    #[must_use]
    pub fn is_decimal(&self) -> bool {
        matches!(self, Self::Rational(exact) if exact.places.is_some())
    }
}

impl Rational {
    /// Returns the places after the point that represent the number exactly, unless there are too many or its digits repeat.
    pub(crate) fn exact_places(&self) -> Option<usize> {
        let twos = usize::try_from(self.denominator.trailing_zeros()?).ok()?;
        let (mut rest, mut fives) = (&self.denominator >> twos, 0);
        while (&rest % 5_u8).is_zero() {
            (rest, fives) = (rest / 5_u8, fives + 1);
        }
        Some(twos.max(fives)).filter(|places| rest.is_one() && *places <= DECIMAL_PLACES_MAX)
    }

    /// Returns the digits of the number, unless they would have to be rounded. A decimal keeps its trailing zeros.
    pub(crate) fn to_digits(&self, meter: &mut Meter) -> Result<Option<String>> {
        meter.charge(self.words().pow(2))?;
        let places = self.exact_places().map(|it| it.max(self.places.unwrap_or(0)));
        places.map(|places| self.to_rounded_digits(places, meter)).transpose()
    }

    /// Returns the digits of the number. If they repeat, they are rounded to at least [`QUOTIENT_DIGITS`] places and significant digits.
    pub(crate) fn to_json(&self, meter: &mut Meter) -> Result<String> {
        if let Some(digits) = self.to_digits(meter)? {
            return Ok(digits);
        }
        // Three bits are less than a decimal digit.
        let zeros = (self.denominator.bits() + 2).saturating_sub(self.numerator.bits()) / 3;
        self.to_rounded_digits(
            QUOTIENT_DIGITS + usize::try_from(zeros).map_err(|_| too_large())?,
            meter,
        )
    }

    /// Returns the number with this many places after the point. A tie is rounded away from zero.
    pub(crate) fn to_rounded_digits(&self, places: usize, meter: &mut Meter) -> Result<String> {
        meter.charge((self.words() + places / 16).pow(2))?;
        let scale = num_traits::pow(BigInt::from(10), places);
        let doubled = 2_u8 * self.numerator.abs() * &scale + &self.denominator;
        let (whole, fraction) = (doubled / (2_u8 * &self.denominator)).div_rem(&scale);
        let sign = if self.numerator.is_negative() { "-" } else { "" };
        let point = if places == 0 { "" } else { "." };
        Ok(format!("{sign}{whole}{point}{}", &(scale + fraction).to_string()[1..]))
    }
}

/// Implements `bigdec`. A float becomes the decimal that it prints as.
pub(crate) fn convert(value: &Value, meter: &mut Meter) -> Result<Value> {
    match value {
        Value::String(text) => meter.scan(text).and_then(|()| Value::from_decimal(text, meter)),
        Value::Float(float) => Value::from_decimal(&format!("{:?}", float.get()), meter),
        Value::Rational(exact) => {
            meter.charge(exact.words().pow(2))?;
            with_places(value, exact.places.unwrap_or(0))
        }
        _ => with_places(value, 0),
    }
}

/// Implements `round`, which returns an integer, or a decimal if it is given a number of places.
pub(crate) fn round(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let places = arguments.get(1).map(Value::as_int).transpose()?;
    let Some(count) =
        usize::try_from(places.unwrap_or(0)).ok().filter(|it| *it <= DECIMAL_PLACES_MAX)
    else {
        return Err(error!(Argument, "the places must be between 0 and {DECIMAL_PLACES_MAX}"));
    };
    let number = match &arguments[0] {
        float @ Value::Float(_) => convert(float, meter)?,
        other => other.clone(),
    };
    let rounded = Value::from_decimal(&exact(&number)?.to_rounded_digits(count, meter)?, meter)?;
    if places.is_some() { Ok(rounded) } else { truncate(&rounded, meter) }
}
