//! The numeric types of XML Schema. Integers and decimals are exact, and only a quotient is rounded.

use std::borrow::Cow;
use std::cmp::Ordering;

use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive as _, Zero as _};

use crate::Error;
use crate::budget::Meter;
use crate::limits::NUMBER_DIGITS_MAX;
use crate::term::Term;

/// Digits after the point of a quotient, not counting leading zeros. `XPath` requires at least 18.
const QUOTIENT_DIGITS: i64 = 24;

/// The integer types, with their bounds. The extremes of `i128` stand for no bound.
const INTEGERS: [(&str, i128, i128); 13] = [
    ("integer", i128::MIN, i128::MAX),
    ("long", -(1 << 63), (1 << 63) - 1),
    ("int", -(1 << 31), (1 << 31) - 1),
    ("short", -(1 << 15), (1 << 15) - 1),
    ("byte", -128, 127),
    ("nonNegativeInteger", 0, i128::MAX),
    ("positiveInteger", 1, i128::MAX),
    ("nonPositiveInteger", i128::MIN, 0),
    ("negativeInteger", i128::MIN, -1),
    ("unsignedLong", 0, (1 << 64) - 1),
    ("unsignedInt", 0, (1 << 32) - 1),
    ("unsignedShort", 0, (1 << 16) - 1),
    ("unsignedByte", 0, 255),
];

#[derive(Clone)]
pub(crate) enum Number {
    /// An integer that needs no allocation.
    Small(i64),
    Integer(BigDecimal),
    Decimal(BigDecimal),
    Float(f32),
    Double(f64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounding {
    Down,
    Up,
    /// A half is rounded towards positive infinity.
    Nearest,
}

/// Two numbers, promoted to their common type.
enum Pair<'a> {
    Exact(Cow<'a, BigDecimal>, Cow<'a, BigDecimal>),
    /// Two floats or two doubles. Rounding the result of an operation on doubles gives that of the operation on floats.
    Binary(f64, f64),
}

/// Returns whether a name in XML Schema is that of a numeric type.
pub(crate) fn is_numeric(datatype: &str) -> bool {
    ["decimal", "float", "double"].contains(&datatype) || INTEGERS.iter().any(|it| it.0 == datatype)
}

impl Number {
    /// Parses the lexical form of the datatype with this name in XML Schema.
    pub(crate) fn parse(text: &str, datatype: &str, meter: &Meter) -> Option<Self> {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        if let "float" | "double" = datatype {
            // Rust also accepts words such as `infinity`.
            let is_number = unsigned.starts_with(|it: char| it.is_ascii_digit() || it == '.');
            let text = (is_number || unsigned == "INF" || text == "NaN").then_some(text)?;
            let is_float = datatype == "float";
            return if is_float {
                text.parse().ok().map(Self::Float)
            } else {
                text.parse().ok().map(Self::Double)
            };
        }
        let exact = |whole: &str, fraction: &str| {
            let is_valid = whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit());
            check_digits(
                is_valid.then_some(whole.len() + fraction.len()).filter(|it| *it > 0)?,
                meter,
            )?;
            let sign = if text.starts_with('-') { "-" } else { "" };
            let digits = [sign, whole, fraction].concat().parse().ok()?;
            Some(BigDecimal::new(digits, fraction.len().try_into().ok()?))
        };
        if datatype == "decimal" {
            let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
            return exact(whole, fraction).map(Self::Decimal);
        }
        let (_, min, max) = INTEGERS.iter().find(|it| it.0 == datatype)?;
        let (number, value) = if let Ok(small) = text.parse::<i64>() {
            (Self::Small(small), small.into())
        } else {
            let extreme = if text.starts_with('-') { i128::MIN } else { i128::MAX };
            (Self::Integer(exact(unsigned, "")?), text.parse().unwrap_or(extreme))
        };
        (min..=max).contains(&&value).then_some(number)
    }

