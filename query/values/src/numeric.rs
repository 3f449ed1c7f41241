//! The type `numeric`: decimal numbers of any size, with the result scales of `PostgreSQL`.

mod digits;
mod functions;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use arrow_buffer::i256;
use num_bigint::{BigInt, BigUint, Sign};

use crate::limits::{
    INEXACT_DIGITS_MIN, INEXACT_SCALE_MAX, NUMERIC_SCALE_MAX, NUMERIC_WHOLE_DIGITS_MAX,
};
use crate::{Error, Result, Type};
pub(crate) use digits::Digits;

/// An integer and the number of its digits that are after the point. Comparisons ignore that scale. NaN equals itself, and is
/// greater than all numbers.
#[derive(Clone, Debug)]
pub struct Numeric {
    value: Value,
    scale: u32,
}

#[derive(Clone, Debug)]
enum Value {
    Small(i128),
    /// An integer that is not small.
    Big(BigInt),
    /// NaN or an infinity.
    Special(f64),
}

/// The treatment of the digits that a result has no room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounding {
    /// To the nearest value, and away from zero for a tie.
    Nearest,
    /// Toward zero.
    Truncate,
    /// Toward the negative infinity.
    Floor,
    /// Toward the positive infinity.
    Ceiling,
}

impl Numeric {
    /// The value that is not a number.
    pub const NAN: Self = Self::special(f64::NAN);

    /// Returns `unscaled` × 10^-`scale`.
    #[must_use]
    #[inline]
    pub const fn new(unscaled: i128, scale: u32) -> Self {
        Self { value: Value::Small(unscaled), scale }
    }

    /// Works like [`Self::new`].
    #[must_use]
    pub fn from_unscaled(unscaled: i256, scale: u32) -> Self {
        let big = || Self::big(BigInt::from_signed_bytes_le(&unscaled.to_le_bytes()), scale);
        unscaled.to_i128().map_or_else(big, |it| Self::new(it, scale))
    }

    /// Returns the number with the fewest digits that identifies a double.
    #[must_use]
    pub fn from_f64(float: f64) -> Self {
        format!("{float:e}").parse().unwrap_or(Self::NAN)
    }

    const fn special(float: f64) -> Self {
        Self { value: Value::Special(float), scale: 0 }
    }

    fn big(unscaled: BigInt, scale: u32) -> Self {
        Self { value: i128::try_from(&unscaled).map_or(Value::Big(unscaled), Value::Small), scale }
    }

    /// Returns the number of digits after the point.
    #[must_use]
    pub fn scale(&self) -> u32 {
        self.scale
    }

    /// Returns whether this is neither NaN nor infinite.
    #[must_use]
    pub fn is_finite(&self) -> bool {
        !matches!(self.value, Value::Special(_))
    }

    /// Returns whether this is NaN.
    #[must_use]
    pub fn is_nan(&self) -> bool {
        self.class().is_nan()
    }

    /// Returns whether this is 0.
    #[must_use]
    pub fn is_zero(&self) -> bool {
        matches!(self.value, Value::Small(0))
    }

    /// Returns whether this is less than 0.
    #[must_use]
    pub fn is_negative(&self) -> bool {
        self.class() < 0.0
    }

    /// Returns the sign of a finite number, and otherwise the value. Arithmetic on these gives all results that are not finite.
    fn class(&self) -> f64 {
        match &self.value {
            Value::Small(it) => f64::from(it.cmp(&0) as i8),
            Value::Big(it) if it.sign() == Sign::Minus => -1.0,
            Value::Big(_) => 1.0,
            Value::Special(it) => *it,
        }
    }

