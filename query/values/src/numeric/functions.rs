//! Roots, powers and logarithms of a `numeric`.
//!
//! The series are evaluated in binary fixed point, with [`GUARD_BITS`] more than the result needs. `PostgreSQL` derives the scale of
//! a result from an estimate of its size, so the estimates here are as coarse as there.

use std::f64::consts::{LN_10, LOG10_2, LOG10_E};

use num_bigint::BigInt;

use super::{Numeric, Rounding, Value, inexact_scale, overflow, ten_to};
use crate::limits::{INEXACT_SCALE_MAX, NUMERIC_WHOLE_DIGITS_MAX};
use crate::{Error, Result, check_interrupt};

/// The extra bits that absorb the errors of a series and of its argument reduction, each of which takes at most 20.
const GUARD_BITS: u64 = 128;

/// The natural logarithm of the largest result of `exp`, as in `PostgreSQL`.
const EXPONENT_MAX: f64 = 6000.0;

const ONE: Numeric = Numeric::new(1, 0);

impl Numeric {
    /// Returns the square root.
    ///
    /// # Errors
    /// Fails for a negative number.
    pub fn sqrt(&self) -> Result<Self> {
        if self.is_negative() {
            return Err(Error::new("2201F", "cannot take square root of a negative number"));
        } else if !self.is_finite() {
            return Ok(self.clone());
        }
        let scale = inexact_scale(2 * self.first_group().0 + 1, self.scale);
        let root = self.rescale(2 * scale + 2, Rounding::Truncate).integer().sqrt();
        Ok(Self::big(root, scale + 1).rescale(scale, Rounding::Nearest))
    }

    /// Returns e to this power.
    ///
    /// # Errors
    /// Fails if the result is too large.
    pub fn exp(&self) -> Result<Self> {
        if !self.is_finite() {
            return Ok(Self::from_f64(self.class().exp()));
        }
        let estimate = self.to_f64();
        let scale = inexact_scale(truncate(estimate.max(-EXPONENT_MAX) * LOG10_E), self.scale);
        exponential(estimate, scale, |bits| Ok((&*self.integer() << bits) / ten_to(self.scale)))
    }

    /// Returns the natural logarithm.
    ///
    /// # Errors
    /// Fails unless the number is positive.
    pub fn ln(&self) -> Result<Self> {
        self.check_logarithm()?;
        if !self.is_finite() {
            return Ok(self.clone());
        }
        let scale = inexact_scale(self.logarithm_weight()?, self.scale);
        let bits = bits_for(scale.into());
        Ok(ratio(&self.logarithm(bits)?, BigInt::from(1) << bits, scale))
    }

    /// Returns the logarithm to a base.
    ///
    /// # Errors
    /// Fails unless both are positive, or if the base is 1.
    pub fn log(&self, base: &Self) -> Result<Self> {
        if self.is_nan() || base.is_nan() {
            return Ok(Self::NAN);
        }
        base.check_logarithm().and(self.check_logarithm())?;
        if !self.is_finite() || !base.is_finite() {
            return Ok(Self::from_f64(self.class() / base.class()));
        } else if *base == ONE {
            return Err(super::division_by_zero());
        }
        let base_weight = base.logarithm_weight()?;
        let scale =
            inexact_scale(self.logarithm_weight()? - base_weight, self.scale.max(base.scale));
        let bits = bits_for(i64::from(scale) - 2 * base_weight.min(0));
        Ok(ratio(&self.logarithm(bits)?, base.logarithm(bits)?, scale))
    }

