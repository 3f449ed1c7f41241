//! Exact decimal numbers of up to 76 digits. An operation whose result would lose a digit returns `None`.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray as _, Decimal128Array, Decimal256Array};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, DecimalType as _, i256,
};
use pyralog_engine::failure::Failure;
use pyralog_engine::padded;

use crate::column_type::ColumnType;
use crate::error::{Result, fail, unsupported};
use crate::limits::WIDE_NUMERIC_SCALE;

/// The number `digits` × 10^-`scale`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decimal {
    digits: i256,
    pub(crate) scale: i32,
}

/// The treatment of the digits that a smaller scale drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rounding {
    /// They must be zeros.
    Exact,
    /// A tie goes away from zero.
    Nearest,
    TowardZero,
    Floor,
    Ceiling,
}

/// Returns 10^`exponent`.
fn power(exponent: i32) -> Option<i256> {
    let largest = Decimal256Type::MAX_FOR_EACH_PRECISION.get(usize::try_from(exponent).ok()?)?;
    Some(*largest + i256::ONE)
}

pub(crate) fn overflow() -> Failure {
    fail("22003", "a numeric value has too many digits").hint("use round() to drop decimal places")
}

impl Decimal {
    pub(crate) fn new(digits: impl Into<i128>, scale: i32) -> Self {
        Self { digits: i256::from_i128(digits.into()), scale }
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (number, invalid) = (text.trim(), || ColumnType::PlainNumeric.invalid(text));
        let unsigned = number.strip_prefix(['+', '-']).unwrap_or(number);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = || whole.bytes().chain(fraction.bytes());
        if all().next().is_none() || !all().all(|it| it.is_ascii_digit()) {
            let is_special = unsigned.parse::<f64>().is_ok_and(|it| !it.is_finite());
            return Err(if is_special {
                unsupported(format!("the numeric {number}"))
            } else {
                invalid()
            });
        }
        let exponent = i32::from(exponent.parse::<i16>().map_err(|_| invalid())?);
        let scale = i32::try_from(fraction.len()).map_err(|_| overflow())? - exponent;
        let digits = if whole.len() + fraction.len() <= 38 {
            i256::from_i128(all().fold(0, |sum, it| sum * 10 + i128::from(it - b'0')))
        } else {
            i256::from_string(&[whole, fraction].concat()).ok_or_else(overflow)?
        };
        Ok(Self { digits: if number.starts_with('-') { -digits } else { digits }, scale })
    }

    /// Returns the smallest type that holds the number with its scale.
    pub(crate) fn column_type(self) -> Option<ColumnType> {
        let scale = self.scale.max(0);
        let precision = (self.length() - self.scale + scale).max(scale).max(1);
        let precision =
            u8::try_from(precision).ok().filter(|it| *it <= Decimal256Type::MAX_PRECISION);
        Some(ColumnType::Numeric(precision?, scale.try_into().ok()?))
    }

    /// Returns the number of digits.
    fn length(self) -> i32 {
        let magnitude = self.digits.wrapping_abs();
        let length = Decimal256Type::MAX_FOR_EACH_PRECISION.partition_point(|it| *it < magnitude);
        i32::try_from(length).expect("it is at most 77")
    }

    /// Removes the zeros at the end of the fraction.
    pub(crate) fn trimmed(mut self) -> Self {
        for step in [32, 16, 8, 4, 2, 1] {
            while self.scale >= step
                && let Some(shorter) = self.rescale(self.scale - step, Rounding::Exact)
            {
                self = shorter;
            }
        }
        self
    }

    pub(crate) fn rescale(self, scale: i32, rounding: Rounding) -> Option<Self> {
        let digits = match scale - self.scale {
            0 => self.digits,
            _ if self.is_zero() => i256::ZERO,
            more @ 1.. => self.digits.checked_mul(power(more)?)?,
            fewer => divide(self.digits, power(-fewer).unwrap_or(i256::MAX), rounding)?,
        };
        Some(Self { digits, scale })
    }

    pub(crate) fn is_zero(self) -> bool {
        self.digits == i256::ZERO
    }

    pub(crate) fn negated(self) -> Self {
        Self { digits: self.digits.wrapping_neg(), ..self }
    }

    pub(crate) fn abs(self) -> Self {
        Self { digits: self.digits.wrapping_abs(), ..self }
    }