    /// Returns the nearest double, which can be infinite.
    #[must_use]
    #[expect(
        clippy::cast_precision_loss,
        reason = "both integers are exact doubles, so only the division rounds"
    )]
    pub fn to_f64(&self) -> f64 {
        match self.value {
            Value::Special(it) => it,
            Value::Small(it)
                if self.scale <= 18
                    && let Ok(it) = i64::try_from(it)
                    && it.unsigned_abs() < 1 << 53 =>
            {
                it as f64 / 10_i64.pow(self.scale) as f64
            }
            _ => self.to_string().parse().unwrap_or(f64::NAN),
        }
    }

    /// Returns the nearest integer, if it fits.
    #[must_use]
    pub fn to_i64(&self) -> Option<i64> {
        self.unscaled(0)?.to_i128()?.try_into().ok()
    }

    /// Returns the nearest integer to this number × 10^`scale`, if it fits.
    #[must_use]
    pub fn unscaled(&self, scale: u32) -> Option<i256> {
        match self.rescale(scale, Rounding::Nearest).value {
            Value::Small(it) => Some(i256::from_i128(it)),
            Value::Big(it) if it.bits() < 256 => {
                let (own, mut bytes) =
                    (it.to_signed_bytes_le(), [if self.is_negative() { u8::MAX } else { 0 }; 32]);
                bytes[..own.len()].copy_from_slice(&own);
                Some(i256::from_le_bytes(bytes))
            }
            _ => None,
        }
    }

    /// Returns the narrowest [`Type::Decimal`] that holds this number with its scale, or else [`Type::Numeric`].
    #[must_use]
    pub fn decimal_type(&self) -> Type {
        if self.is_finite() {
            Type::decimal(self.length().saturating_sub(self.scale), self.scale)
        } else {
            Type::Numeric
        }
    }

    /// Rounds to a number of places, which can be negative. A tie is rounded away from zero.
    #[must_use]
    pub fn round(&self, places: i32) -> Self {
        self.round_with(places, Rounding::Nearest)
    }

    /// Rounds to a number of places, which can be negative.
    #[must_use]
    pub fn round_with(&self, places: i32, rounding: Rounding) -> Self {
        if places >= 0 || !self.is_finite() {
            return self.rescale(places.unsigned_abs().min(NUMERIC_SCALE_MAX), rounding);
        }
        let zeros = places.unsigned_abs().min(self.length() + 1);
        let shifted =
            Self { value: self.value.clone(), scale: self.scale + zeros }.rescale(0, rounding);
        Self { scale: 0, ..shifted.rescale(zeros, rounding) }
    }

    /// Rounds the number for the type `numeric(precision, scale)`.
    ///
    /// # Errors
    /// Fails if it has too many digits before the point.
    pub fn fit(&self, precision: u16, scale: i16) -> Result<Self> {
        let rounded = self.round(scale.into());
        let fits =
            rounded.is_finite() && rounded.weight() < i64::from(precision) - i64::from(scale);
        if fits || rounded.is_zero() || rounded.is_nan() {
            Ok(rounded)
        } else {
            Err(field_overflow())
        }
    }

    /// Removes the zeros at the end of the fraction.
    #[must_use]
    pub fn trim(&self) -> Self {
        let text = if self.scale == 0 { return self.clone() } else { self.to_string() };
        let zeros = text.len() - text.trim_end_matches('0').len();
        self.rescale(self.scale - u32::try_from(zeros).unwrap_or(0), Rounding::Truncate)
    }

    /// Returns the number with the opposite sign.
    #[must_use]
    pub fn negate(&self) -> Self {
        match self.value {
            Value::Special(it) => Self::special(-it),
            Value::Small(it) if let Some(negated) = it.checked_neg() => {
                Self::new(negated, self.scale)
            }
            _ => Self::big(-&*self.integer(), self.scale),
        }
    }

    /// Returns the absolute value.
    #[must_use]
    pub fn abs(&self) -> Self {
        if self.is_negative() { self.negate() } else { self.clone() }
    }

    /// Returns the sum, which has the larger scale.
    ///
    /// # Errors
    /// Fails if it has too many digits.
    pub fn add(&self, other: &Self) -> Result<Self> {
        if !self.is_finite() || !other.is_finite() {
            return Ok(Self::special(self.class() + other.class()));
        }
        self.aligned(other, i128::checked_add, |a, b| a + b).checked()
    }

    /// Returns the difference, which has the larger scale.
    ///
    /// # Errors
    /// Fails if it has too many digits.
    pub fn sub(&self, other: &Self) -> Result<Self> {
        self.add(&other.negate())
    }

    /// Returns the product, which has the sum of the scales.
    ///
    /// # Errors
    /// Fails if it has too many digits.
    pub fn mul(&self, other: &Self) -> Result<Self> {
        let scale = self.scale + other.scale;
        let product = match (&self.value, &other.value) {
            (Value::Special(_), _) | (_, Value::Special(_)) => {
                Self::special(self.class() * other.class())
            }
            (Value::Small(a), Value::Small(b)) if let Some(it) = a.checked_mul(*b) => {
                Self::new(it, scale)
            }
            _ => Self::big(&*self.integer() * &*other.integer(), scale),
        };
        if scale > NUMERIC_SCALE_MAX {
            product.rescale(NUMERIC_SCALE_MAX, Rounding::Nearest)
        } else {
            product
        }
        .checked()
    }

    /// Returns the quotient, with at least 16 significant digits and the scales of both operands.
    ///
    /// # Errors
    /// Fails if the divisor is 0, or if the quotient has too many digits.
    pub fn div(&self, other: &Self) -> Result<Self> {
        // PostgreSQL estimates the size of the quotient from the first groups of four digits.
        let ((own_weight, own), (other_weight, others)) = (self.first_group(), other.first_group());
        let weight = 4 * (own_weight - other_weight - i64::from(own <= others));
        self.divide(other, inexact_scale(weight, self.scale.max(other.scale)), Rounding::Nearest)
    }

    /// Returns the quotient with a scale.
    ///
    /// # Errors
    /// Fails like [`Self::div`].
    pub fn divide(&self, other: &Self, scale: u32, rounding: Rounding) -> Result<Self> {
        if other.is_zero() && !self.is_nan() {
            return Err(division_by_zero());
        } else if !self.is_finite() || !other.is_finite() {
            return Ok(Self::from_f64(self.class() / other.class()));
        }
        let shared = self.scale.max(other.scale + scale);
        let (dividend, divisor) =
            (self.rescale(shared, rounding), other.rescale(shared - scale, rounding));
        Self { scale, ..dividend.quotient(&divisor, rounding) }.checked()
    }

    /// Returns the remainder, which has the sign of this number and the larger scale.
    ///
    /// # Errors
    /// Fails if the divisor is 0.
    pub fn rem(&self, other: &Self) -> Result<Self> {
        match (self.is_finite(), other.is_finite()) {
            _ if other.is_zero() && !self.is_nan() => Err(division_by_zero()),
            (true, true) => Ok(self.aligned(other, i128::checked_rem, |a, b| a % b)),
            (true, false) if !other.is_nan() => Ok(self.clone()),
            _ => Ok(Self::NAN),
        }
    }

    /// Combines two finite numbers at their larger scale.
    #[inline]
    fn aligned(
        &self,
        other: &Self,
        small: fn(i128, i128) -> Option<i128>,
        big: fn(&BigInt, &BigInt) -> BigInt,
    ) -> Self {
        if let (Value::Small(a), Value::Small(b)) = (&self.value, &other.value)
            && self.scale == other.scale
            && let Some(it) = small(*a, *b)
        {
            return Self::new(it, self.scale);
        }
        let scale = self.scale.max(other.scale);
        let [left, right] = [self, other].map(|it| it.rescale(scale, Rounding::Nearest));
        match (&left.value, &right.value) {
            (Value::Small(a), Value::Small(b)) if let Some(it) = small(*a, *b) => {
                Self::new(it, scale)
            }
            _ => Self::big(big(&left.integer(), &right.integer()), scale),
        }
    }

    #[inline]
    fn rescale(&self, scale: u32, rounding: Rounding) -> Self {
        if scale == self.scale || !self.is_finite() {
            return self.clone();
        }
        let places = scale.abs_diff(self.scale);
        let factor = 10_i128
            .checked_pow(places)
            .map_or_else(|| Self::big(ten_to(places), 0), |it| Self::new(it, 0));
        match (&self.value, &factor.value) {
            _ if scale < self.scale => Self { scale, ..self.quotient(&factor, rounding) },
            (Value::Small(a), Value::Small(b)) if let Some(it) = a.checked_mul(*b) => {
                Self::new(it, scale)
            }
            _ => Self::big(&*self.integer() * &*factor.integer(), scale),
        }
    }

    /// Divides the unscaled integers.
    fn quotient(&self, divisor: &Self, rounding: Rounding) -> Self {
        let sign = if self.is_negative() == divisor.is_negative() { 1 } else { -1 };
        let step = |is_exact: bool, reaches_half: bool| match rounding {
            Rounding::Nearest if reaches_half => sign,
            Rounding::Floor if !is_exact => sign.min(0),
            Rounding::Ceiling if !is_exact => sign.max(0),
            _ => 0_i128,
        };
        if let (Value::Small(a), Value::Small(b)) = (&self.value, &divisor.value)
            && let Some(whole) = a.checked_div(*b)
        {
            let rest = (a - whole * b).unsigned_abs();
            return Self::new(whole + step(rest == 0, rest * 2 >= b.unsigned_abs()), 0);
        }
        let (a, b) = (self.integer(), divisor.integer());
        let whole = &*a / &*b;
        let rest = &*a - &whole * &*b;
        Self::big(
            whole + step(rest.sign() == Sign::NoSign, rest.magnitude() * 2_u8 >= *b.magnitude()),
            0,
        )
    }

    fn integer(&self) -> Cow<'_, BigInt> {
        match &self.value {
            Value::Small(it) => Cow::Owned(BigInt::from(*it)),
            Value::Big(it) => Cow::Borrowed(it),
            Value::Special(_) => Cow::Owned(BigInt::ZERO),
        }
    }

    /// Returns the number of digits of the unscaled integer. Zero has none.
    fn length(&self) -> u32 {
        match &self.value {
            Value::Small(it) => it.unsigned_abs().checked_ilog10().map_or(0, |it| it + 1),
            Value::Big(it) => {
                // A power of ten is expensive, and needed only if the number is close to one.
                let estimate = functions::log10_estimate(it);
                let [least, most] = [estimate - 1e-6, estimate + 1e-6]
                    .map(|it| u32::try_from(functions::truncate(it)).unwrap_or(0));
                if least == most || it.magnitude() >= ten_to(most).magnitude() {
                    most + 1
                } else {
                    most
                }
            }
            Value::Special(_) => 0,
        }
    }

    /// Returns the power of ten of the first digit.
    fn weight(&self) -> i64 {
        i64::from(self.length()) - i64::from(self.scale) - 1
    }

    /// Returns the power and the value of the first digit in base 10,000.
    fn first_group(&self) -> (i64, i64) {
        if self.is_zero() || !self.is_finite() {
            return (0, 0);
        }
        let weight = self.weight();
        let digits = u32::try_from(weight.rem_euclid(4)).unwrap_or(0);
        let mantissa = Self { value: self.value.clone(), scale: self.length() - 1 };
        let group = Self { scale: 0, ..mantissa.rescale(digits, Rounding::Truncate) };
        (weight.div_euclid(4), group.to_i64().map_or(0, i64::abs))
    }

    fn checked(self) -> Result<Self> {
        let is_large = matches!(&self.value, Value::Big(it) if it.bits() > 3 * u64::from(NUMERIC_WHOLE_DIGITS_MAX));
        if is_large && self.weight() >= NUMERIC_WHOLE_DIGITS_MAX.into() {
            Err(overflow())
        } else {
            Ok(self)
        }
    }

    pub(crate) fn of_digits(digits: &Digits<'_>) -> Result<Self> {
        let places = i64::try_from(digits.fraction.len()).unwrap_or(i64::MAX) - digits.exponent;
        let scale = u32::try_from(places.max(0))
            .ok()
            .filter(|it| *it <= NUMERIC_SCALE_MAX)
            .ok_or_else(overflow)?;
        let Some((_, magnitude)) = digits.significant() else { return Ok(Self::new(0, scale)) };
        if magnitude > NUMERIC_WHOLE_DIGITS_MAX.into() {
            return Err(overflow());
        }
        let values = digits.all().map(|it| it - b'0');
        let number = if digits.whole.len() + digits.fraction.len() <= 38 {
            Self::new(values.fold(0, |all, it| all * 10 + i128::from(it)), 0)
        } else {
            Self::big(
                BigUint::from_radix_be(&values.collect::<Vec<_>>(), 10).unwrap_or_default().into(),
                0,
            )
        };
        let number = Self {
            scale,
            ..number.rescale(u32::try_from(-places).unwrap_or(0), Rounding::Nearest)
        };
        Ok(if digits.is_negative { number.negate() } else { number })
    }
}