    /// Raises the number to a power.
    ///
    /// # Errors
    /// Fails if the result is undefined, complex or too large.
    pub fn power(&self, exponent: &Self) -> Result<Self> {
        let is_whole = exponent.round(0) == *exponent;
        if exponent.is_nan() && *self != ONE {
            return Ok(Self::NAN);
        } else if self.is_zero() && exponent.is_negative() {
            return Err(Error::new("2201F", "zero raised to a negative power is undefined"));
        } else if self.is_negative() && !is_whole {
            return Err(Error::new(
                "2201F",
                "a negative number raised to a non-integer power yields a complex result",
            ));
        }
        let is_odd = exponent.rem(&2.into())?.abs() == ONE;
        let magnitude = if !self.is_finite() || !exponent.is_finite() {
            // Only the side of 1 on which the base is, and the sign of the exponent, determine such a result.
            let base = if self.is_finite() {
                2_f64.powi(self.abs().cmp(&ONE) as i32)
            } else {
                self.class().abs()
            };
            Self::from_f64(base.powf(exponent.class()))
        } else if let Some(small) =
            exponent.to_i64().and_then(|it| i32::try_from(it).ok()).filter(|_| is_whole)
        {
            self.abs().whole_power(small)?
        } else if self.is_zero() {
            Self::new(0, inexact_scale(0, 0))
        } else {
            self.abs().real_power(exponent)?
        };
        Ok(if self.is_negative() && is_odd { magnitude.negate() } else { magnitude })
    }

    /// Squares and multiplies, and drops only digits that cannot reach the result. So a result that can be exact is.
    fn whole_power(&self, exponent: i32) -> Result<Self> {
        let scale = inexact_scale(0, self.scale);
        if self.is_zero() {
            return Ok(Self::from(i64::from(exponent == 0)).rescale(scale, Rounding::Nearest));
        }
        let weight = truncate(self.log10_estimate() * f64::from(exponent));
        if weight > NUMERIC_WHOLE_DIGITS_MAX.into() {
            return Err(overflow());
        } else if weight < -i64::from(scale) - 2 {
            return Ok(Self::new(0, scale));
        }
        let kept = bits_for(weight.max(0) + i64::from(scale));
        // The power is `digits` × 10^`shift`.
        let (mut digits, mut shift) = (BigInt::from(1), 0_i64);
        for bit in (0..u32::BITS).rev() {
            check_interrupt()?;
            (digits, shift) = (&digits * &digits, shift * 2);
            if exponent.unsigned_abs() >> bit & 1 == 1 {
                (digits, shift) = (digits * &*self.integer(), shift - i64::from(self.scale));
            }
            let excess = u32::try_from(digits.bits().saturating_sub(kept) * 3 / 10)
                .map_err(|_| overflow())?;
            (digits, shift) = (digits / ten_to(excess), shift + i64::from(excess));
        }
        let factor = ten_to(shift.unsigned_abs().try_into().map_err(|_| overflow())?);
        let (above, below) =
            if shift < 0 { (digits, factor) } else { (digits * factor, BigInt::from(1)) };
        if exponent < 0 { ratio(&below, above, scale) } else { ratio(&above, below, scale) }
            .checked()
    }

    fn real_power(&self, exponent: &Self) -> Result<Self> {
        let product = |bits: u64, extra: u64| {
            Ok::<_, Error>(
                (self.logarithm(bits + extra)? * &*exponent.integer() / ten_to(exponent.scale))
                    >> extra,
            )
        };
        let estimate =
            ratio(&product(64, bits_for(-self.logarithm_weight()?))?, BigInt::from(1) << 64, 12)
                .to_f64();
        let scale = inexact_scale(
            truncate(estimate.max(-EXPONENT_MAX) * LOG10_E),
            self.scale.max(exponent.scale),
        );
        let extra = if *self == ONE { 0 } else { bits_for(exponent.weight()) };
        exponential(estimate, scale, |bits| product(bits, extra))
    }

    fn check_logarithm(&self) -> Result<()> {
        let what = if self.is_zero() {
            "zero"
        } else if self.is_negative() {
            "a negative number"
        } else {
            return Ok(());
        };
        Err(Error::new("2201E", format!("cannot take logarithm of {what}")))
    }

    /// Returns the decimal logarithm of a positive number, with the precision of a double.
    fn log10_estimate(&self) -> f64 {
        log10_estimate(&self.integer()) - f64::from(self.scale)
    }