    /// Returns the literal in the canonical form of XML Schema 1.0.
    pub(crate) fn term(&self) -> Term {
        let scientific = |text: String| match text.split_once('E') {
            Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
            _ => text.replace("inf", "INF"),
        };
        match self {
            Self::Small(_) | Self::Integer(_) => Term::new(&self.plain(), "xsd:integer"),
            Self::Decimal(it) if it.is_integer() => {
                Term::new(&(self.plain() + ".0"), "xsd:decimal")
            }
            Self::Decimal(_) => Term::new(&self.plain(), "xsd:decimal"),
            Self::Float(it) => Term::new(&scientific(format!("{it:E}")), "xsd:float"),
            Self::Double(it) => Term::new(&scientific(format!("{it:E}")), "xsd:double"),
        }
    }

    /// Returns the shortest form without an exponent that identifies a finite number.
    pub(super) fn plain(&self) -> String {
        match self {
            Self::Small(it) => it.to_string(),
            Self::Integer(it) | Self::Decimal(it) => it.normalized().to_plain_string(),
            Self::Float(it) => it.to_string(),
            Self::Double(it) => it.to_string(),
        }
    }

    /// Returns the number of digits of an integer or a decimal that is not small.
    pub(super) fn digits(&self) -> usize {
        let (Self::Integer(it) | Self::Decimal(it)) = self else { return 0 };
        it.digits().max(it.fractional_digit_count().unsigned_abs()).try_into().unwrap_or(usize::MAX)
    }

    #[expect(clippy::cast_precision_loss, reason = "the promotion rounds")]
    pub(crate) fn to_double(&self) -> f64 {
        match self {
            Self::Small(it) => *it as f64,
            Self::Float(it) => (*it).into(),
            Self::Double(it) => *it,
            // Unlike the conversion of the library, the parser always rounds to the nearest.
            Self::Integer(it) | Self::Decimal(it) => {
                it.to_plain_string().parse().unwrap_or(f64::NAN)
            }
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "the conversion rounds")]
    pub(super) fn to_float(&self) -> f32 {
        match self {
            Self::Float(it) => *it,
            Self::Double(it) => *it as f32,
            exact => exact.plain().parse().unwrap_or(f32::NAN),
        }
    }