impl From<i64> for Numeric {
    fn from(integer: i64) -> Self {
        Self::new(integer.into(), 0)
    }
}

impl FromStr for Numeric {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let trimmed = crate::text::trim(text);
        if let Some(digits) = Digits::scan(trimmed) {
            return Self::of_digits(&digits);
        }
        let special =
            trimmed.parse::<f64>().ok().filter(|it| it.is_infinite() || trimmed.len() == 3);
        special.map(Self::special).ok_or_else(|| crate::text::invalid(&Type::Numeric, text))
    }
}

impl fmt::Display for Numeric {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, scale) = (if self.is_negative() { "-" } else { "" }, self.scale as usize);
        match &self.value {
            Value::Special(it) if it.is_nan() => out.write_str("NaN"),
            Value::Special(_) => write!(out, "{sign}Infinity"),
            Value::Small(it) if scale == 0 => write!(out, "{it}"),
            Value::Small(it) if let Some(unit) = 10_u128.checked_pow(self.scale) => {
                write!(
                    out,
                    "{sign}{}.{:0scale$}",
                    it.unsigned_abs() / unit,
                    it.unsigned_abs() % unit
                )
            }
            _ => {
                let digits = self.integer().magnitude().to_string();
                let digits = "0".repeat((scale + 1).saturating_sub(digits.len())) + &digits;
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                write!(out, "{sign}{whole}{}{fraction}", if scale == 0 { "" } else { "." })
            }
        }
    }
}

impl Ord for Numeric {
    fn cmp(&self, other: &Self) -> Ordering {
        if !self.is_finite() || !other.is_finite() {
            return self
                .class()
                .partial_cmp(&other.class())
                .unwrap_or(self.is_nan().cmp(&other.is_nan()));
        }
        self.aligned(other, i128::checked_sub, |a, b| a - b).class().total_cmp(&0.0)
    }
}

impl PartialOrd for Numeric {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Numeric {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Numeric {}

/// Returns the scale of an inexact result whose first digit has about this power of ten.
fn inexact_scale(weight: i64, operand_scale: u32) -> u32 {
    u32::try_from(INEXACT_DIGITS_MIN - weight)
        .unwrap_or(0)
        .max(operand_scale)
        .min(INEXACT_SCALE_MAX)
}

fn ten_to(power: u32) -> BigInt {
    BigInt::from(5).pow(power) << power
}

fn overflow() -> Error {
    Error::new("22003", "value overflows numeric format")
}

fn division_by_zero() -> Error {
    Error::new("22012", "division by zero")
}

pub(crate) fn field_overflow() -> Error {
    Error::new("22003", "numeric field overflow")
}