    /// Estimates the power of ten of the first digit of the natural logarithm.
    fn logarithm_weight(&self) -> Result<i64> {
        let distance = self.sub(&ONE)?.abs();
        Ok(match distance.value {
            Value::Small(0) => 0,
            _ if distance <= Self::new(1, 1) => distance.weight(),
            _ => truncate((self.log10_estimate() * LN_10).abs().log10()),
        })
    }

    /// Returns the natural logarithm × 2^`bits`. Dividing by a power of two brings the number close to 1.
    fn logarithm(&self, bits: u64) -> Result<BigInt> {
        let twos = truncate((self.log10_estimate() / LOG10_2).round());
        let above = &*self.integer() << (-twos).max(0);
        let below = ten_to(self.scale) << twos.max(0);
        let reduced = logarithm_series(&above, &below, bits)?;
        Ok(if twos == 0 { reduced } else { reduced + ln_2(bits)? * twos })
    }
}

/// Returns ln(`above` / `below`) × 2^`bits`, as 2 atanh((`above` - `below`) / (`above` + `below`)).
fn logarithm_series(above: &BigInt, below: &BigInt, bits: u64) -> Result<BigInt> {
    let (sign, mut power) = (((above - below) << bits) / (above + below)).into_parts();
    let (square, mut sum, mut index) = ((&power * &power) >> bits, power.clone(), 1_u32);
    while power.bits() > 0 {
        check_interrupt()?;
        (power, index) = ((power * &square) >> bits, index + 2);
        sum += &power / index;
    }
    Ok(BigInt::from_biguint(sign, sum << 1))
}

fn ln_2(bits: u64) -> Result<BigInt> {
    logarithm_series(&2.into(), &1.into(), bits)
}

/// Returns e to a power, which `argument` returns multiplied by 2^`bits`.
fn exponential(
    estimate: f64,
    scale: u32,
    argument: impl Fn(u64) -> Result<BigInt>,
) -> Result<Numeric> {
    if estimate >= EXPONENT_MAX {
        return Err(overflow());
    } else if estimate <= -EXPONENT_MAX {
        return Ok(Numeric::new(0, INEXACT_SCALE_MAX));
    }
    let bits = bits_for(truncate(estimate * LOG10_E).max(0) + i64::from(scale));
    let twos = truncate(estimate / std::f64::consts::LN_2);
    let rest = argument(bits)? - ln_2(bits)? * twos;
    let (mut term, mut sum, mut index) = (BigInt::from(1) << bits, BigInt::ZERO, 0_u32);
    // A shift rounds down, so a negative term may never reach 0.
    while term.bits() > 1 {
        sum += &term;
        index += 1;
        term = ((term * &rest) >> bits) / index;
    }
    Ok(ratio(&(sum << twos.max(0)), BigInt::from(1) << bits << (-twos).max(0), scale))
}

fn ratio(above: &BigInt, below: BigInt, scale: u32) -> Numeric {
    Numeric {
        scale,
        ..Numeric::big(above * ten_to(scale), 0)
            .quotient(&Numeric::big(below, 0), Rounding::Nearest)
    }
}

/// Returns the decimal logarithm of the magnitude of an integer, with the precision of a double.
#[expect(clippy::cast_precision_loss, reason = "it is an estimate")]
pub(super) fn log10_estimate(integer: &BigInt) -> f64 {
    let dropped = integer.bits().saturating_sub(64);
    let top = u64::try_from(integer.magnitude() >> dropped).unwrap_or(u64::MAX);
    (top as f64).log10() + dropped as f64 * LOG10_2
}

/// Returns the bits with which a result is computed that has a number of digits.
fn bits_for(digits: i64) -> u64 {
    digits.max(0).unsigned_abs() * 10 / 3 + GUARD_BITS
}

#[expect(clippy::cast_possible_truncation, reason = "truncating and saturating are the purpose")]
pub(super) fn truncate(float: f64) -> i64 {
    float as i64
}