    pub(crate) fn to_integer(self) -> Option<i64> {
        self.rescale(0, Rounding::Nearest)?.digits.to_i128()?.try_into().ok()
    }

    /// Applies an operation to the digits of two numbers, at the larger of their scales.
    fn aligned(self, other: Self, operation: fn(i256, i256) -> Option<i256>) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        let [a, b] = [self, other].map(|it| it.rescale(scale, Rounding::Exact));
        Some(Self { digits: operation(a?.digits, b?.digits)?, scale })
    }

    pub(crate) fn add(self, other: Self) -> Option<Self> {
        self.aligned(other, i256::checked_add)
    }

    pub(crate) fn remainder(self, other: Self) -> Option<Self> {
        self.aligned(other, i256::checked_rem)
    }

    /// Returns the greatest common divisor.
    pub(crate) fn gcd(self, other: Self) -> Option<Self> {
        self.abs().aligned(other.abs(), |a, b| Some(gcd(a, b)))
    }

    /// Returns the least common multiple.
    pub(crate) fn lcm(self, other: Self) -> Option<Self> {
        self.abs().aligned(other.abs(), |a, b| (a / gcd(a, b).max(i256::ONE)).checked_mul(b))
    }

    /// Divides and drops the fraction.
    pub(crate) fn quotient(self, other: Self) -> Option<Self> {
        Some(Self { scale: 0, ..self.aligned(other, i256::checked_div)? })
    }

    pub(crate) fn multiply(self, other: Self) -> Option<Self> {
        Some(Self {
            digits: self.digits.checked_mul(other.digits)?,
            scale: self.scale + other.scale,
        })
    }

    /// Raises to a power with 38 significant digits, and rounds to 16 places or more, as `PostgreSQL` does.
    pub(crate) fn power(self, exponent: i64) -> Option<Self> {
        let shorten = |it: Self| {
            let short = it.rescale(it.scale - (it.length() - 38).max(0), Rounding::Nearest)?;
            (short.scale.abs() < i16::MAX.into()).then_some(short)
        };
        let (base, mut result) = (shorten(self)?, Self::new(1, 0));
        for bit in (0..64).rev() {
            result = shorten(result.multiply(result)?)?;
            if exponent.unsigned_abs() >> bit & 1 == 1 {
                result = shorten(result.multiply(base)?)?;
            }
        }
        if exponent < 0 {
            result = Self::new(10_i128.pow(36), 36).divide(result)?;
        }
        result.rescale(self.scale.max(16), Rounding::Nearest)
    }

    /// Divides with the scale that `PostgreSQL` chooses: at least 16 significant digits, counted in groups of four.
    pub(crate) fn divide(self, other: Self) -> Option<Self> {
        let leading_group = |it: Self| {
            let weight = if it.is_zero() { 0 } else { (it.length() - it.scale - 1).div_euclid(4) };
            Some((weight, it.rescale(-4 * weight, Rounding::TowardZero)?.digits.wrapping_abs()))
        };
        let (a, b) = (leading_group(self)?, leading_group(other)?);
        let weight = a.0 - b.0 - i32::from(a.1 <= b.1);
        let scale = (16 - 4 * weight).max(self.scale).max(other.scale).max(0);
        let dividend = self.rescale(scale + other.scale, Rounding::Exact)?;
        Some(Self { digits: divide(dividend.digits, other.digits, Rounding::Nearest)?, scale })
    }

    /// Returns the values of an array of decimals, each with its own scale.
    pub(crate) fn read(values: &dyn Array) -> Vec<Option<Self>> {
        if let Some((values, widths)) = padded::parts(values) {
            let numbers = values.as_primitive::<Decimal256Type>().iter().zip(widths.values());
            let read = |(digits, width): (Option<i256>, &u32)| {
                let number = Self { digits: digits?, scale: WIDE_NUMERIC_SCALE.into() };
                number
                    .rescale(width.cast_signed(), Rounding::Exact)
                    .or_else(|| Some(number.trimmed()))
            };
            return numbers.map(read).collect();
        }
        if let Some(narrow) = values.as_primitive_opt::<Decimal128Type>() {
            return narrow.iter().map(|it| Some(Self::new(it?, narrow.scale().into()))).collect();
        }
        let wide = values.as_primitive::<Decimal256Type>();
        let numbers = wide.iter().map(|it| Some(Self { digits: it?, scale: wide.scale().into() }));
        if *wide.data_type() == padded::NUMBER {
            return numbers.map(|it| it.map(Self::trimmed)).collect();
        }
        numbers.collect()
    }

    /// Applies a function to the pairs of values of which neither is null. It returns `None` if the result has too many digits.
    pub(crate) fn zip<T>(
        numbers: &dyn Array,
        others: impl IntoIterator<Item = Option<T>>,
        to: ColumnType,
        function: impl Fn(Self, T) -> Result<Option<Self>>,
    ) -> Result<ArrayRef> {
        let compute = |(a, b)| function(a, b)?.ok_or_else(overflow);
        Self::write(
            Self::read(numbers)
                .into_iter()
                .zip(others)
                .map(|(a, b)| a.zip(b).map(compute).transpose()),
            to,
        )
    }

    /// Returns an array of a numeric type. Only a declared scale rounds.
    pub(crate) fn write(
        numbers: impl Iterator<Item = Result<Option<Self>>>,
        to: ColumnType,
    ) -> Result<ArrayRef> {
        if to == ColumnType::PlainNumeric {
            let numbers = numbers.collect::<Result<Vec<_>>>()?;
            let width = |it: Self| it.scale.clamp(0, WIDE_NUMERIC_SCALE.into()).cast_unsigned();
            let widths = numbers.iter().map(|it| it.map(width)).collect();
            let values = Self::write_fixed(numbers.into_iter().map(Ok), ColumnType::WIDE_NUMERIC)?;
            return Ok(padded::with_widths(values, widths));
        }
        Self::write_fixed(numbers, to)
    }

    fn write_fixed(
        numbers: impl Iterator<Item = Result<Option<Self>>>,
        to: ColumnType,
    ) -> Result<ArrayRef> {
        let (data_type, (precision, scale)) =
            (to.arrow(&Arc::default()), to.digits().unwrap_or_default());
        let rounding = if to.is_plain_numeric() { Rounding::Exact } else { Rounding::Nearest };
        let largest = Decimal256Type::MAX_FOR_EACH_PRECISION[usize::from(precision)];
        let fit = |number: Self| {
            let digits = number.rescale(scale.into(), rounding).map(|it| it.digits);
            digits.filter(|it| it.wrapping_abs() <= largest).ok_or_else(|| {
                let whole = i32::from(precision) - i32::from(scale);
                let shown: String = number.to_string().chars().take(100).collect();
                fail("22003", format!("{shown} is out of range for type {to}"))
                    .hint(format!("it holds {whole} digits before the point and {scale} after it"))
            })
        };
        let digits = numbers.map(|number| number?.map(fit).transpose());
        Ok(if let DataType::Decimal256(..) = data_type {
            Arc::new(digits.collect::<Result<Decimal256Array>>()?.with_data_type(data_type))
        } else {
            let digits = digits.map(|it| Ok(it?.map(i256::as_i128)));
            Arc::new(digits.collect::<Result<Decimal128Array>>()?.with_data_type(data_type))
        })
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.digits.is_negative() { "-" } else { "" };
        let (digits, places) =
            (self.digits.wrapping_abs().to_string(), self.scale.unsigned_abs() as usize);
        if self.scale <= 0 {
            return write!(formatter, "{sign}{digits}{:0<places$}", "");
        }
        let digits = format!("{digits:0>width$}", width = places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        write!(formatter, "{sign}{whole}.{fraction}")
    }
}

fn gcd(mut a: i256, mut b: i256) -> i256 {
    while b != i256::ZERO {
        (a, b) = (b, a % b);
    }
    a
}

fn divide(dividend: i256, divisor: i256, rounding: Rounding) -> Option<i256> {
    let quotient = dividend.checked_div(divisor)?;
    let rest = (dividend - quotient * divisor).wrapping_abs();
    let is_negative = dividend.is_negative() != divisor.is_negative();
    let grows = match rounding {
        _ if rest == i256::ZERO => false,
        Rounding::Exact => return None,
        Rounding::Nearest => rest >= divisor.wrapping_abs() - rest,
        Rounding::TowardZero => false,
        Rounding::Floor => is_negative,
        Rounding::Ceiling => !is_negative,
    };
    let step = if is_negative { i256::MINUS_ONE } else { i256::ONE };
    Some(if grows { quotient + step } else { quotient })
}