    /// Returns the exact value, unless the number is infinite or NaN.
    pub(super) fn exact(&self) -> Option<Cow<'_, BigDecimal>> {
        match self {
            Self::Small(it) => Some(Cow::Owned((*it).into())),
            Self::Integer(it) | Self::Decimal(it) => Some(Cow::Borrowed(it)),
            binary => BigDecimal::try_from(binary.to_double()).ok().map(Cow::Owned),
        }
    }

    pub(super) fn is_binary(&self) -> bool {
        matches!(self, Self::Float(_) | Self::Double(_))
    }

    fn promote<'a>(&'a self, other: &'a Self) -> Option<Pair<'a>> {
        Some(match (self, other) {
            (Self::Double(_), _) | (_, Self::Double(_)) => {
                Pair::Binary(self.to_double(), other.to_double())
            }
            (Self::Float(_), _) | (_, Self::Float(_)) => {
                Pair::Binary(self.to_float().into(), other.to_float().into())
            }
            _ => Pair::Exact(self.exact()?, other.exact()?),
        })
    }

    /// Compares after promotion. Returns `None` if one is NaN.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        if let (Self::Small(a), Self::Small(b)) = (self, other) {
            return Some(a.cmp(b));
        }
        match self.promote(other)? {
            Pair::Exact(a, b) => Some(a.cmp(&b)),
            Pair::Binary(a, b) => a.partial_cmp(&b),
        }
    }

    /// Compares exact values, with NaN last. A comparison after promotion would not be transitive.
    pub(super) fn sort_order(&self, other: &Self) -> Ordering {
        let is_nan = |it: &Self| it.is_binary() && it.to_double().is_nan();
        match self.compare(other) {
            Some(Ordering::Equal) if self.is_binary() != other.is_binary() => {
                match (self.exact(), other.exact()) {
                    (Some(a), Some(b)) => a.cmp(&b),
                    // A large exact number has been promoted to an infinity.
                    (None, _) => self.to_double().total_cmp(&0.0),
                    (_, None) => 0.0_f64.total_cmp(&other.to_double()),
                }
            }
            Some(order) => order,
            None => is_nan(self).cmp(&is_nan(other)),
        }
    }

    /// Returns `None` for the division of an exact number by an exact zero.
    pub(crate) fn apply(&self, operator: Operator, other: &Self, meter: &Meter) -> Option<Self> {
        let small = match (self, operator, other) {
            (Self::Small(a), Operator::Add, Self::Small(b)) => a.checked_add(*b),
            (Self::Small(a), Operator::Subtract, Self::Small(b)) => a.checked_sub(*b),
            (Self::Small(a), Operator::Multiply, Self::Small(b)) => a.checked_mul(*b),
            _ => None,
        };
        if let Some(small) = small {
            return Some(Self::Small(small));
        }
        let either = |is_kind: fn(&Self) -> bool| is_kind(self) || is_kind(other);
        let result = match self.promote(other)? {
            Pair::Binary(a, b) => {
                let double = Self::Double(match operator {
                    Operator::Add => a + b,
                    Operator::Subtract => a - b,
                    Operator::Multiply => a * b,
                    Operator::Divide => a / b,
                });
                if either(|it| matches!(it, Self::Double(_))) {
                    double
                } else {
                    Self::Float(double.to_float())
                }
            }
            Pair::Exact(a, b) => {
                let exact = match operator {
                    Operator::Add => &*a + &*b,
                    Operator::Subtract => &*a - &*b,
                    Operator::Multiply => &*a * &*b,
                    Operator::Divide => divide(&a, &b)?,
                };
                let is_decimal =
                    operator == Operator::Divide || either(|it| matches!(it, Self::Decimal(_)));
                let exact = exact.with_scale(exact.fractional_digit_count().max(0));
                if is_decimal { Self::Decimal(exact) } else { Self::integer(exact) }
            }
        };
        check_digits(result.digits(), meter).map(|()| result)
    }

    pub(super) fn integer(value: BigDecimal) -> Self {
        value.to_i64().map_or(Self::Integer(value), Self::Small)
    }

    pub(crate) fn negate(self) -> Self {
        match self {
            Self::Small(it) => Self::integer(-BigDecimal::from(it)),
            Self::Integer(it) => Self::integer(-it),
            Self::Decimal(it) => Self::Decimal(-it),
            Self::Float(it) => Self::Float(-it),
            Self::Double(it) => Self::Double(-it),
        }
    }

    pub(crate) fn abs(self) -> Self {
        if self.to_double().is_sign_negative() { self.negate() } else { self }
    }

    pub(crate) fn round(self, rounding: Rounding) -> Self {
        let binary = |it: f64| match rounding {
            Rounding::Up => it.ceil(),
            Rounding::Nearest if it - it.floor() >= 0.5 => it.ceil(),
            Rounding::Down | Rounding::Nearest => it.floor(),
        };
        match self {
            Self::Small(_) | Self::Integer(_) => self,
            Self::Decimal(it) => Self::Decimal(match rounding {
                Rounding::Down => it.with_scale_round(0, RoundingMode::Floor),
                Rounding::Up => it.with_scale_round(0, RoundingMode::Ceiling),
                Rounding::Nearest => {
                    (it + BigDecimal::new(5.into(), 1)).with_scale_round(0, RoundingMode::Floor)
                }
            }),
            Self::Float(it) => Self::Float(Self::Double(binary(it.into())).to_float()),
            Self::Double(it) => Self::Double(binary(it)),
        }
    }
}

fn divide(a: &BigDecimal, b: &BigDecimal) -> Option<BigDecimal> {
    if b.is_zero() {
        return None;
    }
    let leading_zeros = (b.order_of_magnitude() - a.order_of_magnitude()).max(0);
    let scale = (QUOTIENT_DIGITS + leading_zeros).max(a.fractional_digit_count());
    // The integer division truncates after one more digit, which decides the rounding.
    let (divisor, divisor_scale) = b.as_bigint_and_exponent();
    let (dividend, _) = a.with_scale(scale + 1 + divisor_scale).into_bigint_and_exponent();
    let quotient = BigDecimal::new(dividend / divisor, scale + 1);
    Some(quotient.with_scale_round(scale, RoundingMode::HalfUp).normalized())
}

fn check_digits(digits: usize, meter: &Meter) -> Option<()> {
    let error =
        || Error::Limit(format!("a number in a computation can have {NUMBER_DIGITS_MAX} digits"));
    meter.defer(if digits > NUMBER_DIGITS_MAX { Err(error()) } else { Ok(()) })
}
